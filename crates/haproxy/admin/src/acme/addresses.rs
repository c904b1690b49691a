//! Detects that this machine has gained an address, as in a failover. Polling needs no privileges and no files, and
//! works whichever program moves the addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How often to poll for a new address while an order or an OCSP query may need one.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the result of one poll is reused for all certificates.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// The result of the last poll.
#[derive(Default)]
pub(super) struct Addresses {
    known: BTreeSet<IpAddr>,
    last_poll: Option<Instant>,
    gains: u64,
}

impl Addresses {
    /// How many polls have found a new address.
    pub(super) fn gains(&mut self) -> u64 {
        if self.last_poll.is_none_or(|it| it.elapsed() >= CACHE_TIME) {
            self.last_poll = Some(Instant::now());
            if let Some(present) = present() {
                self.gains += u64::from(!present.is_subset(&self.known));
                self.known = present;
            }
        }
        self.gains
    }
}

/// The local addresses, except link-local ones: no CA connects to those, and each container adds one.
fn present() -> Option<BTreeSet<IpAddr>> {
    let reachable = proxy_transport::listen::assigned()?.filter(|it| match it {
        IpAddr::V4(v4) => !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_unicast_link_local(),
    });
    Some(reachable.collect())
}
