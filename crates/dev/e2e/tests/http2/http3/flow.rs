//! Flow control over QUIC when one side reads slowly or not at all.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, Endpoint, VarInt};
use tokio::time::timeout;

use super::{
    CONFIG, GET, NOWHERE, client_config, connect, endpoint, fields, others_hear, run, start,
    start_with,
};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] = &[
    case!(who_is_slow_gets_everything).standfast_only(),
    case!(a_download_that_is_cut_off_hears_of_it).standfast_only(),
    case!(an_answer_may_come_later_than_timeout_client).standfast_only(),
    case!(an_answer_that_is_not_taken_costs_no_other_one).standfast_only(),
    case!(responses_share_a_narrow_way).standfast_only(),
    case!(responses_that_wait_for_their_turn_are_not_silent).standfast_only(),
    case!(an_upload_is_not_stopped_by_an_early_answer).standfast_only(),
    case!(a_refusal_outlasts_the_end_of_its_upload).standfast_only(),
    case!(uploads_that_wait_leave_room_for_others).standfast_only(),
    case!(requests_go_on_while_nearly_all_streams_stay_open).standfast_only(),
    case!(a_soft_stop_is_told_during_a_download).standfast_only(),
    case!(requests_may_run_into_a_short_deadline_again_and_again).standfast_only(),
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
    let (mut sending, hearing) = connection.open_bi().await.expect("a stream");
    let get = [GET[0], GET[1], (":path", "/1"), GET[3]];
    sending.write_all(&fields(&get)).await.expect("it reads");
    sending.finish().expect("the end");
    hearing
}

fn who_is_slow_gets_everything() {
    let times = "timeout client 10s\n  timeout http-keep-alive 100ms";
    let config = CONFIG.replace("timeout client 10s", times).replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-slow", &config, crate::http2::floods::origin());
    let length = run(async {
        let endpoint = narrow_endpoint(65_536);
        let connection = connect(&endpoint, subject.port).await;
        let mut hearing = download(&connection).await;
        let mut length = 0;
        while let Ok(Some(data)) = hearing.read_chunk(65_536, true).await {
            length += data.bytes.len();
            tokio::time::sleep(Duration::from_millis(data.bytes.len() as u64 / 1000)).await;
        }
        length
    });
    assert!(length > crate::http2::floods::LARGE, "{length} bytes");
}

fn a_download_that_is_cut_off_hears_of_it() {
    let config =
        format!("global\n  hard-stop-after 1s{CONFIG}").replace("SERVER proto h2", "SERVER");
    let mut subject = start_with("http3-parted", &config, crate::http2::floods::origin());
    let end = run(async {
        let connection = connect(&endpoint(), subject.port).await;
        let mut hearing = download(&connection).await;
        hearing.read_chunk(1, true).await.expect("an answer");
        // Meanwhile the client acknowledges nothing, so the proxy cannot send more.
        subject.stop_softly();
        assert!(subject.ends());
        timeout(Duration::from_secs(10), connection.closed()).await
    });
    assert!(matches!(end, Ok(quinn::ConnectionError::ApplicationClosed(_))), "{end:?}");
}

fn an_answer_may_come_later_than_timeout_client() {
    let config = CONFIG
        .replace("timeout client 10s", "timeout client 1s")
        .replace("SERVER proto h2", "SERVER\n  http-request pause 1200");
    let subject = start_with("http3-late", &config, crate::http2::floods::origin());
    let answer = run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        download(&connection).await.read_to_end(usize::MAX).await
    });
    assert!(answer.expect("all of it").len() > crate::http2::floods::LARGE);
}

fn an_answer_that_is_not_taken_costs_no_other_one() {
    let config = CONFIG
        .replace("timeout client 10s", "timeout client 1s")
        .replace("hello", &"x".repeat(10_000))
        .replace("SERVER proto h2", "SERVER\n  http-request pause 1300");
    let subject = start_with("http3-paused", &config, crate::http2::floods::origin());
    let answer = run(async {
        let (mut endpoint, mut config) = (endpoint(), client_config());
        let mut transport = quinn::TransportConfig::default();
        transport.stream_receive_window(VarInt::from_u32(8192));
        config.transport_config(Arc::new(transport));
        endpoint.set_default_client_config(config);
        let connection = connect(&endpoint, subject.port).await;
        let (mut sending, _unread) = connection.open_bi().await.expect("a stream");
        sending.write_all(&fields(&GET)).await.expect("it reads");
        sending.finish().expect("the end");
        download(&connection).await.read_chunk(1, true).await
    });
    assert!(matches!(answer, Ok(Some(_))), "{answer:?}");
}

fn responses_share_a_narrow_way() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-narrow", &config, crate::http2::floods::origin());
    let lengths = run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let mut lengths = [0; 8];
        for at in 0..lengths.len() {
            let (mut hearing, tell) = (download(&connection).await, tell.clone());
            tokio::spawn(async move {
                while let Ok(Some(data)) = hearing.read_chunk(4096, true).await {
                    let _ = tell.send((at, data.bytes.len()));
                }
            });
        }
        drop(tell);
        while lengths.iter().all(|length| *length < crate::http2::floods::LARGE / 2) {
            let (at, length) = told.recv().await.expect("more");
            lengths[at] += length;
        }
        lengths
    });
    assert!(lengths.iter().all(|length| *length > crate::http2::floods::LARGE / 8), "{lengths:?}");
}

fn responses_that_wait_for_their_turn_are_not_silent() {
    let config = CONFIG.replace("client 10s", "client 1s").replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-turns", &config, crate::http2::floods::origin());
    let ended = run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        let mut readers = tokio::task::JoinSet::new();
        for _ in 0..16 {
            let mut hearing = download(&connection).await;
            // A slow client: one round over all streams takes five seconds.
            readers.spawn(async move {
                while let Ok(Some(_)) = hearing.read_chunk(1024, true).await {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
        }
        timeout(Duration::from_secs(2), readers.join_next()).await
    });
    assert!(ended.is_err(), "one was broken off");
}

/// Chromium would wait forever.
fn an_upload_is_not_stopped_by_an_early_answer() {
    let times = "timeout client 10s\n  timeout http-keep-alive 1s";
    let subject = start_with("http3-early", &CONFIG.replace("timeout client 10s", times), NOWHERE);
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let (mut sending, mut hearing) = connection.open_bi().await.expect("a stream");
        let post = [(":method", "POST"), GET[1], GET[2], GET[3]];
        sending.write_all(&fields(&post)).await.expect("it reads");
        assert!(hearing.read_to_end(1000).await.expect("an answer").ends_with(b"hello"));
        // More than the windows hold.
        let data = super::frame(0, &[0; 10_000]).repeat(200);
        // The connection is not idle, however long the upload takes.
        for piece in data.chunks(50_000) {
            sending.write_all(piece).await.expect("it reads");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}

/// curl cuts an upload short as soon as it is refused, and continues to read.
fn a_refusal_outlasts_the_end_of_its_upload() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let config = CONFIG.replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-cut", &config, listener.local_addr().expect("a port").port());
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("the proxy");
        stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a limit");
        stream.read_exact(&mut [0]).expect("a request");
        let head = b"HTTP/1.1 413 Too Large\r\ncontent-length: 1000000\r\n\r\n";
        stream.write_all(&[&head[..], &vec![b'x'; 1_000_000]].concat()).expect("it reads");
        let end = stream.read_to_end(&mut Vec::new()).expect_err("a reset");
        assert_eq!(end.kind(), std::io::ErrorKind::ConnectionReset);
    });
    run(async {
        let endpoint = narrow_endpoint(16384);
        let connection = connect(&endpoint, subject.port).await;
        let (mut sending, mut hearing) = connection.open_bi().await.expect("a stream");
        let post = [(":method", "POST"), GET[1], (":path", "/1"), GET[3], ("content-length", "9")];
        let upload = [fields(&post), super::frame(0, b"part")].concat();
        sending.write_all(&upload).await.expect("it reads");
        hearing.read_exact(&mut [0]).await.expect("an answer");
        sending.finish().expect("it is open");
        assert!(hearing.read_to_end(usize::MAX).await.expect("its rest").len() > 1_000_000);
        server.join().expect("the server knows that the upload is broken off");
    });
}

fn uploads_that_wait_leave_room_for_others() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER\n  http-request pause 60000");
    let subject = start_with("http3-waiting", &config, super::NOWHERE);
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let post = fields(&[(":method", "POST"), GET[1], (":path", "/1"), GET[3]]);
        let upload = [post, super::frame(0, &[0; 10_000]).repeat(25)].concat();
        let mut waiting = Vec::new();
        for _ in 0..10 {
            let (mut sending, hearing) = connection.open_bi().await.expect("a stream");
            let sent = timeout(Duration::from_secs(10), sending.write_all(&upload));
            sent.await.expect("room").expect("it reads");
            waiting.push((sending, hearing));
        }
    });
}

fn requests_go_on_while_nearly_all_streams_stay_open() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER\n  http-request pause 60000");
    let subject = start_with("http3-last-streams", &config, super::NOWHERE);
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
                let (mut sending, mut hearing) = opened.await.expect("room").expect("a stream");
                sending.write_all(&fields(&GET)).await.expect("it reads");
                sending.finish().expect("it is open");
                assert!(hearing.read_to_end(1000).await.expect("an answer").ends_with(b"hello"));
            }
        }
    });
}

fn a_soft_stop_is_told_during_a_download() {
    let config = CONFIG.replace("SERVER proto h2", "SERVER");
    let subject = start_with("http3-busy-stop", &config, crate::http2::floods::origin());
    run(async {
        let endpoint = narrow_endpoint(4096);
        let connection = connect(&endpoint, subject.port).await;
        let mut control = connection.accept_uni().await.expect("a control stream");
        let mut room = [0; 64];
        control.read(&mut room).await.expect("settings");
        // The response uses the whole window.
        let mut hearing = download(&connection).await;
        hearing.read_exact(&mut [0; 1000]).await.expect("its beginning");
        subject.stop_softly();
        assert!((0..10).any(|_| others_hear(subject.port) == 50), "it does not stop");
        hearing.read_to_end(usize::MAX).await.expect("its rest");
        // The first GOAWAY has the highest possible ID; only the last one names a real stream.
        control.read_exact(&mut room[..6]).await.expect("a GOAWAY");
        assert!(matches!(room[..6], [7, .., 0xff]), "{room:?}");
    });
}

fn requests_may_run_into_a_short_deadline_again_and_again() {
    let subject = start("http3-short-deadlines", NOWHERE);
    let head = |method, path| {
        fields(&[(":method", method), (":scheme", "https"), (":path", path), (":authority", "a")])
    };
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let asking = async {
            for _ in 0..150 {
                let mut streams = Vec::new();
                for _ in 0..10 {
                    let (mut sending, hearing) = connection.open_bi().await.expect("it may stay");
                    sending.write_all(&head("POST", "/body")).await.expect("it may stay");
                    streams.push((sending, hearing));
                }
                // Once this request has a response, the others have arrived.
                let (mut sending, mut hearing) = connection.open_bi().await.expect("it may stay");
                sending.write_all(&head("GET", "/")).await.expect("it may stay");
                sending.finish().expect("it may stay");
                hearing.read_to_end(9999).await.expect("it may stay");
                // The deadline. Without it, a fast machine resets streams at the rate of a flood.
                tokio::time::sleep(Duration::from_millis(5)).await;
                for (mut sending, mut hearing) in streams {
                    let _ = sending.reset(VarInt::from_u32(0x10c));
                    let _ = hearing.stop(VarInt::from_u32(0x10c));
                }
            }
        };
        timeout(Duration::from_secs(60), asking).await.expect("room for streams");
    });
}
