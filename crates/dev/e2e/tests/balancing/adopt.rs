//! After `kill -9` of the balancer process, traffic continues, and the new process adopts the table
//! without changes or notifications.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::{GLOBAL, Harness};
use crate::balancing::server::Behavior;
use crate::balancing::server::Tcp;
use crate::balancing::traffic::{connect, echo_round_trip, greeters, query_server};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("killed_balancer", killed).standfast_only(),
        Scenario::new("killed_twice_with_a_failed_server", killed_with_failed).standfast_only(),
        Scenario::new("killed_daemon", killed_daemon),
    ]
}

fn text() -> String {
    let reals: String = (1..=2)
        .map(|number| {
            let block = format!(
                "weight {number}\n    notify_up \"/run/notify.sh up r{number}\"\n    \
                 notify_down \"/run/notify.sh down r{number}\"\n    TCP_CHECK {{\n      \
                 connect_timeout 60\n      retry 0\n      warmup 0\n    }}"
            );
            real(&format!("203.0.113.1{number} 80"), &block)
        })
        .collect();
    let settings = "delay_loop 1\n  lb_algo rr\n  lb_kind NAT\n  protocol TCP\n  \
                    quorum_up \"/run/notify.sh quorum up\"\n  quorum_down \"/run/notify.sh quorum down\"";
    format!("{GLOBAL}{}", server("198.51.100.100 80", settings, &reals))
}

fn killed(harness: &mut Harness) {
    harness.build(2);
    let servers = greeters(harness, 2, 80);
    harness.start(&text());
    harness.wait_for_entry("203.0.113.12");
    harness.wait_for_fifo("VS ", 1);
    harness.wait_for_scripts(1);
    let (table, fifo, scripts) = (harness.table(), harness.fifo(), harness.scripts());
    let (mut open, _) = connect(harness, "198.51.100.100:80", None);
    harness.kill_balancer();
    // Clients that connect during the restart are served.
    for _ in 0..4 {
        query_server(harness, "198.51.100.100:80", None);
        assert_eq!(harness.table(), table, "the table does not change");
    }
    let before: usize = servers.iter().map(Tcp::count).sum();
    harness.until("the new process checks the servers", || {
        (servers.iter().map(Tcp::count).sum::<usize>() > before + 3).then_some(())
    });
    assert_eq!(harness.table(), table, "the successor changes nothing");
    assert_eq!(harness.fifo(), fifo, "no notification is sent");
    assert_eq!(harness.scripts(), scripts, "no script runs");
    // The old connection still works.
    use std::io::Write as _;
    open.write_all(b"still there").expect("the connection is open");
    harness.stop();
    assert!(harness.table().is_empty(), "the table is empty after the stop");
}

fn killed_with_failed(harness: &mut Harness) {
    harness.build(2);
    let mut servers = greeters(harness, 2, 80);
    harness.start(&text());
    harness.wait_for_entry("203.0.113.12");
    drop(servers.pop());
    harness.wait_for_fifo("RS [203.0.113.12]:tcp:80 [198.51.100.100]:tcp:80 DOWN", 1);
    harness.wait_for_no_entry("203.0.113.12");
    let (table, fifo) = (harness.table(), harness.fifo());
    for _ in 0..2 {
        harness.kill_balancer();
        let before = servers[0].count();
        harness.until("the new process runs checks", || {
            (servers[0].count() > before + 1).then_some(())
        });
        assert_eq!(harness.table(), table, "the failed server stays out");
        assert_eq!(harness.fifo(), fifo, "no notification is sent");
    }
    servers.push(Tcp::serve(harness.farm().real(2), "0.0.0.0:80", Behavior::Echo));
    harness.wait_for_fifo("RS [203.0.113.12]:tcp:80 [198.51.100.100]:tcp:80 UP", 1);
    harness.wait_for_entry("-r 203.0.113.12:80 -m -w 2");
    harness.stop();
}

/// The whole daemon is killed and restarted, as after a crash. Connections survive.
fn killed_daemon(harness: &mut Harness) {
    harness.build(2);
    let _servers: Vec<Tcp> = (1..=2)
        .map(|number| Tcp::serve(harness.farm().real(number), "0.0.0.0:80", Behavior::Echo))
        .collect();
    harness.start(&text());
    harness.wait_for_entry("203.0.113.12");
    let mut stream = harness
        .farm()
        .client()
        .run(|| std::net::TcpStream::connect("198.51.100.100:80").expect("a connection"));
    echo_round_trip(&mut stream, b"hello").expect("an echo");
    // Stop all processes first, because a child that notices its parent's death cleans up.
    for pid in harness.farm().daemon().tree() {
        let _ = kill(Pid::from_raw(pid), Signal::SIGSTOP);
    }
    harness.farm().daemon().kill_tree();
    echo_round_trip(&mut stream, b"alone").expect("an echo while no daemon runs");
    // Zombies are not reaped here, and Keepalived would take them for running processes.
    for name in ["keepalived", "checkers"] {
        let _ =
            std::fs::remove_file(harness.farm().director().outer_path(&format!("/run/{name}.pid")));
    }
    harness.start(&text());
    harness.wait_for_log("Gained quorum");
    harness.wait_quiet_period();
    echo_round_trip(&mut stream, b"again").expect("an echo after the start");
    harness.note_settled("table", Harness::table);
    harness.stop();
    let table = harness.table();
    harness.note_all("table after the end", table);
}
