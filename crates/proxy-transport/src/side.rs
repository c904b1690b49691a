//! One end of an exchange: a connection, what came over it, and since when it is silent.

use std::future::poll_fn;
use std::os::fd::AsRawFd as _;
use std::pin::pin;
use std::task::{Context, Poll, Waker, ready};

use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};

use crate::framing;
use crate::transport::Stream;

/// A connection with what came over it.
#[derive(Debug)]
pub struct Side {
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
    pub fn new(stream: Stream) -> Self {
        let (input, last) = (Buffer::default(), clock::now());
        Self { stream, input, last, listens: false, took: 0, failed: false }
    }

    /// When bytes came or went last, whatever the options say.
    pub fn moved(&self) -> Millis {
        self.last.max(self.took)
    }

    /// Bytes went, or have begun to wait for room.
    pub fn note_write(&mut self) {
        match self.listens {
            true => self.took = clock::now(),
            false => self.last = clock::now(),
        }
    }

    /// Since when it is waited for: to say more in this flow, or else to take more of the other one.
    pub fn awaited_since(&self, is_read: bool) -> Millis {
        if is_read { self.last } else { self.moved() }
    }

    /// What comes from now on is an answer for this client. One with many streams can leave all of their answers
    /// waiting, so less of each is read ahead.
    pub fn read_for(&mut self, client: &Self) {
        self.input.keep_small(client.is_one_of_many());
    }

    /// This client's body is read before any server takes it. One with many streams can leave all of them in a queue.
    pub fn read_for_rules(&mut self) {
        self.input.keep_small(self.is_one_of_many());
    }

    fn is_one_of_many(&self) -> bool {
        matches!(&self.stream, Stream::Http2(it) if it.is_one_of_many())
    }

    /// Before a body with a length goes on to another stream. `true`: trailers may follow it, so it comes in chunks.
    pub fn await_trailers(&mut self) -> bool {
        let Stream::Http2(stream) = &mut self.stream else { return false };
        let may_come = stream.await_trailers(self.input.bytes());
        if may_come {
            self.input.clear();
        }
        may_come
    }

    /// Something came that was not used. It does not wait, and does not ask the system if the event loop knows of no news.
    pub fn has_said_more(&mut self) -> bool {
        if self.stream.is_fresh() {
            return !self.input.is_empty() || self.stream.has_unread();
        }
        let _ = self.input.fill_now(&mut self.stream);
        !self.input.is_empty()
    }

    /// A stream gives its head apart from its body. What came with the head is to leave with it, in one packet.
    pub fn take_from_stream(&mut self, context: &mut Context<'_>) {
        if matches!(self.stream, Stream::Http2(_)) && self.input.is_empty() {
            // It tells its end or its reset again.
            let _ = self.input.poll_fill(context, &mut self.stream);
        }
    }

    /// The same for rules that look at a body without waiting for it.
    pub fn take_what_came(&mut self) {
        self.take_from_stream(&mut Context::from_waker(Waker::noop()));
    }

    /// Whether all of a body has come. It does not wait, and reads no more when `most` bytes are there.
    pub fn has_all_of(&mut self, body: Framing, most: usize) -> bool {
        while !framing::is_complete(self.input.bytes(), body) {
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
    pub fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        match &self.stream {
            Stream::Http2(stream) => stream.poll_head(context),
            _ => self.input.poll_fill(context, &mut self.stream),
        }
    }

    /// The other side has given up its stream, which it is told as long as that goes on.
    pub fn is_broken(&self, context: &Context<'_>) -> bool {
        matches!(&self.stream, Stream::Http2(stream) if stream.poll_broken(context).is_ready())
    }

    /// Until the other side has closed its connection. What it said before that is kept. `true`: it is broken off.
    pub fn poll_gone(&mut self, context: &mut Context<'_>) -> Poll<bool> {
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

/// When a client that has closed its connection is not served any more.
#[derive(Clone, Copy, Debug)]
pub enum Gone {
    /// However it went.
    Anyhow,
    /// If it broke off, or has said nothing: what it said before an orderly end goes to the server all the same.
    Wordless,
    /// If a part of this body is missing.
    Within(Framing),
}

/// Waits for something, but no longer than the client does, if it is told. `None`: that one has gone.
pub async fn unless_gone<T>(
    mut client: Option<(&mut Side, Gone)>,
    what: impl Future<Output = T>,
) -> Option<T> {
    let mut what = pin!(what);
    poll_fn(|context| {
        if let Poll::Ready(done) = what.as_mut().poll(context) {
            return Poll::Ready(Some(done));
        }
        let Some((client, gone)) = &mut client else { return Poll::Pending };
        let broken = ready!(client.poll_gone(context));
        let is_gone = match *gone {
            Gone::Anyhow => true,
            Gone::Wordless => broken || client.input.is_empty(),
            Gone::Within(body) => !framing::is_complete(client.input.bytes(), body),
        };
        if is_gone { Poll::Ready(None) } else { Poll::Pending }
    })
    .await
}

/// The state of a connection in which neither side has closed its direction.
const ESTABLISHED: u8 = 1;
/// The end of a direction takes so many packets at most: one of TLS, and one of TCP.
const CLOSING_PACKETS: u32 = 2;

/// Bytes that the system has taken, and the peer has not acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// For how long the peer has taken none of them.
    pub pause: Millis,
    /// Some are not even on their way.
    pub has_unsent: bool,
    /// It is more than the end of our direction, so the peer may still lack data.
    pub has_data: bool,
}

impl Side {
    /// Asks the system. `None`: everything has arrived, or it is no connection of TCP.
    pub fn backlog(&self) -> Option<Backlog> {
        let socket = self.stream.options()?;
        let state =
            sys::accept::tcp_state(socket.as_raw_fd(), sys::accept::cookie(&*socket).ok()?)?;
        // Who has vanished gets data again and again; who reads nothing still acknowledges.
        let pause = state.tcpi_last_data_sent.max(state.tcpi_last_ack_recv).into();
        let has_unsent = state.tcpi_notsent_bytes > 0;
        let closing = if state.tcpi_state == ESTABLISHED { 0 } else { CLOSING_PACKETS };
        let has_data = has_unsent || state.tcpi_unacked > closing;
        (has_unsent || state.tcpi_unacked > 0).then_some(Backlog { pause, has_unsent, has_data })
    }

    /// When it last took something of its backlog, or of the streams ahead of this one. `None`: there is neither.
    pub fn last_taken(&self) -> Option<Millis> {
        match &self.stream {
            Stream::Http2(stream) => stream.last_turn(),
            _ => self.backlog().map(|it| clock::now().saturating_sub(it.pause)),
        }
    }

    /// Its time seems to be over: [what it has taken](Self::last_taken) counts as a write. `true`: that gives it more time.
    pub fn note_progress(&mut self, is_read: bool) -> bool {
        let Some(took) = self.last_taken() else { return false };
        let before = self.awaited_since(is_read);
        let written = if self.listens { &mut self.took } else { &mut self.last };
        *written = took.max(*written);
        self.awaited_since(is_read) > before
    }
}
