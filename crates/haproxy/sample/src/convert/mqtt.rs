//! MQTT 3.1, 3.1.1 and 5: the client's first message (CONNECT) and the server's response (CONNACK).

use std::borrow::Cow;

/// A cursor over the unread bytes. Every method returns `None` if the input is truncated.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (part, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(part)
    }

    /// Reads a big-endian integer of `size` bytes.
    fn number(&mut self, size: usize) -> Option<u32> {
        Some(self.take(size)?.iter().fold(0, |sum, &byte| sum << 8 | u32::from(byte)))
    }

    /// Reads a variable byte integer: up to four bytes with seven bits each.
    fn varint(&mut self) -> Option<u32> {
        let mut sum = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.number(1)?;
            sum |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(sum);
            }
        }
        None
    }

    /// Reads a length-prefixed string.
    fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.number(2)?;
        self.take(length as usize)
    }

    /// Reads MQTT 5 properties with their IDs.
    fn properties(&mut self, into: &mut Vec<(u32, Value<'a>)>) -> Option<()> {
        let length = self.varint()?;
        let mut all = Reader(self.take(length as usize)?);
        while !all.0.is_empty() {
            let id = all.varint()?;
            let value = match id {
                1 | 23 | 25 | 36 | 37 | 40 | 41 | 42 => Value::Number(all.number(1)?),
                19 | 33 | 34 | 35 => Value::Number(all.number(2)?),
                2 | 17 | 24 | 39 => Value::Number(all.number(4)?),
                11 => Value::Number(all.varint()?),
                3 | 8 | 9 | 18 | 21 | 22 | 26 | 28 | 31 => Value::Text(all.text()?),
                // User properties.
                38 => {
                    all.text()?;
                    all.text()?;
                    continue;
                }
                _ => return None,
            };
            into.push((id, value));
        }
        Some(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Value<'a> {
    Number(u32),
    Text(&'a [u8]),
}

/// A parsed message: its type, named fields and properties.
struct Message<'a> {
    kind: u8,
    fields: Vec<(&'static str, Value<'a>)>,
    properties: Vec<(u32, Value<'a>)>,
}

/// Parses the first message; a client may send more without waiting for a response. `None`: invalid or incomplete.
fn parse(bytes: &[u8]) -> Option<Message<'_>> {
    let mut reader = Reader(bytes);
    let first = reader.number(1)?;
    let length = reader.varint()?;
    let mut reader = Reader(reader.take(length as usize)?);
    let (mut fields, mut properties) = (Vec::new(), Vec::new());
    match first {
        0x10 => {
            let name = reader.text()?;
            let version = reader.number(1)?;
            if !matches!((name, version), (b"MQTT", 4 | 5) | (b"MQIsdp", 3)) {
                return None;
            }
            let flags = reader.number(1)?;
            let has = |bit: u32| flags & bit != 0;
            // Will QoS and retain require the will flag, and before version 5 a password requires a user name.
            let is_invalid = has(1) || (!has(4) && flags & 0x38 != 0) || flags & 0x18 == 0x18;
            if is_invalid || (version < 5 && has(0x40) && !has(0x80)) {
                return None;
            }
            let alive = reader.number(2)?;
            if version == 5 {
                reader.properties(&mut properties)?;
            }
            fields.extend([
                ("protocol_name", Value::Text(name)),
                ("protocol_version", Value::Number(version)),
                ("flags", Value::Number(flags)),
                ("keepalive", Value::Number(alive)),
                ("client_identifier", Value::Text(reader.text()?)),
            ]);
            if has(4) {
                if version == 5 {
                    reader.properties(&mut properties)?;
                }
                fields.push(("will_topic", Value::Text(reader.text()?)));
                fields.push(("will_payload", Value::Text(reader.text()?)));
            }
            for (bit, field) in [(0x80, "username"), (0x40, "password")] {
                if has(bit) {
                    fields.push((field, Value::Text(reader.text()?)));
                }
            }
        }
        0x20 => {
            let flags = reader.number(1)?;
            if flags > 1 {
                return None;
            }
            fields.push(("flags", Value::Number(flags)));
            fields.push(("reason_code", Value::Number(reader.number(1)?)));
            // Only version 5 has further fields.
            let version = if reader.0.is_empty() { 4 } else { 5 };
            fields.push(("protocol_version", Value::Number(version)));
            if version == 5 {
                reader.properties(&mut properties)?;
            }
        }
        _ => return None,
    }
    reader.0.is_empty().then_some(Message { kind: (first >> 4) as u8, fields, properties })
}

/// Whether the input starts with a complete CONNECT or CONNACK. `None`: more input is needed.
pub(super) fn is_valid(bytes: &[u8]) -> Option<bool> {
    if parse(bytes).is_some() {
        return Some(true);
    }
    let (first, rest) = bytes.split_first()?;
    let mut reader = Reader(rest);
    let is_short = match reader.varint() {
        Some(length) => reader.0.len() < length as usize,
        None => rest.len() < 4,
    };
    if is_short && matches!(first, 0x10 | 0x20) { None } else { Some(false) }
}

/// The number of a supported message type.
pub(super) fn kind(name: &[u8]) -> Option<u8> {
    match name.to_ascii_lowercase().as_slice() {
        b"connect" | b"1" => Some(1),
        b"connack" | b"2" => Some(2),
        _ => None,
    }
}

/// A field of a message of this type, or a property by its number.
pub(super) fn value<'a>(bytes: &'a [u8], of: &[u8], name: &[u8]) -> Option<Cow<'a, [u8]>> {
    let message = parse(bytes).filter(|message| Some(message.kind) == kind(of))?;
    let name = std::str::from_utf8(name).ok()?;
    let value = match name.parse::<u32>() {
        Ok(id) => message.properties.iter().find(|(known, _)| *known == id)?.1,
        Err(_) => message.fields.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?.1,
    };
    Some(match value {
        Value::Number(number) => Cow::Owned(number.to_string().into_bytes()),
        Value::Text(text) => Cow::Borrowed(text),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_5_connect_yields_fields_and_properties() {
        let message = b"\x10\x2e\x00\x04MQTT\x05\xc6\x00\x3c\x05\x27\x00\x00\x00\x14\
            \x00\x02id\x03\x01\x01\x08\x00\x01t\x00\x04gone\x00\x02me\x00\x03key";
        // Fill in the length prefix.
        let message = [&[0x10, (message.len() - 2) as u8][..], &message[2..]].concat();
        assert_eq!(is_valid(&message), Some(false), "the will's properties are truncated");
        let message = b"\x10\x00\x00\x04MQTT\x05\xc6\x00\x3c\x05\x27\x00\x00\x00\x14\
            \x00\x02id\x02\x01\x01\x00\x01t\x00\x04gone\x00\x02me\x00\x03key";
        let message = [&[0x10, (message.len() - 2) as u8][..], &message[2..]].concat();
        let field = |name: &[u8]| {
            value(&message, b"Connect", name).map(|it| String::from_utf8_lossy(&it).into_owned())
        };
        for (name, expected) in [
            (&b"protocol_version"[..], "5"),
            (b"flags", "198"),
            (b"client_identifier", "id"),
            (b"39", "20"),
            (b"1", "1"),
            (b"will_payload", "gone"),
            (b"Username", "me"),
            (b"password", "key"),
        ] {
            assert_eq!(field(name).as_deref(), Some(expected), "{}", name.escape_ascii());
        }
        assert_eq!((field(b"33"), value(&message, b"connack", b"flags")), (None, None));
    }

    #[test]
    fn connect_may_be_followed_by_other_messages() {
        let both = b"\x10\x0e\x00\x04MQTT\x04\x02\x00\x3c\x00\x02id\x30\x04\x00\x01tx";
        assert_eq!(is_valid(both), Some(true));
        assert_eq!(value(both, b"connect", b"client_identifier").as_deref(), Some(&b"id"[..]));
    }

    #[test]
    fn only_whole_messages_are_valid() {
        let good = b"\x10\x0e\x00\x04MQTT\x04\x02\x00\x3c\x00\x02id";
        assert_eq!([good, &b"\x20\x02\x00\x00"[..]].map(is_valid), [Some(true); 2]);
        for length in 0..good.len() {
            assert_eq!(is_valid(&good[..length]), None);
        }
        for bad in [
            &b"\xd0\x00"[..],
            b"\x11\x02\x00\x00",
            b"\x20\x02\x02\x00",
            b"\x10\xff\xff\xff\xff\x14",
        ] {
            assert_eq!(is_valid(bad), Some(false));
        }
    }
}
