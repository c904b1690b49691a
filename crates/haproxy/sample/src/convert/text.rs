//! Converters that extract parts of strings: fields, words, hosts and languages.

use std::ops::Range;

/// The ranges between delimiters, including empty ones if `empty` is set.
fn ranges<'a>(
    text: &'a [u8],
    delimiters: &'a [u8],
    empty: bool,
) -> impl Iterator<Item = Range<usize>> + 'a {
    let mut next = Some(0);
    std::iter::from_fn(move || {
        let start = next?;
        let end = text[start..].iter().position(|byte| delimiters.contains(byte));
        next = end.map(|end| start + end + 1);
        Some(start..end.map_or(text.len(), |end| start + end))
    })
    .filter(move |range| empty || !range.is_empty())
}

/// The range of `count` parts (0: all) from `index` on. 1 is the first part; −1 is the last, and counts backwards.
pub(super) fn part(
    text: &[u8],
    delimiters: &[u8],
    empty: bool,
    index: i64,
    count: i64,
) -> Option<Range<usize>> {
    let all = || ranges(text, delimiters, empty);
    let more = usize::try_from(count).ok()?.wrapping_sub(1);
    let range = |at: Option<usize>| all().nth(at?);
    // Where the parts run out, the delimiters at that end are included.
    let (start, end) = if index > 0 {
        let first = index as usize - 1;
        (all().nth(first)?.start, range(first.checked_add(more)).map_or(text.len(), |it| it.end))
    } else {
        let last = all().count().checked_sub(index.unsigned_abs() as usize)?;
        (range(last.checked_sub(more)).map_or(0, |it| it.start), all().nth(last)?.end)
    };
    Some(start..end)
}

/// The offset of the colon in `host:port`.
fn colon(host: &[u8]) -> Option<usize> {
    let colon = host.iter().rposition(|&byte| byte == b':')?;
    // A colon within the brackets of IPv6 belongs to the address.
    (!host[colon..].contains(&b']')).then_some(colon)
}

/// A host without its port. Servers strip even a non-numeric port, so rules must do the same.
pub(crate) fn host_of(host: &[u8]) -> &[u8] {
    &host[..colon(host).unwrap_or(host.len())]
}

/// The port of a host, 0 if there is none.
pub(crate) fn port_of(host: &[u8]) -> u32 {
    let digits = colon(host).map_or(&b""[..], |at| &host[at + 1..]);
    if !digits.iter().all(u8::is_ascii_digit) {
        return 0;
    }
    digits
        .iter()
        .fold(0_u32, |sum, byte| sum.saturating_mul(10).saturating_add(u32::from(byte - b'0')))
}

/// The language of `known` (`en;de`) that an `Accept-Language` header prefers.
pub(super) fn language<'a>(header: &[u8], known: &'a [u8]) -> Option<&'a [u8]> {
    let mut best: Option<(f32, &[u8])> = None;
    for item in header.split(|&byte| byte == b',') {
        let mut parts = item.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix(b"q="));
        let weight = weight.map_or(Some(1.0), |it| std::str::from_utf8(it).ok()?.parse().ok());
        let Some(weight) = weight.filter(|it: &f32| *it > 0.0) else { continue };
        // The first known language that is a prefix of the range: `zh-Hant` matches `zh-Hant-TW`.
        let serves = |it: &&[u8]| matches!(name.strip_prefix(*it), Some([] | [b'-', ..]));
        let found = known.split(|&byte| byte == b';').find(serves);
        if let Some(found) = found
            && best.is_none_or(|(max, _)| weight > max)
        {
            best = Some((weight, found));
        }
    }
    best.map(|(_, name)| name)
}

/// Formats chunks of `size` bytes with `write`, and joins them with `separator`.
pub(super) fn chunks(
    bytes: &[u8],
    separator: &[u8],
    size: i64,
    whole: bool,
    write: fn(&[u8]) -> Vec<u8>,
) -> Vec<u8> {
    let size = usize::try_from(size).ok().filter(|size| *size > 0).unwrap_or(bytes.len().max(1));
    let all = bytes.chunks(size).filter(|chunk| !whole || chunk.len() == size);
    all.map(write).collect::<Vec<_>>().join(separator)
}
