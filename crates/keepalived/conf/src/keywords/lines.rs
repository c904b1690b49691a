//! Options of address, route and rule lines.

use super::BlockId as B;
use super::Role::Failover;
use super::Value::{Flag, Interface};
use super::{BOTH, Block, Content, IP, Keyword, TEXT, U32, Value, count, int, special};

const fn kw(name: &'static str, value: Value, default: &'static str, doc: &'static str) -> Keyword {
    Keyword::new(name, value, default, Failover, doc)
}

const SCOPE: Value =
    special("global | site | link | host | nowhere | 0 to 255", "link", "everywhere");
const TOS: Value = special("NUMBER | NAME", "0x10", "256");
const TABLE: Value = special("NUMBER | NAME", "5", "no_such_table");
const PROTOCOL: Value = special("NUMBER | NAME", "static", "256");
const NET: Value = special("IP[/PREFIX]", "192.0.2.0/24", "192.0.2.0/33");
const REALM: Value = special("[SOURCE/]DESTINATION", "1/2", "70000/2");
const GATEWAY: Value = special("[inet | inet6] IP", "198.51.100.1", "nowhere");
const BYTE: Value = int(0, 255);
const LOCKABLE: Value = special("[lock] NUMBER", "lock 1400", "lots");
const ENCAP: Value = special("ip | ip6 | mpls | ila …", "mpls 100/200", "gre");
const RANGE: Value = special("FIRST-LAST", "10-20", "20-10");

/// Lines of `static_ipaddress` and the other address blocks.
pub(super) const ADDRESS_LINES: Content = Content::Lines {
    grammar: "IP[/PREFIX] [OPTION …]",
    options: Some(B::AddressOptions),
    good: "192.0.2.7/24 dev eth0 scope link",
    bad: "192.0.2.1/33",
};

/// Lines of `static_routes` and `virtual_routes`.
pub(super) const ROUTE_LINES: Content = Content::Lines {
    grammar: "[TYPE] DESTINATION [OPTION …]",
    options: Some(B::RouteOptions),
    good: "192.0.2.0/24 via 198.51.100.1 dev eth0",
    bad: "192.0.2.0/24 via nowhere",
};

/// Lines of `static_rules` and `virtual_rules`.
pub(super) const RULE_LINES: Content = Content::Lines {
    grammar: "[OPTION …]",
    options: Some(B::RuleOptions),
    good: "from 192.0.2.0/24 table 5 priority 100",
    bad: "from 192.0.2./24 table 5",
};

pub(super) const BLOCKS: &[Block] = &[
    Block {
        id: B::AddressOptions,
        title: "options of an address",
        doc: "Options after an address.",
        content: Content::Options(&[
            kw("brd", special("IP | + | -", "192.0.2.255", "nowhere"), "", "Broadcast address.")
                .also(&["broadcast"]),
            kw("dev", Interface, "the instance's", "Interface."),
            kw("scope", SCOPE, "depends on the address", "Scope."),
            kw("label", Value::Text { max: 15 }, "", "Label of an IPv4 address."),
            kw("peer", NET, "", "Address of the other end of a point-to-point link."),
            kw("home", Flag, "", "A mobile home address (IPv6)."),
            kw("-nodad", Flag, "", "Perform duplicate address detection (IPv6)."),
            kw("mngtmpaddr", Flag, "", "Let the kernel create temporary addresses (IPv6)."),
            kw("noprefixroute", Flag, "", "Add no route for the prefix."),
            kw("autojoin", Flag, "", "Join the multicast group automatically."),
            kw("no_track", Flag, "", "Do not react when it is deleted."),
            kw(
                "preferred_lft",
                special("SECONDS | 0 | forever", "forever", "soon"),
                "forever; 0 for an IPv6 /128",
                "How long the address may be chosen as a source address.",
            ),
            kw(
                "use_vmac",
                Flag,
                "",
                "Put the address on a VMAC of its interface (not for static addresses).",
            ),
            kw("track_group", TEXT, "", "Instances that depend on it (static addresses only)."),
            kw("default6", Flag, "", "Nothing.").ignored("it is deprecated"),
        ]),
    },
    Block {
        id: B::RouteOptions,
        title: "options of a route",
        doc: "Options before and after a destination.",
        content: Content::Options(&[
            kw("unicast", Flag, "", "Type: forward (the default)."),
            kw("local", Flag, "", "Type: deliver locally."),
            kw("broadcast", Flag, "", "Type: deliver locally as broadcast."),
            kw("anycast", Flag, "", "Type: deliver locally as broadcast, send as unicast."),
            kw("multicast", Flag, "", "Type: multicast."),
            kw("throw", Flag, "", "Type: continue with the next rule."),
            kw("unreachable", Flag, "", "Type: reject as host unreachable."),
            kw("prohibit", Flag, "", "Type: reject as administratively prohibited."),
            kw("blackhole", Flag, "", "Type: drop."),
            kw("nat", Flag, "", "Type: NAT (kernels before 2.6)."),
            kw("inet", Flag, "", "IPv4."),
            kw("inet6", Flag, "", "IPv6."),
            kw("src", IP, "", "Preferred source address."),
            kw("to", NET, "", "Destination."),
            kw("as", special("[to] IP[/PREFIX]", "192.0.2.0/24", "nowhere"), "", "Destination."),
            kw("via", GATEWAY, "", "Gateway.").formerly(&["gw"]),
            kw("or", GATEWAY, "", "A second gateway.").deprecated("nexthop via"),
            kw(
                "from",
                special("IP[/PREFIX]", "2001:db8::/64", "192.0.2.0/33"),
                "",
                "Match only packets from this source (IPv6).",
            ),
            kw("tos", TOS, "0", "Match only packets with this type of service.").also(&["dsfield"]),
            kw("table", TABLE, "main", "Table."),
            kw("protocol", PROTOCOL, "18", "Routing protocol identifier."),
            kw("scope", SCOPE, "depends on the type", "Scope."),
            kw("metric", int(0, U32), "", "Route metric; the lowest wins.")
                .also(&["priority", "preference"]),
            kw("dev", Interface, "", "Interface.").also(&["oif"]),
            kw("onlink", Flag, "", "Treat the gateway as directly reachable on the link."),
            kw("encap", ENCAP, "", "Encapsulate packets in a tunnel."),
            kw("expires", count(0, U32, "s"), "", "Lifetime of the route (IPv6)."),
            kw("mtu", LOCKABLE, "", "Path MTU in bytes."),
            kw("hoplimit", special("0 to 255", "64", "256"), "", "Hop limit of packets."),
            kw("advmss", LOCKABLE, "", "MSS that TCP announces."),
            kw(
                "rtt",
                special("[lock] TIME", "300ms", "soon"),
                "",
                "Initial TCP round-trip time estimate.",
            ),
            kw(
                "rttvar",
                special("[lock] TIME", "300ms", "soon"),
                "",
                "Initial estimate of the round-trip time variance.",
            ),
            kw("reordering", LOCKABLE, "", "Reordering that TCP expects."),
            kw("window", int(0, U32), "", "Maximum TCP window to advertise."),
            kw("cwnd", LOCKABLE, "", "Clamp of the congestion window."),
            kw("ssthresh", LOCKABLE, "", "Initial slow start threshold."),
            kw("realms", REALM, "", "Realms."),
            kw(
                "rto_min",
                special("[lock] TIME", "200ms", "soon"),
                "",
                "Minimum TCP retransmission timeout.",
            ),
            kw("initcwnd", int(0, U32), "", "Initial congestion window."),
            kw("initrwnd", int(0, U32), "", "Initial receive window."),
            kw("features", special("ecn", "ecn", "magic"), "", "TCP features."),
            kw("quickack", int(0, 1), "", "Disable delayed ACKs."),
            kw("congctl", special("[lock] NAME", "reno", ""), "", "Congestion control."),
            kw(
                "pref",
                special("low | medium | high", "high", "highest"),
                "medium",
                "Router preference (IPv6).",
            ),
            kw(
                "ttl-propagate",
                special("enabled | disabled", "enabled", "maybe"),
                "",
                "MPLS: copy the TTL.",
            ),
            kw("fastopen_no_cookie", int(0, 1), "", "TCP fast open without cookie."),
            kw("add", Flag, "", "Fail if the same route exists."),
            kw("prepend", Flag, "", "Insert before other routes (the default)."),
            kw("append", Flag, "", "Insert after other routes."),
            kw(
                "nexthop",
                special(
                    "[via IP] [dev INTERFACE] [weight N] [onlink] [encap …] [realms R] …",
                    "via 198.51.100.1 dev eth0 weight 2",
                    "via nowhere",
                ),
                "",
                "One next hop of a multipath route.",
            ),
            kw("weight", int(1, 256), "1", "Weight of a next hop."),
            kw("no_track", Flag, "", "Do not react when it is deleted."),
            kw("track_group", TEXT, "", "Instances that depend on it (static routes only)."),
            kw("vrf", Interface, "", "Use the table of this VRF."),
        ]),
    },
    Block {
        id: B::EncapOptions,
        title: "options of encap",
        doc: "Options after `encap` and its type.",
        content: Content::Options(&[
            kw("id", int(0, i64::MAX), "", "Tunnel id (ip, ip6)."),
            kw("dst", Value::Address { families: BOTH }, "", "Remote end of the tunnel (ip, ip6)."),
            kw("src", Value::Address { families: BOTH }, "", "Local end of the tunnel (ip, ip6)."),
            kw("tos", BYTE, "", "Type of service (ip)."),
            kw("tc", BYTE, "", "Traffic class (ip6)."),
            kw("ttl", BYTE, "", "TTL (ip, mpls)."),
            kw("hoplimit", BYTE, "", "Hop limit (ip6)."),
            kw("flags", int(0, 65_535), "", "Flags (ip, ip6)."),
        ]),
    },
    Block {
        id: B::RuleOptions,
        title: "options of a rule",
        doc: "Options of a policy rule.",
        content: Content::Options(&[
            kw("not", Flag, "", "Invert the match."),
            kw("inet", Flag, "", "IPv4."),
            kw("inet6", Flag, "", "IPv6."),
            kw("from", NET, "all", "Source."),
            kw("to", NET, "all", "Destination."),
            kw("iif", Interface, "", "Incoming interface.").also(&["dev"]),
            kw("oif", Interface, "", "Outgoing interface, for packets from local sockets."),
            kw("tos", TOS, "", "Type of service.").also(&["dsfield"]),
            kw("fwmark", special("N[/MASK]", "5/255", "x"), "", "Mark."),
            kw(
                "priority",
                int(0, U32),
                "16384, 16383, …",
                "Rule priority; the lowest is evaluated first.",
            )
            .also(&["preference", "order"]),
            kw("table", TABLE, "", "Routing table to look up.").also(&["lookup"]),
            kw("realms", REALM, "", "Realms."),
            kw(
                "suppress_prefixlength",
                int(0, 128),
                "",
                "Ignore routes whose prefix is this long or shorter.",
            )
            .also(&["sup_pl"]),
            kw(
                "suppress_ifgroup",
                special("NUMBER | NAME", "5", "no_such_group"),
                "",
                "Ignore routes through interfaces of this group.",
            )
            .also(&["sup_group"]),
            kw("tunnel-id", int(0, i64::MAX), "", "Match the tunnel ID."),
            kw("uidrange", special("FIRST-LAST", "10-20", "20-10"), "", "Users."),
            kw("l3mdev", Flag, "", "Look the packet up in the table of its VRF."),
            kw("protocol", PROTOCOL, "18", "Routing protocol identifier."),
            kw("ipproto", special("NUMBER | NAME", "tcp", "carrier-pigeon"), "", "Protocol.")
                .also(&["ip_proto"]),
            kw("sport", RANGE, "", "Source port or port range."),
            kw("dport", RANGE, "", "Destination port or port range."),
            kw("goto", int(0, U32), "", "Continue at the rule with this priority."),
            kw("type", Flag, "", "Optional word before the action."),
            kw("nop", Flag, "", "Do nothing."),
            kw("blackhole", Flag, "", "Drop."),
            kw("prohibit", Flag, "", "Reject as administratively prohibited."),
            kw("unreachable", Flag, "", "Reject as unreachable."),
            kw("no_track", Flag, "", "Do not react when it is deleted."),
            kw("track_group", TEXT, "", "Instances that depend on it (static rules only)."),
        ]),
    },
];
