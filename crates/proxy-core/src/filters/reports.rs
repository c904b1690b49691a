//! Built-in services: the statistics page and the metrics. Their reports are forwarded like a server's response, with
//! compression, bandwidth limits and timeouts.

use std::rc::Rc;
use std::sync::Arc;

use balance::stick::Data;
use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::Stats;
use http::h1::Framing;
use http::{Head, Version};
use proxy_io::guarded::guarded;
use proxy_io::socket::Socket;
use proxy_transport::side::Side;
use proxy_transport::transport::Stream;
use sample::base64;

use super::script::filter;
use super::unless_rule_failed;
use crate::state::ProxyState;
use crate::state::control::{LocalBody, LocalResponse, PIECE, Report};
use crate::state::sessions::Timer;
use crate::txn::conditions::{self, Received};
use crate::txn::termination::End;
use crate::txn::{Transaction, local_response};

/// A report that is to be sent as the response, with its head.
#[derive(Debug)]
struct Reporting {
    head: Head,
    report: Box<dyn Report>,
}

/// The statistics page of this proxy, if the request is for it.
pub(crate) fn page_for<'a>(config: &'a Proxy, request: &Head) -> Option<&'a Stats> {
    config.stats.as_ref().filter(|settings| is_wanted(settings, request))
}

/// Whether the statistics page waits for the body of this request. An unauthorized request is refused at once.
pub(crate) fn reads_body(settings: &Stats, txn: &Transaction) -> bool {
    txn.request.method() == b"POST" && is_authorized(settings, txn)
}

fn is_authorized(settings: &Stats, txn: &Transaction) -> bool {
    knows_user(settings, txn.request.get(txn.record.login_field()))
}

/// `use-service prometheus-exporter`
///
/// # Errors
/// The response is not a streamed report.
pub(crate) fn metrics(txn: &mut Transaction) -> Result<(), End> {
    txn.record.server = Some("<PROMEX>".into());
    let control = txn.world.process.control.ok_or(End::Close)?;
    take(txn, control.metrics(&txn.request))
}

fn take(txn: &mut Transaction, LocalResponse { mut head, body }: LocalResponse) -> Result<(), End> {
    (txn.record.queue, txn.record.connect, txn.record.response) = (0, 0, 0);

    match body {
        LocalBody::Report(report) => {
            txn.extensions.insert(Box::new(Rc::new(Reporting { head, report })));
            txn.is_report = true;
            Ok(())
        }
        LocalBody::Short(body) => {
            head.add(b"content-length", body.len().to_string().as_bytes());
            txn.response = head;
            Err(End::Answer(Some(body.into())))
        }
    }
}

/// Whether a request is for the statistics page: it reads it or posts a command, and its target starts with
/// `stats uri`.
pub(crate) fn is_wanted(settings: &Stats, head: &Head) -> bool {
    matches!(head.method(), b"GET" | b"HEAD" | b"POST")
        && head.path_and_query().starts_with(settings.uri.as_bytes())
}

/// Whether the credentials match a user of `stats auth`, or there are no users. `login` is the value of the
/// authorization header.
pub(crate) fn knows_user(settings: &Stats, login: Option<&[u8]>) -> bool {
    let given = login.and_then(|value| {
        let (scheme, token) = http::list::values(value).next()?.split_at_checked(6)?;
        scheme.eq_ignore_ascii_case(b"basic ").then(|| base64(token.trim_ascii())).flatten()
    });
    let is_given = |(user, password): &(String, String)| {
        let known = format!("{user}:{password}");
        given.as_deref().is_some_and(|given| *given == *sample::raw::show(known.as_bytes()))
    };
    settings.users.is_empty() || settings.users.iter().any(is_given)
}

/// Responds to a request that the page's rules have allowed. `body` is the request body, if it is complete.
///
/// # Errors
/// The response is not a streamed report.
pub(crate) async fn statistics(
    txn: &mut Transaction,
    timer: &mut Timer,
    proxy: &ProxyState,
    settings: &Stats,
    body: Option<&[u8]>,
) -> Result<(), End> {
    if !is_authorized(settings, txn) {
        txn.count(Data::ErrorCount, 1);
        return Err(End::Answer(local_response::authenticate(txn, &settings.realm)));
    }
    let admin = settings
        .admin
        .iter()
        .any(|when| conditions::holds(when.as_ref(), txn, Received::default()));
    unless_rule_failed(txn)?;
    // A command runs at once, as it was received, so filters see it here. They see other requests on the way to the
    // report.
    let is_shown = filter::are_active(txn) && txn.request.method() == b"POST";
    let order = is_shown.then(|| txn.request.clone());
    if is_shown {
        filter::filter_head(txn, timer, false, body.is_some_and(<[u8]>::is_empty)).await?;
        filter::filter_end(txn, false, body.unwrap_or_default())?;
    }
    let request = order.as_ref().unwrap_or(&txn.request);
    let control = txn.world.process.control.ok_or(End::Close)?;
    let answer = control.statistics_page(&txn.world, &proxy.config, request, body, admin);
    take(txn, answer.ok_or(End::Close)?)
}

/// Returns the report as if it came from a server.
pub(crate) fn report(txn: &mut Transaction, head_only: bool) -> Option<(Side, Framing)> {
    let reporting = Rc::clone(txn.extensions.get::<Rc<Reporting>>()?);
    txn.response.clone_from(&reporting.head);
    let framing = match txn.request.version() {
        _ if head_only => Framing::None,
        Version::Http10 => Framing::UntilClose,
        _ => Framing::Chunked,
    };
    // A piece can exceed `PIECE` by the object that has filled it.
    let (ours, theirs) = Socket::pair(PIECE + PIECE / 4);
    if framing != Framing::None {
        let world = Arc::clone(&txn.world);
        // The task ends when our end of the pipe is dropped.
        let writing = async move { reporting.report.send(&world, theirs, framing).await };
        tokio::task::spawn_local(guarded(writing));
    }
    Some((Side::new(Stream::Plain(ours)), framing))
}

/// Whether `http-response` rules see the response: that of a server, or a report other than that of `stats uri`.
pub(crate) fn is_ruled(txn: &Transaction) -> bool {
    txn.extensions.get::<Rc<Reporting>>().is_none_or(|it| it.report.is_ruled())
}

/// For a dry run: puts the head of the report into the transaction, and returns its whole body.
pub(crate) async fn whole(txn: &mut Transaction) -> Option<String> {
    let reporting = txn.extensions.take::<Rc<Reporting>>()?;
    txn.is_report = false;
    txn.response.clone_from(&reporting.head);
    Some(reporting.report.whole(&txn.world).await)
}
