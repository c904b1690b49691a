//! The benchmark environment: a private loopback interface, nginx, a log sink and the two proxies.

use std::cell::OnceCell;
use std::fs;
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use lab::LabError;
use lab::subject::Subject;
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::sys::time::TimeValLike as _;
use nix::unistd::Pid;

use super::configs::{self, BACK, CALLS, FRONT, LOGS};
use super::load::{CALL, NO_SETTINGS};

/// Longest wait for a program that starts.
const LIMIT: Duration = Duration::from_secs(30);
const FILES: &str = "/run";

/// A program that takes HAProxy's arguments.
pub(super) struct Program {
    pub(super) name: &'static str,
    file: PathBuf,
}

/// Everything that stays while the programs change.
pub(super) struct Stage {
    /// HAProxy, then Standfast.
    pub(super) programs: [Program; 2],
    /// Half of the requests a second that HAProxy can serve, once it is known.
    pub(super) half_load: OnceCell<f64>,
    _server: Process,
}

/// A process that ends with this value.
struct Process(Child);

/// A proxy at work.
pub(super) struct Running(Process);

impl Drop for Process {
    fn drop(&mut self) {
        // What has ended already needs no signal.
        let _ = kill(Pid::from_raw(-(self.0.id() as i32)), Signal::SIGKILL);
        let _ = self.0.wait();
    }
}

fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> LabError {
    move |source| LabError::Io { what: what.into(), source }
}

impl Stage {
    /// Moves this thread into a network of its own and starts what both programs need.
    pub(super) fn build() -> Result<Self, LabError> {
        let theirs = std::env::var_os("HAPROXY").unwrap_or_else(|| "/usr/sbin/haproxy".into());
        let ours = Subject::standfast().ok_or_else(|| LabError::Gone("standfast".to_owned()))?;
        let programs = [
            Program { name: "haproxy", file: theirs.into() },
            Program { name: "standfast", file: ours.program },
        ];
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|it| io("create a network namespace")(it.into()))?;
        run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        fs::write("/proc/sys/net/ipv4/ip_local_port_range", "12000 65000")
            .map_err(io("widen the local port range"))?;
        let most = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(_, most)| most);
        setrlimit(Resource::RLIMIT_NOFILE, most, most)
            .map_err(|it| io("raise the file descriptor limit")(it.into()))?;

        run(Command::new("openssl").current_dir(FILES).args([
            "req",
            "-x509",
            "-nodes",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-days",
            "9",
            "-subj",
            "/CN=www.example.com",
            "-keyout",
            "site.key",
            "-out",
            "site.crt",
        ]))?;
        let read = |name: &str| fs::read_to_string(Path::new(FILES).join(name)).map_err(io(name));
        fs::write("/run/site.pem", read("site.crt")? + &read("site.key")?)
            .map_err(io("site.pem"))?;
        for (name, size) in [("100k", 100_000), ("1m", 1_000_000)] {
            fs::write(Path::new(FILES).join(name), vec![b'x'; size]).map_err(io(name))?;
        }
        // Text that compresses as text does.
        let text = configs::long(4000);
        fs::write(Path::new(FILES).join("text"), &text[..100_000]).map_err(io("text"))?;
        fs::write(CALL, [b"\0\0\0\0\x40".as_slice(), &[b'x'; 64]].concat()).map_err(io(CALL))?;
        let config = format!(
            "daemon off; worker_processes 1; pid nginx.pid; error_log stderr; user root;
            events {{ worker_connections 30000; }}
            http {{ access_log off; keepalive_requests 100000000; keepalive_timeout 1h; sendfile on;
                server {{ listen 127.0.0.1:{BACK} backlog=4096; root {FILES};
                    location = / {{ return 200 \"{answer}\\n\"; }} }}
                server {{ listen 127.0.0.1:{CALLS} http2 backlog=4096; http2_max_requests 100000000;
                    default_type application/grpc; add_trailer grpc-status 0;
                    location = / {{ return 200 \"{answer}\\n\"; }} }} }}",
            answer = "x".repeat(63)
        );
        fs::write("/run/nginx.conf", config).map_err(io("nginx.conf"))?;
        let mut server = Command::new("nginx");
        server.args(["-p", FILES, "-c", "nginx.conf"]);
        let server = Process::start(&mut server, BACK)?;
        let logs =
            UdpSocket::bind((Ipv4Addr::LOCALHOST, LOGS)).map_err(io("receive log messages"))?;
        thread::spawn(move || {
            let mut line = [0; 2048];
            while logs.recv(&mut line).is_ok() {}
        });
        Ok(Self { programs, half_load: OnceCell::new(), _server: server })
    }

    /// Writes a file for the programs.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<PathBuf, LabError> {
        let path = Path::new(FILES).join(name);
        fs::write(&path, text).map_err(io(name))?;
        Ok(path)
    }
}

fn run(command: &mut Command) -> Result<(), LabError> {
    let line = format!("{command:?}");
    let output = command.output().map_err(io(line.clone()))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(LabError::Command {
            node: "stage".to_owned(),
            line,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }),
    }
}

impl Process {
    /// Starts a program and waits until it answers on a port.
    fn start(command: &mut Command, port: u16) -> Result<Self, LabError> {
        let line = format!("{command:?}");
        let said = Path::new(FILES).join("said");
        let errors = fs::File::create(&said).map_err(io("create the log file"))?;
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors);
        let mut process = Self(child.process_group(0).spawn().map_err(io(line.clone()))?);
        let begin = Instant::now();
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            if begin.elapsed() > LIMIT || !matches!(process.0.try_wait(), Ok(None)) {
                let stderr = fs::read_to_string(&said).unwrap_or_default();
                return Err(LabError::Command { node: "stage".to_owned(), line, stderr });
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(process)
    }
}

impl Program {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.file);
        command.arg0("haproxy").env_remove("NOTIFY_SOCKET").env("OPENSSL_CONF", NO_SETTINGS);
        command
    }

    /// CPU time of a test of a file.
    pub(super) fn check(&self, config: &Path) -> Result<f64, LabError> {
        let used = || {
            getrusage(UsageWho::RUSAGE_CHILDREN).map_or(0, |it| {
                it.user_time().num_microseconds() + it.system_time().num_microseconds()
            })
        };
        let before = used();
        run(self.command().arg("-c").arg("-f").arg(config))?;
        Ok((used() - before) as f64 / 1e6)
    }
}

impl Running {
    /// Starts a proxy with this file.
    pub(super) fn start(
        stage: &Stage,
        program: &Program,
        config: &str,
        options: &[&str],
    ) -> Result<Self, LabError> {
        Self::start_on(FRONT, stage, program, config, options)
    }

    /// The same, with another port in place of [`FRONT`].
    pub(super) fn start_on(
        port: u16,
        stage: &Stage,
        program: &Program,
        config: &str,
        options: &[&str],
    ) -> Result<Self, LabError> {
        let config = config.replace(&format!(":{FRONT}"), &format!(":{port}"));
        let file = stage.write("haproxy.cfg", &config)?;
        let mut command = program.command();
        command.args(options).arg("-f").arg(file);
        Process::start(&mut command, port).map(Self)
    }

    pub(super) fn pid(&self) -> i32 {
        self.0.0.id() as i32
    }

    /// Makes the master read its file again.
    pub(super) fn reload(&self) -> Result<(), LabError> {
        let sent = kill(Pid::from_raw(self.pid()), Signal::SIGUSR2);
        sent.map_err(|it| io("signal the master")(it.into()))
    }
}
