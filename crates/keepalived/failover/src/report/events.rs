//! Converts engine events to records, which are kept for `explain` and logged.

use control::Record;
use role::{Routers, timestamp};
use vrrp::{Engine, Event, EventKind};

/// The record of an engine event.
pub(crate) fn of_event(event: &Event) -> Record {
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
pub(crate) fn routers(event: &Event, engine: &Engine) -> Routers {
    let speaks = matches!(event.kind, EventKind::Transition { .. } | EventKind::Yielding { .. });
    let peer = match event.kind {
        EventKind::MasterResigned { from, .. }
        | EventKind::OtherResigned { from }
        | EventKind::HigherPriority { from, .. } => Some(from),
        // The first master seen after a start may have been MASTER for a long time.
        EventKind::MasterChanged { from: Some(_), to, .. } => Some(to),
        EventKind::Yielded { successor, .. } => successor,
        _ => None,
    };
    let own = event.router.filter(|_| speaks).and_then(|router| engine.source(router));
    Routers { own, peer }
}

/// Whether an event is logged even without `-D`.
pub(crate) fn is_notable(event: &Event) -> bool {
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
