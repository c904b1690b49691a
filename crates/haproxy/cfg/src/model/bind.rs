//! `bind` lines, and `stats socket` lines, which take the same options.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;

use super::Config;
use super::acme::AcmeCertificate;
use super::certificates::{CertificateList, Selection};
use crate::keyword::value::Choice;
pub use crate::tls::acme::AcmeOptions;

/// One `bind` line. Several addresses and port ranges make several [`Endpoint`]s.
#[derive(Clone, Debug, Default)]
pub struct Bind {
    pub span: Span,
    pub endpoints: Vec<Endpoint>,
    /// `name`
    pub name: Option<String>,
    /// `id`
    pub id: Option<u32>,
    /// `guid-prefix`
    pub guid_prefix: Option<String>,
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
    /// `tcp-ss`: 1 or 2 keep the SYN packet for `fc_saved_syn`, without or with its Ethernet header.
    pub save_syn: u8,
    /// `mss`
    pub mss: Option<i32>,
    /// `tcp-ut`
    pub user_timeout: Option<Duration>,
    /// `cc`
    pub congestion: Option<String>,
    /// The endpoints that were written with `mptcp@`.
    pub multipath: Vec<std::net::SocketAddr>,
    /// `idle-ping`
    pub idle_ping: Option<Duration>,
    /// `mode`, `user` and `group` of a unix socket, resolved.
    pub permissions: Permissions,
    /// `level` of a runtime API.
    pub level: Level,
    /// `severity-output` of a runtime API: `none`, `number`, `string`
    pub severity: Option<String>,
    /// `expose-fd listeners`
    pub expose_listeners: bool,
    /// `ssl` and its options.
    pub tls: Option<Box<ServerTls>>,
    /// `proto`: forces `h1` or `h2` without negotiation.
    pub protocol: Option<String>,
    /// The options of a `quic4@` or `quic6@` line, whose endpoints receive datagrams.
    pub quic: Option<Quic>,
}

/// The QUIC options of a listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quic {
    /// `quic-force-retry`: validate each client's address with a Retry packet.
    pub force_retry: bool,
    /// `quic-cc-algo`
    pub congestion: Congestion,
    /// The argument of `quic-cc-algo`: the limit of unacknowledged bytes.
    pub max_window: Option<usize>,
}

/// The congestion control algorithm of QUIC connections.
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

/// The mode, user and group of a unix socket, each if configured.
pub type Permissions = (Option<u32>, Option<u32>, Option<u32>);

impl Bind {
    /// A listener with default options and no address yet.
    pub fn new(span: Span, permissions: Permissions) -> Self {
        Self { span, permissions, ..Self::default() }
    }

    /// The GUID of the listener on each address: `guid-prefix`, and the position on the line.
    pub fn guids(&self) -> impl Iterator<Item = Option<super::Name>> {
        (0..self.endpoints.len())
            .map(|index| self.guid_prefix.as_ref().map(|it| format!("{it}-{index}").into()))
    }

    /// An admin-level runtime API listener that no configuration line declares, such as the master CLI.
    pub fn api(endpoints: Vec<Endpoint>, permissions: Permissions) -> Self {
        Self { endpoints, level: Level::Admin, ..Self::new(Span::NOWHERE, permissions) }
    }
}

/// The interface and network namespace of a socket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Network {
    /// Receive only on this interface.
    pub interface: Option<String>,
    /// The name of a network namespace.
    pub namespace: Option<String>,
}

/// A listening address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Endpoint {
    /// An address and a port.
    Ip(std::net::SocketAddr),
    /// `unix@`, a path.
    Unix(PathBuf),
    /// `abns@`, a name in the abstract namespace.
    Abstract(Vec<u8>),
    /// `fd@`: an inherited listening socket.
    Descriptor(i32),
    /// `dgram-bind`: a UDP address.
    Datagram(std::net::SocketAddr),
}

impl Choice for Congestion {
    const WORDS: &'static [(&'static str, Self)] =
        &[("cubic", Self::Cubic), ("newreno", Self::NewReno), ("bbr", Self::Bbr)];
}

/// The privilege level of a runtime API client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// May read.
    User,
    /// May read everything and make harmless changes.
    #[default]
    Operator,
    /// May run every command.
    Admin,
}

impl Level {
    /// The level's name in HAProxy.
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

/// The TLS settings of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerTls {
    /// The loaded certificates, in the order of `crt` and `crt-list`. They are shared because each
    /// runtime command creates another configuration, which lives as long as its clients.
    pub certificates: CertificateList,
    /// The name of each `crt-list` and directory, including empty ones, because the runtime API can add to them.
    pub lists: Vec<Arc<str>>,
    /// `strict-sni`
    pub strict_sni: bool,
    /// `alpn`, in order.
    pub alpn: Vec<Vec<u8>>,
    /// `no-alpn`: do not offer HTTP/2 by default, whichever HAProxy version the file was written for.
    pub no_alpn: bool,
    /// `verify`
    pub verify: Verify,
    /// The content of `ca-file`.
    pub ca_file: Option<PemFile>,
    /// The content of `ca-verify-file`: CAs whose names are not sent to clients.
    pub ca_verify_file: Option<PemFile>,
    /// `no-ca-names`: send no CA names to clients.
    pub no_ca_names: bool,
    /// `generate-certificates`: the CA certificate and key from `ca-sign-file`.
    pub ca_sign_file: Option<PemFile>,
    /// `prefer-client-ciphers`
    pub prefer_client_ciphers: bool,
    /// The content of `crl-file`.
    pub crl_file: Option<PemFile>,
    /// `crt-ignore-err`: OpenSSL verification errors to ignore in a client certificate. `None`: none; empty: all.
    pub ignored_errors: Option<Vec<u32>>,
    /// `ca-ignore-err`: like `crt-ignore-err`, for the CA certificates in the client's chain.
    pub ignored_ca_errors: Option<Vec<u32>>,
    /// `tune.ssl.capture-buffer-size`: how many bytes of a ClientHello's lists are captured.
    pub capture_size: usize,
    /// `tune.ssl.maxrecord`: the maximum record size in bytes; 0: the protocol's maximum.
    pub max_record: usize,
    /// Versions and ciphers.
    pub versions: Versions,
    /// The DH parameters for certificates whose files have none.
    pub dh: DhParameters,
    /// `no-tls-tickets`
    pub no_tickets: bool,
    /// The content of `tls-ticket-keys`.
    pub ticket_keys: Option<TicketKeys>,
}

impl ServerTls {
    /// A copy of all other settings. Its cost does not depend on the number of certificates.
    #[must_use]
    pub fn without_certificates(&self) -> Self {
        Self {
            certificates: CertificateList::default(),
            lists: self.lists.clone(),
            alpn: self.alpn.clone(),
            ca_file: self.ca_file.clone(),
            ca_verify_file: self.ca_verify_file.clone(),
            ca_sign_file: self.ca_sign_file.clone(),
            crl_file: self.crl_file.clone(),
            ignored_errors: self.ignored_errors.clone(),
            ignored_ca_errors: self.ignored_ca_errors.clone(),
            versions: self.versions.clone(),
            dh: self.dh.clone(),
            ticket_keys: self.ticket_keys.clone(),
            ..*self
        }
    }

    /// The names of the certificate lists, possibly with duplicates. The lists of `ssl-f-use` are never empty.
    pub fn list_names(&self) -> impl Iterator<Item = &str> {
        let filled = self.certificates.iter().filter_map(|it| it.list_entry.as_ref());
        self.lists.iter().chain(filled.map(|it| &it.list)).map(|name| &**name)
    }

    /// The settings that an established connection may no longer satisfy after a change, as two
    /// comparable values: what the listener and its `crt-list` lines require of client
    /// certificates, and the other handshake settings.
    ///
    /// The pattern lists every field, so that a new field forces a decision here.
    pub fn handshake_requirements(&self) -> (impl PartialEq, impl PartialEq) {
        let Self {
            certificates,
            verify,
            ca_file,
            ca_verify_file,
            crl_file,
            ignored_errors,
            ignored_ca_errors,
            versions,
            alpn,
            strict_sni,
            capture_size,
            // These are covered by `certificates` and `alpn`.
            lists: _,
            no_alpn: _,
            // These reject no client, and no rule depends on them.
            no_ca_names: _,
            ca_sign_file: _,
            prefer_client_ciphers: _,
            max_record: _,
            dh: _,
            no_tickets: _,
            ticket_keys: _,
        } = self;
        // Thousands of lines may name the same large file, so compare each file once.
        let mut files = BTreeMap::new();
        let (mut verification, mut negotiation) = (Vec::new(), Vec::new());
        for (_, it) in certificates.select(Selection::WithOptions) {
            let Some(CrtListOptions {
                verify,
                ca_file,
                ca_verify_file,
                crl_file,
                versions,
                alpn,
                no_ca_names: _,
                ocsp_update: _,
                acme: _,
            }) = it.settings.as_deref()
            else {
                continue;
            };
            let named = [ca_file, ca_verify_file, crl_file];
            files.extend(named.into_iter().flatten().map(|file| (&file.path, &file.pem)));
            let paths = named.map(|file| file.as_ref().map(|file| &file.path));
            if verify.is_some() || paths.iter().any(Option::is_some) {
                verification.push((&it.path, &it.names, verify, paths));
            }
            if alpn.is_some() || *versions != Versions::default() {
                negotiation.push((&it.path, &it.names, versions, alpn));
            }
        }
        let named = [ca_file, ca_verify_file, crl_file];
        (
            (verify, named, ignored_errors, ignored_ca_errors, verification, files),
            (versions, alpn, strict_sni, capture_size, negotiation),
        )
    }
}

/// The global settings for DHE key exchange with clients. Without either, DHE needs parameters in a certificate's file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DhParameters {
    /// The content of `ssl-dh-param-file`.
    pub file: Option<PemFile>,
    /// `tune.ssl.default-dh-param`: the maximum size of a standard group, in bits.
    pub max_bits: Option<u32>,
}

impl DhParameters {
    /// Whether a PEM text has DH parameters.
    pub fn are_in(pem: &[u8]) -> bool {
        ["DH PARAMETERS", "X9.42 DH PARAMETERS"]
            .iter()
            .any(|it| x509::pem::block(pem, it).is_some())
    }
}

/// A loaded `tls-ticket-keys` file.
#[derive(Clone, PartialEq, Eq)]
pub struct TicketKeys {
    /// The path, which identifies the file in the runtime API.
    pub path: Arc<str>,
    /// The file's last three keys, the newest last.
    pub keys: Vec<Vec<u8>>,
}

impl std::fmt::Debug for TicketKeys {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "TicketKeys({})", self.path)
    }
}

/// A loaded `ca-file` or `crl-file`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PemFile {
    /// The path, which identifies the file in the runtime API.
    pub path: Arc<str>,
    pub pem: Arc<[u8]>,
}

impl std::ops::Deref for PemFile {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.pem
    }
}

/// A certificate's entry in a `crt-list` or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrtListEntry {
    /// The name of the list or directory.
    pub list: Arc<str>,
    /// The line number, from 1; 0 in a directory.
    pub line: u32,
    /// The text inside the brackets.
    pub options: String,
}

/// One certificate with its chain and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The path as configured, which identifies the certificate in the runtime API.
    pub path: PathBuf,
    /// The path of the file after `default-path` is applied.
    pub file: PathBuf,
    /// Certificate, chain and key, as PEM.
    pub pem: Arc<[u8]>,
    /// The options of the certificate's `crt-list` line.
    pub settings: Option<Arc<CrtListOptions>>,
    /// The SNI filters of `crt-list`; if empty, the names in the certificate apply. `!` excludes a name.
    pub names: Vec<String>,
    /// Served to clients whose SNI matches nothing: `default-crt`, or since HAProxy 3.0 the filter `*`.
    pub is_default: bool,
    /// The word of the configuration that names the certificate.
    pub span: Span,
    /// The OCSP response to staple, from the `.ocsp` file next to the certificate.
    pub ocsp_response: Option<Arc<[u8]>>,
    /// `ocsp-update`: fetch OCSP responses from the CA; `None`: the `global` setting applies.
    pub ocsp_update: Option<bool>,
    /// The certificate's entry, if it comes from a `crt-list`.
    pub list_entry: Option<Arc<CrtListEntry>>,
    /// Set if the certificate is issued through ACME. [`Self::pem`] is empty until the first one is issued.
    pub managed: Option<Arc<AcmeCertificate>>,
}

impl Certificate {
    /// A certificate without options.
    pub(crate) fn new(path: PathBuf, file: PathBuf, pem: Arc<[u8]>, span: Span) -> Self {
        Self {
            path,
            file,
            pem,
            settings: None,
            names: Vec::new(),
            is_default: false,
            span,
            ocsp_response: None,
            ocsp_update: None,
            list_entry: None,
            managed: None,
        }
    }

    /// The error message if another use of this certificate has a different `ocsp-update`.
    pub fn ocsp_update_conflict(&self, other: &Self, config: &Config) -> Option<String> {
        let [before, now] = [self, other].map(|it| {
            if it.ocsp_update.unwrap_or(config.global.tls.ocsp.on_by_default) {
                "on"
            } else {
                "off"
            }
        });
        (before != now).then(|| {
            format!(
                "certificate '{}' is already used with a different parameter 'ocsp-update' : \
                 previously {before}, here {now}",
                self.path.display()
            )
        })
    }

    /// The period in which renewal is overdue, up to the expiry, in Unix time. It lasts at most two
    /// weeks. certbot renews when a third of the lifetime is left, and Standfast at the latest when
    /// a sixth is left.
    pub fn overdue_period(&self, config: &Config) -> Option<Range<i64>> {
        const MAX_PERIOD: i64 = 14 * 86_400;
        let der = x509::from_pem(&self.pem)?;
        let own = x509::Certificate::parse(&der)?;
        let until = x509::seconds(own.not_after)?;
        let part = if config.renews(self) { 8 } else { 4 };
        let time = x509::seconds(own.not_before).map_or(MAX_PERIOD, |from| (until - from) / part);
        Some(until - time.clamp(0, MAX_PERIOD)..until)
    }
}

/// The per-certificate options of a `crt-list` line. Unset options come from the `bind` line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CrtListOptions {
    /// `alpn`
    pub alpn: Option<Vec<Vec<u8>>>,
    /// `verify`
    pub verify: Option<Verify>,
    /// `ca-file`
    pub ca_file: Option<PemFile>,
    /// `ca-verify-file`
    pub ca_verify_file: Option<PemFile>,
    /// `no-ca-names`
    pub no_ca_names: bool,
    /// `crl-file`
    pub crl_file: Option<PemFile>,
    /// `ssl-min-ver`, `ciphers` and the like.
    pub versions: Versions,
    /// `ocsp-update`
    pub ocsp_update: Option<bool>,
    /// `acme` and `domains`
    pub acme: AcmeOptions,
}

impl CrtListOptions {
    /// These options merged over those of the `bind` line, without the line's certificates.
    pub fn merged_with(&self, line: &ServerTls) -> ServerTls {
        let mut versions = self.versions.clone();
        versions.fill(&line.versions);
        ServerTls {
            certificates: CertificateList::default(),
            lists: Vec::new(),
            ca_sign_file: None,
            alpn: self.alpn.clone().unwrap_or_else(|| line.alpn.clone()),
            verify: self.verify.unwrap_or(line.verify),
            ca_file: self.ca_file.clone().or_else(|| line.ca_file.clone()),
            ca_verify_file: self.ca_verify_file.clone().or_else(|| line.ca_verify_file.clone()),
            no_ca_names: self.no_ca_names || line.no_ca_names,
            crl_file: self.crl_file.clone().or_else(|| line.crl_file.clone()),
            versions,
            ..line.clone()
        }
    }
}

/// `verify`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verify {
    /// The peer's certificate is not verified.
    #[default]
    None,
    /// The peer may omit its certificate, but one that it sends must be valid.
    Optional,
    /// The peer must send a valid certificate.
    Required,
}

impl Choice for Verify {
    const WORDS: &'static [(&'static str, Self)] =
        &[("none", Self::None), ("optional", Self::Optional), ("required", Self::Required)];
}

/// The allowed TLS versions, ciphers and curves. An unset list selects secure defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// `no-tlsv12` and `no-tlsv13`, until [`Self::apply_defaults`].
    pub(crate) without: [bool; 2],
    /// The minimum version, 10 to 13 or 3 for SSLv3, from `ssl-min-ver`, `no-tlsv1x` or `force-tlsv1x`.
    pub min: Option<u8>,
    /// The maximum version, 10 to 13 or 3 for SSLv3, from `ssl-max-ver`, `no-tlsv1x` or `force-tlsv1x`.
    pub max: Option<u8>,
    /// `ciphers`, in OpenSSL's syntax.
    pub ciphers: Option<String>,
    /// `ciphersuites` of TLS 1.3.
    pub suites: Option<String>,
    /// `curves`, `ecdhe`
    pub curves: Option<String>,
    /// `sigalgs`: the signature algorithms for servers, and for clients unless `client-sigalgs` is set.
    pub signatures: Option<String>,
    /// `client-sigalgs`
    pub client_signatures: Option<String>,
    /// `ssl-security-level`
    pub security_level: Option<u8>,
}

impl Versions {
    /// Fills the unset options from `others`.
    pub fn fill(&mut self, others: &Self) {
        self.min = self.min.or(others.min);
        self.max = self.max.or(others.max);
        self.security_level = self.security_level.or(others.security_level);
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

    /// Fills the unset options from `global`. As in HAProxy, `no-tlsv1x` applies only if neither
    /// sets a minimum or maximum version. Returns `false` if a `no-tlsv1x` was ignored for that
    /// reason.
    pub fn apply_defaults(&mut self, global: &Self) -> bool {
        self.fill(global);
        let own = std::mem::take(&mut self.without);
        let [no_12, no_13] = [0, 1].map(|at| own[at] || global.without[at]);
        if self.min.is_some() || self.max.is_some() {
            return !no_12 && !no_13;
        }
        (self.min, self.max) = (no_12.then_some(13), no_13.then_some(12));
        true
    }
}

/// The kernel's name of an `abns@` socket. HAProxy pads the address with zeros, which are part of the name.
pub fn padded_abstract_name(name: &str) -> String {
    format!("{name}{}", "\0".repeat(107_usize.saturating_sub(name.len())))
}
