//! Runtime DNS resolution of servers, with a name server on loopback.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::rdata::{CNAME, SRV};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use standfast_proxy_admin::listen::Listeners;
use standfast_proxy_admin::run::{self, Proxy};

/// The address that all names resolve to, if any.
type Zone = Arc<Mutex<Option<Ipv4Addr>>>;

/// Resolves every host to the zone's address, and every service to port 81 of `a_node.example`. The exceptions:
///
/// - `dual.…`: only these hosts have AAAA records. `dual.mute.example` ignores A queries while the zone has no address.
/// - `slow.example` takes 100 ms, and the first two queries for `busy.example` are refused.
/// - `stray.example` also gets a record of another name. Names with `twice` get each record twice.
/// - `_extra` has two other IPv4 addresses and one IPv6 address of its host in the additional section.
/// - `_alias` is a CNAME for another service, and the response for `_cut` is truncated.
/// - The host of `_pods` is named after its address.
/// - `_pair` has a second host, `b.example`, at 203.0.113.2, or at 203.0.113.1 if the zone has that address.
/// - `_apart` and `_half` exist only while the zone has no address. `_half` is like `_pair`, with `dual.mute.example`
///   as its first host.
/// - `_many` has 1,100 higher ports before port 81.
fn name_server(zone: Zone) -> u16 {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let port = socket.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        let (mut buffer, mut refused) = ([0; 4096], 0);
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let mut message =
                Message::from_vec(&buffer[..length]).expect("a query").into_response();
            let query = message.queries[0].clone();
            let has_none =
                query.query_type() == RecordType::A && zone.lock().expect("not poisoned").is_none();
            if has_none && query.name().to_ascii().starts_with("dual.mute.") {
                continue;
            }
            let mut node = Name::from_ascii("a_node.example.").expect("a name");
            if query.name().to_ascii().starts_with("_extra.") {
                // Name servers rotate records between responses, so the order must not matter.
                for last in [10, 9] {
                    let additional = RData::A(Ipv4Addr::new(203, 0, 113, last).into());
                    message.add_additional(Record::from_rdata(node.clone(), 1, additional));
                }
                let additional = RData::AAAA(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9).into());
                message.add_additional(Record::from_rdata(node.clone(), 1, additional));
            }
            let mut owner = query.name().clone();
            match owner.to_ascii().split('.').next() {
                Some("_alias") => {
                    let real = Name::from_ascii("_real._tcp.example.").expect("a name");
                    let alias = RData::CNAME(CNAME(real.clone()));
                    message.add_answer(Record::from_rdata(owner, 1, alias));
                    owner = real;
                }
                Some("stray") => {
                    let other = RData::A(Ipv4Addr::new(198, 51, 100, 66).into());
                    message.add_answer(Record::from_rdata(node.clone(), 1, other));
                }
                Some("busy") if refused < 2 => {
                    refused += 1;
                    message.metadata.response_code = ResponseCode::Refused;
                }
                Some("_pods") => {
                    let ip = zone.lock().expect("not poisoned").expect("an address");
                    node = Name::from_ascii(format!("{ip}.example.")).expect("a name");
                    message.add_additional(Record::from_rdata(
                        node.clone(),
                        1,
                        RData::A(ip.into()),
                    ));
                }
                Some("_apart" | "_half") if zone.lock().expect("not poisoned").is_some() => {
                    message.metadata.response_code = ResponseCode::NXDomain;
                }
                Some("_pair" | "_half") => {
                    let ip = zone.lock().expect("not poisoned").unwrap_or(Ipv4Addr::UNSPECIFIED);
                    let ip = Ipv4Addr::new(203, 0, 113, if ip.octets()[3] == 2 { 1 } else { 2 });
                    if owner.to_ascii().starts_with("_half.") {
                        node = Name::from_ascii("dual.mute.example.").expect("a name");
                    }
                    let host = Name::from_ascii("b.example.").expect("a name");
                    let service = RData::SRV(SRV::new(1, 1, 81, host.clone()));
                    message.add_answer(Record::from_rdata(owner.clone(), 1, service));
                    message.add_additional(Record::from_rdata(host, 1, RData::A(ip.into())));
                }
                Some("_many") => {
                    for port in 1000..2100 {
                        let service = RData::SRV(SRV::new(1, 1, port, node.clone()));
                        message.add_answer(Record::from_rdata(owner.clone(), 1, service));
                    }
                    let additional = RData::A(Ipv4Addr::new(203, 0, 113, 1).into());
                    message.add_additional(Record::from_rdata(node.clone(), 1, additional));
                }
                Some("_cut") => message.metadata.truncation = true,
                Some("slow") => std::thread::sleep(Duration::from_millis(100)),
                _ => {}
            }
            let data = match query.query_type() {
                RecordType::A => zone.lock().expect("not poisoned").map(|ip| RData::A(ip.into())),
                RecordType::SRV => Some(RData::SRV(SRV::new(1, 1, 81, node))),
                RecordType::AAAA if query.name().to_ascii().starts_with("dual.") => {
                    Some(RData::AAAA(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()))
                }
                _ => None,
            };
            message.add_answers(data.map(|data| Record::from_rdata(owner, 1, data)));
            if query.name().to_ascii().contains("twice") {
                message.add_answers(message.answers.clone());
            }
            let _ = socket.send_to(&message.to_vec().expect("a response"), from);
        }
    });
    port
}

/// The file `/state`, as HAProxy writes it: `s2` and `h2` had the only machine of their names, and `m2` had it at
/// another address. `t1` was at the second address of its host.
const STATE: &str = "1
1 be 1 s1 - 0 32 1 1 9 1 0 0 0 0 0 0 - 0 _http._tcp.example 0 0 - - 0
1 be 2 s2 203.0.113.1 0 65 1 1 9 1 0 0 0 0 0 0 a_node.example 81 _http._tcp.example 0 0 - - 0
1 be 3 h1 203.0.113.7 2 0 1 1 9 1 0 0 0 0 0 0 a.example 80 - 0 0 - - 0
1 be 4 h2 203.0.113.1 2 0 1 1 9 1 0 0 0 0 0 0 a.example 80 - 0 0 - - 0
1 be 5 m2 203.0.113.7 2 8 1 1 9 1 0 0 0 0 0 0 a_node.example 81 _moved._tcp.example 0 0 - - 0
1 be 6 t1 203.0.113.10 2 0 1 1 9 1 0 0 0 0 0 0 a_node.example 82 _extra._tcp.example 0 0 - - 0
";

/// A proxy with one backend, `be`.
struct Fixture {
    proxy: Proxy,
    zone: Zone,
}

impl Fixture {
    fn start(servers: &str) -> Self {
        Self::with_resolvers(|port| format!("nameserver n 127.0.0.1:{port}"), servers)
    }

    /// `lines` builds the lines of the `resolvers` section from the name server's port.
    fn with_resolvers(lines: impl FnOnce(u16) -> String, servers: &str) -> Self {
        let zone = Arc::new(Mutex::new(Some(Ipv4Addr::new(203, 0, 113, 1))));
        let lines = lines(name_server(Arc::clone(&zone)));
        // With later versions, the result would depend on whether this machine has an IPv6 route.
        let text = format!(
            "global\n setenv STANDFAST_HAPROXY_VERSION 2.6\n nbthread 1\n\
             resolvers r\n timeout resolve 10ms\n {lines}\n \
             hold other 10ms\nbackend be\n default-server resolvers r init-addr none\n{servers}"
        );
        let file = PathBuf::from("/haproxy.cfg");
        let files = Memory::new().with(&file, text.as_bytes()).with("/state", STATE.as_bytes());
        let config = haproxy_cfg::load(&[file], &Options::default(), &files).config;
        let (options, listeners) = (run::Options::default(), Listeners::default());
        let proxy = Proxy::start(config.expect("a configuration"), options, listeners);
        Self { proxy: proxy.expect("a proxy"), zone }
    }

    /// Sends a runtime API command, and returns its output.
    fn command(&self, command: &str) -> String {
        let (mut ours, theirs) = UnixStream::pair().expect("sockets");
        self.proxy.serve_api_client(theirs);
        writeln!(ours, "{command}").expect("the socket is reachable");
        ours.shutdown(Shutdown::Write).expect("the socket is reachable");
        io::read_to_string(ours).expect("a response")
    }

    /// Waits until the servers have these addresses; `-` means none.
    fn expect(&self, wanted: &[&str]) {
        let until = Instant::now() + Duration::from_secs(10);
        loop {
            let generation = self.proxy.generation();
            let addresses = generation.servers().map(|server| server.address());
            let addresses: Vec<_> = addresses
                .map(|at| at.map_or_else(|| "-".to_owned(), |at| at.to_string()))
                .collect();
            if addresses == wanted {
                return;
            }
            assert!(Instant::now() < until, "{addresses:?} instead of {wanted:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

#[test]
fn names_may_have_underscores() {
    let fixture = Fixture::start(
        " server host tasks.stack_web:80\n server-template service 1 _http._tcp.my_app.example\n",
    );
    fixture.expect(&["203.0.113.1:80", "203.0.113.1:81"]);
    *fixture.zone.lock().expect("not poisoned") = None;
    fixture.expect(&["-", "-"]);
}

#[test]
fn srv_records_change_no_weight_of_a_static_hash() {
    let fixture =
        Fixture::start(" balance source\n server-template s 1 _http._tcp.example weight 10\n");
    let weight_after_moves = || {
        // The first response has been fully applied once the second one shows.
        for last in [2, 3] {
            *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, last));
            fixture.expect(&[&format!("203.0.113.{last}:81")]);
        }
        fixture.command("get weight be/s1")
    };
    assert!(weight_after_moves().starts_with("10 "));
    fixture.command("set weight be/s1 0");
    assert!(weight_after_moves().starts_with("0 "));
}

#[test]
fn the_state_of_a_server_names_the_host_of_its_srv_record() {
    let fixture = Fixture::start(" server-template s 1 _http._tcp.example\n");
    fixture.expect(&["203.0.113.1:81"]);
    let state = fixture.command("show servers state");
    assert!(state.contains(" a_node.example 81 _http._tcp.example "), "{state}");
    *fixture.zone.lock().expect("not poisoned") = None;
    fixture.expect(&["-"]);
    let state = fixture.command("show servers state");
    assert!(state.contains(" - 81 _http._tcp.example "), "{state}");
}

#[test]
fn port_set_by_an_operator_survives_address_changes() {
    let fixture = Fixture::start(" server s a.example:80\n");
    let resolve_to =
        |ip: Option<[u8; 4]>| *fixture.zone.lock().expect("not poisoned") = ip.map(Into::into);
    fixture.expect(&["203.0.113.1:80"]);
    fixture.command("set server be/s addr 203.0.113.1 port 99");
    resolve_to(Some([203, 0, 113, 2]));
    fixture.expect(&["203.0.113.2:99"]);
    resolve_to(None);
    fixture.expect(&["-"]);
    resolve_to(Some([203, 0, 113, 3]));
    fixture.expect(&["203.0.113.3:99"]);

    // Another name changes neither the port nor the state.
    fixture.command("set server be/s state drain; set server be/s fqdn b.example");
    resolve_to(Some([203, 0, 113, 4]));
    fixture.expect(&["203.0.113.4:99"]);
    let output = fixture.command("show stat be 4 -1");
    assert!(output.contains(",DRAIN,"), "{output}");
}

#[test]
fn address_set_by_an_operator_stays_until_dns_changes() {
    let fixture = Fixture::start(" server s a.example:80\n");
    let resolve_to = |ip: [u8; 4]| *fixture.zone.lock().expect("not poisoned") = Some(ip.into());
    fixture.expect(&["203.0.113.1:80"]);
    fixture.command("set server be/s addr 198.51.100.1; set server be/s addr 198.51.100.2");
    fixture.command("set server be/s check-port 81");
    // Many responses arrive meanwhile.
    std::thread::sleep(Duration::from_millis(300));
    fixture.expect(&["198.51.100.2:80"]);
    resolve_to([203, 0, 113, 2]);
    fixture.expect(&["203.0.113.2:80"]);
    resolve_to([203, 0, 113, 1]);
    fixture.expect(&["203.0.113.1:80"]);
}

#[test]
fn another_name_ends_the_address_that_an_operator_has_set() {
    let fixture = Fixture::start(" server s a.example:80\n");
    fixture.expect(&["203.0.113.1:80"]);
    fixture.command("set server be/s addr 198.51.100.1; set server be/s fqdn b.example");
    fixture.expect(&["203.0.113.1:80"]);
}

#[test]
fn the_address_of_an_operator_never_gets_the_port_of_an_srv_record() {
    let fixture = Fixture::start(" server-template s 1 _http._tcp.example\n");
    fixture.expect(&["203.0.113.1:81"]);
    fixture.command("set server be/s1 addr 198.51.100.1");
    std::thread::sleep(Duration::from_millis(300));
    fixture.expect(&["198.51.100.1:81"]);
    fixture.command("set server be/s1 addr 198.51.100.1 port 99");
    fixture.expect(&["203.0.113.1:81"]);
}

#[test]
fn additional_addresses_of_srv_records_are_used() {
    Fixture::start(" server-template s 1 _extra._tcp.example\n").expect(&["203.0.113.9:81"]);
}

#[test]
fn duplicate_record_yields_one_server() {
    let fixture = Fixture::start(
        " server-template s 2 _twice._tcp.example\n server-template h 2 twice.example:80\n",
    );
    fixture.expect(&["203.0.113.1:81", "-", "203.0.113.1:80", "-"]);
}

#[test]
fn servers_get_the_machines_that_a_state_file_has_for_them() {
    let fixture = Fixture::start(
        " load-server-state-from-file global\n server-template s 2 _http._tcp.example\n \
         server-template h 2 a.example:80\nglobal\n server-state-file /state\n",
    );
    fixture.expect(&["-", "203.0.113.1:81", "-", "203.0.113.1:80"]);
}

#[test]
fn a_service_may_be_an_alias() {
    Fixture::start(" server-template s 1 _alias._tcp.example\n").expect(&["203.0.113.1:81"]);
}

#[test]
fn record_of_another_name_is_ignored() {
    let fixture = Fixture::start(" server s stray.example:80 resolve-prefer ipv4\n");
    fixture.expect(&["203.0.113.1:80"]);
}

#[test]
fn truncated_srv_response_is_used_if_tcp_is_refused() {
    Fixture::start(" server-template s 1 _cut._tcp.example\n").expect(&["203.0.113.1:81"]);
}

#[test]
fn truncated_srv_response_is_used_if_tcp_times_out() {
    let mut silent = None;
    let lines = |port: u16| {
        silent = TcpListener::bind(("127.0.0.1", port)).ok();
        format!("nameserver n 127.0.0.1:{port}\n timeout retry 60s")
    };
    Fixture::with_resolvers(lines, " server-template s 1 _cut._tcp.example\n")
        .expect(&["203.0.113.1:81"]);
    drop(silent);
}

#[test]
fn special_use_names_are_queried_too() {
    let fixture = Fixture::start(" server a localhost:80\n server b app.localhost:80\n");
    fixture.expect(&["203.0.113.1:80"; 2]);
}

#[test]
fn late_response_to_an_earlier_try_is_accepted() {
    let tries = "timeout retry 60ms\n resolve_retries 100";
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n {tries}");
    let fixture = Fixture::with_resolvers(lines, " server s slow.example:80 resolve-prefer ipv4\n");
    fixture.expect(&["203.0.113.1:80"]);
}

#[test]
fn servers_of_one_name_get_the_family_that_each_prefers() {
    let fixture = Fixture::start(
        " server a dual.example:80 resolve-prefer ipv6\n server b dual.example:80 resolve-prefer ipv4\n\
         server c a.example:80 resolve-prefer ipv4\n server d a.example:80 resolve-prefer ipv6\n",
    );
    fixture.expect(&["[2001:db8::1]:80", "203.0.113.1:80", "203.0.113.1:80", "-"]);
}

#[test]
fn a_query_timeout_moves_no_server_to_the_other_family() {
    let once = "hold timeout 1h\n timeout retry 100ms\n resolve_retries 1";
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n {once}");
    let fixture =
        Fixture::with_resolvers(lines, " server s dual.mute.example:80 resolve-prefer ipv4\n");
    fixture.expect(&["203.0.113.1:80"]);
    *fixture.zone.lock().expect("not poisoned") = None;
    std::thread::sleep(Duration::from_millis(600));
    fixture.expect(&["203.0.113.1:80"]);
}

#[test]
fn only_the_accepted_family_is_queried() {
    let fixture = Fixture::start(" server s dual.example:80\nglobal\n dns-accept-family ipv4\n");
    fixture.expect(&["203.0.113.1:80"]);
}

#[test]
fn ipv6_is_not_queried_automatically_without_a_route() {
    testkit::in_namespaces(testkit::CloneFlags::CLONE_NEWNET, || {
        for line in ["dns-accept-family auto", "setenv STANDFAST_HAPROXY_VERSION 3.3"] {
            let fixture = Fixture::start(&format!(" server s dual.example:80\nglobal\n {line}\n"));
            fixture.expect(&["203.0.113.1:80"]);
        }
    });
}

#[test]
fn a_negative_response_counts_although_another_name_server_is_silent() {
    let silent = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let at = silent.local_addr().expect("an address");
    // The test would time out before all these tries are used.
    let retries = "timeout retry 200ms\n resolve_retries 1000";
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n nameserver down {at}\n {retries}");
    let fixture = Fixture::with_resolvers(lines, " server s a.example:80\n");
    fixture.expect(&["203.0.113.1:80"]);
    *fixture.zone.lock().expect("not poisoned") = None;
    fixture.expect(&["-"]);
}

#[test]
fn tcp_only_name_server_with_few_workers_resolves_all_names() {
    let work = |listener: TcpListener, port: u16| {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let (mut length, mut buffer) = ([0; 2], [0; 4096]);
        for mut stream in listener.incoming().flatten() {
            while stream.read_exact(&mut length).is_ok() {
                let query = &mut buffer[..u16::from_be_bytes(length).into()];
                stream.read_exact(query).expect("a query");
                socket.send_to(query, ("127.0.0.1", port)).expect("a name server");
                let length = socket.recv(&mut buffer).expect("a response");
                let _ =
                    stream.write_all(&[&(length as u16).to_be_bytes(), &buffer[..length]].concat());
            }
        }
    };
    let lines = |port| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        for _ in 0..10 {
            let listener = listener.try_clone().expect("a descriptor");
            std::thread::spawn(move || work(listener, port));
        }
        format!("nameserver n tcp@{}", listener.local_addr().expect("an address"))
    };
    let servers: Vec<_> = (0..15).map(|it| format!(" server s{it} h{it}.example:80\n")).collect();
    Fixture::with_resolvers(lines, &servers.concat()).expect(&["203.0.113.1:80"; 15]);
}

#[test]
fn a_server_whose_name_was_lost_during_a_reload_comes_back() {
    let fixture = Fixture::start(" server s a.example:80\n");
    fixture.expect(&["203.0.113.1:80"]);
    // The server of the new configuration has the address, and shares its health with the one that has lost it.
    let generation = fixture.proxy.generation();
    let (proxy, lost) = (&generation.proxies[0], proxy_select::health::Event::Resolved(false));
    proxy_core::state::health::report_event(&generation, proxy, &proxy.servers[0], lost, None);
    for last in [2, 3] {
        *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, last));
        fixture.expect(&[&format!("203.0.113.{last}:80")]);
    }
    let output = fixture.command("show stat be 4 -1");
    assert!(output.contains(",no check,"), "{output}");
}

#[test]
fn backends_with_the_same_name_and_family_share_one_query() {
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n timeout resolve 1h");
    let backends = [(81, 4), (82, 6), (83, 4)].map(|(port, family)| {
        format!(
            "backend b{port}\n server s dual.example:{port} resolvers r init-addr none \
             resolve-prefer ipv{family}\n"
        )
    });
    let fixture = Fixture::with_resolvers(lines, &backends.concat());
    fixture.expect(&["203.0.113.1:81", "[2001:db8::1]:82", "203.0.113.1:83"]);
    let output = fixture.command("show resolvers").replace(' ', "");
    assert!(output.contains("sent:2\n"), "{output}");
}

#[test]
fn new_backend_gets_no_stale_response() {
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n timeout resolve 1h");
    let servers =
        " server s a.example:80\nbackend b\n server s b.example:81 resolvers r init-addr none\n";
    let fixture = Fixture::with_resolvers(lines, servers);
    fixture.expect(&["203.0.113.1:80", "203.0.113.1:81"]);
    *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, 2));
    fixture.command("set server b/s fqdn a.example");
    fixture.expect(&["203.0.113.1:80", "203.0.113.2:81"]);
}

#[test]
fn failed_query_is_retried_before_the_next_round() {
    let times = "timeout resolve 1h\n timeout retry 300ms";
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n {times}");
    Fixture::with_resolvers(lines, " server s busy.example:80\n").expect(&["203.0.113.1:80"]);
}

#[test]
fn names_of_a_disabled_backend_are_not_queried() {
    let servers = " disabled\n server s a.example:80\nbackend b\n \
                   server s a.example:81 resolvers r init-addr none\n";
    Fixture::start(servers).expect(&["-", "203.0.113.1:81"]);
}

#[test]
fn a_backend_is_not_empty_while_its_only_server_gets_another_srv_record() {
    let fixture = Fixture::start(" server-template only 1 _pods._tcp.example\n");
    let outages = [1, 2, 3].map(|host| {
        *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, host));
        fixture.expect(&[&format!("203.0.113.{host}:81")]);
        fixture.proxy.generation().proxies[0].outages.count.load(Ordering::Relaxed)
    });
    assert_eq!(outages[1], outages[2]);
}

#[test]
fn the_host_of_a_new_srv_record_does_not_inherit_the_health_of_the_last_one() {
    let fixture = Fixture::start(
        " server-template only 1 _pods._tcp.a.example\n server-template two 2 _pods._tcp.b.example\n \
         server-template same 2 _http._tcp.example\n",
    );
    let [old, new] = ["203.0.113.1:81", "203.0.113.2:81"];
    fixture.expect(&[old, old, "-", old, "-"]);
    fixture.command("set server be/only1 health down");
    *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, 2));
    fixture.expect(&[new, "-", new, new, "-"]);
    let output = fixture.command("show stat be 4 -1");
    assert!(!output.contains(",DOWN,"), "{output}");
}

#[test]
fn each_srv_record_is_one_server_also_where_addresses_may_be_shared() {
    let fixture =
        Fixture::start(" server-template s 3 _pair._tcp.example resolve-opts allow-dup-ip\n");
    fixture.expect(&["203.0.113.1:81", "203.0.113.2:81", "-"]);
}

#[test]
fn a_server_follows_the_host_of_its_srv_record() {
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n hold obsolete 1h");
    let fixture = Fixture::with_resolvers(lines, " server-template s 3 _pair._tcp.example\n");
    for [other, own] in [[2, 1], [1, 2], [2, 3]] {
        *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, own));
        fixture.expect(&[&format!("203.0.113.{own}:81"), &format!("203.0.113.{other}:81"), "-"]);
    }
}

#[test]
fn a_new_srv_record_does_not_get_the_server_that_was_drained_for_another() {
    let fixture = Fixture::start(" server-template s 3 _pods._tcp.example\n");
    let resolve_to =
        |host| *fixture.zone.lock().expect("not poisoned") = Some([203, 0, 113, host].into());
    fixture.expect(&["203.0.113.1:81", "-", "-"]);
    fixture.command("set server be/s1 state drain");
    resolve_to(2);
    fixture.expect(&["-", "203.0.113.2:81", "-"]);
    resolve_to(3);
    fixture.expect(&["-", "-", "203.0.113.3:81"]);
}

#[test]
fn the_host_of_an_srv_record_is_reached_in_the_preferred_network() {
    let fixture =
        Fixture::start(" server-template s 1 _extra._tcp.example resolve-net 203.0.113.10/31\n");
    fixture.expect(&["203.0.113.10:81"]);
}

#[test]
fn a_server_that_gets_its_address_is_checked_without_waiting_for_downinter() {
    let check = "check addr 127.0.0.1 port 1 inter 10ms downinter 1h";
    let fixture =
        Fixture::start(&format!(" server s slow.example:80 resolve-prefer ipv4 {check}\n"));
    let until = Instant::now() + Duration::from_secs(10);
    while !fixture.command("show stat be 4 -1").contains(",DOWN,") {
        assert!(Instant::now() < until, "it was not checked");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn an_srv_record_that_comes_back_gets_its_server_again() {
    let fixture = Fixture::start(" server-template s 2 _http._tcp.example\n");
    fixture.expect(&["203.0.113.1:81", "-"]);
    fixture.command("set server be/s1 state maint");
    *fixture.zone.lock().expect("not poisoned") = None;
    fixture.expect(&["-", "-"]);
    *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, 2));
    fixture.expect(&["203.0.113.2:81", "-"]);
}

#[test]
fn a_host_that_has_moved_since_the_state_file_keeps_its_server() {
    let fixture = Fixture::start(
        " load-server-state-from-file global\n server-template m 2 _moved._tcp.example\n\
         global\n server-state-file /state\n",
    );
    fixture.expect(&["-", "203.0.113.1:81"]);
}

#[test]
fn a_host_with_several_addresses_stays_at_that_of_the_state_file() {
    let fixture = Fixture::start(
        " load-server-state-from-file global\n server-template t 1 _extra._tcp.example init-addr last\n\
         global\n server-state-file /state\n",
    );
    // The port shows that a response has arrived.
    fixture.expect(&["203.0.113.10:81"]);
}

#[test]
fn one_name_server_may_have_an_srv_record_and_another_one_its_host() {
    let other = name_server(Zone::default());
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n nameserver o 127.0.0.1:{other}");
    Fixture::with_resolvers(lines, " server-template s 1 _apart._tcp.example\n")
        .expect(&["203.0.113.1:81"]);
}

#[test]
fn srv_records_with_a_slow_host_win_over_a_negative_response() {
    let other = name_server(Zone::default());
    let more = format!("nameserver o 127.0.0.1:{other}\n timeout retry 200ms");
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n {more}");
    let fixture = Fixture::with_resolvers(
        lines,
        " server-template s 2 _half._tcp.example resolve-prefer ipv4\n",
    );
    fixture.expect(&["203.0.113.1:81", "203.0.113.2:81"]);
}

#[test]
fn a_failed_check_connection_triggers_a_query_after_hold_valid() {
    let times = "timeout resolve 1h\n hold valid 10ms";
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n {times}");
    let fixture = Fixture::with_resolvers(
        lines,
        " server s a.example:80 check addr 127.0.0.1 port 1 inter 50ms\n",
    );
    fixture.expect(&["203.0.113.1:80"]);
    *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, 2));
    fixture.expect(&["203.0.113.2:80"]);
}

#[test]
fn addresses_that_were_lost_with_their_name_do_not_come_back_with_it() {
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n hold obsolete 1h");
    let fixture = Fixture::with_resolvers(lines, " server-template s 2 a.example:80\n");
    fixture.expect(&["203.0.113.1:80", "-"]);
    for last in [2, 3] {
        *fixture.zone.lock().expect("not poisoned") = None;
        fixture.expect(&["-", "-"]);
        *fixture.zone.lock().expect("not poisoned") = Some(Ipv4Addr::new(203, 0, 113, last));
        fixture.expect(&[&format!("203.0.113.{last}:80"), "-"]);
    }
}

#[test]
fn all_srv_records_of_a_long_response_are_used() {
    let lines = |port| format!("nameserver n 127.0.0.1:{port}\n accepted_payload_size 65535");
    Fixture::with_resolvers(lines, " server-template s 1 _many._tcp.x\n")
        .expect(&["203.0.113.1:81"]);
}

/// How often the source port changes in 20 queries, if `spoil` modifies the first response to each.
fn changes_of_port(spoil: fn(&mut Message)) -> usize {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    let address = socket.local_addr().expect("an address");
    let _fixture =
        Fixture::with_resolvers(|_| format!("nameserver n {address}"), " server s a.example:80\n");
    let (mut buffer, mut ports) = ([0; 512], Vec::new());
    for _ in 0..20 {
        let (length, from) = socket.recv_from(&mut buffer).expect("a query");
        let mut right = Message::from_vec(&buffer[..length]).expect("a query").into_response();
        let query = right.queries[0].clone();
        if query.query_type() == RecordType::A {
            let data = RData::A(Ipv4Addr::LOCALHOST.into());
            right.add_answer(Record::from_rdata(query.name().clone(), 1, data));
        }
        let mut first = right.clone();
        spoil(&mut first);
        socket.send_to(&first.to_vec().expect("a response"), from).expect("sent");
        if first.id != right.id {
            socket.send_to(&right.to_vec().expect("a response"), from).expect("sent");
        }
        ports.push(from.port());
    }
    ports.dedup();
    ports.len() - 1
}

#[test]
fn name_keeps_its_source_port_while_queries_succeed() {
    assert!(changes_of_port(|_| {}) < 5);
    assert!(changes_of_port(|it| it.metadata.id ^= 1) > 10);
    assert!(changes_of_port(|it| it.metadata.response_code = ResponseCode::Refused) > 10);
    assert!(changes_of_port(|it| it.metadata.response_code = ResponseCode::NXDomain) > 10);
    assert!(changes_of_port(|it| it.answers.clear()) > 5);
}

#[test]
fn a_query_does_not_spend_all_its_tries_on_a_reused_port() {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    let address = socket.local_addr().expect("an address");
    let lines = |_| format!("nameserver n {address}\n resolve_retries 20");
    let _fixture = Fixture::with_resolvers(lines, " server s a.example:80\n");
    let (mut buffer, mut last) = ([0; 512], None);
    let kept = (0..20).find_map(|_| {
        let (length, from) = socket.recv_from(&mut buffer).expect("a query");
        if last.replace(from) == Some(from) {
            return Some(from);
        }
        let answer = Message::from_vec(&buffer[..length]).expect("a query").into_response();
        socket.send_to(&answer.to_vec().expect("a response"), from).expect("sent");
        None
    });
    let kept = kept.expect("a port that is used again");
    assert!((0..3).any(|_| socket.recv_from(&mut buffer).expect("a query").1 != kept));
}
