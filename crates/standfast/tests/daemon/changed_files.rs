//! Which files of the proxy `status --check` reports as changed but not reloaded.

use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{ChildGuard, Stage, send, slow_config, text, until, until_has};

pub(crate) const TESTS: &[Test] = &[
    ("a_master_compares_files_that_the_daemon_cannot_see", |stage| in_container(stage, "-W", "")),
    ("a_master_compares_files_for_its_chrooted_worker", |stage| in_container(stage, "-W", CHROOT)),
    ("a_single_process_compares_its_own_files", |stage| in_container(stage, "", "")),
    ("a_chrooted_single_process_compares_its_files", |stage| in_container(stage, "", CHROOT)),
    ("a_certificate_directory_counts_without_the_files_of_acme", certificate_directory),
];

const HEALTHY: &str = "OK: this node is healthy\n";
const CHROOT: &str = "global\n    chroot /run/empty\n";
const FRONTEND: &str = "defaults
    mode http
    timeout connect 2s
    timeout client 10s
    timeout server 10s
frontend web
    bind 127.0.0.1:8080
    http-request return status 200
";

fn check(stage: &Stage) -> String {
    text(&stage.run("standfast", &["status", "--check"]).stdout)
}

/// Waits until exactly these files are reported.
fn wait_changed(stage: &Stage, files: &str) {
    until_has(&format!("haproxy: files were changed but not reloaded: {files}\n"), || check(stage));
}

/// Starts the daemon, and a proxy by a shell command.
fn start(stage: &mut Stage, command: &str) -> ChildGuard {
    stage.start(&slow_config());
    let proxy = ChildGuard(stage.spawn("../../bin/sh", &["-c", command], &[]));
    until("the daemon sees the proxy", || {
        stage.try_query(&["status"])?["proxies"][0]["pid"].as_i64()
    });
    until_has(HEALTHY, || check(stage));
    proxy
}

fn stop(mut proxy: ChildGuard) {
    send(proxy.0.id() as i32, Signal::SIGTERM);
    until("the proxy exits", || proxy.0.try_wait().ok().flatten());
}

/// Only the proxy has the directory `/run/volume` mounted on `/run/conf`.
fn in_container(stage: &mut Stage, options: &str, global: &str) {
    let config = format!("{global}{FRONTEND}");
    stage.shell("mkdir /run/conf /run/empty /run/volume");
    stage.write("/run/volume/haproxy.cfg", &config);
    let inner = format!(
        "mount --bind /run/volume /run/conf && exec /run/lab/haproxy {options} -db -f /run/conf"
    );
    let proxy = start(stage, &format!("exec unshare -m sh -c '{inner}'"));

    stage.write("/run/volume/haproxy.cfg", &config.replace("200", "204"));
    wait_changed(stage, "/run/conf/haproxy.cfg");
    stage.write("/run/volume/haproxy.cfg", &format!("# a comment\n{config}"));
    stage.write("/run/volume/more.cfg", "backend more\n");
    wait_changed(stage, "/run/conf/more.cfg");
    stage.shell("rm /run/volume/more.cfg");
    until_has(HEALTHY, || check(stage));
    stop(proxy);
}

fn certificate_directory(stage: &mut Stage) {
    let create = |stage: &Stage, name: &str| {
        stage.shell(&format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=www \
             -keyout - >/run/certs/{name} 2>/dev/null"
        ))
    };
    stage.shell("mkdir -p /run/certs/old");
    for name in ["a.pem", "b.pem", "old/a.pem"] {
        create(stage, name);
    }
    let acme = "global
    acme.scheduler off
acme CA
    directory http://127.0.0.1:8080/directory
    account-key /run/certs/account.key
";
    let bind = "    bind 127.0.0.1:8443 ssl crt /run/certs/\n";
    stage.write("/run/haproxy.cfg", &format!("{acme}{FRONTEND}{bind}"));
    let proxy = start(stage, "exec /run/lab/haproxy -W -db -f /run/haproxy.cfg");

    for name in ["account.key", "old/b.pem", "new.pem"] {
        create(stage, name);
    }
    stage.shell("rm /run/certs/b.pem");
    wait_changed(stage, "/run/certs/b.pem, /run/certs/new.pem");
    stop(proxy);
}
