//! HTTP/1 messages and WebSocket frames, as far as the benchmark's peers need them.

use std::io::Write;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};

use super::{BodyCheck, content};
use crate::proxy::Result;

/// The example key of RFC 6455, and the response that it requires.
pub(super) const WEBSOCKET_KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
pub(super) const WEBSOCKET_ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

/// TCP, with or without TLS.
pub(super) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Either end of an HTTP/1 connection.
pub(super) struct Connection {
    stream: BufReader<Box<dyn Transport>>,
    /// The last head that was read.
    head: String,
}

/// The sender of a WebSocket frame.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Sender {
    Client,
    Server,
}

impl Connection {
    pub(super) fn new(transport: Box<dyn Transport>) -> Self {
        Self { stream: BufReader::with_capacity(64 << 10, transport), head: String::new() }
    }

    pub(super) async fn send(&mut self, message: &[u8]) -> Result<()> {
        self.stream.write_all(message).await?;
        Ok(self.stream.flush().await?)
    }

    /// Reads a head, and returns the second word of its first line: the path or the status.
    pub(super) async fn read_head(&mut self) -> Result<&str> {
        self.head.clear();
        while !self.head.ends_with("\r\n\r\n") {
            if self.stream.read_line(&mut self.head).await? == 0 {
                return Err("the connection was closed".into());
            }
        }
        Ok(self.head.split(' ').nth(1).unwrap_or_default())
    }

    /// A header of the last head.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| {
            let value = line.get(name.len()..)?.strip_prefix(':')?;
            line[..name.len()].eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }

    /// Reads the body that belongs to the last head.
    pub(super) async fn read_body(&mut self, sink: &mut impl Write) -> Result<()> {
        if self.header("transfer-encoding").is_none() {
            let length = self.header("content-length").map_or(Ok(0), str::parse)?;
            return self.read_exact(length, sink).await;
        }
        let mut line = String::new();
        loop {
            line.clear();
            self.stream.read_line(&mut line).await?;
            let length = usize::from_str_radix(line.trim_end(), 16)?;
            self.read_exact(length, sink).await?;
            self.read_exact(2, &mut BodyCheck { rest: b"\r\n" }).await?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    /// Reads a WebSocket frame, which must equal `frame`.
    pub(super) async fn read_websocket_frame(&mut self, frame: &[u8]) -> Result<()> {
        let mut rest = frame;
        while !rest.is_empty() {
            let data = self.stream.fill_buf().await?;
            let length = data.len();
            rest = rest.strip_prefix(data).filter(|_| length > 0).ok_or("wrong WebSocket frame")?;
            self.stream.consume(length);
        }
        Ok(())
    }

    async fn read_exact(&mut self, mut length: usize, sink: &mut impl Write) -> Result<()> {
        while length > 0 {
            let data = self.stream.fill_buf().await?;
            let taken = data.len().min(length);
            if taken == 0 {
                return Err("the connection was closed within a body".into());
            }
            sink.write_all(&data[..taken])?;
            self.stream.consume(taken);
            length -= taken;
        }
        Ok(())
    }
}

/// Completes a head with the framing header, and appends a body of `length` bytes.
pub(super) fn message(head: &str, length: usize, chunk_size: Option<usize>) -> Vec<u8> {
    let Some(chunk_size) = chunk_size else {
        let head = format!("{head}Content-Length: {length}\r\n\r\n");
        return [head.as_bytes(), content(length)].concat();
    };
    let mut message = format!("{head}Transfer-Encoding: chunked\r\n\r\n").into_bytes();
    for chunk in content(length).chunks(chunk_size).chain([&[][..]]) {
        message.extend(format!("{:x}\r\n", chunk.len()).bytes());
        message.extend(chunk);
        message.extend(b"\r\n");
    }
    message
}

/// A text frame with 126 to 65,535 bytes. A client's masking key is zero.
pub(super) fn websocket_frame(sender: Sender, length: usize) -> Vec<u8> {
    let (mask_bit, key) = if sender == Sender::Client { (0x80, &[0; 4][..]) } else { (0, &[][..]) };
    [&[0x81, mask_bit | 126], &(length as u16).to_be_bytes(), key, content(length)].concat()
}
