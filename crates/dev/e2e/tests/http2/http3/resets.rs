//! Resets of lost connections, sent by an exiting process or by another one with the same
//! `cluster-secret` (RFC 9000, section 10.3).

use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::{iter, thread};

use quinn::{EndpointConfig, TokioRuntime};
use tokio::time::timeout;

use super::{
    CONFIG, Duration, Endpoint, NOWHERE, POST, Subject, client_config, connect, ending, endpoint,
    fields, run, start_with,
};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] = &[
    case!(who_goes_leaves_the_clients_of_his_successor_alone).standfast_only().needs_root(),
    case!(the_socket_that_a_connection_keeps_resets_no_other).standfast_only(),
    case!(a_process_that_ends_at_once_tells_its_clients).standfast_only(),
    case!(a_secret_that_a_reload_brings_counts).standfast_only(),
];

/// A UDP socket that is connected to a port of the proxy.
fn socket_to(port: u16, patience: Duration) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket.connect((Ipv4Addr::LOCALHOST, port)).expect("an address");
    socket.set_read_timeout(Some(patience)).expect("a socket");
    socket
}

/// Builds a short-header packet with a connection ID that the process at this port has issued.
async fn datagram_of_client(port: u16) -> Vec<u8> {
    let relay = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let address = relay.local_addr().expect("its address");
    let _connecting = endpoint().connect(address, "www.example.test").expect("a name");
    let mut room = [0; 2000];
    let length = relay.recv(&mut room).await.expect("a first datagram");
    let socket = socket_to(port, Duration::from_secs(10));
    socket.send(&room[..length]).expect("it listens");
    socket.recv(&mut room).expect("an answer");
    // The server's connection ID follows the client's. Each is preceded by its length.
    let at = 6 + usize::from(room[5]);
    [&[0x40], &room[at + 1..][..usize::from(room[at])], &[0; 60]].concat()
}

/// Starts a soft stop and waits until the proxy no longer listens.
fn stop(old: &Subject) {
    old.stop_softly();
    let has_stopped = (0..1000).any(|_| {
        thread::sleep(Duration::from_millis(10));
        TcpStream::connect((Ipv4Addr::LOCALHOST, old.port)).is_err()
    });
    assert!(has_stopped);
}

fn who_goes_leaves_the_clients_of_his_successor_alone() {
    // Only a process that has changed its user continues to read the shared socket.
    let config = format!("global\n  nbthread 1\n  uid 65534\n  cluster-secret same{CONFIG}");
    let [old, new] = ["resets-old", "resets-new"].map(|name| start_with(name, &config, NOWHERE));
    run(async {
        let datagram = datagram_of_client(new.port).await;
        let is_reset = || {
            let socket = socket_to(old.port, Duration::from_millis(200));
            socket.send(&datagram).and_then(|_| socket.recv(&mut [0; 2000])).is_ok()
        };
        assert!((0..100).any(|_| is_reset()), "who listens tells of connections that are gone");
        // An open request keeps the process running.
        let connection = connect(&endpoint(), old.port).await;
        let (mut sending, _hearing) = connection.open_bi().await.expect("a stream");
        sending.write_all(&fields(&POST)).await.expect("it reads");
        connection.accept_uni().await.expect("a control stream");
        stop(&old);
        assert!(!is_reset());
    });
}

/// Until it is connected, a connection's own socket receives datagrams from any client.
fn the_socket_that_a_connection_keeps_resets_no_other() {
    let config = format!("global\n  nbthread 1\n  cluster-secret same{CONFIG}");
    let [old, new] = ["parted-old", "parted-new"].map(|name| start_with(name, &config, NOWHERE));
    run(async {
        let datagram = datagram_of_client(new.port).await;
        let socket = socket_to(old.port, Duration::from_millis(200));
        let end_of_next = || {
            let mut room = [0; 2000];
            let length = socket.recv(&mut room).ok()?;
            room[..length].last_chunk::<16>().copied()
        };
        let ask = || socket.send(&datagram).expect("a way");
        let token = (0..100).find_map(|_| (ask(), end_of_next()).1).expect("a reset");
        let (own, runtime) = (socket.try_clone().expect("a socket"), Arc::new(TokioRuntime));
        let mut endpoint =
            Endpoint::new(EndpointConfig::default(), None, own, runtime).expect("a port");
        endpoint.set_default_client_config(client_config());
        let connection = connect(&endpoint, old.port).await;
        let (mut sending, _hearing) = connection.open_bi().await.expect("a stream");
        sending.write_all(&fields(&POST)).await.expect("it reads");
        connection.accept_uni().await.expect("a control stream");
        stop(&old);
        socket.set_nonblocking(false).expect("a socket");
        ask();
        assert!(iter::from_fn(end_of_next).take(100).all(|end| end != token));
    });
}

fn a_process_that_ends_at_once_tells_its_clients() {
    for (name, is_stopping) in [("end-serving", false), ("end-stopping", true)] {
        let mut subject = start_with(name, CONFIG, NOWHERE);
        let ended = run(async {
            let connection = connect(&endpoint(), subject.port).await;
            let (mut sending, _hearing) = connection.open_bi().await.expect("a stream");
            sending.write_all(&fields(&POST)).await.expect("it reads");
            let _control = connection.accept_uni().await.expect("a control stream");
            if is_stopping {
                stop(&subject);
            }
            subject.stop();
            assert!(subject.ends());
            timeout(Duration::from_secs(10), connection.closed()).await
        });
        assert_eq!(ended.map(|error| ending(&error)).as_deref(), Ok("NO_ERROR"), "{name}");
    }
}

fn a_secret_that_a_reload_brings_counts() {
    let config = format!("global\n  master-worker\n  nbthread 1\n  cluster-secret first{CONFIG}");
    let reloaded = start_with("secret-reloaded", &config, NOWHERE);
    let started = start_with("secret-started", &config.replace("first", "second"), NOWHERE);
    // A packet of a connection that neither process has.
    let other = start_with("secret-other", &config.replace("first", "second"), NOWHERE);
    let datagram = run(datagram_of_client(other.port));
    // Wait until the worker is serving.
    run(datagram_of_client(reloaded.port));
    reloaded.reload("cluster-secret first", "cluster-secret second");
    let tokens = [&started, &reloaded].map(|subject| {
        let socket = socket_to(subject.port, Duration::from_millis(200));
        (0..100).find_map(|_| {
            let mut room = [0; 2000];
            let length = socket.send(&datagram).and_then(|_| socket.recv(&mut room)).ok()?;
            room[..length].last_chunk::<16>().copied()
        })
    });
    assert!(tokens[0].is_some() && tokens[0] == tokens[1], "{tokens:?}");
}
