//! Lua: sleeps, and the timeouts and retries of sockets and of `core.httpclient`.

use crate::harness::{GET, Proxy, ok, simulate_with};

/// Runs `body` as an action for each request. What it returns is the body of the response.
fn run_action(global: &str, body: &str, test: impl AsyncFnOnce(Proxy) + 'static) {
    let script = format!(
        "local function run() {body} end
        core.register_action('run', {{ 'http-req' }}, function(txn) txn:set_var('txn.result', run()) end)"
    );
    let global = format!("{global}\n httpclient.ssl.verify none\n lua-load file");
    let lines = "http-request lua.run
        http-request return status 200 content-type text/plain lf-string %[var(txn.result)]";
    simulate_with(&global, &script, lines, test);
}

/// The body of an action that returns the status of a request to `s1`.
fn fetch(scheme: &str, timeout: u32) -> String {
    let request = format!("url = '{scheme}://a/', dst = '192.0.2.1:80', timeout = {timeout}");
    format!("return core.httpclient():get {{ {request} }}.status")
}

#[test]
fn a_sleep_delays_only_its_own_request() {
    run_action("", "core.sleep(2) core.msleep(500) return 'awake'", async |proxy| {
        let mut first = proxy.request(0, GET).await;
        let mut second = proxy.request(100, GET).await;
        assert_eq!(first.response(2500, 200).await, "awake");
        assert_eq!(second.response(2600, 200).await, "awake");
    });
}

#[test]
fn the_timeout_of_a_socket_ends_a_receive() {
    let body = "local socket = core.tcp() socket:settimeout(3) socket:connect('192.0.2.1', 80)
        return socket:receive('*l') .. ' ' .. tostring((socket:receive('*l')))";
    run_action("", body, async |mut proxy| {
        let mut client = proxy.request(0, GET).await;
        let mut server = proxy.s1.accept(0).await;
        server.send(2999, "line\n").await;
        assert_eq!(client.response(5999, 200).await, "line nil");
    });
}

#[test]
fn from_version_3_a_socket_tries_four_times_to_connect() {
    let body = "local socket = core.tcp() socket:settimeout(0.5)
        return select(2, socket:connect_ssl('192.0.2.1', 80))";
    run_action("setenv STANDFAST_HAPROXY_VERSION 3.0", body, async |mut proxy| {
        let mut client = proxy.request(0, GET).await;
        for time in [0, 500, 1000, 1500] {
            proxy.s1.accept(time).await;
        }
        assert_eq!(client.response(1500, 200).await, "Can't connect");
        proxy.s1.expect_none(5000).await;
    });
}

#[test]
fn the_timeout_of_httpclient_is_for_inactivity_and_gives_504() {
    run_action("", &fetch("http", 200), async |mut proxy| {
        let mut client = proxy.request(0, GET).await;
        let mut server = proxy.s1.receive(0, "GET / ").await;
        server.send(0, ok(5)).await;
        for piece in 1..=5 {
            server.send(piece * 199, "x").await;
        }
        assert_eq!(client.response(995, 200).await, "200");
        // The server is silent at the first attempt and at three retries.
        client.send(1000, GET).await;
        assert_eq!(client.response(1800, 200).await, "504");
    });
}

const TWO_RETRIES: &str = "httpclient.retries 2\n httpclient.timeout.connect 500ms";

#[test]
fn httpclient_retries_when_the_server_closes() {
    run_action(TWO_RETRIES, &fetch("http", 0), async |mut proxy| {
        for (closes, response, status) in [(2, true, "200"), (3, false, "502"), (0, true, "200")] {
            let mut client = proxy.request(0, GET).await;
            for _ in 0..closes {
                proxy.s1.receive(0, "GET / ").await;
            }
            if response {
                proxy.s1.receive(0, "GET / ").await.send(0, ok(0)).await;
            }
            assert_eq!(client.response(0, 200).await, status);
        }
        proxy.s1.expect_none(5000).await;
    });
}

#[test]
fn the_connect_timeout_of_httpclient_covers_the_handshake() {
    run_action(TWO_RETRIES, &fetch("https", 0), async |mut proxy| {
        let mut client = proxy.request(0, GET).await;
        let mut silent = Vec::new();
        for time in [0, 500, 1000] {
            silent.push(proxy.s1.accept(time).await);
        }
        assert_eq!(client.response(1500, 200).await, "503");
        proxy.s1.expect_none(5000).await;
    });
}
