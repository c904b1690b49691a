//! Starts the role, and reports interfaces and source addresses to the engine.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use control::Severity;
use notify::webhook::WebhookConfig;
use role::{StartError, timestamp};
use vrrp::{Input, Output, TrackKind, TrackerState};

use crate::adverts::sockets;
use crate::kernel::{Goal, KernelState, Owner};
use crate::plan::{self, Machine};
use crate::role::Role;
use crate::tracking::linkbeat::Linkbeat;
use crate::tracking::{Observation, SavedTrackers, Trackers};

/// So long a MASTER keeps a configured source address that is gone.
const SOURCE_GRACE: Duration = Duration::from_secs(3);
/// Maximum number of routers whose inputs are in the journal: each takes some 3 KB at the start.
const RECORDED: usize = 256;

impl Machine for KernelState {
    fn mtu(&self, interface: &str) -> Option<u32> {
        self.link(interface).map(|link| link.mtu)
    }

    fn is_running(&self, interface: &str) -> bool {
        self.link(interface).is_some_and(netlink::Link::is_running)
    }

    fn mac(&self, interface: &str) -> Option<[u8; 6]> {
        self.link(interface)?.hw_address.as_slice().try_into().ok()
    }

    fn vrf_table(&self, interface: &str) -> Option<u32> {
        self.link(interface)?.vrf_table()
    }

    fn source(&self, interface: &str, family: vrrp::Family) -> Option<IpAddr> {
        use netlink::AddressFlags;
        let all = self.addresses_of(interface);
        // A node that holds a virtual address drops adverts from it, so another address of its subnet is better. One
        // of another subnet is not: `rp_filter` may drop it, and BFD may have no route to it.
        let first = all.clone().find(|a| a.ip.is_ipv4());
        let listed = first.filter(|a| self.is_virtual(a.ip) && self.is_host_address(a));
        let better = listed.and_then(|listed| {
            let mut plain = all.clone().filter(|a| !self.is_virtual(a.ip));
            plain.find(|a| netlink::Network::new(a.ip, a.prefix_len).contains(&listed.ip))
        });
        better
            .into_iter()
            .chain(all.filter(|a| !self.is_virtual(a.ip) || self.is_host_address(a)))
            .filter(|a| !a.flags.contains(AddressFlags::DADFAILED))
            .map(|a| a.ip)
            .find(|ip| match (family, ip) {
                (vrrp::Family::V4, IpAddr::V4(_)) => true,
                (vrrp::Family::V6, IpAddr::V6(ip)) => ip.is_unicast_link_local(),
                _ => false,
            })
    }

    fn receives_at(&self, address: IpAddr, interface: Option<&str>) -> bool {
        self.receives_at(address, interface)
    }

    fn has_address(&self, address: IpAddr) -> bool {
        self.has_address(address)
    }

    fn counts_as_own(&self, address: IpAddr) -> bool {
        self.counts_as_own(address)
    }
}

impl Role {
    pub(crate) fn begin(&mut self) -> Result<(), StartError> {
        self.advertise_first();
        self.frame.resume_records(self.store.records());
        self.forget_the_removed();
        self.start_journal();
        let (mut worker, known) = (self.plan.worker.clone(), self.trackers.worker_states());
        worker.doubted = self.trackers.unservable_parts();
        self.frame.start_worker(worker, known, &self.store.kept().fifos)?;
        self.set_up_mail();
        self.frame.listen();
        // One packet with the usual multiplier would end the wait that the process before has asked for.
        self.keeping_sessions(|role| {
            role.configure_sessions(!role.frame.launch.goes_on());
            role.set_up_machine();
        });
        Ok(())
    }

    /// Brings the kernel in line with the configuration, and starts the engine.
    fn set_up_machine(&mut self) {
        self.sync_daemons.configure(&self.model);
        self.follow_sync_daemon();
        for notice in &self.plan.notices {
            log::warn!("{notice}");
        }
        self.ask_for_links();
        // After the other threads have started, because they would inherit this.
        self.tuning.apply(&self.model.global);
        self.resume_punctuality();
        self.promote_secondaries();
        self.sync_devices();
        self.devices.assume_garp_ignored(&self.kernel);
        self.devices.reset_rp_filters(&self.model, &self.kernel);
        self.recall_lost_addresses();
        self.kernel.hold(Owner::Static);
        for &router in self.routers.ids.iter().filter(|&&router| self.engine.holds(router)) {
            self.kernel.hold(Owner::Router(router));
        }
        self.sweep_routers();
        self.resume_handover();
        // Now that it is known what is held: the rules of an earlier process are replaced.
        self.sync_firewall();
        self.begin_anycast(self.timers.begin.is_some() || !self.startup_delay().is_zero());
        self.flush_kernel();
        self.open_sockets();
        self.feed_interfaces();
        self.log_fitness();
        let mono = self.now().mono;
        let delay =
            self.timers.begin.take().map_or_else(|| self.startup_delay(), |at| at.since(mono));
        if delay.is_zero() {
            self.start_engine();
        } else {
            log::info!("Delaying startup for {:.6} seconds", delay.as_secs_f64());
            self.timers.begin = Some(mono + delay);
            self.store.update(|kept| kept.begins = Some(mono + delay));
        }
        // The reader is new, and the lines that the one before it had not read may be gone.
        if self.frame.launch.goes_on() && self.model.global.fifo_write_states_on_reload {
            self.repeat_states();
            self.send_notifications();
        }
        self.keep();
        if self.frame.logs_configuration() {
            self.log_data();
        }
        self.frame.ready();
        sys::memory::give_back();
    }

    /// Removes what an earlier process has left of routers that do not hold: a backup that has the addresses would
    /// answer for the master.
    pub(crate) fn sweep_routers(&mut self) {
        for &router in &self.routers.ids {
            self.kernel.sweep(Owner::Router(router));
        }
    }

    /// Starts the journal, and the recording of what decides.
    pub(crate) fn start_journal(&mut self) {
        let global = &self.model.global;
        let webhooks = WebhookConfig::of(&global.webhooks);
        self.frame.start_journal(global.router_id.as_deref(), webhooks);
        self.record_inputs();
    }

    /// Records what decides, for `standfast replay`. It begins with the state of all routers, which must
    /// leave room for events.
    pub(crate) fn record_inputs(&mut self) {
        if self.frame.has_journal() && self.routers.ids.len() <= RECORDED {
            self.engine.record();
        } else {
            self.engine.stop_recording();
        }
    }

    /// A master that restarts after a crash is already late: send its adverts before anything else.
    fn advertise_first(&mut self) {
        let mut transmits = Vec::new();
        while let Some(output) = self.engine.poll_output() {
            match output {
                // Who resigns must hear the answer, which comes at once: that waits until sockets are open.
                Output::Transmit(transmit) if !self.engine.is_yielding(transmit.router) => {
                    transmits.push(transmit);
                }
                other => self.begun.push(other),
            }
        }
        self.transmit(&transmits);
    }

    pub(crate) fn start_engine(&mut self) {
        let now = self.now();
        self.engine.handle(Input::Start, now);
        self.carry_out();
        self.end_anycast_delay();
    }

    /// The longer of `vrrp_startup_delay` and `vrrp_delay_after_boot`; zero after a crash or upgrade.
    fn startup_delay(&self) -> Duration {
        if self.frame.launch.goes_on() {
            return Duration::ZERO;
        }
        let vrrp = &self.model.global.vrrp;
        let boot = vrrp.delay_after_boot.saturating_sub(sys::clock::since_boot());
        vrrp.startup_delay.max(boot)
    }

    /// `promote_secondaries`: without it the kernel drops all secondary addresses of a subnet
    /// together with the primary one.
    pub(crate) fn promote_secondaries(&mut self) {
        for router in self.plan.routers.iter().filter(|r| r.model.promote_secondaries) {
            // For an interface that appears later, it is set then.
            let name = router.model.interface.as_deref();
            if let Some(name) = name.filter(|name| self.kernel.index_of(name).is_some()) {
                self.devices.promote_secondaries(name);
            }
        }
    }

    /// The machine's own addresses have come after ours, as when its network was restarted: ours go behind them.
    /// Addresses that stand behind one of ours stay when that goes.
    pub(crate) fn move_behind_host_address(&mut self) {
        for index in self.kernel.take_misordered() {
            let name = self.kernel.link_at(index).map(|link| link.name.clone());
            if name.is_some_and(|name| self.devices.promote_secondaries(&name)) {
                self.keep_devices();
                let now = self.now().mono;
                self.kernel.move_behind_host_address(index, now);
            }
        }
    }

    pub(crate) fn define_objects(&mut self) {
        self.kernel.define(Owner::Static, self.plan.statics.clone());
        for &router in &self.routers.ids {
            if let Some(objects) = self.objects_of(router) {
                self.kernel.define(Owner::Router(router), objects);
            }
        }
    }

    pub(crate) fn open_sockets(&mut self) {
        let vrrp = &self.model.global.vrrp;
        let routers = self.routers.ids.iter().filter_map(|&id| self.engine.config(id));
        let by_name: HashMap<&str, &plan::RouterPlan> =
            self.plan.routers.iter().map(|p| (p.name.as_str(), p)).collect();
        let device =
            |router: &vrrp::RouterConfig| by_name.get(router.name.as_str())?.transmit.clone();
        let wanted = sockets::wanted(routers, device, |router| {
            let own = by_name.get(router.name.as_str()).and_then(|p| p.model.rx_buffer);
            use keepalived_conf::model::global::RxBufsPolicy;
            let multiplier = vrrp.rx_bufs_multiplier;
            let by_policy = vrrp.rx_bufs_policy.map(|policy| match policy {
                RxBufsPolicy::Mtu => router.mtu.saturating_mul(multiplier),
                RxBufsPolicy::Advert => {
                    // Headers and authentication included, the kernel's overhead excluded.
                    (router.addresses.len() as u32 * 16 + 128).saturating_mul(multiplier)
                }
                RxBufsPolicy::Bytes(bytes) => bytes,
            });
            own.or(by_policy).map(|bytes| bytes as usize)
        });
        let index_of = |name: &str| self.kernel.index_of(name);
        for text in self.adverts.sockets.sync(&wanted, &index_of, &self.events) {
            log::error!("{text}");
        }
        let now = self.now().mono;
        self.kernel.record_attempt(Goal::Sockets, self.adverts.sockets.is_complete(), now);
    }

    /// Reports every interface and source address to the engine.
    pub(crate) fn feed_interfaces(&mut self) {
        self.feed_with_sources(&self.interface_names());
    }

    /// The names of all interfaces that count.
    pub(crate) fn interface_names(&self) -> Vec<String> {
        self.plan.interfaces.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Reports these interfaces and all source addresses to the engine.
    pub(crate) fn feed_with_sources(&mut self, interfaces: &[String]) {
        let holders =
            |role: &Self| role.routers.ids.iter().filter(|&&it| role.engine.holds(it)).count();
        let before = holders(self);
        self.together(|role| {
            role.feed_links(interfaces);
            role.feed_sources();
        });
        // Only a MASTER goes on without its source address or its socket.
        if holders(self) < before {
            self.feed_sources();
        }
    }

    fn interface_works(&self, name: &str) -> bool {
        // One of our interfaces is not reported as running immediately; it has the carrier of its
        // parent, which is watched too, unless somebody has taken that away.
        let works = |link: &netlink::Link| {
            let is_on = link.flags.contains(netlink::LinkFlags::UP) && !link.is_proto_down;
            link.is_running() || (is_on && self.devices.is_managed(&link.name))
        };
        self.kernel.link(name).is_some_and(works) && !self.linkbeat.is_lost(name)
    }

    /// Updates the state of these interfaces. Equal delays end at the same time.
    pub(crate) fn feed_links(&mut self, names: &[String]) {
        let now = self.now().mono;
        self.together(|role| {
            for name in names {
                let works = role.interface_works(name);
                let known = role.trackers.get(TrackKind::Interface, name).map(|it| it.state);
                // One that is down may come or go.
                let before = match role.kernel.link(name) {
                    Some(_) => TrackerState::Absent,
                    None => TrackerState::Down,
                };
                let has_come_or_gone = (known == Some(before)).then_some(false);
                if let Some(up) = role.interfaces.set(name, works, now).or(has_come_or_gone) {
                    role.interface_is(name, up);
                }
            }
        });
    }

    pub(crate) fn interface_is(&mut self, name: &str, up: bool) {
        let state = match up {
            true => TrackerState::Up,
            false if self.kernel.link(name).is_none() => TrackerState::Absent,
            false => TrackerState::Down,
        };
        let detail = match (up, self.kernel.link(name)) {
            (true, _) => String::new(),
            (false, None) => "it does not exist".to_owned(),
            (false, Some(link)) if !link.flags.contains(netlink::LinkFlags::UP) => {
                "it is administratively down".to_owned()
            }
            (false, Some(link)) if link.is_running() && self.linkbeat.is_lost(name) => {
                "its driver reports no link".to_owned()
            }
            (false, Some(_)) => "it has no carrier".to_owned(),
        };
        let before = self.trackers.get(TrackKind::Interface, name).map(|fact| fact.state);
        if before != Some(state) && (before.is_some() || !up) {
            let (severity, kind, text) = match up {
                true => (Severity::Info, "tracker-up", format!("interface {name} is up again")),
                false => (Severity::Warning, "tracker-down", format!("interface {name}: {detail}")),
            };
            self.frame.note(severity, None, kind, text, None);
        }
        self.tracker_is(TrackKind::Interface, name, state, detail);
    }

    pub(crate) fn tracker_is(
        &mut self,
        kind: TrackKind,
        name: &str,
        state: TrackerState,
        detail: String,
    ) {
        self.observe(kind, name, Observation { state, detail, is_stopped: false });
    }

    pub(crate) fn observe(&mut self, kind: TrackKind, name: &str, observation: Observation) {
        let (id, now, state) = (self.ids.tracker(kind, name), self.now(), observation.state);
        self.decide_earlier_state(id);
        self.trackers.set(kind, name, observation, timestamp(now.unix));
        self.report_tracker(id, state);
    }

    /// Tracked objects keep their state from an earlier process until there is a new result.
    pub(crate) fn recall_trackers(&mut self, kept: SavedTrackers) {
        self.trackers = Trackers::resume(kept);
        let was_up = |name: &str| {
            Some(self.trackers.get(TrackKind::Interface, name)?.state == TrackerState::Up)
        };
        self.interfaces.resume(was_up);
        self.linkbeat = Linkbeat::resume(&self.model, |name| was_up(name) == Some(false));
        self.feed_trackers();
    }

    /// Reports the last state of every tracked object to the engine.
    pub(crate) fn feed_trackers(&mut self) {
        let now = self.now();
        for (kind, name, fact) in self.trackers.iter() {
            let id = self.ids.tracker(kind, name);
            self.engine.handle(Input::Tracker { id, state: fact.state }, now);
        }
        self.feed_needs();
    }

    /// Reports the current source addresses of all routers to the engine. A MASTER keeps a configured one that it
    /// loses for a moment: network managers take addresses away and set them again, and its peers hear it
    /// meanwhile. It does not hear them, so the moment ends.
    pub(crate) fn feed_sources(&mut self) {
        if self.feed_sources_but_keep(true) {
            let end = self.now().mono + SOURCE_GRACE;
            self.timers.source.get_or_insert(end);
        } else {
            self.timers.source = None;
        }
    }

    /// Returns whether a MASTER has kept a lost address, if that is allowed.
    pub(crate) fn feed_sources_but_keep(&mut self, may_keep: bool) -> bool {
        let mut sources = Vec::new();
        let mut has_kept = false;
        for (plan, &router) in self.plan.routers.iter().zip(&self.routers.ids) {
            let is_ipv6 = plan.model.family == vrrp::Family::V6;
            let device = plan.model.own_device.as_ref().filter(|_| is_ipv6);
            let mut obstacle = plan::mtu_error(&plan.model, &self.kernel)
                .or_else(|| self.devices.ipv6_error(device?.name()));
            let mut address =
                plan::source(&plan.model, &self.kernel).filter(|_| obstacle.is_none());
            // An address that is back in time may still have to pass duplicate address detection.
            let is_patient = !plan.model.track_source
                && plan.model.source.is_some_and(|ip| may_keep || self.kernel.is_verifying(ip));
            if address.is_none() && is_patient && self.engine.holds(router) {
                address = self.engine.source(router);
                has_kept |= address.is_some();
            }
            // Who cannot listen would take its own deafness for the end of the master. A MASTER goes on.
            if obstacle.is_none() && !self.engine.holds(router) {
                let failure = |it| self.adverts.sockets.failure(it, plan.transmit.as_deref());
                obstacle = self.engine.config(router).and_then(failure);
            }
            let is_kept = address.is_some() && self.engine.holds(router);
            sources.push((router, obstacle.filter(|_| !is_kept).map_or(Ok(address), Err)));
        }
        self.report_sources(sources);
        has_kept
    }
}
