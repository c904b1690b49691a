//! The request of an `http-check`, as HAProxy 2.6 writes it.

use std::sync::atomic::Ordering;

use haproxy_cfg::model::check::HttpRequest;
use haproxy_cfg::model::server::Host;
use http::{Head, url};
use proxy_io::lock::lock;
use proxy_transport::mux::websocket;

use super::script::Run;
use super::subject::Subject;

/// Serializes a request, with lower-case header names and our own `content-length` and `connection`. `is_stream`: it is
/// sent over HTTP/2 or FastCGI, where the server never sees the request line.
pub(super) fn write(run: &Run<'_>, request: &HttpRequest, is_stream: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    let mut put = |parts: &[&[u8]]| parts.iter().for_each(|part| out.extend_from_slice(part));
    let uri = target(run, request);
    // The connection decides whether HTTP/2 is used, not the configured version.
    let version = match request.version.to_ascii_uppercase().as_str() {
        "HTTP/1.1" | "HTTP/2" | "HTTP/2.0" => "HTTP/1.1",
        _ if is_stream && !request.version.starts_with("HTTP/1.") => "HTTP/1.1",
        _ => &request.version,
    };
    put(&[request.method.as_bytes(), b" ", &uri, b" ", version.as_bytes(), b"\r\n"]);
    let (proxy, global) = (&run.subject.proxy.config, &run.subject.generation.config.global);
    let case = if proxy.options.adjust_case_server { &global.header_case[..] } else { &[] };
    let body = request.body.as_ref().map(|body| run.render(body)).unwrap_or_default();
    for (name, value) in headers(run, request, version, body.len()) {
        let name = case.iter().find(|(from, _)| *from == name).map_or(&name, |(_, to)| to);
        put(&[name.as_bytes(), b": ", &value, b"\r\n"]);
    }
    put(&[b"\r\n", &body]);
    out
}

/// The request target. An absolute URL takes its host from `Host`: servers use the URL, or reject a mismatch.
fn target(run: &Run<'_>, request: &HttpRequest) -> Vec<u8> {
    let uri = run.render(&request.uri);
    if uri.is_empty() {
        return b"/".to_vec();
    }
    if uri.starts_with(b"/") {
        return uri;
    }
    let Some(host) = configured_host(run, request) else { return uri };
    let mut head = Head::default();
    head.set_target(&uri);
    head.add(b"host", &host);
    url::follow_host(&mut head, b"host");
    head.target().to_vec()
}

/// The `Host` that the configuration gives a request.
fn configured_host(run: &Run<'_>, request: &HttpRequest) -> Option<Vec<u8>> {
    let (_, value) = request.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("host"))?;
    Some(run.render(value)).filter(|host| !host.is_empty())
}

/// The `Host` of a request, without its port.
pub(super) fn host(run: &Run<'_>, request: &HttpRequest) -> Option<String> {
    let value = String::from_utf8(configured_host(run, request)?).ok()?;
    Some(http::url::without_port(&value)).filter(|host| !host.is_empty()).map(str::to_owned)
}

/// The headers of a request whose body has this length.
fn headers(
    run: &Run<'_>,
    request: &HttpRequest,
    version: &str,
    length: usize,
) -> Vec<(String, Vec<u8>)> {
    let written = request.headers.iter();
    let mut all: Vec<_> =
        written.map(|(name, value)| (name.to_ascii_lowercase(), run.render(value))).collect();
    // A check sends one request of known length. Pseudo-headers such as `:authority` are dropped.
    all.retain(|(name, value)| {
        !value.is_empty()
            && !name.starts_with(':')
            && name != "content-length"
            && name != "transfer-encoding"
    });
    if let Some(own) = &run.subject.proxy.config.name_header {
        all.retain(|(name, _)| name != own);
        all.push((own.clone(), run.subject.server.config.name.as_bytes().to_vec()));
    }
    let value = |wanted: &str| all.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    let closes = version != "HTTP/1.0" && value("connection").is_none();
    let lacks_key = value("upgrade").is_some_and(|it| it.eq_ignore_ascii_case(b"websocket"))
        && value("sec-websocket-key").is_none();
    let mut add = |name: &str, value: Vec<u8>| all.push((name.to_owned(), value));
    if run.subject.checks().send_state {
        add("x-haproxy-server-state", state(run.subject).into_bytes());
    }
    if length > 0 || matches!(request.method.as_str(), "POST" | "PUT" | "PATCH") {
        add("content-length", length.to_string().into_bytes());
    }
    if closes {
        add("connection", b"close".to_vec());
    }
    if lacks_key {
        add("sec-websocket-key", websocket::key());
    }
    all
}

/// `http-check send-state`: how we see the server.
fn state(subject: &Subject) -> String {
    let server = &*subject.server;
    let load = |counters: &proxy_core::state::Counters| counters.sessions.load(Ordering::Relaxed);
    let (address, port) =
        match (&server.config.address.host, subject.server.address_without_client()) {
            (Host::Unix(_) | Host::Abstract(_), _) => ("unix".to_owned(), "unix".to_owned()),
            (_, Some(address)) => (address.ip().to_string(), address.port().to_string()),
            _ => ("0.0.0.0".to_owned(), "0".to_owned()),
        };
    let status = lock(&server.health).status();
    let (weight, total, queued) = {
        let pool = lock(&subject.proxy.pool);
        let index = subject.proxy.pool_index(&pool, server).unwrap_or(usize::MAX);
        (pool.weight(index), pool.total_weight(), pool.queued_at(index))
    };
    let node = crate::running::node(&subject.generation.config.global);
    format!(
        "{status}; address={address}; port={port}; name={}; node={node}; weight={weight}/{total}; \
         scur={}/{}; qcur={queued}",
        subject.name(),
        load(&server.counters),
        load(&subject.proxy.back),
    )
}
