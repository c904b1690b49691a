//! `http-request do-resolve`: an address for a name, into a variable.

use std::sync::Arc;

use haproxy_cfg::model::action::Action;
use proxy_io::clock::{Millis, NEVER};
use proxy_io::timer::Timer;
use proxy_transport::side::{Gone, unless_gone};
use sample::Value;

use crate::body::flow::Halt;
use crate::rules::set_variable;
use crate::session::connection::{End, Session};
use crate::txn::Transaction;

impl Session {
    /// Looks a name up for a rule of `http-request`.
    ///
    /// # Errors
    /// The client has gone, or the session is cut. No later rule is run: leaving is no way around one that judges the
    /// address.
    pub(crate) async fn do_resolve(&mut self, action: &Action, host: String) -> Result<(), End> {
        let client = self.aborts_on_close().then_some((&mut self.client, Gone::Anyhow));
        let asking = name(action, host, NEVER, &mut self.txn, &mut self.timer);
        if unless_gone(client, asking).await.is_none() {
            self.halted(Halt::Client, b'R');
            return Err(End::Close);
        }
        self.unless_cut(b'R')
    }
}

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
