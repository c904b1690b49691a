//! The TLS library, limited to the versions, ciphers and curves that a line allows.

use std::sync::Arc;

use haproxy_cfg::algorithms::{ciphers, groups, suites};
use haproxy_cfg::model::bind::Versions;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::{
    CipherSuite, NamedGroup, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite,
    Tls13CipherSuite,
};

use super::PROVIDER;
use super::odd_name::Transcript;

/// The record limit of a TLS 1.2 connection, which cannot update its keys. rustls would close it after 2^24 records,
/// which a busy one sends in hours; OpenSSL has no limit.
const MAX_RECORDS: u64 = 1 << 40;

/// A provider with all supported algorithms. It is built once, because rustls needs `'static` suites.
pub(super) fn provider() -> Arc<CryptoProvider> {
    let own = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Transcript(common.hash_provider))),
        ..*common
    };
    let mut provider = tls::provider();
    for suite in &mut Arc::make_mut(&mut provider).cipher_suites {
        match suite {
            SupportedCipherSuite::Tls12(suite) => {
                let confidentiality_limit = suite.common.confidentiality_limit.max(MAX_RECORDS);
                let common = CipherSuiteCommon { confidentiality_limit, ..own(&suite.common) };
                *suite = Box::leak(Box::new(Tls12CipherSuite { common, ..**suite }));
            }
            SupportedCipherSuite::Tls13(suite) => {
                let common = own(&suite.common);
                *suite = Box::leak(Box::new(Tls13CipherSuite { common, ..**suite }));
            }
        }
    }
    provider
}

/// The provider limited to what a line allows, and the TLS versions that it can serve.
///
/// # Errors
/// A setting leaves nothing usable; the text says which.
pub(super) fn allowed(
    wanted: &Versions,
) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), String> {
    let mut provider = None;
    let mut change = || CryptoProvider::clone(&PROVIDER);
    let none = |what: &str, text: &str| {
        format!("{what} '{text}': rustls supports none of them, only {}", supported(what))
    };
    let is_13 = |it: &SupportedCipherSuite| it.tls13().is_some();
    for (text, of_13) in [(&wanted.ciphers, false), (&wanted.suites, true)] {
        let Some(text) = text else { continue };
        let (chosen, _) = if of_13 { suites(text) } else { ciphers(text) };
        let provider: &mut CryptoProvider = provider.get_or_insert_with(&mut change);
        let all = std::mem::take(&mut provider.cipher_suites);
        let (mine, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| is_13(it) == of_13);
        let find = |name: &CipherSuite| mine.iter().find(|it| it.suite() == *name).copied();
        provider.cipher_suites = others;
        let at = if of_13 { 0 } else { provider.cipher_suites.len() };
        provider.cipher_suites.splice(at..at, chosen.iter().filter_map(find));
    }
    if let Some(text) = &wanted.curves {
        let (chosen, _) = groups(text);
        let provider = provider.get_or_insert_with(&mut change);
        let all = std::mem::take(&mut provider.kx_groups);
        let find = |name: &NamedGroup| all.iter().find(|it| it.name() == *name).copied();
        provider.kx_groups = chosen.iter().filter_map(find).collect();
        if provider.kx_groups.is_empty() {
            return Err(none("curves", text));
        }
    }
    if wanted.max.is_some_and(|max| max < 13) {
        // TLS 1.3 suites fit any key, and the remaining suites decide which certificate is selected.
        provider.get_or_insert_with(&mut change).cipher_suites.retain(|it| !is_13(it));
    }
    let provider = provider.map_or_else(|| Arc::clone(&PROVIDER), Arc::new);
    let between = |version| {
        wanted.min.is_none_or(|min| min <= version) && wanted.max.is_none_or(|max| version <= max)
    };
    let has_suites = |of_13| provider.cipher_suites.iter().any(|it| is_13(it) == of_13);
    let both = [(12, false, &rustls::version::TLS12), (13, true, &rustls::version::TLS13)];
    let in_range = both.iter().filter(|(version, ..)| between(*version));
    let possible: Vec<_> = in_range.clone().filter(|(_, of_13, _)| has_suites(*of_13)).collect();
    match (in_range.count(), possible.is_empty(), &wanted.ciphers, &wanted.suites) {
        (0, ..) => Err("the settings allow neither TLS 1.2 nor 1.3".to_owned()),
        (_, true, Some(text), _) => Err(none("ciphers", text)),
        (_, true, _, Some(text)) => Err(none("ciphersuites", text)),
        _ => Ok((
            Arc::clone(&provider),
            possible.into_iter().map(|(.., version)| *version).collect(),
        )),
    }
}

fn supported(what: &str) -> &'static str {
    match what {
        "curves" => "X25519, P-256 and P-384",
        _ => "AES-GCM and ChaCha20 with ECDHE",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_connections_of_tls_12_are_not_closed() {
        for suite in &PROVIDER.cipher_suites {
            if let SupportedCipherSuite::Tls12(suite) = suite {
                assert!(suite.common.confidentiality_limit >= MAX_RECORDS, "{suite:?}");
            }
        }
    }

    #[test]
    fn versions_without_ciphers_are_disabled() {
        let text = |text: &str| Some(text.to_owned());
        let mut wanted = Versions::default();
        wanted.ciphers = text("kRSA");
        let (_, versions) = allowed(&wanted).expect("TLS 1.3 is left");
        assert_eq!(versions, [&rustls::version::TLS13]);
        wanted.max = Some(12);
        let error = allowed(&wanted).expect_err("nothing is left");
        assert!(error.starts_with("ciphers 'kRSA'"), "{error}");
        let mut wanted = Versions::default();
        wanted.curves = text("P-384:X448");
        let (provider, _) = allowed(&wanted).expect("a curve is left");
        assert_eq!(provider.kx_groups[0].name(), NamedGroup::secp384r1);
        assert_eq!(provider.kx_groups.len(), 1);
    }
}
