//! Hexadecimal, base64 and URL encoding.

/// The byte that two hexadecimal digits make.
pub(crate) fn byte_of_hex(digits: &[u8]) -> Option<u8> {
    let [high, low] = digits else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    Some((digit(*high)? * 16 + digit(*low)?) as u8)
}

/// Bytes from an even number of hexadecimal digits.
pub fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    text.chunks(2).map(byte_of_hex).collect()
}

/// Bytes as hexadecimal digits, upper case.
pub(crate) fn to_hex(bytes: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    bytes
        .iter()
        .flat_map(|byte| [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]])
        .collect()
}

/// The last two letters of base64, and whether `=` fills it up.
pub(crate) type Base64 = (&'static [u8; 2], bool);
/// The usual one.
pub(crate) const STANDARD: Base64 = (b"+/", true);
/// For URLs and tokens.
pub(crate) const URL: Base64 = (b"-_", false);

/// Bytes as base64.
pub(crate) fn to_base64(bytes: &[u8], (last, pad): Base64) -> Vec<u8> {
    let letter = |bits: u32| match (bits & 63) as u8 {
        bits @ 0..26 => b'A' + bits,
        bits @ 26..52 => b'a' + bits - 26,
        bits @ 52..62 => b'0' + bits - 52,
        bits => last[usize::from(bits - 62)],
    };
    let mut out = Vec::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let byte = |at: usize| u32::from(chunk.get(at).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        for at in 0..4 {
            if at <= chunk.len() {
                out.push(letter(bits >> (18 - 6 * at)));
            } else if pad {
                out.push(b'=');
            }
        }
    }
    out
}

/// Bytes as base64, as HTTP and mail have it.
pub fn in_base64(bytes: &[u8]) -> Vec<u8> {
    to_base64(bytes, STANDARD)
}

/// Bytes from base64 as HTTP and mail have it.
pub fn base64(text: &[u8]) -> Option<Vec<u8>> {
    from_base64(text, STANDARD)
}

/// Bytes as base64 without signs that mean something in a URL, as signed tokens have it.
pub fn in_url_base64(bytes: &[u8]) -> String {
    to_base64(bytes, URL).into_iter().map(char::from).collect()
}

/// Bytes from base64 as [`in_url_base64`] has it.
pub fn url_base64(text: &[u8]) -> Option<Vec<u8>> {
    from_base64(text, URL)
}

/// Bytes from base64. `None`: it is none.
pub(crate) fn from_base64(text: &[u8], (last, pad): Base64) -> Option<Vec<u8>> {
    let end = text.iter().rposition(|&byte| byte != b'=').map_or(0, |at| at + 1);
    let fill = text.len() - end;
    if fill > 2 || end % 4 == 1 || (pad && !text.len().is_multiple_of(4)) {
        return None;
    }
    let mut out = Vec::with_capacity(end * 3 / 4);
    for chunk in text[..end].chunks(4) {
        let mut bits = 0;
        for at in 0..4 {
            bits <<= 6;
            bits |= match chunk.get(at) {
                None => 0,
                Some(byte @ b'A'..=b'Z') => u32::from(byte - b'A'),
                Some(byte @ b'a'..=b'z') => u32::from(byte - b'a') + 26,
                Some(byte @ b'0'..=b'9') => u32::from(byte - b'0') + 52,
                Some(byte) => last.iter().position(|it| it == byte)? as u32 + 62,
            };
        }
        out.extend_from_slice(&bits.to_be_bytes()[1..chunk.len()]);
    }
    Some(out)
}

/// Text with all but letters, digits and `-._~` escaped.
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

/// Text without escapes. `+` is a space in a form, or after the first `?`. `None`: an escape is broken.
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

/// Writes a number as SPOE and the peers protocol have it: one byte up to 239, else four bits and then seven in
/// each byte that follows.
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
