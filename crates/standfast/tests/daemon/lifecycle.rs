//! Start, pid files, background, scripts, stop.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use lab::journal::{satisfies, wait_until};
use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{
    CONFIG, CONFIG_PATH, ChildGuard, LIMIT, Stage, VIP, send, text, until, until_has, wait_gone,
};

pub(crate) const TESTS: &[Test] = &[
    ("start_and_stop_leave_nothing", start_and_stop),
    ("interrupt_stops_too", interrupt),
    ("a_new_master_logs_its_announcements_once", announcements),
    ("dont_release_vrrp_leaves_an_address_on_its_vmac", dont_release),
    ("second_daemon_reports_the_first_and_exits_with_0", already_running),
    ("one_pid_file_for_two_processes_is_not_another_daemon", shared_pid_file),
    ("a_start_waits_for_a_daemon_that_stops", start_during_stop),
    ("a_reload_follows_a_start_into_the_background", background_reload),
    ("every_script_gets_stop_once_and_before_the_addresses_are_removed", releasing_scripts),
    ("the_resignation_waits_for_notify_stop", awaited_script),
    ("no_script_of_another_state_follows_notify_stop", last_script),
    ("a_stale_pid_file_is_taken_over", stale_pid_file),
    ("full_disk_does_not_prevent_becoming_master", full_disk),
    ("files_of_an_instance_are_in_the_pid_dir", instance_files),
    ("background_start_returns_when_ready", background),
    ("background_start_reports_failures", background_failures),
    ("errors_that_stop_keepalived_are_fatal", fatal_starts),
    ("an_instance_without_a_name_is_left_out", nameless),
    ("a_missing_permission_has_its_status", no_permission),
    ("scripts_get_the_capabilities_that_the_daemon_was_given", capabilities),
    ("check_with_an_unusable_user_does_not_prevent_becoming_master", other_user),
    ("an_upgrade_replaces_a_console_that_may_not_be_killed", no_kill),
    ("the_socket_stays_if_it_cannot_be_given_to_the_group", no_chown),
    ("an_interface_that_is_missing_is_used_once_it_appears", missing_interface),
    ("an_interface_back_from_another_namespace_leaves_arp_to_its_vmac", returned_interface),
    ("a_restarted_network_keeps_the_machines_address", restarted_network),
    ("conditional_lines_still_apply_after_a_hostname_change", renamed_machine),
    ("startup_and_shutdown_scripts_run_and_time_out", scripts),
    ("signals_are_handled_during_the_startup_script", startup_signals),
    ("processes_have_the_names_that_scripts_look_for", process_names),
    ("a_link_with_a_name_of_its_own_starts_the_daemon", linked_name),
    ("stale_pid_files_may_name_the_command_that_starts_it", pid_of_launcher),
    ("a_stale_reload_file_is_removed", stale_reload_file),
    ("the_process_of_the_vrrp_pid_file_shows_the_options", options_of_role),
    ("the_service_manager_is_notified", service_manager),
    ("an_empty_file_runs_idle", empty_file),
    ("a_network_namespace_by_name", network_namespace),
    ("the_first_process_of_a_container_reaps_orphans", first_process),
];

fn start_and_stop(stage: &mut Stage) {
    stage.start(CONFIG);
    assert_eq!(stage.wait_pid("/run/keepalived.pid"), stage.daemon().pid());
    assert_eq!(stage.wait_pid("/run/vrrp.pid"), stage.wait_role(None));
    assert!(stage.exists("/run/standfast/api.sock"));
    stage.wait_line("(A) Entering MASTER STATE");
    assert_eq!(stage.stop(), 0);
    stage.wait_line("Stopped");
    stage.wait_no_vip();
    for path in ["/run/keepalived.pid", "/run/vrrp.pid", "/run/standfast/api.sock"] {
        assert!(!stage.exists(path), "{path} is left");
    }
    let last = stage.lab.adverts(1, std::time::Duration::ZERO).pop();
    assert_eq!(last.map(|(_, advert)| advert.priority), Some(0));
}

fn announcements(stage: &mut Stage) {
    let more = "virtual_ipaddress_excluded {\n 2001:db8::100/64\n }\n priority";
    stage.start(&CONFIG.replace("priority", more));
    stage.wait_line("Sending unsolicited Neighbour Advert on eth0 for 2001:db8::100");
    assert_eq!(stage.stop(), 0);
    stage.wait_line("Stopped");
    assert_eq!(stage.lines("Sending gratuitous ARP on eth0 for 198.51.100.100"), 1);
}

fn interrupt(stage: &mut Stage) {
    stage.start(CONFIG);
    // Keepalived ignores these.
    for signal in [Signal::SIGQUIT, Signal::SIGALRM, Signal::SIGPWR, Signal::SIGTSTP] {
        stage.daemon().signal(signal);
    }
    stage.daemon().signal(Signal::SIGINT);
    assert_eq!(stage.exit_status(), 0);
    stage.wait_no_vip();
}

fn dont_release(stage: &mut Stage) {
    stage.launch(&CONFIG.replace("version 3", "version 3\n use_vmac"), &["-V"]);
    stage.wait_vip();
    assert_eq!(stage.stop(), 0);
    assert!(stage.lab.holds(1, VIP));
}

fn already_running(stage: &mut Stage) {
    stage.start(CONFIG);
    let output = stage.run("keepalived", &["-n", "-l", "-G", "-f", CONFIG_PATH]);
    assert_eq!(output.status.code(), Some(0));
    assert!(text(&output.stderr).contains("daemon is already running"));
    let output = stage.run("keepalived", &["-G", "-f", CONFIG_PATH]);
    assert_eq!(output.status.code(), Some(0));
    assert!(stage.daemon().running());
    assert_eq!(stage.wait_pid("/run/keepalived.pid"), stage.daemon().pid());
    // Start scripts remove this file. The role's pid file still exists.
    stage.lab.node(1).command("rm /run/keepalived.pid").expect("rm");
    let output = stage.run("keepalived", &["-n", "-l", "-G", "-f", CONFIG_PATH]);
    assert_eq!(output.status.code(), Some(0));
    assert!(text(&output.stderr).contains("daemon is already running"));
    assert_eq!(stage.removals(), 0);
}

fn shared_pid_file(stage: &mut Stage) {
    stage.launch(CONFIG, &["-r", "/run/keepalived.pid"]);
    stage.wait_vip();
    assert_eq!(stage.wait_pid("/run/keepalived.pid"), stage.daemon().pid());
    assert_eq!(stage.stop(), 0);
}

fn pid_of_launcher(stage: &mut Stage) {
    stage.write(CONFIG_PATH, CONFIG);
    let start = format!(
        "echo $$ | tee /run/keepalived.pid >/run/vrrp.pid; export STATE_DIRECTORY={}; \
         exec /run/lab/keepalived -f {CONFIG_PATH}",
        lab::daemon::STATE
    );
    stage.shell(&start);
    stage.wait_vip();
    let daemon = stage.wait_pid("/run/keepalived.pid");
    send(daemon, Signal::SIGTERM);
    wait_gone(daemon);
}

fn start_during_stop(stage: &mut Stage) {
    let slow = CONFIG.replace("priority", "notify_stop \"/bin/sleep 3\" root\n priority");
    stage.start(&slow);
    stage.daemon().signal(Signal::SIGTERM);
    stage.wait_no_vip();
    stage.write(CONFIG_PATH, CONFIG);
    let _next = ChildGuard(stage.spawn("keepalived", &["-n", "-G", "-f", CONFIG_PATH], &[]));
    assert_eq!(stage.exit_status(), 0);
    until("the next daemon has the address", || stage.lab.holds(1, VIP));
}

fn releasing_scripts(stage: &mut Stage) {
    let count = format!("ip address show to {VIP} | grep -c inet >>/run/$1");
    stage.write("/run/count", &format!("[ ${{4-STOP}} != STOP ] || {count}\n"));
    let scripts = |name: &str| {
        format!(
            "notify \"/bin/sh /run/count {name}\" root\n notify_stop \"/bin/sh /run/count {name}\" root\n"
        )
    };
    let instance = CONFIG.replace("advert_int 0.1", &format!("advert_int 1\n {}", scripts("A")));
    stage.start(&format!(
        "vrrp_sync_group G {{\n group {{\n A\n }}\n {}}}\n{instance}",
        scripts("G")
    ));
    assert_eq!(stage.stop(), 0);
    for path in ["/run/A", "/run/G"] {
        let seen = stage.lab.node(1).run(move || std::fs::read_to_string(path));
        assert_eq!(seen.expect("the scripts have run"), "1\n1\n", "{path}");
    }
}

fn awaited_script(stage: &mut Stage) {
    let scripts = "notify_stop \"/bin/sleep 1\" root\n priority";
    stage.start(&CONFIG.replace("priority", scripts));
    let since = stage.lab.now();
    assert_eq!(stage.stop(), 0);
    let resignation = stage.lab.wait_advert(1, since, LIMIT, |it| it.priority == 0);
    let waited = resignation.expect("a priority 0 advert").0.saturating_sub(since);
    assert!(waited.as_millis() >= 500, "{waited:?}");
}

fn last_script(stage: &mut Stage) {
    let scripts = "notify_master /bin/true root\n notify_fault \"/bin/touch /run/fault\" root\n \
        notify_stop \"/bin/sh -c 'ip link set eth0 down && touch /run/stop; sleep 0.5'\" root\n priority";
    stage.start(&CONFIG.replace("priority", scripts));
    assert_eq!(stage.stop(), 0);
    assert!(stage.exists("/run/stop") && !stage.exists("/run/fault"));
}

fn stale_pid_file(stage: &mut Stage) {
    stage.write("/run/keepalived.pid", "999999\n");
    stage.write("/run/vrrp.pid", "999998\n");
    stage.start(CONFIG);
    assert_eq!(stage.wait_pid("/run/keepalived.pid"), stage.daemon().pid());
    assert_eq!(stage.wait_pid("/run/vrrp.pid"), stage.wait_role(None));
}

fn stale_reload_file(stage: &mut Stage) {
    stage.write("/run/keepalived.reload", "");
    stage.start(&format!("global_defs {{\n reload_file\n}}\n{CONFIG}"));
    assert!(!stage.exists("/run/keepalived.reload"));
}

fn full_disk(stage: &mut Stage) {
    stage.write("/run/full/place", "");
    let filled = stage.lab.node(1).run(|| {
        let words = ["-t", "tmpfs", "-o", "size=1", "full", "/run/full"];
        Command::new("mount").args(words).status()?;
        // The write fails once the disk is full.
        let _ = std::fs::write("/run/full/filler", vec![0; 1 << 20]);
        std::io::Result::Ok(())
    });
    filled.expect("a small disk");
    let files = ["--pid=/run/full/k.pid", "--vrrp_pid=/run/full/v.pid"];
    stage.launch(CONFIG, &files);
    stage.wait_vip();
    stage.wait_line("/run/full/k.pid has no pid: No space left on device");
    assert_eq!(stage.stop(), 0);
}

fn instance_files(stage: &mut Stage) {
    stage.start(&format!("instance blue\nglobal_defs {{\n umask 077\n}}\n{CONFIG}"));
    let directory =
        stage.lab.node(1).outer_path("/run/keepalived").metadata().expect("an existing file");
    assert_eq!(directory.mode() & 0o777, 0o755, "pid files are world-readable");
    assert_eq!(stage.wait_pid("/run/keepalived/keepalived_blue.pid"), stage.daemon().pid());
    assert_eq!(stage.wait_pid("/run/keepalived/vrrp_blue.pid"), stage.wait_role(None));
    assert!(!stage.exists("/run/keepalived.pid"));
    assert!(stage.exists("/run/standfast/api_blue.sock"));
    assert_eq!(stage.stop(), 0);

    // The directory is also created if only the roles use it.
    stage.lab.node(1).command("rm -rf /run/keepalived").expect("rm");
    stage.launch(&format!("instance blue\n{CONFIG}"), &["-p", "/run/blue.pid"]);
    stage.wait_pid("/run/keepalived/vrrp_blue.pid");
}

fn background(stage: &mut Stage) {
    stage.write(CONFIG_PATH, CONFIG);
    // A relative path must still refer to the same file after the daemon changes its directory.
    let arguments = ["-f", "keepalived.conf", "-D", "--log-file=k.log", "-G"];
    let output = stage.run("keepalived", &arguments);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let pid = stage.wait_pid("/run/keepalived.pid");
    let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).expect("a running process");
    assert_eq!(directory, std::path::Path::new("/"));
    stage.wait_vip();
    send(pid, Signal::SIGHUP);
    until_has("Reload complete", || stage.lab.read(1, "/run/k.log"));
    send(pid, Signal::SIGTERM);
    wait_gone(pid);
    stage.wait_no_vip();
    assert!(!stage.exists("/run/keepalived.pid"));
}

fn background_reload(stage: &mut Stage) {
    stage.write("/run/up.sh", "#!/bin/sh\necho $$ > /run/up.pid\nread line < /run/go\n");
    stage.lab.node(1).command("mkfifo /run/go").expect("mkfifo");
    let first = "global_defs {\n script_user root\n startup_script /run/up.sh\n}\n";
    stage.write(CONFIG_PATH, &format!("{first}{}", CONFIG.replace("instance A", "instance OLD")));
    let arguments = ["-f", CONFIG_PATH, "--log-file=k.log", "-G"];
    let foreground = ChildGuard(stage.spawn("keepalived", &arguments, &[]));
    stage.wait_pid("/run/up.pid");
    stage.write(CONFIG_PATH, CONFIG);
    send(foreground.0.id().cast_signed(), Signal::SIGHUP);
    stage.shell("echo > /run/go");
    let reloaded = || stage.lab.read(1, "/run/k.log").contains("(A) Entering").then_some(());
    let reloaded = wait_until(LIMIT, reloaded);
    let pid = stage.wait_pid("/run/keepalived.pid");
    send(pid, Signal::SIGTERM);
    wait_gone(pid);
    assert!(reloaded.is_some(), "{}", stage.lab.read(1, "/run/k.log"));
}

fn background_failures(stage: &mut Stage) {
    let start = |stage: &Stage| {
        let output = stage.run("keepalived", &["-G", "-f", CONFIG_PATH]);
        output.status.code()
    };
    assert_eq!(start(stage), Some(6));
    stage.write(CONFIG_PATH, &CONFIG.replace(" 51", " 999"));
    assert_eq!(start(stage), Some(2));
    assert!(!stage.exists("/run/keepalived.pid"));
}

fn fatal_starts(stage: &mut Stage) {
    let twice = format!("{CONFIG}{}", CONFIG.replace("instance A", "instance B"));
    let cases = [
        (twice.as_str(), "`A` and `B` are both IPv4 virtual router"),
        (&CONFIG.replace("virtual_router_id 51", ""), "vrrp_instance A cannot be used"),
        (&CONFIG.replace("priority 200", "priority"), "priority"),
    ];
    for (config, message) in cases {
        stage.launch(config, &[]);
        assert_eq!(stage.exit_status(), 2, "{config}");
        stage.wait_line(message);
        stage.wait_line("Stopped");
        assert!(!stage.exists("/run/keepalived.pid"));
    }
    let output = stage.run("keepalived", &["-n", "-l", "-G", "-f", "/run/nothing.conf"]);
    assert_eq!(output.status.code(), Some(6));
    assert!(text(&output.stderr).contains("/run/nothing.conf"));
}

fn nameless(stage: &mut Stage) {
    stage.start(&format!("vrrp_instance {{\n interface eth0\n virtual_router_id 7\n}}\n{CONFIG}"));
    stage.wait_vip();
    assert_eq!(stage.stop(), 0);
}

fn no_permission(stage: &mut Stage) {
    stage.write(CONFIG_PATH, CONFIG);
    let command = "exec setpriv --bounding-set=-net_admin,-net_raw --inh-caps=-net_admin,-net_raw \
                   /run/lab/keepalived -n -l -G -f /run/keepalived.conf 2>/run/stderr";
    let output = stage.shell(&format!("({command}); echo $?"));
    assert_eq!(output.trim(), "4", "{}", stage.lab.read(1, "/run/stderr"));
    assert!(stage.lab.read(1, "/run/stderr").contains("CAP_NET_ADMIN"));
}

/// Starts the daemon with these options of `setpriv`.
fn confined(stage: &Stage, options: &str, config: &str) -> ChildGuard {
    stage.write(CONFIG_PATH, config);
    let line = format!(
        "chmod a+rwx /run; chmod a+r {CONFIG_PATH}; \
         exec setpriv {options} /run/lab/keepalived -n -l -f {CONFIG_PATH} 2>/run/stderr"
    );
    let daemon = stage.lab.node(1).run(move || {
        Command::new("sh").args(["-c", &line]).env("STATE_DIRECTORY", lab::daemon::STATE).spawn()
    });
    ChildGuard(daemon.expect("a process"))
}

fn capabilities(stage: &mut Stage) {
    let given = "-all,+net_admin,+net_raw,+setuid,+setgid,+sys_chroot";
    let root = format!("--no-new-privs --bounding-set={given}");
    let user = format!(
        "--reuid=4242 --regid=4242 --clear-groups --inh-caps={given} --ambient-caps={given}"
    );
    for (name, options, runner, expected) in [
        ("root", &root, "root", "00000000000430c0"),
        ("user", &user, "", "00000000000430c0"),
        ("other", &user, "nobody", "0000000000000000"),
    ] {
        let script =
            format!("notify_master \"/bin/sh -c 'grep CapEff /proc/self/status >/run/{name}'\"");
        let config = CONFIG.replace("priority", &format!("{script} {runner}\n priority"));
        let mut daemon = confined(stage, options, &config);
        let written =
            || Some(stage.lab.read(1, &format!("/run/{name}"))).filter(|it| !it.is_empty());
        let output = wait_until(LIMIT, written).unwrap_or_else(|| stage.lab.read(1, "/run/stderr"));
        assert!(output.contains(expected), "{name}: {output}");
        send(daemon.0.id().cast_signed(), Signal::SIGTERM);
        until("the daemon ends", || daemon.0.try_wait().ok().flatten());
    }
}

fn other_user(stage: &mut Stage) {
    let config = format!(
        "vrrp_script c {{\n script /bin/true\n user nobody\n}}\n{}",
        CONFIG.replace("priority", "track_script {\n c\n }\n priority")
    );
    let _daemon = confined(stage, "--bounding-set=-all,+net_admin,+net_raw", &config);
    stage.wait_vip();
    until_has("the daemon may not switch to user nobody", || stage.lab.read(1, "/run/stderr"));
}

fn no_kill(stage: &mut Stage) {
    let _daemon = confined(stage, "--bounding-set=-kill", CONFIG);
    stage.wait_vip();
    let output = stage.run("standfast", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(stage.query(&["status"])["daemon"]["config_generation"], 2);
}

fn no_chown(stage: &mut Stage) {
    let config = format!("global_defs {{\n api_group nogroup\n}}\n{CONFIG}");
    let _daemon = confined(stage, "--bounding-set=-chown", &config);
    stage.wait_vip();
    assert_eq!(stage.query(&["status"])["instances"][0]["state"], "MASTER");
}

fn missing_interface(stage: &mut Stage) {
    stage.launch(&CONFIG.replace("eth0", "late0"), &[]);
    stage.wait_line("(A) Entering FAULT STATE");
    stage.wait_line("Startup complete");
    let node = stage.lab.node(1);
    node.command("ip link add late0 type veth peer name late1").expect("ip");
    node.command("ip address add 198.51.100.20/24 dev late0").expect("ip");
    node.command("ip link set late1 up").expect("ip");
    node.command("ip link set late0 up").expect("ip");
    stage.wait_vip();
    // A missing interface or address in a new file refuses the reload, and the virtual address stays.
    let config = CONFIG.replace("eth0", "late0");
    for (lines, reason) in [
        ("track_interface {\neth9\n}", "there is no interface eth9"),
        ("virtual_ipaddress_excluded {\n203.0.113.9 dev eth9\n}", "there is no interface eth9"),
        (
            "unicast_src_ip 198.51.100.99\nunicast_peer {\n198.51.100.2\n}",
            "no interface has the unicast_src_ip 198.51.100.99",
        ),
        (
            "mcast_src_ip 198.51.100.99\ntrack_src_ip",
            "no interface has the mcast_src_ip 198.51.100.99",
        ),
    ] {
        let since = stage.reload(&config.replace("version 3", &format!("version 3\n{lines}")));
        stage.wait_line_since(reason, since);
        stage.wait_vip();
    }
    assert_eq!(stage.stop(), 0);
}

fn restarted_network(stage: &mut Stage) {
    let unicast = "version 3\nunicast_src_ip 198.51.100.1\nunicast_peer {\n198.51.100.2\n}";
    stage.start(&CONFIG.replace("version 3", unicast));
    stage.wait_vip();
    let node = stage.lab.node(1);
    let addresses = || node.command("ip -4 -brief address show eth0").expect("ip");
    let wait = |text| until_has(text, addresses);
    node.command("ip address flush dev eth0").expect("ip");
    wait("198.51.100.100/24");
    node.command("ip address add 198.51.100.1/24 dev eth0").expect("ip");
    // The virtual address becomes secondary, so that removing it keeps the machine's own address.
    wait("198.51.100.1/24 198.51.100.100/24");
    assert_eq!(stage.stop(), 0);
    assert!(addresses().contains("198.51.100.1/24"), "{}", addresses());
}

fn scripts(stage: &mut Stage) {
    // A notify script that the startup script installs is run for the first state.
    stage.write(
        "/run/up.sh",
        "#!/bin/sh\necho up >> /run/notified\nmv /run/kept.sh /run/notify.sh\n",
    );
    stage.write("/run/kept.sh", "#!/bin/sh\necho $3 >> /run/states\n");
    stage.write("/run/down.sh", "#!/bin/sh\necho down >> /run/notified\nexec sleep 1000\n");
    let config = format!(
        "global_defs {{\n script_user root\n startup_script /run/up.sh\n shutdown_script \
         /run/down.sh\n shutdown_script_timeout 1\n}}\n{CONFIG}"
    );
    stage.start(&config.replace("virtual_router_id", "notify /run/notify.sh\n virtual_router_id"));
    assert_eq!(stage.lab.read(1, "/run/notified"), "up\n");
    // Scripts do not wait for each other.
    let states = || stage.lab.read(1, "/run/states");
    until("notify has run", || states().lines().count() == 2);
    assert_eq!(stage.stop(), 0);
    assert_eq!(stage.lab.read(1, "/run/notified"), "up\ndown\n");
    let orders = ["BACKUP\nMASTER\nSTOP\n", "MASTER\nBACKUP\nSTOP\n"];
    assert!(orders.contains(&states().as_str()), "{}", states());
    stage.wait_line("shutdown_script");
}

fn startup_signals(stage: &mut Stage) {
    stage.write("/run/up.sh", "#!/bin/sh\necho $$ > /run/up.pid\nread line < /run/go\n");
    stage.lab.node(1).command("mkfifo /run/go").expect("mkfifo");
    let config = format!(
        "global_defs {{\n script_user root\n startup_script /run/up.sh\n \
         startup_script_timeout 60\n}}\n{CONFIG}"
    );
    stage.launch(&config, &[]);
    let script = stage.wait_pid("/run/up.pid");
    stage.daemon().signal(Signal::SIGTERM);
    assert_eq!(stage.exit_status(), 0);
    wait_gone(script);
    assert!(!stage.exists("/run/keepalived.pid"));

    std::fs::remove_file(stage.lab.node(1).outer_path("/run/up.pid")).expect("an existing file");
    stage.launch(&config, &[]);
    stage.wait_pid("/run/up.pid");
    stage.daemon().reload();
    stage.write("/run/line", "go\n");
    stage.shell("cat /run/line > /run/go");
    stage.wait_line("Reload complete");
    stage.wait_vip();
    assert_eq!(stage.stop(), 0);

    // A signal before the script, while the file is being parsed.
    let long = format!("{CONFIG}{}", "# a comment\n".repeat(100_000));
    let daemon = confined(stage, "", &long);
    let pid = daemon.0.id();
    let has_read = || {
        let counts = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        counts.split_whitespace().nth(1)?.parse().ok().filter(|bytes: &usize| *bytes >= long.len())
    };
    assert!(wait_until(LIMIT, has_read).is_some());
    send(pid.cast_signed(), Signal::SIGHUP);
    until_has("Reload complete", || stage.lab.read(1, "/run/stderr"));
}

fn process_names(stage: &mut Stage) {
    let name = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    assert_eq!((&*name(stage.daemon().pid()), &*name(role)), ("keepalived\n", "keepalived\n"));
    assert_eq!(stage.stop(), 0);
    let config = format!("global_defs {{\n process_names\n process_name boss\n}}\n{CONFIG}");
    stage.launch(&config, &[]);
    stage.wait_line("Startup complete");
    let role = stage.wait_role(None);
    assert_eq!((&*name(stage.daemon().pid()), &*name(role)), ("boss\n", "keepalived_vrrp\n"));
    let since = stage.reload(&format!("global_defs {{\n vrrp_process_name vrrp\n}}\n{CONFIG}"));
    stage.wait_line_since("Reload complete", since);
    assert_eq!((&*name(stage.daemon().pid()), &*name(role)), ("keepalived\n", "vrrp\n"));
}

fn linked_name(stage: &mut Stage) {
    let link = stage.lab.node(1).outer_path("/run/lab/keepalived_b");
    std::os::unix::fs::symlink("keepalived", link).expect("a link");
    stage.write(CONFIG_PATH, CONFIG);
    let _child =
        ChildGuard(stage.spawn("keepalived_b", &["--dont-fork", "-G", "-f", CONFIG_PATH], &[]));
    stage.wait_vip();
    for pid in ["/run/keepalived.pid", "/run/vrrp.pid"].map(|file| stage.wait_pid(file)) {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).expect("a process");
        assert_eq!(name, "keepalived_b\n");
    }
}

fn options_of_role(stage: &mut Stage) {
    stage.start(CONFIG);
    let role = stage.wait_pid("/run/vrrp.pid");
    let line = std::fs::read_to_string(format!("/proc/{role}/cmdline")).expect("a process");
    assert!(line.contains(CONFIG_PATH), "{line}");
}

fn service_manager(stage: &mut Stage) {
    let socket = UnixDatagram::bind(stage.lab.node(1).outer_path("/run/notify")).expect("a socket");
    socket.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let wait = |wanted: &str| {
        let mut buffer = [0; 4096];
        // The daemon sends far fewer messages than this.
        for _ in 0..100 {
            let length = match socket.recv(&mut buffer) {
                // The kernel does not restart a call on a socket with a timeout.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                received => received.expect(wanted),
            };
            if text(&buffer[..length]).lines().any(|line| line == wanted) {
                return;
            }
        }
        panic!("no {wanted}");
    };
    stage.write("/run/notify.sh", "#!/bin/sh\necho \"$1$NOTIFY_SOCKET\" >> /run/notified\n");
    let global = "global_defs {\n script_user root\n startup_script \"/run/notify.sh up\"\n}\n";
    let notify = "notify_master \"/run/notify.sh master\"\n virtual_router_id";
    stage.write(CONFIG_PATH, &(global.to_owned() + &CONFIG.replace("virtual_router_id", notify)));
    let arguments = ["--dont-fork", "-G", "-f", CONFIG_PATH];
    let child = stage.spawn("keepalived", &arguments, &[("NOTIFY_SOCKET", "/run/notify")]);
    let mut child = ChildGuard(child);
    let pid = i32::try_from(child.0.id()).expect("a process id");
    wait("READY=1");
    // Scripts do not inherit `NOTIFY_SOCKET`.
    let calls = || Some(stage.lab.read(1, "/run/notified")).filter(|it| it.lines().count() == 2);
    assert_eq!(until("both scripts have run", calls), "up\nmaster\n");
    for config in [CONFIG, "vrrp_instance A {\n"] {
        // A refused reload also ends with READY=1.
        stage.write(CONFIG_PATH, config);
        send(pid, Signal::SIGHUP);
        wait("RELOADING=1");
        wait("READY=1");
    }
    send(pid, Signal::SIGTERM);
    wait("STOPPING=1");
    let status = until("the daemon exits", || child.0.try_wait().ok().flatten());
    assert_eq!(status.code(), Some(0));
}

fn empty_file(stage: &mut Stage) {
    stage.launch("", &[]);
    stage.wait_line("no configuration to run");
    assert!(stage.daemon().running());
    assert_eq!(stage.daemon().roles(), Vec::<i32>::new());
    until_has("no virtual IP", || text(&stage.run("standfast", &["status", "--check"]).stdout));
    // A reload can add the first instance.
    stage.reload(CONFIG);
    stage.wait_vip();
    assert_eq!(stage.stop(), 0);
}

fn network_namespace(stage: &mut Stage) {
    let node = stage.lab.node(1);
    for line in [
        "ip netns add blue",
        "ip -n blue link add late0 type veth peer name late1",
        "ip -n blue address add 198.51.100.20/24 dev late0",
        "ip -n blue link set late1 up",
    ] {
        node.command(line).expect("ip");
    }
    // The startup script runs there too.
    let global = "global_defs {\n script_user root\n startup_script \"ip link set late0 up\"\n}\n";
    stage.launch(&(global.to_owned() + &CONFIG.replace("eth0", "late0")), &["-s", "blue"]);
    stage.wait_line("Entering MASTER STATE");
    assert_eq!(stage.wait_pid("/run/keepalived/blue/keepalived.pid"), stage.daemon().pid());
    let addresses = stage.lab.node(1).command("ip -n blue -brief address show late0").expect("ip");
    assert!(addresses.contains("198.51.100.100/24"), "{addresses}");
    assert_eq!(stage.stop(), 0);
    stage.launch(CONFIG, &["-s", "nowhere"]);
    assert_eq!(stage.exit_status(), 1);
}

fn renamed_machine(stage: &mut Stage) {
    stage.write(CONFIG_PATH, &CONFIG.replace("priority", "@first priority"));
    let start = format!(
        "echo first > /proc/sys/kernel/hostname && STATE_DIRECTORY={} /run/lab/keepalived -f {CONFIG_PATH} \
         && echo second > /proc/sys/kernel/hostname",
        lab::daemon::STATE
    );
    stage
        .lab
        .node(1)
        .run_with_input(&["unshare", "--uts", "sh", "-c", &start], "")
        .expect("a started process");
    let daemon = stage.wait_pid("/run/keepalived.pid");
    let priorities = [("reload", 2), ("upgrade", 3)].map(|(command, generation)| {
        stage.run("standfast", &[command]);
        wait_until(LIMIT, || {
            let status = stage.try_query(&["status"])?;
            let priority = status["instances"][0]["priority"]["effective"].as_u64();
            priority.filter(|_| status["daemon"]["config_generation"] == generation)
        })
    });
    send(daemon, Signal::SIGTERM);
    wait_gone(daemon);
    assert_eq!(priorities, [Some(200); 2]);
}

fn returned_interface(stage: &mut Stage) {
    let set_up = "ip link set wan up && ip address add 203.0.113.1/24 dev wan";
    stage.shell(&format!("ip link add wan type veth peer far && ip link set far up && {set_up}"));
    stage.launch(&CONFIG.replace("eth0", "wan\n use_vmac"), &[]);
    stage.wait_line("Entering MASTER STATE");
    let away =
        "ip netns add away && ip link set wan netns away && ip -n away link set wan netns $$";
    stage.shell(&format!("{away} && {set_up}"));
    let settings = || stage.shell("cd /proc/sys/net/ipv4/conf/wan && cat arp_ignore arp_filter");
    until("the settings are back", || satisfies(settings(), |it| it == "1\n1\n"));
    until_has("00:00:5e:00:01:", || stage.shell("bridge fdb show dev wan"));
}

fn first_process(stage: &mut Stage) {
    let orphan = "global_defs {
    script_user root
    startup_script \"/bin/sh -c '(sleep 0.1; echo >/run/orphan) &'\"
}
";
    stage.write(CONFIG_PATH, &format!("{orphan}{CONFIG}"));
    // What Keepalived leaves when its container is killed.
    stage.write("/run/keepalived.pid", "1\n");
    let container = stage.lab.node(1).run(|| {
        Command::new("unshare")
            .args(["--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(["/run/lab/keepalived", "-n", "-l", "-f", CONFIG_PATH])
            .env("STATE_DIRECTORY", lab::daemon::STATE)
            .spawn()
    });
    let mut container = ChildGuard(container.expect("a process"));
    let children = |pid: u32| -> Vec<u32> {
        let all = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        all.unwrap_or_default().split_whitespace().map(|pid| pid.parse().unwrap()).collect()
    };
    stage.wait_vip();
    until("the script has left an orphan", || stage.exists("/run/orphan"));
    let first = children(container.0.id())[0];
    until("only the daemon is left", || satisfies(children(first).len(), |it| *it == 1));
    send(first.cast_signed(), Signal::SIGTERM);
    let status = until("the container ends", || container.0.try_wait().ok().flatten());
    assert_eq!(status.code(), Some(0));
    stage.wait_no_vip();
}
