//! Digests, HMACs and non-cryptographic hashes.

use aws_lc_rs::digest::{
    Algorithm, SHA1_FOR_LEGACY_USE_ONLY, SHA3_256, SHA3_384, SHA3_512, SHA224, SHA256, SHA384,
    SHA512, SHA512_256,
};
use md5::{Digest as _, Md5};

/// Algorithms by OpenSSL's names, in the order of the words in the tables.
pub(crate) const ALGORITHMS: &str =
    "md5 sha1 sha224 sha256 sha384 sha512 sha512-256 sha3-256 sha3-384 sha3-512";

/// Normalizes OpenSSL's aliases for [`ALGORITHMS`]: `SHA-256`, `SHA2-512/256`, `RSA-SHA1`.
pub(crate) fn plain_name(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("rsa-").unwrap_or(&name);
    name.replace("sha2-", "sha").replace("sha-", "sha").replace('/', "-")
}

/// An algorithm by its index in [`ALGORITHMS`]. `None`: MD5, which comes from another library.
fn algorithm(index: i64) -> Option<&'static Algorithm> {
    Some(match index {
        0 => return None,
        1 => &SHA1_FOR_LEGACY_USE_ONLY,
        2 => &SHA224,
        4 => &SHA384,
        5 => &SHA512,
        6 => &SHA512_256,
        7 => &SHA3_256,
        8 => &SHA3_384,
        9 => &SHA3_512,
        _ => &SHA256,
    })
}

/// Hashes bytes with the algorithm at this index of [`ALGORITHMS`].
pub(crate) fn digest(index: i64, bytes: &[u8]) -> Vec<u8> {
    match algorithm(index) {
        Some(algorithm) => aws_lc_rs::digest::digest(algorithm, bytes).as_ref().to_vec(),
        None => Md5::digest(bytes).to_vec(),
    }
}

pub fn sha1(bytes: &[u8]) -> Vec<u8> {
    digest(1, bytes)
}

pub(crate) fn sha256(bytes: &[u8]) -> Vec<u8> {
    digest(3, bytes)
}

/// HMAC with the algorithm at this index of [`ALGORITHMS`].
pub(crate) fn hmac(index: i64, key: &[u8], bytes: &[u8]) -> Vec<u8> {
    let block = algorithm(index).map_or(64, Algorithm::block_len);
    let mut key = if key.len() > block { digest(index, key) } else { key.to_vec() };
    key.resize(block, 0);
    let pad = |byte: u8| key.iter().map(|key| key ^ byte).collect::<Vec<u8>>();
    let inner = digest(index, &[&pad(0x36), bytes].concat());
    digest(index, &[pad(0x5c), inner].concat())
}

/// CRC-32C (RFC 4960).
pub fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0, |sum: u32, &byte| {
        (0..8).fold(sum ^ u32::from(byte), |sum, _| {
            (sum >> 1) ^ (0x82f6_3b78 & (sum & 1).wrapping_neg())
        })
    })
}

pub fn xxh32(bytes: &[u8], seed: u32) -> u32 {
    twox_hash::XxHash32::oneshot(seed, bytes)
}

pub fn xxh64(bytes: &[u8], seed: u64) -> u64 {
    twox_hash::XxHash64::oneshot(seed, bytes)
}

/// XXH3 with 64 bits.
pub(crate) fn xxh3(bytes: &[u8], seed: u64) -> u64 {
    twox_hash::XxHash3_64::oneshot_with_seed(seed, bytes)
}
