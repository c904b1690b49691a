//! The balancer and failover roles are independent: each runs without the other and survives its crash. These tests do
//! not need IPVS in the kernel.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use lab::journal::satisfies;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::Test;
use crate::stage::{
    CONFIG, CONFIG_PATH, ChildGuard, LIMIT, Stage, deny, send, text, until, until_has, wait_gone,
};

pub(crate) const TESTS: &[Test] = &[
    ("two_roles_start_and_stop", two_roles),
    ("stop_removes_virtual_ips_before_services", stop_order),
    ("shared_fifo_reader_does_not_block_a_stop", one_reader),
    ("balancer_crash_does_not_affect_failover", killed),
    ("crashing_balancer_is_restarted_with_backoff", repeated_crashes),
    ("a_balancer_that_lacks_a_descriptor_is_restarted_soon", descriptor_shortage),
    ("control_thread_is_retried", few_threads),
    ("a_failover_role_that_dies_leaves_the_balancer_alone", other_killed),
    ("without_respawn_the_other_role_continues", no_respawn),
    ("a_balancer_that_hangs_is_killed_and_cleaned_up", hanging),
    ("supervisor_death_stops_both_roles", supervisor),
    ("waiting_balancer_does_not_delay_the_address", waiting),
    ("without_ipvs_the_remedy_is_reported", without_ipvs),
    ("options_select_one_role", single_role),
    ("only_virtual_servers_need_no_failover_role", alone),
    ("a_virtual_server_without_servers_has_its_pid_file", without_servers),
    ("a_reload_starts_and_stops_the_balancer", reload),
    ("ha_suspend_follows_the_addresses_through_reloads", suspended),
    ("both_refuse_a_bad_reload", bad_reload),
    ("files_are_beside_their_pid_files", files),
    ("processes_have_their_names", names),
    ("a_reload_sets_and_resets_priorities", priorities),
    ("overrides_apply_and_survive_a_crash", overrides),
    ("reload_reports_the_overrides_that_it_drops", dropped_overrides),
    ("a_drain_is_waited_for", drain),
    ("commands_for_unknown_servers_list_the_known_ones", invalid_commands),
    ("status_explain_and_events_cover_both_roles", queries),
    ("event_stream_survives_a_role_crash", follow),
    ("genhash_works_under_every_name", genhash),
];

/// A virtual server whose real server refuses connections.
const SERVERS: &str = "\
virtual_server 198.51.100.100 80 {
    protocol TCP
    lb_algo rr
    lb_kind NAT
    delay_loop 1
    real_server 198.51.100.2 8080 {
        TCP_CHECK {
            connect_timeout 1
            retry 0
        }
    }
    real_server 198.51.100.3 8080 {
        weight 7
    }
}
";

const PID_FILE: &str = "/run/checkers.pid";

fn both() -> String {
    format!("{CONFIG}{SERVERS}")
}

/// Starts both roles and returns their processes: failover, balancer.
fn start_both(stage: &mut Stage) -> (i32, i32) {
    stage.start(&both());
    let failover = stage.wait_pid("/run/vrrp.pid");
    (failover, wait_balancer(stage, None))
}

/// Waits until a balancer process other than `before` responds, and returns its pid.
fn wait_balancer(stage: &Stage, before: Option<i32>) -> i32 {
    let responds = || {
        let pid = stage.lab.read(1, PID_FILE).trim().parse().ok()?;
        let snapshot = stage.try_query(&["status"])?;
        (Some(pid) != before && snapshot["balancing"]["node"]["pid"] == pid).then_some(pid)
    };
    until("the balancer responds", responds)
}

/// Waits until `satisfies` accepts the state of a real server.
fn wait_real(stage: &Stage, name: &str, satisfies: impl Fn(&Value) -> bool) -> Value {
    let real = || {
        let all = stage.try_query(&["server", "list"])?;
        let all = all["virtual_servers"].as_array()?.iter();
        let mut all = all.flat_map(|v| v["real_servers"].as_array().cloned().unwrap_or_default());
        all.find(|r| r["name"] == name && satisfies(r))
    };
    let list = || stage.try_query(&["server", "list"]).unwrap_or_default();
    until(&format!("the expected state of {name}"), || real().ok_or_else(list))
}

const FAILING: &str = "[198.51.100.2]:tcp:8080";
const UNCHECKED: &str = "[198.51.100.3]:tcp:8080";

fn two_roles(stage: &mut Stage) {
    let (failover, balancer) = start_both(stage);
    stage.wait_line("Starting VRRP child process, pid=");
    stage.wait_line("Starting Healthcheck child process, pid=");
    let mut roles = stage.daemon().roles();
    roles.sort_unstable();
    let mut expected = vec![failover, balancer];
    expected.sort_unstable();
    assert_eq!(roles, expected);
    wait_real(stage, FAILING, |r| r["state"] == "DOWN");
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
    for path in ["/run/vrrp.pid", PID_FILE, "/run/standfast/api.sock"] {
        assert!(!stage.exists(path), "{path} is left");
    }
}

fn stop_order(stage: &mut Stage) {
    start_both(stage);
    stage.wait_vip();
    assert_eq!(stage.stop(), 0);
    let log = stage.daemon().log();
    let when = |what: &str| {
        let at = log.iter().position(|line| line.text.contains(what));
        at.unwrap_or_else(|| panic!("no line with {what}"))
    };
    let gone = when("Entering INIT STATE (stop)");
    assert!(gone < when("Shutting down service"), "services went first");
}

/// The failover role runs the reader, and waits until the balancer has closed the FIFO too.
fn one_reader(stage: &mut Stage) {
    stage.write("/run/read.sh", "#!/bin/sh\necho begin >>/run/read\ncat $1 >>/run/read\n");
    let global = "child_wait_time 1000\nglobal_defs {\n script_user root\n notify_fifo /run/fifo\n \
                  notify_fifo_script /run/read.sh\n}\n";
    stage.start(&format!("{global}{CONFIG}"));
    let wait_read = |text| until_has(text, || stage.lab.read(1, "/run/read"));
    wait_read("MASTER");
    stage.reload(&format!("{global}{}", both().replace("delay_loop", "omega\n delay_loop")));
    wait_read("VS [198.51.100.100]:tcp:80 UP");
    assert_eq!(stage.stop(), 0);
    let read = stage.lab.read(1, "/run/read");
    assert!(read.contains("STOP") && read.contains("VS [198.51.100.100]:tcp:80 DOWN"), "{read}");
    assert_eq!(read.matches("begin").count(), 1, "{read}");
}

fn killed(stage: &mut Stage) {
    let (failover, balancer) = start_both(stage);
    let since = stage.lab.now();
    send(balancer, Signal::SIGKILL);
    let next = wait_balancer(stage, Some(balancer));
    stage.wait_line_since("the balancer role died", since);
    let snapshot = stage.query(&["status"]);
    assert_eq!(snapshot["balancing"]["node"]["restarts"], 1);
    assert_eq!(snapshot["balancing"]["node"]["pid"], next);
    assert_eq!(snapshot["node"]["restarts"], 0);
    assert_eq!(snapshot["node"]["pid"], failover);
    assert_eq!(stage.removals(), 0);
    // Without IPVS the node is unfit, and has another priority.
    if std::path::Path::new("/proc/net/ip_vs").exists() {
        let adverts = stage.lab.adverts(1, since);
        assert!(adverts.iter().all(|(_, advert)| advert.priority == 200));
    }
    stage.wait_advert();
    assert_eq!(stage.stop(), 0);
}

fn repeated_crashes(stage: &mut Stage) {
    let (failover, mut balancer) = start_both(stage);
    // The restart delays are zero, one second and two seconds.
    for _ in 0..3 {
        send(balancer, Signal::SIGKILL);
        balancer = wait_balancer(stage, Some(balancer));
    }
    stage.wait_line("restarting the balancer role in 2 s");
    assert_eq!(stage.wait_pid("/run/vrrp.pid"), failover);
    assert_eq!(stage.removals(), 0);
    // A stop during the next, longer delay does not wait for it, and cleans up.
    send(balancer, Signal::SIGKILL);
    stage.wait_line("restarting the balancer role in 4 s");
    assert_eq!(stage.stop(), 0);
    assert!(!stage.exists(PID_FILE));
}

fn other_killed(stage: &mut Stage) {
    let (failover, balancer) = start_both(stage);
    send(failover, Signal::SIGKILL);
    let snapshot = until("the failover role is restarted", || {
        let snapshot = stage.try_query(&["status"])?;
        (snapshot["node"]["restarts"] == 1).then_some(snapshot)
    });
    assert_eq!(snapshot["balancing"]["node"]["pid"], balancer);
    assert_eq!(snapshot["balancing"]["node"]["restarts"], 0);
}

fn no_respawn(stage: &mut Stage) {
    stage.launch(&both(), &["-R"]);
    stage.wait_vip();
    let balancer = wait_balancer(stage, None);
    send(balancer, Signal::SIGKILL);
    stage.wait_line("not restarting it");
    stage.wait_advert();
    assert!(stage.daemon().running());
    assert_eq!(stage.stop(), 0);
    // If the balancer was the only role, the daemon exits.
    stage.launch(SERVERS, &["-R"]);
    send(wait_balancer(stage, None), Signal::SIGKILL);
    assert_eq!(stage.exit_status(), 1);
}

fn hanging(stage: &mut Stage) {
    stage.start(&format!("child_wait_time 1\n{}", both()));
    send(wait_balancer(stage, None), Signal::SIGSTOP);
    assert_eq!(stage.stop(), 0);
    stage.wait_line("the balancer role did not stop in time; killing it");
    stage.wait_no_vip();
    assert!(!stage.exists(PID_FILE));
}

fn supervisor(stage: &mut Stage) {
    let (failover, balancer) = start_both(stage);
    stage.daemon().signal(Signal::SIGKILL);
    wait_gone(failover);
    wait_gone(balancer);
    stage.wait_no_vip();
    // The new processes take over the stale pid files.
    let (next, balancer) = start_both(stage);
    let roles = stage.daemon().roles();
    assert!(roles.contains(&next) && roles.contains(&balancer), "{roles:?}");
}

fn waiting(stage: &mut Stage) {
    // The balancer's pid file names a running process of another daemon.
    stage.write("/run/other.conf", "");
    let other = ["-n", "-G", "-f", "/run/other.conf", "-p", "/run/other.pid"];
    let _other = ChildGuard(stage.spawn("keepalived", &other, &[]));
    let pid = stage.wait_pid("/run/other.pid");
    stage.write(PID_FILE, &format!("{pid}\n"));
    stage.launch(&both(), &[]);
    stage.wait_vip();
    assert_eq!(stage.daemon().roles().len(), 1);
    // After a few seconds the balancer starts without its pid file.
    let responds = || stage.try_query(&["status"])?["balancing"]["node"]["pid"].as_u64();
    let balancer = until("the balancer responds", responds);
    assert_ne!(balancer, u64::try_from(pid).expect("a process id"));
    assert_eq!(stage.wait_pid(PID_FILE), pid);
    assert_eq!(stage.stop(), 0);
}

fn without_ipvs(stage: &mut Stage) {
    start_both(stage);
    let probed = || {
        let ipvs = stage.try_query(&["status"])?["balancing"]["ipvs"].clone();
        (ipvs["available"] == true || ipvs["problem"].is_string()).then_some(ipvs)
    };
    let ipvs = until("the balancer has probed IPVS", probed);
    let has_ipvs = std::path::Path::new("/proc/net/ip_vs").exists();
    assert_eq!(ipvs["available"], has_ipvs, "{ipvs}");
    let status = stage.run("standfast", &["status"]);
    let output = text(&status.stdout);
    assert_eq!(output.contains("load balancing is unavailable"), !has_ipvs, "{output}");
    assert_eq!(
        output.contains("remedy:") && output.contains("modprobe ip_vs"),
        !has_ipvs,
        "{output}"
    );
    // The checks and VRRP run even without IPVS.
    wait_real(stage, FAILING, |r| r["state"] == "DOWN");
    stage.wait_advert();
    let retried = stage.run("standfast", &["server", "retry"]);
    assert_eq!(retried.status.success(), has_ipvs, "{}", text(&retried.stderr));
    assert_eq!(stage.stop(), 0);
}

fn single_role(stage: &mut Stage) {
    stage.launch(&both(), &["-P"]);
    stage.wait_vip();
    stage.wait_line("Startup complete");
    assert!(!stage.exists(PID_FILE));
    assert_eq!(stage.daemon().roles().len(), 1);
    assert_eq!(stage.stop(), 0);
    stage.launch(&both(), &["-C"]);
    wait_balancer(stage, None);
    assert!(!stage.exists("/run/vrrp.pid"));
    assert_eq!(stage.daemon().roles().len(), 1);
    assert!(!stage.lab.holds(1, crate::stage::VIP));
    assert_eq!(stage.stop(), 0);
    stage.launch(CONFIG, &["--all"]);
    stage.wait_vip();
    wait_balancer(stage, None);
    assert_eq!(stage.stop(), 0);
}

fn without_servers(stage: &mut Stage) {
    stage.start(&format!("{CONFIG}virtual_server 198.51.100.100 53 {{\n protocol UDP\n}}\n"));
    stage.wait_pid(PID_FILE);
    assert_eq!(stage.stop(), 0);
    assert!(!stage.exists(PID_FILE));
}

fn alone(stage: &mut Stage) {
    // In the background, the command returns once the balancer is ready.
    stage.write(CONFIG_PATH, SERVERS);
    let output = stage.run("keepalived", &["-G", "-f", CONFIG_PATH]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let daemon = stage.wait_pid("/run/keepalived.pid");
    let balancer = stage.wait_pid(PID_FILE);
    assert!(!stage.exists("/run/vrrp.pid"));
    let status = stage.run("standfast", &["status"]);
    let printed = text(&status.stdout);
    assert!(
        printed.contains("[198.51.100.100]:tcp:80") && printed.contains("(generation 1,"),
        "{printed}"
    );
    assert!(!printed.contains("vrrp_instance"), "{printed}");
    // The daemon keeps running with or without IPVS.
    wait_real(stage, FAILING, |r| r["state"] == "DOWN");
    send(daemon, Signal::SIGTERM);
    wait_gone(daemon);
    wait_gone(balancer);
    assert!(!stage.exists(PID_FILE) && !stage.exists("/run/keepalived.pid"));
}

fn reload(stage: &mut Stage) {
    stage.start(CONFIG);
    assert!(!stage.exists(PID_FILE));
    stage.reload(&both());
    let balancer = wait_balancer(stage, None);
    let role = stage.wait_pid("/run/vrrp.pid");
    // A balancer that is still needed is reconfigured, not restarted.
    let since = stage.reload(&both().replace("lb_algo rr", "lb_algo wrr"));
    stage.wait_line_since("Reload complete", since);
    let list = || stage.try_query(&["server", "list"]).unwrap_or_default();
    until("the scheduler is wrr", || {
        satisfies(list(), |all| all["virtual_servers"][0]["settings"]["scheduler"] == "wrr")
    });
    assert_eq!(stage.wait_pid(PID_FILE), balancer);
    let since = stage.reload(CONFIG);
    stage.wait_line_since("the balancer role is no longer needed", since);
    wait_gone(balancer);
    until("the pid file is removed", || !stage.exists(PID_FILE));
    stage.reload(&both());
    wait_balancer(stage, Some(balancer));
    let again = stage.query(&["status"]);
    assert_eq!(again["balancing"]["node"]["restarts"], 0);
    // Removing the failover role releases its addresses and leaves the balancer running.
    let balancer = stage.wait_pid(PID_FILE);
    stage.reload(SERVERS);
    stage.wait_no_vip();
    wait_gone(role);
    stage.reload(&both());
    stage.wait_vip();
    assert_eq!(stage.wait_pid(PID_FILE), balancer);
    assert_eq!(stage.stop(), 0);
}

/// One virtual address briefly exists with two prefixes. The other is removed while `ha_suspend` is off.
fn suspended(stage: &mut Stage) {
    let ip = |stage: &Stage, line: &str| stage.lab.node(1).command(line).expect("ip");
    let reload = |stage: &Stage, config: &str| {
        let since = stage.reload(config);
        stage.wait_line_since("Reload complete", since);
    };
    let servers = SERVERS.replace("protocol TCP", "protocol TCP\n ha_suspend");
    let config = format!("{CONFIG}{servers}{}", servers.replace("100.100", "100.99"));
    stage.start(&config);
    stage.wait_line("Activating healthcheckers for VS [198.51.100.100]");
    let config = config.replace("100/24", "100/32");
    reload(stage, &config);
    ip(stage, "ip address add 198.51.100.99/32 dev lo");
    stage.wait_line("Activating healthcheckers for VS [198.51.100.99]");
    assert_eq!(stage.lines("Suspending healthcheckers"), 0);
    reload(stage, &config.replace("ha_suspend", ""));
    ip(stage, "ip address del 198.51.100.99/32 dev lo");
    reload(stage, &config);
    stage.wait_line("Suspending healthcheckers for VS [198.51.100.99]");
    restart_without(stage, "bind", "ha_suspend: cannot read the local addresses");
    let since = stage.lab.now();
    ip(stage, "ip address add 198.51.100.99/32 dev lo");
    stage.wait_line_since("Activating healthcheckers for VS [198.51.100.99]", since);
}

/// Kills the balancer, and makes this system call fail for its successors until the log has `line`.
fn restart_without(stage: &Stage, call: &str, line: &str) {
    let _tracer = deny(stage.wait_pid("/run/keepalived.pid"), call);
    send(stage.wait_pid(PID_FILE), Signal::SIGKILL);
    stage.wait_line(line);
}

fn descriptor_shortage(stage: &mut Stage) {
    let (_, balancer) = start_both(stage);
    restart_without(stage, "signalfd4", "the balancer role cannot run on this machine");
    stage.wait_line("restarting the balancer role in 1 s");
    wait_balancer(stage, Some(balancer));
}

fn few_threads(stage: &mut Stage) {
    let (_, before) = start_both(stage);
    // The first two threads are for the journal and for scripts.
    restart_without(stage, "clone3:when=3+", "status and commands are unavailable");
    wait_balancer(stage, Some(before));
}

fn bad_reload(stage: &mut Stage) {
    let (failover, balancer) = start_both(stage);
    stage.reload(&both().replace(" 51", " 999"));
    let both_refused = || {
        let all = stage.try_query(&["status"])?;
        let refused = [&all["node"], &all["balancing"]["node"]];
        refused.iter().all(|node| node["reload_refused"].is_string()).then_some(all)
    };
    let all = until("both roles report the refusal", both_refused);
    assert_eq!(
        (&all["node"]["pid"], &all["balancing"]["node"]["pid"]),
        (&Value::from(failover), &Value::from(balancer))
    );
    let since = stage.reload(&format!("net_namespace_ipvs blue\n{}", both()));
    stage.wait_line_since("net_namespace_ipvs cannot be changed", since);
}

fn files(stage: &mut Stage) {
    stage.launch(&both(), &["-p", "/run/a.pid", "-r", "/run/b.pid", "-c", "/run/c.pid"]);
    stage.wait_vip();
    let pid = stage.wait_pid("/run/c.pid");
    // The API socket is next to the supervisor's pid file.
    let snapshot = stage.query(&["status", "--socket", "/run/a.sock"]);
    assert_eq!(snapshot["balancing"]["node"]["pid"], pid);
    assert!(snapshot["instances"].is_array());
    let reloaded = stage.run("standfast", &["reload", "--pid-file", "/run/a.pid"]);
    assert!(reloaded.status.success(), "{}", text(&reloaded.stderr));
    assert_eq!(stage.stop(), 0);
    stage.launch(&format!("instance blue\n{}", both()), &[]);
    stage.wait_pid("/run/keepalived/checkers_blue.pid");
    until("the socket has the instance's name", || stage.exists("/run/standfast/api_blue.sock"));
}

fn names(stage: &mut Stage) {
    let name = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let (_, balancer) = start_both(stage);
    assert_eq!(name(balancer), "keepalived\n");
    assert_eq!(stage.stop(), 0);
    stage.start(&format!("global_defs {{\n process_names\n}}\n{}", both()));
    assert_eq!(name(wait_balancer(stage, None)), "keepalived_lvs\n");
    assert_eq!(stage.stop(), 0);
    stage.start(&format!("global_defs {{\n checker_process_name doctor\n}}\n{}", both()));
    assert_eq!(name(wait_balancer(stage, None)), "doctor\n");
}

fn priorities(stage: &mut Stage) {
    if !stage.allows_realtime() {
        return;
    }
    // Niceness, real-time priority, processors, and whether memory is locked.
    let scheduling = |pid: i32| {
        let read = |name| std::fs::read_to_string(format!("/proc/{pid}/{name}")).expect("a role");
        let (stat, status) = (read("stat"), read("status"));
        let field = |number| stat.split(' ').nth(number).expect("a field");
        let value =
            |name| status.lines().find_map(|it| it.strip_prefix(name)).expect("a line").trim();
        let is_locked = value("VmLck:") != "0 kB";
        format!("{} {} {} {is_locked}", field(18), field(39), value("Cpus_allowed_list:"))
    };
    let (failover, balancer) = start_both(stage);
    let first = scheduling(failover);
    let cpu = sys::sched::affinity().expect("processors")[0];
    let lines = format!(" X_priority 19\n X_rt_priority 2\n X_cpu_affinity {cpu}\n X_no_swap\n");
    let tuned = lines.replace('X', "vrrp") + &lines.replace('X', "checker");
    for (lines, expected) in [(tuned, format!("19 2 {cpu} true")), (String::new(), first)] {
        stage.reload(&format!("global_defs {{\n{lines}}}\n{}", both()));
        for role in [failover, balancer] {
            until(&expected, || satisfies(scheduling(role), |it| *it == expected));
        }
    }
}

/// Runs a `standfast server` command that must succeed.
fn server_command(stage: &Stage, words: &[&str]) {
    let words: Vec<&str> = ["server"].into_iter().chain(words.iter().copied()).collect();
    let output = stage.run("standfast", &words);
    assert_eq!(output.status.code(), Some(0), "{words:?}: {}", text(&output.stderr));
    assert!(!output.stdout.is_empty(), "{words:?}");
}

fn overrides(stage: &mut Stage) {
    let (_, balancer) = start_both(stage);
    wait_real(stage, UNCHECKED, |r| r["weight"]["effective"] == 7);
    server_command(stage, &["weight", "198.51.100.100:80", "198.51.100.3:8080", "3"]);
    wait_real(stage, UNCHECKED, |r| r["weight"]["effective"] == 3);
    send(balancer, Signal::SIGKILL);
    wait_balancer(stage, Some(balancer));
    wait_real(stage, UNCHECKED, |r| r["weight"]["effective"] == 3);
    let listed = stage.run("standfast", &["server", "list", "198.51.100.100"]);
    assert!(
        text(&listed.stdout).contains("has weight 3, set by an operator"),
        "{}",
        text(&listed.stdout)
    );
    server_command(stage, &["disable", "all", "198.51.100.3", "--force"]);
    wait_real(stage, UNCHECKED, |r| r["order"]["order"] == "disable");
    server_command(stage, &["enable", "all", "all"]);
    wait_real(stage, UNCHECKED, |r| r["order"].is_null() && r["weight"]["effective"] == 7);
    server_command(stage, &["weight", "tcp:198.51.100.100:80", "198.51.100.3", "0", "--force"]);
    wait_real(stage, UNCHECKED, |r| r["weight"]["effective"] == 0);
    server_command(stage, &["weight", "tcp:198.51.100.100:80", "198.51.100.3", "default"]);
    wait_real(stage, UNCHECKED, |r| r["weight"]["effective"] == 7);
}

fn dropped_overrides(stage: &mut Stage) {
    start_both(stage);
    server_command(stage, &["disable", "all", "198.51.100.3", "--force"]);
    for (port, is_reported) in [("3 8081", true), ("3 8082", false)] {
        stage.write(CONFIG_PATH, &both().replace("3 8080", port));
        let output = text(&stage.run("standfast", &["reload"]).stdout);
        assert!(
            output.lines().last().is_some_and(|it| it.starts_with("reloaded (generation ")),
            "{output}"
        );
        assert_eq!(output.contains(&format!("! service {UNCHECKED} of")), is_reported, "{output}");
    }
}

fn drain(stage: &mut Stage) {
    start_both(stage);
    let words = ["server", "drain", "all", "198.51.100.3", "--deadline", "1s", "--wait", "--force"];
    let output = stage.run("standfast", &words);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert!(text(&output.stdout).ends_with("drained\n"), "{}", text(&output.stdout));
    wait_real(stage, UNCHECKED, |r| r["order"]["finished"] == true);
}

fn invalid_commands(stage: &mut Stage) {
    let refused = |stage: &Stage, words: &[&str], status: i32, part: &str| {
        let words: Vec<&str> = ["server"].into_iter().chain(words.iter().copied()).collect();
        let output = stage.run("standfast", &words);
        let printed = text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{words:?}: {printed}");
        assert!(printed.contains(part), "{words:?}: {printed}");
    };
    stage.start(CONFIG);
    refused(stage, &["list"], 1, "the configuration has no virtual_server");
    assert_eq!(stage.stop(), 0);
    start_both(stage);
    refused(stage, &["list", "198.51.100.99:80"], 1, "[198.51.100.100]:tcp:80");
    refused(stage, &["disable", "198.51.100.99:80", "all"], 1, "[198.51.100.100]:tcp:80");
    refused(stage, &["disable", "all", "198.51.100.4"], 1, UNCHECKED);
    refused(stage, &["weight", "all", "198.51.100.3", "-1"], 2, "-1");
    refused(stage, &["weight", "all", "198.51.100.3", "heavy"], 2, "default");
    refused(stage, &["drain", "all", "all", "--deadline", "soon"], 2, "30s");
    refused(stage, &["drain", "all"], 2, "REAL_SERVER");
    refused(stage, &["melt"], 2, "melt");
}

fn queries(stage: &mut Stage) {
    start_both(stage);
    stage.wait_line("Entering MASTER STATE");
    wait_real(stage, FAILING, |r| r["state"] == "DOWN");
    let printed = text(&stage.run("standfast", &["status"]).stdout);
    assert!(printed.contains("MASTER") && printed.contains("VIRTUAL SERVER"), "{printed}");
    let printed = text(&stage.run("standfast", &["explain", "198.51.100.2:8080"]).stdout);
    assert!(printed.contains("DOWN") && printed.contains("TCP_CHECK"), "{printed}");
    let value = stage.query(&["explain", "198.51.100.2:8080"]);
    assert_eq!(value["real_servers"][0]["name"], FAILING);
    assert_eq!(stage.query(&["explain", "A"])["name"], "A");
    let printed = text(&stage.run("standfast", &["events"]).stdout);
    let positions = [printed.find("MASTER"), printed.find("198.51.100.2")];
    assert!(positions.iter().all(Option::is_some), "{printed}");
    let printed = text(&stage.run("standfast", &["events", "198.51.100.2"]).stdout);
    assert!(printed.contains("198.51.100.2") && !printed.contains("MASTER"), "{printed}");
    let printed = text(&stage.run("standfast", &["events", "A", "--json"]).stdout);
    assert!(printed.lines().count() > 0);
    let mut before = Value::Null;
    for line in text(&stage.run("standfast", &["events", "--json"]).stdout).lines() {
        let record: Value = serde_json::from_str(line).expect("JSON in each line");
        let time = record["time"].clone();
        assert!(before.as_f64() <= time.as_f64(), "{before} is before {time}");
        before = time;
    }
    for words in [["events", "B"], ["explain", "B"]] {
        let output = stage.run("standfast", &words);
        assert_eq!(output.status.code(), Some(1), "{words:?}");
        let printed = text(&output.stderr);
        assert!(printed.contains("A") && printed.contains("[198.51.100.100]:tcp:80"), "{printed}");
    }
}

fn follow(stage: &mut Stage) {
    let (_, balancer) = start_both(stage);
    wait_real(stage, FAILING, |r| r["state"] == "DOWN");
    let mut child = ChildGuard(stage.spawn("standfast", &["events", "-f", "--json"], &[]));
    let output = child.0.stdout.take().expect("its output");
    let lines = lab::journal::Journal::<String>::default();
    let seen = lines.clone();
    std::thread::spawn(move || {
        for line in std::io::BufRead::lines(std::io::BufReader::new(output)) {
            let Ok(line) = line else { return };
            seen.push(line);
        }
    });
    let wait = |part: &str| {
        let found = lines.wait(LIMIT, |all| all.iter().any(|l| l.contains(part)).then_some(()));
        assert!(found.is_some(), "no event with {part}: {:?}", lines.entries());
    };
    wait("MASTER");
    send(balancer, Signal::SIGKILL);
    wait_balancer(stage, Some(balancer));
    // Nothing is lost, although the stream was interrupted.
    server_command(stage, &["disable", "all", "198.51.100.3"]);
    let found = lines.wait(LIMIT, |all| {
        all.iter().any(|l| l.contains("198.51.100.3") && l.contains("isable")).then_some(())
    });
    assert!(found.is_some(), "{:?}", lines.entries());
}

fn genhash(stage: &mut Stage) {
    let listener = stage.lab.node(1).run(|| TcpListener::bind("127.0.0.1:0")).expect("a socket");
    let port = listener.local_addr().expect("an address").port().to_string();
    let server = std::thread::spawn(move || {
        for _ in 0..3 {
            let (mut stream, _) = listener.accept().expect("a client");
            let mut request = [0; 1024];
            let length = stream.read(&mut request).expect("a request");
            assert!(request[..length].starts_with(b"GET /page HTTP/1.0\r\n"));
            stream
                .write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 6\r\n\r\nhello\n")
                .expect("a write");
        }
    });
    let options = ["-s", "127.0.0.1", "-p", &port, "-u", "/page"];
    for (name, first) in
        [("genhash", None), ("standfast", Some("genhash")), ("keepalived", Some("-T"))]
    {
        let words: Vec<&str> = first.into_iter().chain(options).collect();
        let output = stage.run(name, &words);
        let printed = text(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{name}: {}", text(&output.stderr));
        // md5sum of "hello\n"
        assert!(printed.contains("b1946ac92492d2347c6235b4d2611184"), "{name}: {printed}");
    }
    server.join().expect("three requests");
    let output = stage.run("genhash", &["--nope"]);
    assert_ne!(output.status.code(), Some(0));
}
