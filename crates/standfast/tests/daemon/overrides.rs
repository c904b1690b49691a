//! Server overrides in a pair: through the API, with a node that is away, and in bad conditions.

use std::os::unix::net::UnixStream;

use lab::daemon::STATE;
use lab::journal::satisfies;
use serde_json::{Value, json};

use crate::Test;
use crate::api::{SOCKET, exchange, request};
use crate::openapi::Description;
use crate::stage::{ChildGuard, LIMIT, Stage, slow_config, text, until};

pub(crate) const TESTS: &[Test] = &[
    ("a_command_reaches_both_nodes_and_the_timeline", both),
    ("a_node_that_was_away_or_lost_its_store_catches_up", away),
    ("both_sides_of_a_partition_keep_their_commands", partition),
    ("a_wrong_token_and_a_full_disk_are_reported_and_retried", bad_conditions),
    ("operators_at_the_same_time_lose_nothing", concurrent),
    ("a_daemon_with_its_own_store_takes_the_proxy_over", own_store),
];

const TOKEN: &str = "fedcba9876543210fedcba9876543210";
const SERVERS: usize = 8;

fn config(node: usize) -> String {
    let servers = (1..=SERVERS).map(|n| format!(" real_server 203.0.113.{n} 80 {{\n }}\n"));
    format!(
        "global_defs {{\n router_id lb{node}\n api_listen 198.51.100.{node} 9112\n api_token /run/token\n \
         api_node 198.51.100.1\n api_node 198.51.100.2\n}}\n{}\
         virtual_server 198.51.100.100 80 {{\n protocol TCP\n lb_algo rr\n lb_kind NAT\n{}}}\n",
        slow_config().replace("priority 200", &format!("priority {}", 300 - 100 * node)),
        String::from_iter(servers)
    )
}

fn shell(stage: &Stage, node: usize, line: &str) {
    stage.lab.node(node).run_with_input(&["sh", "-e"], line).expect("a command");
}

fn set_token(stage: &Stage, node: usize, token: &str) {
    shell(stage, node, &format!("umask 077; echo {token} >/run/token"));
}

fn start(stage: &mut Stage) {
    (1..=2).for_each(|node| set_token(stage, node, TOKEN));
    stage.start(&config(1));
    stage.start_second(&config(2));
    await_group(stage);
}

/// Waits until n1 reaches n2.
fn await_group(stage: &Stage) {
    let list = || call(stage, 1, "GET", "/v1/group/servers", &Value::Null).1;
    let is_complete =
        |all: &Value| all["nodes"][1]["servers"].as_array().map(Vec::len) == Some(SERVERS);
    until("n1 lists the servers of n2", || satisfies(list(), is_complete));
}

fn call(stage: &Stage, node: usize, method: &str, target: &str, body: &Value) -> (u16, Value) {
    let stream = UnixStream::connect(stage.lab.node(node).outer_path(SOCKET)).expect("the API");
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (status, body) = exchange(stream, &request(method, target, &body));
    Description::read().check(method, target, status, &body);
    (status, serde_json::from_str(&body).expect("JSON"))
}

fn command(stage: &Stage, node: usize, verb: &str, server: usize, mut body: Value) -> (u16, Value) {
    body["server"] = format!("203.0.113.{server}").into();
    call(stage, node, "POST", &format!("/v1/servers/{verb}"), &body)
}

/// The first letter of each server's state on a node: `M` is disabled, `D` is drained.
fn states(stage: &Stage, node: usize) -> String {
    let (_, list) = call(stage, node, "GET", "/v1/group/servers?local=true", &Value::Null);
    let servers = list["nodes"][0]["servers"].as_array().expect("servers");
    servers.iter().map(|it| &it["state"].as_str().expect("a state")[..1]).collect()
}

#[track_caller]
fn await_states(stage: &Stage, node: usize, expected: &str) {
    until(&format!("n{node} has {expected}"), || {
        satisfies(states(stage, node), |it| it == expected)
    });
}

#[track_caller]
fn assert_missed((status, outcome): (u16, Value), reason: &str, part: &str) {
    let [here, there] = [0, 1].map(|n| &outcome["nodes"][n]);
    assert_eq!(
        (status, &here["confirmed"], &there["confirmed"]),
        (502, &json!(true), &json!(false)),
        "{outcome}"
    );
    assert_eq!(there["missed"]["reason"], reason, "{outcome}");
    assert!(outcome["error"].as_str().expect("an error").contains(part), "{outcome}");
}

fn both(stage: &mut Stage) {
    start(stage);
    let (status, outcome) = command(stage, 2, "disable", 1, json!({}));
    let nodes = json!([
        {"name": "lb2", "confirmed": true},
        {"name": "lb1", "address": "198.51.100.1", "confirmed": true},
    ]);
    assert_eq!((status, &outcome["nodes"]), (200, &nodes), "{outcome}");
    assert_eq!(command(stage, 1, "drain", 2, json!({"local": true})).0, 200);
    assert_eq!([states(stage, 1), states(stage, 2)], ["MDUUUUUU", "MUUUUUUU"]);
    assert_eq!(command(stage, 2, "enable", 2, json!({})).0, 200);
    assert_eq!(command(stage, 1, "drain", 9, json!({})).0, 404);
    assert_eq!(command(stage, 1, "drain", 3, json!({"for_ms": 500})).0, 200);
    (1..=2).for_each(|node| await_states(stage, node, "MUUUUUUU"));
    let timeline = || text(&stage.run("standfast", &["timeline"]).stdout);
    let parts = [
        "command: disable 203.0.113.1",
        "received: disable 203.0.113.1",
        "command: drain 203.0.113.2, on this node only",
        "expired: drain 203.0.113.3, for 500 ms",
        "on lb2",
    ];
    let has_all = |text: &String| parts.iter().all(|part| text.contains(part));
    until(&format!("the timeline has {parts:?}"), || satisfies(timeline(), has_all));
}

fn away(stage: &mut Stage) {
    start(stage);
    assert_eq!(command(stage, 1, "disable", 1, json!({})).0, 200);
    stage.lab.daemon(2).stop(LIMIT).expect("the daemon stops");
    assert_missed(command(stage, 1, "enable", 1, json!({})), "unreachable", "lb2 was missed");
    assert_missed(command(stage, 1, "disable", 2, json!({})), "unreachable", "lb2 was missed");
    for is_lost in [false, true] {
        stage.start_second(&config(2));
        // The node must catch up without a client's request.
        let stored = || {
            stage
                .lab
                .read(2, &format!("{STATE}/overrides.json"))
                .contains("203.0.113.2")
                .then_some(())
        };
        until(&format!("n2 stores the override (lost: {is_lost})"), stored);
        await_states(stage, 2, "UMUUUUUU");
        stage.lab.daemon(2).stop(LIMIT).expect("the daemon stops");
        shell(stage, 2, &format!("rm {STATE}/overrides.json"));
    }
    assert_eq!(stage.stop(), 0);
    stage.start(&config(1));
    await_states(stage, 1, "UMUUUUUU");
}

fn partition(stage: &mut Stage) {
    start(stage);
    shell(stage, 2, "ip link set eth0 down");
    assert_missed(command(stage, 1, "disable", 1, json!({})), "unreachable", "unreachable");
    assert_missed(command(stage, 2, "drain", 2, json!({})), "unreachable", "unreachable");
    shell(stage, 2, "ip link set eth0 up");
    (1..=2).for_each(|node| await_states(stage, node, "MDUUUUUU"));
    assert_eq!(stage.removals(), 0);
}

fn bad_conditions(stage: &mut Stage) {
    shell(stage, 2, &format!("mkdir -p {STATE}; mount -t tmpfs -o size=256k state {STATE}"));
    start(stage);
    shell(stage, 2, &format!("cat /dev/zero >{STATE}/filler 2>/dev/null || true"));
    assert_missed(command(stage, 1, "disable", 1, json!({})), "cannot-store", "No space left");
    let (status, refusal) = command(stage, 2, "disable", 2, json!({}));
    assert!(status == 507 && refusal.to_string().contains("No space left"), "{refusal}");
    shell(stage, 2, &format!("rm {STATE}/filler"));
    await_states(stage, 2, "MUUUUUUU");

    let reload = |token: &str| {
        set_token(stage, 2, token);
        assert_eq!(call(stage, 2, "POST", "/v1/reload", &json!({})).0, 200);
    };
    reload(&TOKEN.replace('f', "0"));
    let is_refused = || command(stage, 1, "enable", 8, json!({})).0 == 502;
    until("n2 refuses the token", is_refused);
    assert_missed(command(stage, 1, "drain", 3, json!({})), "wrong-token", "api_token");
    assert_eq!(states(stage, 2), "MUUUUUUU");
    reload(TOKEN);
    await_states(stage, 2, "MUDUUUUU");
}

fn concurrent(stage: &mut Stage) {
    start(stage);
    let sockets = [1, 2].map(|node| stage.lab.node(node).outer_path(SOCKET));
    std::thread::scope(|scope| {
        for server in 1..SERVERS {
            let stream = UnixStream::connect(&sockets[server % 2]).expect("the API");
            stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
            let body = format!(r#"{{"server":"203.0.113.{server}"}}"#);
            scope.spawn(move || {
                let (status, outcome) =
                    exchange(stream, &request("POST", "/v1/servers/disable", &body));
                assert_eq!(status, 200, "{outcome}");
            });
        }
    });
    assert_eq!([states(stage, 1), states(stage, 2)], ["MMMMMMMU"; 2]);
}

fn own_store(stage: &mut Stage) {
    let servers = String::from_iter((1..=3).map(|n| format!(" server web{n} 203.0.113.{n}:80\n")));
    stage.write("/run/haproxy.cfg", &format!("listen app\n bind 127.0.0.1:80\n{servers}"));
    let start_proxy =
        |stage: &Stage| ChildGuard(stage.spawn("haproxy", &["-db", "-f", "/run/haproxy.cfg"], &[]));
    let run = |stage: &Stage, line: &str| {
        let output = stage.run("standfast", &line.split(' ').collect::<Vec<_>>());
        output.status.success().then(|| text(&output.stdout))
    };
    let proxy = start_proxy(stage);
    until("the proxy accepts a drain", || run(stage, "server drain app/web1"));
    stage.launch(&slow_config(), &["-p", "/run/other.pid"]);
    until("the daemon accepts a drain", || {
        run(stage, "server drain app/web2 --socket /run/other.sock")
    });
    assert!(stage.exists(&format!("{STATE}/other.overrides.json")));
    drop(proxy);
    let _proxy = start_proxy(stage);
    let list = until("a list", || run(stage, "server list --socket /run/other.sock"));
    assert_eq!(list.matches("DRAIN").count(), 2, "{list}");
}
