//! The request of an `http-check`, as HAProxy 2.6 writes it.

use std::sync::atomic::Ordering;

use haproxy_cfg::model::check::HttpRequest;
use haproxy_cfg::model::server::Host;

use super::script::Run;
use super::subject::Subject;
use crate::state::lock;

/// The bytes of a request: names in lower case, the length and the end of the connection told by us.
pub(super) fn write(run: &Run<'_>, request: &HttpRequest) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    let mut put = |parts: &[&[u8]]| parts.iter().for_each(|part| out.extend_from_slice(part));
    let uri = run.render(&request.uri);
    let uri = if uri.is_empty() { b"/".to_vec() } else { uri };
    // The connection decides whether HTTP/2 is spoken, not this word.
    let version = match request.version.to_ascii_uppercase().as_str() {
        "HTTP/1.1" | "HTTP/2" | "HTTP/2.0" => "HTTP/1.1",
        _ => &request.version,
    };
    put(&[request.method.as_bytes(), b" ", &uri, b" ", version.as_bytes(), b"\r\n"]);
    let mut has_connection = false;
    for (name, value) in &request.headers {
        let name = name.to_ascii_lowercase();
        has_connection |= name == "connection";
        match name.as_str() {
            // A check has one request and knows its length.
            "content-length" | "transfer-encoding" => {}
            _ => put(&[name.as_bytes(), b": ", &run.render(value), b"\r\n"]),
        }
    }
    if run.subject.proxy.config.checks.send_state {
        put(&[b"x-haproxy-server-state: ", state(run.subject).as_bytes(), b"\r\n"]);
    }
    let body = request.body.as_ref().map(|body| run.render(body)).unwrap_or_default();
    let is_usual = matches!(request.method.as_str(), "POST" | "PUT" | "PATCH");
    if !body.is_empty() || is_usual {
        put(&[format!("content-length: {}\r\n", body.len()).as_bytes()]);
    }
    if version != "HTTP/1.0" && !has_connection {
        put(&[b"connection: close\r\n"]);
    }
    put(&[b"\r\n", &body]);
    out
}

/// `http-check send-state`: how we see the server.
fn state(subject: &Subject) -> String {
    let server = &*subject.server;
    let load = |counters: &crate::state::Counters| counters.sessions.load(Ordering::Relaxed);
    let (address, port) = match (&server.config.address.host, subject.server.address()) {
        (Host::Unix(_) | Host::Abstract(_), _) => ("unix".to_owned(), "unix".to_owned()),
        (_, Some(address)) => (address.ip().to_string(), address.port().to_string()),
        _ => ("0.0.0.0".to_owned(), "0".to_owned()),
    };
    let status = lock(&server.health).status();
    let (weight, total, queued) = {
        let pool = lock(&subject.proxy.pool);
        let place = subject.proxy.place(&pool, server).unwrap_or(usize::MAX);
        (pool.weight(place), pool.total_weight(), pool.queued_at(place))
    };
    let node = crate::stats::info::node(&subject.world.config.global);
    format!(
        "{status}; address={address}; port={port}; name={}; node={node}; weight={weight}/{total}; \
         scur={}/{}; qcur={queued}",
        subject.name(),
        load(&server.counters),
        load(&subject.proxy.back),
    )
}
