//! What a reload would reset, for `standfast plan`.
//!
//! Everything that can change at run time is in one `Snapshot`. The running proxy reports where it differs from a
//! generation built from its own files (`since_load`). The client leaves out what the new files, or their state files,
//! supply ([`dropped_by`]).

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use control::proxy::RuntimeChange;
use haproxy_cfg::model::Config;
use proxy_core::body::compress::CompressionLimits;
use proxy_core::build::reload::kept_tables;
use proxy_core::build::{configured_port, initial_address, instances};
use proxy_core::state::{Generation, ProxyState, Resolution, ServerState, time};
use proxy_io::lock::lock;
use sample::pattern::Reference;

use crate::certificates::{KINDS, used};

/// The changes that were made to the running proxy since its files were loaded.
pub(crate) fn since_load(generation: &Generation) -> Vec<RuntimeChange> {
    let now = Snapshot::of(generation, Reference::present_digest);
    // A reload keeps the servers that DNS has supplied, so they count as loaded.
    let mut loaded = (*generation.loaded_config).clone();
    instances::expand(&mut loaded, |backend, template| {
        instances::inherited(generation, backend, template).unwrap_or_default()
    });
    let loaded = Snapshot::of(&fresh_generation(Arc::new(loaded)), |list| list.digest);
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
    let generation = fresh_generation(Arc::new(config));
    proxy_core::build::restore::restore(&generation, None);
    let next = Snapshot::of(&generation, Reference::present_digest);
    // The servers that DNS supplies are not in the files, but stay with their template.
    let templates = next.0.keys().filter(|it| it.starts_with("server "));
    let prefixes: Vec<_> = templates.filter_map(|it| it.strip_suffix('*')).collect();
    changes.retain(|change| match (next.0.get(&change.subject), change.setting.as_str()) {
        (next, RuntimeChange::ADDED) => next.is_none(),
        (next, RuntimeChange::DELETED) => next.is_some(),
        (None, _) => prefixes.iter().any(|prefix| change.subject.starts_with(prefix)),
        (Some(next), setting) => !next.contains(&(setting, change.digest)),
    });
    changes
}

/// A newly built generation, with its own `Process` that serves no clients.
fn fresh_generation(config: Arc<Config>) -> Generation {
    let generation = Generation::new(config, Arc::new(crate::new_process()), None, 1);
    generation.set_limits();
    generation.set_variables(&generation.config.global.variables);
    generation
}

/// For each subject, such as `server app/a`, its settings with the digests of their values.
#[derive(Default)]
struct Snapshot(BTreeMap<String, Vec<(&'static str, u64)>>);

impl Snapshot {
    /// `entries`: the digest of a map or an ACL. These change in place, so that all generations of a file share them.
    fn of(generation: &Generation, entries: fn(&Reference) -> u64) -> Self {
        let (mut all, process, config) = (Self::default(), &generation.process, &generation.config);
        let is_lowered = process.maxconn.load(Relaxed) < process.hard_maxconn.load(Relaxed);
        all.record("the process", "maxconn", is_lowered);
        let rates = process.rate_limits.each_ref().map(|it| it.load(Relaxed));
        all.record(
            "the process",
            "rate-limit",
            (rates, process.extension::<CompressionLimits>().max_rate.load(Relaxed)),
        );
        for proxy in &generation.proxies {
            all.record_proxy(proxy);
        }
        for list in &*config.lists {
            let kind = if list.is_map { "map" } else { "ACL" };
            let name = list.file.clone().or_else(|| list.id().map(|id| format!("#{id}")));
            all.record(&format!("{kind} {}", name.unwrap_or_default()), "entries", entries(list));
        }
        let kept = kept_tables(config);
        for (name, table) in generation.tables.iter().filter(|(name, _)| !kept.contains(*name)) {
            all.record(&format!("stick table {name}"), "entries", table.is_empty(time()));
        }
        for (name, value) in lock(&generation.variables).iter() {
            all.record(&format!("variable {name}"), "value", format!("{value:?}"));
        }
        for kind in KINDS {
            for (path, pem) in used(config, kind) {
                all.record(&format!("{} {path}", kind.name()), "content", pem);
            }
        }
        all
    }

    fn record_proxy(&mut self, proxy: &ProxyState) {
        let config = &proxy.config;
        if config.kind.is_frontend() {
            let subject = format!("frontend {}", config.name);
            self.record(&subject, "state", (proxy.paused.load(Relaxed), config.is_shut_down));
            self.record(&subject, "maxconn", proxy.maxconn.load(Relaxed));
            let tls = || config.binds.iter().filter_map(|bind| bind.tls.as_deref());
            let lines = tls().flat_map(|it| &it.certificates).map(|it| (&it.path, &it.names));
            self.record(&subject, "crt-list", lines.collect::<Vec<_>>());
            let keys = tls().filter_map(|it| Some(&it.ticket_keys.as_ref()?.keys));
            self.record(&subject, "TLS ticket keys", keys.collect::<Vec<_>>());
        }
        if config.kind.is_backend() {
            let subject = format!("backend {}", config.name);
            self.record(&subject, "publication", config.is_unpublished);
            self.record(&subject, "dynamic cookie", config.cookie.as_ref().map(|it| &it.dynamic));
        }
        for server in proxy.servers.iter().filter(|it| !it.config.is_removed()) {
            self.record_server(proxy, server);
        }
    }

    fn record_server(&mut self, proxy: &ProxyState, server: &ServerState) {
        let config = &server.config;
        let subject = format!("server {}/{}", proxy.config.name, config.name);
        // DNS results survive a reload, so they count as the configured value.
        let (resolved, resolved_weight) = match *lock(&server.resolution) {
            Some(Resolution::Address(at, weight)) => (Some(at), weight),
            _ => (None, None),
        };
        let is_resolved = |at: &std::net::SocketAddr| {
            let port = resolved.filter(|_| resolved_weight.is_some()).map(|it| it.port());
            resolved.is_none_or(|it| it.ip() == at.ip())
                && config.resolvers.is_some()
                && at.port() == port.unwrap_or_else(|| configured_port(config))
        };
        let address = server.address().filter(|at| !is_resolved(at));
        let configured = || initial_address(config).filter(|_| config.resolvers.is_none());
        self.record(&subject, "address", address.or_else(configured));
        self.record(&subject, "fqdn", config.renamed_from.is_some());
        let pool = lock(&proxy.pool);
        let index = proxy.pool_index(&pool, server);
        let member = index.and_then(|index| pool.member(index)).copied();
        let weight = index.and_then(|index| pool.own_weight(index));
        drop(pool);
        let weight = weight.filter(|it| Some(*it) != resolved_weight);
        self.record(&subject, "weight", weight.unwrap_or(config.weight));
        self.record(&subject, "maxconn", member.map(|it| it.maxconn));
        let overrides = lock(&server.health).overrides();
        for (setting, value) in overrides {
            self.record(&subject, setting, value);
        }
        let check = &config.check;
        self.record(&subject, "check address", (check.address, check.port));
        let agent = check.agent.as_ref().map(|it| (it.address, it.port, &it.send));
        self.record(&subject, "agent address", agent);
        self.record(&subject, "ssl", config.tls.as_ref().map(|it| it.traffic));
    }

    fn record(&mut self, subject: &str, setting: &'static str, value: impl Hash) {
        // Without random keys: the client compares its digests with those of the proxy.
        let mut digest = DefaultHasher::new();
        value.hash(&mut digest);
        self.0.entry(subject.to_owned()).or_default().push((setting, digest.finish()));
    }
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::{Memory, Options};
    use proxy_core::state::health::report_event;
    use proxy_select::health::{AdminCommand, Event};
    use proxy_select::stick::Key;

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
        let generation =
            Generation::new(Arc::new(config(text, "")), Arc::new(crate::new_process()), None, 1);
        let backend = generation.backend("x").unwrap();
        let at = "192.0.2.5:80".parse().unwrap();
        let named = &backend.servers[1];
        (*lock(&named.resolution), *named.address.write().unwrap()) =
            (Some(Resolution::Address(at, None)), Some(at));
        assert_eq!(since_load(&generation), []);

        report_event(
            &generation,
            backend,
            &backend.servers[0],
            Event::Command(AdminCommand::Drain),
            None,
        );
        lock(&backend.pool).set_weight(0, 7);
        generation.tables["x"].touch(&Key::Integer(1), time());
        generation.config.lists[0].ensure("k", Some("w")).unwrap();
        let dropped = |text: &str, state: &str| {
            let all = dropped_by(config(text, state), since_load(&generation));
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
