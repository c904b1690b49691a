//! Random clusters under conditions that adverts tolerate and BFD must tolerate too: packet loss, reordering and
//! duplication, busy machines, restarted roles, filters that drop BFD. No router may change state.

use std::time::Duration;

use fastrand::Rng;
use vrrp::{Config, EventKind, Family, GroupConfig, Version};

use super::lan::{Lan, secs};
use super::{router_at, unicast};

/// Runs one seed. Returns the failure, if any, and the number of false BFD alarms.
pub fn run(seed: u64) -> (Option<String>, usize) {
    let mut rng = Rng::with_seed(seed);
    let nodes = rng.usize(2..=4);
    let mut lan = cluster(&mut rng, nodes);
    for node in 0..nodes {
        lan.boot(node);
    }
    lan.run(Duration::from_secs(10));
    let settled = lan.now;
    lan.faults[0].loss = rng.u32(0..=1);
    lan.faults[0].duplicates = rng.u32(0..=50);
    lan.faults[0].ordered = rng.bool();
    lan.faults[0].delay.1 = Duration::from_micros(rng.u64(200..=5000));
    for _ in 0..rng.u32(10..=40) {
        let node = rng.usize(0..nodes);
        match rng.u8(0..8) {
            0 => lan.faults[0].no_bfd = rng.bool(),
            1 => {
                // A restarting role sends nothing for a moment.
                lan.pause(node, Duration::from_millis(rng.u64(0..=80)));
                lan.crash_and_resume(node);
            }
            _ => lan.pause(node, Duration::from_millis(rng.u64(0..=80))),
        }
        lan.run(Duration::from_millis(rng.u64(200..=2000)));
    }
    lan.run(Duration::from_secs(1));
    let events = lan.nodes.iter().enumerate().flat_map(|(node, it)| {
        it.events.iter().filter(|(at, _)| *at > settled).map(move |(at, event)| (node, at, event))
    });
    let mut alarms = 0;
    let mut failure = lan.broken.clone();
    for (node, at, event) in events {
        match &event.kind {
            EventKind::FalseAlarm { .. } => alarms += 1,
            EventKind::Transition { to, .. } if failure.is_none() => {
                let cause = event.cause().unwrap_or_default();
                failure = Some(format!("{:.3}: node {node} became {to}: {cause}", secs(*at)));
            }
            _ => {}
        }
    }
    (failure, alarms)
}

fn cluster(rng: &mut Rng, nodes: usize) -> Lan {
    let count = rng.usize(1..=3);
    let family = if rng.u8(0..4) == 0 { Family::V6 } else { Family::V4 };
    let version = if family == Family::V6 || rng.bool() { Version::V3 } else { Version::V2 };
    let (preempt, is_unicast, is_grouped) = (rng.bool(), rng.bool(), rng.bool());
    let distance = rng.u8(0..=40);
    let config = |node: usize| {
        let router = |n: usize| {
            let priority = 200 - distance * node as u8;
            let (name, vrid) = (format!("V{n}"), 51 + n as u8);
            let mut config = router_at(&name, node, 0, vrid, version, family, priority);
            config.preempt = preempt;
            if is_unicast {
                unicast(&mut config, node, 0, nodes);
            }
            config
        };
        let members = (0..count).map(|n| format!("V{n}")).collect();
        let group = GroupConfig { name: "G".into(), members, ..GroupConfig::default() };
        let groups = if is_grouped { vec![group] } else { Vec::new() };
        Config { routers: (0..count).map(router).collect(), groups, ..Config::default() }
    };
    let mut lan = Lan::new((0..nodes).map(config).collect(), 1, rng.u64(..));
    lan.bfd.responds = true;
    lan
}
