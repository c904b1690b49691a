//! Clients that connect during a reload, and those that stay connected across it.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use standfast_proxy_admin::listen;
use standfast_proxy_admin::run::{self, Cause, Proxy};
use standfast_proxy_admin::state::Generation;

/// What a command prints.
fn output(line: &str) -> String {
    let output = Command::new("sh").args(["-c", line]).output().expect("a shell");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn a_client_admitted_without_a_certificate_by_the_old_bind_line_is_closed() {
    let name = format!("reload-{}", std::process::id());
    let pem = output(
        "openssl req -x509 -nodes -subj /CN=a -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout -",
    );
    let [old, new] = ["", "verify required ca-file /pem"].map(|verify| {
        let text = format!(
            "global\n nbthread 1\nfrontend f\n mode http\n timeout client 1m\n \
             bind abnsz@{name} ssl crt /pem {verify}\n http-request return status 200\n"
        );
        let files = Memory::new().with("/cfg", text).with("/pem", pem.clone());
        let loaded = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files);
        loaded.config.expect("a configuration")
    });
    let listeners = listen::bind(&old).expect("the name is free");
    let options = run::Options { maxconn: 10, quiet: true, ..run::Options::default() };
    let proxy = Proxy::start(old, options, listeners).expect("a proxy");

    // The next generation is active, but the worker has not received its sockets yet.
    let before = proxy.generation();
    let next = Arc::new(Generation::new(new.into(), Arc::clone(&before.process), Some(&before), 2));
    before.process.activate(&next);

    let response = output(&format!(
        "curl -q --noproxy '*' -ski --http1.1 -m 20 --abstract-unix-socket {name} https://a/"
    ));
    assert!(response.contains("connection: close"), "{response}");
}

const TIMEOUT: Duration = Duration::from_secs(30);
/// The file `/lua`.
const SCRIPT: &str =
    "core.register_fetches('mapped', function(txn) return txn.c:map('a', '/none', 'done') end)";

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], testkit::reserve_port()))
}

/// Sends `request`, and reads until the response ends with `end`.
fn exchange(to: SocketAddr, request: &[u8], end: &[u8]) -> TcpStream {
    let mut client = TcpStream::connect(to).expect("the socket is reachable");
    client.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    client.write_all(request).expect("the write succeeds");
    let mut response = Vec::new();
    while !response.ends_with(end) {
        let mut byte = [0];
        client.read_exact(&mut byte).expect("a response");
        response.extend(byte);
    }
    client
}

/// Asserts that each reload frees the first proxy of the old generation, with its lists and certificates. The value
/// that `before` returns is kept alive meanwhile.
fn assert_old_generations_are_freed<T>(
    text: &str,
    reloads: usize,
    before: impl FnOnce() -> T,
) -> (Proxy, T) {
    let load = || {
        let files = Memory::new()
            .with("/cfg", format!("global\n nbthread 1\n{text}"))
            .with("/none", "")
            .with("/lua", SCRIPT);
        let loaded = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files);
        loaded.config.expect("a configuration")
    };
    let listeners = listen::bind(&load()).expect("the port is free");
    let options = run::Options { maxconn: 10, quiet: true, ..run::Options::default() };
    let proxy = Proxy::start(load(), options, listeners.clone()).expect("a proxy");
    let stays = before();
    for reload in 1..=reloads {
        let before = Arc::downgrade(&proxy.generation().proxies[0].config);
        let lists: Vec<_> = proxy.generation().config.lists.iter().map(Arc::downgrade).collect();
        proxy.reload(load(), listeners.clone(), None, Cause::Reload).expect("a reload");
        let due = proxy.next_retirement().expect("a configuration is left");
        assert!(due < Duration::from_secs(1), "the next reload would find no room");
        let started = Instant::now();
        while before.strong_count() > 0 || lists.iter().any(|it| it.strong_count() > 0) {
            assert!(started.elapsed() < TIMEOUT, "the frontend before reload {reload} is kept");
            std::thread::sleep(Duration::from_millis(20));
            proxy.retire();
        }
    }
    (proxy, stays)
}

/// A client sends `request`, reads the response, and stays connected across the reloads.
fn stays_over_reloads(request: &[u8], reloads: usize) {
    let free = free_address();
    let text = format!(
        "frontend f\n mode http\n timeout client 10m\n bind {free}\n \
         http-request return status 200 content-type text/plain string done\n"
    );
    let (proxy, _client) =
        assert_old_generations_are_freed(&text, reloads, || exchange(free, request, b"done"));
    assert_eq!(proxy.generation().process.clients.all().len(), 1, "the client has stayed");
}

#[test]
fn a_client_that_stays_does_not_keep_the_frontend_that_accepted_it() {
    stays_over_reloads(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", 1);
}

#[test]
fn an_idle_http2_client_is_notified_of_each_reload() {
    let settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let get = b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01a";
    stays_over_reloads(&[&settings[..], get].concat(), 2);
}

#[test]
fn a_response_that_was_refused_does_not_keep_its_frontend() {
    let (free, server) = (free_address(), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let address = server.local_addr().expect("an address");
    let text = format!("listen l\n mode http\n bind {free}\n server s {address}\n");
    let responder = std::thread::spawn(move || {
        let (mut connection, _) = server.accept().expect("the proxy");
        connection.write_all(b"HTTP/1.1 200 OK\r\nno field\r\n\r\n").expect("the write succeeds");
        connection
    });
    assert_old_generations_are_freed(&text, 1, || {
        drop(exchange(free, b"GET / HTTP/1.0\r\n\r\n", b" 502"));
    });
    drop(responder);
}

#[test]
fn a_client_that_follows_a_ring_does_not_keep_the_configuration() {
    let (free, api) = (free_address(), free_address());
    let text = format!(
        " stats socket ipv4@{api}\nring r\nfrontend f\n mode http\n bind {free}\n log ring@r local0\n \
         log-format done\n http-request return status 200\n"
    );
    assert_old_generations_are_freed(&text, 1, || {
        exchange(free, b"GET / HTTP/1.0\r\n\r\n", b" 200");
        exchange(api, b"show events r -w\n", b"done")
    });
}

#[cfg(feature = "http3")]
#[test]
fn idle_quic_socket_does_not_keep_the_configuration() {
    let (free, quic) = (free_address(), free_address());
    let text = format!(
        "frontend f\n mode http\n bind {free}\n bind quic4@{quic} ssl strict-sni crt-list /none\n \
         http-request return status 200\n"
    );
    // Once this request is served, the only worker has started on both sockets.
    assert_old_generations_are_freed(&text, 1, || {
        drop(exchange(free, b"GET / HTTP/1.0\r\n\r\n", b" 200"));
    });
}

#[cfg(feature = "lua")]
#[test]
fn lookup_by_a_script_does_not_keep_the_map() {
    let free = free_address();
    let text = format!(
        " lua-load /lua\nfrontend f\n mode http\n bind {free}\n \
         http-request return status 200 hdr a %[path,map(/none)] hdr b %[lua.mapped]\n"
    );
    assert_old_generations_are_freed(&text, 1, || {
        drop(exchange(free, b"GET / HTTP/1.0\r\n\r\n", b"done"));
    });
}
