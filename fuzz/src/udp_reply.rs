//! UDP replies and expected patterns: nothing panics, reported mismatches are real and can be
//! formatted, and accepted replies match.
//!
//! Input: the allowed lengths (two bytes each), the pattern's length, the pattern (alternating
//! value and mask), then the reply.

use probe::udp::{Mismatch, Reply, matches};

pub fn run(data: &[u8]) {
    let Some((&[a, b, c, d, pattern], rest)) = data.split_first_chunk() else { return };
    let (pattern, reply) = rest.split_at(rest.len().min(usize::from(pattern) * 2));
    let (pattern, _) = pattern.as_chunks::<2>();
    let wanted = Reply {
        pattern: pattern.iter().map(|&[value, mask]| (value, mask)).collect(),
        min_length: u16::from_be_bytes([a, b]),
        max_length: u16::from_be_bytes([c, d]),
    };
    let in_range =
        (usize::from(wanted.min_length)..=usize::from(wanted.max_length)).contains(&reply.len());
    let agrees = |at: usize| {
        let (value, mask) = wanted.pattern[at];
        reply[at] & mask == value & mask
    };
    match matches(&wanted, reply) {
        Ok(()) => {
            assert!(in_range && (!reply.is_empty() || wanted.pattern.is_empty()));
            assert!((0..wanted.pattern.len().min(reply.len())).all(agrees));
        }
        Err(mismatch) => {
            assert!(!mismatch.to_string().is_empty());
            match mismatch {
                Mismatch::Length { .. } => assert!(!in_range),
                Mismatch::Short { .. } => assert!(reply.is_empty() && !wanted.pattern.is_empty()),
                Mismatch::Byte { at, received, .. } => {
                    assert!(!agrees(at) && reply[at] == received && (0..at).all(agrees));
                }
            }
        }
    }
}
