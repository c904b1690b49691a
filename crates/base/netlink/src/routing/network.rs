//! An address with a prefix length, shared by addresses, routes and rules.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use super::Family;

/// An address with a prefix length, or a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Network {
    /// The address. The kernel refuses IPv4 routes with host bits, see [`Network::masked`].
    pub address: IpAddr,
    /// Prefix length, 0..=32 or 0..=128.
    pub prefix: u8,
}

impl Network {
    /// A network as given, host bits kept.
    pub fn new(address: IpAddr, prefix: u8) -> Self {
        Self { address, prefix: prefix.min(Family::of(&address).bits()) }
    }

    /// One host: /32 or /128.
    pub const fn host(address: IpAddr) -> Self {
        Self { address, prefix: Family::of(&address).bits() }
    }

    /// All addresses: 0.0.0.0/0 or ::/0.
    pub const fn everything(family: Family) -> Self {
        Self { address: family.unspecified(), prefix: 0 }
    }

    pub const fn family(&self) -> Family {
        Family::of(&self.address)
    }

    /// The same network with its host bits cleared.
    #[must_use]
    pub fn masked(self) -> Self {
        let address = match self.address {
            IpAddr::V4(ip) => {
                let mask = u32::MAX.checked_shl(32 - u32::from(self.prefix.min(32))).unwrap_or(0);
                IpAddr::V4(Ipv4Addr::from_bits(ip.to_bits() & mask))
            }
            IpAddr::V6(ip) => {
                let mask =
                    u128::MAX.checked_shl(128 - u32::from(self.prefix.min(128))).unwrap_or(0);
                IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() & mask))
            }
        };
        Self { address, ..self }
    }

    /// Whether an address lies within it.
    pub fn contains(&self, address: &IpAddr) -> bool {
        self.masked() == Self { address: *address, ..*self }.masked()
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masking_clears_exactly_the_host_bits() {
        let cases = [
            ("198.51.100.77", 24, "198.51.100.0"),
            ("198.51.100.77", 32, "198.51.100.77"),
            ("198.51.100.77", 0, "0.0.0.0"),
            ("2001:db8::1:2", 112, "2001:db8::1:0"),
            ("2001:db8::1", 128, "2001:db8::1"),
            ("2001:db8::1", 0, "::"),
        ];
        for (address, prefix, expected) in cases {
            let network = Network::new(address.parse().unwrap(), prefix);
            let expected = expected.parse().unwrap();
            assert_eq!(network.masked(), Network { address: expected, prefix });
            assert!(network.contains(&expected));
        }
        let other = Network::everything(Family::V4);
        assert!(!other.contains(&"::1".parse().unwrap()), "another family");
    }

    #[test]
    fn a_length_beyond_the_family_is_clamped() {
        assert_eq!(Network::new("198.51.100.1".parse().unwrap(), 64).prefix, 32);
    }
}
