//! `http-request do-resolve`: resolves a name and stores the address in a variable.

use std::sync::Arc;

use haproxy_cfg::model::action::Action;
use proxy_io::clock::Millis;
use sample::Value;

use crate::state::sessions::Timer;
use crate::txn::Transaction;
use crate::txn::conditions::set_variable;

/// Resolves the name. Without a response in time, the variable is unchanged. A cancelled session does not wait.
pub(crate) async fn do_resolve(
    action: &Action,
    name: String,
    deadline: Millis,
    txn: &mut Transaction,
    timer: &mut Timer,
) {
    let Action::Resolve { variable, resolvers, v6, .. } = action else { return };
    if txn.skip_in_dry_run() {
        // A dry run sends no query.
        return;
    }
    let generation = Arc::clone(&txn.generation);
    let section = generation.config.resolvers.iter().find(|section| section.name == *resolvers);
    let (Some(section), Some(control)) = (section, generation.process.control) else { return };
    let query = control.resolve(section, *v6 == Some(false), &name);
    if let Ok(Some(ip)) = timer.within(deadline, query).await {
        set_variable(txn, variable, Some(Value::Address(ip)));
    }
}
