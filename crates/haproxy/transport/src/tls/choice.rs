//! Selects the certificate for a client, and the settings that come with it. They may differ between the lines of a
//! `crt-list`.

use std::collections::HashMap;
use std::net::Ipv6Addr;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, Weak};

use haproxy_cfg::model::bind::{Certificate, CrtListOptions, ServerTls, Verify};
use haproxy_cfg::model::certificates::Selection;
use proxy_io::lock::lock;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, SignatureAlgorithm, SupportedCipherSuite};
use sample::handshake::host_name;
use sample::inputs;
use x509::ocsp;

use super::clients::ClientVerifier;
use super::issue::Issuer;
use super::legacy::clients::{LazyContext, Line};
use super::legacy::{Pem, Policy};
use super::shared_map::SharedMap;
use super::signature::{Allowed, signs_in_tls13};
use super::{acme, cached_key, naming_file, sessions};

/// The TLS settings of a `bind` line with `ssl`.
#[derive(Debug)]
pub struct Acceptor {
    /// Certificates by exact name or `*.example.com`. Several for one name differ in their key type, and are in the
    /// order of their ranks.
    names: SharedMap<Arc<str>, Vec<Arc<Choice>>>,
    /// The rank of each of [`ServerTls::certificates`]. Ranks ascend, and stay the same when other lines are removed.
    ranks: Vec<u64>,
    by_rank: SharedMap<u64, Arc<Choice>>,
    /// The certificates for all other names; unused with `strict-sni`.
    default: Vec<Arc<Choice>>,
    /// `strict-sni`: the default is never served, but generated certificates use its settings.
    strict: bool,
    /// For clients that match no certificate. rustls sends them an alert.
    without_certificate: Arc<ServerConfig>,
    /// The verifier of the `bind` line itself.
    verifier: Option<Arc<ClientVerifier>>,
    /// See [`Self::verifies_by_name`].
    verifies_by_name: bool,
    /// `generate-certificates`: issues certificates for names that have none.
    issuer: Option<Issuer>,
    /// `tune.ssl.capture-buffer-size`: how many bytes of a client's offer are kept.
    pub(super) captured: usize,
    /// `tune.ssl.maxrecord`, if that is less than a record can have.
    pub(super) record: Option<u16>,
}

/// A certificate with its settings.
#[derive(Debug)]
pub(super) struct Choice {
    pub(super) config: Arc<ServerConfig>,
    /// The verifier of client certificates.
    pub(super) verifier: Option<Arc<ClientVerifier>>,
    /// The certificate itself.
    pub(super) der: Arc<[u8]>,
    /// Its name for the runtime API.
    pub(super) name: Option<Arc<str>>,
    pub(super) key: Arc<CertifiedKey>,
    /// The certificate resolver of `config`.
    pub(super) certificate: Arc<FixedCertificate>,
    /// The text that `key` was read from.
    pub(super) pem: Pem,
    /// What else OpenSSL needs to serve old clients.
    pub(super) line: Arc<Line>,
    pub(super) legacy: LazyContext,
    /// See [`Acceptor::ranks`].
    rank: u64,
    /// The names that it serves.
    names: Vec<Arc<str>>,
    /// Names that it must not serve, although a wildcard matches.
    excluded: Vec<String>,
    /// It is a placeholder that no client trusts: the CA has not issued the certificate yet.
    is_temporary: bool,
}

/// The result of [`Acceptor::choose`].
pub(super) struct Found {
    pub(super) choice: Arc<Choice>,
    /// Whether the client's offer fits it. Otherwise no certificate does.
    pub(super) is_supported: bool,
}

/// A client's hello, as far as it decides which certificate is served.
pub(super) trait Offer {
    /// Whether its SNI is a host name.
    fn has_host_name(&self) -> bool;

    /// Whether a handshake with this certificate and its settings can succeed.
    fn supports(&self, choice: &Choice) -> bool;
}

impl Offer for ClientHello<'_> {
    fn has_host_name(&self) -> bool {
        self.server_name().is_some()
    }

    /// The client must support the key's signatures, a cipher suite for it, and a curve.
    fn supports(&self, choice: &Choice) -> bool {
        let key = &choice.key.key;
        let fits = |suite: &SupportedCipherSuite| match suite {
            SupportedCipherSuite::Tls13(_) => true,
            SupportedCipherSuite::Tls12(suite) => {
                suite.sign.iter().any(|scheme| key.choose_scheme(&[*scheme]).is_some())
            }
        };
        let (provider, groups) = (choice.config.crypto_provider(), self.named_groups());
        let mut suites = provider.cipher_suites.iter();
        choice.line.policy.has_modern
            && provider.kx_groups.iter().any(|it| groups.unwrap_or_default().contains(&it.name()))
            && key.choose_scheme(self.signature_schemes()).is_some()
            && suites.any(|it| self.cipher_suites().contains(&it.suite()) && fits(it))
    }
}

/// The offer of a client that supports every certificate.
struct FullOffer;

impl Offer for FullOffer {
    fn has_host_name(&self) -> bool {
        true
    }

    fn supports(&self, _: &Choice) -> bool {
        true
    }
}

/// The only certificate of a configuration.
#[derive(Debug, Default)]
pub(super) struct FixedCertificate {
    key: Option<Arc<CertifiedKey>>,
    /// The same certificate with an OCSP response, and the Unix times at which that is valid. Clients refuse a
    /// certificate with an expired response.
    stapled: Option<(Arc<CertifiedKey>, Range<i64>)>,
}

impl FixedCertificate {
    fn new(key: &Arc<CertifiedKey>, response: Option<&[u8]>) -> Self {
        let stapled = response.and_then(|der| {
            let response = ocsp::Response::parse(der)?;
            let own = x509::Certificate::parse(key.cert.first()?)?;
            let counts = response.staple_period().filter(|_| response.is_for(&own))?;
            let key = CertifiedKey { ocsp: Some(der.to_vec()), ..CertifiedKey::clone(key) };
            Some((Arc::new(key), counts))
        });
        Self { key: Some(Arc::clone(key)), stapled }
    }

    /// The certificate, with its OCSP response if that is valid now.
    pub(super) fn current(&self) -> Option<&Arc<CertifiedKey>> {
        let now = sys::clock::unix_now().as_secs().cast_signed();
        let stapled = self.stapled.as_ref().filter(|(_, counts)| counts.contains(&now));
        stapled.map(|(key, _)| key).or(self.key.as_ref())
    }
}

impl ResolvesServerCert for FixedCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current().cloned()
    }
}

/// Client verifiers in use, by their rules, whether they name CAs, and their signature schemes. A revocation list is
/// large, and a `crt-list` may have thousands of lines with the same one.
static VERIFIERS: LazyLock<Verifiers> = LazyLock::new(Mutex::default);
type Verifiers = Mutex<HashMap<(Vec<u8>, bool, Vec<u16>), Weak<ClientVerifier>>>;

/// Drops the verifiers that are no longer in use.
pub(super) fn forget_unused() {
    lock(&VERIFIERS).retain(|_, it| it.strong_count() > 0);
}

/// Settings without a certificate yet, the client verifier, the allowed signature schemes, and the settings for OpenSSL.
type Base = (ServerConfig, Option<Arc<ClientVerifier>>, Allowed, Arc<Line>);

/// The client verifier for a line with these [`sessions::rules`].
fn client_verifier(tls: &ServerTls, rules: &[u8]) -> Result<Arc<ClientVerifier>, String> {
    let cas = [tls.ca_file.as_deref(), tls.ca_verify_file.as_deref()];
    if cas == [None, None] {
        return Err("verify needs a ca-file".to_owned());
    }
    let signatures = Allowed::client(&tls.versions)?;
    let schemes = signatures.offer().into_iter().map(u16::from).collect();
    let name = (rules.to_vec(), tls.no_ca_names, schemes);
    if let Some(known) = lock(&VERIFIERS).get(&name).and_then(Weak::upgrade) {
        return Ok(known);
    }
    let ignored = [&tls.ignored_errors, &tls.ignored_ca_errors].map(Clone::clone);
    let required = tls.verify == Verify::Required;
    let verifier = ClientVerifier::new(cas, tls.crl_file.as_deref(), required, ignored);
    let ca_files = [tls.ca_file.as_ref(), tls.ca_verify_file.as_ref()];
    let verifier =
        verifier.map_err(|error| naming_file(error, &ca_files, tls.crl_file.as_ref()))?;
    let verifier = verifier.signing(signatures);
    let verifier = Arc::new(if tls.no_ca_names { verifier.unnamed() } else { verifier });
    lock(&VERIFIERS).insert(name, Arc::downgrade(&verifier));
    Ok(verifier)
}

fn base(tls: &ServerTls) -> Result<Base, String> {
    let (policy, (provider, versions)) = Policy::new(&tls.versions)?;
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(|error| error.to_string())?;
    let rules = (tls.verify != Verify::None).then(|| sessions::rules(tls));
    let rules = rules.as_ref().map(AsRef::as_ref);
    let verifier = rules.map(|rules| client_verifier(tls, rules)).transpose()?;
    let builder = match &verifier {
        Some(verifier) => builder.with_client_cert_verifier(Arc::clone(verifier) as _),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(FixedCertificate::default()));
    config.alpn_protocols.clone_from(&tls.alpn);
    // Configured ciphers imply the server's order, unless the line prefers the client's.
    let named = tls.versions.ciphers.is_some() || tls.versions.suites.is_some();
    config.ignore_client_order = named && !tls.prefer_client_ciphers;
    config.send_tls13_tickets = 1;
    // Without tickets sessions are kept here.
    config.session_storage = sessions::storage(rules);
    let keys = tls.ticket_keys.as_ref().map_or(&[][..], |file| &file.keys);
    if !tls.no_tickets
        && let Some(tickets) = sessions::tickets(keys, rules)
    {
        config.ticketer = tickets;
    }
    Ok((config, verifier, Allowed::server(&tls.versions, false)?, Arc::new(Line::new(policy, tls))))
}

/// Settings that serve one certificate to every client. `pem` includes its key.
///
/// # Errors
/// The certificate cannot be used.
pub fn single_certificate(tls: &ServerTls, pem: &[u8]) -> Result<Arc<ServerConfig>, String> {
    let (mut config, ..) = base(tls)?;
    config.cert_resolver =
        Arc::new(FixedCertificate::new(&Arc::new(tls::certified_key(pem)?), None));
    Ok(Arc::new(config))
}

/// The names that a certificate of a line serves, and those that it excludes, in lower case. `own` is its DER.
pub fn served_names(certificate: &Certificate, own: &[u8]) -> (Vec<String>, Vec<String>) {
    let mut names = match certificate.names.is_empty() {
        true => x509::Certificate::parse(own).map(|it| it.hosts()).unwrap_or_default(),
        false => certificate.names.iter().filter(|it| !it.starts_with('!')).cloned().collect(),
    };
    names.iter_mut().for_each(|name| name.make_ascii_lowercase());
    let excluded = certificate.names.iter().filter_map(|name| name.strip_prefix('!'));
    (names, excluded.map(str::to_ascii_lowercase).collect())
}

/// The ascending indexes of the certificates that serve clients without a known name, unless `strict-sni` is set.
pub fn defaults(tls: &ServerTls) -> Vec<usize> {
    // If `site.pem.rsa` is a default, so is `site.pem.ecdsa`.
    let bundle = |path: &Path| {
        let kind = path.extension()?.to_str()?;
        matches!(kind, "rsa" | "ecdsa" | "dsa").then(|| path.with_extension(""))
    };
    let Some(first) = tls.certificates.first() else { return Vec::new() };
    let first = bundle(&first.path);
    let candidates = if first.is_some() { Selection::All } else { Selection::MarkedDefault };
    let others = tls.certificates.select(candidates).into_iter();
    let others =
        others.filter(|(index, it)| *index > 0 && (it.is_default || bundle(&it.path) == first));
    std::iter::once(0).chain(others.map(|(index, _)| index)).collect()
}

impl Acceptor {
    /// From the settings of a `bind` line.
    ///
    /// # Errors
    /// A certificate, key or list cannot be used; the text says which.
    pub fn new(tls: &ServerTls) -> Result<Self, String> {
        Self::build(None, tls)
    }

    /// Like [`Self::new`]. `previous` is an acceptor with its settings: if only certificates differ, the new one shares
    /// the unchanged ones with it.
    ///
    /// # Errors
    /// A certificate, key or list cannot be used; the text says which.
    pub fn after(
        previous: Option<(&Arc<Self>, &ServerTls)>,
        tls: &ServerTls,
    ) -> Result<Arc<Self>, String> {
        match previous {
            Some((same, old)) if old == tls => Ok(Arc::clone(same)),
            _ => Self::build(previous.map(|(it, old)| (&**it, old)), tls).map(Arc::new),
        }
    }

    fn build(previous: Option<(&Self, &ServerTls)>, tls: &ServerTls) -> Result<Self, String> {
        let common = base(tls)?;
        let issuer = tls
            .ca_sign_file
            .as_ref()
            .map(|file| Issuer::new(&file.pem).map_err(|error| format!("{}: {error}", file.path)));
        // Each line with options copies this. A list may have thousands, most of them with the same ones.
        let line = tls.without_certificates();
        let previous = previous.filter(|(_, old)| old.without_certificates() == line);
        let mut all = Self {
            names: previous.map_or_else(SharedMap::new, |(it, _)| it.names.clone()),
            ranks: Vec::with_capacity(tls.certificates.len()),
            by_rank: previous.map_or_else(SharedMap::new, |(it, _)| it.by_rank.clone()),
            default: Vec::new(),
            strict: tls.strict_sni,
            without_certificate: Arc::new(common.0.clone()),
            verifier: common.1.clone(),
            verifies_by_name: false,
            issuer: issuer.transpose()?,
            captured: tls.capture_size,
            record: (1..16384).contains(&tls.max_record).then(|| tls.max_record.max(32) as u16),
        };
        let (ranks, certificates) =
            previous.map_or((&[][..], &[][..]), |(it, old)| (&it.ranks, &*old.certificates));
        let mut bases = HashMap::<_, (&Arc<CrtListOptions>, Base)>::new();
        for index in all.keep_unchanged(ranks, certificates, &tls.certificates) {
            let certificate = &tls.certificates[index];
            let named = |error: String| format!("{}: {error}", certificate.path.display());
            let settings = match &certificate.settings {
                None => common.clone(),
                Some(own) => {
                    let words = certificate.list_entry.as_ref().map(|it| &it.options);
                    if bases.get(&words).is_none_or(|(known, _)| *known != own) {
                        bases.insert(words, (own, base(&own.merged_with(&line)).map_err(named)?));
                    }
                    bases[&words].1.clone()
                }
            };
            all.add(certificate, settings, all.ranks[index]).map_err(named)?;
        }
        if tls.certificates.is_empty() && !all.strict {
            return Err("no certificate: add 'crt'".to_owned());
        }
        let defaults = defaults(tls).into_iter();
        all.default =
            defaults.filter_map(|index| all.by_rank.get(&all.ranks[index])).cloned().collect();
        all.verifies_by_name = all.has_different_verifiers(tls);
        Ok(all)
    }

    fn has_different_verifiers(&self, tls: &ServerTls) -> bool {
        let with_options = tls.certificates.select(Selection::WithOptions);
        let inherited = (with_options.len() < tls.certificates.len()).then_some(&self.verifier);
        let lines = with_options.iter().filter_map(|(at, _)| self.by_rank.get(&self.ranks[*at]));
        let all = lines.map(|it| &it.verifier).chain(inherited);
        let mut all = all.map(|verifier| verifier.as_ref().map(Arc::as_ptr));
        all.next().is_some_and(|first| all.any(|it| it != first))
    }

    /// Sets the ranks of `new`, and removes those of `old` that it does not have. Returns the indexes of the
    /// certificates to add. Any two lists give a correct result; replaced, removed or appended lines give a short one.
    fn keep_unchanged(
        &mut self,
        old_ranks: &[u64],
        old: &[Arc<Certificate>],
        new: &[Arc<Certificate>],
    ) -> Vec<usize> {
        let mut missing = Vec::new();
        for (index, (certificate, &rank)) in old.iter().zip(old_ranks).enumerate() {
            let next = self.ranks.len();
            if new.get(next).is_some_and(|it| Arc::ptr_eq(it, certificate)) {
                self.ranks.push(rank);
                continue;
            }
            self.remove(rank);
            if new.len() - next >= old.len() - index {
                missing.push(next);
                self.ranks.push(rank);
            }
        }
        let appended = self.ranks.len()..new.len();
        self.ranks.extend((old_ranks.last().map_or(0, |last| last + 1)..).take(appended.len()));
        missing.extend(appended);
        missing
    }

    fn add(&mut self, certificate: &Certificate, settings: Base, rank: u64) -> Result<(), String> {
        let (mut config, verifier, signatures, line) = settings;
        let key = signatures.limit(cached_key(certificate)?);
        let der: Arc<[u8]> = key.cert.first().map_or(&[][..], |der| der).into();
        let (mut names, mut excluded) = served_names(certificate, &der);
        names.iter_mut().chain(&mut excluded).for_each(|it| *it = host_name(it).into_owned());
        // `!` limits only wildcards: a name that the line spells out keeps its settings, such as `verify`.
        excluded.retain(|name| !names.contains(name));
        let resolver = Arc::new(FixedCertificate::new(&key, certificate.ocsp_response.as_deref()));
        config.cert_resolver = Arc::clone(&resolver) as _;
        let pem = Pem(match &certificate.managed {
            // All temporary certificates have the same key.
            Some(managed) if certificate.pem.is_empty() => {
                acme::temporary(managed)?.as_bytes().into()
            }
            _ => Arc::clone(&certificate.pem),
        });
        let (config, is_temporary) = (Arc::new(config), certificate.pem.is_empty());
        let name = Some(Arc::from(certificate.path.to_string_lossy()));
        let names = names.iter().map(|name| name.as_str().into()).collect();
        let choice = Choice {
            config,
            verifier,
            der,
            name,
            key,
            certificate: resolver,
            pem,
            line,
            legacy: LazyContext::default(),
            rank,
            names,
            excluded,
            is_temporary,
        };
        let choice = Arc::new(choice);
        for name in &choice.names {
            let list = self.names.shard_mut(name).entry(Arc::clone(name)).or_default();
            list.insert(list.partition_point(|it| it.rank < rank), Arc::clone(&choice));
        }
        self.by_rank.shard_mut(&rank).insert(rank, choice);
        Ok(())
    }

    fn remove(&mut self, rank: u64) {
        let Some(choice) = self.by_rank.shard_mut(&rank).remove(&rank) else { return };
        for name in &choice.names {
            let shard = self.names.shard_mut(name);
            let Some(list) = shard.get_mut(name) else { continue };
            list.retain(|it| it.rank != rank);
            if list.is_empty() {
                shard.remove(name);
            }
        }
    }

    /// Selects the certificate for a client that requests this name. `None`: there is none.
    pub(super) fn choose(&self, hello: &impl Offer, name: Option<&str>) -> Option<Found> {
        let name = host_name(name.unwrap_or_default());
        let own = self.lines_for(&name);
        // Certificates are generated only for host names.
        let issuer = self.issuer.as_ref().filter(|_| hello.has_host_name());
        if let Some(issuer) = issuer
            && own.clone().all(|mut lines| lines.next().is_none())
        {
            let choice =
                issuer.choice(&name, self.default.first()?, sys::clock::unix_now().as_secs())?;
            return Some(Found { is_supported: hello.supports(&choice), choice });
        }
        let Some(found) = best(own.clone().map(Iterator::collect), hello) else {
            let default = (!self.strict).then(|| self.default.iter().collect());
            return best(default.into_iter(), hello);
        };
        // Keep serving the name's previous certificate until the CA has issued the new one.
        if found.choice.is_temporary
            && let Some(Found { choice: real, .. }) =
                best(own.map(|list| list.filter(|it| !it.is_temporary).collect()), hello)
        {
            let choice = found.choice.with(CertifiedKey::clone(&real.key), &real.pem);
            let choice = Arc::new(Choice { name: real.name.clone(), ..choice });
            return Some(Found { is_supported: hello.supports(&choice), choice });
        }
        Some(found)
    }

    /// The lines that spell out this [`host_name`], then those whose wildcard matches it.
    fn lines_for(
        &self,
        name: &str,
    ) -> impl Iterator<Item = impl Iterator<Item = &Arc<Choice>>> + Clone {
        let wildcard = || self.names.get(&*format!("*.{}", name.split_once('.')?.1));
        let fits = move |choice: &&Arc<Choice>| !choice.excluded.iter().any(|it| it == name);
        let lists = [self.names.get(name), wildcard()].into_iter().flatten();
        lists.map(move |list| list.iter().filter(fits))
    }

    /// Whether its lines verify client certificates differently. Otherwise every handshake has proved enough for every
    /// host.
    pub fn verifies_by_name(&self) -> bool {
        self.verifies_by_name
    }

    /// Whether the certificate of a session, or the lack of one, passes the line that `host` would select as SNI.
    pub fn admits(&self, session: &inputs::Tls, host: &str) -> bool {
        let name = host_name(host);
        // Servers may read `admin.example.com:x` as any line's name.
        if name.contains(':') && name.parse::<Ipv6Addr>().is_err() {
            return false;
        }
        let has_default = !self.strict || self.issuer.is_some();
        let found = best(self.lines_for(&name).map(Iterator::collect), &FullOffer).or_else(|| {
            best(has_default.then(|| self.default.iter().collect()).into_iter(), &FullOffer)
        });
        match found.as_ref().map_or(&self.verifier, |it| &it.choice.verifier) {
            None => true,
            Some(verifier) if session.peer.is_empty() => !verifier.client_auth_mandatory(),
            Some(verifier) => session.is_trusted_by(&(Arc::clone(verifier) as _)),
        }
    }

    /// The settings of what [`Self::choose`] has found, for one handshake.
    pub(super) fn config(&self, choice: Option<&Choice>) -> Arc<ServerConfig> {
        match choice.filter(|it| it.line.policy.has_modern) {
            Some(Choice { config, verifier: Some(_), .. }) => {
                Arc::new(sessions::inheriting(config))
            }
            Some(Choice { config, .. }) => Arc::clone(config),
            None => Arc::clone(&self.without_certificate),
        }
    }
}

/// Selects a certificate whose key type the client supports, preferring ECDSA. If the first list has none, the next one
/// is used. An ECDSA certificate of a later list also replaces one of another type that has expired, or that `sigalgs`
/// makes unusable in TLS 1.3: HAProxy always prefers ECDSA, so such leftover files go unnoticed.
fn best<'a>(
    lists: impl Iterator<Item = Vec<&'a Arc<Choice>>>,
    hello: &impl Offer,
) -> Option<Found> {
    let is_ecdsa = |it: &&&Arc<Choice>| it.key.key.algorithm() == SignatureAlgorithm::ECDSA;
    let mut first: Option<&Arc<Choice>> = None;
    let mut other_kind: Option<&Arc<Choice>> = None;
    for list in lists {
        // A client must not bypass client certificate verification through its choice of algorithms.
        let is_open = |it: &&&Arc<Choice>| first.is_none_or(|first| first.asks_no_more_than(it));
        let supported = || list.iter().filter(|choice| hello.supports(choice)).filter(is_open);
        if let Some(found) = supported().find(is_ecdsa) {
            let serves = |it: &&Arc<Choice>| !it.has_expired() && signs_in_tls13(&*it.key.key);
            let choice = Arc::clone(other_kind.filter(serves).unwrap_or(found));
            return Some(Found { choice, is_supported: true });
        }
        other_kind = other_kind.or_else(|| supported().next().copied());
        first = first.or_else(|| list.first().copied());
    }
    Some(Found { choice: Arc::clone(other_kind.or(first)?), is_supported: other_kind.is_some() })
}

impl Choice {
    fn has_expired(&self) -> bool {
        let end = x509::Certificate::parse(&self.der).and_then(|it| x509::seconds(it.not_after));
        end.is_some_and(|end| end < sys::clock::unix_now().as_secs().cast_signed())
    }

    /// Whether every client that passes the verification of `other` also passes this one's.
    fn asks_no_more_than(&self, other: &Self) -> bool {
        match (&self.verifier, &other.verifier) {
            (None, _) => true,
            (Some(own), Some(other)) => Arc::ptr_eq(own, other),
            (Some(_), None) => false,
        }
    }

    /// The same settings with another certificate, whose private key is in `pem`.
    pub(super) fn with(&self, key: CertifiedKey, pem: &Pem) -> Self {
        let key = Arc::new(key);
        let own = key.cert.first().map_or(&[][..], |der| der).into();
        let mut config = ServerConfig::clone(&self.config);
        let certificate = Arc::new(FixedCertificate::new(&key, None));
        config.cert_resolver = Arc::clone(&certificate) as _;
        let verifier = self.verifier.clone();
        Self {
            config: Arc::new(config),
            verifier,
            der: own,
            name: None,
            rank: self.rank,
            names: Vec::new(),
            key,
            certificate,
            pem: pem.clone(),
            line: Arc::clone(&self.line),
            legacy: LazyContext::default(),
            excluded: Vec::new(),
            is_temporary: false,
        }
    }

    /// Adds our certificate, and the verification result of the client's, to the session data.
    pub(super) fn add_session_info(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
        tls: &mut inputs::Tls,
    ) {
        tls.own = Arc::clone(&self.der);
        tls.own_name.clone_from(&self.name);
        let Some((verifier, chain)) = self.verifier.as_ref().zip(chain) else {
            return;
        };
        tls.trust = Some(Arc::new(inputs::Trust::new(Arc::clone(verifier) as _)));
        if verifier.is_lenient() {
            tls.verified = verifier.verify(chain, UnixTime::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use ::acme::certificate::{Subject, temporary};
    use ::acme::{Curve, Key, KeyKind};
    use haproxy_cfg::{Memory, Options};

    use super::*;

    #[test]
    fn lines_with_the_same_options_share_their_settings() {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let here = Memory::new()
            .with("/pem", temporary(&key, &[Subject::Host("a".to_owned())], 0).unwrap())
            .with("/list", "/pem [curves P-256] a\n/pem [curves P-384] b\n/pem [curves P-256] c\n")
            .with("/cfg", "frontend f\n bind :443 ssl crt-list /list\n");
        let config =
            haproxy_cfg::load(&["/cfg".into()], &Options::default(), &here).config.unwrap();
        let acceptor = Acceptor::new(config.proxies[0].binds[0].tls.as_ref().unwrap()).unwrap();
        let of = |name: &str| acceptor.names.get(name).unwrap()[0].config.crypto_provider();
        assert!(Arc::ptr_eq(of("a"), of("c")) && !Arc::ptr_eq(of("a"), of("b")));
    }

    #[test]
    fn an_update_equals_a_rebuild_and_shares_unchanged_certificates() {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let here = Memory::new()
            .with("/pem", temporary(&key, &[Subject::Host("a".to_owned())], 0).unwrap())
            .with("/cfg", "frontend f\n bind :443 ssl crt /pem strict-sni\n");
        let config =
            haproxy_cfg::load(&["/cfg".into()], &Options::default(), &here).config.unwrap();
        let mut tls = config.proxies[0].binds[0].tls.as_deref().unwrap().clone();
        let (model, mut acceptor) =
            (Arc::clone(&tls.certificates[0]), Acceptor::after(None, &tls).unwrap());
        let served = |acceptor: &Acceptor| {
            let lists = ["a", "b", "c"].map(|name| acceptor.names.get(name));
            let paths = |list: &Vec<Arc<Choice>>| list.iter().map(|it| it.name.clone()).collect();
            let lists = lists.into_iter().chain([Some(&acceptor.default)]);
            lists.map(|list| list.map(paths)).collect::<Vec<Option<Vec<_>>>>()
        };
        let mut random = fastrand::Rng::with_seed(1);
        for step in 0..300 {
            let names = (0..2).filter_map(|_| random.choice(["a", "b", "c"]).map(str::to_owned));
            let (names, path) = (names.collect(), format!("/{step}").into());
            let line = Arc::new(Certificate { path, names, ..Certificate::clone(&model) });
            let (lines, at) =
                (&mut tls.certificates.to_vec(), random.usize(..=tls.certificates.len()));
            let change = if at == lines.len() { 0 } else { random.u8(..5) };
            match change {
                0 => lines.push(line),
                1 => lines[at] = line,
                2 | 3 => drop(lines.remove(at)),
                _ => lines.insert(at, line),
            }
            let mut next = tls.without_certificates();
            next.certificates.extend(lines.drain(..));
            let updated = Acceptor::after(Some((&acceptor, &tls)), &next).unwrap();
            assert_eq!(served(&updated), served(&Acceptor::new(&next).unwrap()), "{step}");
            let is_new = |rank: &&u64| {
                let [old, new] =
                    [&acceptor, &updated].map(|it| it.by_rank.get(*rank).map(Arc::as_ptr));
                old != new
            };
            let built = updated.ranks.iter().filter(is_new).count();
            assert!(change == 4 || built == usize::from(change < 2), "{step}");
            (acceptor, tls) = (updated, next);
        }
    }

    #[test]
    fn a_generated_certificate_is_not_used_outside_its_time() {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let line = "bind :443 ssl crt /pem generate-certificates ca-sign-file /pem";
        let here = Memory::new()
            .with("/pem", temporary(&key, &[Subject::Host("a".to_owned())], 0).unwrap())
            .with("/cfg", format!("frontend f\n {line}\n"));
        let config =
            haproxy_cfg::load(&["/cfg".into()], &Options::default(), &here).config.unwrap();
        let acceptor = Acceptor::new(config.proxies[0].binds[0].tls.as_ref().unwrap()).unwrap();
        let (issuer, model) = (acceptor.issuer.as_ref().unwrap(), &acceptor.default[0]);
        let on = |day: u64| issuer.choice("b", model, (20_000 + day) * 86_400).unwrap();
        assert!(Arc::ptr_eq(&on(0), &on(1)));
        assert!(!Arc::ptr_eq(&on(1), &on(365)));
        assert!(!Arc::ptr_eq(&on(365), &on(2)), "the clock was set back");
    }
}
