//! Public keys, and the parameters of encrypted private keys.

use std::num::NonZeroU32;

use aws_lc_rs::{cipher, pbkdf2};

use crate::der::{OctetString, decode};
use crate::schema::{
    EncryptedPrivateKeyInfo, Pbes2Params, Pbkdf2Params, RsaPublicKey, SubjectPublicKeyInfo,
};
use crate::signed::algorithm_oid;
use crate::{Certificate, block, from_pem, oid};

/// A PKCS#8 key that is encrypted with PBKDF2 and AES-CBC (RFC 8018, section 6.2).
pub struct EncryptedKey<'a> {
    /// The pseudorandom function of PBKDF2.
    pub prf: pbkdf2::Algorithm,
    /// The salt of PBKDF2.
    pub salt: &'a [u8],
    /// The iteration count of PBKDF2.
    pub iterations: NonZeroU32,
    /// The cipher, which also gives the length of the derived key.
    pub cipher: &'static cipher::Algorithm,
    /// The initialization vector.
    pub iv: &'a [u8],
    /// The encrypted `PrivateKeyInfo`.
    pub ciphertext: &'a [u8],
}

impl<'a> EncryptedKey<'a> {
    /// Parses an `EncryptedPrivateKeyInfo`. `None` if it is invalid or uses other algorithms.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let EncryptedPrivateKeyInfo { algorithm, encrypted_data } = decode(der)?;
        let Pbes2Params { key_derivation_func, encryption_scheme } =
            decode(algorithm.parameters.der)?;
        if algorithm.id.content != oid::PBES2 || key_derivation_func.id.content != oid::PBKDF2 {
            return None;
        }
        let derivation: Pbkdf2Params<'_> = decode(key_derivation_func.parameters.der)?;
        Some(Self {
            prf: match derivation.prf.and_then(|prf| algorithm_oid(prf.content)) {
                None | Some(oid::HMAC_SHA1) => pbkdf2::PBKDF2_HMAC_SHA1,
                Some(oid::HMAC_SHA256) => pbkdf2::PBKDF2_HMAC_SHA256,
                Some(oid::HMAC_SHA384) => pbkdf2::PBKDF2_HMAC_SHA384,
                Some(oid::HMAC_SHA512) => pbkdf2::PBKDF2_HMAC_SHA512,
                Some(_) => return None,
            },
            salt: derivation.salt.content,
            iterations: NonZeroU32::new(derivation.iteration_count)?,
            cipher: match encryption_scheme.id.content {
                oid::AES_128_CBC => &cipher::AES_128,
                oid::AES_192_CBC => &cipher::AES_192,
                oid::AES_256_CBC => &cipher::AES_256,
                _ => return None,
            },
            iv: decode::<OctetString<'_>>(encryption_scheme.parameters.der)?.content,
            ciphertext: encrypted_data.content,
        })
    }
}

/// The `SubjectPublicKeyInfo` of the first public key in a PEM file, or else of its first certificate.
pub fn public_key(pem: &[u8]) -> Option<Vec<u8>> {
    block(pem, "PUBLIC KEY").or_else(|| {
        let der = from_pem(pem)?;
        Certificate::parse(&der).map(|it| it.whole_key.to_vec())
    })
}

/// Splits a `SubjectPublicKeyInfo` into the content of its `AlgorithmIdentifier` and the key.
pub fn key_parts(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let SubjectPublicKeyInfo { algorithm, subject_public_key } = decode(der)?;
    Some((algorithm.content, subject_public_key.bytes()?))
}

/// The modulus and exponent of an `RSAPublicKey`, big-endian and without leading zeros.
pub fn rsa_components(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let RsaPublicKey { modulus, public_exponent } = decode(der)?;
    let [modulus, exponent] = [modulus.content, public_exponent.content]
        .map(|number| &number[number.iter().take_while(|&&byte| byte == 0).count()..]);
    Some((modulus, exponent))
}
