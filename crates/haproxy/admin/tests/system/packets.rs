//! How many packets a short connection costs, as the kernel counts them at the client and at the server.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use socket2::SockRef;
use standfast_proxy_admin::listen;
use standfast_proxy_admin::run::{self, Proxy};

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok";
const TIMEOUT: Duration = Duration::from_secs(20);

/// A proxy in front of one server.
struct Setup {
    _proxy: Proxy,
    port: u16,
    server: TcpListener,
}

impl Setup {
    /// `lines` go into the `listen` section.
    fn new(lines: &str) -> Self {
        let (port, server) = (testkit::reserve_port(), TcpListener::bind("127.0.0.1:0").unwrap());
        let text = format!(
            "global\n nbthread 1\ndefaults\n timeout client 1m\n timeout connect 1m\n timeout server 1m\n\
             listen l\n bind 127.0.0.1:{port}\n server s {}\n {lines}\n",
            server.local_addr().unwrap()
        );
        let path = PathBuf::from("haproxy.cfg");
        let files = Memory::new().with(&path, text.as_bytes());
        let config = haproxy_cfg::load(&[path], &Options::default(), &files).config.unwrap();
        let listeners = listen::bind(&config).unwrap();
        let options = run::Options { maxconn: 1000, quiet: true, ..run::Options::default() };
        Self { _proxy: Proxy::start(config, options, listeners).unwrap(), port, server }
    }

    fn connect(&self) -> TcpStream {
        let started = Instant::now();
        loop {
            match TcpStream::connect(("127.0.0.1", self.port)) {
                Ok(client) => return with_timeout(client),
                Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
            }
        }
    }

    fn accept(&self) -> TcpStream {
        with_timeout(self.server.accept().unwrap().0)
    }

    /// Runs one request. Returns how many packets the server has got with it, and the client with the end of the response.
    fn exchange(&self) -> [u32; 2] {
        let mut client = self.connect();
        client.write_all(REQUEST).unwrap();
        let mut server = self.accept();
        assert_ne!(server.read(&mut [0; 1024]).unwrap(), 0);
        let at_server = packets_received(&server);
        SockRef::from(&server).set_tcp_cork(true).unwrap();
        server.write_all(RESPONSE).unwrap();
        server.shutdown(Shutdown::Write).unwrap();
        let mut response = Vec::new();
        client.read_to_end(&mut response).unwrap();
        assert!(response.ends_with(b"\r\n\r\nok"));
        [at_server, packets_received(&client)]
    }

    /// The minimum of each count over many exchanges: a stall of the machine adds delayed ACKs.
    fn fewest_packets(&self) -> [u32; 2] {
        let counts = (0..200).map(|_| self.exchange());
        counts.reduce(|least, next| [least[0].min(next[0]), least[1].min(next[1])]).unwrap()
    }
}

fn with_timeout(stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

fn tcp_state(stream: &TcpStream) -> nix::libc::tcp_info {
    sys::accept::tcp_state(stream.as_raw_fd(), sys::accept::cookie(stream).unwrap()).unwrap()
}

fn packets_received(stream: &TcpStream) -> u32 {
    tcp_state(stream).tcpi_segs_in
}

#[test]
fn an_http_request_carries_the_ack_and_its_response_the_fin() {
    // SYN and request; SYN-ACK and response.
    assert_eq!(Setup::new("mode http").fewest_packets(), [2, 2]);
}

#[test]
fn both_savings_can_be_turned_off() {
    let setup = Setup::new("mode http\n no option tcp-smart-accept\n no option tcp-smart-connect");
    assert_eq!(setup.fewest_packets(), [3, 3]);
}

#[test]
fn a_short_tcp_connection_ends_with_its_data() {
    // The rule makes the proxy wait for the client's bytes before it connects.
    let wait = "tcp-request inspect-delay 1m\n tcp-request content accept if { req.len gt 0 }";
    assert_eq!(Setup::new(&format!("mode tcp\n {wait}")).fewest_packets(), [2, 3]);
}

#[test]
fn a_server_that_speaks_first_gets_the_ack_at_once() {
    let setup = Setup::new("mode tcp\n option tcp-smart-connect");
    let mut silent = setup.connect();
    setup.connect().write_all(b"later").unwrap();
    // Without the ACK, the server would accept the later connection first.
    setup.accept().write_all(b"!").unwrap();
    assert_eq!(silent.read(&mut [0]).unwrap(), 1);
}

#[test]
fn a_partial_message_is_acknowledged_at_once() {
    let setup = Setup::new("mode http");
    // The proxy's only thread has seen the bytes when it has served another client.
    let is_acknowledged = |stream: &mut TcpStream, bytes: &[u8]| {
        stream.write_all(bytes).unwrap();
        setup.exchange();
        tcp_state(stream).tcpi_unacked == 0
    };
    let mut client = setup.connect();
    assert!(is_acknowledged(&mut client, &REQUEST[..16]));
    client.write_all(&REQUEST[16..]).unwrap();
    let mut server = setup.accept();
    assert_ne!(server.read(&mut [0; 1024]).unwrap(), 0);
    assert!(is_acknowledged(&mut server, &RESPONSE[..17]));
}
