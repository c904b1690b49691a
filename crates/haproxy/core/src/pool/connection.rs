//! A connection to a server.

use std::io;
use std::sync::Arc;

use proxy_io::clock::Millis;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use sample::inputs::Connection;

use super::spec::ConnectSpec;

#[derive(Debug)]
pub(crate) struct ServerConnection {
    /// The transport and its buffers.
    pub side: Side,
    /// What expressions see of the connection.
    pub info: Arc<Connection>,
    /// The settings that the connection was made with.
    pub spec: ConnectSpec,
    /// The connection carried requests before this one.
    pub reused: bool,
    /// The client has authenticated the connection (NTLM), so no other client may use it.
    pub private: bool,
    /// The number of requests that the connection has carried.
    pub uses: u32,
    /// The protocol violations of an HTTP/1 server.
    pub glitches: u32,
    /// When the connection is closed unless it is reused.
    pub kept_until: Millis,
    /// The capabilities from an agent's hello (`filter spoe`).
    pub agent_capabilities: AgentCapabilities,
    /// How long the connection may stay idle. `None`: the server's settings apply.
    pub idle_timeout: Option<Millis>,
    /// The last exchange sent data to the server and succeeded. The server may still be reading that data.
    pub has_uploaded: bool,
    /// While the connection is idle and private to one client: its server's pool, with which it is closed.
    pub pool: Option<std::sync::Weak<crate::pool::idle::IdlePool>>,
}

impl ServerConnection {
    /// Wraps a newly established connection.
    pub(crate) fn new(side: Side, info: Arc<Connection>, spec: ConnectSpec) -> Self {
        Self {
            side,
            info,
            spec,
            reused: false,
            private: false,
            uses: 0,
            glitches: 0,
            kept_until: 0,
            agent_capabilities: AgentCapabilities::default(),
            idle_timeout: None,
            has_uploaded: false,
            pool: None,
        }
    }

    /// A connection to a service or a cache within the process.
    pub(crate) fn internal(side: Side) -> Box<ServerConnection> {
        let mut connection = Self::new(side, Arc::default(), ConnectSpec::default());
        connection.private = true;
        Box::new(connection)
    }

    /// Reserves the connection for its current client.
    pub(crate) fn keep_private(&mut self) {
        self.private = true;
        if let Transport::Multiplexed(stream) = &self.side.transport {
            stream.keep_private();
        }
    }

    /// Whether the server has neither closed the connection nor sent unsolicited data.
    pub(crate) fn is_alive(&mut self) -> bool {
        let silent = self.side.input.is_empty()
            && self.side.input.fill_now(&mut self.side.transport).is_pending();
        if !silent {
            self.side.input.clear();
        }
        silent
    }
}

impl Drop for ServerConnection {
    /// The side that closes first holds its port in TIME_WAIT for a minute, so under load the ports to this server
    /// would run out. A reset frees the port at once, but discards undelivered data, such as the rest of an upload to
    /// which the server responded early.
    fn drop(&mut self) {
        let is_sending = || self.has_uploaded && self.side.backlog().is_some_and(|it| it.has_data);
        if !self.side.transport.is_closed_by_peer() && !is_sending() {
            // Not in `mode tcp`, where a truncated stream would look complete.
            if self.uses > 0 {
                self.side.transport.notify_server();
            }
            self.side.transport.reset_on_drop();
        }
    }
}

/// Why a connection attempt failed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConnectError {
    /// The server refused the connection or is unreachable.
    Refused,
    /// The TLS handshake failed, with these values of `bc_err` and `ssl_bc_err`.
    Handshake(u8, u32),
    /// `timeout connect`
    Timeout,
    /// No port, memory or descriptor is left.
    Exhausted,
}

/// A failed connection attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub reason: ConnectError,
    /// Another request shared the attempt and counts it against the server, which has failed only once.
    pub is_shared: bool,
}

impl From<ConnectError> for Failure {
    fn from(reason: ConnectError) -> Self {
        Self { reason, is_shared: false }
    }
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind as Kind;
        match error.kind() {
            Kind::AddrNotAvailable | Kind::AddrInUse | Kind::OutOfMemory => Self::Exhausted,
            _ if proxy_io::reserve::is_exhausted(&error) => Self::Exhausted,
            _ => Self::Refused,
        }
    }
}

/// The capabilities from an SPOE agent's hello.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AgentCapabilities {
    pub max_frame_size: usize,
    /// The agent accepts fragmented payloads.
    pub fragments: bool,
    /// The agent accepts the next notification before it has responded to the last.
    pub pipelines: bool,
}
