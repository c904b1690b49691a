//! Legitimate clients that resemble a flood: their server is slow, the network stalled, or they have just
//! connected.

use super::*;

/// `count` requests from stream `first` on, each cancelled at its deadline.
fn given_up(first: u32, count: u32) -> Vec<u8> {
    let call = |id| {
        [frame(HEADERS, WHOLE, id, &block(&GET)), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat()
    };
    (0..count).flat_map(|at| call(first + at * 2)).collect()
}

#[test]
fn what_was_given_up_on_its_way_takes_no_place() {
    let mut server = Server::new();
    let patient = frame(HEADERS, WHOLE, 601, &block(&GET));
    assert_eq!(server.says(&[given_up(1, 300), patient].concat()), []);
    assert_eq!([server.0.accept(), server.0.accept()], [Some(601), None]);
    assert_eq!(server.0.streams(), 1);
}

#[test]
fn all_streams_may_run_into_a_short_deadline_again_and_again() {
    let mut server = Server::new();
    for round in 0..200 {
        let ids = (0..100).map(|at| round * 200 + at * 2 + 1);
        for id in ids.clone() {
            assert_eq!(server.asks(id, WHOLE, &GET), []);
            assert_eq!(server.0.accept(), Some(id));
        }
        server.0.set_time(u64::from(round + 1) * 20);
        for id in ids {
            assert_eq!(server.says(&frame(RST_STREAM, 0, id, &[0, 0, 0, 8])), []);
            server.0.release(id);
        }
    }
}

#[test]
fn a_stall_is_excused_but_no_flood_is_saved_up() {
    const HOUR: u64 = 3_600_000;
    let mut server = Server::new();
    server.0.set_time(HOUR);
    assert_eq!(server.says(&given_up(1, 10_000)), []);
    server.ends_with(&given_up(20_001, 1001), Reason::EnhanceYourCalm);
    // The allowance does not include the time before the connection started.
    let mut server = Server(Connection::new(Role::Server, Settings::default()));
    server.0.set_time(HOUR);
    server.says(&[&PREFACE[..], &frame(SETTINGS, 0, 0, b"")].concat());
    server.ends_with(&given_up(1, 1001), Reason::EnhanceYourCalm);
}

#[test]
fn who_is_too_hasty_is_asked_to_go_before_he_is_sent_away() {
    let mut server = Server::new();
    server.asks(1, WHOLE, &GET);
    assert_eq!(server.0.accept(), Some(1));
    let farewell = (GOAWAY, 0, 0, vec![0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
    assert_eq!(server.says(&given_up(3, 600)), [farewell]);
    server.0.send_head(1, &Head::response(200, b"", http::Version::Http11), true, b"");
    assert!(matches!(server.hears()[..], [(HEADERS, WHOLE, 1, _)]));
    server.ends_with(&given_up(1203, 401), Reason::EnhanceYourCalm);
}

#[test]
fn who_comes_with_more_requests_than_there_are_streams_keeps_the_first_ones() {
    let requests = |ids: std::ops::Range<u32>| -> Vec<u8> {
        ids.flat_map(|at| frame(HEADERS, WHOLE, at * 2 + 1, &block(&GET))).collect()
    };
    let mut server = Server::new();
    let heard = server.says(&requests(0..2000));
    assert!(heard.iter().all(|it| it.0 == RST_STREAM) && heard.len() == 1900);
    server.ends_with(&requests(2000..10_101), Reason::EnhanceYourCalm);
}
