//! Computes the effective priority and the faults from the tracked objects.

use std::collections::HashMap;

use crate::config::{GroupConfig, RouterConfig, Track, TrackKind, TrackerId, TrackerState};
use crate::event::{FaultReason, Term};

/// A file's value times its weight means FAULT if it subtracts this much.
const FAULT_AT: i64 = 254;

/// States of all tracked objects.
pub(crate) type Trackers = HashMap<TrackerId, TrackerState>;

/// The effect of a router's tracked objects.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Assessment {
    pub(crate) terms: Vec<Term>,
    /// Base plus terms, before it is limited to 1..=254.
    pub(crate) total: i64,
    pub(crate) effective: u8,
    pub(crate) faults: Vec<FaultReason>,
    pub(crate) waiting_for: Vec<String>,
}

/// Evaluates the tracked objects of a router and its group. `acting_254`: an owner that yields to
/// another.
pub(crate) fn assess(
    config: &RouterConfig,
    group: Option<&GroupConfig>,
    trackers: &Trackers,
    acting_254: bool,
) -> Assessment {
    let mut out = Assessment { total: i64::from(config.priority.get()), ..Assessment::default() };
    let owner = config.priority.get() == 255;
    let of_group = group.map(|group| group.tracks.as_slice()).unwrap_or_default();
    // An object that both track counts once: with the group's weight, unless the router tracks it without a weight.
    for track in &config.tracks {
        if weight(track).is_none() || of_group.iter().all(|other| other.id != track.id) {
            out.add(track, None, trackers);
        }
    }
    for track in of_group {
        let mut own = config.tracks.iter().filter(|own| own.id == track.id);
        if own.all(|own| weight(own).is_some()) {
            out.add(track, group.map(|group| &*group.name), trackers);
        }
    }
    if owner {
        // An owner's priority never changes (RFC 9568 §5.2.4).
        for term in &mut out.terms {
            term.adds = 0;
        }
        out.total = 255;
        out.effective = if acting_254 { 254 } else { 255 };
    } else {
        out.effective = out.total.clamp(1, 254) as u8;
    }
    out
}

/// The weight, if any: 0 means none.
fn weight(track: &Track) -> Option<i64> {
    track.weight.filter(|&weight| weight != 0).map(i64::from)
}

impl Assessment {
    fn add(&mut self, track: &Track, group: Option<&str>, trackers: &Trackers) {
        let state = trackers.get(&track.id).copied().unwrap_or_default();
        let (adds, fault) = effect(track, state);
        self.total = self.total.saturating_add(adds);
        self.terms.push(Term {
            kind: track.kind,
            name: track.name.clone(),
            state,
            weight: weight(track).and(track.weight),
            reverse: track.reverse,
            adds,
        });
        if fault {
            self.faults.push(FaultReason::Tracker {
                kind: track.kind,
                name: track.name.clone(),
                state,
                group: group.map(str::to_owned),
            });
        }
        if state == TrackerState::Unknown && track.holds_init && weight(track).is_none() {
            self.waiting_for.push(format!("{} {}", track.kind, track.name));
        }
    }
}

/// The value that a tracked object adds, and whether it means FAULT.
fn effect(track: &Track, state: TrackerState) -> (i64, bool) {
    if (track.kind, state) == (TrackKind::Script, TrackerState::Absent) {
        return (0, false);
    }
    let Some(weight) = weight(track) else { return (0, track.fails(state)) };
    match state {
        TrackerState::Unknown => (0, false),
        TrackerState::Value(value) => {
            let product = value.saturating_mul(weight);
            let product = if track.reverse { product.saturating_neg() } else { product };
            if product <= -FAULT_AT { (0, true) } else { (product.min(FAULT_AT), false) }
        }
        TrackerState::Up | TrackerState::Down | TrackerState::Absent => {
            let up = state == TrackerState::Up;
            // A positive weight applies while up, a negative one while down; reverse negates the
            // value, not the condition.
            let adds = if up == (weight > 0) { weight } else { 0 };
            (if track.reverse { -adds } else { adds }, false)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU8;

    use super::*;
    use crate::config::{Family, Interface, InterfaceId, Version};

    fn track(weight: Option<i32>, reverse: bool) -> Track {
        Track {
            id: TrackerId(1),
            kind: TrackKind::Script,
            name: "chk".into(),
            weight,
            reverse,
            holds_init: true,
        }
    }

    #[test]
    fn object_tracked_by_router_and_group_counts_once() {
        let vrid = NonZeroU8::new(51).unwrap();
        let interface = Interface { id: InterfaceId(1), name: "eth0".into() };
        let mut config = RouterConfig::new("V", interface, Version::V2, Family::V4, vrid);
        let mut group = GroupConfig::default();
        let trackers = Trackers::from([(TrackerId(1), TrackerState::Down)]);
        for (own, of_group, expected) in [
            (Some(-10), Some(-20), (80, 0)),
            (None, Some(-20), (100, 1)),
            (Some(-10), None, (100, 1)),
        ] {
            (config.tracks, group.tracks) = (vec![track(own, false)], vec![track(of_group, false)]);
            let now = assess(&config, Some(&group), &trackers, false);
            assert_eq!((now.effective, now.faults.len()), expected, "{own:?} {of_group:?}");
        }
    }

    #[test]
    fn weight_and_state_give_priority_change_or_fault() {
        use TrackerState::{Down, Unknown, Up, Value};
        let cases = [
            (Some(10), false, Up, (10, false)),
            (Some(10), false, Down, (0, false)),
            (Some(-10), false, Up, (0, false)),
            (Some(-10), false, Down, (-10, false)),
            (Some(10), true, Up, (-10, false)),
            (Some(10), true, Down, (0, false)),
            (Some(-10), true, Up, (0, false)),
            (Some(-10), true, Down, (10, false)),
            (Some(-10), true, Unknown, (0, false)),
            (None, false, Up, (0, false)),
            (None, false, Down, (0, true)),
            (Some(0), false, Down, (0, true)),
            (None, true, Up, (0, true)),
            (None, false, Unknown, (0, false)),
            (None, true, Unknown, (0, false)),
            (None, false, Value(0), (0, false)),
            (None, false, Value(3), (0, true)),
            (Some(2), false, Value(-7), (-14, false)),
            (Some(2), true, Value(7), (-14, false)),
            (Some(1), false, Value(-253), (-253, false)),
            (Some(1), false, Value(-254), (0, true)),
            (Some(1), false, Value(i64::MIN), (0, true)),
            (Some(1), true, Value(i64::MIN), (254, false)),
            (Some(-254), false, Down, (-254, false)),
            (Some(-254), false, Up, (0, false)),
            (Some(-254), true, Up, (0, false)),
            (Some(254), true, Down, (0, false)),
        ];
        for (weight, reverse, state, expected) in cases {
            assert_eq!(
                effect(&track(weight, reverse), state),
                expected,
                "weight {weight:?} reverse {reverse} {state:?}"
            );
        }
    }
}
