//! `option spop-check`: checks that an SPOE agent responds to a hello frame.

use super::conversation::{Conversation, Evaluation, expect, invalid, pass, send};
use crate::{Change, Version};

/// A HAPROXY-HELLO frame. Its `healthcheck` item marks the connection as a health check.
const HELLO: &[u8] = b"\0\0\0\x4e\x01\0\0\0\x01\0\0\
    \x12supported-versions\x08\x032.0\
    \x0emax-frame-size\x03\xfc\xf0\x06\
    \x0ccapabilities\x08\0\
    \x0bhealthcheck\x11";

pub(super) fn check(version: Version) -> Conversation {
    let step = match version.has(Change::SpoeBackend) {
        true => expect(|input, _| response(input, "invalid frame received")),
        false => expect(|input, _| response(input, "fragmentation not supported")),
    };
    Conversation::new("spop", [send(HELLO), step])
}

/// `if_fragment` is the reason for a frame without the FIN flag.
fn response(input: &[u8], if_fragment: &str) -> Evaluation {
    let (length, rest) = input.split_first_chunk::<4>()?;
    let length = u32::from_be_bytes(*length) as usize;
    if length < 7 {
        return invalid("invalid frame received");
    }
    let frame = rest.get(..length.min(rest.len().max(7)))?;
    match frame {
        [_, _, _, _, flags, ..] if flags & 1 == 0 => invalid(if_fragment),
        _ if frame.len() < length => None,
        [101, _, _, _, _, 0, 0, values @ ..] => {
            let version = b"\x07version\x08";
            let at = values.windows(version.len()).position(|part| part == version);
            let version = at.and_then(|at| values[at + version.len()..].split_first());
            let version = version.and_then(|(length, rest)| rest.get(..usize::from(*length)));
            let name = b"\x0emax-frame-size";
            match version {
                Some(version) if !version.starts_with(b"2.") => invalid("unsupported version"),
                _ if !values.windows(name.len()).any(|part| part == name) => {
                    invalid("max-frame-size value not found")
                }
                Some(_) => pass("SPOA server is ok"),
                None => invalid("version value not found"),
            }
        }
        [102, ..] => invalid("disconnected by the agent"),
        _ => invalid("invalid frame received"),
    }
}
