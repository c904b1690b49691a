//! Handles inputs other than packets: supervisor commands, netlink events, worker reports and client requests.

use std::time::Duration;

use control::Severity;
use control::api::{Reply, Request, RouterRequest};
use control::record::REMOVED;
use control::supervisor::IPVS;
use handover::Input;
use netlink::MonitorEvent;
use notify::event::{Outcome, ProxyFinding, Report, Run, TrackerDetail, TrackerReport};
use role::{ClientRequest, RoleCommand};
use vrrp::{Announced, RouterId, TrackKind, TrackerState};

use crate::garp::Forwarding;
use crate::kernel::{KernelNotice, Owner};
use crate::report::netlink_port::name_by_netlink_port;
use crate::role::Role;
use crate::tracking::Observation;
use crate::vmac;

/// How long `sysctl --system` may take to get from the distribution's value to the administrator's.
const SYSCTL_RUN: Duration = Duration::from_millis(250);

/// How a program that removes addresses is kept from it.
fn keep_off(program: Option<&str>) -> &'static str {
    match program {
        Some("systemd-network") => {
            "in the .network file of the interface: KeepConfiguration=yes, and ManageForeignRoutes=no in \
             networkd.conf"
        }
        // Nobody renews the lease of an unmanaged interface, or sets its address at the next start.
        Some("NetworkManager") => {
            "find out why it reconfigures the interface: journalctl -u NetworkManager; make the \
             interface unmanaged only if something else sets its primary address"
        }
        Some(_) => "find out why it does this, or stop it",
        None => {
            "systemd-networkd and NetworkManager do this when they reconfigure an interface: for \
             systemd-networkd set KeepConfiguration= or ManageForeignRoutes=no; for \
             NetworkManager see its journal"
        }
    }
}

/// Maximum number of netlink events per turn, so that timers are not delayed.
const EVENTS_AT_ONCE: usize = 4096;

impl Role {
    // ---- orders -----------------------------------------------------------------------------

    pub(crate) fn handle_orders(&mut self) {
        while let Some(order) = self.frame.next_command() {
            match order {
                RoleCommand::Stop => self.stop(),
                RoleCommand::Reload { generation, configuration } => {
                    let outcome =
                        self.keeping_sessions(|role| role.take_over(generation, &configuration));
                    self.frame.reloaded(generation, outcome);
                }
                RoleCommand::ReloadRefused => self.keep(),
                RoleCommand::EndChecks => self.frame.interrupt_checks(),
                RoleCommand::Replaced => {
                    self.frame.interrupt_checks();
                    self.dismiss_watchers();
                    self.keep_sessions_for_successor();
                }
                RoleCommand::Dump(what) => self.dump(what),
                RoleCommand::Session { name, up } if name == IPVS => self.ipvs_reported(up),
                // The supervisor tells other roles what this one has said.
                RoleCommand::Session { .. } => {}
                RoleCommand::Orphaned => {
                    let _ = self.events.deregister(self.frame.channel());
                    if !self.frame.is_stopping() {
                        let text = "the supervisor has exited; releasing the addresses".to_owned();
                        self.frame.note(Severity::Error, None, "orphaned", text, None);
                    }
                    self.feed_handover([Input::Interrupt("the supervisor has exited".to_owned())]);
                    self.stop();
                }
            }
        }
    }

    // ---- the kernel -------------------------------------------------------------------------

    pub(crate) fn handle_netlink_events(&mut self) {
        let mut links_changed = Vec::new();
        let mut addresses_changed = false;
        for _ in 0..EVENTS_AT_ONCE {
            let Some(event) = self.monitor.next() else { break };
            let (now, by) = (self.now().mono, self.monitor.author());
            match event {
                MonitorEvent::LinkChanged(link) => {
                    let (index, name) = (link.index, link.name.clone());
                    let before = self.kernel.link_at(index).cloned();
                    let news = before.as_ref().is_none_or(|old| {
                        old.is_running() != link.is_running()
                            || old.name != link.name
                            || old.hw_address != link.hw_address
                            || old.flags != link.flags
                            || old.is_proto_down != link.is_proto_down
                            || old.mtu != link.mtu
                            || (old.kind, old.master) != (link.kind, link.master)
                    });
                    // It may be back, with the same index, from a moment in another namespace.
                    if before.is_none() {
                        self.devices.note_appeared(index);
                    }
                    if before.is_none_or(|old| !old.fits_ipv6() && link.fits_ipv6()) {
                        self.adverts.sockets.groups_lost(index);
                    }
                    if let Some(old) = self.kernel.link_changed(link) {
                        links_changed.push(old);
                    }
                    if news {
                        links_changed.push(name);
                    }
                }
                MonitorEvent::LinkRemoved(link) => {
                    if let Some(name) = self.kernel.link_removed(link.index) {
                        links_changed.push(name);
                        addresses_changed = true;
                    }
                }
                MonitorEvent::AddressAdded(address) => {
                    self.address_log(&address, "added to");
                    addresses_changed |= self.may_be_source(&address);
                    let link =
                        self.kernel.link_at(address.ifindex).filter(|_| address.ip.is_ipv6());
                    if link.is_some_and(|it| self.devices.awaits_ipv6_of(&it.name)) {
                        self.check_ipv6_soon();
                    }
                    self.kernel.address_added(address, now);
                }
                MonitorEvent::AddressRemoved(address) => {
                    self.address_log(&address, "removed from");
                    addresses_changed |= self.may_be_source(&address);
                    self.kernel.address_removed(&address, by, now);
                    if address.ip.is_ipv6() {
                        self.check_ipv6_soon();
                    }
                }
                MonitorEvent::RouteRemoved(route) => self.kernel.route_removed(&route, by, now),
                MonitorEvent::RuleRemoved(rule) => self.kernel.rule_removed(&rule, by, now),
                MonitorEvent::RouteAdded(route) => self.kernel.route_added(&route),
                MonitorEvent::RuleAdded(_) => self.kernel.rule_added(),
                MonitorEvent::PathFilter(None) => self.check_path_filters_soon(),
                MonitorEvent::PathFilter(Some(index)) => {
                    if let Some(link) = self.kernel.link_at(index) {
                        self.devices.reset_rp_filter(&self.model, &link.name);
                    }
                }
                MonitorEvent::Overrun => {
                    log::debug!("netlink events were lost; reloading the kernel state");
                    self.read_kernel_again();
                    break;
                }
            }
        }
        if !links_changed.is_empty() {
            self.links_changed(&links_changed);
        }
        if addresses_changed {
            self.feed_sources();
        }
        self.move_behind_host_address();
        self.keep_ways();
        self.tell_kernel_troubles();
    }

    /// Not at once, because `sysctl --system` may be under way; but soon, because a BACKUP hears no adverts meanwhile.
    pub(crate) fn check_path_filters_soon(&mut self) {
        let intervals = self.model.vrrp.iter().map(|it| it.advert_interval);
        self.timers.path_filter = Some(self.now().mono + intervals.fold(SYSCTL_RUN, Duration::min));
    }

    /// The kernel does not tell that IPv6 is switched off. The signs are that addresses go, and that a BACKUP hears
    /// nobody and takes over.
    pub(crate) fn check_ipv6_soon(&mut self) {
        if self.devices.has_ipv6() && self.timers.path_filter.is_none() {
            self.check_path_filters_soon();
        }
    }

    /// Whether a router may speak from this address. The virtual IP of one VRF may be the machine's own in another,
    /// and that of an owner may be its only address.
    fn may_be_source(&self, address: &netlink::Address) -> bool {
        !self.kernel.is_virtual(address.ip)
            || self.plan.sources.contains(&address.ip)
            || !self.kernel.is_our_change(address)
                && (self.model.vrrp.iter().any(|it| it.brings(address.ip))
                    || !self.is_virtual_in_its_vrf(address))
    }

    /// All interfaces outside VRFs count as one VRF.
    fn is_virtual_in_its_vrf(&self, address: &netlink::Address) -> bool {
        let table = self.kernel.table_of(address.ifindex);
        let table_of = |name| self.kernel.table_of(self.kernel.index_of(name)?);
        let mut all = self.model.virtual_addresses();
        all.any(|it| it.ip() == address.ip && it.device().and_then(table_of) == table)
    }

    fn address_log(&self, address: &netlink::Address, what: &str) {
        if self.frame.launch.options.address_monitoring {
            let name = self.kernel.link_at(address.ifindex).map_or("?", |l| l.name.as_str());
            log::info!("address {}/{} {what} {name}", address.ip, address.prefix_len);
        }
    }

    pub(crate) fn links_changed(&mut self, changed: &[String]) {
        self.sync_devices();
        self.sync_firewall();
        self.promote_secondaries();
        // Open sockets first, so that they exist when the engine learns that a link is up.
        self.open_sockets();
        // Ours count as missing while the interface below has another name, and get no event when that ends.
        let is_back = |parent: &str| {
            changed.iter().any(|it| it == parent) && self.kernel.link(parent).is_some()
        };
        let above = vmac::wanted(&self.model).into_iter().filter(|it| is_back(it.parent));
        let above: Vec<String> = above.map(|it| it.name.to_owned()).collect();
        self.feed_with_sources(&[changed, &above].concat());
        for name in changed {
            self.follow_mac(name);
        }
    }

    /// Logs what the kernel refused and what others removed.
    pub(crate) fn tell_kernel_troubles(&mut self) {
        for told in self.kernel.take_notices() {
            let (owner, severity, kind, text, hint) = match told {
                KernelNotice::Refused { owner, text, error } => (
                    owner,
                    Severity::Error,
                    "kernel-refused",
                    format!("the kernel rejected {text}: {error}"),
                    Some("retrying until it is added"),
                ),
                KernelNotice::Added { owner, text } => (
                    owner,
                    Severity::Info,
                    "kernel-accepted",
                    format!("{text} has now been added"),
                    None,
                ),
                KernelNotice::Duplicate { owner, ip } => (
                    owner,
                    Severity::Info,
                    "kernel-accepted",
                    format!(
                        "{ip} failed duplicate address detection, and was added again without it"
                    ),
                    None,
                ),
                KernelNotice::RemovalFailed { owner, text, error } => (
                    owner,
                    Severity::Error,
                    "kernel-keeps",
                    format!("cannot remove {text}: {error}"),
                    Some("retrying until it is removed"),
                ),
                KernelNotice::Removed { owner, text, times, slowed, by } => {
                    let slowly = if slowed { "; from now on once a second" } else { "" };
                    let by = by.and_then(name_by_netlink_port);
                    let hint = (times == 1 || by.is_some()).then(|| keep_off(by.as_deref()));
                    let by = by.as_deref().unwrap_or("another program");
                    (
                        owner,
                        Severity::Warning,
                        REMOVED,
                        format!(
                            "{text} was removed by {by}; restoring it (occurrence {times}){slowly}"
                        ),
                        hint,
                    )
                }
            };
            let name = self.owner_name(owner);
            let prefix = name.as_ref().map(|name| format!("({name}) ")).unwrap_or_default();
            let hint = hint.map(str::to_owned);
            self.frame.note(severity, name.as_deref(), kind, prefix + &text, hint);
        }
    }

    pub(crate) fn owner_name(&self, owner: Owner) -> Option<String> {
        match owner {
            Owner::Static | Owner::Announced => None,
            Owner::Router(router) => self.engine.config(router).map(|c| c.name.clone()),
        }
    }

    // ---- the worker -------------------------------------------------------------------------

    pub(crate) fn worker_report(&mut self, report: Report) {
        match report {
            Report::CheckOutput { name, line } => self.trackers.set_output(name, line),
            Report::ProxyLeaves { parts } => self.proxy_leaves(&parts),
            Report::ProxyLeft => self.proxy_left(),
            // The proxy would wait for the drain, and the script for the proxy.
            Report::ProxyStoppedByScript => {
                self.feed_handover([Input::Interrupt(
                    "a notify script stops the proxy".to_owned(),
                )]);
            }
            Report::ProxyCrashLoop { active } => self.proxy_crash_loop_reported(active),
            _ => {}
        }
    }

    pub(crate) fn tracker_report(&mut self, report: &TrackerReport) {
        let is_script = report.id.kind == TrackKind::Script;
        if is_script && self.plan.unrunnable.iter().any(|(name, _)| *name == report.id.name) {
            // A run from before the reload.
            return;
        }
        let detail = match &report.detail {
            TrackerDetail::Unrunnable(reason) => reason.clone(),
            TrackerDetail::InitFail => "counts as failed until its first results".to_owned(),
            TrackerDetail::ScriptRun { run, in_a_row } => {
                self.run_text(&report.id.name, run, *in_a_row)
            }
            TrackerDetail::File { path, content } => format!("{}: {content}", path.display()),
            TrackerDetail::Processes { count, events } => format!(
                "{count} processes{}",
                if *events {
                    ""
                } else {
                    ", polled because kernel process events are not available"
                }
            ),
            TrackerDetail::Proxy(finding) => finding.to_string(),
        };
        let (kind, name, state) = (report.id.kind, &report.id.name, report.state);
        let is_up = state == TrackerState::Up;
        let stays =
            !report.first && self.trackers.get(kind, name).is_some_and(|it| it.state == state);
        let text = match (kind, is_up) {
            (TrackKind::Script, _) if state == TrackerState::Absent => {
                Some(format!("VRRP_Script({name}) cannot be run: {detail}"))
            }
            (TrackKind::Script, true) => Some(format!("VRRP_Script({name}) succeeded")),
            (TrackKind::Script, false) => Some(format!("VRRP_Script({name}) failed ({detail})")),
            (TrackKind::Process, true) if self.is_routing_daemon(name) => {
                Some(format!("{name} is running: the announced addresses reach the routers"))
            }
            (TrackKind::Process, false) if self.is_routing_daemon(name) => Some(format!(
                "{name} is not running: the announced addresses do not reach any router"
            )),
            (TrackKind::Process, true) => Some(format!("Quorum gained for tracked process {name}")),
            (TrackKind::Process, false) => Some(format!("Quorum lost for tracked process {name}")),
            // Another reason is no event: each stop would be told twice.
            (TrackKind::Proxy, _) if !stays => Some(format!("track_proxy {name}: {detail}")),
            _ => None,
        };
        let is_stopped = matches!(report.detail, TrackerDetail::Proxy(it) if it.is_planned_stop());
        let (severity, word) = match is_up {
            true => (Severity::Info, "tracker-up"),
            false if is_stopped => (Severity::Info, "tracker-down"),
            false => (Severity::Warning, "tracker-down"),
        };
        match text {
            Some(text) => self.frame.note(severity, None, word, text, None),
            None => log::debug!("track_{kind} {name}: {detail}"),
        }
        self.observe(kind, name, Observation { state, detail, is_stopped });
        if matches!(report.detail, TrackerDetail::Proxy(ProxyFinding::CannotServe)) {
            self.trackers.mark_unservable(name);
        }
    }

    /// How a tracked script ended: its status, duration and user.
    fn run_text(&self, name: &str, run: &Run, in_a_row: u32) -> String {
        let times = if in_a_row > 1 { format!(", {in_a_row} in a row") } else { String::new() };
        let Some(took) = run.took else {
            return format!("{}{times}; determined without running the script", run.reason);
        };
        let mut text = run.outcome.to_string();
        // The reason for a failed start is a sentence of its own.
        if !matches!(run.outcome, Outcome::NotStarted(_)) {
            text += &format!(" after {took:.0?}");
            let script = self.model.scripts.iter().find(|script| script.name == name);
            if let Some(user) = script.and_then(|script| script.script.user.as_ref()) {
                text += &format!(" as user {}", user.user);
            }
        }
        text += &times;
        if !run.reason.is_empty() {
            text += &format!("; {}", run.reason);
        }
        text
    }

    // ---- clients ----------------------------------------------------------------------------

    pub(crate) fn handle_clients(&mut self) {
        while let Some(call) = self.frame.next_call::<RouterRequest>() {
            if let ClientRequest::Own(request) = &call.asked
                && let Some(order) = request.order()
            {
                self.frame.tell_order(request.instance(), &order, call.by);
            }
            let reply = match call.asked {
                ClientRequest::Common(Request::Status) => {
                    Reply::Snapshot(Box::new(self.snapshot()))
                }
                ClientRequest::Common(Request::History { subject: Some(subject) }) => {
                    Reply::Records(self.frame.records.of(&subject))
                }
                ClientRequest::Common(_) => Reply::Records(self.frame.records.all()),
                ClientRequest::Own(RouterRequest::Handover { instance, deadline }) => {
                    if self.withdraw_announcement(&instance, &call.answer) {
                        continue;
                    }
                    let result = self.hand_over(&instance, deadline, &call.answer);
                    let Some(result) = result.transpose() else { continue };
                    result.unwrap_or_else(Reply::Error)
                }
                ClientRequest::Own(RouterRequest::PreviewHandover { instance, deadline }) => {
                    let Err(reason) = self.preview_handover(&instance, deadline, &call.answer)
                    else {
                        continue;
                    };
                    Reply::Error(reason)
                }
                ClientRequest::Own(RouterRequest::Reclaim { instance }) => {
                    match (self.announce_again(&instance), self.router_called(&instance)) {
                        (Some(reply), _) => reply,
                        (None, Err(reason)) => Reply::Error(reason),
                        (None, Ok(router)) => {
                            self.feed_handover([Input::Reclaim {
                                router,
                                client: (call.answer, instance),
                            }]);
                            continue;
                        }
                    }
                }
                ClientRequest::Own(RouterRequest::Relay { step }) => {
                    self.relay(step, call.answer);
                    continue;
                }
                ClientRequest::Own(RouterRequest::Announce { instance }) => {
                    self.announce_once(&instance)
                }
                ClientRequest::Own(RouterRequest::Dump { what }) => {
                    self.dump(what);
                    Reply::Done("the file was written".to_owned())
                }
            };
            // The client may have disconnected.
            let _ = call.answer.try_send(reply);
        }
    }

    fn announce_once(&mut self, instance: &str) -> Reply {
        let router = match self.router_called(instance) {
            Ok(router) => router,
            Err(reason) => return Reply::Error(reason),
        };
        self.announce(router, Announced::All, 1, &mut Forwarding::default());
        Reply::Done(format!("the addresses that {instance} holds are announced"))
    }

    /// The router of this name. A sync group follows any of its members.
    pub(crate) fn router_called(&self, name: &str) -> Result<RouterId, String> {
        let member = || {
            let groups = self.engine.snapshot(self.now()).groups;
            groups.iter().find(|group| group.name == name)?.members.first().copied()
        };
        let found = self.engine.find(name).or_else(member);
        found.ok_or_else(|| format!("there is no vrrp_instance {name}"))
    }
}
