//! SRV targets whose queries timed out. They are queried outside the regular rounds until they resolve or get a
//! negative response, so that they do not delay changes to the other records.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::lookup::Upstream;
use super::{FamilyOrder, MAX_CONCURRENT_TARGETS, Record, ResolveError, addresses};

/// One task per host and name server. A task ends when its name server returns an address, or all have responded
/// negatively.
#[derive(Default)]
pub(super) struct UnansweredHosts(HashMap<String, JoinSet<()>>);

impl UnansweredHosts {
    /// The hosts that still have no response.
    pub(super) fn hosts(&mut self) -> HashSet<String> {
        self.0.retain(|_, queries| queries.try_join_next().is_none());
        self.0.keys().cloned().collect()
    }

    /// Keeps querying the hosts that timed out in this round, and no others. A query starts at most once per `pause`.
    pub(super) fn watch(
        &mut self,
        round: &[Record],
        sources: &[Upstream],
        order: FamilyOrder,
        pause: Duration,
    ) {
        let silent = round.iter().filter(|it| matches!(it.ips, Err(ResolveError::Timeout)));
        let silent: HashSet<&String> = silent.map(|it| &it.target).collect();
        self.0.retain(|host, _| silent.contains(host));
        for host in silent {
            // Each query uses a descriptor.
            if self.0.len() >= MAX_CONCURRENT_TARGETS || self.0.contains_key(host) {
                continue;
            }
            let queries = self.0.entry(host.clone()).or_default();
            let undecided = Rc::new(RefCell::new((0..sources.len()).collect::<HashSet<usize>>()));
            for (index, source) in sources.iter().enumerate() {
                let undecided = Rc::clone(&undecided);
                let (resolver, host) = (Rc::clone(&source.resolver), host.clone());
                queries.spawn_local(async move {
                    let mut started = Instant::now();
                    while let Err(why) = addresses(&resolver, order, &host).await {
                        if why.is_denial() {
                            undecided.borrow_mut().remove(&index);
                        }
                        if undecided.borrow().is_empty() {
                            break;
                        }
                        sleep_until(started + pause).await;
                        started = Instant::now();
                    }
                });
            }
        }
    }
}
