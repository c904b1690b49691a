//! Builds the proxy's own responses: error pages, redirects, `return` and `deny`.

use std::borrow::Cow;

use haproxy_cfg::model::action::{Content, Redirect, RedirectTo, Reply};
use http::{Head, Version, h1};
use sample::{Format, raw};

use super::conditions::{self, Received};
use super::{Transaction, pages};

/// The body of a local response. Its head is in [`Transaction::response`].
pub(crate) type Body = Vec<u8>;

/// Builds the response for a status from the backend's or frontend's `errorfile` and related keywords, or else the
/// built-in page. `None`: the connection closes without a response.
pub(crate) fn error(txn: &mut Transaction, status: u16) -> Option<Body> {
    let configured = |errors: &[(u16, Reply)]| {
        let (_, reply) = errors.iter().rev().find(|(of, _)| *of == status)?;
        (!matches!(reply.content, Content::Default)).then(|| reply.clone())
    };
    let back = txn.back.as_ref().and_then(|back| configured(&back.config.errors));
    match back.or_else(|| configured(&txn.front.config.errors)) {
        None => Some(page(&mut txn.response, status)),
        Some(custom) => {
            // Log the error's status, not that of a redirect to an error page.
            txn.record.status = status;
            reply(txn, &custom)
        }
    }
}

/// A built-in page.
pub(crate) fn page(head: &mut Head, status: u16) -> Body {
    if pages::page(status).is_none() {
        head.begin_response(status, http::reason(status).as_bytes(), Version::Http11);
        head.add(b"content-length", b"0");
        return Body::new();
    }
    let body = pages::body(status).into_bytes();
    let reason = pages::page(status).map_or("", |(reason, _)| reason);
    head.begin_response(status, reason.as_bytes(), Version::Http11);
    head.add(b"content-length", body.len().to_string().as_bytes());
    head.add(b"cache-control", b"no-cache");
    head.add(b"content-type", b"text/html");
    // The client has timed out, or does not speak HTTP.
    if matches!(status, 400 | 408) {
        head.add(b"connection", b"close");
    }
    body
}

/// Builds the response of `return`, `deny` or `http-error`. `None`: nothing is sent.
pub(crate) fn reply(txn: &mut Transaction, reply: &Reply) -> Option<Body> {
    let headers = |txn: &mut Transaction| -> Vec<_> {
        reply.headers.iter().map(|(name, format)| (name, text(txn, format, reply.status))).collect()
    };
    let body: Cow<'_, [u8]> = match &reply.content {
        Content::Default => return error(txn, reply.status),
        Content::Raw(raw) => {
            // Log the rule's status, whatever status the file has.
            txn.record.status = reply.status;
            // `/dev/null`: the connection closes without a response.
            return (!raw.is_empty()).then(|| from_errorfile(&mut txn.response, reply.status, raw));
        }
        Content::Redirect(location) => {
            let headers = headers(txn);
            let head = &mut txn.response;
            head.begin_response(
                reply.status,
                pages::redirect_reason(reply.status).as_bytes(),
                Version::Http11,
            );
            head.add(b"cache-control", b"no-cache");
            head.add(b"content-length", b"0");
            head.add(b"location", &raw::show(location.as_bytes()));
            for (name, value) in headers {
                head.add(name.as_bytes(), &value);
            }
            return Some(Body::new());
        }
        Content::Body(body) => Cow::Borrowed(body),
        Content::Format(format) => Cow::Owned(text(txn, format, reply.status)),
        Content::Empty => Cow::Borrowed(b""),
    };
    let headers = headers(txn);
    let head = &mut txn.response;
    head.begin_response(reply.status, http::reason(reply.status).as_bytes(), Version::Http11);
    for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
        head.add(name.as_bytes(), value);
    }
    if !matches!(reply.status, 100..=199 | 204 | 304) {
        head.add(b"content-length", body.len().to_string().as_bytes());
    }
    if let Some(kind) = reply.content_type.as_ref().filter(|_| !body.is_empty()) {
        head.add(b"content-type", &raw::show(kind.as_bytes()));
    }
    Some(body.into_owned())
}

/// Renders part of a response whose head does not exist yet. `%ST` is the status that it will have.
fn text(txn: &mut Transaction, format: &Format, status: u16) -> Vec<u8> {
    let logged = std::mem::replace(&mut txn.record.status, status);
    let mut text = Vec::new();
    format.render(&txn.plain_inputs(), &mut text);
    txn.record.status = logged;
    text
}

/// Parses a complete response that was read from a file.
fn from_errorfile(head: &mut Head, status: u16, raw: &[u8]) -> Body {
    let limits = h1::Limits { head: raw.len(), headers: 1000 };
    let Ok(Some(parsed)) = h1::parse_response(raw, head, b"GET", &limits, true) else {
        return page(head, status);
    };
    let (raw_head, body) = raw.split_at(parsed.length);
    let body = body.to_vec();
    // The parser removed `Connection: close`.
    let closes = |line: &[u8]| line.trim_ascii().eq_ignore_ascii_case(b"connection: close");
    if raw_head.split(|&byte| byte == b'\n').any(closes) {
        head.add(b"connection", b"close");
    }
    if !head.has(b"content-length") {
        head.remove(b"transfer-encoding");
        head.add(b"content-length", body.len().to_string().as_bytes());
    }
    body
}

/// Builds a Basic authentication challenge: 401, or 407 for a client that uses this frontend as its proxy.
pub(crate) fn authenticate(txn: &mut Transaction, realm: &str) -> Option<Body> {
    let (status, name): (_, &[u8]) = match txn.record.to_proxy {
        true => (407, b"proxy-authenticate"),
        false => (401, b"www-authenticate"),
    };
    let body = error(txn, status)?;
    txn.response.set(name, &raw::show(format!("Basic realm=\"{realm}\"").as_bytes()));
    Some(body)
}

/// A server's `redir`: redirects the client to that server's prefix.
pub(crate) fn server_redirect(txn: &mut Transaction, prefix: &str) -> Body {
    // `//a` would name a host.
    let prefix = if prefix == "/" { "" } else { prefix };
    let location = [&*raw::show(prefix.as_bytes()), txn.request.path_and_query()].concat();
    let head = &mut txn.response;
    head.begin_response(302, pages::redirect_reason(302).as_bytes(), Version::Http11);
    head.add(b"cache-control", b"no-cache");
    head.add(b"content-length", b"0");
    head.add(b"location", &location);
    head.add(b"connection", b"close");
    Body::new()
}

/// Builds the response of `redirect`. `None`: the location is empty, and `ignore-empty` skips the rule.
pub(crate) fn redirect(
    txn: &mut Transaction,
    rule: &Redirect,
    received: Received<'_>,
) -> Option<Body> {
    let mut location = Vec::new();
    let request = &txn.request;
    match &rule.to {
        RedirectTo::Location(format) => {
            format.render(&received.inputs(txn), &mut location);
            if location.is_empty() && rule.ignore_empty {
                return None;
            }
            if let Some(query) = request.query().filter(|it| rule.keep_query && !it.is_empty()) {
                location.push(if location.contains(&b'?') { b'&' } else { b'?' });
                location.extend_from_slice(query);
            }
        }
        RedirectTo::Prefix(format) => {
            format.render(&received.inputs(txn), &mut location);
            if location == b"/" {
                location.clear();
            }
        }
        RedirectTo::Scheme(format) => {
            format.render(&received.inputs(txn), &mut location);
            location.extend_from_slice(b"://");
            location.extend_from_slice(request.get(b"host").unwrap_or_default());
        }
    }
    if !matches!(rule.to, RedirectTo::Location(_)) {
        let path = Some(request.path()).filter(|path| !path.is_empty()).unwrap_or(b"/");
        location.extend_from_slice(path);
        if rule.append_slash && path.last() != Some(&b'/') {
            location.push(b'/');
        }
        if let Some(query) = request.query().filter(|_| !rule.drop_query) {
            location.push(b'?');
            location.extend_from_slice(query);
        }
    }
    let text = |format| conditions::text(format, txn, received);
    let cookie = rule.cookie.as_ref().map(text);
    let headers: Vec<_> = rule.headers.iter().map(|(name, value)| (name, text(value))).collect();
    let head = &mut txn.response;
    head.begin_response(rule.code, pages::redirect_reason(rule.code).as_bytes(), Version::Http11);
    head.add(b"content-length", b"0");
    head.add(b"location", &location);
    for (name, value) in headers {
        head.add(name.as_bytes(), &value);
    }
    if matches!(rule.code, 302 | 303 | 307) {
        head.add(b"cache-control", b"no-cache");
    }
    if let Some(cookie) = cookie {
        head.add(b"set-cookie", &cookie);
    }
    Some(Body::new())
}
