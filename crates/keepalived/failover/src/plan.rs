//! Converts the checked model to the settings of the engine, the worker and the kernel state.

pub(crate) mod ids;
pub(crate) mod routers;
pub(crate) mod scripts;

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::time::Duration;

use keepalived_conf::model::vrrp::OwnDevice;
use keepalived_conf::model::{
    Address, BfdInstance, Instance, Model, Network, Outside, Route, Rule, SyncGroup, Tracked,
    Tracks,
};
use netlink::{Groups, Link};
use notify::resolve::Resolver;
use notify::settings::WorkerConfig;
use vrrp::{Auth, Family, GroupConfig, Interface, RouterConfig, Track, TrackKind};

use crate::anycast;
use crate::garp::pacing::{Intervals, Lane};
use crate::plan::ids::Ids;
use crate::plan::scripts::{Scripts, worker_config};

/// The settings of all parts of the role.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) engine: vrrp::Config,
    /// For each virtual router, in the engine's order.
    pub(crate) routers: Vec<RouterPlan>,
    /// The index in `routers` of the first one with each name.
    pub(crate) indexes: HashMap<String, usize>,
    /// The source addresses that routers are configured with.
    pub(crate) sources: HashSet<IpAddr>,
    pub(crate) groups: Vec<GroupPlan>,
    /// For each `announce_instance`.
    pub(crate) announcements: Vec<anycast::Settings>,
    /// Addresses, routes and rules held from start to stop.
    pub(crate) statics: ObjectSet,
    pub(crate) worker: WorkerConfig,
    /// The tracked scripts that the worker does not get, and why they cannot be run.
    pub(crate) unrunnable: Vec<(String, &'static str)>,
    pub(crate) sessions: Vec<BfdInstance>,
    /// The interfaces in use, with the instances and sync groups that cannot work without them.
    pub(crate) interfaces: Vec<(String, Vec<String>)>,
    /// How long a state change of an interface must last: down, up.
    pub(crate) delays: HashMap<String, (Duration, Duration)>,
    /// Default intervals between announcements.
    pub(crate) intervals: Intervals,
    /// Rate limits of interfaces.
    pub(crate) lanes: HashMap<String, (Lane, Intervals)>,
    /// Settings that could not be applied as written: one line each.
    pub(crate) notices: Vec<String>,
}

/// Addresses, routes and rules that are added and removed together.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ObjectSet {
    /// Addresses, advertised ones first.
    pub(crate) addresses: Vec<Address>,
    pub(crate) advertised: usize,
    pub(crate) routes: Vec<Route>,
    pub(crate) rules: Vec<Rule>,
    /// These are the static objects: those that existed before the start stay at a stop.
    pub(crate) is_static: bool,
    /// The instance has priority 255.
    pub(crate) is_owner: bool,
    /// Traffic to the addresses is dropped while they are held (`no_accept`).
    pub(crate) is_blocked: bool,
    /// The instance's interface.
    pub(crate) interface: Option<String>,
}

impl ObjectSet {
    /// What an instance holds while it is MASTER.
    pub(crate) fn of(instance: &Instance) -> Self {
        Self {
            addresses: instance.all_addresses().cloned().chain(link_locals(instance)).collect(),
            advertised: instance.vips.len(),
            routes: instance.routes.clone(),
            rules: instance.rules.clone(),
            is_static: false,
            is_owner: instance.is_owner(),
            is_blocked: crate::firewall::is_blocked(instance),
            interface: instance.interface.as_deref().map(str::to_owned),
        }
    }

    /// What is held from start to stop.
    pub(crate) fn statics(model: &Model) -> Self {
        Self {
            addresses: model.static_addresses.clone(),
            routes: model.static_routes.clone(),
            rules: model.static_rules.clone(),
            is_static: true,
            ..Self::default()
        }
    }

    /// Whether the machine's network configuration may have some of these addresses too.
    pub(crate) fn may_belong_to_host(&self) -> bool {
        self.is_static || self.is_owner
    }
}

/// A link-local address for each VMAC that has only other IPv6 addresses. Without one the kernel cannot solicit
/// neighbours there, and drops the packets that it forwards to them. It is derived from the virtual MAC, so it is the
/// same on all nodes, and only the MASTER uses it.
fn link_locals(instance: &Instance) -> Vec<Address> {
    let is_local = |it: &Address| matches!(it.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    let vrid = u16::from(instance.vrid.get());
    let ip = IpAddr::from([0xfe80, 0, 0, 0, 0x200, 0x5eff, 0xfe00, 0x200 | vrid]);
    let mut added: Vec<Address> = Vec::new();
    for address in instance.all_addresses().filter(|it| it.vmac.is_some() && it.ip().is_ipv6()) {
        let serves = |it: &Address| it.vmac == address.vmac && is_local(it);
        if instance.all_addresses().any(serves) || added.iter().any(serves) {
            continue;
        }
        let mut local = address.clone();
        local.network = Network::new(ip, 64);
        local.kernel = netlink::Address::new(0, ip, 64);
        local.kernel.flags |= netlink::AddressFlags::NODAD;
        local.no_track = false;
        added.push(local);
    }
    added
}

/// One virtual router.
#[derive(Debug)]
pub(crate) struct RouterPlan {
    pub(crate) name: String,
    /// The device that it sends through instead of its interface: a VMAC, an ipvlan or a VRF.
    pub(crate) transmit: Option<String>,
    /// Addresses, routes and rules to hold while MASTER.
    pub(crate) objects: ObjectSet,
    pub(crate) scripts: Scripts,
    /// The configured instance.
    pub(crate) model: Instance,
}

/// One sync group.
#[derive(Debug)]
pub(crate) struct GroupPlan {
    pub(crate) name: String,
    pub(crate) scripts: Scripts,
    pub(crate) smtp_alert: bool,
}

/// The information about the machine that the plan needs.
pub(crate) trait Machine {
    /// MTU of an interface, if it exists.
    fn mtu(&self, interface: &str) -> Option<u32>;
    /// The source address that an interface provides, if any.
    fn source(&self, interface: &str, family: Family) -> Option<IpAddr>;
    /// Whether an interface exists, is up and has a carrier.
    fn is_running(&self, interface: &str) -> bool;
    /// The MAC of an interface, if it exists and has one.
    fn mac(&self, interface: &str) -> Option<[u8; 6]>;
    /// The routing table of a VRF, if this is one.
    fn vrf_table(&self, interface: &str) -> Option<u32>;
    /// Whether the machine has a configured source address.
    fn has_address(&self, address: IpAddr) -> bool;
    /// Whether a virtual address existed before a router held it, or is also a static one.
    fn counts_as_own(&self, address: IpAddr) -> bool;
    /// Whether the machine accepts packets for an address that arrive on `interface`.
    fn receives_at(&self, address: IpAddr, interface: Option<&str>) -> bool;
}

pub(crate) fn plan(
    model: &Model,
    ids: &mut Ids,
    machine: &dyn Machine,
    resolver: &Resolver<'_>,
) -> Plan {
    let sessions = model.bfd_instances.clone();
    let mut plan = Plan { intervals: intervals(model), sessions, ..Plan::default() };
    for (index, group) in model.garp_groups.iter().enumerate() {
        let intervals = Intervals { garp: group.garp_interval, na: group.gna_interval };
        for name in &group.interfaces {
            plan.lanes.insert(name.text.clone(), (Lane::Group(index), intervals));
        }
    }
    for delay in &model.interface_delays {
        plan.delays.insert(delay.interface.text.clone(), (delay.down, delay.up));
    }
    plan.worker = worker_config(model, resolver, &mut plan.notices, &mut plan.unrunnable);
    if !model.vrrp.is_empty() {
        plan.engine.needs = crate::tracking::fitness::needs(model, &plan, ids);
    }
    plan.statics = ObjectSet::statics(model);
    let mut interfaces = InterfaceList::default();
    for instance in &model.vrrp {
        let router =
            router_config(model, instance, ids, machine, &mut interfaces, &mut plan.notices);
        plan.engine.routers.push(router);
        let device = instance.own_device.as_ref().filter(|_| !instance.vmac_xmit_base);
        let transmit = device.map(OwnDevice::name).or(instance.vrf.as_deref()).map(str::to_owned);
        plan.indexes.entry(instance.name.text.clone()).or_insert(plan.routers.len());
        plan.sources.extend(instance.source);
        plan.routers.push(RouterPlan {
            name: instance.name.text.clone(),
            transmit,
            objects: ObjectSet::of(instance),
            scripts: Scripts::of(&instance.notify, resolver, &instance.name, &mut plan.notices),
            model: instance.clone(),
        });
    }
    for group in &model.sync_groups {
        plan.engine.groups.push(group_config(group, ids, &mut interfaces));
        plan.groups.push(GroupPlan {
            name: group.name.text.clone(),
            scripts: Scripts::of(&group.notify, resolver, &group.name, &mut plan.notices),
            smtp_alert: group.smtp_alert,
        });
    }
    for announcement in &model.announcements {
        plan.statics.addresses.extend(anycast::service_addresses(announcement));
        let tracks = &announcement.tracks;
        let needs =
            tracks.interfaces.iter().map(|it| weighted_track(ids, TrackKind::Interface, it));
        let mut needs: Vec<Track> = needs.collect();
        needs.extend(other_tracks(tracks, ids));
        // There is no election, and a script that is missing on all nodes must not withdraw the address.
        needs.retain(|it| {
            it.kind != TrackKind::Script || plan.unrunnable.iter().all(|(name, _)| *name != it.name)
        });
        plan.announcements.push(anycast::Settings {
            name: announcement.name.text.clone(),
            addresses: announcement.addresses.iter().map(|it| it.network.address).collect(),
            needs,
            drain_time: announcement.drain_time,
        });
    }
    plan.engine.log_unknown_vrids = model.global.vrrp.log_unknown_vrids;
    for name in model.interfaces() {
        interfaces.add(name, None);
    }
    plan.interfaces = interfaces.list;
    for name in vrfs(model) {
        if machine.mtu(name).is_some() && machine.vrf_table(name).is_none() {
            plan.notices
                .push(format!("{name} is not a VRF: the routes in its table cannot be set"));
        }
    }
    plan
}

/// The netlink groups to monitor. Routes and rules are included only if we have some: a routing daemon may change
/// thousands a second, and each new address adds a route.
pub(crate) fn monitored(model: &Model) -> Groups {
    let has_any = |routes: &[Route], rules: &[Rule]| !routes.is_empty() || !rules.is_empty();
    let is_routing = has_any(&model.static_routes, &model.static_rules)
        || model.vrrp.iter().any(|instance| has_any(&instance.routes, &instance.rules));
    if is_routing { Groups::all() } else { Groups::LINKS | Groups::ADDRESSES | Groups::SETTINGS_V4 }
}

/// VRFs that routes name.
fn vrfs(model: &Model) -> BTreeSet<&str> {
    let virtual_routes = model.vrrp.iter().flat_map(|instance| &instance.routes);
    model.static_routes.iter().chain(virtual_routes).filter_map(|it| it.vrf.as_deref()).collect()
}

fn intervals(model: &Model) -> Intervals {
    let vrrp = &model.global.vrrp;
    Intervals { garp: vrrp.garp_interval, na: vrrp.gna_interval }
}

/// Interfaces in the order of their first mention.
#[derive(Default)]
struct InterfaceList {
    list: Vec<(String, Vec<String>)>,
    indexes: HashMap<String, usize>,
}

impl InterfaceList {
    fn add(&mut self, name: &str, instance: Option<&str>) {
        let index = *self.indexes.entry(name.to_owned()).or_insert_with(|| {
            self.list.push((name.to_owned(), Vec::new()));
            self.list.len() - 1
        });
        if let (Some(instance), Some((_, instances))) = (instance, self.list.get_mut(index))
            && instances.last().map(String::as_str) != Some(instance)
        {
            instances.push(instance.to_owned());
        }
    }
}

fn router_config(
    model: &Model,
    instance: &Instance,
    ids: &mut Ids,
    machine: &dyn Machine,
    interfaces: &mut InterfaceList,
    notices: &mut Vec<String>,
) -> RouterConfig {
    let name = instance.interface.as_deref();
    let mut settings = instance.settings.clone();
    if let Err(reason) = read_keys(&mut settings.auth, instance, &model.outside) {
        notices.push(format!("({}) auth_hmac: {reason}", instance.name));
        (settings.auth, settings.broken) = (Auth::None, Some(reason));
    }
    RouterConfig {
        name: instance.name.text.clone(),
        interface: name.map(|name| Interface { id: ids.interface(name), name: name.to_owned() }),
        settings,
        addresses: instance.advertised().collect(),
        source: source(instance, machine),
        tracks: tracks(model, instance, ids, interfaces),
        mtu: name.and_then(|name| machine.mtu(name)).unwrap_or(1500),
        is_exclusive: instance.all_addresses().any(|address| is_exclusive(instance, address)),
        adverts_draw_clients: adverts_draw_clients(instance),
    }
}

/// Whether all addresses are on the VMAC from which the adverts leave.
fn adverts_draw_clients(instance: &Instance) -> bool {
    let Some(device) = &instance.own_device else { return false };
    !instance.vmac_xmit_base
        && !matches!(device, OwnDevice::Ipvlan { .. })
        && instance.all_addresses().all(|address| address.device() == Some(device.name()))
}

/// Whether it does lasting harm if two nodes briefly have an address. Duplicate address detection fails on the second
/// node. On a VMAC both use the same hardware address, and switches send everything to the last sender. The successor's
/// next advert fixes that, but only if it is sent from that VMAC.
fn is_exclusive(instance: &Instance, address: &Address) -> bool {
    let is_checked = !address.kernel.flags.contains(netlink::AddressFlags::NODAD);
    let sender = instance.own_device.as_ref().filter(|_| !instance.vmac_xmit_base);
    let is_silent = |vmac: &str| sender.is_none_or(|device| device.name() != vmac);
    address.vmac.as_deref().is_some_and(is_silent) || address.ip().is_ipv6() && is_checked
}

/// An error message if the MTU of an instance's interface is too small for IPv6. A VMAC on it has no IPv6 either.
pub(crate) fn mtu_error(instance: &Instance, machine: &dyn Machine) -> Option<String> {
    let name = instance.interface.as_deref().filter(|_| instance.family == Family::V6)?;
    let is_small = machine.mtu(name)? < Link::IPV6_MTU;
    is_small.then(|| format!("{name} has no IPv6: its MTU is below {}", Link::IPV6_MTU))
}

/// The source address for an instance's adverts, if it exists.
pub(crate) fn source(instance: &Instance, machine: &dyn Machine) -> Option<IpAddr> {
    // A configured or derived address would hide that there is no IPv6: the router would stay MASTER without its
    // addresses, and keep its sync group here.
    if mtu_error(instance, machine).is_some() {
        return None;
    }
    // An ipvlan with its own address uses it as source.
    if let Some(OwnDevice::Ipvlan { address: Some(own), .. }) = &instance.own_device
        && instance.source.is_none()
        && Family::of(&own.address) == instance.family
    {
        return Some(own.address);
    }
    match instance.source {
        // Without `track_src_ip` a configured address is used even if it does not exist. Not with unicast: peers send
        // their adverts there, and a node that misses them becomes a second MASTER.
        Some(address) => {
            let is_unicast = instance.transport.is_unicast();
            // Network managers remove the addresses of a dead link, and `dont_track_primary` means to continue then: a
            // direct cable is dead because the peer is.
            let is_cut_off = instance.dont_track_primary
                && instance.interface.as_deref().is_some_and(|name| !machine.is_running(name));
            let must_receive = is_unicast && !is_cut_off && !instance.brings(address);
            if must_receive {
                let interface = instance.interface.as_deref().or(instance.vrf.as_deref());
                return machine.receives_at(address, interface).then_some(address);
            }
            (!instance.track_source || machine.has_address(address)).then_some(address)
        }
        None => {
            let interface = instance.interface.as_deref();
            let own = interface.and_then(|name| machine.source(name, instance.family));
            // An owner's virtual address may be the interface's only one, and is restored. But priority 255 is often
            // used for a floating address, and such a machine has lost its routes along with its own address.
            let owned = || {
                let first = instance.vips.iter().map(Address::ip).find(IpAddr::is_ipv4);
                let is_owner = instance.is_owner() && instance.family == Family::V4;
                first.filter(|&ip| is_owner && machine.counts_as_own(ip))
            };
            own.or_else(owned).or_else(|| link_local_of_mac(instance, machine))
        }
    }
}

/// As in Keepalived 2.3, a VMAC can send IPv6 even if its parent has none. The source is the link-local address that
/// RFC 4291 (appendix A) derives from the parent's MAC.
fn link_local_of_mac(instance: &Instance, machine: &dyn Machine) -> Option<IpAddr> {
    let is_vmac = matches!(instance.own_device, Some(OwnDevice::Vmac { .. }));
    if !is_vmac || instance.vmac_xmit_base || instance.family != Family::V6 {
        return None;
    }
    let mac = machine.mac(instance.interface.as_deref()?)?;
    let mut octets = [0; 16];
    octets[..2].copy_from_slice(&[0xfe, 0x80]);
    octets[8..].copy_from_slice(&[mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]]);
    Some(IpAddr::from(octets))
}

/// Fills in the `auth_hmac` keys that are stored in files.
fn read_keys(auth: &mut Auth, instance: &Instance, outside: &Outside) -> Result<(), String> {
    let Auth::Hmac(hmac) = auth else { return Ok(()) };
    for (id, path) in &instance.key_files {
        let secret =
            outside.key(path).map_err(|why| format!("key {id} in {}: {why}", path.display()))?;
        for key in hmac.keys.iter_mut().filter(|key| key.id == *id) {
            key.secret = secret.clone();
        }
    }
    Ok(())
}

/// The objects that an instance tracks: its own interface, those of its addresses, routes and rules, and
/// the configured ones.
fn tracks(
    model: &Model,
    instance: &Instance,
    ids: &mut Ids,
    interfaces: &mut InterfaceList,
) -> Vec<Track> {
    let own = instance.interface.as_deref();
    let device = instance.own_device.as_ref().map(OwnDevice::name);
    let primary: Vec<&str> = [own, device, instance.vrf.as_deref()].into_iter().flatten().collect();
    let others = instance
        .all_addresses()
        .filter(|a| !a.no_track)
        .filter_map(|a| a.vmac.as_deref().or(a.dev.as_deref()))
        .chain(instance.routes.iter().filter(|r| !r.no_track).flat_map(needed_by))
        .chain(instance.rules.iter().filter(|r| !r.no_track).flat_map(Rule::interfaces));
    let others = others.filter(|name| !primary.contains(name));
    let tracked = primary.iter().copied().filter(|_| !instance.dont_track_primary);
    let mut needed: Vec<&str> = tracked.chain(others).collect();
    // Static objects that a track group assigns to this instance.
    for group in &model.track_groups {
        if group.members.contains(&instance.name) {
            let belongs =
                |g: &Option<keepalived_conf::model::Name>| g.as_ref() == Some(&group.name);
            needed.extend(
                model
                    .static_addresses
                    .iter()
                    .filter(|a| belongs(&a.track_group) && !a.no_track)
                    .filter_map(|a| a.interface.as_deref()),
            );
            needed.extend(
                model
                    .static_routes
                    .iter()
                    .filter(|r| belongs(&r.track_group) && !r.no_track)
                    .flat_map(needed_by),
            );
            let rules =
                model.static_rules.iter().filter(|r| belongs(&r.track_group) && !r.no_track);
            needed.extend(rules.flat_map(Rule::interfaces));
        }
    }
    let mut seen = HashSet::new();
    let mut out = Vec::new();
    for name in needed {
        if seen.insert(name.to_owned()) {
            interfaces.add(name, Some(&instance.name));
            out.push(track(ids, TrackKind::Interface, name, None, false));
        }
    }
    // A weight for the own interface, or for one that is needed anyway, is ignored, as in Keepalived.
    let tracked: Vec<_> =
        instance.tracks.interfaces.iter().filter(|t| Some(&*t.name) != own).collect();
    for item in tracked {
        interfaces.add(&item.name, is_needed(item).then_some(instance.name.text.as_str()));
        if seen.insert(item.name.text.clone()) {
            out.push(weighted_track(ids, TrackKind::Interface, item));
        }
    }
    // The VMAC of an address has its parent's carrier, but the parent's weight still applies.
    let on_vmacs = instance.all_addresses().filter(|a| !a.no_track && a.vmac.is_some());
    for name in on_vmacs.filter_map(|a| a.dev.as_deref()).filter(|name| !primary.contains(name)) {
        if !out.iter().any(|it| it.name == name && it.weight.is_none() && !it.reverse) {
            interfaces.add(name, Some(&instance.name));
            out.push(track(ids, TrackKind::Interface, name, None, false));
        }
    }
    out.extend(other_tracks(&instance.tracks, ids));
    out
}

/// The interfaces that a route needs. As in Keepalived, none is needed if its hops use different ones, because the
/// kernel uses the remaining hops.
fn needed_by(route: &Route) -> impl Iterator<Item = &str> {
    let of_all = route.common_way().and_then(|hop| hop.interface.as_deref());
    of_all.into_iter().chain(route.vrf.as_deref())
}

/// Scripts, files, processes, proxies and BFD sessions.
fn other_tracks(tracks: &Tracks, ids: &mut Ids) -> Vec<Track> {
    let mut out = Vec::new();
    for (kind, list) in [
        (TrackKind::Script, &tracks.scripts),
        (TrackKind::File, &tracks.files),
        (TrackKind::Process, &tracks.processes),
        (TrackKind::Proxy, &tracks.proxies),
        (TrackKind::Bfd, &tracks.bfds),
    ] {
        out.extend(list.iter().map(|item| weighted_track(ids, kind, item)));
    }
    out
}

/// Whether the loss of a tracked interface causes FAULT.
fn is_needed(item: &Tracked) -> bool {
    item.weight.value == 0 && !item.weight.reverse
}

fn weighted_track(ids: &mut Ids, kind: TrackKind, item: &Tracked) -> Track {
    let weight = item.weight;
    track(
        ids,
        kind,
        &item.name,
        (weight.value != 0).then_some(i32::from(weight.value)),
        weight.reverse,
    )
}

pub(crate) fn track(
    ids: &mut Ids,
    kind: TrackKind,
    name: &str,
    weight: Option<i32>,
    reverse: bool,
) -> Track {
    Track {
        id: ids.tracker(kind, name),
        kind,
        name: name.to_owned(),
        weight,
        reverse,
        holds_init: weight.is_none()
            && matches!(
                kind,
                TrackKind::Script | TrackKind::File | TrackKind::Process | TrackKind::Proxy
            ),
    }
}

fn group_config(group: &SyncGroup, ids: &mut Ids, interfaces: &mut InterfaceList) -> GroupConfig {
    let mut tracks = Vec::new();
    for item in &group.tracks.interfaces {
        interfaces.add(&item.name, is_needed(item).then_some(group.name.text.as_str()));
        tracks.push(weighted_track(ids, TrackKind::Interface, item));
    }
    tracks.extend(other_tracks(&group.tracks, ids));
    GroupConfig {
        name: group.name.text.clone(),
        members: group.members.iter().map(|m| m.text.clone()).collect(),
        tracks,
    }
}
