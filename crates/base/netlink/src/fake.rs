//! A simulated kernel with the real one's rules about duplicates, missing entries and implicit
//! removals. For tests of this crate and of those that use it.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;

use nix::errno::Errno;

use crate::{
    AddMode, Address, Family, Kernel, KernelError, Link, LinkFlags, LinkKind, MonitorEvent,
    Network, NextHop, Request, Route, RouteMode, Rule,
};

#[derive(Debug, Clone, Default)]
pub struct FakeKernel {
    links: Vec<Link>,
    addresses: Vec<Address>,
    routes: Vec<Route>,
    rules: Vec<Rule>,
    events: VecDeque<MonitorEvent>,
    refusals: VecDeque<KernelError>,
    dump_failures: VecDeque<KernelError>,
    /// Interfaces without IPv6.
    ipv6_off: BTreeSet<u32>,
    /// Like kernels before 5.18, it does not store the origin of an address.
    forgets_marks: bool,
    batches: usize,
    requests: usize,
}

impl FakeKernel {
    /// A kernel with Ethernet interfaces `eth0`, `eth1`, …, all up, with indexes from 1.
    #[must_use]
    pub fn with_links(count: u32) -> Self {
        let mut kernel = Self::default();
        for index in 1..=count {
            let mut link = ethernet(index, format!("eth{}", index - 1));
            link.flags |= LinkFlags::UP | LinkFlags::RUNNING;
            kernel.links.push(link);
        }
        kernel
    }

    /// Does not store the marks of addresses, like kernels before 5.18.
    #[must_use]
    pub fn without_marks(mut self) -> Self {
        self.forgets_marks = true;
        self
    }

    /// Fails the next request with this error; several calls are queued. The request is not executed, except with
    /// [`KernelError::Overrun`], where only the response is lost.
    pub fn refuse_next(&mut self, error: KernelError) {
        self.refusals.push_back(error);
    }

    /// Fails the next dump with this error; several calls are queued.
    pub fn fail_next_dump(&mut self, error: KernelError) {
        self.dump_failures.push_back(error);
    }

    /// Discards all queued errors.
    pub fn clear_errors(&mut self) {
        self.refusals.clear();
        self.dump_failures.clear();
    }

    /// Simulates lost events because of a full monitor buffer.
    pub fn lose_events(&mut self) {
        self.events.clear();
        self.events.push_back(MonitorEvent::Overrun);
    }

    /// Disables IPv6 on an interface (`disable_ipv6`, or an MTU below 1280) or enables it. The
    /// latter causes no event.
    pub fn set_ipv6(&mut self, ifindex: u32, on: bool) {
        if on {
            self.ipv6_off.remove(&ifindex);
            return;
        }
        self.ipv6_off.insert(ifindex);
        let gone = |it: &Address| it.ifindex == ifindex && it.family() == Family::V6;
        for address in self.addresses.extract_if(.., |it| gone(it)) {
            self.events.push_back(MonitorEvent::AddressRemoved(address));
        }
    }

    /// The monitor events since the last call. As in the real kernel, implicitly removed IPv4
    /// routes are not reported.
    pub fn take_events(&mut self) -> Vec<MonitorEvent> {
        self.events.drain(..).collect()
    }

    /// Number of batches and requests.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.batches, self.requests)
    }

    /// Sets an interface's carrier.
    pub fn set_carrier(&mut self, ifindex: u32, on: bool) {
        let _ = self.change_link(ifindex, |link| link.flags.set(LinkFlags::RUNNING, on));
    }

    /// Takes an interface down, with its routes.
    pub fn set_down(&mut self, ifindex: u32) {
        let _ = self.change_link(ifindex, |link| link.flags -= LinkFlags::UP | LinkFlags::RUNNING);
        self.flush_routes(ifindex, None);
    }

    /// Renames an interface.
    pub fn rename(&mut self, ifindex: u32, name: &str) {
        let _ = self.change_link(ifindex, |link| name.clone_into(&mut link.name));
    }

    fn execute(&mut self, request: &Request) -> Result<(), Errno> {
        match request {
            Request::AddAddress { address, mode } => self.add_address(address, *mode),
            Request::DelAddress(address) => self.del_address(address),
            Request::AddRoute(route) => self.add_route(route),
            Request::DelRoute(route) => self.del_route(route),
            Request::AddRule(rule) => self.add_rule(rule),
            Request::DelRule(rule) => self.del_rule(rule),
            Request::CreateMacvlan { parent, name, mac, .. } => {
                self.add_upper(*parent, name, LinkKind::Macvlan, Some(*mac))
            }
            Request::CreateIpvlan { parent, name, .. } => {
                self.add_upper(*parent, name, LinkKind::Ipvlan, None)
            }
            Request::SetLinkUp { ifindex } => {
                self.change_link(*ifindex, |link| link.flags |= LinkFlags::UP | LinkFlags::RUNNING)
            }
            Request::SetMaster { ifindex, master } => {
                self.change_link(*ifindex, |link| link.master = Some(*master))
            }
            Request::WithoutLinkLocal { ifindex } => self.has_link(*ifindex),
            Request::SetIpv4 { .. } => Ok(()),
            Request::DelLink { ifindex } => self.del_link(*ifindex),
        }
    }

    fn has_link(&self, ifindex: u32) -> Result<(), Errno> {
        let found = self.links.iter().any(|link| link.index == ifindex);
        found.then_some(()).ok_or(Errno::ENODEV)
    }

    fn add_address(&mut self, address: &Address, mode: AddMode) -> Result<(), Errno> {
        self.has_link(address.ifindex)?;
        if address.valid_lft == 0 {
            return Err(Errno::EINVAL);
        }
        if address.family() == Family::V6 && self.ipv6_off.contains(&address.ifindex) {
            return Err(Errno::EACCES);
        }
        let mut address = address.clone();
        if self.forgets_marks {
            address.proto = 0;
        }
        if address.family() == Family::V4 && address.label.is_none() {
            let link = self.links.iter().find(|link| link.index == address.ifindex);
            address.label = link.map(|link| link.name.clone());
        }
        let key = AddressKey::of(&address);
        let known = self.addresses.iter_mut().find(|known| AddressKey::of(known) == key);
        match known {
            Some(_) if mode == AddMode::Exclusive => return Err(Errno::EEXIST),
            Some(known) => {
                // The kernel changes only these in place.
                known.preferred_lft = address.preferred_lft;
                known.valid_lft = address.valid_lft;
                known.proto = address.proto;
                if known.family() == Family::V6 {
                    known.flags = address.flags;
                }
                self.events.push_back(MonitorEvent::AddressAdded(known.clone()));
            }
            None => {
                self.addresses.push(address.clone());
                self.events.push_back(MonitorEvent::AddressAdded(address));
            }
        }
        Ok(())
    }

    fn del_address(&mut self, address: &Address) -> Result<(), Errno> {
        self.has_link(address.ifindex)?;
        let position = self.addresses.iter().position(|known| {
            AddressKey::of(known) == AddressKey::of(address)
                && known.prefix_len == address.prefix_len
        });
        let gone = self.addresses.remove(position.ok_or(Errno::EADDRNOTAVAIL)?);
        if !self.addresses.iter().any(|known| known.ip == gone.ip) {
            match gone.family() {
                Family::V4 => self.routes.retain(|route| route.prefsrc != Some(gone.ip)),
                Family::V6 => {
                    for route in self.routes.iter_mut().filter(|it| it.prefsrc == Some(gone.ip)) {
                        route.prefsrc = None;
                    }
                }
            }
        }
        let last = |known: &Address| known.ifindex == gone.ifindex && known.family() == Family::V4;
        if gone.family() == Family::V4 && !self.addresses.iter().any(last) {
            self.flush_routes(gone.ifindex, Some(Family::V4));
        }
        self.events.push_back(MonitorEvent::AddressRemoved(gone));
        Ok(())
    }

    fn add_route(&mut self, route: &Route) -> Result<(), Errno> {
        for ifindex in route.hops.iter().filter_map(|hop| hop.ifindex) {
            self.has_link(ifindex)?;
        }
        if route.prefsrc.is_some_and(|ip| !self.addresses.iter().any(|known| known.ip == ip)) {
            return Err(Errno::EINVAL);
        }
        let mode = route.mode;
        let route = as_reported(route);
        let key = RouteKey::of(&route);
        let mut same_key = self
            .routes
            .iter()
            .enumerate()
            .filter(|(_, known)| RouteKey::of(known) == key)
            .map(|(position, _)| position);
        let (first, last) = (same_key.clone().next(), same_key.clone().next_back());
        match mode {
            RouteMode::Add if first.is_some() => return Err(Errno::EEXIST),
            RouteMode::Replace => {
                if let Some(position) = first {
                    self.routes[position] = route.clone();
                    self.events.push_back(MonitorEvent::RouteAdded(route));
                    return Ok(());
                }
            }
            _ => {}
        }
        if same_key.any(|position| self.routes[position] == route) {
            return Err(Errno::EEXIST);
        }
        if let Some(position) = first.filter(|position| joins(&self.routes[*position], &route)) {
            // IPv6 makes one multipath route of them.
            let known = &mut self.routes[position];
            if route.hops.iter().any(|hop| known.hops.contains(hop)) {
                return Err(Errno::EEXIST);
            }
            known.hops.extend(route.hops);
            self.events.push_back(MonitorEvent::RouteAdded(known.clone()));
            return Ok(());
        }
        let position = match mode {
            RouteMode::Append => last.map_or(self.routes.len(), |position| position + 1),
            _ => first.unwrap_or(self.routes.len()),
        };
        self.routes.insert(position, route.clone());
        self.events.push_back(MonitorEvent::RouteAdded(route));
        Ok(())
    }

    fn del_route(&mut self, route: &Route) -> Result<(), Errno> {
        let route = &as_reported(route);
        let key = RouteKey::of(route);
        let hop_named = |known: &NextHop, named: &NextHop| {
            (named.ifindex.is_none() || named.ifindex == known.ifindex)
                && (named.gateway.is_none() || named.gateway == known.gateway)
        };
        for position in 0..self.routes.len() {
            let known = &mut self.routes[position];
            let same = RouteKey::of(known) == key
                && known.kind == route.kind
                && (route.protocol == 0 || route.protocol == known.protocol)
                && (route.family() == Family::V6
                    || known.scope == route.scope
                        && route.prefsrc.is_none_or(|ip| known.prefsrc == Some(ip))
                        && route.metrics.values.iter().all(|(metric, value)| {
                            known.metrics.values.get(metric) == Some(value)
                        }));
            let named = |known: &NextHop| route.hops.iter().any(|hop| hop_named(known, hop));
            if !same {
                continue;
            }
            if route.hops.is_empty() || known.hops.iter().all(named) {
                let gone = self.routes.remove(position);
                self.events.push_back(MonitorEvent::RouteRemoved(gone));
                return Ok(());
            }
            if route.family() == Family::V6 && known.hops.iter().any(named) {
                known.hops.retain(|hop| !route.hops.iter().any(|gone| hop_named(hop, gone)));
                self.events.push_back(MonitorEvent::RouteRemoved(route.clone()));
                return Ok(());
            }
        }
        Err(Errno::ESRCH)
    }

    fn add_rule(&mut self, rule: &Rule) -> Result<(), Errno> {
        let mut rule = rule.clone();
        if rule.priority.is_none() {
            let lowest = self.rules.iter().filter_map(|known| known.priority).filter(|it| *it > 0);
            rule.priority = Some(lowest.min().map_or(32765, |priority| priority - 1));
        }
        let same = |known: &Rule| Rule { protocol: rule.protocol, ..known.clone() } == rule;
        if self.rules.iter().any(same) {
            return Err(Errno::EEXIST);
        }
        self.rules.push(rule.clone());
        self.events.push_back(MonitorEvent::RuleAdded(rule));
        Ok(())
    }

    fn del_rule(&mut self, rule: &Rule) -> Result<(), Errno> {
        let position = self.rules.iter().position(|known| {
            let priority = rule.priority.or(known.priority);
            let protocol = if rule.protocol == 0 { known.protocol } else { rule.protocol };
            let iif = rule.iif.clone().or_else(|| known.iif.clone());
            *known == Rule { priority, protocol, iif, ..rule.clone() }
        });
        let gone = self.rules.remove(position.ok_or(Errno::ENOENT)?);
        self.events.push_back(MonitorEvent::RuleRemoved(gone));
        Ok(())
    }

    fn add_upper(
        &mut self,
        parent: u32,
        name: &str,
        kind: LinkKind,
        mac: Option<[u8; 6]>,
    ) -> Result<(), Errno> {
        let below = self.links.iter().find(|link| link.index == parent).ok_or(Errno::ENODEV)?;
        // As in Linux, a macvlan or IPVLAN on another of its kind is attached to that one's parent.
        let below = if below.kind == kind { below.parent } else { Some(parent) };
        if self.links.iter().any(|link| link.name == name) {
            return Err(Errno::EEXIST);
        }
        let index = self.links.iter().map(|link| link.index).max().unwrap_or(0) + 1;
        let mut link = ethernet(index, name.to_owned());
        (link.kind, link.parent) = (kind, below);
        if let Some(mac) = mac {
            link.hw_address = mac.to_vec();
        }
        self.links.push(link.clone());
        self.events.push_back(MonitorEvent::LinkChanged(link));
        Ok(())
    }

    fn change_link(&mut self, ifindex: u32, change: impl FnOnce(&mut Link)) -> Result<(), Errno> {
        let link = self.links.iter_mut().find(|link| link.index == ifindex).ok_or(Errno::ENODEV)?;
        change(link);
        self.events.push_back(MonitorEvent::LinkChanged(link.clone()));
        Ok(())
    }

    fn del_link(&mut self, ifindex: u32) -> Result<(), Errno> {
        let position = self.links.iter().position(|link| link.index == ifindex);
        let gone = self.links.remove(position.ok_or(Errno::ENODEV)?);
        self.addresses.retain(|address| address.ifindex != ifindex);
        self.flush_routes(ifindex, None);
        self.events.push_back(MonitorEvent::LinkRemoved(gone));
        Ok(())
    }

    fn flush_routes(&mut self, ifindex: u32, only: Option<Family>) {
        self.routes.retain(|route| {
            only.is_some_and(|family| family != route.family())
                || route.hops.is_empty()
                || route.hops.iter().any(|hop| hop.ifindex != Some(ifindex))
        });
    }
}

impl Kernel for FakeKernel {
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        self.batches += 1;
        self.requests += requests.len();
        let mut results = Vec::with_capacity(requests.len());
        for request in requests {
            results.push(match self.refusals.pop_front() {
                Some(error) => {
                    if error == KernelError::Overrun {
                        let _ = self.execute(request);
                    }
                    Err(error)
                }
                None => self
                    .execute(request)
                    .map_err(|errno| KernelError::Refused { errno, message: None }),
            });
        }
        results
    }

    fn links(&mut self) -> Result<Vec<Link>, KernelError> {
        self.dump_failures.pop_front().map_or(Ok(()), Err)?;
        Ok(self.links.clone())
    }

    fn addresses(&mut self) -> Result<Vec<Address>, KernelError> {
        self.dump_failures.pop_front().map_or(Ok(()), Err)?;
        Ok(self.addresses.clone())
    }

    fn routes(&mut self) -> Result<Vec<Route>, KernelError> {
        Ok(self.routes.clone())
    }

    fn rules(&mut self) -> Result<Vec<Rule>, KernelError> {
        Ok(self.rules.clone())
    }
}

/// Identifies an address in the kernel: an IPv6 address exists once per interface, an IPv4 address
/// once per prefix length and peer.
#[derive(Debug, PartialEq, Eq)]
struct AddressKey {
    ifindex: u32,
    ip: IpAddr,
    prefix_len: u8,
    peer: Option<IpAddr>,
}

impl AddressKey {
    fn of(address: &Address) -> Self {
        let (prefix_len, peer) = match address.family() {
            Family::V4 => (address.prefix_len, address.peer.filter(|peer| *peer != address.ip)),
            Family::V6 => (0, None),
        };
        Self { ifindex: address.ifindex, ip: address.ip, prefix_len, peer }
    }
}

/// Identifies a position in a routing table; several IPv4 routes may share it.
#[derive(Debug, PartialEq, Eq)]
struct RouteKey {
    table: u32,
    destination: Network,
    source: Option<Network>,
    tos: u8,
    metric: u32,
}

impl RouteKey {
    fn of(route: &Route) -> Self {
        const IPV6_METRIC: u32 = 1024;
        let v6 = route.family() == Family::V6;
        Self {
            table: if route.table == 0 { 254 } else { route.table },
            destination: route.destination.masked(),
            source: route.source.filter(|source| v6 && source.prefix > 0).map(Network::masked),
            tos: if v6 { 0 } else { route.tos },
            metric: match route.metric {
                None | Some(0) if v6 => IPV6_METRIC,
                metric => metric.unwrap_or(0),
            },
        }
    }
}

/// A route as the kernel reports it.
fn as_reported(route: &Route) -> Route {
    let mut route = route.clone();
    if route.table == 0 {
        route.table = 254;
    }
    route.mode = RouteMode::default();
    route.scope = Some(route.scope.unwrap_or_else(|| route.default_scope()));
    if route.family() == Family::V6 {
        route.scope = Some(0);
        if matches!(route.metric, None | Some(0)) {
            route.metric = Some(1024);
        }
    }
    route.ttl_propagate = None;
    if let [_, _, ..] = route.hops.as_slice() {
        route.hops.iter_mut().for_each(|hop| hop.weight = hop.weight.max(1));
    }
    route
}

/// Whether IPv6 combines two routes to one multipath route.
fn joins(known: &Route, new: &Route) -> bool {
    let by_gateway = |route: &Route| {
        !route.hops.is_empty() && route.hops.iter().all(|hop| hop.gateway.is_some())
    };
    known.family() == Family::V6
        && by_gateway(known)
        && by_gateway(new)
        && Route { hops: Vec::new(), ..known.clone() } == Route { hops: Vec::new(), ..new.clone() }
}

fn ethernet(index: u32, name: String) -> Link {
    Link {
        index,
        name,
        flags: LinkFlags::empty(),
        mtu: 1500,
        hw_address: vec![2, 0, 0, 0, 0, (index & 0xff) as u8],
        kind: LinkKind::Other,
        parent: None,
        master: None,
        group: 0,
        is_proto_down: false,
    }
}
