//! Raw sockets for VRRP (IP protocol 112) and, with authentication type AH, protocol 51.
//!
//! Receiving and sending use separate sockets. One [`Receiver`] serves all virtual routers of an
//! interface, family and protocol, because the kernel copies each packet once per matching socket.
//! One [`Sender`] serves all interfaces of a family: each packet specifies its interface and source
//! address, so that all due adverts can be sent in one system call.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use wire::Family;

use crate::ffi;
use crate::mmsg::{self, Address, Control, Outgoing};
pub use crate::mmsg::{Received, RecvBatch, SendFailure};

/// TC_PRIO_INTERACTIVE, the highest without privileges; the same as Keepalived's.
const PRIORITY: i32 = 6;
/// Size of the send buffer in bytes: a thousand adverts.
const SEND_BUFFER: usize = 4 << 20;
/// Minimum size of the receive buffer in bytes. The adverts of up to 255 routers arrive at once, and a driver may
/// charge a page for each. With the default size the same adverts would be lost each time, and their backups would take
/// over.
const RECEIVE_BUFFER: usize = 1 << 20;

/// Settings of a [`Receiver`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiverConfig {
    /// IP version.
    pub family: Family,
    /// [`wire::vrrp::PROTOCOL`] or [`wire::ah::PROTOCOL`].
    pub protocol: u8,
    /// Receive only packets from this interface.
    pub ifindex: Option<u32>,
    /// See [`Receiver::reserve`]; there is room for an advert of each router of a link in any case.
    pub buffer: Option<usize>,
}

/// Receives VRRP packets.
#[derive(Debug)]
pub struct Receiver {
    fd: OwnedFd,
    family: Family,
}

impl Receiver {
    /// Opens the socket; for multicast [`Self::join`] follows.
    ///
    /// # Errors
    /// `PermissionDenied` without CAP_NET_RAW; `NotFound`/ENODEV if the interface does not exist.
    pub fn open(config: &ReceiverConfig) -> io::Result<Self> {
        let family = config.family;
        let domain = match family {
            Family::V4 => libc::AF_INET,
            Family::V6 => libc::AF_INET6,
        };
        let fd = ffi::socket(domain, libc::SOCK_RAW, i32::from(config.protocol))?;
        let socket = fd.as_fd();
        let on = 1;
        let off = 0;
        if let Some(ifindex) = config.ifindex {
            let index = ifindex.cast_signed();
            ffi::set_option(socket, libc::SOL_SOCKET, libc::SO_BINDTOIFINDEX, index)?;
        }
        match family {
            Family::V4 => {
                ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_PKTINFO, on)?;
                // Otherwise it receives groups that any other socket of the machine has joined.
                ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_MULTICAST_ALL, off)?;
            }
            Family::V6 => {
                ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, on)?;
                ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVHOPLIMIT, on)?;
            }
        }
        let receiver = Self { fd, family };
        receiver.reserve(config.buffer.unwrap_or(0).max(RECEIVE_BUFFER))?;
        Ok(receiver)
    }

    /// Enlarges the receive buffer to `bytes`, beyond the system's limit if permitted. It never shrinks: adverts come
    /// in bursts, and the kernel charges each with many times its length.
    ///
    /// # Errors
    /// The socket is broken.
    pub fn reserve(&self, bytes: usize) -> io::Result<()> {
        // The kernel reports twice what it was given.
        if bytes <= socket2::SockRef::from(&self.fd).recv_buffer_size()? / 2 {
            return Ok(());
        }
        ffi::set_buffer(self.fd.as_fd(), libc::SO_RCVBUFFORCE, libc::SO_RCVBUF, bytes)
    }

    /// Joins a multicast group on an interface. No error if it is joined already. At most 20
    /// memberships per IPv4 socket (sysctl `net.ipv4.igmp_max_memberships`). An IPv6 receiver also
    /// receives groups that other sockets have joined there.
    ///
    /// # Errors
    /// The interface does not exist or has no multicast; the address is not multicast or of the
    /// other family.
    pub fn join(&self, group: IpAddr, ifindex: u32) -> io::Result<()> {
        let socket = self.fd.as_fd();
        let joined = match (self.family, group) {
            (Family::V4, IpAddr::V4(group)) => {
                let request = libc::ip_mreqn {
                    imr_multiaddr: libc::in_addr { s_addr: u32::from_ne_bytes(group.octets()) },
                    imr_address: libc::in_addr { s_addr: 0 },
                    imr_ifindex: ifindex.cast_signed(),
                };
                ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_ADD_MEMBERSHIP, request)
            }
            (Family::V6, IpAddr::V6(group)) => {
                let request = libc::ipv6_mreq {
                    ipv6mr_multiaddr: libc::in6_addr { s6_addr: group.octets() },
                    ipv6mr_interface: ifindex,
                };
                ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_ADD_MEMBERSHIP, request)
            }
            _ => Err(io::Error::from(io::ErrorKind::InvalidInput)),
        };
        match joined {
            Err(error) if error.raw_os_error() == Some(libc::EADDRINUSE) => Ok(()),
            other => other,
        }
    }

    /// Receives waiting packets into the batch without blocking. Returns their number.
    ///
    /// # Errors
    /// ENETDOWN is reported once when the interface goes down; the socket stays usable.
    pub fn receive(&self, batch: &mut RecvBatch) -> io::Result<usize> {
        batch.receive(self.fd.as_fd())
    }
}

impl AsFd for Receiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// A packet to send.
#[derive(Clone, Copy, Debug)]
pub struct Packet<'a> {
    /// The outgoing interface; `None`: according to the route to `destination`.
    pub ifindex: Option<u32>,
    /// IPv6: the source address, which need not be on this host. (IPv4: the header in `bytes` has it.)
    pub source: IpAddr,
    /// Destination: group or peer.
    pub destination: IpAddr,
    /// IPv6: the hop limit. (IPv4: the header in `bytes` has the TTL.)
    pub hop_limit: u8,
    /// IPv4: the packet with its header, in which the kernel fills in the checksum, the length and,
    /// if they are 0, the source and the identification. IPv6: the payload with its checksum; it is
    /// fragmented if it is longer than the MTU.
    pub bytes: &'a [u8],
}

impl Packet<'_> {
    /// The interface that the socket must be bound to. For a global IPv6 destination, the packet's interface only
    /// selects among equal routes, and a peer does not receive adverts that arrive over another link.
    fn binding(&self) -> Option<u32> {
        match self.destination {
            IpAddr::V6(to) if !to.is_multicast() && !to.is_unicast_link_local() => self.ifindex,
            _ => None,
        }
    }
}

/// Sends VRRP packets of one family (and, for IPv6, one protocol) on all interfaces.
#[derive(Debug)]
pub struct Sender {
    fd: OwnedFd,
    family: Family,
}

impl Sender {
    /// Opens the socket. For IPv4 the protocol is in each packet's header, so that one sender
    /// serves both protocols.
    ///
    /// # Errors
    /// `PermissionDenied` without CAP_NET_RAW.
    pub fn open(family: Family, protocol: u8) -> io::Result<Self> {
        let off = 0;
        let fd = match family {
            Family::V4 => {
                // IPPROTO_RAW: we write the header (IP_HDRINCL), and nothing is received.
                let fd = ffi::socket(libc::AF_INET, libc::SOCK_RAW, libc::IPPROTO_RAW)?;
                ffi::set_option(fd.as_fd(), libc::IPPROTO_IP, libc::IP_MULTICAST_LOOP, off)?;
                fd
            }
            Family::V6 => {
                // Not IPPROTO_RAW, with which the kernel would not fragment a long list of
                // addresses.
                let fd = ffi::socket(libc::AF_INET6, libc::SOCK_RAW, i32::from(protocol))?;
                let socket = fd.as_fd();
                ffi::refuse_all_input(socket)?;
                ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_MULTICAST_LOOP, off)?;
                // IPv4's is in the header that the caller writes.
                let class = i32::from(wire::vrrp::TRAFFIC_CLASS);
                ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_TCLASS, class)?;
                fd
            }
        };
        let socket = fd.as_fd();
        set_freebind(socket, family)?;
        ffi::set_option(socket, libc::SOL_SOCKET, libc::SO_PRIORITY, PRIORITY)?;
        ffi::set_buffer(socket, libc::SO_SNDBUFFORCE, libc::SO_SNDBUF, SEND_BUFFER)?;
        Ok(Self { fd, family })
    }

    /// Sends all packets in order, without blocking, with as few system calls as possible. Returns
    /// those that failed; a failure does not stop the others.
    pub fn send(&self, packets: &[Packet<'_>]) -> Vec<SendFailure> {
        let (mut failures, mut done) = (Vec::new(), 0);
        for run in packets.chunk_by(|one, next| one.binding() == next.binding()) {
            let outgoing: Vec<_> = run.iter().map(|packet| self.outgoing(packet)).collect();
            let failed = match run.first().and_then(Packet::binding) {
                Some(ifindex) => self.send_bound(ifindex, &outgoing),
                None => mmsg::send_all(self.fd.as_fd(), &outgoing),
            };
            failures.extend(
                failed
                    .into_iter()
                    .map(|it| SendFailure { index: done + it.index, error: it.error }),
            );
            done += run.len();
        }
        failures
    }

    /// Sends over the routes of one interface. If it has no route to a peer, falls back to any route.
    fn send_bound(&self, ifindex: u32, outgoing: &[Outgoing<'_>]) -> Vec<SendFailure> {
        let socket = self.fd.as_fd();
        // If binding fails, all routes are used.
        let bind = |index: i32| {
            let _ = ffi::set_option(socket, libc::SOL_SOCKET, libc::SO_BINDTOIFINDEX, index);
        };
        bind(ifindex.cast_signed());
        let mut failures = mmsg::send_all(socket, outgoing);
        bind(0);
        failures.retain(|it| {
            let lacks_route =
                matches!(it.error.raw_os_error(), Some(libc::ENETUNREACH | libc::EHOSTUNREACH));
            !lacks_route
                || !mmsg::send_all(socket, std::slice::from_ref(&outgoing[it.index])).is_empty()
        });
        failures
    }

    fn outgoing<'a>(&self, packet: &Packet<'a>) -> Outgoing<'a> {
        let ifindex = packet.ifindex.unwrap_or(0);
        let mut control = Control::new();
        match self.family {
            // The route is chosen without the source, as for Keepalived's adverts: rules such as `from NETWORK` are
            // made for other traffic, and their tables often know only a gateway, not the peer on the link.
            Family::V4 => control.push_source(Ipv4Addr::UNSPECIFIED.into(), ifindex),
            Family::V6 => {
                control.push_source(packet.source, ifindex);
                let hops = i32::from(packet.hop_limit).to_ne_bytes();
                control.push(libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT, &hops);
            }
        }
        // A route such as `224.0.0.0/4 via GATEWAY` would send adverts for a group outside of 224.0.0.0/24 to the
        // gateway.
        let flags = if packet.destination.is_multicast() { libc::MSG_DONTROUTE } else { 0 };
        Outgoing {
            to: Address::ip(packet.destination, ifindex),
            control,
            flags,
            bytes: packet.bytes,
        }
    }
}

/// Allows a socket to use addresses that are not (yet) on this host.
fn set_freebind(socket: BorrowedFd<'_>, family: Family) -> io::Result<()> {
    match family {
        Family::V4 => ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_FREEBIND, 1),
        Family::V6 => ffi::set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_FREEBIND, 1),
    }
}
