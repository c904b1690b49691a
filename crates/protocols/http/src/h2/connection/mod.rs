//! An HTTP/2 connection (RFC 9113) without I/O: converts between bytes and streams.
//!
//! ```text
//!    socket ──► receive ──► take_head, read ──► the stream's handler
//!    socket ◄── output  ◄── send_head, send  ◄──
//! ```
//!
//! Every resource that the peer can consume is bounded: data by flow control windows, streams by their
//! count, heads by [`Settings::head`], replies to its frames by [`MAX_OUTPUT`], and client frames that make
//! no progress by [`MAX_FLOOD_SCORE`].

mod abandoned;
mod receiving;
mod streams;

use super::counters::FrameCounters;
use super::frame::{self, PREFACE, Reason, kind, setting};
use super::hpack::{Decoder, HeaderList};
use super::pool;
use super::reset_allowance::ResetAllowance;
use super::stream::Stream;
use crate::h1::Limits;

use abandoned::Abandoned;

/// The minimum receive window of the connection.
const MIN_CONNECTION_WINDOW: u32 = 1 << 20;
/// The protocol's initial window for connections and streams.
const INITIAL_WINDOW: u32 = 65535;
/// No data is added while this many bytes wait to be sent. Reading from a client pauses while this many wait behind the
/// data.
pub const MAX_OUTPUT: usize = 65536;
/// A body up to this size need not wait for its turn, until the output reaches twice [`MAX_OUTPUT`]: behind many
/// downloads on a slow path, a round takes seconds. A long body in short pieces must wait, or it would keep the output
/// full and block the next round.
const SHORT_BODY: usize = 4096;
/// The output size at which reading from a server pauses. The heads of all its requests may be queued.
const MAX_OUTPUT_TO_SERVERS: usize = 4 * MAX_OUTPUT;
/// The limit for client frames that make no progress (empty frames, pings, settings). Each frame with data cancels one,
/// and time resets the score: see [`Connection::reset_flood_score`]. At half the limit, the client gets a `GOAWAY`.
const MAX_FLOOD_SCORE: u32 = 10_000;
/// The flood score of an aborted stream. A stream that ends normally subtracts the same amount.
const ABORT_SCORE: u32 = 10;
/// A stream that the client cancels after this many milliseconds, or after its response head, counts as ended normally:
/// it has occupied its slot as long as other streams do. This must cover calls with a deadline of 50 ms.
pub const CANCEL_GRACE_MS: u64 = 40;
/// The most response heads queued per stream. Further interim responses are dropped.
const MAX_QUEUED_HEADS: usize = 32;
/// The largest flow control window.
const MAX_WINDOW: i64 = 0x7fff_ffff;
/// The largest stream ID.
const MAX_STREAM_ID: u32 = 0x7fff_ffff;
/// For each millisecond of round trip, a response's window may grow by this much: enough for 1 Gbit/s. From a near
/// server, a larger window would only fill up for each slow client.
const GROWTH_PER_MILLISECOND: u64 = 128 << 10;

/// Our side of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// We send requests.
    Client,
    /// We send responses.
    Server,
}

/// The limits that we impose on the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `SETTINGS_HEADER_TABLE_SIZE`
    pub table: u32,
    /// `SETTINGS_INITIAL_WINDOW_SIZE`
    pub window: u32,
    /// How many bytes a stream's window may grow while its data is being read.
    pub growth: u32,
    /// The limit for the growth of all streams together.
    pub total_growth: u32,
    /// `SETTINGS_MAX_CONCURRENT_STREAMS`
    pub streams: u32,
    /// After this many streams a client is asked to use another connection; 0: never.
    pub total_streams: u32,
    /// `SETTINGS_MAX_FRAME_SIZE`
    pub frame: u32,
    /// Larger heads are rejected.
    pub head: Limits,
    /// `SETTINGS_ENABLE_CONNECT_PROTOCOL`; servers only.
    pub connect: bool,
    /// An extended `CONNECT` gets a `WINDOW_UPDATE` for one more frame before its response.
    pub widens_tunnels: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            table: 4096,
            window: 65535,
            growth: 0,
            total_growth: u32::MAX,
            streams: 100,
            total_streams: 0,
            frame: 16384,
            head: Limits::default(),
            connect: true,
            widens_tunnels: false,
        }
    }
}

/// The limits that the peer imposes on us.
#[derive(Clone, Copy, Debug)]
struct PeerSettings {
    window: i64,
    streams: u32,
    frame: usize,
    table: u32,
    /// The peer has reduced the header table size. We use no table, but must acknowledge that (RFC 7541, section 4.2).
    table_reduced: bool,
    /// The peer supports extended `CONNECT` (RFC 8441).
    connect: bool,
}

/// The result of reading from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// This many bytes were read.
    Data(usize),
    /// No data is available yet.
    Pending,
    /// Everything was read; trailers are in [`Connection::trailers`].
    End,
    /// The stream was reset.
    Reset,
    /// The peer closed its side of the connection before the stream ended, and may still be reading.
    Disconnected,
}

/// A header block that awaits `CONTINUATION` frames.
#[derive(Debug)]
struct HeaderBlock {
    stream: u32,
    ends: bool,
    text: Vec<u8>,
    frames: u32,
}

/// An HTTP/2 connection. `W` is the caller's data for each stream.
#[derive(Debug)]
pub struct Connection<W> {
    role: Role,
    local_settings: Settings,
    peer_settings: PeerSettings,
    decoder: Decoder,
    headers: HeaderList,
    /// Sorted by ID. Boxed, because removing a stream moves all later ones.
    streams: Vec<Box<Stream<W>>>,
    /// The highest stream ID opened so far.
    last: u32,
    /// Streams that were opened and not [accepted](Self::accept) yet.
    unaccepted: Vec<u32>,
    /// Streams whose handlers must be notified.
    changed: Vec<u32>,
    /// Streams that wait for space in the output, or for the connection's window.
    blocked: Vec<u32>,
    /// How many streams at the front of `blocked` have sent nothing in this turn.
    unserved: usize,
    /// Counts how often the blocked streams were woken.
    turn: u32,
    abandoned: Abandoned,
    /// Streams whose response is in the output, and that need a reset to stop the rest of the request. The reset goes
    /// in the next write: curl 7.88 drops a response that it reads together with the reset.
    pending_resets: Vec<u32>,
    block: Option<HeaderBlock>,
    window: i64,
    /// The full size of the connection's receive window.
    max_recv_window: u32,
    recv_window: i64,
    pending_credit: u32,
    out: Vec<u8>,
    sent: usize,
    /// The offset in the output at which the last `DATA` frame ends.
    data_end: usize,
    /// The stream ID and length of that frame.
    last_data: (u32, usize),
    /// Whether the preface and the first `SETTINGS` have been received.
    preface_received: [bool; 2],
    /// Neither side may open new streams.
    draining: bool,
    /// The peer has sent `GOAWAY`.
    goaway_received: bool,
    /// The peer has closed its side, but may still be reading.
    eof_received: bool,
    ended: bool,
    flood_score: u32,
    reset_allowance: ResetAllowance,
    /// See [`Self::set_time`].
    now: u64,
    /// See [`Self::take_malformed`].
    malformed: Malformed,
    /// See [`Self::glitches`].
    glitches: u32,
    counters: FrameCounters,
    /// How many streams the client has opened.
    opened: u32,
    /// The last stream that our `GOAWAY` admits.
    last_admitted: u32,
    /// The client has not been sent `last_admitted` yet.
    owes_goaway: bool,
    /// The sum of the streams' loans.
    lent: u32,
    /// By how much a stream's window may grow on this path.
    growth: u32,
    /// When our `SETTINGS` were sent, until a server acknowledges them.
    settings_sent_at: Option<u64>,
    /// A [ping](Self::ping) is not acknowledged yet.
    awaits_pong: bool,
}

/// A peer's protocol violations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Malformed {
    /// The number of requests that were reset as malformed, and never reached a handler.
    pub requests: u32,
    /// A violation has ended the connection.
    pub is_fatal: bool,
}

impl<W: Default> Connection<W> {
    /// Creates a connection and queues our preface and `SETTINGS`.
    pub fn new(role: Role, settings: Settings) -> Self {
        let mut out = Vec::new();
        if role == Role::Client {
            out.extend_from_slice(PREFACE);
        }
        frame::settings(
            &[
                match role {
                    Role::Client => (setting::ENABLE_PUSH, 0),
                    Role::Server => (setting::ENABLE_CONNECT_PROTOCOL, settings.connect.into()),
                },
                (setting::MAX_CONCURRENT_STREAMS, settings.streams),
                (setting::HEADER_TABLE_SIZE, settings.table),
                (setting::INITIAL_WINDOW_SIZE, settings.window),
                (setting::MAX_FRAME_SIZE, settings.frame),
            ],
            &mut out,
        );
        // One stream whose data is not read must not block the others.
        let widest = settings.window.saturating_add(settings.growth);
        let max_recv_window =
            widest.saturating_mul(settings.streams).clamp(MIN_CONNECTION_WINDOW, 1 << 30);
        Self {
            role,
            local_settings: settings,
            peer_settings: PeerSettings {
                window: INITIAL_WINDOW.into(),
                streams: 100,
                frame: 16384,
                table: 4096,
                table_reduced: false,
                connect: false,
            },
            decoder: Decoder::new(settings.table as usize),
            headers: HeaderList::default(),
            streams: Vec::new(),
            last: 0,
            unaccepted: Vec::new(),
            changed: Vec::new(),
            blocked: Vec::new(),
            unserved: 0,
            turn: 1,
            abandoned: Abandoned::default(),
            pending_resets: Vec::new(),
            block: None,
            window: INITIAL_WINDOW.into(),
            recv_window: INITIAL_WINDOW.into(),
            // The rest of our window is announced when the first data arrives.
            pending_credit: max_recv_window - INITIAL_WINDOW,
            max_recv_window,
            out,
            sent: 0,
            data_end: 0,
            last_data: (0, 0),
            preface_received: [role == Role::Client, false],
            draining: false,
            goaway_received: false,
            eof_received: false,
            ended: false,
            flood_score: 0,
            reset_allowance: ResetAllowance::since(0),
            now: 0,
            malformed: Malformed::default(),
            glitches: 0,
            counters: FrameCounters::default(),
            opened: 0,
            last_admitted: MAX_STREAM_ID,
            owes_goaway: false,
            lent: 0,
            growth: if role == Role::Server { settings.growth } else { 0 },
            settings_sent_at: None,
            awaits_pong: false,
        }
    }

    /// A connection to a server that starts at [this time](Self::set_time). Its windows grow with its round trip.
    pub fn to_server(settings: Settings, now: u64) -> Self {
        Self { settings_sent_at: Some(now), now, ..Self::new(Role::Client, settings) }
    }

    // ---- connection -------------------------------------------------------------------------------

    /// The bytes to send.
    pub fn output(&self) -> &[u8] {
        &self.out[self.sent..]
    }

    /// Records that `length` bytes of the output were sent.
    pub fn sent(&mut self, length: usize) {
        self.sent += length;
        self.data_end = self.data_end.saturating_sub(length);
        if !self.pending_resets.is_empty() {
            self.send_pending_resets();
        }
        if self.output().len() < MAX_OUTPUT / 2 {
            self.wake_blocked();
        }
        if self.sent == self.out.len() {
            self.sent = 0;
            // An idle connection holds almost no memory.
            pool::clear(&mut self.out);
        } else if self.sent >= MAX_OUTPUT {
            // With a slow reader, the output may never become empty.
            self.out.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Sends the resets in [`Self::pending_resets`].
    fn send_pending_resets(&mut self) {
        for id in std::mem::take(&mut self.pending_resets) {
            self.send_reset(id, Reason::NoError);
        }
    }

    fn send_reset(&mut self, id: u32, reason: Reason) {
        self.counters.resets_sent += 1;
        frame::write_u32(kind::RST_STREAM, id, reason as u32, &mut self.out);
    }

    /// Wakes the blocked streams, if the connection's window is open.
    fn wake_blocked(&mut self) {
        if self.window > 0 && !self.blocked.is_empty() {
            self.changed.append(&mut self.blocked);
            self.unserved = 0;
            self.turn = self.turn.wrapping_add(1).max(1);
        }
    }

    /// Whether so much output is queued that reading must pause. `DATA` has its own limit and does not count: the peer
    /// may read only after it has used up its send window.
    pub fn is_full(&self) -> bool {
        let limit = if self.role == Role::Server { MAX_OUTPUT } else { MAX_OUTPUT_TO_SERVERS };
        self.output().len() - self.data_end >= limit
    }

    /// Whether the output has space for `DATA` frames.
    fn accepts_data(&self) -> bool {
        self.output().len() < MAX_OUTPUT
    }

    /// Whether the connection has not ended.
    pub fn is_open(&self) -> bool {
        !self.ended
    }

    /// The number of streams that were not released.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Whether the peer's first `SETTINGS` have arrived.
    pub fn has_peer_settings(&self) -> bool {
        self.preface_received[1]
    }

    /// Whether the peer supports extended `CONNECT` (RFC 8441).
    pub fn supports_extended_connect(&self) -> bool {
        self.peer_settings.connect
    }

    /// How many more requests may be sent now (as client).
    pub fn available_streams(&self) -> usize {
        if self.draining || self.ended || self.last >= 1 << 30 {
            return 0;
        }
        (self.max_streams() as usize).saturating_sub(self.streams.len())
    }

    /// The limit of concurrent streams.
    pub fn max_streams(&self) -> u32 {
        match self.role {
            Role::Client => self.peer_settings.streams.min(self.local_settings.streams),
            Role::Server => self.local_settings.streams,
        }
    }

    /// Starts a graceful shutdown; active streams continue. A server gets no `GOAWAY`, because some then end all
    /// streams.
    pub fn shut_down(&mut self) {
        if !(self.draining || self.ended) && self.role == Role::Server {
            self.go_away(MAX_STREAM_ID, Reason::NoError);
        }
        self.draining = true;
    }

    /// Like [`Self::shut_down`], but a client can open only as many more streams as it may have in flight.
    pub fn retire(&mut self) {
        let last = self.last.saturating_add(self.local_settings.streams.saturating_mul(2));
        if self.role == Role::Server && !self.ended && last < self.last_admitted {
            (self.last_admitted, self.draining) = (last, true);
            self.go_away(last, Reason::NoError);
        }
        self.shut_down();
    }

    /// After [`Self::shut_down`]: refuses every stream that the client opens from now on. The first of them gets the
    /// last stream's ID (RFC 9113, section 6.8). A quiet client is sent nothing: during a failover, its acknowledgement
    /// could reach a node that resets the connection.
    pub fn refuse_new_streams(&mut self) {
        if self.last < self.last_admitted {
            (self.last_admitted, self.owes_goaway) = (self.last, true);
        }
    }

    /// Sends a `PING`. `false`: the previous one was not acknowledged, and none is sent.
    pub fn ping(&mut self) -> bool {
        if std::mem::replace(&mut self.awaits_pong, true) {
            return false;
        }
        frame::write_header(8, kind::PING, 0, 0, &mut self.out);
        self.out.extend_from_slice(&[0; 8]);
        true
    }

    /// Whether [`Self::shut_down`] was called, or the peer has sent `GOAWAY`.
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Records that the peer has closed its side. A client may still want its responses.
    pub fn handle_eof(&mut self) {
        self.eof_received = true;
        if self.role == Role::Client {
            return self.end(Reason::NoError);
        }
        self.changed.extend(self.streams.iter().map(|stream| stream.id));
    }

    /// Whether [`Self::handle_eof`] was called, so that the socket has no more input.
    pub fn has_received_eof(&self) -> bool {
        self.eof_received
    }

    /// Whether the peer is closing and no streams remain.
    pub fn is_peer_done(&self) -> bool {
        let is_closing = self.eof_received || self.goaway_received && self.role == Role::Server;
        is_closing && self.streams.is_empty()
    }

    /// Ends the connection. The current output is the last to be sent.
    pub fn end(&mut self, reason: Reason) {
        if !self.ended {
            self.ended = true;
            self.send_pending_resets();
            // A peer that has already finished needs no `GOAWAY`.
            if reason != Reason::NoError || !self.is_peer_done() {
                self.go_away(self.last.min(self.last_admitted), reason);
            }
            for stream in &mut self.streams {
                if !(stream.recv_closed && stream.send_closed) {
                    stream.reset.get_or_insert(reason);
                }
                self.changed.push(stream.id);
            }
        }
    }

    fn go_away(&mut self, last: u32, reason: Reason) {
        let last = if self.role == Role::Server { last } else { 0 };
        self.counters.goaways_sent += 1;
        frame::write_header(8, kind::GOAWAY, 0, 0, &mut self.out);
        self.out.extend_from_slice(&last.to_be_bytes());
        self.out.extend_from_slice(&(reason as u32).to_be_bytes());
    }

    /// The protocol violations since the last call.
    pub fn take_malformed(&mut self) -> Malformed {
        std::mem::take(&mut self.malformed)
    }

    /// How many protocol violations and suspicious frames the peer has sent.
    pub fn glitches(&self) -> u32 {
        self.glitches
    }

    /// The counts since the last call.
    pub fn take_counters(&mut self) -> FrameCounters {
        std::mem::take(&mut self.counters)
    }

    /// Sets the time for input [received](Self::receive) from now on, in milliseconds since any fixed moment.
    pub fn set_time(&mut self, now: u64) {
        self.now = now;
    }

    /// Resets the flood score. Call it periodically.
    pub fn reset_flood_score(&mut self) {
        self.flood_score = 0;
    }
}
