//! A client connection, from `accept` to close. Start with `connection`, which drives these steps:
//!
//! | step | what happens | module |
//! |---|---|---|
//! | 1. accept | the listener hands the socket to a worker thread | `accepted` |
//! | 2. handshake | `tcp-request connection`, PROXY header, TLS, `tcp-request session` | `handshake` |
//! | 3. serve `mode tcp` or `udp` | inspect, route, connect, forward bytes, log | `tcp`, `udp` |
//! | or HTTP/1 | one request at a time, with keep-alive in between | `http`, `idle` |
//! | or HTTP/2 and HTTP/3 | one [`Session`] per stream, each served by `http` | `multiplexed` |
//! | 4. close | lingering close, so that no reset destroys the last response | `close` |
//!
//! TCP and HTTP share the other modules:
//!
//! | module | job |
//! |---|---|
//! | `route` | runs a proxy's phases, chooses the backend, acquires a server connection |
//! | `rule_lists` | runs a list of rules and awaits its actions |
//! | `content` | `tcp-request content` |
//! | `response_rules` | `tcp-response content` and `http-response` |
//! | `write` | writes the proxy's own bytes to the client |

mod arrival;
mod close;
mod content;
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
use proxy_transport::transport::Stream;

use self::connection::boxed;
use crate::filters::script::{filter, service};
use crate::state::Counted;
use crate::state::sessions::{Listed, Served, Timer};
use crate::txn::termination::{End, Halt};
use crate::txn::{SessionState, Transaction};
use crate::upstream::affinity::Affinity;
use crate::upstream::cookie;
use crate::upstream::private::OwnLinks;

pub use self::arrival::{Admitted, Arrival, Origin};
pub use self::connection::spawn;
pub use self::handshake::{is_session_at_once, log_failed_quic_handshake, quic_initial_rules};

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
    pub ready: Millis,
    /// The server that the client sticks to. `None`: not determined yet.
    pub affinity: Option<Affinity>,
    /// The dates in the client's persistence cookie.
    pub cookie_dates: cookie::CookieDates,
    /// Server connections that only this client may use.
    pub own: OwnLinks,
    /// The HTTP versions that the client may use.
    pub speaks: ClientProtocol,
    /// Keeps the session counted and listed.
    pub counted: Presence,
}

/// Guards held for the life of a session. A connection is counted in its frontend; a stream has an entry in the session
/// list.
pub(crate) type Presence = (Option<Counted>, Option<Listed>);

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
    Nothing,
}

impl ClientProtocol {
    /// Converts the argument of `proto`.
    pub(crate) fn only(protocol: &str) -> Self {
        match protocol {
            "h2" => Self::Http2,
            "none" => Self::Nothing,
            _ => Self::Http1,
        }
    }
}

impl Session {
    /// Creates the session for a connection's next request, which the client could send from `ready_at` on.
    pub(crate) fn of_request(
        state: SessionState,
        ready: Millis,
        client: Side,
        timer: Timer,
        counted: Presence,
    ) -> Box<Self> {
        let mut session = boxed(|| Self::new(state.next(true, ready), client, timer, counted));
        session.ready = ready;
        session
    }

    /// Creates a session that is ready now.
    #[inline]
    pub(crate) fn new(txn: Transaction, client: Side, timer: Timer, counted: Presence) -> Self {
        Self {
            txn,
            client,
            timer,
            ready: clock::now(),
            affinity: None,
            cookie_dates: cookie::CookieDates::default(),
            own: OwnLinks::default(),
            speaks: ClientProtocol::Any,
            counted,
        }
    }

    /// Milliseconds since the first byte of the request.
    pub(crate) fn since_request(&self) -> i64 {
        (clock::now() - self.ready) as i64 - self.txn.record.idle
    }

    pub(crate) fn limits(&self) -> ::http::h1::Limits {
        self.txn.limits()
    }

    /// Whether the connection must close after this request: the process is stopping, or the session was asked to
    /// close.
    pub(crate) fn is_stopping(&self) -> bool {
        self.txn.world.sends_away() || self.txn.served.as_deref().is_some_and(Served::is_parting)
    }

    /// Whether a response that starts now may offer keep-alive. A stop or reload may have happened since its request.
    pub(crate) fn may_stay(&mut self) -> bool {
        let newer = self.txn.world.process.newer(&self.txn.world);
        !self.is_stopping() && newer.is_none_or(|world| self.txn.front_in(&world).is_some())
    }

    /// Applies pending `set-tos` and `set-mark` values to the client's socket.
    pub(crate) fn mark(&mut self) {
        let marks = std::mem::take(&mut self.txn.marks);
        if marks != (None, None) {
            self.client.stream.mark(marks);
        }
    }

    /// Ends the connection and all its streams because a rule rejected it.
    pub(crate) fn reject(&mut self, ending: Disconnect) {
        match &self.client.stream {
            Stream::Http2(stream) => stream.end_connection(ending),
            stream if ending != Disconnect::Reset => {
                stream.end_on_drop(ending);
                // Drop the transport now, without close_notify.
                self.client.stream = Stream::nowhere();
            }
            _ => {}
        }
    }

    /// Waits because a rule asks for it. A stream that is reset while its response is delayed continues: the server has
    /// done its work, and later rules may count a failed login, which the client can infer from the delay.
    ///
    /// # Errors
    /// The client disconnected, and the request ends in this phase. Disconnecting must not bypass the delay.
    pub(crate) async fn delay(&mut self, until: Millis, phase: u8) -> Result<(), End> {
        let client = self.txn.aborts_on_close().then_some((&mut self.client, Gone::Anyhow));
        if unless_gone(client, self.timer.until(until)).await.is_none() {
            self.txn.halted(Halt::Client, phase);
            return Err(End::Close);
        }
        if phase == b'H' { Ok(()) } else { self.txn.unless_given_up(phase) }
    }

    /// Counts the request and writes its log line, after `up` bytes from the client and `down` bytes to it. Call it when the
    /// server's connection and slot are free again.
    fn conclude(&mut self, up: u64, down: u64) {
        filter::end(&mut self.txn);
        service::learn(&mut self.txn);
        self.txn.conclude(up, down);
    }
}
