//! Which commands are refused, and the records of the others.

use control::overrides::{Effect, ServerState, Target};
use control::server_commands::{NodeServers, Verb, server_target};
use standfast_overrides::Set;
use standfast_overrides::plan::{Intent, Plan, Refusal};
use standfast_overrides::set::describe;

use crate::support::{DRAIN, at, record};

fn server(name: &str, usable_in_backend: u32) -> ServerState {
    ServerState {
        name: server_target(name).unwrap(),
        address: None,
        state: "UP".into(),
        usable: true,
        usable_in_backend,
        weight: 1,
        connections: 0,
        overrides: Effect::default(),
    }
}

fn plan_with(set: &Set, verb: Verb, body: &str, nodes: &[&[ServerState]]) -> Result<Plan, Refusal> {
    let node = |(n, servers): (usize, &&[ServerState])| NodeServers {
        name: format!("lb{}", n + 1),
        servers: servers.to_vec(),
        ..NodeServers::default()
    };
    let nodes: Vec<_> = nodes.iter().enumerate().map(node).collect();
    Intent::new(verb, &serde_json::from_str(body).unwrap())?.plan(&nodes, set, "root", at(100))
}

fn plan(verb: Verb, body: &str, nodes: &[&[ServerState]]) -> Result<Plan, Refusal> {
    plan_with(&Set::default(), verb, body, nodes)
}

fn records(plan: Result<Plan, Refusal>) -> Vec<String> {
    plan.unwrap().records.iter().map(describe).collect()
}

#[test]
fn the_last_usable_server_of_any_node_needs_force() {
    let nodes: [&[_]; 2] = [&[server("app/1", 2)], &[server("app/1", 1)]];
    for (verb, more) in [(Verb::Drain, ""), (Verb::Disable, ""), (Verb::Weight, r#","weight":0"#)] {
        let refusal = plan(verb, &format!(r#"{{"server":"app/1"{more}}}"#), &nodes).unwrap_err();
        assert!(refusal.to_string().starts_with("app/1 is the last usable server of app on lb2"));
        plan(verb, &format!(r#"{{"server":"app/1","force":true{more}}}"#), &nodes).unwrap();
    }
    let drain = |servers: &[ServerState]| {
        plan(Verb::Drain, r#"{"server":"198.51.100.1"}"#, &[servers]).is_ok()
    };
    assert!(!drain(&[server("app/1", 2), server("app/2", 2)]), "both have the address");
    assert!(drain(&[server("app/1", 2), server("db/1", 2)]));
    assert!(drain(&[server("app/1", 2), server("app/1", 2)]), "an old process has it too");
    assert!(drain(&[ServerState { usable: false, ..server("app/1", 0) }]));
}

#[test]
fn invalid_fields_are_refused() {
    for (verb, more, expected) in [
        (Verb::Weight, r#""weight":257"#, "the maximum weight of app/1 is 256"),
        (Verb::Drain, r#""weight":1"#, "not valid for this command"),
        (Verb::Enable, r#""for_ms":1"#, "cannot expire"),
        (Verb::Drain, r#""for_ms":0"#, "longer than 0"),
        (Verb::Drain, r#""deadline_ms":18446744073709551615"#, "365 days"),
    ] {
        let refusal =
            plan(verb, &format!(r#"{{"server":"app/1",{more}}}"#), &[&[server("app/1", 2)]]);
        assert!(
            matches!(&refusal, Err(Refusal::Invalid(text)) if text.contains(expected)),
            "{refusal:?}"
        );
    }
}

#[test]
fn a_server_must_exist_on_some_node_unless_its_override_is_ended() {
    let body = r#"{"server":"app/1"}"#;
    let mut set = Set::default();
    assert!(matches!(plan(Verb::Enable, body, &[&[]]), Err(Refusal::Unknown { .. })));
    let drain =
        plan(Verb::Drain, r#"{"server":"app/1","for_ms":60000}"#, &[&[], &[server("app/1", 2)]])
            .unwrap();
    assert_eq!(
        (&*drain.message, drain.records[0].until),
        ("draining: app/1; expires in 60.0 s", Some(at(160)))
    );
    set.issue("a", &drain.records, at(100)).unwrap();
    assert!(matches!(plan_with(&set, Verb::Disable, body, &[&[]]), Err(Refusal::Unknown { .. })));
    assert_eq!(records(plan_with(&set, Verb::Enable, body, &[&[]])), ["enable app/1"]);
}

#[test]
fn enabling_an_address_ends_the_records_for_the_names_of_its_servers() {
    let overrides = Effect { state: Some(record(DRAIN, "app/1")), weight: None };
    let servers = [ServerState { overrides, ..server("app/1", 2) }, server("db/1", 2)];
    let enable = plan(Verb::Enable, r#"{"server":"198.51.100.1"}"#, &[&servers]);
    assert_eq!(records(enable), ["enable app/1", "enable 198.51.100.1"]);
}

#[test]
fn a_real_server_gets_its_own_name_and_a_weight_ends_its_drain() {
    let name = Target::RealServer {
        virtual_server: "FWM 3".into(),
        real_server: "[203.0.113.1]:none:80".into(),
    };
    let overrides = Effect { state: Some(record(DRAIN, "203.0.113.1")), weight: None };
    let servers = [ServerState { name, overrides, ..server("app/1", 2) }];
    let weight = |real: &str| {
        let body =
            format!(r#"{{"virtual_server":"fwmark:3","real_server":"{real}","weight":1000}}"#);
        records(plan(Verb::Weight, &body, &[&servers]))
    };
    let of = "[203.0.113.1]:none:80 of FWM 3";
    assert_eq!(weight("203.0.113.1"), [format!("enable {of}"), format!("weight 1000 for {of}")]);
    assert_eq!(weight("all"), ["weight 1000 for all of FWM 3"]);
}
