//! Backends to which a reload sends other clients than before. Maps and lists count as orders have left them: a reload
//! undoes `set map`, but not the drain of the servers from which that order had taken the clients.

use std::collections::{HashMap, HashSet};

use balance::hash::digest;
use haproxy_cfg::model::proxy::{BackendChoice, Kind};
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
    let [known, routes] = [before, now].map(|it| lines(it).collect::<Vec<_>>());
    let mut unchanged = undisturbed(&known, &routes);
    let [known_entries, entries] = [before, now].map(|it| entries(it, weak));
    unchanged.extend(&known_entries);
    let changed = routes.iter().chain(&entries).filter(|route| !unchanged.contains(route));
    changed.map(|route| route.to).filter(|to| weak.contains(to)).collect()
}

/// The lines `before` that get no clients from those above them. Whom an edited line no longer takes is expected at
/// `default_backend`; those of a removed one, such as an apology for all sites, at each line below it.
fn undisturbed<'a, 'b>(before: &'b [Route<'a>], now: &[Route<'a>]) -> HashSet<&'b Route<'a>> {
    let taken: HashSet<_> = now.iter().map(|line| (line.from, line.whom)).collect();
    let known: HashSet<_> = before.iter().collect();
    let new = now.iter().filter(|line| !known.contains(line));
    let edited: HashSet<_> = new.map(|line| (line.from, line.to)).collect();
    let (mut narrowed, mut uncovered, mut lines) = (HashSet::new(), HashSet::new(), HashSet::new());
    for line in before {
        if !taken.contains(&(line.from, line.whom)) {
            narrowed.insert(line.from);
            if !edited.contains(&(line.from, line.to)) {
                uncovered.insert(line.from);
            }
        }
        let disturbed = if line.whom.is_none() { &narrowed } else { &uncovered };
        if !disturbed.contains(&line.from) {
            lines.insert(line);
        }
    }
    lines
}

fn fronts(config: &Config) -> impl Iterator<Item = &Proxy> {
    config.proxies.iter().map(|proxy| &**proxy).filter(|proxy| !proxy.disabled)
}

/// The lines that clients can get to: none after one with the same condition, or without any.
fn lines(config: &Config) -> impl Iterator<Item = Route<'_>> {
    fronts(config).flat_map(move |front| {
        let name_of =
            |place: usize| (!config.passes_over(place)).then(|| &*config.proxies[place].name);
        let switches = front.switching.iter().filter_map(move |switch| {
            let whom = switch.when.condition.as_ref().map(with_acls);
            match &switch.to {
                BackendChoice::Known(to) => Some((name_of(*to)?, whom)),
                // It takes only those for whom the expression names a backend.
                BackendChoice::Named(to) => Some((to.text(), Some(digest((to.text(), whom))))),
            }
        });
        // A `listen` section has servers of its own for the rest.
        let own = (front.kind == Kind::Listen).then_some(&*front.name);
        let all =
            switches.chain(front.default_backend.and_then(name_of).or(own).map(|to| (to, None)));
        let mut seen = HashSet::new();
        let reached = all.filter(move |(_, whom)| !seen.contains(&None) && seen.insert(*whom));
        reached.map(|(to, whom)| Route { from: Some(&front.name), to, whom })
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
