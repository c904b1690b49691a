//! Forwarding between nodes on the real kernel. The test's own namespace is the switch and the client.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use netlink::nftables::{ArpGuard, Flow, Forwarder, ForwardingRules, Hop, TCP, UDP};
use netlink::{Kernel as _, Netlink};
use standfast_netlink as netlink;

use crate::namespace::{inside, run, veth};
use crate::peer::Peer;

const VIPS: [&str; 2] = ["198.51.100.100", "2001:db8::100"];
const TIMEOUT: Duration = Duration::from_secs(20);

/// Two nodes that both accept the virtual IPs, on which each has a listener.
struct Lan {
    nodes: [Peer; 2],
    listeners: [TcpListener; 2],
}

impl Lan {
    fn new() -> Self {
        run("ip link add br0 up type bridge mcast_snooping 0");
        run("ip address add 198.51.100.9/24 dev br0");
        run("ip address add 2001:db8::9/64 dev br0 nodad");
        let nodes = [0, 1].map(|number| {
            let node = Peer::new();
            veth(&format!("port{number}"), "eth0");
            run(&format!("ip link set port{number} master br0"));
            node.takes("eth0");
            node.run(move || {
                run(&format!("ip link set eth0 address {} up", mac(number)));
                run(&format!("ip address add 198.51.100.1{number}/24 dev eth0"));
                run(&format!("ip address add 2001:db8::1{number}/64 dev eth0 nodad"));
                for vip in VIPS {
                    run(&format!("ip route add local {vip} dev lo"));
                }
            });
            node
        });
        let listen = |node: &Peer| node.run(|| TcpListener::bind("[::]:80").unwrap());
        Self { listeners: nodes.each_ref().map(listen), nodes }
    }

    /// Makes the client send to this node.
    fn announce(number: usize) {
        for vip in VIPS {
            run(&format!("ip neighbour replace {vip} lladdr {} dev br0", mac(number)));
        }
    }

    /// Opens a connection, which must reach this node.
    fn connect(&self, vip: &str, number: usize) -> Connection {
        let client = TcpStream::connect_timeout(&service(vip), TIMEOUT).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let listener = &self.listeners[number];
        let timeout = nix::sys::time::TimeVal::new(20, 0);
        nix::sys::socket::setsockopt(listener, nix::sys::socket::sockopt::ReceiveTimeout, &timeout)
            .unwrap();
        Connection { client, server: listener.accept().unwrap().0 }
    }

    /// A child process that another test is starting keeps a dropped table for a moment.
    fn wait_for_no_table(&self, number: usize) {
        let is_gone = || (0..1000).any(|_| run("nft list tables").is_empty());
        assert!(self.nodes[number].run(is_gone), "a table outlives its owner");
    }

    /// Makes a node forward to the other one.
    fn forwarder(&self, number: usize, rules: ForwardingRules) -> Forwarder {
        self.wait_for_no_table(number);
        self.nodes[number].run(move || {
            let ifindex = Netlink::open().unwrap().link("eth0").unwrap().unwrap().index;
            let [source, destination] =
                [number, 1 - number].map(|it| [2, 0, 0, 0, 0, 1 + it as u8]);
            let mut table = Forwarder::create("forward".to_owned(), 0).unwrap();
            table.update(rules).unwrap();
            table.attach("eth0", Hop { ifindex, source, destination }).unwrap();
            table
        })
    }
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn flow(&self) -> Flow {
        let (local, peer) = (self.client.peer_addr().unwrap(), self.client.local_addr().unwrap());
        Flow { protocol: TCP, local, peer }
    }

    #[track_caller]
    fn assert_works(&mut self) {
        self.client.write_all(b"?").unwrap();
        self.server.read_exact(&mut [0]).unwrap();
        self.server.write_all(b"!").unwrap();
        self.client.read_exact(&mut [0]).unwrap();
    }

    #[track_caller]
    fn assert_is_reset(mut self) {
        // A delayed acknowledgement may have caused the reset already.
        let result =
            self.client.write_all(b"?").and_then(|()| uninterrupted(|| self.client.read(&mut [0])));
        assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

/// The end of a child process interrupts a read that has a timeout.
fn uninterrupted<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let is_final = |result: &io::Result<T>| {
        !result.as_ref().is_err_and(|it| it.kind() == ErrorKind::Interrupted)
    };
    (0..100).map(|_| read()).find(is_final).expect("an uninterrupted read")
}

fn mac(number: usize) -> String {
    format!("02:00:00:00:00:0{}", number + 1)
}

fn service(vip: &str) -> SocketAddr {
    SocketAddr::new(vip.parse().unwrap(), 80)
}

#[test]
fn old_connections_are_forwarded_and_new_ones_are_not() {
    inside(|| {
        let lan = Lan::new();
        for vip in VIPS {
            Lan::announce(1);
            let mut own = lan.connect(vip, 1);
            Lan::announce(0);
            let (mut old, mut unlisted) = (lan.connect(vip, 0), lan.connect(vip, 0));
            let (switching, ours) = ([service(vip)].into(), [own.flow()].into());
            let mut table =
                lan.forwarder(1, ForwardingRules { switching, ours, ..Default::default() });
            Lan::announce(1);
            let mut new = lan.connect(vip, 1);
            [&mut own, &mut old, &mut unlisted, &mut new]
                .into_iter()
                .for_each(Connection::assert_works);

            table
                .update(ForwardingRules { theirs: [old.flow()].into(), ..Default::default() })
                .unwrap();
            [&mut own, &mut old, &mut new].into_iter().for_each(Connection::assert_works);
            unlisted.assert_is_reset();
            assert!(lan.nodes[1].run(|| run("nft list ruleset")).contains("fwd to"));

            drop(table);
            lan.wait_for_no_table(1);
            old.assert_is_reset();
            new.assert_works();
        }
    });
}

#[test]
fn a_packet_is_forwarded_only_once() {
    inside(|| {
        let lan = Lan::new();
        for vip in VIPS {
            Lan::announce(0);
            let mut old = lan.connect(vip, 0);
            let rules = ForwardingRules { theirs: [old.flow()].into(), ..Default::default() };
            let _tables = [0, 1].map(|number| lan.forwarder(number, rules.clone()));
            Lan::announce(1);
            old.assert_works();
        }
    });
}

#[test]
fn both_nodes_get_icmp_errors() {
    inside(|| {
        let lan = Lan::new();
        let addresses = VIPS.map(|it| service(it).ip()).into();
        let _table = lan.forwarder(1, ForwardingRules { addresses, ..Default::default() });
        Lan::announce(1);
        for (vip, client) in VIPS.into_iter().zip(["198.51.100.9", "2001:db8::9"]) {
            // Nothing listens on the client's port, so it responds with "port unreachable".
            let open = move || {
                let socket = UdpSocket::bind("[::]:80").unwrap();
                socket.set_read_timeout(Some(TIMEOUT)).unwrap();
                run(&format!("ip route replace {client} dev eth0 src {vip}"));
                socket.connect(service(client)).unwrap();
                socket
            };
            let sockets = lan.nodes.each_ref().map(|node| {
                node.run(move || run(&format!("ip address add {vip} dev lo nodad")));
                node.run(open)
            });
            sockets[0].send(b"?").unwrap();
            for socket in sockets {
                assert_eq!(
                    uninterrupted(|| socket.recv(&mut [0])).unwrap_err().kind(),
                    ErrorKind::ConnectionRefused
                );
            }
        }
    });
}

#[test]
fn listed_datagrams_are_forwarded() {
    inside(|| {
        let lan = Lan::new();
        Lan::announce(1);
        let servers =
            lan.nodes.each_ref().map(|node| node.run(|| UdpSocket::bind("[::]:80").unwrap()));
        for (vip, client) in VIPS.into_iter().zip(["198.51.100.9:0", "[2001:db8::9]:0"]) {
            let clients = [0, 1].map(|_| UdpSocket::bind(client).unwrap());
            let flow =
                Flow { protocol: UDP, local: service(vip), peer: clients[0].local_addr().unwrap() };
            let _table =
                lan.forwarder(1, ForwardingRules { theirs: [flow].into(), ..Default::default() });
            for (client, server) in clients.iter().zip(&servers) {
                client.send_to(b"?", service(vip)).unwrap();
                server.set_read_timeout(Some(TIMEOUT)).unwrap();
                let (_, from) = uninterrupted(|| server.recv_from(&mut [0])).unwrap();
                assert_eq!(from.port(), client.local_addr().unwrap().port());
            }
        }
    });
}

#[test]
fn a_hidden_address_is_in_no_arp_packet() {
    inside(|| {
        let lan = Lan::new();
        let (vip, own) = (Ipv4Addr::new(198, 51, 100, 100), Ipv4Addr::new(198, 51, 100, 10));
        let mut guard = lan.nodes[0].run(|| ArpGuard::create("guard".to_owned()).unwrap());
        guard.hide([(vip, own)].into()).unwrap();
        // Without a lock time, the last ARP packet wins.
        std::fs::write("/proc/sys/net/ipv4/neigh/br0/locktime", "0").unwrap();
        let neighbour = || run(&format!("ip neighbour show {vip}"));
        lan.connect(VIPS[0], 1).assert_works();
        let client = UdpSocket::bind("198.51.100.9:80").unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        lan.nodes[0].run(move || {
            run("ip neighbour flush all");
            UdpSocket::bind((vip, 0)).unwrap().send_to(b"?", "198.51.100.9:80").unwrap();
        });
        assert_eq!(uninterrupted(|| client.recv_from(&mut [0])).unwrap().1.ip(), IpAddr::from(vip));
        assert!(neighbour().contains(&mac(1)), "{}", neighbour());

        guard.hide([].into()).unwrap();
        lan.nodes[1].run(move || run(&format!("ip route del local {vip} dev lo")));
        run("ip neighbour flush all");
        lan.connect(VIPS[0], 0).assert_works();
    });
}

#[test]
fn gratuitous_arp_for_an_offered_address_gets_no_reply() {
    inside(|| {
        let lan = Lan::new();
        let (offered, other) = (Ipv4Addr::new(198, 51, 100, 101), Ipv4Addr::new(198, 51, 100, 102));
        let _guard = lan.nodes[0].run(move || {
            // As on a VMAC.
            std::fs::write("/proc/sys/net/ipv4/conf/all/accept_local", "1").unwrap();
            for ip in [offered, other] {
                run(&format!("ip address add {ip}/24 dev eth0"));
            }
            let mut guard = ArpGuard::create("guard".to_owned()).unwrap();
            guard.offer([offered].into()).unwrap();
            guard
        });
        run("nft add table arp seen");
        run("nft add set arp seen replies { type ipv4_addr ; flags dynamic ; }");
        run("nft add chain arp seen input { type filter hook input priority 0 ; }");
        run("nft add rule arp seen input arp operation reply add @replies { arp saddr ip }");
        for ip in [offered, other] {
            run(&format!("ip address add {ip}/24 dev br0"));
        }
        // The kernel announces the addresses in that order when the MAC address changes.
        std::fs::write("/proc/sys/net/ipv4/conf/br0/arp_notify", "1").unwrap();
        run("ip link set br0 address 02:00:00:00:00:99");
        let has_reply =
            |ip: Ipv4Addr| run("nft list set arp seen replies").contains(&ip.to_string());
        assert!((0..1000).any(|_| has_reply(other)));
        assert!(!has_reply(offered));
    });
}
