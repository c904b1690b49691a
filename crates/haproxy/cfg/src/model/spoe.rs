//! `filter spoe`: agents that receive session and request data and set variables.

use std::time::Duration;

use sample::{Condition, Expression, variables};

use super::Name;
use super::log::Logging;

/// An SPOE engine: an agent and the messages that it receives.
#[derive(Clone, Debug, Default)]
pub struct Engine {
    /// `engine`, or the agent's name.
    pub name: Name,
    /// The name of the `spoe-agent` section.
    pub agent: Name,
    /// `use-backend`: the backend whose servers run the agent.
    pub backend: Name,
    /// `option var-prefix`: the prefix of the variables that the agent sets.
    pub prefix: String,
    /// `timeout hello`, `timeout idle` and `timeout processing`
    pub timeouts: [Option<Duration>; 3],
    /// Since HAProxy 3.1: agents that are down get no requests, and `retries` limits the wait for an unreachable one.
    pub fails_fast: bool,
    /// `max-frame-size`; `None`: as much as fits in a buffer.
    pub max_frame_size: Option<usize>,
    /// `option send-frag-payload`: a payload that exceeds a frame may be fragmented.
    pub fragments: bool,
    /// `option pipelining`: send several requests at once to an agent that supports it.
    pub pipelines: bool,
    /// `max-waiting-frames`, per connection.
    pub max_waiting_frames: usize,
    /// `option continue-on-error`: send the later events of a request even after one has failed.
    pub continue_on_error: bool,
    /// `option force-set-var`: the agent may create `proc` variables that are not registered.
    pub force_set_var: bool,
    /// `register-var-names`: `proc` variables that the agent may always create, without the prefix.
    pub registered: Vec<String>,
    /// `option set-on-error`
    pub error: Option<variables::Name>,
    /// `option set-process-time`
    pub time: Option<variables::Name>,
    /// `option set-total-time`
    pub total_time: Option<variables::Name>,
    /// `maxconnrate`: new connections per second.
    pub connection_rate: Option<u32>,
    /// `maxerrrate`: the errors per second above which no request is sent to the agent.
    pub error_rate: Option<u32>,
    /// `log` lines.
    pub logs: Logging,
    /// `option dontlog-normal`: only errors are logged.
    pub logs_errors_only: bool,
    /// `messages` of the agent.
    pub messages: Vec<Message>,
    /// `groups`, which `send-spoe-group` sends: each name with its messages.
    pub groups: Vec<(Name, Vec<Message>)>,
}

/// `spoe-message`
#[derive(Clone, Debug)]
pub struct Message {
    pub name: Name,
    /// `args`: names, which may be empty, and values.
    pub arguments: Vec<(String, Expression)>,
    /// `event`: when the message is sent; `None`: only with its group.
    pub event: Option<(Event, Option<Condition>)>,
}

/// An event that triggers messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// `on-client-session`
    ClientSession,
    /// `on-frontend-tcp-request`
    FrontendTcp,
    /// `on-backend-tcp-request`
    BackendTcp,
    /// `on-frontend-http-request`
    FrontendHttp,
    /// `on-backend-http-request`
    BackendHttp,
    /// `on-server-session`
    ServerSession,
    /// `on-tcp-response`
    TcpResponse,
    /// `on-http-response`
    HttpResponse,
}

impl Event {
    pub const ALL: [Self; 8] = [
        Self::ClientSession,
        Self::FrontendTcp,
        Self::BackendTcp,
        Self::FrontendHttp,
        Self::BackendHttp,
        Self::ServerSession,
        Self::TcpResponse,
        Self::HttpResponse,
    ];

    /// The event's name in files and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ClientSession => "on-client-session",
            Self::FrontendTcp => "on-frontend-tcp-request",
            Self::BackendTcp => "on-backend-tcp-request",
            Self::FrontendHttp => "on-frontend-http-request",
            Self::BackendHttp => "on-backend-http-request",
            Self::ServerSession => "on-server-session",
            Self::TcpResponse => "on-tcp-response",
            Self::HttpResponse => "on-http-response",
        }
    }
}
