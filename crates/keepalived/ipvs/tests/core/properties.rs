//! Property tests with random configurations, check results, DNS responses, commands, reloads,
//! stops and crashes. Every step of [`Harness`] checks the core's internal invariants; these tests
//! check the externally visible ones.

use std::collections::HashMap;

use proptest::prelude::*;
use standfast_ipvs::core::{Answer, CheckId, CheckResult, Event, EventKind, Input, VsKey, Weight};

use crate::harness::{Harness, OperatorCommand, secs};

/// A `real_server` block.
#[derive(Clone, Debug)]
struct Server {
    weight: Option<u8>,
    inhibit: bool,
    /// A bit mask of up to three checks.
    checks: u8,
    port: u16,
}

/// A `virtual_server` block.
#[derive(Clone, Debug)]
struct Service {
    quorum: u8,
    hysteresis: u8,
    alpha: bool,
    omega: bool,
    suspend: bool,
    group: bool,
    /// The sorry server, and whether it has `sorry_server_inhibit`.
    sorry: Option<bool>,
    servers: Vec<Option<Server>>,
    /// The two blocks with DNS names.
    names: Vec<Option<Server>>,
}

fn server() -> impl Strategy<Value = Server> {
    (proptest::option::of(0u8..4), any::<bool>(), 0u8..8, prop_oneof![Just(80u16), Just(8080)])
        .prop_map(|(weight, inhibit, checks, port)| Server { weight, inhibit, checks, port })
}

fn service() -> impl Strategy<Value = Service> {
    let servers = proptest::collection::vec(proptest::option::weighted(0.7, server()), 4);
    let names = proptest::collection::vec(proptest::option::weighted(0.3, server()), 2);
    let flags = (any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>());
    (1u8..5, 0u8..4, flags, proptest::option::of(any::<bool>()), servers, names).prop_map(
        |(quorum, hysteresis, (alpha, omega, suspend, group), sorry, servers, names)| Service {
            quorum,
            hysteresis,
            alpha,
            omega,
            suspend,
            group,
            sorry,
            servers,
            names,
        },
    )
}

/// A file with at most three services, each of which may be missing.
fn file() -> impl Strategy<Value = Vec<Option<Service>>> {
    proptest::collection::vec(proptest::option::weighted(0.8, service()), 3)
}

/// The configuration as text. With `overlap` all services match the same packets.
fn text(file: &[Option<Service>], overlap: bool) -> String {
    let mut text = "track_file load {\n file /run/load\n}\n".to_owned();
    for (n, service) in file.iter().enumerate() {
        let Some(service) = service else { continue };
        let at = if overlap { 1 } else { n };
        let mut body = String::new();
        let mut block = |host: String, server: &Server| {
            body += &format!(" real_server {host} {} {{\n", server.port);
            if let Some(weight) = server.weight {
                body += &format!("  weight {weight}\n");
            }
            if server.inhibit {
                body += "  inhibit_on_failure\n";
            }
            let checks = ["TCP_CHECK {", "FILE_CHECK {\n   track_file load", "SMTP_CHECK {"];
            for (bit, check) in checks.iter().enumerate() {
                if server.checks & (1 << bit) != 0 {
                    body += &format!("  {check}\n  }}\n");
                }
            }
            body += " }\n";
        };
        for (m, server) in service.servers.iter().enumerate() {
            if let Some(server) = server {
                block(format!("203.0.113.{}", 11 + m), server);
            }
        }
        for (m, server) in service.names.iter().enumerate() {
            if let Some(server) = server {
                block(format!("name{m}.example.com"), server);
            }
        }
        let what = if service.group {
            text += &format!(
                "virtual_server_group G{n} {{\n 198.51.100.{at}1-{at}3 80\n 198.51.100.{at} 80\n fwmark {}\n}}\n",
                n + 1
            );
            format!("group G{n}")
        } else {
            format!("198.51.100.{at} 80")
        };
        text += &format!("virtual_server {what} {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n");
        text += &format!(" quorum {}\n hysteresis {}\n", service.quorum, service.hysteresis);
        for (on, word) in [
            (service.alpha, "alpha"),
            (service.omega, "omega"),
            (service.suspend, "ha_suspend"),
            (service.sorry.is_some(), "sorry_server 203.0.113.99 80"),
            (service.sorry == Some(true), "sorry_server_inhibit"),
        ] {
            if on {
                text += &format!(" {word}\n");
            }
        }
        text += &body;
        text += "}\n";
    }
    text
}

#[derive(Clone, Debug)]
enum Step {
    /// A result for a check, selected by its index among the running ones.
    Up(usize),
    Weight(usize, Weight),
    Down(usize),
    Resolve(usize, Vec<(u8, Option<u16>)>),
    FailLookup(usize),
    OperatorCommand(usize, usize, OperatorCommand),
    /// The connection count of all draining servers.
    Connections(u64),
    Address(u8, bool),
    Pass(u64),
    Reload(Vec<Option<Service>>),
    ReloadSame,
    Crash,
}

fn adjustment() -> impl Strategy<Value = Weight> {
    prop_oneof![(0u32..5).prop_map(Weight::Set), (-4i64..5).prop_map(Weight::Add)]
}

fn any_command() -> impl Strategy<Value = OperatorCommand> {
    prop_oneof![
        (0u32..5).prop_map(OperatorCommand::Weight),
        proptest::option::of(1u64..20)
            .prop_map(|s| OperatorCommand::Drain { deadline: s.map(secs) }),
        Just(OperatorCommand::Disable),
        Just(OperatorCommand::Enable),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let answers = proptest::collection::vec((0u8..6, proptest::option::of(0u16..4)), 0..4);
    prop_oneof![
        8 => any::<usize>().prop_map(Step::Up),
        2 => (any::<usize>(), adjustment()).prop_map(|(n, a)| Step::Weight(n, a)),
        8 => any::<usize>().prop_map(Step::Down),
        4 => (any::<usize>(), answers).prop_map(|(n, answers)| Step::Resolve(n, answers)),
        1 => any::<usize>().prop_map(Step::FailLookup),
        4 => (any::<usize>(), any::<usize>(), any_command()).prop_map(|(v, s, o)| Step::OperatorCommand(v, s, o)),
        2 => (0u64..2).prop_map(Step::Connections),
        1 => (0u8..3, any::<bool>()).prop_map(|(n, present)| Step::Address(n, present)),
        2 => (0u64..15).prop_map(Step::Pass),
        2 => file().prop_map(Step::Reload),
        1 => Just(Step::ReloadSame),
        1 => Just(Step::Crash),
    ]
}

/// Tracks the state that is visible from outside the core.
#[derive(Default)]
struct Observer {
    /// The last result of each check that runs.
    results: HashMap<CheckId, bool>,
    /// The last reported state of each real and virtual server; dropped when it is removed.
    reported: HashMap<String, bool>,
    seen: usize,
    /// Skips the checks, because servers of overlapping blocks cannot be distinguished.
    is_disabled: bool,
}

impl Observer {
    fn verify(&mut self, harness: &Harness) {
        self.results.retain(|id, _| harness.checks.contains_key(id));
        if self.is_disabled {
            return;
        }
        for event in &harness.events[self.seen..] {
            self.event(event);
        }
        self.seen = harness.events.len();
        for (id, up) in &self.results {
            let request = &harness.checks[id];
            let is_owner =
                |vs: &&std::sync::Arc<standfast_ipvs::core::VsPlan>| vs.name == request.service;
            let plan = harness.core.plans().find(is_owner).expect("its virtual server");
            for (key, _) in &plan.services {
                let destination = harness.kernel.destination(key, &request.server);
                assert!(
                    *up || destination.is_none_or(|destination| destination.weight == 0),
                    "{} failed but has the destination {destination:?}",
                    request.server
                );
            }
        }
        for plan in harness.core.plans() {
            let up = self.reported.get(&*plan.name);
            let Some(sorry) = &plan.sorry else { continue };
            for (key, _) in &plan.services {
                let weight = harness.kernel.destination(key, &sorry.address).map(|d| d.weight);
                let expected = match (up, sorry.inhibit) {
                    (Some(false), _) => Some(1),
                    (_, true) => Some(0),
                    (_, false) => None,
                };
                assert_eq!(weight, expected, "sorry server of {}", plan.name);
                let entry = harness.kernel.get(key).expect("it is in the table");
                let others = entry.destinations().filter(|(address, _)| *address != sorry.address);
                let weight: u64 =
                    others.map(|(_, destination)| u64::from(destination.weight)).sum();
                assert!(up != Some(&false) || weight == 0, "{} has a sorry server", plan.name);
            }
        }
    }

    fn event(&mut self, event: &Event) {
        if let Some(notice) = event.notice.as_ref().filter(|notice| notice.fifo) {
            let name = match &event.server {
                Some(server) => format!("{} {}", server.name, event.service_name),
                None => event.service_name.to_string(),
            };
            let before = self.reported.insert(name, notice.up);
            // A virtual server that starts down is reported again if it gets a sorry server later.
            let again = matches!(&event.kind, EventKind::QuorumLost(quorum) if quorum.initial);
            assert!(before != Some(notice.up) || again, "reported twice: {event}");
        }
        match &event.kind {
            EventKind::ServerRemoved { .. } => {
                let server = event.server.as_ref().expect("a server");
                self.reported.remove(&format!("{} {}", server.name, event.service_name));
            }
            EventKind::VirtualServerAdded => {
                self.reported.remove(&*event.service_name);
            }
            _ => {}
        }
    }
}

fn nth<T: Clone>(list: impl Iterator<Item = T>, n: usize) -> Option<T> {
    let list: Vec<_> = list.collect();
    (!list.is_empty()).then(|| list[n % list.len()].clone())
}

fn run_steps(first: &[Option<Service>], steps: Vec<Step>, overlap: bool) {
    let mut file = text(first, overlap);
    let mut harness = Harness::new(&file);
    let mut observer = Observer { is_disabled: overlap, ..Observer::default() };
    observer.verify(&harness);
    for step in steps {
        match step {
            Step::Up(n) => {
                if let Some(id) = nth(harness.checks.keys().copied(), n) {
                    observer.results.insert(id, true);
                    let result = CheckResult::Up { weight: None, detail: "fine".into() };
                    harness.input(Input::Check { id, result });
                }
            }
            Step::Weight(n, adjustment) => {
                if let Some(id) = nth(harness.checks.keys().copied(), n) {
                    observer.results.insert(id, true);
                    let weight = Some(adjustment);
                    harness.input(Input::Check {
                        id,
                        result: CheckResult::Up { weight, detail: "fine".into() },
                    });
                }
            }
            Step::Down(n) => {
                if let Some(id) = nth(harness.checks.keys().copied(), n) {
                    observer.results.insert(id, false);
                    let result =
                        CheckResult::Down { failure: "refused".into(), has_response: false };
                    harness.input(Input::Check { id, result });
                }
            }
            Step::Resolve(n, answers) => {
                if let Some(lookup) = nth(harness.lookups.iter().cloned(), n) {
                    let answer = |(host, weight)| Answer {
                        ip: std::net::Ipv4Addr::new(203, 0, 113, 11 + host).into(),
                        port: None,
                        weight,
                    };
                    let answers = answers.into_iter().map(answer).collect();
                    harness.input(Input::Resolved { lookup, answers });
                }
            }
            Step::FailLookup(n) => {
                if let Some(lookup) = nth(harness.lookups.iter().cloned(), n) {
                    harness.input(Input::LookupFailed { lookup, reason: "refused".into() });
                }
            }
            Step::OperatorCommand(v, s, command) => {
                let keys: Vec<VsKey> = harness.core.plans().map(|plan| plan.key.clone()).collect();
                let all = harness.core.snapshot(&mut (), harness.now);
                let Some(v) = nth(0..keys.len(), v) else { continue };
                let servers = all[v].real_servers.iter().filter_map(|server| server.address);
                if let Some(server) = nth(servers, s) {
                    harness.command_at(&keys[v], server, command);
                }
            }
            Step::Connections(active) => {
                for draining in harness.core.draining() {
                    let (service, server) = (draining.service, draining.server);
                    harness.input(Input::Connections { service, server, active, inactive: 0 });
                }
            }
            Step::Address(n, present) => {
                let ip = std::net::Ipv4Addr::new(198, 51, 100, n).into();
                harness.input(Input::Address { ip, present });
            }
            Step::Pass(seconds) => harness.pass(secs(seconds)),
            Step::Reload(next) => {
                file = text(&next, overlap);
                harness.reload(&file);
            }
            Step::ReloadSame => {
                let seen = harness.events.len();
                let running: Vec<_> = harness.checks.keys().copied().collect();
                harness.changed = 0;
                harness.reload(&file);
                assert_eq!(harness.changed, 0);
                assert_eq!(harness.checks.keys().copied().collect::<Vec<_>>(), running);
                for event in &harness.events[seen..] {
                    assert!(matches!(event.kind, EventKind::OverrideConflict { .. }), "{event}");
                }
            }
            Step::Crash => {
                let saved = harness.core.save();
                let successor = harness.successor(&file, &saved);
                assert_eq!(successor.kernel, harness.kernel);
                assert_eq!(successor.core.save(), saved);
                let reported: Vec<_> = successor.events.iter().map(ToString::to_string).collect();
                assert_eq!(reported, Vec::<String>::new());
                // Check ids restart from zero.
                let results = std::mem::take(&mut observer.results);
                let index = |harness: &Harness, id: &CheckId| {
                    harness.checks.keys().position(|other| other == id)
                };
                let same_order = harness.checks.len() == successor.checks.len()
                    && harness.checks.values().zip(successor.checks.values()).all(|(a, b)| {
                        (a.server, &a.service, a.check.keyword())
                            == (b.server, &b.service, b.check.keyword())
                    });
                if same_order {
                    for (id, up) in results {
                        let n = index(&harness, &id).expect("the check is running");
                        observer.results.insert(*successor.checks.keys().nth(n).unwrap(), up);
                    }
                }
                harness = successor;
                observer.seen = 0;
            }
        }
        observer.verify(&harness);
    }
    harness.stop();
    assert!(harness.kernel.is_empty() && harness.checks.is_empty() && harness.lookups.is_empty());
    if overlap {
        return;
    }
    for event in &harness.events[observer.seen..] {
        observer.event(event);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn table_matches_reported_states_after_any_steps(
        first in file(),
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        run_steps(&first, steps, false);
    }

    #[test]
    fn overlapping_virtual_servers_keep_the_invariants(
        first in file(),
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        run_steps(&first, steps, true);
    }
}
