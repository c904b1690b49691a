//! What `show peers` tells of a section.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ::peers::{Position, Shared, Status};
use proxy_core::pool::spec::To;
use proxy_core::state::Process;
use proxy_io::lock::lock;

/// A section as others see it.
#[derive(Debug)]
pub(crate) struct Board {
    pub(crate) name: String,
    pub(crate) tables: std::sync::Arc<[Shared]>,
    pub(crate) members: Vec<Member>,
    /// This process knows all that can be known.
    pub(crate) complete: std::sync::atomic::AtomicBool,
}

/// A peer.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: std::sync::Arc<str>,
    /// It is this process.
    pub(crate) local: bool,
    pub(crate) address: Option<To>,
    pub(crate) tls: bool,
    pub(crate) state: Mutex<State>,
}

/// Sessions with other peers, of all sections.
pub(crate) fn sessions(process: &Process) -> u32 {
    let boards = lock(&process.extension::<Boards>().all).clone();
    let members = boards.iter().flat_map(|board| &board.members);
    members.filter(|member| lock(&member.state).active).count() as u32
}

/// How a peer is.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// A session stands.
    pub(crate) active: bool,
    /// What came of the last greeting.
    pub(crate) status: Option<Status>,
    /// When that was.
    pub(crate) greeted: Option<Instant>,
    /// Our end of the connection, and the other.
    pub(crate) ends: Option<(SocketAddr, SocketAddr)>,
    /// Connections that we began.
    pub(crate) calls: u32,
    /// Sessions that ended by a broken protocol, and by silence.
    pub(crate) faults: (u32, u32),
    /// Two connections at once, of which one had to go.
    pub(crate) collisions: u32,
    /// Heartbeats that were sent, and that came.
    pub(crate) heartbeats: (u32, u32),
    /// In the order of the tables.
    pub(crate) positions: Vec<Position>,
}

/// The state of all `peers` sections. An extension of the process.
#[derive(Debug, Default)]
pub(crate) struct Boards {
    pub(crate) all: Mutex<Vec<Arc<Board>>>,
    /// The next process on this machine is receiving our stick tables.
    pub(crate) handing_over: AtomicBool,
}
