//! CGI response heads (RFC 3875, section 6): headers without a status line.

use crate::h1::{self, Limits, Malformed, Parsed};
use crate::{Head, Version};

/// Prepended to the headers, so that the HTTP/1 parser can read them.
pub(super) const STATUS_LINE: &[u8] = b"HTTP/1.1 200 OK\r\n";

/// Parses a head that starts with [`STATUS_LINE`], or returns `None` if it is incomplete. `method` is the request's.
/// Header names are parsed leniently, as HAProxy always does for scripts: many write `Name : value`.
pub(super) fn read(
    text: &[u8],
    method: &[u8],
    limits: &Limits,
) -> Result<Option<(Head, Parsed)>, Malformed> {
    let mut head = Head::default();
    let Some(parsed) = h1::parse_response(text, &mut head, method, limits, true)? else {
        return Ok(None);
    };
    let length = parsed.length;
    let error = |what| Malformed { what, at: length, status: 502 };
    let value =
        head.all(b"status").next_back().filter(|value| !value.is_empty()).map(<[u8]>::to_vec);
    match value {
        Some(value) => {
            let (status, reason) = value.split_at(value.len().min(3));
            // PHP passes on what a script writes, such as `401: Unauthorized`.
            let is_longer = reason.first().is_some_and(u8::is_ascii_digit);
            let reason = (!is_longer).then_some(reason.trim_ascii_start());
            let number = std::str::from_utf8(status).ok().and_then(|it| it.parse::<u16>().ok());
            match number.zip(reason) {
                Some((status @ 200..=999, reason)) => head.set_status(status, reason),
                _ => return Err(error("invalid Status header")),
            }
        }
        None if head.has(b"location") => head.set_status(302, b"Moved Temporarily"),
        None => {}
    }
    head.remove(b"status");
    // The script's hop-by-hop headers do not apply to any of our connections.
    head.retain(|name, _| !matches!(name, b"connection" | b"keep-alive" | b"upgrade"));
    head.set_version(Version::Http11);
    // The status may rule out a body.
    let parsed = h1::check_response(&mut head, method)?;
    Ok(Some((head, Parsed { length, keep_alive: true, ..parsed })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::h1::Framing;

    fn parse(text: &str) -> Option<(u16, String, Framing)> {
        let text = [STATUS_LINE, text.as_bytes()].concat();
        let (head, parsed) = read(&text, b"GET", &Limits::default()).ok()??;
        assert!(!head.has(b"status"));
        Some((head.status(), String::from_utf8_lossy(head.reason()).into_owned(), parsed.framing))
    }

    #[test]
    fn status_comes_from_the_status_or_location_header() {
        let found = |text: &str| parse(text).map(|(status, reason, _)| (status, reason));
        let is = |status, reason: &str| Some((status, reason.to_owned()));
        assert_eq!(found("Content-Type: a\r\n\r\nx"), is(200, "OK"));
        assert_eq!(found("\r\nx"), is(200, "OK"));
        assert_eq!(found("Status: 404 Not here\n\n"), is(404, "Not here"));
        assert_eq!(found("Status: 404\r\n\r\n"), is(404, ""));
        assert_eq!(found("Status: 401: No\r\n\r\n"), is(401, ": No"));
        assert_eq!(found("Status: 404\tNo\r\n\r\n"), is(404, "No"));
        assert_eq!(found("Status:\r\n\r\n"), is(200, "OK"));
        assert_eq!(found("Status: 201 A\r\nStatus: 404\r\n\r\n"), is(404, ""));
        assert_eq!(found("Location: /a\r\n\r\n"), is(302, "Moved Temporarily"));
        assert_eq!(found("Location: /a\r\nStatus: 201 Made\r\n\r\n"), is(201, "Made"));
        for invalid in ["abc", "4040", "99 x", "100", "101 Switching", "40", "+40", "-20"] {
            assert_eq!(found(&format!("Status: {invalid}\r\n\r\n")), None, "{invalid}");
        }
    }

    #[test]
    fn head_with_anything_but_headers_is_rejected() {
        for invalid in [
            "HTTP/1.1 200 OK\r\n\r\n",
            "hello\r\n\r\n",
            "Transfer-Encoding : chunked\r\n\r\n",
            "a: b\0\r\n\r\n",
        ] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
        assert_eq!(parse("a: b\r\n"), None);
    }

    #[test]
    fn space_in_a_header_name_is_tolerated() {
        let text = [STATUS_LINE, b"Content-Type : a/b\r\nx y: 1\r\n\r\n"].concat();
        let (head, _) = read(&text, b"GET", &Limits::default()).unwrap().unwrap();
        assert_eq!(head.headers().collect::<Vec<_>>(), [(&b"content-type"[..], &b"a/b"[..])]);
    }

    #[test]
    fn the_status_decides_whether_a_body_follows() {
        let framing = |text: &str| parse(text).map(|(.., framing)| framing);
        assert_eq!(framing("Status: 204\r\nContent-Length: 3\r\n\r\n"), Some(Framing::None));
        assert_eq!(framing("Status: 304\r\n\r\n"), Some(Framing::None));
        assert_eq!(framing("Content-Length: 3\r\n\r\n"), Some(Framing::Length(3)));
        assert_eq!(framing("a: b\r\n\r\n"), Some(Framing::UntilClose));
    }
}
