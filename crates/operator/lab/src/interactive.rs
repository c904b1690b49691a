//! The interactive lab: keeps the machines of a scenario running and reads commands.

use std::env;
use std::fs;
use std::io::{self, BufRead, Write};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::fcntl::OFlag;
use nix::unistd::geteuid;

use crate::cluster::{Cluster, LIMIT};
use crate::demo::VIP;
use crate::meter::Meter;
use crate::narrator::Narrator;
use crate::own::UserSetup;
use crate::scenario::Scenario;
use crate::subject::Subject;
use crate::{LabError, Namespace};

/// The pid file of this user's running lab, which [`join`] reads. Pass it to [`crate::enter_with_pid_file`].
#[must_use]
pub fn pid_file() -> PathBuf {
    let directory = env::var_os("XDG_RUNTIME_DIR")
        .map(PathBuf::from)
        .filter(|path| path.is_dir())
        .unwrap_or_else(env::temp_dir);
    directory.join(format!("standfast-lab-{}.pid", geteuid()))
}

const HELP: &str = "\
\x20 play              run the scenario and describe each step
  shell n1          a shell on n1, n2… or client (exit returns here)
  pull n1           pull the cable of n1       plug n1     plug it in
  mute n1           drop n1's packets          unmute n1   restore them
  off n1            power n1 off               on n1       power it on
  where             who has the virtual IP     outage      what the client saw
  quit              stop the lab
These act on keepalived, or on a named program, as in `kill n1 haproxy`:
  stop n1           planned stop (SIGTERM)     start n1    start it again
  kill n1           kill -9 of everything      reload n1   reload its file
  log n1            the last lines of its log
";

/// Builds the scenario and executes commands from `input` until its end or `quit`. `subjects` are the VRRP daemons of
/// n1 and n2. The process must be in a sandbox ([`crate::enter_with_pid_file`]).
pub fn run(
    scenario: &Scenario,
    subjects: [&Subject; 2],
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<(), LabError> {
    let cluster = scenario.build(subjects)?;
    let about = format!(
        "{}\nTheir addresses are 198.51.100.1, .2 and so on; the virtual IP is {VIP}.",
        scenario.about
    );
    command_loop(Session::new(cluster, VIP.into(), Some(scenario))?, &about, input, out)
}

/// As [`run`], with the user's own files. `about` describes how the lab differs from the user's network.
pub fn run_own(
    setup: &UserSetup,
    about: &str,
    subjects: [&Subject; 2],
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<(), LabError> {
    let Some((_, address)) = setup.virtual_ips.first() else {
        return Err(LabError::Missing("a virtual IP in the files".into()));
    };
    command_loop(Session::new(setup.build(subjects)?, *address, None)?, about, input, out)
}

/// Executes commands until the input ends.
fn command_loop(
    mut session: Session<'_>,
    about: &str,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<(), LabError> {
    let print = |source| LabError::Io { what: "print".into(), source };
    writeln!(
        out,
        "{about}\nA client (198.51.100.9) pings {} 1,000 times per second. Files are in their \
         usual locations:\n",
        session.address
    )
    .map_err(print)?;
    write!(out, "{}", session.programs()).map_err(print)?;
    writeln!(out, "\nIn another terminal: standfast lab shell n1 (or n2…, client)\n{HELP}")
        .map_err(print)?;
    loop {
        write!(out, "lab> ").and_then(|()| out.flush()).map_err(print)?;
        let mut line = String::new();
        let read = input
            .read_line(&mut line)
            .map_err(|source| LabError::Io { what: "read a command".into(), source })?;
        let words: Vec<&str> = line.split_whitespace().collect();
        if read == 0 || matches!(words.as_slice(), ["quit" | "exit" | "q"]) {
            return Ok(());
        }
        let output = session.execute(&words, out).unwrap_or_else(|error| format!("{error}\n"));
        write!(out, "{output}").map_err(print)?;
    }
}

/// The state of an interactive session.
struct Session<'a> {
    // Dropped before the cluster, because the meter's threads run on the client's machine.
    meter: Meter,
    cluster: Cluster,
    /// `None` with the user's own files.
    scenario: Option<&'a Scenario>,
    /// The virtual IP that the client pings.
    address: IpAddr,
    /// The time of the last `outage` command that came after the first reply.
    last_report: Option<Duration>,
}

impl<'a> Session<'a> {
    fn new(
        cluster: Cluster,
        address: IpAddr,
        scenario: Option<&'a Scenario>,
    ) -> Result<Self, LabError> {
        let meter = cluster.lab().meter(address, Duration::from_millis(1))?;
        Ok(Self { meter, cluster, scenario, address, last_report: None })
    }

    fn execute(&mut self, words: &[&str], out: &mut dyn Write) -> Result<String, LabError> {
        let lab = self.cluster.lab();
        match words {
            [] => return Ok(String::new()),
            ["where"] => return Ok(self.holders()),
            ["outage"] => return Ok(self.outage()),
            ["shell"] => return self.shell("n1"),
            ["shell", name] => return self.shell(name),
            ["play"] => {
                let Some(scenario) = self.scenario else {
                    return Ok(
                        "there is no scenario for your own files: try pull, stop or kill\n".into()
                    );
                };
                scenario.play(&mut self.cluster, &mut Narrator(out))?;
                return Ok(String::new());
            }
            _ => {}
        }
        let node = words.get(1).and_then(|name| {
            let number = name.trim_start_matches('n').parse().ok()?;
            (1..=lab.nodes().len()).contains(&number).then_some(number)
        });
        let Some(node) = node else { return Ok(HELP.to_owned()) };
        match words[0] {
            "pull" => return lab.pull(node, 0).map(|_| format!("n{node} has no carrier now\n")),
            "plug" => return lab.plug(node, 0).map(|_| done()),
            "mute" => return lab.mute(node, 0).map(|_| done()),
            "unmute" => return lab.unmute(node, 0).map(|_| done()),
            "off" => return self.cluster.power_off(node).map(|_| done()),
            "on" => return self.cluster.power_on(node).map(|()| done()),
            _ => {}
        }
        // Web servers have no keepalived.
        let all = || self.cluster.on(node).map(|it| it.subject().process_name.as_str());
        let default_program = || all().find(|it| *it == "keepalived").or_else(|| all().next());
        let program = words.get(2).copied().or_else(default_program).unwrap_or_default().to_owned();
        let daemon = self.cluster.program(node, &program)?;
        match words[0] {
            "log" => return Ok(daemon.tail(20)),
            "reload" => daemon.reload(),
            "kill" => daemon.kill_tree(),
            "stop" => {
                return Ok(daemon.stop(LIMIT).map_or_else(
                    || "it did not exit and was killed\n".to_owned(),
                    |(status, _)| format!("ended, {status}\n"),
                ));
            }
            "start" => self.cluster.restart(node, &program).map(drop)?,
            _ => return Ok(HELP.to_owned()),
        }
        Ok(done())
    }

    /// Lists each node's programs and their configuration files.
    fn programs(&self) -> String {
        let nodes = 1..=self.cluster.lab().nodes().len();
        let programs = nodes.flat_map(|number| self.cluster.on(number).map(move |it| (number, it)));
        programs
            .map(|(number, it)| {
                let (process_name, config) = (&it.subject().process_name, &it.subject().config);
                format!("  n{number}  {process_name:<11} {config}\n")
            })
            .collect()
    }

    fn holders(&self) -> String {
        let lab = self.cluster.lab();
        let holders: Vec<&str> = (1..=lab.nodes().len())
            .filter(|number| lab.holds(*number, self.address))
            .map(|number| lab.node(number).name())
            .collect();
        let names = if holders.is_empty() { "nobody".into() } else { holders.join(" and ") };
        format!("{} is on {names}\n", self.address)
    }

    /// The longest outage since the last `outage` command, or since the first reply.
    fn outage(&mut self) -> String {
        let first = || self.meter.wait_reply(Duration::ZERO, Duration::ZERO);
        let Some(since) = self.last_report.or_else(first) else {
            return format!("{} has not responded yet\n", self.address);
        };
        self.last_report = Some(self.cluster.lab().now());
        let longest = self.meter.outage_since(since).longest;
        format!("longest outage: {:.1} ms\n", longest.as_secs_f64() * 1e3)
    }

    fn shell(&self, name: &str) -> Result<String, LabError> {
        let lab = self.cluster.lab();
        let machines = lab.nodes().iter().chain([lab.client()]);
        let machine: &Namespace = machines
            .into_iter()
            .find(|machine| machine.name() == name)
            .ok_or_else(|| LabError::Missing(name.to_owned()))?;
        let prompt = format!("{name}# ");
        machine
            .in_pid_namespace(move || shell(&prompt).status())
            .map(|_| String::new())
            .map_err(|source| LabError::Io { what: "start a shell".into(), source })
    }
}

fn done() -> String {
    "done\n".into()
}

/// A shell with the given prompt.
fn shell(prompt: &str) -> Command {
    let mut shell = Command::new("sh");
    // Add Keepalived and Standfast to the PATH.
    let path = env::var("PATH").unwrap_or_default();
    shell.arg("-i").env("PS1", prompt).env_remove("ENV");
    shell.env("PATH", format!("{path}:/run/lab:/usr/sbin:/sbin"));
    shell
}

/// Enters a machine (`n1`, `n2` or `client`) of the lab that runs in another terminal, with a shell or the given
/// command. Returns only on failure.
#[must_use]
pub fn join(machine: &str, command: &[String]) -> LabError {
    let pid_file = pid_file();
    let lab = match read_if_owned(&pid_file) {
        Ok(text) => text.trim().to_owned(),
        Err(_) => return LabError::Missing("the lab (`standfast lab` starts one)".into()),
    };
    let tid = match find_task(&lab, &format!("node-{machine}")) {
        Ok(Some(tid)) => tid,
        Ok(None) => return LabError::Missing(format!("{machine} in the lab")),
        Err(_) => return LabError::Missing("the lab (`standfast lab` starts one)".into()),
    };
    let mut enter = Command::new("nsenter");
    enter.args(["--target", &tid, "--mount", "--net", "--pid"]);
    if geteuid().is_root() {
        enter.args(["--uts", "--ipc"]);
    } else {
        enter.args(["--user", "--preserve-credentials"]);
    }
    enter.arg("--");
    if command.is_empty() {
        enter.args(["sh", "-i"]).env("PS1", format!("{machine}# ")).env_remove("ENV");
    } else {
        enter.args(command);
    }
    let path = env::var("PATH").unwrap_or_default();
    let source = enter.env("PATH", format!("{path}:/run/lab:/usr/sbin:/sbin")).exec();
    LabError::Io { what: "run nsenter".into(), source }
}

/// Reads a file that the current user owns. Another user's file could select the machine, and so the programs that we
/// run.
fn read_if_owned(path: &Path) -> io::Result<String> {
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
    let file = fs::File::options().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.uid() != geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    io::read_to_string(file)
}

/// The id of a task on the machine: the oldest child of the thread `name` in process `pid`, or else that thread.
fn find_task(pid: &str, name: &str) -> io::Result<Option<String>> {
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let task = task?;
        let comm = fs::read_to_string(task.path().join("comm"))?;
        if comm.trim_end() == name {
            let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            // After `off`, exited children are still listed.
            let is_alive = |pid: &&str| Path::new(&format!("/proc/{pid}/ns/net")).exists();
            let first = children.split_whitespace().find(is_alive).map(str::to_owned);
            return Ok(first.or_else(|| task.file_name().to_str().map(str::to_owned)));
        }
    }
    Ok(None)
}
