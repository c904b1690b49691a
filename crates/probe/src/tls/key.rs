//! Private keys in PEM, also those with a password: PKCS#8 with PBES2 (`BEGIN ENCRYPTED PRIVATE KEY`), and
//! OpenSSL's older form (`DEK-Info`).

use std::fmt;

use aws_lc_rs::cipher::{self, AES_128, AES_192, AES_256, DecryptionContext};
use aws_lc_rs::iv::FixedLength;
use aws_lc_rs::pbkdf2;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};

/// The password of a key; hidden in debug output.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Password(Vec<u8>);

impl Password {
    /// Wraps the bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("********")
    }
}

/// Why a text gives no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// There is none in it.
    #[error("no private key in PEM format")]
    Missing,
    /// It needs a password.
    #[error(
        "it is encrypted, and no `password` is set; `openssl pkey -in OLD -out NEW` decrypts it"
    )]
    NoPassword,
    /// The password does not open it.
    #[error("the password is wrong")]
    WrongPassword,
    /// It is encrypted in a way that is not known here.
    #[error(
        "it is not encrypted with AES-CBC; `openssl pkey -aes256 -in OLD -out NEW` converts it"
    )]
    Unknown,
}

/// The first private key of a text in PEM, where it has no password.
#[must_use]
pub fn plain_key(text: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let key = PrivateKeyDer::from_pem_slice(text).ok()?;
    // Some tools write PKCS#8 under the label `RSA PRIVATE KEY`.
    Some(PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key))
}

/// The first private key of a text in PEM.
pub(super) fn read(
    text: &[u8],
    password: Option<&Password>,
) -> Result<PrivateKeyDer<'static>, KeyError> {
    let found = String::from_utf8_lossy(text);
    let Some(block) = encrypted(&found) else {
        return plain_key(text).ok_or(KeyError::Missing);
    };
    let Password(password) = password.ok_or(KeyError::NoPassword)?;
    let der = match block.old {
        Some(how) => older(&how, &block.data, password)?,
        None => pbes2(&block.data, password)?,
    };
    // With a wrong password the padding may be right by chance.
    PrivateKeyDer::try_from(der).map_err(|_| KeyError::WrongPassword)
}

/// An encrypted key.
struct Encrypted {
    data: Vec<u8>,
    /// `DEK-Info` of the older form.
    old: Option<String>,
}

fn encrypted(text: &str) -> Option<Encrypted> {
    let body = x509::pem::encrypted_key(text)?;
    let old = body.lines().find_map(|line| line.strip_prefix("DEK-Info:"));
    let data: String = body.lines().filter(|line| !line.contains(':')).map(str::trim).collect();
    Some(Encrypted { data: STANDARD.decode(data).ok()?, old: old.map(|it| it.trim().to_owned()) })
}

/// `AES-256-CBC,0123…`: the key comes from MD5 over the password and the first bytes of the vector.
fn older(how: &str, data: &[u8], password: &[u8]) -> Result<Vec<u8>, KeyError> {
    let (cipher, vector) = how.split_once(',').ok_or(KeyError::Unknown)?;
    let cipher = match cipher {
        "AES-128-CBC" => &AES_128,
        "AES-192-CBC" => &AES_192,
        "AES-256-CBC" => &AES_256,
        _ => return Err(KeyError::Unknown),
    };
    let digits = |at: usize| u8::from_str_radix(vector.get(at..at + 2)?, 16).ok();
    let vector: Option<Vec<u8>> = (0..vector.len()).step_by(2).map(digits).collect();
    let vector = vector.filter(|it| it.len() == 16).ok_or(KeyError::Unknown)?;
    let (mut key, mut last) = (Vec::new(), Vec::new());
    while key.len() < length(cipher) {
        last = Md5::new()
            .chain_update(&last)
            .chain_update(password)
            .chain_update(&vector[..8])
            .finalize()
            .to_vec();
        key.extend(&last);
    }
    key.truncate(length(cipher));
    decrypt(cipher, &key, &vector, data)
}

/// Decrypts a PKCS#8 key (RFC 8018, section 6.2).
fn pbes2(der: &[u8], password: &[u8]) -> Result<Vec<u8>, KeyError> {
    let encrypted = x509::EncryptedKey::parse(der).ok_or(KeyError::Unknown)?;
    let mut key = vec![0; length(encrypted.cipher)];
    pbkdf2::derive(encrypted.prf, encrypted.iterations, encrypted.salt, password, &mut key);
    decrypt(encrypted.cipher, &key, encrypted.iv, encrypted.ciphertext)
}

fn length(cipher: &'static cipher::Algorithm) -> usize {
    [(&AES_128, 16), (&AES_192, 24)].iter().find(|(it, _)| *it == cipher).map_or(32, |it| it.1)
}

fn decrypt(
    cipher: &'static cipher::Algorithm,
    key: &[u8],
    vector: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, KeyError> {
    let key = cipher::UnboundCipherKey::new(cipher, key).map_err(|_| KeyError::Unknown)?;
    let key = cipher::PaddedBlockDecryptingKey::cbc_pkcs7(key).map_err(|_| KeyError::Unknown)?;
    let vector = <&[u8; 16]>::try_from(vector).map_err(|_| KeyError::Unknown)?;
    let mut data = data.to_vec();
    let plain = key.decrypt(&mut data, DecryptionContext::Iv128(FixedLength::from(vector)));
    plain.map(|plain| plain.to_vec()).map_err(|_| KeyError::WrongPassword)
}
