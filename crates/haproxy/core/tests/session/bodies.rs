//! Rules that read a body, and how long they wait for it.

use crate::harness::{GET, OK, VERSION_2_6, get, listen, ok, post, simulate, simulate_with};

const CHUNKED_POST: &str = "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n";

#[test]
fn use_backend_sees_the_body() {
    for rule in ["abcd if { req.body -m sub bc }", "%[req.body]"] {
        let lines = format!(
            "option http-buffer-request\n use_backend {rule}\n server s2 192.0.2.2:80
            backend abcd\n server s1 192.0.2.1:80"
        );
        simulate(&lines, async |mut proxy| {
            let (mut s2, other) = (listen("192.0.2.2:80"), post("/", 5) + "other");
            let (mut client, mut server) = proxy.forward(0, &(post("/", 4) + "abcd")).await;
            server.send(0, OK).await;
            client.expect(0, OK).await;
            client.send(0, &other).await;
            s2.receive(0, &other).await.send(0, OK).await;
            client.expect(0, OK).await;
        });
    }
}

#[test]
fn local_responses_see_the_body() {
    let lines = "option http-buffer-request
        http-request redirect location /%[req.body_len] if { path /redirect }
        http-request return status 200 content-type text/plain lf-string <%[req.body]>";
    simulate(lines, async |proxy| {
        let mut client = proxy.request(0, &(post("/", 4) + "abcd")).await;
        assert_eq!(client.response(0, 200).await, "<abcd>");
        client.send(0, GET).await;
        assert_eq!(client.response(0, 200).await, "<>");
        client.send(0, post("/redirect", 4) + "abcd").await;
        client.message(0, "location: /4\r\n").await;
    });
}

#[test]
fn chunk_lines_take_no_room_from_the_data_that_rules_see() {
    let lines = "option http-buffer-request\n http-request deny if { req.body -m sub evil }
        http-response wait-for-body time 0 at-least 0
        http-response deny deny_status 410 if { res.body -m sub evil }\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let (tiny, evil) = ("1\r\na\r\n".repeat(3000), "4\r\nevil\r\n0\r\n\r\n");
        let mut client = proxy.request(0, &format!("{CHUNKED_POST}{tiny}")).await;
        client.send(100, evil).await;
        client.response(100, 403).await;

        // Together these are more than a buffer holds.
        let long =
            "a;an-extension-that-is-much-longer-than-the-data-of-its-chunk\r\n0123456789\r\n";
        let request = format!("{CHUNKED_POST}{}4\r\ngood\r\n0\r\n\r\n", long.repeat(1200));
        let mut client = proxy.request(100, &request).await;
        let mut server = proxy.s1.accept(100).await;
        assert_eq!(server.message(100, "POST").await.len(), 12_004);
        server
            .send(100, format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{tiny}"))
            .await;
        server.send(200, evil).await;
        client.response(200, 410).await;
    });
}

#[test]
fn wait_end_waits_for_the_body_and_from_version_2_8_for_all_of_inspect_delay() {
    let lines =
        "tcp-request inspect-delay 5s\n tcp-request content accept if { path /wait } WAIT_END
        http-request return status 200 hdr x-length %[req.body_len]";
    for (global, first, second) in [(VERSION_2_6, 0, 100), ("", 5000, 10_000)] {
        simulate_with(global, "", lines, async move |proxy| {
            let mut client = proxy.request(0, &get("/wait")).await;
            client.message(first, "x-length: 0\r\n").await;
            client.send(first, post("/wait", 4)).await;
            client.send(first + 100, "abcd").await;
            client.message(second, "x-length: 4\r\n").await;
            // The condition does not get as far as `WAIT_END`.
            client.send(second, post("/", 4)).await;
            client.message(second, "x-length: 0\r\n").await;
        });
    }
}

#[test]
fn response_rules_wait_for_the_body() {
    for rules in [
        "tcp-response inspect-delay 5s\n tcp-response content accept if WAIT_END",
        // Rules that cannot wait do not use up the time of one that can.
        "http-response set-header x-end 1 if WAIT_END\n http-response deny if { res.body -m sub other }
        http-response wait-for-body time 5s",
    ] {
        let lines = format!(
            "option http-buffer-request\n {rules}
            http-response deny deny_status 410 if {{ res.body -m sub evil }}\n server s1 192.0.2.1:80"
        );
        simulate(&lines, async |mut proxy| {
            let (mut client, mut server) = proxy.forward(0, GET).await;
            server.send(0, ok(4)).await;
            server.send(4999, "evil").await;
            client.response(4999, 410).await;
        });
    }
}

#[test]
fn timeout_server_ends_a_wait_for_body_without_a_limit() {
    let lines =
        "timeout server 300ms\n http-response wait-for-body time 0\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        server.send(100, ok(10) + "abc").await;
        client.response(400, 504).await;
        server.expect_close(400).await;
    });
}

#[test]
fn waiting_entity_names_the_rule_at_which_a_request_timed_out() {
    let lines = "http-request wait-for-body time 10ms\n http-request return
        log-format '%ts %[waiting_entity] %ST'";
    simulate(lines, async |mut proxy| {
        proxy.request(0, &post("/", 5)).await.response(10, 408).await;
        proxy.logged(11, &["cR h.cfg:15 408"]).await;
    });
}
