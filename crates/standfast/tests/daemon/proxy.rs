//! The VRRP role and the proxy on one machine: the virtual IP follows the proxy's health, and a client counts the
//! requests that fail.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use lab::cluster::{Cluster, LIMIT};
use lab::daemon::STATE;
use lab::journal::{contains, eventually};
use lab::visitor::{Browser, Impact, Visitor};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::api::{READ_TOKEN, SOCKET, exchange, next_event, request};
use crate::journal::in_order;
use crate::openapi::Description;
use crate::stage::{send, standfast};

const VIP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const NO_PROXY: &str = "last result: no proxy is running";

/// n1 has its web server on n3, and n2 on n4.
fn proxy(number: usize) -> String {
    format!(
        "defaults
    mode http
    timeout connect 1s
    timeout client 5s
    timeout server 5s
    retries 0
frontend web
    bind {VIP}:80
    default_backend servers
backend servers
    option httpchk GET /
    timeout check 5s
    server web 198.51.100.{}:80 check inter 100 fall 2
",
        number + 2
    )
}

const WEB: &str = "defaults
    mode http
    timeout client 5s
frontend page
    bind :80
    http-request return status 200 content-type text/plain lf-string \"%[dst]\"
";

fn vrrp(number: usize, priority: u8) -> String {
    format!(
        "global_defs {{
    router_id lb{number}
    api_listen 198.51.100.{number} 9112
    api_read_token /etc/keepalived/read.token
}}
vrrp_instance WEB {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    version 3
    advert_int 0.2
    virtual_ipaddress {{
        {VIP}/24
    }}
    track_proxy
    track_proxy backend servers weight -60
}}
"
    )
}

fn visitor(cluster: &Cluster) -> Visitor {
    let (lab, mut browser) = (cluster.lab(), Browser::new((VIP, 80).into()));
    Visitor::start(lab, lab.client(), Duration::from_millis(2), move || browser.page())
}

struct Fixture {
    cluster: Cluster,
    client: Visitor,
}

impl Fixture {
    fn start() -> Self {
        let ours = standfast();
        let haproxy = ours.proxy().expect("the proxy");
        let mut cluster = Cluster::build(4, &[&ours, &haproxy], false).expect("machines");
        for number in [3, 4] {
            cluster.start(number, &haproxy, WEB).expect("a web server");
        }
        for (number, priority) in [(1, 150), (2, 100)] {
            cluster
                .node(number)
                .write_secret("/etc/keepalived/read.token", READ_TOKEN)
                .expect("a token");
            cluster
                .start_node(number, &ours, &vrrp(number, priority), &proxy(number))
                .expect("a node");
        }
        let client = visitor(&cluster);
        let fixture = Self { cluster, client };
        fixture.wait_serving(1, Duration::ZERO);
        fixture
    }

    fn now(&self) -> Duration {
        self.cluster.now()
    }

    fn pid(&self, process_name: &str) -> i32 {
        self.cluster.program(1, process_name).expect("a running process").pid()
    }

    /// Waits until node `number` holds the address and serves. Returns the impact on the client since `since`.
    fn wait_serving(&self, number: usize, since: Duration) -> Impact {
        let page = format!("198.51.100.{}", number + 2);
        let served = self.client.wait(since, LIMIT, |it| it == page);
        assert!(served.is_some(), "{}", self.cluster.timeout_error(&format!("n{number} serves")));
        let impact = self.client.impact(since);
        eprintln!(
            "n{number} serves; the client lost {} requests, {:?}",
            impact.failed, impact.longest
        );
        impact
    }

    /// The outage since `since`, for a client that starts once the address has moved. A request that is in flight
    /// during the move gets neither a response nor a reset, so the regular client may wait for its timeout.
    fn impact_after_move(&self, since: Duration) -> Impact {
        eventually("the address moves", LIMIT, || self.has_moved(since));
        let next = visitor(&self.cluster);
        assert!(next.wait(since, LIMIT, |_| true).is_some(), "{:?}", next.last_error());
        next.impact(since)
    }

    /// Whether a node has acquired the address since `since`.
    fn has_moved(&self, since: Duration) -> bool {
        let moved =
            |it: &lab::watch::AddressChange| it.added && it.at >= since && it.address == VIP;
        self.cluster.lab().changes().with_entries(|all| all.iter().any(moved))
    }

    /// Waits until the status of n1 has this text.
    #[track_caller]
    fn wait_status(&self, text: &str) {
        eventually(text, LIMIT, || contains(self.get("/v1/node"), text));
    }

    /// The response of n1's API.
    fn get(&self, target: &str) -> String {
        let socket = self.cluster.node(1).outer_path(SOCKET);
        let stream = UnixStream::connect(socket).expect("the API");
        let (status, body) = exchange(stream, &request("GET", target, ""));
        assert_eq!(status, 200, "{target}: {body}");
        body
    }

    /// The failure of the last server of n1's proxy, and its effects on both nodes, form one incident.
    fn the_failover_is_reported(&self) {
        let is_failover = |incident: &Value| {
            let events = incident["events"].as_array().expect("events");
            let has = |role: &str, kind: &str, node: &str| {
                events.iter().any(|it| {
                    (&it["role"], &it["node"]) == (&role.into(), &node.into())
                        && it["event"]["kind"] == kind
                })
            };
            events[0]["event"]["kind"] == "server-down"
                && has("proxy", "backend-down", "lb1")
                && has("failover", "tracker-down", "lb1")
                && has("failover", "transition", "lb2")
        };
        let find_incident = || {
            let all: Value = serde_json::from_str(&self.get("/v1/timeline")).expect("JSON");
            all["incidents"].as_array().expect("incidents").iter().any(is_failover).then_some(())
        };
        eventually("the timeline has the incident", LIMIT, || {
            find_incident().ok_or_else(|| self.get("/v1/timeline"))
        });
        // The text output shows the same.
        let command = format!("env STATE_DIRECTORY={STATE} /run/lab/standfast timeline");
        let text = self.cluster.node(1).command(&command).expect("a timeline");
        in_order(
            &text,
            &[
                "! lb1: servers/web is DOWN: Layer4",
                "lb1: servers has no server available",
                "lb2: WEB BACKUP → MASTER",
            ],
        );
    }

    /// Starts the proxy of n1 again, which takes the address back.
    fn start_proxy(&mut self) {
        let since = self.now();
        self.cluster.restart(1, "haproxy").expect("a proxy");
        self.wait_serving(1, since);
    }
}

/// After a typo in haproxy.cfg, the proxy keeps serving and the status reports the reason.
fn a_refused_reload_is_reported(fixture: &Fixture) {
    let program = fixture.cluster.program(1, "haproxy").expect("a running process");
    let good = proxy(1);
    for (text, has_typo) in [(good.replace("timeout client", "timeout clent"), true), (good, false)]
    {
        fixture.cluster.lab().write(1, &program.subject().config, &text).expect("a file");
        // Reloading the daemon does not reload the proxy.
        let output = fixture.cluster.node(1).command("/run/lab/standfast reload --dry-run");
        let output = output.expect("a response");
        assert_eq!(output.contains("does not reload the proxy"), has_typo, "{output}");
        program.reload();
        let is_reported = || {
            let status = fixture.get("/v1/node");
            let has_refusal = status.contains("the last reload of the proxy was refused");
            (has_refusal == has_typo && status.contains("haproxy.cfg:4] : 'timeout") == has_typo)
                .then_some(())
        };
        eventually(&format!("refused: {has_typo}"), LIMIT, || {
            is_reported().ok_or_else(|| fixture.get("/v1/node"))
        });
    }
}

fn a_misspelt_section_is_refused(fixture: &Fixture) {
    let daemon = fixture.cluster.program(1, "keepalived").expect("a running process");
    for (section, line) in [
        ("frontend wbe", "the proxy has no frontend wbe"),
        ("frontend web", "Reload complete"),
        ("", "Reload complete"),
    ] {
        let text = vrrp(1, 150).replace("track_proxy\n", &format!("track_proxy {section}\n"));
        fixture.cluster.lab().write(1, &daemon.subject().config, &text).expect("a file");
        let since = fixture.now();
        daemon.reload();
        assert!(daemon.wait_line(line, since, LIMIT).is_some(), "{section}");
    }
}

/// The API of the serving node streams the client's requests.
fn requests_are_streamed(fixture: &Fixture) {
    let mut api = UnixStream::connect(fixture.cluster.node(1).outer_path(SOCKET)).expect("the API");
    api.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let target = "/v1/requests?backend=servers&status=2xx";
    write!(api, "GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a request");
    let (_, batch) = next_event(&mut BufReader::new(api).lines());
    Description::read().check_event("Batch", &batch);
    let first = &batch["requests"][0];
    let fields = ["method", "path", "frontend", "server", "termination"].map(|name| &first[name]);
    assert_eq!(fields, ["GET", "/", "web", "web", "----"], "{batch}");
}

/// `/v1/explain` responds with the parts of the proxy that have this name.
fn parts_are_explained(fixture: &Fixture) {
    for (name, frontends) in [("web", 1), ("servers", 0), ("servers/web", 0), ("198.51.100.3", 0)] {
        let target = format!("/v1/explain?name={name}");
        let body = fixture.get(&target);
        Description::read().check("GET", &target, 200, &body);
        let found: Value = serde_json::from_str(&body).expect("JSON");
        let proxy = &found["proxies"][0];
        assert_eq!(proxy["frontends"].as_array().map(Vec::len), Some(frontends), "{name}: {body}");
        assert_eq!(proxy["backends"][0]["servers"][0]["name"], "web", "{name}: {body}");
    }
    // On n3 a proxy runs alone.
    let alone = fixture.cluster.node(3).command("/run/lab/standfast explain page --json");
    let alone: Value = serde_json::from_str(&alone.expect("a response")).expect("JSON");
    assert_eq!(alone["proxies"][0]["frontends"][0]["name"], "page", "{alone}");
}

/// The proxy of n1 is restarted while `notify_master` runs, as many such scripts do it.
fn a_restart_by_a_script_moves_nothing(fixture: &mut Fixture) {
    let script = "track_proxy\n    notify_master \"/bin/sh -c 'touch /run/notified; sleep 5'\"\n";
    let config = vrrp(1, 150).replace("track_proxy\n", script);
    let config = config.replace("global_defs {", "global_defs {\n    track_proxy_grace 30");
    let ours =
        fixture.cluster.program(1, "keepalived").expect("a running process").subject().clone();
    fixture.cluster.start(1, &ours, &config).expect("a daemon");
    let marker = fixture.cluster.node(1).outer_path("/run/notified");
    eventually("the script runs", LIMIT, || marker.exists());

    let since = fixture.now();
    let ended = fixture.cluster.program(1, "haproxy").expect("a running process").stop(LIMIT);
    assert!(ended.is_some(), "the proxy does not stop");
    fixture.start_proxy();
    assert!(!fixture.has_moved(since), "the address moved");
}

/// The proxy of n1 is stopped while `notify_stop` runs, as at a shutdown. That must not count as a restart.
fn the_proxy_waits_for_a_daemon_that_stops(fixture: &mut Fixture) {
    // The proxy has a different pid in its node's namespace.
    let status = std::fs::read_to_string(format!("/proc/{}/status", fixture.pid("haproxy")));
    let status = status.expect("a running process");
    let pid = status.lines().find_map(|it| it.strip_prefix("NSpid:")?.split_whitespace().last());
    let scripts = format!(
        "track_proxy\n notify_master /bin/true\n notify_stop \"/bin/sh -c 'kill {}; sleep 1'\" root\n",
        pid.expect("NSpid")
    );
    let config = vrrp(1, 150).replace("track_proxy\n", &scripts);
    let ours =
        fixture.cluster.program(1, "keepalived").expect("a running process").subject().clone();
    let since = fixture.now();
    fixture.cluster.start(1, &ours, &config).expect("a daemon");
    let daemon = fixture.cluster.program(1, "keepalived").expect("a running process");
    assert!(daemon.wait_line("(WEB) Entering MASTER", since, LIMIT).is_some());
    daemon.signal(Signal::SIGTERM);
    assert!(daemon.wait_line("handing over first", since, LIMIT).is_some(), "{:?}", daemon.log());
}

/// One instance is taken over and another is not, as when two nodes hand over to each other.
fn a_remaining_instance_survives_a_restart(fixture: &mut Fixture) {
    let alone = "vrrp_instance ALONE {
    interface eth0
    virtual_router_id 52
    priority 150
    version 3
    advert_int 0.2
    virtual_ipaddress {
        198.51.100.101/24
    }
    track_proxy
}
";
    let config = vrrp(1, 150).replace("global_defs {", "global_defs {\n    track_proxy_grace 30");
    let daemon = fixture.cluster.program(1, "keepalived").expect("a running process");
    fixture.cluster.lab().write(1, &daemon.subject().config, &(config + alone)).expect("a file");
    let since = fixture.now();
    daemon.reload();
    assert!(daemon.wait_line("(ALONE) Entering MASTER", since, LIMIT).is_some());

    let since = fixture.now();
    let ended = fixture.cluster.program(1, "haproxy").expect("a running process").stop(LIMIT);
    assert!(ended.is_some(), "the proxy does not stop");
    fixture.start_proxy();
    let log = fixture.cluster.program(1, "keepalived").expect("a running process").log();
    assert!(!log.iter().any(|it| it.at >= since && it.text.contains("(ALONE) Entering FAULT")));
}

/// While the remaining instance is in its grace period, the other one is renamed and the VRRP role dies.
fn a_renamed_instance_returns_with_the_proxy(fixture: &mut Fixture) {
    let ended = fixture.cluster.program(1, "haproxy").expect("a running process").stop(LIMIT);
    assert!(ended.is_some(), "the proxy does not stop");
    let (daemon, since) =
        (fixture.cluster.program(1, "keepalived").expect("a running process"), fixture.now());
    let rename = format!("sed -i s/WEB/SHOP/ {}", daemon.subject().config);
    fixture.cluster.node(1).command(&rename).expect("a file");
    daemon.reload();
    assert!(daemon.wait_line("Reload complete", since, LIMIT).is_some());
    daemon.roles().iter().for_each(|role| send(*role, Signal::SIGKILL));
    assert!(daemon.wait_line("(ALONE) resumed", since, LIMIT).is_some());
    fixture.start_proxy();
}

/// The proxies of both nodes are restarted at the same time, as a playbook might do.
fn a_restart_without_a_successor_moves_nothing(fixture: &mut Fixture, interval: &str, more: &str) {
    // Allow as much time as possible for the start. Only 4 s of this grace period apply.
    let config = vrrp(1, 150).replace("global_defs {", "global_defs {\n    track_proxy_grace 30");
    let config = config.replace("advert_int 0.2", &format!("advert_int {interval}")) + more;
    let daemon = fixture.cluster.program(1, "keepalived").expect("a running process");
    fixture.cluster.lab().write(1, &daemon.subject().config, &config).expect("a file");
    let since = fixture.now();
    daemon.reload();
    assert!(daemon.wait_line("Reload complete", since, LIMIT).is_some());

    let since = fixture.now();
    for number in [2, 1] {
        let ended =
            fixture.cluster.program(number, "haproxy").expect("a running process").stop(LIMIT);
        assert!(ended.is_some(), "the proxy does not stop");
    }
    fixture.start_proxy();
    assert!(!fixture.has_moved(since), "the address moved");
    fixture.cluster.restart(2, "haproxy").expect("a proxy");
}

/// The backend of n1 is down, and its proxy is restarted: the first check takes longer than an election.
fn a_new_proxy_without_servers_moves_nothing(fixture: &mut Fixture) {
    let haproxy =
        fixture.cluster.program(1, "haproxy").expect("a running process").subject().clone();
    let silent = proxy(1).replace("100.3:80 check inter 100", "100.77:80 check inter 2s");
    // Without it, the check waits the whole interval for its connection.
    let silent = silent.replace("timeout check 5s", "");
    let since = fixture.now();
    fixture.cluster.start(1, &haproxy, &silent).expect("a proxy");
    let program = fixture.cluster.program(1, "haproxy").expect("a running process");
    assert!(program.wait_line("has no server available", since, LIMIT).is_some());
    assert!(!fixture.has_moved(since), "the address moved");
    fixture.cluster.start(1, &haproxy, &proxy(1)).expect("a proxy");
}

/// As the previous step, but the VRRP role is replaced while no proxy runs.
fn a_new_role_knows_that_the_backend_was_down(fixture: &mut Fixture) {
    fixture.cluster.program(1, "haproxy").expect("a running process").kill_tree();
    fixture.wait_status(NO_PROXY);
    fixture.cluster.node(1).command("/run/lab/standfast upgrade").expect("an upgrade");
    a_new_proxy_without_servers_moves_nothing(fixture);
}

/// The daemon of n1 has two connections to its proxy afterwards. On n3 a proxy runs alone, and loses the whole folder.
fn a_deleted_socket_is_recreated(fixture: &Fixture) {
    let (lab, since) = (fixture.cluster.lab(), fixture.now());
    lab.node(1).shell("rm /run/standfast/proxy-*.sock").expect("an existing file");
    lab.node(3).command("mv /run/standfast /run/gone").expect("an existing file");
    for number in [1, 3] {
        let proxy = fixture.cluster.program(number, "haproxy").expect("a running process");
        assert!(proxy.wait_line("has been recreated", since, LIMIT).is_some(), "n{number}");
    }
    parts_are_explained(fixture);
    assert!(!fixture.has_moved(since), "{}", fixture.cluster.timeout_error("the address stays"));
}

/// The worker dies and the master starts another one, without a failover. A refused reload is still reported.
fn a_dead_worker_is_replaced(fixture: &Fixture) {
    let program = fixture.cluster.program(1, "haproxy").expect("a running process");
    let (lab, file) = (fixture.cluster.lab(), &program.subject().config);
    let refusal = "haproxy.cfg:4] : 'timeout";
    lab.write(1, file, &proxy(1).replace("timeout client", "timeout clent")).expect("a file");
    program.reload();
    fixture.wait_status(refusal);
    let since = fixture.now();
    for worker in program.roles() {
        send(worker, Signal::SIGKILL);
    }
    assert!(program.wait_line("Loading success", since, LIMIT).is_some());
    fixture.wait_serving(1, fixture.now());
    assert!(!fixture.has_moved(since), "the address moved");
    // The new worker knows of the refusal.
    fixture.wait_status(refusal);
    lab.write(1, file, &proxy(1)).expect("a file");
}

/// An operator hands over while the proxy of n1 stops. A command that comes too late is refused; one that succeeds
/// stays in effect.
fn a_handover_outlasts_the_proxy(fixture: &mut Fixture) {
    let (node, since) = (fixture.cluster.node(1), fixture.now());
    send(fixture.pid("haproxy"), Signal::SIGTERM);
    let is_accepted = node.command("/run/lab/standfast handover WEB").is_ok();
    fixture.wait_status(NO_PROXY);
    fixture.wait_serving(2, since);
    let output = node.command("/run/lab/standfast handover WEB --undo").expect("a response");
    assert!(!is_accepted || output.contains("has rejoined the election"), "{output}");
    fixture.start_proxy();
}

/// A script for planned work hands over, stops the proxy, and is run again.
fn a_handover_is_repeated_in_fault(fixture: &mut Fixture) {
    let (node, since) = (fixture.cluster.node(1), fixture.now());
    node.command("/run/lab/standfast handover WEB").expect("n2 takes over");
    fixture.wait_serving(2, since);
    send(fixture.pid("haproxy"), Signal::SIGTERM);
    fixture.wait_status(NO_PROXY);
    let output = node.command("/run/lab/standfast handover WEB").expect("no error");
    assert!(output.contains("WEB is handed over"), "{output}");
    node.command("/run/lab/standfast handover WEB --undo").expect("a response");
    fixture.start_proxy();
}

/// n1's web server passes its health check, and responds to clients with status 500.
fn failing_requests_are_a_problem_and_move_nothing(fixture: &Fixture) {
    let web = fixture.cluster.program(3, "haproxy").expect("a running process");
    let node = fixture.cluster.node(1);
    let since = fixture.now();
    let broken = "    http-request return status 500 if HTTP_1.1\n    http-request return";
    for (text, expected) in [
        (WEB.replace("    http-request return", broken), "CRITICAL: servers: most requests fail: "),
        (WEB.to_owned(), "OK: this node is healthy"),
    ] {
        fixture.cluster.lab().write(3, &web.subject().config, &text).expect("a file");
        web.reload();
        let check =
            || node.output(&["/run/lab/standfast", "status", "--check"]).unwrap_or_default();
        eventually(expected, LIMIT, || contains(check(), expected));
        let fails = text != WEB;
        let status = node.command("/run/lab/standfast status").expect("a status");
        assert_eq!(status.contains("! servers: most requests fail"), fails, "{status}");
        assert_eq!(fixture.get("/").contains("the server responds with status 500"), fails);
        Description::read().check("GET", "/v1/status", 200, &fixture.get("/v1/status"));
    }
    assert!(!fixture.has_moved(since));
}

pub(crate) fn the_address_follows_the_proxy() {
    let mut fixture = Fixture::start();
    parts_are_explained(&fixture);
    requests_are_streamed(&fixture);
    a_refused_reload_is_reported(&fixture);
    a_deleted_socket_is_recreated(&fixture);
    a_misspelt_section_is_refused(&fixture);
    failing_requests_are_a_problem_and_move_nothing(&fixture);

    // In a planned stop the address moves first. Only a request that is in flight at that moment fails.
    let since = fixture.now();
    send(fixture.pid("haproxy"), Signal::SIGTERM);
    let impact = fixture.impact_after_move(since);
    assert!(impact.longest < Duration::from_secs(1), "{impact:?}");
    let impact = fixture.wait_serving(2, since);
    assert!(impact.failed <= 1, "{impact:?} {:?}", fixture.client.last_error());
    let ended = fixture.cluster.program(1, "haproxy").expect("the proxy").wait_exit(LIMIT);
    assert!(ended.is_some(), "the proxy stops when the address is gone");
    fixture.wait_status(NO_PROXY);
    fixture.start_proxy();

    a_handover_outlasts_the_proxy(&mut fixture);
    a_handover_is_repeated_in_fault(&mut fixture);
    a_dead_worker_is_replaced(&fixture);

    // The whole proxy dies.
    let since = fixture.now();
    fixture.cluster.program(1, "haproxy").expect("a running process").kill_tree();
    let impact = fixture.impact_after_move(since);
    assert!(impact.longest < Duration::from_secs(2), "{impact:?}");
    fixture.wait_serving(2, since);
    fixture.start_proxy();

    // The worker hangs: its connections stay open, but no client gets a response.
    let since = fixture.now();
    let workers = fixture.cluster.program(1, "haproxy").expect("a running process").roles();
    workers.iter().for_each(|worker| send(*worker, Signal::SIGSTOP));
    let impact = fixture.wait_serving(2, since);
    assert!(impact.longest < Duration::from_secs(9), "{impact:?}");
    let daemon = fixture.cluster.program(1, "keepalived").expect("a running process");
    assert!(daemon.wait_line("the proxy hangs", since, LIMIT).is_some());
    let since = fixture.now();
    workers.iter().for_each(|worker| send(*worker, Signal::SIGCONT));
    fixture.wait_serving(1, since);

    // The VRRP role dies while the proxy waits for its handover, and rejoins the election afterwards.
    let since = fixture.now();
    send(fixture.pid("haproxy"), Signal::SIGTERM);
    let daemon = fixture.cluster.program(1, "keepalived").expect("a running process");
    assert!(daemon.wait_line("handing over first", since, LIMIT).is_some(), "{:?}", daemon.log());
    daemon.roles().iter().for_each(|role| send(*role, Signal::SIGKILL));
    fixture.wait_serving(2, since);
    let ended = fixture.cluster.program(1, "haproxy").expect("the proxy").wait_exit(LIMIT);
    assert!(ended.is_some(), "the proxy does not stop");
    fixture.start_proxy();

    // The backend loses its last server, so the weight decides. Wait first, because events within 1.5 s of each other
    // are grouped into one incident.
    std::thread::sleep(Duration::from_secs(2));
    let since = fixture.now();
    fixture.cluster.program(3, "haproxy").expect("a running process").kill_tree();
    let impact = fixture.impact_after_move(since);
    assert!(impact.longest < Duration::from_secs(3), "{impact:?}");
    fixture.wait_serving(2, since);
    fixture.the_failover_is_reported();
    let status = fixture.cluster.node(1).command("/run/lab/standfast status").expect("a status");
    assert!(status.contains("! servers: 1 of 1 servers are down"), "{status}");
    a_new_proxy_without_servers_moves_nothing(&mut fixture);
    a_new_role_knows_that_the_backend_was_down(&mut fixture);
    fixture.cluster.restart(3, "haproxy").expect("a web server");
    fixture.wait_serving(1, fixture.now());

    // The incident is still reported after a restart.
    for process_name in ["keepalived", "haproxy"] {
        fixture.cluster.restart(1, process_name).expect("a started process");
    }
    fixture.the_failover_is_reported();
    let page = fixture.get("/?all=1");
    assert!(page.contains("<b>servers/web</b> is DOWN"), "{page}");
    fixture.wait_serving(1, fixture.now());

    a_remaining_instance_survives_a_restart(&mut fixture);
    a_renamed_instance_returns_with_the_proxy(&mut fixture);
    let draining = "announce_instance many {\n virtual_ipaddress {\n 203.0.113.80\n }\n \
                    drain_time 3\n track_proxy\n}\n";
    // In the second case the drain takes longer than the proxy waits, and in the third the handover does.
    for (interval, more) in [("0.2", ""), ("0.2", draining), ("3", "")] {
        a_restart_without_a_successor_moves_nothing(&mut fixture, interval, more);
    }
    a_restart_by_a_script_moves_nothing(&mut fixture);
    the_proxy_waits_for_a_daemon_that_stops(&mut fixture);
}
