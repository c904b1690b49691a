//! `http-request do-resolve`: an address for a name, into a variable.

use std::sync::Arc;

use haproxy_cfg::model::action::Action;
use sample::Value;

use crate::health::names;
use crate::rules::set_variable;
use crate::transaction::Transaction;

/// Looks the name up. Without an answer the variable stays as it was.
pub(crate) async fn name(action: &Action, name: String, txn: &mut Transaction) {
    let Action::Resolve { variable, resolvers, v6, .. } = action else { return };
    if txn.trace.is_some() {
        // Who only tries a configuration sends nothing.
        return;
    }
    let world = Arc::clone(&txn.world);
    let section = world.config.resolvers.iter().find(|section| section.name == *resolvers);
    let Some(section) = section else { return };
    if let Some(ip) = names::look_up(section, *v6 == Some(false), &name).await {
        set_variable(txn, variable, Some(Value::Address(ip)));
    }
}
