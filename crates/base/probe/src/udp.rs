//! Checks a UDP port: succeeds if it is not reported unreachable, or if the expected reply arrives.

use std::fmt;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::connect::connect_udp;
use crate::deadline::within;
use crate::outcome::{Cause, Failure, Success};
use crate::target::Target;

/// The default payload, the same as Keepalived's: servers and firewalls may be configured to
/// recognise it.
const DEFAULT_PAYLOAD: &[u8; 32] = b"keepalived check - keepalived ch";

/// The payload and the expected reply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Udp {
    /// `None`: 32 default bytes.
    pub payload: Option<Vec<u8>>,
    /// `None`: any reply or none succeeds.
    pub reply: Option<Reply>,
    pub target: Target,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Bytes with a mask of the bits to compare. Empty: any reply succeeds.
    pub pattern: Vec<(u8, u8)>,
    /// Minimum length in bytes.
    pub min_length: u16,
    pub max_length: u16,
}

/// How a reply differs from the expected one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// Too short or too long.
    #[error("reply of {}{length} bytes, expected {min}-{max}", if *.length > usize::from(*.max) { "at least " } else { "" })]
    Length {
        /// The actual length, or the read part of a reply that is too long.
        length: usize,
        min: u16,
        max: u16,
    },
    /// Shorter than the pattern.
    #[error("reply of {length} bytes, expected {pattern} matching bytes")]
    Short { length: usize, pattern: usize },
    /// A byte differs.
    #[error("reply with {received:02X} at byte {at}, expected {}", Masked(*.expected, *.mask))]
    Byte {
        /// Its offset, from 0.
        at: usize,
        received: u8,
        expected: u8,
        /// The compared bits.
        mask: u8,
    },
}

impl From<Mismatch> for Cause {
    fn from(mismatch: Mismatch) -> Self {
        Self::bad_response(&mismatch)
    }
}

/// A pattern byte as configured: `4X`.
struct Masked(u8, u8);

impl fmt::Display for Masked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for shift in [4, 0] {
            if (self.1 >> shift) & 0xf == 0 {
                f.write_str("X")?;
            } else {
                write!(f, "{:X}", (self.0 >> shift) & 0xf)?;
            }
        }
        Ok(())
    }
}

/// Sends the payload and waits for a reply.
pub async fn run(check: &Udp) -> Result<Success, Failure> {
    let target = &check.target;
    let started = Instant::now();
    let fail = |cause: Cause| Err(Failure::new(cause, target.to, started.elapsed()));
    let socket = connect_udp(target)?;
    let payload = check.payload.as_deref().unwrap_or(DEFAULT_PAYLOAD);
    if let Err(error) = socket.send(payload).await {
        return fail(Cause::of_datagram(&error));
    }
    // One more byte than allowed, to detect replies that are too long.
    let longest = check.reply.as_ref().map_or(0, |reply| usize::from(reply.max_length));
    let mut buffer = vec![0; longest + 1];
    // The timeout starts after sending: tokio may delay the write while this process is busy (with
    // a reload), which must not count against the server.
    match within(target.timeout, socket.recv(&mut buffer)).await {
        Some(Ok(length)) => match &check.reply {
            // Any reply succeeds; a long one was read only in part.
            Some(expected) if expected.pattern.is_empty() => {
                Ok(Success::new("reply", started.elapsed()))
            }
            Some(expected) => match matches(expected, &buffer[..length]) {
                Ok(()) => Ok(Success::new(format!("reply of {length} bytes"), started.elapsed())),
                Err(mismatch) => fail(mismatch.into()),
            },
            None => Ok(Success::new("reply", started.elapsed())),
        },
        Some(Err(error)) => fail(Cause::of(&error)),
        None if check.reply.is_none() => Ok(Success::new("sent, not refused", started.elapsed())),
        None => fail(Cause::Timeout { within: target.timeout }),
    }
}

/// Whether a reply has an accepted length and matches the pattern, up to the length of the shorter one. An empty
/// reply matches no pattern.
pub fn matches(expected: &Reply, reply: &[u8]) -> Result<(), Mismatch> {
    let length = reply.len();
    let (min, max) = (expected.min_length, expected.max_length);
    if !(usize::from(min)..=usize::from(max)).contains(&length) {
        return Err(Mismatch::Length { length, min, max });
    }
    if length == 0 && !expected.pattern.is_empty() {
        return Err(Mismatch::Short { length, pattern: expected.pattern.len() });
    }
    for (at, (&received, &(expected, mask))) in reply.iter().zip(&expected.pattern).enumerate() {
        if (received ^ expected) & mask != 0 {
            return Err(Mismatch::Byte { at, received, expected, mask });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatches_describe_the_reply() {
        assert_eq!(
            Mismatch::Short { length: 2, pattern: 3 }.to_string(),
            "reply of 2 bytes, expected 3 matching bytes"
        );
        assert_eq!(
            Mismatch::Byte { at: 1, received: 0xab, expected: 0x40, mask: 0xf0 }.to_string(),
            "reply with AB at byte 1, expected 4X"
        );
    }
}
