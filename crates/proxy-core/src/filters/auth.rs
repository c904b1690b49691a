//! `http-request auth-request`: a service in another backend decides whether a request is allowed. It gets a subrequest
//! with the request's head, in the form that single sign-on services expect from a proxy.

use std::net::SocketAddr;
use std::sync::Arc;

use balance::hash::digest;
use haproxy_cfg::model::action::AuthRequest;
use http::{Head, Version, h1, list, url};
use sample::Value;
use sample::variables::{Name, Scope};

use crate::state::ProxyState;
use crate::state::log::level;
use crate::txn::Transaction;
use crate::txn::conditions::set_variable;
use crate::txn::local_response::Body;
use crate::txn::termination::End;

/// Headers that concern only the body or the connection of one message.
const OWN: &[&[u8]] = &[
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
const OF_RESOURCE: &[&[u8]] = &[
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
const ELSEWHERE: &[&[u8]] = &[
    b"forwarded",
    b"x-forwarded-port",
    b"x-forwarded-prefix",
    b"x-forwarded-scheme",
    b"x-forwarded-server",
    b"x-forwarded-ssl",
];

/// Headers about a request's origin and target that only the proxy may set.
const TOLD: &[&[u8]] = &[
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
pub(crate) struct Judgement {
    head: Head,
    body: Body,
}

impl Judgement {
    /// Keeps a response without the headers that concern only its connection.
    pub(crate) fn new(mut head: Head, body: Body) -> Self {
        let named = head.all(b"connection").collect::<Vec<_>>().join(&b',');
        head.retain(|name, _| !OWN.contains(&name) && !list::has(&named, name));
        Self { head, body }
    }
}

/// The results of a request's subrequests. An extension of the transaction.
#[derive(Default)]
struct Subrequests {
    /// `give`: headers to add to the response, whatever produces it.
    given: Head,
    /// `take`: servers trust some headers, which the client must not send as trailers.
    drops_trailers: bool,
    /// A digest of the subrequests so far, each with the status of its response.
    verdicts: u64,
}

/// Checks that the service can authorize the request, and returns its backend. `None`: no subrequest is sent.
///
/// # Errors
/// The request is refused without a subrequest.
pub(crate) fn begin(
    txn: &mut Transaction,
    service: &AuthRequest,
) -> Result<Option<Arc<ProxyState>>, End> {
    // Requests inside a tunnel would bypass the service.
    if txn.request.method() == b"CONNECT" {
        txn.letters(b"PR");
        return Err(txn.error(405));
    }
    // The service could authorize a different resource than the server sends.
    if !h1::is_unequivocal(&txn.request) {
        txn.letters(b"PR");
        return Err(txn.error(400));
    }
    txn.extensions.get_or_default::<Subrequests>().drops_trailers |= !service.taken.is_empty();
    let world = Arc::clone(&txn.world);
    // A dry run sends no subrequest.
    let Some(back) = world.backend(&service.backend).filter(|_| !txn.leaves_out()) else {
        take(&service.taken, &Head::default(), &mut txn.request);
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
    judged: Result<Judgement, [u8; 2]>,
) -> Result<(), End> {
    let status = judged.as_ref().map_or(0, |it| it.head.status());
    let allowed = (200..300).contains(&status);
    let verdicts = &mut txn.extensions.get_or_default::<Subrequests>().verdicts;
    *verdicts = digest((*verdicts, &service.backend, service.path.text(), status));
    // Clear the variables from an earlier service.
    txn.variables.get_mut().unset_all(Scope::Transaction, "auth_response_");
    tell(txn, "successful", Value::Bool(allowed));
    tell(txn, "code", Value::Int(status.into()));
    let judgement = match judged {
        Ok(judgement) => judgement,
        Err(letters) => {
            let why = String::from_utf8_lossy(&letters).into_owned();
            let text =
                format!("auth-request: no response from backend {} ({why})", back.config.name);
            txn.world.logger().event(&txn.front.config.logs, level::ERROR, &text);
            if service.goes_on {
                take(&service.taken, &Head::default(), &mut txn.request);
                return Ok(());
            }
            txn.letters(&letters);
            return Err(txn.error(503));
        }
    };
    for (name, value) in judgement.head.fields() {
        let name = String::from_utf8_lossy(name).replace(['-', ':'], "_");
        tell(txn, &format!("header.{name}"), Value::Text(value.to_vec().into()));
    }
    if allowed || service.goes_on {
        take(&service.taken, &judgement.head, &mut txn.request);
        for (name, value) in judgement.head.fields() {
            if is_among(&service.given, name) && !OF_RESOURCE.contains(&name) {
                txn.extensions.get_or_default::<Subrequests>().given.add(name, value);
            }
        }
        return Ok(());
    }
    txn.response = judgement.head;
    txn.judge_answer();
    txn.letters(b"PR");
    Err(End::Answer(Some(judgement.body)))
}

/// Adds the headers of `give` to the response.
#[inline]
pub(crate) fn add_given_headers(txn: &mut Transaction) {
    if let Some(subrequests) = txn.extensions.get_mut::<Subrequests>() {
        for (name, value) in std::mem::take(&mut subrequests.given).fields() {
            txn.response.add(name, value);
        }
    }
}

/// Whether the trailers of the request must not be forwarded.
pub(crate) fn drops_trailers(txn: &Transaction) -> bool {
    txn.extensions.get::<Subrequests>().is_some_and(|it| it.drops_trailers)
}

/// A digest of the subrequests so far and their results; 0 without any.
pub(super) fn verdicts(txn: &Transaction) -> u64 {
    txn.extensions.get::<Subrequests>().map_or(0, |it| it.verdicts)
}

/// Sets a `txn.auth_response_*` variable for later request and response rules.
fn tell(txn: &mut Transaction, what: &str, value: Value<'static>) {
    let name = format!("auth_response_{what}").into();
    set_variable(txn, &Name { scope: Scope::Transaction, name }, Some(value));
}

/// Builds the subrequest: the request's head, with headers about its origin and target.
pub(crate) fn question(txn: &Transaction, service: &AuthRequest) -> Head {
    let request = &txn.request;
    let mut path = Vec::new();
    service.path.render(&txn.plain(), &mut path);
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
        let trusted = service.trusts || !ELSEWHERE.contains(&name);
        trusted && !OWN.contains(&name) && !OF_RESOURCE.contains(&name) && name != b"x-rewrite-url"
    });
    head.retain(|name, _| !passes_for_ours(name));
    let mut say = |name: &[u8], value: &[u8]| {
        if !(service.trusts && head.has(name)) {
            head.set(name, value);
        }
    };
    let scheme: &[u8] = if txn.client.tls.is_some() { b"https" } else { b"http" };
    // Servers treat a URL without a path as `/`.
    let uri: &[u8] = if url::implies_root(request) { b"/" } else { request.path_and_query() };
    say(b"x-forwarded-proto", scheme);
    say(b"x-forwarded-host", host);
    name_client(&mut head, txn.client.source, service.trusts);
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
fn name_client(head: &mut Head, source: Option<SocketAddr>, trusts: bool) {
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

/// A header name as many servers see it: they map `x-user`, `x_user` and, with PHP, `x.user` to one variable.
fn plain(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter()
        .map(|byte| if matches!(byte, b'_' | b'.') { b'-' } else { byte.to_ascii_lowercase() })
}

/// Whether `name` is another spelling of a header about a request's origin or target.
fn passes_for_ours(name: &[u8]) -> bool {
    TOLD.iter().chain(ELSEWHERE).any(|ours| name != *ours && plain(name).eq(plain(ours)))
}

/// Whether `name` matches one of `names`. A trailing `*` matches any suffix.
fn is_among(names: &[String], name: &[u8]) -> bool {
    let name: Vec<u8> = plain(name).collect();
    names.iter().any(|wanted| match wanted.strip_suffix('*') {
        Some(begin) => plain(begin.as_bytes()).eq(name.iter().copied().take(begin.len())),
        None => plain(wanted.as_bytes()).eq(name.iter().copied()),
    })
}

/// Copies these headers from the service's response to the request, and removes those that the client has sent.
fn take(names: &[String], answer: &Head, request: &mut Head) {
    let wanted = |name: &[u8]| is_among(names, name);
    request.retain(|name, _| !wanted(name));
    for index in 0..request.len() {
        // A later proxy would remove the headers that `Connection` lists.
        let Some((b"connection", value)) = request.fields().nth(index) else { continue };
        let named: Vec<_> = list::words(value).filter(|word| wanted(word)).collect();
        if !named.is_empty() {
            let rest = list::without(value, &named);
            request.replace(index, &rest);
        }
    }
    for (name, value) in answer.fields().filter(|(name, _)| wanted(name)) {
        request.add(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_gets_what_the_service_says_and_nothing_else_by_that_name() {
        let mut request = Head::request(b"GET", b"/", Version::Http11);
        let sent = [
            ("x-user", "root"),
            ("x_user_groups", "all"),
            ("x.user", "root"),
            ("connection", "x-user-mail, upgrade"),
            ("x-other", "1"),
        ];
        for (name, value) in sent {
            request.add(name.as_bytes(), value.as_bytes());
        }
        let mut answer = Head::response(200, b"OK", Version::Http11);
        answer.add(b"x-user-mail", b"a@example.com");
        answer.add(b"set-cookie", b"a=b");
        take(&["x-user*".to_owned()], &answer, &mut request);
        let mut written = Vec::new();
        h1::write_head(&request, &mut written);
        assert_eq!(
            String::from_utf8_lossy(&written),
            "GET / HTTP/1.1\r\nconnection: upgrade\r\nx-other: 1\r\nx-user-mail: a@example.com\r\n\r\n"
        );
    }
}
