//! Legitimate clients that resemble a flood: their server is slow, the network stalled, or they have just
//! connected.

use super::*;

/// `count` requests from stream `first` on, each cancelled at its deadline.
fn cancelled_requests(first: u32, count: u32) -> Vec<u8> {
    let call = |id| {
        [frame(HEADERS, WHOLE, id, &block(&GET)), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat()
    };
    (0..count).flat_map(|at| call(first + at * 2)).collect()
}

#[test]
fn streams_cancelled_before_accept_use_no_slot() {
    let mut server = Server::new();
    let uncancelled = frame(HEADERS, WHOLE, 601, &block(&GET));
    assert_eq!(server.feed(&[cancelled_requests(1, 300), uncancelled].concat()), []);
    assert_eq!([server.0.accept(), server.0.accept()], [Some(601), None]);
    assert_eq!(server.0.streams(), 1);
}

#[test]
fn repeated_short_deadlines_are_not_a_flood() {
    let mut server = Server::new();
    for round in 0..200 {
        let ids = (0..100).map(|at| round * 200 + at * 2 + 1);
        for id in ids.clone() {
            assert_eq!(server.send_headers(id, WHOLE, &GET), []);
            assert_eq!(server.0.accept(), Some(id));
        }
        server.0.set_time(u64::from(round + 1) * 20);
        for id in ids {
            assert_eq!(server.feed(&frame(RST_STREAM, 0, id, &[0, 0, 0, 8])), []);
            server.0.release(id);
        }
    }
}

#[test]
fn allowance_covers_a_stall_but_not_a_flood() {
    const HOUR: u64 = 3_600_000;
    let mut server = Server::new();
    server.0.set_time(HOUR);
    assert_eq!(server.feed(&cancelled_requests(1, 10_000)), []);
    server.assert_goaway(&cancelled_requests(20_001, 1001), Reason::EnhanceYourCalm);
    // The allowance does not include the time before the connection started.
    let mut server = Server(Connection::new(Role::Server, Settings::default()));
    server.0.set_time(HOUR);
    server.feed(&[&PREFACE[..], &frame(SETTINGS, 0, 0, b"")].concat());
    server.assert_goaway(&cancelled_requests(1, 1001), Reason::EnhanceYourCalm);
}

#[test]
fn rapid_resets_get_a_graceful_goaway_before_disconnection() {
    let mut server = Server::new();
    server.send_headers(1, WHOLE, &GET);
    assert_eq!(server.0.accept(), Some(1));
    let goaway = (GOAWAY, 0, 0, vec![0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
    assert_eq!(server.feed(&cancelled_requests(3, 600)), [goaway]);
    server.0.send_head(1, &Head::response(200, b"", http::Version::Http11), true, b"");
    assert!(matches!(server.take_frames()[..], [(HEADERS, WHOLE, 1, _)]));
    server.assert_goaway(&cancelled_requests(1203, 401), Reason::EnhanceYourCalm);
}

#[test]
fn burst_above_the_stream_limit_keeps_the_first_streams() {
    let requests = |ids: std::ops::Range<u32>| -> Vec<u8> {
        ids.flat_map(|at| frame(HEADERS, WHOLE, at * 2 + 1, &block(&GET))).collect()
    };
    let mut server = Server::new();
    let output = server.feed(&requests(0..2000));
    assert!(output.iter().all(|it| it.0 == RST_STREAM) && output.len() == 1900);
    server.assert_goaway(&requests(2000..10_101), Reason::EnhanceYourCalm);
}
