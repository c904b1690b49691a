//! `core.httpclient`: a request to any server, and its answer.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Verify;
use haproxy_cfg::model::section::Resolvers;
use haproxy_cfg::model::server::ClientTls;
use http::h1;
use http::{Head, Version};
use lua::Datum;
use tokio::time::timeout;

use super::host::headers;
use super::wait::{FOREVER, LARGEST, connect};
use crate::ask;
use crate::flow::Side;
use crate::health::names::look_up_anywhere;
use crate::stream::Stream;
use crate::tls;

/// Sends a request; the arguments are its method and the table that says the rest. Without an answer there
/// is a 503, or a 504 from a server that was silent for `timeout`, as HAProxy has it.
pub(super) async fn ask(args: &[Datum]) -> Vec<Datum> {
    let [method, about, ..] = args else { return vec![Datum::Nil] };
    let time = about.get("timeout").and_then(Datum::int).filter(|it| *it > 0);
    let silence = time.map_or(FOREVER, |time| Duration::from_millis(time as u64));
    let (head, body) = exchange(method, about, silence).await.unwrap_or_else(|error| {
        let status = if error.kind() == io::ErrorKind::TimedOut { 504 } else { 503 };
        let mut head = Head::default();
        let page = crate::answer::page(&mut head, status);
        (head, page)
    });
    vec![Datum::Table(vec![
        ("status".into(), i64::from(head.status()).into()),
        ("reason".into(), head.reason().into()),
        ("headers".into(), headers(&head)),
        ("body".into(), body.into()),
    ])]
}

/// How servers are asked who they are: `httpclient.ssl.verify` and `httpclient.ssl.ca-file`.
static TLS: RwLock<Option<Arc<tls::Connector>>> = RwLock::new(None);
/// Who knows the addresses of servers: `httpclient.resolvers.id`, or `resolvers default`.
static RESOLVERS: RwLock<Option<Arc<Resolvers>>> = RwLock::new(None);
/// `httpclient.resolvers.prefer`
static IPV4_FIRST: RwLock<Option<bool>> = RwLock::new(None);

/// Takes over what the configuration says.
pub(crate) fn configure(config: &Config) {
    let global = &config.global;
    let section = config.resolvers_of_own_requests();
    *RESOLVERS.write().unwrap_or_else(PoisonError::into_inner) =
        section.filter(|_| global.scripts.is_some()).cloned().map(Arc::new);
    *IPV4_FIRST.write().unwrap_or_else(PoisonError::into_inner) = global.own_ipv4_first;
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

fn client_tls() -> io::Result<Arc<tls::Connector>> {
    let known = TLS.read().unwrap_or_else(PoisonError::into_inner).clone();
    known.ok_or_else(|| io::Error::other("no authorities are known to judge servers by"))
}

async fn exchange(method: &Datum, about: &Datum, silence: Duration) -> io::Result<(Head, Vec<u8>)> {
    let wrong = || io::Error::from(io::ErrorKind::InvalidInput);
    let text = |name: &str| {
        let text = about.get(name).and_then(Datum::text);
        text.map(|text| String::from_utf8_lossy(&text).into_owned())
    };
    let url = text("url").ok_or_else(wrong)?;
    let (scheme, rest) = url.split_once("://").ok_or_else(wrong)?;
    let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // As in HAProxy, user and password are not used.
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    let method = method.text().unwrap_or_default();
    let mut request = request(&method, host, path, about);
    let secured = scheme.eq_ignore_ascii_case("https");
    let tls = if secured { Some(client_tls()?) } else { None };
    // The URL says where the server is, `Host` who it has to be.
    let name = request.get(b"host").map(String::from_utf8_lossy).unwrap_or_default();
    let name = name.split(':').next();
    let tls = tls.as_ref().map(|tls| (tls, name));
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let usual = if secured { 443 } else { 80 };
    let stream = match text("dst") {
        Some(address) => {
            let has_port = address.contains(['/', '@']) || address.parse::<SocketAddr>().is_ok();
            let port = if has_port { None } else { port.or(Some(usual)) };
            timeout(silence, connect(&address, port, tls)).await
        }
        None => {
            let name = host.strip_suffix(&format!(":{}", port.unwrap_or_default())).unwrap_or(host);
            timeout(silence, reach(name.trim_matches(['[', ']']), port.unwrap_or(usual), tls)).await
        }
    };
    let stream = stream.ok().and_then(Result::ok).ok_or(io::ErrorKind::NotConnected)?;
    let body = about.get("body").and_then(Datum::text);
    // A script that passes a request on may copy its fields too.
    request.remove(b"content-length");
    request.remove(b"transfer-encoding");
    if let Some(body) = &body {
        request.add(b"content-length", body.len().to_string().as_bytes());
    }
    request.set(b"connection", b"close");
    let mut side = Side::new(stream);
    let mut out = Vec::new();
    h1::write_head(&request, &mut out);
    out.extend_from_slice(&body.unwrap_or_default());
    // If the request is given up, the system must not deliver it later.
    side.stream.reset_on_drop();
    timeout(silence, side.stream.send(&out)).await??;
    let answer = ask::answer(&mut side, &method, LARGEST, Some(silence)).await?;
    if let Some(options) = side.stream.options() {
        sys::closing::in_order(&*options);
    }
    Ok(answer)
}

/// A head with the script's fields, and the usual ones that it has left out.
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

/// Connects to a host.
async fn reach(
    host: &str,
    port: u16,
    tls: Option<(&Arc<tls::Connector>, Option<&str>)>,
) -> io::Result<Stream> {
    let resolvers = RESOLVERS.read().unwrap_or_else(PoisonError::into_inner).clone();
    let ipv4_first = *IPV4_FIRST.read().unwrap_or_else(PoisonError::into_inner);
    let addresses = look_up_anywhere(resolvers.as_deref(), ipv4_first, host, port).await;
    let mut reached = Err(io::ErrorKind::NotFound.into());
    for address in addresses {
        reached = connect(&address.to_string(), None, tls).await;
        if reached.is_ok() {
            break;
        }
    }
    reached
}
