//! Servers from which a reload takes clients away, as when the active one and its backup change places. Stick tables
//! forget them: else nobody would ever get to the new one. HAProxy forgets all entries of a table without `peers`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use balance::select::Algorithm;
use haproxy_cfg::model::{Config, Proxy};

use crate::choose::address_in;
use crate::state::World;

/// What entries call these servers, by the name of the table.
pub(crate) type Demoted<'a> = HashMap<&'a str, HashSet<Arc<str>>>;

/// Those that were preferred `before`, and are only in reserve by `config`.
pub(crate) fn find<'a>(before: &World, config: &'a Config) -> Demoted<'a> {
    let mut demoted = Demoted::new();
    for proxy in config.proxies.iter().filter(|proxy| !proxy.stick_rules.is_empty()) {
        let old = before.backends.get(&proxy.name).and_then(|at| before.proxies.get(*at));
        let Some(old) = old else { continue };
        let (were, are) = (preferred(&old.config), preferred(proxy));
        let stay: HashSet<&str> = proxy.servers.iter().map(|it| &*it.name).collect();
        let numbered: HashMap<_, _> = proxy.servers.iter().map(|it| (it.id, &*it.name)).collect();
        for server in &old.servers {
            let name = &*server.config.name;
            // The clients of a server that is removed go to the one that has its number.
            let heir = stay.get(name).or_else(|| numbered.get(&server.config.id));
            if !were.contains(name) || heir.is_none_or(|heir| are.contains(heir)) {
                continue;
            }
            for rule in &proxy.stick_rules {
                let used = rule.table.as_deref().unwrap_or(&proxy.name);
                let Some(table) = before.tables.get(used) else { continue };
                let key = address_in(table, server).unwrap_or_else(|| name.into());
                demoted.entry(used).or_default().insert(key);
            }
        }
    }
    demoted
}

/// The servers that get new clients while all is well: in the place of those that are `disabled`, and once an operator
/// has enabled these.
fn preferred(proxy: &Proxy) -> HashSet<&str> {
    [false, true].into_iter().flat_map(|with_disabled| foremost(proxy, with_disabled)).collect()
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
