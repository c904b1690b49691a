//! The kernel's process events ("process connector"): fork, exec, rename and exit.
//!
//! They exist only in the initial user, process and network namespaces and need CAP_NET_ADMIN. If
//! they are not available, [`ProcEvents::open`] returns an error and the caller must poll /proc.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{MsgFlags, NetlinkAddr, bind, recvfrom, sendto};

use crate::ffi;

/// The connector's id for process events (CN_IDX_PROC, CN_VAL_PROC), and its multicast group.
const PROC: u32 = 1;
const LISTEN: u32 = 1;
const IGNORE: u32 = 2;
/// Sizes of the netlink and connector headers in bytes.
const NETLINK_HEADER: usize = 16;
const CONNECTOR_HEADER: usize = 20;
/// The kernel acknowledges a request immediately or never.
const ACK_TIMEOUT_MS: u16 = 500;

const EVENT_ACK: u32 = 0;
const EVENT_FORK: u32 = 1;
const EVENT_EXEC: u32 = 2;
const EVENT_NAME: u32 = 0x200;
const EVENT_EXIT: u32 = 0x8000_0000;

/// An event of a process. Threads are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEvent {
    /// A process forked.
    Forked {
        parent: u32,
        /// The new process's pid.
        child: u32,
    },
    /// It executed another program.
    Executed { pid: u32 },
    /// It changed its name.
    Renamed { pid: u32 },
    /// It ended.
    Ended { pid: u32 },
    /// Events were lost because they were not read in time: scan all processes.
    Lost,
}

/// A subscription to process events.
#[derive(Debug)]
pub struct ProcEvents {
    fd: OwnedFd,
    buffer: Vec<u8>,
}

impl ProcEvents {
    /// Subscribes, and waits up to 0.5 s for the kernel's confirmation. `buffer`: size of the
    /// receive buffer in bytes, and whether it may exceed the system's limit; `None`: the default.
    ///
    /// # Errors
    /// `Unsupported`: the kernel has no such events, or not in our namespaces; `PermissionDenied`:
    /// CAP_NET_ADMIN is missing.
    pub fn open(buffer: Option<(usize, bool)>) -> io::Result<Self> {
        let fd = ffi::socket(libc::AF_NETLINK, libc::SOCK_DGRAM, libc::NETLINK_CONNECTOR)
            .map_err(map_unsupported)?;
        if let Some((bytes, force)) = buffer {
            let first = if force { libc::SO_RCVBUFFORCE } else { libc::SO_RCVBUF };
            ffi::set_buffer(fd.as_fd(), first, libc::SO_RCVBUF, bytes)?;
        }
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 1 << (PROC - 1)))
            .map_err(|error| map_unsupported(error.into()))?;
        let mut events = Self { fd, buffer: vec![0; 4096] };
        let sequence = std::process::id();
        events.request(LISTEN, sequence).map_err(map_unsupported)?;
        events.await_ack(sequence)?;
        Ok(events)
    }

    /// The next event; `None` if none is waiting.
    ///
    /// # Errors
    /// Cannot fail for valid arguments.
    pub fn next_event(&mut self) -> io::Result<Option<ProcessEvent>> {
        loop {
            match self.receive() {
                Ok(Some(Parsed::Event(event))) => return Ok(Some(event)),
                Ok(Some(Parsed::Ack { .. } | Parsed::Other)) => {}
                Ok(None) => return Ok(None),
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    return Ok(Some(ProcessEvent::Lost));
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn request(&self, operation: u32, sequence: u32) -> io::Result<()> {
        let length = NETLINK_HEADER + CONNECTOR_HEADER + 4;
        let mut message = Vec::with_capacity(length);
        message.extend((length as u32).to_ne_bytes());
        message.extend((libc::NLMSG_DONE as u16).to_ne_bytes());
        message.extend([0; 2]);
        message.extend(sequence.to_ne_bytes());
        message.extend([0; 4]);
        // The acknowledgement contains the last of these numbers plus one; the kernel overwrites the one before it.
        for number in [PROC, PROC, sequence, sequence] {
            message.extend(number.to_ne_bytes());
        }
        message.extend(4_u16.to_ne_bytes());
        message.extend([0; 2]);
        message.extend(operation.to_ne_bytes());
        sendto(self.fd.as_raw_fd(), &message, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
        Ok(())
    }

    /// Waits for the acknowledgement of our request. Earlier events are dropped, because the caller scans all processes
    /// afterwards.
    fn await_ack(&mut self, sequence: u32) -> io::Result<()> {
        let start = crate::clock::Clock::Monotonic.now();
        loop {
            match self.receive() {
                Ok(Some(Parsed::Ack { acknowledged, errno }))
                    if acknowledged == sequence.wrapping_add(1) =>
                {
                    return match errno {
                        0 => Ok(()),
                        errno => Err(io::Error::from_raw_os_error(errno.cast_signed())),
                    };
                }
                Ok(Some(_)) => continue,
                Err(error) if error.raw_os_error() != Some(libc::ENOBUFS) => return Err(error),
                Ok(None) | Err(_) => {}
            }
            let waited = (crate::clock::Clock::Monotonic.now() - start) / 1_000_000;
            let rest = u64::from(ACK_TIMEOUT_MS).saturating_sub(waited);
            let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
            if rest == 0 || matches!(poll(&mut fds, rest as u16), Ok(0)) {
                // In other process or user namespaces the kernel ignores the request.
                return Err(io::Error::from(io::ErrorKind::Unsupported));
            }
        }
    }

    fn receive(&mut self) -> io::Result<Option<Parsed>> {
        let (length, sender) = match recvfrom::<NetlinkAddr>(self.fd.as_raw_fd(), &mut self.buffer)
        {
            Ok(received) => received,
            Err(nix::Error::EAGAIN | nix::Error::EINTR) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        // Other processes can also send to the group.
        if sender.is_some_and(|sender| sender.pid() != 0) {
            return Ok(Some(Parsed::Other));
        }
        Ok(Some(parse(&self.buffer[..length]).unwrap_or(Parsed::Other)))
    }
}

impl Drop for ProcEvents {
    fn drop(&mut self) {
        // Unsubscribe explicitly: the kernel does not notice when the socket is closed.
        let _ = self.request(IGNORE, std::process::id());
    }
}

impl AsFd for ProcEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    Event(ProcessEvent),
    /// The acknowledgement of a request, possibly another process's.
    Ack {
        acknowledged: u32,
        errno: u32,
    },
    Other,
}

/// A message: netlink and connector headers, then type, processor, timestamp and event data.
fn parse(message: &[u8]) -> Option<Parsed> {
    let number =
        |offset: usize| Some(u32::from_ne_bytes(message.get(offset..offset + 4)?.try_into().ok()?));
    if (number(NETLINK_HEADER)?, number(NETLINK_HEADER + 4)?) != (PROC, PROC) {
        return None;
    }
    let acknowledged = number(NETLINK_HEADER + 12)?;
    let event = NETLINK_HEADER + CONNECTOR_HEADER;
    let data = event + 16;
    // Threads have their own id besides the process's.
    let (thread, process) = (number(data)?, number(data + 4).unwrap_or_default());
    let of_process = |event| if thread == process { Parsed::Event(event) } else { Parsed::Other };
    Some(match number(event)? {
        EVENT_ACK => Parsed::Ack { acknowledged, errno: thread },
        EVENT_FORK => {
            let (child_thread, child) = (number(data + 8)?, number(data + 12)?);
            if child_thread == child {
                Parsed::Event(ProcessEvent::Forked { parent: process, child })
            } else {
                Parsed::Other
            }
        }
        EVENT_EXEC => Parsed::Event(ProcessEvent::Executed { pid: process }),
        EVENT_NAME => of_process(ProcessEvent::Renamed { pid: process }),
        EVENT_EXIT => of_process(ProcessEvent::Ended { pid: process }),
        _ => Parsed::Other,
    })
}

/// "Protocol not supported" and similar errors mean that these events are not available.
fn map_unsupported(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(libc::EPROTONOSUPPORT | libc::EAFNOSUPPORT | libc::ECONNREFUSED | libc::ENOENT) => {
            io::Error::from(io::ErrorKind::Unsupported)
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u32, data: &[u32]) -> Vec<u8> {
        let mut message = vec![0; NETLINK_HEADER];
        for number in [PROC, PROC, 0, 8, 0, kind, 0, 0, 0].iter().chain(data) {
            message.extend(number.to_ne_bytes());
        }
        message
    }

    #[test]
    fn thread_events_are_ignored() {
        let event = |event| Some(Parsed::Event(event));
        let cases = [
            (EVENT_FORK, [5, 4, 7, 7], event(ProcessEvent::Forked { parent: 4, child: 7 })),
            (EVENT_FORK, [5, 4, 7, 4], Some(Parsed::Other)),
            (EVENT_EXEC, [5, 4, 0, 0], event(ProcessEvent::Executed { pid: 4 })),
            (EVENT_NAME, [5, 5, 0, 0], event(ProcessEvent::Renamed { pid: 5 })),
            (EVENT_NAME, [5, 4, 0, 0], Some(Parsed::Other)),
            (EVENT_EXIT, [4, 4, 0, 0], event(ProcessEvent::Ended { pid: 4 })),
            (EVENT_EXIT, [5, 4, 0, 0], Some(Parsed::Other)),
            (EVENT_ACK, [1, 0, 0, 0], Some(Parsed::Ack { acknowledged: 8, errno: 1 })),
            (4, [4, 4, 0, 0], Some(Parsed::Other)),
        ];
        for (kind, data, expected) in cases {
            assert_eq!(parse(&message(kind, &data)), expected, "{kind} {data:?}");
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let whole = message(EVENT_FORK, &[5, 4, 7, 7]);
        for length in 0..whole.len() {
            assert_eq!(parse(&whole[..length]), None, "{length}");
        }
        let mut foreign = whole;
        foreign[NETLINK_HEADER] = 9;
        assert_eq!(parse(&foreign), None);
    }
}
