//! Real servers by name, with a name server in this process.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hickory_resolver::Resolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_resolver::proto::rr::rdata::{A, AAAA, SRV};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use standfast_ipvs::{NameServers, Scoped, Source};

use crate::support::{Scene, ServerCommand, Stage, eventually};

const VIP: &str = "TCP 198.51.100.1:80";

/// The name server's records, by name and type. Names without records do not exist.
#[derive(Clone, Default)]
struct Zone(Arc<Mutex<Answers>>);

#[derive(Default)]
struct Answers {
    records: HashMap<(String, RecordType), Vec<RData>>,
    /// Respond to all queries with SERVFAIL.
    sick: bool,
    /// Respond with SERVFAIL for these names.
    broken: Vec<&'static str>,
    /// Respond with REFUSED for these names.
    refused: Vec<&'static str>,
    /// Use a TTL of an hour, as for `/etc/hosts`, instead of a second.
    lasting: bool,
}

impl Zone {
    fn set(&self, name: &str, kind: RecordType, records: Vec<RData>) {
        self.0.lock().unwrap().records.insert((name.to_owned(), kind), records);
    }

    fn addresses(&self, name: &str, addresses: &[&str]) {
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) =
            addresses.iter().map(|text| text.parse::<IpAddr>().unwrap()).partition(IpAddr::is_ipv4);
        let data = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => RData::A(A(ip)),
            IpAddr::V6(ip) => RData::AAAA(AAAA(ip)),
        };
        self.set(name, RecordType::A, v4.into_iter().map(data).collect());
        self.set(name, RecordType::AAAA, v6.into_iter().map(data).collect());
    }

    fn answer(&self, question: &Message) -> Message {
        let zone = self.0.lock().unwrap();
        let mut reply = Message::new(question.metadata.id, MessageType::Response, OpCode::Query);
        reply.metadata.recursion_available = true;
        let Some(query) = question.queries.first() else { return reply };
        reply.add_query(query.clone());
        let name = query.name().to_ascii().to_lowercase();
        if zone.sick || zone.broken.contains(&name.as_str()) {
            reply.metadata.response_code = ResponseCode::ServFail;
            return reply;
        }
        if zone.refused.contains(&name.as_str()) {
            reply.metadata.response_code = ResponseCode::Refused;
            return reply;
        }
        let known = zone.records.keys().any(|(known, _)| *known == name);
        if !known {
            reply.metadata.response_code = ResponseCode::NXDomain;
        }
        let ttl = if zone.lasting { 3600 } else { 1 };
        for data in zone.records.get(&(name, query.query_type())).into_iter().flatten() {
            reply.add_answer(Record::from_rdata(query.name().clone(), ttl, data.clone()));
        }
        reply
    }

    /// Serves on a port of its own, as long as the process lives.
    fn serve(&self) -> SocketAddr {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = socket.local_addr().unwrap();
        let zone = self.clone();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                let Ok(question) = Message::from_vec(&buffer[..length]) else { continue };
                let reply = zone.answer(&question).to_vec().unwrap();
                let _ = socket.send_to(&reply, from);
            }
        });
        address
    }

    fn source(&self) -> Box<dyn FnOnce() -> Source + Send> {
        source_of(vec![self.serve()])
    }
}

fn source_of(servers: Vec<SocketAddr>) -> Box<dyn FnOnce() -> Source + Send> {
    searching(servers, &[])
}

fn searching(servers: Vec<SocketAddr>, domains: &[&str]) -> Box<dyn FnOnce() -> Source + Send> {
    let search: Vec<Name> = domains.iter().map(|it| it.parse().unwrap()).collect();
    let source = move || {
        let resolvers = servers.iter().copied().map(resolver).collect();
        Ok(NameServers { resolvers, search: search.clone() })
    };
    Box::new(move || Rc::new(source))
}

fn resolver(server: SocketAddr) -> Resolver<Scoped<TokioRuntimeProvider>> {
    let mut connection = ConnectionConfig::udp();
    connection.port = server.port();
    let server = NameServerConfig::new(server.ip(), true, vec![connection]);
    let config = ResolverConfig::from_name_servers(vec![server]);
    let runtime = Scoped::<TokioRuntimeProvider>::default();
    let mut builder = Resolver::builder_with_config(config, runtime);
    let options = builder.options_mut();
    options.cache_size = 0;
    options.timeout = Duration::from_secs(2);
    options.attempts = 1;
    builder.build().unwrap()
}

fn scene(zone: &Zone, family: &str, servers: &str) -> Stage {
    let vip = if family == "6" { "2001:db8::1" } else { "198.51.100.1" };
    let text = format!("virtual_server {vip} 80 {{\n protocol TCP\n lb_algo rr\n {servers}\n}}\n");
    let mut scene = Scene::new(&text);
    scene.names = Some(zone.source());
    scene.start()
}

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn a_start_warns_only_of_former_addresses_of_a_name() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let text = |hosts: &[&str]| {
        let servers: Vec<_> =
            hosts.iter().map(|it| format!("real_server {it} 80 {{\n }}")).collect();
        format!("virtual_server 198.51.100.1 80 {{\n protocol TCP\n {}\n}}\n", servers.join("\n"))
    };
    let mut scene =
        Scene::after(&text(&["203.0.113.1", "203.0.113.2"]), &text(&["web.example.com"]));
    scene.names = Some(zone.source());
    let stage = scene.start();
    let told = eventually("the warning", || stage.told("strays").pop());
    assert!(told.ends_with(&format!("without health checks: 203.0.113.2:80 of {VIP}")), "{told}");
}

#[test]
fn the_status_says_whether_an_override_is_for_a_name_or_for_an_address() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let stage = scene(&zone, "4", "real_server web.example.com 80 {\n }");
    stage.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    for (server, reach) in [("203.0.113.1", "this"), ("web.example.com", "every")] {
        stage.server(ServerCommand::Disable, "all", server);
        let shown = diagnose::text::balancing::status(&stage.status());
        assert!(
            shown.contains(&format!("by an operator (for {reach} address of web.example.com:80")),
            "{shown}"
        );
    }
}

#[test]
fn after_a_failure_the_next_name_server_goes_before_the_next_domain() {
    let (first, second) = (Zone::default(), Zone::default());
    first.0.lock().unwrap().broken.push("web.prod.example.com.");
    first.addresses("web.test.example.com.", &["203.0.113.9"]);
    second.addresses("web.prod.example.com.", &["203.0.113.1"]);
    let mut scene = Scene::new(
        "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web 80 {\n }\n}\n",
    );
    let domains = ["prod.example.com", "test.example.com"];
    scene.names = Some(searching(vec![first.serve(), second.serve()], &domains));
    scene.start().await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
}

#[test]
fn after_a_domain_without_an_answer_only_the_name_itself_is_sought() {
    let zone = Zone::default();
    zone.0.lock().unwrap().refused.push("web.prod.example.com.");
    zone.addresses("web.test.example.com.", &["203.0.113.9"]);
    zone.addresses("web.", &["203.0.113.1"]);
    let mut scene = Scene::new(
        "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web 80 {\n }\n}\n",
    );
    scene.names = Some(searching(vec![zone.serve()], &["prod.example.com", "test.example.com"]));
    scene.start().await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
}

#[test]
fn destinations_come_and_go_with_the_answer() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2", "2001:db8::9"]);
    let stage = scene(&zone, "4", "real_server web.example.com 8080 {\n weight 5\n }");
    stage.await_table(VIP, &[(at("203.0.113.1:8080"), 5), (at("203.0.113.2:8080"), 5)]);
    zone.addresses("web.example.com.", &["203.0.113.2", "203.0.113.3"]);
    stage.await_table(VIP, &[(at("203.0.113.2:8080"), 5), (at("203.0.113.3:8080"), 5)]);
    let status = stage.status();
    let real = &status.virtual_servers[0].real_servers[0];
    assert_eq!(real.found_by.as_deref(), Some("web.example.com:8080"));
}

#[test]
fn a_later_name_server_counts_only_while_the_earlier_ones_fail() {
    let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (inner, public) = (Zone::default(), Zone::default());
    inner.addresses("web.example.com.", &["203.0.113.1"]);
    public.addresses("web.example.com.", &["203.0.113.2"]);
    let text = "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web.example.com 80 {\n }\n}\n";
    let mut scene = Scene::new(text);
    scene.names =
        Some(source_of(vec![inner.serve(), silent.local_addr().unwrap(), public.serve()]));
    let stage = scene.start();
    stage.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    inner.0.lock().unwrap().sick = true;
    stage.await_table(VIP, &[(at("203.0.113.2:80"), 1)]);
    inner.0.lock().unwrap().sick = false;
    stage.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
}

#[test]
fn an_srv_target_that_fails_is_asked_of_the_next_name_server() {
    let (first, next) = (Zone::default(), Zone::default());
    let record = |host: &str| RData::SRV(SRV::new(1, 1, 80, Name::from_ascii(host).unwrap()));
    let records = vec![record("a.example.com."), record("b.example.net.")];
    first.set("_web._tcp.example.com.", RecordType::SRV, records);
    first.addresses("a.example.com.", &["203.0.113.1"]);
    first.0.lock().unwrap().broken.push("b.example.net.");
    next.addresses("b.example.net.", &["203.0.113.2"]);
    let text = "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server _web._tcp.example.com {\n }\n}\n";
    let mut scene = Scene::new(text);
    scene.names = Some(source_of(vec![first.serve(), next.serve()]));
    let stage = scene.start();
    let server = |n: u8| (at(&format!("203.0.113.{n}:80")), 1);
    stage.await_table(VIP, &[1, 2].map(server));
    // A negative response from the next name server removes no server.
    next.addresses("b.example.net.", &[]);
    for n in [3, 4] {
        first.addresses("a.example.com.", &[&format!("203.0.113.{n}")]);
        stage.await_table(VIP, &[2, n].map(server));
    }
}

#[test]
fn a_reload_asks_again() {
    let zone = Zone::default();
    zone.0.lock().unwrap().lasting = true;
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let text = "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web.example.com 80 {\n }\n}\n";
    let mut scene = Scene::new(text);
    scene.names = Some(zone.source());
    let stage = scene.start();
    stage.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    zone.addresses("web.example.com.", &["203.0.113.2"]);
    stage.reload(text, 2);
    stage.await_table(VIP, &[(at("203.0.113.2:80"), 1)]);
}

/// A registry drops a server while it is down for maintenance.
#[test]
fn enable_reaches_a_server_that_the_answer_lacks() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2"]);
    let stage = scene(&zone, "4", "real_server web.example.com 80 {\n }");
    let [first, second, third] = [1, 2, 3].map(|n| (at(&format!("203.0.113.{n}:80")), 1));
    stage.await_table(VIP, &[first, second]);
    stage.server(ServerCommand::Disable, "all", "203.0.113.1");
    zone.addresses("web.example.com.", &["203.0.113.2", "203.0.113.3"]);
    stage.await_table(VIP, &[second, third]);
    stage.server(ServerCommand::Enable, "all", "web.example.com");
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2"]);
    stage.await_table(VIP, &[first, second]);
}

/// A recreated container gets another address, and its old one goes to the next container.
#[test]
fn an_order_for_a_name_stays_with_the_name() {
    for order in [ServerCommand::Disable, ServerCommand::Drain { deadline_ms: None }] {
        let zone = Zone::default();
        zone.addresses("a.example.com.", &["203.0.113.1"]);
        zone.addresses("b.example.com.", &["203.0.113.2"]);
        let names = "real_server a.example.com 80 {\n }\n real_server b.example.com 80 {\n }";
        let stage = scene(&zone, "4", names);
        let [first, second, third, fourth] =
            [1, 2, 3, 4].map(|n| (at(&format!("203.0.113.{n}:80")), 1));
        stage.await_table(VIP, &[first, second]);
        stage.server(order, "all", "a.example.com");
        zone.addresses("a.example.com.", &["203.0.113.3"]);
        eventually("the new address is known", || {
            (stage.status().virtual_servers[0].real_servers[0].address == Some(third.0))
                .then_some(())
        });
        assert_eq!(stage.table(VIP), Some(vec![(second.0.to_string(), 1)]), "{order:?}");
        stage.server(ServerCommand::Enable, "all", "a.example.com");
        stage.await_table(VIP, &[second, third]);
        zone.addresses("a.example.com.", &["203.0.113.4"]);
        zone.addresses("b.example.com.", &["203.0.113.1"]);
        stage.await_table(VIP, &[first, fourth]);
    }
}

/// A stopped container keeps its last answer, and a name that comes earlier in the file gets that address.
#[test]
fn the_order_of_a_name_without_an_address_is_shown_and_can_be_ended() {
    let zone = Zone::default();
    zone.addresses("a.example.com.", &["203.0.113.1"]);
    zone.addresses("b.example.com.", &["203.0.113.2"]);
    let names = "real_server a.example.com 80 {\n }\n real_server b.example.com 80 {\n }";
    let stage = scene(&zone, "4", names);
    let [first, second, third] = [1, 2, 3].map(|n| (at(&format!("203.0.113.{n}:80")), 1));
    stage.await_table(VIP, &[first, second]);
    stage.server(ServerCommand::Disable, "all", "b.example.com");
    zone.addresses("a.example.com.", &["203.0.113.2"]);
    stage.await_table(VIP, &[second]);
    let shown = || {
        let real = &stage.status().virtual_servers[0].real_servers[1];
        (real.address, real.order)
    };
    assert_eq!(shown(), (None, Some(control::balancing::Override::Disable)));
    let reply = stage.server(ServerCommand::Enable, "all", "b.example.com");
    assert!(matches!(reply, control::api::Reply::Done(_)), "{reply:?}");
    assert_eq!(shown(), (None, None));
    zone.addresses("b.example.com.", &["203.0.113.3"]);
    stage.await_table(VIP, &[second, third]);
}

#[test]
fn an_order_for_one_server_of_a_firewall_mark_is_not_for_its_name() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let mut scene = Scene::new(
        "virtual_server fwmark 3 {\n ip_family inet\n real_server web.example.com 80 {\n }\n}\n",
    );
    scene.names = Some(zone.source());
    let stage = scene.start();
    let shown = |address| {
        eventually("the address is known", || {
            let servers = &stage.status().virtual_servers[0].real_servers;
            servers.iter().find(|real| real.address == Some(at(address))).cloned()
        })
    };
    assert_eq!(shown("203.0.113.1:80").name, "[203.0.113.1]:none:80");
    stage.server(ServerCommand::Disable, "all", "[203.0.113.1]:none:80");
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2"]);
    assert_eq!(shown("203.0.113.2:80").order, None);
}

fn keeps_the_last_good_answer(break_it: fn(&Zone), wanted: &str) {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let stage = scene(&zone, "4", "real_server web.example.com 80 {\n }");
    stage.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    break_it(&zone);
    let told = eventually("the failure is told", || {
        history(&stage).into_iter().find(|record| record.kind == "name-failed")
    });
    assert!(told.message.contains(wanted), "{told:?}");
    assert_eq!(stage.table(VIP), Some(vec![("203.0.113.1:80".to_owned(), 1)]));
}

#[test]
fn a_sick_name_server_takes_no_server_away() {
    keeps_the_last_good_answer(|zone| zone.0.lock().unwrap().sick = true, "Server Failure");
}

#[test]
fn a_name_that_is_gone_takes_no_server_away() {
    keeps_the_last_good_answer(
        |zone| zone.0.lock().unwrap().records.clear(),
        "the name does not exist",
    );
}

#[test]
fn what_is_no_address_of_a_server_takes_no_server_away() {
    keeps_the_last_good_answer(
        |zone| {
            zone.addresses("web.example.com.", &["0.0.0.0", "255.255.255.255", "224.0.0.1"]);
        },
        "the name has no address",
    );
}

fn history(stage: &Stage) -> Vec<control::Record> {
    match stage.ask(&control::api::Request::History { subject: None }) {
        control::api::Reply::Records(records) => records,
        other => panic!("{other:?}"),
    }
}

#[test]
fn srv_records_give_port_and_weight() {
    let zone = Zone::default();
    let target = |name: &str| Name::from_ascii(name).unwrap();
    zone.addresses("a.example.com.", &["203.0.113.1"]);
    zone.addresses("b.example.com.", &["203.0.113.2"]);
    zone.addresses("c.example.com.", &["203.0.113.3"]);
    zone.set(
        "_web._tcp.example.com.",
        RecordType::SRV,
        vec![
            RData::SRV(SRV::new(10, 7, 8001, target("a.example.com."))),
            RData::SRV(SRV::new(10, 0, 8002, target("b.example.com."))),
            RData::SRV(SRV::new(20, 9, 8003, target("c.example.com."))),
        ],
    );
    let stage = scene(&zone, "4", "real_server _web._tcp.example.com {\n }");
    // The second priority is only for clients that cannot reach the first; weight 0 becomes 1.
    stage.await_table(VIP, &[(at("203.0.113.1:8001"), 7), (at("203.0.113.2:8002"), 1)]);
    let found_by = stage.status().virtual_servers[0].real_servers[0].found_by.clone();
    assert_eq!(
        found_by.as_deref(),
        Some("_web._tcp.example.com"),
        "the port comes from the record"
    );
}

#[test]
fn an_ipv6_service_asks_for_ipv6_addresses() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1", "2001:db8::9"]);
    let stage = scene(&zone, "6", "real_server web.example.com 80 {\n }");
    stage.await_table("TCP [2001:db8::1]:80", &[(at("[2001:db8::9]:80"), 1)]);
}

#[test]
fn a_name_without_an_answer_has_no_servers_and_says_so() {
    let zone = Zone::default();
    let stage = scene(&zone, "4", "real_server web.example.com 80 {\n }");
    eventually("the failure is told", || {
        let records = history(&stage);
        let told = records.iter().find(|record| record.kind == "name-failed")?;
        assert!(told.message.contains("the name does not exist"), "{told:?}");
        Some(())
    });
    assert_eq!(stage.table(VIP), Some(Vec::new()));
    assert_eq!(stage.status().virtual_servers[0].real_servers[0].name, "web.example.com:80");
}

#[test]
fn an_srv_target_that_fails_keeps_its_server_and_holds_up_no_other() {
    let zone = Zone::default();
    let host = |n: u8| format!("h{n}.example.com.");
    let offer = |hosts: [u8; 3]| {
        let record = |n| RData::SRV(SRV::new(1, 1, 80, Name::from_ascii(host(n)).unwrap()));
        zone.set("_web._tcp.example.com.", RecordType::SRV, hosts.map(record).to_vec());
    };
    let server = |n: u8| (at(&format!("203.0.113.{n}:80")), 1);
    for n in 1..=4 {
        zone.addresses(&host(n), &[&format!("203.0.113.{n}")]);
    }
    offer([1, 2, 3]);
    zone.0.lock().unwrap().broken.push("h1.example.com.");
    let stage = scene(&zone, "4", "real_server _web._tcp.example.com {\n }");
    stage.await_table(VIP, &[2, 3].map(server));
    zone.0.lock().unwrap().broken.push("h2.example.com.");
    offer([1, 2, 4]);
    stage.await_table(VIP, &[2, 4].map(server));
    zone.0.lock().unwrap().broken.clear();
    stage.await_table(VIP, &[1, 2, 4].map(server));
}
