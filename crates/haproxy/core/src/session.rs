//! A client connection, from `accept` to close. Start with `connection`, which drives these steps:
//!
//! | step | what happens | module |
//! |---|---|---|
//! | 1. accept | the listener hands the socket to a worker thread | `accepted` |
//! | 2. handshake | `tcp-request connection`, PROXY header, TLS, `tcp-request session` | `handshake` |
//! | 3. serve `mode tcp` or `udp` | inspect, route, connect, forward bytes, log | `tcp`, `udp` |
//! | or HTTP/1 | one request at a time, with keep-alive in between | `http`, `idle` |
//! | or HTTP/2 and HTTP/3 | one `Session` per stream, each served by `http` | `multiplexed` |
//! | 4. close | lingering close, so that no reset destroys the last response | `close` |
//!
//! TCP and HTTP share the other modules:
//!
//! | module | job |
//! |---|---|
//! | `route` | runs a proxy's phases, chooses the backend, acquires a server connection |
//! | `rule_lists` | runs a list of rules and awaits its actions |
//! | `content` | `tcp-request content` |
//! | `password` | waits for the hash of a request's password |
//! | `response_rules` | `tcp-response content` and `http-response` |
//! | `write` | writes the proxy's own bytes to the client |

mod accepted;
mod close;
mod content;
mod password;
mod response_rules;
mod route;
mod rule_lists;
mod write;

pub(crate) mod connection;
pub(crate) mod handshake;
pub(crate) mod http;
mod idle;
mod multiplexed;

mod tcp;
mod udp;

use proxy_io::clock::{self, Millis};
use proxy_transport::side::{Gone, Side, unless_gone};
use proxy_transport::sockopt::Disconnect;
use proxy_transport::transport::Transport;
use sample::termination::Phase;

use self::connection::boxed;
use crate::filters::script::{filter, service};
use crate::state::CountedSession;
use crate::state::sessions::{SessionHandle, SessionRegistration, Timer};
use crate::txn::termination::{Abort, Halt};
use crate::txn::{SessionState, Transaction};
use crate::upstream::affinity::Affinity;
use crate::upstream::cookie;
use crate::upstream::private::PrivateConnections;

pub use self::accepted::{Accepted, AcceptedSocket, ConnectionGuard};
pub use self::connection::spawn;
pub use self::handshake::{
    counts_as_session_on_accept, log_failed_quic_handshake, quic_initial_rules,
};

/// A client connection that is being served, or one HTTP/2 or HTTP/3 stream of it.
#[derive(Debug)]
pub(crate) struct Session {
    /// The current request, or the TCP session.
    pub txn: Transaction,
    /// The client's transport and input buffer.
    pub client: Side,
    /// The timer for all of the session's timeouts.
    pub timer: Timer,
    /// When the connection was ready for its first byte, or the last request ended.
    pub ready_at: Millis,
    /// The server that the client sticks to. `None`: not determined yet.
    pub affinity: Option<Affinity>,
    /// The dates in the client's persistence cookie.
    pub cookie_dates: cookie::CookieDates,
    /// Server connections that only this client may use.
    pub private_connections: PrivateConnections,
    /// The HTTP versions that the client may use.
    pub protocol: ClientProtocol,
    /// Keeps the session counted and listed.
    pub registration: Registration,
}

/// Guards held for the life of a session. A connection is counted in its frontend; a stream has an entry in the session
/// list.
pub(crate) type Registration = (Option<CountedSession>, Option<SessionRegistration>);

/// The protocol that a client uses in `mode http`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    /// HTTP/1, or HTTP/2 if the client starts with its preface.
    Any,
    /// HTTP/1 only.
    Http1,
    /// HTTP/2 from the first byte, or HTTP/3.
    Http2,
    /// No HTTP at all (`proto none`).
    NoHttp,
}

impl ClientProtocol {
    /// Converts the argument of `proto`.
    pub(crate) fn from_proto(protocol: &str) -> Self {
        match protocol {
            "h2" => Self::Http2,
            "none" => Self::NoHttp,
            _ => Self::Http1,
        }
    }
}

impl Session {
    /// Creates the session for a connection's next request, which the client could send from `ready_at` on.
    pub(crate) fn for_request(
        state: SessionState,
        ready_at: Millis,
        client: Side,
        timer: Timer,
        registration: Registration,
    ) -> Box<Self> {
        let mut session = boxed(|| {
            Self::new(state.into_transaction(true, ready_at), client, timer, registration)
        });
        session.ready_at = ready_at;
        session
    }

    /// Creates a session that is ready now.
    #[inline(always)] // So that it is built in its box.
    pub(crate) fn new(
        txn: Transaction,
        client: Side,
        timer: Timer,
        registration: Registration,
    ) -> Self {
        Self {
            txn,
            client,
            timer,
            ready_at: clock::now(),
            affinity: None,
            cookie_dates: cookie::CookieDates::default(),
            private_connections: PrivateConnections::default(),
            protocol: ClientProtocol::Any,
            registration,
        }
    }

    /// Milliseconds since the first byte of the request.
    pub(crate) fn request_elapsed(&self) -> i64 {
        (clock::now() - self.ready_at) as i64 - self.txn.record.idle
    }

    /// Whether the HAProxy version in effect has this behaviour.
    fn has(&self, change: haproxy_cfg::Change) -> bool {
        self.txn.generation.config.global.version.has(change)
    }

    pub(crate) fn head_limits(&self) -> ::http::h1::Limits {
        self.txn.head_limits()
    }

    /// Whether the connection must close after this request: the process is stopping, or the session was asked to
    /// close.
    pub(crate) fn is_stopping(&self) -> bool {
        self.txn.generation.should_close_client()
            || self.txn.handle.as_deref().is_some_and(SessionHandle::is_closing)
    }

    /// Whether the address that the client is connected to is about to leave this machine.
    pub(crate) fn is_leaving(&self) -> bool {
        self.txn.handle.as_deref().is_some_and(SessionHandle::is_leaving)
    }

    /// Whether a response that starts now may offer keep-alive. A stop or reload may have happened since its request.
    pub(crate) fn may_keep_alive(&mut self) -> bool {
        let newer = self.txn.generation.process.newer(&self.txn.generation);
        !self.is_stopping()
            && !self.is_leaving()
            && newer.is_none_or(|generation| self.txn.compatible_frontend(&generation).is_some())
    }

    /// Applies pending `set-tos` and `set-mark` values to the client's socket.
    pub(crate) fn apply_marks(&mut self) {
        let marks = std::mem::take(&mut self.txn.marks);
        if marks != (None, None) {
            self.client.transport.mark(marks);
        }
    }

    /// Ends the connection and all its streams because a rule rejected it.
    pub(crate) fn reject(&mut self, disconnect: Disconnect) {
        match &self.client.transport {
            Transport::Multiplexed(stream) => stream.end_connection(disconnect),
            stream if disconnect != Disconnect::Reset => {
                stream.end_on_drop(disconnect);
                // Drop the transport now, without close_notify.
                self.client.transport = Transport::disconnected();
            }
            _ => {}
        }
    }

    /// Waits because a rule asks for it. A stream that is reset while its response is delayed continues: the server has
    /// done its work, and later rules may count a failed login, which the client can infer from the delay.
    ///
    /// # Errors
    /// The client disconnected, and the request ends in this phase. Disconnecting must not bypass the delay.
    pub(crate) async fn delay(&mut self, until: Millis, phase: Phase) -> Result<(), Abort> {
        let client = self.txn.aborts_on_close().then_some((&mut self.client, Gone::Always));
        if unless_gone(client, self.timer.until(until)).await.is_none() {
            self.txn.record_halt(Halt::ClientAbort, phase);
            return Err(Abort::Close);
        }
        if phase == Phase::Headers { Ok(()) } else { self.txn.check_stream_reset(phase) }
    }

    /// Counts the request and writes its log line, after `up` bytes from the client and `down` bytes to it. Call it when the
    /// server's connection and slot are free again.
    fn finish_and_log(&mut self, up: u64, down: u64) {
        filter::end(&mut self.txn);
        service::merge_variables(&mut self.txn);
        self.txn.finish_and_log(up, down);
    }
}
