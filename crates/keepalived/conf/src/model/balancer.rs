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

/// `persistence_timeout` where nothing says how long.
pub const PERSISTENCE_DEFAULT: Duration = Duration::from_secs(360);

/// `SSL`: the client side of TLS checks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ssl {
    /// `password` of the key.
    pub password: Option<Secret>,
    /// `ca`: file of certificate authorities.
    pub ca: Option<PathBuf>,
    /// `certificate`: file of our own.
    pub certificate: Option<PathBuf>,
    /// `key`: file of its key.
    pub key: Option<PathBuf>,
    /// `verify`, beyond Keepalived: whether certificates of servers are verified where a check does
    /// not say; default: no.
    pub verify: Option<bool>,
}

/// `virtual_server_group`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VirtualServerGroup {
    /// Its name.
    pub name: Name,
    /// Its lines.
    pub entries: Vec<GroupEntry>,
}

/// A line of a `virtual_server_group`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupEntry {
    /// `IP [PORT]`, or a range of addresses that differ in their last part.
    Addresses {
        /// The first.
        first: IpAddr,
        /// The last; the same for a single address.
        last: IpAddr,
        /// The port; 0 is every port.
        port: u16,
    },
    /// `fwmark N [inet|inet6]`.
    FwMark {
        /// The mark, not 0.
        mark: u32,
        /// Its family, if written.
        family: Option<Family>,
    },
}

/// What a `virtual_server` serves.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Service {
    /// `IP [PORT]`; port 0 is every port (persistent services only).
    Address(SocketAddr),
    /// `fwmark N`
    FwMark(u32),
    /// `group NAME`: a group that exists.
    Group(Name),
}

/// `virtual_server`, with every default resolved.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VirtualServer {
    /// What it serves.
    pub service: Service,
    /// Its family: by address, group, `ip_family` or real servers.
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
    /// `persistence_engine`.
    pub persistence_engine: Option<String>,
    /// `persistence_timeout`, 1 s..=31 days.
    pub persistence_timeout: Option<Duration>,
    /// `persistence_granularity`: prefix length.
    pub persistence_granularity: Option<u8>,
    /// `protocol`; default UDP. Without meaning for firewall marks.
    pub protocol: Protocol,
    /// `ha_suspend`: check only while the address is on this host.
    pub ha_suspend: bool,
    /// `smtp_alert`.
    pub smtp_alert: bool,
    /// `virtualhost`.
    pub virtualhost: Option<Box<str>>,
    /// `snmp_name`.
    pub snmp_name: Option<Box<str>>,
    /// `alpha`: real servers start down.
    pub alpha: bool,
    /// `omega`: notifiers run at shutdown.
    pub omega: bool,
    /// `quorum`, at least 1; default 1. Reduced to the total weight where it is above.
    pub quorum: u32,
    /// `hysteresis`, below `quorum`.
    pub hysteresis: u32,
    /// `quorum_up`.
    pub quorum_up: Option<Box<Command>>,
    /// `quorum_down`.
    pub quorum_down: Option<Box<Command>>,
    /// `sorry_server`.
    pub sorry_server: Option<Box<SorryServer>>,
    /// `real_server`s, addresses unique.
    pub real_servers: Vec<RealServer>,
    /// Where the settings came from.
    #[serde(skip)]
    pub origins: Origins,
    /// The words after `virtual_server`.
    pub span: NotCompared<Span>,
}

impl VirtualServer {
    /// A virtual server that says nothing yet.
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
    /// Where.
    pub address: SocketAddr,
    /// `sorry_server_inhibit`: while it does not answer it stays in the table, with weight 0.
    pub inhibit: bool,
    /// `sorry_server_lvs_method`; default: the virtual server's.
    pub forwarding: Forwarding,
}

/// `real_server`, with every default resolved.
///
/// There are tens of thousands of them: what is rare is boxed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RealServer {
    /// Its address, or its name.
    pub host: Host,
    /// Its port: the service's unless forwarding is NAT. 0: every port, or by an SRV record.
    pub port: u16,
    /// `weight`, 0..=2³¹−1, here or in the virtual server. `None`: what an SRV record says, or 1.
    pub weight: Option<u32>,
    /// What its blocks say of other ports, if anything.
    pub other_ports: Option<Box<OtherPorts>>,
    /// `lvs_method`.
    pub forwarding: Forwarding,
    /// `uthreshold`: connections above which it gets no more; 0: none.
    pub upper_threshold: u32,
    /// `lthreshold`: connections below which it gets some again; 0: none.
    pub lower_threshold: u32,
    /// `inhibit_on_failure`.
    pub inhibit_on_failure: bool,
    /// `notify_up`.
    pub notify_up: Option<Box<Command>>,
    /// `notify_down`.
    pub notify_down: Option<Box<Command>>,
    /// `alpha`.
    pub alpha: bool,
    /// `smtp_alert`: on unless anything says otherwise.
    pub smtp_alert: bool,
    /// `virtualhost`.
    pub virtualhost: Option<Box<str>>,
    /// `snmp_name`.
    pub snmp_name: Option<Box<str>>,
    /// Its checkers.
    pub checkers: Box<[Checker]>,
    /// The words after `real_server`.
    pub span: NotCompared<Span>,
}

/// The ports of a real server that only NAT could tell apart, and send clients to.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OtherPorts {
    /// Those that its blocks name, but for the one that clients come to.
    pub written: Box<[u16]>,
    /// The weights of its blocks behind the first.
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
    pub fn further_weights(&self) -> &[u32] {
        self.other_ports.as_ref().map_or(&[], |it| &it.weights)
    }

    /// What the real servers of a virtual server begin as, before it says anything.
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

    /// Where it is, unless it goes by a name.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        match self.host {
            Host::Address(ip) => Some(SocketAddr::new(ip, self.port)),
            Host::Name(_) => None,
        }
    }
}

/// What a `real_server` goes by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Host {
    /// An address.
    Address(IpAddr),
    /// A DNS name, beyond Keepalived: each address that it has is a server. A name that begins with
    /// an underscore is asked for its SRV records.
    Name(Box<str>),
}

impl Host {
    /// Its family, unless it is a name.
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
