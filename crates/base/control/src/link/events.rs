//! The event stream of one role, resumed without a gap when the role restarts.

use std::time::Duration;

use tokio::time::sleep;

use super::{Connection, Link};
use crate::Record;
use crate::api::{Reply, Request};

/// The delay before reconnecting to a role that is not running.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// The events of a role.
pub struct Events {
    role: &'static str,
    /// The number of the last event that was returned.
    seen: u64,
    connection: Option<Connection>,
}

impl Events {
    /// Returns the stored events with numbers after `seen`, oldest first, and the stream of later ones. If the role is
    /// not running, there are no stored events.
    pub async fn subscribe(link: &Link, role: &'static str, seen: u64) -> (Vec<Record>, Self) {
        let mut events = Self { role, seen, connection: None };
        let stored = events.connect(link).await;
        (stored, events)
    }

    /// Waits for at least one event, without a timeout. Not cancel-safe: partly read events are lost.
    pub async fn next(&mut self, link: &Link) -> Vec<Record> {
        loop {
            let records = match &mut self.connection {
                Some(role) => match role.reply().await {
                    Ok(Reply::Event(record)) => vec![record],
                    _ => {
                        self.connection = None;
                        continue;
                    }
                },
                None => {
                    sleep(RECONNECT_DELAY).await;
                    self.connect(link).await
                }
            };
            if let Some(last) = records.last() {
                self.seen = last.seq;
                return records;
            }
        }
    }

    /// Connects to the role, if it runs, and returns its stored events.
    async fn connect(&mut self, link: &Link) -> Vec<Record> {
        let Ok(Some(mut role)) = link.connect(self.role).await else { return Vec::new() };
        if role.send(&Request::Events { after: self.seen }).await.is_err() {
            return Vec::new();
        }
        let Ok(Reply::Records(records)) = role.reply().await else { return Vec::new() };
        self.connection = Some(role);
        self.seen = records.last().map_or(self.seen, |last| last.seq);
        records
    }
}
