//! The protocol on a proxy's own socket, `/run/standfast/proxy-PID.sock`: a summary of its state and, for trackers,
//! whether it can serve and when it is about to stop.
//!
//! ```text
//!  status                     ──►  status: frontends, backends, servers
//!
//!  watch [haproxy, backend app] ►  serving [haproxy, backend app]         at once
//!                                  serving [haproxy]                      after each change
//!                                  serving [haproxy], leaving             stop requested; the proxy waits
//!  release                    ──►  (it stops; then the socket closes)
//!
//!  overrides [drain app/web1] ──►  overridden                             once they are in effect
//!  servers app/web1           ──►  servers [app/web1: DRAIN, 3 connections]
//!
//!  clients [VIP], leave       ──►  clients: 12, flows [QUIC …]            repeated while the address leaves
//!
//!  requests {status: 5xx}     ──►  requests []                            at once
//!                                  requests [GET /a …, GET /b …]          as they complete
//! ```
//!
//! Both directions use one JSON value per line. A closed connection means that the process has exited. A watching
//! client also polls every second, because a hung process keeps its connections open.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::ApiRequest;
use crate::balancing::ServerPattern;
use crate::configuration_file::ConfigurationFile;
use crate::drift::{Digest, DigestOptions, ProxyDigests};
use crate::inputs::{ListContent, LoadedConfiguration};
use crate::overrides::{Effect, Override, ServerState, Target};
use crate::overview::Weight;
use crate::recent::{Cause, DEFAULT_WINDOW, Query, Recorded, Report, Source, Summary};
use crate::requests::{Batch, RequestFilter};
use crate::{Timestamp, termination};

/// How long a stopping proxy waits for the watchers that depend on it.
pub const RELEASE_WITHIN: Duration = Duration::from_secs(2);

/// The longest that a stopping proxy keeps serving the clients of leaving addresses. systemd kills a service after 90
/// s.
pub const STOP_DRAIN_LIMIT: Duration = Duration::from_secs(60);

/// How long [`AddressAction::Leave`] stays in effect unless it is repeated.
pub const LEAVING_LEASE: Duration = Duration::from_secs(3);

/// Something that a virtual router can depend on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Part {
    /// `haproxy`: the process serves.
    Proxy,
    /// `frontend NAME`: it accepts connections.
    Frontend(String),
    /// `backend NAME`: it has a usable server, or needs none.
    Backend(String),
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Proxy => f.write_str("haproxy"),
            Self::Frontend(name) => write!(f, "frontend {name}"),
            Self::Backend(name) => write!(f, "backend {name}"),
        }
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(' ') {
            None if text == "haproxy" => Ok(Self::Proxy),
            Some(("frontend", name)) => Ok(Self::Frontend(name.to_owned())),
            Some(("backend", name)) => Ok(Self::Backend(name.to_owned())),
            _ => Err(format!(
                "invalid proxy component `{text}`: expected haproxy, frontend NAME or backend NAME"
            )),
        }
    }
}

impl From<Part> for String {
    fn from(part: Part) -> Self {
        part.to_string()
    }
}

impl TryFrom<String> for Part {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum ProxyRequest {
    /// A summary of the state ([`ProxyReply::Status`]).
    Status,
    /// Reports now and after each change which of these parts can serve ([`ProxyReply::Serving`]). The proxy waits for
    /// this client before it stops.
    Watch {
        /// What the client depends on.
        parts: Vec<Part>,
    },
    /// The watching client no longer needs the proxy, which may now stop.
    Release,
    /// The active configuration ([`ProxyReply::Configuration`]).
    Configuration,
    /// The files that were changed but not reloaded, in the proxy's own file system ([`ProxyReply::Comparing`], then
    /// [`ProxyReply::ChangedFiles`]).
    ChangedFiles,
    /// The digests of what it uses, for the comparison with other nodes ([`ProxyReply::Digests`]).
    Digests {
        /// How they are computed.
        options: DigestOptions,
        /// The totals whose items the client already has.
        known: Vec<Digest>,
    },
    /// The loaded configuration, for a comparison with other files ([`ProxyReply::Loaded`]).
    Loaded,
    /// The entries of maps and ACL files ([`ProxyReply::Lists`]).
    Lists {
        /// Their names in the runtime API.
        names: Vec<String>,
    },
    /// The certificates that clients are served now ([`ProxyReply::Certificates`]).
    Certificates,
    /// The active lists of `crl-file` ([`ProxyReply::Revocations`]).
    Revocations,
    /// What has changed since the files were loaded ([`ProxyReply::RuntimeChanges`]).
    RuntimeChanges,
    /// Streams requests as they complete, from now on ([`ProxyReply::Requests`]).
    Requests { choice: RequestFilter },
    /// Recent failed and slow requests ([`ProxyReply::Recent`]).
    Recent { query: Query },
    /// Replaces all overrides. The reply comes once they are in effect on all threads ([`ProxyReply::Overridden`]).
    Overrides {
        /// All records of this node, oldest first.
        overrides: Vec<Override>,
    },
    /// The state of servers ([`ProxyReply::Servers`]).
    Servers {
        /// Only the servers that this matches; `None`: all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        target: Option<Target>,
    },
    /// Counts, moves or closes the clients that are connected to these local addresses, also in former workers
    /// ([`ProxyReply::Clients`]).
    Clients {
        /// The local addresses.
        addresses: Vec<IpAddr>,
        /// What happens to their clients.
        action: AddressAction,
    },
}

/// What a proxy does with the clients of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AddressAction {
    /// Only counts them.
    Count,
    /// The address is leaving, for [`LEAVING_LEASE`]: HTTP clients are asked to reconnect. A stopping proxy waits for
    /// the other clients, at most for [`STOP_DRAIN_LIMIT`].
    Leave,
    /// The address is no longer leaving.
    Stay,
    /// Closes both sides of the connections. The address is no longer leaving.
    Close {
        /// Later connections stay, because the address may have returned by the time a busy proxy reads this. In
        /// nanoseconds of `CLOCK_MONOTONIC`.
        opened_before: u64,
    },
}

/// A QUIC connection or UDP session. The kernel has no socket for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Flow {
    /// The proxy's end.
    pub local: SocketAddr,
    /// The client's end when it connected.
    pub client: SocketAddr,
}

impl ApiRequest for ProxyRequest {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "reply", content = "value")]
pub enum ProxyReply {
    /// To [`ProxyRequest::Status`].
    Status(ProxyStatus),
    /// To [`ProxyRequest::Watch`], now and after each change.
    Serving {
        /// The parts that the client watches.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        watched: Vec<Part>,
        /// Those of the watched parts that can serve.
        parts: Vec<Part>,
        /// The backends among `parts` whose usable servers all await their first check.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        untried: Vec<Part>,
        /// The proxy was asked to stop, and waits for [`ProxyRequest::Release`].
        leaving: bool,
        /// A worker thread is stalled.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stalled: bool,
    },
    /// To [`ProxyRequest::Configuration`].
    Configuration(ProxyConfiguration),
    /// To [`ProxyRequest::ChangedFiles`] at once, so that the client can distinguish a slow disk from a hung proxy.
    Comparing,
    /// To [`ProxyRequest::ChangedFiles`]: their paths.
    ChangedFiles(Vec<String>),
    /// To [`ProxyRequest::Digests`]; `None`: the proxy is stopping.
    Digests(Option<ProxyDigests>),
    /// To [`ProxyRequest::Loaded`].
    Loaded(Box<LoadedConfiguration>),
    /// To [`ProxyRequest::Lists`], in the same order. `None`: the proxy has no such list.
    Lists(Vec<Option<ListContent>>),
    /// To [`ProxyRequest::Certificates`].
    Certificates(Vec<ServedCertificate>),
    /// To [`ProxyRequest::Revocations`].
    Revocations(Vec<LoadedList>),
    /// To [`ProxyRequest::RuntimeChanges`].
    RuntimeChanges {
        /// The process that serves.
        pid: u32,
        /// Where it differs from its files.
        changes: Vec<RuntimeChange>,
    },
    /// To [`ProxyRequest::Requests`]. The first batch is empty and confirms the subscription; the others follow as
    /// requests complete.
    Requests(Batch),
    /// To [`ProxyRequest::Recent`].
    Recent(Recorded),
    /// To [`ProxyRequest::Overrides`].
    Overridden,
    /// To [`ProxyRequest::Servers`], in the order of the configuration; empty if none matches.
    Servers(Vec<ServerState>),
    /// To [`ProxyRequest::Clients`]: the connections before the action.
    Clients {
        /// Their number.
        count: u32,
        /// Those that are not TCP.
        flows: Vec<Flow>,
    },
    /// The request is invalid: the reason, in one sentence.
    Error(String),
}

impl ProxyReply {
    /// Parses one line. Its large deserializer is compiled here once, and all clients share it.
    #[inline(never)]
    pub fn parse(line: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(line)
    }
}

impl Report {
    /// The report of one node, from the reply of each of its proxies; `None`: a proxy did not respond.
    pub fn of_node(
        name: String,
        query: &Query,
        replies: impl IntoIterator<Item = Option<ProxyReply>>,
        now: Timestamp,
    ) -> Self {
        let (mut node, mut parts, mut refusal) = (Source::default(), Vec::new(), None);
        for reply in replies {
            let missed = match reply {
                Some(ProxyReply::Recent(Recorded { kept_since, summary })) => {
                    node.kept_since = node.kept_since.max(Some(kept_since));
                    parts.push(summary);
                    continue;
                }
                Some(ProxyReply::Error(reason)) if !reason.starts_with("invalid request") => {
                    refusal = Some(reason);
                    continue;
                }
                Some(_) => "the proxy is too old to keep recent requests; upgrade it",
                None => "the proxy does not respond; run standfast doctor",
            };
            node.missed = Some(missed.to_owned());
        }
        // One proxy may have a backend that another lacks.
        if parts.is_empty() && node.missed.is_none() {
            node.refused = refusal.is_some();
            node.missed = refusal.or_else(|| Some("no Standfast proxy is running".to_owned()));
        }
        let mut summary = Summary::merged(parts);
        for group in &mut summary.groups {
            group.nodes = BTreeMap::from([(name.clone(), group.tally.count)]);
        }
        Self { since: query.start(), until: now, summary, nodes: vec![Source { name, ..node }] }
    }
}

/// The configuration files that a proxy has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyConfiguration {
    /// The process that serves.
    pub pid: u32,
    /// Its files, in the order in which they were read.
    pub files: Vec<ConfigurationFile>,
}

/// A difference between a running proxy and the files that it has loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeChange {
    /// What has changed: `server app/a`, `map /etc/haproxy/hosts.map`.
    pub subject: String,
    /// Which of its settings, such as `weight`; or [`Self::ADDED`], or [`Self::DELETED`].
    pub setting: String,
    /// The digest of the current value.
    pub digest: u64,
}

impl RuntimeChange {
    /// The subject is not in the files.
    pub const ADDED: &str = "added";
    /// The subject is only in the files.
    pub const DELETED: &str = "deleted";
}

/// A certificate as the process has it in memory. The file may have changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedCertificate {
    /// Its file.
    pub path: PathBuf,
    /// Valid until, seconds since 1970.
    pub until: i64,
}

/// A revocation list as it was read. The file may have changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedList {
    /// Its file.
    pub path: PathBuf,
    /// The name of its CA, normalised for comparisons.
    pub issuer: Vec<u8>,
    /// When it was made, seconds since 1970.
    pub since: i64,
}

/// A summary of a proxy's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyStatus {
    /// The process that serves.
    pub pid: u32,
    /// Seconds since it started.
    pub uptime: u64,
    /// It accepts no more clients, and exits after its last connection.
    pub stopping: bool,
    /// It does not respond; all other fields are unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// A worker thread has been stalled for five seconds or more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// Current client connections.
    pub connections: u32,
    /// The connection limit, which also counts connections from before a reload; `None`: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maxconn: Option<u32>,
    /// The totals since it started.
    pub traffic: Traffic,
    /// Seconds since the last connection that could not be accepted, because the process has no descriptors
    /// left (`ulimit -n`), or the system no memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exhausted: Option<u32>,
    /// Why the last reload was refused. The previous configuration stays active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload_refused: Option<String>,
    /// In the order of the file.
    pub frontends: Vec<Frontend>,
    /// In the order of the file.
    pub backends: Vec<Backend>,
    /// The links to the other members of its `peers` sections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<PeerLink>,
    /// The DNS names that have more instances than their `server-template` has slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slot_shortages: Vec<SlotShortage>,
}

/// A DNS name with more instances than its `server-template` has slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotShortage {
    /// The backend of the template.
    pub backend: String,
    /// The DNS name.
    pub name: String,
    /// Its addresses or SRV records.
    pub instances: usize,
    /// The servers that the backend has for them.
    pub slots: usize,
}

impl SlotShortage {
    /// The consequence.
    pub fn what(&self) -> String {
        let unserved = self.instances.saturating_sub(self.slots);
        let verb = if unserved == 1 { "gets" } else { "get" };
        format!("{unserved} of {} instances {verb} no traffic", self.instances)
    }

    pub fn why(&self) -> String {
        let Self { name, instances, slots, .. } = self;
        format!("{name} has {instances} records, but server-template has slots for only {slots}")
    }

    /// The fix.
    pub fn remedy(&self) -> String {
        format!(
            "remove the number from the server-template line, or raise it to at least {}, and reload",
            self.instances
        )
    }
}

/// The link to another member of a `peers` section.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerLink {
    /// The name of the section.
    pub section: String,
    /// The name of the peer.
    pub name: String,
    pub address: String,
    /// Seconds without a session; `None`: the link is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_for: Option<u32>,
    /// Why the last connection attempt failed, while the link is down.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// The traffic totals of a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Requests, and sessions in mode tcp.
    pub requests: u64,
    /// Requests that were answered with status 500 and above; in mode tcp, connections to servers that
    /// failed.
    pub errors: u64,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients.
    pub bytes_out: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontend {
    pub name: String,
    /// `OPEN`, `FULL` or `PAUSED`.
    pub state: String,
    /// Current sessions.
    pub sessions: u32,
    /// Handshakes that failed recently.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<Failures>,
    /// Most requests fail without having reached a backend that has servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub name: String,
    /// `UP` or `DOWN`.
    pub state: String,
    /// Current sessions.
    pub sessions: u32,
    /// Requests since the process started, and sessions in mode tcp.
    pub requests: u64,
    /// Requests that got status 500 or above, and connections that failed.
    pub errors: u64,
    /// A histogram of the time until the response started, in the classes of [`crate::latency`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub latency: Vec<u64>,
    /// In the order of the file.
    pub servers: Vec<Server>,
    /// Sessions that failed recently before they had a server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<Failures>,
    /// Most requests fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
}

/// More than half of the recent requests have failed, for five seconds or longer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// Requests that got status 500 or above, or no response.
    pub failed: u64,
    /// All requests in that period.
    pub among: u64,
    /// The length of that period.
    pub seconds: u64,
    /// The status of the last failed request; 0: none was sent.
    pub status: u16,
    /// Its termination state, two letters ([`crate::termination`]).
    pub ended: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    pub name: String,
    /// `IP:PORT` or `unix`; empty: not known yet.
    pub address: String,
    /// As in HAProxy's statistics: `UP`, `DOWN 1/2`, `MAINT`, `DRAIN`, `no check`.
    pub state: String,
    /// Its current weight.
    pub weight: u32,
    /// Current sessions.
    pub sessions: u32,
    /// See [`Backend::requests`].
    pub requests: u64,
    /// See [`Backend::errors`].
    pub errors: u64,
    /// Seconds since the state last changed.
    pub changed: u32,
    /// The result of the last check; empty without checks.
    pub check: String,
    /// The free text of that result: what the server sent, or what was expected. Only for root.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub output: String,
    /// While an HTTP check has it down: a command that repeats the check.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by_hand: String,
    /// Its overrides from `standfast server`.
    #[serde(default, skip_serializing_if = "Effect::is_empty")]
    pub overrides: Effect,
    /// What else has drained it or put it into maintenance at run time: `command`, `agent`, `track` or `check`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub withdrawn_by: String,
    /// Sessions that failed recently.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<Failures>,
}

/// The category of failures, which determines their severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailureCategory {
    /// A server has failed, or a certificate was refused.
    #[default]
    Fault,
    /// Clients requested something that is not offered, as scanners do: no TLS, an old version, a name without a
    /// backend.
    Stray,
    /// Tunnels timed out after their server had responded: the usual end of an unused connection.
    Idle,
}

/// Sessions that failed in the same way, with pauses of less than ten minutes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    /// Their termination state, two letters ([`crate::termination`]); empty: they failed in the handshake.
    pub ended: String,
    /// The cause of the last failure, if it is known.
    pub reason: String,
    pub nature: FailureCategory,
    pub count: u64,
    /// The failures in the last one to two minutes.
    pub recent: u64,
    /// All requests or handshakes in that period.
    pub among: u64,
    /// Seconds since the first one.
    pub first: u32,
    /// Seconds since the last one.
    pub last: u32,
}

impl Failures {
    /// A failure counts as current for this many seconds.
    const CURRENT_SECONDS: u32 = 60;
    /// Fewer failures are treated as isolated.
    const SEVERAL: u64 = 3;
    /// With fewer failures, a small percentage is not significant.
    const MANY: u64 = 20;

    /// Whether the failures are ongoing and not isolated.
    pub fn is_current(&self) -> bool {
        self.last < Self::CURRENT_SECONDS && self.count >= Self::SEVERAL
    }

    /// Their severity. `None`: the rate is normal for a healthy site.
    pub fn weight(&self) -> Option<Weight> {
        let is_one_in = |part: u64| self.recent.saturating_mul(part) >= self.among;
        let is_many = self.recent >= Self::MANY;
        let is_several = self.recent >= Self::SEVERAL;
        let (is_severe, is_notable) = match self.nature {
            FailureCategory::Fault => {
                (is_one_in(2) || is_several && is_one_in(20), is_many && is_one_in(100))
            }
            FailureCategory::Stray => (false, is_one_in(2) || is_many && is_one_in(20)),
            FailureCategory::Idle => return None,
        };
        // Failures that any client can cause, such as failed handshakes, are never an outage.
        let is_outage = is_severe && !self.ended.is_empty();
        let weight = if is_outage { Weight::Outage } else { Weight::Degraded };
        (self.is_current() && (is_severe || is_notable)).then_some(weight)
    }

    /// How often, in words.
    pub fn how_often(&self) -> String {
        let Self { ended, count, recent, among, .. } = self;
        let code = if ended.is_empty() { String::new() } else { format!(" ({ended}--)") };
        let share =
            if recent < among { format!(", recently {recent} of {among}") } else { String::new() };
        format!("{count} times{code}{share}")
    }

    /// No backend was chosen. The log shows the same termination state as for a refused connection.
    fn is_unrouted(&self) -> bool {
        self.nature == FailureCategory::Stray && self.ended == "SC"
    }

    /// Describes the failure.
    pub fn what(&self) -> String {
        match termination::explain(&self.ended) {
            Some(_) if self.is_unrouted() => "no backend was chosen".to_owned(),
            Some(_) if !self.reason.is_empty() => {
                format!("cannot connect to the server: {}", self.reason)
            }
            Some(ended) => ended.summary.to_owned(),
            None => format!("client handshakes fail: {}", self.reason),
        }
    }

    /// What to check next; may be empty.
    pub fn hint(&self) -> &'static str {
        match termination::explain(&self.ended) {
            Some(_) if self.is_unrouted() => {
                "check for a missing `use_backend` or `default_backend`"
            }
            Some(_) if self.reason.contains("certificate") => {
                "check who issued the server's certificate and whether it was renewed; `ca-file`, `verifyhost` and \
                 `sni` define what the proxy expects"
            }
            Some(ended) => ended.hint,
            None => "",
        }
    }
}

/// The response of `/v1/explain` about frontends, backends and servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NameMatches {
    /// The proxies that know the name, each reduced to the matching objects. A server is listed in its backend.
    pub proxies: Vec<ProxyStatus>,
    /// Their recent failed and slow requests, on all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recent: Option<Report>,
}

impl NameMatches {
    /// Finds the objects with this name. `None`: no proxy knows it.
    pub fn find(proxies: &[ProxyStatus], name: &str) -> Option<Self> {
        let mut proxies = proxies.to_vec();
        proxies.retain_mut(|proxy| {
            proxy.frontends.retain(|it| it.name == name);
            proxy.backends.retain_mut(|backend| {
                backend.name == name || {
                    backend.servers.retain(|it| it.matches_name(&backend.name, name));
                    !backend.servers.is_empty()
                }
            });
            !proxy.frontends.is_empty() || !proxy.backends.is_empty()
        });
        (!proxies.is_empty()).then_some(Self { proxies, recent: None })
    }

    /// The narrowest query that covers the recent requests of everything that has this name.
    pub fn recent_query(&self, name: &str, now: Timestamp) -> Query {
        fn common<'a>(mut names: impl Iterator<Item = Option<&'a str>>) -> Option<String> {
            let first = names.next()?;
            names.all(|it| it == first).then_some(first?.to_owned())
        }
        let parts = self.parts(name);
        let [frontend, backend, server] =
            [0, 1, 2].map(|level| common(parts.iter().map(|it| it[level])));
        Query { frontend, backend, server, ..Query::last(DEFAULT_WINDOW, now) }
    }

    /// Stores the response to [`Self::recent_query`], without the requests of anything else.
    pub fn set_recent(&mut self, name: &str, mut report: Report) {
        let parts = self.parts(name);
        let is_named = |cause: &Cause| {
            let route = [Some(&*cause.frontend), cause.backend.as_deref(), cause.server.as_deref()];
            parts.iter().any(|part| part.iter().zip(route).all(|(a, b)| a.is_none() || *a == b))
        };
        if parts.len() > 1 {
            report.summary.retain(is_named);
        }
        self.recent = Some(report);
    }

    /// Frontend, backend and server of everything that has this name; `None` matches any.
    fn parts(&self, name: &str) -> Vec<[Option<&str>; 3]> {
        let mut parts = Vec::new();
        for proxy in &self.proxies {
            parts.extend(proxy.frontends.iter().map(|it| [Some(&*it.name), None, None]));
            for backend in &proxy.backends {
                let part = |server| [None, Some(&*backend.name), server];
                match backend.name == name {
                    true => parts.push(part(None)),
                    false => parts.extend(backend.servers.iter().map(|it| part(Some(&*it.name)))),
                }
            }
        }
        parts
    }
}

impl Server {
    /// Whether `name` selects this server of `backend`: `app/web1`, `web1`, or its address with or without the port.
    pub fn matches_name(&self, backend: &str, name: &str) -> bool {
        self.name == name
            || name.split_once('/') == Some((backend, &self.name))
            || self
                .address
                .parse()
                .is_ok_and(|at| ServerPattern::parse(name).matches_address(at, ""))
    }

    /// When its state last changed, to the second.
    pub fn since(&self, now: Timestamp) -> Timestamp {
        Timestamp::from_micros(now.micros.saturating_sub(u64::from(self.changed) * 1_000_000))
    }
}

impl ProxyStatus {
    /// Whether the proxy has this part, in whatever state.
    pub fn has(&self, part: &Part) -> bool {
        match part {
            Part::Proxy => true,
            Part::Frontend(name) => self.frontends.iter().any(|it| it.name == *name),
            Part::Backend(name) => self.backends.iter().any(|it| it.name == *name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_a_readable_json_form() {
        let parts = vec![Part::Proxy, Part::Backend("app".into())];
        let watch = ProxyRequest::Watch { parts: parts.clone() };
        let text = r#"{"request":"watch","parts":["haproxy","backend app"]}"#;
        assert_eq!(serde_json::to_string(&watch).unwrap(), text);
        assert_eq!(serde_json::from_str::<ProxyRequest>(text).unwrap(), watch);
        let serving = ProxyReply::Serving {
            watched: Vec::new(),
            parts,
            untried: Vec::new(),
            leaving: false,
            stalled: false,
        };
        let text =
            r#"{"reply":"serving","value":{"parts":["haproxy","backend app"],"leaving":false}}"#;
        assert_eq!(serde_json::to_string(&serving).unwrap(), text);
        assert!(serde_json::from_str::<Part>("\"server x\"").is_err());
    }

    #[test]
    fn severity_depends_on_the_failure_rate() {
        let (outage, degraded) = (Some(Weight::Outage), Some(Weight::Degraded));
        for (nature, recent, among, weight) in [
            (FailureCategory::Stray, 3, 203, None),
            (FailureCategory::Stray, 3, 3, degraded),
            (FailureCategory::Stray, 30, 300, degraded),
            (FailureCategory::Stray, 30, 40, degraded),
            (FailureCategory::Fault, 3, 203, None),
            (FailureCategory::Fault, 30, 1000, degraded),
            (FailureCategory::Fault, 3, 30, outage),
            (FailureCategory::Fault, 1, 1, outage),
            (FailureCategory::Idle, 30, 30, None),
        ] {
            let handshakes = Failures { nature, count: 50, recent, among, ..Failures::default() };
            assert_eq!(handshakes.weight(), weight.and(degraded), "{handshakes:?}");
            let failures = Failures { ended: "SC".to_owned(), ..handshakes };
            assert_eq!(failures.weight(), weight, "{failures:?}");
            assert_eq!(Failures { last: 60, ..failures }.weight(), None);
        }
    }
}
