//! `standfast handover`: keeps clients waiting until the successor and the fate of the connections are known.

use std::sync::mpsc::SyncSender;
use std::time::Duration;

use control::api::Reply;
use vrrp::{Engine, Event, EventKind, RouterId, RouterSnapshot, Snapshot, State, TrackKind};

/// Clients that wait for the outcome of a handover.
#[derive(Debug, Default)]
pub(super) struct Clients(Vec<Client>);

#[derive(Debug)]
struct Client {
    routers: Vec<RouterId>,
    /// The routers that have no successor yet.
    awaited: Vec<RouterId>,
    /// The reply if all routers get a successor.
    success: Option<Reply>,
    sender: SyncSender<Reply>,
}

impl Clients {
    /// Adds a client that waits for the handover of these routers: one, or the members of a sync group.
    pub(super) fn wait(&mut self, routers: Vec<RouterId>, sender: SyncSender<Reply>) {
        self.0.push(Client { awaited: routers.clone(), routers, success: None, sender });
    }

    /// Records how the handover has ended for a router. A failure ends the wait at once.
    pub(super) fn note(&mut self, router: RouterId, reply: &Reply) {
        self.0.retain_mut(|client| {
            let Some(at) = client.awaited.iter().position(|it| *it == router) else { return true };
            client.awaited.remove(at);
            if matches!(reply, Reply::Done(_)) {
                client.success.get_or_insert_with(|| reply.clone());
                return true;
            }
            // The client may have disconnected.
            let _ = client.sender.try_send(reply.clone());
            false
        });
    }

    /// Replies to the clients whose routers all have a successor, unless the connections of one are undecided.
    pub(super) fn reply_unless(&mut self, is_undecided: impl Fn(RouterId) -> bool) {
        let is_done = |it: &mut Client| {
            it.awaited.is_empty() && !it.routers.iter().any(|&it| is_undecided(it))
        };
        for Client { success, sender, .. } in self.0.extract_if(.., is_done) {
            if let Some(reply) = success {
                let _ = sender.try_send(reply);
            }
        }
    }

    /// Records the event if it ends a handover. `router` returns the router's state after the event.
    pub(super) fn follow(
        &mut self,
        event: &Event,
        router: impl FnOnce() -> Option<RouterSnapshot>,
    ) {
        let Some(id) = event.router.filter(|_| !self.0.is_empty()) else { return };
        let name = &event.name;
        let reply = match &event.kind {
            EventKind::Yielded { successor: Some(successor), after } => {
                let warning = router().as_ref().and_then(successor_warning).unwrap_or_default();
                Reply::Done(format!("{successor} took over after {}{warning}", seconds(*after)))
            }
            EventKind::Yielded { successor: None, after } => {
                released_without_successor(name, &format!("within {}", seconds(*after)))
            }
            EventKind::HandoverFailed { waited } => Reply::Error(format!(
                "no node took over within {}: {name} stays MASTER on this node",
                seconds(*waited)
            )),
            EventKind::Reclaimed => Reply::Error(format!("the handover of {name} was cancelled")),
            EventKind::Transition { to: to @ (State::Fault | State::Init), cause, .. } => {
                Reply::Error(format!("{name} entered {to} before any node took over: {cause}"))
            }
            _ => return,
        };
        self.note(id, &reply);
    }
}

/// The reply to `handover --undo`, once the engine has handled it.
pub(super) fn reclaimed(
    name: &str,
    engine: &Engine,
    router: RouterId,
    was_handed_over: bool,
) -> Reply {
    let Some(config) = engine.config(router) else {
        return Reply::Error("a reload has removed the instance".to_owned());
    };
    let done = match was_handed_over {
        true => format!("{name} has rejoined the election"),
        false => format!("{name} is not handed over on this node"),
    };
    let stays_backup = !config.preempt && engine.state(router) == Some(State::Backup);
    Reply::Done(match engine.master(router).filter(|_| stays_backup) {
        Some(master) => format!(
            "{done}\nit has `nopreempt`, so the address stays on {master}\n\
             to move it here, run `standfast handover {name}` on that node"
        ),
        None => done,
    })
}

/// The reply for a router that is already handed over. A failed handover must not succeed by being repeated.
pub(super) fn repeated(name: &str, router: RouterId, all: &Snapshot) -> Reply {
    if all.routers.iter().any(|it| it.id == router && it.state == State::Fault) {
        return Reply::Done(format!(
            "{name} is handed over\n\
             warning: it is in FAULT and cannot see which node is MASTER: run `standfast status` \
             on the other node"
        ));
    }
    let group = all.groups.iter().find(|group| group.members.contains(&router));
    let members = all.routers.iter().filter(|it| group.is_some_and(|g| g.members.contains(&it.id)));
    let mut without_master = members.filter(|it| it.state == State::Backup && it.master.is_none());
    match without_master.next() {
        Some(member) => released_without_successor(&member.name, "so far"),
        None => Reply::Done(format!("{name} is handed over")),
    }
}

/// The reply for a member of a sync group that was released with the others, without a successor.
fn released_without_successor(name: &str, when: &str) -> Reply {
    Reply::Error(format!(
        "{name} was released, but no node was seen to take over {when}\n\
         the rest of its sync group has moved to a node that may not reach this network\n\
         check that node; `standfast handover {name} --undo` ends the handover"
    ))
}

/// A warning if the successor may be unhealthy. A BACKUP sends nothing, and an advert does not explain a low priority.
/// But if checks can move the addresses, a healthy node has a higher priority than this one would with a failed check,
/// and its priority has not dropped by a weight since it was first seen.
fn successor_warning(router: &RouterSnapshot) -> Option<String> {
    let master = router.master.as_ref()?;
    let (theirs, highest) = (i64::from(master.priority?), i64::from(master.highest_priority));
    if theirs == 1 && router.terms.iter().all(|term| term.weight.is_none()) {
        return Some(
            "\nwarning: its priority is 1, so it may be unfit: run `standfast status` there"
                .to_owned(),
        );
    }
    // A file's weight is a factor.
    let checks = router.terms.iter().filter(|term| term.kind != TrackKind::File);
    let weights = checks.filter_map(|it| it.weight.map(|by| if it.reverse { -by } else { by }));
    let gains: i64 = weights.clone().map(|weight| i64::from(weight.max(0))).sum();
    let least = i64::from(weights.clone().map(i32::abs).min()?).max(1);
    let loss = i64::from(weights.map(i32::abs).max()?);
    let failed = (i64::from(router.base_priority) + gains - loss).clamp(1, 254);
    let reason = if theirs < failed || theirs == 1 {
        format!(
            "this node would have {failed} with a failed check: \
             a check fails there, or the weights are too small to move the address"
        )
    } else if highest - theirs >= least {
        format!("was {highest} before: a check may be failing there, or its configuration changed")
    } else {
        return None;
    };
    Some(format!(
        "\nwarning: its priority is {theirs}, and {reason}\n\
         run `standfast status` there; `standfast handover {} --undo` ends the handover",
        router.name
    ))
}

fn seconds(time: Duration) -> String {
    if time < Duration::from_millis(100) {
        format!("{} ms", time.as_millis())
    } else {
        format!("{:.1} s", time.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use vrrp::Now;

    use super::*;

    fn event(router: u32, kind: EventKind) -> Event {
        Event { time: Now::default(), router: Some(RouterId(router)), name: "A".into(), kind }
    }

    #[test]
    fn reply_names_the_successor_or_reports_that_there_is_none() {
        let mut handovers = Clients::default();
        let successor = Some("198.51.100.12".parse().unwrap());
        let after = Duration::from_millis(613);
        for (kind, expected) in [
            (
                EventKind::Yielded { successor, after },
                Reply::Done("198.51.100.12 took over after 0.6 s".into()),
            ),
            (
                EventKind::HandoverFailed { waited: Duration::from_millis(1046) },
                Reply::Error("no node took over within 1.0 s: A stays MASTER on this node".into()),
            ),
        ] {
            let (sender, replies) = sync_channel(1);
            handovers.wait(vec![RouterId(1)], sender);
            handovers.follow(&event(2, kind.clone()), || None);
            handovers.follow(&event(1, EventKind::HandedOver), || None);
            handovers.reply_unless(|_| false);
            assert!(replies.try_recv().is_err(), "another router, or not the end");
            handovers.follow(&event(1, kind), || None);
            handovers.reply_unless(|_| true);
            assert_eq!(handovers.0.is_empty(), matches!(expected, Reply::Error(_)));
            handovers.reply_unless(|_| false);
            assert_eq!(replies.try_recv(), Ok(expected));
            assert!(handovers.0.is_empty());
        }
    }
}
