//! Network interfaces that exist only while a process holds them open (TUN devices).
//!
//! They carry no traffic. They are used because the kernel removes the interface, with its addresses and routes,
//! when the last holder exits for any reason.

use std::ffi::{c_int, c_short};
use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use crate::ffi::{check, interface_request, socket};
use crate::sysctl;

/// Creates the interface and brings it up, or attaches to it if another process already holds it.
///
/// # Errors
/// `/dev/net/tun` is missing, as in most containers, or a foreign interface has this name.
pub fn hold(name: &str) -> io::Result<OwnedFd> {
    let device = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")
        .map_err(|error| io::Error::new(error.kind(), format!("/dev/net/tun: {error}")))?;
    // With several queues the next program can join before this one leaves.
    let flags = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_MULTI_QUEUE;
    request(device.as_fd(), libc::TUNSETIFF, name, flags as c_short)?;
    // Mode 1: no link-local address. Without IPv6 there is nothing to set.
    let _ = sysctl::swap(&format!("net/ipv6/conf/{name}/addr_gen_mode"), "1");
    let control = socket(libc::AF_INET, libc::SOCK_DGRAM, 0)?;
    let up = (libc::IFF_UP | libc::IFF_NOARP) as c_short;
    request(control.as_fd(), libc::SIOCSIFFLAGS as libc::Ioctl, name, up)?;
    Ok(device.into())
}

/// Whether the interface that [`hold`] returned still exists: `ip link delete` removes it even while it is held.
pub fn is_held(device: BorrowedFd<'_>, name: &str) -> bool {
    request(device, libc::TUNGETIFF, name, 0).is_ok()
}

/// An `ioctl` with an interface name and flags.
fn request(
    fd: BorrowedFd<'_>,
    number: libc::Ioctl,
    name: &str,
    flags: c_short,
) -> io::Result<c_int> {
    let mut request = interface_request(name)?;
    request.ifr_ifru.ifru_flags = flags;
    // SAFETY: all three requests take a `struct ifreq`, which outlives the call.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), number, &raw mut request) })
}
