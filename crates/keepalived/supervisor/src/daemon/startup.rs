//! Runs the startup script and other waits at the start while handling signals: a stop takes effect
//! at once, a reload after the start.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use notify::event::Outcome;
use notify::settings::ScriptCommand;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{Signal, Signals};

use super::SIGNALS;

const SCRIPT_END: Token = Token(4);
/// Timeout and interval for waiting until a daemon has stopped. The timeout is the unit's `TimeoutStopSec`.
const STOP_TIMEOUT: Duration = Duration::from_secs(65);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The signal received while waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PendingSignal {
    /// No relevant signal.
    Nothing,
    /// SIGHUP: reload after the start.
    Reload,
    /// Stop the daemon. The script is terminated too.
    Stop,
}

/// Waits while the daemon of this pid file is stopping. Otherwise `kill …; sleep 2; keepalived` would leave no daemon:
/// scripts, e-mail and the wait for a successor can make a stop take longer than in Keepalived.
pub(super) fn await_stopping_daemon(pid_file: &Path) {
    if sys::pidfile::is_ending(pid_file) {
        log::info!(
            "the daemon that has locked {} is stopping; waiting for it to exit",
            pid_file.display()
        );
    }
    let started_at = Instant::now();
    while sys::pidfile::is_ending(pid_file) && started_at.elapsed() < STOP_TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs the script until it ends or a signal stops the start. Logs the result.
///
/// # Errors
/// Out of descriptors or threads.
pub(super) fn run(
    script: ScriptCommand,
    timeout: Duration,
    ignore_interrupt: bool,
    events: &mut EventLoop,
    signals: &mut Signals,
) -> io::Result<PendingSignal> {
    // The thread's end of the pair is closed when the script has ended.
    let (ended, running) = UnixStream::pair()?;
    events.register(&ended, SCRIPT_END, Interest::Readable)?;
    let thread = std::thread::Builder::new().name("startup_script".into()).spawn(move || {
        let outcome = notify::oneshot::run(&script, timeout);
        drop(running);
        outcome
    })?;
    let pending = wait(SCRIPT_END, None, ignore_interrupt, events, signals)?;
    if pending == PendingSignal::Stop {
        return Ok(pending);
    }
    events.deregister(&ended)?;
    match thread.join() {
        Ok(outcome) => log_outcome(&outcome),
        Err(_) => log::error!("startup_script: its thread failed"),
    }
    Ok(pending)
}

/// Waits for an event of `token`, a deadline, or a stop signal. Signals are read only if the event loop reports them.
pub(super) fn wait(
    token: Token,
    until: Option<u64>,
    ignore_interrupt: bool,
    events: &mut EventLoop,
    signals: &mut Signals,
) -> io::Result<PendingSignal> {
    let mut pending = PendingSignal::Nothing;
    let mut ready = Vec::new();
    loop {
        events.wait(until, &mut ready)?;
        while ready.contains(&SIGNALS)
            && let Some(received) = signals.read()?
        {
            match received.signal {
                Signal::Interrupt if ignore_interrupt => {}
                Signal::Terminate | Signal::Interrupt => return Ok(PendingSignal::Stop),
                Signal::Reload => pending = PendingSignal::Reload,
                _ => {}
            }
        }
        let is_over = until.is_some_and(|until| events.now() >= until);
        if is_over || ready.contains(&token) {
            return Ok(pending);
        }
    }
}

fn log_outcome(outcome: &Outcome) {
    if outcome.is_success() {
        log::info!("startup_script done");
    } else {
        log::error!("startup_script {outcome}");
    }
}
