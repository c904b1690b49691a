//! Retries of the role itself: interfaces, firewall, sockets, and netlink dumps after lost events.
//! Addresses, routes and rules are retried in `kernel`.

use std::time::Duration;

use crate::kernel::{Goal, Owner};
use crate::role::{FIREWALL, Role};
use sys::event_loop::Interest;

/// How long removals are retried when the role stops.
const INSIST: Duration = Duration::from_secs(1);
/// Pause between these retries.
const PAUSE: Duration = Duration::from_millis(20);

impl Role {
    /// Performs due retries.
    pub(crate) fn retry_due(&mut self) {
        let now = self.now().mono;
        if self.kernel.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        for goal in self.kernel.handle_timeout(now) {
            match goal {
                Goal::Resync => self.read_kernel_again(),
                Goal::Devices => {
                    self.sync_devices();
                    self.sync_firewall();
                }
                Goal::Firewall => self.sync_firewall(),
                Goal::Sockets => {
                    self.open_sockets();
                    self.feed_sources();
                }
                // The kernel state handles these itself.
                Goal::Present(..) | Goal::Absent(_) => {}
            }
        }
    }

    /// Dumps the kernel's state after events were lost.
    pub(crate) fn read_kernel_again(&mut self) {
        let now = self.now().mono;
        let read = self.kernel.resync(now);
        self.kernel.record_attempt(Goal::Resync, read.is_ok(), now);
        if let Err(error) = read {
            log::warn!("netlink events were lost, and reloading the kernel state failed: {error}");
            return;
        }
        self.adverts.sockets.check_groups();
        self.links_changed(&self.interface_names());
        self.check_path_filters_soon();
    }

    /// Creates missing interfaces and removes those that are no longer configured.
    pub(crate) fn sync_devices(&mut self) {
        let created = self.devices.create(&self.model, &mut self.kernel);
        let left = match self.devices.stale(&self.model).is_empty() {
            true => Some(0),
            false => {
                self.keeping_sessions(|role| role.devices.retire(&role.model, &mut role.kernel))
            }
        };
        self.keep_devices();
        let now = self.now().mono;
        match left {
            Some(1..) => self.kernel.continue_later(Goal::Devices, now),
            _ => self.kernel.record_attempt(Goal::Devices, created && left.is_some(), now),
        }
    }

    pub(crate) fn sync_firewall(&mut self) {
        let done = self.firewall.sync(&self.model, &self.kernel);
        if !self.devices.enable_ipv6(&self.model) {
            self.check_ipv6_soon();
        }
        let is_settled = self
            .firewall
            .start_watch(|watch| self.events.register(watch, FIREWALL, Interest::Readable));
        let now = self.now().mono;
        self.kernel.record_attempt(Goal::Firewall, done && is_settled, now);
    }

    /// The firewall was changed by others: `nft flush ruleset` also removes our rules.
    pub(crate) fn handle_firewall_change(&mut self) {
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

    /// Removes everything that is queued for removal, the interfaces and the firewall rules.
    /// Refused removals are retried for a moment, because no other process will do it.
    pub(crate) fn clear_kernel(&mut self) {
        self.insist(|role| {
            let now = role.now().mono;
            role.kernel.handle_timeout(now);
            // This ends: each batch removes at least one request from the queue.
            while role.kernel.has_work() {
                role.flush_kernel();
            }
            role.kernel.stuck().next().is_none()
        });
        self.insist(|role| role.devices.remove(&mut role.kernel));
        // Last: the kernel is about to report that the VMACs have left their multicast groups.
        self.insist(|role| role.firewall.remove());
    }

    fn insist(&mut self, mut done: impl FnMut(&mut Self) -> bool) {
        let until = self.now().mono + INSIST;
        while !done(self) && self.now().mono < until {
            std::thread::sleep(PAUSE);
        }
    }

    /// Problems with kernel objects that belong to no instance.
    pub(crate) fn kernel_notices(&self) -> Vec<String> {
        let statics = self.kernel.missing_statics().map(|(text, reason)| {
            let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            format!("static {text} could not be set{reason}")
        });
        let stuck = self.kernel.stuck().map(|(owner, text, error)| {
            let name = match owner {
                Owner::Static => "static".to_owned(),
                Owner::Announced => "announced".to_owned(),
                Owner::Router(_) => self.owner_name(owner).unwrap_or_default() + ":",
            };
            format!("{name} {text} could not be removed: {error}")
        });
        let strays = self.routers.ids.iter().filter_map(|&router| {
            let owner = Owner::Router(router);
            let strays = self.kernel.strays(owner);
            let ((ip, link), others) = strays.split_first()?;
            let more = match others.len() {
                0 => String::new(),
                count => format!(" (and {count} more)"),
            };
            let name = self.owner_name(owner)?;
            Some(format!("{name} is not MASTER, but another program has set {ip} on {link}{more}"))
        });
        statics
            .chain(stuck)
            .chain(strays)
            .chain(self.devices.errors().iter().cloned())
            .chain(self.firewall.error())
            .collect()
    }
}
