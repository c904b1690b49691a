//! What `stick` rules store in their tables: the keys of a client, and its server.

use std::sync::Arc;

use haproxy_cfg::model::stick::{StickKind, StickRule};
use sample::Found;

use crate::state::{ProxyState, ServerState, time};
use crate::txn::Transaction;
use crate::txn::conditions::{Received, applies};

/// A key, and the table that it is for.
pub(crate) type StickKey = (Arc<proxy_select::stick::Table>, proxy_select::stick::Key);

/// `stick store-response`: the keys under which the server is to be stored.
pub(crate) fn stick_keys(
    txn: &Transaction,
    back: &ProxyState,
    received: Received<'_>,
) -> Vec<StickKey> {
    let mut keys: Vec<StickKey> = Vec::new();
    for rule in &back.config.stick_rules {
        // Of the rules for one table the first with a key counts: the others are for clients without that key.
        if rule.kind == StickKind::StoreResponse
            && applies(&rule.when, txn, received)
            && let Some((table, key)) = stick_key(txn, back, rule, received)
            && !keys.iter().any(|(known, _)| Arc::ptr_eq(known, &table))
        {
            keys.push((table, key));
        }
    }
    keys
}

/// Stores the request's server under these keys.
pub(crate) fn store_server(txn: &Transaction, keys: Vec<StickKey>) {
    let Some(server) = txn.server.as_ref().filter(|server| !server.config.non_stick) else {
        return;
    };
    for (table, key) in keys {
        let address = address_in(&table, server);
        let name = address.as_ref().unwrap_or(&server.config.name);
        table.set_server(&key, name, server.config.id, time());
    }
}

/// The server's key in a table with `srvkey addr`, if it has an address.
pub(crate) fn address_in(
    table: &proxy_select::stick::Table,
    server: &ServerState,
) -> Option<Arc<str>> {
    let address = || server.address();
    let address = table.settings().by_address.then(address).flatten()?;
    let sign = if address.port() == 0 && server.port_or_offset() >= 0 { "+" } else { "" };
    Some(format!("{}:{sign}{}", address.ip(), server.port_or_offset()).into())
}

pub(crate) fn stick_key(
    txn: &Transaction,
    back: &ProxyState,
    rule: &StickRule,
    received: Received<'_>,
) -> Option<StickKey> {
    let table = match &rule.table {
        Some(name) => txn.generation.tables.get(&**name),
        None => back.table.as_ref(),
    }?;
    match rule.key.eval(&received.inputs(txn)) {
        Found::Value(value) => Some((Arc::clone(table), value.key(table.settings().kind)?)),
        _ => None,
    }
}
