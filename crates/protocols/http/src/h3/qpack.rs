//! QPACK (RFC 9204) without a dynamic table: known names are static table indexes, and everything else is a
//! literal. No head ever waits for another.

use crate::h2::hpack::{Broken, Fields, end_name, integer, string, write_integer};

/// The static table (appendix A).
const KNOWN: [(&str, &str); 99] = [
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
    while index < KNOWN.len() {
        sets[KNOWN[index].0.len()] |= 1 << index;
        index += 1;
    }
    sets
};

/// The entries of [`KNOWN`] with this name, and their indexes.
fn entries(name: &[u8]) -> impl Iterator<Item = (usize, (&'static str, &'static str))> {
    let mut set = BY_LENGTH.get(name.len()).copied().unwrap_or(0);
    let candidates = std::iter::from_fn(move || {
        let index = set.trailing_zeros() as usize;
        set &= set.wrapping_sub(1);
        Some((index, *KNOWN.get(index)?))
    });
    candidates.filter(move |(_, known)| known.0.as_bytes() == name)
}

/// Writes the prefix of a field section that uses no dynamic table.
pub(super) fn begin(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0, 0]);
}

/// Writes one header.
pub(super) fn write(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    let mut same = entries(name).peekable();
    match same.peek().map(|(number, _)| *number) {
        Some(first) => {
            if let Some((number, _)) = same.find(|(_, known)| known.1.as_bytes() == value) {
                return write_integer(0xc0, 6, number, out);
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
pub(super) fn read(block: &[u8], out: &mut Fields) -> Result<(), Broken> {
    let mut input = block;
    // Without dynamic table references, the base may be any non-negative value (4.5.1.2).
    if integer(&mut input, 8)? != 0 || matches!(input.first(), Some(0x80..)) {
        return Err(Broken);
    }
    integer(&mut input, 7)?;
    while let Some(&first) = input.first() {
        out.add(|text| {
            match first {
                0xc0.. => {
                    let (name, value) = KNOWN.get(integer(&mut input, 6)?).ok_or(Broken)?;
                    text.extend_from_slice(name.as_bytes());
                    let middle = end_name(text);
                    text.extend_from_slice(value.as_bytes());
                    return Ok(middle);
                }
                0x50..0x60 | 0x70..0x80 => {
                    let (name, _) = KNOWN.get(integer(&mut input, 4)?).ok_or(Broken)?;
                    text.extend_from_slice(name.as_bytes());
                }
                0x20..0x40 => string(&mut input, 3, text)?,
                _ => return Err(Broken),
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

    fn lines(block: &[u8]) -> Result<String, Broken> {
        let mut fields = Fields::default();
        fields.restart(65536, 100);
        read(block, &mut fields)?;
        let lines: Vec<_> =
            fields.iter().map(|(name, value)| [name, b"=", value].concat()).collect();
        Ok(String::from_utf8(lines.join(&b'|')).unwrap())
    }

    #[test]
    fn fields_come_back() {
        let all = [
            (":status", "200"),
            (":status", "418"),
            ("vary", "origin"),
            ("x-own", "a b"),
            ("etag", ""),
        ];
        let mut out = Vec::new();
        begin(&mut out);
        for (name, value) in all {
            write(name.as_bytes(), value.as_bytes(), &mut out);
        }
        assert_eq!(lines(&out).unwrap(), ":status=200|:status=418|vary=origin|x-own=a b|etag=");
        assert_eq!(out[2], 0xc0 | 25, "a known value is a number");
    }

    #[test]
    fn the_index_finds_what_a_linear_search_finds() {
        for name in KNOWN.iter().map(|known| known.0).chain(["", "x-own", &"x".repeat(33)]) {
            let expected = KNOWN.into_iter().enumerate().filter(|(_, known)| known.0 == name);
            assert!(entries(name.as_bytes()).eq(expected), "{name}");
        }
    }

    #[test]
    fn fields_are_those_of_the_rfc() {
        // B.1
        let path = [&[0, 0, 0x51, 0x0b][..], b"/index.html"].concat();
        assert_eq!(lines(&path).unwrap(), ":path=/index.html");
        // `a`, Huffman-coded, as name and as value.
        assert_eq!(lines(&[0, 0, 0x29, 0x1f, 0x81, 0x1f]).unwrap(), "a=a");
    }

    #[test]
    fn the_base_is_anything_but_negative() {
        assert_eq!(lines(&[0, 5, 0xc1]).unwrap(), ":path=/");
        assert_eq!(lines(&[0, 0x7f, 1, 0xc1]).unwrap(), ":path=/");
        assert_eq!(lines(&[0, 0x80, 0xc1]), Err(Broken));
    }

    #[test]
    fn a_table_is_refused() {
        for block in [
            &[2, 0, 0x80][..], // a dynamic table entry
            &[0, 0, 0x80],
            &[0, 0, 0x10],
            &[0, 0, 0x40, 0],
            &[0, 0, 0xff, 36], // an index out of range
            &[0, 0, 0x51, 5, b'/'],
            &[0],
        ] {
            assert_eq!(lines(block), Err(Broken), "{block:x?}");
        }
    }
}
