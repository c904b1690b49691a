//! The servers behind the pair, as threads of the test: web servers, an echo server and a webhook receiver.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use lab::Namespace;
use lab::journal::Journal;
use serde_json::Value;

/// The number of blocks in `/download`. While it is throttled, it lasts longer than five minutes.
pub(crate) const BLOCKS: usize = 16_384;
/// The pause after each block of a throttled download.
const THROTTLE: Duration = Duration::from_millis(20);

/// The block of `/download` with this index.
pub(crate) fn block(index: usize) -> String {
    format!("{index:07}\n").repeat(64)
}

/// The start line and the headers of an HTTP message, in lower case.
pub(crate) struct Head(String);

impl Head {
    pub(crate) fn read(stream: &mut impl BufRead) -> io::Result<Self> {
        let mut text = String::new();
        while !text.ends_with("\r\n\r\n") {
            if stream.read_line(&mut text)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(Self(text.to_lowercase()))
    }

    pub(crate) fn start_line(&self) -> &str {
        self.0.lines().next().unwrap_or_default()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub(crate) fn content_length(&self) -> usize {
        self.header("content-length").and_then(|value| value.parse().ok()).unwrap_or(0)
    }
}

/// A web server with a page, which is its name, and a large download.
#[derive(Default)]
pub(crate) struct WebServer {
    /// Every request gets status 503.
    pub(crate) failing: AtomicBool,
    /// Downloads run at full speed.
    pub(crate) unthrottled: AtomicBool,
}

impl WebServer {
    pub(crate) fn start(machine: &Namespace, port: u16, name: &'static str) -> Arc<Self> {
        let server = Arc::new(Self::default());
        let shared = Arc::clone(&server);
        listen(machine, port, move |stream| shared.serve(stream, name));
        server
    }

    fn serve(&self, mut stream: &TcpStream, name: &str) -> io::Result<()> {
        let request = Head::read(&mut BufReader::new(stream))?;
        if self.failing.load(Ordering::SeqCst) {
            return write_head(stream, 503, 0);
        }
        if !request.start_line().starts_with("get /download ") {
            write_head(stream, 200, name.len())?;
            return stream.write_all(name.as_bytes());
        }
        write_head(stream, 200, BLOCKS * block(0).len())?;
        for index in 0..BLOCKS {
            stream.write_all(block(index).as_bytes())?;
            if !self.unthrottled.load(Ordering::SeqCst) {
                thread::sleep(THROTTLE);
            }
        }
        Ok(())
    }
}

/// Starts a server that returns every byte that it receives.
pub(crate) fn start_echo(machine: &Namespace, port: u16) {
    listen(machine, port, |stream| io::copy(&mut &*stream, &mut &*stream).map(drop));
}

/// A receiver of webhooks.
#[derive(Default)]
pub(crate) struct Webhooks {
    /// Every event gets status 503, so its sender has to keep it.
    pub(crate) unavailable: AtomicBool,
    /// The events that got status 200, in the order of their arrival.
    pub(crate) accepted: Journal<Value>,
    /// The events that got status 503.
    pub(crate) postponed: Journal<Value>,
}

impl Webhooks {
    pub(crate) fn start(machine: &Namespace, port: u16) -> Arc<Self> {
        let receiver = Arc::new(Self::default());
        let shared = Arc::clone(&receiver);
        listen(machine, port, move |stream| shared.serve(stream));
        receiver
    }

    fn serve(&self, stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let mut body = vec![0; Head::read(&mut reader)?.content_length()];
        reader.read_exact(&mut body)?;
        let (list, status) = match self.unavailable.load(Ordering::SeqCst) {
            true => (&self.postponed, 503),
            false => (&self.accepted, 200),
        };
        list.push(serde_json::from_slice(&body)?);
        write_head(stream, status, 0)
    }
}

fn write_head(mut stream: &TcpStream, status: u16, length: usize) -> io::Result<()> {
    let head =
        format!("HTTP/1.1 {status} -\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n");
    stream.write_all(head.as_bytes())
}

/// Serves each connection on a thread of its own, until the test ends. The clients report any failure.
fn listen(
    machine: &Namespace,
    port: u16,
    serve: impl Fn(&TcpStream) -> io::Result<()> + Clone + Send + 'static,
) {
    let listener = machine.run(move || TcpListener::bind(("0.0.0.0", port))).expect("a free port");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(&stream));
        }
    });
}
