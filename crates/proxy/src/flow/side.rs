//! One end of an exchange: a connection, what came over it, and since when it is silent.

use std::task::{Context, Poll, Waker, ready};

use http::h1::Framing;

use super::Flow;
use crate::buffer::Buffer;
use crate::clock::{self, Millis};
use crate::headers;
use crate::stream::Stream;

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
    /// It broke while rules waited for more, or before all that it had said has gone on. The system tells that once: from
    /// then on it looks like a proper end.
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
    pub(super) fn note_write(&mut self) {
        match self.listens {
            true => self.took = clock::now(),
            false => self.last = clock::now(),
        }
    }

    /// Since when it is waited for: to say more in this flow, or else to take more of the other one.
    pub(super) fn awaited_since(&self, says: &Flow) -> Millis {
        if says.is_reading() { self.last } else { self.moved() }
    }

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

    /// Something came that was not used. It does not wait, and does not ask the system if the event loop knows of no news.
    pub(crate) fn has_said_more(&mut self) -> bool {
        if self.stream.is_fresh() {
            return !self.input.is_empty() || self.stream.has_unread();
        }
        let _ = self.input.fill_now(&mut self.stream);
        !self.input.is_empty()
    }

    /// A stream gives its head apart from its body. What came with the head is to leave with it, in one packet.
    pub(super) fn take_from_stream(&mut self, context: &mut Context<'_>) {
        if matches!(self.stream, Stream::Http2(_)) && self.input.is_empty() {
            // It tells its end or its reset again.
            let _ = self.input.poll_fill(context, &mut self.stream);
        }
    }

    /// The same for rules that look at a body without waiting for it.
    pub(crate) fn take_what_came(&mut self) {
        self.take_from_stream(&mut Context::from_waker(Waker::noop()));
    }

    /// Whether all of a body has come. It does not wait, and reads no more when `most` bytes are there.
    pub(crate) fn has_all_of(&mut self, body: Framing, most: usize) -> bool {
        while !headers::is_complete(self.input.bytes(), body) {
            // An end or a failure is met again by the next read.
            if self.input.has_enough(most)
                || !matches!(self.input.fill_now(&mut self.stream), Poll::Ready(Ok(1..)))
            {
                return false;
            }
        }
        true
    }

    /// Until more of an answer is there. 0: nothing more will come.
    pub(super) fn poll_answer(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<usize>> {
        match &self.stream {
            Stream::Http2(stream) => stream.poll_head(context),
            _ => self.input.poll_fill(context, &mut self.stream),
        }
    }

    /// The other side has given up its stream, which it is told as long as that goes on.
    pub(super) fn is_broken(&self, context: &Context<'_>) -> bool {
        matches!(&self.stream, Stream::Http2(stream) if stream.poll_broken(context).is_ready())
    }

    /// Until the other side has closed its connection. What it said before that is kept. `true`: it is broken off.
    pub(super) fn poll_gone(&mut self, context: &mut Context<'_>) -> Poll<bool> {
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
