//! A [`World`] from a configuration: what did not change is shared with the one before.

mod server;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use balance::select::{self, Member, Pool};
use balance::stick::{Data, Store, Table};
use haproxy_cfg::States;
use haproxy_cfg::model::bind::{Bind, Endpoint, ServerTls};
use haproxy_cfg::model::proxy::{BackendChoice, ServerState as StateFile};
use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::stick::StickTable;
use haproxy_cfg::model::{Config, Global, Proxy};

use server::{dealt_names, is_elsewhere, member, server_state};
pub(crate) use server::{first_address, first_port, goes_on, is_service};

use crate::afresh::{self, demoted, pools};
use crate::cache::Cache;
use crate::edit::Edit;
use crate::spoe::EngineState;
use crate::state::{
    Access, Counters, Entrances, Label, Listening, Process, ProxyState, ServerState, Servers,
    Waiters, World, limit_for, lock,
};
use crate::transaction::time;

/// Why there is another configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An order of the runtime API has changed the last one.
    Order,
    /// Nobody asked for it: files that it names are read again for a worker that takes the place of one that died.
    Renewal,
    /// Somebody wants what the files say.
    Reload,
}

impl World {
    /// Builds the state of a configuration, and shares with `before` what it had: counters, tables,
    /// and servers with their health and slots. Binds nothing.
    pub fn new(
        config: Arc<Config>,
        process: Arc<Process>,
        before: Option<&Self>,
        generation: u64,
    ) -> Self {
        Self::build(config, process, before, generation, false, None)
    }

    /// The next state. `maxconn`: that of the process from then on, if it changes. After a reload, new servers in
    /// pools that go on serve nobody until [`pools::admit_new`].
    pub(crate) fn next(&self, config: Config, cause: Cause, maxconn: Option<u32>) -> Self {
        let is_reload = cause == Cause::Reload;
        let (config, process) = (Arc::new(config), Arc::clone(&self.process));
        let generation = self.generation + 1;
        let next = Self::build(config, process, Some(self), generation, is_reload, maxconn);
        if cause != Cause::Order {
            let _ = self.replaced.set(generation);
            return next;
        }
        let (replaced, variables) = (Arc::clone(&self.replaced), Arc::clone(&self.variables));
        Self { loaded: self.loaded, replaced, variables, ..next }
    }

    fn build(
        config: Arc<Config>,
        process: Arc<Process>,
        before: Option<&Self>,
        generation: u64,
        is_reload: bool,
        maxconn: Option<u32>,
    ) -> Self {
        let has_other_limit = maxconn.is_some();
        let maxconn = maxconn.unwrap_or_else(|| process.hard_maxconn.load(Ordering::Relaxed));
        let fullconns = fullconns(&config, maxconn);
        let stuck_to = stuck_to(&config);
        let states = is_reload.then(|| States::of(&config));
        let reloaded = before.filter(|_| is_reload);
        let demoted = reloaded.map(|before| demoted::find(before, &config)).unwrap_or_default();
        let ended = reloaded.map(|before| afresh::EndedRules::between(&before.config, &config));
        let entrances = reloaded.map(Entrances::of);
        let forgotten = |name: &str, table: &StickTable| Forgotten {
            demoted: demoted.get(name),
            counts: ended.as_ref().is_some_and(|rules| rules.wrote_to(name, &table.settings)),
        };
        let resolvers = before.iter().flat_map(|before| &before.config.resolvers);
        let resolvers: Vec<_> =
            resolvers.filter(|it| config.resolvers.contains(it)).map(|it| &it.name).collect();
        let proxies: Vec<_> = config
            .proxies
            .iter()
            .zip(fullconns)
            .map(|(proxy, fullconn)| {
                let mut heritage = Heritage {
                    resolvers: &resolvers,
                    entrances: entrances.as_ref(),
                    has_other_limit,
                    ..Heritage::of(proxy, before)
                };
                if let Some(table) = &proxy.stick_table
                    && !afresh::shares_table(&config, proxy)
                {
                    heritage.forgotten = forgotten(&proxy.name, table);
                }
                let settings = pool_settings(&config.global, proxy, fullconn);
                state(&stuck_to, settings, proxy, &heritage, states.as_ref())
            })
            .collect();
        // Each tunnel may keep another state alive, and each `add server` makes one.
        let places = |wanted: fn(&Proxy) -> bool, old: Option<&Arc<HashMap<_, _>>>| {
            let all = config.proxies.iter().enumerate().filter(move |(_, proxy)| wanted(proxy));
            let new: HashMap<_, _> =
                all.map(|(place, proxy)| (Arc::clone(&proxy.name), place)).collect();
            old.filter(|old| ***old == new).cloned().unwrap_or_else(|| Arc::new(new))
        };
        let mut tables: HashMap<Arc<str>, Arc<Table>> = HashMap::new();
        for proxy in &proxies {
            if let Some(table) = &proxy.table {
                tables.insert(Arc::clone(&proxy.config.name), Arc::clone(table));
            }
        }
        for peers in &config.peers {
            for (name, table) in &peers.tables {
                let name: Arc<str> = format!("{}/{name}", peers.name).into();
                let old = before.and_then(|before| before.tables.get(&name));
                let settings = settings_of(&stuck_to, &name, table);
                let lost =
                    if peers.is_active() { Forgotten::default() } else { forgotten(&name, table) };
                tables.insert(name, keep_table(&settings, old, lost));
            }
        }
        let caches = config.caches.iter().map(|settings| {
            let old = before.and_then(|before| before.caches.get(&settings.name));
            // Other rules and servers give other responses, and a reload is the only way to empty a cache.
            let same = old.filter(|_| !is_reload).cloned();
            let cache = same.unwrap_or_else(|| Arc::new(Cache::new(Arc::clone(settings))));
            (Arc::clone(&settings.name), cache)
        });
        Self {
            generation,
            loaded: generation,
            tunnel_ends: OnceLock::new(),
            replaced: Arc::default(),
            variables: Arc::default(),
            followers: followers(&proxies, before),
            caches: caches.collect(),
            frontends: places(|proxy| proxy.kind.is_frontend(), before.map(|it| &it.frontends)),
            backends: places(|proxy| proxy.kind.is_backend(), before.map(|it| &it.backends)),
            proxies,
            tables,
            process,
            config,
        }
    }
}

/// The places of servers that track others. Only proxies that `before` did not have are searched.
fn followers(proxies: &[Arc<ProxyState>], before: Option<&World>) -> Vec<(usize, usize)> {
    let is_known = |place: usize| {
        before.zip(proxies.get(place)).is_some_and(|(before, proxy)| before.has_at(place, proxy))
    };
    let known = before.iter().flat_map(|before| &before.followers).copied();
    let mut all: Vec<_> = known.filter(|(place, _)| is_known(*place)).collect();
    for (place, proxy) in proxies.iter().enumerate().filter(|(place, _)| !is_known(*place)) {
        let servers = proxy.servers.iter().enumerate();
        let followers = servers.filter(|(_, server)| server.config.track.is_some());
        all.extend(followers.map(|(server, _)| (place, server)));
    }
    all.sort_unstable();
    all
}

/// What a proxy goes on with after a reload. A frontend and a backend may have the same name: each has a state of its
/// own. When a `listen` section becomes the two of them, or the other way round, each side goes on with its part.
#[derive(Default)]
struct Heritage<'a> {
    front: Option<&'a Arc<ProxyState>>,
    back: Option<&'a Arc<ProxyState>>,
    table: Option<&'a Arc<Table>>,
    forgotten: Forgotten<'a>,
    /// The `resolvers` sections that are as they were.
    resolvers: &'a [&'a String],
    /// Those of the old file, at a reload.
    entrances: Option<&'a Entrances>,
    /// The process has another `maxconn`, which is also that of frontends without their own.
    has_other_limit: bool,
}

impl<'a> Heritage<'a> {
    fn of(proxy: &Proxy, before: Option<&'a World>) -> Self {
        let Some(before) = before else { return Self::default() };
        let old = |places: &HashMap<Arc<str>, usize>| before.proxies.get(*places.get(&proxy.name)?);
        Self {
            front: proxy.kind.is_frontend().then(|| old(&before.frontends)).flatten(),
            back: proxy.kind.is_backend().then(|| old(&before.backends)).flatten(),
            table: before.tables.get(&proxy.name),
            ..Self::default()
        }
    }

    /// The proxy itself, if nothing of it has changed.
    fn unchanged(&self, proxy: &Arc<Proxy>) -> Option<&'a Arc<ProxyState>> {
        self.front.or(self.back).filter(|old| Arc::ptr_eq(&old.config, proxy))
    }
}

/// What a table does not go on with.
#[derive(Clone, Copy, Default)]
struct Forgotten<'a> {
    /// The entries of these servers.
    demoted: Option<&'a HashSet<Arc<str>>>,
    /// All but the servers of its clients.
    counts: bool,
}

/// One that forgets something is another table: requests that go by the old file would enter it again.
fn keep_table(
    settings: &balance::stick::Settings,
    old: Option<&Arc<Table>>,
    Forgotten { demoted, counts }: Forgotten<'_>,
) -> Arc<Table> {
    match old {
        Some(old) if old.settings() == settings && demoted.is_none() && !counts => Arc::clone(old),
        _ => {
            let table = Table::new(settings.clone());
            // That a key has an entry can be a ban by itself (`in_table`).
            let has_servers = settings.store.iter().any(|store| store.data.is_server());
            if let Some(old) = old.filter(|_| has_servers || !counts) {
                table.inherit(
                    old,
                    |server| demoted.is_none_or(|all| !all.contains(server)),
                    time(),
                );
            }
            if counts {
                table.forget_counts();
            }
            Arc::new(table)
        }
    }
}

/// `reload`: what the state files say, if this is one.
fn state(
    stuck_to: &HashSet<&str>,
    settings: select::Settings,
    proxy: &Arc<Proxy>,
    heritage: &Heritage<'_>,
    reload: Option<&States<'_>>,
) -> Arc<ProxyState> {
    let is_reload = reload.is_some();
    // Orders of the runtime API change one proxy: the others are as they were.
    if let Some(same) = heritage.unchanged(proxy) {
        return Arc::clone(same);
    }
    let Heritage { front, back: old, table, forgotten, resolvers, has_other_limit, .. } = *heritage;
    // Copying a large one takes seconds: checks and scripts must not wait for that.
    let table = proxy.stick_table.as_ref().map(|settings| {
        keep_table(&settings_of(stuck_to, &proxy.name, settings), table, forgotten)
    });
    let latest = old.map_or_else(Arc::default, |old| Arc::clone(&old.latest));
    // From before any server is copied: see `ProxyState::successor`.
    let mut building = lock(&latest);
    // Who has a state file wants states to last, whatever a line says. A file that nobody writes is none.
    let lasts = |server: &Server| match reload {
        Some(states) => states.line(&proxy.name, &server.name).is_some(),
        None => !matches!(proxy.server_state, StateFile::None),
    };
    let before = old.map_or(&[][..], |old| &old.servers);
    let known: Vec<_> = (proxy.servers.iter().zip(namesakes(before, &proxy.servers)))
        .map(|(server, place)| {
            place.map(|place| (place, &before[place])).filter(|(_, old)| {
                lasts(server) && !has_unsaved_orders(reload, heritage.back, old)
                    || goes_on(old, server) && !(is_reload && is_elsewhere(old, server))
            })
        })
        .collect();
    let dealt = dealt_names(before);
    let servers: Vec<_> = (proxy.servers.iter().zip(&known))
        .map(|(it, known)| {
            let old = known.map(|(_, old)| old);
            server_state(it, old, lasts(it), is_reload, &dealt, resolvers, heritage.entrances)
        })
        .collect();
    crate::restore::restore_new_health(&proxy.name, &servers, before, reload);
    for server in &servers {
        lock(&server.health).set_static(settings.is_static());
    }
    let (pool, waiters) = pool_of(settings, proxy, old, &servers, &known, is_reload);
    let counters = front.map_or_else(new_counters, |old| Arc::clone(&old.front));
    let built = Arc::new(ProxyState {
        latest: Arc::clone(&latest),
        front: Arc::clone(&counters),
        label: Arc::new(Label {
            name: Arc::clone(&proxy.name),
            id: proxy.id,
            mode: proxy.mode,
            counters,
        }),
        outages: old.map_or_else(Arc::default, |old| Arc::clone(&old.outages)),
        errors: front.or(old).map_or_else(Arc::default, |old| Arc::clone(&old.errors)),
        back: old.map_or_else(new_counters, |old| Arc::clone(&old.back)),
        listening: listening(proxy, front),
        demands: front
            .filter(|old| judges_as(&old.config, proxy, is_reload))
            .map_or_else(Arc::default, |old| Arc::clone(&old.demands)),
        // What an operator set counts until the file says something else.
        maxconn: match front.filter(|old| old.config.maxconn == proxy.maxconn) {
            Some(old) if proxy.maxconn.is_some() || !has_other_limit => Arc::clone(&old.maxconn),
            _ => Arc::new(AtomicU32::new(limit_for(proxy.maxconn))),
        },
        arriving: Arc::default(),
        // One that is shut down or `disabled` leaves its former self paused, and listens when a reload brings it back.
        paused: front
            .filter(|_| !proxy.is_shut_down && !proxy.disabled)
            .map_or_else(Arc::default, |old| Arc::clone(&old.paused)),
        origins: front.map_or_else(Arc::default, |old| Arc::clone(&old.origins)),
        waiters,
        pool,
        engines: proxy
            .engines
            .iter()
            .map(|it| Arc::new(EngineState::new(Arc::clone(it))))
            .collect(),
        table,
        servers,
        names: OnceLock::new(),
        active_numbers: demoted::active_numbers(old.map(Arc::as_ref), proxy),
        may_be_repaired: (!proxy.stick_rules.is_empty()).into(),
        config: Arc::clone(proxy),
    });
    *building = Arc::downgrade(&built);
    built
}

/// The slots and queues of a backend: those that it had, where they still fit.
/// `known`: for each line, the server that it goes on with, and its former place.
fn pool_of(
    settings: select::Settings,
    proxy: &Proxy,
    old: Option<&Arc<ProxyState>>,
    servers: &[Arc<ServerState>],
    known: &[Option<(usize, &Arc<ServerState>)>],
    is_reload: bool,
) -> (Arc<Mutex<Servers>>, Arc<Mutex<Waiters>>) {
    // Rules may lead to a backend that is `disabled`: there is no server to choose then.
    let offered = if proxy.disabled { &[][..] } else { servers };
    let Some(old) = old else {
        return own_pool(settings, offered.iter().map(|it| (member(it, None), Arc::clone(it))));
    };
    let is_another = is_reload && pools::is_another_application(proxy, known);
    let mut pool = lock(&old.pool);
    let turns_static = settings.is_static() && !pool.is_static();
    let members: Vec<_> = offered
        .iter()
        .zip(known)
        .map(|(server, known)| {
            let place = known.and_then(|(place, old)| {
                pool.find(place, |it| it.is(old)).map(|place| (place, old))
            });
            let now = place.and_then(|(place, old)| Some((old, *pool.member(place)?)));
            let place = place.filter(|(_, old)| server.is(old));
            let mut member = member(server, now);
            // Else it would deal clients otherwise than a node that starts with this file.
            if turns_static && member.weight > 0 {
                member.weight = server.config.weight;
            }
            (member, Arc::clone(server), place.map(|(place, _)| place))
        })
        .collect();
    // The old rules may still send requests here, as when their bodies have come.
    let is_awaited = is_reload || pool.queued_anywhere() > 0;
    let strands = is_awaited && pool.would_strand(members.iter().map(|it| &it.0));
    let kept = members.iter().filter_map(|it| it.2);
    let is_unfit = is_reload
        && (pools::would_mislead(old, &pool, kept)
            || pools::may_be_clogged(&old.config, &pool, proxy, known));
    if is_another || strands || is_unfit {
        // Those who wait keep the old pool, and its servers answer them.
        own_pool(settings, members.into_iter().map(|(member, server, _)| (member, server)))
    } else {
        pool.renew(settings, members);
        if is_reload {
            pools::hold_new(old, &mut pool, servers);
        }
        pools::follow_slow_starts(&mut pool);
        drop(pool);
        old.serve_queue();
        (Arc::clone(&old.pool), Arc::clone(&old.waiters))
    }
}

/// Whether its line in a state file is from before its orders: it does not ask for these to last.
fn has_unsaved_orders(
    states: Option<&States<'_>>,
    proxy: Option<&Arc<ProxyState>>,
    old: &ServerState,
) -> bool {
    let Some((states, proxy)) = states.zip(proxy) else { return false };
    let line = states.line(&proxy.config.name, &old.config.name);
    line.is_some_and(|line| crate::restore::predates_orders(line, proxy, old))
}

/// For each line, the place of the server that had its name.
fn namesakes(old: &[Arc<ServerState>], new: &[Arc<Server>]) -> Vec<Option<usize>> {
    let edit = Edit::between(old, new, |old, new| Arc::ptr_eq(&old.config, new));
    let places: HashMap<&str, usize> =
        edit.old.clone().map(|place| (&*old[place].config.name, place)).collect();
    let lines = new.iter().enumerate();
    lines.map(|(at, line)| edit.origin(at).or_else(|| places.get(&*line.name).copied())).collect()
}

/// Whether both frontends ask the same of clients in a handshake. After an order only their certificates count: who
/// adds a site to a `crt-list` must not end the connections of all others.
fn judges_as(one: &Proxy, other: &Proxy, is_reload: bool) -> bool {
    let [own, others] = [one, other].map(|proxy| {
        let all = proxy.binds.iter().filter_map(|bind| bind.tls.as_deref()).map(ServerTls::demands);
        all.map(|(certificates, rest)| (certificates, is_reload.then_some(rest)))
    });
    std::ptr::eq(one, other) || own.eq(others)
}

/// A pool in which nobody is served or waits yet.
fn own_pool(
    settings: select::Settings,
    members: impl Iterator<Item = (Member, Arc<ServerState>)>,
) -> (Arc<Mutex<Servers>>, Arc<Mutex<Waiters>>) {
    let mut pool = Pool::of(settings, members);
    pools::follow_slow_starts(&mut pool);
    (Arc::new(Mutex::new(pool)), Arc::default())
}

/// The addresses of its `bind` lines, each with its line.
fn sockets(proxy: &Proxy) -> impl Iterator<Item = (&Bind, &Endpoint)> {
    proxy.binds.iter().flat_map(|bind| bind.endpoints.iter().map(move |it| (bind, it)))
}

/// Numbers its sockets; those that were there count on, in their order if they have the same address.
fn listening(proxy: &Proxy, old: Option<&Arc<ProxyState>>) -> Vec<Arc<Listening>> {
    let used: Vec<u32> = proxy.binds.iter().filter_map(|bind| bind.id).collect();
    let mut known = HashMap::<_, VecDeque<_>>::new();
    let before = old.into_iter().flat_map(|old| sockets(&old.config).zip(&old.listening));
    for ((bind, endpoint), socket) in before {
        known.entry((endpoint, &bind.network)).or_default().push_back(socket);
    }
    let mut next = 1;
    let all = sockets(proxy);
    all.map(|(bind, endpoint)| {
        let id = bind.id.unwrap_or_else(|| {
            while used.contains(&next) {
                next += 1;
            }
            next
        });
        next += 1;
        let old = known.get_mut(&(endpoint, &bind.network)).and_then(VecDeque::pop_front);
        Arc::new(Listening {
            id,
            name: bind.name.clone().map(Arc::new),
            endpoint: endpoint.clone(),
            access: Access::of(bind),
            limit: bind.maxconn,
            counters: old.map_or_else(new_counters, |old| Arc::clone(&old.counters)),
        })
    })
    .collect()
}

/// The names of the tables that `stick` rules use.
fn stuck_to(config: &Config) -> HashSet<&str> {
    let rules = config
        .proxies
        .iter()
        .flat_map(|user| user.stick_rules.iter().map(move |rule| (user, rule)));
    rules.map(|(user, rule)| rule.table.as_deref().unwrap_or(&user.name)).collect()
}

/// Where `stick` rules use a table, it stores servers without being told.
fn settings_of(
    stuck_to: &HashSet<&str>,
    name: &str,
    table: &StickTable,
) -> balance::stick::Settings {
    let mut settings = table.settings.clone();
    if stuck_to.contains(name) {
        for data in [Data::ServerId, Data::ServerKey] {
            if settings.store.iter().all(|store| store.data != data) {
                settings.store.push(Store { data, count: 1, period: Duration::ZERO });
            }
        }
    }
    settings
}

fn new_counters() -> Arc<Counters> {
    Arc::new(Counters { last_session: AtomicI64::new(-1), ..Counters::default() })
}

fn pool_settings(global: &Global, proxy: &Proxy, fullconn: u32) -> select::Settings {
    /// What is random differs from process to process.
    static SEED: LazyLock<u64> = LazyLock::new(|| u64::from(std::process::id()) << 16);
    select::Settings {
        algorithm: proxy.balance.algorithm,
        hash: proxy.hash,
        balance_factor: proxy.balance_factor,
        affinity: proxy.affinity,
        all_backups: proxy.options.all_backups,
        redispatch: proxy.redispatch != 0 && !proxy.options.persist,
        refuses_stranded: global.written_for.is_at_least(2, 8),
        fullconn: proxy.fullconn.unwrap_or(fullconn),
        seed: *SEED | u64::from(proxy.id),
    }
}

/// `fullconn` of each proxy that has none: a tenth of what all frontends that lead there take together.
fn fullconns(config: &Config, most: u32) -> Vec<u32> {
    let mut sums = vec![0_u64; config.proxies.len()];
    let fronts = config.proxies.iter().enumerate().filter(|(_, proxy)| proxy.kind.is_frontend());
    for (place, front) in fronts {
        let mut leads_to = vec![place];
        leads_to.extend(front.default_backend);
        leads_to.extend(front.switching.iter().filter_map(|switch| match switch.to {
            BackendChoice::Known(place) => Some(place),
            // HAProxy does not count where an expression may lead.
            BackendChoice::Named(_) => None,
        }));
        leads_to.sort_unstable();
        leads_to.dedup();
        let takes = u64::from(front.maxconn.unwrap_or(most));
        leads_to.into_iter().for_each(|place| sums[place] += takes);
    }
    let tenth = |sum: u64| u32::try_from(sum.div_ceil(10)).unwrap_or(u32::MAX).max(1);
    sums.into_iter().map(tenth).collect()
}

#[cfg(test)]
mod tests;
