//! Recognises working servers that support only what rustls does not: TLS 1.0 and 1.1, RSA key
//! exchange, CBC. A ClientHello that offers everything shows what the server prefers; one limited
//! to rustls's offer shows whether it supports anything else.

use rustls::CipherSuite;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The TLS 1.2 suites of rustls. They are offered first.
const RUSTLS_SUITES: [u16; 6] = [0xc02f, 0xc030, 0xcca8, 0xc02b, 0xc02c, 0xcca9];
/// The other suites of OpenSSL: ECDHE, DHE and RSA, with GCM and CBC.
const OTHER_SUITES: [u16; 24] = [
    0xc028, 0xc027, 0xc014, 0xc013, 0xc024, 0xc023, 0xc00a, 0xc009, 0x009f, 0x009e, 0x006b, 0x0067,
    0x0039, 0x0033, 0x009d, 0x009c, 0x003d, 0x003c, 0x0035, 0x002f, 0xc012, 0x0016, 0x000a, 0x0005,
];
/// The extensions of the ClientHello. Some servers require `renegotiation_info`.
const EXTENSIONS: [u8; 47] = [
    0xff, 0x01, 0x00, 0x01, 0x00, // renegotiation_info
    0x00, 0x0a, 0x00, 0x0a, 0x00, 0x08, 0x00, 0x1d, 0x00, 0x17, 0x00, 0x18, 0x00,
    0x19, // groups
    0x00, 0x0b, 0x00, 0x02, 0x01, 0x00, // ec_point_formats
    0x00, 0x0d, 0x00, 0x12, 0x00, 0x10, 0x04, 0x01, 0x05, 0x01, 0x06,
    0x01, // signature_algorithms
    0x04, 0x03, 0x05, 0x03, 0x06, 0x03, 0x02, 0x01, 0x02, 0x03,
];
/// The part of a ServerHello before its session id, with the header of the record.
const HELLO_PREFIX_LEN: usize = 5 + 4 + 2 + 32;
/// The length of a record with an alert.
const ALERT_LEN: usize = 5 + 2;

/// The version and suite of a ServerHello.
enum Selection {
    Supported,
    /// A description for messages.
    Unsupported(String),
}

/// The server's selection, if rustls does not support it: `TLS 1.2 with TLS_RSA_WITH_AES_128_CBC_SHA`.
pub async fn unsupported_selection(stream: TcpStream, name: Option<&str>) -> Option<String> {
    match offer(stream, name, &OTHER_SUITES).await? {
        Selection::Supported => None,
        Selection::Unsupported(choice) => Some(choice),
    }
}

/// Whether the server accepts a suite of rustls if no other is offered. Many servers ignore the client's order.
pub async fn accepts_rustls_suites(stream: TcpStream, name: Option<&str>) -> bool {
    matches!(offer(stream, name, &[]).await, Some(Selection::Supported))
}

/// Offers our suites and `others`; `None`: the server sends no ServerHello.
async fn offer(mut stream: TcpStream, name: Option<&str>, others: &[u16]) -> Option<Selection> {
    stream.write_all(&hello(name, others)).await.ok()?;
    let mut start = [0; HELLO_PREFIX_LEN + 1];
    stream.read_exact(&mut start).await.ok()?;
    // A server that does not know the name may send a warning alert first.
    if matches!(start, [21, 3, _, 0, 2, 1, ..]) {
        start.copy_within(ALERT_LEN.., 0);
        stream.read_exact(&mut start[HELLO_PREFIX_LEN + 1 - ALERT_LEN..]).await.ok()?;
    }
    let session = usize::from(start[HELLO_PREFIX_LEN]);
    let mut rest = vec![0; session + 2];
    stream.read_exact(&mut rest).await.ok()?;
    parse_selection(&start, u16::from_be_bytes(*rest.last_chunk()?))
}

/// Reads the version of a ServerHello.
fn parse_selection(start: &[u8; HELLO_PREFIX_LEN + 1], suite: u16) -> Option<Selection> {
    // A handshake record with a ServerHello.
    if (start[0], start[5]) != (22, 2) {
        return None;
    }
    let version = match start[9..11] {
        [3, 0] => "SSL 3.0",
        [3, 1] => "TLS 1.0",
        [3, 2] => "TLS 1.1",
        [3, 3] if RUSTLS_SUITES.contains(&suite) => return Some(Selection::Supported),
        [3, 3] => "TLS 1.2",
        _ => return None,
    };
    let known = CipherSuite::from(suite);
    let name = known.as_str().map_or_else(|| format!("cipher suite 0x{suite:04X}"), str::to_owned);
    Some(Selection::Unsupported(format!("{version} with {name}")))
}

/// A TLS 1.2 ClientHello in one record.
fn hello(name: Option<&str>, others: &[u16]) -> Vec<u8> {
    let mut extensions = EXTENSIONS.to_vec();
    if let Some(name) = name {
        let list = with_length(&[&[0], &*with_length(name.as_bytes())].concat());
        extensions.extend([&[0, 0], &*with_length(&list)].concat());
    }
    let suites: Vec<u8> =
        RUSTLS_SUITES.iter().chain(others).flat_map(|it| it.to_be_bytes()).collect();
    let mut random = [0; 32];
    fastrand::fill(&mut random);
    let body = [
        &[3, 3],
        &random[..],
        &[0],
        &with_length(&suites),
        // No compression.
        &[1, 0],
        &with_length(&extensions),
    ]
    .concat();
    let message = [&[1, 0], &*with_length(&body)].concat();
    [&[22, 3, 1], &*with_length(&message)].concat()
}

/// Prefixes the bytes with their length, which must be below 64 KiB.
fn with_length(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), bytes].concat()
}
