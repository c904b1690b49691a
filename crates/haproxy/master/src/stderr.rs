//! Messages on standard error in HAProxy's format: `[WARNING]  (1234) : text`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use log::{Level, LevelFilter, Log, Metadata, Record};

/// The prefix of this project's crate names.
const CRATE_PREFIX: &str = "standfast";
/// How long a message waits for space in a pipe.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);

/// Log level error is shown as alert, info as notice. Details are shown with `-d`.
struct StderrLogger;

static LOGGER: StderrLogger = StderrLogger;
static QUIET: AtomicBool = AtomicBool::new(false);
static BANNER_PRINTED: AtomicBool = AtomicBool::new(false);
/// The last message was lost, so the next ones do not wait until a write succeeds.
static STALLED: AtomicBool = AtomicBool::new(false);
/// Messages wait for their reader without a limit.
static BLOCKING: AtomicBool = AtomicBool::new(false);
/// All messages since the start, until they are taken.
static RECORDED: Mutex<Option<String>> = Mutex::new(Some(String::new()));
static STARTED: OnceLock<Instant> = OnceLock::new();
/// Determined before the process changes its root directory.
static PROGRAM: OnceLock<PathBuf> = OnceLock::new();

/// Sends `log` messages to standard error; `quiet`: only records them.
pub(super) fn init(quiet: bool, debug: bool) {
    QUIET.store(quiet, Ordering::Relaxed);
    log::set_max_level(if debug && !quiet { LevelFilter::Debug } else { LevelFilter::Info });
    PROGRAM.get_or_init(|| std::env::current_exe().unwrap_or_default());
    STARTED.get_or_init(Instant::now);
    // A second call in one process only changes the level.
    let _ = log::set_logger(&LOGGER);
}

/// The time since the first [`init`], which is about the age of the process.
pub(super) fn since_init() -> Duration {
    STARTED.get().map(Instant::elapsed).unwrap_or_default()
}

/// Makes writes block, for a process that serves no clients. It then loses no message, however slowly a pager is read.
pub(super) fn wait_for_reader() {
    BLOCKING.store(true, Ordering::Relaxed);
}

/// Writes to standard error. If the reader has stalled, the text is dropped, so that checks, the runtime API and the
/// master keep running.
pub(super) fn print(text: &str) {
    let timeout = match (BLOCKING.load(Ordering::Relaxed), STALLED.load(Ordering::Relaxed)) {
        (true, _) => Duration::MAX,
        (_, true) => Duration::ZERO,
        _ => WRITE_TIMEOUT,
    };
    let text = sys::terminal::escaped(text, &['\n', '\t']);
    let written = sys::logging::write_within(std::io::stderr(), text.as_bytes(), timeout);
    STALLED.store(!written, Ordering::Relaxed);
}

/// Takes the messages so far and stops recording.
pub(super) fn take_recorded() -> String {
    RECORDED.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_default()
}

/// Discards the recorded messages and starts recording again.
pub(super) fn restart_recording() {
    *RECORDED.lock().unwrap_or_else(PoisonError::into_inner) = Some(String::new());
}

/// Records a message for `show startup-logs`.
pub(super) fn record(text: &str) {
    if let Some(recorded) = &mut *RECORDED.lock().unwrap_or_else(PoisonError::into_inner) {
        recorded.push_str(text);
    }
}

/// Writes a message, and records it.
fn write(text: &str) {
    record(text);
    if !QUIET.load(Ordering::Relaxed) {
        print(text);
    }
}

/// Writes text that already has this format.
pub(super) fn write_formatted(lines: &str) {
    if !lines.is_empty() {
        print_banner();
        write(lines);
    }
}

/// Prints the program's name once before the first message, because people paste their output.
fn print_banner() {
    if BANNER_PRINTED.swap(true, Ordering::Relaxed) {
        return;
    }
    let pid = std::process::id();
    let program = PROGRAM.get().map(|path| path.display().to_string());
    write(&format!(
        "[NOTICE]   ({pid}) : haproxy version is {} (compatible): Standfast {}\n\
         [NOTICE]   ({pid}) : path to executable is {}\n",
        haproxy_cfg::Version::of(&haproxy_cfg::System),
        env!("CARGO_PKG_VERSION"),
        program.unwrap_or_default(),
    ));
}

impl Log for StderrLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Other libraries log every connection.
        metadata.level() <= log::max_level() && metadata.target().starts_with(CRATE_PREFIX)
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let label = match record.level() {
            Level::Error => "[ALERT]   ",
            Level::Warn => "[WARNING] ",
            Level::Info => "[NOTICE]  ",
            Level::Debug | Level::Trace => "[DEBUG]   ",
        };
        if record.level() == Level::Warn {
            proxy_admin::WARNINGS.fetch_add(1, Ordering::Relaxed);
        }
        if record.level() <= Level::Warn {
            print_banner();
        }
        write(&format!("{label} ({}) : {}\n", std::process::id(), record.args()));
    }

    fn flush(&self) {}
}
