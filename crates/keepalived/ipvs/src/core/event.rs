//! Events of the core: typed records with their cause and notifications. Their texts are in
//! `text.rs`.

use std::net::SocketAddr;
use std::sync::Arc;

use notify::event::Subject;
use notify::mail::Mail;

use super::io::{Lookup, Now};
use super::key::VsKey;
use super::plan::ScriptId;

/// An event. `Display` gives the log line.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    pub time: Now,
    /// The virtual server concerned.
    pub service: VsKey,
    /// Its name in logs: `[198.51.100.1]:tcp:80`.
    pub service_name: Arc<str>,
    /// Its name in records: [`VsPlan::label`](super::VsPlan::label).
    pub service_label: Arc<str>,
    /// The real server concerned, if any.
    pub server: Option<Server>,
    pub kind: EventKind,
    /// The notifications to send.
    pub notice: Option<Notice>,
}

/// A real server in an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub address: SocketAddr,
    /// Its name in logs: `[10.0.0.2]:tcp:80`.
    pub name: Arc<str>,
}

/// What happened.
#[derive(Clone, Debug, PartialEq)]
pub enum EventKind {
    /// A check succeeded: its first result, or after a failure.
    CheckUp {
        /// Its keyword: `TCP_CHECK`.
        check: &'static str,
        /// The probe's result, as text.
        detail: String,
        /// Whether it is the first result.
        first: bool,
    },
    /// A check failed: its first result, or after a success.
    CheckDown {
        /// Its keyword: `TCP_CHECK`.
        check: &'static str,
        /// The expected and the actual response.
        failure: String,
    },
    /// A check cannot run or negotiate.
    CheckUnable {
        /// Its keyword: `TCP_CHECK`.
        check: &'static str,
        reason: String,
    },
    /// A real server came up.
    ServerUp {
        cause: UpCause,
        /// With `inhibit_on_failure`: it had weight 0 in the table.
        inhibit: bool,
    },
    /// A real server went down.
    ServerDown {
        cause: DownCause,
        /// With `inhibit_on_failure`: it stays in the table with weight 0.
        inhibit: bool,
    },
    /// The weight of a real server changed.
    WeightChanged {
        from: u32,
        to: u32,
        /// Whether the server is up.
        active: bool,
        cause: WeightCause,
    },
    /// The virtual server gained its quorum.
    QuorumGained(Quorum),
    /// The virtual server lost its quorum.
    QuorumLost(Quorum),
    /// The sorry server is in use.
    SorryServerIn {
        /// The sorry server's name in logs.
        sorry: String,
        /// `sorry_server_inhibit`: it had weight 0 in the table.
        inhibit: bool,
    },
    /// The sorry server is no longer in use.
    SorryServerOut {
        /// The sorry server's name in logs.
        sorry: String,
        /// `sorry_server_inhibit`: it stays in the table with weight 0.
        inhibit: bool,
    },
    /// The available real servers return to the table.
    PoolAdded,
    /// The available real servers leave the table, because the sorry server is in use.
    PoolRemoved,
    /// A reload added the virtual server.
    VirtualServerAdded,
    /// A reload removed the virtual server.
    VirtualServerRemoved,
    /// A reload added the real server.
    ServerAdded,
    /// A reload or a DNS change removed the real server.
    ServerRemoved {
        /// The DNS name that no longer resolves to it; `None`: a reload.
        name: Option<String>,
        /// Whether it was up.
        served: bool,
        /// It had weight 0 in the table after a failure.
        inhibited: bool,
    },
    /// The daemon stops and removes the server.
    ServerShutDown {
        /// It had weight 0 in the table after a failure.
        inhibited: bool,
    },
    /// The virtual server went down because the daemon stops or a reload removed it.
    VirtualServerDown {
        /// The daemon stops.
        stopping: bool,
        /// The quorum at the end.
        quorum: Quorum,
    },
    /// An operator set a weight.
    WeightOverridden {
        weight: u32,
        /// The configured weight.
        configured: u32,
    },
    /// An operator started to drain the server.
    DrainBegan {
        /// Seconds until it is removed in any case.
        deadline: Option<u64>,
    },
    /// The server is drained and removed.
    DrainFinished {
        /// Open connections when the deadline passed.
        left: u64,
    },
    /// An operator disabled the server.
    Disabled,
    /// An operator ended the override.
    Enabled,
    /// The new configuration sets another weight than the operator's override, which stays active.
    OverrideConflict {
        /// The override, as text.
        description: String,
        /// The previous weight in the configuration.
        before: u32,
        /// The new weight in the configuration.
        now: u32,
    },
    /// A reload removed a server with an operator's override. A replacement with another name does not inherit it.
    OverrideDropped {
        /// The override, as text.
        description: String,
    },
    /// A DNS name resolves to other addresses.
    NameChanged { name: String, added: Vec<SocketAddr>, removed: Vec<SocketAddr> },
    /// A DNS lookup failed; the last good answer stays in use.
    NameFailed {
        lookup: Lookup,
        reason: String,
        /// Number of addresses that stay in use.
        kept: usize,
    },
    /// A DNS lookup succeeded after failures.
    NameFound { lookup: Lookup },
    /// Checks are suspended because the address is not on this host.
    ChecksSuspended,
    /// Checks are resumed because the address is on this host.
    ChecksResumed,
}

/// Why a server came up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpCause {
    /// The last failing check succeeded.
    Check(&'static str),
    /// It is up initially (`rs_init_notifies`).
    Start,
    /// A reload removed or changed the failing check.
    Reload,
    /// Its name resolves to it again.
    Name,
    /// Its check cannot run, and the quorum needs it.
    Unable(&'static str),
}

/// Why a server went down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DownCause {
    /// A check failed.
    Check {
        /// Its keyword.
        check: &'static str,
        /// The expected and the actual response.
        failure: String,
    },
    /// It is down initially (`alpha`), and its first check failed.
    Alpha {
        /// The check's keyword.
        check: &'static str,
        /// The expected and the actual response.
        failure: String,
    },
    /// A reload added a check that is down initially (`alpha`).
    Reload,
}

/// Why a weight changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WeightCause {
    /// A check set it.
    Check(&'static str),
    /// A reload set it.
    Reload,
    /// A DNS SRV record set it.
    Name,
    /// An operator set it or ended an override.
    Operator,
}

/// The state of a virtual server's quorum, in weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// Total weight of the servers that are up.
    pub have: u64,
    /// `quorum`
    pub quorum: u32,
    /// `hysteresis`
    pub hysteresis: u32,
    /// At the start, or after a reload changed the quorum.
    pub initial: bool,
}

/// Notifications of an event: scripts, FIFO, mail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The subject of the FIFO line; [`Self::up`] is its state.
    pub subject: Subject,
    /// UP or DOWN.
    pub up: bool,
    /// `notify_up`, `notify_down`, `quorum_up`, `quorum_down`.
    pub script: Option<ScriptId>,
    /// Write `RS … UP` or `VS … DOWN` to the FIFOs.
    pub fifo: bool,
    /// Send mail with Keepalived's texts.
    pub mail: Option<Mail>,
}
