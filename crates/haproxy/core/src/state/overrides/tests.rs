use proxy_select::health::AdminCommand;
use proxy_select::select::{Assignment, SelectionCriteria};

use super::*;
use crate::build::Cause;
use crate::state::{Process, time};

const CONFIG: &str = "listen app\n bind :80\n server a 198.51.100.1:80 weight 10\n server b 198.51.100.2:80 check\n\
                      backend api\n server a 198.51.100.1:81\n server c 198.51.100.3:81 track app/b\n";

fn config(text: &str) -> haproxy_cfg::model::Config {
    let path = std::path::PathBuf::from("haproxy.cfg");
    let files = haproxy_cfg::Memory::new().with(&path, text);
    haproxy_cfg::load(&[path], &haproxy_cfg::Options::default(), &files).config.unwrap()
}

fn start(records: Vec<Override>) -> Arc<Generation> {
    let process = Arc::new(Process::new(None));
    process.overrides.replace(records, at(0));
    let generation = Arc::new(Generation::new(config(CONFIG).into(), process, None, 1));
    generation.process.overrides.adopt(&generation, None);
    generation.process.activate(&generation);
    generation
}

fn reload(before: &Generation, text: &str) -> Arc<Generation> {
    let generation = Arc::new(before.next(config(text), Cause::Reload, None));
    generation.process.overrides.adopt(&generation, Some(before));
    generation.process.activate(&generation);
    generation
}

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_micros(seconds * 1_000_000)
}

fn target(text: &str) -> Target {
    match (text.split_once('/'), text.parse::<SocketAddr>()) {
        (Some((backend, server)), _) => {
            Target::Server { backend: backend.into(), server: server.into() }
        }
        (_, Ok(address)) => Target::Address { ip: address.ip(), port: Some(address.port()) },
        _ => Target::Address { ip: text.parse().unwrap(), port: None },
    }
}

fn record(name: &str, action: Action) -> Override {
    let (by, node) = ("alice".to_owned(), "lb1".to_owned());
    Override { target: target(name), action, by, node, at: at(0), until: None, local: false }
}

const DRAIN: Action = Action::Drain { deadline: None };

/// The servers that get no new clients, each with its state.
fn unusable(generation: &Generation) -> Vec<String> {
    let all = generation.process.overrides.servers(None).into_iter();
    all.filter(|it| !it.usable).map(|it| format!("{} {}", it.name, it.state)).collect()
}

fn command(generation: &Generation, order: AdminCommand) {
    let app = &generation.proxies[0];
    health::report_event(generation, app, &app.servers[0], Event::Command(order), None);
}

#[test]
fn an_override_is_in_effect_from_the_start_and_after_a_reload() {
    let generation = start(vec![record("app/b", Action::Disable), record("app/new", DRAIN)]);
    assert_eq!(unusable(&generation), ["app/b MAINT", "api/c MAINT (via app/b)"]);
    let text = CONFIG.replace("backend api", " server new 198.51.100.4:80\nbackend api");
    let generation = reload(&generation, &text);
    assert_eq!(unusable(&generation), ["app/b MAINT", "app/new DRAIN", "api/c MAINT (via app/b)"]);
    generation.process.overrides.replace(Vec::new(), at(1));
    assert_eq!(unusable(&generation), [""; 0]);
}

#[test]
fn commands_take_effect_only_after_the_override_ends() {
    let generation = start(vec![record("app/a", DRAIN)]);
    command(&generation, AdminCommand::Ready);
    assert_eq!(unusable(&generation), ["app/a DRAIN"]);
    command(&generation, AdminCommand::Maintain);
    generation.process.overrides.replace(Vec::new(), at(1));
    assert_eq!(unusable(&generation), ["app/a MAINT"]);
}

#[test]
fn a_weight_override_hides_the_own_weight_until_it_ends() {
    let generation = start(vec![record("app/a", Action::Weight { weight: Some(3) })]);
    let weight = || generation.process.overrides.servers(Some(&target("app/a")))[0].weight;
    lock(&generation.proxies[0].pool).set_weight(0, 7);
    assert_eq!((weight(), lock(&generation.proxies[0].pool).own_weight(0)), (3, Some(7)));
    generation.process.overrides.replace(Vec::new(), at(1));
    assert_eq!(weight(), 7);
}

#[test]
fn an_address_matches_in_every_backend_and_follows_a_server_that_moves() {
    let generation = start(vec![record("198.51.100.1:81", DRAIN)]);
    let overrides = &generation.process.overrides;
    assert_eq!(unusable(&generation), ["api/a DRAIN"]);
    overrides.replace(vec![record("198.51.100.1", DRAIN)], at(1));
    assert_eq!(unusable(&generation), ["app/a DRAIN", "api/a DRAIN"]);
    let app = &generation.proxies[0];
    for (address, count) in [("198.51.100.9:80", 1), ("198.51.100.1:8080", 2)] {
        *app.servers[0].address.write().unwrap() = address.parse().ok();
        overrides.follow_address(&generation, app, &app.servers[0]);
        assert_eq!(unusable(&generation).len(), count);
    }
    overrides.replace(vec![record("198.51.100.1", DRAIN), record("app/a", Action::Enable)], at(2));
    assert_eq!(unusable(&generation), ["api/a DRAIN"]);
}

#[test]
fn a_deadline_turns_a_drain_into_maintenance_and_an_expiry_ends_it() {
    let drain = record("app/a", Action::Drain { deadline: Some(at(10)) });
    let generation = start(vec![Override { until: Some(at(20)), ..drain }]);
    for (now, next, expected) in
        [(9, Some(at(10)), "app/a DRAIN"), (10, Some(at(20)), "app/a MAINT"), (20, None, "")]
    {
        assert_eq!(generation.process.overrides.advance(at(now)), next);
        assert_eq!(unusable(&generation).concat(), expected);
    }
}

#[test]
fn requests_from_before_a_reload_are_counted_and_obey_overrides() {
    let old = start(Vec::new());
    let assign = |server| {
        let criteria = SelectionCriteria { server, ..SelectionCriteria::default() };
        lock(&old.proxies[0].pool).assign(&criteria, time())
    };
    assert_eq!(assign(Some(0)), Assignment::Server(0));
    let listed = || {
        let all = old.process.overrides.servers(Some(&target("app/a"))).into_iter();
        all.map(|it| (it.state, it.connections)).collect::<Vec<_>>()
    };
    let same = reload(&old, CONFIG);
    old.process.overrides.replace(vec![record("app/a", DRAIN)], at(1));
    assert_eq!(listed(), [("DRAIN".to_owned(), 1)]);
    assert!((0..20).all(|_| assign(None) == Assignment::Server(1)));
    let _without = reload(&same, &CONFIG.replace(" server a 198.51.100.1:80 weight 10\n", ""));
    assert_eq!(listed(), [("FINISHING".to_owned(), 1)]);
    lock(&old.proxies[0].pool).release(0, time());
    assert_eq!(listed(), []);
}

#[test]
fn saved_states_do_not_carry_an_override() {
    for action in [DRAIN, Action::Disable] {
        let generation = start(vec![record("app/a", action)]);
        let saved = lock(&generation.proxies[0].servers[0].health).clone();
        let mut restored = proxy_select::health::Health::new(saved.settings().clone(), time());
        restored.restore(saved.state() as u8, saved.admin(), saved.check().number(), time());
        assert_eq!((saved.usable() == Usable::Yes, restored.usable()), (false, Usable::Yes));
    }
}
