//! Converts the checked model to the settings of the engine, the worker and the kernel state.

pub(crate) mod anycast;
mod ids;
mod routers;
mod scripts;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::net::IpAddr;
use std::time::Duration;

use keepalived_conf::model::announcement::SERVICE;
use keepalived_conf::model::vrrp::OwnDevice;
use keepalived_conf::model::{
    Address, HostData, Instance, Route, Rule, SyncGroup, Tracked, Tracks,
};
use keepalived_conf::model::{BfdInstance, Model, Name};
use netlink::Groups;
use notify::resolve::Resolver;
use notify::settings::WorkerConfig;
use sys::memfd::Mapped;
use vrrp::{Auth, GroupConfig, Interface, RouterConfig, Track, TrackKind};

pub(crate) use self::ids::Ids;
pub(crate) use self::routers::Routers;
pub(crate) use self::scripts::Scripts;
use self::scripts::worker_config;
pub(crate) use self::source::{mtu_error, source};
use crate::kernel::{KernelState, ObjectSet};

/// The name of IPVS as a tracked object.
pub(crate) const IPVS: &str = "IPVS";
/// The name of a stable proxy worker as a tracked object. No part of a proxy has this name.
pub(crate) const PROXY_WORKER: &str = "worker";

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

/// The intervals between frames of an interface or a group of interfaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intervals {
    /// Between gratuitous ARPs; zero: none.
    pub(crate) garp: Duration,
    /// Between unsolicited neighbour advertisements; zero: none.
    pub(crate) na: Duration,
}

/// Interfaces that share one rate limit: a `garp_group`, or a single interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    /// Index of the `garp_group` in the configuration.
    Group(usize),
    /// The kernel's interface index.
    Interface(u32),
}

#[derive(Debug)]
pub(crate) struct RouterPlan {
    pub(crate) name: String,
    /// The device that it sends through instead of its interface: a VMAC, an ipvlan or a VRF.
    pub(crate) transmit: Option<String>,
    /// Addresses, routes and rules to hold while MASTER.
    pub(crate) objects: ObjectSet,
    pub(crate) scripts: Scripts,
    pub(crate) model: Instance,
}

impl RouterPlan {
    /// The interface that its adverts are sent on.
    pub(crate) fn sending_interface(&self) -> Option<&str> {
        self.transmit.as_deref().or(self.model.interface.as_deref())
    }
}

#[derive(Debug)]
pub(crate) struct GroupPlan {
    pub(crate) name: String,
    pub(crate) scripts: Scripts,
    pub(crate) smtp_alert: bool,
}

impl Plan {
    /// Plans a configuration. First registers its virtual addresses with `kernel`, so that they are not selected as
    /// sources.
    pub(crate) fn new(model: &Model, ids: &mut Ids, kernel: &mut KernelState) -> Self {
        kernel.set_virtual(model.virtual_addresses().map(Address::ip));
        plan(model, ids, kernel, &Resolver::new(model, &model.outside))
    }

    pub(crate) fn interface_names(&self) -> Vec<String> {
        self.interfaces.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn tracks_proxy(&self) -> bool {
        !self.worker.proxies.parts.is_empty()
    }
}

/// Reads the role's part of the model from the descriptor that the supervisor passed.
pub(crate) fn read_model(configuration: &File) -> Result<Model, String> {
    let bytes = Mapped::of(configuration).map_err(|error| error.to_string())?;
    keepalived_conf::passing::decode(&bytes).map_err(|error| error.to_string())
}

fn plan(model: &Model, ids: &mut Ids, kernel: &KernelState, resolver: &Resolver<'_>) -> Plan {
    let sessions = model.bfd_instances.clone();
    let vrrp = &model.global.vrrp;
    let intervals = Intervals { garp: vrrp.garp_interval, na: vrrp.gna_interval };
    let mut plan = Plan { intervals, sessions, ..Plan::default() };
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
        plan.engine.needs = fitness_needs(model, &plan, ids);
    }
    plan.statics = ObjectSet::statics(model);
    let mut interfaces = InterfaceList::default();
    for instance in &model.vrrp {
        let router =
            router_config(model, instance, ids, kernel, &mut interfaces, &mut plan.notices);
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
        let on_service = announcement.addresses.iter().map(|it| anycast::on(SERVICE, it));
        plan.statics.addresses.extend(on_service);
        plan.announcements.push(anycast::Settings::of(announcement, &plan.unrunnable, ids));
    }
    plan.engine.log_unknown_vrids = vrrp.log_unknown_vrids;
    for name in model.interfaces() {
        interfaces.add(name, None);
    }
    plan.interfaces = interfaces.list;
    for name in vrfs(model) {
        if kernel.link(name).is_some_and(|it| it.vrf_table().is_none()) {
            let notice = format!("{name} is not a VRF: the routes in its table cannot be set");
            plan.notices.push(notice);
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

/// The objects that the node needs to be fit. `plan` must already have the scripts.
fn fitness_needs(model: &Model, plan: &Plan, ids: &mut Ids) -> Vec<Track> {
    let own: Vec<&str> = model.own_devices().collect();
    let interfaces = model.interfaces().into_iter().filter(|name| !own.contains(name));
    let scripts = plan.worker.scripts.iter().map(|it| &it.name);
    let scripts = scripts.chain(plan.unrunnable.iter().map(|(name, _)| name));
    (model.needs_ipvs.then_some((TrackKind::Ipvs, IPVS)).into_iter())
        .chain(plan.tracks_proxy().then_some((TrackKind::Proxy, PROXY_WORKER)))
        .chain(interfaces.map(|name| (TrackKind::Interface, name)))
        .chain(scripts.map(|name| (TrackKind::Script, name.as_str())))
        .map(|(kind, name)| Track {
            holds_init: kind == TrackKind::Ipvs,
            ..track(ids, kind, name, None, false)
        })
        .collect()
}

/// Whether these tracks need one of the given parts of a proxy to be up.
pub(crate) fn needs_proxy(tracks: &Tracks, parts: &[String]) -> bool {
    tracks.proxies.iter().any(|it| !it.weight.reverse && parts.contains(&it.name.text))
}

/// VRFs that routes name.
fn vrfs(model: &Model) -> BTreeSet<&str> {
    let virtual_routes = model.vrrp.iter().flat_map(|instance| &instance.routes);
    model.static_routes.iter().chain(virtual_routes).filter_map(|it| it.vrf.as_deref()).collect()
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
    kernel: &KernelState,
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
        source: source(instance, kernel),
        tracks: tracks(model, instance, ids, interfaces),
        mtu: name.and_then(|name| kernel.link(name)).map_or(1500, |link| link.mtu),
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

/// Fills in the `auth_hmac` keys that are stored in files.
fn read_keys(auth: &mut Auth, instance: &Instance, outside: &HostData) -> Result<(), String> {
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
    for group in model.track_groups.iter().filter(|it| it.members.contains(&instance.name)) {
        let belongs = |name: &Option<Name>| name.as_ref() == Some(&group.name);
        let addresses = model.static_addresses.iter().filter(|a| belongs(&a.track_group));
        needed.extend(addresses.filter(|a| !a.no_track).filter_map(|a| a.interface.as_deref()));
        let routes = model.static_routes.iter().filter(|r| belongs(&r.track_group) && !r.no_track);
        needed.extend(routes.flat_map(needed_by));
        let rules = model.static_rules.iter().filter(|r| belongs(&r.track_group) && !r.no_track);
        needed.extend(rules.flat_map(Rule::interfaces));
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
    for item in instance.tracks.interfaces.iter().filter(|t| Some(&*t.name) != own) {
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
    let of_all = route.common_hop().and_then(|hop| hop.interface.as_deref());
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
    let weight = (item.weight.value != 0).then_some(i32::from(item.weight.value));
    track(ids, kind, &item.name, weight, item.weight.reverse)
}

fn track(ids: &mut Ids, kind: TrackKind, name: &str, weight: Option<i32>, reverse: bool) -> Track {
    use TrackKind::{File, Process, Proxy, Script};
    let holds_init = weight.is_none() && matches!(kind, Script | File | Process | Proxy);
    Track { id: ids.tracker(kind, name), kind, name: name.to_owned(), weight, reverse, holds_init }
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
