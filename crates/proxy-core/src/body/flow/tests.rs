//! Tests of forwarding between two connections.

use std::future::poll_fn;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use proxy_io::clock::NEVER;
use proxy_io::socket::Socket;
use proxy_transport::side::{Gone, unless_gone};
use proxy_transport::transport::Stream;

use super::*;
use crate::txn::termination::Halt;

/// Both ends of a connection.
fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let one = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (one, listener.accept().unwrap().0)
}

fn side(stream: TcpStream) -> Side {
    stream.set_nonblocking(true).unwrap();
    Side::new(Stream::Plain(stream.into()))
}

#[tokio::test]
async fn a_connection_with_one_request_stays_out_of_the_event_loop() {
    let (mut user, client) = pair();
    let mut client = side(client);
    assert!(client.stream.cork());
    client.stream.send(b"answer").await.unwrap();
    client.stream.uncork();
    assert!(!client.has_said_more());
    assert!(client.stream.is_fresh());
    assert_eq!(std::io::read_to_string(&mut user).unwrap(), "answer");
}

#[tokio::test]
async fn a_flow_that_has_failed_does_not_become_whole() {
    let ((user, client), (server, _peer)) = (pair(), pair());
    socket2::SockRef::from(&user).set_linger(Some(std::time::Duration::ZERO)).unwrap();
    drop(user);
    let (mut client, mut server, mut up) = (side(client), side(server), Flow::tunnel());
    for _ in 0..2 {
        let moved = poll_fn(|context| up.poll(context, &mut client, &mut server)).await;
        assert_eq!((moved, up.is_whole()), (Err(Fault::Source), false));
    }
}

#[tokio::test]
async fn the_last_words_of_a_server_reach_a_client_that_still_sends() {
    let ((mut user, client), (mut server, mut peer)) = (pair(), pair());
    server.write_all(b"unread").unwrap();
    peer.write_all(b"too large").unwrap();
    // Closing with unread data sends a reset.
    drop(peer);
    user.write_all(b"more").unwrap();
    let (mut client, mut server) = (side(client), side(server));
    let (mut up, mut down) = (Flow::tunnel(), Flow::tunnel());
    let limits = SilenceLimits {
        client: 5000,
        server: 5000,
        client_fin: 5000,
        server_fin: 5000,
        may_leave: false,
        may_listen: true,
        request_first: false,
    };
    let mut exchange = Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
    let ended = exchange.finish(&mut down, &mut Timer::default()).await;
    assert_eq!((ended, up.is_cut()), (Err(Halt::Server), true));
    drop(client);
    let mut heard = [0; 9];
    user.read_exact(&mut heard).unwrap();
    assert_eq!(&heard, b"too large");
}

#[test]
fn a_client_that_is_silent_for_too_long_still_gets_its_answer() {
    let ((mut user, client), (server, mut peer)) = (pair(), pair());
    user.write_all(b"question").unwrap();
    let peer = std::thread::spawn(move || {
        let mut question = Vec::new();
        peer.read_to_end(&mut question).unwrap();
        peer.write_all(b"answer").unwrap();
        question
    });
    let ended = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (mut client, mut server) = (side(client), side(server));
        let (mut up, mut down) = (Flow::tunnel(), Flow::tunnel());
        let limits = SilenceLimits {
            client: 20,
            server: 5000,
            client_fin: 20,
            server_fin: 5000,
            may_leave: false,
            may_listen: true,
            request_first: false,
        };
        let mut exchange =
            Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
        exchange.finish(&mut down, &mut Timer::default()).await
    });
    assert_eq!(ended, Err(Halt::ClientTimeout));
    assert_eq!(peer.join().unwrap(), b"question");
    let mut heard = Vec::new();
    user.read_to_end(&mut heard).unwrap();
    assert_eq!(heard, b"answer");
}

#[test]
fn a_client_that_pauses_has_as_long_as_the_server() {
    let ((mut user, client), (server, _peer)) = (pair(), pair());
    user.write_all(b"part").unwrap();
    let ended = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (mut client, mut server) = (side(client), side(server));
        let mut up = Flow::message(Framing::Length(9));
        let mut down = Flow::message(Framing::Length(9));
        let limits = SilenceLimits {
            client: 20,
            server: 60,
            client_fin: 20,
            server_fin: 60,
            may_leave: false,
            may_listen: true,
            request_first: false,
        };
        let mut exchange =
            Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
        let answer = exchange.answer(&mut Timer::default()).await;
        exchange.server.last = clock::tick();
        (answer, exchange.finish(&mut down, &mut Timer::default()).await)
    });
    assert_eq!(ended, (Err(Halt::ServerTimeout), Err(Halt::ServerTimeout)));
}

#[tokio::test]
async fn what_a_client_said_before_it_left_counts_where_it_wants_no_answer() {
    let leaves = || {
        let (mut user, client) = pair();
        user.write_all(b"load 1").unwrap();
        side(client)
    };
    let never = std::future::pending::<()>();
    assert_eq!(unless_gone(Some((&mut leaves(), Gone::Anyhow)), never).await, None);
    // The connection to the server completes long after the client has closed.
    let mut polls = 0;
    let connecting = poll_fn(|context| {
        polls += 1;
        context.waker().wake_by_ref();
        if polls < 100 { std::task::Poll::Pending } else { std::task::Poll::Ready(()) }
    });
    let mut client = leaves();
    assert_eq!(unless_gone(Some((&mut client, Gone::Wordless)), connecting).await, Some(()));
    assert_eq!(client.input.bytes(), b"load 1");
}

#[tokio::test]
async fn a_body_that_never_has_to_wait_leaves_turns_for_others() {
    let body = vec![0; 4 * TURN];
    let (mut sender, source) = Socket::pair(body.len());
    tokio::io::AsyncWriteExt::write_all(&mut sender, &body).await.unwrap();
    let (sink, _receiver) = Socket::pair(body.len());
    let [mut from, mut to] = [source, sink].map(|end| Side::new(Stream::Plain(end.into())));
    let (mut flow, mut turns) = (Flow::message(Framing::Length(body.len() as u64)), 0);
    let moved = poll_fn(|context| {
        turns += 1;
        flow.poll(context, &mut from, &mut to)
    });
    assert_eq!(moved.await, Ok(()));
    assert!(turns >= 4, "{turns}");
}

#[test]
fn a_body_that_is_thrown_away_leaves_turns_for_others() {
    proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let body = vec![0; 4 * TURN];
        let (mut sender, source) = Socket::pair(body.len());
        tokio::io::AsyncWriteExt::write_all(&mut sender, &body).await.unwrap();
        let (mut from, mut timer) = (Side::new(Stream::Plain(source.into())), Timer::default());
        let (mut flow, mut turns) = (Flow::message(Framing::Length(body.len() as u64)), 0);
        let mut skipping = pin!(flow.skip(&mut from, &mut timer, 5000));
        let skipped = poll_fn(|context| {
            turns += 1;
            skipping.as_mut().poll(context)
        });
        assert!(skipped.await);
        assert!(turns >= 4, "{turns}");
    });
}

#[tokio::test]
async fn a_source_is_not_silent_while_its_bytes_wait_for_room() {
    let ((mut sender, source), (sink, mut receiver)) = (Socket::pair(2), Socket::pair(1));
    tokio::io::AsyncWriteExt::write_all(&mut sender, b"ab").await.unwrap();
    let [mut from, mut to] = [source, sink].map(|end| Side::new(Stream::Plain(end.into())));
    let (mut flow, mut context) = (Flow::tunnel(), Context::from_waker(std::task::Waker::noop()));
    assert!(flow.poll(&mut context, &mut from, &mut to).is_pending() && flow.is_writing());
    let came = from.last;
    while clock::tick() <= came {
        std::thread::yield_now();
    }
    tokio::io::AsyncReadExt::read_u8(&mut receiver).await.unwrap();
    assert!(flow.poll(&mut context, &mut from, &mut to).is_pending() && flow.is_reading());
    assert!(from.awaited_since(flow.is_reading()) > came);
}

#[test]
fn who_has_closed_first_keeps_its_usual_time_to_take_the_rest() {
    use tokio::io::AsyncWriteExt as _;
    for is_client in [true, false] {
        proxy_io::runtime::runtime().unwrap().block_on(async {
            clock::tick();
            let ((mut first, closed), (open, mut other)) = (Socket::pair(1), Socket::pair(2));
            first.shutdown().await.unwrap();
            other.write_all(b"ab").await.unwrap();
            let ends = if is_client { [closed, open] } else { [open, closed] };
            let [mut client, mut server] = ends.map(|end| Side::new(Stream::Plain(end.into())));
            let (mut up, mut down, mut timer) = (Flow::tunnel(), Flow::tunnel(), Timer::default());
            let limits = SilenceLimits {
                client: NEVER,
                server: NEVER,
                client_fin: 0,
                server_fin: 0,
                may_leave: false,
                may_listen: true,
                request_first: false,
            };
            let mut exchange =
                Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
            let ended = pin!(exchange.finish(&mut down, &mut timer));
            assert!(ended.poll(&mut Context::from_waker(std::task::Waker::noop())).is_pending());
        });
    }
}

#[test]
fn who_takes_what_the_system_holds_is_not_silent() {
    const LIMIT: Millis = 600;
    let ((_first, client), (mut server, mut last)) = (pair(), pair());
    socket2::SockRef::from(&last).set_recv_buffer_size(1 << 16).unwrap();
    server.set_nonblocking(true).unwrap();
    let mut piece = vec![0; 200_000];
    while server.write(&piece).is_ok() {}
    proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (mut client, mut server) = (side(client), side(server));
        let (mut up, mut down, mut timer) = (Flow::tunnel(), Flow::tunnel(), Timer::default());
        let limits = SilenceLimits {
            client: NEVER,
            server: LIMIT,
            client_fin: NEVER,
            server_fin: LIMIT,
            may_leave: false,
            may_listen: false,
            request_first: false,
        };
        let mut exchange =
            Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
        let mut ended = pin!(exchange.finish(&mut down, &mut timer));
        assert!(
            ended.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop())).is_pending()
        );
        std::thread::sleep(std::time::Duration::from_millis(LIMIT));
        let took = clock::tick();
        last.read_exact(&mut piece).unwrap();
        clock::tick();
        assert_eq!(ended.await, Err(Halt::ServerTimeout));
        assert!(clock::tick() > took + LIMIT / 2);
    });
}
