//! Makes a panic in any thread or task end the process.
//!
//! Otherwise only that thread or task would end, and its work would stop unnoticed. A process that
//! exits is restarted with its saved state. Work that may simply fail is [`contained`].

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Exit status after a panic: the same as for a panic in Rust's main thread.
pub const STATUS: i32 = 101;

thread_local! {
    /// Whether this thread is within [`contained`].
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` and converts a panic into an error. The work must leave no state half changed, which is true of reading
/// a configuration. Threads that it starts are not covered.
///
/// # Errors
/// The work panicked. The error omits the panic's message, which may quote a secret.
pub fn contained<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    let before = IS_CONTAINED.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(before);
    done.map_err(|_| "a bug in Standfast (a panic; see its standard error)".to_owned())
}

/// From now on a panic is logged and ends the process at once, without unwinding and core dump:
/// both would delay the restart, and a core dump contains passwords.
pub fn end_the_process() {
    end_the_process_unless(|| false);
}

/// Like [`end_the_process`], but a panic is only logged if `is_isolated` returns true, because the failed part can end
/// on its own: for example the connection of one client, which must not affect others.
pub fn end_the_process_unless(is_isolated: fn() -> bool) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let part = if IS_CONTAINED.get() {
            Some("attempt")
        } else {
            is_isolated().then_some("connection")
        };
        log::error!(
            "a bug terminated this {}: thread {} panicked at {location}: {}",
            part.unwrap_or("process"),
            thread.name().unwrap_or("?"),
            panic.payload_as_str().unwrap_or("no message"),
        );
        if part.is_some() {
            return;
        }
        log::logger().flush();
        // SAFETY: no pointers, and it does not return; exit handlers are skipped because other
        // threads still run.
        unsafe { libc::_exit(STATUS) }
    }));
}
