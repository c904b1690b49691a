//! `mode udp` between real sockets on loopback.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use socket2::{Domain, Socket, Type};
use standfast_proxy_admin::listen;
use standfast_proxy_admin::run::{self, Cause, Proxy};

/// The bound of every wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Responds to each datagram with its own name and the datagram's length, in two datagrams. Returns its port.
fn server(name: &'static str) -> u16 {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let port = socket.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        let mut buffer = [0; 65536];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            for response in [name.to_owned(), length.to_string()] {
                let _ = socket.send_to(response.as_bytes(), client);
            }
        }
    });
    port
}

/// Starts a proxy, and returns it with its port.
fn proxy() -> (Proxy, u16) {
    // Sessions must outlast the pauses of a busy machine.
    proxy_for(server("a"), server("b"), "2s")
}

/// Like [`proxy`], with these server ports and this idle timeout.
fn proxy_for(a: u16, b: u16, idle_timeout: &str) -> (Proxy, u16) {
    proxy_with(a, b, idle_timeout, "")
}

/// Like [`proxy_for`], with more lines in its section.
fn proxy_with(a: u16, b: u16, idle_timeout: &str, lines: &str) -> (Proxy, u16) {
    let port = testkit::reserve_port();
    let text = format!(
        "defaults\n timeout connect 1s\n timeout client {idle_timeout}\n timeout server {idle_timeout}\n timeout tunnel 1h\n\
         listen dns\n mode udp\n bind 0.0.0.0:{port}\n tcp-request connection reject if {{ src 127.0.0.9 }}\n \
         server a 127.0.0.1:{a}\n server b 127.0.0.1:{b}\n{lines}"
    );
    let path = PathBuf::from("haproxy.cfg");
    let files = Memory::new().with(&path, text.as_bytes());
    let loaded = haproxy_cfg::load(&[path], &Options::default(), &files);
    let config = loaded.config.expect("a configuration");
    let listeners = listen::bind(&config).expect("the port is free");
    let options = run::Options { maxconn: 100, quiet: true, ..run::Options::default() };
    (Proxy::start(config, options, listeners).expect("a proxy"), port)
}

/// A client that receives only from the address that it sends to.
fn client(own: &str, port: u16) -> UdpSocket {
    let socket = UdpSocket::bind((own, 0)).expect("a port");
    socket.connect(("127.0.0.2", port)).expect("an address");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    socket
}

fn receive(socket: &UdpSocket) -> String {
    let mut buffer = [0; 100];
    let length = socket.recv(&mut buffer).expect("a response");
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

fn exchange(socket: &UdpSocket, length: usize) -> (String, String) {
    socket.send(&vec![b'x'; length]).expect("sent");
    (receive(socket), receive(socket))
}

#[test]
fn client_stays_with_its_server_until_the_idle_timeout() {
    let (proxy, port) = proxy();
    let expected = |name: &str, length: usize| (name.to_owned(), length.to_string());
    let (one, two) = (client("127.0.0.1", port), client("127.0.0.1", port));
    assert_eq!(exchange(&one, 5), expected("a", 5));
    assert_eq!(exchange(&two, 9000), expected("b", 9000));
    // Datagrams sent back to back stay separate.
    one.send(b"1").expect("sent");
    one.send(b"22").expect("sent");
    let mut received: Vec<_> = (0..4).map(|_| receive(&one)).collect();
    received.sort();
    assert_eq!(received, ["1", "2", "a", "a"]);

    let refused = client("127.0.0.9", port);
    refused.send(b"x").expect("sent");
    refused.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
    let nothing = refused.recv(&mut [0; 100]).expect_err("a rule refuses it");
    assert!(matches!(nothing.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{nothing}");

    let dns = &proxy.generation().proxies[0];
    let started = Instant::now();
    while dns.front.sessions.load(Ordering::Relaxed) > 0 {
        assert!(started.elapsed() < TIMEOUT, "sessions do not end");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(dns.front.client_aborts.load(Ordering::Relaxed), 0, "silence is no error");
    // The same client gets a new session, with the next server.
    assert_eq!(exchange(&two, 3), expected("a", 3));
}

#[test]
fn a_session_outlives_the_socket_that_listens() {
    let (proxy, port) = proxy();
    let (old, other) = (client("127.0.0.1", port), client("127.0.0.1", port));
    let server = exchange(&old, 5).0;
    proxy.soft_stop();
    let started = Instant::now();
    // This address is taken as long as the wildcard socket is open.
    while let Err(error) = UdpSocket::bind(("127.0.0.3", port)) {
        assert!(started.elapsed() < TIMEOUT, "{error}");
        std::thread::sleep(Duration::from_millis(5));
    }
    // The next process listens on the same address.
    let next = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a socket");
    next.set_reuse_port(true).expect("address reuse is enabled");
    let address = std::net::SocketAddr::from(([127, 0, 0, 2], port));
    next.bind(&address.into()).expect("the address is shared");
    let next = UdpSocket::from(next);
    next.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    assert_eq!(exchange(&old, 7), (server, "7".to_owned()));
    other.send(b"new").expect("sent");
    assert_eq!(next.recv(&mut [0; 100]).expect("a new client"), 3);
    while !proxy.is_idle() {
        assert!(started.elapsed() < TIMEOUT, "sessions do not end");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn an_active_client_follows_a_reload_to_another_server() {
    let port = testkit::reserve_port();
    let (a, b) = (server("a"), server("b"));
    let load = |servers: &str| {
        let text = format!(
            "listen logs\n mode udp\n bind 0.0.0.0:{port}\n timeout connect 1s\n timeout client 1h\n \
             timeout server 1h\n {servers}\n"
        );
        let files = Memory::new().with("/cfg", text.as_bytes());
        haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files)
            .config
            .expect("a configuration")
    };
    let config = load(&format!("server one 127.0.0.1:{a}"));
    let listeners = listen::bind(&config).expect("the port is free");
    let options = run::Options { maxconn: 100, quiet: true, ..run::Options::default() };
    let proxy = Proxy::start(config, options, listeners.clone()).expect("a proxy");
    let client = client("127.0.0.1", port);
    assert_eq!(exchange(&client, 1).0, "a");
    client.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
    let changes = [
        (format!("server one 127.0.0.1:{b}"), b'b'),
        (format!("server one 127.0.0.1:{b} disabled\n server two 127.0.0.1:{a}"), b'a'),
    ];
    for (servers, name) in changes {
        proxy.reload(load(&servers), listeners.clone(), None, Cause::Reload).expect("a reload");
        let (started, mut received) = (Instant::now(), [0]);
        while received != [name] {
            assert!(started.elapsed() < TIMEOUT, "the client did not move after: {servers}");
            client.send(b"x").expect("sent");
            while received != [name] && client.recv(&mut received).is_ok() {}
        }
    }
    // The session does not survive a ban either.
    let ban = format!("server two 127.0.0.1:{a}\n tcp-request connection reject");
    proxy.reload(load(&ban), listeners.clone(), None, Cause::Reload).expect("a reload");
    let started = Instant::now();
    while proxy.generation().proxies[0].back.sessions.load(Ordering::Relaxed) > 0 {
        assert!(started.elapsed() < TIMEOUT, "the banned client is still served");
        client.send(b"x").expect("sent");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_client_without_responses_leaves_a_stopping_process() {
    let mute = UdpSocket::bind("127.0.0.1:0").expect("a port");
    mute.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let at = mute.local_addr().expect("an address").port();
    let (proxy, port) = proxy_for(at, at, "300ms");
    let client = client("127.0.0.1", port);
    client.send(b"x").expect("sent");
    mute.recv(&mut [0]).expect("the datagram is forwarded");
    proxy.soft_stop();
    let started = Instant::now();
    while !proxy.is_idle() {
        assert!(started.elapsed() < TIMEOUT, "the session does not end");
        // Sending fails once the socket is closed.
        let _ = client.send(b"x");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn reaching_maxconn_is_journalled() {
    let (proxy, port) = proxy();
    let (sender, records) = std::sync::mpsc::channel();
    let keep = move |record, _| drop(sender.send(format!("{record:?}")));
    proxy.start_journal(Box::new(keep)).expect("a thread");
    proxy.generation().proxies[0].maxconn.store(1, Ordering::Relaxed);
    let started = Instant::now();
    while !records.try_iter().any(|record| record.contains("maxconn-reached")) {
        assert!(started.elapsed() < TIMEOUT, "the journal has no maxconn-reached event");
        client("127.0.0.1", port).send(b"x").expect("sent");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until the first frontend has this many sessions.
fn wait_for_sessions(proxy: &Proxy, count: u32) {
    let started = Instant::now();
    while proxy.generation().proxies[0].front.sessions.load(Ordering::Relaxed) != count {
        assert!(started.elapsed() < TIMEOUT, "the sessions are not {count}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn idlest_session_of_any_listener_is_evicted_but_not_for_a_rejected_client() {
    let other_port = testkit::reserve_port();
    let lines = format!(
        " maxconn 2\n bind 0.0.0.0:{other_port}\n balance roundrobin\nglobal\n nbthread 2\n"
    );
    let (proxy, port) = proxy_with(server("a"), server("b"), "1h", &lines);
    let started = || proxy.generation().proxies[0].back.connects.load(Ordering::Relaxed);
    let (busy, idle) = (client("127.0.0.1", port), client("127.0.0.1", other_port));
    assert_eq!([&busy, &idle, &busy].map(|it| exchange(it, 1).0), ["a", "b", "a"]);

    let new = client("127.0.0.1", port);
    assert_eq!(exchange(&new, 1).0, "a");
    wait_for_sessions(&proxy, 2);
    client("127.0.0.9", port).send(b"x").expect("sent");
    assert_eq!([&busy, &new].map(|it| exchange(it, 1).0), ["a", "a"]);
    wait_for_sessions(&proxy, 2);
    assert_eq!([&busy, &new].map(|it| exchange(it, 1).0), ["a", "a"]);
    assert_eq!(started(), 3, "only the idle client has lost its session");
    assert_eq!(exchange(&idle, 1).0, "b");
    assert_eq!(started(), 4);
}

#[test]
fn sessions_use_no_limit_of_the_process() {
    let web = testkit::reserve_port();
    let lines = format!(
        "global\n maxconn 100\n maxconnrate 2\n maxsessrate 2\n\
         frontend web\n mode http\n bind 127.0.0.1:{web}\n http-request return status 204\n"
    );
    let (proxy, port) = proxy_with(server("a"), server("b"), "1h", &lines);
    let clients: Vec<_> = (0..150).map(|_| client("127.0.0.1", port)).collect();
    assert!(clients.iter().all(|it| exchange(it, 3).1 == "3"));
    wait_for_sessions(&proxy, 100);
    let process = &proxy.generation().process;
    assert_eq!((process.connection_rate.read(), process.session_rate.read()), (0, 0));

    let mut browser = TcpStream::connect(("127.0.0.1", web)).expect("a connection");
    browser.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    browser.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").expect("sent");
    let mut response = [0; 12];
    browser.read_exact(&mut response).expect("a response");
    assert_eq!(&response, b"HTTP/1.1 204");
}

#[test]
fn a_reload_keeps_sessions_in_the_budget_and_can_lower_it() {
    let (port, at) = (testkit::reserve_port(), server("a"));
    let load = |maxconn: u32| {
        let text = format!(
            "listen dns\n mode udp\n bind 0.0.0.0:{port}\n maxconn {maxconn}\n timeout connect 1s\n \
             timeout client 1h\n timeout server 1h\n server a 127.0.0.1:{at}\n"
        );
        let files = Memory::new().with("/cfg", text.as_bytes());
        haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files)
            .config
            .expect("a configuration")
    };
    let listeners = listen::bind(&load(150)).expect("the port is free");
    let options = run::Options { maxconn: 100, quiet: true, ..run::Options::default() };
    let proxy = Proxy::start(load(150), options, listeners.clone()).expect("a proxy");
    let clients: Vec<_> = (0..150).map(|_| client("127.0.0.1", port)).collect();
    assert!(clients.iter().all(|it| exchange(it, 1).0 == "a"));
    wait_for_sessions(&proxy, 150);
    proxy.reload(load(3), listeners, None, Cause::Reload).expect("a reload");
    assert_eq!(exchange(&client("127.0.0.1", port), 1).0, "a");
    wait_for_sessions(&proxy, 3);
}

#[test]
fn a_reload_does_not_apply_a_limit_to_admitted_clients() {
    reload_bans_one("", "tcp-request connection reject if { src 127.0.0.9 }");
}

#[test]
fn a_reloaded_list_bans_a_client_that_add_acl_put_in_the_old_list() {
    let rule = "tcp-request connection reject if { src -f /banned }";
    reload_bans_one(rule, rule);
}

#[test]
fn list_bans_a_client_when_combined_with_a_mask_or_a_limit() {
    for condition in [
        "if { src,ipmask(32) -f /banned }",
        "if { src -f /banned } || { src_conn_cnt ge 1 }",
        "unless !{ src -f /banned } { src_conn_cnt lt 1 }",
    ] {
        let rule = format!("tcp-request connection reject {condition}");
        reload_bans_one(&rule, &rule);
    }
}

#[test]
fn limit_behind_a_map_bans_no_client() {
    let rules = "tcp-request connection reject if { src -f /banned }\n \
                 tcp-request connection reject if { src,map_ip_ip(/groups),table_conn_cnt ge 1 }";
    reload_bans_one(rules, rules);
}

#[test]
fn destination_changed_by_a_later_rule_bans_no_client() {
    let rules = "tcp-request connection reject if { src -f /banned }\n \
                 tcp-request connection reject unless { dst 127.0.0.2 }\n \
                 tcp-request connection set-dst ipv4(127.0.0.3)";
    reload_bans_one(rules, rules);
}

#[test]
fn a_reload_does_not_count_a_session_again() {
    let rules = "tcp-request connection reject if { src -f /banned }\n \
                 tcp-request connection reject if { src_inc_gpc0 gt 2 }";
    reload_bans_one(rules, rules);
}

/// Two clients have filled their limits, and a reload from one rule to the other bans 127.0.0.9.
fn reload_bans_one(old: &str, new: &str) {
    let port = testkit::reserve_port();
    let at = server("a");
    let load = |ban: &str, list: &str| {
        let text = format!(
            "listen game\n mode udp\n bind 0.0.0.0:{port}\n timeout connect 1s\n timeout client 1h\n \
             timeout server 1h\n stick-table type ip size 9 store conn_cnt,gpc0\n \
             tcp-request connection reject if {{ src_conn_cnt ge 1 }}\n {ban}\n \
             tcp-request connection track-sc0 src\n server a 127.0.0.1:{at}\n"
        );
        let files = Memory::new().with("/cfg", text.as_bytes()).with("/banned", list.as_bytes());
        let files = files.with("/groups", "127.0.0.1 127.0.0.1\n");
        haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files)
            .config
            .expect("a configuration")
    };
    let listeners = listen::bind(&load(old, "")).expect("the port is free");
    let options = run::Options { maxconn: 100, quiet: true, ..run::Options::default() };
    let proxy = Proxy::start(load(old, ""), options, listeners.clone()).expect("a proxy");
    let (stays, banned) = (client("127.0.0.1", port), client("127.0.0.9", port));
    assert_eq!(exchange(&stays, 1).0, "a");
    assert_eq!(exchange(&banned, 1).0, "a");
    if !old.is_empty() {
        let generation = proxy.generation();
        let rule = &generation.proxies[0].config.connection_rules[1];
        let (_, patterns) = rule.condition.iter().find_map(|it| it.tests().next()).expect("an ACL");
        patterns.lists().next().expect("a list").add("127.0.0.9", None).expect("an address");
    }
    proxy.reload(load(new, "127.0.0.9\n"), listeners, None, Cause::Reload).expect("a reload");
    let started = Instant::now();
    while proxy.generation().proxies[0].back.sessions.load(Ordering::Relaxed) > 1 {
        assert!(started.elapsed() < TIMEOUT, "both are still served");
        banned.send(b"x").expect("sent");
        std::thread::sleep(Duration::from_millis(5));
    }
    // This session is the older one, so its re-evaluation is due too.
    for _ in 0..3 {
        assert_eq!(exchange(&stays, 1).0, "a");
    }
}

#[test]
fn the_next_datagram_after_a_closed_port_goes_to_another_server() {
    // It keeps its port, and takes nothing but its own datagrams.
    let closed = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let own = closed.local_addr().expect("an address");
    closed.connect(own).expect("a peer");
    let (proxy, port) = proxy_for(own.port(), server("b"), "1h");
    let client = client("127.0.0.1", port);
    client.send(b"x").expect("sent");
    let (started, generation) = (Instant::now(), proxy.generation());
    let (front, back) = (&generation.proxies[0].front, &generation.proxies[0].back);
    while back.connects.load(Ordering::Relaxed) == 0 || front.sessions.load(Ordering::Relaxed) > 0 {
        assert!(started.elapsed() < TIMEOUT, "the session stays");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(exchange(&client, 1).0, "b");
}

#[test]
fn responses_stay_separate_while_a_rule_waits_for_more() {
    let rules = " tcp-response inspect-delay 2s\n tcp-response content reject if { res.payload(0,9) -m str forbidden }\n";
    let (_proxy, port) = proxy_with(server("a"), server("b"), "1h", rules);
    assert_eq!(exchange(&client("127.0.0.1", port), 5), ("a".to_owned(), "5".to_owned()));
}
