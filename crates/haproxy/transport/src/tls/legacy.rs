//! TLS with old peers, using the system's OpenSSL. It serves only a peer with which rustls shares no version or cipher,
//! and only within what the line allows. It is not initialised until such a peer appears or a line must be validated.
// Without the library, nothing reads the settings that are kept for it.
#![cfg_attr(not(feature = "openssl"), allow(dead_code))]

#[cfg_attr(not(feature = "openssl"), path = "legacy/absent.rs")]
mod library;

pub(super) mod clients;
pub(super) mod servers;
mod stream;

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use haproxy_cfg::algorithms::{self, HAS_OPENSSL, NO_OPENSSL, SCHEMES, find_scheme, scheme_words};
use haproxy_cfg::model::bind::Versions;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use rustls::{ProtocolVersion, SupportedProtocolVersion};

use super::{PROVIDER, cipher};

pub use self::library::version;
pub use self::stream::Stream;

/// What a line allows, and which part of that only OpenSSL has.
#[derive(Debug)]
pub(super) struct Policy {
    settings: Versions,
    /// The allowed versions, 10 to 13.
    range: RangeInclusive<u8>,
    /// rustls has some of what the line allows. Otherwise its configuration is a placeholder that must not be used.
    pub(super) has_modern: bool,
    /// The line allows a version that rustls cannot serve.
    has_other_versions: bool,
    /// The line may allow a cipher, curve or signature that rustls does not have.
    has_other_algorithms: bool,
}

/// The provider and the versions for a rustls configuration.
type Modern = (Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>);

impl Policy {
    /// Divides what a line allows between the two libraries.
    ///
    /// # Errors
    /// The settings leave nothing usable, or name something that neither library has.
    pub(super) fn new(settings: &Versions) -> Result<(Self, Modern), String> {
        let max = settings.max.unwrap_or(13);
        let range = settings.min.unwrap_or(max.min(12)).max(10)..=max;
        if range.is_empty() {
            return Err("all SSL/TLS versions are disabled".to_owned());
        }
        if *range.start() < 12 && !HAS_OPENSSL {
            return Err(format!("TLS 1.0 and 1.1 are not available: {NO_OPENSSL}"));
        }
        let modern = cipher::allowed(settings);
        let serves = |version| modern.iter().flat_map(|it| &it.1).any(|it| it.version == version);
        let lacks_version = [(12, ProtocolVersion::TLSv1_2), (13, ProtocolVersion::TLSv1_3)]
            .into_iter()
            .any(|(number, version)| range.contains(&number) && !serves(version));
        let has_other_names = !other_curves(settings).is_empty()
            || !other_signatures(settings).is_empty()
            || settings.suites.as_deref().is_some_and(|it| !algorithms::suites(it).1.is_empty());
        let policy = Self {
            settings: settings.clone(),
            has_modern: modern.is_ok(),
            has_other_versions: lacks_version || *range.start() < 12,
            has_other_algorithms: has_other_names
                || *range.start() < 13
                    && settings.ciphers.as_deref().is_none_or(algorithms::may_select_others),
            range,
        };
        if lacks_version || modern.is_err() || has_other_names && HAS_OPENSSL {
            library::check(&policy).map_err(|error| match &modern {
                Err(lack) if !HAS_OPENSSL => format!("{lack}, and {error}"),
                Ok(_) if !HAS_OPENSSL => format!("an allowed version has no cipher left: {error}"),
                _ => error,
            })?;
        }
        let placeholder = |_| (Arc::clone(&PROVIDER), vec![&rustls::version::TLS13]);
        Ok((policy, modern.unwrap_or_else(placeholder)))
    }

    /// Whether OpenSSL may succeed with a peer that shares nothing with rustls.
    fn has_more(&self) -> bool {
        HAS_OPENSSL && (self.has_other_versions || self.has_other_algorithms)
    }
}

/// The words of `curves` that rustls does not know.
fn other_curves(settings: &Versions) -> Vec<&str> {
    settings.curves.as_deref().map(|text| algorithms::groups(text).1).unwrap_or_default()
}

/// The words of `sigalgs` and `client-sigalgs` that rustls does not know.
fn other_signatures(settings: &Versions) -> Vec<&str> {
    let lists = [&settings.signatures, &settings.client_signatures].into_iter().flatten();
    lists.flat_map(|it| scheme_words(it)).filter(|it| find_scheme(SCHEMES, it).is_none()).collect()
}

/// Our own certificate.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    /// Provides the chain.
    pub(super) certified: Arc<CertifiedKey>,
    /// Provides the private key, which rustls does not expose, and any DH parameters.
    pub(super) pem: Pem,
}

/// A PEM text with a private key.
#[derive(Clone)]
pub(super) struct Pem(pub(super) Arc<[u8]>);

impl std::fmt::Debug for Pem {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Pem(…)")
    }
}

/// How a peer's certificate is checked.
struct PeerCheck {
    is_required: bool,
    verify: Box<Verify>,
}

/// Verifies a certificate with its intermediates.
type Verify = dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>]) -> Verdict + Send + Sync;
type Verdict = Result<(), rustls::Error>;

/// The encrypted bytes between OpenSSL and the socket.
#[derive(Debug, Default)]
struct Records {
    received: VecDeque<u8>,
    to_send: Vec<u8>,
}

/// An error of OpenSSL for which rustls has no equivalent.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Failure {
    /// The reason code, for `ssl_fc_err` and `ssl_bc_err`.
    pub(super) reason: u32,
    text: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(edit: impl FnOnce(&mut Versions)) -> Result<Policy, String> {
        let mut settings = Versions::default();
        edit(&mut settings);
        Policy::new(&settings).map(|(policy, _)| policy)
    }

    #[test]
    fn old_versions_are_allowed_only_on_request() {
        assert_eq!(policy(|_| {}).unwrap().range, 12..=13);
        let old = policy(|it| it.max = Some(11)).map(|it| (it.range, it.has_modern));
        assert_eq!(old.ok(), HAS_OPENSSL.then_some((11..=11, false)));
        assert_eq!(policy(|it| it.min = Some(10)).is_ok(), HAS_OPENSSL);
        assert!(policy(|it| (it.min, it.max) = (Some(3), Some(3))).is_err());
    }

    #[test]
    fn a_line_with_only_modern_ciphers_never_uses_openssl() {
        let has_more = |text: &str| {
            policy(|it| it.ciphers = Some(text.to_owned())).is_ok_and(|it| it.has_more())
        };
        assert!(!has_more("ECDHE+AESGCM:ECDHE-RSA-CHACHA20-POLY1305:!aNULL"));
        assert_eq!(has_more("ECDHE+AESGCM:AES128-SHA"), HAS_OPENSSL);
        assert_eq!(has_more("AES128-SHA"), HAS_OPENSSL);
        assert!(!policy(|it| it.min = Some(13)).unwrap().has_more());
        assert!(policy(|it| it.ciphers = Some("NO-SUCH-CIPHER".to_owned())).is_err());
    }
}
