//! Single moves with one connection that its client never ends.

use std::time::Duration;

use control::drain::{DrainEnd, DrainOutcome};
use handover::Input;
use vrrp::RouterId;

use crate::cluster::{Cluster, ms, node_address, setups, virtual_ip};
use crate::node::{Client, Setup};

const ROUTER: RouterId = RouterId(0);

fn start(nodes: usize, change: impl FnOnce(&mut [Setup])) -> Cluster {
    let mut setups = setups(nodes, 1, false);
    change(&mut setups);
    let mut cluster = Cluster::start(setups, 1);
    cluster.connect(virtual_ip(0), Duration::from_hours(1));
    cluster
}

fn hand_over(cluster: &mut Cluster, millis: u64) {
    cluster.command(0, |router| Input::Handover { router, deadline: None });
    cluster.run(ms(millis));
}

/// A pair in which node 0 drains.
fn draining() -> Cluster {
    let mut cluster = start(2, |_| {});
    hand_over(&mut cluster, 2000);
    assert!(cluster.neighbours[&virtual_ip(0)] == 1 && cluster.is_reachable(0));
    cluster
}

fn outcome(cluster: &Cluster) -> &DrainOutcome {
    cluster.node(0).core.outcome(ROUTER).expect("the move has ended")
}

#[test]
fn a_connection_is_reachable_at_every_moment_until_the_deadline() {
    let mut cluster = start(2, |it| it[0].deadline = ms(3000));
    hand_over(&mut cluster, 0);
    for _ in 0..3000 {
        assert!(cluster.is_reachable(0), "at {:?}", cluster.now);
        cluster.run(ms(1));
    }
    cluster.run(ms(10_000));
    assert_eq!((outcome(&cluster).end, outcome(&cluster).closed), (DrainEnd::Deadline, 1));
    cluster.check_rest();
}

#[test]
fn the_master_forwards_throughout_a_gap_that_vrrp_tolerates() {
    for offset in (0..1000).step_by(50) {
        let mut cluster = draining();
        cluster.run(ms(offset));
        cluster.slots[0].cut_until = cluster.now + ms(2000);
        for _ in 0..100 {
            cluster.run(ms(100));
            assert!(cluster.is_reachable(0), "at {:?}", cluster.now);
        }
    }
}

#[test]
fn forwarding_resumes_after_a_long_silence_or_a_crash() {
    let faults: [fn(&mut Cluster); 4] = [
        |it| it.slots[0].paused_until = it.now + ms(20_000),
        |it| it.slots[1].console_down_until = it.now + ms(20_000),
        |it| it.crash(0),
        |it| it.crash(1),
    ];
    for fault in faults {
        let mut cluster = draining();
        fault(&mut cluster);
        cluster.run(ms(23_000));
        assert!(cluster.is_reachable(0) && cluster.node(0).core.outcome(ROUTER).is_none());
    }
}

#[test]
fn the_rules_for_a_dead_node_are_removed() {
    let mut cluster = draining();
    cluster.power_off(0);
    cluster.run(ms(6500));
    cluster.check_rest();
}

#[test]
fn the_old_master_keeps_its_connections_if_the_new_one_dies() {
    let mut cluster = draining();
    cluster.power_off(1);
    cluster.run(ms(5000));
    assert!(outcome(&cluster).end == DrainEnd::Returned && cluster.is_reachable(0));
}

#[test]
fn a_firewall_that_drops_the_probe_prevents_the_drain() {
    let mut cluster = start(2, |it| it[0].filters = true);
    cluster.command(0, |router| Input::Preview {
        router,
        deadline: None,
        client: Client::Operator,
    });
    cluster.run(ms(1000));
    let obstacle = cluster.node(0).previews[0].obstacle.clone().unwrap();
    assert!(obstacle.contains("lb1: this node's firewall drops its packets"), "{obstacle}");
    assert!(cluster.is_reachable(0) && cluster.node(0).kept == Default::default());

    hand_over(&mut cluster, 3500);
    let DrainOutcome { end, closed, message, .. } = outcome(&cluster);
    assert_eq!((*end, *closed, message), (DrainEnd::NotForwarded, 1, &obstacle));
    assert!(cluster.connections[0].is_closed);
}

#[test]
fn one_forwarding_node_is_enough_and_each_refusal_is_named() {
    let mut cluster = start(3, |_| {});
    for (dead, forwarders) in [(1, &["lb2"][..]), (2, &[])] {
        cluster.power_off(dead);
        cluster.command(0, |router| Input::Preview {
            router,
            deadline: None,
            client: Client::Operator,
        });
        cluster.run(ms(5000));
        assert_eq!(cluster.node(0).previews[dead - 1].forwarders, forwarders);
    }
    let obstacles = cluster.node(0).previews.iter().map(|it| it.obstacle.as_deref());
    let expected = "no node can forward packets (198.51.100.12: no response in time; \
                    198.51.100.13: no response in time)";
    assert_eq!(Vec::from_iter(obstacles), [None, Some(expected)]);
}

#[test]
fn successor_outside_group_never_confirms_and_drain_ends() {
    let mut cluster = start(3, |it| {
        it[0].other_nodes = vec![node_address(2)];
        it[1].other_nodes.clear();
    });
    hand_over(&mut cluster, 6000);
    assert!(cluster.node(0).core.is_undecided(ROUTER));
    cluster.run(ms(2000));
    assert!(outcome(&cluster).end == DrainEnd::Interrupted && cluster.connections[0].is_closed);
}

#[test]
fn stop_shortens_deadline_permanently() {
    let mut cluster = draining();
    cluster.command(0, |_| Input::Stop { grace: ms(2000), keeps_addresses: false });
    cluster.command(0, |router| Input::Handover { router, deadline: Some(ms(100_000)) });
    cluster.run(ms(19_900));
    assert!(cluster.is_reachable(0));
    cluster.run(ms(200));
    assert!(cluster.slots[0].node.is_none(), "it has exited");
}

#[test]
fn a_handover_without_a_successor_closes_nothing() {
    for is_exclusive in [false, true] {
        let mut cluster = start(2, |it| it[0].config.routers[0].is_exclusive = is_exclusive);
        cluster.power_off(1);
        hand_over(&mut cluster, 10_000);
        assert!(cluster.is_reachable(0) && cluster.node(0).core.outcome(ROUTER).is_none());
        cluster.check_rest();
    }
}

#[test]
fn addresses_are_deprecated_from_offer_on_but_not_in_dry_run() {
    let mut cluster = start(2, |_| {});
    cluster.command(0, |router| Input::Preview {
        router,
        deadline: None,
        client: Client::Operator,
    });
    assert_eq!(cluster.node(0).kept.deprecated, []);
    hand_over(&mut cluster, 0);
    assert_eq!(cluster.node(0).kept.deprecated, [ROUTER]);
}

#[test]
fn transparent_connections_need_a_drain_of_every_member() {
    for obstacle in [None, Some(virtual_ip(1))] {
        let mut setups = setups(2, 2, true);
        (setups[0].is_transparent, setups[0].obstacle) = (true, obstacle);
        let mut cluster = Cluster::start(setups, 1);
        cluster.connect(virtual_ip(0), Duration::from_hours(1));
        hand_over(&mut cluster, 10_000);
        // The gateway has no connection of its own.
        let gateway = cluster.node(0).core.drain(RouterId(1), cluster.now);
        assert_eq!([gateway.is_some(), cluster.is_reachable(0)], [obstacle.is_none(); 2]);
        if obstacle.is_some() {
            let expected = "servers may respond through R1 (usesrc), which cannot drain";
            assert!(cluster.connections[0].is_closed && outcome(&cluster).message == expected);
        }
    }
}
