//! Operator overrides (drain, weight, disable, enable) work, and survive a crash and a reload.

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::play::Play;
use crate::balancing::server::{Manner, Tcp};
use crate::balancing::traffic::{ask, connect, greeters};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("drain_waits_for_connections", drained).standfast_only(),
        Scenario::new("drain_ends_at_its_deadline", deadline).standfast_only(),
        Scenario::new("drain_with_hashed_clients", hashed).standfast_only(),
        Scenario::new("orders_survive", orders).standfast_only(),
    ]
}

const VS: &str = "198.51.100.100:80";

fn text(weight: u32) -> String {
    let reals: String = (1..=2)
        .map(|number| real(&format!("203.0.113.1{number} 80"), &format!("weight {weight}")))
        .collect();
    server("198.51.100.100 80", "lb_algo rr\n  lb_kind NAT\n  protocol TCP", &reals)
}

fn drained(play: &mut Play) {
    play.build(2);
    let _servers = greeters(play, 2, 80);
    play.start(&text(3));
    play.has("203.0.113.12");
    let (first, name) = connect(play, VS, None);
    let (second, other) = connect(play, VS, None);
    assert_ne!(name, other, "one connection each");
    let (staying, leaving) = if name == "r1" { (first, second) } else { (second, first) };
    play.command(&format!("server drain {VS} 203.0.113.11:80"));
    play.has("-r 203.0.113.11:80 -m -w 0");
    for _ in 0..4 {
        assert_eq!(ask(play, VS, None), "r2", "new connections go elsewhere");
    }
    let list = play.command("server list");
    assert!(list.contains("203.0.113.11"), "{list}");
    // The server stays in the table as long as its connection is open.
    play.quiet();
    play.has("-r 203.0.113.11:80 -m -w 0");
    drop(leaving);
    play.has("-r 203.0.113.11:80 -m -w 0");
    drop(staying);
    play.has_no("203.0.113.11");
    play.command(&format!("server enable {VS} 203.0.113.11:80"));
    play.has("-r 203.0.113.11:80 -m -w 3");
    play.stop();
}

/// With a hashing scheduler, the clients of a drained server go to other servers and none is refused.
fn hashed(play: &mut Play) {
    play.build(3);
    let _servers = greeters(play, 3, 80);
    let clients: Vec<String> = (200..212).map(|host| format!("198.51.100.{host}")).collect();
    for client in &clients {
        play.farm().client().command(&format!("ip addr add {client}/32 dev front")).expect("ip");
    }
    let reals: String =
        (1..=3).map(|number| real(&format!("203.0.113.1{number} 80"), "weight 1")).collect();
    let schedulers = [("198.51.100.100:80", "sh"), ("198.51.100.100:81", "mh")];
    let text = schedulers.map(|(at, scheduler)| {
        let settings = format!("lb_algo {scheduler}\n  lb_kind NAT\n  protocol TCP");
        server(&at.replace(':', " "), &settings, &reals)
    });
    play.start(&text.concat());
    play.table_until("all destinations", |lines| {
        lines.iter().filter(|line| line.starts_with("-a")).count() == 6
    });
    for (at, scheduler) in schedulers {
        let open: Vec<_> = clients.iter().map(|client| connect(play, at, Some(client))).collect();
        assert!(open.iter().any(|(_, name)| name == "r1"), "{scheduler}: one of them has it");
        let told = play.command(&format!("server drain {at} 203.0.113.11:80"));
        assert!(told.contains("go to the other servers"), "{told}");
        for client in &clients {
            assert_ne!(ask(play, at, Some(client)), "r1", "{scheduler}: {client}");
        }
        // Open connections stay with their server.
        play.has("-r 203.0.113.11:80 -m -w 0");
        drop(open);
        play.command(&format!("server enable {at} 203.0.113.11:80"));
    }
    play.stop();
}

fn deadline(play: &mut Play) {
    play.build(2);
    let _servers = greeters(play, 2, 80);
    play.start(&text(3));
    play.has("203.0.113.12");
    let open: Vec<_> = (0..2).map(|_| connect(play, VS, None)).collect();
    play.command(&format!("server drain {VS} 203.0.113.11:80 --deadline 2s"));
    play.has_no("203.0.113.11");
    assert_eq!(ask(play, VS, None), "r2");
    drop(open);
    play.stop();
}

fn orders(play: &mut Play) {
    play.build(2);
    let _servers: Vec<Tcp> = (1..=2)
        .map(|number| Tcp::serve(play.farm().real(number), "0.0.0.0:80", Manner::Echoes))
        .collect();
    play.start(&text(3));
    play.has("203.0.113.12");
    play.command(&format!("server weight {VS} 203.0.113.11:80 8"));
    play.has("-r 203.0.113.11:80 -m -w 8");
    play.command(&format!("server disable {VS} 203.0.113.12:80"));
    play.has_no("203.0.113.12");
    let table = play.table();
    play.kill_balancer();
    // The new process responds once it has started.
    play.until("the successor answers", || play.try_command("server list"));
    assert_eq!(play.table(), table, "the orders survive a crash");
    // The other servers of the virtual server still follow the file.
    let third = real("203.0.113.13 80", "weight 5");
    let more = text(4)
        .replace("  real_server 203.0.113.12", &format!("{third}  real_server 203.0.113.12"));
    play.reload(&more);
    play.has("-r 203.0.113.13:80 -m -w 5");
    play.has("-r 203.0.113.11:80 -m -w 8");
    play.has_no("203.0.113.12");
    play.command(&format!("server weight {VS} 203.0.113.11:80 default"));
    play.has("-r 203.0.113.11:80 -m -w 4");
    play.command(&format!("server enable {VS} 203.0.113.12:80"));
    play.has("-r 203.0.113.12:80 -m -w 4");
    play.stop();
    assert!(play.table().is_empty(), "gone at the end");
}
