//! Hash functions that give the same results as HAProxy's, so clients keep their servers after a migration.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::net::IpAddr;

/// `hash-type`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HashType {
    /// `consistent`: removing a server remaps only its own clients. Otherwise `map-based`.
    pub consistent: bool,
    pub function: Function,
    /// `avalanche`: spreads similar keys. Implied by `consistent` without a function.
    pub avalanche: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Function {
    /// `sdbm`
    #[default]
    Sdbm,
    /// `djb2`
    Djb2,
    /// `wt6`
    Wt6,
    /// `crc32`
    Crc32,
    /// `none`: the key is a number in decimal digits.
    None,
}

impl HashType {
    pub fn hash(&self, key: &[u8]) -> u32 {
        self.spread(match self.function {
            Function::Sdbm => sdbm(key),
            Function::Djb2 => djb2(key),
            Function::Wt6 => wt6(key),
            Function::Crc32 => crc32(key),
            Function::None => number(key),
        })
    }

    /// Hashes a client's address (`balance source`). The configured function does not apply.
    pub fn hash_address(&self, address: IpAddr) -> u32 {
        self.spread(match address {
            IpAddr::V4(it) => it.to_bits(),
            IpAddr::V6(it) => {
                let bits = it.to_bits();
                (0..4).fold(0, |sum, word| sum ^ (bits >> (32 * word)) as u32)
            }
        })
    }

    fn spread(&self, hash: u32) -> u32 {
        if self.avalanche { avalanche(hash) } else { hash }
    }
}

/// `sdbm`: the hash function of the SDBM database library.
pub fn sdbm(key: &[u8]) -> u32 {
    key.iter().fold(0, |hash: u32, &byte| hash.wrapping_mul(65599).wrapping_add(u32::from(byte)))
}

/// `djb2`: Bernstein's function.
pub fn djb2(key: &[u8]) -> u32 {
    key.iter().fold(5381, |hash: u32, &byte| hash.wrapping_mul(33).wrapping_add(u32::from(byte)))
}

/// `wt6`: two 32-bit halves, rotated by amounts that depend on the key.
pub fn wt6(key: &[u8]) -> u32 {
    let (mut left, mut right) = (0xa53c_965a_u32, 0x5ca6_953a_u32);
    let mut rotations = (6, 18);
    for &byte in key {
        let byte = u32::from(byte);
        let (a, b) = (!(left ^ byte), !right.wrapping_add(byte));
        (left, right) = (b.rotate_left(rotations.0), a.rotate_left(rotations.1));
        let next = ((left >> 16) ^ right) & 0xffff;
        rotations = (next & 31, next >> 11);
    }
    left ^ right
}

/// `crc32`: the CRC-32 of Ethernet and gzip.
pub fn crc32(key: &[u8]) -> u32 {
    !key.iter().fold(!0, |sum: u32, &byte| {
        (0..8).fold(sum ^ u32::from(byte), |sum, _| {
            (sum >> 1) ^ (0xedb8_8320 & (sum & 1).wrapping_neg())
        })
    })
}

/// Parses the leading digits of `key`, modulo 2^32.
fn number(key: &[u8]) -> u32 {
    let digits = key.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |sum: u32, &byte| sum.wrapping_mul(10).wrapping_add(u32::from(byte - b'0')))
}

/// A hash for detecting equal values. It is not one of HAProxy's and may differ between builds, so do not store it or
/// send it to peers.
pub fn digest(of: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(of)
}

/// Spreads a number over all 32 bits (Bob Jenkins' integer hash, then a large prime).
pub fn avalanche(hash: u32) -> u32 {
    let mut a = hash;
    a = a.wrapping_add(0x7ed5_5d16).wrapping_add(a << 12);
    a = (a ^ 0xc761_c23c) ^ (a >> 19);
    a = a.wrapping_add(0x1656_67b1).wrapping_add(a << 5);
    a = a.wrapping_add(0xd3a2_646c) ^ (a << 9);
    a = a.wrapping_add(0xfd70_46c5).wrapping_add(a << 3);
    a = (a ^ 0xb55a_4f09) ^ (a >> 16);
    a.wrapping_mul(3_221_225_473)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Published test vectors. The tests of `select` compare the resulting servers with HAProxy's.
    #[test]
    fn functions_have_their_known_values() {
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
        assert_eq!((djb2(b""), djb2(b"a")), (5381, 177_670));
        assert_eq!((sdbm(b""), sdbm(b"a")), (0, 97));
        let numbers = HashType { function: Function::None, ..HashType::default() };
        assert_eq!(
            [&b"17"[..], b"17x", b"x", b"4294967297"].map(|key| numbers.hash(key)),
            [17, 17, 0, 1]
        );
    }

    #[test]
    fn an_ipv6_address_is_folded() {
        let address = "2001:db8::7".parse().unwrap();
        assert_eq!(HashType::default().hash_address(address), 0x2001_0db8 ^ 7);
    }
}
