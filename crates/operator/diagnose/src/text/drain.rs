//! Describes what a planned move does to open connections.

use std::fmt::Write as _;

use control::drain::{Drain, DrainEnd, Forwarding, HandoverPreview};
use control::snapshot::Instance;
use control::{Timestamp, span};

use super::{fill, paragraph};

/// The number of ports that a preview lists.
const PORTS_SHOWN: usize = 20;

/// A drain in progress: `3 connections are kept for up to 5 min`.
pub fn progress(drain: &Drain) -> String {
    let subject = drain.connections.map_or_else(|| "open connections".to_owned(), connections);
    let verb = if drain.connections == Some(1) { "is" } else { "are" };
    format!("{subject} {verb} kept for up to {}", span(drain.deadline_in))
}

/// What a master does for a draining node.
pub fn forwarding(forwarding: &Forwarding) -> String {
    let Forwarding { node, deadline_in, .. } = forwarding;
    format!("forwarding older connections to {node}, which drains for up to {}", span(*deadline_in))
}

/// The drains of these instances as one; `None` if none of them drains.
pub fn together(instances: &[&Instance]) -> Option<Drain> {
    instances.iter().filter_map(|it| it.drain.clone()).reduce(|all, drain| Drain {
        connections: all.connections.zip(drain.connections).map(|(all, more)| all + more),
        deadline_in: all.deadline_in.max(drain.deadline_in),
        ..all
    })
}

/// What has happened to the connections of these instances after `since`, in whole lines.
pub fn after_handover(instances: &[&Instance], since: Timestamp) -> String {
    let mut out = losses(instances, since);
    let has_ended = |it: &&Instance| it.last_drain.as_ref().is_some_and(|it| it.time >= since);
    match together(instances) {
        Some(drain) => {
            let text = progress(&drain);
            paragraph(&mut out, "", &format!("draining: {text}, through the new master"));
        }
        None if out.is_empty() && instances.iter().any(has_ended) => {
            out.push_str("there are no open connections\n");
        }
        None => {}
    }
    out
}

/// The connections of these instances that were closed after `since`: a paragraph for each reason.
pub fn losses(instances: &[&Instance], since: Timestamp) -> String {
    let outcomes = instances.iter().filter_map(|it| it.last_drain.as_ref());
    let mut out = String::new();
    let mut totals: Vec<(&str, &str, u64)> = Vec::new();
    for outcome in outcomes.filter(|it| it.time >= since && it.closed > 0) {
        let (action, reason) = match outcome.end {
            DrainEnd::Deadline => ("closed", "the deadline has passed"),
            DrainEnd::NotForwarded => ("reset", &*outcome.message),
            // The message already includes the count.
            _ => {
                paragraph(&mut out, "", &outcome.message);
                continue;
            }
        };
        match totals.iter_mut().find(|(_, known, _)| *known == reason) {
            Some((.., closed)) => *closed += outcome.closed,
            None => totals.push((action, reason, outcome.closed)),
        }
    }
    for (action, reason, closed) in totals {
        let verb = if closed == 1 { "was" } else { "were" };
        paragraph(&mut out, "", &format!("{} {verb} {action}: {reason}", connections(closed)));
    }
    out
}

/// The output of `standfast handover --dry-run`.
pub fn preview(preview: &HandoverPreview) -> String {
    let HandoverPreview { instances, open, deadline, forwarders, obstacle } = preview;
    let mut out = String::new();
    let total = connections(open.iter().map(|it| it.connections).sum());
    fill(&mut out, 0, &format!("open on {}: {total}", instances.join(", ")));
    for it in open.iter().take(PORTS_SHOWN) {
        let socket = std::net::SocketAddr::new(it.address, it.port);
        let _ = writeln!(out, "{:>8}  {} {socket}", it.connections, it.protocol);
    }
    if let Some(more @ 1..) = open.len().checked_sub(PORTS_SHOWN) {
        let _ = writeln!(out, "{:8}  and {more} more ports", "");
    }
    let verdict = match obstacle {
        Some(reason) => format!("a handover would reset open connections: {reason}"),
        None => format!(
            "a handover would keep open connections for up to {}, forwarded by {}",
            span(*deadline),
            forwarders.join(" or ")
        ),
    };
    paragraph(&mut out, "", &verdict);
    out + "dry run: nothing was changed\n"
}

fn connections(count: u64) -> String {
    format!("{count} connection{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use control::drain::{DrainOutcome, OpenConnections};

    use super::*;

    fn draining(connections: u64, deadline_in: f64) -> Instance {
        let drain = Drain { connections: Some(connections), deadline_in, ..Drain::default() };
        Instance { drain: Some(drain), ..Instance::default() }
    }

    fn ended(micros: u64, end: DrainEnd, closed: u64) -> Instance {
        let (time, message) = (Timestamp::from_micros(micros), "no group".to_owned());
        Instance {
            last_drain: Some(DrainOutcome { time, end, closed, message }),
            ..Instance::default()
        }
    }

    #[test]
    fn a_handover_reports_the_members_of_a_sync_group_together() {
        for (instances, expected) in [
            (
                [draining(1, 297.2), draining(2, 200.0)],
                "draining: 3 connections are kept for up to 5 min, through the new master\n",
            ),
            (
                [ended(10, DrainEnd::NotForwarded, 2), ended(11, DrainEnd::NotForwarded, 3)],
                "5 connections were reset: no group\n",
            ),
            (
                [ended(10, DrainEnd::Deadline, 1), ended(11, DrainEnd::Finished, 0)],
                "1 connection was closed: the deadline has passed\n",
            ),
            (
                [ended(10, DrainEnd::NotForwarded, 0), Instance::default()],
                "there are no open connections\n",
            ),
            // An earlier handover.
            ([ended(9, DrainEnd::NotForwarded, 2), Instance::default()], ""),
        ] {
            assert_eq!(after_handover(&instances.each_ref(), Timestamp::from_micros(10)), expected);
        }
    }

    #[test]
    fn a_preview_lists_the_ports_and_the_verdict() {
        let open = |address: &str, port, protocol: &str, connections| OpenConnections {
            address: address.parse().unwrap(),
            port,
            protocol: protocol.into(),
            connections,
        };
        let mut it = HandoverPreview {
            instances: vec!["A".into(), "B".into()],
            open: vec![open("198.51.100.100", 80, "tcp", 12), open("2001:db8::100", 443, "udp", 1)],
            deadline: 300.0,
            forwarders: vec!["lb2".into()],
            obstacle: None,
        };
        assert_eq!(
            preview(&it),
            "open on A, B: 13 connections\n      12  tcp 198.51.100.100:80\n       \
             1  udp [2001:db8::100]:443\n\
             a handover would keep open connections for up to 5 min, forwarded by lb2\n\
             dry run: nothing was changed\n"
        );
        it.obstacle = Some("no group".into());
        assert!(preview(&it).contains("\na handover would reset open connections: no group\n"));
    }
}
