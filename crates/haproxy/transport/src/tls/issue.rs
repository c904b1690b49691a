//! `generate-certificates`: certificates for names that no `crt` covers, signed on demand by the CA of `ca-sign-file`.
//! They use the key of the default certificate.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;
use rustls::SignatureScheme;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use x509::Certificate;
use x509::issue::{self, Algorithm, AltName, Extension, Template};

use super::choice::Choice;

const DAY: u64 = 24 * 60 * 60;
/// A certificate is valid for a year, and is reissued after this many seconds.
const RENEW_AFTER: u64 = 30 * DAY;
/// The cache is cleared when it holds this many certificates.
const MAX_CACHED: usize = 1000;

/// The CA's possible signature schemes, and their identifiers in a certificate.
const ALGORITHMS: [(SignatureScheme, Algorithm); 5] = [
    (SignatureScheme::RSA_PKCS1_SHA256, Algorithm::RsaSha256),
    (SignatureScheme::ECDSA_NISTP256_SHA256, Algorithm::EcdsaSha256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Algorithm::EcdsaSha384),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Algorithm::EcdsaSha512),
    (SignatureScheme::ED25519, Algorithm::Ed25519),
];

/// A CA, with the certificates that it has signed.
#[derive(Debug)]
pub(super) struct Issuer {
    ca: CertifiedKey,
    /// Each with the time at which it was signed.
    cache: Mutex<HashMap<String, (u64, Arc<Choice>)>>,
}

impl Issuer {
    /// From the contents of `ca-sign-file`: a certificate with its key.
    ///
    /// # Errors
    /// The certificate or the key is missing or unusable.
    pub(super) fn new(pem: &[u8]) -> Result<Self, String> {
        Ok(Self { ca: tls::certified_key(pem)?, cache: Mutex::default() })
    }

    /// The certificate for this name, with the key and settings of `model`. `now` is in seconds since 1970.
    pub(super) fn choice(&self, name: &str, model: &Choice, now: u64) -> Option<Arc<Choice>> {
        if let Some((signed, known)) = lock(&self.cache).get(name)
            && now.checked_sub(*signed).is_some_and(|age| age < RENEW_AFTER)
        {
            return Some(Arc::clone(known));
        }
        let der = CertificateDer::from(self.sign(name, &model.der, now)?);
        let chain = [&[der], &self.ca.cert[..]].concat();
        let key = CertifiedKey::new(chain, Arc::clone(&model.key.key));
        let choice = Arc::new(model.with(key, &model.pem));
        let mut made = lock(&self.cache);
        if made.len() >= MAX_CACHED {
            made.clear();
        }
        made.insert(name.to_owned(), (now, Arc::clone(&choice)));
        Some(choice)
    }

    /// A certificate for a name, with the key of another one.
    fn sign(&self, name: &str, of: &[u8], now: u64) -> Option<Vec<u8>> {
        let ca = Certificate::parse(self.ca.cert.first()?)?;
        let schemes = ALGORITHMS.map(|(scheme, _)| scheme);
        let signer = self.ca.key.choose_scheme(&schemes)?;
        let (_, algorithm) =
            ALGORITHMS.into_iter().find(|(scheme, _)| *scheme == signer.scheme())?;
        let own = Certificate::parse(of)?;
        let authority_key_id =
            ca.key_id().map_or_else(|| sample::sha1(ca.key_bits), <[u8]>::to_vec);
        let content = Template {
            serial: &serial(now),
            issuer: ca.subject.der,
            subject: &issue::name(Some(&ca.subject), Some(name)),
            validity: now - DAY..=now + 365 * DAY,
            public_key: own.whole_key,
            extensions: &[
                Extension::NotCa,
                Extension::ServerKeyUsage,
                Extension::SubjectKeyId(&sample::sha1(own.key_bits)),
                Extension::AuthorityKeyId(&authority_key_id),
                Extension::AltNames(&[AltName::Dns(name)]),
            ],
        }
        .to_der(algorithm);
        Some(issue::assemble(&content, algorithm, &signer.sign(&content).ok()?))
    }
}

/// A serial number that none of our certificates has had.
fn serial(now: u64) -> [u8; 9] {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = now << 24 | NEXT.fetch_add(1, Ordering::Relaxed) & 0xff_ffff;
    let mut serial = [1; 9];
    serial[1..].copy_from_slice(&number.to_be_bytes());
    serial
}
