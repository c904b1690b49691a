//! Tests whether the packets that one node forwards to another would reach a socket there.
//!
//! A probe is two frames to the receiver's MAC address. Like forwarded packets, they have a TTL of 1 and a source
//! address that is not the sender's.
//!
//! | frame | destination | received by | dropped by |
//! |---|---|---|---|
//! | [`frame`] | a virtual IP | a packet socket, below the firewall | routers, the address filters of clouds |
//! | [`Sample::frame`] | the [`stand_in`] | a raw socket, above the firewall | also the firewall and `rp_filter` |
//!
//! The second frame cannot go to the virtual IP. That is still an address of the interface, so it passes rules that it
//! will fail as a `local` route on another device. The receiver keeps the stand-in by such a route.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};

use nix::sys::socket::{LinkAddr, recvfrom};
use wire::ethernet::{self, EtherType};
use wire::{Family, checksum, ipv4, ipv6};

use crate::ffi;
use crate::mmsg::{Address, RecvBatch};

/// The dummy address (RFC 7600), and one of the discard prefix (RFC 6666).
const DUMMY_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const DUMMY_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1);
/// Documentation addresses (RFC 5737, RFC 3849), for a client behind the default route.
const REMOTE_V4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const REMOTE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
const CLIENT_PORT: u16 = 49_152;
/// How many addresses of a subnet are tried as the source of a sample.
const MAX_NEIGHBOURS: u128 = 256;

const ICMP: u8 = 1;
const TCP: u8 = 6;
const NO_NEXT_HEADER: u8 = 59;
const TCP_HEADER_LEN: usize = 20;
const RST_ACK: u8 = 0x14;
/// The length of a [`frame`] of either family. The token is at the end.
const LENGTH: usize = ethernet::HEADER_LEN + ipv6::HEADER_LEN + TOKEN;
const TOKEN: usize = size_of::<u64>();
/// The maximum number of packets read from a socket in one call. Any host on the link can send them.
const MAX_PACKETS: usize = 4096;

/// The address that takes the place of a virtual IP in a [`Sample`].
pub const fn stand_in(family: Family) -> IpAddr {
    match family {
        Family::V4 => IpAddr::V4(DUMMY_V4),
        Family::V6 => IpAddr::V6(DUMMY_V6),
    }
}

/// The frame that tests the network for `address`. Release 0.2.0 expects exactly these bytes.
pub fn frame(source: [u8; 6], destination: [u8; 6], address: IpAddr, token: u64) -> Vec<u8> {
    let (macs, ips) = ([source, destination], [stand_in(Family::of(&address)), address]);
    let frame = if address.is_ipv4() {
        // An echo reply, to which no host responds.
        let mut reply = [0; LENGTH - ethernet::HEADER_LEN - ipv4::HEADER_LEN];
        let start = reply.len() - TOKEN;
        reply[start..].copy_from_slice(&token.to_be_bytes());
        let sum = checksum::of(&reply);
        reply[2..4].copy_from_slice(&sum.to_be_bytes());
        forwarded(macs, ips, ICMP, &reply)
    } else {
        forwarded(macs, ips, NO_NEXT_HEADER, &token.to_be_bytes())
    };
    frame.unwrap_or_default()
}

/// A TCP flow that looks like a connection of a client during a drain. The receiver chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The client's end.
    pub source: SocketAddr,
    /// The [`stand_in`], with a port that is served on the virtual IP.
    pub destination: SocketAddr,
}

impl Sample {
    /// Chooses a source that the firewall and `rp_filter` treat as a client: the first of `clients`, else a neighbour
    /// in the interface's `subnets` (address and prefix length), else an address behind the default route. Other
    /// families are skipped, and so is what `is_local` on this machine, because that would be a martian.
    pub fn new(
        family: Family,
        port: u16,
        clients: impl IntoIterator<Item = IpAddr>,
        subnets: impl IntoIterator<Item = (IpAddr, u8)>,
        is_local: impl Fn(IpAddr) -> bool,
    ) -> Self {
        let remote = if family == Family::V4 { REMOTE_V4.into() } else { REMOTE_V6.into() };
        let mut sources = clients.into_iter().chain(subnets.into_iter().flat_map(neighbours));
        let source = sources.find(|ip| Family::of(ip) == family && !is_local(*ip));
        Self {
            source: SocketAddr::new(source.unwrap_or(remote), CLIENT_PORT),
            destination: SocketAddr::new(stand_in(family), port),
        }
    }

    /// The frame that tests the receiver's firewall: a reset, the only valid segment to which TCP never responds.
    ///
    /// `None`: the destination is not the stand-in of the source's family. So a sample that arrives over the network
    /// cannot make this node reset a real connection.
    pub fn frame(&self, source: [u8; 6], destination: [u8; 6], token: u64) -> Option<Vec<u8>> {
        let (from, to) = (self.source.ip(), self.destination.ip());
        if to != stand_in(Family::of(&from)) {
            return None;
        }
        let mut segment = [0; TCP_HEADER_LEN + TOKEN];
        segment[..2].copy_from_slice(&self.source.port().to_be_bytes());
        segment[2..4].copy_from_slice(&self.destination.port().to_be_bytes());
        // The sequence and acknowledgement numbers are 1, because intrusion detection takes 0 for a port scan.
        (segment[7], segment[11]) = (1, 1);
        (segment[12], segment[13]) = ((TCP_HEADER_LEN as u8 / 4) << 4, RST_ACK);
        segment[TCP_HEADER_LEN..].copy_from_slice(&token.to_be_bytes());
        let sum = checksum::Sum::new().pseudo_header(from, to, TCP, segment.len() as u32);
        let sum = sum.bytes(&segment).finish();
        segment[16..18].copy_from_slice(&sum.to_be_bytes());
        forwarded([source, destination], [from, to], TCP, &segment)
    }
}

/// Other host addresses of a subnet. They start in its middle, because routers are usually at its ends.
fn neighbours((own, prefix): (IpAddr, u8)) -> impl Iterator<Item = IpAddr> {
    let (bits, all) = match own {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()), u128::from(u32::MAX)),
        IpAddr::V6(ip) => (ip.to_bits(), u128::MAX),
    };
    let last = all.checked_shr(prefix.into()).unwrap_or(0);
    let hosts = (0..=last.min(MAX_NEIGHBOURS - 1)).map(move |step| (last / 2 + 2 + step) & last);
    // Only a point-to-point subnet (RFC 3021) has hosts at its first and last address.
    let hosts = hosts.filter(move |&host| last == 1 || host != 0 && host != last);
    let others = hosts.map(move |host| bits & !last | host).filter(move |&it| it != bits);
    others.map(move |it| match own {
        IpAddr::V4(_) => Ipv4Addr::from_bits(it as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(it).into(),
    })
}

/// A frame as a node forwards it. Each pair has the source first. `None`: the addresses differ in family.
fn forwarded(
    macs: [[u8; 6]; 2],
    ips: [IpAddr; 2],
    protocol: u8,
    payload: &[u8],
) -> Option<Vec<u8>> {
    let mut frame = Vec::new();
    let ethertype = if ips[0].is_ipv4() { EtherType::Ipv4 } else { EtherType::Ipv6 };
    ethernet::Repr { source: macs[0], destination: macs[1], ethertype }.emit(&mut frame);
    let payload_len = payload.len();
    let header = match ips {
        [IpAddr::V4(source), IpAddr::V4(destination)] => ipv4::Repr {
            tos: 0,
            identification: 1,
            dont_fragment: true,
            ttl: 1,
            protocol,
            source,
            destination,
            payload_len,
        }
        .emit(&mut frame),
        [IpAddr::V6(source), IpAddr::V6(destination)] => ipv6::Repr {
            traffic_class: 0,
            flow_label: 0,
            next_header: protocol,
            hop_limit: 1,
            source,
            destination,
            payload_len,
        }
        .emit(&mut frame),
        _ => return None,
    };
    header.ok()?;
    frame.extend(payload);
    Some(frame)
}

/// How far a probe got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// A [`frame`] has arrived on the interface.
    Link,
    /// A [`Sample::frame`] has reached a socket.
    Socket,
}

/// A received frame of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Arrival {
    /// The incoming interface. [`Stage::Link`] is also reported for the devices below a bridge, bond or VLAN.
    pub ifindex: u32,
    pub family: Family,
    /// What the sender passed as `token`.
    pub token: u64,
    /// Which of the two frames it is.
    pub stage: Stage,
}

/// Receives the probes of all interfaces. It never blocks.
#[derive(Debug)]
pub struct Receiver {
    link: OwnedFd,
    raw: BTreeMap<Family, OwnedFd>,
}

impl Receiver {
    /// Starts to listen for [`Stage::Link`].
    ///
    /// # Errors
    /// `PermissionDenied` without CAP_NET_RAW.
    pub fn open() -> io::Result<Self> {
        // With protocol 0 it receives nothing until it has its filter.
        let fd = ffi::socket(libc::AF_PACKET, libc::SOCK_RAW, 0)?;
        let instruction = |code: u32, k, jt, jf| libc::sock_filter { code: code as u16, jt, jf, k };
        let word_at = |offset: usize| {
            let k = (ethernet::HEADER_LEN + offset) as u32;
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, k, 0, 0)
        };
        let equals = |k, jt, jf| instruction(libc::BPF_JMP | libc::BPF_JEQ, k, jt, jf);
        // The filter compares the first word of the source address.
        let mut filter = [
            word_at(12),
            equals(DUMMY_V4.to_bits(), 2, 0),
            word_at(8),
            equals((DUMMY_V6.to_bits() >> 96) as u32, 0, 1),
            instruction(libc::BPF_RET, LENGTH as u32, 0, 0),
            instruction(libc::BPF_RET, 0, 0, 0),
        ];
        ffi::attach_filter(fd.as_fd(), &mut filter)?;
        ffi::bind(fd.as_fd(), &Address::link(0, libc::ETH_P_ALL as u16))?;
        Ok(Self { link: fd, raw: BTreeMap::new() })
    }

    /// Also listens for [`Stage::Socket`] in this family, unless it does already.
    ///
    /// # Errors
    /// The [`stand_in`] has no `local` route yet, or the kernel lacks the family.
    pub fn listen(&mut self, family: Family) -> io::Result<()> {
        if self.raw.contains_key(&family) {
            return Ok(());
        }
        let (domain, level, packet_info) = match family {
            Family::V4 => (libc::AF_INET, libc::IPPROTO_IP, libc::IP_PKTINFO),
            Family::V6 => (libc::AF_INET6, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
        };
        let fd = ffi::socket(domain, libc::SOCK_RAW, libc::IPPROTO_TCP)?;
        ffi::set_option(fd.as_fd(), level, packet_info, 1)?;
        if family == Family::V6 {
            // For IPv6, a route is not enough to bind.
            ffi::set_option(fd.as_fd(), level, libc::IPV6_FREEBIND, 1)?;
        }
        // An unbound socket would get a copy of every TCP segment.
        ffi::bind(fd.as_fd(), &Address::ip(stand_in(family), 0))?;
        self.raw.insert(family, fd);
        Ok(())
    }

    /// The frames that have arrived since the last call.
    pub fn receive(&self) -> Vec<Arrival> {
        let token_of = |bytes: &[u8]| bytes.last_chunk().copied().map(u64::from_be_bytes);
        let mut arrivals = Vec::new();
        for _ in 0..MAX_PACKETS {
            let mut frame = [0; LENGTH];
            let Ok((_, from)) = recvfrom::<LinkAddr>(self.link.as_raw_fd(), &mut frame) else {
                break;
            };
            if let Some(from) = from.filter(|it| it.pkttype() == libc::PACKET_HOST)
                && let Some(token) = token_of(&frame)
            {
                let is_ipv4 = from.protocol() == (libc::ETH_P_IP as u16).to_be();
                let family = if is_ipv4 { Family::V4 } else { Family::V6 };
                let ifindex = from.ifindex() as u32;
                arrivals.push(Arrival { ifindex, family, token, stage: Stage::Link });
            }
        }
        let mut batch = RecvBatch::new(16, ipv4::HEADER_LEN + TCP_HEADER_LEN + TOKEN);
        for (&family, fd) in &self.raw {
            for _ in 0..MAX_PACKETS / batch.capacity() {
                let count = batch.receive(fd.as_fd()).unwrap_or(0);
                // The socket received other segments until it was bound.
                let probes = batch.iter().filter(|it| it.destination == Some(stand_in(family)));
                arrivals.extend(probes.filter_map(|it| {
                    let token = token_of(it.bytes)?;
                    Some(Arrival { ifindex: it.ifindex, family, token, stage: Stage::Socket })
                }));
                if count < batch.capacity() {
                    break;
                }
            }
        }
        arrivals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACS: [[u8; 6]; 2] = [[2, 0, 0, 0, 0, 2], [2, 0, 0, 0, 0, 1]];

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn link_frames_are_those_of_release_0_2_0() {
        let hex = |address| {
            let bytes = frame(MACS[0], MACS[1], ip(address), 0x0102_0304_0506_0708);
            bytes.iter().map(|it| format!("{it:02x}")).collect::<String>()
        };
        assert_eq!(
            hex("198.51.100.100"),
            "0200000000010200000000020800\
             450000300001400001018f2cc0000008c6336464\
             0000efeb000000000000000000000000000000000102030405060708"
        );
        assert_eq!(
            hex("2001:db8::100"),
            "02000000000102000000000286dd\
             6000000000083b010100000000000000000000000000000120010db8000000000000000000000100\
             0102030405060708"
        );
    }

    #[test]
    fn source_is_a_client_else_a_neighbour_else_a_remote_address() {
        let source = |family, clients: &[&str], subnet: (&str, u8)| {
            let is_local = |it| [ip("198.51.100.11"), ip("198.51.100.129")].contains(&it);
            let (clients, subnets) = (clients.iter().map(|it| ip(it)), [(ip(subnet.0), subnet.1)]);
            Sample::new(family, 80, clients, subnets, is_local).source.ip().to_string()
        };
        let clients = ["2001:db8::9", "198.51.100.11", "203.0.113.9"];
        assert_eq!(source(Family::V4, &clients, ("198.51.100.11", 24)), "203.0.113.9");
        for (subnet, expected) in [
            (("198.51.100.11", 24), "198.51.100.130"),
            (("198.51.100.1", 30), "198.51.100.2"),
            (("198.51.100.2", 30), "198.51.100.1"),
            (("198.51.100.1", 31), "198.51.100.0"),
            (("198.51.100.1", 32), "203.0.113.1"),
            (("198.51.100.1", 255), "203.0.113.1"),
            (("2001:db8::11", 64), "203.0.113.1"),
        ] {
            assert_eq!(source(Family::V4, &[], subnet), expected, "{subnet:?}");
        }
        assert_eq!(source(Family::V6, &[], ("2001:db8::11", 64)), "2001:db8::8000:0:0:1");
        assert_eq!(source(Family::V6, &[], ("2001:db8::11", 0)), "8000::1");
        assert_eq!(source(Family::V6, &[], ("2001:db8::11", 128)), "2001:db8::1");
    }

    #[test]
    fn sample_with_wrong_destination_has_no_frame() {
        let has_frame = |destination: &str| {
            let [source, destination] =
                ["203.0.113.9:1", destination].map(|it| it.parse().unwrap());
            Sample { source, destination }.frame(MACS[0], MACS[1], 1).is_some()
        };
        assert!(has_frame("192.0.0.8:80"));
        assert!(!has_frame("198.51.100.100:80"));
        assert!(!has_frame("[100::1]:80"));
    }
}
