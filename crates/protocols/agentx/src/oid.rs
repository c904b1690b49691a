//! Names and values of objects.

use std::fmt;
use std::net::Ipv4Addr;
use std::ops::Deref;

/// An object identifier. The ordering is that of an SNMP walk.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Oid(Vec<u32>);

impl Oid {
    /// The maximum number of sub-identifiers.
    pub const MAX_LENGTH: usize = 128;

    /// Appends sub-identifiers.
    #[must_use]
    pub fn with(mut self, rest: &[u32]) -> Self {
        self.0.extend_from_slice(rest);
        self
    }
}

impl From<&[u32]> for Oid {
    fn from(numbers: &[u32]) -> Self {
        Self(numbers.to_vec())
    }
}

impl<const N: usize> From<[u32; N]> for Oid {
    fn from(numbers: [u32; N]) -> Self {
        Self(numbers.to_vec())
    }
}

impl From<Vec<u32>> for Oid {
    fn from(numbers: Vec<u32>) -> Self {
        Self(numbers)
    }
}

impl Deref for Oid {
    type Target = [u32];

    fn deref(&self) -> &[u32] {
        &self.0
    }
}

/// `.1.3.6.1`, as `snmpwalk -On` prints it.
impl fmt::Display for Oid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|number| write!(f, ".{number}"))
    }
}

impl fmt::Debug for Oid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The value of an object, or why there is none (RFC 2741 §5.4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// INTEGER, Integer32
    Integer(i32),
    /// OCTET STRING
    Octets(Vec<u8>),
    Null,
    /// OBJECT IDENTIFIER
    Oid(Oid),
    /// IpAddress
    Address(Ipv4Addr),
    /// Counter32
    Counter(u32),
    /// Gauge32, Unsigned32
    Gauge(u32),
    /// TimeTicks: hundredths of a second
    Ticks(u32),
    Opaque(Vec<u8>),
    Counter64(u64),
    /// There is no object of this type.
    NoSuchObject,
    /// The object type exists, but this instance does not.
    NoSuchInstance,
    /// There is no object in the range.
    EndOfMibView,
}
