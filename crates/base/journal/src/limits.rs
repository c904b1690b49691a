//! Rate limits for the journal. Its size is bounded, so a flood of events must not push out the important ones.

use std::collections::HashMap;

use control::{Record, Timestamp};

/// A repeated detail event is written once in this time (microseconds).
const REPEAT_INTERVAL: u64 = 600_000_000;
/// Maximum number of events in a [`PERIOD`]; transitions of virtual routers are always written.
const MAX_PER_PERIOD: usize = 1000;
const PERIOD: u64 = 60_000_000;
/// Maximum burst of server events.
const SERVER_BURST: u64 = 800;
/// Each server event occupies one of [`SERVER_BURST`] slots for this time (microseconds). A day with ten thousand
/// flapping servers then fills half a file, so older events are kept.
const SLOT_LIFETIME: u64 = 20_000_000;
/// Prefixes of the kinds of server events.
const SERVER_KINDS: [&str; 6] = ["server-", "check-", "backend-", "quorum-", "sorry-", "weight-"];
/// Maximum number of detail events that are checked for repeats.
const MAX_DETAILS: usize = 1024;

/// What to do with an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Refused,
    Admitted {
        /// Number of dropped events before this one.
        dropped: u64,
        /// How often this event was suppressed since it was last written.
        repeated: u64,
    },
}

/// The state of the rate limits.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    /// When each detail event was written, and how often it was suppressed since.
    details: HashMap<(String, Option<String>, String), (Timestamp, u64)>,
    /// The start of the period, and the number of events in it.
    period: (Timestamp, usize),
    /// The time of the last server event, and how long after it all slots are free again.
    servers: (Timestamp, u64),
    dropped: u64,
}

impl Limits {
    /// Decides whether an event is written. `lost`: the number of events dropped because the queue was full.
    pub(crate) fn admit(&mut self, record: &Record, up: Timestamp, lost: u64) -> Admission {
        self.dropped += lost;
        let mut repeated = 0;
        if record.is_detail() {
            let key = (record.kind.clone(), record.subject.clone(), record.message.clone());
            match self.details.get_mut(&key) {
                Some((written, count))
                    if up.micros.saturating_sub(written.micros) < REPEAT_INTERVAL =>
                {
                    *count += 1;
                    return Admission::Refused;
                }
                Some(known) => (*known, repeated) = ((up, 0), known.1),
                None => {
                    if self.details.len() >= MAX_DETAILS {
                        self.details.clear();
                    }
                    self.details.insert(key, (up, 0));
                }
            }
        }
        if SERVER_KINDS.iter().any(|prefix| record.kind.starts_with(prefix))
            && !self.take_server_slot(up)
        {
            self.dropped += 1;
            return Admission::Refused;
        }
        if up.micros.saturating_sub(self.period.0.micros) >= PERIOD {
            self.period = (up, 0);
        }
        self.period.1 += 1;
        if self.period.1 > MAX_PER_PERIOD && record.kind != "transition" {
            self.dropped += 1;
            return Admission::Refused;
        }
        Admission::Admitted { dropped: std::mem::take(&mut self.dropped), repeated }
    }

    /// Takes a slot for a server event, if one is free.
    fn take_server_slot(&mut self, up: Timestamp) -> bool {
        let (last, taken) = self.servers;
        let taken = taken.saturating_sub(up.micros.saturating_sub(last.micros));
        let is_free = taken + SLOT_LIFETIME <= SERVER_BURST * SLOT_LIFETIME;
        self.servers = (up, if is_free { taken + SLOT_LIFETIME } else { taken });
        is_free
    }
}
