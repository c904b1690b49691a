//! The connection to a node: a child process that runs `standfast role apply`, directly or through `ssh`.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use process::ROLE_WORD;

use super::node::NODE_WORD;
use super::protocol::{Greeting, HEARTBEAT, Lines, Reply, Request, VERSION};

/// No prompts, no terminal, and no long wait for a dead host. Everything else is the user's ssh configuration.
const SSH_OPTIONS: [&str; 5] = [
    "BatchMode=yes",
    "RequestTTY=no",
    "ConnectTimeout=10",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
];
/// The only text that a shell ever gets. The login shell may not be a POSIX one, and may lack the `sbin` directories.
const REMOTE_COMMAND: &str = "sh -c 'PATH=$PATH:/usr/local/sbin:/usr/sbin; \
     test \"$(id -u)\" = 0 || exec sudo -n standfast role apply; exec standfast role apply'";
const GREETING_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than the reloads of both services may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a child may take to exit after its input has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of lines that a login script may print, and that are kept of error messages.
const MAX_EXTRA_LINES: usize = 1000;

/// How a node is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Local,
    /// The destination for `ssh`.
    Ssh(String),
}

/// A connection. Dropping it ends the node's process, and so its lock.
pub(super) struct Connection {
    child: Child,
    /// The queue of the thread that writes requests and heartbeats.
    requests: Option<Sender<Vec<u8>>>,
    replies: Lines,
    errors: Lines,
    has_read_greeting: bool,
    /// Why the connection has ended.
    lost: Option<String>,
}

impl Connection {
    /// Starts the child process, without waiting for the node.
    ///
    /// # Errors
    /// `ssh` or `sudo` is not installed, or the system is out of resources.
    pub(super) fn open(route: &Route) -> Result<Self, String> {
        let own = || std::env::current_exe().map_err(|it| format!("cannot find standfast: {it}"));
        let mut command;
        match route {
            Route::Ssh(destination) => {
                command = Command::new("ssh");
                command.args(SSH_OPTIONS.into_iter().flat_map(|it| ["-o", it]));
                command.args([destination, REMOTE_COMMAND]);
            }
            Route::Local if sys::users::own_ids().0 == 0 => {
                command = Command::new(own()?);
                command.arg0("standfast").args([ROLE_WORD, NODE_WORD]);
            }
            Route::Local => {
                command = Command::new("sudo");
                command.arg("-n").arg(own()?).args([ROLE_WORD, NODE_WORD]);
            }
        }
        // Ctrl-C ends only the coordinator, so each node completes its current step.
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0);
        Self::start(&mut command)
            .map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))
    }

    fn start(command: &mut Command) -> io::Result<Self> {
        let mut child = command.spawn()?;
        let (Some(mut input), Some(output), Some(errors)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let (requests, queue) = channel::<Vec<u8>>();
        std::thread::Builder::new().spawn(move || {
            loop {
                let mut line = match queue.recv_timeout(HEARTBEAT) {
                    Ok(line) => line,
                    Err(RecvTimeoutError::Timeout) => Vec::new(),
                    Err(RecvTimeoutError::Disconnected) => return,
                };
                line.push(b'\n');
                if input.write_all(&line).is_err() {
                    return;
                }
            }
        })?;
        let (replies, errors) = (Lines::new(output)?, Lines::lossy(errors)?);
        Ok(Self {
            child,
            requests: Some(requests),
            replies,
            errors,
            has_read_greeting: false,
            lost: None,
        })
    }

    /// Sends a request without waiting.
    pub(super) fn send(&mut self, request: &Request) {
        match (serde_json::to_vec(request), &self.requests) {
            // `receive` notices if the connection has ended.
            (Ok(line), Some(requests)) => drop(requests.send(line)),
            (Ok(_), None) => {}
            (Err(error), _) => self.lost = Some(format!("cannot send the request: {error}")),
        }
    }

    /// Waits for the reply to the last request.
    pub(super) fn receive(&mut self) -> Reply {
        if self.lost.is_none() {
            match self.read_greeting().and_then(|()| self.read_reply()) {
                Ok(reply) => return reply,
                Err(reason) => self.lost = Some(reason),
            }
        }
        self.requests = None;
        Err(self.lost.clone().unwrap_or_default())
    }

    fn read_greeting(&mut self) -> Result<(), String> {
        if std::mem::replace(&mut self.has_read_greeting, true) {
            return Ok(());
        }
        for _ in 0..MAX_EXTRA_LINES {
            let line = self.replies.next(GREETING_TIMEOUT).map_err(|error| match error.kind() {
                io::ErrorKind::TimedOut => "unreachable: no response".to_owned(),
                _ => {
                    let (code, messages) = self.end();
                    explain_failed_start(code, &messages)
                }
            })?;
            let Ok(Greeting { standfast_apply, version }) = serde_json::from_slice(&line) else {
                continue;
            };
            return match standfast_apply {
                VERSION => Ok(()),
                ..VERSION => {
                    Err(format!("Standfast {version} is too old for this command: upgrade it"))
                }
                _ => Err(format!("it has the newer Standfast {version}: run the command there")),
            };
        }
        Err("the login prints text instead of starting standfast".to_owned())
    }

    fn read_reply(&mut self) -> Result<Reply, String> {
        let line = self.replies.next(REPLY_TIMEOUT).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => format!("the connection was lost: {}", self.end().1)
                .trim_end_matches([':', ' '])
                .into(),
            _ => format!("no response: {error}"),
        })?;
        serde_json::from_slice(&line).map_err(|error| format!("invalid response: {error}"))
    }

    /// Ends the child; returns its exit status and its last messages.
    fn end(&mut self) -> (Option<i32>, String) {
        self.requests = None;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = self.child.kill();
        let code = self.child.try_wait().ok().flatten().and_then(|it| it.code());
        // The master process of a shared ssh connection may keep the pipe open.
        let lines = std::iter::from_fn(|| self.errors.next(Duration::from_millis(200)).ok());
        let lines =
            lines.take(MAX_EXTRA_LINES).map(|it| String::from_utf8_lossy(&it).trim().to_owned());
        (code, lines.filter(|it| !it.is_empty()).collect::<Vec<_>>().join("\n"))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.end();
    }
}

/// Why a node's process ended before its greeting.
fn explain_failed_start(code: Option<i32>, messages: &str) -> String {
    match code {
        Some(255) => format!("unreachable by ssh: {messages}"),
        Some(2) if messages.contains(ROLE_WORD) => {
            "its Standfast is too old for this command: upgrade it".to_owned()
        }
        _ if messages.contains("sudo") => format!(
            "{messages}\nlog in as root, or allow `sudo standfast {ROLE_WORD} {NODE_WORD}` without a password"
        ),
        Some(127) => "standfast is not installed, or not in PATH".to_owned(),
        _ => format!("cannot start standfast: {messages}"),
    }
}
