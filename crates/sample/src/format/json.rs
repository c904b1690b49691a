//! Format items with the `json` flag, and their names: `%(status:sint)ST`.

use std::cell::Cell;
use std::io::Write as _;

use super::alias::Alias;
use super::encode::{decimal, replacing};
use super::{Flags, Part};
use crate::inputs::Inputs;
use crate::value::{Type, Value};

/// Reads `(name)` or `(name:type)` at the beginning of a text: the name, the type, and what follows.
pub(super) fn label(text: &str) -> Option<(&str, Option<Type>, &str)> {
    let (inside, rest) = text.strip_prefix('(')?.split_once(')')?;
    let (name, kind) = match inside.split_once(':') {
        None => (inside, None),
        Some((name, "str")) => (name, Some(Type::Text)),
        Some((name, "sint")) => (name, Some(Type::Int)),
        Some((name, "bool")) => (name, Some(Type::Bool)),
        Some(_) => return None,
    };
    let is_name = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
    let word = rest.split(|it: char| !it.is_ascii_alphanumeric()).next().unwrap_or_default();
    let is_part = rest.starts_with(['{', '[']) || Alias::from_name(word).is_some();
    (is_name && is_part).then_some((name, kind, rest))
}

/// `%{+json}o`: one object of the parts that have names. `names` has their places, in order.
pub(super) fn object(parts: Vec<Part>, names: &[(usize, &str)], general: Flags) -> Vec<Part> {
    let text = |text: &str| Part::Text(text.as_bytes().into());
    let (mut names, mut all) = (names.iter().peekable(), vec![text("{")]);
    for (place, mut part) in parts.into_iter().enumerate() {
        let Some((_, name)) = names.next_if(|(at, _)| *at == place) else { continue };
        if let Part::Alias(_, flags) | Part::Expression(_, flags) = &mut part {
            (flags.json, flags.utf8) = (true, flags.utf8 || general.utf8);
        }
        let comma = if all.len() > 1 { ", " } else { "" };
        all.extend([text(&format!("{comma}\"{name}\": ")), part]);
    }
    all.push(text("}"));
    all
}

/// Writes what an expression has found. Nothing is an empty string, as in HAProxy 3.2.
pub(super) fn value(found: Option<Value<'_>>, flags: Flags, out: &mut Vec<u8>) {
    let found = found.and_then(|value| match flags.kind {
        Some(kind) => value.cast(kind),
        None if matches!(value, Value::Int(_) | Value::Bool(_)) => Some(value),
        None => value.cast(Type::Text),
    });
    match found {
        Some(Value::Int(number)) => decimal(number, out),
        Some(Value::Bool(yes)) => out.extend_from_slice(if yes { b"true" } else { b"false" }),
        other => string(&other.map(Value::into_bytes).unwrap_or_default(), flags, out),
    }
}

/// Writes an alias.
pub(super) fn alias(alias: Alias, inputs: &Inputs<'_>, flags: Flags, out: &mut Vec<u8>) {
    // With quotes, texts differ from numbers, and what is missing from `-`.
    thread_local! {
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    // Taken, not borrowed: `%ID` renders another format.
    let mut written = BUFFER.take();
    written.clear();
    alias.write(inputs, Flags { quote: true, escape: false, ..flags }, &mut written);
    convert(alias, &written, flags, out);
    BUFFER.set(written);
}

/// Turns what an alias has written with quotes into JSON.
fn convert(alias: Alias, written: &[u8], flags: Flags, out: &mut Vec<u8>) {
    if written.is_empty() {
        return out.extend_from_slice(b"null");
    }
    if matches!(alias, Alias::RequestHeadersClf | Alias::ResponseHeadersClf) {
        // Captured quotes are `#22`.
        for (place, text) in written.split(|byte| *byte == b'"').skip(1).step_by(2).enumerate() {
            out.extend_from_slice(if place == 0 { b"[" } else { b", " });
            string(if text.is_empty() { b"-" } else { text }, flags, out);
        }
        return out.push(b']');
    }
    let number = std::str::from_utf8(written).ok().and_then(|text| text.parse().ok());
    match (written, number.filter(|_| !(flags.hex && alias.has_hex()))) {
        (_, Some(number)) => value(Some(Value::Int(number)), flags, out),
        ([b'"', text @ .., b'"'] | text, None) => string(text, flags, out),
    }
}

/// A string of printable ASCII; with `utf8` also of what is printable beyond it.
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
