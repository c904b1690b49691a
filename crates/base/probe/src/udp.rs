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
const FILLER: &[u8; 32] = b"keepalived check - keepalived ch";

/// The payload and the expected reply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Udp {
    /// `None`: 32 default bytes.
    pub payload: Option<Vec<u8>>,
    /// `None`: any reply or none succeeds.
    pub reply: Option<Reply>,
    /// Where.
    pub target: Target,
}

/// The expected reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Bytes with a mask of the bits to compare. Empty: any reply succeeds.
    pub pattern: Vec<(u8, u8)>,
    /// Minimum length in bytes.
    pub min_length: u16,
    /// The greatest.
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
        /// The minimum.
        min: u16,
        /// The greatest.
        max: u16,
    },
    /// Shorter than the pattern.
    #[error("reply of {length} bytes, expected {pattern} matching bytes")]
    Short {
        /// Its length.
        length: usize,
        /// The pattern's length.
        pattern: usize,
    },
    /// A byte differs.
    #[error("reply with {came:02X} at byte {at}, expected {}", Masked(*.wanted, *.mask))]
    Byte {
        /// Its offset, from 0.
        at: usize,
        /// What came.
        came: u8,
        /// The expected byte.
        wanted: u8,
        /// The compared bits.
        mask: u8,
    },
}

impl From<Mismatch> for Cause {
    fn from(mismatch: Mismatch) -> Self {
        Self::answer(&mismatch)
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
///
/// # Errors
/// The difference between expected and actual reply.
pub async fn run(check: &Udp) -> Result<Success, Failure> {
    let target = &check.target;
    let began = Instant::now();
    let fail = |cause: Cause| Err(Failure::new(cause, target.to, began.elapsed()));
    let socket = connect_udp(target)?;
    let payload = check.payload.as_deref().unwrap_or(FILLER);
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
            Some(wanted) if wanted.pattern.is_empty() => Ok(Success::new("reply", began.elapsed())),
            Some(wanted) => match matches(wanted, &buffer[..length]) {
                Ok(()) => Ok(Success::new(format!("reply of {length} bytes"), began.elapsed())),
                Err(mismatch) => fail(mismatch.into()),
            },
            None => Ok(Success::new("reply", began.elapsed())),
        },
        Some(Err(error)) => fail(Cause::of(&error)),
        None if check.reply.is_none() => Ok(Success::new("sent, not refused", began.elapsed())),
        None => fail(Cause::NoAnswer { within: target.timeout }),
    }
}

/// Whether a reply has an accepted length and matches the pattern, as far as both reach. An empty
/// reply matches no pattern.
///
/// # Errors
/// How it differs.
pub fn matches(wanted: &Reply, reply: &[u8]) -> Result<(), Mismatch> {
    let length = reply.len();
    let (min, max) = (wanted.min_length, wanted.max_length);
    if !(usize::from(min)..=usize::from(max)).contains(&length) {
        return Err(Mismatch::Length { length, min, max });
    }
    if length == 0 && !wanted.pattern.is_empty() {
        return Err(Mismatch::Short { length, pattern: wanted.pattern.len() });
    }
    for (at, (&came, &(wanted, mask))) in reply.iter().zip(&wanted.pattern).enumerate() {
        if (came ^ wanted) & mask != 0 {
            return Err(Mismatch::Byte { at, came, wanted, mask });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatches_say_what_came() {
        assert_eq!(
            Mismatch::Short { length: 2, pattern: 3 }.to_string(),
            "reply of 2 bytes, expected 3 matching bytes"
        );
        assert_eq!(
            Mismatch::Byte { at: 1, came: 0xab, wanted: 0x40, mask: 0xf0 }.to_string(),
            "reply with AB at byte 1, expected 4X"
        );
    }
}
