//! The `Forwarded` header (RFC 7239). Only the RFC's parameters are valid, each at most once and with a value that
//! the RFC allows.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Who a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name<'a> {
    /// Nobody knows.
    Unknown,
    /// A name that means something only to who gave it; without its `_`.
    Hidden(&'a [u8]),
    /// An address; one of IPv6 stands in brackets.
    Ip(IpAddr),
}

/// The port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port<'a> {
    /// See [`Name::Hidden`].
    Hidden(&'a [u8]),
    /// The number.
    Number(u16),
}

/// Somebody whom a request passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node<'a> {
    /// Who.
    pub name: Name<'a>,
    /// The port, if it is told.
    pub port: Option<Port<'a>>,
}

/// One element of the field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forwarded<'a> {
    /// `for`: the client.
    pub client: Option<Node<'a>>,
    /// `by`: who was asked.
    pub by: Option<Node<'a>>,
    /// `host`
    pub host: Option<&'a [u8]>,
    /// `proto`: `http` or `https`.
    pub scheme: Option<&'a [u8]>,
}

/// What hidden names are made of.
pub fn is_hidden(text: &[u8]) -> bool {
    !text.is_empty()
        && text
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

fn text<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A name or an address, perhaps with a port.
pub fn is_host(host: &[u8]) -> bool {
    let (name, port) = match host.iter().rposition(|&byte| byte == b':') {
        Some(colon) if host.last() != Some(&b']') => (&host[..colon], Some(&host[colon + 1..])),
        _ => (host, None),
    };
    let named = match name {
        [b'[', ip @ .., b']'] => text::<Ipv6Addr>(ip).is_some(),
        name => is_hidden(name),
    };
    named && port.is_none_or(|port| text::<u16>(port).is_some_and(|port| port > 0))
}

impl<'a> Name<'a> {
    /// Reads it.
    pub fn parse(name: &'a [u8]) -> Option<Self> {
        match name {
            b"unknown" => Some(Self::Unknown),
            [b'_', name @ ..] => is_hidden(name).then_some(Self::Hidden(name)),
            [b'[', ip @ .., b']'] => text::<Ipv6Addr>(ip).map(|ip| Self::Ip(ip.into())),
            ip => text::<Ipv4Addr>(ip).map(|ip| Self::Ip(ip.into())),
        }
    }
}

impl<'a> Port<'a> {
    /// Reads it.
    pub fn parse(port: &'a [u8]) -> Option<Self> {
        match port {
            [b'_', name @ ..] => is_hidden(name).then_some(Self::Hidden(name)),
            port => text(port).filter(|port| *port > 0).map(Self::Number),
        }
    }
}

impl<'a> Node<'a> {
    /// Reads it.
    pub fn parse(node: &'a [u8]) -> Option<Self> {
        let after_name = node.iter().position(|&byte| byte == b']').unwrap_or(0);
        let colon = node[after_name..].iter().position(|&byte| byte == b':');
        let (name, port) = match colon.map(|colon| after_name + colon) {
            Some(colon) => (&node[..colon], Some(Port::parse(&node[colon + 1..])?)),
            None => (node, None),
        };
        Some(Self { name: Name::parse(name)?, port })
    }
}

impl<'a> Forwarded<'a> {
    /// Reads one element. `None`: it is not valid, or says what nobody knows.
    pub fn parse(element: &'a [u8]) -> Option<Self> {
        let mut found = Self::default();
        for part in element.split(|&byte| byte == b';') {
            let equals = part.iter().position(|&byte| byte == b'=')?;
            let (name, value) = (&part[..equals], &part[equals + 1..]);
            let (value, quoted) = match value {
                [b'"', value @ .., b'"'] => (value, true),
                value => (value, false),
            };
            // What has colons or brackets must stand in quotes.
            if !quoted && value.iter().any(|byte| matches!(byte, b':' | b'[')) {
                return None;
            }
            let new = match name {
                b"for" => found.client.replace(Node::parse(value)?).is_none(),
                b"by" => found.by.replace(Node::parse(value)?).is_none(),
                b"host" if is_host(value) => found.host.replace(value).is_none(),
                b"proto" if !quoted && matches!(value, b"http" | b"https") => {
                    found.scheme.replace(value).is_none()
                }
                _ => false,
            };
            if !new {
                return None;
            }
        }
        Some(found)
    }
}

/// Whether all elements of a field are valid.
pub fn is_valid(field: &[u8]) -> bool {
    field.split(|&byte| byte == b',').all(|it| Forwarded::parse(it.trim_ascii()).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_common_is_valid() {
        for valid in [
            "for=192.0.2.43",
            "for=198.51.100.7, for=_lobby;proto=http",
            "for=\"[2001:db8::7]:4711\";by=192.0.2.1;proto=https",
            "host=\"www.example.com:8443\"",
            "by=\"unknown:80\"",
        ] {
            assert!(is_valid(valid.as_bytes()), "{valid}");
        }
        for other in [
            "",
            "client=192.0.2.43",
            "for=192.0.2.43;for=192.0.2.44",
            "for=[2001:db8::7]",
            "for=\"192.0.2.43:\"",
            "proto=gopher",
            "host=\"a b\"",
        ] {
            assert!(!is_valid(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn nodes_have_names_and_ports() {
        let found = Forwarded::parse(b"for=\"[2001:db8::7]:_door\"").unwrap();
        let name = Name::Ip("2001:db8::7".parse().unwrap());
        assert_eq!(found.client, Some(Node { name, port: Some(Port::Hidden(b"door")) }));
    }
}
