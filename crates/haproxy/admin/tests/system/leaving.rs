//! The clients of an address that leaves the machine, on loopback. The test plays the daemon and the server.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::{Duration, Instant};

use control::proxy::{AddressAction, Flow, ProxyReply, ProxyRequest};
use haproxy_cfg::{Memory, Options};
use standfast_proxy_admin::listen::{self, Listeners};
use standfast_proxy_admin::run::{self, Cause, Proxy};
use sys::clock::Clock;

/// The bound of every wait.
const TIMEOUT: Duration = Duration::from_secs(30);
const LEAVING: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 3));
const CLOSE_ALL: AddressAction = AddressAction::Close { opened_before: u64::MAX };

/// The preface, empty `SETTINGS`, and their acknowledgement.
const H2_START: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0";
const H2_PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0abcdefgh";
const HEADERS: u8 = 1;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// A proxy with one section on both addresses. In `mode http` it responds itself to `GET /`.
struct Site {
    proxy: Proxy,
    config: String,
    listeners: Listeners,
    port: u16,
    server: TcpListener,
    log: UdpSocket,
    folder: tempfile::TempDir,
}

fn load(text: &str) -> haproxy_cfg::model::Config {
    let files = Memory::new().with("h.cfg", text);
    let loaded = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files);
    loaded.config.expect("a configuration")
}

impl Site {
    fn start(mode: &str) -> Self {
        let server = TcpListener::bind("127.0.0.1:0").expect("a port");
        let log = UdpSocket::bind("127.0.0.1:0").expect("a port");
        log.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let port = testkit::reserve_port();
        let (to, logs_to) = (server.local_addr(), log.local_addr());
        let (to, logs_to) = (to.expect("an address"), logs_to.expect("an address"));
        let rule = if mode == "http" { "http-request return status 200 if { path / }" } else { "" };
        let config = format!(
            "global\n nbthread 2\nlisten l\n mode {mode}\n bind {LEAVING}:{port},{OTHER}:{port}\n \
             option socket-stats\n timeout connect 1m\n timeout client 1h\n timeout server 1h\n \
             log {logs_to} format raw local0 info info\n log-format %ts\n {rule}\n server s {to}\n"
        );
        let listeners = listen::bind(&load(&config)).expect("the port is free");
        let options = run::Options { maxconn: 100, quiet: true, ..run::Options::default() };
        let proxy = Proxy::start(load(&config), options, listeners.clone()).expect("a proxy");
        let folder = tempfile::tempdir().expect("a folder");
        let socket = UnixListener::bind(folder.path().join("socket")).expect("a socket");
        proxy.serve_watchers(socket).expect("a thread");
        Self { proxy, config, listeners, port, server, log, folder }
    }

    /// Sends an action for [`LEAVING`], and returns the clients that it found.
    fn act(&self, action: AddressAction) -> (u32, Vec<Flow>) {
        let mut socket = UnixStream::connect(self.folder.path().join("socket"))
            .expect("the socket is reachable");
        let request = ProxyRequest::Clients { addresses: vec![LEAVING], action };
        writeln!(socket, "{}", serde_json::to_string(&request).expect("JSON"))
            .expect("the write succeeds");
        let line = BufReader::new(socket).lines().next().expect("a reply").expect("a line");
        match serde_json::from_str(&line).expect("JSON") {
            ProxyReply::Clients { count, flows } => (count, flows),
            other => panic!("{other:?}"),
        }
    }

    fn connect(&self, ip: IpAddr) -> TcpStream {
        let mut client = None;
        until("the proxy listens", || {
            client = TcpStream::connect((ip, self.port)).ok();
            client.is_some()
        });
        with_timeout(client.expect("a connection"))
    }

    fn accept(&self) -> TcpStream {
        with_timeout(self.server.accept().expect("the proxy connects").0)
    }

    /// The termination state in the next log line.
    fn logged(&self) -> String {
        let mut line = [0; 100];
        let length = self.log.recv(&mut line).expect("a log line");
        String::from_utf8_lossy(&line[..length]).trim().to_owned()
    }
}

fn with_timeout(stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    stream
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < TIMEOUT, "timeout: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("a head");
        head.extend(byte);
    }
    String::from_utf8_lossy(&head).to_lowercase()
}

/// Sends `GET /`, and returns whether the response announces the close.
fn response_closes(client: &mut TcpStream) -> bool {
    client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").expect("the connection is open");
    let head = read_head(client);
    assert!(head.starts_with("http/1.1 200"), "{head}");
    head.contains("connection: close")
}

#[track_caller]
fn expect_end(stream: &mut TcpStream) {
    if let Err(error) = stream.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}

#[track_caller]
fn expect_tunnel(client: &mut TcpStream, server: &mut TcpStream) {
    client.write_all(b"?").expect("the connection is open");
    assert_eq!(server.read(&mut [0]).expect("a byte"), 1);
    server.write_all(b"!").expect("the connection is open");
    assert_eq!(client.read(&mut [0]).expect("a byte"), 1);
}

/// An HTTP/2 `GET` of `/`, or of `/index.html`.
fn h2_request(stream: u8, is_root: bool) -> [u8; 15] {
    let path = if is_root { 0x84 } else { 0x85 };
    [0, 0, 6, HEADERS, 5, 0, 0, 0, stream, 0x82, 0x86, path, 1, 1, b'a']
}

/// The types of the next HTTP/2 frames, until each of `wanted` has arrived.
fn frames_until(client: &mut TcpStream, wanted: &[u8]) -> Vec<u8> {
    let mut types = Vec::new();
    while !wanted.iter().all(|it| types.contains(it)) {
        let mut head = [0; 9];
        client.read_exact(&mut head).expect("a frame");
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        client.read_exact(&mut payload).expect("its payload");
        types.push(head[3]);
    }
    types
}

#[test]
fn the_next_response_closes_connections_of_the_leaving_address_only() {
    let site = Site::start("http");
    let [mut moved, mut kept, mut other] = [LEAVING, LEAVING, OTHER].map(|ip| site.connect(ip));
    assert!(![&mut moved, &mut kept, &mut other].into_iter().any(response_closes));
    assert_eq!(site.act(AddressAction::Count), (2, Vec::new()));
    assert!(!response_closes(&mut moved));

    site.act(AddressAction::Leave);
    assert!(response_closes(&mut moved));
    expect_end(&mut moved);
    assert!(!response_closes(&mut other));
    assert!(response_closes(&mut site.connect(LEAVING)));
    assert!(!response_closes(&mut site.connect(OTHER)));

    site.act(AddressAction::Stay);
    assert!(!response_closes(&mut kept));
    assert!(!response_closes(&mut site.connect(LEAVING)));
}

#[test]
fn a_request_from_before_a_reload_gets_its_response_with_the_close() {
    let site = Site::start("http");
    let mut client = site.connect(LEAVING);
    client.write_all(b"GET /slow HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
    let mut server = site.accept();
    read_head(&mut server);
    site.proxy.reload(load(&site.config), site.listeners.clone(), None, Cause::Reload).unwrap();
    assert_eq!(site.act(AddressAction::Leave).0, 1);
    server.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    let head = read_head(&mut client);
    assert!(head.starts_with("http/1.1 200") && head.contains("connection: close"), "{head}");
}

#[test]
fn http2_gets_goaway_but_not_before_its_first_request() {
    let site = Site::start("http");
    let mut old = site.connect(LEAVING);
    old.write_all(&[H2_START, &h2_request(1, true)].concat()).unwrap();
    assert!(!frames_until(&mut old, &[HEADERS]).contains(&GOAWAY));
    site.act(AddressAction::Leave);
    frames_until(&mut old, &[GOAWAY]);
    // This request has crossed the GOAWAY.
    old.write_all(&h2_request(3, true)).unwrap();
    frames_until(&mut old, &[HEADERS]);

    site.act(AddressAction::Leave);
    let mut new = site.connect(LEAVING);
    new.write_all(&[H2_START, H2_PING].concat()).unwrap();
    assert!(!frames_until(&mut new, &[PING]).contains(&GOAWAY));
    new.write_all(&h2_request(1, true)).unwrap();
    frames_until(&mut new, &[HEADERS, GOAWAY]);
}

#[test]
fn idle_connections_end_by_themselves_and_websockets_continue() {
    let site = Site::start("http");
    let [mut idle, mut idle_h2, mut other] = [LEAVING, LEAVING, OTHER].map(|ip| site.connect(ip));
    assert!(!response_closes(&mut idle) && !response_closes(&mut other));
    idle_h2.write_all(&[H2_START, &h2_request(1, true)].concat()).unwrap();
    frames_until(&mut idle_h2, &[HEADERS]);

    // The upgrade itself happens while the address leaves.
    site.act(AddressAction::Leave);
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
    let key = "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let accept = "sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";
    let mut client = site.connect(LEAVING);
    write!(client, "GET /ws HTTP/1.1\r\nhost: a\r\n{upgrade}{key}\r\n").unwrap();
    let mut server = site.accept();
    read_head(&mut server);
    write!(server, "HTTP/1.1 101 Switching Protocols\r\n{upgrade}{accept}\r\n").unwrap();
    let head = read_head(&mut client);
    assert!(head.starts_with("http/1.1 101") && !head.contains("close"), "{head}");

    until("only the WebSocket is left", || site.act(AddressAction::Leave).0 == 1);
    assert_eq!(idle.read(&mut [0]).unwrap(), 0);
    expect_end(&mut idle_h2);
    expect_tunnel(&mut client, &mut server);
    assert!(!response_closes(&mut other));
}

#[test]
fn an_address_stops_leaving_when_the_daemon_is_silent() {
    let site = Site::start("http");
    let mut client = site.connect(LEAVING);
    assert!(!response_closes(&mut client));
    site.act(AddressAction::Leave);
    assert!(site.proxy.has_leaving_clients());
    until("the lease ends", || !site.proxy.has_leaving_addresses());
    assert!(!site.proxy.has_leaving_clients());
    assert!(!response_closes(&mut site.connect(LEAVING)));
}

#[test]
fn a_late_close_spares_newer_connections() {
    let site = Site::start("tcp");
    let opened_before = Clock::Monotonic.now().saturating_sub(TIMEOUT.as_nanos() as u64);
    let (mut client, mut server) = (site.connect(LEAVING), site.accept());
    site.act(AddressAction::Close { opened_before });
    expect_tunnel(&mut client, &mut server);
}

#[test]
fn close_ends_both_sides_of_a_tunnel() {
    let site = Site::start("tcp");
    let [(mut client, mut server), (mut other, mut other_server)] =
        [LEAVING, OTHER].map(|ip| (site.connect(ip), site.accept()));
    site.act(AddressAction::Leave);
    expect_tunnel(&mut client, &mut server);
    assert_eq!(site.act(CLOSE_ALL), (1, Vec::new()));
    expect_end(&mut client);
    expect_end(&mut server);
    assert_eq!(site.logged(), "K-");
    assert!(!site.proxy.has_leaving_addresses());
    expect_tunnel(&mut other, &mut other_server);
}

#[test]
fn close_ends_the_streams_of_a_connection() {
    let site = Site::start("http");
    let mut client = site.connect(LEAVING);
    client.write_all(&[H2_START, &h2_request(1, false)].concat()).unwrap();
    let mut server = site.accept();
    read_head(&mut server);
    assert_eq!(site.act(CLOSE_ALL).0, 1, "a stream is not a connection");
    expect_end(&mut client);
    expect_end(&mut server);
    assert_eq!(site.logged(), "KH");
}

#[test]
fn udp_sessions_are_listed_and_closed() {
    let site = Site::start("udp");
    let server = UdpSocket::bind(site.server.local_addr().unwrap()).unwrap();
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    client.send_to(b"?", (LEAVING, site.port)).unwrap();
    server.recv(&mut [0]).unwrap();
    let flow = Flow { local: (LEAVING, site.port).into(), client: client.local_addr().unwrap() };
    assert_eq!(site.act(CLOSE_ALL), (1, vec![flow]));
    until("the session ends", || site.act(AddressAction::Count) == (0, Vec::new()));
}
