//! Compares the nodes of a group: what differs between them, and which standby could not serve. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use control::daemon::list_of;
use control::drift::{Digests, Item, ItemKind, ProxyState, Serving};
use control::overview::{Kind, Node, Problem, Router, Weight};
use control::snapshot::State;

use crate::nodes::{Row, has_answered};

/// The problems between this node, which is the first, and the nodes that `api_node` lists. The subject of each is the
/// name of a node.
pub(crate) fn of(nodes: &[Node]) -> Vec<Problem> {
    let Some((here, others)) = nodes.split_first() else { return Vec::new() };
    let mut found = standbys(nodes);
    for other in others.iter().filter(|it| it.listed) {
        found.extend(version(here, other));
        if let Some((ours, theirs)) = here.digests.as_ref().zip(other.digests.as_ref()) {
            found.extend(files((here, ours), (other, theirs)));
        }
        found.extend(overrides(here, other));
        found.extend(clock(here, other));
    }
    if nodes.iter().any(|it| it.applying) {
        for problem in found.iter_mut().filter(|it| it.kind.is_some_and(Kind::is_about_files)) {
            problem.weight = Weight::Intended;
            "`standfast apply` or `rollback` is in progress".clone_into(&mut problem.remedy);
        }
    }
    found
}

fn problem(kind: Kind, node: &Node, what: String) -> Problem {
    Problem { kind: Some(kind), subject: node.name.clone(), what, ..Problem::default() }
}

fn version(here: &Node, other: &Node) -> Option<Problem> {
    let why = match &other.silent {
        Some(reason) if other.too_old => reason.clone(),
        None if has_answered(other) && other.version != here.version => {
            format!("it runs {}, and {} runs {}", other.version, here.name, here.version)
        }
        _ => return None,
    };
    Some(Problem {
        why,
        remedy: "install the same version on all nodes, and run `standfast upgrade`".to_owned(),
        ..problem(Kind::OtherVersion, other, "the version of Standfast differs".to_owned())
    })
}

fn overrides(here: &Node, other: &Node) -> Option<Problem> {
    let (ours, theirs) = (here.overrides.as_ref()?, other.overrides.as_ref()?);
    let (ours, theirs) = (BTreeSet::from_iter(ours), BTreeSet::from_iter(theirs));
    let only = [(ours.difference(&theirs), here), (theirs.difference(&ours), other)];
    let differences: Vec<_> = only
        .into_iter()
        .flat_map(|(commands, node)| {
            commands.map(move |it| format!("{it} (only on {})", node.name))
        })
        .collect();
    (!differences.is_empty()).then(|| Problem {
        why: listed(&differences),
        remedy: "`standfast server list` shows them; repeat or end the override without --local"
            .to_owned(),
        ..problem(Kind::OtherOverride, other, format!("server overrides differ from {}", here.name))
    })
}

fn clock(here: &Node, other: &Node) -> Option<Problem> {
    let offset = other.clock_offset?;
    let side = if offset > 0.0 { "ahead of" } else { "behind" };
    let what = format!("the clock is {} {side} that of {}", control::span(offset), here.name);
    Some(Problem {
        remedy: "enable time synchronization on both nodes: `timedatectl set-ntp true`".to_owned(),
        ..problem(Kind::OtherClock, other, what)
    })
}

/// One problem for each kind of item that differs.
fn files((here, ours): (&Node, &Digests), (other, theirs): (&Node, &Digests)) -> Vec<Problem> {
    if ours.key != theirs.key {
        return vec![Problem {
            why: "its files cannot be compared".to_owned(),
            remedy: "give all nodes the same `api_token`, and reload them".to_owned(),
            ..problem(Kind::OtherToken, other, format!("api_token differs from {}", here.name))
        }];
    }
    let mut pairs: BTreeMap<(ItemKind, &str), [Option<&Item>; 2]> = BTreeMap::new();
    for (side, digests) in [ours, theirs].into_iter().enumerate() {
        for item in &digests.items {
            pairs.entry((item.kind, &item.name)).or_default()[side] = Some(item);
        }
    }
    let mut differences: BTreeMap<ItemKind, Vec<String>> = BTreeMap::new();
    for ((kind, name), pair) in pairs {
        let text = match pair {
            [Some(ours), Some(theirs)] if ours.matches(theirs) => continue,
            [Some(_), Some(_)] => name.to_owned(),
            // A node lists its ACME certificate in a `crt` directory only after the next reload.
            [Some(only), None] | [None, Some(only)] if only.digest.is_none() => continue,
            [None, _] => format!("{name} (only on {})", other.name),
            [_, None] => format!("{name} (only on {})", here.name),
        };
        differences.entry(kind).or_default().push(text);
    }
    let problem = |(kind, names): (ItemKind, Vec<String>)| {
        let (kind, what) = match kind {
            ItemKind::Section => (Kind::OtherConfiguration, "haproxy.cfg"),
            ItemKind::Certificate => (Kind::OtherCertificate, "a certificate"),
            ItemKind::Map => (Kind::OtherMap, "a map or ACL file"),
            ItemKind::File => (Kind::OtherFile, "a file that haproxy.cfg names"),
            ItemKind::Unknown => return None,
        };
        Some(Problem {
            why: listed(&names),
            remedy: "run `standfast apply` on the node that has the right files".to_owned(),
            ..problem(kind, other, format!("{what} differs from {}", here.name))
        })
    };
    differences.into_iter().filter_map(problem).collect()
}

/// The first names, and the number of the others.
pub(crate) fn listed(names: &[String]) -> String {
    list_of(&names.iter().map(String::as_str).collect::<Vec<_>>())
}

/// One problem for each node that could not take over a virtual IP from its master.
fn standbys(nodes: &[Node]) -> Vec<Problem> {
    let mut masters: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    let mut faults: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    let is_member = |index: usize| {
        let listed = if index == 0 { nodes } else { &nodes[index..=index] };
        listed.iter().any(|it| it.listed && has_answered(it))
    };
    for row in Row::all(nodes) {
        let cells = || {
            let cells = row.cells.iter().enumerate().filter(|(index, _)| is_member(*index));
            cells.filter_map(|(index, cell)| Some((index, (*cell)?)))
        };
        let Some((master, _)) = cells().find(|(_, it)| it.state == Some(State::Master)) else {
            continue;
        };
        for (index, router) in cells().filter(|(_, it)| it.state != Some(State::Master)) {
            masters.entry(index).or_default().insert(master);
            faults.entry(index).or_default().extend(fault(&nodes[index], router));
        }
    }
    let problem = |(index, masters): (usize, BTreeSet<usize>)| {
        let standby = &nodes[index];
        let mut reasons: Vec<_> =
            masters.iter().flat_map(|it| lacks(standby, &nodes[*it])).collect();
        reasons.dedup();
        reasons.extend(faults.remove(&index).filter(|it| !it.is_empty()).map(|it| listed(&it)));
        (!reasons.is_empty()).then(|| Problem {
            why: reasons.join("; "),
            remedy: format!("run `standfast doctor` on {}", standby.name),
            ..problem(Kind::UnreadyStandby, standby, "the standby could not serve".to_owned())
        })
    };
    masters.into_iter().filter_map(problem).collect()
}

fn fault(node: &Node, router: &Router) -> Option<String> {
    let cause = node.problems.iter().find(|it| it.subject == router.name && !it.why.is_empty());
    let cause = cause.map(|it| format!(" ({})", it.why)).unwrap_or_default();
    (router.state == Some(State::Fault)).then(|| format!("{} is in FAULT{cause}", router.name))
}

/// Whether a problem says only that a standby is in FAULT, which that node reports itself.
pub(crate) fn repeats_a_fault(problem: &Problem, nodes: &[Node]) -> bool {
    // Other reasons would come first.
    let is_first = |node: &Node| {
        node.routers.iter().filter_map(|it| fault(node, it)).any(|it| problem.why.starts_with(&it))
    };
    problem.kind == Some(Kind::UnreadyStandby)
        && nodes.iter().filter(|it| it.name == problem.subject).any(is_first)
}

/// What works on the master, and not on the standby.
fn lacks(standby: &Node, master: &Node) -> Vec<String> {
    let Some((has, needs)) = standby.serving.as_ref().zip(master.serving.as_ref()) else {
        return Vec::new();
    };
    let missing = |text: &str, part: fn(&Serving) -> &Vec<String>| {
        let has: BTreeSet<&String> = part(has).iter().collect();
        let missing: Vec<&str> =
            part(needs).iter().filter(|it| !has.contains(it)).map(String::as_str).collect();
        (!missing.is_empty()).then(|| format!("{text} {}", list_of(&missing)))
    };
    let mut reasons = Vec::new();
    match has.proxy {
        _ if needs.frontends.is_empty() => {}
        ProxyState::Absent => reasons.push("its proxy is not running".to_owned()),
        ProxyState::Stopping => reasons.push("its proxy is stopping".to_owned()),
        ProxyState::Stalled => reasons.push("its proxy is stalled".to_owned()),
        ProxyState::Unknown => {}
        ProxyState::Running => {
            reasons.extend(missing("it lacks frontend", |it| &it.frontends));
            reasons.extend(missing("it has no usable server in backend", |it| &it.backends));
        }
    }
    reasons.extend(missing("it has no usable server in virtual server", |it| &it.virtual_servers));
    reasons
}

/// Why this node, which is the first, should not hand an instance over. `None`: the successor can serve, or nothing is
/// known about it.
pub(crate) fn objection(nodes: &[Node], instance: &str) -> Option<String> {
    let (here, others) = nodes.split_first()?;
    let ours = here.routers.iter().find(|it| it.name == instance)?;
    if ours.state != Some(State::Master) {
        return None;
    }
    let candidates = others
        .iter()
        .filter_map(|node| Some((node, node.routers.iter().find(|it| it.is_same(ours))?)));
    // As in the election: a router that has handed over lets the others go first.
    let rank = |(node, router): &(&Node, &Router)| {
        let is_family = |ip: &&std::net::IpAddr| ip.is_ipv4() == (router.ip_version == 4);
        let address = node.sources.iter().find(is_family).copied().or(node.address);
        (router.state != Some(State::Fault), !router.handed_over, router.priority, address)
    };
    let (successor, router) = candidates.max_by_key(rank)?;
    let reasons = match fault(successor, router) {
        // A node of which nothing is known may still take over.
        Some(_) if !others.iter().all(has_answered) => return None,
        Some(fault) => vec![fault],
        None => lacks(successor, here),
    };
    (!reasons.is_empty())
        .then(|| format!("{} could not serve: {}", successor.name, reasons.join("; ")))
}

#[cfg(test)]
mod tests;
