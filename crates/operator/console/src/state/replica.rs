//! The cached state of the override store, and the connection to the process that changes it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use control::link::Connection;
use control::server_commands::Missed;
use overrides::node::State;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

/// The console's cache of the override store.
#[derive(Default)]
pub(crate) struct Replica {
    /// The connection to the privileged process. The lock orders all changes.
    pub(crate) process: Mutex<Option<Connection>>,
    /// The last state, and when it was read.
    pub(crate) state: RefCell<Option<(Instant, Rc<State>)>>,
    /// When the last request to the process ended, while the process is running.
    pub(crate) used: Cell<Option<Instant>>,
    /// Why the stored overrides are not in effect everywhere on this node.
    pub(crate) undelivered: RefCell<Option<Missed>>,
    /// Wakes the task that repeats deliveries and reports expiries.
    pub(crate) changed: Notify,
}

impl Replica {
    /// The last state that was read.
    pub(crate) fn known(&self) -> Option<Rc<State>> {
        self.state.borrow().as_ref().map(|(_, state)| Rc::clone(state))
    }

    pub(crate) fn undelivered(&self) -> Option<Missed> {
        self.undelivered.borrow().clone()
    }

    /// Whether the console must keep running, for a delivery or for the journal entry of an expiry.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.undelivered.borrow().is_some() || self.next_expiry().is_some()
    }

    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        let state = self.state.borrow();
        let (read, state) = state.as_ref()?;
        let (now, age) = (overrides::now().micros, read.elapsed().as_micros() as u64);
        let expiries = state.set.records().filter_map(|it| it.until);
        let next = expiries.map(|it| it.micros).filter(|it| *it > now.saturating_sub(age)).min()?;
        Instant::now().checked_add(Duration::from_micros(next.saturating_sub(now)))
    }
}
