//! The proxy under test: master and worker, their file, their signals and their runtime API.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use e2e::rng::Rng;
use lab::subject::Mode;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

/// A timeout that is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Free, because the test has its own network.
const PORT: u16 = 8000;

/// A proxy in master-worker mode. It runs until this is dropped.
pub(crate) struct Proxy {
    folder: TempDir,
    master: Child,
    port: u16,
    origins: Vec<u16>,
    generation: u32,
}

/// The worker's resource usage.
pub(crate) struct Usage {
    pub(crate) descriptors: usize,
    /// In bytes.
    pub(crate) memory: u64,
}

impl Proxy {
    pub(crate) fn start(origins: &[u16]) -> Result<Self, String> {
        let folder = TempDir::new().map_err(|error| error.to_string())?;
        let program = folder.path().join("haproxy");
        let subject = e2e::proxy_program().map_err(|error| error.to_string())?;
        std::os::unix::fs::symlink(subject, &program).map_err(|error| error.to_string())?;
        let port = PORT;
        let log = fs::File::create(folder.path().join("log")).map_err(|error| error.to_string())?;
        let file = folder.path().join("cfg");
        let mut text = String::new();
        write_config(&mut text, folder.path(), port, origins, 0, &mut Rng::new(0));
        fs::write(&file, text).map_err(|error| error.to_string())?;
        let master = Command::new(&program)
            .args(["-W", "-f"])
            .arg(&file)
            .env("STATE_DIRECTORY", folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(|error| error.to_string())?)
            .stderr(log)
            .spawn();
        let master = master.map_err(|error| format!("{}: {error}", program.display()))?;
        let proxy = Self { folder, master, port, origins: origins.to_vec(), generation: 0 };
        proxy.await_generation()?;
        Ok(proxy)
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    fn signal(&self, signal: Signal) -> Result<(), String> {
        let master = Pid::from_raw(self.master.id() as i32);
        kill(master, signal).map_err(|error| format!("the master: {error}"))
    }

    /// Reloads with a new random configuration, and waits until it is active.
    pub(crate) fn reload(&mut self, rng: &mut Rng) -> Result<String, String> {
        self.generation += 1;
        let mut text = String::new();
        let folder = self.folder.path();
        write_config(&mut text, folder, self.port, &self.origins, self.generation, rng);
        fs::write(folder.join("cfg"), text).map_err(|error| error.to_string())?;
        // Until the master has confirmed the reload, the death of the worker would undo it.
        self.reload_until("Loading success")?;
        self.await_generation()?;
        Ok(format!("reload {}", self.generation))
    }

    /// Reloads with an invalid configuration.
    pub(crate) fn reload_broken(&self) -> Result<String, String> {
        let file = self.folder.path().join("cfg");
        let good = fs::read(&file).map_err(|error| error.to_string())?;
        fs::write(&file, "listen x\n  bund :1\n").map_err(|error| error.to_string())?;
        self.reload_until("bund")?;
        fs::write(&file, good).map_err(|error| error.to_string())?;
        Ok("reload of a broken file".to_owned())
    }

    /// Triggers a reload and waits for `words` in the log.
    fn reload_until(&self, words: &str) -> Result<(), String> {
        let log = self.folder.path().join("log");
        let read_log = || fs::read(&log).unwrap_or_default();
        let before = read_log().len();
        self.signal(Signal::SIGUSR2)?;
        let is_logged = || String::from_utf8_lossy(&read_log()[before..]).contains(words);
        wait(&format!("'{words}' after a reload"), is_logged)
    }

    fn await_generation(&self) -> Result<(), String> {
        let wanted = format!("generation {}.", self.generation);
        wait(&wanted, || {
            let mut response = String::new();
            let result = TcpStream::connect(("127.0.0.1", self.port)).and_then(|mut stream| {
                stream.set_read_timeout(Some(Duration::from_secs(2)))?;
                stream.write_all(b"GET /generation HTTP/1.0\r\n\r\n")?;
                stream.read_to_string(&mut response)
            });
            result.is_ok() && response.contains(&wanted)
        })
        .map_err(|error| format!("{}{error}", self.log_tail()))
    }

    fn workers(&self) -> Vec<i32> {
        let master = self.master.id();
        let list = fs::read_to_string(format!("/proc/{master}/task/{master}/children"));
        list.unwrap_or_default().split_ascii_whitespace().filter_map(|it| it.parse().ok()).collect()
    }

    /// Standfast replaces a worker that dies, while HAProxy's master exits.
    pub(crate) fn is_standfast(&self) -> bool {
        Mode::current() == Mode::Standfast
    }

    /// The worker that was started last.
    fn worker(&self) -> Result<i32, String> {
        self.workers().last().copied().ok_or_else(|| format!("{}no worker", self.log_tail()))
    }

    pub(crate) fn kill_worker(&self) -> Result<(), String> {
        let worker = self.worker()?;
        kill(Pid::from_raw(worker), Signal::SIGKILL).map_err(|error| error.to_string())?;
        wait("a new worker", || self.workers().iter().any(|it| *it != worker))?;
        self.await_generation()
    }

    /// Sends a command to the runtime API.
    pub(crate) fn command(&self, command: &str) -> Result<String, String> {
        let mut response = String::new();
        // The worker may be a new one that does not listen yet.
        wait("the runtime API", || {
            response.clear();
            let result =
                UnixStream::connect(self.folder.path().join("api")).and_then(|mut stream| {
                    stream.set_read_timeout(Some(TIMEOUT))?;
                    stream.write_all(format!("{command}\n").as_bytes())?;
                    stream.read_to_string(&mut response)
                });
            result.is_ok() && !response.is_empty()
        })?;
        match response.contains("nknown") {
            true => Err(format!("{command}: {response}")),
            false => Ok(command.to_owned()),
        }
    }

    /// The worker's usage once it is idle and has closed its idle server connections.
    pub(crate) fn idle_usage(&self) -> Result<Usage, String> {
        let measure = || -> Result<Usage, String> {
            let worker = self.worker()?;
            let open =
                fs::read_dir(format!("/proc/{worker}/fd")).map_err(|error| error.to_string())?;
            let status = fs::read_to_string(format!("/proc/{worker}/status"));
            let memory = status.unwrap_or_default().lines().find_map(|line| {
                line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok()
            });
            Ok(Usage { descriptors: open.count(), memory: memory.unwrap_or(0) << 10 })
        };
        let (mut last, mut since) = (measure()?, Instant::now());
        let started = Instant::now();
        while since.elapsed() < Duration::from_millis(1500) && started.elapsed() < TIMEOUT {
            thread::sleep(Duration::from_millis(50));
            let now = measure()?;
            if now.descriptors < last.descriptors {
                since = Instant::now();
            }
            last = now;
        }
        Ok(last)
    }

    /// The end of the proxy's output.
    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read(self.folder.path().join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log[log.len().saturating_sub(4000)..]).into_owned();
        format!("the proxy's last output:\n{log}\n")
    }

    /// Starts a soft stop and waits until the master exits.
    pub(crate) fn stop(&mut self) -> Result<(), String> {
        self.signal(Signal::SIGUSR1)?;
        let master = &mut self.master;
        wait("the end of the master", || matches!(master.try_wait(), Ok(Some(_))))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let workers = self.workers();
        let _ = self.master.kill();
        let _ = self.master.wait();
        for worker in workers {
            let _ = kill(Pid::from_raw(worker), Signal::SIGKILL);
        }
    }
}

fn wait(what: &str, happened: impl FnMut() -> bool) -> Result<(), String> {
    lab::journal::wait_for(what, TIMEOUT, happened).map_err(|error| error.to_string())
}

/// Writes a configuration with random settings that do not change the responses.
fn write_config(
    out: &mut String,
    folder: &Path,
    port: u16,
    origins: &[u16],
    generation: u32,
    rng: &mut Rng,
) {
    let balance = rng.pick(&["roundrobin", "leastconn", "static-rr", "random", "source"]);
    let reuse = rng.pick(&["safe", "always", "never", "aggressive"]);
    let extra = rng.pick(&["", "option forwardfor", "cookie SRV insert indirect nocache"]);
    let api = folder.join("api");
    *out = format!(
        "global\n  stats socket {} level admin\n\
         defaults\n  mode http\n  retries 3\n  option redispatch 1\n  timeout connect 5s\n  \
         timeout client 20s\n  timeout server 20s\n\
         frontend fe\n  bind 127.0.0.1:{port}\n  \
         http-request return status 200 content-type text/plain string \"generation {generation}.\" \
         if {{ path /generation }}\n  default_backend be\n\
         backend be\n  balance {balance}\n  http-reuse {reuse}\n  {extra}\n  \
         default-server check inter 100ms pool-purge-delay 500ms\n",
        api.display()
    );
    for (number, origin) in (1..).zip(origins) {
        let weight = 1 + rng.below(50);
        let cookie =
            if extra.starts_with("cookie") { format!(" cookie c{number}") } else { String::new() };
        *out += &format!("  server s{number} 127.0.0.1:{origin} weight {weight}{cookie}\n");
    }
}
