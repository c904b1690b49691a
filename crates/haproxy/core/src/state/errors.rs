//! The last invalid message on each side of a proxy, for `show errors`.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use http::h1::Malformed;
use proxy_io::lock::lock;

use super::{ProxyLabel, ProxyState, ServerState};
use crate::logger::accept_date;

/// The number of captures of all proxies since the start.
static TOTAL: AtomicU64 = AtomicU64::new(0);
/// The maximum number of bytes captured of a message.
const MAX_CAPTURE: usize = 16384;
/// Bytes in a line of the dump.
const WIDTH: usize = 70;

/// The last invalid request and the last invalid response.
#[derive(Debug, Default)]
pub struct Errors(Mutex<[Option<InvalidMessage>; 2]>);

#[derive(Debug)]
struct InvalidMessage {
    when: SystemTime,
    number: u64,
    client: Option<SocketAddr>,
    /// The other side's proxy, and the server.
    other: Option<Arc<ProxyLabel>>,
    server: Option<(Arc<str>, u32)>,
    error: Malformed,
    bytes: Vec<u8>,
}

/// The participants in the exchange of an invalid message.
pub(crate) struct Parties<'a> {
    pub(crate) client: Option<SocketAddr>,
    /// The proxy on the side that did not send the message.
    pub(crate) other: Option<&'a ProxyState>,
    pub(crate) server: Option<&'a ServerState>,
}

impl Errors {
    /// Captures an invalid message. `response`: it came from a server.
    pub(crate) fn capture(
        &self,
        parties: Parties<'_>,
        response: bool,
        error: Malformed,
        bytes: &[u8],
    ) {
        let Parties { client, other, server } = parties;
        let invalid = InvalidMessage {
            when: SystemTime::now(),
            number: TOTAL.fetch_add(1, Ordering::Relaxed),
            client,
            other: other.map(|it| Arc::clone(&it.label)),
            server: server.map(|it| (Arc::clone(&it.config.name), it.config.id)),
            error,
            bytes: bytes[..bytes.len().min(MAX_CAPTURE)].to_vec(),
        };
        lock(&self.0)[usize::from(response)] = Some(invalid);
    }
}

/// Formats the captures of these proxies. `side` selects only requests (`false`) or only responses (`true`).
pub fn show<'a>(proxies: impl Iterator<Item = &'a Arc<ProxyState>>, side: Option<bool>) -> String {
    let total = TOTAL.load(Ordering::Relaxed);
    let mut out =
        format!("Total events captured on [{}] : {total}\n", accept_date(SystemTime::now()));
    for proxy in proxies {
        let captures = lock(&proxy.errors.0);
        for (invalid, response) in captures.iter().zip([false, true]) {
            if let Some(invalid) = invalid
                && side.is_none_or(|side| side == response)
            {
                describe(&mut out, proxy, invalid, response);
            }
        }
    }
    out
}

fn describe(out: &mut String, proxy: &ProxyState, invalid: &InvalidMessage, response: bool) {
    let (own, other) = if response { ("backend", "frontend") } else { ("frontend", "backend") };
    let kind = if response { "response" } else { "request" };
    let named = |name: &str, id: i64| format!("{name} (#{id})");
    let config = &proxy.config;
    let other_proxy = invalid.other.as_ref().map(|it| named(&it.name, it.id.into()));
    let server = invalid.server.as_ref().map(|(name, id)| named(name, (*id).into()));
    let none = || named("<NONE>", -1);
    let client = invalid
        .client
        .map_or_else(|| "unix:1".to_owned(), |it| format!("{}:{}", it.ip(), it.port()));
    // Writing to a string cannot fail.
    let _ = write!(
        out,
        " \n[{}] {own} {} (#{}): invalid {kind}\n  {other} {}, server {}, event #{}, src {client}\n  \
         len {}, error at position {}: {}\n  \n",
        accept_date(invalid.when),
        config.name,
        config.id,
        other_proxy.unwrap_or_else(none),
        server.unwrap_or_else(none),
        invalid.number,
        invalid.bytes.len(),
        invalid.error.at,
        invalid.error.what,
    );
    let mut at = 0;
    for line in invalid.bytes.split_inclusive(|&byte| byte == b'\n') {
        for (part, piece) in line.chunks(WIDTH).enumerate() {
            let sign = if part == 0 { ' ' } else { '+' };
            let _ = writeln!(out, "  {at:05}{sign} {}", piece.escape_ascii());
            at += piece.len();
        }
    }
}
