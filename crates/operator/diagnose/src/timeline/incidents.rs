//! Finds the events that belong together, and what caused them.

use std::collections::{BTreeSet, HashMap};

use control::journal::PROXY;
use control::{Severity, Timestamp};

use super::{Incident, Moment};

/// A longer gap ends an incident, in microseconds. A router waits for up to four seconds before it takes over.
const MAX_GAP: u64 = 5_000_000;
/// The longest incident, in microseconds. Events that continue start a new one.
const MAX_DURATION: u64 = 60_000_000;
/// After a gap of this length a new cause starts its own incident, in microseconds.
const NEW_CAUSE_GAP: u64 = 1_500_000;

/// Maximum number of events of one kind and role in an incident.
const MAX_SHOWN: usize = 8;

/// How likely an event is to have caused others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// An operator's command or an external event.
    Cause,
    /// Something observed on the network or on other nodes.
    Symptom,
    /// A result of other events.
    Consequence,
}

fn rank(moment: &Moment) -> Rank {
    match moment.event.kind.as_str() {
        // The balancer has a separate event for the check; a proxy reports both in one event.
        "server-up" | "server-down" if moment.role == PROXY => Rank::Cause,
        "order" | "reloaded" | "reload-refused" | "died" | "cut-off" | "orphaned" | "stopping"
        | "upgraded" | "clock-set" | "stood-still" | "tracker-down" | "tracker-up"
        | "check-down" | "check-up" | "removed-by-others" | "firewall-drops" | "second-master"
        | "duplicate-address" | "rejected" | "same-priority" | "unfit" | "fit" | "ipvs-lost"
        | "ipvs-found" | "name-changed" | "server-maintained" | "server-released"
        | "server-drained" | "server-undrained" | "server-stopping" | "drain-began"
        | "disabled" | "enabled" | "ordered-weight" | "frontend-paused" | "frontend-resumed"
        | "frontend-shut-down" | "override-expired" => Rank::Cause,
        "transition" | "priority-changed" | "group-transition" | "advert-timeout" | "yielding"
        | "yielded" | "handed-over" | "reclaimed" | "handover-failed" | "resumed" | "restarted"
        | "stopped" | "server-up" | "server-down" | "quorum-gained" | "quorum-lost"
        | "sorry-server-in" | "sorry-server-out" | "pool-added" | "pool-removed" | "backend-up"
        | "backend-down" | "script-failed" | "weight-changed" | "removed" | "added" | "changed"
        | "handover-ended" | "master-watched" => Rank::Consequence,
        _ => Rank::Symptom,
    }
}

/// Groups events, which must be sorted by time.
pub(super) fn of(moments: impl Iterator<Item = Moment>) -> Vec<Incident> {
    let mut incidents: Vec<Incident> = Vec::new();
    for moment in moments {
        match incidents.last_mut() {
            Some(incident) if belongs(&incident.events, &moment) => incident.events.push(moment),
            _ => incidents.push(Incident { events: vec![moment], again: 0, last: None, alike: 0 }),
        }
    }
    for incident in &mut incidents {
        let causes = incident.events.iter().enumerate();
        let first = causes.min_by_key(|(index, moment)| (rank(moment), *index));
        let first = first.map_or(0, |(index, _)| index);
        incident.events[..=first].rotate_right(1);
    }
    fold(incidents)
}

/// An incident that repeats within this time is reported once, in microseconds.
const REPEAT_WINDOW: u64 = 600_000_000;
/// Number of earlier incidents that are searched for a repetition: flapping alternates between two or three.
const LOOKBACK: usize = 3;

/// Merges repetitions of an incident.
fn fold(all: Vec<Incident>) -> Vec<Incident> {
    let mut folded: Vec<(BTreeSet<String>, Incident)> = Vec::new();
    for incident in all {
        let keys: BTreeSet<String> = incident.events.iter().map(Moment::repeat_key).collect();
        let near = folded.len().saturating_sub(LOOKBACK);
        let same = folded[near..].iter_mut().find(|(known, before)| {
            *known == keys
                && incident.start().micros.saturating_sub(before.end().micros) <= REPEAT_WINDOW
        });
        match same {
            Some((_, before)) => {
                before.again += 1;
                before.last = Some(incident.end());
            }
            None => folded.push((keys, incident)),
        }
    }
    folded.into_iter().map(|(_, incident)| incident).collect()
}

fn belongs(events: &[Moment], next: &Moment) -> bool {
    let (Some(first), Some(last)) = (events.first(), events.last()) else { return false };
    let gap = next.at.micros.saturating_sub(last.at.micros);
    let duration = next.at.micros.saturating_sub(first.at.micros);
    let is_new_cause = rank(next) == Rank::Cause
        && gap > NEW_CAUSE_GAP
        && events.iter().any(|moment| rank(moment) == Rank::Consequence);
    gap <= MAX_GAP && duration <= MAX_DURATION && !is_new_cause
}

impl Moment {
    /// A key for detecting repetitions: the event's text without numbers, except in commands and reloads.
    pub(super) fn repeat_key(&self) -> String {
        let event = &self.event;
        let mut text = format!("{} {}", event.kind, self.description());
        if !matches!(event.kind.as_str(), "order" | "reloaded" | "reload-refused") {
            text.retain(|c| !c.is_ascii_digit());
        }
        // The names of nodes, instances and servers often differ only by a number.
        format!("{} {text} {}", self.node, event.subject.as_deref().unwrap_or_default())
    }
}

impl Incident {
    fn start(&self) -> Timestamp {
        self.events.iter().map(|moment| moment.at).min().unwrap_or_default()
    }

    /// The time of the last event of its last repetition.
    fn end(&self) -> Timestamp {
        let last = self.events.iter().map(|moment| moment.at).max();
        self.last.or(last).unwrap_or_default()
    }

    /// Omits repetitive events. Of many events of one kind, keeps the first ones and those about `name`. Transitions of
    /// virtual routers are always kept.
    pub(super) fn shorten(&mut self, name: Option<&str>) {
        let mut counts: HashMap<(String, String, String), usize> = HashMap::new();
        let before = self.events.len();
        self.events.retain(|Moment { node, role, event, .. }| {
            let count = counts.entry((node.clone(), role.clone(), event.kind.clone())).or_default();
            *count += 1;
            *count <= MAX_SHOWN
                || event.kind == "transition"
                || name.is_some_and(|name| event.is_about(name))
        });
        self.alike = before - self.events.len();
    }

    /// The highest severity of its events.
    pub fn severity(&self) -> Severity {
        self.events.iter().map(|moment| moment.event.severity).max().unwrap_or(Severity::Info)
    }
}
