//! Validates a peer's certificate chain, and reports failures with OpenSSL's error codes.
//!
//! rustls only checks the signatures. Its own verifier treats every certificate in `ca-file` as a bare
//! key: it ignores its dates, path length and purposes, and those of a root above it. It also rejects
//! what `openssl x509 -req` and `openssl ca -gencrl` still produce: version 1 certificates and CRLs, CA
//! certificates used by hosts, and critical policies.
//!
//! `tests/logic/openssl/validation.rs` compares the results with `openssl verify`.

mod code;
mod path;
mod revocation;
mod signature;
mod trust;

pub use code::{VerifyError, error};
use path::{PathBuilder, Policy};
use revocation::CrlStore;
use rustls::pki_types::{CertificateDer, UnixTime};
pub use signature::{handshake, has_signed, has_signed_response};
use trust::TrustStore;
pub use trust::{certificates, root_store};

use crate::Purpose;
use crate::time::unix_seconds;

/// A chain verifier: trusted CAs and their CRLs.
#[derive(Debug)]
pub struct ChainVerifier {
    store: TrustStore,
    /// `None` without a `crl-file`: revocation is not checked.
    crls: Option<CrlStore>,
    allows_partial_chain: bool,
}

impl ChainVerifier {
    /// Loads the contents of `ca-file` and `crl-file`.
    ///
    /// # Errors
    /// A message that says why one of them is unusable.
    pub fn new(ca_file: &[u8], crl_file: Option<&[u8]>, purpose: Purpose) -> Result<Self, String> {
        let store = TrustStore::new(ca_file, purpose)?;
        let crls = crl_file.map(|crls| CrlStore::new(crls, ca_file, &store.trusted)).transpose()?;
        Ok(Self { store, crls, allows_partial_chain: false })
    }

    /// Lets a chain end at any trusted CA, like `openssl verify -partial_chain`.
    #[must_use]
    pub fn with_partial_chains(mut self) -> Self {
        self.store.make_all_anchors();
        self.allows_partial_chain = true;
        self
    }

    /// All errors of a peer's certificate and chain, in OpenSSL's order, so that ignoring one hides no
    /// other. Empty if valid CAs lead to a root in `ca-file`, or the certificate itself is in that file.
    pub fn verify(
        &self,
        leaf: &[u8],
        sent: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Vec<VerifyError> {
        let Some(mut builder) = PathBuilder::new(self.policy(purpose, now), leaf, sent) else {
            return vec![VerifyError { depth: 0, code: code::UNSPECIFIED }];
        };
        let mut errors = builder.search().map_or_else(|| builder.diagnose(), |path| path.errors);
        errors.sort_by_key(VerifyError::order);
        errors
    }

    /// The subject, as DER, of the trust anchor that a peer's chain leads to.
    pub fn root(&self, chain: &[Vec<u8>], purpose: Purpose, now: UnixTime) -> Option<Vec<u8>> {
        let (leaf, sent) = chain.split_first()?;
        let path = PathBuilder::new(self.policy(purpose, now), leaf, sent)?.search()?;
        Some(path.anchor.subject.der.to_vec())
    }

    fn policy(&self, purpose: Purpose, now: UnixTime) -> Policy<'_> {
        Policy {
            store: &self.store,
            crls: self.crls.as_ref(),
            allows_partial_chain: self.allows_partial_chain,
            purpose,
            now: unix_seconds(now),
        }
    }
}

/// Whether a name in a certificate matches a host. Its first label may contain a wildcard.
pub fn covers(pattern: &str, host: &str) -> bool {
    let (pattern, host) = (pattern.to_ascii_lowercase(), host.to_ascii_lowercase());
    let wildcard = || {
        let ((first, domain), (label, rest)) = pattern.split_once('.').zip(host.split_once('.'))?;
        let (start, end) = first.split_once('*')?;
        let covered = label.strip_prefix(start)?.ends_with(end);
        Some(covered && domain == rest)
    };
    pattern == host || wildcard() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::covers;

    #[test]
    fn a_wildcard_matches_one_label() {
        for (pattern, host) in [
            ("a.example.com", "A.example.com"),
            ("*.example.com", "a.example.com"),
            ("*.int", "a.int"),
        ] {
            assert!(covers(pattern, host), "{pattern} {host}");
        }
        for (pattern, host) in [
            ("*.example.com", "example.com"),
            ("*.example.com", "a.b.example.com"),
            ("w*.example.com", "a.example.com"),
        ] {
            assert!(!covers(pattern, host), "{pattern} {host}");
        }
    }
}
