//! Tests of forwarding between two connections.

use std::future::poll_fn;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use proxy_io::clock::NEVER;
use proxy_io::socket::Socket;
use proxy_transport::side::{Gone, unless_gone};
use proxy_transport::transport::Transport;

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
    Side::new(Transport::Plain(stream.into()))
}

#[tokio::test]
async fn a_connection_with_one_request_stays_out_of_the_event_loop() {
    let (mut user, client) = pair();
    let mut client = side(client);
    assert!(client.transport.cork());
    client.transport.send(b"response").await.unwrap();
    client.transport.uncork();
    assert!(!client.has_more_input());
    assert!(client.transport.is_fresh());
    assert_eq!(std::io::read_to_string(&mut user).unwrap(), "response");
}

#[tokio::test]
async fn a_client_outside_the_event_loop_aborts_a_late_response() {
    let ((user, client), (server, _peer)) = (pair(), pair());
    drop(user);
    let (mut client, mut server, mut up) = (side(client), side(server), Flow::tunnel());
    up.state = State::Done;
    let limits = InactivityTimeouts {
        client: 30_000,
        server: 30_000,
        client_fin: 30_000,
        server_fin: 30_000,
        abort_on_close: true,
        half_close_on_timeout: false,
        is_tunnel: false,
        allows_endless_calls: false,
    };
    let mut exchange = Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
    let mut timer = Timer::default();
    let read = tokio::task::LocalSet::new().run_until(exchange.read_response(&mut timer)).await;
    assert_eq!(read, Err(Halt::ClientAbort));
}

#[tokio::test]
async fn a_failed_flow_never_completes() {
    let ((user, client), (server, _peer)) = (pair(), pair());
    socket2::SockRef::from(&user).set_linger(Some(std::time::Duration::ZERO)).unwrap();
    drop(user);
    let (mut client, mut server, mut up) = (side(client), side(server), Flow::tunnel());
    for _ in 0..2 {
        let moved = poll_fn(|context| up.poll(context, &mut client, &mut server)).await;
        assert_eq!((moved, up.is_complete()), (Err(Fault::Source), false));
    }
}

#[tokio::test]
async fn data_before_a_server_reset_reaches_a_client_that_still_sends() {
    let ((mut user, client), (mut server, mut peer)) = (pair(), pair());
    server.write_all(b"unread").unwrap();
    peer.write_all(b"too large").unwrap();
    // Closing with unread data sends a reset.
    drop(peer);
    user.write_all(b"more").unwrap();
    let (mut client, mut server) = (side(client), side(server));
    let (mut up, mut down) = (Flow::tunnel(), Flow::tunnel());
    let limits = InactivityTimeouts {
        client: 5000,
        server: 5000,
        client_fin: 5000,
        server_fin: 5000,
        abort_on_close: false,
        half_close_on_timeout: true,
        is_tunnel: true,
        allows_endless_calls: false,
    };
    let mut exchange = Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
    let ended = exchange.finish(&mut down, &mut Timer::default()).await;
    assert_eq!((ended, up.is_abandoned()), (Err(Halt::ServerAbort), true));
    drop(client);
    let mut received = [0; 9];
    user.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"too large");
}

#[test]
fn a_client_that_times_out_still_gets_its_response() {
    let ((mut user, client), (server, mut peer)) = (pair(), pair());
    user.write_all(b"request").unwrap();
    let peer = std::thread::spawn(move || {
        let mut request = Vec::new();
        peer.read_to_end(&mut request).unwrap();
        peer.write_all(b"response").unwrap();
        request
    });
    let ended = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (mut client, mut server) = (side(client), side(server));
        let (mut up, mut down) = (Flow::tunnel(), Flow::tunnel());
        let limits = InactivityTimeouts {
            client: 20,
            server: 5000,
            client_fin: 20,
            server_fin: 5000,
            abort_on_close: false,
            half_close_on_timeout: true,
            is_tunnel: true,
            allows_endless_calls: false,
        };
        let mut exchange =
            Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
        exchange.finish(&mut down, &mut Timer::default()).await
    });
    assert_eq!(ended, Err(Halt::ClientTimeout));
    assert_eq!(peer.join().unwrap(), b"request");
    let mut received = Vec::new();
    user.read_to_end(&mut received).unwrap();
    assert_eq!(received, b"response");
}

#[test]
fn the_server_timeout_applies_to_a_paused_upload() {
    let ((mut user, client), (server, _peer)) = (pair(), pair());
    user.write_all(b"part").unwrap();
    let ended = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let (mut client, mut server) = (side(client), side(server));
        let mut up = Flow::message(Framing::Length(9));
        let mut down = Flow::message(Framing::Length(9));
        let limits = InactivityTimeouts {
            client: 20,
            server: 60,
            client_fin: 20,
            server_fin: 60,
            abort_on_close: false,
            half_close_on_timeout: true,
            is_tunnel: true,
            allows_endless_calls: false,
        };
        let mut exchange =
            Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
        let response = exchange.read_response(&mut Timer::default()).await;
        exchange.server.last_activity = clock::tick();
        (response, exchange.finish(&mut down, &mut Timer::default()).await)
    });
    assert_eq!(ended, (Err(Halt::ServerTimeout), Err(Halt::ServerTimeout)));
}

#[tokio::test]
async fn data_sent_before_a_client_closes_is_kept_if_it_expects_no_response() {
    let closed_client = || {
        let (mut user, client) = pair();
        user.write_all(b"load 1").unwrap();
        side(client)
    };
    let never = std::future::pending::<()>();
    assert_eq!(unless_gone(Some((&mut closed_client(), Gone::Always)), never).await, None);
    // The connection to the server completes long after the client has closed.
    let mut polls = 0;
    let connecting = poll_fn(|context| {
        polls += 1;
        context.waker().wake_by_ref();
        if polls < 100 { std::task::Poll::Pending } else { std::task::Poll::Ready(()) }
    });
    let mut client = closed_client();
    assert_eq!(unless_gone(Some((&mut client, Gone::IfResetOrEmpty)), connecting).await, Some(()));
    assert_eq!(client.input.bytes(), b"load 1");
}

#[tokio::test]
async fn a_body_that_never_blocks_yields_to_other_tasks() {
    let body = vec![0; 4 * YIELD_AFTER_BYTES];
    let (mut sender, source) = Socket::pair(body.len());
    tokio::io::AsyncWriteExt::write_all(&mut sender, &body).await.unwrap();
    let (sink, _receiver) = Socket::pair(body.len());
    let [mut from, mut to] = [source, sink].map(|end| Side::new(Transport::Plain(end)));
    let (mut flow, mut turns) = (Flow::message(Framing::Length(body.len() as u64)), 0);
    let moved = poll_fn(|context| {
        turns += 1;
        flow.poll(context, &mut from, &mut to)
    });
    assert_eq!(moved.await, Ok(()));
    assert!(turns >= 4, "{turns}");
}

#[test]
fn a_discarded_body_yields_to_other_tasks() {
    proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let body = vec![0; 4 * YIELD_AFTER_BYTES];
        let (mut sender, source) = Socket::pair(body.len());
        tokio::io::AsyncWriteExt::write_all(&mut sender, &body).await.unwrap();
        let (mut from, mut timer) = (Side::new(Transport::Plain(source)), Timer::default());
        let (mut flow, mut turns) = (Flow::message(Framing::Length(body.len() as u64)), 0);
        let mut skipping = pin!(flow.discard_body(&mut from, &mut timer, 5000));
        let skipped = poll_fn(|context| {
            turns += 1;
            skipping.as_mut().poll(context)
        });
        assert!(skipped.await);
        assert!(turns >= 4, "{turns}");
    });
}

#[tokio::test]
async fn backpressure_does_not_count_as_source_inactivity() {
    let ((mut sender, source), (sink, mut receiver)) = (Socket::pair(2), Socket::pair(1));
    tokio::io::AsyncWriteExt::write_all(&mut sender, b"ab").await.unwrap();
    let [mut from, mut to] = [source, sink].map(|end| Side::new(Transport::Plain(end)));
    let (mut flow, mut context) = (Flow::tunnel(), Context::from_waker(std::task::Waker::noop()));
    assert!(flow.poll(&mut context, &mut from, &mut to).is_pending() && flow.is_writing());
    let last_read = from.last_activity;
    while clock::tick() <= last_read {
        std::thread::yield_now();
    }
    tokio::io::AsyncReadExt::read_u8(&mut receiver).await.unwrap();
    assert!(flow.poll(&mut context, &mut from, &mut to).is_pending() && flow.is_reading());
    assert!(from.awaited_since(flow.is_reading()) > last_read);
}

#[test]
fn the_side_that_closes_first_keeps_its_normal_timeout() {
    use tokio::io::AsyncWriteExt as _;
    for is_client in [true, false] {
        proxy_io::runtime::runtime().unwrap().block_on(async {
            clock::tick();
            let ((mut first, closed), (open, mut other)) = (Socket::pair(1), Socket::pair(2));
            first.shutdown().await.unwrap();
            other.write_all(b"ab").await.unwrap();
            let ends = if is_client { [closed, open] } else { [open, closed] };
            let [mut client, mut server] = ends.map(|end| Side::new(Transport::Plain(end)));
            let (mut up, mut down, mut timer) = (Flow::tunnel(), Flow::tunnel(), Timer::default());
            let limits = InactivityTimeouts {
                client: NEVER,
                server: NEVER,
                client_fin: 0,
                server_fin: 0,
                abort_on_close: false,
                half_close_on_timeout: true,
                is_tunnel: true,
                allows_endless_calls: false,
            };
            let mut exchange =
                Exchange { client: &mut client, server: &mut server, up: &mut up, limits };
            let ended = pin!(exchange.finish(&mut down, &mut timer));
            assert!(ended.poll(&mut Context::from_waker(std::task::Waker::noop())).is_pending());
        });
    }
}

#[test]
fn real_time_draining_the_socket_buffer_counts_as_activity() {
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
        let limits = InactivityTimeouts {
            client: NEVER,
            server: LIMIT,
            client_fin: NEVER,
            server_fin: LIMIT,
            abort_on_close: false,
            half_close_on_timeout: false,
            is_tunnel: true,
            allows_endless_calls: false,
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
