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

/// Pauses until the failover role has a configuration: it writes its state for each look.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// A configuration that is not in force by then is not going to be.
const RELOAD: Duration = Duration::from_secs(60);
/// How often the failover role is asked for a sign of life.
const BEAT: Duration = Duration::from_secs(1);
/// If it owes one for so long it hangs, and another node has taken over.
const SILENCE: Duration = Duration::from_secs(4);

/// Learns of all instances, and of events from then on.
pub(crate) async fn begin(service: &Service, generation: u64) -> Events {
    let (_, events) = Events::of(&service.link, FAILOVER, 0).await;
    load(service, generation).await;
    events
}

/// Passes on what happens, also after the failover role was started again.
pub(crate) async fn follow(service: &Service, mut events: Events) {
    loop {
        for record in events.next(&service.link).await {
            let change = service.objects.borrow_mut().hear(&record);
            bus::tell_states(service, change).await;
        }
    }
}

/// Notices when the failover role hangs: it has no events then. Callers do not make us ask, for everybody may call.
pub(crate) async fn watch(service: &Service) {
    // Nothing has this name, so the answer costs nothing.
    let question = Request::History { subject: Some(String::new()) };
    loop {
        sleep(BEAT).await;
        if let Ok(Some(mut role)) = service.link.connect(FAILOVER).await
            && role.say(&question).await.is_ok()
        {
            let mut reply = pin!(role.reply());
            let reply = match timeout(SILENCE, &mut reply).await {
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

/// The instances are those of another configuration, as soon as the failover role has applied it.
pub(crate) async fn reloaded(service: Rc<Service>, generation: u64) {
    if timeout(RELOAD, load(&service, generation)).await.is_ok() {
        bus::tell(&service, "VrrpReloaded").await;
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
            return bus::tell_states(service, changes).await;
        }
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}
