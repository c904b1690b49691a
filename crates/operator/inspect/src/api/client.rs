//! HTTP client for the API's unix socket.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use http::h1::{Body, Limits, parse_response, write_head};
use http::{Head, Version};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sys::process::is_held;

use super::Error;

/// Time for most answers. Roles have 10 s to answer the daemon.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long another version may take to answer after it has taken over, and between two questions.
const SUCCESSION: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// The API of a daemon.
#[derive(Clone, Debug)]
pub struct Api {
    socket: PathBuf,
}

/// An answer: its status and its body.
pub struct Answer {
    pub status: u16,
    body: Vec<u8>,
}

/// What the API says when it refuses something.
#[derive(Deserialize)]
struct Problem {
    error: String,
    #[serde(default)]
    hint: Option<String>,
}

impl Answer {
    /// The value of an answer with this status; others say why there is none.
    pub fn value<T: DeserializeOwned>(&self, statuses: &[u16]) -> Result<T, Error> {
        if statuses.contains(&self.status) {
            return Ok(serde_json::from_slice(&self.body)?);
        }
        let Problem { error, hint } = serde_json::from_slice(&self.body)?;
        let hint = hint.map_or(String::new(), |hint| format!("\n{hint}"));
        Err(Error::Refused(format!("{error}{hint}")))
    }
}

impl Api {
    pub fn at(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into() }
    }

    /// Asks for a value.
    pub fn read<T: DeserializeOwned>(&self, target: &str) -> Result<T, Error> {
        self.ask_steadily("GET", target, None::<&()>, TIMEOUT)?.value(&[200])
    }

    /// As [`Self::ask`], for a request that does no harm if it is made twice: if the daemon becomes
    /// another version before it answers, that one is asked.
    pub fn ask_steadily(
        &self,
        method: &str,
        target: &str,
        body: Option<&impl Serialize>,
        limit: Duration,
    ) -> Result<Answer, Error> {
        let mut answer = self.ask(method, target, body, limit);
        let until = Instant::now() + SUCCESSION;
        let mut was_cut = false;
        while Instant::now() < until {
            was_cut |= matches!(&answer, Err(Error::Io(error)) if is_end(error));
            let is_away = matches!(answer, Err(Error::Io(_) | Error::Connect { .. }));
            if !(was_cut && is_away) {
                break;
            }
            sleep(PAUSE);
            answer = self.ask(method, target, body, limit);
        }
        answer
    }

    /// Sends a request and waits for the whole answer.
    pub fn ask(
        &self,
        method: &str,
        target: &str,
        body: Option<&impl Serialize>,
        limit: Duration,
    ) -> Result<Answer, Error> {
        let mut received = Received::of(self.send(method, target, body)?, limit)?;
        let mut body = Vec::new();
        while let Some(piece) = received.next()? {
            body.extend_from_slice(&piece);
        }
        Ok(Answer { status: received.status, body })
    }

    /// Calls `take` with the data of each event until the daemon ends the stream.
    pub fn follow(
        &self,
        target: &str,
        mut take: impl FnMut(&str) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut received = Received::of(self.send("GET", target, None::<&()>)?, TIMEOUT)?;
        let is_stream = received.status == 200;
        let mut text = Vec::new();
        while let Some(piece) = received.next()? {
            text.extend_from_slice(&piece);
            while is_stream && let Some(end) = text.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = text.drain(..=end).collect();
                if let Some(data) = line.strip_prefix(b"data: ") {
                    take(String::from_utf8_lossy(data).trim_end())?;
                }
            }
        }
        if is_stream {
            return Ok(());
        }
        Answer { status: received.status, body: text }.value(&[])
    }

    fn send(
        &self,
        method: &str,
        target: &str,
        body: Option<&impl Serialize>,
    ) -> Result<UnixStream, Error> {
        let failed = |error| Error::Connect { path: self.socket.clone(), error };
        let mut stream = UnixStream::connect(&self.socket).map_err(failed)?;
        if let Some(pid) = sys::process::at_other_end(&stream).filter(|pid| is_held(*pid)) {
            return Err(Error::Suspended(pid));
        }
        let mut head = Head::request(method.as_bytes(), target.as_bytes(), Version::Http11);
        head.add(b"host", b"localhost");
        head.add(b"connection", b"close");
        let body = body.map(serde_json::to_vec).transpose()?;
        if let Some(body) = &body {
            head.add(b"content-type", b"application/json");
            head.add(b"content-length", body.len().to_string().as_bytes());
        }
        let mut text = Vec::new();
        write_head(&head, &mut text);
        text.extend(body.unwrap_or_default());
        // A daemon that has too many clients answers before it has read anything.
        let _ = stream.write_all(&text);
        Ok(stream)
    }
}

/// An answer on its way.
struct Received {
    stream: UnixStream,
    status: u16,
    body: Body,
    input: Vec<u8>,
}

impl Received {
    /// Reads the head of an answer.
    fn of(stream: UnixStream, limit: Duration) -> Result<Self, Error> {
        stream.set_read_timeout(Some(limit))?;
        let (mut head, mut input) = (Head::default(), Vec::new());
        let mut piece = [0; 4096];
        loop {
            let length = (&stream).read(&mut piece).map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => io::Error::other("timed out"),
                _ => error,
            })?;
            if length == 0 {
                let reason = "the daemon exited or was upgraded before it responded; try again";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, reason).into());
            }
            input.extend_from_slice(&piece[..length]);
            let parsed = parse_response(&input, &mut head, b"GET", &Limits::default(), false);
            if let Some(parsed) = parsed.map_err(io::Error::other)? {
                input.drain(..parsed.length);
                let (status, body) = (head.status(), Body::new(parsed.framing));
                return Ok(Self { stream, status, body, input });
            }
        }
    }

    /// The next part of the body; `None` at its end.
    fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        while !self.body.is_done() {
            if self.input.is_empty() {
                let mut piece = vec![0; 64 << 10];
                let length = self.stream.read(&mut piece)?;
                if length == 0 && self.body.may_close() {
                    return Ok(None);
                }
                if length == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                }
                piece.truncate(length);
                self.input = piece;
            }
            let piece = self.body.advance(&self.input).map_err(io::Error::other)?;
            let data = self.input[piece.data].to_vec();
            self.input.drain(..piece.consumed);
            if !data.is_empty() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

/// Whether the daemon has closed the connection.
fn is_end(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

/// A text as a part of a target.
pub fn encoded(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                out.push(char::from(byte));
            }
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}
