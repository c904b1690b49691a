//! SPOE: the timeouts of a query, and what happens to the connection to the agent. `s1` is the agent.

use proxy_io::clock::Millis;

use crate::harness::{GET, Peer, Proxy, VERSION_2_6, now, simulate_with, until};
use crate::http2::{self, DATA, HEADERS, RST_STREAM};

const HELLO: u8 = 1;
const DISCONNECT: u8 = 2;
const NOTIFY: u8 = 3;
const AGENT_HELLO: u8 = 101;
const ACK: u8 = 103;

/// Queries an agent for each request. The body of the response has the agent's verdict, or else the error code.
fn run_engine(global: &str, agent: &str, server: &str, test: impl AsyncFnOnce(Proxy) + 'static) {
    let engine = format!(
        "spoe-agent a\n option var-prefix t\n option set-on-error error\n use-backend agents
        messages m\n {agent}\n spoe-message m\n event on-frontend-http-request\n"
    );
    let lines = format!(
        "filter spoe config file
        http-request return status 200 content-type text/plain lf-string %[var(txn.t.v)]%[var(txn.t.error)]
        backend agents\n mode tcp\n timeout server 20s\n server s1 192.0.2.1:80 {server}"
    );
    simulate_with(global, &engine, &lines, test);
}

/// Receives a frame of this type, and returns its stream id and frame id.
async fn receive(agent: &mut Peer, time: Millis, kind: u8) -> [u8; 2] {
    let length = u32::from_be_bytes(agent.take(4).await.try_into().unwrap());
    let frame = agent.take(length as usize).await;
    assert_eq!((now(), frame[0]), (time, kind), "{}", frame.escape_ascii());
    assert!(frame[5] < 240 && frame[6] < 240, "an id of more than one byte");
    [frame[5], frame[6]]
}

fn frame(kind: u8, ids: [u8; 2], payload: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 7 + payload.len() as u8, kind, 0, 0, 0, 1], &ids[..], payload].concat()
}

fn hello(capability: &str) -> Vec<u8> {
    let start = b"\x07version\x08\x032.0\x0emax-frame-size\x03\xf8\x2f\x0ccapabilities\x08";
    frame(
        AGENT_HELLO,
        [0, 0],
        &[start, &[capability.len() as u8][..], capability.as_bytes()].concat(),
    )
}

/// Sets the verdict to `yes`.
fn ack(ids: [u8; 2]) -> Vec<u8> {
    frame(ACK, ids, b"\x01\x03\x02\x01v\x08\x03yes")
}

/// Accepts a connection, and completes the handshake.
async fn accept(proxy: &mut Proxy, time: Millis, capability: &str) -> Peer {
    let mut agent = proxy.s1.accept(time).await;
    receive(&mut agent, time, HELLO).await;
    agent.send(time, hello(capability)).await;
    agent
}

#[test]
fn timeout_processing_or_else_timeout_server_ends_a_query() {
    for (timeout, limit) in [("timeout processing 300ms", 300), ("", 20_000)] {
        run_engine("", timeout, "", async move |mut proxy| {
            let mut client = proxy.request(0, GET).await;
            let mut agent = accept(&mut proxy, 0, "").await;
            let query = receive(&mut agent, 0, NOTIFY).await;
            agent.send(limit - 1, ack(query)).await;
            assert_eq!(client.response(limit - 1, 200).await, "yes");

            client.send(limit, GET).await;
            receive(&mut agent, limit, NOTIFY).await;
            assert_eq!(client.response(2 * limit, 200).await, "1");
        });
    }
}

#[test]
fn timeout_hello_ends_a_handshake() {
    run_engine(
        VERSION_2_6,
        "timeout hello 200ms\n timeout processing 300ms",
        "",
        async |mut proxy| {
            let mut client = proxy.request(0, GET).await;
            let mut agent = proxy.s1.accept(0).await;
            receive(&mut agent, 0, HELLO).await;
            receive(&mut agent, 200, DISCONNECT).await;
            agent.expect_close(200).await;
            assert_eq!(client.response(300, 200).await, "1");
        },
    );
}

#[test]
fn a_handshake_outlives_its_query_by_five_seconds() {
    run_engine("", "timeout processing 300ms", "", async |mut proxy| {
        let mut client = proxy.request(0, GET).await;
        let mut agent = proxy.s1.accept(0).await;
        receive(&mut agent, 0, HELLO).await;
        assert_eq!(client.response(300, 200).await, "1");
        agent.expect_close(5300).await;
    });
}

#[test]
fn a_reset_stream_does_not_end_the_connection_to_the_agent() {
    for capability in ["fragmentation", "pipelining"] {
        run_engine("", "timeout processing 10s\n timeout idle 1m", "", async move |mut proxy| {
            let mut client = http2::connect(&proxy, &[]).await;
            client.send(0, http2::get(1, "/")).await;
            let mut agent = accept(&mut proxy, 0, capability).await;
            let abandoned = receive(&mut agent, 0, NOTIFY).await;
            client.send(10, http2::frame(RST_STREAM, 0, 1, &[0, 0, 0, 8])).await;
            client.send(10, http2::get(3, "/")).await;
            agent.send(1000, ack(abandoned)).await;
            let query = receive(&mut agent, 1000, NOTIFY).await;
            agent.send(1000, ack(query)).await;
            client.frame(1000, HEADERS, 3).await;
            assert_eq!(client.frame(1000, DATA, 3).await, b"yes");
        });
    }
}

#[test]
fn queries_whose_connection_has_closed_twice_share_the_next_one() {
    run_engine("", "timeout processing 6s\n timeout idle 30s", "maxconn 1", async |mut proxy| {
        let mut clients = Vec::new();
        for _ in 0..6 {
            clients.push(proxy.request(0, GET).await);
        }
        accept(&mut proxy, 0, "pipelining").await.close(1000).await;
        accept(&mut proxy, 1000, "pipelining").await.close(2000).await;
        let mut agent = accept(&mut proxy, 2000, "pipelining").await;
        // A query fails if the connection that it has opened closes. None waits for the slot until its timeout.
        until(2500).await;
        for _ in 0..4 {
            let query = receive(&mut agent, 2500, NOTIFY).await;
            agent.send(2500, ack(query)).await;
        }
        let mut results = Vec::new();
        for mut client in clients {
            results.push(client.response(2500, 200).await);
        }
        results.sort();
        assert_eq!(results, ["257", "257", "yes", "yes", "yes", "yes"]);
    });
}
