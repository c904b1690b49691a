//! The receive window of a QUIC connection.
//!
//! Queued uploads keep their part of the window. If they hold all of it, uploads that have a server stall, and the
//! queue never moves. Room for all streams of every connection would be too much to promise to untrusted clients, so a
//! connection with many uploads borrows from a process-wide reserve.

use std::sync::atomic::{AtomicUsize, Ordering};

use haproxy_cfg::model::global::Tune;
use quinn_proto::VarInt;

/// The maximum receive window of a stream.
pub(crate) const STREAM_WINDOW: usize = 1 << 18;

/// Bytes that can still be borrowed.
static RESERVE: AtomicUsize = AtomicUsize::new(128 << 20);

/// The window of a connection.
#[derive(Debug)]
pub(crate) struct Window {
    own: usize,
    /// Held until the connection ends, because granted credit cannot be revoked.
    borrowed: usize,
    /// Its size is configured.
    is_fixed: bool,
}

impl Window {
    pub(crate) fn new(tune: &Tune) -> Self {
        let own = tune.quic.receive.unwrap_or(tune.quic.streams as usize * tune.buffer);
        let is_fixed = tune.quic.receive.is_some() || tune.quic.stream_share.is_some();
        Self { own, borrowed: 0, is_fixed }
    }

    /// The size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.own + self.borrowed
    }

    /// Makes room for this many concurrent uploads, if the reserve allows.
    pub(crate) fn widen(&mut self, uploads: usize, connection: &mut quinn_proto::Connection) {
        // quinn announces free room only when it reaches an eighth of the window.
        let more = uploads.saturating_mul(STREAM_WINDOW * 8 / 7).saturating_sub(self.size());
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
