//! The proxy under test: Standfast or, with `STANDFAST_COMPARE=1`, HAProxy.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lab::subject::Mode;
use nix::sys::signal::{Signal, kill};
use tempfile::TempDir;

/// The directory for test files. It belongs to the sandbox and disappears with it.
pub(crate) const FILES: &str = "/run";

/// A proxy process. It runs until this is dropped.
pub(crate) struct Subject {
    folder: TempDir,
    process: Child,
    pub(crate) port: u16,
}

/// Whether the program under test is HAProxy.
pub(crate) fn is_haproxy() -> bool {
    Mode::current() != Mode::Standfast
}

/// Free, because it is below the ephemeral range and each test has its own network.
static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);

impl Subject {
    /// Starts the proxy. `PORT` in `config` is replaced by the port that clients connect to.
    pub(crate) fn start(name: &str, config: &str) -> Self {
        Self::start_under(name, config, "true")
    }

    /// As [`Self::start`], after the shell commands in `limits`.
    pub(crate) fn start_under(name: &str, config: &str, limits: &str) -> Self {
        let prefix = format!("http2-{name}-");
        let home = TempDir::with_prefix_in(prefix, FILES).expect("a folder");
        let folder = home.path();
        // A worker that has changed its user reads the file again.
        fs::set_permissions(folder, Permissions::from_mode(0o755)).expect("a folder");
        let program = folder.join("haproxy");
        let subject = e2e::proxy_program().unwrap_or_else(|error| panic!("{error}"));
        std::os::unix::fs::symlink(subject, &program).expect("a link");
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        let file = folder.join("cfg");
        fs::write(&file, config.replace("PORT", &port.to_string())).expect("a file");
        let log = fs::File::create(folder.join("log")).expect("a log");
        let process = Command::new("sh")
            .args(["-c", &format!("{limits} && exec \"$@\""), "sh"])
            .arg(&program)
            .arg("-f")
            .arg(&file)
            .env("STATE_DIRECTORY", folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log"))
            .stderr(log)
            .spawn()
            .expect("the program starts");
        let started = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            let log_text = || fs::read_to_string(folder.join("log")).unwrap_or_default();
            assert!(
                started.elapsed() < Duration::from_secs(20),
                "the proxy does not listen: {}",
                log_text()
            );
            thread::sleep(Duration::from_millis(10));
        }
        Self { folder: home, process, port }
    }

    /// Starts a soft stop.
    pub(crate) fn soft_stop(&self) {
        self.signal(Signal::SIGUSR1);
    }

    /// Starts a hard stop.
    pub(crate) fn stop(&self) {
        self.signal(Signal::SIGTERM);
    }

    /// Replaces `from` with `to` in the configuration and reloads. Requires `master-worker`.
    pub(crate) fn reload(&self, from: &str, to: &str) {
        let file = self.folder.path().join("cfg");
        let config = fs::read_to_string(&file).expect("its file");
        fs::write(file, config.replace(from, to)).expect("a file");
        self.signal(Signal::SIGUSR2);
    }

    fn signal(&self, signal: Signal) {
        kill(nix::unistd::Pid::from_raw(self.process.id() as i32), signal)
            .expect("a running proxy");
    }

    /// Whether the process exits within ten seconds.
    pub(crate) fn wait_exit(&mut self) -> bool {
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(10) {
            if matches!(self.process.try_wait(), Ok(Some(_))) {
                return true;
            }
            thread::sleep(Duration::from_millis(10));
        }
        false
    }

    /// Resident anonymous memory in kB. The pages of the executable are excluded because they vary.
    pub(crate) fn memory(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()));
        let status = status.expect("a running proxy");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        line.and_then(|it| it.trim().strip_suffix(" kB")?.parse().ok()).expect("its memory")
    }

    /// The CPU time used so far.
    pub(crate) fn cpu_time(&self) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.process.id()));
        let stat = stat.expect("a running proxy");
        let after = stat.rsplit(')').next().unwrap_or_default();
        let ticks = after.split_ascii_whitespace().skip(11).take(2);
        Duration::from_millis(ticks.filter_map(|it| it.parse::<u64>().ok()).sum::<u64>() * 10)
    }
}

impl Drop for Subject {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        e2e::attach_log(&self.folder.path().join("log"));
    }
}
