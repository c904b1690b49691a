//! Processes with the same `cluster-secret` tell clients that their connection is gone (RFC 9000, section 10.3).

use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::thread;

use super::{
    CONFIG, Duration, NOWHERE, POST, connect, endpoint, fields, is_other, run, start_with,
};

/// A socket for one port of the proxy.
fn socket_to(port: u16, patience: Duration) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket.connect((Ipv4Addr::LOCALHOST, port)).expect("an address");
    socket.set_read_timeout(Some(patience)).expect("a socket");
    socket
}

/// What a client sends after its handshake with the process at this port, as far as others can read it.
async fn datagram_of_client(port: u16) -> Vec<u8> {
    let relay = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let address = relay.local_addr().expect("its address");
    let _connecting = endpoint().connect(address, "www.example.test").expect("a name");
    let mut room = [0; 2000];
    let length = relay.recv(&mut room).await.expect("a first datagram");
    let socket = socket_to(port, Duration::from_secs(10));
    socket.send(&room[..length]).expect("it listens");
    socket.recv(&mut room).expect("an answer");
    // Behind the client's number for the connection stands that of the server, each with its length.
    let at = 6 + usize::from(room[5]);
    [&[0x40], &room[at + 1..][..usize::from(room[at])], &[0; 60]].concat()
}

#[test]
fn who_goes_leaves_the_clients_of_his_successor_alone() {
    // Only a process that has changed its user goes on reading what is for all.
    if is_other() || !nix::unistd::geteuid().is_root() {
        return;
    }
    let config = format!("global\n  nbthread 1\n  uid 65534\n  cluster-secret same{CONFIG}");
    let [old, new] = ["resets-old", "resets-new"].map(|name| start_with(name, &config, NOWHERE));
    run(async {
        let datagram = datagram_of_client(new.port).await;
        let is_reset = || {
            let socket = socket_to(old.port, Duration::from_millis(200));
            socket.send(&datagram).and_then(|_| socket.recv(&mut [0; 2000])).is_ok()
        };
        assert!((0..100).any(|_| is_reset()), "who listens tells of connections that are gone");
        // A request keeps the process.
        let connection = connect(&endpoint(), old.port).await;
        let (mut sending, _hearing) = connection.open_bi().await.expect("a stream");
        sending.write_all(&fields(&POST)).await.expect("it reads");
        connection.accept_uni().await.expect("a control stream");
        old.stop_softly();
        let has_stopped = (0..1000).any(|_| {
            thread::sleep(Duration::from_millis(10));
            TcpStream::connect((Ipv4Addr::LOCALHOST, old.port)).is_err()
        });
        assert!(has_stopped && !is_reset());
    });
}
