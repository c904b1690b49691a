//! Trackers with real scripts, files and processes.

use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use keepalived_conf::model::track::{InitFile, ParamMatch};
use keepalived_conf::model::{TrackFile, TrackProcess};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::CloneFlags;
use standfast_notify::event::{
    FileContent, NotifyKind, Outcome, Report, TrackKind, TrackerDetail, TrackerId, TrackerReport,
    TrackerState,
};
use standfast_notify::settings::{Credentials, ScriptCommand, ScriptTrackerConfig, WorkerConfig};

use crate::support::{
    CLEAN, Harness, WAIT_LIMIT, await_true, entered, instance, is_alive, read, script, shell,
};

const TICK: Duration = Duration::from_millis(50);

/// A check that succeeds as long as a file exists.
fn exists(name: &str, file: &Path) -> ScriptTrackerConfig {
    let check = shell(r#"[ -e "$1" ]"#, [file.to_str().unwrap()]);
    let mut config = ScriptTrackerConfig::new(name, check);
    (config.interval, config.timeout) = (TICK, WAIT_LIMIT);
    config
}

fn with_scripts(scripts: Vec<ScriptTrackerConfig>) -> WorkerConfig {
    WorkerConfig { scripts, ..WorkerConfig::default() }
}

fn with_files(files: Vec<TrackFile>) -> WorkerConfig {
    WorkerConfig { files, ..WorkerConfig::default() }
}

fn tracked(name: &str, process: &str) -> TrackProcess {
    TrackProcess { process: process.to_owned(), ..TrackProcess::new(name.into()) }
}

fn with_processes(processes: Vec<TrackProcess>) -> WorkerConfig {
    WorkerConfig { processes, ..WorkerConfig::default() }
}

#[test]
fn script_state_follows_rise_and_fall() {
    let dir = tempfile::tempdir().unwrap();
    let flag = dir.path().join("flag");
    let mut config = exists("s", &flag);
    (config.rise, config.fall) = (2, 3);
    let harness = Harness::start(with_scripts(vec![config]));
    let first = harness.tracker();
    assert_eq!(
        (first.id.kind, first.state, first.first),
        (TrackKind::Script, TrackerState::Down, true)
    );
    let in_a_row = |report: TrackerReport| match report.detail {
        TrackerDetail::ScriptRun { in_a_row, run } => (in_a_row, run.outcome),
        other => panic!("{other:?}"),
    };
    assert_eq!(in_a_row(first), (1, Outcome::Exited(1)), "one result is enough at start");
    fs::write(&flag, "").unwrap();
    let up = harness.until_tracker("s", TrackerState::Up);
    assert!(!up.first);
    assert_eq!(in_a_row(up), (2, Outcome::Exited(0)));
    fs::remove_file(&flag).unwrap();
    let down = harness.until_tracker("s", TrackerState::Down);
    assert_eq!(in_a_row(down), (3, Outcome::Exited(1)));
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

#[test]
fn runs_come_at_the_interval_one_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    // Writes `twice` if another run is in progress.
    let check = shell(
        r#"mkdir "$1.lock" 2>/dev/null || echo twice >> "$1"
           echo run >> "$1"; sleep 0.12; rmdir "$1.lock""#,
        [out.to_str().unwrap()],
    );
    let mut config = ScriptTrackerConfig::new("s", check);
    (config.interval, config.timeout) = (TICK, WAIT_LIMIT);
    let started = Instant::now();
    let harness = Harness::start(with_scripts(vec![config]));
    await_true("some runs", || read(&out).lines().count() >= 6);
    // A run takes at least 120 ms: the next one starts at the third tick after it.
    assert!(started.elapsed() >= TICK * 3 * 5, "{:?}", started.elapsed());
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    assert!(!read(&out).contains("twice"));
}

#[test]
fn a_run_that_takes_too_long_has_failed_and_is_killed_with_its_children() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("pids");
    let check = shell(
        r#"trap '' TERM; sleep 1000 & echo $! >> "$1"; echo $$ >> "$1"; wait; sleep 1000"#,
        [out.to_str().unwrap()],
    );
    let mut config = ScriptTrackerConfig::new("s", check);
    // Long enough for the shell to write both lines on a busy machine.
    config.timeout = Duration::from_secs(2);
    let harness = Harness::start(with_scripts(vec![config]));
    let report = harness.tracker();
    assert_eq!(report.state, TrackerState::Down);
    assert!(
        matches!(&report.detail, TrackerDetail::ScriptRun { run, .. } if run.outcome == Outcome::TimedOut),
        "{report:?}"
    );
    let pids: Vec<u32> = read(&out).lines().take(2).map(|pid| pid.parse().unwrap()).collect();
    await_true("both processes have exited", || !pids.iter().any(|pid| is_alive(*pid)));
    await_true("the check runs again", || read(&out).lines().count() > 2);
}

#[test]
fn failing_script_reports_its_last_line() {
    // The script's user may open /dev/stderr, and a large output does not block the script.
    let mut check = shell::<&str>(
        "head -c 300000 /dev/zero; echo; echo a; echo the reason 1<> /dev/stderr || exit 9; exit 3",
        [],
    );
    if nix::unistd::Uid::effective().is_root() {
        check.run_as = Some(Credentials { uid: 65534, gid: 65534, groups: Vec::new() });
    }
    let mut config = ScriptTrackerConfig::new("s", check);
    config.timeout = WAIT_LIMIT;
    let harness = Harness::start(with_scripts(vec![config]));
    assert_eq!(next_output(&harness), "the reason");
    let TrackerDetail::ScriptRun { run, .. } = harness.tracker().detail else { panic!("no run") };
    assert_eq!((run.outcome, run.reason.as_str()), (Outcome::Exited(3), ""));
}

fn next_output(harness: &Harness) -> String {
    harness.pick(|report| match report {
        Report::CheckOutput { line, .. } => Some(line.clone()),
        _ => None,
    })
}

#[test]
fn background_process_of_a_script_can_keep_writing() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let check = shell(
        r#"test -e "$1.started" && exit 1; : > "$1.started"
           (until test -e "$1.reported"; do sleep 0.02; done
            head -c 300000 /dev/zero && echo written > "$1") &
           echo left one behind; exit 1"#,
        [out.to_str().unwrap()],
    );
    let harness = Harness::start(with_scripts(vec![ScriptTrackerConfig::new("s", check)]));
    assert_eq!(next_output(&harness), "left one behind");
    fs::write(dir.path().join("out.reported"), "").unwrap();
    await_true("the background process has written", || read(&out) == "written\n");
}

#[test]
fn states_known_before_a_crash_are_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    fs::write(&path, "-300\n").unwrap();
    let init = Some(InitFile { value: 0, overwrite: true });
    let file = TrackFile { path: path.clone(), init, ..TrackFile::new("f".into()) };
    let mut script = exists("s", dir.path());
    script.init_fail = true;
    let config = WorkerConfig { files: vec![file], ..with_scripts(vec![script]) };
    let id = |kind, name: &str| TrackerId { kind, name: name.to_owned() };
    let known = [
        (id(TrackKind::Script, "s"), TrackerState::Up),
        (id(TrackKind::File, "f"), TrackerState::Value(-300)),
    ];
    let harness = Harness::resume(config, known.into());
    // The script is still up, so it is not reported.
    let report = harness.tracker();
    assert_eq!((&*report.id.name, report.state), ("f", TrackerState::Value(-300)));
    fs::remove_dir_all(dir.path()).unwrap();
    assert!(!harness.until_tracker("s", TrackerState::Down).first);
}

/// A file server that never responds. `None` without the privilege to mount it.
struct DeadServer {
    dir: tempfile::TempDir,
    _device: fs::File,
}

impl DeadServer {
    fn start() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let device = fs::File::options().read(true).write(true).open("/dev/fuse");
        let device = testkit::privileged("/dev/fuse", device)?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        let mounted =
            mount(Some("dead"), dir.path(), Some("fuse"), MsFlags::empty(), Some(&*options));
        testkit::privileged("a FUSE mount", mounted)?;
        Some(Self { dir, _device: device })
    }
}

impl Drop for DeadServer {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(self.dir.path(), nix::mount::MntFlags::MNT_DETACH);
    }
}

#[test]
fn file_on_a_dead_server_blocks_neither_scripts_nor_the_stop() {
    let Some(server) = DeadServer::start() else { return };
    let dir = tempfile::tempdir().unwrap();
    let file = TrackFile { path: server.dir.path().join("f"), ..TrackFile::new("f".into()) };
    let script = exists("s", dir.path());
    let harness = Harness::start(WorkerConfig { files: vec![file], ..with_scripts(vec![script]) });
    harness.until_tracker("s", TrackerState::Up);
    fs::remove_dir_all(dir.path()).unwrap();
    harness.until_tracker("s", TrackerState::Down);
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

#[test]
fn init_fail_is_down_before_the_first_result() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = exists("s", dir.path());
    (config.init_fail, config.rise) = (true, 2);
    let harness = Harness::start(with_scripts(vec![config.clone()]));
    let report = harness.tracker();
    assert_eq!((report.state, report.first), (TrackerState::Down, true));
    assert_eq!(report.detail, TrackerDetail::InitFail);
    let report = harness.tracker();
    assert_eq!((report.state, report.first), (TrackerState::Up, false));
    config.name = "added".to_owned();
    harness.worker.reload(with_scripts(vec![config]));
    let report = harness.tracker();
    assert_eq!((report.state, report.first), (TrackerState::Up, true), "but not at a reload");
}

#[test]
fn a_script_that_cannot_be_started_has_no_result() {
    let mut config = exists("s", Path::new("/"));
    config.command.program = "/nonexistent/check".into();
    let harness = Harness::start(with_scripts(vec![config]));
    let report = harness.tracker();
    assert_eq!(report.state, TrackerState::Absent);
    assert!(matches!(report.detail, TrackerDetail::Unrunnable(why) if why.contains("not exist")));
}

#[test]
fn a_reload_leaves_equal_scripts_alone_and_carries_the_state_of_changed_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (flag, pid) = (dir.path().join("flag"), dir.path().join("pid"));
    fs::write(&flag, "").unwrap();
    let changing = exists("changing", &flag);
    // One run that lasts for the whole test.
    let long = shell(r#"echo $$ >> "$1"; exec sleep 1000"#, [pid.to_str().unwrap()]);
    let mut long = ScriptTrackerConfig::new("long", long);
    long.timeout = Duration::from_secs(1000);
    let removed = exists("removed", &flag);
    let harness = Harness::start(with_scripts(vec![long.clone(), changing.clone(), removed]));
    harness.until_tracker("changing", TrackerState::Up);
    await_true("the check is running", || read(&pid).ends_with('\n'));
    let mut changed = changing;
    changed.fall = 2;
    harness.worker.reload(with_scripts(vec![changed, long]));
    let carried = harness.pick(|report| match report {
        Report::Tracker(report) if report.id.name == "changing" => Some(report.clone()),
        _ => None,
    });
    assert_eq!((carried.state, carried.first), (TrackerState::Up, false));
    fs::remove_file(&flag).unwrap();
    let down = harness.tracker();
    assert_eq!(
        (&*down.id.name, down.state),
        ("changing", TrackerState::Down),
        "`removed` is not run"
    );
    assert!(matches!(down.detail, TrackerDetail::ScriptRun { in_a_row: 2, .. }));
    assert_eq!(read(&pid).lines().count(), 1, "the long run was not disturbed");
    let long: u32 = read(&pid).trim().parse().unwrap();
    assert!(is_alive(long));
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    await_true("the long run has ended", || !is_alive(long));
}

#[test]
fn hundreds_of_scripts_run_without_delaying_notifications() {
    let dir = tempfile::tempdir().unwrap();
    let scripts: Vec<_> = (0..300)
        .map(|n| {
            let mut config = exists(&n.to_string(), dir.path());
            config.interval = Duration::from_secs(5);
            config
        })
        .collect();
    let harness = Harness::start(with_scripts(scripts));
    let notification = script(shell("true", [""]));
    harness.worker.notify(entered(&instance("a"), NotifyKind::Master, vec![notification]));
    let mut up = 0;
    let mut up_before_notification = None;
    while up < 300 || up_before_notification.is_none() {
        match harness.report() {
            Report::Tracker(report) => {
                assert_eq!((report.state, report.first), (TrackerState::Up, true));
                up += 1;
            }
            Report::ScriptFinished { .. } => up_before_notification = Some(up),
            other => panic!("{other:?}"),
        }
    }
    assert!(
        up_before_notification.is_some_and(|before| before < 300),
        "{up_before_notification:?}"
    );
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

/// A stale lock would make every later run fail.
#[test]
fn wrapped_check_may_clean_up_when_terminated() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join("lock");
    let inner = r#"trap 'sleep 0.1; rm "$0"' TERM
                   (trap '' TERM; exec sh -c 'echo $$ > "$0"; exec sleep 1000' "$0") & wait"#;
    let check = shell(r#"sh -c "$1" "$2" || exit 1"#, [inner, lock.to_str().unwrap()]);
    let mut config = ScriptTrackerConfig::new("s", check);
    config.timeout = Duration::from_secs(1000);
    let harness = Harness::start(with_scripts(vec![config]));
    await_true("the check is running", || read(&lock).ends_with('\n'));
    let stubborn: u32 = read(&lock).trim().parse().unwrap();
    harness.worker.reload(WorkerConfig::default());
    await_true("the lock is gone", || !lock.exists());
    await_true("the process that ignores SIGTERM is killed", || !is_alive(stubborn));
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

#[test]
fn changed_check_waits_for_its_previous_run_to_release_its_lock() {
    let text = r#"[ -e "$1" ] && exit 1
                  [ -e "$1.ran" ] && exit 0
                  trap 'sleep 0.3; mv "$1" "$1.ran"; exit' TERM
                  : > "$1"; while :; do sleep 0.1; done"#;
    for (name, reloads) in [("s", 1), ("renamed", 1), ("s", 2), ("renamed", 2)] {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock");
        let mut config = ScriptTrackerConfig::new("s", shell(text, [lock.to_str().unwrap()]));
        config.timeout = Duration::from_secs(1000);
        let harness = Harness::start(with_scripts(vec![config.clone()]));
        await_true("the check is running", || lock.exists());
        for reload in 0..reloads {
            (config.name, config.rise) = (name.to_owned(), 2 + reload);
            harness.worker.reload(with_scripts(vec![config.clone()]));
        }
        assert_eq!(harness.tracker().state, TrackerState::Up, "{name} {reloads}");
    }
}

/// Check results are not needed during a stop, so a script that ignores SIGTERM is killed.
#[test]
fn a_stop_does_not_wait_for_check_scripts() {
    let dir = tempfile::tempdir().unwrap();
    let pid = dir.path().join("pid");
    let check = shell(
        r#"trap '' TERM; echo $$ > "$1"; while :; do sleep 1; done"#,
        [pid.to_str().unwrap()],
    );
    let mut config = ScriptTrackerConfig::new("s", check);
    config.timeout = Duration::from_secs(1000);
    let harness = Harness::start(with_scripts(vec![config]));
    await_true("the check is running", || read(&pid).ends_with('\n'));
    // The deadline is later than the harness waits.
    assert_eq!(harness.stop(WAIT_LIMIT * 10), CLEAN);
    let pid: u32 = read(&pid).trim().parse().unwrap();
    assert!(!is_alive(pid));
}

#[test]
fn track_file_follows_creation_replacement_and_removal() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sub/value");
    let config = TrackFile { path: path.clone(), ..TrackFile::new("f".into()) };
    let harness = Harness::start(with_files(vec![config]));
    let first = harness.tracker();
    assert_eq!((first.state, first.first), (TrackerState::Value(0), true));
    assert!(matches!(first.detail, TrackerDetail::File { content: FileContent::Missing, .. }));
    let expect_value = |value| harness.until_tracker("f", TrackerState::Value(value));
    fs::create_dir(dir.path().join("sub")).unwrap();
    fs::write(&path, "5\n").unwrap();
    expect_value(5);
    fs::write(dir.path().join("new"), "-6").unwrap();
    fs::rename(dir.path().join("new"), &path).unwrap();
    expect_value(-6);
    fs::rename(dir.path().join("sub"), dir.path().join("away")).unwrap();
    expect_value(0);
    fs::rename(dir.path().join("away"), dir.path().join("sub")).unwrap();
    expect_value(-6);
    fs::remove_file(&path).unwrap();
    expect_value(0);
    fs::write(&path, "7").unwrap();
    expect_value(7);
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

/// `echo 5 > FILE` truncates the file before it writes. No 0 must be reported in between.
#[test]
fn file_being_written_does_not_count_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("value");
    fs::write(&path, "1").unwrap();
    let config = TrackFile { path: path.clone(), ..TrackFile::new("f".into()) };
    let harness = Harness::start(with_files(vec![config]));
    assert_eq!(harness.tracker().state, TrackerState::Value(1));
    for value in 2..200 {
        let started = Instant::now();
        // This makes the worker read the file while it is empty.
        fs::write(&path, "").unwrap();
        fs::write(&path, value.to_string()).unwrap();
        // On a busy machine the file may stay empty for so long that it counts as 0.
        if started.elapsed() < Duration::from_millis(50) {
            assert_eq!(harness.tracker().state, TrackerState::Value(value));
        } else {
            harness.until_tracker("f", TrackerState::Value(value));
        }
    }
    fs::write(&path, "").unwrap();
    assert_eq!(harness.tracker().state, TrackerState::Value(0));
}

#[test]
fn a_file_is_found_again_when_its_filesystem_is_back() {
    testkit::in_namespaces(CloneFlags::CLONE_NEWNS, || {
        let (dir, none) = (tempfile::tempdir().unwrap(), None::<&str>);
        let file =
            |name: &str| TrackFile { path: dir.path().join(name), ..TrackFile::new(name.into()) };
        let mount_with_file = || {
            mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), none).unwrap();
            fs::write(dir.path().join("f"), "1").unwrap();
        };
        mount_with_file();
        let harness = Harness::start(with_files(vec![file("f"), file("g")]));
        harness.until_tracker("f", TrackerState::Value(1));
        umount2(dir.path(), MntFlags::MNT_DETACH).unwrap();
        harness.until_tracker("f", TrackerState::Value(0));
        mount_with_file();
        harness.until_tracker("f", TrackerState::Value(1));
        // `slow_command > FILE` keeps "f" empty. "g" stays open, so each new value of it proves a poll.
        let open = ["f", "g"].map(|name| fs::File::create(dir.path().join(name)).unwrap());
        for value in 2..5 {
            open[1].write_all_at(value.to_string().as_bytes(), 0).unwrap();
            assert_eq!(harness.tracker().state, TrackerState::Value(value));
        }
        umount2(dir.path(), MntFlags::MNT_DETACH).unwrap();
    });
}

#[test]
fn a_reload_leaves_equal_files_alone_and_follows_changed_ones() {
    let dir = tempfile::tempdir().unwrap();
    let config = |name: &str, file: &str| TrackFile {
        path: dir.path().join(file),
        init: Some(InitFile { value: 3, overwrite: true }),
        ..TrackFile::new(name.into())
    };
    let harness = Harness::start(with_files(vec![config("a", "a"), config("b", "b")]));
    for _ in 0..2 {
        let report = harness.tracker();
        assert_eq!((report.state, report.first), (TrackerState::Value(3), true));
    }
    // Without truncation: the file is never empty.
    let overwrite = |name, digit: &[u8]| {
        let file = fs::File::options().write(true).open(dir.path().join(name)).unwrap();
        file.write_all_at(digit, 0).unwrap();
    };
    overwrite("a", b"4");
    assert_eq!(harness.tracker().state, TrackerState::Value(4));
    harness.worker.reload(with_files(vec![config("a", "a"), config("b", "c")]));
    let report = harness.tracker();
    assert_eq!(
        (&*report.id.name, report.state, report.first),
        ("b", TrackerState::Value(3), false)
    );
    assert_eq!(read(&dir.path().join("a")), "4\n", "not initialised again");
    overwrite("c", b"8");
    assert_eq!(harness.tracker().state, TrackerState::Value(8));
    harness.worker.reload(with_files(vec![config("renamed", "c")]));
    assert_eq!(harness.tracker().state, TrackerState::Value(8), "a reload overwrites nothing");
}

/// A process with a unique name.
struct Named(Child);

impl Named {
    fn start(name: &str, args: &[&str]) -> Self {
        let mut command = Command::new("/bin/sleep");
        std::os::unix::process::CommandExt::arg0(&mut command, name);
        Self(command.args(args).stdin(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Named {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn unique(name: &str) -> String {
    format!("{name}-{}", std::process::id())
}

/// Starts and ends two processes. Returns whether kernel process events were available.
fn count_processes(name: &str) -> bool {
    let name = unique(name);
    let mut config = tracked("p", &name);
    config.quorum = 2;
    let harness = Harness::start(with_processes(vec![config]));
    let first = harness.tracker();
    assert_eq!((first.state, first.first), (TrackerState::Down, true));
    let TrackerDetail::Processes { count: 0, events } = first.detail else { panic!("{first:?}") };
    let one = Named::start(&format!("/opt/{name}"), &["1000"]);
    let two = Named::start(&name, &["1000"]);
    let up = harness.tracker();
    assert_eq!(up.state, TrackerState::Up);
    assert!(matches!(up.detail, TrackerDetail::Processes { count: 2, .. }), "{up:?}");
    drop(two);
    assert_eq!(harness.tracker().state, TrackerState::Down);
    drop(one);
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    events
}

#[test]
fn may_need_vm_processes_are_counted_as_they_come_and_go() {
    let events = sys::proc_events::ProcEvents::open(None).map(drop);
    if testkit::here_or_in_vm("process events", events).is_some() {
        assert!(count_processes("sf-count"));
    }
}

/// The kernel refuses process events in a separate network namespace.
#[test]
fn processes_are_counted_without_kernel_events() {
    testkit::in_namespaces(CloneFlags::CLONE_NEWNET, || assert!(!count_processes("sf-blind")));
}

/// Forked copies of a process count, until they execute another program.
#[test]
fn forks_and_execs_are_followed() {
    let name = unique("sf-fork");
    let mut config = tracked("p", &name);
    config.quorum = 3;
    let harness = Harness::start(with_processes(vec![config]));
    assert_eq!(harness.tracker().state, TrackerState::Down);
    // A shell of that name forks twice and waits for its input to end.
    let script =
        "exec 3<&0; (read -r x <&3; :) & (read -r x <&3; :) & read -r x <&3; exec sleep 1000";
    let mut command = Command::new("/bin/sh");
    std::os::unix::process::CommandExt::arg0(&mut command, &name);
    let mut shell = Named(command.args(["-c", script]).stdin(Stdio::piped()).spawn().unwrap());
    assert_eq!(harness.tracker().state, TrackerState::Up);
    // Its input ends: the copies end, and the shell becomes another program.
    drop(shell.0.stdin.take());
    let down = harness.tracker();
    assert_eq!(down.state, TrackerState::Down);
    harness.stop(WAIT_LIMIT);
    drop(shell);
}

#[test]
fn arguments_quorum_max_and_delays_apply() {
    let name = unique("sf-args");
    let mut none = tracked("none", &name);
    (none.param_match, none.params) = (Some(ParamMatch::Exact), vec!["1000".into()]);
    none.quorum_max = Some(0);
    let mut late = tracked("late", &name);
    late.fork_delay = Duration::from_millis(700);
    let harness = Harness::start(with_processes(vec![none, late]));
    harness.until_tracker("none", TrackerState::Up);
    harness.until_tracker("late", TrackerState::Down);
    let started = Instant::now();
    let other = Named::start(&name, &["2000"]);
    let up = harness.tracker();
    assert_eq!(
        (&*up.id.name, up.state),
        ("late", TrackerState::Up),
        "other arguments do not count"
    );
    assert!(started.elapsed() >= Duration::from_millis(700));
    let same = Named::start(&name, &["1000"]);
    harness.until_tracker("none", TrackerState::Down);
    drop(same);
    harness.until_tracker("none", TrackerState::Up);
    drop(other);
}

/// Starts a copy of `sleep` and waits until it has its name: `spawn` returns before `exec` is complete.
fn start_sleeper(path: &Path) -> Child {
    let process = Command::new(path).arg("1000").spawn().unwrap();
    let cmdline = format!("/proc/{}/cmdline", process.id());
    await_true("the process has its name", || {
        read(cmdline.as_ref()).starts_with(path.to_str().unwrap())
    });
    process
}

/// Asserts that liveness checks give the same result when run and when evaluated, and that the exit of the process is
/// detected long before the next interval. `mark` is a name prefix that no other test uses.
fn compare_liveness_checks(mark: &'static str) {
    let dir = tempfile::tempdir().unwrap();
    for program in ["killall -0", "pidof", "pgrep", "pkill -0"] {
        // Names are compared in full up to 14 characters.
        let name = format!("{mark}{:x}{}", std::process::id(), program.len());
        let path = dir.path().join(&name);
        // Use `cp`: a child that a parallel test spawns meanwhile would inherit the copy open for writing, and such a
        // file cannot be executed.
        let copied = Command::new("cp").arg("/bin/sleep").arg(&path).status().unwrap();
        assert!(copied.success());
        let words: Vec<String> = program.split(' ').chain([&*name]).map(str::to_owned).collect();
        let command = ScriptCommand::new(format!("/usr/bin/{}", words[0])).with_args(&words[1..]);
        assert!(command.program.exists(), "{} is missing", command.program.display());
        let written = keepalived_conf::model::Command {
            words,
            user: None,
            span: findings::source::Span::NOWHERE,
        };
        let mut evaluated = ScriptTrackerConfig::new("evaluated", command.clone());
        evaluated.liveness = written.liveness_check();
        evaluated.interval = Duration::from_secs(3600);
        assert!(evaluated.liveness.is_some(), "{program}");
        let mut run = ScriptTrackerConfig::new("run", command);
        (run.interval, run.timeout) = (TICK, WAIT_LIMIT);

        let mut process = start_sleeper(&path);
        let harness = Harness::start(with_scripts(vec![evaluated.clone(), run.clone()]));
        let mut states = [harness.tracker(), harness.tracker()].map(|it| (it.id.name, it.state));
        states.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let up = ["evaluated", "run"].map(|name| (name.to_owned(), TrackerState::Up));
        assert_eq!(states, up, "{program}");
        process.kill().unwrap();
        process.wait().unwrap();
        let mut states = [harness.tracker(), harness.tracker()].map(|it| (it.id.name, it.state));
        states.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let down = ["evaluated", "run"].map(|name| (name.to_owned(), TrackerState::Down));
        assert_eq!(states, down, "{program}");
        assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
    }
}

#[test]
fn process_ended_by_a_notification_triggers_no_early_check() {
    let dir = tempfile::tempdir().unwrap();
    let name = format!("sn{:x}", std::process::id());
    let path = dir.path().join(&name);
    assert!(Command::new("cp").arg("/bin/sleep").arg(&path).status().unwrap().success());
    let mut process = start_sleeper(&path);
    let words = vec!["pidof".to_owned(), name];
    let written = keepalived_conf::model::Command {
        words,
        user: None,
        span: findings::source::Span::NOWHERE,
    };
    let liveness_check = |name, interval| ScriptTrackerConfig {
        liveness: written.liveness_check(),
        interval,
        ..ScriptTrackerConfig::new(name, ScriptCommand::new("/bin/false"))
    };
    // An early check would come after half a second, before the other one has failed twenty times.
    let rare = liveness_check("rare", Duration::from_secs(3600));
    let often = ScriptTrackerConfig { fall: 20, ..liveness_check("often", TICK) };
    let harness = Harness::start(with_scripts(vec![rare, often]));
    assert_eq!([harness.tracker().state, harness.tracker().state], [TrackerState::Up; 2]);

    let text = r#"kill "$1"; for _ in $(seq 600); do [ -e "$2" ] || break; sleep 0.05; done"#;
    let killer = script(shell(text, [process.id().to_string(), path.display().to_string()]));
    harness.worker.notify(entered(&instance("VI_1"), NotifyKind::Master, vec![killer]));
    process.wait().unwrap();
    assert_eq!(harness.tracker().id.name, "often");
    fs::remove_file(&path).unwrap();
    assert_eq!(harness.stop(WAIT_LIMIT), CLEAN);
}

#[test]
fn pidof_is_run_for_a_process_that_the_scan_does_not_find() {
    use keepalived_conf::model::liveness::{LivenessCheck, Program};
    let mut finds = ScriptTrackerConfig::new("finds", ScriptCommand::new("/bin/true"));
    finds.liveness = Some(LivenessCheck { process: unique("sf-kernel"), program: Program::Pidof });
    let harness = Harness::start(with_scripts(vec![finds]));
    assert_eq!(harness.tracker().state, TrackerState::Up);
}

#[test]
fn liveness_check_is_evaluated_without_a_run() {
    compare_liveness_checks("sf");
}

#[test]
fn liveness_check_is_evaluated_without_kernel_events() {
    testkit::in_namespaces(CloneFlags::CLONE_NEWNET, || compare_liveness_checks("sg"));
}
