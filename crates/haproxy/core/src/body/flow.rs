//! One direction of an exchange: forwards a head, then a body as it arrives, from one connection to the other. Two
//! flows run at the same time. Where possible, the body is written straight from the source's buffer.

mod exchange;

use std::pin::pin;
use std::task::{Context, Poll, ready};

use http::h1::{Body, Framing};
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_io::socket::Socket;
use proxy_io::tcp::MIN_SPLICE;
use proxy_transport::side::Side;

use super::bandwidth::BandwidthLimiter;
use super::compress::BodyCompressor;
use super::meter::Meter;
use crate::cache::CacheWriter;
use crate::state::sessions::Timer;
use crate::txn::Transaction;
use crate::txn::termination::Abort;

pub(crate) use self::exchange::{Exchange, InactivityTimeouts, Remainder, read_more_response};

/// Up to this many body bytes are copied after the head, to send both from one buffer.
const MAX_COALESCED_BODY: usize = 1024;
/// A flow yields to other connections after this many bytes. The event loop counts only calls, and would let megabytes
/// be compressed in one go.
const YIELD_AFTER_BYTES: usize = 512 << 10;
/// The longest time spent on discarding the rest of an unwanted body.
const DISCARD_TIMEOUT: Millis = 30_000;

/// One direction of an exchange.
#[derive(Debug)]
pub(crate) struct Flow {
    /// The bytes to write before anything else. `written` of them have been sent.
    pub head: Text,
    written: usize,
    /// How many bytes at the front of the source's buffer are forwarded unchanged.
    passthrough: usize,
    /// Where the message ends.
    pub body: Body,
    /// EOF from the source is forwarded as the end of the stream.
    tunnel: bool,
    /// The tunnel was opened by `Upgrade`, and ends with the other direction. A `CONNECT` tunnel stays half-open, as
    /// TCP does.
    is_upgrade: bool,
    /// The end of this tunnel is not forwarded: the other direction ends with it, and the owner resets the connection.
    /// After a FIN, a reset would no longer free the port. Does not apply if the destination has data left to receive.
    pub ends_by_reset: bool,
    /// This is a response whose end makes the rest of the request unnecessary.
    pub ends_request: bool,
    /// The body is read, but not forwarded.
    pub discards_body: bool,
    /// Only the data of the chunks is forwarded. Not supported with a compressor or a body filter.
    pub unchunks: bool,
    /// Data may bypass the process. `nosplice` forbids that.
    pub may_splice: bool,
    /// The last transfer was long enough for `splice` to be worthwhile.
    is_bulk: bool,
    /// The body's data bytes so far.
    pub data: u64,
    /// How many of them were spliced.
    pub spliced: u64,
    state: State,
    /// The source has timed out: nothing more is expected from it.
    timed_out: bool,
    /// The flow was abandoned before its end.
    abandoned: bool,
    /// The failure, kept because a reset or a filter's refusal is reported only once.
    fault: Option<Fault>,
    /// What was sent, as long as a retry may need it.
    replay_buffer: Option<ReplayBuffer>,
    pub compressor: Option<Box<BodyCompressor>>,
    /// Lets scripts see and change the body.
    pub filter: Option<Box<dyn BodyFilter>>,
    /// Updates byte counters during the transfer.
    pub meter: Option<Box<Meter>>,
    pub limiter: Option<Box<BandwidthLimiter>>,
    /// Copies of the body's data for caches.
    pub copies: Vec<CacheWriter>,
    /// The read-ahead limit in bytes, for a source that other requests may be waiting for. The source is read while
    /// less than this is buffered for the destination, and [`Exchange::finish`] returns as soon as all is received. 0:
    /// no read-ahead.
    pub read_ahead_limit: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waiting for data from the source.
    Reading,
    /// Waiting for the bandwidth limiter.
    Throttled,
    /// Waiting for the destination to accept more.
    Writing,
    /// All is received; some of it may not be sent yet.
    Ended,
    /// All is sent.
    Done,
}

#[derive(Debug)]
struct ReplayBuffer {
    sent: Vec<u8>,
    /// How many bytes of `sent` are the head.
    head_len: usize,
    /// The maximum number of bytes that are kept.
    limit: usize,
}

/// What went wrong in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Source,
    InvalidBody,
    Sink,
}

/// Inspects the data of one direction, and may change or refuse it.
pub(crate) trait BodyFilter: std::fmt::Debug {
    /// Consumes the body bytes that have arrived, and writes the bytes to forward to `out`. Returns how many bytes it
    /// consumed, and how many of them were data. `None`: the body is invalid or refused.
    fn process(
        &mut self,
        body: (&mut Body, &[u8]),
        compressor: Option<&mut BodyCompressor>,
        copies: &mut [CacheWriter],
        out: &mut Vec<u8>,
    ) -> Option<(usize, u64)>;

    /// Ends a body whose source has closed. `None`: it is incomplete or refused.
    fn finish(&mut self, copies: &mut [CacheWriter], out: &mut Vec<u8>) -> Option<()>;

    /// Updates the filter with what rules have set since it was created.
    fn refresh(&self, txn: &Transaction);

    /// The filter's own response, if it has refused a request body with one.
    fn response(&self, txn: &mut Transaction) -> Option<Abort>;
}

impl Flow {
    /// A message whose head is to be put into [`Self::head`].
    pub(crate) fn message(framing: Framing) -> Self {
        Self {
            head: Text::default(),
            written: 0,
            passthrough: 0,
            body: Body::new(framing),
            tunnel: false,
            is_upgrade: false,
            ends_by_reset: false,
            ends_request: false,
            discards_body: false,
            unchunks: false,
            may_splice: false,
            is_bulk: false,
            data: 0,
            spliced: 0,
            state: State::Reading,
            timed_out: false,
            abandoned: false,
            fault: None,
            replay_buffer: None,
            compressor: None,
            filter: None,
            meter: None,
            limiter: None,
            copies: Vec::new(),
            read_ahead_limit: 0,
        }
    }

    /// A flow that forwards everything until the source closes, and then the close.
    pub(crate) fn tunnel() -> Self {
        Self { tunnel: true, ..Self::message(Framing::UntilClose) }
    }

    /// Turns the flow into a tunnel, after the other side has accepted one.
    pub(crate) fn open_tunnel(&mut self, is_upgrade: bool) {
        self.body = Body::new(Framing::UntilClose);
        (self.tunnel, self.is_upgrade) = (true, is_upgrade);
        self.state = State::Reading;
    }

    /// Buffers what is sent from now on, up to `limit` bytes, for [`Self::replay`]. The head must be set already.
    pub(crate) fn enable_replay(&mut self, limit: usize) {
        self.replay_buffer =
            Some(ReplayBuffer { sent: Vec::new(), head_len: self.head.len(), limit });
    }

    /// Drops the replay buffer.
    pub(crate) fn disable_replay(&mut self) {
        self.replay_buffer = None;
    }

    /// Whether everything that was sent can be sent again.
    pub(crate) fn can_replay(&self) -> bool {
        self.replay_buffer.is_some()
    }

    /// Whether everything that was sent can be sent again, and is at most `limit` bytes.
    pub(crate) fn can_replay_within(&self, limit: usize) -> bool {
        self.replay_buffer.as_ref().is_some_and(|buffer| buffer.sent.len() <= limit)
    }

    /// Sends everything again, with a new head. Requires [`Self::can_replay`].
    pub(crate) fn replay(&mut self, mut head: Text) {
        let Some(buffer) = &mut self.replay_buffer else { return };
        buffer.sent.extend_from_slice(&self.head[self.written..]);
        let length = head.len();
        head.extend_from_slice(&buffer.sent[buffer.head_len..]);
        buffer.sent.clear();
        buffer.head_len = length;
        self.head = head;
        self.written = 0;
        self.state = State::Reading;
        self.abandoned = false;
    }

    /// Prepares a flow that has sent nothing for another destination, with this head.
    pub(crate) fn reroute(&mut self, mut head: Text) {
        head.extend_from_slice(&self.head[self.written..]);
        self.head = head;
        self.written = 0;
        self.state = State::Reading;
        self.abandoned = false;
    }

    /// The bytes that [`Self::meter`] has already added to the counters.
    pub(crate) fn reported_bytes(&self) -> u64 {
        self.meter.as_ref().map_or(0, |meter| meter.reported())
    }

    /// Whether the flow is over: all is sent, or it was abandoned.
    pub(crate) fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Stops forwarding in this direction.
    pub(crate) fn abandon(&mut self) {
        // The end of an invalid body is unknown, so it cannot even be discarded.
        self.fault = self.fault.filter(|it| *it == Fault::InvalidBody);
        self.abandoned |= self.state != State::Done;
        self.state = State::Done;
    }

    /// Whether everything was sent, and nothing abandoned.
    pub(crate) fn is_complete(&self) -> bool {
        self.state == State::Done && !self.abandoned
    }

    /// Whether the flow was abandoned. Its source may still be sending.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned
    }

    /// Reads and discards the rest of an [abandoned](Self::is_abandoned) body. `false`: its end did not arrive in time.
    pub(crate) async fn discard_body(
        &mut self,
        from: &mut Side,
        timer: &mut Timer,
        idle_timeout: Millis,
    ) -> bool {
        let (latest, mut bytes_read) = (clock::now() + DISCARD_TIMEOUT, 0);
        from.input.consume(std::mem::take(&mut self.passthrough));
        while !self.body.is_done() {
            if from.input.is_empty() {
                let deadline = latest.min(clock::now().saturating_add(idle_timeout));
                let more = timer.within(deadline, from.input.fill(&mut from.transport)).await;
                if !matches!(more, Ok(Ok(1..))) || clock::now() > latest {
                    return false;
                }
            }
            let Ok(piece) = self.body.advance(from.input.bytes()) else { return false };
            from.input.consume(piece.consumed);
            bytes_read += piece.consumed;
            if bytes_read >= YIELD_AFTER_BYTES {
                bytes_read = 0;
                if timer.within(latest, tokio::task::yield_now()).await.is_err() {
                    return false;
                }
            }
        }
        true
    }

    /// Whether the flow waits for its source.
    fn is_reading(&self) -> bool {
        self.state == State::Reading
    }

    /// Whether the flow waits for its destination.
    fn is_writing(&self) -> bool {
        matches!(self.state, State::Writing | State::Ended)
    }

    /// Parses up to `limit` bytes of input, and prepares those that belong to the message for sending.
    fn process_input(&mut self, from: &mut Side, mut limit: usize) -> Result<(), Fault> {
        let end = from.input.bytes().len().min(limit);
        if let Some(filter) = &mut self.filter {
            let (input, copies) = (&from.input.bytes()[..end], &mut self.copies[..]);
            let compressor = self.compressor.as_deref_mut();
            let taken = filter.process((&mut self.body, input), compressor, copies, &mut self.head);
            let (taken, data) = taken.ok_or(Fault::InvalidBody)?;
            from.input.consume(taken);
            self.data += data;
            return Ok(());
        }
        if let Some(compressor) = &mut self.compressor {
            let copies = &mut self.copies[..];
            let input = &from.input.bytes()[..end];
            let taken = compressor.compress(&mut self.body, input, copies, &mut self.head);
            let (taken, data) = taken.ok_or(Fault::InvalidBody)?;
            from.input.consume(taken);
            self.data += data;
            return Ok(());
        }
        while !self.body.is_done() && self.passthrough < from.input.bytes().len() && limit > 0 {
            let rest = &from.input.bytes()[self.passthrough..];
            let rest = &rest[..rest.len().min(limit)];
            let piece = self.body.advance(rest).map_err(|_| Fault::InvalidBody)?;
            limit -= piece.consumed;
            self.copies.iter_mut().for_each(|copy| copy.add(&rest[piece.data.clone()]));
            self.data += piece.data.len() as u64;
            if self.unchunks {
                self.head.extend_from_slice(&rest[piece.data.clone()]);
            }
            if self.discards_body || self.unchunks {
                from.input.consume(piece.consumed);
                continue;
            }
            match piece.replacement {
                None => self.passthrough += piece.consumed,
                Some(other) => {
                    self.head.extend_from_slice(&from.input.bytes()[..self.passthrough]);
                    self.head.extend_from_slice(&other);
                    from.input.consume(self.passthrough + piece.consumed);
                    self.passthrough = 0;
                }
            }
        }
        Ok(())
    }

    /// The sockets of both sides, if nothing needs to see the data between them.
    fn splice_sockets<'a>(
        &self,
        from: &'a mut Side,
        to: &'a mut Side,
    ) -> Option<[&'a mut Socket; 2]> {
        let is_inspected = self.filter.is_some()
            || self.compressor.is_some()
            || self.limiter.is_some()
            || self.replay_buffer.is_some()
            || !self.copies.is_empty();
        let is_allowed = self.may_splice && !is_inspected && !self.discards_body;
        from.transport.both_plain(&mut to.transport).filter(|_| is_allowed)
    }

    /// Buffers as much of the body as has arrived, so that it is sent together with the head.
    fn gather_body(&mut self, context: &mut Context<'_>, from: &mut Side, to: &mut Side) {
        let received = from.input.bytes().len();
        if received < MIN_SPLICE / 2 {
            return from.take_from_stream(context);
        }
        if self.body.spliceable_len() >= (received + 2 * MIN_SPLICE) as u64
            && let Some([_, sink]) = self.splice_sockets(from, to)
        {
            sink.expect_splice();
            self.is_bulk = true;
        } else {
            from.top_up(context);
        }
    }

    /// Forwards more of a long transfer without reading it, if possible. Returns the number of bytes.
    fn splice(&mut self, context: &mut Context<'_>, from: &mut Side, to: &mut Side) -> usize {
        if !self.is_bulk || !from.input.is_empty() {
            return 0;
        }
        let path = self.splice_sockets(from, to);
        let length =
            path.map_or(0, |[source, sink]| source.splice(sink, self.body.spliceable_len()));
        if length == 0 {
            let _ = to.transport.poll_flush(context);
        } else {
            self.is_bulk = length >= MIN_SPLICE;
            self.body.skip_data(length as u64);
            self.data += length as u64;
            self.spliced += length as u64;
            to.note_write();
        }
        length
    }

    /// Completes the cache entries before the client has the whole body: it may request the object again at once.
    fn finish_copies(&mut self) {
        if !self.copies.is_empty() {
            self.copies.drain(..).for_each(CacheWriter::finish);
        }
    }

    /// Ends a body that is delimited by the source's close.
    fn handle_eof(&mut self) -> Result<(), Fault> {
        if let Some(filter) = &mut self.filter {
            filter.finish(&mut self.copies, &mut self.head).ok_or(Fault::InvalidBody)?;
        }
        self.finish_copies();
        self.state = State::Ended;
        Ok(())
    }

    /// Reads [ahead](Self::read_ahead_limit) while the destination is blocked. `true`: all is received, and the source
    /// is no longer needed.
    fn read_ahead(&mut self, context: &mut Context<'_>, from: &mut Side) -> Result<bool, Fault> {
        if self.state == State::Ended || self.body.is_done() {
            return Ok(true);
        }
        let room = self.read_ahead_limit.saturating_sub(self.head.len());
        if from.failed || self.limiter.is_some() || from.input.has_enough(room) {
            return Ok(false);
        }
        match from.input.poll_fill(context, &mut from.transport) {
            Poll::Pending => {}
            Poll::Ready(Ok(1..)) => context.waker().wake_by_ref(),
            Poll::Ready(Ok(0)) if self.body.may_close() => self.handle_eof()?,
            // Forward the data before the error first.
            Poll::Ready(Ok(0) | Err(_)) => from.failed = true,
        }
        Ok(self.state == State::Ended)
    }

    /// Handles a failure of the source. In a tunnel its data may be complete, so first flush what TLS still buffers.
    fn fail(&mut self, context: &mut Context<'_>, from: &mut Side, to: &mut Side) -> Poll<Fault> {
        if self.tunnel && to.transport.poll_flush(context).is_pending() {
            (from.failed, self.state) = (true, State::Writing);
            return Poll::Pending;
        }
        Poll::Ready(Fault::Source)
    }

    /// Forwards as much as possible. After a failure, it forwards nothing and returns the same error.
    #[inline]
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        from: &mut Side,
        to: &mut Side,
    ) -> Poll<Result<(), Fault>> {
        if self.fault.is_none() && self.state != State::Done {
            self.fault = ready!(self.advance(context, from, to)).err();
        }
        Poll::Ready(self.fault.map_or(Ok(()), Err))
    }

    #[inline(never)]
    fn advance(
        &mut self,
        context: &mut Context<'_>,
        from: &mut Side,
        to: &mut Side,
    ) -> Poll<Result<(), Fault>> {
        let mut bytes_read = 0;
        if !self.head.is_empty() && !self.body.is_done() {
            self.gather_body(context, from, to);
        }
        while self.state != State::Done {
            let sends = self.passthrough > 0 || self.written < self.head.len();
            let limit = match &mut self.limiter {
                None => usize::MAX,
                Some(_) if from.input.is_empty() || self.body.is_done() => usize::MAX,
                Some(_) if sends => 0,
                Some(limiter) => match limiter.poll(context, from.input.bytes().len()) {
                    Poll::Ready(limit) => limit,
                    Poll::Pending => 0,
                },
            };
            if self.state == State::Throttled && limit > 0 {
                // Time spent throttled does not count as inactivity of either side.
                (from.last_activity, to.last_activity) = (clock::now(), clock::now());
                self.state = State::Reading;
            }
            self.process_input(from, limit)?;
            if let Some(meter) = &mut self.meter {
                meter.update(self.data);
            }
            if self.body.is_done() {
                self.finish_copies();
            }
            if self.written < self.head.len()
                && (1..=MAX_COALESCED_BODY).contains(&self.passthrough)
            {
                // The kernel sends one buffer faster than two.
                self.head.extend_from_slice(&from.input.bytes()[..self.passthrough]);
                from.input.consume(self.passthrough);
                self.passthrough = 0;
            }
            let head = &self.head[self.written..];
            if !head.is_empty() || self.passthrough > 0 {
                let body = &from.input.bytes()[..self.passthrough];
                let is_all = body.len() == from.input.bytes().len();
                if self.tunnel && !self.ends_by_reset && is_all && from.is_at_end() {
                    // The last bytes share their packet with the FIN.
                    to.transport.cork();
                }
                let Poll::Ready(sent) = to.transport.poll_send(context, head, body) else {
                    if self.state == State::Reading {
                        // The destination's timeout starts only now, however long there was nothing to send.
                        to.note_write();
                        self.state = State::Writing;
                    }
                    return Poll::Pending;
                };
                let sent = sent.map_err(|_| Fault::Sink)?;
                to.note_write();
                let of_head = sent.min(head.len());
                self.is_bulk = sent >= MIN_SPLICE || self.is_bulk && of_head > 0;
                if let Some(buffer) = &mut self.replay_buffer {
                    buffer.sent.extend_from_slice(&head[..of_head]);
                    buffer.sent.extend_from_slice(&body[..sent - of_head]);
                    if buffer.sent.len() > buffer.limit {
                        self.replay_buffer = None;
                    }
                }
                self.written += of_head;
                if self.written == self.head.len() {
                    self.head.clear();
                    self.written = 0;
                }
                self.passthrough -= sent - of_head;
                from.input.consume(sent - of_head);
                continue;
            }
            if self.state == State::Ended || self.body.is_done() {
                self.state = State::Ended;
                ready!(to.transport.poll_flush(context)).map_err(|_| Fault::Sink)?;
                if self.ends_by_reset {
                    ready!(to.transport.poll_sent(context)).map_err(|_| Fault::Sink)?;
                    self.ends_by_reset =
                        !self.timed_out && to.backlog().is_none_or(|it| !it.has_unsent);
                }
                if self.tunnel && !self.ends_by_reset {
                    // Ignore errors: the destination may have closed already.
                    let _ = ready!(to.transport.poll_close(context));
                }
                self.state = State::Done;
                break;
            }
            if limit == 0 {
                self.state = State::Throttled;
                let _ = to.transport.poll_flush(context);
                return Poll::Pending;
            }
            if self.state == State::Writing {
                // The source was not read while the destination was blocked: restart its timeout.
                from.last_activity = clock::now();
            }
            self.state = State::Reading;
            if self.limiter.is_some() && !from.input.is_empty() {
                continue;
            }
            let more = match self.timed_out || self.tunnel && from.failed {
                true => Poll::Ready(Ok(0)),
                false if bytes_read >= YIELD_AFTER_BYTES => {
                    // Resume after the event loop has polled the other connections.
                    let _ = pin!(tokio::task::yield_now()).poll(context);
                    Poll::Pending
                }
                false => match self.splice(context, from, to) {
                    0 => from.input.poll_fill(context, &mut from.transport),
                    length => Poll::Ready(Ok(length)),
                },
            };
            match more {
                Poll::Pending => {
                    let _ = to.transport.poll_flush(context);
                    return Poll::Pending;
                }
                Poll::Ready(Ok(0)) if self.body.may_close() && !from.failed => self.handle_eof()?,
                Poll::Ready(Ok(0) | Err(_)) => return self.fail(context, from, to).map(Err),
                Poll::Ready(Ok(length)) => {
                    (bytes_read, from.last_activity) = (bytes_read + length, clock::now());
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;
