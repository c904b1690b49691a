//! `load-server-state-from-file`: servers start as the previous process left them. The file is the output of
//! `show servers state`. A replacement worker gets the same format from its master, after a crash or after an upgrade,
//! in which the configuration may have changed.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use haproxy_cfg::States;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::server::{Host, Port, Server};
use proxy_io::lock::lock;
use proxy_select::health::Event;

use crate::state::{Generation, ServerState, health, time};

// The columns of `show servers state`.
pub(super) const ADDRESS: usize = 4;
const STATE: usize = 5;
pub(super) const ADMIN: usize = 6;
const WEIGHT: usize = 7;
pub(super) const CONFIGURED_WEIGHT: usize = 8;
const CHECK_RESULT: usize = 11;
const CHECK_HEALTH: usize = 12;
const CHECK_STATE: usize = 13;
const AGENT_STATE: usize = 14;
pub(super) const FQDN: usize = 17;
pub(super) const PORT: usize = 18;
pub(super) const SERVICE: usize = 19;
const TLS: usize = 20;
const CHECK_PORT: usize = 21;
const CHECK_ADDRESS: usize = 22;

/// The columns after HAProxy's, which only masters see: [`configured`], `Health::own_bits`, and the configured port,
/// which a server without an address has too.
const CONFIGURED: usize = 25;
const OWN: usize = 26;
const CONFIGURED_PORT: usize = 27;
/// 1: a command has set whether traffic uses TLS.
const TLS_OVERRIDE: usize = 28;
/// [`configured_checks`], or a dash if no command has moved the checks.
const CHECKS: usize = 30;
/// The configured host, or a dash if no command has changed the name.
const HOST: usize = 31;

/// The bit of `AGENT_STATE` for a configured agent.
const EXISTS: u32 = 2;
/// `STATE` of a server that is down.
const STOPPED: u32 = 0;
/// `CHECK_RESULT` of a check that has passed.
const PASSED: u32 = 3;

/// The configured address, or a dash.
pub fn configured(server: &Server) -> String {
    crate::build::initial_address(server).map_or_else(|| "-".to_owned(), |at| at.to_string())
}

/// The configured `addr` and `port` of the check, as one word.
pub fn configured_checks(server: &Server) -> String {
    let check = &server.check;
    let (port, address) = check.configured_address.unwrap_or((check.port, check.address));
    format!("{}:{}", address.map(|it| it.to_string()).unwrap_or_default(), port.unwrap_or(0))
}

/// Reapplies the commands that had changed the previous worker's configuration. They also apply when files are read
/// again for the new worker.
pub fn restore_settings(config: &mut Config, states: Option<&str>) {
    let (inherited, version) = (States::parse(states.unwrap_or_default()), config.global.version);
    // Names first: without its name a server would be mistaken for another machine.
    change_servers(config, &inherited, name_override, |it, (name, ip)| it.rename(&name, ip));
    change_servers(config, &inherited, check_override, |it, (port, ip)| {
        it.override_check_address(port, ip, version);
    });
    haproxy_cfg::restore_tls(config, states);
    change_servers(config, &inherited, cleartext_override, |it, ()| it.switch_tls(false, version));
    haproxy_cfg::restore_publication(config, states);
}

/// Changes each server in whose saved line `find` finds an override. Only those servers are cloned.
fn change_servers<T>(
    config: &mut Config,
    inherited: &States<'_>,
    find: fn(&Server, &[&str]) -> Option<T>,
    change: impl Fn(&mut Server, T),
) {
    for proxy in &mut config.proxies {
        for index in 0..proxy.servers.len() {
            let server = &proxy.servers[index];
            let line = inherited.line(&proxy.name, &server.name);
            if let Some(setting) = line.and_then(|line| find(server, line)) {
                change(Arc::make_mut(&mut Arc::make_mut(proxy).servers[index]), setting);
            }
        }
    }
}

/// The override of `set server … fqdn`, unless the server's configuration has changed since.
fn name_override(server: &Server, line: &[&str]) -> Option<(String, Option<IpAddr>)> {
    let &host = line.get(HOST).filter(|it| **it != "-")?;
    let is_same = server.host_in_file().as_deref() == Some(host) && !has_other_port(server, line);
    // An SRV name has its own column.
    let name = if line[SERVICE] == "-" { line[FQDN] } else { line[SERVICE] };
    (is_same && server.resolvers.is_some()).then(|| (name.to_owned(), line[ADDRESS].parse().ok()))
}

/// The check port and address that commands had set in the previous worker, unless the server's configuration has
/// changed since. The server keeps its overridden address too.
fn check_override(server: &Server, line: &[&str]) -> Option<(Option<u16>, Option<IpAddr>)> {
    let is_moved = *line.get(CHECKS)? == configured_checks(server);
    let port = line[CHECK_PORT].parse().ok().filter(|port| *port > 0);
    (is_moved && !is_for_other_host(server, line)).then(|| (port, line[CHECK_ADDRESS].parse().ok()))
}

/// The override of `set server … ssl off`: the port that was set with it does not use TLS.
fn cleartext_override(server: &Server, line: &[&str]) -> Option<()> {
    let is_off = number(line, TLS_OVERRIDE)? == 1 && line[TLS] == "0";
    (is_off && !is_for_other_host(server, line)).then_some(())
}

/// Restores the state of a new generation's servers from `states`, or else from state files. Lines that do not match
/// are skipped.
pub fn restore(generation: &Generation, states: Option<&str>) {
    let (inherited, files) =
        (States::parse(states.unwrap_or_default()), States::of(&generation.config));
    // Servers from `add server` are lost, and may have replaced the configured ones, so such a backend starts as
    // configured.
    let is_lost = |[backend, name]: &[&str; 2]| {
        generation.backend(backend).is_some_and(|it| it.server(name).is_none())
    };
    let incomplete: HashSet<&str> = inherited.servers().filter(is_lost).map(|[it, _]| it).collect();
    for proxy in &generation.proxies {
        for it in &proxy.servers {
            let (backend, name) = (&*proxy.config.name, &*it.config.name);
            let applies = |line: &&[&str]| {
                !incomplete.contains(backend) && !is_for_other_host(&it.config, line)
            };
            let inherited = inherited.line(backend, name).filter(applies);
            if let Some(line) = inherited.or_else(|| files.line(backend, name)) {
                let weight = apply(it, line);
                proxy.update_ring_key(it);
                let mut pool = lock(&proxy.pool);
                if let Some((index, weight)) = proxy.pool_index(&pool, it).zip(weight) {
                    pool.set_weight(index, weight);
                }
            }
        }
        health::sync_pool(proxy);
    }
}

/// Whether a master's line describes a different machine than the configuration now means by that server name.
fn is_for_other_host(server: &Server, fields: &[&str]) -> bool {
    let Some(&before) = fields.get(CONFIGURED) else { return false };
    let now = configured(server);
    let was_at = fields[ADDRESS].parse::<IpAddr>().ok().zip(fields[PORT].parse::<u16>().ok());
    // Without `resolvers`, a host name means the machine that it resolved to when the configuration was loaded.
    let is_identified_by_name = server.resolvers.is_some() || now == "-";
    (before != now || has_other_port(server, fields))
        && !(is_identified_by_name && has_same_name(server, fields))
        && was_at.is_none_or(|at| SocketAddr::from(at).to_string() != now)
}

/// Whether the configuration has the same host name and port as a master's line.
fn has_same_name(server: &Server, fields: &[&str]) -> bool {
    matches!(&server.address.host, Host::Name(name, _) if fields.get(FQDN) == Some(&name.as_str()))
        && !has_other_port(server, fields)
}

/// Whether a server's configured port has changed since a master's line was written.
fn has_other_port(server: &Server, fields: &[&str]) -> bool {
    number(fields, CONFIGURED_PORT)
        .is_some_and(|port| port != u32::from(crate::build::configured_port(server)))
}

/// Whether a line shows its server down although its last check passed, which a command or its agent has caused.
pub(crate) fn is_forced_down(fields: &[&str]) -> bool {
    number(fields, STATE) == Some(STOPPED)
        && number(fields, ADMIN) == Some(0)
        && number(fields, CHECK_RESULT) == Some(PASSED)
}

pub(super) fn number(fields: &[&str], index: usize) -> Option<u32> {
    fields.get(index)?.parse().ok()
}

/// Restores a server's address and health from one line. Returns the weight for its pool, if the line has one that
/// applies.
pub(crate) fn apply(server: &ServerState, fields: &[&str]) -> Option<u32> {
    // The address first: a server without one is in maintenance, and leaving that would reset its state.
    restore_address(server, fields);
    set_state(server, fields)?;
    set_target(server, fields);
    saved_weight(&server.config, fields)
}

fn set_state(server: &ServerState, fields: &[&str]) -> Option<()> {
    let number = |index| number(fields, index);
    lock(&server.health).restore(
        number(STATE)? as u8,
        number(ADMIN)? as u8,
        number(CHECK_HEALTH)?,
        time(),
    );
    let [check, agent, own] =
        [CHECK_STATE, AGENT_STATE, OWN].map(|index| number(index).unwrap_or(0));
    lock(&server.health).restore_sources(check, agent, own, time());
    Some(())
}

/// Restores the target host of the server's SRV record, which may have another address by now.
fn set_target(server: &ServerState, fields: &[&str]) {
    if let Host::Name(name, _) = &server.config.address.host
        && let Some(&[host, _, service]) = fields.get(FQDN..=SERVICE)
        && service == name
        && host != "-"
    {
        *lock(&server.srv_target) = Some(host.into());
    }
}

/// The saved weight, which applies until the configured weight changes. A weight is dropped when the server's agent is
/// removed.
fn saved_weight(server: &Server, fields: &[&str]) -> Option<u32> {
    let had_agent = number(fields, AGENT_STATE).unwrap_or(0) & EXISTS != 0;
    let lost_agent = had_agent && server.check.agent.is_none();
    let is_valid = number(fields, CONFIGURED_WEIGHT)? == server.weight && !lost_agent;
    number(fields, WEIGHT).filter(|_| is_valid)
}

/// Whether the saved port is for cleartext while the server is now configured with a TLS port. A state file never turns
/// TLS off.
fn has_gained_tls(server: &Server, fields: &[&str]) -> bool {
    server.tls.as_ref().is_some_and(|tls| tls.traffic)
        && matches!(server.address.port, Port::Fixed(_))
        // No SRV record, and no TLS.
        && matches!(fields.get(SERVICE..=TLS), Some(&["-", "0" | "-1"]))
}

/// Restores a server's address. With a state file the current configuration wins: for a name, `init-addr last` has
/// already taken the address from that file. A master's line has more columns to decide by.
fn restore_address(server: &ServerState, fields: &[&str]) {
    let saved: Option<IpAddr> = fields.get(ADDRESS).and_then(|ip| ip.parse().ok());
    // A server without an address of its own is shown with the unspecified address.
    let saved = saved.filter(|ip| {
        !ip.is_unspecified() || server.config.address.host != Host::OriginalDestination
    });
    let port = fields.get(PORT).and_then(|port| port.parse().ok()).filter(|port| *port > 0);
    // For a server with `:+1`, a state file has the offset in the port column.
    let has_offset = matches!(server.config.address.port, Port::Offset(offset) if offset != 0);
    let is_port_valid = !has_offset && !has_gained_tls(&server.config, fields);
    let port = port.filter(|_| is_port_valid || fields.get(CONFIGURED).is_some());
    let mut address = server.address.write().unwrap_or_else(PoisonError::into_inner);
    // The C library may return any of a name's addresses first; the saved state belongs to the one that `resolvers`
    // chose.
    let uses_resolvers = server.config.resolvers.is_some() && has_same_name(&server.config, fields);
    let ip = match fields.get(CONFIGURED) {
        // The configured address has changed since.
        Some(before) if **before != *configured(&server.config) && !uses_resolvers => return,
        Some(_) if has_other_port(&server.config, fields) => return,
        // DNS has withdrawn the address. The initial address may belong to another machine by now.
        Some(before)
            if uses_resolvers && saved.is_none() && **before == *configured(&server.config) =>
        {
            *address = None;
            lock(&server.health).handle(Event::Resolved(false), time());
            None
        }
        Some(_) => saved.or(address.map(|at| at.ip())),
        None => address.map(|at| at.ip()).or(match server.config.address.host {
            Host::Name(_, ip) => ip,
            _ => None,
        }),
    };
    if let Some(port) = port {
        server.last_port.store(port, Ordering::Relaxed);
    }
    if let Some(saved) = saved.filter(|saved| ip.is_none_or(|ip| ip == *saved)) {
        let _ = server.previous_address.set(SocketAddr::new(saved, port.unwrap_or(0)));
    }
    let Some(ip) = ip else { return };
    let port = port.or(address.map(|at| at.port()));
    let before = address.replace(SocketAddr::new(ip, port.unwrap_or(0)));
    if before.is_none() {
        // The server can serve again without waiting for DNS.
        lock(&server.health).handle(Event::Resolved(true), time());
    }
}
