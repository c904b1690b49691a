//! A proxy that shares only `/run/standfast` with the daemon: in another container, as another user, or in another
//! network namespace.

use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{ChildGuard, Stage, send, slow_config, text, until};

pub(crate) const TESTS: &[Test] = &[
    ("a_proxy_with_its_own_state_directory_starts_with_the_overrides", in_container),
    ("a_proxy_that_is_not_root_starts_with_the_overrides", not_root),
    ("a_daemon_that_starts_later_sends_the_overrides", daemon_later),
    ("a_proxy_in_another_network_namespace_does_not_count", other_namespace),
];

const PROXY: &str = "defaults
    mode http
    timeout connect 2s
    timeout client 10s
    timeout server 10s
listen app
    bind 127.0.0.1:8080
    server web1 127.0.0.1:8081
    server web2 127.0.0.1:8082
frontend servers
    bind 127.0.0.1:8081-8082
    http-request return status 200 content-type text/plain lf-string \"%[dst_port] \"
";
const ONLY_WEB2: &str = "8082 8082 8082 8082 ";
const CONTAINER: &str = "env STATE_DIRECTORY=/run/container";

/// Starts a proxy through a command such as `env`, which executes it.
fn start_proxy(stage: &Stage, wrapper: &str) -> ChildGuard {
    let line = format!("exec {wrapper} /run/lab/haproxy -W -db -f /run/haproxy.cfg");
    ChildGuard(stage.spawn("../../bin/sh", &["-c", &line], &[]))
}

fn stop_proxy(mut proxy: ChildGuard) {
    send(proxy.0.id() as i32, Signal::SIGTERM);
    until("the proxy exits", || proxy.0.try_wait().ok().flatten());
}

/// The servers of the first four requests that the proxy accepts.
fn first_servers(stage: &Stage) -> String {
    let request = || stage.lab.node(1).shell("curl -sf 'http://127.0.0.1:8080/[1-4]'").ok();
    until("the proxy responds", request)
}

/// Starts the daemon and a proxy, and disables web1.
fn disable_web1(stage: &mut Stage, wrapper: &str) -> ChildGuard {
    stage.write("/run/haproxy.cfg", PROXY);
    stage.start(&slow_config());
    stage.shell("chmod 644 /run/haproxy.cfg; chown nobody /run/standfast");
    let proxy = start_proxy(stage, wrapper);
    assert_eq!(first_servers(stage), "8081 8082 8081 8082 ");
    let output = stage.run("standfast", &["server", "disable", "app/web1"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    proxy
}

fn worker(stage: &Stage) -> Option<i32> {
    let pid = stage.try_query(&["status"])?["proxies"][0]["pid"].as_i64();
    pid.filter(|it| *it > 0).map(|it| it as i32)
}

fn overrides_survive_restarts(stage: &mut Stage, wrapper: &str) {
    stop_proxy(disable_web1(stage, wrapper));
    let proxy = start_proxy(stage, wrapper);
    assert_eq!(first_servers(stage), ONLY_WEB2);

    let first = until("the worker reports its pid", || worker(stage));
    send(first, Signal::SIGKILL);
    until("a new worker runs", || worker(stage).filter(|it| *it != first));
    assert_eq!(first_servers(stage), ONLY_WEB2);
    stop_proxy(proxy);
}

fn in_container(stage: &mut Stage) {
    overrides_survive_restarts(stage, CONTAINER);
}

fn not_root(stage: &mut Stage) {
    let nobody = "env -u STATE_DIRECTORY setpriv --reuid nobody --regid nogroup --clear-groups";
    overrides_survive_restarts(stage, nobody);
}

fn daemon_later(stage: &mut Stage) {
    stop_proxy(disable_web1(stage, CONTAINER));
    stage.stop();
    let proxy = start_proxy(stage, CONTAINER);
    assert_eq!(first_servers(stage), "8081 8082 8081 8082 ");
    stage.start(&slow_config());
    until("web1 is disabled", || (first_servers(stage) == ONLY_WEB2).then_some(()));
    stop_proxy(proxy);
}

fn other_namespace(stage: &mut Stage) {
    stage.write("/run/haproxy.cfg", PROXY);
    let other = start_proxy(stage, "unshare -n sh -c 'ip link set lo up; exec \"$@\"' sh");
    let own = start_proxy(stage, "env");
    let socket = format!("/run/standfast/proxy-{}.sock", other.0.id());
    until("the other proxy has a socket", || stage.exists(&socket).then_some(()));
    stage.start(&slow_config().replace("priority 200", "priority 200\n track_proxy"));
    stage.wait_vip();
    assert_eq!(stage.query(&["status"])["proxies"].as_array().map(Vec::len), Some(1));
    stop_proxy(own);
    stage.wait_no_vip();
    stop_proxy(other);
}
