//! Requests as they pass through a proxy: what `standfast tail` shows.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// Selects the requests that match all given fields. The proxy parses the texts, and reports errors in them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestFilter {
    /// The name of the frontend.
    pub frontend: Option<String>,
    /// The name of the backend.
    pub backend: Option<String>,
    /// The name of the server.
    pub server: Option<String>,
    /// `404`, `5xx` or `400-499`.
    pub status: Option<String>,
    /// The minimum duration in milliseconds, exclusive.
    pub slower_than_ms: Option<u64>,
    /// A prefix of the path.
    pub path: Option<String>,
    /// The client's address, or its network.
    pub client: Option<String>,
    /// A condition as it follows `if` in haproxy.cfg.
    pub condition: Option<String>,
    /// Whether values in paths and queries are shown. They may be passwords, session keys or other secrets.
    pub values: bool,
}

impl RequestFilter {
    /// Whether this filter can reveal secrets of clients. A path prefix that extends into parameters can guess their
    /// values one character at a time. The delimiters before them may be percent-encoded, even twice.
    pub fn may_reveal_secrets(&self) -> bool {
        let path = self.path.as_deref().unwrap_or_default().to_ascii_uppercase();
        let delimiters = ["?", "#", ";", "%3F", "%23", "%3B", "%25"];
        self.values
            || self.condition.is_some()
            || delimiters.iter().any(|delimiter| path.contains(delimiter))
    }
}

/// The requests of a proxy since the previous batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The process that served them.
    pub pid: u32,
    /// In the order in which they ended.
    pub requests: Vec<CompletedRequest>,
    /// The number of requests that were dropped because the reader was too slow.
    #[serde(default)]
    pub missed: u64,
}

/// A request that has ended, or a session in mode tcp.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedRequest {
    /// When it started.
    pub time: Timestamp,
    /// The client; `None`: on a unix socket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<SocketAddr>,
    /// Its method; `None`: in mode tcp, or the input was not a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Its path and query as received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    pub frontend: String,
    /// The backend, if one was chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// The server, if one was chosen, or `<STATS>` and the like.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// The response's status; `None`: there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// Its termination state, as in HAProxy's log: `----`, in mode tcp `--`.
    pub termination: String,
    pub spent: PhaseDurations,
    /// Bytes from the client.
    pub bytes_in: u64,
    /// Bytes to the client.
    pub bytes_out: u64,
    /// How often the connection to a server was tried again.
    #[serde(default)]
    pub retries: u32,
}

/// The duration of each phase of a request, in milliseconds. The total is the sum of the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseDurations {
    /// Until the client had sent the request's head; in mode tcp: for handshakes.
    pub client: u64,
    /// In queues, or delayed by a rule.
    pub queue: u64,
    /// Until the connection to the server was established.
    pub connect: u64,
    /// Until the server had sent the response's head.
    pub server: u64,
    /// While bodies and data were transferred.
    pub transfer: u64,
    /// From the first byte of the request to the end.
    pub total: u64,
}

/// Formats the route of a request: `www → api/web2`.
pub fn route(frontend: &str, backend: Option<&str>, server: Option<&str>) -> String {
    let server = server.map_or(String::new(), |server| format!("/{server}"));
    match backend.filter(|backend| *backend != frontend) {
        Some(backend) => format!("{frontend} → {backend}{server}"),
        None => format!("{frontend}{server}"),
    }
}
