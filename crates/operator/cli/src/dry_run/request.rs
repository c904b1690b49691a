//! Converts the arguments to a request: the URL, the frontend that listens there, and the bytes
//! that the client would send.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use haproxy_cfg::model::bind::{Bind, Endpoint};
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::{Config, Proxy};
use proxy_admin::trial::{DryRunRequest, client_hello};
use sample::inputs::Tls;

use crate::arguments::standfast::Client;

/// Default addresses of the client and of a `bind` line without one: documentation addresses.
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const SERVICE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 254));
/// The client's port.
const CLIENT_PORT: u16 = 50_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    Http,
    Https,
    Tcp,
}

/// The relevant parts of a URL.
#[derive(Debug, PartialEq, Eq)]
struct Url<'a> {
    scheme: Scheme,
    /// With the port, if given.
    authority: &'a str,
    host: &'a str,
    port: u16,
    target: &'a str,
}

impl<'a> Url<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (scheme, default_port) = match scheme {
            "http" => (Scheme::Http, Some(80)),
            "https" => (Scheme::Https, Some(443)),
            "tcp" => (Scheme::Tcp, None),
            _ => {
                return Err(format!(
                    "'{text}': the URL must start with http://, https:// or tcp://"
                ));
            }
        };
        // No client sends the fragment.
        let rest = rest.split_once('#').map_or(rest, |(sent, _)| sent);
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if authority.contains('@') {
            return Err("pass the user and password as -H 'Authorization: Basic …'".to_owned());
        }
        let (host, port) = match authority.rsplit_once(':') {
            // The last colon of an IPv6 address does not precede a port.
            Some((host, port)) if !port.contains(']') => (host, Some(port)),
            _ => (authority, None),
        };
        let port = match port {
            Some(port) => port.parse().map_err(|_| format!("'{text}': '{port}' is not a port"))?,
            None => default_port
                .ok_or_else(|| format!("'{text}': the URL needs a port, as in tcp://db:5432"))?,
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        Ok(Self { scheme, authority, host, port, target })
    }
}

/// An address with or without a port.
fn address(text: &str, port: u16) -> Result<SocketAddr, String> {
    let with_port = text.parse();
    let ip = || text.trim_matches(['[', ']']).parse().map(|ip| SocketAddr::new(ip, port));
    with_port.or_else(|_| ip()).map_err(|_| format!("'{text}' is not an address"))
}

/// Parses a request as `[METHOD] URL`. Fails if it is invalid, or no frontend listens there.
pub(super) fn build(
    config: &Config,
    request: &[String],
    client: &Client,
) -> Result<DryRunRequest, String> {
    let (method, url) = match request {
        [url] => (None, url),
        [method, url] => (Some(method.as_str()), url),
        _ => return Err("expected [METHOD] URL, followed by options".to_owned()),
    };
    let url = Url::parse(url)?;
    let source = client.from.as_deref().map(|from| address(from, CLIENT_PORT)).transpose()?;
    let source = source.unwrap_or(SocketAddr::new(CLIENT, CLIENT_PORT));
    let to = client.to.as_deref().map(|to| address(to, url.port)).transpose()?;
    let destination = to.map(|to| to.ip()).or_else(|| url.host.parse().ok());
    let port = to.map_or(url.port, |to| to.port());
    let frontend = client.frontend.as_deref();
    let (index, listens) = listener(config, &url, port, destination, source.ip(), frontend)?;
    let bind = &config.proxies[index.0].binds[index.1];
    let name = client.sni.clone().or_else(|| {
        let is_name = url.host.parse::<IpAddr>().is_err() && !url.host.is_empty();
        (url.scheme == Scheme::Https && is_name).then(|| url.host.to_owned())
    });
    let speaks_tls = url.scheme == Scheme::Https || client.sni.is_some();
    let tls = bind.tls.as_ref().filter(|_| speaks_tls).map(|_| Tls {
        version: "TLSv1.3",
        cipher: "TLS_AES_256_GCM_SHA384".to_owned(),
        key_bits: 256,
        alpn: (url.scheme == Scheme::Https).then(|| b"http/1.1".to_vec()),
        sni: name.clone(),
        ..Tls::default()
    });
    let bytes = if speaks_tls && tls.is_none() {
        // TLS is passed through to a server.
        let alpn: &[&str] = if url.scheme == Scheme::Https { &["h2", "http/1.1"] } else { &[] };
        client_hello(name.as_deref().unwrap_or(url.host), alpn)?
    } else if url.scheme == Scheme::Tcp {
        client.data.clone().unwrap_or_default().into_bytes()
    } else {
        message(method, &url, client)
    };
    let down = client.down.iter().map(|text| {
        let parts =
            text.split_once('/').ok_or_else(|| format!("--down {text}: expected BACKEND/SERVER"));
        parts.map(|(backend, server)| (backend.to_owned(), server.to_owned()))
    });
    Ok(DryRunRequest {
        bind: index,
        source,
        destination: SocketAddr::new(destination.or(listens).unwrap_or(SERVICE), port),
        tls,
        bytes,
        down: down.collect::<Result<_, _>>()?,
    })
}

/// The request as it is sent.
fn message(method: Option<&str>, url: &Url<'_>, client: &Client) -> Vec<u8> {
    let method = method.unwrap_or(if client.data.is_some() { "POST" } else { "GET" });
    let slash = if url.target.starts_with('/') { "" } else { "/" };
    let mut text = format!("{method} {slash}{} HTTP/1.1\r\n", url.target);
    let has = |name: &str| {
        client.header.iter().any(|line| {
            line.split_once(':').is_some_and(|(found, _)| found.trim().eq_ignore_ascii_case(name))
        })
    };
    if !has("host") {
        text += &format!("host: {}\r\n", url.authority);
    }
    for line in &client.header {
        text += &format!("{line}\r\n");
    }
    let body = client.data.as_deref().unwrap_or_default();
    if client.data.is_some() && !has("content-length") && !has("transfer-encoding") {
        text += &format!("content-length: {}\r\n", body.len());
    }
    format!("{text}\r\n{body}").into_bytes()
}

/// Whether a `bind` line accepts this scheme.
fn fits(proxy: &Proxy, bind: &Bind, scheme: Scheme) -> bool {
    match scheme {
        Scheme::Http => bind.tls.is_none(),
        Scheme::Https => bind.tls.is_some() || proxy.mode == Mode::Tcp,
        Scheme::Tcp => proxy.mode == Mode::Tcp,
    }
}

/// Whether a client at this address, or one that connects to it, can reach a socket of this line.
fn reaches(client: IpAddr, bind: &Bind, socket: IpAddr) -> bool {
    takes_family(client, bind, socket) && (client.is_loopback() || !socket.is_loopback())
}

/// Whether a socket of this line accepts the IP version of this address.
fn takes_family(address: IpAddr, bind: &Bind, socket: IpAddr) -> bool {
    let takes_both = socket.is_ipv6() && socket.is_unspecified() && bind.v6_only != Some(true);
    takes_both || socket.is_ipv4() == address.is_ipv4()
}

/// The indexes of the frontend and the `bind` line that a client reaches, and the line's address.
fn listener(
    config: &Config,
    url: &Url<'_>,
    port: u16,
    destination: Option<IpAddr>,
    source: IpAddr,
    name: Option<&str>,
) -> Result<((usize, usize), Option<IpAddr>), String> {
    let fronts = config.proxies.iter().enumerate();
    let fronts: Vec<_> =
        fronts.filter(|(_, proxy)| proxy.kind.is_frontend() && !proxy.disabled).collect();
    let mut found: Vec<((usize, usize), Option<IpAddr>)> = Vec::new();
    let mut likely = Vec::new();
    let mut others = Vec::new();
    for (index, proxy) in fronts {
        let binds = proxy.binds.iter().enumerate();
        for (line, bind, endpoint) in
            binds.flat_map(|(line, bind)| bind.endpoints.iter().map(move |it| (line, bind, it)))
        {
            let (ip, here) = match endpoint {
                Endpoint::Ip(it) => (Some(it.ip()), it.port() == port),
                _ => (None, false),
            };
            let is_likely = ip.is_some_and(|ip| reaches(destination.unwrap_or(source), bind, ip));
            // Behind another proxy, the original destination may have either IP version.
            let direct = destination.filter(|_| !bind.accept_proxy);
            let here = here && direct.zip(ip).is_none_or(|(to, ip)| takes_family(to, bind, ip));
            let ip = ip.filter(|ip| !ip.is_unspecified());
            let here = here && (destination.is_none() || ip.is_none() || ip == destination);
            let wanted = name.is_none_or(|name| *proxy.name == *name);
            // A frontend that is selected by name is used whatever it listens on.
            if wanted && fits(proxy, bind, url.scheme) && (here || name.is_some()) {
                // As in the kernel, a socket with the exact address takes precedence, and so does a
                // frontend selected by name.
                let exact = here && (ip.is_some() || name.is_some());
                let at = if exact { 0 } else { found.len() };
                found.insert(at, ((index, line), ip));
                likely.extend((here && is_likely).then_some(((index, line), ip)));
            }
            let tls = if bind.tls.is_some() { " ssl" } else { "" };
            let mode = if proxy.mode == Mode::Tcp { " (tcp)" } else { "" };
            others.push(format!(
                "{} on {}{tls}{mode}",
                proxy.name,
                proxy_admin::listen::address(endpoint)
            ));
        }
    }
    if !likely.is_empty() {
        found.retain(|it| likely.contains(it));
    }
    let Some(first) = found.first().copied() else {
        others.dedup();
        let what = match name {
            Some(name) => format!("frontend '{name}' does not accept this kind of client"),
            None => format!("no frontend accepts this kind of client on port {port}"),
        };
        return Err(format!("{what}; available: {}", others.join(", ")));
    };
    let exact = |it: &&((usize, usize), Option<IpAddr>)| it.1.is_some() == first.1.is_some();
    if let Some(second) = found.iter().filter(exact).find(|it| it.0.0 != first.0.0) {
        return Err(format!(
            "frontends '{}' and '{}' both listen on port {port}: select one with --frontend NAME \
             or --to ADDRESS",
            config.proxies[first.0.0].name, config.proxies[second.0.0].name
        ));
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_a_host_a_port_and_a_target() {
        let parts = |text| {
            let url = Url::parse(text).unwrap();
            (url.scheme, url.host, url.port, url.target)
        };
        assert_eq!(parts("https://a.example/b?c"), (Scheme::Https, "a.example", 443, "/b?c"));
        assert_eq!(parts("http://[2001:db8::1]?x"), (Scheme::Http, "2001:db8::1", 80, "?x"));
        assert_eq!(parts("tcp://[2001:db8::1]:25"), (Scheme::Tcp, "2001:db8::1", 25, ""));
        assert_eq!(parts("http://a/b#c"), (Scheme::Http, "a", 80, "/b"));
        assert!(Url::parse("http://user:word@a:81/").is_err());
        assert!(Url::parse("tcp://db").is_err());
        assert!(Url::parse("ftp://a/").is_err());
        assert!(Url::parse("http://a:b/").is_err());
    }
}
