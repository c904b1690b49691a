//! `http-request auth-request`: a service of another backend decides whether a request may go on. It is
//! asked with the request's head, as single sign-on services expect it of their proxy.

use std::net::SocketAddr;
use std::sync::Arc;

use balance::hash::digest;
use haproxy_cfg::model::action::AuthRequest;
use haproxy_cfg::model::proxy::{ConnectionMode, Reuse};
use http::h1::{self, Framing};
use http::{Head, Version, list, url};
use proxy_io::clock;
use proxy_io::timer::Timer;
use proxy_transport::side::{Gone, Side, unless_gone};
use proxy_transport::transport::Stream;
use sample::Value;
use sample::variables::{Name, Scope};

use crate::body::flow::Halt;
use crate::rules::set_variable;
use crate::session::connection::{End, Session};
use crate::session::http::request::Rest;
use crate::session::http::send::Asked;
use crate::state::log::level;
use crate::state::{Counted, ProxyState, count};
use crate::txn::Transaction;
use crate::txn::local_response::Body;
use crate::upstream::private::OwnLinks;
use crate::upstream::{connect, fetch};

/// More than this of an answer is not passed on.
const LARGEST: usize = 1 << 20;

/// What concerns the body or the connection of one message alone.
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

/// What describes a resource, or asks for a part of it or for a newer one: the service has another one.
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

/// What says where a request came from or what it asks for, in ways that services know beside those that we
/// speak.
const ELSEWHERE: &[&[u8]] = &[
    b"forwarded",
    b"x-forwarded-port",
    b"x-forwarded-prefix",
    b"x-forwarded-scheme",
    b"x-forwarded-server",
    b"x-forwarded-ssl",
];

/// What only we may say of a request.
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

/// The answer of a service.
struct Judgement {
    head: Head,
    body: Body,
}

impl Session {
    /// Asks the service.
    ///
    /// # Errors
    /// It has refused, and the client gets its answer; or there is none, and the client gets an error.
    pub(crate) async fn authorize(&mut self, service: &AuthRequest) -> Result<(), End> {
        // Requests within a tunnel would go on unasked.
        if self.txn.request.method() == b"CONNECT" {
            self.letters(b"PR");
            return Err(self.error(405));
        }
        // The service would judge another page than the server sends.
        if !h1::is_unequivocal(&self.txn.request) {
            self.letters(b"PR");
            return Err(self.error(400));
        }
        self.txn.drops_trailers |= !service.taken.is_empty();
        let world = Arc::clone(&self.txn.world);
        // Who only tries a configuration asks nobody.
        let Some(back) = world.backend(&service.backend).filter(|_| !self.txn.leaves_out()) else {
            take(&service.taken, &Head::default(), &mut self.txn.request);
            return Ok(());
        };
        let proxy = self.txn.back.as_ref().unwrap_or(&self.txn.front);
        let may_leave = [back, proxy].iter().any(|it| it.config.options.abort_on_close);
        let client = may_leave.then_some((&mut self.client, Gone::Anyhow));

        let judging = judge(&self.txn, self.own.share(), service, back);
        let judged = unless_gone(client, judging).await;
        if let Some(served) = &self.txn.served {
            match &self.txn.back {
                Some(back) => served.goes_to(back, None),
                None => served.goes_on(),
            }
            served.outlive_server();
        }
        let Some(judged) = judged.filter(|_| !self.is_given_up()) else {
            self.halted(Halt::Client, b'R');
            return Err(End::Close);
        };
        let status = judged.as_ref().map_or(0, |it| it.head.status());
        let allowed = (200..300).contains(&status);
        let txn = &mut self.txn;
        txn.verdicts = digest((txn.verdicts, &service.backend, service.path.text(), status));
        // Nothing is left of what another service has said.
        txn.variables.get_mut().unset_all(Scope::Transaction, "auth_response_");
        tell(txn, "successful", Value::Bool(allowed));
        tell(txn, "code", Value::Int(status.into()));
        let judgement = match judged {
            Ok(judgement) => judgement,
            Err(letters) => {
                let why = String::from_utf8_lossy(&letters).into_owned();
                let text =
                    format!("auth-request: no response from backend {} ({why})", back.config.name);
                self.txn.world.logger().event(&self.txn.front.config.logs, level::ERROR, &text);
                if service.goes_on {
                    take(&service.taken, &Head::default(), &mut self.txn.request);
                    return Ok(());
                }
                self.letters(&letters);
                return Err(self.error(503));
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
                    txn.given.get_or_insert_default().add(name, value);
                }
            }
            return Ok(());
        }
        txn.response = judgement.head;
        self.judge_answer();
        self.letters(b"PR");
        Err(End::Answer(Some(judgement.body)))
    }
}

/// A request of our own, with all that the backend says about time-outs, retries and TLS. `links`: the client's,
/// which may log in with its connection to the service.
///
/// # Errors
/// There is no answer; the log's letters tell why.
async fn judge(
    asking: &Transaction,

    links: OwnLinks,
    service: &AuthRequest,
    back: &Arc<ProxyState>,
) -> Result<Judgement, [u8; 2]> {
    let mut txn = asking.of_question();
    txn.request = question(asking, service);
    txn.back = Some(Arc::clone(back));
    // It ends with the sessions of the service's server.
    txn.served.clone_from(&asking.served);
    let timer = Timer::for_session(txn.served.clone());
    let nobody = Side::new(Stream::silent());
    let mut own = Session::new(txn, nobody, timer, (None, None));
    own.own = links;
    let _session = Counted::begin(&back.back);
    let mut rest = Rest::default();
    // Their body may be empty, but its length is told (RFC 9110, section 8.6).
    if matches!(&*service.method, "POST" | "PUT" | "PATCH") {
        rest.body = Framing::Length(0);
    }
    let keep_server = back.config.options.connection == ConnectionMode::KeepAlive;
    let asked = own.ask(back, keep_server, &mut rest).await;
    let why = |own: &Session| {
        let [cause, phase, ..] = own.txn.record.termination;
        [cause, phase]
    };
    let Ok(Asked { mut link, slot, parsed, .. }) = asked else { return Err(why(&own)) };
    let limits = clock::span(back.config.timeouts.server);
    let reading = fetch::body(&mut link.side, parsed.framing, LARGEST, None);
    let read = own.timer.within(clock::now().saturating_add(limits), reading).await;
    let head = std::mem::take(&mut own.txn.response);
    let server = slot.as_ref().map(|slot| &slot.server().counters);
    for counters in [Some(&back.back), server].into_iter().flatten() {
        counters.response(head.status());
        count(&counters.requests_total);
    }
    let Ok(Ok(body)) = read else {
        own.letters(if read.is_err() { b"sD" } else { b"SD" });
        return Err(why(&own));
    };
    let may_stay = keep_server
        && parsed.keep_alive
        && (link.private || slot.is_some() && back.config.reuse != Reuse::Never)
        && link.side.input.is_empty()
        && parsed.framing != Framing::UntilClose
        && !matches!(link.side.stream, Stream::Http2(_));
    if may_stay {
        own.put_back(link, slot.as_ref(), back);
    } else {
        connect::let_end(link, slot, &own.txn, back, limits);
    }
    let mut head = head;
    let named = head.all(b"connection").collect::<Vec<_>>().join(&b',');
    head.retain(|name, _| !OWN.contains(&name) && !list::has(&named, name));
    Ok(Judgement { head, body })
}

/// What later rules can see, also those for the response.
fn tell(txn: &mut Transaction, what: &str, value: Value<'static>) {
    let name = format!("auth_response_{what}").into();
    set_variable(txn, &Name { scope: Scope::Transaction, name }, Some(value));
}

/// The head that the service gets: that of the request, and where it came from.
fn question(txn: &Transaction, service: &AuthRequest) -> Head {
    let request = &txn.request;
    let mut path = Vec::new();
    service.path.render(&txn.plain(), &mut path);
    let mut head = request.clone();
    head.set_version(Version::Http11);
    head.set_method(service.method.as_bytes());
    head.set_target(&path);
    // Services refuse a question without it. A server of HTTP/2 would get that of the URL.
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
    // For servers a URL that ends with its host means `/`.
    let uri: &[u8] = if url::implies_root(request) { b"/" } else { request.path_and_query() };
    say(b"x-forwarded-proto", scheme);
    say(b"x-forwarded-host", host);
    name_client(&mut head, txn.client.source, service.trusts);
    let scheme = head.get(b"x-forwarded-proto").unwrap_or(scheme);
    let host = head.get(b"x-forwarded-host").unwrap_or(host);
    let url = [scheme, b"://", host, uri].concat();
    // Always of this request: whoever could choose them would choose what is allowed.
    head.set(b"x-forwarded-method", request.method());
    head.set(b"x-forwarded-uri", uri);
    head.set(b"x-original-method", request.method());
    head.set(b"x-original-uri", uri);
    head.set(b"x-original-url", &url);
    head
}

/// Tells the client's address. Where a trusted proxy has told it, `source` is that proxy, whose network the service may
/// let in without a login.
fn name_client(head: &mut Head, source: Option<SocketAddr>, trusts: bool) {
    if !trusts {
        // Also for a client of a unix socket, which has no address.
        head.remove(b"x-forwarded-for");
        head.remove(b"x-real-ip");
    }
    // Only the service knows how much of such a list it believes.
    if let Some(client) = source.filter(|_| !head.has(b"x-forwarded-for")) {
        let client = client.ip().to_string();
        head.add(b"x-forwarded-for", client.as_bytes());
        if !head.has(b"x-real-ip") {
            head.add(b"x-real-ip", client.as_bytes());
        }
    }
}

/// The name as many servers see it: they make one variable of `x-user`, `x_user` and, with PHP, `x.user`.
fn plain(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter()
        .map(|byte| if matches!(byte, b'_' | b'.') { b'-' } else { byte.to_ascii_lowercase() })
}

/// It is another spelling of a field that tells where a request came from, or what it asks for.
fn passes_for_ours(name: &[u8]) -> bool {
    TOLD.iter().chain(ELSEWHERE).any(|ours| name != *ours && plain(name).eq(plain(ours)))
}

/// It is one of these names, or begins like one that ends with `*`.
fn is_among(names: &[String], name: &[u8]) -> bool {
    let name: Vec<u8> = plain(name).collect();
    names.iter().any(|wanted| match wanted.strip_suffix('*') {
        Some(begin) => plain(begin.as_bytes()).eq(name.iter().copied().take(begin.len())),
        None => plain(wanted.as_bytes()).eq(name.iter().copied()),
    })
}

/// Gives the request these headers of the answer, and none that the client has made up.
fn take(names: &[String], answer: &Head, request: &mut Head) {
    let wanted = |name: &[u8]| is_among(names, name);
    request.retain(|name, _| !wanted(name));
    for index in 0..request.len() {
        // Another proxy on the way would take out what this names.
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
