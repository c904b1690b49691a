//! AES in GCM and CBC mode, for the `aes_…` converters and for JWE. The key's length selects AES-128, AES-192 or
//! AES-256. Each function returns `None` if an argument has an invalid length.

use aws_lc_rs::aead::{AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{
    AES_128, AES_192, AES_256, DecryptionContext, EncryptionContext, PaddedBlockDecryptingKey,
    PaddedBlockEncryptingKey, UnboundCipherKey,
};

/// The length of a block, of a CBC initialization vector and of a GCM tag.
pub(super) const BLOCK_LENGTH: usize = 16;

/// Returns the ciphertext and the authentication tag.
pub(super) fn gcm_encrypt(
    [key, nonce, aad]: [&[u8]; 3],
    plaintext: &[u8],
) -> Option<(Vec<u8>, Vec<u8>)> {
    let (key, nonce) = gcm(key, nonce)?;
    let mut data = plaintext.to_vec();
    let tag = key.seal_in_place_separate_tag(nonce, Aad::from(aad), &mut data).ok()?;
    Some((data, tag.as_ref().to_vec()))
}

/// Returns the plaintext, if the tag is valid.
pub(super) fn gcm_decrypt(
    [key, nonce, aad]: [&[u8]; 3],
    ciphertext: &[u8],
    tag: &[u8],
) -> Option<Vec<u8>> {
    let (key, nonce) = gcm(key, nonce).filter(|_| tag.len() == BLOCK_LENGTH)?;
    let mut data = [ciphertext, tag].concat();
    let length = key.open_in_place(nonce, Aad::from(aad), &mut data).ok()?.len();
    data.truncate(length);
    Some(data)
}

/// Encrypts with PKCS#7 padding.
pub(super) fn cbc_encrypt(key: &[u8], iv: [u8; BLOCK_LENGTH], plaintext: &[u8]) -> Option<Vec<u8>> {
    let key = PaddedBlockEncryptingKey::cbc_pkcs7(block_cipher(key)?).ok()?;
    let mut data = plaintext.to_vec();
    key.less_safe_encrypt(&mut data, EncryptionContext::Iv128(iv.into())).ok()?;
    Some(data)
}

/// Returns the plaintext, if its PKCS#7 padding is valid.
pub(super) fn cbc_decrypt(
    key: &[u8],
    iv: [u8; BLOCK_LENGTH],
    ciphertext: &[u8],
) -> Option<Vec<u8>> {
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(block_cipher(key)?).ok()?;
    let mut data = ciphertext.to_vec();
    let length = key.decrypt(&mut data, DecryptionContext::Iv128(iv.into())).ok()?.len();
    data.truncate(length);
    Some(data)
}

fn gcm(key: &[u8], nonce: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let algorithm = match key.len() {
        16 => &AES_128_GCM,
        24 => &AES_192_GCM,
        _ => &AES_256_GCM,
    };
    let key = LessSafeKey::new(UnboundKey::new(algorithm, key).ok()?);
    Some((key, Nonce::try_assume_unique_for_key(nonce).ok()?))
}

fn block_cipher(key: &[u8]) -> Option<UnboundCipherKey> {
    let algorithm = match key.len() {
        16 => &AES_128,
        24 => &AES_192,
        32 => &AES_256,
        _ => return None,
    };
    UnboundCipherKey::new(algorithm, key).ok()
}
