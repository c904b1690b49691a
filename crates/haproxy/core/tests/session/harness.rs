//! The proxy under test, and the ends of its connections. `admin/tests/checks` includes this file too.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::{Memory, Options};
use proxy_io::clock::{self, Millis};
use proxy_io::socket::Socket;
use proxy_io::{simulation, timer};
use proxy_transport::accept::BindState;
use proxy_transport::transport::Transport;
use sample::inputs::Connection;
use standfast_proxy_core::session::{self, Accepted, AcceptedSocket, ConnectionGuard};
use standfast_proxy_core::state::{CountedSession, Generation, Process, ProxyState};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::mpsc::UnboundedReceiver;

pub(crate) const GET: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
pub(crate) const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
pub(crate) const UPGRADE: &str =
    "GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: other\r\n\r\n";
pub(crate) const SWITCHED: &str =
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: other\r\n\r\n";
/// A line for `global`.
pub(crate) const VERSION_2_6: &str = "setenv STANDFAST_HAPROXY_VERSION 2.6";

/// What precedes the lines of a test. Addresses refuse connections, unless the test listens there.
const START: &str = "
    ring log
        format raw
    defaults
        mode http
        timeout connect 2s
        timeout client 40s
        timeout server 30s
        log ring@log format raw local0
        log-format %ts
    listen fe
        bind :80";

/// No test runs longer than this, so [`now`] needs no state: each test starts on a full minute.
const LONGEST_TEST: Millis = 60_000;

pub(crate) fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n")
}

/// The head of a request whose body has this length.
pub(crate) fn post(path: &str, length: usize) -> String {
    format!("POST {path} HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n")
}

/// The head of a response whose body has this length.
pub(crate) fn ok(length: usize) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n")
}

/// Runs a test against the section `listen fe` with these lines. Other sections may follow them.
pub(crate) fn simulate(lines: &str, test: impl AsyncFnOnce(Proxy) + 'static) {
    simulate_with("", "", lines, test);
}

/// Like [`simulate`], with lines for `global` and the content of a file named `file`.
pub(crate) fn simulate_with(
    global: &str,
    file: &str,
    lines: &str,
    test: impl AsyncFnOnce(Proxy) + 'static,
) {
    run(load(&format!("global\n nbthread 1\n {global}{START}\n {lines}\n"), file), test);
}

/// Runs a test against a whole configuration. Clients connect to its first section, and its log is the ring `log`.
pub(crate) fn run(config: Config, test: impl AsyncFnOnce(Proxy) + 'static) {
    simulation::run(async move {
        let process = Arc::new(Process::new(None));
        process.logger.configure(&config);
        let generation = Arc::new(Generation::new(Arc::new(config), process, None, 1));
        generation.configure_process();
        let proxy = Proxy { generation, s1: listen("192.0.2.1:80"), lines_read: 0 };
        let limit = Duration::from_millis(LONGEST_TEST - 1);
        timer::timeout(limit, test(proxy)).await.expect("the test timed out");
    });
}

pub(crate) fn load(text: &str, file: &str) -> Config {
    let files = Memory::new().with("h.cfg", text).with("file", file);
    let loaded = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files);
    loaded.config.unwrap_or_else(|| panic!("{:#?}", loaded.findings))
}

pub(crate) fn now() -> Millis {
    clock::now() % LONGEST_TEST
}

/// Lets the proxy run until this time.
pub(crate) async fn until(time: Millis) {
    let left = time.checked_sub(now()).unwrap_or_else(|| panic!("{time} is before {}", now()));
    timer::sleep(Duration::from_millis(left)).await;
}

pub(crate) struct Proxy {
    pub(crate) generation: Arc<Generation>,
    /// The server at 192.0.2.1:80.
    pub(crate) s1: Listener,
    lines_read: usize,
}

impl Proxy {
    pub(crate) fn fe(&self) -> &Arc<ProxyState> {
        &self.generation.proxies[0]
    }

    /// Starts a session at the last `bind` line, and returns the client's end.
    pub(crate) fn connect(&self) -> Peer {
        let (client, ours) = Socket::pair(simulation::CAPACITY);
        let (process, front) = (&self.generation.process, self.fe());
        let source = Some("198.51.100.7:4000".parse().unwrap());
        let handle = process.clients.register(self.generation.id, front, None, source, 0);
        process.connections.fetch_add(1, Relaxed);
        let one = || Arc::new(AtomicU32::new(1));
        let guard = ConnectionGuard::new(Arc::clone(process), one(), one(), Arc::clone(&handle));
        let accepted = Accepted {
            socket: AcceptedSocket::Ready(Transport::Plain(ours)),
            connection: Connection {
                source,
                listener: front.config.binds.len() as u32,
                ..Connection::default()
            },
            bind_state: Arc::new(BindState {
                bind: front.config.binds.last().unwrap().clone(),
                tls: None,
            }),
            front: Arc::clone(front),
            generation: Arc::clone(&self.generation),
            counted: CountedSession::accept(&front.front),
            handle,
            arriving: None,
            expected: [None, None],
        };
        session::spawn(Box::new((accepted, guard)));
        Peer(BufReader::new(client))
    }

    /// Connects a new client that sends `text`.
    pub(crate) async fn request(&self, time: Millis, text: &str) -> Peer {
        until(time).await;
        let mut client = self.connect();
        client.send(time, text).await;
        client
    }

    /// Like [`Self::request`], and `s1` receives `text` on a new connection. Returns the client and the server.
    pub(crate) async fn forward(&mut self, time: Millis, text: &str) -> (Peer, Peer) {
        let client = self.request(time, text).await;
        (client, self.s1.receive(time, text).await)
    }

    /// Asserts that by `time` the proxy has logged exactly these lines since the last call.
    pub(crate) async fn logged(&mut self, time: Millis, lines: &[&str]) {
        assert_eq!(self.log(time).await, lines);
    }

    /// The lines that the proxy has logged by this time, since the last call.
    pub(crate) async fn log(&mut self, time: Millis) -> Vec<String> {
        until(time).await;
        let logger = &self.generation.process.logger;
        logger.flush(Duration::from_secs(60));
        let (text, next) = logger.ring("log", self.lines_read, b'\n').unwrap();
        self.lines_read = next;
        String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
    }
}

pub(crate) struct Listener(UnboundedReceiver<Socket>);

/// From now on a server accepts connections at this address.
pub(crate) fn listen(address: &str) -> Listener {
    Listener(simulation::listen(address.parse().unwrap()))
}

impl Listener {
    pub(crate) async fn accept(&mut self, time: Millis) -> Peer {
        let socket = self.0.recv().await.unwrap();
        assert_eq!(now(), time, "the time of a connection");
        Peer(BufReader::new(socket))
    }

    /// Accepts a connection that starts with this text.
    pub(crate) async fn receive(&mut self, time: Millis, text: &str) -> Peer {
        let mut server = self.accept(time).await;
        server.expect(time, text).await;
        server
    }

    /// Asserts that no further connection has arrived by `time`.
    pub(crate) async fn expect_none(&mut self, time: Millis) {
        until(time).await;
        assert!(self.0.is_empty(), "a connection before {time}");
    }
}

/// The test's end of a connection: a client or a server.
pub(crate) struct Peer(BufReader<Socket>);

impl Peer {
    pub(crate) async fn send(&mut self, time: Millis, bytes: impl AsRef<[u8]>) {
        until(time).await;
        self.0.write_all(bytes.as_ref()).await.unwrap_or_else(|error| panic!("at {time}: {error}"));
    }

    pub(crate) async fn close(self, time: Millis) {
        until(time).await;
    }

    /// Whether the proxy has closed both directions by this time. Sends a byte to find out.
    pub(crate) async fn is_cut_off(&mut self, time: Millis) -> bool {
        until(time).await;
        self.0.write_all(b"a").await.is_err()
    }

    /// Receives this many bytes, whenever they arrive.
    pub(crate) async fn take(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        let read = self.0.read_exact(&mut bytes).await;
        assert!(read.is_ok(), "closed at {} after {}", now(), bytes.escape_ascii());
        bytes
    }

    pub(crate) async fn expect(&mut self, time: Millis, text: &str) {
        let received = self.take(text.len()).await;
        assert_eq!((now(), &*String::from_utf8_lossy(&received)), (time, text));
    }

    pub(crate) async fn expect_close(&mut self, time: Millis) {
        let mut rest = Vec::new();
        self.0.read_to_end(&mut rest).await.unwrap();
        assert_eq!((now(), &*String::from_utf8_lossy(&rest)), (time, ""), "the close");
    }

    /// Receives an HTTP/1 message whose head contains `part`, and returns its body.
    pub(crate) async fn message(&mut self, time: Millis, part: &str) -> String {
        let (mut head, mut body) = (String::new(), String::new());
        while !head.ends_with("\r\n\r\n") {
            head += &self.line().await;
        }
        assert!(head.contains(part), "no {part:?} at {} in {head}", now());
        let head = head.to_lowercase();
        if head.contains("transfer-encoding: chunked") {
            let size =
                |line: String| usize::from_str_radix(line.trim().split(';').next()?, 16).ok();
            while let length @ 1.. = size(self.line().await).unwrap() {
                (&mut self.0).take(length as u64).read_to_string(&mut body).await.unwrap();
                self.line().await;
            }
            self.line().await;
        } else if let Some(length) = head.lines().find_map(|it| it.strip_prefix("content-length: "))
        {
            (&mut self.0).take(length.parse().unwrap()).read_to_string(&mut body).await.unwrap();
            assert_eq!(body.len().to_string(), length);
        }
        assert_eq!(now(), time, "{head}");
        body
    }

    /// Receives a response with this status, and returns its body.
    pub(crate) async fn response(&mut self, time: Millis, status: u16) -> String {
        self.message(time, &format!("HTTP/1.1 {status} ")).await
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).await.unwrap(), 0, "closed at {}", now());
        line
    }
}
