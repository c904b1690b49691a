//! Nodes that take commands while they are partitioned, restart, lose their stores and have wrong clocks. Messages are
//! lost, delayed and repeated. A failure names its seed.

use std::collections::BTreeMap;

use control::Timestamp;
use control::overrides::{Action, Effect, Override};
use fastrand::Rng;
use standfast_overrides::Set;
use standfast_overrides::set::{INERT, Shared, Stamp, describe};

use crate::support::{DRAIN, at, record};

const SEEDS: u64 = 60;
const STEPS: usize = 250;
/// Each server by its name and by its address.
const SERVERS: [[&str; 2]; 3] =
    [["app/1", "198.51.100.1"], ["app/2", "198.51.100.2"], ["db/1", "198.51.100.1"]];

struct Node {
    set: Set,
    writer: String,
    /// Seconds that its clock shows at the start.
    clock: u64,
    side: bool,
}

struct Group {
    rng: Rng,
    nodes: Vec<Node>,
    /// Seconds since the start.
    time: u64,
    /// Sender, receiver, message.
    network: Vec<(usize, usize, Shared)>,
    /// Every command that was accepted.
    commands: BTreeMap<Stamp, Override>,
}

impl Group {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let node = |n| Node {
            set: Set::default(),
            writer: format!("{n}"),
            clock: 100_000 + 3600 * (seed >> n & 3),
            side: false,
        };
        let nodes = (0..rng.usize(2..=5)).map(node).collect();
        Self { rng, nodes, time: 0, network: Vec::new(), commands: BTreeMap::new() }
    }

    fn now(&self, node: usize) -> Timestamp {
        at(self.nodes[node].clock + self.time)
    }

    fn issue(&mut self, n: usize, records: &[Override]) {
        let (now, node) = (self.now(n), &mut self.nodes[n]);
        let stamp = node.set.issue(&node.writer, records, now).unwrap().unwrap();
        self.commands.insert(stamp, records[records.len() - 1].clone());
    }

    fn step(&mut self, loses_stores: bool, drops_undos: bool) {
        let (n, other) = (self.rng.usize(..self.nodes.len()), self.rng.usize(..self.nodes.len()));
        let now = self.now(n);
        match self.rng.u8(..100) {
            0..25 => {
                let weight =
                    Action::Weight { weight: self.rng.choice([None, Some(0), Some(9)]).unwrap() };
                let action =
                    self.rng.choice([DRAIN, Action::Disable, Action::Enable, weight]).unwrap();
                let target = SERVERS[self.rng.usize(..SERVERS.len())][self.rng.usize(..2)];
                // It has expired at the end.
                let until = (action == DRAIN && self.rng.bool()).then(|| at(now.secs() + 20));
                self.issue(n, &[Override { at: now, until, ..record(action, target) }]);
            }
            25..55 => self.network.push((n, other, self.nodes[n].set.share(now))),
            55..85 if !self.network.is_empty() => {
                let index = self.rng.usize(..self.network.len());
                let (from, to, message) = if self.rng.u8(..5) == 0 {
                    self.network[index].clone()
                } else {
                    self.network.swap_remove(index)
                };
                if self.nodes[from].side == self.nodes[to].side {
                    let now = self.now(to);
                    self.nodes[to].set.merge(&message, now);
                }
            }
            85..90 => self.nodes[n].side ^= true,
            90..94 => {
                let stored = serde_json::to_vec(&self.nodes[n].set).unwrap();
                self.nodes[n].set = serde_json::from_slice(&stored).unwrap();
                self.nodes[n].writer = self.rng.u64(..).to_string();
            }
            94 if loses_stores => {
                (self.nodes[n].set, self.nodes[n].writer) =
                    (Set::default(), self.rng.u64(..).to_string());
            }
            95 if drops_undos => {
                let undo = |n| record(Action::Enable, &format!("203.0.113.{n}"));
                self.issue(n, &(0..=INERT).map(undo).collect::<Vec<_>>());
            }
            _ => self.time += self.rng.u64(..10),
        }
    }

    /// Heals the partition, and lets neighbours in a chain exchange until none has anything to send.
    fn settle(&mut self) -> bool {
        for _ in 0..4 * self.nodes.len() {
            let differ =
                |n: &usize| self.nodes[*n].set.fingerprint() != self.nodes[n + 1].set.fingerprint();
            let pairs: Vec<usize> = (0..self.nodes.len() - 1).filter(differ).collect();
            if pairs.is_empty() {
                return true;
            }
            for (from, to) in pairs.into_iter().flat_map(|n| [(n, n + 1), (n + 1, n)]) {
                let (message, now) = (self.nodes[from].set.share(self.now(from)), self.now(to));
                self.nodes[to].set.merge(&message, now);
            }
            self.time += 30;
        }
        false
    }
}

/// The state and the weight of each server.
fn effects(list: &[Override], now: Timestamp) -> Vec<[Option<String>; 2]> {
    let effect = |names: &[&str; 2]| {
        let effect =
            Effect::of(list.iter().filter(|it| names.contains(&&*it.target.to_string())), now);
        [effect.state, effect.weight].map(|it| it.as_ref().map(describe))
    };
    SERVERS.iter().map(effect).collect()
}

fn run(seed: u64, loses_stores: bool, drops_undos: bool) -> Group {
    let mut group = Group::new(seed);
    (0..STEPS).for_each(|_| group.step(loses_stores, drops_undos));
    assert!(group.settle(), "seed {seed}: the nodes keep exchanging");
    group.time += 30;
    let view = |n: usize| {
        let (set, now) = (&group.nodes[n].set, group.now(n));
        (set.commands(now), set.list(now).iter().map(describe).collect::<Vec<_>>())
    };
    for n in 1..group.nodes.len() {
        assert_eq!(view(n), view(0), "seed {seed}: node {n}");
    }
    group
}

#[test]
fn nodes_converge_on_the_latest_command_for_each_target() {
    for seed in 0..SEEDS {
        let group = run(seed, false, false);
        // The model keeps every command, and hides one only behind a later one for its target and property.
        let all: Vec<&Override> = group.commands.values().collect();
        let is_weight = |it: &Override| matches!(it.action, Action::Weight { .. });
        let hides = |later: &Override, it: &Override| {
            later.target == it.target
                && it.action != Action::Enable
                && is_weight(later) == is_weight(it)
        };
        let latest = all.iter().enumerate().filter(|(n, it)| {
            it.until.is_none() && !all[n + 1..].iter().any(|later| hides(later, it))
        });
        let expected: Vec<Override> = latest.map(|(_, it)| (*it).clone()).collect();
        let now = group.now(0);
        assert_eq!(
            effects(&group.nodes[0].set.list(now), now),
            effects(&expected, now),
            "seed {seed}"
        );
    }
}

#[test]
fn nodes_converge_although_stores_are_lost_and_old_records_dropped() {
    for seed in 0..SEEDS {
        let mut group = run(seed, true, seed % 3 == 0);
        // After the delayed messages have arrived, the next command wins on all nodes.
        let last = group.nodes.len() - 1;
        for (_, to, message) in std::mem::take(&mut group.network) {
            let now = group.now(to);
            group.nodes[to].set.merge(&message, now);
        }
        assert!(group.settle(), "seed {seed}");
        group.issue(last, &[record(Action::Disable, "app/1")]);
        assert!(group.settle(), "seed {seed}");
        let now = group.now(0);
        let state = effects(&group.nodes[0].set.list(now), now).remove(0);
        assert_eq!(state[0].as_deref(), Some("disable app/1"), "seed {seed}");
    }
}
