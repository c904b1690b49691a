//! `http-request auth-request`: sends a subrequest to another backend, in a separate session.

use std::sync::Arc;

use haproxy_cfg::model::action::AuthRequest;
use haproxy_cfg::model::proxy::{ConnectionMode, Reuse};
use http::h1::Framing;
use proxy_io::clock;
use proxy_transport::side::{Gone, Side, unless_gone};
use proxy_transport::transport::Transport;
use sample::termination::{Cause, Phase, Termination};

use super::request::RequestState;
use super::send::ServerResponse;
use crate::filters::auth::{self, AuthResponse};
use crate::session::Session;
use crate::state::sessions::Timer;
use crate::state::{CountedSession, ProxyState, count};
use crate::txn::Transaction;
use crate::txn::termination::{Abort, Halt};
use crate::upstream::private::PrivateConnections;
use crate::upstream::{connect, fetch};

/// The maximum number of bytes of the service's response body that are passed on.
const MAX_BODY_SIZE: usize = 1 << 20;

impl Session {
    /// Asks an authorization service whether the request may continue.
    ///
    /// # Errors
    /// The request is denied, or the client has disconnected.
    pub(crate) async fn authorize(&mut self, service: &AuthRequest) -> Result<(), Abort> {
        let Some(back) = &auth::prepare(&mut self.txn, service)? else { return Ok(()) };
        let proxy = self.txn.back.as_ref().unwrap_or(&self.txn.front);
        let aborts_on_close = [back, proxy].iter().any(|it| it.config.options.abort_on_close);
        let client = aborts_on_close.then_some((&mut self.client, Gone::Always));

        let query = query_service(&self.txn, self.private_connections.share(), service, back);
        let outcome = unless_gone(client, query).await;
        if let Some(handle) = &self.txn.handle {
            match &self.txn.back {
                Some(back) => handle.set_target(back, None),
                None => handle.start_request(),
            }
            handle.clear_server_cancellation();
        }
        let Some(outcome) = outcome.filter(|_| !self.txn.is_stream_reset()) else {
            self.txn.record_halt(Halt::ClientAbort, Phase::Request);
            return Err(Abort::Close);
        };
        auth::apply(&mut self.txn, service, back, outcome)
    }
}

/// Sends the subrequest with the backend's timeouts, retries and TLS settings. `private_connections` are the client's,
/// because a login may be bound to its connection to the service.
///
/// # Errors
/// There is no response. The error is the termination state.
async fn query_service(
    parent: &Transaction,

    private_connections: PrivateConnections,
    service: &AuthRequest,
    back: &Arc<ProxyState>,
) -> Result<AuthResponse, Termination> {
    let mut txn = parent.for_subrequest();
    txn.request = auth::subrequest_head(parent, service);
    txn.back = Some(Arc::clone(back));
    // Shutting down the sessions of the service's server also ends the subrequest.
    txn.handle.clone_from(&parent.handle);
    let timer = Timer::for_session(txn.handle.clone());
    let no_client = Side::new(Transport::silent());
    let mut subsession = Session::new(txn, no_client, timer, (None, None));
    subsession.private_connections = private_connections;
    let _session = CountedSession::start(&back.back);
    let mut state = RequestState::default();
    // These methods declare a length even for an empty body (RFC 9110, section 8.6).
    if matches!(&*service.method, "POST" | "PUT" | "PATCH") {
        state.body = Framing::Length(0);
    }
    let keep_server = back.config.options.connection == ConnectionMode::KeepAlive;
    let sent = subsession.send_with_retries(back, keep_server, &mut state).await;
    let Ok(ServerResponse { mut connection, slot, parsed, .. }) = sent else {
        return Err(subsession.txn.record.termination);
    };
    let timeout = clock::span(back.config.timeouts.server);
    let reading = fetch::read_body(&mut connection.side, parsed.framing, MAX_BODY_SIZE, None);
    let read = subsession.timer.within(clock::now().saturating_add(timeout), reading).await;
    let head = std::mem::take(&mut subsession.txn.response);
    let server = slot.as_ref().map(|slot| &slot.server().counters);
    for counters in [Some(&back.back), server].into_iter().flatten() {
        counters.count_response(head.status());
        count(&counters.requests_total);
    }
    let Ok(Ok(body)) = read else {
        let cause = if read.is_err() { Cause::ServerTimeout } else { Cause::ServerAbort };
        subsession.txn.set_termination(cause, Phase::Data);
        return Err(subsession.txn.record.termination);
    };
    let is_reusable = keep_server
        && parsed.keep_alive
        && (connection.private || slot.is_some() && back.config.reuse != Reuse::Never)
        && connection.side.input.is_empty()
        && parsed.framing != Framing::UntilClose
        && !matches!(connection.side.transport, Transport::Multiplexed(_));
    if is_reusable {
        subsession.recycle_connection(connection, slot.as_ref(), back);
    } else {
        connect::linger_stream(connection, slot, &subsession.txn, back, timeout);
    }
    Ok(AuthResponse::new(head, body))
}
