//! Greets a mail server (RFC 5321 §3.1, §4.2): 220 → HELO → 250 → QUIT.

mod reply;

use std::fmt;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

pub use reply::{Malformed, ReplyReader};

use crate::connect::connect_tcp;
use crate::deadline::{self, Deadline};
use crate::outcome::{Cause, Failure, Success};
use crate::target::Target;

/// The servers to greet, and how.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Smtp {
    /// The name sent with HELO.
    pub helo: String,
    /// The servers; at least one, and all must succeed.
    pub targets: Vec<Target>,
}

/// How a reply differs from the expected one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SmtpFailure {
    #[error("SMTP {received} {to}, expected {expected}")]
    UnexpectedCode { received: u16, to: Step, expected: u16 },
    #[error("connection closed instead of {expected} {to}")]
    Closed { to: Step, expected: u16 },
    /// The reply is not SMTP.
    #[error("{received} {to}, expected {expected}")]
    Malformed { received: Malformed, to: Step, expected: u16 },
}

impl From<SmtpFailure> for Cause {
    fn from(failure: SmtpFailure) -> Self {
        Self::bad_response(&failure)
    }
}

/// What the server replies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The connection.
    Greeting,
    Helo,
}

impl Step {
    const fn expected(self) -> u16 {
        match self {
            Self::Greeting => 220,
            Self::Helo => 250,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Greeting => "as greeting",
            Self::Helo => "to HELO",
        })
    }
}

/// Greets the server, or each of them, one after another.
pub async fn run(check: &Smtp) -> Result<Success, Failure> {
    let started = Instant::now();
    let mut last = None;
    for target in &check.targets {
        let started = Instant::now();
        let stream = connect_tcp(target).await?;
        match greet(stream, target, &check.helo).await {
            Ok(reply) => last = Some(reply),
            Err(cause) => return Err(Failure::new(cause, target.to, started.elapsed())),
        }
    }
    // The last server's reply to HELO.
    let helo = last.unwrap_or_default();
    Ok(Success::new(format!("SMTP {helo}"), started.elapsed()))
}

async fn greet(stream: TcpStream, target: &Target, helo: &str) -> Result<u16, Cause> {
    let mut session = Session { stream, target, reader: ReplyReader::new() };
    session.expect(Step::Greeting).await?;
    session.send(&format!("HELO {helo}\r\n")).await?;
    let reply = session.expect(Step::Helo).await?;
    // The check has succeeded. Wait for the reply to QUIT, so that the server does not log a lost
    // connection; its content does not matter.
    if session.send("QUIT\r\n").await.is_ok() {
        let _ = session.reply().await;
    }
    Ok(reply)
}

struct Session<'a> {
    stream: TcpStream,
    target: &'a Target,
    reader: ReplyReader,
}

impl Session<'_> {
    async fn send(&mut self, line: &str) -> Result<(), Cause> {
        // Discard data received after the last reply, as Keepalived does.
        self.reader = ReplyReader::new();
        let within = self.target.timeout;
        match deadline::within(within, self.stream.write_all(line.as_bytes())).await {
            Some(sent) => sent.map_err(|error| Cause::of(&error)),
            None => Err(Cause::Timeout { within }),
        }
    }

    async fn expect(&mut self, to: Step) -> Result<u16, Cause> {
        let expected = to.expected();
        let received = match self.reply().await? {
            None => return Err(SmtpFailure::Closed { to, expected }.into()),
            Some(Err(received)) => {
                return Err(SmtpFailure::Malformed { received, to, expected }.into());
            }
            Some(Ok(received)) => received,
        };
        if received == expected {
            Ok(received)
        } else {
            Err(SmtpFailure::UnexpectedCode { received, to, expected }.into())
        }
    }

    /// Reads a whole reply within the timeout; `None` if the connection is closed first.
    async fn reply(&mut self) -> Result<Option<Result<u16, Malformed>>, Cause> {
        let within = self.target.timeout;
        let mut deadline = Deadline::new(within);
        let mut buffer = [0; 512];
        loop {
            match self.reader.reply() {
                Ok(None) => {}
                Ok(Some(reply)) => return Ok(Some(Ok(reply))),
                Err(malformed) => return Ok(Some(Err(malformed))),
            }
            match deadline.wait(self.stream.read(&mut buffer)).await {
                Some(Ok(0)) => return Ok(None),
                Some(Ok(count)) => self.reader.feed(buffer.get(..count).unwrap_or_default()),
                Some(Err(error)) => return Err(Cause::of(&error)),
                None => return Err(Cause::Timeout { within }),
            }
        }
    }
}

#[cfg(test)]
mod tests;
