//! Tests of the page's content without a script, and of its size.

use control::balancing::{Balancing, Health, RealServer, VirtualServer};
use control::journal::EntryContent;
use control::overrides::{Action, Override};
use control::overview::Problem;
use control::proxy::{Backend, ProxyStatus, Server};
use control::snapshot::{Instance, Snapshot, State};

use super::*;
use crate::{problems, summary};

const NOW: Timestamp = Timestamp::from_micros(1_000_000_000_000);

fn page(status: &Status, params: PageParams, may_change: bool) -> String {
    page_after(status, &[], params, may_change)
}

fn page_after(status: &Status, past: &[Entry], params: PageParams, may_change: bool) -> String {
    let here = summary::of_this_node(status, past, NOW);
    let nodes = Nodes { nodes: vec![here], problems: Vec::new() };
    page_of(status, &nodes, past, params, may_change)
}

fn page_of(
    status: &Status,
    nodes: &Nodes,
    past: &[Entry],
    params: PageParams,
    may_change: bool,
) -> String {
    let local_time = |time: Timestamp| sys::logging::local_time(time.secs());
    let ipvs_overrides = &BTreeMap::from([(real_server(), drained(real_server(), "carol"))]);
    let local_time = &local_time;
    View {
        status,
        nodes,
        past,
        recent: &Default::default(),
        ipvs_overrides,
        samples: &[],
        params,
        may_change,
        local_time,
        now: NOW,
    }
    .document()
}

fn real_server() -> Target {
    let (virtual_server, real_server) = ("[10.1.0.0]:tcp:80".into(), "[10.0.0.3]:tcp:80".into());
    Target::RealServer { virtual_server, real_server }
}

/// A drain that ends in ten minutes.
fn drained(target: Target, by: &str) -> Effect {
    let record = Override {
        target,
        action: Action::Drain { deadline: None },
        by: by.into(),
        node: "lb2".into(),
        at: NOW,
        until: Some(Timestamp::from_micros(NOW.micros + 600_000_000)),
        local: false,
    };
    Effect { state: Some(record), weight: None }
}

fn instances(names: impl IntoIterator<Item = String>, state: State) -> Status {
    let instances = names
        .into_iter()
        .map(|name| Instance { name, vrid: 1, state, ..Instance::default() })
        .collect();
    let snapshot = Snapshot { instances, ..Snapshot::default() };
    Status { failover: Some(snapshot), ..Status::default() }
}

/// Virtual servers with ten servers each, of which one is down.
fn farm(services: usize) -> Status {
    let mut status = Status::default();
    let real = |host: usize| RealServer {
        name: format!("[10.0.0.{host}]:tcp:80"),
        state: Health::Up,
        ..RealServer::default()
    };
    let mut servers: Vec<_> = (0..services)
        .map(|number| VirtualServer {
            name: format!("[10.1.{}.{}]:tcp:80", number / 250, number % 250),
            state: Health::Up,
            real_servers: (0..10).map(real).collect(),
            ..VirtualServer::default()
        })
        .collect();
    servers[services / 2].real_servers[7].state = Health::Down;
    status.balancing = Some(Balancing { virtual_servers: servers, ..Balancing::default() });
    status
}

#[test]
fn tcp_and_udp_virtual_servers_are_distinguished() {
    let mut status = farm(1);
    let dns = &mut status.balancing.as_mut().unwrap().virtual_servers[0];
    (dns.name, dns.protocol) = ("[10.1.0.0]:udp:53".into(), "udp".into());
    dns.real_servers[0].order = Some(control::balancing::Override::Disable);
    let page = page(&status, PageParams::default(), true);
    assert!(page.contains("virtual server, UDP") && page.contains("enable &#39;[10.1.0.0]:udp:53"));
}

#[test]
fn page_escapes_names_and_has_no_inline_code() {
    let hostile = "<img src=x onerror=alert(1)>";
    let mut status = instances(["WEB".to_owned(), hostile.to_owned()], State::Master);
    status.proxies = vec![ProxyStatus {
        backends: vec![Backend {
            name: "app".into(),
            state: "DOWN".into(),
            servers: vec![Server {
                state: "DOWN".into(),
                check: hostile.into(),
                ..Server::default()
            }],
            ..Backend::default()
        }],
        ..ProxyStatus::default()
    }];
    let page = page(&status, PageParams::default(), true);
    assert!(page.contains("WEB") && page.contains("MASTER") && page.contains("1 outage"), "{page}");
    assert!(!page.contains("<img") && page.contains("&lt;img"));
    // The content security policy forbids inline styles and scripts.
    assert!(!page.contains("style=") && page.matches("<script").count() == 1);
}

#[test]
fn a_route_that_a_master_lacks_is_a_problem() {
    for state in [State::Master, State::Backup] {
        let mut status = instances(["WEB".to_owned()], state);
        let route = control::snapshot::Item { text: "203.0.113.0/24".into(), ..Default::default() };
        status.failover.as_mut().unwrap().instances[0].routes.push(route);
        let page = page(&status, PageParams::default(), true);
        assert_eq!(page.contains("203.0.113.0/24 could not be set"), state == State::Master);
    }
}

#[test]
fn problem_of_several_nodes_has_the_worst_weight() {
    let node = |weight| control::overview::Node {
        problems: vec![Problem { weight, ..Problem::default() }],
        ..Default::default()
    };
    for weights in [[Weight::Intended, Weight::Outage], [Weight::Outage, Weight::Intended]] {
        let nodes = Nodes { nodes: weights.map(node).into(), problems: Vec::new() };
        let page = page_of(&Status::default(), &nodes, &[], PageParams::default(), false);
        assert!(page.contains("1 outage"), "{page}");
    }
}

/// With a management network, the node that has lost its cable still responds.
#[test]
fn a_node_in_fault_has_one_card() {
    use control::overview::{Kind, Node};
    let address = Some([198, 51, 100, 1].into());
    let mut status = instances(["WEB", "DB"].map(str::to_owned), State::Fault);
    for instance in &mut status.failover.as_mut().unwrap().instances {
        instance.faults = vec!["interface eth0 is down".into()];
    }
    let lb1 = Node { name: "lb1".into(), address, ..summary::of_this_node(&status, &[], NOW) };
    let silence = |name: &str| Problem {
        kind: Some(Kind::SilentNode),
        subject: name.into(),
        peer: address,
        ..Problem::default()
    };
    let status = instances(["WEB", "DB"].map(str::to_owned), State::Master);
    let problems = vec![silence("WEB"), silence("DB")];
    let lb2 = Node { problems, ..summary::of_this_node(&status, &[], NOW) };
    let mut lb1 = Node { listed: true, version: "1".into(), ..lb1 };
    lb1.problems.retain(|it| it.kind == Some(Kind::Fault));
    let nodes = vec![lb2, lb1];
    let problems = problems::of_group(&nodes, NOW);
    let mut group = Nodes { nodes, problems };
    group.problems.retain(|it| it.kind == Some(Kind::UnreadyStandby));
    assert_eq!(group.problems.len(), 1);
    let cards: Vec<_> = cards::of(&group).into_iter().map(|it| it.problem).collect();
    let cards: Vec<_> = cards.iter().map(|it| (&*it.subject, &*it.why)).collect();
    assert_eq!(cards, [("WEB, DB", "interface eth0 is down")]);
}

#[test]
fn buttons_need_write_access() {
    let status = instances(["WEB".to_owned()], State::Master);
    let offers =
        |may_change| page(&status, PageParams::default(), may_change).contains("/handover");
    assert!(offers(true) && !offers(false));
}

#[test]
fn overrides_are_never_folded_and_show_their_author() {
    let mut status = farm(100);
    let real = &mut status.balancing.as_mut().unwrap().virtual_servers[0].real_servers[3];
    real.order = Some(control::balancing::Override::Drain { deadline_in: None, finished: false });
    let target = Target::Server { backend: "app".into(), server: "\"web".into() };
    let overrides = drained(target, "<dave>");
    let servers = vec![Server { name: "\"web".into(), overrides, ..Server::default() }];
    let backends = vec![Backend { name: "app".into(), servers, ..Backend::default() }];
    status.proxies = vec![ProxyStatus { backends, ..ProxyStatus::default() }];
    for may_change in [false, true] {
        let page = page(&status, PageParams::default(), may_change);
        assert_eq!(page.matches(", 1 overridden").count(), 2, "{page}");
        for by in ["carol", "&lt;dave&gt;"] {
            assert!(
                page.contains(&format!("</time> drained by {by} on lb2, ends in 10 min")),
                "{page}"
            );
        }
        for control in [
            "data-server=\"app/&quot;web\"",
            "data-verb=\"enable\" data-virtual=\"[10.1.0.0]:tcp:80\" data-real=\"[10.0.0.3]:tcp:80\"",
            "<dialog id=\"command\"",
        ] {
            assert_eq!(page.contains(control), may_change, "{control}");
        }
    }
}

#[test]
fn large_farm_shows_only_servers_that_are_down() {
    let status = farm(500);
    let folded = page(&status, PageParams::default(), false);
    assert!(folded.contains("10.1.1.0:80") && !folded.contains("10.1.0.3:80"), "{folded}");
    assert!(folded.contains("499 more are healthy") && folded.contains("10.0.0.7:80"));
    let search = PageParams { search: "10.1.0.3:80".into(), ..PageParams::default() };
    let found = page(&status, search, false);
    assert!(found.contains("<b>10.1.0.3:80</b>") && !found.contains("10.1.0.4:80"));
    let files = [
        include_str!("../../page/page.css"),
        include_str!("../../page/page.js"),
        include_str!("../../page/icon.svg"),
    ];
    let total = folded.len() + files.iter().map(|file| file.len()).sum::<usize>();
    assert!(total < 60_000, "a phone loads {total} bytes");
}

#[test]
fn healthy_instances_are_folded_if_there_are_many() {
    let names = (0..500).map(|number| format!("VI_{number:03}"));
    let mut status = instances(names, State::Master);
    status.failover.as_mut().unwrap().instances[77].state = State::Fault;
    let folded = page(&status, PageParams::default(), false);
    assert!(folded.contains("VI_077") && !folded.contains("VI_078"));
    assert!(folded.len() < 30_000, "{}", folded.len());
    let all = page(&status, PageParams { all: true, ..PageParams::default() }, false);
    assert!(all.contains("VI_078"));
}

#[test]
fn events_before_a_restart_are_shown() {
    let entry = |role: &str, to: Option<&str>, message: &str| Entry {
        number: 1,
        node: "lb1".into(),
        role: role.into(),
        boot: "b".into(),
        up: NOW,
        address: None,
        peer: None,
        repeated: 0,
        public: true,
        what: EntryContent::Event(Record {
            seq: 7,
            time: Timestamp::from_micros(NOW.micros - 60_000_000),
            severity: control::Severity::Info,
            subject: Some("WEB".into()),
            kind: "transition".into(),
            from: to.map(|_| "MASTER".into()),
            to: to.map(str::to_owned),
            message: message.into(),
            cause: None,
            hint: None,
        }),
    };
    let mut status = instances(["WEB".to_owned()], State::Master);
    status.failover.as_mut().unwrap().instances[0].since = NOW;
    let past = [entry("failover", Some("BACKUP"), "x"), entry("proxy", None, "(WEB) is DOWN")];
    let page = page_after(&status, &past, PageParams::default(), false);
    assert!(page.contains("MASTER → <b class=\"state backup\">BACKUP</b>"), "{page}");
    assert!(page.contains("is DOWN") && page.contains("<rect class=\"backup\""), "{page}");
}
