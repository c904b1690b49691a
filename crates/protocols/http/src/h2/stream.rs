//! The per-stream state of a connection.

use std::collections::VecDeque;

use super::Role;
use super::frame::Reason;
use super::loan::Loan;
use super::pool;
use crate::Head;
use crate::h1::Parsed;

/// A request and its response.
#[derive(Debug)]
pub(super) struct Stream<W> {
    pub(super) id: u32,
    /// The caller's data for this stream.
    pub(super) user: W,
    /// The first received head, until it is taken.
    head: Option<(Head, Parsed)>,
    /// Later heads: interim responses may precede the final one.
    heads: VecDeque<(Head, Parsed)>,
    /// The head that precedes the body has arrived.
    pub(super) has_final_head: bool,
    /// Received data, of which `consumed` bytes were read.
    pub(super) data: Vec<u8>,
    pub(super) consumed: usize,
    /// If the data is being discarded: how many bytes were. They count against the windows as if they were buffered.
    pub(super) ignored: Option<usize>,
    /// The trailers, as HTTP/1 header lines.
    pub(super) trailers: Vec<u8>,
    /// The remaining data bytes according to `Content-Length`.
    pub(super) expected: Option<u64>,
    /// The peer has sent `END_STREAM`.
    pub(super) recv_closed: bool,
    /// We have sent `END_STREAM`.
    pub(super) send_closed: bool,
    /// Why the stream was reset.
    pub(super) reset: Option<Reason>,
    /// The peer has sent `RST_STREAM`.
    pub(super) reset_by_peer: bool,
    /// The error code of the peer's `RST_STREAM`.
    pub(super) reset_code: u32,
    /// From this time on, a client may cancel the stream without penalty: see [`super::CANCEL_GRACE_MS`].
    pub(super) cancel_allowed_at: u64,
    /// We reset it because of invalid or oversized headers, or one of its frames has ended the connection.
    pub(super) malformed: bool,
    /// How many bytes we may send. `SETTINGS` can make it negative.
    pub(super) window: i64,
    /// How many bytes the peer may send.
    pub(super) recv_window: i64,
    /// Bytes that were consumed but not yet granted again.
    pub(super) pending_credit: u32,
    /// The growth of the receive window beyond its initial size.
    pub(super) loan: Loan,
    /// Bytes consumed since the reader last caught up with the peer.
    pub(super) consumed_behind: u32,
    /// How many bytes of data it has sent.
    pub(super) sent: usize,
    /// The connection's turn in which it last sent data.
    pub(super) turn: u32,
    /// Determines which responses have a body.
    pub(super) request_kind: RequestKind,
}

/// The properties of a request that affect its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestKind {
    pub(super) head_only: bool,
    pub(super) connect: bool,
    pub(super) upgrade: bool,
}

impl RequestKind {
    /// The method as it matters for a response.
    pub(super) fn method(self) -> &'static [u8] {
        match self {
            Self { head_only: true, .. } => b"HEAD",
            Self { connect: true, .. } => b"CONNECT",
            _ => b"GET",
        }
    }
}

impl<W: Default> Stream<W> {
    pub(super) fn new(role: Role, id: u32, window: i64, recv_window: i64) -> Self {
        Self {
            id,
            user: W::default(),
            head: None,
            heads: VecDeque::new(),
            has_final_head: false,
            data: Vec::new(),
            consumed: 0,
            ignored: None,
            trailers: Vec::new(),
            expected: None,
            recv_closed: false,
            send_closed: false,
            reset: None,
            reset_by_peer: false,
            reset_code: 0,
            cancel_allowed_at: 0,
            malformed: false,
            window,
            recv_window,
            pending_credit: 0,
            loan: Loan::new(role),
            consumed_behind: 0,
            sent: 0,
            turn: 0,
            request_kind: RequestKind::default(),
        }
    }
}

impl<W> Stream<W> {
    /// Queues a received head.
    pub(super) fn put_head(&mut self, head: Head, parsed: Parsed) {
        match &self.head {
            None => self.head = Some((head, parsed)),
            Some(_) => self.heads.push_back((head, parsed)),
        }
    }

    /// Takes the oldest queued head.
    pub(super) fn take_head(&mut self) -> Option<(Head, Parsed)> {
        std::mem::replace(&mut self.head, self.heads.pop_front())
    }

    /// The number of queued heads.
    pub(super) fn heads(&self) -> usize {
        usize::from(self.head.is_some()) + self.heads.len()
    }

    /// Buffers received data.
    pub(super) fn put_data(&mut self, data: &[u8]) {
        if let Some(ignored) = &mut self.ignored {
            *ignored += data.len();
            return;
        }
        // A slow reader may never empty the buffer. Drop the consumed part once that is worth moving the rest.
        if self.consumed >= self.unread().len() / 4 {
            self.data.drain(..std::mem::take(&mut self.consumed));
        }
        pool::reserve(&mut self.data, data.len());
        self.data.extend_from_slice(data);
    }

    /// Adapts the window to the reader, and returns how many bytes to grant for the pending credit. The window started
    /// at `initial`, and may grow by `limit` more.
    pub(super) fn adapt_window(&mut self, initial: u32, limit: u32) -> u32 {
        let (pending_credit, size) =
            (std::mem::take(&mut self.pending_credit), initial + self.loan.size());
        self.consumed_behind = self.consumed_behind.saturating_add(pending_credit);
        let granted = if self.recv_closed {
            pending_credit
        } else if self.unread().is_empty() {
            // The reader has to wait, so the window may be the limit.
            pending_credit
                + self.loan.raise(std::mem::take(&mut self.consumed_behind).min(size), limit)
        } else if self.consumed_behind > size && self.loan.size() > 0 {
            // The peer has refilled the whole window before the reader caught up, so the reader is the limit.
            if self.data.capacity() / 2 > size as usize {
                self.data.drain(..std::mem::take(&mut self.consumed));
                self.data.shrink_to(size as usize);
            }
            pending_credit - self.loan.repay(pending_credit)
        } else {
            pending_credit
        };
        self.recv_window += i64::from(granted);
        granted
    }

    /// The buffered data.
    pub(super) fn unread(&self) -> &[u8] {
        &self.data[self.consumed..]
    }
}
