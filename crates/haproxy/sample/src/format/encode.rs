//! Quoting and escaping of values in log lines and headers.

use std::io::Write as _;
use std::net::IpAddr;

use super::Flags;
use crate::convert::codes::to_hex;

/// Bytes that are written as `#XX`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unsafe {
    /// In request lines: unprintable bytes, `"` and `#`.
    Line,
    /// In captured headers: also `{`, `|` and `}`.
    Capture,
}

impl Unsafe {
    fn has(self, byte: u8) -> bool {
        !(32..127).contains(&byte)
            || matches!(byte, b'"' | b'#')
            || (self == Self::Capture && matches!(byte, b'{' | b'|' | b'}'))
    }
}

/// Writes an integer in decimal. Log lines have many, and `std::fmt` takes ten times as long.
pub fn decimal(value: i64, out: &mut Vec<u8>) {
    let (mut digits, mut first, mut rest) = ([0; 20], 20, value.unsigned_abs());
    loop {
        first -= 1;
        digits[first] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.extend((value < 0).then_some(b'-'));
    out.extend_from_slice(&digits[first..]);
}

/// Writes an IP address.
pub fn ip(ip: IpAddr, out: &mut Vec<u8>) {
    let IpAddr::V4(ip) = ip else {
        // Writing to memory cannot fail.
        return drop(write!(out, "{ip}"));
    };
    for (index, part) in ip.octets().into_iter().enumerate() {
        out.extend((index > 0).then_some(b'.'));
        decimal(part.into(), out);
    }
}

/// Writes a text. A missing or empty one is `-` in logs, or `""` with quotes.
pub(super) fn text(text: Option<&[u8]>, flags: Flags, out: &mut Vec<u8>) {
    let text = text.unwrap_or_default();
    if text.is_empty() {
        return match flags {
            Flags { quote: true, .. } => out.extend_from_slice(b"\"\""),
            Flags { may_be_empty: true, .. } => {}
            _ => out.push(b'-'),
        };
    }
    quoted(flags, out, |out| escaped(text, flags, out));
}

/// Copies a text in runs, and lets `replace` write each byte for which `is_special` holds.
pub(super) fn replacing(
    mut text: &[u8],
    out: &mut Vec<u8>,
    is_special: impl Fn(u8) -> bool,
    replace: impl Fn(u8, &mut Vec<u8>),
) {
    while let Some(index) = text.iter().position(|byte| is_special(*byte)) {
        out.extend_from_slice(&text[..index]);
        replace(text[index], out);
        text = &text[index + 1..];
    }
    out.extend_from_slice(text);
}

/// Whether the flag `E` puts a backslash before this byte.
fn needs_backslash(byte: u8, flags: Flags) -> bool {
    flags.escape && matches!(byte, b'"' | b'\\' | b']')
}

fn escaped(text: &[u8], flags: Flags, out: &mut Vec<u8>) {
    replacing(
        text,
        out,
        |byte| needs_backslash(byte, flags),
        |byte, out| out.extend([b'\\', byte]),
    );
}

/// Writes the bytes for which `is_unsafe` holds as `mark` and two hexadecimal digits.
fn encoded(text: &[u8], mark: u8, is_unsafe: impl Fn(u8) -> bool, flags: Flags, out: &mut Vec<u8>) {
    let is_special = |byte| is_unsafe(byte) || needs_backslash(byte, flags);
    replacing(text, out, is_special, |byte, out| {
        if is_unsafe(byte) {
            out.push(mark);
            out.extend(to_hex(&[byte]));
        } else {
            out.extend([b'\\', byte]);
        }
    });
}

/// Encloses the output of `write` in quotes, if the flag `Q` is set.
pub(super) fn quoted(flags: Flags, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend(flags.quote.then_some(b'"'));
    write(out);
    out.extend(flags.quote.then_some(b'"'));
}

/// Writes text from a message, with unsafe bytes as `#XX`.
pub(super) fn message(text: &[u8], bad: Unsafe, flags: Flags, out: &mut Vec<u8>) {
    encoded(text, b'#', |byte| bad.has(byte), flags, out);
}

/// Writes a value for a header or a body, with control characters other than tab as `%XX`, and without quotes.
pub(super) fn header(text: &[u8], flags: Flags, out: &mut Vec<u8>) {
    encoded(text, b'%', |byte| matches!(byte, 0..=8 | 10..=31 | 127), flags, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_bytes_are_replaced_at_the_start_in_a_row_and_at_the_end() {
        let flags = Flags { escape: true, ..Flags::default() };
        let input = b"\"a]\\\nbc#";
        let mut out = [Vec::new(), Vec::new(), Vec::new()];
        text(Some(input), flags, &mut out[0]);
        message(input, Unsafe::Line, flags, &mut out[1]);
        header(input, flags, &mut out[2]);
        let expected = ["\\\"a\\]\\\\\nbc#", r"#22a\]\\#0Abc#23", r#"\"a\]\\%0Abc#"#];
        assert_eq!(out, expected.map(str::as_bytes));
    }

    #[test]
    fn numbers_and_addresses_match_std_formatting() {
        for value in [0, 7, -1, 10, -4096, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            decimal(value, &mut out);
            assert_eq!(String::from_utf8_lossy(&out), value.to_string());
        }
        for address in ["192.0.2.255", "0.10.100.1", "2001:db8::1"] {
            let mut out = Vec::new();
            ip(address.parse().unwrap(), &mut out);
            assert_eq!(String::from_utf8_lossy(&out), address);
        }
    }
}
