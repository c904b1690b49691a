//! Nodes that watch each other, in virtual time.

use std::collections::VecDeque;
use std::net::IpAddr;

use bfd::{Arrival, Output};
use vrrp::InterfaceId;

use super::*;

struct Node {
    address: IpAddr,
    watch: Watch,
    sessions: Sessions,
    /// It supports BFD, and shares a virtual router with all nodes.
    responds: bool,
    sent: usize,
    reported: Vec<PathState>,
}

struct Link {
    now: Time,
    nodes: Vec<Node>,
    /// The link drops all packets.
    is_cut: bool,
}

fn address(node: usize) -> IpAddr {
    [198, 51, 100, node as u8 + 1].into()
}

fn to(node: usize, master: usize) -> Option<MasterPath> {
    let interface = InterfaceId(0);
    Some(MasterPath { interface, source: address(node), master: address(master) })
}

impl Link {
    fn new(nodes: usize) -> Self {
        let node = |n| Node {
            address: address(n),
            watch: Watch::default(),
            sessions: Sessions::new(n as u64),
            responds: true,
            sent: 0,
            reported: Vec::new(),
        };
        Self { now: Time::from_millis(0), nodes: (0..nodes).map(node).collect(), is_cut: false }
    }

    fn request(&mut self, node: usize, router: u32, path: Option<MasterPath>) {
        let (now, node) = (self.now, &mut self.nodes[node]);
        let known = node.watch.request((RouterId(router), path), &mut node.sessions, now);
        node.reported.extend(known.map(|(_, state)| state));
        self.deliver();
    }

    fn deliver(&mut self) {
        let (now, mut packets) = (self.now, VecDeque::new());
        loop {
            for node in &mut self.nodes {
                while let Some(output) = node.sessions.poll_output() {
                    match output {
                        Output::Transmit(packet) => {
                            node.sent += 1;
                            packets.push_back(packet);
                        }
                        Output::Change(change) => {
                            let updates =
                                node.watch.handle_change(&change, &mut node.sessions, now);
                            node.reported.extend(updates.map(|(_, state)| state));
                        }
                        Output::SessionRequest(stranger) => {
                            node.watch.accept(&stranger, true, &mut node.sessions, now);
                        }
                    }
                }
            }
            let Some(packet) = packets.pop_front() else { return };
            let receives = |node: &&mut Node| {
                node.address == packet.key.remote && node.responds && !self.is_cut
            };
            let Some(node) = self.nodes.iter_mut().find(receives) else { continue };
            let arrival = Arrival {
                hops: packet.key.hops,
                interface: InterfaceId(0),
                from: packet.key.local,
                to: packet.key.remote,
                ttl: packet.ttl,
                at: now,
                payload: &packet.payload,
            };
            let _ = node.sessions.handle(&arrival, now);
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = |node: &Node| {
                let timers = [node.sessions.poll_timeout(), node.watch.poll_timeout()];
                timers.into_iter().flatten().min().filter(|_| node.responds)
            };
            let Some(at) = self.nodes.iter().filter_map(due).min().filter(|at| *at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(at);
            for node in self.nodes.iter_mut().filter(|node| node.responds) {
                node.sessions.handle_timeout(self.now);
                let updates = node.watch.handle_timeout(&mut node.sessions, self.now);
                node.reported.extend(updates.into_iter().map(|(_, state)| state));
            }
            self.deliver();
        }
    }

    fn reported(&mut self, node: usize) -> Vec<PathState> {
        std::mem::take(&mut self.nodes[node].reported)
    }

    fn sent(&mut self, node: usize) -> usize {
        std::mem::take(&mut self.nodes[node].sent)
    }
}

const SECOND: Duration = Duration::from_secs(1);

fn watched() -> PathState {
    PathState::Watched { detection: Duration::from_millis(185) }
}

#[test]
fn many_routers_need_one_session_and_only_the_master_sends_often() {
    let mut link = Link::new(2);
    (0..255).for_each(|router| link.request(1, router, to(1, 0)));
    link.run(SECOND * 2);
    assert_eq!(link.reported(1), [vec![PathState::Unwatched; 255], vec![watched()]].concat());
    assert_eq!(link.nodes[1].sessions.iter().count(), 1);
    for node in 0..2 {
        link.sent(node);
    }
    link.run(SECOND * 10);
    assert!((78..=82).contains(&link.sent(0)) && link.sent(1) <= 2);
    link.request(1, 300, to(1, 0));
    assert_eq!(link.reported(1), [watched()], "reported immediately");
    link.nodes[0].responds = false;
    link.run(Duration::from_millis(186));
    assert_eq!(link.reported(1), [PathState::Lost]);
}

#[test]
fn neighbour_without_bfd_is_retried_with_backoff() {
    let mut link = Link::new(2);
    link.nodes[0].responds = false;
    link.request(1, 0, to(1, 0));
    link.run(SECOND * 3600);
    let first = link.sent(1);
    assert!((10..=30).contains(&first), "{first}");
    link.run(SECOND * 86_400);
    let later = link.sent(1);
    assert!(later < 250, "{later} in a day");
    assert_eq!(link.reported(1), [PathState::Unwatched]);
    // The neighbour is replaced by one that supports BFD.
    link.nodes[0].responds = true;
    link.run(MAX_BACKOFF + SECOND * 3);
    assert_eq!(link.reported(1), [watched()]);
}

#[test]
fn two_nodes_that_watch_each_other_share_a_session() {
    let mut link = Link::new(2);
    link.request(1, 0, to(1, 0));
    link.request(0, 1, to(0, 1));
    link.run(SECOND * 3);
    for node in 0..2 {
        assert_eq!(link.reported(node).last(), Some(&watched()));
        assert_eq!(link.nodes[node].sessions.iter().count(), 1);
    }
    // One of them has nothing to watch any more, and is still watched.
    link.request(0, 1, None);
    link.run(SECOND * 10);
    assert_eq!(link.reported(1), []);
    link.request(1, 0, None);
    link.run(SECOND * 10);
    let left =
        |link: &Link| link.nodes.iter().map(|node| node.sessions.iter().count()).sum::<usize>();
    assert_eq!((left(&link), link.nodes[0].watch.pairs.len()), (0, 0));
}

#[test]
fn ended_session_is_not_a_lost_path() {
    let mut link = Link::new(2);
    link.request(1, 0, to(1, 0));
    link.run(SECOND * 2);
    link.reported(1);
    let (now, master) = (link.now, &mut link.nodes[0]);
    let session = master.sessions.iter().next().unwrap().id();
    master.sessions.remove(session, now);
    link.deliver();
    assert_eq!(link.reported(1), [PathState::Unwatched]);
    link.run(SECOND * 3);
    assert_eq!(link.reported(1), [watched()], "it reconnects");
}

#[test]
fn process_replacement_is_not_a_lost_path() {
    let mut link = Link::new(2);
    link.request(1, 0, to(1, 0));
    link.run(SECOND * 2);
    link.reported(1);
    let (now, master) = (link.now, &mut link.nodes[0]);
    master.watch.end_incoming(&mut master.sessions, now);
    link.deliver();
    link.run(SECOND * 2);
    assert_eq!(link.reported(1), [PathState::Unwatched], "the process may exit at any moment");
    // The new process has no sessions.
    (link.nodes[0].watch, link.nodes[0].sessions) = (Watch::default(), Sessions::new(7));
    link.run(SECOND * 12);
    assert_eq!(link.reported(1), [watched()]);
}

#[test]
fn one_sided_session_is_restarted() {
    let mut link = Link::new(2);
    link.request(1, 0, to(1, 0));
    link.run(SECOND * 2);
    // The master's cable is out for so long that its backup, now MASTER, has forgotten the session.
    link.is_cut = true;
    link.run(SECOND);
    assert_eq!(link.reported(1).last(), Some(&PathState::Lost));
    link.request(1, 0, None);
    link.run(LINGER + SECOND);
    let left = link.nodes.iter().map(|node| node.sessions.iter().count());
    assert_eq!(left.collect::<Vec<_>>(), [1, 0]);
    link.is_cut = false;
    link.request(0, 0, to(0, 1));
    link.run(SECOND);
    assert_eq!(link.reported(0), [PathState::Unwatched, watched()]);
}

#[test]
fn incoming_sessions_are_limited_and_must_come_from_neighbours() {
    let mut link = Link::new(100);
    for node in 1..100 {
        link.request(node, 0, to(node, 0));
    }
    assert_eq!(link.nodes[0].sessions.iter().count(), MAX_WATCHERS);
    let (mut watch, mut sessions) = (Watch::default(), Sessions::new(1));
    let mut initiator = Sessions::new(2);
    initiator.add(key(&to(1, 0).unwrap(), Hops::Private), settings(true), link.now);
    let Some(Output::Transmit(packet)) = initiator.poll_output() else { panic!("no packet") };
    for (ttl, shares_router, expected) in [(254, true, 0), (255, false, 0), (255, true, 1)] {
        let (from, to) = (packet.key.local, packet.key.remote);
        let (interface, payload) = (InterfaceId(0), &packet.payload[..]);
        let (hops, at) = (packet.key.hops, link.now);
        let arrival = Arrival { hops, interface, from, to, ttl, at, payload };
        sessions.handle(&arrival, link.now).unwrap();
        let Some(Output::SessionRequest(stranger)) = sessions.poll_output() else {
            panic!("no request")
        };
        watch.accept(&stranger, shares_router, &mut sessions, link.now);
        assert_eq!(sessions.iter().count(), expected);
    }
}

#[test]
fn configured_session_survives_the_restart_of_a_master() {
    let mut link = Link::new(2);
    let configure = |link: &mut Link, node: usize| {
        let key = key(&to(node, 1 - node).unwrap(), Hops::Single);
        link.nodes[node].sessions.add(key, Settings::on_link(FAST_INTERVAL, MULTIPLIER), link.now)
    };
    let [theirs, ours] = [0, 1].map(|node| configure(&mut link, node));
    link.request(1, 0, to(1, 0));
    link.run(SECOND * 3);
    // The master resigns, its backup takes over, and only then the session goes down.
    link.request(1, 0, None);
    link.nodes[0].sessions.remove_silently(theirs);
    link.run(LINGER * 2);
    configure(&mut link, 0);
    link.run(SECOND * 3);
    assert_eq!(link.nodes[1].sessions.session(ours).map(bfd::Session::state), Some(State::Up));
}
