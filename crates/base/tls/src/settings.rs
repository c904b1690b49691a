//! The settings of a TLS client, and the rustls configuration that they describe.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use serde::{Deserialize, Serialize};

use crate::error::TlsFailure;
use crate::key::{self, Password};
use crate::pem::{certificates, read_file};
use crate::provider::provider;
use crate::verifier::{AnyCertificate, CaFileVerifier};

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

impl Settings {
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.ca, &self.certificate, &self.key].into_iter().flatten()
    }

    pub(crate) fn config(&self) -> Result<ClientConfig, TlsFailure> {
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
        let (text, file) = (read_file(file)?, file.to_owned());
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
            return Ok(Arc::new(CaFileVerifier::read(file)?));
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map(|verifier| verifier as _)
            .map_err(|_| TlsFailure::NoAuthorities)
    }
}
