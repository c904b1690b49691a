//! Sync groups: their members change state together.

use vrrp::State::{Backup, Fault, Init, Master};
use vrrp::{Config, Family, GroupConfig, Input, RouterConfig, TrackerState, Version};

use crate::scenarios::{V, fifo, lines, pair, settled, states, tracker, until};
use crate::support::lan::Lan;
use crate::support::{ms, router_at, script};

#[test]
fn group_of_owners_is_never_notified_as_backup() {
    let mut lan = group(255, 100);
    lan.boot(0);
    lan.run(ms(1000));
    let mut notified = fifo(&mut lan, 0);
    assert_eq!(notified.pop().as_deref(), Some("GROUP G MASTER 0"));
    notified.sort();
    assert_eq!(notified, ["INSTANCE A MASTER 255", "INSTANCE B MASTER 255"]);
}

/// Two nodes with routers A (segment 0) and B (segment 1) in a group G.
fn group(a: u8, b: u8) -> Lan {
    group_of([[a, a], [b, b]])
}

/// Like [`group`], with separate priorities for each node's A and B.
fn group_of(priorities: [[u8; 2]; 2]) -> Lan {
    group_with(priorities, |_| {})
}

/// Like [`group_of`], with a change to the routers of both nodes.
fn group_with(priorities: [[u8; 2]; 2], change: impl Fn(&mut RouterConfig)) -> Lan {
    let changed = |mut router| {
        change(&mut router);
        router
    };
    let config = |node: usize, [a, b]: [u8; 2]| Config {
        routers: vec![
            changed(router_at("A", node, 0, 51, Version::V2, Family::V4, a)),
            changed(router_at("B", node, 1, 52, Version::V2, Family::V4, b)),
        ],
        groups: vec![GroupConfig {
            name: "G".into(),
            members: vec!["A".into(), "B".into()],
            ..GroupConfig::default()
        }],
        ..Config::default()
    };
    Lan::new(vec![config(0, priorities[0]), config(1, priorities[1])], 2, 1)
}

/// The skew time grows with the interval only in version 3. A group often mixes v3 for IPv6 with v2 for IPv4.
#[test]
fn a_group_waits_for_a_successor_as_long_as_its_slowest_member() {
    for is_stop in [false, true] {
        let mut lan = group_with([[150, 150], [100, 100]], |router| {
            router.advert_interval = ms(2000);
            router.fast_takeover = false;
            if router.name == "B" {
                router.version = Version::V3;
            }
        });
        lan = settled(lan);
        lan.no_gap = vec!["A".into(), "B".into()];
        let router = lan.id(0, "A");
        lan.input(0, if is_stop { Input::Stop } else { Input::Handover { router } });
        until(&mut lan, |lan| lan.holders("A") == [1] && lan.holders("B") == [1]);
    }
}

#[test]
fn group_members_change_state_together() {
    let mut lan = settled(group(150, 100));
    assert_eq!((lan.state(0, "A"), lan.state(0, "B")), (Master, Master));
    assert_eq!(
        fifo(&mut lan, 0),
        [
            "GROUP G BACKUP 0",
            "INSTANCE A BACKUP 150",
            "INSTANCE B BACKUP 150",
            // B was the last member to become ready.
            "INSTANCE B MASTER 150",
            "INSTANCE A MASTER 150",
            "GROUP G MASTER 0",
        ]
    );
    let text = lines(&mut lan, 0);
    assert!(text.contains(&"VRRP_Group(G) Syncing instances to MASTER state".into()), "{text:?}");
    // One segment is cut: node 1 receives adverts for B, but not for A.
    lan.faults[0].partition = vec![0, 1];
    lan.run(ms(20_000));
    assert_eq!((lan.state(1, "A"), lan.state(1, "B")), (Backup, Backup), "B holds A back");
    lan.no_gap = vec!["A".into(), "B".into()];
    lan.faults[0].partition = vec![0, 0];
    lan.input(0, Input::Stop);
    until(&mut lan, |lan| lan.nodes[0].stopped);
    assert_eq!((lan.state(1, "A"), lan.state(1, "B")), (Master, Master));
    let mut notified = fifo(&mut lan, 0);
    assert_eq!(notified.last().unwrap(), "GROUP G STOP 0");
    // Each member stops as soon as its successor advertises.
    notified.sort();
    assert_eq!(notified[1..], ["INSTANCE A STOP 150", "INSTANCE B STOP 150"]);
}

#[test]
fn blocked_member_shows_current_priority_of_master() {
    let shown = |lan: &Lan| {
        let view = lan.nodes[1].engine.as_ref().unwrap().router(lan.id(1, "A")).unwrap();
        (view.state, view.wanted, view.master.and_then(|master| master.priority))
    };
    let mut lan = settled(group(150, 100));
    let mut config = lan.nodes[0].config.clone();
    config.routers[0].priority = 90.try_into().unwrap();
    lan.input(0, Input::Reload(Box::new(config)));
    lan.run(ms(10_000));
    assert_eq!(shown(&lan), (Backup, Master, Some(90)));
    // Now it has never followed that master.
    lan.kill(1);
    lan.boot(1);
    lan.run(ms(10_000));
    assert_eq!(shown(&lan), (Backup, Master, Some(90)));
}

#[test]
fn exactly_one_group_yields_after_partition() {
    // Equal priorities: node 0 has the lower address on one segment, node 1 on the other. Or A is
    // better on node 0, and B on node 1.
    for priorities in [[[100, 100], [100, 100]], [[150, 100], [100, 150]]] {
        for phase in 0..25 {
            let mut lan = settled(group_of(priorities));
            for faults in &mut lan.faults {
                faults.partition = vec![0, 1];
            }
            lan.run(ms(10_000 + 40 * phase));
            assert_eq!((lan.holders("A"), lan.holders("B")), (vec![0, 1], vec![0, 1]));
            lan.no_gap = vec!["A".into(), "B".into()];
            for faults in &mut lan.faults {
                faults.partition = vec![0, 0];
            }
            until(&mut lan, |lan| lan.holders("A").len() + lan.holders("B").len() == 2);
            let (a, b) = (lan.holders("A"), lan.holders("B"));
            assert!(a == b && a.len() == 1, "{priorities:?} {phase}: {a:?} {b:?}");
            lan.run(ms(10_000));
            assert_eq!((lan.broken.clone(), lan.holders("A")), (None, a), "{phase}");
        }
    }
}

#[test]
fn group_decides_on_working_segments() {
    let mut lan = settled(group(100, 100));
    for faults in &mut lan.faults {
        faults.partition = vec![0, 1];
    }
    lan.run(ms(10_000));
    // Only the adverts of B arrive, and its turn would be the second.
    lan.faults[1].partition = vec![0, 0];
    let waited = until(&mut lan, |lan| lan.holders("B").len() == 1);
    assert!(waited < 1500.0, "{waited}");
    lan.run(ms(10_000));
    assert_eq!((lan.holders("A"), lan.holders("B")), (vec![0], vec![0]));
}

/// The backup does not know of the drop, and probes with its own priority. Its other member is not ready to take over.
#[test]
fn probe_does_not_preempt_group_whose_priority_just_dropped() {
    for (segment, is_dropped) in [(0, true), (0, false), (1, true)] {
        for phase in 0..20 {
            let mut lan = group(150, 100);
            for router in &mut lan.nodes[0].config.routers {
                router.tracks = vec![script(1, Some(-60))];
            }
            lan.bfd.responds = true;
            let mut lan = settled(lan);
            lan.no_gap = vec!["A".into(), "B".into()];
            tracker(&mut lan, 0, 1, TrackerState::Down);
            lan.run(ms(50 * phase));
            (lan.faults[segment].drop_out[0], lan.faults[segment].no_bfd) = (is_dropped, true);
            lan.run(ms(10_000));
            assert_eq!(lan.broken, None, "{segment} {is_dropped} {phase}");
            assert_eq!((lan.holders("A"), lan.holders("B")), (vec![1], vec![1]));
        }
    }
}

#[test]
fn a_group_whose_priority_has_just_fallen_yields_to_a_master() {
    let mut lan = group(150, 100);
    lan.nodes[0].config.routers[0].tracks = vec![script(1, Some(-60))];
    let mut lan = settled(lan);
    lan.faults.iter_mut().for_each(|faults| faults.partition = vec![0, 1]);
    lan.run(ms(10_000));
    lan.no_gap = vec!["A".into(), "B".into()];
    tracker(&mut lan, 0, 1, TrackerState::Down);
    // B is still the better one on node 0, and A decides first.
    lan.faults.iter_mut().for_each(|faults| faults.partition = vec![0, 0]);
    let waited = until(&mut lan, |lan| lan.holders("A") == [1] && lan.holders("B") == [1]);
    assert!(waited < 1200.0, "{waited}");
}

#[test]
fn remaining_master_announces_last() {
    for phase in 0..10 {
        let mut lan = settled(pair(150, 100));
        lan.faults[0].partition = vec![0, 1];
        lan.run(ms(10_000 + 100 * phase));
        assert_eq!(states(&lan), [Master, Master]);
        lan.nodes[0].announced.clear();
        lan.faults[0].partition = vec![0, 0];
        until(&mut lan, |lan| lan.state(1, V) == Backup);
        let gone = lan.now;
        lan.run(ms(1000));
        // The other node may answer ARP for the addresses for another 50 ms.
        let announcement = lan.nodes[0].announced.iter().find(|(at, ..)| *at > gone + ms(60));
        assert!(
            announcement.is_some(),
            "in phase {phase} clients keep what they learned from node 1"
        );
    }
}

#[test]
fn a_fault_of_one_member_is_a_fault_of_all() {
    let mut lan = group(150, 100);
    lan.nodes[0].config.routers[1].tracks = vec![script(7, None)];
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(500));
    assert_eq!((lan.state(0, "A"), lan.state(0, "B")), (Init, Init), "A waits with B");
    tracker(&mut lan, 0, 7, TrackerState::Up);
    lan.run(ms(10_000));
    assert_eq!((lan.state(0, "A"), lan.state(0, "B")), (Master, Master));
    fifo(&mut lan, 0);
    tracker(&mut lan, 0, 7, TrackerState::Down);
    assert_eq!((lan.state(0, "A"), lan.state(0, "B")), (Fault, Fault));
    assert_eq!(
        fifo(&mut lan, 0),
        ["INSTANCE B FAULT 150", "INSTANCE A FAULT 150", "GROUP G FAULT 0"]
    );
    let waited = until(&mut lan, |lan| lan.holders("A") == [1] && lan.holders("B") == [1]);
    assert!(waited < 611.0, "both resigned: {waited}");
    tracker(&mut lan, 0, 7, TrackerState::Up);
    lan.run(ms(5000));
    assert_eq!((lan.state(0, "A"), lan.state(0, "B")), (Master, Master));
    assert_eq!((lan.state(1, "A"), lan.state(1, "B")), (Backup, Backup));
}

/// Node 1 is the master of C, which is in no group there. It has the higher address.
#[test]
fn a_member_that_a_reload_adds_does_not_split_its_group() {
    for preempt in [false, true] {
        for (theirs, winner) in [(100, 0), (150, 1), (200, 1)] {
            let added = |node: usize, priority: u8| {
                let mut router = router_at("C", node, 0, 53, Version::V2, Family::V4, priority);
                router.preempt = preempt;
                router
            };
            let mut lan = group_with([[150, 150], [100, 100]], |router| router.preempt = preempt);
            lan.nodes[1].config.routers.push(added(1, theirs));
            let mut lan = settled(lan);
            assert_eq!((lan.holders("A"), lan.holders("C")), (vec![0], vec![1]));
            if winner == 0 {
                lan.no_gap = vec!["A".into(), "B".into(), "C".into()];
            }
            let mut config = lan.nodes[0].config.clone();
            config.routers.push(added(0, 150));
            config.groups[0].members.push("C".into());
            lan.input(0, Input::Reload(Box::new(config)));
            lan.run(ms(10_000));
            assert_eq!(lan.broken, None, "{preempt} {theirs}");
            for name in ["A", "B", "C"] {
                assert_eq!(lan.holders(name), [winner], "{name} {preempt} {theirs}");
            }
        }
    }
}

#[test]
fn a_handover_right_after_a_reload_that_adds_a_member_leaves_no_gap() {
    for has_successor in [true, false] {
        let mut lan = settled(group(150, 100));
        lan.no_gap = vec!["A".into(), "B".into()];
        for (node, priority) in [(0, 150), (1, 100)] {
            let mut config = lan.nodes[node].config.clone();
            config.routers.push(router_at("C", node, 0, 53, Version::V2, Family::V4, priority));
            config.groups[0].members.push("C".into());
            lan.input(node, Input::Reload(Box::new(config)));
        }
        if !has_successor {
            lan.input(1, Input::Stop);
        }
        lan.run(ms(500));
        let router = lan.id(0, "A");
        lan.input(0, Input::Handover { router });
        lan.run(ms(10_000));
        assert_eq!(lan.broken, None, "{has_successor}");
        for name in ["A", "B", "C"] {
            assert_eq!(lan.holders(name), [usize::from(has_successor)], "{name}");
        }
    }
}

#[test]
fn member_added_during_handover_does_not_count_as_taken_over() {
    let mut lan = settled(group(150, 100));
    lan.no_gap = vec!["A".into(), "B".into()];
    lan.input(1, Input::Stop);
    let router = lan.id(0, "A");
    lan.input(0, Input::Handover { router });
    lan.run(ms(400));
    let mut config = lan.nodes[0].config.clone();
    config.routers.push(router_at("C", 0, 0, 53, Version::V2, Family::V4, 150));
    config.groups[0].members.push("C".into());
    lan.input(0, Input::Reload(Box::new(config)));
    lan.run(ms(10_000));
    assert_eq!(lan.broken, None);
    for name in ["A", "B", "C"] {
        assert_eq!(lan.holders(name), [0], "{name}");
    }
}

#[test]
fn a_member_that_a_reload_has_just_added_resigns_with_its_group() {
    for is_stop in [true, false] {
        let mut lan = group(150, 100);
        lan.nodes[0].config.routers[0].tracks = vec![script(7, None)];
        lan.boot(0);
        lan.boot(1);
        tracker(&mut lan, 0, 7, TrackerState::Up);
        lan.run(ms(10_000));
        for (node, priority) in [(0, 150), (1, 100)] {
            let mut config = lan.nodes[node].config.clone();
            config.routers.push(router_at("C", node, 0, 53, Version::V2, Family::V4, priority));
            config.groups[0].members.push("C".into());
            lan.input(node, Input::Reload(Box::new(config)));
        }
        lan.run(ms(500));
        assert_eq!((lan.state(0, "A"), lan.state(0, "C")), (Master, Backup));
        if is_stop {
            lan.no_gap = vec!["A".into(), "B".into()];
            lan.input(0, Input::Stop);
        } else {
            tracker(&mut lan, 0, 7, TrackerState::Down);
        }
        let waited = until(&mut lan, |lan| ["A", "B", "C"].iter().all(|it| lan.holders(it) == [1]));
        assert!(waited < 700.0, "{is_stop}: {waited}");
        assert!(!fifo(&mut lan, 0).contains(&"INSTANCE C MASTER 150".into()));
    }
}

#[test]
fn group_resumed_while_member_joins_is_not_notified_again() {
    let mut lan = settled(group(150, 100));
    let mut config = lan.nodes[0].config.clone();
    config.routers.push(router_at("C", 0, 0, 53, Version::V2, Family::V4, 150));
    config.groups[0].members.push("C".into());
    lan.input(1, Input::Stop);
    lan.input(0, Input::Reload(Box::new(config)));
    lan.run(ms(500));
    lan.nodes[0].notified.clear();
    lan.crash_and_resume(0);
    lan.run(ms(10_000));
    assert_eq!(lan.broken, None);
    assert_eq!(fifo(&mut lan, 0), ["INSTANCE C MASTER 150"]);
}
