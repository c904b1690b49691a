//! The requests of a client of HTTP/3 and their responses: what is read of them, said in them, and how they end.

use http::Head;
use http::h1::Parsed;
use http::h2::{Read, Reason};
use http::h3::{self, Code, Failure};
use proxy_io::clock::{self, Millis};
use quinn_proto::{ReadError, StreamId, WriteError};

use super::{BROKEN_OFF, Client, PIECE, number, stream};
use crate::mux::User;

impl Client {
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
