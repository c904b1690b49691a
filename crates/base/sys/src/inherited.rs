//! Descriptors that the program inherited at its start ([`crate::process::Command::descriptor`]).

use std::io;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd as _, IntoRawFd as _, OwnedFd, RawFd};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};

/// Takes ownership of a descriptor by number, and marks it to be closed at exec.
///
/// # Errors
/// `NotFound` if it is not open or not inherited: descriptors that the program opens are
/// close-on-exec, inherited ones are not. So each can be taken only once.
pub fn take(number: RawFd) -> io::Result<OwnedFd> {
    if number < 3 {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    // SAFETY: it is only used for `fcntl`, which returns an error if it is not open.
    let borrowed = unsafe { BorrowedFd::borrow_raw(number) };
    let flags = match fcntl(borrowed.as_fd(), FcntlArg::F_GETFD) {
        Ok(flags) => FdFlag::from_bits_retain(flags),
        Err(nix::Error::EBADF) => return Err(io::Error::from(io::ErrorKind::NotFound)),
        Err(error) => return Err(error.into()),
    };
    if flags.contains(FdFlag::FD_CLOEXEC) {
        return Err(io::Error::from(io::ErrorKind::NotFound));
    }
    fcntl(borrowed, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    // SAFETY: it was inherited and not taken before, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Undoes [`take`]: the descriptor stays open, and can be taken again.
pub fn put_back(taken: OwnedFd) {
    if fcntl(&taken, FcntlArg::F_SETFD(FdFlag::empty())).is_ok() {
        let _ = taken.into_raw_fd();
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn only_inherited_descriptors_can_be_taken_once() {
        let own = std::fs::File::open("/dev/null").unwrap();
        assert_eq!(take(own.as_raw_fd()).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(take(999_999).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(take(0).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        // Simulate an inherited descriptor: it has no owner and is not close-on-exec.
        let number = own.into_raw_fd();
        // SAFETY: the descriptor is open and has no owner.
        let borrowed = unsafe { BorrowedFd::borrow_raw(number) };
        fcntl(borrowed, FcntlArg::F_SETFD(FdFlag::empty())).unwrap();
        let taken = take(number).unwrap();
        assert_eq!(take(number).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(taken.as_raw_fd(), number);
    }
}
