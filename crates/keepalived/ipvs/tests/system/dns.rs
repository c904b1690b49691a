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

use crate::support::{RunningRole, ServerCommand, Setup, eventually};

const VIP: &str = "TCP 198.51.100.1:80";

/// The name server's records, by name and type. Names without records do not exist.
#[derive(Clone, Default)]
struct Zone(Arc<Mutex<ZoneData>>);

#[derive(Default)]
struct ZoneData {
    records: HashMap<(String, RecordType), Vec<RData>>,
    /// Respond to all queries with SERVFAIL.
    is_failing: bool,
    /// Respond with SERVFAIL for these names.
    broken: Vec<&'static str>,
    /// Respond with REFUSED for these names.
    refused: Vec<&'static str>,
    /// Use a TTL of an hour, as for `/etc/hosts`, instead of a second.
    has_long_ttl: bool,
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

    fn answer(&self, request: &Message) -> Message {
        let zone = self.0.lock().unwrap();
        let mut reply = Message::new(request.metadata.id, MessageType::Response, OpCode::Query);
        reply.metadata.recursion_available = true;
        let Some(query) = request.queries.first() else { return reply };
        reply.add_query(query.clone());
        let name = query.name().to_ascii().to_lowercase();
        if zone.is_failing || zone.broken.contains(&name.as_str()) {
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
        let ttl = if zone.has_long_ttl { 3600 } else { 1 };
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
                let Ok(request) = Message::from_vec(&buffer[..length]) else { continue };
                let reply = zone.answer(&request).to_vec().unwrap();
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

fn start_with(zone: &Zone, family: &str, servers: &str) -> RunningRole {
    let vip = if family == "6" { "2001:db8::1" } else { "198.51.100.1" };
    let text = format!("virtual_server {vip} 80 {{\n protocol TCP\n lb_algo rr\n {servers}\n}}\n");
    let mut setup = Setup::new(&text);
    setup.names = Some(zone.source());
    setup.start()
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
    let mut setup =
        Setup::after(&text(&["203.0.113.1", "203.0.113.2"]), &text(&["web.example.com"]));
    setup.names = Some(zone.source());
    let balancer = setup.start();
    let reported = eventually("the warning", || balancer.messages("strays").pop());
    assert!(
        reported.ends_with(&format!("without health checks: 203.0.113.2:80 of {VIP}")),
        "{reported}"
    );
}

#[test]
fn status_shows_whether_an_override_is_for_a_name_or_an_address() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let balancer = start_with(&zone, "4", "real_server web.example.com 80 {\n }");
    balancer.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    for (server, scope) in [("203.0.113.1", "this"), ("web.example.com", "every")] {
        balancer.server(ServerCommand::Disable, "all", server);
        let shown = diagnose::text::balancing::status(&balancer.status());
        assert!(
            shown.contains(&format!("by an operator (for {scope} address of web.example.com:80")),
            "{shown}"
        );
    }
}

#[test]
fn next_name_server_is_tried_before_the_next_domain() {
    let (first, second) = (Zone::default(), Zone::default());
    first.0.lock().unwrap().broken.push("web.prod.example.com.");
    first.addresses("web.test.example.com.", &["203.0.113.9"]);
    second.addresses("web.prod.example.com.", &["203.0.113.1"]);
    let mut setup = Setup::new(
        "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web 80 {\n }\n}\n",
    );
    let domains = ["prod.example.com", "test.example.com"];
    setup.names = Some(searching(vec![first.serve(), second.serve()], &domains));
    setup.start().await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
}

#[test]
fn refused_domain_skips_the_remaining_search_domains() {
    let zone = Zone::default();
    zone.0.lock().unwrap().refused.push("web.prod.example.com.");
    zone.addresses("web.test.example.com.", &["203.0.113.9"]);
    zone.addresses("web.", &["203.0.113.1"]);
    let mut setup = Setup::new(
        "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web 80 {\n }\n}\n",
    );
    setup.names = Some(searching(vec![zone.serve()], &["prod.example.com", "test.example.com"]));
    setup.start().await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
}

#[test]
fn destinations_follow_dns_changes() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2", "2001:db8::9"]);
    let balancer = start_with(&zone, "4", "real_server web.example.com 8080 {\n weight 5\n }");
    balancer.await_table(VIP, &[(at("203.0.113.1:8080"), 5), (at("203.0.113.2:8080"), 5)]);
    zone.addresses("web.example.com.", &["203.0.113.2", "203.0.113.3"]);
    balancer.await_table(VIP, &[(at("203.0.113.2:8080"), 5), (at("203.0.113.3:8080"), 5)]);
    let status = balancer.status();
    let real = &status.virtual_servers[0].real_servers[0];
    assert_eq!(real.found_by.as_deref(), Some("web.example.com:8080"));
}

#[test]
fn a_later_name_server_counts_only_while_the_earlier_ones_fail() {
    let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (internal, public) = (Zone::default(), Zone::default());
    internal.addresses("web.example.com.", &["203.0.113.1"]);
    public.addresses("web.example.com.", &["203.0.113.2"]);
    let text = "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web.example.com 80 {\n }\n}\n";
    let mut setup = Setup::new(text);
    setup.names =
        Some(source_of(vec![internal.serve(), silent.local_addr().unwrap(), public.serve()]));
    let balancer = setup.start();
    balancer.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    internal.0.lock().unwrap().is_failing = true;
    balancer.await_table(VIP, &[(at("203.0.113.2:80"), 1)]);
    internal.0.lock().unwrap().is_failing = false;
    balancer.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
}

#[test]
fn failed_srv_target_is_resolved_by_the_next_name_server() {
    let (first, next) = (Zone::default(), Zone::default());
    let record = |host: &str| RData::SRV(SRV::new(1, 1, 80, Name::from_ascii(host).unwrap()));
    let records = vec![record("a.example.com."), record("b.example.net.")];
    first.set("_web._tcp.example.com.", RecordType::SRV, records);
    first.addresses("a.example.com.", &["203.0.113.1"]);
    first.0.lock().unwrap().broken.push("b.example.net.");
    next.addresses("b.example.net.", &["203.0.113.2"]);
    let text = "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server _web._tcp.example.com {\n }\n}\n";
    let mut setup = Setup::new(text);
    setup.names = Some(source_of(vec![first.serve(), next.serve()]));
    let balancer = setup.start();
    let server = |n: u8| (at(&format!("203.0.113.{n}:80")), 1);
    balancer.await_table(VIP, &[1, 2].map(server));
    // A negative response from the next name server removes no server.
    next.addresses("b.example.net.", &[]);
    for n in [3, 4] {
        first.addresses("a.example.com.", &[&format!("203.0.113.{n}")]);
        balancer.await_table(VIP, &[2, n].map(server));
    }
}

#[test]
fn reload_resolves_names_again() {
    let zone = Zone::default();
    zone.0.lock().unwrap().has_long_ttl = true;
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let text = "virtual_server 198.51.100.1 80 {\n protocol TCP\n real_server web.example.com 80 {\n }\n}\n";
    let mut setup = Setup::new(text);
    setup.names = Some(zone.source());
    let balancer = setup.start();
    balancer.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    zone.addresses("web.example.com.", &["203.0.113.2"]);
    balancer.reload(text, 2);
    balancer.await_table(VIP, &[(at("203.0.113.2:80"), 1)]);
}

/// A registry drops a server while it is down for maintenance.
#[test]
fn enable_applies_to_a_server_missing_from_dns() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2"]);
    let balancer = start_with(&zone, "4", "real_server web.example.com 80 {\n }");
    let [first, second, third] = [1, 2, 3].map(|n| (at(&format!("203.0.113.{n}:80")), 1));
    balancer.await_table(VIP, &[first, second]);
    balancer.server(ServerCommand::Disable, "all", "203.0.113.1");
    zone.addresses("web.example.com.", &["203.0.113.2", "203.0.113.3"]);
    balancer.await_table(VIP, &[second, third]);
    balancer.server(ServerCommand::Enable, "all", "web.example.com");
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2"]);
    balancer.await_table(VIP, &[first, second]);
}

/// A recreated container gets another address, and its old one goes to the next container.
#[test]
fn override_for_a_name_follows_the_name() {
    for command in [ServerCommand::Disable, ServerCommand::Drain { deadline_ms: None }] {
        let zone = Zone::default();
        zone.addresses("a.example.com.", &["203.0.113.1"]);
        zone.addresses("b.example.com.", &["203.0.113.2"]);
        let names = "real_server a.example.com 80 {\n }\n real_server b.example.com 80 {\n }";
        let balancer = start_with(&zone, "4", names);
        let [first, second, third, fourth] =
            [1, 2, 3, 4].map(|n| (at(&format!("203.0.113.{n}:80")), 1));
        balancer.await_table(VIP, &[first, second]);
        balancer.server(command, "all", "a.example.com");
        zone.addresses("a.example.com.", &["203.0.113.3"]);
        eventually("the new address is known", || {
            (balancer.status().virtual_servers[0].real_servers[0].address == Some(third.0))
                .then_some(())
        });
        assert_eq!(balancer.table(VIP), Some(vec![(second.0.to_string(), 1)]), "{command:?}");
        balancer.server(ServerCommand::Enable, "all", "a.example.com");
        balancer.await_table(VIP, &[second, third]);
        zone.addresses("a.example.com.", &["203.0.113.4"]);
        zone.addresses("b.example.com.", &["203.0.113.1"]);
        balancer.await_table(VIP, &[first, fourth]);
    }
}

/// A stopped container keeps its last answer, and a name that comes earlier in the file gets that address.
#[test]
fn override_of_a_name_without_an_address_is_shown_and_can_be_cleared() {
    let zone = Zone::default();
    zone.addresses("a.example.com.", &["203.0.113.1"]);
    zone.addresses("b.example.com.", &["203.0.113.2"]);
    let names = "real_server a.example.com 80 {\n }\n real_server b.example.com 80 {\n }";
    let balancer = start_with(&zone, "4", names);
    let [first, second, third] = [1, 2, 3].map(|n| (at(&format!("203.0.113.{n}:80")), 1));
    balancer.await_table(VIP, &[first, second]);
    balancer.server(ServerCommand::Disable, "all", "b.example.com");
    zone.addresses("a.example.com.", &["203.0.113.2"]);
    balancer.await_table(VIP, &[second]);
    let shown = || {
        let real = &balancer.status().virtual_servers[0].real_servers[1];
        (real.address, real.order)
    };
    assert_eq!(shown(), (None, Some(control::balancing::Override::Disable)));
    let reply = balancer.server(ServerCommand::Enable, "all", "b.example.com");
    assert!(matches!(reply, control::api::Reply::Done(_)), "{reply:?}");
    assert_eq!(shown(), (None, None));
    zone.addresses("b.example.com.", &["203.0.113.3"]);
    balancer.await_table(VIP, &[second, third]);
}

#[test]
fn override_for_one_server_of_a_mark_does_not_apply_to_its_name() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let mut setup = Setup::new(
        "virtual_server fwmark 3 {\n ip_family inet\n real_server web.example.com 80 {\n }\n}\n",
    );
    setup.names = Some(zone.source());
    let balancer = setup.start();
    let shown = |address| {
        eventually("the address is known", || {
            let servers = &balancer.status().virtual_servers[0].real_servers;
            servers.iter().find(|real| real.address == Some(at(address))).cloned()
        })
    };
    assert_eq!(shown("203.0.113.1:80").name, "[203.0.113.1]:none:80");
    balancer.server(ServerCommand::Disable, "all", "[203.0.113.1]:none:80");
    zone.addresses("web.example.com.", &["203.0.113.1", "203.0.113.2"]);
    assert_eq!(shown("203.0.113.2:80").order, None);
}

fn keeps_the_last_good_answer(break_it: fn(&Zone), wanted: &str) {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1"]);
    let balancer = start_with(&zone, "4", "real_server web.example.com 80 {\n }");
    balancer.await_table(VIP, &[(at("203.0.113.1:80"), 1)]);
    break_it(&zone);
    let reported = eventually("the failure is reported", || {
        history(&balancer).into_iter().find(|record| record.kind == "name-failed")
    });
    assert!(reported.message.contains(wanted), "{reported:?}");
    assert_eq!(balancer.table(VIP), Some(vec![("203.0.113.1:80".to_owned(), 1)]));
}

#[test]
fn failing_name_server_removes_no_server() {
    keeps_the_last_good_answer(|zone| zone.0.lock().unwrap().is_failing = true, "Server Failure");
}

#[test]
fn deleted_name_removes_no_server() {
    keeps_the_last_good_answer(
        |zone| zone.0.lock().unwrap().records.clear(),
        "the name does not exist",
    );
}

#[test]
fn unusable_addresses_remove_no_server() {
    keeps_the_last_good_answer(
        |zone| {
            zone.addresses("web.example.com.", &["0.0.0.0", "255.255.255.255", "224.0.0.1"]);
        },
        "the name has no address",
    );
}

fn history(balancer: &RunningRole) -> Vec<control::Record> {
    match balancer.request(&control::api::Request::History { subject: None }) {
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
    let balancer = start_with(&zone, "4", "real_server _web._tcp.example.com {\n }");
    // The second priority is only for clients that cannot reach the first; weight 0 becomes 1.
    balancer.await_table(VIP, &[(at("203.0.113.1:8001"), 7), (at("203.0.113.2:8002"), 1)]);
    let found_by = balancer.status().virtual_servers[0].real_servers[0].found_by.clone();
    assert_eq!(
        found_by.as_deref(),
        Some("_web._tcp.example.com"),
        "the port comes from the record"
    );
}

#[test]
fn ipv6_service_queries_ipv6_addresses() {
    let zone = Zone::default();
    zone.addresses("web.example.com.", &["203.0.113.1", "2001:db8::9"]);
    let balancer = start_with(&zone, "6", "real_server web.example.com 80 {\n }");
    balancer.await_table("TCP [2001:db8::1]:80", &[(at("[2001:db8::9]:80"), 1)]);
}

#[test]
fn unresolved_name_has_no_servers_and_is_reported() {
    let zone = Zone::default();
    let balancer = start_with(&zone, "4", "real_server web.example.com 80 {\n }");
    eventually("the failure is reported", || {
        let records = history(&balancer);
        let reported = records.iter().find(|record| record.kind == "name-failed")?;
        assert!(reported.message.contains("the name does not exist"), "{reported:?}");
        Some(())
    });
    assert_eq!(balancer.table(VIP), Some(Vec::new()));
    assert_eq!(balancer.status().virtual_servers[0].real_servers[0].name, "web.example.com:80");
}

#[test]
fn failed_srv_target_keeps_its_server_and_does_not_block_others() {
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
    let balancer = start_with(&zone, "4", "real_server _web._tcp.example.com {\n }");
    balancer.await_table(VIP, &[2, 3].map(server));
    zone.0.lock().unwrap().broken.push("h2.example.com.");
    offer([1, 2, 4]);
    balancer.await_table(VIP, &[2, 4].map(server));
    zone.0.lock().unwrap().broken.clear();
    balancer.await_table(VIP, &[1, 2, 4].map(server));
}
