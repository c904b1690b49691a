//! Requests as they pass through a proxy: what `standfast tail` shows.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// Which requests somebody wants to see: those that fit to everything that is given. The proxy reads the
/// texts, and says what is wrong with them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Choice {
    /// The name of the frontend.
    pub frontend: Option<String>,
    /// The name of the backend.
    pub backend: Option<String>,
    /// The name of the server.
    pub server: Option<String>,
    /// `404`, `5xx` or `400-499`.
    pub status: Option<String>,
    /// It took longer than this, in milliseconds.
    pub slower_than_ms: Option<u64>,
    /// What its path begins with.
    pub path: Option<String>,
    /// The client's address, or its network.
    pub client: Option<String>,
    /// A condition as it follows `if` in haproxy.cfg.
    pub condition: Option<String>,
    /// Whether values in paths and queries are shown: they may be passwords, keys of sessions and the like.
    pub values: bool,
}

impl Choice {
    /// Whether it can find out secrets of clients. A path that reaches into parameters finds their values letter by
    /// letter; the signs that begin them may be encoded, also twice.
    pub fn tells_secrets(&self) -> bool {
        let path = self.path.as_deref().unwrap_or_default().to_ascii_uppercase();
        let signs = ["?", "#", ";", "%3F", "%23", "%3B", "%25"];
        self.values || self.condition.is_some() || signs.iter().any(|sign| path.contains(sign))
    }
}

/// Requests of a proxy, since the batch before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The process that served them.
    pub pid: u32,
    /// In the order in which they ended.
    pub requests: Vec<Passed>,
    /// Number of those that are not told, because the reader was too slow.
    #[serde(default)]
    pub missed: u64,
}

/// A request that has ended, or a session in mode tcp.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passed {
    /// When it began.
    pub time: Timestamp,
    /// The client; `None`: on a unix socket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<SocketAddr>,
    /// Its method; `None`: in mode tcp, or what came was no request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Its path and query as they came.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The frontend.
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
    /// How it ended, in the letters of HAProxy's log: `----`, in mode tcp `--`.
    pub termination: String,
    /// Where its time went.
    pub spent: Spent,
    /// Bytes from the client.
    pub bytes_in: u64,
    /// Bytes to the client.
    pub bytes_out: u64,
    /// How often the connection to a server was tried again.
    #[serde(default)]
    pub retries: u32,
}

/// Where the time of a request went, in milliseconds. The total is the sum of the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// Until the client had sent the request's head; in mode tcp: for handshakes.
    pub client: u64,
    /// In queues, or made to wait by a rule.
    pub queue: u64,
    /// Until the connection to the server stood.
    pub connect: u64,
    /// Until the server had sent the response's head.
    pub server: u64,
    /// While bodies and data were on their way.
    pub transfer: u64,
    /// From the first byte of the request to the end.
    pub total: u64,
}

/// Where a request went: `www → api/web2`.
pub fn route(frontend: &str, backend: Option<&str>, server: Option<&str>) -> String {
    let server = server.map_or(String::new(), |server| format!("/{server}"));
    match backend.filter(|backend| *backend != frontend) {
        Some(backend) => format!("{frontend} → {backend}{server}"),
        None => format!("{frontend}{server}"),
    }
}
