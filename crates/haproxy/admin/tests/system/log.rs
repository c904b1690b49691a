//! Log lines for the server of a ring and for a syslog daemon, over real sockets.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use socket2::{SockFilter, SockRef};
use standfast_proxy_admin::listen;
use standfast_proxy_admin::run::{self, Proxy};

const TIMEOUT: Duration = Duration::from_secs(40);

/// Logs the path of each request to `target`, for which `sections` may be needed. Returns its port too.
fn proxy(sections: &str, target: &str) -> (Proxy, u16) {
    let port = testkit::reserve_port();
    let text = format!(
        "{sections}frontend f\n mode http\n timeout client 5s\n bind 127.0.0.1:{port}\n \
         log {target} format raw local0 info info\n log-format %HP\n http-request return status 200\n"
    );
    let path = PathBuf::from("haproxy.cfg");
    let files = Memory::new().with(&path, text.as_bytes());
    let config = haproxy_cfg::load(&[path], &Options::default(), &files).config;
    let config = config.expect("a configuration");
    let listeners = listen::bind(&config).expect("the port is free");
    let options = run::Options { maxconn: 100, quiet: true, ..run::Options::default() };
    (Proxy::start(config, options, listeners).expect("a proxy"), port)
}

fn request(port: u16, path: &str) {
    let mut client = TcpStream::connect(("127.0.0.1", port)).expect("the socket is reachable");
    client.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    client
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .expect("the write succeeds");
    client.read_to_end(&mut Vec::new()).expect("a response");
}

/// Accepts the next connection, and returns it once this line has arrived.
fn accept_with_line(server: &TcpListener, wanted: &str) -> TcpStream {
    let (connection, _) = server.accept().expect("a connection");
    connection.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let mut lines = BufReader::new(&connection).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == wanted), "{wanted} is lost");
    connection
}

/// The retransmission count of the socket at the other end of this connection.
fn retransmissions(connection: &TcpStream) -> u8 {
    let sender = connection.peer_addr().expect("an address").port();
    let all = std::fs::read_to_string("/proc/net/tcp").expect("the sockets");
    let rows = all.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
    let own = rows.filter(|row| row[1].ends_with(&format!(":{sender:04X}")));
    own.filter_map(|row| u8::from_str_radix(row[6], 16).ok()).max().unwrap_or(0)
}

#[test]
fn a_silently_dead_connection_is_replaced_and_lines_are_queued() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    SockRef::from(&server).set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let address = server.local_addr().expect("an address");
    let ring = format!("ring lines\n format raw\n server s {address}\n");
    let (_proxy, port) = proxy(&ring, "ring@lines");
    request(port, "/before");
    let forgotten = accept_with_line(&server, "/before");
    let drop_all = SockFilter::new(nix::libc::BPF_RET as u16, 0, 0, 0);
    SockRef::from(&forgotten).attach_filter(&[drop_all]).expect("a filter");
    request(port, "/lost");
    let started = Instant::now();
    while retransmissions(&forgotten) < 2 {
        assert!(started.elapsed() < TIMEOUT, "nothing is sent");
        std::thread::sleep(Duration::from_millis(50));
    }
    request(port, "/after");
    accept_with_line(&server, "/after");
}

#[test]
fn lines_go_to_the_new_socket_at_a_path_while_the_old_one_is_open() {
    let path = std::env::temp_dir().join(format!("standfast-syslog-{}", std::process::id()));
    let (_proxy, port) = proxy("", &path.to_string_lossy());
    let _daemons = ["/first", "/second"].map(|wanted| {
        let daemon = UnixDatagram::bind(&path).expect("a socket");
        daemon.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        request(port, wanted);
        let mut line = [0; 100];
        let length = daemon.recv(&mut line);
        std::fs::remove_file(&path).expect("its file");
        assert_eq!(line[..length.expect("a line")].trim_ascii_end(), wanted.as_bytes());
        daemon
    });
}
