//! The client or server side of a session: a connection, its input buffer, and the time of its last activity.

use std::future::poll_fn;
use std::os::fd::AsRawFd as _;
use std::pin::pin;
use std::task::{Context, Poll, Waker, ready};

use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_io::tcp::MIN_SPLICE;

use crate::framing;
use crate::transport::Transport;

/// A connection with its input buffer.
#[derive(Debug)]
pub struct Side {
    /// The connection.
    pub transport: Transport,
    /// Received bytes that are not consumed yet.
    pub input: Buffer,
    /// When bytes were last received or sent.
    pub last_activity: Millis,
    /// `option independent-streams`: only received bytes count as activity.
    pub is_independent: bool,
    /// With that option, when bytes were last sent.
    pub last_write: Millis,
    /// The connection failed while rules waited for more input, or before all its input was forwarded. The kernel
    /// reports that only once; afterwards it looks like a clean close.
    pub failed: bool,
}

impl Side {
    /// Wraps a new connection.
    pub fn new(transport: Transport) -> Self {
        let (input, last_activity) = (Buffer::default(), clock::now());
        Self {
            transport,
            input,
            last_activity,
            is_independent: false,
            last_write: 0,
            failed: false,
        }
    }

    /// When bytes were last received or sent, regardless of options.
    pub fn last_transfer(&self) -> Millis {
        self.last_activity.max(self.last_write)
    }

    /// Records that bytes were sent, or have begun to wait for room.
    pub fn note_write(&mut self) {
        match self.is_independent {
            true => self.last_write = clock::now(),
            false => self.last_activity = clock::now(),
        }
    }

    /// The start of the current timeout: for reading from this side if `is_read`, and otherwise for writing to it.
    pub fn awaited_since(&self, is_read: bool) -> Millis {
        if is_read { self.last_activity } else { self.last_transfer() }
    }

    /// Prepares to read a response for this client. A client with many streams can leave all their responses waiting,
    /// so less of each is read ahead.
    pub fn read_for(&mut self, client: &Self) {
        self.input.keep_small(client.is_one_of_many());
    }

    /// Prepares to read this client's body before a server takes it. A client with many streams can leave all of them
    /// in a queue, so less of each is read.
    pub fn read_for_rules(&mut self) {
        self.input.keep_small(self.is_one_of_many());
    }

    fn is_one_of_many(&self) -> bool {
        matches!(&self.transport, Transport::Multiplexed(it) if it.is_one_of_many())
    }

    /// Called before a body with a length is forwarded to another stream. `true`: trailers may follow, so it is now
    /// chunked.
    pub fn await_trailers(&mut self) -> bool {
        let Transport::Multiplexed(stream) = &mut self.transport else { return false };
        let may_have_trailers = stream.await_trailers(self.input.bytes());
        if may_have_trailers {
            self.input.clear();
        }
        may_have_trailers
    }

    /// Whether there is unconsumed input. It does not wait, and makes no system call if the event loop has reported
    /// nothing.
    pub fn has_more_input(&mut self) -> bool {
        if self.transport.is_fresh() {
            return !self.input.is_empty() || self.transport.has_unread();
        }
        let _ = self.input.fill_now(&mut self.transport);
        !self.input.is_empty()
    }

    /// Whether input has arrived that can be forwarded at once. It makes no system call.
    pub fn has_buffered(&self) -> bool {
        !self.input.is_empty()
            || matches!(&self.transport, Transport::Plain(it) if it.has_buffered())
    }

    /// Whether a clean end of the stream is known to follow the input.
    pub fn is_at_end(&self) -> bool {
        !self.failed && matches!(&self.transport, Transport::Plain(it) if it.is_at_end())
    }

    /// Reads the data that arrived with a stream's head, which is delivered separately, so that both leave in one
    /// packet.
    pub fn take_from_stream(&mut self, context: &mut Context<'_>) {
        if matches!(self.transport, Transport::Multiplexed(_)) && self.input.is_empty() {
            // The next read reports an end or a reset again.
            let _ = self.input.poll_fill(context, &mut self.transport);
        }
    }

    /// Reads more of a body of which little was read with its head, as far as it has arrived.
    pub fn top_up(&mut self, context: &mut Context<'_>) {
        if self.input.bytes().len() <= MIN_SPLICE && !self.input.is_full() {
            let read = self.input.poll_fill(context, &mut self.transport);
            self.failed |= matches!(read, Poll::Ready(Err(_)));
        }
    }

    /// Reads what has arrived of a response's body, for rules that inspect it without waiting.
    pub fn read_arrived_body(&mut self) {
        match self.transport {
            Transport::Plain(_) => self.top_up(&mut Context::from_waker(Waker::noop())),
            _ => self.take_from_stream_now(),
        }
    }

    /// Like [`Self::take_from_stream`], for rules that inspect a body without waiting for it.
    pub fn take_from_stream_now(&mut self) {
        self.take_from_stream(&mut Context::from_waker(Waker::noop()));
    }

    /// Whether the whole body has arrived. It does not wait, and stops reading at `limit` bytes.
    pub fn has_all_of(&mut self, body: Framing, limit: usize) -> bool {
        while !framing::is_complete(self.input.bytes(), body) {
            // The next read reports an end or a failure again.
            if self.input.has_enough(limit)
                || !matches!(self.input.fill_now(&mut self.transport), Poll::Ready(Ok(1..)))
            {
                return false;
            }
        }
        true
    }

    /// Waits for more of a response head. 0: the end of the input. For a `client` that may get the body by `splice`, little
    /// of it is read with the head.
    pub fn poll_response(
        &mut self,
        context: &mut Context<'_>,
        client: &Self,
    ) -> Poll<std::io::Result<usize>> {
        match &self.transport {
            Transport::Multiplexed(stream) => stream.poll_head(context),
            Transport::Plain(_) if matches!(client.transport, Transport::Plain(_)) => {
                self.input.poll_fill_up_to(context, &mut self.transport, MIN_SPLICE)
            }
            _ => self.input.poll_fill(context, &mut self.transport),
        }
    }

    /// Whether the peer has reset its stream. If not, the task is woken when it does.
    pub fn is_broken(&self, context: &Context<'_>) -> bool {
        matches!(&self.transport, Transport::Multiplexed(stream) if stream.poll_reset(context).is_ready())
    }

    /// Waits until the peer closes its connection, and keeps the input before that. `true`: it was reset.
    pub fn poll_gone(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        // Do not read a stream for this: that would open its client's window.
        if let Transport::Multiplexed(stream) = &self.transport {
            return stream.poll_gone(context);
        }
        while !self.input.is_full() {
            let read = ready!(self.input.poll_fill(context, &mut self.transport));
            if !matches!(read, Ok(1..)) {
                return Poll::Ready(read.is_err());
            }
        }
        Poll::Pending
    }
}

/// When a client's close aborts its request.
#[derive(Clone, Copy, Debug)]
pub enum Gone {
    /// On any close.
    Always,
    /// After a reset, or if it has sent nothing. Data sent before a clean close is still forwarded.
    IfResetOrEmpty,
    /// If a part of this body is missing.
    IfIncomplete(Framing),
}

/// Waits for a future, and watches the client if one is given. `None`: the client has aborted.
pub async fn unless_gone<T>(
    mut client: Option<(&mut Side, Gone)>,
    operation: impl Future<Output = T>,
) -> Option<T> {
    let mut operation = pin!(operation);
    poll_fn(|context| {
        if let Poll::Ready(done) = operation.as_mut().poll(context) {
            return Poll::Ready(Some(done));
        }
        let Some((client, gone)) = &mut client else { return Poll::Pending };
        let broken = ready!(client.poll_gone(context));
        let is_gone = match *gone {
            Gone::Always => true,
            Gone::IfResetOrEmpty => broken || client.input.is_empty(),
            Gone::IfIncomplete(body) => !framing::is_complete(client.input.bytes(), body),
        };
        if is_gone { Poll::Ready(None) } else { Poll::Pending }
    })
    .await
}

/// The TCP state in which neither side has closed its direction.
const ESTABLISHED: u8 = 1;
/// Closing a direction takes at most this many packets: `close_notify` and FIN.
const CLOSING_PACKETS: u32 = 2;

/// Bytes that the kernel has accepted and the peer has not acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// For how long the peer has accepted none of them.
    pub pause: Millis,
    /// Some have not been sent yet.
    pub has_unsent: bool,
    /// They are more than the closing packets, so the peer may still lack data.
    pub has_data: bool,
}

impl Side {
    /// Queries the kernel. `None`: everything is acknowledged, or the connection is not TCP.
    pub fn backlog(&self) -> Option<Backlog> {
        let socket = self.transport.options()?;
        let state =
            sys::accept::tcp_state(socket.as_raw_fd(), sys::accept::cookie(&*socket).ok()?)?;
        // A vanished peer gets retransmissions; a peer that does not read still acknowledges.
        let pause = state.tcpi_last_data_sent.max(state.tcpi_last_ack_recv).into();
        let has_unsent = state.tcpi_notsent_bytes > 0;
        let closing = if state.tcpi_state == ESTABLISHED { 0 } else { CLOSING_PACKETS };
        let has_data = has_unsent || state.tcpi_unacked > closing;
        (has_unsent || state.tcpi_unacked > 0).then_some(Backlog { pause, has_unsent, has_data })
    }

    /// When the peer last accepted part of its backlog, or of the streams ahead of this one. `None`: there is neither.
    pub fn last_taken(&self) -> Option<Millis> {
        match &self.transport {
            Transport::Multiplexed(stream) => stream.last_turn(),
            _ => self.backlog().map(|it| clock::now().saturating_sub(it.pause)),
        }
    }

    /// Called on a timeout: counts [the peer's progress](Self::last_taken) as a write. `true`: that extends the
    /// timeout.
    pub fn note_progress(&mut self, is_read: bool) -> bool {
        let Some(taken_at) = self.last_taken() else { return false };
        let before = self.awaited_since(is_read);
        let written =
            if self.is_independent { &mut self.last_write } else { &mut self.last_activity };
        *written = taken_at.max(*written);
        self.awaited_since(is_read) > before
    }
}
