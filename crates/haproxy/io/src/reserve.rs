//! Descriptors reserved for status queries, which operators send just when the proxy has run out of descriptors.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Mutex;

use crate::lock::lock;

/// `track_proxy` and `standfast tail` hold one each, and a server connection may take one that is briefly free.
const SIZE: usize = 4;

static KEPT: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Fills the reserve as far as descriptors are free.
pub fn fill() {
    outside_reserve(|| ());
}

/// Refills the reserve and calls `open`, which thus gets only a descriptor that the reserve does not need.
pub fn outside_reserve<T>(open: impl FnOnce() -> T) -> T {
    let mut kept = lock(&KEPT);
    while kept.len() < SIZE
        && let Ok(descriptor) = sys::null::open()
    {
        kept.push(descriptor);
    }
    open()
}

/// Accepts a client with a descriptor from the reserve.
pub fn accept(listener: impl AsFd) -> io::Result<OwnedFd> {
    // Held until the freed descriptor is used. Frontends wait for this lock too.
    let mut kept = lock(&KEPT);
    drop(kept.pop());
    Ok(sys::accept::accept(listener)?.0.into())
}

/// Closes a descriptor, or moves it to the reserve if that is short, so that it is never free.
pub fn release(descriptor: OwnedFd) {
    let mut kept = lock(&KEPT);
    if kept.len() < SIZE {
        kept.push(descriptor);
    }
}

/// Whether the error means that descriptors or memory have run out.
pub fn is_exhausted(error: &io::Error) -> bool {
    use nix::libc::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOBUFS | ENOMEM))
}
