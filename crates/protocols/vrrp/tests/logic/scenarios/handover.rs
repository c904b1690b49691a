//! Stops, handovers, restarts and reloads: how long the addresses are without a master.

use vrrp::State::{Backup, Master};
use vrrp::TrackerState::{Down, Up};
use vrrp::{Announced, Cause, Family, Input, Version};

use crate::scenarios::path::{routers, watched};
use crate::scenarios::{V, cause, fifo, lan, lines, pair, settled, states, until};
use crate::support::lan::Lan;
use crate::support::{ms, router, script, unicast, vip};

#[test]
fn a_planned_stop_leaves_no_gap() {
    for version in [Version::V2, Version::V3] {
        let mut lan = settled(lan(vec![
            router(V, 0, version, Family::V4, 150),
            router(V, 1, version, Family::V4, 100),
        ]));
        lan.no_gap = vec![V.into()];
        lines(&mut lan, 0);
        fifo(&mut lan, 0);
        lan.input(0, Input::Stop);
        assert_eq!(lan.holders(V), [0], "the addresses stay");
        assert!(!lan.nodes[0].stopped);
        let waited = until(&mut lan, |lan| lan.nodes[0].stopped);
        // The skew of priority 100.
        assert!((609.0..610.0).contains(&waited), "{waited}");
        assert_eq!(lan.holders(V), [1]);
        assert_eq!(fifo(&mut lan, 0), ["INSTANCE V STOP 150"]);
        lan.run(ms(10_000));
        assert_eq!(lan.broken, None);
        assert_eq!(lan.state(1, V), Master);
        assert!(matches!(cause(&lan, 1), Cause::MasterResigned { .. }));
    }
}

#[test]
fn planned_stop_completes_without_successor() {
    let mut lan = lan(vec![router(V, 0, Version::V2, Family::V4, 150)]);
    lan.boot(0);
    lan.run(ms(5000));
    lan.input(0, Input::Stop);
    let waited = until(&mut lan, |lan| lan.nodes[0].stopped);
    // The maximum skew time plus the margin.
    assert!((996.0..1047.0).contains(&waited), "{waited}");
    assert_eq!(lan.holders(V), Vec::<usize>::new());
}

#[test]
fn exclusive_addresses_are_removed_at_once_and_restored_without_successor() {
    let mut config = router(V, 0, Version::V2, Family::V4, 150);
    config.is_exclusive = true;
    let mut lan = lan(vec![config]);
    lan.boot(0);
    lan.run(ms(5000));
    fifo(&mut lan, 0);
    let router = lan.id(0, V);
    for is_cancelled in [false, true] {
        lan.input(0, Input::Handover { router });
        assert_eq!(lan.holders(V), Vec::<usize>::new());
        lan.check_held();
        if is_cancelled {
            lan.input(0, Input::Reclaim { router });
        } else {
            lan.run(ms(1050));
        }
        assert_eq!(lan.holders(V), [0]);
        assert_eq!(fifo(&mut lan, 0), ["INSTANCE V MASTER 150"], "its routes are gone");
    }
    lan.input(0, Input::Stop);
    lan.input(0, Input::Reclaim { router });
    assert_eq!(lan.holders(V), Vec::<usize>::new());
    until(&mut lan, |lan| lan.nodes[0].stopped);
    assert_eq!(lan.broken, None);
}

#[test]
fn a_release_withdraws_at_once() {
    let mut lan = settled(pair(150, 100));
    let sent = lan.nodes[0].sent;
    lan.input(0, Input::Release);
    assert!(lan.nodes[0].stopped);
    assert_eq!(lan.nodes[0].sent, sent + 1, "priority 0");
    assert_eq!(lan.holders(V), Vec::<usize>::new());
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
    assert!((609.0..610.0).contains(&waited), "{waited}");
}

#[test]
fn handed_over_router_does_not_preempt_until_reclaimed() {
    let mut lan = settled(pair(150, 100));
    lan.no_gap = vec![V.into()];
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    until(&mut lan, |lan| lan.holders(V) == [1]);
    lan.run(ms(60_000));
    assert_eq!(states(&lan), [Backup, Master], "priority 150 does not preempt");
    let view = lan.nodes[0].engine.as_ref().unwrap().router(router).unwrap();
    assert!(view.handed_over);
    lan.input(0, Input::Reclaim { router });
    let waited = until(&mut lan, |lan| lan.holders(V) == [0]);
    assert!(waited < 1.0, "{waited}");
    assert_eq!(states(&lan), [Master, Backup]);
}

#[test]
fn a_handover_ends_when_the_successor_vanishes() {
    let mut lan = settled(pair(150, 100));
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    until(&mut lan, |lan| lan.holders(V) == [1]);
    lan.kill(1);
    until(&mut lan, |lan| lan.holders(V) == [0]);
    let view = lan.nodes[0].engine.as_ref().unwrap().router(router).unwrap();
    assert!(!view.handed_over);
}

/// All nodes track one script, which succeeds. The first node has handed over to the second.
fn handed_over<const N: usize>(
    priorities: [u8; N],
    weight: i32,
    change: fn(&mut vrrp::RouterConfig),
) -> Lan {
    let config = |node: usize| {
        let mut config = router(V, node, Version::V2, Family::V4, priorities[node]);
        config.tracks = vec![script(1, Some(weight))];
        change(&mut config);
        config
    };
    let mut lan = settled(lan((0..N).map(config).collect()));
    (0..N).for_each(|node| lan.track(node, 1, Up));
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    until(&mut lan, |lan| lan.holders(V) == [1]);
    lan
}

#[test]
fn a_failure_that_would_have_moved_the_addresses_ends_a_handover() {
    for (priorities, weight, holder) in [
        ([101, 100], 2, 0),
        ([150, 100], -60, 0),
        ([100, 50], -60, 0),
        ([150, 100], -50, 1),
        ([150, 100], -20, 1),
    ] {
        let mut lan = handed_over(priorities, weight, |_| {});
        lan.no_gap = vec![V.into()];
        lan.crash_and_resume(0);
        lan.track(1, 1, Down);
        lan.run(ms(10_000));
        assert_eq!((lan.holders(V), &lan.broken), (vec![holder], &None), "{priorities:?} {weight}");
    }
    let mut lan = handed_over([150, 100], -60, |_| {});
    lan.track(1, 1, Down);
    until(&mut lan, |lan| lan.holders(V) == [0]);
    assert!(cause(&lan, 0).to_string().ends_with("fell from 100 to 40, which ends the handover"));
}

#[test]
fn maintenance_of_local_service_does_not_end_handover() {
    for (priorities, weight) in [([101, 100], 2), ([150, 100], -60), ([100, 50], -60)] {
        let mut lan = handed_over(priorities, weight, |_| {});
        // In between the service fails on both nodes.
        for (node, state) in [(0, Down), (0, Up), (0, Down), (1, Down), (1, Up), (0, Up)] {
            lan.track(node, 1, state);
            lan.run(ms(10_000));
            assert_eq!(lan.holders(V), [1], "{priorities:?} {weight}: {state:?} on {node}");
        }
    }
}

#[test]
fn a_handover_ends_only_as_preemption_is_allowed() {
    let mut lan = handed_over([150, 100], -60, |config| config.preempt = false);
    lan.track(1, 1, Down);
    lan.run(ms(30_000));
    assert_eq!(lan.holders(V), [1]);

    let mut lan = handed_over([150, 100], -60, |config| config.preempt_delay = ms(20_000));
    // Each failure has the whole delay.
    for _ in 0..3 {
        for state in [Down, Up] {
            lan.track(1, 1, state);
            lan.run(ms(15_000));
            assert_eq!(lan.holders(V), [1]);
        }
    }
    lan.track(1, 1, Down);
    until(&mut lan, |lan| lan.holders(V) == [0]);
}

#[test]
fn a_healthy_third_node_comes_before_one_that_was_handed_over() {
    for (priorities, weight) in [([150, 100, 50], -60), ([102, 101, 100], -20), ([100, 90, 80], 15)]
    {
        let mut lan = handed_over(priorities, weight, |_| {});
        lan.no_gap = vec![V.into()];
        // In the end the second node takes over from the third, although it has failed too.
        for (failed, holder) in [(1, 2), (2, 0)] {
            lan.track(failed, 1, Down);
            lan.run(ms(15_000));
            assert_eq!((lan.holders(V), &lan.broken), (vec![holder], &None), "{priorities:?}");
        }
    }
}

/// The ways in which the second node leaves the addresses.
const DEPARTURES: [fn(&mut Lan); 3] = [
    |lan| lan.input(1, Input::Handover { router: lan.id(1, V) }),
    |lan| lan.input(1, Input::Stop),
    |lan| lan.kill(1),
];

#[test]
fn a_third_node_follows_a_successor_that_leaves() {
    for priorities in [[150, 100, 50], [102, 101, 100], [30, 20, 10]] {
        for prepare in [settled, watched] {
            for depart in DEPARTURES {
                let mut lan = prepare(lan(routers(&priorities, Version::V2)));
                lan.input(0, Input::Handover { router: lan.id(0, V) });
                lan.run(ms(5000));
                fifo(&mut lan, 0);
                depart(&mut lan);
                lan.run(ms(15_000));
                assert_eq!((lan.holders(V), &lan.broken), (vec![2], &None), "{priorities:?}");
                assert_eq!(fifo(&mut lan, 0), Vec::<String>::new(), "{priorities:?}");
            }
        }
    }
}

/// Nodes that have each other as unicast peers.
fn peers(priorities: &[u8]) -> Lan {
    let mut routers = routers(priorities, Version::V2);
    for (node, router) in routers.iter_mut().enumerate() {
        unicast(router, node, 0, priorities.len());
    }
    lan(routers)
}

#[test]
fn a_handover_waits_for_a_distant_peer() {
    let mut lan = settled(peers(&[150, 10]));
    lan.faults[0].delay = (ms(100), ms(100));
    lan.no_gap = vec![V.into()];
    lan.input(0, Input::Handover { router: lan.id(0, V) });
    lan.run(ms(10_000));
    assert_eq!((lan.holders(V), &lan.broken), (vec![1], &None));
}

#[test]
fn only_a_node_with_several_peers_waits_for_a_third() {
    for (prepare, longest) in [(settled as fn(Lan) -> Lan, 415.0), (watched, 15.0)] {
        for (priorities, holder) in [(&[150, 100][..], 0), (&[150, 100, 50], 2)] {
            let mut lan = prepare(peers(priorities));
            lan.input(0, Input::Handover { router: lan.id(0, V) });
            lan.run(ms(5000));
            lan.input(1, Input::Release);
            let gap = until(&mut lan, |lan| !lan.holders(V).is_empty());
            assert_eq!(lan.holders(V), [holder]);
            assert!(holder == 2 || gap < longest, "{gap}");
        }
    }
}

#[test]
fn failed_third_node_does_not_replace_successor() {
    for depart in DEPARTURES {
        let mut lan = handed_over([150, 100, 90], -60, |_| {});
        lan.track(2, 1, Down);
        depart(&mut lan);
        lan.run(ms(15_000));
        assert_eq!((lan.holders(V), &lan.broken), (vec![0], &None));
    }
}

#[test]
fn with_weights_addresses_return_without_passing_through_third_node() {
    for depart in DEPARTURES {
        let mut lan = handed_over([150, 140, 100], -60, |_| {});
        fifo(&mut lan, 2);
        depart(&mut lan);
        lan.run(ms(15_000));
        assert_eq!((lan.holders(V), fifo(&mut lan, 2)), (vec![0], Vec::new()));
    }
}

#[test]
fn last_node_hands_over_to_best_earlier_node() {
    for prepare in [settled, watched] {
        let mut lan = prepare(lan(routers(&[150, 100, 50], Version::V2)));
        lan.no_gap = vec![V.into()];
        for node in 0..3 {
            lan.input(node, Input::Handover { router: lan.id(node, V) });
            lan.run(ms(5000));
            assert_eq!((lan.holders(V), &lan.broken), (vec![(node + 1) % 3], &None));
        }
    }
}

#[test]
fn priority_lowered_by_reload_is_not_a_failure_after_handover() {
    let mut lan = handed_over([150, 100], -20, |_| {});
    let mut config = lan.nodes[0].config.clone();
    config.routers[0].priority = 110.try_into().unwrap();
    lan.input(0, Input::Reload(Box::new(config)));
    for (state, holder) in [(Up, 1), (Down, 0)] {
        lan.track(1, 1, state);
        lan.run(ms(10_000));
        assert_eq!(lan.holders(V), [holder]);
    }
}

#[test]
fn small_local_priority_drop_does_not_hide_master_at_lowest_priority() {
    let mut lan = handed_over([100, 50], -60, |config| config.tracks.push(script(2, Some(-2))));
    lan.track(0, 2, Down);
    lan.track(1, 1, Down);
    until(&mut lan, |lan| lan.holders(V) == [0]);
}

/// The version that takes over by `standfast upgrade` may be an earlier one. With a cause that it cannot read, it would
/// not know that it is MASTER.
#[test]
fn the_end_of_a_handover_is_saved_as_a_preemption() {
    let mut lan = handed_over([150, 100], -60, |_| {});
    lan.track(1, 1, Down);
    until(&mut lan, |lan| lan.holders(V) == [0]);
    assert!(matches!(cause(&lan, 0), Cause::Preempted { theirs: 40, ours: 150, .. }));
}

#[test]
fn handover_without_successor_keeps_master() {
    let mut lan = lan(vec![router(V, 0, Version::V3, Family::V4, 150)]);
    lan.boot(0);
    lan.run(ms(5000));
    lan.no_gap = vec![V.into()];
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    lan.run(ms(5000));
    assert_eq!((lan.state(0, V), lan.broken.clone()), (Master, None));
    assert!(lines(&mut lan, 0).iter().any(|line| line.contains("handover failed")));
}

#[test]
fn handover_continues_after_crash() {
    // The crash comes before the successor responds, or there is no successor.
    for (is_alone, holder) in [(false, 1), (true, 0)] {
        let mut lan = settled(pair(150, 100));
        if is_alone {
            lan.kill(1);
        }
        lan.no_gap = vec![V.into()];
        fifo(&mut lan, 0);
        let router = lan.id(0, V);
        lan.input(0, Input::Handover { router });
        lan.run(ms(100));
        lan.crash_and_resume(0);
        lan.run(ms(10_000));
        assert_eq!((lan.holders(V), lan.broken.clone()), (vec![holder], None));
        let notified: &[&str] = if is_alone { &[] } else { &["INSTANCE V BACKUP 150"] };
        assert_eq!(fifo(&mut lan, 0), notified);
    }
}

/// The role configures the kernel before it sends, and a low-priority successor needs nearly the whole wait.
#[test]
fn a_resumed_handover_waits_from_the_moment_that_its_advert_is_sent() {
    let mut lan = settled(pair(150, 1));
    lan.kill(1);
    let router = lan.id(0, V);
    lan.input(0, Input::Handover { router });
    lan.crash_and_resume(0);
    lan.run(ms(200));
    lan.input(0, Input::Start);
    let router = lan.id(0, V);
    for (time, waits) in [(1000, true), (100, false)] {
        lan.run(ms(time));
        assert_eq!(lan.nodes[0].engine.as_ref().unwrap().is_yielding(router), waits);
    }
}

#[test]
fn a_crash_goes_unnoticed() {
    let mut lan = settled(pair(150, 100));
    lan.no_gap = vec![V.into()];
    lan.nodes[1].events.clear();
    for _ in 0..5 {
        lan.crash_and_resume(0);
        assert_eq!(lan.state(0, V), Master);
        lan.run(ms(1700));
        lan.crash_and_resume(1);
        lan.run(ms(700));
    }
    assert_eq!((states(&lan), lan.broken.clone()), (vec![Master, Backup], None));
    let log = lines(&mut lan, 1);
    assert!(log.iter().all(|line| line.contains("resumed")), "{log:?}");
}

/// Clients may have learned the other node's hardware address while the role was away.
#[test]
fn a_master_that_resumes_announces_its_addresses() {
    let mut lan = settled(pair(150, 100));
    lan.nodes[0].announced.clear();
    lan.crash_and_resume(0);
    assert_eq!(lan.nodes[0].announced, [(lan.now, Announced::All, 5)]);
}

#[test]
fn a_new_router_with_the_same_vrid_does_not_get_the_state_of_one_that_stays() {
    let mut first = router(V, 0, Version::V3, Family::V4, 150);
    unicast(&mut first, 0, 0, 2);
    let mut added = router("W", 0, Version::V3, Family::V4, 150);
    // Its peer is on another segment.
    unicast(&mut added, 0, 1, 2);
    added.addresses = vec![vip(77, Family::V4)];
    let now = vrrp::Now::default();
    let mut config = vrrp::Config { routers: vec![first], ..vrrp::Config::default() };
    let fresh = vrrp::Engine::new(config.clone(), now);
    let saved =
        [vrrp::SavedRouter { state: Master, ..fresh.save(fresh.find(V).unwrap()).unwrap() }];
    let mut reloaded = vrrp::Engine::resume(config.clone(), &saved, now);
    config.routers.insert(0, added);
    reloaded.handle(Input::Reload(Box::new(config.clone())), now);
    for engine in [reloaded, vrrp::Engine::resume(config, &saved, now)] {
        let found = ["W", V].map(|name| engine.state(engine.find(name).unwrap()));
        assert_eq!(found, [Some(Backup), Some(Master)]);
    }
}

#[test]
fn a_reload_keeps_the_state_and_advertises_at_once() {
    let mut lan = settled(pair(150, 100));
    lan.no_gap = vec![V.into()];
    let mut config = lan.nodes[0].config.clone();
    config.routers[0].name = "W".into();
    config.routers[0].addresses.push(vip(77, Family::V4));
    let sent = lan.nodes[0].sent;
    fifo(&mut lan, 0);
    lan.no_gap.clear();
    lan.input(0, Input::Reload(Box::new(config)));
    assert_eq!(lan.nodes[0].sent, sent + 1);
    assert_eq!(lan.state(0, "W"), Master);
    assert_eq!(lan.holders("W"), [0]);
    assert_eq!(fifo(&mut lan, 0), Vec::<String>::new());
    assert_eq!(lan.nodes[0].announced.last().unwrap().1, Announced::New);
    lan.run(ms(10_000));
    assert_eq!(lan.state(1, V), Backup);
}

#[test]
fn a_reload_that_lowers_the_priority_moves_the_master() {
    let mut lan = settled(pair(150, 100));
    let mut config = lan.nodes[0].config.clone();
    config.routers[0].priority = std::num::NonZeroU8::new(50).unwrap();
    lan.input(0, Input::Reload(Box::new(config)));
    lan.run(ms(8000));
    assert_eq!(states(&lan), [Backup, Master]);
}

#[test]
fn reload_starts_and_stops_periodic_announcements() {
    let mut lan = settled(pair(150, 100));
    for (refresh, expected) in [(2000, 6), (60_000, 1), (1000, 11), (0, 0)] {
        let mut config = lan.nodes[0].config.clone();
        config.routers[0].garp.refresh = ms(refresh);
        lan.input(0, Input::Reload(Box::new(config)));
        lan.nodes[0].announced.clear();
        lan.run(ms(10_500));
        assert_eq!(lan.nodes[0].announced.len(), expected, "every {refresh} ms");
    }
}

#[test]
fn a_reload_shortens_a_preempt_delay_that_runs() {
    let mut lan = settled(pair(50, 100));
    let mut config = lan.nodes[0].config.clone();
    config.routers[0].priority = std::num::NonZeroU8::new(150).unwrap();
    for (delay, expected) in [(300_000, [Backup, Master]), (2000, [Master, Backup])] {
        config.routers[0].preempt_delay = ms(delay);
        lan.input(0, Input::Reload(Box::new(config.clone())));
        lan.run(ms(10_000));
        assert_eq!(states(&lan), expected);
    }
}

#[test]
fn a_removed_router_resigns_and_withdraws() {
    let mut lan = settled(pair(150, 100));
    fifo(&mut lan, 0);
    lan.input(0, Input::Reload(Box::default()));
    assert_eq!(lan.holders(V), Vec::<usize>::new());
    assert_eq!(fifo(&mut lan, 0), ["INSTANCE V FAULT 150"]);
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
    assert!(waited < 610.0, "{waited}");
}
