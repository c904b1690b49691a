//! Descriptors that are kept for those who ask for the proxy's state: people ask when it has no others left.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Mutex;

use crate::lock::lock;

/// `track_proxy` and `standfast tail` hold theirs, and a connection to a server may take one that is free for a moment.
const SIZE: usize = 4;

static KEPT: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Fills the reserve as far as descriptors are free.
pub fn fill() {
    sparing(|| ());
}

/// Lets `open` have only a descriptor that the reserve does not need.
pub fn sparing<T>(open: impl FnOnce() -> T) -> T {
    let mut kept = lock(&KEPT);
    while kept.len() < SIZE
        && let Ok(descriptor) = sys::null::open()
    {
        kept.push(descriptor);
    }
    open()
}

/// Accepts a client in the place of a descriptor of the reserve.
pub fn accept(listener: impl AsFd) -> io::Result<OwnedFd> {
    // Held until the place is taken: frontends wait for it too.
    let mut kept = lock(&KEPT);
    drop(kept.pop());
    Ok(sys::accept::accept(listener)?.0.into())
}

/// Closes a descriptor, unless the reserve needs it: then it is never free.
pub fn give(descriptor: OwnedFd) {
    let mut kept = lock(&KEPT);
    if kept.len() < SIZE {
        kept.push(descriptor);
    }
}

/// We have no descriptors or no memory left.
pub fn is_exhausted(error: &io::Error) -> bool {
    use nix::libc::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOBUFS | ENOMEM))
}
