use http::h2::Settings;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

use super::*;
use crate::socket::Socket;

/// The way to a server with this name.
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
    let side = Side::new(crate::stream::Stream::Plain(ours));
    let codec = Codec::http2(Settings { streams: 2, ..Settings::default() });
    (begin(side, codec, Some(waits), Ending::default()), server)
}

/// For a later request of this client.
fn find(name: &str, client: Client, reuse: Reuse) -> Option<Stream> {
    let visitor = Visitor { client, reuse, first: false, most_own: 5 };
    join(&spec(name), &visitor).map(|(stream, _)| stream)
}

/// For whom connections are listed when their tasks have done what there is to do.
async fn listed() -> Vec<Option<Client>> {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    UPSTREAMS.with_borrow(|all| all.keys().map(|(client, ..)| *client).collect())
}

#[test]
fn others_look_at_a_connection_only_while_it_is_free() {
    crate::runtime::runtime().unwrap().block_on(async {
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
    crate::runtime::runtime().unwrap().block_on(async {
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
    crate::runtime::runtime().unwrap().block_on(async {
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
    crate::runtime::runtime().unwrap().block_on(async {
        let (near, far) = (TcpSocket::new_v4().unwrap(), TcpSocket::new_v4().unwrap());
        near.set_send_buffer_size(200_000).unwrap();
        far.set_recv_buffer_size(4096).unwrap();
        far.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = far.listen(1).unwrap();
        let mut ours = near.connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let upload = vec![b'a'; 40_000];
        ours.write_all(&upload).await.unwrap();

        let side = Side::new(crate::stream::Stream::Plain(ours.into()));
        let ending = Ending { patience: clock::NEVER, in_order: false };
        drop(begin(side, Codec::http2(Settings::default()), None, ending));
        assert_eq!(listed().await, []);

        server.write_all(&[0]).await.unwrap();
        let mut came = Vec::new();
        server.read_to_end(&mut came).await.unwrap();
        assert!(came.starts_with(&upload));
    });
}
