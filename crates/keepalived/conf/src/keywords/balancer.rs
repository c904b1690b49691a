//! `SSL`, `virtual_server_group`, `virtual_server`, `real_server`.

use super::BlockId as B;
use super::Role::{Balancer, Mail, Snmp};
use super::Value::{Bool, Command, Flag, Path};
use super::{
    Block, Content, Field, I32, Keyword, LONG, TEXT, U32, U32_MICROS, Value, Zero, count, int,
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

/// Settings that real servers inherit from their virtual server, and checks from their real server.
const INHERITED: &[Keyword] = &[
    kw("delay_loop", PERIOD, "60", "Time from the end of one check to the start of the next.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.delay_loop)),
    kw("retry", RETRIES, "depends on the check", "Retries before the check counts as failed.")
        .zero(Zero::Ignored)
        .fills(&Field(|check: &mut CheckSettings| &mut check.retry)),
    kw("delay_before_retry", DELAY, "depends on the check", "Delay before a retry.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.delay_before_retry)),
    kw("warmup", DELAY, "delay_loop", "Maximum random delay before the first check.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.warmup)),
    kw("connect_timeout", super::micros(1, U32_MICROS), "5", "Connection timeout.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.connect_timeout)),
    kw("virtualhost", TEXT, "", "Host header of HTTP checks.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.virtualhost))
        .lenient(),
];

const SMTP_ALERT: Keyword = Keyword::new(
    "smtp_alert",
    Bool,
    "smtp_alert_checker",
    Mail,
    "Send mail on every state change.",
);
const SNMP_NAME: Keyword = Keyword::new("snmp_name", TEXT, "", Snmp, "Name in SNMP.").lenient();

const SERVICE: &[Keyword] = &[
    kw(
        "ip_family",
        special("inet | inet6", "inet", "ipx"),
        "",
        "Address family of a firewall-mark service.",
    ),
    kw("lb_algo", ALGORITHM, "wlc", "Scheduling algorithm.").also(&["lvs_sched"]),
    kw("lb_kind", METHOD, "NAT", "Forwarding method.").also(&["lvs_method"]),
    kw("hashed", Flag, "", "Nothing.").ignored("it has never had an effect"),
    kw("nat_mask", TEXT, "", "NAT mask for Linux 2.2.").obsolete("remove it"),
    kw("flag-1", Flag, "", "First flag of the scheduler."),
    kw("flag-2", Flag, "", "Second flag of the scheduler."),
    kw("flag-3", Flag, "", "Third flag of the scheduler."),
    kw("sh-fallback", Flag, "", "sh: choose another server if the chosen one has weight 0."),
    kw("sh-port", Flag, "", "sh: include the source port in the hash."),
    kw("mh-fallback", Flag, "", "mh: choose another server if the chosen one has weight 0."),
    kw("mh-port", Flag, "", "mh: include the source port in the hash."),
    kw("ops", Flag, "", "One-packet scheduling: choose a server for every UDP packet.")
        .fills(&Field(|service: &mut VirtualServer| &mut service.one_packet)),
    kw("persistence_engine", TEXT, "", "Persistence engine, such as sip.")
        .fills(&Field(|service: &mut VirtualServer| &mut service.persistence_engine)),
    kw(
        "persistence_timeout",
        count(1, 31 * 24 * 3600, "s"),
        "none; 360 without a value",
        "How long a client stays with a server, up to 31 days.",
    )
    .exact()
    .zero(Zero::Ignored)
    .fills(&Field(|service: &mut VirtualServer| &mut service.persistence_timeout))
    .alone("360"),
    kw(
        "persistence_granularity",
        special("MASK | PREFIX", "255.255.255.0", "255.0.255.0"),
        "one client address",
        "Netmask: clients in the same network go to the same server.",
    ),
    kw("protocol", special("TCP | UDP | SCTP", "TCP", "ICMP"), "UDP", "Transport."),
    kw("ha_suspend", Flag, "", "Check only while the address is on this node.")
        .fills(&Field(|service: &mut VirtualServer| &mut service.ha_suspend)),
    kw("alpha", Flag, "", "Real servers start down.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.alpha)),
    kw("omega", Flag, "", "Run notify scripts on shutdown.")
        .fills(&Field(|service: &mut VirtualServer| &mut service.omega)),
    kw("quorum", int(1, U32), "1", "Minimum total weight of the servers that are up.")
        .zero(Zero::One)
        .fills(&Field(|service: &mut VirtualServer| &mut service.quorum)),
    kw("hysteresis", int(0, U32), "0", "Margin around the quorum; must be less than the quorum.")
        .fills(&Field(|service: &mut VirtualServer| &mut service.hysteresis)),
    kw("quorum_up", Command, "", "Script to run when the quorum is gained.")
        .fills(&Field(|service: &mut VirtualServer| &mut service.quorum_up)),
    kw("quorum_down", Command, "", "Script to run when the quorum is lost.")
        .fills(&Field(|service: &mut VirtualServer| &mut service.quorum_down)),
    kw("weight", int(1, I32), "1", "Default weight of real servers.")
        .fills(&Field(|server: &mut RealServer| &mut server.weight)),
    kw(
        "inhibit_on_failure",
        Flag,
        "",
        "Set the weight of a failed server to 0 instead of removing it.",
    )
    .fills(&Field(|server: &mut RealServer| &mut server.inhibit_on_failure)),
    kw("sorry_server", ENDPOINT, "", "Fallback server that is used while the quorum is lost."),
    kw(
        "sorry_server_inhibit",
        Flag,
        "",
        "Keep the unused sorry server in the service, with weight 0.",
    ),
    kw("sorry_server_lvs_method", METHOD, "lb_kind", "Forwarding method for this server.")
        .lenient(),
    kw(
        "real_server",
        special("IP | NAME [PORT] { … }", "192.0.2.9 80", "192.0.2.999 80"),
        "",
        "A real server.",
    ),
];

const SERVER: &[Keyword] = &[
    kw("weight", int(0, I32), "the service's", "Weight of the server."),
    kw("lvs_method", METHOD, "lb_kind", "Forwarding method for this server.")
        .fills(&Field(|server: &mut RealServer| &mut server.forwarding)),
    kw(
        "uthreshold",
        int(0, U32),
        "0: none",
        "Connection count above which the server gets no new connections.",
    )
    .fills(&Field(|server: &mut RealServer| &mut server.upper_threshold)),
    kw(
        "lthreshold",
        int(0, U32),
        "0: none",
        "Connection count below which the server gets new connections again.",
    )
    .fills(&Field(|server: &mut RealServer| &mut server.lower_threshold)),
    kw(
        "inhibit_on_failure",
        Bool,
        "the service's",
        "Set the weight to 0 on failure instead of removing the server.",
    )
    .fills(&Field(|server: &mut RealServer| &mut server.inhibit_on_failure)),
    kw("notify_up", Command, "", "Script to run when the server comes up.")
        .fills(&Field(|server: &mut RealServer| &mut server.notify_up)),
    kw("notify_down", Command, "", "Script to run when the server goes down.")
        .fills(&Field(|server: &mut RealServer| &mut server.notify_down)),
    kw("alpha", Bool, "the service's", "The server starts down.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.alpha)),
];

pub(super) const BLOCKS: &[Block] = &[
    Block {
        id: B::Ssl,
        title: "SSL",
        doc: "Client settings of TLS checks.",
        content: Content::Keywords(&[&[
            kw("password", TEXT, "", "Password of the private key.")
                .fills(&Field(|ssl: &mut Ssl| &mut ssl.password))
                .lenient(),
            kw("ca", Path, "", "CA certificate file, for `verify`.")
                .fills(&Field(|ssl: &mut Ssl| &mut ssl.ca))
                .lenient(),
            kw("certificate", Path, "", "Client certificate file.")
                .fills(&Field(|ssl: &mut Ssl| &mut ssl.certificate))
                .lenient(),
            kw("key", Path, "", "Private key file of the client certificate.")
                .fills(&Field(|ssl: &mut Ssl| &mut ssl.key))
                .lenient(),
            kw("verify", Bool, "off", "SSL_GET verifies certificates.")
                .fills(&Field(|ssl: &mut Ssl| &mut ssl.verify))
                .ours(),
        ]]),
    },
    Block {
        id: B::VirtualServerGroup,
        title: "virtual_server_group",
        doc: "Addresses, address ranges and firewall marks.",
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
        doc: "A load-balanced service.",
        content: Content::Keywords(&[
            SERVICE,
            INHERITED,
            &[
                SMTP_ALERT.fills(&Field(|service: &mut VirtualServer| &mut service.smtp_alert)),
                SNMP_NAME.fills(&Field(|service: &mut VirtualServer| &mut service.snmp_name)),
            ],
        ]),
    },
    Block {
        id: B::RealServer,
        title: "real_server",
        doc: "A server of a service, and its health checks.",
        content: Content::Keywords(&[
            SERVER,
            crate::checker::CHECKS,
            INHERITED,
            &[
                SMTP_ALERT.fills(&Field(|server: &mut RealServer| &mut server.smtp_alert)),
                SNMP_NAME.fills(&Field(|server: &mut RealServer| &mut server.snmp_name)),
            ],
        ]),
    },
];
