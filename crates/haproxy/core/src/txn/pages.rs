//! The built-in error pages, exactly as HAProxy 2.6 sends them; 414 and 431 as 3.2 does.

use http::reason;

/// The reason phrase and message of a status that has a built-in page.
pub(crate) fn page(status: u16) -> Option<(&'static str, &'static str)> {
    Some(match status {
        200 => ("OK", "Service ready."),
        400 => ("Bad request", "Your browser sent an invalid request."),
        401 => ("Unauthorized", "You need a valid user and password to access this content."),
        403 => ("Forbidden", "Request forbidden by administrative rules."),
        404 => ("Not Found", "The resource could not be found."),
        405 => (
            "Method Not Allowed",
            "A request was made of a resource using a request method not supported by that resource",
        ),
        407 => ("Unauthorized", "You need a valid user and password to access this content."),
        408 => ("Request Time-out", "Your browser didn't send a complete request in time."),
        410 => ("Gone", "The resource is no longer available and will not be available again."),
        413 => ("Payload Too Large", "The request entity exceeds the maximum allowed."),
        414 => ("URI Too Long", "The URI provided was too long for the server to process."),
        421 => ("Misdirected Request", "Request sent to a non-authoritative server."),
        422 => ("Unprocessable Content", "The server cannot process the contained instructions."),
        425 => ("Too Early", "Your browser sent early data."),
        429 => ("Too Many Requests", "You have sent too many requests in a given amount of time."),
        431 => ("Request Header Fields Too Large", "Request Header Fields Too Large."),
        500 => ("Internal Server Error", "An internal server error occurred."),
        501 => (
            "Not Implemented",
            ".The server does not support the functionality required to fulfill the request.",
        ),
        502 => ("Bad Gateway", "The server returned an invalid or incomplete response."),
        503 => ("Service Unavailable", "No server is available to handle this request."),
        504 => ("Gateway Time-out", "The server didn't respond in time."),
        _ => return None,
    })
}

/// The HTML body of a built-in page.
pub(crate) fn body(status: u16) -> String {
    let (reason, text) = page(status).unwrap_or(("", ""));
    format!("<html><body><h1>{status} {reason}</h1>\n{text}\n</body></html>\n")
}

/// The complete HTTP/1 response to a malformed or late request.
pub(crate) fn raw(status: u16) -> Vec<u8> {
    let (reason, body) = (page(status).map_or("", |(reason, _)| reason), body(status));
    format!(
        "HTTP/1.1 {status} {reason}\r\nContent-length: {}\r\nCache-Control: no-cache\r\n\
         Connection: close\r\nContent-Type: text/html\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

pub(crate) fn redirect_reason(status: u16) -> &'static str {
    if status == 302 { "Found" } else { reason(status) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn pages_have_the_length_that_haproxy_sends() {
        for (status, length) in [
            (200, 58),
            (400, 90),
            (403, 93),
            (405, 146),
            (408, 110),
            (414, 110),
            (431, 105),
            (501, 136),
            (503, 107),
            (504, 92),
        ] {
            assert_eq!(super::body(status).len(), length, "{status}");
        }
    }
}
