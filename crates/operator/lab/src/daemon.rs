//! A daemon on a lab machine: its log, signals and processes.

use std::cell::RefCell;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::journal::{Journal, wait_until};
use crate::subject::{Ready, Subject};
use crate::{Clock, LabError, Namespace};

/// The state directory of daemons on machines that have no `/var/lib` of their own.
pub const STATE: &str = "/run/lib";

/// A line that a daemon printed.
#[derive(Debug, Clone)]
pub struct LogLine {
    /// When the line was read, on the lab's clock.
    pub at: Duration,
    pub text: String,
}

thread_local! {
    static COLLECTOR: RefCell<Option<Logs>> = const { RefCell::new(None) };
}

/// The logs of all daemons that a test has started, including those that have exited. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Logs(Journal<(String, Journal<LogLine>)>);

impl Logs {
    /// Collects the log of each daemon that the calling thread starts from now on.
    pub fn collect(&self) {
        COLLECTOR.set(Some(self.clone()));
    }

    /// The message of a failure, followed by the end of each log that it does not quote already.
    #[must_use]
    pub fn append_to(&self, mut message: String) -> String {
        for (name, log) in self.0.entries() {
            if !message.contains(&tail(&log, 1)) {
                message += &format!("\nlog of {name}:\n{}", tail(&log, 25));
            }
        }
        message
    }
}

/// A running daemon. Dropping it kills it and everything it started.
#[derive(Debug)]
pub struct Daemon {
    subject: Subject,
    child: Mutex<Child>,
    log: Journal<LogLine>,
    started: Duration,
    clock: Clock,
}

impl Daemon {
    /// Writes the configuration of `subject` and starts it in `namespace`. `options` replace [`Subject::options`]. A
    /// daemon that exits at once is not an error.
    pub fn start(
        namespace: &Namespace,
        subject: &Subject,
        config: &str,
        options: Option<&[&str]>,
        clock: Clock,
    ) -> Result<Self, LabError> {
        namespace.write(&subject.config, config)?;
        let what = format!("start {subject} in {}", namespace.name());
        let mut command = Command::new(format!("/run/lab/{subject}"));
        command.arg0(&subject.process_name).args(&subject.arguments);
        match options {
            Some(options) => command.args(options),
            None => command.args(&subject.options),
        };
        command
            // Our working directory may be hidden by the machine's mounts.
            .current_dir("/")
            .env("TMPDIR", "/tmp")
            .envs(subject.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0);
        if !namespace.is_host() {
            command.env("STATE_DIRECTORY", STATE);
        }
        let started = clock.now();
        let mut child = namespace
            .in_pid_namespace(move || command.spawn())
            .map_err(|source| LabError::Io { what, source })?;
        let log = Journal::default();
        if let Some(stream) = child.stdout.take() {
            read_lines(stream, clock, log.clone());
        }
        if let Some(stream) = child.stderr.take() {
            read_lines(stream, clock, log.clone());
        }
        if let Some(logs) = COLLECTOR.with_borrow(Clone::clone) {
            logs.0.push((format!("{} on {}", subject.process_name, namespace.name()), log.clone()));
        }
        Ok(Self { subject: subject.clone(), child: Mutex::new(child), log, started, clock })
    }

    #[must_use]
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// The start time, on the lab's clock.
    #[must_use]
    pub fn started(&self) -> Duration {
        self.started
    }

    /// The pid of the parent process.
    #[must_use]
    pub fn pid(&self) -> i32 {
        i32::try_from(self.child().id()).unwrap_or(i32::MAX)
    }

    /// All lines printed so far.
    #[must_use]
    pub fn log(&self) -> Vec<LogLine> {
        self.log.entries()
    }

    /// Waits for a line that contains `text`, printed after `since`.
    #[must_use]
    pub fn wait_line(&self, text: &str, since: Duration, limit: Duration) -> Option<LogLine> {
        self.log.wait(limit, |lines| {
            lines.iter().find(|line| line.at >= since && line.text.contains(text)).cloned()
        })
    }

    /// Sends a signal to the parent process.
    pub fn signal(&self, signal: Signal) {
        let _ = kill(Pid::from_raw(self.pid()), signal);
    }

    /// Waits until the daemon is ready on `machine`. Fails if it exits first, or after `limit`.
    pub fn wait_ready(&self, machine: &Namespace, limit: Duration) -> Result<(), LabError> {
        let mut exited_at = None;
        let ready = wait_until(limit, || {
            if self.is_ready(machine, limit) {
                return Some(true);
            }
            if self.running() {
                return None;
            }
            // Its last lines reach the log a moment after the exit.
            let since = exited_at.get_or_insert_with(Instant::now);
            (since.elapsed() > Duration::from_millis(100)).then_some(false)
        });
        let program = self.subject.to_string();
        match ready {
            Some(true) => Ok(()),
            Some(false) => Err(LabError::Exited { program, log: self.tail(12) }),
            None => {
                let what = format!("{program} is ready, its log:\n{}", self.tail(12));
                Err(LabError::Timeout { what, limit })
            }
        }
    }

    fn is_ready(&self, machine: &Namespace, limit: Duration) -> bool {
        match &self.subject.ready {
            Ready::Line(text) => self.wait_line(text, self.started, Duration::ZERO).is_some(),
            Ready::File(path) => !machine.read(path).is_empty(),
            Ready::Listening(address) => {
                let address = *address;
                machine.run(move || TcpStream::connect_timeout(&address, limit).is_ok())
            }
        }
    }

    /// Sends the reload signal.
    pub fn reload(&self) {
        self.signal(self.subject.reload);
    }

    /// Stops the daemon gracefully, or with SIGKILL after `limit`.
    ///
    /// Returns the exit status and the time taken, or `None` if it had to be killed.
    pub fn stop(&self, limit: Duration) -> Option<(ExitStatus, Duration)> {
        let start = Instant::now();
        self.signal(self.subject.stop);
        let status = self.wait_exit(limit);
        if status.is_none() {
            self.kill_tree();
        }
        status.map(|status| (status, start.elapsed()))
    }

    /// Waits until the parent process exits.
    #[must_use]
    pub fn wait_exit(&self, limit: Duration) -> Option<ExitStatus> {
        wait_until(limit, || self.child().try_wait().ok().flatten())
    }

    /// Whether the parent process still runs.
    #[must_use]
    pub fn running(&self) -> bool {
        matches!(self.child().try_wait(), Ok(None))
    }

    /// The pids of the roles. Excludes the API's role and its helper processes, which are started on demand.
    #[must_use]
    pub fn roles(&self) -> Vec<i32> {
        let parent = self.pid();
        let is_api = |pid: i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
            matches!(
                words[..],
                [_, b"role", b"console" | b"journals" | b"overrides" | b"changes", ..]
            )
        };
        processes()
            .into_iter()
            .filter(|process| process.parent == parent && process.state != 'Z')
            .filter(|process| !is_api(process.pid))
            .map(|process| process.pid)
            .collect()
    }

    /// Kills the successor of the role with pid `before` as early as possible. Gives up when the daemon exits, or after
    /// `limit`.
    pub fn kill_next_role(&self, before: i32, limit: Duration) {
        wait_until(limit, || match self.roles().into_iter().find(|pid| *pid != before) {
            Some(next) => kill(Pid::from_raw(next), Signal::SIGKILL).ok(),
            None => (!self.running()).then_some(()),
        });
    }

    /// The parent process and all its descendants.
    #[must_use]
    pub fn tree(&self) -> Vec<i32> {
        let all = processes();
        let mut tree = vec![self.pid()];
        let mut next = 0;
        while let Some(parent) = tree.get(next).copied() {
            next += 1;
            tree.extend(all.iter().filter(|it| it.parent == parent).map(|it| it.pid));
        }
        tree
    }

    /// Sends SIGKILL to the whole tree and reaps the parent.
    pub fn kill_tree(&self) {
        // The tree may grow while we read it, so repeat a few times until no child is left.
        for _ in 0..5 {
            let tree = self.tree();
            for pid in &tree {
                let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
            }
            if tree.len() == 1 {
                break;
            }
        }
        let _ = self.child().wait();
    }

    /// The last lines of the log, for a report about a failure.
    #[must_use]
    pub fn tail(&self, count: usize) -> String {
        tail(&self.log, count)
    }

    /// The current time on the lab's clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.clock.now()
    }

    fn child(&self) -> std::sync::MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.running() {
            self.kill_tree();
        }
    }
}

fn tail(log: &Journal<LogLine>, count: usize) -> String {
    log.with_entries(|lines| {
        let from = lines.len().saturating_sub(count);
        lines[from..]
            .iter()
            .map(|line| format!("  {:8.3} {}\n", line.at.as_secs_f64(), line.text))
            .collect()
    })
}

fn read_lines(stream: impl Read + Send + 'static, clock: Clock, log: Journal<LogLine>) {
    thread::spawn(move || {
        for line in BufReader::new(stream).split(b'\n') {
            let Ok(line) = line else { return };
            let text = String::from_utf8_lossy(&line).trim_end().to_owned();
            log.push(LogLine { at: clock.now(), text });
        }
    });
}

/// An entry of the process table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    pub(crate) parent: i32,
    pub(crate) state: char,
}

/// All processes that `/proc` shows.
pub(crate) fn processes() -> Vec<Process> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .flatten()
        .filter_map(|entry| {
            let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
            let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
            // The name in parentheses may contain any character, so parse after the last parenthesis.
            let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
            let state = fields.next()?.chars().next()?;
            let parent = fields.next()?.parse().ok()?;
            Some(Process { pid, parent, state })
        })
        .collect()
}
