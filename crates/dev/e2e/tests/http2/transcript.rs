//! Summarises an exchange in a few words, for tables of test cases:
//!
//! | words | meaning |
//! |---|---|
//! | `1:200` | stream 1 had this status and ended |
//! | `1:200…` | the status, but no end |
//! | `1:CANCEL` | it was reset, for this reason |
//! | `alive` | a PING was acknowledged |
//! | `PROTOCOL_ERROR` | the connection ended with this reason |
//! | `closed` | it ended without one |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::http2::wire::{
    ACK, DATA, END_STREAM, Frame, GOAWAY, HEADERS, PING, Peer, RST_STREAM, Received, frame,
};

/// How long to wait for the expected result.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The names of the error codes, by value.
const REASONS: [&str; 14] = [
    "NO_ERROR",
    "PROTOCOL_ERROR",
    "INTERNAL_ERROR",
    "FLOW_CONTROL_ERROR",
    "SETTINGS_TIMEOUT",
    "STREAM_CLOSED",
    "FRAME_SIZE_ERROR",
    "REFUSED_STREAM",
    "CANCEL",
    "COMPRESSION_ERROR",
    "CONNECT_ERROR",
    "ENHANCE_YOUR_CALM",
    "INADEQUATE_SECURITY",
    "HTTP_1_1_REQUIRED",
];

/// The state of the streams and the connection, as observed so far.
#[derive(Debug, Default)]
pub(crate) struct Transcript {
    streams: BTreeMap<u32, (String, bool)>,
    alive: bool,
    reason: Option<u32>,
    closed: bool,
}

fn name(reason: u32) -> String {
    REASONS.get(reason as usize).map_or_else(|| reason.to_string(), |name| (*name).to_owned())
}

impl Transcript {
    fn record(&mut self, frame: &Frame) {
        let (text, is_done) = self.streams.entry(frame.stream).or_default();
        match frame.kind {
            HEADERS => {
                if let Some(status) = frame.field(":status") {
                    *text += &status;
                }
                *is_done |= frame.flags & END_STREAM != 0;
            }
            DATA => *is_done |= frame.flags & END_STREAM != 0,
            RST_STREAM => {
                if !text.is_empty() {
                    text.push('+');
                }
                *text += &name(frame.number(0));
                *is_done = true;
            }
            PING if frame.flags & ACK != 0 => self.alive = true,
            GOAWAY => self.reason = Some(frame.number(4)).filter(|reason| *reason > 0),
            _ => {}
        }
    }

    /// The summary, in the notation above.
    pub(crate) fn summary(&self) -> String {
        if let Some(reason) = self.reason {
            return name(reason) + if self.closed { "" } else { "…" };
        }
        let mut words = Vec::new();
        for (id, (text, is_done)) in self.streams.iter().filter(|(_, (text, _))| !text.is_empty()) {
            words.push(format!("{id}:{text}{}", if *is_done { "" } else { "…" }));
        }
        if self.closed || self.alive {
            words.push(if self.closed { "closed" } else { "alive" }.to_owned());
        }
        words.join(" ")
    }

    /// Sends each of `parts` once the previous one has its responses. Then receives until the summary is one of
    /// `expected`, or until the timeout.
    pub(crate) fn run(peer: &mut Peer, parts: &[&[u8]], expected: &[&str]) -> Self {
        let mut transcript = Self::default();
        for (at, part) in parts.iter().enumerate() {
            // In one write, so that the proxy cannot close the connection between the two.
            peer.send(bytes![part, frame(PING, 0, 0, [at as u8; 8])]);
            let last = at + 1 == parts.len();
            transcript.alive = false;
            let deadline = Instant::now() + TIMEOUT;
            loop {
                let words = transcript.summary();
                let is_done = match last {
                    true => expected.contains(&&*words),
                    false => {
                        words.ends_with("alive") && words.contains(':') && !words.contains('…')
                    }
                };
                if is_done || transcript.closed {
                    break;
                }
                match peer.receive(deadline) {
                    Received::Frame(frame) => transcript.record(&frame),
                    Received::Closed => transcript.closed = true,
                    Received::Timeout => break,
                }
            }
        }
        transcript
    }
}
