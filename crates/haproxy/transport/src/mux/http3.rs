//! An HTTP/3 client connection and its requests, with the same interface as an HTTP/2 one.
//!
//! The memory that a client can occupy is bounded: data by the QUIC windows, which open as it is read; heads by their
//! limits; responses by the window of `tune.quic.frontend.conn-tx-buffers.limit`, plus one chunk per stream.

mod control;
mod unwanted;

use std::task::Context;

use bytes::Bytes;
use http::Head;
use http::h1::Parsed;
use http::h2::{CANCEL_GRACE_MS, Read, Reason, ResetAllowance, Settings};
use http::h3::{self, Code, Failure, Peer, PeerState, Reader, Request};
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use quinn_proto::{Dir, Event, ReadError, Side, StreamEvent, StreamId, VarInt, WriteError};
use sample::inputs::TransportInfo;

use self::control::Control;
use self::unwanted::Unwanted;
use super::User;
use super::statistics::{Recorder, Statistic};
use crate::quic::Connection;

/// The most data that a stream buffers at once.
const CHUNK_SIZE: usize = 16384;
/// How many frames that make no progress are tolerated; see `http::h2`.
const FLOOD_LIMIT: u32 = 10_000;
/// A reset stream counts as this many such frames.
const RESET_COST: u32 = 10;

/// A request with its response.
#[derive(Debug)]
struct Exchange {
    /// Counts from 1, in the order of opening.
    id: u32,
    user: User,
    request: Request,
    /// The request head has arrived.
    has_head: bool,
    /// Output that the connection had no room for.
    out: Bytes,
    /// Its position among the streams that wait for room.
    turn: u64,
    offered: Option<Millis>,
    /// The response status is 300 or higher.
    refused: bool,
    /// The client ended its body early after such a response, as curl does. It still reads the response.
    is_truncated: bool,
    /// The whole response has been queued.
    is_response_complete: bool,
    /// The stream was reset.
    reset: bool,
    /// The code of the client's `STOP_SENDING`.
    stop_code: Option<u64>,
    /// Its user is gone; only `out` remains to be sent.
    is_released: bool,
    /// From this time on the client may cancel it without penalty: see [`WAITED`].
    due: Millis,
    /// It had no head at the previous periodic check.
    old: bool,
}

impl Exchange {
    /// Moves `out` to QUIC. After [`WriteError::Blocked`], an event reports when there is room for the rest.
    fn hand_over(&mut self, connection: &mut quinn_proto::Connection) -> Result<(), WriteError> {
        let mut stream = connection.send_stream(stream(self.id));
        while !self.out.is_empty() {
            stream.write_chunks(std::slice::from_mut(&mut self.out))?;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct Client {
    connection: Connection,
    reader: Reader,
    seen: PeerState,
    exchanges: Vec<Exchange>,
    unwanted: Unwanted,
    /// The client's unidirectional streams.
    peers: Vec<(StreamId, Peer)>,
    control: Control,
    unaccepted: Vec<u32>,
    changed: Vec<u32>,
    /// Streams that may have room again, with their positions in the queue.
    writable: Vec<(u64, u32)>,
    /// How often a stream has begun to wait for room.
    turns: u64,
    last: u32,
    has_sent_goaway: bool,
    /// The last stream that will be served.
    limit: Option<u32>,
    ended: bool,
    /// There may be output to send.
    wants_write: bool,
    flood_count: u32,
    pace: ResetAllowance,
    /// The number of `STREAM` frames sent, at the last check.
    frames_sent: u64,
    /// See [`Self::take_malformed`].
    malformed: u32,
    /// See [`Self::glitches`].
    glitches: u32,
    /// Requests whose head has arrived since the last call of [`Self::record`].
    requests: u64,
}

fn stream(id: u32) -> StreamId {
    StreamId::new(Side::Client, Dir::Bi, u64::from(id) - 1)
}

fn error_code(code: Code) -> VarInt {
    VarInt::from_u32(code as u32)
}

impl Client {
    /// Takes over a connection after its handshake.
    pub(crate) fn new(mut connection: Connection, settings: &Settings) -> Self {
        let mut control = Control::open(&mut connection.inner);
        h3::write_settings(settings.head.head, settings.connect, &mut control.out);
        Self {
            connection,
            reader: Reader::new(settings.head),
            seen: PeerState::default(),
            exchanges: Vec::new(),
            unwanted: Unwanted::default(),
            peers: Vec::new(),
            control,
            unaccepted: Vec::new(),
            changed: Vec::new(),
            writable: Vec::new(),
            turns: 0,
            last: 0,
            has_sent_goaway: false,
            limit: None,
            ended: false,
            wants_write: true,
            flood_count: 0,
            pace: ResetAllowance::since(clock::now_with_suspended()),
            frames_sent: 0,
            malformed: 0,
            glitches: 0,
            requests: 0,
        }
    }

    /// Receives and sends as much as possible. Returns whether the client was active: it used a stream, accepted
    /// pending output or, without open streams, sent any packet.
    ///
    /// The caller calls again after each request that it [accepts](Self::accept), so the work waits for the last one.
    pub(crate) fn drive(&mut self, context: &mut Context<'_>) -> bool {
        if self.has_request() {
            return false;
        }
        let received = self.connection.receive(context);
        if self.connection.is_closing && !self.ended {
            self.mark_ended();
        }
        let mut moved =
            received && if self.is_stuck() { self.has_progressed() } else { self.streams() == 0 };
        while let Some(event) = self.connection.inner.poll() {
            match event {
                Event::Stream(event) => {
                    moved = true;
                    self.handle_event(event);
                }
                Event::ConnectionLost { .. } => self.mark_ended(),
                _ => {}
            }
        }
        // Before the responses, which would leave the control stream no room.
        self.control.flush(&mut self.connection.inner);
        self.flush_writable();
        self.flood_count += std::mem::take(&mut self.reader.flood_score);
        self.flood_count += std::mem::take(&mut self.seen.flood_score);
        if self.flood_count > FLOOD_LIMIT {
            self.fail(Code::ExcessiveLoad);
        } else if self.flood_count > FLOOD_LIMIT / 2 {
            // A legitimate client continues on a new connection, and its current requests finish on this one.
            self.shut_down();
        }
        if self.seen.goaway_received && self.is_quiet() {
            self.fail(Code::NoError);
        }
        if !self.has_request() {
            self.wants_write = false;
            let waits = !self.ended && self.exchanges.iter().any(|it| it.has_head);
            self.connection.transmit(waits, context);
        }
        moved
    }

    /// Whether [`Self::accept`] returns a request at once.
    fn has_request(&self) -> bool {
        self.unaccepted.first().is_some_and(|id| !self.is_reset(*id))
    }

    /// Whether no request is open and the client has received everything. Our control stream stays open.
    fn is_quiet(&mut self) -> bool {
        self.exchanges.is_empty() && self.connection.inner.streams().send_streams() <= 1
    }

    /// Whether the connection is closed, and the client has had time to learn why.
    pub(crate) fn is_over(&self) -> bool {
        self.connection.is_mute() || self.connection.inner.is_drained()
    }

    /// See [`Connection::transport`].
    pub(crate) fn transport(&self) -> TransportInfo {
        self.connection.transport()
    }

    /// Ends the connection without sending anything more.
    pub(crate) fn mute(&mut self) {
        self.connection.mute();
        self.mark_ended();
    }

    /// Whether there may be output to send.
    pub(crate) fn wants_write(&self) -> bool {
        self.wants_write
    }

    /// Whether the client has not received all our output.
    pub(crate) fn is_stuck(&mut self) -> bool {
        // Our control stream is open too.
        let own = self.exchanges.len() + usize::from(self.control.is_open());
        !self.ended
            && (self.connection.inner.streams().send_streams() > own
                || self.exchanges.iter().any(|exchange| !exchange.out.is_empty()))
    }

    /// Whether stream data was sent since the last call, which shows that the client reads.
    fn has_progressed(&mut self) -> bool {
        let sent = self.connection.inner.stats().frame_tx.stream;
        std::mem::replace(&mut self.frames_sent, sent) != sent
    }

    /// How many malformed requests were reset since the last call. These get no session.
    pub(crate) fn take_malformed(&mut self) -> u32 {
        std::mem::take(&mut self.malformed)
    }

    /// How many protocol violations the client has committed.
    pub(crate) fn glitches(&self) -> u32 {
        self.glitches
    }

    /// Adds what has happened since the last call to the statistics.
    pub(crate) fn record(&mut self, recorder: &Recorder) {
        recorder.add(Statistic::H3Streams, std::mem::take(&mut self.requests));
    }

    /// The limit of concurrent requests.
    pub(crate) fn max_streams(&self) -> u32 {
        self.connection.inner.max_concurrent_streams(Dir::Bi) as u32
    }

    /// The error code with which the client has stopped the response.
    pub(crate) fn reset_code(&self, id: u32) -> Option<u64> {
        self.exchanges[self.index(id)?].stop_code
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.ended
    }

    /// Always empty: QUIC sends its datagrams itself, not through the driver.
    pub(crate) fn output(&self) -> &[u8] {
        b""
    }

    pub(crate) fn sent(&mut self, _: usize) {}

    pub(crate) fn is_full(&self) -> bool {
        false
    }

    pub(crate) fn has_peer_settings(&self) -> bool {
        true
    }

    /// Servers open no streams.
    pub(crate) fn available_streams(&self) -> usize {
        0
    }

    pub(crate) fn open(&mut self) -> Option<u32> {
        None
    }

    /// The number of streams in use.
    pub(crate) fn streams(&self) -> usize {
        self.exchanges.iter().filter(|exchange| exchange.has_head).count()
    }

    /// Sends `GOAWAY`. Requests that still arrive are served, until [`Self::refuse_new_streams`].
    pub(crate) fn shut_down(&mut self) {
        if !self.has_sent_goaway && !self.ended {
            // The last stream is not known yet (RFC 9114, section 5.2).
            self.go_away((1 << 62) - 4);
        }
    }

    /// When data last arrived for a request that already has its response.
    pub(crate) fn last_discard(&self) -> Millis {
        self.unwanted.last_received
    }

    /// Rejects every request whose head has not arrived yet. A busy client is sent the last stream's ID at once: quic-go
    /// opens streams up to the ID in `GOAWAY`.
    pub(crate) fn refuse_new_streams(&mut self) {
        let headless: Vec<_> = self.exchanges.extract_if(.., |it| !it.has_head).collect();
        for exchange in headless {
            self.reset_stream(exchange.id, Code::RequestRejected);
        }
        if self.limit.replace(self.last).is_none() && !self.ended && self.streams() > 0 {
            self.go_away(u64::from(self.last) * 4);
        }
    }

    /// Sends `GOAWAY` when the client has opened the last stream that `tune.quic.fe.stream.max-total` allows.
    fn limit_total(&mut self) {
        if self.connection.total_streams == Some(self.last) {
            self.limit = Some(self.last);
            self.go_away(u64::from(self.last) * 4);
        }
    }

    /// Sends `GOAWAY`: no request is served from this QUIC stream ID on.
    fn go_away(&mut self, first: u64) {
        self.has_sent_goaway = true;
        h3::write_go_away(first, &mut self.control.out);
        self.control.flush(&mut self.connection.inner);
        self.wants_write = true;
    }

    /// Ends the connection.
    pub(crate) fn end(&mut self, reason: Reason) {
        self.fail(reason.into());
    }

    /// Ends the connection because of a protocol violation.
    fn fail_with_glitch(&mut self, code: Code) {
        self.glitches = self.glitches.saturating_add(1);
        self.fail(code);
    }

    fn fail(&mut self, code: Code) {
        if !self.ended {
            if code == Code::NoError {
                // A request that is in flight was not served, so the client may retry it, even a POST.
                self.go_away(u64::from(self.last) * 4);
                self.connection.send_now();
            }
            self.connection.close(code as u32);
            self.mark_ended();
        }
    }

    fn mark_ended(&mut self) {
        self.ended = true;
        self.wants_write = true;
        for exchange in &mut self.exchanges {
            exchange.reset |= !(exchange.request.has_ended() && exchange.is_response_complete);
            self.changed.push(exchange.id);
        }
        self.exchanges.retain(|exchange| exchange.has_head && !exchange.is_released);
    }

    /// Runs periodically. Resets the flood count, and the streams that still have no head since the previous call.
    pub(crate) fn reset_flood_count(&mut self) {
        self.flood_count = 0;
        self.unwanted.stop_old(&mut self.connection.inner);
        for at in (0..self.exchanges.len()).rev() {
            let exchange = &mut self.exchanges[at];
            if !exchange.has_head && std::mem::replace(&mut exchange.old, true) {
                let id = exchange.id;
                self.reset_stream(id, Code::RequestIncomplete);
                self.exchanges.remove(at);
            }
        }
    }

    /// QUIC allows another stream as soon as one has ended, but its request may continue here: it waits for an agent,
    /// or a service keeps running after its response. As in HTTP/2, twice the stream limit is allowed.
    fn has_too_many(&self) -> bool {
        self.exchanges.len() as u64 / 2 >= self.connection.inner.max_concurrent_streams(Dir::Bi)
    }

    fn handle_event(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Opened { dir: Dir::Bi } => {
                while let Some(id) = self.connection.inner.streams().accept(Dir::Bi) {
                    // The 32-bit stream numbers are used up.
                    let Ok(id) = u32::try_from(id.index() + 1) else {
                        return self.fail(Code::NoError);
                    };
                    if self.limit.is_some_and(|limit| id > limit) || self.has_too_many() {
                        self.flood_count += RESET_COST;
                        self.reset_stream(id, Code::RequestRejected);
                        continue;
                    }
                    self.last = id;
                    self.limit_total();
                    self.exchanges.push(Exchange {
                        id,
                        user: User::default(),
                        request: Request::default(),
                        has_head: false,
                        out: Bytes::new(),
                        turn: 0,
                        offered: None,
                        refused: false,
                        is_truncated: false,
                        is_response_complete: false,
                        reset: false,
                        stop_code: None,
                        is_released: false,
                        due: clock::now() + CANCEL_GRACE_MS,
                        old: false,
                    });
                    self.read_request(self.exchanges.len() - 1);
                }
            }
            StreamEvent::Opened { dir: Dir::Uni } => {
                while let Some(id) = self.connection.inner.streams().accept(Dir::Uni) {
                    self.peers.push((id, Peer::default()));
                    self.read_uni_stream(self.peers.len() - 1);
                }
            }
            StreamEvent::Readable { id } if id.dir() == Dir::Uni => {
                if let Some(at) = self.peers.iter().position(|(peer, _)| *peer == id) {
                    self.read_uni_stream(at);
                }
            }
            StreamEvent::Readable { id } => {
                if self.unwanted.discard(&mut self.connection.inner, id) {
                    return;
                }
                let Some(at) = self.index_of(id) else { return };
                if !self.exchanges[at].has_head {
                    return self.read_request(at);
                }
                let id = self.exchanges[at].id;
                // The stream's user may not be reading, but must learn of a reset.
                if let Ok(Some(_)) = self.connection.inner.recv_stream(stream(id)).received_reset()
                {
                    self.cancel(at);
                }
                self.changed.push(id);
            }
            StreamEvent::Writable { id } => {
                if let Some(at) = self.index_of(id) {
                    self.writable.push((self.exchanges[at].turn, self.exchanges[at].id));
                }
            }
            // Our control stream must stay open (RFC 9114, section 6.2.1). It has the same index as the first request.
            StreamEvent::Stopped { id, .. } if id.dir() == Dir::Uni => {
                self.fail_with_glitch(Code::ClosedCriticalStream);
            }
            // The client no longer wants the response.
            StreamEvent::Stopped { id, error_code } => {
                if let Some(at) = self.index_of(id) {
                    self.exchanges[at].stop_code = Some(error_code.into_inner());
                    self.cancel(at);
                }
            }
            StreamEvent::Finished { .. } | StreamEvent::Available { .. } => {}
        }
    }

    /// Reads one of the client's unidirectional streams.
    fn read_uni_stream(&mut self, at: usize) {
        let Self { connection, peers, seen, .. } = self;
        let (id, peer) = &mut peers[at];
        let mut stream = connection.inner.recv_stream(*id);
        let Ok(mut chunks) = stream.read(true) else { return };
        let mut over = false;
        let read = loop {
            match chunks.next(CHUNK_SIZE) {
                Ok(Some(chunk)) => {
                    if let Err(code) = peer.receive(&chunk.bytes, seen) {
                        break Err(code);
                    }
                    if peer.is_unknown() {
                        break Ok(());
                    }
                }
                Err(ReadError::Blocked) => break Ok(()),
                Ok(None) | Err(ReadError::Reset(_)) => {
                    over = true;
                    break peer.end();
                }
            }
        };
        let _ = chunks.finalize();
        if peer.is_unknown() {
            let _ = stream.stop(error_code(Code::StreamCreation));
            over = true;
        }
        if over {
            peers.swap_remove(at);
        }
        self.wants_write = true;
        if let Err(code) = read {
            self.fail_with_glitch(code);
        }
    }

    fn index(&self, id: u32) -> Option<usize> {
        self.exchanges.binary_search_by_key(&id, |exchange| exchange.id).ok()
    }

    pub(super) fn index_of(&self, id: StreamId) -> Option<usize> {
        self.index(u32::try_from(id.index() + 1).ok()?)
    }

    /// Handles a request that the client has cancelled.
    pub(super) fn cancel(&mut self, at: usize) {
        let exchange = &mut self.exchanges[at];
        // The client cancels each direction; count it once.
        if !exchange.reset {
            self.flood_count = match clock::now() < exchange.due {
                // The client may have a short deadline and a slow server. That does not excuse a stream without a head.
                true if exchange.has_head && self.pace.try_consume(clock::now_with_suspended()) => {
                    self.flood_count
                }
                true => self.flood_count + RESET_COST,
                false => self.flood_count.saturating_sub(RESET_COST),
            };
        }
        (exchange.reset, exchange.out) = (true, Bytes::new());
        let (id, is_unused) = (exchange.id, !exchange.has_head || exchange.is_released);
        self.changed.push(id);
        self.reset_stream(id, Code::RequestCancelled);
        if is_unused {
            self.exchanges.remove(at);
        }
    }

    /// Ends both directions of a stream, if they are still open.
    pub(super) fn reset_stream(&mut self, id: u32, code: Code) {
        let _ = self.connection.inner.send_stream(stream(id)).reset(error_code(code));
        let _ = self.connection.inner.recv_stream(stream(id)).stop(error_code(code));
        self.wants_write = true;
    }

    /// Reads as much of a request as fits in its buffer.
    pub(super) fn read_request(&mut self, at: usize) {
        let Self { connection, exchanges, reader, .. } = self;
        let exchange = &mut exchanges[at];
        if exchange.reset || exchange.request.has_ended() {
            return;
        }
        let id = exchange.id;
        let mut stream = connection.inner.recv_stream(stream(id));
        let Ok(mut chunks) = stream.read(true) else { return };
        let mut gone = false;
        let read = loop {
            if exchange.request.unread() >= CHUNK_SIZE {
                break Ok(());
            }
            let read = match chunks.next(CHUNK_SIZE) {
                Ok(Some(chunk)) => exchange.request.receive(&chunk.bytes, reader),
                Ok(None) => break exchange.request.end(reader),
                Err(ReadError::Blocked) => break exchange.request.decode_head(reader),
                Err(ReadError::Reset(_)) => {
                    gone = true;
                    break Ok(());
                }
            };
            if read.is_err() {
                break read;
            }
        };
        self.wants_write |= chunks.finalize().should_transmit();
        match read {
            Ok(()) if gone => self.cancel(at),
            Ok(()) => {
                if !exchange.has_head && exchange.request.has_head() {
                    exchange.has_head = true;
                    self.requests += 1;
                    self.unaccepted.push(id);
                    if !exchange.request.has_ended() {
                        let uploads = self
                            .exchanges
                            .iter()
                            .filter(|it| it.has_head && !it.request.has_ended());
                        self.connection.window.widen(uploads.count(), &mut self.connection.inner);
                    }
                }
            }
            Err(Failure::Connection(code)) => self.fail_with_glitch(code),
            Err(Failure::Stream(_)) if exchange.refused && exchange.request.has_ended() => {
                exchange.is_truncated = true;
            }
            Err(Failure::Stream(code)) => {
                self.glitches = self.glitches.saturating_add(1);
                self.flood_count += RESET_COST;
                exchange.reset = true;
                let has_head = exchange.has_head;
                self.changed.push(id);
                self.reset_stream(id, code);
                if !has_head {
                    self.malformed += u32::from(code == Code::Message);
                    self.exchanges.remove(at);
                }
            }
        }
    }

    /// The next request to serve. Its head has arrived.
    pub(crate) fn accept(&mut self) -> Option<u32> {
        while !self.unaccepted.is_empty() {
            let id = self.unaccepted.remove(0);
            match self.index(id) {
                Some(at) if !self.exchanges[at].reset => return Some(id),
                // It was cancelled at once, so it needs no session.
                Some(at) => drop(self.exchanges.remove(at)),
                None => {}
            }
        }
        None
    }

    pub(crate) fn user(&mut self, id: u32) -> Option<&mut User> {
        let at = self.index(id)?;
        Some(&mut self.exchanges[at].user)
    }

    /// Calls `notify` for each stream that has changed. Its flag is `true` if the stream was reset.
    pub(crate) fn for_each_changed(&mut self, mut notify: impl FnMut(&mut User, bool)) {
        for &id in &self.changed {
            if let Some(at) = self.index(id) {
                let exchange = &mut self.exchanges[at];
                notify(&mut exchange.user, exchange.reset);
            }
        }
        self.changed.clear();
    }

    pub(crate) fn has_head(&self, id: u32) -> bool {
        self.index(id)
            .is_none_or(|at| self.exchanges[at].request.has_head() || self.exchanges[at].reset)
    }

    pub(crate) fn is_reset(&self, id: u32) -> bool {
        self.index(id).is_none_or(|at| self.exchanges[at].reset)
    }

    pub(crate) fn take_head(&mut self, id: u32) -> Option<(Head, Parsed)> {
        let at = self.index(id)?;
        self.exchanges[at].request.take_head()
    }

    /// How many bytes of data are received but not read yet.
    pub(crate) fn unread(&mut self, id: u32) -> usize {
        let Some(at) = self.index(id) else { return 0 };
        if self.exchanges[at].request.unread() == 0 {
            self.read_request(at);
        }
        // Reading may have removed the exchange.
        self.index(id).map_or(0, |at| self.exchanges[at].request.unread())
    }

    /// Reads received data.
    pub(crate) fn read(&mut self, id: u32, room: &mut [u8]) -> Read {
        let available = self.unread(id);
        let Some(at) = self.index(id) else { return Read::Reset };
        let exchange = &mut self.exchanges[at];
        match available {
            0 if exchange.reset || exchange.is_truncated && exchange.is_response_complete => {
                Read::Reset
            }
            // A server must not mistake a truncated body for a complete one.
            0 if exchange.is_truncated => Read::Pending,
            0 if exchange.request.has_ended() => Read::End,
            0 => Read::Pending,
            _ => Read::Data(exchange.request.read(room)),
        }
    }

    /// The received trailers, as HTTP/1 lines.
    pub(crate) fn trailers(&mut self, id: u32) -> Vec<u8> {
        let at = self.index(id);
        at.map(|at| self.exchanges[at].request.take_trailers()).unwrap_or_default()
    }

    /// How many bytes of data may be sent now. `None`: the client wants no more.
    pub(crate) fn room(&mut self, id: u32) -> Option<usize> {
        let exchange = &self.exchanges[self.index(id)?];
        if exchange.reset {
            return None;
        }
        Some(if exchange.out.is_empty() { CHUNK_SIZE } else { 0 })
    }

    /// The index of the exchange, if it is still open for sending.
    fn sendable_index(&mut self, id: u32) -> Option<usize> {
        let at = self.index(id)?;
        let exchange = &self.exchanges[at];
        (!(exchange.is_response_complete || exchange.reset)).then_some(at)
    }

    pub(crate) fn send_head(&mut self, id: u32, head: &Head, ends: bool) {
        let Some(at) = self.sendable_index(id) else { return };
        if head.status() >= 200 {
            self.exchanges[at].due = 0;
        }
        let mut out = Text::default();
        h3::write_response(head, &mut out);
        self.exchanges[at].refused = head.status() >= 300;
        self.write(at, [&out, b""], ends);
    }

    pub(crate) fn send_trailers(&mut self, id: u32, lines: &[u8]) {
        let Some(at) = self.sendable_index(id) else { return };
        let mut out = Vec::new();
        h3::write_trailers(lines, &mut out);
        self.write(at, [&out, b""], true);
    }

    /// Sends data.
    pub(crate) fn send(&mut self, id: u32, data: &[u8], ends: bool) {
        let Some(at) = self.sendable_index(id) else { return };
        self.flood_count = self.flood_count.saturating_sub(1);
        let mut header = Text::default();
        if !data.is_empty() {
            h3::write_data(data.len(), &mut header);
        }
        self.write(at, [&header, data], ends);
    }

    /// Sends as much as there is room for, and queues the rest. The parts are copied once, into a buffer that QUIC keeps
    /// until the client has acknowledged it.
    fn write(&mut self, at: usize, parts: [&[u8]; 2], ends: bool) {
        let exchange = &mut self.exchanges[at];
        exchange.is_response_complete |= ends;
        if ends && exchange.is_truncated {
            self.changed.push(exchange.id);
        }
        let is_waiting = !exchange.out.is_empty();
        if parts.iter().any(|part| !part.is_empty()) {
            exchange.out = [&exchange.out[..], parts[0], parts[1]].concat().into();
        }
        if !is_waiting {
            // A stream that the client has stopped is cancelled by its event.
            let _ = exchange.hand_over(&mut self.connection.inner);
            self.turns += 1;
            exchange.turn = self.turns;
        }
        self.wants_write = true;
        self.finish(at);
    }

    /// Flushes the writable streams, longest-waiting first. quinn reports the newest first: on a slow path some
    /// responses would get all the room, and the others none until `timeout client`.
    pub(super) fn flush_writable(&mut self) {
        let mut writable = std::mem::take(&mut self.writable);
        writable.sort_unstable();
        for (_, id) in writable {
            if let Some(at) = self.index(id) {
                self.exchanges[at].offered = Some(clock::now());
                self.flush(at);
            }
        }
    }

    /// When the client last had room for this stream, even if those ahead of it took all of that.
    pub(crate) fn last_offer(&self, id: u32) -> Option<Millis> {
        self.exchanges[self.index(id)?].offered
    }

    /// Sends the queued output.
    fn flush(&mut self, at: usize) {
        let exchange = &mut self.exchanges[at];
        let queued = exchange.out.len();
        if !matches!(
            exchange.hand_over(&mut self.connection.inner),
            Ok(()) | Err(WriteError::Blocked)
        ) {
            return self.cancel(at);
        }
        if exchange.out.is_empty() {
            self.changed.push(exchange.id);
        }
        self.wants_write |= exchange.out.len() < queued;
        self.finish(at);
    }

    /// Ends our direction once all output is handed to QUIC.
    fn finish(&mut self, at: usize) {
        let exchange = &self.exchanges[at];
        if exchange.is_response_complete && exchange.out.is_empty() && !exchange.reset {
            // Finishing twice has no effect.
            let _ = self.connection.inner.send_stream(stream(exchange.id)).finish();
            if exchange.is_released {
                self.exchanges.remove(at);
            }
        }
    }

    /// Resets a stream.
    pub(crate) fn reset(&mut self, id: u32, reason: Reason) {
        let Some(at) = self.index(id).filter(|at| !self.exchanges[*at].reset) else { return };
        self.exchanges[at].reset = true;
        self.exchanges[at].out = Bytes::new();
        self.changed.push(id);
        self.reset_stream(id, reason.into());
    }

    /// Releases a stream whose user is done with it.
    pub(crate) fn release(&mut self, id: u32) {
        let Some(at) = self.index(id) else { return };
        let exchange = &mut self.exchanges[at];
        if !(exchange.is_response_complete || exchange.reset) {
            self.reset(id, Reason::Cancel);
        } else if !exchange.reset {
            self.flood_count = self.flood_count.saturating_sub(RESET_COST);
            if !exchange.request.has_ended() {
                self.unwanted.add(&mut self.connection.inner, stream(id));
                self.wants_write = true;
            }
        }
        let exchange = &mut self.exchanges[at];
        exchange.user = User::default();
        exchange.is_released = true;
        if exchange.out.is_empty() || exchange.reset {
            self.exchanges.remove(at);
        }
    }
}
