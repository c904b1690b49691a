//! An HTTP/2 connection (RFC 9113) without I/O: converts between bytes and streams.
//!
//! ```text
//!    socket ──► receive ──► take_head, read ──► the stream's handler
//!    socket ◄── output  ◄── send_head, send  ◄──
//! ```
//!
//! Every resource that the peer can consume is bounded: data by flow control windows, streams by their
//! count, heads by [`Settings::head`], replies to its frames by [`MAX_OUTPUT`], and client frames that make
//! no progress by [`MAX_NUISANCE`].

mod abandoned;
mod receiving;
mod using;

use super::frame::{self, PREFACE, Reason, kind, setting};
use super::hpack::{Decoder, Fields};
use super::pace::Pace;
use super::spare;
use super::stream::Stream;
use super::tally::Tally;
use crate::h1::Limits;

use abandoned::Abandoned;

/// What the other side may send at least before we take any of it, on all streams together.
const WINDOW: u32 = 1 << 20;
/// The window that every connection and stream begins with.
const FIRST_WINDOW: u32 = 65535;
/// While so many bytes wait to be sent, no data is added. While so many wait behind the data, nothing more is read
/// from a client.
pub const MAX_OUTPUT: usize = 65536;
/// A body of no more bytes need not wait for its turn, up to twice that output: behind many downloads on a slow way a round
/// takes seconds. A long one in short pieces must wait: it would keep the output full, and the next round from beginning.
const SHORT: usize = 4096;
/// A server is heard up to so many: the heads of all its requests may wait there.
const MOST_OUTPUT_TO_SERVERS: usize = 4 * MAX_OUTPUT;
/// So many frames of a client that move nothing (empty ones, pings, settings…) are forgiven. Each frame that
/// moves data makes up for one, and so does time: see [`Connection::calm_down`]. After half of them the client is asked
/// to open no more streams.
const MAX_NUISANCE: u32 = 10_000;
/// A stream that is broken off counts as so many of them, and one that ends as it should makes up for that.
const BROKEN_OFF: u32 = 10;
/// A stream that its client gives up after so many milliseconds, or after the head of its answer, has ended as it should:
/// it has held its place as long as others do. Calls with a deadline of 50 ms are to be among these.
pub const WAITED: u64 = 40;
/// Heads of a response that may wait. Of those that announce another one no more are kept.
const MOST_HEADS: usize = 32;
/// No window can be larger.
const LARGEST: i64 = 0x7fff_ffff;
/// No stream ID can be larger.
const LAST_STREAM: u32 = 0x7fff_ffff;
/// For each millisecond of round trip, a response's window may grow by this much: enough for 1 Gbit/s. From a near
/// server, a larger window would only fill up for each slow client.
const GROWTH_PER_MILLISECOND: u64 = 128 << 10;

/// Which side we are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// We send requests.
    Client,
    /// We answer them.
    Server,
}

/// What we ask the other side to keep to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `SETTINGS_HEADER_TABLE_SIZE`
    pub table: u32,
    /// `SETTINGS_INITIAL_WINDOW_SIZE`
    pub window: u32,
    /// By so many bytes that window may grow for a stream whose data is taken.
    pub growth: u32,
    /// The limit for the growth of all streams together.
    pub total_growth: u32,
    /// `SETTINGS_MAX_CONCURRENT_STREAMS`
    pub streams: u32,
    /// After this many streams a client is asked to use another connection; 0: never.
    pub total_streams: u32,
    /// `SETTINGS_MAX_FRAME_SIZE`
    pub frame: u32,
    /// Heads that are larger are refused.
    pub head: Limits,
    /// `SETTINGS_ENABLE_CONNECT_PROTOCOL`, of a server.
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

/// What the other side asks of us.
#[derive(Clone, Copy, Debug)]
struct PeerSettings {
    window: i64,
    streams: u32,
    frame: usize,
    table: u32,
    /// The table for our fields is to be smaller. We use none, but must say so (RFC 7541, section 4.2).
    shrinks: bool,
    /// It knows the extended `CONNECT` of RFC 8441.
    connect: bool,
}

/// What there is to read of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// So many bytes.
    Data(usize),
    /// Nothing yet.
    Nothing,
    /// Everything was read; trailers are in [`Connection::trailers`].
    End,
    /// The other side gave up.
    Reset,
    /// It has closed its connection before the end, and may still listen.
    Gone,
}

/// Fields whose last frame has not come yet.
#[derive(Debug)]
struct Block {
    stream: u32,
    ends: bool,
    text: Vec<u8>,
    frames: u32,
}

/// A connection. `W`: what each stream keeps for who uses it.
#[derive(Debug)]
pub struct Connection<W> {
    role: Role,
    ours: Settings,
    theirs: PeerSettings,
    decoder: Decoder,
    fields: Fields,
    /// In the order of their numbers. Boxed: when one ends, all that came after it move up.
    streams: Vec<Box<Stream<W>>>,
    /// The last stream that was opened, by whoever opens them.
    last: u32,
    /// Streams that were opened and not [accepted](Self::accept) yet.
    fresh: Vec<u32>,
    /// Streams with news for who uses them.
    changed: Vec<u32>,
    /// Streams that had no room in the output, or in the window of the connection.
    crowded: Vec<u32>,
    /// So many of them, the first ones, have sent nothing in this turn.
    hungry: usize,
    /// Counts how often there was room for them again.
    turn: u32,
    abandoned: Abandoned,
    /// Streams whose answer is in the output, and whose client is still to hear that the rest of the request is not needed.
    /// That goes with the next write: curl 7.88 drops an answer that it reads together with the reset.
    answered: Vec<u32>,
    block: Option<Block>,
    window: i64,
    /// What the other side may send on all streams together.
    most: u32,
    allowed: i64,
    owed: u32,
    out: Vec<u8>,
    sent: usize,
    /// Where in the output the last data ends.
    data_end: usize,
    /// The stream of that data, and its length.
    last_data: (u32, usize),
    /// The preface came, and the first frame after it.
    greeted: [bool; 2],
    /// No stream is opened any more, by whom it may be.
    parting: bool,
    /// The other side wants no more than what it has asked for.
    leaving: bool,
    /// It says nothing more, but may still listen.
    silent: bool,
    ended: bool,
    nuisance: u32,
    pace: Pace,
    /// See [`Self::set_time`].
    now: u64,
    /// See [`Self::take_malformed`].
    malformed: Malformed,
    /// See [`Self::glitches`].
    glitches: u32,
    tally: Tally,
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
    greeted_at: Option<u64>,
    /// A [ping](Self::ping) is not acknowledged yet.
    awaits_pong: bool,
}

/// What a peer has sent against the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Malformed {
    /// So many requests were reset because they were none: nobody serves these.
    pub requests: u32,
    /// It has ended the connection.
    pub is_fatal: bool,
}

impl<W: Default> Connection<W> {
    /// Begins with what this side has to say.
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
        // One stream whose data nobody takes must not hold up the others.
        let widest = settings.window.saturating_add(settings.growth);
        let most = widest.saturating_mul(settings.streams).clamp(WINDOW, 1 << 30);
        Self {
            role,
            ours: settings,
            theirs: PeerSettings {
                window: FIRST_WINDOW.into(),
                streams: 100,
                frame: 16384,
                table: 4096,
                shrinks: false,
                connect: false,
            },
            decoder: Decoder::new(settings.table as usize),
            fields: Fields::default(),
            streams: Vec::new(),
            last: 0,
            fresh: Vec::new(),
            changed: Vec::new(),
            crowded: Vec::new(),
            hungry: 0,
            turn: 1,
            abandoned: Abandoned::default(),
            answered: Vec::new(),
            block: None,
            window: FIRST_WINDOW.into(),
            allowed: FIRST_WINDOW.into(),
            // The rest of our window is told with the first data.
            owed: most - FIRST_WINDOW,
            most,
            out,
            sent: 0,
            data_end: 0,
            last_data: (0, 0),
            greeted: [role == Role::Client, false],
            parting: false,
            leaving: false,
            silent: false,
            ended: false,
            nuisance: 0,
            pace: Pace::since(0),
            now: 0,
            malformed: Malformed::default(),
            glitches: 0,
            tally: Tally::default(),
            opened: 0,
            last_admitted: LAST_STREAM,
            owes_goaway: false,
            lent: 0,
            growth: if role == Role::Server { settings.growth } else { 0 },
            greeted_at: None,
            awaits_pong: false,
        }
    }

    /// A connection to a server that starts at [this time](Self::set_time). Its windows grow with its round trip.
    pub fn to_server(settings: Settings, now: u64) -> Self {
        Self { greeted_at: Some(now), now, ..Self::new(Role::Client, settings) }
    }

    // ---- the connection ---------------------------------------------------------------------------

    /// What is to be sent.
    pub fn output(&self) -> &[u8] {
        &self.out[self.sent..]
    }

    /// So much of it is on its way.
    pub fn sent(&mut self, length: usize) {
        self.sent += length;
        self.data_end = self.data_end.saturating_sub(length);
        if !self.answered.is_empty() {
            self.reset_answered();
        }
        if self.output().len() < MAX_OUTPUT / 2 {
            self.tell_crowded();
        }
        if self.sent == self.out.len() {
            self.sent = 0;
            // A connection that has nothing to say holds next to nothing.
            spare::empty(&mut self.out);
        } else if self.sent >= MAX_OUTPUT {
            // Who reads slowly may leave something all the time.
            self.out.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Tells the clients of [`Self::answered`].
    fn reset_answered(&mut self) {
        for id in std::mem::take(&mut self.answered) {
            self.send_reset(id, Reason::NoError);
        }
    }

    fn send_reset(&mut self, id: u32, reason: Reason) {
        self.tally.resets_sent += 1;
        frame::number(kind::RST_STREAM, id, reason as u32, &mut self.out);
    }

    /// There may be room for those who had none.
    fn tell_crowded(&mut self) {
        if self.window > 0 && !self.crowded.is_empty() {
            self.changed.append(&mut self.crowded);
            self.hungry = 0;
            self.turn = self.turn.wrapping_add(1).max(1);
        }
    }

    /// So much waits to be sent that nothing more is taken from the other side. Data has its own limit, and does not
    /// count: the other side may read only when it has written all that its window allows.
    pub fn is_full(&self) -> bool {
        let most = if self.role == Role::Server { MAX_OUTPUT } else { MOST_OUTPUT_TO_SERVERS };
        self.output().len() - self.data_end >= most
    }

    /// There is room in the output for data of streams.
    fn takes_data(&self) -> bool {
        self.output().len() < MAX_OUTPUT
    }

    /// Whether anything more is to be read from the socket now.
    pub fn is_open(&self) -> bool {
        !self.ended
    }

    /// Streams that somebody still uses.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// The first SETTINGS of the other side came.
    pub fn has_peer_settings(&self) -> bool {
        self.greeted[1]
    }

    /// The other side speaks the extended `CONNECT` (RFC 8441).
    pub fn tunnels(&self) -> bool {
        self.theirs.connect
    }

    /// How many more requests may be sent now (as client).
    pub fn room_for_streams(&self) -> usize {
        if self.parting || self.ended || self.last >= 1 << 30 {
            return 0;
        }
        (self.max_streams() as usize).saturating_sub(self.streams.len())
    }

    /// The limit of concurrent streams.
    pub fn max_streams(&self) -> u32 {
        match self.role {
            Role::Client => self.theirs.streams.min(self.ours.streams),
            Role::Server => self.ours.streams,
        }
    }

    /// No more requests are to come; those that are there go on. A server is not told: some end all streams then.
    pub fn shut_down(&mut self) {
        if !(self.parting || self.ended) && self.role == Role::Server {
            self.go_away(LAST_STREAM, Reason::NoError);
        }
        self.parting = true;
    }

    /// Like [`Self::shut_down`], but a client can open only as many more streams as it may have in flight.
    pub fn retire(&mut self) {
        let last = self.last.saturating_add(self.ours.streams.saturating_mul(2));
        if self.role == Role::Server && !self.ended && last < self.last_admitted {
            (self.last_admitted, self.parting) = (last, true);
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
        frame::begin(8, kind::PING, 0, 0, &mut self.out);
        self.out.extend_from_slice(&[0; 8]);
        true
    }

    /// Whether [`Self::shut_down`] was called, or the other side wants to go.
    pub fn is_parting(&self) -> bool {
        self.parting
    }

    /// The other side has closed its connection. What a client has asked for it may still want to hear.
    pub fn hang_up(&mut self) {
        self.silent = true;
        if self.role == Role::Client {
            return self.end(Reason::NoError);
        }
        self.changed.extend(self.streams.iter().map(|stream| stream.id));
    }

    /// [`Self::hang_up`] was called: nothing more is to be read from the socket.
    pub fn is_silent(&self) -> bool {
        self.silent
    }

    /// The client has got all that it wanted, and wants no more.
    pub fn is_left(&self) -> bool {
        let goes = self.silent || self.leaving && self.role == Role::Server;
        goes && self.streams.is_empty()
    }

    /// Ends the connection: what is in the output is the last that is said.
    pub fn end(&mut self, reason: Reason) {
        if !self.ended {
            self.ended = true;
            self.reset_answered();
            // Who has gone needs no farewell.
            if reason != Reason::NoError || !self.is_left() {
                self.go_away(self.last.min(self.last_admitted), reason);
            }
            for stream in &mut self.streams {
                if !(stream.heard && stream.said) {
                    stream.reset.get_or_insert(reason);
                }
                self.changed.push(stream.id);
            }
        }
    }

    fn go_away(&mut self, last: u32, reason: Reason) {
        let last = if self.role == Role::Server { last } else { 0 };
        self.tally.goaways_sent += 1;
        frame::begin(8, kind::GOAWAY, 0, 0, &mut self.out);
        self.out.extend_from_slice(&last.to_be_bytes());
        self.out.extend_from_slice(&(reason as u32).to_be_bytes());
    }

    /// What has come since the last call, and was against the rules.
    pub fn take_malformed(&mut self) -> Malformed {
        std::mem::take(&mut self.malformed)
    }

    /// How many protocol violations and suspicious frames the peer has sent.
    pub fn glitches(&self) -> u32 {
        self.glitches
    }

    /// The counts since the last call.
    pub fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }

    /// What is [received](Self::receive) from now on came at this time, in milliseconds since any moment.
    pub fn set_time(&mut self, now: u64) {
        self.now = now;
    }

    /// Some time has passed: what was a nuisance is forgotten.
    pub fn calm_down(&mut self) {
        self.nuisance = 0;
    }
}
