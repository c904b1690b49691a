//! The API over its unix socket and TCP: responses, access control and behaviour under load.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::Test;
use crate::openapi::Description;
use crate::secrets::on_terminal;
use crate::stage::{
    CONFIG, CONFIG_PATH, ChildGuard, LIMIT, Stage, deny, send, text, until, wait_gone,
};

pub(crate) const TESTS: &[Test] = &[
    ("responses_match_the_openapi_description", described),
    ("event_stream_resumes_from_a_position", events),
    ("access_over_tcp_needs_the_right_token", rights),
    ("a_stream_ends_with_its_token", withdrawn_token),
    ("a_token_without_its_file_is_revoked_by_any_reload", deleted_token),
    ("api_group_cannot_read_query_values", group),
    ("reload_switches_between_specific_and_wildcard_address", wildcard_address),
    ("health_check_succeeds_while_the_balancer_hangs", hung),
    ("readers_of_a_journal_that_hangs_do_not_pile_up", hung_journal),
    ("abandoned_command_is_not_executed_later", abandoned_command),
    ("stalled_and_flooding_clients_do_not_block_others", hostile),
    ("clients_that_never_read_are_evicted", never_reading),
    ("pipelining_clients_are_evicted", pipelining),
    ("many_clients_do_not_evict_a_health_check", crowd),
    ("the_latest_of_many_proxies_is_known", many_proxies),
    ("a_plan_compares_a_file_with_its_own_proxy", two_proxies),
    ("plan_handles_quotes_and_repeated_bind_addresses", planned_lines),
    ("plan_compares_only_effective_lines", planned_conditions),
    ("a_plan_sees_certificates_maps_and_variables", planned_files),
    ("plan_of_the_loaded_file_is_empty", planned_same),
    ("api_process_starts_on_demand_and_may_crash", on_demand),
    ("api_socket_is_retried", late_socket),
];

pub(crate) const SOCKET: &str = "/run/standfast/api.sock";
pub(crate) const READ_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const TOKEN: &str = "fedcba9876543210fedcba9876543210";

const SERVERS: &str = "\
virtual_server 198.51.100.100 80 {
    protocol TCP
    lb_algo rr
    lb_kind NAT
    real_server 198.51.100.2 8080 {
        TCP_CHECK {
            connect_timeout 1
        }
    }
}
";

pub(crate) fn connect(stage: &Stage) -> UnixStream {
    let stream = UnixStream::connect(stage.lab.node(1).outer_path(SOCKET)).expect("the API");
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    stream
}

/// Sends a request and returns the status and the body of the response.
pub(crate) fn exchange(mut stream: impl Read + Write, request: &str) -> (u16, String) {
    // The server may refuse a request before it has been sent completely.
    let _ = stream.write_all(request.as_bytes());
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("a response");
    let response = String::from_utf8(response).expect("text");
    let status = response.get(9..12).and_then(|status| status.parse().ok());
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{response:?}"));
    (status.expect("a status"), body.to_owned())
}

pub(crate) fn request(method: &str, target: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "{method} {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

pub(crate) fn call_api(stage: &Stage, method: &str, target: &str, body: &str) -> (u16, String) {
    exchange(connect(stage), &request(method, target, body))
}

fn value(stage: &Stage, target: &str) -> Value {
    let (status, body) = call_api(stage, "GET", target, "");
    assert_eq!(status, 200, "{target}: {body}");
    serde_json::from_str(&body).expect("JSON")
}

fn described(stage: &mut Stage) {
    stage.start(&format!("{CONFIG}{SERVERS}"));
    stage.wait_line("Entering MASTER STATE");
    let both = || value(stage, "/v1/status").get("balancing").map(|_| ());
    until("the status has a balancer", both);
    let mut description = Description::read();
    let pair = r#""virtual_server":"all","real_server":"198.51.100.2","force":true"#;
    let unknown = r#"{"virtual_server":"all","real_server":"198.51.100.9"}"#;
    let (all, weight) = (format!("{{{pair}}}"), format!("{{{pair},\"weight\":5}}"));
    let deadline = format!("{{{pair},\"deadline_ms\":60000}}");
    for (method, target, body, expected) in [
        ("GET", "/v1/health?instance=A", "", 200),
        ("GET", "/v1/health?instance=B", "", 503),
        ("GET", "/v1/status", "", 200),
        ("GET", "/v1/instances", "", 200),
        ("GET", "/v1/instances/A", "", 200),
        ("GET", "/v1/instances/B", "", 404),
        ("GET", "/v1/explain?name=A", "", 200),
        ("GET", "/v1/explain?name=198.51.100.100", "", 200),
        ("GET", "/v1/explain?name=B", "", 404),
        ("GET", "/v1/explain", "", 400),
        ("GET", "/v1/history", "", 200),
        ("GET", "/v1/history?name=A", "", 200),
        ("GET", "/v1/history?name=B", "", 404),
        ("GET", "/v1/events?name=B", "", 404),
        ("GET", "/v1/events?after=yesterday", "", 400),
        ("GET", "/v1/requests", "", 404),
        ("GET", "/v1/requests?values=maybe", "", 400),
        ("GET", "/v1/requests/recent?since=1.5&local=true", "", 200),
        ("GET", "/v1/requests/recent?since=yesterday", "", 400),
        ("GET", "/v1/timeline", "", 200),
        ("GET", "/v1/timeline?name=A&since=1.5&details=1", "", 200),
        ("GET", "/v1/timeline?since=yesterday", "", 400),
        ("GET", "/v1/journal?most=5", "", 200),
        ("GET", "/v1/journal?most=all", "", 400),
        ("GET", "/v1/configuration", "", 200),
        ("GET", "/v1/status/private", "", 200),
        ("GET", "/v1/servers", "", 200),
        ("GET", "/v1/servers?virtual_server=198.51.100.100:80", "", 200),
        ("GET", "/v1/servers?virtual_server=198.51.100.9", "", 404),
        ("POST", "/v1/servers/drain", &deadline, 200),
        ("GET", "/v1/group/servers?server=198.51.100.2", "", 200),
        ("GET", "/v1/group/servers?server=web", "", 400),
        ("POST", "/v1/group/exchange", r#"{"fingerprint":"0"}"#, 200),
        (
            "POST",
            "/v1/group/forward",
            r#"{"sender":1,"sequence":1,"name":"lb2","invitations":[],"offers":[],"flows":""}"#,
            200,
        ),
        ("POST", "/v1/servers/drain", &weight, 400),
        ("POST", "/v1/servers/drain", unknown, 404),
        ("GET", "/v1/servers", "", 200),
        ("POST", "/v1/servers/disable", &all, 200),
        ("POST", "/v1/servers/disable", "{}", 400),
        ("POST", "/v1/servers/disable", unknown, 404),
        ("GET", "/v1/servers", "", 200),
        ("POST", "/v1/servers/weight", &weight, 200),
        ("POST", "/v1/servers/weight", r#"{"weight":-1}"#, 400),
        ("POST", "/v1/servers/weight", unknown, 404),
        ("GET", "/v1/servers", "", 200),
        ("POST", "/v1/servers/enable", &all, 200),
        ("POST", "/v1/servers/enable", "[", 400),
        ("POST", "/v1/servers/enable", unknown, 404),
        ("GET", "/v1/log", "", 200),
        ("PUT", "/v1/log", r#"{"detail":1}"#, 200),
        ("PUT", "/v1/log", r#"{"detail":9}"#, 400),
        ("POST", "/v1/reload", r#"{"dry_run":true}"#, 200),
        ("POST", "/v1/reload", r#"{"dry":true}"#, 400),
        ("POST", "/v1/upgrade", r#"{"now":true}"#, 400),
        ("POST", "/v1/instances/A/handover", r#"{"dry_run":true}"#, 200),
        ("POST", "/v1/instances/A/handover", r#"{"deadline_ms":86400001}"#, 400),
        ("POST", "/v1/instances/A/handover", "", 409),
        ("POST", "/v1/instances/B/handover", "", 404),
        ("POST", "/v1/instances/A/reclaim", "", 200),
        ("POST", "/v1/instances/B/reclaim", "", 404),
        ("GET", "/metrics", "", 200),
        ("GET", "/v1/openapi.json", "", 200),
        ("GET", "/v1/node", "", 200),
        ("GET", "/v1/nodes", "", 200),
        ("GET", "/", "", 200),
        ("GET", "/?q=198.51.100.2&all=1&span=600", "", 200),
        ("GET", "/page/page.css", "", 200),
        ("GET", "/page/page.js", "", 200),
        ("GET", "/page/passwd", "", 404),
        // A method and a parameter that this path does not accept.
        ("DELETE", "/v1/status", "", 405),
        ("GET", "/v1/status?pretty", "", 400),
    ] {
        let (status, output) = call_api(stage, method, target, body);
        assert_eq!(status, expected, "{method} {target} {body}: {output}");
        description.check(method, target, status, &output);
    }
    // The kernel may lack IPVS.
    for (method, target, without) in [("POST", "/v1/ipvs/retry", 409), ("GET", "/v1/health", 503)] {
        let (status, output) = call_api(stage, method, target, "");
        assert!([200, without].contains(&status), "{target}: {output}");
        description.check(method, target, status, &output);
    }
    stage.write(CONFIG_PATH, &CONFIG.replace("priority 200", "prioritty 200"));
    let (status, output) = call_api(stage, "POST", "/v1/reload", "");
    assert!(status == 422 && output.contains("prioritty"), "{output}");
    description.check("POST", "/v1/reload", status, &output);
    assert_eq!(call_api(stage, "GET", "/v2/status", "").0, 404);
    stage.write(CONFIG_PATH, "vrrp_instance A {\n interface\n}\n");
    let (status, output) = call_api(stage, "POST", "/v1/upgrade", "");
    assert_eq!(status, 422, "{output}");
    description.check("POST", "/v1/upgrade", status, &output);
    stage.write(CONFIG_PATH, &format!("{CONFIG}{SERVERS}"));
    let (status, output) = call_api(stage, "POST", "/v1/upgrade", "");
    assert_eq!(status, 200, "{output}");
    description.check("POST", "/v1/upgrade", status, &output);
    let unseen = description.unseen();
    // These responses need another node, another kernel, or a role that is restarting.
    let is_testable = |name: &&String| {
        !name.ends_with(" 409")
            && !name.ends_with(" 502")
            && !name.contains("/ipvs/")
            && !name.contains("/v1/events 200")
            && !name.contains("/v1/requests 200")
    };
    assert_eq!(unseen.iter().filter(is_testable).collect::<Vec<_>>(), Vec::<&String>::new());
}

/// The next event of a stream: its id and its data.
pub(crate) fn next_event(
    lines: &mut impl Iterator<Item = std::io::Result<String>>,
) -> (String, Value) {
    let mut id = String::new();
    let deadline = Instant::now() + LIMIT;
    loop {
        // The stream sends comments as keep-alives, so reads never time out.
        assert!(Instant::now() < deadline, "no event");
        let line = lines.next().expect("the stream continues").expect("in time");
        if let Some(text) = line.strip_prefix("id: ") {
            id = text.to_owned();
        }
        if let Some(data) = line.strip_prefix("data: ") {
            return (id, serde_json::from_str(data).expect("JSON"));
        }
    }
}

fn events(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.wait_line("Entering MASTER STATE");
    let follow = |after: &str| {
        let mut stream = connect(stage);
        let head = format!("GET /v1/events?after={after} HTTP/1.1\r\nHost: x\r\n\r\n");
        stream.write_all(head.as_bytes()).expect("a request");
        BufReader::new(stream).lines()
    };
    let description = Description::read();
    let mut first = follow("0");
    let (id, event) = next_event(&mut first);
    description.check_event("Event", &event);
    let (_, second) = next_event(&mut first);
    // Another client resumes after the first event.
    assert_eq!(next_event(&mut follow(&id)).1, second);
    // The events of a restarted role follow without a gap on the same stream. That includes an event that was sent to
    // the role and that it did not read before it died.
    let role = stage.wait_role(None);
    send(role, Signal::SIGSTOP);
    let mut last = second["seq"].as_u64().expect("a number");
    let since = stage.reload(&CONFIG.replace(" 51", " 999"));
    stage.wait_line_since("Reload refused", since);
    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    loop {
        let (_, event) = next_event(&mut first);
        assert_eq!(event["seq"], last + 1, "an event is missing before {event}");
        last += 1;
        if event["kind"] == "reload-refused" {
            break;
        }
    }
}

/// Starts the daemon with a read-only token and a read-write token.
fn start_with_tokens(stage: &mut Stage) {
    stage.lab.node(1).write_secret("/run/read.token", &format!("{READ_TOKEN}\n")).expect("a token");
    stage.lab.node(1).write_secret("/run/token", TOKEN).expect("a token");
    let api = "api_listen 9112\n api_listen 198.51.100.1 9112\n api_read_token /run/read.token\n \
               api_token /run/token";
    stage.start(&format!("global_defs {{\n {api}\n}}\n{CONFIG}"));
}

fn rights(stage: &mut Stage) {
    start_with_tokens(stage);
    let status_of = |address: &'static str, method: &str, target: &str, fields: &str| {
        let stream = stage.lab.node(1).run(move || TcpStream::connect((address, 9112)));
        let text = format!("{method} {target} HTTP/1.1\r\nConnection: close\r\n{fields}\r\n");
        exchange(stream.expect("a port"), &text).0
    };
    let (loopback, external) = ("127.0.0.1", "198.51.100.1");
    let read = format!("Authorization: Bearer {READ_TOKEN}\r\n");
    let all = format!("Authorization: Bearer {TOKEN}\r\n");
    let host = "Host: 127.0.0.1:9112\r\n";
    let foreign = format!("{all}{host}Origin: http://evil.example\r\n");
    let reclaim = "/v1/instances/A/reclaim";
    for (address, method, target, fields, expected) in [
        (loopback, "GET", "/v1/status", host, 200),
        (loopback, "GET", "/metrics", host, 200),
        (loopback, "GET", "/v1/status", "Host: rebound.example\r\n", 403),
        (loopback, "GET", "/v1/requests", host, 401),
        (loopback, "GET", "/v1/requests", &all, 404),
        (loopback, "GET", "/v1/configuration", host, 403),
        (external, "GET", "/v1/configuration", &read, 403),
        (external, "GET", "/v1/configuration", &all, 403),
        (loopback, "POST", reclaim, host, 401),
        (loopback, "POST", reclaim, &read, 403),
        (loopback, "POST", reclaim, &all, 200),
        (loopback, "POST", reclaim, &foreign, 403),
        (external, "GET", "/v1/health", "", 200),
        (external, "GET", "/v1/status", "", 401),
        (external, "GET", "/v1/status", &read, 200),
        (external, "GET", "/v1/requests", &read, 403),
        (external, "GET", "/v1/requests/recent", "", 401),
        (external, "GET", "/v1/requests/recent", &read, 200),
        (external, "GET", "/v1/requests/recent?path=/a", &read, 403),
        (external, "GET", "/v1/requests/recent?path=/a", &all, 200),
        (external, "POST", reclaim, &read, 403),
        (external, "POST", reclaim, &all, 200),
    ] {
        let status = status_of(address, method, target, fields);
        assert_eq!(status, expected, "{address} {method} {target} {fields}");
    }
}

fn withdrawn_token(stage: &mut Stage) {
    start_with_tokens(stage);
    stage.wait_line("Entering MASTER STATE");
    let [mut kept, withdrawn] = [READ_TOKEN, TOKEN].map(|token| {
        let stream = stage.lab.node(1).run(|| TcpStream::connect(("198.51.100.1", 9112)));
        let mut stream = stream.expect("a port");
        stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
        let head = format!("GET /v1/events HTTP/1.1\r\nAuthorization: Bearer {token}\r\n\r\n");
        stream.write_all(head.as_bytes()).expect("a request");
        let mut lines = BufReader::new(stream).lines();
        assert_eq!(lines.next().expect("a response").expect("in time"), "HTTP/1.1 200 OK");
        lines
    });
    std::fs::write(stage.lab.node(1).outer_path("/run/token"), "1".repeat(32))
        .expect("a new token");
    assert_eq!(call_api(stage, "POST", "/v1/reload", "").0, 200);
    let deadline = Instant::now() + LIMIT;
    for line in withdrawn {
        assert!(line.is_ok() && Instant::now() < deadline, "the stream is still open");
    }
    let since = stage.reload(&CONFIG.replace(" 51", " 999"));
    stage.wait_line_since("Reload refused", since);
    while next_event(&mut kept).1["kind"] != "reload-refused" {}
}

fn deleted_token(stage: &mut Stage) {
    start_with_tokens(stage);
    stage.wait_line("Entering MASTER STATE");
    let connect = |stage: &Stage| {
        stage.lab.node(1).run(|| TcpStream::connect(("198.51.100.1", 9112))).expect("a port")
    };
    let statuses = |stage: &Stage| {
        [READ_TOKEN, TOKEN, ""].map(|token| {
            let header = format!("Authorization: Bearer {token}\r\n");
            let header = if token.is_empty() { "" } else { &header };
            let head = format!("GET /v1/status HTTP/1.1\r\nConnection: close\r\n{header}\r\n");
            exchange(connect(stage), &head).0
        })
    };
    let mut stream = connect(stage);
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let head = format!("GET /v1/events HTTP/1.1\r\nAuthorization: Bearer {TOKEN}\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("a request");
    let mut lines = BufReader::new(stream).lines();
    assert_eq!(lines.next().expect("a response").expect("in time"), "HTTP/1.1 200 OK");

    std::fs::remove_file(stage.lab.node(1).outer_path("/run/token")).expect("the token's file");
    assert_eq!(statuses(stage), [200, 200, 401]);
    let (status, body) = call_api(stage, "POST", "/v1/reload", "");
    assert!(status == 200 && body.contains("the token is revoked"), "{body}");
    assert_eq!(statuses(stage), [200, 401, 401]);
    let deadline = Instant::now() + LIMIT;
    assert!(
        lines.all(|line| line.is_ok() && Instant::now() < deadline),
        "the stream is still open"
    );

    let read_token = stage.lab.node(1).outer_path("/run/read.token");
    stage.write(crate::stage::CONFIG_PATH, &CONFIG.replace(" 51", " 999"));
    for (content, expected) in [("", 401), (READ_TOKEN, 200)] {
        std::fs::write(&read_token, content).expect("the token's file");
        let (status, body) = call_api(stage, "POST", "/v1/reload", "");
        assert_ne!(status, 200, "{body}");
        assert_eq!(statuses(stage), [expected, 401, 401]);
    }
    assert_eq!(stage.removals(), 0);
}

fn group(stage: &mut Stage) {
    stage.start(&format!("global_defs {{\n api_group nogroup\n}}\n{CONFIG}"));
    assert_eq!(call_api(stage, "GET", "/v1/status", "").0, 200);
    for (option, is_refused) in [
        ("--values", true),
        ("--path=/caf%C3%A9", false),
        ("--path=/a?token=s", true),
        ("--path=/a;jsessionid=s", true),
        ("--path=/a%3ftoken=s", true),
    ] {
        let line = format!(
            "setpriv --reuid=4242 --regid=nogroup --clear-groups /run/lab/standfast tail '{option}' 2>&1; :"
        );
        let output = stage.shell(&line);
        let expected = if is_refused { "can reveal secrets" } else { "no proxy" };
        assert!(output.contains(expected), "{option}: {output}");
    }
}

fn wildcard_address(stage: &mut Stage) {
    let text = |ip| format!("global_defs {{\n api_listen {ip} 9112\n}}\n{CONFIG}");
    stage.start(&text("127.0.0.1"));
    for ip in ["0.0.0.0", "127.0.0.1", "::"] {
        stage.write(CONFIG_PATH, &text(ip));
        assert_eq!(call_api(stage, "POST", "/v1/reload", "").0, 200);
        let stream = stage.lab.node(1).run(|| TcpStream::connect(("127.0.0.1", 9112)));
        assert_eq!(exchange(stream.expect(ip), &request("GET", "/metrics", "")).0, 200);
    }
}

fn hung(stage: &mut Stage) {
    stage.start(&format!("{CONFIG}{SERVERS}"));
    let responds = || call_api(stage, "GET", "/v1/servers", "").0 == 200;
    until("the balancer responds", responds);
    let balancer = stage.wait_pid("/run/checkers.pid");
    send(balancer, Signal::SIGSTOP);
    let started = Instant::now();
    let (status, output) = call_api(stage, "GET", "/v1/health?instance=A", "");
    send(balancer, Signal::SIGCONT);
    assert_eq!(status, 200, "{output}");
    // Cloud load balancers wait this long.
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}

fn hung_journal(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.wait_line("Entering MASTER STATE");
    let make_fifo = || stage.lab.node(1).command("mkfifo /run/lib/failover.journal.1").ok();
    until("the journal is replaced by a FIFO", make_fifo);
    // Each request times out after ten seconds.
    let is_refused = || {
        let mut clients: Vec<_> = (0..60).map(|_| connect(stage)).collect();
        for client in &mut clients {
            client.write_all(request("GET", "/v1/journal", "").as_bytes()).expect("a request");
        }
        clients.into_iter().any(|client| exchange(client, "").1.contains("cannot be read"))
    };
    assert!((0..3).any(|_| is_refused()), "each request leaves a process behind");
}

fn abandoned_command(stage: &mut Stage) {
    stage.start(&format!("{CONFIG}{SERVERS}"));
    let responds = || call_api(stage, "GET", "/v1/servers", "").0 == 200;
    until("the balancer responds", responds);
    let outcomes = |count| {
        let logged = || stage.lines("command: ") + stage.lines("command not executed");
        until("the outcome is logged", || logged() == count);
        assert_eq!(stage.lines("command: "), 0, "the command was executed");
    };
    let balancer = stage.wait_pid("/run/checkers.pid");
    send(balancer, Signal::SIGSTOP);
    let (status, output) = call_api(stage, "POST", "/v1/ipvs/retry", "");
    send(balancer, Signal::SIGCONT);
    assert_eq!(status, 503, "{output}");
    outcomes(1);

    let console = console(stage);
    send(console, Signal::SIGSTOP);
    let command = request("POST", "/v1/instances/A/handover", "");
    connect(stage).write_all(command.as_bytes()).expect("a request");
    send(console, Signal::SIGCONT);
    outcomes(2);
}

/// The pid of the process that serves the API.
fn console(stage: &Stage) -> i32 {
    let status = value(stage, "/v1/status");
    let roles = status["daemon"]["roles"].as_array().expect("roles");
    let role = roles.iter().find(|role| role["name"] == "console").expect("the console");
    i32::try_from(role["pid"].as_i64().expect("a process")).expect("a process id")
}

/// Asserts that no client has blocked the adverts since `since`.
fn assert_adverts_continue(stage: &Stage, since: Duration) {
    stage.wait_advert();
    let times: Vec<_> = stage.lab.adverts(1, since).into_iter().map(|(at, _)| at).collect();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    let longest = gaps.max().unwrap_or_default();
    // Shorter than the timeout of a stalled client, longer than the pauses of a busy machine.
    assert!(longest < Duration::from_secs(3), "no advert for {longest:?}");
}

fn hostile(stage: &mut Stage) {
    stage.start(&format!("global_defs {{\n api_listen 9112\n}}\n{CONFIG}"));
    let since = stage.lab.now();
    let remote = || stage.lab.node(1).run(|| TcpStream::connect(("127.0.0.1", 9112)));
    // Some clients send nothing, and some stop in the middle of a request.
    let mut stalled: Vec<_> = (0..100).map(|_| remote().expect("a connection")).collect();
    for stream in stalled.iter_mut().step_by(2) {
        let _ = stream.write_all(b"GET /v1/status HTTP/1.1\r\nHo");
    }
    for _ in 0..10 {
        let health = request("GET", "/v1/health", "");
        let (status, output) = exchange(remote().expect("a connection"), &health);
        assert_eq!(status, 200, "stalled clients block others: {output}");
    }
    assert_eq!(value(stage, "/v1/health")["healthy"], true, "root is blocked");
    for (text, expected) in [
        ("nonsense\r\n\r\n".to_owned(), 400),
        ("GET / HTTP/1.1\r\nContent-Length: x\r\n\r\n".to_owned(), 400),
        (format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(20_000)), 414),
        (request("POST", "/v1/reload", &"x".repeat(20_000)), 413),
        ("GET /v1/status HTTP/1.1\r\n".to_owned(), 408),
    ] {
        let (status, output) = exchange(connect(stage), &text);
        assert_eq!(status, expected, "{output}");
        let output: Value = serde_json::from_str(&output).expect("JSON");
        assert!(output["error"].is_string(), "{output}");
    }
    // Some clients send a request and disconnect.
    for _ in 0..200 {
        let mut stream = connect(stage);
        let _ = stream.write_all(request("GET", "/v1/status", "").as_bytes());
        let _ = stream.shutdown(Shutdown::Both);
    }
    drop(stalled);
    let healthy = || call_api(stage, "GET", "/v1/health", "").0 == 200;
    until("the slots of stalled clients are free", healthy);
    assert_adverts_continue(stage, since);
}

fn never_reading(stage: &mut Stage) {
    stage.start(&format!("global_defs {{\n api_listen 9112\n}}\n{CONFIG}"));
    // Small buffers, so that a few responses fill a connection.
    for buffer in ["tcp_rmem", "tcp_wmem"] {
        let path = format!("/proc/sys/net/ipv4/{buffer}");
        stage.lab.node(1).run(move || std::fs::write(path, "4096 4096 4096")).expect("a setting");
    }
    let remote = || stage.lab.node(1).run(|| TcpStream::connect(("127.0.0.1", 9112)));
    let many = "GET /page/page.js HTTP/1.1\r\nHost: x\r\n\r\n".repeat(40);
    let open = |_| {
        let mut stream = remote().expect("a connection");
        stream.write_all(many.as_bytes()).expect("requests");
        stream.read_exact(&mut [0]).expect("the start of a response");
        stream
    };
    // Occupy all connection slots of one address.
    let _clients: Vec<_> = (0..32).map(open).collect();
    let health = request("GET", "/v1/health?instance=A", "");
    let (status, output) = exchange(remote().expect("a connection"), &health);
    assert_eq!(status, 200, "{output}");
}

fn pipelining(stage: &mut Stage) {
    stage.start(&format!("global_defs {{\n api_listen 9112\n}}\n{CONFIG}"));
    let remote = || stage.lab.node(1).run(|| TcpStream::connect(("127.0.0.1", 9112)));
    // These requests queue for the node's state, so each client always has one in progress.
    let many = "GET /v1/health HTTP/1.1\r\nHost: x\r\n\r\n".repeat(400);
    // Occupy all connection slots of one address.
    let mut clients: Vec<_> = (0..32).map(|_| remote().expect("a connection")).collect();
    for stream in &mut clients {
        stream.write_all(many.as_bytes()).expect("requests");
    }
    for stream in &mut clients {
        stream.read_exact(&mut [0]).expect("the start of a response");
    }
    let health = request("GET", "/v1/health?instance=A", "");
    let (status, output) = exchange(remote().expect("a connection"), &health);
    assert_eq!(status, 200, "{output}");
}

fn crowd(stage: &mut Stage) {
    stage.start(&format!("global_defs {{\n api_listen :: 9112\n}}\n{CONFIG}"));
    // A local client's source address is the address that it connects to.
    let from = |ip: &'static str| {
        stage.lab.node(1).run(move || TcpStream::connect((ip, 9112))).expect("a connection")
    };
    // A health check whose request has not arrived yet.
    let check = from("198.51.100.1");
    let _crowd = ["127.0.0.1", "::1"].map(|ip| (0..32).map(|_| from(ip)).collect::<Vec<_>>());
    let health = request("GET", "/v1/health?instance=A", "");
    for stream in [from("::1"), check] {
        let (status, output) = exchange(stream, &health);
        assert_eq!(status, 200, "{output}");
    }
}

fn late_socket(stage: &mut Stage) {
    let obstacle = stage.lab.node(1).outer_path(SOCKET);
    std::fs::create_dir_all(&obstacle).expect("a directory");
    stage.start(CONFIG);
    stage.wait_line("is not a socket");
    std::fs::remove_dir(&obstacle).expect("an empty directory");
    until("a socket", || UnixStream::connect(&obstacle).ok());

    let first = console(stage);
    let shortage = deny(stage.wait_pid("/run/keepalived.pid"), "epoll_ctl");
    send(first, Signal::SIGTERM);
    stage.wait_line("cannot start the console role on demand");
    drop(shortage);
    assert_ne!(console(stage), first);
}

fn on_demand(stage: &mut Stage) {
    stage.start(CONFIG);
    let console = || console(stage);
    assert_eq!(stage.lines("Starting API child process"), 0, "no client has connected yet");
    let first = console();
    let capabilities =
        std::fs::read_to_string(format!("/proc/{first}/status")).expect("a running process");
    assert!(capabilities.contains("CapPrm:\t0000000000000000"), "{capabilities}");
    assert!(!capabilities.contains("Uid:\t65534"), "any process of the user nobody could stop it");
    // After a crash, the next client is served as usual.
    send(first, Signal::SIGKILL);
    let second = console();
    assert_ne!(first, second);
    // SIGTERM stops the process as the idle timeout does.
    send(second, Signal::SIGTERM);
    wait_gone(second);
    assert_ne!(console(), second);
    assert_eq!(stage.lines("the console role died"), 1);
    assert_eq!(stage.removals(), 0);
}

/// Starts a proxy with the file `/run/NAME.cfg` and a section of this name, and waits until it responds.
fn start_proxy(stage: &Stage, name: &str, port: u16) -> ChildGuard {
    start_proxy_with(stage, name, port, "")
}

/// As [`start_proxy`], with more lines in the section.
pub(crate) fn start_proxy_with(stage: &Stage, name: &str, port: u16, lines: &str) -> ChildGuard {
    let path = format!("/run/{name}.cfg");
    stage.write(&path, &format!("global\n nbthread 1\nlisten {name}\n bind :{port}\n{lines}"));
    spawn_proxy(stage, name, &["-f", &path])
}

/// Starts a proxy, and waits until the API knows its section of this name.
fn spawn_proxy(stage: &Stage, name: &str, args: &[&str]) -> ChildGuard {
    let proxy = ChildGuard(stage.spawn("haproxy", args, &[]));
    let target = format!("/v1/explain?name={name}");
    let is_known = || call_api(stage, "GET", &target, "").0 == 200;
    until(&format!("the API knows {name}"), is_known);
    proxy
}

fn many_proxies(stage: &mut Stage) {
    stage.start(CONFIG);
    let start = |port| start_proxy(stage, &format!("web{port}"), port);
    let _all: Vec<_> = (80..89).map(start).collect();
}

fn planned_lines(stage: &mut Stage) {
    stage.start(CONFIG);
    let lines = " bind :80 interface lo\n tcp-request content reject if { req.payload(0,4) -m str \"a #1\" }\n";
    let _proxy = start_proxy_with(stage, "web", 80, lines);
    let before = stage.lab.read(1, "/run/web.cfg");
    for (from, to, expected) in [
        ("#1", "#2", "\"a #1\" } → reject if { req.payload(0,4) -m str \"a #2\" }"),
        ("bind :80\n", "bind :80 accept-proxy\n", "`bind :80` → `bind :80 accept-proxy`"),
    ] {
        stage.write("/run/web.cfg", &before.replace(from, to));
        let (_, output) = on_terminal(stage, "plan /run/web.cfg");
        assert!(
            output.starts_with("~ listen web: ") && output.contains(expected),
            "{to}: {output}"
        );
    }
    stage.write("/run/web.cfg", &before.replace("\" }", "\"   } # it's new"));
    let output = text(&stage.run("standfast", &["plan", "/run/web.cfg"]).stdout);
    assert!(output.contains("nothing would change"), "{output}");
    assert!(!output.contains("runtime change"), "{output}");
}

fn planned_conditions(stage: &mut Stage) {
    stage.start(CONFIG);
    let lines = " server a 127.0.0.1:1\n stats auth \"me:x y\"\n.if 0\n bind :90\n.endif\n\
                 backend spare\n.if 0\n.endif\n server b 127.0.0.1:2\n\
                 defaults\n retries 1\nbackend first\ndefaults\nbackend second\n\
                 defaults\n disabled\nlisten off\n bind :81\n";
    let _proxy = start_proxy_with(stage, "web", 80, lines);
    let before = stage.lab.read(1, "/run/web.cfg");
    let closed = "! listen web: bind :80 is removed";
    let idle = "! listen web: all servers that are currently serving are removed";
    for (from, to, expected) in [
        (" bind :80\n", " bind ':80'#web\n", "nothing would change"),
        (" bind :80\n", " bind :82\n.if 0\n bind :80\n.endif\n", closed),
        (" bind :80\n", " bind :80\n disabled\n", closed),
        ("listen web\n", "defaults\n disabled\nlisten web\n", closed),
        (" disabled\n", "", "+ listen off: bind :81 is new"),
        ("a 127.0.0.1:1", "c 127.0.0.1:1 disabled", idle),
        (".endif\n server b 127.0.0.1:2", " server b 127.0.0.1:2\n.endif", "! backend spare: no"),
        ("defaults\nbackend second", "backend second\ndefaults", "+ defaults: `retries 1` is new"),
        (":90", ":91", "nothing would change"),
        ("x y", "x z", "~ listen web: `stats auth \"me:***`: the hidden value changes"),
        ("me:", "you:", "~ listen web: stats auth \"me:*** → \"you:***"),
        (
            " server a 127.0.0.1:1\n stats auth \"me:x y\"\n",
            " stats auth \"me:x y\"\n server a 127.0.0.1:1\n",
            "nothing would change",
        ),
    ] {
        stage.write("/run/web.cfg", &before.replace(from, to));
        let (_, output) = on_terminal(stage, "plan /run/web.cfg");
        assert!(output.contains(expected), "{to}: {output}");
    }
}

fn planned_same(stage: &mut Stage) {
    stage.start(CONFIG);
    let lines = "global\n nbthread 1\nlisten old :81\nlisten web\n bind :80\n\
                 .if !streq(\"$HAPROXY_LOCALPEER\",lb1)\n disabled\n.endif\n";
    stage.write("/run/web.cfg", lines);
    let _proxy = spawn_proxy(stage, "web", &["-L", "lb1", "-f", "/run/web.cfg"]);
    for (address, expected) in
        [(":81", "nothing would change"), (":82", "! listen old: bind :81 is removed")]
    {
        stage.write("/run/web.cfg", &lines.replace(":81", address));
        let output = stage.run("standfast", &["plan", "/run/web.cfg"]);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(printed.contains(expected), "{printed}");
    }
}

/// With a master, in a `chroot`, and again after a reload.
fn planned_files(stage: &mut Stage) {
    const EXPIRED: &str = include_str!("../../../operator/lab/src/scenario/incident/expired.pem");
    let valid = [
        include_str!("../../../dev/e2e/tests/balancing/tls/cert.pem"),
        include_str!("../../../dev/e2e/tests/balancing/tls/key.pem"),
    ];
    stage.start(CONFIG);
    stage.lab.node(1).command("mkdir /run/jail /run/certs").expect("directories");
    stage.write("/run/certs/a.pem", EXPIRED);
    stage.write("/run/hosts.map", "a one\n");
    let lines = "global\n nbthread 1\n chroot /run/jail\nlisten web\n mode http\n bind :443 ssl crt /run/certs
 maxconn \"$LIMIT\"\n http-request set-header a %[path,map(/run/hosts.map)]\n";
    stage.write("/run/web.cfg", lines);
    let proxy =
        ChildGuard(stage.spawn("haproxy", &["-W", "-f", "/run/web.cfg"], &[("LIMIT", "7")]));
    let plan = || on_terminal(stage, "plan /run/web.cfg");
    let is_clean = || {
        let plan = plan();
        if plan == (Some(0), "nothing would change\n".to_owned()) {
            Ok(())
        } else {
            Err(format!("{plan:?}"))
        }
    };
    until("the plan is empty", is_clean);

    stage.write("/run/certs/a.pem", &valid.concat());
    stage.write("/run/certs/b.pem", EXPIRED);
    stage.write("/run/hosts.map", "a two\nb one\n");
    stage.write("/run/web.cfg", &lines.replace("$LIMIT", "${LIMIT}0"));
    let (code, output) = plan();
    for expected in [
        "certificate /run/certs/a.pem: replaced for ",
        "+ certificate /run/certs/b.pem: new: ",
        "~ map /run/hosts.map: 1 entry added (b one); 1 entry changed (a one → two)\n",
        "~ listen web: maxconn 7 → 70\n",
    ] {
        assert!(code == Some(2) && output.contains(expected), "{expected}: {output}");
    }
    assert_eq!(output.lines().count(), 5, "{output}");
    send(proxy.0.id().cast_signed(), Signal::SIGUSR2);
    until("the plan is empty", is_clean);
}

fn two_proxies(stage: &mut Stage) {
    stage.start(CONFIG);
    let _both = [start_proxy(stage, "web", 80), start_proxy(stage, "db", 3306)];
    for file in ["/run/web.cfg", "/run/db.cfg", "web.cfg", "db.cfg"] {
        let output = text(&stage.run("standfast", &["plan", file]).stdout);
        assert!(output.starts_with("nothing would change"), "{file}: {output}");
    }
    stage.write("/run/web.cfg", "global\n nbthread 1\n chroot /run/none\nlisten web\n bind :80\n");
    let output = text(&stage.run("standfast", &["plan", "/run/web.cfg"]).stdout);
    assert!(
        output.starts_with("! global: chroot /run/none: the directory does not exist"),
        "{output}"
    );
}
