//! State that survives the process, from which [`Engine::resume`](crate::Engine::resume) continues.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Config, Family, RouterId, TrackKind, TrackerState, Version};
use crate::engine::Engine;
use crate::event::{Cause, EventKind, FaultReason, State, YieldReason};
use crate::handover::BestPriorities;
use crate::io::Output;
use crate::machine::OWNER_START;
use crate::path::{LostMaster, Watch};
use crate::peers::Peer;
use crate::snapshot::TransitionRecord;
use crate::stats::Statistics;
use crate::time::{Now, Time};
use crate::timers::Timer;

/// Identifies a virtual router over reloads and restarts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RouterKey {
    pub vrid: u8,
    pub family: Family,
    /// Name of the interface, if it has one.
    pub interface: Option<String>,
    /// Source address of a unicast router; `None` with multicast.
    pub unicast_source: Option<IpAddr>,
}

/// For each `new` router, given by key and name, the index of the `old` one that it continues. Routers with different
/// peers or multicast groups may share a key, so the best matches are paired first, and each old router at most once.
pub(crate) fn predecessors<'a>(
    old: impl Iterator<Item = (RouterKey, &'a str)>,
    new: impl ExactSizeIterator<Item = (RouterKey, &'a str)>,
) -> Vec<Option<usize>> {
    let old: Vec<_> = old.collect();
    let mut by_vrid: HashMap<u8, Vec<usize>> = HashMap::new();
    for (old_index, (key, _)) in old.iter().enumerate() {
        by_vrid.entry(key.vrid).or_default().push(old_index);
    }
    let mut found: Vec<Option<usize>> = vec![None; new.len()];
    let mut pairs = Vec::new();
    for (new_index, (key, name)) in new.enumerate() {
        for &old_index in by_vrid.get(&key.vrid).into_iter().flatten() {
            let (old_key, old_name) = &old[old_index];
            if let Some(quality) = old_key.match_quality(old_name, &key, name) {
                pairs.push((Reverse(quality), new_index, old_index));
            }
        }
    }
    pairs.sort_unstable();
    let mut taken = vec![false; old.len()];
    for (_, new_index, old_index) in pairs {
        if found[new_index].is_none() && !taken[old_index] {
            found[new_index] = Some(old_index);
            taken[old_index] = true;
        }
    }
    found
}

/// The saved state of a router ([`Engine::save`](crate::Engine::save)).
///
/// Other versions read it, and a router that they cannot read loses its addresses: a new field needs a default, and one
/// that had none must stay.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedRouter {
    pub key: RouterKey,
    /// Its name in the configuration.
    pub name: String,
    pub state: State,
    /// Whether it had resigned and was waiting for a successor.
    pub yielding: bool,
    /// Whether it was handed over.
    pub handed_over: bool,
    /// Source address of its adverts.
    pub source: Option<IpAddr>,
    /// The last master seen: address and priority.
    pub master: Option<(IpAddr, u8)>,
    /// The master's interval.
    pub master_interval: Duration,
    /// Last AH sequence number sent or accepted.
    pub ah_sequence: u32,
    /// Last IPv4 identification sent.
    pub ip_id: u16,
    /// Last `auth_hmac` stamp sent.
    pub hmac_sent: u64,
    /// Last `auth_hmac` stamp accepted from each sender.
    pub hmac_seen: Vec<(IpAddr, u64)>,
    /// Known routers, so that they are not reported as new.
    pub peers: Vec<Peer>,
    /// States of tracked objects (its own and its group's), used until there are new ones.
    pub trackers: Vec<(TrackKind, String, TrackerState)>,
    /// The node's absent needs, separate because release 0.1.0 cannot read [`TrackKind::Ipvs`] in `trackers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<(TrackKind, String, TrackerState)>,
    pub last_transition: Option<TransitionRecord>,
    pub statistics: Statistics,
    /// BFD monitoring of the path to the master.
    pub watch: Watch,
    /// It owns the addresses and is about to take them.
    pub is_starting: bool,
    /// When it sent its last advert. A caller that does not save after each one keeps this up to date itself.
    pub last_advert: Option<Time>,
    /// The highest priorities since it was handed over.
    pub best: Option<BestPriorities>,
    /// When `preempt_delay` ends, or has ended.
    pub preempt_at: Option<Time>,
    /// The previous master, if BFD lost it.
    pub lost_by_bfd: Option<LostMaster>,
    /// The [`Input::Obstacle`](crate::Input::Obstacle). Its FAULT lasts until the caller has checked again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

impl Engine {
    /// Creates an engine that continues after a crash: each router in `saved` has its previous
    /// state at once. A MASTER holds and announces its addresses and sends adverts (without
    /// notifications), a BACKUP waits a full master-down time. [`Output::Withdraw`] is emitted for every router that
    /// does not hold, to remove leftovers. Other routers start as after
    /// [`Input::Start`](crate::Input::Start), which is not needed any more. Report tracker states
    /// as they become known; until then the saved ones apply.
    ///
    /// A MASTER that had resigned resigns again, and a successor responds at once. A caller that sends this advert
    /// later passes [`Input::Start`](crate::Input::Start) at that time.
    ///
    /// A MASTER with `nopreempt` whose last advert is so old that another router has taken over
    /// becomes BACKUP. With AH, save at least every 65,000 adverts.
    pub fn resume(config: Config, saved: &[SavedRouter], now: Now) -> Self {
        let mut engine = Self::new(config, now);
        let mut yielding = Vec::new();
        let wanted = engine.order.iter().map(|&id| &engine.routers[id]);
        let indexes = predecessors(
            saved.iter().map(|it| (it.key.clone(), it.name.as_str())),
            wanted.map(|it| (it.key(), it.config.name.as_str())),
        );
        for (id, old_index) in engine.order.clone().into_iter().zip(indexes) {
            if let Some(saved) = old_index.and_then(|at| saved.get(at)) {
                engine.restore(id, saved);
                yielding.extend(saved.yielding.then_some(id));
            }
        }
        engine.reassess_all();
        engine.started = true;
        for group in &mut engine.groups {
            let mut states = group.members.iter().map(|&id| engine.routers[id].state);
            // The other members were just added by a reload, or have already yielded to their successors.
            if states.clone().any(|state| state == State::Master) {
                group.state = State::Master;
            } else if let Some(first) = states.next()
                && states.all(|state| state == first)
            {
                group.state = first;
            }
        }
        for id in engine.order.clone() {
            let state = engine.routers[id].state;
            if state != State::Init {
                engine.event(id, EventKind::Resumed { state });
            }
        }
        for id in yielding {
            engine.start_yielding(id, YieldReason::Handover);
        }
        engine.step_down_late_masters();
        for id in engine.order.clone() {
            match engine.routers[id].state {
                // Withdrawn when it resigned.
                State::Master if !engine.holds(id) => {}
                State::Master if engine.is_yielding(id) => engine.out(Output::Hold { router: id }),
                State::Master => {
                    engine.wait_for_lost_master(id);
                    engine.advertise(id);
                    engine.out(Output::Hold { router: id });
                    // The previous process may have died before it announced, or another router may have had the
                    // addresses meanwhile. Keepalived releases them without an advert.
                    engine.announce_takeover(id, false);
                }
                State::Backup => {
                    let router = &engine.routers[id];
                    let is_starting = router.pending.is_some();
                    let wait = if is_starting { OWNER_START } else { router.down_time() };
                    engine.arm(id, Timer::MasterDown, Some(now.mono + wait));
                    engine.out(Output::Withdraw { router: id });
                    engine.resume_watch(id);
                }
                State::Init | State::Fault => engine.out(Output::Withdraw { router: id }),
            }
        }
        // Evaluates current faults and priorities; routers in INIT start.
        engine.reassess_all();
        engine.check_invariants();
        engine
    }

    fn restore(&mut self, id: RouterId, saved: &SavedRouter) {
        let group = self.routers[id].group.map(|group| self.groups[group].config.tracks.as_slice());
        let tracks = self.routers[id].config.tracks.iter().chain(group.into_iter().flatten());
        for track in tracks.chain(&self.needs) {
            let same = |(kind, name, _): &&(TrackKind, String, TrackerState)| {
                *kind == track.kind && *name == track.name
            };
            if let Some((_, _, state)) = saved.trackers.iter().chain(&saved.needs).find(same) {
                self.trackers.entry(track.id).or_insert(*state);
            }
        }
        let now = self.now.mono;
        let router = &mut self.routers[id];
        router.state = saved.state;
        router.handed_over = saved.handed_over;
        router.best = saved.best;
        router.preempt_at = saved.preempt_at.map(|at| at.min(now + router.config.preempt_delay));
        router.obstacle = saved.obstacle.clone().filter(|_| saved.state == State::Fault);
        router.source = router.source.or(saved.source).filter(|_| router.obstacle.is_none());
        router.master = saved.master.filter(|_| router.state == State::Backup);
        if router.config.version == Version::V3 && router.master.is_some() {
            router.master_interval = saved.master_interval.max(Duration::from_millis(10));
        }
        router.silent_since = now;
        router.has_received_advert = saved.peers.iter().any(|peer| peer.last_heard.is_some());
        router.ah_sequence = saved.ah_sequence;
        router.ah_stale = true;
        router.ip_id = saved.ip_id;
        router.hmac_sent = saved.hmac_sent;
        for &(address, stamp) in &saved.hmac_seen {
            router.peers.set_last_stamp(address, stamp);
        }
        router.forget_future_stamps(self.now);
        for saved in &saved.peers {
            let received = saved.last_heard.unwrap_or(now).min(now);
            if let (Some(priority), Some(interval)) = (saved.priority, saved.interval) {
                router.peers.accepted(saved.address, priority, interval, received);
            }
            if let Some(peer) = router.peers.find_mut(saved.address) {
                peer.old_checksum = saved.old_checksum;
            }
        }
        router.last_transition.clone_from(&saved.last_transition);
        router.stats = saved.statistics;
        router.watch = saved.watch;
        router.lost_by_bfd = saved.lost_by_bfd;
        router.last_advert = saved.last_advert;
        router.pending = saved.is_starting.then_some(Cause::Owner);
        if router.state == State::Fault {
            // The next assessment sets the reasons or clears the fault.
            router.faults = vec![FaultReason::Configuration { text: "as before".into() }];
        }
    }

    /// The state of a router for [`Engine::resume`]. `None` if it does not exist.
    pub fn save(&self, router: RouterId) -> Option<SavedRouter> {
        let router = self.routers.get(router)?;
        let terms = router.terms.iter().map(|term| (term.kind, term.name.clone(), term.state));
        let absent =
            self.absent_needs().iter().map(|it| (it.kind, it.name.clone(), TrackerState::Absent));
        Some(SavedRouter {
            key: router.key(),
            name: router.config.name.clone(),
            state: router.state,
            yielding: router.yielding.is_some(),
            handed_over: router.handed_over,
            source: router.source,
            master: router.master,
            master_interval: router.master_interval,
            ah_sequence: router.ah_sequence,
            ip_id: router.ip_id,
            hmac_sent: router.hmac_sent,
            hmac_seen: router.peers.last_stamps().to_vec(),
            peers: router.peers.iter().cloned().collect(),
            trackers: terms.collect(),
            needs: absent.collect(),
            last_transition: router.last_transition.clone(),
            statistics: router.stats,
            watch: router.watch,
            is_starting: router.pending == Some(Cause::Owner),
            last_advert: router.last_advert,
            best: router.best,
            preempt_at: router.preempt_at,
            lost_by_bfd: router.lost_by_bfd,
            obstacle: router.obstacle.clone(),
        })
    }
}
