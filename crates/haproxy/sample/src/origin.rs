//! The point in a session at which a log line is written: `%OG`, and the steps of `log-steps` and `log-profile`.

use std::cell::OnceCell;

/// Where a log line comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The client sent no valid request.
    SessionError,
    /// The connection ended before its session started, as after a failed handshake.
    SessionKilled,
    /// A session or request starts.
    Accept,
    /// The request head has arrived.
    Request,
    /// The server is connected.
    Connect,
    /// The response head is about to be forwarded.
    Response,
    /// The session or request ends.
    Close,
    /// `do-log` in `quic-initial`
    QuicInitial,
    /// `do-log` in `tcp-request connection`
    TcpRequestConnection,
    /// `do-log` in `tcp-request session`
    TcpRequestSession,
    /// `do-log` in `tcp-request content`
    TcpRequestContent,
    /// `do-log` in `tcp-response content`
    TcpResponseContent,
    /// `do-log` in `http-request`
    HttpRequest,
    /// `do-log` in `http-response`
    HttpResponse,
    /// `do-log` in `http-after-response`
    HttpAfterResponse,
}

impl Origin {
    /// The origins that `log-steps` and `log-profile` can name, with their names there.
    pub const STEPS: [(&str, Self); 13] = [
        ("accept", Self::Accept),
        ("request", Self::Request),
        ("connect", Self::Connect),
        ("response", Self::Response),
        ("close", Self::Close),
        Self::QuicInitial.step(),
        Self::TcpRequestConnection.step(),
        Self::TcpRequestSession.step(),
        Self::TcpRequestContent.step(),
        Self::TcpResponseContent.step(),
        Self::HttpRequest.step(),
        Self::HttpResponse.step(),
        Self::HttpAfterResponse.step(),
    ];

    const fn step(self) -> (&'static str, Self) {
        (self.name(), self)
    }

    /// The value of `%OG`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SessionError => "sess_error",
            Self::SessionKilled => "sess_killed",
            Self::Accept => "txn_accept",
            Self::Request => "txn_request",
            Self::Connect => "txn_connect",
            Self::Response => "txn_response",
            Self::Close => "txn_close",
            Self::QuicInitial => "quic-init",
            Self::TcpRequestConnection => "tcp-req-conn",
            Self::TcpRequestSession => "tcp-req-sess",
            Self::TcpRequestContent => "tcp-req-cont",
            Self::TcpResponseContent => "tcp-res-cont",
            Self::HttpRequest => "http-req",
            Self::HttpResponse => "http-res",
            Self::HttpAfterResponse => "http-after-res",
        }
    }

    /// Whether `error-log-format` and `on error` apply.
    pub fn is_error(self) -> bool {
        matches!(self, Self::SessionError | Self::SessionKilled)
    }

    /// Whether a `do-log` rule writes the line.
    pub fn is_rule(self) -> bool {
        use Origin::{Accept, Close, Connect, Request, Response};
        !self.is_error() && !matches!(self, Accept | Request | Connect | Response | Close)
    }
}

/// A log line that is being written, possibly in several formats.
#[derive(Debug)]
pub struct LogLine {
    /// `%OG`
    pub origin: Origin,
    /// `%lc`, which all formats of the line share.
    pub(crate) number: OnceCell<u64>,
}

impl LogLine {
    /// A line that has no number yet.
    pub fn new(origin: Origin) -> Self {
        Self { origin, number: OnceCell::new() }
    }
}
