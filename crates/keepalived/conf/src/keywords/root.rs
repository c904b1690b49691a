//! Top-level keywords, and the small blocks for interfaces and static configuration.

use super::BlockId as B;
use super::Role::{Balancer, Bfd, Daemon, Failover};
use super::lines::{ADDRESS_LINES, ROUTE_LINES, RULE_LINES};
use super::{
    Block, Content, Field, Keyword, LONG, TEXT, U32_MICROS, Value, Zero, micros, seconds, special,
};
use crate::model::{GarpGroup, Model, TrackGroup};

const fn kw(name: &'static str, value: Value, default: &'static str, doc: &'static str) -> Keyword {
    Keyword::new(name, value, default, Failover, doc)
}

/// A block without a name.
const fn block(name: &'static str, id: B, doc: &'static str) -> Keyword {
    kw(name, Value::Block(id), "", doc)
}

/// A block with a name.
const fn named(name: &'static str, id: B, doc: &'static str) -> Keyword {
    kw(name, Value::Named(id), "", doc)
}

pub(super) const ROOT: Block = Block {
    id: B::Root,
    title: "(top level)",
    doc: "Top-level keywords and blocks.",
    content: Content::Keywords(&[ROOT_KEYWORDS]),
};

const ROOT_KEYWORDS: &[Keyword] = &[
    Keyword::new("net_namespace", TEXT, "", Daemon, "Run in this network namespace.")
        .global(|g| &mut g.net_namespace)
        .lenient(),
    Keyword::new(
        "net_namespace_ipvs",
        TEXT,
        "",
        Balancer,
        "Network namespace for IPVS; without a name, the default namespace.",
    )
    .global(|g| &mut g.net_namespace_ipvs)
    .alone(""),
    kw(
        "namespace_with_ipsets",
        Value::Flag,
        "",
        "Allow ipsets in a network namespace on old kernels.",
    )
    .global(|g| &mut g.namespace_with_ipsets)
    .ignored("ipsets are not used"),
    Keyword::new("instance", TEXT, "", Daemon, "Name of this daemon, used in file names.")
        .global(|g| &mut g.instance)
        .lenient(),
    Keyword::new("use_pid_dir", Value::Flag, "", Daemon, "Keep PID files in a separate directory.")
        .global(|g| &mut g.use_pid_dir),
    Keyword::new(
        "child_wait_time",
        seconds(0, LONG),
        "5",
        Daemon,
        "How long to wait for the worker processes to stop.",
    )
    .global(|g| &mut g.child_wait_time),
    kw(
        "linkbeat_use_polling",
        Value::Flag,
        "",
        "Poll the link state of every interface each second, in addition to kernel notifications.",
    )
    .global(|g| &mut g.linkbeat_polling),
    Keyword::new("global_defs", Value::Block(B::GlobalDefs), "", Daemon, "Global settings."),
    block(
        "linkbeat_interfaces",
        B::LinkbeatInterfaces,
        "Interfaces whose link state is polled each second.",
    )
    .global(|g| &mut g.linkbeat),
    block(
        "interface_up_down_delays",
        B::InterfaceUpDownDelays,
        "How long an interface state change must last before it takes effect.",
    )
    .fills(&Field(|model: &mut Model| &mut model.interface_delays)),
    block("garp_group", B::GarpGroup, "Interfaces that share one rate limit for announcements.")
        .fills(&Field(|model: &mut Model| &mut model.garp_groups)),
    named(
        "track_group",
        B::TrackGroup,
        "Instances that depend on static addresses, routes and rules.",
    )
    .fills(&Field(|model: &mut Model| &mut model.track_groups))
    .lenient(),
    block(
        "static_ipaddress",
        B::StaticAddresses,
        "Addresses that are present while the daemon runs.",
    )
    .fills(&Field(|model: &mut Model| &mut model.static_addresses)),
    block("static_routes", B::StaticRoutes, "Routes that are present while the daemon runs.")
        .fills(&Field(|model: &mut Model| &mut model.static_routes)),
    block("static_rules", B::StaticRules, "Policy rules that are present while the daemon runs.")
        .fills(&Field(|model: &mut Model| &mut model.static_rules)),
    named("vrrp_script", B::VrrpScript, "A script that is tracked."),
    named("vrrp_track_process", B::VrrpTrackProcess, "Processes that are tracked."),
    named("track_file", B::TrackFile, "A file whose number is tracked.")
        .formerly(&["vrrp_track_file"]),
    named("vrrp_sync_group", B::VrrpSyncGroup, "Instances that are MASTER together or not at all.")
        .lenient(),
    named("vrrp_instance", B::VrrpInstance, "A virtual router.").lenient(),
    named(
        "announce_instance",
        B::AnnounceInstance,
        "Addresses that all nodes have, announced to the routers while this node can serve.",
    )
    .fills(&Field(|model: &mut Model| &mut model.announcements))
    .ours(),
    Keyword::new("bfd_instance", Value::Named(B::BfdInstance), "", Bfd, "A BFD session.").lenient(),
    Keyword::new("SSL", Value::Block(B::Ssl), "", Balancer, "Client settings of TLS checks."),
    Keyword::new(
        "virtual_server_group",
        Value::Named(B::VirtualServerGroup),
        "",
        Balancer,
        "Addresses and firewall marks that share one virtual server definition.",
    ),
    Keyword::new(
        "virtual_server",
        special("IP [PORT] | fwmark N | group NAME { … }", "192.0.2.1 80", "192.0.2.999 80"),
        "",
        Balancer,
        "A load-balanced service.",
    ),
];

pub(super) const BLOCKS: &[Block] = &[
    ROOT,
    Block {
        id: B::LinkbeatInterfaces,
        title: "linkbeat_interfaces",
        doc: "Interfaces whose link state is polled. Without a method, MII, ETHTOOL and IOCTL are tried.",
        content: Content::Lines {
            grammar: "INTERFACE [MII | ETHTOOL | IOCTL]",
            options: None,
            good: "eth1 ETHTOOL",
            bad: "eth1 WHISTLE",
        },
    },
    Block {
        id: B::InterfaceUpDownDelays,
        title: "interface_up_down_delays",
        doc: "How long a state change must last before it takes effect, 0 to 255 s. UP defaults to 0.",
        content: Content::Lines {
            grammar: "INTERFACE DOWN [UP]",
            options: None,
            good: "eth1 1.5 2",
            bad: "eth1 256",
        },
    },
    Block {
        id: B::GarpGroup,
        title: "garp_group",
        doc: "Interfaces that share one rate limit for announcements.",
        content: Content::Keywords(&[&[
            kw("garp_interval", micros(1, U32_MICROS), "none", "Delay between gratuitous ARPs.")
                .zero(Zero::Default)
                .fills(&Field(|group: &mut GarpGroup| &mut group.garp_interval)),
            kw(
                "gna_interval",
                micros(1, U32_MICROS),
                "none",
                "Delay between unsolicited neighbour advertisements.",
            )
            .zero(Zero::Default)
            .fills(&Field(|group: &mut GarpGroup| &mut group.gna_interval)),
            kw("interface", Value::Interface, "", "A single interface.")
                .fills(&Field(|group: &mut GarpGroup| &mut group.interfaces)),
            block("interfaces", B::GarpGroupInterfaces, "Interfaces that share the delays.")
                .fills(&Field(|group: &mut GarpGroup| &mut group.interfaces)),
        ]]),
    },
    Block {
        id: B::GarpGroupInterfaces,
        title: "garp_group interfaces",
        doc: "The interfaces, one or more per line.",
        content: Content::Lines {
            grammar: "INTERFACE …",
            options: None,
            good: "eth1 eth2",
            bad: "averyveryverylongname",
        },
    },
    Block {
        id: B::TrackGroup,
        title: "track_group",
        doc: "Instances that depend on static addresses, routes and rules.",
        content: Content::Keywords(&[&[kw(
            "group",
            Value::Block(B::TrackGroupMembers),
            "",
            "Member instances.",
        )
        .fills(&Field(|group: &mut TrackGroup| &mut group.members))]]),
    },
    Block {
        id: B::TrackGroupMembers,
        title: "track_group group",
        doc: "Names of instances.",
        content: Content::Lines { grammar: "INSTANCE …", options: None, good: "V", bad: "" },
    },
    Block {
        id: B::StaticAddresses,
        title: "static_ipaddress",
        doc: "Addresses that are present while the daemon runs, and are restored if deleted.",
        content: ADDRESS_LINES,
    },
    Block {
        id: B::StaticRoutes,
        title: "static_routes",
        doc: "Routes that are present while the daemon runs.",
        content: ROUTE_LINES,
    },
    Block {
        id: B::StaticRules,
        title: "static_rules",
        doc: "Policy rules that are present while the daemon runs.",
        content: RULE_LINES,
    },
];
