//! Lists and resets TCP connections on the real kernel, in a network namespace.

use std::collections::HashSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use standfast_netlink::tcp;

use crate::namespace::{inside, run};

const VIRTUAL: [&str; 2] = ["198.51.100.100", "2001:db8::100"];

/// Adds the virtual addresses. Clients connect to them from the loopback addresses.
fn add_addresses() -> HashSet<IpAddr> {
    run("ip addr add 198.51.100.100/32 dev lo");
    run("ip route replace local 198.51.100.100 dev lo src 127.0.0.1 table local");
    run("ip addr add 2001:db8::100/128 dev lo nodad preferred_lft 0");
    run("ip route add local 2001:db8::100 dev lo src ::1 table local");
    run("ip -6 route del local 2001:db8::100 dev lo proto kernel table local");
    VIRTUAL.iter().map(|it| it.parse().expect("an address")).collect()
}

/// The client's and the server's end of a new connection.
fn connect(listener: &TcpListener, ip: &str) -> (TcpStream, TcpStream) {
    let port = listener.local_addr().expect("its address").port();
    let client = TcpStream::connect((ip, port)).expect("a connection");
    client.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    (client, listener.accept().expect("a client").0)
}

fn far() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[test]
fn only_connections_on_the_addresses_are_listed_and_reset() {
    inside(|| {
        let addresses = add_addresses();
        let ipv4 = TcpListener::bind("198.51.100.100:80").unwrap();
        let both = TcpListener::bind("[::]:443").unwrap();
        let mut affected =
            [connect(&ipv4, VIRTUAL[0]), connect(&both, VIRTUAL[0]), connect(&both, VIRTUAL[1])];
        let (mut other, mut other_server) = connect(&both, "127.0.0.1");

        let listed = tcp::connections(&addresses).unwrap();
        let listed: HashSet<_> = listed.iter().map(|it| (it.local, it.peer)).collect();
        let ends = |it: &TcpStream| (it.peer_addr().unwrap(), it.local_addr().unwrap());
        let expected: HashSet<(SocketAddr, _)> = affected.iter().map(|it| ends(&it.0)).collect();
        assert_eq!(listed, expected);

        assert_eq!(tcp::reset(&addresses, far(), |_| false), Ok(0));
        assert_eq!(tcp::reset(&addresses, far(), |_| true), Ok(3));
        for (client, server) in &mut affected {
            assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
            assert_eq!(server.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
        }
        assert_eq!(tcp::connections(&addresses), Ok(Vec::new()));
        other_server.write_all(b"x").unwrap();
        assert_eq!(other.read(&mut [0]).unwrap(), 1);
        // The listeners are still there.
        connect(&ipv4, VIRTUAL[0]);
        connect(&both, VIRTUAL[1]);
    });
}

#[test]
fn a_reset_stops_at_its_deadline_after_some_progress() {
    inside(|| {
        let addresses = add_addresses();
        let listener = TcpListener::bind("198.51.100.100:80").unwrap();
        let _open: Vec<_> = (0..300).map(|_| connect(&listener, VIRTUAL[0])).collect();
        let first = tcp::reset(&addresses, Instant::now(), |_| true).unwrap();
        assert!((1..300).contains(&first), "{first}");
        assert_eq!(tcp::reset(&addresses, far(), |_| true), Ok(300 - first));
    });
}
