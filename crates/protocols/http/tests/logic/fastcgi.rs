//! Checks the invariants of `fuzz/src/fcgi.rs` for valid and hostile FastCGI output, split at any byte, and checks
//! what is sent to applications.

use std::path::Path;

use http::fcgi::{Connection, Settings};
use http::h1::Framing;
use http::h2::Read;
use proptest::prelude::*;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/fcgi.rs"]
mod fcgi;

use crate::portions;

fn seeds() -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/seeds/fcgi");
    let files = std::fs::read_dir(folder).expect("seeds");
    files.map(|entry| std::fs::read(entry.expect("a seed").path()).expect("a file")).collect()
}

#[test]
fn seeds_pass_with_every_split() {
    let seeds = seeds();
    assert!(seeds.len() >= 10);
    for mut data in seeds {
        for portion in 0..40 {
            data[0] = portion;
            fcgi::run(&data);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// Concatenates seeds on one connection, and mutates some bytes.
    #[test]
    fn mutated_seeds_pass(
        which in prop::collection::vec(0..1000_usize, 1..4),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..5),
        portions: [u8; 2],
    ) {
        let seeds = seeds();
        let parts = which.iter().flat_map(|at| &seeds[at % seeds.len()][2..]).copied();
        let mut data: Vec<u8> = portions.into_iter().chain(parts).collect();
        for (at, byte) in changes {
            let at = at.index(data.len());
            data[at] = byte;
        }
        fcgi::run(&data);
    }
}

/// Encodes a record.
fn record(kind: u8, request: u8, content: &[u8]) -> Vec<u8> {
    let head = [1, kind, 0, request, 0, content.len() as u8, 0, 0];
    [&head, content].concat()
}

fn read(connection: &mut Connection<()>, id: u32) -> (Vec<u8>, Read) {
    let (mut buffer, mut data) = ([0; 64], Vec::new());
    loop {
        match connection.read(id, &mut buffer) {
            Read::Data(length) => data.extend_from_slice(&buffer[..length]),
            other => return (data, other),
        }
    }
}

#[test]
fn request_is_sent_as_records() {
    let mut connection = Connection::<()>::new(Settings::default());
    let id = connection.open().expect("a free request ID");
    assert_eq!(connection.open(), None, "no multiplexing");
    connection.begin(id, b"\x01\x01ab", false, false);
    connection.send(id, b"body", false);
    connection.send(id, b"", true);
    let sent = [
        record(1, 1, &[0, 1, 1, 0, 0, 0, 0, 0]),
        record(4, 1, b"\x01\x01ab"),
        record(4, 1, b""),
        record(5, 1, b"body"),
        record(5, 1, b""),
    ];
    assert_eq!(connection.output(), sent.concat());
}

#[test]
fn connection_is_reused_after_end_request() {
    let mut connection = Connection::<()>::new(Settings::default());
    let id = connection.open().expect("a free request ID");
    connection.begin(id, b"", false, true);
    connection.receive(&record(6, 1, b"a: b\r\n\r\nhello"));
    connection.receive(&record(6, 1, b""));
    let (_, parsed) = connection.take_head(id).expect("a response");
    assert_eq!(parsed.framing, Framing::Length(5));
    assert_eq!(read(&mut connection, id), (b"hello".to_vec(), Read::End));
    connection.sent(connection.output().len());
    assert!(connection.is_reusable(id));
    connection.release(id);
    assert_eq!(connection.open(), None, "the application is not done yet");
    connection.receive(&record(3, 1, &[0; 8]));
    assert_eq!(connection.output(), b"", "no request is aborted");
    assert_eq!(connection.open(), Some(id + 1));
}

#[test]
fn late_script_output_does_not_reach_the_next_request() {
    let mut connection = Connection::<()>::new(Settings::default());
    let first = connection.open().expect("a free request ID");
    connection.begin(first, b"", false, true);
    connection.receive(&[record(6, 1, b"\r\nfirst"), record(3, 1, &[0; 8])].concat());
    connection.release(first);
    let second = connection.open().expect("a free request ID");
    connection.begin(second, b"", false, true);
    connection.receive(&[record(6, 1, b"\r\nsecret"), record(3, 1, &[0; 8])].concat());
    assert!(!connection.has_head(second));
    connection.receive(&record(6, second as u8, b"\r\nsecond"));
    assert_eq!(read(&mut connection, second).0, b"second");
}

#[test]
fn request_ids_wrap_and_skip_those_in_use() {
    let settings = Settings { multiplexes: true, max_requests: 2, ..Settings::default() };
    let mut connection = Connection::<()>::new(settings);
    assert_eq!(connection.open(), Some(1));
    for id in 2..=u16::MAX {
        assert_eq!(connection.open(), Some(id.into()));
        let [high, low] = id.to_be_bytes();
        connection.receive(&[1, 3, high, low, 0, 0, 0, 0]);
        connection.release(id.into());
    }
    assert_eq!(connection.open(), Some(2));
}

#[test]
fn early_release_aborts_the_request_and_keeps_its_id() {
    let settings = Settings { multiplexes: true, max_requests: 2, ..Settings::default() };
    let mut connection = Connection::<()>::new(settings);
    let id = connection.open().expect("a free request ID");
    connection.begin(id, b"", false, true);
    connection.sent(connection.output().len());
    connection.release(id);
    assert_eq!(connection.output(), record(2, 1, b""));
    assert_eq!((connection.streams(), connection.available_streams()), (0, 1));
    assert_eq!(connection.open(), Some(2));
    connection.receive(&record(6, 1, b"a: b\r\n\r\ndiscarded"));
    connection.receive(&record(3, 1, &[0; 8]));
    assert_eq!(connection.available_streams(), 1);
    assert!(!connection.is_full());
}

#[test]
fn truncated_response_is_reset() {
    let mut connection = Connection::<()>::new(Settings::default());
    let id = connection.open().expect("a free request ID");
    connection.begin(id, b"", false, true);
    connection.receive(&record(6, 1, b"a: b\r\n\r\nhel"));
    let (_, parsed) = connection.take_head(id).expect("a response");
    assert_eq!(parsed.framing, Framing::Chunked);
    connection.end();
    assert_eq!(read(&mut connection, id), (b"hel".to_vec(), Read::Reset));
}

#[test]
fn script_without_a_head_is_distinguished_from_a_rejected_request() {
    let is_broken = |output: &[u8]| {
        let mut connection = Connection::<()>::new(Settings::default());
        let id = connection.open().expect("a free request ID");
        connection.begin(id, b"", false, true);
        connection.receive(output);
        connection.end();
        connection.is_malformed(id)
    };
    assert!(is_broken(&[record(6, 1, b"a: b\r\n"), record(6, 1, b"")].concat()));
    assert!(is_broken(&record(3, 1, &[0; 8])));
    assert!(!is_broken(&record(3, 1, &[0, 0, 0, 0, 2, 0, 0, 0])), "FCGI_OVERLOADED");
    assert!(!is_broken(b""));
}

#[test]
fn get_values_result_sets_the_request_limit() {
    let settings =
        Settings { get_values: true, multiplexes: true, max_requests: 3, ..Settings::default() };
    let streams_after = |values: &[u8]| {
        let mut connection = Connection::<()>::new(settings);
        assert!(!connection.has_peer_settings());
        connection.receive(&record(10, 0, values));
        assert!(connection.has_peer_settings());
        connection.available_streams()
    };
    assert_eq!(streams_after(b"\x0d\x02FCGI_MAX_REQS50\x0f\x01FCGI_MPXS_CONNS1"), 50);
    assert_eq!(streams_after(b"\x0f\x01FCGI_MPXS_CONNS0"), 1);
    assert_eq!(streams_after(b""), 3);
}

#[test]
fn unread_response_pauses_the_connection() {
    let mut connection = Connection::<()>::new(Settings::default());
    let id = connection.open().expect("a free request ID");
    connection.begin(id, b"", false, true);
    connection.receive(&record(6, 1, b"\r\n"));
    let mut sent = 0;
    while !connection.is_full() {
        connection.receive(&record(6, 1, &[b'x'; 200]));
        sent += 200;
    }
    assert!(sent <= 70_000);
    assert_eq!(read(&mut connection, id).0.len(), sent);
    assert!(!connection.is_full());
}
