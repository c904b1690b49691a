//! Our HTTP/2 client connected to our HTTP/2 server.

use http::Head;
use http::h1::{Framing, Limits};
use http::h2::{Connection, Read, Role, Settings};

use crate::http2::{CONTINUATION, DATA, END_STREAM, HEADERS, PING, frame, frames};

/// A client and a server that have exchanged their settings.
fn connect() -> [Connection<()>; 2] {
    let mut pair =
        [Role::Client, Role::Server].map(|role| Connection::new(role, Settings::default()));
    let [client, server] = &mut pair;
    exchange(client, server);
    pair
}

/// Passes each side's output to the other until both are empty.
fn exchange(client: &mut Connection<()>, server: &mut Connection<()>) {
    while !(client.output().is_empty() && server.output().is_empty()) {
        let taken = server.receive(client.output());
        client.sent(taken);
        let taken = client.receive(server.output());
        server.sent(taken);
    }
}

/// Opens a stream whose request has a body.
fn post(client: &mut Connection<()>) -> Option<u32> {
    let id = client.open()?;
    client.send_head(id, &Head::request(b"POST", b"/", http::Version::Http11), false, b"https");
    Some(id)
}

/// Sends as much as the windows allow.
fn upload(client: &mut Connection<()>, server: &mut Connection<()>, id: u32) {
    exchange(client, server);
    while let Some(capacity @ 1..) = client.send_capacity(id) {
        client.send(id, &vec![0; capacity], false);
        exchange(client, server);
    }
}

#[test]
fn one_upload_continues_while_all_others_are_unread() {
    let [mut client, mut server] = connect();
    while let Some(id) = post(&mut client) {
        upload(&mut client, &mut server, id);
    }
    assert_eq!(server.streams(), 100);
    for _ in 0..3 {
        assert_eq!(server.read(1, &mut vec![0; 65_535]), Read::Data(65_535));
        upload(&mut client, &mut server, 1);
    }
}

#[test]
fn upload_window_grows_as_data_is_read() {
    let mut client = Connection::new(Role::Client, Settings::default());
    let settings = Settings { growth: 1_000_000, streams: 2, ..Settings::default() };
    let mut server = Connection::new(Role::Server, settings);
    // The first upload ends with a full window, which must not block the second.
    for _ in 0..2 {
        let id = post(&mut client).unwrap();
        for window in [65_535, 131_070, 262_140, 524_280, 1_048_560, 1_065_535, 1_065_535] {
            server.read(id, &mut vec![0; window]);
            upload(&mut client, &mut server, id);
            assert_eq!(server.unread(id), window);
        }
    }
}

/// A download from a server with this round-trip time, whose first window has arrived.
fn download(round_trip: u64, total_growth: u32) -> [Connection<()>; 2] {
    let settings = Settings { growth: 1_000_000, total_growth, ..Settings::default() };
    let mut client = Connection::to_server(settings, 1000);
    let mut server = Connection::new(Role::Server, Settings::default());
    client.set_time(1000 + round_trip);
    post(&mut client);
    exchange(&mut client, &mut server);
    server.send_head(1, &Head::response(200, b"", http::Version::Http11), false, b"");
    upload(&mut server, &mut client, 1);
    [client, server]
}

/// Reads a download in pieces, `bytes` at most, and returns how much is buffered after the next round trip.
fn consume([client, server]: &mut [Connection<()>; 2], bytes: usize) -> usize {
    for _ in 0..bytes / 16384 {
        client.read(1, &mut [0; 16384]);
    }
    upload(server, client, 1);
    client.unread(1)
}

#[test]
fn download_window_grows_with_the_round_trip_time() {
    for (round_trip, total_growth, growth) in
        [(1, u32::MAX, 0), (3, u32::MAX, 256 << 10), (50, u32::MAX, 1_000_000), (50, 9000, 9000)]
    {
        let mut pair = download(round_trip, total_growth);
        let windows = [(); 6].map(|()| consume(&mut pair, 2 << 20));
        assert_eq!(windows[5], 65_535 + growth, "{round_trip} ms: {windows:?}");
    }
}

#[test]
fn the_window_of_a_download_shrinks_when_its_reader_falls_behind() {
    let mut pair = download(50, u32::MAX);
    assert_eq!([(); 6].map(|()| consume(&mut pair, 2 << 20))[5], 1_065_535);
    assert_eq!([(); 200].map(|()| consume(&mut pair, 16384))[199], 65_535);
    assert_eq!([(); 6].map(|()| consume(&mut pair, 2 << 20))[5], 1_065_535);
}

#[test]
fn full_windows_in_both_directions_do_not_deadlock() {
    let [mut client, mut server] = connect();
    let id = post(&mut client).unwrap();
    exchange(&mut client, &mut server);
    server.send_head(id, &Head::response(200, b"", http::Version::Http11), false, b"");
    for side in [&mut client, &mut server] {
        while let Some(capacity @ 1..) = side.send_capacity(id) {
            side.send(id, &vec![0; capacity], false);
        }
    }
    assert_eq!(server.receive(client.output()), client.output().len());
    assert_eq!(client.receive(server.output()), server.output().len());
    let pings = frame(PING, 0, 0, &[0; 8]).repeat(9000);
    assert!(
        server.receive(&pings) < 70_000 && server.is_full(),
        "replies to frames are still limited"
    );
}

#[test]
fn shutdown_sends_no_goaway_to_a_server() {
    let [mut client, mut server] = connect();
    post(&mut client);
    exchange(&mut client, &mut server);
    client.shut_down();
    assert_eq!(frames(client.output()), []);
    assert_eq!(client.open(), None);
}

#[test]
fn oversized_trailers_reset_the_stream() {
    for (length, is_whole) in [(16_000, true), (17_000, false)] {
        let head = Limits { head: 15_360, ..Limits::default() };
        let mut server = Connection::new(Role::Server, Settings { head, ..Settings::default() });
        let mut client = Connection::new(Role::Client, Settings::default());
        let id = post(&mut client).unwrap();
        let lines = format!("grpc-message: {}\r\ngrpc-status: 3\r\n", "m".repeat(length));
        client.send_trailers(id, lines.as_bytes());
        exchange(&mut client, &mut server);
        assert_eq!(server.read(id, &mut []), if is_whole { Read::End } else { Read::Reset });
        assert!(!is_whole || server.trailers(id) == lines.as_bytes());
    }
}

#[test]
fn final_response_survives_a_hundred_interim_responses() {
    let [mut client, mut server] = connect();
    let id = client.open().unwrap();
    let mut request = Head::request(b"GET", b"/", http::Version::Http11);
    // Without `Connection: upgrade`, this header has no effect.
    request.add(b"upgrade", b"websocket");
    client.send_head(id, &request, true, b"https");
    exchange(&mut client, &mut server);
    for _ in 0..100 {
        server.send_head(id, &Head::response(103, b"", http::Version::Http11), false, b"");
    }
    server.send_head(id, &Head::response(200, b"", http::Version::Http11), true, b"");
    exchange(&mut client, &mut server);
    let heads = std::iter::from_fn(|| client.take_head(id)).map(|(head, _)| head.status());
    let heads: Vec<u16> = heads.collect();
    assert_eq!((heads[0], heads.last()), (103, Some(&200)));
}

#[test]
fn only_the_stream_that_ended_the_connection_is_malformed() {
    let [mut client, _] = connect();
    let [oversized, other] = [(); 2].map(|()| client.open().unwrap());
    // A head that is far too large.
    client.receive(&frame(HEADERS, 0, oversized, b""));
    client.receive(&frame(CONTINUATION, 0, oversized, &[0; 16_000]).repeat(8));
    assert!(!client.is_open() && client.is_reset(other));
    assert_eq!((client.is_malformed(oversized), client.is_malformed(other)), (true, false));
}

#[test]
fn request_and_response_round_trip() {
    let [mut client, mut server] = connect();
    let id = client.open().unwrap();
    let mut request = Head::request(b"POST", b"/x", http::Version::Http11);
    request.add(b"host", b"a.example");
    // A large header.
    let long = vec![b'x'; 14_000];
    request.add(b"x-long", &long);
    client.send_head(id, &request, false, b"https");
    client.send(id, b"body", false);
    client.send_trailers(id, b"x-end: 1\r\n");
    exchange(&mut client, &mut server);
    assert_eq!(server.accept(), Some(id));
    let (head, parsed) = server.take_head(id).unwrap();
    assert_eq!((head.target(), parsed.framing), (&b"/x"[..], Framing::Chunked));
    assert_eq!(head.get(b"host"), Some(&b"a.example"[..]));
    assert_eq!(head.get(b"x-long"), Some(&long[..]));
    let mut buffer = [0; 9];
    assert_eq!(server.read(id, &mut buffer), Read::Data(4));
    assert_eq!(server.read(id, &mut buffer), Read::End);
    assert_eq!(server.trailers(id), b"x-end: 1\r\n");
    server.send_head(id, &Head::response(103, b"", http::Version::Http11), false, b"");
    server.send_head(id, &Head::response(204, b"", http::Version::Http11), true, b"");
    exchange(&mut client, &mut server);
    assert_eq!(client.take_head(id).unwrap().0.status(), 103);
    assert_eq!(client.take_head(id).unwrap().0.status(), 204);
    assert_eq!(client.read(id, &mut buffer), Read::End);
    client.release(id);
    server.release(id);
    server.shut_down();
    exchange(&mut client, &mut server);
    assert!(client.available_streams() == 0 && client.is_open());
}

#[test]
fn a_closed_stream_gets_no_more_window() {
    let [mut client, mut server] = connect();
    let id = post(&mut client).unwrap();
    client.send(id, b"", true);
    exchange(&mut client, &mut server);
    server.send_head(id, &Head::response(200, b"", http::Version::Http11), false, b"");
    server.send(id, b"result", true);
    exchange(&mut client, &mut server);
    assert_eq!(client.read(id, &mut [0; 10]), Read::Data(6));
    assert!(frames(client.output()).iter().all(|(_, _, stream, _)| *stream == 0));
}

#[test]
fn header_values_are_trimmed_before_sending() {
    let [mut client, mut server] = connect();
    let mut request = Head::request(b"GET", b"/", http::Version::Http11);
    let mut response = Head::response(200, b"", http::Version::Http11);
    request.add(b"x", b" a; b; ");
    response.add(b"x", b"a; b;\t");
    let id = client.open().unwrap();
    client.send_head(id, &request, true, b"https");
    assert!(client.output().ends_with(b"x\x05a; b;"));
    exchange(&mut client, &mut server);
    server.send_head(id, &response, true, b"");
    assert!(server.output().ends_with(b"x\x05a; b;"));
}

#[test]
fn small_writes_are_merged_into_the_last_unsent_frame() {
    let [mut client, mut server] = connect();
    let [first, second] = [(); 2].map(|()| post(&mut client).unwrap());
    exchange(&mut client, &mut server);
    client.send(first, b"begun", false);
    client.sent(1);
    let rest = client.output().len();
    for (id, length) in [(first, 16_000), (first, 384), (first, 1), (second, 2)] {
        client.send(id, &vec![0; length], false);
    }
    post(&mut client).unwrap();
    client.send(second, b"the ", false);
    client.send(second, b"end", true);

    let data = frames(&client.output()[rest..]).into_iter().filter(|it| it.0 == DATA);
    let data: Vec<_> = data.map(|(_, flags, id, payload)| (id, payload.len(), flags)).collect();
    assert_eq!(data, [(first, 16_384, 0), (first, 1, 0), (second, 2, 0), (second, 7, END_STREAM)]);
}
