//! QPACK (RFC 9204) without a dynamic table: known names are static table indexes, and everything else is a
//! literal. No head ever waits for another.

use crate::h2::hpack::{DecodeError, HeaderList, end_name, integer, string, write_integer};

/// The static table (appendix A).
const STATIC_TABLE: [(&str, &str); 99] = [
    (":authority", ""),
    (":path", "/"),
    ("age", "0"),
    ("content-disposition", ""),
    ("content-length", "0"),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("referer", ""),
    ("set-cookie", ""),
    (":method", "CONNECT"),
    (":method", "DELETE"),
    (":method", "GET"),
    (":method", "HEAD"),
    (":method", "OPTIONS"),
    (":method", "POST"),
    (":method", "PUT"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "103"),
    (":status", "200"),
    (":status", "304"),
    (":status", "404"),
    (":status", "503"),
    ("accept", "*/*"),
    ("accept", "application/dns-message"),
    ("accept-encoding", "gzip, deflate, br"),
    ("accept-ranges", "bytes"),
    ("access-control-allow-headers", "cache-control"),
    ("access-control-allow-headers", "content-type"),
    ("access-control-allow-origin", "*"),
    ("cache-control", "max-age=0"),
    ("cache-control", "max-age=2592000"),
    ("cache-control", "max-age=604800"),
    ("cache-control", "no-cache"),
    ("cache-control", "no-store"),
    ("cache-control", "public, max-age=31536000"),
    ("content-encoding", "br"),
    ("content-encoding", "gzip"),
    ("content-type", "application/dns-message"),
    ("content-type", "application/javascript"),
    ("content-type", "application/json"),
    ("content-type", "application/x-www-form-urlencoded"),
    ("content-type", "image/gif"),
    ("content-type", "image/jpeg"),
    ("content-type", "image/png"),
    ("content-type", "text/css"),
    ("content-type", "text/html; charset=utf-8"),
    ("content-type", "text/plain"),
    ("content-type", "text/plain;charset=utf-8"),
    ("range", "bytes=0-"),
    ("strict-transport-security", "max-age=31536000"),
    ("strict-transport-security", "max-age=31536000; includesubdomains"),
    ("strict-transport-security", "max-age=31536000; includesubdomains; preload"),
    ("vary", "accept-encoding"),
    ("vary", "origin"),
    ("x-content-type-options", "nosniff"),
    ("x-xss-protection", "1; mode=block"),
    (":status", "100"),
    (":status", "204"),
    (":status", "206"),
    (":status", "302"),
    (":status", "400"),
    (":status", "403"),
    (":status", "421"),
    (":status", "425"),
    (":status", "500"),
    ("accept-language", ""),
    ("access-control-allow-credentials", "FALSE"),
    ("access-control-allow-credentials", "TRUE"),
    ("access-control-allow-headers", "*"),
    ("access-control-allow-methods", "get"),
    ("access-control-allow-methods", "get, post, options"),
    ("access-control-allow-methods", "options"),
    ("access-control-expose-headers", "content-length"),
    ("access-control-request-headers", "content-type"),
    ("access-control-request-method", "get"),
    ("access-control-request-method", "post"),
    ("alt-svc", "clear"),
    ("authorization", ""),
    ("content-security-policy", "script-src 'none'; object-src 'none'; base-uri 'none'"),
    ("early-data", "1"),
    ("expect-ct", ""),
    ("forwarded", ""),
    ("if-range", ""),
    ("origin", ""),
    ("purpose", "prefetch"),
    ("server", ""),
    ("timing-allow-origin", "*"),
    ("upgrade-insecure-requests", "1"),
    ("user-agent", ""),
    ("x-forwarded-for", ""),
    ("x-frame-options", "deny"),
    ("x-frame-options", "sameorigin"),
];

/// For each length of a name, the indexes into [`STATIC_TABLE`] as a bit set.
const BY_LENGTH: [u128; 33] = {
    let (mut sets, mut index) = ([0; 33], 0);
    while index < STATIC_TABLE.len() {
        sets[STATIC_TABLE[index].0.len()] |= 1 << index;
        index += 1;
    }
    sets
};

/// The entries of [`STATIC_TABLE`] with this name, and their indexes.
fn entries(name: &[u8]) -> impl Iterator<Item = (usize, (&'static str, &'static str))> {
    let mut set = BY_LENGTH.get(name.len()).copied().unwrap_or(0);
    let candidates = std::iter::from_fn(move || {
        let index = set.trailing_zeros() as usize;
        set &= set.wrapping_sub(1);
        Some((index, *STATIC_TABLE.get(index)?))
    });
    candidates.filter(move |(_, entry)| entry.0.as_bytes() == name)
}

/// Writes the prefix of a field section that uses no dynamic table.
pub(super) fn write_prefix(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0, 0]);
}

/// Writes one header.
pub(super) fn write(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    let mut same = entries(name).peekable();
    match same.peek().map(|(index, _)| *index) {
        Some(first) => {
            if let Some((index, _)) = same.find(|(_, entry)| entry.1.as_bytes() == value) {
                return write_integer(0xc0, 6, index, out);
            }
            write_integer(0x50, 4, first, out);
        }
        None => {
            write_integer(0x20, 3, name.len(), out);
            out.extend_from_slice(name);
        }
    }
    write_integer(0, 7, value.len(), out);
    out.extend_from_slice(value);
}

/// Decodes a field section. Fails if it is invalid or refers to the dynamic table.
pub(super) fn read(block: &[u8], out: &mut HeaderList) -> Result<(), DecodeError> {
    let mut input = block;
    // Without dynamic table references, the base may be any non-negative value (4.5.1.2).
    if integer(&mut input, 8)? != 0 || matches!(input.first(), Some(0x80..)) {
        return Err(DecodeError);
    }
    integer(&mut input, 7)?;
    while let Some(&first) = input.first() {
        out.add(|text| {
            match first {
                0xc0.. => {
                    let (name, value) =
                        STATIC_TABLE.get(integer(&mut input, 6)?).ok_or(DecodeError)?;
                    text.extend_from_slice(name.as_bytes());
                    let middle = end_name(text);
                    text.extend_from_slice(value.as_bytes());
                    return Ok(middle);
                }
                0x50..0x60 | 0x70..0x80 => {
                    let (name, _) = STATIC_TABLE.get(integer(&mut input, 4)?).ok_or(DecodeError)?;
                    text.extend_from_slice(name.as_bytes());
                }
                0x20..0x40 => string(&mut input, 3, text)?,
                _ => return Err(DecodeError),
            }
            let middle = end_name(text);
            string(&mut input, 7, text)?;
            Ok(middle)
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(block: &[u8]) -> Result<String, DecodeError> {
        let mut headers = HeaderList::default();
        headers.restart(65536, 100);
        read(block, &mut headers)?;
        let lines: Vec<_> =
            headers.iter().map(|(name, value)| [name, b"=", value].concat()).collect();
        Ok(String::from_utf8(lines.join(&b'|')).unwrap())
    }

    #[test]
    fn headers_round_trip() {
        let all = [
            (":status", "200"),
            (":status", "418"),
            ("vary", "origin"),
            ("x-own", "a b"),
            ("etag", ""),
        ];
        let mut out = Vec::new();
        write_prefix(&mut out);
        for (name, value) in all {
            write(name.as_bytes(), value.as_bytes(), &mut out);
        }
        assert_eq!(lines(&out).unwrap(), ":status=200|:status=418|vary=origin|x-own=a b|etag=");
        assert_eq!(out[2], 0xc0 | 25, "a static table entry is encoded as its index");
    }

    #[test]
    fn index_lookup_agrees_with_a_linear_search() {
        for name in STATIC_TABLE.iter().map(|entry| entry.0).chain(["", "x-own", &"x".repeat(33)]) {
            let expected =
                STATIC_TABLE.into_iter().enumerate().filter(|(_, entry)| entry.0 == name);
            assert!(entries(name.as_bytes()).eq(expected), "{name}");
        }
    }

    #[test]
    fn decoding_matches_the_rfc_example() {
        // B.1
        let path = [&[0, 0, 0x51, 0x0b][..], b"/index.html"].concat();
        assert_eq!(lines(&path).unwrap(), ":path=/index.html");
        // `a`, Huffman-coded, as name and as value.
        assert_eq!(lines(&[0, 0, 0x29, 0x1f, 0x81, 0x1f]).unwrap(), "a=a");
    }

    #[test]
    fn negative_base_is_rejected() {
        assert_eq!(lines(&[0, 5, 0xc1]).unwrap(), ":path=/");
        assert_eq!(lines(&[0, 0x7f, 1, 0xc1]).unwrap(), ":path=/");
        assert_eq!(lines(&[0, 0x80, 0xc1]), Err(DecodeError));
    }

    #[test]
    fn dynamic_table_references_are_rejected() {
        for block in [
            &[2, 0, 0x80][..], // a dynamic table entry
            &[0, 0, 0x80],
            &[0, 0, 0x10],
            &[0, 0, 0x40, 0],
            &[0, 0, 0xff, 36], // an index out of range
            &[0, 0, 0x51, 5, b'/'],
            &[0],
        ] {
            assert_eq!(lines(block), Err(DecodeError), "{block:x?}");
        }
    }
}
