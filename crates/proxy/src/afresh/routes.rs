//! Backends to which a reload sends other clients than before. Maps and lists count as orders have left them: a reload
//! undoes `set map`, but not the drain of the servers from which that order had taken the clients.

use std::collections::{HashMap, HashSet};

use balance::hash::digest;
use haproxy_cfg::model::proxy::BackendChoice;
use haproxy_cfg::model::{Config, Proxy};
use sample::Condition;

/// A `use_backend` or `default_backend` line, or an entry of a map.
#[derive(PartialEq, Eq, Hash)]
struct Route<'a> {
    /// The frontend, unless it is an entry.
    from: Option<&'a str>,
    to: &'a str,
    /// A digest of its condition or key.
    whom: Option<u64>,
}

/// The names of those among the `weak` backends. Maps may be large: entries for others are not looked at.
pub(super) fn wanted<'a>(
    before: &'a Config,
    now: &'a Config,
    weak: &HashSet<&str>,
) -> HashSet<&'a str> {
    if weak.is_empty() {
        return HashSet::new();
    }
    let [known, routes] =
        [before, now].map(|it| lines(it).chain(entries(it, weak)).collect::<HashSet<_>>());
    // Whom a line does not take any more goes to `default_backend`.
    let narrowed: HashSet<_> = known.difference(&routes).filter_map(|route| route.from).collect();
    let is_wanted = |route: &&Route<'_>| {
        !known.contains(route)
            || route.whom.is_none() && route.from.is_some_and(|from| narrowed.contains(from))
    };
    routes.iter().filter(is_wanted).map(|route| route.to).filter(|to| weak.contains(to)).collect()
}

fn fronts(config: &Config) -> impl Iterator<Item = &Proxy> {
    config.proxies.iter().map(|proxy| &**proxy).filter(|proxy| !proxy.disabled)
}

/// The lines whose backend the file names.
fn lines(config: &Config) -> impl Iterator<Item = Route<'_>> {
    fronts(config).flat_map(move |front| {
        let switches = front.switching.iter().filter_map(|switch| match switch.to {
            BackendChoice::Known(to) => Some((to, switch.when.condition.as_ref())),
            BackendChoice::Named(_) => None,
        });
        let all = switches.chain(front.default_backend.map(|to| (to, None)));
        all.map(move |(to, condition)| Route {
            from: Some(&front.name),
            to: &config.proxies[to].name,
            whom: condition.map(with_acls),
        })
    })
}

/// The digest of a condition with its ACLs and their patterns.
fn with_acls(condition: &Condition) -> u64 {
    let tests = condition.tests().map(|(expression, patterns)| {
        let lists: Vec<_> = patterns.lists().map(|list| list.present_digest()).collect();
        (expression.text(), patterns.method(), lists)
    });
    digest((condition.text(), tests.collect::<Vec<_>>()))
}

/// The entries whose value names a backend in a line such as `use_backend be_%[…]`. Those of all maps count: a variable
/// may bring the value there.
fn entries<'a>(config: &'a Config, weak: &HashSet<&str>) -> Vec<Route<'a>> {
    let switches = fronts(config).flat_map(|front| &front.switching);
    let affixes: HashSet<_> = switches
        .filter_map(|switch| match &switch.to {
            BackendChoice::Named(name) => {
                Some((name.text().split_once('%')?.0, name.text().rsplit_once(']')?.1))
            }
            BackendChoice::Known(_) => None,
        })
        .collect();
    let mut named: HashMap<&[u8], Vec<&str>> = HashMap::new();
    for (prefix, suffix) in affixes {
        for name in config.proxies.iter().map(|proxy| &*proxy.name).filter(|it| weak.contains(it)) {
            if let Some(value) = name.strip_prefix(prefix).and_then(|it| it.strip_suffix(suffix)) {
                named.entry(value.as_bytes()).or_default().push(name);
            }
        }
    }
    let mut routes = Vec::new();
    for map in config.lists.iter().filter(|list| list.is_map && !named.is_empty()) {
        for entry in map.entries() {
            let Some(backends) = entry.value().and_then(|it| named.get(&*it)) else { continue };
            let whom = Some(digest((&map.file, &entry.key)));
            routes.extend(backends.iter().map(|&to| Route { from: None, to, whom }));
        }
    }
    routes
}
