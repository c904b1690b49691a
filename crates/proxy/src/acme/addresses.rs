//! Whether this machine has gained an address, as in a failover. Looking needs no privileges and no files, and works
//! whoever moves the addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How often we look for a new address while an order or a question may lack one.
pub(super) const LOOK: Duration = Duration::from_secs(1);
/// So long one look serves all certificates.
const FRESH: Duration = Duration::from_secs(1);

/// What the last look found.
#[derive(Default)]
pub(super) struct Addresses {
    known: BTreeSet<IpAddr>,
    looked: Option<Instant>,
    gains: u64,
}

impl Addresses {
    /// How many looks have found an address that the one before had not.
    pub(super) fn gains(&mut self) -> u64 {
        if self.looked.is_none_or(|it| it.elapsed() >= FRESH) {
            self.looked = Some(Instant::now());
            if let Some(present) = present() {
                self.gains += u64::from(!present.is_subset(&self.known));
                self.known = present;
            }
        }
        self.gains
    }
}

/// Without those of a link alone: no authority comes there, and each container brings one.
fn present() -> Option<BTreeSet<IpAddr>> {
    let reachable = proxy_transport::listen::assigned()?.filter(|it| match it {
        IpAddr::V4(v4) => !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_unicast_link_local(),
    });
    Some(reachable.collect())
}
