//! Quoting and escaping of values in log lines and headers.

use std::io::Write as _;
use std::net::IpAddr;

use super::Flags;
use crate::convert::codes::to_hex;

/// Bytes that are written as `#XX`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unsafe {
    /// Of start lines: what does not print, and `"` and `#`.
    Line,
    /// Of captured fields: also `{`, `|` and `}`.
    Capture,
}

impl Unsafe {
    fn has(self, byte: u8) -> bool {
        !(32..127).contains(&byte)
            || matches!(byte, b'"' | b'#')
            || (self == Self::Capture && matches!(byte, b'{' | b'|' | b'}'))
    }
}

/// A whole number in decimal digits. Log lines are full of them, and the standard library's way through
/// a formatter takes ten times as long.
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

/// An address.
pub fn ip(ip: IpAddr, out: &mut Vec<u8>) {
    let IpAddr::V4(ip) = ip else {
        // Writing to memory cannot fail.
        return drop(write!(out, "{ip}"));
    };
    for (place, part) in ip.octets().into_iter().enumerate() {
        out.extend((place > 0).then_some(b'.'));
        decimal(part.into(), out);
    }
}

/// A text as it is. Nothing is `-` in logs, or `""` with quotes.
pub(super) fn text(text: Option<&[u8]>, flags: Flags, out: &mut Vec<u8>) {
    let text = text.unwrap_or_default();
    if text.is_empty() {
        return match flags {
            Flags { quote: true, .. } => out.extend_from_slice(b"\"\""),
            Flags { may_be_empty: true, .. } => {}
            _ => out.push(b'-'),
        };
    }
    quoted(flags, out, |out| {
        if flags.escape {
            text.iter().for_each(|&byte| escaped(byte, out));
        } else {
            out.extend_from_slice(text);
        }
    });
}

fn escaped(byte: u8, out: &mut Vec<u8>) {
    if matches!(byte, b'"' | b'\\' | b']') {
        out.push(b'\\');
    }
    out.push(byte);
}

/// Puts quotes round what `write` writes, if they are wanted.
pub(super) fn quoted(flags: Flags, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend(flags.quote.then_some(b'"'));
    write(out);
    out.extend(flags.quote.then_some(b'"'));
}

/// A text from a message, in which some bytes are written as `#XX`.
pub(super) fn message(text: &[u8], bad: Unsafe, flags: Flags, out: &mut Vec<u8>) {
    for &byte in text {
        if bad.has(byte) {
            out.push(b'#');
            out.extend(to_hex(&[byte]));
        } else if flags.escape {
            escaped(byte, out);
        } else {
            out.push(byte);
        }
    }
}

/// A value in a header or a body: control characters but tabs are written as `%XX`. Quotes are for logs.
pub(super) fn header(text: &[u8], flags: Flags, out: &mut Vec<u8>) {
    for &byte in text {
        if matches!(byte, 0..=8 | 10..=31 | 127) {
            out.push(b'%');
            out.extend(to_hex(&[byte]));
        } else if flags.escape {
            escaped(byte, out);
        } else {
            out.push(byte);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_addresses_are_as_the_library_writes_them() {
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
