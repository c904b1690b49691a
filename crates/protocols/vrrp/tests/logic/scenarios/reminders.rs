//! After a false takeover, a master that did not notice it is prompted to announce its addresses again.

use vrrp::State::{Backup, Master};
use vrrp::{EventKind, Input, RouterConfig, Version};

use crate::scenarios::path::{routers, transitions, watched};
use crate::scenarios::{V, lan, states, until};
use crate::support::lan::Lan;
use crate::support::{ms, unicast};

/// The firewalls of both nodes are loaded, and the master's opens before the backup has yielded, or after that.
#[test]
fn a_master_is_told_soon_after_a_false_takeover() {
    for (is_late, until_told) in [(false, 500), (true, 500), (true, 4_500)] {
        let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
        (lan.faults[0].deaf[0], lan.faults[0].mute[0]) = (true, true);
        until(&mut lan, |lan| lan.state(1, V) == Master);
        lan.run(ms(10));
        (lan.faults[0].deaf[0], lan.faults[0].mute[0]) = (is_late, false);
        until(&mut lan, |lan| lan.state(1, V) == Backup);
        lan.run(ms(until_told - 100));
        lan.faults[0].deaf[0] = false;
        lan.nodes[0].announced.clear();
        let before = lan.nodes[1].sent;
        lan.run(ms(300));
        assert!(!lan.nodes[0].announced.is_empty(), "{is_late} {until_told}");
        lan.run(ms(60_000));
        assert_eq!((lan.nodes[1].sent - before, transitions(&lan)), (1, 2));
        let mut events = lan.nodes[0].events.iter();
        assert!(!events.any(|(_, event)| matches!(event.kind, EventKind::SecondMaster { .. })));
    }
}

/// Its firewall is being loaded. Clients have learned the backup's hardware address, and it has heard nothing of that.
#[test]
fn a_master_that_was_deaf_during_a_false_takeover_is_told_later() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    (lan.faults[0].deaf[0], lan.faults[0].mute[0]) = (true, true);
    lan.run(ms(400));
    assert_eq!(lan.holders(V), [0, 1]);
    lan.faults[0].mute[0] = false;
    lan.run(ms(2_000));
    assert_eq!(states(&lan), [Master, Backup]);
    lan.faults[0].deaf[0] = false;
    let told = |lan: &Lan| {
        let events = lan.nodes[0].events.iter();
        events.filter(|(_, event)| matches!(event.kind, EventKind::LowerPriority { .. })).count()
    };
    assert_eq!(told(&lan), 0);
    lan.run(ms(4_000));
    assert_eq!(told(&lan), 1);
    lan.run(ms(60_000));
    assert_eq!((told(&lan), transitions(&lan)), (1, 2));
}

#[test]
fn a_master_that_stays_deaf_is_told_until_it_answers() {
    for (deaf, most, answers) in [(8_000, 2, 1), (300_000, 7, 1), (7_200_000, 8, 0)] {
        let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
        (lan.faults[0].deaf[0], lan.faults[0].mute[0]) = (true, true);
        lan.run(ms(400));
        lan.faults[0].mute[0] = false;
        lan.run(ms(2_000));
        let before = lan.nodes[1].sent;
        lan.run(ms(deaf));
        lan.faults[0].deaf[0] = false;
        lan.nodes[0].announced.clear();
        lan.run(ms(1_000_000));
        assert_eq!(usize::from(!lan.nodes[0].announced.is_empty()), answers, "{deaf}");
        assert_eq!((lan.nodes[1].sent - before, transitions(&lan)), (most, 2));
    }
}

/// How many adverts node 1 sends after a false takeover from a master that stays deaf, and all transitions.
fn reminders_and_transitions(routers: Vec<RouterConfig>) -> (u64, usize) {
    let mut lan = watched(lan(routers));
    (lan.faults[0].deaf[0], lan.faults[0].mute[0]) = (true, true);
    lan.run(ms(400));
    lan.faults[0].mute[0] = false;
    lan.run(ms(2_000));
    let before = lan.nodes[1].sent;
    lan.run(ms(1_000_000));
    (lan.nodes[1].sent - before, transitions(&lan))
}

/// Node 1 has reminded node 0, which is deaf, so often that the next time is minutes away.
fn reminded_in_vain(priorities: &[u8]) -> Lan {
    let mut lan = watched(lan(routers(priorities, Version::V2)));
    (lan.faults[0].deaf[0], lan.faults[0].mute[0]) = (true, true);
    lan.run(ms(400));
    lan.faults[0].mute[0] = false;
    lan.run(ms(250_000));
    lan
}

#[test]
fn reminders_begin_anew_after_another_takeover() {
    let mut lan = reminded_in_vain(&[150, 100]);
    lan.faults[0].mute[0] = true;
    until(&mut lan, |lan| lan.state(1, V) == Master);
    lan.faults[0].mute[0] = false;
    until(&mut lan, |lan| lan.state(1, V) == Backup);
    lan.run(ms(100));
    lan.faults[0].deaf[0] = false;
    let before = lan.nodes[1].sent;
    for time in [5_000, 1_000_000] {
        lan.run(ms(time));
        assert_eq!(lan.nodes[1].sent - before, 1);
    }
}

#[test]
fn another_master_is_not_reminded() {
    let mut lan = reminded_in_vain(&[150, 100, 90]);
    let mut config = lan.nodes[2].config.clone();
    config.routers[0].priority = 200.try_into().unwrap();
    lan.input(2, Input::Reload(Box::new(config)));
    until(&mut lan, |lan| lan.state(2, V) == Master);
    lan.kill(0);
    let before = lan.nodes[1].sent;
    lan.run(ms(1_000_000));
    assert_eq!((lan.nodes[1].sent - before, lan.holders(V)), (0, vec![2]));
}

/// Who took it for a question would ask too, get no answer, and take over from a master that serves.
#[test]
fn a_third_node_does_not_take_a_reminder_for_a_question() {
    assert_eq!(reminders_and_transitions(routers(&[150, 120, 100], Version::V2)), (8, 2));
}

/// With `nopreempt` a third node would follow the sender of each, and name it as the master.
#[test]
fn of_unicast_peers_only_the_master_is_reminded() {
    let mut routers = routers(&[150, 120, 100], Version::V2);
    for (node, router) in routers.iter_mut().enumerate() {
        unicast(router, node, 0, 3);
    }
    assert_eq!(reminders_and_transitions(routers), (8, 2));
}

/// A master that hears no adverts may serve all the same, and each reminder would take its clients away.
#[test]
fn a_deaf_master_with_a_virtual_mac_is_told_only_once() {
    let mut routers = routers(&[150, 100], Version::V2);
    routers.iter_mut().for_each(|router| router.adverts_draw_clients = true);
    assert_eq!(reminders_and_transitions(routers), (1, 2));
}
