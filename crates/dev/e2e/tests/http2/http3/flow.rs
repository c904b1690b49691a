//! Flow control over QUIC when one side reads slowly or not at all.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, Endpoint, VarInt};
use tokio::time::timeout;

use super::{
    CLOSED_PORT, CONFIG, GET, client_config, connect, count_received_by_other_socket, endpoint,
    fields, run, start, start_with,
};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] = &[
    case!(slow_reader_receives_whole_body).standfast_only(),
    case!(hard_stop_sends_a_close_to_a_blocked_download).standfast_only(),
    case!(response_may_take_longer_than_timeout_client).standfast_only(),
    case!(unread_response_does_not_abort_other_streams).standfast_only(),
    case!(responses_share_a_small_window).standfast_only(),
    case!(responses_waiting_for_the_window_do_not_time_out).standfast_only(),
    case!(early_response_does_not_stop_an_upload).standfast_only(),
    case!(error_response_survives_a_truncated_upload).standfast_only(),
    case!(waiting_uploads_do_not_block_other_streams).standfast_only(),
    case!(requests_continue_near_the_stream_limit).standfast_only(),
    case!(soft_stop_sends_goaway_during_a_download).standfast_only(),
    case!(repeated_resets_after_a_short_deadline_are_allowed).standfast_only(),
];

/// A client with a connection flow control window of `window` bytes.
fn narrow_endpoint(window: u32) -> Endpoint {
    let (mut endpoint, mut config) = (endpoint(), client_config());
    let mut transport = quinn::TransportConfig::default();
    transport.receive_window(VarInt::from_u32(window));
    config.transport_config(Arc::new(transport));
    endpoint.set_default_client_config(config);
    endpoint
}

/// Requests a large response from the server.
async fn download(connection: &Connection) -> quinn::RecvStream {
    let (mut send_stream, recv_stream) = connection.open_bi().await.expect("a stream");
    let get = [GET[0], GET[1], (":path", "/1"), GET[3]];
    send_stream.write_all(&fields(&get)).await.expect("a write");
    send_stream.finish().expect("the end");
    recv_stream
}

fn slow_reader_receives_whole_body() {
    let times = "timeout client 10s\n  timeout http-keep-alive 100ms";
    let config = CONFIG.replace("timeout client 10s", times).replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-slow", &config, crate::http2::floods::origin());
    let length = run(async {
        let endpoint = narrow_endpoint(65_536);
        let connection = connect(&endpoint, subject.port).await;
        let mut recv_stream = download(&connection).await;
        let mut length = 0;
        while let Ok(Some(data)) = recv_stream.read_chunk(65_536, true).await {
            length += data.bytes.len();
            tokio::time::sleep(Duration::from_millis(data.bytes.len() as u64 / 1000)).await;
        }
        length
    });
    assert!(length > crate::http2::floods::LARGE, "{length} bytes");
}

fn hard_stop_sends_a_close_to_a_blocked_download() {
    let config =
        format!("global\n  hard-stop-after 1s{CONFIG}").replace("SERVER proto h2", "SERVER");
    let mut subject = start_with("http3-parted", &config, crate::http2::floods::origin());
    let end = run(async {
        let connection = connect(&endpoint(), subject.port).await;
        let mut recv_stream = download(&connection).await;
        recv_stream.read_chunk(1, true).await.expect("a response");
        // Meanwhile the client acknowledges nothing, so the proxy cannot send more.
        subject.soft_stop();
        assert!(subject.wait_exit());
        timeout(Duration::from_secs(10), connection.closed()).await
    });
    assert!(matches!(end, Ok(quinn::ConnectionError::ApplicationClosed(_))), "{end:?}");
}

fn response_may_take_longer_than_timeout_client() {
    let config = CONFIG
        .replace("timeout client 10s", "timeout client 1s")
        .replace("SERVER proto h2", "SERVER\n  http-request pause 1200");
    let subject = start_with("http3-late", &config, crate::http2::floods::origin());
    let response = run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        download(&connection).await.read_to_end(usize::MAX).await
    });
    assert!(response.expect("the whole response").len() > crate::http2::floods::LARGE);
}

fn unread_response_does_not_abort_other_streams() {
    let config = CONFIG
        .replace("timeout client 10s", "timeout client 1s")
        .replace("hello", &"x".repeat(10_000))
        .replace("SERVER proto h2", "SERVER\n  http-request pause 1300");
    let subject = start_with("http3-paused", &config, crate::http2::floods::origin());
    let response = run(async {
        let (mut endpoint, mut config) = (endpoint(), client_config());
        let mut transport = quinn::TransportConfig::default();
        transport.stream_receive_window(VarInt::from_u32(8192));
        config.transport_config(Arc::new(transport));
        endpoint.set_default_client_config(config);
        let connection = connect(&endpoint, subject.port).await;
        let (mut send_stream, _unread) = connection.open_bi().await.expect("a stream");
        send_stream.write_all(&fields(&GET)).await.expect("a write");
        send_stream.finish().expect("the end");
        download(&connection).await.read_chunk(1, true).await
    });
    assert!(matches!(response, Ok(Some(_))), "{response:?}");
}

fn responses_share_a_small_window() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-narrow", &config, crate::http2::floods::origin());
    let lengths = run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let mut lengths = [0; 8];
        for at in 0..lengths.len() {
            let (mut recv_stream, sender) = (download(&connection).await, sender.clone());
            tokio::spawn(async move {
                while let Ok(Some(data)) = recv_stream.read_chunk(4096, true).await {
                    let _ = sender.send((at, data.bytes.len()));
                }
            });
        }
        drop(sender);
        while lengths.iter().all(|length| *length < crate::http2::floods::LARGE / 2) {
            let (at, length) = receiver.recv().await.expect("more");
            lengths[at] += length;
        }
        lengths
    });
    assert!(lengths.iter().all(|length| *length > crate::http2::floods::LARGE / 8), "{lengths:?}");
}

fn responses_waiting_for_the_window_do_not_time_out() {
    let config = CONFIG.replace("client 10s", "client 1s").replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-turns", &config, crate::http2::floods::origin());
    let ended = run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        let mut readers = tokio::task::JoinSet::new();
        for _ in 0..16 {
            let mut recv_stream = download(&connection).await;
            // A slow client: one round over all streams takes five seconds.
            readers.spawn(async move {
                while let Ok(Some(_)) = recv_stream.read_chunk(1024, true).await {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
        }
        timeout(Duration::from_secs(2), readers.join_next()).await
    });
    assert!(ended.is_err(), "a download was aborted");
}

/// Chromium would wait forever.
fn early_response_does_not_stop_an_upload() {
    let times = "timeout client 10s\n  timeout http-keep-alive 1s";
    let subject =
        start_with("http3-early", &CONFIG.replace("timeout client 10s", times), CLOSED_PORT);
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let (mut send_stream, mut recv_stream) = connection.open_bi().await.expect("a stream");
        let post = [(":method", "POST"), GET[1], GET[2], GET[3]];
        send_stream.write_all(&fields(&post)).await.expect("a write");
        assert!(recv_stream.read_to_end(1000).await.expect("a response").ends_with(b"hello"));
        // More than the windows hold.
        let data = super::frame(0, &[0; 10_000]).repeat(200);
        // The connection is not idle, however long the upload takes.
        for piece in data.chunks(50_000) {
            send_stream.write_all(piece).await.expect("a write");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}

/// curl cuts an upload short as soon as it is refused, and continues to read.
fn error_response_survives_a_truncated_upload() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let config = CONFIG.replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-cut", &config, listener.local_addr().expect("a port").port());
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("the proxy");
        stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a limit");
        stream.read_exact(&mut [0]).expect("a request");
        let head = b"HTTP/1.1 413 Too Large\r\ncontent-length: 1000000\r\n\r\n";
        stream.write_all(&[&head[..], &vec![b'x'; 1_000_000]].concat()).expect("a write");
        let end = stream.read_to_end(&mut Vec::new()).expect_err("a reset");
        assert_eq!(end.kind(), std::io::ErrorKind::ConnectionReset);
    });
    run(async {
        let endpoint = narrow_endpoint(16384);
        let connection = connect(&endpoint, subject.port).await;
        let (mut send_stream, mut recv_stream) = connection.open_bi().await.expect("a stream");
        let post = [(":method", "POST"), GET[1], (":path", "/1"), GET[3], ("content-length", "9")];
        let upload = [fields(&post), super::frame(0, b"part")].concat();
        send_stream.write_all(&upload).await.expect("a write");
        recv_stream.read_exact(&mut [0]).await.expect("a response");
        send_stream.finish().expect("an open stream");
        assert!(
            recv_stream.read_to_end(usize::MAX).await.expect("the rest of the response").len()
                > 1_000_000
        );
        server.join().expect("the server sees a reset");
    });
}

fn waiting_uploads_do_not_block_other_streams() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER\n  http-request pause 60000");
    let subject = start_with("http3-waiting", &config, super::CLOSED_PORT);
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let post = fields(&[(":method", "POST"), GET[1], (":path", "/1"), GET[3]]);
        let upload = [post, super::frame(0, &[0; 10_000]).repeat(25)].concat();
        let mut waiting = Vec::new();
        for _ in 0..10 {
            let (mut send_stream, recv_stream) = connection.open_bi().await.expect("a stream");
            let sent = timeout(Duration::from_secs(10), send_stream.write_all(&upload));
            sent.await.expect("no timeout").expect("a write");
            waiting.push((send_stream, recv_stream));
        }
    });
}

fn requests_continue_near_the_stream_limit() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER\n  http-request pause 60000");
    let subject = start_with("http3-last-streams", &config, super::CLOSED_PORT);
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let mut waiting = Vec::new();
        for open in [88, 99] {
            while waiting.len() < open {
                waiting.push(download(&connection).await);
            }
            for _ in 0..14 {
                let opened = timeout(Duration::from_secs(10), connection.open_bi());
                let (mut send_stream, mut recv_stream) =
                    opened.await.expect("no timeout").expect("a stream");
                send_stream.write_all(&fields(&GET)).await.expect("a write");
                send_stream.finish().expect("an open stream");
                assert!(
                    recv_stream.read_to_end(1000).await.expect("a response").ends_with(b"hello")
                );
            }
        }
    });
}

fn soft_stop_sends_goaway_during_a_download() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-busy-stop", &config, crate::http2::floods::origin());
    run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        let mut control = connection.accept_uni().await.expect("a control stream");
        let mut buffer = [0; 64];
        control.read(&mut buffer).await.expect("settings");
        // The response uses the whole window.
        let mut recv_stream = download(&connection).await;
        recv_stream.read_exact(&mut [0; 1000]).await.expect("the start of the response");
        subject.soft_stop();
        assert!(
            (0..10).any(|_| count_received_by_other_socket(subject.port) == 50),
            "the proxy still listens"
        );
        recv_stream.read_to_end(usize::MAX).await.expect("the rest of the response");
        // The first GOAWAY has the highest possible ID; only the last one names a real stream.
        control.read_exact(&mut buffer[..6]).await.expect("a GOAWAY");
        assert!(matches!(buffer[..6], [7, .., 0xff]), "{buffer:?}");
    });
}

fn repeated_resets_after_a_short_deadline_are_allowed() {
    let subject = start("http3-short-deadlines", CLOSED_PORT);
    let head = |method, path| {
        fields(&[(":method", method), (":scheme", "https"), (":path", path), (":authority", "a")])
    };
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let requests = async {
            for _ in 0..150 {
                let mut streams = Vec::new();
                for _ in 0..10 {
                    let (mut send_stream, recv_stream) =
                        connection.open_bi().await.expect("an open connection");
                    send_stream
                        .write_all(&head("POST", "/body"))
                        .await
                        .expect("an open connection");
                    streams.push((send_stream, recv_stream));
                }
                // Once this request has a response, the others have arrived.
                let (mut send_stream, mut recv_stream) =
                    connection.open_bi().await.expect("an open connection");
                send_stream.write_all(&head("GET", "/")).await.expect("an open connection");
                send_stream.finish().expect("an open connection");
                recv_stream.read_to_end(9999).await.expect("an open connection");
                // The deadline. Without it, a fast machine resets streams at the rate of a flood.
                tokio::time::sleep(Duration::from_millis(5)).await;
                for (mut send_stream, mut recv_stream) in streams {
                    let _ = send_stream.reset(VarInt::from_u32(0x10c));
                    let _ = recv_stream.stop(VarInt::from_u32(0x10c));
                }
            }
        };
        timeout(Duration::from_secs(60), requests).await.expect("enough stream credit");
    });
}
