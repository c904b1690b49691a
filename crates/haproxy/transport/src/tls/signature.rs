//! `sigalgs` and `client-sigalgs`: the signature schemes that each side may use in a handshake.

use std::sync::Arc;

use haproxy_cfg::algorithms::{SCHEMES, find_scheme, scheme_words};
use haproxy_cfg::model::bind::Versions;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{Error, PeerMisbehaved, SignatureAlgorithm, SignatureScheme as Scheme};

use super::PROVIDER;

/// Servers are offered these only where a line names them. In a hello with a ticket they crash the process that keeps
/// the tickets of Erlang/OTP 25, and its listener then fails for other clients too.
const ON_REQUEST: [Scheme; 3] = [Scheme::ML_DSA_44, Scheme::ML_DSA_65, Scheme::ML_DSA_87];

/// The schemes of old servers and of RSA-PSS keys. rustls cannot verify them, but `verify none` does not need to.
const UNVERIFIED: &[(Scheme, &str)] = &[
    (Scheme::Unknown(0x0809), "rsa_pss_pss_sha256"),
    (Scheme::Unknown(0x080a), "rsa_pss_pss_sha384"),
    (Scheme::Unknown(0x080b), "rsa_pss_pss_sha512"),
    (Scheme::RSA_PKCS1_SHA1, "RSA+SHA1 rsa_pkcs1_sha1"),
    (Scheme::ECDSA_SHA1_Legacy, "ECDSA+SHA1 ecdsa_sha1"),
];

/// Whether the key can sign in TLS 1.3, where RSA needs PSS, which a list may leave out.
pub(super) fn signs_in_tls13(key: &dyn SigningKey) -> bool {
    let pss = [Scheme::RSA_PSS_SHA256, Scheme::RSA_PSS_SHA384, Scheme::RSA_PSS_SHA512];
    key.algorithm() != SignatureAlgorithm::RSA || key.choose_scheme(&pss).is_some()
}

/// The schemes that one side may use, in order of preference.
#[derive(Clone, Debug, Default)]
pub(super) struct Allowed {
    /// `None`: the line names none.
    named: Option<Vec<Scheme>>,
    /// The signature is not verified.
    is_unverified: bool,
}

impl Allowed {
    /// For a server.
    pub(super) fn server(versions: &Versions, is_unverified: bool) -> Result<Self, String> {
        Self::new(versions.signatures.as_deref(), is_unverified)
    }

    /// For a client with a certificate.
    pub(super) fn client(versions: &Versions) -> Result<Self, String> {
        Self::new(versions.client_signatures.as_deref().or(versions.signatures.as_deref()), false)
    }

    fn new(text: Option<&str>, is_unverified: bool) -> Result<Self, String> {
        let Some(text) = text else { return Ok(Self { named: None, is_unverified }) };
        let others = if is_unverified { UNVERIFIED } else { &[] };
        let scheme = |word| find_scheme(SCHEMES, word).or_else(|| find_scheme(others, word));
        let named: Vec<_> = scheme_words(text).filter_map(scheme).collect();
        if named.is_empty() {
            let has = "Ed25519, and ECDSA, RSA and RSA-PSS with SHA256, SHA384 and SHA512";
            return Err(format!(
                "sigalgs '{text}': the TLS library supports none of them, only {has}"
            ));
        }
        Ok(Self { named: Some(named), is_unverified })
    }

    /// The schemes that are offered to the peer.
    pub(super) fn offer(&self) -> Vec<Scheme> {
        self.named.clone().unwrap_or_else(|| {
            let mut all = PROVIDER.signature_verification_algorithms.supported_schemes();
            if self.is_unverified {
                all.extend(UNVERIFIED.iter().map(|(scheme, _)| *scheme));
            }
            all
        })
    }

    /// The schemes that are offered to a server.
    pub(super) fn offer_to_server(&self) -> Vec<Scheme> {
        let mut all = self.offer();
        all.retain(|scheme| self.named.is_some() || !ON_REQUEST.contains(scheme));
        all
    }

    /// Checks that the peer used an allowed scheme, which rustls does not.
    pub(super) fn check(&self, scheme: Scheme) -> Result<(), Error> {
        match self.named.as_ref().is_none_or(|named| named.contains(&scheme)) {
            true => Ok(()),
            false => Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into()),
        }
    }

    /// Restricts a certificate's key to these schemes.
    pub(super) fn limit(&self, whole: Arc<CertifiedKey>) -> Arc<CertifiedKey> {
        let Some(schemes) = self.named.clone() else { return whole };
        // In TLS 1.2 OpenSSL lets each curve sign with each hash. Here a curve has one hash, so any ECDSA scheme allows
        // it.
        let is_ecdsa = |(scheme, names): &(Scheme, &str)| {
            names.starts_with("ECDSA") && schemes.contains(scheme)
        };
        if whole.key.algorithm() == SignatureAlgorithm::ECDSA && SCHEMES.iter().any(is_ecdsa) {
            return whole;
        }
        let chain = whole.cert.clone();
        Arc::new(CertifiedKey::new(chain, Arc::new(Limited { whole, schemes })))
    }
}

#[derive(Debug)]
struct Limited {
    /// The whole certificate, not just the key: while it is held it stays cached, and is not checked again.
    whole: Arc<CertifiedKey>,
    schemes: Vec<Scheme>,
}

impl SigningKey for Limited {
    fn choose_scheme(&self, offered: &[Scheme]) -> Option<Box<dyn Signer>> {
        let mut shared = self.schemes.iter().filter(|scheme| offered.contains(scheme));
        shared.find_map(|scheme| self.whole.key.choose_scheme(&[*scheme]))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        self.whole.key.public_key()
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.whole.key.algorithm()
    }
}
