//! Decides how the body of a response is framed for the client, and whether the client's connection stays open. No I/O.

use http::h1::Framing;
use http::{Head, Version};

use crate::txn::headers;

/// What the decision depends on, besides the head of the response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FramingInputs {
    /// The framing with which the server sends the body.
    pub received: Framing,
    /// The framing after Lua filters, which may change the length of the body.
    pub filtered: Framing,
    /// The response switches to another protocol.
    pub is_upgrade: bool,
    /// The client expects no body, whatever the server sends. Never set for an upgrade.
    pub omits_body: bool,
    /// The client's request is a stream of HTTP/2 or HTTP/3.
    pub to_stream: bool,
    /// The response comes from a stream of HTTP/2 or FastCGI.
    pub from_stream: bool,
    /// Nothing more of the request will be forwarded.
    pub is_request_done: bool,
    /// The request allows another one on the client's connection.
    pub keep_alive: bool,
    /// The frontend has `option httpclose`.
    pub has_httpclose: bool,
    /// The server sent `Transfer-Encoding: chunked`, and neither compression nor a Lua filter applies.
    pub may_unchunk: bool,
    pub is_compressed: bool,
    /// The body has a length, but is read in chunks because trailers may follow.
    pub has_trailers: bool,
}

/// The result of [`frame_response`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ResponseFraming {
    /// The request and the response allow another request on the client's connection.
    pub keep_alive: bool,
    /// The framing that the headers must declare, before compression changes them. `None`: they stay as they are.
    pub declared: Option<Framing>,
    pub read: ReadAs,
    /// The framing of the body that follows the head, before any unchunking.
    pub written: Framing,
    /// Only the data of the chunks is forwarded.
    pub unchunks: bool,
    /// The end of the response makes the rest of the request unnecessary.
    pub ends_request: bool,
    /// A body is forwarded, so Lua filters may see it.
    pub forwards_body: bool,
}

/// How the bytes that follow the head are read from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadAs {
    Message(Framing),
    /// Everything until the server closes. The close is forwarded too.
    Tunnel,
}

/// Frames a response whose rules have run.
#[inline]
pub(super) fn frame_response(response: &Head, inputs: FramingInputs) -> ResponseFraming {
    let FramingInputs {
        received,
        filtered,
        is_upgrade,
        omits_body,
        to_stream,
        from_stream,
        is_request_done,
        ..
    } = inputs;
    // A rule has removed `Transfer-Encoding`, for clients that cannot read chunks.
    let unchunks =
        inputs.may_unchunk && !omits_body && !to_stream && !response.has(b"transfer-encoding");
    let declared = match filtered {
        _ if is_upgrade => None,
        _ if unchunks => Some(Framing::UntilClose),
        _ if response.status() == 204 => Some(Framing::None),
        Framing::None if omits_body => None,
        // This framing only means that the stream has not ended yet. The server did not declare it.
        Framing::Chunked | Framing::UntilClose if omits_body && from_stream => None,
        // The stream has ended. A trailers-only response (gRPC) gets no header that its server did not send.
        Framing::None if to_stream && !response.has(b"content-length") => None,
        Framing::None => Some(Framing::Length(0)),
        framing => Some(framing),
    };
    let read = match received {
        _ if is_upgrade => ReadAs::Tunnel,
        // The head keeps its length: between two streams, the chunks are only internal.
        _ if inputs.has_trailers => ReadAs::Message(Framing::Chunked),
        // The end of the response must not wait for the rest of the request, which a refused client may never send.
        Framing::UntilClose if !omits_body && !is_request_done => ReadAs::Tunnel,
        framing => ReadAs::Message(framing),
    };
    let written = match omits_body {
        // The length is unknown, so the stream ends when the server has sent everything, as with HAProxy. An early
        // response would then wait for the rest of the request, which may never come.
        true if filtered == Framing::Chunked && is_request_done => Framing::UntilClose,
        true => Framing::None,
        false if inputs.is_compressed || inputs.has_trailers => Framing::Chunked,
        false => filtered,
    };
    ResponseFraming {
        keep_alive: inputs.keep_alive && !unchunks && !closes_client(response, inputs),
        declared,
        read,
        written,
        unchunks,
        // A gRPC call ends with its status. Neither grpc-js as a server nor grpc-go as a client need signal that with a
        // reset.
        ends_request: to_stream
            && from_stream
            && !is_upgrade
            && !is_request_done
            && is_grpc(response),
        forwards_body: !(is_upgrade
            || omits_body
            || matches!(received, Framing::None | Framing::Length(0))),
    }
}

/// Whether the client's connection accepts no request after this response.
#[inline]
fn closes_client(response: &Head, inputs: FramingInputs) -> bool {
    inputs.is_upgrade
        || inputs.filtered == Framing::UntilClose
        || headers::closes(response)
        || (inputs.has_httpclose && !headers::keeps_alive(response))
        // HTTP/1.0 has no chunks: a client that gets them may not find their end.
        || (inputs.received == Framing::Chunked && response.version() == Version::Http10)
}

pub(super) fn is_grpc(response: &Head) -> bool {
    response.get(b"content-type").is_some_and(|kind| kind.starts_with(b"application/grpc"))
}

#[cfg(test)]
mod tests;
