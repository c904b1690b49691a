//! Tests against misbehaving servers.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};

use crate::web::get;

/// Accepts one connection, reads the request and calls `respond`.
fn serve(respond: impl FnOnce(TcpStream) + Send + 'static) -> (SocketAddr, JoinHandle<()>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("bind socket");
    let to = listener.local_addr().expect("socket address");
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("accept connection");
        let (mut request, mut byte) = (Vec::new(), [0]);
        while !request.ends_with(b"\r\n\r\n") {
            assert_eq!(stream.read(&mut byte).expect("read request"), 1, "the request is cut off");
            request.push(byte[0]);
        }
        respond(stream);
    });
    (to, server)
}

/// Waits until the other side closes.
fn linger(mut stream: TcpStream) {
    let _ = stream.read(&mut [0]);
}

#[test]
fn complete_response_succeeds_while_connection_stays_open() {
    let (to, server) = serve(|mut stream| {
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello").expect("send");
        linger(stream);
    });
    assert_eq!(get(to, "/").regex("^hello$").result_text(), "HTTP 200, 5 bytes");
    server.join().expect("join server");
}

#[test]
fn split_response_is_reassembled() {
    let (to, server) = serve(|mut stream| {
        stream.set_nodelay(true).expect("no delay");
        for part in ["HTTP/1.", "1 200 OK\r\nContent-Le", "ngth: 10\r\n\r\nhel", "lowor", "ld"] {
            stream.write_all(part.as_bytes()).expect("send");
            thread::sleep(std::time::Duration::from_millis(5));
        }
        linger(stream);
    });
    assert_eq!(get(to, "/").regex("^helloworld$").result_text(), "HTTP 200, 10 bytes");
    server.join().expect("join server");
}

/// The side that sends the first FIN enters TIME_WAIT.
#[test]
fn a_probe_from_a_fixed_port_does_not_close_first() {
    let (to, server) = serve(|mut stream| {
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").expect("send");
        let end = stream.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset));
    });
    let mut probe = get(to, "/");
    // Any free port.
    probe.http.target.bind_port = Some(0);
    assert_eq!(probe.result_text(), "HTTP 200, 0 bytes");
    server.join().expect("join server");
}

#[test]
fn silent_server_times_out() {
    let (to, server) = serve(linger);
    assert_eq!(get(to, "/").within(200).result_text(), "no response within 0.2 s");
    server.join().expect("join server");
}

#[test]
fn response_without_length_ends_with_the_connection() {
    let (to, server) = serve(|mut stream| {
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nhello").expect("send");
        stream.shutdown(Shutdown::Write).expect("shut down");
        linger(stream);
    });
    assert_eq!(get(to, "/").result_text(), "HTTP 200, 5 bytes");
    server.join().expect("join server");
}

#[test]
fn unchunked_body_announced_as_chunked_is_accepted_with_http_1_0() {
    for (body, page) in [("{}", "{}"), ("fine", "fine"), ("2;x\r\nUP\r\n0\r\n\r\n", "UP")] {
        let (to, server) = serve(move |mut stream| {
            let response = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).expect("send");
        });
        let result_text = get(to, "/").regex(&format!("^\\Q{page}\\E$")).result_text();
        assert_eq!(result_text, format!("HTTP 200, {} bytes", page.len()));
        server.join().expect("join server");
    }
}

#[test]
fn connection_reset_is_reported() {
    let (to, server) = serve(|mut stream| {
        stream.write_all(b"HTTP/1.0 200 OK\r\nX: ").expect("send");
        // With a linger time of zero, closing sends a reset.
        socket2::SockRef::from(&stream)
            .set_linger(Some(std::time::Duration::ZERO))
            .expect("set socket option");
    });
    let result_text = get(to, "/").result_text();
    assert_eq!(result_text, "connection reset");
    server.join().expect("join server");
}

#[test]
fn other_protocol_is_reported_as_not_http() {
    let (to, server) = serve(|mut stream| {
        stream.write_all(b"220 mail.example ESMTP\r\n").expect("send");
        linger(stream);
    });
    assert_eq!(get(to, "/").result_text(), "not HTTP");
    server.join().expect("join server");
}

#[test]
fn unexpected_status_fails_without_reading_the_body() {
    let (to, server) = serve(|mut stream| {
        stream.write_all(b"HTTP/1.0 503 Busy\r\n\r\n").expect("send");
        linger(stream);
    });
    assert_eq!(get(to, "/").result_text(), "HTTP 503, expected 200-299");
    server.join().expect("join server");
}

#[test]
fn unusable_regex_is_a_local_failure() {
    let (to, server) = serve(|mut stream| {
        stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n").expect("send");
        linger(stream);
    });
    let failure = get(to, "/").regex("(?R)").run().expect_err("the regex is not supported");
    assert!(failure.cause.is_local());
    assert_eq!(failure.cause.to_string(), "cannot evaluate the regex: recursion is not supported");
    server.join().expect("join server");
}
