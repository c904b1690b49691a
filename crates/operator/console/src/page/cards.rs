//! Merges the problems of all nodes into cards, so that one cause has one card.

use std::net::IpAddr;

use control::daemon::list_of;
use control::overview::{Kind, Node, Nodes, Problem};
use control::snapshot::State;
use sorting::Arrange as _;

use crate::drift;

/// A problem, and the nodes that report it. Without nodes, it concerns the whole group.
pub(super) struct Card<'a> {
    pub(super) problem: Problem,
    pub(super) by: Vec<&'a str>,
}

/// The cards of the group, worst first.
pub(super) fn of(group: &Nodes) -> Vec<Card<'_>> {
    let of_group = group.problems.iter().filter(|it| !drift::repeats_a_fault(it, &group.nodes));
    let mut cards: Vec<_> =
        of_group.map(|it| Card { problem: it.clone(), by: Vec::new() }).collect();
    for node in &group.nodes {
        for problem in &node.problems {
            add(&mut cards, problem, &node.name);
        }
    }
    group.nodes.iter().for_each(|node| merge_silence(&mut cards, node));
    merge_faults(&mut cards);
    cards.arrange_by_key(|card| card.problem.weight);
    cards
}

/// Adds a node's problem. The same problem on several nodes has one card.
fn add<'a>(cards: &mut Vec<Card<'a>>, problem: &Problem, node: &'a str) {
    let is_same = |it: &&mut Card<'_>| {
        (&it.problem.subject, &it.problem.what) == (&problem.subject, &problem.what)
    };
    let Some(card) = cards.iter_mut().find(is_same) else {
        return cards.push(Card { problem: problem.clone(), by: vec![node] });
    };
    // Only the node that has clients knows that they are rejected.
    if problem.weight < card.problem.weight {
        card.problem = problem.clone();
    }
    card.by.push(node);
}

/// The other nodes report by address that this one's adverts have stopped. If its API is unreachable too, that is one
/// failure. If it is in FAULT, its own card has the cause.
fn merge_silence(cards: &mut Vec<Card<'_>>, node: &Node) {
    let is_node_address =
        |address: IpAddr| node.address == Some(address) || node.sources.contains(&address);
    let is_silence =
        |it: &Problem| it.kind == Some(Kind::SilentNode) && it.peer.is_some_and(is_node_address);
    if node.silent.is_none() {
        let is_in_fault = |name: &str| {
            node.routers.iter().any(|it| it.name == name && it.state == Some(State::Fault))
        };
        return cards.retain(|it| !(is_silence(&it.problem) && is_in_fault(&it.problem.subject)));
    }
    let is_api = |it: &Card<'_>| {
        it.by.is_empty() && it.problem.subject == node.name && it.problem.peer == node.address
    };
    let Some(index) = cards.iter().position(is_api) else { return };
    let silences: Vec<_> = cards.extract_if(index.., |it| is_silence(&it.problem)).collect();
    let Some(first) = silences.first() else { return };
    let instances: Vec<_> = silences.iter().map(|it| it.problem.subject.as_str()).collect();
    let problem = &mut cards[index].problem;
    "the node has failed or is disconnected".clone_into(&mut problem.what);
    problem.why = format!(
        "adverts from {} have stopped, so {} took over {}. Its API is unreachable too: {}",
        first.problem.peer.map(|it| it.to_string()).unwrap_or_default(),
        first.by.join(", "),
        list_of(&instances),
        problem.why,
    );
    "check its power, cable and switch port, then run `standfast status` there"
        .clone_into(&mut problem.remedy);
    problem.since = first.problem.since;
}

/// The instances of a node that are in FAULT for the same reason share a card.
fn merge_faults(cards: &mut Vec<Card<'_>>) {
    let mut merged: Vec<(Card<'_>, Vec<String>)> = Vec::new();
    for card in cards.extract_if(.., |it| it.problem.kind == Some(Kind::Fault)) {
        let subject = card.problem.subject.clone();
        match merged
            .iter_mut()
            .find(|(it, _)| (&it.by, &it.problem.why) == (&card.by, &card.problem.why))
        {
            Some((_, subjects)) => subjects.push(subject),
            None => merged.push((card, vec![subject])),
        }
    }
    let merged = merged.into_iter().map(|(mut card, subjects)| {
        card.problem.subject = drift::listed(&subjects);
        card
    });
    cards.splice(..0, merged);
}
