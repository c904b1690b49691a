//! Blocking HTTP/1 clients, for latency: tokio's timers are too coarse to pace requests.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use super::stage::{HOST, TIMEOUT};

/// The connections of [`paced`].
const CONNECTIONS: u32 = 16;

/// A client with one connection.
pub(super) struct Client(BufReader<TcpStream>);

impl Client {
    pub(super) fn connect(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the body of the response, which must have the status 200 and a length.
    pub(super) fn get(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = head.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().ok())?
        });
        let Some(length) = length.filter(|_| head.starts_with("HTTP/1.1 200")) else {
            return Err(io::Error::other(format!("unexpected response {head:?}")));
        };
        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        Ok(body)
    }
}

/// Sends `rate` requests per second, or as many as possible. Returns the latency of each in
/// seconds, from the time when it was due.
pub(crate) fn paced(
    port: u16,
    path: &str,
    rate: Option<f64>,
    length: Duration,
) -> io::Result<Vec<f64>> {
    let clients =
        (0..CONNECTIONS).map(|_| Client::connect(port)).collect::<io::Result<Vec<_>>>()?;
    let interval = rate.map(|rate| Duration::from_secs_f64(1.0 / rate));
    // All threads have started by then.
    let start = Instant::now() + Duration::from_millis(5);
    let run = |number: u32, mut client: Client| {
        let mut latencies = Vec::new();
        let mut due = start + interval.unwrap_or_default() * number;
        while due < start + length {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            client.get(path)?;
            latencies.push(due.elapsed().as_secs_f64());
            due = interval.map_or_else(Instant::now, |interval| due + interval * CONNECTIONS);
        }
        Ok(latencies)
    };
    thread::scope(|scope| {
        let spawn = |(number, client)| scope.spawn(move || run(number, client));
        let threads: Vec<_> = (0..).zip(clients).map(spawn).collect();
        let results = threads.into_iter().map(|it| it.join().expect("clients do not panic"));
        Ok(results.collect::<io::Result<Vec<_>>>()?.concat())
    })
}
