//! The clients of the virtual IP: new connections, a keep-alive connection, a TCP tunnel and a download.

use std::io::{self, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lab::Lab;
use lab::journal::eventually;
use lab::visitor::Visitor;

use crate::upgrade::servers::{BLOCKS, Head, block};
use crate::upgrade::{LIMIT, VIP};

/// The pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(5);
/// The number of exchanges that show that a client is being served.
const EXCHANGES: usize = 20;

/// The running clients. None of them repeats a request that has failed.
pub(crate) struct Traffic {
    clients: [(&'static str, Visitor); 3],
    keep_alive_connections: Arc<AtomicUsize>,
    downloaded_blocks: Arc<AtomicUsize>,
    download: JoinHandle<io::Result<()>>,
}

impl Traffic {
    pub(crate) fn start(lab: &Lab) -> Self {
        let keep_alive_connections = Arc::new(AtomicUsize::new(0));
        let keep_alive = keep_alive_client(Arc::clone(&keep_alive_connections));
        let tunnel = lab.client().run(|| connect(7)).expect("a connection to the echo server");
        let clients = [
            ("new connections", start_client(lab, page)),
            ("keep-alive connection", start_client(lab, keep_alive)),
            ("TCP tunnel", start_client(lab, echo_client(tunnel))),
        ];
        let downloaded_blocks = Arc::new(AtomicUsize::new(0));
        let progress = Arc::clone(&downloaded_blocks);
        let download = lab.client().run(|| thread::spawn(move || download(&progress)));
        Self { clients, keep_alive_connections, downloaded_blocks, download }
    }

    /// Asserts that every client is served from now on, and that none has seen a failure so far.
    pub(crate) fn assert_flowing(&self, lab: &Lab) {
        let since = lab.now();
        let blocks = || self.downloaded_blocks.load(Ordering::SeqCst);
        let wanted = blocks() + EXCHANGES;
        for (name, client) in &self.clients {
            let is_served = client.next(EXCHANGES, since, LIMIT).is_some();
            assert_eq!(client.last_error(), None, "{name}: a request failed");
            assert!(is_served, "{name}: no responses");
        }
        eventually(&format!("{wanted} of {BLOCKS} blocks arrive"), LIMIT, || blocks() >= wanted);
    }

    /// How many connections the keep-alive client has opened.
    pub(crate) fn keep_alive_connections(&self) -> usize {
        self.keep_alive_connections.load(Ordering::SeqCst)
    }

    /// Waits for the rest of the download, and closes all connections.
    pub(crate) fn finish(self) {
        self.download.join().expect("no panic").expect("the complete download");
        for (name, client) in self.clients {
            assert_eq!(client.last_error(), None, "{name}: a request failed");
            println!("{name}: {} exchanges, no failure", client.responses().len());
        }
    }
}

/// Requests the page over a new connection.
pub(crate) fn page() -> io::Result<String> {
    Ok(get_page(&mut connect(80)?)?.1)
}

fn start_client(
    lab: &Lab,
    mut exchange: impl FnMut() -> io::Result<String> + Send + 'static,
) -> Visitor {
    Visitor::start(lab, lab.client(), PAUSE, move || exchange().map_err(|error| error.to_string()))
}

/// Opens another connection only after a response with `connection: close`.
fn keep_alive_client(connections: Arc<AtomicUsize>) -> impl FnMut() -> io::Result<String> {
    let mut kept = None;
    move || {
        let mut stream = match kept.take() {
            Some(stream) => stream,
            None => {
                connections.fetch_add(1, Ordering::SeqCst);
                connect(80)?
            }
        };
        let (head, body) = get_page(&mut stream)?;
        if head.header("connection") != Some("close") {
            kept = Some(stream);
        }
        Ok(body)
    }
}

fn echo_client(mut stream: BufReader<TcpStream>) -> impl FnMut() -> io::Result<String> {
    let mut count = 0_u64;
    move || {
        count += 1;
        let message = format!("{count}\n");
        stream.get_mut().write_all(message.as_bytes())?;
        read_expected(&mut stream, &message)?;
        Ok(message)
    }
}

fn download(progress: &AtomicUsize) -> io::Result<()> {
    let mut stream = connect(80)?;
    get(&mut stream, "/download")?;
    for index in 0..BLOCKS {
        read_expected(&mut stream, &block(index))?;
        progress.fetch_add(1, Ordering::SeqCst);
    }
    Ok(())
}

fn connect(port: u16) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect_timeout(&(VIP, port).into(), LIMIT)?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(BufReader::new(stream))
}

fn get_page(stream: &mut BufReader<TcpStream>) -> io::Result<(Head, String)> {
    let head = get(stream, "/")?;
    let body = read_text(stream, head.content_length())?;
    Ok((head, body))
}

/// Sends a request and reads the head of the response, which must have status 200.
fn get(stream: &mut BufReader<TcpStream>, path: &str) -> io::Result<Head> {
    stream.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nhost: {VIP}\r\n\r\n").as_bytes())?;
    let head = Head::read(stream)?;
    if !head.start_line().starts_with("http/1.1 200") {
        return Err(io::Error::other(head.start_line()));
    }
    Ok(head)
}

fn read_expected(stream: &mut BufReader<TcpStream>, expected: &str) -> io::Result<()> {
    let received = read_text(stream, expected.len())?;
    if received != expected {
        return Err(io::Error::other(format!("received {received:?}, expected {expected:?}")));
    }
    Ok(())
}

fn read_text(stream: &mut BufReader<TcpStream>, length: usize) -> io::Result<String> {
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes)?;
    String::from_utf8(bytes).map_err(io::Error::other)
}
