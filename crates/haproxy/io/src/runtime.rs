//! The event loop of a thread.

use std::io;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

use crate::tcp::outbox;
use crate::{clock, profile};

/// How many tasks run before a busy thread polls its sockets again. Short reads and writes are batched in between.
const TASKS_PER_TURN: u32 = 256;

/// Creates the event loop of a thread.
///
/// # Errors
/// No descriptors are free.
pub fn runtime() -> io::Result<LocalRuntime> {
    Builder::new_current_thread()
        .enable_all()
        .event_interval(TASKS_PER_TURN)
        .on_thread_unpark(|| {
            clock::tick();
            outbox::wake();
            profile::wake();
        })
        .build_local(LocalOptions::default())
}
