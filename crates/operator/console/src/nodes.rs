//! The summary of this node for other nodes and the status page, and problems that span several nodes.

use std::collections::BTreeMap;

use control::daemon::Status;
use control::journal::Entry;
use control::overview::{Announced, Kind, Node, Period, Problem, Router, Weight};
use control::snapshot::{Announcement, Instance, Item, State};
use control::{Record, Timestamp};

use crate::daemon::FAILOVER;
use crate::{drift, problems};

/// Maximum number of states of a router from before the role started.
const MAX_EARLIER_STATES: usize = 64;

/// The smallest clock offset that is reported, in seconds. A node's summary may be cached for several seconds.
pub(crate) const CLOCK_TOLERANCE: f64 = 60.0;

/// The state that an event starts, if it is a transition.
fn change(record: &Record) -> Option<Period> {
    let state = match record.to.as_deref()? {
        "MASTER" => State::Master,
        "BACKUP" => State::Backup,
        "FAULT" => State::Fault,
        "INIT" => State::Init,
        _ => return None,
    };
    Some(Period { since: record.time, state })
}

impl From<&Instance> for RouterSummary {
    fn from(instance: &Instance) -> Self {
        let mut states: Vec<_> = instance.history.iter().filter_map(change).collect();
        if states.is_empty() {
            states.push(Period { since: instance.since, state: instance.state });
        }
        Self(Router {
            name: instance.name.clone(),
            vrid: instance.vrid,
            ip_version: instance.ip_version,
            address: instance.addresses.first().map(Item::address).unwrap_or_default().to_owned(),
            state: Some(instance.state),
            since: instance.since,
            priority: instance.priority.effective,
            handed_over: instance.handed_over,
            states,
        })
    }
}

struct RouterSummary(Router);

/// The summary of this node. `past` has the entries of its journals.
pub(crate) fn here(status: &Status, past: &[Entry], now: Timestamp) -> Node {
    let instances = || status.failover.iter().flat_map(|snapshot| &snapshot.instances);
    let failover = status.failover.as_ref().map(|snapshot| &snapshot.node.router_id);
    let balancer = status.balancing.as_ref().map(|balancing| &balancing.node.router_id);
    let announcements = status.failover.iter().flat_map(|snapshot| &snapshot.announcements);
    Node {
        name: failover.or(balancer).cloned().unwrap_or_default(),
        version: status.daemon.version.clone(),
        started: status.daemon.started,
        time: now,
        sources: instances().filter_map(|instance| instance.source).collect(),
        routers: instances().map(|instance| router_summary(instance, past)).collect(),
        announcements: Some(announcements.flat_map(announced).collect()),
        problems: problems::of(status, now),
        ..Node::default()
    }
}

fn announced(of: &Announcement) -> impl Iterator<Item = Announced> {
    of.addresses.iter().map(|item| Announced {
        name: of.name.clone(),
        address: item.address().to_owned(),
        announced: of.is_heard() && item.set,
        since: of.since,
    })
}

/// The summary of an instance, including its states from before the role started.
fn router_summary(instance: &Instance, past: &[Entry]) -> Router {
    let RouterSummary(mut router) = instance.into();
    let first = router.states.first().map(|period| period.since).unwrap_or_default();
    let earlier = past.iter().filter(|entry| entry.role == FAILOVER).filter_map(Entry::event);
    let earlier = earlier
        .filter(|event| event.subject.as_ref() == Some(&instance.name) && event.time < first)
        .filter_map(change);
    let mut states: Vec<_> = earlier.collect();
    states.drain(..states.len().saturating_sub(MAX_EARLIER_STATES));
    states.append(&mut router.states);
    router.states = states;
    router
}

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

    fn states(&self) -> impl Iterator<Item = State> {
        self.cells.iter().flatten().filter_map(|router| router.state)
    }

    /// Whether exactly one node has the address, and all others could take over.
    pub(crate) fn is_healthy(&self) -> bool {
        self.states().filter(|state| *state == State::Master).count() == 1
            && !self.states().any(|state| matches!(state, State::Fault | State::Init))
    }
}

/// Seconds after which two masters, or none, no longer count as a takeover in progress.
const TAKEOVER_GRACE: f64 = 3.0;

/// Whether the summary of a node comes from its API, and not only from its adverts.
pub(crate) fn has_answered(node: &Node) -> bool {
    node.silent.is_none() && !node.version.is_empty()
}

/// Addresses that no node announces. A withdrawal on a single node may be intended.
fn unannounced(nodes: &[Node], now: Timestamp) -> Vec<Problem> {
    // If no other node is queried, their announcements are unknown.
    if !nodes.iter().skip(1).any(|node| node.announcements.is_some() || node.silent.is_some()) {
        return Vec::new();
    }
    let (weight, who) = match nodes.iter().all(|node| node.announcements.is_some()) {
        true => (Weight::Outage, "no node"),
        false => (Weight::Degraded, "no reachable node"),
    };
    let mut addresses: BTreeMap<&str, Vec<&Announced>> = BTreeMap::new();
    for it in nodes.iter().flat_map(|node| node.announcements.iter().flatten()) {
        addresses.entry(&it.address).or_default().push(it);
    }
    let problem = |on_nodes: Vec<&Announced>| {
        let last = on_nodes.iter().max_by_key(|it| it.since)?;
        let is_out =
            on_nodes.iter().all(|it| !it.announced) && last.since.until(now) >= TAKEOVER_GRACE;
        is_out.then(|| Problem {
            weight,
            subject: last.name.clone(),
            what: format!("{who} announces {}", last.address),
            remedy: "check on each node why it is withdrawn".to_owned(),
            command: format!("standfast explain {}", last.name),
            since: Some(last.since),
            ..Problem::default()
        })
    };
    addresses.into_values().filter_map(problem).collect()
}

/// The problems that only a comparison of all nodes reveals.
pub(crate) fn together(nodes: &[Node], now: Timestamp) -> Vec<Problem> {
    let mut found = unannounced(nodes, now);
    for row in Row::all(nodes) {
        let masters: Vec<_> = row
            .cells
            .iter()
            .zip(nodes)
            .filter_map(|(cell, node)| {
                let router = cell.filter(|router| router.state == Some(State::Master))?;
                Some((node, router.since))
            })
            .collect();
        let since = row.cells.iter().flatten().map(|router| router.since).max();
        let is_short = since.is_none_or(|since| since.until(now) < TAKEOVER_GRACE);
        let is_reported = nodes.iter().flat_map(|node| &node.problems).any(|problem| {
            problem.kind == Some(Kind::TwoMasters) && problem.subject == row.router.name
        });
        let is_known = row.cells.iter().all(|cell| cell.is_none_or(|it| it.state.is_some()));
        let problem = Problem { subject: row.router.name.clone(), since, ..Problem::default() };
        // A node in FAULT ignores adverts, so it knows the state of the others only if they respond.
        let has_answered = |node: &Node| !node.version.is_empty();
        let is_alone = row.states().eq([State::Fault]) && !nodes.iter().skip(1).any(has_answered);
        if is_alone && is_known && !is_short {
            found.push(Problem {
                what: format!("unknown whether another node has {}", row.router.address),
                why: "this node is in FAULT, and no other node is configured or reachable"
                    .to_owned(),
                remedy: "check the other nodes".to_owned(),
                command: "standfast status".to_owned(),
                weight: Weight::Degraded,
                ..problem
            });
        } else if masters.is_empty() && is_known && !is_short {
            found.push(Problem {
                weight: Weight::Outage,
                what: format!("no node has {}", row.router.address),
                why: "none of the nodes is MASTER".to_owned(),
                ..problem
            });
        } else if masters.len() > 1 && !is_short && !is_reported {
            let names: Vec<_> = masters.iter().map(|(node, _)| node.name.as_str()).collect();
            found.push(Problem {
                weight: Weight::Outage,
                what: format!("{} are MASTER at the same time", names.join(" and ")),
                why: "they do not receive each other's adverts".to_owned(),
                remedy: "check whether a firewall or the network drops VRRP (IP protocol 112)"
                    .to_owned(),
                command: "tcpdump -ni any vrrp".to_owned(),
                ..problem
            });
        }
    }
    // A listed node that is too old is reported for its version.
    for node in nodes.iter().filter(|it| !(it.listed && it.too_old)) {
        if let Some(reason) = &node.silent {
            found.push(Problem {
                // A node that is known only by its adverts may be a Keepalived.
                kind: node.listed.then_some(Kind::UnreachableNode),
                subject: node.name.clone(),
                peer: node.address,
                what: "the node's API is unreachable".to_owned(),
                why: reason.trim_start_matches("unreachable: ").to_owned(),
                remedy:
                    "check that Standfast runs there, and its `api_listen`, tokens and firewall"
                        .to_owned(),
                ..Problem::default()
            });
        }
    }
    found.extend(drift::of(nodes));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_micros(100_000_000);

    fn node(name: &str, state: Option<State>, since: u64) -> Node {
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

    fn found(nodes: &[Node]) -> Vec<String> {
        together(nodes, NOW).into_iter().map(|problem| problem.what).collect()
    }

    #[test]
    fn an_address_that_no_node_announces_is_a_problem() {
        let announcements = Some(vec![Announced::default()]);
        let withdrawn = Node { version: "2".into(), announcements, ..Node::default() };
        assert_eq!(found(&[withdrawn.clone(), withdrawn]), ["no node announces "]);
    }

    #[test]
    fn address_with_no_master_or_two_is_a_problem() {
        use State::{Backup, Fault, Master};
        let pair = |a, b, since| [node("lb1", Some(a), since), node("lb2", Some(b), since)];
        assert_eq!(found(&pair(Master, Backup, 10)), Vec::<String>::new());
        assert_eq!(found(&pair(Master, Master, 10)), ["lb1 and lb2 are MASTER at the same time"]);
        assert_eq!(found(&pair(Backup, Fault, 10)), ["no node has 198.51.100.100"]);
        // A takeover in progress: the nodes were queried at different times.
        assert_eq!(found(&pair(Master, Master, 99)), Vec::<String>::new());
        assert_eq!(found(&pair(Backup, Backup, 99)), Vec::<String>::new());
        // The other node may have it.
        let unknown = [node("lb1", Some(Fault), 10), node("lb2", None, 0)];
        assert_eq!(found(&unknown), Vec::<String>::new());
        let alone = [node("lb1", Some(Fault), 10)];
        assert_eq!(found(&alone), ["unknown whether another node has 198.51.100.100"]);
        let silent = Node { silent: Some("timed out".into()), ..Node::default() };
        assert_eq!(found(&[alone[0].clone(), silent])[0], found(&alone)[0]);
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
    fn problem_reported_by_a_node_is_not_repeated() {
        let mut nodes =
            [node("lb1", Some(State::Master), 10), node("lb2", Some(State::Master), 10)];
        nodes[1].problems = vec![Problem {
            subject: "WEB".into(),
            kind: Some(Kind::TwoMasters),
            ..Problem::default()
        }];
        assert_eq!(found(&nodes), Vec::<String>::new());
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
