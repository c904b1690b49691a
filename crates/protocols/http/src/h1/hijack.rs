//! The only request with a body that may ask for a protocol upgrade: the one that opens a `docker exec` tunnel.
//!
//! Some servers expect no body after `Upgrade` and parse it as the next request, starting at any packet boundary.
//! They do so before they respond, so waiting for a 101 is no protection. The whole body is inspected before
//! anything is forwarded.

use super::headers::number;
use crate::{Head, Version, list};

/// Clients send a few dozen bytes.
const MAX_BODY: u64 = 512;

/// The body length, if this is such a request. Conflicting lengths are rejected later.
pub(super) fn body_length(head: &Head) -> Option<usize> {
    let is_tcp_upgrade = head.method() == b"POST"
        && head.has(b"upgrade")
        && head.all(b"upgrade").all(|value| value.eq_ignore_ascii_case(b"tcp"))
        && head.all(b"connection").any(|value| list::has(value, b"upgrade"))
        && head.version() == Version::Http11
        && !head.has(b"transfer-encoding")
        // The client would wait for `100 Continue` before it sends the body.
        && !head.has(b"expect");
    if !is_tcp_upgrade {
        return None;
    }
    let length = number(head.get(b"content-length")?)?;
    (1..=MAX_BODY).contains(&length).then_some(length as usize)
}

/// Whether no part of the body can be a request: it is one line in braces, without a path.
pub(super) fn is_harmless(body: &[u8]) -> bool {
    let line = body.strip_suffix(b"\n").unwrap_or(body);
    line.starts_with(b"{")
        && line.ends_with(b"}")
        && line.iter().all(|&byte| matches!(byte, b' '..=b'~') && !b"/\\%".contains(&byte))
}
