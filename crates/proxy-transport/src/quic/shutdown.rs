//! The end of the process. The system closes its connections of TCP, but knows nothing of those of QUIC: their clients
//! would wait for answers until their own time is over.

use std::collections::BTreeMap;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use proxy_io::lock::lock;
use tokio::sync::mpsc::UnboundedSender;

use super::Message;

/// A thread that stands still holds the end up no longer.
const PATIENCE: Duration = Duration::from_secs(1);

/// The ways to all connections, by their numbers. `None`: the process ends.
static ALL: Mutex<Option<BTreeMap<u64, UnboundedSender<Message>>>> =
    Mutex::new(Some(BTreeMap::new()));

/// Closes all connections, and lets no other begin. Returns when their clients were told.
pub fn close_all() {
    let (token, dropped) = mpsc::channel();
    let all = lock(&ALL).take().unwrap_or_default();
    for connection in all.into_values() {
        let _ = connection.send(Message::Last(token.clone()));
    }
    drop(token);
    let _ = dropped.recv_timeout(PATIENCE);
}

/// The place of a connection among all, until it is dropped.
pub(crate) struct Entry(u64);

impl Entry {
    /// `None`: the process ends.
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
