//! Messages between our own processes: a SOCK_SEQPACKET socket pair that preserves message
//! boundaries and transfers file descriptors.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::path::Path;

use nix::cmsg_space;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, RecvMsg, Shutdown, SockFlag,
    SockType, recvmsg, sendmsg, shutdown, socketpair, sockopt,
};
use socket2::{Domain, SockAddr, Socket, Type};

/// Maximum length of a message in bytes. Longer data is sent as a memfd ([`crate::memfd`]).
pub const MAX_MESSAGE: usize = 64 << 10;
/// Maximum number of descriptors per message.
pub const MAX_DESCRIPTORS: usize = 8;

/// Connects to a unix socket, without waiting for a process that does not accept.
///
/// # Errors
/// No process listens, or its backlog is full.
pub fn connect(path: &Path) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.connect(&SockAddr::unix(path)?)?;
    Ok(socket.into())
}

/// One end of the socket pair. Non-blocking, closed at exec.
#[derive(Debug)]
pub struct Channel {
    fd: OwnedFd,
}

/// What [`Channel::receive`] found.
#[derive(Debug)]
pub enum Incoming {
    Message {
        /// Its bytes, at least one.
        bytes: Vec<u8>,
        /// The received descriptors, closed at exec.
        descriptors: Vec<OwnedFd>,
    },
    /// No message is pending.
    Empty,
    /// The other end is closed and all messages are read.
    Closed,
}

impl Channel {
    /// Two connected ends.
    ///
    /// # Errors
    /// Out of descriptors or memory.
    pub fn pair() -> io::Result<(Self, Self)> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let (one, other) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, flags)?;
        for end in [&one, &other] {
            // Room for several messages of maximum length, whatever the system's default.
            let _ = nix::sys::socket::setsockopt(end, sockopt::SndBuf, &(8 * MAX_MESSAGE));
        }
        Ok((Self { fd: one }, Self { fd: other }))
    }

    /// Uses an inherited descriptor, which becomes non-blocking and close-on-exec.
    ///
    /// # Errors
    /// It is not a SOCK_SEQPACKET socket.
    pub fn from_fd(fd: OwnedFd) -> io::Result<Self> {
        use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
        if nix::sys::socket::getsockopt(&fd, sockopt::SockType)? != SockType::SeqPacket {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        fcntl(&fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        let flags = OFlag::from_bits_retain(fcntl(&fd, FcntlArg::F_GETFL)?);
        fcntl(&fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        Ok(Self { fd })
    }

    /// Another handle to the same end.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { fd: self.fd.try_clone()? })
    }

    /// Shuts down the sending side. The other end receives [`Incoming::Closed`] after the pending messages.
    pub fn hang_up(&self) -> io::Result<()> {
        Ok(shutdown(self.fd.as_raw_fd(), Shutdown::Write)?)
    }

    /// Sends a message of 1 to [`MAX_MESSAGE`] bytes with up to [`MAX_DESCRIPTORS`] descriptors,
    /// atomically.
    ///
    /// # Errors
    /// `WouldBlock` if the other end does not read; `BrokenPipe` if it is closed; `InvalidInput`
    /// if the message is empty or too large.
    pub fn send(&self, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        if bytes.is_empty() || bytes.len() > MAX_MESSAGE || descriptors.len() > MAX_DESCRIPTORS {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        let raw: Vec<RawFd> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
        let rights = [ControlMessage::ScmRights(&raw)];
        let control = if raw.is_empty() { &[][..] } else { &rights[..] };
        let flags = MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT;
        let parts = [IoSlice::new(bytes)];
        loop {
            match sendmsg::<()>(self.fd.as_raw_fd(), &parts, control, flags, None) {
                Ok(_) => return Ok(()),
                Err(nix::Error::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Receives the next message without blocking.
    ///
    /// # Errors
    /// `InvalidData` for a message that is too long for [`Channel::send`].
    pub fn receive(&self) -> io::Result<Incoming> {
        self.receive_with(false)
    }

    /// Like [`Self::receive`], for a process that may be at its descriptor limit: if a message's descriptors do not all
    /// fit, it is returned without any.
    ///
    /// # Errors
    /// See [`Self::receive`].
    pub fn receive_at_limit(&self) -> io::Result<Incoming> {
        self.receive_with(true)
    }

    fn receive_with(&self, may_lose_descriptors: bool) -> io::Result<Incoming> {
        let mut buffer = vec![0; MAX_MESSAGE];
        let mut control = cmsg_space!([RawFd; MAX_DESCRIPTORS]);
        let flags = MsgFlags::MSG_CMSG_CLOEXEC | MsgFlags::MSG_DONTWAIT;
        let (length, truncated, descriptors) = {
            let mut parts = [IoSliceMut::new(&mut buffer)];
            let message = loop {
                let fd = self.fd.as_raw_fd();
                match recvmsg::<()>(fd, &mut parts, Some(&mut control), flags) {
                    Ok(message) => break message,
                    Err(nix::Error::EINTR) => {}
                    Err(nix::Error::EAGAIN) => return Ok(Incoming::Empty),
                    Err(nix::Error::ECONNRESET) => return Ok(Incoming::Closed),
                    Err(error) => return Err(error.into()),
                }
            };
            let descriptors =
                match may_lose_descriptors && message.flags.contains(MsgFlags::MSG_CTRUNC) {
                    true => None,
                    false => Some(descriptors_of(&message)?),
                };
            (message.bytes, message.flags.contains(MsgFlags::MSG_TRUNC), descriptors)
        };
        let descriptors = descriptors.unwrap_or_else(|| {
            close_truncated_descriptors(&control);
            Vec::new()
        });
        if truncated {
            return Err(io::Error::from(io::ErrorKind::InvalidData));
        }
        if length == 0 {
            return Ok(Incoming::Closed);
        }
        buffer.truncate(length);
        buffer.shrink_to_fit();
        Ok(Incoming::Message { bytes: buffer, descriptors })
    }
}

/// The kernel's maximum number of descriptors per message.
pub const KERNEL_MAX_DESCRIPTORS: usize = 253;

/// Reads bytes and accompanying descriptors from a stream, like `read`: blocking if the socket is.
/// No bytes: the peer has closed it.
///
/// # Errors
/// Reading failed, or more descriptors than possible arrived.
pub fn read_descriptors(stream: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut control = cmsg_space!([RawFd; KERNEL_MAX_DESCRIPTORS]);
    let mut parts = [IoSliceMut::new(buffer)];
    let message = loop {
        let (fd, flags) = (stream.as_fd().as_raw_fd(), MsgFlags::MSG_CMSG_CLOEXEC);
        match recvmsg::<()>(fd, &mut parts, Some(&mut control), flags) {
            Err(nix::Error::EINTR) => {}
            other => break other?,
        }
    };
    Ok((message.bytes, descriptors_of(&message)?))
}

/// The descriptors that came with a message.
fn descriptors_of(message: &RecvMsg<'_, '_, ()>) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = Vec::new();
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(raw) = control {
            // SAFETY: the kernel has just opened them for us with this message; they have no other
            // owner.
            descriptors.extend(raw.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    Ok(descriptors)
}

/// Closes the descriptors of a truncated control message. `control` must have been zeroed before `recvmsg`.
fn close_truncated_descriptors(control: &[u8]) {
    let Some((head, numbers)) = control.split_at_checked(size_of::<libc::cmsghdr>()) else {
        return;
    };
    // SAFETY: a struct of integers, and `head` has its size.
    let head = unsafe { head.as_ptr().cast::<libc::cmsghdr>().read_unaligned() };
    if (head.cmsg_level, head.cmsg_type) != (libc::SOL_SOCKET, libc::SCM_RIGHTS) {
        return;
    }
    let length = (head.cmsg_len as u64).saturating_sub(size_of::<libc::cmsghdr>() as u64);
    for number in numbers.as_chunks().0.iter().take(length as usize / size_of::<RawFd>()) {
        // SAFETY: the kernel has just opened it for us with this message; it has no other owner.
        drop(unsafe { OwnedFd::from_raw_fd(RawFd::from_ne_bytes(*number)) });
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl From<Channel> for OwnedFd {
    fn from(channel: Channel) -> Self {
        channel.fd
    }
}

/// Sends bytes and descriptors over a unix stream in blocking mode: the descriptors accompany the
/// first byte.
///
/// # Errors
/// Those of `sendmsg`; `WriteZero` if only part of the bytes was sent.
pub fn send_descriptors(
    stream: &std::os::unix::net::UnixStream,
    bytes: &[u8],
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let raw: Vec<RawFd> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
    let rights = [ControlMessage::ScmRights(&raw)];
    let parts = [IoSlice::new(bytes)];
    let flags = MsgFlags::MSG_NOSIGNAL;
    match sendmsg::<()>(stream.as_raw_fd(), &parts, &rights, flags, None)? {
        sent if sent == bytes.len() => Ok(()),
        _ => Err(io::Error::from(io::ErrorKind::WriteZero)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memfd;

    fn message(channel: &Channel) -> (Vec<u8>, Vec<OwnedFd>) {
        match channel.receive().unwrap() {
            Incoming::Message { bytes, descriptors } => (bytes, descriptors),
            other => panic!("no message: {other:?}"),
        }
    }

    #[test]
    fn message_boundaries_are_preserved() {
        let (one, other) = Channel::pair().unwrap();
        assert!(matches!(other.receive().unwrap(), Incoming::Empty));
        let long = vec![7; MAX_MESSAGE];
        one.send(b"a", &[]).unwrap();
        one.send(&long, &[]).unwrap();
        assert_eq!(message(&other).0, b"a");
        assert_eq!(message(&other).0, long);
        for wrong in [&[][..], &[0; MAX_MESSAGE + 1]] {
            assert_eq!(one.send(wrong, &[]).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
    }

    #[test]
    fn descriptors_travel_with_a_message() {
        let (one, other) = Channel::pair().unwrap();
        let file = memfd::sealed("test", b"over there").unwrap();
        one.send(b"x", &[file.as_fd(), one.as_fd()]).unwrap();
        let (_, mut descriptors) = message(&other);
        assert_eq!(descriptors.len(), 2);
        let received = std::fs::File::from(descriptors.remove(0));
        assert_eq!(memfd::read_all(&received, 100).unwrap(), b"over there");
        let again = Channel::from_fd(descriptors.remove(0)).unwrap();
        again.send(b"y", &[]).unwrap();
        assert_eq!(message(&other).0, b"y");
        assert!(Channel::from_fd(received.into()).is_err());
    }

    #[test]
    fn full_channel_would_block_and_closed_channel_is_reported() {
        let (one, other) = Channel::pair().unwrap();
        let long = vec![7; MAX_MESSAGE];
        let mut sent = 0;
        let error = loop {
            match one.send(&long, &[]) {
                Ok(()) => sent += 1,
                Err(error) => break error,
            }
            assert!(sent < 1_000, "the buffer has no limit");
        };
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        assert!(sent >= 2);
        drop(one);
        for _ in 0..sent {
            message(&other);
        }
        assert!(matches!(other.receive().unwrap(), Incoming::Closed));
        assert_eq!(other.send(b"x", &[]).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
