//! What is counted of name servers, for `show resolvers`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;

use super::Trouble;

/// Of one name server.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Questions.
    pub sent: AtomicU64,
    /// Answers that could be used.
    pub valid: AtomicU64,
    /// The name does not exist.
    pub missing: AtomicU64,
    /// No answer.
    pub timeouts: AtomicU64,
    /// It would not answer.
    pub refused: AtomicU64,
    /// Other errors.
    pub other: AtomicU64,
}

impl Tally {
    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// A question was answered, or not.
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

/// All of them, by section and name. A reload keeps what was counted.
#[derive(Debug, Default)]
pub(crate) struct Tallies(Mutex<BTreeMap<(String, String), Arc<Tally>>>);

impl Tallies {
    /// That of one name server.
    pub(crate) fn of(&self, section: &str, server: &str) -> Arc<Tally> {
        let mut all = lock(&self.0);
        Arc::clone(all.entry((section.to_owned(), server.to_owned())).or_default())
    }
}
