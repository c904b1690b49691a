//! Exposes received bytes to expressions while rules run: a body, or a request at the start of a stream.

use http::Version;
use http::h1::{self, Framing, Limits};
use http::h2::PREFACE;
use proxy_transport::framing;
use proxy_transport::side::Side;

use super::Transaction;

impl Transaction {
    /// The limits on a head's size and number of headers.
    pub(crate) fn head_limits(&self) -> Limits {
        let tune = &self.generation.config.global.tune;
        Limits { head: tune.buffer.saturating_sub(tune.rewrite), headers: tune.max_headers }
    }

    /// Whether the connection stays open although this message has both `Transfer-Encoding` and `Content-Length`.
    pub(crate) fn tolerates_two_lengths(&self, parsed: &http::h1::Parsed) -> bool {
        parsed.closes_for_two_lengths && self.generation.config.global.keeps_alive_with_two_lengths
    }

    /// Parses the request that `bytes` start with, if any. `true`: the head is incomplete, and more bytes may complete
    /// it.
    pub(crate) fn parse_leading_request(&mut self, bytes: &[u8]) -> bool {
        if bytes.starts_with(&PREFACE[..18]) {
            self.request.begin_request(b"PRI", b"*", Version::Http2);
            return false;
        }
        let limits = self.head_limits();
        let is_partial = match h1::parse_request(bytes, &mut self.request, &limits, false) {
            Ok(Some(_)) => return false,
            Ok(None) => true,
            Err(_) => false,
        };
        self.request.clear();
        is_partial
    }

    /// Exposes the received part of the body to expressions.
    pub(crate) fn expose_body(&mut self, client: &mut Side, framing: Framing) {
        if framing == Framing::None || !self.generation.features.reads_bodies {
            return;
        }
        client.read_for_rules();
        client.take_from_stream_now();
        self.body = framing::payload(client.input.bytes(), framing).into_owned();
    }

    /// Like [`Self::expose_body`], but first reads what has arrived since the head, up to one buffer. Does not wait.
    pub(crate) fn expose_latest_body(&mut self, client: &mut Side, framing: Framing) {
        let limit = self.head_limits().head;
        client.read_for_rules();
        client.has_all_of(framing, limit);
        self.expose_body(client, framing);
    }
}
