//! Executes the outputs of the engine, BFD, anycast and the handover core.
//!
//! The engine's outputs run in this order: adverts, kernel changes, gratuitous ARP, logs, notifications. Only the first
//! advert from a virtual MAC follows the kernel changes.

use std::collections::HashSet;
use std::time::Duration;

use control::supervisor::FromRole;
use handover::{Input, has_successor};
use vrrp::{Announced, Event, EventKind, Notify, Output, RouterId, Transmit};

use super::Role;
use crate::kernel::Owner;
use crate::leaving::{self, Client, HostView, Report};
use crate::{anycast, bfd, garp, report, tracking};

/// Memory is trimmed this long after the last transition, when its work is done.
const TRIM_DELAY: Duration = Duration::from_millis(500);
/// Saving, logging and announcing more transitions than this may take 10 ms.
const MANY_TRANSITIONS: usize = 64;
/// Reporting this many takeovers takes longer than another batch of kernel changes, which therefore comes first.
const TAKEOVERS_PER_BATCH: usize = 512;

/// Borrows the [`HostView`] of a role, as `view!` does.
macro_rules! host {
    ($role:ident) => {
        &HostView {
            view: view!($role),
            devices: &$role.devices,
            is_anycast_draining: $role.anycast.is_draining(),
            is_orphaned: $role.frame.is_orphaned(),
        }
    };
}

/// The engine's outputs, sorted by the step that executes them.
#[derive(Default)]
struct Outputs {
    transmits: Vec<Transmit>,
    /// The routers that take their addresses, and those that release them.
    taken: HashSet<RouterId>,
    withdrawn: Vec<RouterId>,
    announcements: Vec<(RouterId, Announced, u32)>,
    events: Vec<Event>,
    notifications: Vec<Notify>,
    removed: Vec<RouterId>,
}

impl Role {
    // ---- the engine -------------------------------------------------------------------------

    pub(super) fn run_engine_outputs(&mut self) {
        let is_transition = |it: &&Output| {
            matches!(it, Output::Event(Event { kind: EventKind::Transition { .. }, .. }))
        };
        let run = |role: &mut Self| {
            let mut outputs = role.collect_outputs();
            role.send_outputs(&mut outputs);
            role.report_outputs(outputs);
        };
        match self.engine.pending_outputs().filter(is_transition).count() > MANY_TRANSITIONS {
            true => self.while_busy(run),
            false => run(self),
        }
    }

    fn collect_outputs(&mut self) -> Outputs {
        let mut all = Outputs::default();
        let mut deferred = std::mem::take(&mut self.deferred).into_iter();
        while let Some(output) = deferred.next().or_else(|| self.engine.poll_output()) {
            match output {
                Output::Transmit(transmit) => all.transmits.push(transmit),
                Output::Hold { router } => {
                    all.withdrawn.retain(|withdrawn| *withdrawn != router);
                    all.taken.insert(router);
                    self.kernel.hold(Owner::Router(router));
                    self.announcer.schedule_extra(router, view!(self));
                    self.devices.schedule_ipv6_check(&self.model, self.now().mono);
                    self.unlogged.push((router, "setting"));
                }
                Output::Withdraw { router } => all.withdrawn.push(router),
                Output::Announce { router, what, repeat } => {
                    all.announcements.push((router, what, repeat));
                }
                Output::Notify(notify) => all.notifications.push(notify),
                Output::Event(event) => all.events.push(event),
                Output::Watch { router, path } => {
                    let state = self.bfd.watch(router, path, self.now().mono);
                    self.feed_engine(state);
                }
                Output::Removed { router } => all.removed.push(router),
                Output::Stopped => self.stopped = true,
            }
        }
        all
    }

    /// Sends adverts, changes the kernel, and announces the addresses.
    fn send_outputs(&mut self, outputs: &mut Outputs) {
        let Outputs { transmits, taken, withdrawn, announcements, events, .. } = outputs;
        // An advert from a virtual MAC makes switches send the clients here, so the addresses must be here first. It
        // also moves the rest of its sync group.
        let draws_clients =
            |&it: &RouterId| self.engine.config(it).is_some_and(|it| it.adverts_draw_clients);
        let needs_addresses = taken.iter().any(draws_clients);
        let later: Vec<_> =
            transmits.extract_if(.., |it| needs_addresses && taken.contains(&it.router)).collect();
        self.transmit(transmits);
        // Save right after the adverts: after a crash, the next process must be consistent with them.
        transmits.extend_from_slice(&later);
        self.store.put_changed(events, transmits, (&self.engine, &self.routers));
        for &router in &*withdrawn {
            self.announcer.withdraw(router, &self.kernel);
        }
        if !taken.is_empty() || !withdrawn.is_empty() {
            let followed: HashSet<RouterId> =
                events.iter().filter(|it| has_successor(it)).filter_map(|it| it.router).collect();
            let withdraw = |&router: &RouterId| Input::Withdraw {
                router,
                is_followed: followed.contains(&router),
            };
            let holding = (!taken.is_empty()).then_some(Input::Holding);
            self.feed_handover(holding.into_iter().chain(withdrawn.iter().map(withdraw)));
        }
        for _ in 0..=taken.len() / TAKEOVERS_PER_BATCH {
            self.flush_kernel();
        }
        self.transmit(&later);
        self.devices.accept_garp(|router| self.engine.is_yielding(router));
        self.announcer.queue(announcements, view!(self));
        self.announcer.send_due(self.now().mono);
    }

    /// Logs the events, passes them to the parts, and notifies.
    fn report_outputs(&mut self, outputs: Outputs) {
        let Outputs { mut taken, announcements, events, notifications, removed, .. } = outputs;
        for event in &events {
            self.handle_event(event);
        }
        if !events.is_empty() {
            self.update_sync_daemons();
        }
        self.run_bfd();
        let actions = std::mem::take(&mut self.unlogged);
        if self.frame.launch.options.detail > 0 {
            for (router, action) in actions {
                view!(self).router(router).inspect(|plan| report::log_objects(plan, action));
            }
            for (router, what, _) in announcements {
                if what == Announced::All && taken.remove(&router) {
                    garp::log_announcements(router, &self.kernel);
                }
            }
        }
        if !notifications.is_empty() {
            self.timers.trim = Some(self.now().mono + TRIM_DELAY);
        }
        for notify in &notifications {
            self.notifications.queue(notify, view!(self), &self.leaving, &mut self.frame);
        }
        self.notifications.flush(view!(self), &self.leaving, &mut self.frame);
        self.store.put_backlog(&mut self.frame.backlog);
        for router in removed {
            self.kernel.forget(Owner::Router(router));
        }
    }

    pub(super) fn transmit(&mut self, transmits: &[Transmit]) {
        if transmits.is_empty() {
            return;
        }
        for transmit in transmits.iter().filter(|it| self.engine.is_yielding(it.router)) {
            self.devices.ignore_garp(transmit.router, &self.kernel);
        }
        if self.senders.send(transmits, view!(self), &self.ids, &mut self.frame) {
            // A MASTER that receives nothing either has no event that would start this check.
            self.firewall_check.schedule(self.now().mono);
        }
        self.store.put_adverts(transmits, self.now().mono, (&self.engine, &self.routers));
    }

    fn handle_event(&mut self, event: &Event) {
        self.leaving.handle_event(event, &self.engine);
        report::record_event(event, &self.engine, &self.trackers, &mut self.frame);
        self.firewall_check.handle_event(event, view!(self), &self.frame);
        self.duplicates.handle_event(event, &self.kernel);
        if let (EventKind::DiscardingLower { .. }, Some(router)) = (&event.kind, event.router) {
            self.feed_handover([Input::Preempting(router)]);
        }
        if tracking::accept_virtual_source(event, view!(self), &mut self.devices) {
            self.save_devices();
        }
    }

    // ---- BFD --------------------------------------------------------------------------------

    /// Runs work that may take longer than the detection time of a `bfd_instance`: 50 ms by default.
    pub(super) fn while_busy<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        if !self.bfd.start_busy(self.now().mono) {
            return work(self);
        }
        self.run_bfd();
        let result = work(self);
        self.bfd.end_busy(self.now().mono);
        self.run_bfd();
        result
    }

    /// Executes the outputs of BFD, and saves the sessions if one has changed.
    pub(super) fn run_bfd(&mut self) {
        self.run_bfd_outputs();
        if let Some(sessions) = self.bfd.take_unsaved(&self.ids) {
            self.store.put_sessions(&sessions);
        }
        self.bfd.update_polling(&self.events);
    }

    pub(super) fn run_bfd_outputs(&mut self) {
        let changes = self.bfd.flush(view!(self), &self.ids);
        // Trackers first: a session that has lost the master may also lower our priority for the election.
        self.batch(|role| {
            for change in &changes {
                if let Some(report) = role.bfd.session_changed(change, view!(role), &mut role.frame)
                {
                    role.report_session(report);
                }
            }
        });
        for change in &changes {
            let path = self.bfd.path_changed(change, self.now().mono);
            self.feed_engine(path);
            self.feed_engine(bfd::inputs_for_masters(change, &self.engine));
            if change.to == ::bfd::State::Up {
                self.scheduling.request_realtime();
            }
        }
    }

    // ---- anycast ----------------------------------------------------------------------------

    /// Announces and withdraws the instances whose state has changed.
    pub(super) fn update_anycast(&mut self) {
        let changes = self.anycast.update(&self.trackers, self.now());
        if !changes.is_empty() {
            self.kernel.define(Owner::Announced, self.anycast.announced(&self.model));
            self.flush_kernel();
            let now = self.now();
            for change in changes {
                anycast::log_change(change, &mut self.frame, now);
            }
            self.save_anycast();
        }
        self.anycast.reply_to_clients();
    }

    // ---- the handover core ------------------------------------------------------------------

    /// Passes inputs to the core, and executes its outputs. Kernel changes are sent by the next
    /// [`Self::run_engine_outputs`].
    pub(super) fn feed_handover(&mut self, inputs: impl IntoIterator<Item = Input<Client>>) {
        self.leaving.handle(inputs, host!(self));
        self.run_handover_outputs();
    }

    pub(super) fn interrupt_handover(&mut self, reason: String) {
        self.feed_handover([Input::Interrupt(reason)]);
    }

    /// Lets the core follow the engine, after the engine's outputs were executed.
    pub(super) fn advance_handover(&mut self) {
        let awaits_proxy = self.leaving.core().awaits_proxy() || self.anycast.awaits_proxy();
        if awaits_proxy && !self.plan.tracks_proxy() {
            // A reload has removed `track_proxy`, so no report will come.
            self.proxy_stopped();
        }
        self.leaving.handle_timeout(host!(self));
        if self.run_handover_outputs() {
            self.run_engine_outputs();
        }
        self.start_closes();
        self.apply_drain_routes();
        self.leaving.reply_to_clients();
    }

    pub(super) fn handle_handover_report(&mut self, report: Report) {
        match report {
            Report::Routes(Ok(routes)) => self.leaving.set_routes(Some(*routes)),
            Report::Routes(Err(reason)) => {
                // In this order, so that the interrupt's outputs do not start another attempt.
                self.interrupt_handover(reason);
                self.leaving.set_routes(None);
            }
            Report::Inputs(inputs) => self.feed_handover(inputs),
        }
    }

    /// Returns whether there were any outputs.
    fn run_handover_outputs(&mut self) -> bool {
        let mut has_outputs = false;
        while let Some(output) = self.leaving.poll_output() {
            self.run_handover_output(output);
            has_outputs = true;
        }
        let now = self.now().mono;
        self.leaving.reset_connections(&mut self.kernel, now);
        has_outputs
    }

    fn run_handover_output(&mut self, output: handover::Output<Client>) {
        use handover::Output;
        let now = self.now();
        match output {
            Output::Resign(routers) => self.leaving.resign(&routers, &mut self.engine, now),
            Output::Reclaim { router, client } => {
                leaving::reclaim(router, client, &mut self.engine, now);
            }
            Output::Stop { waited } => self.continue_stop(waited),
            Output::ExtendStop { resignation, exit } => {
                self.timers.stop = self.timers.stop.map(|at| at + resignation);
                self.frame.send(&FromRole::StopExtended { by: exit });
            }
            Output::Remove(router) => {
                self.kernel.withdraw(Owner::Router(router));
                self.unlogged.push((router, "removing"));
            }
            Output::Keep(kept) => {
                for router in self.leaving.set_kept(kept) {
                    self.define_router(router);
                }
                if self.firewall.set_drained(self.leaving.blocked_on_vmacs()) {
                    self.sync_firewall();
                }
                if let Some(failure) = self.leaving.create_routes() {
                    self.handle_handover_report(failure);
                }
                self.apply_drain_routes();
            }
            Output::Survey(scopes) => {
                // First, because the survey reports to the proxies that those addresses stay.
                self.start_closes();
                if let Some(failure) = self.leaving.start_survey(&scopes, host!(self)) {
                    self.handle_handover_report(failure);
                }
            }
            Output::Save(drains, returning) => {
                self.store.update(|it| (it.drains, it.departing) = (drains, returning));
            }
            output => self.leaving.execute(output, host!(self), &mut self.frame),
        }
    }

    fn start_closes(&mut self) {
        if let Some(failure) = self.leaving.start_closes(&self.kernel) {
            self.handle_handover_report(failure);
        }
    }

    fn apply_drain_routes(&mut self) {
        if let Err(reason) = self.leaving.apply_routes(&mut self.kernel) {
            self.interrupt_handover(reason);
        }
    }
}
