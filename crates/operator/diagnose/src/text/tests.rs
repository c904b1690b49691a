//! The text of `standfast status` and `standfast explain`.

use control::record::Severity;
use control::snapshot::{DroppingRule, MasterReason, Priority, Rejected, SecondMaster};

use super::*;

fn snapshot() -> Snapshot {
    let history = vec![Record {
        seq: 1,
        time: Timestamp::from_micros(100_000_000),
        severity: Severity::Info,
        subject: Some("VI_1".into()),
        kind: "transition".into(),
        from: Some("BACKUP".into()),
        to: Some("MASTER".into()),
        message: "(VI_1) Entering MASTER STATE".into(),
        cause: Some("no advert was heard for 3.41 s".into()),
        hint: None,
    }];
    let instance = Instance {
        name: "VI_1".into(),
        interface: Some("eth0".into()),
        vrid: 51,
        version: 2,
        ip_version: 4,
        state: State::Master,
        since: Timestamp::from_micros(100_000_000),
        cause: "no advert was heard for 3.41 s".into(),
        priority: Priority {
            base: 100,
            effective: 105,
            total: 105,
            terms: vec![Term {
                kind: "script".into(),
                name: "chk".into(),
                state: "up".into(),
                weight: Some(5),
                reverse: false,
                adds: 5,
            }],
        },
        addresses: vec![Item {
            text: "198.51.100.100/24 dev eth0 scope global".into(),
            set: true,
            repaired: 2,
            ..Item::default()
        }],
        history,
        ..Instance::default()
    };
    Snapshot {
        time: Timestamp::from_micros(165_000_000),
        instances: vec![instance],
        ..Snapshot::default()
    }
}

#[test]
fn explain_shows_state_cause_and_priority() {
    let text = explain(&snapshot(), "VI_1", &|t| format!("t{}", t.secs())).unwrap();
    assert!(text.starts_with("VI_1 is MASTER since t100 (1 min 5 s)\n"), "{text}");
    assert!(text.contains("  because      no advert was heard for 3.41 s\n"), "{text}");
    assert!(text.contains("  priority     105 = 100 configured + 5 (script chk)\n"), "{text}");
    assert!(text.contains("BACKUP -> MASTER: no advert was heard"), "{text}");
    assert!(text.lines().all(|l| l.chars().count() <= 80), "{text}");
    assert!(explain(&snapshot(), "VI_2", &|_| String::new()).is_none());
}

#[test]
fn failing_script_is_shown_with_its_reason() {
    let mut snapshot = snapshot();
    snapshot.instances[0].priority.terms[0].state = "down".into();
    snapshot.trackers.push(Tracker {
        kind: "script".into(),
        name: "chk".into(),
        state: "down".into(),
        detail: "exited with status 1 as user nobody: Operation not permitted".into(),
        since: Timestamp::from_micros(9_000_000),
        ..Tracker::default()
    });
    let time = |t: Timestamp| format!("t{}", t.secs());
    let line = "! script chk failing since t9: exited with status 1 as user nobody: Operation not";
    assert!(status(&snapshot, &time).contains(line));
    let text = explain(&snapshot, "VI_1", &time).unwrap();
    assert!(text.contains("down since t9: exited with status 1 as user nobody:"), "{text}");
}

#[test]
fn status_shows_every_tracker_that_lowers_the_priority() {
    for (kind, name) in [("process", "nginx"), ("interface", "eth1"), ("proxy", "backend shop")] {
        let mut snapshot = snapshot();
        let term = &mut snapshot.instances[0].priority.terms[0];
        (term.kind, term.name, term.state) = (kind.into(), name.into(), "down".into());
        snapshot.trackers.push(Tracker {
            kind: kind.into(),
            name: name.into(),
            state: "down".into(),
            detail: "why".into(),
            ..Tracker::default()
        });
        let text = status(&snapshot, &|_| "then".into());
        assert!(text.contains(&format!("! {kind} {name} failing since then: why\n")), "{text}");
    }
}

#[test]
fn silent_peer_is_reported_only_if_it_has_failed() {
    let mut snapshot = snapshot();
    let instance = &mut snapshot.instances[0];
    instance.master_down = 3.6;
    let address = "198.51.100.12".parse().unwrap();
    instance.peers = vec![Peer {
        address,
        priority: Some(150),
        interval: None,
        heard_ago: Some(60.0),
        configured: false,
    }];
    let warns = |snapshot: &Snapshot| {
        status(snapshot, &|_| String::new())
            .contains("198.51.100.12 (priority 150) has stopped sending adverts")
    };
    // Its adverts ended, and so this node took over.
    instance.counters.master_reason = MasterReason::MasterNoResponse;
    assert!(warns(&snapshot));
    // It sends adverts, and another line reports why they are rejected.
    let rejected = Rejected {
        address,
        reason: "received an invalid passwd".into(),
        hint: None,
        lasting: 60.0,
        heard_ago: 0.5,
    };
    snapshot.instances[0].rejected = vec![rejected];
    assert!(!warns(&snapshot));
    snapshot.instances[0].rejected = Vec::new();
    // The local firewall drops its adverts.
    snapshot.instances[0].barriers = vec![DroppingRule::default()];
    assert!(!warns(&snapshot));
    snapshot.instances[0].barriers = Vec::new();
    // It has returned, and accepts this node as the master.
    snapshot.instances[0].watched_by = vec![address];
    assert!(!warns(&snapshot));
    // This node had the higher priority then; now its servers are down.
    snapshot.instances[0].watched_by = Vec::new();
    snapshot.instances[0].counters.master_reason = MasterReason::Preempted;
    assert!(!warns(&snapshot));
}

#[test]
fn preemption_blocked_by_a_sync_group_is_reported() {
    let mut snapshot = snapshot();
    let instance = &mut snapshot.instances[0];
    (instance.state, instance.group) = (State::Backup, Some("G".into()));
    instance.master = Some(Peer {
        address: "198.51.100.12".parse().unwrap(),
        priority: Some(90),
        interval: None,
        heard_ago: Some(0.5),
        configured: false,
    });
    for (wanted, is_reported) in [(State::Backup, false), (State::Master, true)] {
        snapshot.instances[0].wanted = wanted;
        let text = status(&snapshot, &|_| String::new());
        assert_eq!(
            text.contains("! VI_1: the sync group G prevents it from preempting"),
            is_reported,
            "{text}"
        );
    }
}

#[test]
fn two_masters_come_first_with_the_cause() {
    let mut snapshot = snapshot();
    assert!(!snapshot.is_split());
    let address = "198.51.100.12".parse().unwrap();
    let hint = "it should yield to us".to_owned();
    snapshot.instances[0].second_master =
        Some(SecondMaster { address, priority: 90, lasting: 12.0, hint });
    assert!(snapshot.is_split());
    let text = status(&snapshot, &|_| String::new());
    let second = text.lines().skip(1).take(2).collect::<String>();
    assert_eq!(
        second,
        "! VI_1: two nodes are MASTER, for 12 s: 198.51.100.12 (priority 90) is MASTER  too"
    );
    assert!(text.contains("  it should yield to us\n"), "{text}");
    assert!(text.contains("  this node, 198.51.100.12\n"), "{text}");

    snapshot.instances[0].second_master = None;
    snapshot.instances[0].rejected = vec![Rejected {
        address,
        reason: "received an invalid passwd".into(),
        hint: Some("auth_pass must be the same".into()),
        lasting: 60.0,
        heard_ago: 0.5,
    }];
    assert!(snapshot.is_split());
    for text in [
        status(&snapshot, &|_| String::new()),
        explain(&snapshot, "VI_1", &|_| String::new()).unwrap(),
    ] {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            text.contains("two nodes are MASTER, for 1 min 0 s: the adverts of 198.51.100.12"),
            "{text}"
        );
        assert!(text.contains("received an invalid passwd"), "{text}");
        assert!(text.contains("auth_pass must be the same"), "{text}");
        assert!(!text.contains("no adverts from other routers"), "{text}");
    }
}

#[test]
fn status_has_one_row_per_instance() {
    let text = status(&snapshot(), &|t| format!("t{}", t.secs()));
    assert!(
        text.contains("VI_1      eth0         51  MASTER   105      1m05s  this node\n"),
        "{text}"
    );
}

#[test]
fn old_advert_is_ignored_for_equal_priorities() {
    let is_reported = |heard_ago: f64, loaded_ago: u64| {
        let mut snapshot = snapshot();
        snapshot.time = Timestamp::from_micros(10_000_000_000);
        snapshot.node.config_time = Timestamp::from_micros((10_000 - loaded_ago) * 1_000_000);
        let instance = &mut snapshot.instances[0];
        instance.priority.effective = instance.priority.base;
        instance.peers.push(control::snapshot::Peer {
            address: [198, 51, 100, 12].into(),
            priority: Some(100),
            interval: Some(1.0),
            heard_ago: Some(heard_ago),
            configured: false,
        });
        status(&snapshot, &|_| String::new()).contains("has the same priority 100")
    };
    assert!(is_reported(30.0, 5000));
    assert!(!is_reported(3600.0, 5000), "the silent BACKUP may have been fixed since");
    assert!(!is_reported(30.0, 10), "the local priority has changed since");
}
