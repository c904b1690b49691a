//! Which requests a cache may serve, which responses it stores, and how long: HAProxy's rules, which are stricter than
//! those of RFC 9111. No clock, no I/O.

use http::cache_control::{Directive, directives, seconds};
use http::{Head, Version, list};
use sha2::{Digest as _, Sha256};

/// The cache key of a URL: a collision-resistant hash.
pub(crate) type Key = [u8; 32];

/// The key of some text.
pub(crate) fn digest(parts: &[&[u8]]) -> Key {
    parts.iter().fold(Sha256::new(), Sha256::chain_update).finalize().into()
}

/// The key of a request: its absolute URL, or `Host` combined with the target.
pub(crate) fn key(request: &Head) -> Key {
    let host = request.get(b"host").unwrap_or_default();
    let url = match request.target() {
        path if path.starts_with(b"/") => digest(&[b"https://", host, path]),
        url if is_url_of(host, url) => digest(&[url]),
        // If a rule has removed a path's first slash, the client can make the rest look like the URL of another site.
        other => digest(&[b"\n", host, b"\n", other]),
    };
    // A server may use a `Host` that a rule has added.
    request.all(b"host").skip(1).fold(url, |key, host| digest(&[&key[..], b"\n", host]))
}

/// Whether the target is an absolute URL of exactly this host.
fn is_url_of(host: &[u8], target: &[u8]) -> bool {
    let rest = target.strip_prefix(b"https://").or_else(|| target.strip_prefix(b"http://"));
    rest.and_then(|it| it.strip_prefix(host)).is_some_and(|path| path.starts_with(b"/"))
}

/// How a request uses a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The request only reads its URL.
    Read {
        /// The request may be served from the cache.
        lookup: bool,
        /// The response may be stored.
        store: bool,
    },
    /// The request invalidates its URL if it succeeds.
    Invalidate,
    /// The request bypasses the cache.
    None,
}

impl Purpose {
    /// Keeps the restrictions of an earlier `cache-use`, even if a rule has removed `Authorization` since.
    pub(crate) fn after(self, earlier: Self) -> Self {
        match (self, earlier) {
            (Self::Read { .. }, Self::None) => Self::None,
            (
                Self::Read { lookup, store },
                Self::Read { lookup: earlier_lookup, store: earlier_store },
            ) => Self::Read { lookup: lookup && earlier_lookup, store: store && earlier_store },
            _ => self,
        }
    }
}

/// Decides how a request uses a cache.
pub(crate) fn purpose(request: &Head) -> Purpose {
    // A request that a rule has turned into a `GET` may still get a response that depends on its body.
    let method = match request.original_method() {
        b"GET" | b"HEAD" => request.method(),
        original => original,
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
            let no_store = directives(request).any(|it| it == Directive::NoStore);
            Purpose::Read { lookup: !wants_fresh(request), store: method == b"GET" && !no_store }
        }
        b"OPTIONS" | b"TRACE" | b"CONNECT" => Purpose::None,
        _ => Purpose::Invalidate,
    }
}

/// Whether the client demands a response from the server, or restricts its age.
fn wants_fresh(request: &Head) -> bool {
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

/// Whether the response is marked as not for other clients, or has nothing that allows caching, like most personal
/// pages.
pub(crate) fn is_private(response: &Head, now: u64) -> bool {
    freshness(response, u64::MAX, now, false).is_none()
}

/// Whether the response is marked as `public`.
pub(crate) fn is_public(response: &Head) -> bool {
    directives(response).any(|it| it == Directive::Public)
}

/// Whether the response may be shared although its request was authenticated (RFC 9111, section 3.5).
pub(crate) fn allows_sharing(response: &Head) -> bool {
    use Directive::{MustRevalidate, Public, SharedMaxAge};
    directives(response).any(|it| matches!(it, Public | SharedMaxAge(_) | MustRevalidate))
}

/// The age and remaining lifetime of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Freshness {
    /// Seconds that the response spent in other caches.
    pub age: u64,
    /// The remaining lifetime in seconds.
    pub left: u64,
}

/// Whether a response may be stored, and how long, up to `max_age` seconds. `now` is in seconds since 1970.
/// `shared_overrides`: an `s-maxage` after `max-age=0` overrides it.
pub(super) fn freshness(
    response: &Head,
    max_age: u64,
    now: u64,
    shared_overrides: bool,
) -> Option<Freshness> {
    if response.status() != 200 || has_pragma(response) {
        return None;
    }
    let (mut shared, mut private, mut is_forbidden) = (None, None, false);
    for directive in directives(response) {
        match directive {
            // Even if the directive names only some headers: storing the rest is not worth the effort.
            Directive::NoStore
            | Directive::NoCache(_)
            | Directive::Private(_)
            | Directive::Malformed => return None,
            Directive::SharedMaxAge(lifetime) => {
                shared = Some(lifetime.filter(|seconds| *seconds > 0)?);
                is_forbidden &= !shared_overrides;
            }
            Directive::MaxAge(Some(0)) => is_forbidden = true,
            Directive::MaxAge(lifetime) => private = Some(lifetime?),
            _ => {}
        }
    }
    if is_forbidden {
        return None;
    }
    let lifetime = match (shared.or(private), response.get(b"expires")) {
        (Some(lifetime), _) => Some(lifetime),
        (None, Some(date)) => {
            Some(http::date::read(date)?.checked_sub(now).filter(|seconds| *seconds > 0)?)
        }
        (None, None) if response.has(b"etag") || response.has(b"last-modified") => None,
        (None, None) => return None,
    };
    let age = match response.get(b"age") {
        None => 0,
        // HAProxy does not store a response with `Age: 0`.
        Some(age) => seconds(age).filter(|age| (1..=lifetime.unwrap_or(0)).contains(age))?,
    };
    Some(Freshness { age, left: lifetime.unwrap_or(max_age).min(max_age) })
}

/// When a response was last modified, in seconds since 1970; `now` if it has no date.
pub(super) fn modified(response: &Head, now: u64) -> u64 {
    let date = |name: &[u8]| response.get(name).and_then(http::date::read);
    date(b"last-modified").or_else(|| date(b"date")).unwrap_or(now)
}

/// Whether the client already has this response, so that a 304 suffices.
pub(crate) fn is_not_modified(request: &Head, response: &Head, modified: u64) -> bool {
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

    fn with(mut head: Head, headers: &[(&str, &str)]) -> Head {
        headers.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
        head
    }

    fn response(headers: &[(&str, &str)]) -> Head {
        with(Head::response(200, b"OK", Version::Http11), headers)
    }

    #[test]
    fn cacheability_and_lifetime_of_responses() {
        let freshness_of = |headers: &[(&str, &str)]| {
            freshness(&response(headers), 60, NOW, false).map(|result| (result.age, result.left))
        };
        let lifetime = |value: &str| freshness_of(&[("cache-control", value)]);
        for (value, left) in [
            ("max-age=10", 10),
            ("MAX-AGE=\"10\"", 10),
            ("max-age=9999999999999999999999", 60),
            ("max-age=10, s-maxage=20", 20),
            ("public, max-age=10, must-revalidate", 10),
            ("max-age=10, public; immutable", 10),
        ] {
            assert_eq!(lifetime(value), Some((0, left)), "{value}");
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
            assert_eq!(lifetime(value), None, "{value}");
        }
        let later = "Sun, 06 Nov 1994 08:49:57 GMT";
        assert_eq!(freshness_of(&[("expires", later)]), Some((0, 20)));
        assert_eq!(
            freshness_of(&[("expires", later), ("cache-control", "max-age=5")]),
            Some((0, 5))
        );
        assert_eq!(freshness_of(&[("expires", "0"), ("etag", "\"a\"")]), None);
        assert_eq!(freshness_of(&[("etag", "\"a\"")]), Some((0, 60)));
        assert_eq!(freshness_of(&[("last-modified", later), ("pragma", "no-cache")]), None);
        assert_eq!(freshness_of(&[]), None);
        for (age, expected) in [("5", Some((5, 10))), ("0", None), ("11", None), ("x", None)] {
            assert_eq!(
                freshness_of(&[("cache-control", "max-age=10"), ("age", age)]),
                expected,
                "{age}"
            );
        }
        assert_eq!(freshness(&Head::response(404, b"", Version::Http11), 60, NOW, false), None);
    }

    #[test]
    fn a_target_cannot_produce_the_key_of_another_host() {
        let of = |host: &str, target: &str| {
            key(&with(Head::request(b"GET", target.as_bytes(), Version::Http11), &[("host", host)]))
        };
        assert_eq!(of("a.b", "https://a.b/x"), of("a.b", "/x"));
        for target in ["https://a.b/x", "x"] {
            assert_ne!(of("a", target), of("a.b", target), "{target}");
        }
    }

    #[test]
    fn purpose_of_requests() {
        let purpose_of = |method: &str, version, headers: &[(&str, &str)]| {
            let request = with(Head::request(method.as_bytes(), b"/", version), headers);
            purpose(&with(request, &[("host", "x")]))
        };
        use Version::{Http10, Http11};
        let fresh = [("cache-control", "no-cache")];
        assert_eq!(purpose_of("GET", Http11, &[]), Purpose::Read { lookup: true, store: true });
        assert_eq!(purpose_of("HEAD", Http11, &[]), Purpose::Read { lookup: true, store: false });
        assert_eq!(purpose_of("GET", Http11, &fresh), Purpose::Read { lookup: false, store: true });
        let no_store = [("cache-control", "max-stale=1, No-Store")];
        assert_eq!(
            purpose_of("GET", Http11, &no_store),
            Purpose::Read { lookup: false, store: false }
        );
        assert_eq!(purpose_of("GET", Http11, &[("authorization", "x")]), Purpose::None);
        assert_eq!(purpose_of("GET", Http10, &[]), Purpose::None);
        assert_eq!(purpose_of("OPTIONS", Http11, &[]), Purpose::None);
        assert_eq!(purpose_of("DELETE", Http11, &[("authorization", "x")]), Purpose::Invalidate);
        assert_eq!(purpose_of("GET", Http11, &[("host", "www.example.com/a")]), Purpose::None);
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
    fn conditional_requests() {
        let is_current = |own: &str, headers: &[(&str, &str)]| {
            let request = with(Head::request(b"GET", b"/", Version::Http11), headers);
            is_not_modified(&request, &response(&[("etag", own)]), NOW)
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
            assert_eq!(is_current("\"a\"", &[("if-none-match", tags)]), same, "{tags}");
            assert_eq!(is_current("W/\"a\"", &[("if-none-match", tags)]), same, "{tags}");
        }
        assert!(is_current("\"a,b\"", &[("if-none-match", "\"c\", \"a,b\"")]));
        let (at, before) = ("Sun, 06 Nov 1994 08:49:37 GMT", "Sun, 06 Nov 1994 08:49:36 GMT");
        assert!(is_current("", &[("if-modified-since", at)]));
        assert!(!is_current("", &[("if-modified-since", before)]));
        assert!(!is_current("", &[("if-modified-since", at), ("if-none-match", "\"b\"")]));
    }
}
