//! Decrypts private keys: PKCS#8 with PBES2 (`BEGIN ENCRYPTED PRIVATE KEY`), and OpenSSL's older form (`DEK-Info`).

use aws_lc_rs::cipher::{self, AES_128, AES_192, AES_256, DecryptionContext};
use aws_lc_rs::iv::FixedLength;
use aws_lc_rs::pbkdf2;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use rustls::pki_types::PrivateKeyDer;

use crate::{EncryptedKey, pem};

/// Why a key cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecryptError {
    WrongPassphrase,
    /// The key is damaged, or is not encrypted with AES-CBC.
    Unsupported,
}

/// Decrypts the first encrypted private key of a PEM text.
///
/// # Errors
/// The passphrase is wrong, or the text has no key that is encrypted in a supported way.
pub fn decrypt_key(text: &[u8], passphrase: &[u8]) -> Result<PrivateKeyDer<'static>, DecryptError> {
    let text = String::from_utf8_lossy(text);
    let body = pem::encrypted_key(&text).ok_or(DecryptError::Unsupported)?;
    let digits: String = body.lines().filter(|line| !line.contains(':')).map(str::trim).collect();
    let data = STANDARD.decode(digits).map_err(|_| DecryptError::Unsupported)?;
    let der = match body.lines().find_map(|line| line.strip_prefix("DEK-Info:")) {
        Some(info) => traditional(info.trim(), &data, passphrase)?,
        None => pbes2(&data, passphrase)?,
    };
    // With a wrong passphrase, the padding may be right by chance.
    PrivateKeyDer::try_from(der).map_err(|_| DecryptError::WrongPassphrase)
}

/// `info` is like `AES-256-CBC,0123…`. The key comes from MD5 over the passphrase and the first bytes of the IV.
fn traditional(info: &str, data: &[u8], passphrase: &[u8]) -> Result<Vec<u8>, DecryptError> {
    let (cipher, iv) = info.split_once(',').ok_or(DecryptError::Unsupported)?;
    let cipher = match cipher {
        "AES-128-CBC" => &AES_128,
        "AES-192-CBC" => &AES_192,
        "AES-256-CBC" => &AES_256,
        _ => return Err(DecryptError::Unsupported),
    };
    let byte = |at: usize| u8::from_str_radix(iv.get(at..at + 2)?, 16).ok();
    let iv: Option<Vec<u8>> = (0..iv.len()).step_by(2).map(byte).collect();
    let iv = iv.filter(|it| it.len() == 16).ok_or(DecryptError::Unsupported)?;
    let (mut key, mut last) = (Vec::new(), Vec::new());
    while key.len() < key_length(cipher) {
        let digest = Md5::new().chain_update(&last).chain_update(passphrase).chain_update(&iv[..8]);
        last = digest.finalize().to_vec();
        key.extend(&last);
    }
    key.truncate(key_length(cipher));
    decrypt(cipher, &key, &iv, data)
}

/// Decrypts a PKCS#8 key (RFC 8018, section 6.2).
fn pbes2(der: &[u8], passphrase: &[u8]) -> Result<Vec<u8>, DecryptError> {
    let encrypted = EncryptedKey::parse(der).ok_or(DecryptError::Unsupported)?;
    let mut key = vec![0; key_length(encrypted.cipher)];
    pbkdf2::derive(encrypted.prf, encrypted.iterations, encrypted.salt, passphrase, &mut key);
    decrypt(encrypted.cipher, &key, encrypted.iv, encrypted.ciphertext)
}

fn key_length(cipher: &'static cipher::Algorithm) -> usize {
    [(&AES_128, 16), (&AES_192, 24)].iter().find(|(it, _)| *it == cipher).map_or(32, |it| it.1)
}

fn decrypt(
    cipher: &'static cipher::Algorithm,
    key: &[u8],
    iv: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, DecryptError> {
    let key = cipher::UnboundCipherKey::new(cipher, key)
        .and_then(cipher::PaddedBlockDecryptingKey::cbc_pkcs7)
        .map_err(|_| DecryptError::Unsupported)?;
    let iv = <&[u8; 16]>::try_from(iv).map_err(|_| DecryptError::Unsupported)?;
    let mut data = data.to_vec();
    let plain = key.decrypt(&mut data, DecryptionContext::Iv128(FixedLength::from(iv)));
    plain.map(|plain| plain.to_vec()).map_err(|_| DecryptError::WrongPassphrase)
}
