//! What commands, the API and the page show of a drain.

use e2e::Outcome;
use lab::group::TOKEN;
use serde_json::{Value, json};

use crate::handover::client::Protocol;
use crate::handover::site::{Setup, Site};

/// Requests a path of a node's API: with POST if there is a body.
fn request(site: &Site, number: usize, path: &str, body: Option<&Value>) -> Outcome<String> {
    let body = body.map(|it| format!("--json {it}")).unwrap_or_default();
    let line =
        format!("curl -s -m 20 --oauth2-bearer {TOKEN} {body} 198.51.100.{number}:9112{path}");
    Ok(site.lab().client().command(&line)?)
}

fn instance(site: &Site, number: usize) -> Outcome<Value> {
    let status: Value =
        serde_json::from_str(&site.run(number, "status --json")?.assert_exit(0, &[]))?;
    Ok(status["instances"][0].clone())
}

pub(crate) fn views() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let mut old = site.open(&[Protocol::Tcp, Protocol::Local, Protocol::Quic], 1)?;
    let output = site.hand_over(1, "", 2)?;
    assert!(output.contains("connections are kept for up to"), "{output}");
    site.until("the connections are counted", || {
        instance(&site, 1).is_ok_and(|it| it["drain"]["connections"] == 3)
    })?;
    assert_eq!(instance(&site, 2)?["forwarding"][0]["node"], "lb1");
    site.run(1, "status")?.assert_exit(0, &["WEB4: draining: 3 connections are kept"]);
    site.run(2, "status")?.assert_exit(0, &["WEB4: forwarding older connections to lb1"]);
    site.run(1, "explain WEB4")?.assert_exit(0, &["draining     3 connections are kept"]);
    for (number, path, part) in [
        (1, "/metrics", "standfast_vrrp_draining{vrrp_instance=\"WEB4\"} 1\n"),
        (1, "/metrics", "standfast_vrrp_drain_connections{vrrp_instance=\"WEB4\"} 3\n"),
        (2, "/metrics", "standfast_vrrp_forwarding_nodes{vrrp_instance=\"WEB4\"} 1\n"),
        (1, "/", "<dt>Drain</dt><dd>3 connections are kept"),
        (2, "/", "<dt>Drain</dt><dd>forwarding older connections to lb1"),
    ] {
        let text = request(&site, number, path, None)?;
        assert!(text.contains(part), "`{part}` is not in {path} of lb{number}:\n{text}");
    }

    // A drain is not a fault.
    for number in [1, 2] {
        site.run(number, "status --check")?.assert_exit(0, &["OK"]);
        let doctor = site.run(number, "doctor")?;
        assert!(doctor.status < 2 && !doctor.text.contains("duplicate-address"), "{}", doctor.text);
    }
    let changed = site.node(1).read("/etc/haproxy/haproxy.cfg").replace("client 5m", "client 6m");
    site.node(1).write("/tmp/new.cfg", &changed)?;
    site.run(1, "apply /tmp/new.cfg --nodes localhost --watch 1s --yes")?
        .assert_exit(0, &["applied"]);
    site.expect_served(&mut old, 1)?;

    drop(old);
    Ok(site.until("the drain ends", || {
        instance(&site, 1).is_ok_and(|it| it["last_drain"]["end"] == "finished")
            && instance(&site, 2).is_ok_and(|it| it["forwarding"].is_null())
    })?)
}

pub(crate) fn dry_run() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let mut old = site.open(&[Protocol::Tcp, Protocol::Tcp, Protocol::Quic], 1)?;
    site.run(1, "handover WEB --dry-run --deadline 90s")?.assert_exit(
        0,
        &[
            "open on WEB4, WEB6: 6 connections",
            "2  tcp 198.51.100.100:5000",
            "1  udp [2001:db8::100]:443",
            "would keep open connections for up to 90.0 s, forwarded by lb2",
        ],
    );
    let post = |body: Value| -> Outcome<Value> {
        Ok(serde_json::from_str(&request(&site, 1, "/v1/instances/WEB4/handover", Some(&body))?)?)
    };
    let preview = &post(json!({"dry_run": true}))?["preview"];
    assert_eq!((&preview["deadline"], &preview["obstacle"]), (&json!(300.0), &Value::Null));
    assert_eq!(
        post(json!({"deadline_ms": 86_400_001}))?["error"],
        "the deadline can be at most 24 h"
    );
    site.run(1, "handover WEB --dry-run --deadline 0")?.assert_exit(0, &["would reset"]);
    site.run(2, "handover WEB --dry-run")?.assert_exit(1, &["not MASTER"]);
    site.run(1, "handover WEB --undo --wait")?.assert_exit(2, &["cannot be used with"]);
    site.expect_served(&mut old, 1)?;
    site.open(&[Protocol::Tcp], 1).map(drop)
}

pub(crate) fn wait() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let mut old = site.open(&[Protocol::Tcp], 1)?;
    let cancelled = site.spawn(1, "handover WEB --wait")?;
    cancelled.wait_for_output("open connections: 2")?;
    site.hand_over(1, "--undo", 1)?;
    cancelled.wait()?.assert_exit(1, &["is MASTER on this node again"]);

    site.wait_backup(2, 1)?;
    let command = site.spawn(1, "handover WEB --wait")?;
    command.wait_for_output("open connections: 2")?;
    old.pop();
    command.wait_for_output("open connections: 1")?;
    site.expect_served(&mut old, 1)?;
    drop(old);
    let output = command.wait()?.assert_exit(0, &["took over", "this node is free"]);
    assert!(!output.contains("closed") && !output.contains("reset"), "{output}");
    site.run(1, "handover WEB --wait")?.assert_exit(0, &["this node is free"]);
    Ok(())
}

/// lb2 drains after a preemption, without a handover of its own.
pub(crate) fn running_drain() -> Outcome {
    let site = Site::start(Setup { global: "vrrp_drain_deadline 3600", ..Setup::PAIR })?;
    site.hand_over(1, "", 2)?;
    let old = site.open(&[Protocol::Tcp], 2)?;
    site.hand_over(1, "--undo", 1)?;
    site.wait_backup(2, 1)?;
    let command = site.spawn(2, "handover WEB --wait")?;
    command.wait_for_output("open connections: 2 (60 min left)")?;
    site.run(2, "handover WEB --deadline 1s")?.assert_exit(0, &[]);
    command
        .wait()?
        .assert_exit(0, &["2 connections were closed: the deadline has passed", "is free"]);
    site.expect_closed(old)
}
