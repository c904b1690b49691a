//! The sockets that receive adverts: one per interface, family and protocol, shared by all virtual routers.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::net::IpAddr;

use keepalived_conf::model::Model;
use keepalived_conf::model::global::RxBufsPolicy;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::vrrp_socket::{Receiver, ReceiverConfig, RecvBatch};
use vrrp::{Datagram, RouterConfig, Transport};
use wire::vrrp::PROTOCOL;
use wire::{Family, ah};

use crate::plan::RouterPlan;
use crate::view::View;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct ReceiverKey {
    /// The interface name; `None` receives unicast on all interfaces.
    interface: Option<String>,
    /// The VMAC interface to receive on. The kernel delivers frames with a virtual MAC that this
    /// node has as well to the VMAC only. Without an interface: the VRF.
    device: Option<String>,
    family: Family,
    /// IP protocol, 112 or 51.
    protocol: u8,
}

impl ReceiverKey {
    fn of(router: &RouterConfig, device: Option<String>) -> Self {
        Self {
            interface: router.interface.as_ref().map(|i| i.name.clone()),
            device,
            family: router.family,
            protocol: match router.auth {
                vrrp::Auth::Ah(_) => ah::PROTOCOL,
                _ => PROTOCOL,
            },
        }
    }

    fn listens_on(&self) -> Option<&str> {
        self.device.as_deref().or(self.interface.as_deref())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ReceiverSettings {
    groups: BTreeSet<IpAddr>,
    /// Virtual router ids. On a VMAC others are ignored: all VMACs of an interface receive the same
    /// multicast, which must not count twice.
    vrids: BTreeSet<u8>,
    /// Size of the receive buffer, if one is configured.
    buffer: Option<usize>,
}

/// The receivers that a configuration requires. `device_of` returns a router's VMAC, `buffer_of`
/// its share of the buffer.
fn wanted<'a>(
    routers: impl Iterator<Item = &'a RouterConfig>,
    device_of: impl Fn(&RouterConfig) -> Option<String>,
    buffer_of: impl Fn(&RouterConfig) -> Option<usize>,
) -> HashMap<ReceiverKey, ReceiverSettings> {
    let mut out: HashMap<ReceiverKey, ReceiverSettings> = HashMap::new();
    for router in routers {
        let key = ReceiverKey::of(router, device_of(router));
        // A packet without AH must be seen and rejected where AH is configured, and vice versa; the
        // other protocol is received only where a router needs it.
        let entry = out.entry(key).or_default();
        if let Transport::Multicast { group } = router.transport {
            entry.groups.insert(group);
        }
        entry.vrids.insert(router.vrid.get());
        entry.buffer =
            entry.buffer.into_iter().chain(buffer_of(router)).reduce(usize::saturating_add);
    }
    out
}

/// A router's share of the receive buffer by `vrrp_rx_bufs_policy`, in bytes.
fn buffer_by_policy(router: &RouterConfig, model: &Model) -> Option<u32> {
    let multiplier = model.global.vrrp.rx_bufs_multiplier;
    Some(match model.global.vrrp.rx_bufs_policy? {
        RxBufsPolicy::Mtu => router.mtu.saturating_mul(multiplier),
        // Headers and authentication included, the kernel's overhead excluded.
        RxBufsPolicy::Advert => {
            (router.addresses.len() as u32 * 16 + 128).saturating_mul(multiplier)
        }
        RxBufsPolicy::Bytes(bytes) => bytes,
    })
}

#[derive(Debug)]
struct OpenReceiver {
    key: ReceiverKey,
    receiver: Receiver,
    ifindex: Option<u32>,
    wanted: ReceiverSettings,
    /// The interface has lost the multicast groups that the socket joined.
    has_lost_groups: bool,
}

impl OpenReceiver {
    /// Whether an advert is for a router of this receiver.
    fn concerns(&self, datagram: &Datagram<'_>) -> bool {
        self.key.device.is_none()
            || vrid_of(datagram).is_none_or(|vrid| self.wanted.vrids.contains(&vrid))
    }
}

/// The virtual router id of an advert, with or without an authentication header; `None` if it is too short.
fn vrid_of(datagram: &Datagram<'_>) -> Option<u8> {
    let payload = match *datagram {
        Datagram::V6 { payload, .. } => payload,
        Datagram::V4 { bytes } => {
            let payload = bytes.get(usize::from(bytes.first()? & 0x0f) * 4..)?;
            if *bytes.get(9)? == ah::PROTOCOL {
                // RFC 4302 §2.2: the length in units of 4 bytes, less 2.
                payload.get((usize::from(*payload.get(1)?) + 2) * 4..)?
            } else {
                payload
            }
        }
    };
    payload.get(1).copied()
}

#[derive(Default)]
pub(crate) struct Receivers {
    open: HashMap<u64, OpenReceiver>,
    /// How many receivers were ever opened, so that tokens are not reused.
    opened: u64,
    batch: RecvBatch,
    /// Interface, family and protocol of the receivers on one interface.
    served: HashSet<(u32, Family, u8)>,
    /// Receivers that cannot be opened, with the error: logged once.
    failed: HashMap<ReceiverKey, String>,
}

/// First event loop token of receivers; the role's own are below.
pub(crate) const FIRST_TOKEN: u64 = 1000;

impl Receivers {
    /// Opens and closes sockets as the routers require, and logs new errors.
    pub(crate) fn sync(&mut self, view: View<'_>) {
        let View { model, plan, engine, kernel, events, .. } = view;
        let plans: HashMap<&str, &RouterPlan> =
            plan.routers.iter().map(|it| (it.name.as_str(), it)).collect();
        let wanted = &wanted(
            view.routers.ids().filter_map(|id| engine.config(id)),
            |router| plans.get(router.name.as_str())?.transmit.clone(),
            |router| {
                let own = plans.get(router.name.as_str()).and_then(|it| it.model.rx_buffer);
                own.or(buffer_by_policy(router, model)).map(|bytes| bytes as usize)
            },
        );
        let index_of = |name: &str| kernel.index_of(name);
        let stale = self.open.extract_if(|_, open| {
            let index = open.key.listens_on().map(index_of);
            wanted.get(&open.key).is_none_or(|wanted| open.wanted.groups != wanted.groups)
                || open.has_lost_groups
                || index.is_some_and(|index| index != open.ifindex)
        });
        for (_, open) in stale {
            // Closing the descriptor deregisters it anyway.
            let _ = events.deregister(&open.receiver);
        }
        let earlier = std::mem::take(&mut self.failed);
        for (key, wanted) in wanted {
            if let Some(open) = self.open.values_mut().find(|open| open.key == *key) {
                if let Some(bytes) = wanted.buffer.filter(|_| wanted.buffer > open.wanted.buffer)
                    && let Err(error) = open.receiver.reserve(bytes)
                {
                    log::error!("cannot enlarge the buffer for adverts: {error}");
                }
                open.wanted.clone_from(wanted);
                continue;
            }
            let ifindex = key.listens_on().and_then(index_of);
            if ifindex.is_none() && key.listens_on().is_some() {
                // It is opened when the interface appears.
                continue;
            }
            if let Err(error) = self.add(key, wanted, ifindex, events) {
                let text = format!(
                    "cannot listen for VRRP on {}: {error}",
                    key.listens_on().unwrap_or("any interface")
                );
                if earlier.get(key) != Some(&text) {
                    log::error!("{text}");
                }
                self.failed.insert(key.clone(), text);
            }
        }
        self.served = self
            .open
            .values()
            .filter(|open| open.key.interface.is_some())
            .filter_map(|open| Some((open.ifindex?, open.key.family, open.key.protocol)))
            .collect();
    }

    /// Closes all receivers, which leave their multicast groups.
    pub(crate) fn close(&mut self) {
        self.open.clear();
        self.served.clear();
    }

    /// Whether all receivers are open whose interfaces exist.
    pub(crate) fn is_complete(&self) -> bool {
        self.failed.is_empty()
    }

    /// Why the receiver of a router, with this VMAC, could not be opened.
    pub(crate) fn failure(&self, router: &RouterConfig, device: Option<&str>) -> Option<String> {
        if self.is_complete() {
            return None;
        }
        self.failed.get(&ReceiverKey::of(router, device.map(str::to_owned))).cloned()
    }

    /// The kernel has dropped the multicast groups of an interface: the next [`Self::sync`] joins them again.
    pub(crate) fn groups_lost(&mut self, ifindex: u32) {
        for open in self.open.values_mut().filter(|open| open.ifindex == Some(ifindex)) {
            open.has_lost_groups = true;
        }
    }

    /// Finds lost groups after netlink events were lost. Other sockets stay open, because they may hold adverts.
    pub(crate) fn check_groups(&mut self) {
        let joined = sys::memberships::all();
        for open in self.open.values_mut() {
            let Some(index) = open.ifindex else { continue };
            open.has_lost_groups |=
                open.wanted.groups.iter().any(|it| !joined.contains(&(index, *it)));
        }
    }

    fn add(
        &mut self,
        key: &ReceiverKey,
        wanted: &ReceiverSettings,
        ifindex: Option<u32>,
        events: &EventLoop,
    ) -> io::Result<()> {
        let receiver = Receiver::open(&ReceiverConfig {
            family: key.family,
            protocol: key.protocol,
            ifindex,
            buffer: wanted.buffer,
        })?;
        for group in &wanted.groups {
            receiver.join(*group, ifindex.unwrap_or(0))?;
        }
        let token = FIRST_TOKEN + self.opened;
        self.opened += 1;
        events.register(&receiver, Token(token), Interest::Readable)?;
        let (key, wanted) = (key.clone(), wanted.clone());
        let open = OpenReceiver { key, receiver, ifindex, wanted, has_lost_groups: false };
        self.open.insert(token, open);
        Ok(())
    }

    /// Receives one batch from a socket and passes each packet on: the receiver's interface, if it has one,
    /// the index of the arrival interface, and the packet. Returns whether more packets may be waiting.
    pub(crate) fn receive(
        &mut self,
        token: u64,
        mut each: impl FnMut(Option<&str>, u32, Datagram<'_>),
    ) -> bool {
        let Some(open) = self.open.get(&token) else { return false };
        let Ok(count) = open.receiver.receive(&mut self.batch) else { return false };
        for packet in self.batch.iter() {
            let ifindex =
                if packet.ifindex == 0 { open.ifindex.unwrap_or(0) } else { packet.ifindex };
            // The interface's own receiver has this packet as well.
            if open.key.interface.is_none()
                && self.served.contains(&(ifindex, open.key.family, open.key.protocol))
            {
                continue;
            }
            let datagram = if open.key.family == Family::V6 {
                let (Some(IpAddr::V6(src)), Some(IpAddr::V6(dst))) =
                    (packet.source, packet.destination)
                else {
                    continue;
                };
                let hop_limit = packet.hop_limit.unwrap_or(0);
                Datagram::V6 { src, dst, hop_limit, payload: packet.bytes }
            } else {
                Datagram::V4 { bytes: packet.bytes }
            };
            if open.concerns(&datagram) {
                each(open.key.interface.as_deref(), ifindex, datagram);
            }
        }
        count == self.batch.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routers_that_share_a_socket_add_up_their_buffers() {
        let interface = vrrp::Interface { id: vrrp::InterfaceId(1), name: "eth0".into() };
        let vrid = std::num::NonZeroU8::MIN;
        let router = RouterConfig::new("A", interface, vrrp::Version::V3, Family::V4, vrid);
        let wanted = wanted(std::iter::repeat_n(&router, 40), |_| None, |_| Some(4500));
        assert_eq!(wanted.values().map(|it| it.buffer).collect::<Vec<_>>(), [Some(180_000)]);
    }

    #[test]
    fn the_router_id_is_found_behind_any_header() {
        let mut plain = vec![0x45; 20];
        plain[9] = PROTOCOL;
        plain.extend([0x31, 51, 100, 1]);
        assert_eq!(vrid_of(&Datagram::V4 { bytes: &plain }), Some(51));
        let mut with_ah = plain[..20].to_vec();
        with_ah[9] = ah::PROTOCOL;
        with_ah.extend([PROTOCOL, 4]);
        with_ah.extend([0; 22]);
        with_ah.extend([0x21, 52, 100, 1]);
        assert_eq!(vrid_of(&Datagram::V4 { bytes: &with_ah }), Some(52));
        for length in 0..22 {
            assert_eq!(vrid_of(&Datagram::V4 { bytes: &plain[..length.min(21)] }), None);
        }
        assert_eq!(vrid_of(&Datagram::V4 { bytes: &with_ah[..45] }), None);
    }
}
