use std::io::Write as _;
use std::net::{TcpListener, TcpStream};

use http::fcgi;
use http::h1::Framing;
use http::h2::Settings;
use proxy_io::socket::Socket;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

use super::*;

/// The spec for a server with this name.
fn spec(name: &str) -> ConnectSpec {
    let mut spec = ConnectSpec::default();
    spec.name = Some(name.to_owned());
    spec
}

/// A connection with room for two streams: the first of them, and the server's end.
fn connect(name: &str, client: Client, reuse: Reuse) -> (Stream, Socket) {
    let waits = Waits {
        spec: spec(name),
        connection: Arc::default(),
        idle: Arc::default(),
        low: 0,
        high: u32::MAX,
        most_own: 5,
        delay: clock::NEVER,
        client: Cell::new(client),
        reuse,
        left: Cell::new(false),
        uses: Cell::new(1),
        most: u32::MAX,
    };
    let (ours, server) = Socket::pair(1000);
    let side = Side::new(proxy_transport::transport::Stream::Plain(ours));
    let codec = Codec::http2(Settings { streams: 2, ..Settings::default() });
    (begin(side, codec, Some(waits), Ending::default()), server)
}

/// Finds a stream for a later request of this client.
fn find(name: &str, client: Client, reuse: Reuse) -> Option<Stream> {
    let visitor = Visitor { client, reuse, first: false, most_own: 5 };
    join(&spec(name), &visitor).map(|(stream, _)| stream)
}

/// The clients for which connections are listed, once the connections' tasks have run.
async fn listed() -> Vec<Option<Client>> {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    UPSTREAMS.with_borrow(|all| all.keys().map(|(client, ..)| *client).collect())
}

#[test]
fn others_look_at_a_connection_only_while_it_is_free() {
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
        stream.begin(&request, http::h1::Framing::None);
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
fn a_401_gives_no_connection_to_another_client() {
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
fn a_server_that_talks_behind_our_end_gets_all_that_was_sent() {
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

        let side = Side::new(proxy_transport::transport::Stream::Plain(ours.into()));
        let ending = Ending { patience: clock::NEVER, in_order: false };
        drop(begin(side, Codec::http2(Settings::default()), None, ending));
        assert_eq!(listed().await, []);

        server.write_all(&[0]).await.unwrap();
        let mut came = Vec::new();
        server.read_to_end(&mut came).await.unwrap();
        assert!(came.starts_with(&upload));
    });
}

#[test]
fn a_connection_that_nobody_needs_ends_although_its_server_takes_nothing() {
    let ended = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (ours, mut server) = Socket::pair(1);
        let codec = Codec::http2(Settings::default());
        let side = Side::new(proxy_transport::transport::Stream::Plain(ours));
        drop(begin(side, codec, None, Ending::default()));
        // The connection is no longer read, so only its close ends this write.
        let writing = tokio::io::AsyncWriteExt::write_all(&mut server, &[0; 8]);
        tokio::time::timeout(std::time::Duration::from_secs(10), writing).await
    });
    assert!(matches!(ended, Ok(Err(_))), "{ended:?}");
}

#[test]
fn the_answer_of_a_server_that_has_closed_is_read_although_a_write_fails() {
    let answer = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (ours, mut script) = Socket::pair(100);
        // One FastCGI record of standard output.
        let said = [&[1, 6, 0, 1, 0, 15, 0, 0][..], b"Status: 413\r\n\r\n"].concat();
        tokio::io::AsyncWriteExt::write_all(&mut script, &said).await.unwrap();
        drop(script);
        let codec = Codec::FastCgi(fcgi::Connection::new(fcgi::Settings::default()), None);
        let side = Side::new(proxy_transport::transport::Stream::Plain(ours));
        let mut stream = begin(side, codec, None, Ending::default());
        stream.begin_script(b"", false, Framing::Length(9));
        let head = std::future::poll_fn(|context| stream.poll_head(context));
        let _ = Timer::default().within(clock::now() + 10_000, head).await;
        stream.take_head()
    });
    assert_eq!(answer.map(|(head, _)| head.status()), Some(413));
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
        let carrier = Carrier::to_server(
            Side::new(proxy_transport::transport::Stream::Plain(socket.into())),
            codec,
        );
        carry(carrier, None, Ending::default()).await;
    });
    assert_eq!(std::io::copy(&mut server, &mut std::io::sink()).unwrap(), sent as u64);
}
