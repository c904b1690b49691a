//! `vrrp_sync_group`, `vrrp_instance` and `announce_instance`.

use super::BlockId as B;
use super::Role::{Balancer, Bfd, Failover, Mail};
use super::Value::{Block as Blk, Bool, Command, Flag, Interface};
use super::lines::{ADDRESS_LINES, ROUTE_LINES, RULE_LINES};
use super::{
    ANY, Block, Content, Field, I32, IP, Keyword, TEXT, U32, U32_SECONDS, Value, Zero, count, int,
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

/// Slice `==` is not yet available in const functions.
const fn same(a: &[u8], b: &[u8]) -> bool {
    match (a, b) {
        ([], []) => true,
        ([x, a @ ..], [y, b @ ..]) => *x == *y && same(a, b),
        _ => false,
    }
}

/// The tracking keywords of instances and sync groups.
const TRACKED: &[Keyword] = &[
    kw("track_interface", Blk(B::TrackInterfaceList), "", "Interfaces to track.")
        .fills(&Field(|tracks: &mut Tracks| &mut tracks.interfaces)),
    kw("track_script", Blk(B::TrackScriptList), "", "Scripts to track.")
        .fills(&Field(|tracks: &mut Tracks| &mut tracks.scripts)),
    kw("track_file", Blk(B::TrackFileList), "", "Files to track.")
        .fills(&Field(|tracks: &mut Tracks| &mut tracks.files)),
    kw("track_process", Blk(B::TrackProcessList), "", "Processes to track.")
        .fills(&Field(|tracks: &mut Tracks| &mut tracks.processes)),
    kw(
        "track_proxy",
        special(
            "[frontend NAME | backend NAME] [weight NUMBER] [reverse]",
            "backend app weight -20",
            "server app",
        ),
        "",
        "Track the proxy on this machine: a frontend must accept connections, and a backend must have a usable server. Without a name, any frontend is enough. May be repeated.",
    )
    .fills(&Field(|tracks: &mut Tracks| &mut tracks.proxies))
    .ours(),
    Keyword::new("track_bfd", Blk(B::TrackBfdList), "", Bfd, "BFD sessions to track.")
        .fills(&Field(|tracks: &mut Tracks| &mut tracks.bfds)),
];

/// The scripts of a vrrp_instance or sync group.
const NOTIFIED: &[Keyword] = &[
    kw("notify_master", Command, "", "Script to run on entering MASTER.")
        .fills(&Field(|n: &mut NotifyScripts| &mut n.master)),
    kw("notify_backup", Command, "", "Script to run on entering BACKUP.")
        .fills(&Field(|n: &mut NotifyScripts| &mut n.backup)),
    kw("notify_fault", Command, "", "Script to run on entering FAULT.")
        .fills(&Field(|n: &mut NotifyScripts| &mut n.fault)),
    kw("notify_stop", Command, "", "Script to run when VRRP stops.")
        .fills(&Field(|n: &mut NotifyScripts| &mut n.stop)),
    kw(
        "notify",
        Command,
        "",
        "Script to run on every state change, with type, name, state and priority appended.",
    )
    .fills(&Field(|n: &mut NotifyScripts| &mut n.any)),
];

/// Event settings that both instances and sync groups have.
const EVENTS: &[Keyword] = &[
    kw(
        "notify_priority_changes",
        Bool,
        "vrrp_notify_priority_changes",
        "Write priority changes to the FIFOs.",
    )
    .instance(|i| &mut i.notify_priority_changes),
    Keyword::new("smtp_alert", Bool, "smtp_alert_vrrp", Mail, "Send mail on every state change.")
        .instance(|i| &mut i.smtp_alert),
];

const GROUP: &[Keyword] = &[
    kw("group", Blk(B::SyncGroupMembers), "", "Member instances.")
        .once()
        .fills(&Field(|group: &mut SyncGroup| &mut group.members)),
    kw(
        "sync_group_tracking_weight",
        Flag,
        "",
        "Apply the weights of the scripts, files and BFD sessions that members track.",
    )
    .fills(&Field(|group: &mut SyncGroup| &mut group.tracking_weight)),
    kw("global_tracking", Flag, "", "The same as `sync_group_tracking_weight`.")
        .fills(&Field(|group: &mut SyncGroup| &mut group.tracking_weight))
        .deprecated("track_interface, track_script, track_file of the group"),
];

const ANNOUNCEMENT: &[Keyword] = &[
    kw(
        "virtual_ipaddress",
        Blk(B::AnnouncedAddresses),
        "",
        "Addresses to announce. They are always on the interface `sf-service`, and on `sf-announced` while this node can serve.",
    )
    .fills(&Field(|it: &mut Announcement| &mut it.addresses))
    .ours(),
    kw(
        "drain_time",
        seconds(0, 30),
        "2",
        "How long the node keeps serving after a planned withdrawal, while routers move clients. On shutdown, at most `child_wait_time` minus 2 s.",
    )
    .fills(&Field(|it: &mut Announcement| &mut it.drain_time))
    .ours(),
    kw(
        "routing_daemon",
        Value::Text { max: 15 },
        "bgpd",
        "Process name of the routing daemon. Standfast warns while it is not running.",
    )
    .fills(&Field(|it: &mut Announcement| &mut it.routing_daemon))
    .ours(),
];

const ROUTER: &[Keyword] = &[
    kw(
        "state",
        special("MASTER | BACKUP", "MASTER", "SLAVE"),
        "BACKUP",
        "Initial state, only a hint. MASTER without `priority` means priority 255. MASTER disables `nopreempt`.",
    ),
    kw("interface", Interface, "", "Interface for adverts. Required, except with unicast."),
    kw("vrf", Interface, "", "VRF device (l3mdev) for an instance without an interface.")
        .instance(|i| &mut i.vrf),
    kw("virtual_router_id", int(1, 255), "", "Virtual router ID (VRID).").exact()
        .instance(|i| &mut i.vrid),
    kw(
        "priority",
        int(1, 255),
        "100; 255 with `state MASTER`",
        "The highest priority becomes MASTER; 255 marks the address owner.",
    ).exact(),
    kw("version", int(2, 3), "vrrp_version", "VRRP version.")
        .instance(|i| &mut i.version),
    kw(
        "advert_int",
        micros(10_000, 255_000_000),
        "1",
        "Advert interval: whole seconds in v2, hundredths up to 40.95 in v3.",
    ).exact()
    .instance(|i| &mut i.advert_interval),
    kw("virtual_ipaddress", Blk(B::VirtualAddresses), "", "Addresses to hold while MASTER."),
    kw(
        "virtual_ipaddress_excluded",
        Blk(B::ExcludedAddresses),
        "",
        "Further addresses, of either family, that adverts do not list.",
    )
    .instance(|i| &mut i.excluded),
    kw("no_virtual_ipaddress", Flag, "", "The instance intentionally has no addresses.")
        .instance(|i| &mut i.no_vips)
        .since("2.3"),
    kw("virtual_routes", Blk(B::VirtualRoutes), "", "Routes to install while MASTER.")
        .instance(|i| &mut i.routes),
    kw("virtual_rules", Blk(B::VirtualRules), "", "Policy rules to install while MASTER.")
        .instance(|i| &mut i.rules),
    kw(
        "promote_secondaries",
        Flag,
        "",
        "Removing an address does not remove others of its subnet.",
    )
    .instance(|i| &mut i.promote_secondaries),
    kw("preempt", Flag, "", "Take over from a MASTER with a lower priority (the default)."),
    kw("nopreempt", Flag, "", "Do not take over from a MASTER with a lower priority."),
    kw("preempt_delay", seconds(0, 1000), "0", "Delay before preempting a MASTER with a lower priority.").exact()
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
    kw("use_vmac_addr", Flag, "", "Also use VMACs for addresses on other interfaces.")
        .instance(|i| &mut i.vmac_for_addresses),
    kw("vmac_xmit_base", Flag, "", "Send adverts on the VMAC's parent interface.")
        .instance(|i| &mut i.vmac_xmit_base),
    kw(
        "use_ipvlan",
        special(
            "[[name] INTERFACE] [IP] [bridge | private | vepa] [group N]",
            "ipv.5 192.0.2.9 vepa",
            "averyveryverylongname",
        ),
        "",
        "Send adverts from an ipvlan; the addresses stay on the interface.",
    ),
    kw("unicast_peer", Blk(B::UnicastPeers), "", "Send adverts to these peers instead of by multicast."),
    kw("unicast_src_ip", IP, "the interface's", "Source address of adverts."),
    kw("mcast_src_ip", IP, "the interface's", "Source address of adverts."),
    kw("unicast_ttl", int(0, 255), "255", "TTL or hop limit of unicast adverts.").exact()
        .instance(|i| &mut i.ttl),
    kw("unicast_fault_no_peer", Flag, "", "Without peers, enter FAULT instead of using multicast."),
    kw(
        "check_unicast_src",
        Flag,
        "vrrp_check_unicast_src",
        "Unicast adverts must come from a configured peer.",
    )
    .instance(|i| &mut i.check_unicast_src),
    kw("mcast_dst_ip", IP, "vrrp_mcast_group4/6", "Multicast group of the adverts."),
    kw("track_src_ip", Flag, "", "Enter FAULT while the source address is missing.")
        .instance(|i| &mut i.track_source),
    kw(
        "old_unicast_checksum",
        special("[never]", "never", "always"),
        "",
        "Use the v3 unicast checksum of Keepalived before 1.3.7; `never`: reject it.",
    )
    .instance(|i| &mut i.old_unicast_checksum),
    kw(
        "v3_checksum_as_v2",
        Bool,
        "v3_checksum_as_v2 of global_defs",
        "Omit the pseudo-header from the v3 checksum over IPv4.",
    )
    .instance(|i| &mut i.v3_checksum_as_v2)
    .since("2.3"),
    kw("native_ipv6", Flag, "", "Use IPv6 if no address determines the family."),
    kw("dont_track_primary", Flag, "", "Ignore the state of the instance's own interface.")
        .instance(|i| &mut i.dont_track_primary),
    kw("accept", Flag, "", "Accept traffic to the virtual addresses."),
    kw("no_accept", Flag, "", "Drop traffic to the virtual addresses, unless this node is the address owner."),
    kw("authentication", Blk(B::Authentication), "", "VRRPv2 authentication."),
    kw("auth_hmac", Blk(B::AuthHmac), "", "HMAC authentication.").since("2.4"),
    kw(
        "garp_master_delay",
        count(0, U32_SECONDS, "s"),
        "vrrp_garp_master_delay",
        "Delay from becoming MASTER to the second set of announcements.",
    )
    .instance(|i| &mut i.garp.delay),
    kw("garp_master_repeat", int(1, U32), "vrrp_garp_master_repeat", "Announcements in each set.")
        .instance(|i| &mut i.garp.repeat)
        .zero(Zero::One),
    kw(
        "garp_master_refresh",
        count(0, U32, "s"),
        "vrrp_garp_master_refresh",
        "Interval of periodic announcements while MASTER.",
    )
    .instance(|i| &mut i.garp.refresh),
    kw(
        "garp_master_refresh_repeat",
        int(1, U32),
        "vrrp_garp_master_refresh_repeat",
        "Announcements in each periodic set.",
    )
    .instance(|i| &mut i.garp.refresh_repeat)
    .zero(Zero::One),
    kw(
        "garp_lower_prio_delay",
        count(0, U32_SECONDS, "s"),
        "vrrp_garp_lower_prio_delay",
        "Delay from a lower-priority advert to the second set of announcements.",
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
        "Interval of announcements on other interfaces that have VIPs; 0: none.",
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
        "Do not send an advert in response to a lower-priority advert.",
    )
    .instance(|i| &mut i.lower_prio_no_advert),
    kw(
        "fast_takeover",
        Bool,
        "vrrp_fast_takeover",
        "Monitor the MASTER with BFD, and take over 0.2 s after it fails. Any interruption of that length then causes a failover. Both nodes need Standfast and this setting.",
    )
    .instance(|i| &mut i.fast_takeover)
    .ours(),
    kw(
        "drain_deadline",
        seconds(0, 86_400),
        "vrrp_drain_deadline",
        "After a planned move in a group, how long this node keeps serving open connections, whose packets the new MASTER forwards. Those that remain are then closed. 0 turns draining off.",
    )
    .exact()
    .instance(|i| &mut i.drain_deadline)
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
        "The address owner ignores adverts from other nodes.",
    )
    .instance(|i| &mut i.owner_ignore_adverts)
    .since("2.4"),
    kw(
        "timer_expired_backup",
        int(1, 254),
        "254",
        "A MASTER with `nopreempt` whose timer expired late yields to a node with this priority.",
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
    kw("strict_mode", Bool, "vrrp_strict", "Enforce strict RFC compliance.")
        .instance(|i| &mut i.strict),
    kw(
        "notify_deleted",
        special("[COMMAND [USER [GROUP]]]", "/bin/true root", ""),
        "",
        "Report DELETED instead of FAULT when a reload removes the instance, and run this script.",
    ),
    kw("notify_master_rx_lower_pri", Command, "", "Script to run when a MASTER receives a lower-priority advert.")
        .fills(&Field(|n: &mut NotifyScripts| &mut n.master_rx_lower_pri)),
    kw(
        "kernel_rx_buf_size",
        count(1, I32, "bytes"),
        "a megabyte",
        "Receive buffer of the instance's socket.",
    ).zero(Zero::Default)
    .instance(|i| &mut i.rx_buffer)
    .lenient(),
    kw("garp_interval", TEXT, "", "Delay between gratuitous ARPs, as VyOS writes it.")
        .obsolete("use vrrp_garp_interval in global_defs"),
    kw("debug", int(0, 4), "0", "Debug level.")
        .instance(|i| &mut i.debug)
        .ignored("it has never had an effect"),
    kw("linkbeat_use_polling", Flag, "", "Poll the link state of the instance's interface.")
        .instance(|i| &mut i.linkbeat_polling)
        .deprecated("linkbeat_interfaces at the top level"),
    Keyword::new(
        "lvs_sync_daemon_interface",
        Interface,
        "",
        Balancer,
        "Interface for IPVS connection synchronisation.",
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
                    .fills(&Field(|group: &mut SyncGroup| &mut group.notify_priority_changes)),
                row("smtp_alert").fills(&Field(|group: &mut SyncGroup| &mut group.smtp_alert)),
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
        doc: "VRRPv2 authentication, IPv4 only.",
        content: Content::Keywords(&[&[
            kw("auth_type", special("PASS | AH", "PASS", "MD5"), "", "Authentication type."),
            kw(
                "auth_pass",
                Value::Text { max: ANY },
                "",
                "The password. Only its first 8 bytes are used.",
            ),
        ]]),
    },
    Block {
        id: B::AuthHmac,
        title: "auth_hmac",
        doc: "HMAC-SHA256 authentication with replay protection.",
        content: Content::Keywords(&[&[
            kw(
                "key",
                special(
                    "ID SECRET | hex:DIGITS | file:PATH",
                    "2 0123456789abcdef0123456789abcdef",
                    "3 short",
                ),
                "",
                "A key ID (1 to 255) and a key of 32 to 64 bytes.",
            )
            .since("2.4"),
            kw("active_key", int(1, 255), "the only key", "The key to sign with.")
                .fills(&Field(|h: &mut HmacConfig| &mut h.active_key))
                .since("2.4"),
            kw(
                "time_window",
                count(1, 300, "s"),
                "3 × advert_int, at least 5",
                "Maximum clock difference from the sender.",
            )
            .fills(&Field(|h: &mut HmacConfig| &mut h.time_window))
            .since("2.4"),
            kw(
                "anti_replay",
                special("time | monotonic", "monotonic", "never"),
                "time",
                "How replayed adverts are detected.",
            )
            .fills(&Field(|h: &mut HmacConfig| &mut h.anti_replay))
            .since("2.4"),
            kw(
                "mode",
                special("enforce | permissive | receive-only", "permissive", "lax"),
                "enforce",
                "Whether to sign adverts, and whether to require signatures.",
            )
            .fills(&Field(|h: &mut HmacConfig| &mut h.mode))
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
        doc: "Options after the address.",
        content: Content::Options(&[
            kw("min_ttl", int(0, 255), "", "Minimum TTL of the peer's adverts."),
            kw("max_ttl", int(0, 255), "", "Maximum TTL of the peer's adverts."),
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
        doc: "Addresses of either family. Each is announced as a host route.",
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
        doc: "Routes to install while MASTER.",
        content: ROUTE_LINES,
    },
    Block {
        id: B::VirtualRules,
        title: "virtual_rules",
        doc: "Policy rules to install while MASTER.",
        content: RULE_LINES,
    },
];
