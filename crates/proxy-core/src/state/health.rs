//! What happens to a server goes through here, whoever says it: its health decides, then the choice of
//! servers, sessions, servers that track it, and the log follow.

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

/// Something happened to a server: an operator's order, an error in traffic, a check. `reason` is for
/// the log.
pub fn tell(
    world: &World,
    proxy: &ProxyState,
    server: &ServerState,
    event: Event,
    reason: Option<&str>,
) {
    happen(world, proxy, server, event, &Why { reason, ..Why::default() });
}

/// `observe`: a request went well, or ended with this error, such as `L4 unsuccessful connection`.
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
    // The next check comes early when there were too many.
    if changes.contains(&Change::CheckSoon) {
        server.checks.traffic_failures.fetch_add(1, Ordering::Relaxed);
        if changes.contains(&Change::Counted) {
            server.checks.failures.fetch_add(1, Ordering::Relaxed);
            *lock(&server.checks.check) = verdict;
        }
    }
}

/// `observe`: a request has got a connection, or not. One that many have waited for is one error. From the second
/// in a row on each of them counts: those of a server that hangs fail once a second, and each good check forgets that.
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

/// A handshake with a server that a client was to be sent to has failed, or may have. The check that speaks for it, which may
/// be that of a server that it tracks, is told. No others are: with `sni req.hdr(host)` any client can bring this about.
pub(crate) fn doubt_sessions(world: &World, server: &ServerState) {
    for server in with_tracked(world, server) {
        server.checks.doubts_sessions.store(true, Ordering::Relaxed);
    }
}

/// A server, the one that it tracks, and so on. Nobody checks those of a backend that is `disabled`: the chain ends there.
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

/// `observe layer7`: the server answered with this status, or failed.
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

/// Why something happened, for the log.
#[derive(Default)]
pub struct Why<'a> {
    /// The log is told nothing.
    pub silent: bool,
    pub reason: Option<&'a str>,
    pub check: Option<Check<'a>>,
}

/// A check that ended.
pub struct Check<'a> {
    /// `Health` or `Agent`
    pub kind: &'static str,
    pub verdict: &'a Verdict,
    /// Another status than the last time.
    pub news: bool,
}

/// Locks the health of a server for an event. What that tells of a tracked server is read anew: another thread may have
/// changed that one since, and have told this one already.
fn lock_for<'a>(
    world: &World,
    server: &'a ServerState,
    event: Event,
) -> (MutexGuard<'a, Health>, Event) {
    /// States are applied in the order in which they were read. Locking both servers could deadlock:
    /// a reload may reverse who tracks whom.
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

pub fn happen(
    world: &World,
    proxy: &ProxyState,
    server: &ServerState,
    event: Event,
    why: &Why<'_>,
) -> Vec<Change> {
    let newer = world.process.newer(world);
    if let Some(newer) = &newer {
        // A reload has left this server to the requests of the old generation: it stays as they found it.
        let now = newer.backend(&proxy.config.name).and_then(|it| it.server(&server.config.name));
        if now.is_none_or(|it| !Arc::ptr_eq(&it.health, &server.health)) {
            return Vec::new();
        }
    }
    let world = newer.as_deref().unwrap_or(world);
    // Who was waited for by an order is checked soon.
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
    // So is who comes out of maintenance: it gets clients, and its check may wait for `downinter`.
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
    // What an agent orders is done before its answer counts as a check.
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
            // Only when its clients find a server that is no backup.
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
                // Nobody misses a server that got no new clients.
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
    // A check that was only counted takes nothing from a backend that has been empty from the start.
    if changes != [Change::Counted]
        && let Some(is_empty) = note_outage(proxy, now)
        && !why.silent
    {
        tell_outage(world, proxy, is_empty);
    } else {
        world.process.availability_changed();
    }
    // The last one that began to track is the first to follow.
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

/// Records whether a backend is empty, and returns that if it is news. Under the lock of the pool: another thread may
/// be changing it too.
fn note_outage(proxy: &ProxyState, now: Time) -> Option<bool> {
    let pool = lock(&proxy.pool);
    let is_empty = pool.usable() == (0, 0);
    proxy.outages.set(is_empty, now).then_some(is_empty)
}

/// A backend has lost its last server, or has one again.
fn tell_outage(world: &World, proxy: &ProxyState, is_empty: bool) {
    // Before those who depend on it act on that.
    world.process.events.tell_backend(proxy, is_empty);
    world.process.availability_changed();
    if is_empty {
        let (section, name) = (section(proxy), &proxy.config.name);
        log::error!("{section} '{name}' has no server available!");
        let text = format!("{section} {name} has no server available!");
        world.logger().event(&proxy.config.logs, level::EMERGENCY, &text);
    }
}

/// Tells the log, and standard error, where service managers collect what happens to servers.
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

/// What the log tells of the backend as it is now.
struct Now {
    active: usize,
    backups: usize,
    sessions: u32,
    requeued: usize,
    queued: usize,
}

/// Makes the choice of servers follow. `None`: the server is not in it any more.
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
    // Looked at only here: of two that come at the same time the last one must see what both have changed.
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

/// Gives a pool the health of its servers.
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

/// A configuration begins and ends outages too, although nothing happens to a server.
pub fn align_outages(world: &World, proxy: &ProxyState) {
    if proxy.servers.is_empty() {
        return;
    }
    let now = Time::from_millis(clock::tick());
    // Both under the locks: what happens meanwhile has the last word.
    for server in &proxy.servers {
        let health = lock(&server.health);
        if health.state() == State::Stopped || health.is_maintained() {
            server.checks.outages.begin(now);
        } else {
            server.checks.outages.set(false, now);
        }
    }
    // HAProxy would see such a server fail once more.
    align_backend(world, proxy, proxy.servers.iter().any(|server| has_failed(world, server)));
}

/// Whether it is down after a check or an agent was asked, and not only by a file.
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

/// Begins or ends the outage of a backend, as its pool is now. One that begins is counted and told if it `is_failure`.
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

/// What a server sees of the one that it tracks.
pub fn tracked_view(world: &World, server: &ServerState) -> Option<View> {
    let (backend, tracked) = world.tracked_by(server)?;
    // Nobody checks the servers of a backend that is `disabled`: only their own `disabled` takes them out.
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
