//! Writes format items as CBOR (RFC 8949): in hexadecimal digits, or with the flag `bin` as bytes. Lengths are
//! indefinite where they are in HAProxy.

use super::Flags;
use super::structured::Item;
use crate::convert::codes::to_hex;

const UNSIGNED: u8 = 0x00;
const NEGATIVE: u8 = 0x20;
const BYTES: u8 = 0x40;
const TEXT: u8 = 0x60;
const ARRAY: u8 = 0x80;
const MAP: u8 = 0xa0;
/// Added to a major type whose content ends with [`BREAK`].
const INDEFINITE: u8 = 31;
const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const BREAK: u8 = 0xff;

/// The start and the end of a map.
pub(super) fn map(flags: Flags) -> [Vec<u8>; 2] {
    [MAP | INDEFINITE, BREAK].map(|byte| if flags.binary { vec![byte] } else { to_hex(&[byte]) })
}

/// Writes an item. A missing value is `null`.
pub(super) fn write(item: &Item<'_>, flags: Flags, out: &mut Vec<u8>) {
    let start = out.len();
    match item {
        Item::Null | Item::Text([]) => out.push(NULL),
        Item::Int(number @ 0..) => head(UNSIGNED, number.unsigned_abs(), out),
        Item::Int(number) => head(NEGATIVE, number.unsigned_abs() - 1, out),
        Item::Bool(yes) => out.push(if *yes { TRUE } else { FALSE }),
        // Decoders refuse a whole document for one text that is not UTF-8, and clients choose such values.
        Item::Text(text) if str::from_utf8(text).is_err() => string(BYTES, text, out),
        Item::Text(text) => string(TEXT, text, out),
        Item::Message(text) => indefinite(TEXT, text, out),
        Item::Binary(bytes) => indefinite(BYTES, bytes, out),
        Item::List(texts) => {
            out.push(ARRAY | INDEFINITE);
            texts.iter().for_each(|text| indefinite(TEXT, text, out));
            out.push(BREAK);
        }
    }
    if !flags.binary {
        let digits = to_hex(&out[start..]);
        out.truncate(start);
        out.extend(digits);
    }
}

/// Writes a major type with its argument, in the shortest form.
fn head(major: u8, argument: u64, out: &mut Vec<u8>) {
    let (info, length) = match argument {
        0..24 => (argument as u8, 0),
        24..=0xff => (24, 1),
        0x100..=0xffff => (25, 2),
        0x1_0000..=0xffff_ffff => (26, 4),
        _ => (27, 8),
    };
    out.push(major | info);
    out.extend_from_slice(&argument.to_be_bytes()[8 - length..]);
}

fn string(major: u8, bytes: &[u8], out: &mut Vec<u8>) {
    head(major, bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn indefinite(major: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(major | INDEFINITE);
    if !bytes.is_empty() {
        string(major, bytes, out);
    }
    out.push(BREAK);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(item: &Item<'_>) -> String {
        let mut out = Vec::new();
        write(item, Flags::default(), &mut out);
        String::from_utf8(out).unwrap()
    }

    /// From RFC 8949, appendix A.
    #[test]
    fn integers_have_the_shortest_form() {
        for (number, encoded) in [
            (23, "17"),
            (24, "1818"),
            (1000, "1903E8"),
            (1_000_000, "1A000F4240"),
            (1_000_000_000_000, "1B000000E8D4A51000"),
            (-1, "20"),
            (-1000, "3903E7"),
            (i64::MIN, "3B7FFFFFFFFFFFFFFF"),
        ] {
            assert_eq!(hex(&Item::Int(number)), encoded);
        }
    }

    #[test]
    fn text_that_is_not_utf8_is_a_byte_string() {
        assert_eq!(hex(&Item::Text("ü".as_bytes())), "62C3BC");
        assert_eq!(hex(&Item::Text(b"\xfc")), "41FC");
    }
}
