//! Findings of `standfast check` for valid configurations that risk an outage. HAProxy reports none of them, and
//! these checks do not run at startup.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use findings::source::Span;

use crate::check::mysql;
use crate::diagnostics::{Consistency, Finding, Outages};
use crate::model::bind::{Bind, Endpoint, Verify};
use crate::model::check::CheckKind;
use crate::model::proxy::{BackendChoice, Kind, Mode, Reuse};
use crate::model::server::{Port, Server};
use crate::model::{Config, Proxy};
use crate::resolve::kind;
use crate::rule::action::Action;
use crate::{Environment, HaproxyLevel};

/// The finding for a proxy that handles clients as root if root starts it.
#[must_use]
pub fn privileged(config: &Config) -> Option<Finding> {
    let message =
        "no `user` is set: when started by root, the proxy handles clients as root".to_owned();
    config.global.uid.is_none().then(|| {
        Finding::advice(Outages::Privileged, message)
            .help("add `user haproxy` and `group haproxy` to `global`")
    })
}

/// The file descriptors per connection: one for the client and one for the server.
const PER_CONNECTION: u64 = 2;
/// The file descriptors reserved for listeners, logs and checks.
const RESERVE: u64 = 200;
/// The reserve of a small configuration, as HAProxy counts it.
const MIN_RESERVE: u64 = 28;
/// The reserve of a small configuration with room for a reload, which runs in the process that has the connections.
const RELOAD_RESERVE: u64 = 60;
/// The port of MySQL and MariaDB.
const MYSQL: u16 = 3306;

/// The number of connections that HAProxy allows for a memory limit (`-m`). Each needs two buffers and any TLS state.
pub fn connections_within(megabytes: u64, config: &Config) -> u32 {
    const SESSION: u64 = 2232;
    const HANDSHAKE: u64 = 76 * 1024;
    const TLS: u64 = 16 * 1024;
    let proxies = || config.proxies.iter().filter(|proxy| !proxy.disabled);
    let front = proxies().flat_map(|proxy| &proxy.binds).any(|bind| bind.tls.is_some());
    let mut servers = proxies().flat_map(|proxy| &proxy.servers);
    let back = servers.any(|server| server.tls.as_ref().is_some_and(|tls| tls.traffic));
    let sides = u64::from(front) + u64::from(back);
    let tls = if sides > 0 { HANDSHAKE + sides * TLS } else { 0 };
    let session_cache = u64::from(config.global.tls.sessions.unwrap_or(20_000)) * 200;
    let available = (megabytes << 20).saturating_sub(session_cache) * 97 / 100;
    let max = available / (SESSION + 2 * config.global.tune.buffer as u64 + tls);
    // Round down to two significant digits.
    let unit = 10_u64.pow(max.max(1).ilog10().saturating_sub(1));
    u32::try_from(max / unit * unit).unwrap_or(u32::MAX).max(1)
}

/// The number of file descriptors that this many connections need.
pub fn descriptors(connections: u32) -> u64 {
    u64::from(connections) * PER_CONNECTION + RESERVE
}

/// The minimum number of file descriptors with which the process starts for this many connections.
pub fn min_descriptors(connections: u32) -> u64 {
    u64::from(connections) * PER_CONNECTION + MIN_RESERVE
}

/// The number of connections that a descriptor limit allows. The reserve shrinks with a low limit.
pub fn connections(descriptors: u64) -> u32 {
    let min_reserve = (descriptors / 4).clamp(MIN_RESERVE, RELOAD_RESERVE);
    let reserve = (descriptors / 16).clamp(min_reserve, RESERVE);
    u32::try_from(descriptors.saturating_sub(reserve) / PER_CONNECTION).unwrap_or(u32::MAX).max(1)
}

/// Runs the outage checks.
#[must_use]
pub fn find(config: &Config, environment: &dyn Environment) -> Vec<Finding> {
    let mut findings = same_addresses(config);
    findings.extend(too_many_connections(config, environment));
    findings.extend(unreachable_limit(config));
    findings.extend(unused(config));
    let open = |proxy: &Proxy| open_statistics(proxy).or_else(|| open_administration(proxy));
    findings.extend(config.proxies.iter().filter_map(|proxy| open(proxy)));
    for proxy in config.proxies.iter().filter(|it| !it.disabled && it.kind.is_backend()) {
        findings.extend(unchecked(proxy));
        findings.extend(blocked_checks(proxy));
        findings.extend(returning_writer(proxy));
        findings.extend(held_processes(proxy));
    }
    findings
}

fn warning(code: Outages, span: Span, message: String) -> Finding {
    Finding::warning(code, message).class(HaproxyLevel::Nothing).at(span, "")
}

/// Finds a statistics page that `stats auth` in `defaults` only appears to protect.
fn open_statistics(proxy: &Proxy) -> Option<Finding> {
    let page = proxy.stats.as_ref().filter(|_| !proxy.disabled)?;
    (page.drops_inherited_auth && page.users.is_empty() && page.rules.is_empty()).then(|| {
        let message = format!(
            "the statistics page of '{}' requires no password: it does not inherit `stats auth` from `defaults`",
            proxy.name
        );
        warning(Outages::OpenStatistics, proxy.span, message)
            .help("repeat `stats auth` in this section")
    })
}

/// Finds a statistics page on which anyone can disable servers.
fn open_administration(proxy: &Proxy) -> Option<Finding> {
    let page = proxy.stats.as_ref().filter(|_| !proxy.disabled && proxy.mode == Mode::Http)?;
    let is_admin_for_all = page.admin.iter().flatten().any(|it| it.text() == "if TRUE");
    let lists = [
        &proxy.connection_rules,
        &proxy.session_rules,
        &proxy.content_rules.0,
        &proxy.request_rules,
        &page.rules,
    ];
    // Any other rule may be meant to restrict access.
    let is_unrestrictive = |action: &Action| matches!(action, Action::Edit(_) | Action::Prometheus);
    let has_no_guard = lists.into_iter().flatten().all(|rule| is_unrestrictive(&rule.action));
    let is_open =
        is_admin_for_all && page.users.is_empty() && has_no_guard && proxy.redirects.is_empty();
    let bind = proxy.binds.iter().find(|bind| is_open && is_public(bind))?;
    let message =
        format!("anyone who can reach the statistics page of '{}' can disable servers", proxy.name);
    let finding = warning(Outages::OpenAdministration, bind.span, message);
    Some(finding.help("add `stats auth USER:PASSWORD`, or use `stats admin if LOCALHOST`"))
}

/// Whether a listener is on a wildcard or public address, and requires no client certificate.
fn is_public(bind: &Bind) -> bool {
    let is_private = |address: IpAddr| match address {
        IpAddr::V4(it) => it.is_loopback() || it.is_private() || it.is_link_local(),
        IpAddr::V6(it) => it.is_loopback() || it.is_unique_local() || it.is_unicast_link_local(),
    };
    bind.endpoints.iter().any(|it| matches!(it, Endpoint::Ip(it) if !is_private(it.ip())))
        && bind.tls.as_ref().is_none_or(|tls| tls.verify != Verify::Required)
}

/// Finds proxies that listen on the same address.
fn same_addresses(config: &Config) -> Vec<Finding> {
    let mut first: HashMap<_, (usize, Span)> = HashMap::new();
    let mut findings = Vec::new();
    for (index, proxy) in config.proxies.iter().enumerate().filter(|(_, it)| !it.disabled) {
        for bind in &proxy.binds {
            let endpoints = bind.endpoints.iter().filter_map(|it| match it {
                Endpoint::Ip(address) => Some((it, address.to_string())),
                Endpoint::Unix(path) => Some((it, path.display().to_string())),
                // The kernel rejects a duplicate abstract name, and sharing an inherited socket is deliberate.
                _ => None,
            });
            for (endpoint, address) in endpoints {
                let key = (endpoint, &bind.network);
                let (other, span) = *first.entry(key).or_insert((index, bind.span));
                if other == index {
                    continue;
                }
                let other = &config.proxies[other];
                let message = format!(
                    "{} '{}' listens on {address}, and so does {} '{}'",
                    kind(proxy.kind),
                    proxy.name,
                    kind(other.kind),
                    other.name
                );
                let effect = match endpoint {
                    Endpoint::Unix(_) => "only the last one gets clients",
                    _ => "the kernel assigns each new connection to either one",
                };
                let finding = warning(Outages::SameAddress, bind.span, message);
                findings.push(finding.also(span, "the other listener").help(effect));
                break;
            }
        }
    }
    findings
}

/// Finds a global `maxconn` that exceeds the file descriptor limit.
fn too_many_connections(config: &Config, environment: &dyn Environment) -> Option<Finding> {
    let (maxconn, span) = config.global.maxconn.zip(config.global.maxconn_span)?;
    let needs = descriptors(maxconn);
    // A low `ulimit-n` does not matter: the proxy raises the limit to what `maxconn` needs.
    let text = environment.read(Path::new("/proc/sys/fs/nr_open")).ok()?;
    let has: u64 = String::from_utf8(text).ok()?.trim().parse().ok()?;
    let message =
        format!("{maxconn} connections need {needs} file descriptors; fs.nr_open allows {has}");
    let remedy = "lower `maxconn`, or raise the sysctl fs.nr_open";
    (has < needs).then(|| warning(Outages::Descriptors, span, message).help(remedy))
}

/// Finds a proxy's `maxconn` that exceeds the global one. It is reported once, because it usually
/// comes from `defaults`.
fn unreachable_limit(config: &Config) -> Option<Finding> {
    let (max, span) = config.global.maxconn.zip(config.global.maxconn_span)?;
    let fronts = config.proxies.iter().filter(|it| !it.disabled && it.kind.is_frontend());
    let fronts = fronts.filter(|it| it.mode != Mode::Udp);
    let (proxy, own) = fronts.filter_map(|it| Some((it, it.maxconn?))).find(|(_, it)| *it > max)?;
    let message = format!(
        "{} '{}' allows {own} connections, but the whole process allows only {max}",
        kind(proxy.kind),
        proxy.name
    );
    let finding = Finding::advice(Outages::ProxyLimit, message).at(proxy.span, "");
    Some(finding.also(span, "the process-wide limit"))
}

/// Finds `bind` addresses that this host does not have and will not get.
pub fn absent_addresses(config: &Config, has: impl Fn(SocketAddr) -> bool) -> Vec<Finding> {
    let proxies = config.proxies.iter().filter(|it| !it.disabled);
    let binds = proxies.flat_map(|it| &it.binds).filter(|it| !it.transparent);
    let lacking = binds.filter_map(|bind| {
        let mut addresses = bind.endpoints.iter().filter_map(|it| match it {
            Endpoint::Ip(address) => Some(*address),
            _ => None,
        });
        Some((addresses.find(|it| !has(*it))?, bind.span))
    });
    let finding = |(address, span): (SocketAddr, Span)| {
        let message =
            format!("no interface has the address {}, so the start will fail", address.ip());
        warning(Outages::AbsentAddress, span, message)
            .help("a virtual IP must be listed in this host's keepalived.conf")
    };
    lacking.map(finding).collect()
}

/// Finds backends that no frontend uses, if that is known at load time.
fn unused(config: &Config) -> Vec<Finding> {
    let mut used: HashSet<usize> = HashSet::new();
    let mut has_frontend = false;
    for proxy in config.proxies.iter().filter(|it| it.kind.is_frontend()) {
        has_frontend = true;
        used.extend(proxy.default_backend);
        for switch in &proxy.switching {
            match switch.to {
                BackendChoice::Known(backend) => used.insert(backend),
                // A dynamic name may select any backend.
                BackendChoice::Named(_) => return Vec::new(),
            };
        }
    }
    let tracked = |name: &str| {
        let mut servers = config.proxies.iter().flat_map(|it| &it.servers);
        servers.any(|it| it.track.as_ref().is_some_and(|(backend, _)| **backend == *name))
    };
    let all = config.proxies.iter().enumerate().filter(|(index, it)| {
        // A backend without servers holds a stick table or responds by itself.
        has_frontend && it.kind == Kind::Backend && !it.servers.is_empty() && !used.contains(index)
    });
    all.filter(|(_, it)| !it.disabled && !tracked(&it.name))
        .map(|(_, it)| {
            let message = format!("no frontend uses backend '{}'", it.name);
            Finding::advice(Consistency::Unused, message).at(it.span, "")
        })
        .collect()
}

/// Finds servers that keep receiving traffic when they are down, although other servers could take it.
fn unchecked(proxy: &Proxy) -> Option<Finding> {
    let active = || proxy.servers.iter().filter(|it| !it.disabled);
    let is_unchecked =
        |it: &Server| !it.check.enabled && it.check.agent.is_none() && it.track.is_none();
    let unchecked: Vec<_> = active().filter(|it| is_unchecked(it)).collect();
    let first = unchecked.first().filter(|it| active().count() > 1 || it.is_template())?;
    let message = match unchecked.len() {
        1 => format!("server '{}' receives traffic even when it is down", first.name),
        many => {
            format!("{many} servers of '{}' receive traffic even when they are down", proxy.name)
        }
    };
    let finding = warning(Outages::Unchecked, first.span, message);
    Some(finding.help("add `check` to each server, or `default-server check` above them"))
}

/// `option mysql-check` without a user.
fn blocked_checks(proxy: &Proxy) -> Option<Finding> {
    let mut checks =
        proxy.servers.iter().filter(|it| it.check.enabled).map(|it| &proxy.checks_of(it).kind);
    if !checks.any(|kind| matches!(kind, CheckKind::Protocol(it) if mysql::is_anonymous(it))) {
        return None;
    }
    let message = format!("the databases of '{}' may block this proxy", proxy.name);
    let span = proxy.spans.checks.unwrap_or(proxy.span);
    let finding = warning(Outages::BlockedChecks, span, message);
    Some(
        finding
            .help("a check that disconnects without a login counts against max_connect_errors")
            .help(
                "on the databases run CREATE USER 'haproxy'@'%', then write `option mysql-check user haproxy`",
            )
            .help("the user needs no privileges, and must have no password")
            .help("MySQL's validate_password rejects such a user: disable it for that statement"),
    )
}

/// Finds FastCGI applications that may get more connections than they have processes.
fn held_processes(proxy: &Proxy) -> Option<Finding> {
    let application = proxy.application.as_ref().filter(|it| it.keep_conn && !it.multiplexes)?;
    let is_fcgi = |it: &&Arc<Server>| it.protocol.as_deref() == Some("fcgi") && !it.disabled;
    let all_reused = proxy.reuse == Reuse::Always;
    let server = proxy.servers.iter().filter(is_fcgi).find(|it| it.maxconn == 0 || !all_reused)?;
    let message = format!(
        "server '{}' may get more connections than '{}' has processes, so clients can time out",
        server.name, application.name
    );
    let finding = warning(Outages::HeldProcesses, server.span, message);
    Some(
        finding
            .help("set `maxconn` on the server to the number of processes (pm.max_children)")
            .help("add `http-reuse always`; otherwise an idle connection reserves a process for one client"),
    )
}

/// Finds a primary database that takes all writes, and takes them back as soon as it recovers.
fn returning_writer(proxy: &Proxy) -> Option<Finding> {
    let writer = proxy.servers.iter().find(|it| !it.backup && !it.disabled)?;
    let is_database = matches!(&proxy.checks_of(writer).kind, CheckKind::Protocol(it) if it.protocol == "mysql")
        || proxy.servers.iter().any(|it| it.address.port == Port::Fixed(MYSQL));
    let backup = proxy.servers.iter().find(|it| it.backup && !it.disabled)?;
    let is_handled = !proxy.stick_rules.is_empty() || writer.shutdown_backup_sessions_when_up;
    if proxy.mode != Mode::Tcp || !is_database || is_handled || !writer.check.enabled {
        return None;
    }
    let message = format!(
        "when '{}' recovers, it gets all new connections while existing ones still write to '{}'",
        writer.name, backup.name
    );
    let finding = warning(Outages::ReturningWriter, writer.span, message);
    Some(
        finding
            .also(backup.span, "keeps its existing connections")
            .help("to stay on the backup until it fails: `stick-table type ip size 1` and `stick on dst`")
            .help("to switch all connections back at once: `on-marked-up shutdown-backup-sessions` on the primary"),
    )
}
