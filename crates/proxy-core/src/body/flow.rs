//! One direction of an exchange: a head, then a body as it comes, from one connection to the other.
//! Two of them run at the same time; what was written last is never copied.

mod both;

use std::pin::pin;
use std::task::{Context, Poll, ready};

use http::h1::{Body, Framing};
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_transport::side::Side;

use super::bandwidth::Brake;
use super::compress::BodyCompressor;
use super::meter::Meter;
use crate::cache::Copying;
use crate::state::sessions::Timer;
use crate::txn::Transaction;
use crate::txn::termination::End;

pub(crate) use self::both::{Exchange, Remainder, SilenceLimits, more};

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
    /// The end of this tunnel is not passed on: the other direction ends with it, and its owner resets the connection.
    /// After a FIN no reset would free the port. Not so if the other side lags behind.
    pub ends_by_reset: bool,
    /// It is an answer after whose end nobody needs the rest of the request.
    pub ends_request: bool,
    /// The body is read, but not passed on.
    pub mute: bool,
    /// Only the data of its chunks goes on. Not with a compressor or a sieve.
    pub unchunks: bool,
    /// Bytes of data that the body had until now.
    pub data: u64,
    state: State,
    /// Its source has been silent for too long: nothing more is expected from there.
    silent: bool,
    /// It was given up.
    cut: bool,
    /// What went wrong. The system tells of a reset only once, and a filter of its refusal.
    fault: Option<Fault>,
    /// What was sent, as long as it may have to be sent again.
    kept: Option<Kept>,
    /// The body is compressed on its way.
    pub compressor: Option<Box<BodyCompressor>>,
    /// Scripts see the body on its way, and may change it.
    pub sieve: Option<Box<dyn BodyFilter>>,
    /// Who hears how much came while it goes on.
    pub meter: Option<Box<Meter>>,
    /// It may not go as fast as it could.
    pub brake: Option<Box<Brake>>,
    /// The data of the body goes into caches too.
    pub copies: Vec<Copying>,
    /// Others may be waiting for its source: that is read on while less than this waits for the other side, and
    /// [`Exchange::finish`] returns as soon as all has come. 0: not so.
    pub ahead: usize,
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

/// What went wrong in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Source,
    Broken,
    Sink,
}

/// Sees the data of one direction on its way, and may change or refuse it.
pub(crate) trait BodyFilter: std::fmt::Debug {
    /// Takes what has arrived of the body, and writes what is forwarded for it to `out`. Returns how many bytes it took, and
    /// how many of them were data. `None`: the body is invalid or refused.
    fn take(
        &mut self,
        body: (&mut Body, &[u8]),
        compressor: Option<&mut BodyCompressor>,
        copies: &mut [Copying],
        out: &mut Vec<u8>,
    ) -> Option<(usize, u64)>;

    /// Ends a body whose source has closed. `None`: it is incomplete or refused.
    fn finish(&mut self, copies: &mut [Copying], out: &mut Vec<u8>) -> Option<()>;

    /// Shows it what rules have set since it was created.
    fn refresh(&self, txn: &Transaction);

    /// Its own response, if it has refused the body of a request with one.
    fn answer(&self, txn: &mut Transaction) -> Option<End>;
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
            ends_by_reset: false,
            ends_request: false,
            mute: false,
            unchunks: false,
            data: 0,
            state: State::Reading,
            silent: false,
            cut: false,
            fault: None,
            kept: None,
            compressor: None,
            sieve: None,
            meter: None,
            brake: None,
            copies: Vec::new(),
            ahead: 0,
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

    /// Nothing will be sent again.
    pub(crate) fn forget(&mut self) {
        self.kept = None;
    }

    /// Everything that was sent can be sent again.
    pub(crate) fn can_repeat(&self) -> bool {
        self.kept.is_some()
    }

    /// Likewise, and that is no more than so many bytes.
    pub(crate) fn can_repeat_within(&self, most: usize) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.sent.len() <= most)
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
        // Nobody knows where a broken body ends: it cannot even be skipped.
        self.fault = self.fault.filter(|it| *it == Fault::Broken);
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
            if self.unchunks {
                self.head.extend_from_slice(&rest[piece.data.clone()]);
            }
            if self.mute || self.unchunks {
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

    /// The source has closed, which is the end of this body.
    fn end(&mut self) -> Result<(), Fault> {
        if let Some(sieve) = &mut self.sieve {
            sieve.finish(&mut self.copies, &mut self.head).ok_or(Fault::Broken)?;
        }
        self.copied();
        self.state = State::Ended;
        Ok(())
    }

    /// While it waits for the other side: reads [ahead](Self::ahead). `true`: all has come, and the source is not
    /// needed any more.
    fn read_ahead(&mut self, context: &mut Context<'_>, from: &mut Side) -> Result<bool, Fault> {
        if self.state == State::Ended || self.body.is_done() {
            return Ok(true);
        }
        let room = self.ahead.saturating_sub(self.head.len());
        if from.failed || self.brake.is_some() || from.input.has_enough(room) {
            return Ok(false);
        }
        match from.input.poll_fill(context, &mut from.stream) {
            Poll::Pending => {}
            Poll::Ready(Ok(1..)) => context.waker().wake_by_ref(),
            Poll::Ready(Ok(0)) if self.body.may_close() => self.end()?,
            // What came before goes on first.
            Poll::Ready(Ok(0) | Err(_)) => from.failed = true,
        }
        Ok(self.state == State::Ended)
    }

    /// The source has broken. What it has said in a tunnel may be whole, and TLS may still hold the last of it.
    fn fail(&mut self, context: &mut Context<'_>, from: &mut Side, to: &mut Side) -> Poll<Fault> {
        if self.tunnel && to.stream.poll_flush(context).is_pending() {
            (from.failed, self.state) = (true, State::Writing);
            return Poll::Pending;
        }
        Poll::Ready(Fault::Source)
    }

    /// Moves what can be moved. Once it has failed, it moves nothing and fails again.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        from: &mut Side,
        to: &mut Side,
    ) -> Poll<Result<(), Fault>> {
        if self.fault.is_none() {
            self.fault = ready!(self.advance(context, from, to)).err();
        }
        Poll::Ready(self.fault.map_or(Ok(()), Err))
    }

    fn advance(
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
                if self.ends_by_reset {
                    ready!(to.stream.poll_sent(context)).map_err(|_| Fault::Sink)?;
                    self.ends_by_reset =
                        !self.silent && to.backlog().is_none_or(|it| !it.has_unsent);
                }
                if self.tunnel && !self.ends_by_reset {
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
            let more = match self.silent || self.tunnel && from.failed {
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
                Poll::Ready(Ok(0)) if self.body.may_close() && !from.failed => self.end()?,
                Poll::Ready(Ok(0) | Err(_)) => return self.fail(context, from, to).map(Err),
                Poll::Ready(Ok(length)) => (came, from.last) = (came + length, clock::now()),
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;
