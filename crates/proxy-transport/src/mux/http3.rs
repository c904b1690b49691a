//! An HTTP/3 client connection and its requests, with the same interface as an HTTP/2 one.
//!
//! The memory that a client can occupy is bounded: data by the QUIC windows, which open as it is read; heads by their
//! limits; responses by the window of `tune.quic.frontend.conn-tx-buffers.limit`, plus one chunk per stream.

mod control;
mod unwanted;

use std::task::Context;

use http::Head;
use http::h1::Parsed;
use http::h2::{Pace, Read, Reason, Settings, WAITED};
use http::h3::{self, Code, Failure, Peer, Reader, Request, Seen};
use proxy_io::clock::{self, Millis};
use quinn_proto::{Dir, Event, ReadError, Side, StreamEvent, StreamId, VarInt, WriteError};
use sample::inputs::Transport;

use self::control::Control;
use self::unwanted::Unwanted;
use super::User;
use crate::quic::Connection;

/// The most data that a stream buffers at once.
const PIECE: usize = 16384;
/// How many frames that make no progress are tolerated; see `http::h2`.
const PATIENCE: u32 = 10_000;
/// A reset stream counts as this many such frames.
const BROKEN_OFF: u32 = 10;
/// After this time a client has received `GOAWAY`, and a stopping process has released its socket.
const NOTICE: Millis = 1000;

/// A request with its response.
#[derive(Debug)]
struct Exchange {
    /// Counts from 1, in the order of opening.
    id: u32,
    user: User,
    request: Request,
    /// The request head has arrived.
    begun: bool,
    /// Output that the connection had no room for.
    out: Vec<u8>,
    /// Its position among the streams that wait for room.
    turn: u64,
    offered: Option<Millis>,
    /// The response status is 300 or higher.
    refused: bool,
    /// The client ended its body early after such a response, as curl does. It still reads the response.
    cut: bool,
    /// The whole response has been queued.
    said: bool,
    /// The stream was reset.
    reset: bool,
    /// Its user is gone; only `out` remains to be sent.
    left: bool,
    /// From this time on the client may cancel it without penalty: see [`WAITED`].
    due: Millis,
    /// It had no head at the previous periodic check.
    old: bool,
}

#[derive(Debug)]
pub struct Client {
    connection: Connection,
    reader: Reader,
    seen: Seen,
    exchanges: Vec<Exchange>,
    unwanted: Unwanted,
    /// The client's unidirectional streams.
    peers: Vec<(StreamId, Peer)>,
    control: Control,
    fresh: Vec<u32>,
    changed: Vec<u32>,
    /// Streams that may have room again, with their positions in the queue.
    writable: Vec<(u64, u32)>,
    /// How often a stream has begun to wait for room.
    turns: u64,
    last: u32,
    /// When the first `GOAWAY` was sent.
    parting: Option<Millis>,
    /// The last stream that will be served.
    limit: Option<u32>,
    ended: bool,
    /// There may be output to send.
    speaks: bool,
    nuisance: u32,
    pace: Pace,
    /// The number of `STREAM` frames sent, at the last check.
    pieces: u64,
    /// See [`Self::take_malformed`].
    malformed: u32,
}

fn stream(id: u32) -> StreamId {
    StreamId::new(Side::Client, Dir::Bi, u64::from(id) - 1)
}

fn number(code: Code) -> VarInt {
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
            seen: Seen::default(),
            exchanges: Vec::new(),
            unwanted: Unwanted::default(),
            peers: Vec::new(),
            control,
            fresh: Vec::new(),
            changed: Vec::new(),
            writable: Vec::new(),
            turns: 0,
            last: 0,
            parting: None,
            limit: None,
            ended: false,
            speaks: true,
            nuisance: 0,
            pace: Pace::since(clock::passed()),
            pieces: 0,
            malformed: 0,
        }
    }

    /// Receives and sends as much as possible. Returns whether the client was active: it used a stream, accepted
    /// pending output or, without open streams, sent any packet.
    pub(crate) fn drive(&mut self, context: &mut Context<'_>) -> bool {
        let came = self.connection.take_in(context);
        if self.connection.parts && !self.ended {
            self.lose();
        }
        let mut moved = came && if self.is_stuck() { self.goes_on() } else { self.streams() == 0 };
        while let Some(event) = self.connection.inner.poll() {
            match event {
                Event::Stream(event) => {
                    moved = true;
                    self.hear(event);
                }
                Event::ConnectionLost { .. } => self.lose(),
                _ => {}
            }
        }
        // Before the responses, which would leave the control stream no room.
        self.control.flush(&mut self.connection.inner);
        self.share_room();
        self.nuisance += std::mem::take(&mut self.reader.nuisance);
        self.nuisance += std::mem::take(&mut self.seen.nuisance);
        if self.nuisance > PATIENCE {
            self.fail(Code::ExcessiveLoad);
        } else if self.nuisance > PATIENCE / 2 {
            // A legitimate client continues on a new connection, and its current requests finish on this one.
            self.part();
        }
        if self.seen.leaving && self.is_quiet() {
            self.fail(Code::NoError);
        }
        self.speaks = false;
        let waits = self.streams() > 0 && !self.ended;
        self.connection.stay_in_touch(waits);
        self.connection.put_out(context);
        moved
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
    pub(crate) fn transport(&self) -> Transport {
        self.connection.transport()
    }

    /// Ends the connection without sending anything more.
    pub(crate) fn fall_silent(&mut self) {
        self.connection.fall_silent();
        self.lose();
    }

    /// Whether there may be output to send.
    pub(crate) fn speaks(&self) -> bool {
        self.speaks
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
    fn goes_on(&mut self) -> bool {
        let sent = self.connection.inner.stats().frame_tx.stream;
        std::mem::replace(&mut self.pieces, sent) != sent
    }

    /// How many malformed requests were reset since the last call. These get no session.
    pub(crate) fn take_malformed(&mut self) -> u32 {
        std::mem::take(&mut self.malformed)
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

    pub(crate) fn is_greeted(&self) -> bool {
        true
    }

    /// Servers open no streams.
    pub(crate) fn room_for_streams(&self) -> usize {
        0
    }

    pub(crate) fn open(&mut self) -> Option<u32> {
        None
    }

    /// The number of streams in use.
    pub(crate) fn streams(&self) -> usize {
        self.exchanges.iter().filter(|exchange| exchange.begun).count()
    }

    /// Sends `GOAWAY`. Requests that still arrive are served, but see [`Self::set_limit`].
    pub(crate) fn part(&mut self) {
        if self.parting.is_none() && !self.ended {
            self.parting = Some(clock::now());
            // The last stream is not known yet (RFC 9114, section 5.2).
            self.go_away((1 << 62) - 4);
        }
    }

    /// By when the client has received `GOAWAY`, if one was sent.
    pub(crate) fn notice_ends(&self) -> Option<Millis> {
        self.parting.map(|since| since + NOTICE)
    }

    /// When data last arrived for a request that already has its response.
    pub(crate) fn last_discard(&self) -> Millis {
        self.unwanted.heard
    }

    /// Names the last stream to a client that still opens new ones after `GOAWAY`. quic-go does so up to the ID in that
    /// frame, so while busy it would keep an old generation alive.
    fn set_limit(&mut self) {
        let stays = self.notice_ends().is_some_and(|end| end <= clock::now());
        // Its next connection comes from the same port. Our dedicated socket would hide that from the next process.
        if !stays || self.limit.is_some() || self.connection.has_own_gate {
            return;
        }
        // This many requests may be in flight, and not every client can retry one.
        let most = self.connection.inner.max_concurrent_streams(Dir::Bi);
        let limit = self.last.saturating_add(most as u32);
        self.limit = Some(limit);
        self.go_away(u64::from(limit) * 4);
    }

    /// Sends `GOAWAY`: no request is served from this QUIC stream ID on.
    fn go_away(&mut self, first: u64) {
        h3::write_go_away(first, &mut self.control.out);
        self.control.flush(&mut self.connection.inner);
        self.speaks = true;
    }

    /// Ends the connection.
    pub(crate) fn end(&mut self, reason: Reason) {
        self.fail(reason.into());
    }

    fn fail(&mut self, code: Code) {
        if !self.ended {
            if code == Code::NoError {
                // A request that is in flight was not served, so the client may retry it, even a POST.
                self.go_away(u64::from(self.last) * 4);
                self.connection.send_now();
            }
            self.connection.close(code as u32);
            self.lose();
        }
    }

    fn lose(&mut self) {
        self.ended = true;
        self.speaks = true;
        for exchange in &mut self.exchanges {
            exchange.reset |= !(exchange.request.has_ended() && exchange.said);
            self.changed.push(exchange.id);
        }
        self.exchanges.retain(|exchange| exchange.begun && !exchange.left);
    }

    /// Runs periodically. Resets the flood count, and the streams that still have no head since the previous call.
    pub(crate) fn calm_down(&mut self) {
        self.nuisance = 0;
        self.unwanted.stop_old(&mut self.connection.inner);
        for at in (0..self.exchanges.len()).rev() {
            let exchange = &mut self.exchanges[at];
            if !exchange.begun && std::mem::replace(&mut exchange.old, true) {
                let id = exchange.id;
                self.break_off(id, Code::RequestIncomplete);
                self.exchanges.remove(at);
            }
        }
    }

    /// QUIC allows another stream as soon as one has ended, but its request may continue here: it waits for an agent,
    /// or a service keeps running after its response. As in HTTP/2, twice the stream limit is allowed.
    fn has_too_many(&self) -> bool {
        self.exchanges.len() as u64 / 2 >= self.connection.inner.max_concurrent_streams(Dir::Bi)
    }

    fn hear(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Opened { dir: Dir::Bi } => {
                self.set_limit();
                while let Some(id) = self.connection.inner.streams().accept(Dir::Bi) {
                    // The 32-bit stream numbers are used up.
                    let Ok(id) = u32::try_from(id.index() + 1) else {
                        return self.fail(Code::NoError);
                    };
                    if self.limit.is_some_and(|limit| id > limit) || self.has_too_many() {
                        self.nuisance += BROKEN_OFF;
                        self.break_off(id, Code::RequestRejected);
                        continue;
                    }
                    self.last = id;
                    self.exchanges.push(Exchange {
                        id,
                        user: User::default(),
                        request: Request::default(),
                        begun: false,
                        out: Vec::new(),
                        turn: 0,
                        offered: None,
                        refused: false,
                        cut: false,
                        said: false,
                        reset: false,
                        left: false,
                        due: clock::now() + WAITED,
                        old: false,
                    });
                    self.take_in(self.exchanges.len() - 1);
                }
            }
            StreamEvent::Opened { dir: Dir::Uni } => {
                while let Some(id) = self.connection.inner.streams().accept(Dir::Uni) {
                    self.peers.push((id, Peer::default()));
                    self.listen(self.peers.len() - 1);
                }
            }
            StreamEvent::Readable { id } if id.dir() == Dir::Uni => {
                if let Some(at) = self.peers.iter().position(|(peer, _)| *peer == id) {
                    self.listen(at);
                }
            }
            StreamEvent::Readable { id } => {
                if self.unwanted.discard(&mut self.connection.inner, id) {
                    return;
                }
                let Some(at) = self.place_of(id) else { return };
                if !self.exchanges[at].begun {
                    return self.take_in(at);
                }
                let id = self.exchanges[at].id;
                // The stream's user may not be reading, but must learn of a reset.
                if let Ok(Some(_)) = self.connection.inner.recv_stream(stream(id)).received_reset()
                {
                    self.give_up(at);
                }
                self.changed.push(id);
            }
            StreamEvent::Writable { id } => {
                if let Some(at) = self.place_of(id) {
                    self.writable.push((self.exchanges[at].turn, self.exchanges[at].id));
                }
            }
            // Our control stream must stay open (RFC 9114, section 6.2.1). It has the same index as the first request.
            StreamEvent::Stopped { id, .. } if id.dir() == Dir::Uni => {
                self.fail(Code::ClosedCriticalStream);
            }
            // The client no longer wants the response.
            StreamEvent::Stopped { id, .. } => {
                if let Some(at) = self.place_of(id) {
                    self.give_up(at);
                }
            }
            StreamEvent::Finished { .. } | StreamEvent::Available { .. } => {}
        }
    }

    /// Reads one of the client's unidirectional streams.
    fn listen(&mut self, at: usize) {
        let Self { connection, peers, seen, .. } = self;
        let (id, peer) = &mut peers[at];
        let mut stream = connection.inner.recv_stream(*id);
        let Ok(mut chunks) = stream.read(true) else { return };
        let mut over = false;
        let read = loop {
            match chunks.next(PIECE) {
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
            let _ = stream.stop(number(Code::StreamCreation));
            over = true;
        }
        if over {
            peers.swap_remove(at);
        }
        self.speaks = true;
        if let Err(code) = read {
            self.fail(code);
        }
    }

    fn place(&self, id: u32) -> Option<usize> {
        self.exchanges.binary_search_by_key(&id, |exchange| exchange.id).ok()
    }

    pub(super) fn place_of(&self, id: StreamId) -> Option<usize> {
        self.place(u32::try_from(id.index() + 1).ok()?)
    }

    /// Handles a request that the client has cancelled.
    pub(super) fn give_up(&mut self, at: usize) {
        let exchange = &mut self.exchanges[at];
        // The client cancels each direction; count it once.
        if !exchange.reset {
            self.nuisance = match clock::now() < exchange.due {
                // The client may have a short deadline and a slow server. That does not excuse a stream without a head.
                true if exchange.begun && self.pace.excuses(clock::passed()) => self.nuisance,
                true => self.nuisance + BROKEN_OFF,
                false => self.nuisance.saturating_sub(BROKEN_OFF),
            };
        }
        (exchange.reset, exchange.out) = (true, Vec::new());
        let (id, nobody) = (exchange.id, !exchange.begun || exchange.left);
        self.changed.push(id);
        self.break_off(id, Code::RequestCancelled);
        if nobody {
            self.exchanges.remove(at);
        }
    }

    /// Ends both directions of a stream, if they are still open.
    pub(super) fn break_off(&mut self, id: u32, code: Code) {
        let _ = self.connection.inner.send_stream(stream(id)).reset(number(code));
        let _ = self.connection.inner.recv_stream(stream(id)).stop(number(code));
        self.speaks = true;
    }

    /// Reads as much of a request as fits in its buffer.
    pub(super) fn take_in(&mut self, at: usize) {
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
            if exchange.request.unread() >= PIECE {
                break Ok(());
            }
            let read = match chunks.next(PIECE) {
                Ok(Some(chunk)) => exchange.request.receive(&chunk.bytes, reader),
                Ok(None) => break exchange.request.end(reader),
                Err(ReadError::Blocked) => break exchange.request.settle(reader),
                Err(ReadError::Reset(_)) => {
                    gone = true;
                    break Ok(());
                }
            };
            if read.is_err() {
                break read;
            }
        };
        self.speaks |= chunks.finalize().should_transmit();
        match read {
            Ok(()) if gone => self.give_up(at),
            Ok(()) => {
                if !exchange.begun && exchange.request.has_head() {
                    exchange.begun = true;
                    self.fresh.push(id);
                    if !exchange.request.has_ended() {
                        let uploads =
                            self.exchanges.iter().filter(|it| it.begun && !it.request.has_ended());
                        self.connection.window.widen(uploads.count(), &mut self.connection.inner);
                    }
                }
            }
            Err(Failure::Connection(code)) => self.fail(code),
            Err(Failure::Stream(_)) if exchange.refused && exchange.request.has_ended() => {
                exchange.cut = true;
            }
            Err(Failure::Stream(code)) => {
                self.nuisance += BROKEN_OFF;
                exchange.reset = true;
                let begun = exchange.begun;
                self.changed.push(id);
                self.break_off(id, code);
                if !begun {
                    self.malformed += u32::from(code == Code::Message);
                    self.exchanges.remove(at);
                }
            }
        }
    }

    /// The next request to serve. Its head has arrived.
    pub(crate) fn accept(&mut self) -> Option<u32> {
        while !self.fresh.is_empty() {
            let id = self.fresh.remove(0);
            match self.place(id) {
                Some(at) if !self.exchanges[at].reset => return Some(id),
                // It was cancelled at once, so it needs no session.
                Some(at) => drop(self.exchanges.remove(at)),
                None => {}
            }
        }
        None
    }

    pub(crate) fn user(&mut self, id: u32) -> Option<&mut User> {
        let at = self.place(id)?;
        Some(&mut self.exchanges[at].user)
    }

    /// Calls `notify` for each stream that has changed. Its flag is `true` if the stream was reset.
    pub(crate) fn tell_changed(&mut self, mut tell: impl FnMut(&mut User, bool)) {
        for id in std::mem::take(&mut self.changed) {
            if let Some(at) = self.place(id) {
                let exchange = &mut self.exchanges[at];
                tell(&mut exchange.user, exchange.reset);
            }
        }
    }

    pub(crate) fn has_head(&self, id: u32) -> bool {
        self.place(id)
            .is_none_or(|at| self.exchanges[at].request.has_head() || self.exchanges[at].reset)
    }

    pub(crate) fn is_reset(&self, id: u32) -> bool {
        self.place(id).is_none_or(|at| self.exchanges[at].reset)
    }

    pub(crate) fn take_head(&mut self, id: u32) -> Option<(Head, Parsed)> {
        let at = self.place(id)?;
        self.exchanges[at].request.take_head()
    }

    /// How many bytes of data are received but not read yet.
    pub(crate) fn unread(&mut self, id: u32) -> usize {
        let Some(at) = self.place(id) else { return 0 };
        if self.exchanges[at].request.unread() == 0 {
            self.take_in(at);
        }
        // Reading may have removed the exchange.
        self.place(id).map_or(0, |at| self.exchanges[at].request.unread())
    }

    /// Reads received data.
    pub(crate) fn read(&mut self, id: u32, room: &mut [u8]) -> Read {
        let there = self.unread(id);
        let Some(at) = self.place(id) else { return Read::Reset };
        let exchange = &mut self.exchanges[at];
        match there {
            0 if exchange.reset || exchange.cut && exchange.said => Read::Reset,
            // A server must not mistake a truncated body for a complete one.
            0 if exchange.cut => Read::Nothing,
            0 if exchange.request.has_ended() => Read::End,
            0 => Read::Nothing,
            _ => Read::Data(exchange.request.read(room)),
        }
    }

    /// The received trailers, as HTTP/1 lines.
    pub(crate) fn trailers(&mut self, id: u32) -> Vec<u8> {
        let at = self.place(id);
        at.map(|at| self.exchanges[at].request.take_trailers()).unwrap_or_default()
    }

    /// How many bytes of data may be sent now. `None`: the client wants no more.
    pub(crate) fn room(&mut self, id: u32) -> Option<usize> {
        let exchange = &self.exchanges[self.place(id)?];
        if exchange.reset {
            return None;
        }
        Some(if exchange.out.is_empty() { PIECE } else { 0 })
    }

    /// The index of the exchange, if it is still open for sending.
    fn speaking(&mut self, id: u32) -> Option<usize> {
        let at = self.place(id)?;
        let exchange = &self.exchanges[at];
        (!(exchange.said || exchange.reset)).then_some(at)
    }

    pub(crate) fn send_head(&mut self, id: u32, head: &Head, ends: bool) {
        let Some(at) = self.speaking(id) else { return };
        if head.status() >= 200 {
            self.exchanges[at].due = 0;
        }
        let mut out = Vec::with_capacity(512);
        h3::write_response(head, &mut out);
        self.exchanges[at].refused = head.status() >= 300;
        self.say(at, &out, ends);
    }

    pub(crate) fn send_trailers(&mut self, id: u32, lines: &[u8]) {
        let Some(at) = self.speaking(id) else { return };
        let mut out = Vec::new();
        h3::write_trailers(lines, &mut out);
        self.say(at, &out, true);
    }

    /// Sends data.
    pub(crate) fn send(&mut self, id: u32, data: &[u8], ends: bool) {
        let Some(at) = self.speaking(id) else { return };
        self.nuisance = self.nuisance.saturating_sub(1);
        if !data.is_empty() {
            let mut out = Vec::with_capacity(16);
            h3::write_data(data.len(), &mut out);
            self.say(at, &out, false);
        }
        self.say(at, data, ends);
    }

    /// Sends as much as there is room for, and queues the rest.
    fn say(&mut self, at: usize, bytes: &[u8], ends: bool) {
        let exchange = &mut self.exchanges[at];
        exchange.said |= ends;
        if ends && exchange.cut {
            self.changed.push(exchange.id);
        }
        let mut sent = 0;
        if exchange.out.is_empty() {
            let mut stream = self.connection.inner.send_stream(stream(exchange.id));
            while sent < bytes.len()
                && let Ok(more) = stream.write(&bytes[sent..])
            {
                sent += more;
            }
            self.turns += 1;
            exchange.turn = self.turns;
        }
        exchange.out.extend_from_slice(&bytes[sent..]);
        self.speaks = true;
        self.finish(at);
    }

    /// Flushes the writable streams, longest-waiting first. quinn reports the newest first: on a slow path some
    /// responses would get all the room, and the others none until `timeout client`.
    pub(super) fn share_room(&mut self) {
        let mut writable = std::mem::take(&mut self.writable);
        writable.sort_unstable();
        for (_, id) in writable {
            if let Some(at) = self.place(id) {
                self.exchanges[at].offered = Some(clock::now());
                self.flush(at);
            }
        }
    }

    /// When the client last had room for this stream, even if those ahead of it took all of that.
    pub(crate) fn last_offer(&self, id: u32) -> Option<Millis> {
        self.exchanges[self.place(id)?].offered
    }

    /// Sends the queued output.
    fn flush(&mut self, at: usize) {
        let exchange = &mut self.exchanges[at];
        let mut stream = self.connection.inner.send_stream(stream(exchange.id));
        let mut sent = 0;
        while sent < exchange.out.len() {
            match stream.write(&exchange.out[sent..]) {
                Ok(more) => sent += more,
                Err(WriteError::Blocked) => break,
                Err(_) => return self.give_up(at),
            }
        }
        exchange.out.drain(..sent);
        if exchange.out.is_empty() {
            exchange.out = Vec::new();
            self.changed.push(exchange.id);
        }
        self.speaks |= sent > 0;
        self.finish(at);
    }

    /// Ends our direction once all output is handed to QUIC.
    fn finish(&mut self, at: usize) {
        let exchange = &self.exchanges[at];
        if exchange.said && exchange.out.is_empty() && !exchange.reset {
            // Finishing twice has no effect.
            let _ = self.connection.inner.send_stream(stream(exchange.id)).finish();
            if exchange.left {
                self.exchanges.remove(at);
            }
        }
    }

    /// Resets a stream.
    pub(crate) fn reset(&mut self, id: u32, reason: Reason) {
        let Some(at) = self.place(id).filter(|at| !self.exchanges[*at].reset) else { return };
        self.exchanges[at].reset = true;
        self.exchanges[at].out = Vec::new();
        self.changed.push(id);
        self.break_off(id, reason.into());
    }

    /// Releases a stream whose user is done with it.
    pub(crate) fn leave(&mut self, id: u32) {
        let Some(at) = self.place(id) else { return };
        let exchange = &mut self.exchanges[at];
        if !(exchange.said || exchange.reset) {
            self.reset(id, Reason::Cancel);
        } else if !exchange.reset {
            self.nuisance = self.nuisance.saturating_sub(BROKEN_OFF);
            if !exchange.request.has_ended() {
                self.unwanted.add(&mut self.connection.inner, stream(id));
                self.speaks = true;
            }
        }
        let exchange = &mut self.exchanges[at];
        exchange.user = User::default();
        exchange.left = true;
        if exchange.out.is_empty() || exchange.reset {
            self.exchanges.remove(at);
        }
    }
}
