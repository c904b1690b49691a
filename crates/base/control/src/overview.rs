//! The summary of a node, which nodes exchange through their APIs and the status page shows first.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Timestamp;
use crate::drift::{Digests, Serving};
use crate::snapshot::State;

/// All nodes of the group: `GET /v1/nodes`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Nodes {
    /// This node first, then the others by address.
    pub nodes: Vec<Node>,
    /// Problems that only a comparison of the nodes shows, such as an address that no node holds.
    pub problems: Vec<Problem>,
}

impl Nodes {
    /// The drift in the group, each problem with the name of its node. For a problem of the whole group, that name is
    /// its subject.
    pub fn drift(&self) -> impl Iterator<Item = (&str, &Problem)> {
        let together = self.problems.iter().map(|it| (it.subject.as_str(), it));
        let members = self.nodes.iter().filter(|node| node.address.is_none() || node.listed);
        let own = members.flat_map(|node| node.problems.iter().map(|it| (node.name.as_str(), it)));
        together.chain(own).filter(|(_, it)| it.kind.is_some_and(Kind::is_drift))
    }
}

/// A node of the group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// `router_id`, or the host name; the address of a node that does not respond.
    pub name: String,
    /// The address at which its API was queried; `None` for this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Why it does not respond. Its other fields then come from its adverts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent: Option<String>,
    /// Version of Standfast.
    #[serde(default)]
    pub version: String,
    /// When the daemon started.
    #[serde(default)]
    pub started: Timestamp,
    /// When this summary was made.
    #[serde(default)]
    pub time: Timestamp,
    /// Addresses from which it sends adverts.
    #[serde(default)]
    pub sources: Vec<IpAddr>,
    /// Its virtual routers.
    #[serde(default)]
    pub routers: Vec<Router>,
    /// The addresses of its `announce_instance` blocks; `None` if it does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announcements: Option<Vec<Announced>>,
    /// All problems, worst first.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// It is another node that `api_node` lists, so it is compared with this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listed: bool,
    /// By how many seconds its clock is ahead, if it is far off. Its times are then given by this node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset: Option<f64>,
    /// It cannot be queried because its version is too old.
    #[serde(skip)]
    pub too_old: bool,
    /// `standfast apply` or `rollback` is changing its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub applying: bool,
    /// Its server overrides, each as a command. Only in `/v1/node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overrides: Option<Vec<String>>,
    /// What it could serve. Only in `/v1/node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<Serving>,
    /// The digests of what its proxies have loaded. Only in `/v1/node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digests: Option<Digests>,
    /// `None` if it has no proxy and no virtual server, or does not report its traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
    /// If it is unreachable: its routers in its last response, and when that was.
    #[serde(skip)]
    pub last_known: Option<(Timestamp, Vec<Router>)>,
}

/// The traffic of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    /// Whether it runs a proxy.
    pub proxy: bool,
    /// Whether it has virtual servers.
    pub ipvs: bool,
    /// Open connections of clients.
    pub open: u64,
    /// Measured since the previous request; `None` if that was too long ago, or counters were reset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rates: Option<Rates>,
}

/// Traffic per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rates {
    /// Requests through the proxy, and sessions in mode tcp.
    pub requests: f64,
    /// The requests that failed, as in [`crate::proxy::Traffic::errors`].
    pub errors: f64,
    /// New connections through IPVS.
    pub connections: f64,
    /// Bytes from and to clients.
    pub bytes: f64,
    /// The busiest backends and virtual servers, in descending order.
    pub services: Vec<ServiceRate>,
}

/// The traffic of a backend or virtual server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServiceRate {
    pub name: String,
    /// Requests or new connections per second.
    pub rate: f64,
}

/// An address of an `announce_instance` on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    /// The instance's name.
    pub name: String,
    pub address: String,
    /// Whether the address is announced to the routers from this node.
    pub announced: bool,
    /// When the instance's state last changed.
    pub since: Timestamp,
}

/// A virtual router of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Router {
    /// The instance's name.
    pub name: String,
    /// Virtual router id.
    pub vrid: u8,
    /// 4 or 6.
    pub ip_version: u8,
    /// Its first virtual address.
    #[serde(default)]
    pub address: String,
    /// `None` if the state is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<State>,
    /// When the state last changed.
    #[serde(default)]
    pub since: Timestamp,
    /// The effective priority; 0 if it is unknown.
    #[serde(default)]
    pub priority: u8,
    /// Whether it was handed over, and stays out of the election until it is reclaimed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub handed_over: bool,
    /// Former states and the present one, oldest first.
    #[serde(default)]
    pub states: Vec<Period>,
}

impl Router {
    /// Whether `other` is the same virtual router on another node. A VRID may be used on several networks, names may
    /// differ, and the address is unknown for a node that is only known by its adverts.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (self.vrid, self.ip_version) == (other.vrid, other.ip_version)
            && (self.name == other.name
                || self.address == other.address && !self.address.is_empty())
    }
}

/// A state and its start time. It lasts until the next period starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    pub since: Timestamp,
    pub state: State,
}

/// A problem or a notice for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub weight: Weight,
    /// Set for the problems that programs handle specially.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<Kind>,
    /// The affected instance, virtual server or backend. Empty: the daemon.
    #[serde(default)]
    pub subject: String,
    /// What is wrong, in a few words.
    pub what: String,
    /// The reason, in one sentence.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// What to check or do.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub remedy: String,
    /// A command that shows details, or fixes the problem.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub command: String,
    /// When the problem started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The address of the other node, if it has stopped sending adverts or is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<IpAddr>,
}

/// Problems that programs must recognise regardless of their wording.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// This node receives the adverts of another MASTER.
    TwoMasters,
    /// The adverts of a node that should be MASTER have stopped.
    SilentNode,
    /// An instance is in FAULT.
    Fault,
    /// A proxy cannot be reached, and was not stopped.
    LostProxy,
    /// A proxy was stopped, and this node is MASTER.
    StoppedProxy,
    /// The worker of a proxy has crashed recently, and was replaced.
    CrashedProxy,
    /// Most requests of a backend or frontend fail.
    FailingRequests,
    /// This node holds virtual IPs only if no other node does.
    Unfit,
    /// Another node runs a different haproxy.cfg.
    OtherConfiguration,
    /// Another node uses a different certificate, CA file or CRL file.
    OtherCertificate,
    /// Another node uses a different map or ACL file.
    OtherMap,
    /// Another file that haproxy.cfg names is different on another node.
    OtherFile,
    /// Another node has different server overrides.
    OtherOverride,
    /// Another node runs a different version.
    OtherVersion,
    /// Another node has a different `api_token`.
    OtherToken,
    /// The clock of another node is far off.
    OtherClock,
    /// Files were changed, and not reloaded.
    NotReloaded,
    /// A link of a `peers` section is down.
    PeersDown,
    /// A node that `api_node` lists cannot be queried.
    UnreachableNode,
    /// A standby could not serve what its master serves.
    UnreadyStandby,
    /// A kind that only a later version knows.
    #[serde(other)]
    Unknown,
}

impl Kind {
    /// The kinds of drift, with their names in JSON and in the metrics.
    pub const DRIFT: [(Self, &str); 12] = [
        (Self::OtherConfiguration, "other-configuration"),
        (Self::OtherCertificate, "other-certificate"),
        (Self::OtherMap, "other-map"),
        (Self::OtherFile, "other-file"),
        (Self::OtherOverride, "other-override"),
        (Self::OtherVersion, "other-version"),
        (Self::OtherToken, "other-token"),
        (Self::OtherClock, "other-clock"),
        (Self::NotReloaded, "not-reloaded"),
        (Self::PeersDown, "peers-down"),
        (Self::UnreachableNode, "unreachable-node"),
        (Self::UnreadyStandby, "unready-standby"),
    ];

    /// Whether a rollout of files causes it temporarily.
    pub fn is_about_files(self) -> bool {
        matches!(
            self,
            Self::OtherConfiguration
                | Self::OtherCertificate
                | Self::OtherMap
                | Self::OtherFile
                | Self::NotReloaded
        )
    }

    /// Whether it is one of [`Self::DRIFT`].
    pub fn is_drift(self) -> bool {
        Self::DRIFT.iter().any(|(kind, _)| *kind == self)
    }
}

/// The severity of a problem.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Weight {
    /// Clients are not served, or not reliably.
    Outage,
    /// Clients are served, with less redundancy than configured.
    #[default]
    Degraded,
    /// Nothing to fix: an operator has caused it (a drained server, a handover), or it has ended.
    Intended,
}
