//! The test fixture: a node that runs the built binary, and helper methods for the tests.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use lab::daemon::Daemon;
use lab::journal::{Observation, contains, eventually};
use lab::subject::Subject;
use lab::{Lab, Plan};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A timeout that is long enough for a busy machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(20);
/// The virtual address of [`CONFIG`].
pub(crate) const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 100));
/// Where the daemon reads its configuration.
pub(crate) const CONFIG_PATH: &str = "/run/keepalived.conf";

/// A virtual router that is MASTER after a third of a second.
pub(crate) const CONFIG: &str = "\
vrrp_instance A {
    state BACKUP
    interface eth0
    virtual_router_id 51
    priority 200
    version 3
    advert_int 0.1
    virtual_ipaddress {
        198.51.100.100/24
    }
}
";

/// [`CONFIG`] for tests in which a late advert would change the result: a takeover needs 1.5 s of silence.
pub(crate) fn slow_config() -> String {
    CONFIG.replace("advert_int 0.1", "advert_int 0.5")
}

/// The program under test.
pub(crate) fn standfast() -> Subject {
    Subject::standfast_at(Path::new(env!("CARGO_BIN_EXE_standfast")))
        .expect("the program was built")
}

/// [`eventually`], at most [`LIMIT`].
#[track_caller]
pub(crate) fn until<O: Observation>(what: &str, probe: impl FnMut() -> O) -> O::Found {
    eventually(what, LIMIT, probe)
}

/// Waits until `output` has `part`, and returns it.
#[track_caller]
pub(crate) fn until_has(part: &str, output: impl Fn() -> String) -> String {
    until(part, || contains(output(), part))
}

/// A private network with the machine n1, and n2 for tests that need a peer.
pub(crate) struct Stage {
    pub(crate) lab: Lab,
    subject: Subject,
}

impl Stage {
    pub(crate) fn build() -> Self {
        let subject = standfast();
        let names = ["standfast", "keepalived", "genhash", "haproxy"]
            .map(|name| (subject.program.clone(), name.to_owned()));
        let plan = Plan { nodes: 2, links: 1 };
        Self { lab: Lab::build_with(plan, &names).expect("namespaces"), subject }
    }

    /// Starts the daemon in the foreground and waits until it holds the address.
    pub(crate) fn start(&mut self, config: &str) {
        self.launch(config, &["-D"]);
        self.wait_line("Startup complete");
        self.wait_vip();
    }

    /// Starts the daemon in the foreground with these options, without waiting for it.
    pub(crate) fn launch(&mut self, config: &str, options: &[&str]) {
        self.lab.start_with(1, &self.subject, config, options).expect("a process");
    }

    /// Whether real-time priorities are allowed; the test is skipped otherwise.
    #[track_caller]
    pub(crate) fn allows_realtime(&self) -> bool {
        let attempt = self.lab.node(1).command("chrt --rr 1 true");
        testkit::privileged("real-time priorities", attempt).is_some()
    }

    pub(crate) fn daemon(&self) -> &Daemon {
        self.lab.daemon(1)
    }

    /// Waits for a line that the daemon has printed or will print.
    pub(crate) fn wait_line(&self, text: &str) {
        self.wait_line_since(text, Duration::ZERO);
    }

    pub(crate) fn wait_line_since(&self, text: &str, since: Duration) {
        let line = self.daemon().wait_line(text, since, LIMIT);
        assert!(line.is_some(), "no line {text:?}");
    }

    pub(crate) fn lines(&self, text: &str) -> usize {
        self.daemon().log().iter().filter(|line| line.text.contains(text)).count()
    }

    pub(crate) fn wait_vip(&self) {
        let at = self.lab.wait_address(1, VIP, true, Duration::ZERO, LIMIT);
        assert!(at.is_some(), "the address was not added");
    }

    pub(crate) fn wait_no_vip(&self) {
        until("the address is removed", || !self.lab.holds(1, VIP));
    }

    /// How often the address has been removed from n1 since the lab was built.
    pub(crate) fn removals(&self) -> usize {
        self.lab.changes().with_entries(|all| {
            all.iter().filter(|c| c.node == "n1" && c.address == VIP && !c.added).count()
        })
    }

    /// Waits for the next advert.
    pub(crate) fn wait_advert(&self) {
        let advert = self.lab.wait_advert(1, self.lab.now(), LIMIT, |_| true);
        assert!(advert.is_some(), "the daemon sends no advert");
    }

    /// Starts a daemon on the other machine, n2, and waits until it is BACKUP.
    pub(crate) fn start_second(&mut self, config: &str) {
        let second = self.lab.start_with(2, &self.subject, config, &[]).expect("a process");
        assert!(second.wait_line("Startup complete", Duration::ZERO, LIMIT).is_some());
    }

    /// Waits for the exit status of the daemon.
    pub(crate) fn exit_status(&self) -> i32 {
        let status = self.daemon().wait_exit(LIMIT).expect("the daemon ends");
        status.code().expect("an exit code")
    }

    /// Stops the daemon as an init system does.
    pub(crate) fn stop(&self) -> i32 {
        self.daemon().signal(Signal::SIGTERM);
        self.exit_status()
    }

    /// Writes the configuration and sends SIGHUP. Returns the time.
    pub(crate) fn reload(&self, config: &str) -> Duration {
        self.write(CONFIG_PATH, config);
        let now = self.lab.now();
        self.daemon().reload();
        now
    }

    /// Replaces a file of n1 atomically. A script can be run at once.
    pub(crate) fn write(&self, path: &str, text: &str) {
        if !text.starts_with("#!") {
            return self.lab.write(1, path, text).expect("a file");
        }
        let target = self.lab.node(1).outer_path(path);
        let draft = target.with_extension("new");
        std::fs::create_dir_all(target.parent().expect("a folder")).expect("a folder");
        testkit::write_script(&draft, text);
        std::fs::rename(draft, target).expect("a script");
    }

    pub(crate) fn exists(&self, path: &str) -> bool {
        self.lab.node(1).outer_path(path).exists()
    }

    /// The number in a pid file, once there is one.
    pub(crate) fn wait_pid(&self, path: &str) -> i32 {
        until(&format!("a number in {path}"), || self.lab.read(1, path).trim().parse())
    }

    /// Waits for a role whose pid differs from `before`, and returns that pid.
    pub(crate) fn wait_role(&self, before: Option<i32>) -> i32 {
        let other = || self.daemon().roles().into_iter().find(|pid| Some(*pid) != before);
        until("a role starts", other)
    }

    /// Runs a shell command on n1, which must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn shell(&self, line: &str) -> String {
        self.lab.node(1).shell(line).expect("the command succeeds")
    }

    /// Runs the program under this name and returns its output.
    pub(crate) fn run(&self, name: &str, arguments: &[&str]) -> Output {
        let child = self.spawn(name, arguments, &[]);
        let mut child = ChildGuard(child);
        let what = format!("{name} {arguments:?} ends");
        let status = until(&what, || child.0.try_wait().ok().flatten());
        let (mut out, mut err) = (Vec::new(), Vec::new());
        use std::io::Read as _;
        if let Some(stream) = &mut child.0.stdout {
            stream.read_to_end(&mut out).expect("its output");
        }
        if let Some(stream) = &mut child.0.stderr {
            stream.read_to_end(&mut err).expect("its output");
        }
        Output { status, stdout: out, stderr: err }
    }

    /// Starts the program under this name, in `/run`.
    pub(crate) fn spawn(
        &self,
        name: &str,
        arguments: &[&str],
        environment: &[(&str, &str)],
    ) -> Child {
        let name = name.to_owned();
        let arguments: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
        let environment: HashMap<String, String> =
            environment.iter().map(|&(k, v)| (k.to_owned(), v.to_owned())).collect();
        let spawned = self.lab.node(1).run(move || {
            Command::new(format!("/run/lab/{name}"))
                .arg0(&name)
                .args(&arguments)
                .envs(environment)
                .env("TMPDIR", "/tmp")
                .env("STATE_DIRECTORY", lab::daemon::STATE)
                .current_dir("/run")
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
        });
        spawned.expect("a process")
    }

    /// Runs `standfast` with `--json` and parses its output.
    pub(crate) fn query(&self, words: &[&str]) -> serde_json::Value {
        let words: Vec<&str> = words.iter().copied().chain(["--json"]).collect();
        let output = self.run("standfast", &words);
        assert!(output.status.success(), "{words:?}: {}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// As [`Self::query`], but returns `None` if the command fails.
    pub(crate) fn try_query(&self, words: &[&str]) -> Option<serde_json::Value> {
        let words: Vec<&str> = words.iter().copied().chain(["--json"]).collect();
        let output = self.run("standfast", &words);
        output.status.success().then(|| serde_json::from_slice(&output.stdout).expect("JSON"))
    }
}

/// A child that does not outlive its test.
pub(crate) struct ChildGuard(pub(crate) Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Prevents the process from exiting until the result is dropped, as if one of its threads waited for a disk. A tracer
/// (`PTRACE_SEIZE`) stops that thread while its descriptors are still open (`PTRACE_O_TRACEEXIT`), and never reaps it.
pub(crate) fn hold(pid: i32) -> ChildGuard {
    const TRACER: &str = r#"require "syscall.ph";
        my ($thread) = grep { $_ != $ARGV[0] } map { s,.*/,,r } glob "/proc/$ARGV[0]/task/*";
        syscall(SYS_ptrace(), 0x4206, 0 + $thread, 0, 0x40) == 0 or die $!;
        print "held"; close STDOUT; sleep 120"#;
    let mut perl = Command::new("perl");
    perl.args(["-e", TRACER, &pid.to_string()]).stdout(Stdio::piped());
    let mut tracer = ChildGuard(perl.spawn().expect("perl"));
    let output = std::io::read_to_string(tracer.0.stdout.take().expect("a pipe"));
    assert_eq!(output.expect("its output"), "held");
    tracer
}

/// Makes this system call fail in the process and its children until the result is dropped.
pub(crate) fn deny(pid: i32, call: &str) -> ChildGuard {
    inject(pid, &format!("{call}:error=ENFILE"))
}

/// As [`deny`], for any fault that `strace` can inject.
pub(crate) fn inject(pid: i32, what: &str) -> ChildGuard {
    let fault = format!("inject={what}");
    let words = ["-qf", "-o", "/dev/null", "-e", &fault, "-p", &pid.to_string()];
    let tracer = ChildGuard(Command::new("strace").args(words).spawn().expect("strace"));
    let all_traced = || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
        let mut states = threads.flat_map(|it| std::fs::read_to_string(it.path().join("status")));
        states.all(|it| !it.contains("TracerPid:\t0")).then_some(())
    };
    until("all threads are traced", all_traced);
    tracer
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sends a signal. After `SIGSTOP` it waits until all threads have stopped, which `kill` does not.
pub(crate) fn send(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).expect("the process exists");
    if signal != Signal::SIGSTOP {
        return;
    }
    let has_stopped = || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
        let mut states = threads.flat_map(|it| std::fs::read_to_string(it.path().join("stat")));
        states.all(|it| it.contains(") T ")).then_some(())
    };
    until(&format!("process {pid} stops"), has_stopped);
}

/// Waits until a process has exited. A zombie counts as exited.
pub(crate) fn wait_gone(pid: i32) {
    let gone = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
        matches!(state, None | Some('Z' | 'X'))
    };
    until(&format!("process {pid} ends"), gone);
}
