//! The queue: its timeout, and clients that leave it.

use std::sync::atomic::Ordering::Relaxed;

use proxy_io::lock::lock;

use crate::harness::{GET, OK, VERSION_2_6, get, post, simulate, simulate_with, until};

#[test]
fn timeout_queue_gives_503_and_logs_the_queue_that_the_request_was_in() {
    for (rule, line, longest) in [
        ("", "/second fe/<NOSRV> 0/50/-1/-1/50 503 sQ-- 2/2/1/0/0 0/1", 0),
        ("use-server s1 if TRUE", "/second fe/s1 0/50/-1/-1/50 503 sQ-- 2/2/1/1/0 1/0", 1),
    ] {
        let lines = format!(
            "log-format '%HP %b/%s %TR/%Tw/%Tc/%Tr/%Ta %ST %tsc %ac/%fc/%bc/%sc/%rc %sq/%bq'
            timeout queue 50ms\n {rule}\n server s1 192.0.2.1:80 maxconn 1"
        );
        simulate(&lines, async move |mut proxy| {
            let (mut client, mut server) = proxy.forward(0, GET).await;
            proxy.request(10, &get("/second")).await.response(60, 503).await;
            proxy.logged(61, &[line]).await;
            server.send(70, OK).await;
            client.expect(70, OK).await;
            assert_eq!(proxy.fe().servers[0].counters.queued_max.load(Relaxed), longest);
            assert!(lock(&proxy.fe().waiters).is_empty());
        });
    }
}

#[test]
fn timeout_queue_starts_when_a_retried_request_enters_the_queue() {
    let lines = "timeout connect 300ms\n option redispatch 1\n use-server dead if { path /dead }
        server dead 192.0.2.9:80 weight 0\n server s1 192.0.2.1:80 maxconn 1";
    simulate(lines, async |mut proxy| {
        let (mut first, mut server) = proxy.forward(0, GET).await;
        // A pause after the first attempt, and as long in the queue.
        proxy.request(0, &get("/dead")).await.response(600, 503).await;
        server.send(600, OK).await;
        first.expect(600, OK).await;
    });
}

#[test]
fn a_tcp_client_that_leaves_stays_queued_only_if_it_has_sent_data() {
    let lines = "mode tcp\n log-format '%s %ts %Tw'\n server s1 192.0.2.1:80 maxconn 1";
    simulate(lines, async |mut proxy| {
        let (mut first, server) = proxy.forward(0, "first").await;
        proxy.request(0, "second").await.close(0).await;
        let silent = proxy.connect();
        until(10).await;
        assert_eq!(lock(&proxy.fe().waiters).len(), 2);
        silent.close(100).await;
        proxy.logged(101, &["<NOSRV> CQ 100"]).await;
        server.close(200).await;
        first.expect_close(200).await;
        first.close(200).await;
        proxy.s1.receive(200, "second").await;
    });
}

#[test]
fn an_aborted_upload_leaves_the_queue_and_a_completed_one_is_served() {
    let lines = "log-format '%s %tsc %HM %HP'\n server s1 192.0.2.1:80 maxconn 1";
    simulate_with(VERSION_2_6, "", lines, async |mut proxy| {
        let (mut first, mut server) = proxy.forward(0, GET).await;
        let mut whole = proxy.request(0, &(post("/whole", 10) + "01234")).await;
        let broken = proxy.request(0, &(post("/broken", 10) + "01234")).await;
        whole.send(100, "56789").await;
        assert_eq!(lock(&proxy.fe().waiters).len(), 2);
        whole.close(100).await;
        broken.close(100).await;
        proxy.logged(101, &["<NOSRV> CQ-- POST /broken"]).await;
        server.send(200, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await;
        first.response(200, 200).await;
        proxy.s1.receive(200, &(post("/whole", 10) + "0123456789")).await;
    });
}

#[test]
fn histograms_have_the_time_in_the_queue_and_until_the_response() {
    simulate("timeout queue 700ms\n server s1 192.0.2.1:80 maxconn 1", async |mut proxy| {
        let (mut first, mut server) = proxy.forward(0, GET).await;
        proxy.request(0, GET).await.response(700, 503).await;
        server.send(700, OK).await;
        first.expect(700, OK).await;
        until(701).await;

        let queue = proxy.fe().back.latency.queue_times().unwrap();
        assert_eq!(queue.cumulative, [(0, 1), (10, 1), (100, 1), (1000, 2), (10_000, 2)]);
        let response = proxy.fe().back.latency.response_times().unwrap();
        assert_eq!(response.cumulative[6..8], [(500, 0), (1000, 2)]);
        assert_eq!((queue.sum, response.sum), (700, 1400));
    });
}
