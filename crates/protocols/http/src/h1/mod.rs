//! HTTP/1: heads, body framing and chunks.
//!
//! Input is validated as in HAProxy 2.6: a message with ambiguous framing is rejected, or normalised before it is
//! forwarded.

mod body;
pub mod client;
mod headers;
mod hijack;
mod host;
mod lines;
pub mod tolerant;
mod write;

pub(crate) use body::trailer_limit;
pub use body::{Body, MAX_CHUNK_LINE, Piece, allow_trailers};
pub(crate) use headers::{has_valid_length, offers_http2};
pub(crate) use host::without_default_port;
pub use host::{has_invalid_target_form, has_unambiguous_target};
pub(crate) use lines::{MAX_NAME_LENGTH, is_token, text_end};
pub(crate) use write::status_digits;
pub use write::{Writer, write_chunk_size, write_head};

use std::fmt;

use crate::Head;

/// The size limits of a head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes from the start line to the empty line.
    pub head: usize,
    /// The number of headers plus the start line, as `tune.http.maxhdr` counts.
    pub headers: usize,
}

impl Default for Limits {
    /// HAProxy's defaults: `tune.bufsize` minus `tune.maxrewrite`, and `tune.http.maxhdr`.
    fn default() -> Self {
        Self { head: 15360, headers: 101 }
    }
}

/// How the end of a body is determined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Framing {
    /// There is no body.
    #[default]
    None,
    /// A fixed length in bytes.
    Length(u64),
    /// Chunked transfer coding.
    Chunked,
    /// The body ends when the sender closes. Only for responses and tunnels.
    UntilClose,
}

/// The framing and connection properties of a parsed head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    /// The length of the head in the input, including leading empty lines.
    pub length: usize,
    pub framing: Framing,
    /// Whether another message may follow on this connection.
    pub keep_alive: bool,
    /// `keep_alive` is false only because the message has both `Transfer-Encoding` and `Content-Length`.
    pub closes_for_two_lengths: bool,
    /// Request: `Connection: upgrade` with `Upgrade`, or `CONNECT`. Response: the protocol changes
    /// after this head.
    pub upgrade: bool,
    /// Whether the sender waits for `100 Continue` before it sends the body.
    pub expects_continue: bool,
}

/// Why a message is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed {
    /// What is wrong, for logs and `show errors`.
    pub what: &'static str,
    /// The byte offset in the input.
    pub at: usize,
    /// The response status for a rejected request: 400, 413, 414, 422, 431 or 501.
    pub status: u16,
}

impl Malformed {
    fn new(what: &'static str, at: usize) -> Self {
        Self { what, at, status: 400 }
    }
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (byte {})", self.what, self.at)
    }
}

impl std::error::Error for Malformed {}

/// Reads the head of a request.
///
/// `Ok(None)`: more bytes are needed; call again with the whole input. `head` is filled only when the head is complete,
/// and its memory is reused. `lenient` is `option accept-invalid-http-request`. After `Upgrade: tcp`, a short body must
/// be present too, but is not consumed.
///
/// # Errors
///
/// The request must not be forwarded: respond with the status and close.
pub fn parse_request(
    input: &[u8],
    head: &mut Head,
    limits: &Limits,
    lenient: bool,
) -> Result<Option<Parsed>, Malformed> {
    let Some(length) = lines::read(input, head, limits, lines::Kind::Request, lenient)? else {
        return Ok(None);
    };
    let mut harmless = false;
    if let Some(size) = hijack::body_length(head) {
        let Some(body) = input.get(length..length + size) else {
            head.clear();
            return Ok(None);
        };
        harmless = hijack::is_harmless(body);
    }
    headers::request(head, length, lenient, false, harmless).map(Some)
}

/// Reads the head of a response to a request with the method `to_method`.
///
/// A 1xx head other than 101 is followed by another head. `lenient` is
/// `option accept-invalid-http-response`.
///
/// # Errors
///
/// The response must not be forwarded: the client gets a 502, and the connection closes.
pub fn parse_response(
    input: &[u8],
    head: &mut Head,
    to_method: &[u8],
    limits: &Limits,
    lenient: bool,
) -> Result<Option<Parsed>, Malformed> {
    let Some(length) = lines::read(input, head, limits, lines::Kind::Response, lenient)? else {
        return Ok(None);
    };
    headers::response(head, length, to_method).map(Some)
}

/// Validates the headers of a request that did not arrive as HTTP/1. The same rules apply, because it may be forwarded
/// as HTTP/1. `host_matches`: the target and `Host` were built from the same authority.
pub(crate) fn check_request(head: &mut Head, host_matches: bool) -> Result<Parsed, Malformed> {
    headers::request(head, 0, false, host_matches, false)
}

/// Like [`check_request`], for a response to a request with the method `to_method`.
pub(crate) fn check_response(head: &mut Head, to_method: &[u8]) -> Result<Parsed, Malformed> {
    headers::response(head, 0, to_method)
}
