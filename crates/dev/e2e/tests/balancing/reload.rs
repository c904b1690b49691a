//! A reload applies only the differences and resets no connection. Also covers notifications for
//! added and removed servers.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lab::farm::VIP;

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::{GLOBAL, Harness};
use crate::balancing::server::{Behavior, Tcp};
use crate::balancing::traffic::echo_round_trip;

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("under_traffic", under_traffic),
        Scenario::new("failed_server_stays_out", failed_stays_out),
        Scenario::new("servers_removed_and_added", removed_and_added),
        Scenario::new("thresholds_are_applied", thresholds).standfast_only(),
        Scenario::new("group_member_removed", group_member_removed).standfast_only(),
        Scenario::new("one_changed_server_is_one_change", one_change).standfast_only(),
    ]
}

fn checked(number: usize, weight: u32) -> String {
    let block = format!(
        "weight {weight}\n    notify_up \"/run/notify.sh up r{number}\"\n    \
         notify_down \"/run/notify.sh down r{number}\"\n    TCP_CHECK {{\n      \
         connect_timeout 60\n      retry 0\n      warmup 0\n    }}"
    );
    real(&format!("203.0.113.1{number} 80"), &block)
}

fn text(settings: &str, reals: &str) -> String {
    let settings =
        format!("delay_loop 1\n  lb_algo rr\n  lb_kind NAT\n  protocol TCP\n  {settings}");
    format!("{GLOBAL}{}", server(&format!("{VIP} 80"), &settings, reals))
}

/// A client that keeps connections busy and opens new ones until it is stopped.
struct Traffic {
    stop: Arc<AtomicBool>,
    opened: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<Result<(), String>>>,
}

impl Traffic {
    /// Opens `count` long-lived connections and starts a stream of short ones.
    fn start(harness: &Harness, count: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let opened = Arc::new(AtomicUsize::new(0));
        let mut threads = Vec::new();
        for _ in 0..count {
            let mut stream = open(harness).expect("a connection");
            let stop = Arc::clone(&stop);
            threads.push(thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    echo_round_trip(&mut stream, b"still there?")
                        .map_err(|error| format!("long: {error}"))?;
                    thread::sleep(Duration::from_millis(50));
                }
                Ok(())
            }));
        }
        // New connections are opened by a thread of the client's machine.
        let (thread_stop, counter) = (Arc::clone(&stop), Arc::clone(&opened));
        let connector = harness.farm().client().run(move || {
            thread::spawn(move || {
                while !thread_stop.load(Ordering::Relaxed) {
                    let attempt = TcpStream::connect_timeout(&target(), Duration::from_secs(20));
                    let mut stream = attempt.map_err(|error| format!("connect: {error}"))?;
                    echo_round_trip(&mut stream, b"hello")
                        .map_err(|error| format!("short: {error}"))?;
                    counter.fetch_add(1, Ordering::Relaxed);
                    thread::sleep(Duration::from_millis(20));
                }
                Ok(())
            })
        });
        threads.push(connector);
        Self { stop, opened, threads }
    }

    /// Waits for some more short connections.
    #[track_caller]
    fn wait_for_connections(&self, harness: &Harness) {
        let before = self.opened.load(Ordering::Relaxed);
        harness.until("new connections", || {
            let broken = self.threads.iter().any(JoinHandle::is_finished);
            (broken || self.opened.load(Ordering::Relaxed) > before + 8).then_some(())
        });
    }

    /// Stops the client and asserts that no connection failed.
    #[track_caller]
    fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            let result = thread.join().unwrap_or_else(|_| Err("panicked".into()));
            assert_eq!(result, Ok(()), "a connection of a client broke");
        }
    }
}

fn target() -> std::net::SocketAddr {
    format!("{VIP}:80").parse().expect("an address")
}

fn open(harness: &Harness) -> std::io::Result<TcpStream> {
    harness.farm().client().run(|| TcpStream::connect_timeout(&target(), Duration::from_secs(20)))
}

fn echoes(harness: &Harness, count: usize) -> Vec<Tcp> {
    (1..=count)
        .map(|number| Tcp::serve(harness.farm().real(number), "0.0.0.0:80", Behavior::Echo))
        .collect()
}

fn under_traffic(harness: &mut Harness) {
    harness.build(3);
    let _servers = echoes(harness, 3);
    let two = checked(1, 1) + &checked(2, 1);
    harness.start(&text("", &two));
    harness.wait_for_entry("203.0.113.12");
    let traffic = Traffic::start(harness, 4);
    traffic.wait_for_connections(harness);
    let other = server(&format!("{VIP} 443"), "lb_algo rr\n  lb_kind NAT\n  protocol TCP", &two);
    // Reload with no change, another weight, another server, and another virtual server.
    harness.reload(&text("", &two));
    traffic.wait_for_connections(harness);
    harness.reload(&text("", &(checked(1, 5) + &checked(2, 1))));
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 5");
    traffic.wait_for_connections(harness);
    // Not with another scheduler: the kernel itself refuses connections while it replaces one.
    let three = two.clone() + &checked(3, 1);
    harness.reload(&text("", &three));
    harness.wait_for_entry("203.0.113.13");
    traffic.wait_for_connections(harness);
    harness.reload(&(text("", &three) + &other));
    harness.wait_for_entry("198.51.100.100:443");
    traffic.wait_for_connections(harness);
    harness.reload(&text("", &three));
    harness.wait_for_no_entry("198.51.100.100:443");
    traffic.wait_for_connections(harness);
    traffic.finish();
    harness.note_settled("table", Harness::table);
    harness.stop();
}

fn failed_stays_out(harness: &mut Harness) {
    harness.build(2);
    let mut servers = echoes(harness, 2);
    harness.start(&text("", &(checked(1, 1) + &checked(2, 1))));
    harness.wait_for_entry("203.0.113.12");
    drop(servers.pop());
    harness.wait_for_fifo("RS [203.0.113.12]:tcp:80 [198.51.100.100]:tcp:80 DOWN", 1);
    harness.wait_for_no_entry("203.0.113.12");
    harness.reload(&text("", &(checked(1, 7) + &checked(2, 9))));
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 7");
    harness.wait_quiet_period();
    harness.note_settled("table after the reload", Harness::table);
    servers.push(Tcp::serve(harness.farm().real(2), "0.0.0.0:80", Behavior::Echo));
    harness.wait_for_entry("-r 203.0.113.12:80 -m -w 9");
    harness.note_settled("table when it has returned", Harness::table);
    harness.note_settled("scripts, sorted", |harness| harness.sorted_scripts(0));
    harness.stop();
}

fn removed_and_added(harness: &mut Harness) {
    harness.build(3);
    let _servers = echoes(harness, 2);
    harness.start(&text("alpha", &(checked(1, 1) + &checked(2, 1))));
    harness.wait_for_fifo("UP", 3);
    harness.wait_for_scripts(2);
    // Removing a healthy server runs its notify_down.
    harness.reload(&text("alpha", &checked(1, 1)));
    harness.wait_for_no_entry("203.0.113.12");
    harness.note_settled("scripts when r2 has gone", |harness| harness.sorted_scripts(0));
    // Add it again, together with a server that is down from the start.
    harness.reload(&text("alpha", &(checked(1, 1) + &checked(2, 1) + &checked(3, 1))));
    harness.wait_for_entry("203.0.113.12");
    harness.wait_quiet_period();
    harness.note_settled("table with a new one that is dead", Harness::table);
    harness.note_settled("scripts, sorted", |harness| harness.sorted_scripts(0));
    harness.stop();
}

/// Keepalived 2.2.7 ignores changed thresholds.
fn thresholds(harness: &mut Harness) {
    harness.director_only();
    let limited = |upper: u32| {
        text("", &real("203.0.113.11 80", &format!("uthreshold {upper}\n    lthreshold 2")))
    };
    harness.start(&limited(10));
    harness.wait_for_entry("203.0.113.11");
    harness.reload(&limited(50));
    let wanted = "TCP 198.51.100.100:80 -> 203.0.113.11:80 upper 50 lower 2";
    harness.until("the new thresholds", || {
        let thresholds = harness.farm().thresholds().expect("ipvsadm");
        (thresholds == [wanted]).then_some(())
    });
    harness.stop();
}

/// Keepalived 2.2.7 leaves the removed members behind, without servers.
fn group_member_removed(harness: &mut Harness) {
    harness.director_only();
    let grouped = |members: &str| {
        format!("virtual_server_group G {{\n{members}}}\n")
            + &server(
                "group G",
                "lb_algo rr\n  lb_kind NAT\n  protocol TCP",
                &real("203.0.113.11 80", ""),
            )
    };
    harness.start(&grouped("  198.51.100.100 80\n  198.51.100.101-102 80\n"));
    harness.wait_for_entry("-a -t 198.51.100.102:80");
    harness.reload(&grouped("  198.51.100.100 80\n"));
    harness.wait_for_no_entry("198.51.100.101");
    harness.wait_for_no_entry("198.51.100.102");
    assert_eq!(harness.table().len(), 2, "one service, one destination");
    harness.stop();
}

/// A reload changes only what differs. The counters survive, which shows that nothing was deleted and added again.
fn one_change(harness: &mut Harness) {
    harness.build(2);
    let _servers = echoes(harness, 2);
    let two = checked(1, 1) + &checked(2, 1);
    harness.start(&text("", &two));
    harness.wait_for_entry("203.0.113.12");
    for _ in 0..4 {
        let mut stream = open(harness).expect("a connection");
        echo_round_trip(&mut stream, b"hello").expect("an echo");
    }
    // The kernel adds up its counters every two seconds.
    let connections = |harness: &Harness| -> Vec<String> {
        // A list of all services may have it twice: see `Farm::table`.
        let text = harness.run("ipvsadm -Ln -t 198.51.100.100:80 --stats --exact");
        let line = |line: &str| line.split_whitespace().take(3).collect::<Vec<_>>().join(" ");
        text.lines().filter(|it| it.contains(":80")).map(line).collect()
    };
    let counted = ["TCP 198.51.100.100:80 4", "-> 203.0.113.11:80 2", "-> 203.0.113.12:80 2"];
    harness
        .until("four connections are counted", || (connections(harness) == counted).then_some(()));
    harness.reload(&text("lb_algo wrr", &(checked(1, 1) + &checked(2, 8))));
    harness.wait_for_entry("-r 203.0.113.12:80 -m -w 8");
    harness.wait_for_entry("-s wrr");
    assert_eq!(connections(harness), counted, "the counters survive");
    harness.stop();
}
