//! Routes with several hops. The kernel refuses the whole route if it cannot use one of them, so it gets those that it
//! can use, and the route is replaced when these change.

use std::collections::HashMap;
use std::net::IpAddr;

use netlink::{Link, LinkFlags, Network, NextHop, Route};

use super::addresses::Addresses;

/// Leaves out the hops that lead nowhere now. If that seems true of all, the kernel decides.
pub(super) fn usable(mut route: Route, links: &HashMap<u32, Link>, addresses: &Addresses) -> Route {
    let leads_on = |hop: &NextHop| leads_on(hop, links, addresses);
    if route.hops.len() > 1 && route.hops.iter().any(leads_on) {
        route.hops.retain(leads_on);
    }
    route
}

/// Whether its interface is switched on, and has an address from which the gateway can be reached.
fn leads_on(hop: &NextHop, links: &HashMap<u32, Link>, addresses: &Addresses) -> bool {
    let is_up = |index| links.get(&index).is_some_and(|link| link.flags.contains(LinkFlags::UP));
    let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let gateway = hop.gateway.filter(|ip| !hop.onlink && !is_link_local(ip));
    match (hop.ifindex, gateway) {
        (index, None) => index.is_none_or(is_up),
        // The gateway need not be in its subnet: a route may lead there.
        (Some(index), Some(gateway)) => {
            let fits = |ip: IpAddr| ip.is_ipv4() == gateway.is_ipv4() && !is_link_local(&ip);
            is_up(index) && addresses.of(index).any(|it| fits(it.ip))
        }
        (None, Some(gateway)) => addresses.all().any(|it| {
            let subnet = Network::new(it.peer.unwrap_or(it.ip), it.prefix_len);
            subnet.contains(&gateway) && is_up(it.ifindex)
        }),
    }
}
