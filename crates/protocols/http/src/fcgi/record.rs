//! Records (section 3.3) and name-value pairs (section 3.4).

/// The size of a record header.
pub(super) const HEADER_LEN: usize = 8;
/// The maximum content length of a record.
pub(super) const MAX_LENGTH: usize = 0xffff;

pub(super) mod kind {
    pub(in super::super) const BEGIN_REQUEST: u8 = 1;
    pub(in super::super) const ABORT_REQUEST: u8 = 2;
    pub(in super::super) const END_REQUEST: u8 = 3;
    pub(in super::super) const PARAMETERS: u8 = 4;
    pub(in super::super) const INPUT: u8 = 5;
    pub(in super::super) const OUTPUT: u8 = 6;
    pub(in super::super) const ERRORS: u8 = 7;
    pub(in super::super) const GET_VALUES: u8 = 9;
    pub(in super::super) const VALUES: u8 = 10;
    pub(in super::super) const UNKNOWN_TYPE: u8 = 11;
}

/// A record header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: u8,
    /// The request ID, or 0 for a management record.
    pub(super) request: u16,
    pub(super) length: u16,
    pub(super) padding: u8,
}

impl Header {
    /// Returns `None` if the header is incomplete. The version is ignored, as in other web servers.
    pub(super) fn read(input: &[u8]) -> Option<Self> {
        let &[_, kind, id1, id0, length1, length0, padding, _] =
            input.first_chunk::<HEADER_LEN>()?;
        Some(Self {
            kind,
            request: u16::from_be_bytes([id1, id0]),
            length: u16::from_be_bytes([length1, length0]),
            padding,
        })
    }
}

/// Writes one record, which must not be longer than [`MAX_LENGTH`].
pub(super) fn write(kind: u8, request: u16, content: &[u8], out: &mut Vec<u8>) {
    debug_assert!(content.len() <= MAX_LENGTH);
    out.reserve(HEADER_LEN + content.len());
    out.extend_from_slice(&[1, kind]);
    out.extend_from_slice(&request.to_be_bytes());
    out.extend_from_slice(&(content.len() as u16).to_be_bytes());
    out.extend_from_slice(&[0, 0]);
    out.extend_from_slice(content);
}

/// Writes a name-value pair.
pub(super) fn write_pair(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    for length in [name.len(), value.len()] {
        match u8::try_from(length) {
            Ok(short @ 0..=127) => out.push(short),
            _ => out.extend_from_slice(&(length as u32 | 1 << 31).to_be_bytes()),
        }
    }
    out.extend_from_slice(name);
    out.extend_from_slice(value);
}

/// Parses name-value pairs, up to the first incomplete one.
pub(super) fn pairs(mut input: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (name, value) = (length(&mut input)?, length(&mut input)?);
        let (name, rest) = input.split_at_checked(name)?;
        let (value, rest) = rest.split_at_checked(value)?;
        input = rest;
        Some((name, value))
    })
}

fn length(input: &mut &[u8]) -> Option<usize> {
    let first = *input.first()?;
    if first < 128 {
        *input = &input[1..];
        return Some(first.into());
    }
    let long = u32::from_be_bytes(*input.first_chunk()?) & !(1 << 31);
    *input = &input[4..];
    Some(long as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_round_trip() {
        let long = [b'x'; 300];
        let all: [(&[u8], &[u8]); 4] =
            [(b"A", b"b"), (b"", b""), (&long[..127], &long[..128]), (b"LONG", &long)];
        let mut out = Vec::new();
        all.iter().for_each(|(name, value)| write_pair(name, value, &mut out));
        assert_eq!(pairs(&out).collect::<Vec<_>>(), all);
        for length in 0..out.len() {
            assert!(pairs(&out[..length]).count() < all.len());
        }
    }

    #[test]
    fn invalid_lengths_end_the_pairs() {
        for invalid in [&b"\x05\x01ab"[..], b"\xff\xff\xff\xff\x00a", b"\x80", b"\x01\x80\x00\x00"]
        {
            assert_eq!(pairs(invalid).count(), 0);
        }
    }
}
