//! The effects of a new haproxy.cfg on the running proxy. Sections are compared by their effective lines; validating
//! them is the job of `standfast check`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::ops::RangeInclusive;
use std::path::Path;

use haproxy_cfg::{Config, Environment, Outline};
use proxy::listen::BindError;
use status::daemon::ConfigurationFile;
use status::proxy::{Backend, Part, ProxyStatus, RuntimeChange, Server};

use super::{Change, tracked};

/// Words of `global` whose change makes a reload start a new worker.
const CONFINING: &[&str] = &[
    "user",
    "group",
    "uid",
    "gid",
    "chroot",
    "setcap",
    "set-dumpable",
    "nbthread",
    "cpu-map",
    "insecure-setuid-wanted",
];

/// Words of rules whose result depends on which servers there are.
const COUNTING: &[&str] = &["nbsrv", "srv_is_up", "connslots", "be_conn_free", "use-server"];

/// A section: its lines that count.
#[derive(Debug, Default, PartialEq, Eq)]
struct Section {
    lines: Vec<String>,
}

impl Section {
    /// What stands behind a keyword, by its first word: a server's name, an address.
    fn called<'s>(&'s self, keyword: &str) -> BTreeMap<&'s str, &'s str> {
        self.lines.iter().filter_map(|line| behind(keyword, line)).collect()
    }

    /// What its `bind` lines listen on, in one spelling.
    fn addresses(&self) -> impl Iterator<Item = &str> {
        self.called("bind").into_keys().flat_map(|it| it.split(',')).map(plain)
    }

    fn takes_datagrams(&self) -> bool {
        self.lines.iter().any(|line| line == "mode udp")
    }

    /// The lines that [`Self::called`] does not have for `bind` and `server`. Of several with one name it has the last.
    fn others(&self) -> impl Iterator<Item = &String> {
        let told = ["bind", "server"].map(|keyword| (keyword, self.called(keyword)));
        self.lines.iter().filter(move |line| {
            !told.iter().any(|(keyword, all)| {
                behind(keyword, line).is_some_and(|(name, rest)| all.get(name) == Some(&rest))
            })
        })
    }
}

/// The first word behind the keyword of a line, and the rest.
fn behind<'l>(keyword: &str, line: &'l str) -> Option<(&'l str, &'l str)> {
    let rest = line.strip_prefix(keyword)?.strip_prefix(' ')?;
    Some(rest.split_once(' ').unwrap_or((rest, "")))
}

/// The first line of a section, and one of its other lines; `None`: that line itself.
type Line = (String, Option<String>);

/// What the files of a proxy say.
pub(super) struct Reading {
    /// All lines that count, in their order.
    lines: Vec<Line>,
    /// The same by the first line of their section.
    sections: BTreeMap<String, Section>,
    /// What they were made of, with the sockets and servers of sections that do not run.
    outline: Outline,
}

impl Reading {
    /// Of the proxy that runs.
    pub(super) fn old(
        files: &[ConfigurationFile],
        now: &ProxyStatus,
        world: &dyn Environment,
    ) -> Self {
        Self::of(files, world, |part| tracked::runs(now, part))
    }

    /// Of the files that `config` was made of.
    pub(super) fn new(
        files: &[ConfigurationFile],
        config: &Config,
        world: &dyn Environment,
    ) -> Self {
        Self::of(files, world, |part| tracked::has(config, part))
    }

    /// A section that does not run is `disabled`, perhaps by its `defaults`: it has no sockets and no servers.
    fn of(
        files: &[ConfigurationFile],
        world: &dyn Environment,
        runs: impl Fn(&Part) -> bool,
    ) -> Self {
        let texts: Vec<_> = files.iter().map(|it| (Path::new(&it.path), &*it.text)).collect();
        let outline = haproxy_cfg::outline(&texts, world);
        let sections = outline.sections.clone();
        let mut all = Self { lines: Vec::new(), sections: BTreeMap::new(), outline };
        for (head, mut lines) in sections {
            lines.extend(address_in(&head).map(|address| format!("bind {address}")));
            if part(&head).is_some_and(|part| !runs(&part)) {
                lines.retain(|it| !it.starts_with("bind ") && !is_server(it));
            }
            all.lines.push((head.clone(), None));
            all.lines.extend(lines.iter().map(|line| (head.clone(), Some(line.clone()))));
            all.sections.entry(head).or_default().lines.extend(lines);
        }
        all
    }
}

/// The part of the proxy that begins with this line.
fn part(head: &str) -> Option<Part> {
    let front = behind("frontend", head).or_else(|| behind("listen", head));
    let front = front.map(|(name, _)| Part::Frontend(name.to_owned()));
    front.or_else(|| behind("backend", head).map(|(name, _)| Part::Backend(name.to_owned())))
}

/// The address in the first line of a section, as old files have it: `listen stats :80`.
fn address_in(head: &str) -> Option<&str> {
    let (_, rest) = behind("frontend", head).or_else(|| behind("listen", head))?;
    rest.split(' ').next().filter(|it| !matches!(*it, "" | "from"))
}

fn is_server(line: &str) -> bool {
    line.starts_with("server ") || line.starts_with("server-template ")
}

/// The first line that has moved. The order decides which backup server is used, where a hash leads, and which
/// `defaults` and `default-server` count.
fn moved(old: &[Line], new: &[Line]) -> Option<Change> {
    fn shared<'l>(lines: &'l [Line], with: &'l [Line]) -> impl Iterator<Item = &'l Line> {
        // A line may stand there several times.
        let mut left: BTreeMap<&Line, usize> = BTreeMap::new();
        for line in with {
            *left.entry(line).or_default() += 1;
        }
        lines.iter().filter(move |line| {
            left.get_mut(line).filter(|count| **count > 0).map(|count| *count -= 1).is_some()
        })
    }
    let (_, (head, line)) = shared(old, new).zip(shared(new, old)).find(|(a, b)| a != b)?;
    let what = if line.is_some() { "lines" } else { "sections" };
    Some(Change::changed(head, format!("the order of {what} changes")))
}

/// Compares two configurations; `config` is the new one, and the state says who is connected.
pub(super) fn compare(
    old: &Reading,
    new: &Reading,
    config: &Config,
    now: &ProxyStatus,
) -> Vec<Change> {
    // With other variables than ours, the proxy runs other sections of the same text. A reload keeps its variables.
    if old.outline == new.outline {
        return Vec::new();
    }
    let mut changes: Vec<Change> = moved(&old.lines, &new.lines).into_iter().collect();
    // The variables of the proxy are not known for sure, and masking may have taken a quote away.
    let doubt = (old.outline.uncertain != new.outline.uncertain).then(|| {
        Change::changed("the proxy", "lines with conditions, variables or secrets change")
    });
    let (old, new) = (&old.sections, &new.sections);
    let renews_worker = config.global.new_worker_on_reload
        || confining(old) != confining(new)
        || hidden_namespaces(old) != hidden_namespaces(new);
    let lines = || new.values().flat_map(|it| &it.lines);
    let counts_servers = lines().any(|line| COUNTING.iter().any(|word| line.contains(*word)));
    let computes_backends =
        lines().filter_map(|line| behind("use_backend", line)).any(|(name, _)| name.contains('%'));
    let nothing = Section::default();
    let bound: BTreeSet<&str> = new.values().flat_map(Section::addresses).collect();
    changes.extend(rivals(old, new));
    for (head, before) in old {
        match new.get(head) {
            Some(after) => {
                binds(head, before, after, &bound, &mut changes);
                differences(head, before, after, config, now, counts_servers, &mut changes);
            }
            None => {
                let binds = before.called("bind").into_keys();
                let binds: Vec<&str> = binds.filter(|it| !is_bound(it, &bound)).collect();
                let what = match binds.is_empty() {
                    true => "removed".to_owned(),
                    false => {
                        format!("removed: clients can no longer connect to {}", binds.join(", "))
                    }
                };
                // What takes its place is not compared with it.
                changes.push(Change::removed(head, what).interrupts_if(!binds.is_empty()));
            }
        }
    }
    for (head, after) in new.iter().filter(|(head, _)| !old.contains_key(*head)) {
        // Others count for sections that do not name them: `global`, `defaults`, `resolvers default`.
        changes.push(
            Change::added(head, "new").harmless_if(part(head).is_some() && !computes_backends),
        );
        binds(head, &nothing, after, &bound, &mut changes);
    }
    changes.extend(doubt);
    // Files that are the same need no reload.
    if changes.is_empty() {
        return changes;
    }
    if renews_worker {
        let what = "the worker is replaced: counters are reset, and so is server health unless there is \
             a state file";
        changes.push(Change::changed("the proxy", what));
    }
    changes
}

/// The lines of `global` that have a word of [`CONFINING`].
fn confining(sections: &BTreeMap<String, Section>) -> BTreeSet<&String> {
    let lines = sections.get("global").into_iter().flat_map(|it| &it.lines);
    lines.filter(|line| line.split(' ').next().is_some_and(|it| CONFINING.contains(&it))).collect()
}

/// The namespaces that lines of servers name, if there is a `chroot`.
fn hidden_namespaces(sections: &BTreeMap<String, Section>) -> BTreeSet<&str> {
    let has_root = sections.get("global").is_some_and(|it| !it.called("chroot").is_empty());
    let lines = sections.values().filter(|_| has_root).flat_map(|it| &it.lines);
    lines
        .filter(|line| line.starts_with("server") || line.starts_with("default-server"))
        .filter_map(|line| line.split_once(" namespace ")?.1.split(' ').next())
        .collect()
}

/// A `chroot` that changes to a folder that is not there.
pub(super) fn missing_root(old: &Reading, new: &Config) -> Option<Change> {
    let named =
        new.global.chroot.as_ref().filter(|it| !haproxy_cfg::model::global::is_auto_root(it));
    let root = named.filter(|it| matches!(it.try_exists(), Ok(false)))?;
    let line = format!("chroot {}", root.display());
    let is_new = !confining(&old.sections).contains(&line);
    let what = format!(
        "{line}: the directory does not exist; a reload would be refused, and a start would fail"
    );
    is_new.then(|| Change::changed("global", what).interrupts_if(true))
}

/// The ports of `new` that another program has in use. Those that the `old` files may name are the proxy's own.
pub(super) fn in_use(old: &Reading, new: &Config) -> Vec<Change> {
    let is_own = |address: &str| {
        let mut own = old.sections.values().flat_map(Section::addresses);
        ports(address).is_none_or(|it| own.any(|own| may_have(own, *it.start())))
    };
    let foreign =
        proxy::listen::addresses_in_use(new).into_iter().filter(|it| !is_own(&it.address));
    let change = |BindError { owner, address, .. }| {
        let what = format!(
            "{address} is in use: binding fails, or its connections are split between processes"
        );
        Change::added(owner, what).interrupts_if(true)
    };
    foreign.map(change).collect()
}

/// The ports of an address of `bind`, if they are written out.
fn ports(address: &str) -> Option<RangeInclusive<u16>> {
    let (_, ports) = address.rsplit_once(':')?;
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

/// An inherited socket may stand for any port, and so may a variable that is not known here.
fn may_have(address: &str, port: u16) -> bool {
    let is_unknown = address.contains([':', '"']) || address.contains("fd@");
    ports(address).map_or(is_unknown, |it| it.contains(&port))
}

fn differences(
    head: &str,
    before: &Section,
    after: &Section,
    config: &Config,
    now: &ProxyStatus,
    counts_servers: bool,
    changes: &mut Vec<Change>,
) {
    if before == after {
        return;
    }
    let name = head.split(' ').nth(1).unwrap_or_default();
    let backend = now.backends.iter().find(|it| it.name == name);
    let sessions = |server: &str| {
        let servers = backend.into_iter().flat_map(|it| &it.servers);
        servers.into_iter().find(|it| it.name == server).map_or(0, |it| it.sessions)
    };
    let ending = |server: &str| match sessions(server) {
        0 => String::new(),
        1 => ": its session may finish".to_owned(),
        many => format!(": its {many} sessions may finish"),
    };
    let (old, new) = (before.called("server"), after.called("server"));
    for (server, settings) in &old {
        match new.get(server) {
            None => {
                let what = format!("server {server} is removed{}", ending(server));
                changes.push(
                    Change::removed(head, what).harmless_if(backend.is_some() && !counts_servers),
                );
            }
            Some(next) if next == settings => {}
            Some(next) if address(next) != address(settings) => {
                let what = format!(
                    "server {server}: {} → {}{}",
                    address(settings),
                    address(next),
                    ending(server)
                );
                changes.push(Change::changed(head, what));
            }
            Some(_) => {
                changes.push(Change::changed(head, format!("server {server}: settings change")));
            }
        }
    }
    let is_farm = |section: &Section| section.lines.iter().any(|it| is_server(it));
    if is_farm(before) && !is_farm(after) {
        changes.push(Change::removed(head, "no server is left").interrupts_if(true));
    } else if backend.is_some_and(|backend| loses_all(backend, &old, &new, config)) {
        let what = "all servers that are currently serving are removed";
        changes.push(Change::removed(head, what).interrupts_if(true));
    }
    for server in new.keys().filter(|it| !old.contains_key(*it)) {
        changes.push(Change::added(head, format!("server {server} is new")));
    }
    if !before.others().eq(after.others()) {
        changes.push(Change::changed(head, "settings change"));
    }
}

/// The address in what stands behind the name of a server.
fn address(settings: &str) -> &str {
    settings.split(' ').next().unwrap_or_default()
}

/// Whether servers take clients now, and no `new` line that would take any has the address of one of them.
fn loses_all(
    backend: &Backend,
    old: &BTreeMap<&str, &str>,
    new: &BTreeMap<&str, &str>,
    config: &Config,
) -> bool {
    let servers =
        config.proxies.iter().filter(|it| *it.name == *backend.name).flat_map(|it| &it.servers);
    let spare: BTreeSet<&str> =
        servers.clone().filter(|it| it.backup).map(|it| &*it.name).collect();
    let open = servers.filter(|it| !it.disabled && it.weight > 0);
    let addresses: BTreeSet<&str> =
        open.filter_map(|it| new.get(&*it.name).copied()).map(address).collect();
    // Those of a template have no line of their own.
    let goes = |it: &Server| old.get(&*it.name).is_some_and(|it| !addresses.contains(address(it)));
    let (backups, active): (Vec<&Server>, Vec<&Server>) =
        usable(backend).partition(|it| spare.contains(it.name.as_str()));
    let serving = if active.is_empty() { backups } else { active };
    !serving.is_empty() && serving.into_iter().all(goes)
}

/// The runtime changes that a reload drops, in words.
pub(super) fn dropped(changes: &[RuntimeChange], now: &ProxyStatus) -> Vec<Change> {
    let line = |RuntimeChange { subject, setting, .. }: &RuntimeChange| match setting.as_str() {
        RuntimeChange::ADDED => Change::removed(subject, "added at run time; the reload drops it"),
        RuntimeChange::DELETED => {
            Change::added(subject, "deleted at run time; the reload restores it")
        }
        _ => Change::changed(subject, format!("the reload resets a runtime change: {setting}")),
    };
    // A usable server whose maintenance is reset was `disabled`.
    let takes_out =
        |setting: &str| matches!(setting, RuntimeChange::ADDED | "address" | "maintenance");
    let lost = changes.iter().filter(|it| takes_out(&it.setting));
    let lost: BTreeSet<&str> = lost.map(|it| it.subject.as_str()).collect();
    let is_emptied = |backend: &&Backend| {
        let is_lost = |it: &Server| lost.contains(&*format!("server {}/{}", backend.name, it.name));
        usable(backend).next().is_some() && usable(backend).all(is_lost)
    };
    let emptied = now.backends.iter().filter(is_emptied).map(|backend| {
        let what =
            "all servers that are currently serving were added, moved or enabled at run time";
        Change::removed(format!("backend {}", backend.name), what).interrupts_if(true)
    });
    changes.iter().map(line).chain(emptied).collect()
}

/// The servers that can take clients now.
fn usable(backend: &Backend) -> impl Iterator<Item = &Server> {
    backend
        .servers
        .iter()
        .filter(|it| it.weight > 0 && (it.state.starts_with("UP") || it.state == "no check"))
}

/// An address of `bind` in one spelling: `*:80` and `0.0.0.0:80` are `:80`.
fn plain(address: &str) -> &str {
    let rest = address.strip_prefix('*').or_else(|| address.strip_prefix("0.0.0.0"));
    rest.filter(|rest| rest.starts_with(':')).unwrap_or(address)
}

/// The address of `bind` that has the same port on all addresses of IPv4.
fn wildcard(address: &str) -> &str {
    let is_four = address.parse::<SocketAddrV4>().is_ok();
    address.rfind(':').filter(|_| is_four).map_or(address, |at| &address[at..])
}

/// Whether clients of all these addresses of a `bind` line find a socket.
fn is_bound(addresses: &str, bound: &BTreeSet<&str>) -> bool {
    addresses.split(',').map(plain).all(|it| bound.contains(it) || bound.contains(wildcard(it)))
}

/// Whether each address of a `bind` line has one port, which no other address has.
fn is_alone(addresses: &str, bound: &BTreeSet<&str>) -> bool {
    let is_once = |port: u16| bound.iter().filter(|it| may_have(it, port)).count() == 1;
    addresses
        .split(',')
        .all(|it| ports(it).is_some_and(|it| it.start() == it.end() && is_once(*it.start())))
}

/// New sockets that get clients of a section that stays: the kernel shares them out among equal addresses, and
/// prefers the exact one.
fn rivals(old: &BTreeMap<String, Section>, new: &BTreeMap<String, Section>) -> Vec<Change> {
    let (mut kept, mut added) = (BTreeMap::new(), Vec::new());
    for (head, section) in new {
        let before: BTreeSet<&str> =
            old.get(head).into_iter().flat_map(Section::addresses).collect();
        let is_udp = section.takes_datagrams();
        for address in section.addresses() {
            match before.contains(address) {
                true => _ = kept.insert((address, is_udp), head),
                false => added.push((address, is_udp, head)),
            }
        }
    }
    let change = |(address, is_udp, head): (&str, bool, &String)| {
        let other =
            [address, wildcard(address)].into_iter().find_map(|it| kept.get(&(it, is_udp)))?;
        let what = format!("bind {address} takes connections away from {other}");
        (*other != head).then(|| Change::added(head, what).interrupts_if(true))
    };
    added.into_iter().filter_map(change).collect()
}

/// What the proxy listens on. `bound`: the addresses of all new sections.
fn binds(
    head: &str,
    before: &Section,
    after: &Section,
    bound: &BTreeSet<&str>,
    changes: &mut Vec<Change>,
) {
    let (old, new) = (before.called("bind"), after.called("bind"));
    for (address, settings) in &old {
        match new.get(address) {
            None if is_bound(address, bound) => {
                changes
                    .push(Change::changed(head, format!("bind {address} moves to another line")));
            }
            None => {
                let what =
                    format!("bind {address} is removed: clients can no longer connect to it");
                changes.push(Change::removed(head, what).interrupts_if(true));
            }
            Some(next) if next != settings => {
                changes.push(Change::changed(head, format!("bind {address}: settings change")));
            }
            Some(_) => {}
        }
    }
    for address in new.keys().filter(|it| !old.contains_key(*it)) {
        let change = Change::added(head, format!("bind {address} is new"));
        changes.push(change.harmless_if(is_alone(address, bound)));
    }
}

#[cfg(test)]
mod tests;
