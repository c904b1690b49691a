//! Parses the `Cookie` and `Set-Cookie` headers as HAProxy does: `;` and `,` end a cookie unless quoted, and names
//! that start with `$` are not cookies.

use std::ops::Range;

/// A cookie in a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cookie<'a> {
    pub name: &'a [u8],
    /// Includes any quotes.
    pub value: &'a [u8],
}

/// The cookies of a `Cookie` header, in order.
pub fn all(header: &[u8]) -> impl Iterator<Item = Cookie<'_>> {
    cookie_ranges(header).map(|ranges| ranges.cookie(header))
}

/// The value of the first cookie of that name in a `Cookie` header.
pub fn find<'a>(header: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    all(header).find(|cookie| cookie.name == name).map(|cookie| cookie.value)
}

/// A `Cookie` header without the cookies of that name, or `None` if it has none. The caller must remove the header if
/// the result is empty.
pub fn remove(header: &[u8], name: &[u8]) -> Option<Vec<u8>> {
    rewrite(header, name, |_| None)
}

/// A `Cookie` header with `new` applied to the value of each cookie of that name, or `None` if it has none.
pub fn replace(header: &[u8], name: &[u8], new: impl Fn(&[u8]) -> &[u8]) -> Option<Vec<u8>> {
    rewrite(header, name, |value| Some(new(value)))
}

/// The cookie that a `Set-Cookie` header sets.
pub fn set_cookie(header: &[u8]) -> Option<Cookie<'_>> {
    cookie_ranges(header)
        .next()
        .filter(|ranges| ranges.whole.start == 0)
        .map(|ranges| ranges.cookie(header))
}

/// A `Set-Cookie` header with a new cookie value and the same attributes.
pub fn replace_set(header: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let ranges = cookie_ranges(header).next().filter(|ranges| ranges.whole.start == 0)?;
    Some([&header[..ranges.value.start], value, &header[ranges.value.end..]].concat())
}

struct CookieRanges {
    /// The range between the surrounding delimiters.
    whole: Range<usize>,
    name: Range<usize>,
    value: Range<usize>,
}

impl CookieRanges {
    fn cookie<'a>(&self, header: &'a [u8]) -> Cookie<'a> {
        Cookie { name: &header[self.name.clone()], value: &header[self.value.clone()] }
    }
}

fn cookie_ranges(header: &[u8]) -> impl Iterator<Item = CookieRanges> {
    let mut next = 0;
    std::iter::from_fn(move || {
        while next < header.len() {
            let start = next;
            let end = start + end_of(&header[start..]);
            next = end + 1;
            let Some(equal) = header[start..end].iter().position(|&byte| byte == b'=') else {
                continue;
            };
            let equal = start + equal;
            let name = trimmed(header, start..equal);
            if !name.is_empty() && header[name.start] != b'$' {
                return Some(CookieRanges {
                    whole: start..end,
                    name,
                    value: trimmed(header, equal + 1..end),
                });
            }
        }
        None
    })
}

/// The end of the cookie at the start of `text`. Quotes count only in its value.
fn end_of(text: &[u8]) -> usize {
    // Most cookies have no quotes.
    let first = text.iter().position(|byte| matches!(byte, b';' | b',' | b'"'));
    let Some(first) = first else { return text.len() };
    if text[first] != b'"' {
        return first;
    }
    let (mut in_value, mut quoted, mut escaped) = (false, false, false);
    for (at, &byte) in text.iter().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' if in_value => quoted = !quoted,
            b';' | b',' if !quoted => return at,
            b'=' => in_value = true,
            _ => {}
        }
    }
    text.len()
}

fn trimmed(header: &[u8], range: Range<usize>) -> Range<usize> {
    let text = &header[range.clone()];
    let before = text.len() - text.trim_ascii_start().len();
    range.start + before..range.start + before + text.trim_ascii().len()
}

/// The end of the attributes, such as `$Path`, of the cookie that ends at `end` (RFC 2109, section 4.3.4).
fn end_of_attributes(header: &[u8], mut end: usize) -> usize {
    while let Some(rest) = header.get(end + 1..)
        && rest.trim_ascii_start().starts_with(b"$")
    {
        end += 1 + end_of(rest);
    }
    end
}

/// `new` maps the old value to the new one, or to `None` to remove the cookie.
fn rewrite(header: &[u8], name: &[u8], new: impl Fn(&[u8]) -> Option<&[u8]>) -> Option<Vec<u8>> {
    let mut out: Option<Vec<u8>> = None;
    let (mut copied, mut removed) = (0, false);
    for ranges in cookie_ranges(header).filter(|ranges| header[ranges.name.clone()] == *name) {
        let out = out.get_or_insert_with(|| Vec::with_capacity(header.len()));
        match new(&header[ranges.value.clone()]) {
            Some(value) => {
                out.extend_from_slice(&header[copied..ranges.value.start]);
                out.extend_from_slice(value);
                copied = ranges.value.end;
            }
            // Remove the preceding delimiter too.
            None => {
                out.extend_from_slice(
                    &header[copied..ranges.whole.start.saturating_sub(1).max(copied)],
                );
                (copied, removed) = (end_of_attributes(header, ranges.whole.end), true);
            }
        }
    }
    let mut out = out?;
    out.extend_from_slice(&header[copied..]);
    if removed {
        let start = out.iter().position(|byte| !matches!(byte, b';' | b',' | b' ' | b'\t'));
        out.drain(..start.unwrap_or(out.len()));
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_are_found() {
        let header = b"; a=b;  SRV = s1 ,q=\"x;y\\\";z\"; $Path=/; e=; =n; flag; a=2";
        let found: Vec<_> = all(header).map(|cookie| (cookie.name, cookie.value)).collect();
        let expected: [(&[u8], &[u8]); 5] =
            [(b"a", b"b"), (b"SRV", b"s1"), (b"q", b"\"x;y\\\";z\""), (b"e", b""), (b"a", b"2")];
        assert_eq!(found, expected);
        assert_eq!(find(header, b"a"), Some(&b"b"[..]));
        assert_eq!(find(header, b"srv"), None);
        for invalid in [&b""[..], b";", b"=", b",;=;", b"\"", b"a=\"", b"a=\"\\"] {
            assert!(all(invalid).count() <= 1);
        }
    }

    #[test]
    fn changing_one_cookie_preserves_the_others() {
        for (header, removed, replaced) in [
            ("S=1", "", "S=x"),
            ("S=1; a=b", "a=b", "S=x; a=b"),
            ("a=b; S=1", "a=b", "a=b; S=x"),
            ("a=b; S=1; c=d", "a=b; c=d", "a=b; S=x; c=d"),
            ("S=1; S=2; c=d;S=3", "c=d", "S=x; S=x; c=d;S=x"),
        ] {
            assert_eq!(remove(header.as_bytes(), b"S").as_deref(), Some(removed.as_bytes()));
            assert_eq!(
                replace(header.as_bytes(), b"S", |_| b"x").as_deref(),
                Some(replaced.as_bytes())
            );
        }
        assert_eq!(remove(b"a=b; SS=1", b"S"), None);
    }

    #[test]
    fn set_cookie_has_one_cookie() {
        let header = b"id=7; Path=/; HttpOnly";
        assert_eq!(set_cookie(header), Some(Cookie { name: b"id", value: b"7" }));
        assert_eq!(replace_set(header, b"s~7").as_deref(), Some(&b"id=s~7; Path=/; HttpOnly"[..]));
        assert_eq!(set_cookie(b"flag; Path=/"), None);
    }
}
