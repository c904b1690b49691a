//! Notifications to scripts and FIFOs: arguments, lines and order.

use std::time::Duration;

use e2e::fifo::Fifo;
use lab::crafted::CraftedAdvert;

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP, scripts};
use crate::differential::stage::{SLACK, Stage, s};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("arguments_of_notify", arguments).scripts().alone(),
    Scenario::new("scripts_of_each_state", each_state).scripts().alone(),
    Scenario::new("lines_of_the_fifo", fifo).alone(),
    Scenario::new("lines_of_a_group", group_lines).alone().links(2),
    Scenario::new("priority_changes_are_notified", priority_changes).alone(),
    Scenario::new("lower_priority_master_is_notified", lower_priority).scripts().alone(),
    Scenario::new("fault_is_notified", fault).scripts().alone(),
    Scenario::new("instance_that_reload_deletes_is_notified", deleted).alone(),
];

fn global() -> String {
    format!("global_defs {{\n{}}}", scripts())
}

/// A script that appends its name and arguments as one line.
fn logging_script(name: &str) -> String {
    format!("#!/bin/sh\necho \"{name} $*\" >> /tmp/notified\n")
}

fn expect_calls(stage: &Stage, node: usize, limit: Duration, lines: &[&str]) {
    stage.wait_file(node, "/tmp/notified", limit, |text| {
        let all: Vec<&str> = text.lines().collect();
        (all == lines).then_some(())
    });
}

fn arguments(stage: &mut Stage) {
    let conf = Conf::v3()
        .priority(150)
        .preceded_by(global())
        .with("notify \"/run/notify.sh one 'two three'\"");
    stage.lab.write(1, "/run/notify.sh", &logging_script("notify")).expect("write");
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    let backup = "notify one two three INSTANCE A BACKUP 150";
    let master = "notify one two three INSTANCE A MASTER 150";
    expect_calls(stage, 1, s(1.0), &[backup, master]);
    stage.stop(1);
    let stop = "notify one two three INSTANCE A STOP 150";
    expect_calls(stage, 1, s(1.0), &[backup, master, stop]);
}

fn each_state(stage: &mut Stage) {
    let mut conf = Conf::v3().priority(150).preceded_by(global());
    for state in ["master", "backup", "fault", "stop"] {
        conf = conf.with(format!("notify_{state} \"/run/{state}.sh arg\""));
        stage.lab.write(1, &format!("/run/{state}.sh"), &logging_script(state)).expect("write");
    }
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    expect_calls(stage, 1, s(1.0), &["backup arg", "master arg"]);
    let pulled = stage.lab.pull(1, 0).expect("pull");
    stage.wait_released(1, VIP, pulled, s(0.0));
    expect_calls(stage, 1, s(1.0), &["backup arg", "master arg", "fault arg"]);
    let plugged = stage.lab.plug(1, 0).expect("plug");
    stage.wait_acquired(1, VIP, plugged, conf.down());
    let five = ["backup arg", "master arg", "fault arg", "backup arg", "master arg"];
    expect_calls(stage, 1, s(1.0), &five);
    stage.stop(1);
    expect_calls(stage, 1, s(1.0), &[&five[..], &["stop arg"]].concat());
}

/// Asserts that the FIFO starts with these lines.
#[track_caller]
fn expect_lines(fifo: &Fifo, limit: Duration, expected: &[&str]) {
    assert_eq!(first_lines(fifo, limit, expected.len()), expected, "lines of the FIFO");
}

/// Waits for `count` lines; returns fewer if they do not come.
fn first_lines(fifo: &Fifo, limit: Duration, count: usize) -> Vec<String> {
    let lines = fifo.lines.wait(limit + SLACK, |all| all.get(..count).map(<[String]>::to_vec));
    lines.unwrap_or_else(|| fifo.lines.entries())
}

fn with_fifo(extra: &str) -> String {
    format!("global_defs {{\n  vrrp_notify_fifo /tmp/fifo\n{extra}}}")
}

fn fifo(stage: &mut Stage) {
    let conf = Conf::v3().priority(150).preceded_by(with_fifo(""));
    let fifo = Fifo::make(stage.lab.node(1), "/tmp/fifo");
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    let backup = "INSTANCE \"A\" BACKUP 150";
    let master = "INSTANCE \"A\" MASTER 150";
    expect_lines(&fifo, s(0.5), &[backup, master]);
    stage.lab.pull(1, 0).expect("pull");
    let fault = "INSTANCE \"A\" FAULT 150";
    expect_lines(&fifo, s(0.5), &[backup, master, fault]);
    stage.lab.plug(1, 0).expect("plug");
    let five = [backup, master, fault, backup, master];
    expect_lines(&fifo, conf.down(), &five);
    stage.stop(1);
    expect_lines(&fifo, s(0.5), &[&five[..], &["INSTANCE \"A\" STOP 150"]].concat());
}

fn group_lines(stage: &mut Stage) {
    let a = Conf::v3()
        .priority(150)
        .preceded_by(with_fifo(""))
        .preceded_by("vrrp_sync_group G {\n  group {\n    A\n    B\n  }\n}");
    let b = Conf::v3().priority(150).name("B", 52).on("eth1").vips(&["203.0.113.100"]);
    let fifo = Fifo::make(stage.lab.node(1), "/tmp/fifo");
    let started = stage.start_text(1, &format!("{a}{b}"));
    stage.wait_acquired(1, VIP, started, a.down());
    let lines = ["GROUP \"G\" BACKUP 0", "INSTANCE \"A\" BACKUP 150", "INSTANCE \"B\" BACKUP 150"];
    // The members' order is random, because both timers expire at the same moment.
    let first = |member: &str| {
        let other = if member == "A" { "B" } else { "A" };
        [
            format!("INSTANCE \"{member}\" MASTER 150"),
            format!("INSTANCE \"{other}\" MASTER 150"),
            "GROUP \"G\" MASTER 0".to_owned(),
        ]
    };
    let seen = first_lines(&fifo, s(1.0), 6);
    let is_complete = |member| seen.len() == 6 && seen[..3] == lines && seen[3..] == first(member);
    assert!(is_complete("A") || is_complete("B"), "lines of the FIFO: {seen:?}");
}

fn priority_changes(stage: &mut Stage) {
    let conf = Conf::v3()
        .priority(150)
        .preceded_by(with_fifo("  vrrp_notify_priority_changes\n"))
        .preceded_by("track_file f {\n  file /tmp/track\n  weight 1\n}")
        .with("track_file {\n    f\n  }");
    stage.lab.write(1, "/tmp/track", "0\n").expect("write");
    let fifo = Fifo::make(stage.lab.node(1), "/tmp/fifo");
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    let two = ["INSTANCE \"A\" BACKUP 150", "INSTANCE \"A\" MASTER 150"];
    expect_lines(&fifo, s(0.5), &two);
    stage.lab.write(1, "/tmp/track", "-40\n").expect("write");
    expect_lines(&fifo, s(0.5), &[&two[..], &["INSTANCE \"A\" MASTER_PRIORITY 110"]].concat());
}

fn lower_priority(stage: &mut Stage) {
    let global = with_fifo(&scripts());
    let conf = Conf::v3()
        .priority(150)
        .preceded_by(global)
        .with("notify_master_rx_lower_pri \"/run/notify.sh arg\"");
    stage.lab.write(1, "/run/notify.sh", &logging_script("lower")).expect("write");
    let fifo = Fifo::make(stage.lab.node(1), "/tmp/fifo");
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    let sent = stage.send_advert(&CraftedAdvert::v3(
        51,
        120,
        20,
        "198.51.100.100".parse().expect("address"),
    ));
    stage.wait_advert(1, sent, s(0.0), "its priority", |it| it.priority == 150);
    expect_calls(stage, 1, s(1.0), &["lower arg"]);
    expect_lines(
        &fifo,
        s(1.0),
        &[
            "INSTANCE \"A\" BACKUP 150",
            "INSTANCE \"A\" MASTER 150",
            "INSTANCE \"A\" MASTER_RX_LOWER_PRI 150",
        ],
    );
}

fn fault(stage: &mut Stage) {
    let conf = Conf::v3().priority(150).preceded_by(global()).with("notify /run/notify.sh");
    stage.lab.write(1, "/run/notify.sh", &logging_script("notify")).expect("write");
    stage.pull_before_start(1);
    stage.start(1, &conf);
    expect_calls(stage, 1, s(1.0), &["notify INSTANCE A FAULT 150"]);
    let plugged = stage.lab.plug(1, 0).expect("plug");
    stage.wait_acquired(1, VIP, plugged, conf.down());
    expect_calls(
        stage,
        1,
        s(1.0),
        &[
            "notify INSTANCE A FAULT 150",
            "notify INSTANCE A BACKUP 150",
            "notify INSTANCE A MASTER 150",
        ],
    );
}

fn deleted(stage: &mut Stage) {
    let conf = Conf::v3().priority(150).preceded_by(with_fifo(""));
    let other = Conf::v3().priority(150).name("B", 52).vips(&["198.51.100.200"]);
    let fifo = Fifo::make(stage.lab.node(1), "/tmp/fifo");
    let started = stage.start_text(1, &format!("{conf}{other}"));
    stage.wait_acquired(1, VIP, started, conf.down());
    stage.wait_acquired(1, "198.51.100.200", started, conf.down());
    stage.lab.write(1, "/run/keepalived.conf", &conf.to_string()).expect("write");
    let reloaded = stage.lab.now();
    stage.lab.daemon(1).reload();
    stage.wait_released(1, "198.51.100.200", reloaded, s(0.5));
    let is_gone = |line: &String| line == "INSTANCE \"B\" FAULT 150";
    let found = fifo.lines.wait(s(1.0) + SLACK, |all| all.iter().any(is_gone).then_some(()));
    assert!(found.is_some(), "the FIFO has no line about the removal of B");
    stage.assert_unchanged(1, VIP, reloaded);
}
