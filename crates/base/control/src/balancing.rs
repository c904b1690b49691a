//! The state of the balancer role for clients: virtual servers, their real servers, checks and
//! operators' overrides.
//!
//! Names are Keepalived's: a virtual server is `[198.51.100.1]:tcp:80`, `FWM 3` or
//! `[GROUP]:tcp:80`, a real server `[10.0.0.2]:tcp:80`. [`VirtualServer::matches_name`] and
//! [`RealServer::matches_name`] accept other notations.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::snapshot::Node;
use crate::{Record, Timestamp};

mod names;

pub use names::{ALL, ServerPattern};

/// The state of the balancer role.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Balancing {
    /// [`crate::SCHEMA`] of the role that made it.
    pub schema: u32,
    /// When this snapshot was taken.
    pub time: Timestamp,
    pub node: Node,
    /// IPVS in this kernel.
    pub ipvs: Ipvs,
    /// Virtual servers, in the order of the configuration.
    pub virtual_servers: Vec<VirtualServer>,
    /// Problems with the configuration or the system, in sentences.
    pub notices: Vec<String>,
}

/// The state of IPVS.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ipvs {
    /// Whether the kernel supports it and we may use it.
    pub available: bool,
    /// When `available` last changed.
    pub since: Timestamp,
    /// Why IPVS is unavailable; `None` when it is available.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// How to fix the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// Seconds until the next automatic attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_in: Option<f64>,
    /// Number of reverted changes that others made to our services.
    pub repaired: u64,
    /// The requests that the kernel refused, in sentences. After 16, a final entry counts the rest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
    /// The synchronisation daemons that this role runs while IPVS is available (`lvs_sync_daemon` without an instance).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sync_daemons: Vec<String>,
}

/// The health of a virtual server, a real server or a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Health {
    /// No result yet; treated as `alpha` defines.
    #[default]
    Unknown,
    Up,
    Down,
}

impl Health {
    /// The name in logs and FIFO lines.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "UNKNOWN",
            Self::Up => "UP",
            Self::Down => "DOWN",
        }
    }
}

impl std::fmt::Display for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// A `virtual_server` block.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VirtualServer {
    /// Its name in logs and FIFO lines: `[198.51.100.1]:tcp:80`, `FWM 3`, `[GROUP]:tcp:80`.
    /// Unlike there, a mark for IPv6 is `FWM 3 IPv6`.
    pub name: String,
    /// `tcp`, `udp`, `sctp`; empty for a firewall mark.
    pub protocol: String,
    /// Its kernel services: one, or several for a group.
    pub services: Vec<Service>,
    /// Whether it has its quorum.
    pub state: Health,
    /// When the state last changed.
    pub since: Timestamp,
    /// The reason for the last change, in one sentence; empty initially.
    pub cause: String,
    /// Total weight of the real servers that are up.
    pub weight: u64,
    /// The required weight (`quorum`).
    pub quorum: u32,
    /// `hysteresis`.
    pub hysteresis: u32,
    /// The server that is used without a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sorry_server: Option<SorryServer>,
    /// Whether its checks are suspended because its address is not on this host (`ha_suspend`).
    pub suspended: bool,
    /// Settings that the dump files print.
    pub settings: Settings,
    /// Its real servers, in configuration order; those of one DNS name together.
    pub real_servers: Vec<RealServer>,
    /// The last notable events of this virtual server and its real servers, oldest first.
    pub history: Vec<Record>,
}

/// A service of the kernel's table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// As `ipvsadm` prints it: `TCP 198.51.100.1:80`, `FWM 3`.
    pub text: String,
    /// Whether we have added it to the kernel.
    pub set: bool,
    /// Its counters; zero while it is not in the kernel.
    pub counters: Counters,
}

/// Counters of a service or a destination, from the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Connections scheduled.
    pub connections: u64,
    /// Packets from clients.
    pub packets_in: u64,
    /// Packets to clients (NAT only).
    pub packets_out: u64,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients (NAT only).
    pub bytes_out: u64,
    /// Connections scheduled per second. This and the next four rates are the kernel's estimates.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub connection_rate: u64,
    /// Packets from clients per second.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub packet_rate_in: u64,
    /// Packets to clients per second.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub packet_rate_out: u64,
    /// Bytes from clients per second.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub byte_rate_in: u64,
    /// Bytes to clients per second.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub byte_rate_out: u64,
}

/// Zero rates are not serialized, because tens of thousands of servers may be idle.
fn is_zero(rate: &u64) -> bool {
    *rate == 0
}

impl std::ops::AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        self.connections += other.connections;
        self.packets_in += other.packets_in;
        self.packets_out += other.packets_out;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.connection_rate += other.connection_rate;
        self.packet_rate_in += other.packet_rate_in;
        self.packet_rate_out += other.packet_rate_out;
        self.byte_rate_in += other.byte_rate_in;
        self.byte_rate_out += other.byte_rate_out;
    }
}

/// `sorry_server`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SorryServer {
    /// Its address: `[10.0.0.9]:tcp:80`.
    pub name: String,
    /// Whether it is in use.
    pub active: bool,
    /// `sorry_server_inhibit`.
    pub inhibit: bool,
    /// Its connections in the kernel.
    pub connections: Connections,
}

/// Connection counts of a destination in the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    /// Established connections.
    pub active: u64,
    /// Other connections that the kernel remembers (closing, UDP).
    pub inactive: u64,
    /// Persistence templates.
    pub persistent: u64,
}

/// An operator's override for a real server.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "order")]
pub enum Override {
    /// Replaces the configured weight.
    Weight { weight: u32 },
    /// No new connections; removed when the open ones have ended, or at the deadline.
    Drain {
        /// Seconds until it is removed in any case; `None`: no deadline.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deadline_in: Option<f64>,
        /// Whether the connections have ended, or the deadline has passed.
        #[serde(default)]
        finished: bool,
    },
    /// Removed immediately.
    Disable,
}

/// The weight of a real server and its components.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Weight {
    /// The configured weight (or the SRV record's).
    pub configured: u32,
    /// The checks' adjustment (`misc_dynamic`, `FILE_CHECK`).
    pub checks: i64,
    /// The current weight: 0 while it is down, drained or disabled.
    pub effective: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RealServer {
    /// Its name in logs and FIFO lines: `[10.0.0.2]:tcp:80`. For an unresolved DNS name: `web.example.com:80`.
    pub name: String,
    /// Its address; `None` while its DNS name is unresolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// Its DNS name, with the configured port if there is one: `web.example.com:80`,
    /// `_http._tcp.example.com`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found_by: Option<String>,
    /// Other ports that the configuration gives it, which only NAT could send clients to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub written_ports: Vec<u16>,
    /// Its state according to its checks.
    pub state: Health,
    /// When the state last changed.
    pub since: Timestamp,
    /// The reason, for example the failed check, in one sentence; empty initially.
    pub cause: String,
    pub weight: Weight,
    /// The operator's override.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<Override>,
    /// When the override was set, or when a drain ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ordered: Option<Timestamp>,
    /// The override applies to its DNS name, and so also to the addresses that the name gets later.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ordered_by_name: bool,
    /// `NAT`, `DR`, `TUN`.
    pub forwarding: String,
    /// Whether we have added it to the kernel; its weight there may be 0.
    pub set: bool,
    /// Its connections in the kernel.
    pub connections: Connections,
    /// The kernel's counters.
    pub counters: Counters,
    /// `inhibit_on_failure`.
    pub inhibit: bool,
    /// `uthreshold`, 0 for none.
    pub upper_threshold: u32,
    /// `lthreshold`, 0 for none.
    pub lower_threshold: u32,
    /// `notify_up`, `notify_down`: keyword and program.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scripts: Vec<(String, String)>,
    /// `alpha`.
    pub alpha: bool,
    /// `smtp_alert`.
    pub smtp_alert: bool,
    /// `virtualhost`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtualhost: Option<String>,
    /// `delay_loop` in seconds.
    pub delay_loop: f64,
    pub checks: Vec<Check>,
}

/// A health check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// The keyword: `TCP_CHECK`, `HTTP_GET`, …
    pub kind: String,
    /// Its target: an address and port, a script, a file.
    pub target: String,
    pub state: Health,
    /// When the state last changed.
    pub since: Timestamp,
    /// The last result in one sentence; empty before the first.
    pub last: String,
    /// The time of the last result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_time: Option<Timestamp>,
    /// Seconds until the next probe; `None` during a probe, for checks without probes, and while
    /// suspended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_in: Option<f64>,
    /// Consecutive failures.
    pub failures: u32,
    /// Whether it is suspended by `ha_suspend`.
    pub suspended: bool,
    /// It has no result yet, and counts as down until then (`alpha`).
    pub awaited: bool,
    /// Its adjustment of the weight.
    pub adds: i64,
    /// Settings for the dump file: label and value.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<(String, String)>,
}

/// Settings of a virtual server, for the dump files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// `delay_loop` in seconds.
    pub delay_loop: f64,
    /// `lvs_sched`.
    pub scheduler: String,
    /// Scheduler flags: `flag-1` (`sh-fallback`, `mh-fallback`), `flag-2` (`sh-port`, `mh-port`),
    /// `flag-3`.
    pub flags: Vec<String>,
    /// `lvs_method`: `NAT`, `DR`, `TUN`.
    pub forwarding: String,
    /// `ops`.
    pub one_packet: bool,
    /// `persistence_timeout` in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistence_timeout: Option<u64>,
    /// `persistence_granularity`: prefix length.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistence_granularity: Option<u8>,
    /// `persistence_engine`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistence_engine: Option<String>,
    /// `virtualhost`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtualhost: Option<String>,
    /// `alpha`.
    pub alpha: bool,
    /// `omega`.
    pub omega: bool,
    /// `ha_suspend`.
    pub ha_suspend: bool,
    /// `smtp_alert`.
    pub smtp_alert: bool,
    /// `quorum_up`, `quorum_down`: keyword and program.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scripts: Vec<(String, String)>,
    /// The group's name, for `virtual_server group`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The mark, for `virtual_server fwmark`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark: Option<u32>,
    /// The address, for `virtual_server IP PORT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// 4 or 6.
    pub ip_version: u8,
}

impl Balancing {
    /// Whether there are virtual servers or synchronisation daemons, and no IPVS for them.
    /// The role also runs for an empty `virtual_server`.
    pub fn lacks_ipvs(&self) -> bool {
        let is_needed = !self.virtual_servers.is_empty() || !self.ipvs.sync_daemons.is_empty();
        is_needed && !self.ipvs.available
    }

    /// The virtual servers that `text` selects; [`ALL`] selects all.
    ///
    /// # Errors
    /// No server matches. The message lists the existing names, similar ones first.
    pub fn select_virtual_servers(&self, text: &str) -> Result<Vec<&VirtualServer>, String> {
        names::select(
            "virtual server",
            text,
            &self.virtual_servers,
            VirtualServer::matches_name,
            |v| &v.name,
        )
    }
}

impl VirtualServer {
    /// Whether some real servers should get traffic, but none of them is in the kernel.
    pub fn lacks_servers(&self) -> bool {
        let wanted = || self.real_servers.iter().filter(|it| it.weight.effective > 0);
        wanted().next().is_some() && wanted().all(|it| !it.set)
    }

    /// The real servers that `text` selects; [`ALL`] selects all, a DNS name all of its addresses.
    ///
    /// # Errors
    /// No server matches. The message lists the existing names, similar ones first.
    pub fn select_real_servers(&self, text: &str) -> Result<Vec<&RealServer>, String> {
        names::select("real server", text, &self.real_servers, RealServer::matches_name, |r| {
            &r.name
        })
    }

    /// Whether `text` selects this one: its name, `198.51.100.1:80`, `tcp:198.51.100.1:80`,
    /// `[2001:db8::1]:80`, `198.51.100.1` (any port), `fwmark 3`, `FWM 3`, a group's name, or one
    /// of a group's addresses.
    pub fn matches_name(&self, text: &str) -> bool {
        let wanted = ServerPattern::parse(text);
        let settings = &self.settings;
        self.name == text.trim()
            || settings.group.as_deref() == Some(text.trim())
            || (wanted.mark.is_some() && settings.mark == wanted.mark)
            || settings
                .address
                .is_some_and(|address| wanted.matches_address(address, &self.protocol))
            || self.services.iter().any(|service| service.matches_pattern(&wanted, &self.protocol))
    }
}

impl Service {
    fn matches_pattern(&self, wanted: &ServerPattern, protocol: &str) -> bool {
        match self.text.split_once(' ') {
            Some(("FWM", mark)) => {
                mark.trim_end_matches(" IPv6").parse().is_ok_and(|mark| wanted.mark == Some(mark))
            }
            Some((_, address)) => {
                address.parse().is_ok_and(|address| wanted.matches_address(address, protocol))
            }
            None => false,
        }
    }
}

impl Check {
    /// Whether this check allows traffic to its server.
    pub fn is_up(&self) -> bool {
        self.state != Health::Down && !self.awaited
    }
}

impl RealServer {
    /// Whether its checks allow traffic to it.
    pub fn is_up(&self) -> bool {
        match self.state {
            Health::Up => true,
            Health::Unknown if self.checks.is_empty() => !self.alpha,
            Health::Unknown => self.checks.iter().all(Check::is_up),
            Health::Down => false,
        }
    }

    /// Its weight while it is up and has no override: the configured weight plus the checks' adjustment.
    pub fn own_weight(&self) -> u32 {
        let weight = i64::from(self.weight.configured).saturating_add(self.weight.checks);
        weight.clamp(0, i32::MAX.into()) as u32
    }

    /// Whether `text` selects this server: its name, `10.0.0.2:80`, `10.0.0.2` (any port), or its DNS name, with or
    /// without the port. The port may be one of [`Self::written_ports`]. The protocol must match unless the server has
    /// none, as under a firewall mark.
    pub fn matches_name(&self, text: &str) -> bool {
        let text = text.trim();
        let found_by = self.found_by.as_deref();
        self.name == text
            || found_by == Some(text)
            || found_by.and_then(|name| name.rsplit_once(':')).is_some_and(|(host, _)| host == text)
            || self.address.is_some_and(|address| {
                let wanted = ServerPattern::parse(text);
                let protocol = names::protocol_in(&self.name);
                let matches =
                    |port: &u16| wanted.matches_address((address.ip(), *port).into(), protocol);
                matches(&address.port()) || self.written_ports.iter().any(matches)
            })
    }
}
