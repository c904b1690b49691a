//! The event stream of one role, resumed without a gap when the role restarts.

use std::time::Duration;

use tokio::time::sleep;

use super::{Connection, Link};
use crate::Record;
use crate::api::{Reply, Request};

/// Pause before a role that does not run is looked for again.
const AWAY: Duration = Duration::from_millis(500);

/// The events of a role.
pub struct Events {
    role: &'static str,
    /// The number of the last one that was told.
    seen: u64,
    connection: Option<Connection>,
}

impl Events {
    /// The stored events with numbers after `seen`, oldest first, and those to come. Without the role there
    /// are none yet.
    pub async fn of(link: &Link, role: &'static str, seen: u64) -> (Vec<Record>, Self) {
        let mut events = Self { role, seen, connection: None };
        let stored = events.subscribe(link).await;
        (stored, events)
    }

    /// The next events: at least one, however long that takes. Events are lost if this is dropped while
    /// they come.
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
                    sleep(AWAY).await;
                    self.subscribe(link).await
                }
            };
            if let Some(last) = records.last() {
                self.seen = last.seq;
                return records;
            }
        }
    }

    /// Connects to the role, if it runs, and returns what it has stored.
    async fn subscribe(&mut self, link: &Link) -> Vec<Record> {
        let Ok(Some(mut role)) = link.connect(self.role).await else { return Vec::new() };
        if role.say(&Request::Events { after: self.seen }).await.is_err() {
            return Vec::new();
        }
        let Ok(Reply::Records(records)) = role.reply().await else { return Vec::new() };
        self.connection = Some(role);
        self.seen = records.last().map_or(self.seen, |last| last.seq);
        records
    }
}
