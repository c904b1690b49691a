//! Name server counters, for `show resolvers`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;

use super::Trouble;

/// The counters of one name server.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Queries sent.
    pub sent: AtomicU64,
    /// Usable responses.
    pub valid: AtomicU64,
    /// NXDOMAIN responses.
    pub missing: AtomicU64,
    /// Queries that timed out.
    pub timeouts: AtomicU64,
    /// REFUSED responses.
    pub refused: AtomicU64,
    /// Other errors.
    pub other: AtomicU64,
}

impl Tally {
    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the result of a query.
    pub(super) fn judge(&self, trouble: Option<&Trouble>) {
        Self::count(match trouble {
            None => &self.valid,
            Some(Trouble::NoName) => &self.missing,
            Some(Trouble::Timeout) => &self.timeouts,
            Some(Trouble::Refused) => &self.refused,
            Some(Trouble::NoRecord | Trouble::Unasked | Trouble::Other) => &self.other,
        });
    }
}

/// The counters of all name servers, by section and name. They survive reloads.
#[derive(Debug, Default)]
pub(crate) struct Tallies(Mutex<BTreeMap<(String, String), Arc<Tally>>>);

impl Tallies {
    /// The counters of one name server.
    pub(crate) fn of(&self, section: &str, server: &str) -> Arc<Tally> {
        let mut all = lock(&self.0);
        Arc::clone(all.entry((section.to_owned(), server.to_owned())).or_default())
    }
}
