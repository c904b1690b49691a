//! `standfast upgrade`: the installed binary replaces the running one. Both are the same version here; `make packages`
//! tests different versions.

use std::fs::Permissions;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use crate::Test;
use lab::journal::wait_until;
use nix::sys::signal::Signal;

use crate::secrets::named_on_terminal;
use crate::stage::{
    CONFIG, CONFIG_PATH, ChildGuard, LIMIT, Stage, VIP, hold, send, text, until, until_has,
    wait_gone,
};

pub(crate) const TESTS: &[Test] = &[
    ("another_program_takes_over_without_a_failover", takes_over),
    ("unkillable_role_is_replaced", unkillable),
    ("a_reader_of_journals_leaves_no_zombie", no_zombie),
    ("original_working_directory_may_be_gone", without_directory),
    ("a_check_that_runs_ends_with_all_its_processes", running_check),
    ("a_misc_check_that_runs_ends_with_all_its_processes", running_misc_check),
    ("checks_may_clean_up_at_a_stop", locks_at_stop),
    ("checks_of_both_roles_clean_up_at_the_same_time", locks_together),
    ("checks_may_clean_up_at_an_upgrade", locks_at_upgrade),
    ("roots_reader_of_a_fifo_ends_with_its_role", reader),
    ("another_users_reader_of_a_fifo_may_clean_up", lock_of_reader),
    ("unread_lines_of_a_fifo_outlive_the_role", unread_lines),
    ("startup_delay_continues", delayed),
    ("link_delay_continues", delayed_link),
    ("fault_continues_if_its_reason_has_changed", other_fault),
    ("master_stays_if_a_faulty_instance_shares_its_tracker", shared_tracker),
    ("no_process_of_another_daemon_is_waited_for", foreign_pid),
    ("unloaded_changes_refuse_the_upgrade", refused),
    ("changes_during_an_upgrade_wait_for_a_reload", changing),
    ("hung_trial_does_not_block_the_daemon", hanging),
    ("command_fails_if_the_daemon_stops", stopped),
    ("a_program_that_vanishes_after_its_trial_is_refused", vanished),
    ("command_fails_if_the_program_cannot_be_executed", not_executable),
    ("a_program_that_lacks_more_resources_does_not_take_over", missing),
    ("a_program_that_cannot_read_the_handover_does_not_take_over", earlier_format),
    ("a_handover_of_a_later_format_version_ends_the_daemon", later_format),
    ("a_new_role_that_cannot_work_leaves_no_address", unable),
    ("a_stop_before_the_new_role_runs_leaves_no_address", no_process),
    ("previously_idle_role_starts_fresh", idle),
    ("a_stop_right_after_the_exec_is_a_planned_one", stop_at_exec),
    ("a_stop_while_scripts_are_looked_up_is_a_planned_one", stop_at_look_up),
    ("a_reload_and_a_dump_right_after_the_exec_are_done", signals_at_exec),
    ("signals_for_all_processes_do_not_end_the_trial", signals_at_trial),
    ("a_second_daemon_right_after_the_exec_does_not_start", start_at_exec),
    ("program_without_a_handover_does_not_report_another_daemon", without_handover),
    ("a_script_that_clears_the_environment_leaves_no_second_role", without_environment),
    ("namespace_name_may_be_gone", without_namespace),
    ("pid_file_that_cannot_be_recreated_is_not_fatal", without_pid_file),
    ("a_program_that_cannot_run_ends_after_the_roles", cannot_run),
];

fn takes_over(stage: &mut Stage) {
    stage.start(CONFIG);
    let (daemon, role) = (stage.wait_pid("/run/keepalived.pid"), stage.wait_role(None));
    let since = stage.lab.now();

    // Select the daemon by pid, as the packages do, because its socket may be anywhere.
    let output = stage.run("standfast", &["upgrade", "--pid", &daemon.to_string()]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    stage.wait_line_since("Upgrading from version", since);
    assert_eq!(stage.wait_pid("/run/keepalived.pid"), daemon);
    stage.wait_role(Some(role));
    stage.wait_advert();
    assert_eq!(stage.removals(), 0, "the address was removed");
    let adverts = stage.lab.adverts(1, Duration::ZERO);
    assert!(adverts.iter().all(|(_, advert)| advert.priority == 200));
    assert_eq!(stage.lines("no configuration to run"), 0);

    let health = stage.run("standfast", &["status", "--check"]);
    assert_eq!(text(&health.stdout), "OK: this node is healthy\n");
    let status = stage.query(&["status"]);
    assert_eq!(status["instances"][0]["state"], "MASTER", "{status}");
    assert_eq!(status["node"]["restarts"], 0);
    assert_eq!(status["daemon"]["config_generation"], 2);
    assert_eq!(stage.lines("Entering MASTER STATE"), 1);
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}

fn unkillable(stage: &mut Stage) {
    stage.start(CONFIG);
    let _held = hold(stage.wait_role(None));
    let since = stage.lab.now();
    let output = stage.run("standfast", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    stage.wait_line_since("hangs in the kernel", since);
    stage.wait_advert();
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}

fn no_zombie(stage: &mut Stage) {
    stage.start(CONFIG);
    let _follower = ChildGuard(stage.spawn("standfast", &["events", "-f"], &[]));
    let daemon = stage.daemon().pid();
    let of_process = |pid: &str| {
        let read = |path| std::fs::read_to_string(format!("/proc/{pid}/{path}")).ok();
        read("cmdline")?.contains("\0journals\0").then(|| format!("/proc/{pid}"))
    };
    let reader = || {
        let all = std::fs::read_to_string(format!("/proc/{daemon}/task/{daemon}/children")).ok()?;
        all.split_whitespace().find_map(of_process)
    };
    let reader = wait_until(LIMIT, reader).expect("a reader of journals");
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    let is_reaped = || std::fs::metadata(&reader).is_err();
    until(&format!("{reader} is reaped"), is_reaped);
}

fn without_directory(stage: &mut Stage) {
    stage.write(CONFIG_PATH, CONFIG);
    let start = format!(
        "mkdir /run/gone && cd /run/gone && STATE_DIRECTORY={} /run/lab/keepalived -f {CONFIG_PATH} && rmdir /run/gone",
        lab::daemon::STATE
    );
    stage.shell(&start);
    let daemon = stage.wait_pid("/run/keepalived.pid");
    let output = stage.run("standfast", &["upgrade"]);
    send(daemon, Signal::SIGTERM);
    wait_gone(daemon);
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// A check that takes long once, when there is a file /run/slow.
const SLOW_CHECK: &str =
    "#!/bin/sh\nrm /run/slow || exit 0\nsleep 60 &\necho $! > /run/child\nwait\n";

/// A check's child could hold a lock that the next run needs.
fn running_check(stage: &mut Stage) {
    stage.write("/run/check.sh", SLOW_CHECK);
    let script = "vrrp_script c {\n script /run/check.sh\n user root\n timeout 60\n}\n";
    stage.start(
        &(script.to_owned() + &CONFIG.replace("priority", "track_script {\n c\n }\n priority")),
    );
    stage.write("/run/slow", "");
    let (child, role) = (stage.wait_pid("/run/child"), stage.wait_role(None));
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    wait_gone(role);
    wait_gone(child);
    stage.wait_advert();
    assert_eq!(stage.removals(), 0);
}

fn running_misc_check(stage: &mut Stage) {
    stage.write("/run/check.sh", SLOW_CHECK);
    stage.write("/run/slow", "");
    let check = "MISC_CHECK {\n misc_path /run/check.sh\n user root\n misc_timeout 60\n}";
    let server = format!("real_server 198.51.100.10 80 {{\n {check}\n}}");
    stage.start(&format!(
        "{CONFIG}virtual_server {VIP} 80 {{\n protocol TCP\n delay_loop 0.1\n {server}\n}}\n"
    ));
    let child = stage.wait_pid("/run/child");
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    wait_gone(child);
}

/// Starts a `vrrp_script` and a `MISC_CHECK`. Their first runs hold these files until the command `pause` ends.
fn start_with_locks(stage: &mut Stage, pause: &str) -> [&'static str; 2] {
    const CHECK: &str = "#!/bin/bash
mkdir $1.ran || exit 0
trap 'PAUSE; rm $1' EXIT
sh -c 'echo $$ > $0; exec sleep 60' $1 &
wait
";
    stage.write("/run/check.sh", &CHECK.replace("PAUSE", pause));
    let script = "vrrp_script c {\n script \"/run/check.sh /run/a\"\n user root\n timeout 60\n}\n";
    let instance = CONFIG.replace("priority", "track_script {\n c weight 1\n }\n priority");
    let check =
        "MISC_CHECK {\n misc_path \"/run/check.sh /run/b\"\n user root\n misc_timeout 60\n}";
    let server = format!("real_server 198.51.100.10 80 {{\n {check}\n}}");
    let service =
        format!("virtual_server {VIP} 80 {{\n protocol TCP\n delay_loop 0.1\n {server}\n}}\n");
    stage.launch(&format!("{script}{instance}{service}"), &[]);
    stage.wait_line("Startup complete");
    let locks = ["/run/a", "/run/b"];
    for lock in locks {
        stage.wait_pid(lock);
    }
    locks
}

/// A stale lock would make every later run fail.
fn locks_at_stop(stage: &mut Stage) {
    let locks = start_with_locks(stage, "sleep 0.8");
    assert_eq!(stage.stop(), 0);
    assert_eq!(locks.map(|lock| stage.exists(lock)), [false; 2]);
}

/// Each check waits until the other has received its SIGTERM.
fn locks_together(stage: &mut Stage) {
    let pause = "touch $1.ends; until [ -e /run/a.ends -a -e /run/b.ends ]; do sleep 0.05; done";
    let locks = start_with_locks(stage, pause);
    assert_eq!(stage.stop(), 0);
    assert_eq!(locks.map(|lock| stage.exists(lock)), [false; 2]);
}

fn locks_at_upgrade(stage: &mut Stage) {
    let locks = start_with_locks(stage, "sleep 0.8");
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    assert_eq!(locks.map(|lock| stage.exists(lock)), [false; 2]);
}

/// Two readers would each get some of the bytes of a line.
fn reader(stage: &mut Stage) {
    stage.write("/run/reader.sh", "#!/bin/sh\necho $$ > /run/reader\nexec cat <> $1\n");
    let fifo = "vrrp_notify_fifo /run/fifo\n vrrp_notify_fifo_script /run/reader.sh root";
    stage.start(&format!("global_defs {{\n {fifo}\n}}\n{CONFIG}"));
    let reader = stage.wait_pid("/run/reader");
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    wait_gone(reader);
}

/// A second SIGTERM would interrupt the reader's trap.
fn lock_of_reader(stage: &mut Stage) {
    const READER: &str = "#!/bin/bash
mkdir /run/all/lock || exit
trap 'sleep 0.3; echo $$ > /run/all/cleaned' EXIT
echo $$ > /run/all/reader
while read line; do :; done <> $1
";
    let folder = stage.lab.node(1).outer_path("/run/all");
    std::fs::create_dir(&folder).expect("a new directory");
    std::fs::set_permissions(&folder, Permissions::from_mode(0o777)).expect("chmod");
    stage.write("/run/reader.sh", READER);
    let fifo = "vrrp_notify_fifo /run/fifo nobody\n vrrp_notify_fifo_script /run/reader.sh nobody";
    stage.start(&format!("global_defs {{\n {fifo}\n}}\n{CONFIG}"));
    let reader = stage.wait_pid("/run/all/reader");
    assert!(!stage.exists("/run/all/cleaned"));
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    assert_eq!(stage.wait_pid("/run/all/cleaned"), reader);
}

/// The next process resumes as MASTER, and so does not write that line again.
fn unread_lines(stage: &mut Stage) {
    stage.write("/run/notify.sh", "#!/bin/sh\necho $$ > /run/notified\n");
    let router = CONFIG.replace("version 3", "version 3\n notify_master /run/notify.sh");
    stage
        .start(&format!("global_defs {{\n script_user root\n notify_fifo /run/fifo\n}}\n{router}"));
    stage.wait_pid("/run/notified");
    // The response passes through the supervisor, which by then knows about the FIFO.
    assert_eq!(stage.query(&["status"])["instances"][0]["state"], "MASTER");
    let since = stage.lab.now();
    send(stage.wait_pid("/run/vrrp.pid"), Signal::SIGKILL);
    stage.wait_line_since("resumed as MASTER", since);
    let since = stage.lab.now();
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    stage.wait_line_since("resumed as MASTER", since);
    let lines = stage.lab.node(1).command("dd if=/run/fifo iflag=nonblock count=1 status=none");
    let lines = lines.expect("unread lines");
    assert!(lines.contains("INSTANCE \"A\" MASTER 200"), "{lines}");
}

/// Until the switch forwards, a node that joined the election would be a second master.
fn delayed(stage: &mut Stage) {
    stage.launch(&format!("global_defs {{\n vrrp_startup_delay 600\n}}\n{CONFIG}"), &[]);
    stage.wait_line("Startup complete");
    let since = stage.lab.now();
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    stage.wait_line_since("Startup complete", since);
    assert_eq!(stage.query(&["status"])["instances"][0]["state"], "INIT");
    assert_eq!(stage.stop(), 0);

    // A delay that has expired does not start again.
    stage.start(&format!("global_defs {{\n vrrp_startup_delay 0.1\n}}\n{CONFIG}"));
    let since = stage.lab.now();
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    stage.wait_line_since("resumed as MASTER", since);
}

fn delayed_link(stage: &mut Stage) {
    stage.start(&format!("interface_up_down_delays {{\n eth0 0 250\n}}\n{CONFIG}"));
    stage.lab.node(1).command("ip link set eth0 down").expect("ip");
    stage.wait_line("Entering FAULT STATE");
    stage.lab.node(1).command("ip link set eth0 up").expect("ip");
    let link = || stage.lab.node(1).command("ip link show eth0").expect("ip");
    until_has("state UP", link);
    let since = stage.lab.now();
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    stage.wait_line_since("Startup complete", since);
    assert_eq!(stage.query(&["status"])["instances"][0]["state"], "FAULT");
}

/// `notify_backup` must not run, because it may start the service that an operator is repairing.
fn other_fault(stage: &mut Stage) {
    stage.start(&CONFIG.replace("priority 200", "priority 200\n track_interface {\n lo\n }"));
    let ip = |words: &str| stage.lab.node(1).command(&format!("ip {words}")).expect("ip");
    let upgrade = || {
        let since = stage.lab.now();
        assert!(stage.run("standfast", &["upgrade"]).status.success());
        stage.wait_line_since("Startup complete", since);
        assert_eq!((stage.lines("Entering BACKUP"), stage.lines("Entering FAULT")), (1, 1));
    };
    ip("link set lo down");
    stage.wait_line("Entering FAULT STATE");
    ip("link set eth0 down");
    stage.wait_line("interface eth0: it is administratively down");
    ip("link set lo up");
    stage.wait_line("interface lo is up again");
    upgrade();

    ip("-4 address flush dev eth0");
    ip("link set eth0 up");
    stage.wait_line("interface eth0 is up again");
    upgrade();
}

/// An instance that stays in FAULT has no event, and is not saved, when one of its reasons ends.
fn shared_tracker(stage: &mut Stage) {
    let master = CONFIG.replace("priority 200", "priority 200\n track_interface {\n lo\n }");
    let cut_off = "vrrp_instance B {\n interface cable\n virtual_router_id 52\n \
                   track_interface {\n lo\n }\n virtual_ipaddress {\n 203.0.113.100\n }\n}\n";
    stage.lab.node(1).command("ip link add cable type veth peer name plug").expect("ip");
    stage.lab.node(1).command("ip link set lo down").expect("ip");
    stage.launch(&format!("{cut_off}{master}"), &[]);
    stage.wait_line("Startup complete");
    stage.lab.node(1).command("ip link set lo up").expect("ip");
    stage.wait_vip();
    let since = stage.lab.now();
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    stage.wait_line_since("Startup complete", since);
    assert_eq!(stage.lines("(A) Entering FAULT"), 1);
    assert_eq!(stage.removals(), 0, "the address was removed");
}

/// Pid files that outlive a boot may name any process. A MASTER that waited for its end would be silent meanwhile.
fn foreign_pid(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.start_second(&CONFIG.replace("priority 200", "priority 100"));
    stage.write("/run/vrrp.pid", &stage.lab.daemon(2).pid().to_string());
    let since = stage.lab.now();
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    stage.wait_line_since("Startup complete", since);
    assert_eq!(stage.lines("is waiting for process"), 0);
}

fn refused(stage: &mut Stage) {
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    stage.write(CONFIG_PATH, &CONFIG.replace("100.100", "100.101"));
    let output = stage.run("standfast", &["upgrade"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("standfast reload"), "{}", text(&output.stderr));
    assert_eq!(stage.wait_role(None), role);
    assert!(stage.lab.holds(1, VIP));
}

/// Installs a shell script in place of the program, which stays as `client`.
fn install(stage: &Stage, script: &str) {
    stage.write("/run/program", script);
    let line = "chmod 755 /run/program && touch /run/lab/client && \
                mount --bind /run/lab/standfast /run/lab/client && \
                mount --bind /run/program /run/lab/standfast";
    stage.shell(line);
}

/// The instance is in FAULT for a missing interface. That blocks the upgrade only if the running program does not lack
/// it too.
fn missing(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
[ -e /run/knows ] || unset STANDFAST_MISSING
exec /run/lab/keepalived \"$@\"
";
    let rule = "version 3\n virtual_rules {\n iif gone0 table 7\n }";
    stage.launch(&CONFIG.replace("version 3", rule), &[]);
    stage.wait_line("Startup complete");
    install(stage, PROGRAM);
    let output = text(&stage.run("client", &["upgrade"]).stderr);
    assert!(output.contains("would fail to start: there is no interface gone0"), "{output}");
    stage.write("/run/knows", "");
    let output = stage.run("client", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// The installed program reports an earlier format version than ours, and then none, as release 0.1.0 does.
fn earlier_format(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
[ \"$2\" = trial ] || exec /run/lab/keepalived \"$@\"
/run/lab/keepalived \"$@\" | sed -f /run/edit
";
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    install(stage, PROGRAM);
    for (member, name) in [("handover", "upgrade handover"), ("role_state", "role state")] {
        stage.write("/run/edit", &format!("s/\"{member}\":1/\"{member}\":0/\n"));
        let refused = stage.run("client", &["upgrade"]);
        let message = format!("{name} format version 1 is newer than the supported version 0");
        assert_eq!(refused.status.code(), Some(1));
        crate::journal::in_order(&text(&refused.stderr), &[&message]);
    }
    assert_eq!(stage.wait_role(None), role);
    stage.write("/run/edit", "/^formats /d\n");
    let upgraded = stage.run("client", &["upgrade"]);
    assert!(upgraded.status.success(), "{}", text(&upgraded.stderr));
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

/// The trial has passed, so only the program that gets the handover can refuse it.
fn later_format(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/bash
[ \"$2\" = trial ] || exec {STANDFAST_PREDECESSOR}< /run/handover
exec /run/lab/keepalived \"$@\"
";
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    stage.write("/run/handover", "{\"format\":2}");
    install(stage, PROGRAM);
    let _client = ChildGuard(stage.spawn("client", &["upgrade"], &[]));
    stage.wait_line("upgrade handover format version 2 is newer than the supported version 1");
    assert_ne!(stage.exit_status(), 0);
    wait_gone(role);
    stage.wait_no_vip();
}

fn unable(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
exec setpriv --bounding-set -net_raw --inh-caps -net_raw /run/lab/keepalived \"$@\"
";
    stage.start(CONFIG);
    install(stage, PROGRAM);
    let _client = ChildGuard(stage.spawn("client", &["upgrade"], &[]));
    stage.wait_line("the failover role cannot run on this machine");
    assert_ne!(stage.exit_status(), 0);
    stage.wait_no_vip();
}

fn no_process(stage: &mut Stage) {
    // A pid namespace whose init has exited accepts no new process.
    const PROGRAM: &str = "#!/bin/sh
[ \"$2\" = trial ] && exec /run/lab/keepalived \"$@\"
exec unshare --pid sh -c '/bin/true; exec /run/lab/keepalived \"$@\"' sh \"$@\"
";
    stage.start(CONFIG);
    install(stage, PROGRAM);
    let _client = ChildGuard(stage.spawn("client", &["upgrade"], &[]));
    stage.wait_line("cannot start the failover role");
    assert_eq!(stage.stop(), 0);
    assert!(!stage.lab.holds(1, VIP));
}

/// The configuration changes at the last moment before the installed program reads it.
fn changing(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
[ \"$2\" = trial ] || sed -i s/100.100/100.101/ /run/keepalived.conf
exec /run/lab/keepalived \"$@\"
";
    let other = IpAddr::from([198, 51, 100, 101]);
    stage.start(CONFIG);
    install(stage, PROGRAM);
    let output = stage.run("client", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    stage.wait_advert();
    assert!(stage.lab.holds(1, VIP) && !stage.lab.holds(1, other));
    assert_eq!(stage.removals(), 0, "the address was removed");

    let since = stage.lab.now();
    let (_, difference) = named_on_terminal(stage, "client", "reload");
    assert!(difference.contains("+        198.51.100.101/24"), "{difference}");
    assert!(stage.lab.wait_address(1, other, true, since, LIMIT).is_some());
    stage.wait_no_vip();
    assert_eq!(stage.stop(), 0);
}

/// The installed program does not respond for a while. Meanwhile a role dies, and a reload is requested.
fn hanging(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
if [ \"$2\" = trial ]; then touch /run/started; read -r _ < /run/continue; fi
exec /run/lab/keepalived \"$@\"
";
    stage.start(CONFIG);
    stage.shell("mkfifo /run/continue");
    install(stage, PROGRAM);
    let role = stage.wait_role(None);
    let upgrade = stage.spawn("client", &["upgrade"], &[]);
    let has_started = || stage.exists("/run/started");
    until("the installed program is queried", has_started);

    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    stage.wait_advert();
    let reload = stage.spawn("client", &["reload"], &[]);
    stage.shell("echo > /run/continue");
    for (child, expected) in [(upgrade, "upgraded: now running"), (reload, "reloaded (generation ")]
    {
        let output = child.wait_with_output().expect("its output");
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success() && printed.contains(expected), "{printed}");
    }
    assert_eq!(stage.lines("Upgrading from version"), 1);
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

fn stopped(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh\nkill $PPID\nexec sleep 60\n";
    stage.start(CONFIG);
    install(stage, PROGRAM);
    let output = stage.run("client", &["upgrade"]);
    assert!(!output.status.success());
    assert_eq!(stage.exit_status(), 0);
}

fn vanished(stage: &mut Stage) {
    // The program is a mount point, which cannot be deleted.
    const PROGRAM: &str = "#!/bin/sh\n/run/lab/keepalived \"$@\" && mount -t tmpfs none /run/lab\n";
    stage.start(CONFIG);
    install(stage, PROGRAM);
    assert!(!stage.run("client", &["upgrade"]).status.success());
    stage.wait_line("upgrade refused: /run/lab/standfast: No such file");
    stage.wait_advert();
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

fn not_executable(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh\n/run/lab/keepalived \"$@\" && chmod 644 /run/program\n";
    stage.start(CONFIG);
    install(stage, PROGRAM);
    let output = text(&stage.run("client", &["upgrade"]).stderr);
    assert!(output.contains("keeps running: see the daemon's log"), "{output}");
    stage.wait_line("cannot execute the file");
    stage.wait_advert();
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

/// The first instance is added after the upgrade, and must start in maintenance.
fn idle(stage: &mut Stage) {
    stage.launch("global_defs {\n router_id one\n}\n", &[]);
    let responds = || stage.run("standfast", &["reload"]).status.success();
    until("the daemon responds", responds);
    let output = stage.run("standfast", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let file = "track_file f {\n file /run/maintenance\n weight 0\n init_file 1\n}\n";
    let tracking = CONFIG.replace("version 3", "version 3\n track_file {\n f\n }");
    stage.reload(&format!("{file}{tracking}"));
    stage.wait_line("(A) Entering ");
    assert_eq!(stage.lab.read(1, "/run/maintenance"), "1\n");
}

/// Starts an upgrade whose new program begins with these signals pending.
fn upgrade_with_signals(stage: &Stage, signals: &str) -> ChildGuard {
    // Use only builtins, because the shell may unblock signals when it starts a process.
    const PROGRAM: &str = "#!/bin/sh
[ \"$2\" = trial ] || for signal in SIGNALS; do kill -$signal $$; done
exec /run/lab/keepalived \"$@\"
";
    install(stage, &PROGRAM.replace("SIGNALS", signals));
    ChildGuard(stage.spawn("client", &["upgrade"], &[]))
}

/// A service manager kills what is left when the supervisor has ended.
fn stop_with(stage: &mut Stage, config: &str, signal: &str) {
    stage.start(config);
    let _client = upgrade_with_signals(stage, signal);
    assert_eq!(stage.exit_status(), 0);
    assert!(!stage.lab.holds(1, VIP), "the address outlives the supervisor");
    stage.wait_line("Stopped Standfast");
    assert_eq!(stage.lines("failover role did not stop properly"), 0);
    let resigned = stage.lab.wait_advert(1, Duration::ZERO, LIMIT, |it| it.priority == 0);
    assert!(resigned.is_some(), "no priority 0 advert");
}

fn stop_at_exec(stage: &mut Stage) {
    stop_with(stage, CONFIG, "INT");
}

fn stop_at_look_up(stage: &mut Stage) {
    let global = "global_defs {\n script_user root\n shutdown_script \"touch /run/ended\"\n}\n";
    let router = CONFIG.replace("version 3", "version 3\n notify_stop \"touch /run/stopped\"");
    stop_with(stage, &format!("{global}{router}"), "TERM");
    assert!(stage.exists("/run/stopped") && stage.exists("/run/ended"));
}

fn signals_at_exec(stage: &mut Stage) {
    stage.start(CONFIG);
    let _client = upgrade_with_signals(stage, "HUP USR1 USR2");
    stage.wait_line("Reloading ...");
    for file in ["/tmp/keepalived.data", "/tmp/keepalived.stats"] {
        until(file, || stage.exists(file));
    }
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

fn without_namespace(stage: &mut Stage) {
    stage.shell("mkdir -p /run/netns && ln -s /proc/self/ns/net /run/netns/blue");
    stage.launch(CONFIG, &["-s", "blue"]);
    stage.wait_vip();
    stage.shell("rm /run/netns/blue");
    let (daemon, since) = (stage.daemon().pid().to_string(), stage.lab.now());
    let output = stage.run("standfast", &["upgrade", "--pid", &daemon]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    stage.wait_line_since("resumed as MASTER", since);
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

fn without_pid_file(stage: &mut Stage) {
    stage.start(CONFIG);
    let line = "rm /run/keepalived.pid && mkdir /run/keepalived.pid";
    stage.shell(line);
    let output = stage.run("standfast", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    stage.wait_line("resumed as MASTER");
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

/// The pid file names another daemon. The role needs a while for its stop.
fn cannot_run(stage: &mut Stage) {
    let router = CONFIG.replace("version 3", "version 3\n notify_stop \"sleep 1\"");
    stage.start(&format!("global_defs {{\n script_user root\n}}\n{router}"));
    let role = stage.wait_pid("/run/vrrp.pid");
    stage.start_second(&CONFIG.replace("priority 200", "priority 100"));
    stage.write("/run/keepalived.pid", &stage.lab.daemon(2).pid().to_string());
    let _client = ChildGuard(stage.spawn("standfast", &["upgrade"], &[]));
    stage.wait_line("daemon is already running");
    stage.exit_status();
    assert!(!stage.lab.holds(1, VIP), "the address outlives the supervisor");
    wait_gone(role);
}

fn signals_at_trial(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
[ \"$2\" != trial ] || for signal in HUP USR1 USR2; do kill -$signal $$; done
exec /run/lab/keepalived \"$@\"
";
    stage.start(CONFIG);
    install(stage, PROGRAM);
    let output = stage.run("client", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(stage.stop(), 0);
}

fn without_handover(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
export STANDFAST_PREDECESSOR=nothing
exec /run/lab/keepalived \"$@\"
";
    stage.start(CONFIG);
    install(stage, PROGRAM);
    let since = stage.lab.now();
    let _client = ChildGuard(stage.spawn("client", &["upgrade"], &[]));
    stage.wait_line_since("Startup complete", since);
    assert_eq!(stage.lines("daemon is already running"), 0);
}

fn without_environment(stage: &mut Stage) {
    stage.start(CONFIG);
    let role = stage.wait_pid("/run/vrrp.pid");
    let state = lab::daemon::STATE;
    install(
        stage,
        &format!("#!/bin/sh\nexec env -i STATE_DIRECTORY={state} /run/lab/keepalived \"$@\"\n"),
    );
    let _client = ChildGuard(stage.spawn("client", &["upgrade"], &[]));
    stage.wait_line("resumed as MASTER");
    wait_gone(role);
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}

fn start_at_exec(stage: &mut Stage) {
    const PROGRAM: &str = "#!/bin/sh
[ \"$2\" = trial ] || { : > /run/between; read -r word < /run/go; }
exec /run/lab/keepalived \"$@\"
";
    stage.start(CONFIG);
    stage.lab.node(1).command("mkfifo /run/go").expect("a FIFO");
    install(stage, PROGRAM);
    let _client = ChildGuard(stage.spawn("client", &["upgrade"], &[]));
    until("the upgrade is halfway", || stage.exists("/run/between"));
    let second = stage.run("keepalived", &["-n", "-l", "-G", "-f", CONFIG_PATH]);
    assert!(text(&second.stderr).contains("daemon is already running"));
    let since = stage.lab.now();
    stage.shell("echo > /run/go");
    stage.wait_line_since("Startup complete", since);
    assert_eq!(stage.removals(), 0, "the address was removed");
    assert_eq!(stage.stop(), 0);
}
