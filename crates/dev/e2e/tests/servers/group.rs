//! Nodes that share their overrides.

use std::net::SocketAddr;
use std::time::Duration;

use e2e::Outcome;
use lab::cluster::{Cluster, LIMIT};
use lab::group::{ADDRESS, TOKEN};
use lab::visitor::{Browser, Visitor};

use crate::servers::site::{build, open, serving, start_group, start_member, wait_master};

const ALL: &str = "web1 web2 web3";

/// New clients of the virtual IP, one after the other.
fn visitor(site: &Cluster) -> Outcome<Visitor> {
    let (lab, address) = (site.lab(), SocketAddr::new(ADDRESS.parse()?, 80));
    Ok(Visitor::start(lab, lab.client(), Duration::from_millis(5), move || {
        Browser::new(address).page()
    }))
}

/// Asserts that the visitor is served from now on, and that web1 has never served it.
fn assert_web1_gets_no_requests(site: &Cluster, visitor: &Visitor) -> Outcome {
    visitor.next(30, site.now(), LIMIT).ok_or_else(|| site.timeout_error("responses"))?;
    assert_eq!(visitor.responses().iter().filter(|it| *it == "web1").count(), 0);
    Ok(())
}

pub(crate) fn handover() -> Outcome {
    let site = start_group(2)?;
    let tunnel = open(&site, 2, 1, "/upgrade")?;
    let drain = site.spawn(1, "server drain app/web1 --wait")?;
    drain.wait_for_output("open connections: 1 on lb2")?;
    let visitor = visitor(&site)?;
    site.run(1, "handover WEB")?.assert_exit(0, &[]);
    wait_master(&site, 2)?;
    assert_web1_gets_no_requests(&site, &visitor)?;
    drop(tunnel);
    drain.wait()?.assert_exit(0, &["confirmed by lb1, lb2", "drained"]);
    site.run(2, "status")?.assert_exit(0, &["app/web1", "drained by"]);
    site.run(2, "timeline")?.assert_exit(0, &["app/web1", "on lb1"]);
    site.run(2, "server enable app/web1")?.assert_exit(0, &["confirmed by lb2, lb1"]);
    assert_eq!([serving(&site, 1), serving(&site, 2)], [ALL, ALL]);
    Ok(())
}

pub(crate) fn node_was_down() -> Outcome {
    let mut site = start_group(2)?;
    site.power_off(1)?;
    wait_master(&site, 2)?;
    let tunnel = open(&site, 2, 1, "/upgrade")?;
    let drain = site.spawn(2, "server drain app/web1 --wait")?;
    drain.wait_for_output("open connections: 1 on lb2")?;
    drop(tunnel);
    drain.wait()?.assert_exit(3, &["confirmed by lb2\n", "was missed"]);
    let visitor = visitor(&site)?;
    site.power_on(1)?;
    wait_master(&site, 1)?;
    assert_web1_gets_no_requests(&site, &visitor)
}

pub(crate) fn partition() -> Outcome {
    let site = start_group(2)?;
    let tunnel = open(&site, 1, 1, "/upgrade")?;
    let drain = site.spawn(1, "server drain app/web1 --wait")?;
    drain.wait_for_output("open connections: 1 on lb1")?;
    site.lab().mute(2, 0)?;
    drain.wait()?.assert_exit(1, &["cannot tell whether app/web1 is drained", "lb2"]);
    drop(tunnel);
    let commands =
        [site.spawn(1, "server disable app/web2")?, site.spawn(2, "server enable app/web1")?];
    for (command, other) in commands.into_iter().zip(["lb2", "lb1"]) {
        command.wait()?.assert_exit(3, &[&format!("{other} was missed")]);
    }
    site.run(1, "server list")?.assert_exit(3, &["app/web2", "lb2 was missed"]);
    assert_eq!(serving(&site, 1), "web3");
    site.lab().unmute(2, 0)?;
    Ok(site.until("both commands reach both nodes", || {
        [1, 2].map(|it| serving(&site, it)) == ["web1 web3"; 2]
    })?)
}

pub(crate) fn wrong_token() -> Outcome {
    let mut site = build(2)?;
    start_member(&mut site, 1, TOKEN)?;
    start_member(&mut site, 2, "0123456789abcdef0123456789abcdef")?;
    site.run(1, "server drain app/web1")?
        .assert_exit(3, &["confirmed by lb1\n", "was missed", "api_token"]);
    assert_eq!([serving(&site, 1), serving(&site, 2)], ["web2 web3", ALL]);
    lab::group::write_token(site.node(2), TOKEN)?;
    site.restart(2, "keepalived")?;
    Ok(site.until("lb2 learns the drain", || serving(&site, 2) == "web2 web3")?)
}

pub(crate) fn full_disk() -> Outcome {
    let mut site = build(2)?;
    site.node(2).command("mount -t tmpfs -o size=1m state /var/lib/standfast")?;
    (1..=2).try_for_each(|number| start_member(&mut site, number, TOKEN))?;
    site.run(1, "server drain app/web1")?.assert_exit(0, &[]);
    let full = site.node(2);
    assert!(full.command("dd if=/dev/zero of=/var/lib/standfast/filler bs=4k count=1000").is_err());
    site.run(2, "server enable app/web1")?.assert_exit(1, &["No space left"]);
    assert_eq!([serving(&site, 1), serving(&site, 2)], ["web2 web3"; 2]);
    site.run(1, "server drain app/web2")?.assert_exit(3, &["lb2 was missed", "No space left"]);
    full.command("rm /var/lib/standfast/filler")?;
    Ok(site.until("lb2 stores the drain", || serving(&site, 2) == "web3")?)
}

pub(crate) fn two_operators() -> Outcome {
    let site = start_group(3)?;
    let commands = [(1, "drain app/web1"), (2, "weight app/web3 5"), (3, "weight app/web3 9")];
    let running =
        commands.map(|(number, command)| site.spawn(number, &format!("server {command}")));
    for command in running {
        command?.wait()?.assert_exit(0, &["lb1", "lb2", "lb3"]);
    }
    let list = |number| -> Outcome<serde_json::Value> {
        Ok(serde_json::from_str(&site.run(number, "server list app --json")?.assert_exit(0, &[]))?)
    };
    site.until("the nodes agree", || {
        list(1).is_ok_and(|it| it["differences"] == serde_json::json!([]))
    })?;
    let servers = &list(3)?["nodes"][0]["servers"];
    assert_eq!(servers[0]["state"], "DRAIN");
    assert!(servers[2]["weight"] == 5 || servers[2]["weight"] == 9, "{servers}");
    Ok(())
}

pub(crate) fn local() -> Outcome {
    let site = start_group(2)?;
    site.run(2, "server drain app/web1 --local")?.assert_exit(0, &["confirmed by lb2\n"]);
    assert_eq!([serving(&site, 1), serving(&site, 2)], [ALL, "web2 web3"]);
    site.run(1, "server list")?.assert_exit(0, &["! app/web1", "differ on 1 server"]);
    assert!(!site.run(1, "server list --local")?.assert_exit(0, &["lb1"]).contains("lb2"));
    site.run(1, "server enable app/web1")?.assert_exit(0, &[]);
    assert_eq!(serving(&site, 2), ALL);
    site.program(1, "keepalived")?.stop(LIMIT);
    site.run(1, "server drain app/web2")?.assert_exit(3, &["the other nodes were missed"]);
    assert_eq!(serving(&site, 1), "web1 web3");
    Ok(())
}
