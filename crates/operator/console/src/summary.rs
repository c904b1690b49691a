//! The summary of this node, for other nodes and the status page.

use control::daemon::Status;
use control::journal::Entry;
use control::overview::{Announced, Node, Period, Router};
use control::snapshot::{Announcement, Instance, Item, State};
use control::{Record, Timestamp};

use crate::daemon::FAILOVER;
use crate::problems;

/// Maximum number of states of a router from before the role started.
const MAX_EARLIER_STATES: usize = 64;

/// The state that an event starts, if it is a transition.
fn change(record: &Record) -> Option<Period> {
    let state = match record.to.as_deref()? {
        "MASTER" => State::Master,
        "BACKUP" => State::Backup,
        "FAULT" => State::Fault,
        "INIT" => State::Init,
        _ => return None,
    };
    Some(Period { since: record.time, state })
}

impl From<&Instance> for RouterSummary {
    fn from(instance: &Instance) -> Self {
        let mut states: Vec<_> = instance.history.iter().filter_map(change).collect();
        if states.is_empty() {
            states.push(Period { since: instance.since, state: instance.state });
        }
        Self(Router {
            name: instance.name.clone(),
            vrid: instance.vrid,
            ip_version: instance.ip_version,
            address: instance.addresses.first().map(Item::address).unwrap_or_default().to_owned(),
            state: Some(instance.state),
            since: instance.since,
            priority: instance.priority.effective,
            handed_over: instance.handed_over,
            states,
        })
    }
}

struct RouterSummary(Router);

/// The summary of this node. `past` has the entries of its journals.
pub(crate) fn of_this_node(status: &Status, past: &[Entry], now: Timestamp) -> Node {
    let instances = || status.failover.iter().flat_map(|snapshot| &snapshot.instances);
    let failover = status.failover.as_ref().map(|snapshot| &snapshot.node.router_id);
    let balancer = status.balancing.as_ref().map(|balancing| &balancing.node.router_id);
    let announcements = status.failover.iter().flat_map(|snapshot| &snapshot.announcements);
    Node {
        name: failover.or(balancer).cloned().unwrap_or_default(),
        version: status.daemon.version.clone(),
        started: status.daemon.started,
        time: now,
        sources: instances().filter_map(|instance| instance.source).collect(),
        routers: instances().map(|instance| router_summary(instance, past)).collect(),
        announcements: Some(announcements.flat_map(announced).collect()),
        problems: problems::of(status, now),
        ..Node::default()
    }
}

fn announced(of: &Announcement) -> impl Iterator<Item = Announced> {
    of.addresses.iter().map(|item| Announced {
        name: of.name.clone(),
        address: item.address().to_owned(),
        announced: of.reaches_routers() && item.set,
        since: of.since,
    })
}

/// The summary of an instance, including its states from before the role started.
fn router_summary(instance: &Instance, past: &[Entry]) -> Router {
    let RouterSummary(mut router) = instance.into();
    let first = router.states.first().map(|period| period.since).unwrap_or_default();
    let earlier = past.iter().filter(|entry| entry.role == FAILOVER).filter_map(Entry::event);
    let earlier = earlier
        .filter(|event| event.subject.as_ref() == Some(&instance.name) && event.time < first)
        .filter_map(change);
    let mut states: Vec<_> = earlier.collect();
    states.drain(..states.len().saturating_sub(MAX_EARLIER_STATES));
    states.append(&mut router.states);
    router.states = states;
    router
}
