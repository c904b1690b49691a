//! A cache must not lead around `auth-request`. A page from behind such a rule answers only requests that take the same
//! way as the one that fetched it, whatever the conditions of the rules look at.

use std::sync::Arc;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::action::Action;

use super::policy::{self, Key};
use crate::txn::Transaction;

/// How a request has come past `auth-request`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Way {
    guards: Guards,
    /// See [`Transaction::verdicts`].
    verdicts: u64,
    /// See [`site`].
    site: Option<Key>,
    backend: Arc<str>,
}

/// The names of the frontend and of the backend, if they have such a rule and the request has reached them. The rule's
/// condition does not count: it may spare one client and not the next.
type Guards = [Option<Arc<str>>; 2];

impl Way {
    /// Of a request that goes to `backend`. `None`: it has met no guard.
    pub(crate) fn of(txn: &Transaction, site: Option<Key>, backend: &Proxy) -> Option<Self> {
        let guards = guards(txn)?;
        Some(Self { guards, verdicts: txn.verdicts, site, backend: Arc::clone(&backend.name) })
    }
}

/// Behind a guard: a digest of `Host` and SNI. Servers may go by them, and no key holds SNI.
pub(crate) fn site(txn: &Transaction) -> Option<Key> {
    guards(txn)?;
    let host = txn.request.get(b"host").unwrap_or_default();
    let sni = txn.client.tls.as_ref().and_then(|it| it.sni.as_deref()).unwrap_or_default();
    Some(policy::digest(&[host, b"\n", sni.as_bytes()]))
}

fn guards(txn: &Transaction) -> Option<Guards> {
    // A `listen` section that serves itself is passed once.
    let back = txn.back.as_ref().filter(|back| !Arc::ptr_eq(back, &txn.front));
    let guards = [Some(&txn.front), back].map(|proxy| {
        let config = &proxy?.config;
        let asks = config.request_rules.iter().any(|it| matches!(it.action, Action::AskService(_)));
        asks.then(|| Arc::clone(&config.name))
    });
    guards.iter().any(Option::is_some).then_some(guards)
}
