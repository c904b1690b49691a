//! Queries a network driver for the link state, because some drivers never report a lost link.
//!
//! A call takes as long as the driver needs to read the registers of its chip, often milliseconds.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};

use crate::ffi;

const SIOCETHTOOL: libc::Ioctl = 0x8946;
const SIOCGMIIPHY: libc::Ioctl = 0x8947;
const SIOCGMIIREG: libc::Ioctl = 0x8948;
const ETHTOOL_GLINK: u32 = 10;
const ETHTOOL_GFLAGS: u32 = 0x25;
const ETH_FLAG_LRO: u32 = 1 << 15;
/// The register with the state of the link, and its bit (IEEE 802.3, 22.2.4.2).
const STATUS: u16 = 1;
const LINK: u16 = 4;

/// How to query a driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// The registers of the chip.
    Mii,
    /// `ethtool`
    Ethtool,
    /// The interface flags, as the kernel has them.
    Flags,
}

/// Whether an interface has a link. The preferred method is tried first; unsupported methods are skipped.
///
/// # Errors
/// `NotFound`/ENODEV: there is no such interface.
pub fn has_link(name: &str, preferred: Option<Method>) -> io::Result<bool> {
    let socket = ffi::socket(libc::AF_INET, libc::SOCK_DGRAM, 0)?;
    let rest = [Method::Mii, Method::Ethtool, Method::Flags];
    let mut last = Err(io::ErrorKind::Unsupported.into());
    for method in preferred.into_iter().chain(rest) {
        last = match method {
            Method::Mii => mii(socket.as_fd(), name),
            Method::Ethtool => ethtool(socket.as_fd(), name, ETHTOOL_GLINK).map(|it| it != 0),
            Method::Flags => flags(socket.as_fd(), name),
        };
        if last.is_ok() {
            break;
        }
    }
    last
}

/// Whether an interface has large receive offload switched on. It needs no privileges.
///
/// # Errors
/// ENODEV: there is no such interface.
pub fn has_large_receive_offload(name: &str) -> io::Result<bool> {
    let socket = ffi::socket(libc::AF_INET, libc::SOCK_DGRAM, 0)?;
    Ok(ethtool(socket.as_fd(), name, ETHTOOL_GFLAGS)? & ETH_FLAG_LRO != 0)
}

/// The index of an interface, if there is one with this name.
pub fn index_of(name: &str) -> Option<u32> {
    nix::net::if_::if_nametoindex(name).ok()
}

/// `struct mii_ioctl_data`
#[repr(C)]
#[derive(Clone, Copy)]
struct Mii {
    phy: u16,
    register: u16,
    input: u16,
    output: u16,
}

fn mii(socket: BorrowedFd<'_>, name: &str) -> io::Result<bool> {
    let mut request = ffi::interface_request(name)?;
    ioctl(socket, SIOCGMIIPHY, &mut request)?;
    let data = (&raw mut request.ifr_ifru).cast::<Mii>();
    // The register latches a link loss until it is read, so the second value is the current one.
    for _ in 0..2 {
        // SAFETY: the union is larger than `Mii`, aligned for pointers, and any integers are valid in both.
        unsafe { (*data).register = STATUS };
        ioctl(socket, SIOCGMIIREG, &mut request)?;
    }
    // SAFETY: as above.
    Ok(unsafe { (*data).output } & LINK != 0)
}

fn ethtool(socket: BorrowedFd<'_>, name: &str, command: u32) -> io::Result<u32> {
    // `struct ethtool_value`: the command and its result.
    let mut value = [command, 0];
    let mut request = ffi::interface_request(name)?;
    request.ifr_ifru.ifru_data = (&raw mut value).cast();
    ioctl(socket, SIOCETHTOOL, &mut request)?;
    Ok(value[1])
}

fn flags(socket: BorrowedFd<'_>, name: &str) -> io::Result<bool> {
    let mut request = ffi::interface_request(name)?;
    ioctl(socket, libc::SIOCGIFFLAGS as libc::Ioctl, &mut request)?;
    // SAFETY: the kernel has written the flags.
    let flags = i32::from(unsafe { request.ifr_ifru.ifru_flags });
    Ok(flags & libc::IFF_RUNNING != 0)
}

fn ioctl(socket: BorrowedFd<'_>, number: libc::Ioctl, request: &mut libc::ifreq) -> io::Result<()> {
    // SAFETY: all these requests take a `struct ifreq`; it, and what it points to, outlive the call.
    ffi::check(unsafe { libc::ioctl(socket.as_raw_fd(), number, &raw mut *request) })?;
    Ok(())
}
