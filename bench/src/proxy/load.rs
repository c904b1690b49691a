//! Load generators for the proxy: `wrk`, `h2load`, and our own clients for what those cannot do.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use lab::LabError;

use super::configs::FRONT;
use crate::table::seconds;

/// OpenSSL's file of settings for `wrk` and HAProxy: that of the machine may name a slow curve.
pub(super) const NO_SETTINGS: &str = "/dev/null";

/// The file with the message of a call.
pub(super) const CALL: &str = "/run/call";

/// What clients ask, on 64 connections.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// The path.
    pub path: &'static str,
    /// They speak TLS.
    pub tls: bool,
    /// Each request comes on a connection of its own.
    pub close: bool,
    /// They take compressed answers.
    pub gzip: bool,
}

/// What clients of HTTP/2 ask.
#[derive(Clone, Copy)]
pub(super) struct Streams {
    /// Their connections.
    pub connections: u32,
    /// Requests at the same time on each.
    pub each: u32,
    /// They are calls of gRPC: a message goes and one comes, and the status follows it.
    pub calls: bool,
}

/// Something that asks for so long and returns how many answers came.
pub(super) trait Clients {
    fn run(&self, port: u16, time: Duration) -> Result<u64, LabError>;
}

impl Clients for Streams {
    fn run(&self, port: u16, time: Duration) -> Result<u64, LabError> {
        let url = format!("http://127.0.0.1:{port}/");
        let Self { connections, each, calls } = self;
        let options =
            [format!("-c{connections}"), format!("-m{each}"), format!("-D{}", time.as_secs())];
        let mut h2load = Command::new("h2load");
        h2load.args(options);
        if *calls {
            h2load.args(["-d", CALL, "-H", "content-type: application/grpc", "-H", "te: trailers"]);
        }
        let output = h2load.arg(&url).output();
        let output = output.map_err(|source| failed("run h2load", source))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let succeeded = |line: &str| {
            let mut parts = line.strip_prefix("requests: ")?.split(", ");
            parts.find_map(|part| part.strip_suffix(" succeeded")?.parse().ok())
        };
        let requests = text.lines().find_map(succeeded).filter(|requests| *requests > 0);
        requests.ok_or_else(|| LabError::Command {
            node: "client".to_owned(),
            line: format!("h2load {url}"),
            stderr: text + &String::from_utf8_lossy(&output.stderr),
        })
    }
}

impl Load {
    /// An answer of 64 bytes.
    pub(super) fn small() -> Self {
        Self::of("/")
    }

    pub(super) fn of(path: &'static str) -> Self {
        Self { path, tls: false, close: false, gzip: false }
    }
}

impl Clients for Load {
    fn run(&self, port: u16, time: Duration) -> Result<u64, LabError> {
        let scheme = if self.tls { "https" } else { "http" };
        let url = format!("{scheme}://127.0.0.1:{port}{}", self.path);
        let mut wrk = Command::new("wrk");
        wrk.args(["-t1", "-c64", &format!("-d{}s", time.as_secs())]);
        wrk.env("OPENSSL_CONF", NO_SETTINGS);
        if self.close {
            wrk.args(["-H", "Connection: close"]);
        }
        if self.gzip {
            wrk.args(["-H", "Accept-Encoding: gzip"]);
        }
        let output = wrk.arg(&url).output().map_err(|source| failed("run wrk", source))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let requests = text
            .lines()
            .find_map(|line| line.trim().split_once(" requests in ")?.0.parse().ok())
            .filter(|requests| *requests > 0 && !text.contains("Non-2xx"));
        requests.ok_or_else(|| LabError::Command {
            node: "client".to_owned(),
            line: format!("wrk {url}"),
            stderr: text + &String::from_utf8_lossy(&output.stderr),
        })
    }
}

fn failed(what: &str, source: io::Error) -> LabError {
    LabError::Io { what: what.to_owned(), source }
}

/// A client with one connection.
struct Client(TcpStream);

impl Client {
    fn connect(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(Self(stream))
    }

    /// Asks and waits for the whole answer.
    fn ask(&mut self, path: &str) -> io::Result<String> {
        write!(self.0, "GET {path} HTTP/1.1\r\nHost: www.example.com\r\n\r\n")?;
        let mut answer = Vec::new();
        let mut piece = [0; 2048];
        loop {
            let length = self.0.read(&mut piece)?;
            answer.extend_from_slice(&piece[..length]);
            let text = String::from_utf8_lossy(&answer);
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
            let wanted = head.lines().find_map(|line| {
                let (name, value) = line.split_once(':')?;
                name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().ok())?
            });
            if wanted == Some(body.len()) {
                return Ok(text.into_owned());
            }
        }
    }
}

impl Client {
    /// The same with HTTP/2: the last byte of the answer is the only line's end in it.
    fn ask_http2(&mut self) -> io::Result<()> {
        self.0.write_all(FIRST)?;
        let mut piece = [0; 2048];
        loop {
            let length = self.0.read(&mut piece)?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if piece[..length].windows(2).any(|it| it == b"x\n") {
                // The server's settings are acknowledged.
                return self.0.write_all(b"\0\0\0\x04\x01\0\0\0\0");
            }
        }
    }
}

/// HTTP/2 as a client begins it: preface, settings, and `GET /` as the first stream.
const FIRST: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\
    \0\0\x0e\x01\x05\0\0\0\x01\x82\x86\x84\x41\x09localhost";

/// The answer on a port, if there is one.
pub(super) fn ask(port: u16) -> Option<String> {
    Client::connect(port).and_then(|mut client| client.ask("/")).ok()
}

/// So many clients that have asked once, and stay until this is dropped.
pub(super) fn stay(clients: usize, http2: bool) -> Result<Vec<impl Sized>, LabError> {
    let one = |_| {
        let mut client = Client::connect(FRONT)?;
        match http2 {
            true => client.ask_http2()?,
            false => drop(client.ask("/")?),
        }
        Ok(client)
    };
    (0..clients).map(one).collect::<io::Result<Vec<_>>>().map_err(|it| failed("connect", it))
}

/// So many requests a second (0: as many as possible) over 16 connections; returns how long each took
/// from the moment when it was due, in seconds.
pub(crate) fn paced(
    port: u16,
    path: &str,
    rate: f64,
    time: Duration,
) -> Result<Vec<f64>, LabError> {
    const CLIENTS: usize = 16;
    let one = |number: usize| {
        let mut client = Client::connect(port)?;
        let mut times = Vec::new();
        let begin = Instant::now();
        let step = if rate > 0.0 { CLIENTS as f64 / rate } else { 0.0 };
        let mut due = step * number as f64 / CLIENTS as f64;
        while begin.elapsed() < time {
            if rate == 0.0 {
                due = seconds(begin.elapsed());
            }
            thread::sleep(Duration::from_secs_f64(due).saturating_sub(begin.elapsed()));
            client.ask(path)?;
            times.push(seconds(begin.elapsed()) - due);
            due += step;
        }
        Ok(times)
    };
    let all: io::Result<Vec<Vec<f64>>> = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || one(number))).collect();
        let ended = |client: thread::ScopedJoinHandle<'_, _>| {
            client.join().unwrap_or_else(|_| Err(io::Error::other("a client panicked")))
        };
        clients.into_iter().map(ended).collect()
    });
    all.map(|all| all.concat()).map_err(|it| failed("send requests at a steady rate", it))
}
