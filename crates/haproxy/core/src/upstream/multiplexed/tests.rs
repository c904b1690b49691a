use std::io::Write as _;
use std::net::{TcpListener, TcpStream};

use http::fcgi;
use http::h1::Framing;
use http::h2::Settings;
use proxy_io::socket::Socket;
use proxy_transport::mux::Codec;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

use super::*;

fn spec(name: &str) -> ConnectSpec {
    ConnectSpec { name: Some(name.to_owned()), ..ConnectSpec::default() }
}

/// A connection with room for two streams: the first of them, and the server's end.
fn connect(name: &str, client: ClientId, reuse: Reuse) -> (Stream, Socket) {
    let reuse_state = ReuseState {
        spec: spec(name),
        connection: Arc::default(),
        idle: Arc::default(),
        pool_low: 0,
        pool_max: u32::MAX,
        max_private: 5,
        idle_timeout: clock::NEVER,
        client: Cell::new(client),
        reuse,
        released: Cell::new(false),
        uses: Cell::new(1),
        max_uses: u32::MAX,
    };
    let (ours, server) = Socket::pair(1000);
    let side = Side::new(proxy_transport::transport::Transport::Plain(ours));
    let codec = Codec::http2(Settings { streams: 2, ..Settings::default() });
    (start(Driver::to_server(side, codec), Some(reuse_state), ClosePolicy::default()), server)
}

/// Finds a stream for a later request of this client.
fn find(name: &str, client: ClientId, reuse: Reuse) -> Option<Stream> {
    let requester = Requester { client, reuse, first: false, max_private: 5 };
    join(&spec(name), &requester).map(|(stream, _)| stream)
}

/// The clients for which connections are listed, once the connections' tasks have run.
async fn listed() -> Vec<Option<ClientId>> {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    UPSTREAMS.with_borrow(|all| all.keys().map(|(client, ..)| *client).collect())
}

#[test]
fn other_clients_find_a_connection_only_while_it_is_idle() {
    proxy_io::runtime::runtime().unwrap().block_on(async {
        let (stream, server) = connect("a", 1, Reuse::Safe);
        assert_eq!(listed().await, [Some(1)]);
        assert!(find("a", 1, Reuse::Safe).is_some());
        assert!(find("a", 2, Reuse::Safe).is_none());

        drop(stream);
        assert_eq!(listed().await, [None, Some(1)]);
        assert!(find("b", 2, Reuse::Safe).is_none());
        let mut stream = find("a", 2, Reuse::Safe).unwrap();
        assert!(find("a", 1, Reuse::Safe).is_none(), "it is still listed as free");
        let request = http::Head::request(b"GET", b"/", http::Version::Http11);
        stream.send_head(&request, http::h1::Framing::None);
        assert_eq!(listed().await, [Some(2)]);

        drop(server);
        assert_eq!(listed().await, []);
    });
}

#[test]
fn a_shared_connection_is_found_unless_it_is_full_or_private() {
    proxy_io::runtime::runtime().unwrap().block_on(async {
        let (stream, server) = connect("a", 1, Reuse::Always);
        let second = find("a", 2, Reuse::Always).unwrap();
        assert!(find("a", 3, Reuse::Always).is_none());

        drop(stream);
        second.keep_private();
        assert!(find("a", 1, Reuse::Always).is_none());
        assert!(find("a", 2, Reuse::Always).is_some());

        drop(server);
        assert_eq!(listed().await, []);
    });
}

#[test]
fn a_connection_made_private_by_a_401_is_not_given_to_another_client() {
    proxy_io::runtime::runtime().unwrap().block_on(async {
        let (stream, server) = connect("a", 1, Reuse::Always);
        assert!(find("a", 2, Reuse::Always).is_some());
        stream.keep_private();
        assert!(find("a", 2, Reuse::Never).is_none());

        drop(server);
        assert_eq!(listed().await, []);
    });
}

#[test]
fn a_server_that_writes_after_our_close_gets_all_that_was_sent() {
    proxy_io::runtime::runtime().unwrap().block_on(async {
        let (near, far) = (TcpSocket::new_v4().unwrap(), TcpSocket::new_v4().unwrap());
        near.set_send_buffer_size(200_000).unwrap();
        far.set_recv_buffer_size(4096).unwrap();
        far.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = far.listen(1).unwrap();
        let mut ours = near.connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let upload = vec![b'a'; 40_000];
        ours.write_all(&upload).await.unwrap();

        let side = Side::new(proxy_transport::transport::Transport::Plain(ours.into()));
        let close_policy = ClosePolicy { timeout: clock::NEVER, graceful: false };
        drop(start(Driver::to_server(side, Codec::http2(Settings::default())), None, close_policy));
        assert_eq!(listed().await, []);

        server.write_all(&[0]).await.unwrap();
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.unwrap();
        assert!(received.starts_with(&upload));
    });
}

#[test]
fn real_time_an_unused_connection_closes_although_its_server_does_not_read() {
    let ended = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (ours, mut server) = Socket::pair(1);
        let codec = Codec::http2(Settings::default());
        let side = Side::new(proxy_transport::transport::Transport::Plain(ours));
        drop(start(Driver::to_server(side, codec), None, ClosePolicy::default()));
        // The connection is no longer read, so only its close ends this write.
        let writing = tokio::io::AsyncWriteExt::write_all(&mut server, &[0; 8]);
        tokio::time::timeout(std::time::Duration::from_secs(10), writing).await
    });
    assert!(matches!(ended, Ok(Err(_))), "{ended:?}");
}

#[test]
fn the_response_of_a_closed_server_is_read_although_a_write_fails() {
    let response = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (ours, mut script) = Socket::pair(100);
        // One FastCGI record of standard output.
        let record = [&[1, 6, 0, 1, 0, 15, 0, 0][..], b"Status: 413\r\n\r\n"].concat();
        tokio::io::AsyncWriteExt::write_all(&mut script, &record).await.unwrap();
        drop(script);
        let codec = Codec::FastCgi(fcgi::Connection::new(fcgi::Settings::default()), None);
        let side = Side::new(proxy_transport::transport::Transport::Plain(ours));
        let mut stream = start(Driver::to_server(side, codec), None, ClosePolicy::default());
        stream.send_fastcgi_request(b"", false, Framing::Length(9));
        let head = std::future::poll_fn(|context| stream.poll_head(context));
        let _ = Timer::default().within(clock::now() + 10_000, head).await;
        stream.take_head()
    });
    assert_eq!(response.map(|(head, _)| head.status()), Some(413));
}

#[test]
fn a_server_gets_the_rest_of_an_upload_after_its_connection_has_ended() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    socket.set_nonblocking(true).unwrap();
    let sent: usize = std::iter::from_fn(|| socket.write(&[0; 10_000]).ok()).sum();
    proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let codec = Codec::FastCgi(fcgi::Connection::new(fcgi::Settings::default()), None);
        let driver = Driver::to_server(
            Side::new(proxy_transport::transport::Transport::Plain(socket.into())),
            codec,
        );
        drive(driver, None, ClosePolicy::default()).await;
    });
    assert_eq!(std::io::copy(&mut server, &mut std::io::sink()).unwrap(), sent as u64);
}
