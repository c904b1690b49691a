//! Servers from which a reload takes clients away, as when the active one and its backup change places. Stick tables
//! forget them: else nobody would ever get to the new one. HAProxy forgets all entries of a table without `peers`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use balance::select::{Algorithm, Usable};
use haproxy_cfg::model::proxy::ServerChoice;
use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::{Config, Proxy};

use super::shares_table;
use crate::build::{first_address, goes_on};
use crate::health::with_tracked;
use crate::remember::address_in;
use crate::state::{ProxyState, ServerState, World, lock};

/// What entries call these servers, by the name of the table.
pub(crate) type Demoted<'a> = HashMap<&'a str, HashSet<Arc<str>>>;

/// Those whose entries would lead to a server that is only in reserve by `config`, unless that machine was so `before`
/// and the others served: a reload during an outage may be its repair. Also those that have become `non-stick`.
pub(crate) fn find<'a>(before: &World, config: &'a Config) -> Demoted<'a> {
    let mut demoted = Demoted::new();
    let wanted = wanted_by_table(config);
    // Backends that share a table lead each other's clients to their backups by the server's number.
    let with_outage = config.proxies.iter().filter(|it| has_outage(before, it));
    let with_outage: HashSet<_> = with_outage.flat_map(|it| tables_of(it)).collect();
    for proxy in config.proxies.iter().filter(|proxy| !proxy.stick_rules.is_empty()) {
        let Some(old) = before.backend(&proxy.name) else { continue };
        let (mut were, are) = (preferred(&old.config), preferred(proxy));
        // A canary in reserve has got its clients by a rule.
        were.extend(ruled(&old.config).difference(&ruled(proxy)).map(|(name, _)| *name));
        let named: HashMap<_, _> = proxy.servers.iter().map(|it| (&*it.name, it)).collect();
        let numbered: HashMap<_, _> = proxy.servers.iter().map(|it| (it.id, it)).collect();
        let placed: HashMap<_, _> =
            proxy.servers.iter().rev().filter_map(|it| Some((first_address(it)?, it))).collect();
        let tables = tables_of(proxy).filter_map(|used| Some((used, before.tables.get(used)?)));
        for (used, table) in tables {
            let fails_back = with_outage.contains(used) && !is_no_purge(config, used);
            for server in &old.servers {
                let name = &*server.config.name;
                let address = address_in(table, server);
                let namesake = named.get(name).copied();
                let found = match address {
                    Some(_) => namesake
                        .filter(|it| is_same_machine(server, it))
                        .or_else(|| placed.get(&server.address()?).copied()),
                    None => namesake,
                };
                // The clients of a server that is removed go to the one that has its number.
                let heir = found.or_else(|| numbered.get(&server.config.id).copied());
                let Some(heir) = heir else { continue };
                // Two lines may have swapped their addresses: `standby` means the former primary then.
                let fails_back = fails_back && !wanted.contains(&(used, name));
                let is_demoted = !are.contains(&*heir.name)
                    && (were.contains(name) || !is_same_machine(server, heir) || fails_back);
                if is_demoted || heir.non_stick && !server.config.non_stick {
                    demoted.entry(used).or_default().insert(address.unwrap_or_else(|| name.into()));
                }
            }
        }
    }
    demoted
}

/// Whether none of the preferred servers serves, but the first check or agent's answer after a reload may bring one back.
/// Who is remembered with a backup meanwhile would stay there. HAProxy takes all servers for up in that time.
///
/// Not where clients need their entries: among several backups, or in a table that is to outlast reloads.
pub(crate) fn awaits_repair(world: &World, back: &ProxyState) -> bool {
    if !back.may_be_repaired.load(Ordering::Relaxed) {
        return false;
    }
    let is_awaited = |server: &ServerState| {
        let health = lock(&server.health);
        health.has_chance() && health.is_checked() || health.awaits_agent() && health.is_asked()
    };
    let names = preferred(&back.config);
    let mut servers = back.servers.iter().filter(|it| names.contains(&*it.config.name));
    let awaits = servers.clone().any(|it| with_tracked(world, it).any(is_awaited))
        && !servers.any(|it| {
            super::member(back, it).is_some_and(|it| it.usable == Usable::Yes && it.weight > 0)
        })
        && lock(&back.pool).in_use().len() <= 1
        && !tables_of(&back.config)
            .any(|it| is_no_purge(&world.config, it) || has_peers(&world.config, it));
    if !awaits {
        back.may_be_repaired.store(false, Ordering::Relaxed);
    }
    awaits
}

/// Whether it has `stick` rules, and none of the servers that it prefers has served `before`.
fn has_outage(before: &World, proxy: &Proxy) -> bool {
    let Some(old) = before.backend(&proxy.name).filter(|_| !proxy.stick_rules.is_empty()) else {
        return false;
    };
    let are = preferred(proxy);
    let lines = proxy.servers.iter().filter(|it| are.contains(&*it.name));
    let lines: HashMap<_, _> = lines.map(|it| (&*it.name, it)).collect();
    !old.servers.iter().any(|old| {
        lines.get(&*old.config.name).is_some_and(|it| is_same_machine(old, it)) && {
            let health = lock(&old.health);
            health.usable() == Usable::Yes && !health.is_emptied_by_agent()
        }
    })
}

/// The names of the tables that its `stick` rules use.
fn tables_of(proxy: &Proxy) -> impl Iterator<Item = &str> {
    proxy.stick_rules.iter().map(|rule| rule.table.as_deref().unwrap_or(&proxy.name))
}

/// The preferred servers of all backends, each with the tables of its backend: one's backup may be active in another.
fn wanted_by_table(config: &Config) -> HashSet<(&str, &str)> {
    let mut wanted = HashSet::new();
    for proxy in &config.proxies {
        for table in tables_of(proxy) {
            wanted.extend(preferred(proxy).into_iter().map(|server| (table, server)));
        }
    }
    wanted
}

fn has_peers(config: &Config, table: &str) -> bool {
    match table.split_once('/') {
        Some((section, _)) => config.peers.iter().any(|it| it.name == section && it.is_active()),
        None => config.proxies.iter().any(|it| &*it.name == table && shares_table(config, it)),
    }
}

/// `size 1 nopurge` is how a file says that clients are to stay with the standby.
fn is_no_purge(config: &Config, table: &str) -> bool {
    let owner = config.proxies.iter().filter(|it| &*it.name == table);
    owner.filter_map(|it| it.stick_table.as_ref()).any(|it| it.settings.no_purge)
}

/// See [`ProxyState::active_numbers`]. A backup that gets one of them does not get the clients that go with it.
pub(crate) fn active_numbers(before: Option<&ProxyState>, proxy: &Proxy) -> HashSet<u32> {
    if proxy.stick_rules.is_empty() {
        return HashSet::new();
    }
    let known = before.iter().flat_map(|before| &before.active_numbers).copied();
    proxy.servers.iter().filter(|it| !it.backup).map(|it| it.id).chain(known).collect()
}

/// Whether a line leads where this server was. It may be what it was and lead elsewhere all the same: its name has another
/// address than at the last reload, or `set server … addr` is undone.
fn is_same_machine(old: &ServerState, line: &Server) -> bool {
    let before = if line.resolvers.is_some() { first_address(&old.config) } else { old.address() };
    goes_on(old, line) && before.zip(first_address(line)).is_none_or(|(before, now)| before == now)
}

/// The servers that get new clients while all is well: in the place of those that are `disabled`, and once an operator
/// has enabled these.
fn preferred(proxy: &Proxy) -> HashSet<&str> {
    [false, true].into_iter().flat_map(|with_disabled| foremost(proxy, with_disabled)).collect()
}

/// The servers that `use-server` lines name, each with the text of its condition.
fn ruled(proxy: &Proxy) -> HashSet<(&str, Option<&str>)> {
    let lines = proxy.use_server.iter().filter_map(|(choice, when)| {
        let ServerChoice::Known(place) = choice else { return None };
        let condition = when.condition.as_ref().map(sample::Condition::text);
        Some((&*proxy.servers.get(*place)?.name, condition))
    });
    lines.collect()
}

fn foremost(proxy: &Proxy, with_disabled: bool) -> Vec<&str> {
    let servers =
        proxy.servers.iter().filter(|it| it.weight > 0 && (with_disabled || !it.disabled));
    let backups = servers.clone().all(|it| it.backup);
    let servers = servers.filter(|it| it.backup == backups);
    let chosen: Vec<_> = match proxy.balance.algorithm {
        _ if backups && !proxy.options.all_backups => servers.take(1).collect(),
        Algorithm::First => servers.min_by_key(|it| it.id).into_iter().collect(),
        _ => servers.collect(),
    };
    chosen.into_iter().map(|it| &*it.name).collect()
}
