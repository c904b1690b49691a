//! The open client connections, with separate slots for the unix socket and for TCP.

use std::cell::{Cell, RefCell, RefMut};
use std::time::{Duration, Instant};

use tokio::task::AbortHandle;

use super::slots::Slots;
use crate::access::Client;

/// The open connections.
#[derive(Debug)]
pub(crate) struct Connections {
    local: RefCell<Slots<AbortHandle>>,
    remote: RefCell<Slots<AbortHandle>>,
    /// When the last one ended.
    last: Cell<Instant>,
}

impl Default for Connections {
    fn default() -> Self {
        let (local, remote) = (RefCell::default(), RefCell::default());
        Self { local, remote, last: Cell::new(Instant::now()) }
    }
}

impl Connections {
    /// Whether no client has been connected for this time.
    pub(crate) fn is_idle_for(&self, time: Duration) -> bool {
        let is_empty = self.local.borrow().is_empty() && self.remote.borrow().is_empty();
        is_empty && self.last.get().elapsed() >= time
    }

    pub(crate) fn of(&self, client: Client) -> RefMut<'_, Slots<AbortHandle>> {
        match client {
            Client::Local { .. } => self.local.borrow_mut(),
            Client::Remote { .. } | Client::Node { .. } => self.remote.borrow_mut(),
        }
    }

    /// Frees the slot of a closed connection.
    pub(crate) fn release(&self, client: Client, number: u64) {
        self.of(client).release(number);
        self.last.set(Instant::now());
    }
}
