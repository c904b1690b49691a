//! Subscribes to the virtual routers: the full state first, then every event.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use control::api::{Reply, Request};
use control::link::Events;
use tokio::time::{sleep, timeout};

use crate::bus;
use crate::role::Service;

/// The role of the virtual routers.
pub(crate) const FAILOVER: &str = "failover";

/// Backoff while waiting for the failover role's configuration: each query makes it serialise its state.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// How long to wait for the failover role to apply a configuration.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval of the liveness checks of the failover role.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
/// Without a response for this long, the role hangs and another node has taken over.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(4);

/// Loads all instances, and subscribes to later events.
pub(crate) async fn begin(service: &Service, generation: u64) -> Events {
    let (_, events) = Events::subscribe(&service.link, FAILOVER, 0).await;
    load(service, generation).await;
    events
}

/// Forwards events to the bus, also across restarts of the failover role.
pub(crate) async fn follow(service: &Service, mut events: Events) {
    loop {
        for record in events.next(&service.link).await {
            let change = service.objects.borrow_mut().handle_event(&record);
            bus::emit_state_changes(service, change).await;
        }
    }
}

/// Detects when the failover role hangs, because it then sends no events. Method calls do not trigger a query, because
/// any user may make them.
pub(crate) async fn watch(service: &Service) {
    // No subject has this name, so the reply is cheap.
    let request = Request::History { subject: Some(String::new()) };
    loop {
        sleep(LIVENESS_INTERVAL).await;
        if let Ok(Some(mut role)) = service.link.connect(FAILOVER).await
            && role.send(&request).await.is_ok()
        {
            let mut reply = pin!(role.reply());
            let reply = match timeout(LIVENESS_TIMEOUT, &mut reply).await {
                Ok(reply) => reply,
                Err(_) => {
                    service.is_stale.set(true);
                    reply.await
                }
            };
            if let Ok(Reply::Records(_)) = reply {
                service.is_stale.set(false);
            }
        }
    }
}

/// Reloads the instances once the failover role has applied the new configuration.
pub(crate) async fn reloaded(service: Rc<Service>, generation: u64) {
    if timeout(RELOAD_TIMEOUT, load(&service, generation)).await.is_ok() {
        bus::emit_daemon_signal(&service, "VrrpReloaded").await;
    }
}

async fn load(service: &Service, generation: u64) {
    let mut pause = FIRST_PAUSE;
    loop {
        if let Ok(Some(Reply::Snapshot(snapshot))) =
            service.link.role(FAILOVER, &Request::Status).await
            && snapshot.node.config_generation >= generation
        {
            let changes = service.objects.borrow_mut().load(&snapshot);
            return bus::emit_state_changes(service, changes).await;
        }
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}
