//! Finds requests whose host needs a client certificate that their connection has not presented. SNI selects the
//! `crt-list` line that verifies a client, but rules and servers use the host, and the client chooses both.

use http::{h1, url};
use proxy_transport::tls::Acceptor;
use sample::inputs::Tls;

use crate::state::Generation;
use crate::txn::Transaction;

/// Whether the request must get 421 (RFC 9110, section 7.4), after which a client may retry on a new connection.
pub(super) fn is_misdirected(txn: &Transaction) -> bool {
    let Some(session) = &txn.client.tls else { return false };
    let is_refused_in = |generation: &Generation| {
        generation.verifying_binds.iter().any(|state| {
            let listener = txn.front.listeners.iter().find(|it| it.id == txn.client.listener);
            listener.is_some_and(|it| it.is_bound_by(&state.bind))
                && state.tls.as_ref().is_some_and(|acceptor| !admits(acceptor, session, txn))
        })
    };
    // A line that was added since also applies to the last requests of a connection that cannot migrate.
    is_refused_in(&txn.generation)
        || txn.generation.process.newer(&txn.generation).is_some_and(|it| is_refused_in(&it))
}

fn admits(acceptor: &Acceptor, session: &Tls, txn: &Transaction) -> bool {
    let request = &txn.request;
    // Only the lenient parser accepts a request whose host a server may read differently.
    if txn.front.config.options.accept_invalid_request && !h1::has_unambiguous_target(request) {
        return false;
    }
    let admits = |host: &[u8]| acceptor.admits(session, &String::from_utf8_lossy(host));
    request.get(b"host").map_or_else(|| admits(&url::host(request).unwrap_or_default()), admits)
}
