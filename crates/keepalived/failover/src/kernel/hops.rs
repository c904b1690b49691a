//! Multipath routes. The kernel rejects the whole route if one next hop is unusable, so only the usable hops are
//! installed, and the route is replaced when they change.

use std::collections::HashMap;
use std::net::IpAddr;

use netlink::{Link, LinkFlags, Network, NextHop, Route};

use super::addresses::Addresses;

/// Which hops are requested from the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Hops {
    /// All hops whose interface is up. A gateway need not be in one of our subnets, because a route may lead there.
    #[default]
    Up,
    /// The kernel has refused those: only the hops that one of our addresses can reach.
    Addressed,
}

impl Hops {
    /// Removes the other hops from a route. If none would remain, all are kept and the kernel decides.
    pub(super) fn of(
        self,
        mut route: Route,
        links: &HashMap<u32, Link>,
        addresses: &Addresses,
    ) -> Route {
        let is_up =
            |index| links.get(&index).is_some_and(|link| link.flags.contains(LinkFlags::UP));
        let is_wanted = |hop: &NextHop| {
            hop.ifindex.is_none_or(is_up)
                && (self == Self::Up || is_addressed(hop, addresses, is_up))
        };
        if route.hops.len() > 1 && route.hops.iter().any(is_wanted) {
            route.hops.retain(is_wanted);
        }
        route
    }
}

/// Whether the machine has an address from which the gateway can be reached.
fn is_addressed(hop: &NextHop, addresses: &Addresses, is_up: impl Fn(u32) -> bool) -> bool {
    let gateway = hop.gateway.filter(|ip| !hop.onlink && !is_link_local(ip));
    match (hop.ifindex, gateway) {
        (_, None) => true,
        // The gateway need not be in its subnet: a route may lead there.
        (Some(index), Some(gateway)) => {
            let fits = |ip: IpAddr| ip.is_ipv4() == gateway.is_ipv4() && !is_link_local(&ip);
            addresses.of(index).any(|it| fits(it.ip))
        }
        (None, Some(gateway)) => addresses.all().any(|it| {
            let subnet = Network::new(it.peer.unwrap_or(it.ip), it.prefix_len);
            subnet.contains(&gateway) && is_up(it.ifindex)
        }),
    }
}

/// Whether it is a link-local IPv6 address, which does not show which network an interface is on.
pub(crate) fn is_link_local(ip: &IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}
