//! `filter spoe`: agents that receive session and request data and set variables.

use std::time::Duration;

use sample::{Condition, Expression, variables};

use super::Name;
use super::log::Logging;

/// An agent and what it is told.
#[derive(Clone, Debug, Default)]
pub struct Engine {
    /// `engine`, or the agent's name.
    pub name: Name,
    /// The name of the `spoe-agent` section.
    pub agent: Name,
    /// `use-backend`: its servers are where the agent runs.
    pub backend: Name,
    /// `option var-prefix`: what stands before the names of the variables that it sets.
    pub prefix: String,
    /// `timeout hello`, `timeout idle` and `timeout processing`
    pub timeouts: [Option<Duration>; 3],
    /// From 3.1 on: agents that are down get no questions, and `retries` ends the wait for one that cannot be reached.
    pub gives_up: bool,
    /// `max-frame-size`; `None`: as much as a buffer takes.
    pub largest_frame: Option<usize>,
    /// `option send-frag-payload`: what is larger than a frame may go in several.
    pub fragments: bool,
    /// `option pipelining`: an agent that can gets several questions at a time.
    pub pipelines: bool,
    /// `max-waiting-frames`: so many on each connection.
    pub most_waiting: usize,
    /// `option continue-on-error`: the next events of a request are told although one went wrong.
    pub goes_on: bool,
    /// `option force-set-var`: it may make variables of the process.
    pub trusted: bool,
    /// `register-var-names`: it may make these anyway. Without the prefix.
    pub registered: Vec<String>,
    /// `option set-on-error`
    pub error: Option<variables::Name>,
    /// `option set-process-time`
    pub time: Option<variables::Name>,
    /// `option set-total-time`
    pub total_time: Option<variables::Name>,
    /// `maxconnrate`: new connections in a second.
    pub connection_rate: Option<u32>,
    /// `maxerrrate`: errors in a second, after which nobody is asked.
    pub error_rate: Option<u32>,
    /// `log` lines.
    pub logs: Logging,
    /// `option dontlog-normal`: only errors are logged.
    pub logs_errors_only: bool,
    /// `messages` of the agent.
    pub messages: Vec<Message>,
    /// `groups`, which rules send: names and messages.
    pub groups: Vec<(Name, Vec<Message>)>,
}

/// `spoe-message`
#[derive(Clone, Debug)]
pub struct Message {
    /// Its name.
    pub name: Name,
    /// `args`: names, which may be empty, and values.
    pub arguments: Vec<(String, Expression)>,
    /// `event`: when it is sent; `None`: only with its group.
    pub event: Option<(Event, Option<Condition>)>,
}

/// When messages are sent.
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
    /// All of them.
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

    /// Its name in files and logs.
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
