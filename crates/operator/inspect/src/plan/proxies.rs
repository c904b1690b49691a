//! The effects of a new haproxy.cfg on the running proxy. Sections are compared by their effective lines; validating
//! them is the job of `standfast check`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4};
use std::ops::RangeInclusive;

use control::proxy::{Backend, ProxyStatus, RuntimeChange, Server};
use diagnose::lines::{Difference, Line};
use diagnose::sections::{GroupDifference, first_word};
use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::server::Host;
use haproxy_cfg::{Config, Outline};
use proxy_admin::listen::BindError;

use super::{Change, Kind, wording};

/// The keywords of `global` whose change makes a reload start a new worker.
const NEW_WORKER_KEYWORDS: &[&str] = &[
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

/// The keywords and fetches whose result depends on which servers exist.
const SERVER_DEPENDENT_WORDS: &[&str] =
    &["nbsrv", "srv_is_up", "connslots", "be_conn_free", "use-server"];

#[derive(Debug)]
struct Section<'a> {
    /// Its own lines. If it is `disabled`, it has no sockets and no servers.
    lines: Vec<&'a str>,
    /// All its lines, with those that it inherits. `None`: the section does not exist.
    effective: Option<diagnose::sections::Section<'a>>,
}

/// Sections by their type and name.
type Sections<'a> = BTreeMap<String, Section<'a>>;

impl Section<'_> {
    /// The arguments of the lines with this keyword, by their first word: a server's name, or an address.
    fn arguments_by_name<'s>(&'s self, keyword: &str) -> BTreeMap<&'s str, &'s str> {
        self.lines.iter().filter_map(|line| arguments(keyword, line)).collect()
    }

    /// The normalised addresses of its `bind` lines.
    fn addresses(&self) -> impl Iterator<Item = &str> {
        self.arguments_by_name("bind").into_keys().flat_map(|it| it.split(',')).map(normalized)
    }

    fn is_udp(&self) -> bool {
        self.effective.as_ref().and_then(|it| it.last(&["mode"])) == Some("mode udp")
    }
}

/// The first argument of a line with this keyword, and the remaining ones.
fn arguments<'l>(keyword: &str, line: &'l str) -> Option<(&'l str, &'l str)> {
    let rest = line.strip_prefix(keyword)?.strip_prefix(' ')?;
    Some(rest.split_once(' ').unwrap_or((rest, "")))
}

/// The sections of a proxy's configuration.
pub(super) struct ParsedConfig<'a> {
    outline: &'a Outline,
    sections: Sections<'a>,
}

impl<'a> ParsedConfig<'a> {
    pub(super) fn new(outline: &'a Outline) -> Self {
        let section = |(name, effective): (String, diagnose::sections::Section<'a>)| {
            let is_disabled = is_proxy(&name) && effective.is_disabled();
            let runs = |line: &&str| !is_disabled || !line.starts_with("bind ") && !is_server(line);
            let lines = effective.lines.iter().map(|it| it.text.as_str()).filter(runs).collect();
            (name, Section { lines, effective: Some(effective) })
        };
        Self {
            outline,
            sections: diagnose::sections::sections(outline).into_iter().map(section).collect(),
        }
    }

    /// The lines of all sections.
    fn lines(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.outline.sections.iter().flat_map(|it| &it.lines).map(|it| it.text.as_str())
    }

    /// The lines of `global` with one of the [`NEW_WORKER_KEYWORDS`].
    fn new_worker_lines(&self) -> BTreeSet<&'a str> {
        let lines = self.sections.get("global").into_iter().flat_map(|it| &it.lines);
        lines.copied().filter(|line| NEW_WORKER_KEYWORDS.contains(&first_word(line))).collect()
    }

    /// The namespaces in server lines, if there is a `chroot`.
    fn hidden_namespaces(&self) -> BTreeSet<&'a str> {
        let has_root = self.new_worker_lines().iter().any(|it| first_word(it) == "chroot");
        self.lines()
            .filter(|line| has_root && (is_server(line) || line.starts_with("default-server")))
            .filter_map(|line| Some(first_word(line.split_once(" namespace ")?.1)))
            .collect()
    }
}

/// The outline that a proxy has reported.
pub(super) fn outline(sections: &[Vec<(String, Option<u32>)>]) -> Outline {
    let line = |(text, secret): &(String, Option<u32>)| Line {
        text: text.clone(),
        secret: *secret,
        span: findings::source::Span::NOWHERE,
    };
    let section = |lines: &Vec<_>| {
        let mut lines = lines.iter().map(line);
        Some(haproxy_cfg::outline::Section { head: lines.next()?, lines: lines.collect() })
    };
    Outline { sections: sections.iter().filter_map(section).collect() }
}

fn is_proxy(name: &str) -> bool {
    matches!(first_word(name), "frontend" | "backend" | "listen")
}

fn is_server(line: &str) -> bool {
    line.starts_with("server ") || line.starts_with("server-template ")
}

/// Compares two configurations; `config` is the new one, and `status` has the current sessions.
pub(super) fn compare(
    old: &ParsedConfig<'_>,
    new: &ParsedConfig<'_>,
    config: &Config,
    status: &ProxyStatus,
) -> Vec<Change> {
    let replaces_worker = config.global.new_worker_on_reload
        || old.new_worker_lines() != new.new_worker_lines()
        || old.hidden_namespaces() != new.hidden_namespaces();
    let counts_servers =
        new.lines().any(|line| SERVER_DEPENDENT_WORDS.iter().any(|word| line.contains(*word)));
    let computes_backends = new
        .lines()
        .filter_map(|line| arguments("use_backend", line))
        .any(|(name, _)| name.contains('%'));
    let (old, new) = (&old.sections, &new.sections);
    let running: BTreeMap<&str, &Backend> =
        status.backends.iter().map(|it| (&*it.name, it)).collect();
    let backends = config.proxies.iter().filter(|it| it.kind.is_backend());
    let backends: BTreeMap<&str, &Proxy> = backends.map(|it| (&*it.name, &**it)).collect();
    let empty = Section { lines: Vec::new(), effective: None };
    let bound: BTreeSet<&str> = new.values().flat_map(Section::addresses).collect();
    let mut changes = competing_listeners(old, new);
    let mut inherited = Inherited::new();
    for (head, before) in old {
        let Some(after) = new.get(head) else {
            let binds = before.arguments_by_name("bind").into_keys();
            let binds: Vec<&str> = binds.filter(|it| !is_bound(it, &bound)).collect();
            let what = match binds.is_empty() {
                true => "removed".to_owned(),
                false => format!("removed: clients can no longer connect to {}", binds.join(", ")),
            };
            // A section that replaces the removed one is not compared with it.
            changes.push(Change::removed(head, what).interrupts_if(!binds.is_empty()));
            continue;
        };
        if before.lines != after.lines {
            let name =
                arguments("backend", head).or_else(|| arguments("listen", head)).map(|it| it.0);
            let backend = name.and_then(|it| running.get(it).copied());
            let next = name.and_then(|it| backends.get(it).copied());
            binds(head, before, after, &bound, &mut changes);
            servers(head, [before, after], (backend, next), counts_servers, &mut changes);
        }
        settings(head, before, after, &mut changes, &mut inherited);
    }
    let shared = inherited.into_values().map(|(change, heads)| {
        change.reworded(|what| format!("{what} (in {})", wording::first_few(&heads)))
    });
    changes.splice(..0, shared);
    for (head, after) in new.iter().filter(|(head, _)| !old.contains_key(*head)) {
        let names = after.arguments_by_name("server").into_keys();
        let what = match wording::first_few(names) {
            names if names.is_empty() => "new".to_owned(),
            names => format!("new, with servers {names}"),
        };
        // Other sections may affect proxies that do not name them, as `resolvers default` does.
        let is_harmless = is_proxy(head) && !computes_backends;
        changes.push(Change::added(head, what).harmless_if(is_harmless));
        binds(head, &empty, after, &bound, &mut changes);
    }
    // Unchanged files need no reload.
    if replaces_worker && !changes.is_empty() {
        let what = "the worker is replaced: counters are reset, and so is server health unless there is \
             a state file";
        changes.push(Change::changed("the proxy", what));
    }
    changes
}

/// Changes of `defaults`, each with the sections that inherit it.
type Inherited<'h> = BTreeMap<(Option<String>, Kind), (Change, Vec<&'h str>)>;

/// Reports all lines that differ, except for what [`binds`] and [`servers`] report.
fn settings<'h>(
    head: &'h str,
    before: &Section<'_>,
    after: &Section<'_>,
    changes: &mut Vec<Change>,
    inherited: &mut Inherited<'h>,
) {
    let (Some(old), Some(new)) = (&before.effective, &after.effective) else { return };
    for found in old.compare(new) {
        let is_reported = match found.difference {
            Difference::Reordered(..) => false,
            Difference::Changed(a, b)
                if let Some((a, b)) =
                    arguments("server", &a.text).zip(arguments("server", &b.text)) =>
            {
                a.1.strip_prefix(address(a.1)) == b.1.strip_prefix(address(b.1))
            }
            _ => matches!(first_word(found.key), "bind" | "server") && found.sizes.contains(&0),
        };
        let [from, to] = found.difference.lines();
        let keyword = to.or(from).map_or("", |it| diagnose::sections::keyword(&it.text));
        if from.is_none_or(|it| old.inherits(it)) && to.is_none_or(|it| new.inherits(it)) {
            // The position of an inherited line differs from section to section.
            let found = GroupDifference { is_ordered: false, ..found };
            let change = wording::change("defaults", keyword, &found);
            let key = (change.with_values.clone(), change.kind);
            inherited.entry(key).or_insert((change, Vec::new())).1.push(head);
        } else if !is_reported {
            changes.push(wording::change(head, keyword, &found));
        }
    }
}

/// Servers whose host name is resolved only when the files are loaded, and has another address now.
pub(super) fn resolved(old: &ParsedConfig<'_>, new: &Config, status: &ProxyStatus) -> Vec<Change> {
    let running: BTreeMap<&str, &Backend> =
        status.backends.iter().map(|it| (&*it.name, it)).collect();
    let mut changes = Vec::new();
    for proxy in new.proxies.iter().filter(|it| it.kind.is_backend()) {
        let named = proxy.servers.iter().filter_map(|server| match &server.address.host {
            Host::Name(host, Some(ip)) if server.resolvers.is_none() => {
                Some((&*server.name, host, ip))
            }
            _ => None,
        });
        let mut named = named.peekable();
        let (Some(_), Some(backend)) = (named.peek(), running.get(&*proxy.name)) else { continue };
        let kind = if proxy.kind.is_frontend() { "listen" } else { "backend" };
        let head = format!("{kind} {}", proxy.name);
        let configured =
            old.sections.get(&head).map(|it| it.arguments_by_name("server")).unwrap_or_default();
        let addresses =
            backend.servers.iter().filter_map(|it| Some((&*it.name, it.address.parse().ok()?)));
        let addresses: BTreeMap<&str, SocketAddr> = addresses.collect();
        for (name, host, ip) in named {
            if let Some(before) = addresses.get(name).map(SocketAddr::ip).filter(|it| it != ip)
                && configured.get(name).is_some_and(|it| address(it).contains(host))
            {
                changes.push(Change::changed(
                    &head,
                    format!("server {name}: {host} resolves to {ip} instead of {before}"),
                ));
            }
        }
    }
    changes
}

/// Reports a new `chroot` directory that does not exist.
pub(super) fn missing_root(old: &ParsedConfig<'_>, new: &Config) -> Option<Change> {
    let named =
        new.global.chroot.as_ref().filter(|it| !haproxy_cfg::model::global::is_auto_root(it));
    let root = named.filter(|it| matches!(it.try_exists(), Ok(false)))?;
    let line = format!("chroot {}", root.display());
    let is_new = !old.new_worker_lines().contains(line.as_str());
    let what = format!(
        "{line}: the directory does not exist; a reload would be refused, and a start would fail"
    );
    is_new.then(|| Change::changed("global", what).interrupts_if(true))
}

/// The ports of `new` that another program has in use. Those that the `old` files may name are the proxy's own.
pub(super) fn in_use(old: &ParsedConfig<'_>, new: &Config) -> Vec<Change> {
    let is_own = |address: &str| {
        let mut own = old.sections.values().flat_map(Section::addresses);
        ports(address).is_none_or(|it| own.any(|own| may_have_port(own, *it.start())))
    };
    let foreign =
        proxy_admin::listen::addresses_in_use(new).into_iter().filter(|it| !is_own(&it.address));
    let change = |BindError { owner, address, .. }| {
        let what = format!(
            "{address} is in use: binding fails, or its connections are split between processes"
        );
        Change::added(owner, what).interrupts_if(true)
    };
    foreign.map(change).collect()
}

/// The ports of a `bind` address, if they are literal numbers.
fn ports(address: &str) -> Option<RangeInclusive<u16>> {
    let (_, ports) = address.rsplit_once(':')?;
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

/// Whether an address may have this port. An inherited socket or an unknown variable may have any port.
fn may_have_port(address: &str, port: u16) -> bool {
    let is_unknown = address.contains([':', '"']) || address.contains("fd@");
    ports(address).map_or(is_unknown, |it| it.contains(&port))
}

/// Reports the servers that are added, removed or moved. `backend` is the running backend, and `next` the new one.
fn servers(
    head: &str,
    [before, after]: [&Section<'_>; 2],
    (backend, next): (Option<&Backend>, Option<&Proxy>),
    counts_servers: bool,
    changes: &mut Vec<Change>,
) {
    let all = backend.into_iter().flat_map(|it| &it.servers);
    let all: BTreeMap<&str, u32> = all.map(|it| (&*it.name, it.sessions)).collect();
    let sessions = |server: &str| all.get(server).copied().unwrap_or_default();
    let sessions_note = |server: &str| match sessions(server) {
        0 => String::new(),
        1 => ": its session may finish".to_owned(),
        many => format!(": its {many} sessions may finish"),
    };
    let (old, new) = (before.arguments_by_name("server"), after.arguments_by_name("server"));
    for (server, settings) in &old {
        match new.get(server) {
            None => {
                let what = format!("server {server} is removed{}", sessions_note(server));
                changes.push(
                    Change::removed(head, what).harmless_if(backend.is_some() && !counts_servers),
                );
            }
            Some(next) if address(next) != address(settings) => {
                let what = format!(
                    "server {server}: {} → {}{}",
                    address(settings),
                    address(next),
                    sessions_note(server)
                );
                changes.push(Change::changed(head, what));
            }
            Some(_) => {}
        }
    }
    let has_servers = |section: &Section<'_>| section.lines.iter().any(|it| is_server(it));
    if has_servers(before) && !has_servers(after) {
        changes.push(Change::removed(head, "no server is left").interrupts_if(true));
    } else if backend.is_some_and(|backend| loses_all(backend, &old, &new, next)) {
        let what = "all servers that are currently serving are removed";
        changes.push(Change::removed(head, what).interrupts_if(true));
    }
    for (server, settings) in new.iter().filter(|(it, _)| !old.contains_key(*it)) {
        let what = |settings: &str| format!("server {server} is new: {settings}");
        let change = Change::added(head, what(address(settings)));
        changes.push(change.with_terminal_text(what(&wording::shortened(settings))));
    }
}

/// The address in the arguments after a server's name.
fn address(settings: &str) -> &str {
    settings.split(' ').next().unwrap_or_default()
}

/// Whether servers are serving now, and no usable server in `new` has the address of one of them.
fn loses_all(
    backend: &Backend,
    old: &BTreeMap<&str, &str>,
    new: &BTreeMap<&str, &str>,
    next: Option<&Proxy>,
) -> bool {
    let servers = next.into_iter().flat_map(|it| &it.servers);
    let backup_names: BTreeSet<&str> =
        servers.clone().filter(|it| it.backup).map(|it| &*it.name).collect();
    let open = servers.filter(|it| !it.disabled && it.weight > 0);
    let addresses: BTreeSet<&str> =
        open.filter_map(|it| new.get(&*it.name).copied()).map(address).collect();
    // The servers of a template have no line of their own.
    let is_removed =
        |it: &Server| old.get(&*it.name).is_some_and(|it| !addresses.contains(address(it)));
    let (backups, active): (Vec<&Server>, Vec<&Server>) =
        usable(backend).partition(|it| backup_names.contains(it.name.as_str()));
    let serving = if active.is_empty() { backups } else { active };
    !serving.is_empty() && serving.into_iter().all(is_removed)
}

/// Describes the runtime changes that a reload drops.
pub(super) fn dropped(changes: &[RuntimeChange], status: &ProxyStatus) -> Vec<Change> {
    let line = |RuntimeChange { subject, setting, .. }: &RuntimeChange| match setting.as_str() {
        RuntimeChange::ADDED => Change::removed(subject, "added at run time; the reload drops it"),
        RuntimeChange::DELETED => {
            Change::added(subject, "deleted at run time; the reload restores it")
        }
        _ => Change::changed(subject, format!("the reload resets a runtime change: {setting}")),
    };
    // A usable server whose maintenance is reset was `disabled`.
    let removes_from_service =
        |setting: &str| matches!(setting, RuntimeChange::ADDED | "address" | "maintenance");
    let lost = changes.iter().filter(|it| removes_from_service(&it.setting));
    let lost: BTreeSet<&str> = lost.map(|it| it.subject.as_str()).collect();
    let is_emptied = |backend: &&Backend| {
        let is_lost = |it: &Server| lost.contains(&*format!("server {}/{}", backend.name, it.name));
        usable(backend).next().is_some() && usable(backend).all(is_lost)
    };
    let emptied = status.backends.iter().filter(is_emptied).map(|backend| {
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

/// Normalises a `bind` address: `*:80` and `0.0.0.0:80` become `:80`.
fn normalized(address: &str) -> &str {
    let rest = address.strip_prefix('*').or_else(|| address.strip_prefix("0.0.0.0"));
    rest.filter(|rest| rest.starts_with(':')).unwrap_or(address)
}

/// The IPv4 wildcard address with the same port.
fn wildcard(address: &str) -> &str {
    let is_ipv4 = address.parse::<SocketAddrV4>().is_ok();
    address.rfind(':').filter(|_| is_ipv4).map_or(address, |at| &address[at..])
}

/// Whether all addresses of a `bind` line still have a listener.
fn is_bound(addresses: &str, bound: &BTreeSet<&str>) -> bool {
    addresses
        .split(',')
        .map(normalized)
        .all(|it| bound.contains(it) || bound.contains(wildcard(it)))
}

/// Whether each address of a `bind` line has one port, which no other address has.
fn has_exclusive_ports(addresses: &str, bound: &BTreeSet<&str>) -> bool {
    let is_once = |port: u16| bound.iter().filter(|it| may_have_port(it, port)).count() == 1;
    addresses
        .split(',')
        .all(|it| ports(it).is_some_and(|it| it.start() == it.end() && is_once(*it.start())))
}

/// Reports new listeners that take clients from a section that stays: the kernel distributes connections among equal
/// addresses, and prefers an exact address to a wildcard.
fn competing_listeners(old: &Sections<'_>, new: &Sections<'_>) -> Vec<Change> {
    let (mut kept, mut added) = (BTreeMap::new(), Vec::new());
    for (head, section) in new {
        let before: BTreeSet<&str> =
            old.get(head).into_iter().flat_map(Section::addresses).collect();
        let is_udp = section.is_udp();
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

/// Reports the `bind` lines that are added, removed or moved. `bound`: the addresses of all new sections.
fn binds(
    head: &str,
    before: &Section<'_>,
    after: &Section<'_>,
    bound: &BTreeSet<&str>,
    changes: &mut Vec<Change>,
) {
    let (old, new) = (before.arguments_by_name("bind"), after.arguments_by_name("bind"));
    for address in old.keys() {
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
            Some(_) => {}
        }
    }
    for (address, settings) in new.iter().filter(|(it, _)| !old.contains_key(*it)) {
        let what = format!("bind {address} is new: {}", wording::shortened(settings));
        let change = Change::added(head, format!("bind {address} is new"));
        let change = change.with_terminal_text(what.trim_end_matches(": "));
        changes.push(change.harmless_if(has_exclusive_ports(address, bound)));
    }
}

#[cfg(test)]
mod tests;
