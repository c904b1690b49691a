//! Drives a multiplexed connection: moves bytes between its socket and its codec, and wakes the users of its streams.

mod supervisor;

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use http::h2::{Connection, Malformed, Reason, Role, Settings};
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use sample::inputs::StreamProbe;
use sample::termination::Cause;

use self::supervisor::Supervisor;
use crate::mux::{Codec, Shared, Stream};
use crate::side::Side;

pub use self::supervisor::Supervision;

/// How often the count of frames that make no progress is reset.
const FLOOD_INTERVAL: Millis = 10_000;
/// For how long after `GOAWAY` requests are served that the client may have sent before receiving it.
const GOAWAY_GRACE: Millis = 1000;

/// The driver of an HTTP/2, HTTP/3 or FastCGI connection.
#[derive(Debug)]
pub struct Driver {
    side: Side,
    shared: Arc<Mutex<Shared>>,
    flood_reset_at: Millis,
    /// TLS may still hold what was sent.
    unflushed: bool,
    closed: bool,
    /// Set for servers, whose responses count even if they no longer accept writes.
    reads_after_write_error: bool,
    /// When the grace after [`Self::go_away`] ends.
    grace_ends: Option<Millis>,
    refuses_new_streams: bool,
    supervisor: Supervisor,
}

/// What [`Driver::poll`] reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverEvent {
    /// The peer has opened this stream.
    Opened(u32),
    /// The connection has ended.
    Closed,
}

impl Driver {
    /// Takes over a client connection, with the input that it has already received.
    pub fn new(side: Side, role: Role, settings: Settings) -> Self {
        #[cfg(feature = "http3")]
        let side = match side.transport {
            crate::transport::Transport::Quic(connection) => {
                let client = crate::mux::http3::Client::new(*connection, &settings);
                let disconnected = Side::new(crate::transport::Transport::disconnected());
                return Self::with_codec(disconnected, Codec::Http3(Box::new(client)));
            }
            transport => Side { transport, ..side },
        };
        Self::with_codec(side, Codec::Http2(Connection::new(role, settings)))
    }

    /// Takes over a connection to a server.
    pub fn to_server(side: Side, codec: Codec) -> Self {
        Self { reads_after_write_error: true, ..Self::with_codec(side, codec) }
    }

    /// Starts to count the connection and to enforce its limits.
    pub fn supervise(&mut self, supervision: Supervision<'_>) {
        self.supervisor = Supervisor::new(supervision, &lock(&self.shared).connection);
    }

    /// The connection's current state, for the log line of an error that has no stream.
    pub fn probe(&self) -> Arc<dyn StreamProbe> {
        Arc::new(lock(&self.shared).connection.status(0))
    }

    /// The number of glitches since the last call.
    pub fn take_glitches(&mut self) -> u32 {
        self.supervisor.take_glitches()
    }

    /// The state that it shares with its streams.
    pub fn shared(&self) -> &Arc<Mutex<Shared>> {
        &self.shared
    }

    /// Makes the connection end with a reset when it is dropped.
    pub fn reset_on_drop(&self) {
        self.side.transport.reset_on_drop();
    }

    /// Takes over a connection with any codec.
    fn with_codec(side: Side, connection: Codec) -> Self {
        let shared = Arc::new(Mutex::new(Shared::new(connection)));
        Self {
            side,
            shared,
            flood_reset_at: clock::now(),
            unflushed: false,
            closed: false,
            reads_after_write_error: false,
            grace_ends: None,
            refuses_new_streams: false,
            supervisor: Supervisor::default(),
        }
    }

    /// A handle for one of its streams, which must be open.
    pub fn stream(&self, id: u32) -> Stream {
        Stream::new(Arc::clone(&self.shared), id)
    }

    /// Whether a stream is open or reserved.
    pub fn is_used(&self) -> bool {
        lock(&self.shared).is_used()
    }

    /// Whether the peer accepts another request.
    pub fn is_open(&self) -> bool {
        lock(&self.shared).connection.available_streams() > 0
    }

    /// How many streams are used now.
    pub fn streams(&self) -> usize {
        lock(&self.shared).connection.streams()
    }

    /// When bytes were last sent, or received while the output had room.
    pub fn last_activity(&self) -> Millis {
        self.side.last_activity
    }

    /// Whether output waits because the peer does not read.
    pub fn is_stuck(&self) -> bool {
        self.unflushed || lock(&self.shared).connection.is_stuck()
    }

    /// For how long the peer has accepted nothing, if the kernel has unsent data.
    pub fn unsent_for(&self) -> Option<Millis> {
        self.side.backlog().filter(|it| it.has_unsent).map(|it| it.pause)
    }

    /// Whether no more input will be read: the peer has closed at least its direction, or a rule has dropped the
    /// connection.
    pub fn is_read_closed(&self) -> bool {
        let shared = lock(&self.shared);
        shared.dropped.is_some() || shared.connection.is_read_closed()
    }

    /// The protocol violations since the last call.
    pub fn take_malformed(&self) -> Malformed {
        lock(&self.shared).connection.take_malformed()
    }

    /// Asks the client to open no more streams, and starts the grace for those in flight.
    pub fn go_away(&mut self) {
        lock(&self.shared).connection.shut_down();
        self.grace_ends.get_or_insert_with(|| clock::now() + GOAWAY_GRACE);
    }

    /// When [`Self::refuse_new_streams`] is due.
    pub fn refusal_deadline(&self) -> Millis {
        self.grace_ends.filter(|_| !self.refuses_new_streams).unwrap_or(clock::NEVER)
    }

    /// Ends the grace. A client that ignores `GOAWAY` would otherwise keep the rules from before a reload.
    pub fn refuse_new_streams(&mut self) {
        self.refuses_new_streams = true;
        lock(&self.shared).connection.refuse_new_streams();
    }

    /// Whether the client needs [`GOAWAY`](Self::go_away) some time before the close. Closing QUIC discards what the
    /// client has not read, so it might not learn that a request in flight can be retried.
    pub fn needs_notice(&self) -> bool {
        !matches!(lock(&self.shared).connection, Codec::Http2(_) | Codec::FastCgi(..))
    }

    /// If such a client was sent `GOAWAY`: until when requests may arrive that it sent before receiving it.
    pub fn notice_ends(&self) -> Option<Millis> {
        self.grace_ends.filter(|_| self.needs_notice())
    }

    /// When an HTTP/3 client last sent data for a request that already has its response. The connection was not idle
    /// then.
    pub fn last_discard(&self) -> Option<Millis> {
        match &lock(&self.shared).connection {
            Codec::Http2(_) | Codec::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Codec::Http3(client) => Some(client.last_discard()),
        }
    }

    /// Sets the termination cause of the streams that break from now on.
    pub fn set_abort_cause(&self, cause: Cause) {
        lock(&self.shared).abort_cause = cause;
    }

    /// Ends the connection once the pending output is sent.
    pub fn end(&self, reason: Reason) {
        let mut shared = lock(&self.shared);
        shared.connection.end(reason);
        shared.wake_users();
    }

    /// Reads and writes as much as possible.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<DriverEvent> {
        let mut shared = lock(&self.shared);
        shared.driver = None;
        if let Some(ending) = shared.dropped {
            self.side.transport.end_on_drop(ending);
            self.closed = true;
        }
        if shared.marks != (None, None) {
            self.side.transport.mark(std::mem::take(&mut shared.marks));
        }
        if clock::now() > self.flood_reset_at + FLOOD_INTERVAL {
            self.flood_reset_at = clock::now();
            shared.connection.reset_flood_count();
        }
        #[cfg(feature = "http3")]
        if let Codec::Http3(client) = &mut shared.connection {
            if self.closed {
                client.mute();
            }
            if client.drive(context) {
                self.side.last_activity = clock::now();
            }
            let over = client.is_over();
            if self.supervisor.check_glitches(&mut shared.connection) {
                // The next turn sends the close.
                context.waker().wake_by_ref();
            }
            shared.wake_users();
            return match shared.connection.accept() {
                Some(id) => Poll::Ready(DriverEvent::Opened(id)),
                None => {
                    self.supervisor.record(&mut shared.connection);
                    if over {
                        return Poll::Ready(DriverEvent::Closed);
                    }
                    shared.driver = Some(context.waker().clone());
                    Poll::Pending
                }
            };
        }
        self.closed |= !self.supervisor.ping_if_idle(&mut shared, &self.side, context);
        loop {
            if !self.side.input.is_empty() {
                shared.last_received = clock::now();
                let taken = shared.connection.receive(self.side.input.bytes());
                self.side.input.consume(taken);
                self.supervisor.check_glitches(&mut shared.connection);
                shared.wake_users();
            }
            if let Some(id) = shared.connection.accept() {
                return Poll::Ready(DriverEvent::Opened(id));
            }
            let mut moved = false;
            while !shared.connection.output().is_empty() && !self.closed {
                let output = shared.connection.output();
                match self.side.transport.poll_send(context, output, b"") {
                    Poll::Ready(Ok(length)) => {
                        if shared.is_backed_up() {
                            shared.last_progress = clock::now();
                        }
                        shared.connection.sent(length);
                        self.side.last_activity = clock::now();
                        moved = true;
                    }
                    Poll::Ready(Err(_)) if self.reads_after_write_error => {
                        // Keep reading: the responses come before the end of the stream.
                        let lost = output.len();
                        shared.connection.sent(lost);
                        shared.connection.shut_down();
                    }
                    Poll::Ready(Err(_)) => self.closed = true,
                    Poll::Pending => break,
                }
            }
            if moved {
                // There may be room for more.
                shared.wake_users();
                self.unflushed = true;
            }
            if self.unflushed
                && let Poll::Ready(flushed) = self.side.transport.poll_flush(context)
            {
                self.unflushed = false;
                self.closed |= flushed.is_err() && !self.reads_after_write_error;
            }
            let sent = !self.unflushed && shared.connection.output().is_empty();
            let over = !shared.connection.is_open() || shared.connection.is_left();
            if self.closed || sent && over {
                shared.connection.end(Reason::NoError);
                shared.wake_users();
                self.supervisor.record(&mut shared.connection);
                return Poll::Ready(DriverEvent::Closed);
            }
            // Stop reading from a peer that does not read its responses.
            let is_reading = shared.connection.is_open() && !shared.connection.is_read_closed();
            shared.is_read_paused = shared.connection.is_full();
            if is_reading && !shared.is_read_paused {
                match self.side.input.poll_fill(context, &mut self.side.transport) {
                    Poll::Ready(Ok(1..)) => {
                        // A peer that leaves the output full cannot extend its timeout by sending.
                        if !shared.is_backed_up() {
                            self.side.last_activity = clock::now();
                        }
                        continue;
                    }
                    // A peer that has half-closed may still read.
                    Poll::Ready(Ok(_)) => {
                        shared.connection.hang_up();
                        shared.wake_users();
                        continue;
                    }
                    Poll::Ready(Err(_)) => {
                        self.closed = true;
                        continue;
                    }
                    Poll::Pending => {}
                }
            }
            if !moved {
                self.supervisor.record(&mut shared.connection);
                shared.driver = Some(context.waker().clone());
                return Poll::Pending;
            }
        }
    }

    /// The connection underneath, to be closed.
    pub fn into_side(self) -> Side {
        self.side
    }
}

#[cfg(test)]
mod tests;
