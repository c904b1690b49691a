//! Keys of stick tables, and how values of other types become keys.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// `type` of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyType {
    /// `ip`
    Ip,
    /// `ipv6`
    Ipv6,
    /// `integer`
    Integer,
    /// `string len n`: truncated to `n` bytes.
    Text(usize),
    /// `binary len n`: truncated or zero-padded to `n` bytes.
    Binary(usize),
}

impl KeyType {
    /// Its keyword in the configuration.
    pub fn word(self) -> &'static str {
        match self {
            Self::Ip => "ip",
            Self::Ipv6 => "ipv6",
            Self::Integer => "integer",
            Self::Text(_) => "string",
            Self::Binary(_) => "binary",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    Ip(Ipv4Addr),
    Ipv6(Ipv6Addr),
    Integer(u32),
    Text(Arc<[u8]>),
    Binary(Arc<[u8]>),
}

impl Key {
    /// An address as a key of this type, if it can be one.
    pub fn from_address(kind: KeyType, address: IpAddr) -> Option<Self> {
        Some(match (kind, address) {
            (KeyType::Ip, IpAddr::V4(it)) => Self::Ip(it),
            (KeyType::Ip, IpAddr::V6(it)) => Self::Ip(it.to_ipv4_mapped()?),
            (KeyType::Ipv6, IpAddr::V4(it)) => Self::Ipv6(it.to_ipv6_mapped()),
            (KeyType::Ipv6, IpAddr::V6(it)) => Self::Ipv6(it),
            (KeyType::Integer, IpAddr::V4(it)) => Self::Integer(it.to_bits()),
            (KeyType::Integer, IpAddr::V6(_)) => return None,
            (KeyType::Text(_), it) => return Self::from_bytes(kind, it.to_string().as_bytes()),
            (KeyType::Binary(length), IpAddr::V4(it)) => fixed(&it.octets(), length),
            (KeyType::Binary(length), IpAddr::V6(it)) => fixed(&it.octets(), length),
        })
    }

    /// A number as a key of this type, if it can be one.
    pub fn from_number(kind: KeyType, number: i64) -> Option<Self> {
        Some(match kind {
            KeyType::Ip => Self::Ip(Ipv4Addr::from_bits(number as u32)),
            KeyType::Ipv6 => Self::Ipv6(Ipv4Addr::from_bits(number as u32).to_ipv6_mapped()),
            KeyType::Integer => Self::Integer(number as u32),
            KeyType::Text(_) => return Self::from_bytes(kind, number.to_string().as_bytes()),
            KeyType::Binary(length) => fixed(&number.to_be_bytes(), length),
        })
    }

    /// Text or bytes as a key of this type, if they can be one.
    pub fn from_bytes(kind: KeyType, bytes: &[u8]) -> Option<Self> {
        let text = || std::str::from_utf8(bytes).ok();
        Some(match kind {
            KeyType::Text(length) => Self::Text(bytes[..bytes.len().min(length)].into()),
            KeyType::Binary(length) => fixed(bytes, length),
            KeyType::Integer => Self::Integer(text()?.trim().parse::<i64>().ok()? as u32),
            KeyType::Ip | KeyType::Ipv6 => return Self::from_address(kind, text()?.parse().ok()?),
        })
    }
}

fn fixed(bytes: &[u8], length: usize) -> Key {
    let mut all = bytes[..bytes.len().min(length)].to_vec();
    all.resize(length, 0);
    Key::Binary(all.into())
}

impl fmt::Display for Key {
    /// As `show table` prints it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(it) => it.fmt(f),
            Self::Ipv6(it) => it.fmt(f),
            Self::Integer(it) => it.fmt(f),
            Self::Text(bytes) => bytes.iter().try_for_each(|&byte| match byte {
                b' ' | b'=' | b'\\' => write!(f, "\\{}", byte as char),
                b'!'..=b'~' => write!(f, "{}", byte as char),
                b'\n' => f.write_str("\\n"),
                b'\r' => f.write_str("\\r"),
                b'\t' => f.write_str("\\t"),
                0x1b => f.write_str("\\e"),
                _ => write!(f, "\\x{byte:02X}"),
            }),
            Self::Binary(bytes) => bytes.iter().try_for_each(|byte| write!(f, "{byte:02X}")),
        }
    }
}
