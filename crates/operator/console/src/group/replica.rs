//! This node's copy of the overrides. Changes go through a privileged process, which delivers them to the proxies. The
//! console delivers them to the balancer.

use std::rc::Rc;
use std::time::Duration;

use control::api::{ApiRequest as _, Reply, ServerRequest};
use control::link::Connection;
use control::server_commands::{Missed, Reason};
use control::supervisor::SupervisorRequest;
use overrides::node::{Change, State};
use overrides::service::{Failure, Response};
use tokio::time::{Instant, sleep_until, timeout};

use crate::daemon::BALANCER;
use crate::state::Console;

/// How long the state is used without reading the store, which SNMP and the balancer also write.
const MAX_AGE: Duration = Duration::from_secs(5);
/// Time for the balancer to put a change into effect.
const BALANCER_TIMEOUT: Duration = Duration::from_secs(10);
/// The privileged process ends after this time without a request.
const LINGER: Duration = Duration::from_secs(10);
/// The first and the longest pause before a proxy or the balancer that missed a change gets the list again.
const RETRY: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(8)];
/// While there are overrides, the store is read and delivered this often. That repairs a lost store and a clock step.
const REFRESH: Duration = Duration::from_secs(60);

/// The result of a change.
pub(crate) struct Applied {
    pub(crate) state: Rc<State>,
    /// Its side effects in IPVS, each after `; `.
    pub(crate) notes: String,
    /// Why it is not in effect everywhere on this node.
    pub(crate) undelivered: Option<Missed>,
}

/// The state of the store, at most [`MAX_AGE`] old.
pub(crate) async fn state(console: &Console) -> Result<Rc<State>, Failure> {
    let known = console.replica.state.borrow().clone();
    match known.filter(|(read, _)| read.elapsed() < MAX_AGE) {
        Some((_, state)) => Ok(state),
        None => Ok(apply(console, &Change::Read).await?.state),
    }
}

/// Changes the store, and puts the result into effect. It completes even if the client disconnects.
pub(crate) async fn change(console: &Rc<Console>, change: Change) -> Result<Applied, Failure> {
    console.overview.reset_differences();
    let console = Rc::clone(console);
    let task = tokio::task::spawn_local(async move { apply(&console, &change).await });
    task.await.map_err(failure)?
}

async fn apply(console: &Console, change: &Change) -> Result<Applied, Failure> {
    let replica = &console.replica;
    let mut process = replica.process.lock().await;
    let started = Instant::now();
    let response = timeout(change.timeout(), request(console, &mut process, change)).await;
    replica.used.set(Some(Instant::now()));
    replica.changed.notify_one();
    let response = response.unwrap_or_else(|_| Err(failure("the disk does not respond")));
    if response.is_err() && *change != Change::Read {
        // The store may have changed nevertheless, so the list is delivered again.
        let text = "the last change of the overrides has failed; delivering them again";
        replica.undelivered.borrow_mut().get_or_insert(Missed::new(Reason::NotInEffect, text));
    }
    let state = Rc::new(response?.inspect_err(|_| {
        if matches!(change, Change::Read | Change::Refresh) {
            replica.state.take();
        }
    })?);
    let before = replica.state.replace(Some((started, Rc::clone(&state))));
    if before.is_none_or(|(_, before)| before.set != state.set) {
        console.peers.sync_soon();
    }
    let mut notes = String::new();
    if *change != Change::Read {
        // A balancer that is not running reads the store when it starts.
        let reply = console.link.roles.role(BALANCER, &ServerRequest::Overrides);
        let refused = match timeout(BALANCER_TIMEOUT, reply)
            .await
            .unwrap_or(Err(control::link::Error::RoleTimeout))
        {
            Ok(Some(Reply::Error(reason))) => Some(reason),
            Ok(Some(Reply::Done(text))) => {
                notes = text;
                None
            }
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        };
        let refused = refused.map(|it| Missed::new(Reason::NotInEffect, format!("balancer: {it}")));
        replica.undelivered.replace(state.undelivered.clone().or(refused));
        replica.changed.notify_one();
    }
    Ok(Applied { state, notes, undelivered: replica.undelivered() })
}

/// The response of the privileged process. The connection is put back only after a complete one.
async fn request(
    console: &Console,
    process: &mut Option<Connection>,
    change: &Change,
) -> Result<Response, Failure> {
    let mut connection = match process.take() {
        Some(connection) => connection,
        None => {
            let connection =
                console.link.roles.connect_with(SupervisorRequest::OverrideStore).await;
            connection
                .map_err(failure)?
                .ok_or_else(|| failure("the daemon cannot start a process"))?
        }
    };
    connection.send(change).await.map_err(failure)?;
    let response = connection.reply_with(overrides::service::parse).await.map_err(failure)?;
    *process = Some(connection);
    Ok(response)
}

fn failure(cause: impl std::fmt::Display) -> Failure {
    Failure { message: format!("cannot access the store of overrides: {cause}"), is_full: false }
}

/// Repeats deliveries that failed, reports expiries, and ends the privileged process when it is idle.
pub(crate) async fn maintain(console: Rc<Console>) {
    let replica = &console.replica;
    let (mut pause, mut refreshed, mut failed) = (RETRY[0], Instant::now(), None);
    loop {
        let is_pending = replica.undelivered.borrow().is_some();
        (pause, failed) =
            if is_pending { (pause, failed.or(Some(Instant::now()))) } else { (RETRY[0], None) };
        let has_records = replica.known().is_some_and(|it| it.set.records().next().is_some());
        let refresh = failed.map(|at| at + pause).or(has_records.then(|| refreshed + REFRESH));
        // After a failed read, the expiry would be due again at once.
        let expiry = replica
            .next_expiry()
            .map(|at| replica.used.get().map_or(at, |used| at.max(used + RETRY[0])));
        let idle = replica.used.get().map(|at| at + LINGER);
        tokio::select! {
            () = replica.changed.notified() => {}
            () = until(refresh) => {
                if let Err(error) = apply(&console, &Change::Refresh).await {
                    replica.undelivered.replace(Some(Missed::new(Reason::CannotStore, error.message)));
                }
                if pause == RETRY[0] && let Some(missed) = replica.undelivered() {
                    log::warn!("server overrides are not in effect: {}", missed.message);
                }
                (pause, refreshed, failed) = ((2 * pause).min(RETRY[1]), Instant::now(), None);
            }
            () = until(expiry) => drop(apply(&console, &Change::Read).await),
            () = until(idle) => {
                replica.used.set(None);
                if let Ok(mut process) = replica.process.try_lock() {
                    *process = None;
                }
            }
        }
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
