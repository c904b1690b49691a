//! `nftables_ipvs`: a group with many addresses is one IPVS service, and nftables marks the packets
//! to them.

use std::net::TcpStream;

use lab::Namespace;
use lab::farm::{VIP, VIP6};

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::Harness;
use crate::balancing::server::{Behavior, Tcp, Udp};
use crate::balancing::traffic::{
    echo_round_trip, greeters, name_reply, query_server, query_udp_server, tally,
};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("serve_groups", served),
        Scenario::new("survive_failures", failures).standfast_only(),
        Scenario::new("checks_keep_their_marks", checks_by_mark),
        Scenario::new("are_renumbered_at_start", renumbered).standfast_only(),
        Scenario::new("service_with_a_port_takes_precedence", port_takes_precedence),
    ]
}

const GLOBAL: &str = "global_defs {\n  nftables_ipvs\n  nftables_counters\n}\n";

/// A `virtual_server_group` and its virtual server.
fn group(name: &str, protocol: &str, members: &str, reals: &[&str]) -> String {
    let settings = format!("lb_algo rr\n  lb_kind NAT\n  protocol {protocol}");
    let reals: String = reals.iter().map(|address| real(address, "")).collect();
    format!("virtual_server_group {name} {{\n  {members}\n}}\n")
        + &server(&format!("group {name}"), &settings, &reals)
}

fn served(harness: &mut Harness) {
    harness.build(2);
    let _servers = greeters(harness, 2, 80);
    let _datagrams: Vec<Udp> = (1..=2)
        .map(|number| Udp::serve(harness.farm().real(number), "[::]:53", name_reply(number)))
        .collect();
    for host in 151..=155 {
        harness.run(&format!("ip addr add 198.51.100.{host}/32 dev front"));
    }
    let web = ["203.0.113.11 80", "203.0.113.12 80"];
    let text = |more: &str| {
        let members = format!("198.51.100.151-153 80\n  198.51.100.151 82{more}");
        GLOBAL.to_owned()
            + &group("W", "TCP", &members, &web)
            + &group("D", "UDP", "198.51.100.151-152 53", &["203.0.113.11 53", "203.0.113.12 53"])
            + &group("S", "TCP", &format!("{VIP6} 80"), &["2001:db8:1::11 80", "2001:db8:1::12 80"])
            + &server(
                &format!("{VIP} 80"),
                "lb_algo rr\n  lb_kind NAT\n  protocol TCP",
                &real(web[0], ""),
            )
    };
    harness.start(&text(""));
    let complete = |lines: &[String]| lines.iter().filter(|it| it.starts_with("-a")).count() == 7;
    let table = harness.table_until("all destinations", complete);
    harness.note_all("table", table);
    harness.until("the rules", || {
        let rules = harness.run("nft list ruleset");
        (rules.contains("198.51.100.151") && rules.contains("2001:db8::100")).then_some(())
    });
    let each = |to: &str| {
        let names: Vec<String> = (0..4).map(|_| query_server(harness, to, None)).collect();
        assert_eq!(tally(&names), "r1 x2 r2 x2", "{to}");
    };
    for to in ["198.51.100.151:80", "198.51.100.153:80", "198.51.100.151:82", "[2001:db8::100]:80"]
    {
        each(to);
    }
    let datagrams: Vec<String> =
        (0..4).map(|_| query_udp_server(harness, "198.51.100.152:53")).collect();
    assert_eq!(tally(&datagrams), "r1 x2 r2 x2", "UDP");
    harness.reload(&text("\n  198.51.100.155 80"));
    harness.until("the new address", || {
        harness.run("nft list ruleset").contains("198.51.100.155").then_some(())
    });
    each("198.51.100.155:80");
    harness.note_settled("table after the reload", Harness::table);
    harness.stop();
    assert_eq!(harness.run("nft list tables"), "", "the rules are gone");
}

/// Cases that Keepalived does not handle: all ports, clients on the director, a flushed firewall, a crash.
fn failures(harness: &mut Harness) {
    harness.build(1);
    let _server = Tcp::serve(harness.farm().real(1), "[::]:80", Behavior::Echo);
    harness.run("ip addr add 198.51.100.151/32 dev front");
    let all_ports = group("A", "TCP", "198.51.100.151", &["203.0.113.11"]);
    // The addresses of B overlap each other and those of C.
    let overlapping =
        group("B", "TCP", &format!("{VIP} 80\n  198.51.100.90-110 80"), &["203.0.113.11 80"])
            + &group("C", "TCP", "198.51.100.100-120 80", &["203.0.113.12 80"]);
    harness.start(&format!("{GLOBAL}{all_ports}{overlapping}"));
    harness.wait_for_log("[C]:0 shares addresses with an earlier virtual server");
    // The IPVS table is written before the nftables rules.
    harness.wait_for_log("Startup complete");
    let targets = ["198.51.100.151:80", "198.51.100.100:80"];
    let open = |machine: &Namespace| {
        targets.map(|to| machine.run(move || TcpStream::connect(to).expect("a connection")))
    };
    let mut old = open(harness.farm().client());
    let mut assert_echoes = |harness: &Harness| {
        let (clients, local) = (open(harness.farm().client()), open(harness.farm().director()));
        for stream in
            old.iter_mut().chain(&mut clients.into_iter().chain(local).collect::<Vec<_>>())
        {
            echo_round_trip(stream, b"still there?").expect("an echo");
        }
    };
    assert_echoes(harness);
    let rules = || harness.run("nft list ruleset").contains("chain input");
    harness.kill_balancer();
    assert_echoes(harness);
    harness.run("nft flush ruleset");
    harness.until("the rules again", || rules().then_some(()));
    assert_echoes(harness);
    // Groups keep their marks when they are reordered.
    let before = harness.table();
    harness.reload(&format!("{GLOBAL}{overlapping}{all_ports}"));
    harness.wait_for_log("Reload complete");
    assert_eq!(harness.table(), before);
    assert_echoes(harness);
    harness.stop();
    assert_eq!(harness.run("nft list tables"), "");
}

/// Each server is checked at the group's address, through a firewall-mark service that has only this server.
fn checks_by_mark(harness: &mut Harness) {
    harness.build(2);
    let _server = greeters(harness, 1, 80);
    let (mut text, mut reals) = (GLOBAL.to_owned(), String::new());
    for mark in 1..=2 {
        let address = format!("203.0.113.1{mark} 80");
        text += &server(&format!("fwmark {mark}"), "lb_kind NAT", &real(&address, ""));
        let check = format!(
            "TCP_CHECK {{\n connect_ip {VIP}\n connect_port 80\n bindto 203.0.113.1\n \
             fwmark {mark}\n}}"
        );
        reals += &real(&address, &check);
    }
    text += &format!("virtual_server_group W {{\n  {VIP} 80\n}}\n");
    harness.start(&(text + &server("group W", "protocol TCP\n  alpha\n  delay_loop 1", &reals)));
    harness.wait_for_entry("-f 1000 -r 203.0.113.11");
    let names: Vec<String> =
        (0..4).map(|_| query_server(harness, &format!("{VIP}:80"), None)).collect();
    assert_eq!(tally(&names), "r1 x4");
    harness.stop();
}

/// A daemon that is killed, or runs with `-I`, leaves its table behind. The next one may number the groups differently.
fn renumbered(harness: &mut Harness) {
    harness.director_only();
    let first = group("A", "TCP", "198.51.100.151 80", &["203.0.113.11 80"]);
    let second = group("B", "TCP", "198.51.100.152 80", &["203.0.113.12 80"]);
    harness.start_with(&format!("{GLOBAL}{second}"), &["-D", "-C", "-I"]);
    harness.wait_for_entry("-f 1000 -r 203.0.113.12");
    let both = format!("{GLOBAL}{first}{second}");
    harness.reload(&both);
    harness.wait_for_entry("-f 1001 -r 203.0.113.11");
    harness.stop();
    harness.start(&both);
    harness.wait_for_entry("-f 1000 -r 203.0.113.11");
    harness.wait_for_entry("-f 1001 -r 203.0.113.12");
    harness.wait_for_no_entry("-f 1000 -r 203.0.113.12");
    harness.wait_for_no_entry("-f 1001 -r 203.0.113.11");
    harness.stop();
}

fn port_takes_precedence(harness: &mut Harness) {
    harness.build(2);
    let _servers = greeters(harness, 2, 80);
    let all_ports = group("A", "TCP", VIP, &["203.0.113.11"]);
    let one = server(&format!("{VIP} 81"), "protocol TCP", &real("203.0.113.12 80", ""));
    harness.start(&format!("{GLOBAL}{all_ports}{one}"));
    harness.wait_for_entry("203.0.113.12");
    harness.until("the rules", || harness.run("nft list ruleset").contains(VIP).then_some(()));
    assert_eq!(query_server(harness, &format!("{VIP}:81"), None), "r2");
    if harness.is_standfast() {
        assert_eq!(query_server(harness, &format!("{VIP}:80"), None), "r1");
    }
    harness.stop();
}
