//! Numbers and ranges of numbers (`int`, `len`).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::entry::{Bucket, Entry};
use super::table::{Origin, Table};

#[derive(Debug)]
pub(super) struct Numbers {
    single: Table<i64>,
    /// By the ids of their entries.
    ranges: BTreeMap<u64, (i64, i64, Arc<Entry>)>,
}

impl Numbers {
    pub(super) fn new() -> Self {
        Self { single: Table::with_capacity(0), ranges: BTreeMap::new() }
    }

    pub(super) fn insert(&mut self, (from, to): (i64, i64), entry: &Arc<Entry>, origin: Origin) {
        if from == to {
            self.single.insert(from, entry, origin);
        } else {
            self.ranges.insert(entry.id, (from, to, Arc::clone(entry)));
        }
    }

    pub(super) fn remove(&mut self, (from, _): (i64, i64), id: u64) {
        self.single.remove(&from, id);
        self.ranges.remove(&id);
    }

    /// The first entry that matches.
    pub(super) fn find(&self, number: i64) -> Option<&Arc<Entry>> {
        let single = self.single.get(&number).and_then(Bucket::first);
        let last = single.map_or(u64::MAX, |entry| entry.id);
        let mut earlier = self.ranges.values().take_while(|(.., entry)| entry.id < last);
        earlier.find(|(from, to, _)| (*from..=*to).contains(&number)).map(|it| &it.2).or(single)
    }
}

/// A number, a range (`1024:65535`, `80-443`, `:80`, `8000:`), a comparison (`gt 5`), or a version (`3.1`).
pub(super) fn range(key: &str) -> Option<(i64, i64)> {
    let (operator, key) = key.split_once(' ').unwrap_or(("eq", key));
    let number = |text: &str| match text.split_once('.') {
        Some((major, minor)) => {
            let major = major.parse::<i64>().ok()?.checked_mul(1 << 16)?;
            major.checked_add(minor.parse().ok()?)
        }
        None => text.parse().ok(),
    };
    let dash = || {
        let at = key.bytes().rposition(|byte| byte == b'-').filter(|at| *at > 0)?;
        Some((&key[..at], &key[at + 1..]))
    };
    let ends = key.split_once(':').or_else(dash);
    let (from, to) = match ends {
        None => number(key).map(|number| (number, number))?,
        Some((from, to)) => (
            if from.is_empty() { i64::MIN } else { number(from)? },
            if to.is_empty() { i64::MAX } else { number(to)? },
        ),
    };
    if from > to {
        return None;
    }
    Some(match operator {
        "eq" => (from, to),
        // As in HAProxy, an operator has no effect on a range.
        "ge" | "gt" | "le" | "lt" if ends.is_some() => (from, to),
        "ge" => (from, i64::MAX),
        "gt" => (from.saturating_add(1), i64::MAX),
        "le" => (i64::MIN, to),
        "lt" => (i64::MIN, to.saturating_sub(1)),
        _ => return None,
    })
}
