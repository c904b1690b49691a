//! Notification scripts with real processes: order, limits, timeouts and stops.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use standfast_notify::event::{
    DropReason, NotifyKind, NotifyScript, Outcome, Report, StateChange, Subject,
};
use standfast_notify::oneshot;
use standfast_notify::security::{Policy, RealSystem, UserName, resolve};
use standfast_notify::settings::{Credentials, ScriptCommand, ScriptLimits, WorkerConfig};

use crate::support::{
    CLEAN, Harness, WAIT_LIMIT, await_true, entered, instance, is_alive, read, script, shell,
};

fn with_limits(limits: ScriptLimits) -> Harness {
    Harness::start(WorkerConfig { limits, ..WorkerConfig::default() })
}

fn server(name: &str) -> Subject {
    Subject::VirtualServer(name.to_owned())
}

#[test]
fn arguments_match_keepalived() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let path = out.to_str().unwrap();
    let write = r#"out=$1; shift; echo "$#:$*" >> "$out""#;
    let harness = with_limits(ScriptLimits::default());
    let mut a = entered(&instance("A"), NotifyKind::Master, Vec::new());
    a.scripts = vec![
        script(shell(write, [path, "x"])),
        NotifyScript { command: shell(write, [path, "y"]), with_arguments: true },
    ];
    harness.worker.notify(a.clone());
    a.change = StateChange::Vrrp(NotifyKind::BackupPriority(100));
    a.scripts.remove(0);
    harness.worker.notify(a.clone());
    a.change = StateChange::Vrrp(NotifyKind::MasterRxLowerPri);
    assert_eq!(a.line(), "INSTANCE \"A\" MASTER_RX_LOWER_PRI 100\n");
    a.subject = Subject::Group("A".to_owned());
    (a.change, a.priority) = (StateChange::Vrrp(NotifyKind::Stop), 0);
    assert_eq!(a.line(), "GROUP \"A\" STOP 0\n");
    harness.worker.notify(a);
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    let written = read(&out);
    let mut lines: Vec<_> = written.lines().collect();
    lines.sort_unstable();
    assert_eq!(
        lines,
        [
            "1:x",
            "5:y GROUP A STOP 0",
            "5:y INSTANCE A BACKUP_PRIORITY 100",
            "5:y INSTANCE A MASTER 100"
        ]
    );
}

#[test]
fn no_script_of_an_instance_or_group_waits_for_another() {
    let limits =
        ScriptLimits { parallel: 1, max_blocking: WAIT_LIMIT * 10, ..ScriptLimits::default() };
    let harness = with_limits(limits);
    let subjects = [instance("a"), Subject::Group("g".to_owned())];
    for subject in &subjects {
        let endless = script(shell("exec sleep 1000", [""]));
        harness.worker.notify(entered(subject, NotifyKind::Backup, vec![endless.clone()]));
        let scripts = vec![endless, script(shell("exit 7", [""]))];
        harness.worker.notify(entered(subject, NotifyKind::Master, scripts));
    }
    for _ in &subjects {
        let report = harness.report();
        assert!(matches!(report, Report::ScriptFinished { outcome: Outcome::Exited(7), .. }));
    }
    assert_eq!(
        harness.stop(Duration::ZERO),
        Report::Stopped { unfinished_scripts: 4, unread_lines: 0 }
    );
}

#[test]
fn script_of_the_current_state_runs_last() {
    let max_blocking = Duration::from_millis(50);
    for subject in [instance("a"), Subject::Group("g".to_owned()), server("v")] {
        let dir = tempfile::tempdir().unwrap();
        let (out, go) = (dir.path().join("out"), dir.path().join("go"));
        let paths = [out.to_str().unwrap(), go.to_str().unwrap()];
        let harness = with_limits(ScriptLimits { max_blocking, ..ScriptLimits::default() });
        let slow = shell(r#"until [ -e "$2" ]; do sleep 0.01; done; echo stop >> "$1""#, paths);
        let quick = shell(r#"echo start >> "$1""#, paths);
        harness.worker.notify(entered(&subject, NotifyKind::Backup, vec![script(slow)]));
        harness.worker.notify(entered(&subject, NotifyKind::Master, vec![script(quick)]));
        assert!(matches!(harness.report(), Report::ScriptFinished { .. }));
        std::fs::write(&go, "").unwrap();
        for _ in 0..2 {
            assert!(matches!(harness.report(), Report::ScriptFinished { .. }));
        }
        assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
        assert_eq!(read(&out), "start\nstop\nstart\n", "{subject}");
    }
}

#[test]
fn a_stop_is_confirmed_after_its_own_scripts() {
    let (harness, a) = (with_limits(ScriptLimits::default()), instance("a"));
    let scripts = ["exec sleep 1000", "true"].map(|text| script(shell(text, [""])));
    harness.worker.notify(entered(&a, NotifyKind::Master, scripts.into()));
    assert!(matches!(harness.report(), Report::ScriptFinished { .. }));
    let last = script(shell("sleep 0.2; exit 7", [""]));
    harness.worker.notify(entered(&a, NotifyKind::Stop, vec![last]));
    harness.worker.confirm_stop();
    assert!(matches!(harness.report(), Report::ScriptFinished { outcome: Outcome::Exited(7), .. }));
    assert_eq!(harness.report(), Report::StopDelivered);
    harness.stop(Duration::ZERO);
}

/// Ten servers with a hundred events each, and scripts of varying duration.
#[test]
fn each_subject_sees_its_events_in_order_under_load() {
    const SUBJECTS: usize = 10;
    const EVENTS: usize = 100;
    let dir = tempfile::tempdir().unwrap();
    let harness = with_limits(ScriptLimits { max_blocking: WAIT_LIMIT, ..ScriptLimits::default() });
    for event in 0..EVENTS {
        for subject in 0..SUBJECTS {
            let out = dir.path().join(subject.to_string());
            let pause = format!("0.00{}", (event * 5 + subject * 3) % 8);
            let command = shell(
                r#"sleep $1; echo $2 >> "$3""#,
                [&*pause, &event.to_string(), out.to_str().unwrap()],
            );
            let subject = server(&subject.to_string());
            harness.worker.notify(entered(&subject, NotifyKind::Backup, vec![script(command)]));
        }
    }
    assert_eq!(harness.stop(WAIT_LIMIT * 4), CLEAN);
    let expected: String = (0..EVENTS).map(|event| format!("{event}\n")).collect();
    for subject in 0..SUBJECTS {
        assert_eq!(read(&dir.path().join(subject.to_string())), expected, "subject {subject}");
    }
}

#[test]
fn different_subjects_run_in_parallel_up_to_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let limits = ScriptLimits { parallel: 3, max_blocking: WAIT_LIMIT, ..ScriptLimits::default() };
    let harness = with_limits(limits);
    let go = dir.path().join("go");
    let script_text = r#"touch "$1/$2"; until [ -e "$1/go" ]; do sleep 0.01; done"#;
    for subject in 0..5 {
        let name = format!("s{subject}");
        let command = shell(script_text, [dir.path().to_str().unwrap(), &name]);
        harness.worker.notify(entered(&server(&name), NotifyKind::Master, vec![script(command)]));
    }
    let running = || std::fs::read_dir(dir.path()).unwrap().count();
    await_true("three run", || running() == 3);
    assert!(harness.report_within(Duration::ZERO).is_none());
    std::fs::write(go, "").unwrap();
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert_eq!(running(), 6);
}

/// `quorum_up` may run a service in the foreground that `quorum_down` ends.
#[test]
fn long_running_script_blocks_no_others_and_is_killed_at_the_stop() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("pids");
    let max_blocking = Duration::from_millis(100);
    let harness =
        with_limits(ScriptLimits { parallel: 1, max_blocking, ..ScriptLimits::default() });
    // The script and its child both ignore SIGTERM.
    let service = shell(
        r#"trap '' TERM; sleep 1000 & echo $! >> "$1"; echo $$ >> "$1"; wait; sleep 1000"#,
        [out.to_str().unwrap()],
    );
    let (a, b) = (server("a"), server("b"));
    harness.worker.notify(entered(&a, NotifyKind::Master, vec![script(service)]));
    for (subject, status) in [(&a, 7), (&b, 8)] {
        let next = script(shell(&format!("exit {status}"), [""]));
        harness.worker.notify(entered(subject, NotifyKind::Backup, vec![next]));
    }
    let outcome = |report: &Report| match report {
        Report::ScriptFinished { outcome, .. } => Some(outcome.clone()),
        _ => None,
    };
    let mut both = [harness.pick(outcome), harness.pick(outcome)];
    both.sort_by_key(|outcome| *outcome == Outcome::Exited(8));
    assert_eq!(both, [7, 8].map(Outcome::Exited));
    await_true("both run", || read(&out).matches('\n').count() == 2);
    let pids: Vec<u32> = read(&out).lines().map(|pid| pid.parse().unwrap()).collect();
    assert!(pids.iter().all(|pid| is_alive(*pid)));
    assert_eq!(
        harness.stop(WAIT_LIMIT),
        Report::Stopped { unfinished_scripts: 1, unread_lines: 0 }
    );
    await_true("both processes have exited", || !pids.iter().any(|pid| is_alive(*pid)));
}

#[test]
fn start_failure_and_signal_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let harness = with_limits(ScriptLimits::default());
    let command = ScriptCommand::new(dir.path().join("absent"));
    harness.worker.notify(entered(&instance("a"), NotifyKind::Master, vec![script(command)]));
    let Report::ScriptFinished { outcome: Outcome::NotStarted(why), subject, .. } =
        harness.report()
    else {
        panic!("it was started")
    };
    assert_eq!(subject, instance("a"));
    assert!(why.contains("absent") && why.contains("does not exist"), "{why}");

    let kill = script(shell("kill -9 $$", [""]));
    harness.worker.notify(entered(&instance("a"), NotifyKind::Master, vec![kill]));
    assert!(matches!(
        harness.report(),
        Report::ScriptFinished { outcome: Outcome::Signalled(9), .. }
    ));
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

/// As Kubernetes updates the files of a ConfigMap, and as releases are deployed behind a link `current`.
#[test]
fn a_script_is_found_again_when_an_update_has_moved_its_link() {
    let dir = tempfile::tempdir().unwrap();
    let current = dir.path().join("current");
    let deploy = |release: &str| {
        std::os::unix::fs::symlink(release, &current).unwrap();
        std::fs::create_dir(dir.path().join(release)).unwrap();
    };
    deploy("1");
    std::fs::copy("/bin/false", current.join("check")).unwrap();
    let words = [current.join("check").display().to_string()];
    let mut command =
        resolve(&words, None, &Policy::default(), &RealSystem::default()).command.unwrap();
    command.run_as = None;
    std::fs::remove_file(&current).unwrap();
    std::fs::remove_dir_all(dir.path().join("1")).unwrap();
    deploy("2");
    std::os::unix::fs::symlink("/bin/true", current.join("check")).unwrap();
    assert_eq!(oneshot::run(&command, WAIT_LIMIT), Outcome::Exited(0));
}

#[test]
fn root_follows_a_moved_link_only_to_root_owned_files() {
    use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};

    if !testkit::has_root() {
        return;
    }
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let at = |name: &str| dir.path().join(name);
    let set_mode = |name, mode| {
        std::fs::set_permissions(at(name), std::fs::Permissions::from_mode(mode)).unwrap();
    };
    set_mode(".", 0o755);
    for release in ["1", "2"] {
        std::fs::create_dir(at(release)).unwrap();
        std::fs::set_permissions(at(release), std::fs::Permissions::from_mode(0o755)).unwrap();
        testkit::write_script(&at(release).join("check"), "#!/bin/sh\n");
    }
    symlink("1", at("data")).unwrap();
    symlink("data/check", at("check")).unwrap();
    let policy = Policy { script_security: true, ..Policy::default() };
    let root = UserName { user: Some("root".to_owned()), group: None };
    let words = [at("check").display().to_string()];
    let command = resolve(&words, Some(&root), &policy, &RealSystem::default()).command.unwrap();
    let runs = || oneshot::run(&command, WAIT_LIMIT).is_success();
    std::fs::remove_dir_all(at("1")).unwrap();
    std::fs::remove_file(at("data")).unwrap();
    symlink("2", at("data")).unwrap();
    assert!(runs());
    for name in ["2", "2/check"] {
        set_mode(name, 0o757);
        assert!(!runs(), "{name} is world-writable");
        set_mode(name, 0o755);
    }
    // With the sticky bit, the owner of a link may replace it.
    set_mode(".", 0o1777);
    for name in ["data", "2", "2/check"] {
        lchown(at(name), Some(1), None).unwrap();
        assert!(!runs(), "{name} is owned by a user");
        lchown(at(name), Some(0), None).unwrap();
    }
    assert!(runs());
}

#[test]
fn scripts_without_a_shebang_are_run_by_the_shell() {
    let dir = tempfile::tempdir().unwrap();
    let (path, out) = (dir.path().join("plain"), dir.path().join("out"));
    testkit::write_script(&path, "echo \"$1\" > \"$2\"\n");
    let harness = with_limits(ScriptLimits::default());
    let command = ScriptCommand::new(path).with_args(["hello", out.to_str().unwrap()]);
    harness.worker.notify(entered(&instance("a"), NotifyKind::Master, vec![script(command)]));
    let report = harness.report();
    assert!(
        matches!(report, Report::ScriptFinished { outcome: Outcome::Exited(0), .. }),
        "{report:?}"
    );
    assert_eq!(read(&out), "hello\n");
}

#[test]
fn scripts_run_as_their_user_with_their_groups_only() {
    if !testkit::has_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(dir.path(), open).unwrap();
    let out = dir.path().join("out");
    let harness = with_limits(ScriptLimits::default());
    for groups in [vec![], vec![65_532]] {
        let mut command = shell(r#"id -u >> "$1"; id -G >> "$1""#, [out.to_str().unwrap()]);
        command.run_as = Some(Credentials { uid: 65_534, gid: 65_533, groups });
        harness.worker.notify(entered(&server("a"), NotifyKind::Master, vec![script(command)]));
    }
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert_eq!(read(&out), "65534\n65533\n65534\n65533 65532\n");
}

#[test]
fn queue_overflow_is_dropped_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let go = dir.path().join("go");
    let limits = ScriptLimits { queue: 10, max_blocking: WAIT_LIMIT, ..ScriptLimits::default() };
    let harness = with_limits(limits);
    let wait = shell(r#"until [ -e "$1" ]; do sleep 0.01; done"#, [go.to_str().unwrap()]);
    // The first script runs or is about to; the others queue up behind it.
    for _ in 0..20 {
        harness.worker.notify(entered(
            &server("a"),
            NotifyKind::Master,
            vec![script(wait.clone())],
        ));
    }
    let mut dropped = 0;
    while dropped < 9 {
        let report = harness.report();
        let Report::ScriptDropped { reason, .. } = report else { panic!("{report:?}") };
        assert_eq!(reason, DropReason::QueueFull);
        dropped += 1;
    }
    std::fs::write(go, "").unwrap();
    let mut tally: HashMap<bool, usize> = HashMap::new();
    harness.worker.stop(WAIT_LIMIT);
    loop {
        match harness.report() {
            Report::ScriptDropped { .. } => dropped += 1,
            Report::ScriptFinished { outcome, .. } => {
                *tally.entry(outcome.is_success()).or_default() += 1;
            }
            Report::Stopped { unfinished_scripts, .. } => {
                assert_eq!(unfinished_scripts, 0);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    // Whether the first script left the queue before the others arrived is a race.
    assert!(dropped == 9 || dropped == 10, "{dropped}");
    assert_eq!(tally, HashMap::from([(true, 20 - dropped)]));
}

#[test]
fn a_stop_waits_for_scripts_and_not_longer_than_its_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let pid_file = dir.path().join("pid");
    let harness = with_limits(ScriptLimits::default());
    let a = server("a");
    let hung = shell(
        r#"trap '' TERM; echo $$ > "$1"; while :; do sleep 1; done"#,
        [pid_file.to_str().unwrap()],
    );
    harness.worker.notify(entered(&a, NotifyKind::Stop, vec![script(hung)]));
    harness.worker.notify(entered(&a, NotifyKind::Stop, vec![script(shell("true", [""]))]));
    await_true("the script is running", || read(&pid_file).ends_with('\n'));
    let started = Instant::now();
    let last = harness.stop(Duration::from_millis(200));
    assert!(started.elapsed() >= Duration::from_millis(200));
    // The second one did not wait for it.
    assert_eq!(last, Report::Stopped { unfinished_scripts: 1, unread_lines: 0 });
    let pid: u32 = read(&pid_file).trim().parse().unwrap();
    await_true("the script has exited", || !is_alive(pid));
}

#[test]
fn stop_script_runs_despite_slow_scripts() {
    let dir = tempfile::tempdir().unwrap();
    let (harness, a) = (with_limits(ScriptLimits::default()), instance("a"));
    for _ in 0..5 {
        let slow = script(shell("exec sleep 1000", [""]));
        harness.worker.notify(entered(&a, NotifyKind::Fault, vec![slow]));
    }
    let out = dir.path().join("out");
    let last = script(shell(r#"echo STOP > "$1""#, [out.to_str().unwrap()]));
    harness.worker.notify(entered(&a, NotifyKind::Stop, vec![last]));
    harness.stop(Duration::from_secs(3));
    assert_eq!(read(&out), "STOP\n");
}

/// Later scripts of its subject may start before it ends, but it is not terminated for them.
#[test]
fn stop_lets_the_last_script_finish() {
    let harness = with_limits(ScriptLimits::default());
    let last = script(shell("sleep 0.7; exit 7", [""]));
    harness.worker.notify(entered(&instance("a"), NotifyKind::Stop, vec![last]));
    harness.worker.stop(Duration::from_secs(2));
    let outcome = |report: &Report| match report {
        Report::ScriptFinished { outcome, .. } => Some(outcome.clone()),
        _ => None,
    };
    assert_eq!(harness.pick(outcome), Outcome::Exited(7));
}

#[test]
fn dropping_the_handle_ends_the_worker() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("pid");
    let harness = with_limits(ScriptLimits::default());
    let hung = shell(r#"echo $$ > "$1"; exec sleep 1000"#, [out.to_str().unwrap()]);
    harness.worker.notify(entered(&instance("a"), NotifyKind::Master, vec![script(hung)]));
    await_true("the script is running", || read(&out).ends_with('\n'));
    let pid: u32 = read(&out).trim().parse().unwrap();
    harness.worker.join();
    await_true("the script has exited", || !is_alive(pid));
}

/// A role has 300 ms after the deadline, then its supervisor kills it.
#[test]
fn a_script_that_ignores_sigterm_is_killed_soon_after_the_deadline() {
    let is_killed_in_time = |_| {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("out");
        let harness = with_limits(ScriptLimits::default());
        let ignores_sigterm = shell(
            r#"trap 'sleep 0.4; echo late >> "$1"' TERM; echo runs > "$1"; sleep 60 & wait"#,
            [out.to_str().unwrap()],
        );
        harness.worker.notify(entered(
            &instance("a"),
            NotifyKind::Stop,
            vec![script(ignores_sigterm)],
        ));
        await_true("the script is running", || read(&out) == "runs\n");
        harness.stop(Duration::from_millis(200));
        read(&out) == "runs\n"
    };
    // A busy machine can only make SIGKILL later, so the best of several measurements counts.
    assert!((0..5).any(is_killed_in_time));
}

/// `setfacl -m u:nobody:x`, on a directory whose mode admits only root.
#[test]
fn access_control_list_grants_access() {
    use std::os::unix::fs::PermissionsExt as _;

    const SETFACL: &str = "import os, struct, sys
tag, who, bits, mask = map(int, sys.argv[2:])
entries = sorted([(1, 7, 0), (tag, bits, who), (4, 0, 0), (16, mask, 0), (32, 0, 0)])
packed = struct.pack('<I', 2) + b''.join(struct.pack('<HHI', *it) for it in entries)
os.setxattr(sys.argv[1], 'system.posix_acl_access', packed)";
    let (user, group) = (2, 8);
    if !testkit::has_root() {
        return;
    }
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let check = dir.path().join("check");
    std::os::unix::fs::symlink("/bin/true", &check).unwrap();
    std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o700)).unwrap();
    let nobody = UserName { user: Some("nobody".to_owned()), group: Some("4242".to_owned()) };
    let policy = Policy { use_symlink_paths: true, ..Policy::default() };
    let words = [check.display().to_string()];
    for (entry, admits) in [
        ([user, 65_534, 5, 5], true),
        ([group, 4242, 1, 7], true),
        ([user, 4242, 5, 5], false),
        ([group, 65_534, 5, 5], false),
        ([user, 65_534, 4, 5], false),
        ([user, 65_534, 5, 4], false),
    ] {
        let mut python = std::process::Command::new("python3");
        python.args(["-c", SETFACL]).arg(dir.path()).args(entry.map(|it: u32| it.to_string()));
        let output = python.output().expect("python3 is installed");
        assert!(output.status.success(), "{output:?}");
        let command = resolve(&words, Some(&nobody), &policy, &RealSystem::default()).command;
        let runs = command.map(|command| oneshot::run(&command, WAIT_LIMIT).is_success());
        assert_eq!(runs, admits.then_some(true), "{entry:?}");
    }
}
