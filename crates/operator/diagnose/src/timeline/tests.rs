//! Journals of one and two nodes, with correct, stepped and offset clocks.

use std::net::IpAddr;

use control::Severity;
use control::journal::EntryContent;

use super::*;

/// The wall clock time at which the monotonic clock is 0, in seconds.
const EPOCH: f64 = 1_795_263_000.0;

fn stamp(seconds: f64) -> Timestamp {
    Timestamp::from_micros((seconds * 1e6).round() as u64)
}

/// An event of a node whose wall clock is off by `offset` seconds.
fn event(node: &str, up: f64, offset: f64, kind: &str, message: &str) -> Entry {
    let record = Record {
        seq: 0,
        time: stamp(EPOCH + up + offset),
        severity: Severity::Info,
        subject: None,
        kind: kind.into(),
        from: None,
        to: None,
        message: message.into(),
        cause: None,
        hint: None,
    };
    Entry {
        number: 1,
        node: node.into(),
        role: "failover".into(),
        boot: format!("boot of {node}"),
        up: stamp(up),
        address: None,
        peer: None,
        repeated: 0,
        public: true,
        what: EntryContent::Event(record),
    }
}

fn change(entry: Entry, change: impl FnOnce(&mut Record)) -> Entry {
    let EntryContent::Event(mut record) = entry.what else { panic!("an event") };
    change(&mut record);
    Entry { what: EntryContent::Event(record), ..entry }
}

fn transition(node: &str, up: f64, offset: f64, from: &str, to: &str, cause: &str) -> Entry {
    let entry = event(node, up, offset, "transition", "(A) Entering a state");
    change(entry, |record| {
        record.subject = Some("A".into());
        (record.from, record.to) = (Some(from.into()), Some(to.into()));
        record.cause = Some(cause.into());
    })
}

fn of(entries: Vec<Entry>) -> Timeline {
    Timeline::of(entries, &EventFilter::default())
}

fn time(at: Timestamp) -> String {
    format!("T{}", at.secs() - EPOCH as u64)
}

fn kinds(timeline: &Timeline) -> Vec<Vec<&str>> {
    let incidents = timeline.incidents.iter();
    incidents.map(|it| it.events.iter().map(|it| it.event.kind.as_str()).collect()).collect()
}

#[test]
fn incident_starts_with_its_cause() {
    let failed = change(
        event("lb1", 100.2, 0.0, "tracker-down", "VRRP_Script(chk) failed (exited with status 1)"),
        |record| record.severity = Severity::Warning,
    );
    let entries = vec![
        event("lb1", 5.0, 0.0, "started", "Standfast started"),
        change(event("lb1", 100.1, 0.0, "priority-changed", "(A) priority 150 to 90"), |record| {
            record.subject = Some("A".into());
        }),
        failed,
        event("lb1", 101.0, 0.0, "higher-priority", "a detail"),
        transition("lb1", 101.0, 0.0, "MASTER", "BACKUP", "198.51.100.12 advertises priority 100"),
        event("lb1", 300.0, 0.0, "stopping", "told to stop"),
    ];
    let timeline = of(entries);
    let wanted: [&[&str]; 3] =
        [&["started"], &["tracker-down", "priority-changed", "transition"], &["stopping"]];
    assert_eq!(kinds(&timeline), wanted);
    assert_eq!(
        timeline.text(&time),
        "T5.000   Standfast started\n\
         T100.200 ! VRRP_Script(chk) failed (exited with status 1)\n    \
         -0.10 s  A priority 150 to 90\n    \
         +0.80 s  A MASTER → BACKUP because 198.51.100.12 advertises priority 100\n\
         T300.000   told to stop\n"
    );
}

#[test]
fn master_watched_event_is_not_a_cause() {
    let timeline = of(vec![
        transition("lb2", 50.0, 0.0, "MASTER", "BACKUP", "198.51.100.11 advertises priority 150"),
        event("lb2", 50.2, 0.0, "master-watched", "the master is watched by BFD"),
    ]);
    assert_eq!(kinds(&timeline), [["transition", "master-watched"]]);
}

#[test]
fn filters_select_incidents() {
    let entries = || {
        vec![
            event("lb1", 5.0, 0.0, "started", "x"),
            transition("lb1", 50.0, 0.0, "BACKUP", "MASTER", "x"),
            event("lb1", 90.0, 0.0, "peer-seen", "x"),
            event("lb1", 95.0, 0.0, "stopping", "x"),
        ]
    };
    let count = |choice: EventFilter| Timeline::of(entries(), &choice).incidents.len();
    assert_eq!(count(EventFilter::default()), 3);
    assert_eq!(
        count(EventFilter { since: Some(stamp(EPOCH + 50.0)), ..EventFilter::default() }),
        2
    );
    assert_eq!(
        count(EventFilter { until: Some(stamp(EPOCH + 49.0)), ..EventFilter::default() }),
        1
    );
    assert_eq!(count(EventFilter { name: Some("A".into()), ..EventFilter::default() }), 1);
    assert_eq!(count(EventFilter { name: Some("B".into()), ..EventFilter::default() }), 0);
    let all = Timeline::of(entries(), &EventFilter { details: true, ..EventFilter::default() });
    assert_eq!(kinds(&all), [vec!["started"], vec!["transition"], vec!["stopping", "peer-seen"]]);
}

#[test]
fn clock_step_does_not_reorder_events() {
    // The clock is an hour behind at first, and is then corrected.
    let entries = vec![
        event("lb1", 10.0, -3600.0, "started", "first"),
        event("lb1", 20.0, -3600.0, "order", "second"),
        event("lb1", 40.0, 0.0, "order", "third"),
    ];
    let timeline = of(entries);
    let times = timeline.incidents.iter().flat_map(|it| &it.events);
    let times: Vec<_> = times.map(|it| (time(it.at), it.event.message.as_str())).collect();
    let [first, second, set, third] = times.as_slice() else { panic!("{times:?}") };
    assert_eq!((first.0.as_str(), second.0.as_str()), ("T10", "T20"));
    assert_eq!(set.1, "the clock was set forward by 60 min");
    assert_eq!(third, &("T40".to_owned(), "third"));
}

fn at(address: &str) -> Option<IpAddr> {
    Some(address.parse().unwrap())
}

/// lb1 hands over to lb2, whose clock is off by `offset` seconds.
fn handover(offset: f64) -> Vec<Entry> {
    let (one, two) = (at("198.51.100.11"), at("198.51.100.12"));
    let received = |mut entry: Entry, peer| {
        entry.peer = peer;
        entry
    };
    let sent = |mut entry: Entry, address| {
        entry.address = address;
        entry
    };
    vec![
        event("lb1", 1000.0, 0.0, "order", "handover of A ordered"),
        sent(event("lb1", 1000.001, 0.0, "yielding", "sent 0 priority"), one),
        received(event("lb1", 1000.602, 0.0, "yielded", "taken over"), two),
        received(event("lb2", 7.0, 993.002 + offset, "master-resigned", "resigned"), one),
        sent(transition("lb2", 7.6, 993.001 + offset, "BACKUP", "MASTER", "it resigned"), two),
    ]
}

#[test]
fn adverts_show_how_clocks_differ() {
    for offset in [0.0, 125.0, -7200.0] {
        let timeline = of(handover(offset));
        assert_eq!(timeline.nodes, ["lb1", "lb2"]);
        let [clock] = timeline.clocks.as_slice() else { panic!("{:?}", timeline.clocks) };
        assert!((clock.ahead - offset).abs() < 0.01, "{clock:?}");
        assert_eq!((clock.node.as_str(), clock.adverts), ("lb2", 2));
        assert_eq!(timeline.incidents.len(), 1, "{}", timeline.text(&time));
        let text = timeline.text(&time);
        assert!(text.contains("lb1: handover of A ordered\n"), "{text}");
        assert!(text.contains("+0.60 s  lb2: A BACKUP → MASTER"), "{text}");
        assert_eq!(text.contains("measured from 2 adverts"), offset != 0.0, "{text}");
    }
}

#[test]
fn single_late_advert_is_not_a_clock_offset() {
    // The link was broken for half an hour while both were MASTER.
    let mut sent = transition("lb1", 100.0, 0.0, "BACKUP", "MASTER", "x");
    sent.address = at("198.51.100.11");
    let mut received = event("lb2", 1900.0, 0.0, "higher-priority", "x");
    received.peer = at("198.51.100.11");
    assert_eq!(of(vec![sent, received]).clocks, []);
}

#[test]
fn names_that_differ_by_a_number_are_not_merged() {
    let fault = |node: &str, up: f64, name: &str| {
        let entry = transition(node, up, 0.0, "BACKUP", "FAULT", "script chk is down");
        change(entry, |record| record.subject = Some(name.into()))
    };
    let all = vec![fault("lb1", 1.0, "VI_1"), fault("lb1", 1.1, "VI_2"), fault("lb2", 1.2, "VI_1")];
    let text = of(all).text(&time);
    for line in ["lb1: VI_1 BACKUP", "lb1: VI_2 BACKUP", "lb2: VI_1 BACKUP"] {
        assert!(text.contains(line), "{text}");
    }
}

#[test]
fn nodes_with_the_same_router_id_get_distinct_names() {
    let mut all = vec![transition("LVS", 1.0, 0.0, "MASTER", "FAULT", "x")];
    let mut other = vec![transition("LVS", 1.1, 0.0, "BACKUP", "MASTER", "y")];
    control::journal::disambiguate_nodes(&all, &mut other, "2");
    all.extend(other);
    assert!(of(all).text(&time).contains("LVS (2): A BACKUP"));
}

#[test]
fn counting_repeats_keeps_the_final_state_last() {
    let up = |at| transition("a", at, 0.0, "BACKUP", "MASTER", "of a timeout");
    let down = |at| transition("a", at, 0.0, "MASTER", "BACKUP", "of an advert");
    let events = of(vec![up(100.0), down(100.2), up(100.4), down(100.6), up(100.8)]);
    let text = events.text(&time);
    let last = text.lines().rfind(|line| line.contains('→')).unwrap();
    assert_eq!(last, "    +0.80 s  A BACKUP → MASTER because of a timeout", "{text}");
    assert_eq!(text.matches("2 times within").count(), 2, "{text}");
}
