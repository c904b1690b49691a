//! One element of the `Forwarded` header (RFC 7239): `for="[2001:db8::1]:80";proto=https`.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use crate::value::{Type, Value};

/// The element's parameters, with their values unquoted. `None`: it is malformed.
fn parameters(element: &[u8]) -> Option<Vec<(&str, &str)>> {
    let mut all: Vec<(&str, &str)> = Vec::new();
    for pair in std::str::from_utf8(element).ok()?.split(';') {
        let (name, written) = pair.split_once('=')?;
        let quoted = written.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let value = quoted.unwrap_or(written);
        let is_allowed = |it: char| is_plain(it) || quoted.is_some() && "[]:".contains(it);
        let is_valid = match name.to_ascii_lowercase().as_str() {
            "proto" => ["http", "https"].iter().any(|known| known.eq_ignore_ascii_case(value)),
            "host" => !value.is_empty(),
            "for" | "by" => node(value).is_some(),
            _ => false,
        };
        let is_new = !all.iter().any(|(known, _)| known.eq_ignore_ascii_case(name));
        (is_valid && is_new && value.chars().all(is_allowed)).then_some(())?;
        all.push((name, value));
    }
    Some(all)
}

/// Whether an element is well formed.
pub(super) fn is_valid(element: &[u8]) -> bool {
    parameters(element).is_some()
}

/// The value of a parameter of a well formed element.
pub(super) fn field(element: &[u8], name: &[u8]) -> Option<Vec<u8>> {
    let all = parameters(element)?;
    let found = all.iter().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
    found.map(|(_, value)| value.as_bytes().to_vec())
}

/// Parses a node: an address, `unknown` or an obfuscated name (`_…`), with an optional port or obfuscated port.
pub(super) fn node(text: &str) -> Option<(Value<'static>, Option<Value<'static>>)> {
    let obfuscated = |text: &str| {
        let is_obfuscated = text.len() > 1 && text.starts_with('_');
        is_obfuscated.then(|| Value::Text(Cow::Owned(text.into())))
    };
    let (name, port) = match text.rsplit_once(':') {
        Some((name, port)) if !text.ends_with(']') => (name, Some(port)),
        _ => (text, None),
    };
    let name = match name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => Value::Address(IpAddr::V6(address.parse().ok()?)),
        None if name == "unknown" => Value::text(b"unknown"),
        None => match name.parse::<Ipv4Addr>() {
            Ok(address) => Value::Address(address.into()),
            Err(_) => obfuscated(name)?,
        },
    };
    let port = match port.map(|port| (port.parse::<u16>(), port)) {
        None => None,
        Some((Ok(number), _)) => Some(Value::Int(number.into())),
        Some((Err(_), port)) => Some(obfuscated(port)?),
    };
    Some((name, port))
}

/// Formats a node name: an address as is, an empty string as `unknown`, anything else as an obfuscated name.
pub(super) fn node_name(value: Value<'_>) -> Option<Value<'static>> {
    let text = match value {
        Value::Address(IpAddr::V4(address)) => address.to_string(),
        Value::Address(IpAddr::V6(address)) => format!("[{address}]"),
        Value::Text(text) if text.is_empty() => "unknown".to_owned(),
        other => obfuscate(other)?,
    };
    Some(Value::Text(Cow::Owned(text.into())))
}

/// Formats a node port: a number as is, anything else as an obfuscated port.
pub(super) fn node_port(value: Value<'_>) -> Option<Value<'static>> {
    let text = match value {
        Value::Int(port) => port.to_string(),
        other => obfuscate(other)?,
    };
    Some(Value::Text(Cow::Owned(text.into())))
}

/// Formats an obfuscated identifier. `None`: the value is empty, or has invalid characters.
fn obfuscate(value: Value<'_>) -> Option<String> {
    let text = value.cast(Type::Text)?.into_bytes();
    let text = std::str::from_utf8(&text).ok()?;
    (!text.is_empty() && text.chars().all(is_plain)).then(|| format!("_{text}"))
}

/// Whether the character is allowed without quotes.
fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "._-".contains(character)
}
