//! How a proxy stops while clients are connecting.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use standfast_proxy_admin::listen;
use standfast_proxy_admin::run::{self, Proxy};

/// Starts a proxy with one thread that responds to everything itself. Returns once it listens on the returned port.
fn proxy(global: &str) -> (Proxy, u16) {
    let port = testkit::reserve_port();
    let text = format!(
        "global\n nbthread 1\n {global}\ndefaults\n mode http\n timeout client 1m\nfrontend f\n bind 127.0.0.1:{port}\n \
         http-request return status 200\n"
    );
    let path = PathBuf::from("haproxy.cfg");
    let files = Memory::new().with(&path, text.as_bytes());
    let config = haproxy_cfg::load(&[path], &Options::default(), &files).config;
    let config = config.expect("a configuration");
    let listeners = listen::bind(&config).expect("the port is free");
    let options = run::Options { maxconn: 1000, quiet: true, ..run::Options::default() };
    let proxy = Proxy::start(config, options, listeners).expect("a proxy");
    let started = Instant::now();
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(started.elapsed() < Duration::from_secs(10), "the proxy does not listen");
    }
    (proxy, port)
}

#[test]
fn clients_in_the_backlog_of_a_closing_socket_are_served() {
    let (proxy, port) = proxy("");
    let connect = || TcpStream::connect(("127.0.0.1", port));
    let started = Instant::now();
    // More than the worker accepts before it gets the stop command.
    let clients: Vec<_> = (0..300).map(|_| connect().expect("a connection")).collect();
    proxy.soft_stop();
    assert!(!proxy.is_idle());
    for mut client in clients {
        let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        client.write_all(request).expect("the connection is not reset");
        let mut response = String::new();
        client.read_to_string(&mut response).expect("the connection is not reset");
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
    while !proxy.is_idle() {
        assert!(started.elapsed() < Duration::from_secs(20), "the proxy does not become idle");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(connect().is_err());
}

#[test]
fn request_in_flight_during_a_stop_gets_a_response() {
    let (proxy, port) = proxy("");
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    let send = |client: &mut TcpStream| client.write_all(request).expect("the connection is open");
    let receive = |client: &mut TcpStream| {
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            client.read_exact(&mut byte).expect("a response");
            response.push(byte[0]);
        }
        String::from_utf8(response).expect("a head")
    };
    let connect = |_| TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    // More than the worker reads before it gets the stop command.
    let mut clients: Vec<_> = (0..300).map(connect).collect();
    for client in &mut clients {
        send(client);
        assert!(!receive(client).contains("connection: close"));
    }
    clients.iter_mut().for_each(send);
    proxy.soft_stop();
    for client in &mut clients {
        assert!(receive(client).starts_with("HTTP/1.1 200 "));
    }
}

#[test]
fn every_http2_client_is_closed_within_close_spread_time() {
    let (proxy, port) = proxy("close-spread-time 100ms");
    let connect = |_| {
        let mut client = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        client
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
            .expect("the connection is open");
        client.read_exact(&mut [0; 9]).expect("settings");
        client
    };
    let clients: Vec<_> = (0..20).map(connect).collect();
    proxy.soft_stop();
    for mut client in clients {
        client.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
        client.read_to_end(&mut Vec::new()).expect("the connection ends");
    }
}
