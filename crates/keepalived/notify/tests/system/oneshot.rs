//! Startup and shutdown scripts.

use std::time::{Duration, Instant};

use standfast_notify::event::Outcome;
use standfast_notify::oneshot;
use standfast_notify::settings::ScriptCommand;

use crate::support::{WAIT_LIMIT, await_true, is_alive, read, shell};

#[test]
fn run_waits_for_the_script_and_returns_its_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let command = shell(r#"sleep 0.1; echo done > "$1"; exit 5"#, [out.to_str().unwrap()]);
    assert_eq!(oneshot::run(&command, WAIT_LIMIT), Outcome::Exited(5));
    assert_eq!(read(&out), "done\n");
    assert_eq!(oneshot::run(&shell("kill -9 $$", [""]), WAIT_LIMIT), Outcome::Signalled(9));
    let absent = ScriptCommand::new("/nonexistent/script");
    assert!(matches!(oneshot::run(&absent, WAIT_LIMIT), Outcome::NotStarted(_)));
}

#[test]
fn script_is_killed_after_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("pid");
    let command = shell(r#"echo $$ > "$1"; exec sleep 1000"#, [out.to_str().unwrap()]);
    let started = Instant::now();
    // Long enough for the shell to write its id on a busy machine.
    let limit = Duration::from_secs(2);
    assert_eq!(oneshot::run(&command, limit), Outcome::TimedOut);
    assert!((limit..WAIT_LIMIT).contains(&started.elapsed()));
    let pid: u32 = read(&out).trim().parse().unwrap();
    await_true("the script has exited", || !is_alive(pid));
}

/// A daemon that the script started keeps running.
#[test]
fn children_survive_a_script_that_ends_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("pid");
    let command = shell(r#"sleep 1000 & echo $! > "$1""#, [out.to_str().unwrap()]);
    assert_eq!(oneshot::run(&command, WAIT_LIMIT), Outcome::Exited(0));
    let pid: i32 = read(&out).trim().parse().unwrap();
    assert!(is_alive(pid.unsigned_abs()));
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)
        .unwrap();
}

/// The standard streams are /dev/null, no other descriptor is open, and the script leads its own group.
#[test]
fn script_inherits_no_descriptors_and_leads_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "").unwrap();
    // A descriptor without close-on-exec.
    let flags = nix::fcntl::OFlag::O_RDONLY;
    let _open = nix::fcntl::open(&secret, flags, nix::sys::stat::Mode::empty()).unwrap();
    let command = shell(
        r#"found=$(readlink /proc/$$/fd/0 /proc/$$/fd/1 /proc/$$/fd/2
                   cut -d' ' -f5 /proc/$$/stat; echo $$; readlink /proc/$$/fd/*)
           echo "$found" > "$1""#,
        [out.to_str().unwrap()],
    );
    assert_eq!(oneshot::run(&command, WAIT_LIMIT), Outcome::Exited(0));
    let text = read(&out);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[..3], ["/dev/null"; 3]);
    assert_eq!(lines[3], lines[4], "the script leads its own group");
    assert!(!text.contains("secret"), "{text}");
}
