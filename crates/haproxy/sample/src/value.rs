//! The result of an expression: a typed value, no value, or no value yet.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use proxy_select::stick::{Key, KeyType};

/// The types of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    Bool,
    /// A signed 64-bit integer.
    Int,
    Address,
    Text,
    /// Binary data.
    Binary,
    /// An HTTP method: text, compared in upper case.
    Method,
}

/// A sample value. Text and bytes are borrowed from the message where possible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Bool(bool),
    Int(i64),
    Address(IpAddr),
    Text(Cow<'a, [u8]>),
    Binary(Cow<'a, [u8]>),
    Method(Cow<'a, [u8]>),
}

/// The result of evaluating an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found<'a> {
    Value(Value<'a>),
    /// There is no value: no pattern matches, and formats write an empty string.
    Nothing,
    /// A value may appear when more bytes arrive (`tcp-request content`, bodies).
    NotYet,
}

impl Value<'_> {
    pub fn kind(&self) -> Type {
        match self {
            Self::Bool(_) => Type::Bool,
            Self::Int(_) => Type::Int,
            Self::Address(_) => Type::Address,
            Self::Text(_) => Type::Text,
            Self::Binary(_) => Type::Binary,
            Self::Method(_) => Type::Method,
        }
    }

    pub fn into_owned(self) -> Value<'static> {
        match self {
            Self::Bool(it) => Value::Bool(it),
            Self::Int(it) => Value::Int(it),
            Self::Address(it) => Value::Address(it),
            Self::Text(it) => Value::Text(Cow::Owned(it.into_owned())),
            Self::Binary(it) => Value::Binary(Cow::Owned(it.into_owned())),
            Self::Method(it) => Value::Method(Cow::Owned(it.into_owned())),
        }
    }
}

impl<'a> Value<'a> {
    /// Converts to text as in log lines and headers: `1` for true.
    pub fn into_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Text(it) | Self::Binary(it) | Self::Method(it) => it,
            Self::Bool(it) => Cow::Borrowed(if it { b"1" } else { b"0" }),
            Self::Int(it) => Cow::Owned(it.to_string().into_bytes()),
            Self::Address(it) => Cow::Owned(it.to_string().into_bytes()),
        }
    }

    /// Like [`Self::into_bytes`], but borrows the value.
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Text(it) | Self::Binary(it) | Self::Method(it) => Cow::Borrowed(it),
            Self::Bool(_) | Self::Int(_) | Self::Address(_) => self.clone().into_bytes(),
        }
    }

    /// Converts to an integer. Text gives its leading digits, or 0 without any. Empty text and IPv6 addresses give
    /// `None`.
    pub fn to_int(&self) -> Option<i64> {
        match self {
            Self::Bool(it) => Some(i64::from(*it)),
            Self::Int(it) => Some(*it),
            Self::Address(IpAddr::V4(it)) => Some(i64::from(it.to_bits())),
            Self::Address(IpAddr::V6(_)) => None,
            Self::Text(it) | Self::Binary(it) | Self::Method(it) => leading_number(it),
        }
    }

    pub fn to_address(&self) -> Option<IpAddr> {
        match self {
            Self::Address(it) => Some(*it),
            Self::Int(it) => Some(IpAddr::V4(Ipv4Addr::from_bits(*it as u32))),
            Self::Text(it) | Self::Binary(it) => leading_ipv4(it)
                .map(IpAddr::V4)
                .or_else(|| std::str::from_utf8(it).ok()?.parse().ok()),
            Self::Bool(_) | Self::Method(_) => None,
        }
    }

    /// Converts to a stick table key of this type, if possible.
    pub fn key(&self, kind: KeyType) -> Option<Key> {
        match (self, kind) {
            (Self::Address(it), _) => Key::from_address(kind, *it),
            (Self::Bool(_) | Self::Int(_), _) => Key::from_number(kind, self.to_int()?),
            (_, KeyType::Integer) => Key::from_number(kind, self.to_int()?),
            (_, KeyType::Ip | KeyType::Ipv6) => Key::from_address(kind, self.to_address()?),
            (Self::Text(it) | Self::Binary(it) | Self::Method(it), _) => Key::from_bytes(kind, it),
        }
    }

    /// Converts to bytes for digests and keys. Numbers and addresses are in network byte order.
    pub fn into_binary(self) -> Cow<'a, [u8]> {
        match self {
            Self::Text(it) | Self::Binary(it) | Self::Method(it) => it,
            Self::Bool(it) => Cow::Owned(i64::from(it).to_be_bytes().to_vec()),
            Self::Int(it) => Cow::Owned(it.to_be_bytes().to_vec()),
            Self::Address(IpAddr::V4(it)) => Cow::Owned(it.octets().to_vec()),
            Self::Address(IpAddr::V6(it)) => Cow::Owned(it.octets().to_vec()),
        }
    }

    /// Casts to another type, if possible.
    pub fn cast(self, kind: Type) -> Option<Self> {
        Some(match kind {
            _ if self.kind() == kind => self,
            Type::Bool => Self::Bool(self.to_int()? != 0),
            Type::Int => Self::Int(self.to_int()?),
            Type::Address => Self::Address(self.to_address()?),
            Type::Text => Self::Text(self.into_bytes_of_text()),
            Type::Method => Self::Method(self.into_bytes()),
            Type::Binary => Self::Binary(self.into_binary()),
        })
    }

    /// Like [`Self::cast`], but borrows where possible.
    pub(crate) fn view_as(&self, kind: Type) -> Option<Value<'_>> {
        match self {
            Self::Text(it) => Value::Text(Cow::Borrowed(it)).cast(kind),
            Self::Binary(it) => Value::Binary(Cow::Borrowed(it)).cast(kind),
            Self::Method(it) => Value::Method(Cow::Borrowed(it)).cast(kind),
            Self::Bool(it) => Value::Bool(*it).cast(kind),
            Self::Int(it) => Value::Int(*it).cast(kind),
            Self::Address(it) => Value::Address(*it).cast(kind),
        }
    }

    /// Converts to text. Binary data ends at its first NUL.
    fn into_bytes_of_text(self) -> Cow<'a, [u8]> {
        let bytes = match self {
            Self::Binary(bytes) => bytes,
            other => return other.into_bytes(),
        };
        match (bytes.iter().position(|&byte| byte == 0), bytes) {
            (None, bytes) => bytes,
            (Some(end), Cow::Borrowed(bytes)) => Cow::Borrowed(&bytes[..end]),
            (Some(end), Cow::Owned(mut bytes)) => {
                bytes.truncate(end);
                Cow::Owned(bytes)
            }
        }
    }

    pub(crate) fn text(text: &'a [u8]) -> Self {
        Self::Text(Cow::Borrowed(text))
    }
}

fn leading_number(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text.split_first()? {
        (b'-', rest) => (true, rest),
        (b'+', rest) => (false, rest),
        _ => (false, text),
    };
    let digits = digits.iter().take_while(|byte| byte.is_ascii_digit());
    let value = digits
        .fold(0_u64, |sum, &byte| sum.saturating_mul(10).saturating_add(u64::from(byte - b'0')));
    Some(match negative {
        true => 0_i64.saturating_sub_unsigned(value),
        false => 0_i64.saturating_add_unsigned(value),
    })
}

impl<'a> From<Value<'a>> for Found<'a> {
    fn from(value: Value<'a>) -> Self {
        Self::Value(value)
    }
}

/// Parses a text that is exactly an address, with an optional port. An IPv6 address may be in brackets. As in HAProxy,
/// IPv4 octets may have leading zeros, and are still decimal.
pub fn whole_address(text: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(text).ok()?;
    let (host, port) = text.split_once(':').unwrap_or((text, "0"));
    if host.contains('.') {
        let is_plain = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b':'));
        let address = leading_ipv4(host.as_bytes()).map(IpAddr::V4);
        return address.filter(|_| is_plain && port.parse::<u16>().is_ok());
    }
    let inner = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let plain = inner.unwrap_or(text).parse().map(IpAddr::V6).ok();
    plain.or_else(|| text.parse().ok().map(|it: SocketAddr| it.ip()))
}

/// The IPv4 address at the start of a text: some proxies append a port.
pub(crate) fn leading_ipv4(text: &[u8]) -> Option<Ipv4Addr> {
    let end = text.iter().position(|byte| !matches!(byte, b'0'..=b'9' | b'.'));
    let mut octets = [0; 4];
    let mut parts = text[..end.unwrap_or(text.len())].split(|&byte| byte == b'.');
    for octet in &mut octets {
        let digits = parts.next().filter(|digits| !digits.is_empty())?;
        *octet = digits
            .iter()
            .try_fold(0_u8, |sum, digit| sum.checked_mul(10)?.checked_add(digit - b'0'))?;
    }
    parts.next().is_none().then(|| octets.into())
}

impl<'a> From<Option<Value<'a>>> for Found<'a> {
    fn from(value: Option<Value<'a>>) -> Self {
        value.map_or(Self::Nothing, Self::Value)
    }
}

impl<'a> Found<'a> {
    /// The value, if it is available.
    pub fn value(self) -> Option<Value<'a>> {
        match self {
            Self::Value(value) => Some(value),
            Self::Nothing | Self::NotYet => None,
        }
    }
}
