//! The life of a client's connection.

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

/// A client's connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// What is known of it.
    pub txn: Transaction,
    /// The connection.
    pub client: Side,
    /// Its time-outs.
    pub timer: Timer,
    /// When the connection was ready for its first byte, or the last request ended.
    pub ready: Millis,
    /// Where the client belongs. `None`: nobody has looked yet.
    pub affinity: Option<Affinity>,
    /// When its cookie was set.
    pub cookie_dates: cookie::CookieDates,
    /// Connections to servers that only this client may use.
    pub own: OwnLinks,
    /// Which versions of HTTP may come.
    pub speaks: ClientProtocol,
    /// Where it counts.
    pub counted: Presence,
}

/// Where a session counts as long as it lives: a connection as one of the frontend, a stream of HTTP/2
/// among those who are served.
pub(crate) type Presence = (Option<Counted>, Option<Listed>);

/// What a client speaks in `mode http`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    /// HTTP/1, or HTTP/2 if it begins so.
    Any,
    /// HTTP/1 and nothing else.
    Http1,
    /// HTTP/2 from the first byte, or HTTP/3.
    Http2,
    /// No HTTP at all (`proto none`).
    Nothing,
}

impl ClientProtocol {
    /// What `proto` says.
    pub(crate) fn only(protocol: &str) -> Self {
        match protocol {
            "h2" => Self::Http2,
            "none" => Self::Nothing,
            _ => Self::Http1,
        }
    }
}

impl Session {
    /// One for the next request of a connection, which could come since `ready`.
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

    /// One that begins now.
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

    /// Clients are told to ask elsewhere: the process stops, or this one's turn to go has come.
    pub(crate) fn is_stopping(&self) -> bool {
        self.txn.world.sends_away() || self.txn.served.as_deref().is_some_and(Served::is_parting)
    }

    /// Whether an answer that begins now may invite another request: a stop or a reload may have come since its own.
    pub(crate) fn may_stay(&mut self) -> bool {
        let newer = self.txn.world.process.newer(&self.txn.world);
        !self.is_stopping() && newer.is_none_or(|world| self.txn.front_in(&world).is_some())
    }

    /// Gives the client's connection what rules have marked it with.
    pub(crate) fn mark(&mut self) {
        let marks = std::mem::take(&mut self.txn.marks);
        if marks != (None, None) {
            self.client.stream.mark(marks);
        }
    }

    /// A rule ends the connection, with all that it carries.
    pub(crate) fn reject(&mut self, ending: Disconnect) {
        match &self.client.stream {
            Stream::Http2(stream) => stream.end_connection(ending),
            stream if ending != Disconnect::Reset => {
                stream.end_on_drop(ending);
                // At once: nobody says farewell.
                self.client.stream = Stream::nowhere();
            }
            _ => {}
        }
    }

    /// Waits because a rule says so. A stream that is given up while its answer waits goes on: the server has done its
    /// work, and later rules may count a failed login, which the client can tell from the wait.
    ///
    /// # Errors
    /// The client has gone, and the request ends in this phase: leaving is no way around the delay.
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
