use std::future::poll_fn;
use std::io::{IoSlice, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::task::Context;
use std::time::Duration;

use tokio::io::ReadBuf;

use super::inbox::MAX_READ_AHEAD;
use super::outbox::*;
use super::*;

/// Runs a test on a thread that has an outbox, with a connection whose peer has just sent a request.
fn with_pair(test: impl AsyncFnOnce(Tcp, std::net::TcpStream)) {
    crate::runtime::runtime().unwrap().block_on(async {
        spawn_delivery();
        let (ours, peer) = pair().await;
        tokio::time::timeout(Duration::from_secs(30), test(ours, peer)).await.unwrap();
    });
}

async fn pair() -> (Tcp, std::net::TcpStream) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    peer.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut ours = Tcp::from(listener.accept().await.unwrap().0.into_std().unwrap());
    peer.write_all(b"?").unwrap();
    assert_eq!(read(&mut ours).await.unwrap(), 1);
    tokio::task::yield_now().await;
    (ours, peer)
}

async fn read(ours: &mut Tcp) -> io::Result<usize> {
    let mut room = [0; 16];
    let mut buffer = ReadBuf::new(&mut room);
    poll_fn(|context| ours.poll_read(context, &mut buffer)).await?;
    Ok(buffer.filled().len())
}

/// Writes as a busy thread does.
async fn write(ours: &mut Tcp, bytes: &[u8]) -> io::Result<usize> {
    BUSY.set(true);
    poll_fn(|context| ours.poll_write(context, &[IoSlice::new(bytes)])).await
}

fn is_deferred(ours: &Tcp) -> bool {
    lock(&ours.shared.boxes).outbox.bytes.is_some()
}

/// Fills the kernel's buffers without the event loop noticing, and returns the number of bytes.
fn fill(ours: &Tcp) -> usize {
    let socket = ours.socket();
    socket.set_send_buffer_size(65536).unwrap();
    let filled = std::iter::from_fn(|| socket.send(&[0; 65536]).ok()).sum();
    // Late acknowledgements from the peer must not make room.
    socket.set_send_buffer_size(1).unwrap();
    filled
}

/// Reads to the end of the stream, while the event loop runs.
async fn read_all(mut peer: std::net::TcpStream) -> Vec<u8> {
    #[expect(clippy::disallowed_methods, reason = "a test may panic")]
    let reading = tokio::task::spawn_blocking(move || {
        let mut all = Vec::new();
        peer.read_to_end(&mut all).map(|_| all)
    });
    reading.await.unwrap().unwrap()
}

#[test]
fn real_time_a_response_is_sent_after_the_other_tasks_have_run() {
    with_pair(async |mut ours, mut peer| {
        write(&mut ours, b"a").await.unwrap();
        assert!(is_deferred(&ours));
        tokio::task::yield_now().await;
        assert_eq!(peer.read(&mut [0; 16]).unwrap(), 1);
    });
}

#[test]
fn real_time_a_long_poll_does_not_delay_a_response() {
    with_pair(async |mut ours, _peer| {
        write(&mut ours, b"a").await.unwrap();
        std::thread::sleep(MAX_DELAY);
        crate::guarded::guarded(async { assert!(!is_deferred(&ours)) }).await;
    });
}

#[test]
fn real_time_a_thread_that_has_slept_responds_at_once() {
    with_pair(async |mut ours, _peer| {
        BUSY.set(true);
        tokio::time::sleep(Duration::from_millis(1)).await;
        poll_fn(|context| ours.poll_write(context, &[IoSlice::new(b"a")])).await.unwrap();
        assert!(!is_deferred(&ours));
    });
}

#[test]
fn real_time_a_deferred_response_is_sent_before_later_writes_and_the_close() {
    with_pair(async |mut ours, peer| {
        write(&mut ours, b"a").await.unwrap();
        write(&mut ours, b"b").await.unwrap();
        assert!(!is_deferred(&ours));
        drop(ours);
        assert_eq!(read_all(peer).await, b"ab");
    });
    with_pair(async |mut ours, peer| {
        write(&mut ours, b"a").await.unwrap();
        poll_fn(|context| ours.poll_shutdown(context)).await.unwrap();
        assert_eq!(read_all(peer).await, b"a");
    });
    with_pair(async |mut ours, mut peer| {
        write(&mut ours, b"a").await.unwrap();
        drop(ours);
        // The event loop does not run again, as when the process ends.
        assert_eq!(peer.read(&mut [0; 16]).unwrap(), 1);
    });
}

#[test]
fn real_time_a_slow_peer_gets_everything_in_order() {
    with_pair(async |mut ours, peer| {
        let filled = fill(&ours);
        write(&mut ours, &[1; MAX_DEFERRED_LENGTH]).await.unwrap();
        tokio::task::yield_now().await;
        assert!(is_deferred(&ours));
        let writing = async move { write(&mut ours, &[2]).await.unwrap() };
        let (_, all) = tokio::join!(writing, read_all(peer));
        assert_eq!(all[filled..], [&[1; MAX_DEFERRED_LENGTH][..], &[2]].concat());
    });
}

#[test]
fn real_time_the_owner_can_wait_until_a_slow_peer_has_made_room() {
    with_pair(async |mut ours, peer| {
        let filled = fill(&ours);
        write(&mut ours, &[1; MAX_DEFERRED_LENGTH]).await.unwrap();
        assert!(ours.poll_sent(&mut Context::from_waker(Waker::noop())).is_pending());
        let waiting = async move {
            poll_fn(|context| ours.poll_sent(context)).await.unwrap();
            assert!(!is_deferred(&ours));
        };
        let ((), all) = tokio::join!(waiting, read_all(peer));
        assert_eq!(all[filled..], [1; MAX_DEFERRED_LENGTH]);
    });
}

#[test]
fn real_time_a_slow_peer_gets_the_last_response_before_the_process_ends() {
    with_pair(async |mut ours, peer| {
        let filled = fill(&ours);
        write(&mut ours, &[1; MAX_DEFERRED_LENGTH]).await.unwrap();
        drop(ours);
        assert!(!is_idle());
        assert_eq!(read_all(peer).await[filled..], [1; MAX_DEFERRED_LENGTH]);
    });
}

#[test]
fn real_time_peers_that_do_not_read_hold_few_descriptors() {
    with_pair(async |mut ours, _peer| {
        let mut peers = Vec::new();
        for _ in 0..MAX_BLOCKED {
            let (mut dropped, peer) = pair().await;
            fill(&dropped);
            write(&mut dropped, &[1; MAX_DEFERRED_LENGTH]).await.unwrap();
            peers.push(peer);
        }
        write(&mut ours, b"a").await.unwrap();
        assert!(!is_deferred(&ours));
        drop(peers);
        while BLOCKED_HERE.get() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn real_time_a_connection_that_is_reset_does_not_linger() {
    with_pair(async |mut ours, _peer| {
        fill(&ours);
        write(&mut ours, &[1; MAX_DEFERRED_LENGTH]).await.unwrap();
        ours.socket().set_linger(Some(Duration::ZERO)).unwrap();
        let socket = Arc::downgrade(&ours.shared);
        drop(ours);
        while socket.strong_count() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
}

#[test]
fn real_time_a_reset_is_not_mistaken_for_a_clean_close() {
    for is_known in [false, true] {
        with_pair(async |mut ours, peer| {
            SockRef::from(&peer).set_linger(Some(Duration::ZERO)).unwrap();
            drop(peer);
            if is_known {
                ours.shared
                    .connection
                    .watch()
                    .unwrap()
                    .ready(Interest::ERROR)
                    .await
                    .unwrap()
                    .retain_ready();
                assert!(write(&mut ours, b"a").await.is_err());
                assert!(read(&mut ours).await.is_err());
                return;
            }
            write(&mut ours, b"a").await.unwrap();
            tokio::task::yield_now().await;
            assert_eq!(read(&mut ours).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
            assert!(write(&mut ours, b"b").await.is_err());
        });
    }
}

#[test]
fn real_time_data_behind_an_urgent_byte_is_read_without_another_packet() {
    with_pair(async |mut ours, mut peer| {
        SockRef::from(&peer).set_tcp_cork(true).unwrap();
        peer.write_all(b"a").unwrap();
        SockRef::from(&peer).send_out_of_band(b"!").unwrap();
        peer.write_all(b"b").unwrap();
        SockRef::from(&peer).set_tcp_cork(false).unwrap();
        assert_eq!(read_up_to(&mut ours, 1).await, b"a");
        assert_eq!(read_up_to(&mut ours, 1).await, b"b");
    });
}

/// Starts a read that has to wait, lets `act` make the socket readable, and returns once the event loop has woken the reader.
async fn while_waiting(ours: &mut Tcp, act: impl FnOnce()) {
    let mut act = Some(act);
    poll_fn(|context| {
        let Some(act) = act.take() else { return std::task::Poll::Ready(()) };
        assert!(ours.poll_read(context, &mut ReadBuf::new(&mut [0])).is_pending());
        act();
        std::task::Poll::Pending
    })
    .await;
}

async fn read_up_to(ours: &mut Tcp, room: usize) -> Vec<u8> {
    let mut room = vec![0; room];
    let mut buffer = ReadBuf::new(&mut room);
    poll_fn(|context| ours.poll_read(context, &mut buffer)).await.unwrap();
    buffer.filled().to_vec()
}

fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|index| (index % 251) as u8).collect()
}

#[test]
fn real_time_a_short_message_is_read_before_its_task_runs() {
    with_pair(async |mut ours, mut peer| {
        while_waiting(&mut ours, || peer.write_all(b"abc").unwrap()).await;
        assert_eq!((ours.has_buffered(), ours.peek().unwrap()), (true, true));
        assert_eq!(read_up_to(&mut ours, 2).await, b"ab");
        ours.move_to_this_thread().unwrap();
        assert_eq!(read_up_to(&mut ours, 2).await, b"c");
        assert_eq!(ours.peek().unwrap_err().kind(), ErrorKind::WouldBlock);
    });
}

#[test]
fn real_time_a_longer_message_is_not_split() {
    with_pair(async |mut ours, mut peer| {
        let message = pattern(2 * MAX_READ_AHEAD);
        while_waiting(&mut ours, || peer.write_all(&message).unwrap()).await;
        assert_eq!(read_up_to(&mut ours, 65536).await, message);
    });
}

#[test]
fn real_time_an_end_that_arrives_with_data_is_known_at_once() {
    with_pair(async |mut ours, mut peer| {
        while_waiting(&mut ours, || {
            SockRef::from(&peer).set_tcp_cork(true).unwrap();
            peer.write_all(b"abc").unwrap();
            peer.shutdown(std::net::Shutdown::Write).unwrap();
        })
        .await;
        assert!(!ours.is_at_end());
        assert_eq!(read_up_to(&mut ours, 16).await, b"abc");
        assert!(ours.is_at_end());
        assert_eq!(read(&mut ours).await.unwrap(), 0);
    });
}

#[test]
fn real_time_a_reset_that_was_read_ahead_is_an_error() {
    with_pair(async |mut ours, peer| {
        SockRef::from(&peer).set_linger(Some(Duration::ZERO)).unwrap();
        while_waiting(&mut ours, || drop(peer)).await;
        assert!(!ours.is_at_end());
        assert_eq!(read(&mut ours).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn real_time_a_read_without_room_does_not_end_the_stream() {
    with_pair(async |mut ours, mut peer| {
        peer.write_all(b"abc").unwrap();
        assert_eq!(read_up_to(&mut ours, 0).await, b"");
        assert_eq!(read_up_to(&mut ours, 16).await, b"abc");
    });
}

#[test]
fn real_time_small_reads_that_were_announced_share_a_system_call() {
    with_pair(async |mut ours, mut peer| {
        let message = pattern(3 * MAX_READ_AHEAD);
        while_waiting(&mut ours, || peer.write_all(&message).unwrap()).await;
        ours.expect_reads(65536);
        let mut all = Vec::new();
        while all.len() < 2 * MAX_READ_AHEAD {
            all.extend(read_up_to(&mut ours, 1000).await);
        }
        assert_eq!(lock(&ours.shared.boxes).inbox.last_length as usize, 2 * MAX_READ_AHEAD);
        all.extend(read_up_to(&mut ours, 65536).await);
        assert_eq!(all, message);
    });
}

#[test]
fn real_time_a_write_that_waits_for_a_splice_is_sent_by_a_flush() {
    with_pair(async |mut ours, mut peer| {
        ours.expect_splice();
        write(&mut ours, b"a").await.unwrap();
        ours.flush();
        let (descriptor, cookie) =
            (ours.socket().as_raw_fd(), sys::accept::cookie(&*ours.socket()));
        let state = sys::accept::tcp_state(descriptor, cookie.unwrap()).unwrap();
        assert_eq!((state.tcpi_notsent_bytes, ours.cork), (0, Cork::None));
        assert_eq!(peer.read(&mut [0; 16]).unwrap(), 1);
    });
}

#[test]
fn real_time_a_spliced_stream_arrives_whole_at_a_slow_peer() {
    with_pair(async |mut from, mut sender| {
        let (mut to, receiver) = pair().await;
        to.socket().set_send_buffer_size(32768).unwrap();
        let message = pattern(8 << 20);
        let copy = message.clone();
        let sending = std::thread::spawn(move || {
            let (first, second) = copy.split_at(copy.len() / 2);
            sender.write_all(first).unwrap();
            // An urgent byte is not a part of the stream, and `splice` cannot pass it.
            SockRef::from(&sender).send_out_of_band(b"!").unwrap();
            sender.write_all(second).unwrap();
        });
        let forwarding = async move {
            let mut spliced = 0;
            loop {
                let length = from.splice(&mut to, u64::MAX);
                spliced += length;
                if length > 0 {
                    continue;
                }
                let read = read_up_to(&mut from, 2 * MIN_SPLICE).await;
                let mut rest = &read[..];
                if rest.is_empty() {
                    return spliced;
                }
                while !rest.is_empty() {
                    rest = &rest[write(&mut to, rest).await.unwrap()..];
                }
            }
        };
        let (spliced, all) = tokio::join!(forwarding, read_all(receiver));
        sending.join().unwrap();
        assert!(all == message, "{} of {} bytes", all.len(), message.len());
        assert_ne!(spliced, 0);
    });
}
