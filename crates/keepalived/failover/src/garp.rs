//! Announces a moved address to neighbours, by gratuitous ARP (RFC 5227 §3, as a request, like Keepalived) and
//! unsolicited neighbour advertisements (RFC 4861 §7.2.6).

pub(crate) mod extra;
pub(crate) mod pacing;

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};

use netlink::{Link, LinkFlags, LinkKind};
use sys::arp::FrameSocket;
use vrrp::{RouterId, Time};
use wire::HardwareAddress;
use wire::ethernet::{self, EtherType};

use crate::garp::extra::ExtraAnnouncements;
use crate::garp::pacing::{Frame, Kind, Lane, Pacer};
use crate::kernel::KernelState;
use crate::plan::Plan;

/// ff02::1
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Whether interfaces forward IPv6, which neighbour advertisements state; cached per interface.
#[derive(Debug, Default)]
pub(crate) struct Forwarding(HashMap<u32, bool>);

impl Forwarding {
    /// Whether this interface forwards IPv6.
    pub(crate) fn of(&mut self, link: &Link) -> bool {
        *self.0.entry(link.index).or_insert_with(|| {
            let key = format!("net/ipv6/conf/{}/forwarding", link.name);
            sys::sysctl::read(&key).is_ok_and(|value| value.trim() != "0")
        })
    }
}

/// Announces addresses, at the configured pace.
pub(crate) struct Announcements {
    socket: FrameSocket,
    pacer: Pacer,
    /// Periodic announcements on otherwise silent interfaces (`garp_extra_if`).
    pub(crate) extra: ExtraAnnouncements,
    /// Addresses that a reload has added to a router and that are not announced yet.
    pub(crate) fresh: HashMap<RouterId, Vec<InterfaceAddress>>,
    /// The hardware addresses of the [`arp_links`] for what was announced, by their names.
    macs: HashMap<String, Vec<u8>>,
}

/// An address and the index of its interface.
pub(crate) type InterfaceAddress = (u32, IpAddr);

impl Announcements {
    pub(crate) fn new(socket: FrameSocket) -> Self {
        let (pacer, extra) = (Pacer::default(), ExtraAnnouncements::default());
        Self { socket, pacer, extra, fresh: HashMap::new(), macs: HashMap::new() }
    }

    /// Queues announcements of these addresses.
    pub(crate) fn push(
        &mut self,
        addresses: &[InterfaceAddress],
        repeat: u32,
        (kernel, plan): (&KernelState, &Plan),
        forwarding: &mut Forwarding,
    ) {
        for &(ifindex, ip) in addresses {
            let Some(link) = kernel.link_at(ifindex) else { continue };
            for arp_link in arp_links(link, kernel) {
                if !self.macs.contains_key(&arp_link.name) {
                    self.macs.insert(arp_link.name.clone(), arp_link.hw_address.clone());
                }
            }
            let routes_ipv6 = ip.is_ipv6() && forwarding.of(link);
            if let Some((kind, frame)) = frame(link, ip, routes_ipv6) {
                let lane = plan.lanes.get(&link.name).copied();
                let (lane, intervals) = lane.unwrap_or((Lane::Interface(ifindex), plan.intervals));
                self.pacer.push(lane, intervals, kind, frame, repeat);
            }
        }
    }

    /// Notes the hardware address of a link that runs. Returns whether neighbours were told another one.
    pub(crate) fn note_mac(&mut self, link: &Link) -> bool {
        let known = self.macs.get_mut(&link.name).filter(|_| link.is_running());
        known.is_some_and(|it| std::mem::replace(it, link.hw_address.clone()) != link.hw_address)
    }

    /// Sends what is due.
    pub(crate) fn send_due(&mut self, now: Time) {
        if self.pacer.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        let mut due = Vec::new();
        self.pacer.take_due(now, &mut due);
        let frames: Vec<_> =
            due.iter().map(|f| sys::arp::Frame { ifindex: f.ifindex, bytes: &f.bytes }).collect();
        let failures = self.socket.send(&frames);
        for failure in failures.iter().filter(|it| it.is_for_lack_of_room()) {
            self.pacer.put_back(&due[failure.index], now);
        }
        for failure in failures.iter().take(3) {
            log::debug!("announcement not sent: {}", failure.error);
        }
    }

    /// Queued frames would announce addresses that are no longer here.
    pub(crate) fn retract(&mut self, gone: impl Iterator<Item = InterfaceAddress>) {
        if self.pacer.poll_timeout().is_some() {
            let gone: HashSet<_> = gone.collect();
            self.pacer.retract(|frame| gone.contains(&(frame.ifindex, frame.address)));
        }
    }

    /// When something is due.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.pacer.poll_timeout().into_iter().chain(self.extra.poll_timeout()).min()
    }
}

/// The interfaces whose hardware addresses neighbours may have cached for the addresses of a link. Replies from a
/// VMAC's address leave through its parent, whose ARP requests name that address as their sender.
pub(crate) fn arp_links<'k>(
    link: &'k Link,
    kernel: &'k KernelState,
) -> impl Iterator<Item = &'k Link> {
    let below = link.parent.filter(|_| link.kind == LinkKind::Macvlan);
    std::iter::once(link).chain(below.and_then(|index| kernel.link_at(index)))
}

/// The frame that announces an address on a link; `None` if the link has no ARP or hardware
/// address, or an unsupported hardware type.
pub(crate) fn frame(link: &Link, address: IpAddr, forwarding: bool) -> Option<(Kind, Frame)> {
    if link.flags.intersects(LinkFlags::NOARP | LinkFlags::LOOPBACK) {
        return None;
    }
    let HardwareAddress::Ethernet(mac) = HardwareAddress::from_slice(&link.hw_address)? else {
        return None;
    };
    let hardware = HardwareAddress::Ethernet(mac);
    let mut bytes = Vec::with_capacity(86);
    let kind = match address {
        IpAddr::V4(address) => {
            ethernet::Repr { destination: [0xff; 6], source: mac, ethertype: EtherType::Arp }
                .emit(&mut bytes);
            let broadcast = HardwareAddress::ETHERNET_BROADCAST;
            wire::arp::Repr::gratuitous_request(hardware, broadcast, address)?.emit(&mut bytes);
            Kind::Garp
        }
        IpAddr::V6(address) => {
            let advert = wire::ndp::Repr::unsolicited(address, hardware, forwarding);
            ethernet::Repr {
                destination: ethernet::multicast_v6(ALL_NODES),
                source: mac,
                ethertype: EtherType::Ipv6,
            }
            .emit(&mut bytes);
            wire::ipv6::Repr {
                traffic_class: 0,
                flow_label: 0,
                next_header: 58,
                hop_limit: 255,
                source: address,
                destination: ALL_NODES,
                payload_len: advert.buffer_len(),
            }
            .emit(&mut bytes)
            .ok()?;
            advert.emit(address, ALL_NODES, &mut bytes);
            Kind::Na
        }
    };
    Some((kind, Frame { ifindex: link.index, address, bytes: bytes.into(), retries: 0 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link() -> Link {
        Link {
            index: 3,
            name: "eth0".into(),
            flags: LinkFlags::UP | LinkFlags::RUNNING,
            mtu: 1500,
            hw_address: vec![2, 0, 0, 0, 0, 9],
            kind: LinkKind::Other,
            parent: None,
            master: None,
            group: 0,
            is_proto_down: false,
        }
    }

    #[test]
    fn a_gratuitous_arp_is_a_broadcast_request_for_the_address_from_itself() {
        let (kind, frame) = frame(&link(), "198.51.100.7".parse().unwrap(), false).unwrap();
        assert_eq!((kind, frame.ifindex), (Kind::Garp, 3));
        let mut expected = vec![0xff; 6];
        expected.extend([2, 0, 0, 0, 0, 9, 0x08, 0x06, 0, 1, 8, 0, 6, 4, 0, 1]);
        expected.extend([2, 0, 0, 0, 0, 9, 198, 51, 100, 7]);
        expected.extend([0xff; 6]);
        expected.extend([198, 51, 100, 7]);
        assert_eq!(*frame.bytes, *expected);
    }

    #[test]
    fn a_neighbour_advertisement_comes_from_the_address_and_overrides() {
        let address: Ipv6Addr = "2001:db8::7".parse().unwrap();
        let (kind, frame) = frame(&link(), address.into(), true).unwrap();
        assert_eq!(kind, Kind::Na);
        assert_eq!(frame.bytes[..6], [0x33, 0x33, 0, 0, 0, 1]);
        let packet = wire::ipv6::Packet::new_checked(&frame.bytes[14..]).unwrap();
        assert_eq!((packet.source(), packet.hop_limit()), (address, 255));
        let advert = wire::ndp::Packet::new_checked(packet.payload()).unwrap();
        assert!(advert.overrides() && advert.router() && !advert.solicited());
        assert!(advert.verify_checksum(address, ALL_NODES));
        assert_eq!(advert.link_layer(), Some(&[2, 0, 0, 0, 0, 9][..]));
    }

    #[test]
    fn links_without_arp_get_no_announcement() {
        let quiet = Link { flags: LinkFlags::UP | LinkFlags::NOARP, ..link() };
        assert!(frame(&quiet, "198.51.100.7".parse().unwrap(), false).is_none());
        let tunnel = Link { hw_address: vec![192, 0, 2, 1], ..link() };
        assert!(frame(&tunnel, "198.51.100.7".parse().unwrap(), false).is_none());
    }
}
