//! Name server counters, for `show resolvers`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;

use super::ResolveError;

#[derive(Debug, Default)]
pub(crate) struct NameServerCounters {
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

impl NameServerCounters {
    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the result of a query.
    pub(super) fn count_result(&self, error: Option<&ResolveError>) {
        Self::count(match error {
            None => &self.valid,
            Some(ResolveError::NxDomain) => &self.missing,
            Some(ResolveError::Timeout) => &self.timeouts,
            Some(ResolveError::Refused) => &self.refused,
            Some(
                ResolveError::NoRecord
                | ResolveError::OutOfResources
                | ResolveError::Truncated
                | ResolveError::Other,
            ) => &self.other,
        });
    }
}

/// The counters of all name servers, by section and name. They survive reloads.
#[derive(Debug, Default)]
pub(crate) struct ResolverCounters(Mutex<BTreeMap<(String, String), Arc<NameServerCounters>>>);

impl ResolverCounters {
    /// The counters of one name server.
    pub(crate) fn of(&self, section: &str, server: &str) -> Arc<NameServerCounters> {
        let mut all = lock(&self.0);
        Arc::clone(all.entry((section.to_owned(), server.to_owned())).or_default())
    }
}
