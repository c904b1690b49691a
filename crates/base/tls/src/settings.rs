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
use crate::verifier::Verifier;

/// The settings of a TLS client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Settings {
    /// Verify the server's certificate.
    pub verify: bool,
    /// Send the server name (SNI).
    pub sni: bool,
    /// The CA file for `verify`; `None`: the system's CAs.
    pub ca: Option<PathBuf>,
    /// File with the client certificate.
    pub certificate: Option<PathBuf>,
    /// File with its key; `None`: in the certificate's file.
    pub key: Option<PathBuf>,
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
                let key_file = self.key.as_deref().unwrap_or(file);
                let (certified, _) = load_identity(file, key_file, self.password.as_ref())?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
        };
        config.enable_sni = self.sni;
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Loads the CA file and the client's certificate and key, and returns the error, if any.
    pub fn load_error(&self) -> Option<TlsFailure> {
        self.config().err()
    }

    fn verifier(
        &self,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<dyn ServerCertVerifier>, TlsFailure> {
        if !self.verify {
            return Ok(Arc::new(Verifier::AcceptAny));
        }
        if let Some(file) = &self.ca {
            return Ok(Arc::new(Verifier::from_ca_file(file)?));
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map(|verifier| verifier as _)
            .map_err(|_| TlsFailure::NoSystemCas)
    }
}

/// A key without a password and its certificate chain, checked and joined into one PEM text.
pub fn identity_pem(certificate: &Path, key: &Path) -> Result<String, TlsFailure> {
    let (certified, key) = load_identity(certificate, key, None)?;
    let mut text = x509::pem::encode("PRIVATE KEY", key.secret_der());
    text.extend(certified.cert.iter().map(|der| x509::pem::encode("CERTIFICATE", der)));
    Ok(text)
}

/// Loads a certificate chain and its key. Validation is left to the peer: `openssl x509 -req` creates X.509 v1
/// certificates, which rustls cannot parse.
fn load_identity(
    certificate: &Path,
    key_file: &Path,
    password: Option<&Password>,
) -> Result<(CertifiedKey, PrivateKeyDer<'static>), TlsFailure> {
    let chain = certificates(certificate)?;
    let key = key::read(&read_file(key_file)?, password)
        .map_err(|error| TlsFailure::Key { file: key_file.to_owned(), error })?;
    let lacks = |expected| TlsFailure::Content { file: key_file.to_owned(), expected };
    let signer = provider().key_provider.load_private_key(key.clone_key());
    let signer =
        signer.map_err(|_| lacks("usable key (RSA of at least 2048 bits, ECDSA or Ed25519)"))?;
    let certified = CertifiedKey::new(chain, signer);
    match certified.keys_match() {
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err(lacks("key that matches the certificate"))
        }
        _ => Ok((certified, key)),
    }
}
