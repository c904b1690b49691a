//! The per-stream state of a connection.

use std::collections::VecDeque;

use super::Role;
use super::frame::Reason;
use super::loan::Loan;
use super::spare;
use crate::Head;
use crate::h1::Parsed;

/// A request with its response.
#[derive(Debug)]
pub(super) struct Stream<W> {
    pub(super) id: u32,
    /// Who uses it.
    pub(super) user: W,
    /// A head that came and was not taken yet.
    head: Option<(Head, Parsed)>,
    /// Those after it: before the final one of a response others may come.
    heads: VecDeque<(Head, Parsed)>,
    /// The head that its body follows came.
    pub(super) begun: bool,
    /// Data that came, and how much of it was taken.
    pub(super) data: Vec<u8>,
    pub(super) taken: usize,
    /// If nobody will read its data: how much was thrown away. That counts for the windows as if it waited.
    pub(super) ignored: Option<usize>,
    /// What came after the data, as lines of HTTP/1.
    pub(super) trailers: Vec<u8>,
    /// Bytes of data that `Content-Length` lets one expect.
    pub(super) expected: Option<u64>,
    /// The other side has said all that it had to say.
    pub(super) heard: bool,
    /// So have we.
    pub(super) said: bool,
    /// It ended before that.
    pub(super) reset: Option<Reason>,
    /// By the other side.
    pub(super) left: bool,
    /// The error code of its `RST_STREAM`, if it has [left](Self::left).
    pub(super) reset_code: u32,
    /// From this time on a client may give it up: see [`super::WAITED`].
    pub(super) due: u64,
    /// By us, because of fields that are wrong or too many, or of a frame that has ended the connection.
    pub(super) broken: bool,
    /// So many bytes we may send. Settings can make it negative.
    pub(super) window: i64,
    /// So many the other side may.
    pub(super) allowed: i64,
    /// Taken, and not allowed again yet.
    pub(super) owed: u32,
    /// What it is allowed beyond the first window.
    pub(super) loan: Loan,
    /// Bytes taken since the reader last caught up with the peer.
    pub(super) taken_behind: u32,
    /// How many bytes of data it has sent.
    pub(super) sent: usize,
    /// When it last sent data.
    pub(super) turn: u32,
    /// What was asked for: decides which responses have a body.
    pub(super) asked: RequestKind,
}

/// What a request says about its response.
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
    pub(super) fn new(role: Role, id: u32, window: i64, allowed: i64) -> Self {
        Self {
            id,
            user: W::default(),
            head: None,
            heads: VecDeque::new(),
            begun: false,
            data: Vec::new(),
            taken: 0,
            ignored: None,
            trailers: Vec::new(),
            expected: None,
            heard: false,
            said: false,
            reset: None,
            left: false,
            reset_code: 0,
            due: 0,
            broken: false,
            window,
            allowed,
            owed: 0,
            loan: Loan::new(role),
            taken_behind: 0,
            sent: 0,
            turn: 0,
            asked: RequestKind::default(),
        }
    }
}

impl<W> Stream<W> {
    /// Keeps a head that came until it is taken.
    pub(super) fn put_head(&mut self, head: Head, parsed: Parsed) {
        match &self.head {
            None => self.head = Some((head, parsed)),
            Some(_) => self.heads.push_back((head, parsed)),
        }
    }

    /// Takes the first head that came.
    pub(super) fn take_head(&mut self) -> Option<(Head, Parsed)> {
        std::mem::replace(&mut self.head, self.heads.pop_front())
    }

    /// How many heads wait to be taken.
    pub(super) fn heads(&self) -> usize {
        usize::from(self.head.is_some()) + self.heads.len()
    }

    /// Keeps data that came until it is taken.
    pub(super) fn put_data(&mut self, data: &[u8]) {
        if let Some(ignored) = &mut self.ignored {
            *ignored += data.len();
            return;
        }
        // Who reads slowly may leave something all the time. What was taken makes room, if that is worth moving the rest.
        if self.taken >= self.unread().len() / 4 {
            self.data.drain(..std::mem::take(&mut self.taken));
        }
        spare::make_room(&mut self.data, data.len());
        self.data.extend_from_slice(data);
    }

    /// Adapts the window to the reader, and returns how many bytes to grant for those that are `owed`. The window
    /// started at `initial`, and may grow by `room` more.
    pub(super) fn adapt_window(&mut self, initial: u32, room: u32) -> u32 {
        let (owed, size) = (std::mem::take(&mut self.owed), initial + self.loan.size());
        self.taken_behind = self.taken_behind.saturating_add(owed);
        let granted = if self.heard {
            owed
        } else if self.unread().is_empty() {
            // The reader has to wait, so the window may be the limit.
            owed + self.loan.raise(std::mem::take(&mut self.taken_behind).min(size), room)
        } else if self.taken_behind > size && self.loan.size() > 0 {
            // The peer has refilled the whole window before the reader caught up, so the reader is the limit.
            if self.data.capacity() / 2 > size as usize {
                self.data.drain(..std::mem::take(&mut self.taken));
                self.data.shrink_to(size as usize);
            }
            owed - self.loan.repay(owed)
        } else {
            owed
        };
        self.allowed += i64::from(granted);
        granted
    }

    /// What came and was not taken yet.
    pub(super) fn unread(&self) -> &[u8] {
        &self.data[self.taken..]
    }
}
