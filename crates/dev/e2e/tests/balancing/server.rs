//! Mock real servers: listeners in a machine's namespace, whose behaviour a test can change at any
//! time.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lab::Namespace;

/// What a TCP server does with a connection.
#[derive(Clone, Debug)]
pub(crate) enum Behavior {
    /// Sends these bytes at once and closes.
    Send(Vec<u8>),
    /// Sends this text at once and waits until the client closes.
    Greet(&'static str),
    /// Reads a request head, sends this response and closes.
    Respond(Vec<u8>),
    /// Sends the response for the first path that the request matches.
    RespondByPath(Vec<(&'static str, Vec<u8>)>),
    /// As `Respond`, over TLS.
    RespondOverTls(Vec<u8>),
    /// Sends a greeting, and then one response for each line received.
    Dialogue(Vec<&'static str>),
    /// Echoes all data until the client closes.
    Echo,
    /// Keeps the connection open and sends nothing.
    Silent,
    /// The first behaviour for this many connections, and then the second.
    First(usize, Box<(Behavior, Behavior)>),
    /// Closes at once.
    Close,
    /// Resets at once.
    Reset,
}

/// An HTTP response with this status and body.
pub(crate) fn http(status: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

impl Behavior {
    /// The behaviour for the next connection.
    fn next(&mut self) -> Self {
        match self {
            Self::First(0, both) => both.1.next(),
            Self::First(left, both) => {
                *left -= 1;
                both.0.next()
            }
            _ => self.clone(),
        }
    }
}

/// A TCP server; its port is closed when it is dropped.
pub(crate) struct Tcp {
    listener: TcpListener,
    behavior: Arc<Mutex<Behavior>>,
    count: Arc<AtomicUsize>,
    thread: Option<JoinHandle<()>>,
}

impl Tcp {
    pub(crate) fn serve(machine: &Namespace, address: &str, behavior: Behavior) -> Self {
        let address: SocketAddr = address.parse().expect("an address");
        let listener = machine.run(move || TcpListener::bind(address)).expect("listen");
        let behavior = Arc::new(Mutex::new(behavior));
        let count = Arc::new(AtomicUsize::new(0));
        let incoming = listener.try_clone().expect("a descriptor");
        let (shared, counter) = (Arc::clone(&behavior), Arc::clone(&count));
        let thread = thread::spawn(move || {
            while let Ok((stream, _)) = incoming.accept() {
                counter.fetch_add(1, Ordering::Relaxed);
                let behavior = shared.lock().unwrap_or_else(PoisonError::into_inner).next();
                thread::spawn(move || serve_connection(stream, &behavior));
            }
        });
        Self { listener, behavior, count, thread: Some(thread) }
    }

    /// Changes the behaviour for new connections.
    pub(crate) fn set_behavior(&self, behavior: Behavior) {
        *self.behavior.lock().unwrap_or_else(PoisonError::into_inner) = behavior;
    }

    /// How many connections there were so far.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

impl Drop for Tcp {
    fn drop(&mut self) {
        // Wakes the thread; accept() then fails.
        let _ =
            nix::sys::socket::shutdown(self.listener.as_raw_fd(), nix::sys::socket::Shutdown::Both);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The read timeout, except for behaviours that wait for the client to close.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

fn serve_connection(mut stream: TcpStream, behavior: &Behavior) {
    let _ = stream.set_read_timeout(Some(READ_TIMEOUT));
    // Any error just ends the connection.
    let _ = match behavior {
        Behavior::Send(bytes) => stream.write_all(bytes),
        // A drain waits for this connection, however long the commands of a busy machine take.
        Behavior::Greet(name) => stream
            .set_read_timeout(None)
            .and_then(|()| stream.write_all(name.as_bytes()))
            .and_then(|()| stream.read_to_end(&mut Vec::new()))
            .map(drop),
        Behavior::Respond(response) => read_head(&mut stream)
            .and_then(|_| stream.write_all(response))
            .map(|()| close_gracefully(&mut stream)),
        Behavior::RespondByPath(responses) => read_head(&mut stream).and_then(|request| {
            let response =
                responses.iter().find(|(path, _)| request.contains(&format!(" {path} ")));
            stream
                .write_all(response.map_or(&b"HTTP/1.0 404 Not Found\r\n\r\n"[..], |(_, it)| it))?;
            close_gracefully(&mut stream);
            Ok(())
        }),
        Behavior::RespondOverTls(response) => respond_over_tls(&mut stream, response),
        Behavior::Dialogue(lines) => run_dialogue(&mut stream, lines),
        Behavior::Echo => echo(&mut stream),
        Behavior::Silent => stream.read_to_end(&mut Vec::new()).map(drop),
        Behavior::Close | Behavior::First(..) => Ok(()),
        Behavior::Reset => socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)),
    };
}

/// Reads the remaining input, so that closing does not reset the connection.
fn close_gracefully(stream: &mut TcpStream) {
    let _ = stream.shutdown(Shutdown::Write);
    let _ = stream.read_to_end(&mut Vec::new());
}

fn read_head(stream: &mut impl Read) -> std::io::Result<String> {
    let (mut text, mut chunk) = (Vec::new(), [0_u8; 2048]);
    while !text.windows(4).any(|four| four == b"\r\n\r\n") {
        let length = stream.read(&mut chunk)?;
        if length == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        text.extend(&chunk[..length]);
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn run_dialogue(stream: &mut TcpStream, lines: &[&str]) -> std::io::Result<()> {
    for (index, line) in lines.iter().enumerate() {
        if index > 0 {
            let mut byte = [0_u8; 1];
            while stream.read(&mut byte)? == 1 && byte[0] != b'\n' {}
        }
        stream.write_all(line.as_bytes())?;
        stream.write_all(b"\r\n")?;
    }
    close_gracefully(stream);
    Ok(())
}

fn echo(stream: &mut TcpStream) -> std::io::Result<()> {
    // The soak test's client may be idle for minutes.
    stream.set_read_timeout(None)?;
    let mut chunk = [0_u8; 2048];
    loop {
        let length = stream.read(&mut chunk)?;
        if length == 0 {
            return Ok(());
        }
        stream.write_all(&chunk[..length])?;
    }
}

fn respond_over_tls(stream: &mut TcpStream, response: &[u8]) -> std::io::Result<()> {
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    let certificate =
        CertificateDer::from_pem_slice(include_bytes!("tls/cert.pem")).expect("our certificate");
    let key = PrivateKeyDer::from_pem_slice(include_bytes!("tls/key.pem")).expect("our key");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("TLS 1.2 and 1.3")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .expect("our certificate and its key");
    let mut session = rustls::ServerConnection::new(Arc::new(config)).expect("a session");
    let mut secure = rustls::Stream::new(&mut session, stream);
    read_head(&mut secure)?;
    secure.write_all(response)?;
    secure.conn.send_close_notify();
    secure.flush()?;
    close_gracefully(stream);
    Ok(())
}

/// Computes the reply to a datagram, if there is one.
pub(crate) type Reply = fn(&[u8]) -> Option<Vec<u8>>;

/// A UDP server; its port is closed when it is dropped.
pub(crate) struct Udp {
    reply: Arc<Mutex<Reply>>,
    stop: Arc<AtomicBool>,
    count: Arc<AtomicUsize>,
    thread: Option<JoinHandle<()>>,
}

impl Udp {
    pub(crate) fn serve(machine: &Namespace, address: &str, reply: Reply) -> Self {
        let address: SocketAddr = address.parse().expect("an address");
        let socket = machine.run(move || UdpSocket::bind(address)).expect("bind");
        socket.set_read_timeout(Some(Duration::from_millis(100))).expect("a time-out");
        let reply = Arc::new(Mutex::new(reply));
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicUsize::new(0));
        let (shared, stopped, counter) =
            (Arc::clone(&reply), Arc::clone(&stop), Arc::clone(&count));
        let thread = thread::spawn(move || {
            let mut chunk = [0_u8; 4096];
            while !stopped.load(Ordering::Relaxed) {
                let Ok((length, client)) = socket.recv_from(&mut chunk) else { continue };
                counter.fetch_add(1, Ordering::Relaxed);
                let reply = *shared.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(response) = reply(&chunk[..length]) {
                    let _ = socket.send_to(&response, client);
                }
            }
        });
        Self { reply, stop, count, thread: Some(thread) }
    }

    /// Changes the reply to further datagrams.
    pub(crate) fn set_behavior(&self, reply: Reply) {
        *self.reply.lock().unwrap_or_else(PoisonError::into_inner) = reply;
    }

    /// How many datagrams there were so far.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

impl Drop for Udp {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
