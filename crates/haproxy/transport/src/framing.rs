//! Inspects the part of a body that is in an input buffer, in any HTTP/1 framing.

use std::borrow::Cow;

use http::Head;
use http::h1::{Body, Framing, write_chunk_size};
use proxy_io::buffer::Buffer;

/// How much of the input belongs to a body, its data, and whether it is complete.
fn scan(input: &[u8], framing: Framing) -> (usize, Cow<'_, [u8]>, bool) {
    match framing {
        Framing::None => (0, Cow::Borrowed(b""), true),
        Framing::Length(length) => {
            let available = input.len().min(usize::try_from(length).unwrap_or(usize::MAX));
            (available, Cow::Borrowed(&input[..available]), available as u64 == length)
        }
        Framing::UntilClose => (input.len(), Cow::Borrowed(input), false),
        Framing::Chunked => {
            let (mut body, mut at, mut data) = (Body::new(framing), 0, Vec::new());
            while at < input.len() && !body.is_done() {
                let Ok(piece) = body.advance(&input[at..]) else { break };
                data.extend_from_slice(&input[at..][piece.data.clone()]);
                at += piece.consumed;
            }
            (at, Cow::Owned(data), body.is_done())
        }
    }
}

/// The body data that has arrived.
pub fn payload(input: &[u8], framing: Framing) -> Cow<'_, [u8]> {
    scan(input, framing).1
}

/// Whether the whole body has arrived.
pub fn is_complete(input: &[u8], framing: Framing) -> bool {
    scan(input, framing).2
}

/// Merges the complete chunks in the buffer into one. Otherwise a sender could fill the buffer with the size lines of
/// tiny chunks, and rules would not see the data behind them.
pub fn merge_chunks(input: &mut Buffer, framing: Framing) {
    if framing != Framing::Chunked {
        return;
    }
    let (bytes, mut body, mut at, mut whole) = (input.bytes(), Body::new(framing), 0, 0);
    while at < bytes.len() && !body.is_done() {
        let Ok(piece) = body.advance(&bytes[at..]) else { break };
        at += piece.consumed;
        if body.is_between_chunks() {
            whole = at;
        }
    }
    let data = payload(&bytes[..whole], framing);
    let mut merged = Vec::with_capacity(bytes.len());
    write_chunk_size(data.len() as u64, &mut merged);
    for part in [&data[..], b"\r\n", &bytes[whole..]] {
        merged.extend_from_slice(part);
    }
    // Without a whole chunk, or with only one, it is not shorter.
    if merged.len() < bytes.len() {
        input.replace(&merged);
    }
}

/// Removes the chunked encoding, if the whole body has arrived and a rule has set its `Content-Length`: some servers do
/// not accept chunks. Trailers are lost. Returns the length.
pub fn unchunk(head: &Head, input: &mut Buffer, framing: Framing) -> Option<u64> {
    if framing != Framing::Chunked {
        return None;
    }
    let declared = head.get(b"content-length")?;
    let (end, data, complete) = scan(input.bytes(), framing);
    let length = data.len() as u64;
    if !complete || !is_number(declared, length) {
        return None;
    }
    let plain = [&data[..], &input.bytes()[end..]].concat();
    input.replace(&plain);
    Some(length)
}

/// Whether the body so far is malformed.
pub fn is_broken(input: &[u8], framing: Framing) -> bool {
    let (mut body, mut at) = (Body::new(framing), 0);
    while framing == Framing::Chunked && at < input.len() && !body.is_done() {
        match body.advance(&input[at..]) {
            Ok(piece) => at += piece.consumed,
            Err(_) => return true,
        }
    }
    false
}

/// Discards the buffered part of a body. `false`: more is to come.
pub fn consume(input: &mut Buffer, framing: Framing) -> bool {
    let (length, _, complete) = scan(input.bytes(), framing);
    input.consume(length);
    complete
}

/// Whether `digits` is the decimal number `wanted`, without leading zeros.
pub fn is_number(digits: &[u8], wanted: u64) -> bool {
    let number = digits.iter().try_fold(0_u64, |sum, digit| {
        let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        sum.checked_mul(10)?.checked_add(digit)
    });
    !matches!(digits, [] | [b'0', _, ..]) && number == Some(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunked_body_is_data_without_its_chunks() {
        let input = b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\nGET";
        assert_eq!(&*payload(input, Framing::Chunked), b"abcde");
        assert!(is_complete(input, Framing::Chunked));
        assert!(!is_complete(&input[..9], Framing::Chunked));
        assert!(!is_complete(b"ab", Framing::Length(3)));
    }

    #[test]
    fn merged_chunks_are_the_same_body_wherever_it_was_cut() {
        let whole = b"1;a=b\r\na\r\n2\r\nbc\r\n1\r\nd\r\n03\r\nefg\r\n0\r\nt: v\r\n\r\n";
        for cut in 0..whole.len() {
            let mut input = Buffer::default();
            input.replace(&whole[..cut]);
            merge_chunks(&mut input, Framing::Chunked);
            let all = [input.bytes(), &whole[cut..]].concat();
            let (length, data, complete) = scan(&all, Framing::Chunked);
            assert_eq!((length, &*data, complete), (all.len(), &b"abcdefg"[..], true), "{cut}");
            assert!(cut < whole.len() - 1 || all.starts_with(b"7\r\nabcdefg\r\n0\r\nt: v"));
        }
    }
}
