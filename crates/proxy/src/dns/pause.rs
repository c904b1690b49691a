//! When a name is asked for again.

use std::sync::Arc;
use std::time::Duration;

use balance::health::Status;
use proxy_core::state::ServerState;
use proxy_io::lock::lock;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::Group;

/// During a long pause the results of checks are looked at so often.
const LOOK: Duration = Duration::from_secs(1);

impl Group {
    /// Waits until the next question is due, or its servers are other ones than these: new ones need an address now.
    /// While one may have moved, it waits only until the last answer is older than `hold valid`.
    pub(super) async fn pause(
        &mut self,
        due: Instant,
        known: &[Arc<ServerState>],
        changed: &Notify,
    ) {
        let mut look = Instant::now() + LOOK;
        loop {
            let is_time = timeout_at(due.min(look), changed.notified()).await.is_err();
            if !self.servers().iter().map(Arc::as_ptr).eq(known.iter().map(Arc::as_ptr)) {
                return;
            }
            if is_time {
                let age = self.section.interval.saturating_sub(due.saturating_duration_since(look));
                if due <= look || age >= self.section.hold.valid && may_have_moved(known) {
                    return;
                }
                look = Instant::now() + LOOK;
            }
        }
    }
}

/// Whether the last check of one of them got no connection. It still counts where the name has been lost since.
fn may_have_moved(servers: &[Arc<ServerState>]) -> bool {
    let is_lost = servers.iter().all(|it| it.address().is_none());
    servers.iter().any(|server| {
        let is_unreached = lock(&server.checks.check)
            .as_ref()
            .is_some_and(|it| matches!(it.status, Status::L4Timeout | Status::L4Connection));
        is_unreached && (is_lost || lock(&server.health).is_checked())
    })
}
