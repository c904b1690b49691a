//! Tests of the plan for a new haproxy.cfg.

use control::proxy::Frontend;
use haproxy_cfg::Memory;

use super::*;

const BEFORE: &str = "global\n nbthread 2\nfrontend www\n bind :80\n bind :81 # old\n default_backend api\n\
                      backend api\n server a 10.0.0.1:80 check\n server b 10.0.0.2:80\n";

fn lines_of(text: &str) -> Outline {
    haproxy_cfg::outline(&[("h".as_ref(), text)], &Memory::new())
}

fn compared(before: &str, config: &Config, status: &ProxyStatus) -> Vec<Change> {
    compare(
        &ParsedConfig::new(&lines_of(before)),
        &ParsedConfig::new(&config.outline()),
        config,
        status,
    )
}

fn load(files: &Memory) -> Config {
    let loaded = haproxy_cfg::load(&["h".into()], &haproxy_cfg::Options::default(), files);
    let findings = loaded.lines(1);
    loaded.config.expect(&findings)
}

/// The status of a proxy with the frontend `www`.
fn www() -> ProxyStatus {
    let www = Frontend { name: "www".into(), ..Frontend::default() };
    ProxyStatus { frontends: vec![www], ..ProxyStatus::default() }
}

fn plan_lines(after: &str) -> Vec<String> {
    plan_lines_with_state("UP", after)
}

fn plan_lines_with_state(state_of_a: &str, after: &str) -> Vec<String> {
    let server = |name: &str, state: &str| Server {
        name: name.into(),
        state: state.into(),
        weight: 1,
        sessions: 12,
        ..Server::default()
    };
    let servers = vec![server("a", state_of_a), server("b", "no check")];
    let api = Backend { name: "api".into(), servers, ..Backend::default() };
    let status = ProxyStatus { backends: vec![api], ..www() };
    let files = Memory::new().with("h", format!("{after}\n")).with_user("haproxy", 99);
    let mut config = load(&files);
    config.global.new_worker_on_reload = after.contains("new-worker");
    let changes = compared(BEFORE, &config, &status);
    changes.iter().map(|it| it.line(false).trim_end().to_owned()).collect()
}

#[test]
fn removing_all_serving_servers_interrupts() {
    let warning = "! backend api: all servers that are currently serving are removed".to_owned();
    let without_b = BEFORE.replace(" server b 10.0.0.2:80\n", "");
    assert!(plan_lines_with_state("DOWN", &without_b).contains(&warning));
    assert!(plan_lines(&BEFORE.replace("10.0.0.", "10.0.1.")).contains(&warning));
    assert!(!plan_lines(&BEFORE.replace("server ", "server new-")).contains(&warning));
}

/// The plan for a change of a backend's lines. `up`: the names and addresses of its current servers.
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
    let status = ProxyStatus { backends: vec![api], ..www() };
    let [before, after] =
        [before, after].map(|it| format!("frontend www\n bind :80\nbackend api\n{it}"));
    let files = Memory::new().with("h", after.as_str());
    compared(&before, &load(&files), &status)
}

fn interrupts(before: &str, after: &str, up: &[(&str, &str)]) -> bool {
    planned(before, after, up).iter().any(|it| it.interrupts)
}

#[test]
fn only_known_harmless_changes_are_reported_as_harmless() {
    let second = " server b 10.0.0.2:80\n";
    let counting = "frontend f\n bind :90\n tcp-request connection reject if { nbsrv(api) lt 2 }\n";
    let computing = "frontend f\n bind :90\n use_backend %[dst_port]\n";
    for (from, to, rules, expected) in [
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
        assert_eq!(is_harmless, expected, "{changes:?}");
    }
}

#[test]
fn backup_server_counts_only_if_no_active_server_is_up() {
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
    let status = ProxyStatus { backends: vec![api], ..www() };
    let plan_lines = |setting_of_b: &str| {
        let changes = [("a", RuntimeChange::ADDED), ("b", setting_of_b)].map(|(name, setting)| {
            RuntimeChange {
                subject: format!("server api/{name}"),
                setting: setting.into(),
                digest: 0,
            }
        });
        dropped(&changes, &status).iter().map(|it| it.line(false)).collect::<String>()
    };
    assert_eq!(
        plan_lines("weight"),
        "- server api/a: added at run time; the reload drops it\n\
         ~ server api/b: the reload resets a runtime change: weight\n"
    );
    for setting in ["address", "maintenance"] {
        assert!(
            plan_lines(setting)
                .contains("! backend api: all servers that are currently serving were")
        );
    }
}

#[test]
fn settings_that_need_a_new_worker_report_its_replacement() {
    assert!(plan_lines(&format!("{BEFORE}# new-worker")).is_empty());
    let lines = plan_lines(&BEFORE.replace("nbthread 2", "nbthread 2\n maxconn 9 # new-worker"));
    assert_eq!(lines[0], "+ global: `maxconn 9` is new");
    assert!(lines[1].starts_with("~ the proxy: the worker is replaced"), "{lines:?}");
    for line in ["user haproxy", "set-dumpable", "insecure-setuid-wanted", "cpu-map 1/1 0"] {
        assert_eq!(
            plan_lines(&BEFORE.replace("nbthread 2", &format!("nbthread 2\n {line}")))[1],
            lines[1]
        );
    }
    assert_eq!(
        plan_lines(&BEFORE.replace("nbthread 2", "nbthread 4")),
        ["~ global: nbthread 2 → 4", &lines[1]]
    );
    let forks = BEFORE.replace("global", "global\n external-check\n insecure-fork-wanted");
    assert_eq!(
        plan_lines(&forks),
        ["+ global: `external-check` is new", "+ global: `insecure-fork-wanted` is new"]
    );
}

#[test]
fn second_listener_on_a_port_interrupts() {
    for address in [":80", "198.51.100.1:80"] {
        let lines = plan_lines(&format!("{BEFORE}frontend b\n bind {address}\n"));
        let line = format!("! frontend b: bind {address} takes connections away from frontend www");
        assert!(lines.contains(&line), "{lines:?}");
    }
    let lines = plan_lines(&BEFORE.replace("bind :80", "bind :80,:82"));
    assert!(lines.iter().all(|line| !line.starts_with('!')), "{lines:?}");
    let lines = plan_lines(&format!("{BEFORE}frontend b\n mode udp\n bind :80\n"));
    assert!(lines.iter().all(|line| !line.starts_with('!')), "{lines:?}");
    assert!(is_bound("198.51.100.1:80", &[":80"].into()));
    assert!(!is_bound(":80", &["198.51.100.1:80"].into()));
}

#[test]
fn port_in_use_by_another_program_is_reported() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap();
    let text = format!("frontend www\n bind {address}\n");
    let files = Memory::new().with("h", text);
    let new = load(&files);
    let count = |bind: &str| {
        let text = format!("frontend www\n bind {bind}\n");
        in_use(&ParsedConfig::new(&lines_of(&text)), &new).len()
    };
    assert_eq!([":80", "/run/a"].map(count), [1, 1]);
    let own = format!(":80,*:{}", address.port());
    assert_eq!([&own, ":1024-65535", "\":${PORT}\""].map(count), [0, 0, 0]);
    assert_eq!(count(&format!("{address}#web")), 0);
}

#[test]
fn each_change_describes_its_effect_on_clients() {
    assert!(
        plan_lines(&BEFORE.replace(" bind", "\n\n    bind   ").replace("# old", "")).is_empty()
    );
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
            "~ backend api: the order changes: `server b 10.0.0.2:80` now comes before `server a 10.0.0.1:80 check`",
        ),
        (" check", "", "~ backend api: server a: 10.0.0.1:80 check → 10.0.0.1:80"),
        ("nbthread 2", "nbthread 2\n maxconn 9", "+ global: `maxconn 9` is new"),
    ] {
        assert_eq!(plan_lines(&BEFORE.replace(from, to)), [expected]);
    }
    for (from, to) in [("bind :80", "bind *:80"), ("frontend www", "listen web")] {
        let lines = plan_lines(&BEFORE.replace(from, to));
        assert!(lines.iter().all(|line| !line.starts_with('!')), "{lines:?}");
    }
    let gone = plan_lines(BEFORE.split_at(BEFORE.find("backend api\n server").unwrap()).1);
    assert!(gone.contains(
        &"! frontend www: removed: clients can no longer connect to :80, :81".to_owned()
    ));
}

const RULES: &str = "defaults\n mode http\n timeout client 5s\n timeout server 5s
frontend www\n bind :80\n acl x path /a\n acl x path /b\n maxconn 9
 use_backend a if x\n use_backend b if { path /c }\n default_backend a
backend a\n stats auth me:secret\nbackend b\n timeout server 9s\n";

fn rules(from: &str, to: &str) -> String {
    assert!(RULES.contains(from), "{from}");
    let config = load(&Memory::new().with("h", RULES.replace(from, to)).with_variable("N", "7"));
    compared(RULES, &config, &www()).iter().map(|it| it.line(false)).collect()
}

#[test]
fn settings_and_rules_are_named_with_their_values() {
    for (from, to, expected) in [
        ("default_backend a", "default_backend b", "~ frontend www: default_backend a → b"),
        ("maxconn 9", ".if defined(N)\n maxconn \"$N\"\n.endif", "~ frontend www: maxconn 9 → 7"),
        ("path /b", "path /d", "~ frontend www: `acl x path /b` → `acl x path /d`"),
        (
            " use_backend b",
            " use_backend b if TRUE\n use_backend b",
            "+ frontend www: `use_backend b if TRUE` is new, at position 2 of 3",
        ),
        (
            " use_backend a if x\n use_backend b if { path /c }",
            " use_backend b if { path /c }\n use_backend a if x",
            "~ frontend www: the order changes: `use_backend b if { path /c }` now comes before `use_backend a if x`",
        ),
        ("server 5s", "server 6s", "~ defaults: timeout server 5s → 6s (in backend a)"),
        (" timeout server 9s\n", "", "~ backend b: timeout server 9s → 5s"),
        (
            "backend a\n stats",
            "defaults\n mode http\nbackend a\n stats",
            "- defaults: `timeout server 5s` is removed (in backend a)",
        ),
        ("secret", "geheim", "~ backend a: `stats auth me:***`: the hidden value changes"),
    ] {
        assert_eq!(rules(from, to).trim_end(), expected);
    }
}

#[test]
fn moving_a_line_changes_nothing_unless_its_order_counts() {
    for (from, to) in [
        (
            " acl x path /a\n acl x path /b\n maxconn 9",
            " maxconn 9\n acl x path /b\n acl x path /a",
        ),
        (
            "backend a\n stats auth me:secret\nbackend b\n timeout server 9s",
            "backend b\n timeout server 9s\nbackend a\n stats auth me:secret",
        ),
        (
            " timeout client 5s\n timeout server 5s\nfrontend www",
            " timeout server 5s\nfrontend www\n timeout client 5s",
        ),
        ("backend b\n", "backend b\n mode http\n"),
    ] {
        assert_eq!(rules(from, to), "", "{to}");
    }
}

#[test]
fn a_host_name_with_another_address_is_a_change() {
    let text = "backend api\n server a web.example:80 init-addr 192.0.2.2\n";
    let config = load(&Memory::new().with("h", text));
    let planned = |address: &str| {
        let servers =
            vec![Server { name: "a".into(), address: address.into(), ..Server::default() }];
        let status = ProxyStatus {
            backends: vec![Backend { name: "api".into(), servers, ..Backend::default() }],
            ..www()
        };
        resolved(&ParsedConfig::new(&lines_of(text)), &config, &status)
            .into_iter()
            .map(|it| it.with_values.unwrap_or(it.what))
            .collect::<String>()
    };
    assert_eq!(planned("192.0.2.2:80"), "");
    assert_eq!(
        planned("192.0.2.1:80"),
        "server a: web.example resolves to 192.0.2.2 instead of 192.0.2.1"
    );
}
