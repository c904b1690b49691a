//! Random commands and faults. `STANDFAST_SEEDS` sets the number of runs, and `STANDFAST_SEED` replays one.

use std::num::NonZeroU8;
use std::panic::catch_unwind;

use control::drain::DrainEnd;
use fastrand::Rng;
use handover::{Event, Input};
use vrrp::{State, Time};

use crate::cluster::{Cluster, ms, setups, virtual_ip};
use crate::node::Client;

#[test]
#[expect(clippy::disallowed_methods, reason = "only the core must not read the environment")]
fn random_moves_keep_the_invariants() {
    let variable = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let seeds = match variable("STANDFAST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("STANDFAST_SEEDS").unwrap_or(200),
    };
    let (mut failed, mut drains) = (Vec::new(), 0);
    for seed in seeds.clone() {
        match catch_unwind(|| play(seed)) {
            Ok(count) => drains += count,
            Err(_) => failed.push(seed),
        }
    }
    assert_eq!(failed, [0; 0], "these seeds fail");
    assert!(drains as u64 >= (seeds.end - seeds.start) / 2, "only {drains} drains");
}

/// Returns the number of drains. Even seeds have only faults that VRRP tolerates, in a group that can forward.
fn play(seed: u64) -> usize {
    let (mut rng, is_mild) = (Rng::with_seed(!seed), seed.is_multiple_of(2));
    let mut setups = setups(rng.usize(2..=3), rng.u8(1..=2), rng.bool());
    let (has_vmac, is_exclusive) = (rng.u8(..4) == 0, rng.u8(..4) == 0);
    for it in &mut setups {
        (it.has_vmac, it.deadline) = (has_vmac, ms(rng.u64(1000..20_000)));
        it.config.routers.iter_mut().for_each(|it| it.is_exclusive = is_exclusive);
        it.is_transparent = rng.u8(..4) == 0;
        it.obstacle = (!is_mild && rng.u8(..8) == 0).then(|| virtual_ip(1));
        it.filters = !is_mild && rng.u8(..8) == 0;
        if !is_mild && rng.u8(..8) == 0 {
            it.other_nodes.clear();
        }
    }
    let mut cluster = Cluster::start(setups, seed);
    cluster.is_traced = std::env::var_os("STANDFAST_SEED").is_some();
    cluster.job_time = if is_mild || rng.bool() { 30 } else { 1500 };
    let (mut next_fault, mut rules_back, mut drains) = (cluster.now, cluster.now, 0);
    for _ in 0..24 {
        cluster.connect(virtual_ip(rng.u8(..2)), ms(rng.u64(..30_000)));
        let node = rng.usize(..cluster.slots.len());
        if cluster.slots[node].node.is_none() {
            cluster.boot(node);
        } else if cluster.now < cluster.slots[node].paused_until {
            // A paused node takes no action.
        } else if rng.u8(..3) > 0 {
            command(&mut cluster, node, is_mild);
        } else if !is_mild {
            any_fault(&mut cluster, node);
        } else if next_fault <= cluster.now {
            let (end, has_lost_rules) = tolerated_fault(&mut cluster, node);
            next_fault = end + ms(4000);
            rules_back = if has_lost_rules { end + ms(2700) } else { rules_back };
        }
        // Vary the delay, so that commands arrive in every phase.
        let longest = [5, 200, 5000][rng.usize(..3)];
        cluster.run(ms(rng.u64(..longest)));
        if is_mild {
            check_drains(&cluster, rules_back);
        }
        let events = cluster
            .slots
            .iter_mut()
            .filter_map(|it| it.node.as_mut())
            .flat_map(|it| it.events.drain(..));
        drains += events.filter(|it| matches!(it, Event::DrainStarted { .. })).count();
    }
    cluster.run(ms(60_000));
    cluster.check_rest();
    drains
}

/// Invariant: a fault that VRRP tolerates ends no drain, and the master forwards for every drain that it has confirmed.
fn check_drains(cluster: &Cluster, rules_back: Time) {
    for (number, node) in cluster.slots.iter().enumerate() {
        let Some(node) = &node.node else { continue };
        for router in node.machine.engine.routers() {
            let outcome = node.core.outcome(router);
            assert!(outcome.is_none_or(|it| it.end != DrainEnd::Interrupted), "{outcome:?}");
            let drain = node.core.drain(router, cluster.now);
            let is_promised = rules_back <= cluster.now && !node.core.is_undecided(router);
            for address in drain.filter(|_| is_promised).into_iter().flat_map(|it| it.addresses) {
                let masters = cluster.slots.iter().filter_map(|it| it.node.as_ref());
                // Two masters mean that VRRP has not tolerated the fault: a resignation was lost.
                if let [master] =
                    Vec::from_iter(masters.filter(|it| it.held().contains(&address)))[..]
                {
                    let mut rules =
                        master.rules.values().filter(|it| it.name == number.to_string());
                    let has_rules =
                        rules.any(|it| it.offers.iter().any(|it| it.address == address));
                    assert!(has_rules, "the master does not forward {address} to node {number}");
                }
            }
        }
    }
}

fn command(cluster: &mut Cluster, node: usize, is_mild: bool) {
    if cluster.node(node).is_stopping {
        return;
    }
    let engine = &cluster.node(node).machine.engine;
    let routers: Vec<_> = engine.routers().collect();
    let is_master =
        engine.state(routers[0]) == Some(State::Master) && !engine.is_yielding(routers[0]);
    let (client, is_proxy_gone) = (Client::Operator, !cluster.node(node).proxy_waits);
    let deadline = (cluster.rng.u8(..4) == 0).then(|| ms(cluster.rng.u64(..4) * 1000));
    match cluster.rng.u8(..12) {
        0..4 => cluster.command(node, |router| Input::Handover { router, deadline }),
        4..6 => cluster.command(node, |router| Input::Reclaim { router, client }),
        6 if is_master => {
            cluster.command(node, |router| Input::Preview { router, deadline, client });
        }
        7 if is_proxy_gone => cluster.command(node, |_| Input::ProxyGone),
        8 => cluster.command(node, |_| Input::ProxyStops(routers)),
        9 if !is_mild => {
            cluster.command(node, |_| Input::Stop { grace: ms(2000), keeps_addresses: false });
        }
        _ => reload(cluster, node, is_mild),
    }
}

fn reload(cluster: &mut Cluster, node: usize, is_mild: bool) {
    let (config, rng) = (&mut cluster.setups[node].config, &mut cluster.rng);
    let (index, extra) = (rng.usize(..config.routers.len()), virtual_ip(10 + node as u8));
    match rng.u8(..if is_mild { 2 } else { 4 }) {
        0 => {
            let priority = NonZeroU8::new(rng.u8(1..25) * 10 + node as u8).unwrap();
            config.routers.iter_mut().for_each(|it| it.priority = priority);
        }
        1 => {
            config.routers[index].name.push('x');
            let names: Vec<_> = config.routers.iter().map(|it| it.name.clone()).collect();
            config.groups.iter_mut().for_each(|it| it.members.clone_from(&names));
        }
        // An address is added, or moves to another router.
        2 => {
            config.routers.iter_mut().for_each(|it| it.addresses.retain(|ip| *ip != extra));
            config.routers[index].addresses.push(extra);
        }
        // The second router is removed for a moment.
        _ => {
            let mut without = config.clone();
            without.routers.truncate(1);
            cluster.act(node, |it, now| it.reload(without, now));
        }
    }
    let config = cluster.setups[node].config.clone();
    cluster.act(node, |it, now| it.reload(config, now));
}

/// Returns when the fault ends, and whether rules may be lost until then.
fn tolerated_fault(cluster: &mut Cluster, node: usize) -> (Time, bool) {
    let is_backup = cluster.node(node).held().is_empty();
    let [short, long] = [2000, 15_000].map(|max| cluster.now + ms(cluster.rng.u64(..max)));
    let slot = &mut cluster.slots[node];
    match cluster.rng.u8(..4) {
        0 => slot.cut_until = short,
        1 => slot.paused_until = short,
        2 if is_backup => {
            slot.paused_until = long;
            return (long, true);
        }
        _ => {
            cluster.crash(node);
            return (cluster.now, true);
        }
    }
    (short, false)
}

fn any_fault(cluster: &mut Cluster, node: usize) {
    let until = cluster.now + ms(cluster.rng.u64(..12_000));
    let slot = &mut cluster.slots[node];
    match cluster.rng.u8(..7) {
        0 => slot.cut_until = until,
        1 => slot.paused_until = until,
        2 => slot.console_down_until = until,
        3 => cluster.power_off(node),
        4 => cluster.command(node, |_| Input::Interrupt("a script stops the proxy".to_owned())),
        5 => cluster.act(node, |it, now| {
            let router = it.machine.engine.routers().next().expect("a router");
            let address = it.machine.engine.source(router);
            it.vrrp(vrrp::Input::SourceAddress { router, address: None }, now);
            it.vrrp(vrrp::Input::SourceAddress { router, address }, now);
        }),
        _ if cluster.node(node).is_stopping => {}
        _ => cluster.crash(node),
    }
}
