//! Announces a moved address to neighbours, by gratuitous ARP (RFC 5227 §3, as a request, like Keepalived) and
//! unsolicited neighbour advertisements (RFC 4861 §7.2.6).

mod extra;
mod pacing;

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};

use netlink::{Link, LinkFlags, LinkKind};
use sys::arp::FrameSocket;
use vrrp::{Announced, RouterId, Time};
use wire::HardwareAddress;
use wire::ethernet::{self, EtherType};

use self::extra::ExtraAnnouncements;
use self::pacing::{Frame, Kind, Pacer};
use crate::kernel::{KernelState, Owner};
use crate::plan::{Lane, Routers};
use crate::view::View;

/// ff02::1
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Maximum number of a router's announcements that `-D` logs: thousands of lines would displace others.
const MAX_LOGGED: usize = 8;

/// An interface index, and an address on that interface.
type InterfaceAddress = (u32, IpAddr);
type AddressesByRouter = HashMap<RouterId, Vec<InterfaceAddress>>;
/// Whether interfaces forward IPv6, which neighbour advertisements state; cached by interface index.
type ForwardingCache = HashMap<u32, bool>;

/// Announces addresses, at the configured rate.
pub(crate) struct Announcer {
    socket: FrameSocket,
    pacer: Pacer,
    /// Periodic announcements on otherwise silent interfaces (`garp_extra_if`).
    extra: ExtraAnnouncements,
    /// During a reload: the addresses that it has added to each router.
    added: AddressesByRouter,
    /// The hardware addresses that neighbours may have cached, by interface name.
    macs: HashMap<String, Vec<u8>>,
    /// When routers announce their addresses, because a hardware address has changed.
    after_mac_change: HashMap<RouterId, Time>,
}

impl Announcer {
    pub(crate) fn new(socket: FrameSocket) -> Self {
        let (pacer, extra, added, macs, after_mac_change) = Default::default();
        Self { socket, pacer, extra, added, macs, after_mac_change }
    }

    /// Queues announcements: for each router, the addresses and the number of repetitions.
    pub(crate) fn queue(&mut self, requests: &[(RouterId, Announced, u32)], view: View<'_>) {
        let mut forwarding = ForwardingCache::new();
        for &(router, selection, repeat) in requests {
            let addresses: Vec<_> = match selection {
                Announced::All => held(router, view.kernel).collect(),
                Announced::New => self.added.get(&router).cloned().unwrap_or_default(),
                Announced::Source => source(router, view).into_iter().collect(),
            };
            self.push(&addresses, repeat, view, &mut forwarding);
        }
    }

    fn push(
        &mut self,
        addresses: &[InterfaceAddress],
        repeat: u32,
        view: View<'_>,
        forwarding: &mut ForwardingCache,
    ) {
        let View { kernel, plan, .. } = view;
        for &(ifindex, ip) in addresses {
            let Some(link) = kernel.link_at(ifindex) else { continue };
            for arp_link in kernel.arp_links(link) {
                if !self.macs.contains_key(&arp_link.name) {
                    self.macs.insert(arp_link.name.clone(), arp_link.hw_address.clone());
                }
            }
            let is_router =
                ip.is_ipv6() && *forwarding.entry(ifindex).or_insert_with(|| forwards_ipv6(link));
            if let Some((kind, frame)) = frame(link, ip, is_router) {
                let lane = plan.lanes.get(&link.name).copied();
                let (lane, intervals) = lane.unwrap_or((Lane::Interface(ifindex), plan.intervals));
                self.pacer.push(lane, intervals, kind, frame, repeat);
            }
        }
    }

    /// Starts or ends the periodic announcements of a MASTER, as configured.
    pub(crate) fn schedule_extra(&mut self, router: RouterId, view: View<'_>) {
        let period = view.router(router).map(|plan| plan.model.garp_extra.period);
        match period.filter(|period| !period.is_zero()) {
            Some(period) => self.extra.start(router, period, view.now().mono),
            None => self.extra.end(router),
        }
    }

    /// Cancels the announcements of a router that releases its addresses.
    pub(crate) fn withdraw(&mut self, router: RouterId, kernel: &KernelState) {
        self.retract(held(router, kernel));
        self.extra.end(router);
    }

    /// Schedules announcements if an interface has a new hardware address, as a bridge or a bond may after a network
    /// restart. A MASTER first waits as long as a BACKUP would, because another node may have taken over.
    pub(crate) fn link_changed(&mut self, interface: &str, view: View<'_>) {
        let View { kernel, engine, .. } = view;
        let Some(link) = kernel.link(interface).filter(|link| link.is_running()) else { return };
        let Some(known) = self.macs.get_mut(&link.name).filter(|it| **it != link.hw_address) else {
            return;
        };
        known.clone_from(&link.hw_address);
        let now = view.now().mono;
        let is_affected = |device: &str| {
            kernel
                .link(device)
                .is_some_and(|link| kernel.arp_links(link).any(|it| it.name == interface))
        };
        for (router, plan) in view.all_routers() {
            if engine.holds(router)
                && plan.objects.addresses.iter().any(|it| it.device().is_some_and(is_affected))
                && let Some(config) = engine.config(router)
            {
                let wait = config.advert_interval * u32::from(config.down_timer_adverts);
                self.after_mac_change.insert(router, now + wait);
            }
        }
    }

    /// Compares the held addresses with those `before` a reload. Announcements of removed ones are cancelled, and added
    /// ones are remembered until [`Self::end_reload`].
    pub(crate) fn apply_reload(&mut self, mut before: AddressesByRouter, kernel: &KernelState) {
        let mut removed: HashSet<InterfaceAddress> = before.values().flatten().copied().collect();
        for (&router, addresses) in &mut before {
            let old = HashSet::<_>::from_iter(std::mem::replace(
                addresses,
                held(router, kernel).collect(),
            ));
            // An address that one router has lost may still be held by another.
            for address in &*addresses {
                removed.remove(address);
            }
            addresses.retain(|address| !old.contains(address));
        }
        self.retract(removed.into_iter());
        self.added = before;
    }

    pub(crate) fn end_reload(&mut self) {
        self.added.clear();
    }

    /// Sends the periodic announcements that are due, and queues those for new hardware addresses.
    pub(crate) fn handle_timeout(&mut self, view: View<'_>, now: Time) {
        let View { kernel, engine, .. } = view;
        for router in self.extra.due(now) {
            let Some(plan) = view.router(router) else { continue };
            // Adverts from this interface already refresh the switches' tables.
            let busy = plan.sending_interface().and_then(|name| kernel.index_of(name));
            let is_vmac =
                |index| kernel.link_at(index).is_some_and(|it| it.kind == LinkKind::Macvlan);
            let is_silent =
                |index| Some(index) != busy && (plan.model.garp_extra.all || is_vmac(index));
            let addresses: Vec<_> = held(router, kernel).filter(|it| is_silent(it.0)).collect();
            self.push(&addresses, 1, view, &mut ForwardingCache::new());
            self.send_due(view.now().mono);
        }
        let due = self.after_mac_change.extract_if(|_, at| *at <= now).map(|(router, _)| router);
        let masters = due.filter(|&router| engine.holds(router) && !engine.is_yielding(router));
        let requests =
            masters.filter_map(|it| Some((it, Announced::All, engine.config(it)?.garp.repeat)));
        let requests: Vec<_> = requests.collect();
        self.queue(&requests, view);
    }

    pub(crate) fn send_due(&mut self, now: Time) {
        if self.pacer.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        let mut due = Vec::new();
        self.pacer.take_due(now, &mut due);
        let frames: Vec<_> =
            due.iter().map(|f| sys::arp::Frame { ifindex: f.ifindex, bytes: &f.bytes }).collect();
        let failures = self.socket.send(&frames);
        for failure in failures.iter().filter(|it| it.is_buffer_full()) {
            self.pacer.put_back(&due[failure.index], now);
        }
        for failure in failures.iter().take(3) {
            log::debug!("announcement not sent: {}", failure.error);
        }
    }

    /// Drops the queued frames for these addresses.
    fn retract(&mut self, removed: impl Iterator<Item = InterfaceAddress>) {
        if self.pacer.poll_timeout().is_some() {
            let removed: HashSet<_> = removed.collect();
            self.pacer.retract(|frame| removed.contains(&(frame.ifindex, frame.address)));
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let timers = [self.pacer.poll_timeout(), self.extra.poll_timeout()].into_iter().flatten();
        timers.chain(self.after_mac_change.values().copied()).min()
    }
}

/// The addresses that these routers hold, for [`Announcer::apply_reload`].
pub(crate) fn held_by(routers: &Routers, kernel: &KernelState) -> AddressesByRouter {
    routers.ids().map(|router| (router, held(router, kernel).collect())).collect()
}

/// Logs the announcements of a new MASTER as Keepalived does with `-D`, but without the repetitions.
pub(crate) fn log_announcements(router: RouterId, kernel: &KernelState) {
    for (ifindex, ip) in held(router, kernel).take(MAX_LOGGED) {
        let Some(link) = kernel.link_at(ifindex) else { continue };
        let what = match frame(link, ip, false) {
            Some((Kind::Garp, _)) => "gratuitous ARP",
            Some((Kind::Na, _)) => "unsolicited Neighbour Advert",
            None => continue,
        };
        log::info!("Sending {what} on {} for {ip}", link.name);
    }
}

fn held(router: RouterId, kernel: &KernelState) -> impl Iterator<Item = InterfaceAddress> {
    kernel.held_addresses(Owner::Router(router)).map(|address| (address.ifindex, address.ip))
}

fn source(router: RouterId, View { engine, kernel, .. }: View<'_>) -> Option<InterfaceAddress> {
    let name = &engine.config(router)?.interface.as_ref()?.name;
    // A configured source may belong to another machine: do not announce it then.
    let source = engine.source(router).filter(|&ip| kernel.has_address(ip))?;
    Some((kernel.index_of(name)?, source))
}

fn forwards_ipv6(link: &Link) -> bool {
    let key = format!("net/ipv6/conf/{}/forwarding", link.name);
    sys::sysctl::read(&key).is_ok_and(|value| value.trim() != "0")
}

/// The frame that announces an address on a link; `None` if the link has no ARP or hardware
/// address, or an unsupported hardware type.
fn frame(link: &Link, address: IpAddr, forwarding: bool) -> Option<(Kind, Frame)> {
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
