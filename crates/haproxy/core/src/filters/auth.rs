//! `http-request auth-request`: a service in another backend decides whether a request is allowed. It gets a subrequest
//! with the request's head, in the form that single sign-on services expect from a proxy.

use std::net::SocketAddr;
use std::sync::Arc;

use haproxy_cfg::model::action::AuthRequest;
use http::{Head, Version, h1, list, spelling, url};
use proxy_select::hash::digest;
use sample::Value;
use sample::termination::{Cause, Phase, Termination};
use sample::variables::{Name, Scope};

use crate::logger::level;
use crate::state::ProxyState;
use crate::txn::Transaction;
use crate::txn::conditions::set_variable;
use crate::txn::local_response::Body;
use crate::txn::termination::Abort;

/// Headers that concern only the body or the connection of one message.
const PER_MESSAGE_HEADERS: &[&[u8]] = &[
    b"connection",
    b"content-length",
    b"expect",
    b"http2-settings",
    b"keep-alive",
    b"proxy-connection",
    b"te",
    b"trailer",
    b"transfer-encoding",
    b"upgrade",
];

/// Headers that describe a resource, or make a request partial or conditional. They do not apply to the service's
/// resource.
const RESOURCE_HEADERS: &[&[u8]] = &[
    b"content-encoding",
    b"content-type",
    b"if-match",
    b"if-modified-since",
    b"if-none-match",
    b"if-range",
    b"if-unmodified-since",
    b"range",
];

/// Other headers from which services learn the origin or target of a request. The proxy does not set these.
const OTHER_FORWARDING_HEADERS: &[&[u8]] = &[
    b"forwarded",
    b"x-forwarded-port",
    b"x-forwarded-prefix",
    b"x-forwarded-scheme",
    b"x-forwarded-server",
    b"x-forwarded-ssl",
];

/// Headers about a request's origin and target that only the proxy may set.
const RESERVED_HEADERS: &[&[u8]] = &[
    b"x-forwarded-for",
    b"x-forwarded-host",
    b"x-forwarded-method",
    b"x-forwarded-proto",
    b"x-forwarded-uri",
    b"x-original-method",
    b"x-original-uri",
    b"x-original-url",
    b"x-real-ip",
    b"x-rewrite-url",
];

/// The response of an authentication service.
pub(crate) struct AuthResponse {
    head: Head,
    body: Body,
}

impl AuthResponse {
    /// Keeps a response without the headers that concern only its connection.
    pub(crate) fn new(mut head: Head, body: Body) -> Self {
        let named = head.all(b"connection").collect::<Vec<_>>().join(&b',');
        head.retain(|name, _| !PER_MESSAGE_HEADERS.contains(&name) && !list::has(&named, name));
        Self { head, body }
    }
}

/// The results of a request's subrequests. An extension of the transaction.
#[derive(Default)]
struct Subrequests {
    /// `give`: headers to add to the response, whatever produces it.
    response_headers: Head,
    /// A digest of the subrequests so far, each with the status of its response.
    results_digest: u64,
}

/// Checks that the service can authorize the request, and returns its backend. `None`: no subrequest is sent.
///
/// # Errors
/// The request is refused without a subrequest.
pub(crate) fn prepare(
    txn: &mut Transaction,
    service: &AuthRequest,
) -> Result<Option<Arc<ProxyState>>, Abort> {
    // Requests inside a tunnel would bypass the service.
    if txn.request.method() == b"CONNECT" {
        txn.set_termination(Cause::ProxyAbort, Phase::Request);
        return Err(txn.error(405));
    }
    // The service could authorize a different resource than the server sends.
    if !h1::has_unambiguous_target(&txn.request) {
        txn.set_termination(Cause::ProxyAbort, Phase::Request);
        return Err(txn.error(400));
    }
    let generation = Arc::clone(&txn.generation);
    // A dry run sends no subrequest.
    let Some(back) = generation.backend(&service.backend).filter(|_| !txn.skip_in_dry_run()) else {
        copy_to_request(&service.request_headers, &Head::default(), &mut txn.request);
        return Ok(None);
    };
    Ok(Some(Arc::clone(back)))
}

/// Applies the service's response, or the termination state of a subrequest that got none.
///
/// # Errors
/// The service has refused the request, and the client gets its response; or there is none, and the client gets an error.
pub(crate) fn apply(
    txn: &mut Transaction,
    service: &AuthRequest,
    back: &ProxyState,
    outcome: Result<AuthResponse, Termination>,
) -> Result<(), Abort> {
    let status = outcome.as_ref().map_or(0, |it| it.head.status());
    let allowed = (200..300).contains(&status);
    // Also after a refusal: with `continue`, the service may still have named the user.
    txn.record.has_credentials.set(true);
    let verdicts = &mut txn.extensions.get_or_default::<Subrequests>().results_digest;
    *verdicts = digest((*verdicts, &service.backend, service.path.text(), status));
    // Clear the variables from an earlier service.
    txn.variables.get_mut().unset_all(Scope::Transaction, "auth_response_");
    set_result_variable(txn, "successful", Value::Bool(allowed));
    set_result_variable(txn, "code", Value::Int(status.into()));
    let auth_response = match outcome {
        Ok(auth_response) => auth_response,
        Err(termination) => {
            let text = format!(
                "auth-request: no response from backend {} ({termination})",
                back.config.name
            );
            txn.generation.logger().event(&txn.front.config.logs, level::ERROR, &text);
            if service.continue_on_deny {
                copy_to_request(&service.request_headers, &Head::default(), &mut txn.request);
                return Ok(());
            }
            txn.set_termination(termination.cause, termination.phase);
            return Err(txn.error(503));
        }
    };
    for (name, value) in auth_response.head.headers() {
        let name = String::from_utf8_lossy(name).replace(['-', ':'], "_");
        set_result_variable(txn, &format!("header.{name}"), Value::Text(value.to_vec().into()));
    }
    if allowed || service.continue_on_deny {
        copy_to_request(&service.request_headers, &auth_response.head, &mut txn.request);
        for (name, value) in auth_response.head.headers() {
            if matches_any(&service.response_headers, name) && !RESOURCE_HEADERS.contains(&name) {
                txn.extensions.get_or_default::<Subrequests>().response_headers.add(name, value);
            }
        }
        return Ok(());
    }
    txn.response = auth_response.head;
    txn.count_server_status();
    txn.set_termination(Cause::ProxyAbort, Phase::Request);
    Err(Abort::Respond(Some(auth_response.body)))
}

/// Adds the headers of `give` to the response.
#[inline]
pub(crate) fn add_given_headers(txn: &mut Transaction) {
    if let Some(subrequests) = txn.extensions.get_mut::<Subrequests>() {
        for (name, value) in std::mem::take(&mut subrequests.response_headers).headers() {
            txn.response.add(name, value);
        }
    }
}

/// A digest of the subrequests so far and their results; 0 without any.
pub(super) fn results_digest(txn: &Transaction) -> u64 {
    txn.extensions.get::<Subrequests>().map_or(0, |it| it.results_digest)
}

/// Sets a `txn.auth_response_*` variable for later request and response rules.
fn set_result_variable(txn: &mut Transaction, what: &str, value: Value<'static>) {
    let name = format!("auth_response_{what}").into();
    set_variable(txn, &Name { scope: Scope::Transaction, name }, Some(value));
}

/// Builds the subrequest: the request's head, with headers about its origin and target.
pub(crate) fn subrequest_head(txn: &Transaction, service: &AuthRequest) -> Head {
    let request = &txn.request;
    let mut path = Vec::new();
    service.path.render(&txn.plain_inputs(), &mut path);
    let mut head = request.clone();
    head.set_version(Version::Http11);
    head.set_method(service.method.as_bytes());
    head.set_target(&path);
    // Services refuse a request without `Host`. An HTTP/2 server would get the host of the URL.
    if !head.has(b"host") {
        head.add(b"host", &url::host(request).unwrap_or_default());
    }
    let host = &head.get(b"host").unwrap_or_default().to_vec();
    head.retain(|name, _| {
        let trusted = service.trust_forwarded || !OTHER_FORWARDING_HEADERS.contains(&name);
        trusted
            && !PER_MESSAGE_HEADERS.contains(&name)
            && !RESOURCE_HEADERS.contains(&name)
            && name != b"x-rewrite-url"
    });
    head.retain(|name, _| !is_spoofed_forwarding_header(name));
    let mut set_header = |name: &[u8], value: &[u8]| {
        if !(service.trust_forwarded && head.has(name)) {
            head.set(name, value);
        }
    };
    let scheme: &[u8] = if txn.client.tls.is_some() { b"https" } else { b"http" };
    // Servers treat a URL without a path as `/`.
    let uri: &[u8] = if url::implies_root(request) { b"/" } else { request.path_and_query() };
    set_header(b"x-forwarded-proto", scheme);
    set_header(b"x-forwarded-host", host);
    set_client_address(&mut head, txn.client.source, service.trust_forwarded);
    let scheme = head.get(b"x-forwarded-proto").unwrap_or(scheme);
    let host = head.get(b"x-forwarded-host").unwrap_or(host);
    let url = [scheme, b"://", host, uri].concat();
    // Always overwrite these: a client that could choose them would choose what is allowed.
    head.set(b"x-forwarded-method", request.method());
    head.set(b"x-forwarded-uri", uri);
    head.set(b"x-original-method", request.method());
    head.set(b"x-original-uri", uri);
    head.set(b"x-original-url", &url);
    head
}

/// Sets the headers with the client's address. If a trusted proxy has set them, they are kept: `source` is then that
/// proxy, whose network the service may admit without a login.
fn set_client_address(head: &mut Head, source: Option<SocketAddr>, trusts: bool) {
    if !trusts {
        // Also for a client of a unix socket, which has no address.
        head.remove(b"x-forwarded-for");
        head.remove(b"x-real-ip");
    }
    // Do not append to an existing list: only the service knows how much of it to trust.
    if let Some(client) = source.filter(|_| !head.has(b"x-forwarded-for")) {
        let client = client.ip().to_string();
        head.add(b"x-forwarded-for", client.as_bytes());
        if !head.has(b"x-real-ip") {
            head.add(b"x-real-ip", client.as_bytes());
        }
    }
}

/// Whether `name` is another spelling of a header about a request's origin or target.
fn is_spoofed_forwarding_header(name: &[u8]) -> bool {
    RESERVED_HEADERS
        .iter()
        .chain(OTHER_FORWARDING_HEADERS)
        .any(|ours| name != *ours && spelling::is_same(name, ours))
}

/// Whether `name` matches one of `names`. A trailing `*` matches any suffix.
fn matches_any(names: &[String], name: &[u8]) -> bool {
    names.iter().any(|wanted| match wanted.strip_suffix('*') {
        Some(prefix) => {
            name.get(..prefix.len()).is_some_and(|it| spelling::is_same(it, prefix.as_bytes()))
        }
        None => spelling::is_same(name, wanted.as_bytes()),
    })
}

/// Copies these headers from the service's response to the request, and removes those that the client has sent.
fn copy_to_request(names: &[String], response: &Head, request: &mut Head) {
    if names.is_empty() {
        return;
    }
    let wanted = |name: &[u8]| matches_any(names, name);
    request.remove_matching(wanted);
    for (name, value) in response.headers().filter(|(name, _)| wanted(name)) {
        request.add(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_from_the_service_replace_all_spellings_from_the_client() {
        let sent = "GET / HTTP/1.1\r\nx-user: root\r\nx_user_groups: all\r\nx.user: root\r\n\
                    connection: x-user-mail, upgrade\r\nx-other: 1\r\n\r\n";
        let mut request = Head::default();
        h1::parse_request(sent.as_bytes(), &mut request, &h1::Limits::default(), false).unwrap();
        let mut response = Head::response(200, b"OK", Version::Http11);
        response.add(b"x-user-mail", b"a@example.com");
        response.add(b"set-cookie", b"a=b");
        copy_to_request(&["x-user*".to_owned()], &response, &mut request);
        let mut written = Vec::new();
        h1::write_head(&request, &mut written);
        assert_eq!(
            String::from_utf8_lossy(&written),
            "GET / HTTP/1.1\r\nconnection: upgrade\r\nx-other: 1\r\nx-user-mail: a@example.com\r\n\r\n"
        );
    }
}
