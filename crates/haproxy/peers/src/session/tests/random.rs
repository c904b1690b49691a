//! Random runs of two or three nodes with very few keys, so that no later change hides a lost one. Changes have no
//! timestamps: the last one wins only if no other node has an older change of that key in flight.

use super::*;
use crate::Learning;

const NAMES: [&str; 2] = ["t", "u"];

struct Node {
    tables: Arc<[Shared]>,
    learning: Learning,
}

impl Node {
    fn new(now: Time) -> Self {
        let tables = NAMES.map(|name| Shared::new(name, default_table())).into();
        Self { tables, learning: Learning::new(3, false, now) }
    }

    fn is_new(&self) -> bool {
        !self.learning.is_complete()
    }
}

/// One end of a link, with the bytes that it has in flight.
struct End {
    node: usize,
    session: Session,
    wire: Vec<u8>,
}

struct Net {
    nodes: Vec<Node>,
    /// The two ends of a link are adjacent.
    ends: Vec<End>,
    now: Time,
    /// By table and key: the last value, and the node that wrote it if it may still be in flight.
    written: BTreeMap<(usize, u32), (u64, Option<usize>)>,
}

impl Net {
    fn new(count: usize) -> Self {
        let now = at(0);
        let nodes: Vec<_> = (0..count).map(|_| Node::new(now)).collect();
        let ends = [0, 1, 0, 2, 1, 2][..count * (count - 1)].iter().map(|&node| {
            let session = Session::new(Arc::clone(&nodes[node].tables), &[], true, now);
            End { node, session, wire: Vec::new() }
        });
        let mut net = Self { ends: ends.collect(), nodes, now, written: BTreeMap::new() };
        // The first node was running before the others.
        net.nodes[0].learning.predecessor_finished(true, now);
        net
    }

    /// Delivers at most `max` bytes to an end and polls its output. `false`: there was neither input nor output.
    fn turn(&mut self, end: usize, max: usize) -> bool {
        let End { node: peer, wire, .. } = &mut self.ends[end ^ 1];
        let (peer, received) = (*peer, wire.drain(..max.min(wire.len())).collect::<Vec<_>>());
        let End { node, session, wire } = &mut self.ends[end];
        let learning = &mut self.nodes[*node].learning;
        session.handle(&received, self.now).unwrap();
        while let Some(event) = session.poll_event() {
            if let Event::ResyncFinished(complete) = event {
                learning.peer_finished(peer, complete, self.now);
            }
        }
        if learning.should_request(peer, true) {
            session.request_resync();
        }
        session.pause_changes(learning.is_learning());
        session.poll_output(learning.is_complete(), self.now, wire);
        !received.is_empty() || !wire.is_empty()
    }

    /// Drops the bytes in flight on this end's link, and starts new sessions.
    fn cut(&mut self, end: usize) {
        for end in [end, end ^ 1] {
            let peer = self.ends[end ^ 1].node;
            let End { node, session, wire } = &mut self.ends[end];
            let Node { tables, learning } = &mut self.nodes[*node];
            // Positions are not valid for replaced tables.
            let same = Arc::ptr_eq(tables, &session.tables);
            let positions = if same { session.positions() } else { &[] };
            *session = Session::new(Arc::clone(tables), positions, true, self.now);
            wire.clear();
            learning.peer_disconnected(peer, self.now);
        }
    }

    fn cut_off(&mut self, node: usize) {
        for end in 0..self.ends.len() {
            if self.ends[end].node == node {
                self.cut(end);
            }
        }
    }

    /// Runs until all links are idle, and asserts that every node has the last values.
    fn settle(&mut self, seed: u64) {
        while (0..self.ends.len()).filter(|&end| self.turn(end, usize::MAX)).count() > 0 {}
        for (&(table, number), (value, writer)) in &mut self.written {
            for node in &self.nodes {
                let found = node.tables[table].table.get(&key(number), Data::Gpc0, 0, self.now);
                assert_eq!(found, Some(*value), "seed {seed}");
            }
            *writer = None;
        }
    }
}

#[test]
fn the_last_change_arrives_everywhere() {
    for seed in 1..=200_u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut below = |end: usize| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 16) as usize % end
        };
        let (count, tables, keys) = (2 + below(2), 1 + below(2), 1 + below(3));
        let mut net = Net::new(count);
        for step in 1..60 {
            let (node, end, now) = (below(count), below(net.ends.len()), net.now);
            match below(20) {
                0..6 => {
                    // A resync overwrites what a new node has written, or has received from a third node.
                    if net.nodes[node].is_new() || count > 2 && net.nodes.iter().any(Node::is_new) {
                        net.settle(seed);
                    }
                    let (index, number) = (below(tables), below(keys) as u32);
                    let last = net.written.get(&(index, number)).and_then(|it| it.1);
                    if last.is_some_and(|writer| writer != node) {
                        net.settle(seed);
                    }
                    let table = &net.nodes[node].tables[index].table;
                    if below(4) == 0 {
                        table.remove(&key(number));
                    }
                    table.set(&key(number), Data::Gpc0, 0, step, now);
                    net.written.insert((index, number), (step, Some(node)));
                }
                6..14 => _ = net.turn(end, below(80)),
                14 | 15 => net.cut(end),
                16 => net.settle(seed),
                // All entries expire while all links are down.
                17 => {
                    net.now = now + 31 * SECOND;
                    (0..count).for_each(|node| net.cut_off(node));
                    net.written.values_mut().for_each(|last| *last = (0, None));
                }
                // A node restarts. Data that only this node has would be lost.
                18 => {
                    let is_alone = |last: &(_, Option<usize>)| count > 2 || last.1 == Some(node);
                    if net.written.values().any(is_alone) || net.nodes.iter().any(Node::is_new) {
                        net.settle(seed);
                    }
                    net.nodes[node] = Node::new(now);
                    net.cut_off(node);
                }
                // A reload changes the settings of its tables.
                _ => {
                    net.settle(seed);
                    let renew = |old: &Shared| {
                        let table = Table::new(old.table.settings().clone());
                        table.inherit(&old.table, now);
                        table.share(std::task::Waker::noop());
                        Shared::new(Arc::clone(&old.name), Arc::new(table))
                    };
                    net.nodes[node].tables = net.nodes[node].tables.iter().map(renew).collect();
                    net.cut_off(node);
                    net.settle(seed);
                }
            }
        }
        net.settle(seed);
    }
}
