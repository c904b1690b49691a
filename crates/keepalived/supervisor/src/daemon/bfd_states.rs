//! Queues BFD session states for a role. Only changes are sent, so the latest state must be kept while the role is not
//! reading.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use control::supervisor::ToRole;
use sys::channel::Channel;

/// Interval of attempts while the channel is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The latest state of each session that has not been sent to a process yet.
#[derive(Default)]
pub(super) struct PendingStates(BTreeMap<String, bool>);

impl PendingStates {
    /// Sends a state, or keeps it for [`Self::flush`].
    pub(super) fn send(&mut self, name: &str, up: bool, channel: &Channel) {
        self.0.insert(name.to_owned(), up);
        self.flush(channel);
    }

    /// Sends as many states as the channel accepts.
    pub(super) fn flush(&mut self, channel: &Channel) {
        while let Some(entry) = self.0.first_entry() {
            let message = ToRole::Session { name: entry.key().clone(), up: *entry.get() };
            let bytes = serde_json::to_vec(&message).map_err(io::Error::from);
            if bytes.and_then(|bytes| channel.send(&bytes, &[])).is_err() {
                return;
            }
            entry.remove();
        }
    }

    /// When [`Self::flush`] is due.
    pub(super) fn poll_timeout(&self, now: u64) -> Option<u64> {
        (!self.0.is_empty()).then_some(now + RETRY_INTERVAL.as_nanos() as u64)
    }
}

#[cfg(test)]
mod tests {
    use sys::channel::Incoming;

    use super::*;

    #[test]
    fn stalled_role_receives_the_last_state() {
        let (ours, theirs) = Channel::pair().unwrap();
        let mut pending = PendingStates::default();
        for _ in 0..10_000 {
            pending.send("path", false, &ours);
        }
        pending.send("path", true, &ours);
        assert!(pending.poll_timeout(0).is_some());
        let mut last: Option<ToRole> = None;
        while let Incoming::Message { bytes, .. } = theirs.receive().unwrap() {
            last = serde_json::from_slice(&bytes).ok();
            pending.flush(&ours);
        }
        assert!(matches!(last, Some(ToRole::Session { up: true, .. })));
        assert_eq!(pending.poll_timeout(0), None);
    }
}
