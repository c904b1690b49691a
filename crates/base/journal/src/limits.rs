//! Rate limits for the journal. Its size is bounded, so a flood of events must not push out the important ones.

use std::collections::HashMap;

use control::{Record, Timestamp};

/// Events that only explain others are written once in this time if they repeat themselves (microseconds).
const REPEATED: u64 = 600_000_000;
/// Maximum number of events in a [`PERIOD`]; transitions of virtual routers are always written.
const MOST: usize = 1000;
const PERIOD: u64 = 60_000_000;
/// Maximum number of events of servers at once.
const SERVERS: u64 = 800;
/// Each of them takes a place of [`SERVERS`], which is free again after this time (microseconds): a day with
/// ten thousand servers that flap takes half of a file, and what was before stays.
const SLOT_LIFETIME: u64 = 20_000_000;
/// How the kinds of such events begin.
const OF_SERVERS: [&str; 6] = ["server-", "check-", "backend-", "quorum-", "sorry-", "weight-"];
/// Maximum number of remembered events.
const REMEMBERED: usize = 1024;

/// What to do with an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Leave it out.
    Refused,
    /// Write it.
    Admitted {
        /// Number of events before it that are not in the journal.
        left_out: u64,
        /// How often the same happened since it was last written.
        repeated: u64,
    },
}

/// What was written lately.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    /// When an event was written, and how often it was left out since.
    details: HashMap<(String, Option<String>, String), (Timestamp, u64)>,
    /// When the period began, and the number of events in it.
    period: (Timestamp, usize),
    /// When the last event of a server came, and the time after which all places were free then.
    servers: (Timestamp, u64),
    left_out: u64,
}

impl Limits {
    /// Decides about an event. `lost`: events that the queue had no place for.
    pub(crate) fn admit(&mut self, record: &Record, up: Timestamp, lost: u64) -> Admission {
        self.left_out += lost;
        let mut repeated = 0;
        if record.is_detail() {
            let key = (record.kind.clone(), record.subject.clone(), record.message.clone());
            match self.details.get_mut(&key) {
                Some((written, count)) if up.micros.saturating_sub(written.micros) < REPEATED => {
                    *count += 1;
                    return Admission::Refused;
                }
                Some(known) => (*known, repeated) = ((up, 0), known.1),
                None => {
                    if self.details.len() >= REMEMBERED {
                        self.details.clear();
                    }
                    self.details.insert(key, (up, 0));
                }
            }
        }
        if OF_SERVERS.iter().any(|begin| record.kind.starts_with(begin)) && !self.has_place(up) {
            self.left_out += 1;
            return Admission::Refused;
        }
        if up.micros.saturating_sub(self.period.0.micros) >= PERIOD {
            self.period = (up, 0);
        }
        self.period.1 += 1;
        if self.period.1 > MOST && record.kind != "transition" {
            self.left_out += 1;
            return Admission::Refused;
        }
        Admission::Admitted { left_out: std::mem::take(&mut self.left_out), repeated }
    }

    /// Takes a place for an event of a server, if one is free.
    fn has_place(&mut self, up: Timestamp) -> bool {
        let (last, taken) = self.servers;
        let taken = taken.saturating_sub(up.micros.saturating_sub(last.micros));
        let has_place = taken + SLOT_LIFETIME <= SERVERS * SLOT_LIFETIME;
        self.servers = (up, if has_place { taken + SLOT_LIFETIME } else { taken });
        has_place
    }
}
