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
use proxy_transport::side::Side;
use proxy_transport::tls;
use proxy_transport::transport::Stream;
use tokio::time::{Instant, sleep_until, timeout};

use super::host::headers;
use super::wait::{CONNECT, FOREVER, LARGEST, PAUSE, connect, plain_host};
use crate::state::World;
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
    Broken,
    /// The server was inactive for the script's `timeout`.
    Silent,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::TimedOut { Self::Silent } else { Self::Broken }
    }
}

/// Sends a request; the arguments are its method and a table of parameters. Without a response, returns an error page,
/// as HAProxy does.
pub(super) async fn ask(args: &[Datum]) -> Vec<Datum> {
    let [method, about, ..] = args else { return vec![Datum::Nil] };
    let (head, body) = exchange(method, about).await.unwrap_or_else(|failure| {
        let status = match failure {
            Failure::Unsent => 503,
            Failure::Broken => 502,
            Failure::Silent => 504,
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
static TRIES: RwLock<(u32, Duration)> = RwLock::new((RETRIES, CONNECT));

/// Applies the `httpclient.*` settings of a generation.
pub(crate) fn configure(world: &World) {
    let config = &world.config;
    *CONTROL.write().unwrap_or_else(PoisonError::into_inner) = world.process.control;
    let global = &config.global;
    let section = config.resolvers_of_own_requests();
    *RESOLVERS.write().unwrap_or_else(PoisonError::into_inner) =
        section.filter(|_| global.scripts.is_some()).cloned().map(Arc::new);
    *IPV4_FIRST.write().unwrap_or_else(PoisonError::into_inner) = global.own_ipv4_first;
    let limit = global.own_connect_timeout.unwrap_or(CONNECT);
    *TRIES.write().unwrap_or_else(PoisonError::into_inner) =
        (global.own_retries.unwrap_or(RETRIES), if limit.is_zero() { FOREVER } else { limit });
    let (trusting, authorities) = (global.tls.trusting_scripts, &global.tls.authorities_of_scripts);
    let settings = ClientTls {
        traffic: true,
        verify: if trusting { Verify::None } else { Verify::Required },
        authorities: authorities.clone(),
        ..ClientTls::default()
    };
    let wanted = global.scripts.is_some().then(|| tls::connecting(&settings).ok()).flatten();
    *TLS.write().unwrap_or_else(PoisonError::into_inner) = wanted;
}

/// The TLS connector. `None`: there are no CAs to verify servers with.
fn client_tls() -> Option<Arc<tls::Connector>> {
    TLS.read().unwrap_or_else(PoisonError::into_inner).clone()
}

async fn exchange(method: &Datum, about: &Datum) -> Result<(Head, Vec<u8>), Failure> {
    let text = |name: &str| {
        let text = about.get(name).and_then(Datum::text);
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
    let mut request = request(&method, host, path, about);
    let secured = scheme.eq_ignore_ascii_case("https");
    let tls = if secured { Some(client_tls().ok_or(Failure::Unsent)?) } else { None };
    // The URL gives the server's address, and `Host` the name to verify.
    let name = String::from_utf8_lossy(request.get(b"host").unwrap_or_default()).into_owned();
    let name = Some(probe::tls::without_port(&name));
    let tls = tls.as_ref().map(|tls| (tls, name));
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let usual = if secured { 443 } else { 80 };
    let addresses = match text("dst") {
        Some(address) => {
            // `Server:get_addr` writes IPv6 without brackets.
            let has_port = address.contains(['/', '@'])
                || address.parse::<SocketAddr>().is_ok()
                || address.rsplit_once(':').is_some_and(|(ip, _)| ip.parse::<IpAddr>().is_ok());
            vec![(address, if has_port { None } else { port.or(Some(usual)) })]
        }
        None => {
            let name = host.strip_suffix(&format!(":{}", port.unwrap_or_default())).unwrap_or(host);
            let name = plain_host(name).ok_or(Failure::Unsent)?;
            let found = look_up(name, port.unwrap_or(usual)).await;
            found.iter().map(|address| (address.to_string(), None)).collect()
        }
    };
    if addresses.is_empty() {
        return Err(Failure::Unsent);
    }
    let body = about.get("body").and_then(Datum::text);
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
    let time = about.get("timeout").and_then(Datum::int).filter(|it| *it > 0);
    let silence = time.map_or(FOREVER, |time| Duration::from_millis(time as u64));
    let mut side = deliver(&addresses, tls, &method, &out, silence).await?;
    let answer = fetch::answer(&mut side, &method, LARGEST, Some(silence)).await?;
    // A graceful close would hold our port for a minute: use it only if the request is still being sent.
    if side.backlog().is_some()
        && let Some(options) = side.stream.options()
    {
        sys::closing::in_order(&*options);
    }
    Ok(answer)
}

/// Sends a request until a response starts to arrive, or no retry is left.
async fn deliver(
    addresses: &[Address],
    tls: Tls<'_>,
    method: &[u8],
    request: &[u8],
    silence: Duration,
) -> Result<Side, Failure> {
    let (mut retries, limit) = *TRIES.read().unwrap_or_else(PoisonError::into_inner);
    loop {
        let next = Instant::now() + limit.min(PAUSE);
        let failure = match reach(addresses, tls, limit).await {
            None => Failure::Unsent,
            Some(stream) => match send(stream, request, silence).await {
                Ok(side) => return Ok(side),
                // The server may have executed the request.
                Err(error) if method == b"POST" => return Err(error.into()),
                Err(error) => error.into(),
            },
        };
        retries = retries.checked_sub(1).ok_or(failure)?;
        if matches!(failure, Failure::Unsent) {
            sleep_until(next).await;
        }
    }
}

/// Connects to the first address that accepts. `limit` is the timeout for each.
async fn reach(addresses: &[Address], tls: Tls<'_>, limit: Duration) -> Option<Stream> {
    for (address, port) in addresses {
        if let Ok(Ok(stream)) = timeout(limit, connect(address, *port, tls)).await {
            return Some(stream);
        }
    }
    None
}

/// Sends a request, and waits for the first bytes of the response.
async fn send(stream: Stream, request: &[u8], silence: Duration) -> io::Result<Side> {
    let mut side = Side::new(stream);
    // If the request is cancelled, the kernel must not deliver it later.
    side.stream.reset_on_drop();
    timeout(silence, side.stream.send(request)).await??;
    match timeout(silence, side.input.fill(&mut side.stream)).await?? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(side),
    }
}

/// Builds a head with the script's headers, and defaults for those that it has left out.
fn request(method: &[u8], host: &str, path: &str, about: &Datum) -> Head {
    let target = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    let mut request = Head::request(method, target.as_bytes(), Version::Http11);
    for (name, values) in about.get("headers").into_iter().flat_map(Datum::entries) {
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
