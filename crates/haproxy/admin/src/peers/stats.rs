//! The state of `peers` sections, for `show peers` and `standfast status`.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ::peers::{Position, Shared, Status};
use control::proxy::PeerLink;
use proxy_core::pool::spec::ConnectAddress;
use proxy_core::state::Process;
use proxy_io::lock::lock;

/// The state of a section, shared with other threads.
#[derive(Debug)]
pub(crate) struct SectionStats {
    pub(crate) name: String,
    pub(crate) started: Instant,
    pub(crate) tables: std::sync::Arc<[Shared]>,
    pub(crate) members: Vec<Member>,
    /// The resync is complete.
    pub(crate) complete: std::sync::atomic::AtomicBool,
}

/// A peer.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: std::sync::Arc<str>,
    /// The peer is this process.
    pub(crate) local: bool,
    pub(crate) address: Option<ConnectAddress>,
    pub(crate) tls: bool,
    pub(crate) state: Mutex<State>,
}

/// The number of active peer sessions in all sections.
pub(crate) fn sessions(process: &Process) -> u32 {
    let sections = lock(&process.extension::<PeersStats>().all).clone();
    let members = sections.iter().flat_map(|section| &section.members);
    members.filter(|member| lock(&member.state).active).count() as u32
}

/// The links to the peers that this process connects to.
pub(crate) fn links(process: &Process) -> Vec<PeerLink> {
    let mut links = Vec::new();
    for section in lock(&process.extension::<PeersStats>().all).clone() {
        for member in section.members.iter().filter(|it| !it.local) {
            let Some(address) = &member.address else { continue };
            let state = lock(&member.state);
            let down_for = state.last_session.unwrap_or(section.started).elapsed().as_secs();
            links.push(PeerLink {
                section: section.name.clone(),
                name: member.name.to_string(),
                address: address.to_string(),
                down_for: (!state.active).then_some(down_for as u32),
                error: state.error.clone(),
            });
        }
    }
    links
}

/// The state and counters of a peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// A session is established.
    pub(crate) active: bool,
    /// When the last session ended.
    pub(crate) last_session: Option<Instant>,
    /// Why the last connection attempt since then failed.
    pub(crate) error: String,
    /// The status of the last handshake.
    pub(crate) status: Option<Status>,
    /// The time of the last handshake.
    pub(crate) last_handshake: Option<Instant>,
    /// The local and the remote address of the connection.
    pub(crate) addresses: Option<(SocketAddr, SocketAddr)>,
    /// Outgoing connection attempts.
    pub(crate) connection_attempts: u32,
    /// Sessions ended by a protocol error, and by a timeout.
    pub(crate) faults: (u32, u32),
    /// Connections closed because there were two at once.
    pub(crate) collisions: u32,
    /// Heartbeats sent and received.
    pub(crate) heartbeats: (u32, u32),
    /// The peer's position in each table, in table order.
    pub(crate) positions: Vec<Position>,
}

/// The state of all `peers` sections. An extension of the process.
#[derive(Debug, Default)]
pub(crate) struct PeersStats {
    pub(crate) all: Mutex<Vec<Arc<SectionStats>>>,
    /// The next process on this machine is receiving our stick tables.
    pub(crate) handing_over: AtomicBool,
}
