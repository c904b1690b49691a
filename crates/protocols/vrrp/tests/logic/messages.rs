//! Message texts: the lines that operators search for, causes and hints.

use vrrp::{Config, Family, Input, RouterConfig, TrackerId, TrackerState, Version};

use crate::support::lan::Lan;
use crate::support::{ms, router, script, vip};

const V: &str = "V";

fn lan(routers: Vec<RouterConfig>) -> Lan {
    let config = |router| Config { routers: vec![router], ..Config::default() };
    let mut lan = Lan::new(routers.into_iter().map(config).collect(), 1, 1);
    for node in 0..lan.nodes.len() {
        lan.boot(node);
    }
    lan.run(ms(10_000));
    lan
}

/// Line, cause and hint of each event of a node since the last call.
fn messages(lan: &mut Lan, node: usize) -> Vec<String> {
    lan.nodes[node]
        .events
        .drain(..)
        .map(|(_, event)| {
            let cause = event.cause().map_or(String::new(), |cause| format!(" | {cause}"));
            let hint = event.hint().map_or(String::new(), |hint| format!(" | hint: {hint}"));
            format!("{event}{cause}{hint}")
        })
        .collect()
}

fn router_v2(node: usize, priority: u8) -> RouterConfig {
    router(V, node, Version::V2, Family::V4, priority)
}

#[test]
fn router_life_cycle_is_logged() {
    let mut first = router_v2(0, 150);
    first.tracks = vec![script(1, Some(-60))];
    let mut lan = lan(vec![first, router_v2(1, 100)]);
    assert_eq!(
        messages(&mut lan, 0),
        [
            "(V) Entering BACKUP STATE (init) | it is starting",
            "(V) Receive advertisement timeout | no advert was received from a master for 3.414 s",
            "(V) Entering MASTER STATE | no advert was received from a master for 3.414 s",
            "(V) MASTER, and no advert received from another router for 3.414 s | hint: if there is another \
             router, check that its adverts reach this interface (tcpdump -i eth0 proto 112), \
             that no firewall drops IP protocol 112, and that the switch forwards the multicast \
             group",
        ]
    );
    assert_eq!(
        messages(&mut lan, 1),
        [
            "(V) Entering BACKUP STATE (init) | it is starting",
            "(V) first advert from 198.51.100.1 (priority 150)",
            "(V) master is 198.51.100.1 (priority 150)",
        ]
    );
    lan.input(0, Input::Tracker { id: TrackerId(1), state: TrackerState::Down });
    lan.run(ms(8000));
    assert_eq!(
        messages(&mut lan, 0),
        [
            "(V) Changing effective priority from 150 to 90 | base 150 - 60 (script chk1)",
            "(V) first advert from 198.51.100.2 (priority 100)",
            "(V) Master received advert from 198.51.100.2 with higher priority 100, ours 90",
            "(V) Entering BACKUP STATE | 198.51.100.2 advertises priority 100, ours is 90",
        ]
    );
    assert_eq!(
        messages(&mut lan, 1),
        [
            "(V) received lower priority (90) advert from 198.51.100.1 - discarding",
            "(V) Receive advertisement timeout | the master 198.51.100.1 has priority 90, ours is \
             100",
            "(V) Entering MASTER STATE | the master 198.51.100.1 has priority 90, ours is 100",
        ]
    );
    lan.kill(1);
    lan.run(ms(5000));
    let lines = messages(&mut lan, 0);
    assert!(
        lines[1].starts_with(
            "(V) Entering MASTER STATE | no advert was received from the master 198.51.100.2 (priority \
             100) for 3.648"
        ),
        "{lines:?}"
    );
    lan.input(0, Input::Stop);
    lan.run(ms(2000));
    assert_eq!(
        messages(&mut lan, 0),
        [
            "(V) sent 0 priority; waiting up to 1.046 s for a new master",
            "(V) no advert from a successor within 1.046 s",
            "(V) Entering INIT STATE (stop) | of a planned stop",
        ]
    );
}

#[test]
fn fault_messages_name_the_cause() {
    let mut first = router_v2(0, 150);
    first.tracks = vec![script(1, None)];
    let mut lan = lan(vec![first]);
    lan.input(0, Input::Tracker { id: TrackerId(1), state: TrackerState::Up });
    messages(&mut lan, 0);
    lan.input(0, Input::Tracker { id: TrackerId(1), state: TrackerState::Down });
    assert_eq!(messages(&mut lan, 0), ["(V) Entering FAULT STATE | script chk1 is down"]);
    let router = lan.id(0, V);
    lan.input(0, Input::SourceAddress { router, address: None });
    let view = lan.nodes[0].engine.as_ref().unwrap().router(router).unwrap();
    let faults: Vec<String> = view.faults.iter().map(ToString::to_string).collect();
    assert_eq!(faults, ["script chk1 is down", "there is no source address for adverts"]);
}

#[test]
fn obstacle_is_reported_and_survives_reload() {
    let mut lan = lan(vec![router_v2(0, 150)]);
    messages(&mut lan, 0);
    let router = lan.id(0, V);
    lan.input(0, Input::Obstacle { router, text: "cannot listen".to_owned() });
    assert_eq!(messages(&mut lan, 0), ["(V) Entering FAULT STATE | cannot listen"]);
    let faults = |lan: &Lan| -> Vec<String> {
        let view = lan.nodes[0].engine.as_ref().unwrap().router(router).unwrap();
        view.faults.iter().map(ToString::to_string).collect()
    };
    let config = Config { routers: vec![router_v2(0, 150)], ..Config::default() };
    lan.input(0, Input::Reload(Box::new(config)));
    assert_eq!(faults(&lan), ["cannot listen"]);
    let saved = serde_json::to_string(&lan.nodes[0].engine.as_ref().unwrap().save(router)).unwrap();
    assert!(saved.contains(r#""fault":"no-source-address""#), "earlier versions read it: {saved}");
    lan.input(0, Input::SourceAddress { router, address: None });
    assert_eq!(faults(&lan), ["there is no source address for adverts"]);
}

#[test]
fn address_list_mismatch_is_reported() {
    let mut other = router_v2(1, 100);
    other.addresses = vec![vip(51, Family::V4), vip(52, Family::V4)];
    let mut lan = lan(vec![router_v2(0, 150), other]);
    assert!(
        messages(&mut lan, 1).contains(
            &"(V) address list of 198.51.100.1 differs from ours (without 203.0.113.52) | hint: the \
          virtual_ipaddress lists of all routers of a group must be the same"
                .to_owned()
        )
    );
    // The other node receives no adverts, so it becomes a second master.
    messages(&mut lan, 0);
    lan.faults[0].drop_out = vec![true, false];
    lan.run(ms(6000));
    let lines = messages(&mut lan, 0);
    assert_eq!(
        lines[..5],
        [
            "(V) address list of 198.51.100.2 differs from ours (also 203.0.113.52) | hint: the \
             virtual_ipaddress lists of all routers of a group must be the same",
            "(V) first advert from 198.51.100.2 (priority 100)",
            "(V) Received advert from 198.51.100.2 with lower priority 100, ours 150, forcing new \
             election",
            "(V) Received advert from 198.51.100.2 with lower priority 100, ours 150, forcing new \
             election",
            "(V) 198.51.100.2 is MASTER too (priority 100), for 1 s now | hint: its addresses \
             differ (also 203.0.113.52)",
        ]
    );
}
