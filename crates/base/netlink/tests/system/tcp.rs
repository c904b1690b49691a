//! Lists and resets TCP connections on the real kernel, in a network namespace.

use std::collections::HashSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use standfast_netlink::tcp::{self, Selection};

use crate::namespace::{inside, run, veth};

const VIRTUAL: [&str; 2] = ["198.51.100.100", "2001:db8::100"];

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Adds the virtual addresses. Clients connect to them from the loopback addresses.
fn add_addresses() -> Selection {
    run("ip addr add 198.51.100.100/32 dev lo");
    run("ip route replace local 198.51.100.100 dev lo src 127.0.0.1 table local");
    // Only a route: the kernel would add the route of an IPv6 address later, and with another source.
    run("ip route add local 2001:db8::100 dev lo src ::1 table local");
    Selection::on(VIRTUAL.map(ip))
}

/// The client's and the server's end of a new connection.
fn connect(listener: &TcpListener, ip: &str) -> (TcpStream, TcpStream) {
    let port = listener.local_addr().expect("its address").port();
    let client = TcpStream::connect((ip, port)).expect("a connection");
    client.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    (client, listener.accept().expect("a client").0)
}

/// The local ends of the selected connections.
fn listed(selection: &Selection) -> HashSet<SocketAddr> {
    tcp::connections(selection).expect("a list").iter().map(|it| it.local).collect()
}

fn local_end(stream: &TcpStream) -> SocketAddr {
    let end = stream.local_addr().expect("its address");
    SocketAddr::new(end.ip().to_canonical(), end.port())
}

/// A socket with `IP_TRANSPARENT`, which also applies to IPv6.
fn transparent(address: &str) -> Socket {
    let address: SocketAddr = address.parse().expect("an address");
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).expect("a socket");
    socket.set_ip_transparent_v4(true).expect("the capability");
    socket.bind(&address.into()).expect("any address");
    socket
}

fn distant_deadline() -> Instant {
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

        assert_eq!(tcp::reset(&addresses, distant_deadline(), |_| false), Ok(0));
        assert_eq!(tcp::reset(&addresses, distant_deadline(), |_| true), Ok(3));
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
        assert_eq!(tcp::reset(&addresses, distant_deadline(), |_| true), Ok(300 - first));
    });
}

#[test]
fn peers_select_by_address_and_port_with_and_without_a_kernel_filter() {
    inside(|| {
        add_addresses();
        let [wanted, other] = ["[::]:80", "[::]:81"].map(|it| TcpListener::bind(it).unwrap());
        let selected = VIRTUAL.map(|it| connect(&wanted, it));
        let _others = VIRTUAL.map(|it| connect(&other, it));
        let expected: HashSet<_> = selected.iter().map(|it| local_end(&it.0)).collect();

        let mut selection = Selection::default();
        assert_eq!(listed(&selection), HashSet::new());
        selection.peers.extend(VIRTUAL.map(|it| SocketAddr::new(ip(it), 80)));
        for unused in 0..40 {
            assert_eq!(listed(&selection), expected, "{selection:?}");
            selection.local.insert(ip(&format!("203.0.113.{unused}")));
        }
        assert_eq!(tcp::reset(&selection, distant_deadline(), |_| true), Ok(2));
    });
}

#[test]
fn transparent_sockets_are_selected_only_with_a_foreign_address() {
    inside(|| {
        let own = add_addresses().local;
        veth("near", "far");
        run("ip route add 198.51.100.0/24 dev near");
        run("ip route add 2001:db8::/64 dev near");
        let listener = transparent("[::]:80");
        listener.listen(8).unwrap();
        let listener = listener.into();
        let _accepted = [VIRTUAL[0], VIRTUAL[1], "127.0.0.2"].map(|it| connect(&listener, it));
        // No server responds, so these stay in SYN_SENT.
        let ends = [
            ("203.0.113.9:5000", "198.51.100.21:80"),
            ("[2001:db8:1::9]:5000", "[2001:db8::21]:80"),
        ];
        let _foreign = ends.map(|(client, server)| {
            let server: SocketAddr = server.parse().unwrap();
            run(&format!("ip neigh add {} lladdr 02:00:00:00:00:21 dev near", server.ip()));
            let socket = transparent(client);
            socket.set_nonblocking(true).unwrap();
            socket.connect(&server.into()).unwrap_err();
            socket
        });

        let foreign = Selection { transparent_except: Some(own.clone()), ..Selection::default() };
        assert_eq!(listed(&foreign), ends.map(|it| it.0.parse().unwrap()).into());
        let all = tcp::connections(&Selection { local: own, ..foreign.clone() }).unwrap();
        assert_eq!(all.len(), 4);
        assert_eq!(tcp::reset(&foreign, distant_deadline(), |_| true), Ok(2));

        // The clients' sockets are not transparent, whatever their address.
        run("ip route replace local 198.51.100.100 dev lo src 198.51.100.100 table local");
        let plain = TcpListener::bind("198.51.100.100:81").unwrap();
        let _plain = connect(&plain, VIRTUAL[0]);
        let any = Selection { transparent_except: Some(HashSet::new()), ..Selection::default() };
        assert_eq!(listed(&any), VIRTUAL.map(|it| SocketAddr::new(ip(it), 80)).into());
    });
}

#[test]
fn listeners_of_both_families_are_listed_and_survive_the_test_for_resets() {
    inside(|| {
        let addresses = ["0.0.0.0:80", "[::1]:443"].map(|it| it.parse::<SocketAddr>().unwrap());
        let _listeners = addresses.map(|it| TcpListener::bind(it).unwrap());
        assert_eq!(tcp::can_reset(), Ok(true));
        assert_eq!(HashSet::from_iter(tcp::listeners().unwrap()), HashSet::from(addresses));
    });
}
