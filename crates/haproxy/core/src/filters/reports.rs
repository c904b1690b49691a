//! Built-in services: the statistics page and the metrics. Their reports are forwarded like a server's response, with
//! compression, bandwidth limits and timeouts.

use std::rc::Rc;
use std::sync::Arc;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::Stats;
use http::h1::Framing;
use http::{Head, Version};
use proxy_io::guarded::guarded;
use proxy_io::socket::Socket;
use proxy_select::stick::Data;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use sample::base64;

use super::script::filter;
use super::unless_rule_failed;
use crate::state::ProxyState;
use crate::state::control::{LocalBody, LocalResponse, REPORT_CHUNK_SIZE, Report};
use crate::state::sessions::Timer;
use crate::txn::conditions::{self, Received};
use crate::txn::termination::Abort;
use crate::txn::{Transaction, local_response};

/// A report that is to be sent as the response, with its head.
#[derive(Debug)]
struct PendingReport {
    head: Head,
    report: Box<dyn Report>,
}

/// The statistics page of this proxy, if the request is for it.
pub(crate) fn page_for<'a>(config: &'a Proxy, request: &Head) -> Option<&'a Stats> {
    config.stats.as_ref().filter(|settings| is_stats_request(settings, request))
}

/// Whether the statistics page waits for the body of this request. An unauthorized request is refused at once.
pub(crate) fn reads_body(settings: &Stats, txn: &Transaction) -> bool {
    txn.request.method() == b"POST" && is_authorized(settings, txn)
}

fn is_authorized(settings: &Stats, txn: &Transaction) -> bool {
    has_valid_credentials(settings, txn.request.get(txn.record.authorization_header()))
}

/// `use-service prometheus-exporter`
///
/// # Errors
/// The response is not a streamed report.
pub(crate) fn metrics(txn: &mut Transaction) -> Result<(), Abort> {
    txn.record.server = Some("<PROMEX>".into());
    let control = txn.generation.process.control.ok_or(Abort::Close)?;
    set_response(txn, control.metrics(&txn.request))
}

fn set_response(
    txn: &mut Transaction,
    LocalResponse { mut head, body }: LocalResponse,
) -> Result<(), Abort> {
    (txn.record.queue, txn.record.connect, txn.record.response) = (0, 0, 0);

    match body {
        LocalBody::Report(report) => {
            txn.extensions.insert(Box::new(Rc::new(PendingReport { head, report })));
            txn.is_report = true;
            Ok(())
        }
        LocalBody::Short(body) => {
            head.add(b"content-length", body.len().to_string().as_bytes());
            txn.response = head;
            Err(Abort::Respond(Some(body.into())))
        }
    }
}

/// Whether a request is for the statistics page: it reads it or posts a command, and its target starts with
/// `stats uri`.
pub(crate) fn is_stats_request(settings: &Stats, head: &Head) -> bool {
    matches!(head.method(), b"GET" | b"HEAD" | b"POST")
        && head.path_and_query().starts_with(settings.uri.as_bytes())
}

/// Whether the credentials match a user of `stats auth`, or there are no users. `login` is the value of the
/// authorization header.
pub(crate) fn has_valid_credentials(settings: &Stats, login: Option<&[u8]>) -> bool {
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
) -> Result<(), Abort> {
    if !is_authorized(settings, txn) {
        txn.count(Data::ErrorCount, 1);
        return Err(Abort::Respond(local_response::authenticate(txn, &settings.realm)));
    }
    let admin = settings
        .admin
        .iter()
        .any(|when| conditions::holds(when.as_ref(), txn, Received::default()));
    unless_rule_failed(txn)?;
    // A command runs at once, as it was received, so filters see it here. They see other requests on the way to the
    // report.
    let is_filtered = filter::are_active(txn) && txn.request.method() == b"POST";
    let command = is_filtered.then(|| txn.request.clone());
    if is_filtered {
        filter::filter_head(txn, timer, false, body.is_some_and(<[u8]>::is_empty)).await?;
        filter::filter_end(txn, false, body.unwrap_or_default())?;
    }
    let request = command.as_ref().unwrap_or(&txn.request);
    let control = txn.generation.process.control.ok_or(Abort::Close)?;
    let response = control.statistics_page(&txn.generation, &proxy.config, request, body, admin);
    set_response(txn, response.ok_or(Abort::Close)?)
}

/// Returns the report as if it came from a server.
pub(crate) fn report(txn: &mut Transaction, head_only: bool) -> Option<(Side, Framing)> {
    let pending = Rc::clone(txn.extensions.get::<Rc<PendingReport>>()?);
    txn.response.clone_from(&pending.head);
    let framing = match txn.request.version() {
        _ if head_only => Framing::None,
        Version::Http10 => Framing::UntilClose,
        _ => Framing::Chunked,
    };
    // A chunk can exceed `REPORT_CHUNK_SIZE` by its last object.
    let (ours, theirs) = Socket::pair(REPORT_CHUNK_SIZE + REPORT_CHUNK_SIZE / 4);
    if framing != Framing::None {
        let generation = Arc::clone(&txn.generation);
        // The task ends when our end of the pipe is dropped.
        let writing = async move { pending.report.send(&generation, theirs, framing).await };
        tokio::task::spawn_local(guarded(writing));
    }
    Some((Side::new(Transport::Plain(ours)), framing))
}

/// Whether `http-response` rules see the response: that of a server, or a report other than that of `stats uri`.
pub(crate) fn uses_response_rules(txn: &Transaction) -> bool {
    txn.extensions.get::<Rc<PendingReport>>().is_none_or(|it| it.report.applies_response_rules())
}

/// For a dry run: puts the head of the report into the transaction, and returns its whole body.
pub(crate) async fn render_whole(txn: &mut Transaction) -> Option<String> {
    let pending = txn.extensions.take::<Rc<PendingReport>>()?;
    txn.is_report = false;
    txn.response.clone_from(&pending.head);
    Some(pending.report.to_text(&txn.generation).await)
}
