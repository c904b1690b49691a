//! TLS clients (rustls) over any stream, and the cryptography provider of the whole product.
//!
//! Certificates are checked only with `verify`: a health check usually only asks whether the server
//! works.
//!
//! rustls supports TLS 1.2 and 1.3 with ephemeral keys and authenticated encryption. Servers
//! limited to TLS 1.1, RSA key exchange or CBC are recognised, but cannot be checked: see
//! [`explain`].

mod ca_file;
mod key;
mod outdated;
mod p521;

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant, SystemTime};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ContentType, DigitallySignedStruct, InconsistentKeys, ProtocolVersion,
    RootCertStore, SignatureScheme,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509::pem::{self, Unusable};

use crate::connect::connect_tcp;
use crate::deadline;
use crate::outcome::Cause;
use crate::target::Target;
pub use key::{KeyError, Password, plain_key};

/// Interval for checking certificate files for changes.
const FRESH: Duration = Duration::from_secs(60);
/// How long their file system may take to answer.
const FILE_TIMEOUT: Duration = Duration::from_secs(2);
/// Unused clients are dropped after this time.
const KEEP: Duration = Duration::from_secs(3600);

/// The cryptography provider of the whole product.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.kx_groups.push(&p521::P521);
    Arc::new(provider)
}

/// The settings of a TLS client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Settings {
    /// Verify the server's certificate.
    pub verify: bool,
    /// Send the server name (SNI).
    pub sni: bool,
    /// File with certificate authorities, for `verify`; `None`: the system's.
    pub ca: Option<PathBuf>,
    /// File with the client certificate.
    pub certificate: Option<PathBuf>,
    /// File with its key; `None`: in the certificate's file.
    pub key: Option<PathBuf>,
    /// The key's password.
    pub password: Option<Password>,
}

/// TLS clients by settings, recreated when their files change.
#[derive(Debug, Default)]
pub struct Clients(RefCell<HashMap<Settings, Client>>);

/// A TLS session failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TlsFailure {
    /// The handshake or a record, as rustls says it.
    #[error("TLS: {0}")]
    Session(rustls::Error),
    /// The peer closed the connection during the handshake.
    #[error("TLS: the connection was closed during the handshake")]
    Closed,
    /// The peer closed the connection without close_notify, which is required.
    #[error("TLS: the connection was closed without close_notify")]
    NoCloseNotify,
    /// The server works, but speaks only what rustls does not.
    #[error("TLS: the server selected {0}, which is not supported")]
    Outdated(String),
    /// The name to verify cannot be in a certificate.
    #[error("TLS: cannot verify a certificate for the name {0}")]
    Name(String),
    /// A file cannot be read.
    #[error("TLS: cannot read {}: {error}", .file.display())]
    File {
        /// Its path.
        file: PathBuf,
        /// Why.
        error: String,
    },
    /// The file is not PEM, or has no certificate.
    #[error("TLS: {}", .cause.describe(.file))]
    Unusable {
        /// Its path.
        file: PathBuf,
        /// Why.
        cause: Unusable,
    },
    /// The file lacks the required content.
    #[error("TLS: {} has no {wanted} in PEM format", .file.display())]
    Content {
        /// Its path.
        file: PathBuf,
        /// The missing content.
        wanted: &'static str,
    },
    /// The client's key cannot be used.
    #[error("TLS: the key in {}: {error}", .file.display())]
    Key {
        /// Its path.
        file: PathBuf,
        /// Why.
        error: KeyError,
    },
    /// The system has no trusted certificate authorities.
    #[error("TLS: no CA certificates are installed, and no `ca` is configured")]
    NoAuthorities,
}

impl TlsFailure {
    /// The local file that caused it, if any.
    pub fn file(&self) -> Option<&Path> {
        match self {
            Self::File { file, .. }
            | Self::Unusable { file, .. }
            | Self::Content { file, .. }
            | Self::Key { file, .. } => Some(file),
            _ => None,
        }
    }
}

impl From<TlsFailure> for Cause {
    fn from(failure: TlsFailure) -> Self {
        match failure {
            TlsFailure::Session(rustls::Error::InvalidCertificate(_)) => {
                Self::Certificate(failure.to_string().into())
            }
            TlsFailure::Session(_) | TlsFailure::Closed | TlsFailure::NoCloseNotify => {
                Self::answer(&failure)
            }
            // These are local problems.
            TlsFailure::Outdated(_)
            | TlsFailure::Name(_)
            | TlsFailure::File { .. }
            | TlsFailure::Unusable { .. }
            | TlsFailure::Content { .. }
            | TlsFailure::Key { .. }
            | TlsFailure::NoAuthorities => Self::ours(&failure, true),
        }
    }
}

/// Converts an I/O error, from TLS or not, to a cause.
pub fn cause(error: &io::Error) -> Cause {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        // We offer its schemes for the sake of TLS 1.3; rustls takes them only there.
        Some(rustls::Error::PeerMisbehaved(rustls::PeerMisbehaved::SignedKxWithWrongAlgorithm)) => {
            TlsFailure::Outdated("TLS 1.2 with an RSA-PSS key".to_owned()).into()
        }
        Some(inner) => TlsFailure::Session(inner.clone()).into(),
        None => Cause::of(error),
    }
}

/// Why a handshake with `target` failed: `cause`, unless the server speaks only what we do not. Then
/// this is our problem, not the server's.
pub async fn explain(
    cause: Cause,
    target: &Target,
    settings: &Settings,
    name: Option<&str>,
) -> Cause {
    if !matches!(cause, Cause::Answer(_) | Cause::Reset) {
        return cause;
    }
    let name = name.filter(|name| settings.sni && name.parse::<IpAddr>().is_err());
    let choice = async { outdated::choice(connect_tcp(target).await.ok()?, name).await };
    let Some(choice) = deadline::within(target.timeout, choice).await.flatten() else {
        return cause;
    };
    let takes_ours =
        async { Some(outdated::takes_ours(connect_tcp(target).await.ok()?, name).await) };
    match deadline::within(target.timeout, takes_ours).await.flatten() {
        Some(true) => cause,
        Some(false) | None => TlsFailure::Outdated(choice).into(),
    }
}

/// Waits for the server's next record: whether it asks for another handshake. rustls refuses that, and does not tell.
pub(crate) async fn renegotiates(stream: &TlsStream<TcpStream>) -> io::Result<bool> {
    let (tcp, session) = stream.get_ref();
    if session.protocol_version() != Some(ProtocolVersion::TLSv1_2) || !session.wants_read() {
        return Ok(false);
    }
    let mut kind = [0];
    tcp.peek(&mut kind).await?;
    Ok(ContentType::from(kind[0]) == ContentType::Handshake)
}

/// Waits until something follows that record. It stays unread: the refusal of rustls would make OpenSSL give up.
pub(crate) async fn goes_on(stream: &TlsStream<TcpStream>) {
    let mut came = [0; 256];
    // The last two bytes of a record's header say how many follow.
    let record = |came: &[u8]| 5 + usize::from(u16::from_be_bytes([came[3], came[4]]));
    while stream.get_ref().0.peek(&mut came).await.is_ok_and(|count| count <= record(&came)) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[derive(Debug)]
struct Client {
    config: Result<Arc<ClientConfig>, TlsFailure>,
    files: Vec<Stamp>,
    /// `None`: the files are read again, changed or not.
    looked: Option<Instant>,
    used: Instant,
    /// The last look at the files, if it did not end in time.
    hanging: Option<Receiver<Vec<Stamp>>>,
}

impl Client {
    /// Looks at the files, on another thread; `None` if they do not answer. A file server that hangs must not stop
    /// all checks.
    fn stamps(&mut self, settings: &Settings) -> Option<Vec<Stamp>> {
        if settings.files().next().is_none() {
            return Some(Vec::new());
        }
        if self.hanging.as_ref().is_some_and(|it| it.try_recv() == Err(TryRecvError::Empty)) {
            return None;
        }
        let ((tell, told), settings) = (channel(), settings.clone());
        let thread = std::thread::Builder::new().name("tls-files".to_owned());
        thread.spawn(move || tell.send(settings.stamps())).ok()?;
        let stamps = told.recv_timeout(FILE_TIMEOUT).ok();
        if stamps.is_none() {
            log::warn!("TLS: timed out accessing the files; keeping the previously loaded ones");
        }
        self.hanging = stamps.is_none().then_some(told);
        stamps
    }
}

/// Modification time and length, to detect changed files.
type Stamp = Option<(SystemTime, u64)>;

/// `www.example.com:8443` is called `www.example.com`; `[2001:db8::1]:443` is an address.
pub fn without_port(host: &str) -> &str {
    if let Some(address) = host.strip_prefix('[') {
        return address.split(']').next().unwrap_or(address);
    }
    match host.rsplit_once(':') {
        Some((name, port)) if !name.contains(':') && port.bytes().all(|b| b.is_ascii_digit()) => {
            name
        }
        _ => host,
    }
}

impl Clients {
    /// Secures a connection within a timeout. `name` is the server's; without one the certificate
    /// must be valid for its address.
    ///
    /// # Errors
    /// If a changed file cannot be read, the previous version stays in use.
    pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        settings: &Settings,
        name: Option<&str>,
        address: IpAddr,
        stream: S,
        within: Duration,
    ) -> Result<TlsStream<S>, Cause> {
        let known = match name.map(|name| (name, ServerName::try_from(name.to_owned()))) {
            Some((_, Ok(known))) => known,
            Some((name, Err(_))) if settings.verify => {
                return Err(TlsFailure::Name(name.to_owned()).into());
            }
            _ => ServerName::from(address),
        };
        let config = self.client(settings, Instant::now())?;
        let handshake = TlsConnector::from(config).connect(known, stream);
        match deadline::within(within, handshake).await {
            Some(Ok(stream)) => Ok(stream),
            Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(TlsFailure::Closed.into())
            }
            Some(Err(error)) => Err(cause(&error)),
            None => Err(Cause::NoAnswer { within }),
        }
    }

    /// Has each client read its files again for its next handshake.
    pub fn read_files_again(&self) {
        self.0.borrow_mut().values_mut().for_each(|client| client.looked = None);
    }

    /// Files that cannot be used any more go on to count as they were read last.
    fn client(&self, settings: &Settings, now: Instant) -> Result<Arc<ClientConfig>, TlsFailure> {
        let mut known = self.0.borrow_mut();
        if let Some(client) = known.get_mut(settings) {
            client.used = now;
            if client.looked.is_some_and(|at| now.duration_since(at) < FRESH) {
                return client.config.clone();
            }
            let may_stay = client.looked.replace(now).is_some() && client.config.is_ok();
            if client.stamps(settings).is_none_or(|files| may_stay && client.files == files) {
                return client.config.clone();
            }
        }
        known.retain(|_, client| now.duration_since(client.used) < KEEP);
        let files = settings.stamps();
        let last = known.get(settings).and_then(|client| client.config.clone().ok());
        let config = match (settings.config(), last) {
            (Err(failure), Some(last)) => {
                log::warn!("SSL_GET: {failure}; keeping the previously loaded files");
                Ok(last)
            }
            (read, _) => read.map(Arc::new),
        };
        known.insert(
            settings.clone(),
            Client { config: config.clone(), files, looked: Some(now), used: now, hanging: None },
        );
        config
    }
}

impl Settings {
    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.ca, &self.certificate, &self.key].into_iter().flatten()
    }

    fn stamps(&self) -> Vec<Stamp> {
        let stamp = |path: &PathBuf| {
            let file = std::fs::metadata(path).ok()?;
            Some((file.modified().ok()?, file.len()))
        };
        self.files().map(stamp).collect()
    }

    fn config(&self) -> Result<ClientConfig, TlsFailure> {
        let provider = provider();
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(TlsFailure::Session)?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(provider)?);
        let mut config = match &self.certificate {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let shown = SingleCertAndKey::from(self.certified(file)?);
                builder.with_client_cert_resolver(Arc::new(shown))
            }
        };
        config.enable_sni = self.sni;
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// The client's certificate with its key. The server judges the certificate: `openssl x509 -req` makes
    /// those of version 1, which rustls does not read.
    fn certified(&self, certificate: &Path) -> Result<CertifiedKey, TlsFailure> {
        let chain = certificates(certificate)?;
        let file = self.key.as_deref().unwrap_or(certificate);
        let lacks = |wanted| TlsFailure::Content { file: file.to_owned(), wanted };
        let key = provider().key_provider.load_private_key(self.private_key(file)?);
        let key =
            key.map_err(|_| lacks("usable key (RSA of at least 2048 bits, ECDSA or Ed25519)"))?;
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
                Err(lacks("key that matches the certificate"))
            }
            _ => Ok(certified),
        }
    }

    fn private_key(&self, file: &Path) -> Result<PrivateKeyDer<'static>, TlsFailure> {
        let (text, file) = (read_pem(file)?, file.to_owned());
        key::read(&text, self.password.as_ref()).map_err(|error| TlsFailure::Key { file, error })
    }

    /// Why the CA file, or the client's certificate or key, cannot be used, if so.
    pub fn objection(&self) -> Option<TlsFailure> {
        self.config().err()
    }

    fn verifier(
        &self,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<dyn ServerCertVerifier>, TlsFailure> {
        if !self.verify {
            return Ok(Arc::new(AnyCertificate));
        }
        if let Some(file) = &self.ca {
            return Ok(Arc::new(ca_file::CaFileVerifier::read(file)?));
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map(|verifier| verifier as _)
            .map_err(|_| TlsFailure::NoAuthorities)
    }
}

fn read_pem(file: &Path) -> Result<Vec<u8>, TlsFailure> {
    let bytes = sys::fsafe::read(file)
        .map_err(|error| TlsFailure::File { file: file.to_owned(), error: error.to_string() })?;
    pem::read(&bytes).map_err(|cause| TlsFailure::Unusable { file: file.to_owned(), cause })
}

/// The PEM text of a file that must have a certificate.
fn read_certificates(file: &Path) -> Result<Vec<u8>, TlsFailure> {
    let text = read_pem(file)?;
    pem::require_certificate(&text)
        .map_err(|cause| TlsFailure::Unusable { file: file.to_owned(), cause })?;
    Ok(text)
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsFailure> {
    x509::verify::certificates(&read_certificates(file)?)
        .map_err(|_| TlsFailure::Content { file: file.to_owned(), wanted: "readable certificate" })
}

/// Accepts every certificate.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    /// Nothing is checked, so nothing need be refused.
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        use SignatureScheme as S;
        vec![
            S::ECDSA_NISTP256_SHA256,
            S::ECDSA_NISTP384_SHA384,
            S::ECDSA_NISTP521_SHA512,
            S::ED25519,
            S::ED448,
            S::RSA_PSS_SHA256,
            S::RSA_PSS_SHA384,
            S::RSA_PSS_SHA512,
            S::RSA_PKCS1_SHA256,
            S::RSA_PKCS1_SHA384,
            S::RSA_PKCS1_SHA512,
            // For keys of the type RSA-PSS, which rustls has no names for.
            S::Unknown(0x0809),
            S::Unknown(0x080a),
            S::Unknown(0x080b),
            S::ECDSA_SHA1_Legacy,
            S::RSA_PKCS1_SHA1,
        ]
    }
}

#[cfg(test)]
mod tests;
