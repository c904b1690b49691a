//! The parts of `announce_instance` that need no routing daemon.

use nix::sys::signal::Signal;

use crate::Test;
use crate::api::{READ_TOKEN, call_api};
use crate::stage::{CONFIG, CONFIG_PATH, Stage, send, text, until, until_has};

pub(crate) const TESTS: &[Test] = &[
    ("interfaces_changed_by_other_programs_are_reported_and_restored", interfaces_changed),
    ("a_clean_up_withdraws_before_the_daemon_ends", cleaned_up),
    ("nothing_is_announced_during_the_startup_delay", delayed),
    ("plan_lists_removed_addresses", planned),
    ("addresses_that_the_kernel_refuses_show_in_metrics", refused),
    ("an_address_that_no_node_announces_is_an_outage", unannounced),
];

const WEB: &str =
    "announce_instance web {\n virtual_ipaddress {\n 203.0.113.80\n 2001:db8:80::80\n }\n}\n";

/// Waits until an interface has both addresses, or neither.
fn wait_addresses(stage: &Stage, interface: &str, has: bool) {
    let matches = || {
        let shown = stage.lab.node(1).command(&format!("ip address show dev {interface}")).ok()?;
        let mut addresses = ["203.0.113.80", "2001:db8:80::80"].into_iter();
        addresses.all(|it| shown.contains(it) == has).then_some(())
    };
    until(&format!("{interface} has the addresses: {has}"), matches);
}

fn has_tun() -> bool {
    let tun = std::fs::File::options().read(true).write(true).open("/dev/net/tun");
    testkit::privileged("/dev/net/tun", tun).is_some()
}

/// Waits until the API's response contains `wanted`.
fn wait_for_response(stage: &Stage, target: &str, wanted: &str) {
    until_has(wanted, || call_api(stage, "GET", target, "").1);
}

/// Starts the daemon and waits until it announces. Returns `false` if this user cannot create the interfaces.
fn start(stage: &mut Stage, config: &str) -> bool {
    if !has_tun() {
        return false;
    }
    stage.launch(config, &["-D"]);
    stage.wait_line("Startup complete");
    wait_addresses(stage, "sf-announced", true);
    true
}

fn interfaces_changed(stage: &mut Stage) {
    if !start(stage, WEB) {
        return;
    }
    let ip = |words: &str| stage.lab.node(1).command(&format!("ip link {words}")).expect("ip");
    let status = || text(&stage.run("standfast", &["status"]).stdout);
    ip("set sf-announced down");
    until_has("sf-announced is down", status);
    ip("delete sf-announced");
    ip("delete sf-service");
    stage.reload(WEB);
    wait_addresses(stage, "sf-service", true);
    wait_addresses(stage, "sf-announced", true);
}

fn cleaned_up(stage: &mut Stage) {
    let script = "notify_stop \"/bin/sh -c 'ip address show dev sf-announced >/run/seen'\"";
    let router = CONFIG.replace("version 3", &format!("version 3\n {script}"));
    if !start(stage, &format!("global_defs {{\n script_user root\n}}\n{router}{WEB}")) {
        return;
    }
    stage.wait_vip();
    let mut role = None;
    for _ in 0..5 {
        let next = stage.wait_role(role);
        send(next, Signal::SIGKILL);
        role = Some(next);
    }
    assert_ne!(stage.exit_status(), 0);
    let seen = stage.lab.read(1, "/run/seen");
    assert!(seen.contains("sf-announced") && !seen.contains("inet"), "{seen}");
}

fn delayed(stage: &mut Stage) {
    let web = WEB.replace("web {", "web {\n drain_time 0");
    let config = |delay: &str| format!("global_defs {{\n vrrp_startup_delay {delay}\n}}\n{web}");
    if !start(stage, &config("0.1")) {
        return;
    }
    assert_eq!(stage.stop(), 0);
    stage.launch(&config("600"), &[]);
    wait_addresses(stage, "sf-service", true);
    let explained = || text(&stage.run("standfast", &["explain", "web"]).stdout);
    until_has("the end of the startup delay", explained);
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    until_has("the end of the startup delay", explained);
    wait_addresses(stage, "sf-announced", false);
}

fn planned(stage: &mut Stage) {
    if !start(stage, &WEB.replace("web {", "web {\n drain_time 0")) {
        return;
    }
    stage.write(CONFIG_PATH, &WEB.replace("web", "www").replace("113.80", "113.81"));
    let plan = || text(&stage.run("standfast", &["plan", CONFIG_PATH]).stdout);
    let output = plan();
    assert!(output.starts_with("! announce_instance web: 203.0.113.80 is withdrawn"), "{output}");
    assert!(output.contains("clients may notice 1 change"), "{output}");
    assert!(stage.run("standfast", &["handover", "web"]).status.success());
    let output = plan();
    assert!(output.starts_with("- announce_instance web: 203.0.113.80 is removed"), "{output}");
}

fn refused(stage: &mut Stage) {
    if !has_tun() {
        return;
    }
    for interface in ["default", "eth0"] {
        let path = format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6");
        stage.lab.node(1).run(move || std::fs::write(path, "1")).expect("a setting");
    }
    let more = "version 3\n virtual_ipaddress_excluded {\n 2001:db8::100\n }";
    let web = WEB.replace("web {", "web {\n routing_daemon keepalived");
    stage.start(&format!("{}{web}", CONFIG.replace("version 3", more)));
    wait_for_response(stage, "/metrics", r#"vrrp_addresses_missing{vrrp_instance="A"} 1"#);
    wait_for_response(
        stage,
        "/metrics",
        r#"announce_addresses_missing{announce_instance="web"} 1"#,
    );
    wait_for_response(stage, "/v1/health", "announced without 2001:db8:80::80");
}

fn unannounced(stage: &mut Stage) {
    let config = |node: usize, announcement: &str| {
        stage.lab.node(node).write_secret("/run/token", READ_TOKEN).expect("a token");
        format!(
            "global_defs {{\n api_listen 0.0.0.0 9112\n api_read_token /run/token\n \
             api_node 198.51.100.1\n api_node 198.51.100.2\n}}\n{announcement}"
        )
    };
    let web = WEB.replace("web {", "web {\n drain_time 0\n routing_daemon keepalived");
    let (first, second) = (config(1, &web), config(2, &web.replace("113.80", "113.81")));
    if !start(stage, &first) {
        return;
    }
    stage.start_second(&second);
    assert!(stage.run("standfast", &["handover", "web"]).status.success());
    wait_for_response(stage, "/v1/nodes", "no node announces 203.0.113.80");
    wait_for_response(stage, "/", "1 outage");
    stage.lab.daemon(2).signal(Signal::SIGTERM);
    wait_for_response(stage, "/", "no reachable node announces 2001:db8:80::80");
}
