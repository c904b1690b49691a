//! Operator overrides (drain, weight, disable, enable) work, and survive a crash and a reload.

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::Harness;
use crate::balancing::server::{Behavior, Tcp};
use crate::balancing::traffic::{connect, greeters, query_server};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("drain_waits_for_connections", drained).standfast_only(),
        Scenario::new("drain_ends_at_its_deadline", deadline).standfast_only(),
        Scenario::new("drain_with_hashed_clients", hashed).standfast_only(),
        Scenario::new("overrides_survive", overrides).standfast_only(),
    ]
}

const VS: &str = "198.51.100.100:80";

fn text(weight: u32) -> String {
    let reals: String = (1..=2)
        .map(|number| real(&format!("203.0.113.1{number} 80"), &format!("weight {weight}")))
        .collect();
    server("198.51.100.100 80", "lb_algo rr\n  lb_kind NAT\n  protocol TCP", &reals)
}

fn drained(harness: &mut Harness) {
    harness.build(2);
    let _servers = greeters(harness, 2, 80);
    harness.start(&text(3));
    harness.wait_for_entry("203.0.113.12");
    let (first, name) = connect(harness, VS, None);
    let (second, other) = connect(harness, VS, None);
    assert_ne!(name, other, "one connection each");
    let (staying, leaving) = if name == "r1" { (first, second) } else { (second, first) };
    harness.command(&format!("server drain {VS} 203.0.113.11:80"));
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 0");
    for _ in 0..4 {
        assert_eq!(query_server(harness, VS, None), "r2", "new connections go elsewhere");
    }
    let list = harness.command("server list");
    assert!(list.contains("203.0.113.11"), "{list}");
    // The server stays in the table as long as its connection is open.
    harness.wait_quiet_period();
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 0");
    drop(leaving);
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 0");
    drop(staying);
    harness.wait_for_no_entry("203.0.113.11");
    harness.command(&format!("server enable {VS} 203.0.113.11:80"));
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 3");
    harness.stop();
}

/// With a hashing scheduler, the clients of a drained server go to other servers and none is refused.
fn hashed(harness: &mut Harness) {
    harness.build(3);
    let _servers = greeters(harness, 3, 80);
    let clients: Vec<String> = (200..212).map(|host| format!("198.51.100.{host}")).collect();
    for client in &clients {
        harness.farm().client().command(&format!("ip addr add {client}/32 dev front")).expect("ip");
    }
    let reals: String =
        (1..=3).map(|number| real(&format!("203.0.113.1{number} 80"), "weight 1")).collect();
    let schedulers = [("198.51.100.100:80", "sh"), ("198.51.100.100:81", "mh")];
    let text = schedulers.map(|(at, scheduler)| {
        let settings = format!("lb_algo {scheduler}\n  lb_kind NAT\n  protocol TCP");
        server(&at.replace(':', " "), &settings, &reals)
    });
    harness.start(&text.concat());
    harness.table_until("all destinations", |lines| {
        lines.iter().filter(|line| line.starts_with("-a")).count() == 6
    });
    for (at, scheduler) in schedulers {
        let open: Vec<_> =
            clients.iter().map(|client| connect(harness, at, Some(client))).collect();
        assert!(open.iter().any(|(_, name)| name == "r1"), "{scheduler}: a client uses r1");
        let output = harness.command(&format!("server drain {at} 203.0.113.11:80"));
        assert!(output.contains("go to the other servers"), "{output}");
        for client in &clients {
            assert_ne!(query_server(harness, at, Some(client)), "r1", "{scheduler}: {client}");
        }
        // Open connections stay with their server.
        harness.wait_for_entry("-r 203.0.113.11:80 -m -w 0");
        drop(open);
        harness.command(&format!("server enable {at} 203.0.113.11:80"));
    }
    harness.stop();
}

fn deadline(harness: &mut Harness) {
    harness.build(2);
    let _servers = greeters(harness, 2, 80);
    harness.start(&text(3));
    harness.wait_for_entry("203.0.113.12");
    let open: Vec<_> = (0..2).map(|_| connect(harness, VS, None)).collect();
    harness.command(&format!("server drain {VS} 203.0.113.11:80 --deadline 2s"));
    harness.wait_for_no_entry("203.0.113.11");
    assert_eq!(query_server(harness, VS, None), "r2");
    drop(open);
    harness.stop();
}

fn overrides(harness: &mut Harness) {
    harness.build(2);
    let _servers: Vec<Tcp> = (1..=2)
        .map(|number| Tcp::serve(harness.farm().real(number), "0.0.0.0:80", Behavior::Echo))
        .collect();
    harness.start(&text(3));
    harness.wait_for_entry("203.0.113.12");
    harness.command(&format!("server weight {VS} 203.0.113.11:80 8"));
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 8");
    harness.command(&format!("server disable {VS} 203.0.113.12:80"));
    harness.wait_for_no_entry("203.0.113.12");
    let table = harness.table();
    harness.kill_balancer();
    // The new process responds once it has started.
    harness.until("the new process responds", || harness.try_command("server list"));
    assert_eq!(harness.table(), table, "the overrides survive a crash");
    // The other servers of the virtual server still follow the file.
    let third = real("203.0.113.13 80", "weight 5");
    let more = text(4)
        .replace("  real_server 203.0.113.12", &format!("{third}  real_server 203.0.113.12"));
    harness.reload(&more);
    harness.wait_for_entry("-r 203.0.113.13:80 -m -w 5");
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 8");
    harness.wait_for_no_entry("203.0.113.12");
    harness.command(&format!("server weight {VS} 203.0.113.11:80 default"));
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 4");
    harness.command(&format!("server enable {VS} 203.0.113.12:80"));
    harness.wait_for_entry("-r 203.0.113.12:80 -m -w 4");
    harness.stop();
    assert!(harness.table().is_empty(), "the table is empty after the stop");
}
