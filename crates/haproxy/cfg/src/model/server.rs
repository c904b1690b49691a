//! `server` lines, and the persistence cookie.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;
pub use proxy_select::health::{Initial, OnError};
use sample::{Expression, Needs};

use super::Name;
use super::bind::{Certificate, PemFile, Verify, Versions};
use crate::keyword::value::Choice;
use crate::{Change, Version};

#[derive(Clone, Debug, Default)]
pub struct Server {
    /// `id`, or else the server's position in the backend, from 1.
    pub id: u32,
    /// Whether `id` is set in the file.
    pub id_is_explicit: bool,
    pub name: Name,
    pub span: Span,
    pub address: Address,
    /// `resolvers`: the section that keeps resolving the host name at run time.
    pub resolvers: Option<String>,
    /// `resolve-prefer` for run-time resolution; `true`: IPv4. The startup address from `init-addr`
    /// is already in `address`.
    pub prefer_ipv4: bool,
    /// `resolve-net`: prefer addresses in these networks.
    pub prefer_nets: Vec<sample::pattern::Net>,
    /// `resolve-opts allow-dup-ip`: the server may have the same address as another one.
    pub shares_address: bool,
    /// `resolve-opts ignore-weight`: ignore the weight in SRV records.
    pub ignores_weight: bool,
    /// `weight`, 0 to 256.
    pub weight: u32,
    /// `backup`
    pub backup: bool,
    /// `disabled`
    pub disabled: bool,
    /// `udp@`, in a backend of `mode log`.
    pub is_udp: bool,
    /// `log-proto octet-count`: prefix each log message with its length.
    pub counts_octets: bool,
    /// `log-bufsize`: the bytes of log messages that may wait for this server.
    pub log_queue_size: usize,
    /// The kind of line that the server comes from.
    pub origin: Origin,
    /// Whether `add server` created the server, rather than the file.
    pub added: bool,
    /// Distinguishes an added server from deleted ones that had the same id (`srid`).
    pub revision: u32,
    /// The configured host, if `set server … fqdn` has replaced it. [`Self::host_in_file`] then returns this.
    pub renamed_from: Option<String>,
    /// `cookie`: the cookie value.
    pub cookie: Option<String>,
    /// `maxconn`; 0: no limit.
    pub maxconn: u32,
    /// `minconn`; 0: not set.
    pub minconn: u32,
    /// `maxqueue`; 0: no limit.
    pub maxqueue: u32,
    /// `slowstart`
    pub slow_start: Option<Duration>,
    /// `hash-key`
    pub hash_key: HashKey,
    /// `guid`
    pub guid: Option<super::Name>,
    /// `init-state`
    pub initial: Initial,
    /// `check`, `agent-check` and their options.
    pub check: super::check::ServerCheck,
    /// `track`: the backend and server whose state this server follows.
    pub track: Option<(Name, Name)>,
    /// `observe`: `Some(false)`: layer 4, `Some(true)`: layer 7.
    pub observe: Option<bool>,
    /// `error-limit`
    pub error_limit: u32,
    /// `on-error`
    pub on_error: OnError,
    /// `on-marked-down shutdown-sessions`
    pub shutdown_sessions_when_down: bool,
    /// `on-marked-up shutdown-backup-sessions`
    pub shutdown_backup_sessions_when_up: bool,
    /// `ssl` and its options.
    pub tls: Option<Box<ClientTls>>,
    /// `sni-auto`: the default for `sni` in `mode http`.
    pub auto_sni: Option<Expression>,
    /// Whether `ssl` appeared, even if `no-ssl` followed. An operator may then enable TLS.
    pub had_tls: bool,
    /// Whether `no-ssl` appeared. The server state shows this until an operator overrides it.
    pub no_tls: bool,
    /// Whether a runtime command, rather than the file, has enabled or disabled TLS for traffic.
    pub is_tls_overridden: bool,
    /// `send-proxy…`
    pub send_proxy: Option<ProxyProtocol>,
    /// `source`; `None`: the backend's.
    pub source: Option<Source>,
    /// `redir`
    pub redirect: Option<String>,
    /// `tcp-ut`
    pub user_timeout: Option<Duration>,
    /// `cc`
    pub congestion: Option<String>,
    /// `mptcp@`
    pub is_multipath: bool,
    /// `tfo`
    pub fast_open: bool,
    /// `strict-maxconn`: idle connections also count towards `maxconn`.
    pub strict_maxconn: bool,
    /// `pool-max-conn`; −1: no limit, 0: no idle connection is kept.
    pub pool_max: i32,
    /// `pool-purge-delay`
    pub pool_purge: Duration,
    /// `idle-ping`
    pub idle_ping: Option<Duration>,
    /// `pool-low-conn`
    pub pool_low: u32,
    /// `max-reuse`; −1: no limit.
    pub max_reuse: i32,
    /// `socks4`
    pub socks4: Option<SocketAddr>,
    /// `namespace`
    pub namespace: Option<String>,
    /// `proto`
    pub protocol: Option<String>,
    /// `pool-conn-name`: a connection is reused only for requests for which this expression has the same value.
    pub pool_name: Option<Expression>,
    /// `ws`; `None`: the protocol of other requests, but HTTP/1.1 if ALPN leaves the choice.
    pub websocket: Option<WebSocket>,
    /// `non-stick`
    pub non_stick: bool,
}

/// The kind of line that a server comes from.
#[derive(Clone, Debug, Default)]
pub enum Origin {
    /// `server`, or `add server`.
    #[default]
    Line,
    /// One slot of a `server-template` with a count.
    Slot,
    /// A `server-template` without a count, named `PREFIX-*`. It is validated like any server; the running proxy
    /// replaces it with its instances.
    Template,
    /// A DNS record of such a template.
    Instance(Box<Instance>),
}

/// The origin of a server that was created from a DNS record.
#[derive(Clone, Debug)]
pub struct Instance {
    /// The name of its template.
    pub template: Name,
    /// The name that the template resolves.
    pub dns_name: Name,
    /// The host that its SRV record names.
    pub target: Option<Name>,
    /// Its DNS record no longer exists. The server only finishes its requests.
    pub is_removed: bool,
}

impl Server {
    /// Whether this is a `server-template` without a count.
    pub fn is_template(&self) -> bool {
        matches!(self.origin, Origin::Template)
    }

    /// The origin of a server that was created from a DNS record.
    pub fn instance(&self) -> Option<&Instance> {
        if let Origin::Instance(instance) = &self.origin { Some(instance) } else { None }
    }

    /// Whether the server was created from a DNS record that no longer exists.
    pub fn is_removed(&self) -> bool {
        self.instance().is_some_and(|it| it.is_removed)
    }

    /// The inputs that the `server` line reads.
    pub fn needs(&self) -> Needs {
        let sni = self.tls.iter().filter_map(|tls| tls.sni.as_ref());
        let names = sni.chain(&self.auto_sni).chain(&self.pool_name).map(Expression::needs);
        let values = self.send_proxy.iter().flat_map(|it| &it.values).map(|(_, it)| it.needs());
        let mut needs = names.chain(values).fold(Needs::empty(), Needs::union);
        if self.reads_destination() {
            needs |= Needs::DESTINATION;
        }
        needs
    }

    /// Whether its connections depend on the address that the client connected to.
    pub(crate) fn reads_destination(&self) -> bool {
        self.send_proxy.is_some() || self.address.follows_destination()
    }

    /// Whether checks use TLS, unless a `connect` step overrides it. A check with its own address
    /// or port does not inherit the setting of traffic.
    pub fn checks_use_tls(&self) -> bool {
        let elsewhere = self.check.port.is_some() || self.check.address.is_some();
        let as_traffic = || !elsewhere && self.tls.as_ref().is_some_and(|tls| tls.traffic);
        self.check.tls.unwrap_or_else(as_traffic)
    }

    /// Before HAProxy 3.2, runtime commands do not change whether checks use TLS.
    fn pin_check_tls(&mut self, version: Version) {
        if !version.has(Change::CheckTlsFollows) {
            self.check.tls = Some(self.checks_use_tls());
        }
    }

    /// The host name or IP address on the `server` line.
    #[must_use]
    pub fn host_in_file(&self) -> Option<String> {
        self.renamed_from.clone().or_else(|| match &self.address.host {
            Host::Name(name, _) => Some(name.clone()),
            Host::Ip(ip) => Some(ip.to_string()),
            _ => None,
        })
    }

    /// `set server … fqdn`. The server keeps the address `ip` until the new name resolves.
    pub fn rename(&mut self, name: &str, ip: Option<IpAddr>) {
        self.renamed_from = self.host_in_file();
        self.address.host = Host::Name(name.to_owned(), ip);
    }

    /// `set server … check-port` and `check-addr`
    pub fn override_check_address(
        &mut self,
        port: Option<u16>,
        address: Option<IpAddr>,
        version: Version,
    ) {
        self.pin_check_tls(version);
        self.check.configured_address.get_or_insert((self.check.port, self.check.address));
        (self.check.port, self.check.address) = (port, address);
    }

    /// The TLS settings, if traffic or `check-ssl` uses them.
    #[must_use]
    pub fn tls_in_use(&self) -> Option<&ClientTls> {
        let is_checked = self.check.enabled && self.check.tls == Some(true);
        self.tls.as_deref().filter(|tls| tls.traffic || is_checked)
    }

    /// `set server … ssl on` and `off`
    pub fn switch_tls(&mut self, on: bool, version: Version) {
        self.pin_check_tls(version);
        (self.no_tls, self.is_tls_overridden) = (false, true);
        self.tls.iter_mut().for_each(|tls| tls.traffic = on);
    }
}

/// The HTTP version that carries WebSocket connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebSocket {
    Http1,
    /// HTTP/2, as in RFC 8441.
    Http2,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    pub host: Host,
    pub port: Port,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Host {
    Ip(IpAddr),
    /// A host name, and its address at startup; `None`: not resolved yet.
    Name(String, Option<IpAddr>),
    Unix(PathBuf),
    /// A unix socket in the abstract namespace.
    Abstract(Vec<u8>),
    /// `0.0.0.0`, `*`: the client's original destination address.
    #[default]
    OriginalDestination,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Fixed(u16),
    /// An offset (`+100`) from the client's original destination port; 0 if no port is configured.
    Offset(i32),
}

impl Address {
    /// Whether its host or port is taken from the address that the client connected to.
    pub(crate) fn follows_destination(&self) -> bool {
        match self.host {
            Host::Unix(_) | Host::Abstract(_) => false,
            Host::OriginalDestination => true,
            Host::Ip(ip) if ip.is_unspecified() => true,
            Host::Ip(_) | Host::Name(..) => !matches!(self.port, Port::Fixed(1..)),
        }
    }
}

impl Default for Port {
    fn default() -> Self {
        Self::Offset(0)
    }
}

/// The input that determines a server's position on the ring of `hash-type consistent`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HashKey {
    /// The server's `id`.
    #[default]
    Id,
    /// All 32 bits of the `id`.
    Id32,
    /// The `guid`, or else the `id`.
    Guid,
    /// The address. All nodes then agree, in whatever order DNS returned the servers.
    Address,
    /// The address and port.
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
    /// `set-proxy-v2-tlv-fmt`: additional TLVs, each with its type.
    pub values: Vec<(u8, sample::Format)>,
}

/// `source`: the local address of server connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The address; port 0: any.
    pub address: Option<SocketAddr>,
    /// The last port of a range.
    pub last_port: Option<u16>,
    /// `usesrc`
    pub usesrc: Option<UseSource>,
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

/// The content of the files that `default-server` lines name, by path. The runtime API needs them
/// even if no server uses them, because a backend may get all of its servers from `add server`.
#[derive(Clone, Debug, Default)]
pub struct DefaultFiles {
    /// `ca-file`
    pub ca_files: BTreeMap<Arc<str>, Arc<[u8]>>,
    /// `crl-file`
    pub crl_files: BTreeMap<Arc<str>, Arc<[u8]>>,
}

/// The TLS settings of connections to a server.
#[derive(Clone, Debug, Default)]
pub struct ClientTls {
    /// `ssl`. Without it, the other settings apply only to checks (`check-ssl`).
    pub traffic: bool,
    /// `verify`
    pub verify: Verify,
    /// The content of `ca-file`; `None` with `verify required`: the system's CAs.
    pub ca_file: Option<PemFile>,
    /// The content of `crl-file`.
    pub crl_file: Option<PemFile>,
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
    /// Whether both can share one TLS connector. `sni` does not affect the connector.
    pub fn is_same(&self, other: &Self) -> bool {
        self.connector_settings() == other.connector_settings()
    }

    /// The settings that a connector depends on. The pattern lists every field, so that a new field
    /// forces a decision here.
    fn connector_settings(&self) -> impl PartialEq {
        let Self {
            verify,
            ca_file,
            crl_file,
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
        (verify, ca_file, crl_file, pem, host, alpn, versions, no_reuse, no_tickets)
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
    pub name: String,
    /// How the cookie is set.
    pub mode: CookieMode,
    /// `indirect`: remove the cookie from requests, and set it only when it changes.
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
    /// `domain`, which may repeat.
    pub domains: Vec<String>,
    /// `maxidle`
    pub max_idle: Option<Duration>,
    /// `maxlife`
    pub max_life: Option<Duration>,
    /// `dynamic`, with `dynamic-cookie-key`
    pub dynamic: Option<String>,
    /// `attr`, which may repeat.
    pub attributes: Vec<String>,
}

/// How the persistence cookie is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CookieMode {
    /// No mode: the proxy only reads the cookie.
    #[default]
    Passive,
    /// `insert`: the proxy sets the cookie.
    Insert,
    /// `rewrite`: the server sets the cookie, and the proxy replaces its value.
    Rewrite,
    /// `prefix`: the server sets the cookie, and the proxy prefixes its value.
    Prefix,
}
