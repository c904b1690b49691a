//! Scenarios with two or three nodes, which check timing, states and the holder of the addresses.

mod bursts;
mod election;
mod faults;
mod groups;
mod handover;
mod path;
mod reminders;
mod stand_in;
mod unfit;

use std::time::Duration;

use vrrp::{
    Cause, Config, Family, Input, RouterConfig, State, Subject, TrackerId, TrackerState, Version,
};

use crate::support::lan::{Lan, secs};
use crate::support::{ms, router};

const V: &str = "V";

/// A LAN of nodes with one router "V" each.
fn lan(routers: Vec<RouterConfig>) -> Lan {
    let configs = routers
        .into_iter()
        .map(|router| Config { routers: vec![router], ..Config::default() })
        .collect();
    Lan::new(configs, 2, 1)
}

/// Two v2 nodes over IPv4 with these priorities.
fn pair(a: u8, b: u8) -> Lan {
    lan(vec![router(V, 0, Version::V2, Family::V4, a), router(V, 1, Version::V2, Family::V4, b)])
}

/// Boots all nodes and runs until the first election is over.
fn settled(mut lan: Lan) -> Lan {
    for node in 0..lan.nodes.len() {
        lan.boot(node);
    }
    lan.run(ms(10_000));
    assert_eq!(lan.broken, None);
    lan
}

fn states(lan: &Lan) -> Vec<State> {
    (0..lan.nodes.len()).map(|node| lan.state(node, V)).collect()
}

/// Runs until `done` is true, and returns the elapsed milliseconds.
fn until(lan: &mut Lan, done: impl FnMut(&Lan) -> bool) -> f64 {
    let start = lan.now;
    assert!(lan.run_until(Duration::from_secs(60), done), "within a minute");
    assert_eq!(lan.broken, None);
    (secs(lan.now) - secs(start)) * 1e3
}

/// Log lines of a node since the last call.
fn lines(lan: &mut Lan, node: usize) -> Vec<String> {
    lan.nodes[node].events.drain(..).map(|(_, event)| event.to_string()).collect()
}

/// Notifications of a node since the last call, as FIFO lines.
fn fifo(lan: &mut Lan, node: usize) -> Vec<String> {
    lan.nodes[node]
        .notified
        .drain(..)
        .map(|(_, notify)| {
            let subject = if notify.subject == Subject::Group { "GROUP" } else { "INSTANCE" };
            format!("{subject} {} {} {}", notify.name, notify.kind.word(), notify.priority)
        })
        .collect()
}

fn cause(lan: &Lan, node: usize) -> Cause {
    let engine = lan.nodes[node].engine.as_ref().unwrap();
    let view = engine.router(lan.id(node, V)).unwrap();
    view.last_transition.unwrap().cause
}

fn tracker(lan: &mut Lan, node: usize, id: u32, state: TrackerState) {
    lan.input(node, Input::Tracker { id: TrackerId(id), state });
}
