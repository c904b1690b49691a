//! Schedulers and forwarding methods, tested with real client connections.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use lab::farm::{VIP, VIP6};
use socket2::{Domain, Socket, Type};

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::{Harness, LIMIT};
use crate::balancing::server::{Behavior, Tcp, Udp};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("schedulers", schedulers),
        Scenario::new("nat_and_persistence", nat),
        Scenario::new("group_without_a_port", portless),
        Scenario::new("direct_routing_and_tunnels", direct),
    ]
}

/// Connects to `to`, optionally from `from`. Returns the open connection and the name of the server.
#[track_caller]
pub(crate) fn connect(harness: &Harness, to: &str, from: Option<&str>) -> (TcpStream, String) {
    let to: SocketAddr = to.parse().expect("an address");
    let from: Option<IpAddr> = from.map(|text| text.parse().expect("an address"));
    let attempt = harness.farm().client().run(move || {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
        if let Some(from) = from {
            socket.bind(&SocketAddr::new(from, 0).into())?;
        }
        socket.connect_timeout(&to.into(), LIMIT)?;
        let mut stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(LIMIT))?;
        let mut name = [0_u8; 2];
        stream.read_exact(&mut name)?;
        Ok::<_, std::io::Error>((stream, String::from_utf8_lossy(&name).into_owned()))
    });
    attempt.unwrap_or_else(|error| panic!("no response from {to}: {error}"))
}

/// Connects, closes, and returns the name of the server.
#[track_caller]
pub(crate) fn query_server(harness: &Harness, to: &str, from: Option<&str>) -> String {
    connect(harness, to, from).1
}

/// Sends a datagram and returns the name of the server that replied.
#[track_caller]
pub(crate) fn query_udp_server(harness: &Harness, to: &str) -> String {
    let to: SocketAddr = to.parse().expect("an address");
    let attempt = harness.farm().client().run(move || {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any)?;
        socket.set_read_timeout(Some(LIMIT))?;
        socket.send_to(b"who", to)?;
        let mut name = [0_u8; 16];
        let length = socket.recv(&mut name)?;
        Ok::<_, std::io::Error>(String::from_utf8_lossy(&name[..length]).into_owned())
    });
    attempt.unwrap_or_else(|error| panic!("no response from {to}: {error}"))
}

/// Counts the occurrences of each name.
pub(crate) fn tally(names: &[String]) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for name in names {
        *counts.entry(name).or_default() += 1;
    }
    counts.iter().map(|(name, count)| format!("{name} x{count}")).collect::<Vec<_>>().join(" ")
}

/// Servers that greet with their names, on each machine at `port` of every address.
pub(crate) fn greeters(harness: &Harness, count: usize, port: u16) -> Vec<Tcp> {
    const NAMES: [&str; 4] = ["r1", "r2", "r3", "r4"];
    (1..=count)
        .map(|number| {
            let behavior = Behavior::Greet(NAMES[number - 1]);
            Tcp::serve(harness.farm().real(number), &format!("[::]:{port}"), behavior)
        })
        .collect()
}

/// `count` real servers with weights, the first the heaviest.
fn reals(count: usize, port: u16) -> String {
    (1..=count)
        .map(|number| {
            let weight = format!("weight {}", count + 1 - number);
            real(&format!("203.0.113.{} {port}", 10 + number), &weight)
        })
        .collect()
}

/// All but twos, which is random and not in every kernel.
const SCHEDULERS: [&str; 13] =
    ["rr", "wrr", "lc", "wlc", "lblc", "lblcr", "sh", "mh", "dh", "fo", "ovf", "sed", "nq"];

fn schedulers(harness: &mut Harness) {
    harness.build(3);
    let _servers = greeters(harness, 3, 80);
    for host in 200..206 {
        let line = format!("ip addr add 198.51.100.{host}/32 dev front");
        harness.farm().client().command(&line).expect("ip");
    }
    let mut text = String::new();
    for (index, scheduler) in SCHEDULERS.iter().enumerate() {
        let settings = format!("lb_algo {scheduler}\n  lb_kind NAT\n  protocol TCP");
        text += &server(&format!("{VIP} {}", 8001 + index), &settings, &reals(3, 80));
    }
    harness.start(&text);
    harness.table_until("all destinations", |lines| {
        lines.iter().filter(|line| line.starts_with("-a")).count() == 3 * SCHEDULERS.len()
    });
    for (index, scheduler) in SCHEDULERS.iter().enumerate() {
        let to = format!("{VIP}:{}", 8001 + index);
        let names: Vec<String> = match *scheduler {
            "sh" | "mh" => (0..12)
                .map(|round| {
                    query_server(harness, &to, Some(&format!("198.51.100.{}", 200 + round % 6)))
                })
                .collect(),
            // These schedulers decide by the number of open connections.
            "lc" | "wlc" | "sed" | "nq" | "ovf" => {
                // ovf skips a server that is at its limit, so stay below the sum of the limits.
                let count = if *scheduler == "ovf" { 6 } else { 12 };
                let open: Vec<_> = (0..count).map(|_| connect(harness, &to, None)).collect();
                open.into_iter().map(|(_, name)| name).collect()
            }
            _ => (0..12).map(|_| query_server(harness, &to, None)).collect(),
        };
        let tally = tally(&names);
        match *scheduler {
            "rr" => assert_eq!(tally, "r1 x4 r2 x4 r3 x4", "rr: each as often as the others"),
            "wrr" => assert_eq!(tally, "r1 x6 r2 x4 r3 x2", "wrr: by weight"),
            "wlc" | "sed" => assert_eq!(tally, "r1 x6 r2 x4 r3 x2", "{scheduler}: by weight"),
            "fo" => assert_eq!(tally, "r1 x12", "fo: the heaviest"),
            "dh" => assert!(!tally.contains(' ') || tally.matches('x').count() == 1, "dh: one"),
            "sh" | "mh" => assert_eq!(names[..6], names[6..], "{scheduler}: as last time"),
            _ => {}
        }
        // The locality-based schedulers depend on how many connections are still closing.
        if !scheduler.starts_with("lblc") {
            harness.note(format!("{scheduler}: {tally}"));
        }
    }
    harness.stop();
}

pub(crate) fn name_reply(number: usize) -> crate::balancing::server::Reply {
    match number {
        1 => |_| Some(b"r1".to_vec()),
        _ => |_| Some(b"r2".to_vec()),
    }
}

/// Every port of the address is served.
fn portless(harness: &mut Harness) {
    harness.build(1);
    let _servers = greeters(harness, 1, 80);
    harness.run("ip addr add 198.51.100.151/32 dev front");
    let settings = "lb_algo rr\n  lb_kind NAT\n  protocol TCP";
    let text = "virtual_server_group G {\n  198.51.100.151\n}\n".to_owned()
        + &server("group G", settings, &real("203.0.113.11 80", ""));
    harness.start(&text);
    harness.wait_for_entry("203.0.113.11");
    assert_eq!(query_server(harness, "198.51.100.151:80", None), "r1");
    harness.note_settled("table", Harness::table);
    harness.stop();
}

fn nat(harness: &mut Harness) {
    harness.build(2);
    let _servers = greeters(harness, 2, 80);
    let _datagrams: Vec<Udp> = (1..=2)
        .map(|number| Udp::serve(harness.farm().real(number), "[::]:53", name_reply(number)))
        .collect();
    let variants = [("mark", "198.51.100.150"), ("group", "198.51.100.151")];
    for (_, address) in variants {
        harness.run(&format!("ip addr add {address}/32 dev front"));
    }
    // The packets of the marked service.
    let rules = "table ip marks {\n chain pre {\n  type filter hook prerouting priority -150;\n  \
                 ip daddr 198.51.100.150 meta mark set 3\n }\n}\n";
    harness.farm().director().run_with_input(&["nft", "-f", "-"], rules).expect("nft");
    let six = real("2001:db8:1::11 80", "") + &real("2001:db8:1::12 80", "");
    let rr = "lb_algo rr\n  lb_kind NAT\n  protocol TCP";
    let text = server(&format!("{VIP} 80"), rr, &reals(2, 80))
        + &server(&format!("{VIP6} 80"), rr, &six)
        + &server(&format!("{VIP} 81"), &format!("{rr}\n  persistence_timeout 60"), &reals(2, 80))
        + &server(&format!("{VIP} 53"), "lb_algo rr\n  lb_kind NAT\n  protocol UDP", &reals(2, 53))
        + &server("fwmark 3", "lb_algo rr\n  lb_kind NAT", &reals(2, 80))
        + "virtual_server_group G {\n  198.51.100.151 80\n  198.51.100.151 82\n}\n"
        + &server("group G", rr, &reals(2, 80));
    harness.start(&text);
    harness.table_until("all destinations", |lines| {
        lines.iter().filter(|line| line.starts_with("-a")).count() == 14
    });
    for to in [
        format!("{VIP}:80"),
        format!("[{VIP6}]:80"),
        "198.51.100.150:80".to_owned(),
        "198.51.100.151:80".to_owned(),
        "198.51.100.151:82".to_owned(),
    ] {
        let names: Vec<String> = (0..4).map(|_| query_server(harness, &to, None)).collect();
        assert_eq!(tally(&names), "r1 x2 r2 x2", "{to}");
    }
    let persistent: Vec<String> =
        (0..4).map(|_| query_server(harness, &format!("{VIP}:81"), None)).collect();
    assert!(persistent.iter().all(|name| *name == persistent[0]), "{persistent:?}");
    let datagrams: Vec<String> =
        (0..4).map(|_| query_udp_server(harness, &format!("{VIP}:53"))).collect();
    assert_eq!(tally(&datagrams), "r1 x2 r2 x2", "UDP");
    harness.stop();
}

fn direct(harness: &mut Harness) {
    harness.build(2);
    let farm = harness.farm();
    farm.director().command("modprobe -a ipip ip_gre fou").expect("the tunnels' modules");
    for number in 1..=2 {
        farm.enable_direct_routing(number, "lo").expect("direct routing");
        let batch = "link set tunl0 up\nlink set gre0 up\nfou add port 6080 gue\n";
        farm.real(number).run_with_input(&["ip", "-batch", "-"], batch).expect("the tunnels' ends");
    }
    let variants = [
        ("DR", 8001),
        ("TUN type ipip", 8002),
        ("TUN type gue port 6080", 8003),
        ("TUN type gre", 8004),
    ];
    let servers: Vec<Tcp> =
        variants.iter().flat_map(|(_, port)| greeters(harness, 2, *port)).collect();
    let _datagrams: Vec<Udp> = (1..=2)
        .map(|number| {
            Udp::serve(harness.farm().real(number), &format!("{VIP}:53"), name_reply(number))
        })
        .collect();
    let mut text = String::new();
    for (method, port) in variants {
        let settings = format!("lb_algo rr\n  lvs_method {method}\n  protocol TCP");
        text += &server(&format!("{VIP} {port}"), &settings, &reals(2, port));
    }
    let once = "lb_algo rr\n  lb_kind DR\n  protocol UDP\n  ops";
    text += &server(&format!("{VIP} 53"), once, &reals(2, 53));
    harness.start(&text);
    harness.table_until("all destinations", |lines| {
        lines.iter().filter(|line| line.starts_with("-a")).count() == 10
    });
    for (method, port) in variants {
        let names: Vec<String> =
            (0..4).map(|_| query_server(harness, &format!("{VIP}:{port}"), None)).collect();
        assert_eq!(tally(&names), "r1 x2 r2 x2", "{method}");
    }
    let datagrams: Vec<String> =
        (0..4).map(|_| query_udp_server(harness, &format!("{VIP}:53"))).collect();
    assert_eq!(tally(&datagrams), "r1 x2 r2 x2", "one packet at a time");
    assert!(servers.iter().all(|server| server.count() == 2), "each server got two connections");
    harness.stop();
}

/// Sends `text` and reads it back.
pub(crate) fn echo_round_trip(stream: &mut TcpStream, text: &[u8]) -> std::io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    stream.write_all(text)?;
    let mut back = vec![0_u8; text.len()];
    stream.read_exact(&mut back)
}
