//! Retries: their pauses, their end, and what is never sent twice.

use std::sync::atomic::Ordering::Relaxed;

use crate::harness::{GET, OK, listen, post, simulate, until};

const BUSY: &str = "HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n";

#[test]
fn a_refused_connection_is_retried_after_a_second() {
    simulate("retries 3\n server late 192.0.2.2:80", async |proxy| {
        let mut client = proxy.request(0, GET).await;
        until(1500).await;
        listen("192.0.2.2:80").receive(2000, GET).await.send(2000, OK).await;
        client.expect(2000, OK).await;
        assert_eq!(proxy.fe().back.retries.load(Relaxed), 2);
    });
}

#[test]
fn the_client_gets_503_when_the_retries_are_used_up() {
    simulate("retries 1\n server dead 192.0.2.9:80", async |proxy| {
        proxy.request(0, GET).await.expect(1000, "HTTP/1.1 503 Service Unavailable\r\n").await;
        assert_eq!(proxy.fe().back.connect_errors.load(Relaxed), 1);
    });
}

#[test]
fn a_status_of_retry_on_sends_the_request_with_its_body_to_another_server() {
    let lines = "balance roundrobin\n retry-on 503\n option redispatch 1
        server s1 192.0.2.1:80\n server s2 192.0.2.2:80";
    simulate(lines, async |mut proxy| {
        let (mut s2, request) = (listen("192.0.2.2:80"), post("/", 4) + "body");
        let (mut client, mut first) = proxy.forward(0, &request).await;
        first.send(0, BUSY).await;
        s2.receive(0, &request).await.send(0, OK).await;
        client.expect(0, OK).await;
        assert_eq!(proxy.fe().back.redispatches.load(Relaxed), 1);
    });
}

#[test]
fn an_unreachable_server_is_not_logged_with_the_times_of_the_previous_one() {
    let lines = "log-format '%s %ts %Tr'\n balance roundrobin\n retries 1\n retry-on 503
        option redispatch 1\n server s1 192.0.2.1:80\n server dead 192.0.2.9:80";
    simulate(lines, async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        server.send(70, BUSY).await;
        client.response(70, 503).await;
        proxy.logged(71, &["dead SC -1"]).await;
    });
}

#[test]
fn a_request_with_a_body_is_not_resent_if_its_reused_connection_closes() {
    simulate("server s1 192.0.2.1:80", async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        server.send(0, OK).await;
        client.expect(0, OK).await;
        let head = "GET /2 HTTP/1.1\r\nhost: a\r\ncontent-length: 37\r\n\r\n";
        client.send(0, head).await;
        server.expect(0, head).await;
        server.close(10).await;
        client.expect_close(10).await;
    });
}

#[test]
fn an_upload_that_stalls_is_not_repeated() {
    let lines = "timeout client 2s\n timeout server 200ms\n retry-on response-timeout\n retries 100
        server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, &(post("/", 9) + "part")).await;
        client.response(2000, 408).await;
        server.expect_close(2000).await;
        proxy.s1.expect_none(5000).await;
    });
}

#[test]
fn tcp_retries_end_when_the_client_leaves_unless_it_has_sent_data() {
    let lines = "mode tcp\n timeout connect 500ms\n retries 3\n log-format '%ts %rc %Tt'
        server dead 192.0.2.9:80";
    simulate(lines, async |mut proxy| {
        proxy.connect().close(100).await;
        proxy.logged(1000, &["CC 1 100"]).await;
        proxy.request(1000, "load 1").await.close(1100).await;
        proxy.logged(3000, &["SC 3 1500"]).await;
    });
}
