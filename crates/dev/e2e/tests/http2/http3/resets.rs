//! Resets of lost connections, sent by an exiting process or by another one with the same
//! `cluster-secret` (RFC 9000, section 10.3).

use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::{iter, thread};

use quinn::{EndpointConfig, TokioRuntime};
use tokio::time::timeout;

use super::{
    CLOSED_PORT, CONFIG, Duration, Endpoint, POST, Subject, client_config, close_code, connect,
    endpoint, fields, run, start_with,
};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] = &[
    case!(stopping_process_does_not_reset_clients_of_its_successor).standfast_only().needs_root(),
    case!(connection_socket_does_not_reset_other_connections).standfast_only(),
    case!(hard_stop_sends_a_close_to_clients).standfast_only(),
    case!(reload_applies_a_new_cluster_secret).standfast_only(),
];

/// A UDP socket that is connected to a port of the proxy.
fn socket_to(port: u16, read_timeout: Duration) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket.connect((Ipv4Addr::LOCALHOST, port)).expect("an address");
    socket.set_read_timeout(Some(read_timeout)).expect("a socket");
    socket
}

/// Builds a short-header packet with a connection ID that the process at this port has issued.
async fn datagram_of_client(port: u16) -> Vec<u8> {
    let relay = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let address = relay.local_addr().expect("its address");
    let _connecting = endpoint().connect(address, "www.example.test").expect("a name");
    let mut buffer = [0; 2000];
    let length = relay.recv(&mut buffer).await.expect("a first datagram");
    let socket = socket_to(port, Duration::from_secs(10));
    socket.send(&buffer[..length]).expect("a listening proxy");
    socket.recv(&mut buffer).expect("a response");
    // The server's connection ID follows the client's. Each is preceded by its length.
    let at = 6 + usize::from(buffer[5]);
    [&[0x40], &buffer[at + 1..][..usize::from(buffer[at])], &[0; 60]].concat()
}

/// Starts a soft stop and waits until the proxy no longer listens.
fn stop(old: &Subject) {
    old.soft_stop();
    let has_stopped = (0..1000).any(|_| {
        thread::sleep(Duration::from_millis(10));
        TcpStream::connect((Ipv4Addr::LOCALHOST, old.port)).is_err()
    });
    assert!(has_stopped);
}

fn stopping_process_does_not_reset_clients_of_its_successor() {
    // Only a process that has changed its user continues to read the shared socket.
    let config = format!("global\n  nbthread 1\n  uid 65534\n  cluster-secret same{CONFIG}");
    let [old, new] =
        ["resets-old", "resets-new"].map(|name| start_with(name, &config, CLOSED_PORT));
    run(async {
        let datagram = datagram_of_client(new.port).await;
        let is_reset = || {
            let socket = socket_to(old.port, Duration::from_millis(200));
            socket.send(&datagram).and_then(|_| socket.recv(&mut [0; 2000])).is_ok()
        };
        assert!((0..100).any(|_| is_reset()), "a listening process resets unknown connections");
        // An open request keeps the process running.
        let connection = connect(&endpoint(), old.port).await;
        let (mut send_stream, _recv_stream) = connection.open_bi().await.expect("a stream");
        send_stream.write_all(&fields(&POST)).await.expect("a write");
        connection.accept_uni().await.expect("a control stream");
        stop(&old);
        assert!(!is_reset());
    });
}

/// Until it is connected, a connection's own socket receives datagrams from any client.
fn connection_socket_does_not_reset_other_connections() {
    let config = format!("global\n  nbthread 1\n  cluster-secret same{CONFIG}");
    let [old, new] =
        ["parted-old", "parted-new"].map(|name| start_with(name, &config, CLOSED_PORT));
    run(async {
        let datagram = datagram_of_client(new.port).await;
        let socket = socket_to(old.port, Duration::from_millis(200));
        let next_token = || {
            let mut buffer = [0; 2000];
            let length = socket.recv(&mut buffer).ok()?;
            buffer[..length].last_chunk::<16>().copied()
        };
        let send = || socket.send(&datagram).expect("a route");
        let token = (0..100).find_map(|_| (send(), next_token()).1).expect("a reset");
        let (own, runtime) = (socket.try_clone().expect("a socket"), Arc::new(TokioRuntime));
        let mut endpoint =
            Endpoint::new(EndpointConfig::default(), None, own, runtime).expect("a port");
        endpoint.set_default_client_config(client_config());
        let connection = connect(&endpoint, old.port).await;
        let (mut send_stream, _recv_stream) = connection.open_bi().await.expect("a stream");
        send_stream.write_all(&fields(&POST)).await.expect("a write");
        connection.accept_uni().await.expect("a control stream");
        stop(&old);
        socket.set_nonblocking(false).expect("a socket");
        send();
        assert!(iter::from_fn(next_token).take(100).all(|end| end != token));
    });
}

fn hard_stop_sends_a_close_to_clients() {
    for (name, is_stopping) in [("end-serving", false), ("end-stopping", true)] {
        let mut subject = start_with(name, CONFIG, CLOSED_PORT);
        let ended = run(async {
            let connection = connect(&endpoint(), subject.port).await;
            let (mut send_stream, _recv_stream) = connection.open_bi().await.expect("a stream");
            send_stream.write_all(&fields(&POST)).await.expect("a write");
            let _control = connection.accept_uni().await.expect("a control stream");
            if is_stopping {
                stop(&subject);
            }
            subject.stop();
            assert!(subject.wait_exit());
            timeout(Duration::from_secs(10), connection.closed()).await
        });
        assert_eq!(ended.map(|error| close_code(&error)).as_deref(), Ok("NO_ERROR"), "{name}");
    }
}

fn reload_applies_a_new_cluster_secret() {
    let config = format!("global\n  master-worker\n  nbthread 1\n  cluster-secret first{CONFIG}");
    let reloaded = start_with("secret-reloaded", &config, CLOSED_PORT);
    let started = start_with("secret-started", &config.replace("first", "second"), CLOSED_PORT);
    // A packet of a connection that neither process has.
    let other = start_with("secret-other", &config.replace("first", "second"), CLOSED_PORT);
    let datagram = run(datagram_of_client(other.port));
    // Wait until the worker is serving.
    run(datagram_of_client(reloaded.port));
    reloaded.reload("cluster-secret first", "cluster-secret second");
    let tokens = [&started, &reloaded].map(|subject| {
        let socket = socket_to(subject.port, Duration::from_millis(200));
        (0..100).find_map(|_| {
            let mut buffer = [0; 2000];
            let length = socket.send(&datagram).and_then(|_| socket.recv(&mut buffer)).ok()?;
            buffer[..length].last_chunk::<16>().copied()
        })
    });
    assert!(tokens[0].is_some() && tokens[0] == tokens[1], "{tokens:?}");
}
