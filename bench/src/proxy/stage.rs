//! The environment of the benchmark: private namespaces, files, and the processes of the proxies.
//!
//! It does not use [`lab::enter`], because the rig must see a kernel thread, which a pid namespace
//! would hide.

use std::cell::{Cell, OnceCell};
use std::ffi::OsStr;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{self, Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fmt, fs, thread};

use lab::subject::Subject;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, CpuSet, sched_getaffinity, sched_setaffinity, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill, killpg};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

use super::peers::server::Servers;
use super::{Error, Options, Result, rig};
use crate::cost::memory_total;

/// The longest wait for a program to start or to respond.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// The name in the certificate.
pub(super) const HOST: &str = "www.example.com";
/// The working directory of all processes, a private tmpfs.
const DIRECTORY: &str = "/run";
const FIRST_PORT: u16 = 8100;

/// Everything that outlives a workload.
pub(super) struct Stage {
    pub(super) options: Options,
    pub(super) haproxy: Program,
    pub(super) standfast: Program,
    pub(super) servers: Servers,
    /// Set once the programs of the rig are compiled.
    pub(super) rig_is_built: OnceCell<()>,
    /// The proxy's CPU, and the CPU of the loopback clients and servers.
    cpus: [usize; 2],
    next_port: Cell<u16>,
}

/// A program that takes HAProxy's arguments.
pub(super) struct Program {
    pub(super) name: &'static str,
    pub(super) path: PathBuf,
}

/// How a process is scheduled, and so which servers it uses.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Placement {
    /// On the proxy's CPU, in lockstep with the rig.
    Rig,
    /// On the proxy's CPU, with the peers on loopback.
    OneCpu,
    /// On both CPUs, with the peers on loopback.
    BothCpus,
}

/// A process group that gets a signal when this is dropped.
pub(super) struct Process {
    pub(super) child: Child,
    stop: Signal,
}

/// A running proxy or relay.
pub(super) struct Proxy {
    name: &'static str,
    pub(super) port: u16,
    process: Process,
}

impl Stage {
    /// Moves the program into namespaces of its own. Call it before any thread exists.
    pub(super) fn build(mut options: Options) -> Result<Self> {
        let haproxy = find_haproxy()?;
        let standfast = find_standfast()?;
        options.perf = options.perf.map(path::absolute).transpose()?;
        enter_namespaces()?;

        let allowed = sched_getaffinity(Pid::this())?;
        let mut cpus = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true));
        let (Some(proxy_cpu), Some(load_cpu)) = (cpus.next(), cpus.next()) else {
            return Err("the benchmark needs two CPUs".into());
        };
        pin(Pid::this(), load_cpu)?;

        create_certificate()?;
        Ok(Self {
            options,
            haproxy: Program::link("haproxy", &haproxy)?,
            standfast: Program::link("standfast", &standfast)?,
            servers: Servers::start()?,
            rig_is_built: OnceCell::new(),
            cpus: [proxy_cpu, load_cpu],
            next_port: Cell::new(FIRST_PORT),
        })
    }

    pub(super) fn proxy_cpu(&self) -> usize {
        self.cpus[0]
    }

    /// A command whose process ends with the benchmark, however that ends.
    pub(super) fn command(&self, program: impl AsRef<OsStr>, placement: Placement) -> Command {
        let cpus = match placement {
            Placement::Rig | Placement::OneCpu => self.cpus[0].to_string(),
            Placement::BothCpus => format!("{},{}", self.cpus[0], self.cpus[1]),
        };
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "taskset", "--cpu-list", &cpus]);
        if placement == Placement::Rig {
            command.args(["chrt", "--fifo", rig::PROXY_PRIORITY]);
        }
        // The machine's OpenSSL settings may prefer a slow curve.
        command.arg(program).env("OPENSSL_CONF", "/dev/null").env_remove("NOTIFY_SOCKET");
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// Starts HAProxy and Standfast, in this order.
    pub(super) fn start_both(
        &self,
        config: impl fmt::Display + Copy,
        placement: Placement,
    ) -> Result<[Proxy; 2]> {
        let start = |program| self.start(program, config, placement, &[]);
        Ok([start(&self.haproxy)?, start(&self.standfast)?])
    }

    /// Starts a proxy and waits until it listens.
    pub(super) fn start(
        &self,
        program: &Program,
        config: impl fmt::Display,
        placement: Placement,
        arguments: &[&str],
    ) -> Result<Proxy> {
        let server = if placement == Placement::Rig { rig::SERVER } else { Ipv4Addr::LOCALHOST };
        self.start_listener(program.name, |port| {
            let file = format!("{port}.cfg");
            fs::write(&file, config.to_string())?;
            let mut command = self.command(&program.path, placement);
            command.args(["-db", "-f", &file]).args(arguments);
            command.env("PORT", port.to_string()).env("SERVER", server.to_string());
            command.env("SOCKET", format!("{DIRECTORY}/{port}.sock"));
            Ok(command)
        })
    }

    /// Runs the command for an unused port, and waits until it listens there.
    pub(super) fn start_listener(
        &self,
        name: &'static str,
        command: impl FnOnce(u16) -> Result<Command>,
    ) -> Result<Proxy> {
        let port = self.next_port.replace(self.next_port.get() + 1);
        let log = fs::File::create(format!("{port}.log"))?;
        let process = Process::start(command(port)?.stderr(log))?;
        let mut proxy = Proxy { name, port, process };
        let listens = wait_for("the listener", || match proxy.process.child.try_wait()? {
            Some(status) => Err(status.to_string().into()),
            None => Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok()),
        });
        listens.map_err(|error| proxy.blame(&error))?;
        Ok(proxy)
    }

    /// With `--perf`, records a profile of the proxy until the result is dropped.
    pub(super) fn profile(&self, workload: &str, proxy: &Proxy) -> Result<Option<Process>> {
        let Some(directory) = &self.options.perf else { return Ok(None) };
        fs::create_dir_all(directory)?;
        let mut perf = Command::new("perf");
        perf.args(["record", "--quiet", "--no-buildid-cache", "-g", "--freq", "9973", "--pid"]);
        perf.arg(proxy.pid().to_string()).arg("--output");
        perf.arg(directory.join(format!("{workload}-{}-{}.data", proxy.name, proxy.port)));
        let mut process = Process::start(&mut perf)?;
        process.stop = Signal::SIGINT;
        Ok(Some(process))
    }
}

fn find_haproxy() -> Result<PathBuf> {
    let path = match env::var_os("HAPROXY") {
        Some(path) => PathBuf::from(path),
        None => env::current_exe()?.with_file_name("../haproxy-3.4/haproxy"),
    };
    let advice = "set HAPROXY, or run `tools/deps haproxy-3.4`";
    path.canonicalize().map_err(|error| format!("{}: {error}; {advice}", path.display()).into())
}

fn find_standfast() -> Result<PathBuf> {
    // The variable may name a copy called `haproxy`, which `Subject` would reject.
    let named = env::var_os("STANDFAST_BIN").map(PathBuf::from);
    let path = named.or_else(|| Some(Subject::standfast()?.program));
    let path = path.ok_or("standfast was not found; set STANDFAST_BIN, or run `make build`")?;
    path.canonicalize().map_err(|error| format!("{}: {error}", path.display()).into())
}

fn enter_namespaces() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)
        .map_err(|error| format!("cannot create namespaces: {error}; run the benchmark as root"))?;
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    mount(Some("bench"), DIRECTORY, Some("tmpfs"), MsFlags::MS_NOSUID, Some("mode=0755"))?;
    env::set_current_dir(DIRECTORY)?;
    // The machine's /sys shows the devices of the machine's network namespace.
    fs::create_dir("sys")?;
    mount(none, "sys", Some("sysfs"), MsFlags::empty(), none)?;

    run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    fs::write("/proc/sys/net/ipv4/ip_local_port_range", "27000 65000")?;
    fs::write("/proc/sys/net/ipv4/tcp_max_tw_buckets", "1000000")?;
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?)
}

/// Writes `site.key`, the self-signed `site.crt`, and `site.pem` with both.
fn create_certificate() -> Result<()> {
    let arguments = format!(
        "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout site.key -out site.crt \
         -subj /CN={HOST} -addext subjectAltName=DNS:{HOST} -addext basicConstraints=CA:FALSE"
    );
    run(Command::new("openssl").args(arguments.split(' ')))?;
    Ok(fs::write("site.pem", [fs::read("site.crt")?, fs::read("site.key")?].concat())?)
}

pub(super) fn pin(pid: Pid, cpu: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(cpu)?;
    Ok(sched_setaffinity(pid, &set)?)
}

/// Runs a command to its end.
pub(super) fn run(command: &mut Command) -> Result<()> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?} failed: {stderr}").into());
    }
    Ok(())
}

/// Polls a condition every millisecond.
pub(super) fn wait_for(what: &str, mut is_met: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !is_met()? {
        if start.elapsed() > TIMEOUT {
            return Err(format!("timed out waiting for {what}").into());
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

impl Program {
    /// Standfast acts as HAProxy when it is called by that name.
    fn link(name: &'static str, target: &Path) -> Result<Self> {
        let directory = Path::new(DIRECTORY).join("programs").join(name);
        fs::create_dir_all(&directory)?;
        let path = directory.join("haproxy");
        symlink(target, &path)?;
        Ok(Self { name, path })
    }
}

impl Process {
    pub(super) fn start(command: &mut Command) -> Result<Self> {
        let child = command.process_group(0).spawn();
        let child = child.map_err(|error| format!("cannot run {command:?}: {error}"))?;
        Ok(Self { child, stop: Signal::SIGKILL })
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id() as i32)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already been reaped.
        let _ = killpg(self.pid(), self.stop);
        let _ = self.child.wait();
    }
}

impl Proxy {
    pub(super) fn pid(&self) -> Pid {
        self.process.pid()
    }

    /// The CPU time of all threads so far, in seconds.
    pub(super) fn cpu_time(&self) -> Result<f64> {
        Ok(Duration::from(clock_getcpuclockid(self.pid())?.now()?).as_secs_f64())
    }

    /// The proportional set size in bytes, without mapped files, which depend on the page cache.
    pub(super) fn memory(&self) -> f64 {
        ["Pss_Anon:", "Pss_Shmem:"].iter().map(|name| memory_total(self.pid().as_raw(), name)).sum()
    }

    /// Sends a line to the runtime API, and returns the response without empty lines.
    pub(super) fn command(&self, line: &str) -> Result<String> {
        let mut socket = UnixStream::connect(format!("{}.sock", self.port))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.write_all(format!("{line}\n").as_bytes())?;
        let mut response = String::new();
        socket.read_to_string(&mut response)?;
        Ok(response.lines().filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n"))
    }

    /// Runs a command whose response must contain `expected`, or be empty if that is.
    pub(super) fn expect(&self, line: &str, expected: &str) -> Result<()> {
        let response = self.command(line)?;
        if !response.contains(expected) || response.is_empty() != expected.is_empty() {
            return Err(format!("'{line:.80}' returned '{response:.200}'").into());
        }
        Ok(())
    }

    /// Replaces the configuration of a proxy that was started with `-W`.
    pub(super) fn reload(&self, config: &str) -> Result<()> {
        fs::write(format!("{}.cfg", self.port), config)?;
        Ok(kill(self.pid(), Signal::SIGUSR2)?)
    }

    /// Adds the program's name and the start of its log to an error.
    pub(super) fn blame(&self, error: &Error) -> Error {
        let log = fs::read_to_string(format!("{}.log", self.port)).unwrap_or_default();
        format!("{}: {error}\n{log:.2000}", self.name).trim_end().into()
    }
}
