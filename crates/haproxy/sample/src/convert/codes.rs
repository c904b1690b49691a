//! Hexadecimal, base64 and URL encoding.

use base64::engine::general_purpose::{NO_PAD, PAD};
use base64::engine::{Config as _, GeneralPurpose};
use base64::{Engine as _, alphabet};

/// Decodes two hexadecimal digits.
pub(crate) fn byte_of_hex(digits: &[u8]) -> Option<u8> {
    let [high, low] = digits else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    Some((digit(*high)? * 16 + digit(*low)?) as u8)
}

/// Decodes an even number of hexadecimal digits.
pub fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    text.chunks(2).map(byte_of_hex).collect()
}

/// Encodes bytes as upper-case hexadecimal digits.
pub(crate) fn to_hex(bytes: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    bytes
        .iter()
        .flat_map(|byte| [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]])
        .collect()
}

/// Base64 with mandatory padding. Like HAProxy, it ignores the unused bits of the last digit.
pub(crate) const STANDARD: &GeneralPurpose =
    &GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
/// Base64url without padding, for URLs and tokens. It ignores the unused bits too.
pub(crate) const URL: &GeneralPurpose =
    &GeneralPurpose::new(&alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

pub(crate) fn to_base64(bytes: &[u8], engine: &GeneralPurpose) -> Vec<u8> {
    engine.encode(bytes).into_bytes()
}

/// Encodes standard base64, as in HTTP and e-mail.
pub fn encode_base64(bytes: &[u8]) -> Vec<u8> {
    to_base64(bytes, STANDARD)
}

/// Decodes standard base64, as in HTTP and e-mail.
pub fn base64(text: &[u8]) -> Option<Vec<u8>> {
    from_base64(text, STANDARD)
}

/// Decodes base64url (RFC 4648, section 5).
pub fn url_base64(text: &[u8]) -> Option<Vec<u8>> {
    from_base64(text, URL)
}

/// Decodes base64. Where padding is not required, up to two `=` may follow, whatever the length.
pub(crate) fn from_base64(mut text: &[u8], engine: &GeneralPurpose) -> Option<Vec<u8>> {
    if !engine.config().encode_padding() {
        text = text.strip_suffix(b"==").or_else(|| text.strip_suffix(b"=")).unwrap_or(text);
    }
    engine.decode(text).ok()
}

/// Percent-encodes everything except letters, digits and `-._~`.
pub(crate) fn url_encode(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for &byte in text {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            out.push(byte);
        } else {
            out.push(b'%');
            out.extend(to_hex(&[byte]));
        }
    }
    out
}

/// Decodes percent escapes. `+` is a space in a form, or after the first `?`. `None`: an escape is invalid.
pub(crate) fn url_decode(text: &[u8], form: bool) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    let (mut rest, mut query) = (text, form);
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        out.push(match byte {
            b'%' => {
                let digits = rest.get(..2)?;
                rest = &rest[2..];
                byte_of_hex(digits)?
            }
            b'+' if query => b' ',
            other => other,
        });
        query |= byte == b'?';
    }
    Some(out)
}

/// Writes a variable-length integer of SPOE and the peers protocol: one byte up to 239, otherwise four bits and then
/// seven in each further byte.
pub fn put_number(mut value: u64, out: &mut Vec<u8>) {
    if value < 240 {
        return out.push(value as u8);
    }
    out.push(value as u8 | 0xf0);
    value = (value - 240) >> 4;
    while value >= 128 {
        out.push(value as u8 | 0x80);
        value = (value - 128) >> 7;
    }
    out.push(value as u8);
}

/// Takes a number in the encoding of [`put_number`] from the start of `input`. `None`: it is truncated or too long.
pub fn take_number(input: &mut &[u8]) -> Option<u64> {
    let mut value = u64::from(*input.split_off_first()?);
    if value < 240 {
        return Some(value);
    }
    for shift in (4..u64::BITS).step_by(7) {
        let byte = u64::from(*input.split_off_first()?);
        value = value.wrapping_add(byte << shift);
        if byte < 128 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_is_mandatory_in_base64_and_optional_in_base64url() {
        for (text, standard, url) in [
            ("", Some(""), Some("")),
            ("YQ==", Some("a"), Some("a")),
            ("YR==", Some("a"), Some("a")),
            ("YQ=", None, Some("a")),
            ("YQ", None, Some("a")),
            ("YWJj=", None, Some("abc")),
            ("Pj4+", Some(">>>"), None),
            ("Pj4-", None, Some(">>>")),
            ("YQ===", None, None),
            ("YWJjY", None, None),
            ("YQ==YQ==", None, None),
            ("YWJj\n", None, None),
        ] {
            assert_eq!(base64(text.as_bytes()), standard.map(Vec::from), "{text}");
            assert_eq!(url_base64(text.as_bytes()), url.map(Vec::from), "{text}");
        }
    }
}
