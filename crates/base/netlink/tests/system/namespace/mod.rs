//! Runs a test in a network namespace of its own: as root in the test's thread, otherwise in a
//! child process with a user namespace.

use std::process::Command;

use nix::sched::{CloneFlags, unshare};

const INSIDE: &str = "STANDFAST_TEST_INSIDE";

/// Runs `body` in a fresh network namespace, with `lo` up. Call it on the test's own thread.
pub(crate) fn inside(body: impl FnOnce()) {
    let thread = std::thread::current();
    let name = thread.name().expect("the thread of a test");
    if std::env::var_os(INSIDE).is_none_or(|inside| inside != name) {
        if nix::unistd::geteuid().is_root() {
            unshare(CloneFlags::CLONE_NEWNET).expect("these tests need network namespaces");
        } else {
            return in_child(name);
        }
    }
    run("ip link set lo up");
    body();
}

fn in_child(name: &str) {
    let status = Command::new("unshare")
        .args(["--user", "--map-root-user", "--net"])
        .arg(std::env::current_exe().expect("own path"))
        .args([name, "--exact", "--nocapture", "--test-threads=1"])
        .env(INSIDE, name)
        .status()
        .expect("unshare can be run");
    assert!(status.success(), "{name} failed in its namespace");
}

/// Runs a command (words separated by blanks) in the namespace and returns what it prints.
#[track_caller]
pub(crate) fn run(command: &str) -> String {
    let mut words = command.split_whitespace();
    let program = words.next().expect("a command");
    let output = Command::new(program).args(words).output().expect("the command can be run");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Creates a veth pair with both ends up.
pub(crate) fn veth(one: &str, two: &str) {
    run(&format!("ip link add {one} type veth peer name {two}"));
    run(&format!("ip link set {one} up"));
    run(&format!("ip link set {two} up"));
}
