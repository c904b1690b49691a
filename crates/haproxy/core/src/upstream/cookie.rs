//! `cookie`: persistence by a cookie that the server or the proxy sets.

use haproxy_cfg::model::server::{Cookie, CookieMode};
use http::Head;
use http::cache_control::{Directive, directives};
use proxy_io::clock;
use sample::raw;
use sample::termination::{RequestCookie, ResponseCookie};

use super::affinity::{Affinity, AffinityReason, PersistRule, is_up};
use crate::state::ProxyState;
use crate::txn::checkcache::{has_plain_pragma, has_validator_or_expires, is_cacheable_by_default};

/// The headers that set a cookie; the second is from RFC 2965.
const SET_COOKIE_HEADERS: [&[u8]; 2] = [b"set-cookie", b"set-cookie2"];

/// When the client's cookie was set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CookieDates {
    /// When it was first set (`maxlife`), in seconds since 1970.
    first: Option<u64>,
    /// The cookie must be set again to update its dates.
    refresh: bool,
}

/// Seconds since 1970.
fn now() -> u64 {
    clock::date(clock::now())
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// Seconds since a date.
fn age(date: Option<u64>) -> Option<u64> {
    date.map(|date| now().saturating_sub(date))
}

/// The parsed value of a client's cookie.
struct Value<'a> {
    /// The server's `cookie`.
    id: &'a [u8],
    /// When it was last set.
    last: Option<u64>,
    /// When it was first set.
    first: Option<u64>,
}

impl<'a> Value<'a> {
    fn read(cookie: &Cookie, text: &'a [u8]) -> Self {
        if cookie.mode == CookieMode::Prefix {
            let id = text.split(|&byte| byte == b'~').next().unwrap_or_default();
            return Self { id, last: None, first: None };
        }
        let mut parts = text.split(|&byte| byte == b'|');
        let id = parts.next().unwrap_or_default();
        let mut date = || parts.next().and_then(read_date);
        Self { id, last: date(), first: date() }
    }

    /// The cookie's state, if it is beyond `maxidle` or `maxlife`.
    fn expired(&self, cookie: &Cookie) -> Option<RequestCookie> {
        let over = |limit: Option<std::time::Duration>, date: Option<u64>| {
            limit.is_some_and(|limit| age(date).is_some_and(|age| age > limit.as_secs()))
        };
        if over(cookie.max_idle, self.last) {
            return Some(RequestCookie::Expired);
        }
        over(cookie.max_life, self.first).then_some(RequestCookie::Old)
    }
}

/// Whether the proxy does more than read the cookie: responses may be changed, and the log shows its state.
pub(crate) fn is_managed(cookie: &Cookie) -> bool {
    cookie.mode != CookieMode::Passive || cookie.indirect
}

/// Reads a request's cookie, and removes it if servers must not see it. The cookie selects the server, unless a rule
/// has. Returns its dates, and its state for the log.
pub(crate) fn read(
    cookie: &Cookie,
    proxy: &ProxyState,
    affinity: &mut Affinity,
    request: &mut Head,
) -> (CookieDates, RequestCookie) {
    let dated = cookie.max_idle.is_some() || cookie.max_life.is_some();
    let undated = CookieDates { first: None, refresh: dated };
    let Some(value) = best_value(cookie, proxy, affinity, request).map(<[u8]>::to_vec) else {
        return (undated, RequestCookie::Absent);
    };
    hide(cookie, request);
    let value = Value::read(cookie, &value);
    if let Some(state) = value.expired(cookie) {
        return (undated, state);
    }
    let Value { id, last, first } = value;
    let refresh = (cookie.max_idle.is_some() != last.is_some())
        || (cookie.max_life.is_some() != first.is_some())
        || (cookie.max_idle.is_some() && age(last).is_some_and(|age| age >= 4));
    let dates = CookieDates { first, refresh };
    if affinity.server.is_some() || affinity.rule == Some(PersistRule::Ignore) {
        return (dates, RequestCookie::Unused);
    }
    // Several servers may share a value: take the first usable one.
    let mut named = matching_servers(cookie, proxy, id);
    let Some(first) = named.next() else { return (dates, RequestCookie::Invalid) };
    let server = std::iter::once(first).chain(named).find(|&index| affinity.can_use(proxy, index));
    affinity.server = server.map(|index| (index, AffinityReason::Cookie));
    (
        dates,
        if server.is_some_and(|index| is_up(proxy, index)) {
            RequestCookie::Valid
        } else {
            RequestCookie::Down
        },
    )
}

/// The indexes of the servers whose cookie is `id`.
fn matching_servers(cookie: &Cookie, proxy: &ProxyState, id: &[u8]) -> impl Iterator<Item = usize> {
    let is_number = id.len() == 16 && id.iter().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
    let digits = is_number.then(|| std::str::from_utf8(id).ok()).flatten();
    let number = digits.and_then(|it| u64::from_str_radix(it, 16).ok());
    let mut scratch = Vec::new();
    proxy.servers.iter().enumerate().filter_map(move |(index, server)| {
        let is_named = match &server.config.cookie {
            Some(own) => !id.is_empty() && *raw::show(own.as_bytes()) == *id,
            None => number.is_some() && server.dynamic_cookie(cookie, &mut scratch) == number,
        };
        is_named.then_some(index)
    })
}

/// The value of the cookie. If a browser sends several of that name: the first unexpired one that names a usable
/// server, or else any server.
fn best_value<'a>(
    cookie: &Cookie,
    proxy: &ProxyState,
    affinity: &Affinity,
    request: &'a Head,
) -> Option<&'a [u8]> {
    let all = request.all(b"cookie").flat_map(http::cookie::all);
    let name = &*raw::show(cookie.name.as_bytes());
    let mut values = all.filter(|it| it.name == name).map(|it| it.value);
    let first = values.next()?;
    let Some(second) = values.next() else { return Some(first) };
    let mut unusable = None;
    for value in [first, second].into_iter().chain(values) {
        let parsed = Value::read(cookie, value);
        if parsed.expired(cookie).is_some() {
            continue;
        }
        for index in matching_servers(cookie, proxy, parsed.id) {
            if affinity.can_use(proxy, index) {
                return Some(value);
            }
            unusable.get_or_insert(value);
        }
    }
    unusable.or(Some(first))
}

/// Removes what servers must not see from every `Cookie` header.
fn hide(cookie: &Cookie, request: &mut Head) {
    let name = &*raw::show(cookie.name.as_bytes());
    let mut emptied = false;
    rewrite_headers(request, b"cookie", |line| {
        let line = match cookie.mode {
            CookieMode::Prefix => http::cookie::replace(line, name, without_prefix),
            CookieMode::Insert if cookie.indirect => http::cookie::remove(line, name),
            _ => None,
        }?;
        emptied |= line.is_empty();
        Some(line)
    });
    if emptied {
        request.retain(|name, value| name != b"cookie" || !value.is_empty());
    }
}

/// The server's own value, which follows our prefix.
fn without_prefix(value: &[u8]) -> &[u8] {
    value.iter().position(|&byte| byte == b'~').map_or(value, |at| &value[at + 1..])
}

/// Replaces the value of each header of this name with the result of `new`, if there is one.
fn rewrite_headers(head: &mut Head, name: &[u8], mut new: impl FnMut(&[u8]) -> Option<Vec<u8>>) {
    let mut next = 0;
    loop {
        let found = head.headers().enumerate().skip(next).find(|(_, (header, _))| *header == name);
        let Some((index, (_, line))) = found else { return };
        if let Some(line) = new(line) {
            head.replace(index, &line);
        }
        next = index + 1;
    }
}

/// Sets, changes or removes the cookie of a response. `id` is the server's cookie value. Returns its state for the log.
pub(crate) fn write(
    cookie: &Cookie,
    (dates, affinity): (CookieDates, Affinity),
    id: Option<&str>,
    request: &Head,
    response: &mut Head,
) -> ResponseCookie {
    if affinity.rule == Some(PersistRule::Ignore) {
        return ResponseCookie::Absent;
    }
    let name = &*raw::show(cookie.name.as_bytes());
    let ours = |(header, line): (&[u8], &[u8])| {
        SET_COOKIE_HEADERS.contains(&header)
            && http::cookie::set_cookie(line).is_some_and(|set| set.name == name)
    };
    let is_persistent = affinity.server.is_some();
    let mut state = ResponseCookie::Absent;
    if response.headers().any(ours) {
        state = ResponseCookie::Provided;
        match (cookie.mode, id) {
            _ if cookie.preserve => return state,
            // The server's own cookie of this name would conflict with ours.
            (mode, _) if mode == CookieMode::Insert || is_persistent && cookie.indirect => {
                response.retain(|header, line| !ours((header, line)));
                state = ResponseCookie::Deleted;
            }
            (CookieMode::Rewrite | CookieMode::Prefix, Some(id)) => {
                let id = &*raw::show(id.as_bytes());
                let new = |line: &[u8]| {
                    let own = http::cookie::set_cookie(line).filter(|set| set.name == name)?;
                    let value = match cookie.mode {
                        CookieMode::Prefix => [id, b"~", own.value].concat(),
                        _ => id.to_vec(),
                    };
                    http::cookie::replace_set(line, &value)
                };
                for header in SET_COOKIE_HEADERS {
                    rewrite_headers(response, header, new);
                }
                state = ResponseCookie::Rewritten;
            }
            // The server has no cookie value, or this mode rewrites nothing.
            _ => {}
        }
    }
    if cookie.mode != CookieMode::Insert
        || (is_persistent && !dates.refresh)
        || (cookie.post_only && request.original_method() != b"POST")
    {
        return state;
    }
    let mut line = format!("{}={}", cookie.name, id.unwrap_or_default());
    if id.is_none() {
        line += "; Expires=Thu, 01-Jan-1970 00:00:01 GMT";
    } else if cookie.max_idle.is_some() || cookie.max_life.is_some() {
        line.push('|');
        write_date(now(), &mut line);
        if cookie.max_life.is_some() {
            line.push('|');
            write_date(dates.first.unwrap_or_else(now), &mut line);
        }
    }
    line += "; path=/";
    for domain in &cookie.domains {
        line += "; domain=";
        line += domain;
    }
    if cookie.http_only {
        line += "; HttpOnly";
    }
    if cookie.secure {
        line += "; Secure";
    }
    for attribute in &cookie.attributes {
        line += "; ";
        line += attribute;
    }
    let cacheable = cookie.no_cache && is_cacheable(request, response);
    response.add(b"set-cookie", &raw::show(line.as_bytes()));
    if cacheable {
        response.add(b"cache-control", b"private");
    }
    if is_persistent && id.is_some() { ResponseCookie::Updated } else { ResponseCookie::Inserted }
}

/// Whether a shared cache may store this response, and so give our cookie to other clients.
fn is_cacheable(request: &Head, response: &Head) -> bool {
    let (mut is_public, mut shared, mut any) = (false, None, None);
    for directive in directives(response) {
        match directive {
            // `private="a"` and `no-cache="a"` concern single headers: the response may be stored.
            Directive::Private(None) | Directive::NoCache(None) | Directive::NoStore => {
                return false;
            }
            Directive::Public => is_public = true,
            Directive::SharedMaxAge(seconds) => shared = shared.or(Some(seconds != Some(0))),
            Directive::MaxAge(seconds) => any = any.or(Some(seconds != Some(0))),
            _ => {}
        }
    }
    let may_guess =
        || (is_public || has_validator_or_expires(response)) && !has_plain_pragma(response);
    (is_public || is_cacheable_by_default(request, response))
        && shared.or(any).unwrap_or_else(may_guess)
}

/// Dates count in steps of 4 seconds, as five digits of 6 bits.
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

fn write_date(seconds: u64, out: &mut String) {
    for shift in [24, 18, 12, 6, 0] {
        out.push(char::from(DIGITS[(seconds >> 2 >> shift & 63) as usize]));
    }
}

fn read_date(text: &[u8]) -> Option<u64> {
    if text.len() != 5 {
        return None;
    }
    let digit = |byte: &u8| DIGITS.iter().position(|digit| digit == byte).map(|digit| digit as u64);
    let steps = text.iter().try_fold(0, |sum, byte| Some(sum << 6 | digit(byte)?))?;
    // The date has only 30 bits: the high bits come from the current time.
    Some((now() >> 32 << 32) | steps << 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_round_trip() {
        let mut text = String::new();
        let now = now();
        write_date(now, &mut text);
        assert_eq!(read_date(text.as_bytes()), Some(now >> 2 << 2));
        assert_eq!(read_date(b"abc"), None);
    }
}
