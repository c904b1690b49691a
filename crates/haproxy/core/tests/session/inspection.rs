//! `tcp-request content` and `tcp-response content`: what rules wait for, and for how long.

use crate::harness::{GET, OK, get, ok, simulate};

#[test]
fn timeout_client_counts_during_inspect_delay() {
    let lines =
        "mode tcp\n log-format '%s %ts'\n timeout client 200ms\n tcp-request inspect-delay 3s
        tcp-request content accept if { req.len gt 3 }\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        proxy.connect().expect_close(200).await;
        proxy.logged(201, &["<NOSRV> cR"]).await;
    });
}

#[test]
fn inspect_delay_is_part_of_tw() {
    let lines = "mode tcp\n log-format '%Tw %ts'\n tcp-request inspect-delay 200
        tcp-request content accept if WAIT_END\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let client = proxy.request(0, GET).await;
        proxy.s1.receive(200, GET).await;
        client.close(200).await;
        proxy.logged(201, &["200 --"]).await;
    });
}

/// Silent clients, one after the other, reach the server when `inspect-delay` ends, or are rejected then.
fn inspect(clients: u64, is_accepted: bool, rules: &[&str]) {
    let rules: String = rules.iter().map(|it| format!("tcp-request content {it}\n")).collect();
    let lines = format!(
        "mode tcp\n stick-table type string size 10 store gpc0\n tcp-request inspect-delay 100ms
        {rules} server s1 192.0.2.1:80"
    );
    simulate(&lines, async move |mut proxy| {
        for end in (1..=clients).map(|it| it * 100) {
            let mut client = proxy.connect();
            if is_accepted {
                proxy.s1.accept(end).await.send(end, "hello").await;
                client.expect(end, "hello").await;
            }
            client.expect_close(end).await;
        }
        proxy.s1.expect_none(300).await;
    });
}

// The variables represent state that changes while a client waits, such as `nbsrv` or an entry of a table.
#[test]
fn the_rules_start_over_when_inspect_delay_ends() {
    let set = "set-var(sess.a) int(1)";
    inspect(2, true, &["accept if { var(sess.a) -m found }", set, "reject if WAIT_END"]);
    inspect(1, false, &["reject if { var(sess.a) -m found }", set, "accept if WAIT_END"]);
    let uncopied = "reject if WAIT_END !{ var(sess.copy) -m found }";
    inspect(1, true, &["set-var(sess.copy) var(sess.a)", set, uncopied]);
    // After the restart, no rule sees a value that a later rule set in the previous pass.
    let rules = [
        set,
        "reject unless { var(sess.a) -m found }",
        "unset-var(sess.a)",
        "set-var(sess.b) int(1)",
        "reject if { var(sess.b) -m int 2 }",
        "set-var(sess.b) int(2)",
        "set-var(sess.c) int(1)",
        "reject if { var(sess.c) -m int 2 }",
        "set-var(sess.d) int(2),set-var(sess.c)",
        "accept if WAIT_END",
    ];
    inspect(1, true, &rules);
}

#[test]
fn rules_before_an_action_that_waits_count_a_connection_once() {
    let actions =
        ["capture req.ssl_sni len 20", "track-sc1 req.ssl_sni", "set-var(sess.a) req.ssl_sni"];
    for action in actions {
        inspect(1, true, &["track-sc0 src", "reject if { sc0_inc_gpc0 gt 1 }", action]);
    }
}

#[test]
fn the_response_rules_start_over_when_data_comes_or_inspect_delay_ends() {
    let lines = "mode tcp\n tcp-response inspect-delay 100ms
        tcp-response content accept if { var(sess.ready) -m found }
        tcp-response content set-var(sess.ready) int(1)
        tcp-response content reject if WAIT_END\n server s1 192.0.2.1:80";
    for time in [50, 150] {
        simulate(lines, async move |mut proxy| {
            let (mut client, mut server) = proxy.forward(0, GET).await;
            server.send(time, OK).await;
            client.expect(time, OK).await;
            client.close(time).await;
            server.expect_close(time).await;
        });
    }
}

#[test]
fn response_rules_see_a_body_that_comes_after_its_head() {
    let waiting =
        "tcp-response content reject if { var(txn.path) -m str /a /b } { res.body -m sub secret }";
    // These rules have run on the head alone when the last one starts to wait.
    let earlier = "tcp-response content set-var(txn.body) res.body
        tcp-response content reject if { var(txn.path) -m str /a } { var(txn.body) -m sub secret }
        tcp-response content reject if { var(txn.path) -m str /b } { res.body_len gt 5 }
        tcp-response content accept if WAIT_END";
    for (rules, path) in [(waiting, "/a"), (earlier, "/a"), (earlier, "/b")] {
        let lines = format!(
            "http-request set-var(txn.path) path\n tcp-response inspect-delay 1m\n {rules}
            server s1 192.0.2.1:80"
        );
        simulate(&lines, async move |mut proxy| {
            let (mut client, mut server) = proxy.forward(0, GET).await;
            server.send(0, ok(6)).await;
            server.send(200, "secret").await;
            assert_eq!(client.response(200, 200).await, "secret");
            client.send(200, get(path)).await;
            server.expect(200, &get(path)).await;
            server.send(200, ok(6)).await;
            server.send(400, "secret").await;
            client.expect_close(400).await;
        });
    }
}
