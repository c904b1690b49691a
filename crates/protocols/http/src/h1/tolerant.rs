//! Parses response heads that are evaluated and never forwarded: those of Keepalived's checks and of webhooks.
//!
//! No second parser sees these bytes, so ambiguous framing does no harm, and a sloppy server must not fail a check that
//! it passes with Keepalived. The body is read with [`Body::tolerant`](super::Body::tolerant). Never use this module
//! for a message that is forwarded.

use super::{Framing, headers};
use crate::{Head, Version};

/// The code in a status line such as `HTTP/1.1 200 OK`, with or without its line end. The reason phrase is optional.
/// As in Keepalived, the first word is ignored: RTSP, SIP and SHOUTcast servers are checked this way too.
pub fn status(line: &[u8]) -> Option<u16> {
    let line = line.strip_suffix(b"\r\n").or_else(|| line.strip_suffix(b"\n")).unwrap_or(line);
    let space = line.iter().position(|&byte| byte == b' ')?;
    let code = line[space..].trim_ascii_start().split(|&byte| byte == b' ').next()?;
    let status = headers::number(code).filter(|status| code.len() == 3 && *status >= 100)?;
    Some(status as u16)
}

/// Fills `head` with the status and the headers, as far as `input` goes. The status is 0 if the first line has none.
/// Lines without a colon and continuation lines are skipped.
///
/// Returns the length of the head, or `None` if `input` ends before the empty line.
pub fn parse_response(input: &[u8], head: &mut Head) -> Option<usize> {
    head.clear();
    let mut lines = input.split_inclusive(|&byte| byte == b'\n');
    let first = lines.next()?;
    head.begin_response(status(first).unwrap_or(0), b"", Version::Http11);
    let mut length = first.len();
    for line in lines {
        length += line.len();
        if matches!(line, b"\n" | b"\r\n") {
            return Some(length);
        }
        if let Some(colon) = line.iter().position(|&byte| byte == b':')
            && !line[0].is_ascii_whitespace()
        {
            head.add(line[..colon].trim_ascii(), line[colon + 1..].trim_ascii());
        }
    }
    None
}

/// Where the body of a response to `GET` or `POST` ends (RFC 9112, section 6.3). As in Keepalived, a length that is not
/// a number or contradicts another one is ignored: the body then ends with the connection.
pub fn framing(head: &Head) -> Framing {
    if matches!(head.status(), 100..200 | 204 | 304) {
        return Framing::None;
    }
    let elements = |name: &'static [u8]| {
        head.all(name).flat_map(|value| value.split(|&byte| byte == b',')).map(<[u8]>::trim_ascii)
    };
    if let Some(coding) = elements(b"transfer-encoding").next_back() {
        let is_chunked = coding.eq_ignore_ascii_case(b"chunked");
        return if is_chunked { Framing::Chunked } else { Framing::UntilClose };
    }
    let mut lengths = elements(b"content-length").map(headers::number);
    match lengths.next().flatten() {
        Some(first) if lengths.all(|other| other == Some(first)) => Framing::Length(first),
        _ => Framing::UntilClose,
    }
}

/// Whether the last line of a trailer section is empty, apart from any number of CRs.
pub(super) fn ends_trailers(section: &[u8]) -> bool {
    let mut before_line_feed = section.iter().rev().skip(1);
    before_line_feed.find(|&&byte| byte != b'\r').is_none_or(|&byte| byte == b'\n')
}

/// The size in a chunk line. It may have any white space around it.
pub(super) fn chunk_size(line: &[u8]) -> Option<u64> {
    let digits = line.split(|&byte| byte == b';').next()?.trim_ascii();
    let digits = std::str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    u64::from_str_radix(digits, 16).ok()
}
