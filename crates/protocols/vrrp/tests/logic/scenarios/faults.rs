//! Trackers, missing addresses and duplicate router ids: faults and changes of the priority.

use vrrp::State::{Backup, Fault, Init, Master};
use vrrp::{Announced, Config, Family, Input, NotifyKind, Track, TrackerState, Version};

use crate::scenarios::{V, fifo, lan, lines, pair, settled, states, tracker, until};
use crate::support::lan::Lan;
use crate::support::{address, ms, router, script, unicast};

#[test]
fn weights_change_the_priority_and_so_the_master() {
    let mut first = router(V, 0, Version::V2, Family::V4, 110);
    first.tracks = vec![script(1, Some(-20))];
    let mut lan = settled(lan(vec![first, router(V, 1, Version::V2, Family::V4, 100)]));
    tracker(&mut lan, 0, 1, TrackerState::Up);
    lan.run(ms(5000));
    assert_eq!(states(&lan), [Master, Backup]);
    lines(&mut lan, 0);
    tracker(&mut lan, 0, 1, TrackerState::Down);
    lan.run(ms(6000));
    assert_eq!(states(&lan), [Backup, Master]);
    let text = lines(&mut lan, 0);
    assert_eq!(text[0], "(V) Changing effective priority from 110 to 90");
    assert!(text.contains(
        &"(V) Master received advert from 198.51.100.2 with higher priority 100, ours 90".into()
    ));
    tracker(&mut lan, 0, 1, TrackerState::Up);
    lan.run(ms(6000));
    assert_eq!(states(&lan), [Master, Backup]);
}

#[test]
fn healthier_node_wins_when_nodes_start_together() {
    for (weight, state, expected) in
        [(-60, TrackerState::Down, [Backup, Master]), (60, TrackerState::Up, [Master, Backup])]
    {
        let priority = if weight < 0 { 150 } else { 50 };
        let mut routers = [(0, priority), (1, 100)]
            .map(|(node, priority)| router(V, node, Version::V2, Family::V4, priority));
        routers.iter_mut().for_each(|router| router.preempt = false);
        routers[0].tracks = vec![script(1, Some(weight))];
        let mut lan = lan(routers.into());
        lan.boot(0);
        lan.boot(1);
        lan.run(ms(20));
        tracker(&mut lan, 0, 1, state);
        lan.run(ms(10_000));
        assert_eq!(states(&lan), expected);
    }
}

#[test]
fn a_failure_without_weight_is_a_fault_and_resigns() {
    let mut first = router(V, 0, Version::V2, Family::V4, 150);
    first.tracks = vec![script(1, None)];
    let mut lan = lan(vec![first, router(V, 1, Version::V2, Family::V4, 100)]);
    lan.boot(0);
    lan.boot(1);
    assert_eq!(lan.state(0, V), Init, "waits for the first result");
    lan.run(ms(1000));
    tracker(&mut lan, 0, 1, TrackerState::Up);
    lan.run(ms(8000));
    assert_eq!(states(&lan), [Master, Backup]);
    tracker(&mut lan, 0, 1, TrackerState::Down);
    assert_eq!(lan.state(0, V), Fault);
    assert_eq!(lan.holders(V), Vec::<usize>::new());
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
    assert!((609.0..610.0).contains(&waited), "{waited}");
    tracker(&mut lan, 0, 1, TrackerState::Up);
    assert_eq!(lan.state(0, V), Backup);
    let waited = until(&mut lan, |lan| lan.state(0, V) == Master);
    assert!((3414.0..3415.0).contains(&waited), "a full timer: {waited}");
    assert_eq!(
        fifo(&mut lan, 0),
        ["BACKUP", "MASTER", "FAULT", "BACKUP", "MASTER"].map(|s| format!("INSTANCE V {s} 150"))
    );
}

#[test]
fn a_backup_that_awaits_a_first_result_replaces_only_a_dead_master() {
    let succeeds: fn(&mut Lan) = |lan| lan.track(0, 2, TrackerState::Up);
    let master_dies: fn(&mut Lan) = |lan| lan.kill(1);
    for then in [succeeds, master_dies] {
        let mut first = router(V, 0, Version::V2, Family::V4, 110);
        first.tracks = vec![script(1, Some(-20))];
        let mut lan = settled(lan(vec![first, router(V, 1, Version::V2, Family::V4, 100)]));
        tracker(&mut lan, 0, 1, TrackerState::Down);
        lan.run(ms(6000));
        let mut config = lan.nodes[0].config.clone();
        config.routers[0].tracks = vec![script(2, None)];
        lan.input(0, Input::Reload(Box::new(config)));
        lan.run(ms(10_000));
        assert_eq!(states(&lan), [Backup, Master]);
        let engine = lan.nodes[0].engine.as_ref().unwrap();
        assert_eq!(engine.router(lan.id(0, V)).unwrap().waiting_for.len(), 1);
        then(&mut lan);
        lan.run(ms(6000));
        assert_eq!(lan.state(0, V), Master);
    }
}

#[test]
fn after_a_wait_unicast_peers_learn_the_source_address() {
    let announced = |tracks: Vec<Track>| {
        let mut first = router(V, 0, Version::V2, Family::V4, 150);
        unicast(&mut first, 0, 0, 2);
        first.tracks = tracks;
        let mut lan = lan(vec![first]);
        lan.boot(0);
        lan.run(ms(1000));
        tracker(&mut lan, 0, 1, TrackerState::Up);
        lan.run(ms(1000));
        assert_eq!(lan.state(0, V), Backup);
        lan.nodes[0].announced.iter().map(|(_, what, _)| *what).collect::<Vec<_>>()
    };
    assert_eq!(announced(vec![script(1, None)]), [Announced::Source]);
    assert_eq!(announced(Vec::new()), []);
}

#[test]
fn a_missing_source_address_is_a_fault() {
    let mut lan = settled(pair(150, 100));
    let id = lan.id(0, V);
    lan.input(0, Input::SourceAddress { router: id, address: None });
    assert_eq!(lan.state(0, V), Fault);
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
    assert!(waited < 610.0, "it resigned: {waited}");
    let source = Some(address(0, 0, Family::V4));
    lan.input(0, Input::SourceAddress { router: id, address: source });
    until(&mut lan, |lan| lan.state(0, V) == Master);
}

#[test]
fn duplicate_vrid_puts_second_router_in_fault() {
    let config = Config {
        routers: vec![
            router("V", 0, Version::V2, Family::V4, 150),
            router("W", 0, Version::V2, Family::V4, 150),
        ],
        ..Config::default()
    };
    let mut lan = Lan::new(vec![config], 1, 1);
    lan.boot(0);
    assert_eq!((lan.state(0, "V"), lan.state(0, "W")), (Backup, Fault));
}

#[test]
fn priority_changes_are_notified_on_request() {
    let mut config = router(V, 0, Version::V2, Family::V4, 100);
    config.tracks = vec![script(1, Some(10))];
    config.notify_priority_changes = true;
    let mut lan = settled(lan(vec![config]));
    tracker(&mut lan, 0, 1, TrackerState::Up);
    let notified: Vec<_> = lan.nodes[0].notified.iter().map(|(_, n)| n.kind).collect();
    assert_eq!(notified, [NotifyKind::Backup, NotifyKind::Master, NotifyKind::MasterPriority(110)]);
}
