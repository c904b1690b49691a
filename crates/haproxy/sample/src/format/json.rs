//! Writes format items as JSON.

use std::io::Write as _;

use super::Flags;
use super::encode::{decimal, replacing};
use super::structured::Item;

/// Writes an item. A missing value is an empty string, as in HAProxy.
pub(super) fn write(item: &Item<'_>, flags: Flags, out: &mut Vec<u8>) {
    match item {
        Item::Null => out.extend_from_slice(b"null"),
        Item::Int(number) => decimal(*number, out),
        Item::Bool(yes) => out.extend_from_slice(if *yes { b"true" } else { b"false" }),
        Item::Text(text) | Item::Message(text) | Item::Binary(text) => string(text, flags, out),
        Item::List(texts) => {
            out.push(b'[');
            for (index, text) in texts.iter().enumerate() {
                if index > 0 {
                    out.extend_from_slice(b", ");
                }
                string(text, flags, out);
            }
            out.push(b']');
        }
    }
}

/// Writes a string of printable ASCII; with `utf8`, printable non-ASCII characters stay unescaped too.
fn string(text: &[u8], flags: Flags, out: &mut Vec<u8>) {
    out.push(b'"');
    if flags.utf8 && !text.is_ascii() {
        for chunk in text.utf8_chunks() {
            chunk.valid().chars().for_each(|it| character(it, it >= '\u{a0}', out));
            bytes(chunk.invalid(), out);
        }
    } else {
        bytes(text, out);
    }
    out.push(b'"');
}

/// Writes each byte as one character.
fn bytes(text: &[u8], out: &mut Vec<u8>) {
    let is_special = |byte| matches!(byte, ..b' ' | b'"' | b'\\' | 0x7f..);
    replacing(text, out, is_special, |byte, out| character(byte.into(), false, out));
}

fn character(character: char, as_it_is: bool, out: &mut Vec<u8>) {
    match character {
        '"' | '\\' => out.extend([b'\\', character as u8]),
        ' '..='~' => out.push(character as u8),
        '\n' => out.extend(b"\\n"),
        '\r' => out.extend(b"\\r"),
        '\t' => out.extend(b"\\t"),
        _ if as_it_is => out.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
        // Writing to memory cannot fail.
        _ => drop(write!(out, "\\u{:04X}", u32::from(character))),
    }
}
