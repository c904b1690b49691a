//! `mode udp` between real sockets on loopback.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use socket2::{Domain, Socket, Type};
use standfast_proxy::listen;
use standfast_proxy::run::{self, Cause, Proxy};

/// The bound of every wait.
const PATIENCE: Duration = Duration::from_secs(30);

/// Responds to each datagram with its own name and the datagram's length, in two datagrams. Returns its port.
fn server(name: &'static str) -> u16 {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let port = socket.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        let mut room = [0; 65536];
        while let Ok((length, client)) = socket.recv_from(&mut room) {
            for answer in [name.to_owned(), length.to_string()] {
                let _ = socket.send_to(answer.as_bytes(), client);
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

/// Likewise, with these server ports and this idle timeout.
fn proxy_for(a: u16, b: u16, silence: &str) -> (Proxy, u16) {
    proxy_with(a, b, silence, "")
}

/// Likewise, with more lines in its section.
fn proxy_with(a: u16, b: u16, silence: &str, lines: &str) -> (Proxy, u16) {
    let port = testkit::reserve_port();
    let text = format!(
        "defaults\n timeout connect 1s\n timeout client {silence}\n timeout server {silence}\n timeout tunnel 1h\n\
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
    socket.set_read_timeout(Some(PATIENCE)).expect("a time-out");
    socket
}

fn hear(socket: &UdpSocket) -> String {
    let mut room = [0; 100];
    let length = socket.recv(&mut room).expect("an answer");
    String::from_utf8_lossy(&room[..length]).into_owned()
}

fn ask(socket: &UdpSocket, length: usize) -> (String, String) {
    socket.send(&vec![b'x'; length]).expect("sent");
    (hear(socket), hear(socket))
}

#[test]
fn a_client_stays_with_its_server_until_it_falls_silent() {
    let (proxy, port) = proxy();
    let said = |name: &str, length: usize| (name.to_owned(), length.to_string());
    let (one, two) = (client("127.0.0.1", port), client("127.0.0.1", port));
    assert_eq!(ask(&one, 5), said("a", 5));
    assert_eq!(ask(&two, 9000), said("b", 9000));
    // Datagrams sent back to back stay separate.
    one.send(b"1").expect("sent");
    one.send(b"22").expect("sent");
    let mut heard: Vec<_> = (0..4).map(|_| hear(&one)).collect();
    heard.sort();
    assert_eq!(heard, ["1", "2", "a", "a"]);

    let refused = client("127.0.0.9", port);
    refused.send(b"x").expect("sent");
    refused.set_read_timeout(Some(Duration::from_millis(200))).expect("a time-out");
    let nothing = refused.recv(&mut [0; 100]).expect_err("a rule refuses it");
    assert!(matches!(nothing.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{nothing}");

    let dns = &proxy.world().proxies[0];
    let began = Instant::now();
    while dns.front.sessions.load(Ordering::Relaxed) > 0 {
        assert!(began.elapsed() < PATIENCE, "sessions do not end");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(dns.front.client_aborts.load(Ordering::Relaxed), 0, "silence is no error");
    // The same client gets a new session, with the next server.
    assert_eq!(ask(&two, 3), said("a", 3));
}

#[test]
fn a_session_outlives_the_socket_that_listens() {
    let (proxy, port) = proxy();
    let (old, other) = (client("127.0.0.1", port), client("127.0.0.1", port));
    let server = ask(&old, 5).0;
    proxy.soft_stop();
    let began = Instant::now();
    // This address is taken as long as the wildcard socket is open.
    while let Err(error) = UdpSocket::bind(("127.0.0.3", port)) {
        assert!(began.elapsed() < PATIENCE, "{error}");
        std::thread::sleep(Duration::from_millis(5));
    }
    // The next process listens on the same address.
    let next = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a socket");
    next.set_reuse_port(true).expect("it may be shared");
    let address = std::net::SocketAddr::from(([127, 0, 0, 2], port));
    next.bind(&address.into()).expect("the address is shared");
    let next = UdpSocket::from(next);
    next.set_read_timeout(Some(PATIENCE)).expect("a time-out");
    assert_eq!(ask(&old, 7), (server, "7".to_owned()));
    other.send(b"new").expect("sent");
    assert_eq!(next.recv(&mut [0; 100]).expect("a new client"), 3);
    while !proxy.is_idle() {
        assert!(began.elapsed() < PATIENCE, "sessions do not end");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_client_that_goes_on_follows_a_reload_to_another_server() {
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
    assert_eq!(ask(&client, 1).0, "a");
    client.set_read_timeout(Some(Duration::from_millis(100))).expect("a time-out");
    let changes = [
        (format!("server one 127.0.0.1:{b}"), b'b'),
        (format!("server one 127.0.0.1:{b} disabled\n server two 127.0.0.1:{a}"), b'a'),
    ];
    for (servers, name) in changes {
        proxy.reload(load(&servers), listeners.clone(), None, Cause::Reload).expect("a reload");
        let (began, mut heard) = (Instant::now(), [0]);
        while heard != [name] {
            assert!(began.elapsed() < PATIENCE, "it stays after: {servers}");
            client.send(b"x").expect("sent");
            while heard != [name] && client.recv(&mut heard).is_ok() {}
        }
    }
    // The session does not survive a ban either.
    let ban = format!("server two 127.0.0.1:{a}\n tcp-request connection reject");
    proxy.reload(load(&ban), listeners.clone(), None, Cause::Reload).expect("a reload");
    let began = Instant::now();
    while proxy.world().proxies[0].back.sessions.load(Ordering::Relaxed) > 0 {
        assert!(began.elapsed() < PATIENCE, "it is still served");
        client.send(b"x").expect("sent");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_client_that_gets_no_answer_leaves_a_process_that_stops() {
    let mute = UdpSocket::bind("127.0.0.1:0").expect("a port");
    mute.set_read_timeout(Some(PATIENCE)).expect("a time-out");
    let at = mute.local_addr().expect("an address").port();
    let (proxy, port) = proxy_for(at, at, "300ms");
    let client = client("127.0.0.1", port);
    client.send(b"x").expect("sent");
    mute.recv(&mut [0]).expect("it is passed on");
    proxy.soft_stop();
    let began = Instant::now();
    while !proxy.is_idle() {
        assert!(began.elapsed() < PATIENCE, "it stays");
        // Sending fails once the socket is closed.
        let _ = client.send(b"x");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn the_journal_hears_of_clients_that_are_too_many() {
    let (proxy, port) = proxy();
    let (teller, told) = std::sync::mpsc::channel();
    let keep = move |record, _| drop(teller.send(format!("{record:?}")));
    proxy.keep_events(Box::new(keep)).expect("a thread");
    proxy.world().proxies[0].maxconn.store(1, Ordering::Relaxed);
    let began = Instant::now();
    while !told.try_iter().any(|record| record.contains("maxconn-reached")) {
        assert!(began.elapsed() < PATIENCE, "nobody is told");
        client("127.0.0.1", port).send(b"x").expect("sent");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_reload_does_not_turn_a_limit_against_who_is_in() {
    reload_bans_one("", "tcp-request connection reject if { src 127.0.0.9 }");
}

#[test]
fn a_reloaded_list_bans_whom_add_acl_has_put_in_the_old_one() {
    let rule = "tcp-request connection reject if { src -f /banned }";
    reload_bans_one(rule, rule);
}

#[test]
fn a_list_bans_also_behind_a_mask_and_beside_a_limit() {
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
fn a_limit_behind_a_map_bans_nobody() {
    let rules = "tcp-request connection reject if { src -f /banned }\n \
                 tcp-request connection reject if { src,map_ip_ip(/groups),table_conn_cnt ge 1 }";
    reload_bans_one(rules, rules);
}

#[test]
fn a_destination_that_a_later_rule_has_changed_bans_nobody() {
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
    assert_eq!(ask(&stays, 1).0, "a");
    assert_eq!(ask(&banned, 1).0, "a");
    if !old.is_empty() {
        let world = proxy.world();
        let rule = &world.proxies[0].config.connection_rules[1];
        let (_, patterns) = rule.condition.iter().find_map(|it| it.tests().next()).expect("an ACL");
        patterns.lists().next().expect("a list").add("127.0.0.9", None).expect("an address");
    }
    proxy.reload(load(new, "127.0.0.9\n"), listeners, None, Cause::Reload).expect("a reload");
    let began = Instant::now();
    while proxy.world().proxies[0].back.sessions.load(Ordering::Relaxed) > 1 {
        assert!(began.elapsed() < PATIENCE, "both are still served");
        banned.send(b"x").expect("sent");
        std::thread::sleep(Duration::from_millis(5));
    }
    // This session is the older one, so its re-evaluation is due too.
    for _ in 0..3 {
        assert_eq!(ask(&stays, 1).0, "a");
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
    let (began, world) = (Instant::now(), proxy.world());
    let (front, back) = (&world.proxies[0].front, &world.proxies[0].back);
    while back.connects.load(Ordering::Relaxed) == 0 || front.sessions.load(Ordering::Relaxed) > 0 {
        assert!(began.elapsed() < PATIENCE, "the session stays");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(ask(&client, 1).0, "b");
}

#[test]
fn answers_stay_apart_where_a_rule_waits_for_more() {
    let rules = " tcp-response inspect-delay 2s\n tcp-response content reject if { res.payload(0,9) -m str forbidden }\n";
    let (_proxy, port) = proxy_with(server("a"), server("b"), "1h", rules);
    assert_eq!(ask(&client("127.0.0.1", port), 5), ("a".to_owned(), "5".to_owned()));
}
