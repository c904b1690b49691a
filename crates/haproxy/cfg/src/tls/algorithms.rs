//! Maps OpenSSL's names of ciphers, curves and signature schemes to those that rustls supports: AES-GCM and ChaCha20
//! with ephemeral keys. The other names are passed to OpenSSL, which serves old peers.

use findings::source::Span;
use rustls::{CipherSuite, NamedGroup, SignatureScheme as Scheme};
use sorting::Arrange as _;

use crate::diagnostics::Finding;
use crate::keyword::arguments::{Args, Fault, no_effect, unenforced};

/// Whether the program has OpenSSL.
pub const HAS_OPENSSL: bool = cfg!(feature = "openssl");

/// The security level, in OpenSSL's terms, of rustls and certificate checks, and the default for old peers: 112 bits,
/// so no RSA key below 2048 bits and no SHA-1 in a chain.
pub const SECURITY_LEVEL: u8 = 2;

/// The reason why a build without OpenSSL cannot serve old peers.
pub const NO_OPENSSL: &str = "this program was built without OpenSSL (feature 'openssl')";

/// The TLS 1.2 suites, each with its OpenSSL name and the aliases that select it in addition to
/// [`ALL`]. `RSA` is not an alias, because it means RSA key exchange. Nor are `SHA256` and
/// `SHA384`, which mean the CBC suites.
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

/// The aliases that select every suite. `PROFILE=SYSTEM` is the crypto policy of Fedora and Red
/// Hat, whose packages write it into haproxy.cfg.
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

/// The signature schemes, with their OpenSSL names.
pub const SCHEMES: &[(Scheme, &str)] = &[
    (Scheme::ECDSA_NISTP256_SHA256, "ECDSA+SHA256 ecdsa_secp256r1_sha256"),
    (Scheme::ECDSA_NISTP384_SHA384, "ECDSA+SHA384 ecdsa_secp384r1_sha384"),
    (Scheme::ECDSA_NISTP521_SHA512, "ECDSA+SHA512 ecdsa_secp521r1_sha512"),
    (Scheme::ED25519, "ed25519"),
    (Scheme::RSA_PSS_SHA256, "RSA-PSS+SHA256 PSS+SHA256 rsa_pss_rsae_sha256"),
    (Scheme::RSA_PSS_SHA384, "RSA-PSS+SHA384 PSS+SHA384 rsa_pss_rsae_sha384"),
    (Scheme::RSA_PSS_SHA512, "RSA-PSS+SHA512 PSS+SHA512 rsa_pss_rsae_sha512"),
    (Scheme::RSA_PKCS1_SHA256, "RSA+SHA256 rsa_pkcs1_sha256"),
    (Scheme::RSA_PKCS1_SHA384, "RSA+SHA384 rsa_pkcs1_sha384"),
    (Scheme::RSA_PKCS1_SHA512, "RSA+SHA512 rsa_pkcs1_sha512"),
    (Scheme::ML_DSA_44, "mldsa44"),
    (Scheme::ML_DSA_65, "mldsa65"),
    (Scheme::ML_DSA_87, "mldsa87"),
];

/// The type of an algorithm list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum List {
    Ciphers,
    Suites,
    Curves,
    Signatures,
}

impl List {
    /// Parses a list. In a build without OpenSSL, names that rustls lacks are added to `warnings`.
    pub(crate) fn read(
        self,
        args: &mut Args<'_>,
        warnings: &mut impl Extend<Finding>,
    ) -> Result<String, Fault> {
        let word = args.need("a list of algorithms")?;
        let text = word.text.as_str();
        for level in words(text).filter_map(|it| it.strip_prefix("@SECLEVEL=")?.parse().ok()) {
            security_level(level, &format!("@SECLEVEL={level}"), word.span, warnings)?;
        }
        let missing = match self {
            Self::Ciphers => ciphers(text).1,
            Self::Suites => suites(text).1,
            Self::Curves => groups(text).1,
            Self::Signatures => {
                scheme_words(text).filter(|it| find_scheme(SCHEMES, it).is_none()).collect()
            }
        };
        if !missing.is_empty() && !HAS_OPENSSL {
            let warning = no_effect(&format!("a part of {}", args.keyword), word.span);
            let lack = format!("rustls does not support '{}'", missing.join(":"));
            warnings.extend([warning.help(lack).help(NO_OPENSSL)]);
        }
        Ok(word.text.clone())
    }
}

/// Checks a requested security level. One below [`SECURITY_LEVEL`] applies to old peers, and a higher one is an error.
pub(crate) fn security_level(
    level: u8,
    what: &str,
    span: Span,
    warnings: &mut impl Extend<Finding>,
) -> Result<(), Fault> {
    if level > SECURITY_LEVEL {
        let why = format!("rustls and certificate checks always have level {SECURITY_LEVEL}");
        return Err(unenforced(what, span, &why));
    }
    if level < SECURITY_LEVEL && !HAS_OPENSSL {
        warnings.extend([no_effect(what, span).help(NO_OPENSSL)]);
    }
    Ok(())
}

fn has_name(suite: &(CipherSuite, &str, &str), word: &str) -> bool {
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

/// Whether a word of `ciphers` names a TLS 1.3 suite. OpenSSL ignores it there: `ciphersuites` selects those.
fn is_tls13_suite(word: &str) -> bool {
    word.starts_with("TLS_AES_") || word == "TLS_CHACHA20_POLY1305_SHA256"
}

/// Whether `ciphers` may select a suite that rustls lacks.
pub fn may_select_others(text: &str) -> bool {
    let is_modern = |word: &str| {
        let has = |names: &[&str]| word.split('+').any(|part| names.contains(&part));
        is_tls13_suite(word)
            || SUITES.iter().any(|suite| suite.1 == word)
            || has(&["AESGCM", "CHACHA20"]) && has(&["ECDHE", "EECDH", "kECDHE", "kEECDH"])
    };
    words(text).filter(|word| !word.starts_with(['!', '-', '+', '@'])).any(|word| !is_modern(word))
}

/// Evaluates `ciphers`: the selected suites in order, and the words that select none.
pub fn ciphers(text: &str) -> (Vec<CipherSuite>, Vec<&str>) {
    let mut chosen: Vec<CipherSuite> = Vec::new();
    let (mut banned, mut missing) = (Vec::new(), Vec::new());
    for word in words(text).filter(|word| !word.starts_with('@')) {
        let name = word.trim_start_matches(['!', '-', '+']);
        let is_selected =
            |suite: &&(CipherSuite, &str, &str)| name.split('+').all(|part| has_name(suite, part));
        let found: Vec<_> = SUITES.iter().filter(is_selected).map(|(suite, ..)| *suite).collect();
        match word.as_bytes().first() {
            Some(b'!') => banned.extend(found),
            Some(b'-') => chosen.retain(|suite| !found.contains(suite)),
            // `+` only moves suites to the end.
            Some(b'+') => chosen.arrange_by_key(|suite| found.contains(suite)),
            _ => {
                if found.is_empty() && !is_tls13_suite(word) {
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

/// Evaluates `ciphersuites`: the selected TLS 1.3 suites, and the unsupported names.
pub fn suites(text: &str) -> (Vec<CipherSuite>, Vec<&str>) {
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

/// Evaluates `curves` or `ecdhe`: the selected groups, and the unsupported names.
pub fn groups(text: &str) -> (Vec<NamedGroup>, Vec<&str>) {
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

/// The words of `sigalgs`.
pub fn scheme_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(':').map(|word| word.trim().trim_start_matches('?')).filter(|word| !word.is_empty())
}

/// The signature scheme that a word of `sigalgs` names.
pub fn find_scheme(names: &[(Scheme, &str)], word: &str) -> Option<Scheme> {
    // OpenSSL accepts the key type and the hash in either order.
    let swapped = word.split_once('+').map(|(hash, key)| format!("{key}+{hash}"));
    let spellings = [word, swapped.as_deref().unwrap_or(word)];
    let is_word = |name: &str| spellings.iter().any(|it| it.eq_ignore_ascii_case(name));
    let has_name = |names: &str| names.split(' ').any(is_word);
    names.iter().find(|(_, names)| has_name(names)).map(|(scheme, _)| *scheme)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openssl_names_select_suites_in_order() {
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
        assert_eq!(chosen("TLS_AES_128_GCM_SHA256:aRSA+AESGCM"), (rsa.to_vec(), vec![]));
    }
}
