//! HTTP/2: the timeouts of streams and connections.

use std::sync::Arc;

use proxy_io::clock::Millis;
use standfast_proxy_core::build::Cause;

use crate::harness::{GET, OK, Peer, Proxy, VERSION_2_6, load, now, simulate, simulate_with};

const PREFACE: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` in HPACK.
const STATUS_200: u8 = 0x88;

pub(crate) fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
}

pub(crate) fn get(stream: u8, path: &str) -> Vec<u8> {
    let block = [&[0x82, 0x86, 1, 1, b'a', 4, path.len() as u8], path.as_bytes()].concat();
    frame(HEADERS, END_HEADERS | END_STREAM, stream, &block)
}

/// A new client, which has sent these settings.
pub(crate) async fn connect(proxy: &Proxy, settings: &[u8]) -> Peer {
    let mut client = proxy.request(0, PREFACE).await;
    client.send(0, [frame(SETTINGS, 0, 0, settings), frame(SETTINGS, ACK, 0, &[])].concat()).await;
    client
}

/// Accepts a connection at `s1`, and receives the head of stream 1.
async fn accept(proxy: &mut Proxy) -> Peer {
    let mut server = proxy.s1.receive(0, PREFACE).await;
    server.send(0, [frame(SETTINGS, 0, 0, &[]), frame(SETTINGS, ACK, 0, &[])].concat()).await;
    server.frame(0, HEADERS, 1).await;
    server
}

impl Peer {
    /// Receives a frame of this type on this stream, and returns its payload. Skips settings and window updates.
    pub(crate) async fn frame(&mut self, time: Millis, kind: u8, stream: u8) -> Vec<u8> {
        loop {
            let head = self.take(9).await;
            let payload = self.take(u16::from_be_bytes([head[1], head[2]]).into()).await;
            if !matches!(head[3], SETTINGS | WINDOW_UPDATE) {
                assert!(head[3] != PING || head[4] != ACK, "no test sends a PING");
                assert_eq!((now(), head[3], head[8]), (time, kind, stream), "{payload:?}");
                return payload;
            }
        }
    }
}

#[test]
fn a_banned_client_gets_no_new_stream_after_the_grace_period() {
    simulate("server s1 192.0.2.1:80", async |mut proxy| {
        let mut client = connect(&proxy, &[]).await;
        client.send(0, get(1, "/")).await;
        let mut slow = proxy.s1.receive(0, GET).await;

        let ban = load("frontend fe\n mode http\n bind :80\n tcp-request connection reject\n", "");
        let next = Arc::new(proxy.generation.next(ban, Cause::Reload, None));
        next.process.activate(&next);

        // A request that crosses the GOAWAY is served.
        client.send(0, get(3, "/")).await;
        assert_eq!(client.frame(0, GOAWAY, 0).await, [127, 255, 255, 255, 0, 0, 0, 0]);
        let mut server = proxy.s1.receive(0, GET).await;
        server.send(0, OK).await;
        client.frame(0, HEADERS, 3).await;
        client.frame(0, DATA, 3).await;

        // After the grace period, new streams are refused.
        client.send(1001, get(5, "/")).await;
        assert_eq!(client.frame(1001, GOAWAY, 0).await, [0, 0, 0, 3, 0, 0, 0, 0]);
        let refused_stream = [0, 0, 0, 7];
        assert_eq!(client.frame(1001, RST_STREAM, 5).await, refused_stream);
        slow.send(1001, OK).await;
        client.frame(1001, HEADERS, 1).await;
    });
}

#[test]
fn without_timeout_server_a_two_way_stream_may_pause_beyond_timeout_client() {
    let lines = "timeout client 1s\n timeout server 0\n server s1 192.0.2.1:80 proto h2";
    simulate_with(VERSION_2_6, "", lines, async |mut proxy| {
        let mut client = connect(&proxy, &[]).await;
        client.send(0, frame(HEADERS, END_HEADERS, 1, &[0x83, 0x86, 0x84, 1, 1, b'a'])).await;
        let mut server = accept(&mut proxy).await;
        server.send(10_000, frame(HEADERS, END_HEADERS, 1, &[STATUS_200])).await;
        assert_eq!(client.frame(10_000, HEADERS, 1).await, [STATUS_200]);
        client.send(20_000, frame(DATA, END_STREAM, 1, &[])).await;
        server.frame(20_000, DATA, 1).await;
        server.send(20_000, frame(DATA, END_STREAM, 1, b"done")).await;
        assert_eq!(client.frame(20_000, DATA, 1).await, b"done");
    });
}

#[test]
fn after_a_late_response_the_client_has_all_of_timeout_client_to_open_its_window() {
    simulate("timeout client 1s\n server s1 192.0.2.1:80", async |mut proxy| {
        let no_window = [0, 4, 0, 0, 0, 0];
        let mut client = connect(&proxy, &no_window).await;
        client.send(0, get(1, "/")).await;
        proxy.s1.receive(0, GET).await.send(1100, OK).await;
        client.frame(1100, HEADERS, 1).await;
        client.send(2099, frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 100])).await;
        assert_eq!(client.frame(2099, DATA, 1).await, b"ok");
    });
}

#[test]
fn idle_ping_keeps_a_client_only_while_it_acknowledges() {
    simulate("bind :81 proto h2 idle-ping 1s", async |proxy| {
        let mut client = connect(&proxy, &[]).await;
        let ping = client.frame(1000, PING, 0).await;
        client.send(1000, frame(PING, ACK, 0, &ping)).await;
        client.frame(2000, PING, 0).await;
        client.expect_close(3000).await;

        let mut silent = proxy.request(3000, PREFACE).await;
        silent.send(3000, frame(SETTINGS, 0, 0, &[])).await;
        silent.frame(4000, PING, 0).await;
        silent.expect_close(5000).await;
    });
}

#[test]
fn idle_ping_probes_an_idle_server_connection() {
    simulate(
        "server s1 192.0.2.1:80 proto h2 idle-ping 1s pool-purge-delay 1m",
        async |mut proxy| {
            let mut client = proxy.request(0, GET).await;
            let mut server = accept(&mut proxy).await;
            server.send(0, frame(HEADERS, END_HEADERS | END_STREAM, 1, &[STATUS_200])).await;
            client.response(0, 200).await;
            server.frame(1000, PING, 0).await;
        },
    );
}

#[test]
fn the_idle_time_of_a_later_stream_counts_from_the_end_of_the_previous_one() {
    let lines = "log-format '%HPO Ti=%Ti'\n http-request return status 200 if { path /next }
        server s1 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let mut client = connect(&proxy, &[]).await;
        client.send(0, get(1, "/")).await;
        proxy.s1.receive(0, GET).await.send(1000, OK).await;
        client.send(1030, get(3, "/next")).await;
        proxy.logged(1031, &["/ Ti=0", "/next Ti=30"]).await;
    });
}
