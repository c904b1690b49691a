//! Reports the role's state and events: the status for clients here, and logs and dump files in the child modules.

mod dumps;
mod events;
mod kernel;
mod netlink_port;

use std::net::IpAddr;

use control::snapshot::{
    Group, Instance, Interface, Item, Peer, Priority, Rejected, SecondMaster, Settings, Snapshot,
    Takeover, Term, Tracker,
};
use control::{SCHEMA, Timestamp};
use keepalived_conf::model::vrrp as m;
use role::{Frame, timestamp};
use sorting::Arrange as _;
use vrrp::{Now, RouterSnapshot, Time, TrackKind, TrackerState};

pub(crate) use self::dumps::{data_dump, write_dump};
pub(crate) use self::events::{log_objects, record_event};
use self::kernel::kernel_problems;
pub(crate) use self::kernel::log_kernel_notice;
use crate::diagnosis::recent_stalls;
use crate::kernel::{KernelState, ObjectKind, Owner, is_link_local, text};
use crate::plan::RouterPlan;
use crate::tracking::{Fitness, Links, Trackers};
use crate::view::View;

/// The status of routers, trackers and interfaces. The caller adds that of the other parts: to each instance in
/// `complete`, and the rest afterwards.
pub(crate) fn snapshot(
    view: View<'_>,
    trackers: &Trackers,
    links: &Links,
    frame: &Frame,
    complete: impl Fn(&RouterSnapshot, &mut Instance),
) -> Snapshot {
    let engine = view.engine.snapshot(view.now());
    let node = frame.node(view.model.global.router_id.as_deref());
    let now = engine.time;
    let mut instances = Vec::with_capacity(engine.routers.len());
    for router in &engine.routers {
        let Some(plan) = view.router(router.id) else { continue };
        let mut instance = instance(router, plan, view.kernel, trackers, node.started, now);
        instance.history = frame.records.of(&router.name);
        complete(router, &mut instance);
        instances.push(instance);
    }
    let group = |group: &vrrp::GroupSnapshot| {
        let members = group.members.iter();
        let count =
            |state| members.clone().filter(|&&it| view.engine.state(it) == Some(state)).count();
        Group {
            name: group.name.clone(),
            state: group.state,
            members: members.clone().map(|&it| view.router_name(it)).collect(),
            members_fault: count(vrrp::State::Fault) as u32,
            members_init: count(vrrp::State::Init) as u32,
            terms: Vec::new(),
            smtp_alert: view.plan.groups.iter().any(|it| it.name == group.name && it.smtp_alert),
        }
    };
    let tracked = trackers.iter().map(|(kind, name, status)| Tracker {
        kind: kind.word().to_owned(),
        name: name.to_owned(),
        state: state_text(status.state),
        detail: status.detail.clone(),
        output: trackers.output(kind, name),
        since: status.since,
        failure: status.failure.clone(),
        stopped: status.is_stopped,
        changes: status.changes(timestamp(now.unix)),
    });
    let mut tracked: Vec<_> = tracked.collect();
    tracked.arrange_by(|a, b| (&a.kind, &a.name).cmp(&(&b.kind, &b.name)));
    let interface = |(name, instances): &(String, Vec<String>)| {
        let link = view.kernel.link(name);
        let addresses = view.kernel.addresses_of(name).map(|it| it.ip);
        let own = addresses.filter(|ip| !view.kernel.is_virtual(*ip));
        Interface {
            name: name.clone(),
            index: link.map(|it| it.index),
            up: links.is_up(name),
            mtu: link.map_or(0, |it| it.mtu),
            mac: link.map_or(String::new(), |it| mac_text(&it.hw_address)),
            ipv4: own.clone().find(IpAddr::is_ipv4),
            ipv6: own.clone().find(is_link_local).or_else(|| own.clone().find(IpAddr::is_ipv6)),
            instances: instances.clone(),
        }
    };
    Snapshot {
        schema: SCHEMA,
        time: timestamp(now.unix),
        node,
        instances,
        announcements: Vec::new(),
        groups: engine.groups.iter().map(group).collect(),
        trackers: tracked,
        sessions: Vec::new(),
        interfaces: view.plan.interfaces.iter().map(interface).collect(),
        unfit: Fitness::reasons(view.engine, trackers),
        notices: [view.plan.notices.clone(), kernel_problems(view)].concat(),
        mishaps: recent_stalls(&frame.records, timestamp(now.unix)),
    }
}

fn instance(
    router: &RouterSnapshot,
    plan: &RouterPlan,
    kernel: &KernelState,
    trackers: &Trackers,
    started: Timestamp,
    now: Now,
) -> Instance {
    let transition = router.last_transition.as_ref();
    let item = |kind, index, text, excluded| {
        let (set, repaired) = kernel.state_of(Owner::Router(router.id), kind, index);
        Item { text, set, excluded, repaired }
    };
    let address = |(index, address)| {
        item(ObjectKind::Address, index, text::address(address), index >= plan.objects.advertised)
    };
    // A BFD session that is not up yet does not block the router, but is shown.
    let is_pending = |term: &&vrrp::Term| {
        term.kind == TrackKind::Bfd
            && trackers.state(term.kind, &term.name) == Some(TrackerState::Unknown)
    };
    let pending =
        router.terms.iter().filter(is_pending).map(|it| format!("{} {}", it.kind, it.name));
    let waiting_for = router.waiting_for.iter().cloned().chain(pending).collect();
    let routes = plan.objects.routes.iter().enumerate();
    let rules = plan.objects.rules.iter().enumerate();
    let rejected = |rejected: &vrrp::RejectedSender| Rejected {
        address: rejected.address,
        reason: rejected.reason.to_string(),
        hint: rejected.reason.hint().map(str::to_owned),
        lasting: now.mono.since(rejected.since).as_secs_f64(),
        heard_ago: now.mono.since(rejected.last_heard).as_secs_f64(),
    };
    Instance {
        name: router.name.clone(),
        group: router.group.clone(),
        interface: router.interface.clone(),
        ip_version: match router.family {
            vrrp::Family::V4 => 4,
            vrrp::Family::V6 => 6,
        },
        version: router.version.number(),
        vrid: router.vrid,
        state: router.state,
        wanted: router.wanted,
        since: transition.map(|t| timestamp(t.time.unix)).unwrap_or(started),
        cause: transition.map(|t| t.cause.to_string()).unwrap_or_default(),
        priority: Priority {
            base: router.base_priority,
            effective: router.effective_priority,
            total: router.total_priority,
            terms: router.terms.iter().map(term).collect(),
        },
        faults: router.faults.iter().map(ToString::to_string).collect(),
        waiting_for,
        source: router.source,
        advert_interval: router.advert_interval.as_secs_f64(),
        master_interval: router.master_interval.as_secs_f64(),
        master_down: router.master_down.as_secs_f64(),
        master_down_in: router.master_down_at.map(|at| at.since(now.mono).as_secs_f64()),
        takeover: router.master.as_ref().map(|_| Takeover {
            within: router.takeover.as_secs_f64(),
            bfd: router.watched.map(|detection| detection.as_secs_f64()),
            distrusted: router.distrusted_until.map(|at| at.since(now.mono).as_secs_f64()),
        }),
        watched_by: Vec::new(),
        master: router.master.as_ref().map(|p| peer(p, now.mono)),
        peers: router.peers.iter().map(|p| peer(p, now.mono)).collect(),
        second_master: router.second_master.as_ref().map(|second| SecondMaster {
            address: second.address,
            priority: second.priority,
            lasting: now.mono.since(second.since).as_secs_f64(),
            hint: second.hint(),
        }),
        rejected: router.rejected.iter().map(rejected).collect(),
        duplicates: Vec::new(),
        barriers: Vec::new(),
        handed_over: router.handed_over,
        yielding: router.yielding_until.is_some(),
        drain: None,
        last_drain: None,
        forwarding: Vec::new(),
        addresses: plan.objects.addresses.iter().enumerate().map(address).collect(),
        routes: routes.map(|(i, r)| item(ObjectKind::Route, i, text::route(r), false)).collect(),
        rules: rules.map(|(i, r)| item(ObjectKind::Rule, i, text::rule(r), false)).collect(),
        counters: router.statistics,
        settings: settings(plan, router),
        history: Vec::new(),
    }
}

fn settings(plan: &RouterPlan, router: &RouterSnapshot) -> Settings {
    let model = &plan.model;
    let names = |list: &[keepalived_conf::model::Tracked]| -> Vec<String> {
        list.iter().map(|t| t.name.text.clone()).collect()
    };
    Settings {
        nopreempt: !model.preempt,
        preempt_delay: model.preempt_delay.as_secs_f64(),
        accept: model.accept || router.base_priority == 255,
        strict: model.strict,
        dont_track_primary: model.dont_track_primary,
        skip_check_adv_addr: model.skip_check_adv_addr,
        promote_secondaries: model.promote_secondaries,
        vmac_interface: (model.own_device.as_ref())
            .map_or_else(String::new, |device| device.name().to_owned()),
        garp_delay: model.garp.delay.as_secs_f64(),
        garp_repeat: model.garp.repeat,
        garp_refresh: model.garp.refresh.as_secs_f64(),
        garp_refresh_repeat: model.garp.refresh_repeat,
        garp_lower_prio_delay: model.garp.lower_prio_delay.as_secs_f64(),
        garp_lower_prio_repeat: model.garp.lower_prio_repeat,
        lower_prio_no_advert: model.lower_prio_no_advert,
        higher_prio_send_advert: model.higher_prio_send_advert,
        down_timer_adverts: u32::from(model.down_timer_adverts),
        smtp_alert: model.smtp_alert,
        notify_deleted: model.notify_deleted,
        notify_priority_changes: model.notify_priority_changes,
        auth_type: match model.auth {
            m::Auth::Pass(_) => 1,
            m::Auth::Ah(_) => 2,
            m::Auth::None | m::Auth::Hmac(_) => 0,
        },
        auth_hmac: matches!(model.auth, m::Auth::Hmac(_)),
        multicast: match model.transport {
            m::Transport::Multicast { group } => Some(group),
            m::Transport::Unicast { .. } => None,
        },
        scripts: plan.scripts.listed.clone(),
        track_interfaces: names(&model.tracks.interfaces),
        track_scripts: names(&model.tracks.scripts),
        track_processes: names(&model.tracks.processes),
    }
}

fn term(term: &vrrp::Term) -> Term {
    // A script that cannot be run has no result, and so no effect on the priority.
    let has_no_result = (term.kind, term.state) == (TrackKind::Script, TrackerState::Absent);
    let state = state_text(if has_no_result { TrackerState::Unknown } else { term.state });
    let vrrp::Term { weight, reverse, adds, .. } = *term;
    Term {
        kind: term.kind.word().to_owned(),
        name: term.name.clone(),
        state,
        weight,
        reverse,
        adds,
    }
}

fn peer(peer: &vrrp::Peer, now: Time) -> Peer {
    Peer {
        address: peer.address,
        priority: peer.priority,
        interval: peer.interval.map(|i| i.as_secs_f64()),
        heard_ago: peer.last_heard.map(|at| now.since(at).as_secs_f64()),
        configured: peer.configured,
    }
}

fn state_text(state: TrackerState) -> String {
    match state {
        TrackerState::Unknown => "unknown".to_owned(),
        TrackerState::Up => "up".to_owned(),
        TrackerState::Down | TrackerState::Absent => "down".to_owned(),
        TrackerState::Value(value) => value.to_string(),
    }
}

fn mac_text(bytes: &[u8]) -> String {
    let parts: Vec<_> = bytes.iter().map(|b| format!("{b:02x}")).collect();
    parts.join(":")
}
