//! Bytes over time: bandwidth limits, and the counters of a transfer in progress.

use proxy_io::clock;
use proxy_select::Time;

use crate::harness::{SWITCHED, UPGRADE, get, ok, post, simulate, until};

#[test]
fn limits_apply_to_each_stream_and_to_all_with_the_same_key() {
    let lines = "timeout client 2s\n timeout server 500ms\n log-format '%HP %Ta'
        filter bwlim-out down default-limit 1m default-period 600ms
        filter bwlim-in up limit 20000 key src table rates
        http-response set-bandwidth-limit down limit 20000 if { capture.req.uri /down }
        http-request set-bandwidth-limit up if { path /up }\n server s1 192.0.2.1:80
        backend rates\n stick-table type ip size 10 expire 1m store bytes_in_rate(600ms)";
    // 50,000 bytes at 20,000 in 600 ms take two and a half periods, also if all have come with the head.
    let body = || "a".repeat(50_000);
    for (request, received, end, line) in [
        (get("/free"), 0, 0, "/free 0"),
        (get("/down"), 0, 1500, "/down 1500"),
        (post("/up", 50_000) + &body(), 1500, 1500, "/up 1500"),
    ] {
        simulate(lines, async move |mut proxy| {
            let mut client = proxy.request(0, &request).await;
            let mut server = proxy.s1.accept(0).await;
            server.message(received, "host: a").await;
            server.send(received, ok(50_000) + &body()).await;
            assert_eq!(client.response(end, 200).await, body());
            proxy.logged(end + 1, &[line]).await;
        });
    }
}

#[test]
fn an_upload_is_limited_while_tcp_response_content_waits() {
    let lines =
        "mode tcp\n log-format %Tt\n filter bwlim-in up default-limit 10 default-period 250ms
        tcp-request content set-bandwidth-limit up\n tcp-response inspect-delay 1m
        tcp-response content accept if { res.len gt 0 }\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let upload = "0123456789".repeat(4);
        let mut client = proxy.request(0, &upload).await;
        let mut server = proxy.s1.accept(0).await;
        server.expect(1000, &upload).await;
        server.send(1000, ".").await;
        client.expect(1000, ".").await;
        drop((client, server));
        proxy.logged(1001, &["1000"]).await;
    });
}

#[test]
fn a_response_rule_limits_what_the_client_still_sends() {
    let lines = "log-format %Tt\n filter bwlim-in up default-limit 10 default-period 500ms
        http-response set-bandwidth-limit up if { status 101 }\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let mut client = proxy.request(0, UPGRADE).await;
        let mut server = proxy.s1.accept(0).await;
        server.message(0, "upgrade: other").await;
        server.send(0, SWITCHED).await;
        client.response(0, 101).await;
        let upload = "0123456789".repeat(4);
        client.send(0, &upload).await;
        server.expect(2000, &upload).await;
        server.send(2000, ".").await;
        client.expect(2000, ".").await;
        drop((client, server));
        proxy.logged(2001, &["2000"]).await;
    });
}

#[test]
fn contstats_counts_the_bytes_of_a_transfer_in_progress_and_each_once() {
    let lines = "mode tcp\n option contstats\n stick-table type ip size 10 store bytes_out_cnt
        tcp-request connection track-sc0 src\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, "").await;
        let users_and_bytes = || {
            let table = proxy.fe().table.as_ref().unwrap();
            let row = table.rows(Time::from_millis(clock::now()), |_| true).next().unwrap();
            (row.uses, row.values[0].value)
        };
        server.send(0, "12345").await;
        // Counters are updated every five seconds.
        server.send(5100, "67890").await;
        client.expect(5100, "1234567890").await;
        assert_eq!(users_and_bytes(), (1, 5));
        server.send(5200, "end").await;
        client.expect(5200, "end").await;
        server.close(5200).await;
        client.expect_close(5200).await;
        client.close(5200).await;
        until(5201).await;
        assert_eq!(users_and_bytes(), (0, 13));
    });
}
