//! Fields of Protocol Buffers messages, including those carried by gRPC.

/// A field's value, by wire type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wire<'a> {
    Varint(u64, &'a [u8]),
    Fixed64([u8; 8]),
    Bytes(&'a [u8]),
    Fixed32([u8; 4]),
}

/// The numeric types. [`number`] takes an index into this list.
pub(super) const TYPES: &str = "int32 int64 uint32 uint64 bool enum sint32 sint64 fixed64 sfixed64 double \
                                fixed32 sfixed32 float";

/// Reads a varint: seven bits in each byte, least significant first.
fn varint<'a>(rest: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    let length = rest.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    let (own, after) = rest.split_at(length);
    *rest = after;
    let value = own.iter().rev().fold(0_u64, |sum, byte| sum << 7 | u64::from(byte & 0x7f));
    Some((value, own))
}

/// Reads the next field: its number and its value.
fn field<'a>(rest: &mut &'a [u8]) -> Option<(u64, Wire<'a>)> {
    let (key, _) = varint(rest)?;
    let wire = match key & 7 {
        0 => varint(rest).map(|(value, own)| Wire::Varint(value, own))?,
        1 => {
            let (bytes, after) = rest.split_first_chunk()?;
            *rest = after;
            Wire::Fixed64(*bytes)
        }
        2 => {
            let (length, _) = varint(rest)?;
            let (bytes, after) = rest.split_at_checked(usize::try_from(length).ok()?)?;
            *rest = after;
            Wire::Bytes(bytes)
        }
        5 => {
            let (bytes, after) = rest.split_first_chunk()?;
            *rest = after;
            Wire::Fixed32(*bytes)
        }
        _ => return None,
    };
    Some((key >> 3, wire))
}

/// The first field at a path of field numbers.
fn find<'a>(mut message: &'a [u8], path: &[u64]) -> Option<Wire<'a>> {
    let (own, inner) = path.split_first()?;
    while !message.is_empty() {
        let (number, wire) = field(&mut message)?;
        if number != *own {
            continue;
        }
        match wire {
            _ if inner.is_empty() => return Some(wire),
            Wire::Bytes(bytes) => {
                if let Some(found) = find(bytes, inner) {
                    return Some(found);
                }
            }
            _ => {}
        }
    }
    None
}

/// `48.59.1`
pub(super) fn path(text: &[u8]) -> Option<Vec<u64>> {
    let text = std::str::from_utf8(text).ok()?;
    text.split('.').map(|number| number.parse().ok()).collect()
}

/// The messages in a sequence of gRPC frames.
pub(super) fn unframed(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.get(1..)?.split_first_chunk()?;
        // The rest of a long message may not have arrived yet.
        let (message, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        bytes = rest;
        Some(message)
    })
}

/// The field's raw bytes.
pub(super) fn raw(message: &[u8], path: &[u64]) -> Option<Vec<u8>> {
    Some(match find(message, path)? {
        Wire::Varint(_, bytes) | Wire::Bytes(bytes) => bytes.to_vec(),
        Wire::Fixed64(bytes) => bytes.to_vec(),
        Wire::Fixed32(bytes) => bytes.to_vec(),
    })
}

/// The field as the numeric type at index `kind` of [`TYPES`]. `None`: it has another wire type.
pub(super) fn number(message: &[u8], path: &[u64], kind: i64) -> Option<i64> {
    Some(match (kind, find(message, path)?) {
        (0..=5, Wire::Varint(value, _)) => value as i64,
        (6 | 7, Wire::Varint(value, _)) => (value >> 1) as i64 ^ -((value & 1) as i64),
        (8 | 9, Wire::Fixed64(bytes)) => i64::from_le_bytes(bytes),
        (10, Wire::Fixed64(bytes)) => f64::from_le_bytes(bytes) as i64,
        (11, Wire::Fixed32(bytes)) => u32::from_le_bytes(bytes).into(),
        (12, Wire::Fixed32(bytes)) => i32::from_le_bytes(bytes).into(),
        // Unsigned, as in HAProxy.
        (13, Wire::Fixed32(bytes)) => (f32::from_le_bytes(bytes) as i32 as u32).into(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 1: 150, 2: -5, 3: 3.75, 9: { 1: 42, 2: "in" }, 9: { 7: 9 }, 4: -2.5
    const MESSAGE: &[u8] = &[
        8, 0x96, 1, 16, 0xfb, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 25, 0, 0, 0, 0, 0,
        0, 0x0e, 0x40, 74, 6, 8, 42, 18, 2, b'i', b'n', 74, 2, 56, 9, 37, 0, 0, 0x20, 0xc0,
    ];

    /// The numbers are those of HAProxy 2.6.12.
    #[test]
    fn fields_are_found_by_their_path_and_read_by_their_type() {
        let kind = |name: &str| TYPES.split(' ').position(|known| known == name).unwrap() as i64;
        let read =
            |at: &str, name: &str| number(MESSAGE, &path(at.as_bytes()).unwrap(), kind(name));
        for (at, name, value) in [
            ("1", "int32", 150),
            ("1", "sint32", 75),
            ("2", "int64", -5),
            ("2", "sint64", -9_223_372_036_854_775_806),
            ("3", "double", 3),
            ("3", "fixed64", 4_615_626_668_101_337_088),
            ("4", "float", 4_294_967_294),
            ("4", "sfixed32", -1_071_644_672),
            ("9.1", "int32", 42),
            ("9.7", "int32", 9),
        ] {
            assert_eq!(read(at, name), Some(value), "{at} {name}");
        }
        for (at, name) in [("1", "double"), ("8", "int32"), ("9.3", "int32"), ("1.1", "int32")] {
            assert_eq!(read(at, name), None, "{at} {name}");
        }
        assert_eq!(raw(MESSAGE, &[9, 2]).unwrap(), b"in");
        assert_eq!(raw(MESSAGE, &[1]).unwrap(), [0x96, 1]);
    }

    #[test]
    fn truncated_messages_and_invalid_paths_yield_nothing() {
        for end in 0..MESSAGE.len() - 5 {
            assert_eq!(raw(&MESSAGE[..end], &[4]), None, "{end}");
        }
        assert_eq!(raw(&[0xff; 20], &[1]), None);
        assert_eq!(path(b"1.2."), None);
        let framed = [&[0, 0, 0, 0, 2][..], &[8, 1, 9]].concat();
        assert_eq!(unframed(&framed).next(), Some(&[8, 1][..]));
        assert_eq!(unframed(&framed[..7].repeat(2)).collect::<Vec<_>>(), [[8, 1]; 2]);
        assert_eq!(unframed(&framed[..6]).next(), None);
        assert_eq!(unframed(&framed[..4]).next(), None);
    }
}
