//! Loads private keys from PEM, with or without a password.

use std::fmt;

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use x509::DecryptError;

use crate::provider::provider;

/// The password of a key; hidden in debug output.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Password(Vec<u8>);

impl Password {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("********")
    }
}

/// Why no key can be loaded from a PEM text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("no private key in PEM format")]
    Missing,
    #[error(
        "it is encrypted, and no `password` is set; `openssl pkey -in OLD -out NEW` decrypts it"
    )]
    NoPassword,
    #[error("the password is wrong")]
    WrongPassword,
    #[error(
        "it is not encrypted with AES-CBC; `openssl pkey -aes256 -in OLD -out NEW` converts it"
    )]
    UnsupportedEncryption,
}

/// The first unencrypted private key of a PEM text.
#[must_use]
pub fn plain_key(text: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let key = PrivateKeyDer::from_pem_slice(text).ok()?;
    // Some tools write PKCS#8 under the label `RSA PRIVATE KEY`.
    Some(PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key))
}

/// Parses a certificate chain and its key. Any X.509 version is accepted, because the peer verifies it.
pub fn certified_key(pem: &[u8]) -> Result<CertifiedKey, String> {
    let chain = x509::verify::certificates(pem)?;
    if chain.iter().any(|der| x509::Certificate::parse(der).is_none()) {
        return Err("contains a certificate that cannot be parsed".to_owned());
    }
    let key = plain_key(pem).ok_or("contains no private key")?;
    let key = provider().key_provider.load_private_key(key).map_err(|error| error.to_string())?;
    // rustls compares key and certificate only if it can parse the certificate, which it cannot for X.509 v1.
    let own = chain.first().and_then(|der| x509::Certificate::parse(der));
    if own.zip(key.public_key()).is_some_and(|(own, public)| *own.whole_key != *public) {
        return Err("the private key does not match the certificate".to_owned());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// The first private key of a PEM text, decrypted if necessary.
pub(crate) fn read(
    text: &[u8],
    password: Option<&Password>,
) -> Result<PrivateKeyDer<'static>, KeyError> {
    if x509::pem::encrypted_key(&String::from_utf8_lossy(text)).is_none() {
        return plain_key(text).ok_or(KeyError::Missing);
    }
    let Password(password) = password.ok_or(KeyError::NoPassword)?;
    x509::decrypt_key(text, password).map_err(|error| match error {
        DecryptError::WrongPassphrase => KeyError::WrongPassword,
        DecryptError::Unsupported => KeyError::UnsupportedEncryption,
    })
}
