//! Fast takeover: masters that are monitored with BFD, and the limits on what a BFD loss may cause.

use std::time::Duration;

use vrrp::State::{Backup, Master};
use vrrp::{
    Cause, Config, EventKind, Family, GroupConfig, Input, RouterConfig, TrackerState, Version,
};

use crate::scenarios::{V, cause, lan, states, until};
use crate::support::lan::Lan;
use crate::support::{ms, router, router_at, script, unicast};

/// Boots all nodes with BFD, and runs until the backups monitor the master.
pub(crate) fn watched(mut lan: Lan) -> Lan {
    lan.bfd.responds = true;
    for node in 0..lan.nodes.len() {
        lan.boot(node);
    }
    lan.run(ms(10_000));
    assert_eq!(lan.broken, None);
    let watching = (0..lan.nodes.len()).filter(|&node| lan.bfd.is_up(node)).count();
    assert_eq!(watching, lan.nodes.len() - 1, "all backups monitor the master");
    lan.nodes.iter_mut().for_each(|node| node.events.clear());
    lan
}

pub(crate) fn routers(priorities: &[u8], version: Version) -> Vec<RouterConfig> {
    let router = |(node, priority): (usize, &u8)| router(V, node, version, Family::V4, *priority);
    priorities.iter().enumerate().map(router).collect()
}

fn false_alarms(lan: &Lan, node: usize) -> Vec<u64> {
    let seconds = |kind: &EventKind| match kind {
        EventKind::FalseAlarm { lasting, .. } => Some(lasting.as_secs()),
        _ => None,
    };
    lan.nodes[node].events.iter().filter_map(|(_, event)| seconds(&event.kind)).collect()
}

pub(crate) fn transitions(lan: &Lan) -> usize {
    let events = lan.nodes.iter().flat_map(|node| &node.events);
    events.filter(|(_, event)| matches!(event.kind, EventKind::Transition { .. })).count()
}

#[test]
fn dead_master_is_detected_within_a_fifth_of_a_second() {
    for version in [Version::V2, Version::V3] {
        for (preempt, delay, is_unicast) in
            [(true, 0, false), (false, 0, false), (true, 60, false), (true, 0, true)]
        {
            let mut routers = routers(&[150, 100], version);
            for (node, router) in routers.iter_mut().enumerate() {
                router.preempt = preempt;
                router.preempt_delay = Duration::from_secs(delay);
                if is_unicast {
                    unicast(router, node, 0, 2);
                }
            }
            let mut lan = watched(lan(routers));
            lan.kill(0);
            let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
            // 60 to 185 ms without a packet, 45 ms for the probes, and the skew of priority 100: 19.5 ms.
            assert!((124.0..250.0).contains(&waited), "{version:?}: {waited}");
            assert!(matches!(cause(&lan, 1), Cause::PathLost { priority: 150, .. }));
        }
    }
}

#[test]
fn backup_without_fast_takeover_waits_for_three_adverts() {
    let mut routers = routers(&[150, 100], Version::V2);
    routers[1].fast_takeover = false;
    let mut lan = lan(routers);
    lan.bfd.responds = true;
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(10_000));
    assert!(!lan.bfd.is_up(1));
    lan.kill(0);
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
    assert!(waited > 2600.0, "{waited}");
}

#[test]
fn backups_take_over_in_priority_order() {
    let mut lan = watched(lan(routers(&[150, 60, 100, 90, 80], Version::V2)));
    for _ in 0..20 {
        lan.kill(0);
        lan.run(ms(2_000));
        assert_eq!(states(&lan)[1..], [Backup, Master, Backup, Backup]);
        assert!(lan.bfd.is_up(1) && lan.bfd.is_up(4), "they monitor the new master");
        lan.boot(0);
        lan.run(ms(9_000));
        assert_eq!(states(&lan), [Master, Backup, Backup, Backup, Backup]);
    }
    assert_eq!(lan.broken, None);
    // In each round, node 2 becomes MASTER and then BACKUP again; no other backup changes state.
    let of = |node: usize| {
        let events = lan.nodes[node].events.iter();
        events.filter(|(_, event)| matches!(event.kind, EventKind::Transition { .. })).count()
    };
    assert_eq!([of(1), of(2), of(3), of(4)], [0, 40, 0, 0]);
}

/// The best backup takes over: the highest priority, then the highest address. It does not matter which one detects the
/// failure first because of a lost packet.
#[test]
fn best_backup_wins_regardless_of_detection_order() {
    for priorities in [&[150, 100, 100], &[100, 100, 100], &[150, 100, 120], &[150, 1, 100]] {
        for (preempt, first) in [(true, 0), (false, 0), (true, 1), (false, 1), (false, 2)] {
            let mut routers = routers(priorities, Version::V2);
            routers.iter_mut().for_each(|router| router.preempt = preempt);
            let mut lan = watched(lan(routers));
            for round in 0..12 {
                let master = lan.holders(V)[0];
                lan.run(ms(round * 11));
                lan.faults[0].drop_in[first] = true;
                lan.run(ms(60));
                lan.faults[0].drop_in[first] = false;
                lan.kill(master);
                let best =
                    (0..3).filter(|&node| node != master).max_by_key(|&n| (priorities[n], n));
                lan.run(ms(600));
                assert_eq!(
                    lan.holders(V),
                    best.into_iter().collect::<Vec<_>>(),
                    "{priorities:?} preempt {preempt}, node {first} notices first, {round}"
                );
                lan.boot(master);
                lan.run(ms(12_000));
            }
            assert_eq!(lan.broken, None);
        }
    }
}

#[test]
fn a_filter_that_drops_bfd_alone_changes_no_state() {
    for preempt in [true, false] {
        let mut routers = routers(&[100, 100], Version::V2);
        routers.iter_mut().for_each(|router| router.preempt = preempt);
        let mut lan = watched(lan(routers));
        let before = states(&lan);
        for (filtered, expected) in [(true, 1), (false, 1), (true, 2)] {
            lan.faults[0].no_bfd = filtered;
            lan.run(ms(40_000));
            assert_eq!((states(&lan), transitions(&lan)), (before.clone(), 0));
            let backup = usize::from(before[1] == Backup);
            assert_eq!(false_alarms(&lan, backup).len(), expected);
        }
    }
}

/// Weights can lower a master to priority 1, and with `nopreempt` it stays master.
#[test]
fn master_with_priority_1_is_not_probed() {
    let mut routers = routers(&[1, 100], Version::V2);
    routers.iter_mut().for_each(|router| router.preempt = false);
    let mut lan = lan(routers);
    lan.bfd.responds = true;
    for node in [0, 1] {
        lan.boot(node);
        lan.run(ms(10_000));
    }
    lan.faults[0].no_bfd = true;
    lan.run(ms(10_000));
    assert_eq!(states(&lan), [Master, Backup]);
}

#[test]
fn probe_soon_after_election_is_not_reported_as_second_master() {
    let mut lan = lan(routers(&[150, 100], Version::V2));
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(10_000));
    // Node 1 receives nothing until it is MASTER too, and yields when adverts arrive again.
    lan.faults[0].drop_out = vec![true, false];
    until(&mut lan, |lan| lan.state(1, V) == Master);
    lan.faults[0].drop_out = vec![false, false];
    lan.bfd.responds = true;
    lan.run(ms(2000));
    assert!(lan.bfd.is_up(1));
    lan.faults[0].no_bfd = true;
    lan.run(ms(1000));
    assert_eq!(false_alarms(&lan, 1), [5], "node 1 has probed");
    assert_eq!(states(&lan), [Master, Backup]);
    let is_second_master = |kind: &EventKind| matches!(kind, EventKind::SecondMaster { .. });
    assert!(!lan.nodes[0].events.iter().any(|(_, event)| is_second_master(&event.kind)));
}

#[test]
fn repeated_false_alarms_double_the_backoff() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    let cut = |lan: &mut Lan| {
        assert!(lan.run_until(Duration::from_secs(4000), |lan| lan.bfd.is_up(1)));
        lan.faults[0].no_bfd = true;
        lan.run(ms(1000));
        lan.faults[0].no_bfd = false;
    };
    (0..12).for_each(|_| cut(&mut lan));
    let expected = [5, 10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600];
    assert_eq!(false_alarms(&lan, 1), expected);
    lan.run(Duration::from_secs(3600 * 11));
    cut(&mut lan);
    assert_eq!(false_alarms(&lan, 1).last(), Some(&5));
    assert_eq!(transitions(&lan), 0);
}

#[test]
fn stalled_master_is_sole_master_after_it_resumes() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    lan.pause(0, ms(1_000));
    lan.run(ms(900));
    assert_eq!(lan.holders(V), [0, 1]);
    lan.run(ms(110));
    assert_eq!((lan.holders(V), states(&lan)), (vec![0], vec![Master, Backup]));
    assert_eq!(false_alarms(&lan, 1), [3 * 3600], "without BFD there would be no takeover");
    lan.run(ms(60_000));
    assert_eq!(lan.holders(V), [0]);
}

#[test]
fn a_false_takeover_is_recognised_after_a_crash() {
    for (pause, expected) in [(1_000, &[3 * 3600][..]), (3_900, &[])] {
        let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
        lan.pause(0, ms(pause));
        lan.run(ms(900));
        lan.crash_and_resume(1);
        lan.run(ms(10_000));
        assert_eq!((lan.holders(V), &*false_alarms(&lan, 1)), (vec![0], expected));
    }
}

#[test]
fn suspended_backup_probes_before_taking_over() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    // All packets during the pause are lost, as in a migrated virtual machine.
    lan.pause(1, ms(2_000));
    lan.faults[0].drop_in[1] = true;
    lan.run(ms(1_999));
    lan.faults[0].drop_in[1] = false;
    lan.run(ms(10_000));
    assert_eq!((transitions(&lan), false_alarms(&lan, 1)), (0, vec![]));
}

#[test]
fn after_a_resignation_the_skew_is_short_too() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    lan.input(0, Input::Release);
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
    assert!((19.0..21.0).contains(&waited), "{waited}");
}

/// Without BFD one step of priority is worth 3.9 ms.
#[test]
fn only_one_of_backups_with_close_priorities_takes_over_after_resignation() {
    for priorities in [[101, 100, 99], [100, 99, 98], [150, 149, 148], [110, 100, 90]] {
        let mut lan = watched(lan(routers(&priorities, Version::V2)));
        lan.faults[0].delay = (ms(5), ms(5));
        lan.input(0, Input::Release);
        let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
        assert!(waited < 25.0, "{priorities:?}: {waited}");
        lan.nodes[0].events.clear();
        lan.run(ms(10_000));
        assert_eq!((lan.holders(V), transitions(&lan)), (vec![1], 1), "{priorities:?}");
    }
}

/// One backup has accepted the lower priority, and the other was about to preempt.
#[test]
fn the_order_holds_if_a_master_resigns_whose_priority_has_just_fallen() {
    let mut routers = routers(&[150, 100, 90], Version::V2);
    routers[0].tracks = vec![script(1, Some(-59))];
    let mut lan = watched(lan(routers));
    lan.track(0, 1, TrackerState::Down);
    lan.run(ms(1_100));
    lan.input(0, Input::Release);
    lan.nodes[0].events.clear();
    lan.run(ms(10_000));
    assert_eq!((lan.holders(V), transitions(&lan)), (vec![1], 1));
}

#[test]
fn a_handed_over_router_takes_over_as_fast() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    lan.run(ms(5_000));
    assert_eq!(states(&lan), [Backup, Master]);
    assert!(lan.bfd.is_up(0), "node 0 now monitors the master");
    lan.kill(1);
    let waited = until(&mut lan, |lan| lan.state(0, V) == Master);
    assert!(waited < 250.0, "{waited}");
}

/// The first node hands over to the second, and monitors it.
fn hand_over(lan: &mut Lan) {
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    lan.run(ms(5_000));
    assert!(lan.holders(V) == [1] && lan.bfd.is_up(0));
    lan.nodes.iter_mut().for_each(|node| node.events.clear());
}

fn is_handed_over(lan: &Lan) -> bool {
    let engine = lan.nodes[0].engine.as_ref().unwrap();
    let flags: Vec<_> = engine.routers().map(|id| engine.router(id).unwrap().handed_over).collect();
    assert!(flags.iter().all(|mark| *mark == flags[0]));
    flags[0]
}

#[test]
fn handover_survives_stall_of_successor() {
    let pair = |priorities: [u8; 2], preempt| {
        let mut routers = routers(&priorities, Version::V2);
        routers.iter_mut().for_each(|router| router.preempt = preempt);
        watched(lan(routers))
    };
    for (pause, crashes) in [(400, false), (2_000, false), (2_000, true)] {
        for mut lan in [
            pair([150, 100], true),
            pair([150, 100], false),
            pair([255, 100], true),
            pair([3, 2], true),
            watched_group(),
        ] {
            hand_over(&mut lan);
            lan.no_gap = vec![V.into()];
            lan.pause(1, ms(pause));
            lan.run(ms(300));
            assert_eq!(lan.holders(V), [0, 1], "the backup takes over during the outage");
            if crashes {
                lan.crash_and_resume(0);
            }
            lan.run(ms(20_000));
            assert_eq!((lan.holders(V), is_handed_over(&lan), &lan.broken), (vec![1], true, &None));
            assert_eq!(false_alarms(&lan, 0).first(), Some(&(3 * 3600)));
            lan.nodes[0].events.clear();
            assert_eq!(transitions(&lan), 0, "the successor was MASTER all the time");
        }
    }
}

#[test]
fn third_node_and_stand_in_agree_on_master() {
    for priorities in [[150, 100, 50], [102, 101, 100], [150, 100, 99], [150, 120, 100]] {
        for pause in [400, 2_000, 3_300, 3_700, 10_000] {
            let mut lan = watched(lan(routers(&priorities, Version::V2)));
            hand_over(&mut lan);
            lan.no_gap = vec![V.into()];
            lan.pause(1, ms(pause));
            lan.run(ms(350));
            assert_eq!(
                lan.holders(V).len(),
                2,
                "{priorities:?}: one holder besides the lost master"
            );
            lan.run(ms(30_000));
            let holder = usize::from(is_handed_over(&lan));
            assert_eq!((lan.holders(V), &lan.broken), (vec![holder], &None), "{priorities:?}");
            assert!(holder == 1 || pause > 2_000, "{priorities:?} {pause}");
        }
    }
}

/// The pause breaks a BFD session that the successor tracks. It reads the queued adverts before the session recovers.
#[test]
fn handover_survives_priority_drop_caused_by_stall_of_successor() {
    for (priorities, weight) in [([150, 100], -20), ([101, 100], -2), ([150, 100], -98)] {
        for preempt in [true, false] {
            let mut routers = routers(&priorities, Version::V2);
            routers.iter_mut().for_each(|router| router.preempt = preempt);
            routers[1].tracks = vec![script(1, Some(weight))];
            let mut lan = watched(lan(routers));
            hand_over(&mut lan);
            lan.no_gap = vec![V.into()];
            lan.pause(1, ms(800));
            lan.track(1, 1, TrackerState::Down);
            lan.run(ms(1_000));
            lan.track(1, 1, TrackerState::Up);
            lan.run(ms(20_000));
            assert_eq!((lan.holders(V), is_handed_over(&lan), &lan.broken), (vec![1], true, &None));
        }
    }
}

#[test]
fn a_third_node_replaces_a_dead_successor_before_one_that_was_handed_over() {
    for priorities in [[150, 100, 50], [102, 101, 100], [150, 100, 99]] {
        // It does not matter which node detects the failure first.
        for phase in (0..125).step_by(5) {
            let mut lan = watched(lan(routers(&priorities, Version::V2)));
            hand_over(&mut lan);
            lan.run(ms(phase));
            lan.kill(1);
            let waited = until(&mut lan, |lan| lan.holders(V) == [2]);
            assert!(waited < 300.0, "{priorities:?}: {waited}");
            lan.run(ms(10_000));
            assert_eq!((transitions(&lan), is_handed_over(&lan), &lan.broken), (1, true, &None));
        }
    }
}

#[test]
fn third_node_with_failed_check_does_not_replace_dead_successor() {
    for (priorities, weight) in [([150, 100, 90], -60), ([102, 101, 100], -20)] {
        let mut routers = routers(&priorities, Version::V2);
        routers[2].tracks = vec![script(1, Some(weight))];
        let mut lan = watched(lan(routers));
        hand_over(&mut lan);
        lan.track(2, 1, TrackerState::Down);
        lan.kill(1);
        lan.run(ms(5_000));
        assert_eq!((lan.holders(V), is_handed_over(&lan), &lan.broken), (vec![0], false, &None));
    }
}

#[test]
fn third_node_without_bfd_leaves_addresses_to_stand_in() {
    for priorities in [[150, 100, 50], [102, 101, 100]] {
        for (pause, holder) in [(400, 1), (2_000, 1), (10_000, 0)] {
            let mut routers = routers(&priorities, Version::V2);
            routers[2].fast_takeover = false;
            let mut lan = lan(routers);
            lan.bfd.responds = true;
            (0..3).for_each(|node| lan.boot(node));
            lan.run(ms(10_000));
            hand_over(&mut lan);
            lan.no_gap = vec![V.into()];
            lan.pause(1, ms(pause));
            lan.run(ms(30_000));
            assert_eq!((lan.holders(V), &lan.broken), (vec![holder], &None), "{priorities:?}");
            lan.nodes[..2].iter_mut().for_each(|node| node.events.clear());
            assert_eq!(transitions(&lan), 0, "{priorities:?} {pause}");
        }
    }
}

#[test]
fn a_handover_ends_if_a_lost_successor_is_not_back_in_time() {
    let interruptions: [fn(&mut Lan); 4] = [
        |_| {},
        |lan| lan.crash_and_resume(0),
        |lan| {
            lan.input(0, Input::Handover { router: lan.id(0, V) });
            lan.run(ms(1_100));
        },
        |lan| lan.input(0, Input::Reclaim { router: lan.id(0, V) }),
    ];
    for interruption in interruptions {
        for mut lan in [watched(lan(routers(&[150, 100], Version::V2))), watched_group()] {
            hand_over(&mut lan);
            lan.kill(1);
            lan.run(ms(300));
            interruption(&mut lan);
            lan.boot(1);
            lan.run(ms(20_000));
            assert_eq!((lan.holders(V), is_handed_over(&lan)), (vec![0], false));
            assert_eq!(lan.broken, None);
        }
    }
}

/// Earlier versions cannot read a router without these fields, and would restart it without its addresses.
#[test]
fn a_takeover_is_saved_so_that_a_downgrade_can_read_it() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    lan.kill(0);
    lan.run(ms(5_000));
    let saved = lan.nodes[1].engine.as_ref().unwrap().save(lan.id(1, V));
    let saved = serde_json::to_value(saved).unwrap();
    for field in ["address", "priority", "missed_at"] {
        assert!(saved["lost_by_bfd"].get(field).is_some(), "{field}");
    }
}

#[test]
fn router_that_preempts_failed_master_is_not_mistaken_for_probing_backup() {
    let mut routers = routers(&[150, 100, 50], Version::V2);
    routers.iter_mut().for_each(|router| router.tracks = vec![script(1, Some(-60))]);
    let mut lan = watched(lan(routers));
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    lan.run(ms(5_000));
    for (failed, holder) in [(1, 2), (2, 0)] {
        lan.track(failed, 1, TrackerState::Down);
        lan.run(ms(15_000));
        assert_eq!((lan.holders(V), &lan.broken), (vec![holder], &None));
    }
}

#[test]
fn false_alarm_does_not_move_group_whose_member_is_being_preempted() {
    let config = |node: usize, priority| Config {
        routers: [(V, 51), ("W", 52)]
            .map(|(name, vrid)| router_at(name, node, 0, vrid, Version::V2, Family::V4, priority))
            .into(),
        groups: vec![GroupConfig {
            name: "G".into(),
            members: vec![V.into(), "W".into()],
            ..GroupConfig::default()
        }],
        ..Config::default()
    };
    let mut configs = vec![config(0, 150), config(1, 100)];
    configs[0].routers[0].tracks = vec![script(1, Some(-60))];
    let mut lan = watched(Lan::new(configs, 2, 1));
    lan.track(0, 1, TrackerState::Down);
    lan.run(ms(10_000));
    lan.faults[0].no_bfd = true;
    lan.run(ms(10_000));
    assert_eq!((transitions(&lan), &lan.broken), (0, &None));
}

/// The lower backup's advert makes the higher one probe, and that probe may arrive before the master's response.
#[test]
fn a_false_takeover_counts_although_another_backup_ended_it() {
    let mut lan = watched(lan(routers(&[150, 100, 70], Version::V2)));
    lan.faults[0].partition[2] = 1;
    until(&mut lan, |lan| lan.state(2, V) == Master);
    lan.run(ms(995));
    lan.faults[0].partition[2] = 0;
    lan.faults[0].drop_out[0] = true;
    until(&mut lan, |lan| lan.state(2, V) == Backup);
    assert!(matches!(cause(&lan, 2), Cause::HigherPriority { theirs: 100, .. }));
    lan.faults[0].drop_out[0] = false;
    lan.run(ms(10_000));
    assert_eq!((false_alarms(&lan, 2), lan.holders(V)), (vec![3 * 3600], vec![0]));
    assert!(!lan.bfd.is_up(2));
}

/// A pair with a sync group on two links.
fn watched_group() -> Lan {
    let config = |node: usize, priority| Config {
        routers: (0..2)
            .map(|n| {
                let (name, vrid) = (["V", "W"][n], 51 + n as u8);
                router_at(name, node, n, vrid, Version::V2, Family::V4, priority)
            })
            .collect(),
        groups: vec![GroupConfig {
            name: "G".into(),
            members: vec!["V".into(), "W".into()],
            ..GroupConfig::default()
        }],
        ..Config::default()
    };
    watched(Lan::new(vec![config(0, 150), config(1, 100)], 2, 1))
}

#[test]
fn a_group_follows_when_all_its_paths_are_lost() {
    let mut lan = watched_group();
    // The loss of one path must not move a group whose other member still receives adverts.
    lan.faults[1].partition[0] = 1;
    lan.run(ms(8_000));
    assert_eq!(states(&lan), [Master, Backup]);
    lan.faults[1].partition[0] = 0;
    lan.run(ms(60_000));
    assert_eq!(transitions(&lan), 0);
    lan.kill(0);
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master && lan.state(1, "W") == Master);
    assert!(waited < 250.0, "{waited}");
}

/// Otherwise a lossy link would be probed constantly, until the other link drops a few packets too.
#[test]
fn a_false_alarm_counts_although_the_group_held_its_member_back() {
    for (cut, expected) in [(500, vec![5]), (8_000, vec![])] {
        let mut lan = watched_group();
        lan.faults[1].partition[0] = 1;
        lan.run(ms(cut));
        lan.faults[1].partition[0] = 0;
        lan.run(ms(2_000));
        assert_eq!((false_alarms(&lan, 1), transitions(&lan)), (expected, 0), "{cut}");
    }
}

/// The member that loses the master last moves the group, and may not be the first to receive its adverts again.
#[test]
fn group_is_not_taken_twice_from_stalled_master() {
    for early in [0, 1] {
        let mut lan = watched_group();
        lan.faults[early].no_bfd = true;
        lan.faults[early].drop_out[0] = true;
        lan.run(ms(300));
        lan.pause(0, ms(600));
        lan.run(ms(500));
        assert_eq!(lan.holders(V), [0, 1]);
        lan.faults[early].no_bfd = false;
        lan.faults[early].drop_out[0] = false;
        lan.run(ms(60_000));
        assert_eq!(false_alarms(&lan, 1), [3 * 3600; 2], "{early}");
        let before = transitions(&lan);
        lan.pause(0, ms(600));
        lan.run(ms(10_000));
        assert_eq!((transitions(&lan), lan.holders(V)), (before, vec![0]));
    }
}

/// After a daemon is killed, its kernel keeps answering ARP for the addresses until the next daemon removes them.
#[test]
fn a_master_that_was_killed_and_is_back_causes_an_announcement() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    lan.kill(0);
    lan.run(ms(1_500));
    lan.nodes[1].announced.clear();
    let router = lan.id(1, V);
    lan.input(1, Input::Followed { router });
    lan.run(ms(300));
    assert_eq!(lan.nodes[1].announced.len(), 1);
}

/// The node that lost the master may be a better master by now, and must be able to respond before we announce.
#[test]
fn master_lost_by_neighbour_announces_after_next_advert() {
    // With the longer cut, the higher-priority backup is no longer a stand-in.
    for (backup, cut, expected) in [(90, 300, 1), (150, 4_000, 0)] {
        let mut routers = routers(&[100, backup], Version::V2);
        routers.iter_mut().for_each(|router| router.preempt = false);
        let mut lan = lan(routers);
        lan.bfd.responds = true;
        for node in [0, 1] {
            lan.boot(node);
            lan.run(ms(10_000));
        }
        (lan.faults[0].drop_out[0], lan.faults[0].drop_in[0]) = (true, true);
        lan.run(ms(cut));
        assert_eq!(lan.holders(V), [0, 1]);
        if expected == 1 {
            lan.kill(1);
        }
        (lan.faults[0].drop_out[0], lan.faults[0].drop_in[0]) = (false, false);
        lan.nodes[0].announced.clear();
        let router = lan.id(0, V);
        lan.input(0, Input::Missed { router });
        lan.run(ms(1_200));
        assert_eq!(lan.nodes[0].announced.len(), expected, "{backup}");
    }
}
