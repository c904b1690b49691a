//! `standfast apply`, `standfast rollback` and a rolling deploy, on three nodes that reach each other by a real `sshd`.

mod files;
mod site;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use e2e::{Outcome, Test};
use lab::cluster::LIMIT;
use lab::subject::{HAPROXY_CFG, KEEPALIVED_CONF};
use lab::visitor::{Browser, Visitor};
use serde_json::{Value, json};
use site::{NODES, PROXY, Site, VIRTUAL_IP, keepalived_conf, run};

const CERTIFICATE: &str = include_str!("../../../../../tests/fixtures/format-1/acme/site.pem");

type TestFn = fn() -> Outcome;

pub(crate) fn main() -> ExitCode {
    let tests: [(&str, TestFn); 8] = [
        ("a_rolling_deploy_and_a_wrong_port_cost_no_request", rolling_deploy),
        ("files_edited_in_place_are_applied_and_rolled_back", edited_in_place),
        ("each_node_gets_its_own_keepalived_conf", own_keepalived_conf),
        ("an_interrupted_apply_is_finished_or_undone", interruption),
        ("bad_conditions_change_nothing", bad_conditions),
        ("a_single_proxy_rolls_back_when_requests_fail", single_proxy),
        ("a_dry_run_refuses_what_a_reload_refuses", files::dry_run_of_keepalived_conf),
        ("a_new_certificate_is_installed_or_refused", files::new_certificate),
    ];
    // `sshd` changes its user.
    e2e::run(2, || Ok(tests.map(|(name, run)| Test::new(name, run).needs_root(true)).into()))
}

fn with_version(version: &str) -> String {
    PROXY.replace("string old", &format!("string {version}"))
}

/// Clients that request pages from an address.
fn load(site: &Site, address: &str) -> Outcome<Vec<Visitor>> {
    let address = SocketAddr::new(address.parse()?, 80);
    let visitor = |_| {
        let mut browser = Browser::new(address);
        Visitor::start(site.lab(), site.client(), Duration::from_millis(5), move || browser.page())
    };
    Ok((0..4).map(visitor).collect())
}

fn rolling_deploy() -> Outcome {
    let mut site = Site::start()?;
    let clients = load(&site, VIRTUAL_IP)?;
    let served_by = |site: &Site, body: &str| {
        let found = clients[0].wait(site.now(), LIMIT, |it| it == body);
        found.map(drop).ok_or_else(|| site.timeout_error(&format!("a response of {body}")))
    };
    served_by(&site, "web3 v1")?;
    for web in NODES {
        site.on(web, &format!("standfast server drain app/web{web} --wait")).assert_exit(0, &[]);
        site.servers[web - 1] = None;
        if web == 2 {
            let since = site.now();
            site.on(1, "standfast handover web").assert_exit(0, &[]);
            site.wait_holder(2, VIRTUAL_IP.parse()?, since)?;
            site.wait(1, &format!("! ip address | grep -q {VIRTUAL_IP}"))?;
        }
        clients[0].next(10, site.now(), LIMIT).ok_or("no responses")?;
        site.servers[web - 1] = Some(site.web_server(web, "v2"));
        site.on(1, &format!("standfast server enable app/web{web}")).assert_exit(0, &[]);
        served_by(&site, &format!("web{web} v2"))?;
    }

    // lb2 is the master now.
    site.node(2).write("/tmp/new.cfg", &with_version("new").replace(":8082", ":8092"))?;
    let cause = "lb1: server app/web2 is unreachable at 198.51.100.4:8092: connection refused";
    site.on(2, "standfast apply new.cfg --yes").assert_exit(3, &[cause, "rolled back"]);
    site.assert_all_run(PROXY, "old");
    assert_eq!(NODES.map(|it| site.reloads(it)), [2, 0, 0]);
    served_by(&site, "web2 v2")?;
    for client in &clients {
        assert_eq!(client.impact(Duration::ZERO).failed, 0, "{:?}", client.last_error());
    }
    Ok(())
}

fn edited_in_place() -> Outcome {
    const MAP: &str = "/etc/haproxy/maps/a b;c.map";
    let site = Site::start()?;
    let new = PROXY
        .replace("string old", &format!("lf-string \"%[path,map('{MAP}')]\""))
        .replace("bind :80", "bind :80\n    bind :443 ssl crt /etc/haproxy/certs/");
    for (path, text) in
        [(HAPROXY_CFG, &*new), (MAP, "/version new\n"), ("/etc/haproxy/certs/a.pem", CERTIFICATE)]
    {
        site.node(1).write(path, text)?;
    }
    let link = format!("mv {HAPROXY_CFG} /etc/haproxy/real.cfg && ln -s real.cfg {HAPROXY_CFG}");
    site.on(2, &format!("chown 1000:1001 {HAPROXY_CFG} && chmod 640 {HAPROXY_CFG} && {link}"))
        .assert_exit(0, &[]);

    let apply = format!("standfast apply {HAPROXY_CFG} --watch 1s");
    site.on(1, &format!("{apply} --dry-run"))
        .assert_exit(0, &["lb2, lb3:", &format!("add {MAP}"), "443"]);
    site.on(1, &apply).assert_exit(1, &["use --yes"]);
    assert_eq!(site.node(2).read(HAPROXY_CFG), PROXY);
    let text = site
        .on(1, &format!("{apply} --yes"))
        .assert_exit(0, &["version 1 is applied on lb1, lb2, lb3"]);
    assert!(text.find("lb3: verified") < text.find("lb1 (master): applying"), "{text}");
    site.assert_all_run(&new, "new");
    let modes = "cd /etc/haproxy; stat -c '%n %a %u:%g' real.cfg certs/a.pem /var/lib/standfast/apply; readlink haproxy.cfg";
    site.on(2, modes).assert_exit(
        0,
        &["real.cfg 640 1000:1001\n", "a.pem 600 0:0\n", "apply 700 0:0\nreal.cfg"],
    );
    site.on(1, &format!("{apply} --yes")).assert_exit(0, &["nothing to change"]);

    // Apply only a map, from a machine that is not a node.
    site.client().write("/tmp/a b;c.map", "/version newer\n")?;
    let command = "standfast apply 'a b;c.map' --nodes lb1,root@lb2,lb3,198.51.100.1 --watch 0 --yes --json 2>/dev/null";
    let result: Value = serde_json::from_str(&run(site.client(), command).assert_exit(0, &[]))?;
    assert_eq!((&result["result"], &result["version"]), (&json!("applied"), &json!(2)));
    assert_eq!(
        result["nodes"][2]["files"],
        json!([{"path": MAP, "effect": "changed", "from": "a b;c.map"}])
    );
    site.assert_all_run(&new, "newer");

    site.on(3, "standfast rollback").assert_exit(0, &["version 2 is rolled back"]);
    site.assert_all_run(&new, "new");

    // A certificate was renewed on one node.
    let renew = "cd /etc/haproxy/certs && openssl req -x509 -key a.pem -subj /CN=renewed -days 365000 \
                 -out /tmp/renewed && openssl pkey -in a.pem >>/tmp/renewed && cat /tmp/renewed >a.pem";
    site.on(2, renew).assert_exit(0, &[]);
    site.on(1, &format!("{apply} --yes")).assert_exit(1, &["a.pem expires later on lb2"]);
    site.reload_proxy(2)?;
    site.on(1, "standfast rollback --yes").assert_exit(1, &["a.pem has changed since version 1"]);
    site.on(1, "standfast rollback --yes --force").assert_exit(0, &[&format!("remove {MAP}")]);
    site.assert_all_run(PROXY, "old");
    site.on(1, "standfast rollback").assert_exit(1, &["no applied version"]);
    let timeline = "standfast timeline --all | tr -s '\\n ' ' '";
    site.on(2, timeline).assert_exit(
        0,
        &["lb2: command: apply of version 1", "rollback of version 2", "requested by root"],
    );
    Ok(())
}

fn own_keepalived_conf() -> Outcome {
    let site = Site::start()?;
    let changed = |node| {
        keepalived_conf(node).replace("    priority", "    garp_master_repeat 2\n    priority")
    };
    let assert_files = |expected: [String; 3]| {
        assert_eq!(NODES.map(|it| site.node(it).read(KEEPALIVED_CONF)), expected);
    };
    for node in NODES {
        site.node(1).write(&format!("/tmp/conf/lb{node}.conf"), &changed(node))?;
    }
    site.on(1, "cp conf/lb1.conf new.conf; standfast apply new.conf --yes")
        .assert_exit(1, &["NODE=FILE"]);
    site.on(1, "sed s/priority/prioritty/ conf/lb3.conf >lb3.conf; standfast apply lb3.conf --yes")
        .assert_exit(1, &["lb3: ", "prioritty"]);
    site.on(1, "standfast apply conf --watch 0 --yes").assert_exit(0, &["reloaded the daemon"]);
    assert_files(NODES.map(changed));

    // With another VRID, lb2 becomes a second master. The loaded file has the password, which the API hides.
    site.node(2).write(KEEPALIVED_CONF, &changed(2).replace("id 51", "id 52"))?;
    site.on(2, &format!("standfast apply {KEEPALIVED_CONF} --yes"))
        .assert_exit(3, &["lb2 and lb1 are MASTER"]);
    assert_files(NODES.map(changed));
    site.on(2, "cat /var/lib/standfast/apply/2-undone/0-new-keepalived.conf")
        .assert_exit(0, &["id 52"]);

    site.on(2, "standfast rollback").assert_exit(0, &["version 1 is rolled back"]);
    assert_files(NODES.map(keepalived_conf));
    Ok(())
}

/// Starts an apply on lb1 that watches for a long time, and waits until it has printed `line`. Returns its pid.
fn start_apply(site: &Site, version: &str, line: &str) -> Outcome<String> {
    site.node(1).write("/tmp/new.cfg", &with_version(version))?;
    let start = "rm -f out; standfast apply new.cfg --yes --watch 10m >out 2>&1 & echo $!";
    let pid = site.on(1, start).assert_exit(0, &[]);
    site.wait(1, &format!("grep -q '{line}' out"))?;
    Ok(pid)
}

fn interruption() -> Outcome {
    let mut site = Site::start()?;
    let pid = start_apply(&site, "new", "lb2: wrote")?;
    site.on(1, &format!("kill -STOP {pid}")).assert_exit(0, &[]);
    site.on(3, "standfast rollback")
        .assert_exit(1, &["another apply or rollback is in progress (locked by root"]);
    site.on(1, &format!("kill -KILL {pid}")).assert_exit(0, &[]);
    assert_eq!(site.version(2), "new");
    site.on(1, "standfast apply new.cfg --yes --watch 0")
        .assert_exit(0, &["version 1 by root", "was interrupted"]);
    site.assert_all_run(&with_version("new"), "new");

    // lb2 loses power.
    start_apply(&site, "newer", "lb2: wrote")?;
    site.cluster.power_off(2)?;
    site.wait(1, "grep -q 'version 3 is unfinished' out")?;
    site.cluster.power_on(2)?;
    site.start_sshd(2)?;
    assert_eq!(NODES.map(|it| site.version(it)), ["new", "newer", "new"]);
    site.on(3, "standfast rollback").assert_exit(0, &["version 3 is rolled back"]);
    site.assert_all_run(&with_version("new"), "new");
    site.on(3, "standfast rollback").assert_exit(0, &["version 2 is rolled back"]);
    site.assert_all_run(PROXY, "old");
    Ok(())
}

fn bad_conditions() -> Outcome {
    let site = Site::start()?;
    site.node(1).write("/tmp/new.cfg", &with_version("new"))?;
    let refused = |arguments: &str, parts: &[&str]| {
        site.on(1, &format!("standfast apply --yes {arguments}"))
            .assert_exit(1, &[parts, &["nothing was changed"]].concat());
        site.assert_all_run(PROXY, "old");
        for node in NODES {
            assert_eq!(
                site.on(node, "ls /var/lib/standfast/apply 2>/dev/null; ls -A /etc/haproxy").text,
                "haproxy.cfg\n"
            );
        }
    };
    site.node(1).write("/tmp/typo.cfg", &PROXY.replace("balance", "balanse"))?;
    refused("typo.cfg", &["lb1, lb2, lb3: the proxy would refuse", "balanse"]);

    for folder in ["/var/lib/standfast/apply", "/etc/haproxy"] {
        let small =
            format!("mkdir -p {folder} && mount -t tmpfs -o size=8k,mode=755 full {folder}");
        site.on(3, &format!("cp {HAPROXY_CFG} . && {small}")).assert_exit(0, &[]);
        let fill = "cp haproxy.cfg /etc/haproxy/; cat /dev/zero >";
        site.on(3, &format!("{fill}{folder}/.filler")).assert_exit(1, &["No space"]);
        site.on(1, "standfast apply --yes new.cfg")
            .assert_exit(1, &["lb3: cannot write", folder, "No space left"]);
        site.on(3, &format!("umount {folder}")).assert_exit(0, &[]);
    }

    site.node(2).write("/run/bin/sudo", "#!/bin/sh\necho \"sudo: refused $*\" >&2; exit 1\n")?;
    refused(
        "new.cfg --nodes deploy@lb2",
        &["sudo: refused -n standfast role apply", "log in as root"],
    );
    // Release 0.1.0 does not know the subcommand. Simulate that with one that this release does not know.
    site.node(2)
        .write("/run/bin/standfast", "#!/bin/sh\nexec /run/lab/standfast role unknown\n")?;
    refused("new.cfg", &["198.51.100.2: its Standfast is too old"]);
    site.on(3, "kill $(cat /run/ssh/pid)").assert_exit(0, &[]);
    site.wait(3, "! test -e /run/ssh/pid")?;
    refused("new.cfg --nodes lb1,lb3", &["lb3: unreachable by ssh", "Connection refused"]);
    site.node(1).write("/run/ssh/known_hosts", "")?;
    refused("new.cfg --nodes lb2", &["Host key verification failed"]);
    assert_eq!(NODES.map(|it| site.reloads(it)), [0; 3]);
    Ok(())
}

fn single_proxy() -> Outcome {
    let mut site = Site::without_services()?;
    for node in [1, 2] {
        site.cluster.start(node, &e2e::standfast()?.proxy()?, PROXY)?;
    }
    let apply = |site: &Site, text: &str, options: &str| {
        site.node(1).write("/tmp/new.cfg", text).expect("a file");
        site.on(1, &format!("standfast apply new.cfg --yes {options}"))
    };
    // The only node has traffic, so it does not even load a wrong port.
    apply(&site, &PROXY.replace(":8081", ":8091"), "").assert_exit(3, &["app/web1 is unreachable"]);
    assert_eq!(site.reloads(1), 0);
    apply(&site, &PROXY.replace(":8081", ":8081 check port 8091"), "")
        .assert_exit(3, &["app/web1 is DOWN"]);
    let clients = load(&site, "198.51.100.1")?;
    apply(&site, &format!("{PROXY}    http-request deny deny_status 500\n"), "")
        .assert_exit(3, &["requests to", "failed"]);
    drop(clients);
    assert_eq!(site.node(1).read(HAPROXY_CFG), PROXY);

    // A server that was already down does not cause a rollback.
    site.servers[2] = None;
    apply(&site, &with_version("new").replace(":8083", ":8093"), "--watch 0 --nodes localhost,lb2")
        .assert_exit(0, &[]);
    assert_eq!([1, 2].map(|it| site.version(it)), ["new"; 2]);
    site.on(1, "standfast rollback").assert_exit(0, &["rolled back on", "lb2"]);
    assert_eq!([1, 2].map(|it| site.version(it)), ["old"; 2]);
    Ok(())
}
