//! Nothing is lost when scripts, users or keys are temporarily missing or slow to look up.

use std::path::{Path, PathBuf};

use lab::journal::{satisfies, wait_until};
use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{CONFIG, CONFIG_PATH, LIMIT, Stage, send, text, until, wait_gone};

pub(crate) const TESTS: &[Test] = &[
    ("script_that_outlives_a_reload_is_rerun_with_the_new_definition", outlasted_script),
    ("script_that_is_missing_at_a_reload_stays_tracked", script),
    ("a_script_that_is_being_written_has_not_failed", written_script),
    ("a_script_that_is_being_replaced_has_not_failed", replaced_script),
    ("a_script_that_is_missing_at_a_crash_has_not_failed", script_at_a_crash),
    ("status_reports_a_script_that_may_not_be_executed", unrunnable_script),
    ("a_script_that_its_user_cannot_reach_has_not_failed", unreachable_script),
    ("a_script_that_is_removed_has_not_failed", removed_script),
    ("a_script_that_is_removed_and_renamed_has_not_failed", removed_and_renamed_script),
    ("retrying_a_missing_script_does_not_reload", failed_retry),
    ("a_new_default_user_waits_for_a_reload", new_default_user),
    ("a_default_user_that_is_needed_is_found", needed_default_user),
    ("a_key_that_is_missing_at_a_reload_stays", key),
    ("a_key_that_is_missing_at_the_start_is_waited_for", late_key),
    ("a_new_key_that_cannot_be_read_refuses_a_reload", new_key),
    ("hung_user_lookup_does_not_block_the_daemon", hanging),
    ("exit_of_an_old_lookup_is_not_mistaken_for_the_new_one", overlap),
    ("role_raises_its_descriptor_limit", descriptors),
    ("descriptor_table_is_preallocated", table),
];

const KEY: &str = "0123456789abcdef0123456789abcdef\n";

fn with_key(path: &str) -> String {
    CONFIG.replace("version 3\n", &format!("version 3\n auth_hmac {{\n key 1 file:{path}\n }}\n"))
}

fn state(stage: &Stage) -> String {
    stage.query(&["status"])["instances"][0]["state"].to_string().to_lowercase()
}

fn script(stage: &mut Stage) {
    let script = |stage: &Stage| stage.write("/run/check.sh", "#!/bin/sh\nexit 1\n");
    script(stage);
    let config = format!(
        "vrrp_script check {{\n script /run/check.sh\n user root\n interval 1\n}}\n{}",
        CONFIG.replace("priority", "track_script {\n check\n }\n priority")
    );
    stage.launch(&config, &["-D"]);
    stage.wait_line("Entering FAULT STATE");
    std::fs::remove_file(stage.lab.node(1).outer_path("/run/check.sh")).expect("an existing file");
    let since = stage.reload(&config);
    stage.wait_line_since("Reload complete", since);
    stage.wait_line_since("assuming that it is unchanged", since);
    wait_unrunnable(stage, true);
    // A script that never existed is probably misspelt, and would make the node unfit.
    let since = stage.reload(&config.replace("check.sh", "chek.sh"));
    stage.wait_line_since("Reload refused", since);
    stage.wait_vip();
    // The script runs as before once it is back.
    script(stage);
    stage.wait_no_vip();
}

fn written_script(stage: &mut Stage) {
    let open = |path: &Path| std::fs::OpenOptions::new().append(true).open(path).ok();
    assert_tolerates(stage, |path| until("the script can be opened for writing", || open(path)));
}

fn replaced_script(stage: &mut Stage) {
    // `install` leaves this mode until it has written the file.
    assert_tolerates(stage, |path| chmod(path, 0o600));
}

fn chmod(path: &Path, mode: u32) {
    let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
    std::fs::set_permissions(path, mode).expect("an existing file");
}

/// Waits until `status` says that the script `check` cannot be run, or until the node is fit.
fn wait_unrunnable(stage: &Stage, wanted: bool) {
    crate::unfit::wait_unfit(stage, wanted.then_some("vrrp_script check cannot be run"));
}

fn unrunnable_script(stage: &mut Stage) {
    let path = start_with_checks(stage);
    let role = stage.wait_role(None);
    chmod(&path, 0o644);
    wait_unrunnable(stage, true);
    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    wait_unrunnable(stage, true);
    chmod(&path, 0o755);
    wait_unrunnable(stage, false);
    assert_eq!(stage.removals(), 0);
}

/// A hardening playbook may do this on all nodes at once.
fn unreachable_script(stage: &mut Stage) {
    let folder = stage.lab.node(1).outer_path("/run/checks");
    std::fs::create_dir(&folder).expect("a new directory");
    chmod(&folder, 0o755);
    stage.write("/run/checks/check.sh", "#!/bin/sh\n");
    let script =
        "vrrp_script check {\n script /run/checks/check.sh\n user nobody\n timeout 20\n}\n";
    let tracks = "track_script {\n check\n }\n priority";
    stage.start(&(script.to_owned() + &CONFIG.replace("priority", tracks)));
    chmod(&folder, 0o700);
    wait_unrunnable(stage, true);
    assert_eq!(stage.removals(), 0);
}

/// A playbook may rename the script, and reload only at its end.
fn removed_script(stage: &mut Stage) {
    std::fs::remove_file(start_with_checks(stage)).expect("an existing file");
    wait_unrunnable(stage, true);
    assert_eq!(stage.removals(), 0);
    stage.write("/run/check.sh", "#!/bin/sh\nexit 1\n");
    wait_unrunnable(stage, false);
    stage.wait_no_vip();
}

fn removed_and_renamed_script(stage: &mut Stage) {
    let config = |name: &str| {
        let script =
            format!("vrrp_script {name} {{\n script /run/check.sh\n user root\n timeout 20\n}}\n");
        script + &CONFIG.replace("priority", &format!("track_script {{\n {name}\n }}\n priority"))
    };
    stage.write("/run/check.sh", "#!/bin/sh\n");
    stage.start(&config("former"));
    std::fs::remove_file(stage.lab.node(1).outer_path("/run/check.sh")).expect("an existing file");
    let since = stage.reload(&config("check"));
    stage.wait_line_since("VRRP_Script(check) cannot be run", since);
    wait_unrunnable(stage, true);
    assert_eq!(stage.removals(), 0);
    stage.write("/run/check.sh", "#!/bin/sh\nexit 1\n");
    stage.wait_no_vip();
}

fn failed_retry(stage: &mut Stage) {
    // After its first run, the check has a different mode than the supervisor saw.
    stage.write("/run/check.sh", "#!/bin/sh\nchmod 700 $0\nexit 1\n");
    let head = "global_defs {\n script_user root\n enable_script_security\n}\n\
                vrrp_script check {\n script /run/check.sh\n timeout 20\n}\n";
    let tracks = "track_script {\n check\n }\n notify /run/absent.sh\n priority";
    stage.launch(&(head.to_owned() + &CONFIG.replace("priority", tracks)), &["-D"]);
    stage.wait_line("Entering FAULT STATE");
    stage.wait_line("users or keys take effect at the next reload");
    assert!(state(stage).contains("fault"), "{}", state(stage));
    // The daemon keeps retrying the missing script.
    stage.write("/run/absent.sh", "#!/bin/sh\n");
    stage.wait_line("users or keys have been found");
}

/// Starts with a notify script that is missing, and then creates the user `keepalived_script` and the script.
fn create_default_user(stage: &mut Stage, global: &str) {
    let users = "root:x:0:0::/:/bin/sh\n";
    stage.write("/run/passwd", users);
    stage.lab.node(1).command("mount --bind /run/passwd /etc/passwd").expect("a mount");
    let config = CONFIG.replace("priority", "notify /run/late.sh\n priority");
    stage.start(&format!("global_defs {{\n{global}\n}}\n{config}"));
    let user = "echo keepalived_script:x:65534:65534::/:/bin/sh >> /run/passwd";
    stage.write("/run/useradd.sh", &format!("#!/bin/sh\n{user}\n"));
    stage.lab.node(1).command("/run/useradd.sh").expect("a user");
    stage.write("/run/notified", "");
    chmod(&stage.lab.node(1).outer_path("/run/notified"), 0o666);
    stage.write("/run/late.sh", "#!/bin/sh\nid -u > /run/notified\n");
    let is_run = || {
        let notices = stage.try_query(&["status"]).ok_or("no response")?["notices"].to_string();
        satisfies(notices, |it| !it.contains("it is not run"))
    };
    until("the script is run again", is_run);
}

fn new_default_user(stage: &mut Stage) {
    create_default_user(stage, "");
    assert_eq!(stage.stop(), 0);
    assert_eq!(stage.wait_pid("/run/notified"), 0);
}

fn needed_default_user(stage: &mut Stage) {
    create_default_user(stage, "script_user keepalived_script");
    assert_eq!(stage.stop(), 0);
    assert_eq!(stage.wait_pid("/run/notified"), 65_534);
}

fn script_at_a_crash(stage: &mut Stage) {
    let path = start_with_checks(stage);
    let role = stage.wait_role(None);
    std::fs::remove_file(path).expect("an existing file");
    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    assert_stays_for_three_runs(stage);
    wait_unrunnable(stage, true);
}

/// Asserts that the address stays for three runs after `change` is applied to a check.
fn assert_tolerates<T>(stage: &mut Stage, change: impl FnOnce(&Path) -> T) {
    let _held = change(&start_with_checks(stage));
    assert_stays_for_three_runs(stage);
}

/// Starts a MASTER with two checks: one whose path is returned, and one that counts its runs.
fn start_with_checks(stage: &mut Stage) -> PathBuf {
    stage.write("/run/check.sh", "#!/bin/sh\n");
    stage.write("/run/count.sh", "#!/bin/sh\necho >> /run/runs\n");
    let scripts = ["check", "count"].map(|name| {
        format!("vrrp_script {name} {{\n script /run/{name}.sh\n user root\n interval 1\n timeout 20\n}}\n")
    });
    let tracks = "track_script {\n check\n count\n }\n priority";
    stage.start(&(scripts.concat() + &CONFIG.replace("priority", tracks)));
    stage.lab.node(1).outer_path("/run/check.sh")
}

fn assert_stays_for_three_runs(stage: &Stage) {
    let runs = || stage.lab.read(1, "/run/runs").len();
    let before = runs();
    until("three more runs", || runs() >= before + 3);
    assert_eq!(stage.removals(), 0);
}

fn outlasted_script(stage: &mut Stage) {
    stage.write(
        "/run/notify.sh",
        "#!/bin/sh\nuntil [ $4 != BACKUP ] || [ -e /run/go ]; do sleep 0.01; done\n\
         echo $1 $3 $4 >> /run/states\n",
    );
    let config = |word| {
        CONFIG.replace("priority", &format!("notify \"/run/notify.sh {word}\" root\n priority"))
    };
    let await_states = |stage: &Stage, expected: &str| {
        let states = || stage.lab.read(1, "/run/states");
        until(expected, || satisfies(states(), |it| it == expected));
    };
    stage.start(&config("old"));
    await_states(stage, "old A MASTER\n");
    let since = stage.reload(&config("new").replace("vrrp_instance A", "vrrp_instance B"));
    stage.wait_line_since("Reload complete", since);
    stage.write("/run/go", "");
    await_states(stage, "old A MASTER\nold A BACKUP\nnew B MASTER\n");
}

fn key(stage: &mut Stage) {
    stage.write("/run/key", KEY);
    let config = with_key("/run/key");
    stage.start(&config);
    std::fs::remove_file(stage.lab.node(1).outer_path("/run/key")).expect("an existing file");
    let since = stage.reload(&config);
    stage.wait_line_since("Reload complete", since);
    stage.wait_line_since("keeping the previous key", since);
    assert!(state(stage).contains("master"), "{}", state(stage));
    // A new process after an upgrade would not have the key.
    let output = text(&stage.run("standfast", &["upgrade"]).stderr);
    assert!(output.contains("would fail to start: key /run/key"), "{output}");
    // A restarted role keeps the key too.
    let role = stage.wait_role(None);
    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    stage.wait_advert();
    assert_eq!(stage.removals(), 0);
}

fn late_key(stage: &mut Stage) {
    stage.launch(&with_key("/run/key"), &["-D"]);
    stage.wait_line("key 1 in /run/key");
    // A key that the running program also lacks does not block an upgrade.
    let output = stage.run("standfast", &["upgrade"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    stage.write("/run/key", KEY);
    stage.wait_vip();
}

fn new_key(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.lab.node(1).command("mkfifo /run/fifo").expect("mkfifo");
    for (path, reason) in [("/run/fifo", "not a regular file"), ("/run/none", "No such file")] {
        let since = stage.reload(&with_key(path));
        stage.wait_line_since("Reload refused", since);
        stage.wait_line_since(&format!("key {path}: {reason}"), since);
    }
    assert_eq!(stage.removals(), 0);
    assert_eq!(stage.lines("Reload complete"), 0);
}

fn hanging(stage: &mut Stage) {
    stage.start(CONFIG);
    // A user lookup now blocks until the FIFO has a writer.
    for command in ["mkfifo /run/hangs", "mount --bind /run/hangs /etc/passwd"] {
        stage.lab.node(1).command(command).expect(command);
    }
    let role = stage.wait_role(None);
    let since = stage.reload(&CONFIG.replace("priority", "notify /bin/true nobody\n priority"));
    stage.wait_line_since("Reloading ...", since);
    let find_lookup = || stage.daemon().roles().into_iter().find(|pid| *pid != role);
    let lookup = wait_until(LIMIT, find_lookup).expect("a lookup process");
    stage.wait_advert();
    // The supervisor still handles a crash meanwhile.
    send(role, Signal::SIGKILL);
    let other = || stage.daemon().roles().into_iter().find(|&pid| pid != role && pid != lookup);
    until("the role is started again", other);
    stage.wait_advert();
    assert_eq!(stage.removals(), 0);
    assert_eq!(stage.lines("Reload complete"), 0);
    assert_eq!(stage.stop(), 0);
}

fn overlap(stage: &mut Stage) {
    // The missing key is looked up again, together with the user.
    let config = with_key("/run/none").replace("priority", "notify /bin/true nobody\n priority");
    stage.launch(&config, &["-D"]);
    stage.wait_line("Startup complete");
    let role = stage.wait_role(None);
    for command in ["mkfifo /run/hangs", "mount --bind /run/hangs /etc/passwd"] {
        stage.lab.node(1).command(command).expect(command);
    }
    let find_lookup = || stage.daemon().roles().into_iter().find(|pid| *pid != role);
    let lookup = wait_until(LIMIT, find_lookup).expect("a lookup process");
    // The supervisor learns of the reload and of the lookup's exit at the same time.
    send(stage.daemon().pid(), Signal::SIGSTOP);
    stage.write("/run/key", KEY);
    let since = stage.reload(&with_key("/run/key"));
    if find_lookup() == Some(lookup) {
        send(lookup, Signal::SIGKILL);
        wait_gone(lookup);
    }
    stage.daemon().signal(Signal::SIGCONT);
    stage.wait_line_since("Reload complete", since);
}

fn descriptors(stage: &mut Stage) {
    stage.write(CONFIG_PATH, CONFIG);
    let node = stage.lab.node(1);
    let state = lab::daemon::STATE;
    let start = format!(
        "env STATE_DIRECTORY={state} prlimit --nofile=100:900 /run/lab/keepalived -f {CONFIG_PATH}"
    );
    node.command(&start).expect("a started process");
    let (daemon, role) = (stage.wait_pid("/run/keepalived.pid"), stage.wait_pid("/run/vrrp.pid"));
    let limit = node.command(&format!("prlimit --pid {role} --nofile --noheadings -o SOFT"));
    send(daemon, Signal::SIGTERM);
    wait_gone(daemon);
    assert_eq!(limit.expect("prlimit").trim(), "900");
}

/// Growing the descriptor table would block the timing thread.
fn table(stage: &mut Stage) {
    stage.start(CONFIG);
    let status = std::fs::read_to_string(format!("/proc/{}/status", stage.wait_role(None)))
        .expect("a running process");
    let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")?.trim().parse().ok());
    assert!(size >= Some(1024), "{size:?}");
}
