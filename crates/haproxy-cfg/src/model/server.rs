//! `server` lines, and the persistence cookie.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use balance::health::{Initial, OnError};
use findings::source::Span;
use sample::{Expression, Needs};

use super::Name;
use super::bind::{Certificate, PemFile, Verify, Versions};
use crate::conditional::WrittenFor;
use crate::value::Choice;

/// One server.
#[derive(Clone, Debug, Default)]
pub struct Server {
    /// `id`, or its number in the backend from 1.
    pub id: u32,
    /// That number stands in the file.
    pub id_is_given: bool,
    /// Its name.
    pub name: Name,
    /// Where it stands.
    pub place: Span,
    /// Where it is.
    pub address: Address,
    /// `resolvers`: its name is followed by DNS.
    pub resolvers: Option<String>,
    /// `resolve-prefer ipv6` and `init-addr` are resolved into `address` at the start; this is for
    /// what follows. `true`: IPv4 first.
    pub prefer_ipv4: bool,
    /// `resolve-net`: addresses in these networks come first.
    pub prefer_nets: Vec<sample::pattern::Net>,
    /// `resolve-opts allow-dup-ip`: it may have the address of another server.
    pub shares_address: bool,
    /// `resolve-opts ignore-weight`: what DNS says of its weight does not count.
    pub ignores_weight: bool,
    /// `weight`, 0 to 256.
    pub weight: u32,
    /// `backup`
    pub backup: bool,
    /// `disabled`
    pub disabled: bool,
    /// `udp@`, in a backend of `mode log`.
    pub takes_datagrams: bool,
    /// `log-proto octet-count`: the length stands before each log line.
    pub counts_octets: bool,
    /// It is in no file: `add server` made it.
    pub added: bool,
    /// The name of its host is in no file: `set server … fqdn` gave it. This is [`Self::host_in_file`] then.
    pub renamed_from: Option<String>,
    /// `cookie`: its value.
    pub cookie: Option<String>,
    /// `maxconn`, `minconn`, `maxqueue`; 0: without limit.
    pub maxconn: u32,
    /// See [`Self::maxconn`].
    pub minconn: u32,
    /// See [`Self::maxconn`].
    pub maxqueue: u32,
    /// `slowstart`
    pub slow_start: Option<Duration>,
    /// `hash-key`
    pub hash_key: HashKey,
    /// `guid`: only for `hash-key`.
    pub guid: Option<String>,
    /// `init-state`
    pub initial: Initial,
    /// `check`, `agent-check` and what belongs to them.
    pub check: super::check::ServerCheck,
    /// `track`: the backend and the server whose state this one takes.
    pub track: Option<(Name, Name)>,
    /// `observe`: `Some(false)`: layer 4, `Some(true)`: layer 7.
    pub observe: Option<bool>,
    /// `error-limit`
    pub error_limit: u32,
    /// `on-error`
    pub on_error: OnError,
    /// `on-marked-down shutdown-sessions`
    pub shut_when_down: bool,
    /// `on-marked-up shutdown-backup-sessions`
    pub shut_backups_when_up: bool,
    /// `ssl` and what belongs to it.
    pub tls: Option<Box<ClientTls>>,
    /// `sni-auto`: what stands in for `sni` in `mode http`.
    pub auto_sni: Option<Expression>,
    /// `ssl` was written, even if `no-ssl` followed: an operator may switch it on.
    pub had_tls: bool,
    /// `no-ssl` was written, which the state of servers shows until an operator says something else.
    pub no_tls: bool,
    /// An operator has said whether traffic has TLS, not the file.
    pub is_tls_ordered: bool,
    /// `send-proxy…`
    pub send_proxy: Option<ProxyProtocol>,
    /// `source` of this server; the backend's counts without one.
    pub source: Option<Source>,
    /// `redir`
    pub redirect: Option<String>,
    /// `tcp-ut`
    pub user_timeout: Option<Duration>,
    /// `tfo`
    pub fast_open: bool,
    /// `strict-maxconn`: connections that wait count for `maxconn` too.
    pub strict_maxconn: bool,
    /// `pool-max-conn`; −1: without limit, 0: no connection is kept.
    pub pool_max: i32,
    /// `pool-purge-delay`
    pub pool_purge: Duration,
    /// `pool-low-conn`
    pub pool_low: u32,
    /// `max-reuse`; −1: without limit.
    pub max_reuse: i32,
    /// `socks4`
    pub socks4: Option<SocketAddr>,
    /// `namespace`
    pub namespace: Option<String>,
    /// `proto`
    pub protocol: Option<String>,
    /// `pool-conn-name`: a connection serves only requests for which this has the same value.
    pub pool_name: Option<Expression>,
    /// `ws`; `None`: as other requests, but HTTP/1.1 if TLS leaves the choice.
    pub websocket: Option<WebSocket>,
    /// `non-stick`
    pub non_stick: bool,
}

impl Server {
    /// What the expressions of its line look at.
    pub fn needs(&self) -> Needs {
        let sni = self.tls.iter().filter_map(|tls| tls.sni.as_ref());
        let names = sni.chain(&self.auto_sni).chain(&self.pool_name).map(Expression::needs);
        let values = self.send_proxy.iter().flat_map(|it| &it.values).map(|(_, it)| it.needs());
        names.chain(values).fold(Needs::empty(), Needs::union)
    }

    /// Whether checks speak TLS, unless a `connect` line says otherwise. A server that is asked at another address or
    /// port is not asked in the way of traffic.
    pub fn is_checked_by_tls(&self) -> bool {
        let elsewhere = self.check.port.is_some() || self.check.address.is_some();
        let as_traffic = || !elsewhere && self.tls.as_ref().is_some_and(|tls| tls.traffic);
        self.check.tls.unwrap_or_else(as_traffic)
    }

    /// Before HAProxy 3.2, checks go on with or without TLS as they began, whatever is ordered.
    fn keep_tls_of_checks(&mut self, version: WrittenFor) {
        if !version.is_at_least(3, 2) {
            self.check.tls = Some(self.is_checked_by_tls());
        }
    }

    /// The name or IP address in its line.
    #[must_use]
    pub fn host_in_file(&self) -> Option<String> {
        self.renamed_from.clone().or_else(|| match &self.address.host {
            Host::Name(name, _) => Some(name.clone()),
            Host::Ip(ip) => Some(ip.to_string()),
            _ => None,
        })
    }

    /// `set server … fqdn`. It stays at `ip` until the new name is answered.
    pub fn rename(&mut self, name: &str, ip: Option<IpAddr>) {
        self.renamed_from = self.host_in_file();
        self.address.host = Host::Name(name.to_owned(), ip);
    }

    /// `set server … check-port` and `check-addr`
    pub fn move_checks(&mut self, port: Option<u16>, address: Option<IpAddr>, version: WrittenFor) {
        self.keep_tls_of_checks(version);
        self.check.moved_from.get_or_insert((self.check.port, self.check.address));
        (self.check.port, self.check.address) = (port, address);
    }

    /// Its settings of TLS, if traffic or `check-ssl` uses them.
    #[must_use]
    pub fn tls_in_use(&self) -> Option<&ClientTls> {
        let is_checked = self.check.enabled && self.check.tls == Some(true);
        self.tls.as_deref().filter(|tls| tls.traffic || is_checked)
    }

    /// `set server … ssl on` and `off`
    pub fn switch_tls(&mut self, on: bool, version: WrittenFor) {
        self.keep_tls_of_checks(version);
        (self.no_tls, self.is_tls_ordered) = (false, true);
        self.tls.iter_mut().for_each(|tls| tls.traffic = on);
    }
}

/// What a WebSocket is spoken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebSocket {
    /// HTTP/1.1
    Http1,
    /// HTTP/2, as in RFC 8441.
    Http2,
}

/// Where a server is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    /// The host.
    pub host: Host,
    /// The port.
    pub port: Port,
}

/// A host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Host {
    /// An address.
    Ip(IpAddr),
    /// A name, and what it meant at the start; `None`: nothing yet.
    Name(String, Option<IpAddr>),
    /// A unix socket.
    Unix(PathBuf),
    /// A unix socket in the abstract space.
    Abstract(Vec<u8>),
    /// `0.0.0.0`, `*`: the address that the client asked.
    #[default]
    AsAsked,
}

/// A port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// This one.
    Fixed(u16),
    /// The one that the client asked, and so much more or less (`+100`); plain when none is written.
    Offset(i32),
}

impl Default for Port {
    fn default() -> Self {
        Self::Offset(0)
    }
}

/// What decides where a server stands on the ring of `hash-type consistent`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HashKey {
    /// Its `id`.
    #[default]
    Id,
    /// All 32 bits of its `id`.
    Id32,
    /// Its `guid`, or without one its `id`.
    Guid,
    /// Its address: all nodes agree, in whatever order DNS has told them the servers.
    Address,
    /// Its address and port.
    AddressAndPort,
}

impl Choice for HashKey {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("id", Self::Id),
        ("id32", Self::Id32),
        ("guid", Self::Guid),
        ("addr", Self::Address),
        ("addr-port", Self::AddressAndPort),
    ];
}

impl Choice for Initial {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("fully-up", Self::FullyUp),
        ("up", Self::Up),
        ("down", Self::Down),
        ("fully-down", Self::FullyDown),
        ("none", Self::Up),
    ];
}

impl Choice for OnError {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("fastinter", Self::FastInterval),
        ("fail-check", Self::FailCheck),
        ("sudden-death", Self::SuddenDeath),
        ("mark-down", Self::MarkDown),
    ];
}

/// `send-proxy`, `send-proxy-v2` and the like.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProxyProtocol {
    /// Version 1 (text) or 2 (binary).
    pub version: u8,
    /// `proxy-v2-options`, `send-proxy-v2-ssl`, `-ssl-cn`: `ssl`, `cert-cn`, `authority`, `unique-id`, …
    pub options: Vec<String>,
    /// `set-proxy-v2-tlv-fmt`: further options, with their kinds.
    pub values: Vec<(u8, sample::Format)>,
}

/// `source`: where connections to servers come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The address; port 0: any.
    pub address: Option<SocketAddr>,
    /// The last port of a range.
    pub last_port: Option<u16>,
    /// `usesrc`
    pub as_client: Option<UseSource>,
    /// `interface`
    pub interface: Option<String>,
}

/// `usesrc`
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UseSource {
    /// The client's address and port.
    Client,
    /// The client's address.
    ClientIp,
    /// The address in this header.
    Header(String, i32),
    /// This address.
    Address(SocketAddr),
}

/// What was read of the files that `default-server` lines name, by their paths. The runtime API knows them also where
/// no server has them: a backend may get all of its servers by `add server`.
#[derive(Clone, Debug, Default)]
pub struct DefaultFiles {
    /// `ca-file`
    pub authorities: BTreeMap<Arc<str>, Arc<[u8]>>,
    /// `crl-file`
    pub revoked: BTreeMap<Arc<str>, Arc<[u8]>>,
}

/// TLS towards a server.
#[derive(Clone, Debug, Default)]
pub struct ClientTls {
    /// `ssl` itself; without it the rest is for checks only (`check-ssl`).
    pub traffic: bool,
    /// `verify`
    pub verify: Verify,
    /// `ca-file`, read: PEM; `None` with `verify required`: the system's.
    pub authorities: Option<PemFile>,
    /// `crl-file`, read.
    pub revoked: Option<PemFile>,
    /// `crt`
    pub certificate: Option<Certificate>,
    /// `sni`
    pub sni: Option<Expression>,
    /// `verifyhost`
    pub host: Option<String>,
    /// `alpn`
    pub alpn: Vec<Vec<u8>>,
    /// Versions and ciphers.
    pub versions: Versions,
    /// `no-ssl-reuse`
    pub no_reuse: bool,
    /// `no-tls-tickets`
    pub no_tickets: bool,
}

impl ClientTls {
    /// Whether one connector serves for both. `sni` does not count for that.
    pub fn is_same(&self, other: &Self) -> bool {
        self.of_connector() == other.of_connector()
    }

    /// All fields are named, so that a new one needs a decision.
    fn of_connector(&self) -> impl PartialEq {
        let Self {
            verify,
            authorities,
            revoked,
            certificate,
            host,
            alpn,
            versions,
            no_reuse,
            no_tickets,
            traffic: _,
            sni: _,
        } = self;
        let pem = certificate.as_ref().map(|own| &own.pem);
        (verify, authorities, revoked, pem, host, alpn, versions, no_reuse, no_tickets)
    }
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        self.is_same(other) && self.traffic == other.traffic && self.sni == other.sni
    }
}

impl Eq for ClientTls {}

/// `cookie NAME …`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cookie {
    /// Its name.
    pub name: String,
    /// Who sets it.
    pub mode: CookieMode,
    /// `indirect`: servers do not see it, and it is set only where it changes.
    pub indirect: bool,
    /// `nocache`
    pub no_cache: bool,
    /// `postonly`
    pub post_only: bool,
    /// `preserve`
    pub preserve: bool,
    /// `httponly`
    pub http_only: bool,
    /// `secure`
    pub secure: bool,
    /// `domain`, several.
    pub domains: Vec<String>,
    /// `maxidle`
    pub max_idle: Option<Duration>,
    /// `maxlife`
    pub max_life: Option<Duration>,
    /// `dynamic`, with `dynamic-cookie-key`
    pub dynamic: Option<String>,
    /// `attr`, several.
    pub attributes: Vec<String>,
}

/// Who sets the cookie.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CookieMode {
    /// Nobody yet: it is only read.
    #[default]
    Passive,
    /// `insert`: we do.
    Insert,
    /// `rewrite`: the server does, we give it the value.
    Rewrite,
    /// `prefix`: the server does, we put ours before its value.
    Prefix,
}
