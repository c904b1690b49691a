//! Two nodes on a simulated network, under many schedules: sessions come up, only packet loss takes them down, and
//! failures are detected in time.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU8;
use std::time::Duration;

use bfd::{
    Arrival, Cause, Change, Hops, Interval, Key, LENGTH, Output, Packet, Saved, SessionId,
    Sessions, Settings, State,
};
use vrrp::{InterfaceId, Time};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const LINK: InterfaceId = InterfaceId(7);

/// The conditions of the network in one direction.
#[derive(Clone, Copy)]
struct Conditions {
    loss: f64,
    duplicates: f64,
    /// The maximum delay. If it exceeds the interval, packets are reordered.
    delay: Duration,
}

const LOSSLESS: Conditions =
    Conditions { loss: 0.0, duplicates: 0.0, delay: Duration::from_micros(40) };
const CUT: Conditions = Conditions { loss: 1.0, ..LOSSLESS };

struct Node {
    sessions: Sessions,
    session: Option<SessionId>,
    changes: Vec<(Time, Change)>,
}

struct Simulation {
    now: Time,
    nodes: [Node; 2],
    /// The conditions for each node's outgoing packets.
    conditions: [Conditions; 2],
    in_flight: BTreeMap<(Time, u64), (usize, [u8; LENGTH])>,
    random: fastrand::Rng,
    count: u64,
    /// Packets that each node has sent.
    sent: [u32; 2],
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let node =
            |seed| Node { sessions: Sessions::new(seed), session: None, changes: Vec::new() };
        Self {
            now: Time::from_millis(1000),
            nodes: [node(seed), node(!seed)],
            conditions: [LOSSLESS; 2],
            in_flight: BTreeMap::new(),
            random: fastrand::Rng::with_seed(seed),
            count: 0,
            sent: [0; 2],
        }
    }

    fn start(&mut self, node: usize, settings: Settings) {
        let id = self.nodes[node].sessions.add(key(node), settings, self.now);
        self.nodes[node].session = Some(id);
        self.drain_outputs(node);
    }

    /// Restarts a node's process, with or without its saved state.
    fn restart(&mut self, node: usize, saved: Option<Saved>, settings: Settings) {
        let sessions = Sessions::new(self.random.u64(..));
        self.nodes[node] = Node { sessions, session: None, changes: Vec::new() };
        if let Some(saved) = saved {
            self.nodes[node].sessions.resume(&saved, settings, self.now);
        }
        self.start(node, settings);
    }

    fn change(&mut self, node: usize, settings: Settings) {
        let id = self.id(node);
        self.nodes[node].sessions.change(id, settings, self.now);
        self.drain_outputs(node);
    }

    fn id(&self, node: usize) -> SessionId {
        self.nodes[node].session.expect("a session")
    }

    fn session(&self, node: usize) -> &bfd::Session {
        self.nodes[node].sessions.session(self.id(node)).expect("a session")
    }

    fn up(&self) -> bool {
        (0..2).all(|node| self.session(node).state() == State::Up)
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let packet = self.in_flight.keys().next().map(|(at, _)| *at);
            let timers = self.nodes.iter().map(|node| node.sessions.poll_timeout());
            let next = timers.chain([packet]).flatten().min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            while let Some(entry) = self.in_flight.first_entry().filter(|it| it.key().0 <= self.now)
            {
                let (node, payload) = entry.remove();
                let (from, to) = (address(1 - node), address(node));
                let arrival = Arrival {
                    hops: Hops::Single,
                    interface: LINK,
                    from,
                    to,
                    ttl: 255,
                    at: self.now,
                    payload: &payload,
                };
                let _ = self.nodes[node].sessions.handle(&arrival, self.now);
                self.drain_outputs(node);
            }
            for node in 0..2 {
                self.nodes[node].sessions.handle_timeout(self.now);
                self.drain_outputs(node);
            }
        }
        self.now = end;
    }

    fn drain_outputs(&mut self, node: usize) {
        while let Some(output) = self.nodes[node].sessions.poll_output() {
            match output {
                Output::Transmit(packet) => self.send(node, packet.payload),
                Output::Change(change) => self.nodes[node].changes.push((self.now, change)),
                Output::SessionRequest(_) => {}
            }
        }
    }

    fn send(&mut self, node: usize, payload: [u8; LENGTH]) {
        self.sent[node] += 1;
        let Conditions { loss, duplicates, delay } = self.conditions[node];
        let copies = if self.random.f64() < duplicates { 2 } else { 1 };
        for _ in 0..copies {
            if self.random.f64() < loss {
                continue;
            }
            self.count += 1;
            let fixed = delay == LOSSLESS.delay;
            let delay = if fixed { delay } else { delay.mul_f64(self.random.f64()) };
            self.in_flight.insert((self.now + delay, self.count), (1 - node, payload));
        }
    }
}

fn address(node: usize) -> IpAddr {
    Ipv4Addr::new(198, 51, 100, 1 + node as u8).into()
}

fn key(node: usize) -> Key {
    let (local, remote) = (address(node), address(1 - node));
    Key { hops: Hops::Single, interface: Some(LINK), local, remote }
}

fn settings(random: &mut fastrand::Rng) -> Settings {
    let mut interval =
        || Interval::from_millis([1, 3, 10, 50, 100, 300, 1000, 2000][random.usize(..8)]);
    let (min_tx, min_rx) = (interval(), interval());
    let idle_tx = Interval::from_millis(random.u32(1000..3000));
    let multiplier = NonZeroU8::new(random.u8(1..6)).expect("not zero");
    Settings { min_tx, min_rx, idle_tx, ..Settings::on_link(min_tx, multiplier) }
}

fn fast(multiplier: u8) -> Settings {
    Settings::on_link(Interval::from_millis(10), NonZeroU8::new(multiplier).expect("not zero"))
}

#[test]
fn sessions_stay_up_through_setting_changes() {
    for seed in 0..80 {
        let mut sim = Simulation::new(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let passive = random.usize(..3);
        for node in [seed as usize % 2, 1 - seed as usize % 2] {
            let settings = settings(&mut random);
            sim.start(node, Settings { passive: passive == node, ..settings });
            sim.run(random.u32(..3000) * MS);
        }
        sim.run(3 * SECOND);
        assert!(sim.up(), "seed {seed}");
        for _ in 0..8 {
            let node = random.usize(..2);
            sim.change(node, settings(&mut random));
            // Another change may come before the neighbour has confirmed the first.
            sim.run([MS / 50, 20 * MS, 4 * SECOND][random.usize(..3)]);
        }
        sim.run(5 * SECOND);
        for node in 0..2 {
            let changes = &sim.nodes[node].changes;
            assert!(changes.iter().all(|(_, it)| it.from != State::Up), "seed {seed}: {changes:?}");
            // Both sides agree on the negotiated values.
            let (session, other) = (sim.session(node), sim.session(1 - node));
            let multiplier = u32::from(other.settings().multiplier.get());
            let interval = other.interval().expect("packets");
            assert_eq!(session.detection_time(), Some(interval * multiplier), "seed {seed}");
        }
    }
}

#[test]
fn path_failure_is_detected_within_the_detection_time() {
    for seed in 0..100 {
        let mut sim = Simulation::new(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let multiplier = random.u8(2..6);
        for node in 0..2 {
            sim.start(node, fast(multiplier));
        }
        sim.run(SECOND + random.u32(..20_000) * MS / 1000);
        assert!(sim.up(), "seed {seed}");
        let cut = sim.now;
        // In one direction or in both.
        sim.conditions[0] = CUT;
        if seed % 2 == 0 {
            sim.conditions[1] = CUT;
        }
        sim.run(SECOND);
        let (at, change) = sim.nodes[1].changes.last().expect("a change");
        assert!(matches!(change.cause, Cause::Expired(_)), "seed {seed}: {change:?}");
        let took = at.since(cut);
        let detection = u32::from(multiplier) * 10 * MS;
        assert!(took <= detection + LOSSLESS.delay, "seed {seed}: {took:?}");
        assert!(took >= detection - 10 * MS, "seed {seed}: {took:?}");
        assert!(sim.session(0).state() != State::Up, "seed {seed}: the other side goes down too");
        sim.conditions = [LOSSLESS; 2];
        sim.run(3 * SECOND);
        assert!(sim.up(), "seed {seed}: up again");
    }
}

#[test]
fn detection_time_is_raised_only_while_busy() {
    let mut sim = Simulation::new(1);
    (0..2).for_each(|node| sim.start(node, fast(5)));
    sim.run(SECOND);
    let set_busy = |sim: &mut Simulation, is_busy| {
        sim.nodes[0].sessions.set_busy(is_busy, sim.now);
        sim.drain_outputs(0);
    };
    set_busy(&mut sim, true);
    let paused = std::mem::replace(&mut sim.nodes[0].sessions, Sessions::new(2));
    sim.run(SECOND);
    sim.nodes[0].sessions = paused;
    set_busy(&mut sim, false);
    sim.run(SECOND);
    assert_eq!(sim.session(1).detection_time(), Some(50 * MS));
    // The busy state is never cleared, as after an upgrade that does not happen.
    set_busy(&mut sim, true);
    sim.run(31 * SECOND);
    assert_eq!(sim.session(1).detection_time(), Some(50 * MS));
    assert!((0..2).all(|node| sim.session(node).counters().failures == 0));
}

#[test]
fn busy_successor_raises_the_multiplier_in_its_first_packet() {
    let mut sim = Simulation::new(1);
    (0..2).for_each(|node| sim.start(node, fast(5)));
    sim.run(SECOND);
    let mut successor = Sessions::new(2);
    successor.set_busy(true, sim.now);
    successor.resume(&sim.session(0).save(), fast(5), sim.now);
    sim.nodes[0].sessions = successor;
    sim.drain_outputs(0);
    let paused = std::mem::replace(&mut sim.nodes[0].sessions, Sessions::new(3));
    sim.run(SECOND);
    sim.nodes[0].sessions = paused;
    sim.nodes[0].sessions.set_busy(false, sim.now);
    sim.drain_outputs(0);
    sim.run(SECOND);
    assert_eq!(sim.session(1).detection_time(), Some(50 * MS));
    assert!((0..2).all(|node| sim.session(node).counters().failures == 0));
}

#[test]
fn repeatedly_busy_node_detects_a_dead_neighbour() {
    let mut sim = Simulation::new(1);
    (0..2).for_each(|node| sim.start(node, fast(5)));
    sim.run(SECOND);
    sim.conditions = [CUT; 2];
    for is_busy in [true, false].repeat(10) {
        sim.nodes[0].sessions.set_busy(is_busy, sim.now);
        sim.run(10 * MS);
    }
    assert_eq!(sim.session(0).counters().failures, 1);
}

/// Settings with which node 1 monitors node 0.
fn sparing(node: usize) -> Settings {
    let interval = Interval::from_millis(125);
    let min_rx = [Interval::from_millis(10_000), interval][node];
    let multiplier = NonZeroU8::new(3).expect("not zero");
    Settings { min_rx, sparing: true, ..Settings::on_link(interval, multiplier) }
}

#[test]
fn sparing_session_polls_for_a_missing_packet_before_it_expires() {
    for seed in 0..100 {
        let mut sim = Simulation::new(seed);
        (0..2).for_each(|node| sim.start(node, sparing(node)));
        sim.run(3 * SECOND);
        assert!(sim.up(), "seed {seed}");
        assert!(sim.session(1).may_read_late() && !sim.session(0).may_read_late());
        // One packet in ten is lost, including polls and their responses.
        sim.conditions = [Conditions { loss: 0.1, ..LOSSLESS }; 2];
        (sim.sent, sim.nodes[1].changes) = ([0; 2], Vec::new());
        sim.run(20 * SECOND);
        let lost = sim.nodes[1].changes.iter().filter(|(_, it)| it.from == State::Up).count();
        assert!(sim.sent[0] < 210 && sim.sent[1] < 60 && lost < 7, "seed {seed}: {lost}");
        sim.conditions = [LOSSLESS; 2];
        sim.run(3 * SECOND + Duration::from_micros(seed * 1250));
        assert!(sim.up(), "seed {seed}: {:?}", sim.nodes[1].changes);
        let cut = sim.now;
        sim.conditions = [CUT; 2];
        sim.run(SECOND);
        let (at, change) = sim.nodes[1].changes.last().expect("a change");
        assert!(matches!(change.cause, Cause::Expired(_)), "seed {seed}: {change:?}");
        assert!(
            (60..=185).contains(&at.since(cut).as_millis()),
            "seed {seed}: {:?}",
            at.since(cut)
        );
    }
}

#[test]
fn stalled_node_polls_before_it_expires() {
    let mut sim = Simulation::new(4);
    (0..2).for_each(|node| sim.start(node, sparing(node)));
    sim.run(3 * SECOND);
    let changes = sim.nodes[1].changes.len();
    // All packets sent during the stall are lost.
    sim.now += 5 * SECOND;
    sim.in_flight.clear();
    sim.run(5 * SECOND);
    assert_eq!(sim.nodes[1].changes.len(), changes);
}

#[test]
fn sparing_is_off_if_the_neighbour_has_other_intervals() {
    let mut sim = Simulation::new(5);
    sim.start(0, Settings { sparing: false, ..fast(5) });
    sim.start(1, sparing(1));
    sim.run(3 * SECOND);
    assert!(sim.up() && !sim.session(1).may_read_late());
    assert_eq!(sim.session(1).detection_time(), Some(5 * 125 * MS));
}

#[test]
fn sparing_session_sends_at_most_a_quarter_interval_early() {
    let mut sim = Simulation::new(6);
    (0..2).for_each(|node| sim.start(node, sparing(node)));
    sim.run(3 * SECOND);
    let next = |sim: &Simulation| sim.nodes[0].sessions.poll_timeout().expect("a packet");
    let due = next(&sim);
    for (early, expected) in [(33, 0), (31, 1)] {
        sim.run((due - early * MS).since(sim.now));
        sim.sent = [0; 2];
        let now = sim.now;
        sim.nodes[0].sessions.send_early(now);
        sim.drain_outputs(0);
        assert_eq!(sim.sent[0], expected);
    }
    assert_eq!(next(&sim), sim.now + 125 * MS);
}

#[test]
fn sessions_recover_after_loss_reordering_and_restarts() {
    for seed in 0..80 {
        let mut sim = Simulation::new(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        for node in 0..2 {
            sim.start(node, settings(&mut random));
        }
        for _ in 0..20 {
            let conditions = |random: &mut fastrand::Rng| Conditions {
                loss: [0.0, 0.1, 0.6, 1.0][random.usize(..4)],
                duplicates: 0.3,
                delay: random.u32(1..200) * MS,
            };
            sim.conditions = [conditions(&mut random), conditions(&mut random)];
            if random.u8(..4) == 0 {
                let node = random.usize(..2);
                let saved = random.bool().then(|| sim.session(node).save());
                sim.restart(node, saved, settings(&mut random));
            }
            sim.run(random.u32(..2000) * MS);
        }
        sim.conditions = [LOSSLESS; 2];
        // The longest detection time, and two idle intervals.
        sim.run(20 * SECOND);
        assert!(sim.up(), "seed {seed}");
        let before = sim.nodes.each_ref().map(|node| node.changes.len());
        sim.run(20 * SECOND);
        let after = sim.nodes.each_ref().map(|node| node.changes.len());
        assert_eq!(before, after, "seed {seed}: no change without a reason");
    }
}

#[test]
fn resumed_session_is_not_noticed_by_the_neighbour() {
    let mut sim = Simulation::new(1);
    (0..2).for_each(|node| sim.start(node, fast(5)));
    sim.run(SECOND);
    let saved = sim.session(0).save();
    let changes = sim.nodes[1].changes.len();
    sim.run(5 * MS);
    sim.restart(0, Some(saved), fast(5));
    sim.run(10 * SECOND);
    assert!(sim.up());
    assert_eq!(sim.id(0), saved.session);
    assert_eq!(sim.nodes[1].changes.len(), changes, "the neighbour noticed nothing");
    // Without the saved state it is a new session, and the neighbour reports a change.
    sim.restart(0, None, fast(5));
    sim.run(10 * SECOND);
    assert!(sim.up());
    assert!(sim.nodes[1].changes.len() > changes);
}

#[test]
fn removing_a_session_signals_admin_down() {
    let mut sim = Simulation::new(2);
    (0..2).for_each(|node| sim.start(node, fast(3)));
    sim.run(SECOND);
    let id = sim.id(0);
    sim.nodes[0].sessions.remove(id, sim.now);
    sim.drain_outputs(0);
    sim.run(MS);
    let (_, change) = sim.nodes[1].changes.last().expect("a change");
    assert_eq!((change.to, change.cause), (State::Down, Cause::NeighborAdminDown));
    assert_eq!(sim.nodes[0].sessions.poll_timeout(), None, "no timer remains");
    // The flag survives a restart.
    let saved = sim.session(1).save();
    sim.restart(1, Some(saved), fast(3));
    assert!(sim.session(1).neighbor_ended());
}

#[test]
fn accepted_session_request_brings_the_session_up() {
    let mut random = fastrand::Rng::with_seed(3);
    let mut sessions = [Sessions::new(random.u64(..)), Sessions::new(random.u64(..))];
    let now = Time::from_millis(1);
    let active = sessions[0].add(key(0), fast(3), now);
    let mut requests = 0;
    // Packets are delivered without delay.
    for _ in 0..10 {
        for node in 0..2 {
            while let Some(output) = sessions[node].poll_output() {
                match output {
                    Output::Transmit(packet) => {
                        let arrival = Arrival {
                            hops: Hops::Single,
                            interface: LINK,
                            from: address(node),
                            to: address(1 - node),
                            ttl: packet.ttl,
                            at: now,
                            payload: &packet.payload,
                        };
                        sessions[1 - node].handle(&arrival, now).expect("a valid packet");
                    }
                    Output::SessionRequest(it) => {
                        assert_eq!(it.key, key(1));
                        let far = bfd::SessionRequest { ttl: 254, ..it };
                        assert!(sessions[node].accept(&far, fast(3), now).is_err());
                        sessions[node].accept(&it, fast(3), now).expect("a valid TTL");
                        requests += 1;
                    }
                    Output::Change(_) => {}
                }
            }
        }
    }
    assert_eq!(requests, 1);
    assert_eq!(sessions[0].session(active).expect("a session").state(), State::Up);
    assert_eq!(sessions[1].find(&key(1)).expect("a session").state(), State::Up);
}

#[test]
fn old_packet_read_after_a_stall_keeps_the_session_up() {
    let mut sim = Simulation::new(1);
    (0..2).for_each(|node| sim.start(node, fast(3)));
    sim.run(3 * SECOND);
    let (at, awake) = (sim.now + 10 * MS, sim.now + SECOND);
    let [ours, theirs] = sim.nodes.each_mut().map(|node| &mut node.sessions);
    theirs.handle_timeout(at);
    let Some(Output::Transmit(packet)) = theirs.poll_output() else { panic!("no packet") };
    let (from, to, payload) = (address(1), address(0), &packet.payload);
    let arrival = Arrival { hops: Hops::Single, interface: LINK, from, to, ttl: 255, at, payload };
    ours.handle(&arrival, awake).expect("a packet for the session");
    ours.handle_timeout(awake);
    assert!(sim.up());
    sim.nodes[0].sessions.handle_timeout(awake + 30 * MS);
    assert_eq!(sim.session(0).state(), State::Down);
}

#[test]
fn a_passive_session_that_replaces_another_is_soon_up() {
    let (mut sim, passive) = (Simulation::new(1), Settings { passive: true, ..fast(5) });
    sim.start(0, passive);
    sim.start(1, fast(5));
    sim.run(3 * SECOND);
    let old = sim.id(0);
    sim.nodes[0].sessions.remove(old, sim.now);
    sim.start(0, passive);
    sim.run(2 * SECOND);
    assert!(sim.up());
}

#[test]
fn passive_session_accepts_a_stale_discriminator_only_while_down() {
    let (mut sim, passive) = (Simulation::new(1), Settings { passive: true, ..fast(5) });
    sim.start(0, passive);
    sim.start(1, fast(5));
    sim.run(3 * SECOND);
    let theirs = &mut sim.nodes[1].sessions;
    theirs.handle_timeout(sim.now + 10 * MS);
    let Some(Output::Transmit(sent)) = theirs.poll_output() else { panic!("no packet") };
    let stale = Packet::parse(&sent.payload).expect("a packet");
    assert!(stale.your_discriminator.is_some());
    let receive = |sim: &mut Simulation, state| {
        sim.send(1, Packet { state, ..stale }.emit());
        sim.run(MS);
        sim.session(0).state()
    };
    sim.nodes[1].sessions = Sessions::new(2);
    sim.restart(0, None, passive);
    assert_eq!(receive(&mut sim, State::Init), State::Down);
    assert_eq!(receive(&mut sim, State::Down), State::Init);
    // A stale packet does not take a session down.
    sim.start(1, fast(5));
    sim.run(3 * SECOND);
    assert_eq!(receive(&mut sim, State::Down), State::Up);
    assert_eq!(sim.session(0).counters().failures, 0);
}
