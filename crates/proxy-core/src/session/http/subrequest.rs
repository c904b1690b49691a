//! `http-request auth-request`: sends a subrequest to another backend, in a separate session.

use std::sync::Arc;

use haproxy_cfg::model::action::AuthRequest;
use haproxy_cfg::model::proxy::{ConnectionMode, Reuse};
use http::h1::Framing;
use proxy_io::clock;
use proxy_transport::side::{Gone, Side, unless_gone};
use proxy_transport::transport::Stream;

use super::request::Rest;
use super::send::Asked;
use crate::filters::auth::{self, Judgement};
use crate::session::Session;
use crate::state::sessions::Timer;
use crate::state::{Counted, ProxyState, count};
use crate::txn::Transaction;
use crate::txn::termination::{End, Halt};
use crate::upstream::private::OwnLinks;
use crate::upstream::{connect, fetch};

/// The most bytes of the service's response body that are passed on.
const LARGEST: usize = 1 << 20;

impl Session {
    /// Asks an authorization service whether the request may continue.
    ///
    /// # Errors
    /// The request is denied, or the client has disconnected.
    pub(crate) async fn authorize(&mut self, service: &AuthRequest) -> Result<(), End> {
        let Some(back) = &auth::begin(&mut self.txn, service)? else { return Ok(()) };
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
        let Some(judged) = judged.filter(|_| !self.txn.is_given_up()) else {
            self.txn.halted(Halt::Client, b'R');
            return Err(End::Close);
        };
        auth::apply(&mut self.txn, service, back, judged)
    }
}

/// Sends the subrequest with the backend's timeouts, retries and TLS settings. `private_connections` are the client's,
/// because a login may be bound to its connection to the service.
///
/// # Errors
/// There is no response. The error is the termination state.
async fn judge(
    asking: &Transaction,

    links: OwnLinks,
    service: &AuthRequest,
    back: &Arc<ProxyState>,
) -> Result<Judgement, [u8; 2]> {
    let mut txn = asking.of_question();
    txn.request = auth::question(asking, service);
    txn.back = Some(Arc::clone(back));
    // Shutting down the sessions of the service's server also ends the subrequest.
    txn.served.clone_from(&asking.served);
    let timer = Timer::for_session(txn.served.clone());
    let nobody = Side::new(Stream::silent());
    let mut own = Session::new(txn, nobody, timer, (None, None));
    own.own = links;
    let _session = Counted::begin(&back.back);
    let mut rest = Rest::default();
    // These methods declare a length even for an empty body (RFC 9110, section 8.6).
    if matches!(&*service.method, "POST" | "PUT" | "PATCH") {
        rest.body = Framing::Length(0);
    }
    let keep_server = back.config.options.connection == ConnectionMode::KeepAlive;
    let asked = own.send_with_retries(back, keep_server, &mut rest).await;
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
        own.txn.letters(if read.is_err() { b"sD" } else { b"SD" });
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
    Ok(Judgement::new(head, body))
}
