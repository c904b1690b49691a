//! MISC_CHECK.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use findings::source::Span;
use keepalived_conf::model::Command;
use keepalived_conf::model::checker::{CheckerKind, Misc};
use nix::sys::signal::Signal;
use probe::Weight;
use standfast_ipvs_checks::{Change, Start, State};
use sys::process::Credentials;
use sys::script::ScriptCommand;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::{ID, TEST_TIMEOUT, Test, Watched, fast_schedule, run};

pub(crate) const TESTS: &[Test] = &[
    ("misc_exit_statuses_count", exit_statuses),
    ("misc_dynamic_exit_statuses_are_weights", weights),
    ("misc_timeouts_leak_no_weight", no_leak),
    ("misc_weights_are_reported_again_after_a_crash", weight_after_restart),
    ("misc_a_late_script_is_ended_with_its_children", late_script),
    ("misc_a_script_that_ignores_sigterm_is_killed", ignores_sigterm),
    ("misc_a_stopped_check_ends_its_script", stopped_check),
    ("misc_no_script_outlives_the_runner", nothing_is_left),
    ("misc_a_missing_script_fails", missing_script),
    ("misc_another_kind_of_failure_is_reported", missing_while_down),
    ("misc_without_descriptors_no_server_goes_down", no_descriptors),
    ("misc_a_signal_is_a_failure", signal),
    ("misc_runs_as_its_user", user),
];

/// A directory with a script in it that can be rewritten.
struct Script {
    directory: TempDir,
    path: PathBuf,
}

impl Script {
    fn new(body: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("check");
        let script = Self { directory, path };
        script.rewrite(body);
        script
    }

    /// Replaces the script atomically, for the next run.
    fn rewrite(&self, body: &str) {
        let draft = self.directory.path().join("draft");
        std::fs::write(&draft, format!("#!/bin/sh\n{body}\n")).unwrap();
        std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::rename(&draft, &self.path).unwrap();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn kind(&self, dynamic: bool) -> CheckerKind {
        let script =
            ScriptCommand::new(&self.path).with_args([self.directory.path().display().to_string()]);
        let command = Command { words: Vec::new(), user: None, span: Span::NOWHERE };
        // Long enough for a shell on a busy machine.
        let timeout = Duration::from_secs(3);
        CheckerKind::Misc(Box::new(Misc { command, script: Some(script), timeout, dynamic }))
    }
}

/// Waits until the file has at least `count` lines.
async fn lines(path: &Path, count: usize) -> Vec<String> {
    let wait = async {
        loop {
            let text = std::fs::read_to_string(path).unwrap_or_default();
            if text.ends_with('\n') && text.lines().count() >= count {
                return text.lines().map(str::to_owned).collect();
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, wait).await.expect("the script writes in time")
}

/// Waits until no process of that number is left, not even as a zombie.
async fn gone(pid: &str) {
    let proc = Path::new("/proc").join(pid);
    let wait = async {
        while proc.exists() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("process {pid} is still there"));
}

fn exit_statuses() {
    let script = Script::new("exit 0");
    run(async {
        let mut check = Watched::new(script.kind(false), fast_schedule());
        assert_eq!(check.up().await.weight, None);
        script.rewrite("exit 1");
        assert_eq!(check.down().await, "exit status 1, expected 0");
        script.rewrite("exit 0");
        check.up().await;
        script.rewrite("exit 7");
        assert_eq!(check.down().await, "exit status 7, expected 0");
    });
}

fn weights() {
    let script = Script::new("exit 7");
    run(async {
        let mut check = Watched::new(script.kind(true), fast_schedule());
        assert_eq!(check.up().await.weight, Some(Weight::Set(5)));
        for (status, weight) in
            [(2, Some(Weight::Set(0))), (255, Some(Weight::Set(253))), (0, None)]
        {
            script.rewrite(&format!("exit {status}"));
            match check.change().await {
                Change::Weight(success) => assert_eq!(success.weight, weight, "{status}"),
                other => panic!("{other:?}"),
            }
        }
        script.rewrite("exit 1");
        assert_eq!(check.down().await, "exit status 1, expected 0 or 2-255");
        script.rewrite("exit 12");
        assert_eq!(check.up().await.weight, Some(Weight::Set(10)));
    });
}

/// A check's weight is dropped when it fails, and does not accumulate.
fn no_leak() {
    let script = Script::new("exit 7");
    run(async {
        let mut kind = script.kind(true);
        let CheckerKind::Misc(misc) = &mut kind else { unreachable!() };
        misc.timeout = Duration::from_secs(1);
        let mut check = Watched::new(kind, fast_schedule());
        for _ in 0..2 {
            assert_eq!(check.up().await.weight, Some(Weight::Set(5)));
            script.rewrite("exec sleep 60");
            assert_eq!(check.down().await, "timed out after 1 s");
            script.rewrite("exit 7");
        }
        assert_eq!(check.up().await.weight, Some(Weight::Set(5)));
        script.rewrite("exit 0");
        let Change::Weight(success) = check.change().await else { panic!("no new weight") };
        assert_eq!(success.weight, None);
    });
}

/// The previous process may have left another weight, so the weight is always reported again.
fn weight_after_restart() {
    let script = Script::new("exit 0");
    run(async {
        let start = Start::Resumed { up: true };
        let mut check = Watched::started(script.kind(true), fast_schedule(), start);
        let Change::Weight(success) = check.change().await else { panic!("no weight reported") };
        assert_eq!(success.weight, None);
        check.await_probes(2).await;
        assert!(check.events.try_recv().is_err(), "reported only once");
    });
}

fn late_script() {
    let script = Script::new("sleep 60 & echo $$ $! >> $1/pids; wait");
    run(async {
        let mut check = Watched::new(script.kind(false), fast_schedule());
        assert_eq!(check.down().await, "timed out after 3 s");
        let pids = lines(&script.file("pids"), 1).await;
        for pid in pids[0].split(' ') {
            gone(pid).await;
        }
    });
}

fn ignores_sigterm() {
    let script = Script::new("trap '' TERM; echo $$ >> $1/pids; while :; do sleep 1; done");
    run(async {
        let mut check = Watched::new(script.kind(false), fast_schedule());
        assert_eq!(check.down().await, "timed out after 3 s");
        gone(&lines(&script.file("pids"), 1).await[0]).await;
    });
}

fn stopped_check() {
    let script = Script::new("echo $$ >> $1/pids; exec sleep 60");
    run(async {
        let check = Watched::new(script.kind(false), fast_schedule());
        let pid = lines(&script.file("pids"), 1).await.remove(0);
        check.checkers.stop(ID);
        assert_eq!(check.checkers.status(ID), None);
        gone(&pid).await;
    });
}

fn nothing_is_left() {
    let script = Script::new("trap '' TERM; echo $$ >> $1/pids; while :; do sleep 1; done");
    // The script is killed if the caller waits for the end.
    run(async {
        let check = Watched::new(script.kind(false), fast_schedule());
        let pid = lines(&script.file("pids"), 1).await.remove(0);
        timeout(TEST_TIMEOUT, check.checkers.end()).await.unwrap();
        assert!(!Path::new("/proc").join(&pid).exists());
    });
    // It is also killed if the caller stops waiting.
    let pid = run(async {
        let check = Watched::new(script.kind(false), fast_schedule());
        let pid = lines(&script.file("pids"), 2).await.remove(1);
        let _ = timeout(Duration::from_millis(50), check.checkers.end()).await;
        pid
    });
    let pid = nix::unistd::Pid::from_raw(pid.parse().unwrap());
    let end = nix::sys::wait::waitpid(pid, None).unwrap();
    assert!(matches!(end, nix::sys::wait::WaitStatus::Signaled(_, Signal::SIGKILL, _)), "{end:?}");
}

/// One missed run is a warning, and the next one a failure.
fn missing_script() {
    let script = Script::new("exit 7");
    run(async {
        let mut check = Watched::new(script.kind(true), fast_schedule());
        check.up().await;
        std::fs::remove_file(&script.path).unwrap();
        let Change::LocalFailure(failure) = check.change().await else {
            panic!("no local failure")
        };
        let text = failure.to_string();
        assert!(text.starts_with("not started: ") && text.contains("does not exist"), "{text}");
        assert!(check.down().await.starts_with("not started: "));
        script.rewrite("exit 7");
        check.up().await;
    });
}

/// A check that is already down reports whether it can run.
fn missing_while_down() {
    let script = Script::new("exit 1");
    run(async {
        let mut check = Watched::new(script.kind(false), fast_schedule());
        check.down().await;
        std::fs::remove_file(&script.path).unwrap();
        assert!(matches!(check.change().await, Change::LocalFailure(_)));
        assert!(check.down().await.starts_with("not started: "));
        script.rewrite("exit 1");
        assert_eq!(check.down().await, "exit status 1, expected 0");
    });
}

fn no_descriptors() {
    let script = Script::new("exit 0");
    run(async {
        let mut check = Watched::new(script.kind(false), fast_schedule());
        check.up().await;
        let mut open_files = Vec::new();
        while let Ok(file) = std::fs::File::open("/dev/null") {
            open_files.push(file);
        }
        let Change::LocalFailure(failure) = check.change().await else {
            panic!("no local failure")
        };
        assert!(failure.to_string().starts_with("not started: "), "{failure}");
        assert_eq!(check.checkers.status(ID).unwrap().state, State::Up);
        drop(open_files);
        check.await_probes(2).await;
        assert!(check.events.try_recv().is_err());
    });
}

fn signal() {
    let script = Script::new("kill -SEGV $$");
    run(async {
        assert_eq!(
            Watched::new(script.kind(false), fast_schedule()).down().await,
            "killed by signal 11"
        );
    });
}

fn user() {
    if !testkit::has_root() {
        return;
    }
    let script = Script::new("[ $(id -u):$(id -g) = 65534:65534 ]");
    let readable = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(script.directory.path(), readable).unwrap();
    run(async {
        let mut kind = script.kind(false);
        let CheckerKind::Misc(misc) = &mut kind else { unreachable!() };
        misc.script.as_mut().unwrap().run_as =
            Some(Credentials { uid: 65_534, gid: 65_534, groups: Vec::new() });
        Watched::new(kind, fast_schedule()).up().await;
    });
}
