//! Brings the kernel and the state store up to date. The `kernel` module retries addresses, routes and rules itself;
//! interfaces, the firewall, sockets and netlink dumps are retried here.

use std::time::Duration;

use sys::event_loop::Interest;
use vrrp::{Now, RouterId};

use super::{FIREWALL, Role};
use crate::kernel::{Goal, Owner};
use crate::{report, vmac};

/// How long removals are retried when the role stops, and at what interval.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);
const CLEANUP_INTERVAL: Duration = Duration::from_millis(20);

impl Role {
    // ---- changes by others ------------------------------------------------------------------

    pub(super) fn handle_netlink_events(&mut self) {
        let Self { monitor, kernel, devices, model, plan, events, .. } = self;
        let changes = monitor.read(kernel, devices, model, plan, events);
        for ifindex in changes.lost_groups {
            self.receivers.groups_lost(ifindex);
        }
        if changes.is_overrun {
            self.resync_kernel();
        }
        if !changes.links.is_empty() {
            self.links_changed(&changes.links);
        }
        if changes.affects_sources {
            self.update_sources();
        }
        self.reorder_addresses();
        self.report_kernel_results();
    }

    /// Dumps the kernel's state after events were lost.
    fn resync_kernel(&mut self) {
        let now = self.now().mono;
        let result = self.kernel.resync(now);
        self.kernel.record_attempt(Goal::Resync, result.is_ok(), now);
        if let Err(error) = result {
            log::warn!("netlink events were lost, and reloading the kernel state failed: {error}");
            return;
        }
        self.receivers.check_groups();
        self.links_changed(&self.plan.interface_names());
        self.devices.schedule_check(&self.model, self.now().mono);
    }

    fn links_changed(&mut self, changed: &[String]) {
        self.sync_devices();
        self.sync_firewall();
        self.promote_secondaries();
        // Open sockets first, so that they exist when the engine learns that a link is up.
        self.open_sockets();
        // A VMAC counts as missing while its parent has another name, and gets no event when the name returns.
        let has_returned = |parent: &str| {
            changed.iter().any(|it| it == parent) && self.kernel.link(parent).is_some()
        };
        let children = vmac::wanted(&self.model).into_iter().filter(|it| has_returned(it.parent));
        let children: Vec<String> = children.map(|it| it.name.to_owned()).collect();
        self.update_links_and_sources(&[changed, &children].concat());
        for name in changed {
            self.announcer.link_changed(name, view!(self));
        }
    }

    /// Another program has changed the firewall: `nft flush ruleset` also removes our rules.
    pub(super) fn handle_firewall_change(&mut self) {
        if !self.firewall.was_removed() {
            return;
        }
        let now = self.now().mono;
        if self.firewall.may_repair_now(now) {
            self.sync_firewall();
        } else {
            self.kernel.repair_later(Goal::Firewall, now);
        }
    }

    /// Notifies MASTER again for addresses that were removed and restored.
    pub(super) fn handle_lost_addresses(&mut self, now: Now) {
        self.notifications.add_lost(self.kernel.take_lost_addresses(), self.now().mono);
        // Save them before they are restored: afterwards the next process could not detect the loss.
        self.save_lost_addresses();
        let routers =
            self.notifications.take_restored(view!(self), self.sources.is_in_grace(), now.mono);
        if routers.is_empty() || self.frame.is_stopping() {
            return;
        }
        // Objects with `no_track` may have been lost with the address. In Keepalived a new election adds them again.
        for &router in &routers {
            self.kernel.restore_untracked(Owner::Router(router), now.mono);
        }
        self.notifications.repeat_master(&routers, view!(self), &mut self.frame);
        self.save_lost_addresses();
    }

    // ---- our changes ------------------------------------------------------------------------

    /// Sets the desired objects of all routers, and the static ones.
    pub(super) fn define_objects(&mut self) {
        self.kernel.define(Owner::Static, self.plan.statics.clone());
        for router in self.routers.ids().collect::<Vec<_>>() {
            self.define_router(router);
        }
    }

    pub(super) fn define_router(&mut self, router: RouterId) {
        if let Some(objects) = self.leaving.objects_of(router, view!(self)) {
            self.kernel.define(Owner::Router(router), objects);
        }
    }

    /// Removes an earlier process's objects of routers that are not MASTER: a backup that has the addresses would reply
    /// for the master.
    pub(super) fn sweep_routers(&mut self) {
        for router in self.routers.ids() {
            self.kernel.sweep(Owner::Router(router));
        }
    }

    /// Sends one batch of kernel changes; the next turn continues.
    pub(super) fn flush_kernel(&mut self) {
        // Addresses with `no_accept` are blocked before they are added, and unblocked after they are removed.
        self.sync_blocked_addresses();
        if self.kernel.has_work() {
            self.reorder_addresses();
            let now = self.now().mono;
            match self.kernel.has_long_work() {
                true => self.while_busy(|role| role.kernel.flush(now)),
                false => self.kernel.flush(now),
            }
            self.sync_blocked_addresses();
        }
        if let Some(unmarked) = self.kernel.take_unmarked() {
            self.store.update(|it| it.unmarked = unmarked);
        }
        self.report_kernel_results();
    }

    fn sync_blocked_addresses(&mut self) {
        if self.kernel.take_blocked_changed() && self.firewall.blocks_addresses() {
            self.sync_firewall();
        }
    }

    /// Saves the interfaces that the kernel chose for routes, and logs what it refused and what others removed.
    fn report_kernel_results(&mut self) {
        if let Some(interfaces) = self.kernel.take_hop_interfaces() {
            self.store.update(|it| it.ways = interfaces);
        }
        for notice in self.kernel.take_notices() {
            report::log_kernel_notice(notice, &self.engine, &mut self.frame);
        }
    }

    /// Moves our addresses behind the machine's own if those were added later, as in a network restart. Also makes
    /// secondary addresses survive the removal of ours.
    fn reorder_addresses(&mut self) {
        for index in self.kernel.take_misordered() {
            let link = self.kernel.link_at(index);
            if link.is_some_and(|link| self.devices.promote_secondaries(&link.name)) {
                self.save_devices();
                self.kernel.move_behind_host_address(index, self.now().mono);
            }
        }
    }

    /// Applies `promote_secondaries`: without it the kernel removes all secondary addresses of a subnet along with the
    /// primary one. An interface that appears later gets it then.
    pub(super) fn promote_secondaries(&mut self) {
        for router in self.plan.routers.iter().filter(|it| it.model.promote_secondaries) {
            let name = router.model.interface.as_deref();
            if let Some(name) = name.filter(|name| self.kernel.index_of(name).is_some()) {
                self.devices.promote_secondaries(name);
            }
        }
    }

    /// Creates missing interfaces and removes those that are no longer configured.
    pub(super) fn sync_devices(&mut self) {
        let created = self.devices.create(&self.model, &mut self.kernel);
        let left = match self.devices.stale(&self.model).is_empty() {
            true => Some(0),
            false => self.while_busy(|role| role.devices.retire(&role.model, &mut role.kernel)),
        };
        self.save_devices();
        let now = self.now().mono;
        match left {
            Some(1..) => self.kernel.continue_later(Goal::Devices, now),
            _ => self.kernel.record_attempt(Goal::Devices, created && left.is_some(), now),
        }
    }

    pub(super) fn sync_firewall(&mut self) {
        let done = self.firewall.sync(&self.model, &self.kernel);
        if !self.devices.enable_ipv6(&self.model) {
            self.devices.schedule_ipv6_check(&self.model, self.now().mono);
        }
        let is_watched =
            self.firewall.start_watch(|it| self.events.register(it, FIREWALL, Interest::Readable));
        self.kernel.record_attempt(Goal::Firewall, done && is_watched, self.now().mono);
    }

    pub(super) fn open_sockets(&mut self) {
        self.receivers.sync(view!(self));
        self.kernel.record_attempt(Goal::Sockets, self.receivers.is_complete(), self.now().mono);
    }

    pub(super) fn update_sync_daemons(&mut self) {
        // No daemon is started during a stop.
        if !self.frame.is_stopping() {
            self.sync_daemons.update(&self.engine);
        }
    }

    pub(super) fn retry_kernel_changes(&mut self) {
        let now = self.now().mono;
        if self.kernel.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        for goal in self.kernel.handle_timeout(now) {
            match goal {
                Goal::Resync => self.resync_kernel(),
                Goal::Devices => {
                    self.sync_devices();
                    self.sync_firewall();
                }
                Goal::Firewall => self.sync_firewall(),
                Goal::Sockets => {
                    self.open_sockets();
                    self.update_sources();
                }
                // The kernel state handles these itself.
                Goal::Present(..) | Goal::Absent(_) => {}
            }
        }
    }

    /// Removes everything that is queued for removal, the interfaces and the firewall rules. Refused removals are
    /// retried briefly, because no other process will do it.
    pub(super) fn clear_kernel(&mut self) {
        self.retry_cleanup(|role| {
            role.kernel.handle_timeout(role.now().mono);
            // This ends: each batch removes at least one request from the queue.
            while role.kernel.has_work() {
                role.flush_kernel();
            }
            role.kernel.stuck().next().is_none()
        });
        self.retry_cleanup(|role| role.devices.remove(&mut role.kernel));
        // Last, because the kernel is about to report that the VMACs have left their multicast groups.
        self.retry_cleanup(|role| role.firewall.remove());
    }

    fn retry_cleanup(&mut self, mut attempt: impl FnMut(&mut Self) -> bool) {
        let until = self.now().mono + CLEANUP_TIMEOUT;
        while !attempt(self) && self.now().mono < until {
            std::thread::sleep(CLEANUP_INTERVAL);
        }
    }

    // ---- the state store --------------------------------------------------------------------

    /// Saves every router, the generation and the interfaces, after a start or a reload.
    pub(super) fn save_all(&mut self) {
        self.store.put_all(&self.engine, &self.routers);
        self.store.update(|it| {
            it.generation = self.frame.launch.generation;
            it.reload_refused.clone_from(&self.frame.reload_refused);
        });
        self.save_devices();
    }

    /// Writes the engine's recorded inputs to the journal, and saves new records and tracker states.
    pub(super) fn save_turn(&mut self) {
        if self.frame.has_new_journal_file() {
            self.record_inputs();
        }
        while let Some(input) = self.engine.poll_record() {
            self.frame.write_input(input);
        }
        if let Some(records) = self.frame.unsaved_records.as_mut().filter(|all| !all.is_empty()) {
            self.store.add_records(&std::mem::take(records));
        }
        let fifos = &self.frame.created_fifos;
        if self.store.general().fifos != *fifos {
            self.store.update(|it| it.fifos.clone_from(fifos));
        }
        if let Some(trackers) = self.trackers.take_unsaved() {
            self.store.put_trackers(&trackers);
        }
    }

    pub(super) fn save_devices(&mut self) {
        self.store.put_devices(self.devices.save());
    }

    pub(super) fn save_anycast(&mut self) {
        self.store.update(|it| it.announcements = self.anycast.save());
    }

    pub(super) fn save_suspects(&mut self) {
        self.store.update(|it| it.suspects = self.duplicates.save());
    }

    pub(super) fn save_lost_addresses(&mut self) {
        let lost = self.notifications.lost();
        if self.store.general().lost != lost {
            self.store.update(|it| it.lost = lost);
        }
    }
}
