//! Closes QUIC connections when the process exits. The kernel does that only for TCP: QUIC clients would wait for
//! responses until they time out.

use std::collections::BTreeMap;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use proxy_io::lock::lock;
use tokio::sync::mpsc::UnboundedSender;

use super::Message;

/// The longest that a stalled thread can delay the exit.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The channels to all connections, by number. `None`: the process is exiting.
static ALL: Mutex<Option<BTreeMap<u64, UnboundedSender<Message>>>> =
    Mutex::new(Some(BTreeMap::new()));

/// Closes all connections, and refuses new ones. Returns when their clients have been notified.
pub fn close_all() {
    let (token, dropped) = mpsc::channel();
    let all = lock(&ALL).take().unwrap_or_default();
    for connection in all.into_values() {
        let _ = connection.send(Message::Shutdown(token.clone()));
    }
    drop(token);
    let _ = dropped.recv_timeout(TIMEOUT);
}

/// Keeps a connection in the list until it is dropped.
pub(crate) struct Entry(u64);

impl Entry {
    /// Registers a connection. `None`: the process is exiting.
    pub(crate) fn new(connection: &UnboundedSender<Message>) -> Option<Self> {
        let mut all = lock(&ALL);
        let all = all.as_mut()?;
        let number = all.last_key_value().map_or(0, |(last, _)| last + 1);
        all.insert(number, connection.clone());
        Some(Self(number))
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(all) = &mut *lock(&ALL) {
            all.remove(&self.0);
        }
    }
}
