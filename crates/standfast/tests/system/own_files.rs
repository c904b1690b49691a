//! `standfast lab FILE…` with a user's files, whose interfaces and addresses differ from the lab's.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(60);

const PROXY: &str = "\
defaults
    mode http
    timeout connect 1s
    timeout client 30s
    timeout server 30s

listen web
    bind 10.7.0.100:80
    server web1 10.7.0.21:8080 check
    server web2 web2.internal.example:8080 check
";

/// A node with a unicast address of its own on `ens18`.
fn vrrp(own: u8, peer: u8, priority: u8) -> String {
    format!(
        "vrrp_instance WEB {{\n    interface ens18\n    virtual_router_id 7\n    priority {priority}\n    \
         version 3\n    advert_int 0.1\n    unicast_src_ip 10.7.0.{own}\n    unicast_peer {{\n        \
         10.7.0.{peer}\n    }}\n    virtual_ipaddress {{\n        10.7.0.100/24\n    }}\n}}\n"
    )
}

/// A process that is killed even if the test fails.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn own_files_run_in_the_lab() {
    let folder = tempfile::tempdir().unwrap();
    let files = [
        ("lb1.conf", vrrp(11, 12, 150)),
        ("lb2.conf", vrrp(12, 11, 100)),
        ("lb1.cfg", PROXY.to_owned()),
        ("lb2.cfg", PROXY.to_owned()),
    ];
    let output = run_lab(folder.path(), &files, "", || {});
    assert!(output.contains("ens18 is renamed to eth0."), "{output}");
}

#[test]
fn a_shell_joins_a_node_that_was_off() {
    let folder = tempfile::tempdir().unwrap();
    let files = [("lb1.conf", vrrp(11, 12, 150)), ("lb2.conf", vrrp(12, 11, 100))];
    run_lab(folder.path(), &files, "off n2\non n2\n", || {
        let mut shell = Command::new(env!("CARGO_BIN_EXE_standfast"));
        shell.args(["lab", "shell", "n2", "true"]).env("XDG_RUNTIME_DIR", folder.path());
        assert!(shell.status().unwrap().success());
    });
}

#[test]
fn files_that_name_users_run_without_root() {
    let folder = tempfile::tempdir().unwrap();
    let global = "global\n user nobody\n gid 99\n maxconn 1000000\n chroot /var/lib/haproxy\n \
                  stats socket /run/haproxy/admin.sock user nobody\n";
    let script = "vrrp_script runs {\n script /bin/true\n user nobody\n init_fail\n}\n";
    let tracks = "track_script {\n runs\n }\n virtual_ipaddress";
    let node = |text: String| script.to_owned() + &text.replace("virtual_ipaddress", tracks);
    let files = [
        ("lb1.conf", node(vrrp(11, 12, 150))),
        ("lb2.conf", node(vrrp(12, 11, 100))),
        ("lb1.cfg", format!("{global}{PROXY}")),
        ("lb2.cfg", format!("{global}{PROXY}")),
    ];
    // One user only, also if root runs the test.
    let mut program = Command::new("unshare");
    program.args(["--map-root-user", env!("CARGO_BIN_EXE_standfast")]);
    let output = run_lab_with(program, folder.path(), &files, "", || {});
    assert!(output.contains("Running without root"), "{output}");
}

#[test]
fn files_without_a_virtual_ip_are_refused_with_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let template = vrrp(11, 12, 150).replace("10.7.0.100", "VIP");
    std::fs::write(folder.path().join("lb1.conf"), template).unwrap();
    let mut lab = Command::new(env!("CARGO_BIN_EXE_standfast"));
    lab.args(["lab", "lb1.conf"]).current_dir(folder.path()).env("XDG_RUNTIME_DIR", folder.path());
    let output = String::from_utf8(lab.output().unwrap().stderr).unwrap();
    assert!(output.contains("no valid virtual IP"), "{output}");
}

#[test]
fn files_can_come_from_standard_input() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("lb1.conf");
    std::fs::write(&path, vrrp(11, 12, 150)).unwrap();
    let mut lab = Command::new(env!("CARGO_BIN_EXE_standfast"));
    lab.args(["lab", "-"]).stdin(File::open(path).unwrap()).env("XDG_RUNTIME_DIR", folder.path());
    let output = lab.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ens18 is renamed"), "{output:?}");
}

#[test]
fn a_missing_lab_program_is_named() {
    // On the file system of the binary, for the hard link.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let alone = folder.path().canonicalize().unwrap().join("standfast");
    std::fs::hard_link(env!("CARGO_BIN_EXE_standfast"), &alone).unwrap();
    let output = Command::new(&alone).arg("demo").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let expected = format!("cannot run {}-lab: ", alone.display());
    assert!(String::from_utf8_lossy(&output.stderr).starts_with(&expected), "{output:?}");
}

/// Runs the lab with `commands` until n1 has the address and `then` has returned. Returns the lab's output.
fn run_lab(folder: &Path, files: &[(&str, String)], commands: &str, then: impl FnOnce()) -> String {
    run_lab_with(Command::new(env!("CARGO_BIN_EXE_standfast")), folder, files, commands, then)
}

fn run_lab_with(
    mut program: Command,
    folder: &Path,
    files: &[(&str, String)],
    commands: &str,
    then: impl FnOnce(),
) -> String {
    for (name, text) in files {
        std::fs::write(folder.join(name), text).unwrap();
    }
    let lab = program
        .arg("lab")
        .args(files.iter().map(|(name, _)| name))
        .current_dir(folder)
        .env("XDG_RUNTIME_DIR", folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lab = ChildGuard(lab);
    let mut input = lab.0.stdin.take().unwrap();
    let mut output = BufReader::new(lab.0.stdout.take().unwrap()).lines();
    let mut printed = String::new();
    let start = Instant::now();
    let _ = writeln!(input, "{commands}where");
    while !printed.contains("10.7.0.100 is on n1") {
        assert!(start.elapsed() < LIMIT, "{printed}");
        let Some(Ok(line)) = output.next() else { panic!("the lab has exited:\n{printed}") };
        // At first no node has the address.
        if line.contains("10.7.0.100 is on") {
            std::thread::sleep(Duration::from_millis(20));
            let _ = input.write_all(b"where\n");
        }
        printed += &(line + "\n");
    }
    then();
    let _ = input.write_all(b"quit\n");
    assert!(lab.0.wait().unwrap().success());
    printed
}

#[test]
fn own_scripts_cannot_change_the_machine() {
    // Not in /tmp, of which each node has its own.
    let folder = tempfile::tempdir_in("/var/tmp").unwrap();
    let state = folder.path().join("state");
    let fifo = folder.path().join("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let mut events = File::options().read(true).write(true).open(&fifo).unwrap();
    let shared =
        ["uts", "ipc"].map(|it| std::fs::read_link(format!("/proc/self/ns/{it}")).unwrap());
    // A check that fails unless all its commands succeed. Without root, or where the kernel refuses an overlay, the
    // files are just read-only.
    let overlay = "mount -t tmpfs x /run && mkdir /run/u /run/w && \
                   mount -t overlay -o lowerdir=/var/tmp,upperdir=/run/u,workdir=/run/w x /var/tmp";
    let tried = Command::new("unshare").args(["--mount", "sh", "-c", overlay]).output().unwrap();
    let has_overlays = tried.status.success();
    let writes = match has_overlays {
        true => format!("touch {}\necho MASTER 1<>{}", state.display(), fifo.display()),
        false => format!("touch {} || true", state.display()),
    };
    let check = format!(
        "set -e\n{writes}\ntouch /run/lock/check\n\
         test ! -w /proc/sys/vm/swappiness\ntest -w /proc/sys/net/ipv4/ip_forward\n\
         test $(readlink /proc/self/ns/uts) != '{}'\ntest $(readlink /proc/self/ns/ipc) != '{}'\n",
        shared[0].display(),
        shared[1].display()
    );
    std::fs::write(folder.path().join("check"), check).unwrap();
    let script = format!(
        "vrrp_script tries {{\n script \"/bin/sh {}/check\"\n user root\n init_fail\n}}\n",
        folder.path().display()
    );
    let tracks = "track_script {\n tries\n }\n virtual_ipaddress";
    let node = |text: String| script.clone() + &text.replace("virtual_ipaddress", tracks);
    run_lab(
        folder.path(),
        &[("lb1.conf", node(vrrp(11, 12, 150))), ("lb2.conf", node(vrrp(12, 11, 100)))],
        "",
        || {},
    );
    assert!(!state.exists());
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 4, "the pid file is removed");
    events.write_all(b"nothing\n").unwrap();
    assert_eq!(BufReader::new(events).lines().next().unwrap().unwrap(), "nothing");
}

/// The pid file may be in /tmp. A user who planted it could choose the `sh` that root runs.
#[test]
fn shell_ignores_a_pid_file_of_another_user() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    std::os::unix::fs::symlink("/bin/sleep", at("node-n1")).unwrap();
    let other = ChildGuard(Command::new(at("node-n1")).arg("60").spawn().unwrap());
    std::fs::write(at("theirs"), other.0.id().to_string()).unwrap();
    let pid_file = at(&format!("standfast-lab-{}.pid", sys::users::own_ids().0));
    // Only root can give a file away.
    match std::os::unix::fs::chown(at("theirs"), Some(65534), None) {
        Ok(()) => std::fs::rename(at("theirs"), pid_file).unwrap(),
        Err(_) => std::os::unix::fs::symlink(at("theirs"), pid_file).unwrap(),
    }
    let mut shell = Command::new(env!("CARGO_BIN_EXE_standfast"));
    shell.args(["lab", "shell", "n1", "true"]).env("XDG_RUNTIME_DIR", folder.path());
    let output = shell.output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&output).contains("`standfast lab` starts one"));
}
