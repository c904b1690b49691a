//! What a reload ends although no line of the file says so, since its reason has gone. HAProxy begins everything anew,
//! and administrators count on that.

pub(crate) mod demoted;
mod routes;

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use balance::Time;
use balance::health::{Event, Health, Order};
use balance::select::Member;
use balance::stick::{Data, Settings};
use haproxy_cfg::States;
use haproxy_cfg::model::action::{Action, Rule};
use haproxy_cfg::model::server::Host;
use haproxy_cfg::model::{Config, Proxy};

use crate::build::is_service;
use crate::clock;
use crate::health::tell;
use crate::state::{NOBODY, ProxyState, ServerState, World, lock};

/// Who serves the clients of a backend.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    Nobody,
    Backups,
    Active,
}

impl Service {
    fn of(proxy: &ProxyState) -> Self {
        match lock(&proxy.pool).usable() {
            (0, 0) => Self::Nobody,
            (0, _) => Self::Backups,
            _ => Self::Active,
        }
    }
}

/// The configuration before a reload. It is looked at before the next one is built, which takes over its pools.
pub(crate) struct Before<'a> {
    world: &'a World,
    /// Of each proxy.
    services: Vec<Service>,
    /// When the reload began.
    ended: Time,
}

impl<'a> Before<'a> {
    pub(crate) fn of(world: &'a World) -> Self {
        let services = world.proxies.iter().map(|it| Service::of(it)).collect();
        Self { world, services, ended: Time::from_millis(clock::tick()) }
    }

    /// Ends what does not fit the configuration that follows.
    pub(crate) fn give_way_to(self, world: &World) {
        let states = States::of(&world.config);
        // All are found first: a server that comes back for one backend may stand in another.
        let (missed, wanted) = self.missed_and_wanted(world);
        for proxy in world.proxies.iter().filter(|proxy| !proxy.config.disabled) {
            let name = &proxy.config.name;
            let at = self.world.backends.get(name).copied();
            let is_missed = missed.contains(&**name);
            // Those who stay or get other clients may have to take all at once, also if they have only just come up.
            let has_shrunk = at.is_some_and(|at| has_retired(&self.world.proxies[at], proxy));
            let is_needed = has_shrunk || wanted.contains(&**name);
            let since = if is_needed { Time::from_millis(0) } else { self.ended };
            // Who has a state file wants states to last.
            let lasts = |it: &ServerState| states.line(name, &it.config.name).is_some();
            for server in &proxy.servers {
                server.checks.untried.store(world.generation, Ordering::Relaxed);
            }
            for server in proxy.servers.iter().filter(|it| !lasts(it)) {
                lock(&server.health).hear_agent_afresh();
                let is_raised = || at.is_some_and(|at| has_raised(&self.world.proxies[at], server));
                if is_missed || is_raised() {
                    call_back(world, proxy, server);
                }
                if is_missed {
                    call_back_tracked(world, &states, server);
                }
                skip_slow_start(proxy, server, since);
            }
        }
    }

    /// The backends that have lost the last server that served, or get other clients while no active one does. And those
    /// that get other clients during a slow start.
    fn missed_and_wanted<'b>(&self, world: &'b World) -> (HashSet<&'b str>, HashSet<&'b str>) {
        let (mut missed, mut idle, mut weak) = (HashSet::new(), HashSet::new(), HashSet::new());
        for proxy in world.proxies.iter().filter(|it| !it.config.disabled && !it.servers.is_empty())
        {
            let (name, service) = (&*proxy.config.name, Service::of(proxy));
            // Checks go on meanwhile: a server that they take down is not taken by the file.
            let has_lost = self.world.backends.get(name).is_some_and(|&at| {
                service < self.services[at] && !offers_as(&self.world.proxies[at], proxy)
            });
            if has_lost {
                missed.insert(name);
            } else if service < Service::Active {
                idle.insert(name);
            }
            let is_starting = |it: &Arc<ServerState>| lock(&it.health).throttle(self.ended) < 100;
            if idle.contains(name) || proxy.servers.iter().any(is_starting) {
                weak.insert(name);
            }
        }
        if !weak.is_empty() {
            let wanted = routes::wanted(&self.world.config, &world.config, &weak);
            weak.retain(|name| wanted.contains(name));
            missed.extend(idle.intersection(&weak));
        }
        (missed, weak)
    }
}

/// The worker before, which has `told` its states, may have had servers of `add server`. Where only they served, those of
/// the file come back, as at a reload.
pub(crate) fn replace_lost(world: &World, told: Option<&str>) {
    let Some(told) = told else { return };
    let states = States::of(&world.config);
    for line in States::parse(told).lines() {
        // It was up, and nothing had set it aside.
        let &[_, backend, _, name, _, "1" | "2", "0", ..] = line else { continue };
        let Some(proxy) = world.backend(backend) else { continue };
        if proxy.server_named(name).is_none() && Service::of(proxy) < Service::Active {
            let ends = |it: &&Arc<ServerState>| states.line(backend, &it.config.name).is_none();
            proxy.servers.iter().filter(ends).for_each(|it| call_back(world, proxy, it));
        }
    }
}

/// Names what orders still keep from clients after a reload, or in service: a script may count on that to undo them.
pub(crate) fn warn_of_orders(world: &World) {
    let (mut kept, mut unchecked, mut enabled) = (Vec::new(), Vec::new(), Vec::new());
    for proxy in world.proxies.iter().filter(|proxy| !proxy.config.disabled) {
        let name = &proxy.config.name;
        if proxy.maxconn.load(Ordering::Relaxed) == NOBODY {
            kept.push(format!("frontend {name} (maxconn 0)"));
        } else if proxy.paused.load(Ordering::Relaxed) {
            kept.push(format!("frontend {name}"));
        }
        for server in &proxy.servers {
            let (config, health) = (&server.config, lock(&server.health).clone());
            let named = || format!("server {name}/{}", config.name);
            if health.is_set_aside() || health.is_stranded() {
                kept.push(named());
            } else if config.weight > 0 && is_emptied(proxy, server) {
                kept.push(format!("{} (weight 0)", named()));
            } else if config.disabled && !health.is_maintained() {
                enabled.push(named());
            }
            if health.is_unchecked() {
                unchecked.push(named());
            }
        }
    }
    warn_of("out of service", kept);
    warn_of("not checked", unchecked);
    warn_of("enabled despite `disabled`", enabled);
    warn_of("limited", limited(world));
}

/// Where orders have set a lower `maxconn` than the file has.
fn limited(world: &World) -> Vec<String> {
    let mut all = Vec::new();
    let hard = world.process.hard_maxconn.load(Ordering::Relaxed);
    let now = world.process.maxconn.load(Ordering::Relaxed);
    if now < world.config.global.maxconn.unwrap_or(hard).min(hard) {
        all.push(format!("global (maxconn {now})"));
    }
    // 0 is no limit.
    let is_lower = |now: u32, written: u32| now > 0 && (written == 0 || now < written);
    for proxy in world.proxies.iter().filter(|proxy| !proxy.config.disabled) {
        let (name, now) = (&proxy.config.name, proxy.maxconn.load(Ordering::Relaxed));
        if now != NOBODY && is_lower(now, proxy.config.maxconn.unwrap_or(0)) {
            all.push(format!("frontend {name} (maxconn {now})"));
        }
        // An agent may have set the limit, which then ends by itself.
        for server in proxy.servers.iter().filter(|it| it.config.check.agent.is_none()) {
            let (config, now) = (&server.config, member(proxy, server).map_or(0, |it| it.maxconn));
            if is_lower(now, config.maxconn.max(config.minconn)) {
                all.push(format!("server {name}/{} (maxconn {now})", config.name));
            }
        }
    }
    all
}

fn warn_of(state: &str, mut all: Vec<String>) {
    const NAMED: usize = 10;
    if all.is_empty() {
        return;
    }
    if all.len() > NAMED {
        let more = all.drain(NAMED..).len();
        all.push(format!("{more} more"));
    }
    log::warn!(
        "a reload does not end orders; {state} until the runtime API says otherwise: {}",
        all.join(", ")
    );
}

/// Whether its weight is 0, and neither an agent nor SRV records will give it another one.
fn is_emptied(proxy: &ProxyState, server: &ServerState) -> bool {
    let config = &server.config;
    let has_records = matches!(&config.address.host, Host::Name(name, _) if is_service(name));
    // Many agents never tell a weight.
    let by_agent = lock(&server.health).is_emptied_by_agent();
    !by_agent && !has_records && member(proxy, server).is_some_and(|it| it.weight == 0)
}

fn member(proxy: &ProxyState, server: &ServerState) -> Option<Member> {
    let pool = lock(&proxy.pool);
    pool.member(proxy.place(&pool, server)?).copied()
}

/// Whether the file has the same servers as `before`, at the same places and in the same roles.
fn offers_as(before: &ProxyState, now: &ProxyState) -> bool {
    let role = |it: &ServerState| (it.config.disabled, it.config.backup, it.config.weight);
    let mut pairs = before.servers.iter().zip(&now.servers);
    before.servers.len() == now.servers.len()
        && pairs.all(|(old, new)| {
            new.is(old) && role(old) == role(new) && old.config.address == new.config.address
        })
}

/// Whether the file no longer keeps a server in reserve in a way in which it did `before`. Operators drain one, and then
/// write `disabled` into its line: who takes that out again wants it back.
fn has_raised(before: &ProxyState, server: &ServerState) -> bool {
    let Some(old) = before.server(&server.config.name) else { return false };
    let (old, new) = (&old.config, &server.config);
    old.disabled && !new.disabled || old.backup && !new.backup || old.weight == 0 && new.weight > 0
}

/// Whether the file has removed one of the active servers of `before`, or keeps it in reserve now.
fn has_retired(before: &ProxyState, now: &ProxyState) -> bool {
    let is_active =
        |it: &ServerState| !it.config.disabled && !it.config.backup && it.config.weight > 0;
    before
        .servers
        .iter()
        .filter(|old| is_active(old))
        .any(|old| !now.server(&old.config.name).is_some_and(is_active))
}

/// The file counts on a server that an operator may have set aside: it says so, has taken away the last one that served,
/// or sends clients where none does.
fn call_back(world: &World, proxy: &ProxyState, server: &ServerState) {
    if is_emptied(proxy, server) {
        let mut pool = lock(&proxy.pool);
        if let Some(at) = proxy.place(&pool, server) {
            pool.set_weight(at, server.config.weight);
        }
        drop(pool);
        proxy.serve_queue();
    }
    end_orders(world, proxy, server);
}

/// The same for the servers that it tracks: an order for these keeps it out too. Their weights do not.
fn call_back_tracked(world: &World, states: &States<'_>, server: &ServerState) {
    let Some((proxy, tracked)) = world.tracked_by(server) else { return };
    // Orders in a backend that is `disabled` keep nobody out. A chain without an end is refused with its file.
    if !proxy.config.disabled && states.line(&proxy.config.name, &tracked.config.name).is_none() {
        end_orders(world, proxy, tracked);
        call_back_tracked(world, states, tracked);
    }
}

/// Ends what operators have ordered for its health.
fn end_orders(world: &World, proxy: &ProxyState, server: &ServerState) {
    let order_if = |is_due: fn(&Health) -> bool, order| {
        let is_due = is_due(&lock(&server.health));
        if is_due {
            tell(world, proxy, server, Event::Order(order), None);
        }
    };
    order_if(Health::is_set_aside, Order::Ready);
    order_if(Health::is_stranded, Order::Up);
    lock(&server.health).doubt_unchecked();
    order_if(Health::is_unchecked, Order::Check(true));
}

/// A server that has come into service `since` then has all of its weight and `maxconn`.
fn skip_slow_start(proxy: &ProxyState, server: &ServerState, since: Time) {
    if !lock(&server.health).skip_slow_start(since) {
        return;
    }
    let mut pool = lock(&proxy.pool);
    if let Some(place) = proxy.place(&pool, server) {
        pool.set_throttle(place, 100);
    }
    drop(pool);
    proxy.serve_queue();
}

/// A name server or an order takes a server from its address.
pub(crate) fn note_move(server: &ServerState) {
    server.checks.moves.fetch_add(1, Ordering::Relaxed);
    let sessions = server.counters.sessions.load(Ordering::Relaxed);
    server.checks.left_sessions.store(sessions, Ordering::Relaxed);
}

/// A session has ended that began after so many `moves` of its server.
pub(crate) fn note_end(server: &ServerState, moves: u32) {
    if server.checks.moves.load(Ordering::Relaxed) != moves {
        let left = &server.checks.left_sessions;
        // It is 0 already if a reload has begun to count anew.
        let _ = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1));
    }
}

/// Whether sessions with a former machine may hold slots of a server that a reload leaves at `address`. They may be stuck
/// for hours: it begins to count anew then, and keeps its health. Asking ends what [`note_move`] has noted.
pub(crate) fn is_held_elsewhere(old: &ServerState, address: Option<SocketAddr>) -> bool {
    let has_left = old.checks.left_sessions.swap(0, Ordering::Relaxed) > 0;
    (has_left || old.address() != address)
        && old.config.maxconn > 0
        && old.counters.sessions.load(Ordering::Relaxed) > 0
}

/// What `peers` share outlives a reload of HAProxy too, unless their section is disabled or does not name this node.
pub(crate) fn shares_table(config: &Config, proxy: &Proxy) -> bool {
    let name = proxy.stick_table.as_ref().and_then(|table| table.peers.as_ref());
    config.peers.iter().any(|peers| peers.is_active() && Some(&peers.name) == name)
}

/// Rules that track or mark clients, and that a reload has changed or removed. A ban would outlive the rule that was too
/// strict, and for ever where its client tries again before the entry expires.
#[derive(Default)]
pub(crate) struct EndedRules<'a>(HashSet<Writes<'a>>);

/// What a rule writes to.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Writes<'a> {
    /// `track-sc`: the table of this name.
    Table(&'a str),
    /// General purpose counters or tags, of any table.
    Marks,
}

impl<'a> EndedRules<'a> {
    pub(crate) fn between(before: &'a Config, now: &Config) -> Self {
        let stay: HashSet<_> = writers(now).map(|(_, digest)| digest).collect();
        Self(writers(before).filter(|(_, digest)| !stay.contains(digest)).map(|it| it.0).collect())
    }

    /// Whether one of them may have written to this table.
    pub(crate) fn wrote_to(&self, name: &str, table: &Settings) -> bool {
        let has_marks = || table.store.iter().any(|store| Data::MARKS.contains(&store.data));
        self.0.contains(&Writes::Table(name)) || self.0.contains(&Writes::Marks) && has_marks()
    }
}

/// The rules that write to stick tables, each with a digest.
fn writers(config: &Config) -> impl Iterator<Item = (Writes<'_>, u64)> {
    config.proxies.iter().flat_map(move |proxy| {
        let early = [&proxy.connection_rules, &proxy.session_rules, &proxy.content_rules.0];
        let late = [&proxy.request_rules, &proxy.answer_rules.0, &proxy.response_rules];
        let rules = early.into_iter().chain(late).chain([&proxy.after_rules]).flatten();
        rules.filter_map(move |rule| writer(config, proxy, rule))
    })
}

/// The digest of a rule with its ACLs, if it tracks clients or marks them: by its action, or by a fetch such as
/// `sc0_inc_gpc0`.
fn writer<'a>(config: &Config, proxy: &'a Proxy, rule: &'a Rule) -> Option<(Writes<'a>, u64)> {
    let action = config.sources.text(rule.place).split_whitespace().next_back()?;
    let tests = || rule.condition.iter().flat_map(sample::Condition::tests);
    let expressions = || tests().map(|(expression, _)| expression).chain(&rule.takes);
    let writes = match &rule.action {
        Action::Track { table, .. } => Writes::Table(table.as_deref().unwrap_or(&proxy.name)),
        _ if action.starts_with("sc-") => Writes::Marks,
        _ if expressions().any(|it| it.text().contains("_inc_gpc")) => Writes::Marks,
        _ => return None,
    };
    let mut digest = DefaultHasher::new();
    // Several proxies may have the same line.
    (&proxy.name, writes).hash(&mut digest);
    (action, rule.condition.as_ref().map(sample::Condition::text)).hash(&mut digest);
    expressions().for_each(|expression| expression.text().hash(&mut digest));
    for (_, patterns) in tests() {
        patterns.method().hash(&mut digest);
        patterns.lists().for_each(|list| list.digest.hash(&mut digest));
    }
    Some((writes, digest.finish()))
}
