//! IPv4 and IPv6 networks, and matching across address families.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// A network: `192.0.2.0/24`, `192.0.2.0/255.255.255.0`, `2001:db8::/32`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Net {
    V4 {
        /// The address, with the host bits cleared.
        bits: u32,
        mask: u32,
    },
    V6 {
        /// The address, with the host bits cleared.
        bits: u128,
        mask: u128,
    },
}

impl Net {
    /// Whether the network contains the address. An IPv4 address also matches as `::ffff:a.b.c.d`, and a mapped or 6to4
    /// address as its embedded IPv4 address.
    pub fn contains(&self, address: IpAddr) -> bool {
        match (*self, address) {
            (Self::V4 { bits, mask }, IpAddr::V4(it)) => it.to_bits() & mask == bits,
            (Self::V4 { bits, mask }, IpAddr::V6(it)) => {
                embedded(it).is_some_and(|it| it.to_bits() & mask == bits)
            }
            (Self::V6 { bits, mask }, IpAddr::V6(it)) => it.to_bits() & mask == bits,
            (Self::V6 { bits, mask }, IpAddr::V4(it)) => {
                it.to_ipv6_mapped().to_bits() & mask == bits
            }
        }
    }
}

/// The IPv4 address in an IPv6 address, if there is one. As in HAProxy `::a.b.c.d` has one too, so that
/// `0.0.0.0/0` matches `::1`.
pub(crate) fn embedded(address: Ipv6Addr) -> Option<Ipv4Addr> {
    address.to_ipv4().or_else(|| {
        let bits = address.to_bits();
        (bits >> 112 == 0x2002).then(|| Ipv4Addr::from_bits((bits >> 80) as u32))
    })
}

/// Parses an IPv4 mask: `24` or `255.255.255.0`.
pub(crate) fn mask4(text: &str) -> Option<u32> {
    match text.parse::<u32>() {
        Ok(length) if length <= 32 => Some(u32::MAX.checked_shl(32 - length).unwrap_or(0)),
        Ok(_) => None,
        Err(_) => text.parse::<Ipv4Addr>().ok().map(Ipv4Addr::to_bits),
    }
}

/// Parses an IPv6 mask: `64` or `ffff:ffff::`.
pub(crate) fn mask6(text: &str) -> Option<u128> {
    match text.parse::<u32>() {
        Ok(length) if length <= 128 => Some(u128::MAX.checked_shl(128 - length).unwrap_or(0)),
        Ok(_) => None,
        Err(_) => text.parse::<Ipv6Addr>().ok().map(Ipv6Addr::to_bits),
    }
}

/// Parses an IPv4 address with fewer than four parts. The last part fills the rest: `127.1` is 127.0.0.1.
fn short_ipv4(text: &str) -> Option<Ipv4Addr> {
    let parts: Option<Vec<u32>> = text.split('.').map(|part| part.parse().ok()).collect();
    let parts = parts.filter(|parts| parts.len() < 4)?;
    let (last, first) = parts.split_last()?;
    let left = 8 * (4 - first.len() as u32);
    let fits = *last <= u32::MAX >> (32 - left) && first.iter().all(|part| *part <= 255);
    let high = first.iter().fold(0, |sum: u32, part| sum << 8 | part);
    fits.then(|| Ipv4Addr::from_bits(high.checked_shl(left).unwrap_or(0) | last))
}

impl FromStr for Net {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refused = || format!("'{text}' is not a valid IPv4 or IPv6 address");
        let (address, mask) = match text.split_once('/') {
            Some((address, mask)) => (address, Some(mask)),
            None => (text, None),
        };
        let short = || short_ipv4(address).map(IpAddr::V4);
        match address.parse().ok().or_else(short).ok_or_else(refused)? {
            IpAddr::V4(it) => {
                let mask = mask.map_or(Some(u32::MAX), mask4).ok_or_else(refused)?;
                Ok(Self::V4 { bits: it.to_bits() & mask, mask })
            }
            IpAddr::V6(it) => {
                let mask = mask.map_or(Some(u128::MAX), mask6).ok_or_else(refused)?;
                Ok(Self::V6 { bits: it.to_bits() & mask, mask })
            }
        }
    }
}

impl From<IpAddr> for Net {
    fn from(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(it) => Self::V4 { bits: it.to_bits(), mask: u32::MAX },
            IpAddr::V6(it) => Self::V6 { bits: it.to_bits(), mask: u128::MAX },
        }
    }
}
