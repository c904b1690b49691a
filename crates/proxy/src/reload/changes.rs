//! What a reload would reset, for `standfast plan`.
//!
//! Everything that can change at run time is in one `Snapshot`. The running proxy reports where it differs from a
//! generation built from its own files (`since_load`). The client leaves out what the new files, or their state files,
//! supply ([`dropped_by`]).

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::model::Config;
use proxy_core::body::compress::CompressionLimits;
use proxy_core::build::reload::keeps_table;
use proxy_core::build::{first_address, first_port};
use proxy_core::state::{ProxyState, Resolution, ServerState, World, time};
use proxy_io::lock::lock;
use sample::pattern::Reference;
use status::proxy::RuntimeChange;

use crate::certificates::{KINDS, used};

/// The changes that were made to the running proxy since its files were loaded.
pub(crate) fn since_load(world: &World) -> Vec<RuntimeChange> {
    let now = Snapshot::of(world, Reference::present_digest);
    let loaded = Snapshot::of(&started(Arc::clone(&world.files)), |list| list.digest);
    let change = |subject: &String, setting: &str, digest| RuntimeChange {
        subject: subject.clone(),
        setting: setting.to_owned(),
        digest,
    };
    let mut changes = Vec::new();
    for (subject, settings) in &now.0 {
        let Some(before) = loaded.0.get(subject) else {
            changes.push(change(subject, RuntimeChange::ADDED, 0));
            continue;
        };
        let changed = settings.iter().filter(|it| !before.contains(it));
        changes.extend(changed.map(|(setting, digest)| change(subject, setting, *digest)));
    }
    let deleted = loaded.0.keys().filter(|subject| !now.0.contains_key(*subject));
    changes.extend(deleted.map(|subject| change(subject, RuntimeChange::DELETED, 0)));
    changes
}

/// Those of a proxy's changes that a reload to this configuration drops.
pub fn dropped_by(config: Config, mut changes: Vec<RuntimeChange>) -> Vec<RuntimeChange> {
    if changes.is_empty() {
        return changes;
    }
    let world = started(Arc::new(config));
    proxy_core::build::restore::restore(&world, None);
    let next = Snapshot::of(&world, Reference::present_digest);
    changes.retain(|change| match (next.0.get(&change.subject), change.setting.as_str()) {
        (next, RuntimeChange::ADDED) => next.is_none(),
        (next, RuntimeChange::DELETED) => next.is_some(),
        (next, setting) => next.is_some_and(|it| !it.contains(&(setting, change.digest))),
    });
    changes
}

/// A newly built generation, with its own `Process` that serves no clients.
fn started(config: Arc<Config>) -> World {
    let world = World::new(config, Arc::new(crate::new_process()), None, 1);
    world.set_limits();
    world.set_variables(&world.config.global.variables);
    world
}

/// For each subject, such as `server app/a`, its settings with the digests of their values.
#[derive(Default)]
struct Snapshot(BTreeMap<String, Vec<(&'static str, u64)>>);

impl Snapshot {
    /// `entries`: the digest of a map or an ACL. These change in place, so that all generations of a file share them.
    fn of(world: &World, entries: fn(&Reference) -> u64) -> Self {
        let (mut all, process, config) = (Self::default(), &world.process, &world.config);
        let is_lowered = process.maxconn.load(Relaxed) < process.hard_maxconn.load(Relaxed);
        all.note("the process", "maxconn", is_lowered);
        let rates = process.rate_limits.each_ref().map(|it| it.load(Relaxed));
        all.note(
            "the process",
            "rate-limit",
            (rates, process.extension::<CompressionLimits>().most.load(Relaxed)),
        );
        for proxy in &world.proxies {
            all.note_proxy(proxy);
        }
        for list in &config.lists {
            let kind = if list.is_map { "map" } else { "ACL" };
            let name = list.file.clone().or_else(|| list.id().map(|id| format!("#{id}")));
            all.note(&format!("{kind} {}", name.unwrap_or_default()), "entries", entries(list));
        }
        for (name, table) in world.tables.iter().filter(|(name, _)| !keeps_table(config, name)) {
            all.note(&format!("stick table {name}"), "entries", table.is_empty(time()));
        }
        for (name, value) in lock(&world.variables).iter() {
            all.note(&format!("variable {name}"), "value", format!("{value:?}"));
        }
        for kind in KINDS {
            for (path, pem) in used(config, kind) {
                all.note(&format!("{} {path}", kind.name()), "content", pem);
            }
        }
        all
    }

    fn note_proxy(&mut self, proxy: &ProxyState) {
        let config = &proxy.config;
        if config.kind.is_frontend() {
            let subject = format!("frontend {}", config.name);
            self.note(&subject, "state", (proxy.paused.load(Relaxed), config.is_shut_down));
            self.note(&subject, "maxconn", proxy.maxconn.load(Relaxed));
            let tls = || config.binds.iter().filter_map(|bind| bind.tls.as_deref());
            let lines = tls().flat_map(|it| &it.certificates).map(|it| (&it.path, &it.names));
            self.note(&subject, "crt-list", lines.collect::<Vec<_>>());
            let keys = tls().filter_map(|it| Some(&it.ticket_keys.as_ref()?.keys));
            self.note(&subject, "TLS ticket keys", keys.collect::<Vec<_>>());
        }
        if config.kind.is_backend() {
            let subject = format!("backend {}", config.name);
            self.note(&subject, "publication", config.is_unpublished);
            self.note(&subject, "dynamic cookie", config.cookie.as_ref().map(|it| &it.dynamic));
        }
        for server in &proxy.servers {
            self.note_server(proxy, server);
        }
    }

    fn note_server(&mut self, proxy: &ProxyState, server: &ServerState) {
        let config = &server.config;
        let subject = format!("server {}/{}", proxy.config.name, config.name);
        // DNS results survive a reload, so they count as the configured value.
        let (resolved, resolved_weight) = match *lock(&server.resolution) {
            Some(Resolution::At(at, weight)) => (Some(at), weight),
            _ => (None, None),
        };
        let is_resolved = |at: &std::net::SocketAddr| {
            let port = resolved.filter(|_| resolved_weight.is_some()).map(|it| it.port());
            resolved.is_none_or(|it| it.ip() == at.ip())
                && config.resolvers.is_some()
                && at.port() == port.unwrap_or_else(|| first_port(config))
        };
        let address = server.address().filter(|at| !is_resolved(at));
        let of_line = || first_address(config).filter(|_| config.resolvers.is_none());
        self.note(&subject, "address", address.or_else(of_line));
        self.note(&subject, "fqdn", config.renamed_from.is_some());
        let pool = lock(&proxy.pool);
        let member = proxy.place(&pool, server).and_then(|place| pool.member(place)).copied();
        drop(pool);
        let weight = member.map(|it| it.weight).filter(|it| Some(*it) != resolved_weight);
        self.note(&subject, "weight", weight.unwrap_or(config.weight));
        self.note(&subject, "maxconn", member.map(|it| it.maxconn));
        let overrides = lock(&server.health).overrides();
        for (setting, value) in overrides {
            self.note(&subject, setting, value);
        }
        let check = &config.check;
        self.note(&subject, "check address", (check.address, check.port));
        let agent = check.agent.as_ref().map(|it| (it.address, it.port, &it.send));
        self.note(&subject, "agent address", agent);
        self.note(&subject, "ssl", config.tls.as_ref().map(|it| it.traffic));
    }

    fn note(&mut self, subject: &str, setting: &'static str, value: impl Hash) {
        // Without random keys: the client compares its digests with those of the proxy.
        let mut digest = DefaultHasher::new();
        value.hash(&mut digest);
        self.0.entry(subject.to_owned()).or_default().push((setting, digest.finish()));
    }
}

#[cfg(test)]
mod tests {
    use balance::health::{Event, Order};
    use balance::stick::Key;
    use haproxy_cfg::{Memory, Options};
    use proxy_core::state::health::tell;

    use super::*;

    /// A file whose only backend is `x`, and the lines of its state file.
    fn config(text: &str, state: &str) -> Config {
        let text = format!(
            "global\n server-state-file state\nresolvers r\n nameserver n 192.0.2.9:53\nbackend x\n load-server-state-from-file global\n{text}\n"
        );
        let files = Memory::new()
            .with("h.cfg", text)
            .with("state", format!("1\n{state}\n"))
            .with("m", "k v\n");
        haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config.unwrap()
    }

    #[test]
    fn changes_are_listed_unless_the_new_files_supply_them() {
        let text = " stick-table type integer size 9\n server s 192.0.2.1:80\n\
                 server t a.example:80 resolvers r init-addr 192.0.2.1\n\
                 http-request set-header a %[path,map(m)]\n mode http";
        let world = World::new(Arc::new(config(text, "")), Arc::new(crate::new_process()), None, 1);
        let backend = world.backend("x").unwrap();
        let at = "192.0.2.5:80".parse().unwrap();
        let named = &backend.servers[1];
        (*lock(&named.resolution), *named.address.write().unwrap()) =
            (Some(Resolution::At(at, None)), Some(at));
        assert_eq!(since_load(&world), []);

        tell(&world, backend, &backend.servers[0], Event::Order(Order::Drain), None);
        lock(&backend.pool).set_weight(0, 7);
        world.tables["x"].touch(&Key::Integer(1), time());
        world.config.lists[0].ensure("k", Some("w")).unwrap();
        let dropped = |text: &str, state: &str| {
            let all = dropped_by(config(text, state), since_load(&world));
            all.iter().map(|it| format!("{}: {}", it.subject, it.setting)).collect::<Vec<_>>()
        };
        let [map, weight, drain, table] =
            ["map m: entries", "server x/s: weight", "server x/s: drain", "stick table x: entries"];
        assert_eq!(dropped(text, ""), [map, weight, drain, table]);
        assert_eq!(dropped(&text.replace("2.1:80", "2.1:80 weight 7"), ""), [map, drain, table]);
        let state = "1 x 1 s 192.0.2.1 2 8 7 1 9 1 0 2 0 0 0 0 - 80 - 0 0 - - 0";
        assert_eq!(dropped(text, state), [map, table]);
    }
}
