//! HTTP client for the API's unix socket.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use http::h1::client;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sys::process::is_stopped;

use super::Error;

/// The timeout of most requests. Roles have 10 s to respond to the daemon.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request is retried while the daemon is being upgraded.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The API of a daemon.
#[derive(Clone, Debug)]
pub struct Api {
    socket: PathBuf,
}

pub struct Response {
    pub status: u16,
    body: Vec<u8>,
}

/// The body of an error response.
#[derive(Deserialize)]
struct Problem {
    error: String,
    #[serde(default)]
    hint: Option<String>,
}

impl Response {
    /// Parses the body if the status is one of `statuses`. Otherwise returns the API's error.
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

    /// Sends a GET request and parses the response.
    pub fn read<T: DeserializeOwned>(&self, target: &str) -> Result<T, Error> {
        self.request_idempotent("GET", target, None::<&()>, TIMEOUT)?.value(&[200])
    }

    /// Like [`Self::request`], for an idempotent request: it is sent again if the daemon is upgraded before it responds.
    pub fn request_idempotent(
        &self,
        method: &str,
        target: &str,
        body: Option<&impl Serialize>,
        limit: Duration,
    ) -> Result<Response, Error> {
        let mut response = self.request(method, target, body, limit);
        let until = Instant::now() + UPGRADE_TIMEOUT;
        let mut was_closed = false;
        while Instant::now() < until {
            was_closed |= matches!(&response, Err(Error::Io(error)) if is_closed(error));
            let is_unavailable = matches!(response, Err(Error::Io(_) | Error::Connect { .. }));
            if !(was_closed && is_unavailable) {
                break;
            }
            sleep(RETRY_INTERVAL);
            response = self.request(method, target, body, limit);
        }
        response
    }

    /// Sends a request and waits for the whole response.
    pub fn request(
        &self,
        method: &str,
        target: &str,
        body: Option<&impl Serialize>,
        limit: Duration,
    ) -> Result<Response, Error> {
        self.exchange(method, target, body, limit, |_| Ok(()))
    }

    /// Calls `on_event` with the data of each event until the daemon ends the stream.
    pub fn follow(
        &self,
        target: &str,
        mut on_event: impl FnMut(&str) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let response = self.exchange("GET", target, None::<&()>, TIMEOUT, |body| {
            while let Some(end) = body.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = body.drain(..=end).collect();
                if let Some(data) = line.strip_prefix(b"data: ") {
                    on_event(String::from_utf8_lossy(data).trim_end())?;
                }
            }
            Ok(())
        })?;
        if response.status == 200 { Ok(()) } else { response.value(&[]) }
    }

    /// If the status is 200, `on_body` may drain the body after each read.
    fn exchange(
        &self,
        method: &str,
        target: &str,
        body: Option<&impl Serialize>,
        limit: Duration,
        mut on_body: impl FnMut(&mut Vec<u8>) -> Result<(), Error>,
    ) -> Result<Response, Error> {
        let failed = |error| Error::Connect { path: self.socket.clone(), error };
        let mut stream = UnixStream::connect(&self.socket).map_err(failed)?;
        if let Some(pid) = sys::process::peer_pid(&stream).filter(|pid| is_stopped(*pid)) {
            return Err(Error::Suspended(pid));
        }
        stream.set_read_timeout(Some(limit))?;
        let body = body.map(serde_json::to_vec).transpose()?;
        let request = client::request(method, target, &[("host", "localhost")], body.as_deref());
        // A daemon that has too many clients responds without reading the request.
        let _ = stream.write_all(&request);
        let mut response = client::Response::default();
        while !response.is_complete() && read_more(&mut stream, &mut response)? {
            if response.head.status() == 200 {
                on_body(&mut response.body)?;
            }
        }
        Ok(Response { status: response.head.status(), body: response.body })
    }
}

/// Reads more of a response. Returns `false` if it has ended with the connection.
fn read_more(stream: &mut UnixStream, response: &mut client::Response) -> io::Result<bool> {
    const EXITED: &str = "the daemon exited or was upgraded before it responded; try again";
    let mut buffer = vec![0; 64 << 10];
    match (stream.read(&mut buffer), &response.decoder) {
        (Ok(0), None) => Err(io::Error::new(ErrorKind::UnexpectedEof, EXITED)),
        (Ok(0), Some(body)) if body.may_close() => Ok(false),
        (Ok(0), Some(_)) => Err(ErrorKind::UnexpectedEof.into()),
        (Ok(n), _) => response.receive(&buffer[..n]).map(|()| true).map_err(io::Error::other),
        (Err(e), None) if e.kind() == ErrorKind::WouldBlock => Err(io::Error::other("timed out")),
        (Err(e), _) => Err(e),
    }
}

/// Whether the daemon has closed the connection.
fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
}

/// Percent-encodes a part of a request target.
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
