//! A moment without descriptors or memory leaves nothing behind.

use lab::journal::wait_until;

use crate::Test;
use crate::stage::{CONFIG, LIMIT, Stage, deny};

pub(crate) const TESTS: &[Test] = &[("the_packet_filter_is_watched_afterwards", late_watch)];

fn late_watch(stage: &mut Stage) {
    stage.start(CONFIG);
    let shortage = deny(stage.wait_pid("/run/vrrp.pid"), "epoll_ctl");
    stage.reload(&CONFIG.replace("version 3", "version 3\n no_accept"));
    stage.wait_line("Reload complete");
    drop(shortage);

    let nft = |line: &str| stage.lab.node(1).command(line).expect("nft");
    nft("nft flush ruleset");
    let is_closed = || nft("nft list ruleset").contains("198.51.100.100").then_some(());
    wait_until(LIMIT, is_closed).expect("the rules");
}
