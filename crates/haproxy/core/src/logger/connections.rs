//! Lists of connections that carry log lines, by client address. A process may send lines to its own `log-forward`;
//! such a connection appears in two lists.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;

/// A list of connections. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub(super) struct ConnectionList(Arc<Mutex<Vec<SocketAddr>>>);

/// Keeps an address in a list until this is dropped.
pub(super) struct Entry(ConnectionList, SocketAddr);

impl ConnectionList {
    pub(super) fn register(&self, client: SocketAddr) -> Entry {
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        lock(&self.0).push(client);
        Entry(self.clone(), client)
    }

    /// Whether all of these connections are in the other list too.
    pub(super) fn is_subset_of(&self, others: &Self) -> bool {
        let (all, others) = (lock(&self.0), lock(&others.0));
        all.iter().all(|it| others.contains(it))
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut all = lock(&self.0.0);
        if let Some(at) = all.iter().position(|it| *it == self.1) {
            all.swap_remove(at);
        }
    }
}
