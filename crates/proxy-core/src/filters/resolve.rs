//! `http-request do-resolve`: an address for a name, into a variable.

use std::sync::Arc;

use haproxy_cfg::model::action::Action;
use proxy_io::clock::Millis;
use sample::Value;

use crate::state::sessions::Timer;
use crate::txn::Transaction;
use crate::txn::conditions::set_variable;

/// Looks the name up. Without an answer in time the variable stays as it was. A session that is cut waits for none.
pub(crate) async fn name(
    action: &Action,
    name: String,
    deadline: Millis,
    txn: &mut Transaction,
    timer: &mut Timer,
) {
    let Action::Resolve { variable, resolvers, v6, .. } = action else { return };
    if txn.leaves_out() {
        // Who only tries a configuration sends nothing.
        return;
    }
    let world = Arc::clone(&txn.world);
    let section = world.config.resolvers.iter().find(|section| section.name == *resolvers);
    let (Some(section), Some(control)) = (section, world.process.control) else { return };
    let asking = control.resolve(section, *v6 == Some(false), &name);
    if let Ok(Some(ip)) = timer.within(deadline, asking).await {
        set_variable(txn, variable, Some(Value::Address(ip)));
    }
}
