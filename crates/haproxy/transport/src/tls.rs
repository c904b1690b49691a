//! TLS with clients and servers, using rustls. Peers that share no version or cipher with it are left to `legacy`.

pub mod acme;
pub mod blocking;
mod choice;
mod cipher;
mod clients;
mod early;
mod issue;
pub mod legacy;
mod odd_name;
#[cfg(feature = "http3")]
pub(crate) mod quic;
mod quirks;
pub(crate) mod read;
pub mod sessions;
mod shared_map;
mod signature;
mod turn;
mod unfinished;
mod watch;
pub(crate) mod write;

use std::cell::Cell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Weak};

use haproxy_cfg::model::bind::{Certificate, PemFile, Verify};
use haproxy_cfg::model::server::ClientTls;
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore as _, ResolvesClientCert, Resumption,
    Tls12Resumption,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, ProtocolVersion, SignatureScheme,
};
use sample::inputs;
use sha2::{Digest as _, Sha256};
use socket2::SockRef;
use tls::verifier::verify_server_chain;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::{StartHandshake, TlsConnector, TlsStream};
use x509::verify::{self, ChainVerifier, covers};

use self::legacy::clients::Started;
use self::legacy::servers::Fallback;
use self::legacy::{Identity, Pem, Policy};
use self::signature::Allowed;
use self::watch::Secrets;

pub use x509::verify::{certificates, has_signed, has_signed_response};

pub use self::choice::Acceptor;
pub use self::choice::{defaults, served_names, single_certificate};
pub use self::legacy::servers::Attempt;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(cipher::provider);

/// Seeds the library's random number generator. That blocks a thread for tens of milliseconds, so it is done before
/// clients are accepted.
pub fn gather_entropy() {
    // A failure here recurs, and is reported, at the first handshake.
    let _ = PROVIDER.secure_random.fill(&mut [0]);
}

// ---- towards clients --------------------------------------------------------------------------------

/// Adds to an error of [`ChainVerifier::new`] the file that caused it.
fn naming_file(error: String, ca_files: &[Option<&PemFile>], crl_file: Option<&PemFile>) -> String {
    let unusable = ca_files.iter().flatten().find(|file| verify::root_store(file).is_err());
    match unusable.copied().or(crl_file) {
        Some(file) => format!("{}: {error}", file.path),
        None => error,
    }
}

/// Certificates in use, by the hash of their PEM. Checking a key is slow, so a listener with thousands must not repeat
/// it whenever one is replaced.
static IN_USE: LazyLock<Mutex<HashMap<[u8; 32], Weak<CertifiedKey>>>> =
    LazyLock::new(Mutex::default);

/// The parsed certificate of a line, or a temporary one until the ACME CA has issued it.
fn cached_key(certificate: &Certificate) -> Result<Arc<CertifiedKey>, String> {
    if let Some(managed) = &certificate.managed
        && certificate.pem.is_empty()
    {
        return tls::certified_key(acme::temporary(managed)?.as_bytes()).map(Arc::new);
    }
    let name = Sha256::digest(&certificate.pem).into();
    if let Some(known) = lock(&IN_USE).get(&name).and_then(Weak::upgrade) {
        return Ok(known);
    }
    let made = Arc::new(tls::certified_key(&certificate.pem)?);
    lock(&IN_USE).insert(name, Arc::downgrade(&made));
    Ok(made)
}

/// Drops the cached certificates, CAs and client verifiers that are no longer in use.
pub fn forget_unused() {
    // An unused entry holds no key, so they may accumulate until a pass over all entries pays off.
    static NEXT_PASS: AtomicUsize = AtomicUsize::new(0);
    let mut in_use = lock(&IN_USE);
    if in_use.len() >= NEXT_PASS.load(Ordering::Relaxed) {
        in_use.retain(|_, it| it.strong_count() > 0);
        NEXT_PASS.store(in_use.len() + in_use.len() / 4, Ordering::Relaxed);
    }
    drop(in_use);
    lock(&TRUSTED).retain(|it| Arc::strong_count(it) > 1);
    choice::forget_unused();
}

/// Checks that the certificate and the key in a file match.
///
/// # Errors
/// One of them is missing or unusable, or they do not match.
pub fn check_pair(pem: &[u8]) -> Result<(), String> {
    tls::certified_key(pem).map(drop)
}

/// Why a handshake failed, in HAProxy's numbers (`fc_err`) and in OpenSSL's (`ssl_fc_err`).
pub fn failure(error: &io::Error) -> (u8, u32) {
    use rustls::PeerIncompatible as Lacks;
    const OPENSSL: u32 = 20 << 23;
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let reason = match inner {
        None if error.kind() == io::ErrorKind::UnexpectedEof && !ClientAborted::is(error) => {
            return (24, 0);
        }
        None => return (34, 0),
        Some(Error::AlertReceived(alert)) => 1000 + u32::from(u8::from(*alert)),
        Some(Error::NoCertificatesPresented) => 199,
        Some(Error::InvalidCertificate(_)) => return (31, OPENSSL | 134),
        Some(Error::InvalidMessage(_)) => 267,
        Some(Error::PeerIncompatible(Lacks::NoCipherSuitesInCommon)) => 193,
        Some(Error::PeerIncompatible(Lacks::NoKxGroupsInCommon)) => 193,
        Some(Error::PeerIncompatible(_)) => 258,
        Some(other) => legacy_failure(other).map_or(68, |it| it.reason),
    };
    (34, OPENSSL | reason)
}

fn legacy_failure(error: &Error) -> Option<&legacy::Failure> {
    let Error::Other(other) = error else { return None };
    other.0.downcast_ref()
}

/// The text of an error, without the prefix that rustls gives to those of OpenSSL.
fn describe(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    inner.and_then(legacy_failure).map_or_else(|| error.to_string(), ToString::to_string)
}

/// `bc_err`: the server's certificate does not match the SNI.
pub const SNI_MISMATCH: u8 = 33;

/// Like [`failure`], for a server. `None` if it is not a TLS error. `named`: SNI was sent.
pub fn server_failure(error: &io::Error, named: bool) -> Option<(u8, u32)> {
    use rustls::CertificateError::NotValidForName;
    let number = match error.get_ref()?.downcast_ref::<Error>()? {
        Error::InvalidCertificate(NotValidForName) if named => SNI_MISMATCH,
        Error::InvalidCertificate(NotValidForName) => 32,
        _ => 34,
    };
    Some((number, failure(error).1))
}

/// The cause, if a client's handshake failed here that may succeed with HAProxy.
pub fn incompatibility(error: &io::Error) -> Option<&'static str> {
    odd_name::is_refused(error).then_some("SNI is not a valid host name")
}

/// Describes a failed client handshake for an operator.
pub fn describe_client_error(error: &io::Error) -> String {
    use rustls::AlertDescription as Alert;
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let refused = match inner {
        Some(Error::AlertReceived(Alert::CertificateExpired)) => "it has expired",
        Some(Error::AlertReceived(Alert::UnknownCA)) => {
            "they do not trust its CA; is the chain complete?"
        }
        Some(Error::AlertReceived(Alert::CertificateRevoked)) => "it was revoked",
        Some(Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown)) => {
            "does it cover the name that they request?"
        }
        _ => return incompatibility(error).map_or_else(|| describe(error), str::to_owned),
    };
    format!("clients refuse the certificate: {refused}")
}

/// Describes a failed server connection for an operator.
pub fn describe_server_error(error: &io::Error) -> String {
    use rustls::{AlertDescription as Alert, CertificateError as Flaw};
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let failure = match inner {
        Some(Error::InvalidCertificate(failure)) => failure,
        Some(Error::InvalidMessage(_)) => return "its response is not TLS".to_owned(),
        Some(
            Error::PeerIncompatible(_)
            | Error::AlertReceived(Alert::HandshakeFailure | Alert::ProtocolVersion),
        ) => {
            return format!(
                "{error}; does it require an old version or cipher or a client certificate?"
            );
        }
        _ => return describe(error),
    };
    let text = match failure {
        Flaw::Expired | Flaw::ExpiredContext { .. } => "has expired",
        Flaw::NotValidYet | Flaw::NotValidYetContext { .. } => "is not valid yet",
        Flaw::NotValidForName | Flaw::NotValidForNameContext { .. } => "is for another name",
        Flaw::UnknownIssuer => "was issued by a CA whose root is not in ca-file",
        Flaw::Revoked => "was revoked",
        Flaw::Other(why) => &why.to_string(),
        _ => return error.to_string(),
    };
    format!("its certificate {text}")
}

/// The handshake validated a `tls-alpn-01` challenge. The connection has ended, but nothing went wrong.
#[derive(Debug, thiserror::Error)]
#[error("the handshake completed a tls-alpn-01 challenge")]
pub struct ChallengeCompleted;

impl ChallengeCompleted {
    /// Whether this is the error of such a handshake.
    pub fn is(error: &io::Error) -> bool {
        error.get_ref().and_then(|inner| inner.downcast_ref::<Self>()).is_some()
    }
}

/// The client closed after its hello, as some do when they refuse the certificate. This differs from sending nothing.
#[derive(Debug, thiserror::Error)]
#[error("the client aborted the handshake")]
struct ClientAborted;

impl ClientAborted {
    /// Replaces the error for an end of the input.
    fn at_end(error: io::Error) -> io::Error {
        match error.kind() {
            kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, Self),
            _ => error,
        }
    }

    fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.downcast_ref::<Self>().is_some())
    }
}

/// Does the handshake with a client. If the socket is capturing, sample fetches can see the handshake. `known` gets
/// what is known of the session, in case the handshake fails or is cancelled.
///
/// # Errors
/// The handshake failed.
pub(crate) async fn accept(
    acceptor: &Acceptor,
    mut socket: Socket,
    known: &mut Option<Box<inputs::Tls>>,
) -> io::Result<Established> {
    let secrets = socket.is_capturing().then(|| Arc::new(Secrets::default()));
    socket.start_capture();
    let read = odd_name::read_hello(&mut socket).await;
    let known = known.insert(unfinished::offered(&socket));
    let (hello, is_hidden) = match read {
        Ok(read) => read,
        Err(refusal) => {
            return Box::pin(accept_refused(acceptor, socket, refusal, secrets, known)).await;
        }
    };
    let mut start = StartHandshake::from_parts(hello, socket);
    let quirks = start.io.captured_input().map(quirks::Quirks::of).unwrap_or_default();
    turn::wait().await;
    let hello = start.client_hello();
    if let Some(config) = acme::challenge_config(&hello) {
        // The CA only wants to see the certificate.
        start.into_stream(config).await?.shutdown().await?;
        return Err(io::Error::other(ChallengeCompleted));
    }
    // rustls does not report an IP address in SNI, and the capture may lack part of a very long hello.
    let name = known.sni.clone().or_else(|| hello.server_name().map(str::to_owned));
    let found = acceptor.choose(&hello, name.as_deref());
    let is_old_version = matches!(known.version, "TLSv1" | "TLSv1.1");
    if found.as_ref().is_some_and(|it| is_old_version || !it.is_supported)
        && let Some(started) = Started::new(acceptor, &start.io, name.as_deref())
    {
        return Box::pin(accept_old(acceptor, start.io, started, secrets, known)).await;
    }
    let choice = found.map(|it| it.choice);
    let mut config = acceptor.config(choice.as_deref());
    let is_ours = |name: &[u8]| config.alpn_protocols.iter().any(|own| own == name);
    if hello.alpn().is_some_and(|mut offered| !offered.any(is_ours))
        && !config.alpn_protocols.is_empty()
    {
        // Without a common protocol, continue without ALPN.
        Arc::make_mut(&mut config).alpn_protocols.clear();
    }
    if let Some(secrets) = &secrets {
        Arc::make_mut(&mut config).key_log = Arc::clone(secrets) as _;
    }
    quirks.adapt(&mut config, acceptor.record);
    if secrets.is_none() && acceptor.captured == 0 && !is_hidden {
        // The rest of the handshake need not be captured.
        start.io.take_capture();
    }
    let rest = unfinished::complete(start, config, quirks.longest_record, known);
    let mut stream = odd_name::finish(is_hidden, rest).await.map_err(ClientAborted::at_end)?;
    let mut tls = session_info(stream.get_ref().1);
    tls.sni = name;
    add_captured(acceptor, stream.get_mut().0, secrets, &mut tls);
    if let Some(choice) = choice {
        choice.add_session_info(stream.get_ref().1.peer_certificates(), &mut tls);
    }
    let guard = TlsGuard::new().with_record(quirks.data_record(acceptor.record));
    Ok((Secured::Modern(Box::new(TlsStream::Server(stream))), guard, tls))
}

/// Continues after rustls has failed to read a hello. It refuses those of TLS 1.0 and 1.1, which list no signatures.
async fn accept_refused(
    acceptor: &Acceptor,
    mut socket: Socket,
    (error, alert): (io::Error, Vec<u8>),
    secrets: Option<Arc<Secrets>>,
    known: &mut inputs::Tls,
) -> io::Result<Established> {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    let is_ssl2_format = matches!(socket.captured_input(), Some([0x80..=0xff, ..]));
    if matches!(cause, Some(Error::PeerIncompatible(_))) || is_ssl2_format {
        turn::wait().await;
        if let Some(started) = Started::new(acceptor, &socket, known.sni.as_deref()) {
            return accept_old(acceptor, socket, started, secrets, known).await;
        }
    }
    // The write may fail if the client is gone, but the first error is more useful.
    let _ = socket.write_all(&alert).await;
    Err(error)
}

/// Completes the handshake with a client that OpenSSL serves.
async fn accept_old(
    acceptor: &Acceptor,
    socket: Socket,
    started: Box<Started>,
    secrets: Option<Arc<Secrets>>,
    known: &mut inputs::Tls,
) -> io::Result<Established> {
    let choice = Arc::clone(&started.choice);
    let stream = started.complete(socket, acceptor.record, secrets.as_deref(), known).await;
    let mut stream = stream.map_err(ClientAborted::at_end)?;
    let mut tls = stream.info().unwrap_or_default();
    tls.sni.clone_from(&known.sni);
    add_captured(acceptor, &mut stream.socket, secrets, &mut tls);
    let chain: Vec<_> = tls.peer.iter().cloned().map(CertificateDer::from).collect();
    choice.add_session_info(Some(&chain[..]).filter(|it| !it.is_empty()), &mut tls);
    Ok((Secured::Legacy(stream), TlsGuard::new(), tls))
}

/// Ends the capture of a client's handshake, and adds the hello and the keys to the session data.
fn add_captured(
    acceptor: &Acceptor,
    socket: &mut Socket,
    secrets: Option<Arc<Secrets>>,
    tls: &mut inputs::Tls,
) {
    if let Some(capture) = socket.take_capture() {
        tls.hello = watch::offer(&capture, acceptor.captured);
        tls.keys = secrets.and_then(|it| watch::keys([&capture.read, &capture.written], &it));
    }
}

fn curve_name(group: rustls::NamedGroup) -> &'static str {
    match group {
        rustls::NamedGroup::secp256r1 => "SECP256R1",
        rustls::NamedGroup::secp384r1 => "SECP384R1",
        rustls::NamedGroup::secp521r1 => "SECP521R1",
        other => other.as_str().unwrap_or_default(),
    }
}

fn session_info(session: &rustls::CommonState) -> Box<inputs::Tls> {
    let suite = session.negotiated_cipher_suite().map(|suite| suite.suite());
    let suite = suite.and_then(|suite| suite.as_str()).unwrap_or_default();
    Box::new(inputs::Tls {
        version: match session.protocol_version() {
            Some(ProtocolVersion::TLSv1_3) => "TLSv1.3",
            _ => "TLSv1.2",
        },
        cipher: openssl_name(suite),
        key_bits: if suite.contains("128") { 128 } else { 256 },
        curve: session.negotiated_key_exchange_group().map_or("", |it| curve_name(it.name())),
        alpn: session.alpn_protocol().map(<[u8]>::to_vec),
        sni: None,
        resumed: session.handshake_kind() == Some(rustls::HandshakeKind::Resumed),
        peer: session
            .peer_certificates()
            .unwrap_or_default()
            .iter()
            .map(|der| {
                x509::Certificate::parse(der).map_or_else(|| der.to_vec(), |it| it.as_issued())
            })
            .collect(),
        ..inputs::Tls::default()
    })
}

/// `TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256` is `ECDHE-RSA-AES128-GCM-SHA256` for OpenSSL.
fn openssl_name(suite: &str) -> String {
    match suite.strip_prefix("TLS13_") {
        Some(rest) => format!("TLS_{rest}"),
        None => suite
            .trim_start_matches("TLS_")
            .replace("WITH_", "")
            .replace("AES_", "AES")
            .replace("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305")
            .replace('_', "-"),
    }
}

// ---- towards servers --------------------------------------------------------------------------------

/// The TLS settings of a `server` line with `ssl`.
#[derive(Debug)]
pub struct Connector {
    config: Arc<ClientConfig>,
    /// The session cache of `config`, which rustls does not expose.
    sessions: Arc<ClientSessionMemoryCache>,
    verifier: Arc<Verifier>,
    fallback: Arc<Fallback>,
    /// The results of [`Self::offering`]. They are cached because a connection is reused only with the same connector.
    variants: Mutex<Vec<Arc<Self>>>,
}

impl Connector {
    /// The rustls configuration.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }

    /// The same connector with other ALPN protocols.
    pub fn offering(&self, alpn: Vec<Vec<u8>>) -> Arc<Self> {
        let mut variants = lock(&self.variants);
        if let Some(known) = variants.iter().find(|it| it.config.alpn_protocols == alpn) {
            return Arc::clone(known);
        }
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = alpn;
        let variant = Arc::new(Self {
            config: Arc::new(config),
            sessions: Arc::clone(&self.sessions),
            verifier: Arc::clone(&self.verifier),
            fallback: Arc::clone(&self.fallback),
            variants: Mutex::default(),
        });
        variants.push(Arc::clone(&variant));
        variant
    }

    /// Forgets a server's sessions after a failed handshake, so that the next is a full one. Some servers abort when
    /// they cannot resume a session, and rustls would offer it forever. Returns whether there were any.
    fn forget(&self, name: &ServerName<'static>) -> bool {
        let had_session = self.sessions.tls12_session(name).is_some();
        self.sessions.remove_tls12_session(name);
        std::iter::from_fn(|| self.sessions.take_tls13_ticket(name)).count() > 0 || had_session
    }
}

/// A connector for these settings.
///
/// # Errors
/// A certificate, key or list cannot be used; the text says which.
pub fn new_connector(tls: &ClientTls) -> Result<Arc<Connector>, String> {
    let (policy, (provider, versions)) = Policy::new(&tls.versions)?;
    let verifier = Arc::new(Verifier::new(tls)?);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&verifier) as _);
    let mut identity = None;
    let mut config = match &tls.certificate {
        None => builder.with_no_client_auth(),
        Some(own) => {
            let key = cached_key(own);
            let key = key.map_err(|error| format!("{}: {error}", own.path.display()))?;
            let key = Allowed::client(&tls.versions)?.limit(key);
            identity =
                Some(Identity { certified: Arc::clone(&key), pem: Pem(Arc::clone(&own.pem)) });
            builder.with_client_cert_resolver(Arc::new(FixedCertificate(key)))
        }
    };
    config.alpn_protocols.clone_from(&tls.alpn);
    let sessions = Arc::new(ClientSessionMemoryCache::new(256));
    let usual = Resumption::store(Arc::clone(&sessions) as _);
    config.resumption = match (tls.no_reuse, tls.no_tickets) {
        (true, _) => Resumption::disabled(),
        (false, true) => usual.tls12_resumption(Tls12Resumption::SessionIdOnly),
        (false, false) => usual,
    };
    Ok(Arc::new(Connector {
        config: Arc::new(config),
        sessions,
        verifier,
        fallback: Arc::new(Fallback::new(policy, identity)),
        variants: Mutex::default(),
    }))
}

/// Presents our client certificate, whichever CAs the server names.
#[derive(Debug)]
struct FixedCertificate(Arc<CertifiedKey>);

impl ResolvesClientCert for FixedCertificate {
    fn resolve(&self, _: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.key.choose_scheme(schemes).map(|_| Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The name for a server without SNI. rustls requires one, but does not send an IP address.
fn unnamed() -> ServerName<'static> {
    IpAddr::V4(Ipv4Addr::UNSPECIFIED).into()
}

/// See [`server_name`].
const NO_HOST: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);

/// A server's name for rustls. An invalid host name, such as `example.com:8443`, becomes an address that no certificate
/// has.
fn server_name(name: Option<&str>) -> ServerName<'static> {
    let Some(name) = name else { return unnamed() };
    let known = ServerName::try_from(name.to_owned()).ok().filter(|known| *known != unnamed());
    known.unwrap_or_else(|| NO_HOST.into())
}

/// Does the handshake with a server, and sends `name` as SNI.
///
/// # Errors
/// The handshake failed. See [`Attempt`].
pub(crate) async fn connect(
    connector: &Connector,
    name: Option<&str>,
    socket: Socket,
    attempt: &mut Attempt,
) -> io::Result<Established> {
    let secrets = socket.is_capturing().then(|| Arc::new(Secrets::default()));
    let mut stream =
        handshake(connector, name, socket, Socket::options, secrets.as_ref(), attempt).await?;
    let (capture, mut tls) = match &mut stream {
        Secured::Modern(stream) => {
            (stream.get_mut().0.take_capture(), session_info(stream.get_ref().1))
        }
        Secured::Legacy(stream) => {
            (stream.socket.take_capture(), stream.info().unwrap_or_default())
        }
    };
    tls.sni = name.map(str::to_owned);
    if let Some((capture, secrets)) = capture.zip(secrets) {
        tls.keys = watch::keys([&capture.written, &capture.read], &secrets);
    }
    Ok((stream, TlsGuard::new(), tls))
}

/// Like [`Transport::connect_tls`](crate::transport::Transport::connect_tls), over any stream. The connector must be used
/// for only one address.
///
/// # Errors
/// The handshake failed. See [`Attempt`].
pub async fn connect_over<S: Duplex + 'static>(
    connector: &Connector,
    name: Option<&str>,
    socket: S,
    attempt: &mut Attempt,
) -> io::Result<Box<dyn Duplex>> {
    Ok(match handshake(connector, name, socket, |_| None, None, attempt).await? {
        Secured::Modern(stream) => stream,
        Secured::Legacy(stream) => stream,
    })
}

/// A stream in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

tokio::task_local! {
    /// Whether the server of the running handshake has presented a certificate. It then shares a cipher with rustls.
    static HAS_CERTIFICATE: Cell<bool>;
}

/// Does the handshake with the library that the server needs. `options` finds the socket of the stream.
async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    connector: &Connector,
    name: Option<&str>,
    socket: S,
    options: fn(&S) -> Option<SockRef<'_>>,
    secrets: Option<&Arc<Secrets>>,
    attempt: &mut Attempt,
) -> io::Result<Secured<S>> {
    let (mut config, mut host_verifier) = (connector.config(), None);
    let mut called = server_name(name);
    if called == ServerName::from(NO_HOST) && connector.verifier.trusted.is_some() {
        // A certificate may still match, as `*.example.com` does. A session of another name must not be resumed for it.
        let host = name.map(str::to_owned);
        let verifier = Arc::new(Verifier { host, ..Verifier::clone(&connector.verifier) });
        let config = Arc::make_mut(&mut config);
        config.dangerous().set_certificate_verifier(Arc::clone(&verifier) as _);
        config.resumption = Resumption::disabled();
        (called, host_verifier) = (unnamed(), Some(verifier));
    }
    let fallback = &connector.fallback;
    let address = |socket: &S| options(socket)?.peer_addr().ok()?.as_socket();
    let destination = |socket: &S| (address(socket), name.map(str::to_owned));
    if fallback.is_needed(*attempt, || destination(&socket)) {
        let verifier = host_verifier.unwrap_or_else(|| Arc::clone(&connector.verifier));
        let (server, secrets) = ((called, destination(&socket)), secrets.map(|it| &**it));
        let stream = Box::pin(fallback.connect((config, verifier), server, secrets, socket));
        return stream.await.map(Secured::Legacy);
    }
    if let Some(secrets) = secrets {
        Arc::make_mut(&mut config).key_log = Arc::clone(secrets) as _;
    }
    let mut connecting = TlsConnector::from(config).connect(called, socket).into_fallible();
    let made = async {
        // By reference, so that this future does not keep room for it twice.
        let (error, socket) = match (&mut connecting).await {
            Ok(stream) => return Ok(Box::new(TlsStream::Client(stream))),
            Err(failure) => failure,
        };
        let was_resuming = connector.forget(&server_name(name));
        // A Unix socket is reset only if the server has not read the hello.
        let is_unread = error.kind() == io::ErrorKind::ConnectionReset
            && options(&socket).is_some_and(|it| it.local_addr().is_ok_and(|own| own.is_unix()));
        if !HAS_CERTIFICATE.with(Cell::get) && !is_unread {
            fallback.modern_failed(&error, was_resuming, attempt);
        }
        Err(error)
    };
    let stream = HAS_CERTIFICATE.scope(Cell::new(false), made).await?;
    fallback.modern_succeeded(|| destination(stream.get_ref().0));
    Ok(Secured::Modern(stream))
}

/// Trusted CAs and their revocation lists.
#[derive(Debug)]
struct Trusted {
    /// `ca-file` and `crl-file`, as they were read.
    files: [Option<Arc<[u8]>>; 2],
    chain_verifier: ChainVerifier,
}

/// The CA sets in use. Thousands of servers may name the system's whole CA bundle.
static TRUSTED: Mutex<Vec<Arc<Trusted>>> = Mutex::new(Vec::new());

impl Trusted {
    fn of(tls: &ClientTls) -> Result<Arc<Self>, String> {
        let Some(ca_file) = &tls.ca_file else {
            return Err("verify needs a ca-file".to_owned());
        };
        let files =
            [Some(ca_file), tls.crl_file.as_ref()].map(|it| it.map(|it| Arc::clone(&it.pem)));
        let mut all = lock(&TRUSTED);
        if let Some(known) = all.iter().find(|it| it.files == files) {
            return Ok(Arc::clone(known));
        }
        let chain_verifier =
            ChainVerifier::new(ca_file, tls.crl_file.as_deref(), x509::Purpose::Server)
                .map_err(|error| naming_file(error, &[Some(ca_file)], tls.crl_file.as_ref()))?;
        let made = Arc::new(Self { files, chain_verifier });
        all.push(Arc::clone(&made));
        Ok(made)
    }
}

/// Verifies a server's certificate as HAProxy does: it must match the SNI or, without one, `verifyhost`. Without both,
/// any name is accepted.
#[derive(Clone, Debug)]
struct Verifier {
    /// `None`: any certificate is accepted.
    trusted: Option<Arc<Trusted>>,
    /// `verifyhost`
    host: Option<String>,
    signatures: Allowed,
}

impl Verifier {
    fn new(tls: &ClientTls) -> Result<Self, String> {
        let trusted = (tls.verify != Verify::None).then(|| Trusted::of(tls)).transpose()?;
        let signatures = Allowed::server(&tls.versions, trusted.is_none())?;
        Ok(Self { trusted, host: tls.host.clone(), signatures })
    }

    /// Verifies the server's handshake signature. With `verify none` it proves nothing and is skipped, because rustls
    /// may not support the key (1,024-bit RSA).
    fn signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        tls13: bool,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.check(signed.scheme)?;
        match &self.trusted {
            Some(_) => verify::handshake(message, certificate, signed, tls13),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let _ = HAS_CERTIFICATE.try_with(|it| it.set(true));
        let Some(Trusted { chain_verifier, .. }) = self.trusted.as_deref() else {
            return Ok(ServerCertVerified::assertion());
        };
        let certificate = verify_server_chain(chain_verifier, end_entity, intermediates, now)?;
        let called = Some(server_name).filter(|name| **name != unnamed()).map(ServerName::to_str);
        let is_certified = |name: &str| {
            certificate.certified_hosts().iter().any(|host| covers(host, name))
                || name.parse().is_ok_and(|address: IpAddr| {
                    !address.is_unspecified() && certificate.has_address(address)
                })
        };
        match called.as_deref().or(self.host.as_deref()).is_none_or(is_certified) {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::NotValidForName.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signature(message, certificate, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signature(message, certificate, signed, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.offer_to_server()
    }
}

/// Counts a TLS connection, to a client or a server, until it is dropped.
#[derive(Debug)]
pub struct TlsGuard {
    /// `tune.ssl.maxrecord`, or what the client has asked for.
    pub(crate) record: Option<u16>,
}

/// The number of open TLS connections.
pub static TLS_CONNECTIONS: AtomicU32 = AtomicU32::new(0);
/// The number of TLS connections since the start.
pub static TLS_CONNECTIONS_TOTAL: AtomicU64 = AtomicU64::new(0);

impl TlsGuard {
    /// Counts one more connection.
    pub(crate) fn new() -> Self {
        TLS_CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        TLS_CONNECTIONS_TOTAL.fetch_add(1, Ordering::Relaxed);
        Self { record: None }
    }

    /// Limits the bytes of data in one record.
    pub(crate) fn with_record(mut self, record: Option<u16>) -> Self {
        self.record = record;
        self
    }
}

impl Drop for TlsGuard {
    fn drop(&mut self) {
        TLS_CONNECTIONS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection after its handshake.
pub(crate) enum Secured<S> {
    Modern(Box<TlsStream<S>>),
    Legacy(Box<legacy::Stream<S>>),
}

/// A connection, and its session data for sample fetches.
pub(crate) type Established = (Secured<Socket>, TlsGuard, Box<inputs::Tls>);

#[cfg(test)]
mod tests {
    use haproxy_cfg::model::bind::PemFile;

    use super::*;

    /// An NTLM login for a WebSocket must be able to reuse its connection.
    #[test]
    fn the_same_offer_has_the_same_connector() {
        let connector = new_connector(&ClientTls::default()).unwrap();
        let offering = |name: &str| connector.offering(vec![name.into()]);
        assert!(Arc::ptr_eq(&offering("http/1.1"), &offering("http/1.1")));
        assert!(!Arc::ptr_eq(&offering("http/1.1"), &offering("h2")));
    }

    #[test]
    fn servers_share_the_cas_that_they_trust() {
        use ::acme::certificate::{Subject, temporary};
        use ::acme::{Curve, Key, KeyKind};
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let pem = temporary(&key, &[Subject::Host("ca.example.com".to_owned())], 0).unwrap();
        // Each has read the file for itself.
        let server = || ClientTls {
            verify: Verify::Required,
            ca_file: Some(PemFile { path: "ca.pem".into(), pem: pem.as_bytes().into() }),
            ..ClientTls::default()
        };
        let [one, other] = [server(), server()].map(|it| Trusted::of(&it).unwrap());
        assert!(Arc::ptr_eq(&one, &other));
        drop((one, other));
        forget_unused();
        assert!(lock(&TRUSTED).iter().all(|it| it.files[0].as_deref() != Some(pem.as_bytes())));
    }

    #[test]
    fn an_invalid_name_is_not_mistaken_for_no_name() {
        assert_eq!(server_name(None), unnamed());
        for odd in ["a.example.com:8443", "0.0.0.0", "", "\u{fffd}"] {
            assert_eq!(server_name(Some(odd)).to_str(), "255.255.255.255", "{odd}");
        }
        for good in ["a.example.com", "192.0.2.1"] {
            assert_eq!(server_name(Some(good)).to_str(), good);
        }
    }
}
