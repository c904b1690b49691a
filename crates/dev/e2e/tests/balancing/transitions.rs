//! What happens when servers fail and return: quorum, hysteresis, sorry server, inhibit, alpha,
//! omega; the lines of the FIFO, the scripts' arguments, the log.

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::{GLOBAL, Harness};
use crate::balancing::server::{Behavior, Tcp};

pub(crate) fn scenarios() -> Vec<Scenario> {
    let scenario = |name, settings: &'static str, each: &'static str| {
        Scenario::new(name, move |harness| fail_and_recover(harness, settings, each))
    };
    vec![
        scenario("one_after_another", "", ""),
        scenario("sorry_server", "sorry_server 203.0.113.19 80", ""),
        scenario(
            "sorry_server_inhibited",
            "sorry_server 203.0.113.19 80\n  sorry_server_inhibit",
            "",
        ),
        scenario("inhibited", "", "inhibit_on_failure"),
        scenario(
            "inhibited_with_sorry_server",
            "sorry_server 203.0.113.19 80",
            "inhibit_on_failure",
        ),
        scenario("quorum", "quorum 4\n  hysteresis 1", ""),
        scenario("quorum_and_sorry_server", "quorum 4\n  sorry_server 203.0.113.19 80", ""),
        scenario(
            "quorum_inhibited",
            "quorum 4\n  sorry_server 203.0.113.19 80",
            "inhibit_on_failure",
        ),
        scenario("alpha", "alpha", ""),
        scenario("omega", "omega", ""),
        scenario("alpha_and_omega", "alpha\n  omega\n  sorry_server 203.0.113.19 80", ""),
        Scenario::new("alpha_with_dead_servers", dead_from_the_start),
        Scenario::new("dead_at_start_without_alpha", dead_without_alpha),
        Scenario::new("notifications_at_start", notified_at_start),
        Scenario::new("ha_suspend", suspended),
    ]
}

/// Three real servers with weights 3, 2 and 1 that are checked every second.
fn text(settings: &str, each: &str) -> String {
    let servers: String = (1..=3)
        .map(|number| {
            let block = format!(
                "weight {}\n    {each}\n    notify_up \"/run/notify.sh up r{number}\"\n    \
                 notify_down \"/run/notify.sh down r{number}\"\n    TCP_CHECK {{\n      \
                 connect_timeout 60\n      retry 0\n      warmup 0\n    }}",
                4 - number
            );
            real(&format!("203.0.113.1{number} 80"), &block)
        })
        .collect();
    let settings = format!(
        "delay_loop 1\n  lb_algo rr\n  lb_kind NAT\n  protocol TCP\n  {settings}\n  \
         quorum_up \"/run/notify.sh quorum up\"\n  quorum_down \"/run/notify.sh quorum down\""
    );
    format!("{GLOBAL}{}", server("198.51.100.100 80", &settings, &servers))
}

/// The starts of the log lines that operators search for.
const LOGGED: &[&str] = &[
    "Removing service",
    "Adding service",
    "Disabling service",
    "Enabling service",
    "Gained quorum",
    "Lost quorum",
    "Adding sorry server",
    "Removing sorry server",
    "Disabling sorry server",
    "Enabling sorry server",
    "Removing alive servers",
    "Adding alive servers",
    "Removing the pool",
    "Shutting down service",
];

fn serve(harness: &Harness, number: usize) -> Tcp {
    Tcp::serve(harness.farm().real(number), "0.0.0.0:80", Behavior::Greet("ok"))
}

/// How many notifications and log lines have been noted. Script calls are sorted, because scripts run concurrently.
#[derive(Default)]
struct Progress {
    fifo: usize,
    scripts: usize,
    logged: usize,
}

impl Progress {
    /// As [`Progress::note`], for events in random order. The log depends on that order, so it is skipped.
    fn note_sorted(&mut self, harness: &mut Harness, title: &str) {
        harness.wait_stable(Harness::fifo);
        harness.note_settled(&format!("table when {title}"), Harness::table);
        harness.note_settled("notifications, sorted", |harness| {
            let mut events = [harness.scripts(), harness.fifo()].concat();
            events.sort();
            events
        });
        // The log is read by another thread.
        harness.wait_stable(|harness| harness.log_lines(LOGGED));
        (self.fifo, self.scripts) = (harness.fifo().len(), harness.scripts().len());
        self.logged = harness.log_lines(LOGGED).len();
    }

    /// Notes the state after a planned stop. Keepalived may kill its last scripts when it exits; Standfast runs them
    /// all.
    fn note_end(&mut self, harness: &mut Harness) {
        let table = harness.table();
        harness.note_all("table when it has ended", table);
        harness.wait_stable(Harness::fifo);
        let count =
            self.fifo + harness.note_settled("FIFO", |harness| harness.fifo().split_off(self.fifo));
        harness.note_settled("log", |harness| harness.log_lines(LOGGED).split_off(self.logged));
        if harness.is_standfast() {
            let calls = harness.wait_for_scripts(count);
            assert_eq!(calls.len(), count, "each line has its script: {calls:?}");
        }
    }

    fn note(&mut self, harness: &mut Harness, title: &str) {
        // Allow time for an unexpected change.
        harness.wait_stable(Harness::fifo);
        harness.note_settled(&format!("table when {title}"), Harness::table);
        self.fifo += harness.note_settled("FIFO", |harness| harness.fifo().split_off(self.fifo));
        self.scripts +=
            harness.note_settled("scripts", |harness| harness.sorted_scripts(self.scripts));
        self.logged +=
            harness.note_settled("log", |harness| harness.log_lines(LOGGED).split_off(self.logged));
    }
}

/// All up; then r2, r1 and r3 fail, and return in the same order; then a planned stop.
fn fail_and_recover(harness: &mut Harness, settings: &str, each: &str) {
    harness.build(3);
    let mut progress = Progress::default();
    let mut servers: Vec<Option<Tcp>> =
        (1..=3).map(|number| Some(serve(harness, number))).collect();
    harness.start(&text(settings, each));
    harness.table_until("all three", |lines| {
        lines.iter().filter(|it| it.starts_with("-a")).count() >= 3
    });
    // Once each server has been checked, the startup events are over.
    harness.until("checks", || {
        servers.iter().flatten().all(|server| server.count() >= 2).then_some(())
    });
    if settings.contains("alpha") {
        // All three come up at the same moment, in random order.
        progress.note_sorted(harness, "all are up");
    } else {
        progress.note(harness, "all are up");
    }
    let rs = |number: usize| format!("RS [203.0.113.1{number}]:tcp:80");
    let ups = harness
        .fifo()
        .iter()
        .filter(|line| line.starts_with("RS ") && line.ends_with("UP"))
        .count();
    for number in [2, 1, 3] {
        servers[number - 1] = None;
        harness.wait_for_fifo(&format!("{} [198.51.100.100]:tcp:80 DOWN", rs(number)), 1);
        progress.note(harness, &format!("r{number} is down"));
    }
    let each_before = ups / 3;
    for number in [2, 1, 3] {
        servers[number - 1] = Some(serve(harness, number));
        harness
            .wait_for_fifo(&format!("{} [198.51.100.100]:tcp:80 UP", rs(number)), each_before + 1);
        progress.note(harness, &format!("r{number} is up again"));
    }
    harness.stop();
    progress.note_end(harness);
}

fn dead_from_the_start(harness: &mut Harness) {
    harness.build(3);
    let mut progress = Progress::default();
    let sorry = "alpha\n  sorry_server 203.0.113.19 80";
    harness.start(&text(sorry, ""));
    harness.wait_for_entry("203.0.113.19");
    harness.wait_quiet_period();
    progress.note(harness, "all are down");
    let _r3 = serve(harness, 3);
    harness.wait_for_fifo("RS [203.0.113.13]:tcp:80 [198.51.100.100]:tcp:80 UP", 1);
    progress.note(harness, "one is up");
    harness.stop();
    progress.note_end(harness);
}

fn dead_without_alpha(harness: &mut Harness) {
    harness.build(3);
    let mut progress = Progress::default();
    harness.start(&text("", ""));
    harness.wait_for_fifo("DOWN", 4);
    // All three fail in the same moment.
    progress.note_sorted(harness, "all are down");
    harness.stop();
}

fn notified_at_start(harness: &mut Harness) {
    harness.build(3);
    let mut progress = Progress::default();
    let servers: Vec<Tcp> = (1..=3).map(|number| serve(harness, number)).collect();
    let text = text("", "").replace("global_defs {", "global_defs {\n  rs_init_notifies");
    harness.start(&text);
    harness.until("checks", || servers.iter().all(|server| server.count() >= 2).then_some(()));
    progress.note(harness, "all are up");
    harness.stop();
    progress.note_end(harness);
}

/// Checks run while the virtual address is on this host, and only then.
fn suspended(harness: &mut Harness) {
    harness.build(1);
    let server = serve(harness, 1);
    let block = "TCP_CHECK {\n      connect_timeout 60\n      warmup 0\n    }";
    let settings = "delay_loop 1\n  lb_algo rr\n  lb_kind NAT\n  protocol TCP\n  ha_suspend";
    let text = crate::balancing::cases::server(
        "198.51.100.100 80",
        settings,
        &real("203.0.113.11 80", block),
    );
    harness.start(&format!("{GLOBAL}{text}"));
    let wait_for_checks = |harness: &Harness| {
        let before = server.count();
        harness.until("checks", || (server.count() > before + 1).then_some(()));
    };
    wait_for_checks(harness);
    for round in 0..2 {
        harness.run("ip addr del 198.51.100.100/32 dev front");
        // A running check may still finish, and the daemon needs time to notice the change.
        let last = harness.wait_stable(|_| server.count());
        harness.wait_quiet_period();
        harness.wait_quiet_period();
        assert!(server.count() <= last + 1, "round {round}: checks ran without the address");
        harness.run("ip addr add 198.51.100.100/32 dev front");
        wait_for_checks(harness);
    }
    let table = harness.table();
    harness.note_all("table", table);
    harness.stop();
}
