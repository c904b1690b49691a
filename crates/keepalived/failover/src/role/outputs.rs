//! Carries out the engine's outputs: adverts first, then kernel changes, announcements, and the rest. Only the first
//! advert from a virtual MAC follows the kernel changes.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use control::Severity;
use handover::{Input, has_successor};
use role::log_record;
use vrrp::{
    Announced, Cause, Event, EventKind, FaultReason, Notify, Output, RouterId, State, Time,
    Transmit,
};

use crate::garp;
use crate::garp::pacing::Kind;
use crate::garp::{Forwarding, InterfaceAddress};
use crate::kernel::Owner;
use crate::report::events;
use crate::role::Role;

/// So long after the last transition nothing of it is under way any more.
const QUIET: Duration = Duration::from_millis(500);
/// The log names the announcements of so many addresses of a router: thousands of lines would push out others.
const ANNOUNCEMENTS_TOLD: usize = 8;
/// To save, log and announce more transitions than these may take a hundredth of a second.
const MANY_TRANSITIONS: usize = 64;
/// To tell of so many takeovers takes longer than a further batch of kernel changes, which therefore comes first.
const TAKEOVERS_PER_BATCH: usize = 512;

impl Role {
    /// Carries out all outputs of the engine.
    pub(crate) fn carry_out(&mut self) {
        let transitions = self.engine.pending_outputs().filter(|it| is_transition(it)).count();
        match transitions > MANY_TRANSITIONS {
            true => self.keeping_sessions(Self::carry_out_pending),
            false => self.carry_out_pending(),
        }
    }

    fn carry_out_pending(&mut self) {
        let mut transmits: Vec<Transmit> = Vec::new();
        let mut announcements = Vec::new();
        let mut notifications: Vec<Notify> = Vec::new();
        let mut events: Vec<Event> = Vec::new();
        let mut removed = Vec::new();
        let mut withdrawn = Vec::new();
        let mut taken = HashSet::new();
        let mut begun = std::mem::take(&mut self.begun).into_iter();
        while let Some(output) = begun.next().or_else(|| self.engine.poll_output()) {
            match output {
                Output::Transmit(transmit) => transmits.push(transmit),
                Output::Hold { router } => {
                    withdrawn.retain(|withdrawn| *withdrawn != router);
                    self.kernel.hold(Owner::Router(router));
                    self.begin_extra(router);
                    self.check_ipv6_soon();
                    self.details.push((router, "setting"));
                    taken.insert(router);
                }
                Output::Withdraw { router } => withdrawn.push(router),
                Output::Announce { router, what, repeat } => {
                    announcements.push((router, what, repeat));
                }
                Output::Notify(notify) => notifications.push(notify),
                Output::Event(event) => events.push(event),
                Output::Watch { router, path } => self.watch_path(router, path),
                Output::Removed { router } => removed.push(router),
                Output::Stopped => self.stopped = true,
            }
        }
        // An advert from a virtual MAC makes switches send the clients here, so the addresses must be here first. It
        // also moves the rest of its sync group.
        let draws_clients =
            |&it: &RouterId| self.engine.config(it).is_some_and(|it| it.adverts_draw_clients);
        let needs_addresses = taken.iter().any(draws_clients);
        let later: Vec<_> =
            transmits.extract_if(.., |it| needs_addresses && taken.contains(&it.router)).collect();
        self.transmit(&transmits);
        // Save right after the adverts: after a crash, the next process must be consistent with
        // them.
        transmits.extend_from_slice(&later);
        self.store.put_changed(&events, &transmits, (&self.engine, &self.routers));
        let followed: HashSet<RouterId> =
            events.iter().filter(|it| has_successor(it)).filter_map(|it| it.router).collect();
        for &router in &withdrawn {
            let held = self.kernel.held_addresses(Owner::Router(router));
            self.announcements.retract(held.map(|address| (address.ifindex, address.ip)));
            self.announcements.extra.end(router);
        }
        if !taken.is_empty() || !withdrawn.is_empty() {
            let withdraw =
                |router| Input::Withdraw { router, is_followed: followed.contains(&router) };
            let objects = (!taken.is_empty()).then_some(Input::Holding);
            self.feed_handover(objects.into_iter().chain(withdrawn.into_iter().map(withdraw)));
        }
        for _ in 0..=taken.len() / TAKEOVERS_PER_BATCH {
            self.flush_kernel();
        }
        self.transmit(&later);
        self.devices.accept_garp(|router| self.engine.is_yielding(router));
        let mut forwarding = Forwarding::default();
        for &(router, what, repeat) in &announcements {
            self.announce(router, what, repeat, &mut forwarding);
        }
        self.announcements.send_due(self.now().mono);
        for event in &events {
            self.tell(event);
            self.follow_virtual_sources(event);
        }
        if !events.is_empty() {
            self.follow_sync_daemon();
        }
        self.carry_out_sessions();
        for (router, doing) in std::mem::take(&mut self.details) {
            self.detail(router, doing);
        }
        for (router, what, _) in announcements {
            if what == Announced::All && taken.remove(&router) {
                self.detail_announcements(router);
            }
        }
        if !notifications.is_empty() {
            self.timers.trim = Some(self.now().mono + QUIET);
        }
        for notification in notifications {
            self.notify(&notification);
        }
        self.send_notifications();
        self.store.put_backlog(&mut self.frame.backlog);
        for router in removed {
            self.kernel.forget(Owner::Router(router));
        }
    }

    /// An owner with one address sends its adverts from the virtual IP. The kernel of a node that holds that address drops
    /// them as forged, unless it has `accept_local`: the owner's return would leave two masters.
    fn follow_virtual_sources(&mut self, event: &Event) {
        let is_virtual = |ip: &IpAddr| ip.is_ipv4() && self.kernel.is_virtual(*ip);
        let Some(router) = event.router else { return };
        let source = self.engine.source(router);
        match &event.kind {
            EventKind::Transition { to: State::Master, .. } => {
                let owner =
                    self.engine.peers(router).find(|ip| is_virtual(ip) && Some(*ip) != source);
                if let Some(owner) = owner {
                    self.go_on_hearing(owner);
                }
            }
            EventKind::SecondMaster { address, .. } => {
                if let Some(source) = source.filter(is_virtual) {
                    log::warn!(
                        "({}) adverts are sent from the virtual IP {source}, and {address} drops \
                         them while it holds that address: set the sysctl \
                         net.ipv4.conf.INTERFACE.accept_local=1 there",
                        event.name
                    );
                }
            }
            _ => {}
        }
    }

    /// Sets `accept_local` for all instances that hear this address.
    fn go_on_hearing(&mut self, owner: IpAddr) {
        for (plan, &router) in self.plan.routers.iter().zip(&self.routers.ids) {
            if self.engine.peers(router).any(|it| it == owner)
                && let Some(name) = plan.transmit.as_deref().or(plan.model.interface.as_deref())
                && self.devices.accept_local(name)
            {
                log::info!(
                    "({}) setting accept_local on {name}: the other node sends its adverts from \
                     the virtual IP {owner}",
                    plan.name
                );
            }
        }
        self.keep_devices();
    }

    /// The lines that Keepalived logs with `-D`.
    fn detail(&self, router: RouterId, doing: &str) {
        if self.frame.launch.options.detail == 0 {
            return;
        }
        let Some(plan) = self.routers.plan(&self.plan, router) else { return };
        let excluded = plan.objects.addresses.len() - plan.objects.advertised;
        for (count, what) in [
            (plan.objects.advertised, "VIPs."),
            (excluded, "E-VIPs."),
            (plan.objects.routes.len(), "Virtual Routes"),
            (plan.objects.rules.len(), "Virtual Rules"),
        ] {
            if count > 0 {
                log::info!("({}) {doing} {what}", plan.name);
            }
        }
    }

    /// Keepalived's words for the announcements of a new MASTER. Repetitions are not told: they would fill the log.
    fn detail_announcements(&self, router: RouterId) {
        if self.frame.launch.options.detail == 0 {
            return;
        }
        for address in self.kernel.held_addresses(Owner::Router(router)).take(ANNOUNCEMENTS_TOLD) {
            let Some(link) = self.kernel.link_at(address.ifindex) else { continue };
            let what = match garp::frame(link, address.ip, false) {
                Some((Kind::Garp, _)) => "gratuitous ARP",
                Some((Kind::Na, _)) => "unsolicited Neighbour Advert",
                None => continue,
            };
            log::info!("Sending {what} on {} for {}", link.name, address.ip);
        }
    }

    pub(crate) fn transmit(&mut self, transmits: &[Transmit]) {
        if transmits.is_empty() {
            return;
        }
        for transmit in transmits.iter().filter(|it| self.engine.is_yielding(it.router)) {
            self.devices.ignore_garp(transmit.router, &self.kernel);
        }
        let (routers, plan) = (&self.routers, &self.plan);
        let own_device = |id| routers.plan(plan, id).and_then(|router| router.transmit.as_deref());
        for (router, failure) in self.adverts.send(transmits, (&self.kernel, &self.ids), own_device)
        {
            let name = self.router_name(router);
            let Some(failure) = failure else {
                let text = format!("({name}) adverts can be sent again");
                self.frame.note(Severity::Info, Some(&name), "adverts-sent", text, None);
                continue;
            };
            let hint = "the other nodes receive no adverts from it; check the routes to unicast peers and \
             the firewall's output rules";
            self.frame.note(
                Severity::Error,
                Some(&name),
                "adverts-not-sent",
                format!("({name}) {failure}"),
                Some(hint.to_owned()),
            );
            // A MASTER that hears nothing either has no other reason to look.
            let now = self.now().mono;
            self.barriers.look_soon(now);
        }
        let now = self.now().mono;
        self.store.put_adverts(transmits, now, (&self.engine, &self.routers));
    }

    pub(crate) fn announce(
        &mut self,
        router: RouterId,
        what: Announced,
        repeat: u32,
        forwarding: &mut Forwarding,
    ) {
        let addresses: Vec<_> = match what {
            Announced::All => {
                let held = self.kernel.held_addresses(Owner::Router(router));
                held.map(|address| (address.ifindex, address.ip)).collect()
            }
            Announced::New => self.announcements.fresh.get(&router).cloned().unwrap_or_default(),
            Announced::Source => self.source_of(router).into_iter().collect(),
        };
        self.announcements.push(&addresses, repeat, (&self.kernel, &self.plan), forwarding);
    }

    /// A MASTER may outlast a restart of the network, after which a bridge or a bond has another hardware address.
    /// It announces that when it has listened as long as a BACKUP would: another node may have taken over.
    pub(crate) fn follow_mac(&mut self, interface: &str) {
        if !self.kernel.link(interface).is_some_and(|link| self.announcements.note_mac(link)) {
            return;
        }
        let now = self.now().mono;
        let kernel = &self.kernel;
        let is_concerned = |device: &str| {
            let Some(link) = kernel.link(device) else { return false };
            garp::arp_links(link, kernel).any(|it| it.name == interface)
        };
        for (plan, &router) in self.plan.routers.iter().zip(&self.routers.ids) {
            if self.engine.holds(router)
                && plan.objects.addresses.iter().any(|it| it.device().is_some_and(is_concerned))
                && let Some(config) = self.engine.config(router)
            {
                let wait = config.advert_interval * u32::from(config.down_timer_adverts);
                self.timers.new_mac.insert(router, now + wait);
            }
        }
    }

    /// Sends the announcements that [`Self::follow_mac`] has planned.
    pub(crate) fn announce_new_macs(&mut self, now: Time) {
        let due: Vec<_> = self.timers.new_mac.extract_if(|_, at| *at <= now).collect();
        for (router, _) in due {
            if self.engine.holds(router)
                && !self.engine.is_yielding(router)
                && let Some(repeat) = self.engine.config(router).map(|it| it.garp.repeat)
            {
                self.announce(router, Announced::All, repeat, &mut Forwarding::default());
            }
        }
    }

    fn source_of(&self, router: RouterId) -> Option<InterfaceAddress> {
        let config = self.engine.config(router)?;
        let name = &config.interface.as_ref()?.name;
        // A configured source may belong to another machine: do not announce it then.
        let source = self.engine.source(router).filter(|&ip| self.kernel.has_address(ip))?;
        Some((self.kernel.index_of(name)?, source))
    }

    pub(crate) fn router_name(&self, router: RouterId) -> String {
        self.engine.config(router).map_or_else(String::new, |config| config.name.clone())
    }

    /// Sends one batch of kernel changes; the next turn continues.
    pub(crate) fn flush_kernel(&mut self) {
        // Addresses with `no_accept` are closed before they come, and opened when they are gone.
        self.follow_addresses();
        if self.kernel.has_work() {
            self.move_behind_host_address();
            let now = self.now().mono;
            match self.kernel.has_long_work() {
                true => self.keeping_sessions(|role| role.kernel.flush(now)),
                false => self.kernel.flush(now),
            }
            self.follow_addresses();
        }
        if let Some(unmarked) = self.kernel.take_unmarked() {
            self.store.update(|kept| kept.unmarked = unmarked);
        }
        self.keep_ways();
        self.tell_kernel_troubles();
    }

    fn follow_addresses(&mut self) {
        if self.kernel.take_blocked_changed() && self.firewall.blocks_addresses() {
            self.sync_firewall();
        }
    }

    /// Reports an engine event to the log, records and clients.
    fn tell(&mut self, event: &Event) {
        self.leaving.clients.follow(event, || self.engine.router(event.router?));
        let mut record = events::of_event(event);
        if events::is_notable(event) || self.frame.launch.options.detail > 0 {
            log_record(&record);
        }
        // The log keeps its level and the line with the cause, which monitoring may search for.
        if self.is_fault_by_planned_stop(event) {
            record.severity = Severity::Info;
        }
        self.frame.add_record_of(record, events::routers(event, &self.engine));
        self.suspect_firewall(event);
        self.suspect_sender(event);
        if let (EventKind::DiscardingLower { .. }, Some(router)) = (&event.kind, event.router) {
            self.feed_handover([Input::Preempting(router)]);
        }
    }

    /// Whether a router enters FAULT only because the proxy was stopped on purpose.
    fn is_fault_by_planned_stop(&self, event: &Event) -> bool {
        let is_stop = |reason: &FaultReason| {
            matches!(reason, FaultReason::Tracker { kind, name, .. }
                if self.trackers.get(*kind, name).is_some_and(|it| it.is_stopped))
        };
        let are_stops =
            |reasons: &[FaultReason]| !reasons.is_empty() && reasons.iter().all(is_stop);
        let EventKind::Transition { to: State::Fault, cause, .. } = &event.kind else {
            return false;
        };
        match cause {
            Cause::Fault { reasons } => are_stops(reasons),
            Cause::Group { member, .. } => {
                let member = self.engine.find(member).and_then(|it| self.engine.router(it));
                member.is_some_and(|it| are_stops(&it.faults))
            }
            _ => false,
        }
    }
}

fn is_transition(output: &Output) -> bool {
    matches!(output, Output::Event(Event { kind: EventKind::Transition { .. }, .. }))
}
