//! Inputs and outputs of the core: closed enums, and its only interface.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipvs_checks::CheckId;
use probe::Weight;
use serde::{Deserialize, Serialize};

use super::event::Event;
use super::key::VsKey;
use super::plan::{CheckPlan, Plan};

/// The time of both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Now {
    /// A monotonic clock that is shared with the next process (CLOCK_BOOTTIME). Used for deadlines.
    pub mono: Duration,
    /// The wall clock: time since the Unix epoch. Used for timestamps only; it may jump.
    pub unix: Duration,
}

/// An external event.
#[derive(Debug)]
pub enum Input {
    /// A check's result: the first one, a change, or a new weight.
    Check {
        /// Unknown ids (of checks that were stopped meanwhile) are ignored.
        id: CheckId,
        result: CheckResult,
    },
    /// A DNS lookup succeeded. An answer without addresses counts as a failure.
    Resolved {
        lookup: Lookup,
        /// All addresses of the name, in any order.
        answers: Vec<Answer>,
    },
    /// A DNS lookup failed: the last good answer stays in use.
    LookupFailed {
        lookup: Lookup,
        /// A short reason.
        reason: String,
    },
    /// The connection count of a destination, summed over the kernel services of the virtual
    /// server. Required for the servers in [`Core::draining`](super::Core::draining).
    Connections {
        /// The virtual server.
        service: VsKey,
        /// The destination.
        server: SocketAddr,
        /// Established connections.
        active: u64,
        /// Other connections that the kernel tracks (closing, UDP).
        inactive: u64,
    },
    /// An address was added to or removed from this host (`ha_suspend`). Initially none is known:
    /// report all.
    Address {
        ip: IpAddr,
        /// Whether it exists now.
        present: bool,
    },
    /// A new configuration.
    Reload(Box<Plan>),
    /// Stops the core. [`Output::Stopped`] is the last output.
    Stop {
        /// Keep the kernel's table and send no notifications (`--dont-release-ipvs`).
        keep: bool,
    },
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The check succeeded.
    Up {
        /// The weight adjustment; `None`: as configured.
        weight: Option<Weight>,
        /// The response, in one sentence.
        detail: String,
    },
    /// The check failed.
    Down {
        /// The expected and the actual response in one sentence:
        /// `HTTP 503, wanted 200-299, from 198.51.100.11:80 after 41 ms`.
        failure: String,
        /// The server responded, so the check itself works.
        has_response: bool,
    },
    /// One probe could not run as configured. The check keeps its state; its next result is reported.
    Skipped,
    /// The check cannot run or negotiate. It counts as failed, unless the quorum needs its server.
    Unable {
        /// The reason, in one sentence.
        reason: String,
    },
}

/// A DNS query. Equal queries of several virtual servers are sent once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lookup {
    /// The name; with a leading underscore its SRV records are queried.
    pub name: String,
    /// Whether IPv4 addresses are needed.
    pub ipv4: bool,
    /// Whether IPv6 addresses are needed.
    pub ipv6: bool,
}

impl Lookup {
    /// Whether this is an SRV query.
    #[must_use]
    pub fn is_srv(&self) -> bool {
        self.name.starts_with('_')
    }
}

/// An address of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Answer {
    pub ip: IpAddr,
    /// The port of an SRV record. Used if the configured port is 0.
    pub port: Option<u16>,
    /// The weight of an SRV record. Used if no weight is configured.
    pub weight: Option<u16>,
}

impl Answer {
    /// An address record.
    #[must_use]
    pub const fn address(ip: IpAddr) -> Self {
        Self { ip, port: None, weight: None }
    }
}

/// An action for the caller. Outputs must be carried out in order.
#[derive(Debug)]
pub enum Output {
    /// The desired table changed: call [`Core::take_changes`](super::Core::take_changes), at the
    /// latest when there is no further output.
    Kernel,
    /// Start a check.
    StartCheck(CheckRequest),
    /// End a check.
    StopCheck(CheckId),
    /// Suspend a check (`ha_suspend`).
    SuspendCheck(CheckId),
    /// Resume a check.
    ResumeCheck(CheckId),
    /// Start querying DNS, repeated according to the answers' TTL.
    StartLookup(Lookup),
    /// Stop querying.
    StopLookup(Lookup),
    /// Report an event: log, records and its notifications.
    Event(Box<Event>),
    /// All events are reported, and the desired table is final.
    Stopped,
}

/// A check to run.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckRequest {
    /// Its id, never reused by a core.
    pub id: CheckId,
    /// Name of the virtual server in logs: `[198.51.100.1]:tcp:80`.
    pub service: Arc<str>,
    /// The real server to check.
    pub server: SocketAddr,
    /// The check's settings.
    pub check: Arc<CheckPlan>,
    /// `None`: it is new (down with `alpha`, otherwise up, until its first result). Otherwise the
    /// state of the same check before a restart, or of an equivalent one.
    pub resumed: Option<bool>,
    /// Start it suspended (`ha_suspend`).
    pub suspended: bool,
}
