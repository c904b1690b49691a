//! Operator overrides: drain, disable, enable and weights.

use control::overrides::Target;
use standfast_ipvs::core::{Input, Weight};

use crate::harness::{Harness, OperatorCommand, address, rs, secs, vs};
use crate::{A, B, VS, two};

#[test]
fn drain_takes_no_new_connections_and_ends_when_none_is_open() {
    let mut harness = Harness::new(&two(""));
    harness.take_log();
    harness.command(VS, A, OperatorCommand::Drain { deadline: None });
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    let draining = harness.core.draining();
    assert_eq!(draining.len(), 1);
    assert_eq!(draining[0].destinations.len(), 1);
    harness.connections(VS, A, 3, 1);
    harness.connections(VS, A, 0, 1);
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    assert_eq!(
        harness.take_log()[0],
        "Draining service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80"
    );
    harness.connections(VS, A, 0, 0);
    assert_eq!(
        harness.take_log(),
        ["Drained service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80: no open connections"]
    );
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    assert!(harness.core.draining().is_empty());
    harness.down(A, 0);
    harness.up(A, 0);
    assert_eq!(harness.servers(), [format!("{B} 1")], "a check does not undo it");
    harness.command(VS, A, OperatorCommand::Enable);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn closing_connections_delay_a_drain_for_ten_seconds() {
    let mut harness = Harness::new(&two(""));
    harness.command(VS, A, OperatorCommand::Drain { deadline: None });
    harness.connections(VS, A, 0, 2);
    harness.pass(secs(9));
    harness.connections(VS, A, 0, 2);
    harness.connections(VS, A, 1, 1);
    harness.pass(secs(5));
    harness.connections(VS, A, 0, 2);
    harness.pass(secs(9));
    harness.connections(VS, A, 0, 2);
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    harness.pass(secs(1));
    harness.connections(VS, A, 0, 2);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn inactive_udp_connections_keep_a_drain_open() {
    let mut harness = Harness::new(&two("").replace("protocol TCP", "protocol UDP"));
    let key = harness.core.plans().next().unwrap().key.clone();
    harness.command_at(&key, address(A), OperatorCommand::Drain { deadline: None });
    let count = |inactive| Input::Connections {
        service: key.clone(),
        server: address(A),
        active: 0,
        inactive,
    };
    harness.input(count(1));
    harness.pass(secs(100));
    harness.input(count(1));
    assert_eq!(harness.servers().len(), 2);
    harness.input(count(0));
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn drain_ends_at_its_deadline() {
    let mut harness = Harness::new(&two(""));
    harness.command(VS, A, OperatorCommand::Drain { deadline: Some(secs(30)) });
    // The three closing connections do not count as left.
    harness.connections(VS, A, 2, 3);
    harness.pass(secs(29));
    assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
    harness.take_log();
    harness.pass(secs(1));
    assert_eq!(
        harness.take_log(),
        ["Drained service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80: deadline reached, 2 \
         connections left"]
    );
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    assert_eq!(harness.core.poll_timeout(), None);
}

#[test]
fn draining_server_that_fails_is_removed_at_once() {
    let mut harness = Harness::new(&two(""));
    harness.command(VS, A, OperatorCommand::Drain { deadline: Some(secs(30)) });
    harness.down(A, 0);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    assert_eq!(harness.core.poll_timeout(), None);
    assert!(harness.core.draining().is_empty());
}

#[test]
fn drain_continues_while_the_sorry_server_is_in_use() {
    let mut harness = Harness::new(&two("quorum 2\nsorry_server 203.0.113.99 80"));
    harness.command(VS, A, OperatorCommand::Drain { deadline: None });
    assert_eq!(
        harness.servers(),
        [format!("{A} 0"), "203.0.113.99:80 1".into()],
        "a drained server does not count for the quorum"
    );
    harness.command(VS, A, OperatorCommand::Enable);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn disable_removes_the_server_or_sets_weight_zero() {
    let mut harness = Harness::new(&vs(&format!("{}{}", rs(11, "inhibit_on_failure"), rs(12, ""))));
    harness.command(VS, A, OperatorCommand::Disable);
    harness.command(VS, B, OperatorCommand::Disable);
    assert_eq!(harness.servers(), [format!("{A} 0")]);
    let log = harness.take_log();
    assert!(log.iter().any(|line| line.starts_with("Lost quorum")), "{log:?}");
    harness.command(VS, B, OperatorCommand::Drain { deadline: None });
    assert_eq!(harness.servers(), [format!("{A} 0")], "it is already removed");
}

/// The kernel sends clients that are bound to a server to it, regardless of its weight.
#[test]
fn overridden_inhibited_server_keeps_no_persistent_clients() {
    for binding in ["lb_algo rr\n persistence_timeout 300", "lb_algo dh"] {
        let text = vs(&format!("inhibit_on_failure\n{}{}", rs(11, ""), rs(12, "")));
        let mut harness = Harness::new(&text.replace("lb_algo rr", binding));
        harness.command(VS, A, OperatorCommand::Disable);
        harness.command(VS, B, OperatorCommand::Drain { deadline: None });
        assert_eq!(harness.servers(), [format!("{B} 0")], "{binding}");
        harness.connections(VS, B, 0, 0);
        assert!(harness.servers().is_empty(), "{binding}");
    }
}

#[test]
fn weight_override_applies_until_enable() {
    let mut harness = Harness::new(&two(""));
    harness.command(VS, A, OperatorCommand::Weight(9));
    assert_eq!(harness.servers(), [format!("{A} 9"), format!("{B} 1")]);
    harness.report_weight(A, 0, Some(Weight::Add(100)));
    assert_eq!(harness.servers(), [format!("{A} 9"), format!("{B} 1")]);
    harness.command(VS, A, OperatorCommand::Disable);
    harness.command(VS, A, OperatorCommand::Weight(4));
    assert_eq!(
        harness.servers(),
        [format!("{A} 4"), format!("{B} 1")],
        "the latest override applies"
    );
    harness.command(VS, A, OperatorCommand::Enable);
    assert_eq!(harness.servers(), [format!("{A} 101"), format!("{B} 1")]);
    harness.take_log();
    harness.command(VS, A, OperatorCommand::Enable);
    assert!(harness.take_log().is_empty());
}

#[test]
fn override_for_a_name_applies_to_all_its_addresses_until_enable() {
    let text = vs(" real_server web.example.com 80 {\n }\n");
    let mut harness = Harness::new(&text);
    harness.resolve_to("web.example.com", &["203.0.113.11"]);
    let name =
        Target::RealServer { virtual_server: "all".into(), real_server: "web.example.com".into() };
    harness.command_for(&name, OperatorCommand::Disable, None);
    let mut harness = harness.successor(&text, &harness.core.save());
    harness.reload(&text.replace("lb_algo rr", "lb_algo wrr"));
    harness.resolve_to("web.example.com", &["203.0.113.12"]);
    assert!(harness.servers().is_empty());
    harness.reload(&vs(&rs(13, "")));
    harness.reload(&text);
    harness.resolve_to("web.example.com", &["203.0.113.12"]);
    assert!(harness.servers().is_empty());
    harness.command_for(&name, OperatorCommand::Enable, None);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn an_override_for_an_address_expires_by_the_monotonic_clock() {
    let mut harness = Harness::new(&two(""));
    let target = Target::Address { ip: address(A).ip(), port: None };
    harness.command(VS, A, OperatorCommand::Weight(7));
    harness.command_for(&target, OperatorCommand::Disable, Some(secs(60)));
    let states = harness.core.states(Some(&target), |_| Default::default());
    let shown: Vec<_> =
        states.iter().map(|it| (&*it.state, it.usable, it.usable_in_backend)).collect();
    assert_eq!(shown, [("MAINT", false, 1)]);
    harness.now.unix += secs(3600);
    harness.pass(secs(59));
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    harness.pass(secs(1));
    assert_eq!(harness.servers(), [format!("{A} 7"), format!("{B} 1")]);
    assert_eq!(harness.core.poll_timeout(), None);
}

/// `sh` and `mh` refuse the clients of a server with weight 0, unless the fallback flag is set.
#[test]
fn clients_of_a_drained_server_go_elsewhere_whatever_the_scheduler() {
    for (scheduler, falls_back) in [("sh", true), ("mh", true), ("wrr", false)] {
        let text = vs(&format!("{}{}", rs(11, ""), rs(12, "")));
        let mut harness =
            Harness::new(&text.replace("lb_algo rr", &format!("lb_algo {scheduler}")));
        let fallback = |harness: &Harness| {
            let (_, entry) = harness.kernel.services().next().unwrap();
            entry.service.flags.contains(netlink::ipvs::SchedulerFlags::FLAG_1)
        };
        assert!(!fallback(&harness));
        harness.command(VS, A, OperatorCommand::Drain { deadline: None });
        assert_eq!(harness.servers(), [format!("{A} 0"), format!("{B} 1")]);
        assert_eq!(fallback(&harness), falls_back, "{scheduler}");
        harness.connections(VS, A, 0, 0);
        assert_eq!(harness.servers(), [format!("{B} 1")]);
        assert!(!fallback(&harness));
    }
}

/// Otherwise `drain all ADDRESS:80` would miss it, and the operator would switch off a server that still has clients.
#[test]
fn server_is_also_matched_by_its_configured_ports() {
    for service in ["fwmark 1", "198.51.100.1 80"] {
        let harness = Harness::new(&format!(
            "virtual_server {service} {{\n lb_algo rr\n lb_kind DR\n protocol TCP\n \
             real_server 203.0.113.11 80 {{\n }}\n real_server 203.0.113.11 443 {{\n }}\n}}\n"
        ));
        let shown = harness.core.snapshot(&mut (), harness.now);
        let finds = |text| shown[0].select_real_servers(text).is_ok();
        assert!(finds("203.0.113.11:80") && finds("203.0.113.11:443"), "{service}");
        assert!(!finds("203.0.113.11:8080") && !finds("203.0.113.12:80"), "{service}");
    }
}
