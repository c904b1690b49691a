//! A pair that drifts in one way after the other, and what its commands, page and metrics report.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use lab::LabError;
use lab::cluster::Cluster;
use lab::journal::{contains, eventually};
use lab::subject::{HAPROXY_CFG, KEEPALIVED_CONF};

use crate::api::{READ_TOKEN, SOCKET, exchange, request};
use crate::openapi::Description;
use crate::stage::standfast;

const LIMIT: Duration = Duration::from_secs(40);
const HEALTHY: &str = "OK: this node is healthy";
const MAP: &str = "/run/hosts.map";
const CERTIFICATE: &str = "/run/www.pem";

/// The nodes differ in their own addresses and in a comment.
fn proxy(number: usize) -> String {
    format!(
        "# node {number}
global
    localpeer lb{number}
    stats socket /run/admin.sock level admin
defaults
    mode http
    timeout connect 1s
    timeout client 5s
    timeout server 5s
peers pair
    peer lb1 198.51.100.1:10000
    peer lb2 198.51.100.2:10000
frontend web
    bind :80
    bind 198.51.100.{number}:443 ssl crt {CERTIFICATE}
    stick-table type ip size 1k peers pair
    use_backend %[req.hdr(host),map({MAP},app)]
backend app
    server web1 198.51.100.9:80
    server web2 198.51.100.9:81
"
    )
}

fn vrrp(number: usize) -> String {
    format!(
        "global_defs {{
    router_id lb{number}
    api_listen 198.51.100.{number} 9112
    api_node 198.51.100.1
    api_node 198.51.100.2
    api_token /run/token
}}
vrrp_instance WEB {{
    interface eth0
    virtual_router_id 51
    priority {}
    virtual_ipaddress {{
        198.51.100.100/24
    }}
}}
",
        200 - 50 * number
    )
}

/// A new self-signed certificate with its key.
fn certificate(cluster: &Cluster) -> String {
    let command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=www -keyout -";
    cluster.node(1).command(command).expect("a certificate")
}

/// Waits until an output has this text. On a busy machine, one comparison may miss a node that responds late.
#[track_caller]
fn wait_for_text(text: &str, output: impl Fn() -> String) {
    eventually(text, LIMIT, || contains(output(), text));
}

/// The body of a response of lb1's API.
fn get(pair: &Cluster, target: &str) -> String {
    let stream = UnixStream::connect(pair.node(1).outer_path(SOCKET)).expect("the API");
    let (status, body) = exchange(stream, &request("GET", target, ""));
    assert_eq!(status, 200, "{target}: {body}");
    body
}

pub(crate) fn run() -> Result<(), LabError> {
    let ours = standfast();
    let mut pair = Cluster::build(2, &[&ours], false)?;
    let pem = certificate(&pair);
    for number in [1, 2] {
        pair.node(number).write_secret("/run/token", READ_TOKEN)?;
        pair.node(number).write(MAP, "a app\n")?;
        pair.node(number).write(CERTIFICATE, &pem)?;
        pair.start_node(number, &ours, &vrrp(number), &proxy(number))?;
    }
    let vip = Ipv4Addr::new(198, 51, 100, 100);
    pair.wait_holder(1, vip.into(), Duration::ZERO)?;
    let (lb2, lb2_proxy) = (pair.node(2), pair.program(2, "haproxy")?);
    let on_lb1 = |arguments: &str| pair.run(1, arguments).expect("the command exits").text;
    let check = |text: &str| wait_for_text(text, || on_lb1("status --check"));
    let admin = |command: &str| lb2.shell(&format!("echo '{command}' | socat - /run/admin.sock"));
    check(HEALTHY);

    // A file is changed, and then reloaded.
    lb2.write(HAPROXY_CFG, &proxy(2).replace(":81", ":82"))?;
    check(&format!("lb2: haproxy: files were changed but not reloaded: {HAPROXY_CFG}"));
    lb2_proxy.reload();
    check("CRITICAL: lb2: haproxy.cfg differs from lb1: backend app\n");
    for command in ["status", "status --json", "doctor"] {
        wait_for_text("haproxy.cfg differs from lb1", || on_lb1(command));
    }
    wait_for_text("haproxy.cfg differs from lb1", || get(&pair, "/"));
    let metric = r#"standfast_drift{node="lb2",kind="other-configuration"} 1"#;
    wait_for_text(metric, || get(&pair, "/metrics"));
    assert_eq!(on_lb1("status --check --health").trim(), HEALTHY);
    for target in ["/v1/node", "/v1/nodes", "/v1/status"] {
        Description::read().check("GET", target, 200, &get(&pair, target));
    }
    let lock = File::create(lb2.outer_path("/run/standfast/apply.lock")).expect("a file");
    lock.lock().expect("the lock of an apply");
    check(HEALTHY);
    drop(lock);
    lb2.write(HAPROXY_CFG, &proxy(2))?;
    lb2.write(CERTIFICATE, &certificate(&pair))?;
    lb2_proxy.reload();
    check("CRITICAL: lb2: a certificate differs from lb1: /run/www.pem\n");
    lb2.write(CERTIFICATE, &pem)?;
    lb2_proxy.reload();
    lb2.write(KEEPALIVED_CONF, &vrrp(2).replace("priority 100", "priority 90"))?;
    check(&format!("CRITICAL: lb2: files were changed but not reloaded: {KEEPALIVED_CONF}\n"));

    // Comments need no reload, and neither does a change that the runtime API has made too.
    lb2.write(KEEPALIVED_CONF, &format!("# new\n{}", vrrp(2)))?;
    lb2.write(HAPROXY_CFG, &format!("# new\n{}", proxy(2)))?;
    lb2.write(MAP, "a app\nb app\n")?;
    admin(&format!("add map {MAP} b app"))?;
    check("CRITICAL: lb2: a map or ACL file differs from lb1: /run/hosts.map\n");
    lb2.write(MAP, "a app\n")?;
    admin(&format!("del map {MAP} b"))?;
    check(HEALTHY);

    pair.run(2, "server drain app/web1 --local")?;
    check("CRITICAL: lb2: server overrides differ from lb1: drain app/web1 (only on lb2)\n");
    pair.run(2, "server enable app/web1")?;
    check(HEALTHY);

    // A standby without servers gets the address only by force.
    admin("disable server app/web1; disable server app/web2")?;
    check("lb2: the standby could not serve");
    let refusal = on_lb1("handover WEB");
    assert!(
        refusal.contains("lb2 could not serve: it has no usable server in backend app"),
        "{refusal}"
    );
    let since = pair.now();
    on_lb1("handover WEB --force");
    pair.wait_holder(2, vip.into(), since)?;
    let since = pair.now();
    on_lb1("handover WEB --undo");
    pair.wait_holder(1, vip.into(), since)?;

    lb2_proxy.stop(LIMIT);
    check("the standby could not serve: its proxy is not running");
    check("peers pair: the link to peer lb2 is down");
    wait_for_text(r#"standfast_peer_up{peers="pair",peer="lb2"} 0"#, || get(&pair, "/metrics"));
    pair.program(2, "keepalived")?.stop(LIMIT);
    check("the node's API is unreachable");
    Ok(())
}
