//! `bind` lines, and `stats socket` lines, which take the same options.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;

use super::Config;
use super::acme::Managed;
pub use crate::acme::AcmeOptions;
use crate::value::Choice;

/// One `bind` line. Several addresses and port ranges make several [`Endpoint`]s.
#[derive(Clone, Debug, Default)]
pub struct Bind {
    /// Where it stands.
    pub place: Span,
    /// The addresses.
    pub endpoints: Vec<Endpoint>,
    /// `name`
    pub name: Option<String>,
    /// `id`
    pub id: Option<u32>,
    /// `interface` and `namespace`
    pub network: Network,
    /// `transparent`
    pub transparent: bool,
    /// `v4v6` (`Some(false)`) or `v6only` (`Some(true)`)
    pub v6_only: Option<bool>,
    /// `maxconn`
    pub maxconn: Option<u32>,
    /// `backlog`
    pub backlog: Option<u32>,
    /// `accept-proxy`
    pub accept_proxy: bool,
    /// `accept-netscaler-cip`
    pub accept_netscaler: Option<u32>,
    /// `defer-accept`
    pub defer_accept: bool,
    /// `tfo`
    pub fast_open: bool,
    /// `mss`
    pub mss: Option<i32>,
    /// `tcp-ut`
    pub user_timeout: Option<Duration>,
    /// `mode`, `user` and `group` of a unix socket, resolved.
    pub permissions: Permissions,
    /// `level` of a runtime API.
    pub level: Level,
    /// `severity-output` of a runtime API: `none`, `number`, `string`
    pub severity: Option<String>,
    /// `expose-fd listeners`
    pub expose_listeners: bool,
    /// `ssl` and what belongs to it.
    pub tls: Option<Box<ServerTls>>,
    /// `proto`: `h1` or `h2` without asking.
    pub protocol: Option<String>,
    /// `quic4@` and `quic6@`, whose endpoints take datagrams.
    pub quic: Option<Quic>,
}

/// How clients of HTTP/3 are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quic {
    /// `quic-force-retry`: clients must prove their address.
    pub proof: bool,
    /// `quic-cc-algo`
    pub congestion: Congestion,
}

/// How fast we send to a client of HTTP/3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Congestion {
    /// CUBIC (RFC 9438).
    #[default]
    Cubic,
    /// NewReno (RFC 9002).
    NewReno,
    /// BBR.
    Bbr,
}

/// The mode, the user and the group of a unix socket, as far as its line names them.
pub type Permissions = (Option<u32>, Option<u32>, Option<u32>);

impl Bind {
    /// A line without any option, and without an address yet.
    pub fn new(place: Span, permissions: Permissions) -> Self {
        Self { place, permissions, ..Self::default() }
    }

    /// A runtime API that allows everything, as a master has: no line of the configuration says it.
    pub fn api(endpoints: Vec<Endpoint>, permissions: Permissions) -> Self {
        Self { endpoints, level: Level::Admin, ..Self::new(Span::NOWHERE, permissions) }
    }
}

/// The part of the system's network in which a socket is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Network {
    /// It hears this interface only.
    pub interface: Option<String>,
    /// A network namespace by its name.
    pub namespace: Option<String>,
}

/// Where clients come in.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Endpoint {
    /// An address and a port.
    Ip(std::net::SocketAddr),
    /// `unix@`, a path.
    Unix(PathBuf),
    /// `abns@`, a name in the abstract space.
    Abstract(Vec<u8>),
    /// `fd@`: a listening socket that we were given.
    Descriptor(i32),
    /// `dgram-bind`: datagrams to this address.
    Datagram(std::net::SocketAddr),
}

impl Choice for Congestion {
    const WORDS: &'static [(&'static str, Self)] =
        &[("cubic", Self::Cubic), ("newreno", Self::NewReno), ("bbr", Self::Bbr)];
}

/// What somebody may do over a runtime API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Look.
    User,
    /// Look at everything, and change what is harmless.
    #[default]
    Operator,
    /// Everything.
    Admin,
}

impl Level {
    /// As HAProxy writes it.
    pub fn word(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl Choice for Level {
    const WORDS: &'static [(&'static str, Self)] =
        &[("user", Self::User), ("operator", Self::Operator), ("admin", Self::Admin)];
}

/// TLS towards clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerTls {
    /// Certificates in the order of `crt` and `crt-list`, read.
    /// Configurations share them: each order makes another one, which lasts as long as its clients.
    pub certificates: Vec<Arc<Certificate>>,
    /// Each `crt-list` and folder, also one that is empty: the runtime API adds to them.
    pub lists: Vec<Arc<str>>,
    /// `strict-sni`
    pub strict_sni: bool,
    /// `alpn`, in order.
    pub alpn: Vec<Vec<u8>>,
    /// `no-alpn`: HTTP/2 is not offered by itself, whichever version the file was written for.
    pub no_usual_alpn: bool,
    /// `verify`
    pub verify: Verify,
    /// `ca-file`, read: PEM.
    pub authorities: Option<PemFile>,
    /// `ca-verify-file`, read: authorities of which clients are not told.
    pub unnamed_authorities: Option<PemFile>,
    /// `no-ca-names`: clients are told of no authority.
    pub no_names: bool,
    /// `generate-certificates`: the authority of `ca-sign-file` with its key, read: PEM.
    pub issuer: Option<PemFile>,
    /// `prefer-client-ciphers`
    pub client_order: bool,
    /// `crl-file`, read: PEM.
    pub revoked: Option<PemFile>,
    /// `crt-ignore-err`: OpenSSL's numbers of what may be wrong with a client's certificate; `None`:
    /// nothing, empty: anything.
    pub ignored_errors: Option<Vec<u32>>,
    /// `ca-ignore-err`: likewise, with those of its authorities.
    pub ignored_ca_errors: Option<Vec<u32>>,
    /// `tune.ssl.capture-buffer-size`: so many bytes of what clients offer are kept.
    pub captured: usize,
    /// `tune.ssl.maxrecord`: so many bytes go into one record; 0: as many as can.
    pub record: usize,
    /// Versions and ciphers.
    pub versions: Versions,
    /// `no-tls-tickets`
    pub no_tickets: bool,
    /// `tls-ticket-keys`, read.
    pub ticket_keys: Option<TicketKeys>,
}

impl ServerTls {
    /// The names of its lists, some of them several times. Those of `ssl-f-use` are never empty.
    pub fn list_names(&self) -> impl Iterator<Item = &str> {
        let filled = self.certificates.iter().filter_map(|it| it.listed.as_ref());
        self.lists.iter().chain(filled.map(|it| &it.list)).map(|name| &**name)
    }

    /// What a connection that stands may lack after a change, to be compared: what it and the lines of its lists ask of the
    /// certificates of clients, and the rest of a handshake. All fields are named, so that a new one needs a decision.
    pub fn demands(&self) -> (impl PartialEq, impl PartialEq) {
        let Self {
            certificates,
            verify,
            authorities,
            unnamed_authorities,
            revoked,
            ignored_errors,
            ignored_ca_errors,
            versions,
            alpn,
            strict_sni,
            captured,
            // These are in `certificates` and `alpn`.
            lists: _,
            no_usual_alpn: _,
            // These keep no client out, and no rule rests on them.
            no_names: _,
            issuer: _,
            client_order: _,
            record: _,
            no_tickets: _,
            ticket_keys: _,
        } = self;
        // Thousands of lines may name the same large file.
        let mut files = BTreeMap::new();
        let (mut asking, mut speaking) = (Vec::new(), Vec::new());
        for it in certificates {
            let Some(OwnTls {
                verify,
                authorities,
                unnamed_authorities,
                revoked,
                versions,
                alpn,
                no_names: _,
                ocsp_update: _,
                wish: _,
            }) = it.settings.as_deref()
            else {
                continue;
            };
            let named = [authorities, unnamed_authorities, revoked];
            files.extend(named.into_iter().flatten().map(|file| (&file.path, &file.pem)));
            let paths = named.map(|file| file.as_ref().map(|file| &file.path));
            if verify.is_some() || paths.iter().any(Option::is_some) {
                asking.push((&it.path, &it.names, verify, paths));
            }
            if alpn.is_some() || *versions != Versions::default() {
                speaking.push((&it.path, &it.names, versions, alpn));
            }
        }
        let named = [authorities, unnamed_authorities, revoked];
        (
            (verify, named, ignored_errors, ignored_ca_errors, asking, files),
            (versions, alpn, strict_sni, captured, speaking),
        )
    }
}

/// What was read of a `tls-ticket-keys` file.
#[derive(Clone, PartialEq, Eq)]
pub struct TicketKeys {
    /// Its path: its name for the runtime API.
    pub path: Arc<str>,
    /// Its last three keys, the newest last.
    pub keys: Vec<Vec<u8>>,
}

impl std::fmt::Debug for TicketKeys {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "TicketKeys({})", self.path)
    }
}

/// What was read of a `ca-file` or `crl-file`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PemFile {
    /// Its path: its name for the runtime API.
    pub path: Arc<str>,
    /// What is in it.
    pub pem: Arc<[u8]>,
}

impl std::ops::Deref for PemFile {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.pem
    }
}

/// Where a `crt-list` or a folder has a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The list.
    pub list: Arc<str>,
    /// The line, from 1; 0 in a folder.
    pub line: u32,
    /// What stands in brackets.
    pub options: String,
}

/// One certificate with its chain and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The file that it was read from: its name for the runtime API.
    pub path: PathBuf,
    /// That file itself, with the folder of `default-path`.
    pub file: PathBuf,
    /// Certificate, chain and key, as PEM.
    pub pem: Arc<[u8]>,
    /// Options of its line in a `crt-list`.
    pub settings: Option<Arc<OwnTls>>,
    /// Filters of `crt-list`; empty: the names in the certificate. `!` excludes.
    pub names: Vec<String>,
    /// It is one of those for clients that ask for no known name: `default-crt`, or since HAProxy 3.0 the filter `*`.
    pub is_default: bool,
    /// Where it is named.
    pub place: Span,
    /// What its authority says of it (OCSP), for clients that ask: the file beside it with `.ocsp`.
    pub response: Option<Arc<[u8]>>,
    /// `ocsp-update`: the authority is asked for that; `None`: as `global` says.
    pub ocsp_update: Option<bool>,
    /// Its line, if that is in a `crt-list`.
    pub listed: Option<Arc<Listed>>,
    /// An authority makes it by ACME. As long as there is none, [`Self::pem`] is empty.
    pub managed: Option<Arc<Managed>>,
}

impl Certificate {
    /// From when on it should have been replaced, until its end, in seconds since 1970. That is two weeks at most:
    /// certbot renews when a third of the lifetime is left, and we do at a sixth at the latest.
    pub fn overdue(&self, config: &Config) -> Option<Range<i64>> {
        const LONGEST: i64 = 14 * 86_400;
        let der = x509::from_pem(&self.pem)?;
        let own = x509::Certificate::parse(&der)?;
        let until = x509::seconds(own.not_after)?;
        let part = if config.renews(self) { 8 } else { 4 };
        let time = x509::seconds(own.not_before).map_or(LONGEST, |from| (until - from) / part);
        Some(until - time.clamp(0, LONGEST)..until)
    }
}

/// What a line of a `crt-list` says for its certificate; the rest is as in the `bind` line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnTls {
    /// `alpn`
    pub alpn: Option<Vec<Vec<u8>>>,
    /// `verify`
    pub verify: Option<Verify>,
    /// `ca-file`
    pub authorities: Option<PemFile>,
    /// `ca-verify-file`
    pub unnamed_authorities: Option<PemFile>,
    /// `no-ca-names`
    pub no_names: bool,
    /// `crl-file`
    pub revoked: Option<PemFile>,
    /// `ssl-min-ver`, `ciphers` and the like.
    pub versions: Versions,
    /// `ocsp-update`
    pub ocsp_update: Option<bool>,
    /// `acme` and `domains`
    pub wish: AcmeOptions,
}

impl OwnTls {
    /// These settings with the others of the `bind` line, without its certificates.
    pub fn over(&self, line: &ServerTls) -> ServerTls {
        let mut versions = self.versions.clone();
        versions.fill(&line.versions);
        ServerTls {
            certificates: Vec::new(),
            lists: Vec::new(),
            issuer: None,
            alpn: self.alpn.clone().unwrap_or_else(|| line.alpn.clone()),
            verify: self.verify.unwrap_or(line.verify),
            authorities: self.authorities.clone().or_else(|| line.authorities.clone()),
            unnamed_authorities: self
                .unnamed_authorities
                .clone()
                .or_else(|| line.unnamed_authorities.clone()),
            no_names: self.no_names || line.no_names,
            revoked: self.revoked.clone().or_else(|| line.revoked.clone()),
            versions,
            ..line.clone()
        }
    }
}

/// `verify`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verify {
    /// The other side's certificate is not looked at.
    #[default]
    None,
    /// It need not have one; if it has, it must be good.
    Optional,
    /// It must have a good one.
    Required,
}

impl Choice for Verify {
    const WORDS: &'static [(&'static str, Self)] =
        &[("none", Self::None), ("optional", Self::Optional), ("required", Self::Required)];
}

/// Versions, ciphers and curves that are allowed; empty lists: what is good today.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// `no-tlsv12` and `no-tlsv13`, until [`Self::settle`].
    pub(crate) without: [bool; 2],
    /// From `ssl-min-ver`, `no-tlsv1x`, `force-tlsv1x`: 10 to 13.
    pub least: Option<u8>,
    /// Likewise.
    pub most: Option<u8>,
    /// `ciphers`, in OpenSSL's words.
    pub ciphers: Option<String>,
    /// `ciphersuites` of TLS 1.3.
    pub suites: Option<String>,
    /// `curves`, `ecdhe`
    pub curves: Option<String>,
    /// `sigalgs`: how servers may sign, and clients unless they have a list of their own.
    pub signatures: Option<String>,
    /// `client-sigalgs`
    pub client_signatures: Option<String>,
}

impl Versions {
    /// What is not said here is as there.
    pub fn fill(&mut self, others: &Self) {
        self.least = self.least.or(others.least);
        self.most = self.most.or(others.most);
        for (own, other) in [
            (&mut self.ciphers, &others.ciphers),
            (&mut self.suites, &others.suites),
            (&mut self.curves, &others.curves),
            (&mut self.signatures, &others.signatures),
            (&mut self.client_signatures, &others.client_signatures),
        ] {
            if own.is_none() {
                own.clone_from(other);
            }
        }
    }

    /// Takes the rest from those of `global`. As with HAProxy `no-tlsv1x` counts only where neither has a least or a
    /// highest version; `false`: it was said, and does not count.
    pub fn settle(&mut self, global: &Self) -> bool {
        self.fill(global);
        let own = std::mem::take(&mut self.without);
        let [no_12, no_13] = [0, 1].map(|at| own[at] || global.without[at]);
        if self.least.is_some() || self.most.is_some() {
            return !no_12 && !no_13;
        }
        (self.least, self.most) = (no_12.then_some(13), no_13.then_some(12));
        true
    }
}

/// The name that the system knows an `abns@` by: HAProxy fills the whole address with zeros, and they count.
pub fn padded(name: &str) -> String {
    format!("{name}{}", "\0".repeat(107_usize.saturating_sub(name.len())))
}
