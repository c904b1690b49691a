//! Addresses, routes and rules as dump files and `status` show them.

use std::fmt::Display;

use keepalived_conf::model::{Address, Network, Route, Rule};
use netlink::{AddressFlags, FOREVER, Metric, NextHop, RouteKind, RouteMode, RuleAction};

pub(crate) fn address(address: &Address) -> String {
    let kernel = &address.kernel;
    let v6 = address.ip().is_ipv6();
    let peer = kernel.peer.map(|peer| network(Network::new(peer, kernel.prefix_len)));
    let has = |flag| kernel.flags.contains(flag);
    let lifetime = match kernel.preferred_lft {
        FOREVER => "preferred_lft forever".to_owned(),
        0 => "deprecated".to_owned(),
        seconds => format!("preferred_lft {seconds}"),
    };
    let device = match (&address.vmac, &address.interface) {
        (Some(vmac), Some(parent)) if vmac != parent => Some(format!("{vmac}@{parent}")),
        _ => address.device().map(str::to_owned),
    };
    words([
        Some(network(address.network)),
        option("peer", peer),
        option("brd", kernel.broadcast),
        option("dev", device),
        flag("use_vmac", address.use_vmac),
        option("scope", Some(scope(kernel.scope))),
        option("label", kernel.label.as_ref()),
        flag("home", has(AddressFlags::HOME)),
        flag("-nodad", v6 && !has(AddressFlags::NODAD)),
        flag("mngtmpaddr", has(AddressFlags::MNGTMPADDR)),
        flag("noprefixroute", has(AddressFlags::NOPREFIXROUTE)),
        flag("autojoin", has(AddressFlags::AUTOJOIN)),
        flag("no_track", address.no_track),
        v6.then_some(lifetime),
    ])
}

pub(crate) fn route(route: &Route) -> String {
    let mode = match route.mode {
        RouteMode::Add => "add",
        RouteMode::Prepend => "prepend",
        RouteMode::Append => "append",
        RouteMode::Replace => "replace",
    };
    let destination = match route.destination.prefix {
        0 => "default".to_owned(),
        _ => network(route.destination),
    };
    let next_hop = |hop: &NextHop| {
        let gateway =
            hop.gateway.map(|ip| (if ip.is_ipv4() { "via inet" } else { "via inet6" }, ip));
        words([
            gateway.map(|(via, ip)| format!("{via} {ip}")),
            option("dev", hop.interface.as_ref()),
            flag("onlink", hop.onlink),
        ])
    };
    // The only next hop of a route has weight 0.
    let (only, several) = route.hops.iter().partition::<Vec<_>, _>(|hop| hop.weight == 0);
    let mtu = route.metrics.values.get(&Metric::Mtu).map(|mtu| {
        let lock = if route.metrics.locked.contains(&Metric::Mtu) { "lock " } else { "" };
        format!("mtu {lock}{mtu}")
    });
    let several =
        several.iter().map(|hop| format!("nexthop {} weight {}", next_hop(hop), hop.weight));
    words(
        [
            Some(mode.to_owned()),
            flag(route.kind.word(), route.kind != RouteKind::Unicast),
            Some(destination),
            option("from", route.source.map(network)),
            only.first().map(|hop| next_hop(hop)),
            option("src", route.prefsrc),
            (route.tos != 0).then(|| format!("tos {:#x}", route.tos)),
            option("table", Some(route.table).filter(|table| *table != 0)),
            option("vrf", route.vrf.as_ref()),
            option("proto", Some(route.protocol)),
            option("scope", route.scope.map(scope)),
            option("metric", route.metric),
            mtu,
        ]
        .into_iter()
        .chain(several.map(Some))
        .chain([flag("no_track", route.no_track)]),
    )
}

pub(crate) fn rule(rule: &Rule) -> String {
    let mark = rule.fwmark.map(|(mark, mask)| match mask {
        u32::MAX => format!("{mark:#x}"),
        _ => format!("{mark:#x}/{mask:#x}"),
    });
    let ports =
        |range: &std::ops::RangeInclusive<u16>| format!("{}-{}", range.start(), range.end());
    let users = rule.uid_range.as_ref().map(|range| format!("{}-{}", range.start(), range.end()));
    let action = match rule.action {
        _ if rule.l3mdev => "l3mdev".to_owned(),
        RuleAction::Lookup(table) => format!("lookup {table}"),
        RuleAction::Goto(target) => format!("goto {target}"),
        RuleAction::Nop => "nop".to_owned(),
        RuleAction::Blackhole => "blackhole".to_owned(),
        RuleAction::Prohibit => "prohibit".to_owned(),
        RuleAction::Unreachable => "unreachable".to_owned(),
        RuleAction::Other(number) => format!("action {number}"),
    };
    words([
        flag("not", rule.invert),
        Some(format!("from {}", rule.from.map_or("all".to_owned(), network))),
        option("to", rule.to.map(network)),
        option("priority", rule.priority),
        option("fwmark", mark),
        option("iif", rule.iif.as_ref()),
        option("oif", rule.oif.as_ref()),
        Some(format!("tos {:#x}", rule.tos)),
        option("uidrange", users),
        option("ipproto", rule.ip_proto),
        option("sport", rule.sport.as_ref().map(ports)),
        option("dport", rule.dport.as_ref().map(ports)),
        option("protocol", Some(rule.protocol)),
        Some(action),
    ])
}

fn words(words: impl IntoIterator<Item = Option<String>>) -> String {
    words.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn option(name: &str, value: Option<impl Display>) -> Option<String> {
    value.map(|value| format!("{name} {value}"))
}

fn flag(name: &str, on: bool) -> Option<String> {
    on.then(|| name.to_owned())
}

/// Formats a network, without the prefix length for a single host.
fn network(network: Network) -> String {
    if network == Network::host(network.address) {
        network.address.to_string()
    } else {
        network.to_string()
    }
}

fn scope(scope: u8) -> String {
    let words = [(0, "global"), (200, "site"), (253, "link"), (254, "host"), (255, "nowhere")];
    let known = words.iter().find(|(number, _)| *number == scope);
    known.map_or_else(|| scope.to_string(), |(_, word)| (*word).to_owned())
}

#[cfg(test)]
mod tests {
    use keepalived_conf::lower::{BuiltinNames, lower};

    #[test]
    fn a_vmac_is_named_with_its_interface() {
        let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 3\n use_vmac\n virtual_ipaddress {\n \
                    198.51.100.1\n 203.0.113.2 dev eth1\n 203.0.113.3 dev eth1 use_vmac\n }\n}\n";
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let model = lower(&loaded.tree, &BuiltinNames).model;
        let shown: Vec<_> = model.vrrp[0].vips.iter().map(super::address).collect();
        let as_in_keepalived = [
            "198.51.100.1 dev vrrp.3@eth0 scope global",
            "203.0.113.2 dev eth1 scope global",
            "203.0.113.3 dev vrrp1.3@eth1 use_vmac scope global",
        ];
        assert_eq!(shown, as_in_keepalived);
    }
}
