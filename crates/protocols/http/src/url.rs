//! The request target and its parts, query parameters, and the normalizers of `http-request normalize-uri`.

use std::borrow::Cow;

use crate::Head;

/// The position of `://` in an absolute URL. One in a path or query does not count, even without a leading slash.
pub(crate) fn scheme_end(target: &[u8]) -> Option<usize> {
    let end = target.iter().position(|byte| matches!(byte, b':' | b'/' | b'?'))?;
    target[end..].starts_with(b"://").then_some(end)
}

/// The path and the query of a request's target, which may be a whole URL. `*` and `host:port` have none.
pub fn path_and_query(target: &[u8]) -> &[u8] {
    if target.first() == Some(&b'/') {
        return target;
    }
    let Some(scheme) = scheme_end(target) else { return b"" };
    let rest = &target[scheme + 3..];
    memchr::memchr2(b'/', b'?', rest).map_or(b"", |at| &rest[at..])
}

/// The path of a request's target, without the query.
pub fn path(target: &[u8]) -> &[u8] {
    let all = path_and_query(target);
    all.iter().position(|&byte| byte == b'?').map_or(all, |at| &all[..at])
}

/// The most bytes that all forms of one target may take. It bounds the memory and the time of their checks.
const FORMS_SIZE: usize = 64 << 10;
/// This many forms are allowed at any size: ordinary paths have no more, however long their query.
const FEW_FORMS: usize = 4;

/// The other targets that a server may interpret this one as: its path in normal form (RFC 3986, 6.2.2), without empty
/// segments. There may be several, because servers disagree on whether `%2F` and `\` are slashes, on whether `;` starts
/// parameters of a segment, and on whether `..` removes an empty segment. `None`: they are too large to check.
pub fn normal_forms(target: &[u8]) -> Option<Vec<Vec<u8>>> {
    type Step = fn(&[u8]) -> Vec<u8>;
    const KEEP: Step = <[u8]>::to_vec;
    /// A server takes one step of each pair.
    const CHOICES: [[Step; 2]; 5] = [
        [KEEP, strip_parameters],
        [|path| decode(path, is_unreserved), |path| decode(path, is_path_byte)],
        [KEEP, |path| path.iter().map(|&byte| if byte == b'\\' { b'/' } else { byte }).collect()],
        [KEEP, strip_parameters],
        [
            |path| apply(["path-merge-slashes", "path-strip-dot", "path-strip-dotdot"], path),
            |path| apply(["path-strip-dot", "path-strip-dotdot", "path-merge-slashes"], path),
        ],
    ];
    fn apply(normalizers: [&str; 3], path: &[u8]) -> Vec<u8> {
        normalizers
            .iter()
            .fold(path.to_vec(), |path, how| normalize(&path, how, true).unwrap_or(path))
    }

    if is_normal(target) {
        return Some(Vec::new());
    }
    let mut paths = vec![path(target).to_vec()];
    for steps in CHOICES {
        for path in std::mem::take(&mut paths) {
            for next in steps.map(|step| step(&path)) {
                if !paths.contains(&next) {
                    paths.push(next);
                }
            }
            if paths.len() > FEW_FORMS && paths.len() * target.len() > FORMS_SIZE {
                return None;
            }
        }
    }
    Some(paths.iter().map(|path| replace_path(target, path)).filter(|it| it != target).collect())
}

/// The target without the parameters of its path's segments, and otherwise as it is. `None`: it has none.
pub fn without_parameters(target: &[u8]) -> Option<Vec<u8>> {
    let path = path(target);
    let with_semicolons = escapes(path, false, |out, escape, byte| {
        out.extend_from_slice(if byte == b';' { b";" } else { escape });
    })?;
    let stripped = strip_parameters(&with_semicolons);
    (stripped != path).then(|| replace_path(target, &stripped))
}

/// Whether the path has a `..` segment in any spelling, and so may leave the directory that it starts with.
pub fn has_parent_segment(target: &[u8]) -> bool {
    let decoded = decode(path(target), is_path_byte);
    let mut segments = decoded.split(|byte| matches!(byte, b'/' | b'\\'));
    segments.any(|segment| matches!(segment, [b'.', b'.'] | [b'.', b'.', b';', ..]))
}

/// Whether the target has no other [forms](normal_forms).
pub fn is_normal(target: &[u8]) -> bool {
    let path = path(target);
    !(0..path.len()).any(|at| match path[at..] {
        [b';' | b'\\', ..] | [b'/', b'/', ..] | [b'/', b'.'] | [b'/', b'.', b'.'] => true,
        [b'/', b'.', b'/', ..] | [b'/', b'.', b'.', b'/', ..] => true,
        [b'%', high, low, ..] => {
            unescaped(high, low).is_some_and(|byte| is_path_byte(byte) || high.max(low) >= b'a')
        }
        _ => false,
    })
}

fn replace_path(target: &[u8], new: &[u8]) -> Vec<u8> {
    let start = target.len() - path_and_query(target).len();
    [&target[..start], new, &target[start + path(target).len()..]].concat()
}

/// Cuts each segment at its first `;`, as servlet containers do.
fn strip_parameters(path: &[u8]) -> Vec<u8> {
    let segments = path.split(|&byte| byte == b'/');
    let names = segments.filter_map(|segment| segment.split(|&byte| byte == b';').next());
    names.collect::<Vec<_>>().join(&b'/')
}

/// Decodes the escapes of these bytes, and puts the others into upper case.
fn decode(path: &[u8], decodes: fn(u8) -> bool) -> Vec<u8> {
    let write = |out: &mut Vec<u8>, escape: &[u8], byte| match decodes(byte) {
        true => out.push(byte),
        false => out.extend(escape.iter().map(u8::to_ascii_uppercase)),
    };
    escapes(path, false, write).unwrap_or_default()
}

/// Whether clients also send this byte of a path without an escape.
fn is_path_byte(byte: u8) -> bool {
    is_unreserved(byte) || b"/\\!$&'()*+,;=:@".contains(&byte)
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// The byte that two hexadecimal digits stand for.
fn unescaped(high: u8, low: u8) -> Option<u8> {
    Some((char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?) as u8)
}

/// The target without scheme and host, for a server that gets them in another way.
pub(crate) fn without_host(request: &Head) -> Cow<'_, [u8]> {
    let target = request.target();
    let rest: &[u8] = match request.path_and_query() {
        // `*`, or a path that a rule has left without its first slash. Sending `/` instead would name another resource.
        b"" if !target.is_empty() && scheme_end(target).is_none() => target,
        b"" if request.method() == b"OPTIONS" => b"*",
        b"" => b"/",
        path => path,
    };
    // A query alone is not a valid target.
    if rest.starts_with(b"?") {
        Cow::Owned([&b"/"[..], rest].concat())
    } else {
        Cow::Borrowed(rest)
    }
}

/// The scheme and authority of a target, if any. A target that is neither a path nor a URL has none, so a new path
/// replaces it.
fn authority(request: &Head) -> Vec<u8> {
    let target = request.target();
    match request.path_and_query().len() {
        0 if scheme_end(target).is_none() => Vec::new(),
        rest => target[..target.len() - rest].to_vec(),
    }
}

/// Whether the target is a URL that ends with its host, and so means `/`. For `OPTIONS` it means `*`.
pub fn implies_root(request: &Head) -> bool {
    request.path_and_query().is_empty()
        && request.method() != b"OPTIONS"
        && scheme_end(request.target()).is_some()
}

/// Sets the target, and updates `Host` if it is present and the target has a host.
pub fn set_uri(request: &mut Head, new: &[u8]) {
    request.set_whole_target(new);
    let position = request.headers().position(|(name, _)| name == b"host");
    if let Some((index, host)) = position.zip(host(request)) {
        request.replace(index, &host);
    }
}

/// The host that the target names, with its port.
pub fn host(request: &Head) -> Option<Vec<u8>> {
    let mut authority = authority(request);
    let scheme = authority.windows(3).position(|window| window == b"://")?;
    let user = authority.iter().rposition(|&byte| byte == b'@');
    Some(authority.split_off(user.map_or(scheme + 3, |at| at + 1)))
}

/// Call it after setting a header. If that is `Host`, updates the host in the target, which servers prefer.
pub fn follow_host(request: &mut Head, name: &[u8]) {
    if !name.eq_ignore_ascii_case(b"host") {
        return;
    }
    let Some(host) = request.get(b"host") else { return };
    let mut target = authority(request);
    let Some(scheme) = target.windows(3).position(|window| window == b"://") else { return };
    let rest = request.path_and_query();
    if host.is_empty() || host.iter().any(|byte| b"/?#@".contains(byte)) {
        // In the target, this host would change the path.
        target = if rest.starts_with(b"/") { Vec::new() } else { b"/".to_vec() };
    } else {
        let user = target.iter().rposition(|&byte| byte == b'@');
        target.truncate(user.map_or(scheme + 3, |at| at + 1));
        target.extend_from_slice(host);
    }
    target.extend_from_slice(rest);
    request.set_target(&target);
}

/// Whether a browser sends the request for a page of another site. `Sec-Fetch-Site` takes precedence, because an
/// earlier proxy may have changed `Host`.
pub fn is_cross_site(request: &Head) -> bool {
    if let Some(site) = request.get(b"sec-fetch-site") {
        return !matches!(site, b"same-origin" | b"none");
    }
    let Some(origin) = request.get(b"origin") else { return false };
    let authority = origin.windows(3).position(|part| part == b"://").map(|at| &origin[at + 3..]);
    // The origin `null` matches no host.
    authority.is_none() || authority != request.get(b"host")
}

/// The target with another path and query.
pub fn with_path_and_query(request: &Head, new: &[u8]) -> Vec<u8> {
    let mut target = authority(request);
    target.extend(new.starts_with(b"?").then_some(b'/'));
    target.extend_from_slice(new);
    target
}

/// The target with another path or another query; the other part stays.
pub fn with_path(request: &Head, path: Option<&[u8]>, query: Option<&[u8]>) -> Vec<u8> {
    let old = request.target();
    // A rule has left the path without its first slash.
    let is_bare =
        old != b"*" && scheme_end(old).is_none() && crate::h1::has_invalid_target_form(request);
    let old_path = if is_bare {
        old.split(|&byte| byte == b'?').next().unwrap_or_default()
    } else {
        request.path()
    };
    // Do not keep the old path, or a rule that looks paths up in a map would forward all unmapped ones.
    let is_emptied = path.unwrap_or(old_path).is_empty() && (is_bare || old.starts_with(b"/"));
    let path = if is_emptied { Some(&b"/"[..]) } else { path };
    let mut target = authority(request);
    target.extend_from_slice(path.unwrap_or(old_path));
    if target.is_empty() {
        // `*` and `host:port` have no query.
        return old.to_vec();
    }
    let before = request.query();
    if let Some(query) = query.or(before).filter(|it| before.is_some() || !it.is_empty()) {
        // Servers get an HTTP/2 URL without its host, and a query alone is not a valid target.
        target.extend(path.is_some_and(<[u8]>::is_empty).then_some(b'/'));
        target.push(b'?');
        target.extend_from_slice(query);
    }
    target
}

/// The parameters of a query in order, undecoded. The value is `None` without `=`. `delimiter` is usually `&`.
pub fn parameters(query: &[u8], delimiter: u8) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    query.split(move |&byte| byte == delimiter).filter(|part| !part.is_empty()).map(|part| {
        match part.iter().position(|&byte| byte == b'=') {
            Some(equal) => (&part[..equal], Some(&part[equal + 1..])),
            None => (part, None),
        }
    })
}

/// The undecoded value of the first parameter with this name.
pub fn parameter<'a>(query: &'a [u8], name: &[u8], delimiter: u8) -> Option<&'a [u8]> {
    parameters(query, delimiter).find(|(found, _)| *found == name)?.1
}

/// Applies a normalizer to a target without scheme and authority. `strong` is its option `strict` or `full`. `None`: a
/// strict normalizer found an invalid target, and the request gets a 400.
pub fn normalize(target: &[u8], how: &str, strong: bool) -> Option<Vec<u8>> {
    let hash = target.iter().position(|&byte| byte == b'#').unwrap_or(target.len());
    let question = target.iter().position(|&byte| byte == b'?').unwrap_or(target.len());
    let (path, rest) = target.split_at(question.min(hash));
    Some(match how {
        "fragment-strip" => target[..hash].to_vec(),
        "fragment-encode" => {
            let mut out = Vec::with_capacity(target.len() + 2);
            for &byte in target {
                if byte == b'#' { out.extend_from_slice(b"%23") } else { out.push(byte) }
            }
            out
        }
        "path-merge-slashes" => {
            let mut out = Vec::with_capacity(target.len());
            for &byte in path {
                if byte != b'/' || out.last() != Some(&b'/') {
                    out.push(byte);
                }
            }
            out.extend_from_slice(rest);
            out
        }
        "path-strip-dot" => [
            &segments(path, |out, segment| {
                if segment != b"." {
                    out.push(segment);
                }
                segment == b"."
            }),
            rest,
        ]
        .concat(),
        "path-strip-dotdot" => [
            &segments(path, |out, segment| {
                if segment != b".." {
                    out.push(segment);
                    return false;
                }
                match out.last() {
                    Some(before) if *before != b".." => _ = out.pop(),
                    _ if strong => {}
                    _ => out.push(segment),
                }
                true
            }),
            rest,
        ]
        .concat(),
        "percent-to-uppercase" => escapes(target, strong, |out, escape, _| {
            out.extend(escape.iter().map(u8::to_ascii_uppercase));
        })?,
        "percent-decode-unreserved" => escapes(target, strong, |out, escape, byte| {
            if is_unreserved(byte) {
                out.push(byte);
            } else {
                out.extend_from_slice(escape);
            }
        })?,
        "query-sort-by-name" if question < hash => {
            let mut parts: Vec<_> =
                target[question + 1..hash].split(|&byte| byte == b'&').collect();
            parts.sort_by_key(|part| part.split(|&byte| byte == b'=').next());
            [&target[..=question], &parts.join(&b'&'), &target[hash..]].concat()
        }
        _ => target.to_vec(),
    })
}

/// Rebuilds a path from the segments that `take` keeps. `take` returns whether a segment was a dot segment; if the last
/// one was, the path ends with a slash.
fn segments<'a>(
    path: &'a [u8],
    mut take: impl FnMut(&mut Vec<&'a [u8]>, &'a [u8]) -> bool,
) -> Vec<u8> {
    let Some(inner) = path.strip_prefix(b"/") else { return path.to_vec() };
    let mut out = Vec::new();
    let mut dots = false;
    for segment in inner.split(|&byte| byte == b'/') {
        dots = take(&mut out, segment);
    }
    if dots && out.last() != Some(&&b".."[..]) {
        out.push(b"");
    }
    [b"/", out.join(&b'/').as_slice()].concat()
}

/// Copies a target; `write` decides on each `%xx`.
fn escapes(
    target: &[u8],
    strict: bool,
    write: impl Fn(&mut Vec<u8>, &[u8], u8),
) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(target.len());
    let mut at = 0;
    while at < target.len() {
        if target[at] == b'%' {
            if let [_, high, low, ..] = target[at..]
                && let Some(byte) = unescaped(high, low)
            {
                write(&mut out, &target[at..at + 3], byte);
                at += 3;
                continue;
            }
            if strict {
                return None;
            }
        }
        out.push(target[at]);
        at += 1;
    }
    Some(out)
}

/// The host of a `Host` header: `www.example.com` of `www.example.com:8443`, `2001:db8::1` of `[2001:db8::1]:443`.
pub fn without_port(host: &str) -> &str {
    if let Some(address) = host.strip_prefix('[') {
        return address.split(']').next().unwrap_or(address);
    }
    match host.rsplit_once(':') {
        Some((name, port)) if !name.contains(':') && port.bytes().all(|b| b.is_ascii_digit()) => {
            name
        }
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_host_does_not_change_the_path() {
        for (before, host, after) in [
            ("https://u@a/b?c", "new:81", "https://u@new:81/b?c"),
            ("https://a/b?c", "new/admin?", "/b?c"),
            ("https://a?c", "", "/?c"),
            ("/b?c=http://a/", "new", "/b?c=http://a/"),
            ("a:443", "new", "a:443"),
        ] {
            let mut request = Head::request(b"GET", before.as_bytes(), crate::Version::Http11);
            request.add(b"host", host.as_bytes());
            follow_host(&mut request, b"Host");
            assert_eq!(request.target(), after.as_bytes(), "{before} {host}");
        }
    }

    #[test]
    fn parameters_are_found_undecoded() {
        assert_eq!(parameter(b"a=1&&b&c=x=y&a=2", b"a", b'&'), Some(&b"1"[..]));
        assert_eq!(parameter(b"a=1&&b&c=x=y&a=2", b"c", b'&'), Some(&b"x=y"[..]));
        assert_eq!(parameter(b"a=1&&b&c=x=y", b"b", b'&'), None);
        assert_eq!(parameter(b"a=1;b=2", b"b", b';'), Some(&b"2"[..]));
    }

    #[test]
    fn asterisk_and_authority_targets_get_no_query() {
        for (target, with_query) in
            [("/a?b", "/a?c"), ("http://h", "http://h?c"), ("*", "*"), ("h:443", "h:443")]
        {
            let method = if target == "h:443" { "CONNECT" } else { "GET" };
            let request =
                Head::request(method.as_bytes(), target.as_bytes(), crate::Version::Http11);
            assert_eq!(with_path(&request, None, Some(b"c")), with_query.as_bytes());
        }
    }

    #[test]
    fn all_normal_forms_are_listed() {
        for (target, wanted) in [
            ("/%61dmin", "/admin"),
            ("//admin?a=//%61", "/admin?a=//%61"),
            ("/x/../admin", "/admin"),
            ("/../.././admin/.", "/admin/"),
            ("/x/%2e%2E//%41/..", "/"),
            ("http://h//a/./b?c", "http://h/a/b?c"),
            ("/caf%c3%a9%zz%", "/caf%C3%A9%zz%"),
            ("/x/..%2Fadmin", "/admin"),
            ("/a%2Fb/../admin", "/admin /a/admin"),
            ("/./admin//../x", "/x /admin/x"),
            ("/;x/admin;y=1?a;b", "/admin?a;b"),
            ("/x/..;/admin", "/admin"),
            ("/x/..%3b/admin", "/x/..%3B/admin /x/..;/admin /admin"),
            ("/x\\..\\admin", "/admin"),
            ("/x/..%5cadmin", "/x/..%5Cadmin /x/..\\admin /admin"),
            ("/a;b%2Fc", "/a /a;b/c /a/c"),
            ("/%40admin", "/@admin"),
            ("/", ""),
            ("*", ""),
            ("/.well-known/a..b/.../%20%2561%C3%?//", ""),
        ] {
            let forms = normal_forms(target.as_bytes()).unwrap().join(&b' ');
            assert_eq!(String::from_utf8_lossy(&forms), wanted, "{target}");
            assert_eq!(is_normal(target.as_bytes()), wanted.is_empty(), "{target}");
        }
    }

    #[test]
    fn the_size_of_all_forms_is_bounded() {
        let forms =
            |start: &str, length| normal_forms(format!("{start}{}", "x".repeat(length)).as_bytes());
        let odd = r"/a;b%2Fc/d%3Be/f\g//../";
        assert!(forms(odd, 1000).is_some_and(|all| (9..=32).contains(&all.len())));
        assert_eq!(forms(odd, 15_000), None);
        assert_eq!(forms("/a%40b;jsessionid=1?q=", 100_000).map(|all| all.len()), Some(3));
        assert_eq!(forms("/a%2Fb//../", 15_000).map(|all| all.len()), Some(4));
    }

    #[test]
    fn parent_segments_are_found_in_every_spelling() {
        for path in ["/a/..", "/a/..;x/b", "/a/%2e%2e%3b/b", r"/a\..\b", "/a%5C..%2Fb"] {
            assert!(has_parent_segment(path.as_bytes()), "{path}");
        }
        for path in ["/a/...", "/a;../b", "/a..;/b", "/a?/../"] {
            assert!(!has_parent_segment(path.as_bytes()), "{path}");
        }
    }

    /// The examples of HAProxy's manual.
    #[test]
    fn normalizers() {
        for (how, strong, from, to) in [
            ("fragment-encode", false, "/#foo", Some("/%23foo")),
            ("fragment-strip", false, "/#foo", Some("/")),
            ("path-strip-dot", false, "/.", Some("/")),
            ("path-strip-dot", false, "/./bar/", Some("/bar/")),
            ("path-strip-dot", false, "/a/./a", Some("/a/a")),
            ("path-strip-dot", false, "/a/.?b/./c", Some("/a/?b/./c")),
            ("path-strip-dot", false, "/.well-known/", Some("/.well-known/")),
            ("path-strip-dotdot", false, "/foo/../", Some("/")),
            ("path-strip-dotdot", false, "/foo/../bar/", Some("/bar/")),
            ("path-strip-dotdot", false, "/foo/bar/../", Some("/foo/")),
            ("path-strip-dotdot", false, "/foo/bar/..", Some("/foo/")),
            ("path-strip-dotdot", false, "/../bar/", Some("/../bar/")),
            ("path-strip-dotdot", false, "/bar/../../", Some("/../")),
            ("path-strip-dotdot", false, "/foo//../", Some("/foo/")),
            ("path-strip-dotdot", false, "/foo/%2E%2E/", Some("/foo/%2E%2E/")),
            ("path-strip-dotdot", true, "/../bar/", Some("/bar/")),
            ("path-strip-dotdot", true, "/bar/../../", Some("/")),
            ("path-merge-slashes", false, "//", Some("/")),
            ("path-merge-slashes", false, "/foo//bar?a//b", Some("/foo/bar?a//b")),
            ("percent-decode-unreserved", false, "/%61dmin", Some("/admin")),
            ("percent-decode-unreserved", false, "/foo%3Fbar=baz", Some("/foo%3Fbar=baz")),
            ("percent-decode-unreserved", false, "/%%36%36", Some("/%66")),
            ("percent-decode-unreserved", true, "/%%36%36", None),
            ("percent-decode-unreserved", true, "/%ZZ", None),
            ("percent-to-uppercase", false, "/%6f", Some("/%6F")),
            ("percent-to-uppercase", false, "/%zz", Some("/%zz")),
            ("percent-to-uppercase", true, "/%zz", None),
            ("query-sort-by-name", false, "/?c=3&a=1&b=2", Some("/?a=1&b=2&c=3")),
            ("query-sort-by-name", false, "/?aaa=3&a=1&aa=2", Some("/?a=1&aa=2&aaa=3")),
            ("query-sort-by-name", false, "/?a=3&b=4&a=1&b=5&a=2", Some("/?a=3&a=1&a=2&b=4&b=5")),
        ] {
            let found = normalize(from.as_bytes(), how, strong);
            assert_eq!(found.as_deref(), to.map(str::as_bytes), "{how} {from}");
        }
    }
}
