//! The headers that determine body framing and connection reuse. They are normalised so that the next parser cannot
//! interpret them differently.

use super::{Framing, Malformed, Parsed, host};
use crate::{Head, Version, list, spelling};

/// The `Content-Length` with which both sides of SSTP, the Windows VPN protocol, open their tunnel.
const SSTP_LENGTH: u64 = u64::MAX;

/// The parsed values of these headers.
#[derive(Default)]
struct FramingHeaders {
    length: Option<u64>,
    /// `Transfer-Encoding` is present, and is exactly `chunked`.
    chunked: bool,
    close: bool,
    keep_alive: bool,
    /// `Connection: upgrade`.
    upgrade: bool,
    /// An `Upgrade` header.
    protocol: bool,
    websocket: bool,
    /// There is a plausible `Sec-WebSocket-Key`: 16 bytes in base64.
    websocket_key: bool,
    expects_continue: bool,
    /// The index of the first `Host` header. Valid only during the scan.
    host: Option<usize>,
    /// `Host` is not clearly a single host.
    ambiguous_host: bool,
}

enum Change {
    Keep,
    Remove,
    Replace(Vec<u8>),
}

/// `host_matches`: the target is known to match `Host`. `harmless`: the whole body was inspected and holds no request.
pub(super) fn request(
    head: &mut Head,
    length: usize,
    lenient: bool,
    host_matches: bool,
    harmless: bool,
) -> Result<Parsed, Malformed> {
    let mut found = read(head, length)?;
    if found.protocol
        && !harmless
        && (found.chunked || found.length.is_some_and(|length| length > 0))
    {
        // The start of the new protocol would be ambiguous: some servers expect no body, and parse it as the next
        // request. `Connection` is not checked, because they also accept `upgrade` in `Proxy-Connection`.
        head.remove(b"upgrade");
        (found.upgrade, found.protocol) = (false, false);
    }
    if found.upgrade && found.websocket && !found.websocket_key {
        return Err(Malformed::new("a WebSocket upgrade without Sec-WebSocket-Key", length));
    }
    if head.method() == b"PRI" {
        return Err(Malformed::new("HTTP/2 is not enabled here", length));
    }
    if found.length == Some(SSTP_LENGTH) && head.method() != b"SSTP_DUPLEX_POST" {
        // A server might parse it as -1.
        return Err(Malformed::new("Content-Length is too large", length));
    }
    if found.ambiguous_host && !lenient {
        return Err(Malformed::new(host::AMBIGUOUS, length));
    }
    let connect = head.method() == b"CONNECT";
    if !host_matches && (connect || head.target().first() != Some(&b'/')) {
        // Preceding headers may have been removed since the scan.
        let host = head.headers().position(|(name, _)| name == b"host");
        host::check(head, host, lenient).map_err(|what| Malformed::new(what, length))?;
    }
    let mut parsed = Parsed {
        length,
        framing: Framing::None,
        keep_alive: found.allows_keep_alive(head),
        closes_for_two_lengths: found.closes_for_two_lengths(head),
        upgrade: connect || found.upgrade && found.protocol,
        expects_continue: found.expects_continue && head.version() >= Version::Http11,
    };
    if connect {
        // Framing headers are meaningless here, and would mislead the next parser. The following bytes belong to the
        // tunnel if the server accepts it, and otherwise to the next request.
        remove_framing(head);
    } else if found.chunked {
        parsed.framing = Framing::Chunked;
    } else if let Some(length) = found.length {
        parsed.framing = Framing::Length(length);
    }
    Ok(parsed)
}

pub(super) fn response(
    head: &mut Head,
    length: usize,
    to_method: &[u8],
) -> Result<Parsed, Malformed> {
    let found = read(head, length)?;
    let status = head.status();
    if status == 101 && !found.upgrade {
        return Err(Malformed::new("a 101 without `Connection: upgrade`", length));
    }
    if status == 101 && head.all(b"upgrade").any(offers_http2) {
        // The server has found that name in a token that we parsed differently.
        return Err(Malformed::new("an unrequested upgrade to HTTP/2", length));
    }
    let upgrade = status == 101 || to_method == b"CONNECT" && status / 100 == 2;
    let mut parsed = Parsed {
        length,
        framing: Framing::None,
        keep_alive: !upgrade && found.allows_keep_alive(head),
        closes_for_two_lengths: !upgrade && found.closes_for_two_lengths(head),
        upgrade,
        expects_continue: false,
    };
    // A tunnel has no length, but `Content-Length: 0` is allowed and some clients wait for it.
    let empty = status == 200 && found.length == Some(0) && !found.chunked;
    if (upgrade && !empty) || status < 200 || status == 204 {
        remove_framing(head);
    }
    if upgrade {
        parsed.framing = Framing::UntilClose;
    } else if status < 200 || matches!(status, 204 | 304) || to_method == b"HEAD" {
        parsed.framing = Framing::None;
    } else if found.chunked {
        parsed.framing = Framing::Chunked;
    } else if let Some(length) = found.length {
        parsed.framing = Framing::Length(length);
    } else {
        parsed.framing = Framing::UntilClose;
        parsed.keep_alive = false;
    }
    Ok(parsed)
}

fn remove_framing(head: &mut Head) {
    head.retain(|name, _| !matches!(name, b"content-length" | b"transfer-encoding"));
}

impl FramingHeaders {
    /// Whether another message may follow. It may not after a message with two lengths, or after chunks in HTTP/1.0,
    /// which does not define them: the peer may see a different message boundary.
    fn allows_keep_alive(&self, head: &Head) -> bool {
        let is_requested = if head.version() == Version::Http10 {
            self.keep_alive && !self.chunked
        } else {
            !(self.chunked && self.length.is_some())
        };
        is_requested && !self.close
    }

    fn closes_for_two_lengths(&self, head: &Head) -> bool {
        self.chunked && self.length.is_some() && !self.close && head.version() != Version::Http10
    }
}

/// Scans all headers once, removing duplicates and normalising unusual forms.
fn read(head: &mut Head, at: usize) -> Result<FramingHeaders, Malformed> {
    let mut found = FramingHeaders::default();
    let mut index = 0;
    while index < head.len() {
        let (name, value) = head.header(index);
        let change = match name {
            b"content-length" => content_length(value, &mut found, at)?,
            b"transfer-encoding" => transfer_encoding(value, &mut found, at)?,
            b"connection" => connection(value, &mut found),
            b"host" if head.status() == 0 => match found.host {
                None => {
                    found.host = Some(index);
                    found.ambiguous_host = host::is_ambiguous(value);
                    Change::Keep
                }
                Some(first) if head.header(first).1.eq_ignore_ascii_case(value) => Change::Remove,
                Some(_) => return Err(Malformed::new("conflicting Host headers", at)),
            },
            b"upgrade" if head.status() == 0 && offers_http2(value) => {
                let rest = list::without(value, HTTP2);
                found.protocol |= !rest.is_empty();
                found.websocket |= list::has(value, b"websocket");
                if rest.is_empty() { Change::Remove } else { Change::Replace(rest) }
            }
            b"upgrade" => {
                found.protocol = true;
                found.websocket |= list::has(value, b"websocket");
                Change::Keep
            }
            b"sec-websocket-key" => {
                found.websocket_key |= value.len() == 24;
                Change::Keep
            }
            b"te" if head.status() == 0 => trailers(value),
            b"expect" => {
                found.expects_continue |= value.eq_ignore_ascii_case(b"100-continue");
                Change::Keep
            }
            // A server that reads `Content_Length` as `Content-Length` would end the body elsewhere.
            _ if spelling::is_same(name, b"content-length") => Change::Remove,
            _ if spelling::is_same(name, b"transfer-encoding") => Change::Remove,
            _ => Change::Keep,
        };
        match change {
            Change::Keep => index += 1,
            Change::Remove => head.remove_at(index),
            Change::Replace(value) => {
                head.replace(index, &value);
                index += 1;
            }
        }
    }
    if found.chunked && found.length.is_some() {
        head.remove(b"content-length");
    }
    Ok(found)
}

/// The `Upgrade` tokens for HTTP/2. They are never forwarded, because requests in such a tunnel would bypass all rules.
/// Clients that offer them (Java's does by default) continue with HTTP/1.1.
const HTTP2: &[&[u8]] = &[b"h2c", b"h2"];

/// Whether a value of `Upgrade` offers [`HTTP2`].
pub(crate) fn offers_http2(value: &[u8]) -> bool {
    HTTP2.iter().any(|name| list::has(value, name))
}

/// Whether all `Content-Length` headers hold the same number.
pub(crate) fn has_valid_length(head: &Head) -> bool {
    let mut found = FramingHeaders::default();
    head.all(b"content-length").all(|value| content_length(value, &mut found, 0).is_ok())
}

/// Digits only. The same number may appear several times. It is forwarded once, without leading zeros: some parsers
/// read those as octal.
fn content_length(
    value: &[u8],
    found: &mut FramingHeaders,
    at: usize,
) -> Result<Change, Malformed> {
    let first = found.length.is_none();
    let mut parts = 0;
    for part in value.split(|&byte| byte == b',') {
        let Some(length) = number(list::trim(part)) else {
            return Err(Malformed::new("Content-Length is not a number", at));
        };
        if found.length.is_some_and(|before| before != length) {
            return Err(Malformed::new("conflicting Content-Length headers", at));
        }
        found.length = Some(length);
        parts += 1;
    }
    Ok(match found.length {
        _ if !first => Change::Remove,
        Some(length) if parts > 1 || matches!(value, [b'0', _, ..]) => {
            Change::Replace(length.to_string().into_bytes())
        }
        _ => Change::Keep,
    })
}

pub(super) fn number(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits
        .iter()
        .try_fold(0_u64, |sum, &digit| {
            let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
            sum.checked_mul(10)?.checked_add(digit)
        })
        .filter(|&sum| sum <= i64::MAX as u64 || sum == SSTP_LENGTH)
}

/// Accepts only a single `chunked`.
fn transfer_encoding(
    value: &[u8],
    found: &mut FramingHeaders,
    at: usize,
) -> Result<Change, Malformed> {
    if value == b"chunked" && !found.chunked {
        found.chunked = true;
        return Ok(Change::Keep);
    }
    let mut others = false;
    let mut last = false;
    // An empty last element is allowed, and dropped.
    for coding in value.strip_suffix(b",").unwrap_or(value).split(|&byte| byte == b',') {
        if last || found.chunked {
            return Err(Malformed::new("a Transfer-Encoding after `chunked`", at));
        }
        last = list::trim(coding).eq_ignore_ascii_case(b"chunked");
        others |= !last;
    }
    if !last {
        // Even if a later header adds `chunked`, this coding cannot be forwarded.
        return Err(Malformed::new("a Transfer-Encoding that does not end in `chunked`", at));
    }
    if others {
        let what = "a Transfer-Encoding in addition to `chunked`";
        return Err(Malformed { status: 422, ..Malformed::new(what, at) });
    }
    found.chunked = true;
    Ok(Change::Replace(b"chunked".to_vec()))
}

/// Keeps only `trailers` in `TE`: the server would apply any other coding, and the proxy supports none.
fn trailers(value: &[u8]) -> Change {
    match list::words(value).any(|word| word == b"trailers") {
        true if value == b"trailers" => Change::Keep,
        true => Change::Replace(b"trailers".to_vec()),
        false => Change::Remove,
    }
}

/// Removes the hop-by-hop tokens `close` and `keep-alive`. Other tokens are forwarded.
fn connection(value: &[u8], found: &mut FramingHeaders) -> Change {
    if value == b"keep-alive" {
        found.keep_alive = true;
        return Change::Remove;
    }
    let mut has_hop_token = false;
    for word in list::words(value) {
        if word.eq_ignore_ascii_case(b"close") {
            found.close = true;
            has_hop_token = true;
        } else if word.eq_ignore_ascii_case(b"keep-alive") {
            found.keep_alive = true;
            has_hop_token = true;
        } else if word.eq_ignore_ascii_case(b"upgrade") {
            found.upgrade = true;
        }
    }
    if !has_hop_token {
        return Change::Keep;
    }
    let rest = list::without(value, &[b"close", b"keep-alive"]);
    if rest.is_empty() { Change::Remove } else { Change::Replace(rest) }
}
