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
use crate::journal::{Excerpt, ExcerptQuery};
use crate::overrides::{ServerState, Target};
use crate::supervisor::Dump;
use crate::{Record, Snapshot};

/// Maximum length of a request in bytes, newline included. The longest are a draining node's lists of connections.
pub const MAX_REQUEST: usize = 16 << 20;

/// A request: a [`Request`], or one that only a certain role handles.
pub trait ApiRequest: Serialize {
    /// The timeout for the response.
    fn timeout(&self) -> Duration {
        Duration::from_secs(10)
    }
}

/// Requests that every role handles.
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

/// Requests that only the failover role handles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum RouterRequest {
    /// Hands an instance (and its sync group) over to another node without a gap. The response comes when a successor's
    /// advert arrives ([`Reply::Done`]), or no node took over ([`Reply::Error`]). From then on, the instance's status
    /// has either a `drain` or the `last_drain` of this handover.
    Handover {
        instance: String,
        /// The deadline of the drain; zero: no drain; `None`: `drain_deadline`. For an instance that is draining
        /// already, it replaces the remaining time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deadline: Option<Duration>,
    },
    /// What [`Self::Handover`] would do to open connections ([`Reply::Preview`]). It changes nothing.
    PreviewHandover {
        instance: String,
        /// As for the handover.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deadline: Option<Duration>,
    },
    /// Rejoins the election after a handover.
    Reclaim { instance: String },
    /// Announces the addresses that an instance holds once more, by gratuitous ARP or neighbour
    /// advertisements ([`Reply::Done`]).
    Announce { instance: String },
    /// Writes a dump file of this role ([`Reply::Done`]).
    Dump { what: Dump },
    /// The console relays the messages of drains between this node and the others.
    Relay { step: Relay },
}

impl RouterRequest {
    /// Describes the command for the journal; `None`: this request is not a command. The text is written before the
    /// command runs, so it must not state a result.
    pub fn describe_command(&self) -> Option<String> {
        Some(match self {
            Self::Handover { instance, .. } => format!("handover of {instance}"),
            Self::PreviewHandover { .. } | Self::Relay { .. } => return None,
            Self::Reclaim { instance } => format!("undo the handover of {instance}"),
            Self::Announce { instance } => format!("announce the addresses of {instance}"),
            Self::Dump { what } => format!("write a dump file ({what:?})"),
        })
    }

    /// The instance that the request applies to, if any.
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

/// A command with its author, as the console forwards it. A role finds the author in [`Attributed::AUTHOR`].
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Attributed<'a, T> {
    #[serde(flatten)]
    pub command: &'a T,
    /// The user who sent the command, for display.
    pub by: &'a str,
}

impl<T> Attributed<'_, T> {
    /// The name of the author's field.
    pub const AUTHOR: &'static str = "by";
}

impl<T: ApiRequest> ApiRequest for Attributed<'_, T> {
    fn timeout(&self) -> Duration {
        self.command.timeout()
    }
}

impl ApiRequest for RouterRequest {
    /// A handover waits for the successor for up to one interval, which is 40.95 s at most in
    /// VRRPv3.
    fn timeout(&self) -> Duration {
        Duration::from_secs(if matches!(self, Self::Handover { .. }) { 45 } else { 10 })
    }
}

/// Additional requests of the journal reader. It is not a role, but the console queries it in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum JournalRequest {
    /// Events from the journals of all roles and proxies ([`Reply::Excerpt`]).
    Excerpt(ExcerptQuery),
}

impl ApiRequest for JournalRequest {}

/// Requests that only the balancer handles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
pub enum ServerRequest {
    /// The state of the selected virtual servers ([`Reply::Balancing`]).
    Servers {
        /// A name as accepted by [`VirtualServer::matches_name`]; `None`: all.
        ///
        /// [`VirtualServer::matches_name`]: crate::balancing::VirtualServer::matches_name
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
    /// Reloads the override store. [`Reply::Done`] lists the side effects of the changes, each after `; `.
    Overrides,
    /// Opens IPVS again, and compares its table now ([`Reply::Done`]).
    Retry,
}

impl ApiRequest for ServerRequest {}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "reply", content = "value")]
pub enum Reply {
    /// The failover role's response to [`Request::Status`].
    Snapshot(Box<Snapshot>),
    /// The balancer's response to [`Request::Status`] and [`ServerRequest::Servers`].
    Balancing(Box<Balancing>),
    /// The response to [`ServerRequest::States`].
    Servers(Vec<ServerState>),
    /// The response to [`Request::Status`] of a role whose state is defined in its own crate.
    State(serde_json::Value),
    /// The response to [`Request::History`], and the first response to [`Request::Events`].
    Records(Vec<Record>),
    /// A record of the event stream.
    Event(Record),
    /// The response to [`JournalRequest::Excerpt`].
    Excerpt(Box<Excerpt>),
    /// The response to [`RouterRequest::PreviewHandover`].
    Preview(Box<HandoverPreview>),
    /// The response to [`Relay::Fetch`].
    DrainMessage(Box<Message>),
    /// The response to [`Relay::Deliver`].
    DrainAcceptance(Box<Acceptance>),
    /// The request was carried out, or is in progress.
    Done(String),
    /// The request is invalid or failed: the reason, in one sentence.
    Error(String),
}

impl Reply {
    /// Parses one line. Its large deserializer is compiled here once, and all clients share it.
    #[inline(never)]
    pub fn parse(line: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(line)
    }
}
