//! Edits and captures the headers of forwarded messages: `Connection`, `X-Forwarded-For`, body framing.

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::{Capture, ForwardedFor};
use http::h1::Framing;
use http::{Head, Version, list};
use proxy_io::buffer::Text;
use proxy_transport::framing::is_number;
use proxy_transport::mux::websocket;
use sample::pattern::Net;

use super::Transaction;

/// Whether a rule has set `Connection: close`. The parser removed the peer's own value.
pub(crate) fn closes(head: &Head) -> bool {
    head.all(b"connection").any(|value| list::has(value, b"close"))
}

/// Whether a rule has set `Connection: keep-alive` to override `option httpclose` or `http-server-close`, as for an
/// NTLM login.
pub(crate) fn keeps_alive(head: &Head) -> bool {
    head.all(b"connection").any(|value| list::has(value, b"keep-alive"))
}

/// Removes `close` and `keep-alive` from `Connection`, and leaves its other tokens in place.
fn clean_connection(head: &mut Head) {
    // The parser has already removed the peer's own connection options.
    if !head.has(b"connection") {
        return;
    }
    for index in 0..head.len() {
        let Some((name, value)) = head.headers().nth(index) else { break };
        if name == b"connection" && (list::has(value, b"close") || list::has(value, b"keep-alive"))
        {
            let rest = list::without(value, &[b"close", b"keep-alive"]);
            head.replace(index, &rest);
        }
    }
    head.retain(|name, value| name != b"connection" || !value.is_empty());
}

/// Sets a request's `Connection` header for the server.
pub(crate) fn to_server(head: &mut Head, keep_alive: bool, upgrade: bool) {
    clean_connection(head);
    match (keep_alive, head.version()) {
        (true, Version::Http10) => head.add(b"connection", b"keep-alive"),
        (false, Version::Http11 | Version::Http2 | Version::Http3) if !upgrade => {
            head.add(b"connection", b"close");
        }
        _ => {}
    }
}

/// Sets a response's `Connection` header for the client.
pub(crate) fn to_client(
    head: &mut Head,
    keep_alive: bool,
    request_version: Version,
    upgraded: bool,
) {
    clean_connection(head);
    let old = request_version == Version::Http10 || head.version() == Version::Http10;
    match keep_alive {
        _ if upgraded => {}
        true if old => head.add(b"connection", b"keep-alive"),
        false if head.version() != Version::Http10 => head.add(b"connection", b"close"),
        _ => {}
    }
}

/// Whether an HTTP/1 server accepted a WebSocket upgrade without `Sec-WebSocket-Accept`. HTTP/1 clients verify its
/// value themselves. For HTTP/2 and HTTP/3 clients, a wrong value is detected here too.
pub(crate) fn has_bad_websocket_accept(request: &Head, response: &Head) -> bool {
    let websocket = |value: &[u8]| value.eq_ignore_ascii_case(b"websocket");
    response.status() == 101
        && response.version() < Version::Http2
        && request.get(b"upgrade").is_some_and(websocket)
        && match (response.get(b"sec-websocket-accept"), request.get(b"sec-websocket-key")) {
            (Some(accept), Some(key)) if request.version() >= Version::Http2 => {
                accept != websocket::accept_value(key)
            }
            (accept, _) => accept.is_none(),
        }
}

/// Applies `option forwardfor`, `originalto` and `forwarded`. The backend's header name takes precedence, the
/// exceptions of both proxies apply, and `if-none` applies only if both have it.
pub(crate) fn add_forwarding_headers(front: &Proxy, back: &Proxy, txn: &mut Transaction) {
    let Transaction { request, client, .. } = txn;
    let is_mapped = client.mapped.zip(client.source).is_some_and(|(own, now)| now.ip() == own);
    let mut add = |both: [&Option<ForwardedFor>; 2], address: Option<std::net::SocketAddr>| {
        let both = both.into_iter().flatten();
        let (Some(settings), Some(address)) = (both.clone().next(), address) else { return };
        let name = settings.header.as_bytes();
        request.claim(name);
        // Unlike in ACLs, a network covers only its own family: the server trusts the header of an excepted client.
        let mut excepted = both.clone().flat_map(|it| &it.except).filter(|net| match net {
            Net::V4 { .. } => address.is_ipv4(),
            Net::V6 { .. } => address.is_ipv6() || is_mapped,
        });
        let is_excepted = excepted.any(|net| net.contains(address.ip()));
        if !(is_excepted || both.clone().all(|it| it.if_none) && request.has(name)) {
            let mut text = Text::default();
            sample::ip(address.ip(), &mut text);
            request.add(name, &text);
        }
    };
    let (front_options, back_options) = (&front.options, &back.options);
    add([&back_options.forwarded_for, &front_options.forwarded_for], client.source);
    add([&back_options.original_to, &front_options.original_to], client.destination);
    if let Some(forwarded) = &back_options.forwarded {
        crate::txn::forwarded::add_header(forwarded, txn);
    }
}

/// `capture request header` and `capture response header`: captures the last header of each name.
pub(crate) fn capture(wanted: &[Capture], head: &Head, slots: &mut [Option<Vec<u8>>]) {
    for (capture, slot) in wanted.iter().zip(slots) {
        if !capture.header.is_empty()
            && let Some(value) = head.all(capture.header.as_bytes()).next_back()
        {
            *slot = Some(value[..value.len().min(capture.length)].to_vec());
        }
    }
}

/// `capture cookie`: returns `name=value` of the first matching cookie, truncated to `length`.
pub(crate) fn capture_cookie(
    head: &Head,
    header: &[u8],
    name: &str,
    is_prefix: bool,
    length: usize,
) -> Option<Vec<u8>> {
    let name = &*sample::raw::show(name.as_bytes());
    let name_matches = |found: &[u8]| match is_prefix {
        true => found.starts_with(name),
        false => found == name,
    };
    let found = head.all(header).find_map(|line| match head.status() {
        0 => http::cookie::all(line).find(|cookie| name_matches(cookie.name)),
        _ => http::cookie::set_cookie(line).filter(|cookie| name_matches(cookie.name)),
    })?;
    let mut pair = [found.name, b"=", found.value].concat();
    pair.truncate(length);
    Some(pair)
}

/// Whether responses with this status have no body, whatever their headers say.
pub(crate) fn is_bodiless(status: u16) -> bool {
    matches!(status, 100..=199 | 204 | 304)
}

/// Makes `Content-Length` and `Transfer-Encoding` match `framing` exactly. Rules may have removed or changed them, and
/// the rest of the body would then be taken for the next message.
pub(crate) fn set_framing(head: &mut Head, framing: Framing) {
    let (mut matching, mut conflicting) = (0, 0);
    for (index, value) in head.all(b"content-length").enumerate() {
        match framing {
            Framing::Length(length) if is_number(value, length) => matching += 1,
            // A request may have `Content-Length: 0`; a 204 may not.
            Framing::None if head.status() == 0 && index == 0 && is_number(value, 0) => {}
            _ => conflicting += 1,
        }
    }
    for value in head.all(b"transfer-encoding") {
        match framing {
            Framing::Chunked if value == b"chunked" => matching += 1,
            _ => conflicting += 1,
        }
    }
    let wanted = usize::from(matches!(framing, Framing::Length(_) | Framing::Chunked));
    if (matching, conflicting) == (wanted, 0) {
        return;
    }
    head.retain(|name, _| !matches!(name, b"content-length" | b"transfer-encoding"));
    match framing {
        Framing::Length(length) => head.add(b"content-length", length.to_string().as_bytes()),
        Framing::Chunked => head.add(b"transfer-encoding", b"chunked"),
        Framing::None | Framing::UntilClose => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_headers_are_those_that_haproxy_sends() {
        let request = |version, connection: &str| {
            let mut head = Head::request(b"GET", b"/", version);
            head.add(b"connection", connection.as_bytes());
            head
        };
        let sent = |mut head: Head, keep| {
            to_server(&mut head, keep, false);
            head.get(b"connection").map(|value| String::from_utf8_lossy(value).into_owned())
        };
        assert_eq!(
            sent(request(Version::Http11, "keep-alive, x-foo"), true).as_deref(),
            Some("x-foo")
        );
        assert_eq!(sent(request(Version::Http11, "close"), true), None);
        assert_eq!(sent(request(Version::Http11, "keep-alive"), false).as_deref(), Some("close"));
        let response_header = |version, request_version, keep| {
            let mut head = Head::response(200, b"OK", version);
            to_client(&mut head, keep, request_version, false);
            head.get(b"connection").map(|value| String::from_utf8_lossy(value).into_owned())
        };
        use Version::{Http10, Http11};
        assert_eq!(response_header(Http11, Http11, true), None);
        assert_eq!(response_header(Http11, Http10, true).as_deref(), Some("keep-alive"));
        assert_eq!(response_header(Http11, Http11, false).as_deref(), Some("close"));
        assert_eq!(response_header(Http10, Http11, false), None);
    }

    #[test]
    fn framing_headers_match_the_body() {
        let framed = |fields: &[(&str, &str)], framing| {
            let mut head = Head::request(b"POST", b"/", Version::Http11);
            fields.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
            set_framing(&mut head, framing);
            let fields = head.headers().map(|(name, value)| [name, b":", value].concat());
            String::from_utf8(fields.collect::<Vec<_>>().join(&b' ')).unwrap()
        };
        let (length, chunked) = (("content-length", "3"), ("transfer-encoding", "chunked"));
        assert_eq!(framed(&[length, ("a", "b")], Framing::Length(3)), "content-length:3 a:b");
        assert_eq!(
            framed(&[chunked, ("a", "b")], Framing::Chunked),
            "transfer-encoding:chunked a:b"
        );
        for fields in [&[][..], &[length, length], &[chunked], &[length, chunked]] {
            assert_eq!(framed(fields, Framing::Length(3)), "content-length:3");
        }
        for fields in [&[][..], &[length], &[length, chunked], &[("transfer-encoding", "x")]] {
            assert_eq!(framed(fields, Framing::Chunked), "transfer-encoding:chunked");
        }
        assert_eq!(framed(&[("content-length", "0")], Framing::None), "content-length:0");
        for framing in [Framing::None, Framing::UntilClose] {
            assert_eq!(framed(&[length, chunked, ("a", "b")], framing), "a:b");
        }
        for invalid in ["+3", "03", "3, 3", " 3"] {
            assert_eq!(
                framed(&[("content-length", invalid)], Framing::Length(3)),
                "content-length:3"
            );
        }
        assert_eq!(framed(&[("content-length", "0"); 2], Framing::None), "");
    }
}
