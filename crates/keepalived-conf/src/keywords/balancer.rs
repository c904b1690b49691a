//! `SSL`, `virtual_server_group`, `virtual_server`, `real_server`.

use super::BlockId as B;
use super::Role::{Balancer, Mail, Snmp};
use super::Value::{Bool, Command, Flag, Path};
use super::{
    Block, Content, I32, Keyword, LONG, Place, TEXT, U32, U32_MICROS, Value, Zero, count, int,
    seconds, special,
};
use crate::checker::CheckSettings;
use crate::model::balancer::{RealServer, Ssl, VirtualServer};

const fn kw(name: &'static str, value: Value, default: &'static str, doc: &'static str) -> Keyword {
    Keyword::new(name, value, default, Balancer, doc)
}

const METHOD: Value = special(
    "NAT | DR | TUN [type ipip | gue port N | gre] [nocsum | csum | remcsum]",
    "TUN type gue port 6080",
    "FNAT",
);
const ALGORITHM: Value = special(
    "rr | wrr | lc | wlc | lblc | sh | mh | dh | fo | ovf | lblcr | sed | nq | twos",
    "wrr",
    "round-robin",
);
const ENDPOINT: Value = special("IP [PORT]", "192.0.2.9 80", "192.0.2.999 80");
const DELAY: Value = seconds(0, LONG);
/// A delay that may not be zero.
const PERIOD: Value = super::micros(1, LONG * 1_000_000);
const RETRIES: Value = int(1, U32);

/// What a virtual server sets for its real servers, a real server for its checkers.
const INHERITED: &[Keyword] = &[
    kw("delay_loop", PERIOD, "60", "From the end of one check to the start of the next.")
        .fills(&Place(|check: &mut CheckSettings| &mut check.delay_loop)),
    kw("retry", RETRIES, "by checker", "Failures that are forgiven.")
        .zero(Zero::Ignored)
        .fills(&Place(|check: &mut CheckSettings| &mut check.retry)),
    kw("delay_before_retry", DELAY, "by checker", "How long to wait before trying again.")
        .fills(&Place(|check: &mut CheckSettings| &mut check.delay_before_retry)),
    kw("warmup", DELAY, "delay_loop", "The first check is at a random time up to this.")
        .fills(&Place(|check: &mut CheckSettings| &mut check.warmup)),
    kw("connect_timeout", super::micros(1, U32_MICROS), "5", "How long a connection may take.")
        .fills(&Place(|check: &mut CheckSettings| &mut check.connect_timeout)),
    kw("virtualhost", TEXT, "", "Host header of web checks.")
        .fills(&Place(|check: &mut CheckSettings| &mut check.virtualhost))
        .lenient(),
];

const SMTP_ALERT: Keyword =
    Keyword::new("smtp_alert", Bool, "smtp_alert_checker", Mail, "Mail at every change.");
const SNMP_NAME: Keyword = Keyword::new("snmp_name", TEXT, "", Snmp, "Its name in SNMP.").lenient();

const SERVICE: &[Keyword] = &[
    kw("ip_family", special("inet | inet6", "inet", "ipx"), "", "Family of a service by mark."),
    kw("lb_algo", ALGORITHM, "wlc", "How real servers are chosen.").also(&["lvs_sched"]),
    kw("lb_kind", METHOD, "NAT", "How packets reach real servers.").also(&["lvs_method"]),
    kw("hashed", Flag, "", "Nothing.").ignored("it never did anything"),
    kw("nat_mask", TEXT, "", "A mask for NAT in Linux 2.2.").obsolete("leave it out"),
    kw("flag-1", Flag, "", "First flag of the scheduler."),
    kw("flag-2", Flag, "", "Second flag of the scheduler."),
    kw("flag-3", Flag, "", "Third flag of the scheduler."),
    kw("sh-fallback", Flag, "", "sh: choose another server if the chosen one has weight 0."),
    kw("sh-port", Flag, "", "sh: the port counts too."),
    kw("mh-fallback", Flag, "", "mh: choose another server if the chosen one has weight 0."),
    kw("mh-port", Flag, "", "mh: the port counts too."),
    kw("ops", Flag, "", "Choose anew for every packet (UDP).")
        .fills(&Place(|service: &mut VirtualServer| &mut service.one_packet)),
    kw("persistence_engine", TEXT, "", "What makes a client the same, such as sip.")
        .fills(&Place(|service: &mut VirtualServer| &mut service.persistence_engine)),
    kw(
        "persistence_timeout",
        count(1, 31 * 24 * 3600, "s"),
        "none; alone: 360",
        "How long a client stays with a server, up to 31 days.",
    )
    .exact()
    .zero(Zero::Ignored)
    .fills(&Place(|service: &mut VirtualServer| &mut service.persistence_timeout))
    .alone("360"),
    kw(
        "persistence_granularity",
        special("MASK | PREFIX", "255.255.255.0", "255.0.255.0"),
        "a client",
        "Clients of one network stay together.",
    ),
    kw("protocol", special("TCP | UDP | SCTP", "TCP", "ICMP"), "UDP", "Transport."),
    kw("ha_suspend", Flag, "", "Check only while the address is on this node.")
        .fills(&Place(|service: &mut VirtualServer| &mut service.ha_suspend)),
    kw("alpha", Flag, "", "Real servers start down.")
        .fills(&Place(|check: &mut CheckSettings| &mut check.alpha)),
    kw("omega", Flag, "", "Run notifiers at stop.")
        .fills(&Place(|service: &mut VirtualServer| &mut service.omega)),
    kw("quorum", int(1, U32), "1", "Least weight of the servers that are up.")
        .zero(Zero::One)
        .fills(&Place(|service: &mut VirtualServer| &mut service.quorum)),
    kw("hysteresis", int(0, U32), "0", "Margin round the quorum; below it.")
        .fills(&Place(|service: &mut VirtualServer| &mut service.hysteresis)),
    kw("quorum_up", Command, "", "Run on gaining the quorum.")
        .fills(&Place(|service: &mut VirtualServer| &mut service.quorum_up)),
    kw("quorum_down", Command, "", "Run on losing the quorum.")
        .fills(&Place(|service: &mut VirtualServer| &mut service.quorum_down)),
    kw("weight", int(1, I32), "1", "Default weight of real servers.")
        .fills(&Place(|server: &mut RealServer| &mut server.weight)),
    kw("inhibit_on_failure", Flag, "", "A server that is down gets weight 0, and stays.")
        .fills(&Place(|server: &mut RealServer| &mut server.inhibit_on_failure)),
    kw("sorry_server", ENDPOINT, "", "Serves while the quorum is lost."),
    kw("sorry_server_inhibit", Flag, "", "While it does not serve it stays, with weight 0."),
    kw("sorry_server_lvs_method", METHOD, "lb_kind", "How packets reach it.").lenient(),
    kw(
        "real_server",
        special("IP | NAME [PORT] { … }", "192.0.2.9 80", "192.0.2.999 80"),
        "",
        "A server.",
    ),
];

const SERVER: &[Keyword] = &[
    kw("weight", int(0, I32), "the service's", "Its share."),
    kw("lvs_method", METHOD, "lb_kind", "How packets reach it.")
        .fills(&Place(|server: &mut RealServer| &mut server.forwarding)),
    kw("uthreshold", int(0, U32), "0: none", "Connections above which it gets no more.")
        .fills(&Place(|server: &mut RealServer| &mut server.upper_threshold)),
    kw("lthreshold", int(0, U32), "0: none", "Connections below which it gets some again.")
        .fills(&Place(|server: &mut RealServer| &mut server.lower_threshold)),
    kw("inhibit_on_failure", Bool, "the service's", "It gets weight 0 when down, and stays.")
        .fills(&Place(|server: &mut RealServer| &mut server.inhibit_on_failure)),
    kw("notify_up", Command, "", "Run when it comes up.")
        .fills(&Place(|server: &mut RealServer| &mut server.notify_up)),
    kw("notify_down", Command, "", "Run when it goes down.")
        .fills(&Place(|server: &mut RealServer| &mut server.notify_down)),
    kw("alpha", Bool, "the service's", "It starts down.")
        .fills(&Place(|check: &mut CheckSettings| &mut check.alpha)),
];

pub(super) const BLOCKS: &[Block] = &[
    Block {
        id: B::Ssl,
        title: "SSL",
        doc: "The client side of TLS checks.",
        content: Content::Keywords(&[&[
            kw("password", TEXT, "", "Password of the key.")
                .fills(&Place(|ssl: &mut Ssl| &mut ssl.password))
                .lenient(),
            kw("ca", Path, "", "File of certificate authorities, for `verify`.")
                .fills(&Place(|ssl: &mut Ssl| &mut ssl.ca))
                .lenient(),
            kw("certificate", Path, "", "File of our certificate.")
                .fills(&Place(|ssl: &mut Ssl| &mut ssl.certificate))
                .lenient(),
            kw("key", Path, "", "File of its key.")
                .fills(&Place(|ssl: &mut Ssl| &mut ssl.key))
                .lenient(),
            kw("verify", Bool, "off", "SSL_GET verifies certificates.")
                .fills(&Place(|ssl: &mut Ssl| &mut ssl.verify))
                .ours(),
        ]]),
    },
    Block {
        id: B::VirtualServerGroup,
        title: "virtual_server_group",
        doc: "Addresses, ranges of them, and marks.",
        content: Content::Lines {
            grammar: "IP [PORT] | IP-LAST [PORT] | IP-IP [PORT] | IP/PREFIX [PORT] | fwmark N [inet | inet6]",
            options: None,
            good: "192.0.2.10-20 80",
            bad: "192.0.2.20-10 80",
        },
    },
    Block {
        id: B::VirtualServer,
        title: "virtual_server",
        doc: "A balanced service.",
        content: Content::Keywords(&[
            SERVICE,
            INHERITED,
            &[
                SMTP_ALERT.fills(&Place(|service: &mut VirtualServer| &mut service.smtp_alert)),
                SNMP_NAME.fills(&Place(|service: &mut VirtualServer| &mut service.snmp_name)),
            ],
        ]),
    },
    Block {
        id: B::RealServer,
        title: "real_server",
        doc: "A server of a service, and how it is checked.",
        content: Content::Keywords(&[
            SERVER,
            crate::checker::CHECKS,
            INHERITED,
            &[
                SMTP_ALERT.fills(&Place(|server: &mut RealServer| &mut server.smtp_alert)),
                SNMP_NAME.fills(&Place(|server: &mut RealServer| &mut server.snmp_name)),
            ],
        ]),
    },
];
