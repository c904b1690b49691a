//! `option contstats`: counts the bytes of a long transfer while it runs, not only at its end.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use proxy_io::clock::{self, Millis};
use proxy_select::stick::Data;
use sample::inputs::Tracked;

use crate::state::{Counters, time};
use crate::txn::Transaction;

/// How often counters are updated, in milliseconds.
const REPORT_INTERVAL: Millis = 5000;

/// Adds the bytes of one direction to the counters.
#[derive(Debug)]
pub(crate) struct Meter {
    counters: Vec<Arc<Counters>>,
    /// The tracked stick table entries, which count bytes too.
    tracked: Vec<Tracked>,
    /// Whether the bytes go to the client.
    to_client: bool,
    reported: u64,
    next_report: Millis,
}

impl Meter {
    /// A meter for a transfer of this session, if its frontend has `option contstats`.
    pub(crate) fn new(txn: &Transaction, to_client: bool) -> Option<Box<Self>> {
        if !txn.front.config.options.continuous_stats {
            return None;
        }
        let socket = txn.handle.as_ref().and_then(|handle| handle.socket_counters().cloned());
        let back = txn.back.as_ref().map(|back| Arc::clone(&back.back));
        let server = txn.server.as_ref().map(|server| Arc::clone(&server.counters));
        let front = Some(Arc::clone(&txn.front.front));
        let counters = [front, socket, back, server].into_iter().flatten().collect();
        let tracked = txn.tracked.iter().flatten().cloned().collect();
        Some(Box::new(Self {
            counters,
            tracked,
            to_client,
            reported: 0,
            next_report: clock::now() + REPORT_INTERVAL,
        }))
    }

    /// Takes the total of `bytes` so far, and updates the counters if that is due.
    pub(crate) fn update(&mut self, bytes: u64) {
        let now = clock::now();
        if now < self.next_report {
            return;
        }
        self.next_report = now + REPORT_INTERVAL;
        let more = bytes - std::mem::replace(&mut self.reported, bytes);
        for counters in &self.counters {
            let sum = if self.to_client { &counters.bytes_out } else { &counters.bytes_in };
            sum.fetch_add(more, Relaxed);
        }
        let data = if self.to_client { Data::BytesOutCount } else { Data::BytesInCount };
        for Tracked { table, key } in &self.tracked {
            table.add(key, data, 0, more, time());
        }
    }

    /// The bytes already added to the counters.
    pub(crate) fn reported(&self) -> u64 {
        self.reported
    }
}
