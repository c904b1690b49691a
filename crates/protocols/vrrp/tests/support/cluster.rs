//! Random clusters with random faults, and the invariants that must hold.
//!
//! A seed determines a cluster (versions, transports, authentication, priorities, groups, clocks) and a list of faults,
//! followed by a period without faults. The checks are:
//!
//! - always: Hold and Withdraw alternate, the kernel matches the engine, and there is no packet flood;
//! - after recovery: each virtual router has one master, the right one, and no state changes any more;
//! - finally: a planned stop, a handover or the end of a partition leaves no gap (except for exclusive addresses), and
//!   a dead master is replaced in time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use fastrand::Rng;
use vrrp::State::{Backup, Master};
use vrrp::{
    AntiReplay, Auth, Changes, Config, Event, Family, GroupConfig, HmacConfig, HmacKey, HmacMode,
    Input, Recorded, RouterConfig, Secret, State, Track, TrackKind, TrackerId, TrackerState,
    Version,
};

use super::capture::Capture;
use super::lan::{Death, Faults, Lan, secs};
use super::{address, router_at, script, unicast};

/// How a seed ended.
pub struct Outcome {
    pub failure: Option<String>,
    pub packets: u64,
    pub log: Vec<String>,
    pub capture: Option<Vec<u8>>,
}

/// Runs one seed. With `record`, log and capture are kept.
pub fn run(seed: u64, record: bool) -> Outcome {
    let mut scenario = Scenario::new(seed, record);
    let result = catch_unwind(AssertUnwindSafe(|| scenario.play()));
    let failure = match result {
        Ok(Ok(())) => None,
        Ok(Err(failure)) => Some(failure),
        Err(panic) => Some(format!(
            "panic: {}",
            panic
                .downcast_ref::<String>()
                .cloned()
                .or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
                .unwrap_or_default()
        )),
    };
    Outcome {
        failure,
        packets: scenario.lan.packets,
        log: scenario.lan.log.take().unwrap_or_default(),
        capture: scenario.lan.capture.take().map(Capture::finish),
    }
}

/// Runs one seed. Returns what each node decided, and its recording.
pub fn recordings(seed: u64) -> Vec<(Vec<Event>, Vec<Recorded>)> {
    let mut scenario = Scenario::new(seed, false);
    scenario.lan.record = true;
    let result = scenario.play();
    assert_eq!(result, Ok(()), "seed {seed}");
    let nodes = std::mem::take(&mut scenario.lan.nodes).into_iter();
    nodes.map(|node| (node.decided, node.recorded)).collect()
}

/// A cluster and what happens to it.
struct Scenario {
    rng: Rng,
    lan: Lan,
    names: Vec<String>,
    family: Family,
    version: Version,
    interval: Duration,
    grouped: bool,
    preempt: bool,
    owner: bool,
    /// The segment distance between consecutive routers.
    stride: usize,
    /// Whether the cluster tolerates clocks that are set back.
    clocks_may_jump: bool,
    /// Whether several inputs may change at once. False for the seeds that tests name, so that their events stay the
    /// same.
    has_batched_changes: bool,
    /// Nodes that are meant to be running.
    up: Vec<bool>,
}

impl Scenario {
    fn new(seed: u64, record: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let nodes = *[2, 2, 2, 3, 3, 4].get(rng.usize(0..6)).unwrap_or(&2);
        let count = rng.usize(1..=3);
        // Addresses are in the opposite order on every other segment.
        let segments = rng.usize(1..=3);
        let stride = rng.usize(1..=2);
        let family = if rng.u8(0..4) == 0 { Family::V6 } else { Family::V4 };
        let version = if family == Family::V6 || rng.bool() { Version::V3 } else { Version::V2 };
        let interval = match version {
            Version::V2 => Duration::from_secs(rng.u64(1..=2)),
            Version::V3 => {
                Duration::from_millis(*[10, 50, 100, 500, 1000].get(rng.usize(0..5)).unwrap_or(&10))
            }
        };
        let grouped = count > 1 && rng.u8(0..2) == 0;
        let owner = rng.u8(0..6) == 0;
        let preempt = owner || rng.u8(0..3) > 0;
        let is_unicast = rng.u8(0..3) == 0;
        let auth = random_auth(&mut rng, version, family, interval);
        let tracked = rng.u8(0..3);
        let equal = rng.u8(0..4) == 0;
        let delay = if preempt && rng.u8(0..4) == 0 { interval * 4 } else { Duration::ZERO };
        let lower_no_advert = rng.u8(0..4) == 0;
        let higher_advert = rng.u8(0..4) == 0;
        let down_adverts = if rng.u8(0..4) == 0 { rng.u8(2..=5) } else { 3 };
        let names: Vec<String> = (0..count).map(|n| format!("V{n}")).collect();
        let configs = (0..nodes)
            .map(|node| {
                let base = if equal { 100 } else { 250 - 40 * node as u8 };
                let priority = if owner && node == 0 { 255 } else { base };
                let routers = (0..count)
                    .map(|n| {
                        let segment = n * stride % segments;
                        let vrid = 51 + n as u8;
                        let mut config =
                            router_at(&names[n], node, segment, vrid, version, family, priority);
                        config.advert_interval = interval;
                        config.preempt = preempt;
                        config.preempt_delay = delay;
                        config.auth = auth.clone();
                        config.lower_prio_no_advert = lower_no_advert;
                        config.higher_prio_send_advert = higher_advert;
                        config.down_timer_adverts = down_adverts;
                        config.owner_ignore_adverts = owner && node == 0 && equal;
                        // In some clusters all routers are exclusive, in others only the first.
                        config.is_exclusive = seed % 8 == 6 || seed % 8 == 7 && n == 0;
                        if is_unicast {
                            unicast(&mut config, node, segment, nodes);
                        }
                        if tracked > 0 && n == 0 {
                            let weight = (tracked == 1).then_some(-60);
                            config.tracks = vec![script(1, weight), maintenance_file()];
                        }
                        config
                    })
                    .collect();
                let groups = if grouped {
                    vec![GroupConfig {
                        name: "G".into(),
                        members: names.clone(),
                        ..GroupConfig::default()
                    }]
                } else {
                    Vec::new()
                };
                Config { routers, groups, ..Config::default() }
            })
            .collect();
        let mut lan = Lan::new(configs, segments, rng.u64(..));
        for node in 0..nodes {
            let origin = Duration::from_secs(rng.u64(0..1_000_000));
            lan.set_clock(node, rng.i64(-2000..=2000), origin, small_error(&mut rng, interval));
        }
        lan.bfd.responds = rng.bool();
        lan.bfd.interval = interval / *[8, 20].get(rng.usize(0..2)).unwrap_or(&8);
        if record {
            lan.log = Some(vec![format!(
                "{nodes} nodes, {count} routers on {segments} segments, {family} {version:?} every \
                 {interval:?}, unicast {is_unicast}, grouped {grouped}, preempt {preempt}, owner \
                 {owner}, equal {equal}, tracked {tracked}, delay {delay:?}, auth {auth:?}"
            )]);
            lan.capture = Some(Capture::new());
        }
        let up = vec![false; nodes];
        // Monotonic stamps reject old adverts regardless of the clock, so clocks must not be set back.
        let clocks_may_jump =
            !matches!(&auth, Auth::Hmac(config) if config.anti_replay == AntiReplay::Monotonic);
        Self {
            rng,
            lan,
            names,
            family,
            version,
            interval,
            grouped,
            preempt,
            owner,
            stride,
            clocks_may_jump,
            has_batched_changes: matches!(seed % 10, 7 | 8),
            up,
        }
    }

    fn play(&mut self) -> Result<(), String> {
        for node in 0..self.up.len() {
            self.boot(node);
            if self.rng.bool() {
                let wait = self.random_time(2);
                self.lan.run(wait);
            }
        }
        for _ in 0..self.rng.usize(4..=16) {
            self.inject_fault();
            let wait = self.random_time(8);
            let packets = self.lan.packets;
            let start = self.lan.now;
            self.lan.run(wait);
            self.check_invariants()?;
            self.check_packet_rate(packets, secs(self.lan.now) - secs(start))?;
        }
        self.recover()?;
        self.final_failover()
    }

    /// A random time of up to `intervals` advert intervals.
    fn random_time(&mut self, intervals: u32) -> Duration {
        self.interval * intervals * self.rng.u32(1..=1000) / 1000
    }

    fn boot(&mut self, node: usize) {
        self.up[node] = true;
        self.lan.boot(node);
        self.lan.track(node, SCRIPT, TrackerState::Up);
    }

    /// The segment of a router.
    fn segment(&self, name: &str) -> usize {
        let index = self.names.iter().position(|other| other == name).unwrap_or(0);
        index * self.stride % self.lan.faults.len()
    }

    /// The longest time that a BACKUP waits for a master.
    fn down_time(&self) -> Duration {
        let adverts = self.lan.nodes[0].config.routers[0].down_timer_adverts;
        let skew = match self.version {
            Version::V2 => Duration::from_secs(1),
            Version::V3 => self.interval,
        };
        self.interval * u32::from(adverts) + skew
    }

    fn inject_fault(&mut self) {
        let node = self.rng.usize(0..self.up.len());
        let nodes = self.up.len();
        let segment = self.rng.usize(0..self.lan.faults.len());
        let name = self.names[self.rng.usize(0..self.names.len())].clone();
        match self.rng.u8(0..25) {
            0 => self.lan.faults[segment].loss = self.rng.u32(0..=400),
            1 => self.lan.faults[segment].duplicates = self.rng.u32(0..=300),
            2 => {
                self.lan.faults[segment].ordered = false;
                let max = self.interval.as_micros() as u64;
                self.lan.faults[segment].delay.1 =
                    Duration::from_micros(self.rng.u64(200..=max.max(201)));
            }
            3 => {
                self.lan.faults[segment].partition =
                    (0..nodes).map(|_| self.rng.u8(0..2)).collect();
            }
            4 => self.lan.faults[segment].drop_out[node] = self.rng.bool(),
            5 => self.lan.faults[segment] = Faults::none(nodes),
            6 => {
                let time = self.random_time(12);
                self.lan.pause(node, time);
            }
            7 if self.up[node] => {
                self.up[node] = false;
                self.lan.kill(node);
            }
            8 if self.up[node] && !self.lan.nodes[node].stopped => self.lan.crash_and_resume(node),
            9 | 10 if !self.up[node] => self.boot(node),
            11 if self.up[node] => self.lan.input(node, Input::Stop),
            12 if self.lan.nodes[node].stopped => self.boot(node),
            13 => self.lan.track(node, SCRIPT, TrackerState::Down),
            14 => self.lan.track(node, SCRIPT, TrackerState::Up),
            15 if self.up[node] && !self.lan.nodes[node].stopped => {
                let router = self.lan.id(node, &name);
                let input = if self.rng.bool() {
                    Input::Handover { router }
                } else {
                    Input::Reclaim { router }
                };
                self.lan.input(node, input);
            }
            16 if self.up[node] => self.reload(node),
            17 if self.up[node] && !self.lan.nodes[node].stopped => {
                let router = self.lan.id(node, &name);
                let back = self.rng.bool();
                let segment = self.segment(&name);
                let ours = Some(address(node, segment, self.family));
                let address = ours.filter(|_| back);
                self.lan.input(node, Input::SourceAddress { router, address });
            }
            18 => self.lan.faults[segment].drop_in[node] = self.rng.bool(),
            24 => self.lan.faults[segment].no_bfd = self.rng.bool(),
            19 | 20 if self.clocks_may_jump => self.set_clocks(node),
            21 if self.up[node] && !self.lan.nodes[node].stopped => {
                let death = if self.rng.bool() { Death::BeforeAll } else { Death::AfterAdverts };
                self.lan.die_at_next_step(node, death);
            }
            22 => {
                // A file that vanishes counts as 0.
                let value = if self.rng.bool() { self.rng.i64(-300..=100) } else { 0 };
                self.lan.track(node, FILE, TrackerState::Value(value));
            }
            23 if self.up[node] => {
                // A reload after a key file has vanished.
                let mut config = self.lan.nodes[node].config.clone();
                let router = self.rng.usize(0..config.routers.len());
                config.routers[router].broken = Some("no key".into());
                self.lan.input(node, Input::Reload(Box::new(config)));
            }
            _ if self.has_batched_changes && self.up[node] && !self.lan.nodes[node].stopped => {
                self.change_all_inputs(node);
            }
            _ => {}
        }
    }

    /// Changes the script, the file and all source addresses at once.
    fn change_all_inputs(&mut self, node: usize) {
        let script = if self.rng.bool() { TrackerState::Up } else { TrackerState::Down };
        let file = TrackerState::Value(if self.rng.bool() { self.rng.i64(-300..=100) } else { 0 });
        let trackers = [(TrackerId(SCRIPT), script), (TrackerId(FILE), file)];
        let mut changes = Changes { trackers: trackers.into(), ..Changes::default() };
        for name in &self.names {
            let source = match self.rng.u8(0..6) {
                0 => Ok(None),
                1 => Err("no socket".to_owned()),
                _ => Ok(Some(address(node, self.segment(name), self.family))),
            };
            changes.sources.insert(self.lan.id(node, name), source);
        }
        self.lan.nodes[node].trackers.extend(trackers);
        self.lan.input(node, Input::Changes(changes));
    }

    /// Sets one clock or all of them forward or back, by a small or large amount.
    fn set_clocks(&mut self, node: usize) {
        let interval = self.interval.as_millis() as i64;
        let max = *[interval, 20 * interval, 3_600_000].get(self.rng.usize(0..3)).unwrap_or(&0);
        let offset = self.rng.i64(-max..=max);
        let all = self.rng.bool();
        for other in 0..self.up.len() {
            if all || other == node {
                self.lan.set_wall(other, offset + small_error(&mut self.rng, self.interval));
            }
        }
    }

    /// Reloads with a new priority, an added address, a removed router, or no change.
    fn reload(&mut self, node: usize) {
        let mut config = self.lan.nodes[node].config.clone();
        for router in &mut config.routers {
            router.broken = None;
        }
        match self.rng.u8(0..4) {
            0 if !self.owner => {
                let priority = std::num::NonZeroU8::new(self.rng.u8(1..=254)).expect("not zero");
                for router in &mut config.routers {
                    router.priority = priority;
                }
            }
            1 => {
                let family = self.family;
                let last = config.routers.last_mut().expect("at least one");
                last.addresses.push(super::vip(200, family));
            }
            2 if config.routers.len() > 1 && !self.grouped => {
                let gone = config.routers.pop().expect("at least two");
                let whole = self.lan.nodes[node].config.clone();
                self.lan.input(node, Input::Reload(Box::new(config)));
                if self.lan.log.is_some() {
                    self.lan.note(node, &format!("lost {}", gone.name));
                }
                let wait = self.random_time(3);
                self.lan.run(wait);
                config = whole;
            }
            _ => {}
        }
        self.lan.input(node, Input::Reload(Box::new(config)));
    }

    fn check_invariants(&mut self) -> Result<(), String> {
        self.lan.check_held();
        self.lan.broken.clone().map_or(Ok(()), Err)
    }

    /// Checks that there is no flood: at most a few packets per interval, node, peer and router.
    fn check_packet_rate(&self, before: u64, time: f64) -> Result<(), String> {
        let nodes = self.up.len() as f64;
        let routers = self.names.len() as f64;
        let intervals = time / self.interval.as_secs_f64() + 2.0;
        let max = intervals * nodes * nodes * routers * 8.0 + 100.0;
        let sent = (self.lan.packets - before) as f64;
        if sent > max {
            return Err(format!("{sent} packets within {time} s, expected at most {max}"));
        }
        Ok(())
    }

    /// Clears all faults; the cluster must then converge.
    fn recover(&mut self) -> Result<(), String> {
        let nodes = self.up.len();
        for faults in &mut self.lan.faults {
            *faults = Faults::none(nodes);
        }
        for node in 0..nodes {
            self.lan.note(node, "recovers");
            self.lan.nodes[node].death = None;
            if !self.up[node] || self.lan.nodes[node].stopped {
                self.boot(node);
            }
            // Stops that are still under way.
            let longest = self.down_time() * 2;
            if self.lan.nodes[node].engine.is_some() && !self.running(node) {
                self.lan.run_until(longest, |lan| lan.nodes[node].stopped);
                self.boot(node);
            }
            let error = small_error(&mut self.rng, self.interval);
            self.lan.set_wall(node, error);
            self.lan.track(node, SCRIPT, TrackerState::Up);
            self.lan.track(node, FILE, TrackerState::Value(0));
            let mut config = self.lan.nodes[node].config.clone();
            if config.routers.iter().any(|router| router.broken.is_some()) {
                config.routers.iter_mut().for_each(|router| router.broken = None);
                self.lan.input(node, Input::Reload(Box::new(config)));
            }
            for name in &self.names.clone() {
                let address = Some(address(node, self.segment(name), self.family));
                let router = self.lan.id(node, name);
                self.lan.input(node, Input::SourceAddress { router, address });
            }
        }
        // Long enough for pauses and timers to end, groups to agree, and `preempt_delay` to pass.
        let rest = self.interval * 12 + self.down_time() * 8;
        self.lan.run(rest);
        self.check_invariants()?;
        self.check_masters()?;
        let events: usize = self.lan.nodes.iter().map(transitions).sum();
        let packets = self.lan.packets;
        let time = self.interval * 6;
        self.lan.run(time);
        self.check_invariants()?;
        self.check_masters()?;
        if events != self.lan.nodes.iter().map(transitions).sum::<usize>() {
            return Err("states still change after recovery".into());
        }
        let adverts = 7 * self.names.len() * (nodes - 1).max(1) + self.names.len();
        if (self.lan.packets - packets) as usize > adverts {
            return Err(format!(
                "more packets than one master sends: {} > {adverts}",
                self.lan.packets - packets
            ));
        }
        Ok(())
    }

    /// Whether a node's engine is neither stopping nor stopped.
    fn running(&self, node: usize) -> bool {
        let Some(engine) = &self.lan.nodes[node].engine else { return false };
        engine.routers().all(|id| engine.state(id) != Some(State::Init))
            && !engine
                .snapshot(vrrp::Now::default())
                .routers
                .iter()
                .any(|r| r.yielding_until.is_some())
    }

    fn check_masters(&self) -> Result<(), String> {
        for name in &self.names {
            let masters = self.lan.holders(name);
            let [master] = masters[..] else {
                return Err(format!("{name} has the masters {masters:?}"));
            };
            let view = |node: usize| {
                let engine =
                    self.lan.nodes[node].engine.as_ref().expect("all nodes run after recovery");
                engine.router(self.lan.id(node, name)).expect("configured")
            };
            let ours = view(master);
            for node in 0..self.up.len() {
                let other = view(node);
                let expected = if node == master { Master } else { Backup };
                if other.state != expected {
                    return Err(format!("{name} of node {node} is {}", other.state));
                }
                let preempts = (self.preempt || other.base_priority == 255) && !other.handed_over;
                // In a group all members must be able to preempt.
                let free = !self.grouped
                    || self.names.iter().all(|name| {
                        let engine = self.lan.nodes[node].engine.as_ref().expect("runs");
                        !engine.router(self.lan.id(node, name)).expect("configured").handed_over
                    });
                let dominates = self.names.iter().all(|name| {
                    let of = |node: usize| {
                        let engine = self.lan.nodes[node].engine.as_ref().expect("runs");
                        engine
                            .router(self.lan.id(node, name))
                            .expect("configured")
                            .effective_priority
                    };
                    of(node) > of(master)
                });
                let higher = if self.grouped {
                    dominates
                } else {
                    other.effective_priority > ours.effective_priority
                };
                if node != master && preempts && free && higher {
                    return Err(format!(
                        "{name}: node {node} ({}) should be master, not node {master} ({})",
                        other.effective_priority, ours.effective_priority
                    ));
                }
            }
        }
        if self.grouped {
            let first = self.lan.holders(&self.names[0]);
            if self.names.iter().any(|name| self.lan.holders(name) != first) {
                return Err("the group is split".into());
            }
        }
        Ok(())
    }

    /// Checks a planned stop, a handover, a partition or a node failure on a working LAN.
    fn final_failover(&mut self) -> Result<(), String> {
        let master = self.lan.holders(&self.names[0])[0];
        let routers: Vec<String> = if self.grouped {
            self.names.clone()
        } else {
            self.names.iter().filter(|name| self.lan.holders(name) == [master]).cloned().collect()
        };
        let configs = self.lan.nodes[master].config.routers.iter();
        let overlapping = configs.filter(|it| !it.is_exclusive && routers.contains(&it.name));
        let overlapping: Vec<String> = overlapping.map(|it| it.name.clone()).collect();
        match self.rng.u8(0..4) {
            0 => {
                self.lan.no_gap = overlapping;
                self.lan.input(master, Input::Stop);
                let longest = self.down_time();
                if !self.lan.run_until(longest, |lan| lan.nodes[master].stopped) {
                    return Err(format!("node {master} does not stop"));
                }
                let time = self.down_time() * 2;
                self.lan.run(time);
                self.lan.no_gap.clear();
                for name in &routers {
                    if self.lan.holders(name).len() != 1 {
                        return Err(format!(
                            "after a stop {:?} hold {name}",
                            self.lan.holders(name)
                        ));
                    }
                }
            }
            1 => {
                self.lan.no_gap = overlapping;
                let router = self.lan.id(master, &self.names[0]);
                self.lan.input(master, Input::Handover { router });
                let time = self.down_time();
                self.lan.run(time);
                let first = self.names[0].clone();
                if self.lan.holders(&first).contains(&master) {
                    return Err(format!("node {master} did not hand over"));
                }
                self.lan.input(master, Input::Reclaim { router });
                let time = self.down_time() * 3 + self.interval * 6;
                self.lan.run(time);
                self.lan.no_gap.clear();
                self.check_invariants()?;
                self.check_masters()?;
                let engine = self.lan.nodes[master].engine.as_ref().expect("it runs");
                if engine.router(router).expect("configured").handed_over {
                    return Err(format!("node {master} is still handed over after a reclaim"));
                }
            }
            2 => self.split_and_join(master)?,
            _ => {
                self.lan.kill(master);
                // All members of a group must notice it, each at its own time.
                let longest = self.down_time()
                    + self.interval
                    + self.interval / 20
                    + Duration::from_millis(1);
                let names = routers.clone();
                let found = self.lan.run_until(longest, |lan| {
                    names.iter().all(|name| !lan.holders(name).is_empty())
                });
                if !found {
                    return Err(format!("no node took over from node {master} within {longest:?}"));
                }
            }
        }
        self.check_invariants()
    }
}

impl Scenario {
    /// Isolates the master until another node takes over. When the partition ends, exactly one must yield, and the
    /// addresses must always have a holder.
    fn split_and_join(&mut self, master: usize) -> Result<(), String> {
        for faults in &mut self.lan.faults {
            faults.partition[master] = 1;
        }
        let time = self.down_time() * 2 + self.random_time(2);
        self.lan.run(time);
        self.lan.no_gap.clone_from(&self.names);
        for faults in &mut self.lan.faults {
            faults.partition[master] = 0;
        }
        let names = self.names.clone();
        let one = |lan: &Lan| names.iter().all(|name| lan.holders(name).len() == 1);
        let longest = self.interval * 8;
        if !self.lan.run_until(longest, one) {
            return Err(format!("two masters {longest:?} after the end of a partition"));
        }
        let time = self.down_time() * 3 + self.interval * 6;
        self.lan.run(time);
        self.lan.no_gap.clear();
        self.check_invariants()?;
        self.check_masters()
    }
}

/// The tracker id of the check script.
const SCRIPT: u32 = 1;
/// The tracker id of a file that contains 0 except during maintenance.
const FILE: u32 = 2;

fn maintenance_file() -> Track {
    Track {
        kind: TrackKind::File,
        name: "maintenance".into(),
        holds_init: false,
        ..script(FILE, Some(1))
    }
}

/// A random clock error in milliseconds, small enough to be tolerated.
fn small_error(rng: &mut Rng, interval: Duration) -> i64 {
    let max = interval.as_millis() as i64 / 4;
    rng.i64(-max..=max)
}

fn transitions(node: &super::lan::Node) -> usize {
    node.events
        .iter()
        .filter(|(_, event)| matches!(event.kind, vrrp::EventKind::Transition { .. }))
        .count()
}

fn random_auth(rng: &mut Rng, version: Version, family: Family, interval: Duration) -> Auth {
    match rng.u8(0..6) {
        0 if version == Version::V2 => Auth::Pass(Secret::new(*b"secret")),
        1 | 2 if version == Version::V2 && family == Family::V4 => {
            Auth::Ah(Secret::new(*b"secret12"))
        }
        3 | 4 => {
            let id = std::num::NonZeroU8::MIN;
            let secret = Secret::new(*b"0123456789abcdef0123456789abcdef");
            Auth::Hmac(HmacConfig {
                keys: vec![HmacKey { id, secret }],
                active_key: id,
                time_window: interval * 5,
                anti_replay: if rng.bool() { AntiReplay::Time } else { AntiReplay::Monotonic },
                mode: if rng.bool() { HmacMode::Enforce } else { HmacMode::Permissive },
            })
        }
        _ => Auth::None,
    }
}

/// The router configuration of a seed, for debugging a replay.
pub fn describe(config: &RouterConfig) -> String {
    format!("{config:#?}")
}
