//! Names of routing tables, protocols, scopes and the like.

use std::path::Path;

/// Kinds of symbolic names for numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NameKind {
    /// Routing tables (`rt_tables`).
    Table,
    /// Routing protocols (`rt_protos`).
    Protocol,
    /// Scopes (`rt_scopes`).
    Scope,
    /// Types of service (`rt_dsfield`).
    TypeOfService,
    /// Realms (`rt_realms`).
    Realm,
    /// Groups of interfaces (`group`).
    Group,
    /// IP protocols (`/etc/protocols`).
    IpProtocol,
}

impl NameKind {
    /// The name shown to users.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Table => "routing table",
            Self::Protocol => "routing protocol",
            Self::Scope => "scope",
            Self::TypeOfService => "type of service",
            Self::Realm => "realm",
            Self::Group => "interface group",
            Self::IpProtocol => "IP protocol",
        }
    }
}

/// Looks up names that are defined on the host (`/etc/iproute2/rt_tables` and similar files). They take precedence over
/// the built-in names.
pub trait NameTables {
    /// Sets the configured directories of these files: `iproute_usr_dir`, `iproute_etc_dir`.
    fn set_directories(&self, _usr: Option<&Path>, _etc: Option<&Path>) {}

    fn lookup(&self, kind: NameKind, name: &str) -> Option<u32>;
}

/// Has no host-specific names, so only the built-in ones resolve.
#[derive(Clone, Copy, Debug, Default)]
pub struct BuiltinNames;

impl NameTables for BuiltinNames {
    fn lookup(&self, _: NameKind, _: &str) -> Option<u32> {
        None
    }
}

/// Looks up a standard name, which needs no entry in the host's files.
pub(super) fn builtin(kind: NameKind, name: &str) -> Option<u32> {
    let known: &[(&str, u32)] = match kind {
        NameKind::Table => &[("unspec", 0), ("default", 253), ("main", 254), ("local", 255)],
        NameKind::Protocol => &[
            ("unspec", 0),
            ("redirect", 1),
            ("kernel", 2),
            ("boot", 3),
            ("static", 4),
            ("gated", 8),
            ("ra", 9),
            ("mrt", 10),
            ("zebra", 11),
            ("bird", 12),
            ("dnrouted", 13),
            ("xorp", 14),
            ("ntk", 15),
            ("dhcp", 16),
            ("mrouted", 17),
            ("keepalived", 18),
            ("babel", 42),
            ("openr", 99),
            ("bgp", 186),
            ("isis", 187),
            ("ospf", 188),
            ("rip", 189),
            ("eigrp", 192),
        ],
        NameKind::Scope => &[
            ("global", 0),
            ("universe", 0),
            ("site", 200),
            ("link", 253),
            ("host", 254),
            ("nowhere", 255),
        ],
        NameKind::TypeOfService => &[],
        NameKind::Realm => &[("unknown", 0)],
        NameKind::Group => &[("default", 0)],
        NameKind::IpProtocol => &[
            ("icmp", 1),
            ("igmp", 2),
            ("tcp", 6),
            ("udp", 17),
            ("gre", 47),
            ("esp", 50),
            ("ah", 51),
            ("ipv6-icmp", 58),
            ("icmpv6", 58),
            ("ospf", 89),
            ("vrrp", 112),
            ("sctp", 132),
        ],
    };
    known.iter().find(|(known, _)| name.eq_ignore_ascii_case(known)).map(|(_, number)| *number)
}
