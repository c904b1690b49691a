//! Non-UTF-8 bytes in configuration words (`"\xE0"`). Words are strings, so each such byte is represented by a
//! reserved character until the word is converted to a value.

use std::borrow::Cow;

/// The code point for byte 0. Only those for bytes from 0x80 on are used.
const FIRST: u32 = 0xf700;

/// Encodes bytes as text, reversibly. Bytes that spell one of the reserved characters, as a client may send in a map
/// key, are encoded too.
pub fn hide(bytes: &[u8]) -> String {
    let hidden = |byte: u8| char::from_u32(FIRST + u32::from(byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let valid = chunk.valid();
        if valid.as_bytes().contains(&0xef) {
            for character in valid.chars() {
                match u32::from(character).checked_sub(FIRST) {
                    Some(0x80..=0xff) => {
                        text.extend(character.to_string().bytes().filter_map(hidden));
                    }
                    _ => text.push(character),
                }
            }
        } else {
            text.push_str(valid);
        }
        text.extend(chunk.invalid().iter().copied().filter_map(hidden));
    }
    text
}

/// The inverse of [`hide`].
pub fn show(text: &[u8]) -> Cow<'_, [u8]> {
    // The characters are 0xEF 0x9E 0x80 to 0xEF 0x9F 0xBF in UTF-8.
    let is_hidden = |part: &[u8]| matches!(part, [0xef, 0x9e | 0x9f, 0x80..=0xbf, ..]);
    if !text.contains(&0xef) {
        return Cow::Borrowed(text);
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, after)) = rest.split_first() {
        if is_hidden(rest) {
            bytes.push((rest[1] - 0x9e) * 0x40 + rest[2]);
            rest = &rest[3..];
        } else {
            bytes.push(*first);
            rest = after;
        }
    }
    Cow::Owned(bytes)
}

/// Replaces the reserved characters with escapes such as `\xE0`, for regular expressions.
pub fn escaped(text: &str) -> String {
    if text.is_ascii() {
        return text.to_owned();
    }
    let mut after_backslash = false;
    let one = |character: char| {
        let backslash = if after_backslash { "" } else { "\\" };
        after_backslash = character == '\\' && !after_backslash;
        match u32::from(character).checked_sub(FIRST) {
            Some(byte @ 0x80..=0xff) => format!("{backslash}x{byte:02x}"),
            _ => character.to_string(),
        }
    };
    text.chars().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arbitrary_bytes_round_trip() {
        let odd: Vec<u8> =
            (0..=255).chain(*b"\xc3\xa4\xef\xbf\xbd-\xe0-\xff\xef\x9f\x83").collect();
        assert_eq!(*show(hide(&odd).as_bytes()), odd);
        assert!(matches!(show("ä".as_bytes()), Cow::Borrowed(_)));
        assert_eq!(hide("ä\u{fffd}".as_bytes()), "ä\u{fffd}");
    }
}
