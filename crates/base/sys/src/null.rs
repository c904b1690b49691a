//! Keeps `/dev/null` available after a chroot.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

const PATH: &str = "/dev/null";

/// The file as opened before the chroot.
static KEPT: OnceLock<File> = OnceLock::new();

fn open_file() -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(PATH)
}

/// Opens `/dev/null` for reading and writing.
///
/// # Errors
/// Out of descriptors, or the file is missing and was not kept open before.
pub fn open() -> io::Result<OwnedFd> {
    let file = match (open_file(), KEPT.get()) {
        (Err(_), Some(kept)) => kept.try_clone(),
        (opened, _) => opened,
    };
    Ok(file?.into())
}

/// Opens it now, for use after a chroot.
pub(crate) fn keep() {
    if KEPT.get().is_none()
        && let Ok(file) = open_file()
    {
        let _ = KEPT.set(file);
    }
}
