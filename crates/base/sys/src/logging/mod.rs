//! Writes log lines to console, syslog, the journal and a file. Implements the `log` crate's `Log`.
//!
//! Logging never blocks: a line that a destination cannot accept at once is dropped and counted,
//! and the count is logged as soon as a line gets through. Threads that log share no lock, so that
//! a slow one cannot block a real-time one.
//!
//! | level | shown | syslog priority |
//! |---|---|---|
//! | error, warn, info | always | 3, 4, 6 |
//! | debug | with `-D` (detail 1) | 6 |
//! | trace | with `-D -D` (detail 2) | 7 |
//!
//! Messages of other libraries are logged only with `-D -D`: a TLS library logs two lines for every
//! connection, and warnings that any server can cause.

mod line;
pub(crate) mod time;
mod unblocked;

pub use unblocked::Unblocked;

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use log::{Level, LevelFilter, Log, Metadata, Record};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use nix::unistd::write;

use crate::clock::unix_now;
use crate::fsafe;

pub use time::{Local, local_time, local_time_micros, syslog_time};

const SYSLOG_SOCKET: &str = "/dev/log";
const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";
/// Permission bits of a new log file.
const FILE_MODE: u32 = 0o640;
/// Prefix of the project's crate names.
const CRATE_PREFIX: &str = "standfast";
/// Size of the send buffer, for lines that the receiver has not read yet. The default buffer fills long before the
/// receiver's queue.
const SEND_BUFFER: usize = 4 << 20;
/// LOG_DAEMON.
const DEFAULT_FACILITY: u8 = 3;

/// The destinations and the name of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The name in syslog and the journal, such as `Keepalived_vrrp`.
    pub ident: String,
    /// Level of detail: 0 normal, 1 debug, 2 or more trace.
    pub detail: u8,
    /// To standard error, in Keepalived's format `Sat Nov 21 12:01:20 2026: text`. If standard
    /// error is the journal (started by systemd), to the journal with priorities instead.
    pub console: bool,
    /// To the journal if it exists, otherwise to /dev/log.
    pub syslog: bool,
    /// Syslog facility, 0 to 23; 3 is daemon, 16 to 23 are local0 to local7.
    pub facility: u8,
    /// To a file, in the console's format.
    pub file: Option<PathBuf>,
    /// Write the file to disk after each line (`--flush-log-file`). Slow.
    pub flush: bool,
}

impl Settings {
    /// Standard error only, no details.
    pub fn console(ident: impl Into<String>) -> Self {
        Self {
            ident: ident.into(),
            detail: 0,
            console: true,
            syslog: false,
            facility: DEFAULT_FACILITY,
            file: None,
            flush: false,
        }
    }

    /// Syslog or journal only, facility daemon, no details.
    pub fn syslog(ident: impl Into<String>) -> Self {
        Self { console: false, syslog: true, ..Self::console(ident) }
    }
}

/// The process's logger.
#[derive(Debug)]
pub struct Logger {
    ident: String,
    facility: u8,
    console: bool,
    datagrams: Option<Datagrams>,
    file: Option<File>,
    flush: bool,
    /// Lines lost since the last successful one.
    lost: AtomicU64,
}

/// An unconnected socket, so that the receiver may restart.
#[derive(Debug)]
struct Datagrams {
    socket: UnixDatagram,
    to: Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Journal,
    Syslog,
}

/// Installs this as the logger of the process and returns it. A second call returns an error.
///
/// # Errors
/// The log file cannot be opened (nothing is installed then), or there is already a logger
/// (`AlreadyExists`).
pub fn install(settings: Settings) -> io::Result<&'static Logger> {
    let detail = settings.detail;
    let logger: &'static Logger = Box::leak(Box::new(Logger::open(settings, &Paths::default())?));
    log::set_logger(logger).map_err(|_| io::Error::from(io::ErrorKind::AlreadyExists))?;
    set_detail(detail);
    Ok(logger)
}

/// Sets the level of detail: 0 normal, 1 debug, 2 or more trace.
pub fn set_detail(detail: u8) {
    log::set_max_level(match detail {
        0 => LevelFilter::Info,
        1 => LevelFilter::Debug,
        _ => LevelFilter::Trace,
    });
}

/// The receivers' socket paths; tests have their own.
#[derive(Debug)]
struct Paths {
    journal: PathBuf,
    syslog: PathBuf,
}

impl Default for Paths {
    fn default() -> Self {
        Self { journal: JOURNAL_SOCKET.into(), syslog: SYSLOG_SOCKET.into() }
    }
}

impl Logger {
    fn open(settings: Settings, paths: &Paths) -> io::Result<Self> {
        let file = settings.file.as_deref().map(open_file).transpose()?;
        time::prepare();
        let journal = paths.journal.exists();
        let console_is_journal = settings.console && journal && is_journal(io::stderr());
        let datagrams = if settings.syslog || console_is_journal {
            let to = if journal { Protocol::Journal } else { Protocol::Syslog };
            Some(Datagrams::open(to)?)
        } else {
            None
        };
        Ok(Self {
            ident: settings.ident,
            facility: settings.facility.min(23),
            console: settings.console && !console_is_journal,
            datagrams,
            file,
            flush: settings.flush,
            lost: AtomicU64::new(0),
        })
    }

    /// Sends a line to all destinations. Returns whether each accepted it. An absent syslog, as in a container, counts
    /// as a failure only if it is the only destination.
    fn deliver(
        &self,
        level: Level,
        text: &str,
        fields: &[(String, String)],
        paths: &Paths,
    ) -> bool {
        let priority = priority(level);
        let mut delivered = true;
        let has_other = self.console || self.file.is_some();
        let is_done = |sent: io::Result<usize>| match sent.map_err(|error| error.kind()) {
            Ok(_) => true,
            Err(io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => has_other,
            Err(_) => false,
        };
        if has_other {
            let stamped = line::plain(&time::local_time(unix_now().as_secs()), text);
            if self.console {
                // Not through Rust's `Stderr`, which has a lock.
                delivered &= write_now(io::stderr(), stamped.as_bytes());
            }
            if let Some(file) = &self.file {
                delivered &= write_now(file, stamped.as_bytes());
                if self.flush {
                    delivered &= file.sync_data().is_ok();
                }
            }
        }
        match &self.datagrams {
            Some(Datagrams { socket, to: Protocol::Journal }) => {
                let message = line::journal(&self.ident, self.facility, priority, text, fields);
                delivered &= is_done(socket.send_to(&message, &paths.journal));
            }
            Some(Datagrams { socket, to: Protocol::Syslog }) => {
                let stamp = time::syslog_time(unix_now().as_secs());
                let pid = std::process::id();
                for text in text.lines() {
                    let message =
                        line::syslog(self.facility, priority, &stamp, &self.ident, pid, text);
                    delivered &= is_done(socket.send_to(message.as_bytes(), &paths.syslog));
                }
            }
            None => {}
        }
        delivered
    }

    fn log_to(&self, record: &Record<'_>, paths: &Paths) {
        let text = line::printable(&record.args().to_string());
        let fields = match &self.datagrams {
            Some(Datagrams { to: Protocol::Journal, .. }) => line::fields(record),
            _ => Vec::new(),
        };
        let lost = self.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let note = format!("{lost} log line(s) lost: the log destination was too slow");
            if !self.deliver(Level::Warn, &note, &[], paths) {
                self.lost.fetch_add(lost, Ordering::Relaxed);
            }
        }
        if !self.deliver(record.level(), &text, &fields, paths) {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let max_level = log::max_level();
        let ours = metadata.target().starts_with(CRATE_PREFIX);
        metadata.level() <= max_level && (ours || max_level == LevelFilter::Trace)
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            self.log_to(record, &Paths::default());
        }
    }

    fn flush(&self) {}
}

impl Datagrams {
    fn open(to: Protocol) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        // Without the privilege, the system's maximum applies.
        let _ = setsockopt(&socket, sockopt::SndBufForce, &SEND_BUFFER)
            .or_else(|_| setsockopt(&socket, sockopt::SndBuf, &SEND_BUFFER));
        Ok(Self { socket, to })
    }
}

fn open_file(path: &Path) -> io::Result<File> {
    fsafe::append(path, FILE_MODE)
}

/// Writes only if this does not block.
fn write_now(sink: impl AsFd, bytes: &[u8]) -> bool {
    write_within(sink, bytes, Duration::ZERO)
}

/// Writes until the reader stalls for `timeout`. Returns whether everything was written.
pub fn write_within(sink: impl AsFd, bytes: &[u8], timeout: Duration) -> bool {
    let sink = sink.as_fd();
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::NONE);
    // A writable pipe has room for `PIPE_BUF` bytes.
    bytes.chunks(libc::PIPE_BUF).all(|chunk| {
        let mut fds = [PollFd::new(sink, PollFlags::POLLOUT)];
        let ready = matches!(poll(&mut fds, timeout), Ok(1..))
            && fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLOUT));
        ready && write(sink, chunk).is_ok_and(|written| written == chunk.len())
    })
}

fn priority(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        // Details were requested: do not log them at debug level, which is often filtered.
        Level::Info | Level::Debug => 6,
        Level::Trace => 7,
    }
}

/// Whether systemd has connected this output to its journal.
pub fn is_journal(output: impl std::os::fd::AsFd) -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| {
        nix::sys::stat::fstat(output)
            .is_ok_and(|file| stream == format!("{}:{}", file.st_dev, file.st_ino))
    })
}

#[cfg(test)]
mod tests;
