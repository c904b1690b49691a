//! Puts all events on one time axis, despite clock steps and offsets between nodes.
//!
//! Within a boot, the monotonic clock gives the order. A change in its difference from the wall clock reveals a clock
//! step, and earlier times are shifted by that step. Offsets between nodes are measured from adverts: when a router
//! becomes MASTER or resigns, the others receive its advert within a millisecond.

use std::collections::BTreeMap;

use control::journal::{Entry, What};
use control::{Record, Severity, Timestamp};
use sorting::Arrange as _;

use super::ClockDifference;

/// Smaller clock steps are ignored (microseconds).
const STEP: i64 = 1_000_000;
/// A running role detects a clock step within this time (microseconds).
const NOTICED: u64 = 5_000_000;
/// The kind of event that reports a clock step.
const CLOCK_SET: &str = "clock-set";
/// Adverts that show the same offset agree within this time (microseconds).
const AGREE: i64 = 200_000;
/// The largest offset that is accepted from a single advert, which may instead be the first one received after a link
/// outage (microseconds).
const SINGLE: i64 = 10_000_000;
/// Number of the latest sent adverts, and of received ones, that are compared.
const SIGNS: usize = 256;

/// Sorts the entries by a common time.
pub(super) fn correct(
    entries: Vec<Entry>,
    nodes: &[String],
) -> (Vec<(Timestamp, Entry)>, Vec<ClockDifference>) {
    let mut by_node: BTreeMap<usize, Vec<Entry>> = BTreeMap::new();
    for entry in entries {
        let place = nodes.iter().position(|node| *node == entry.node).unwrap_or_default();
        by_node.entry(place).or_default().push(entry);
    }
    let mut all: Vec<(Timestamp, Entry)> = Vec::new();
    let (mut first, mut differences) = (None, Vec::new());
    for entries in by_node.into_values() {
        let mut entries = straighten(entries);
        let signs = Signs::of(&entries);
        match &first {
            None => first = Some(signs),
            Some(first) => {
                if let Some((ahead, adverts)) = difference(first, &signs) {
                    for (at, _) in &mut entries {
                        *at = moved(*at, -ahead);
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

fn moved(at: Timestamp, by: i64) -> Timestamp {
    Timestamp::from_micros(at.micros.saturating_add_signed(by))
}

/// The entries of one node in order, with their times corrected to the clock setting at the end of each boot. Adds an
/// event for each clock step.
fn straighten(entries: Vec<Entry>) -> Vec<(Timestamp, Entry)> {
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
        let mut told: Option<Timestamp> = None;
        let mut straight = Vec::with_capacity(entries.len());
        for entry in entries.into_iter().rev() {
            let shown = wall(&entry);
            let booted = shown.micros.cast_signed() - entry.up.micros.cast_signed();
            let step = later.map_or(0, |later: i64| later - booted);
            if step.abs() >= STEP {
                by += step;
                let is_told = told.is_some_and(|at| at.micros - entry.up.micros < NOTICED);
                if !is_told {
                    straight.push((moved(shown, by), set_clock(&entry, step)));
                }
            }
            if entry.event().is_some_and(|event| event.kind == CLOCK_SET) {
                told = Some(entry.up);
            }
            later = Some(booted);
            straight.push((moved(shown, by), entry));
        }
        out.extend(straight.into_iter().rev());
    }
    out
}

/// The wall clock time of an entry.
fn wall(entry: &Entry) -> Timestamp {
    match &entry.what {
        What::Event(record) => record.time,
        What::Input(input) => {
            Timestamp::from_micros(u64::try_from(input.time.unix.as_micros()).unwrap_or(u64::MAX))
        }
    }
}

/// An event for a clock step after this entry.
fn set_clock(before: &Entry, step: i64) -> Entry {
    let way = if step > 0 { "forward" } else { "back" };
    let record = Record {
        seq: 0,
        time: wall(before),
        severity: Severity::Warning,
        subject: None,
        kind: CLOCK_SET.to_owned(),
        from: None,
        to: None,
        message: format!("the clock was set {way} by {}", control::span(step as f64 / 1e6)),
        cause: None,
        hint: Some("earlier times are corrected for this step".to_owned()),
    };
    Entry { number: 0, peer: None, repeated: 0, what: What::Event(record), ..before.clone() }
}

/// The adverts that a node sent or received at a transition, which other nodes receive immediately.
struct Signs {
    said: Vec<Sign>,
    heard: Vec<Sign>,
}

#[derive(Clone, Copy, PartialEq)]
struct Sign {
    at: Timestamp,
    /// The sender's address.
    address: std::net::IpAddr,
    /// The sender resigns; otherwise it becomes MASTER.
    resigns: bool,
}

impl Signs {
    fn of(entries: &[(Timestamp, Entry)]) -> Self {
        let (mut said, mut heard) = (Vec::new(), Vec::new());
        for (at, entry) in entries {
            let Some(event) = entry.event() else { continue };
            let becomes_master =
                event.kind == "transition" && event.to.as_deref() == Some("MASTER");
            let sign = |address, resigns| Sign { at: *at, address, resigns };
            if let Some(address) = entry.address
                && (becomes_master || event.kind == "yielding")
            {
                said.push(sign(address, !becomes_master));
            }
            let resigns = matches!(event.kind.as_str(), "master-resigned" | "other-resigned");
            let takes_over =
                matches!(event.kind.as_str(), "master-changed" | "higher-priority" | "yielded");
            if let Some(peer) = entry.peer
                && (resigns || takes_over)
            {
                heard.push(sign(peer, resigns));
            }
        }
        Self { said: latest(said), heard: latest(heard) }
    }
}

/// The latest adverts. Those of instances that change state together count as one.
fn latest(mut signs: Vec<Sign>) -> Vec<Sign> {
    signs.dedup_by(|next, sign| {
        let gap = next.at.micros.abs_diff(sign.at.micros);
        (next.address, next.resigns) == (sign.address, sign.resigns) && gap < AGREE as u64
    });
    signs.split_off(signs.len().saturating_sub(SIGNS))
}

/// How far the clock of `other` is ahead of that of `first` in microseconds, and how many adverts show it. This is the
/// offset that most adverts agree on; in a tie, the smallest.
fn difference(first: &Signs, other: &Signs) -> Option<(i64, usize)> {
    let pairs = |said: &[Sign], heard: &[Sign], sign: i64| -> Vec<i64> {
        let same = |a: &Sign, b: &Sign| (a.address, a.resigns) == (b.address, b.resigns);
        let gap = |a: &Sign, b: &Sign| b.at.micros.cast_signed() - a.at.micros.cast_signed();
        let of = |it: &Sign| -> Vec<i64> {
            heard
                .iter()
                .filter(|other| same(it, other))
                .map(|other| sign * gap(it, other))
                .collect()
        };
        said.iter().flat_map(of).collect()
    };
    let mut all = pairs(&first.said, &other.heard, 1);
    all.extend(pairs(&other.said, &first.heard, -1));
    all.sort_unstable();
    let mut best: Option<(usize, i64)> = None;
    for (place, &from) in all.iter().enumerate() {
        let agreeing = all[place..].iter().take_while(|it| **it - from <= AGREE).count();
        let middle = all[place + agreeing / 2];
        let better = best.is_none_or(|(most, known)| {
            agreeing > most || (agreeing == most && middle.abs() < known.abs())
        });
        if better {
            best = Some((agreeing, middle));
        }
    }
    let (adverts, ahead) = best?;
    (adverts > 1 || ahead.abs() <= SINGLE).then_some((ahead, adverts))
}
