//! `vrrp_sync_group`, `vrrp_instance` and `announce_instance`.

use super::BlockId as B;
use super::Role::{Balancer, Bfd, Failover, Mail};
use super::Value::{Block as Blk, Bool, Command, Flag, Interface};
use super::lines::{ADDRESS_LINES, ROUTE_LINES, RULE_LINES};
use super::{
    ANY, Block, Content, I32, IP, Keyword, Place, TEXT, U32, U32_SECONDS, Value, Zero, count, int,
    micros, seconds, special,
};
use crate::model::vrrp::{HmacConfig, NotifyScripts};
use crate::model::{Announcement, SyncGroup, Tracks};

const fn kw(name: &'static str, value: Value, default: &'static str, doc: &'static str) -> Keyword {
    Keyword::new(name, value, default, Failover, doc)
}

/// The row of a keyword of `vrrp_instance`.
pub(super) const fn row(name: &str) -> Keyword {
    let lists = [ROUTER, EVENTS];
    let mut list = 0;
    while list < lists.len() {
        let mut at = 0;
        while at < lists[list].len() {
            if same(lists[list][at].name.as_bytes(), name.as_bytes()) {
                return lists[list][at];
            }
            at += 1;
        }
        list += 1;
    }
    panic!("vrrp_instance has no such keyword")
}

/// `==` is not for constants yet.
const fn same(a: &[u8], b: &[u8]) -> bool {
    match (a, b) {
        ([], []) => true,
        ([x, a @ ..], [y, b @ ..]) => *x == *y && same(a, b),
        _ => false,
    }
}

/// What instances and sync groups depend on.
const TRACKED: &[Keyword] = &[
    kw("track_interface", Blk(B::TrackInterfaceList), "", "Interfaces it depends on.")
        .fills(&Place(|tracks: &mut Tracks| &mut tracks.interfaces)),
    kw("track_script", Blk(B::TrackScriptList), "", "Scripts it depends on.")
        .fills(&Place(|tracks: &mut Tracks| &mut tracks.scripts)),
    kw("track_file", Blk(B::TrackFileList), "", "Files it depends on.")
        .fills(&Place(|tracks: &mut Tracks| &mut tracks.files)),
    kw("track_process", Blk(B::TrackProcessList), "", "Processes it depends on.")
        .fills(&Place(|tracks: &mut Tracks| &mut tracks.processes)),
    kw(
        "track_proxy",
        special(
            "[frontend NAME | backend NAME] [weight NUMBER] [reverse]",
            "backend app weight -20",
            "server app",
        ),
        "",
        "The proxy on this machine must be able to serve: a frontend that accepts connections, a backend with a usable server, or without a name any frontend. May stand several times.",
    )
    .fills(&Place(|tracks: &mut Tracks| &mut tracks.proxies))
    .ours(),
    Keyword::new("track_bfd", Blk(B::TrackBfdList), "", Bfd, "BFD sessions it depends on.")
        .fills(&Place(|tracks: &mut Tracks| &mut tracks.bfds)),
];

/// The scripts of a vrrp_instance or sync group.
const NOTIFIED: &[Keyword] = &[
    kw("notify_master", Command, "", "Run on becoming MASTER.")
        .fills(&Place(|n: &mut NotifyScripts| &mut n.master)),
    kw("notify_backup", Command, "", "Run on becoming BACKUP.")
        .fills(&Place(|n: &mut NotifyScripts| &mut n.backup)),
    kw("notify_fault", Command, "", "Run on FAULT.")
        .fills(&Place(|n: &mut NotifyScripts| &mut n.fault)),
    kw("notify_stop", Command, "", "Run when VRRP stops.")
        .fills(&Place(|n: &mut NotifyScripts| &mut n.stop)),
    kw("notify", Command, "", "Run at every change, with type, name, state and priority appended.")
        .fills(&Place(|n: &mut NotifyScripts| &mut n.any)),
];

/// What a sync group says for itself instead of its members.
const EVENTS: &[Keyword] = &[
    kw(
        "notify_priority_changes",
        Bool,
        "vrrp_notify_priority_changes",
        "Write changes of priority to the FIFOs.",
    )
    .instance(|i| &mut i.notify_priority_changes),
    Keyword::new("smtp_alert", Bool, "smtp_alert_vrrp", Mail, "Mail at every change.")
        .instance(|i| &mut i.smtp_alert),
];

const GROUP: &[Keyword] = &[
    kw("group", Blk(B::SyncGroupMembers), "", "The instances.")
        .once()
        .fills(&Place(|group: &mut SyncGroup| &mut group.members)),
    kw(
        "sync_group_tracking_weight",
        Flag,
        "",
        "Weights of the scripts, files and BFD sessions that members track count too.",
    )
    .fills(&Place(|group: &mut SyncGroup| &mut group.tracking_weight)),
    kw("global_tracking", Flag, "", "The same as `sync_group_tracking_weight`.")
        .fills(&Place(|group: &mut SyncGroup| &mut group.tracking_weight))
        .deprecated("track_interface, track_script, track_file of the group"),
];

const ANNOUNCEMENT: &[Keyword] = &[
    kw(
        "virtual_ipaddress",
        Blk(B::AnnouncedAddresses),
        "",
        "The addresses. They are always on the interface `sf-service`, and on `sf-announced` while this node can serve.",
    )
    .fills(&Place(|it: &mut Announcement| &mut it.addresses))
    .ours(),
    kw(
        "drain_time",
        seconds(0, 30),
        "2",
        "How long the node goes on serving after a planned withdrawal, while routers move clients; at a stop 2 s less than `child_wait_time` at most.",
    )
    .fills(&Place(|it: &mut Announcement| &mut it.drain_time))
    .ours(),
    kw(
        "routing_daemon",
        Value::Text { max: 15 },
        "bgpd",
        "Name of the program that speaks with the routers. Standfast warns while it does not run.",
    )
    .fills(&Place(|it: &mut Announcement| &mut it.routing_daemon))
    .ours(),
];

const ROUTER: &[Keyword] = &[
    kw(
        "state",
        special("MASTER | BACKUP", "MASTER", "SLAVE"),
        "BACKUP",
        "A hint. MASTER without `priority` means 255, and rules out `nopreempt`.",
    ),
    kw("interface", Interface, "", "Where it speaks; only unicast can do without."),
    kw("vrf", Interface, "", "The l3mdev that a router without interface speaks in.")
        .instance(|i| &mut i.vrf),
    kw("virtual_router_id", int(1, 255), "", "Number of the virtual router.").exact()
        .instance(|i| &mut i.vrid),
    kw(
        "priority",
        int(1, 255),
        "100; 255 with `state MASTER`",
        "The highest is MASTER; 255 is the owner of the addresses.",
    ).exact(),
    kw("version", int(2, 3), "vrrp_version", "Version of the protocol.")
        .instance(|i| &mut i.version),
    kw(
        "advert_int",
        micros(10_000, 255_000_000),
        "1",
        "Interval of adverts: whole seconds in v2, hundredths up to 40.95 in v3.",
    ).exact()
    .instance(|i| &mut i.advert_interval),
    kw("virtual_ipaddress", Blk(B::VirtualAddresses), "", "Addresses that it holds while MASTER."),
    kw(
        "virtual_ipaddress_excluded",
        Blk(B::ExcludedAddresses),
        "",
        "More of them that adverts do not list; of either family.",
    )
    .instance(|i| &mut i.excluded),
    kw("no_virtual_ipaddress", Flag, "", "There are no addresses, on purpose.")
        .instance(|i| &mut i.no_vips)
        .since("2.3"),
    kw("virtual_routes", Blk(B::VirtualRoutes), "", "Routes that it holds while MASTER.")
        .instance(|i| &mut i.routes),
    kw("virtual_rules", Blk(B::VirtualRules), "", "Rules that it holds while MASTER.")
        .instance(|i| &mut i.rules),
    kw(
        "promote_secondaries",
        Flag,
        "",
        "Removing an address does not remove others of its subnet.",
    )
    .instance(|i| &mut i.promote_secondaries),
    kw("preempt", Flag, "", "Take over from a lower priority (the default)."),
    kw("nopreempt", Flag, "", "Do not take over from a lower priority."),
    kw("preempt_delay", seconds(0, 1000), "0", "How long to leave a lower-priority master alone.").exact()
        .instance(|i| &mut i.preempt_delay),
    kw(
        "use_vmac",
        special(
            "[[name] INTERFACE] [MAC] [netlink_notify_msg] [group N]",
            "vrrp.5",
            "averyveryverylongname",
        ),
        "",
        "Hold the addresses on an interface with the virtual router's MAC.",
    ),
    kw("use_vmac_addr", Flag, "", "The same for addresses on other interfaces.")
        .instance(|i| &mut i.vmac_for_addresses),
    kw("vmac_xmit_base", Flag, "", "Adverts go by the interface below the VMAC.")
        .instance(|i| &mut i.vmac_xmit_base),
    kw(
        "use_ipvlan",
        special(
            "[[name] INTERFACE] [IP] [bridge | private | vepa] [group N]",
            "ipv.5 192.0.2.9 vepa",
            "averyveryverylongname",
        ),
        "",
        "Speak by an ipvlan; the addresses stay on the interface.",
    ),
    kw("unicast_peer", Blk(B::UnicastPeers), "", "Send adverts to these instead of to everybody."),
    kw("unicast_src_ip", IP, "the interface's", "Source address of adverts."),
    kw("mcast_src_ip", IP, "the interface's", "Source address of adverts."),
    kw("unicast_ttl", int(0, 255), "255", "TTL or hop limit of unicast adverts.").exact()
        .instance(|i| &mut i.ttl),
    kw("unicast_fault_no_peer", Flag, "", "Without peers: FAULT, not multicast."),
    kw(
        "check_unicast_src",
        Flag,
        "vrrp_check_unicast_src",
        "Unicast adverts must come from a configured peer.",
    )
    .instance(|i| &mut i.check_unicast_src),
    kw("mcast_dst_ip", IP, "vrrp_mcast_group4/6", "Multicast group of its adverts."),
    kw("track_src_ip", Flag, "", "FAULT while the source address is missing.")
        .instance(|i| &mut i.track_source),
    kw(
        "old_unicast_checksum",
        special("[never]", "never", "always"),
        "",
        "Checksum of Keepalived before 1.3.7 for v3 unicast: use it; never accept it.",
    )
    .instance(|i| &mut i.old_unicast_checksum),
    kw(
        "v3_checksum_as_v2",
        Bool,
        "v3_checksum_as_v2 of global_defs",
        "No pseudo-header in the checksum of v3 over IPv4.",
    )
    .instance(|i| &mut i.v3_checksum_as_v2)
    .since("2.3"),
    kw("native_ipv6", Flag, "", "IPv6, if no address decides the family."),
    kw("dont_track_primary", Flag, "", "Ignore the state of its own interface.")
        .instance(|i| &mut i.dont_track_primary),
    kw("accept", Flag, "", "Traffic to the addresses is let through."),
    kw("no_accept", Flag, "", "Traffic to the addresses is dropped unless owner."),
    kw("authentication", Blk(B::Authentication), "", "Authentication of v2."),
    kw("auth_hmac", Blk(B::AuthHmac), "", "Authentication by keyed hash.").since("2.4"),
    kw(
        "garp_master_delay",
        count(0, U32_SECONDS, "s"),
        "vrrp_garp_master_delay",
        "From becoming MASTER to the second set of announcements.",
    )
    .instance(|i| &mut i.garp.delay),
    kw("garp_master_repeat", int(1, U32), "vrrp_garp_master_repeat", "Announcements in each set.")
        .instance(|i| &mut i.garp.repeat)
        .zero(Zero::One),
    kw(
        "garp_master_refresh",
        count(0, U32, "s"),
        "vrrp_garp_master_refresh",
        "Period of announcements while MASTER.",
    )
    .instance(|i| &mut i.garp.refresh),
    kw(
        "garp_master_refresh_repeat",
        int(1, U32),
        "vrrp_garp_master_refresh_repeat",
        "Announcements in each of these.",
    )
    .instance(|i| &mut i.garp.refresh_repeat)
    .zero(Zero::One),
    kw(
        "garp_lower_prio_delay",
        count(0, U32_SECONDS, "s"),
        "vrrp_garp_lower_prio_delay",
        "From an advert of lower priority to the second set.",
    )
    .instance(|i| &mut i.garp.lower_prio_delay),
    kw(
        "garp_lower_prio_repeat",
        int(0, U32),
        "vrrp_garp_lower_prio_repeat",
        "Announcements in each set after an advert of lower priority.",
    )
    .instance(|i| &mut i.garp.lower_prio_repeat),
    kw(
        "garp_extra_if",
        special("[all] SECONDS", "all 60", "86401"),
        "vrrp_garp_extra_if",
        "Period of announcements on other interfaces of VIPs; 0: none.",
    )
    .instance(|i| &mut i.garp_extra)
    .lenient()
    .formerly(&["vmac_garp_intvl"]),
    kw(
        "down_timer_adverts",
        int(1, 100),
        "vrrp_down_timer_adverts",
        "Adverts missed before a master counts as down.",
    )
    .instance(|i| &mut i.down_timer_adverts),
    kw(
        "lower_prio_no_advert",
        Bool,
        "vrrp_lower_prio_no_advert",
        "Do not answer an advert of lower priority.",
    )
    .instance(|i| &mut i.lower_prio_no_advert),
    kw(
        "fast_takeover",
        Bool,
        "vrrp_fast_takeover",
        "Have the master watched by BFD, and take over a fifth of a second after its death. Any gap that long then moves the address. Needs Standfast, and this line, on both nodes.",
    )
    .instance(|i| &mut i.fast_takeover)
    .ours(),
    kw(
        "higher_prio_send_advert",
        Bool,
        "vrrp_higher_prio_send_advert",
        "Send one advert before yielding to a higher priority.",
    )
    .instance(|i| &mut i.higher_prio_send_advert),
    kw(
        "owner_ignore_adverts",
        Bool,
        "vrrp_owner_ignore_adverts",
        "An owner ignores adverts of others.",
    )
    .instance(|i| &mut i.owner_ignore_adverts)
    .since("2.4"),
    kw(
        "timer_expired_backup",
        int(1, 254),
        "254",
        "A late master with `nopreempt` yields to a rival of this priority.",
    )
    .instance(|i| &mut i.timer_expired_backup)
    .alone("254")
    .formerly(&["thread_timer_expired"])
    .since("2.3"),
    kw(
        "skip_check_adv_addr",
        Bool,
        "vrrp_skip_check_adv_addr",
        "Do not compare the address list of adverts from the known master.",
    )
    .instance(|i| &mut i.skip_check_adv_addr),
    kw("strict_mode", Bool, "vrrp_strict", "Keep to the letter of the RFC.")
        .instance(|i| &mut i.strict),
    kw(
        "notify_deleted",
        special("[COMMAND [USER [GROUP]]]", "/bin/true root", ""),
        "",
        "Tell DELETED, not FAULT, when a reload removes it; and run this.",
    ),
    kw("notify_master_rx_lower_pri", Command, "", "Run when a MASTER hears a lower priority.")
        .fills(&Place(|n: &mut NotifyScripts| &mut n.master_rx_lower_pri)),
    kw(
        "kernel_rx_buf_size",
        count(1, I32, "bytes"),
        "a megabyte",
        "Receive buffer of its socket.",
    ).zero(Zero::Default)
    .instance(|i| &mut i.rx_buffer)
    .lenient(),
    kw("garp_interval", TEXT, "", "Gap between gratuitous ARPs, as VyOS writes it.")
        .obsolete("write vrrp_garp_interval in global_defs"),
    kw("debug", int(0, 4), "0", "Level of debugging.")
        .instance(|i| &mut i.debug)
        .ignored("it never did anything"),
    kw("linkbeat_use_polling", Flag, "", "Poll the link of its interface.")
        .instance(|i| &mut i.linkbeat_polling)
        .deprecated("linkbeat_interfaces at the top level"),
    Keyword::new(
        "lvs_sync_daemon_interface",
        Interface,
        "",
        Balancer,
        "Send connections to the other node by this interface.",
    )
    .deprecated("lvs_sync_daemon in global_defs"),
];

pub(super) const BLOCKS: &[Block] = &[
    Block {
        id: B::VrrpSyncGroup,
        title: "vrrp_sync_group",
        doc: "Instances that are MASTER together or not at all.",
        content: Content::Keywords(&[
            GROUP,
            TRACKED,
            NOTIFIED,
            &[
                row("notify_priority_changes")
                    .fills(&Place(|group: &mut SyncGroup| &mut group.notify_priority_changes)),
                row("smtp_alert").fills(&Place(|group: &mut SyncGroup| &mut group.smtp_alert)),
            ],
        ]),
    },
    Block {
        id: B::SyncGroupMembers,
        title: "vrrp_sync_group group",
        doc: "Names of instances.",
        content: Content::Lines {
            grammar: "INSTANCE …", options: None, good: "V", bad: "Unknown"
        },
    },
    Block {
        id: B::VrrpInstance,
        title: "vrrp_instance",
        doc: "A virtual router.",
        content: Content::Keywords(&[ROUTER, TRACKED, NOTIFIED, EVENTS]),
    },
    Block {
        id: B::Authentication,
        title: "authentication",
        doc: "Authentication of v2 over IPv4.",
        content: Content::Keywords(&[&[
            kw("auth_type", special("PASS | AH", "PASS", "MD5"), "", "Which kind."),
            kw(
                "auth_pass",
                Value::Text { max: ANY },
                "",
                "The password. Only its first 8 bytes count.",
            ),
        ]]),
    },
    Block {
        id: B::AuthHmac,
        title: "auth_hmac",
        doc: "Authentication by keyed hash: HMAC-SHA256, with protection against replay.",
        content: Content::Keywords(&[&[
            kw(
                "key",
                special(
                    "ID SECRET | hex:DIGITS | file:PATH",
                    "2 0123456789abcdef0123456789abcdef",
                    "3 short",
                ),
                "",
                "A key of 32 to 64 bytes and its number, 1 to 255.",
            )
            .since("2.4"),
            kw("active_key", int(1, 255), "the only key", "The key to sign with.")
                .fills(&Place(|h: &mut HmacConfig| &mut h.active_key))
                .since("2.4"),
            kw(
                "time_window",
                count(1, 300, "s"),
                "3 × advert_int, at least 5",
                "How far a sender's clock may be off.",
            )
            .fills(&Place(|h: &mut HmacConfig| &mut h.time_window))
            .since("2.4"),
            kw(
                "anti_replay",
                special("time | monotonic", "monotonic", "never"),
                "time",
                "What makes a repeated advert old.",
            )
            .fills(&Place(|h: &mut HmacConfig| &mut h.anti_replay))
            .since("2.4"),
            kw(
                "mode",
                special("enforce | permissive | receive-only", "permissive", "lax"),
                "enforce",
                "Whether to sign, and whether to insist.",
            )
            .fills(&Place(|h: &mut HmacConfig| &mut h.mode))
            .since("2.4"),
        ]]),
    },
    Block {
        id: B::UnicastPeers,
        title: "unicast_peer",
        doc: "Addresses of the other nodes.",
        content: Content::Lines {
            grammar: "IP [min_ttl N] [max_ttl N]",
            options: Some(B::PeerOptions),
            good: "192.0.2.2 min_ttl 254",
            bad: "192.0.2.256",
        },
    },
    Block {
        id: B::PeerOptions,
        title: "options of a unicast peer",
        doc: "Words after the address.",
        content: Content::Options(&[
            kw("min_ttl", int(0, 255), "", "Least TTL that its adverts may have."),
            kw("max_ttl", int(0, 255), "", "Greatest TTL that its adverts may have."),
        ]),
    },
    Block {
        id: B::VirtualAddresses,
        title: "virtual_ipaddress",
        doc: "Addresses of one family that adverts list.",
        content: ADDRESS_LINES,
    },
    Block {
        id: B::AnnounceInstance,
        title: "announce_instance",
        doc: "Addresses that all nodes have at the same time. Routers spread clients over the nodes that announce them.",
        content: Content::Keywords(&[ANNOUNCEMENT, TRACKED]),
    },
    Block {
        id: B::AnnouncedAddresses,
        title: "virtual_ipaddress (announced)",
        doc: "Addresses of either family. Each is announced as a host.",
        content: Content::Lines {
            grammar: "IP",
            options: None,
            good: "198.51.100.80",
            bad: "198.51.100.0/24",
        },
    },
    Block {
        id: B::ExcludedAddresses,
        title: "virtual_ipaddress_excluded",
        doc: "Addresses that adverts do not list.",
        content: ADDRESS_LINES,
    },
    Block {
        id: B::VirtualRoutes,
        title: "virtual_routes",
        doc: "Routes that are held while MASTER.",
        content: ROUTE_LINES,
    },
    Block {
        id: B::VirtualRules,
        title: "virtual_rules",
        doc: "Policy rules that are held while MASTER.",
        content: RULE_LINES,
    },
];
