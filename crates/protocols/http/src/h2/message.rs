//! Converts between HTTP/2 or HTTP/3 header lists (RFC 9113, section 8; RFC 9114, section 4) and the proxy's heads.
//! An accepted message must mean the same to every recipient, whatever its HTTP version.

use std::borrow::Cow;
use std::ops::Range;

use super::hpack::Fields;
use crate::h1::{self, Framing, Parsed, text_end};
use crate::list::is_token;
use crate::{Head, Version, list};

/// Why a message is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// Not HTTP/2 or HTTP/3: the stream is reset.
    Broken,
    /// It is, but no HTTP: a request is answered with 400.
    Refused,
}

use Flaw::{Broken, Refused};

/// What stands before the fields of a request.
#[derive(Default)]
struct Start<'a> {
    method: Option<&'a [u8]>,
    scheme: Option<&'a [u8]>,
    authority: Option<&'a [u8]>,
    path: Option<&'a [u8]>,
    /// What an extended `CONNECT` asks for (RFC 8441).
    protocol: Option<&'a [u8]>,
    status: Option<&'a [u8]>,
}

impl<'a> Start<'a> {
    /// Each once, each before all other fields, and no unknown ones.
    fn read(fields: &'a Fields) -> Result<Self, Flaw> {
        let mut start = Self::default();
        let mut over = false;
        for (name, value) in fields.iter() {
            let slot = match name {
                b":method" => &mut start.method,
                b":scheme" => &mut start.scheme,
                b":authority" => &mut start.authority,
                b":path" => &mut start.path,
                b":protocol" => &mut start.protocol,
                b":status" => &mut start.status,
                [b':', ..] => return Err(Broken),
                _ => {
                    over = true;
                    continue;
                }
            };
            if over || slot.replace(value).is_some() {
                return Err(Broken);
            }
        }
        Ok(start)
    }
}

/// A token in lower case, not too long.
fn is_name(text: &[u8]) -> bool {
    const FITS: [bool; 256] = byte_class!(|byte| h1::is_token(byte) && !byte.is_ascii_uppercase());
    // Nearly all names fit: to look at every byte is faster than to decide after each.
    (1..=h1::LONGEST_NAME).contains(&text.len())
        && text.iter().fold(true, |fits, &byte| fits & FITS[usize::from(byte)])
}

/// A host with or without a port. No user, no list, nothing that could end it.
fn is_authority(text: &[u8]) -> bool {
    // Most of what a token may hold, and a little more. Envoy may send the name of a cluster: `outbound|80||a.example`.
    const FITS: [bool; 256] = byte_class!(|byte| match byte {
        b'(' | b')' | b';' | b'=' | b':' | b'[' | b']' => true,
        b'#' | b'^' | b'`' => false,
        _ => h1::is_token(byte),
    });
    text.iter().all(|&byte| FITS[usize::from(byte)])
}

/// A client of gRPC that was given several addresses names them all. Only the first one goes on: of a list, rules and
/// servers might take different parts.
fn first_of_addresses<'a>(authority: &'a [u8], fields: &Fields) -> &'a [u8] {
    let Some(comma) = memchr::memchr(b',', authority) else { return authority };
    let is_grpc = fields
        .iter()
        .any(|(name, value)| name == b"content-type" && value.starts_with(b"application/grpc"));
    let is_list = comma > 0 && authority.split(|&byte| byte == b',').all(is_authority);
    if is_grpc && is_list { &authority[..comma] } else { authority }
}

fn is_scheme(text: &[u8]) -> bool {
    let fits = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    text.first().is_some_and(u8::is_ascii_alphabetic) && text.iter().all(fits)
}

/// A path with its query, or the `*` of `OPTIONS`. Spaces and line ends would end it in HTTP/1, and what
/// follows a `#` is not for servers.
fn is_path(text: &[u8]) -> bool {
    const FITS: [bool; 256] = byte_class!(|byte| byte > b' ' && !matches!(byte, b'#' | 0x7f));
    (text.first() == Some(&b'/') || text == b"*")
        && text.iter().all(|&byte| FITS[usize::from(byte)])
}

/// Fields that say something about a connection of HTTP/1.
fn is_of_connection(name: &[u8]) -> bool {
    matches!(
        name,
        b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade"
    )
}

/// Fields that make a message malformed for who gets it.
fn is_forbidden(name: &[u8], value: &[u8]) -> bool {
    is_of_connection(name) || name == b"te" && value != b"trailers"
}

/// Gives a head that has [their text](Head::take_lines) all fields but those that [`Start`] has read. Cookies become
/// one field: HTTP/1 has no more.
fn place(fields: &Fields, head: &mut Head, skip_host: bool) -> Result<(), Flaw> {
    let text = fields.text();
    // The line of the cookies, at the end of the head's text.
    let mut cookies: Option<Range<usize>> = None;
    for (name, value) in fields.places() {
        let (word, whole) = (&text[name.clone()], &text[value.clone()]);
        if word.first() == Some(&b':') {
            continue;
        }
        if !is_name(word) || is_of_connection(word) || text_end(whole, 0) < whole.len() {
            return Err(Broken);
        }
        let trimmed = list::trim(whole);
        let before = whole.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
        let value = value.start + before..value.start + before + trimmed.len();
        match word {
            b"te" if head.status() == 0 && trimmed != b"trailers" => return Err(Broken),
            b"host" if skip_host => {}
            b"cookie" if head.status() == 0 => match &mut cookies {
                Some(line) => line.end = head.put_parts(&[b"; ", trimmed]).end,
                None => cookies = Some(head.put_parts(&[b"cookie: ", trimmed])),
            },
            _ => head.place_field(name, value),
        }
    }
    if let Some(Range { start, end }) = cookies {
        head.put_parts(&[b"\r\n"]);
        head.place_field(start..start + "cookie".len(), start + "cookie: ".len()..end);
    }
    Ok(())
}

/// In the place of a key for WebSocket, which HTTP/2 does not need: who sends the request on writes one.
pub const NO_KEY: &[u8; 24] = b"AAAAAAAAAAAAAAAAAAAAAA==";

/// Makes a head of a request. `ended`: there is no body.
pub(crate) fn request(
    fields: &Fields,
    ended: bool,
    version: Version,
    head: &mut Head,
) -> Result<Parsed, Flaw> {
    let start = Start::read(fields)?;
    let (Some(method), None) = (start.method, start.status) else { return Err(Broken) };
    let authority = first_of_addresses(start.authority.unwrap_or_default(), fields);
    let tunnel = method == b"CONNECT" && start.protocol.is_none();
    // As HAProxy, which has the whole URL with HTTP/2 only.
    let whole = !authority.is_empty() && version == Version::Http2 && !tunnel;
    let (scheme, path) = if tunnel {
        if authority.is_empty() || start.scheme.is_some() || start.path.is_some() {
            return Err(Broken);
        }
        (&b""[..], &b""[..])
    } else {
        let (Some(scheme), Some(path)) = (start.scheme, start.path) else { return Err(Broken) };
        if !is_path(path) || start.protocol.is_some() && method != b"CONNECT" {
            return Err(Broken);
        }
        if !is_scheme(scheme) {
            return Err(Refused);
        }
        (scheme, if path == b"*" && whole { b"" } else { path })
    };
    if !is_token(method) || !is_authority(authority) {
        return Err(Refused);
    }
    // Whoever names the same host twice names it in the same way.
    let named = if whole { h1::without_usual_port(scheme, authority) } else { authority };
    let around = "://host: \r\n".len() + method.len();
    head.take_lines(fields.text(), version, 2 * named.len() + scheme.len() + path.len() + around);
    let method = head.put_parts(&[if start.protocol.is_some() { b"GET" } else { method }]);
    let target = match whole {
        true => head.put_parts(&[scheme, b"://", named, path]),
        false if tunnel => head.put_parts(&[named]),
        false => head.put_parts(&[path]),
    };
    head.place_start(method, target, 0);
    if version == Version::Http3 {
        let hosts = || fields.iter().filter(|(name, _)| *name == b"host").map(|(_, value)| value);
        // One of them must be there, and both must say the same (RFC 9114, section 4.3.1).
        let named = !authority.is_empty() || hosts().any(|host| !host.is_empty());
        if !named
            || start.authority.is_some()
                && hosts().any(|host| !host.eq_ignore_ascii_case(authority))
        {
            return Err(Broken);
        }
    }
    if !authority.is_empty() {
        head.add(b"host", named);
    }
    place(fields, head, !authority.is_empty())?;
    if let Some(protocol) = start.protocol {
        // A name, or one with its version: `SPDY/3.1`.
        if !protocol.splitn(2, |&byte| byte == b'/').all(is_token) || h1::names_http2(protocol) {
            return Err(Refused);
        }
        head.add(b"connection", b"upgrade");
        head.add(b"upgrade", protocol);
        // Another proxy may have passed on the key of its client. Servers refuse two.
        if protocol.eq_ignore_ascii_case(b"websocket") && !head.has(b"sec-websocket-key") {
            head.add(b"sec-websocket-key", NO_KEY);
        }
    }
    let parsed = h1::check_request(head, whole)
        // An invalid length is a framing error (RFC 9113, section 8.1.1).
        .map_err(|_| if h1::has_valid_length(head) { Refused } else { Broken })?;
    framed(parsed, ended)
}

/// Makes a head of a response to a request with this method; `upgrade`: to one that asked for another
/// protocol.
pub(super) fn response(
    fields: &Fields,
    ended: bool,
    (method, upgrade): (&[u8], bool),
    head: &mut Head,
) -> Result<Parsed, Flaw> {
    let start = Start::read(fields)?;
    let status = match start.status {
        Some(&[a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9']) => {
            [a, b, c].iter().fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'))
        }
        _ => return Err(Broken),
    };
    let of_requests = [start.method, start.scheme, start.authority, start.path, start.protocol];
    // There is no 101 in HTTP/2.
    if status == 101 || of_requests != [None; 5] {
        return Err(Broken);
    }
    let agreed = upgrade && status / 100 == 2;
    head.take_lines(fields.text(), Version::Http2, 0);
    head.place_start(0..0, 0..0, if agreed { 101 } else { status });
    place(fields, head, false)?;
    if agreed {
        head.add(b"connection", b"upgrade");
    }
    let parsed = h1::check_response(head, method).map_err(|_| Broken)?;
    match parsed.framing {
        _ if parsed.upgrade => Ok(parsed),
        // What has no body by its nature may say how long it would be.
        Framing::None => Ok(Parsed { keep_alive: true, ..parsed }),
        _ => framed(parsed, ended),
    }
}

/// A body has a length, or lasts until its end is told: in HTTP/1 that is one of chunks.
fn framed(parsed: Parsed, ended: bool) -> Result<Parsed, Flaw> {
    let framing = match (parsed.framing, ended) {
        (Framing::Length(1..), true) => return Err(Broken),
        (_, true) => Framing::None,
        // A length of 0 says nothing of the other protocol.
        (_, false) if parsed.upgrade => Framing::None,
        (length @ Framing::Length(_), false) => length,
        (_, false) => Framing::Chunked,
    };
    Ok(Parsed { framing, keep_alive: true, ..parsed })
}

/// Writes the fields of a response; `put` takes a name and its value.
pub(crate) fn write_response(head: &Head, mut put: impl FnMut(&[u8], &[u8])) {
    let status = if head.status() == 101 { 200 } else { head.status() };
    put(b":status", &h1::status_digits(status));
    for (name, value) in head.fields() {
        if !is_forbidden(name, value) {
            // Rules may leave space around a value, which makes the message malformed (RFC 9113, section 8.2.1).
            put(name, list::trim(value));
        }
    }
}

/// The protocol that a request asks for in the place of HTTP. `Upgrade` alone asks for nothing. HTTP/2 has room for one
/// protocol: of a list it is the first, which the client likes best.
pub fn protocol(head: &Head) -> Option<&[u8]> {
    let is_asked = head.all(b"connection").any(|value| list::has(value, b"upgrade"));
    let offered = head.get(b"upgrade").filter(|value| is_asked && !value.is_empty())?;
    Some(list::words(offered).next().unwrap_or(offered))
}

/// Writes the fields of a request. `scheme`: where the target names none.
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
    // As in HAProxy, `Host` stays a field where the client has named a path alone: servers may look for it, and another
    // proxy would show its rules a whole URL in the place of that path.
    let is_field = absolute.is_none() && method != b"CONNECT" && head.version() != Version::Http3;
    // Only a rule can add a second `Host`. As in HAProxy, that one becomes the authority.
    let host = if is_field { head.get(b"host") } else { head.all(b"host").next_back() };
    let authority = host.filter(|_| !tunnel).unwrap_or(authority);
    if !authority.is_empty() {
        put(if is_field { b"host" } else { b":authority" }, authority);
    }
    if let Some(protocol) = protocol {
        put(b":protocol", protocol);
    }
    for (name, value) in head.fields() {
        if !(is_forbidden(name, value) || name == b"host") {
            put(name, list::trim(value));
        }
    }
}

/// Trailers as lines of HTTP/1, without those that would change the message's border or its way.
pub(crate) fn trailers(fields: &Fields, out: &mut Vec<u8>) -> Result<(), Flaw> {
    let mut head = Head::spare();
    head.take_lines(fields.text(), Version::Http2, 0);
    place(fields, &mut head, true)?;
    if fields.iter().any(|(name, _)| name.first() == Some(&b':')) {
        return Err(Broken);
    }
    out.reserve(fields.text().len());
    for (name, value) in head.fields().filter(|(name, _)| *name != b"content-length") {
        crate::head::write_field(name, value, out);
    }
    head.give_back();
    Ok(())
}

/// Writes trailers that stand there as lines of HTTP/1.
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
