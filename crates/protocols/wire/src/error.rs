//! Errors for invalid packets, and for values that do not fit into a packet.

use std::fmt;

/// The supported formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    Ethernet,
    Ipv4,
    Ipv6,
    Vrrp,
    /// IPsec authentication header
    Ah,
    /// The trailer of `auth_hmac`
    HmacTrailer,
    Arp,
    /// ICMPv6 neighbour advertisement
    NeighborAdvert,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ethernet => "Ethernet",
            Self::Ipv4 => "IPv4",
            Self::Ipv6 => "IPv6",
            Self::Vrrp => "VRRP",
            Self::Ah => "AH",
            Self::HmacTrailer => "HMAC trailer",
            Self::Arp => "ARP",
            Self::NeighborAdvert => "neighbour advertisement",
        })
    }
}

/// Why bytes could not be parsed, or a packet could not be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Fewer bytes than the format, or its length fields, require.
    #[error("{format}: {got} bytes, {needed} needed")]
    Truncated {
        format: Format,
        /// Required bytes
        needed: usize,
        /// Available bytes
        got: usize,
    },
    /// A length field contradicts the format.
    #[error("{format}: invalid length field {got}")]
    BadLength {
        format: Format,
        /// The field's value, in bytes
        got: usize,
    },
    /// An unsupported version.
    #[error("{format}: version {got}")]
    BadVersion {
        format: Format,
        /// The field's value
        got: u8,
    },
    /// A type, operation or protocol that a `Repr` cannot represent; the `Packet` still shows it.
    #[error("{format}: type {got}")]
    BadType {
        format: Format,
        /// The field's value
        got: u32,
    },
    /// An IP fragment, which a `Repr` cannot represent.
    #[error("{0}: fragmented packet")]
    Fragment(Format),
    /// Too large: over 255 addresses in an advert, or a datagram over 65,535 bytes.
    #[error("{format}: {got} is more than {limit}")]
    TooMany {
        format: Format,
        /// The maximum
        limit: usize,
        /// The requested number
        got: usize,
    },
    /// An address of the other family.
    #[error("{0}: wrong address family")]
    WrongFamily(Format),
}

/// Returns `bytes` if there are at least `needed`.
pub(crate) fn at_least(format: Format, bytes: &[u8], needed: usize) -> Result<&[u8], Error> {
    if bytes.len() < needed {
        return Err(Error::Truncated { format, needed, got: bytes.len() });
    }
    Ok(bytes)
}

/// Splits off a header of fixed length.
pub(crate) fn split_header<const N: usize>(
    format: Format,
    bytes: &[u8],
) -> Result<(&[u8; N], &[u8]), Error> {
    let too_short = Error::Truncated { format, needed: N, got: bytes.len() };
    bytes.split_first_chunk().ok_or(too_short)
}
