//! Test helpers shared by several crates: privileges, namespaces, ports, scripts. Only a dev-dependency.
//!
//! A missing tool fails a test. A test that needs a privilege which a developer may not have is skipped with a
//! message, but only if the variable `CI` is not set. [`privileged`] is the only place that skips.

#![forbid(unsafe_code)]

use std::fmt::Display;
use std::io::Write as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MsFlags, mount};
pub use nix::sched::CloneFlags;
use nix::sched::unshare;
use nix::unistd::{getegid, geteuid};

/// The value of an `attempt` that needs a privilege, or `None` if the test is to be skipped.
///
/// # Panics
///
/// If the attempt failed and `CI` is set.
#[track_caller]
pub fn privileged<T>(requirement: &str, attempt: Result<T, impl Display>) -> Option<T> {
    let error = match attempt {
        Ok(value) => return Some(value),
        Err(error) => error,
    };
    assert!(std::env::var_os("CI").is_none(), "this test needs {requirement}: {error}");
    // The test harness would capture `eprintln!`.
    let caller = Location::caller();
    let _ = writeln!(std::io::stderr(), "skipped: {caller} needs {requirement}: {error}");
    None
}

/// As [`privileged`], for what root lacks in a container. There CI runs the calling test in `tools/vm` instead.
///
/// # Panics
///
/// If the test fails in the virtual machine.
#[track_caller]
pub fn here_or_in_vm<T>(requirement: &str, attempt: Result<T, impl Display>) -> Option<T> {
    let is_set = |name| std::env::var_os(name).is_some();
    if attempt.is_ok() || !is_set("CI") || is_set("VM_SHARE") {
        return privileged(requirement, attempt);
    }
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tools/vm"))
        .arg(std::env::current_exe().expect("/proc is mounted"))
        .args(["--exact", std::thread::current().name().expect("the thread of a test")])
        .output()
        .expect("tools/vm starts");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert!(output.status.success() && text.contains(" 1 passed;"), "in tools/vm:\n{text}");
    None
}

/// Whether the test runs as root with other users to switch to; see [`privileged`].
#[must_use]
#[track_caller]
pub fn has_root() -> bool {
    let users = std::fs::read_to_string("/proc/self/uid_map").expect("/proc is mounted");
    let attempt = match (geteuid().is_root(), users.split_whitespace().nth(2)) {
        (false, _) => Err("the user is not root"),
        (true, Some("1")) => Err("the user namespace has only one user"),
        (true, _) => Ok(()),
    };
    privileged("root", attempt).is_some()
}

/// Runs `test` in a thread with new namespaces, which its threads and child processes inherit. The loopback interface
/// is up, and mounts are private. Needs root; see [`privileged`].
#[track_caller]
pub fn in_namespaces(kinds: CloneFlags, test: impl FnOnce() + Send) {
    let body = || {
        unshare(kinds)?;
        if kinds.contains(CloneFlags::CLONE_NEWNS) {
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        }
        if kinds.contains(CloneFlags::CLONE_NEWNET) {
            let status = Command::new("ip").args(["link", "set", "lo", "up"]).status();
            assert!(status.expect("ip (iproute2) is installed").success());
        }
        test();
        nix::Result::Ok(())
    };
    let outcome = std::thread::scope(|scope| scope.spawn(body).join());
    privileged("namespaces", outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
}

/// Moves the process into a new network namespace, and without root into a user namespace first. The process must have
/// only one thread.
///
/// # Panics
///
/// If the kernel does not allow it.
pub fn enter_network_namespace() {
    let (uid, gid) = (geteuid(), getegid());
    if !uid.is_root() {
        unshare(CloneFlags::CLONE_NEWUSER).expect("these tests need root or user namespaces");
        let write = |file: &str, text: &str| {
            std::fs::write(format!("/proc/self/{file}"), text).expect("we own the namespace");
        };
        write("setgroups", "deny");
        write("uid_map", &format!("0 {uid} 1"));
        write("gid_map", &format!("0 {gid} 1"));
    }
    unshare(CloneFlags::CLONE_NEWNET).expect("these tests need network namespaces");
}

/// A port that is unused for TCP and UDP, and that no other test gets while this process runs.
///
/// Binding port 0 and closing the socket is not safe: the kernel may assign the port again, and a child that another
/// thread forks meanwhile keeps the socket open until its `exec`.
#[must_use]
pub fn reserve_port() -> u16 {
    let tables = ["tcp", "tcp6", "udp", "udp6"]
        .map(|name| std::fs::read_to_string(format!("/proc/thread-self/net/{name}")))
        .map(Result::unwrap_or_default)
        .concat();
    let lock = |port: &u16| {
        let name = SocketAddr::from_abstract_name(format!("standfast-test-port-{port}"));
        name.and_then(|name| UnixDatagram::bind_addr(&name)).map(std::mem::forget).is_ok()
    };
    // Below the kernel's ephemeral ports.
    let mut unused = (20_000..28_000).filter(|port| !tables.contains(&format!(":{port:04X} ")));
    unused.find(lock).expect("an unused port")
}

/// Writes an executable file that can be run at once.
///
/// Another process writes it: a child that another thread forks meanwhile would inherit our descriptor, and `exec`
/// fails with `ETXTBSY` while a file is open for writing.
pub fn write_script(path: &Path, text: &str) {
    let write = r#"printf %s "$1" >"$0" && chmod 755 "$0""#;
    let status = Command::new("/bin/sh").args(["-c", write]).arg(path).arg(text).status();
    assert!(status.expect("/bin/sh").success(), "cannot write {}", path.display());
}

/// The folder with the third-party configurations of `program`, which are not part of the repository.
///
/// # Panics
///
/// If `STANDFAST_CONFIGS` is not set.
#[must_use]
pub fn corpus(program: &str) -> PathBuf {
    let folder = std::env::var_os("STANDFAST_CONFIGS");
    PathBuf::from(folder.expect("set STANDFAST_CONFIGS to the absolute path of the corpus"))
        .join(program)
}
