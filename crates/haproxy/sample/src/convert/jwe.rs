//! Decrypts JSON Web Encryption tokens in the compact serialization (RFC 7516), with the algorithms of RFC 7518.

use std::fmt;

use aws_lc_rs::agreement::{self, ECDH_P256, ECDH_P384, ECDH_P521, UnparsedPublicKey};
use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
use aws_lc_rs::kdf::{SskdfDigestAlgorithmId, get_sskdf_digest_algorithm, sskdf_digest};
use aws_lc_rs::key_wrap::{self, AesKek, KeyWrap as _};
use aws_lc_rs::rsa::{
    self, OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepAlgorithm, OaepPrivateDecryptingKey,
    Pkcs1PrivateDecryptingKey, PrivateDecryptingKey,
};
use aws_lc_rs::{hmac, rand};
use serde_json::Value as Json;

use super::aes;
use super::codes::url_base64;
use crate::users::constant_time_eq;

/// How a token's content encryption key is obtained. The numbers are key lengths in bytes.
#[derive(Clone, Copy)]
enum KeyManagement {
    RsaPkcs1,
    RsaOaep(&'static OaepAlgorithm),
    KeyWrap(usize),
    GcmKeyWrap(usize),
    Direct,
    Ecdh,
    EcdhKeyWrap(usize),
}

/// How a token's content is encrypted.
#[derive(Clone, Copy)]
enum Cipher {
    CbcHmac(&'static hmac::Algorithm),
    Gcm,
}

/// The values of `alg`.
static KEY_MANAGEMENT: [(&str, KeyManagement); 12] = [
    ("RSA1_5", KeyManagement::RsaPkcs1),
    ("RSA-OAEP", KeyManagement::RsaOaep(&OAEP_SHA1_MGF1SHA1)),
    ("RSA-OAEP-256", KeyManagement::RsaOaep(&OAEP_SHA256_MGF1SHA256)),
    ("A128KW", KeyManagement::KeyWrap(16)),
    ("A256KW", KeyManagement::KeyWrap(32)),
    ("A128GCMKW", KeyManagement::GcmKeyWrap(16)),
    ("A192GCMKW", KeyManagement::GcmKeyWrap(24)),
    ("A256GCMKW", KeyManagement::GcmKeyWrap(32)),
    ("dir", KeyManagement::Direct),
    ("ECDH-ES", KeyManagement::Ecdh),
    ("ECDH-ES+A128KW", KeyManagement::EcdhKeyWrap(16)),
    ("ECDH-ES+A256KW", KeyManagement::EcdhKeyWrap(32)),
];

/// The other values of `alg` in RFC 7518. AWS-LC has no key wrap with 192 bits.
const UNSUPPORTED: [&str; 5] =
    ["A192KW", "ECDH-ES+A192KW", "PBES2-HS256+A128KW", "PBES2-HS384+A192KW", "PBES2-HS512+A256KW"];

/// The values of `enc`, each with its key length in bytes.
static CIPHERS: [(&str, (Cipher, usize)); 6] = [
    ("A128CBC-HS256", (Cipher::CbcHmac(&hmac::HMAC_SHA256), 32)),
    ("A192CBC-HS384", (Cipher::CbcHmac(&hmac::HMAC_SHA384), 48)),
    ("A256CBC-HS512", (Cipher::CbcHmac(&hmac::HMAC_SHA512), 64)),
    ("A128GCM", (Cipher::Gcm, 16)),
    ("A192GCM", (Cipher::Gcm, 24)),
    ("A256GCM", (Cipher::Gcm, 32)),
];

static CURVES: [(&str, &agreement::Algorithm); 3] =
    [("P-256", &ECDH_P256), ("P-384", &ECDH_P384), ("P-521", &ECDH_P521)];

/// The algorithms that tokens may use. Each is a bit, at the index of its name in its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JweAlgorithms {
    key_management: u16,
    ciphers: u16,
}

impl JweAlgorithms {
    /// Applies `jwt.decrypt_alg_list`. Returns the names in it that are valid but not supported.
    ///
    /// # Errors
    /// The first unknown name.
    pub fn set_key_management<'a>(&mut self, list: &'a str) -> Result<Vec<&'a str>, &'a str> {
        let is_supported = |item: &&str| !UNSUPPORTED.contains(&item.trim_start_matches('!'));
        self.key_management = parse_list(&KEY_MANAGEMENT, list.split(':').filter(is_supported))?;
        Ok(list.split(':').filter(|item| UNSUPPORTED.contains(item)).collect())
    }

    /// Applies `jwt.decrypt_enc_list`.
    ///
    /// # Errors
    /// The first unknown name.
    pub fn set_ciphers<'a>(&mut self, list: &'a str) -> Result<(), &'a str> {
        self.ciphers = parse_list(&CIPHERS, list.split(':'))?;
        Ok(())
    }
}

impl Default for JweAlgorithms {
    /// All but `RSA1_5` (RFC 8725, section 3.2).
    fn default() -> Self {
        Self { key_management: !1, ciphers: !0 }
    }
}

/// The bits for the items of a list: names, names with `!` to remove them, and `ALL`.
fn parse_list<'a, T>(
    table: &[(&str, T)],
    items: impl Iterator<Item = &'a str>,
) -> Result<u16, &'a str> {
    items.filter(|item| !item.is_empty()).try_fold(0, |allowed, item| {
        let name = item.strip_prefix('!').unwrap_or(item);
        let bits: u16 = match name {
            "ALL" => !0,
            _ => 1 << table.iter().position(|(known, _)| *known == name).ok_or(name)?,
        };
        Ok(if name == item { allowed | bits } else { allowed & !bits })
    })
}

/// The table's entry for a name, if `allowed` has its bit.
fn find_allowed<T: Copy>(table: &[(&str, T)], allowed: u16, name: &str) -> Option<T> {
    let index = table.iter().position(|(known, _)| *known == name)?;
    (allowed >> index & 1 == 1).then_some(table[index].1)
}

/// A key that decrypts tokens.
pub(crate) enum Key {
    Secret(Vec<u8>),
    Rsa(PrivateDecryptingKey),
    Ec(agreement::PrivateKey),
}

impl Key {
    /// Parses a JSON Web Key (RFC 7517) with its private members.
    pub(crate) fn from_jwk(text: &[u8]) -> Option<Self> {
        let jwk: Json = serde_json::from_slice(text).ok()?;
        let member = |name| binary_member(&jwk, name);
        match jwk["kty"].as_str()? {
            "oct" => member("k").map(Self::Secret),
            "EC" => agreement::PrivateKey::from_private_key(curve(&jwk)?, &member("d")?)
                .ok()
                .map(Self::Ec),
            "RSA" => {
                let components = rsa::KeyPairComponents {
                    public_key: rsa::PublicKeyComponents { n: member("n")?, e: member("e")? },
                    d: member("d")?,
                    p: member("p")?,
                    q: member("q")?,
                    dP: member("dp")?,
                    dQ: member("dq")?,
                    qInv: member("qi")?,
                };
                Self::from_rsa_pair(&rsa::KeyPair::from_components(&components).ok()?)
            }
            _ => None,
        }
    }

    /// Parses the RSA or EC private key of a PEM text.
    pub(crate) fn from_pem(pem: &[u8]) -> Option<Self> {
        let labels = ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];
        let der = labels.iter().find_map(|label| x509::block(pem, label))?;
        if let Ok(pair) = rsa::KeyPair::from_pkcs8(&der).or_else(|_| rsa::KeyPair::from_der(&der)) {
            return Self::from_rsa_pair(&pair);
        }
        let on_curve = |curve| agreement::PrivateKey::from_private_key_der(curve, &der).ok();
        CURVES.iter().find_map(|(_, curve)| on_curve(curve)).map(Self::Ec)
    }

    fn from_rsa_pair(pair: &rsa::KeyPair) -> Option<Self> {
        let der: Pkcs8V1Der<'_> = pair.as_der().ok()?;
        PrivateDecryptingKey::from_pkcs8(der.as_ref()).ok().map(Self::Rsa)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Key(…)")
    }
}

/// The plaintext of a token. `None`: the token is malformed, is not authentic, or uses an algorithm that is not
/// allowed or does not suit the key.
pub(super) fn decrypt(token: &[u8], key: &Key, allowed: JweAlgorithms) -> Option<Vec<u8>> {
    let parts: Vec<&[u8]> = token.splitn(5, |&byte| byte == b'.').collect();
    let [protected, encrypted_key, iv, ciphertext, tag] = parts[..] else { return None };
    let header: Json = serde_json::from_slice(&url_base64(protected)?).ok()?;
    // Compression and critical extensions change the meaning of the content.
    if header.get("zip").or(header.get("crit")).is_some() {
        return None;
    }
    let management =
        find_allowed(&KEY_MANAGEMENT, allowed.key_management, header["alg"].as_str()?)?;
    let (cipher, length) = find_allowed(&CIPHERS, allowed.ciphers, header["enc"].as_str()?)?;
    let content_key = content_key(management, key, &header, &url_base64(encrypted_key)?, length)?;
    if content_key.len() != length {
        return None;
    }
    let (iv, ciphertext, tag) = (url_base64(iv)?, url_base64(ciphertext)?, url_base64(tag)?);
    match cipher {
        Cipher::Gcm => aes::gcm_decrypt([&content_key, &iv, protected], &ciphertext, &tag),
        // RFC 7518, section 5.2.2.2
        Cipher::CbcHmac(algorithm) => {
            let (mac_key, aes_key) = content_key.split_at(length / 2);
            let bits = (protected.len() as u64 * 8).to_be_bytes();
            let authenticated = [protected, &iv, &ciphertext, &bits].concat();
            let mac = hmac::sign(&hmac::Key::new(*algorithm, mac_key), &authenticated);
            if !constant_time_eq(&mac.as_ref()[..length / 2], &tag) {
                return None;
            }
            aes::cbc_decrypt(aes_key, iv.try_into().ok()?, &ciphertext)
        }
    }
}

/// The content encryption key, which should have `length` bytes.
fn content_key(
    management: KeyManagement,
    key: &Key,
    header: &Json,
    encrypted: &[u8],
    length: usize,
) -> Option<Vec<u8>> {
    match (management, key) {
        (KeyManagement::Direct, Key::Secret(secret)) if encrypted.is_empty() => {
            Some(secret.clone())
        }
        (KeyManagement::KeyWrap(size), Key::Secret(secret)) if secret.len() == size => {
            unwrap_key(secret, encrypted)
        }
        (KeyManagement::GcmKeyWrap(size), Key::Secret(secret)) if secret.len() == size => {
            let (iv, tag) = (binary_member(header, "iv")?, binary_member(header, "tag")?);
            aes::gcm_decrypt([secret, &iv, &[]], encrypted, &tag)
        }
        (KeyManagement::RsaPkcs1, Key::Rsa(key)) => {
            let key = Pkcs1PrivateDecryptingKey::new(key.clone()).ok()?;
            let mut out = vec![0; key.min_output_size()];
            decrypted_or_random(length, || {
                key.decrypt(encrypted, &mut out).ok().map(|it| it.to_vec())
            })
        }
        (KeyManagement::RsaOaep(algorithm), Key::Rsa(key)) => {
            let key = OaepPrivateDecryptingKey::new(key.clone()).ok()?;
            let mut out = vec![0; key.min_output_size()];
            decrypted_or_random(length, || {
                key.decrypt(algorithm, encrypted, &mut out, None).ok().map(|it| it.to_vec())
            })
        }
        (KeyManagement::Ecdh, Key::Ec(key)) if encrypted.is_empty() => {
            agreed_key(key, header, header["enc"].as_str()?, length)
        }
        (KeyManagement::EcdhKeyWrap(size), Key::Ec(key)) => {
            unwrap_key(&agreed_key(key, header, header["alg"].as_str()?, size)?, encrypted)
        }
        _ => None,
    }
}

/// Replaces a key that RSA cannot decrypt with a random one, so that the token fails at its tag like any other.
/// An earlier failure would be a padding oracle (RFC 7516, section 11.5).
fn decrypted_or_random(
    length: usize,
    decrypt: impl FnOnce() -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let mut random = vec![0; length];
    rand::fill(&mut random).ok()?;
    Some(decrypt().filter(|key| key.len() == length).unwrap_or(random))
}

/// AES Key Wrap (RFC 3394).
fn unwrap_key(key: &[u8], wrapped: &[u8]) -> Option<Vec<u8>> {
    let cipher = if key.len() == 16 { &key_wrap::AES_128 } else { &key_wrap::AES_256 };
    let mut out = vec![0; wrapped.len()];
    Some(AesKek::new(cipher, key).ok()?.unwrap(wrapped, &mut out).ok()?.to_vec())
}

/// ECDH with the sender's ephemeral key, followed by the Concat KDF (RFC 7518, section 4.6.2).
fn agreed_key(
    key: &agreement::PrivateKey,
    header: &Json,
    algorithm: &str,
    length: usize,
) -> Option<Vec<u8>> {
    let sender = &header["epk"];
    let point = [vec![4], binary_member(sender, "x")?, binary_member(sender, "y")?].concat();
    let party = |name| header.get(name).map_or(Some(Vec::new()), |_| binary_member(header, name));
    let mut info = Vec::new();
    for part in [algorithm.as_bytes(), &party("apu")?, &party("apv")?] {
        info.extend((part.len() as u32).to_be_bytes());
        info.extend(part);
    }
    info.extend((length as u32 * 8).to_be_bytes());
    let digest = get_sskdf_digest_algorithm(SskdfDigestAlgorithmId::Sha256)?;
    let mut out = vec![0; length];
    // The library rejects a point that is not on the curve of our key.
    let derive = |secret: &[u8]| sskdf_digest(digest, secret, &info, &mut out).map_err(drop);
    agreement::agree(key, UnparsedPublicKey::new(curve(sender)?, point), (), derive).ok()?;
    Some(out)
}

fn curve(jwk: &Json) -> Option<&'static agreement::Algorithm> {
    CURVES.iter().find(|(name, _)| jwk["crv"] == *name).map(|(_, curve)| *curve)
}

/// A member of an object, decoded from base64url.
fn binary_member(object: &Json, name: &str) -> Option<Vec<u8>> {
    url_base64(object[name].as_str()?.as_bytes())
}
