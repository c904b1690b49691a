//! A snapshot of the engine's state, for status output and dump files.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Family, RouterId, Version};
use crate::engine::Engine;
use crate::event::{Cause, Difference, FaultReason, State, Term};
use crate::peers::{Peer, RejectedSender};
use crate::router::Router;
use crate::stats::Statistics;
use crate::time::{Now, Time};
use crate::timers::Timer;

/// The state of all routers and groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    pub time: Now,
    /// Routers, in the order of the configuration.
    pub routers: Vec<RouterSnapshot>,
    /// Sync groups, in the order of the configuration.
    pub groups: Vec<GroupSnapshot>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RouterSnapshot {
    pub id: RouterId,
    pub name: String,
    /// Name of the interface.
    pub interface: Option<String>,
    pub family: Family,
    pub version: Version,
    pub vrid: u8,
    /// Name of its sync group.
    pub group: Option<String>,
    pub state: State,
    /// The state that it would have without its sync group.
    pub wanted: State,
    /// Whether it must have its addresses: MASTER, or resigned and waiting for the successor.
    pub holds: bool,
    /// Resigned: when it stops waiting for a successor.
    pub yielding_until: Option<Time>,
    /// Handed over: does not preempt until the master fails or the handover is undone.
    pub handed_over: bool,
    /// Configured priority.
    pub base_priority: u8,
    /// The priority after applying the tracked objects.
    pub effective_priority: u8,
    /// The sum before it is limited to 1..=254.
    pub total_priority: i64,
    /// The terms of the sum, including those that are currently 0.
    pub terms: Vec<Term>,
    /// Why it is in FAULT.
    pub faults: Vec<FaultReason>,
    /// What it waits for in INIT, or as BACKUP before it preempts: tracked objects without a result.
    pub waiting_for: Vec<String>,
    /// Source address of its adverts.
    pub source: Option<IpAddr>,
    /// Own interval.
    pub advert_interval: Duration,
    /// The master's interval, learned (v3) or our own.
    pub master_interval: Duration,
    /// Skew time at the effective priority.
    pub skew: Duration,
    /// Master-down time at the effective priority.
    pub master_down: Duration,
    /// The longest time from the master's death until this router takes over.
    #[serde(default)]
    pub takeover: Duration,
    /// Detection time of the BFD session with the master, if there is one.
    #[serde(default)]
    pub watched: Option<Duration>,
    /// BFD is ignored until then, after a false alarm.
    #[serde(default)]
    pub distrusted_until: Option<Time>,
    /// When the master counts as down.
    pub master_down_at: Option<Time>,
    /// When the next advert is due.
    pub next_advert_at: Option<Time>,
    /// When a lower-priority master can be preempted.
    pub preempt_at: Option<Time>,
    /// The current master, if it is another router.
    pub master: Option<Peer>,
    /// Routers that have sent adverts, oldest first, and configured unicast peers.
    pub peers: Vec<Peer>,
    /// While MASTER: another one that should yield but does not.
    #[serde(default)]
    pub second_master: Option<SecondMaster>,
    /// Routers whose adverts are currently rejected.
    #[serde(default)]
    pub rejected: Vec<RejectedSender>,
    /// The last transition; `None` before the first.
    pub last_transition: Option<TransitionRecord>,
    pub statistics: Statistics,
}

/// Another MASTER, of lower priority or address.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SecondMaster {
    pub address: IpAddr,
    pub priority: u8,
    /// When its first advert was received.
    pub since: Time,
    /// How its advert differs from ours.
    pub differs: Vec<Difference>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransitionRecord {
    pub time: Now,
    pub from: State,
    pub to: State,
    pub cause: Cause,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupSnapshot {
    pub name: String,
    /// Its state as last notified.
    pub state: State,
    pub members: Vec<RouterId>,
}

impl Engine {
    /// The state of all routers and groups.
    pub fn snapshot(&self, now: Now) -> Snapshot {
        Snapshot {
            time: now,
            routers: self.order.iter().map(|&id| self.view(&self.routers[id], now.mono)).collect(),
            groups: self
                .groups
                .iter()
                .map(|group| GroupSnapshot {
                    name: group.config.name.clone(),
                    state: group.state,
                    members: group.members.clone(),
                })
                .collect(),
        }
    }

    /// The state of a router. `None` if it does not exist.
    pub fn router(&self, router: RouterId) -> Option<RouterSnapshot> {
        Some(self.view(self.routers.get(router)?, self.now.mono))
    }

    fn view(&self, router: &Router, now: Time) -> RouterSnapshot {
        let config = &router.config;
        let master = router.last_seen_master().map(|(address, priority)| Peer {
            priority: Some(priority),
            interval: Some(router.master_interval),
            ..router.peers.find(address).cloned().unwrap_or_else(|| Peer::new(address, false))
        });
        RouterSnapshot {
            id: router.id,
            name: config.name.clone(),
            interface: config.interface.as_ref().map(|interface| interface.name.clone()),
            family: config.family,
            version: config.version,
            vrid: config.vrid.get(),
            group: router.group.map(|group| self.groups[group].config.name.clone()),
            state: router.state,
            wanted: if router.wants_master { State::Master } else { router.state },
            holds: router.holds(),
            yielding_until: router.yielding.and(router.timers.at(Timer::Yield)),
            handed_over: router.handed_over,
            base_priority: config.priority.get(),
            effective_priority: router.effective,
            total_priority: router.total,
            terms: router.terms.clone(),
            faults: router.faults.clone(),
            waiting_for: if matches!(router.state, State::Init | State::Backup) {
                router.waiting_for.clone()
            } else {
                Vec::new()
            },
            source: router.source,
            advert_interval: config.advert_interval,
            master_interval: router.master_interval,
            skew: router.skew(),
            master_down: router.down_time(),
            takeover: router.takeover_time(),
            watched: router.watch.detection,
            distrusted_until: router.watch.distrusted(now),
            master_down_at: router.timers.at(Timer::MasterDown),
            next_advert_at: router.timers.at(Timer::Advert),
            preempt_at: router.preempt_at,
            master,
            peers: router.peers.iter().cloned().collect(),
            second_master: router.rival_now(now).map(|rival| SecondMaster {
                address: rival.address,
                priority: rival.priority,
                since: rival.first,
                differs: rival.differs.clone(),
            }),
            rejected: router.rejected_now(now).cloned().collect(),
            last_transition: router.last_transition.clone(),
            statistics: router.stats,
        }
    }
}
