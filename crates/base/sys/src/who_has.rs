//! Finds the hosts that hold an IPv4 address, with ARP probes (RFC 5227 §2.1.1). Two replies mean a duplicate
//! address.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, recv, send};
use wire::HardwareAddress;
use wire::arp::{Operation, Packet, Repr};
use wire::ethernet::{self, EtherType};

use crate::ffi;
use crate::mmsg::Address;

/// An address and the MAC address of its holder.
pub type ArpReply = (Ipv4Addr, [u8; 6]);

/// An ARP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArpRequest {
    /// An address of this machine, or unspecified.
    pub sender: Ipv4Addr,
    /// The address to resolve.
    pub target: Ipv4Addr,
}

impl ArpRequest {
    /// A request without a sender address, which does not change any neighbour's cache.
    pub const fn probe(target: Ipv4Addr) -> Self {
        Self { sender: Ipv4Addr::UNSPECIFIED, target }
    }
}

/// Sends the requests on an Ethernet interface, and collects replies until `timeout`. `own` is the interface's MAC
/// address. This machine itself does not reply.
///
/// # Errors
/// `PermissionDenied` without CAP_NET_RAW; the interface is down.
pub fn who_has(
    ifindex: u32,
    own: [u8; 6],
    requests: &[ArpRequest],
    timeout: Duration,
) -> io::Result<Vec<ArpReply>> {
    let arp = u16::from(EtherType::Arp);
    let fd = ffi::socket(libc::AF_PACKET, libc::SOCK_RAW, i32::from(arp.to_be()))?;
    ffi::bind(fd.as_fd(), &Address::link(ifindex, arp))?;
    let (unknown, broadcast) = ([0; 6], [0xff; 6]);
    for request in requests {
        let sender = (HardwareAddress::Ethernet(own), request.sender);
        let target = (HardwareAddress::Ethernet(unknown), request.target);
        let Some(request) = Repr::new(Operation::Request, sender, target) else { continue };
        let mut frame = Vec::with_capacity(64);
        ethernet::Repr { destination: broadcast, source: own, ethertype: EtherType::Arp }
            .emit(&mut frame);
        request.emit(&mut frame);
        send(fd.as_raw_fd(), &frame, MsgFlags::empty())?;
    }
    let deadline = Instant::now() + timeout;
    let mut replies: Vec<ArpReply> = Vec::new();
    let mut buffer = [0; 256];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(replies);
        }
        let wait = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], wait) {
            Ok(0) | Err(Errno::EINTR) => continue,
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }
        let len = match recv(fd.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
            Ok(len) => len,
            Err(Errno::EAGAIN | Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        };
        if let Some(reply) = parse_sender(&buffer[..len])
            && requests.iter().any(|it| it.target == reply.0)
            && reply.1 != own
            && !replies.contains(&reply)
        {
            replies.push(reply);
        }
    }
}

/// The sender's addresses in an ARP packet. Requests contain them too.
fn parse_sender(frame: &[u8]) -> Option<ArpReply> {
    let frame = ethernet::Packet::new_checked(frame).ok()?;
    let packet = Packet::new_checked(frame.payload()).ok()?;
    match Repr::parse(&packet).ok()?.sender() {
        (HardwareAddress::Ethernet(mac), ip) if !ip.is_unspecified() => Some((ip, mac)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_yields_the_address_and_its_owner() {
        let mut frame = Vec::new();
        let (one, other) = ([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2]);
        ethernet::Repr { destination: one, source: other, ethertype: EtherType::Arp }
            .emit(&mut frame);
        let ip = Ipv4Addr::new(192, 0, 2, 9);
        let [one, owner] = [one, other].map(HardwareAddress::Ethernet);
        let reply = Repr::new(Operation::Reply, (owner, ip), (one, Ipv4Addr::UNSPECIFIED));
        reply.unwrap().emit(&mut frame);
        assert_eq!(parse_sender(&frame), Some((ip, other)));
        assert_eq!(parse_sender(&frame[..30]), None);
        assert_eq!(parse_sender(&[]), None);
    }
}
