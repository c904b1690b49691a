//! W3C Trace Context: the `traceparent` and `tracestate` headers.

use std::num::{NonZeroU64, NonZeroU128};

use http::list;

/// The length of a `traceparent` of version 00.
const LENGTH: usize = 55;
const SAMPLED: u8 = 1;
/// Level 2: the low 56 bits of the trace id are random. The flag stays with the trace id.
const RANDOM_TRACE_ID: u8 = 2;
/// The most members of a `tracestate`.
const MAX_MEMBERS: usize = 32;
/// The most bytes in the key, and in the value, of a member.
const MAX_PART_LENGTH: usize = 256;

/// Identifies a span and its trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// Big-endian. Bytes, because the alignment of `u128` would enlarge every request's record.
    trace_id: [u8; 16],
    span_id: NonZeroU64,
    flags: u8,
}

impl TraceContext {
    /// The first span of a new trace.
    pub fn root(trace_id: NonZeroU128, span_id: NonZeroU64, is_sampled: bool) -> Self {
        Self { trace_id: trace_id.get().to_be_bytes(), span_id, flags: u8::from(is_sampled) }
    }

    /// Parses a `traceparent`. Of a future version, it reads the fields that version 00 has. `None`: it is invalid.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let (known, rest) = value.split_first_chunk::<LENGTH>()?;
        let ends_well = match from_hex(&known[..2])? {
            0 => rest.is_empty(),
            0xff => false,
            _ => matches!(rest, [] | [b'-', ..]),
        };
        if !ends_well || [known[2], known[35], known[52]] != *b"---" {
            return None;
        }
        let trace_id = NonZeroU128::new(from_hex(&known[3..35])?)?;
        Some(Self {
            trace_id: trace_id.get().to_be_bytes(),
            span_id: NonZeroU64::new(from_hex(&known[36..52])? as u64)?,
            flags: from_hex(&known[53..])? as u8 & (SAMPLED | RANDOM_TRACE_ID),
        })
    }

    /// A span of the same trace.
    #[must_use]
    pub fn child(self, span_id: NonZeroU64, is_sampled: bool) -> Self {
        Self { span_id, flags: self.flags & !SAMPLED | u8::from(is_sampled), ..self }
    }

    pub fn trace_id(&self) -> [u8; 16] {
        self.trace_id
    }

    pub fn span_id(&self) -> [u8; 8] {
        self.span_id.get().to_be_bytes()
    }

    pub fn flags(&self) -> u8 {
        self.flags
    }

    /// Whether the span is recorded.
    pub fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// The `traceparent` for children of this span.
    #[inline]
    pub fn traceparent(&self) -> [u8; LENGTH] {
        let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
        to_hex(&self.trace_id, &mut text[3..35]);
        to_hex(&self.span_id(), &mut text[36..52]);
        to_hex(&[self.flags], &mut text[53..]);
        text
    }

    /// The trace id in hexadecimal.
    pub(crate) fn trace_id_text(&self) -> Vec<u8> {
        self.traceparent()[3..35].to_vec()
    }

    /// The span id in hexadecimal.
    pub(crate) fn span_id_text(&self) -> Vec<u8> {
        self.traceparent()[36..52].to_vec()
    }
}

/// Whether the values of all `tracestate` headers of a request form a valid list.
pub fn is_valid_tracestate<'a>(values: impl Iterator<Item = &'a [u8]>) -> bool {
    let members = values.flat_map(|value| value.split(|byte| *byte == b',')).map(list::trim);
    let mut members = members.filter(|member| !member.is_empty());
    members.by_ref().take(MAX_MEMBERS).all(is_valid_member) && members.next().is_none()
}

fn is_valid_member(member: &[u8]) -> bool {
    let Some(at) = member.iter().position(|byte| *byte == b'=') else { return false };
    let (key, value) = (&member[..at], &member[at + 1..]);
    let is_plain = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    [key, value].iter().all(|part| (1..=MAX_PART_LENGTH).contains(&part.len()))
        && is_plain(&key[0])
        && key.iter().all(|byte| is_plain(byte) || b"_-*/@".contains(byte))
        && value.iter().all(|byte| matches!(byte, b' '..=b'~') && *byte != b'=')
}

/// Reads at most 32 digits. The specification allows only lower case.
fn from_hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u128::from(value))
    })
}

#[inline]
fn to_hex(bytes: &[u8], out: &mut [u8]) {
    for (byte, pair) in bytes.iter().zip(out.chunks_exact_mut(2)) {
        pair[0] = b"0123456789abcdef"[usize::from(byte >> 4)];
        pair[1] = b"0123456789abcdef"[usize::from(byte & 15)];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";

    fn rewritten(value: &str) -> Option<String> {
        let context = TraceContext::parse(value.replace("IDS", IDS).as_bytes())?;
        Some(String::from_utf8_lossy(&context.traceparent()).replace(IDS, "IDS"))
    }

    #[test]
    fn future_versions_and_unknown_flags_are_reduced_to_version_00() {
        for (value, expected) in [
            ("00-IDS-01", "00-IDS-01"),
            ("00-IDS-00", "00-IDS-00"),
            ("00-IDS-ff", "00-IDS-03"),
            ("cc-IDS-09", "00-IDS-01"),
            ("cc-IDS-01-more", "00-IDS-01"),
        ] {
            assert_eq!(rewritten(value).as_deref(), Some(expected), "{value}");
        }
    }

    #[test]
    fn invalid_traceparents_are_rejected() {
        for value in [
            "",
            "00-IDS-1",
            "00-IDS-01-more",
            "00-IDS-01,00-IDS-01",
            "cc-IDS-01.more",
            "ff-IDS-01",
            "0G-IDS-01",
            "00-IDS-0A",
            "00-IDS-+1",
            "00_IDS-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
        ] {
            assert_eq!(rewritten(value), None, "{value}");
        }
    }

    #[test]
    fn a_child_keeps_the_trace_and_its_random_flag() {
        let parent = TraceContext::parse(format!("00-{IDS}-03").as_bytes()).unwrap();
        let child = parent.child(NonZeroU64::MIN, false).traceparent();
        assert_eq!(child, *b"00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000001-02");
    }

    #[test]
    fn a_tracestate_has_at_most_32_valid_members_in_all_headers() {
        let is_valid = |values: &[&str]| is_valid_tracestate(values.iter().map(|it| it.as_bytes()));
        let full = (0..32).map(|key| format!("{key}=1")).collect::<Vec<_>>().join(",");
        assert!(is_valid(&["a=1 ,\t,b@c/d= \"x y", "", "e=2"]));
        assert!(is_valid(&[&full]));
        assert!(!is_valid(&[&full, "z=1"]));
        for value in ["a", "=1", "a=", "A=1", "@a=1", "a =1", "a=b=c", "a=é"] {
            assert!(!is_valid(&[value]), "{value}");
        }
        assert!(!is_valid(&[&format!("a={}", "b".repeat(257))]));
    }
}
