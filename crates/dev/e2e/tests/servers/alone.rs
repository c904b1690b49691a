//! A proxy without keepalived.conf.

use std::io::Read as _;
use std::time::Duration;

use e2e::Outcome;
use lab::cluster::{Cluster, LIMIT};
use lab::daemon::Daemon;
use lab::subject::{HAPROXY_CFG, Ready, Subject};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::servers::site::{
    WEB, build, load_after, open, proxy_alone, proxy_config, runtime, serving,
};

const ALL: &str = "web1 web2 web3";
const NEW_WORKER: &str = "setenv STANDFAST_RELOAD new-worker";

fn kill_worker(proxy: &Daemon) {
    kill(Pid::from_raw(proxy.roles()[0]), Signal::SIGKILL).expect("a worker");
}

pub(crate) fn survives() -> Outcome {
    let mut site = proxy_alone("")?;
    site.run(1, "server drain app/web1")?.assert_exit(0, &["app/web1", "confirmed by"]);
    site.run(1, "server disable app/web2")?.assert_exit(0, &[]);
    site.run(1, "server weight app/web3 7")?.assert_exit(0, &[]);
    let check = |site: &Cluster, after: &str| -> Outcome {
        assert_eq!(serving(site, 1), "web3", "after {after}");
        assert!(runtime(site, "get weight app/web3")?.starts_with("7 "), "after {after}");
        open(site, 1, 1, "/").map(drop)
    };
    check(&site, "the commands")?;
    site.wait_line(1, "haproxy", "app/web1 enters drain state (drained by", Duration::ZERO)?;
    site.run(1, "explain app/web1")?.assert_exit(0, &["app/web1 is DRAIN", "drained by"]);
    site.run(1, "server list app")?
        .assert_exit(0, &["DRAIN", "MAINT", "disabled by", "weight 7 set by"]);
    load_after(&site, Daemon::reload)?;
    check(&site, "a reload")?;
    load_after(&site, kill_worker)?;
    check(&site, "a crash")?;
    site.node(1).write(HAPROXY_CFG, &proxy_config(NEW_WORKER))?;
    load_after(&site, Daemon::reload)?;
    site.until("the former worker exits", || {
        site.program(1, "haproxy").is_ok_and(|it| it.roles().len() == 1)
    })?;
    check(&site, "a new worker")?;
    site.restart(1, "haproxy")?;
    check(&site, "a restart")?;
    for name in ["web1", "web2", "web3"] {
        site.run(1, &format!("server enable app/{name}"))?.assert_exit(0, &[]);
    }
    assert_eq!(serving(&site, 1), ALL);
    load_after(&site, kill_worker)?;
    assert_eq!(serving(&site, 1), ALL, "the states of a dead worker bring no override back");
    Ok(())
}

pub(crate) fn without_master() -> Outcome {
    let mut site = build(1)?;
    let proxy = Subject {
        arguments: vec!["-f".to_owned(), HAPROXY_CFG.to_owned()],
        ready: Ready::Listening(([127, 0, 0, 1], 80).into()),
        ..e2e::standfast()?.proxy()?
    };
    site.start(1, &proxy, &proxy_config(""))?;
    assert_eq!(serving(&site, 1), ALL);
    site.run(1, "server drain app/web1")?.assert_exit(0, &[]);
    site.program(1, "haproxy")?.stop(LIMIT);
    site.restart(1, "haproxy")?;
    assert_eq!(serving(&site, 1), "web2 web3");
    site.run(1, "server enable app/web1")?.assert_exit(0, &[]);
    assert_eq!(serving(&site, 1), ALL);
    Ok(())
}

pub(crate) fn expires() -> Outcome {
    let mut site = proxy_alone("server-state-file /run/states")?;
    site.run(1, "server drain app/web1")?.assert_exit(0, &[]);
    site.run(1, "server disable app/web2")?.assert_exit(0, &[]);
    site.run(1, "server weight app/web3 0 --force")?.assert_exit(0, &[]);
    site.node(1).write("/run/states", &runtime(&site, "show servers state")?)?;
    site.restart(1, "haproxy")?;
    assert!(serving(&site, 1).contains("503"));
    for command in ["drain app/web1", "disable app/web2", "weight app/web3 0"] {
        site.run(1, &format!("server {command} --for 2s --force"))?.assert_exit(0, &["expires in"]);
    }
    site.until("the overrides expire", || serving(&site, 1) == ALL)?;
    load_after(&site, Daemon::reload)?;
    assert_eq!(serving(&site, 1), ALL);
    Ok(())
}

pub(crate) fn runtime_commands() -> Outcome {
    let site = proxy_alone("")?;
    site.run(1, "server drain app/web1")?.assert_exit(0, &[]);
    site.run(1, "server weight app/web2 0")?.assert_exit(0, &[]);
    for command in ["set server app/web1 state ready", "set server app/web2 weight 5"] {
        let response = runtime(&site, command)?;
        assert!(
            response.contains("has an override") && response.contains("standfast server enable"),
            "{response}"
        );
    }
    assert_eq!(serving(&site, 1), "web3");
    runtime(&site, "set server app/web1 state maint")?;
    site.run(1, "server enable app/web1")?.assert_exit(0, &[]);
    site.run(1, "server weight app/web2 default")?.assert_exit(0, &[]);
    assert_eq!(serving(&site, 1), "web2 web3");
    assert!(runtime(&site, "get weight app/web2")?.starts_with("5 "));
    Ok(())
}

pub(crate) fn address() -> Outcome {
    let site = proxy_alone("")?;
    site.run(1, &format!("server disable {}", WEB[0]))?.assert_exit(0, &["app/web1", "shop/one"]);
    runtime(&site, &format!("add server app/added {}:80", WEB[0]))?;
    runtime(&site, "set server app/added state ready")?;
    runtime(&site, &format!("set server app/web2 addr {}", WEB[0]))?;
    assert_eq!(serving(&site, 1), "web3");
    let config = proxy_config("") + &format!(" server later {}:80\n", WEB[0]);
    site.node(1).write(HAPROXY_CFG, &config)?;
    load_after(&site, Daemon::reload)?;
    assert_eq!(serving(&site, 1), "web2 web3");
    let listed = site.run(1, &format!("server list {}:80", WEB[0]))?.assert_exit(0, &["app/later"]);
    assert_eq!(listed.matches("MAINT").count(), 3, "{listed}");
    site.run(1, &format!("server enable {}", WEB[0]))?.assert_exit(0, &[]);
    assert_eq!(serving(&site, 1), ALL);
    Ok(())
}

pub(crate) fn mistakes() -> Outcome {
    let site = proxy_alone("")?;
    site.run(1, "server drain app/wbe1")?.assert_exit(1, &["did you mean app/web1?"]);
    site.run(1, "server drain web1")?.assert_exit(2, &["did you mean app/web1?"]);
    site.run(1, "server list shpo")?.assert_exit(1, &["did you mean shop?"]);
    site.run(1, "server weight app/web1 257")?.assert_exit(1, &["256"]);
    site.run(1, "server drain app/web1 --socket /run/none.sock")?
        .assert_exit(1, &["/run/none.sock"]);
    assert_eq!(serving(&site, 1), ALL);
    site.run(1, "server drain app/web1")?.assert_exit(0, &[]);
    site.run(1, "server disable app/web2")?.assert_exit(0, &[]);
    for command in
        ["drain app/web3", "disable app/web3", "weight app/web3 0", &format!("drain {}", WEB[2])]
    {
        site.run(1, &format!("server {command}"))?
            .assert_exit(1, &["last usable server", "--force"]);
    }
    assert_eq!(serving(&site, 1), "web3");
    let json = site.run(1, "server drain app/web3 --force --json")?.assert_exit(0, &[]);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json)?["nodes"][0]["confirmed"], true);
    assert!(serving(&site, 1).contains("503"));
    Ok(())
}

pub(crate) fn wait() -> Outcome {
    let site = proxy_alone(NEW_WORKER)?;
    let mut tunnels = Vec::new();
    for _ in 0..2 {
        tunnels.push(open(&site, 1, 1, "/upgrade")?);
        let since = site.now();
        load_after(&site, Daemon::reload)?;
        // Each worker must get one tunnel.
        site.wait_line(1, "haproxy", "Proxy web stopped", since)?;
    }
    let _idle = open(&site, 1, 1, "/")?;
    tunnels.push(open(&site, 1, 1, "/upgrade")?);
    let drain = site.spawn(1, "server drain app/web1 --wait")?;
    while !tunnels.is_empty() {
        drain.wait_for_output(&format!("open connections: {} on", tunnels.len()))?;
        tunnels.pop();
    }
    assert!(drain.wait()?.assert_exit(0, &[]).ends_with("drained\n"));
    Ok(())
}

pub(crate) fn deadline() -> Outcome {
    let site = proxy_alone("")?;
    let mut tunnel = open(&site, 1, 1, "/upgrade")?;
    load_after(&site, Daemon::reload)?;
    let drain = site.spawn(1, "server drain app/web1 --wait")?;
    drain.wait_for_output("open connections: 1 on")?;
    site.run(1, "server enable app/web1")?.assert_exit(0, &[]);
    drain.wait()?.assert_exit(1, &["app/web1 is no longer draining"]);
    site.run(1, "server drain app/web1 --deadline 1s --wait")?.assert_exit(0, &["drained"]);
    let read = tunnel.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(read, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{read:?}");
    Ok(())
}

pub(crate) fn damaged_store() -> Outcome {
    let mut site = proxy_alone("")?;
    site.run(1, "server drain app/web1")?.assert_exit(0, &[]);
    let damage = "for file in /var/lib/standfast/overrides*.json; do echo '{' > $file; done";
    site.node(1).shell(damage)?;
    site.restart(1, "haproxy")?;
    site.wait_line(1, "haproxy", "cannot read the server overrides", Duration::ZERO)?;
    assert_eq!(serving(&site, 1), ALL);
    site.run(1, "server drain app/web2")?.assert_exit(1, &["damaged"]);
    Ok(())
}
