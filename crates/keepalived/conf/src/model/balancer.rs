//! `virtual_server_group`, `virtual_server`, `real_server`, `SSL`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use findings::source::Span;
use netlink::ipvs::{Forwarding, Protocol, SchedulerFlags};
use serde::{Deserialize, Serialize};
use wire::Family;

use super::Secret;
use super::checker::Checker;
use super::command::Command;
use super::setting::{Name, NotCompared, Origins};

/// The default `persistence_timeout`.
pub const PERSISTENCE_DEFAULT: Duration = Duration::from_secs(360);

/// `SSL`: the client side of TLS checks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ssl {
    /// `password` of the key.
    pub password: Option<Secret>,
    /// `ca`: the CA certificate file.
    pub ca: Option<PathBuf>,
    /// The client certificate file.
    pub certificate: Option<PathBuf>,
    /// The private key file of the client certificate.
    pub key: Option<PathBuf>,
    /// `verify` (Standfast extension): whether checks verify server certificates, unless they override it; default: no.
    pub verify: Option<bool>,
}

/// `virtual_server_group`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VirtualServerGroup {
    pub name: Name,
    pub entries: Vec<GroupEntry>,
}

/// A line of a `virtual_server_group`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupEntry {
    /// `IP [PORT]`, or a range of addresses that differ in their last part.
    Addresses {
        first: IpAddr,
        /// Equals `first` for a single address.
        last: IpAddr,
        /// 0 is every port.
        port: u16,
    },
    /// `fwmark N [inet|inet6]`.
    FwMark {
        /// Never 0.
        mark: u32,
        /// `None` if it is not specified.
        family: Option<Family>,
    },
}

/// The traffic that a `virtual_server` matches.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Service {
    /// `IP [PORT]`; port 0 is every port (persistent services only).
    Address(SocketAddr),
    /// `fwmark N`
    FwMark(u32),
    /// `group NAME`: an existing group.
    Group(Name),
}

/// `virtual_server`, with every default resolved.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VirtualServer {
    pub service: Service,
    /// Derived from the address, the group, `ip_family` or the real servers.
    pub family: Family,
    /// `delay_loop`; default 60 s.
    pub delay_loop: Duration,
    /// `lb_algo`, one of [`netlink::ipvs::SCHEDULERS`]; default wlc.
    pub scheduler: Box<str>,
    /// `flag-1`, `flag-2`, `flag-3` and their names per scheduler.
    pub scheduler_flags: SchedulerFlags,
    /// `lb_kind`; default NAT. Default of the real servers.
    pub forwarding: Forwarding,
    /// `ops`: one-packet scheduling.
    pub one_packet: bool,
    pub persistence_engine: Option<String>,
    /// `persistence_timeout`, 1 s..=31 days.
    pub persistence_timeout: Option<Duration>,
    /// `persistence_granularity`: prefix length.
    pub persistence_granularity: Option<u8>,
    /// `protocol`; default UDP. Ignored for firewall marks.
    pub protocol: Protocol,
    /// `ha_suspend`: check only while the address is on this host.
    pub ha_suspend: bool,
    pub smtp_alert: bool,
    pub virtualhost: Option<Box<str>>,
    pub snmp_name: Option<Box<str>>,
    /// `alpha`: real servers start down.
    pub alpha: bool,
    /// `omega`: notifiers run at shutdown.
    pub omega: bool,
    /// `quorum`, at least 1; default 1. Capped at the total weight.
    pub quorum: u32,
    /// `hysteresis`, below `quorum`.
    pub hysteresis: u32,
    pub quorum_up: Option<Box<Command>>,
    pub quorum_down: Option<Box<Command>>,
    pub sorry_server: Option<Box<SorryServer>>,
    /// The real servers, with unique addresses.
    pub real_servers: Vec<RealServer>,
    /// Where the settings came from.
    #[serde(skip)]
    pub origins: Origins,
    /// The words after `virtual_server`.
    pub span: NotCompared<Span>,
}

impl VirtualServer {
    /// A virtual server with default settings.
    pub(crate) fn new(service: Service, span: Span) -> Self {
        Self {
            service,
            family: Family::V4,
            delay_loop: Duration::from_secs(60),
            scheduler: "wlc".into(),
            scheduler_flags: SchedulerFlags::empty(),
            forwarding: Forwarding::Nat,
            one_packet: false,
            persistence_engine: None,
            persistence_timeout: None,
            persistence_granularity: None,
            protocol: Protocol::Udp,
            ha_suspend: false,
            smtp_alert: false,
            virtualhost: None,
            snmp_name: None,
            alpha: false,
            omega: false,
            quorum: 1,
            hysteresis: 0,
            quorum_up: None,
            quorum_down: None,
            sorry_server: None,
            real_servers: Vec::new(),
            origins: Origins::default(),
            span: NotCompared(span),
        }
    }
}

/// `sorry_server`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SorryServer {
    pub address: SocketAddr,
    /// `sorry_server_inhibit`: while unused, it stays in the table with weight 0.
    pub inhibit: bool,
    /// `sorry_server_lvs_method`; default: the virtual server's.
    pub forwarding: Forwarding,
}

/// `real_server`, with every default resolved.
///
/// Rarely used data is boxed, because there may be tens of thousands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RealServer {
    pub host: Host,
    /// The service's port unless forwarding is NAT. 0: every port, or the port of an SRV record.
    pub port: u16,
    /// `weight`, 0..=2³¹−1, set here or in the virtual server. `None`: the weight of the SRV record, or 1.
    pub weight: Option<u32>,
    /// Set if its blocks name ports that differ from `port`.
    pub other_ports: Option<Box<OtherPorts>>,
    /// `lvs_method`.
    pub forwarding: Forwarding,
    /// `uthreshold`: the server gets no new connections above this count; 0: none.
    pub upper_threshold: u32,
    /// `lthreshold`: the server gets connections again below this count; 0: none.
    pub lower_threshold: u32,
    pub inhibit_on_failure: bool,
    pub notify_up: Option<Box<Command>>,
    pub notify_down: Option<Box<Command>>,
    pub alpha: bool,
    /// On by default.
    pub smtp_alert: bool,
    pub virtualhost: Option<Box<str>>,
    pub snmp_name: Option<Box<str>>,
    pub checkers: Box<[Checker]>,
    /// The words after `real_server`.
    pub span: NotCompared<Span>,
}

/// Configured ports of a real server that clients cannot be sent to without NAT.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OtherPorts {
    /// The ports in its blocks, except the one that clients use.
    pub written: Box<[u16]>,
    /// The weights of its blocks after the first.
    pub weights: Box<[u32]>,
}

impl RealServer {
    /// See [`OtherPorts::written`].
    #[must_use]
    pub fn written_ports(&self) -> &[u16] {
        self.other_ports.as_ref().map_or(&[], |it| &it.written)
    }

    /// See [`OtherPorts::weights`].
    #[must_use]
    pub fn other_weights(&self) -> &[u32] {
        self.other_ports.as_ref().map_or(&[], |it| &it.weights)
    }

    /// A real server with default settings.
    pub(crate) fn template() -> Self {
        Self {
            host: Host::Address(Ipv4Addr::UNSPECIFIED.into()),
            port: 0,
            weight: None,
            other_ports: None,
            forwarding: Forwarding::Nat,
            upper_threshold: 0,
            lower_threshold: 0,
            inhibit_on_failure: false,
            notify_up: None,
            notify_down: None,
            alpha: false,
            smtp_alert: true,
            virtualhost: None,
            snmp_name: None,
            checkers: Box::default(),
            span: NotCompared(Span::NOWHERE),
        }
    }

    /// The socket address, unless the host is a DNS name.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        match self.host {
            Host::Address(ip) => Some(SocketAddr::new(ip, self.port)),
            Host::Name(_) => None,
        }
    }
}

/// The host of a `real_server`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Host {
    Address(IpAddr),
    /// A DNS name (Standfast extension): each of its addresses is a server. A name that starts with an underscore is
    /// resolved through SRV records.
    Name(Box<str>),
}

impl Host {
    /// The address family, unless the host is a DNS name.
    #[must_use]
    pub fn family(&self) -> Option<Family> {
        match self {
            Self::Address(ip) => Some(Family::of(ip)),
            Self::Name(_) => None,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}
