//! Checks the settings that affect the MASTER election: weights, preemption, address owners and intervals.

use std::time::Duration;

use findings::source::Span;

use super::Subject;
use crate::diagnostic::{Diagnostics, Election, IntoDiagnostic};
use crate::model::{Instance, Model, SyncGroup, Tracked, Tracks};

/// The range of an instance's effective priority.
pub(crate) struct PriorityRange {
    /// The priority when every tracked item has failed; at least 1.
    pub(crate) min: i32,
    /// The priority when nothing has failed; at most 254.
    pub(crate) max: i32,
    /// The terms as text, as in `100 - 2 - 30`.
    pub(crate) min_terms: String,
}

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    for instance in &subject.model.vrrp {
        weights(instance, &tracks_of(instance, subject.model), found);
        owner(instance, found);
        slow(instance, found);
    }
    for group in &subject.model.sync_groups {
        sync_group(group, subject.model, found);
    }
}

/// The priority change when the item is (down, up). Negative weights apply while down, positive ones while up;
/// `reverse` negates the change.
fn priority_change(tracked: &Tracked) -> (i32, i32) {
    let weight = tracked.weight;
    let value = i32::from(weight.value);
    let adds = if weight.reverse { -value } else { value };
    if value < 0 { (adds, 0) } else { (0, adds) }
}

/// The items that affect an instance's priority, including those of its sync group.
pub(crate) fn tracks_of(instance: &Instance, model: &Model) -> Tracks {
    let group = model.sync_groups.iter().find(|group| group.members.contains(&instance.name));
    instance.tracks.clone().with_group(group.map(|group| group.tracks.clone()).unwrap_or_default())
}

/// How far weights can move the priority of an instance.
pub(crate) fn priority_range(instance: &Instance, model: &Model) -> PriorityRange {
    let base = i32::from(instance.priority.get());
    let mut range = PriorityRange { min: base, max: base, min_terms: base.to_string() };
    if instance.is_owner() {
        return range;
    }
    let tracks = tracks_of(instance, model);
    // A file's value is multiplied by its weight, so any priority is possible.
    if tracks.files.iter().any(|t| t.weight.value != 0) {
        return PriorityRange { min: 1, max: 254, min_terms: "a file's value".to_owned() };
    }
    for tracked in tracks.all() {
        let (failed, healthy) = priority_change(tracked);
        let min = failed.min(healthy);
        range.min += min;
        range.max += failed.max(healthy);
        if min < 0 {
            range.min_terms.push_str(&format!(" - {}", -min));
        }
    }
    range.min = range.min.clamp(1, 254);
    range.max = range.max.clamp(1, 254);
    range
}

/// The span of an explicit weight, or else of the tracked name.
pub(crate) fn weight_span(tracked: &Tracked) -> Span {
    tracked.weight_at.0.unwrap_or(tracked.name.span)
}

fn weights(instance: &Instance, tracks: &Tracks, found: &mut Diagnostics) {
    let weighted: Vec<&Tracked> = tracks.all().filter(|t| t.weight.value != 0).collect();
    let Some(first) = weighted.first() else { return };
    if let (false, Some(nopreempt)) = (instance.preempt, instance.origin("preempt").span()) {
        let mut diagnostic = Election::WeightWithoutPreemption.warning(format!("with nopreempt, the weight of `{}` cannot fail over `{}`", first.name, instance.name))
        .at(weight_span(first), "changes the priority only")
        .also(nopreempt, "and a priority alone never makes a MASTER step down")
        .help("remove the weight (or write `weight 0`): then a failure causes FAULT, and another node takes over")
        .help("or remove nopreempt on all nodes");
        for other in weighted.iter().skip(1) {
            diagnostic = diagnostic.also(weight_span(other), "likewise");
        }
        diagnostic.report_to(found);
    }
    let base = i32::from(instance.priority.get());
    if instance.is_owner() || !tracks.files.is_empty() {
        return;
    }
    for tracked in weighted {
        let (failed, healthy) = priority_change(tracked);
        let unclamped = base + failed + healthy;
        if (1..=254).contains(&unclamped) {
            continue;
        }
        let limit = unclamped.clamp(1, 254);
        let mut diagnostic = Election::WeightClamped
            .warning(format!(
                "priority {base} and weight {:+} give {unclamped}, which becomes {limit}",
                failed + healthy
            ))
            .at(
                weight_span(tracked),
                if limit == base {
                    "so this weight changes nothing".to_owned()
                } else {
                    format!("only {} of it takes effect", (limit - base).abs())
                },
            );
        if let Some(span) = instance.origin("priority").span() {
            diagnostic = diagnostic.also(span, "the priority");
        }
        diagnostic.help("an effective priority is between 1 and 254").report_to(found);
    }
}

fn owner(instance: &Instance, found: &mut Diagnostics) {
    // An explicit priority of 255 is intentional.
    if instance.is_owner()
        && instance.state_master
        && instance.origin("priority").written_at().is_none()
        && let Some(state) = instance.origin("state").span()
    {
        Election::MasterWithoutPriority
            .warning(format!("`{}` has `state MASTER` and no priority", instance.name))
            .at(state, "so its priority is 255, which marks the address owner")
            .help("set a priority, for example `priority 150`")
            .report_to(found);
    }
}

/// Above this a failover takes half a minute.
const SLOW: Duration = Duration::from_secs(10);

fn slow(instance: &Instance, found: &mut Diagnostics) {
    let interval = instance.advert_interval;
    if interval < SLOW {
        return;
    }
    let Some(span) = instance.origin("advert_int").span() else { return };
    let down = interval * u32::from(instance.down_timer_adverts);
    Election::SlowAdverts
        .advice(format!("a failed MASTER is detected only after {} s", down.as_secs()))
        .at(span, format!("{} adverts of {} s", instance.down_timer_adverts, interval.as_secs()))
        .report_to(found);
}

fn sync_group(group: &SyncGroup, model: &Model, found: &mut Diagnostics) {
    let members: Vec<&Instance> =
        group.members.iter().filter_map(|name| model.instance(name)).collect();
    weights_of_members(group, &members, found);
    let Some((first, others)) = members.split_first() else { return };
    for other in others {
        if other.advert_interval != first.advert_interval {
            let at = other.span_of("advert_int");
            let also = first.span_of("advert_int");
            Election::SyncGroupTiming
                .warning(format!(
                    "`{}` and `{}` are in one sync group and advertise at different intervals",
                    first.name, other.name
                ))
                .at(at, seconds(other.advert_interval))
                .also(also, seconds(first.advert_interval))
                .also(group.name.span, "the group")
                .help("the group fails over as slowly as its slowest member")
                .report_to(found);
        }
        if other.preempt != first.preempt {
            let at = other.span_of("preempt");
            let also = first.span_of("preempt");
            let word = |i: &Instance| if i.preempt { "preempts" } else { "does not preempt" };
            Election::SyncGroupTiming
                .warning(format!(
                    "`{}` and `{}` are in one sync group, and only one of them preempts",
                    first.name, other.name
                ))
                .at(at, format!("`{}` {}", other.name, word(other)))
                .also(also, format!("`{}` {}", first.name, word(first)))
                .help("use the same setting in all members of a group")
                .report_to(found);
        }
    }
}

/// Reports a weight in one member while another member has none. Items that the group tracks apply to all members.
fn weights_of_members(group: &SyncGroup, members: &[&Instance], found: &mut Diagnostics) {
    let is_weighted = |it: &&Tracked| {
        it.weight.value != 0 && group.tracks.all().all(|of_group| of_group.name != it.name)
    };
    let weighted = members.iter().find_map(|it| it.tracks.all().find(is_weighted));
    let without = members.iter().find(|it| !it.tracks.all().any(|it| is_weighted(&it)));
    let (Some(tracked), Some(other)) = (weighted, without) else { return };
    Election::WeightOfOneMember
        .warning(format!(
            "the weight of `{}` cannot fail over the sync group `{}`",
            tracked.name, group.name
        ))
        .at(weight_span(tracked), "changes the priority of this member")
        .also(other.name.span, "this member keeps its priority, which blocks the failover")
        .help("track it in each member, or in the vrrp_sync_group itself")
        .help("or write `weight 0`: then a failure puts the whole group into FAULT")
        .report_to(found);
}

fn seconds(interval: Duration) -> String {
    let micros = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
    format!("{} s", crate::keywords::decimal(micros))
}
