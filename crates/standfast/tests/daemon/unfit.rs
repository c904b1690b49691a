//! An unfit node holds the virtual IP only if no other node does, and reports why.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{CONFIG, LIMIT, Stage, VIP, send, text, until};

pub(crate) const TESTS: &[Test] = &[
    ("a_missing_interface_makes_a_node_yield", interface),
    ("a_lone_node_serves_whatever_keeps_its_check_from_running", unrunnable),
    ("a_check_that_becomes_unsafe_is_not_run", unsafe_check),
    ("an_owner_without_ipvs_does_not_preempt", ipvs),
    ("an_owner_keeps_no_leftover_address", leftover),
];

/// Waits until `status` has this reason; `None`: until the node is fit.
pub(crate) fn wait_unfit(stage: &Stage, reason: Option<&str>) {
    let matches = || {
        let unfit = stage.try_query(&["status"])?["unfit"].to_string();
        reason.map_or(unfit == "[]", |reason| unfit.contains(reason)).then_some(())
    };
    until(&format!("unfit: {reason:?}"), || {
        matches().ok_or_else(|| stage.try_query(&["status"]).unwrap_or_default())
    });
}

fn wait_holder(stage: &Stage, node: usize) {
    let matches = || stage.lab.holds(node, VIP) && !stage.lab.holds(3 - node, VIP);
    until(&format!("only n{node} has the address"), matches);
}

fn run(stage: &Stage, command: &str) {
    stage.lab.node(1).command(command).expect(command);
}

/// With the usual interval, so that a busy machine causes no takeover.
fn config(priority: &str) -> String {
    CONFIG.replace("priority 200", priority).replace("advert_int 0.1", "advert_int 1")
}

fn with_check(global: &str, script: &str) -> String {
    let instance = CONFIG.replace("priority", "track_script {\n check\n }\n priority");
    format!(
        "global_defs {{\n{global}\n}}\nvrrp_script check {{\n{script}\n timeout 20\n}}\n{instance}"
    )
}

fn interface(stage: &mut Stage) {
    const ADD: &str = "ip link add side type veth peer name other";
    run(stage, ADD);
    let rule = "static_rules {\n iif side table 5 priority 500\n}\n";
    stage.start(&format!("{rule}{}", config("priority 200")));
    stage.start_second(&config("priority 100\n nopreempt"));
    wait_unfit(stage, None);
    run(stage, "ip link del side");
    wait_holder(stage, 2);
    for words in [&["status"][..], &["status", "--check"], &["explain", "A"]] {
        let output = text(&stage.run("standfast", words).stdout);
        assert!(output.contains("this node is unfit"), "{output}");
    }
    assert_eq!(stage.run("standfast", &["status", "--check"]).status.code(), Some(2));
    // It can still take over, so a check that restarts it or steers traffic passes.
    assert_eq!(stage.run("standfast", &["status", "--check", "--health"]).status.code(), Some(0));
    wait_unfit(stage, Some("interface side does not exist"));
    run(stage, ADD);
    wait_holder(stage, 1);
    stage.wait_line("this node is fit again");
}

fn unrunnable(stage: &mut Stage) {
    let path = stage.lab.node(1).outer_path("/run/check.sh");
    stage.launch(&with_check("script_user root", "script /run/check.sh"), &[]);
    stage.wait_vip();
    wait_unfit(stage, Some("vrrp_script check cannot be run: its program is not found"));
    stage.write("/run/check.sh", "#!/bin/sh\n");
    wait_unfit(stage, None);
    stage.write("/run/check.sh", "#!/no/shell\n");
    wait_unfit(stage, Some("the interpreter in its first line"));
    let role = stage.wait_role(None);
    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    wait_unfit(stage, Some("the interpreter in its first line"));
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644))
        .expect("an existing file");
    wait_unfit(stage, Some("chmod +x"));
    assert_eq!(stage.removals(), 0);
    stage.write("/run/check.sh", "#!/bin/sh\nexit 1\n");
    stage.wait_no_vip();
    wait_unfit(stage, None);
}

fn unsafe_check(stage: &mut Stage) {
    let config = with_check("script_user root\n enable_script_security", "script /run/check.sh");
    stage.write("/run/check.sh", "#!/bin/sh\necho >> /run/runs\n");
    stage.write("/run/notify.sh", "#!/bin/sh\necho $3 >> /run/notified\n");
    let config = config.replace("priority", "notify /run/notify.sh\n priority");
    stage.start(&config);
    let runs = || stage.lab.read(1, "/run/runs").len();
    run(stage, "chmod o+w /run/check.sh");
    wait_unfit(stage, Some("users other than root can change /run/check.sh"));
    let before = runs();
    stage.wait_line_since("Reload complete", stage.reload(&config));
    wait_unfit(stage, Some("its program is unsafe"));
    assert_eq!(runs(), before);
    run(stage, "chmod o-w /run/check.sh");
    wait_unfit(stage, None);
    assert!(runs() > before);
    run(stage, "chmod o+w /run/notify.sh");
    stage.write("/run/check.sh", "#!/bin/sh\nexit 1\n");
    stage.wait_line("users other than root can change /run/notify.sh");
    assert!(!stage.lab.read(1, "/run/notified").contains("FAULT"));
}

fn ipvs(stage: &mut Stage) {
    let server = "virtual_server 198.51.100.100 80 {\n protocol TCP\n real_server 198.51.100.3 80 {\n }\n}\n";
    stage.start_second(&config("priority 100"));
    wait_holder(stage, 2);
    stage.launch(&(config("priority 255") + server), &[]);
    let has_probed = || {
        let ipvs = stage.try_query(&["status"])?["balancing"]["ipvs"].clone();
        (ipvs["available"] == true || ipvs["problem"].is_string()).then_some(())
    };
    until("the balancer has probed IPVS", has_probed);
    if Path::new("/proc/net/ip_vs").exists() {
        wait_holder(stage, 1);
        return wait_unfit(stage, None);
    }
    wait_unfit(stage, Some("IPVS is not available"));
    // Longer than a preemption takes.
    for _ in 0..5 {
        assert!(stage.lab.wait_advert(2, stage.lab.now(), LIMIT, |_| true).is_some());
    }
    assert_eq!(stage.lines("Entering MASTER STATE"), 0);
    stage.lab.daemon(2).signal(Signal::SIGTERM);
    wait_holder(stage, 1);
}

fn leftover(stage: &mut Stage) {
    run(stage, "ip address add 198.51.100.100/24 dev eth0");
    stage.launch(&config("priority 255"), &[]);
    stage.wait_line("Entering MASTER STATE");
    stage.wait_advert();
    run(stage, "ip address replace 198.51.100.100/24 dev eth0");
    stage.wait_advert();
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}
