//! A netlink socket: the only module of this crate with system calls.

#![allow(unsafe_code)]

use std::io::{IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname,
    getsockopt, recvmsg, sendmsg, setsockopt, socket, sockopt,
};

/// Sufficient for every datagram of a dump (32 KiB since Linux 4.9).
pub(crate) const DATAGRAM: usize = 64 * 1024;

/// The configured size of a socket's receive buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReceiveBuffer {
    /// Size in bytes; `None`: the default, beyond the system's limit if permitted.
    pub bytes: Option<usize>,
    /// Exceed the system's limit (`…_force`); needs `CAP_NET_ADMIN`.
    pub force: bool,
}

/// `setsockopt(SOL_NETLINK)` options, by number.
#[derive(Debug, Clone, Copy)]
#[repr(i32)]
pub(crate) enum Switch {
    /// Errors do not contain the request.
    CapAck = 10,
    /// Errors contain the kernel's explanation.
    ExtAck = 11,
}

/// The result of a receive call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// A datagram of the kernel, with this length.
    Datagram(usize),
    /// A datagram to ignore: not from the kernel, or truncated.
    Junk,
    /// Nothing is waiting.
    Empty,
    /// Messages were lost because the receive buffer was full.
    Overrun,
}

/// A non-blocking netlink socket.
#[derive(Debug)]
pub(crate) struct Socket {
    fd: OwnedFd,
}

impl Socket {
    /// Opens a socket of a netlink protocol and subscribes it to a set of groups (bit n−1 for
    /// group n).
    pub(crate) fn open(protocol: SockProtocol, groups: u32) -> Result<Self, Errno> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        Ok(Self { fd })
    }

    /// Subscribes it to this set of groups instead.
    pub(crate) fn set_groups(&self, groups: u32) -> Result<(), Errno> {
        bind(self.fd.as_raw_fd(), &NetlinkAddr::new(self.port()?, groups))
    }

    /// The port that the kernel has given it.
    pub(crate) fn port(&self) -> Result<u32, Errno> {
        getsockname::<NetlinkAddr>(self.fd.as_raw_fd()).map(|address| address.pid())
    }

    /// Enables an option; `false` if the kernel does not support it.
    pub(crate) fn switch_on(&self, switch: Switch) -> bool {
        let on: libc::c_int = 1;
        // SAFETY: the option value is a c_int that lives until the call returns, and its size is
        // given; the descriptor is open as long as `self`.
        let result = unsafe {
            libc::setsockopt(
                self.fd.as_raw_fd(),
                libc::SOL_NETLINK,
                switch as libc::c_int,
                (&raw const on).cast(),
                size_of::<libc::c_int>() as libc::socklen_t,
            )
        };
        result == 0
    }

    /// The index of an interface in the socket's network namespace, regardless of the thread's.
    pub(crate) fn interface_index(&self, name: &str) -> Option<u32> {
        // SAFETY: a C struct of bytes, integers and a pointer: zero is valid for all.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        // The last byte stays 0.
        for (to, from) in request.ifr_name.iter_mut().zip(name.bytes().take(libc::IFNAMSIZ - 1)) {
            *to = from as libc::c_char;
        }
        let number = libc::SIOCGIFINDEX as libc::Ioctl;
        // SAFETY: this request takes a `struct ifreq`, which outlives the call.
        Errno::result(unsafe { libc::ioctl(self.fd.as_raw_fd(), number, &raw mut request) })
            .ok()?;
        // SAFETY: the kernel has written the index.
        u32::try_from(unsafe { request.ifr_ifru.ifru_ifindex }).ok()
    }

    /// Sets the receive buffer to the configured size, else the default one, but at least to
    /// `smallest` (bytes of payload: the kernel doubles the number). Returns the size as the kernel
    /// counts it.
    pub(crate) fn set_receive_buffer(
        &self,
        wanted: ReceiveBuffer,
        (default, smallest): (usize, usize),
    ) -> Result<usize, Errno> {
        let bytes = wanted.bytes.unwrap_or(default).max(smallest);
        let force = wanted.force || wanted.bytes.is_none();
        let forced = force && setsockopt(&self.fd, sockopt::RcvBufForce, &bytes).is_ok();
        if !forced {
            setsockopt(&self.fd, sockopt::RcvBuf, &bytes)?;
        }
        getsockopt(&self.fd, sockopt::RcvBuf)
    }

    /// Requests a send buffer beyond the system's limit. Returns how long a datagram may be.
    pub(crate) fn set_send_buffer(&self, bytes: usize) -> Result<usize, Errno> {
        // Without the permission the default stays.
        let _ = setsockopt(&self.fd, sockopt::SndBufForce, &bytes);
        getsockopt(&self.fd, sockopt::SndBuf)
    }

    /// Sends a datagram; the kernel executes its requests before this returns.
    pub(crate) fn send(&self, bytes: &[u8]) -> Result<(), Errno> {
        let kernel = NetlinkAddr::new(0, 0);
        loop {
            let iov = [IoSlice::new(bytes)];
            match sendmsg(self.fd.as_raw_fd(), &iov, &[], MsgFlags::empty(), Some(&kernel)) {
                Err(Errno::EINTR) => {}
                result => return result.map(|_| ()),
            }
        }
    }

    /// Receives a datagram if one is waiting.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> Result<Received, Errno> {
        loop {
            let mut iov = [IoSliceMut::new(buffer)];
            let fd = self.fd.as_raw_fd();
            match recvmsg::<NetlinkAddr>(fd, &mut iov, None, MsgFlags::MSG_DONTWAIT) {
                Ok(message) => {
                    let from_kernel = message.address.is_some_and(|from| from.pid() == 0);
                    let whole = !message.flags.contains(MsgFlags::MSG_TRUNC);
                    return Ok(if from_kernel && whole {
                        Received::Datagram(message.bytes)
                    } else {
                        Received::Junk
                    });
                }
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return Ok(Received::Empty),
                Err(Errno::ENOBUFS) => return Ok(Received::Overrun),
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until data can be received; `false` on timeout.
    pub(crate) fn wait(&self, deadline: Instant) -> Result<bool, Errno> {
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            // Rounded up, to avoid a busy loop at the end.
            let left = left.saturating_add(Duration::from_micros(999));
            let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
            let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
            match poll(&mut fds, timeout) {
                Ok(ready) => return Ok(ready > 0),
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
