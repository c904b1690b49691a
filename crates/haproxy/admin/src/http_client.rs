//! The HTTP client for the services that a configuration names: a CA, a collector of spans. It follows the
//! `httpclient.resolvers.*` and `httpclient.ssl.*` settings, and needs no files, so it works in a `chroot`.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Verify;
use haproxy_cfg::model::section::Resolvers;
use haproxy_cfg::model::server::ClientTls;
use haproxy_cfg::model::url::Url;
use http::{Head, Version, h1};
use proxy_core::upstream::fetch;
use proxy_io::hosts::{self, Requester};
use proxy_io::socket::Socket;
use proxy_transport::side::Side;
use proxy_transport::tls;
use proxy_transport::transport::Transport;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::dns;

/// The maximum response size, in bytes.
const MAX_RESPONSE_LEN: usize = 1 << 20;

/// A client for one service. Each request has its own connection.
pub(crate) struct HttpClient {
    /// The service's host.
    host: String,
    /// The address of that host in `/etc/hosts`.
    address: Option<IpAddr>,
    resolvers: Resolvers,
    /// An error matters only for HTTPS.
    tls: Result<Arc<tls::Connector>, String>,
}

impl HttpClient {
    /// A client for the service at `host`, which has this `address` in `/etc/hosts`.
    pub(crate) fn new(config: &Config, host: &str, address: Option<IpAddr>) -> Self {
        let global = &config.global.tls;
        let tls = tls::new_connector(&ClientTls {
            traffic: true,
            verify: if global.http_client_no_verify { Verify::None } else { Verify::Required },
            ca_file: global.http_client_ca_file.clone(),
            ..ClientTls::default()
        });
        Self { host: host.to_owned(), address, resolvers: config.service_resolvers(), tls }
    }

    /// The connector for HTTPS.
    ///
    /// # Errors
    /// The TLS settings are unusable.
    pub(crate) fn connector(&self) -> Result<&Arc<tls::Connector>, String> {
        self.tls.as_ref().map_err(String::clone)
    }

    /// Sends a request whose head comes from [`request_head`], and returns the head and body of the response.
    ///
    /// # Errors
    /// No whole response was received within `limit`.
    pub(crate) async fn send(
        &self,
        url: &Url,
        head: Head,
        body: &[u8],
        limit: Duration,
    ) -> io::Result<(Head, Vec<u8>)> {
        let late = || io::Error::other(format!("no response within {} s", limit.as_secs()));
        timeout(limit, self.exchange(url, head, body, limit)).await.map_err(|_| late())?
    }

    /// Connects to the first address that can be reached: a machine may have IPv6 only. `limit` is for each address
    /// of a name.
    async fn connect(&self, host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
        let known = self.address.filter(|_| self.host == host);
        if let Some(address) = host.parse().ok().or(known) {
            return sys::blocking::connect([SocketAddr::new(address, port)]).await;
        }
        let section = &self.resolvers;
        let (mut tried, mut failure) = (BTreeSet::new(), None);
        for ipv4_first in [true, false] {
            let mut found = dns::look_up_host(section, ipv4_first, host).await;
            // The section may be what `/etc/resolv.conf` said at the last reload, months ago or before DHCP.
            let is_unknown = found.is_empty() && tried.is_empty() && !ipv4_first;
            if is_unknown && section.name == "default" && !hosts::lacks_files().await {
                let of_system = hosts::look_up(Requester::Service, host, port).await;
                found.extend(of_system.iter().map(SocketAddr::ip));
            }
            for address in found.into_iter().filter(|it| tried.insert(*it)) {
                let connected =
                    timeout(limit, sys::blocking::connect([SocketAddr::new(address, port)])).await;
                match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                    Ok(socket) => return Ok(socket),
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
        }
        Err(failure.unwrap_or_else(|| {
            io::Error::other(match section.servers.is_empty() {
                true => "cannot resolve the name: 'resolvers default' has no name server",
                false => "cannot resolve the name (reload if the list of name servers has changed)",
            })
        }))
    }

    async fn exchange(
        &self,
        url: &Url,
        mut head: Head,
        body: &[u8],
        limit: Duration,
    ) -> io::Result<(Head, Vec<u8>)> {
        let socket = self.connect(&url.host, url.port, limit / 3).await?;
        socket.set_nodelay(true)?;
        let socket = Socket::from(socket);
        let stream = match url.is_https {
            // A service is not an old device, so there is no second attempt.
            true => {
                let connector = self.connector().map_err(io::Error::other)?;
                let attempt = &mut tls::Attempt::default();
                Transport::connect_tls(connector, Some(&url.host), socket, attempt).await?.0
            }
            false => Transport::Plain(socket),
        };
        if head.method() == b"POST" {
            head.add(b"content-length", body.len().to_string().as_bytes());
        }
        let mut out = Vec::new();
        h1::write_head(&head, &mut out);
        out.extend_from_slice(body);
        let mut side = Side::new(stream);
        side.transport.send(&out).await?;
        fetch::read_response(&mut side, head.method(), MAX_RESPONSE_LEN, None).await
    }
}

/// The head of a request, with the headers that all have.
pub(crate) fn request_head(method: &str, url: &Url) -> Head {
    let mut head = Head::request(method.as_bytes(), url.target.as_bytes(), Version::Http11);
    head.add(b"host", url.authority.as_bytes());
    head.add(b"user-agent", concat!("Standfast/", env!("CARGO_PKG_VERSION")).as_bytes());
    head.add(b"connection", b"close");
    head
}

/// The `Retry-After` of a response: seconds, or a date.
pub(crate) fn retry_after(response: &Head) -> Option<Duration> {
    let text = str::from_utf8(response.get(b"retry-after")?).ok()?.trim();
    let seconds = text.parse().ok().or_else(|| {
        let date = http::date::read(text.as_bytes())?;
        Some(date.saturating_sub(sys::clock::unix_now().as_secs()))
    });
    seconds.map(Duration::from_secs)
}
