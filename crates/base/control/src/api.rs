//! Requests and replies between the console and the other roles: one JSON value per line.
//!
//! The console writes a [`Request`] and a newline, and the role responds with a [`Reply`] and a newline.
//! After [`Request::Events`] the role writes the stored records as [`Reply::Records`], and then a
//! [`Reply::Event`] for each new one until the other end is closed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::balancing::Balancing;
use crate::drain::HandoverPreview;
use crate::drain::exchange::{Acceptance, Message, Relay};
use crate::journal::{Excerpt, Wanted};
use crate::overrides::{ServerState, Target};
use crate::supervisor::Dump;
use crate::{Record, Snapshot};

/// Maximum length of a request in bytes, newline included. The longest are a draining node's lists of connections.
pub const MAX_REQUEST: usize = 16 << 20;

/// A request: a [`Request`], or one that only a certain role answers.
pub trait ApiRequest: Serialize {
    /// Timeout for the answer.
    fn timeout(&self) -> Duration {
        Duration::from_secs(10)
    }
}

/// Requests that every role answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum Request {
    /// The whole state: [`Reply::Snapshot`] from the failover role, [`Reply::Balancing`] from the
    /// balancer, [`Reply::State`] from others.
    Status,
    /// The stored records, oldest first ([`Reply::Records`]).
    History {
        /// Only those of this instance, group or server.
        #[serde(default)]
        subject: Option<String>,
    },
    /// Streams records: the stored ones ([`Reply::Records`]), then new ones ([`Reply::Event`]).
    Events {
        /// Only records with greater numbers.
        #[serde(default)]
        after: u64,
    },
}

impl ApiRequest for Request {}

/// Requests that only the failover role answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum RouterRequest {
    /// Hands an instance (and its sync group) over to another node without a gap. The answer comes
    /// when a successor was heard ([`Reply::Done`]), or nobody took over ([`Reply::Error`]).
    /// From then on, its status has either a `drain` or the `last_drain` of this handover.
    Handover {
        /// The instance.
        instance: String,
        /// The deadline of the drain; zero: no drain; `None`: `drain_deadline`. For an instance that is draining
        /// already, it replaces the remaining time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deadline: Option<Duration>,
    },
    /// What [`Self::Handover`] would do to open connections ([`Reply::Preview`]). It changes nothing.
    PreviewHandover {
        /// The instance.
        instance: String,
        /// As for the handover.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deadline: Option<Duration>,
    },
    /// Takes part in elections again after a handover.
    Reclaim {
        /// The instance.
        instance: String,
    },
    /// Announces the addresses that an instance holds once more, by gratuitous ARP or neighbour
    /// advertisements ([`Reply::Done`]).
    Announce {
        /// The instance.
        instance: String,
    },
    /// Writes a dump file of this role ([`Reply::Done`]).
    Dump {
        /// Which one.
        what: Dump,
    },
    /// The console relays the messages of drains between this node and the others.
    Relay {
        /// What it brings or fetches.
        step: Relay,
    },
}

impl RouterRequest {
    /// What is ordered, for the journal; `None`: it is no command. It is written before the order is tried, so it must
    /// not state a result.
    pub fn order(&self) -> Option<String> {
        Some(match self {
            Self::Handover { instance, .. } => format!("handover of {instance}"),
            Self::PreviewHandover { .. } | Self::Relay { .. } => return None,
            Self::Reclaim { instance } => format!("undo the handover of {instance}"),
            Self::Announce { instance } => format!("announce the addresses of {instance}"),
            Self::Dump { what } => format!("write a dump file ({what:?})"),
        })
    }

    /// The instance that is concerned, if it is one.
    pub fn instance(&self) -> Option<&str> {
        match self {
            Self::Handover { instance, .. }
            | Self::PreviewHandover { instance, .. }
            | Self::Reclaim { instance }
            | Self::Announce { instance } => Some(instance),
            Self::Dump { .. } | Self::Relay { .. } => None,
        }
    }
}

/// An order with its author, as the console passes it on. A role finds the author in
/// [`Attributed::AUTHOR`].
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Attributed<'a, T> {
    /// The order.
    #[serde(flatten)]
    pub order: &'a T,
    /// Who gives it, in words.
    pub by: &'a str,
}

impl<T> Attributed<'_, T> {
    /// The name of the author's field.
    pub const AUTHOR: &'static str = "by";
}

impl<T: ApiRequest> ApiRequest for Attributed<'_, T> {
    fn timeout(&self) -> Duration {
        self.order.timeout()
    }
}

impl ApiRequest for RouterRequest {
    /// A handover waits for the successor for up to one interval, which is 40.95 s at most in
    /// VRRPv3.
    fn timeout(&self) -> Duration {
        Duration::from_secs(if matches!(self, Self::Handover { .. }) { 45 } else { 10 })
    }
}

/// What the reader of the journals answers besides. It is no role, but the console asks it in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum JournalRequest {
    /// Events from the journals of all roles and proxies ([`Reply::Excerpt`]).
    Excerpt(Wanted),
}

impl ApiRequest for JournalRequest {}

/// Requests that only the balancer answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum ServerRequest {
    /// The state of the selected virtual servers ([`Reply::Balancing`]).
    Servers {
        /// A name as accepted by [`VirtualServer::answers_to`]; `None`: all.
        ///
        /// [`VirtualServer::answers_to`]: crate::balancing::VirtualServer::answers_to
        #[serde(default)]
        virtual_server: Option<String>,
    },
    /// The real servers that a target matches ([`Reply::Servers`]).
    States {
        /// `None`: all.
        #[serde(default)]
        target: Option<Target>,
        /// Whether their connections are counted, which takes a request to the kernel for each service.
        #[serde(default)]
        connections: bool,
    },
    /// Reads the store of overrides again. [`Reply::Done`] has the side effects of the changes, each after `; `.
    Overrides,
    /// Opens IPVS again, and compares its table now ([`Reply::Done`]).
    Retry,
}

impl ApiRequest for ServerRequest {}

/// An answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "reply", content = "value")]
pub enum Reply {
    /// The failover role's answer to [`Request::Status`].
    Snapshot(Box<Snapshot>),
    /// The balancer's answer to [`Request::Status`] and [`ServerRequest::Servers`].
    Balancing(Box<Balancing>),
    /// To [`ServerRequest::States`].
    Servers(Vec<ServerState>),
    /// The answer to [`Request::Status`] of a role whose state is defined in its own crate.
    State(serde_json::Value),
    /// To [`Request::History`], and the first one to [`Request::Events`].
    Records(Vec<Record>),
    /// A record of the event stream.
    Event(Record),
    /// To [`JournalRequest::Excerpt`].
    Excerpt(Box<Excerpt>),
    /// To [`RouterRequest::PreviewHandover`].
    Preview(Box<HandoverPreview>),
    /// To [`Relay::Fetch`].
    DrainMessage(Box<Message>),
    /// To [`Relay::Deliver`].
    DrainAcceptance(Box<Acceptance>),
    /// The request was carried out, or is in progress.
    Done(String),
    /// The request is invalid or failed: the reason, in one sentence.
    Error(String),
}

impl Reply {
    /// Parses one line. Its large deserializer is compiled here once, and all clients share it.
    ///
    /// # Errors
    /// The line is no reply that this version knows.
    #[inline(never)]
    pub fn parse(line: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(line)
    }
}
