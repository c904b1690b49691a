//! `dns-accept-family`: which IP versions are queried.

use std::net::{Ipv6Addr, UdpSocket};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use haproxy_cfg::model::section::Resolvers;
use proxy_io::lock::lock;

use super::ports::is_shortage;

/// The address for which HAProxy looks up a route. Nothing is sent to it.
const ROUTE_PROBE_ADDRESS: Ipv6Addr = Ipv6Addr::new(0x2001, 0, 0, 0, 0, 0, 0, 0);

/// How long the result of the route lookup is cached.
const CACHE_TIME: Duration = Duration::from_secs(30);

/// IPv4 alone (`true`), IPv6 alone, or both.
pub(super) fn only_ipv4(section: &Resolvers) -> Option<bool> {
    section.only_ipv4.or_else(|| (section.ipv6_needs_route && !has_ipv6_route()).then_some(true))
}

fn has_ipv6_route() -> bool {
    static LAST: Mutex<Option<(Instant, bool)>> = Mutex::new(None);
    let mut last = lock(&LAST);
    if last.is_none_or(|(at, _)| at.elapsed() >= CACHE_TIME) {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0));
        let routed = socket.and_then(|socket| socket.connect((ROUTE_PROBE_ADDRESS, 53)));
        // A lack of descriptors or ports does not show whether there is a route.
        if !routed.as_ref().is_err_and(is_shortage) {
            *last = Some((Instant::now(), routed.is_ok()));
        }
    }
    last.is_some_and(|(_, is_routed)| is_routed)
}
