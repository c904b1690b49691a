//! A replay of a recording reproduces the engine's decisions, whatever happened to the cluster.

use std::time::Duration;

use vrrp::{Config, Event, EventKind, Family, Recorded, State, Step, Version, replay};

use crate::support;
use crate::support::cluster;
use crate::support::lan::Lan;
use crate::support::{ms, router};

/// The transitions among events, as text.
fn transitions<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<String> {
    let text = |event: &Event| match &event.kind {
        EventKind::Transition { from, to, .. } => Some(format!("{} {from} -> {to}", event.name)),
        _ => None,
    };
    events.into_iter().filter_map(text).collect()
}

fn pair() -> Lan {
    let config = |node: usize, priority| Config {
        routers: vec![router("A", node, Version::V3, Family::V4, priority)],
        ..Config::default()
    };
    let mut lan = Lan::new(vec![config(0, 200), config(1, 100)], 1, 7);
    lan.record = true;
    lan.boot(0);
    lan.boot(1);
    lan
}

fn real_and_replayed(lan: &Lan, node: usize) -> (Vec<String>, Vec<String>) {
    let real = transitions(lan.nodes[node].events.iter().map(|(_, event)| event));
    let recorded = lan.nodes[node].recorded.clone();
    (real, transitions(&replay(recorded, u64::MAX).unwrap()))
}

#[test]
fn replay_reproduces_takeover_and_its_cause() {
    let mut lan = pair();
    lan.run(Duration::from_secs(3600));
    lan.kill(0);
    lan.run(Duration::from_secs(10));
    assert_eq!(lan.state(1, "A"), State::Master);
    let events = replay(lan.nodes[1].recorded.clone(), u64::MAX).unwrap();
    let last = |events: &[Event]| {
        let mut all = events.iter().rev();
        let found = all.find(|event| matches!(event.kind, EventKind::Transition { .. }));
        found.map(|event| (event.time.mono, event.kind.to_string(), event.cause()))
    };
    let real: Vec<Event> = lan.nodes[1].events.iter().map(|(_, event)| event.clone()).collect();
    assert!(last(&real).is_some_and(|(_, _, cause)| {
        cause.unwrap().contains("no advert was received from the master")
    }));
    assert_eq!(last(&events), last(&real));
}

#[test]
fn simultaneous_changes_are_assessed_once_and_replayed() {
    use vrrp::TrackerState::{Down, Up};
    let mut lan = pair();
    lan.nodes[0].config.routers[0].tracks = vec![support::script(1, None)];
    lan.boot(0);
    lan.track(0, 1, Up);
    lan.run(ms(10_000));
    let router = lan.id(0, "A");
    let address = support::address(0, 0, Family::V4);
    let mut feed = |state, source| {
        let trackers = [(vrrp::TrackerId(1), state)].into();
        let changes = vrrp::Changes { trackers, sources: [(router, source)].into() };
        lan.input(0, vrrp::Input::Changes(changes));
        lan.run(ms(1000));
    };
    feed(Down, Ok(None));
    feed(Down, Ok(Some(address)));
    feed(Up, Err("no socket".to_owned()));
    feed(Down, Ok(Some(address)));
    feed(Up, Ok(Some(address)));
    let (real, replayed) = real_and_replayed(&lan, 0);
    let since_master: Vec<_> = real.iter().skip_while(|it| !it.ends_with("MASTER")).collect();
    assert_eq!(since_master, ["A BACKUP -> MASTER", "A MASTER -> FAULT", "A FAULT -> BACKUP"]);
    assert_eq!(real, replayed);
    let recorded = &lan.nodes[0].recorded;
    let text = serde_json::to_string(recorded).unwrap();
    assert_eq!(serde_json::from_str::<Vec<Recorded>>(&text).unwrap(), *recorded);
}

#[test]
fn a_damaged_time_ends_the_replay() {
    let mut lan = pair();
    lan.run(Duration::from_secs(10));
    let (real, _) = real_and_replayed(&lan, 0);
    let mut recorded = lan.nodes[0].recorded.clone();
    let mut stop = vrrp::Recorded { time: recorded[0].time, step: vrrp::Step::Stop };
    stop.time.mono += Duration::from_secs(100 * 365 * 86_400);
    recorded.push(stop);
    assert_eq!(transitions(&replay(recorded, 1000).unwrap_err()), real);
}

#[test]
fn stable_hour_records_no_steps() {
    let mut lan = pair();
    lan.run(Duration::from_secs(60));
    let steps = |lan: &Lan| lan.nodes[1].recorded.len();
    let before = steps(&lan);
    lan.run(Duration::from_secs(3600));
    assert_eq!(steps(&lan), before, "{:?}", lan.nodes[1].recorded.last());
    let bytes: usize =
        lan.nodes[1].recorded.iter().map(|it| serde_json::to_string(it).unwrap().len()).sum();
    assert!(bytes < 8_000, "{bytes}");
}

#[test]
fn a_recording_survives_its_json_and_has_no_secrets() {
    let mut lan = pair();
    for node in &mut lan.nodes {
        node.config.routers[0].auth = vrrp::Auth::Pass(vrrp::Secret::new("geheim"));
    }
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(20_000));
    lan.kill(0);
    lan.run(ms(20_000));
    let recorded = &lan.nodes[1].recorded;
    let text = serde_json::to_string(recorded).unwrap();
    assert_eq!(serde_json::from_str::<Vec<Recorded>>(&text).unwrap(), *recorded);
    let secret = serde_json::to_string(&vrrp::Secret::new("geheim")).unwrap();
    assert!(!text.contains(&secret), "{text}");
}

#[test]
fn flood_of_changes_is_recorded_as_gap() {
    let mut lan = pair();
    lan.run(ms(5_000));
    for n in 0..5_000 {
        let state = if n % 2 == 0 { vrrp::TrackerState::Up } else { vrrp::TrackerState::Down };
        lan.track(1, 9, state);
    }
    let gaps =
        |lan: &Lan| lan.nodes[1].recorded.iter().filter(|it| matches!(it.step, Step::Gap)).count();
    assert_eq!(gaps(&lan), 1);
    assert!(lan.nodes[1].recorded.len() < 400);
    lan.run(Duration::from_secs(120));
    let (_, replayed) = real_and_replayed(&lan, 1);
    lan.kill(0);
    lan.run(ms(10_000));
    assert_eq!(
        real_and_replayed(&lan, 1).1.len(),
        replayed.len() + 1,
        "recorded again after a minute"
    );
}

/// Uses random clusters with all kinds of faults.
#[test]
fn replay_reproduces_decisions_of_random_clusters() {
    let (mut same, mut all) = (0, 0);
    let mut first = None;
    for seed in 0..600 {
        for (node, (real, recorded)) in cluster::recordings(seed).into_iter().enumerate() {
            let (real, replayed) =
                (transitions(&real), transitions(&replay(recorded, u64::MAX).unwrap()));
            all += 1;
            same += usize::from(real == replayed);
            if real != replayed && first.is_none() {
                first = Some(format!("seed {seed} node {node}:\n{real:#?}\n{replayed:#?}"));
            }
        }
    }
    assert_eq!(same, all, "{}", first.unwrap_or_default());
}
