//! Sends adverts. A send failure makes a master invisible to its peers, so it is logged once, and again on
//! recovery.

pub(crate) mod sockets;

use std::collections::HashSet;

use netlink::Link;
use vrrp::{RouterId, Transmit};

use crate::adverts::sockets::Sockets;
use crate::kernel::KernelState;
use crate::plan::ids::Ids;

/// The sockets, and the routers that cannot send.
pub(crate) struct Adverts {
    pub(crate) sockets: Sockets,
    unsent: HashSet<RouterId>,
}

impl Adverts {
    pub(crate) fn new() -> Self {
        Self { sockets: Sockets::new(), unsent: HashSet::new() }
    }

    /// Sends adverts; `own_device` names the interface of routers that have one of their own.
    /// Returns the routers whose adverts cannot be sent any more, with the reason, or can again.
    pub(crate) fn send<'a>(
        &mut self,
        transmits: &[Transmit],
        (kernel, ids): (&KernelState, &Ids),
        own_device: impl Fn(RouterId) -> Option<&'a str>,
    ) -> Vec<(RouterId, Option<String>)> {
        let interface = |transmit: &Transmit| ids.interface_name(transmit.interface?);
        let failures = self.sockets.send(transmits, |transmit| {
            kernel.index_of(own_device(transmit.router).or_else(|| interface(transmit))?)
        });
        if failures.is_empty() && self.unsent.is_empty() {
            return Vec::new();
        }
        let failed: HashSet<RouterId> =
            failures.iter().map(|(index, _)| transmits[*index].router).collect();
        let mut news = Vec::new();
        for router in transmits.iter().map(|transmit| transmit.router) {
            if !failed.contains(&router) && self.unsent.remove(&router) {
                news.push((router, None));
            }
        }
        for (index, error) in failures {
            let transmit = &transmits[index];
            // Failures are expected while the interface is down.
            let down = |name| !kernel.link(name).is_some_and(Link::is_running);
            if interface(transmit).is_some_and(down) {
                continue;
            }
            let reason = format!("advert to {} not sent: {error}", transmit.dst);
            if self.unsent.insert(transmit.router) {
                news.push((transmit.router, Some(reason)));
            } else {
                log::debug!("{reason}");
            }
        }
        news
    }

    /// Forgets routers that a reload has removed.
    pub(crate) fn retain(&mut self, known: impl Fn(RouterId) -> bool) {
        self.unsent.retain(|router| known(*router));
    }
}
