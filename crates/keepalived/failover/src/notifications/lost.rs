//! Notifies MASTER again after an address was removed and restored. The kernel removes the routes that need an address
//! along with it, including those that `notify_master` added, and the address is restored without a transition.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::time::Duration;

use keepalived_conf::model::Address;
use role::Frame;
use vrrp::{NotifyKind, RouterId, Time};

use super::{Notifications, of_group, of_instance};
use crate::kernel::Owner;
use crate::view::View;

/// A network manager is assumed to have finished this long after it removed an address.
const SETTLE_TIME: Duration = Duration::from_secs(1);

impl Notifications {
    pub(crate) fn add_lost(&mut self, addresses: Vec<(Owner, IpAddr)>, now: Time) {
        for (owner, ip) in addresses {
            if let Owner::Router(router) = owner {
                let (at, lost) = self.lost.entry(router).or_default();
                *at = now + SETTLE_TIME;
                lost.insert(ip);
            }
        }
    }

    /// After a crash or an upgrade, records the losses that the previous process `saved` or did not see.
    pub(crate) fn resume_lost(&mut self, saved: &BTreeSet<IpAddr>, view: View<'_>) {
        let settled = view.now().mono + SETTLE_TIME;
        let is_lost = |ip: &_| saved.contains(ip) || !view.kernel.has_address(*ip);
        for (router, plan) in view.all_routers() {
            let tracked = plan.objects.addresses.iter().filter(|it| !it.no_track);
            let lost: HashSet<_> = tracked.map(Address::ip).filter(is_lost).collect();
            if view.engine.holds(router) && !lost.is_empty() {
                self.lost.insert(router, (settled, lost));
            }
        }
    }

    /// The addresses whose loss is not notified yet, for the state store.
    pub(crate) fn lost(&self) -> BTreeSet<IpAddr> {
        self.lost.values().flat_map(|(_, ips)| ips).copied().collect()
    }

    /// When to call [`Self::take_restored`].
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.lost.values().map(|(at, _)| *at).min()
    }

    /// The MASTERs with a restored address, on which scripts can add routes now. None is ready while a router
    /// `awaits_source`.
    pub(crate) fn take_restored(
        &mut self,
        view: View<'_>,
        awaits_source: bool,
        now: Time,
    ) -> Vec<RouterId> {
        let is_usable = |address: &&Address| {
            !awaits_source
                && view.kernel.has_address(address.ip())
                && address.device().is_some_and(|name| view.kernel.is_running(name))
        };
        let due: Vec<_> = self.lost.extract_if(|_, (at, _)| *at <= now).collect();
        let mut ready = Vec::new();
        for (router, (_, lost)) in due {
            if !view.engine.holds(router) || view.engine.is_yielding(router) {
                continue;
            }
            // A reload may have removed some, and one on a dead link must not delay the others.
            let Some(plan) = view.router(router) else { continue };
            let wanted = plan.objects.addresses.iter().filter(|it| lost.contains(&it.ip()));
            let (restored, missing): (Vec<_>, Vec<_>) = wanted.partition(is_usable);
            if !restored.is_empty() {
                ready.push(router);
            }
            if !missing.is_empty() {
                let missing = missing.into_iter().map(Address::ip).collect();
                self.lost.insert(router, (now + SETTLE_TIME, missing));
            }
        }
        ready
    }

    /// Queues MASTER for these routers and their sync groups.
    pub(crate) fn repeat_master(&self, routers: &[RouterId], view: View<'_>, frame: &mut Frame) {
        let mut masters = view.engine.snapshot(view.now()).routers;
        masters.retain(|it| routers.contains(&it.id));
        let groups: BTreeSet<_> = masters.iter().filter_map(|it| it.group.as_deref()).collect();
        let instances = masters.iter().map(|it| of_instance(it, NotifyKind::Master));
        let groups = groups.into_iter().map(|name| of_group(name, NotifyKind::Master));
        for notify in instances.chain(groups) {
            log::info!(
                "({}) an address was restored: notifying scripts of MASTER again",
                notify.name
            );
            frame.defer(self.build(&notify, view.plan));
        }
    }
}
