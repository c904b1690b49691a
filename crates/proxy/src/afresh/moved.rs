//! Sessions that a server has left at a former address. A reload takes them off its `maxconn`.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use crate::state::ServerState;

/// A name server or an order takes a server from its address.
pub(crate) fn note_move(server: &ServerState) {
    server.checks.moves.fetch_add(1, Ordering::Relaxed);
    let sessions = server.counters.sessions.load(Ordering::Relaxed);
    server.checks.left_sessions.store(sessions, Ordering::Relaxed);
}

/// A session has ended that began after so many `moves` of its server.
pub(crate) fn note_end(server: &ServerState, moves: u32) {
    if server.checks.moves.load(Ordering::Relaxed) != moves {
        let left = &server.checks.left_sessions;
        // It is 0 already if a reload has begun to count anew.
        let _ = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1));
    }
}

/// Whether sessions with a former machine may hold slots of a server that a reload leaves at `address`. They may be stuck
/// for hours: it begins to count anew then, and keeps its health. Asking ends what [`note_move`] has noted.
pub(crate) fn is_held_elsewhere(old: &ServerState, address: Option<SocketAddr>) -> bool {
    let has_left = old.checks.left_sessions.swap(0, Ordering::Relaxed) > 0;
    (has_left || old.address() != address)
        && old.config.maxconn > 0
        && old.counters.sessions.load(Ordering::Relaxed) > 0
}
