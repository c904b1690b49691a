//! An address, route or rule as netlink type, and the comparison of two of them.

use std::net::IpAddr;

use netlink::{AddMode, AddressFlags, Family, Network, Request, RuleAction};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Object {
    Address(netlink::Address),
    Route(netlink::Route),
    Rule(netlink::Rule),
}

/// Index key: equal for objects that may be the same. [`Object::same`] decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Address(u32, IpAddr, u8),
    Route(Network, u32),
    Rule(Family, Option<u32>),
}

impl Key {
    pub(super) fn of_address(address: &netlink::Address) -> Self {
        Self::Address(address.ifindex, address.ip, address.prefix_len)
    }

    pub(super) fn of_route(route: &netlink::Route) -> Self {
        Self::Route(route.destination, table(route.table))
    }

    pub(super) fn of_rule(rule: &netlink::Rule) -> Self {
        Self::Rule(rule.family, rule.priority)
    }
}

impl Object {
    pub(super) fn key(&self) -> Key {
        match self {
            Self::Address(address) => Key::of_address(address),
            Self::Route(route) => Key::of_route(route),
            Self::Rule(rule) => Key::of_rule(rule),
        }
    }

    /// The request that adds it. An existing object that is not `ours` is left unchanged.
    pub(super) fn add(&self, ours: bool) -> Request {
        let mode = if ours { AddMode::Replace } else { AddMode::Exclusive };
        match self {
            Self::Address(a) => Request::AddAddress { address: a.clone(), mode },
            Self::Route(r) => Request::AddRoute(r.clone()),
            Self::Rule(r) => Request::AddRule(r.clone()),
        }
    }

    pub(super) fn delete(&self) -> Request {
        match self {
            Self::Address(a) => Request::DelAddress(a.clone()),
            Self::Route(r) => Request::DelRoute(r.clone()),
            Self::Rule(r) => Request::DelRule(r.clone()),
        }
    }

    /// How many notifications its removal causes: each hop of an IPv6 route is a route to the kernel.
    pub(super) fn notifications(&self) -> usize {
        match self {
            Self::Route(route) if route.family() == Family::V6 => route.hops.len().max(1),
            _ => 1,
        }
    }

    /// Whether the kernel treats both as the same object.
    pub(super) fn same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Address(_), Self::Address(_)) => self.key() == other.key(),
            (Self::Route(a), Self::Route(b)) => same_route(a, b),
            (Self::Rule(a), Self::Rule(b)) => same_rule(a, b),
            _ => false,
        }
    }

    /// Whether changing `old`, which is the [same](Self::same) object, to this requires removing it
    /// first: only the lifetimes of addresses and the flags of IPv6 addresses can be changed in place.
    pub(super) fn needs_removal_of(&self, old: &Self) -> bool {
        match (self, old) {
            (Self::Address(new), Self::Address(old)) => {
                let lacks_route =
                    |it: &netlink::Address| it.flags.contains(AddressFlags::NOPREFIXROUTE);
                (&new.label, new.scope, new.broadcast, new.peer)
                    != (&old.label, old.scope, old.broadcast, old.peer)
                    || new.ip.is_ipv4() && lacks_route(new) != lacks_route(old)
            }
            (new, old) => new != old,
        }
    }

    /// The address that briefly disappears when `old` is changed to this, where Keepalived would leave it alone: it
    /// adds an address again only for another label or scope.
    pub(super) fn interrupts(&self, old: &Self) -> Option<IpAddr> {
        let (Self::Address(new), Self::Address(before)) = (self, old) else { return None };
        let is_similar = (&new.label, new.scope) == (&before.label, before.scope);
        (is_similar && self.needs_removal_of(old)).then_some(new.ip)
    }

    /// The interface that it requires. A route over several requires none of them.
    pub(super) fn interface(&self) -> Option<u32> {
        match self {
            Self::Address(address) => Some(address.ifindex),
            Self::Route(route) => route.common_hop()?.ifindex,
            Self::Rule(_) => None,
        }
    }

    /// The protocol number of a route or a rule.
    pub(super) fn protocol(&self) -> Option<u8> {
        match self {
            Self::Address(_) => None,
            Self::Route(route) => Some(route.protocol),
            Self::Rule(rule) => Some(rule.protocol),
        }
    }

    /// Its name in the state store, stable over restarts.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Address(a) => format!("{}/{} {}", a.ip, a.prefix_len, a.ifindex),
            Self::Route(r) => {
                let gateway = r.hops.first().and_then(|hop| hop.gateway);
                let identity = (table(r.table), r.tos, r.metric, r.protocol);
                format!("route {} {identity:?} {gateway:?}", r.destination)
            }
            Self::Rule(r) => {
                let selector = (r.priority, r.from, r.to, r.fwmark, r.action, r.protocol);
                format!("rule {:?} {selector:?}", r.family)
            }
        }
    }
}

/// The main table is given as 0 or as 254.
fn table(number: u32) -> u32 {
    if number == 0 { 254 } else { number }
}

/// Whether a reported route is ours: the kernel fills in what we leave unset.
pub(super) fn same_route(ours: &netlink::Route, reported: &netlink::Route) -> bool {
    let gateways = |route: &netlink::Route| -> Vec<_> {
        route.hops.iter().filter_map(|hop| hop.gateway).collect()
    };
    Key::of_route(ours) == Key::of_route(reported)
        && (ours.kind, ours.tos) == (reported.kind, reported.tos)
        && (ours.metric.is_none() || ours.metric == reported.metric)
        && gateways(ours) == gateways(reported)
}

/// Whether a reported route is exactly ours, and not a similar one, such as a DHCP client's with the same gateway. Only
/// IPv4 distinguishes routes by protocol and source address.
pub(super) fn is_exact_route(ours: &netlink::Route, reported: &netlink::Route) -> bool {
    let is_ipv6 = ours.family() == Family::V6;
    let default_metric = if is_ipv6 { 1024 } else { 0 };
    let mut hops = ours.hops.iter().zip(&reported.hops);
    same_route(ours, reported)
        && ours.metric.unwrap_or(default_metric) == reported.metric.unwrap_or(default_metric)
        && hops.all(|(hop, other)| hop.ifindex.is_none() || hop.ifindex == other.ifindex)
        && (is_ipv6 || (ours.protocol, ours.prefsrc) == (reported.protocol, reported.prefsrc))
}

/// Whether a reported rule is ours.
pub(super) fn same_rule(ours: &netlink::Rule, reported: &netlink::Rule) -> bool {
    (ours.family, ours.priority, ours.fwmark)
        == (reported.family, reported.priority, reported.fwmark)
        && (ours.from, ours.to) == (reported.from, reported.to)
        && (&ours.iif, &ours.oif) == (&reported.iif, &reported.oif)
        && (ours.action == reported.action
            || ours.l3mdev && matches!(reported.action, RuleAction::Lookup(_)))
}

/// Whether a reported rule is exactly ours, and not a similar one with the same priority.
pub(super) fn is_exact_rule(ours: &netlink::Rule, reported: &netlink::Rule) -> bool {
    same_rule(ours, reported)
        && (ours.tos, ours.ip_proto) == (reported.tos, reported.ip_proto)
        && (&ours.sport, &ours.dport) == (&reported.sport, &reported.dport)
        && (&ours.uid_range, ours.protocol) == (&reported.uid_range, reported.protocol)
        && ours.suppress_prefixlength == reported.suppress_prefixlength
}
