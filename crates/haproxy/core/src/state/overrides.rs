//! The overrides of `standfast server`. They take precedence over the state that files, commands, checks and agents
//! give a server.
//!
//! The records belong to the process, so reloads keep them. They are applied to a server when one of its records
//! changes or expires, when its address changes, and when it is built. Requests only see the result in the pool.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use control::Timestamp;
use control::overrides::{Action, Effect, Override, ServerState as Listed, Target};
use proxy_io::lock::lock;
use proxy_select::health::{Event, OverrideState};
use proxy_select::select::Usable;
use sample::termination::Cause;

use super::{Generation, ProxyState, ServerState, health};
use crate::logger::level;

/// The overrides of a process. Locked before pools and health.
#[derive(Debug, Default)]
pub struct Overrides(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    records: Records,
    /// The newest generation.
    current: Weak<Generation>,
    /// The generations that reloads have replaced. Their requests still choose servers.
    earlier: Vec<Weak<Generation>>,
}

/// All records, as of one moment.
#[derive(Clone, Debug, Default)]
pub struct Records {
    index: Arc<Index>,
    now: Timestamp,
}

#[derive(Debug, Default)]
struct Index {
    /// Oldest first.
    all: Vec<Override>,
    /// Positions in `all`, by backend and server.
    by_name: HashMap<String, HashMap<String, Vec<usize>>>,
    by_address: HashMap<(IpAddr, Option<u16>), Vec<usize>>,
}

/// A server with its backend.
type Located<'a> = (&'a ProxyState, &'a ServerState);

impl Overrides {
    pub fn records(&self) -> Records {
        lock(&self.0).records.clone()
    }

    /// Replaces all records, oldest first, and updates the servers that this concerns.
    pub fn replace(&self, all: Vec<Override>, now: Timestamp) {
        let records = Records { index: Arc::new(Index::of(all)), now };
        lock(&self.0).switch_to(records);
    }

    /// Ends the overrides that have expired by `now`, and the drains whose deadline has passed. Returns when this is
    /// next due.
    pub fn advance(&self, now: Timestamp) -> Option<Timestamp> {
        let mut state = lock(&self.0);
        let index = Arc::clone(&state.records.index);
        let next = index.all.iter().flat_map(times).filter(|time| *time > now).min();
        state.switch_to(Records { index, now });
        next
    }

    /// Applies the overrides to the servers that `generation` does not share with the one `before`. Call this before the
    /// generation serves.
    pub fn adopt(&self, generation: &Arc<Generation>, before: Option<&Generation>) {
        let mut state = lock(&self.0);
        let replaced = std::mem::replace(&mut state.current, Arc::downgrade(generation));
        if before.is_some_and(|it| it.loaded_id != generation.loaded_id) {
            state.earlier.retain(|it| it.strong_count() > 0);
            state.earlier.push(replaced);
        }
        if state.records.index.all.is_empty() {
            return;
        }
        for (proxy, servers) in generation.parts_not_in(before) {
            for server in servers {
                let effect = state.records.effect(proxy, server);
                if effect.is_empty() {
                    continue;
                }
                state.records.apply_silently(generation, (proxy, server), &effect);
                let old = before.and_then(|it| it.backend(&proxy.config.name));
                match old.and_then(|it| it.server(&server.config.name)) {
                    Some(old) => {
                        let old = lock(&old.health).clone();
                        lock(&server.health).inherit_time(&old);
                    }
                    None => {
                        let text = effect.describe(state.records.now);
                        log_override(generation, (proxy, server), &text);
                    }
                }
            }
        }
    }

    /// Updates a server whose address has changed.
    pub fn follow_address(
        &self,
        generation: &Generation,
        proxy: &ProxyState,
        server: &ServerState,
    ) {
        let state = lock(&self.0);
        if !state.records.index.by_address.is_empty() {
            state.records.apply(generation, (proxy, server));
        }
    }

    /// The servers that `target` matches, or all. One that a reload has removed is included while it has connections.
    pub fn servers(&self, target: Option<&Target>) -> Vec<Listed> {
        let (records, current, earlier) = {
            let state = lock(&self.0);
            (state.records.clone(), state.current.upgrade(), state.earlier())
        };
        let Some(current) = current else { return Vec::new() };
        let targets = target.map(|it| HashSet::from([it]));
        let (mut listed, mut positions) = (Vec::new(), HashMap::new());
        // For each listed server: its sessions, and the slots and queue entries in the pools of all generations.
        let mut loads: Vec<[u64; 3]> = Vec::new();
        let mut seen = HashSet::new();
        for generation in std::iter::once(&current).chain(&earlier) {
            let is_current = Arc::ptr_eq(generation, &current);
            let found = match &targets {
                Some(targets) => matching(generation, targets),
                None => all_servers(generation).collect(),
            };
            for (proxy, server) in found {
                let name = (&*proxy.config.name, &*server.config.name);
                let position = *positions.entry(name).or_insert_with(|| {
                    listed.push((records.listed(proxy, server), is_current));
                    loads.push([0; 3]);
                    listed.len() - 1
                });
                let [sessions, slots, queued] = &mut loads[position];
                if seen.insert(server.identity()) {
                    *sessions += u64::from(server.counters.sessions.load(Relaxed));
                }
                let pool = lock(&proxy.pool);
                if seen.insert(Arc::as_ptr(&server.health).addr())
                    && let Some(index) = proxy.pool_index(&pool, server)
                {
                    *slots += u64::from(pool.served(index));
                    *queued += pool.queued_at(index) as u64;
                }
            }
        }
        let is_stopping = current.process.stopping.load(Relaxed);
        let all = listed.into_iter().zip(loads);
        all.filter_map(|((server, is_current), [sessions, slots, queued])| {
            // A slot is taken before its session is counted.
            let connections = sessions.max(slots) + queued;
            if is_current && !is_stopping {
                return Some(Listed { connections, ..server });
            }
            let state = Listed::FINISHING.to_owned();
            (connections > 0).then_some(Listed { connections, state, usable: false, ..server })
        })
        .collect()
    }
}

impl State {
    fn earlier(&self) -> Vec<Arc<Generation>> {
        self.earlier.iter().rev().filter_map(Weak::upgrade).collect()
    }

    fn switch_to(&mut self, records: Records) {
        let before = std::mem::replace(&mut self.records, records);
        let targets = self.records.changed_since(&before);
        let Some(current) = self.current.upgrade().filter(|_| !targets.is_empty()) else { return };
        for server in matching(&current, &targets) {
            self.records.apply(&current, server);
        }
        for generation in self.earlier() {
            for (proxy, server) in matching(&generation, &targets) {
                let effect = self.records.effect(proxy, server);
                self.records.apply_silently(&generation, (proxy, server), &effect);
                self.records.close_overdue(&generation, server, &effect);
            }
        }
    }
}

impl Records {
    /// The overrides that apply to a server.
    pub fn effect(&self, proxy: &ProxyState, server: &ServerState) -> Effect {
        let Index { all, by_name, by_address } = &*self.index;
        if all.is_empty() {
            return Effect::default();
        }
        let named = by_name.get(&*proxy.config.name).and_then(|it| it.get(&*server.config.name));
        let addressed = address_keys(server).filter_map(|key| by_address.get(&key));
        let mut positions: Vec<_> = named.into_iter().chain(addressed).flatten().collect();
        positions.sort_unstable();
        Effect::of(positions.into_iter().map(|at| &all[*at]), self.now)
    }

    /// The targets whose records differ, or have reached an expiry or deadline in between.
    fn changed_since<'a>(&'a self, before: &'a Self) -> HashSet<&'a Target> {
        let is_crossed = |time: Timestamp| (time <= before.now) != (time <= self.now);
        let crossed = self.index.all.iter().filter(|it| times(it).any(is_crossed));
        let mut targets: HashSet<_> = crossed.map(|it| &it.target).collect();
        if !Arc::ptr_eq(&self.index, &before.index) {
            let mut lists: HashMap<&Target, [Vec<&Override>; 2]> = HashMap::new();
            for (side, records) in [before, self].into_iter().enumerate() {
                for record in &records.index.all {
                    lists.entry(&record.target).or_default()[side].push(record);
                }
            }
            targets.extend(lists.into_iter().filter(|(_, [old, new])| old != new).map(|it| it.0));
        }
        targets
    }

    fn is_overdue(&self, effect: &Effect) -> bool {
        let action = effect.state.as_ref().map(|it| it.action);
        matches!(action, Some(Action::Drain { deadline: Some(deadline) }) if deadline <= self.now)
    }

    /// After its deadline a drained server takes no returning clients either.
    fn hold(&self, effect: &Effect) -> Option<OverrideState> {
        let is_draining = matches!(effect.state.as_ref()?.action, Action::Drain { .. });
        Some(if is_draining && !self.is_overdue(effect) {
            OverrideState::Drain
        } else {
            OverrideState::Maintain
        })
    }

    /// Brings a server in line with its records, and reports what changes.
    fn apply(&self, generation: &Generation, (proxy, server): Located<'_>) {
        let (effect, ended) = (self.effect(proxy, server), "its override has ended");
        let describe = |record: &Option<Override>| {
            record.as_ref().map_or_else(|| ended.to_owned(), |it| it.describe(self.now))
        };
        if set_weight(proxy, server, &effect) {
            let text = match effect.weight {
                Some(_) => describe(&effect.weight),
                None => "its weight override has ended".to_owned(),
            };
            log_override(generation, (proxy, server), &text);
            health::sync_backend_outage(generation, proxy, true);
            generation.process.availability_changed();
        }
        let hold = self.hold(&effect);
        if lock(&server.health).override_state() != hold {
            let reason = sys::terminal::one_line(&describe(&effect.state));
            health::report_event(generation, proxy, server, Event::Override(hold), Some(&reason));
            if hold == Some(OverrideState::Maintain) {
                server.idle.clear();
            }
        }
        self.close_overdue(generation, server, &effect);
    }

    /// Like [`Self::apply`], for a generation that does not serve yet or has been replaced.
    fn apply_silently(
        &self,
        generation: &Generation,
        (proxy, server): Located<'_>,
        effect: &Effect,
    ) {
        set_weight(proxy, server, effect);
        health::handle_inactive(generation, proxy, server, Event::Override(self.hold(effect)));
    }

    fn close_overdue(&self, generation: &Generation, server: &ServerState, effect: &Effect) {
        if self.is_overdue(effect) {
            generation.process.clients.cancel_on_server(server, Cause::Killed);
        }
    }

    /// The listing of a server, with a connection count of 0.
    fn listed(&self, proxy: &ProxyState, server: &ServerState) -> Listed {
        let pool = lock(&proxy.pool);
        let member = proxy.pool_index(&pool, server).and_then(|index| pool.member(index)).copied();
        let (active, backups) = pool.usable();
        drop(pool);
        let (backend, name) = (proxy.config.name.to_string(), server.config.name.to_string());
        let state = lock(&server.health).status();
        Listed {
            name: Target::Server { backend, server: name },
            address: server.address(),
            state,
            usable: member.is_some_and(|it| it.usable == Usable::Yes && it.weight > 0),
            usable_in_backend: u32::try_from(active + backups).unwrap_or(u32::MAX),
            weight: member.map_or(server.config.weight, |it| it.weight),
            connections: 0,
            overrides: self.effect(proxy, server),
        }
    }
}

impl Index {
    fn of(all: Vec<Override>) -> Self {
        let mut index = Self::default();
        for (position, record) in all.iter().enumerate() {
            let positions = match &record.target {
                Target::Server { backend, server } => index
                    .by_name
                    .entry(backend.clone())
                    .or_default()
                    .entry(server.clone())
                    .or_default(),
                Target::Address { ip, port } => {
                    index.by_address.entry((ip.to_canonical(), *port)).or_default()
                }
                Target::RealServer { .. } => continue,
            };
            positions.push(position);
        }
        Self { all, ..index }
    }
}

/// The drain deadline and the expiry of a record.
fn times(record: &Override) -> impl Iterator<Item = Timestamp> + use<> {
    let deadline = if let Action::Drain { deadline } = record.action { deadline } else { None };
    deadline.into_iter().chain(record.until)
}

/// The address targets that match a server.
fn address_keys(server: &ServerState) -> impl Iterator<Item = (IpAddr, Option<u16>)> + use<> {
    let keys = |at: SocketAddr| [None, Some(at.port())].map(|port| (at.ip().to_canonical(), port));
    server.address().into_iter().flat_map(keys)
}

fn all_servers(generation: &Generation) -> impl Iterator<Item = Located<'_>> {
    let enabled = generation.proxies.iter().filter(|proxy| !proxy.config.disabled);
    enabled.flat_map(|proxy| proxy.servers.iter().map(move |server| (&**proxy, &**server)))
}

/// The servers that any of the targets matches. Only addresses need a search, and all of them share one.
fn matching<'a>(generation: &'a Generation, targets: &HashSet<&Target>) -> Vec<Located<'a>> {
    let (mut found, mut addresses) = (Vec::new(), HashSet::new());
    for target in targets {
        match target {
            Target::Server { backend, server } => {
                let proxy = generation.backend(backend).filter(|it| !it.config.disabled);
                found.extend(proxy.and_then(|proxy| Some((&**proxy, proxy.server(server)?))));
            }
            Target::Address { ip, port } => {
                addresses.insert((ip.to_canonical(), *port));
            }
            Target::RealServer { .. } => {}
        }
    }
    if !addresses.is_empty() {
        let is_wanted = |server| address_keys(server).any(|key| addresses.contains(&key));
        found.extend(all_servers(generation).filter(|(_, server)| is_wanted(server)));
    }
    found
}

/// Sets or ends the override of a server's weight. Returns whether that is a change.
fn set_weight(proxy: &ProxyState, server: &ServerState, effect: &Effect) -> bool {
    let weight = effect.weight.as_ref().and_then(|record| match record.action {
        Action::Weight { weight } => weight,
        _ => None,
    });
    let mut pool = lock(&proxy.pool);
    let index = proxy.pool_index(&pool, server);
    let has_changed = index.is_some_and(|index| pool.override_weight(index, weight));
    drop(pool);
    proxy.serve_queue();
    has_changed
}

fn log_override(generation: &Generation, (proxy, server): Located<'_>, text: &str) {
    let (backend, name) = (&proxy.config.name, &server.config.name);
    let text = format!("Server {backend}/{name}: {}.", sys::terminal::one_line(text));
    health::log_event(generation, proxy, level::NOTICE, &text);
}
