//! The budget of a frontend in `mode udp`. A UDP client never closes its session, so most sessions are finished ones that
//! wait for their timeout. They count toward no limit of the process, and the idlest is closed to make room for a new one.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};

use haproxy_cfg::outages;
use proxy_io::lock::lock;
use proxy_io::memory;
use proxy_io::timer::Cancellation as _;
use proxy_io::udp::FlowState;
use sample::termination::Cause;

use super::sessions::SessionHandle;
use super::{Generation, Process, ProxyState};

/// The minimum budget, even during a shortage.
const MIN_BUDGET: u32 = 16;
/// UDP sessions get 1/`SHARE` of the memory and the descriptors that TCP clients could still use.
const SHARE: u32 = 4;
/// How many sessions a frontend may have beyond its budget: those that their threads have yet to start or to close.
const IN_TRANSIT: u32 = 128;

#[derive(Debug, Default)]
pub struct UdpSessions {
    /// How many there are. They are not among [`Process::connections`].
    pub count: AtomicU32,
    /// Those that connection and session rules have admitted, by frontend. A rejected client closes no session.
    admitted: Mutex<HashMap<Arc<str>, Ranking>>,
}

/// Sessions by [`Entry::rank`]. The rank is not updated for each datagram, only when the session seems to be the
/// idlest.
type Ranking = BTreeMap<u64, Arc<Entry>>;

#[derive(Debug)]
struct Entry {
    /// An earlier value of [`FlowState::last_active`]. It changes only under the lock.
    rank: AtomicU64,
    flow: Arc<FlowState>,
    handle: Arc<SessionHandle>,
}

/// A session's slot in the budget of its frontend, until this is dropped.
#[derive(Debug)]
pub(crate) struct UdpSlot(Arc<Process>, Arc<Entry>);

impl UdpSlot {
    /// Takes a slot, and closes the idlest sessions if none is free.
    pub(crate) fn take(
        generation: &Generation,
        front: &ProxyState,
        handle: Arc<SessionHandle>,
        flow: Arc<FlowState>,
    ) -> Self {
        let (process, budget) = (&generation.process, budget(generation, front));
        let rank = flow.last_active();
        let entry = Arc::new(Entry { rank: rank.into(), flow, handle });
        let mut admitted = lock(&process.udp.admitted);
        let ranking = admitted.entry(Arc::clone(&entry.handle.front.name)).or_default();
        let is_full = ranking.len() >= budget as usize;
        close_idlest(ranking, budget as usize - 1);
        ranking.insert(rank, Arc::clone(&entry));
        drop(admitted);
        if is_full {
            let text = || format!("{budget} UDP sessions reached: new clients replace the idlest");
            process.events.report_limit("maxconn-reached", &front.config.name, text);
        }
        Self(Arc::clone(process), entry)
    }
}

impl Drop for UdpSlot {
    fn drop(&mut self) {
        let Self(process, entry) = self;
        if let Some(ranking) = lock(&process.udp.admitted).get_mut(&entry.handle.front.name) {
            ranking.remove(&entry.rank.load(Relaxed));
        }
    }
}

/// Closes sessions until `keep` are left.
fn close_idlest(ranking: &mut Ranking, keep: usize) {
    // Datagrams keep arriving meanwhile.
    let mut moves_left = ranking.len();
    while ranking.len() > keep
        && let Some((rank, entry)) = ranking.pop_first()
    {
        let last_active = entry.flow.last_active();
        if last_active == rank || moves_left == 0 {
            entry.handle.cancel(Cause::Killed);
        } else {
            moves_left -= 1;
            entry.rank.store(last_active, Relaxed);
            ranking.insert(last_active, entry);
        }
    }
}

/// The number of sessions at which the frontend's listeners drop the datagrams of new clients, because the threads do not
/// keep up.
pub fn accept_limit(generation: &Generation, front: &ProxyState) -> u32 {
    let admitted = &generation.process.udp.admitted;
    let admitted = lock(admitted).get(&front.config.name).map_or(0, Ranking::len);
    budget(generation, front).max(admitted as u32).saturating_add(IN_TRANSIT)
}

/// How many sessions the frontend may have now: its `maxconn`, or its share of the descriptors and the memory that other
/// clients leave, if that is less.
fn budget(generation: &Generation, front: &ProxyState) -> u32 {
    let Generation { process, config, features, .. } = generation;
    let limit = process.descriptor_reserve.limit();
    let limit = limit.min(config.global.fd_hard_limit.unwrap_or(u64::MAX));
    let remaining = |taken: u64| limit.saturating_sub(features.fixed_descriptors + taken);
    let connections = process.connections.load(Relaxed);
    let never_needed = remaining(outages::descriptors(process.hard_maxconn.load(Relaxed)));
    let unused = remaining(outages::min_descriptors(connections));
    let memory = memory::free_connections(connections + process.udp.count.load(Relaxed));
    let room = never_needed.max(unused / u64::from(SHARE)).min((memory / SHARE).into());
    let share = room * u64::from(front.config.maxconn.unwrap_or(0)) / features.udp_sessions.max(1);
    let share = u32::try_from(share).unwrap_or(u32::MAX).max(MIN_BUDGET);
    share.min(front.maxconn.load(Relaxed)).max(1)
}
