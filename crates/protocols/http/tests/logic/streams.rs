//! Checks the invariants of `fuzz/src/http_messages.rs` for streams of valid and hostile parts, split at any byte.

use std::path::Path;

use proptest::prelude::*;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/http_messages.rs"]
mod http_messages;

use crate::portions;

#[test]
fn seeds() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/seeds/http_messages");
    let mut count = 0;
    for entry in std::fs::read_dir(folder).expect("seeds") {
        let mut data = std::fs::read(entry.expect("a seed").path()).expect("a file");
        for portion in 0..20 {
            data[0] = portion;
            http_messages::run(&data);
        }
        count += 1;
    }
    assert!(count >= 10);
}

const REQUEST_LINES: [&str; 6] = [
    "GET / HTTP/1.1\r\n",
    "POST /a?b HTTP/1.1\r\n",
    "PUT  /\tHTTP/1.0\n",
    "\r\nGET / HTTP/1.1\r\n",
    "GET http://a:80/x HTTP/1.1\r\n",
    "CONNECT a:443 HTTP/1.1\r\n",
];
const STATUS_LINES: [&str; 6] = [
    "HTTP/1.1 200 OK\r\n",
    "HTTP/1.0 404 Not found\n",
    "HTTP/1.1 100 Continue\r\n",
    "HTTP/1.1 101 Switching\r\n",
    "HTTP/1.1 204 No\r\n",
    "HTTP/1.1 304\r\n",
];
const HEADERS: [&str; 9] = [
    "Host: a\r\n",
    "Connection: close, x\r\n",
    "Connection: upgrade\r\nUpgrade: x\r\n",
    "Cookie: a=1; b=2\r\n",
    "Cookie: ,;a=\"\r\n",
    "X: y\n",
    "X: \t long enough to be read in words \x01\t \r\n",
    "X:\r\n",
    "X: y\r\n z\n\t\r\n",
];
/// Most of these must be rejected, and none may give the next parser a different message boundary.
const SUSPICIOUS_HEADERS: [&str; 20] = [
    "Host: b\r\n",
    "Content-Length: 3\r\n",
    "Content-Length: 3, 3\r\n",
    "Content-Length: 4\r\n",
    "Content-Length:\r\n",
    "Content-Length: +3\r\n",
    "Content-Length: 99999999999999999999\r\n",
    "Transfer-Encoding: chunked\r\n",
    "Transfer-Encoding: Chunked ,\r\n",
    "Transfer-Encoding:\n chunked\r\n",
    "Transfer-Encoding: gzip, chunked\r\n",
    "Transfer-Encoding: identity\r\n",
    "Transfer-Encoding : chunked\r\n",
    "X\r\nContent-Length: 3\r\n",
    " X: y\r\n",
    ": x\r\n",
    "X: a\rb\r\n",
    "X: a\0b\r\n",
    "X\r\n",
    "\r\n",
];
const CHUNKS: [&str; 7] = [
    "3\r\nabc\r\n",
    "0003\r\nabc\r\nA\r\n0123456789\r\n",
    "3;x=y\r\nabc\r\n",
    "3\nabc\n",
    "3 \nabc\n",
    "",
    "11\r\nGET / HTTP/1.1\r\n\r\n",
];
const LAST_CHUNKS: [&str; 10] = [
    "0\r\n\r\n",
    "0\n\n",
    "000;z\r\nX: y\r\nHost: b\r\n z\r\n\r\n",
    "0\r\nX : y\r\n\r\n",
    "3\r\nabcd\r\n0\r\n\r\n",
    "3\rabc\r\n0\r\n\r\n",
    "fffffffffffff\r\nabc",
    "10000000000000003\r\nabc\r\n0\r\n\r\n",
    "-1\r\n",
    "\r\n",
];

fn one_of(texts: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::sample::select(texts).prop_map(str::to_owned)
}

/// A framing header, and a body that usually matches it.
fn framed() -> impl Strategy<Value = (String, String)> {
    let chunks = (prop::collection::vec(one_of(&CHUNKS), 0..4), one_of(&LAST_CHUNKS));
    prop_oneof![
        Just((String::new(), String::new())),
        Just(("Content-Length: 3\r\n".to_owned(), "abc".to_owned())),
        chunks.prop_map(|(chunks, last)| (
            "Transfer-Encoding: chunked\r\n".to_owned(),
            chunks.concat() + &last
        )),
    ]
}

fn message(lines: &'static [&'static str]) -> impl Strategy<Value = String> {
    let headers = prop::collection::vec(one_of(&HEADERS), 0..4);
    let odd = prop::option::weighted(0.3, one_of(&SUSPICIOUS_HEADERS));
    (one_of(lines), headers, odd, framed(), one_of(&["\r\n", "\n"])).prop_map(
        |(line, headers, odd, (framing, body), end)| {
            format!("{line}{}{framing}{}{end}{body}", headers.concat(), odd.unwrap_or_default())
        },
    )
}

fn streams() -> impl Strategy<Value = (bool, Vec<u8>)> {
    let requests = prop::collection::vec(message(&REQUEST_LINES), 1..4);
    let responses = prop::collection::vec(message(&STATUS_LINES), 1..4);
    prop_oneof![
        requests.prop_map(|all| (false, all.concat().into_bytes())),
        responses.prop_map(|all| (true, all.concat().into_bytes())),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_split_gives_the_same_messages(
        (responses, mut stream) in streams(),
        (one, two, lenient) in (0_u8..40, 0_u8..40, prop::bool::weighted(0.2)),
        odd in prop::option::weighted(0.3, (any::<prop::sample::Index>(), any::<u8>())),
    ) {
        if let Some((index, byte)) = odd {
            let at = index.index(stream.len());
            stream[at] = byte;
        }
        let how = u8::from(responses) | u8::from(lenient) << 1;
        http_messages::run(&[&[one, two, how], stream.as_slice()].concat());
    }
}
