//! The event loop of a thread.

use std::io;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

use crate::{clock, outbox, profile};

/// The event loop of a thread.
///
/// # Errors
/// The system has no descriptors for it.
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
