//! An SMTP connection: commands and replies. Only the reply code must be valid; the text may be missing or in any
//! encoding.

use std::io;
use std::time::Duration;

use probe::smtp::ReplyReader;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// Maximum length of a server's text in logs, in characters.
const QUOTE: usize = 200;
/// Maximum number of bytes that are read in search of a line's end: more than [`ReplyReader`] accepts.
const LONGEST_READ: u64 = 8 * 1024;

/// TCP, or TLS over it.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("it did not respond in time")]
    Late,
    /// The connection has ended, or does not speak SMTP.
    #[error("{0}")]
    Broken(String),
    /// A code from 400 on. The text begins with it.
    #[error("{text}")]
    Refused { code: u16, text: String },
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Broken(one_line(&error.to_string()))
    }
}

pub(super) struct Session {
    stream: BufReader<Box<dyn Stream>>,
    /// For a command and its answer.
    limit: Duration,
    /// The last answer had a code of 3xx: what is sent next is not taken as a command.
    pub(super) wants_more: bool,
}

impl Session {
    pub(super) fn new(stream: Box<dyn Stream>, limit: Duration) -> Self {
        Self { stream: BufReader::new(stream), limit, wants_more: false }
    }

    /// Drops what was read beyond the last answer: it must not pass for something that has come by TLS.
    pub(super) fn into_stream(self) -> Box<dyn Stream> {
        self.stream.into_inner()
    }

    /// Sends a line. Returns the lines of a positive answer, without their codes.
    pub(super) async fn command(&mut self, line: &str) -> Result<Vec<String>, Fault> {
        let limit = self.limit;
        self.exchange(format!("{line}\r\n").as_bytes(), limit).await
    }

    /// The same for any bytes, or for none.
    pub(super) async fn exchange(
        &mut self,
        bytes: &[u8],
        limit: Duration,
    ) -> Result<Vec<String>, Fault> {
        tokio::time::timeout(limit, self.ask(bytes)).await.unwrap_or(Err(Fault::Late))
    }

    async fn ask(&mut self, bytes: &[u8]) -> Result<Vec<String>, Fault> {
        // What came with the last answer, after its end, does not answer this.
        let rest = self.stream.buffer().len();
        self.stream.consume(rest);
        self.stream.write_all(bytes).await?;
        self.stream.flush().await?;
        let mut reader = ReplyReader::new();
        let mut lines: Vec<String> = Vec::new();
        let code = loop {
            let mut line: Vec<u8> = Vec::new();
            if (&mut self.stream).take(LONGEST_READ).read_until(b'\n', &mut line).await? == 0 {
                return Err(Fault::Broken("it closed the connection".to_owned()));
            }
            lines
                .push(String::from_utf8_lossy(line.get(4..).unwrap_or_default()).trim().to_owned());
            reader.take(&line);
            if let Some(code) = reader.reply().map_err(|why| Fault::Broken(why.to_string()))? {
                break code;
            }
        };
        self.wants_more = (300..400).contains(&code);
        if code >= 400 {
            return Err(Fault::Refused {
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
    sys::terminal::one_line(text).chars().take(QUOTE).collect::<String>().trim().to_owned()
}
