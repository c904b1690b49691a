//! Handles all server events, from any source. The health state machine decides first; then server selection, sessions,
//! tracking servers and the log are updated.

pub mod record;

use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use haproxy_cfg::model::server::Host;
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_select::Time;
use proxy_select::health::{
    AdminCommand, Cause, Change, Event, Health, LogSuffix, Outcome, Settings, State, Status,
    Verdict, View,
};
use proxy_select::select::Usable;
use sample::termination;

use super::{Generation, ProxyState, ServerState, time};
use crate::logger::level;
use crate::pool::connection::{ConnectError, Failure};

/// Handles a server event: an operator's command, a traffic error or a check result. `reason` is for the log.
pub fn report_event(
    generation: &Generation,
    proxy: &ProxyState,
    server: &ServerState,
    event: Event,
    reason: Option<&str>,
) {
    handle_event(
        generation,
        proxy,
        server,
        event,
        &EventContext { reason, ..EventContext::default() },
    );
}

/// `observe`: records that a request succeeded, or failed with an error such as `L4 unsuccessful connection`.
pub fn observe_traffic(
    generation: &Generation,
    proxy: &ProxyState,
    server: &ServerState,
    error: Option<&str>,
) {
    let verdict = error.map(|error| {
        let count = server.config.error_limit;
        Verdict::new(Status::Traffic)
            .info(format!("Detected {count} consecutive errors, last one was: {error}"))
    });
    let reason =
        verdict.as_ref().map(|it| format!("reason: {}, info: \"{}\"", it.status.text(), it.info));
    let event = Event::Traffic(error.is_none());
    let context = EventContext { reason: reason.as_deref(), ..EventContext::default() };
    let changes = handle_event(generation, proxy, server, event, &context);
    // Too many errors bring the next check forward.
    if changes.contains(&Change::CheckSoon) {
        server.checks.traffic_failures.fetch_add(1, Ordering::Relaxed);
        if changes.contains(&Change::Counted) {
            server.checks.failures.fetch_add(1, Ordering::Relaxed);
            *lock(&server.checks.check) = verdict;
        }
    }
}

/// `observe`: records the result of a connection attempt. A failed attempt that many requests shared counts as one
/// error. From the second consecutive failure on, each request counts: attempts to a hanging server fail only once a
/// second, and each good check resets the count.
pub(crate) fn observe_connect(
    generation: &Generation,
    proxy: &ProxyState,
    server: &ServerState,
    failure: Option<&Failure>,
) {
    let Some(layer_7) = server.config.observe else { return };
    let consecutive = &server.checks.failed_connections;
    match failure {
        None => {
            consecutive.store(0, Ordering::Relaxed);
            if !layer_7 {
                observe_traffic(generation, proxy, server, None);
            }
        }
        Some(Failure { reason: ConnectError::Exhausted, .. }) => {}
        Some(Failure { is_shared: true, .. }) if consecutive.load(Ordering::Relaxed) < 2 => {}
        Some(_) => {
            consecutive.fetch_add(1, Ordering::Relaxed);
            observe_traffic(generation, proxy, server, Some("L4 unsuccessful connection"));
        }
    }
}

/// Notes that a handshake with a server for a client has failed, or may have. Only the check responsible for the server
/// is notified, which may be that of a tracked server: with `sni req.hdr(host)` any client can cause this.
pub(crate) fn suspect_tls_sessions(generation: &Generation, server: &ServerState) {
    for server in with_tracked(generation, server) {
        server.checks.suspects_tls_sessions.store(true, Ordering::Relaxed);
    }
}

/// A server, the one that it tracks, and so on. The chain ends at a `disabled` backend, whose servers are not checked.
pub fn with_tracked<'a>(
    generation: &'a Generation,
    server: &'a ServerState,
) -> impl Iterator<Item = &'a ServerState> {
    let chain = std::iter::successors(Some(server), |server| {
        let (backend, tracked) = generation.tracked_server(server)?;
        (!backend.config.disabled).then_some(tracked)
    });
    chain.take(generation.trackers.len() + 1)
}

/// `observe layer7`: records the status of a server's response, or its failure.
pub fn observe_response(
    generation: &Generation,
    proxy: &ProxyState,
    server: &ServerState,
    response: Result<u16, &str>,
) {
    if server.config.observe != Some(true) {
        return;
    }
    let error = match response {
        Ok(100..=499 | 501 | 505) => None,
        Ok(_) => Some("Wrong http response"),
        Err(error) => Some(error),
    };
    observe_traffic(generation, proxy, server, error);
}

/// The context of a server event, for the log.
#[derive(Default)]
pub struct EventContext<'a> {
    /// Nothing is logged.
    pub silent: bool,
    /// The reason to show in the log line.
    pub reason: Option<&'a str>,
    /// The check that caused the event, if any.
    pub check: Option<Check<'a>>,
}

/// A completed check.
pub struct Check<'a> {
    /// `Health` or `Agent`
    pub kind: &'static str,
    /// The result of the check.
    pub verdict: &'a Verdict,
    /// The status differs from that of the previous check.
    pub status_changed: bool,
}

/// Locks the health of a server for an event. The state of a tracked server is read again: another thread may have
/// changed it since, and already have propagated that change.
fn lock_health<'a>(
    generation: &Generation,
    server: &'a ServerState,
    event: Event,
) -> (MutexGuard<'a, Health>, Event) {
    /// States are applied in the order in which they were read. Locking both servers could deadlock: a reload may
    /// reverse the direction of tracking.
    static TRACKING_LOCK: Mutex<()> = Mutex::new(());
    if matches!(event, Event::Tracked(_))
        && let Some(tracked) = with_tracked(generation, server).nth(1)
    {
        let _guard = lock(&TRACKING_LOCK);
        let view = lock(&tracked.health).view();
        return (lock(&server.health), Event::Tracked(view));
    }
    (lock(&server.health), event)
}

/// Applies an event to a server's health and propagates the result. Returns the changes.
pub fn handle_event(
    generation: &Generation,
    proxy: &ProxyState,
    server: &ServerState,
    event: Event,
    context: &EventContext<'_>,
) -> Vec<Change> {
    let newer = generation.process.newer(generation);
    if let Some(newer) = &newer {
        // After a reload only the old generation's requests use this server, so its state is frozen.
        let now = newer.backend(&proxy.config.name).and_then(|it| it.server(&server.config.name));
        if now.is_none_or(|it| !Arc::ptr_eq(&it.health, &server.health)) {
            return Vec::new();
        }
    }
    let generation = newer.as_deref().unwrap_or(generation);
    // A server whose check a command has enabled is checked soon.
    let check_enabled = matches!(event, Event::Command(AdminCommand::Check(true)));
    let now = Time::from_millis(clock::tick());
    let (changes, view, was_leaving) = {
        let (mut health, event) = lock_health(generation, server, event);
        let was_leaving = health.state() == State::Stopping || health.is_drained();
        let changes = health.handle(event, now);
        let down = health.state() == State::Stopped || health.is_maintained();
        server.checks.outages.set(down, now);
        (changes, health.view(), was_leaving)
    };
    // A server that leaves maintenance is checked soon too: it gets clients, and might otherwise wait for `downinter`.
    if check_enabled || changes.iter().any(|change| matches!(change, Change::Released { .. })) {
        server.checks.check_soon.notify_one();
    }
    let log_check = || {
        if let Some(check) = &context.check {
            let counted = changes.contains(&Change::Counted);
            if proxy.config.options.log_checks && (counted || check.status_changed) {
                let text = check_log_line(proxy, server, check);
                log_event(generation, proxy, level::NOTICE, &text);
                alert(generation, proxy, level::INFO, &text);
            }
        }
    };
    if changes.is_empty() {
        log_check();
        return changes;
    }
    let Some(pool) = update_pool(proxy, server, &changes, now) else { return changes };
    proxy.serve_queue();
    let since = || with_tracked(generation, server).map(|it| it.checks.since).max().unwrap_or(0);
    // An agent's commands take effect before its response counts as a check.
    let first = changes.iter().position(|change| !change.is_administrative());
    let first = first.unwrap_or(changes.len());
    for (number, change) in changes.iter().enumerate() {
        if number == first {
            log_check();
        }
        match change {
            Change::Down(_) | Change::Maintained { .. }
                if server.config.shutdown_sessions_when_down =>
            {
                generation.process.clients.cancel_on_server_since(
                    server,
                    termination::Cause::ServerDown,
                    since(),
                );
            }
            // Shut down backup sessions only if their clients will find an active server.
            Change::Up(_) | Change::Released { state: State::Running | State::Starting, .. }
                if server.config.shutdown_backup_sessions_when_up
                    && !server.config.backup
                    && pool.active > 0 =>
            {
                for backup in proxy.servers.iter().filter(|other| other.config.backup) {
                    generation.process.clients.cancel_on_server_since(
                        backup,
                        termination::Cause::ServerUp,
                        since(),
                    );
                }
            }
            Change::CheckSoon => server.checks.check_soon.notify_one(),
            _ => {}
        }
        if change.is_logged() && !context.silent {
            let level = match change.log_suffix() {
                // Losing a server that already got no new clients is not an alert.
                LogSuffix::Left if !was_leaving => level::ALERT,
                LogSuffix::Left | LogSuffix::Online | LogSuffix::None => level::NOTICE,
            };
            let is_logged_with_check = context.check.is_some() && proxy.config.options.log_checks;
            let published = context.check.as_ref().map(|it| it.verdict.published().to_string());
            let reason = published.as_deref().or(context.reason);
            generation.process.events.report_server(proxy, server, change, reason);
            let reason = context.reason.filter(|_| !is_logged_with_check);
            let text = pool.line(proxy, server, change, reason);
            log_event(generation, proxy, level, &text);
            match change {
                Change::Down(_) | Change::Up(_) | Change::Stopping(_) | Change::Drained(_) => {
                    alert(generation, proxy, level, &text);
                }
                _ => {}
            }
        }
    }
    if first == changes.len() {
        log_check();
    }
    // A check that was only counted must not report an outage of a backend that has been empty from the start.
    if changes != [Change::Counted]
        && let Some(is_empty) = note_outage(proxy, now)
        && !context.silent
    {
        report_outage(generation, proxy, is_empty);
    } else {
        generation.process.availability_changed();
    }
    // Tracking servers are updated in reverse order of declaration.
    let followers = generation.followers(&proxy.config.name, &server.config.name);
    for (other, follower) in followers.into_iter().rev() {
        let context = EventContext { silent: context.silent, ..EventContext::default() };
        handle_event(generation, other, follower, Event::Tracked(view), &context);
    }
    changes
}

/// Applies an event to a server, and to those that track it, in a generation that does not serve yet or that a reload
/// has replaced. Nothing is reported.
pub(super) fn handle_inactive(
    generation: &Generation,
    proxy: &ProxyState,
    server: &ServerState,
    event: Event,
) {
    let (changes, view) = {
        let (mut health, event) = lock_health(generation, server, event);
        (health.handle(event, time()), health.view())
    };
    if changes.is_empty() {
        return;
    }
    update_pool(proxy, server, &changes, time());
    proxy.serve_queue();
    for (other, follower) in generation.followers(&proxy.config.name, &server.config.name) {
        handle_inactive(generation, other, follower, Event::Tracked(view));
    }
}

/// Records whether a backend is empty, and returns that if it has changed. Holds the pool's lock, since another thread
/// may be changing the pool too.
fn note_outage(proxy: &ProxyState, now: Time) -> Option<bool> {
    let pool = lock(&proxy.pool);
    let is_empty = pool.usable() == (0, 0);
    proxy.outages.set(is_empty, now).then_some(is_empty)
}

/// Reports that a backend has lost its last server, or has one again.
fn report_outage(generation: &Generation, proxy: &ProxyState, is_empty: bool) {
    // Record the event before anything that depends on the backend reacts to it.
    generation.process.events.report_backend(proxy, is_empty);
    generation.process.availability_changed();
    if is_empty {
        let (section, name) = (section(proxy), &proxy.config.name);
        log::error!("{section} '{name}' has no server available!");
        let text = format!("{section} {name} has no server available!");
        generation.logger().event(&proxy.config.logs, level::EMERGENCY, &text);
    }
}

/// Logs to the proxy's targets and to standard error, where service managers collect server events.
pub fn log_event(generation: &Generation, proxy: &ProxyState, level: u8, text: &str) {
    log::warn!("{text}");
    generation.logger().event(&proxy.config.logs, level, text);
}

fn section(proxy: &ProxyState) -> &'static str {
    match proxy.config.kind.is_frontend() {
        true => "proxy",
        false => "backend",
    }
}

/// The current figures of a backend, for log lines.
struct PoolSnapshot {
    active: usize,
    backups: usize,
    sessions: u32,
    requeued: usize,
    queued: usize,
}

/// Applies health changes to the pool. `None`: the server is no longer in it.
fn update_pool(
    proxy: &ProxyState,
    server: &ServerState,
    changes: &[Change],
    now: Time,
) -> Option<PoolSnapshot> {
    let mut pool = lock(&proxy.pool);
    let index = proxy.pool_index(&pool, server)?;
    let queued_before = pool.queued_at(index);
    for change in changes {
        match change {
            Change::Weight(weight) if pool.accepts_weight(*weight, server.config.weight) => {
                pool.set_weight(index, *weight);
            }
            Change::MaxConnections(limit) => pool.set_maxconn(index, *limit),
            _ => {}
        }
    }
    // Read only under the pool's lock: of two concurrent events, the later one must see the changes of both.
    let (usable, throttle) = {
        let health = lock(&server.health);
        (health.usable(), health.throttle(now))
    };
    pool.set_throttle(index, throttle);
    proxy.refuse(&pool.set_usable(index, usable));
    if usable == Usable::No
        && changes.iter().any(|change| matches!(change, Change::Maintained { .. }))
    {
        proxy.refuse(&pool.evacuate(index));
    }
    let (active, backups) = pool.usable();
    Some(PoolSnapshot {
        active,
        backups,
        sessions: server.counters.sessions.load(Ordering::Relaxed),
        requeued: queued_before.saturating_sub(pool.queued_at(index)),
        queued: pool.queued(),
    })
}

/// Copies the health of a proxy's servers to its pool.
pub fn sync_pool(proxy: &ProxyState) {
    let mut pool = lock(&proxy.pool);
    for index in 0..proxy.servers.len() {
        let Some(usable) = pool.handle(index).map(|it| lock(&it.health).usable()) else { break };
        proxy.refuse(&pool.set_usable(index, usable));
    }
    crate::state::slot::update_slow_starts(&mut pool);
    drop(pool);
    proxy.serve_queue();
}

/// Starts and ends outages for a new generation, which can change them without any server event. `new` are the
/// servers of the proxy that the previous generation did not have.
pub fn sync_outages(generation: &Generation, proxy: &ProxyState, new: &[&Arc<ServerState>]) {
    if !proxy.config.expects_servers() {
        return;
    }
    let now = Time::from_millis(clock::tick());
    // Read and set under the lock, so that a concurrent event wins.
    for server in new {
        let health = lock(&server.health);
        if health.state() == State::Stopped || health.is_maintained() {
            server.checks.outages.start(now);
        } else {
            server.checks.outages.set(false, now);
        }
    }
    // HAProxy would see such a server fail again after a reload.
    sync_backend_outage(generation, proxy, new.iter().any(|server| has_failed(generation, server)));
}

/// Whether a server is down after a check or agent has run, and not only because of a file.
fn has_failed(generation: &Generation, server: &ServerState) -> bool {
    let is_down = {
        let health = lock(&server.health);
        matches!(health.state(), State::Stopped | State::Stopping) && !health.is_maintained()
    };
    is_down
        && with_tracked(generation, server)
            .flat_map(|it| [&it.checks.check, &it.checks.agent])
            .any(|verdict| lock(verdict).is_some())
}

/// Starts or ends a backend's outage to match its pool. A new outage is counted and reported only if `is_failure` is
/// set.
pub fn sync_backend_outage(generation: &Generation, proxy: &ProxyState, is_failure: bool) {
    let now = Time::from_millis(clock::tick());
    let pool = lock(&proxy.pool);
    let is_empty = pool.usable() == (0, 0);
    let should_record = !is_empty || proxy.outages.start(now) && is_failure;
    if should_record && proxy.outages.set(is_empty, now) {
        drop(pool);
        report_outage(generation, proxy, is_empty);
    }
}

impl PoolSnapshot {
    /// `Server be/s1 is DOWN, reason: …. 1 active and 0 backup servers left. …`
    fn line(
        &self,
        proxy: &ProxyState,
        server: &ServerState,
        change: &Change,
        reason: Option<&str>,
    ) -> String {
        let prefix = if server.config.backup { "Backup " } else { "" };
        let name = format!("{prefix}Server {}/{}", proxy.config.name, server.config.name);
        let mut text = match (change, &server.config.address.host, reason) {
            (Change::Released { cause: Cause::Resolution, .. }, Host::Name(host, _), _) => {
                format!("{name} ('{host}') {change}")
            }
            (Change::Maintained { cause: Cause::Resolution, .. }, _, Some(reason)) => {
                format!("{name} {change}").replace("No IP for server", reason)
            }
            (Change::Up(_) | Change::Down(_) | Change::Stopping(_), _, Some(reason)) => {
                format!("{name} {change}, {reason}")
            }
            (_, _, Some(reason)) if change.is_override() => format!("{name} {change} ({reason})"),
            _ => format!("{name} {change}"),
        };
        let Self { active, backups, sessions, requeued, queued } = self;
        let backup_note = match (active, backups) {
            (0, 1..) => " Running on backup.",
            _ => "",
        };
        // Writing to a string cannot fail.
        let _ = match change.log_suffix() {
            LogSuffix::None => write!(text, "."),
            LogSuffix::Online => write!(
                text,
                ". {active} active and {backups} backup servers online.{backup_note} \
                 {requeued} sessions requeued, {queued} total in queue."
            ),
            LogSuffix::Left => write!(
                text,
                ". {active} active and {backups} backup servers left.{backup_note} \
                 {sessions} sessions active, {requeued} requeued, {queued} remaining in queue."
            ),
        };
        text
    }
}

/// `Health check for server be/s1 failed, reason: …, status: 1/3 UP.`
fn check_log_line(proxy: &ProxyState, server: &ServerState, check: &Check<'_>) -> String {
    let (counter, drained) = {
        let health = lock(&server.health);
        let counter = if check.kind == "Agent" { health.agent() } else { health.check() };
        (counter, health.usable() == Usable::OnlyPersistent)
    };
    let result = match check.verdict.status.outcome() {
        None | Some(Outcome::Passed) => "succeeded",
        Some(Outcome::Stopping) => "conditionally succeeded",
        Some(Outcome::Failed) => "failed",
    };
    let (count, total) = counter.progress();
    let state = match counter.is_up() {
        true if drained => "DRAIN",
        true => "UP",
        false => "DOWN",
    };
    let prefix = if server.config.backup { "backup " } else { "" };
    format!(
        "{} check for {prefix}server {}/{} {result}, {}, status: {count}/{total} {state}.",
        check.kind, proxy.config.name, server.config.name, check.verdict
    )
}

/// The state of the server that this one tracks.
pub fn tracked_view(generation: &Generation, server: &ServerState) -> Option<View> {
    let (backend, tracked) = generation.tracked_server(server)?;
    // The servers of a `disabled` backend are not checked: only their own `disabled` takes them out.
    let unchecked = Settings { disabled: tracked.config.disabled, ..Settings::default() };
    Some(match backend.config.disabled {
        true => Health::new(unchecked, time()).view(),
        false => lock(&tracked.health).view(),
    })
}

/// `email-alert`
fn alert(generation: &Generation, proxy: &ProxyState, level: u8, text: &str) {
    if let Some(control) = generation.process.control {
        control.send_alert(generation, proxy, level, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_event_of_a_tracked_server_does_not_undo_a_command() {
        let text = "listen web\n bind :80\n server a 127.0.0.1:9 check\n\
                    backend near\n server a 127.0.0.1:9 track web/a\n";
        let path = std::path::PathBuf::from("haproxy.cfg");
        let files = haproxy_cfg::Memory::new().with(&path, text);
        let config = haproxy_cfg::load(&[path], &haproxy_cfg::Options::default(), &files).config;
        let generation = Generation::new(
            config.unwrap().into(),
            crate::state::Process::new(None).into(),
            None,
            1,
        );
        let (web, near) = (&generation.proxies[0], &generation.proxies[1]);
        let before = lock(&web.servers[0].health).view();
        report_event(
            &generation,
            web,
            &web.servers[0],
            Event::Command(AdminCommand::Maintain),
            None,
        );
        assert!(lock(&near.servers[0].health).is_maintained());
        report_event(&generation, near, &near.servers[0], Event::Tracked(before), None);
        assert!(lock(&near.servers[0].health).is_maintained());
    }
}
