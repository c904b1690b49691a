//! The servers of a `server-template` without a count: one for each DNS record.
//!
//! An instance is an ordinary server with a fixed address, so reloads, state files and overrides need to know little
//! about it. Its name, id and position depend only on the records, and are therefore the same on all nodes.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, PoisonError};

use haproxy_cfg::model::proxy::ServerChoice;
use haproxy_cfg::model::server::{Host, Instance, Origin, Port, Server};
use haproxy_cfg::model::{Config, Name, Proxy};
use proxy_io::lock::lock;
use proxy_select::health::Event;
use proxy_select::select::Update;
use sorting::Arrange as _;

use super::restore::{ADDRESS, ADMIN, CONFIGURED_WEIGHT, FQDN, PORT, SERVICE, number};
use super::{configured_port, initial_address, is_srv_name, pool_settings};
use crate::state::health::sync_backend_outage;
use crate::state::{Generation, ServerState, name_key, time};

/// The maximum number of servers of one template, without those that drain. No DNS message has room for more records.
pub const MAX_INSTANCES: usize = 4096;

/// Ids range from this value to twice this value: far from those of the file, and within the 31 bits that peers
/// exchange.
const FIRST_ID: u32 = 1 << 30;

/// The bit of `srv_admin_state` for a server that DNS has withdrawn.
const UNRESOLVED: u32 = 32;

/// An A or AAAA record, or an SRV record with the address of its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub ip: IpAddr,
    /// The data of an SRV record.
    pub service: Option<Service>,
}

/// The data of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The host, without a final dot.
    pub target: Name,
    pub port: u16,
    /// The weight, 0 to 256.
    pub weight: u32,
}

/// Records by the names of their servers.
pub type Records = BTreeMap<Name, Record>;

impl Record {
    /// The record that an instance represents.
    fn of(server: &Server) -> Option<Self> {
        let (port, weight) = (configured_port(server), server.weight);
        let service =
            server.instance()?.target.clone().map(|target| Service { target, port, weight });
        Some(Self { ip: initial_address(server)?.ip(), service })
    }

    /// The record in a line of a state file, if that is of a current instance of this template.
    pub fn saved(template: &Server, server: &str, line: &[&str]) -> Option<Self> {
        let (name, &host) = (dns_name(template), line.get(FQDN)?);
        let service = match is_srv_name(name) {
            true if *line.get(SERVICE)? == name => Some(Service {
                target: host.into(),
                port: line[PORT].parse().ok()?,
                weight: number(line, CONFIGURED_WEIGHT)?.min(256),
            }),
            false if host == name => None,
            _ => return None,
        };
        let record = Self { ip: line[ADDRESS].parse().ok()?, service };
        let is_current = number(line, ADMIN)? & UNRESOLVED == 0;
        (is_current && *record.server_name(template) == *server).then_some(record)
    }

    /// The name of its server: `PREFIX-ADDRESS`, or `PREFIX-TARGET:PORT` for an SRV record.
    pub fn server_name(&self, template: &Server) -> Name {
        let prefix = template.name.strip_suffix('*').unwrap_or(&template.name);
        let Some(Service { target, port, .. }) = &self.service else {
            return format!("{prefix}{}", self.ip).into();
        };
        // DNS allows any byte in a name, but logs, commands and state files do not.
        let plain = |it: char| match it {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | '-' => it.to_ascii_lowercase(),
            _ => '_',
        };
        format!("{prefix}{}:{port}", target.chars().map(plain).collect::<String>()).into()
    }
}

/// The name that a template resolves.
pub fn dns_name(template: &Server) -> &str {
    if let Host::Name(name, _) = &template.address.host { name } else { "" }
}

/// The current records of a template, or `None` if its backend in `generation` follows no such DNS name.
pub fn inherited(generation: &Generation, backend: &str, template: &Server) -> Option<Vec<Record>> {
    let proxy = Some(&generation.backend(backend)?.config).filter(|it| !it.disabled)?;
    let lines = proxy.server_templates.iter().filter(|it| dns_name(it) == dns_name(template));
    // Its prefix may have changed.
    let old = lines.min_by_key(|it| it.name != template.name)?;
    let own = proxy.servers.iter().filter(|it| is_of(it, old) && !it.is_removed());
    Some(own.filter_map(|it| Record::of(it)).collect())
}

fn is_of(server: &Server, template: &Server) -> bool {
    server.instance().is_some_and(|it| it.template == template.name)
}

/// Moves the templates of a configuration to [`Proxy::server_templates`], and gives each the instances for its
/// `records`, which is called with the name of the backend.
pub fn expand(config: &mut Config, mut records: impl FnMut(&str, &Server) -> Vec<Record>) {
    for index in 0..config.proxies.len() {
        if !config.proxies[index].server_lines().any(|it| it.is_template()) {
            continue;
        }
        let proxy = Arc::make_mut(&mut config.proxies[index]);
        for (choice, _) in &mut proxy.use_server {
            if let ServerChoice::Known(index) = choice {
                *index -= proxy.servers.range(0..*index).filter(|it| it.is_template()).count();
            }
        }
        let lines = proxy.servers.iter().filter(|it| it.instance().is_none()).cloned();
        let (templates, servers): (Vec<_>, Vec<_>) = lines.partition(|it| it.is_template());
        proxy.server_templates.extend(templates);
        proxy.servers = servers.into_iter().collect();
        for template in proxy.server_templates.clone() {
            let all = records(&proxy.name, &template).into_iter().take(MAX_INSTANCES);
            let wanted = all.map(|it| (it.server_name(&template), it)).collect();
            if let Some(update) = Difference::between(proxy, &template, &wanted, |_| false) {
                proxy.servers = update.servers.into_iter().collect();
            }
        }
    }
}

/// How a backend must change to match the records of a template.
#[derive(Debug, Default)]
pub struct Difference {
    /// All its servers afterwards: first those that are not instances, then the instances by name.
    pub servers: Vec<Arc<Server>>,
    /// The servers that are new, or were draining.
    pub added: Vec<Name>,
    /// The servers that start to drain.
    pub removed: Vec<Name>,
    /// The servers that get another address or weight.
    pub changed: Vec<Name>,
}

impl Difference {
    /// Compares a backend with the `wanted` records; `None`: it matches them. A server without a record is first marked
    /// as removed, and deleted by a later call once it is no longer busy.
    pub fn between(
        proxy: &Proxy,
        template: &Server,
        wanted: &Records,
        is_busy: impl Fn(&str) -> bool,
    ) -> Option<Self> {
        let (mut all, mut has_deleted) = (Self::default(), false);
        let settings = pool_settings(proxy, 0);
        let weight = |record: &Record| {
            let weight = record.service.as_ref().filter(|_| !template.ignores_weight);
            let weight = weight.map(|it| it.weight);
            weight
                .filter(|it| settings.accepts_weight(*it, template.weight))
                .unwrap_or(template.weight)
        };
        for server in &proxy.servers {
            let mut server = Arc::clone(server);
            match wanted.get(&server.name) {
                _ if !is_of(&server, template) => {}
                Some(record) => {
                    let (host, weight) = (Host::Ip(record.ip), weight(record));
                    if server.is_removed() {
                        all.added.push(Arc::clone(&server.name));
                        set_removed(&mut server, false);
                    }
                    if (&server.address.host, server.weight) != (&host, weight) {
                        all.changed.push(Arc::clone(&server.name));
                        let server = Arc::make_mut(&mut server);
                        (server.address.host, server.weight) = (host, weight);
                    }
                }
                None if !server.is_removed() => {
                    all.removed.push(Arc::clone(&server.name));
                    set_removed(&mut server, true);
                }
                None if is_busy(&server.name) => {}
                None => {
                    has_deleted = true;
                    continue;
                }
            }
            all.servers.push(server);
        }
        // A server that an operator has named after a record replaces that record's instance.
        let names: HashSet<_> = proxy.servers.iter().map(|it| &it.name).collect();
        let mut ids: HashSet<_> = proxy.servers.iter().map(|it| it.id).collect();
        for (name, record) in wanted.iter().filter(|(name, _)| !names.contains(name)) {
            let mut id = FIRST_ID + name_key(name) % FIRST_ID;
            while !ids.insert(id) {
                id = FIRST_ID + (id + 1) % FIRST_ID;
            }
            let server = new_instance(template, record);
            let name = Arc::clone(name);
            all.added.push(Arc::clone(&name));
            all.servers.push(Arc::new(Server { id, name, weight: weight(record), ..server }));
        }
        let is_same = all.added.is_empty() && all.removed.is_empty() && all.changed.is_empty();
        all.servers.arrange_by(|one, other| position(one).cmp(&position(other)));
        (has_deleted || !is_same).then_some(all)
    }
}

fn position(server: &Server) -> Option<&str> {
    server.instance().map(|_| &*server.name)
}

fn new_instance(template: &Server, record: &Record) -> Server {
    let mut server = template.clone();
    server.origin = Origin::Instance(Box::new(Instance {
        template: Arc::clone(&template.name),
        dns_name: dns_name(template).into(),
        target: record.service.as_ref().map(|it| Arc::clone(&it.target)),
        is_removed: false,
    }));
    (server.resolvers, server.address.host) = (None, Host::Ip(record.ip));
    if let Some(service) = &record.service {
        server.address.port = Port::Fixed(service.port);
    }
    server
}

fn set_removed(server: &mut Arc<Server>, is_removed: bool) {
    if let Origin::Instance(instance) = &mut Arc::make_mut(server).origin {
        instance.is_removed = is_removed;
    }
}

/// Keeps a new instance unused until [`settle`]: the pool that it joins is serving, and its overrides do not apply yet.
pub(super) fn hold_back(server: &ServerState) {
    if server.config.instance().is_some() {
        lock(&server.health).handle(Event::Resolved(false), time());
    }
}

/// Brings the state of the instances that differ from those `before` in line with their configuration. New servers
/// enter service and removed ones leave it in one step, so a backend whose records are all replaced is never empty.
pub fn settle(generation: &Generation, before: &Generation) {
    for (proxy, mut servers) in generation.parts_not_in(Some(before)) {
        servers.retain(|it| it.config.instance().is_some());
        if servers.is_empty() {
            continue;
        }
        let old_proxy = before.backend(&proxy.config.name);
        let old = |server: &ServerState| Some(&old_proxy?.server(&server.config.name)?.config);
        for server in &servers {
            let config = &server.config;
            let has_moved = old(server).is_some_and(|old| old.address != config.address);
            if has_moved {
                let address = initial_address(config);
                *server.address.write().unwrap_or_else(PoisonError::into_inner) = address;
                proxy.update_ring_key(server);
                generation.process.overrides.follow_address(generation, proxy, server);
            }
            if has_moved || config.is_removed() {
                server.idle.clear();
            }
        }
        let (mut pool, now) = (lock(&proxy.pool), time());
        let update = |server: &&Arc<ServerState>| {
            let config = &server.config;
            // This is not a failure: there is no alert, and `on-marked-down` does not end its requests.
            let mut health = lock(&server.health);
            health.handle(Event::Resolved(!config.is_removed()), now);
            let is_reweighted = old(server).is_some_and(|old| old.weight != config.weight);
            Some(Update {
                server: proxy.pool_index(&pool, server)?,
                usable: health.usable(),
                throttle: health.throttle(now),
                weight: is_reweighted.then_some(config.weight),
            })
        };
        let updates: Vec<_> = servers.iter().filter_map(update).collect();
        proxy.refuse(&pool.update(updates));
        drop(pool);
        proxy.serve_queue();
        sync_backend_outage(generation, proxy, true);
    }
}
