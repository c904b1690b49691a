//! `core.httpclient`: sends a request to any server, and reads the response.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use haproxy_cfg::model::bind::Verify;
use haproxy_cfg::model::section::Resolvers;
use haproxy_cfg::model::server::ClientTls;
use http::{Head, Version, h1};
use lua::Datum;
use proxy_io::clock;
use proxy_io::timer::{Timer, timeout};
use proxy_transport::side::Side;
use proxy_transport::tls;
use proxy_transport::transport::Transport;

use super::host::headers;
use super::wait::{CONNECT_TIMEOUT, FOREVER, MAX_READ, MAX_RETRY_PAUSE, connect, plain_host};
use crate::state::Generation;
use crate::state::control::ControlPlane;
use crate::upstream::fetch;

/// The default of `httpclient.retries`.
const RETRIES: u32 = 3;

/// An address in HAProxy's syntax, and the port if the address has none.
type Address = (String, Option<u16>);
/// The TLS settings and the server name.
type Tls<'a> = Option<(&'a Arc<tls::Connector>, Option<&'a str>)>;

/// Why there is no response.
#[derive(Clone, Copy, Debug)]
enum Failure {
    /// The request was not sent.
    Unsent,
    /// The server has closed, or its response is invalid.
    BadResponse,
    /// The server was inactive for the script's `timeout`.
    Timeout,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::TimedOut { Self::Timeout } else { Self::BadResponse }
    }
}

/// Sends a request; the arguments are its method and a table of parameters. Without a response, returns an error page,
/// as HAProxy does.
pub(super) async fn perform_request(args: &[Datum]) -> Vec<Datum> {
    let [method, params, ..] = args else { return vec![Datum::Nil] };
    let (head, body) = exchange(method, params).await.unwrap_or_else(|failure| {
        let status = match failure {
            Failure::Unsent => 503,
            Failure::BadResponse => 502,
            Failure::Timeout => 504,
        };
        let mut head = Head::default();
        let page = crate::txn::local_response::page(&mut head, status);
        (head, page)
    });
    vec![Datum::Table(vec![
        ("status".into(), i64::from(head.status()).into()),
        ("reason".into(), head.reason().into()),
        ("headers".into(), headers(&head)),
        ("body".into(), body.into()),
    ])]
}

/// How servers are verified: `httpclient.ssl.verify` and `httpclient.ssl.ca-file`.
static TLS: RwLock<Option<Arc<tls::Connector>>> = RwLock::new(None);
/// The resolvers for server names: `httpclient.resolvers.id`, or `resolvers default`.
static RESOLVERS: RwLock<Option<Arc<Resolvers>>> = RwLock::new(None);
/// Looks up names.
static CONTROL: RwLock<Option<&'static dyn ControlPlane>> = RwLock::new(None);
/// `httpclient.resolvers.prefer`
static IPV4_FIRST: RwLock<Option<bool>> = RwLock::new(None);
/// `httpclient.retries` and `httpclient.timeout.connect`
static RETRY_SETTINGS: RwLock<(u32, Duration)> = RwLock::new((RETRIES, CONNECT_TIMEOUT));

/// Applies the `httpclient.*` settings of a generation.
pub(crate) fn configure(generation: &Generation) {
    let config = &generation.config;
    *CONTROL.write().unwrap_or_else(PoisonError::into_inner) = generation.process.control;
    let global = &config.global;
    let section = config.http_client_resolvers();
    *RESOLVERS.write().unwrap_or_else(PoisonError::into_inner) =
        section.filter(|_| global.scripts.is_some()).cloned().map(Arc::new);
    *IPV4_FIRST.write().unwrap_or_else(PoisonError::into_inner) = global.http_client_prefer_ipv4;
    let limit = global.http_client_connect_timeout.unwrap_or(CONNECT_TIMEOUT);
    *RETRY_SETTINGS.write().unwrap_or_else(PoisonError::into_inner) = (
        global.http_client_retries.unwrap_or(RETRIES),
        if limit.is_zero() { FOREVER } else { limit },
    );
    let (skips_verify, ca_files) =
        (global.tls.http_client_no_verify, &global.tls.http_client_ca_file);
    let settings = ClientTls {
        traffic: true,
        verify: if skips_verify { Verify::None } else { Verify::Required },
        ca_file: ca_files.clone(),
        ..ClientTls::default()
    };
    let wanted = global.scripts.is_some().then(|| tls::new_connector(&settings).ok()).flatten();
    *TLS.write().unwrap_or_else(PoisonError::into_inner) = wanted;
}

/// The TLS connector. `None`: there are no CAs to verify servers with.
fn client_tls() -> Option<Arc<tls::Connector>> {
    TLS.read().unwrap_or_else(PoisonError::into_inner).clone()
}

async fn exchange(method: &Datum, params: &Datum) -> Result<(Head, Vec<u8>), Failure> {
    let text = |name: &str| {
        let text = params.get(name).and_then(Datum::text);
        text.map(|text| String::from_utf8_lossy(&text).into_owned())
    };
    let url = text("url").ok_or(Failure::Unsent)?;
    let (scheme, rest) = url.split_once("://").ok_or(Failure::Unsent)?;
    // Otherwise ` https://…` would be sent in clear text, and `a.example/?http://b.example` to the second host.
    if !scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)) {
        return Err(Failure::Unsent);
    }
    let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // As in HAProxy, user and password are not used.
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    let method = method.text().unwrap_or_default();
    let mut request = request(&method, host, path, params);
    let secured = scheme.eq_ignore_ascii_case("https");
    let tls = if secured { Some(client_tls().ok_or(Failure::Unsent)?) } else { None };
    // The URL gives the server's address, and `Host` the name to verify.
    let name = String::from_utf8_lossy(request.get(b"host").unwrap_or_default()).into_owned();
    let name = Some(http::url::without_port(&name));
    let tls = tls.as_ref().map(|tls| (tls, name));
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let default_port = if secured { 443 } else { 80 };
    let addresses = match text("dst") {
        Some(address) => {
            // `Server:get_addr` writes IPv6 without brackets.
            let has_port = address.contains(['/', '@'])
                || address.parse::<SocketAddr>().is_ok()
                || address.rsplit_once(':').is_some_and(|(ip, _)| ip.parse::<IpAddr>().is_ok());
            vec![(address, if has_port { None } else { port.or(Some(default_port)) })]
        }
        None => {
            let name = host.strip_suffix(&format!(":{}", port.unwrap_or_default())).unwrap_or(host);
            let name = plain_host(name).ok_or(Failure::Unsent)?;
            let found = look_up(name, port.unwrap_or(default_port)).await;
            found.iter().map(|address| (address.to_string(), None)).collect()
        }
    };
    if addresses.is_empty() {
        return Err(Failure::Unsent);
    }
    let body = params.get("body").and_then(Datum::text);
    // A script that forwards a request may copy its framing headers too.
    request.remove(b"content-length");
    request.remove(b"transfer-encoding");
    if let Some(body) = &body {
        request.add(b"content-length", body.len().to_string().as_bytes());
    }
    request.set(b"connection", b"close");
    let mut out = Vec::new();
    h1::write_head(&request, &mut out);
    out.extend_from_slice(&body.unwrap_or_default());
    let time = params.get("timeout").and_then(Datum::int).filter(|it| *it > 0);
    let idle_timeout = time.map_or(FOREVER, |time| Duration::from_millis(time as u64));
    let mut side = send_with_retries(&addresses, tls, &method, &out, idle_timeout).await?;
    let response = fetch::read_response(&mut side, &method, MAX_READ, Some(idle_timeout)).await?;
    // A graceful close would hold our port for a minute: use it only if the request is still being sent.
    if side.backlog().is_some()
        && let Some(options) = side.transport.options()
    {
        sys::closing::set_graceful(&*options);
    }
    Ok(response)
}

/// Sends a request until a response starts to arrive, or no retry is left.
async fn send_with_retries(
    addresses: &[Address],
    tls: Tls<'_>,
    method: &[u8],
    request: &[u8],
    idle_timeout: Duration,
) -> Result<Side, Failure> {
    let (mut retries, limit) = *RETRY_SETTINGS.read().unwrap_or_else(PoisonError::into_inner);
    loop {
        let next = clock::after(limit.min(MAX_RETRY_PAUSE));
        let failure = match connect_any(addresses, tls, limit).await {
            None => Failure::Unsent,
            Some(stream) => match send(stream, request, idle_timeout).await {
                Ok(side) => return Ok(side),
                // The server may have executed the request.
                Err(error) if method == b"POST" => return Err(error.into()),
                Err(error) => error.into(),
            },
        };
        retries = retries.checked_sub(1).ok_or(failure)?;
        if matches!(failure, Failure::Unsent) {
            <Timer>::default().until(next).await;
        }
    }
}

/// Connects to the first address that accepts. `limit` is the timeout for each.
async fn connect_any(addresses: &[Address], tls: Tls<'_>, limit: Duration) -> Option<Transport> {
    for (address, port) in addresses {
        if let Ok(Ok(stream)) = timeout(limit, connect(address, *port, tls)).await {
            return Some(stream);
        }
    }
    None
}

/// Sends a request, and waits for the first bytes of the response.
async fn send(stream: Transport, request: &[u8], idle_timeout: Duration) -> io::Result<Side> {
    let mut side = Side::new(stream);
    // If the request is cancelled, the kernel must not deliver it later.
    side.transport.reset_on_drop();
    timeout(idle_timeout, side.transport.send(request)).await??;
    match timeout(idle_timeout, side.input.fill(&mut side.transport)).await?? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(side),
    }
}

/// Builds a head with the script's headers, and defaults for those that it has left out.
fn request(method: &[u8], host: &str, path: &str, params: &Datum) -> Head {
    let target = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    let mut request = Head::request(method, target.as_bytes(), Version::Http11);
    for (name, values) in params.get("headers").into_iter().flat_map(Datum::entries) {
        let Some(name) = name.text() else { continue };
        for value in values.entries().iter().filter_map(|(_, value)| value.text()) {
            request.add(&name, &value);
        }
    }
    if !request.has(b"host") {
        request.add(b"host", host.as_bytes());
    }
    if !request.has(b"user-agent") {
        request.add(b"user-agent", b"HAProxy");
    }
    if !request.has(b"accept") {
        request.add(b"accept", b"*/*");
    }
    request
}

/// The addresses of a host.
async fn look_up(host: &str, port: u16) -> Vec<SocketAddr> {
    let resolvers = RESOLVERS.read().unwrap_or_else(PoisonError::into_inner).clone();
    let ipv4_first = *IPV4_FIRST.read().unwrap_or_else(PoisonError::into_inner);
    let control = *CONTROL.read().unwrap_or_else(PoisonError::into_inner);
    let Some(control) = control else { return Vec::new() };
    control.resolve_for_script(resolvers.as_deref(), ipv4_first, host, port).await
}
