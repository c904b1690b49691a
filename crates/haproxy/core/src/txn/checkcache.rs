//! `option checkcache`: a shared cache must not serve one client's cookie to others.

use http::Head;
use http::cache_control::{Directive, directives};

/// Whether the response sets a cookie and a cache may store it. As in HAProxy, a response without caching headers
/// passes.
pub(crate) fn leaks_cookie(request: &Head, response: &Head) -> bool {
    let sets_cookie = response.has(b"set-cookie") || response.has(b"set-cookie2");
    if !sets_cookie || has_plain_pragma(response) {
        return false;
    }
    let (mut is_cacheable, mut has_lifetime) =
        (is_cacheable_by_default(request, response), has_validator_or_expires(response));
    for directive in directives(response) {
        use Directive::{MaxAge, NoCache, NoStore, Private, Public, SharedMaxAge};
        match directive {
            Private(Some(fields)) | NoCache(Some(fields)) if !names_cookie(fields) => {}
            Private(_) | NoCache(_) | NoStore | MaxAge(Some(0)) | SharedMaxAge(Some(0)) => {
                return false;
            }
            MaxAge(_) | SharedMaxAge(_) => has_lifetime = true,
            Public => is_cacheable = true,
            _ => {}
        }
    }
    is_cacheable && has_lifetime
}

/// Whether the response has `Pragma: no-cache` as a whole value. Other caches may not find it in a list.
pub(crate) fn has_plain_pragma(response: &Head) -> bool {
    response.all(b"pragma").any(|value| value.eq_ignore_ascii_case(b"no-cache"))
}

/// Whether the response has a header from which a cache can estimate its lifetime.
pub(crate) fn has_validator_or_expires(response: &Head) -> bool {
    [&b"etag"[..], b"last-modified", b"expires"].iter().any(|name| response.has(name))
}

/// Whether the method and status make the response cacheable. With `public`, any response is, including a redirect.
pub(crate) fn is_cacheable_by_default(request: &Head, response: &Head) -> bool {
    // Downstream caches see the method from before `set-method`.
    matches!(request.original_method(), b"GET" | b"HEAD" | b"OPTIONS" | b"TRACE")
        && is_cacheable_status(response.status())
}

/// Whether this status is heuristically cacheable (RFC 9110, section 15.1).
pub(crate) fn is_cacheable_status(status: u16) -> bool {
    matches!(status, 200 | 203 | 204 | 206 | 300 | 301 | 404 | 405 | 410 | 414 | 501)
}

/// Whether the header list names `Set-Cookie`. `private="…"` and `no-cache="…"` keep only the named headers out of
/// caches.
fn names_cookie(fields: &[u8]) -> bool {
    let mut names = fields.split(|byte| b"\", \t".contains(byte));
    names.any(|name| name.to_ascii_lowercase().starts_with(b"set-cookie"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case was checked against HAProxy 2.6.12.
    #[test]
    fn detects_cacheable_cookies() {
        for (method, status, name, value, leaks) in [
            ("GET", 200, "x", "y", false),
            ("GET", 200, "cache-control", "max-age=10", true),
            ("GET", 200, "cache-control", "max-age=10, private", false),
            ("GET", 200, "cache-control", "public,max-age=0", false),
            ("GET", 200, "cache-control", "public", false),
            ("GET", 200, "cache-control", "s-maxage=10", true),
            ("GET", 200, "expires", "0", true),
            ("GET", 200, "etag", "x", true),
            ("GET", 404, "cache-control", "max-age=9", true),
            ("GET", 302, "cache-control", "max-age=9", false),
            ("GET", 302, "cache-control", "public, max-age=9", true),
            ("GET", 200, "cache-control", "no-cache=\"other\", max-age=9", true),
            ("GET", 200, "cache-control", "no-cache=\"Set-Cookie, other\", max-age=9", false),
            ("HEAD", 200, "cache-control", "max-age=9", true),
            ("POST", 200, "cache-control", "max-age=9", false),
            ("POST", 200, "cache-control", "public, max-age=9", true),
        ] {
            let mut request = Head::default();
            request.begin_request(method.as_bytes(), b"/", http::Version::Http11);
            let mut response = Head::default();
            response.begin_response(status, b"", http::Version::Http11);
            response.add(b"set-cookie", b"a=b");
            response.add(name.as_bytes(), value.as_bytes());
            assert_eq!(
                leaks_cookie(&request, &response),
                leaks,
                "{method} {status} {name}: {value}"
            );
            response.remove(b"set-cookie");
            assert!(!leaks_cookie(&request, &response));
        }
    }
}
