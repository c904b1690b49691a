//! Lets this machine use addresses that it no longer has, without neighbours noticing.
//!
//! Each gets a `local` route instead of an address. So `ip address`, scripts and routing daemons see it leave as
//! always, and no neighbour solicitation is answered. An [`ArpGuard`] does the same for ARP, and a [`Detour`] sends
//! this machine's own new traffic to the new master. The routes are on a TUN device, so they disappear with the
//! process, as the tables do.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;

use handover::{Endpoint, Kept, Proof};
use netlink::nftables::{ArpGuard, Detour};
use netlink::{
    Family, Kernel, KernelError, Metric, Netlink, Network, NextHop, Request, Route, RouteKind,
};
use sys::link_probe::{self, Arrival, Stage};

use crate::kernel::KernelState;

const LOCAL_TABLE: u32 = 255;
/// Distinguishes a route from the one that the kernel has while the address is on an interface.
const METRIC: u32 = 1000;
/// Any host on the link can send what looks like a probe.
const MAX_PROBES: usize = 65_536;

/// The kernel objects of a node that drains, or is about to. Creating and dropping it blocks for tens of milliseconds.
#[derive(Debug)]
pub(crate) struct DrainRoutes {
    /// Before the guard, so that it is dropped first.
    _device: OwnedFd,
    ifindex: u32,
    guard: ArpGuard,
    detour: Detour,
    /// The routes of each address.
    kept: BTreeMap<IpAddr, Vec<Route>>,
    probes: link_probe::Receiver,
    /// The families whose stand-in for probes has its route.
    probed: BTreeSet<Family>,
    received: HashSet<Arrival>,
}

impl DrainRoutes {
    /// `resumed`: the addresses that an earlier process was draining. Connections to their new master continue. An
    /// error names the feature that this machine lacks.
    pub(super) fn create(resumed: &HashSet<IpAddr>) -> Result<Self, String> {
        let pid = std::process::id();
        // A ruleset that was saved with this table cannot be loaded while one of the same name exists.
        let table = format!("standfast_drain_{:016x}", RandomState::new().hash_one(pid));
        let guard = ArpGuard::create(table.clone()).map_err(|error| {
            format!(
                "this node cannot filter ARP: {error} (it needs Linux 5.12 and nftables for ARP)"
            )
        })?;
        let mut detour = Detour::create(table).map_err(|error| {
            format!(
                "this node cannot send its own traffic to the new master: {error} (it needs \
                 nftables for netdev with fwd)"
            )
        })?;
        let name = format!("sf-drain{pid}");
        let failed = |error: &dyn std::fmt::Display| format!("cannot create {name}: {error}");
        let device = sys::tun::hold(&name).map_err(|error| failed(&error))?;
        let link = Netlink::open().and_then(|mut kernel| kernel.link(&name));
        let link = link.map_err(|error| failed(&error))?.ok_or_else(|| failed(&"it is gone"))?;
        let probes = link_probe::Receiver::open()
            .map_err(|error| format!("cannot open a packet socket: {error}"))?;
        netlink::tcp::remote_connections(resumed)
            .and_then(|connections| detour.adopt(&connections))
            .map_err(|error| format!("cannot keep the connections to the new master: {error}"))?;
        let (kept, probed, received) = Default::default();
        Ok(Self {
            _device: device,
            ifindex: link.index,
            guard,
            detour,
            kept,
            probes,
            probed,
            received,
        })
    }

    /// Applies the state that the core requests.
    pub(super) fn keep(&mut self, kept: &Kept, kernel: &mut KernelState) -> Result<(), String> {
        let uplink = |it: &Endpoint| {
            let mtu = kernel.link_at(it.ifindex).map(|link| link.mtu);
            (it.ip, Uplink { ifindex: it.ifindex, mtu, source: it.arp_sender })
        };
        let drained = kept.drained.iter().map(uplink).collect();
        let ipv4 = kept.offered.iter().filter_map(|it| match it.ip {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        });
        let result = self.drain(&drained, kernel.kernel());
        result.and_then(|()| self.guard.offer(ipv4.collect())).map_err(|it| it.to_string())?;
        for family in kept.offered.iter().map(|it| Family::of(&it.ip)) {
            if self.probed.insert(family) {
                let route = local_route(link_probe::stand_in(family), self.ifindex);
                let results = kernel.kernel().apply(&[Request::AddRoute(route)]);
                results.into_iter().collect::<Result<(), _>>().map_err(|it| it.to_string())?;
                self.probes.listen(family).map_err(|it| it.to_string())?;
            }
        }
        Ok(())
    }

    /// Whether keeping exactly these addresses would release some, and add none.
    pub(super) fn only_releases(&self, drained: &[Endpoint]) -> bool {
        drained.len() < self.kept.len() && drained.iter().all(|it| self.kept.contains_key(&it.ip))
    }

    /// Keeps exactly these addresses. After an error, none is kept that the guard does not hide.
    fn drain(
        &mut self,
        wanted: &BTreeMap<IpAddr, Uplink>,
        kernel: &mut dyn Kernel,
    ) -> Result<(), KernelError> {
        let ended = self.kept.extract_if(.., |ip, _| !wanted.contains_key(ip));
        let requests: Vec<_> = ended.flat_map(|(_, it)| it).map(Request::DelRoute).collect();
        let mut errors = kernel.apply(&requests).into_iter().filter_map(Result::err);
        if let Some(error) = errors.find(|it| !it.already_gone()) {
            return Err(error);
        }
        let hidden = wanted.iter().filter_map(|(ip, uplink)| match ip {
            IpAddr::V4(ip) => Some((*ip, uplink.source)),
            IpAddr::V6(_) => None,
        });
        self.guard.hide(hidden.collect())?;
        self.detour.divert(wanted.iter().map(|(ip, uplink)| (*ip, uplink.ifindex)).collect())?;
        let mut requests = Vec::new();
        for (&ip, uplink) in wanted {
            if let Entry::Vacant(entry) = self.kept.entry(ip) {
                let routes = entry.insert(uplink.routes(ip, self.ifindex));
                requests.extend(routes.iter().cloned().map(Request::AddRoute));
            }
        }
        kernel.apply(&requests).into_iter().collect()
    }

    /// How far the probes with this token got, for each address.
    pub(super) fn proofs(&mut self, endpoints: &[Endpoint], token: u64) -> HashMap<IpAddr, Proof> {
        let room = MAX_PROBES - self.received.len();
        self.received.extend(self.probes.receive().into_iter().take(room));
        let proof = |&Endpoint { ip, ifindex, .. }: &Endpoint| {
            let has = |stage| {
                self.received.contains(&Arrival { ifindex, family: Family::of(&ip), token, stage })
            };
            match (has(Stage::Link), has(Stage::Socket)) {
                (false, _) => (ip, Proof::Missing),
                (true, false) => (ip, Proof::Filtered),
                (true, true) => (ip, Proof::Received),
            }
        };
        endpoints.iter().map(proof).collect()
    }
}

/// How this machine reaches the new master of an address.
#[derive(Clone, Copy, Debug)]
struct Uplink {
    ifindex: u32,
    /// `None`: the interface is gone.
    mtu: Option<u32>,
    /// This machine's own address there: the sender of ARP requests, and the source of new IPv4 connections.
    source: Ipv4Addr,
}

impl Uplink {
    /// The routes that keep an address. The kernel removes them with the interface `device`.
    fn routes(&self, ip: IpAddr, device: u32) -> Vec<Route> {
        let mut local = local_route(ip, device);
        // Diverted packets are not fragmented again.
        local.metrics.values.extend(self.mtu.map(|mtu| (Metric::Mtu, mtu)));
        // IPv6 takes its source from the assigned addresses, and accepts packets from local ones.
        if ip.is_ipv6() {
            return vec![local];
        }
        local.prefsrc = Some(self.source.into());
        // The reverse path of the new master's packets. The first hop only ties the route to the device.
        let hops = [(device, 1), (self.ifindex, 256)]
            .map(|(ifindex, weight)| NextHop { weight, ..NextHop::dev(ifindex) });
        vec![local, Route { tos: Detour::TOS, ..route(ip, hops.into()) }]
    }
}

fn local_route(ip: IpAddr, device: u32) -> Route {
    Route { kind: RouteKind::Local, ..route(ip, vec![NextHop::dev(device)]) }
}

fn route(ip: IpAddr, hops: Vec<NextHop>) -> Route {
    Route { table: LOCAL_TABLE, metric: Some(METRIC), ..Route::new(Network::host(ip), hops) }
}
