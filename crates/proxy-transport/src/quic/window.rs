//! How much a client may send on a connection before any of it is taken.
//!
//! Uploads that wait in a queue keep their part of that window. If they have all of it, those that have a server get
//! nothing more, and the queue never moves. Room for all streams of every connection would be too much to promise to
//! strangers: a connection with many uploads borrows it from a reserve of the process.

use std::sync::atomic::{AtomicUsize, Ordering};

use haproxy_cfg::model::global::Tune;
use quinn_proto::VarInt;

/// A stream's data that may come before any is taken, at most.
pub(crate) const OF_STREAM: usize = 1 << 18;

/// Bytes that can still be borrowed.
static RESERVE: AtomicUsize = AtomicUsize::new(128 << 20);

/// The window of a connection.
#[derive(Debug)]
pub(crate) struct Window {
    own: usize,
    /// Until the connection ends: what a client was allowed cannot be taken back.
    borrowed: usize,
    /// The configuration names its size.
    is_fixed: bool,
}

impl Window {
    pub(crate) fn new(tune: &Tune) -> Self {
        let own = tune.quic.receive.unwrap_or(tune.quic.streams as usize * tune.buffer);
        Self { own, borrowed: 0, is_fixed: tune.quic.receive.is_some() }
    }

    /// In bytes.
    pub(crate) fn size(&self) -> usize {
        self.own + self.borrowed
    }

    /// Makes room for so many uploads at once, if the reserve has it.
    pub(crate) fn widen(&mut self, uploads: usize, connection: &mut quinn_proto::Connection) {
        // The library tells the client of free room only when that is an eighth of the window.
        let more = uploads.saturating_mul(OF_STREAM * 8 / 7).saturating_sub(self.size());
        if more == 0 || self.is_fixed {
            return;
        }
        let borrow = |free: usize| free.checked_sub(more);
        if RESERVE.fetch_update(Ordering::Relaxed, Ordering::Relaxed, borrow).is_ok() {
            self.borrowed += more;
            connection.set_receive_window(VarInt::try_from(self.size()).unwrap_or(VarInt::MAX));
        }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        RESERVE.fetch_add(self.borrowed, Ordering::Relaxed);
    }
}
