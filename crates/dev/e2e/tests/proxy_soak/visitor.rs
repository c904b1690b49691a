//! Clients that send requests continuously and verify each response.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use e2e::rng::Rng;

use crate::proxy_soak::origin::byte;
use crate::proxy_soak::{Flag, is_set};

/// Every request has a unique ID.
static NEXT: AtomicU64 = AtomicU64::new(1);

/// The client threads.
pub(crate) struct Visitors {
    end: Flag,
    threads: Vec<JoinHandle<Totals>>,
}

/// What the clients observed.
#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) responses: u64,
    /// Idle keep-alive connections that the proxy closed.
    pub(crate) closed: u64,
    pub(crate) failures: Vec<Failure>,
}

/// A request that got no response, or a wrong one.
pub(crate) struct Failure {
    /// When the failure was detected.
    pub(crate) at: Instant,
    /// The time since the request was sent.
    pub(crate) took: Duration,
    pub(crate) what: String,
    /// The response was wrong, which is never acceptable.
    pub(crate) is_wrong: bool,
}

impl Totals {
    pub(crate) fn add(&mut self, other: &Self) {
        self.responses += other.responses;
        self.closed += other.closed;
    }
}

impl Visitors {
    pub(crate) fn start(count: u64, port: u16, seed: u64) -> Self {
        let end = Flag::default();
        let threads = (0..count).map(|number| {
            let end = end.clone();
            thread::spawn(move || run_client(port, &mut Rng::new(seed * 1000 + number), &end))
        });
        Self { threads: threads.collect(), end }
    }

    pub(crate) fn stop(self) -> Totals {
        self.end.store(true, Ordering::Relaxed);
        let mut all = Totals::default();
        for thread in self.threads {
            let totals = thread.join().expect("a visitor does not panic");
            all.add(&totals);
            all.failures.extend(totals.failures);
        }
        all
    }
}

/// Why a request failed.
enum RequestError {
    /// The connection was closed without a response.
    Closed,
    /// The response is truncated, or is an error page.
    Failed(String),
    /// The response does not match the request.
    Wrong(String),
}

fn run_client(port: u16, rng: &mut Rng, end: &Flag) -> Totals {
    let mut totals = Totals::default();
    let mut connection: Option<BufReader<TcpStream>> = None;
    while !is_set(end) {
        let started = Instant::now();
        let reused = connection.is_some();
        let mut stream = match connection.take() {
            Some(stream) => stream,
            None => match connect(port) {
                Ok(stream) => BufReader::new(stream),
                Err(error) => {
                    totals.fail(started, format!("cannot connect: {error}"), false);
                    thread::sleep(Duration::from_millis(20));
                    continue;
                }
            },
        };
        let requests: Vec<_> = (0..1 + rng.below(12) / 11).map(|_| Request::random(rng)).collect();
        let wire: Vec<u8> = requests.iter().flat_map(Request::wire).collect();
        match rng.below(50) {
            // Abort in the middle of the request, or of the response.
            0 => drop(stream.get_ref().write_all(&wire[..rng.below(wire.len())])),
            1 => {
                let _ = stream.get_ref().write_all(&wire);
                let _ = stream.read(&mut [0; 50]);
            }
            _ => {
                let sent = stream.get_ref().write_all(&wire);
                let mut outcome = Ok(());
                for request in &requests {
                    outcome = request.check(&mut stream);
                    if outcome.is_err() {
                        break;
                    }
                    totals.responses += 1;
                }
                match outcome {
                    Ok(()) => connection = Some(stream),
                    // A real client would retry on a new connection.
                    Err(RequestError::Closed) if reused => totals.closed += 1,
                    Err(RequestError::Closed) => {
                        totals.fail(started, format!("{}: closed, {sent:?}", requests[0]), false);
                    }
                    Err(RequestError::Failed(why)) => {
                        totals.fail(started, format!("{}: {why}", requests[0]), false);
                    }
                    Err(RequestError::Wrong(why)) => {
                        totals.fail(started, format!("{}: {why}", requests[0]), true);
                    }
                }
            }
        }
        if rng.below(30) == 0 {
            connection = None;
        }
    }
    totals
}

impl Totals {
    fn fail(&mut self, started: Instant, what: String, is_wrong: bool) {
        self.failures.push(Failure { at: Instant::now(), took: started.elapsed(), what, is_wrong });
    }
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    stream.set_write_timeout(Some(Duration::from_secs(20)))?;
    Ok(stream)
}

struct Request {
    method: &'static str,
    id: u64,
    size: usize,
    body: Vec<u8>,
    chunked: bool,
}

impl std::fmt::Display for Request {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} /{}/{} with {} bytes", self.method, self.id, self.size, self.body.len())
    }
}

impl Request {
    fn random(rng: &mut Rng) -> Self {
        let method = rng.pick(&["GET", "GET", "GET", "HEAD", "POST"]);
        let size = rng.pick(&[0, 1, 300, 5000, 100_000]) + rng.below(100);
        let length = if method == "POST" { rng.pick(&[0, 10, 20_000, 150_000]) } else { 0 };
        let body = (0..length).map(|offset| offset as u8).collect();
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        Self { method, id, size, body, chunked: length > 0 && rng.below(2) == 0 }
    }

    fn wire(&self) -> Vec<u8> {
        let mut out = format!(
            "{} /{}/{} HTTP/1.1\r\nHost: www.example.com\r\n",
            self.method, self.id, self.size
        )
        .into_bytes();
        if self.chunked {
            out.extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n");
            for chunk in self.body.chunks(7000) {
                out.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
                out.extend_from_slice(chunk);
                out.extend_from_slice(b"\r\n");
            }
            out.extend_from_slice(b"0\r\n\r\n");
        } else {
            if self.method == "POST" {
                out.extend_from_slice(
                    format!("Content-Length: {}\r\n", self.body.len()).as_bytes(),
                );
            }
            out.extend_from_slice(b"\r\n");
            out.extend_from_slice(&self.body);
        }
        out
    }

    /// Reads a response and checks that it matches this request.
    fn check(&self, stream: &mut BufReader<TcpStream>) -> Result<(), RequestError> {
        let truncated =
            |error: io::Error| RequestError::Failed(format!("the response is truncated: {error}"));
        let mut line = String::new();
        match stream.read_line(&mut line) {
            Ok(1..) => {}
            _ => return Err(RequestError::Closed),
        }
        let status = line.split(' ').nth(1).unwrap_or_default().to_owned();
        let (mut id, mut sum, mut length, mut chunked) = (None, None, None, false);
        loop {
            let mut field = String::new();
            if stream.read_line(&mut field).map_err(truncated)? == 0 {
                return Err(RequestError::Failed("the response ends in its head".to_owned()));
            }
            let Some((name, value)) = field.trim().split_once(": ") else { break };
            match name {
                "x-id" => id = value.parse::<u64>().ok(),
                "x-sum" => sum = value.parse::<u64>().ok(),
                "content-length" => length = value.parse::<usize>().ok(),
                "transfer-encoding" => chunked = true,
                _ => {}
            }
        }
        if status != "200" {
            return match status.starts_with('5') {
                true => Err(RequestError::Failed(format!("status {status}"))),
                false => Err(RequestError::Wrong(format!("status {status}"))),
            };
        }
        let wanted: u64 = self.body.iter().map(|byte| u64::from(*byte)).sum();
        if id != Some(self.id) || sum != Some(wanted) {
            return Err(RequestError::Wrong(format!("got the response to {id:?}, body {sum:?}")));
        }
        let mut body = Vec::new();
        if self.method == "HEAD" {
            return Ok(());
        }
        if chunked {
            loop {
                let mut line = String::new();
                stream.read_line(&mut line).map_err(truncated)?;
                let size =
                    usize::from_str_radix(line.trim(), 16).map_err(|_| match line.is_empty() {
                        true => RequestError::Failed("the body ends early".to_owned()),
                        false => RequestError::Wrong(format!("chunk of size {line:?}")),
                    })?;
                let start = body.len();
                body.resize(start + size, 0);
                stream.read_exact(&mut body[start..]).map_err(truncated)?;
                stream.read_line(&mut line).map_err(truncated)?;
                if size == 0 {
                    break;
                }
            }
        } else {
            body.resize(length.unwrap_or(0), 0);
            stream.read_exact(&mut body).map_err(truncated)?;
        }
        let is_expected = |(offset, found): (usize, &u8)| *found == byte(self.id, offset);
        if body.len() != self.size || !body.iter().enumerate().all(is_expected) {
            return Err(RequestError::Wrong(format!(
                "a body of {} bytes that does not match the request",
                body.len()
            )));
        }
        Ok(())
    }
}
