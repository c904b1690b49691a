//! HTTP/1: heads, body framing and chunks.
//!
//! Input is validated as in HAProxy 2.6: a message with ambiguous framing is rejected, or normalised before it is
//! forwarded.

mod body;
mod fields;
mod hijack;
mod host;
mod lines;
pub mod tolerant;
mod write;

pub(crate) use body::longest_trailers;
pub use body::{Body, LONGEST_CHUNK_LINE, Piece, allow_trailers};
pub(crate) use fields::{has_valid_length, names_http2};
pub(crate) use host::without_usual_port;
pub use host::{has_formless_target, is_unequivocal};
pub(crate) use lines::{LONGEST_NAME, is_token, text_end};
pub(crate) use write::status_digits;
pub use write::{Writer, write_chunk_size, write_head};

use std::fmt;

use crate::Head;

/// How large a head may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes from the start line to the empty line.
    pub head: usize,
    /// Number of lines: the fields and the start line, as `tune.http.maxhdr` counts.
    pub fields: usize,
}

impl Default for Limits {
    /// What HAProxy takes by default: `tune.bufsize` less `tune.maxrewrite`, and `tune.http.maxhdr`.
    fn default() -> Self {
        Self { head: 15360, fields: 101 }
    }
}

/// What says where the body ends that follows a head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Framing {
    /// There is no body.
    #[default]
    None,
    /// It has so many bytes.
    Length(u64),
    /// It comes in chunks.
    Chunked,
    /// It lasts until the sender closes: responses, and tunnels.
    UntilClose,
}

/// What a head says about the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    /// Bytes that the head took in the input, with empty lines before it.
    pub length: usize,
    /// Where the body ends.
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

/// Why a message is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed {
    /// What is wrong, for logs and `show errors`.
    pub what: &'static str,
    /// Where in the input.
    pub at: usize,
    /// The status to answer a request with: 400, 413, 414, 422, 431 or 501.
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
/// `Ok(None)`: more bytes are needed; call again with all of them. `head` is filled only when the
/// head is complete; its memory is used again. `lenient` is `option accept-invalid-http-request`.
/// After `Upgrade: tcp` a short body is needed too, but is not taken.
///
/// # Errors
///
/// The request must not be passed on: answer with the status and close.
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
    fields::request(head, length, lenient, false, harmless).map(Some)
}

/// Reads the head of a response to a request with the method `to_method`.
///
/// A 1xx head other than 101 is followed by another head. `lenient` is
/// `option accept-invalid-http-response`.
///
/// # Errors
///
/// The response must not be passed on: the client gets a 502, the connection closes.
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
    fields::response(head, length, to_method).map(Some)
}

/// What the fields of a request say that did not come as HTTP/1. It keeps to the same rules: the next
/// parser may read HTTP/1. `agreed`: target and `Host` were made of the same name.
pub(crate) fn check_request(head: &mut Head, agreed: bool) -> Result<Parsed, Malformed> {
    fields::request(head, 0, false, agreed, false)
}

/// Likewise, for a response to a request with the method `to_method`.
pub(crate) fn check_response(head: &mut Head, to_method: &[u8]) -> Result<Parsed, Malformed> {
    fields::response(head, 0, to_method)
}
