//! Which requests a cache may answer, which responses it keeps, and how long: HAProxy's rules, which
//! are stricter than those of RFC 9111. No clock, no I/O.

use http::cache_control::{Directive, directives, seconds};
use http::{Head, Version, list};
use sha2::{Digest as _, Sha256};

/// What a URL is known by. Nobody can find another URL with the same one.
pub(crate) type Key = [u8; 32];

/// The key of some text.
pub(crate) fn digest(parts: &[&[u8]]) -> Key {
    parts.iter().fold(Sha256::new(), Sha256::chain_update).finalize().into()
}

/// The key of a request: its URL, or what `Host` and the target make together.
pub(crate) fn key(request: &Head) -> Key {
    let host = request.get(b"host").unwrap_or_default();
    let url = match request.target() {
        path if path.starts_with(b"/") => digest(&[b"https://", host, path]),
        url if is_url_of(host, url) => digest(&[url]),
        // Where a rule has taken a path's first slash, the client can make the rest look like the URL of another site.
        other => digest(&[b"\n", host, b"\n", other]),
    };
    // A server may go by a `Host` that a rule has added.
    request.all(b"host").skip(1).fold(url, |key, host| digest(&[&key[..], b"\n", host]))
}

/// The target is a whole URL of this very host.
fn is_url_of(host: &[u8], target: &[u8]) -> bool {
    let rest = target.strip_prefix(b"https://").or_else(|| target.strip_prefix(b"http://"));
    rest.and_then(|it| it.strip_prefix(host)).is_some_and(|path| path.starts_with(b"/"))
}

/// What a request means for a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It can be answered, and if `keep` its response can be kept.
    Read {
        /// An answer from the cache will do.
        answer: bool,
        /// The response may be kept.
        keep: bool,
    },
    /// It changes what the URL stands for, if it succeeds.
    Change,
    /// Nothing.
    None,
}

impl Purpose {
    /// What an earlier `cache-use` has ruled out stays so, also if a rule has taken `Authorization` away since.
    pub(crate) fn after(self, earlier: Self) -> Self {
        match (self, earlier) {
            (Self::Read { .. }, Self::None) => Self::None,
            (Self::Read { answer, keep }, Self::Read { answer: answered, keep: kept }) => {
                Self::Read { answer: answer && answered, keep: keep && kept }
            }
            _ => self,
        }
    }
}

/// What a request means for a cache.
pub(crate) fn purpose(request: &Head) -> Purpose {
    // What a rule has made a `GET` may still be answered by its body.
    let method = match request.asked_method() {
        b"GET" | b"HEAD" => request.method(),
        asked => asked,
    };
    match method {
        _ if request.version() < Version::Http11 => Purpose::None,
        // Sites whose rules remove `Host` would share their keys.
        _ if request.target().starts_with(b"/") && !request.has(b"host") => Purpose::None,
        // With a path in it, `Host` would make the key of another URL.
        _ if request.get(b"host").is_some_and(|host| host.iter().any(|it| b"/?#".contains(it))) => {
            Purpose::None
        }
        b"GET" | b"HEAD" if request.has(b"authorization") => Purpose::None,
        method @ (b"GET" | b"HEAD") => {
            let secret = directives(request).any(|it| it == Directive::NoStore);
            Purpose::Read { answer: !wants_news(request), keep: method == b"GET" && !secret }
        }
        b"OPTIONS" | b"TRACE" | b"CONNECT" => Purpose::None,
        _ => Purpose::Change,
    }
}

/// The client wants an answer from the server, or says how old one may be.
fn wants_news(request: &Head) -> bool {
    use Directive::{MaxAge, MaxStale, MinFresh, NoCache};
    if !request.has(b"cache-control") {
        return has_pragma(request);
    }
    directives(request).any(|it| matches!(it, NoCache(_) | MaxAge(_) | MaxStale | MinFresh))
}

/// `Pragma` has `no-cache`.
fn has_pragma(head: &Head) -> bool {
    head.all(b"pragma").any(|value| list::has(value, b"no-cache"))
}

/// The response says that it is not for other clients, or nothing that lets a cache keep it, as most personal pages do.
pub(crate) fn is_private(response: &Head, now: u64) -> bool {
    life(response, u64::MAX, now, false).is_none()
}

/// The response says that it is for all clients.
pub(crate) fn is_public(response: &Head) -> bool {
    directives(response).any(|it| it == Directive::Public)
}

/// How old a response is, and how long it can be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Life {
    /// Seconds that it spent in other caches.
    pub age: u64,
    /// Seconds from now.
    pub left: u64,
}

/// Whether a response may be kept, and how long, but no longer than `longest` seconds. `now`: seconds since
/// 1970. `overrules`: an `s-maxage` behind `max-age=0` does so.
pub(super) fn life(response: &Head, longest: u64, now: u64, overrules: bool) -> Option<Life> {
    if response.status() != 200 || has_pragma(response) {
        return None;
    }
    let (mut shared, mut private, mut is_forbidden) = (None, None, false);
    for directive in directives(response) {
        match directive {
            // Also where only some fields are meant: the others are not worth a second look.
            Directive::NoStore
            | Directive::NoCache(_)
            | Directive::Private(_)
            | Directive::Garbled => return None,
            Directive::SharedMaxAge(told) => {
                shared = Some(told.filter(|seconds| *seconds > 0)?);
                is_forbidden &= !overrules;
            }
            Directive::MaxAge(Some(0)) => is_forbidden = true,
            Directive::MaxAge(told) => private = Some(told?),
            _ => {}
        }
    }
    if is_forbidden {
        return None;
    }
    let told = match (shared.or(private), response.get(b"expires")) {
        (Some(told), _) => Some(told),
        (None, Some(date)) => {
            Some(http::date::read(date)?.checked_sub(now).filter(|seconds| *seconds > 0)?)
        }
        (None, None) if response.has(b"etag") || response.has(b"last-modified") => None,
        (None, None) => return None,
    };
    let age = match response.get(b"age") {
        None => 0,
        // HAProxy keeps none that says 0.
        Some(age) => seconds(age).filter(|age| (1..=told.unwrap_or(0)).contains(age))?,
    };
    Some(Life { age, left: told.unwrap_or(longest).min(longest) })
}

/// When a response was changed last, in seconds since 1970; `now` if it does not say so.
pub(super) fn modified(response: &Head, now: u64) -> u64 {
    let date = |name: &[u8]| response.get(name).and_then(http::date::read);
    date(b"last-modified").or_else(|| date(b"date")).unwrap_or(now)
}

/// The client has this response already: a 304 will do.
pub(crate) fn is_known(request: &Head, response: &Head, modified: u64) -> bool {
    if request.has(b"if-none-match") {
        let plain = |tag: &[u8]| tag.strip_prefix(b"W/").unwrap_or(tag).to_vec();
        let own = response.get(b"etag").map(plain);
        let mut tags =
            request.all(b"if-none-match").flat_map(list::values).filter(|tag| !tag.is_empty());
        return tags.any(|tag| tag == b"*" || own.as_ref().is_some_and(|own| *own == plain(tag)));
    }
    let since = request.get(b"if-modified-since").and_then(http::date::read);
    since.is_some_and(|since| modified <= since)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 784_111_777;

    fn with(mut head: Head, fields: &[(&str, &str)]) -> Head {
        fields.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
        head
    }

    fn response(fields: &[(&str, &str)]) -> Head {
        with(Head::response(200, b"OK", Version::Http11), fields)
    }

    #[test]
    fn what_is_kept_and_how_long() {
        let kept = |fields: &[(&str, &str)]| {
            life(&response(fields), 60, NOW, false).map(|life| (life.age, life.left))
        };
        let told = |value: &str| kept(&[("cache-control", value)]);
        for (value, left) in [
            ("max-age=10", 10),
            ("MAX-AGE=\"10\"", 10),
            ("max-age=9999999999999999999999", 60),
            ("max-age=10, s-maxage=20", 20),
            ("public, max-age=10, must-revalidate", 10),
            ("max-age=10, public; immutable", 10),
        ] {
            assert_eq!(told(value), Some((0, left)), "{value}");
        }
        for value in [
            "public",
            "max-age=0",
            "max-age=x",
            "max-age=",
            "max-age=0, s-maxage=10",
            "max-age=10, s-maxage=0",
            "max-age=10, private",
            "max-age=10, no-store",
            "max-age=10, no-store;",
            "max-age=10, private; must-revalidate",
            "max-age=10, must-revalidate no-cache",
            "max-age=10, no-cache=\"set-cookie\"",
        ] {
            assert_eq!(told(value), None, "{value}");
        }
        let later = "Sun, 06 Nov 1994 08:49:57 GMT";
        assert_eq!(kept(&[("expires", later)]), Some((0, 20)));
        assert_eq!(kept(&[("expires", later), ("cache-control", "max-age=5")]), Some((0, 5)));
        assert_eq!(kept(&[("expires", "0"), ("etag", "\"a\"")]), None);
        assert_eq!(kept(&[("etag", "\"a\"")]), Some((0, 60)));
        assert_eq!(kept(&[("last-modified", later), ("pragma", "no-cache")]), None);
        assert_eq!(kept(&[]), None);
        for (age, kept_as) in [("5", Some((5, 10))), ("0", None), ("11", None), ("x", None)] {
            assert_eq!(kept(&[("cache-control", "max-age=10"), ("age", age)]), kept_as, "{age}");
        }
        assert_eq!(life(&Head::response(404, b"", Version::Http11), 60, NOW, false), None);
    }

    #[test]
    fn no_target_has_the_key_of_another_host() {
        let of = |host: &str, target: &str| {
            key(&with(Head::request(b"GET", target.as_bytes(), Version::Http11), &[("host", host)]))
        };
        assert_eq!(of("a.b", "https://a.b/x"), of("a.b", "/x"));
        for target in ["https://a.b/x", "x"] {
            assert_ne!(of("a", target), of("a.b", target), "{target}");
        }
    }

    #[test]
    fn what_requests_mean() {
        let means = |method: &str, version, fields: &[(&str, &str)]| {
            let request = with(Head::request(method.as_bytes(), b"/", version), fields);
            purpose(&with(request, &[("host", "x")]))
        };
        use Version::{Http10, Http11};
        let fresh = [("cache-control", "no-cache")];
        assert_eq!(means("GET", Http11, &[]), Purpose::Read { answer: true, keep: true });
        assert_eq!(means("HEAD", Http11, &[]), Purpose::Read { answer: true, keep: false });
        assert_eq!(means("GET", Http11, &fresh), Purpose::Read { answer: false, keep: true });
        let secret = [("cache-control", "max-stale=1, No-Store")];
        assert_eq!(means("GET", Http11, &secret), Purpose::Read { answer: false, keep: false });
        assert_eq!(means("GET", Http11, &[("authorization", "x")]), Purpose::None);
        assert_eq!(means("GET", Http10, &[]), Purpose::None);
        assert_eq!(means("OPTIONS", Http11, &[]), Purpose::None);
        assert_eq!(means("DELETE", Http11, &[("authorization", "x")]), Purpose::Change);
        assert_eq!(means("GET", Http11, &[("host", "www.example.com/a")]), Purpose::None);
    }

    #[test]
    fn one_url_has_one_key() {
        let key = |target: &str, host: &str| {
            let request = Head::request(b"GET", target.as_bytes(), Version::Http11);
            super::key(&with(request, &[("host", host)]))
        };
        assert_eq!(key("/a?b", "x"), key("https://x/a?b", "x"));
        let different = [key("/a", "x"), key("/a", "y"), key("/a?", "x"), key("http://x/a", "x")];
        for (at, one) in different.iter().enumerate() {
            assert!(!different[at + 1..].contains(one));
        }
    }

    #[test]
    fn what_a_client_has_already() {
        let known = |own: &str, fields: &[(&str, &str)]| {
            let request = with(Head::request(b"GET", b"/", Version::Http11), fields);
            is_known(&request, &response(&[("etag", own)]), NOW)
        };
        for (tags, same) in [
            ("\"a\"", true),
            ("W/\"a\"", true),
            ("\"b\", \"a\"", true),
            ("*", true),
            ("\"b,*,c\"", false),
            ("a", false),
            ("", false),
        ] {
            assert_eq!(known("\"a\"", &[("if-none-match", tags)]), same, "{tags}");
            assert_eq!(known("W/\"a\"", &[("if-none-match", tags)]), same, "{tags}");
        }
        assert!(known("\"a,b\"", &[("if-none-match", "\"c\", \"a,b\"")]));
        let (at, before) = ("Sun, 06 Nov 1994 08:49:37 GMT", "Sun, 06 Nov 1994 08:49:36 GMT");
        assert!(known("", &[("if-modified-since", at)]));
        assert!(!known("", &[("if-modified-since", before)]));
        assert!(!known("", &[("if-modified-since", at), ("if-none-match", "\"b\"")]));
    }
}
