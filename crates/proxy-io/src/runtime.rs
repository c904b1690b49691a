//! The event loop of a thread.

use std::io;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

use crate::{clock, outbox, profile};

/// Creates the event loop of a thread.
///
/// # Errors
/// No descriptors are free.
pub fn runtime() -> io::Result<LocalRuntime> {
    Builder::new_current_thread()
        .enable_all()
        .on_thread_unpark(|| {
            clock::tick();
            outbox::wake();
            profile::wake();
        })
        .build_local(LocalOptions::default())
}
