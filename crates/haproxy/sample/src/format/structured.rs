//! Format items with the flag `json` or `cbor`: their names, as in `%(status:sint)ST`, and their typed values.

use std::cell::Cell;

use super::alias::Alias;
use super::{Flags, Part, cbor, json};
use crate::inputs::Inputs;
use crate::value::{Type, Value};

/// How typed values are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Json,
    Cbor,
}

/// The typed value of an item.
pub(super) enum Item<'a> {
    /// An alias that has nothing to list.
    Null,
    Int(i64),
    Bool(bool),
    /// Empty if the value is missing.
    Text(&'a [u8]),
    /// Text from a request line or from captures.
    Message(&'a [u8]),
    Binary(&'a [u8]),
    /// Captures.
    List(Vec<&'a [u8]>),
}

impl Item<'_> {
    fn write(&self, flags: Flags, out: &mut Vec<u8>) {
        match flags.encoding {
            Some(Encoding::Cbor) => cbor::write(self, flags, out),
            _ => json::write(self, flags, out),
        }
    }
}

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

/// `%{+json}o`, `%{+cbor}o`: one object of the parts that have names. `names` has their indexes, in order.
pub(super) fn object(parts: Vec<Part>, names: &[(usize, &str)], general: Flags) -> Vec<Part> {
    let is_cbor = general.encoding == Some(Encoding::Cbor);
    let text = |text: Vec<u8>| Part::Text(text.into());
    let [start, end] = if is_cbor { cbor::map(general) } else { [b"{".to_vec(), b"}".to_vec()] };
    let (mut names, mut all) = (names.iter().peekable(), vec![text(start)]);
    for (index, mut part) in parts.into_iter().enumerate() {
        let Some((_, name)) = names.next_if(|(at, _)| *at == index) else { continue };
        if let Part::Alias(_, flags) | Part::Expression(_, flags) = &mut part {
            (flags.encoding, flags.binary) = (general.encoding, general.binary);
            flags.utf8 |= general.utf8;
        }
        let mut key = if is_cbor || all.len() == 1 { Vec::new() } else { b", ".to_vec() };
        Item::Text(name.as_bytes()).write(general, &mut key);
        if !is_cbor {
            key.extend_from_slice(b": ");
        }
        all.extend([text(key), part]);
    }
    all.push(text(end));
    all
}

/// Writes the result of an expression.
pub(super) fn value(found: Option<Value<'_>>, flags: Flags, out: &mut Vec<u8>) {
    let has_binary = flags.encoding == Some(Encoding::Cbor);
    let found = found.and_then(|value| match (flags.kind, value.kind()) {
        (Some(kind), _) => value.cast(kind),
        (None, Type::Int | Type::Bool) => Some(value),
        (None, Type::Binary) if has_binary => Some(value),
        (None, _) => value.cast(Type::Text),
    });
    match found {
        Some(Value::Int(number)) => Item::Int(number).write(flags, out),
        Some(Value::Bool(yes)) => Item::Bool(yes).write(flags, out),
        Some(value) if value.kind() == Type::Binary => {
            Item::Binary(&value.into_binary()).write(flags, out);
        }
        other => Item::Text(&other.map(Value::into_bytes).unwrap_or_default()).write(flags, out),
    }
}

/// Writes an alias.
pub(super) fn alias(alias: Alias, inputs: &Inputs<'_>, flags: Flags, out: &mut Vec<u8>) {
    // Quoting distinguishes strings from numbers, and a missing value from `-`.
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

/// Writes the typed value of what an alias has written with quotes.
fn convert(alias: Alias, written: &[u8], flags: Flags, out: &mut Vec<u8>) {
    let number = std::str::from_utf8(written).ok().and_then(|text| text.parse().ok());
    if let Some(number) = number.filter(|_| !(flags.hex && alias.has_hex())) {
        return value(Some(Value::Int(number)), flags, out);
    }
    let ([b'"', text @ .., b'"'] | text) = written;
    let item = match alias {
        _ if written.is_empty() => Item::Null,
        Alias::RequestHeadersClf | Alias::ResponseHeadersClf => {
            // Captured quotes are `#22`.
            let texts = written.split(|byte| *byte == b'"').skip(1).step_by(2);
            Item::List(texts.map(|text| if text.is_empty() { b"-" } else { text }).collect())
        }
        _ if alias.is_captures() || alias.is_of_request_line() => Item::Message(text),
        _ => Item::Text(text),
    };
    item.write(flags, out);
}
