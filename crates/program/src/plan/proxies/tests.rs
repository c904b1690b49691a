//! Tests of the plan for a new haproxy.cfg.

use haproxy_cfg::Memory;
use status::proxy::Frontend;

use super::*;

const BEFORE: &str = "global\n nbthread 2\nfrontend www\n bind :80\n bind :81 # old\n default_backend api\n\
                      backend api\n server a 10.0.0.1:80 check\n server b 10.0.0.2:80\n";

fn file(text: &str) -> [ConfigurationFile; 1] {
    [ConfigurationFile { path: "h".into(), text: text.into() }]
}

fn load(world: &Memory) -> Config {
    let loaded = haproxy_cfg::load(&["h".into()], &haproxy_cfg::Options::default(), world);
    let findings = loaded.lines(1);
    loaded.config.expect(&findings)
}

/// A proxy whose frontend runs.
fn www() -> ProxyStatus {
    let www = Frontend { name: "www".into(), ..Frontend::default() };
    ProxyStatus { frontends: vec![www], ..ProxyStatus::default() }
}

fn told(after: &str) -> Vec<String> {
    told_while("UP", after)
}

fn told_while(state_of_a: &str, after: &str) -> Vec<String> {
    let server = |name: &str, state: &str| Server {
        name: name.into(),
        state: state.into(),
        weight: 1,
        sessions: 12,
        ..Server::default()
    };
    let servers = vec![server("a", state_of_a), server("b", "no check")];
    let api = Backend { name: "api".into(), servers, ..Backend::default() };
    let now = ProxyStatus { backends: vec![api], ..www() };
    let world = Memory::new().with("h", format!("{after}\n")).with_user("haproxy", 99);
    let mut config = load(&world);
    config.global.new_worker_on_reload = after.contains("new-worker");
    let old = Reading::old(&file(BEFORE), &now, &world);
    let changes = compare(&old, &Reading::new(&file(after), &config, &world), &config, &now);
    changes.iter().map(|it| it.line(false).trim_end().to_owned()).collect()
}

#[test]
fn the_last_server_that_serves_is_missed() {
    let missed = "! backend api: all servers that are currently serving are removed".to_owned();
    let without_b = BEFORE.replace(" server b 10.0.0.2:80\n", "");
    assert!(told_while("DOWN", &without_b).contains(&missed));
    assert!(told(&BEFORE.replace("10.0.0.", "10.0.1.")).contains(&missed));
    assert!(!told(&BEFORE.replace("server ", "server new-")).contains(&missed));
}

/// What follows from a change of the lines of a backend. `up`: names and addresses of its servers now.
fn planned(before: &str, after: &str, up: &[(&str, &str)]) -> Vec<Change> {
    let server = |&(name, address): &(&str, &str)| Server {
        name: name.into(),
        address: address.into(),
        state: "UP".into(),
        weight: 1,
        ..Server::default()
    };
    let servers = up.iter().map(server).collect();
    let api = Backend { name: "api".into(), servers, ..Backend::default() };
    let now = ProxyStatus { backends: vec![api], ..www() };
    let [before, after] =
        [before, after].map(|it| format!("frontend www\n bind :80\nbackend api\n{it}"));
    let world = Memory::new().with("h", after.as_str());
    let config = load(&world);
    let old = Reading::old(&file(&before), &now, &world);
    let new = Reading::new(&file(&after), &config, &world);
    compare(&old, &new, &config, &now)
}

fn interrupts(before: &str, after: &str, up: &[(&str, &str)]) -> bool {
    planned(before, after, up).iter().any(|it| it.interrupts)
}

#[test]
fn only_what_is_known_to_be_harmless_is_promised() {
    let second = " server b 10.0.0.2:80\n";
    let counting = "frontend f\n bind :90\n tcp-request connection reject if { nbsrv(api) lt 2 }\n";
    let computing = "frontend f\n bind :90\n use_backend %[dst_port]\n";
    for (from, to, rules, is_promised) in [
        (second, "", "", true),
        (second, "", counting, false),
        (second, " server b 10.0.0.3:80\n", "", false),
        ("", second, "", false),
        ("", "backend new\n", "", true),
        ("", "backend new\n", computing, false),
        ("", "frontend new\n bind :443\n", "", true),
        ("", "frontend new\n bind 127.0.0.1:79-80\n", "", false),
    ] {
        let [before, after] = [from, to].map(|it| format!(" server a 10.0.0.1:80\n{it}{rules}"));
        let changes = planned(&before, &after, &[("a", "10.0.0.1:80")]);
        let is_harmless = changes.iter().all(|it| it.judged && !it.interrupts);
        assert_eq!(is_harmless, is_promised, "{changes:?}");
    }
}

#[test]
fn a_backup_server_takes_no_clients_now() {
    let (active, backup) = (" server a 10.0.0.1:80\n", " server b 10.0.0.2:80 backup\n");
    let both = format!("{active}{backup}");
    let up = [("a", "10.0.0.1:80"), ("b", "10.0.0.2:80")];
    assert!(interrupts(&both, backup, &up));
    assert!(!interrupts(&both, active, &up));
    assert!(!interrupts(&both, backup, &up[1..]));
}

#[test]
fn dropped_runtime_changes_interrupt_if_they_take_all_servers() {
    let server = |name: &str| Server {
        name: name.into(),
        state: "UP".into(),
        weight: 1,
        ..Server::default()
    };
    let api = Backend {
        name: "api".into(),
        servers: ["a", "b"].map(server).into(),
        ..Backend::default()
    };
    let now = ProxyStatus { backends: vec![api], ..www() };
    let told = |setting_of_b: &str| {
        let changes = [("a", RuntimeChange::ADDED), ("b", setting_of_b)].map(|(name, setting)| {
            RuntimeChange {
                subject: format!("server api/{name}"),
                setting: setting.into(),
                digest: 0,
            }
        });
        dropped(&changes, &now).iter().map(|it| it.line(false)).collect::<String>()
    };
    assert_eq!(
        told("weight"),
        "- server api/a: added at run time; the reload drops it\n\
         ~ server api/b: the reload resets a runtime change: weight\n"
    );
    for setting in ["address", "maintenance"] {
        assert!(
            told(setting).contains("! backend api: all servers that are currently serving were")
        );
    }
}

#[test]
fn a_new_worker_takes_all_settings_and_keeps_nothing() {
    assert!(told(&format!("{BEFORE}# new-worker")).is_empty());
    let said = told(&BEFORE.replace("nbthread 2", "nbthread 2\n maxconn 9 # new-worker"));
    assert_eq!(said[0], "~ global: settings change");
    assert!(said[1].starts_with("~ the proxy: the worker is replaced"), "{said:?}");
    for line in ["user haproxy", "set-dumpable", "insecure-setuid-wanted", "cpu-map 1/1 0"] {
        assert_eq!(told(&BEFORE.replace("nbthread 2", &format!("nbthread 2\n {line}"))), said);
    }
    assert_eq!(told(&BEFORE.replace("nbthread 2", "nbthread 4")), said);
    let forks = BEFORE.replace("global", "global\n external-check\n insecure-fork-wanted");
    assert_eq!(told(&forks), ["~ global: settings change"]);
}

#[test]
fn a_second_socket_on_a_port_takes_clients() {
    for address in [":80", "198.51.100.1:80"] {
        let said = told(&format!("{BEFORE}frontend b\n bind {address}\n"));
        let line = format!("! frontend b: bind {address} takes connections away from frontend www");
        assert!(said.contains(&line), "{said:?}");
    }
    let said = told(&BEFORE.replace("bind :80", "bind :80,:82"));
    assert!(said.iter().all(|line| !line.starts_with('!')), "{said:?}");
    let said = told(&format!("{BEFORE}frontend b\n mode udp\n bind :80\n"));
    assert!(said.iter().all(|line| !line.starts_with('!')), "{said:?}");
    assert!(is_bound("198.51.100.1:80", &[":80"].into()));
    assert!(!is_bound(":80", &["198.51.100.1:80"].into()));
}

#[test]
fn a_port_of_another_program_is_told() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap();
    let text = format!("frontend www\n bind {address}\n");
    let world = Memory::new().with("h", text);
    let new = load(&world);
    let count = |bind: &str| {
        let text = format!("frontend www\n bind {bind}\n");
        in_use(&Reading::old(&file(&text), &www(), &world), &new).len()
    };
    assert_eq!([":80", "/run/a"].map(count), [1, 1]);
    let own = format!(":80,*:{}", address.port());
    assert_eq!([&own, ":1024-65535", "\":${PORT}\""].map(count), [0, 0, 0]);
    assert_eq!(count(&format!("{address}#web")), 0);
}

#[test]
fn each_change_says_whom_it_concerns() {
    assert!(told(&BEFORE.replace(" bind", "\n\n    bind   ").replace("# old", "")).is_empty());
    for (from, to, expected) in [
        ("bind :80\n", "bind :80\n bind :443\n", "+ frontend www: bind :443 is new"),
        (
            " bind :81 # old\n",
            "",
            "! frontend www: bind :81 is removed: clients can no longer connect to it",
        ),
        (
            " server b 10.0.0.2:80\n",
            "",
            "- backend api: server b is removed: its 12 sessions may finish",
        ),
        (
            "10.0.0.1",
            "10.0.0.3",
            "~ backend api: server a: 10.0.0.1:80 → 10.0.0.3:80: its 12 sessions may finish",
        ),
        (
            "a 10.0.0.1:80 check\n server b 10.0.0.2:80",
            "b 10.0.0.2:80\n server a 10.0.0.1:80 check",
            "~ backend api: the order of lines changes",
        ),
        (" check", "", "~ backend api: server a: settings change"),
        ("nbthread 2", "nbthread 2\n maxconn 9", "~ global: settings change"),
    ] {
        assert_eq!(told(&BEFORE.replace(from, to)), [expected]);
    }
    for (from, to) in [("bind :80", "bind *:80"), ("frontend www", "listen web")] {
        let said = told(&BEFORE.replace(from, to));
        assert!(said.iter().all(|line| !line.starts_with('!')), "{said:?}");
    }
    let gone = told(BEFORE.split_at(BEFORE.find("backend api\n server").unwrap()).1);
    assert!(gone.contains(
        &"! frontend www: removed: clients can no longer connect to :80, :81".to_owned()
    ));
}
