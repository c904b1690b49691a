//! Groups, firewall marks, blocks for the same service, and servers behind DNS names. The sequences named "as 2.2.7"
//! were observed with Keepalived 2.2.7 on a kernel with IPVS.

use standfast_ipvs::core::{Answer, Input, VsKey};

use crate::harness::{Harness, OperatorCommand, address, rs, secs, vs, vs_on};
use crate::{A, B, C, VS, two};

#[test]
fn group_has_several_services_and_only_nat_changes_ports_as_2_2_7() {
    let group =
        "virtual_server_group G {\n 198.51.100.101 80\n 198.51.100.102-103 81\n fwmark 7\n}\n";
    let server = |kind: &str| {
        format!(
            "virtual_server group G {{\n lb_algo rr\n lb_kind {kind}\n protocol TCP\n \
             real_server 203.0.113.11 8080 {{\n TCP_CHECK {{\n }}\n }}\n}}\n"
        )
    };
    let harness = Harness::new(&format!("{group}{}", server("NAT")));
    assert_eq!(
        harness.table(),
        [
            "TCP 198.51.100.101:80 rr",
            "-> 203.0.113.11:8080 1",
            "TCP 198.51.100.102:81 rr",
            "-> 203.0.113.11:8080 1",
            "TCP 198.51.100.103:81 rr",
            "-> 203.0.113.11:8080 1",
            "FWM 7 rr",
            "-> 203.0.113.11:8080 1",
        ]
    );
    assert_eq!(harness.checks.len(), 1, "a server is checked once");
    let harness = Harness::new(&format!("{group}{}", server("DR")));
    let table = harness.table();
    assert_eq!(table[1], "-> 203.0.113.11:80 1 DR");
    assert_eq!(table[3], "-> 203.0.113.11:81 1 DR");
    assert_eq!(table[7], "-> 203.0.113.11:0 1 DR");
}

/// A server that a killed daemon left in the kernel's table must not be kept as a foreign one.
#[test]
fn servers_that_must_not_get_clients_are_excluded() {
    let excluded = |harness: &Harness| {
        let (_, entry) = harness.kernel.services().next().unwrap();
        [A, B, "203.0.113.99:80"].map(|server| entry.excludes(&address(server)))
    };
    let mut harness = Harness::new(&two("alpha\n sorry_server 203.0.113.99 80"));
    assert_eq!(excluded(&harness), [false, false, false], "no check has a result yet");
    harness.down(A, 0);
    assert_eq!(excluded(&harness), [true, false, false]);
    harness.up(B, 0);
    assert_eq!(excluded(&harness), [true, false, true]);
    harness.up(A, 0);
    assert_eq!(excluded(&harness), [false, false, true]);
}

#[test]
fn server_missing_from_dns_keeps_its_connections() {
    let text = vs(" real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n");
    let mut harness = Harness::new(&text);
    let answers = |hosts: &[&str]| -> Vec<_> {
        hosts.iter().map(|ip| Answer::address(ip.parse().unwrap())).collect()
    };
    let (both, second) = (["203.0.113.11", "203.0.113.12"], ["203.0.113.12"]);
    harness.resolve_busy("web.example.com", &answers(&both));
    harness.resolve_busy("web.example.com", &answers(&second));
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    assert_eq!(harness.core.draining().len(), 1);
    // It comes back, and leaves again.
    harness.resolve_busy("web.example.com", &answers(&both));
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
    assert!(harness.core.draining().is_empty());
    harness.resolve_busy("web.example.com", &answers(&second));
    let saved = harness.core.save();
    let mut harness = harness.successor(&text, &saved);
    harness.connections(VS, A, 1, 3);
    harness.pass(secs(60));
    harness.connections(VS, A, 0, 3);
    harness.pass(secs(9));
    harness.connections(VS, A, 0, 3);
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    harness.pass(secs(1));
    harness.connections(VS, A, 0, 3);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    // If weight 0 would not stop all new connections, the server is removed at once.
    let persistent = text.replace(" real_server", " persistence_timeout 50\n real_server");
    for text in [text.replace("lb_algo rr", "lb_algo dh"), persistent] {
        let mut harness = Harness::new(&text);
        harness.resolve_busy("web.example.com", &answers(&both));
        harness.resolve_busy("web.example.com", &answers(&second));
        assert_eq!(harness.servers(), [format!("{B} 1")], "{text}");
    }
}

#[test]
fn server_that_returns_to_dns_is_reported_up() {
    let mut harness =
        Harness::new(&vs(" real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n"));
    let both = ["203.0.113.11", "203.0.113.12"];
    harness.resolve_to("web.example.com", &both);
    harness.take_log();
    harness.resolve_to("web.example.com", &both[1..]);
    harness.resolve_to("web.example.com", &both);
    let fifo: Vec<_> =
        harness.take_log().into_iter().filter(|line| line.starts_with("fifo")).collect();
    assert!(fifo.len() == 2 && fifo[0].ends_with("DOWN") && fifo[1].ends_with("UP"), "{fifo:?}");
}

#[test]
fn groups_and_marks_have_their_names_as_2_2_7() {
    let text = "virtual_server_group G {\n 198.51.100.101 80\n}\n";
    let server = |what: &str, protocol: &str| {
        format!(
            "virtual_server {what} {{\n lb_algo rr\n lb_kind NAT\n {protocol}\n \
             real_server 203.0.113.11 80 {{\n alpha\n PING_CHECK {{\n }}\n }}\n}}\n"
        )
    };
    let text = format!(
        "{text}{}{}{}",
        server("group G", "protocol TCP"),
        server("group G", "protocol UDP"),
        server("fwmark 9", "")
    );
    let mut harness = Harness::new(&text);
    for id in harness.checks_of("203.0.113.11") {
        let result = standfast_ipvs::core::CheckResult::Up { weight: None, detail: "echo".into() };
        harness.input(Input::Check { id, result });
    }
    let fifo: Vec<_> =
        harness.take_log().into_iter().filter(|line| line.starts_with("fifo")).collect();
    assert_eq!(
        fifo,
        [
            "fifo RS [203.0.113.11]:tcp:80 [G]:0 UP",
            "fifo VS [G]:0 UP",
            "fifo RS [203.0.113.11]:udp:80 [G]:1 UP",
            "fifo VS [G]:1 UP",
            "fifo RS [203.0.113.11]:none:80 FWM 9 UP",
            "fifo VS FWM 9 UP",
        ]
    );
}

#[test]
fn two_blocks_for_one_service_join_their_servers_as_2_2_7() {
    let first = vs(&rs(11, ""));
    let second = vs(&rs(12, "")).replace("lb_algo rr", "lb_algo wlc");
    let mut harness = Harness::new(&format!("{first}{second}"));
    assert_eq!(
        harness.table(),
        ["TCP 198.51.100.1:80 rr", "-> 203.0.113.11:80 1", "-> 203.0.113.12:80 1"]
    );
    harness.down(A, 0);
    assert_eq!(harness.table(), ["TCP 198.51.100.1:80 rr", "-> 203.0.113.12:80 1"]);
    // Keepalived loses the whole service here.
    harness.reload(&second);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn a_sorry_server_may_be_a_real_server_too_as_2_2_7() {
    let mut harness = Harness::new(&two("quorum 2\nsorry_server 203.0.113.11 80"));
    harness.down(B, 0);
    assert_eq!(harness.servers(), [format!("{A} 1")]);
    harness.down(A, 0);
    assert_eq!(harness.servers(), [format!("{A} 1")]);
    harness.up(B, 0);
    harness.up(A, 0);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn each_address_of_a_name_becomes_a_server() {
    let name = " real_server web.example.com 80 {\n weight 3\n TCP_CHECK {\n }\n }\n";
    let mut harness = Harness::new(&vs(&format!("quorum 3\n{name}{}", rs(11, ""))));
    assert_eq!(harness.servers(), [format!("{A} 1")]);
    assert!(harness.take_log().is_empty(), "the quorum is not evaluated before the name is known");
    harness.resolve_to("web.example.com", &["203.0.113.22", "203.0.113.21", "2001:db8::1"]);
    assert_eq!(
        harness.servers(),
        [format!("{A} 1"), "203.0.113.21:80 3".into(), "203.0.113.22:80 3".into()]
    );
    assert_eq!(
        harness.take_log()[..2],
        [
            "web.example.com of VS [198.51.100.1]:tcp:80 changed: +203.0.113.21:80 \
             +203.0.113.22:80",
            "Gained quorum 3+0=3 <= 7 for VS [198.51.100.1]:tcp:80",
        ]
    );
    let checked = harness.checks_of("203.0.113.21");
    harness.resolve_to("web.example.com", &["203.0.113.21", "203.0.113.23"]);
    assert_eq!(
        harness.servers(),
        [format!("{A} 1"), "203.0.113.21:80 3".into(), "203.0.113.23:80 3".into()]
    );
    assert_eq!(
        harness.take_log(),
        [
            "web.example.com of VS [198.51.100.1]:tcp:80 changed: +203.0.113.23:80 \
             -203.0.113.22:80",
            "Removing service [203.0.113.22]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "fifo RS [203.0.113.22]:tcp:80 [198.51.100.1]:tcp:80 DOWN",
            "mail Realserver [203.0.113.22]:tcp:80 of virtual server [198.51.100.1]:tcp:80 - \
             DOWN: => web.example.com no longer resolves to this address <=",
        ]
    );
    assert_eq!(harness.checks_of("203.0.113.21"), checked, "an unchanged server keeps its check");
    assert!(harness.checks_of("203.0.113.22").is_empty());
}

#[test]
fn failed_lookup_keeps_the_last_good_answer() {
    let name = " real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n";
    let mut harness = Harness::new(&vs(&format!("sorry_server 203.0.113.99 80\n{name}")));
    harness.fail_lookup("web.example.com");
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"], "the failed lookup decides the quorum");
    harness.resolve_to("web.example.com", &["203.0.113.21"]);
    assert_eq!(harness.servers(), ["203.0.113.21:80 1"]);
    harness.take_log();
    harness.fail_lookup("web.example.com");
    harness.fail_lookup("web.example.com");
    harness.resolve_to("web.example.com", &[]);
    assert_eq!(
        harness.take_log(),
        ["No address for web.example.com of VS [198.51.100.1]:tcp:80: no such name; keeping \
             the last known address"],
        "reported only once"
    );
    assert_eq!(harness.servers(), ["203.0.113.21:80 1"]);
    harness.resolve_to("web.example.com", &["203.0.113.21"]);
    assert_eq!(harness.take_log(), ["web.example.com of VS [198.51.100.1]:tcp:80 resolves again"]);
}

#[test]
fn an_address_that_is_in_the_file_and_behind_a_name_is_one_server() {
    let name = " real_server web.example.com 80 {\n weight 5\n TCP_CHECK {\n }\n }\n";
    let mut harness = Harness::new(&vs(&format!("{name}{}", rs(11, ""))));
    harness.resolve_to("web.example.com", &["203.0.113.11", "203.0.113.12"]);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 5")]);
    harness.reload(&vs(name));
    assert_eq!(harness.servers(), [format!("{A} 5"), format!("{B} 5")]);
}

#[test]
fn srv_records_give_ports_and_weights_where_the_file_gives_none() {
    let name = " real_server _http._tcp.example.com {\n TCP_CHECK {\n }\n }\n";
    let mut harness = Harness::new(&vs(name));
    assert!(harness.lookups[0].is_srv());
    let answer = |ip: &str, port, weight| Answer {
        ip: ip.parse().unwrap(),
        port: Some(port),
        weight: Some(weight),
    };
    let answers = [answer("203.0.113.21", 8080, 7), answer("203.0.113.22", 8081, 0)];
    harness.resolve("_http._tcp.example.com", &answers);
    assert_eq!(harness.servers(), ["203.0.113.21:8080 7", "203.0.113.22:8081 1"]);
    harness.take_log();
    harness.resolve(
        "_http._tcp.example.com",
        &[answer("203.0.113.21", 8080, 9), answer("203.0.113.22", 8081, 0)],
    );
    assert_eq!(
        harness.take_log(),
        ["Changing weight from 7 to 9 for active service [203.0.113.21]:tcp:8080 of VS \
          [198.51.100.1]:tcp:80"]
    );
    assert_eq!(harness.servers()[0], "203.0.113.21:8080 9");
}

#[test]
fn a_group_with_a_member_without_a_port_is_persistent() {
    let text = |members: &str, more: &str| {
        let server = vs_on("group G", &format!("{more}\n{}", rs(11, "")));
        format!("virtual_server_group G {{\n {members}\n}}\n{server}")
    };
    let timeouts = |text: &str| -> Vec<Option<u32>> {
        let harness = Harness::new(text);
        let services = harness.kernel.services();
        services.map(|(_, entry)| entry.service.persistence.map(|it| it.timeout)).collect()
    };
    assert_eq!(timeouts(&text("198.51.100.1 80\n 198.51.100.2", "")), [Some(360); 2]);
    let written = "persistence_timeout 60";
    assert_eq!(timeouts(&text("198.51.100.1 80\n 198.51.100.2", written)), [Some(60); 2]);
    assert_eq!(timeouts(&text("198.51.100.1 80\n 198.51.100.2 81", "")), [None; 2]);
}

#[test]
fn order_sensitive_schedulers_get_servers_in_configuration_order() {
    let servers = [12, 13, 11].map(|host| rs(host, "")).concat();
    for scheduler in ["sh", "fo", "ovf"] {
        let harness = Harness::new(&vs(&format!("lb_algo {scheduler}\n{servers}")));
        let (_, service) = harness.core.desired().services().next().unwrap();
        let sequence: Vec<_> = service.in_order().map(|(address, _)| address.to_string()).collect();
        assert_eq!(sequence, [B, C, A], "{scheduler}");
    }
}

#[test]
fn ipv4_mask_does_not_apply_to_ipv6_members_of_a_group() {
    use netlink::ipvs::Granularity;
    let harness = Harness::new(
        "virtual_server_group G {\n 198.51.100.101 80\n 2001:db8::1 80\n}\n\
         virtual_server group G {\n lb_kind TUN\n protocol TCP\n \
         persistence_granularity 255.255.255.0\n real_server 203.0.113.11 80 {\n }\n}\n",
    );
    let services = harness.kernel.services();
    let found: Vec<_> =
        services.map(|(_, it)| it.service.persistence.as_ref().unwrap().granularity).collect();
    assert_eq!(found, [Granularity::Mask([255, 255, 255, 0].into()), Granularity::Host]);
}

#[test]
fn per_port_server_of_a_group_leaves_only_the_failed_port() {
    let text = "virtual_server_group G {\n 198.51.100.101 80\n 198.51.100.101 443\n}\n\
        virtual_server group G {\n lb_algo rr\n lb_kind DR\n protocol TCP\n \
        real_server 203.0.113.11 80 {\n TCP_CHECK {\n }\n }\n \
        real_server 203.0.113.11 443 {\n TCP_CHECK {\n }\n }\n}\n";
    let mut harness = Harness::new(text);
    let all = harness.table();
    harness.down("203.0.113.11:443", 0);
    assert_eq!(harness.table(), all[..3]);
    harness.up("203.0.113.11:443", 0);
    assert_eq!(harness.table(), all);
    // A mark does not distinguish the ports.
    let mut harness = Harness::new(&format!("global_defs {{\n nftables_ipvs\n}}\n{text}"));
    harness.down("203.0.113.11:443", 0);
    assert_eq!(harness.table(), ["FWM 1000 rr"]);
}

#[test]
fn per_port_server_of_a_mark_needs_all_its_checks_as_2_2_7() {
    let mut harness = Harness::new(
        "virtual_server fwmark 3 {\n lb_algo rr\n lb_kind DR\n \
         real_server 203.0.113.11 80 {\n TCP_CHECK {\n }\n }\n \
         real_server 203.0.113.11 443 {\n TCP_CHECK {\n }\n }\n}\n",
    );
    assert_eq!((harness.table().len(), harness.checks.len()), (2, 2));
    harness.down("203.0.113.11", 1);
    assert_eq!(harness.table(), ["FWM 3 rr"]);
}

#[test]
fn per_port_server_has_the_weight_of_its_first_block() {
    let server =
        |port| format!("real_server 203.0.113.11 {port} {{\n weight 10\n TCP_CHECK {{\n }}\n }}\n");
    let (first, second) = (server(80), server(443));
    let mut harness =
        Harness::new(&format!("virtual_server fwmark 3 {{\n lb_kind DR\n{first}{second}}}\n"));
    for weight in [probe::Weight::Set(4), probe::Weight::Add(-6)] {
        harness.report_weight("203.0.113.11", 0, Some(weight));
        harness.report_weight("203.0.113.11", 1, Some(weight));
        assert_eq!(harness.table()[1..], ["-> 203.0.113.11:0 4 DR"]);
    }
}

#[test]
fn configured_ports_decide_whether_a_block_is_a_duplicate_as_2_2_7() {
    for (service, ports, checks) in [
        ("198.51.100.1 80", &["443", "80"][..], 2),
        ("198.51.100.1 80", &["80", ""], 2),
        ("198.51.100.1 80", &["443", "443"], 1),
        ("198.51.100.1 80", &["", ""], 1),
        ("fwmark 3", &["80", ""], 2),
        ("fwmark 3", &["80", "443", "443", "80"], 2),
    ] {
        let server = |port| {
            format!(
                "real_server 203.0.113.11 {port} {{\n TCP_CHECK {{\n connect_port 81\n }}\n }}\n"
            )
        };
        let servers: String = ports.iter().map(server).collect();
        let harness = Harness::new(&format!(
            "virtual_server {service} {{\n lb_kind DR\n protocol TCP\n{servers}}}\n"
        ));
        assert_eq!(
            (harness.table().len(), harness.checks.len()),
            (2, checks),
            "{service} {ports:?}"
        );
    }
}

#[test]
fn each_block_of_a_per_port_server_counts_for_the_quorum_as_2_2_7() {
    let text = |quorum, weight| {
        let block = |n, port, weight| {
            format!(
                "real_server 203.0.113.{n} {port} {{\n weight {weight}\n TCP_CHECK {{\n }}\n }}\n"
            )
        };
        let servers = [11, 12, 13].map(|n| block(n, 80, 1) + &block(n, 443, weight)).concat();
        format!(
            "virtual_server fwmark 3 {{\n lb_kind DR\n quorum {quorum}\n sorry_server 203.0.113.99\n{servers}}}\n"
        )
    };
    let (sorry, two) =
        (["-> 203.0.113.99:0 1 DR"], ["-> 203.0.113.11:0 1 DR", "-> 203.0.113.12:0 1 DR"]);
    let mut harness = Harness::new(&text(4, 1));
    harness.down("203.0.113.13", 0);
    assert_eq!(harness.table()[1..], two);
    harness.reload(&text(5, 1));
    assert_eq!(harness.table()[1..], sorry);
    harness.reload(&text(6, 2));
    assert_eq!(harness.table()[1..], two);
    harness.report_weight("203.0.113.12", 1, Some(probe::Weight::Set(1)));
    assert_eq!(harness.table()[1..], sorry);
    harness.up("203.0.113.12", 1);
    let mark = VsKey::FwMark { ipv6: false, mark: 3 };
    harness.command_at(&mark, address("203.0.113.12:0"), OperatorCommand::Disable);
    assert_eq!(harness.table()[1..], sorry);
}

#[test]
fn the_check_of_a_further_port_changes_the_weight_as_2_2_7() {
    let server =
        |port| format!("real_server 203.0.113.11 {port} {{\n weight 10\n TCP_CHECK {{\n }}\n }}\n");
    let (first, second) = (server(80), server(443));
    let mut harness =
        Harness::new(&format!("virtual_server fwmark 3 {{\n lb_kind DR\n{first}{second}}}\n"));
    for (check, found, weight) in
        [(1, Some(14), 14), (0, Some(4), 4), (1, Some(0), 0), (1, None, 4)]
    {
        harness.report_weight("203.0.113.11", check, found.map(probe::Weight::Set));
        assert_eq!(harness.table()[1..], [format!("-> 203.0.113.11:0 {weight} DR")]);
    }
}

#[test]
fn override_removes_a_per_port_server_only_from_that_port() {
    let text = "virtual_server_group G {\n 198.51.100.101 80\n 198.51.100.101 443\n}\n\
        virtual_server group G {\n lb_algo rr\n lb_kind DR\n protocol TCP\n \
        real_server 203.0.113.11 80 {\n }\n real_server 203.0.113.11 443 {\n }\n}\n";
    let send = |harness: &mut Harness, command| {
        let group = harness.core.plans().next().unwrap().key.clone();
        harness.command_at(&group, address("203.0.113.11:443"), command);
    };
    let mut harness = Harness::new(text);
    let all = harness.table();
    send(&mut harness, OperatorCommand::Drain { deadline: None });
    assert_eq!(harness.table()[..3], all[..3]);
    assert_eq!(harness.table()[3..], ["-> 203.0.113.11:443 0 DR"]);
    // The other port keeps getting clients, so the drain does not wait for its connections.
    let counted = harness.core.draining().remove(0).destinations;
    assert_eq!(counted.iter().map(|(_, server)| server.port()).collect::<Vec<_>>(), [443]);
    send(&mut harness, OperatorCommand::Disable);
    assert_eq!(harness.table(), all[..3]);
    send(&mut harness, OperatorCommand::Enable);
    assert_eq!(harness.table(), all);
    // A mark does not distinguish the ports.
    let mut harness = Harness::new(&format!("global_defs {{\n nftables_ipvs\n}}\n{text}"));
    send(&mut harness, OperatorCommand::Drain { deadline: None });
    assert_eq!(harness.table(), ["FWM 1000 rr", "-> 203.0.113.11:0 0 DR"]);
    assert_eq!(harness.core.draining()[0].destinations.len(), 1);
    send(&mut harness, OperatorCommand::Disable);
    assert_eq!(harness.table(), ["FWM 1000 rr"]);
}

#[test]
fn weight_of_a_per_port_server_can_be_lowered_for_one_port() {
    let block =
        |port| format!("real_server 203.0.113.11 {port} {{\n weight 10\n TCP_CHECK {{\n }}\n }}\n");
    let text = format!(
        "virtual_server_group G {{\n 198.51.100.101 80\n 198.51.100.101 443\n}}\n\
         virtual_server group G {{\n lb_algo wrr\n lb_kind DR\n protocol TCP\n {}{}}}\n",
        block(80),
        block(443)
    );
    let send = |harness: &mut Harness, port, command| {
        let group = harness.core.plans().next().unwrap().key.clone();
        let server = address(&format!("203.0.113.11:{port}"));
        harness.command_at(&group, server, command);
    };
    let mut harness = Harness::new(&text);
    let all = harness.table();
    for weight in [3, 0] {
        harness.report_weight("203.0.113.11", 0, Some(probe::Weight::Set(weight)));
        assert_eq!(harness.table()[1], format!("-> 203.0.113.11:80 {weight} DR"));
        assert_eq!(harness.table()[2..], all[2..]);
    }
    harness.report_weight("203.0.113.11", 0, None);
    send(&mut harness, 443, OperatorCommand::Weight(2));
    assert_eq!(harness.table()[..3], all[..3]);
    assert_eq!(harness.table()[3..], ["-> 203.0.113.11:443 2 DR"]);
    // With weight 0 it would keep its persistent clients.
    send(&mut harness, 80, OperatorCommand::Disable);
    send(&mut harness, 443, OperatorCommand::Drain { deadline: None });
    assert_eq!(harness.table(), [&*all[0], &*all[2], "-> 203.0.113.11:443 0 DR"]);
    send(&mut harness, 80, OperatorCommand::Enable);
    send(&mut harness, 443, OperatorCommand::Enable);
    assert_eq!(harness.table(), all);

    let mut harness = Harness::new(&format!("global_defs {{\n nftables_ipvs\n}}\n{text}"));
    send(&mut harness, 443, OperatorCommand::Weight(2));
    assert_eq!(harness.table(), ["FWM 1000 wrr", "-> 203.0.113.11:0 2 DR"]);
}

/// A group with DR that has one server for each of its two ports, with these weights.
fn per_port_group(settings: &str, weights: [u32; 2]) -> String {
    let block = |(port, weight)| {
        format!("real_server 203.0.113.11 {port} {{\n weight {weight}\n TCP_CHECK {{\n }}\n }}\n")
    };
    let blocks: String = [80, 443].into_iter().zip(weights).map(block).collect();
    format!(
        "virtual_server_group G {{\n 198.51.100.101 80\n 198.51.100.101 443\n}}\n\
         virtual_server group G {{\n lb_algo wrr\n lb_kind DR\n protocol TCP\n{settings}{blocks}}}\n"
    )
}

fn destinations(harness: &Harness) -> Vec<String> {
    harness.table().into_iter().filter(|line| line.starts_with("->")).collect()
}

#[test]
fn each_port_of_a_group_has_the_weight_of_its_own_block() {
    let mut harness = Harness::new(&per_port_group("", [0, 5]));
    assert_eq!(destinations(&harness), ["-> 203.0.113.11:80 0 DR", "-> 203.0.113.11:443 5 DR"]);
    harness.reload(&per_port_group("", [5, 0]));
    assert_eq!(destinations(&harness), ["-> 203.0.113.11:80 5 DR", "-> 203.0.113.11:443 0 DR"]);
    let group = harness.core.plans().next().unwrap().key.clone();
    harness.command_at(&group, address("203.0.113.11:443"), OperatorCommand::Weight(50));
    assert_eq!(destinations(&harness), ["-> 203.0.113.11:80 5 DR", "-> 203.0.113.11:443 50 DR"]);
}

#[test]
fn a_disabled_port_does_not_get_its_persistent_clients_back_when_another_port_fails() {
    let mut harness =
        Harness::new(&per_port_group("persistence_timeout 60\n inhibit_on_failure\n", [1, 1]));
    let group = harness.core.plans().next().unwrap().key.clone();
    harness.command_at(&group, address("203.0.113.11:443"), OperatorCommand::Disable);
    harness.down("203.0.113.11:80", 0);
    assert_eq!(destinations(&harness), ["-> 203.0.113.11:80 0 DR"]);
}

#[test]
fn a_reload_adds_and_removes_the_block_of_a_port() {
    let text = |ports: &[u16]| {
        let block = |port| {
            format!("real_server 203.0.113.11 {port} {{\n weight 2\n TCP_CHECK {{\n }}\n }}\n")
        };
        let blocks: String = ports.iter().map(block).collect();
        format!(
            "virtual_server fwmark 3 {{\n lb_kind DR\n quorum 3\n sorry_server 203.0.113.99\n{blocks}\
             real_server 203.0.113.12 80 {{\n TCP_CHECK {{\n }}\n }}\n}}\n"
        )
    };
    let mut harness = Harness::new(&text(&[80]));
    harness.down("203.0.113.12", 0);
    assert_eq!(harness.table()[1..], ["-> 203.0.113.99:0 1 DR"]);
    harness.reload(&text(&[80, 443]));
    assert_eq!(harness.table()[1..], ["-> 203.0.113.11:0 2 DR"]);
    // The check keeps its result when its block becomes the first one.
    harness.report_weight("203.0.113.11", 1, Some(probe::Weight::Set(7)));
    harness.reload(&text(&[443]));
    assert_eq!(harness.table()[1..], ["-> 203.0.113.11:0 7 DR"]);
    harness.reload(&text(&[80]));
    assert_eq!(harness.table()[1..], ["-> 203.0.113.99:0 1 DR"]);
}
