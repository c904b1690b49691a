//! The problems of a virtual router, root cause first. `standfast status`, `explain`, `doctor` and the status page all
//! show them.

use control::overview::{Kind, Problem, Weight};
use control::record::REMOVED;
use control::snapshot::{Duplicate, Instance, MasterReason, Peer, Snapshot, State, Tracker};
use control::{Record, Timestamp, span};
use sorting::Arrange as _;

/// The message when this node detects another MASTER.
const TWO_MASTERS: &str = "two nodes are MASTER";

/// A tracked object is flapping if it changes this often in ten minutes.
const FLAP_CHANGES: usize = 4;
/// The least time without a change that ends flapping, in seconds.
const STEADY: f64 = 60.0;

/// The problems of all instances. A problem that concerns several is reported once.
pub fn all(snapshot: &Snapshot) -> Vec<Problem> {
    let (mut of_node, mut of_instances) = (of_node(snapshot), Vec::new());
    for instance in &snapshot.instances {
        for problem in own(instance, snapshot) {
            if problem.subject == instance.name {
                let command = format!("standfast explain {}", instance.name);
                of_instances.push(Problem { command, ..problem });
            } else if !of_node.contains(&problem) {
                of_node.push(problem);
            }
        }
    }
    of_node.extend(of_instances);
    of_node.arrange_by_key(|problem| problem.weight);
    of_node
}

/// The problems of an instance, now and in the last minutes.
pub fn of(instance: &Instance, snapshot: &Snapshot) -> Vec<Problem> {
    let mut found = own(instance, snapshot);
    found.extend(of_node(snapshot));
    found
}

fn own(instance: &Instance, snapshot: &Snapshot) -> Vec<Problem> {
    let mut found = Vec::new();
    barriers(instance, &mut found);
    splits(instance, snapshot.time, &mut found);
    silent(instance, snapshot.time, &mut found);
    blocked_preemption(instance, &mut found);
    isolated_member(instance, snapshot, &mut found);
    removed_by_others(instance, snapshot.time, &mut found);
    let flaps = |tracker: &&Tracker| {
        let mut terms = instance.priority.terms.iter();
        tracker.changes.len() >= FLAP_CHANGES
            && terms.any(|term| (&term.kind, &term.name) == (&tracker.kind, &tracker.name))
    };
    found.extend(snapshot.trackers.iter().filter(flaps).map(|it| flapping(it, snapshot.time)));
    equal_priorities(instance, snapshot, &mut found);
    found
}

fn problem(weight: Weight, subject: &str, what: &str) -> Problem {
    Problem { weight, subject: subject.to_owned(), what: what.to_owned(), ..Problem::default() }
}

/// The current and recent problems of the whole machine.
fn of_node(snapshot: &Snapshot) -> Vec<Problem> {
    let unfit = (!snapshot.unfit.is_empty()).then(|| Problem {
        kind: Some(Kind::Unfit),
        why: snapshot.unfit.join("; "),
        remedy: "until that is fixed, this node holds virtual IPs only if no other node does"
            .to_owned(),
        ..problem(Weight::Degraded, "", "this node is unfit")
    });
    let of = |event: &Record| Problem {
        remedy: event.hint.clone().unwrap_or_default(),
        why: format!(
            "{} ago; {}",
            span(event.time.until(snapshot.time)),
            event.cause.as_deref().unwrap_or_default()
        ),
        ..problem(Weight::Degraded, "", &event.message)
    };
    unfit.into_iter().chain(snapshot.mishaps.iter().map(of)).collect()
}

/// Rules of this machine's firewall that drop adverts.
fn barriers(instance: &Instance, found: &mut Vec<Problem>) {
    found.extend(instance.barriers.iter().map(|barrier| Problem {
        why: barrier.consequence.clone(),
        command: barrier.command.clone(),
        since: Some(barrier.since),
        ..problem(Weight::Outage, "", &barrier.what)
    }));
}

/// Two nodes that are MASTER, or would be.
fn splits(instance: &Instance, now: Timestamp, found: &mut Vec<Problem>) {
    if let Some(second) = &instance.second_master {
        found.push(Problem {
            kind: Some(Kind::TwoMasters),
            why: format!("{} (priority {}) is MASTER too", second.address, second.priority),
            remedy: second.hint.clone(),
            since: before(now, second.lasting),
            ..problem(Weight::Outage, &instance.name, TWO_MASTERS)
        });
    }
    for Duplicate { address, holds, sign, hint, since } in instance.silent_masters() {
        found.push(Problem {
            kind: Some(Kind::TwoMasters),
            why: format!("{address} has {holds} too, and sends no adverts; earlier: {sign}"),
            remedy: hint.clone().unwrap_or_default(),
            since: Some(*since),
            ..problem(Weight::Outage, &instance.name, TWO_MASTERS)
        });
    }
    for rejected in &instance.rejected {
        let is_master = instance.state == State::Master;
        let what = if is_master { TWO_MASTERS } else { "another node's adverts are rejected" };
        found.push(Problem {
            kind: is_master.then_some(Kind::TwoMasters),
            why: format!("the adverts of {} are rejected: {}", rejected.address, rejected.reason),
            remedy: rejected.hint.clone().unwrap_or_default(),
            since: before(now, rejected.lasting),
            ..problem(Weight::Outage, &instance.name, what)
        });
    }
}

/// Nodes of higher priority that fell silent as MASTER, so that this one took over. A node that resigned is silent
/// too, like every BACKUP, and is not reported. Neither is any node while the local firewall drops adverts.
fn silent(instance: &Instance, now: Timestamp, found: &mut Vec<Problem>) {
    if instance.state != State::Master
        || instance.settings.nopreempt
        || !instance.barriers.is_empty()
        || instance.counters.master_reason != MasterReason::MasterNoResponse
    {
        return;
    }
    let ours = instance.priority.effective;
    let gone = |peer: &&Peer| {
        peer.heard_ago.is_some_and(|ago| ago > instance.master_down)
            && !instance.watched_by.contains(&peer.address)
            && instance.rivals().all(|it| it != peer.address)
    };
    for peer in instance.peers.iter().filter(gone) {
        let Some(priority) = peer.priority.filter(|theirs| *theirs > ours) else { continue };
        let ago = peer.heard_ago.unwrap_or_default();
        found.push(Problem {
            kind: Some(Kind::SilentNode),
            peer: Some(peer.address),
            why: "it has failed, hangs or is unreachable, so this node took over as MASTER"
                .to_owned(),
            remedy:
                "on that node, run `standfast status` and `standfast doctor`, and check the link"
                    .to_owned(),
            since: before(now, ago),
            ..problem(
                Weight::Degraded,
                &instance.name,
                &format!("{} (priority {priority}) has stopped sending adverts", peer.address),
            )
        });
    }
}

/// A member of a sync group that would preempt, while another member would not.
fn blocked_preemption(instance: &Instance, found: &mut Vec<Problem>) {
    let (Some(group), Some(master)) = (&instance.group, &instance.master) else { return };
    let ours = instance.priority.effective;
    let theirs = master.priority.filter(|theirs| (1..ours).contains(theirs));
    let (Some(theirs), State::Backup, State::Master) = (theirs, instance.state, instance.wanted)
    else {
        return;
    };
    found.push(Problem {
        why: format!("the master {} has priority {theirs} and this node has {ours}, but not all members of \
             the group would preempt", master.address),
        remedy: "look for a failing check on the master: a weight moves a sync group only if it applies to \
             every member".to_owned(),
        ..problem(Weight::Degraded, &instance.name, &format!("the sync group {group} prevents it from preempting"))
    });
}

/// A member of a sync group that receives no adverts. On its own it would become a second MASTER, which is detected. In
/// a group it stays BACKUP, so the broken network would show only when the group takes over.
fn isolated_member(instance: &Instance, snapshot: &Snapshot, found: &mut Vec<Problem>) {
    let (Some(group), State::Backup, State::Master) =
        (&instance.group, instance.state, instance.wanted)
    else {
        return;
    };
    let now = snapshot.time;
    let heard_ago = instance.master.as_ref().and_then(|master| master.heard_ago);
    let silent = heard_ago.unwrap_or_else(|| instance.since.until(now));
    // The members time out one after the other, and the group waits for the slowest.
    let members = snapshot.instances.iter().filter(|it| it.group == instance.group);
    let slowest = members.map(|it| it.master_down).fold(instance.master_down, f64::max);
    // Rejected adverts are reported separately.
    if silent <= slowest * 2.0 || !instance.rejected.is_empty() {
        return;
    }
    found.push(Problem {
        why: "this node or the master may be disconnected from the instance's network, or the master does \
             not have the instance".to_owned(),
        remedy: "check the switch port, VLAN and firewall before the group fails over".to_owned(),
        since: before(now, silent),
        ..problem(Weight::Degraded, &instance.name, &format!("receives no adverts, but the sync group {group} keeps it BACKUP"))
    });
}

fn before(now: Timestamp, seconds: f64) -> Option<Timestamp> {
    Some(Timestamp::from_micros(now.micros.saturating_sub((seconds * 1e6) as u64)))
}

/// Repairs and adverts older than this many seconds are ignored.
const RECENT_SECONDS: f64 = 600.0;

/// Addresses, routes and rules that other programs remove.
fn removed_by_others(instance: &Instance, now: Timestamp, found: &mut Vec<Problem>) {
    let is_removal =
        |record: &&Record| record.kind == REMOVED && record.time.until(now) < RECENT_SECONDS;
    let mut events = instance.history.iter().filter(is_removal);
    let Some(first) = events.next() else { return };
    let last = events.next_back().unwrap_or(first);
    let all = instance.addresses.iter().chain(&instance.routes).chain(&instance.rules);
    let times: u32 = all.map(|item| item.repaired).sum();
    let plain = format!("({}) ", instance.name);
    let message = last.message.split(" (time ").next().unwrap_or_default();
    let hint = [last, first].into_iter().find_map(|record| record.hint.clone());
    found.push(Problem {
        why: if times == 1 { "once so far".to_owned() } else { format!("{times} times so far") },
        remedy: hint.unwrap_or_default(),
        since: Some(first.time),
        ..problem(Weight::Degraded, &instance.name, message.strip_prefix(&plain).unwrap_or(message))
    });
}

/// Flapping has ended once the state has lasted for [`STEADY`], and twice as long as any state in between.
fn flapping(tracker: &Tracker, now: Timestamp) -> Problem {
    let Tracker { kind, name, state, since, failure, output, changes, .. } = tracker;
    let noun = tracker.noun();
    let last = match (failure.as_str(), output.as_str()) {
        ("", _) => String::new(),
        (_, "") => format!("; last failure: {failure}"),
        _ => format!("; last failure: {failure}: {output}"),
    };
    let lasting = since.until(now);
    let why = format!(
        "it has been {state} for {} now, after {} changes{last}",
        span(lasting),
        changes.len()
    );
    let pauses = changes.windows(2).map(|pair| 2.0 * pair[0].until(pair[1]));
    if lasting >= pauses.fold(STEADY, f64::max) {
        let what = format!("the {noun} has stopped flapping");
        return Problem { why, ..problem(Weight::Intended, name, &what) };
    }
    Problem {
        why,
        remedy: if kind == "script" {
            "find out why the check fails intermittently; `fall` and `rise` in the vrrp_script tolerate \
             single failures"
                .to_owned()
        } else {
            String::new()
        },
        since: changes.first().copied(),
        ..problem(Weight::Degraded, name, &format!("the {noun} is flapping"))
    }
}

/// Nodes with the same priority, of which the higher address wins. A BACKUP sends no adverts, so the MASTER never
/// learns of a fix there. Only recent adverts count, received under the current configuration.
fn equal_priorities(instance: &Instance, snapshot: &Snapshot, found: &mut Vec<Problem>) {
    let own = instance.priority.base;
    if instance.settings.nopreempt || own != instance.priority.effective {
        return;
    }
    let max_age = snapshot.node.config_time.until(snapshot.time).min(RECENT_SECONDS);
    let is_equal = |peer: &&Peer| {
        peer.priority == Some(own) && peer.heard_ago.is_some_and(|ago| ago <= max_age)
    };
    let Some(peer) = instance.peers.iter().find(is_equal) else { return };
    found.push(Problem {
        why: "the node with the higher address wins every election".to_owned(),
        remedy: "give each node a different priority, and set `state MASTER` on only one of them"
            .to_owned(),
        ..problem(
            Weight::Degraded,
            &instance.name,
            &format!("{} has the same priority {own}", peer.address),
        )
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_ends_when_the_state_has_outlasted_the_pauses() {
        let at = |seconds: u64| Timestamp::from_micros(seconds * 1_000_000);
        let report = |changes: [u64; 4], now| {
            let tracker = Tracker {
                kind: "interface".into(),
                state: "up".into(),
                since: at(changes[3]),
                changes: changes.map(at).into(),
                ..Tracker::default()
            };
            let Problem { weight, what, why, .. } = flapping(&tracker, at(now));
            (weight, format!("{what}: {why}"))
        };
        let text = "the interface is flapping: it has been up for 59.0 s now, after 4 changes";
        assert_eq!(report([1, 2, 3, 4], 63), (Weight::Degraded, text.to_owned()));
        let text =
            "the interface has stopped flapping: it has been up for 60.0 s now, after 4 changes";
        assert_eq!(report([1, 2, 3, 4], 64), (Weight::Intended, text.to_owned()));
        assert_eq!(report([1, 2, 102, 103], 302).0, Weight::Degraded);
        assert_eq!(report([1, 2, 102, 103], 303).0, Weight::Intended);
    }

    #[test]
    fn member_waiting_for_a_slower_one_is_not_reported() {
        let member = |wanted, master_down| Instance {
            group: Some("G".to_owned()),
            state: State::Backup,
            wanted,
            master_down,
            ..Instance::default()
        };
        let instances = vec![member(State::Master, 3.6), member(State::Backup, 9.6)];
        let mut snapshot = Snapshot { instances, ..Snapshot::default() };
        for (seconds, is_reported) in [(9, false), (20, true)] {
            snapshot.time = Timestamp::from_micros(seconds * 1_000_000);
            let reported =
                all(&snapshot).iter().any(|it| it.what.starts_with("receives no adverts"));
            assert_eq!(reported, is_reported, "after {seconds} s");
        }
    }
}
