//! `nftables_ipvs`: a group with many addresses is one IPVS service, and nftables marks the packets
//! to them.

use std::net::TcpStream;

use lab::Namespace;
use lab::farm::{VIP, VIP6};

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::play::Play;
use crate::balancing::server::{Manner, Tcp, Udp};
use crate::balancing::traffic::{ask, ask_udp, echoed, greeters, tally, who_udp};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("serve_groups", served),
        Scenario::new("outlive_failures", failures).standfast_only(),
        Scenario::new("leave_checks_their_marks", checks_by_mark),
        Scenario::new("change_hands_at_a_start", renumbered).standfast_only(),
        Scenario::new("spare_a_service_with_a_port", spared),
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

fn served(play: &mut Play) {
    play.build(2);
    let _servers = greeters(play, 2, 80);
    let _datagrams: Vec<Udp> = (1..=2)
        .map(|number| Udp::serve(play.farm().real(number), "[::]:53", who_udp(number)))
        .collect();
    for host in 151..=155 {
        play.run(&format!("ip addr add 198.51.100.{host}/32 dev front"));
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
    play.start(&text(""));
    let complete = |lines: &[String]| lines.iter().filter(|it| it.starts_with("-a")).count() == 7;
    let table = play.table_until("all destinations", complete);
    play.note_all("table", table);
    play.until("the rules", || {
        let rules = play.run("nft list ruleset");
        (rules.contains("198.51.100.151") && rules.contains("2001:db8::100")).then_some(())
    });
    let each = |to: &str| {
        let names: Vec<String> = (0..4).map(|_| ask(play, to, None)).collect();
        assert_eq!(tally(&names), "r1 x2 r2 x2", "{to}");
    };
    for to in ["198.51.100.151:80", "198.51.100.153:80", "198.51.100.151:82", "[2001:db8::100]:80"]
    {
        each(to);
    }
    let datagrams: Vec<String> = (0..4).map(|_| ask_udp(play, "198.51.100.152:53")).collect();
    assert_eq!(tally(&datagrams), "r1 x2 r2 x2", "UDP");
    play.reload(&text("\n  198.51.100.155 80"));
    play.until("the new address", || {
        play.run("nft list ruleset").contains("198.51.100.155").then_some(())
    });
    each("198.51.100.155:80");
    play.note_settled("table after the reload", Play::table);
    play.stop();
    assert_eq!(play.run("nft list tables"), "", "the rules are gone");
}

/// Cases that Keepalived does not handle: all ports, clients on the director, a flushed firewall, a crash.
fn failures(play: &mut Play) {
    play.build(1);
    let _server = Tcp::serve(play.farm().real(1), "[::]:80", Manner::Echoes);
    play.run("ip addr add 198.51.100.151/32 dev front");
    let all_ports = group("A", "TCP", "198.51.100.151", &["203.0.113.11"]);
    // The addresses of B overlap each other and those of C.
    let overlapping =
        group("B", "TCP", &format!("{VIP} 80\n  198.51.100.90-110 80"), &["203.0.113.11 80"])
            + &group("C", "TCP", "198.51.100.100-120 80", &["203.0.113.12 80"]);
    play.start(&format!("{GLOBAL}{all_ports}{overlapping}"));
    play.log("[C]:0 shares addresses with an earlier virtual server");
    // The IPVS table is written before the nftables rules.
    play.log("Startup complete");
    let targets = ["198.51.100.151:80", "198.51.100.100:80"];
    let open = |place: &Namespace| {
        targets.map(|to| place.run(move || TcpStream::connect(to).expect("a connection")))
    };
    let mut old = open(play.farm().client());
    let mut works = |play: &Play| {
        let (clients, own) = (open(play.farm().client()), open(play.farm().director()));
        for stream in old.iter_mut().chain(&mut clients.into_iter().chain(own).collect::<Vec<_>>())
        {
            echoed(stream, b"still there?").expect("an echo");
        }
    };
    works(play);
    let rules = || play.run("nft list ruleset").contains("chain input");
    play.kill_balancer();
    works(play);
    play.run("nft flush ruleset");
    play.until("the rules again", || rules().then_some(()));
    works(play);
    // Groups keep their marks when they are reordered.
    let before = play.table();
    play.reload(&format!("{GLOBAL}{overlapping}{all_ports}"));
    play.log("Reload complete");
    assert_eq!(play.table(), before);
    works(play);
    play.stop();
    assert_eq!(play.run("nft list tables"), "");
}

/// Each server is checked at the group's address, through a firewall-mark service that has only this server.
fn checks_by_mark(play: &mut Play) {
    play.build(2);
    let _server = greeters(play, 1, 80);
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
    play.start(&(text + &server("group W", "protocol TCP\n  alpha\n  delay_loop 1", &reals)));
    play.has("-f 1000 -r 203.0.113.11");
    let names: Vec<String> = (0..4).map(|_| ask(play, &format!("{VIP}:80"), None)).collect();
    assert_eq!(tally(&names), "r1 x4");
    play.stop();
}

/// A daemon that is killed, or runs with `-I`, leaves its table behind. The next one may number the groups differently.
fn renumbered(play: &mut Play) {
    play.director_only();
    let first = group("A", "TCP", "198.51.100.151 80", &["203.0.113.11 80"]);
    let second = group("B", "TCP", "198.51.100.152 80", &["203.0.113.12 80"]);
    play.start_with(&format!("{GLOBAL}{second}"), &["-D", "-C", "-I"]);
    play.has("-f 1000 -r 203.0.113.12");
    let both = format!("{GLOBAL}{first}{second}");
    play.reload(&both);
    play.has("-f 1001 -r 203.0.113.11");
    play.stop();
    play.start(&both);
    play.has("-f 1000 -r 203.0.113.11");
    play.has("-f 1001 -r 203.0.113.12");
    play.has_no("-f 1000 -r 203.0.113.12");
    play.has_no("-f 1001 -r 203.0.113.11");
    play.stop();
}

fn spared(play: &mut Play) {
    play.build(2);
    let _servers = greeters(play, 2, 80);
    let all_ports = group("A", "TCP", VIP, &["203.0.113.11"]);
    let one = server(&format!("{VIP} 81"), "protocol TCP", &real("203.0.113.12 80", ""));
    play.start(&format!("{GLOBAL}{all_ports}{one}"));
    play.has("203.0.113.12");
    play.until("the rules", || play.run("nft list ruleset").contains(VIP).then_some(()));
    assert_eq!(ask(play, &format!("{VIP}:81"), None), "r2");
    if play.standfast() {
        assert_eq!(ask(play, &format!("{VIP}:80"), None), "r1");
    }
    play.stop();
}
