//! What happens to the addresses when a process is killed.

use std::net::IpAddr;
use std::time::Duration;

use lab::journal::wait_until;
use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{
    CONFIG, LIMIT, Stage, VIP, hold, inject, send, text, until, until_has, wait_gone,
};

pub(crate) const TESTS: &[Test] = &[
    ("crashed_role_resumes_its_state", single_crash),
    ("starting_role_survives_sighup", signal_at_start),
    ("with_nopreempt_a_role_that_stalled_and_died_releases_the_address", stalled_then_killed),
    ("stalled_backup_reads_queued_adverts", backup_resumes),
    ("stalled_master_handles_its_fault_before_adverts", master_resumes),
    ("fault_continues_if_its_reason_changes_during_a_stall", fault_changes),
    ("rttime_limit_is_not_set_without_a_priority", limit_alone),
    ("short_rttime_limit_does_not_kill_the_start", short_limit),
    ("master_with_a_nice_value_still_gets_realtime_priority", realtime_with_nice),
    ("resumed_bfd_session_keeps_the_realtime_priority", realtime_after_upgrade),
    ("trackers_and_events_survive_a_crash", state_survives),
    ("a_role_that_is_dead_at_a_reload_leaves_nothing_behind", dead_at_a_reload),
    ("repeated_crashes_release_the_address", repeated_crashes),
    ("address_is_released_while_the_role_cannot_be_started", no_descriptors),
    ("the_api_outlasts_a_lack_of_descriptors", no_descriptors_for_the_api),
    ("supervisor_death_stops_its_role", supervisor),
    ("immediately_restarted_daemon_responds", immediate_restart),
    ("immediately_restarted_daemon_waits_for_the_old_role", after_the_orphan),
    ("without_respawn_a_crash_cleans_up", no_respawn),
    ("stop_during_the_restart_delay_cleans_up", stop_before_restart),
    ("a_role_that_hangs_is_killed_and_cleaned_up", hanging),
    ("unkillable_role_does_not_block_a_stop", unkillable),
    ("a_role_that_stops_and_cannot_exit_is_not_waited_for", unkillable_at_stop),
    ("a_role_that_crashes_and_cannot_exit_is_replaced", unkillable_after_crash),
    ("the_log_names_an_unkillable_script", unkillable_script),
    ("a_clean_up_that_dies_leaves_no_address", cleaner_dies),
    ("with_dont_release_a_clean_up_leaves_the_address", dont_release),
    ("an_owner_in_fault_removes_what_keepalived_left_on_its_vmac", left_on_vmac),
];

fn single_crash(stage: &mut Stage) {
    stage.start(CONFIG);
    let first = stage.wait_role(None);
    stage.wait_advert();
    let since = stage.lab.now();
    send(first, Signal::SIGKILL);
    let second = stage.wait_role(Some(first));
    stage.wait_line_since("Startup complete", since);
    assert_eq!(stage.wait_pid("/run/vrrp.pid"), second);
    stage.wait_advert();
    assert_eq!(stage.removals(), 0, "the address was removed");
    let adverts = stage.lab.adverts(1, Duration::ZERO);
    assert!(adverts.iter().all(|(_, advert)| advert.priority == 200));
    let snapshot = stage.query(&["status"]);
    assert_eq!(snapshot["node"]["restarts"], 1);
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}

fn stalled_then_killed(stage: &mut Stage) {
    let config = CONFIG.replace("advert_int 0.1", "advert_int 0.3\n nopreempt");
    stage.start(&config);
    stage.start_second(&config.replace("priority 200", "priority 100"));
    let role = stage.wait_role(None);
    let since = stage.lab.now();
    send(role, Signal::SIGSTOP);
    assert!(stage.lab.wait_address(2, VIP, true, since, LIMIT).is_some());
    let since = stage.lab.now();
    send(role, Signal::SIGKILL);
    stage.wait_line_since("Entering BACKUP STATE", since);
    stage.wait_no_vip();
    assert!(stage.lab.adverts(1, since).is_empty() && stage.lab.holds(2, VIP));
}

fn backup_resumes(stage: &mut Stage) {
    let config = CONFIG.replace("advert_int 0.1", "advert_int 0.3");
    stage.start(&config);
    stage.start_second(&config.replace("priority 200", "priority 100"));
    let backup = stage.lab.daemon(2);
    let role = backup.roles()[0];
    // Stop the role while it sleeps, not while it reads an advert.
    let stat = || std::fs::read_to_string(format!("/proc/{role}/stat")).ok();
    assert!(wait_until(LIMIT, || stat().filter(|it| it.contains(") S "))).is_some());
    for (signal, adverts) in [(Signal::SIGSTOP, 6), (Signal::SIGCONT, 1)] {
        send(role, signal);
        (0..adverts).for_each(|_| stage.wait_advert());
    }
    assert!(stage.lab.adverts(2, Duration::ZERO).is_empty(), "the backup took over");
}

fn master_resumes(stage: &mut Stage) {
    let config = CONFIG.replace("version 3", "version 3\n track_interface {\n lo\n }");
    stage.start(&config);
    let role = stage.wait_role(None);
    stage.wait_advert();
    send(role, Signal::SIGSTOP);
    stage.start_second(&CONFIG.replace("priority 200", "priority 100"));
    assert!(stage.lab.wait_address(2, VIP, true, Duration::ZERO, LIMIT).is_some());
    stage.lab.node(1).command("ip link set lo down").expect("ip");
    send(role, Signal::SIGCONT);
    stage.wait_line("Entering FAULT STATE");
    assert_eq!(stage.lines("lower priority"), 0);
}

/// The role learns in one batch of events that one fault has ended and another has started.
fn fault_changes(stage: &mut Stage) {
    stage.start(&CONFIG.replace("version 3", "version 3\n track_interface {\n lo\n }"));
    let role = stage.wait_role(None);
    let ip = |words: &str| stage.lab.node(1).command(&format!("ip {words}")).expect("ip");
    let after = |words: &str, line: &str| {
        let since = stage.lab.now();
        ip(words);
        stage.wait_line_since(line, since);
    };
    let change_reason = |failure: &str| {
        let since = stage.lab.now();
        send(role, Signal::SIGSTOP);
        ip("link set lo up");
        ip(failure);
        send(role, Signal::SIGCONT);
        stage.wait_line_since("interface lo is up again", since);
    };
    after("link set lo down", "Entering FAULT STATE");
    change_reason("link set eth0 down");
    after("link set lo down", "interface lo: it is administratively down");
    after("link set eth0 up", "interface eth0 is up again");
    change_reason("-4 address flush dev eth0");
    stage.stop();
    assert_eq!((stage.lines("Entering BACKUP"), stage.lines("Entering FAULT")), (1, 1));
}

fn limit_alone(stage: &mut Stage) {
    stage.start(&format!("global_defs {{\n vrrp_rlimit_rttime 12346\n}}\n{CONFIG}"));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", stage.wait_role(None)))
        .expect("its limits");
    let limit = limits.lines().find(|it| it.contains("realtime timeout")).expect("a line");
    assert!(!limit.contains("12346"), "{limit}");
}

fn short_limit(stage: &mut Stage) {
    let settings = "vrrp_rt_priority 1\n vrrp_rlimit_rttime 12346";
    stage.start(&format!("global_defs {{\n {settings}\n}}\n{CONFIG}"));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", stage.wait_role(None)))
        .expect("its limits");
    let limit = limits.lines().find(|it| it.contains("realtime timeout")).expect("a line");
    assert_eq!(limit.split_whitespace().nth(4), Some("10000000"), "{limit}");
}

/// A master that BFD monitors must respond within 200 ms, even on a busy machine.
fn realtime_with_nice(stage: &mut Stage) {
    if !stage.allows_realtime() {
        return;
    }
    let config = CONFIG.replace("advert_int 0.1", "advert_int 1\n fast_takeover on");
    stage.start(&format!("global_defs {{\n max_auto_priority\n vrrp_priority -10\n}}\n{config}"));
    stage.start_second(&config.replace("priority 200", "priority 100"));
    wait_realtime(stage.wait_role(None));
}

fn realtime_after_upgrade(stage: &mut Stage) {
    if !stage.allows_realtime() {
        return;
    }
    let config = |other: u8| {
        let timers = "min_tx 100\n multiplier 200";
        format!("bfd_instance path {{\n neighbor_ip 198.51.100.{other}\n {timers}\n}}\n{CONFIG}")
    };
    stage.start(&config(2));
    stage.start_second(&config(1).replace("priority 200", "priority 100"));
    let role = stage.wait_role(None);
    wait_realtime(role);
    let output = stage.run("standfast", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    wait_realtime(stage.wait_role(Some(role)));
}

fn wait_realtime(role: i32) {
    // The 40th field is the real-time priority.
    let raised = || {
        let stat = std::fs::read_to_string(format!("/proc/{role}/stat")).ok()?;
        (stat.split(' ').nth(39)? != "0").then_some(())
    };
    until("the role has a real-time priority", raised);
}

/// A script's failure reason and the event history are reported both before and after a crash.
fn state_survives(stage: &mut Stage) {
    let script = "vrrp_script chk {\n script \"/bin/sh -c 'echo the reason >&2; exit 3'\"\n \
                  interval 1\n weight -5\n user root\n}\n";
    let tracking = CONFIG.replacen("{\n", "{\n track_script {\n chk\n }\n", 1);
    stage.start(&format!("{script}{tracking}"));
    stage.wait_line("VRRP_Script(chk) failed (exited with status 3");
    let trackers = |stage: &Stage| stage.query(&["status"])["trackers"].clone();
    let before = trackers(stage);
    let first = stage.wait_role(None);
    let since = stage.lab.now();
    send(first, Signal::SIGKILL);
    stage.wait_role(Some(first));
    stage.wait_line_since("Startup complete", since);
    assert_eq!(trackers(stage), before);
    let status = text(&stage.run("standfast", &["status"]).stdout);
    assert!(status.contains("! script chk failing since"), "{status}");
    assert!(status.contains(" as user root\n"), "{status}");
    // The output is not saved: the next run brings it back.
    let explained = || text(&stage.run("standfast", &["explain", "A"]).stdout);
    until_has("reason", explained);
    let events = text(&stage.run("standfast", &["events"]).stdout);
    assert!(events.contains("Entering MASTER STATE"), "{events}");
}

/// Addresses and instances that only the old file has are removed, and the others stay.
fn dead_at_a_reload(stage: &mut Stage) {
    let more = CONFIG.replace("100.100/24\n", "100.100/24\n 198.51.100.101/24\n");
    let other = CONFIG.replace("instance A", "instance B").replace(" 51", " 52");
    stage.start(&format!("{more}{}", other.replace("100.100", "100.102")));
    let [second, third] = [101, 102].map(|last| IpAddr::from([198, 51, 100, last]));
    let held = |address| stage.lab.wait_address(1, address, true, Duration::ZERO, LIMIT);
    assert!(held(second).is_some() && held(third).is_some());
    let role = stage.wait_role(None);
    // The supervisor learns of the crash and the reload at the same time.
    send(stage.daemon().pid(), Signal::SIGSTOP);
    send(role, Signal::SIGKILL);
    wait_gone(role);
    let since = stage.reload(CONFIG);
    stage.daemon().signal(Signal::SIGCONT);
    for address in [second, third] {
        let gone = stage.lab.wait_address(1, address, false, since, LIMIT);
        assert!(gone.is_some(), "{address} is still there");
    }
    assert_eq!(stage.removals(), 0, "the address was removed");
    // The removed instance sends priority 0, so that its peers do not have to wait.
    let released = |advert: &lab::packet::Advert| advert.vrid == 52 && advert.priority == 0;
    assert!(stage.lab.wait_advert(1, since, LIMIT, released).is_some());
    assert_eq!(stage.stop(), 0);
}

fn repeated_crashes(stage: &mut Stage) {
    let notify = "version 3\n notify_stop \"/bin/touch /run/stopped\" root";
    stage.start(&CONFIG.replace("version 3", notify));
    let mut before = None;
    for _ in 0..5 {
        let role = stage.wait_role(before);
        send(role, Signal::SIGKILL);
        before = Some(role);
    }
    assert_eq!(stage.exit_status(), 1);
    stage.wait_line("keeps crashing");
    stage.wait_no_vip();
    assert!(stage.exists("/run/stopped"), "scripts believe that this node is MASTER");
    assert!(!stage.exists("/run/keepalived.pid") && !stage.exists("/run/vrrp.pid"));
}

/// The address is released, because another node takes over after a few seconds.
fn no_descriptors(stage: &mut Stage) {
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    let supervisor = stage.wait_pid("/run/keepalived.pid");
    let open = std::fs::read_dir(format!("/proc/{supervisor}/fd")).unwrap().count();
    limit_files(supervisor, open + 1);
    send(role, Signal::SIGKILL);
    stage.wait_line("cannot start the failover role");
    stage.wait_no_vip();
    let since = stage.lab.now();
    limit_files(supervisor, 1024);
    stage.wait_role(Some(role));
    // The new role does not resume as MASTER.
    stage.wait_line_since("(A) Entering BACKUP STATE (init)", since);
    assert_eq!(stage.stop(), 0);
}

fn no_descriptors_for_the_api(stage: &mut Stage) {
    stage.start(CONFIG);
    let supervisor = stage.wait_pid("/run/keepalived.pid");
    limit_files(supervisor, 3);
    let _client = crate::api::connect(stage);
    stage.wait_line("restarting the console role in 1 s");
    limit_files(supervisor, 1024);
    assert_eq!(crate::api::call_api(stage, "GET", "/v1/node", "").0, 200);
    assert_eq!(stage.stop(), 0);
}

fn limit_files(pid: impl std::fmt::Display, files: usize) {
    let (pid, files) = (format!("--pid={pid}"), format!("--nofile={files}:"));
    let status = std::process::Command::new("prlimit").args([pid, files]).status();
    assert!(status.unwrap().success());
}

fn supervisor(stage: &mut Stage) {
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    stage.daemon().signal(Signal::SIGKILL);
    stage.wait_no_vip();
    wait_gone(role);
    let last = stage.lab.adverts(1, Duration::ZERO).pop();
    assert_eq!(last.map(|(_, advert)| advert.priority), Some(0));
    // The leftover files do not prevent the next start.
    stage.start(CONFIG);
}

fn immediate_restart(stage: &mut Stage) {
    stage.start(CONFIG);
    let old = stage.wait_role(None);
    // The old role still exists when the next daemon starts.
    send(old, Signal::SIGSTOP);
    stage.daemon().signal(Signal::SIGKILL);
    assert!(stage.daemon().wait_exit(LIMIT).is_some());
    stage.launch(CONFIG, &["-D"]);
    let role_pid = || stage.try_query(&["status"])?["node"]["pid"].as_i64();
    let role = until("the new role responds", role_pid);
    assert_ne!(role, i64::from(old));
    send(old, Signal::SIGKILL);
}

/// The old role waits a second for a successor. Then it notifies scripts of the stop and restores kernel settings.
fn after_the_orphan(stage: &mut Stage) {
    stage.write("/run/notify", "echo $3 >> /run/notified");
    let config = CONFIG
        .replace("priority 200", "priority 255\n use_vmac\n notify \"/bin/sh /run/notify\" root");
    let config = config.replace("advert_int 0.1", "advert_int 1");
    let states = |stage: &Stage, lines: usize| {
        let enough =
            || Some(stage.lab.read(1, "/run/notified")).filter(|it| it.lines().count() >= lines);
        wait_until(LIMIT, enough).unwrap_or_default()
    };
    stage.launch(&config, &[]);
    assert_eq!(states(stage, 1), "MASTER\n");
    let old = stage.wait_role(None);
    stage.daemon().signal(Signal::SIGKILL);
    wait_gone(stage.daemon().pid());
    stage.launch(&config, &[]);
    wait_gone(old);
    assert_eq!(states(stage, 3), "MASTER\nSTOP\nMASTER\n");
    let setting = stage.lab.node(1).command("cat /proc/sys/net/ipv4/conf/eth0/arp_ignore");
    assert_eq!(setting.expect("cat").trim(), "1");
}

fn no_respawn(stage: &mut Stage) {
    stage.launch(CONFIG, &["-R"]);
    stage.wait_vip();
    send(stage.wait_role(None), Signal::SIGKILL);
    assert_eq!(stage.exit_status(), 1);
    stage.wait_no_vip();
}

fn stop_before_restart(stage: &mut Stage) {
    stage.start(CONFIG);
    let mut before = None;
    for death in 1..=4 {
        let role = stage.wait_role(before);
        send(role, Signal::SIGKILL);
        before = Some(role);
        let died = || stage.lines("the failover role died") == death;
        until("the role's death is logged", died);
    }
    // The role would be restarted 0.4 s later.
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}

fn hanging(stage: &mut Stage) {
    stage.start(&format!("child_wait_time 1\n{CONFIG}"));
    send(stage.wait_role(None), Signal::SIGSTOP);
    assert_eq!(stage.stop(), 0);
    stage.wait_line("killing it");
    stage.wait_no_vip();
}

fn unkillable(stage: &mut Stage) {
    stage.start(&format!("child_wait_time 1\n{CONFIG}"));
    let role = stage.wait_role(None);
    let _held = hold(role);
    send(role, Signal::SIGKILL);
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}

fn unkillable_at_stop(stage: &mut Stage) {
    stage.start(CONFIG);
    let _held = hold(stage.wait_role(None));
    assert_eq!(stage.stop(), 0);
    stage.wait_line("hangs in the kernel");
    assert_eq!(stage.lines("did not stop in time"), 0, "the role did stop in time");
    stage.wait_no_vip();
}

fn unkillable_after_crash(stage: &mut Stage) {
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    let _held = hold(role);
    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    stage.wait_advert();
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}

fn unkillable_script(stage: &mut Stage) {
    const CHECK: &str = "#!/usr/bin/perl\nuse threads; async { sleep 60 };\n\
        open F, '>/run/child'; print F \"$$\\n\"; close F; sleep 60";
    stage.write("/run/check.pl", CHECK);
    let script = "vrrp_script c {\n script /run/check.pl\n user root\n timeout 5\n}\n";
    let tracking = CONFIG.replace("priority", "track_script {\n c\n }\n priority");
    stage.launch(&format!("{script}{tracking}"), &[]);
    let script = stage.wait_pid("/run/child");
    let _held = hold(script);
    stage.wait_line(&format!("/run/check.pl (pid {script}) was killed, but hangs in the kernel"));
}

fn cleaner_dies(stage: &mut Stage) {
    let more = "version 3\n no_accept";
    let config =
        CONFIG.replace("version 3", more).replace("/24\n", "/24\n 198.51.100.101 use_vmac\n");
    stage.start(&format!("child_wait_time 1\n{config}"));
    let kernel_state = |stage: &Stage| {
        let line =
            "ip -br link | grep -o ^vrrp; nft list tables; sysctl -n net.ipv4.conf.eth0.arp_filter";
        stage.shell(line)
    };
    assert_eq!(kernel_state(stage), "vrrp\ntable ip keepalived\n1\n");
    stop_without_a_cleaner(stage);
    stage.wait_no_vip();
    assert_eq!(kernel_state(stage), "0\n");
}

fn dont_release(stage: &mut Stage) {
    let config =
        format!("child_wait_time 1\n{}", CONFIG.replace("version 3", "version 3\n use_vmac"));
    let start = |stage: &mut Stage, options: &[&str]| {
        let since = stage.lab.now();
        stage.launch(&config, options);
        assert!(stage.lab.wait_address(1, VIP, true, since, LIMIT).is_some());
    };
    let has_address = |stage: &Stage| {
        let addresses = stage.lab.node(1).command("ip -br address").expect("ip");
        addresses.contains("198.51.100.100/")
    };
    start(stage, &["-V"]);
    send(stage.wait_role(None), Signal::SIGSTOP);
    assert_eq!(stage.stop(), 0);
    stage.wait_line("cleaning up after it");
    assert!(has_address(stage), "the process that cleans up has removed it");
    start(stage, &["-V"]);
    stop_without_a_cleaner(stage);
    assert!(has_address(stage), "the supervisor has removed it");
    // A crash is not a requested stop, so `-V` does not apply.
    start(stage, &["-V", "-R"]);
    send(stage.wait_role(None), Signal::SIGKILL);
    assert_eq!(stage.exit_status(), 1);
    assert!(!has_address(stage));
}

/// Stops the daemon while the role hangs, and makes the cleanup process fail before `main` by hiding one of its
/// libraries.
fn stop_without_a_cleaner(stage: &Stage) {
    let role = stage.wait_role(None);
    let maps = std::fs::read_to_string(format!("/proc/{role}/maps")).expect("a running process");
    let library = maps.split_whitespace().find(|word| word.contains("/libgcc_s."));
    let library = library.expect("a mapping of libgcc");
    stage.write("/run/empty", "");
    stage
        .lab
        .node(1)
        .run_with_input(&["mount", "--bind", "/run/empty", library], "")
        .expect("mount");
    send(role, Signal::SIGSTOP);
    assert_eq!(stage.stop(), 0);
    stage.wait_line("cleaning up in the supervisor");
    stage.lab.node(1).run_with_input(&["umount", library], "").expect("umount");
}

fn left_on_vmac(stage: &mut Stage) {
    for command in [
        "ip link add vrrp.51 link eth0 address 00:00:5e:00:01:33 up type macvlan mode private",
        "ip address add 198.51.100.100/24 dev vrrp.51",
    ] {
        stage.lab.node(1).command(command).expect("ip");
    }
    stage.write("/run/out", "1\n");
    let owner = CONFIG.replace("priority 200", "priority 255\n use_vmac\n track_file {\n out\n }");
    stage.launch(&format!("track_file out {{\n file /run/out\n weight 0\n}}\n{owner}"), &["-D"]);
    stage.wait_line("(A) Entering FAULT STATE");
    stage.wait_no_vip();
}

/// `killall -HUP` signals every process of that name, including a role that is starting.
fn signal_at_start(stage: &mut Stage) {
    stage.start(CONFIG);
    let (role, since) = (stage.wait_role(None), stage.lab.now());
    let tracer = inject(stage.daemon().pid(), "execve:signal=HUP");
    send(role, Signal::SIGKILL);
    stage.wait_line_since("Startup complete", since);
    drop(tracer);
    assert_eq!(stage.lines("role died"), 1);
    assert_eq!(stage.stop(), 0);
}
