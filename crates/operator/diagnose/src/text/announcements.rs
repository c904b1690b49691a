//! The text of `standfast status` and `standfast explain` for anycast addresses.

use std::fmt::Write as _;

use control::snapshot::{Announcement, AnnouncementState, Item, Tracker};
use control::{Snapshot, Timestamp};

use super::{history, long_duration, rows, short_duration, times, wrap};

/// One line per `announce_instance`, then what needs attention.
pub(super) fn status(out: &mut String, snapshot: &Snapshot) {
    let all = &snapshot.announcements;
    if all.is_empty() {
        return;
    }
    let width = all.iter().map(|it| it.name.chars().count()).max().unwrap_or(0).max(14);
    let _ = writeln!(out, "{:width$}  {:9}  {:>9}  ADDRESSES", "ANNOUNCEMENT", "STATE", "SINCE");
    for it in all {
        let addresses: Vec<&str> = it.addresses.iter().map(Item::address).collect();
        let _ = writeln!(
            out,
            "{:width$}  {:9}  {:>9}  {}",
            it.name,
            it.state.as_str(),
            short_duration(it.since.until(snapshot.time)),
            addresses.join(", "),
        );
    }
    for it in all {
        for text in attention(it) {
            let _ = writeln!(out, "! {}: {text}", it.name);
        }
    }
}

/// The problems of an announcement, one sentence each.
fn attention(of: &Announcement) -> Vec<String> {
    let mut out = Vec::new();
    if let Some(reason) = &of.unheard {
        out.push(format!("not announced to any router: {reason}"));
    }
    if of.withdrawn_by_operator {
        out.push(format!("withdrawn; `standfast handover {} --undo` announces it again", of.name));
    }
    if of.state == AnnouncementState::Withdrawn {
        out.extend(of.faults.iter().cloned());
        out.extend(of.waiting_for.iter().map(|what| format!("waiting for {what}")));
    }
    for item in &of.addresses {
        if of.state == AnnouncementState::Announced && !item.set {
            out.push(format!("{} could not be set", item.text));
        } else if item.repaired > 0 {
            let times = times(item.repaired);
            out.push(format!("{} was removed by another program and restored, {times}", item.text));
        }
    }
    out
}

/// Explains a state. `None` if there is no such `announce_instance`.
pub(super) fn explain(
    snapshot: &Snapshot,
    name: &str,
    local_time: &dyn Fn(Timestamp) -> String,
) -> Option<String> {
    let it = snapshot.announcements.iter().find(|it| it.name == name)?;
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{} is {} since {} ({})",
        it.name,
        it.state.as_str(),
        local_time(it.since),
        long_duration(it.since.until(snapshot.time)),
    );
    let mut row = |label: &str, text: &str| wrap(&mut out, label, text);
    row(
        "means",
        match it.state {
            AnnouncementState::Announced => {
                "routers send clients to this node and to the others that announce it"
            }
            AnnouncementState::Draining => {
                "the route is withdrawn; traffic that still arrives is served"
            }
            AnnouncementState::Withdrawn => "routers send no clients to this node",
        },
    );
    if !it.cause.is_empty() {
        row("because", &it.cause);
    }
    for fault in &it.faults {
        row("fault", fault);
        let down = |tracker: &&Tracker| {
            tracker.state == "down"
                && fault.starts_with(&format!("{} {} ", tracker.kind, tracker.name))
        };
        if let Some(tracker) = snapshot.trackers.iter().find(down) {
            row(
                "",
                &format!("down since {}: {}", local_time(tracker.since), tracker.explanation()),
            );
        }
    }
    for waiting in &it.waiting_for {
        row("waiting for", waiting);
    }
    if it.withdrawn_by_operator {
        row("withdrawn", &format!("until `standfast handover {} --undo`", it.name));
    }
    if let Some(reason) = &it.unheard {
        row("attention", &format!("not announced to any router: {reason}"));
    }
    let state =
        |item: &Item| format!("{} ({})", item.text, if item.set { "set" } else { "not set" });
    rows(&mut out, "addresses", it.addresses.iter().map(state));
    history(&mut out, it.history.iter(), local_time, |record| match (&record.from, &record.to) {
        (Some(from), Some(to)) => format!("{from} -> {to}"),
        _ => record.message.clone(),
    });
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unadvertised_announcement_is_reported() {
        let web = Announcement {
            name: "web".into(),
            state: AnnouncementState::Announced,
            since: Timestamp::from_micros(1_000_000),
            unheard: Some("bgpd does not run".into()),
            addresses: vec![Item {
                text: "198.51.100.80/32 dev sf-announced scope global".into(),
                set: true,
                ..Item::default()
            }],
            ..Announcement::default()
        };
        let time = Timestamp::from_micros(8_000_000);
        let mut snapshot = Snapshot { time, announcements: vec![web], ..Snapshot::default() };
        let text = crate::text::status(&snapshot, &|_| String::new());
        assert!(text.contains("web             ANNOUNCED         7s  198.51.100.80\n"), "{text}");
        assert!(text.contains("! web: not announced to any router: bgpd does not run\n"), "{text}");
        assert!(!text.contains("no vrrp_instance"), "{text}");

        let tracker = Tracker {
            kind: "script".into(),
            name: "chk".into(),
            state: "down".into(),
            detail: "exited with status 1".into(),
            ..Tracker::default()
        };
        snapshot.trackers.push(tracker);
        snapshot.announcements[0].state = AnnouncementState::Withdrawn;
        snapshot.announcements[0].faults = vec!["script chk is down".into()];
        let text = crate::text::explain(&snapshot, "web", &|_| "t9".into()).unwrap();
        assert!(text.starts_with("web is WITHDRAWN since t9 (7.00 s)\n"), "{text}");
        assert!(text.contains("down since t9: exited with status 1"), "{text}");
    }
}
