//! Whole sessions in memory, with no socket and no clock. The test plays the client and the servers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use haproxy_cfg::{Memory, Options};
use proxy_io::socket::Socket;
use proxy_io::{clock, simulation};
use proxy_transport::accept::BindState;
use proxy_transport::transport::Transport;
use sample::inputs::Connection;
use standfast_proxy_core::build::Cause;
use standfast_proxy_core::session::{self, Accepted, AcceptedSocket, ConnectionGuard};
use standfast_proxy_core::state::{CountedSession, Counters, Dialer, Generation, Process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

const GET: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const GOAWAY: u8 = 7;

/// Refuses the first `refusals` connections, and gives the test the server's end of each later one.
#[derive(Debug)]
struct Servers {
    refusals: AtomicU32,
    accepted: mpsc::UnboundedSender<(SocketAddr, Socket)>,
}

impl Dialer for Servers {
    fn connect(&self, to: SocketAddr) -> io::Result<Socket> {
        if self.refusals.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (ours, theirs) = Socket::pair(1 << 16);
        self.accepted.send((to, theirs)).unwrap();
        Ok(ours)
    }
}

/// A frontend, and a backend with the server 192.0.2.1.
struct Proxy {
    generation: Arc<Generation>,
    accepted: mpsc::UnboundedReceiver<(SocketAddr, Socket)>,
}

impl Proxy {
    fn new(backend: &str, refusals: u32) -> Self {
        let text = format!(
            "defaults\n mode http\n timeout connect 2s\n timeout client 40s\n timeout server 30s\n \
             timeout http-keep-alive 5s\nfrontend f\n bind :80\n default_backend b\n\
             backend b\n balance roundrobin\n server one 192.0.2.1:80\n{backend}\n"
        );
        let files = Memory::new().with("h.cfg", text);
        let config =
            haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config.unwrap();
        let (sender, accepted) = mpsc::unbounded_channel();
        let mut process = Process::new(None);
        process.dialer = Some(Box::new(Servers { refusals: refusals.into(), accepted: sender }));
        Self {
            generation: Arc::new(Generation::new(Arc::new(config), Arc::new(process), None, 1)),
            accepted,
        }
    }

    /// Starts a session, and returns the client's end.
    fn connect(&self) -> Socket {
        let (client, ours) = Socket::pair(1 << 16);
        let (process, front) = (&self.generation.process, &self.generation.proxies[0]);
        let source = Some("198.51.100.7:4000".parse().unwrap());
        let handle = process.clients.register(self.generation.id, front, None, source, 0);
        process.connections.fetch_add(1, Relaxed);
        let one = || Arc::new(AtomicU32::new(1));
        let admitted = ConnectionGuard::new(Arc::clone(process), one(), one(), Arc::clone(&handle));
        let arrival = Accepted {
            socket: AcceptedSocket::Ready(Transport::Plain(ours)),
            connection: Connection { source, ..Connection::default() },
            bind_state: Arc::new(BindState { bind: front.config.binds[0].clone(), tls: None }),
            front: Arc::clone(front),
            generation: Arc::clone(&self.generation),
            counted: CountedSession::accept(&front.front),
            handle,
            arriving: None,
            expected: [None, None],
        };
        session::spawn(Box::new((arrival, admitted)));
        client
    }

    /// Waits for a connection to the server at this address, and returns the server's end.
    async fn accept(&mut self, address: &str) -> Socket {
        let (to, socket) = self.accepted.recv().await.unwrap();
        assert_eq!(to.to_string(), address);
        socket
    }

    fn backend(&self) -> &Counters {
        &self.generation.proxies[1].back
    }
}

async fn send(socket: &mut Socket, text: &str) {
    socket.write_all(text.as_bytes()).await.unwrap();
}

async fn expect(socket: &mut Socket, text: &str) {
    let mut received = vec![0; text.len()];
    socket.read_exact(&mut received).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&received), text);
}

async fn expect_close(socket: &mut Socket) {
    assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
}

#[test]
fn keep_alive_reuses_both_connections_until_the_timeout() {
    simulation::run(async {
        let (mut proxy, start) = (Proxy::new("", 0), clock::now());
        let mut client = proxy.connect();
        send(&mut client, GET).await;
        let mut server = proxy.accept("192.0.2.1:80").await;
        expect(&mut server, GET).await;
        send(&mut server, OK).await;
        expect(&mut client, OK).await;

        send(&mut client, GET).await;
        expect(&mut server, GET).await;
        send(&mut server, OK).await;
        expect(&mut client, OK).await;
        assert_eq!(
            (proxy.backend().connects.load(Relaxed), proxy.backend().reuses.load(Relaxed)),
            (1, 1)
        );

        expect_close(&mut client).await;
        assert_eq!(clock::now() - start, 5000);
    });
}

/// The type, stream and payload of the next HTTP/2 frame that concerns a request.
async fn next_frame(socket: &mut Socket) -> (u8, u8, Vec<u8>) {
    for _ in 0..10 {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
        socket.read_exact(&mut payload).await.unwrap();
        if matches!(head[3], HEADERS | RST_STREAM | GOAWAY) {
            return (head[3], head[8], payload);
        }
    }
    panic!("only other frames");
}

#[test]
fn a_banned_http2_client_gets_no_new_stream_after_the_grace() {
    simulation::run(async {
        let (mut proxy, start) = (Proxy::new("", 0), clock::now());
        let get = |stream| [0, 0, 6, HEADERS, 5, 0, 0, 0, stream, 0x82, 0x84, 0x86, 1, 1, b'a'];
        let mut client = proxy.connect();
        send(&mut client, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
        client.write_all(&get(1)).await.unwrap();
        let mut slow = proxy.accept("192.0.2.1:80").await;
        expect(&mut slow, GET).await;

        let ban = "frontend f\n mode http\n bind :80\n tcp-request connection reject\n";
        let files = Memory::new().with("h.cfg", ban);
        let config = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config;
        let next = Arc::new(proxy.generation.next(config.unwrap(), Cause::Reload, None));
        next.process.activate(&next);

        // A request that crosses the GOAWAY is served.
        client.write_all(&get(3)).await.unwrap();
        assert_eq!(
            next_frame(&mut client).await,
            (GOAWAY, 0, vec![127, 255, 255, 255, 0, 0, 0, 0])
        );
        let mut server = proxy.accept("192.0.2.1:80").await;
        expect(&mut server, GET).await;
        send(&mut server, OK).await;
        assert!(matches!(next_frame(&mut client).await, (HEADERS, 3, _)));

        assert_eq!(next_frame(&mut client).await, (GOAWAY, 0, vec![0, 0, 0, 3, 0, 0, 0, 0]));
        assert_eq!(clock::now() - start, 1000);
        client.write_all(&get(5)).await.unwrap();
        let refused_stream = vec![0, 0, 0, 7];
        assert_eq!(next_frame(&mut client).await, (RST_STREAM, 5, refused_stream));

        send(&mut slow, OK).await;
        assert!(matches!(next_frame(&mut client).await, (HEADERS, 1, _)));
    });
}

#[test]
fn a_header_that_a_rule_controls_does_not_come_as_a_trailer() {
    simulation::run(async {
        let mut proxy = Proxy::new(" http-request del-header X-User", 0);
        let start =
            "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n";
        let mut client = proxy.connect();
        send(&mut client, &format!("{start}X-User: a\r\nx-sum: 1\r\nx_user: b\r\n\r\n")).await;
        let mut server = proxy.accept("192.0.2.1:80").await;
        expect(&mut server, &format!("{start}x-sum: 1\r\n\r\n")).await;
    });
}

#[test]
fn a_refused_connection_is_retried_after_a_second() {
    simulation::run(async {
        let (mut proxy, start) = (Proxy::new(" retries 3", 2), clock::now());
        let mut client = proxy.connect();
        send(&mut client, GET).await;
        let mut server = proxy.accept("192.0.2.1:80").await;
        assert_eq!(clock::now() - start, 2000);
        expect(&mut server, GET).await;
        send(&mut server, OK).await;
        expect(&mut client, OK).await;
        assert_eq!(proxy.backend().retries.load(Relaxed), 2);
    });
}

#[test]
fn the_client_gets_503_when_the_retries_are_used_up() {
    simulation::run(async {
        let (proxy, start) = (Proxy::new(" retries 1", 2), clock::now());
        let mut client = proxy.connect();
        send(&mut client, GET).await;
        expect(&mut client, "HTTP/1.1 503 Service Unavailable\r\n").await;
        assert_eq!(clock::now() - start, 1000);
        assert_eq!(proxy.backend().connect_errors.load(Relaxed), 1);
    });
}

#[test]
fn a_status_of_retry_on_sends_the_request_with_its_body_to_another_server() {
    simulation::run(async {
        let mut proxy =
            Proxy::new(" server two 192.0.2.2:80\n retry-on 503\n option redispatch 1", 0);
        let post = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nbody";
        let mut client = proxy.connect();
        send(&mut client, post).await;
        let mut first = proxy.accept("192.0.2.1:80").await;
        expect(&mut first, post).await;
        send(&mut first, "HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n").await;

        let mut second = proxy.accept("192.0.2.2:80").await;
        expect(&mut second, post).await;
        send(&mut second, OK).await;
        expect(&mut client, OK).await;
        assert_eq!(proxy.backend().redispatches.load(Relaxed), 1);
    });
}

#[test]
fn a_silent_server_gives_504_after_timeout_server() {
    simulation::run(async {
        let (mut proxy, start) = (Proxy::new("", 0), clock::now());
        let mut client = proxy.connect();
        send(&mut client, GET).await;
        let mut server = proxy.accept("192.0.2.1:80").await;
        expect(&mut server, GET).await;
        expect(&mut client, "HTTP/1.1 504 Gateway Time-out\r\n").await;
        assert_eq!(clock::now() - start, 30_000);
        expect_close(&mut server).await;
    });
}

#[test]
fn histograms_have_the_time_in_the_queue_and_until_the_response() {
    simulation::run(async {
        let mut proxy = Proxy::new(
            " timeout queue 700ms\n server two 192.0.2.2:80 maxconn 1\n use-server two if TRUE",
            0,
        );
        let mut first = proxy.connect();
        send(&mut first, GET).await;
        let mut server = proxy.accept("192.0.2.2:80").await;
        expect(&mut server, GET).await;
        // The second request leaves the queue with an error. Only then does the server respond to the first.
        let mut second = proxy.connect();
        send(&mut second, GET).await;
        expect(&mut second, "HTTP/1.1 503").await;
        send(&mut server, OK).await;
        expect(&mut first, OK).await;
        expect_close(&mut first).await;

        let queue = proxy.backend().latency.queue_times().unwrap();
        assert_eq!(queue.cumulative, [(0, 1), (10, 1), (100, 1), (1000, 2), (10_000, 2)]);
        let response = proxy.backend().latency.response_times().unwrap();
        assert_eq!(response.cumulative[6..8], [(500, 0), (1000, 2)]);
        assert_eq!((queue.sum, response.sum), (700, 1400));
    });
}

#[test]
fn an_early_response_reaches_the_client_while_its_upload_continues() {
    simulation::run(async {
        let (mut proxy, start) = (Proxy::new("", 0), clock::now());
        let half = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 10\r\n\r\n01234";
        let refusal = "HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n";
        let mut client = proxy.connect();
        send(&mut client, half).await;
        let mut server = proxy.accept("192.0.2.1:80").await;
        expect(&mut server, half).await;
        send(&mut server, refusal).await;
        expect(&mut client, refusal).await;

        // The rest of the body is not taken for the next request.
        send(&mut client, &format!("56789{GET}")).await;
        expect(&mut server, "56789").await;
        expect(&mut server, GET).await;
        assert_eq!(clock::now(), start);
    });
}
