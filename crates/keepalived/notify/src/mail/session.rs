//! An SMTP connection: commands and replies. Only the reply code must be valid; the text may be missing or in any
//! encoding.

use std::io;
use std::time::Duration;

use probe::smtp::ReplyReader;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// Maximum length of a server's text in logs, in characters.
const MAX_QUOTE_LENGTH: usize = 200;
/// Maximum number of bytes that are read in search of a line's end: more than [`ReplyReader`] accepts.
const MAX_READ: u64 = 8 * 1024;

/// TCP, or TLS over it.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SmtpError {
    #[error("it did not respond in time")]
    Timeout,
    /// The connection has ended, or does not speak SMTP.
    #[error("{0}")]
    Broken(String),
    /// A reply code of 400 or higher. The text starts with the code.
    #[error("{text}")]
    Refused { code: u16, text: String },
}

impl From<io::Error> for SmtpError {
    fn from(error: io::Error) -> Self {
        Self::Broken(one_line(&error.to_string()))
    }
}

pub(super) struct Session {
    stream: BufReader<Box<dyn Stream>>,
    /// Timeout for a command and its reply.
    limit: Duration,
    /// The last reply was 3xx, so the server expects data instead of a command.
    pub(super) wants_more: bool,
}

impl Session {
    pub(super) fn new(stream: Box<dyn Stream>, limit: Duration) -> Self {
        Self { stream: BufReader::new(stream), limit, wants_more: false }
    }

    /// Discards input after the last reply, so that it cannot be mistaken for data received over TLS.
    pub(super) fn into_stream(self) -> Box<dyn Stream> {
        self.stream.into_inner()
    }

    /// Sends a line. Returns the lines of a positive reply, without their codes.
    pub(super) async fn command(&mut self, line: &str) -> Result<Vec<String>, SmtpError> {
        let limit = self.limit;
        self.exchange(format!("{line}\r\n").as_bytes(), limit).await
    }

    /// Like [`Self::command`], but sends raw bytes, which may be empty.
    pub(super) async fn exchange(
        &mut self,
        bytes: &[u8],
        limit: Duration,
    ) -> Result<Vec<String>, SmtpError> {
        tokio::time::timeout(limit, self.send_and_read(bytes))
            .await
            .unwrap_or(Err(SmtpError::Timeout))
    }

    async fn send_and_read(&mut self, bytes: &[u8]) -> Result<Vec<String>, SmtpError> {
        // Discard input that followed the last reply: it is not a reply to this command.
        let rest = self.stream.buffer().len();
        self.stream.consume(rest);
        self.stream.write_all(bytes).await?;
        self.stream.flush().await?;
        let mut reader = ReplyReader::new();
        let mut lines: Vec<String> = Vec::new();
        let code = loop {
            let mut line: Vec<u8> = Vec::new();
            if (&mut self.stream).take(MAX_READ).read_until(b'\n', &mut line).await? == 0 {
                return Err(SmtpError::Broken("it closed the connection".to_owned()));
            }
            lines
                .push(String::from_utf8_lossy(line.get(4..).unwrap_or_default()).trim().to_owned());
            reader.feed(&line);
            if let Some(code) = reader.reply().map_err(|why| SmtpError::Broken(why.to_string()))? {
                break code;
            }
        };
        self.wants_more = (300..400).contains(&code);
        if code >= 400 {
            return Err(SmtpError::Refused {
                code,
                text: one_line(&format!("{code} {}", lines.join(" "))),
            });
        }
        Ok(lines)
    }
}

/// For the log: a server's text in one line of limited length, and system errors without their
/// number.
pub(super) fn one_line(text: &str) -> String {
    let text = text.split(" (os error ").next().unwrap_or_default();
    sys::terminal::one_line(text)
        .chars()
        .take(MAX_QUOTE_LENGTH)
        .collect::<String>()
        .trim()
        .to_owned()
}
