//! Builds a [`Generation`] from a configuration. After a command it shares all state with the previous one; after a
//! reload, only what [`crate::build::reload`] keeps.

pub mod instances;
pub mod reload;
pub mod restore;
mod server;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::Ordering::{self, Relaxed};
use std::sync::atomic::{AtomicI64, AtomicU32};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use haproxy_cfg::States;
use haproxy_cfg::model::bind::{Bind, Endpoint, ServerTls};
use haproxy_cfg::model::proxy::{BackendChoice, Kind};
use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::stick::StickTable;
use haproxy_cfg::model::{Config, Proxy, SharedList};
use proxy_io::lock::lock;
use proxy_select::select::{self, Member, Pool};
use proxy_select::stick::{Data, Store, Table};
use proxy_transport::accept::BindState;

use self::reload::{Reload, kept_tables};
use self::server::{carry_over_server, member};
use crate::body::compress::CompressionLimits;
use crate::cache::Cache;
use crate::extension::SharedExtensions;
use crate::filters::{script, spoe};
use crate::state::edit::{Edit, not_in};
use crate::state::index::{Positions, ProxyIndex, Trackers};
use crate::state::phases::{Features, Phases};
use crate::state::{
    Counters, Generation, ListenerAccess, ListenerState, Process, ProxyLabel, ProxyState,
    TcpListeners, limit_for, name_key, time,
};

pub use self::server::{configured_port, initial_address, is_srv_name, new_server};

/// The default `fullconn` of a backend that no frontend names.
const MIN_FULLCONN: u32 = 1;

/// Why a new generation is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A runtime API command has changed the configuration.
    Command,
    /// The files that the configuration names are read again for a worker that replaces a dead one. No reload was
    /// requested.
    WorkerReplacement,
    /// A reload was requested.
    Reload,
}

impl Generation {
    /// Builds the state of a configuration. With `before` all state is kept by name, as after a command. Binds nothing.
    pub fn new(
        config: Arc<Config>,
        process: Arc<Process>,
        before: Option<&Self>,
        generation_id: u64,
    ) -> Self {
        Self::build(config, process, before, generation_id, false, None)
    }

    /// Sets the state of its `bind` lines. Later generations keep that until it is set again.
    #[must_use]
    pub fn with_binds<'a>(self, binds: impl Iterator<Item = &'a Arc<BindState>>) -> Self {
        let binds = binds.filter(|it| it.tls.as_ref().is_some_and(|tls| tls.verifies_by_name()));
        Self { verifying_binds: binds.cloned().collect(), ..self }
    }

    /// Closes the idle connections of servers and SPOE engines that `other` does not have, and empties such caches: one
    /// long-lived client may hold this generation for days.
    pub fn release_resources_not_in(&self, other: &Self) {
        let new = other.parts_not_in(Some(self)).flat_map(|(_, servers)| servers);
        let known: HashSet<_> = new.map(|server| Arc::as_ptr(&server.idle)).collect();
        for (proxy, servers) in self.parts_not_in(Some(other)) {
            let gone = servers.into_iter().filter(|it| !known.contains(&Arc::as_ptr(&it.idle)));
            gone.for_each(|server| server.idle.close());
            for engine in spoe::engines(proxy) {
                engine.retire(self);
            }
        }
        if Arc::ptr_eq(&self.caches, &other.caches) {
            return;
        }
        for (name, cache) in &*self.caches {
            if other.caches.get(name).is_none_or(|it| !Arc::ptr_eq(it, cache)) {
                cache.clear();
            }
        }
    }

    /// Applies the process-wide settings of `global`.
    pub fn configure_process(&self) {
        let global = &self.config.global;
        self.set_limits();
        proxy_transport::tls::sessions::configure(global);
        crate::filters::script::configure(self);
        proxy_io::profile::set_enabled(global.profile_tasks);
        self.set_variables(&global.variables);
        // A chunk-size line must not displace data that rules wait for.
        proxy_io::buffer::set_min_capacity(global.tune.buffer + http::h1::MAX_CHUNK_LINE);
        http::h1::allow_trailers(global.tune.buffer);
    }

    /// Sets the rate limits of `global`.
    pub fn set_limits(&self) {
        let global = &self.config.global;
        let rates = [global.max_connection_rate, global.max_session_rate, global.max_tls_rate];
        for (limit, rate) in self.process.rate_limits.iter().zip(rates) {
            limit.store(rate.unwrap_or(0), Relaxed);
        }
        self.process
            .extension::<CompressionLimits>()
            .max_rate
            .store(global.max_compression.unwrap_or(0), Relaxed);
    }

    /// Builds the next generation. `maxconn` is the process's new limit, if it changes.
    pub fn next(&self, config: Config, cause: Cause, maxconn: Option<u32>) -> Self {
        let is_reload = cause == Cause::Reload;
        let (config, process) = (Arc::new(config), Arc::clone(&self.process));
        let generation_id = self.id + 1;
        if cause == Cause::Command
            && let Some(next) = self.replace_proxies(&config)
        {
            return next;
        }
        let next = Self::build(config, process, Some(self), generation_id, is_reload, maxconn);
        if cause != Cause::Command {
            let _ = self.replaced_by.set(generation_id);
            return next;
        }
        let (replaced_by, variables) = (Arc::clone(&self.replaced_by), Arc::clone(&self.variables));
        Self {
            loaded_id: self.loaded_id,
            loaded_config: Arc::clone(&self.loaded_config),
            replaced_by,
            variables,
            ..next
        }
    }

    /// The next generation after a command, in which only the changed proxies are new. `None`: no command makes such a
    /// change, so everything must be built again.
    fn replace_proxies(&self, config: &Arc<Config>) -> Option<Self> {
        let mut next = Self {
            id: self.id + 1,
            config: Arc::clone(config),
            features: self.features.amended(config),
            tunnel_ends: OnceLock::new(),
            ..self.clone()
        };
        let is_empty_backend = |proxy: &Proxy| {
            proxy.kind == Kind::Backend && !proxy.expects_servers() && proxy.stick_table.is_none()
        };
        let gone = not_in(&self.config.proxies, Some(&config.proxies));
        let deleted = gone.filter(|(_, proxy)| config.index_of(proxy.serial).is_none());
        for (earlier, (index, proxy)) in deleted.enumerate() {
            if !is_empty_backend(proxy) {
                return None;
            }
            next.proxies.remove(index - earlier);
            next.index.remove_backend(proxy);
        }
        for (index, proxy) in not_in(&config.proxies, Some(&self.config.proxies)) {
            let old = self.config.index_of(proxy.serial).map(|index| &self.proxies[index]);
            let fullconn = old.map_or(MIN_FULLCONN, |old| lock(&old.pool).settings().fullconn);
            let settings = pool_settings(proxy, fullconn);
            let before = Predecessors::of(proxy, old.and(Some(self)));
            let (features, table) = (next.features, old.and_then(|old| old.table.clone()));
            let state = || Arc::new(proxy_state(proxy, features, settings, table, &before, None));
            match old.map(|old| &old.config) {
                Some(old)
                    if (old.id, &old.name, old.kind) == (proxy.id, &proxy.name, proxy.kind) =>
                {
                    next.proxies[index] = state();
                    next.trackers.update(old, proxy);
                }
                None if is_empty_backend(proxy) => {
                    next.proxies.insert(index, state());
                    next.index.add_backend(proxy);
                }
                _ => return None,
            }
        }
        Some(next)
    }

    fn build(
        config: Arc<Config>,
        process: Arc<Process>,
        before: Option<&Self>,
        generation_id: u64,
        is_reload: bool,
        maxconn: Option<u32>,
    ) -> Self {
        let maxconn = maxconn.unwrap_or_else(|| process.hard_maxconn.load(Ordering::Relaxed));
        let fullconns = fullconns(&config, maxconn);
        let used_tables = stick_rule_tables(&config);
        let features = Features::of(&config);
        let reload = before.filter(|_| is_reload).map(|before| Reload {
            generation_id,
            states: States::of(&config),
            tcp_listeners: TcpListeners::of(before),
        });
        let shared =
            before.filter(|_| is_reload).map(|it| [&it.config, &config].map(|it| kept_tables(it)));
        let table = |name: &str, table: &StickTable| {
            let is_kept = |_: &&Self| shared.iter().flatten().all(|names| names.contains(name));
            let old = before.filter(is_kept).and_then(|before| before.tables.get(name));
            stick_table(settings_of(&used_tables, name, table), old)
        };
        let proxies: SharedList<_> = (config.proxies.iter().zip(fullconns))
            .map(|(proxy, fullconn)| {
                let old = Predecessors::of(proxy, before);
                // A command changes one proxy: the others are unchanged.
                if let Some(same) = old.unchanged(proxy).filter(|_| !is_reload) {
                    return Arc::clone(same);
                }
                let table = proxy.stick_table.as_ref().map(|it| table(&proxy.name, it));
                let settings = pool_settings(proxy, fullconn);
                Arc::new(proxy_state(proxy, features, settings, table, &old, reload.as_ref()))
            })
            .collect();
        let mut tables: HashMap<Arc<str>, Arc<Table>> = HashMap::new();
        for proxy in &proxies {
            if let Some(table) = &proxy.table {
                tables.insert(Arc::clone(&proxy.config.name), Arc::clone(table));
            }
        }
        for peers in &config.peers {
            for (name, settings) in &peers.tables {
                let name = format!("{}/{name}", peers.name);
                tables.insert(name.as_str().into(), table(&name, settings));
            }
        }
        let caches = config.caches.iter().map(|settings| {
            let old = before.and_then(|before| before.caches.get(&settings.name));
            // New rules and servers may give different responses, and a reload is the only way to empty a cache.
            let same = old.filter(|_| !is_reload).cloned();
            let cache = same.unwrap_or_else(|| Arc::new(Cache::new(Arc::clone(settings))));
            (Arc::clone(&settings.name), cache)
        });
        let generation = Self {
            id: generation_id,
            loaded_id: generation_id,
            loaded_config: Arc::clone(&config),
            features,
            call_script: script::evaluate,
            tunnel_ends: OnceLock::new(),
            verifying_binds: before.map_or_else(Arc::default, |it| Arc::clone(&it.verifying_binds)),
            replaced_by: Arc::default(),
            variables: Arc::default(),
            trackers: Trackers::of(&config.proxies),
            index: ProxyIndex::of(&config.proxies, before.map(|it| &it.index)),
            caches: Arc::new(caches.collect()),
            proxies,
            tables: Arc::new(tables),
            process,
            config: Arc::clone(&config),
        };
        if is_reload {
            reload::sync_tracking_servers(&generation);
        }
        generation
    }
}

/// The proxies of the previous generation with this one's name. A frontend and a backend may share a name, each with
/// its own state. When a `listen` section is split into the two, or the reverse, each side keeps its part.
struct Predecessors<'a> {
    front: Option<&'a Arc<ProxyState>>,
    back: Option<&'a Arc<ProxyState>>,
}

impl<'a> Predecessors<'a> {
    fn of(proxy: &Proxy, before: Option<&'a Generation>) -> Self {
        let front = |generation: &'a Generation| generation.frontend(&proxy.name);
        Self {
            front: before.filter(|_| proxy.kind.is_frontend()).and_then(front),
            back: before.filter(|_| proxy.kind.is_backend()).and_then(|it| it.backend(&proxy.name)),
        }
    }

    /// The previous proxy, if its configuration is unchanged.
    fn unchanged(&self, proxy: &Arc<Proxy>) -> Option<&'a Arc<ProxyState>> {
        self.front.or(self.back).filter(|old| Arc::ptr_eq(&old.config, proxy))
    }
}

/// A table with the entries of the `old` one.
fn stick_table(settings: proxy_select::stick::Settings, old: Option<&Arc<Table>>) -> Arc<Table> {
    if let Some(same) = old.filter(|old| *old.settings() == settings) {
        return Arc::clone(same);
    }
    let table = Table::new(settings);
    if let Some(old) = old {
        table.inherit(old, time());
    }
    Arc::new(table)
}

fn proxy_state(
    proxy: &Arc<Proxy>,
    features: Features,
    settings: select::Settings,
    table: Option<Arc<Table>>,
    &Predecessors { front, back: old }: &Predecessors<'_>,
    reload: Option<&Reload<'_>>,
) -> ProxyState {
    // A reload leaves slots and queues with the old generation, and builds every server again.
    let kept = old.filter(|_| reload.is_none());
    let none = SharedList::new();
    let before = old.map_or(&none, |old| &old.servers);
    let edit = match kept.filter(|old| old.config.disabled == proxy.disabled) {
        Some(old) => Edit::between(&old.config.servers, &proxy.servers),
        None => Edit { old: 0..before.len(), new: 0..proxy.servers.len() },
    };
    let names = before.range(edit.old.clone()).map(|server| &*server.config.name);
    let indexes: HashMap<&str, usize> = names.zip(edit.old.clone()).collect();
    let mut new = Vec::with_capacity(edit.new.len());
    for line in proxy.servers.range(edit.new.clone()) {
        let index = indexes.get(&*line.name).copied();
        let predecessor = index.map(|index| &before[index]);
        let (server, weight) = match (reload, predecessor) {
            (Some(reload), _) => {
                let old = old.zip(predecessor).map(|(proxy, server)| (&**proxy, &**server));
                let (server, weight) = reload::server(proxy, line, old, reload);
                (Arc::new(server), weight)
            }
            (None, Some(old)) => (carry_over_server(line, old), line.weight),
            (None, None) => {
                let server = new_server(line, None);
                if kept.is_some() {
                    instances::hold_back(&server);
                }
                (Arc::new(server), line.weight)
            }
        };
        new.push((server, weight, index));
    }
    let mut servers = before.clone();
    servers.splice(edit.old.clone(), new.iter().map(|(server, ..)| Arc::clone(server)));
    // Rules may lead to a backend that is `disabled`: there is no server to choose then.
    let offered = new.into_iter().filter(|_| !proxy.disabled);
    let (pool, waiters) = if let Some(old) = kept {
        let mut pool = lock(&old.pool);
        let members = offered.map(|(server, _, index)| {
            let index = index.and_then(|index| pool.find(index, |it| it.is(&server)));
            let known = index.and_then(|index| pool.member(index)).copied();
            (known.unwrap_or_else(|| member(&server)), server, index)
        });
        let members: Vec<_> = members.collect();
        pool.replace_servers(settings, edit.old.clone(), members);
        drop(pool);
        old.serve_queue();
        (Arc::clone(&old.pool), Arc::clone(&old.waiters))
    } else {
        let members = offered.map(|(server, weight, _)| {
            let is_allowed = settings.accepts_weight(weight, server.config.weight);
            let weight = if is_allowed { weight.min(256) } else { server.config.weight };
            (Member { weight, ..member(&server) }, server)
        });
        (Arc::new(Mutex::new(Pool::of(settings, members))), Arc::default())
    };
    let [server_names, server_ids] = match kept {
        Some(old) => {
            [&old.server_names, &old.server_ids].map(|it| it.edited(&edit, &proxy.servers))
        }
        None => [Positions::by(|it: &Server| name_key(&it.name)), Positions::by(|it| it.id)],
    };
    let counters = front.map_or_else(new_counters, |old| Arc::clone(&old.front));
    ProxyState {
        front: Arc::clone(&counters),
        label: Arc::new(ProxyLabel {
            name: Arc::clone(&proxy.name),
            id: proxy.id,
            mode: proxy.mode,
            counters,
        }),
        outages: old.map_or_else(Arc::default, |old| Arc::clone(&old.outages)),
        errors: front.or(old).map_or_else(Arc::default, |old| Arc::clone(&old.errors)),
        back: old.map_or_else(new_counters, |old| Arc::clone(&old.back)),
        listeners: listeners(proxy, front),
        tls_policy: front
            .filter(|old| has_same_tls_policy(&old.config, proxy, reload.is_some()))
            .map_or_else(Arc::default, |old| Arc::clone(&old.tls_policy)),
        maxconn: match front.filter(|_| reload.is_none()) {
            Some(old) => Arc::clone(&old.maxconn),
            None => Arc::new(AtomicU32::new(limit_for(proxy.maxconn))),
        },
        arriving: Arc::default(),
        // This is the state of the sockets, which generations share and a reload resumes. A proxy that is shut down or
        // `disabled` leaves its predecessor paused, and listens when a reload brings it back.
        paused: front
            .filter(|_| !proxy.is_shut_down && !proxy.disabled)
            .map_or_else(Arc::default, |old| Arc::clone(&old.paused)),
        waiters,
        pool,
        phases: Phases::of(proxy, features),
        extensions: SharedExtensions::default(),
        table,
        servers,
        server_names,
        server_ids,
        config: Arc::clone(proxy),
    }
}

/// Whether both frontends require the same of clients in a TLS handshake. After a command only the client certificate
/// settings count: adding a site to a `crt-list` must not close the connections of all other sites.
fn has_same_tls_policy(one: &Proxy, other: &Proxy, is_reload: bool) -> bool {
    let [own, others] = [one, other].map(|proxy| {
        let all = proxy
            .binds
            .iter()
            .filter_map(|bind| bind.tls.as_deref())
            .map(ServerTls::handshake_requirements);
        all.map(|(certificates, rest)| (certificates, is_reload.then_some(rest)))
    });
    std::ptr::eq(one, other) || own.eq(others)
}

/// The addresses of its `bind` lines, each with its line.
fn sockets(proxy: &Proxy) -> impl Iterator<Item = (&Bind, &Endpoint)> {
    proxy.binds.iter().flat_map(|bind| bind.endpoints.iter().map(move |it| (bind, it)))
}

/// Numbers a proxy's listeners. Existing ones keep their counters, matched in order if they share an address.
fn listeners(proxy: &Proxy, old: Option<&Arc<ProxyState>>) -> Vec<Arc<ListenerState>> {
    let used: Vec<u32> = proxy.binds.iter().filter_map(|bind| bind.id).collect();
    let mut known = HashMap::<_, VecDeque<_>>::new();
    let before = old.into_iter().flat_map(|old| sockets(&old.config).zip(&old.listeners));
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
        Arc::new(ListenerState {
            id,
            name: bind.name.clone().map(Arc::new),
            endpoint: endpoint.clone(),
            access: ListenerAccess::of(bind),
            limit: bind.maxconn,
            counters: old.map_or_else(new_counters, |old| Arc::clone(&old.counters)),
        })
    })
    .collect()
}

/// The names of the tables that `stick` rules use.
fn stick_rule_tables(config: &Config) -> HashSet<&str> {
    let rules = config
        .proxies
        .iter()
        .flat_map(|user| user.stick_rules.iter().map(move |rule| (user, rule)));
    rules.map(|(user, rule)| rule.table.as_deref().unwrap_or(&user.name)).collect()
}

/// A table's settings. One that `stick` rules use stores the server implicitly.
fn settings_of(
    used_tables: &HashSet<&str>,
    name: &str,
    table: &StickTable,
) -> proxy_select::stick::Settings {
    let mut settings = table.settings.clone();
    if used_tables.contains(name) {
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

fn pool_settings(proxy: &Proxy, fullconn: u32) -> select::Settings {
    /// The random seed differs from process to process.
    static SEED: LazyLock<u64> = LazyLock::new(|| u64::from(std::process::id()) << 16);
    select::Settings {
        algorithm: proxy.balance.algorithm,
        hash: proxy.hash,
        balance_factor: proxy.balance_factor,
        affinity: proxy.affinity,
        all_backups: proxy.options.all_backups,
        redispatch: proxy.redispatch != 0 && !proxy.options.persist,
        fullconn: proxy.fullconn.unwrap_or(fullconn),
        seed: *SEED | u64::from(proxy.id),
    }
}

/// The default `fullconn` of each proxy: a tenth of the summed `maxconn` of all frontends that lead to it.
fn fullconns(config: &Config, process_maxconn: u32) -> Vec<u32> {
    let mut sums = vec![0_u64; config.proxies.len()];
    let fronts = config.proxies.iter().filter(|proxy| proxy.kind.is_frontend());
    for front in fronts {
        let mut leads_to = vec![front.serial];
        leads_to.extend(front.default_backend);
        leads_to.extend(front.switching.iter().filter_map(|switch| match switch.to {
            BackendChoice::Known(serial) => Some(serial),
            // HAProxy does not count where an expression may lead.
            BackendChoice::Named(_) => None,
        }));
        leads_to.sort_unstable();
        leads_to.dedup();
        let front_maxconn = u64::from(front.maxconn.unwrap_or(process_maxconn));
        let indexes = leads_to.into_iter().filter_map(|serial| config.index_of(serial));
        indexes.for_each(|index| sums[index] += front_maxconn);
    }
    let tenth = |sum: u64| u32::try_from(sum.div_ceil(10)).unwrap_or(u32::MAX).max(MIN_FULLCONN);
    sums.into_iter().map(tenth).collect()
}

#[cfg(test)]
mod tests;
