//! A client's connection: reads requests and writes responses, within limits on size and time.

use std::io;
use std::time::Duration;

use http::h1::{Body, Limits, Malformed, parse_request, write_head};
use http::{Head, Version};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::request::{Problem, Request, Response};
use crate::transport::Stream;

/// Time for a client to accept [`WRITE_CHUNK`] bytes.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a refused client may continue to send.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that are written at once.
const WRITE_CHUNK: usize = 64 << 10;
/// Maximum length of a body. The longest command has the names of two servers.
pub(super) const MAX_BODY: usize = 16 << 10;

/// A client's connection.
pub(super) struct Connection {
    pub(super) stream: Box<dyn Stream>,
    pub(super) is_plain_tcp: bool,
    /// The client's name, for the journal.
    pub(super) by: String,
    /// Bytes that were received and are not parsed yet.
    pub(super) input: Vec<u8>,
}

/// Why no request could be read.
pub(super) enum ReadError {
    /// The client has disconnected.
    Disconnected,
    /// The client gets this error, and the connection is closed.
    Refused(Problem),
}

impl From<io::Error> for ReadError {
    fn from(_: io::Error) -> Self {
        Self::Disconnected
    }
}

impl From<Malformed> for ReadError {
    fn from(error: Malformed) -> Self {
        let problem = Problem::new(error.status, format!("invalid request: {error}"));
        Self::Refused(problem.hint("use HTTP/1.1"))
    }
}

impl Connection {
    pub(super) fn new(stream: Box<dyn Stream>, by: String) -> Self {
        Self { stream, is_plain_tcp: false, by, input: Vec::new() }
    }

    /// Waits for more input.
    pub(super) async fn read_more(&mut self) -> io::Result<()> {
        let mut chunk = [0; 4096];
        match self.stream.read(&mut chunk).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            length => {
                self.input.extend_from_slice(&chunk[..length]);
                Ok(())
            }
        }
    }

    /// Reads a request. Returns whether another one may follow.
    pub(super) async fn request(&mut self, max_body: usize) -> Result<(Request, bool), ReadError> {
        let mut head = Head::default();
        let parsed = loop {
            match parse_request(&self.input, &mut head, &Limits::default(), false)? {
                Some(parsed) => break parsed,
                None => self.read_more().await?,
            }
        };
        self.input.drain(..parsed.length);
        if parsed.expects_continue {
            self.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
        }
        let (mut framed, mut body) = (Body::new(parsed.framing), Vec::new());
        while !framed.is_done() {
            if self.input.is_empty() {
                self.read_more().await?;
            }
            let chunk = framed.advance(&self.input)?;
            body.extend_from_slice(&self.input[chunk.data]);
            self.input.drain(..chunk.consumed);
            if body.len() > max_body {
                let problem =
                    Problem::new(413, format!("the request body exceeds {max_body} bytes"));
                return Err(ReadError::Refused(problem));
            }
        }
        let request = Request { head, body, by: self.by.clone(), ..Request::default() };
        Ok((request, parsed.keep_alive && !parsed.upgrade))
    }

    /// Sends an error for a request that was not read completely, and closes the connection.
    pub(super) async fn refuse(&mut self, problem: Problem) -> io::Result<()> {
        self.write(&problem.into(), false, false).await?;
        timeout(WRITE_TIMEOUT, self.stream.shutdown()).await??;
        // Closing with unread input resets the connection, and the response may be lost.
        let mut rest = [0; 4096];
        let discard = async {
            for _ in 0..MAX_BODY {
                if !matches!(self.stream.read(&mut rest).await, Ok(1..)) {
                    break;
                }
            }
        };
        let _ = timeout(LINGER_TIMEOUT, discard).await;
        Ok(())
    }

    pub(super) async fn write(
        &mut self,
        response: &Response,
        keep_alive: bool,
        is_head: bool,
    ) -> io::Result<()> {
        let mut head = Head::response(response.status, reason(response.status), Version::Http11);
        head.add(b"content-type", response.kind.as_bytes());
        head.add(b"content-length", response.body.len().to_string().as_bytes());
        head.add(b"cache-control", b"no-store");
        for (name, value) in &response.headers {
            head.add(name.as_bytes(), value.as_bytes());
        }
        if !keep_alive {
            head.add(b"connection", b"close");
        }
        let body = if is_head { &[][..] } else { &response.body };
        // A small response fits into one packet.
        let (first, rest) = body.split_at(body.len().min(WRITE_CHUNK));
        let mut text = Vec::with_capacity(first.len() + 512);
        write_head(&head, &mut text);
        text.extend_from_slice(first);
        self.write_all(&text).await?;
        drop(text);
        for chunk in rest.chunks(WRITE_CHUNK) {
            self.write_all(chunk).await?;
        }
        Ok(())
    }

    /// Writes the head of a response.
    pub(super) async fn write_head(&mut self, head: &Head) -> io::Result<()> {
        let mut text = Vec::new();
        write_head(head, &mut text);
        self.write_all(&text).await
    }

    /// Writes bytes within [`WRITE_TIMEOUT`].
    pub(super) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_within(bytes, WRITE_TIMEOUT).await
    }

    /// Writes bytes within `time`.
    pub(super) async fn write_within(&mut self, bytes: &[u8], time: Duration) -> io::Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        timeout(time, write).await?
    }
}

/// The reason phrase of a status.
fn reason(status: u16) -> &'static [u8] {
    match status {
        200 => b"OK",
        400 => b"Bad Request",
        401 => b"Unauthorized",
        403 => b"Forbidden",
        404 => b"Not Found",
        405 => b"Method Not Allowed",
        408 => b"Request Timeout",
        409 => b"Conflict",
        413 => b"Content Too Large",
        414 => b"URI Too Long",
        415 => b"Unsupported Media Type",
        422 => b"Unprocessable Content",
        431 => b"Request Header Fields Too Large",
        501 => b"Not Implemented",
        503 => b"Service Unavailable",
        _ => b"Internal Server Error",
    }
}
