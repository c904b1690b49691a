//! HTTP/1: keep-alive, the timeouts of a request, and its times in the log.

use std::sync::atomic::Ordering::Relaxed;

use crate::harness::{GET, OK, now, post, simulate};

#[test]
fn keep_alive_reuses_both_connections_until_the_timeout() {
    simulate("timeout http-keep-alive 5s\n server s1 192.0.2.1:80", async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        server.send(0, OK).await;
        client.expect(0, OK).await;
        client.send(0, GET).await;
        server.expect(0, GET).await;
        server.send(0, OK).await;
        client.expect(0, OK).await;
        let back = &proxy.fe().back;
        assert_eq!((back.connects.load(Relaxed), back.reuses.load(Relaxed)), (1, 1));
        client.expect_close(5000).await;
    });
}

#[test]
fn a_header_that_a_rule_controls_is_removed_from_the_trailers() {
    simulate("http-request del-header X-User\n server s1 192.0.2.1:80", async |mut proxy| {
        let start =
            "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n";
        let request = format!("{start}X-User: a\r\nx-sum: 1\r\nx_user: b\r\n\r\n");
        let _client = proxy.request(0, &request).await;
        proxy.s1.receive(0, &format!("{start}x-sum: 1\r\n\r\n")).await;
    });
}

#[test]
fn a_silent_server_gives_504_after_timeout_server() {
    simulate("server s1 192.0.2.1:80", async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        client.expect(30_000, "HTTP/1.1 504 Gateway Time-out\r\n").await;
        server.expect_close(30_000).await;
    });
}

#[test]
fn an_early_response_reaches_the_client_while_its_upload_continues() {
    simulate("server s1 192.0.2.1:80", async |mut proxy| {
        let refusal = "HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n";
        let (mut client, mut server) = proxy.forward(0, &(post("/", 10) + "01234")).await;
        server.send(0, refusal).await;
        client.expect(0, refusal).await;
        // The rest of the body is not taken for the next request.
        client.send(0, format!("56789{GET}")).await;
        server.expect(0, "56789").await;
        server.expect(0, GET).await;
    });
}

#[test]
fn timeout_client_counts_between_the_pieces_of_a_request() {
    let lines = "timeout client 1s\n option http-buffer-request
        http-request return status 200 hdr x-body <%[req.body]>";
    simulate(lines, async |proxy| {
        let mut client = proxy.request(0, "POST / HTTP/1.1\r\n").await;
        client.send(999, "content-length: 2\r\n").await;
        client.send(1998, "\r\n").await;
        client.send(2997, "a").await;
        client.send(3996, "b").await;
        client.message(3996, "200 OK\r\nx-body: <ab>\r\n").await;
    });
    simulate(&format!("{lines}\n timeout http-request 1m"), async |proxy| {
        proxy.request(0, &(post("/", 5) + "a")).await.response(1000, 408).await;
    });
}

#[test]
fn timeout_http_request_ends_the_slow_upload_of_a_denied_client() {
    simulate("timeout http-request 1s\n http-request deny", async |proxy| {
        let mut client = proxy.request(0, &post("/", 1000)).await;
        client.response(0, 403).await;
        for time in (49..1000).step_by(50) {
            client.send(time, "a").await;
        }
        assert!(client.is_cut_off(1001).await);
    });
}

#[test]
fn a_client_that_reads_only_after_a_slow_upload_gets_the_early_response() {
    simulate("http-request auth", async |proxy| {
        let mut client = proxy.request(0, &post("/", 40_000)).await;
        for piece in 1..=40 {
            client.send(piece * 50, [b'a'; 1000]).await;
        }
        client.response(2000, 401).await;
    });
}

#[test]
fn a_later_request_counts_its_times_from_the_end_of_the_previous_one() {
    let lines = "log-format 'first=%[var(txn.first)] Ta=%Ta Tu=%Tu start=%ms'
        http-request set-var(txn.first) http_first_req\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        server.send(50, OK).await;
        client.expect(50, OK).await;
        client.send(80, GET).await;
        server.send(100, OK).await;
        let log = ["first=1 Ta=50 Tu=50 start=000", "first=0 Ta=20 Tu=20 start=050"];
        proxy.logged(101, &log).await;
    });
}

#[test]
fn a_request_and_its_response_may_come_byte_by_byte() {
    const CHUNKED: &str = "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    simulate("server s1 192.0.2.1:80", async |mut proxy| {
        let mut client = proxy.connect();
        for byte in format!("POST /x HTTP/1.1\r\nHost: x\r\nA: b\r\n{CHUNKED}").bytes() {
            client.send(now() + 1, [byte]).await;
        }
        let (head, mut server) =
            ("POST /x HTTP/1.1\r\nhost: x\r\na: b\r\n", proxy.s1.accept(now()).await);
        assert_eq!(server.message(now(), head).await, "abc");
        for byte in format!("HTTP/1.1 200 OK\r\n{CHUNKED}").bytes() {
            server.send(now() + 1, [byte]).await;
        }
        assert_eq!(client.response(now(), 200).await, "abc");
        client.send(1000, GET).await;
        server.expect(1000, GET).await;
        server.send(1000, OK).await;
        client.expect(1000, OK).await;
    });
}

#[test]
fn timeout_server_limits_the_whole_head_of_a_response() {
    simulate("timeout server 500ms\n server s1 192.0.2.1:80", async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        for (time, line) in [(0, "HTTP/1.1 200 OK\r\n"), (200, "A: b\r\n"), (400, "A: b\r\n")] {
            server.send(time, line).await;
        }
        client.response(500, 504).await;
    });
}
