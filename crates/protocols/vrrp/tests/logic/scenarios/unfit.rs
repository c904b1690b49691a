//! An unfit node holds the addresses only if no other node does.

use vrrp::TrackerState::{Absent, Down, Up};
use vrrp::{Config, Event, EventKind, Family, GroupConfig, Input, RouterConfig, Track, Version};

use crate::scenarios::{V, fifo, settled, until};
use crate::support::lan::Lan;
use crate::support::{ms, router, router_at, script};

/// The tracked object that every node needs.
const NEED: u32 = 1;

fn config(routers: Vec<RouterConfig>) -> Config {
    let needs = vec![Track { holds_init: false, ..script(NEED, None) }];
    Config { routers, needs, ..Config::default() }
}

/// Nodes with these priorities, and a change to the router of each.
fn nodes(priorities: &[u8], change: impl Fn(&mut RouterConfig)) -> Lan {
    let node = |(node, &priority)| {
        let mut router = router(V, node, Version::V2, Family::V4, priority);
        change(&mut router);
        config(vec![router])
    };
    Lan::new(priorities.iter().enumerate().map(node).collect(), 2, 1)
}

fn boot_unfit(lan: &mut Lan, node: usize) {
    lan.boot(node);
    lan.track(node, NEED, Absent);
}

/// Asserts that for a minute only this node has the addresses, and no notification is sent.
fn stays_with(lan: &mut Lan, node: usize) {
    lan.nodes.iter_mut().for_each(|it| it.notified.clear());
    assert!(!lan.run_until(ms(60_000), |lan| lan.holders(V) != [node]));
    assert!(lan.nodes.iter().all(|it| it.notified.is_empty()));
    assert_eq!(lan.broken, None);
}

#[test]
fn unfit_node_does_not_preempt_until_it_is_fit() {
    for priority in [150, 255] {
        let mut lan = nodes(&[priority, 100], |router| router.state_master = true);
        lan.boot(1);
        lan.run(ms(10_000));
        boot_unfit(&mut lan, 0);
        stays_with(&mut lan, 1);
        lan.track(0, NEED, Up);
        assert!(until(&mut lan, |lan| lan.holders(V) == [0]) < 3500.0);
    }
}

#[test]
fn a_backup_that_becomes_unfit_stops_preempting() {
    let mut lan = nodes(&[150, 100], |_| {});
    lan.boot(1);
    lan.run(ms(10_000));
    lan.boot(0);
    lan.run(ms(3400));
    lan.track(0, NEED, Absent);
    stays_with(&mut lan, 1);
}

#[test]
fn master_that_becomes_unfit_yields_without_gap() {
    for (priorities, preempt) in [([150, 100], true), ([150, 100], false), ([255, 100], true)] {
        let mut lan = settled(nodes(&priorities, |router| {
            router.preempt = preempt;
            router.owner_ignore_adverts = true;
        }));
        lan.no_gap = vec![V.into()];
        lan.track(0, NEED, Absent);
        assert!(until(&mut lan, |lan| lan.holders(V) == [1]) < 700.0);
        stays_with(&mut lan, 1);
    }
}

#[test]
fn a_lone_unfit_node_serves_until_a_working_peer_comes() {
    // The unfit node has the higher address, which would win against the same priority.
    for priority in [100, 1] {
        let mut lan = nodes(&[priority, 255], |router| router.preempt = false);
        boot_unfit(&mut lan, 1);
        until(&mut lan, |lan| lan.holders(V) == [1]);
        stays_with(&mut lan, 1);
        lan.no_gap = vec![V.into()];
        lan.boot(0);
        assert!(until(&mut lan, |lan| lan.holders(V) == [0]) < 8000.0);
        stays_with(&mut lan, 0);
    }
}

#[test]
fn of_two_unfit_nodes_one_serves_and_a_stop_still_hands_over() {
    for (version, interval) in [(Version::V2, 1000), (Version::V3, 100), (Version::V3, 10)] {
        let mut lan = settled(nodes(&[150, 100], |router| {
            (router.version, router.advert_interval) = (version, ms(interval));
        }));
        lan.no_gap = vec![V.into()];
        lan.track(1, NEED, Absent);
        lan.track(0, NEED, Absent);
        stays_with(&mut lan, 0);
        lan.input(0, Input::Stop);
        until(&mut lan, |lan| lan.holders(V) == [1]);
    }
}

#[test]
fn among_unfit_nodes_priorities_and_weights_still_decide() {
    const CHECK: u32 = 2;
    for (priorities, weight, preempt) in
        [([150, 100], -60, true), ([101, 100], 2, true), ([150, 100], -60, false)]
    {
        let mut lan = nodes(&priorities, |router| {
            router.tracks = vec![script(CHECK, Some(weight))];
            router.preempt = preempt;
        });
        for node in [1, 0] {
            boot_unfit(&mut lan, node);
            lan.track(node, CHECK, Up);
            lan.run(ms(15_000));
        }
        lan.no_gap = vec![V.into()];
        let [better, worse] = if preempt { [0, 1] } else { [1, 1] };
        stays_with(&mut lan, better);
        lan.track(better, CHECK, Down);
        assert!(until(&mut lan, |lan| lan.holders(V) == [worse]) < 2500.0);
        stays_with(&mut lan, worse);
        lan.track(better, CHECK, Up);
        assert!(until(&mut lan, |lan| lan.holders(V) == [better]) < 8000.0);
        stays_with(&mut lan, better);
    }
}

#[test]
fn a_handover_to_an_unfit_node_lasts() {
    let mut lan = settled(nodes(&[150, 100], |_| {}));
    lan.track(1, NEED, Absent);
    lan.input(0, Input::Handover { router: lan.id(0, V) });
    until(&mut lan, |lan| lan.holders(V) == [1]);
    stays_with(&mut lan, 1);
}

#[test]
fn a_sync_group_moves_together() {
    let node = |node: usize, priority| {
        let mut slow = router_at("B", node, 1, 52, Version::V3, Family::V4, priority);
        slow.advert_interval = ms(4000);
        let mut routers = vec![router_at(V, node, 0, 51, Version::V2, Family::V4, priority), slow];
        routers.iter_mut().for_each(|router| router.preempt = false);
        let members = vec![V.into(), "B".into()];
        let groups = vec![GroupConfig { name: "G".into(), members, tracks: Vec::new() }];
        Config { groups, ..config(routers) }
    };
    let mut lan = Lan::new(vec![node(0, 150), node(1, 100)], 2, 1);
    boot_unfit(&mut lan, 0);
    until(&mut lan, |lan| lan.holders("B") == [0]);
    boot_unfit(&mut lan, 1);
    stays_with(&mut lan, 0);
    lan.no_gap = vec![V.into(), "B".into()];
    lan.track(1, NEED, Up);
    until(&mut lan, |lan| lan.holders(V) == [1] && lan.holders("B") == [1]);
    assert_eq!(fifo(&mut lan, 0).last().map(String::as_str), Some("GROUP G BACKUP 0"));
}

#[test]
fn unrunnable_script_is_not_a_fault_even_after_crash() {
    let mut lan = nodes(&[150, 100], |router| router.tracks = vec![script(NEED, None)]);
    boot_unfit(&mut lan, 0);
    lan.boot(1);
    lan.track(1, NEED, Up);
    until(&mut lan, |lan| lan.holders(V) == [1]);
    lan.crash_and_resume(0);
    stays_with(&mut lan, 1);
    lan.track(1, NEED, Down);
    until(&mut lan, |lan| lan.holders(V) == [0]);
}

#[test]
fn a_node_that_may_be_unfit_does_not_preempt_but_serves_alone() {
    let mut lan = nodes(&[255, 100], |_| {});
    lan.nodes[0].config.needs[0].holds_init = true;
    lan.boot(1);
    lan.run(ms(10_000));
    lan.boot(0);
    stays_with(&mut lan, 1);
    lan.track(0, NEED, Up);
    assert!(until(&mut lan, |lan| lan.holders(V) == [0]) < 10.0, "an owner does not wait");
    lan.kill(1);
    lan.kill(0);
    lan.boot(0);
    until(&mut lan, |lan| lan.holders(V) == [0]);
}

#[test]
fn replay_reproduces_decisions() {
    let mut lan = nodes(&[150, 100], |router| router.preempt = false);
    lan.record = true;
    let mut lan = settled(lan);
    for (node, state) in [(1, Absent), (0, Absent), (1, Up)] {
        lan.track(node, NEED, state);
        lan.run(ms(20_000));
    }
    assert_eq!(lan.holders(V), [1]);
    let transition = |event: &Event| match &event.kind {
        EventKind::Transition { to, .. } => Some((event.time.mono, *to)),
        _ => None,
    };
    for node in &lan.nodes {
        let real: Vec<_> = node.events.iter().filter_map(|(_, event)| transition(event)).collect();
        let again = vrrp::replay(node.recorded.clone(), u64::MAX).unwrap();
        assert_eq!(again.iter().filter_map(transition).collect::<Vec<_>>(), real);
    }
}

/// Release 0.1.0 cannot read a router with IPVS among its `trackers`, and would drop its addresses after a downgrade.
#[test]
fn missing_ipvs_is_saved_apart_from_the_trackers() {
    let mut lan = nodes(&[150], |_| {});
    lan.nodes[0].config.needs[0].kind = vrrp::TrackKind::Ipvs;
    boot_unfit(&mut lan, 0);
    until(&mut lan, |lan| lan.holders(V) == [0]);
    lan.crash_and_resume(0);
    let saved = lan.nodes[0].engine.as_ref().unwrap().save(lan.id(0, V)).unwrap();
    assert!(saved.trackers.iter().all(|it| it.0 != vrrp::TrackKind::Ipvs));
    assert!(matches!(saved.needs[..], [(vrrp::TrackKind::Ipvs, _, Absent)]));
}
