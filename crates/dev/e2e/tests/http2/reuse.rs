//! Reuse of HTTP/2 server connections between clients, according to `http-reuse` and the server's
//! settings.

use std::collections::HashMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use crate::http2::case::Case;
use crate::http2::subject::Subject;
use crate::http2::wire::{GOAWAY, HEADERS, PREFACE, Peer, SETTINGS, WHOLE, frame, headers};

pub(crate) const CASES: &[Case] = &[
    case!(server_connections_are_shared_according_to_http_reuse),
    case!(unusable_connections_are_closed).standfast_only(),
    case!(dead_connection_is_detected_despite_short_timeouts).standfast_only(),
    case!(dead_fastcgi_connection_is_detected).standfast_only(),
];

/// A server that responds with the source port of the connection.
const SERVER: &str = "
defaults
  mode http
  timeout client 10s
frontend o
  bind 127.0.0.1:PORT proto h2
  http-request return status 401 content-type text/plain lf-string \"%[src_port]\" hdr WWW-Authenticate NTLM if { path /ntlm }
  http-request return status 200 content-type text/plain lf-string \"%[src_port]\"
";

const PROXY: &str = "
global
  nbthread 1
defaults
  mode http
  timeout connect 5s
  timeout client 10s
  timeout server 10s
listen fe
  bind 127.0.0.1:PORT
  http-request return status 200 content-type text/plain string ok if { path /barrier }
  http-reuse MODE
  server s 127.0.0.1:SERVER proto h2 EXTRA
";

/// Sends one request and returns the response body.
fn send_request(client: &mut TcpStream, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a.example\r\n\r\n");
    client.write_all(request.as_bytes()).expect("a write");
    client.set_read_timeout(Some(Duration::from_secs(10))).expect("a socket");
    let (mut response, mut buffer) = (String::new(), [0; 4096]);
    loop {
        let length = client.read(&mut buffer).expect("a response");
        response.push_str(std::str::from_utf8(&buffer[..length]).expect("text"));
        if let Some((head, body)) = response.split_once("\r\n\r\n") {
            let head = head.to_lowercase();
            let size = head.split("content-length: ").nth(1).and_then(|it| it.lines().next());
            if size.and_then(|it| it.parse().ok()) == Some(body.len()) {
                return body.to_owned();
            }
        }
        assert!(length > 0, "incomplete response: {response}");
    }
}

fn server_connections_are_shared_according_to_http_reuse() {
    let server = Subject::start("reuse-server", SERVER);
    // `clients` has one letter per request. `connections` has the server connection that must carry each.
    for (mode, extra, clients, connections) in [
        ("safe", "", "AABBCABA", "11213111"),
        ("never", "", "AABBCABA", "11223121"),
        ("aggressive", "", "AABBCABA", "11111111"),
        ("always", "", "AABBCABA", "11111111"),
        ("safe", "max-reuse 1", "AABBCABA", "11223344"),
        ("always", "max-reuse 0", "AABBCABA", "12345678"),
        ("always", "pool-max-conn 0", "AABBCABA", "12345678"),
        // A lower-case letter authenticates the connection with NTLM, which makes it private.
        ("always", "", "AaABBAB", "1112212"),
        ("safe", "", "AaABBAB", "1112212"),
    ] {
        let config = PROXY.replace("MODE", mode).replace("EXTRA", extra);
        let config = config.replace("SERVER", &server.port.to_string());
        let proxy = Subject::start("reuse", &config);
        let (mut open, mut known, mut got) = (HashMap::new(), Vec::new(), String::new());
        for letter in clients.chars() {
            let connect =
                || TcpStream::connect(("127.0.0.1", proxy.port)).expect("a listening proxy");
            let client = open.entry(letter.to_ascii_uppercase()).or_insert_with(connect);
            let port = send_request(client, if letter.is_lowercase() { "/ntlm" } else { "/" });
            let index = known.iter().position(|it| *it == port).unwrap_or_else(|| {
                known.push(port);
                known.len() - 1
            });
            got += &(index + 1).to_string();
            // A connection becomes idle a moment after its response. The proxy has one thread, so another response
            // shows that it has run since then.
            std::thread::sleep(Duration::from_millis(20));
            send_request(&mut connect(), "/barrier");
        }
        assert_eq!(got, connections, "{mode} {extra}: {clients}");
    }
}

/// Accepts a connection and waits for its first request. Responds to it if `responds` is set.
fn serve(listener: &TcpListener, responds: bool) -> Peer {
    let deadline = Instant::now() + Duration::from_secs(5);
    let mut server = Peer::accept(listener).expect("a connection from the proxy");
    server.take(PREFACE.len(), deadline).expect("a preface");
    server.send(frame(SETTINGS, 0, 0, b""));
    let request = server.until(deadline, |frame| frame.kind == HEADERS).expect("a request");
    if responds {
        server.send(headers(request.stream, WHOLE, &[(":status", "204")]));
    }
    server
}

fn unusable_connections_are_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("its address").port();
    let config = PROXY.replace("EXTRA", "").replace("SERVER", &port.to_string());
    let config = config.replace("server 10s", "server 1200ms");
    let send_request = |client: &mut TcpStream| {
        client.write_all(b"GET / HTTP/1.1\r\nHost: a.example\r\n\r\n").expect("a write");
    };
    let read_status = |client: &mut TcpStream| {
        let mut buffer = [0; 12];
        client.read_exact(&mut buffer).expect("a response");
        String::from_utf8_lossy(&buffer[9..]).into_owned()
    };

    // A private connection closes with its client.
    let proxy = Subject::start("private", &config.replace("MODE", "never"));
    let mut client = TcpStream::connect(("127.0.0.1", proxy.port)).expect("a listening proxy");
    send_request(&mut client);
    let mut server = serve(&listener, true);
    assert_eq!(read_status(&mut client), "204");
    drop(client);
    let left = server.until(Instant::now() + Duration::from_secs(2), |it| it.kind == GOAWAY);
    assert!(left.is_some(), "the connection waits for a client that has gone");

    // A connection that dies silently fails only one request.
    let proxy = Subject::start("dead", &config.replace("MODE", "always"));
    let mut client = TcpStream::connect(("127.0.0.1", proxy.port)).expect("a listening proxy");
    send_request(&mut client);
    let _dead = serve(&listener, false);
    assert_eq!(read_status(&mut client), "504");
    let mut client = TcpStream::connect(("127.0.0.1", proxy.port)).expect("a listening proxy");
    send_request(&mut client);
    serve(&listener, true);
    assert_eq!(read_status(&mut client), "204");
}

/// Sends requests that each time out after 200 ms to a server that never responds. Returns whether the proxy opens a
/// second connection.
fn dead_server_is_detected(name: &str, config: &str, greeting: &[u8]) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a non-blocking socket");
    let port = listener.local_addr().expect("its address").port();
    let config = config.replace("EXTRA", "").replace("SERVER", &port.to_string());
    let config = config.replace("server 10s", "server 200ms").replace("MODE", "always");
    let proxy = Subject::start(name, &config);
    let (mut clients, mut accepted) = (Vec::new(), Vec::new());
    // Stay below a connection's stream limit.
    while clients.len() < 80 && accepted.len() < 2 {
        let mut client = TcpStream::connect(("127.0.0.1", proxy.port)).expect("a listening proxy");
        client.write_all(b"GET / HTTP/1.1\r\nHost: a.example\r\n\r\n").expect("a write");
        clients.push(client);
        std::thread::sleep(Duration::from_millis(50));
        if let Ok((mut server, _)) = listener.accept() {
            server.write_all(greeting).expect("a write");
            accepted.push(server);
        }
    }
    accepted.len() == 2
}

fn dead_connection_is_detected_despite_short_timeouts() {
    assert!(dead_server_is_detected("impatient", PROXY, &frame(SETTINGS, 0, 0, b"")));
}

fn dead_fastcgi_connection_is_detected() {
    let config = PROXY.replace("proto h2", "proto fcgi")
        + "  use-fcgi-app app\nfcgi-app app\n  docroot /srv\n  option mpxs-conns\n  option max-reqs 100\n";
    assert!(dead_server_is_detected("script", &config, b""));
}
