//! One test for each row of the table in `reload`, without sockets.

use haproxy_cfg::{Memory, Options};
use proxy_select::health::{AdminCommand, Outcome, Report};
use proxy_select::select::{Assignment, SelectionCriteria};
use proxy_select::stick::Key;

use super::*;
use crate::build::Cause::Reload;
use crate::state::Process;
use crate::state::health::report_event;

const FAILED: Event = Event::Check(Outcome::Failed);
const PASSED: Event = Event::Check(Outcome::Passed);

/// A file whose first backend is `x`, and the lines of its state file.
fn config(text: &str, state: &str) -> Config {
    let text = format!(
        "global\n server-state-file state\n localpeer me\n set-var proc.v int(0)\n\
         resolvers r\n nameserver n 192.0.2.9:53\npeers p\n peer me 192.0.2.9:1024\n\
         backend x\n load-server-state-from-file global\n{text}\n"
    );
    let files = Memory::new().with("h.cfg", text).with("state", format!("1\n{state}\n"));
    let loaded =
        haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files.with("m", "k v\n"));
    let findings = loaded.lines(1);
    loaded.config.expect(&findings)
}

fn start(text: &str) -> Generation {
    let generation =
        Generation::new(Arc::new(config(text, "")), Arc::new(Process::new(None)), None, 1);
    generation.set_variables(&generation.config.global.variables);
    generation
}

fn reload(generation: &Generation, text: &str) -> Generation {
    generation.next(config(text, ""), Reload, None)
}

fn first(generation: &Generation) -> (&ProxyState, &ServerState) {
    let proxy = generation.backend("x").unwrap();
    (proxy, &proxy.servers[0])
}

fn apply_event(generation: &Generation, event: Event) {
    let (proxy, server) = first(generation);
    report_event(generation, proxy, server, event, None);
}

/// Status, weight and `maxconn` of the first server.
fn summary(generation: &Generation) -> (String, u32, u32) {
    let (proxy, server) = first(generation);
    let member = *lock(&proxy.pool).member(0).unwrap();
    let health = lock(&server.health);
    assert_eq!(member.usable, health.usable());
    (health.status(), member.weight, member.maxconn)
}

fn resolve(generation: &Generation, resolution: Resolution) {
    let server = first(generation).1;
    *lock(&server.resolution) = Some(resolution);
    let at = if let Resolution::Address(at, _) = resolution { Some(at) } else { None };
    *server.address.write().unwrap() = at;
    apply_event(generation, Event::Resolved(at.is_some()));
}

#[test]
fn idle_connections_are_kept_if_their_settings_are_equal() {
    let text = " mode http\n http-reuse always\n server s /run/app proto h2";
    let tunnel = format!("{text}\nlisten tunnel\n bind /run/app");
    for (before, after, expected) in [
        (text, format!("{text} weight 5 check"), true),
        (text, text.replace("always", "never"), false),
        (text, text.replace("app", "other"), false),
        (&tunnel, tunnel.clone(), false),
    ] {
        let old = start(before);
        let new = reload(&old, &after);
        assert_eq!(Arc::ptr_eq(&first(&old).1.idle, &first(&new).1.idle), expected, "{after}");
    }
}

#[test]
fn counters_are_kept_by_name() {
    let old = start(" server s 192.0.2.1:80 check");
    first(&old).1.counters.start_session();
    first(&old).1.checks.failures.store(3, Ordering::Relaxed);
    for (line, expected) in [("s 192.0.2.2:81", (1, 3)), ("t 192.0.2.1:80 check", (0, 0))] {
        let new = reload(&old, &format!(" server {line}"));
        let server = first(&new).1;
        let sessions = server.counters.sessions_total.load(Ordering::Relaxed);
        assert_eq!((sessions, server.checks.failures.load(Ordering::Relaxed)), expected, "{line}");
    }
}

#[test]
fn health_is_kept_by_name_address_and_check() {
    let text = " option httpchk GET /a\n http-check expect hdr name a value b\n server s 192.0.2.1:80 check";
    for (from, to, expected) in [
        ("GET", "GET", "DOWN"),
        ("80 check", "80 check inter 9s rise 4 weight 5", "DOWN"),
        ("server s", "server t", "UP 1/3"),
        ("2.1:80", "2.2:80", "UP 1/3"),
        (":80", ":81", "UP 1/3"),
        ("/a", "/b", "UP 1/3"),
        ("value b", "value c", "UP 1/3"),
        ("80 check", "80 check port 81", "UP 1/3"),
        ("80 check", "80", "no check"),
        ("80 check", "80 check disabled", "MAINT"),
    ] {
        let old = start(text);
        apply_event(&old, FAILED);
        assert_eq!(summary(&reload(&old, &text.replace(from, to))).0, expected, "{to}");
    }
}

#[test]
fn servers_that_track_a_failed_server_stay_down() {
    let text = " server s 192.0.2.1:80 check\nbackend far\n server s 192.0.2.1:80 track near/s\n\
                backend near\n server s 192.0.2.1:80 track x/s";
    let old = start(text);
    apply_event(&old, FAILED);
    let new = reload(&old, text);
    assert!(new.proxies.iter().all(|proxy| lock(&proxy.pool).usable() == (0, 0)));
}

#[test]
fn dns_results_are_kept_by_name_and_address() {
    let at = |text: &str| text.parse::<SocketAddr>().ok();
    let line = " server s a.example:80 resolvers r init-addr 192.0.2.1";
    let resolved = Resolution::Address(at("192.0.2.5:80").unwrap(), None);
    for (resolution, from, to, expected) in [
        (resolved, ":80", ":80", "192.0.2.5:80"),
        (Resolution::NoAddress, ":80", ":80", "none"),
        (resolved, "a.example", "b.example", "192.0.2.1:80"),
        (resolved, ":80", ":81", "192.0.2.1:81"),
        (Resolution::NoAddress, " resolvers r", "", "192.0.2.1:80"),
    ] {
        let old = start(line);
        resolve(&old, resolution);
        // As `set server … addr` does.
        *first(&old).1.address.write().unwrap() = at("192.0.2.7:87");
        let new = reload(&old, &line.replace(from, to));
        assert_eq!(first(&new).1.address(), at(expected), "{to}");
        assert_eq!(lock(&first(&new).0.pool).usable().0, usize::from(at(expected).is_some()));
    }
}

#[test]
fn an_srv_record_keeps_its_port_and_weight() {
    let line = " server s _http._tcp.example resolvers r init-addr none slowstart 1m";
    let old = start(line);
    let at = "192.0.2.5:8080".parse().unwrap();
    resolve(&old, Resolution::Address(at, Some(7)));
    for (more, weight) in [("", 7), (" resolve-opts ignore-weight", 1)] {
        let new = reload(&old, &format!("{line}{more}"));
        assert_eq!((first(&new).1.address(), summary(&new).1), (Some(at), weight));
        assert_eq!(lock(&first(&new).1.health).throttle(time()), 100);
    }
}

#[test]
fn commands_and_agent_verdicts_are_reset() {
    let text = " server s 192.0.2.1:80 weight 10 maxconn 9 agent-check agent-port 81";
    let report = Report::parse(b"down drain 50% maxconn:2\n", 10).unwrap();
    for event in [
        Event::Command(AdminCommand::Maintain),
        Event::Command(AdminCommand::Down),
        Event::Agent(report),
    ] {
        let old = start(text);
        apply_event(&old, event);
        assert_eq!(summary(&reload(&old, text)), ("no check".to_owned(), 10, 9));
        assert_ne!(summary(&old).0, "no check", "the old generation stays as it was");
    }
}

#[test]
fn a_state_file_supplies_commands_but_no_older_check_result() {
    let text = " server s 192.0.2.1:80 check";
    for (state, admin, weight, result, expected) in
        [(0, 1, 1, 3, "MAINT"), (2, 8, 7, 3, "DRAIN"), (0, 0, 1, 3, "DOWN"), (0, 0, 1, 2, "UP")]
    {
        let old = start(text);
        apply_event(&old, PASSED);
        let line = format!(
            "1 x 1 s 192.0.2.1 {state} {admin} {weight} 1 9 6 {result} 0 6 0 0 0 - 80 - 0 0 - - 0"
        );
        let new = old.next(config(text, &line), Reload, None);
        assert_eq!(summary(&new), (expected.to_owned(), weight, 0));
    }
}

#[test]
fn stick_tables_are_kept_only_with_peers() {
    let text = |more: &str| format!(" stick-table type integer store gpc0 size {more}");
    for (before, after, expected) in [
        ("9", "9", 0),
        ("9 peers p", "9 peers p", 1),
        ("9 peers p", "99 peers p", 1),
        ("9 peers p", "9", 0),
        ("9", "9 peers p", 0),
    ] {
        let old = start(&text(before));
        old.tables["x"].touch(&Key::Integer(1), time());
        assert_eq!(
            reload(&old, &text(after)).tables["x"].len(time()),
            expected,
            "{before} {after}"
        );
    }
}

#[test]
fn slots_and_queues_stay_with_the_old_generation() {
    let text = " server s 192.0.2.1:80 maxconn 1";
    let assign = |generation: &Generation| {
        lock(&first(generation).0.pool).assign(&SelectionCriteria::default(), time())
    };
    let old = start(text);
    assert_eq!(assign(&old), Assignment::Server(0));
    let Assignment::Wait(ticket) = assign(&old) else { panic!("the request was not queued") };
    let new = Arc::new(reload(&old, text));
    old.process.activate(&new);
    assert_eq!(assign(&new), Assignment::Server(0));
    apply_event(&new, Event::Command(AdminCommand::Maintain));
    apply_event(&old, Event::Command(AdminCommand::Maintain));
    assert_eq!(lock(&first(&old).0.pool).release(0, time()), Some((ticket, 0)));
}
