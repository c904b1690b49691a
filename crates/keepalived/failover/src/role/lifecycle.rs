//! Starts, reloads and stops the role.

use std::collections::HashSet;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use control::supervisor::FromRole;
use journal::webhook::WebhookConfig;
use keepalived_conf::model::Model;
use netlink::{Monitor, Netlink};
use notify::event::KnownTrackers;
use notify::settings::WorkerConfig;
use role::{Frame, Inherited, StartError, failed, receive_buffer};
use sys::arp::FrameSocket;
use sys::caps::Capability;
use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest};
use vrrp::{Engine, EventKind, Input, Notify, NotifyKind, Output, State};

use super::{CHANNEL, MONITOR, Role, SIGNALS, Timers};
use crate::anycast::{self, Anycast};
use crate::bfd::Bfd;
use crate::diagnosis::Duplicates;
use crate::garp::{self, Announcer};
use crate::kernel::{KernelState, Owner};
use crate::leaving::Leaving;
use crate::monitor::KernelMonitor;
use crate::plan::{self, Ids, Plan, Routers};
use crate::store::Store;
use crate::tracking::{Links, Trackers};
use crate::vmac::{self, Devices};
use crate::{notifications, report};

/// An upper bound for the number of threads: each client has one.
const THREADS: u8 = 128;
/// Enough for all clients and scripts, and the sockets of hundreds of interfaces.
const DESCRIPTORS: u16 = 1024;
/// The required capabilities, and what fails without each.
const REQUIRED: &[(Capability, &str)] = &[
    (Capability::NetAdmin, "CAP_NET_ADMIN: addresses cannot be set"),
    (Capability::NetRaw, "CAP_NET_RAW: no VRRP packet can be sent or received"),
];
/// Maximum number of routers whose inputs are in the journal: each takes some 3 KB at the start.
const MAX_RECORDED_ROUTERS: usize = 256;

/// The part of the supervisor's timeout that is reserved for removing addresses, the last scripts and the FIFOs.
const CLEANUP_RESERVE: Duration = Duration::from_secs(2);
/// The longest wait for the STOP scripts before a resignation. Keepalived ends them after this time.
const STOP_SCRIPTS_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for scripts after a release: well within the supervisor's timeout for that.
const RELEASE_SCRIPTS_TIMEOUT: Duration = Duration::from_secs(5);
/// The kernel reports twice that a multicast group was left, the second time within a second.
const GROUP_LEAVE_TIME: Duration = Duration::from_millis(1100);

impl Role {
    // ---- start ------------------------------------------------------------------------------

    /// Initialises the role; nothing is sent yet.
    ///
    /// # Errors
    /// The configuration or the kernel prevents the role from working.
    pub fn new(inherited: Inherited) -> Result<Self, StartError> {
        let Inherited { launch, configuration, channel, store } = inherited;
        sys::memory::separate_heaps(THREADS);
        sys::limits::reserve_descriptors(&configuration, DESCRIPTORS);
        let mut model = plan::read_model(&configuration).map_err(StartError::Configuration)?;
        let mut optional = vec![Capability::SysPtrace];
        // A reload may add `lvs_sync_daemon`, which runs in that namespace.
        optional.extend(model.global.ipvs_namespace().map(|_| Capability::SysAdmin));
        role::drop_capabilities(&optional, REQUIRED);
        let (store, previous) = Store::open(store).map_err(failed("state store"))?;
        let saved = store.general();

        let events = EventLoop::new(Clock::Boottime).map_err(failed("event loop"))?;
        let waker = events.waker();
        let mut frame = Frame::new(launch, channel, Arc::new(move || waker.wake()))
            .map_err(failed("signals"))?;
        frame.reload_refused.clone_from(&saved.reload_refused);
        // A release runs only the STOP scripts.
        if !frame.launch.release {
            frame.backlog = previous.backlog;
        }
        events.register(frame.channel(), CHANNEL, Interest::Readable).map_err(failed("channel"))?;
        events.register(frame.signals(), SIGNALS, Interest::Readable).map_err(failed("signals"))?;

        // Open the monitor first, so that changes during the dump are not lost.
        let buffers = &model.global.buffers;
        let monitor = Monitor::with(plan::monitored(&model), receive_buffer(&buffers.vrrp_monitor))
            .map_err(failed("netlink"))?;
        events.register(&monitor, MONITOR, Interest::Readable).map_err(failed("monitor"))?;
        let netlink =
            Netlink::with(receive_buffer(&buffers.vrrp_command)).map_err(failed("netlink"))?;
        let mut kernel = KernelState::new(Box::new(netlink)).map_err(failed("netlink"))?;
        let frames = FrameSocket::open().map_err(failed("packet socket"))?;
        kernel.inherit(&saved.unmarked);
        kernel.inherit_hop_interfaces(saved.ways.clone());
        let mut devices = Devices::resume(store.devices());
        devices.prepare(&mut model, &mut kernel);
        if !frame.launch.release {
            devices.create(&model, &mut kernel);
        }

        let mut ids = Ids::default();
        let mut plan = Plan::new(&model, &mut ids, &mut kernel);
        let (engine_config, now) = (std::mem::take(&mut plan.engine), crate::view::now(&events));
        // A resumed engine would start its routers before the startup delay has ended.
        let start = saved.begins.filter(|at| now.mono < *at);
        let engine = if previous.routers.is_empty() || start.is_some() {
            Engine::new(engine_config, now)
        } else {
            Engine::resume(engine_config, &previous.routers, now)
        };
        let (trackers, options) = (Trackers::resume(previous.trackers), &frame.launch.options);
        let mut role = Self {
            routers: Routers::of(&engine),
            monitor: KernelMonitor::new(monitor, options.address_monitoring),
            firewall: Default::default(),
            receivers: Default::default(),
            senders: Default::default(),
            bfd: Bfd::new(previous.sessions, options.no_bfd),
            announcer: Announcer::new(frames),
            links: Links::new(&model, &plan, &trackers),
            sources: Default::default(),
            fitness: Default::default(),
            notifications: Default::default(),
            leaving: Leaving::new(&events.waker()),
            anycast: Anycast::resume(&saved.announcements),
            stalls: Default::default(),
            firewall_check: Default::default(),
            duplicates: Duplicates::resume(&saved.suspects, now.mono),
            scheduling: Default::default(),
            sync_daemons: Default::default(),
            timers: Timers { start, ..Timers::default() },
            batch: None,
            deferred: Vec::new(),
            unlogged: Vec::new(),
            stopped: false,
            frame,
            model,
            plan,
            ids,
            engine,
            kernel,
            devices,
            trackers,
            store,
            events,
        };
        role.define_objects();
        role.report_all_trackers();
        Ok(role)
    }

    pub(super) fn start(&mut self) -> Result<(), StartError> {
        self.send_resumed_adverts();
        self.frame.resume_records(self.store.records());
        self.forget_removed();
        self.start_journal();
        let (mut worker, known) = (self.plan.worker.clone(), self.trackers.worker_states());
        worker.failed_proxy_parts = self.trackers.unservable_parts();
        self.frame.start_worker(worker, known, &self.store.general().fifos)?;
        self.notifications.set_up_mail(&self.model, &mut self.frame);
        self.frame.listen();
        // One BFD packet with the usual multiplier would end the wait that the previous process has requested.
        self.while_busy(|role| {
            role.configure_bfd(!role.frame.launch.is_continuation());
            role.set_up_machine();
        });
        Ok(())
    }

    /// Sends the adverts of resumed masters before anything else, because they are already late.
    fn send_resumed_adverts(&mut self) {
        let mut transmits = Vec::new();
        while let Some(output) = self.engine.poll_output() {
            match output {
                // A resignation waits until the sockets are open, because the response comes immediately.
                Output::Transmit(it) if !self.engine.is_yielding(it.router) => transmits.push(it),
                other => self.deferred.push(other),
            }
        }
        self.transmit(&transmits);
    }

    /// Applies the configuration to the kernel, and starts the engine.
    fn set_up_machine(&mut self) {
        self.sync_daemons.configure(&self.model);
        self.update_sync_daemons();
        for notice in &self.plan.notices {
            log::warn!("{notice}");
        }
        self.links.configure_polling(&self.model, self.events.waker());
        // After the other threads have started, because they would inherit this.
        self.scheduling.apply(&self.model.global);
        // Resumed sessions are up without a state change.
        if self.bfd.has_session_up() {
            self.scheduling.request_realtime();
        }
        self.promote_secondaries();
        self.sync_devices();
        self.devices.assume_garp_ignored(&self.kernel);
        self.devices.reset_rp_filters(&self.model, &self.kernel);
        self.notifications.resume_lost(&self.store.general().lost, view!(self));
        self.save_lost_addresses();
        self.kernel.hold(Owner::Static);
        for router in self.routers.ids().filter(|&router| self.engine.holds(router)) {
            self.kernel.hold(Owner::Router(router));
        }
        self.sweep_routers();
        let saved = self.store.general();
        self.leaving.resume(saved.drains.clone(), saved.departing.clone(), &self.engine);
        self.feed_handover([handover::Input::Holding]);
        // The held addresses are known now, so the rules of an earlier process can be replaced.
        self.sync_firewall();
        self.start_anycast();
        self.flush_kernel();
        self.open_sockets();
        self.update_links_and_sources(&self.plan.interface_names());
        self.fitness.log_change(&self.engine, &self.trackers, &mut self.frame);
        self.start_engine_after_delay();
        // The FIFO's reader is new, and the lines that its predecessor had not read may be lost.
        if self.frame.launch.is_continuation() && self.model.global.fifo_write_states_on_reload {
            notifications::repeat_states(view!(self), &mut self.frame);
            self.notifications.flush(view!(self), &self.leaving, &mut self.frame);
        }
        self.save_all();
        if self.frame.logs_configuration() {
            role::dump::log_dump(&report::data_dump(&self.snapshot(), &self.model.global));
        }
        self.frame.ready();
        sys::memory::release_unused();
    }

    fn start_anycast(&mut self) {
        self.anycast.set_delayed(self.timers.start.is_some() || !self.startup_delay().is_zero());
        self.anycast.configure(&self.plan, self.now());
        self.save_anycast();
        // Hold all addresses first, to take over those that an earlier process announced.
        self.kernel.define(Owner::Announced, anycast::addresses(&self.model.announcements));
        self.kernel.hold(Owner::Announced);
        self.update_anycast();
        self.kernel.define(Owner::Announced, self.anycast.announced(&self.model));
    }

    fn start_engine_after_delay(&mut self) {
        let now = self.now().mono;
        let delay =
            self.timers.start.take().map_or_else(|| self.startup_delay(), |at| at.since(now));
        if delay.is_zero() {
            return self.start_engine();
        }
        log::info!("Delaying startup for {:.6} seconds", delay.as_secs_f64());
        self.timers.start = Some(now + delay);
        self.store.update(|it| it.begins = Some(now + delay));
    }

    pub(super) fn start_engine(&mut self) {
        self.feed_engine([Input::Start]);
        self.run_engine_outputs();
        self.anycast.set_delayed(false);
        self.update_anycast();
    }

    /// The longer of `vrrp_startup_delay` and `vrrp_delay_after_boot`; zero after a crash or upgrade.
    fn startup_delay(&self) -> Duration {
        if self.frame.launch.is_continuation() {
            return Duration::ZERO;
        }
        let vrrp = &self.model.global.vrrp;
        vrrp.startup_delay.max(vrrp.delay_after_boot.saturating_sub(sys::clock::since_boot()))
    }

    fn start_journal(&mut self) {
        let global = &self.model.global;
        self.frame.start_journal(global.router_id.as_deref(), WebhookConfig::of(&global.webhooks));
        self.record_inputs();
    }

    /// Records the engine's inputs for `standfast replay`. A recording starts with the state of all routers, which must
    /// leave room for events in the journal.
    pub(super) fn record_inputs(&mut self) {
        if self.frame.has_journal() && self.routers.ids().len() <= MAX_RECORDED_ROUTERS {
            self.engine.record();
        } else {
            self.engine.stop_recording();
        }
    }

    fn configure_bfd(&mut self, is_first_start: bool) {
        let now = self.now().mono;
        for report in
            self.bfd.configure(is_first_start, &self.plan, &self.trackers, &mut self.ids, now)
        {
            self.report_session(report);
        }
        self.bfd.open_sockets(view!(self), &mut self.frame);
        self.run_bfd();
    }

    // ---- reload -----------------------------------------------------------------------------

    pub(super) fn reload(&mut self, generation: u64, file: &File) -> Result<(), String> {
        let model = plan::read_model(file)?;
        // We were started with the previous configuration, because a process that may have applied part of this one
        // has died.
        let is_catching_up = generation == self.frame.launch.generation;
        let old_names: Vec<String> = self.plan.routers.iter().map(|it| it.name.clone()).collect();
        let worker = self.replace_plan(model);

        self.store.freeze_indexes(Routers::of(&self.engine));
        let engine_config = Box::new(std::mem::take(&mut self.plan.engine));
        self.feed_engine([Input::Reload(engine_config)]);
        let old = std::mem::replace(&mut self.routers, Routers::of(&self.engine));
        let has_renamed = self.rename_records(&old, &old_names);
        self.notifications.redefine_scripts(&old, &old_names, view!(self), &self.frame);
        if self.routers.ids().len() != old.ids().len() {
            self.record_inputs();
        }
        self.redefine_objects(&old);

        self.notifications.set_up_mail(&self.model, &mut self.frame);
        self.frame.set_up_webhooks(WebhookConfig::of(&self.model.global.webhooks));
        self.sync_daemons.configure(&self.model);
        self.update_sync_daemons();
        self.frame.set_generation(generation);
        self.sync_firewall();
        self.frame.reload_worker(worker);
        self.promote_secondaries();
        self.open_sockets();
        self.configure_bfd(false);
        self.links.configure_polling(&self.model, self.events.waker());
        self.update_links_and_sources(&self.plan.interface_names());
        self.update_anycast();
        self.feed_handover([handover::Input::Holding]);

        self.run_engine_outputs();
        if is_catching_up {
            self.sweep_routers();
        }
        self.kernel.claim_virtual_addresses();
        self.flush_kernel();
        for router in self.routers.ids().filter(|&router| self.engine.holds(router)) {
            self.announcer.schedule_extra(router, view!(self));
        }
        if self.model.global.fifo_write_states_on_reload {
            notifications::repeat_states(view!(self), &mut self.frame);
        }
        self.sync_devices();
        // A VMAC may have got its first IPv4 address.
        self.devices.schedule_check(&self.model, self.now().mono);
        // Again, to drop the rules of the VMACs that were just removed.
        self.sync_firewall();

        self.save_all();
        self.notifications.end_reload(&self.model);
        self.announcer.end_reload();
        self.forget_removed();
        if has_renamed {
            // The unsaved records may have the old names too.
            self.save_turn();
            self.store.replace_records(&self.frame.records);
        }
        self.senders.retain(&self.routers);
        Ok(())
    }

    /// Creates the interfaces of a new model, plans it, and carries the tracker states over. Returns the worker's new
    /// settings.
    fn replace_plan(&mut self, mut model: Model) -> WorkerConfig {
        self.devices.keep_names(&mut model, &self.kernel);
        // Replaced interfaces are removed all at once, and no BFD packet is sent meanwhile.
        if vmac::gone(&self.model, &model) > 1 {
            self.bfd.end_incoming(self.now().mono);
            self.run_bfd();
        }
        self.monitor.subscribe(&model);
        self.devices.prepare(&mut model, &mut self.kernel);
        self.devices.create(&model, &mut self.kernel);
        let plan = Plan::new(&model, &mut self.ids, &mut self.kernel);
        for notice in plan.notices.iter().filter(|it| !self.plan.notices.contains(it)) {
            log::warn!("{notice}");
        }
        sys::fsafe::set_umask(model.global.umask);
        self.scheduling.apply(&model.global);
        let mut worker = plan.worker.clone();
        worker.reset_scripts =
            self.trackers.reload([&self.plan.worker, &plan.worker], [&self.model, &model]);
        self.notifications.start_reload(&self.plan);
        (self.model, self.plan) = (model, plan);
        self.links.configure(&self.plan);
        // The engine evaluates a new configuration immediately, and forgets the objects that no router tracks. So it
        // needs all known states beforehand, including those of new interfaces and renamed objects.
        self.update_links(&self.plan.interface_names());
        for instance in self.plan.sessions.clone() {
            if let Some(observation) = self.bfd.state_after_reload(&instance, &self.trackers) {
                self.observe(observation);
            }
        }
        self.report_all_trackers();
        worker
    }

    /// Applies the new addresses, routes and rules, and updates the announcements of the `old` routers.
    fn redefine_objects(&mut self, old: &Routers) {
        let before = garp::held_by(old, &self.kernel);
        self.define_objects();
        self.kernel.restore_untracked_routes(self.now().mono);
        self.anycast.configure(&self.plan, self.now());
        self.save_anycast();
        self.kernel.define(Owner::Announced, self.anycast.announced(&self.model));
        self.announcer.apply_reload(before, &self.kernel);
    }

    /// Moves the records of renamed routers to their new names. Returns whether there are any such routers.
    fn rename_records(&mut self, old: &Routers, old_names: &[String]) -> bool {
        let view = view!(self);
        let routers = old.ids().zip(old_names);
        let pairs = routers.filter_map(|(id, name)| Some((&**name, &*view.router(id)?.name)));
        let renamed: Vec<_> = pairs.filter(|(old, new)| old != new).collect();
        self.frame.records.rename(renamed.iter().copied());
        !renamed.is_empty()
    }

    /// Drops the records and trackers of removed instances.
    fn forget_removed(&mut self) {
        let known: HashSet<&str> = (self.plan.routers.iter().map(|it| it.name.as_str()))
            .chain(self.plan.groups.iter().map(|it| it.name.as_str()))
            .chain(self.plan.announcements.iter().map(|it| it.name.as_str()))
            .collect();
        self.frame.records.retain(|subject| known.contains(subject));
        self.trackers.retain(&self.plan);
    }

    // ---- stop -------------------------------------------------------------------------------

    /// Starts a planned stop: masters hand over.
    pub(super) fn stop(&mut self) {
        let timeout = self.model.global.child_wait_time;
        if !self.frame.begin_stop(timeout) {
            return;
        }
        let available = timeout.saturating_sub(CLEANUP_RESERVE);
        self.anycast.stop(available);
        self.update_anycast();
        if self.timers.start.take().is_some() {
            self.stopped = true;
            return;
        }
        self.timers.stop = Some(self.now().mono + available);
        let grace = available.saturating_sub(STOP_SCRIPTS_TIMEOUT);
        let keeps_addresses = self.frame.launch.options.keep_addresses;
        self.feed_handover([handover::Input::Stop { grace, keeps_addresses }]);
    }

    /// Runs the STOP scripts and resigns, having `waited` for connections to end.
    pub(super) fn continue_stop(&mut self, waited: Duration) {
        let now = self.now();
        // The wait for a successor matters more than the full reserve for the cleanup.
        self.timers.stop = self.timers.stop.map(|at| at + waited.min(CLEANUP_RESERVE / 2));
        self.timers.resign = Some(now.mono + STOP_SCRIPTS_TIMEOUT);
        self.notifications.send_stop(view!(self), &self.leaving, &mut self.frame);
        if self.may_resign() {
            self.resign();
        }
    }

    /// Whether the STOP scripts have ended, or no MASTER is left. Waiting longer could then only win another election.
    pub(super) fn may_resign(&self) -> bool {
        self.frame.has_delivered_stop()
            || self.routers.ids().all(|it| self.engine.state(it) != Some(State::Master))
    }

    /// Continues a planned stop that waits for the STOP scripts.
    pub(super) fn resign(&mut self) {
        if self.timers.resign.take().is_some() {
            self.feed_engine([Input::Stop]);
        }
    }

    /// Cleans up after the event loop has ended.
    pub(super) fn finish(&mut self) {
        self.bfd.stop(self.now().mono);
        self.run_bfd();
        self.kernel.withdraw(Owner::Announced);
        if self.frame.launch.options.keep_addresses {
            // The addresses would be removed with their VMACs.
            self.devices.abandon();
            // Leave the multicast groups while the firewall still diverts the reports of the VMACs. Otherwise switches
            // would learn the virtual MAC at our port.
            self.receivers.close();
            if self.firewall.diverts_igmp() {
                std::thread::sleep(GROUP_LEAVE_TIME.min(self.frame.flush_timeout()));
            }
        } else {
            self.kernel.withdraw(Owner::Static);
        }
        self.clear_kernel();
        self.sync_daemons.stop();
        // The reader of a shared FIFO waits for the balancer's last lines. Without one the balancer serves until our
        // scripts have ended, because they may be what moves the traffic away.
        if self.model.global.notify_fifo.as_ref().is_some_and(|fifo| fifo.script.is_some()) {
            self.frame.send(&FromRole::Withdrawn);
        }
        self.frame.end_threads();
        self.store.put_backlog(&mut self.frame.backlog);
        // Last, so that it takes no time from the scripts.
        self.sync_daemons.await_end();
    }

    /// Runs instead of the event loop after the role has crashed too often. It removes the addresses, so that only the
    /// next master has them. At a planned stop with `-V` they stay, and everything else is removed.
    pub(super) fn release(&mut self) {
        self.start_journal();
        let keeps_addresses = self.frame.launch.options.keep_addresses;
        if !keeps_addresses {
            log::error!("Releasing all addresses");
        }
        // The interface `sf-announced` stays until the daemon exits.
        self.kernel.define(Owner::Announced, anycast::addresses(&self.model.announcements));
        self.kernel.sweep(Owner::Announced);
        let now = self.now();
        self.engine.handle(Input::Start, now);
        self.update_links_and_sources(&self.plan.interface_names());
        self.engine.handle(Input::Release, now);
        self.deferred.extend(std::iter::from_fn(|| self.engine.poll_output()));
        let stops = stop_notifications(&self.deferred);
        if keeps_addresses {
            self.deferred.retain(|it| !matches!(it, Output::Hold { .. } | Output::Withdraw { .. }));
        }
        self.run_engine_outputs();
        if keeps_addresses {
            self.devices.abandon();
        } else {
            for router in self.routers.ids() {
                self.kernel.withdraw(Owner::Router(router));
                self.kernel.sweep(Owner::Router(router));
            }
            self.kernel.sweep(Owner::Static);
        }
        self.firewall.adopt(&self.model, &self.kernel);
        self.clear_kernel();
        self.sync_daemons.configure(&self.model);
        self.sync_daemons.stop();
        // Start the worker last and without trackers, because it may have caused the crashes.
        if !stops.is_empty() {
            let WorkerConfig { channels, limits, .. } = self.plan.worker.clone();
            let config = WorkerConfig { channels, limits, ..WorkerConfig::default() };
            let fifos = &self.store.general().fifos;
            if let Err(error) = self.frame.start_worker(config, KnownTrackers::new(), fifos) {
                log::error!("{error}");
            }
            self.frame.begin_stop(self.model.global.child_wait_time.min(RELEASE_SCRIPTS_TIMEOUT));
            for stop in &stops {
                self.notifications.queue(stop, view!(self), &self.leaving, &mut self.frame);
            }
        }
        self.frame.end_threads();
        self.sync_daemons.await_end();
    }
}

/// The STOP notifications, unless the previous process had stopped all routers itself. Scripts must end what they have
/// started for a MASTER.
fn stop_notifications(outputs: &[Output]) -> Vec<Notify> {
    let was_running = outputs.iter().any(
        |output| matches!(output, Output::Event(it) if matches!(it.kind, EventKind::Resumed { .. })),
    );
    let stops = outputs.iter().filter_map(|output| match output {
        Output::Notify(it) if was_running && it.kind == NotifyKind::Stop => Some(it.clone()),
        _ => None,
    });
    stops.collect()
}
