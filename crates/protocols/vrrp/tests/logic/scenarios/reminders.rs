//! After a false takeover, a master that did not notice it is prompted to announce its addresses again.

use vrrp::State::{Backup, Master};
use vrrp::{EventKind, Input, RouterConfig, Version};

use crate::scenarios::path::{routers, transitions, watched};
use crate::scenarios::{V, lan, states, until};
use crate::support::lan::Lan;
use crate::support::{ms, unicast};

/// The firewalls of both nodes are loaded, and the master's opens before the backup has yielded, or after that.
#[test]
fn master_is_reminded_soon_after_false_takeover() {
    for (is_late, until_reminded) in [(false, 500), (true, 500), (true, 4_500)] {
        let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
        (lan.faults[0].drop_in[0], lan.faults[0].drop_out[0]) = (true, true);
        until(&mut lan, |lan| lan.state(1, V) == Master);
        lan.run(ms(10));
        (lan.faults[0].drop_in[0], lan.faults[0].drop_out[0]) = (is_late, false);
        until(&mut lan, |lan| lan.state(1, V) == Backup);
        lan.run(ms(until_reminded - 100));
        lan.faults[0].drop_in[0] = false;
        lan.nodes[0].announced.clear();
        let before = lan.nodes[1].sent;
        lan.run(ms(300));
        assert!(!lan.nodes[0].announced.is_empty(), "{is_late} {until_reminded}");
        lan.run(ms(60_000));
        assert_eq!((lan.nodes[1].sent - before, transitions(&lan)), (1, 2));
        let mut events = lan.nodes[0].events.iter();
        assert!(!events.any(|(_, event)| matches!(event.kind, EventKind::SecondMaster { .. })));
    }
}

/// The master's firewall is being loaded, so it does not notice that clients have learned the backup's hardware
/// address.
#[test]
fn master_that_missed_false_takeover_is_reminded_later() {
    let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
    (lan.faults[0].drop_in[0], lan.faults[0].drop_out[0]) = (true, true);
    lan.run(ms(400));
    assert_eq!(lan.holders(V), [0, 1]);
    lan.faults[0].drop_out[0] = false;
    lan.run(ms(2_000));
    assert_eq!(states(&lan), [Master, Backup]);
    lan.faults[0].drop_in[0] = false;
    let received = |lan: &Lan| {
        let events = lan.nodes[0].events.iter();
        events.filter(|(_, event)| matches!(event.kind, EventKind::LowerPriority { .. })).count()
    };
    assert_eq!(received(&lan), 0);
    lan.run(ms(4_000));
    assert_eq!(received(&lan), 1);
    lan.run(ms(60_000));
    assert_eq!((received(&lan), transitions(&lan)), (1, 2));
}

#[test]
fn master_is_reminded_until_it_responds() {
    for (blocked, reminders, responses) in [(8_000, 2, 1), (300_000, 7, 1), (7_200_000, 8, 0)] {
        let mut lan = watched(lan(routers(&[150, 100], Version::V2)));
        (lan.faults[0].drop_in[0], lan.faults[0].drop_out[0]) = (true, true);
        lan.run(ms(400));
        lan.faults[0].drop_out[0] = false;
        lan.run(ms(2_000));
        let before = lan.nodes[1].sent;
        lan.run(ms(blocked));
        lan.faults[0].drop_in[0] = false;
        lan.nodes[0].announced.clear();
        lan.run(ms(1_000_000));
        assert_eq!(usize::from(!lan.nodes[0].announced.is_empty()), responses, "{blocked}");
        assert_eq!((lan.nodes[1].sent - before, transitions(&lan)), (reminders, 2));
    }
}

/// How many adverts node 1 sends after a false takeover from a master that receives nothing, and all transitions.
fn reminders_and_transitions(routers: Vec<RouterConfig>) -> (u64, usize) {
    let mut lan = watched(lan(routers));
    (lan.faults[0].drop_in[0], lan.faults[0].drop_out[0]) = (true, true);
    lan.run(ms(400));
    lan.faults[0].drop_out[0] = false;
    lan.run(ms(2_000));
    let before = lan.nodes[1].sent;
    lan.run(ms(1_000_000));
    (lan.nodes[1].sent - before, transitions(&lan))
}

/// Node 0 receives nothing, and node 1 has sent so many reminders that the next one is minutes away.
fn with_unanswered_reminders(priorities: &[u8]) -> Lan {
    let mut lan = watched(lan(routers(priorities, Version::V2)));
    (lan.faults[0].drop_in[0], lan.faults[0].drop_out[0]) = (true, true);
    lan.run(ms(400));
    lan.faults[0].drop_out[0] = false;
    lan.run(ms(250_000));
    lan
}

#[test]
fn reminders_restart_after_another_takeover() {
    let mut lan = with_unanswered_reminders(&[150, 100]);
    lan.faults[0].drop_out[0] = true;
    until(&mut lan, |lan| lan.state(1, V) == Master);
    lan.faults[0].drop_out[0] = false;
    until(&mut lan, |lan| lan.state(1, V) == Backup);
    lan.run(ms(100));
    lan.faults[0].drop_in[0] = false;
    let before = lan.nodes[1].sent;
    for time in [5_000, 1_000_000] {
        lan.run(ms(time));
        assert_eq!(lan.nodes[1].sent - before, 1);
    }
}

#[test]
fn another_master_is_not_reminded() {
    let mut lan = with_unanswered_reminders(&[150, 100, 90]);
    let mut config = lan.nodes[2].config.clone();
    config.routers[0].priority = 200.try_into().unwrap();
    lan.input(2, Input::Reload(Box::new(config)));
    until(&mut lan, |lan| lan.state(2, V) == Master);
    lan.kill(0);
    let before = lan.nodes[1].sent;
    lan.run(ms(1_000_000));
    assert_eq!((lan.nodes[1].sent - before, lan.holders(V)), (0, vec![2]));
}

/// A node that mistook it for a probe would probe too, get no response, and take over from a working master.
#[test]
fn third_node_does_not_mistake_reminder_for_probe() {
    assert_eq!(reminders_and_transitions(routers(&[150, 120, 100], Version::V2)), (8, 2));
}

/// With `nopreempt` a third node would follow the sender of each reminder, and report it as the master.
#[test]
fn unicast_reminder_goes_only_to_master() {
    let mut routers = routers(&[150, 120, 100], Version::V2);
    for (node, router) in routers.iter_mut().enumerate() {
        unicast(router, node, 0, 3);
    }
    assert_eq!(reminders_and_transitions(routers), (8, 2));
}

/// A master that receives no adverts may still serve clients, and each reminder would divert them.
#[test]
fn unresponsive_master_with_virtual_mac_is_reminded_once() {
    let mut routers = routers(&[150, 100], Version::V2);
    routers.iter_mut().for_each(|router| router.adverts_draw_clients = true);
    assert_eq!(reminders_and_transitions(routers), (1, 2));
}
