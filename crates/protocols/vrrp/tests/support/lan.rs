//! Nodes, their clocks, and the segments between them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use fastrand::Rng;
use vrrp::{
    Announced, Config, Datagram, Engine, Event, EventKind, Input, InterfaceId, MasterPath, Notify,
    Output, Recorded, RouterId, SavedRouter, State, Time, TrackerId, TrackerState, Transmit,
};

use super::bfd::Bfd;
use super::capture::Capture;

/// The Unix time at which every simulation begins.
const EPOCH: Duration = Duration::from_secs(1_700_000_000);

/// What a segment does to packets.
#[derive(Clone, Debug)]
pub struct Faults {
    /// Lost packets per thousand.
    pub loss: u32,
    /// Duplicated packets per thousand.
    pub duplicates: u32,
    /// Minimum and maximum delay.
    pub delay: (Duration, Duration),
    /// Packets do not overtake each other, as in a switch.
    pub ordered: bool,
    /// The partition of each node. Packets pass only within a partition.
    pub partition: Vec<u8>,
    /// Nodes whose outgoing packets are dropped.
    pub drop_out: Vec<bool>,
    /// Nodes whose incoming packets are dropped.
    pub drop_in: Vec<bool>,
    /// A packet filter drops BFD.
    pub no_bfd: bool,
}

impl Faults {
    /// A segment that works.
    pub fn none(nodes: usize) -> Self {
        let delay = (Duration::from_micros(50), Duration::from_micros(150));
        let (partition, drop_out, drop_in) =
            (vec![0; nodes], vec![false; nodes], vec![false; nodes]);
        Self {
            loss: 0,
            duplicates: 0,
            delay,
            ordered: true,
            partition,
            drop_out,
            drop_in,
            no_bfd: false,
        }
    }
}

/// The content of a simulated packet.
#[derive(Clone, Debug)]
pub enum Payload {
    Advert(Transmit),
    /// A BFD packet to the node that monitors this path.
    Bfd(MasterPath),
    /// A BFD poll from that node to the master.
    BfdPoll(MasterPath),
}

/// A packet in flight.
#[derive(Debug)]
struct InFlight {
    at: Time,
    seq: u64,
    to: usize,
    segment: usize,
    payload: Payload,
}

impl PartialEq for InFlight {
    fn eq(&self, other: &Self) -> bool {
        self.seq == other.seq
    }
}
impl Eq for InFlight {}
impl PartialOrd for InFlight {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for InFlight {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.seq).cmp(&(other.at, other.seq))
    }
}

/// The point at which a daemon crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// Before it has carried out any of the engine's outputs, so its saved state is older.
    BeforeAll,
    /// After it has sent its adverts and saved its state, but before any change to the kernel.
    AfterAdverts,
}

/// A machine.
pub struct Node {
    pub engine: Option<Engine>,
    pub config: Config,
    /// Names of routers whose addresses are in its kernel.
    pub held: BTreeMap<String, bool>,
    pub stopped: bool,
    pub saved: Vec<SavedRouter>,
    /// The latest tracker states that the daemon's worker has found.
    pub trackers: BTreeMap<TrackerId, TrackerState>,
    /// The daemon dies at its next step.
    pub death: Option<Death>,
    pub events: Vec<(Time, Event)>,
    /// With [`Lan::record`]: the recorded inputs, and the events that followed.
    pub recorded: Vec<Recorded>,
    pub decided: Vec<Event>,
    pub notified: Vec<(Time, Notify)>,
    pub announced: Vec<(Time, Announced, u32)>,
    pub sent: u64,
    /// Parts per million that its clock runs fast.
    drift: i64,
    /// Its monotonic time at the start.
    origin: u64,
    /// The offset of its wall clock, in nanoseconds.
    wall: i64,
    pub paused_until: Option<Time>,
    inbox: VecDeque<(usize, Payload)>,
}

impl Node {
    fn local(&self, now: Time) -> Time {
        let scaled = i128::from(now.0) * i128::from(1_000_000 + self.drift) / 1_000_000;
        Time(self.origin + scaled as u64)
    }

    fn global(&self, local: Time) -> Time {
        let since = i128::from(local.0.saturating_sub(self.origin));
        let rate = i128::from(1_000_000 + self.drift);
        Time(((since * 1_000_000 + rate - 1) / rate) as u64)
    }

    fn now(&self, now: Time) -> vrrp::Now {
        let unix = EPOCH.as_nanos() as i64 + now.0 as i64 + self.wall;
        vrrp::Now::new(self.local(now), Duration::from_nanos(unix as u64))
    }
}

/// The simulated network with all its nodes.
pub struct Lan {
    pub now: Time,
    pub nodes: Vec<Node>,
    pub faults: Vec<Faults>,
    pub rng: Rng,
    pub rng_of_bfd: Rng,
    pub bfd: Bfd,
    /// The violated invariant, if any.
    pub broken: Option<String>,
    /// Packets sent.
    pub packets: u64,
    /// A log of all events, if enabled.
    pub log: Option<Vec<String>>,
    pub capture: Option<Capture>,
    /// Nodes record their inputs, from their next start on.
    pub record: bool,
    /// Routers whose addresses must be held by some node at all times.
    pub no_gap: Vec<String>,
    flights: BinaryHeap<Reverse<InFlight>>,
    seq: u64,
    /// When the last packet from one node arrives at another.
    last_arrival: BTreeMap<(usize, usize, usize), Time>,
    /// A resume may repeat Hold or Withdraw.
    resuming: bool,
}

impl Lan {
    /// Nodes that are not running yet.
    pub fn new(configs: Vec<Config>, segments: usize, seed: u64) -> Self {
        let count = configs.len();
        let nodes = configs
            .into_iter()
            .map(|config| Node {
                engine: None,
                config,
                held: BTreeMap::new(),
                stopped: false,
                saved: Vec::new(),
                trackers: BTreeMap::new(),
                death: None,
                events: Vec::new(),
                recorded: Vec::new(),
                decided: Vec::new(),
                notified: Vec::new(),
                announced: Vec::new(),
                sent: 0,
                drift: 0,
                origin: 0,
                wall: 0,
                paused_until: None,
                inbox: VecDeque::new(),
            })
            .collect();
        Self {
            now: Time::ZERO,
            nodes,
            faults: vec![Faults::none(count); segments],
            rng: Rng::with_seed(seed),
            rng_of_bfd: Rng::with_seed(!seed),
            bfd: Bfd::default(),
            broken: None,
            packets: 0,
            log: None,
            capture: None,
            record: false,
            no_gap: Vec::new(),
            flights: BinaryHeap::new(),
            seq: 0,
            last_arrival: BTreeMap::new(),
            resuming: false,
        }
    }

    /// Sets a node's clock: parts per million it runs fast, where it starts, wall clock error.
    pub fn set_clock(&mut self, node: usize, drift: i64, origin: Duration, wall_millis: i64) {
        let node = &mut self.nodes[node];
        node.drift = drift;
        node.origin = origin.as_nanos() as u64;
        node.wall = wall_millis * 1_000_000;
    }

    /// Sets the offset of a node's wall clock.
    pub fn set_wall(&mut self, node: usize, millis: i64) {
        self.note(node, &format!("has a clock that is {millis} ms ahead"));
        self.nodes[node].wall = millis * 1_000_000;
    }

    /// Boots a node: no address is in its kernel.
    pub fn boot(&mut self, node: usize) {
        self.note(node, "boots");
        self.nodes[node].held.clear();
        self.start(node);
    }

    /// Starts the daemon of a node.
    pub fn start(&mut self, node: usize) {
        let now = self.now;
        self.bfd.forget(node);
        let machine = &mut self.nodes[node];
        machine.stopped = false;
        machine.paused_until = None;
        machine.death = None;
        machine.inbox.clear();
        let mut engine = Engine::new(machine.config.clone(), machine.now(now));
        if self.record {
            engine.record();
        }
        machine.engine = Some(engine);
        self.input(node, Input::Start);
    }

    /// Powers a node off, which removes its addresses.
    pub fn kill(&mut self, node: usize) {
        self.note(node, "dies");
        self.bfd.forget(node);
        let machine = &mut self.nodes[node];
        machine.engine = None;
        machine.held.clear();
        machine.inbox.clear();
        machine.paused_until = None;
    }

    /// Crashes the daemon and resumes it immediately from its saved state.
    pub fn crash_and_resume(&mut self, node: usize) {
        self.save_state(node);
        self.resume(node);
    }

    /// Makes the daemon crash at its next output, and restart at once.
    pub fn die_at_next_step(&mut self, node: usize, death: Death) {
        self.save_state(node);
        self.nodes[node].death = Some(death);
    }

    /// Saves the state that survives a crash.
    fn save_state(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let Some(engine) = &machine.engine else { return };
        let saved: Vec<SavedRouter> = engine.routers().filter_map(|id| engine.save(id)).collect();
        let json = serde_json::to_string(&saved).expect("saved state has a JSON form");
        machine.saved = serde_json::from_str(&json).expect("saved state can be read back");
    }

    /// Carries out a scheduled crash. Returns whether the daemon crashed.
    fn dies(&mut self, node: usize) -> bool {
        let machine = &mut self.nodes[node];
        let (Some(death), Some(engine)) = (machine.death, &mut machine.engine) else {
            return false;
        };
        let outputs: Vec<Output> = std::iter::from_fn(|| engine.poll_output()).collect();
        if outputs.is_empty() {
            return false;
        }
        machine.death = None;
        if death == Death::AfterAdverts {
            self.save_state(node);
            for output in outputs {
                if let Output::Transmit(packet) = output {
                    self.transmit(node, packet);
                }
            }
        }
        self.resume(node);
        true
    }

    /// Starts a new daemon from the saved state.
    fn resume(&mut self, node: usize) {
        self.note(node, "crashes and resumes");
        self.bfd.forget(node);
        let now = self.now;
        let machine = &mut self.nodes[node];
        if machine.engine.is_none() {
            return;
        }
        let config = machine.config.clone();
        // The crash may have interrupted a reload. A real daemon resumes with the previous file, and removes these when
        // it reloads again.
        machine.held.retain(|name, _| config.routers.iter().any(|router| router.name == *name));
        let mut engine = Engine::resume(config, &machine.saved, machine.now(now));
        if self.record {
            engine.record();
        }
        machine.engine = Some(engine);
        let died_while_resuming = std::mem::replace(&mut self.resuming, true);
        self.drain(node);
        self.resuming = died_while_resuming;
        let engine = self.nodes[node].engine.as_ref();
        // A configuration that keeps it in FAULT may have been loaded since.
        let broken = self.nodes[node].config.routers.iter().any(|router| router.broken.is_some());
        // A MASTER with `nopreempt` that was paused before it died has a successor.
        let mut fresh = self.nodes[node].events.iter().rev().take_while(|(at, _)| *at == now);
        let late = fresh.any(|(_, event)| matches!(event.kind, EventKind::LateMaster { .. }));
        for saved in self.nodes[node].saved.iter().filter(|_| !broken) {
            let of = |id: &RouterId| {
                engine.and_then(|engine| engine.save(*id)).is_some_and(|now| now.key == saved.key)
            };
            let id = engine.and_then(|engine| engine.routers().find(of));
            let state = id.and_then(|id| engine?.state(id));
            let expected = saved.state;
            let is_unchanged = state.is_none_or(|state| state == expected); // or was removed since
            let has_yielded = late && state == Some(State::Backup);
            if matches!(expected, State::Backup | State::Master) && !is_unchanged && !has_yielded {
                self.broken = Some(format!("node {node} was {expected}, resumes as {state:?}"));
            }
        }
        // The interrupted resume checks the state too, and only then reports the trackers.
        if died_while_resuming {
            return;
        }
        // The new worker checks all trackers again.
        for (id, state) in self.nodes[node].trackers.clone() {
            self.input(node, Input::Tracker { id, state });
        }
    }

    /// Reports a tracker state from a node's worker.
    pub fn track(&mut self, node: usize, id: u32, state: TrackerState) {
        self.nodes[node].trackers.insert(TrackerId(id), state);
        self.input(node, Input::Tracker { id: TrackerId(id), state });
    }

    /// Suspends a node; its packets are queued.
    pub fn pause(&mut self, node: usize, duration: Duration) {
        self.note(node, &format!("is paused for {duration:?}"));
        self.nodes[node].paused_until = Some(self.now + duration);
    }

    /// Feeds an input.
    pub fn input(&mut self, node: usize, input: Input<'_>) {
        if !matches!(input, Input::Packet { .. } | Input::Tracker { .. }) {
            self.note(node, &format!("{input:?}").chars().take(60).collect::<String>());
        }
        let now = self.now;
        let machine = &mut self.nodes[node];
        let at = machine.now(now);
        if let Input::Reload(config) = &input {
            machine.config = (**config).clone();
        }
        let Some(engine) = &mut machine.engine else { return };
        engine.handle(input, at);
        self.drain(node);
    }

    /// Number of a router of a node.
    pub fn id(&self, node: usize, name: &str) -> RouterId {
        let engine = self.nodes[node].engine.as_ref().expect("the node runs");
        engine.find(name).expect("the router is configured")
    }

    /// State of a router of a node; INIT if the node does not run.
    pub fn state(&self, node: usize, name: &str) -> State {
        let Some(engine) = &self.nodes[node].engine else { return State::Init };
        engine.find(name).and_then(|id| engine.state(id)).unwrap_or_default()
    }

    /// Nodes that have this router's addresses.
    pub fn holders(&self, name: &str) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|&node| self.nodes[node].held.get(name) == Some(&true))
            .collect()
    }

    /// Runs for a while.
    pub fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `done` is true. Returns false if `limit` passes first.
    pub fn run_until(&mut self, limit: Duration, mut done: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + limit;
        while !done(self) {
            if !self.step(end) {
                self.now = end;
                return done(self);
            }
        }
        true
    }

    /// Processes the next event, if it is due before `end`.
    fn step(&mut self, end: Time) -> bool {
        if self.broken.is_some() {
            return false;
        }
        let flight = self.flights.peek().map(|flight| flight.0.at);
        let timer = (0..self.nodes.len()).filter_map(|n| Some((self.due(n)?, n))).min();
        if let Some(at) = self.bfd.next()
            && at <= end
            && flight.is_none_or(|flight| at <= flight)
            && timer.is_none_or(|(due, _)| at <= due)
        {
            self.now = self.now.max(at);
            self.send_bfd();
            return true;
        }
        match (flight, timer) {
            // Packets go first, as the engine requires of its caller.
            (Some(at), timer) if at <= end && timer.is_none_or(|(due, _)| at <= due) => {
                let Some(Reverse(flight)) = self.flights.pop() else { return false };
                self.now = self.now.max(at);
                self.arrive(flight);
            }
            (_, Some((due, node))) if due <= end => {
                self.now = self.now.max(due);
                self.wake(node);
            }
            _ => return false,
        }
        self.check_gap();
        true
    }

    /// When a node has something to do.
    fn due(&self, node: usize) -> Option<Time> {
        let machine = &self.nodes[node];
        let timer = machine.engine.as_ref()?.poll_timeout().map(|at| machine.global(at));
        let timer = [timer, self.bfd.expires(node)].into_iter().flatten().min();
        match machine.paused_until {
            Some(until) if machine.inbox.is_empty() => timer.map(|at| at.max(until)),
            Some(until) => Some(until),
            None => timer,
        }
    }

    fn wake(&mut self, node: usize) {
        if self.nodes[node].paused_until.is_some_and(|until| until <= self.now) {
            self.nodes[node].paused_until = None;
            while let Some((segment, payload)) = self.nodes[node].inbox.pop_front() {
                self.deliver(node, segment, &payload);
            }
        }
        self.expire_bfd(node);
        let now = self.now;
        let machine = &mut self.nodes[node];
        let at = machine.now(now);
        if let Some(engine) = &mut machine.engine {
            engine.handle_timeout(at);
        }
        self.drain(node);
    }

    fn arrive(&mut self, flight: InFlight) {
        let InFlight { to, segment, payload, .. } = flight;
        if let Payload::Bfd(path) = payload {
            self.bfd.stamp(to, path, self.now);
        }
        match self.nodes[to].paused_until {
            Some(until) if until > self.now => {
                // The socket buffer is limited.
                if self.nodes[to].inbox.len() < 64 {
                    self.nodes[to].inbox.push_back((segment, payload));
                }
            }
            _ => self.deliver(to, segment, &payload),
        }
    }

    fn deliver(&mut self, to: usize, segment: usize, payload: &Payload) {
        let packet = match payload {
            Payload::Advert(packet) => packet,
            Payload::Bfd(path) => return self.receive_bfd(to, *path),
            Payload::BfdPoll(path) => return self.respond_to_bfd_poll(*path),
        };
        let datagram = match (packet.src, packet.dst) {
            (IpAddr::V6(src), IpAddr::V6(dst)) => {
                Datagram::V6 { src, dst, hop_limit: packet.ttl, payload: &packet.bytes }
            }
            _ => Datagram::V4 { bytes: &packet.bytes },
        };
        let interface = InterfaceId(segment as u32 + 1);
        self.input(to, Input::Packet { interface, datagram });
    }

    /// Carries out the outputs of a node's engine.
    fn drain(&mut self, node: usize) {
        if self.dies(node) {
            return;
        }
        let now = self.now;
        let mut known = Vec::new();
        loop {
            let machine = &mut self.nodes[node];
            let Some(engine) = &mut machine.engine else { return };
            let Some(output) = engine.poll_output() else {
                machine.recorded.extend(std::iter::from_fn(|| engine.poll_record()));
                break;
            };
            match output {
                Output::Transmit(packet) => {
                    machine.sent += 1;
                    self.transmit(node, packet);
                }
                Output::Hold { router } => self.hold(node, router, true),
                Output::Withdraw { router } => self.hold(node, router, false),
                Output::Announce { router, what, repeat } => {
                    if what == Announced::New && !engine.holds(router) {
                        self.broken = Some(format!("node {node} announces what it does not hold"));
                    }
                    machine.announced.push((now, what, repeat));
                }
                Output::Notify(notify) => machine.notified.push((now, notify)),
                Output::Event(event) => {
                    if let Some(log) = &mut self.log {
                        let cause =
                            event.cause().map_or(String::new(), |cause| format!(" [{cause}]"));
                        log.push(format!("{:>12.6} node {node} {event}{cause}", secs(now)));
                    }
                    if let EventKind::Changed { old_name: Some(old) } = &event.kind
                        && let Some(held) = machine.held.remove(old)
                    {
                        machine.held.insert(event.name.clone(), held);
                    }
                    // A resumed engine makes its first decisions before its recording starts.
                    if self.record && !self.resuming {
                        machine.decided.push(event.clone());
                    }
                    machine.events.push((now, event));
                }
                Output::Watch { router, path } => {
                    known.extend(self.bfd.request_watch((node, router), path, now));
                }
                Output::Removed { .. } => {}
                Output::Stopped => machine.stopped = true,
            }
        }
        for (path, state) in known {
            self.input(node, Input::Path { path, state });
        }
    }

    fn hold(&mut self, node: usize, router: RouterId, hold: bool) {
        let machine = &mut self.nodes[node];
        let config = machine.engine.as_ref().and_then(|engine| engine.config(router));
        // A removed router withdraws before it is gone from the configuration, but outputs are
        // read afterwards.
        let Some(name) = config.map(|config| config.name.clone()) else {
            let removed: Vec<String> = machine
                .held
                .keys()
                .filter(|name| !machine.config.routers.iter().any(|router| router.name == **name))
                .cloned()
                .collect();
            for name in removed {
                machine.held.remove(&name);
            }
            return;
        };
        let before = machine.held.insert(name.clone(), hold).unwrap_or(false);
        if before == hold && !self.resuming {
            self.broken = Some(format!("node {node} {name}: Hold and Withdraw do not alternate"));
        }
        if let Some(log) = &mut self.log {
            let what = if hold { "holds" } else { "withdraws" };
            log.push(format!("{:>12.6} node {node} {what} {name}", secs(self.now)));
        }
    }

    fn transmit(&mut self, from: usize, packet: Transmit) {
        self.packets += 1;
        let segment = packet.interface.map_or(0, |interface| interface.0 as usize - 1);
        if let Some(capture) = &mut self.capture {
            capture.packet(self.now, from, &packet);
        }
        for to in 0..self.nodes.len() {
            if to == from || !self.reaches(segment, from, to, packet.dst) {
                continue;
            }
            self.enqueue(segment, from, to, &Payload::Advert(packet.clone()));
        }
    }

    /// Queues a packet for delivery, subject to the faults of the segment.
    pub fn enqueue(&mut self, segment: usize, from: usize, to: usize, payload: &Payload) {
        let rng = match payload {
            Payload::Advert(_) => &mut self.rng,
            Payload::Bfd(_) | Payload::BfdPoll(_) => &mut self.rng_of_bfd,
        };
        let faults = &self.faults[segment];
        let copies = 1 + u32::from(rng.u32(0..1000) < faults.duplicates);
        for _ in 0..copies {
            if rng.u32(0..1000) < faults.loss {
                continue;
            }
            let (min, max) = faults.delay;
            let delay = rng.u64(min.as_nanos() as u64..=max.as_nanos() as u64);
            self.seq += 1;
            let mut at = self.now + Duration::from_nanos(delay);
            let last = self.last_arrival.entry((segment, from, to)).or_default();
            if faults.ordered {
                at = at.max(*last);
            }
            *last = at;
            let flight = InFlight { at, seq: self.seq, to, segment, payload: payload.clone() };
            self.flights.push(Reverse(flight));
        }
    }

    pub fn reaches(&self, segment: usize, from: usize, to: usize, dst: IpAddr) -> bool {
        let faults = &self.faults[segment];
        let addressed =
            dst.is_multicast() || dst == super::address(to, segment, vrrp::Family::of(&dst));
        let passes = !faults.drop_out[from] && !faults.drop_in[to];
        addressed && passes && faults.partition[from] == faults.partition[to]
    }

    fn check_gap(&mut self) {
        for n in 0..self.no_gap.len() {
            if self.holders(&self.no_gap[n]).is_empty() {
                self.broken =
                    Some(format!("no node holds {} at {:.6}", self.no_gap[n], secs(self.now)));
            }
        }
    }

    /// Checks that each node's kernel holds exactly the addresses that its engine expects.
    pub fn check_held(&mut self) {
        for (n, machine) in self.nodes.iter().enumerate() {
            let Some(engine) = &machine.engine else { continue };
            for id in engine.routers() {
                let name = &engine.config(id).expect("listed").name;
                let held = machine.held.get(name).copied().unwrap_or(false);
                if held != engine.holds(id) {
                    self.broken =
                        Some(format!("node {n} {name}: addresses left behind or missing"));
                }
            }
            for name in machine.held.iter().filter(|held| *held.1).map(|held| held.0) {
                if engine.find(name).is_none() {
                    self.broken = Some(format!("node {n} {name}: addresses left behind"));
                }
            }
        }
    }

    pub fn note(&mut self, node: usize, what: &str) {
        if let Some(log) = &mut self.log {
            log.push(format!("{:>12.6} node {node} --- {what}", secs(self.now)));
        }
    }
}

pub fn secs(time: Time) -> f64 {
    time.0 as f64 / 1e9
}
