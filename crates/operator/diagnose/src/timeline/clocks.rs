//! Puts all events on one time axis, despite clock steps and offsets between nodes.
//!
//! Within a boot, the monotonic clock gives the order. A change in its difference from the wall clock reveals a clock
//! step, and earlier times are shifted by that step. Offsets between nodes are measured from adverts: when a router
//! becomes MASTER or resigns, the others receive its advert within a millisecond.

use std::collections::BTreeMap;

use control::journal::{Entry, EntryContent};
use control::{Record, Severity, Timestamp};
use sorting::Arrange as _;

use super::ClockDifference;

/// Smaller clock steps are ignored (microseconds).
const MIN_STEP: i64 = 1_000_000;
/// A running role detects a clock step within this time (microseconds).
const DETECTION_TIME: u64 = 5_000_000;
/// The kind of event that reports a clock step.
const CLOCK_SET: &str = "clock-set";
/// Adverts that show the same offset agree within this time (microseconds).
const TOLERANCE: i64 = 200_000;
/// The largest offset that is accepted from a single advert, which may instead be the first one received after a link
/// outage (microseconds).
const MAX_SINGLE_OFFSET: i64 = 10_000_000;
/// Number of the latest sent adverts, and of received ones, that are compared.
const MAX_ADVERTS: usize = 256;

/// Sorts the entries by a common time.
pub(super) fn correct(
    entries: Vec<Entry>,
    nodes: &[String],
) -> (Vec<(Timestamp, Entry)>, Vec<ClockDifference>) {
    let mut by_node: BTreeMap<usize, Vec<Entry>> = BTreeMap::new();
    for entry in entries {
        let index = nodes.iter().position(|node| *node == entry.node).unwrap_or_default();
        by_node.entry(index).or_default().push(entry);
    }
    let mut all: Vec<(Timestamp, Entry)> = Vec::new();
    let (mut first, mut differences) = (None, Vec::new());
    for entries in by_node.into_values() {
        let mut entries = correct_steps(entries);
        let observed = Adverts::of(&entries);
        match &first {
            None => first = Some(observed),
            Some(first) => {
                if let Some((ahead, adverts)) = difference(first, &observed) {
                    for (at, _) in &mut entries {
                        *at = shifted(*at, -ahead);
                    }
                    let node = entries.first().map_or_else(String::new, |it| it.1.node.clone());
                    let ahead = ahead as f64 / 1e6;
                    differences.push(ClockDifference { node, ahead, adverts });
                }
            }
        }
        all.extend(entries);
    }
    all.arrange_by_key(|(at, _)| *at);
    (all, differences)
}

fn shifted(at: Timestamp, by: i64) -> Timestamp {
    Timestamp::from_micros(at.micros.saturating_add_signed(by))
}

/// The entries of one node in order, with their times corrected to the clock setting at the end of each boot. Adds an
/// event for each clock step.
fn correct_steps(entries: Vec<Entry>) -> Vec<(Timestamp, Entry)> {
    let mut boots: Vec<(String, Vec<Entry>)> = Vec::new();
    for entry in entries {
        match boots.iter_mut().find(|(boot, _)| *boot == entry.boot) {
            Some((_, known)) => known.push(entry),
            None => boots.push((entry.boot.clone(), vec![entry])),
        }
    }
    let mut out = Vec::new();
    for (_, mut entries) in boots {
        entries.arrange_by_key(|entry| entry.up);
        // Iterates backwards, because the last setting is the reference.
        let (mut later, mut by) = (None, 0_i64);
        // A role that was running has reported the step itself, shortly afterwards.
        let mut reported: Option<Timestamp> = None;
        let mut corrected = Vec::with_capacity(entries.len());
        for entry in entries.into_iter().rev() {
            let shown = wall(&entry);
            let booted = shown.micros.cast_signed() - entry.up.micros.cast_signed();
            let step = later.map_or(0, |later: i64| later - booted);
            if step.abs() >= MIN_STEP {
                by += step;
                let is_reported =
                    reported.is_some_and(|at| at.micros - entry.up.micros < DETECTION_TIME);
                if !is_reported {
                    corrected.push((shifted(shown, by), set_clock(&entry, step)));
                }
            }
            if entry.event().is_some_and(|event| event.kind == CLOCK_SET) {
                reported = Some(entry.up);
            }
            later = Some(booted);
            corrected.push((shifted(shown, by), entry));
        }
        out.extend(corrected.into_iter().rev());
    }
    out
}

/// The wall clock time of an entry.
fn wall(entry: &Entry) -> Timestamp {
    match &entry.what {
        EntryContent::Event(record) => record.time,
        EntryContent::Input(input) => {
            Timestamp::from_micros(u64::try_from(input.time.unix.as_micros()).unwrap_or(u64::MAX))
        }
    }
}

/// An event for a clock step after this entry.
fn set_clock(before: &Entry, step: i64) -> Entry {
    let direction = if step > 0 { "forward" } else { "back" };
    let record = Record {
        seq: 0,
        time: wall(before),
        severity: Severity::Warning,
        subject: None,
        kind: CLOCK_SET.to_owned(),
        from: None,
        to: None,
        message: format!("the clock was set {direction} by {}", control::span(step as f64 / 1e6)),
        cause: None,
        hint: Some("earlier times are corrected for this step".to_owned()),
    };
    Entry {
        number: 0,
        peer: None,
        repeated: 0,
        what: EntryContent::Event(record),
        ..before.clone()
    }
}

/// The adverts that a node sent or received at a transition, which other nodes receive immediately.
struct Adverts {
    sent: Vec<Advert>,
    received: Vec<Advert>,
}

#[derive(Clone, Copy, PartialEq)]
struct Advert {
    at: Timestamp,
    /// The sender's address.
    address: std::net::IpAddr,
    /// The sender resigns; otherwise it becomes MASTER.
    resigns: bool,
}

impl Adverts {
    fn of(entries: &[(Timestamp, Entry)]) -> Self {
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        for (at, entry) in entries {
            let Some(event) = entry.event() else { continue };
            let becomes_master =
                event.kind == "transition" && event.to.as_deref() == Some("MASTER");
            let advert = |address, resigns| Advert { at: *at, address, resigns };
            if let Some(address) = entry.address
                && (becomes_master || event.kind == "yielding")
            {
                sent.push(advert(address, !becomes_master));
            }
            let resigns = matches!(event.kind.as_str(), "master-resigned" | "other-resigned");
            let takes_over =
                matches!(event.kind.as_str(), "master-changed" | "higher-priority" | "yielded");
            if let Some(peer) = entry.peer
                && (resigns || takes_over)
            {
                received.push(advert(peer, resigns));
            }
        }
        Self { sent: latest(sent), received: latest(received) }
    }
}

/// The latest adverts. Those of instances that change state together count as one.
fn latest(mut observed: Vec<Advert>) -> Vec<Advert> {
    observed.dedup_by(|next, advert| {
        let gap = next.at.micros.abs_diff(advert.at.micros);
        (next.address, next.resigns) == (advert.address, advert.resigns) && gap < TOLERANCE as u64
    });
    observed.split_off(observed.len().saturating_sub(MAX_ADVERTS))
}

/// How far the clock of `other` is ahead of that of `first` in microseconds, and how many adverts show it. This is the
/// offset that most adverts agree on; in a tie, the smallest.
fn difference(first: &Adverts, other: &Adverts) -> Option<(i64, usize)> {
    let pairs = |sent: &[Advert], received: &[Advert], sign: i64| -> Vec<i64> {
        let same = |a: &Advert, b: &Advert| (a.address, a.resigns) == (b.address, b.resigns);
        let gap = |a: &Advert, b: &Advert| b.at.micros.cast_signed() - a.at.micros.cast_signed();
        let of = |it: &Advert| -> Vec<i64> {
            received
                .iter()
                .filter(|other| same(it, other))
                .map(|other| sign * gap(it, other))
                .collect()
        };
        sent.iter().flat_map(of).collect()
    };
    let mut all = pairs(&first.sent, &other.received, 1);
    all.extend(pairs(&other.sent, &first.received, -1));
    all.sort_unstable();
    let mut best: Option<(usize, i64)> = None;
    for (index, &from) in all.iter().enumerate() {
        let agreeing = all[index..].iter().take_while(|it| **it - from <= TOLERANCE).count();
        let middle = all[index + agreeing / 2];
        let better = best.is_none_or(|(most, known)| {
            agreeing > most || (agreeing == most && middle.abs() < known.abs())
        });
        if better {
            best = Some((agreeing, middle));
        }
    }
    let (adverts, ahead) = best?;
    (adverts > 1 || ahead.abs() <= MAX_SINGLE_OFFSET).then_some((ahead, adverts))
}
