//! Prepares the summaries of several nodes for a comparison: unique names, one clock, and a row per virtual router.

use control::Timestamp;
use control::overview::{Node, Router};
use control::snapshot::State;

/// The smallest clock offset that is reported, in seconds. A node's summary may be cached for several seconds.
pub(crate) const CLOCK_TOLERANCE: f64 = 60.0;

/// Adds its address to the name of each node whose `router_id` an earlier one has too.
pub(crate) fn name_apart(nodes: &mut [Node]) {
    let mut names = std::collections::BTreeSet::new();
    for node in nodes {
        if let (false, Some(address)) = (names.insert(node.name.clone()), node.address) {
            node.name = format!("{} ({address})", node.name);
        }
    }
}

/// If the clock of another node is far off, notes the offset and converts the node's times to our clock.
pub(crate) fn align_clock(node: &mut Node, now: Timestamp) {
    let offset = now.until(node.time) - node.time.until(now);
    if !has_answered(node) || offset.abs() < CLOCK_TOLERANCE {
        return;
    }
    let theirs = node.time;
    node.clock_offset = Some(offset);
    let routers = node
        .routers
        .iter_mut()
        .flat_map(|it| it.states.iter_mut().map(|period| &mut period.since).chain([&mut it.since]));
    let announcements = node.announcements.iter_mut().flatten().map(|it| &mut it.since);
    let problems = node.problems.iter_mut().filter_map(|it| it.since.as_mut());
    let own = [&mut node.started, &mut node.time];
    for time in routers.chain(announcements).chain(problems).chain(own) {
        time.micros = time.micros.saturating_add(now.micros).saturating_sub(theirs.micros);
    }
}

/// A virtual router on all nodes.
pub(crate) struct Row<'a> {
    pub(crate) router: &'a Router,
    /// In the order of the nodes.
    pub(crate) cells: Vec<Option<&'a Router>>,
}

impl<'a> Row<'a> {
    /// All virtual routers, those of this node first.
    pub(crate) fn all(nodes: &'a [Node]) -> Vec<Self> {
        let mut rows: Vec<Self> = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            for router in &node.routers {
                let same =
                    |row: &&mut Self| row.cells[index].is_none() && row.router.is_same(router);
                if let Some(row) = rows.iter_mut().find(same) {
                    row.cells[index] = Some(router);
                    continue;
                }
                let mut cells = vec![None; nodes.len()];
                cells[index] = Some(router);
                rows.push(Self { router, cells });
            }
        }
        rows
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = State> {
        self.cells.iter().flatten().filter_map(|router| router.state)
    }

    /// Whether exactly one node has the address, and all others could take over.
    pub(crate) fn is_healthy(&self) -> bool {
        self.states().filter(|state| *state == State::Master).count() == 1
            && !self.states().any(|state| matches!(state, State::Fault | State::Init))
    }
}

/// Whether the summary of a node comes from its API, and not only from its adverts.
pub(crate) fn has_answered(node: &Node) -> bool {
    node.silent.is_none() && !node.version.is_empty()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const NOW: Timestamp = Timestamp::from_micros(100_000_000);

    pub(crate) fn node(name: &str, state: Option<State>, since: u64) -> Node {
        let router = Router {
            name: "WEB".into(),
            vrid: 51,
            ip_version: 4,
            address: "198.51.100.100".into(),
            state,
            since: Timestamp::from_micros(since * 1_000_000),
            ..Router::default()
        };
        Node { name: name.into(), routers: vec![router], ..Node::default() }
    }

    #[test]
    fn the_times_of_a_node_with_a_wrong_clock_are_converted() {
        for (time, offset, since) in [(3700, Some(3600.0), 90), (110, None, 100)] {
            let mut other = node("lb2", Some(State::Backup), time - 10);
            (other.version, other.time) = ("1".into(), Timestamp::from_micros(time * 1_000_000));
            align_clock(&mut other, NOW);
            assert_eq!((other.clock_offset, other.routers[0].since.secs()), (offset, since));
        }
    }

    #[test]
    fn nodes_with_the_same_router_id_get_distinct_names() {
        let other = Node { address: Some([198, 51, 100, 12].into()), ..node("LVS", None, 0) };
        let mut nodes = [node("LVS", None, 0), other];
        name_apart(&mut nodes);
        assert_eq!(nodes.map(|node| node.name), ["LVS", "LVS (198.51.100.12)"]);
    }

    #[test]
    fn routers_are_matched_by_vrid_and_name_or_address() {
        let mut other = node("lb2", Some(State::Backup), 10);
        other.routers[0].name = "web_backup".into();
        let nodes = [node("lb1", Some(State::Master), 10), other.clone()];
        assert_eq!(Row::all(&nodes).len(), 1);
        // The same VRID on another network.
        other.routers[0].address = "203.0.113.1".into();
        let nodes = [node("lb1", Some(State::Master), 10), other];
        assert_eq!(Row::all(&nodes).len(), 2);
    }
}
