//! Creates the role's status for clients from the engine's snapshot and the kernel state.

pub(crate) mod dumps;
pub(crate) mod events;
pub(crate) mod netlink_port;

use std::collections::HashMap;
use std::net::IpAddr;

use control::snapshot::{
    Group, Instance, Interface, Item, Node, Peer, Priority, Rejected, SecondMaster, Session,
    Settings, Snapshot, Takeover, Term, Tracker,
};
use control::{Record, Records, SCHEMA};
use keepalived_conf::model::vrrp as m;
use role::timestamp;
use sorting::Arrange as _;
use vrrp::{Now, RouterSnapshot, Time, TrackKind, TrackerState};

use crate::diagnosis::duplicates::Duplicates;
use crate::diagnosis::firewall_check::Barriers;
use crate::kernel::text;
use crate::plan::{Plan, RouterPlan};
use crate::tracking::Trackers;

/// What the report needs besides the engine's snapshot.
pub(crate) struct ReportSources<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) records: &'a Records,
    pub(crate) node: Node,
    pub(crate) trackers: &'a Trackers,
    pub(crate) sessions: Vec<Session>,
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) notices: Vec<String>,
    /// Whether an address, route or rule exists in the kernel, and how often it was restored: by
    /// router and index.
    pub(crate) held: &'a dyn Fn(usize, ObjectKind, usize) -> (bool, u32),
    pub(crate) barriers: &'a Barriers,
    pub(crate) duplicates: &'a Duplicates,
    pub(crate) mishaps: Vec<Record>,
    /// The routers that watch a MASTER by BFD.
    pub(crate) watchers: &'a dyn Fn(&RouterSnapshot) -> Vec<IpAddr>,
}

/// A list of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ObjectKind {
    Address,
    Route,
    Rule,
}

/// Puts it together.
pub(crate) fn snapshot(engine: &vrrp::Snapshot, facts: ReportSources<'_>) -> Snapshot {
    let now = engine.time;
    let names: HashMap<_, _> = engine.routers.iter().map(|r| (r.id, r.name.as_str())).collect();
    let places: HashMap<_, _> =
        facts.plan.routers.iter().enumerate().map(|(place, p)| (p.name.as_str(), place)).collect();
    let states: HashMap<_, _> = engine.routers.iter().map(|r| (r.id, r.state)).collect();
    let mut instances = Vec::with_capacity(engine.routers.len());
    for router in &engine.routers {
        let Some(&place) = places.get(router.name.as_str()) else { continue };
        instances.push(instance(router, &facts.plan.routers[place], place, now, &facts));
    }
    let groups = engine
        .groups
        .iter()
        .map(|g| {
            let member = |wanted: vrrp::State| {
                g.members.iter().filter(|id| states.get(id) == Some(&wanted)).count() as u32
            };
            Group {
                name: g.name.clone(),
                state: g.state,
                members: g
                    .members
                    .iter()
                    .filter_map(|id| names.get(id).map(|name| (*name).to_owned()))
                    .collect(),
                members_fault: member(vrrp::State::Fault),
                members_init: member(vrrp::State::Init),
                terms: Vec::new(),
                smtp_alert: facts.plan.groups.iter().any(|p| p.name == g.name && p.smtp_alert),
            }
        })
        .collect();
    let mut trackers: Vec<_> = facts
        .trackers
        .iter()
        .map(|(kind, name, fact)| Tracker {
            kind: kind.word().to_owned(),
            name: name.to_owned(),
            state: tracker_word(fact.state),
            detail: fact.detail.clone(),
            output: facts.trackers.output(kind, name),
            since: fact.since,
            failure: fact.failure.clone(),
            stopped: fact.is_stopped,
            changes: fact.changes(timestamp(now.unix)),
        })
        .collect();
    trackers.arrange_by(|a, b| (&a.kind, &a.name).cmp(&(&b.kind, &b.name)));
    Snapshot {
        schema: SCHEMA,
        time: timestamp(now.unix),
        node: facts.node,
        instances,
        announcements: Vec::new(),
        groups,
        trackers,
        sessions: facts.sessions,
        interfaces: facts.interfaces,
        unfit: Vec::new(),
        notices: facts.notices,
        mishaps: facts.mishaps,
    }
}

fn instance(
    router: &RouterSnapshot,
    plan: &RouterPlan,
    place: usize,
    now: Now,
    facts: &ReportSources<'_>,
) -> Instance {
    let transition = router.last_transition.as_ref();
    let item = |what, index, text, excluded| {
        let (set, repaired) = (facts.held)(place, what, index);
        Item { text, set, excluded, repaired }
    };
    let addresses = plan
        .objects
        .addresses
        .iter()
        .enumerate()
        .map(|(index, address)| {
            let is_excluded = index >= plan.objects.advertised;
            item(ObjectKind::Address, index, text::address(address), is_excluded)
        })
        .collect();
    // A BFD session that is not up yet does not block the router, but is shown.
    let is_unheard = |term: &&vrrp::Term| {
        let known = facts.trackers.get(term.kind, &term.name);
        term.kind == TrackKind::Bfd && known.is_some_and(|it| it.state == TrackerState::Unknown)
    };
    let unheard = router.terms.iter().filter(is_unheard);
    let unheard = unheard.map(|term| format!("{} {}", term.kind, term.name));
    let waiting_for = router.waiting_for.iter().cloned().chain(unheard).collect();
    let routes = plan.objects.routes.iter().enumerate();
    let rules = plan.objects.rules.iter().enumerate();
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
        since: transition.map(|t| timestamp(t.time.unix)).unwrap_or(facts.node.started),
        cause: transition.map(|t| t.cause.to_string()).unwrap_or_default(),
        priority: Priority {
            base: router.base_priority,
            effective: router.effective_priority,
            total: router.total_priority,
            terms: router
                .terms
                .iter()
                .map(|term| Term {
                    kind: term.kind.word().to_owned(),
                    name: term.name.clone(),
                    state: match (term.kind, term.state) {
                        // It has no result, and so no effect on this sum.
                        (TrackKind::Script, TrackerState::Absent) => {
                            tracker_word(TrackerState::Unknown)
                        }
                        (_, state) => tracker_word(state),
                    },
                    weight: term.weight,
                    reverse: term.reverse,
                    adds: term.adds,
                })
                .collect(),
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
        watched_by: match router.state {
            vrrp::State::Master => (facts.watchers)(router),
            _ => Vec::new(),
        },
        master: router.master.as_ref().map(|p| peer(p, now.mono)),
        peers: router.peers.iter().map(|p| peer(p, now.mono)).collect(),
        second_master: router.second_master.as_ref().map(|second| SecondMaster {
            address: second.address,
            priority: second.priority,
            lasting: now.mono.since(second.since).as_secs_f64(),
            hint: second.hint(),
        }),
        rejected: router
            .rejected
            .iter()
            .map(|rejected| Rejected {
                address: rejected.address,
                reason: rejected.reason.to_string(),
                hint: rejected.reason.hint().map(str::to_owned),
                lasting: now.mono.since(rejected.since).as_secs_f64(),
                heard_ago: now.mono.since(rejected.last_heard).as_secs_f64(),
            })
            .collect(),
        duplicates: facts.duplicates.of(router),
        barriers: facts.barriers.of(&router.name),
        handed_over: router.handed_over,
        yielding: router.yielding_until.is_some(),
        drain: None,
        last_drain: None,
        forwarding: Vec::new(),
        addresses,
        routes: routes.map(|(i, r)| item(ObjectKind::Route, i, text::route(r), false)).collect(),
        rules: rules.map(|(i, r)| item(ObjectKind::Rule, i, text::rule(r), false)).collect(),
        counters: router.statistics,
        settings: settings(plan, router),
        history: facts.records.of(&router.name),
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

fn peer(peer: &vrrp::Peer, now: Time) -> Peer {
    Peer {
        address: peer.address,
        priority: peer.priority,
        interval: peer.interval.map(|i| i.as_secs_f64()),
        heard_ago: peer.last_heard.map(|at| now.since(at).as_secs_f64()),
        configured: peer.configured,
    }
}

fn tracker_word(state: TrackerState) -> String {
    match state {
        TrackerState::Unknown => "unknown".to_owned(),
        TrackerState::Up => "up".to_owned(),
        TrackerState::Down | TrackerState::Absent => "down".to_owned(),
        TrackerState::Value(value) => value.to_string(),
    }
}

/// Formats a hardware address.
pub(crate) fn mac_text(bytes: &[u8]) -> String {
    let parts: Vec<_> = bytes.iter().map(|b| format!("{b:02x}")).collect();
    parts.join(":")
}

/// An interface's source address for VRRP: its first IPv4 address, or its link-local IPv6 address
/// (else the first one).
pub(crate) fn first<'a>(
    mut addresses: impl Iterator<Item = &'a IpAddr> + Clone,
    v4: bool,
) -> Option<IpAddr> {
    let local = |ip: &&IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let own = addresses.clone().find(local).filter(|_| !v4);
    own.or_else(|| addresses.find(|ip| ip.is_ipv4() == v4)).copied()
}
