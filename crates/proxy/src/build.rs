//! A [`World`] from a configuration: what did not change is shared with the one before.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock, RwLock};
use std::time::Duration;

use balance::health::{self, Health};
use balance::select::{self, Member, Pool};
use balance::stick::{Data, Store, Table};
use haproxy_cfg::States;
use haproxy_cfg::model::bind::ServerTls;
use haproxy_cfg::model::proxy::{BackendChoice, ServerState as StateFile};
use haproxy_cfg::model::server::{Host, Port, Server};
use haproxy_cfg::model::stick::StickTable;
use haproxy_cfg::model::{Config, Global, Proxy};

use crate::afresh::{self, demoted, pools};
use crate::cache::Cache;
use crate::edit::Edit;
use crate::spoe::EngineState;
use crate::state::{
    Access, Counters, Label, Listening, Process, ProxyState, ServerState, Servers, Waiters, World,
    lock,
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

    /// The next state. `maxconn`: that of the process from then on, if it changes.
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
    let Heritage { front, back: old, table, forgotten, resolvers, has_other_limit } = *heritage;
    // Who has a state file wants states to last, whatever a line says. A file that nobody writes is none.
    let lasts = |server: &Server| match reload {
        Some(states) => states.line(&proxy.name, &server.name).is_some(),
        None => !matches!(proxy.server_state, StateFile::None),
    };
    let before = old.map_or(&[][..], |old| &old.servers);
    let known: Vec<_> = (proxy.servers.iter().zip(namesakes(before, &proxy.servers)))
        .map(|(server, place)| {
            place.map(|place| (place, &before[place])).filter(|(_, old)| {
                lasts(server) || goes_on(old, server) && !(is_reload && is_elsewhere(old, server))
            })
        })
        .collect();
    let dealt = dealt_names(before);
    let servers: Vec<_> = (proxy.servers.iter().zip(&known))
        .map(|(it, known)| {
            let old = known.map(|(_, old)| old);
            server_state(it, old, lasts(it), is_reload, &dealt, resolvers)
        })
        .collect();
    crate::restore::restore_new_health(&proxy.name, &servers, before, reload);
    // Rules may lead to a backend that is `disabled`: there is no server to choose then.
    let offered = if proxy.disabled { &[][..] } else { &servers };
    let is_another = is_reload && pools::is_another_application(proxy, &known);
    let (pool, waiters) = match old {
        Some(old) => {
            let mut pool = lock(&old.pool);
            let members: Vec<_> = offered
                .iter()
                .zip(&known)
                .map(|(server, known)| {
                    let place = known.and_then(|(place, old)| {
                        pool.find(place, |it| it.is(old)).map(|place| (place, old))
                    });
                    let now = place.and_then(|(place, old)| Some((old, *pool.member(place)?)));
                    let place = place.filter(|(_, old)| server.is(old));
                    (member(server, now), Arc::clone(server), place.map(|(place, _)| place))
                })
                .collect();
            // The old rules may still send requests here, as when their bodies have come.
            let is_awaited = is_reload || pool.queued_anywhere() > 0;
            let strands = is_awaited && pool.would_strand(members.iter().map(|it| &it.0));
            let kept = members.iter().filter_map(|it| it.2);
            if is_another || strands || is_reload && pools::would_mislead(old, &pool, kept) {
                // Those who wait keep the old pool, and its servers answer them.
                own_pool(settings, members.into_iter().map(|(member, server, _)| (member, server)))
            } else {
                pool.renew(settings, members);
                pools::follow_slow_starts(&mut pool);
                drop(pool);
                old.serve_queue();
                (Arc::clone(&old.pool), Arc::clone(&old.waiters))
            }
        }
        None => own_pool(settings, offered.iter().map(|it| (member(it, None), Arc::clone(it)))),
    };
    let counters = front.map_or_else(new_counters, |old| Arc::clone(&old.front));
    Arc::new(ProxyState {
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
            _ => Arc::new(AtomicU32::new(proxy.maxconn.unwrap_or(0))),
        },
        arriving: Arc::default(),
        // One that is shut down or `disabled` leaves its former self paused, and listens when a reload brings it back.
        paused: front
            .filter(|_| !proxy.is_shut_down && !proxy.disabled)
            .map_or_else(Arc::default, |old| Arc::clone(&old.paused)),
        waiters,
        pool,
        engines: proxy
            .engines
            .iter()
            .map(|it| Arc::new(EngineState::new(Arc::clone(it))))
            .collect(),
        table: proxy.stick_table.as_ref().map(|settings| {
            keep_table(&settings_of(stuck_to, &proxy.name, settings), table, forgotten)
        }),
        servers,
        names: OnceLock::new(),
        active_numbers: demoted::active_numbers(old.map(Arc::as_ref), proxy),
        config: Arc::clone(proxy),
    })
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

/// Numbers its sockets; those that were there count on.
fn listening(proxy: &Proxy, old: Option<&Arc<ProxyState>>) -> Vec<Arc<Listening>> {
    let used: Vec<u32> = proxy.binds.iter().filter_map(|bind| bind.id).collect();
    let mut next = 1;
    let all = proxy.binds.iter().flat_map(|bind| bind.endpoints.iter().map(move |it| (bind, it)));
    all.map(|(bind, endpoint)| {
        let id = bind.id.unwrap_or_else(|| {
            while used.contains(&next) {
                next += 1;
            }
            next
        });
        next += 1;
        let old = old.and_then(|old| old.listening.iter().find(|it| it.endpoint == *endpoint));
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

/// Whether a line means the server that had its name until now. Programs that write files use `s1` for one machine after
/// the other: what checks and operators have said of the last one is not true of the next. And a server of `add server`
/// has not begun as a file says.
pub(crate) fn goes_on(old: &ServerState, server: &Server) -> bool {
    let is_same = server.renamed_from.is_some()
        || old.config.address == server.address
        || has_same_name(&old.config, server)
        || first_address(server).is_some_and(|at| old.address() == Some(at));
    is_same && old.config.added == server.added
}

/// Whether `set server … addr` has given a server to another machine than its line names. Controllers fill spare lines
/// in this way. The file that they reload has the last word, also where a line is what it was at the last reload.
fn is_elsewhere(old: &ServerState, server: &Server) -> bool {
    let is_fixed = match server.address.host {
        Host::Ip(_) | Host::AsAsked => true,
        // Name servers may change its address, but only an order its port.
        Host::Name(ref name, _) if !is_service(name) && old.port() != first_port(server) => {
            return true;
        }
        // Nobody has followed that name: a reload is how it comes to mean another machine.
        Host::Name(_, Some(_)) => old.config.resolvers.is_none(),
        _ => false,
    };
    is_fixed && old.address() != first_address(server)
}

fn server_state(
    server: &Arc<Server>,
    old: Option<&Arc<ServerState>>,
    lasts: bool,
    is_reload: bool,
    dealt: &HashSet<&str>,
    same_resolvers: &[&String],
) -> Arc<ServerState> {
    if let Some(same) = old.filter(|old| Arc::ptr_eq(&old.config, server)) {
        return Arc::clone(same);
    }
    let same_host =
        old.filter(|old| server.renamed_from.is_some() || has_same_name(&old.config, server));
    let port = same_host.map_or_else(|| first_port(server), |old| old.port());
    let first = || first_address(server).map(|at| SocketAddr::new(at.ip(), port));
    // Who changes the section during an outage, as by a longer `hold`, counts on `init-addr`.
    let is_asked_anew = server.resolvers.as_ref().is_some_and(|it| !same_resolvers.contains(&it))
        && !matches!(&server.address.host, Host::Name(name, _) if dealt.contains(name.as_str()));
    let address = match old.filter(|old| is_there(old, server, dealt)) {
        Some(old) if old.config.resolvers == server.resolvers => {
            old.address().or_else(|| first().filter(|_| is_asked_anew))
        }
        // That name servers do not know it says nothing when others are asked from now on.
        Some(old) => first().or_else(|| old.address()),
        None => first(),
    };
    let ordered = old.filter(|old| !is_reload && has_same_name(&old.config, server));
    let settings = health_settings(server);
    let health = match old {
        Some(old) => {
            let mut health = lock(&old.health);
            health.reconfigure(settings, time());
            if is_reload && !lasts {
                health.give_chance();
            }
            // Without `slowstart` nobody else would end a slow start that is under way.
            health.handle(health::Event::Tick, time());
            Arc::clone(&old.health)
        }
        None => Arc::new(Mutex::new(Health::new(settings, time()))),
    };
    // Without an address it gets no traffic from the first moment on; a reload may have found one.
    let has_place = address.is_some() || !matches!(server.address.host, Host::Name(..));
    lock(&health).handle(health::Event::Resolved(has_place), time());
    Arc::new(ServerState {
        checks: old.map_or_else(Arc::default, |old| Arc::clone(&old.checks)),
        address: RwLock::new(address),
        last_port: port.into(),
        former: old.map(|old| old.former.clone()).unwrap_or_default(),
        overruled: Mutex::new(ordered.and_then(|old| *lock(&old.overruled))),
        target: Mutex::new(same_host.and_then(|old| lock(&old.target).clone())),
        health,
        counters: old
            .filter(|old| !(is_reload && afresh::is_held_elsewhere(old, address)))
            .map_or_else(new_counters, |old| Arc::clone(&old.counters)),
        idle: old
            .filter(|_| keeps_connections(server))
            .map_or_else(Arc::default, |old| Arc::clone(&old.idle)),
        tls: server.tls.as_ref().filter(|tls| tls.traffic).map(|tls| {
            // Certificates are read anew only where settings changed, and sessions can go on.
            let same =
                old.filter(|old| old.config.tls.as_ref().is_some_and(|old| old.is_same(tls)));
            let same = same.and_then(|old| old.tls.clone());
            same.unwrap_or_else(|| crate::tls::connecting(tls))
        }),
        config: Arc::clone(server),
    })
}

/// Whether connections from before a change may serve on. The path of a unix socket may lead to another program by now,
/// while the old one still answers. And one of HTTP/2 outlives requests that time out: if it is dead, it gets ever more.
/// One of FastCGI logs by the old file, and occupies a process of the application even if no request can use it.
fn keeps_connections(server: &Server) -> bool {
    let may_speak_http2 = server.protocol.as_deref() == Some("h2")
        || server.tls.iter().flat_map(|tls| &tls.alpn).any(|name| name == b"h2");
    !matches!(server.address.host, Host::Unix(_))
        && !may_speak_http2
        && server.protocol.as_deref() != Some("fcgi")
}

/// Whether its line leads where the server is already: its port stays, which SRV records or an operator may have set. The
/// address of a name can be another one than at the last reload, since a file tells it.
fn is_there(old: &ServerState, server: &Server, dealt: &HashSet<&str>) -> bool {
    match &server.address.host {
        _ if old.config.address == server.address => true,
        Host::Name(name, ip) if has_same_name(&old.config, server) => {
            // That nobody knew the name while the file was read says nothing against its `resolvers`.
            let is_at = |ip| old.address().is_some_and(|at| at.ip() == ip);
            let is_dealt = server.resolvers.is_some() && dealt.contains(name.as_str());
            is_service(name) || is_dealt || ip.map_or(server.resolvers.is_some(), is_at)
        }
        _ => false,
    }
}

/// Names whose addresses `resolvers` have dealt out among several of these servers. The one address that is found while
/// the file is read cannot be that of all: states and cookies would belong to other machines after the next answer.
fn dealt_names(servers: &[Arc<ServerState>]) -> HashSet<&str> {
    let mut firsts = HashMap::new();
    let followed = servers.iter().filter(|it| it.config.resolvers.is_some());
    let dealt = followed.filter_map(|it| {
        let Host::Name(name, _) = &it.config.address.host else { return None };
        let ip = it.address().map(|at| at.ip());
        (*firsts.entry(name).or_insert(ip) != ip).then_some(name.as_str())
    });
    dealt.collect()
}

/// Whether both lines have the same name of a host and the same port, whatever address was found for it.
fn has_same_name(before: &Server, now: &Server) -> bool {
    let (before, now) = (&before.address, &now.address);
    matches!((&before.host, &now.host), (Host::Name(old, _), Host::Name(new, _)) if old == new)
        && before.port == now.port
}

/// Whether a name is that of SRV records, as `_http._tcp.example.com`.
pub(crate) fn is_service(name: &str) -> bool {
    name.starts_with('_')
}

/// Where it is at the start; port 0: the one that the client asks.
pub(crate) fn first_address(server: &Server) -> Option<SocketAddr> {
    let ip = match &server.address.host {
        Host::Ip(ip) => *ip,
        // Its port is in the records, or in the state of the process before.
        Host::Name(name, _) if is_service(name) => return None,
        Host::Name(_, ip) => (*ip)?,
        Host::Unix(_) | Host::Abstract(_) | Host::AsAsked => return None,
    };
    Some(SocketAddr::new(ip, first_port(server)))
}

/// The port in the file; 0: none.
pub(crate) fn first_port(server: &Server) -> u16 {
    match server.address.port {
        Port::Fixed(port) => port,
        Port::Offset(_) => 0,
    }
}

/// What the pool is to know of a server. `now`: the server and its member until now; what an operator
/// set counts until the file says something else.
fn member(server: &ServerState, now: Option<(&Arc<ServerState>, Member)>) -> Member {
    let config = &server.config;
    let usable = lock(&server.health).usable();
    let mut member = Member {
        id: config.id,
        key: server.ring_key(),
        weight: config.weight,
        backup: config.backup,
        // Without a `maxconn` above it `minconn` is a fixed limit, which orders and agents move as a whole.
        maxconn: config.maxconn.max(config.minconn),
        minconn: if config.minconn < config.maxconn { config.minconn } else { 0 },
        maxqueue: config.maxqueue,
        usable,
    };
    // What an agent set goes with it.
    let asked = |old: &Server| old.check.agent.is_some() && config.check.agent.is_none();
    if let Some((old, now)) = now.filter(|(old, _)| !asked(&old.config)) {
        let has_lost_records = is_weighed_by_records(&old.config) && !is_weighed_by_records(config);
        if old.config.weight == config.weight && !has_lost_records {
            member.weight = now.weight;
        }
        if (old.config.maxconn, old.config.minconn) == (config.maxconn, config.minconn) {
            (member.maxconn, member.minconn) = (now.maxconn, now.minconn);
        }
    }
    member
}

fn is_weighed_by_records(server: &Server) -> bool {
    !server.ignores_weight
        && matches!(&server.address.host, Host::Name(name, _) if is_service(name))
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
        refuses_stranded: global.written_for.is_at_least("2.8"),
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

fn health_settings(server: &Server) -> health::Settings {
    let check = &server.check;
    health::Settings {
        check: check.enabled,
        rise: check.rise,
        fall: check.fall,
        interval: check.interval,
        fast: check.fast,
        down: check.down,
        agent: check.agent.as_ref().map(|agent| agent.interval),
        error_limit: server.error_limit,
        on_error: server.on_error,
        slow_start: server.slow_start,
        initial: server.initial,
        disabled: server.disabled,
        added: server.added,
        weight: server.weight,
        maxconn: server.maxconn.max(server.minconn),
        track: server.track.as_ref().map(|(backend, server)| format!("{backend}/{server}").into()),
    }
}

#[cfg(test)]
mod tests;
