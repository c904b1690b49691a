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
struct Weather {
    loss: f64,
    duplicates: f64,
    /// The maximum delay. If it exceeds the interval, packets are reordered.
    delay: Duration,
}

const CALM: Weather = Weather { loss: 0.0, duplicates: 0.0, delay: Duration::from_micros(40) };
const CUT: Weather = Weather { loss: 1.0, ..CALM };

struct Node {
    sessions: Sessions,
    session: Option<SessionId>,
    changes: Vec<(Time, Change)>,
}

struct Simulation {
    now: Time,
    nodes: [Node; 2],
    /// The conditions for each node's outgoing packets.
    weather: [Weather; 2],
    air: BTreeMap<(Time, u64), (usize, [u8; LENGTH])>,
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
            weather: [CALM; 2],
            air: BTreeMap::new(),
            random: fastrand::Rng::with_seed(seed),
            count: 0,
            sent: [0; 2],
        }
    }

    fn start(&mut self, node: usize, settings: Settings) {
        let id = self.nodes[node].sessions.add(key(node), settings, self.now);
        self.nodes[node].session = Some(id);
        self.carry(node);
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
        self.carry(node);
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
            let packet = self.air.keys().next().map(|(at, _)| *at);
            let timers = self.nodes.iter().map(|node| node.sessions.poll_timeout());
            let next = timers.chain([packet]).flatten().min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            while let Some(entry) = self.air.first_entry().filter(|it| it.key().0 <= self.now) {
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
                self.carry(node);
            }
            for node in 0..2 {
                self.nodes[node].sessions.handle_timeout(self.now);
                self.carry(node);
            }
        }
        self.now = end;
    }

    fn carry(&mut self, node: usize) {
        while let Some(output) = self.nodes[node].sessions.poll_output() {
            match output {
                Output::Transmit(packet) => self.send(node, packet.payload),
                Output::Change(change) => self.nodes[node].changes.push((self.now, change)),
                Output::Stranger(_) => {}
            }
        }
    }

    fn send(&mut self, node: usize, payload: [u8; LENGTH]) {
        self.sent[node] += 1;
        let Weather { loss, duplicates, delay } = self.weather[node];
        let copies = if self.random.f64() < duplicates { 2 } else { 1 };
        for _ in 0..copies {
            if self.random.f64() < loss {
                continue;
            }
            self.count += 1;
            let fixed = delay == CALM.delay;
            let delay = if fixed { delay } else { delay.mul_f64(self.random.f64()) };
            self.air.insert((self.now + delay, self.count), (1 - node, payload));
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
fn without_loss_sessions_come_up_at_once_and_stay_whatever_is_changed() {
    for seed in 0..80 {
        let mut world = Simulation::new(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let passive = random.usize(..3);
        for node in [seed as usize % 2, 1 - seed as usize % 2] {
            let settings = settings(&mut random);
            world.start(node, Settings { passive: passive == node, ..settings });
            world.run(random.u32(..3000) * MS);
        }
        world.run(3 * SECOND);
        assert!(world.up(), "seed {seed}");
        for _ in 0..8 {
            let node = random.usize(..2);
            world.change(node, settings(&mut random));
            // Another change may come before the neighbour has confirmed the first.
            world.run([MS / 50, 20 * MS, 4 * SECOND][random.usize(..3)]);
        }
        world.run(5 * SECOND);
        for node in 0..2 {
            let changes = &world.nodes[node].changes;
            assert!(changes.iter().all(|(_, it)| it.from != State::Up), "seed {seed}: {changes:?}");
            // Both sides agree on the negotiated values.
            let (session, other) = (world.session(node), world.session(1 - node));
            let multiplier = u32::from(other.settings().multiplier.get());
            let interval = other.interval().expect("packets");
            assert_eq!(session.detection_time(), Some(interval * multiplier), "seed {seed}");
        }
    }
}

#[test]
fn a_cut_path_is_noticed_within_the_detection_time() {
    for seed in 0..100 {
        let mut world = Simulation::new(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let multiplier = random.u8(2..6);
        for node in 0..2 {
            world.start(node, fast(multiplier));
        }
        world.run(SECOND + random.u32(..20_000) * MS / 1000);
        assert!(world.up(), "seed {seed}");
        let cut = world.now;
        // In one direction or in both.
        world.weather[0] = CUT;
        if seed % 2 == 0 {
            world.weather[1] = CUT;
        }
        world.run(SECOND);
        let (at, change) = world.nodes[1].changes.last().expect("a change");
        assert!(matches!(change.cause, Cause::Expired(_)), "seed {seed}: {change:?}");
        let took = at.since(cut);
        let detection = u32::from(multiplier) * 10 * MS;
        assert!(took <= detection + CALM.delay, "seed {seed}: {took:?}");
        assert!(took >= detection - 10 * MS, "seed {seed}: {took:?}");
        assert!(world.session(0).state() != State::Up, "seed {seed}: the other side is told");
        world.weather = [CALM; 2];
        world.run(3 * SECOND);
        assert!(world.up(), "seed {seed}: up again");
    }
}

#[test]
fn a_neighbour_waits_for_who_is_busy_and_no_longer() {
    let mut world = Simulation::new(1);
    (0..2).for_each(|node| world.start(node, fast(5)));
    world.run(SECOND);
    let set_busy = |world: &mut Simulation, is_busy| {
        world.nodes[0].sessions.set_busy(is_busy, world.now);
        world.carry(0);
    };
    set_busy(&mut world, true);
    let away = std::mem::replace(&mut world.nodes[0].sessions, Sessions::new(2));
    world.run(SECOND);
    world.nodes[0].sessions = away;
    set_busy(&mut world, false);
    world.run(SECOND);
    assert_eq!(world.session(1).detection_time(), Some(50 * MS));
    // The busy state is never cleared, as after an upgrade that does not happen.
    set_busy(&mut world, true);
    world.run(31 * SECOND);
    assert_eq!(world.session(1).detection_time(), Some(50 * MS));
    assert!((0..2).all(|node| world.session(node).counters().failures == 0));
}

#[test]
fn a_busy_successor_asks_to_wait_with_its_first_packet() {
    let mut world = Simulation::new(1);
    (0..2).for_each(|node| world.start(node, fast(5)));
    world.run(SECOND);
    let mut successor = Sessions::new(2);
    successor.set_busy(true, world.now);
    successor.resume(&world.session(0).save(), fast(5), world.now);
    world.nodes[0].sessions = successor;
    world.carry(0);
    let away = std::mem::replace(&mut world.nodes[0].sessions, Sessions::new(3));
    world.run(SECOND);
    world.nodes[0].sessions = away;
    world.nodes[0].sessions.set_busy(false, world.now);
    world.carry(0);
    world.run(SECOND);
    assert_eq!(world.session(1).detection_time(), Some(50 * MS));
    assert!((0..2).all(|node| world.session(node).counters().failures == 0));
}

#[test]
fn who_is_busy_again_and_again_notices_a_dead_neighbour() {
    let mut world = Simulation::new(1);
    (0..2).for_each(|node| world.start(node, fast(5)));
    world.run(SECOND);
    world.weather = [CUT; 2];
    for is_busy in [true, false].repeat(10) {
        world.nodes[0].sessions.set_busy(is_busy, world.now);
        world.run(10 * MS);
    }
    assert_eq!(world.session(0).counters().failures, 1);
}

/// Settings with which node 1 monitors node 0.
fn sparing(node: usize) -> Settings {
    let interval = Interval::from_millis(125);
    let min_rx = [Interval::from_millis(10_000), interval][node];
    let multiplier = NonZeroU8::new(3).expect("not zero");
    Settings { min_rx, sparing: true, ..Settings::on_link(interval, multiplier) }
}

#[test]
fn a_sparing_session_misses_one_packet_and_asks_before_it_gives_up() {
    for seed in 0..100 {
        let mut world = Simulation::new(seed);
        (0..2).for_each(|node| world.start(node, sparing(node)));
        world.run(3 * SECOND);
        assert!(world.up(), "seed {seed}");
        assert!(world.session(1).may_read_late() && !world.session(0).may_read_late());
        // One packet in ten is lost, including polls and their responses.
        world.weather = [Weather { loss: 0.1, ..CALM }; 2];
        (world.sent, world.nodes[1].changes) = ([0; 2], Vec::new());
        world.run(20 * SECOND);
        let lost = world.nodes[1].changes.iter().filter(|(_, it)| it.from == State::Up).count();
        assert!(world.sent[0] < 210 && world.sent[1] < 60 && lost < 7, "seed {seed}: {lost}");
        world.weather = [CALM; 2];
        world.run(3 * SECOND + Duration::from_micros(seed * 1250));
        assert!(world.up(), "seed {seed}: {:?}", world.nodes[1].changes);
        let cut = world.now;
        world.weather = [CUT; 2];
        world.run(SECOND);
        let (at, change) = world.nodes[1].changes.last().expect("a change");
        assert!(matches!(change.cause, Cause::Expired(_)), "seed {seed}: {change:?}");
        assert!(
            (60..=185).contains(&at.since(cut).as_millis()),
            "seed {seed}: {:?}",
            at.since(cut)
        );
    }
}

#[test]
fn who_stood_still_asks_before_it_gives_up() {
    let mut world = Simulation::new(4);
    (0..2).for_each(|node| world.start(node, sparing(node)));
    world.run(3 * SECOND);
    let changes = world.nodes[1].changes.len();
    // All packets sent during the stall are lost.
    world.now += 5 * SECOND;
    world.air.clear();
    world.run(5 * SECOND);
    assert_eq!(world.nodes[1].changes.len(), changes);
}

#[test]
fn with_another_neighbour_a_sparing_session_is_an_ordinary_one() {
    let mut world = Simulation::new(5);
    world.start(0, Settings { sparing: false, ..fast(5) });
    world.start(1, sparing(1));
    world.run(3 * SECOND);
    assert!(world.up() && !world.session(1).may_read_late());
    assert_eq!(world.session(1).detection_time(), Some(5 * 125 * MS));
}

#[test]
fn packets_of_sparing_sessions_leave_with_others_within_a_quarter_of_the_interval() {
    let mut world = Simulation::new(6);
    (0..2).for_each(|node| world.start(node, sparing(node)));
    world.run(3 * SECOND);
    let next = |world: &Simulation| world.nodes[0].sessions.poll_timeout().expect("a packet");
    let due = next(&world);
    for (early, expected) in [(33, 0), (31, 1)] {
        world.run((due - early * MS).since(world.now));
        world.sent = [0; 2];
        let now = world.now;
        world.nodes[0].sessions.use_the_moment(now);
        world.carry(0);
        assert_eq!(world.sent[0], expected);
    }
    assert_eq!(next(&world), world.now + 125 * MS);
}

#[test]
fn after_any_storm_they_find_each_other_again() {
    for seed in 0..80 {
        let mut world = Simulation::new(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        for node in 0..2 {
            world.start(node, settings(&mut random));
        }
        for _ in 0..20 {
            let weather = |random: &mut fastrand::Rng| Weather {
                loss: [0.0, 0.1, 0.6, 1.0][random.usize(..4)],
                duplicates: 0.3,
                delay: random.u32(1..200) * MS,
            };
            world.weather = [weather(&mut random), weather(&mut random)];
            if random.u8(..4) == 0 {
                let node = random.usize(..2);
                let saved = random.bool().then(|| world.session(node).save());
                world.restart(node, saved, settings(&mut random));
            }
            world.run(random.u32(..2000) * MS);
        }
        world.weather = [CALM; 2];
        // The longest detection time, and two idle intervals.
        world.run(20 * SECOND);
        assert!(world.up(), "seed {seed}");
        let before = world.nodes.each_ref().map(|node| node.changes.len());
        world.run(20 * SECOND);
        let after = world.nodes.each_ref().map(|node| node.changes.len());
        assert_eq!(before, after, "seed {seed}: no change without a reason");
    }
}

#[test]
fn a_process_that_goes_on_where_its_predecessor_stopped_is_not_missed() {
    let mut world = Simulation::new(1);
    (0..2).for_each(|node| world.start(node, fast(5)));
    world.run(SECOND);
    let saved = world.session(0).save();
    let changes = world.nodes[1].changes.len();
    world.run(5 * MS);
    world.restart(0, Some(saved), fast(5));
    world.run(10 * SECOND);
    assert!(world.up());
    assert_eq!(world.id(0), saved.session);
    assert_eq!(world.nodes[1].changes.len(), changes, "the neighbour noticed nothing");
    // Without the saved state it is a new session, and the neighbour reports a change.
    world.restart(0, None, fast(5));
    world.run(10 * SECOND);
    assert!(world.up());
    assert!(world.nodes[1].changes.len() > changes);
}

#[test]
fn a_session_that_ends_on_purpose_is_no_failure() {
    let mut world = Simulation::new(2);
    (0..2).for_each(|node| world.start(node, fast(3)));
    world.run(SECOND);
    let id = world.id(0);
    world.nodes[0].sessions.remove(id, world.now);
    world.carry(0);
    world.run(MS);
    let (_, change) = world.nodes[1].changes.last().expect("a change");
    assert_eq!((change.to, change.cause), (State::Down, Cause::NeighborAdminDown));
    assert_eq!(world.nodes[0].sessions.poll_timeout(), None, "nothing is left");
    // The flag survives a restart.
    let saved = world.session(1).save();
    world.restart(1, Some(saved), fast(3));
    assert!(world.session(1).neighbor_ended());
}

#[test]
fn a_stranger_gets_an_answer_from_who_wants_to_give_one() {
    let mut random = fastrand::Rng::with_seed(3);
    let mut sessions = [Sessions::new(random.u64(..)), Sessions::new(random.u64(..))];
    let now = Time::from_millis(1);
    let asking = sessions[0].add(key(0), fast(3), now);
    let mut strangers = 0;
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
                        sessions[1 - node].handle(&arrival, now).expect("taken");
                    }
                    Output::Stranger(it) => {
                        assert_eq!(it.key, key(1));
                        let far = bfd::Stranger { ttl: 254, ..it };
                        assert!(sessions[node].welcome(&far, fast(3), now).is_err());
                        sessions[node].welcome(&it, fast(3), now).expect("near enough");
                        strangers += 1;
                    }
                    Output::Change(_) => {}
                }
            }
        }
    }
    assert_eq!(strangers, 1);
    assert_eq!(sessions[0].session(asking).expect("it exists").state(), State::Up);
    assert_eq!(sessions[1].find(&key(1)).expect("it exists").state(), State::Up);
}

#[test]
fn the_first_of_the_packets_that_wait_after_a_standstill_keeps_the_session() {
    let mut world = Simulation::new(1);
    (0..2).for_each(|node| world.start(node, fast(3)));
    world.run(3 * SECOND);
    let (at, awake) = (world.now + 10 * MS, world.now + SECOND);
    let [ours, theirs] = world.nodes.each_mut().map(|node| &mut node.sessions);
    theirs.handle_timeout(at);
    let Some(Output::Transmit(packet)) = theirs.poll_output() else { panic!("no packet") };
    let (from, to, payload) = (address(1), address(0), &packet.payload);
    let arrival = Arrival { hops: Hops::Single, interface: LINK, from, to, ttl: 255, at, payload };
    ours.handle(&arrival, awake).expect("it is for the session");
    ours.handle_timeout(awake);
    assert!(world.up());
    world.nodes[0].sessions.handle_timeout(awake + 30 * MS);
    assert_eq!(world.session(0).state(), State::Down);
}

#[test]
fn a_passive_session_that_replaces_another_is_soon_up() {
    let (mut world, passive) = (Simulation::new(1), Settings { passive: true, ..fast(5) });
    world.start(0, passive);
    world.start(1, fast(5));
    world.run(3 * SECOND);
    let old = world.id(0);
    world.nodes[0].sessions.remove(old, world.now);
    world.start(0, passive);
    world.run(2 * SECOND);
    assert!(world.up());
}

#[test]
fn a_passive_session_answers_a_neighbour_that_still_names_its_predecessor() {
    let (mut world, passive) = (Simulation::new(1), Settings { passive: true, ..fast(5) });
    world.start(0, passive);
    world.start(1, fast(5));
    world.run(3 * SECOND);
    let theirs = &mut world.nodes[1].sessions;
    theirs.handle_timeout(world.now + 10 * MS);
    let Some(Output::Transmit(sent)) = theirs.poll_output() else { panic!("no packet") };
    let stale = Packet::parse(&sent.payload).expect("a packet");
    assert!(stale.yours.is_some());
    let hear = |world: &mut Simulation, state| {
        world.send(1, Packet { state, ..stale }.emit());
        world.run(MS);
        world.session(0).state()
    };
    world.nodes[1].sessions = Sessions::new(2);
    world.restart(0, None, passive);
    assert_eq!(hear(&mut world, State::Init), State::Down);
    assert_eq!(hear(&mut world, State::Down), State::Init);
    // A stale packet does not take a session down.
    world.start(1, fast(5));
    world.run(3 * SECOND);
    assert_eq!(hear(&mut world, State::Down), State::Up);
    assert_eq!(world.session(0).counters().failures, 0);
}
