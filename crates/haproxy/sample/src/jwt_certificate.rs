//! The certificates of `jwt_verify_cert` and `jwt_decrypt_cert`.

use crate::convert::jwe::Key;

/// The parsed keys of a certificate.
#[derive(Debug)]
pub struct JwtCertificate {
    /// The bits of the public key. Empty if there is no valid certificate, so that no signature matches.
    public_key: Vec<u8>,
    private_key: Option<Key>,
}

impl JwtCertificate {
    /// Parses the first certificate of a PEM text, and the private key if there is one.
    #[must_use]
    pub fn new(pem: &[u8]) -> Self {
        let bits = |der: Vec<u8>| Some(x509::Certificate::parse(&der)?.key_bits.to_vec());
        let public_key = x509::from_pem(pem).and_then(bits).unwrap_or_default();
        Self { public_key, private_key: Key::from_pem(pem) }
    }

    /// Whether it has a private key that can decrypt tokens.
    #[must_use]
    pub fn can_decrypt(&self) -> bool {
        self.private_key.is_some()
    }

    pub(crate) fn public_key(&self) -> &[u8] {
        &self.public_key
    }

    pub(crate) fn private_key(&self) -> Option<&Key> {
        self.private_key.as_ref()
    }
}

/// Why no [`JwtCertificate`] is available under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoJwtCertificate {
    /// No stored certificate has the name.
    Unknown,
    /// The certificate's `jwt` option is off.
    Disabled,
}
