//! A temporary shortage of descriptors or memory has no lasting effect.

use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{CONFIG, Stage, deny, send, until, until_has};

pub(crate) const TESTS: &[Test] = &[
    ("the_packet_filter_is_watched_afterwards", late_watch),
    ("a_role_that_cannot_be_watched_is_ended", unwatched),
];

fn late_watch(stage: &mut Stage) {
    stage.start(CONFIG);
    let shortage = deny(stage.wait_pid("/run/vrrp.pid"), "epoll_ctl");
    stage.reload(&CONFIG.replace("version 3", "version 3\n no_accept"));
    stage.wait_line("Reload complete");
    drop(shortage);

    let nft = |line: &str| stage.lab.node(1).command(line).expect("nft");
    nft("nft flush ruleset");
    until_has("198.51.100.100", || nft("nft list ruleset"));
}

fn unwatched(stage: &mut Stage) {
    stage.start(CONFIG);
    let supervisor = stage.wait_pid("/run/keepalived.pid");
    let before = stage.wait_role(None);
    let shortage = deny(supervisor, "epoll_ctl");
    send(before, Signal::SIGKILL);
    stage.wait_line("cannot start the failover role");
    drop(shortage);

    let is_alone = || {
        let role = stage.wait_role(Some(before)).to_string();
        let path = format!("/proc/{supervisor}/task/{supervisor}/children");
        (std::fs::read_to_string(path).ok()?.trim() == role).then_some(())
    };
    until("no other child", is_alone);
}
