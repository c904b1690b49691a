//! A live upgrade of a pair from each release to the current build, under traffic.
//!
//! ```text
//!   client ──► 198.51.100.100 ──► n1 (master) or n2 (backup) ──► n3: web, echo and webhook servers
//! ```
//!
//! `make upgrade-test` runs it. `STANDFAST_RELEASES` names a directory with `VERSION/standfast` for each release,
//! which `tools/upgrade-test` builds.

mod node;
mod servers;
mod traffic;

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use e2e::{Outcome, Test};
use lab::Lab;
use lab::cluster::Cluster;
use lab::journal::eventually;
use lab::subject::Subject;
use serde_json::Value;

use self::node::{Binary, Entries, Node, by_role};
use self::servers::{WebServer, Webhooks};
use self::traffic::Traffic;

/// Brings a pair into the state that only its release can have.
type Prepare = fn(&Pair);

const RELEASES: [(&str, Prepare); 2] =
    [("0.1.0", Pair::wait_bfd), ("0.2.0", Pair::apply_and_override)];

/// The timeout of every wait.
const LIMIT: Duration = Duration::from_secs(60);
const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 100));

/// The kinds of event that only explain others. They are in the journal, but are not posted to webhooks.
const DETAILS: [&str; 5] = ["advert-timeout", "changed", "master-changed", "peer-seen", "resumed"];

/// `NUMBER` and `PRIORITY` differ between the nodes.
const KEEPALIVED_CONF: &str = "
global_defs {
    router_id nNUMBER
    webhook http://198.51.100.3:900NUMBER/events
}
vrrp_instance WEB {
    interface eth0
    virtual_router_id 51
    priority PRIORITY
    advert_int 1
    virtual_ipaddress {
        198.51.100.100/24
    }
    track_proxy
}
";

/// Nothing is retried, so the clients see every failure. Without `idle-close-on-response` the old worker
/// would close the keep-alive connection if a busy machine delayed its client.
const HAPROXY_CFG: &str = "
global
    log stdout format raw daemon
defaults
    mode http
    log global
    option tcplog
    option dontlog-normal
    retries 0
    timeout connect 60s
    timeout check 60s
    timeout client 60s
    timeout server 60s
frontend web
    bind 198.51.100.100:80
    option idle-close-on-response
    default_backend app
backend app
    balance roundrobin
    option httpchk GET /
    default-server check inter 500 fall 2 rise 2
    server steady 198.51.100.3:8001
    server recovered 198.51.100.3:8002
    server broken 198.51.100.3:8003
listen tunnel
    mode tcp
    bind 198.51.100.100:7
    server echo 198.51.100.3:7
";

pub(crate) fn main() -> ExitCode {
    let test = |(version, prepare)| {
        let name = format!("a_pair_of_release_{version}_is_upgraded_under_traffic");
        Test::new(name, move || upgrade(version, prepare))
    };
    e2e::run(2, || Ok(RELEASES.map(test).into()))
}

fn upgrade(version: &str, prepare: Prepare) -> Outcome {
    let released = std::env::var_os("STANDFAST_RELEASES")
        .and_then(|it| Subject::standfast_at(&Path::new(&it).join(version).join("standfast")))
        .ok_or("STANDFAST_RELEASES lacks this release; run `make upgrade-test`")?;
    let current = e2e::standfast()?;
    if fs::read(&released.program)? == fs::read(&current.program)? {
        return Err("the released binary and the current one are identical".into());
    }
    let pair = Pair::start(&released)?;
    prepare(&pair);
    pair.run(&current.program);
    Ok(())
}

/// Two nodes that were started with the released version, and their servers.
struct Pair {
    cluster: Cluster,
    /// The released binary of n1 and of n2.
    released: [Binary; 2],
    /// `steady`, `recovered` and `broken` of [`HAPROXY_CFG`].
    web: [Arc<WebServer>; 3],
    /// The webhook receiver of n1 and of n2.
    webhooks: [Arc<Webhooks>; 2],
}

impl Pair {
    fn start(subject: &Subject) -> Outcome<Self> {
        // No subject is named here: its binary would be a mount point, which a rename cannot replace.
        let mut cluster = Cluster::build(3, &[], false)?;
        let released = [1, 2].map(|it| Binary::install(cluster.node(it), &subject.program));
        let servers = cluster.node(3);
        let web = [(8001, "steady"), (8002, "recovered"), (8003, "broken")]
            .map(|(port, name)| WebServer::start(servers, port, name));
        servers::start_echo(servers, 7);
        let webhooks = [9001, 9002].map(|port| Webhooks::start(servers, port));

        for (number, priority) in [(1, "150"), (2, "100")] {
            let config = KEEPALIVED_CONF
                .replace("NUMBER", &number.to_string())
                .replace("PRIORITY", priority);
            cluster.start_node(number, subject, &config, HAPROXY_CFG)?;
            cluster.wait_holder(1, VIP, Duration::ZERO)?;
        }
        Ok(Self { cluster, released, web, webhooks })
    }

    /// Release 0.1.0 uses BFD by default. The session is the last event of its start.
    fn wait_bfd(&self) {
        let watching = self.nodes()[1].daemon.wait_line("is watched by BFD", Duration::ZERO, LIMIT);
        assert!(watching.is_some(), "n2 has no BFD session with n1");
    }

    /// Release 0.2.0 stores applied versions and overrides. Both add and disable a server that must get no request.
    fn apply_and_override(&self) {
        WebServer::start(self.lab().node(3), 8004, "parked");
        let parked = HAPROXY_CFG.replace("listen", "    server parked 198.51.100.3:8004\nlisten");
        for node in self.nodes() {
            let path = &node.proxy.subject().config;
            node.machine.write(path, &parked).expect("the file is written");
            node.standfast(&format!("apply {path} --yes --watch 0"));
            node.standfast("server disable app/parked");
        }
    }

    fn run(&self, current: &Path) {
        let lab = self.lab();
        let [master, backup] = self.nodes();
        self.make_history();
        let traffic = Traffic::start(lab);
        traffic.assert_flowing(lab);
        let before = [&master, &backup].map(queue_webhooks);
        let since = lab.now();

        let backup_binary = Binary::install(backup.machine, current);
        print!("n2: {}", backup.standfast("upgrade"));
        backup.reload_proxy();
        backup.webhooks.unavailable.store(false, Ordering::SeqCst);
        assert_processes(&self.released[1], &[]);
        traffic.assert_flowing(lab);

        let old_worker = master.proxy.roles();
        assert_eq!(old_worker.len(), 1, "the proxy has one worker");
        let master_binary = Binary::install(master.machine, current);
        print!("n1: {}", master.standfast("upgrade"));
        traffic.assert_flowing(lab);
        assert_eq!(traffic.keep_alive_connections(), 1);
        master.reload_proxy();
        master.webhooks.unavailable.store(false, Ordering::SeqCst);
        // The old worker serves the tunnel and the download to their end. It sends the keep-alive client
        // to the new worker with `connection: close`.
        assert_processes(&self.released[0], &old_worker);
        eventually("the client reconnects", LIMIT, || traffic.keep_alive_connections() > 1);
        self.wait_adverts();
        traffic.assert_flowing(lab);
        assert_eq!(traffic.keep_alive_connections(), 2);

        self.web.iter().for_each(|server| server.unthrottled.store(true, Ordering::SeqCst));
        traffic.finish();
        assert_processes(&self.released[0], &[]);
        assert_runs(&master, &master_binary);
        assert_runs(&backup, &backup_binary);
        self.assert_no_failover(since);
        for (node, before) in [&master, &backup].into_iter().zip(&before) {
            assert_timeline(node, before);
            assert_webhooks(node);
        }
        self.fail_over();
    }

    /// Two servers fail. One recovers; the other one stays down, and must get no request after the upgrade.
    fn make_history(&self) {
        let [_, recovered, broken] = &self.web;
        for (server, failing, line) in [
            (recovered, true, "app/recovered is DOWN"),
            (recovered, false, "app/recovered is UP"),
            (broken, true, "app/broken is DOWN"),
        ] {
            let since = self.lab().now();
            server.failing.store(failing, Ordering::SeqCst);
            self.nodes().iter().for_each(|node| node.wait_proxy_log(line, since));
        }
    }

    /// Waits for more advertisements of the master than the backup may miss.
    fn wait_adverts(&self) {
        let since = self.lab().now();
        eventually("n1 sends advertisements", LIMIT, || self.lab().adverts(1, since).len() > 4);
    }

    fn assert_no_failover(&self, since: Duration) {
        let lab = self.lab();
        let changes = lab.changes().entries().into_iter().filter(|it| it.address == VIP);
        let changes: Vec<_> = changes.map(|it| (it.node, it.added)).collect();
        assert_eq!(changes, [("n1".to_owned(), true)], "additions and removals of the virtual IP");
        let mut priorities: Vec<_> = lab.adverts(1, since).iter().map(|it| it.1.priority).collect();
        priorities.dedup();
        assert_eq!(priorities, [150], "priorities that n1 advertised");
        assert_eq!(lab.adverts(2, Duration::ZERO).len(), 0, "advertisements of n2");
        for node in self.nodes() {
            let log = node.daemon.log().into_iter().filter(|line| line.at >= since);
            let transitions: Vec<_> = log.filter(|line| line.text.contains("Entering ")).collect();
            assert!(transitions.is_empty(), "{}: {transitions:?}", node.name());
        }
    }

    /// The upgraded master still tracks its proxy, and the upgraded backup takes over and serves.
    fn fail_over(&self) {
        let lab = self.lab();
        let since = lab.now();
        self.nodes()[0].proxy.kill_tree();
        assert!(lab.wait_address(2, VIP, true, since, LIMIT).is_some(), "n2 did not take over");
        assert!(lab.wait_address(1, VIP, false, since, LIMIT).is_some(), "n1 kept the address");
        // The client reaches n1 until the gratuitous ARP of n2 arrives.
        let page = || lab.client().run(traffic::page);
        eventually("n2 serves", LIMIT, page);
        let mut pages = [(); 4].map(|()| page().expect("a page from n2"));
        pages.sort();
        assert_eq!(pages, ["recovered", "recovered", "steady", "steady"]);
    }

    fn lab(&self) -> &Lab {
        self.cluster.lab()
    }

    /// The master and the backup.
    fn nodes(&self) -> [Node<'_>; 2] {
        [1, 2].map(|number| Node::new(&self.cluster, number, &self.webhooks[number - 1]))
    }
}

/// Reloads both services while the webhook receiver is unavailable, so that the new version inherits
/// delivered and undelivered events. Returns the timeline.
fn queue_webhooks(node: &Node<'_>) -> Entries {
    assert_webhooks(node);
    node.webhooks.unavailable.store(true, Ordering::SeqCst);
    for (service, old, new) in [
        (node.daemon, "track_proxy", "track_proxy\n    garp_master_repeat 3"),
        (node.proxy, "timeout server 60s", "timeout server 90s"),
    ] {
        let path = &service.subject().config;
        let config = node.machine.read(path).replace(old, new);
        node.machine.write(path, &config).expect("the file is written");
    }
    node.standfast("reload");
    node.reload_proxy();
    let postponed = node.webhooks.postponed.wait(LIMIT, |entries| {
        by_role(entries.to_vec()).keys().eq(["failover", "proxy"]).then_some(())
    });
    assert!(postponed.is_some(), "{} did not post the events of its reloads", node.name());
    let has_reload = |entries: &Vec<Value>| kinds(entries).contains(&"reloaded");
    let timeline = || Some(node.timeline()).filter(|it| it.values().all(has_reload));
    eventually("both reloads are in the timeline", LIMIT, timeline)
}

/// Asserts that the receiver has accepted each event of the timeline once, in order.
fn assert_webhooks(node: &Node<'_>) {
    eventually(&format!("the webhooks of {} match its timeline", node.name()), LIMIT, || {
        let accepted = by_role(node.webhooks.accepted.entries());
        let both = [accepted, node.timeline()].map(|entries| identities(&entries));
        if both[0] == both[1] { Ok(()) } else { Err(format!("{both:#?}")) }
    });
}

/// Waits until exactly the `expected` processes run the released binary.
fn assert_processes(released: &Binary, expected: &[i32]) {
    eventually(&format!("{expected:?} run the released binary"), LIMIT, || {
        let processes = released.processes();
        if processes == expected { Ok(()) } else { Err(format!("{processes:?}")) }
    });
}

/// Asserts that both services have kept their process ids, and run `binary` with their roles and workers.
fn assert_runs(node: &Node<'_>, binary: &Binary) {
    for service in [node.daemon, node.proxy] {
        let name = format!("{} on {}", service.subject().process_name, node.name());
        let (children, processes) = (service.roles(), binary.processes());
        assert!(processes.contains(&service.pid()), "{name} does not run the current binary");
        assert!(!children.is_empty(), "{name} has no child process");
        for pid in children {
            assert!(processes.contains(&pid), "child {pid} of {name} runs another binary");
        }
    }
}

/// Asserts that the timeline consists of the entries `before`, unchanged, and those of the upgrade.
fn assert_timeline(node: &Node<'_>, before: &Entries) {
    let after = node.timeline();
    assert!(after.keys().eq(["failover", "proxy"]), "{after:#?}");
    // The old worker of the proxy reloads before the new one starts.
    for (role, upgrade) in
        [("failover", ["upgraded", "resumed"]), ("proxy", ["reloaded", "upgraded"])]
    {
        let name = format!("{role} journal of {}", node.name());
        let (before, after) = (&before[role], &after[role]);
        let (kept, added) = after.split_at(before.len().min(after.len()));
        assert_eq!(kept, before, "{name}");
        let mut added = kinds(added);
        // A busy machine can cause this event at any time.
        added.retain(|kind| *kind != "stood-still");
        assert_eq!(added, upgrade, "{name}");
        let numbers: Vec<_> = after.iter().filter_map(|entry| entry["number"].as_u64()).collect();
        assert_eq!(numbers, (1..=after.len() as u64).collect::<Vec<_>>(), "{name}");
    }
    // `--json` reads the files; this output comes from the running daemon.
    let text = node.standfast("timeline --all");
    for event in ["INIT → BACKUP", "recovered is DOWN", "recovered is UP", "broken is DOWN"] {
        assert!(text.contains(event), "the timeline of {} lacks {event:?}:\n{text}", node.name());
    }
}

fn kinds(entries: &[Value]) -> Vec<&str> {
    entries.iter().map(|entry| entry["event"]["kind"].as_str().expect("a kind")).collect()
}

/// Role, number, time and kind of each entry that is posted to webhooks. The text is not compared: the
/// current version withholds part of what the released one stored.
fn identities(entries: &Entries) -> Vec<String> {
    let identity = |entry: &Value| {
        let event = &entry["event"];
        format!("{} {} {} {}", entry["role"], entry["number"], event["time"], event["kind"])
    };
    let is_posted = |entry: &&Value| !DETAILS.iter().any(|kind| entry["event"]["kind"] == *kind);
    entries.values().flatten().filter(is_posted).map(identity).collect()
}
