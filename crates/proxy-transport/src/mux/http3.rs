//! A client of HTTP/3, in the way in which one of HTTP/2 is used: here its connection, in `streams` its requests.
//!
//! What a client may make us keep has an end: data by the windows of QUIC, which open when it is taken; heads by their
//! limits; responses by the window of `tune.quic.frontend.conn-tx-buffers.limit`, and one piece for each stream.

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

/// Data that a stream takes at once.
const PIECE: usize = 16384;
/// So many frames that move nothing are forgiven; see `http::h2`.
const PATIENCE: u32 = 10_000;
/// A stream that is broken off counts as so many of them.
const BROKEN_OFF: u32 = 10;
/// After this time a client has heard that it is to go, and a process that stops has given up its socket.
const NOTICE: Millis = 1000;

/// A request with its response.
#[derive(Debug)]
struct Exchange {
    /// From 1 on, as they were opened.
    id: u32,
    user: User,
    request: Request,
    /// The head came.
    begun: bool,
    /// What the connection had no room for.
    out: Vec<u8>,
    /// Its place among those that wait for room.
    turn: u64,
    offered: Option<Millis>,
    /// The response says that the request has not succeeded.
    refused: bool,
    /// The client has ended its body short after it heard that, as curl does. It still reads the response.
    cut: bool,
    /// We have said everything.
    said: bool,
    /// It is over before its end.
    reset: bool,
    /// Nobody uses it any more: only `out` is to go.
    left: bool,
    /// From this time on the client may give it up: see [`WAITED`].
    due: Millis,
    /// It came a while ago.
    old: bool,
}

#[derive(Debug)]
pub struct Client {
    connection: Connection,
    reader: Reader,
    seen: Seen,
    exchanges: Vec<Exchange>,
    unwanted: Unwanted,
    /// Other streams of the client.
    peers: Vec<(StreamId, Peer)>,
    control: Control,
    fresh: Vec<u32>,
    changed: Vec<u32>,
    /// Streams for which there may be room again, with their turns.
    writable: Vec<(u64, u32)>,
    /// How often a stream has begun to wait for room.
    turns: u64,
    last: u32,
    /// When the client was asked to go.
    parting: Option<Millis>,
    /// The last stream that will be served.
    limit: Option<u32>,
    ended: bool,
    /// There may be something to send.
    speaks: bool,
    nuisance: u32,
    pace: Pace,
    /// Frames of streams that were sent until now.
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
    /// After the handshake.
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

    /// Moves what can be moved. Whether the client has asked for anything or taken something or, if it need not, has
    /// said that it is still there.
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
        // Ahead of the responses, which would leave it no room.
        self.control.flush(&mut self.connection.inner);
        self.share_room();
        self.nuisance += std::mem::take(&mut self.reader.nuisance);
        self.nuisance += std::mem::take(&mut self.seen.nuisance);
        if self.nuisance > PATIENCE {
            self.fail(Code::ExcessiveLoad);
        } else if self.nuisance > PATIENCE / 2 {
            // An honest client goes on with a new connection, and what it has under way ends on this one.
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

    /// Nobody uses any stream, and the client has got everything. Our control stream stays.
    fn is_quiet(&mut self) -> bool {
        self.exchanges.is_empty() && self.connection.inner.streams().send_streams() <= 1
    }

    /// The connection is closed, and the client has had the time to hear why.
    pub(crate) fn is_over(&self) -> bool {
        self.connection.is_mute() || self.connection.inner.is_drained()
    }

    /// See [`Connection::transport`].
    pub(crate) fn transport(&self) -> Transport {
        self.connection.transport()
    }

    /// The client is to hear nothing more.
    pub(crate) fn fall_silent(&mut self) {
        self.connection.fall_silent();
        self.lose();
    }

    /// There may be something to send.
    pub(crate) fn speaks(&self) -> bool {
        self.speaks
    }

    /// The client has not got all that we have said.
    pub(crate) fn is_stuck(&mut self) -> bool {
        // Beside those that are in use there is our control stream.
        let own = self.exchanges.len() + usize::from(self.control.is_open());
        !self.ended
            && (self.connection.inner.streams().send_streams() > own
                || self.exchanges.iter().any(|exchange| !exchange.out.is_empty()))
    }

    /// More of it was sent since the last call: the client takes it.
    fn goes_on(&mut self) -> bool {
        let sent = self.connection.inner.stats().frame_tx.stream;
        std::mem::replace(&mut self.pieces, sent) != sent
    }

    /// How many requests were reset since the last call because they were none: nobody serves these.
    pub(crate) fn take_malformed(&mut self) -> u32 {
        std::mem::take(&mut self.malformed)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.ended
    }

    /// What [`crate::mux::Carrier`] sends for others goes another way here.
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

    /// Streams that somebody uses.
    pub(crate) fn streams(&self) -> usize {
        self.exchanges.iter().filter(|exchange| exchange.begun).count()
    }

    /// Asks for no more requests; those that come all the same are served, but see [`Self::set_limit`].
    pub(crate) fn part(&mut self) {
        if self.parting.is_none() && !self.ended {
            self.parting = Some(clock::now());
            // Which one is the last is not known yet (RFC 9114, section 5.2).
            self.go_away((1 << 62) - 4);
        }
    }

    /// If it was asked to go: by when it has heard that.
    pub(crate) fn notice_ends(&self) -> Option<Millis> {
        self.parting.map(|since| since + NOTICE)
    }

    /// When data of a request that has its answer last came.
    pub(crate) fn last_discard(&self) -> Millis {
        self.unwanted.heard
    }

    /// Names the last stream to a client that was asked to go and still opens new ones. quic-go does so up to the number
    /// in `GOAWAY`: while it is busy it would keep a former configuration.
    fn set_limit(&mut self) {
        let stays = self.notice_ends().is_some_and(|end| end <= clock::now());
        // Its next connection comes from the same port. Our own socket would keep that from the next process.
        if !stays || self.limit.is_some() || self.connection.has_own_gate {
            return;
        }
        // So many may be on their way, and not every client can repeat a request.
        let most = self.connection.inner.max_concurrent_streams(Dir::Bi);
        let limit = self.last.saturating_add(most as u32);
        self.limit = Some(limit);
        self.go_away(u64::from(limit) * 4);
    }

    /// No request is served from this stream of QUIC on.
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
                // A request that is on its way now was not served: its client may send it again, also a POST.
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

    /// Some time has passed: what was a nuisance is forgotten, and who has not even sent a head by now will not.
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

    /// QUIC allows another stream as soon as one has ended, but its request may go on here: it waits for an agent, or a
    /// service works on after its answer. As in HTTP/2, there may be as many again as the limit of streams.
    fn has_too_many(&self) -> bool {
        self.exchanges.len() as u64 / 2 >= self.connection.inner.max_concurrent_streams(Dir::Bi)
    }

    fn hear(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Opened { dir: Dir::Bi } => {
                self.set_limit();
                while let Some(id) = self.connection.inner.streams().accept(Dir::Bi) {
                    // The numbers of the others are used up.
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
                // Whoever uses it may not read now, and must know all the same.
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
            // Our control stream must stay (RFC 9114, section 6.2.1). It has the same number as the first request.
            StreamEvent::Stopped { id, .. } if id.dir() == Dir::Uni => {
                self.fail(Code::ClosedCriticalStream);
            }
            // Nobody waits for the response.
            StreamEvent::Stopped { id, .. } => {
                if let Some(at) = self.place_of(id) {
                    self.give_up(at);
                }
            }
            StreamEvent::Finished { .. } | StreamEvent::Available { .. } => {}
        }
    }

    /// Reads what a client says of the connection.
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

    /// The client has given it up.
    pub(super) fn give_up(&mut self, at: usize) {
        let exchange = &mut self.exchanges[at];
        // It says so for each direction.
        if !exchange.reset {
            self.nuisance = match clock::now() < exchange.due {
                // It may have a short deadline and a slow server. Who has not even asked has no such excuse.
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

    /// Ends both directions of a stream, as far as they still stand.
    pub(super) fn break_off(&mut self, id: u32, code: Code) {
        let _ = self.connection.inner.send_stream(stream(id)).reset(number(code));
        let _ = self.connection.inner.recv_stream(stream(id)).stop(number(code));
        self.speaks = true;
    }

    /// Takes in what came of a request, as much as has room.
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

    /// A request to be served. Its head is there.
    pub(crate) fn accept(&mut self) -> Option<u32> {
        while !self.fresh.is_empty() {
            let id = self.fresh.remove(0);
            match self.place(id) {
                Some(at) if !self.exchanges[at].reset => return Some(id),
                // It was given up at once: nobody has any work with it.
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

    /// Tells each stream that has news; `true`: it was broken off.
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

    /// How many bytes of data came and were not taken yet.
    pub(crate) fn unread(&mut self, id: u32) -> usize {
        let Some(at) = self.place(id) else { return 0 };
        if self.exchanges[at].request.unread() == 0 {
            self.take_in(at);
        }
        // It may have been the end of it.
        self.place(id).map_or(0, |at| self.exchanges[at].request.unread())
    }

    /// Takes data that came.
    pub(crate) fn read(&mut self, id: u32, room: &mut [u8]) -> Read {
        let there = self.unread(id);
        let Some(at) = self.place(id) else { return Read::Reset };
        let exchange = &mut self.exchanges[at];
        match there {
            0 if exchange.reset || exchange.cut && exchange.said => Read::Reset,
            // No server may take such a body for a whole one.
            0 if exchange.cut => Read::Nothing,
            0 if exchange.request.has_ended() => Read::End,
            0 => Read::Nothing,
            _ => Read::Data(exchange.request.read(room)),
        }
    }

    /// What came after the data, as lines of HTTP/1.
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

    /// The exchange, as long as we may say something in it.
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

    /// Sends what there is room for; the rest waits.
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

    /// Who has waited longest is the first to send. The library names the last one first: over a slow way some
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

    /// Sends what had no room before.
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

    /// Ends our direction when everything is on its way.
    fn finish(&mut self, at: usize) {
        let exchange = &self.exchanges[at];
        if exchange.said && exchange.out.is_empty() && !exchange.reset {
            // What was finished already stays so.
            let _ = self.connection.inner.send_stream(stream(exchange.id)).finish();
            if exchange.left {
                self.exchanges.remove(at);
            }
        }
    }

    /// Gives a stream up.
    pub(crate) fn reset(&mut self, id: u32, reason: Reason) {
        let Some(at) = self.place(id).filter(|at| !self.exchanges[*at].reset) else { return };
        self.exchanges[at].reset = true;
        self.exchanges[at].out = Vec::new();
        self.changed.push(id);
        self.break_off(id, reason.into());
    }

    /// Nobody uses the stream any more.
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
