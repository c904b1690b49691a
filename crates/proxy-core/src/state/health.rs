//! Handles all server events, from any source. The health state machine decides first; then server selection, sessions,
//! tracking servers and the log are updated.

pub(crate) mod record;

use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use balance::Time;
use balance::health::{
    Cause, Change, Event, Health, Order, Outcome, Settings, State, Status, Tail, Verdict, View,
};
use balance::select::Usable;
use haproxy_cfg::model::server::Host;
use proxy_io::clock;
use proxy_io::lock::lock;

use super::log::level;
use super::{ProxyState, ServerState, World, time};
use crate::pool::connection::{Failure, NoLink};

/// Handles a server event: an operator's command, a traffic error or a check result. `reason` is for the log.
pub fn tell(
    world: &World,
    proxy: &ProxyState,
    server: &ServerState,
    event: Event,
    reason: Option<&str>,
) {
    happen(world, proxy, server, event, &Why { reason, ..Why::default() });
}

/// `observe`: records that a request succeeded, or failed with an error such as `L4 unsuccessful connection`.
pub fn observed(world: &World, proxy: &ProxyState, server: &ServerState, error: Option<&str>) {
    let verdict = error.map(|error| {
        let count = server.config.error_limit;
        Verdict::new(Status::Traffic)
            .info(format!("Detected {count} consecutive errors, last one was: {error}"))
    });
    let reason =
        verdict.as_ref().map(|it| format!("reason: {}, info: \"{}\"", it.status.text(), it.info));
    let event = Event::Traffic(error.is_none());
    let why = Why { reason: reason.as_deref(), ..Why::default() };
    let changes = happen(world, proxy, server, event, &why);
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
pub(crate) fn observed_try(
    world: &World,
    proxy: &ProxyState,
    server: &ServerState,
    failure: Option<&Failure>,
) {
    let Some(layer_7) = server.config.observe else { return };
    let in_a_row = &server.checks.failed_connections;
    match failure {
        None => {
            in_a_row.store(0, Ordering::Relaxed);
            if !layer_7 {
                observed(world, proxy, server, None);
            }
        }
        Some(Failure { why: NoLink::Exhausted, .. }) => {}
        Some(Failure { is_shared: true, .. }) if in_a_row.load(Ordering::Relaxed) < 2 => {}
        Some(_) => {
            in_a_row.fetch_add(1, Ordering::Relaxed);
            observed(world, proxy, server, Some("L4 unsuccessful connection"));
        }
    }
}

/// Notes that a handshake with a server for a client has failed, or may have. Only the check responsible for the server
/// is notified, which may be that of a tracked server: with `sni req.hdr(host)` any client can cause this.
pub(crate) fn doubt_sessions(world: &World, server: &ServerState) {
    for server in with_tracked(world, server) {
        server.checks.doubts_sessions.store(true, Ordering::Relaxed);
    }
}

/// A server, the one that it tracks, and so on. The chain ends at a `disabled` backend, whose servers are not checked.
pub fn with_tracked<'a>(
    world: &'a World,
    server: &'a ServerState,
) -> impl Iterator<Item = &'a ServerState> {
    let chain = std::iter::successors(Some(server), |server| {
        let (backend, tracked) = world.tracked_by(server)?;
        (!backend.config.disabled).then_some(tracked)
    });
    chain.take(world.followers.len() + 1)
}

/// `observe layer7`: records the status of a server's response, or its failure.
pub fn observed_answer(
    world: &World,
    proxy: &ProxyState,
    server: &ServerState,
    answer: Result<u16, &str>,
) {
    if server.config.observe != Some(true) {
        return;
    }
    let error = match answer {
        Ok(100..=499 | 501 | 505) => None,
        Ok(_) => Some("Wrong http response"),
        Err(error) => Some(error),
    };
    observed(world, proxy, server, error);
}

/// The context of a server event, for the log.
#[derive(Default)]
pub struct Why<'a> {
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
    pub news: bool,
}

/// Locks the health of a server for an event. The state of a tracked server is read again: another thread may have
/// changed it since, and already have propagated that change.
fn lock_for<'a>(
    world: &World,
    server: &'a ServerState,
    event: Event,
) -> (MutexGuard<'a, Health>, Event) {
    /// States are applied in the order in which they were read. Locking both servers could deadlock: a reload may
    /// reverse the direction of tracking.
    static IN_TURN: Mutex<()> = Mutex::new(());
    if matches!(event, Event::Tracked(_))
        && let Some(tracked) = with_tracked(world, server).nth(1)
    {
        let _turn = lock(&IN_TURN);
        let view = lock(&tracked.health).view();
        return (lock(&server.health), Event::Tracked(view));
    }
    (lock(&server.health), event)
}

/// Applies an event to a server's health and propagates the result. Returns the changes.
pub fn happen(
    world: &World,
    proxy: &ProxyState,
    server: &ServerState,
    event: Event,
    why: &Why<'_>,
) -> Vec<Change> {
    let newer = world.process.newer(world);
    if let Some(newer) = &newer {
        // After a reload only the old generation's requests use this server, so its state is frozen.
        let now = newer.backend(&proxy.config.name).and_then(|it| it.server(&server.config.name));
        if now.is_none_or(|it| !Arc::ptr_eq(&it.health, &server.health)) {
            return Vec::new();
        }
    }
    let world = newer.as_deref().unwrap_or(world);
    // A server whose check a command has enabled is checked soon.
    let ordered = matches!(event, Event::Order(Order::Check(true)));
    let now = Time::from_millis(clock::tick());
    let (changes, view, was_leaving) = {
        let (mut health, event) = lock_for(world, server, event);
        let was_leaving = health.state() == State::Stopping || health.is_drained();
        let changes = health.handle(event, now);
        let down = health.state() == State::Stopped || health.is_maintained();
        server.checks.outages.set(down, now);
        (changes, health.view(), was_leaving)
    };
    // So is a server that leaves maintenance: it gets clients, and its check might otherwise wait for `downinter`.
    if ordered || changes.iter().any(|change| matches!(change, Change::Released { .. })) {
        server.checks.soon.notify_one();
    }
    let log_check = || {
        if let Some(check) = &why.check {
            let counted = changes.contains(&Change::Counted);
            if proxy.config.options.log_checks && (counted || check.news) {
                let text = checked(proxy, server, check);
                say(world, proxy, level::NOTICE, &text);
                alert(world, proxy, level::INFO, &text);
            }
        }
    };
    if changes.is_empty() {
        log_check();
        return changes;
    }
    let Some(pool) = follow(world, proxy, server, &changes, now) else { return changes };
    proxy.serve_queue();
    let since = || with_tracked(world, server).map(|it| it.checks.since).max().unwrap_or(0);
    // An agent's commands take effect before its response counts as a check.
    let first = changes.iter().position(|change| !change.is_administrative());
    let first = first.unwrap_or(changes.len());
    for (number, change) in changes.iter().enumerate() {
        if number == first {
            log_check();
        }
        match change {
            Change::Down(_) | Change::Maintained { .. } if server.config.shut_when_down => {
                world.process.clients.cut_since(server, b'D', since());
            }
            // Only if the clients will find a server that is not a backup.
            Change::Up(_) | Change::Released { state: State::Running | State::Starting, .. }
                if server.config.shut_backups_when_up
                    && !server.config.backup
                    && pool.active > 0 =>
            {
                for backup in proxy.servers.iter().filter(|other| other.config.backup) {
                    world.process.clients.cut_since(backup, b'U', since());
                }
            }
            Change::CheckSoon => server.checks.soon.notify_one(),
            _ => {}
        }
        if change.is_logged() && !why.silent {
            let level = match change.tail() {
                // Losing a server that already got no new clients is not an alert.
                Tail::Left if !was_leaving => level::ALERT,
                Tail::Left | Tail::Online | Tail::None => level::NOTICE,
            };
            let told = why.check.is_some() && proxy.config.options.log_checks;
            let published = why.check.as_ref().map(|it| it.verdict.published().to_string());
            let reason = published.as_deref().or(why.reason);
            world.process.events.tell_server(proxy, server, change, reason);
            let reason = why.reason.filter(|_| !told);
            let text = pool.line(proxy, server, change, reason);
            say(world, proxy, level, &text);
            match change {
                Change::Down(_) | Change::Up(_) | Change::Stopping(_) | Change::Drained(_) => {
                    alert(world, proxy, level, &text);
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
        && !why.silent
    {
        tell_outage(world, proxy, is_empty);
    } else {
        world.process.availability_changed();
    }
    // Tracking servers are updated in reverse order of declaration.
    for &(other, follower) in world.followers.iter().rev() {
        let other = &world.proxies[other];
        let follower = &other.servers[follower];
        let tracked = follower.config.track.as_ref();
        if tracked.is_some_and(|(backend, name)| {
            *backend == proxy.config.name && *name == server.config.name
        }) {
            let why = Why { silent: why.silent, ..Why::default() };
            happen(world, other, follower, Event::Tracked(view), &why);
        }
    }
    changes
}

/// Records whether a backend is empty, and returns that if it has changed. Holds the pool's lock, since another thread
/// may be changing the pool too.
fn note_outage(proxy: &ProxyState, now: Time) -> Option<bool> {
    let pool = lock(&proxy.pool);
    let is_empty = pool.usable() == (0, 0);
    proxy.outages.set(is_empty, now).then_some(is_empty)
}

/// Reports that a backend has lost its last server, or has one again.
fn tell_outage(world: &World, proxy: &ProxyState, is_empty: bool) {
    // Record the event before anything that depends on the backend reacts to it.
    world.process.events.tell_backend(proxy, is_empty);
    world.process.availability_changed();
    if is_empty {
        let (section, name) = (section(proxy), &proxy.config.name);
        log::error!("{section} '{name}' has no server available!");
        let text = format!("{section} {name} has no server available!");
        world.logger().event(&proxy.config.logs, level::EMERGENCY, &text);
    }
}

/// Logs to the proxy's targets and to standard error, where service managers collect server events.
fn say(world: &World, proxy: &ProxyState, level: u8, text: &str) {
    log::warn!("{text}");
    world.logger().event(&proxy.config.logs, level, text);
}

fn section(proxy: &ProxyState) -> &'static str {
    match proxy.config.kind.is_frontend() {
        true => "proxy",
        false => "backend",
    }
}

/// The current figures of a backend, for log lines.
struct Now {
    active: usize,
    backups: usize,
    sessions: u32,
    requeued: usize,
    queued: usize,
}

/// Applies health changes to the pool. `None`: the server is no longer in it.
fn follow(
    world: &World,
    proxy: &ProxyState,
    server: &ServerState,
    changes: &[Change],
    now: Time,
) -> Option<Now> {
    let mut pool = lock(&proxy.pool);
    let place = proxy.place(&pool, server)?;
    let waited = pool.queued_at(place);
    for change in changes {
        match change {
            Change::Weight(weight) if pool.takes_weight(*weight, server.config.weight) => {
                pool.set_weight(place, *weight);
            }
            Change::MaxConnections(most) => pool.set_maxconn(place, *most),
            _ => {}
        }
    }
    // Read only under the pool's lock: of two concurrent events, the later one must see the changes of both.
    let (usable, throttle) = {
        let health = lock(&server.health);
        (health.usable(), health.throttle(now))
    };
    pool.set_throttle(place, throttle);
    proxy.refuse(&pool.set_usable(place, usable));
    if usable == Usable::No
        && changes.iter().any(|change| matches!(change, Change::Maintained { .. }))
        && world.config.global.written_for.is_at_least(3, 0)
    {
        proxy.refuse(&pool.evacuate(place));
    }
    let (active, backups) = pool.usable();
    Some(Now {
        active,
        backups,
        sessions: server.counters.sessions.load(Ordering::Relaxed),
        requeued: waited.saturating_sub(pool.queued_at(place)),
        queued: pool.queued(),
    })
}

/// Copies the health of a proxy's servers to its pool.
pub fn align_pool(proxy: &ProxyState) {
    let mut pool = lock(&proxy.pool);
    for place in 0..proxy.servers.len() {
        let Some(usable) = pool.who(place).map(|it| lock(&it.health).usable()) else { break };
        proxy.refuse(&pool.set_usable(place, usable));
    }
    crate::state::slot::follow_slow_starts(&mut pool);
    drop(pool);
    proxy.serve_queue();
}

/// Starts and ends outages for a new generation, which can change them without any server event.
pub fn align_outages(world: &World, proxy: &ProxyState) {
    if proxy.servers.is_empty() {
        return;
    }
    let now = Time::from_millis(clock::tick());
    // Read and set under the lock, so that a concurrent event wins.
    for server in &proxy.servers {
        let health = lock(&server.health);
        if health.state() == State::Stopped || health.is_maintained() {
            server.checks.outages.begin(now);
        } else {
            server.checks.outages.set(false, now);
        }
    }
    // HAProxy would see such a server fail again after a reload.
    align_backend(world, proxy, proxy.servers.iter().any(|server| has_failed(world, server)));
}

/// Whether a server is down after a check or agent has run, and not only because of a file.
fn has_failed(world: &World, server: &ServerState) -> bool {
    let is_down = {
        let health = lock(&server.health);
        matches!(health.state(), State::Stopped | State::Stopping) && !health.is_maintained()
    };
    is_down
        && with_tracked(world, server)
            .flat_map(|it| [&it.checks.check, &it.checks.agent])
            .any(|verdict| lock(verdict).is_some())
}

/// Starts or ends a backend's outage to match its pool. A new outage is counted and reported only if `is_failure` is
/// set.
pub fn align_backend(world: &World, proxy: &ProxyState, is_failure: bool) {
    let now = Time::from_millis(clock::tick());
    let pool = lock(&proxy.pool);
    let is_empty = pool.usable() == (0, 0);
    let counts = !is_empty || proxy.outages.begin(now) && is_failure;
    if counts && proxy.outages.set(is_empty, now) {
        drop(pool);
        tell_outage(world, proxy, is_empty);
    }
}

impl Now {
    /// `Server be/s1 is DOWN, reason: …. 1 active and 0 backup servers left. …`
    fn line(
        &self,
        proxy: &ProxyState,
        server: &ServerState,
        change: &Change,
        reason: Option<&str>,
    ) -> String {
        let mark = if server.config.backup { "Backup " } else { "" };
        let name = format!("{mark}Server {}/{}", proxy.config.name, server.config.name);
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
            _ => format!("{name} {change}"),
        };
        let Self { active, backups, sessions, requeued, queued } = self;
        let fallen_back = match (active, backups) {
            (0, 1..) => " Running on backup.",
            _ => "",
        };
        // Writing to a string cannot fail.
        let _ = match change.tail() {
            Tail::None => write!(text, "."),
            Tail::Online => write!(
                text,
                ". {active} active and {backups} backup servers online.{fallen_back} \
                 {requeued} sessions requeued, {queued} total in queue."
            ),
            Tail::Left => write!(
                text,
                ". {active} active and {backups} backup servers left.{fallen_back} \
                 {sessions} sessions active, {requeued} requeued, {queued} remaining in queue."
            ),
        };
        text
    }
}

/// `Health check for server be/s1 failed, reason: …, status: 1/3 UP.`
fn checked(proxy: &ProxyState, server: &ServerState, check: &Check<'_>) -> String {
    let (counter, drained) = {
        let health = lock(&server.health);
        let counter = if check.kind == "Agent" { health.agent() } else { health.check() };
        (counter, health.usable() == Usable::OnlyReturning)
    };
    let result = match check.verdict.status.outcome() {
        None | Some(Outcome::Passed) => "succeeded",
        Some(Outcome::Stopping) => "conditionally succeeded",
        Some(Outcome::Failed) => "failed",
    };
    let (count, of) = counter.share();
    let state = match counter.is_up() {
        true if drained => "DRAIN",
        true => "UP",
        false => "DOWN",
    };
    let mark = if server.config.backup { "backup " } else { "" };
    format!(
        "{} check for {mark}server {}/{} {result}, {}, status: {count}/{of} {state}.",
        check.kind, proxy.config.name, server.config.name, check.verdict
    )
}

/// The state of the server that this one tracks.
pub fn tracked_view(world: &World, server: &ServerState) -> Option<View> {
    let (backend, tracked) = world.tracked_by(server)?;
    // The servers of a `disabled` backend are not checked: only their own `disabled` takes them out.
    let unchecked = Settings { disabled: tracked.config.disabled, ..Settings::default() };
    Some(match backend.config.disabled {
        true => Health::new(unchecked, time()).view(),
        false => lock(&tracked.health).view(),
    })
}

/// `email-alert`
fn alert(world: &World, proxy: &ProxyState, level: u8, text: &str) {
    if let Some(control) = world.process.control {
        control.send_alert(world, proxy, level, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_of_a_tracked_server_that_an_order_has_overtaken_does_not_undo_it() {
        let text = "listen web\n bind :80\n server a 127.0.0.1:9 check\n\
                    backend near\n server a 127.0.0.1:9 track web/a\n";
        let path = std::path::PathBuf::from("haproxy.cfg");
        let here = haproxy_cfg::Memory::new().with(&path, text);
        let config = haproxy_cfg::load(&[path], &haproxy_cfg::Options::default(), &here).config;
        let world =
            World::new(config.unwrap().into(), crate::state::Process::new(None).into(), None, 1);
        let (web, near) = (&world.proxies[0], &world.proxies[1]);
        let before = lock(&web.servers[0].health).view();
        tell(&world, web, &web.servers[0], Event::Order(Order::Maintain), None);
        assert!(lock(&near.servers[0].health).is_maintained());
        tell(&world, near, &near.servers[0], Event::Tracked(before), None);
        assert!(lock(&near.servers[0].health).is_maintained());
    }
}
