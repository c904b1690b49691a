//! The journal survives crashes and stops, merges across nodes, and is available as text, JSON and webhooks.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{
    CONFIG, CONFIG_PATH, ChildGuard, LIMIT, Stage, deny, send, slow_config, text, until, until_has,
    wait_gone,
};

pub(crate) const TESTS: &[Test] = &[
    ("timeline_is_available_after_the_daemon_stops", full_run),
    ("two_nodes_have_one_timeline", nodes),
    ("next_daemon_records_that_the_previous_one_was_killed", killed),
    ("webhook_receives_events_from_its_downtime", webhook),
    ("the_daemon_posts_the_events_of_commands", |stage| commands(stage, true)),
    ("a_proxy_without_a_daemon_posts_the_events_of_commands", |stage| commands(stage, false)),
    ("webhooks_and_mail_that_got_no_thread_are_retried", late_alerts),
    ("files_of_a_later_format_version_are_reported_and_unchanged", later_format),
    ("a_journal_that_got_no_thread_is_retried", late_journal),
    ("a_proxy_and_its_successor_share_event_numbers", succession),
    ("the_proxy_calls_the_active_webhooks_of_the_daemon", active_webhooks),
    ("a_server_of_a_proxy_is_named_with_its_backend_before_its_first_event", server_without_events),
];

/// The journal of the failover role.
const JOURNAL: &str = "/run/lib/failover.journal";

fn named(name: &str, config: &str) -> String {
    format!("global_defs {{\n router_id {name}\n}}\n{config}")
}

/// The output of a command that succeeds.
fn run_ok(stage: &Stage, words: &[&str]) -> String {
    let output = stage.run("standfast", words);
    assert!(output.status.success(), "{words:?}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// Asserts that the text has these parts in order, ignoring line breaks.
#[track_caller]
pub(crate) fn in_order(text: &str, parts: &[&str]) {
    let plain = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let whole = plain(text);
    let mut rest = whole.as_str();
    for part in parts {
        let found = rest.split_once(plain(part).as_str());
        let Some((_, after)) = found else {
            panic!("{part:?} is missing or out of order in\n{text}")
        };
        rest = after;
    }
}

fn full_run(stage: &mut Stage) {
    stage.start(&named("lb1", CONFIG));
    // The journal is written a moment after the transition.
    let replay = || text(&stage.run("standfast", &["replay"]).stdout);
    until_has("BACKUP → MASTER", replay);
    let first = stage.wait_role(None);
    let since = stage.lab.now();
    send(first, Signal::SIGKILL);
    stage.wait_role(Some(first));
    stage.wait_line_since("Startup complete", since);
    let since = stage.reload(&named("lb1", &CONFIG.replace("priority 200", "priority 201")));
    stage.wait_line_since("Reload complete", since);
    assert_eq!(stage.stop(), 0);
    let all = run_ok(stage, &["timeline"]);
    in_order(
        &all,
        &[
            // Events within one second form one incident, whose cause comes first.
            "the failover role died: signal: 9",
            "the failover role of Standfast",
            "A BACKUP → MASTER because no advert was received from a master",
            "was restarted",
            "(generation 2): -keepalived.conf:8 priority; +keepalived.conf:8 priority: requested by",
            "is stopping: requested by",
            "A MASTER → INIT",
            "has stopped",
        ],
    );
    let lines = run_ok(stage, &["timeline", "--json"]);
    for line in lines.lines() {
        let entry: serde_json::Value = serde_json::from_str(line).expect("JSON");
        assert_eq!((&entry["node"], &entry["role"]), (&"lb1".into(), &"failover".into()));
    }
    assert!(!run_ok(stage, &["timeline", "--instance", "B"]).contains("MASTER"));
    let again = run_ok(stage, &["replay"]);
    in_order(
        &again,
        &[
            "A BACKUP → MASTER\n    because no advert was received from a master",
            "all matching the journal",
        ],
    );
}

fn nodes(stage: &mut Stage) {
    let slow = slow_config();
    stage.start(&named("lb1", &slow));
    stage.start_second(&named("lb2", &slow.replace("priority 200", "priority 100")));
    // Wait until n2 has received an advert from the master.
    until_has("master-changed", || stage.lab.read(2, JOURNAL));
    assert_eq!(stage.stop(), 0);
    until_has("\"to\":\"MASTER\"", || stage.lab.read(2, JOURNAL));
    stage.write("/run/lb2.journal", &stage.lab.read(2, JOURNAL));
    let all = run_ok(stage, &["timeline", "--with", "/run/lb2.journal"]);
    in_order(
        &all,
        &["lb1: the failover role is stopping", "lb2: A BACKUP → MASTER because the master"],
    );
}

fn killed(stage: &mut Stage) {
    stage.start(CONFIG);
    until_has("\"to\":\"MASTER\"", || stage.lab.read(1, JOURNAL));
    let role = stage.wait_role(None);
    // Stop the role first, so that it cannot write a final event.
    send(role, Signal::SIGSTOP);
    stage.daemon().signal(Signal::SIGKILL);
    assert!(stage.daemon().wait_exit(LIMIT).is_some());
    send(role, Signal::SIGKILL);
    wait_gone(role);
    stage.start(CONFIG);
    assert_eq!(stage.stop(), 0);
    let all = run_ok(stage, &["timeline"]);
    // Both runs may be grouped into one incident.
    in_order(&all, &["killed before it could stop: nothing was written after"]);
    in_order(&all, &["BACKUP → MASTER"]);
}

fn webhook(stage: &mut Stage) {
    let listener = stage.lab.node(1).run(|| TcpListener::bind("127.0.0.1:0")).expect("a port");
    let port = listener.local_addr().expect("bound").port();
    drop(listener);
    let config = format!(
        "global_defs {{\n router_id lb1\n webhook http://127.0.0.1:{port}/events\n \
         webhook_secret /run/secret\n}}\n{CONFIG}"
    );
    stage.write("/run/secret", "a secret\n");
    // The receiver is down during the first run.
    stage.start(&config);
    assert_eq!(stage.stop(), 0);
    let events = receive(stage, port);
    stage.start(&config);
    let mut numbers = Vec::new();
    let mut kinds = Vec::new();
    while kinds.iter().filter(|kind| *kind == "started").count() < 2 {
        let event = events.recv_timeout(Duration::from_secs(60)).expect("an event");
        numbers.push(event["number"].as_u64().expect("a number"));
        kinds.push(event["event"]["kind"].as_str().expect("a kind").to_owned());
    }
    assert!(kinds.contains(&"transition".to_owned()) && kinds.contains(&"stopped".to_owned()));
    assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]), "{numbers:?}");
    assert_eq!(stage.stop(), 0);
}

fn commands(stage: &mut Stage, has_daemon: bool) {
    const PROXY: &str = "listen web\n bind :80\n server a 127.0.0.1:81\n server b 127.0.0.1:82\n";
    let global = "global_defs {\n webhook http://127.0.0.1:8080/\n webhook_secret /run/secret\n}\n";
    stage.write("/run/secret", "a secret\n");
    stage.write("/run/haproxy.cfg", PROXY);
    stage.write(CONFIG_PATH, global);
    let events = receive(stage, 8080);
    let next = |kind: &str| {
        let mut all = std::iter::from_fn(|| events.recv_timeout(LIMIT).ok());
        let mut entry = all.find(|it| it["event"]["kind"] == kind).expect("an event");
        (entry["role"].take(), entry["event"]["message"].take())
    };
    let expect_command =
        |role: &str, message: &str| assert_eq!(next("order"), (role.into(), message.into()));
    // The daemon and the proxy could both deliver, but only one does.
    let words = ["-W", "-f", "/run/haproxy.cfg", "--keepalived-conf", CONFIG_PATH];
    if has_daemon {
        stage.start(&format!("{global}{CONFIG}"));
        next("started");
    }
    let _proxy = ChildGuard(stage.spawn("haproxy", &words, &[]));
    next("started");
    until("the servers are listed", || {
        stage.run("standfast", &["server", "list"]).status.success()
    });

    run_ok(stage, &["server", "disable", "web/a"]);
    expect_command("overrides", "command: disable web/a");
    stage.write("/run/lib/haproxy.cfg", &format!("{PROXY} maxconn 50\n"));
    run_ok(stage, &["apply", "/run/lib/haproxy.cfg", "--yes", "--watch", "0"]);
    expect_command("apply", "command: apply of version 1 (/run/haproxy.cfg)");
    // The numbers of a deleted journal start again.
    std::fs::remove_file(stage.lab.node(1).outer_path("/run/lib/overrides.journal"))
        .expect("a journal");
    run_ok(stage, &["server", "enable", "web/a"]);
    expect_command("overrides", "command: enable web/a");
}

fn later_format(stage: &mut Stage) {
    const LATER: &str = "{\"format\":2,\"new\":true}\n";
    const PROGRESS: &str = "/run/lib/failover.webhooks";
    let global = "global_defs {\n webhook http://127.0.0.1:8080/\n webhook_secret /run/secret\n}\n";
    stage.write("/run/secret", "a secret\n");
    stage.lab.node(1).command("mkdir -p /run/lib").expect("a directory");
    let events = receive(stage, 8080);
    for (path, name) in [(PROGRESS, "webhook progress"), (JOURNAL, "journal")] {
        stage.write(path, LATER);
        stage.start(&format!("{global}{CONFIG}"));
        let message =
            format!("{path}: {name} format version 2 is newer than the supported version 1");
        stage.wait_line(&message);
        while events.recv_timeout(LIMIT).expect("an event")["event"]["to"] != "MASTER" {}
        if path == JOURNAL {
            in_order(&run_ok(stage, &["timeline"]), &["Events are missing from", &message]);
            let offline = stage.run("standfast", &["timeline", JOURNAL]);
            assert!(!offline.status.success());
            in_order(&text(&offline.stderr), &[&message]);
        }
        assert_eq!(stage.stop(), 0);
        assert_eq!(stage.lab.read(1, path), LATER);
    }
}

fn late_journal(stage: &mut Stage) {
    stage.start(CONFIG);
    // The journal's thread is the first that a role starts.
    let _shortage = deny(stage.wait_pid("/run/keepalived.pid"), "clone3:when=1");
    send(stage.wait_pid("/run/vrrp.pid"), Signal::SIGKILL);
    stage.wait_line("the journal cannot be written yet");
    until_has("the failover role died", || stage.lab.read(1, JOURNAL));
}

fn late_alerts(stage: &mut Stage) {
    const ALERTS: &str = "global_defs {
    webhook http://127.0.0.1:8080/
    webhook_secret /run/secret
    smtp_server 127.0.0.1
    smtp_alert
    notification_email {
        admin@example.org
    }
}
";
    stage.write("/run/secret", "a secret\n");
    let events = receive(stage, 8080);
    let mail = stage.lab.node(1).run(|| TcpListener::bind("127.0.0.1:25")).expect("a port");
    mail.set_nonblocking(true).expect("a socket");
    stage.start(CONFIG);
    let shortage = deny(stage.wait_pid("/run/vrrp.pid"), "clone3");
    stage.reload(&format!("{ALERTS}{CONFIG}"));
    stage.wait_line("cannot send e-mail alerts");
    stage.wait_line("webhooks cannot be called yet");
    stage.wait_line("Reload complete");
    drop(shortage);

    stage.lab.node(1).command("ip link set eth0 down").expect("ip");
    // An event from the time of the shortage.
    while events.recv_timeout(LIMIT).expect("an event")["event"]["kind"] != "reloaded" {}
    until("a connection for the alert", || mail.accept().ok());
}

/// Starts a webhook receiver, and returns the signed events that it gets.
fn receive(stage: &Stage, port: u16) -> Receiver<serde_json::Value> {
    let (sender, events) = channel();
    stage.lab.node(1).run(move || {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut reader = BufReader::new(stream);
                let (mut length, mut is_signed, mut line) = (0, false, String::new());
                while reader.read_line(&mut line).is_ok_and(|read| read > 2) {
                    if let Some(value) = line.strip_prefix("content-length: ") {
                        length = value.trim().parse().expect("a number");
                    }
                    is_signed |= line.starts_with("webhook-signature: v1,");
                    line.clear();
                }
                let mut body = vec![0; length];
                reader.read_exact(&mut body).expect("the body");
                let _ = reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n");
                let event: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
                if !is_signed || sender.send(event).is_err() {
                    return;
                }
            }
        });
    });
    events
}

/// Starts a proxy with a master.
fn start_proxy(stage: &Stage, more: &[&str]) -> ChildGuard {
    stage.write("/run/haproxy.cfg", "global\n nbthread 1\nlisten web\n bind :80\n");
    let words = [&["-W", "-f", "/run/haproxy.cfg"], more].concat();
    ChildGuard(stage.spawn("haproxy", &words, &[]))
}

/// The proxy's journal, once it has `count` events of this kind.
fn wait_proxy_events(stage: &Stage, kind: &str, count: usize) -> Vec<serde_json::Value> {
    let read = || {
        let text = stage.lab.read(1, "/run/lib/proxy.journal");
        let all: Vec<serde_json::Value> = text.lines().flat_map(serde_json::from_str).collect();
        (all.iter().filter(|it| it["event"]["kind"] == kind).count() >= count).then_some(all)
    };
    until(&format!("{count} events of the kind {kind}"), read)
}

fn succession(stage: &mut Stage) {
    let first = start_proxy(stage, &[]);
    wait_proxy_events(stage, "started", 1);
    let second = start_proxy(stage, &["-sf", &first.0.id().to_string()]);
    wait_proxy_events(stage, "stopped", 1);
    send(second.0.id().cast_signed(), Signal::SIGTERM);
    let all = wait_proxy_events(stage, "stopped", 2);
    let numbers: Vec<_> = all.iter().filter_map(|it| it["number"].as_u64()).collect();
    assert_eq!(numbers, (1..=all.len() as u64).collect::<Vec<_>>());
}

fn active_webhooks(stage: &mut Stage) {
    let config = |port| {
        let hook = format!("webhook http://127.0.0.1:{port}/\n webhook_secret /run/secret");
        format!("global_defs {{\n {hook}\n}}\n{CONFIG}")
    };
    stage.write("/run/secret", "a secret\n");
    let [old, new] = [8001, 8002].map(|port| receive(stage, port));
    let next_of_proxy = |events: &Receiver<serde_json::Value>| {
        let mut all = std::iter::from_fn(|| events.recv_timeout(LIMIT).ok());
        all.find(|it| it["role"] == "proxy").expect("an event of the proxy")["event"]["kind"].take()
    };
    stage.start(&config(8001));
    let proxy = start_proxy(stage, &["--keepalived-conf", CONFIG_PATH]);
    assert_eq!(next_of_proxy(&old), "started");
    stage.write(CONFIG_PATH, &config(8002));
    run_ok(stage, &["reload"]);
    // A change that has not been reloaded has no effect.
    stage.write(CONFIG_PATH, &config(8003));
    send(proxy.0.id().cast_signed(), Signal::SIGTERM);
    assert_eq!(next_of_proxy(&new), "stopping");
    assert!(old.try_iter().all(|it| it["role"] != "proxy"));
}

fn server_without_events(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.write("/run/haproxy.cfg", "listen web\n bind :80\n server a 127.0.0.1:81\n");
    let _proxy = ChildGuard(stage.spawn("haproxy", &["-W", "-f", "/run/haproxy.cfg"], &[]));
    let is_known = |name| stage.run("standfast", &["events", name]).status.success();
    until("the server is known", || is_known("web/a"));
    assert!(!is_known("web/b") && !is_known("other/a"));
}
