//! Forwarding between nodes on the real kernel. The test's own namespace is the switch, the client and the server.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use netlink::nftables::{ArpGuard, Flow, Forwarder, ForwardingRules, Hop, TCP, UDP};
use netlink::{Kernel as _, Netlink};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt,
};
use standfast_netlink as netlink;

use crate::namespace::{inside, run, veth};
use crate::peer::Peer;

pub(crate) const VIPS: [&str; 2] = ["198.51.100.100", "2001:db8::100"];
/// The addresses of the test's own namespace.
pub(crate) const HOSTS: [&str; 2] = ["198.51.100.9", "2001:db8::9"];
const VMAC: [u8; 6] = [2, 0, 0, 0, 0, 3];
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Two nodes that both accept the virtual IPs, on which each has a listener.
pub(crate) struct Lan {
    pub(crate) nodes: [Peer; 2],
    listeners: [TcpListener; 2],
}

impl Lan {
    pub(crate) fn new() -> Self {
        run("ip link add br0 up type bridge mcast_snooping 0");
        run("ip address add 198.51.100.9/24 dev br0");
        run("ip address add 2001:db8::9/64 dev br0 nodad");
        let nodes = [0, 1].map(|number| {
            let node = Peer::new();
            veth(&format!("port{number}"), "eth0");
            run(&format!("ip link set port{number} master br0"));
            node.move_interface("eth0");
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

    /// Makes the client send to this node. 2 is the VMAC of [`Self::add_vmac`].
    pub(crate) fn announce(number: usize) {
        for vip in VIPS {
            run(&format!("ip neighbour replace {vip} lladdr {} dev br0", mac(number)));
        }
    }

    /// Gives node 1 a VMAC.
    pub(crate) fn add_vmac(&self) {
        self.nodes[1].run(|| {
            run(&format!("ip link add vrrp.51 link eth0 address {} up type macvlan", mac(2)));
            run("ip address add 198.51.100.51/32 dev vrrp.51");
            for it in ["all", "vrrp.51"] {
                std::fs::write(format!("/proc/sys/net/ipv4/conf/{it}/rp_filter"), "0").unwrap();
            }
        });
    }

    /// Makes a node start to connect from `source`, which becomes one of its addresses.
    fn dial(
        &self,
        number: usize,
        source: &'static str,
        server: SocketAddr,
    ) -> JoinHandle<TcpStream> {
        self.nodes[number].run(move || {
            run(&format!("ip address replace {source} dev lo nodad"));
            run(&format!("ip route replace {} dev eth0 src {source}", server.ip()));
            thread::spawn(move || TcpStream::connect_timeout(&server, TIMEOUT).unwrap())
        })
    }

    /// Opens a connection, which must reach this node.
    fn connect(&self, vip: &str, number: usize) -> Connection {
        let client = TcpStream::connect_timeout(&service(vip), TIMEOUT).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let listener = &self.listeners[number];
        let timeout = nix::sys::time::TimeVal::new(20, 0);
        setsockopt(listener, sockopt::ReceiveTimeout, &timeout).unwrap();
        Connection { client, server: listener.accept().unwrap().0 }
    }

    /// A child process that another test is starting keeps a dropped table for a moment.
    fn wait_for_no_table(&self, number: usize) {
        let is_gone = || (0..1000).any(|_| run("nft list tables").is_empty());
        assert!(self.nodes[number].run(is_gone), "a table outlives its owner");
    }

    /// Makes a node forward to the other one.
    pub(crate) fn forwarder(&self, number: usize, rules: ForwardingRules) -> Forwarder {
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
    /// Completes [`Lan::dial`].
    fn dialled(client: JoinHandle<TcpStream>, server: &TcpListener) -> Self {
        let (client, server) = (client.join().unwrap(), server.accept().unwrap().0);
        for stream in [&client, &server] {
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        }
        Self { client, server }
    }

    /// The flow of a node that is the client.
    fn outgoing_flow(&self) -> Flow {
        let Flow { protocol, local, peer } = self.flow();
        Flow { protocol, local: peer, peer: local }
    }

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
pub(crate) fn uninterrupted<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let is_final = |result: &io::Result<T>| {
        !result.as_ref().is_err_and(|it| it.kind() == ErrorKind::Interrupted)
    };
    (0..100).map(|_| read()).find(is_final).expect("an uninterrupted read")
}

fn mac(number: usize) -> String {
    format!("02:00:00:00:00:0{}", number + 1)
}

pub(crate) fn service(vip: &str) -> SocketAddr {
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
fn frames_for_a_vmac_are_forwarded_by_its_parent_only_if_it_is_listed() {
    inside(|| {
        let lan = Lan::new();
        lan.add_vmac();
        for vip in VIPS {
            Lan::announce(0);
            let mut old = lan.connect(vip, 0);
            let rules = ForwardingRules { theirs: [old.flow()].into(), ..Default::default() };
            let mut table =
                lan.forwarder(1, ForwardingRules { vmacs: [VMAC].into(), ..rules.clone() });
            Lan::announce(2);
            old.assert_works();
            lan.connect(vip, 1).assert_works();
            table.update(rules).unwrap();
            old.assert_is_reset();
        }
    });
}

#[test]
fn both_nodes_get_icmp_errors() {
    inside(|| {
        let lan = Lan::new();
        lan.add_vmac();
        let addresses = VIPS.map(|it| service(it).ip()).into();
        let _table = lan.forwarder(
            1,
            ForwardingRules { addresses, vmacs: [VMAC].into(), ..Default::default() },
        );
        Lan::announce(2);
        for (vip, client) in VIPS.into_iter().zip(HOSTS) {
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

/// The two fragments of a datagram. The second one starts with `decoy`, where a whole datagram has its ports.
fn fragments(from: SocketAddr, to: SocketAddr, id: u8, decoy: [u16; 2]) -> [Vec<u8>; 2] {
    let octets = |it: SocketAddr| match it.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let addresses = [octets(from), octets(to)].concat();
    let mut words = [from.port(), to.port(), 16, 0, decoy[0], decoy[1], 0, id.into()];
    let pseudo_header = addresses.chunks(2).map(|it| u16::from_be_bytes([it[0], it[1]]));
    let sum: u32 = pseudo_header.chain([UDP.into(), 16]).chain(words).map(u32::from).sum();
    words[3] = 0xffff - (sum % 0xffff) as u16;
    let datagram = words.map(u16::to_be_bytes).concat();
    [0, 1].map(|part: u8| {
        let (payload, more) = (&datagram[8 * usize::from(part)..][..8], 1 - part);
        if to.is_ipv4() {
            let header = [0x45, 0, 0, 28, 0, id, more << 5, part, 64, UDP, 0, 0];
            [&header[..], &addresses, payload].concat()
        } else {
            let fragment = [UDP, 0, 0, part << 3 | more, 0, 0, 0, id];
            [&[0x60, 0, 0, 0, 0, 16, 44, 64][..], &addresses, &fragment, payload].concat()
        }
    })
}

#[test]
fn fragments_reach_the_node_of_their_flow() {
    inside(|| {
        const DATAGRAMS: usize = 40;
        let lan = Lan::new();
        Lan::announce(1);
        let servers =
            lan.nodes.each_ref().map(|node| node.run(|| UdpSocket::bind("[::]:80").unwrap()));
        let receive = |number: usize| {
            servers[number].set_read_timeout(Some(TIMEOUT)).unwrap();
            uninterrupted(|| servers[number].recv(&mut [0; 8000])).unwrap()
        };
        let families = [(AddressFamily::Inet, "sockstat"), (AddressFamily::Inet6, "sockstat6")];
        for ((vip, host), (family, statistics)) in VIPS.into_iter().zip(HOSTS).zip(families) {
            let local = service(vip);
            let clients = [0, 1].map(|_| UdpSocket::bind((host, 0)).unwrap());
            let peers = clients.each_ref().map(|it| it.local_addr().unwrap());
            let theirs = [Flow { protocol: UDP, local, peer: peers[0] }].into();
            let addresses = [local.ip()].into();
            let rules = ForwardingRules { theirs, addresses, ..Default::default() };
            let table = lan.forwarder(1, rules.clone());
            for number in [0, 1].repeat(DATAGRAMS) {
                clients[number].send_to(&[0; 5000], local).unwrap();
                assert_eq!(receive(number), 5000);
            }
            // Only a fragment that happens to overtake the first one waits on the wrong node.
            for node in &lan.nodes {
                let text = node.run(move || run(&format!("cat /proc/net/{statistics}")));
                let mut words = text.split_whitespace().skip_while(|it| !it.starts_with("FRAG"));
                assert!(words.nth(2).unwrap().parse::<usize>().unwrap() < DATAGRAMS / 2, "{text}");
            }

            // The kernel may have chosen the IDs that follow.
            drop(table);
            let _table = lan.forwarder(1, rules);
            let raw = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw);
            let raw = UdpSocket::from(raw.unwrap());
            // Two datagrams have the same ID, and in two others the last fragment comes first.
            for (number, id, order) in
                [(0, 1, [0, 1]), (1, 1, [0, 1]), (0, 2, [1, 0]), (1, 3, [1, 0])]
            {
                let fragments = fragments(peers[number], local, id, [peers[1 - number].port(), 80]);
                for part in order {
                    raw.send_to(&fragments[part], (local.ip(), 0)).unwrap();
                }
                assert_eq!(receive(number), 8);
            }
        }
    });
}

/// For each family: the virtual IP, the server, node 1, and a client for which the virtual IP is the server's gateway.
fn server_sides() -> [(&'static str, TcpListener, &'static str, &'static str); 2] {
    [0, 1].map(|at| {
        let (vip, client) = (VIPS[at], ["203.0.113.7", "2001:db8:1::7"][at]);
        run(&format!("ip route add {client} via {vip}"));
        let server = TcpListener::bind((HOSTS[at], 81)).unwrap();
        (vip, server, ["198.51.100.11", "2001:db8::11"][at], client)
    })
}

#[test]
fn only_old_connections_to_servers_are_forwarded() {
    inside(|| {
        let lan = Lan::new();
        for (vip, server, own_address, client) in server_sides() {
            let address = server.local_addr().unwrap();
            let open =
                |number, source| Connection::dialled(lan.dial(number, source, address), &server);
            // The nodes must not choose the same port.
            for (node, ports) in lan.nodes.iter().zip(["40000 40999", "41000 41999"]) {
                node.run(move || {
                    std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", ports).unwrap();
                });
            }
            Lan::announce(1);
            let (own, check) = (open(1, vip), open(1, own_address));
            Lan::announce(0);
            let old = [vip, client].map(|source| open(0, source));
            let theirs = old.each_ref().map(Connection::outgoing_flow).into();
            let rules = ForwardingRules {
                servers: [address].into(),
                ours: [own.outgoing_flow()].into(),
                addresses: [service(vip).ip()].into(),
                ..Default::default()
            };
            let mut table = lan.forwarder(1, rules);
            Lan::announce(1);
            let mut all = vec![open(1, own_address), open(1, vip), own, check];
            all.extend(old);
            all.iter_mut().for_each(Connection::assert_works);

            table.update(ForwardingRules { theirs, ..Default::default() }).unwrap();
            all.iter_mut().for_each(Connection::assert_works);
        }
    });
}

#[test]
fn a_connection_that_the_old_master_opens_succeeds_once_it_is_listed() {
    inside(|| {
        let lan = Lan::new();
        Lan::announce(1);
        for (vip, server, _, client) in server_sides() {
            for source in [vip, client] {
                let peer = server.local_addr().unwrap();
                let rules = ForwardingRules { servers: [peer].into(), ..Default::default() };
                let mut table = lan.forwarder(1, rules.clone());
                let dialling = lan.dial(0, source, peer);
                // The first SYN-ACK arrives before the flow is listed.
                let key = format!("{} . 81 . {source} . ", peer.ip());
                let port = (0..1000).find_map(|_| {
                    let text = lan.nodes[1].run(|| run("nft list ruleset"));
                    text.split_once(&key)?.1.split(' ').next()?.parse().ok()
                });
                let local = SocketAddr::new(source.parse().unwrap(), port.expect("a SYN-ACK"));
                let theirs = [Flow { protocol: TCP, local, peer }].into();
                table.update(ForwardingRules { theirs, ..rules }).unwrap();
                Connection::dialled(dialling, &server).assert_works();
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
