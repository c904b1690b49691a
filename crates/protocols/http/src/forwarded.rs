//! The `Forwarded` header (RFC 7239). Only the RFC's parameters are valid, each at most once and with a value that
//! the RFC allows.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A node name (section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name<'a> {
    /// The identifier `unknown`.
    Unknown,
    /// An obfuscated identifier, without its `_`.
    Obfuscated(&'a [u8]),
    /// An address. IPv6 addresses are written in brackets.
    Ip(IpAddr),
}

/// The port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port<'a> {
    /// An obfuscated port, without its `_`.
    Obfuscated(&'a [u8]),
    Number(u16),
}

/// A client or proxy on the request's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node<'a> {
    pub name: Name<'a>,
    pub port: Option<Port<'a>>,
}

/// One element of the header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forwarded<'a> {
    /// `for`: the client.
    pub client: Option<Node<'a>>,
    /// `by`: the proxy interface that received the request.
    pub by: Option<Node<'a>>,
    pub host: Option<&'a [u8]>,
    /// `proto`: `http` or `https`.
    pub scheme: Option<&'a [u8]>,
}

/// Whether the text has only the characters of an obfuscated identifier.
pub fn is_obfuscated(text: &[u8]) -> bool {
    !text.is_empty()
        && text
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

fn text<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Whether the text is a host name or address, with an optional port.
pub fn is_host(host: &[u8]) -> bool {
    let (name, port) = match host.iter().rposition(|&byte| byte == b':') {
        Some(colon) if host.last() != Some(&b']') => (&host[..colon], Some(&host[colon + 1..])),
        _ => (host, None),
    };
    let is_valid_name = match name {
        [b'[', ip @ .., b']'] => text::<Ipv6Addr>(ip).is_some(),
        name => is_obfuscated(name),
    };
    is_valid_name && port.is_none_or(|port| text::<u16>(port).is_some_and(|port| port > 0))
}

impl<'a> Name<'a> {
    pub fn parse(name: &'a [u8]) -> Option<Self> {
        match name {
            b"unknown" => Some(Self::Unknown),
            [b'_', name @ ..] => is_obfuscated(name).then_some(Self::Obfuscated(name)),
            [b'[', ip @ .., b']'] => text::<Ipv6Addr>(ip).map(|ip| Self::Ip(ip.into())),
            ip => text::<Ipv4Addr>(ip).map(|ip| Self::Ip(ip.into())),
        }
    }
}

impl<'a> Port<'a> {
    pub fn parse(port: &'a [u8]) -> Option<Self> {
        match port {
            [b'_', name @ ..] => is_obfuscated(name).then_some(Self::Obfuscated(name)),
            port => text(port).filter(|port| *port > 0).map(Self::Number),
        }
    }
}

impl<'a> Node<'a> {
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
    /// Parses one element. Returns `None` if it is invalid or has an unknown parameter.
    pub fn parse(element: &'a [u8]) -> Option<Self> {
        let mut found = Self::default();
        for part in element.split(|&byte| byte == b';') {
            let equals = part.iter().position(|&byte| byte == b'=')?;
            let (name, value) = (&part[..equals], &part[equals + 1..]);
            let (value, quoted) = match value {
                [b'"', value @ .., b'"'] => (value, true),
                value => (value, false),
            };
            // Values with colons or brackets must be quoted.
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

/// Whether all elements of a header are valid.
pub fn is_valid(header: &[u8]) -> bool {
    header.split(|&byte| byte == b',').all(|it| Forwarded::parse(it.trim_ascii()).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_standard_parameters_are_valid() {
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
        assert_eq!(found.client, Some(Node { name, port: Some(Port::Obfuscated(b"door")) }));
    }
}
