//! The problems that span several nodes.

use std::collections::BTreeMap;

use control::Timestamp;
use control::overview::{Announced, Kind, Node, Problem, Weight};
use control::snapshot::State;

use crate::drift;
use crate::nodes::Row;

/// Seconds after which two masters, or none, no longer count as a takeover in progress.
const TAKEOVER_GRACE: f64 = 3.0;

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
pub(crate) fn of_group(nodes: &[Node], now: Timestamp) -> Vec<Problem> {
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
    use crate::nodes::tests::{NOW, node};

    fn found(nodes: &[Node]) -> Vec<String> {
        of_group(nodes, NOW).into_iter().map(|problem| problem.what).collect()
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
}
