//! UDP sockets for BFD (RFC 5881 §4): a [`Receiver`] for each port and family, a [`Sender`] for each family. Each
//! packet specifies its interface, source address and hop limit, so that all due packets of all sessions are sent
//! in one system call.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use wire::Family;

use crate::ffi;
use crate::mmsg::{self, Address, Control, Outgoing};
pub use crate::mmsg::{Received, RecvBatch, SendFailure};

/// The range of source ports.
const SOURCE_PORTS: RangeInclusive<u16> = 49152..=65535;
/// Class selector 6, internetwork control.
const TRAFFIC_CLASS: i32 = 0xc0;
/// TC_PRIO_INTERACTIVE, the highest without privileges.
const PRIORITY: i32 = 6;
/// Size of the send buffer in bytes. Packets to a dead neighbour stay in it for seconds while the kernel resolves the
/// hardware address: with the default size, a hundred of them would block all other sessions.
const SEND_BUFFER: usize = 4 << 20;
/// Size of the receive buffer in bytes. All sessions share it, and the default size holds 256 packets at best.
const RECEIVE_BUFFER: usize = 1 << 20;

/// Receives the packets of one port.
#[derive(Debug)]
pub struct Receiver(OwnedFd);

impl Receiver {
    /// Opens the socket for all addresses of the host.
    ///
    /// # Errors
    /// `AddrInUse`: another program uses the port.
    pub fn open(family: Family, port: u16) -> io::Result<Self> {
        let fd = datagram_socket(family)?;
        let socket = fd.as_fd();
        match family {
            Family::V4 => {
                ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_PKTINFO, 1)?;
                ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_RECVTTL, 1)?;
            }
            Family::V6 => {
                ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, 1)?;
                ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVHOPLIMIT, 1)?;
            }
        }
        ffi::set_buffer(socket, libc::SO_RCVBUFFORCE, libc::SO_RCVBUF, RECEIVE_BUFFER)?;
        // Without timestamps, the arrival time of a packet is the time at which it is read.
        let _ = ffi::set_option(socket, libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, 1);
        ffi::bind(socket, &Address::socket(any(family, port), 0))?;
        Ok(Self(fd))
    }

    /// Receives waiting packets into the batch without blocking. Returns their number.
    ///
    /// # Errors
    /// The socket is broken.
    pub fn receive(&self, batch: &mut RecvBatch) -> io::Result<usize> {
        batch.receive(self.0.as_fd())
    }

    /// Allows sending from a non-local address.
    ///
    /// # Errors
    /// IPv4 needs `CAP_NET_RAW` or `CAP_NET_ADMIN` for that.
    pub fn allow_any_source(&self, family: Family) -> io::Result<()> {
        let (level, option) = match family {
            Family::V4 => (libc::IPPROTO_IP, libc::IP_TRANSPARENT),
            Family::V6 => (libc::IPPROTO_IPV6, libc::IPV6_FREEBIND),
        };
        ffi::set_option(self.0.as_fd(), level, option, 1)
    }

    /// As [`Sender::send`], but from this port.
    pub fn send(&self, packets: &[Packet<'_>]) -> Vec<SendFailure> {
        send(self.0.as_fd(), packets)
    }
}

impl AsFd for Receiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A packet to send.
#[derive(Clone, Copy, Debug)]
pub struct Packet<'a> {
    /// The outgoing interface; `None`: according to the route.
    pub ifindex: Option<u32>,
    /// Source address; unspecified: the kernel's choice.
    pub source: IpAddr,
    pub destination: SocketAddr,
    /// TTL or hop limit.
    pub hop_limit: u8,
    pub bytes: &'a [u8],
}

/// Sends the packets of all sessions of one family.
#[derive(Debug)]
pub struct Sender(OwnedFd);

impl Sender {
    /// Opens the socket, with a port of the range that RFC 5881 demands.
    ///
    /// # Errors
    /// All of these ports are in use.
    pub fn open(family: Family) -> io::Result<Self> {
        let fd = datagram_socket(family)?;
        let socket = fd.as_fd();
        ffi::refuse_all_input(socket)?;
        let mut last = io::Error::from(io::ErrorKind::AddrInUse);
        for port in SOURCE_PORTS {
            match ffi::bind(socket, &Address::socket(any(family, port), 0)) {
                Ok(()) => return Ok(Self(fd)),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    /// Sends all packets in order, without blocking, with as few system calls as possible. Returns
    /// those that failed; a failure does not stop the others.
    pub fn send(&self, packets: &[Packet<'_>]) -> Vec<SendFailure> {
        send(self.0.as_fd(), packets)
    }
}

fn send(socket: BorrowedFd<'_>, packets: &[Packet<'_>]) -> Vec<SendFailure> {
    let outgoing: Vec<_> = packets.iter().map(outgoing).collect();
    mmsg::send_all(socket, &outgoing)
}

fn outgoing<'a>(packet: &Packet<'a>) -> Outgoing<'a> {
    let ifindex = packet.ifindex.unwrap_or(0);
    let hops = i32::from(packet.hop_limit).to_ne_bytes();
    let mut control = Control::new();
    control.push_source(packet.source, ifindex);
    match packet.source {
        IpAddr::V4(_) => control.push(libc::IPPROTO_IP, libc::IP_TTL, &hops),
        IpAddr::V6(_) => control.push(libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT, &hops),
    }
    Outgoing {
        to: Address::socket(packet.destination, ifindex),
        control,
        flags: 0,
        bytes: packet.bytes,
    }
}

fn datagram_socket(family: Family) -> io::Result<OwnedFd> {
    let fd = match family {
        Family::V4 => ffi::socket(libc::AF_INET, libc::SOCK_DGRAM, libc::IPPROTO_UDP)?,
        Family::V6 => {
            let fd = ffi::socket(libc::AF_INET6, libc::SOCK_DGRAM, libc::IPPROTO_UDP)?;
            ffi::set_option(fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, 1)?;
            fd
        }
    };
    let socket = fd.as_fd();
    match family {
        Family::V4 => ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_TOS, TRAFFIC_CLASS)?,
        Family::V6 => {
            ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_TCLASS, TRAFFIC_CLASS)?;
        }
    }
    ffi::set_option(socket, libc::SOL_SOCKET, libc::SO_PRIORITY, PRIORITY)?;
    ffi::set_buffer(socket, libc::SO_SNDBUFFORCE, libc::SO_SNDBUF, SEND_BUFFER)?;
    Ok(fd)
}

fn any(family: Family, port: u16) -> SocketAddr {
    match family {
        Family::V4 => (std::net::Ipv4Addr::UNSPECIFIED, port).into(),
        Family::V6 => (std::net::Ipv6Addr::UNSPECIFIED, port).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::time::{Duration, Instant};

    use super::*;
    use crate::clock::unix_now;

    #[test]
    fn real_time_packets_arrive_with_their_hop_limit_and_both_addresses() {
        for (family, address) in
            [(Family::V4, IpAddr::from([127, 0, 0, 9])), (Family::V6, Ipv6Addr::LOCALHOST.into())]
        {
            // Find a free port.
            let mut ports = 40_000..40_100;
            let (receiver, port) = ports
                .find_map(|port| Some((Receiver::open(family, port).ok()?, port)))
                .expect("a free port");
            let taken = Receiver::open(family, port).expect_err("the port is in use");
            assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
            let sender = Sender::open(family).unwrap();
            let packet = |source, hop_limit, bytes| Packet {
                ifindex: None,
                source,
                destination: (address, port).into(),
                hop_limit,
                bytes,
            };
            let unspecified = if address.is_ipv4() {
                Ipv4Addr::UNSPECIFIED.into()
            } else {
                Ipv6Addr::UNSPECIFIED.into()
            };
            let sent = [packet(address, 255, b"first"), packet(unspecified, 64, b"second")];
            assert!(sender.send(&sent).is_empty());
            let mut batch = RecvBatch::new(4, 64);
            let mut received = Vec::new();
            let until = Instant::now() + Duration::from_secs(10);
            while received.len() < 2 && Instant::now() < until {
                receiver.receive(&mut batch).unwrap();
                received.extend(batch.iter().map(|it| {
                    assert_eq!(it.destination, Some(address));
                    assert_ne!(it.ifindex, 0);
                    let age = unix_now().saturating_sub(it.stamp.expect("the kernel's time"));
                    assert!(age < Duration::from_secs(60), "{age:?}");
                    (it.source, it.hop_limit, it.bytes.to_vec())
                }));
            }
            assert_eq!(received[0], (Some(address), Some(255), b"first".to_vec()));
            assert_eq!((received[1].1, &received[1].2[..]), (Some(64), &b"second"[..]));
        }
    }
}
