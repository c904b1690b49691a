//! Converts between HTTP/2 or HTTP/3 header lists (RFC 9113, section 8; RFC 9114, section 4) and the proxy's heads.
//! An accepted message must mean the same to every recipient, whatever its HTTP version.

use std::borrow::Cow;
use std::ops::Range;

use super::hpack::HeaderList;
use crate::h1::{self, Framing, Parsed, text_end};
use crate::list::is_token;
use crate::{Head, Version, list};

/// Why a message is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageError {
    /// The message is malformed for HTTP/2 or HTTP/3: the stream is reset.
    Malformed,
    /// The message is well-formed but is invalid HTTP: a request gets a 400.
    BadRequest,
}

use MessageError::{BadRequest, Malformed};

/// The pseudo-headers of a message.
#[derive(Default)]
struct PseudoHeaders<'a> {
    method: Option<&'a [u8]>,
    scheme: Option<&'a [u8]>,
    authority: Option<&'a [u8]>,
    path: Option<&'a [u8]>,
    /// The protocol of an extended `CONNECT` (RFC 8441).
    protocol: Option<&'a [u8]>,
    status: Option<&'a [u8]>,
}

impl<'a> PseudoHeaders<'a> {
    /// Each must be known, occur once, and precede all regular headers.
    fn read(headers: &'a HeaderList) -> Result<Self, MessageError> {
        let mut start = Self::default();
        let mut has_regular = false;
        for (name, value) in headers.iter() {
            let slot = match name {
                b":method" => &mut start.method,
                b":scheme" => &mut start.scheme,
                b":authority" => &mut start.authority,
                b":path" => &mut start.path,
                b":protocol" => &mut start.protocol,
                b":status" => &mut start.status,
                [b':', ..] => return Err(Malformed),
                _ => {
                    has_regular = true;
                    continue;
                }
            };
            if has_regular || slot.replace(value).is_some() {
                return Err(Malformed);
            }
        }
        Ok(start)
    }
}

/// Whether the text is a lowercase token within the length limit.
fn is_name(text: &[u8]) -> bool {
    const IS_VALID: [bool; 256] =
        byte_class!(|byte| h1::is_token(byte) && !byte.is_ascii_uppercase());
    // Nearly all names are valid, so scanning every byte is faster than branching after each.
    (1..=h1::MAX_NAME_LENGTH).contains(&text.len())
        && text.iter().fold(true, |is_valid, &byte| is_valid & IS_VALID[usize::from(byte)])
}

/// Whether the text is a host with an optional port, without user information, commas or delimiters.
fn is_authority(text: &[u8]) -> bool {
    // Most token characters and a few others. Envoy may send a cluster name: `outbound|80||a.example`.
    const IS_VALID: [bool; 256] = byte_class!(|byte| match byte {
        b'(' | b')' | b';' | b'=' | b':' | b'[' | b']' => true,
        b'#' | b'^' | b'`' => false,
        _ => h1::is_token(byte),
    });
    text.iter().all(|&byte| IS_VALID[usize::from(byte)])
}

/// A gRPC client with several addresses lists them all. Only the first is forwarded, because rules and servers might
/// use different parts of a list.
fn first_of_addresses<'a>(authority: &'a [u8], headers: &HeaderList) -> &'a [u8] {
    let Some(comma) = memchr::memchr(b',', authority) else { return authority };
    let is_grpc = headers
        .iter()
        .any(|(name, value)| name == b"content-type" && value.starts_with(b"application/grpc"));
    let is_list = comma > 0 && authority.split(|&byte| byte == b',').all(is_authority);
    if is_grpc && is_list { &authority[..comma] } else { authority }
}

fn is_scheme(text: &[u8]) -> bool {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    text.first().is_some_and(u8::is_ascii_alphabetic) && text.iter().all(is_valid)
}

/// Whether the text is a path with its query, or the `*` of `OPTIONS`. Spaces and line ends would end it in HTTP/1, and
/// fragments must not be sent to servers.
fn is_path(text: &[u8]) -> bool {
    const IS_VALID: [bool; 256] = byte_class!(|byte| byte > b' ' && !matches!(byte, b'#' | 0x7f));
    (text.first() == Some(&b'/') || text == b"*")
        && text.iter().all(|&byte| IS_VALID[usize::from(byte)])
}

/// Whether this is a connection-specific HTTP/1 header.
fn is_connection_specific(name: &[u8]) -> bool {
    matches!(
        name,
        b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade"
    )
}

/// Whether the recipient would treat a message with this header as malformed.
fn is_forbidden(name: &[u8], value: &[u8]) -> bool {
    is_connection_specific(name) || name == b"te" && value != b"trailers"
}

/// Adds all regular headers to a head that already has [their text](Head::take_lines). Cookies are joined, because
/// HTTP/1 allows only one `Cookie` header.
fn add_headers(headers: &HeaderList, head: &mut Head, skip_host: bool) -> Result<(), MessageError> {
    let text = headers.text();
    // The joined cookie line, at the end of the head's text.
    let mut cookies: Option<Range<usize>> = None;
    for (name, value) in headers.ranges() {
        let (word, whole) = (&text[name.clone()], &text[value.clone()]);
        if word.first() == Some(&b':') {
            continue;
        }
        if !is_name(word) || is_connection_specific(word) || text_end(whole, 0) < whole.len() {
            return Err(Malformed);
        }
        let trimmed = list::trim(whole);
        let before = whole.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
        let value = value.start + before..value.start + before + trimmed.len();
        match word {
            b"te" if head.status() == 0 && trimmed != b"trailers" => return Err(Malformed),
            b"host" if skip_host => {}
            b"cookie" if head.status() == 0 => match &mut cookies {
                Some(line) => line.end = head.put_parts(&[b"; ", trimmed]).end,
                None => cookies = Some(head.put_parts(&[b"cookie: ", trimmed])),
            },
            _ => head.push_header(name, value),
        }
    }
    if let Some(Range { start, end }) = cookies {
        head.put_parts(&[b"\r\n"]);
        head.push_header(start..start + "cookie".len(), start + "cookie: ".len()..end);
    }
    Ok(())
}

/// A placeholder for the WebSocket key, which HTTP/2 does not use. The code that forwards the request generates one.
pub const PLACEHOLDER_KEY: &[u8; 24] = b"AAAAAAAAAAAAAAAAAAAAAA==";

/// Builds a request head. `ended`: there is no body.
pub(crate) fn request(
    headers: &HeaderList,
    ended: bool,
    version: Version,
    head: &mut Head,
) -> Result<Parsed, MessageError> {
    let start = PseudoHeaders::read(headers)?;
    let (Some(method), None) = (start.method, start.status) else { return Err(Malformed) };
    let authority = first_of_addresses(start.authority.unwrap_or_default(), headers);
    let tunnel = method == b"CONNECT" && start.protocol.is_none();
    // As in HAProxy, the target is a full URL only in HTTP/2.
    let whole = !authority.is_empty() && version == Version::Http2 && !tunnel;
    let (scheme, path) = if tunnel {
        if authority.is_empty() || start.scheme.is_some() || start.path.is_some() {
            return Err(Malformed);
        }
        (&b""[..], &b""[..])
    } else {
        let (Some(scheme), Some(path)) = (start.scheme, start.path) else { return Err(Malformed) };
        if !is_path(path) || start.protocol.is_some() && method != b"CONNECT" {
            return Err(Malformed);
        }
        if !is_scheme(scheme) {
            return Err(BadRequest);
        }
        (scheme, if path == b"*" && whole { b"" } else { path })
    };
    if !is_token(method) || !is_authority(authority) {
        return Err(BadRequest);
    }
    // The target and `Host` get the same spelling of the authority.
    let named = if whole { h1::without_default_port(scheme, authority) } else { authority };
    let around = "://host: \r\n".len() + method.len();
    head.take_lines(headers.text(), version, 2 * named.len() + scheme.len() + path.len() + around);
    let method = head.put_parts(&[if start.protocol.is_some() { b"GET" } else { method }]);
    let target = match whole {
        true => head.put_parts(&[scheme, b"://", named, path]),
        false if tunnel => head.put_parts(&[named]),
        false => head.put_parts(&[path]),
    };
    head.set_start_line(method, target, 0);
    if version == Version::Http3 {
        let hosts = || headers.iter().filter(|(name, _)| *name == b"host").map(|(_, value)| value);
        // `:authority` or `Host` is required, and they must match if both are present (RFC 9114, section 4.3.1).
        let named = !authority.is_empty() || hosts().any(|host| !host.is_empty());
        if !named
            || start.authority.is_some()
                && hosts().any(|host| !host.eq_ignore_ascii_case(authority))
        {
            return Err(Malformed);
        }
    }
    if !authority.is_empty() {
        head.add(b"host", named);
    }
    add_headers(headers, head, !authority.is_empty())?;
    if let Some(protocol) = start.protocol {
        // A protocol name with an optional version: `SPDY/3.1`.
        if !protocol.splitn(2, |&byte| byte == b'/').all(is_token) || h1::offers_http2(protocol) {
            return Err(BadRequest);
        }
        head.add(b"connection", b"upgrade");
        head.add(b"upgrade", protocol);
        // Another proxy may have forwarded its client's key. Servers reject two keys.
        if protocol.eq_ignore_ascii_case(b"websocket") && !head.has(b"sec-websocket-key") {
            head.add(b"sec-websocket-key", PLACEHOLDER_KEY);
        }
    }
    let parsed = h1::check_request(head, whole)
        // An invalid length is a framing error (RFC 9113, section 8.1.1).
        .map_err(|_| if h1::has_valid_length(head) { BadRequest } else { Malformed })?;
    framed(parsed, ended)
}

/// Builds the head of a response to a request with this method. `upgrade`: the request asked for another protocol.
pub(super) fn response(
    headers: &HeaderList,
    ended: bool,
    (method, upgrade): (&[u8], bool),
    head: &mut Head,
) -> Result<Parsed, MessageError> {
    let start = PseudoHeaders::read(headers)?;
    let status = match start.status {
        Some(&[a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9']) => {
            [a, b, c].iter().fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'))
        }
        _ => return Err(Malformed),
    };
    let request_only = [start.method, start.scheme, start.authority, start.path, start.protocol];
    // There is no 101 in HTTP/2.
    if status == 101 || request_only != [None; 5] {
        return Err(Malformed);
    }
    let is_upgraded = upgrade && status / 100 == 2;
    head.take_lines(headers.text(), Version::Http2, 0);
    head.set_start_line(0..0, 0..0, if is_upgraded { 101 } else { status });
    add_headers(headers, head, false)?;
    if is_upgraded {
        head.add(b"connection", b"upgrade");
    }
    let parsed = h1::check_response(head, method).map_err(|_| Malformed)?;
    match parsed.framing {
        _ if parsed.upgrade => Ok(parsed),
        // A response that cannot have a body may still declare a length.
        Framing::None => Ok(Parsed { keep_alive: true, ..parsed }),
        _ => framed(parsed, ended),
    }
}

/// Determines the framing. A body without a length lasts until the stream ends, and is chunked in HTTP/1.
fn framed(parsed: Parsed, ended: bool) -> Result<Parsed, MessageError> {
    let framing = match (parsed.framing, ended) {
        (Framing::Length(1..), true) => return Err(Malformed),
        (_, true) => Framing::None,
        // A length of 0 does not apply to the upgraded protocol.
        (_, false) if parsed.upgrade => Framing::None,
        (length @ Framing::Length(_), false) => length,
        (_, false) => Framing::Chunked,
    };
    Ok(Parsed { framing, keep_alive: true, ..parsed })
}

/// Writes the headers of a response; `put` takes a name and its value.
pub(crate) fn write_response(head: &Head, mut put: impl FnMut(&[u8], &[u8])) {
    let status = if head.status() == 101 { 200 } else { head.status() };
    put(b":status", &h1::status_digits(status));
    for (name, value) in head.headers() {
        if !is_forbidden(name, value) {
            // Rules may leave space around a value, which makes the message malformed (RFC 9113, section 8.2.1).
            put(name, list::trim(value));
        }
    }
}

/// The protocol that a request wants to upgrade to. `Upgrade` counts only with `Connection: upgrade`. HTTP/2 allows one
/// protocol, so of a list this is the first, which the client prefers.
pub fn protocol(head: &Head) -> Option<&[u8]> {
    let is_requested = head.all(b"connection").any(|value| list::has(value, b"upgrade"));
    let offered = head.get(b"upgrade").filter(|value| is_requested && !value.is_empty())?;
    Some(list::words(offered).next().unwrap_or(offered))
}

/// Writes the headers of a request. `scheme` applies if the target has none.
pub(super) fn write_request(head: &Head, scheme: &[u8], mut put: impl FnMut(&[u8], &[u8])) {
    let target = head.target();
    let tunnel = head.method() == b"CONNECT";
    let protocol = protocol(head);
    let absolute = crate::url::scheme_end(target);
    // A rule that leaves only a path does not change the scheme: Kestrel refuses `https` without TLS.
    let scheme = if head.was_http() { &b"http"[..] } else { scheme };
    let (scheme, authority) = match absolute {
        Some(end) => {
            let rest = &target[end + 3..];
            let length = rest.iter().position(|byte| matches!(byte, b'/' | b'?'));
            (&target[..end], &rest[..length.unwrap_or(rest.len())])
        }
        None => (scheme, if tunnel { target } else { b"" }),
    };
    let method = if protocol.is_some() { b"CONNECT" } else { head.method() };
    put(b":method", method);
    if !tunnel {
        put(b":scheme", scheme);
        put(b":path", &crate::url::without_host(head));
    }
    // As in HAProxy, `Host` stays a regular header if the client sent only a path: servers may look for it, and another
    // proxy's rules would see a full URL instead of that path.
    let keeps_host_header =
        absolute.is_none() && method != b"CONNECT" && head.version() != Version::Http3;
    // Only a rule can add a second `Host`. As in HAProxy, that one becomes the authority.
    let host = if keeps_host_header { head.get(b"host") } else { head.all(b"host").next_back() };
    let authority = host.filter(|_| !tunnel).unwrap_or(authority);
    if !authority.is_empty() {
        put(if keeps_host_header { b"host" } else { b":authority" }, authority);
    }
    if let Some(protocol) = protocol {
        put(b":protocol", protocol);
    }
    for (name, value) in head.headers() {
        if !(is_forbidden(name, value) || name == b"host") {
            put(name, list::trim(value));
        }
    }
}

/// Converts trailers to HTTP/1 header lines, without those that affect framing or routing.
pub(crate) fn trailers(headers: &HeaderList, out: &mut Vec<u8>) -> Result<(), MessageError> {
    let mut head = Head::from_pool();
    head.take_lines(headers.text(), Version::Http2, 0);
    add_headers(headers, &mut head, true)?;
    if headers.iter().any(|(name, _)| name.first() == Some(&b':')) {
        return Err(Malformed);
    }
    out.reserve(headers.text().len());
    for (name, value) in head.headers().filter(|(name, _)| *name != b"content-length") {
        crate::head::write_header(name, value, out);
    }
    head.recycle();
    Ok(())
}

/// Writes trailers that are given as HTTP/1 header lines.
pub(crate) fn write_trailers(lines: &[u8], mut put: impl FnMut(&[u8], &[u8])) {
    for line in lines.split(|&byte| byte == b'\n') {
        if let Some(colon) = line.iter().position(|&byte| byte == b':') {
            let mut name = Cow::Borrowed(&line[..colon]);
            if name.iter().any(u8::is_ascii_uppercase) {
                name.to_mut().make_ascii_lowercase();
            }
            let value = line[colon + 1..].trim_ascii();
            if !is_forbidden(&name, value) {
                put(&name, value);
            }
        }
    }
}
