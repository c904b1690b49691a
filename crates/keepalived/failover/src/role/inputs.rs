//! Passes packets, supervisor commands, reports of threads and client requests to the engine and the parts.

use control::Severity;
use control::api::{Reply, Request, RouterRequest};
use control::drain::exchange::Relay;
use control::snapshot::Snapshot;
use control::supervisor::{Dump, IPVS};
use handover::Input;
use notify::event::Report;
use role::{ClientRequest, RoleCommand, timestamp};
use vrrp::{Announced, Changes, State, TrackKind, TrackerState};

use super::Role;
use crate::bfd::SessionReport;
use crate::leaving::{self, Sender};
use crate::report;
use crate::tracking::Observation;

/// Maximum number of batches from one socket per turn, so that a flood does not delay the timers.
const MAX_BATCHES: usize = 8;

impl Role {
    // ---- packets, commands and reports ------------------------------------------------------

    pub(super) fn receive_adverts(&mut self, token: u64) {
        for _ in 0..MAX_BATCHES {
            let now = self.now();
            let more = self.receivers.receive(token, |interface, ifindex, datagram| {
                if let Some(name) = interface.or_else(|| Some(&self.kernel.link_at(ifindex)?.name))
                {
                    let interface = self.ids.interface(name);
                    self.engine.handle(vrrp::Input::Packet { interface, datagram }, now);
                }
            });
            self.run_engine_outputs();
            if !more {
                break;
            }
        }
    }

    pub(super) fn receive_bfd(&mut self, token: u64) {
        for _ in 0..self.bfd.max_batches() {
            let more = self.bfd.receive(token, view!(self), &mut self.ids, &mut self.frame);
            self.run_bfd_outputs();
            if !more {
                break;
            }
        }
        // Only once, because it may save all sessions.
        self.run_bfd();
    }

    pub(super) fn handle_commands(&mut self) {
        while let Some(command) = self.frame.next_command() {
            match command {
                RoleCommand::Stop => self.stop(),
                RoleCommand::Reload { generation, configuration } => {
                    let outcome = self.while_busy(|role| role.reload(generation, &configuration));
                    self.frame.reloaded(generation, outcome);
                }
                RoleCommand::ReloadRefused => self.save_all(),
                RoleCommand::EndChecks => self.frame.interrupt_checks(),
                RoleCommand::Replaced => {
                    self.frame.interrupt_checks();
                    self.bfd.prepare_replacement(self.now().mono);
                    self.run_bfd();
                }
                RoleCommand::Dump(what) => self.dump(what),
                RoleCommand::Session { name, up } if name == IPVS => {
                    self.fitness.set_ipvs(up);
                    self.report_fitness();
                }
                // The supervisor forwards our own BFD reports to all roles.
                RoleCommand::Session { .. } => {}
                RoleCommand::Orphaned => {
                    let _ = self.events.deregister(self.frame.channel());
                    if !self.frame.is_stopping() {
                        let text = "the supervisor has exited; releasing the addresses".to_owned();
                        self.frame.record_event(Severity::Error, None, "orphaned", text, None);
                    }
                    self.interrupt_handover("the supervisor has exited".to_owned());
                    self.stop();
                }
            }
        }
    }

    pub(super) fn handle_thread_reports(&mut self) {
        let reports = self.frame.tracker_reports();
        // `notify_stop` may end a tracked service, and a FAULT would cut the script's time short.
        if self.timers.resign.is_none() {
            self.batch(|role| {
                for report in &reports {
                    if let Some(it) = role.trackers.evaluate(report, view!(role), &mut role.frame) {
                        role.observe(it);
                    }
                }
            });
        }
        for report in self.frame.failover_reports() {
            self.handle_worker_report(report);
        }
        self.firewall_check.collect(view!(self), &mut self.frame);
        if self.duplicates.collect(view!(self), &mut self.frame) {
            self.save_suspects();
        }
        while let Some(names) = self.links.next_polled() {
            self.update_links(&names);
        }
        while let Some(report) = self.leaving.next_report() {
            self.handle_handover_report(report);
        }
    }

    fn handle_worker_report(&mut self, report: Report) {
        match report {
            Report::CheckOutput { name, line } => self.trackers.set_output(name, line),
            Report::ProxyStopping { parts } => self.proxy_stopping(&parts),
            Report::ProxyReleased => self.proxy_stopped(),
            // The proxy would wait for the drain, and the script for the proxy.
            Report::ProxyStoppedByScript => {
                self.interrupt_handover("a notify script stops the proxy".to_owned());
            }
            Report::ProxyCrashLoop { active } => {
                self.fitness.set_proxy_crash_loop(active);
                self.report_fitness();
            }
            _ => {}
        }
    }

    /// The proxy with these parts is stopping, and waits until the instances that need it have moved.
    fn proxy_stopping(&mut self, parts: &[String]) {
        // A `notify_stop` that stops the proxy waits for this handover.
        self.resign();
        let dependents = leaving::proxy_dependents(parts, &self.model, &self.engine);
        for &router in dependents.iter().filter(|&&it| self.engine.state(it) == Some(State::Master))
        {
            let name = view!(self).router_name(router);
            log::info!("({name}) the proxy is stopping: handing over first");
        }
        self.feed_handover([Input::ProxyStops(dependents)]);
        self.anycast.proxy_stopping(parts, &self.model);
        self.update_anycast();
    }

    pub(super) fn proxy_stopped(&mut self) {
        self.feed_handover([Input::ProxyGone]);
        self.anycast.proxy_stopped(&self.model);
        self.update_anycast();
    }

    // ---- the engine's inputs ----------------------------------------------------------------

    pub(super) fn feed_engine<'a>(&mut self, inputs: impl IntoIterator<Item = vrrp::Input<'a>>) {
        let now = self.now();
        inputs.into_iter().for_each(|input| self.engine.handle(input, now));
    }

    /// Passes all tracker states and sources that `report` produces to the engine as one input. One by one, they could
    /// form a state that never existed: a router would briefly leave FAULT when only the reason changes.
    pub(super) fn batch(&mut self, report: impl FnOnce(&mut Self)) {
        if self.batch.is_some() {
            return report(self);
        }
        self.batch = Some(Changes::default());
        report(self);
        if let Some(changes) = self.batch.take() {
            self.apply_changes(changes);
        }
    }

    fn add_to_batch(&mut self, add: impl FnOnce(&mut Changes)) {
        self.batch(|role| add(role.batch.get_or_insert_default()));
    }

    fn apply_changes(&mut self, changes: Changes) {
        let has_trackers = !changes.trackers.is_empty();
        if has_trackers || !changes.sources.is_empty() {
            self.feed_engine([vrrp::Input::Changes(changes)]);
        }
        if has_trackers {
            self.update_anycast();
        }
    }

    /// Records the state of a tracked object, and reports it to the engine.
    pub(super) fn observe(&mut self, observation: Observation) {
        let (id, state) =
            (self.ids.tracker(observation.kind, &observation.name), observation.state);
        let time = timestamp(self.now().unix);
        // A second state of one object is a later event, and must not hide the first.
        let batch = self.batch.as_mut().filter(|it| it.trackers.contains_key(&id));
        if let Some(earlier) = batch.map(std::mem::take) {
            self.apply_changes(earlier);
        }
        self.trackers.set(observation, time);
        self.add_to_batch(|changes| changes.trackers.extend([(id, state)]));
    }

    /// Reports the last state of every tracked object to the engine.
    pub(super) fn report_all_trackers(&mut self) {
        let now = self.now();
        for (kind, name, status) in self.trackers.iter() {
            let id = self.ids.tracker(kind, name);
            self.engine.handle(vrrp::Input::Tracker { id, state: status.state }, now);
        }
        self.report_fitness();
    }

    /// Reports the conditions that no tracker reports: IPVS, a stable proxy, and the scripts that cannot be run.
    fn report_fitness(&mut self) {
        self.batch(|role| {
            for (kind, name, state) in role.fitness.states(&role.plan) {
                let id = role.ids.tracker(kind, name);
                role.add_to_batch(|changes| changes.trackers.extend([(id, state)]));
            }
            for (name, reason) in role.plan.unrunnable.clone() {
                let (state, detail) = (TrackerState::Absent, reason.to_owned());
                role.observe(Observation::new(TrackKind::Script, &name, state, detail));
            }
        });
    }

    pub(super) fn report_session(&mut self, report: SessionReport) {
        if let Some(observation) = report.for_routers {
            self.observe(observation);
        }
        if let Some(message) = report.for_checkers {
            self.frame.send(&message);
        }
    }

    /// Reports these interfaces and all source addresses to the engine.
    pub(super) fn update_links_and_sources(&mut self, names: &[String]) {
        let masters = |role: &Self| role.routers.ids().filter(|&it| role.engine.holds(it)).count();
        let before = masters(self);
        self.batch(|role| {
            role.update_links(names);
            role.update_sources();
        });
        // Only a MASTER continues without its source address or its socket.
        if masters(self) < before {
            self.update_sources();
        }
    }

    /// Reads the state of these interfaces. They share one timestamp, so that equal delays end together.
    pub(super) fn update_links(&mut self, names: &[String]) {
        let now = self.now().mono;
        self.batch(|role| {
            for name in names {
                if let Some(is_up) =
                    role.links.update(name, &role.kernel, &role.devices, &role.trackers, now)
                {
                    role.report_link(name, is_up);
                }
            }
        });
    }

    pub(super) fn report_link(&mut self, name: &str, is_up: bool) {
        let observation =
            self.links.evaluate(name, is_up, &self.kernel, &self.trackers, &mut self.frame);
        self.observe(observation);
    }

    pub(super) fn update_sources(&mut self) {
        self.report_sources(true);
    }

    pub(super) fn report_sources(&mut self, allows_grace: bool) {
        let sources =
            self.sources.update(allows_grace, view!(self), &self.devices, &self.receivers);
        self.add_to_batch(|changes| changes.sources.extend(sources));
    }

    // ---- clients ----------------------------------------------------------------------------

    pub(super) fn handle_clients(&mut self) {
        while let Some(call) = self.frame.next_call::<RouterRequest>() {
            let reply = match call.request {
                ClientRequest::Common(Request::Status) => {
                    Reply::Snapshot(Box::new(self.snapshot()))
                }
                ClientRequest::Common(Request::History { subject: Some(subject) }) => {
                    Reply::Records(self.frame.records.of(&subject))
                }
                ClientRequest::Common(_) => Reply::Records(self.frame.records.all()),
                ClientRequest::Own(request) => {
                    if let Some(order) = request.describe_command() {
                        self.frame.record_command(request.instance(), &order, call.by);
                    }
                    let Some(result) = self.handle_request(request, &call.reply_to).transpose()
                    else {
                        continue;
                    };
                    result.unwrap_or_else(Reply::Error)
                }
            };
            // The client may have disconnected.
            let _ = call.reply_to.try_send(reply);
        }
    }

    /// Returns `Ok(None)` if a part has taken over the reply.
    fn handle_request(
        &mut self,
        request: RouterRequest,
        client: &Sender,
    ) -> Result<Option<Reply>, String> {
        let mut reply = None;
        match request {
            RouterRequest::Handover { instance, .. } if self.anycast.withdraw(&instance) => {
                self.update_anycast();
                self.anycast.add_client(&instance, client);
                self.save_anycast();
            }
            RouterRequest::Handover { instance, deadline } => {
                let router = view!(self).requested_router(&instance)?;
                let client = (client.clone(), instance);
                reply = self.leaving.accept(router, client, deadline, view!(self), &self.frame)?;
                self.feed_handover([Input::Handover { router, deadline }]);
            }
            RouterRequest::PreviewHandover { instance, deadline } => {
                let router = view!(self).requested_router(&instance)?;
                if self.engine.state(router) != Some(State::Master)
                    || self.engine.is_yielding(router)
                {
                    return Err(leaving::not_master(&instance));
                }
                let client = (client.clone(), instance);
                self.feed_handover([Input::Preview { router, deadline, client }]);
            }
            RouterRequest::Reclaim { instance } if self.anycast.undo_withdrawal(&instance) => {
                self.update_anycast();
                self.save_anycast();
                reply = Some(Reply::Done(format!(
                    "{instance} is announced whenever this node can serve"
                )));
            }
            RouterRequest::Reclaim { instance } => {
                let router = view!(self).requested_router(&instance)?;
                self.feed_handover([Input::Reclaim { router, client: (client.clone(), instance) }]);
            }
            RouterRequest::Relay { step: Relay::Fetch } => self.leaving.fetch(client.clone()),
            RouterRequest::Relay { step: Relay::Deliver(message) } => {
                let client = (client.clone(), String::new());
                self.feed_handover([Input::Message { message, client }]);
            }
            RouterRequest::Relay { step: Relay::Report { node, sequence, result } } => {
                let proofs =
                    result.as_ref().map(|it| self.leaving.proofs(it.token)).unwrap_or_default();
                self.feed_handover([Input::Response { node, sequence, result, proofs }]);
                reply = Some(Reply::Done(String::new()));
            }
            RouterRequest::Announce { instance } => {
                let router = view!(self).requested_router(&instance)?;
                self.announcer.queue(&[(router, Announced::All, 1)], view!(self));
                reply =
                    Some(Reply::Done(format!("the addresses that {instance} holds are announced")));
            }
            RouterRequest::Dump { what } => {
                self.dump(what);
                reply = Some(Reply::Done("the file was written".to_owned()));
            }
        }
        Ok(reply)
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let (view, now) = (view!(self), self.now());
        let Self { trackers, links, frame, .. } = self;
        let mut snapshot = report::snapshot(view, trackers, links, frame, |router, instance| {
            if router.state == State::Master {
                instance.watched_by = self.bfd.watchers(router, view.engine);
            }
            instance.duplicates = self.duplicates.of(router);
            instance.barriers = self.firewall_check.of(&router.name);
            self.leaving.report(instance, view, now.mono);
        });
        snapshot.announcements = self.anycast.report(view, trackers, &frame.records);
        snapshot.sessions = self.bfd.report(&self.ids, now);
        snapshot.notices.extend_from_slice(self.devices.errors());
        snapshot.notices.extend(self.firewall.error());
        snapshot.notices.extend(self.bfd.notices());
        snapshot.notices.extend(self.sync_daemons.notice());
        snapshot
    }

    fn dump(&mut self, what: Dump) {
        report::write_dump(what, &self.snapshot(), &self.model, &self.trackers, &mut self.frame);
        if what == Dump::StatsAndClear {
            self.engine.clear_statistics();
        }
    }
}
