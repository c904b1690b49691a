//! `generate-certificates`: certificates for names that no `crt` is for, signed by the authority of
//! `ca-sign-file` when a client asks for them. They have the key of the default certificate.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;
use rustls::SignatureScheme;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use x509::Certificate;
use x509::der::{self, OCTETS, SEQUENCE, common_name, element, time};

use super::certified;
use super::choice::Choice;

const DAY: u64 = 24 * 60 * 60;
/// A certificate is valid for a year, and is made anew after so many seconds.
const KEPT: u64 = 30 * DAY;
/// Certificates that are kept; then everything begins anew.
const MOST: usize = 1000;

/// What the authority can sign by, and how that is called in a certificate.
const ALGORITHMS: [(SignatureScheme, &[u8]); 5] = [
    (
        SignatureScheme::RSA_PKCS1_SHA256,
        &[0x30, 13, 6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 13, 1, 1, 11, 5, 0],
    ),
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        &[0x30, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2],
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        &[0x30, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3],
    ),
    (
        SignatureScheme::ECDSA_NISTP521_SHA512,
        &[0x30, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4],
    ),
    (SignatureScheme::ED25519, &[0x30, 5, 6, 3, 0x2b, 0x65, 0x70]),
];

/// An authority with what it has signed so far.
#[derive(Debug)]
pub(super) struct Issuer {
    authority: CertifiedKey,
    /// Each with the time at which it was signed.
    made: Mutex<HashMap<String, (u64, Arc<Choice>)>>,
}

impl Issuer {
    /// From the file of `ca-sign-file`: a certificate with its key.
    ///
    /// # Errors
    /// What is missing in it.
    pub(super) fn new(pem: &[u8]) -> Result<Self, String> {
        Ok(Self { authority: certified(pem)?, made: Mutex::default() })
    }

    /// What a client gets who asks for this name; `model` has key and settings. `now`: seconds since 1970.
    pub(super) fn choice(&self, name: &str, model: &Choice, now: u64) -> Option<Arc<Choice>> {
        if let Some((signed, known)) = lock(&self.made).get(name)
            && now.checked_sub(*signed).is_some_and(|age| age < KEPT)
        {
            return Some(Arc::clone(known));
        }
        let der = CertificateDer::from(self.sign(name, &model.own, now)?);
        let chain = [&[der], &self.authority.cert[..]].concat();
        let key = CertifiedKey::new(chain, Arc::clone(&model.key.key));
        let choice = Arc::new(model.with(key));
        let mut made = lock(&self.made);
        if made.len() >= MOST {
            made.clear();
        }
        made.insert(name.to_owned(), (now, Arc::clone(&choice)));
        Some(choice)
    }

    /// A certificate for a name, with the key of another one.
    fn sign(&self, name: &str, of: &[u8], now: u64) -> Option<Vec<u8>> {
        let authority = Certificate::parse(self.authority.cert.first()?)?;
        let schemes = ALGORITHMS.map(|(scheme, _)| scheme);
        let signer = self.authority.key.choose_scheme(&schemes)?;
        let (_, algorithm) = ALGORITHMS.iter().find(|(scheme, _)| *scheme == signer.scheme())?;
        let own = Certificate::parse(of)?;
        let content = element(
            SEQUENCE,
            &[
                &element(0xa0, &[&[2, 1, 2]]),
                &element(2, &[&serial(now)]),
                algorithm,
                authority.subject.der,
                &element(SEQUENCE, &[&time(now - DAY), &time(now + 365 * DAY)]),
                &element(SEQUENCE, &[authority.subject.content(), &common_name(name)]),
                &element(
                    SEQUENCE,
                    &[&element(SEQUENCE, &[own.key_algorithm]), &element(3, &[&[0], own.key_bits])],
                ),
                &element(0xa3, &[&element(SEQUENCE, &[&extensions(name, &own, &authority)])]),
            ],
        );
        let signature = signer.sign(&content).ok()?;
        Some(element(SEQUENCE, &[&content, algorithm, &element(3, &[&[0], &signature])]))
    }
}

/// A number that none of our certificates has had.
fn serial(now: u64) -> [u8; 9] {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = now << 24 | NEXT.fetch_add(1, Ordering::Relaxed) & 0xff_ffff;
    let mut serial = [1; 9];
    serial[1..].copy_from_slice(&number.to_be_bytes());
    serial
}

fn extensions(name: &str, own: &Certificate<'_>, authority: &Certificate<'_>) -> Vec<u8> {
    let extension = |kind: u8, value: &[u8]| der::extension(&[0x55, 0x1d, kind], false, value);
    let key = |bits: &[u8]| sample::sha1(bits);
    let known = authority.extension(&[0x55, 0x1d, 14]).and_then(|value| value.get(2..));
    let signer = known.map_or_else(|| key(authority.key_bits), <[u8]>::to_vec);
    [
        // No authority, and for signatures and the exchange of keys.
        extension(19, &[SEQUENCE, 0]),
        extension(15, &[3, 2, 5, 0xe0]),
        extension(14, &element(OCTETS, &[&key(own.key_bits)])),
        extension(35, &element(SEQUENCE, &[&element(0x80, &[&signer])])),
        extension(17, &element(SEQUENCE, &[&element(0x82, &[name.as_bytes()])])),
    ]
    .concat()
}
