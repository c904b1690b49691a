//! Ciphers and curves by OpenSSL's names: which of those that the TLS library has an administrator wants,
//! and what it does not have. It has only what is good today: AES-GCM and ChaCha20 with ephemeral keys.

use std::sync::Arc;

use haproxy_cfg::model::bind::Versions;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::{
    CipherSuite, NamedGroup, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite,
    Tls13CipherSuite,
};

use super::PROVIDER;
use super::odd_name::Transcript;

/// What `ciphers` may call a suite of TLS 1.2, beside its own names and what is true of all. `RSA` is not among it: that
/// is the exchange of keys. Nor are `SHA256` and `SHA384`, which mean the suites with CBC.
const SUITES: &[(CipherSuite, &str, &str)] = &[
    (
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        "ECDHE-ECDSA-AES256-GCM-SHA384",
        "aECDSA ECDSA AES AES256 AESGCM FIPS SUITEB128 SUITEB192",
    ),
    (
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        "ECDHE-ECDSA-AES128-GCM-SHA256",
        "aECDSA ECDSA AES AES128 AESGCM FIPS SUITEB128 SUITEB128ONLY",
    ),
    (
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        "ECDHE-ECDSA-CHACHA20-POLY1305",
        "aECDSA ECDSA CHACHA20",
    ),
    (
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        "ECDHE-RSA-AES256-GCM-SHA384",
        "aRSA AES AES256 AESGCM FIPS",
    ),
    (
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        "ECDHE-RSA-AES128-GCM-SHA256",
        "aRSA AES AES128 AESGCM FIPS",
    ),
    (
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        "ECDHE-RSA-CHACHA20-POLY1305",
        "aRSA CHACHA20",
    ),
];

/// True of all of them. `PROFILE=SYSTEM` is the policy of Fedora and Red Hat, whose packages write it into haproxy.cfg.
const ALL: &[&str] = &[
    "ALL",
    "DEFAULT",
    "HIGH",
    "PROFILE=SYSTEM",
    "ECDH",
    "ECDHE",
    "EECDH",
    "kECDHE",
    "kEECDH",
    "TLSv1.2",
];

/// So many records are sent on a connection of TLS 1.2, which cannot change its keys. The library would close it
/// after 2^24, which a busy one has sent in hours; OpenSSL has no limit.
const MOST_RECORDS: u64 = 1 << 40;

/// All that the library has. It is made once: the library wants suites that last.
pub(super) fn provider() -> Arc<CryptoProvider> {
    let own = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Transcript(common.hash_provider))),
        ..*common
    };
    let mut provider = probe::tls::provider();
    for suite in &mut Arc::make_mut(&mut provider).cipher_suites {
        match suite {
            SupportedCipherSuite::Tls12(suite) => {
                let confidentiality_limit = suite.common.confidentiality_limit.max(MOST_RECORDS);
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

fn is_called(suite: &(CipherSuite, &str, &str), word: &str) -> bool {
    suite.1 == word
        || suite.0.as_str() == Some(word)
        || ALL.contains(&word)
        || suite.2.split(' ').any(|other| other == word)
}

/// The words of `ciphers`. `!` and `@` need no separator before them: `DEFAULT@SECLEVEL=1`.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split([':', ',', ';', ' ']).map(str::as_bytes);
    let words = parts.flat_map(|part| part.chunk_by(|_, next| !b"!@".contains(next)));
    words.filter_map(|word| std::str::from_utf8(word).ok())
}

/// `ciphers`: suites in the order of the words, and words that name none. Where that leaves none, `RSA`, `SHA256` and
/// `SHA384` add the suites with these words in their names: they are no weaker, and clients of TLS 1.2 are served.
fn ciphers(text: &str) -> (Vec<CipherSuite>, Vec<&str>) {
    let (chosen, missing) = choose(text, &[]);
    (if chosen.is_empty() { choose(text, &["RSA", "SHA256", "SHA384"]).0 } else { chosen }, missing)
}

/// `loose`: words that add each suite that has them in its name.
fn choose<'a>(text: &'a str, loose: &[&str]) -> (Vec<CipherSuite>, Vec<&'a str>) {
    let mut chosen: Vec<CipherSuite> = Vec::new();
    let (mut banned, mut missing) = (Vec::new(), Vec::new());
    for word in words(text).filter(|word| !word.starts_with('@')) {
        let name = word.trim_start_matches(['!', '-', '+']);
        let fits = |suite: &&(CipherSuite, &str, &str)| {
            let is_near = |part| name == word && loose.contains(&part) && suite.1.contains(part);
            name.split('+').all(|part| is_called(suite, part) || is_near(part))
        };
        let found: Vec<_> = SUITES.iter().filter(fits).map(|(suite, ..)| *suite).collect();
        match word.as_bytes().first() {
            Some(b'!') => banned.extend(found),
            Some(b'-') => chosen.retain(|suite| !found.contains(suite)),
            // Only the order changes.
            Some(b'+') => chosen.sort_by_key(|suite| found.contains(suite)),
            _ => {
                if found.is_empty() {
                    missing.push(word);
                }
                let new: Vec<_> = found.into_iter().filter(|it| !chosen.contains(it)).collect();
                chosen.extend(new);
            }
        }
    }
    chosen.retain(|suite| !banned.contains(suite));
    (chosen, missing)
}

/// `ciphersuites`: those of TLS 1.3 by their names.
fn suites(text: &str) -> (Vec<CipherSuite>, Vec<&str>) {
    let mut chosen = Vec::new();
    let mut missing = Vec::new();
    for word in text.split(':').filter(|word| !word.is_empty()) {
        match word {
            "TLS_AES_256_GCM_SHA384" => chosen.push(CipherSuite::TLS13_AES_256_GCM_SHA384),
            "TLS_AES_128_GCM_SHA256" => chosen.push(CipherSuite::TLS13_AES_128_GCM_SHA256),
            "TLS_CHACHA20_POLY1305_SHA256" => {
                chosen.push(CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
            }
            _ => missing.push(word),
        }
    }
    (chosen, missing)
}

/// `curves` and `ecdhe`.
fn groups(text: &str) -> (Vec<NamedGroup>, Vec<&str>) {
    let mut chosen = Vec::new();
    let mut missing = Vec::new();
    for word in text.split(':').filter(|word| !word.is_empty()) {
        match word.trim_start_matches(['?', '*']).to_ascii_lowercase().as_str() {
            "x25519" => chosen.push(NamedGroup::X25519),
            "p-256" | "prime256v1" | "secp256r1" => chosen.push(NamedGroup::secp256r1),
            "p-384" | "secp384r1" => chosen.push(NamedGroup::secp384r1),
            "p-521" | "secp521r1" => chosen.push(NamedGroup::secp521r1),
            "x25519mlkem768" => chosen.push(NamedGroup::X25519MLKEM768),
            _ => missing.push(word),
        }
    }
    (chosen, missing)
}

/// Words of a line that the library has nothing for.
pub(crate) fn missing(versions: &Versions) -> Vec<&str> {
    fn of(text: &Option<String>) -> &str {
        text.as_deref().unwrap_or_default()
    }
    let mut all = ciphers(of(&versions.ciphers)).1;
    all.extend(suites(of(&versions.suites)).1);
    all.extend(groups(of(&versions.curves)).1);
    all
}

/// A line allows TLS 1.2, and names no cipher for it that the library has.
pub(crate) fn loses_tls12(versions: &Versions) -> bool {
    versions.least.is_none_or(|least| least <= 12)
        && versions.ciphers.as_deref().is_some_and(|text| ciphers(text).0.is_empty())
}

/// The library with what a line allows, and the versions that can be spoken with it.
///
/// # Errors
/// Nothing is left; the text says of what.
pub(super) fn allowed(
    wanted: &Versions,
) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), String> {
    let mut provider = None;
    let mut change = || CryptoProvider::clone(&PROVIDER);
    let none = |what: &str, text: &str| {
        format!("{what} '{text}': the TLS library has none of them, only {}", has(what))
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
    if wanted.most.is_some_and(|most| most < 13) {
        // They fit any key, and a certificate is chosen by the suites that are left.
        provider.get_or_insert_with(&mut change).cipher_suites.retain(|it| !is_13(it));
    }
    let provider = provider.map_or_else(|| Arc::clone(&PROVIDER), Arc::new);
    let between = |version| {
        wanted.least.is_none_or(|least| least <= version)
            && wanted.most.is_none_or(|most| version <= most)
    };
    let has_suites = |of_13| provider.cipher_suites.iter().any(|it| is_13(it) == of_13);
    let both = [(12, false, &rustls::version::TLS12), (13, true, &rustls::version::TLS13)];
    let codec = both.iter().filter(|(version, ..)| between(*version));
    let possible: Vec<_> = codec.clone().filter(|(_, of_13, _)| has_suites(*of_13)).collect();
    match (codec.count(), possible.is_empty(), &wanted.ciphers, &wanted.suites) {
        (0, ..) => {
            Err("only TLS 1.2 and 1.3 are spoken, and the settings allow neither".to_owned())
        }
        (_, true, Some(text), _) => Err(none("ciphers", text)),
        (_, true, _, Some(text)) => Err(none("ciphersuites", text)),
        _ => Ok((
            Arc::clone(&provider),
            possible.into_iter().map(|(.., version)| *version).collect(),
        )),
    }
}

fn has(what: &str) -> &'static str {
    match what {
        "curves" => "X25519, P-256 and P-384",
        _ => "AES-GCM and ChaCha20 with ECDHE",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openssls_words_choose_suites_in_their_order() {
        let chosen = |text| {
            let (suites, missing) = ciphers(text);
            let name = |suite| SUITES.iter().find(|it| it.0 == suite).map_or("", |it| it.1);
            (suites.into_iter().map(name).collect::<Vec<_>>(), missing)
        };
        let rsa = ["ECDHE-RSA-AES256-GCM-SHA384", "ECDHE-RSA-AES128-GCM-SHA256"];
        assert_eq!(
            chosen("aRSA+AESGCM:DHE-RSA-AES256-SHA"),
            (rsa.to_vec(), vec!["DHE-RSA-AES256-SHA"])
        );
        assert_eq!(chosen("HIGH:!ECDSA:-CHACHA20:@STRENGTH").0, rsa);
        assert_eq!(chosen("aRSA+AESGCM:+AES256").0, [rsa[1], rsa[0]]);
        assert_eq!(chosen("kRSA"), (vec![], vec!["kRSA"]));
    }

    #[test]
    fn busy_connections_of_tls_12_are_not_closed() {
        for suite in &PROVIDER.cipher_suites {
            if let SupportedCipherSuite::Tls12(suite) = suite {
                assert!(suite.common.confidentiality_limit >= MOST_RECORDS, "{suite:?}");
            }
        }
    }

    #[test]
    fn versions_without_ciphers_are_not_spoken() {
        let text = |text: &str| Some(text.to_owned());
        let mut wanted = Versions::default();
        wanted.ciphers = text("kRSA");
        let (_, versions) = allowed(&wanted).expect("TLS 1.3 is left");
        assert_eq!(versions, [&rustls::version::TLS13]);
        wanted.most = Some(12);
        let error = allowed(&wanted).expect_err("nothing is left");
        assert!(error.starts_with("ciphers 'kRSA'"), "{error}");
        let mut wanted = Versions::default();
        wanted.curves = text("P-384:X448");
        let (provider, _) = allowed(&wanted).expect("a curve is left");
        assert_eq!(provider.kx_groups[0].name(), NamedGroup::secp384r1);
        assert_eq!((provider.kx_groups.len(), missing(&wanted)), (1, vec!["X448"]));
    }
}
