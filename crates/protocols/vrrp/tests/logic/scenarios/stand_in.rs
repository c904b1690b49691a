//! A backup that would win an election does not permanently replace a master that only BFD has lost.

use std::time::Duration;

use vrrp::State::Master;
use vrrp::{Config, EventKind, Family, GroupConfig, Input, TrackerState, Version};

use crate::scenarios::path::routers;
use crate::scenarios::{V, lan, until};
use crate::support::lan::Lan;
use crate::support::{ms, router_at, script};

const NAMES: [&str; 2] = [V, "W"];

/// The first node is MASTER, and the others monitor it. Two links make a sync group. No `delay` means `nopreempt`.
fn cluster(priorities: &[u8], links: usize, delay: Option<u64>) -> Lan {
    let config = |(node, &priority): (usize, &u8)| {
        let router = |n: usize| {
            let vrid = 51 + n as u8;
            let mut it = router_at(NAMES[n], node, n, vrid, Version::V2, Family::V4, priority);
            it.preempt = delay.is_some();
            it.tracks = vec![script(1, Some(-20))];
            it.preempt_delay = Duration::from_secs(delay.unwrap_or(0));
            it
        };
        let members = NAMES.map(String::from).into();
        let group = GroupConfig { name: "G".into(), members, ..GroupConfig::default() };
        let groups = (links > 1).then_some(group).into_iter().collect();
        Config { routers: (0..links).map(router).collect(), groups, ..Config::default() }
    };
    let mut lan = Lan::new(priorities.iter().enumerate().map(config).collect(), 2, 1);
    lan.bfd.responds = true;
    for node in 0..priorities.len() {
        lan.boot(node);
        lan.run(ms(10_000));
    }
    assert!(lan.holders(V) == [0] && lan.bfd.is_up(1));
    lan.nodes.iter_mut().for_each(|node| node.events.clear());
    lan
}

fn cut_off(lan: &mut Lan, node: usize, is_cut: bool) {
    lan.faults.iter_mut().for_each(|faults| faults.partition[node] = is_cut.into());
}

fn transitions(lan: &Lan, node: usize) -> usize {
    let events = lan.nodes[node].events.iter();
    events.filter(|(_, event)| matches!(event.kind, EventKind::Transition { .. })).count()
}

#[test]
fn brief_packet_loss_does_not_replace_master() {
    for (priorities, delay) in [
        (&[100, 150][..], None),
        (&[100, 150], Some(300)),
        (&[100, 100], None),
        (&[100, 100], Some(0)),
        (&[2, 254], None),
        (&[100, 150, 50], None),
    ] {
        for (links, node, crashes) in [(1, 0, false), (1, 1, false), (1, 1, true), (2, 1, false)] {
            let mut lan = cluster(priorities, links, delay);
            lan.no_gap = vec![V.into()];
            cut_off(&mut lan, node, true);
            lan.run(ms(400));
            assert_eq!(lan.holders(V), [0, 1], "the backup takes over during the outage");
            if crashes {
                lan.crash_and_resume(1);
            }
            cut_off(&mut lan, node, false);
            lan.run(ms(20_000));
            let found = (lan.holders(V), transitions(&lan, 0), &lan.broken);
            assert_eq!(found, (vec![0], 0, &None), "{priorities:?} {delay:?} {links} {node}");
        }
    }
}

/// If the master returns near the master-down time, either node may stay MASTER, but both must never yield.
#[test]
fn one_master_remains_whenever_lost_master_returns() {
    for (links, is_paused) in [(1, false), (1, true), (2, false), (2, true)] {
        for away in (300..5_000).step_by(47) {
            let mut lan = cluster(&[100, 150], links, None);
            lan.no_gap = NAMES[..links].iter().map(ToString::to_string).collect();
            if is_paused {
                lan.pause(0, ms(away));
            }
            cut_off(&mut lan, 0, !is_paused);
            lan.run(ms(away));
            cut_off(&mut lan, 0, false);
            lan.run(ms(1_500));
            let holders = lan.holders(V);
            assert_eq!((lan.holders(NAMES[links - 1]), &lan.broken), (holders.clone(), &None));
            let expected = match away {
                ..1_900 => holders == [0],
                3_500.. => holders == [1],
                _ => holders.len() == 1,
            };
            assert!(expected, "{links} {is_paused} {away}: {holders:?}");
        }
    }
}

#[test]
fn dead_master_is_replaced_quickly_and_permanently() {
    let interruptions: [fn(&mut Lan); 4] = [
        |_| {},
        |lan| lan.boot(0),
        |lan| lan.crash_and_resume(1),
        |lan| lan.input(1, Input::Handover { router: lan.id(1, V) }),
    ];
    for interruption in interruptions {
        for links in [1, 2] {
            let mut lan = cluster(&[100, 150], links, Some(300));
            lan.kill(0);
            assert!(until(&mut lan, |lan| lan.state(1, V) == Master) < 250.0);
            interruption(&mut lan);
            lan.run(ms(3_500));
            // It would preempt a priority below its own.
            lan.nodes[0].config.routers.iter_mut().for_each(|it| it.preempt_delay = ms(0));
            lan.boot(0);
            lan.run(ms(20_000));
            assert_eq!(
                (lan.holders(V), transitions(&lan, 1), &lan.broken),
                (vec![1], links, &None)
            );
        }
    }
}

/// Both probe with the same priority. If they kept it as MASTER, the better one could not be determined.
#[test]
fn better_of_two_stand_ins_replaces_dead_master() {
    for (priorities, best) in [([100, 150, 120], 1), ([100, 120, 150], 2), ([100, 100, 100], 2)] {
        let mut lan = cluster(&priorities, 1, None);
        lan.kill(0);
        lan.run(ms(300));
        assert_eq!(lan.holders(V), [best], "{priorities:?}");
        lan.run(ms(10_000));
        assert_eq!((lan.holders(V), transitions(&lan, best)), (vec![best], 1), "{priorities:?}");
    }
}

/// Only a group's first member defers to the higher address.
#[test]
fn better_of_two_stand_in_groups_replaces_dead_master() {
    for priorities in [[100, 150, 120], [100, 110, 100]] {
        for delay in [None, Some(300)] {
            let mut lan = cluster(&priorities, 2, delay);
            lan.kill(0);
            for wait in [500, 10_000] {
                lan.run(ms(wait));
                for name in NAMES {
                    assert_eq!(lan.holders(name), [1], "{priorities:?} {delay:?}");
                }
            }
        }
    }
}

/// The delay may be running because the master's check has failed.
#[test]
fn preempt_delay_continues_during_stand_in() {
    for (links, crashes) in [(1, false), (1, true), (2, false)] {
        let mut lan = cluster(&[100, 150], links, Some(30));
        cut_off(&mut lan, 1, true);
        lan.run(ms(400));
        assert_eq!(lan.holders(V), [0, 1]);
        if crashes {
            lan.crash_and_resume(1);
        }
        cut_off(&mut lan, 1, false);
        lan.run(ms(18_000));
        assert_eq!(lan.holders(V), [0]);
        lan.run(ms(7_000));
        assert_eq!((lan.holders(V), &lan.broken), (vec![1], &None), "{links} {crashes}");
    }
}

/// Otherwise the clients would stay with a backup that has released the addresses.
#[test]
fn bfd_is_unused_if_master_does_not_announce_again() {
    for backup in [90, 150] {
        let routers = [100, backup].into_iter().enumerate().map(|(node, priority)| {
            let mut it = router_at(V, node, 0, 51, Version::V2, Family::V4, priority);
            (it.preempt, it.garp.lower_prio_repeat) = (false, 0);
            it
        });
        let mut lan = crate::scenarios::lan(routers.collect());
        lan.bfd.responds = true;
        for node in [0, 1] {
            lan.boot(node);
            lan.run(ms(10_000));
        }
        cut_off(&mut lan, 0, true);
        lan.run(ms(1_500));
        assert_eq!(lan.holders(V), [0]);
    }
}

/// The third node discards the stand-in's adverts, and its master-down timer expires at the same time.
#[test]
fn a_third_node_of_the_same_priority_without_bfd_does_not_move_the_addresses_again() {
    let mut lan = cluster(&[100, 100, 100], 1, Some(0));
    lan.nodes[2].config.routers[0].fast_takeover = false;
    lan.kill(2);
    lan.boot(2);
    lan.run(ms(10_000));
    lan.nodes[2].events.clear();
    lan.kill(0);
    lan.run(ms(10_000));
    assert_eq!((lan.holders(V), transitions(&lan, 2)), (vec![1], 0));
}

/// BFD fails for half a second. This lowers the master's priority (`track_bfd`), which the backup does not know yet
/// when it probes.
fn disturb_bfd(lan: &mut Lan) {
    lan.track(0, 1, TrackerState::Down);
    lan.faults[0].no_bfd = true;
    lan.run(ms(500));
    lan.track(0, 1, TrackerState::Up);
    lan.faults[0].no_bfd = false;
}

#[test]
fn probe_does_not_preempt_master_whose_priority_just_dropped() {
    for delay in [None, Some(0)] {
        for phase in 0..20 {
            let mut lan = cluster(&[110, 100], 1, delay);
            lan.run(ms(50 * phase));
            disturb_bfd(&mut lan);
            lan.run(ms(10_000));
            let changes = [0, 1].map(|node| transitions(&lan, node));
            assert_eq!((lan.holders(V), changes), (vec![0], [0, 0]), "{delay:?} {phase}");
        }
    }
}

/// With a long interval, BFD is used again before the first probe has expired. The master's own `fast_takeover` does
/// not keep a backup from probing.
#[test]
fn second_probe_does_not_preempt_master_whose_priority_just_dropped() {
    let mut routers = routers(&[110, 100], Version::V2);
    for router in &mut routers {
        router.advert_interval = Duration::from_secs(5);
        router.tracks = vec![script(1, Some(-20))];
    }
    routers[0].fast_takeover = false;
    let mut lan = lan(routers);
    lan.bfd.responds = true;
    (0..2).for_each(|node| lan.boot(node));
    lan.run(ms(32_000));
    lan.nodes.iter_mut().for_each(|node| node.events.clear());
    for round in 0..2 {
        assert!(lan.bfd.is_up(1), "{round}");
        disturb_bfd(&mut lan);
        lan.run(ms(12_000));
        assert_eq!([0, 1].map(|node| transitions(&lan, node)), [0, 0], "{round}");
    }
}

#[test]
fn a_master_whose_priority_has_just_fallen_yields_to_one_that_has_taken_over() {
    let mut lan = cluster(&[110, 100], 1, Some(0));
    cut_off(&mut lan, 0, true);
    lan.run(ms(10_000));
    lan.track(0, 1, TrackerState::Down);
    cut_off(&mut lan, 0, false);
    let waited = until(&mut lan, |lan| lan.holders(V) == [1]);
    assert!(waited < 1150.0, "{waited}");
}
