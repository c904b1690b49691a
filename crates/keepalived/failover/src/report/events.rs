//! Converts engine events to records, which are kept for `explain` and logged.

use control::{Record, Severity};
use role::{Frame, Routers, log_record, timestamp};
use vrrp::{Cause, Engine, Event, EventKind, FaultReason, State};

use crate::plan::RouterPlan;
use crate::tracking::Trackers;

/// Logs and records an engine event.
pub(crate) fn record_event(event: &Event, engine: &Engine, trackers: &Trackers, frame: &mut Frame) {
    let mut record = of_event(event);
    if is_notable(event) || frame.launch.options.detail > 0 {
        log_record(&record);
    }
    // The log keeps its level and the line with the cause, which monitoring may search for.
    if is_fault_by_planned_stop(event, engine, trackers) {
        record.severity = Severity::Info;
    }
    frame.add_record_with_routers(record, routers(event, engine));
}

/// Logs the `action` on a router's objects, as Keepalived does with `-D`.
pub(crate) fn log_objects(RouterPlan { name, objects, .. }: &RouterPlan, action: &str) {
    for (count, what) in [
        (objects.advertised, "VIPs."),
        (objects.addresses.len() - objects.advertised, "E-VIPs."),
        (objects.routes.len(), "Virtual Routes"),
        (objects.rules.len(), "Virtual Rules"),
    ] {
        if count > 0 {
            log::info!("({name}) {action} {what}");
        }
    }
}

/// Whether a router enters FAULT only because the proxy was stopped on purpose.
fn is_fault_by_planned_stop(event: &Event, engine: &Engine, trackers: &Trackers) -> bool {
    let is_stop = |reason: &FaultReason| {
        matches!(reason, FaultReason::Tracker { kind, name, .. }
            if trackers.get(*kind, name).is_some_and(|it| it.is_stopped))
    };
    let are_stops = |reasons: &[FaultReason]| !reasons.is_empty() && reasons.iter().all(is_stop);
    let EventKind::Transition { to: State::Fault, cause, .. } = &event.kind else {
        return false;
    };
    match cause {
        Cause::Fault { reasons } => are_stops(reasons),
        Cause::Group { member, .. } => {
            let member = engine.find(member).and_then(|it| engine.router(it));
            member.is_some_and(|it| are_stops(&it.faults))
        }
        _ => false,
    }
}

fn of_event(event: &Event) -> Record {
    let (from, to) = match &event.kind {
        EventKind::Transition { from, to, .. } => (Some(*from), Some(*to)),
        EventKind::GroupTransition { to, .. } => (None, Some(*to)),
        _ => (None, None),
    };
    Record {
        seq: 0,
        time: timestamp(event.time.unix),
        severity: event.severity(),
        subject: (!event.name.is_empty()).then(|| event.name.clone()),
        kind: event.word().to_owned(),
        from: from.map(|state| state.word().to_owned()),
        to: to.map(|state| state.word().to_owned()),
        message: event.to_string(),
        cause: event.cause(),
        hint: event.hint(),
    }
}

/// The routers that an event is about, for merging the journals of several nodes: the one that advertised a change, and
/// the one that received it.
fn routers(event: &Event, engine: &Engine) -> Routers {
    let is_advertised =
        matches!(event.kind, EventKind::Transition { .. } | EventKind::Yielding { .. });
    let peer = match event.kind {
        EventKind::MasterResigned { from, .. }
        | EventKind::OtherResigned { from }
        | EventKind::HigherPriority { from, .. } => Some(from),
        // The first master seen after a start may have been MASTER for a long time.
        EventKind::MasterChanged { from: Some(_), to, .. } => Some(to),
        EventKind::Yielded { successor, .. } => successor,
        _ => None,
    };
    let own = event.router.filter(|_| is_advertised).and_then(|router| engine.source(router));
    Routers { own, peer }
}

/// Whether an event is logged even without `-D`.
fn is_notable(event: &Event) -> bool {
    !matches!(
        event.kind,
        EventKind::AdvertTimeout { .. }
            | EventKind::OtherResigned { .. }
            | EventKind::IntervalLearned { .. }
            | EventKind::PeerSeen { .. }
            | EventKind::MasterChanged { .. }
            | EventKind::MasterWatched { .. }
            | EventKind::PreemptDelayStopped
            | EventKind::Changed { .. }
            | EventKind::Added
    )
}
