//! One direction of an exchange: a head, then a body as it comes, from one connection to the other.
//! Two of them run at the same time; what was written last is never copied.

mod backlog;
mod gone;

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker, ready};

use http::h1::{Body, Framing};

pub(crate) use gone::{Gone, unless_gone};

use crate::brake::Brake;
use crate::buffer::{Buffer, Text};
use crate::cache::Copying;
use crate::clock::{self, Millis, NEVER};
use crate::compress::BodyCompressor;
use crate::meter::Meter;
use crate::script::filter::Sieve;
use crate::stream::Stream;
use crate::timer::{Elapsed, Timer};

/// A connection with what came over it.
#[derive(Debug)]
pub(crate) struct Side {
    /// The connection.
    pub stream: Stream,
    /// What came and was not used yet.
    pub input: Buffer,
    /// When bytes came or went last.
    pub last: Millis,
    /// `option independent-streams`: only what comes counts for that.
    pub listens: bool,
    /// With that option, when bytes went last.
    pub took: Millis,
    /// It broke while rules waited for more. The system tells that once: from then on it looks like a proper end.
    pub failed: bool,
}

impl Side {
    /// A connection that has just begun.
    pub(crate) fn new(stream: Stream) -> Self {
        let (input, last) = (Buffer::default(), clock::now());
        Self { stream, input, last, listens: false, took: 0, failed: false }
    }

    /// When bytes came or went last, whatever the options say.
    pub(crate) fn moved(&self) -> Millis {
        self.last.max(self.took)
    }

    /// Bytes went, or have begun to wait for room.
    fn note_write(&mut self) {
        match self.listens {
            true => self.took = clock::now(),
            false => self.last = clock::now(),
        }
    }

    /// Since when it is waited for: to say more in this flow, or else to take more of the other one.
    fn awaited_since(&self, says: &Flow) -> Millis {
        if says.is_reading() { self.last } else { self.moved() }
    }
}

impl Side {
    /// What comes from now on is an answer for this client. One with many streams can leave all of their answers
    /// waiting, so less of each is read ahead.
    pub(crate) fn read_for(&mut self, client: &Self) {
        self.input.keep_small(client.is_one_of_many());
    }

    /// This client's body is read before any server takes it. One with many streams can leave all of them in a queue.
    pub(crate) fn read_for_rules(&mut self) {
        self.input.keep_small(self.is_one_of_many());
    }

    fn is_one_of_many(&self) -> bool {
        matches!(&self.stream, Stream::Http2(it) if it.is_one_of_many())
    }

    /// Before a body with a length goes on to another stream. `true`: trailers may follow it, so it comes in chunks.
    pub(crate) fn await_trailers(&mut self) -> bool {
        let Stream::Http2(stream) = &mut self.stream else { return false };
        let may_come = stream.await_trailers(self.input.bytes());
        if may_come {
            self.input.clear();
        }
        may_come
    }

    /// Something came that was not used. It does not wait, and asks the system only if the event loop knows of news.
    pub(crate) async fn has_said_more(&mut self) -> bool {
        let _ =
            poll_fn(|context| Poll::Ready(self.input.poll_fill(context, &mut self.stream))).await;
        !self.input.is_empty()
    }

    /// A stream gives its head apart from its body. What came with the head is to leave with it, in one packet.
    fn take_from_stream(&mut self, context: &mut Context<'_>) {
        if matches!(self.stream, Stream::Http2(_)) && self.input.is_empty() {
            // It tells its end or its reset again.
            let _ = self.input.poll_fill(context, &mut self.stream);
        }
    }

    /// The same for rules that look at a body without waiting for it.
    pub(crate) fn take_what_came(&mut self) {
        self.take_from_stream(&mut Context::from_waker(Waker::noop()));
    }

    /// Until more of an answer is there. 0: nothing more will come.
    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        match &self.stream {
            Stream::Http2(stream) => stream.poll_head(context),
            _ => self.input.poll_fill(context, &mut self.stream),
        }
    }

    /// The other side has given up its stream, which it is told as long as that goes on.
    fn is_broken(&self, context: &Context<'_>) -> bool {
        matches!(&self.stream, Stream::Http2(stream) if stream.poll_broken(context).is_ready())
    }

    /// Until the other side has closed its connection. What it said before that is kept. `true`: it is broken off.
    fn poll_gone(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        // A stream tells that without being read: its client would be allowed to send as much again.
        if let Stream::Http2(stream) = &self.stream {
            return stream.poll_gone(context);
        }
        while !self.input.is_full() {
            let read = ready!(self.input.poll_fill(context, &mut self.stream));
            if !matches!(read, Ok(1..)) {
                return Poll::Ready(read.is_err());
            }
        }
        Poll::Pending
    }
}

/// The beginning of a body that is copied behind its head.
const SHORT: usize = 1024;
/// After so many bytes other connections have their turn. The event loop counts only calls, and would let megabytes
/// be compressed in one go.
const TURN: usize = 512 << 10;
/// For so long at most the rest of a body is read that nobody wants.
const SKIP: Millis = 30_000;

/// One direction.
#[derive(Debug)]
pub(crate) struct Flow {
    /// What is to be written before anything else, and how much of it is.
    pub head: Text,
    written: usize,
    /// So many bytes at the front of the source's buffer go on as they are.
    pass: usize,
    /// Where the message ends.
    pub body: Body,
    /// The end of the source is passed on as the end of the stream.
    tunnel: bool,
    /// It is a tunnel that `Upgrade` has opened, and ends with the other direction. One of `CONNECT` goes on, as TCP does.
    is_upgrade: bool,
    /// The body is read, but not passed on.
    pub mute: bool,
    /// Bytes of data that the body had until now.
    pub data: u64,
    state: State,
    /// Its source has been silent for too long: nothing more is expected from there.
    silent: bool,
    /// It was given up.
    cut: bool,
    /// What was sent, as long as it may have to be sent again.
    kept: Option<Kept>,
    /// The body is compressed on its way.
    pub compressor: Option<Box<BodyCompressor>>,
    /// Scripts see the body on its way, and may change it.
    pub sieve: Option<Box<Sieve>>,
    /// Who hears how much came while it goes on.
    pub meter: Option<Box<Meter>>,
    /// It may not go as fast as it could.
    pub brake: Option<Box<Brake>>,
    /// The data of the body goes into caches too.
    pub copies: Vec<Copying>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// For more from the source.
    Reading,
    /// Until [`Flow::brake`] lets more come.
    Held,
    /// Until the other side takes more.
    Writing,
    /// All has come; the last of it may still be on its way.
    Ended,
    /// All is done.
    Done,
}

#[derive(Debug)]
struct Kept {
    sent: Vec<u8>,
    /// So much of it is the head.
    head: usize,
    /// More is not kept.
    most: usize,
}

/// Why an exchange ended before its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// The client closed or broke its connection.
    Client,
    /// The server did.
    Server,
    /// The client sent something that cannot be.
    BadClient,
    /// The server did.
    BadServer,
    /// The client was silent for too long.
    ClientTimeout,
    /// The server was.
    ServerTimeout,
}

/// What went wrong in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Source,
    Broken,
    Sink,
}

impl Flow {
    /// A message whose head is to be put into [`Self::head`].
    pub(crate) fn message(framing: Framing) -> Self {
        Self {
            head: Text::default(),
            written: 0,
            pass: 0,
            body: Body::new(framing),
            tunnel: false,
            is_upgrade: false,
            mute: false,
            data: 0,
            state: State::Reading,
            silent: false,
            cut: false,
            kept: None,
            compressor: None,
            sieve: None,
            meter: None,
            brake: None,
            copies: Vec::new(),
        }
    }

    /// Everything until the source closes, which is passed on.
    pub(crate) fn tunnel() -> Self {
        Self { tunnel: true, ..Self::message(Framing::UntilClose) }
    }

    /// The other side agreed to a tunnel: what comes from now on belongs to it.
    pub(crate) fn open(&mut self, is_upgrade: bool) {
        self.body = Body::new(Framing::UntilClose);
        (self.tunnel, self.is_upgrade) = (true, is_upgrade);
        self.state = State::Reading;
    }

    /// Keeps what is sent from now on, up to so many bytes, for [`Self::repeat`]. The head must be there.
    pub(crate) fn keep(&mut self, most: usize) {
        self.kept = Some(Kept { sent: Vec::new(), head: self.head.len(), most });
    }

    /// Everything that was sent can be sent again.
    pub(crate) fn can_repeat(&self) -> bool {
        self.kept.is_some()
    }

    /// Sends all of it again, with another head. Only if it [can be](Self::can_repeat).
    pub(crate) fn repeat(&mut self, mut head: Text) {
        let Some(kept) = &mut self.kept else { return };
        kept.sent.extend_from_slice(&self.head[self.written..]);
        let length = head.len();
        head.extend_from_slice(&kept.sent[kept.head..]);
        kept.sent.clear();
        kept.head = length;
        self.head = head;
        self.written = 0;
        self.state = State::Reading;
        self.cut = false;
    }

    /// Nothing of it was sent: it goes another way, with this head.
    pub(crate) fn turn(&mut self, mut head: Text) {
        head.extend_from_slice(&self.head[self.written..]);
        self.head = head;
        self.written = 0;
        self.state = State::Reading;
        self.cut = false;
    }

    /// What [`Self::meter`] has told of it already.
    pub(crate) fn told(&self) -> u64 {
        self.meter.as_ref().map_or(0, |meter| meter.told())
    }

    /// Everything has gone.
    pub(crate) fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Gives up: nothing more goes this way.
    pub(crate) fn abandon(&mut self) {
        self.cut |= self.state != State::Done;
        self.state = State::Done;
    }

    /// Everything has gone, and nothing was given up.
    pub(crate) fn is_whole(&self) -> bool {
        self.state == State::Done && !self.cut
    }

    /// It was given up: its source may still be sending.
    pub(crate) fn is_cut(&self) -> bool {
        self.cut
    }

    /// After it [was given up](Self::is_cut): reads its body to the end, and throws that away. `false`: that end did not come
    /// in time.
    pub(crate) async fn skip(
        &mut self,
        from: &mut Side,
        timer: &mut Timer,
        silence: Millis,
    ) -> bool {
        let (latest, mut came) = (clock::now() + SKIP, 0);
        from.input.consume(std::mem::take(&mut self.pass));
        while !self.body.is_done() {
            if from.input.is_empty() {
                let deadline = latest.min(clock::now().saturating_add(silence));
                let more = timer.within(deadline, from.input.fill(&mut from.stream)).await;
                if !matches!(more, Ok(Ok(1..))) || clock::now() > latest {
                    return false;
                }
            }
            let Ok(piece) = self.body.advance(from.input.bytes()) else { return false };
            from.input.consume(piece.consumed);
            came += piece.consumed;
            if came >= TURN {
                came = 0;
                if timer.within(latest, tokio::task::yield_now()).await.is_err() {
                    return false;
                }
            }
        }
        true
    }

    /// It waits for its source.
    fn is_reading(&self) -> bool {
        self.state == State::Reading
    }

    /// It waits for the other side.
    fn is_writing(&self) -> bool {
        matches!(self.state, State::Writing | State::Ended)
    }

    /// Finds out how much of what came belongs to the message, and of no more than `most` bytes.
    fn look(&mut self, from: &mut Side, mut most: usize) -> Result<(), Fault> {
        let end = from.input.bytes().len().min(most);
        if let Some(sieve) = &mut self.sieve {
            let (input, copies) = (&from.input.bytes()[..end], &mut self.copies[..]);
            let compressor = self.compressor.as_deref_mut();
            let taken = sieve.take((&mut self.body, input), compressor, copies, &mut self.head);
            let (taken, data) = taken.ok_or(Fault::Broken)?;
            from.input.consume(taken);
            self.data += data;
            return Ok(());
        }
        if let Some(compressor) = &mut self.compressor {
            let copies = &mut self.copies[..];
            let input = &from.input.bytes()[..end];
            let taken = compressor.take(&mut self.body, input, copies, &mut self.head);
            let (taken, data) = taken.ok_or(Fault::Broken)?;
            from.input.consume(taken);
            self.data += data;
            return Ok(());
        }
        while !self.body.is_done() && self.pass < from.input.bytes().len() && most > 0 {
            let rest = &from.input.bytes()[self.pass..];
            let rest = &rest[..rest.len().min(most)];
            let piece = self.body.advance(rest).map_err(|_| Fault::Broken)?;
            most -= piece.consumed;
            self.copies.iter_mut().for_each(|copy| copy.add(&rest[piece.data.clone()]));
            self.data += piece.data.len() as u64;
            if self.mute {
                from.input.consume(piece.consumed);
                continue;
            }
            match piece.instead {
                None => self.pass += piece.consumed,
                Some(other) => {
                    self.head.extend_from_slice(&from.input.bytes()[..self.pass]);
                    self.head.extend_from_slice(&other);
                    from.input.consume(self.pass + piece.consumed);
                    self.pass = 0;
                }
            }
        }
        Ok(())
    }

    /// All has come: caches have it before the client does, who may ask for it again at once.
    fn copied(&mut self) {
        self.copies.drain(..).for_each(Copying::finish);
    }

    /// Moves what can be moved.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        from: &mut Side,
        to: &mut Side,
    ) -> Poll<Result<(), Fault>> {
        let mut came = 0;
        if !self.head.is_empty() && !self.body.is_done() {
            from.take_from_stream(context);
        }
        while self.state != State::Done {
            let sends = self.pass > 0 || self.written < self.head.len();
            let most = match &mut self.brake {
                None => usize::MAX,
                Some(_) if from.input.is_empty() || self.body.is_done() => usize::MAX,
                Some(_) if sends => 0,
                Some(brake) => match brake.poll(context, from.input.bytes().len()) {
                    Poll::Ready(most) => most,
                    Poll::Pending => 0,
                },
            };
            if self.state == State::Held && most > 0 {
                // We kept both waiting: that was no silence of theirs.
                (from.last, to.last) = (clock::now(), clock::now());
                self.state = State::Reading;
            }
            self.look(from, most)?;
            if let Some(meter) = &mut self.meter {
                meter.see(self.data);
            }
            if self.body.is_done() {
                self.copied();
            }
            if self.written < self.head.len() && (1..=SHORT).contains(&self.pass) {
                // Together they need one part of memory, which the system takes faster than two.
                self.head.extend_from_slice(&from.input.bytes()[..self.pass]);
                from.input.consume(self.pass);
                self.pass = 0;
            }
            let head = &self.head[self.written..];
            if !head.is_empty() || self.pass > 0 {
                let body = &from.input.bytes()[..self.pass];
                let Poll::Ready(sent) = to.stream.poll_send(context, head, body) else {
                    if self.state == State::Reading {
                        // However long there was nothing for it, it is waited for only from now on.
                        to.note_write();
                        self.state = State::Writing;
                    }
                    return Poll::Pending;
                };
                let sent = sent.map_err(|_| Fault::Sink)?;
                to.note_write();
                let of_head = sent.min(head.len());
                if let Some(kept) = &mut self.kept {
                    kept.sent.extend_from_slice(&head[..of_head]);
                    kept.sent.extend_from_slice(&body[..sent - of_head]);
                    if kept.sent.len() > kept.most {
                        self.kept = None;
                    }
                }
                self.written += of_head;
                if self.written == self.head.len() {
                    self.head.clear();
                    self.written = 0;
                }
                self.pass -= sent - of_head;
                from.input.consume(sent - of_head);
                continue;
            }
            if self.state == State::Ended || self.body.is_done() {
                self.state = State::Ended;
                ready!(to.stream.poll_flush(context)).map_err(|_| Fault::Sink)?;
                if self.tunnel {
                    // Who has closed its side already needs not be told.
                    let _ = ready!(to.stream.poll_close(context));
                }
                self.state = State::Done;
                break;
            }
            if most == 0 {
                self.state = State::Held;
                let _ = to.stream.poll_flush(context);
                return Poll::Pending;
            }
            if self.state == State::Writing {
                // Nobody listened to it while the other side had no room.
                from.last = clock::now();
            }
            self.state = State::Reading;
            if self.brake.is_some() && !from.input.is_empty() {
                continue;
            }
            let more = match self.silent {
                true => Poll::Ready(Ok(0)),
                false if came >= TURN => {
                    // We are woken when the loop has looked for news of the others.
                    let _ = pin!(tokio::task::yield_now()).poll(context);
                    Poll::Pending
                }
                false => from.input.poll_fill(context, &mut from.stream),
            };
            match more {
                Poll::Pending => {
                    let _ = to.stream.poll_flush(context);
                    return Poll::Pending;
                }
                Poll::Ready(Ok(0)) if self.body.may_close() && !from.failed => {
                    if let Some(sieve) = &mut self.sieve {
                        sieve.finish(&mut self.copies, &mut self.head).ok_or(Fault::Broken)?;
                    }
                    self.copied();
                    self.state = State::Ended;
                }
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(Err(Fault::Source)),
                Poll::Ready(Ok(length)) => (came, from.last) = (came + length, clock::now()),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Times of silence that are allowed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SilenceLimits {
    /// Of the client.
    pub client: Millis,
    /// Of the server.
    pub server: Millis,
    /// Of the client after its server has closed its direction.
    pub client_fin: Millis,
    /// Likewise, of the server.
    pub server_fin: Millis,
    /// A client that closes its connection does not want the answer any more.
    pub may_leave: bool,
    /// A client that is silent for too long may still get an answer, as if it had closed its direction.
    pub may_listen: bool,
}

/// Waits for more of an answer, while the request goes on. 0: nothing more will come.
///
/// # Errors
/// It took too long.
pub(crate) async fn more(
    client: &mut Side,
    server: &mut Side,
    up: &mut Flow,
    (timer, deadline): (&mut Timer, Millis),
) -> Result<usize, Elapsed> {
    let more = poll_fn(|context| {
        // What goes wrong with the request is found out later.
        let _ = up.poll(context, client, server);
        let read = ready!(server.input.poll_fill(context, &mut server.stream));
        server.failed |= read.is_err();
        Poll::Ready(read.unwrap_or(0))
    });
    timer.within(deadline, more).await
}

/// Two connections and what goes between them.
#[derive(Debug)]
pub(crate) struct Exchange<'a> {
    /// The client.
    pub client: &'a mut Side,
    /// The server.
    pub server: &'a mut Side,
    /// From the client to the server.
    pub up: &'a mut Flow,
    /// How long it may take.
    pub limits: SilenceLimits,
}

impl Exchange<'_> {
    fn poll_up(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Halt>> {
        self.up.poll(context, self.client, self.server).map_err(|fault| match fault {
            Fault::Source => Halt::Client,
            Fault::Broken => Halt::BadClient,
            Fault::Sink => Halt::Server,
        })
    }

    /// Until more of the answer is there. 0 bytes: the server has closed.
    ///
    /// # Errors
    /// The request cannot go on, or somebody was silent for too long.
    pub(crate) async fn answer(&mut self, timer: &mut Timer) -> Result<usize, Halt> {
        poll_fn(|context| {
            match self.poll_up(context) {
                // The server may have answered before it closed: that counts.
                Poll::Ready(Err(Halt::Server)) => self.up.abandon(),
                Poll::Ready(Err(halt)) => return Poll::Ready(Err(halt)),
                _ => {}
            }
            match self.server.poll_answer(context) {
                // A few bytes of a head are no sign of life: the whole of it must be there in time.
                Poll::Ready(Ok(length)) => return Poll::Ready(Ok(length)),
                Poll::Ready(Err(_)) => return Poll::Ready(Err(Halt::Server)),
                Poll::Pending => {}
            }
            if self.limits.may_leave
                && self.up.is_done()
                && self.client.poll_gone(context).is_ready()
            {
                return Poll::Ready(Err(Halt::Client));
            }
            let server = match self.up.state {
                State::Held => NEVER,
                _ => self.server.last.saturating_add(self.limits.server),
            };
            // While the server is waited for, its limit counts alone: uploads and streams of messages may pause.
            let client = match !self.up.is_done() && self.up.is_reading() && server >= NEVER {
                true => self.client.last.saturating_add(self.limits.client),
                false => NEVER,
            };
            ready!(timer.poll(context, server.min(client)));
            Poll::Ready(Err(if server <= client {
                Halt::ServerTimeout
            } else {
                Halt::ClientTimeout
            }))
        })
        .await
    }

    /// Until both directions are done.
    ///
    /// # Errors
    /// It ended before that.
    pub(crate) async fn finish(&mut self, down: &mut Flow, timer: &mut Timer) -> Result<(), Halt> {
        // Who has waited for a queue, for rules or for the other's head was not silent.
        (self.client.last, self.server.last) = (clock::now(), clock::now());
        let (mut broken, mut was_half) = (false, false);
        let ended = poll_fn(|context| {
            let up = match self.poll_up(context) {
                // What the server said before it closed is still to be read.
                Poll::Ready(Err(Halt::Server)) => {
                    broken = self.up.tunnel;
                    self.up.abandon();
                    Poll::Ready(())
                }
                up => up?,
            };
            // If a write is told of a reset, the read after it takes that for the proper end of the answer.
            if !self.up.is_whole() && down.body.may_close() {
                down.copies.clear();
            }
            let back =
                down.poll(context, self.server, self.client).map_err(|fault| match fault {
                    Fault::Source => Halt::Server,
                    Fault::Broken => Halt::BadServer,
                    Fault::Sink => Halt::Client,
                })?;
            // Who has answered may not want the rest of the request.
            if back.is_ready() && up.is_pending() && self.server.is_broken(context) {
                self.up.abandon();
                return Poll::Ready(Ok(()));
            }
            // A server that closes a WebSocket hears nothing more: its client is not waited for.
            if back.is_ready() && self.up.is_upgrade && self.up.is_reading() {
                (self.up.state, self.up.cut) = (State::Ended, true);
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if up.is_ready() && back.is_ready() {
                return Poll::Ready(if broken { Err(Halt::Server) } else { Ok(()) });
            }
            if self.limits.may_leave
                && !self.up.tunnel
                && up.is_ready()
                && down.is_reading()
                && self.client.poll_gone(context).is_ready()
            {
                return Poll::Ready(Err(Halt::Client));
            }
            // Who is waited for, and who has closed one direction already?
            let half = self.up.tunnel && (up.is_ready() || back.is_ready());
            let waits = |reads: &Flow, writes: &Flow| reads.is_reading() || writes.is_writing();
            let deadline = |waits: bool, last: Millis, span: Millis| match waits {
                true => last.saturating_add(span),
                false => NEVER,
            };
            let SilenceLimits { client, server, client_fin, server_fin, .. } = self.limits;
            if half && !std::mem::replace(&mut was_half, true) {
                // Limits of their own begin now, however long the connection was quiet.
                if client_fin != client {
                    self.client.last = clock::now();
                }
                if server_fin != server {
                    self.server.last = clock::now();
                }
            }
            // Who has closed first keeps its usual time to take the rest.
            let client = if half && back.is_ready() { client_fin } else { client };
            let server = if half && up.is_ready() { server_fin } else { server };
            let server = deadline(waits(down, self.up), self.server.awaited_since(down), server);
            // See [`Self::answer`]. In a tunnel each side has its own limit.
            let may_pause = !self.up.tunnel && !down.is_writing() && server < NEVER;
            let since = self.client.awaited_since(self.up);
            let client = deadline(waits(self.up, down) && !may_pause, since, client);
            ready!(timer.poll(context, client.min(server)));
            let has_moved = match client > server {
                true => self.server.note_progress(down),
                false => self.client.note_progress(self.up),
            };
            if has_moved && timer.cut().is_none() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if client > server {
                return Poll::Ready(Err(Halt::ServerTimeout));
            }
            let may_listen = self.limits.may_listen && timer.cut().is_none();
            // With `option independent-streams` it may have gone on taking bytes while it was silent.
            let is_stuck = down.is_writing() && self.client.moved() <= since;
            if !may_listen || !self.up.tunnel || !self.up.is_reading() || is_stuck {
                return Poll::Ready(Err(Halt::ClientTimeout));
            }
            self.up.silent = true;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        if self.up.silent { Err(Halt::ClientTimeout) } else { ended }
    }
}

#[cfg(test)]
mod tests;
