//! Writes heads and chunk sizes.

use std::borrow::Cow;

use crate::{Head, Version};

/// Writes a head with lowercase header names.
pub fn write_head(head: &Head, out: &mut Vec<u8>) {
    Writer::default().write(head, out);
}

/// Writes heads for peers that require a certain case in header names (`h1-case-adjust`).
#[derive(Clone, Copy, Debug, Default)]
pub struct Writer<'a> {
    /// Pairs of a lowercase name and the spelling to send.
    pub case: &'a [(String, String)],
}

impl Writer<'_> {
    /// Writes a head, including the empty line.
    pub fn write(&self, head: &Head, out: &mut Vec<u8>) {
        // Reserve once for the whole head.
        out.reserve(head.text_length() + 16);
        let version: &[u8] =
            if head.version() == Version::Http10 { b"HTTP/1.0" } else { b"HTTP/1.1" };
        if head.status() == 0 {
            out.extend_from_slice(head.method());
            out.push(b' ');
            out.extend_from_slice(&target(head));
            out.push(b' ');
            out.extend_from_slice(version);
        } else {
            let [a, b, c] = status_digits(head.status());
            out.extend_from_slice(version);
            out.extend_from_slice(&[b' ', a, b, c, b' ']);
            out.extend_from_slice(head.reason());
        }
        out.extend_from_slice(b"\r\n");
        if self.case.is_empty() {
            head.write_headers(out);
        } else {
            for (name, value) in head.headers() {
                crate::head::write_header(self.name(name), value, out);
            }
        }
        out.extend_from_slice(b"\r\n");
    }

    fn name<'n>(&'n self, name: &'n [u8]) -> &'n [u8] {
        let found = self.case.iter().find(|(lower, _)| lower.as_bytes() == name);
        found.map_or(name, |(_, wanted)| wanted.as_bytes())
    }
}

pub(crate) fn status_digits(status: u16) -> [u8; 3] {
    [status / 100, status / 10, status].map(|value| b'0' + (value % 10) as u8)
}

/// The target to send. An HTTP/2 target loses its scheme and host, because HTTP/1 servers use `Host`.
fn target(head: &Head) -> Cow<'_, [u8]> {
    let target = head.target();
    let is_literal = head.version() != Version::Http2 || head.has_whole_target();
    if is_literal || head.method() == b"CONNECT" {
        return Cow::Borrowed(target);
    }
    crate::url::without_host(head)
}

/// Writes a chunk size line. CRLF must follow the data. Size 0 ends the body, and is followed by trailers or an empty
/// line.
pub fn write_chunk_size(size: u64, out: &mut Vec<u8>) {
    let digits = (u64::BITS - size.leading_zeros()).div_ceil(4).max(1);
    for digit in (0..digits).rev() {
        out.push(b"0123456789abcdef"[(size >> (digit * 4)) as usize & 15]);
    }
    out.extend_from_slice(b"\r\n");
}
