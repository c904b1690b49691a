//! Reloads, and saving the state for the next process.

use std::collections::{HashMap, HashSet};
use std::fs::File;

use notify::resolve::Resolver;
use notify::webhook::WebhookConfig;
use vrrp::{Input, RouterId};

use crate::garp::InterfaceAddress;
use crate::kernel::{KernelState, Owner};
use crate::plan::routers::Routers;
use crate::role::Role;
use crate::{plan, vmac};

impl Role {
    pub(crate) fn take_over(&mut self, generation: u64, file: &File) -> Result<(), String> {
        let mut model = crate::load::model(file)?;
        // We were started with the configuration before it: a process has died that may have applied a part of it.
        let catches_up = generation == self.frame.launch.generation;
        self.devices.keep_names(&mut model, &self.kernel);
        // Interfaces that others replace must go at once, and we send nothing while the kernel removes them.
        if vmac::gone(&self.model, &model) > 1 {
            self.dismiss_watchers();
            self.carry_out_sessions();
        }
        if let Err(error) = self.monitor.subscribe(plan::monitored(&model)) {
            log::warn!("cannot monitor routes and rules for external removal: {error}");
        }
        self.devices.prepare(&mut model, &mut self.kernel);
        self.devices.create(&model, &mut self.kernel);
        self.kernel.clear_virtual();
        self.kernel
            .note_virtual(model.virtual_addresses().map(keepalived_conf::model::Address::ip));
        let resolver = Resolver::new(&model, &model.outside);
        let mut plan = plan::plan(&model, &mut self.ids, &self.kernel, &resolver);
        for notice in plan.notices.iter().filter(|n| !self.plan.notices.contains(n)) {
            log::warn!("{notice}");
        }
        let engine_config = std::mem::take(&mut plan.engine);
        let mut worker_config = plan.worker.clone();
        sys::fsafe::set_umask(model.global.umask);
        self.tuning.apply(&model.global);
        let (workers, models) = ([&self.plan.worker, &plan.worker], [&self.model, &model]);
        self.trackers.follow_renamed(workers, models);
        worker_config.forgotten = self.trackers.forget_redefined(workers, models);
        self.model = model;
        self.notifications.keep_scripts(&self.plan);
        let names: Vec<String> = self.plan.routers.iter().map(|it| it.name.clone()).collect();
        self.plan = plan;
        self.interfaces.watch(
            self.plan.interfaces.iter().map(|(name, _)| name.clone()),
            self.plan.delays.clone(),
        );
        self.tell_trackers_ahead();
        let now = self.now();
        let count = self.routers.ids.len();
        self.store.freeze_indexes(Routers::of(&self.engine));
        self.engine.handle(Input::Reload(Box::new(engine_config)), now);
        let old = std::mem::replace(&mut self.routers, Routers::of(&self.engine));
        let has_renamed = self.rename_records(&old, &names);
        self.redefine_scripts(&old, &names, now);
        if self.routers.ids.len() != count {
            self.record_inputs();
        }
        self.redefine_objects(&old.ids, now.mono);
        self.set_up_mail();
        self.frame.set_up_webhooks(WebhookConfig::of(&self.model.global.webhooks));
        self.sync_daemons.configure(&self.model);
        self.follow_sync_daemon();
        self.frame.runs(generation);
        self.sync_firewall();
        self.frame.reload_worker(worker_config);
        self.promote_secondaries();
        self.open_sockets();
        self.configure_sessions(false);
        self.ask_for_links();
        self.feed_interfaces();
        self.follow_anycast();
        self.feed_handover([handover::Input::Holding]);
        self.carry_out();
        if catches_up {
            self.sweep_routers();
        }
        self.kernel.claim_virtual_addresses();
        self.flush_kernel();
        for router in self.routers.ids.clone() {
            if self.engine.holds(router) {
                self.begin_extra(router);
            }
        }
        if self.model.global.fifo_write_states_on_reload {
            self.repeat_states();
        }
        self.sync_devices();
        // A VMAC may have got its first IPv4 address.
        self.check_path_filters_soon();
        // Without the VMACs that are gone now.
        self.sync_firewall();
        self.keep();
        self.forget_removed_subjects();
        self.announcements.fresh.clear();
        self.forget_the_removed();
        if has_renamed {
            // Those that wait to be saved may have the old names too.
            self.keep_news();
            self.store.replace_records(&self.frame.records);
        }
        self.adverts.retain(|router| self.routers.index(router).is_some());
        Ok(())
    }

    /// Applies the new addresses, routes and rules. Announcements follow what `routers` gain and lose by that.
    fn redefine_objects(&mut self, routers: &[RouterId], now: vrrp::Time) {
        let held = |kernel: &KernelState, id| -> Vec<InterfaceAddress> {
            let held = kernel.held_addresses(Owner::Router(id));
            held.map(|address| (address.ifindex, address.ip)).collect()
        };
        let mut fresh: HashMap<RouterId, Vec<InterfaceAddress>> =
            routers.iter().map(|&id| (id, held(&self.kernel, id))).collect();
        self.define_objects();
        self.kernel.restore_untracked_routes(now);
        self.configure_anycast();
        self.hold_announced();
        let mut gone: HashSet<InterfaceAddress> = fresh.values().flatten().copied().collect();
        for (id, places) in &mut fresh {
            let before = std::mem::replace(places, held(&self.kernel, *id));
            let before: HashSet<InterfaceAddress> = before.into_iter().collect();
            // What one router has lost, another may still hold.
            for place in &*places {
                gone.remove(place);
            }
            places.retain(|place| !before.contains(place));
        }
        self.announcements.retract(gone.into_iter());
        self.announcements.fresh = fresh;
    }

    /// The history of a router follows it to its new name. `names`: those of the `old` routers. `false`: none has one.
    fn rename_records(&mut self, old: &Routers, names: &[String]) -> bool {
        let pairs = old.ids.iter().zip(names).filter_map(|(&id, before)| {
            Some((before.as_str(), self.routers.plan(&self.plan, id)?.name.as_str()))
        });
        let renamed: Vec<_> = pairs.filter(|(before, now)| before != now).collect();
        self.frame.records.rename(renamed.iter().copied());
        !renamed.is_empty()
    }

    /// The engine judges a new configuration at once, and forgets the objects that no router tracks. So it is told
    /// beforehand all that is known, also of new interfaces and what was renamed.
    fn tell_trackers_ahead(&mut self) {
        self.feed_links(&self.interface_names());
        self.follow_renamed_sessions();
        self.feed_trackers();
    }

    /// Drops records and trackers of removed instances.
    pub(crate) fn forget_the_removed(&mut self) {
        let known: HashSet<&str> = (self.plan.routers.iter().map(|r| r.name.as_str()))
            .chain(self.plan.groups.iter().map(|g| g.name.as_str()))
            .chain(self.plan.announcements.iter().map(|it| it.name.as_str()))
            .collect();
        self.frame.records.retain(|subject| known.contains(subject));
        self.trackers.retain(&self.plan);
    }

    /// Saves every router, after a start or reload.
    pub(crate) fn keep(&mut self) {
        self.store.put_all(&self.engine, &self.routers);
        let generation = self.frame.launch.generation;
        let refused = self.frame.reload_refused.clone();
        self.store.update(|kept| {
            kept.generation = generation;
            kept.reload_refused = refused;
        });
        self.keep_devices();
    }

    /// Saves what the next process has to remove and restore.
    pub(crate) fn keep_devices(&mut self) {
        let interfaces = self.devices.names();
        let sysctls = self.devices.changed().to_vec();
        self.store.update(|kept| {
            kept.interfaces = interfaces;
            kept.sysctls = sysctls;
            kept.replaced_filter = self.devices.replaced_filter;
            kept.refused_ipv6.clone_from(&self.devices.refused_ipv6);
        });
    }

    /// Saves which interfaces the kernel has chosen for routes.
    pub(crate) fn keep_ways(&mut self) {
        if let Some(ways) = self.kernel.take_hop_interfaces() {
            self.store.update(|kept| kept.ways = ways);
        }
    }

    /// Saves new records and the states of tracked objects, and hands what decided to the journal.
    pub(crate) fn keep_news(&mut self) {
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
        if self.store.kept().fifos != *fifos {
            self.store.update(|kept| kept.fifos.clone_from(fifos));
        }
        if let Some(trackers) = self.trackers.take_unsaved() {
            self.store.put_trackers(&trackers);
        }
    }
}
