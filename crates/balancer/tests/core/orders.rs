//! What an operator orders: drain, disable, enable and weights.

use standfast_balancer::core::{Input, Order, Refused, Weight};

use crate::world::{World, address, rs, secs, vs, vs_key};
use crate::{A, B, VS, two};

#[test]
fn drain_takes_no_new_connections_and_ends_when_none_is_open() {
    let mut world = World::new(&two(""));
    world.told();
    world.order(VS, A, Order::Drain { deadline: None }).unwrap();
    assert_eq!(world.servers(), [format!("{A} 0"), format!("{B} 1")]);
    let draining = world.core.draining();
    assert_eq!(draining.len(), 1);
    assert_eq!(draining[0].destinations.len(), 1);
    world.connections(VS, A, 3, 1);
    world.connections(VS, A, 0, 1);
    assert_eq!(world.servers(), [format!("{A} 0"), format!("{B} 1")]);
    assert_eq!(
        world.told()[0],
        "Draining service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80"
    );
    world.connections(VS, A, 0, 0);
    assert_eq!(
        world.told(),
        [
            "Drained service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80: no connection is open"
        ]
    );
    assert_eq!(world.servers(), [format!("{B} 1")]);
    assert!(world.core.draining().is_empty());
    world.down(A, 0);
    world.up(A, 0);
    assert_eq!(world.servers(), [format!("{B} 1")], "a check does not undo it");
    world.order(VS, A, Order::Enable).unwrap();
    assert_eq!(world.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn connections_that_are_closing_hold_a_drain_for_ten_seconds() {
    let mut world = World::new(&two(""));
    world.order(VS, A, Order::Drain { deadline: None }).unwrap();
    world.connections(VS, A, 0, 2);
    world.pass(secs(9));
    world.connections(VS, A, 0, 2);
    world.connections(VS, A, 1, 1);
    world.pass(secs(5));
    world.connections(VS, A, 0, 2);
    world.pass(secs(9));
    world.connections(VS, A, 0, 2);
    assert_eq!(world.servers(), [format!("{A} 0"), format!("{B} 1")]);
    world.pass(secs(1));
    world.connections(VS, A, 0, 2);
    assert_eq!(world.servers(), [format!("{B} 1")]);
}

#[test]
fn what_udp_has_is_not_closing() {
    let mut world = World::new(&two("").replace("protocol TCP", "protocol UDP"));
    let key = world.core.plans().next().unwrap().key.clone();
    world.core.order(&key, address(A), Order::Drain { deadline: None }, world.now).unwrap();
    world.settle();
    let count = |inactive| Input::Connections {
        service: key.clone(),
        server: address(A),
        active: 0,
        inactive,
    };
    world.input(count(1));
    world.pass(secs(100));
    world.input(count(1));
    assert_eq!(world.servers().len(), 2);
    world.input(count(0));
    assert_eq!(world.servers(), [format!("{B} 1")]);
}

#[test]
fn drain_ends_at_its_deadline() {
    let mut world = World::new(&two(""));
    world.order(VS, A, Order::Drain { deadline: Some(secs(30)) }).unwrap();
    // Three more are closing: they are over.
    world.connections(VS, A, 2, 3);
    world.pass(secs(29));
    assert_eq!(world.servers(), [format!("{A} 0"), format!("{B} 1")]);
    world.told();
    world.pass(secs(1));
    assert_eq!(
        world.told(),
        ["Drained service [203.0.113.11]:tcp:80 of VS [198.51.100.1]:tcp:80: the time is up, 2 \
          connections left"]
    );
    assert_eq!(world.servers(), [format!("{B} 1")]);
    assert_eq!(world.core.poll_timeout(), None);
}

#[test]
fn a_draining_server_that_fails_is_out_at_once() {
    let mut world = World::new(&two(""));
    world.order(VS, A, Order::Drain { deadline: Some(secs(30)) }).unwrap();
    world.down(A, 0);
    assert_eq!(world.servers(), [format!("{B} 1")]);
    assert_eq!(world.core.poll_timeout(), None);
    assert!(world.core.draining().is_empty());
}

#[test]
fn what_is_open_goes_on_while_the_sorry_server_answers() {
    let mut world = World::new(&two("quorum 2\nsorry_server 203.0.113.99 80"));
    world.order(VS, A, Order::Drain { deadline: None }).unwrap();
    assert_eq!(
        world.servers(),
        [format!("{A} 0"), "203.0.113.99:80 1".into()],
        "a drained server weighs nothing for the quorum"
    );
    world.order(VS, A, Order::Enable).unwrap();
    assert_eq!(world.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn disable_takes_out_at_once_or_weighs_nothing() {
    let mut world = World::new(&vs(&format!("{}{}", rs(11, "inhibit_on_failure"), rs(12, ""))));
    world.order(VS, A, Order::Disable).unwrap();
    world.order(VS, B, Order::Disable).unwrap();
    assert_eq!(world.servers(), [format!("{A} 0")]);
    let told = world.told();
    assert!(told.iter().any(|line| line.starts_with("Lost quorum")), "{told:?}");
    world.order(VS, B, Order::Drain { deadline: None }).unwrap();
    assert_eq!(world.servers(), [format!("{A} 0")], "it is out already");
}

/// The kernel sends the clients that are bound to a server there, whatever it weighs.
#[test]
fn an_inhibited_server_that_is_ordered_out_keeps_no_clients() {
    for binding in ["lb_algo rr\n persistence_timeout 300", "lb_algo dh"] {
        let text = vs(&format!("inhibit_on_failure\n{}{}", rs(11, ""), rs(12, "")));
        let mut world = World::new(&text.replace("lb_algo rr", binding));
        world.order(VS, A, Order::Disable).unwrap();
        world.order(VS, B, Order::Drain { deadline: None }).unwrap();
        assert_eq!(world.servers(), [format!("{B} 0")], "{binding}");
        world.connections(VS, B, 0, 0);
        assert!(world.servers().is_empty(), "{binding}");
    }
}

#[test]
fn a_weight_by_order_counts_until_enable() {
    let mut world = World::new(&two(""));
    world.order(VS, A, Order::Weight(9)).unwrap();
    assert_eq!(world.servers(), [format!("{A} 9"), format!("{B} 1")]);
    world.weigh(A, 0, Some(Weight::Add(100)));
    assert_eq!(world.servers(), [format!("{A} 9"), format!("{B} 1")]);
    world.order(VS, A, Order::Disable).unwrap();
    world.order(VS, A, Order::Weight(4)).unwrap();
    assert_eq!(world.servers(), [format!("{A} 4"), format!("{B} 1")], "the latest counts");
    world.order(VS, A, Order::Enable).unwrap();
    assert_eq!(world.servers(), [format!("{A} 101"), format!("{B} 1")]);
    world.told();
    world.order(VS, A, Order::Enable).unwrap();
    assert!(world.told().is_empty());
}

#[test]
fn an_order_for_a_name_lasts_as_long_as_the_file_has_the_name() {
    let text = vs(" real_server web.example.com 80 {\n }\n");
    let mut world = World::new(&text);
    world.resolve_to("web.example.com", &["203.0.113.11"]);
    world.order(VS, A, Order::Disable).unwrap();
    world.core.extend_to_name(&vs_key(VS), address(A));
    let mut world = World::resumed(&text, &world.core.save(), world.now);
    world.reload(&text.replace("lb_algo rr", "lb_algo wrr"));
    world.resolve_to("web.example.com", &["203.0.113.12"]);
    assert!(world.servers().is_empty());
    world.reload(&vs(&rs(13, "")));
    world.reload(&text);
    world.resolve_to("web.example.com", &["203.0.113.12"]);
    assert_eq!(world.servers(), [format!("{B} 1")]);
}

#[test]
fn orders_for_nobody_are_refused() {
    let mut world = World::new(&two(""));
    assert_eq!(
        world.order("198.51.100.7:80", A, Order::Disable),
        Err(Refused::NoVirtualServer(vs_key("198.51.100.7:80")))
    );
    assert_eq!(
        world.order(VS, "203.0.113.77:80", Order::Disable),
        Err(Refused::NoRealServer {
            virtual_server: "[198.51.100.1]:tcp:80".into(),
            server: address("203.0.113.77:80"),
        })
    );
    assert_eq!(world.order(VS, A, Order::Weight(1 << 31)), Err(Refused::Weight(1 << 31)));
    assert!(world.told().iter().all(|line| !line.contains("operator")));
}

/// `sh` and `mh` refuse the clients of a server that weighs nothing, unless they may fall back.
#[test]
fn clients_of_a_drained_server_go_elsewhere_whatever_the_scheduler() {
    for (scheduler, falls_back) in [("sh", true), ("mh", true), ("wrr", false)] {
        let text = vs(&format!("{}{}", rs(11, ""), rs(12, "")));
        let mut world = World::new(&text.replace("lb_algo rr", &format!("lb_algo {scheduler}")));
        let fallback = |world: &World| {
            let (_, entry) = world.kernel.services().next().unwrap();
            entry.service.flags.contains(netlink::ipvs::SchedulerFlags::FLAG_1)
        };
        assert!(!fallback(&world));
        world.order(VS, A, Order::Drain { deadline: None }).unwrap();
        assert_eq!(world.servers(), [format!("{A} 0"), format!("{B} 1")]);
        assert_eq!(fallback(&world), falls_back, "{scheduler}");
        world.connections(VS, A, 0, 0);
        assert_eq!(world.servers(), [format!("{B} 1")]);
        assert!(!fallback(&world));
    }
}

/// Else `drain all ADDRESS:80` leaves it its clients, and whoever waits for that switches it off.
#[test]
fn a_server_is_also_called_by_the_ports_that_the_file_gives_it() {
    for service in ["fwmark 1", "198.51.100.1 80"] {
        let world = World::new(&format!(
            "virtual_server {service} {{\n lb_algo rr\n lb_kind DR\n protocol TCP\n \
             real_server 203.0.113.11 80 {{\n }}\n real_server 203.0.113.11 443 {{\n }}\n}}\n"
        ));
        let shown = world.core.snapshot(&mut (), world.now);
        let finds = |text| shown[0].real_servers_called(text).is_ok();
        assert!(finds("203.0.113.11:80") && finds("203.0.113.11:443"), "{service}");
        assert!(!finds("203.0.113.11:8080") && !finds("203.0.113.12:80"), "{service}");
    }
}
