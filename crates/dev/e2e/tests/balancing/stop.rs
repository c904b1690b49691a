//! What remains in the kernel after a stop, and what a start cleans up.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::{GLOBAL, Harness, LIMIT};

pub(crate) fn scenarios() -> Vec<Scenario> {
    let scenario = |name, settings: &'static str, arguments: &'static [&'static str]| {
        Scenario::new(name, move |harness| stop(harness, settings, arguments))
    };
    vec![
        scenario("planned", "", &["-D", "-C"]),
        scenario("keeping_the_table", "", &["-D", "-C", "-I"]),
        scenario("flush_at_start", "lvs_flush", &["-D", "-C"]),
        scenario("flush_on_stop", "lvs_flush_on_stop", &["-D", "-C"]),
        scenario("flush_own_on_stop", "lvs_flush_on_stop VS", &["-D", "-C"]),
        Scenario::new("with_vrrp_beside", with_vrrp),
        Scenario::new("after_a_role_that_hangs", hanging).standfast_only(),
    ]
}

fn text(global: &str) -> String {
    let global = GLOBAL.replace("global_defs {", &format!("global_defs {{\n  {global}"));
    let one = real("203.0.113.11 80", "notify_down \"/run/notify.sh down r1\"");
    let settings = "lb_algo rr\n  lb_kind NAT\n  protocol TCP\n  \
                    quorum_down \"/run/notify.sh quorum down\"";
    let omega = format!("{settings}\n  omega");
    global
        + &server("198.51.100.100 80", settings, &one)
        + &server("198.51.100.100 81", &omega, &one.replace("r1", "r1 of omega"))
}

fn stop(harness: &mut Harness, global: &str, arguments: &[&str]) {
    harness.director_only();
    harness.run("ipvsadm -A -t 198.51.100.77:80 -s lc");
    harness.run("ipvsadm -a -t 198.51.100.77:80 -r 203.0.113.70:80 -m -w 7");
    harness.start_with(&text(global), arguments);
    harness.wait_for_entry("-a -t 198.51.100.100:81");
    harness.note_settled("table", Harness::table);
    harness.wait_for_fifo("VS ", 2);
    harness.stop();
    let table = harness.table();
    harness.note_all("table after the end", table);
    // With a flush Keepalived sends no notifications for real servers, and its scripts may be killed when it exits.
    harness.wait_stable(Harness::fifo);
    harness.note_settled("FIFO", |harness| {
        let mut fifo = harness.fifo();
        fifo.retain(|line| line.starts_with("VS ") || !global.contains("flush_on_stop"));
        fifo
    });
    if harness.is_standfast() && !arguments.contains(&"-I") {
        let mut scripts = harness.wait_for_scripts(2);
        scripts.sort();
        assert_eq!(scripts, ["down r1 of omega", "quorum down"]);
    }
}

/// A stop cleans up after a hung role, even if the process that cleans up is killed too.
fn hanging(harness: &mut Harness) {
    harness.director_only();
    let text = format!("child_wait_time 1\n{}", text("lvs_sync_daemon lo"));
    // Returns whether the supervisor had to clean up itself.
    let mut stop = |arguments: &[&str], twice: bool| {
        harness.start_with(&text, arguments);
        harness.wait_for_log("Startup complete");
        assert!(harness.run("ipvsadm -Ln --daemon").contains("master"));
        let (table, role) = (harness.table(), harness.balancer());
        kill(Pid::from_raw(role), Signal::SIGSTOP).expect("the role is there");
        let daemon = harness.farm().daemon();
        daemon.signal(Signal::SIGTERM);
        if twice {
            daemon.kill_next_role(role, LIMIT);
        }
        assert!(daemon.wait_exit(LIMIT).expect("ends").success());
        assert_eq!(harness.table(), if arguments.contains(&"-I") { table } else { Vec::new() });
        assert_eq!(harness.run("ipvsadm -Ln --daemon").trim(), "");
        harness.wait_for_log("Stopped Standfast");
        !harness.log_lines(&["cleaning up in the supervisor"]).is_empty()
    };
    assert!(!stop(&["-C", "-I"], false));
    // The process that cleans up can be done before it is killed.
    assert!((0..10).any(|_| stop(&["-C"], true)), "the second process was never killed in time");
}

/// VRRP and the balancer in one daemon: a stop ends both.
fn with_vrrp(harness: &mut Harness) {
    harness.build(1);
    let vrrp = "vrrp_instance V {\n  interface front\n  virtual_router_id 51\n  priority 150\n  \
                version 3\n  advert_int 0.2\n  virtual_ipaddress {\n    198.51.100.111/32\n  }\n}\n";
    let text = format!("{}{vrrp}", text(""));
    harness.start_with(&text, &["-D"]);
    harness.wait_for_entry("-a -t 198.51.100.100:81");
    harness.until("the virtual address", || {
        harness.run("ip -br addr show dev front").contains("198.51.100.111").then_some(())
    });
    assert_eq!(harness.farm().daemon().roles().len(), 2, "two children");
    harness.farm().daemon().signal(Signal::SIGTERM);
    let status = harness.farm().daemon().wait_exit(LIMIT).expect("ends");
    assert!(status.success(), "ended with {status}");
    let left = harness.run("ip -br addr show dev front");
    assert!(!left.contains("198.51.100.111"), "the address is gone: {left}");
    let table = harness.table();
    harness.note_all("table after the end", table);
}
