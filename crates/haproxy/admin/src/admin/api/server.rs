//! Commands on one server: state, weight, address, checks.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};

use control::overrides::{Effect, Override};
use haproxy_cfg::model::server::{Host, Port, Server};
use proxy_core::state::{Generation, ProxyState, ServerState, Servers, events, health};
use proxy_io::lock::lock;
use proxy_select::health::{AdminCommand as HealthCommand, Event, OverrideState, parse_weight};

use super::command::{Call, CommandResult};
use super::limit::backend_index;
use crate::admin::server_command::{self, ServerCommand};

/// The server that a command names.
pub(super) struct ServerArgument {
    /// The index of its proxy in the configuration.
    pub(super) proxy_index: usize,
    pub(super) proxy: Arc<ProxyState>,
    /// Its index in the proxy's servers.
    pub(super) server_index: usize,
    pub(super) server: Arc<ServerState>,
}

/// Finds `backend/server`, each by name or `#id`.
pub(super) fn find(call: &Call<'_>) -> Result<ServerArgument, String> {
    find_in(&call.generation, call.word(0))
}

/// Like [`find`], for any argument.
pub(super) fn find_in(generation: &Generation, word: &str) -> Result<ServerArgument, String> {
    let Some((backend, name)) = word.split_once('/').filter(|(_, name)| !name.is_empty()) else {
        return Err("Require 'backend/server'.\n".to_owned());
    };
    let proxy_index = backend_index(generation, backend).ok_or("No such backend.\n")?;
    let proxy = &generation.proxies[proxy_index];
    let index = match name.strip_prefix('#') {
        Some(number) => number.parse().ok().and_then(|id| proxy.server_with_id(id)),
        None => proxy.server_index(name),
    };
    let index = index.ok_or("No such server.\n")?;
    let server = Arc::clone(&proxy.servers[index]);
    Ok(ServerArgument { proxy_index, proxy: Arc::clone(proxy), server_index: index, server })
}

impl ServerArgument {
    fn apply_command(&self, call: &Call<'_>, command: HealthCommand) -> CommandResult {
        let generation = &call.generation;
        let enters_maintenance = matches!(command, HealthCommand::Maintain);
        server_command::execute(
            generation,
            &self.proxy,
            &self.server,
            ServerCommand::Health(command),
        );
        if enters_maintenance {
            self.server.idle.clear();
        }
        let hold = lock(&self.server.health).override_state();
        let is_hidden = command == HealthCommand::Ready
            || command == HealthCommand::Drain && hold == Some(OverrideState::Maintain);
        Ok(self.override_notice(self.overrides(call).state.filter(|_| is_hidden)))
    }

    fn overrides(&self, call: &Call<'_>) -> Effect {
        call.generation.process.overrides.records().effect(&self.proxy, &self.server)
    }

    /// The response to a command whose result this override hides; empty without one.
    fn override_notice(&self, record: Option<Override>) -> String {
        let Some(record) = record else { return String::new() };
        let name = format!("{}/{}", self.proxy.config.name, self.server.config.name);
        let record = sys::terminal::one_line(&record.describe(events::now()));
        format!(
            "Server {name} has an override ({record}). This command takes effect when that ends: \
             standfast server enable {name}\n"
        )
    }

    /// Calls `act` with the locked pool and the server's index in it.
    fn in_pool<T>(&self, act: impl FnOnce(&mut Servers, usize) -> T) -> Option<T> {
        let mut pool = lock(&self.proxy.pool);
        let index = pool.find(self.server_index, |it| it.is(&self.server))?;
        Some(act(&mut pool, index))
    }

    fn set_weight(&self, call: &Call<'_>, text: &str) -> CommandResult {
        if text.is_empty() {
            return Err("Require <weight> or <weight%>.\n".to_owned());
        }
        let weight = parse_weight(text, self.server.config.weight)?;
        let configured_weight = self.server.config.weight;
        let mut usable_changed = false;
        let done = self.in_pool(|pool, index| {
            let possible = pool.accepts_weight(weight, configured_weight);
            if possible {
                let before = pool.usable();
                pool.set_weight(index, weight);
                usable_changed = pool.usable() != before;
            }
            possible
        });
        if done == Some(false) {
            return Err(
                "Backend is using a static LB algorithm and only accepts weights '0%' and '100%'.\n"
                    .to_owned(),
            );
        }
        self.proxy.serve_queue();
        if usable_changed {
            health::sync_backend_outage(&call.generation, &self.proxy, true);
        }
        Ok(self.override_notice(self.overrides(call).weight))
    }

    /// Changes the server's settings, overriding those from the file.
    fn change(&self, call: &Call<'_>, change: impl FnOnce(&mut Server)) -> Result<(), String> {
        let mut config = (*call.generation.config).clone();
        let mut proxy = (*config.proxies[self.proxy_index]).clone();
        change(Arc::make_mut(&mut proxy.servers[self.server_index]));
        config.proxies[self.proxy_index] = Arc::new(proxy);
        call.apply(config)
    }
}

/// `get weight`
pub(super) fn weight(call: &mut Call<'_>) -> CommandResult {
    let it = find(call)?;
    let now = it.in_pool(|pool, index| pool.member(index).map_or(0, |member| member.weight));
    Ok(format!("{} (initial {})\n", now.unwrap_or(0), it.server.config.weight))
}

/// `set weight`
pub(super) fn set_weight(call: &mut Call<'_>) -> CommandResult {
    find(call)?.set_weight(call, call.word(1))
}

/// `set maxconn server`
pub(super) fn set_maxconn(call: &mut Call<'_>) -> CommandResult {
    let it = find(call)?;
    if call.word(1).is_empty() {
        return Err("Require <maxconn>.\n".to_owned());
    }
    let Ok(maxconn) = call.word(1).parse() else {
        return Err("maxconn string empty or preceded by garbage\n".to_owned());
    };
    it.in_pool(|pool, index| pool.set_maxconn(index, maxconn));
    it.proxy.serve_queue();
    Ok(String::new())
}

/// `disable server` and similar commands
pub(super) fn apply_command(call: &Call<'_>, command: HealthCommand) -> CommandResult {
    find(call)?.apply_command(call, command)
}

/// `enable health`
pub(super) fn enable_health(call: &mut Call<'_>) -> CommandResult {
    let it = find(call)?;
    match it.server.config.check.enabled {
        true => it.apply_command(call, HealthCommand::Check(true)),
        false => Err("Health check was not configured on this server, cannot enable.\n".to_owned()),
    }
}

/// `enable agent`
pub(super) fn enable_agent(call: &mut Call<'_>) -> CommandResult {
    let it = find(call)?;
    match it.server.config.check.agent {
        Some(_) => it.apply_command(call, HealthCommand::Agent(true)),
        None => Err("Agent was not configured on this server, cannot enable.\n".to_owned()),
    }
}

/// `shutdown sessions server`
pub(super) fn shutdown(call: &mut Call<'_>) -> CommandResult {
    let it = find(call)?;
    server_command::execute(&call.generation, &it.proxy, &it.server, ServerCommand::Shutdown);
    Ok(String::new())
}

/// `set server`
pub(super) fn set(call: &mut Call<'_>) -> CommandResult {
    let it = find(call)?;
    let (value, version) = (call.word(2), call.generation.config.global.version);
    let checked = || match it.server.config.check.enabled {
        true => Ok(()),
        false => Err("health checks are not enabled on this server\n"),
    };
    let wrong = |text: &str| Err(text.to_owned());
    let command = match (call.word(1), value) {
        ("weight", _) => return it.set_weight(call, value),
        ("state", "ready") => HealthCommand::Ready,
        ("state", "drain") => HealthCommand::Drain,
        ("state", "maint") => HealthCommand::Maintain,
        ("state", _) => {
            return wrong("'set server <srv> state' expects 'ready', 'drain' and 'maint'.\n");
        }
        ("health", _) if it.server.config.track.is_some() => {
            return wrong("cannot change health on a tracking server.\n");
        }
        ("health", "up") => HealthCommand::Up,
        ("health", "stopping") => HealthCommand::Stopping,
        ("health", "down") => HealthCommand::Down,
        ("health", _) => {
            return wrong("'set server <srv> health' expects 'up', 'stopping', or 'down'.\n");
        }
        ("agent" | "agent-send", _) if it.server.config.check.agent.is_none() => {
            return wrong("agent checks are not enabled on this server.\n");
        }
        ("agent", "up") => HealthCommand::AgentUp,
        ("agent", "down") => HealthCommand::AgentDown,
        ("agent", _) => return wrong("'set server <srv> agent' expects 'up' or 'down'.\n"),
        ("addr", _) => return set_address(call, &it, value, call.word(3), call.word(4)),
        ("check-port", _) => {
            checked()?;
            let port = Some(port(value)?).filter(|port| *port > 0);
            it.change(call, |server| {
                server.override_check_address(port, server.check.address, version);
            })?;
            return Ok(String::new());
        }
        ("check-addr", _) => {
            checked()?;
            let address = address(value)?;
            let port = match call.word(3) {
                "port" => Some(port(call.word(4))?),
                _ => None,
            };
            it.change(call, |server| {
                server.override_check_address(port.or(server.check.port), Some(address), version);
            })?;
            return Ok(String::new());
        }
        (word @ ("agent-addr" | "agent-port" | "agent-send"), _) => {
            return agent(call, &it, word, value);
        }
        ("fqdn", _) => return set_fqdn(call, &it, value),
        ("ssl", _) => return set_ssl(call, &it, value),
        _ => {
            return wrong(
                "usage: set server <backend>/<server> addr | agent | agent-addr | agent-port | agent-send | \
                 check-addr | check-port | fqdn | health | ssl | state | weight\n",
            );
        }
    };
    it.apply_command(call, command)
}

fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| "provided port is not an integer\n".to_owned())
}

/// Parses an IP address. It may be in brackets, as in a `server` line and in `show stat`.
fn address(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    bare.parse().map_err(|_| format!("invalid addr '{text}'\n"))
}

/// `set server … agent-addr`, `agent-port`, `agent-send`
fn agent(call: &Call<'_>, it: &ServerArgument, word: &str, value: &str) -> CommandResult {
    let Some(mut agent) = it.server.config.check.agent.clone() else {
        return Err("agent checks are not enabled on this server\n".to_owned());
    };
    match word {
        "agent-addr" => {
            agent.address = Some(address(value)?);
            if call.word(3) == "port" {
                agent.port = port(call.word(4))?;
            }
        }
        "agent-port" => agent.port = port(value)?,
        _ => agent.send = Some(value.to_owned()),
    }
    it.change(call, |server| server.check.agent = Some(agent))?;
    Ok(String::new())
}

/// `set server … fqdn`
fn set_fqdn(call: &Call<'_>, it: &ServerArgument, name: &str) -> CommandResult {
    if name.is_empty() {
        return Err("set server <b>/<s> fqdn requires a FQDN.\n".to_owned());
    }
    let old = match (&it.server.config.resolvers, &it.server.config.address.host) {
        (Some(_), Host::Name(old, _)) => old,
        (Some(_), Host::Ip(_)) => "(null)",
        _ => {
            let text = "set server <b>/<s> fqdn failed because no resolution is configured.\n";
            return Err(text.to_owned());
        }
    };
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    if name.len() > 255 || !name.chars().all(is_valid) {
        return Ok(format!("invalid fqdn '{name}' by 'stats socket command'\n"));
    }
    if name == old {
        // The misspelling is HAProxy's.
        return Ok("no need to change the FDQN by 'stats socket command'\n".to_owned());
    }
    let ip = it.server.address().map(|at| at.ip());
    it.change(call, |server| server.rename(name, ip))?;
    let server = format!("{}/{}", it.proxy.config.name, it.server.config.name);
    Ok(format!("{server} changed its FQDN from {old} to {name} by 'stats socket command'\n"))
}

/// `set server … ssl`
fn set_ssl(call: &Call<'_>, it: &ServerArgument, wanted: &str) -> CommandResult {
    let on = match wanted {
        _ if it.server.config.added => {
            return Err("'set server <srv> ssl' not supported on dynamic servers\n".to_owned());
        }
        "on" => true,
        "off" => false,
        _ => return Err("'set server <srv> ssl' expects 'on' or 'off'.\n".to_owned()),
    };
    let Some(settings) = &it.server.config.tls else {
        return Err(
            "'set server <srv> ssl' cannot be set.  default-server should define ssl settings\n"
                .to_owned(),
        );
    };
    // Unusable settings would break every later certificate change, and the start of the next worker.
    if on {
        proxy_transport::tls::new_connector(settings).map_err(|error| error + "\n")?;
    }
    let version = call.generation.config.global.version;
    it.change(call, |server| server.switch_tls(on, version))?;
    Ok("server ssl setting updated.\n".to_owned())
}

/// `set server … addr`: changes only the server's address, with immediate effect.
fn set_address(
    call: &Call<'_>,
    it: &ServerArgument,
    wanted: &str,
    word: &str,
    port: &str,
) -> CommandResult {
    if wanted.is_empty() {
        let usage = "set server <b>/<s> addr requires an address and optionally a port.\n";
        return Err(usage.to_owned());
    }
    let is_terse = call.generation.config.global.version.has(haproxy_cfg::Change::AddressResponse);
    let signature = " by 'stats socket command'\n";
    // Clients take a response that mentions a change, or no need for one, as a success.
    let refuse = |why: &str| Ok(format!("{why}{}", if is_terse { "\n" } else { signature }));
    if it.server.config.instance().is_some() {
        return Err("This server follows a DNS record, which sets its address.\n".to_owned());
    }
    let Ok(ip) = address(wanted) else { return refuse(&format!("Invalid addr '{wanted}'")) };
    let old_port = it.server.port();
    // A signed port is an offset from the client's destination port, and is stored as 0 here.
    let offset = port.parse().ok().filter(|_| port.starts_with(['+', '-'])).map(Port::Offset);
    let new_port = match offset.map_or_else(|| port.parse::<u16>(), |_| Ok(0)) {
        _ if word != "port" => old_port,
        _ if offset.is_some_and(|offset| offset != it.server.config.address.port) => {
            return refuse("can't change <port> to a port map that differs from the 'server' line");
        }
        Ok(port) => port,
        Err(_) => return refuse(&format!("problem converting port '{port}' to an int")),
    };
    let mut now = it.server.address.write().unwrap_or_else(PoisonError::into_inner);
    let old_ip = now.map(|now| now.ip());
    let mut parts = Vec::new();
    if old_ip != Some(ip) {
        let old = old_ip.map_or_else(|| "(none)".to_owned(), |ip| ip.to_string());
        parts.push(format!("IP changed from '{old}' to '{ip}'"));
    } else if !is_terse {
        parts.push("no need to change the addr".to_owned());
    }
    if new_port != old_port {
        parts.push(format!("port changed from '{old_port}' to '{port}'"));
    } else if word == "port" && !is_terse {
        parts.push("no need to change the port".to_owned());
    }
    *now = Some(SocketAddr::new(ip, new_port));
    let mut overridden = lock(&it.server.overridden_address);
    *overridden = overridden.or(old_ip).filter(|before| *before != ip);
    drop((overridden, now));
    it.server.idle.clear();
    it.proxy.update_ring_key(&it.server);
    call.generation.process.overrides.follow_address(&call.generation, &it.proxy, &it.server);
    health::report_event(&call.generation, &it.proxy, &it.server, Event::Resolved(true), None);
    Ok(if parts.is_empty() { "nothing changed\n".to_owned() } else { parts.join(", ") + signature })
}
