//! The timeouts of `mode tcp` and of upgraded connections, for each direction.

use crate::harness::{GET, OK, SWITCHED, UPGRADE, VERSION_2_6, simulate, simulate_with, until};

#[test]
fn the_fin_timeouts_start_when_one_side_closes_however_long_it_was_quiet() {
    let lines = "mode tcp\n timeout client-fin 1s\n timeout server-fin 1s\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let (client, mut server) = proxy.forward(0, "").await;
        client.close(1100).await;
        server.expect_close(1100).await;
        server.close(2099).await;

        let (mut client, server) = proxy.forward(3000, "").await;
        server.close(4100).await;
        client.expect_close(4100).await;
        client.close(5099).await;
        proxy.logged(6000, &["--", "--"]).await;
    });
}

#[test]
fn the_wait_before_a_tunnel_opens_is_not_inactivity_in_it() {
    let lines = "mode tcp\n timeout tunnel 1s\n tcp-request inspect-delay 1100ms
        tcp-request content accept if WAIT_END\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let mut client = proxy.connect();
        let mut server = proxy.s1.accept(1100).await;
        client.send(2099, GET).await;
        server.expect(2099, GET).await;
        server.send(2099, OK).await;
        client.expect(2099, OK).await;
    });
}

#[test]
fn a_server_that_only_listens_gets_data_after_timeout_server() {
    let lines = "mode tcp\n timeout server 200ms\n log-format '%U %ts'\n server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, "x").await;
        client.expect_close(200).await;
        client.send(1000, "y").await;
        server.expect(1000, "y").await;
        client.close(1000).await;
        proxy.logged(1001, &["2 sD"]).await;
    });
    simulate(&format!("{lines}\n option independent-streams"), async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, "x").await;
        for time in (60..600).step_by(60) {
            client.send(time, "x").await;
            server.expect(time, "x").await;
        }
        client.close(600).await;
        proxy.logged(601, &["10 sD"]).await;
    });
}

const INDEPENDENT: &str = "option independent-streams\n timeout client 1s\n server s1 192.0.2.1:80";

#[test]
fn with_independent_streams_a_download_may_outlast_timeout_client() {
    // In `mode tcp` the timeout of the silent client ends only its own direction.
    for (mode, sent, read) in [("http", 1100, 2099), ("tcp", 700, 1200)] {
        simulate(&format!("mode {mode}\n {INDEPENDENT}"), async move |mut proxy| {
            let (mut client, mut server) = proxy.forward(0, GET).await;
            let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
            let chunks = format!("7a120\r\n{}\r\n", "a".repeat(500_000)).repeat(3);
            tokio::join!(server.send(sent, format!("{head}{chunks}0\r\n\r\n")), async {
                until(read).await;
                assert_eq!(client.response(read, 200).await.len(), 1_500_000);
            });
        });
    }
}

#[test]
fn with_independent_streams_a_silent_client_of_a_tunnel_times_out() {
    simulate(&format!("log-format '%ST %ts %Ta'\n {INDEPENDENT}"), async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        server.send(0, OK).await;
        client.expect(0, OK).await;
        client.send(0, UPGRADE).await;
        server.message(0, "upgrade: other").await;
        server.send(0, SWITCHED).await;
        client.response(0, 101).await;
        for time in [300, 600, 900] {
            server.send(time, "x").await;
        }
        server.expect_close(1000).await;
        server.close(1000).await;
        proxy.logged(1001, &["200 -- 0", "101 cD 1000"]).await;
    });
}

#[test]
fn timeout_tunnel_applies_to_a_response_with_neither_a_length_nor_chunks() {
    let lines = "timeout tunnel 200ms\n server s1 192.0.2.1:80";
    simulate_with(VERSION_2_6, "", lines, async |mut proxy| {
        let (mut client, mut server) = proxy.forward(0, GET).await;
        server.send(0, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await;
        server.send(400, "4\r\nlate\r\n0\r\n\r\n").await;
        assert_eq!(client.response(400, 200).await, "late");
        client.send(400, GET).await;
        server.expect(400, GET).await;
        server.send(400, "HTTP/1.1 200 OK\r\n\r\nevent").await;
        client.response(400, 200).await;
        client.expect(400, "event").await;
        client.expect_close(600).await;
        server.expect_close(600).await;
    });
}
