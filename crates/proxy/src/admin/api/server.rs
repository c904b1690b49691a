//! Commands on one server: state, weight, address, checks.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};

use balance::health::{Event, Order as HealthOrder, parse_weight};
use haproxy_cfg::model::server::{Host, Port, Server};
use proxy_core::state::{ProxyState, ServerState, Servers, World, health};
use proxy_io::lock::lock;

use super::command::{Answer, Call};
use super::limit::is_named;
use crate::admin::server_command::{self, Order};

/// The server that a command names.
pub(super) struct Named {
    /// The index of its proxy in the configuration.
    pub(super) at: usize,
    pub(super) proxy: Arc<ProxyState>,
    /// Its index in the proxy's servers.
    pub(super) place: usize,
    pub(super) server: Arc<ServerState>,
}

/// Finds `backend/server`, each by name or `#id`.
pub(super) fn find(call: &Call<'_>) -> Result<Named, String> {
    find_in(&call.world, call.word(0))
}

/// Like [`find`], for any argument.
pub(super) fn find_in(world: &World, word: &str) -> Result<Named, String> {
    let Some((backend, name)) = word.split_once('/').filter(|(_, name)| !name.is_empty()) else {
        return Err("Require 'backend/server'.\n".to_owned());
    };
    let found = world.proxies.iter().position(|proxy| {
        proxy.config.kind.is_backend() && is_named(backend, proxy.config.id, &proxy.config.name)
    });
    let at = found.ok_or("No such backend.\n")?;
    let proxy = &world.proxies[at];
    let place = proxy.servers.iter().position(|it| is_named(name, it.config.id, &it.config.name));
    let place = place.ok_or("No such server.\n")?;
    let server = Arc::clone(&proxy.servers[place]);
    Ok(Named { at, proxy: Arc::clone(proxy), place, server })
}

impl Named {
    fn obey(&self, call: &Call<'_>, order: HealthOrder) -> Answer {
        let world = &call.world;
        let leaves = matches!(order, HealthOrder::Maintain);
        server_command::carry_out(world, &self.proxy, &self.server, Order::Health(order));
        if leaves {
            self.server.idle.empty();
        }
        Ok(String::new())
    }

    /// Calls `act` with the locked pool and the server's index in it.
    fn in_pool<T>(&self, act: impl FnOnce(&mut Servers, usize) -> T) -> Option<T> {
        let mut pool = lock(&self.proxy.pool);
        let place = pool.find(self.place, |it| it.is(&self.server))?;
        Some(act(&mut pool, place))
    }

    fn weigh(&self, call: &Call<'_>, text: &str) -> Answer {
        if text.is_empty() {
            return Err("Require <weight> or <weight%>.\n".to_owned());
        }
        let weight = parse_weight(text, self.server.config.weight)?;
        let usual = self.server.config.weight;
        let mut is_news = false;
        let done = self.in_pool(|pool, place| {
            let possible = pool.takes_weight(weight, usual);
            if possible {
                let before = pool.usable();
                pool.set_weight(place, weight);
                is_news = pool.usable() != before;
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
        if is_news {
            health::align_backend(&call.world, &self.proxy, true);
        }
        Ok(String::new())
    }

    /// Changes the server's settings, overriding those from the file.
    fn change(&self, call: &Call<'_>, change: impl FnOnce(&mut Server)) -> Result<(), String> {
        let mut config = (*call.world.config).clone();
        let mut proxy = (*config.proxies[self.at]).clone();
        change(Arc::make_mut(&mut proxy.servers[self.place]));
        config.proxies[self.at] = Arc::new(proxy);
        call.change(config)
    }
}

/// `get weight`
pub(super) fn weight(call: &mut Call<'_>) -> Answer {
    let it = find(call)?;
    let now = it.in_pool(|pool, place| pool.member(place).map_or(0, |member| member.weight));
    Ok(format!("{} (initial {})\n", now.unwrap_or(0), it.server.config.weight))
}

/// `set weight`
pub(super) fn set_weight(call: &mut Call<'_>) -> Answer {
    find(call)?.weigh(call, call.word(1))
}

/// `set maxconn server`
pub(super) fn set_maxconn(call: &mut Call<'_>) -> Answer {
    let it = find(call)?;
    if call.word(1).is_empty() {
        return Err("Require <maxconn>.\n".to_owned());
    }
    let Ok(maxconn) = call.word(1).parse() else {
        return Err("maxconn string empty or preceded by garbage\n".to_owned());
    };
    it.in_pool(|pool, place| pool.set_maxconn(place, maxconn));
    it.proxy.serve_queue();
    Ok(String::new())
}

/// `disable server` and similar commands
pub(super) fn obey(call: &Call<'_>, order: HealthOrder) -> Answer {
    find(call)?.obey(call, order)
}

/// `enable health`
pub(super) fn enable_health(call: &mut Call<'_>) -> Answer {
    let it = find(call)?;
    match it.server.config.check.enabled {
        true => it.obey(call, HealthOrder::Check(true)),
        false => Err("Health check was not configured on this server, cannot enable.\n".to_owned()),
    }
}

/// `enable agent`
pub(super) fn enable_agent(call: &mut Call<'_>) -> Answer {
    let it = find(call)?;
    match it.server.config.check.agent {
        Some(_) => it.obey(call, HealthOrder::Agent(true)),
        None => Err("Agent was not configured on this server, cannot enable.\n".to_owned()),
    }
}

/// `shutdown sessions server`
pub(super) fn shutdown(call: &mut Call<'_>) -> Answer {
    let it = find(call)?;
    server_command::carry_out(&call.world, &it.proxy, &it.server, Order::Shutdown);
    Ok(String::new())
}

/// `set server`
pub(super) fn set(call: &mut Call<'_>) -> Answer {
    let it = find(call)?;
    let (value, version) = (call.word(2), call.world.config.global.written_for);
    let checked = || match it.server.config.check.enabled {
        true => Ok(()),
        false => Err("health checks are not enabled on this server\n"),
    };
    let wrong = |text: &str| Err(text.to_owned());
    let order = match (call.word(1), value) {
        ("weight", _) => return it.weigh(call, value),
        ("state", "ready") => HealthOrder::Ready,
        ("state", "drain") => HealthOrder::Drain,
        ("state", "maint") => HealthOrder::Maintain,
        ("state", _) => {
            return wrong("'set server <srv> state' expects 'ready', 'drain' and 'maint'.\n");
        }
        ("health", _) if it.server.config.track.is_some() => {
            return wrong("cannot change health on a tracking server.\n");
        }
        ("health", "up") => HealthOrder::Up,
        ("health", "stopping") => HealthOrder::Stopping,
        ("health", "down") => HealthOrder::Down,
        ("health", _) => {
            return wrong("'set server <srv> health' expects 'up', 'stopping', or 'down'.\n");
        }
        ("agent" | "agent-send", _) if it.server.config.check.agent.is_none() => {
            return wrong("agent checks are not enabled on this server.\n");
        }
        ("agent", "up") => HealthOrder::AgentUp,
        ("agent", "down") => HealthOrder::AgentDown,
        ("agent", _) => return wrong("'set server <srv> agent' expects 'up' or 'down'.\n"),
        ("addr", _) => return move_to(call, &it, value, call.word(3), call.word(4)),
        ("check-port", _) => {
            checked()?;
            let port = Some(port(value)?).filter(|port| *port > 0);
            it.change(call, |server| server.move_checks(port, server.check.address, version))?;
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
                server.move_checks(port.or(server.check.port), Some(address), version);
            })?;
            return Ok(String::new());
        }
        (word @ ("agent-addr" | "agent-port" | "agent-send"), _) => {
            return agent(call, &it, word, value);
        }
        ("fqdn", _) => return rename(call, &it, value),
        ("ssl", _) => return secure(call, &it, value),
        _ => {
            return wrong(
                "usage: set server <backend>/<server> addr | agent | agent-addr | agent-port | agent-send | \
                 check-addr | check-port | fqdn | health | ssl | state | weight\n",
            );
        }
    };
    it.obey(call, order)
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
fn agent(call: &Call<'_>, it: &Named, word: &str, value: &str) -> Answer {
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
fn rename(call: &Call<'_>, it: &Named, name: &str) -> Answer {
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
    let ip = it.server.address().map(|at| at.ip());
    it.change(call, |server| server.rename(name, ip))?;
    let server = format!("{}/{}", it.proxy.config.name, it.server.config.name);
    Ok(format!("{server} changed its FQDN from {old} to {name} by 'stats socket command'\n"))
}

/// `set server … ssl`
fn secure(call: &Call<'_>, it: &Named, wanted: &str) -> Answer {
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
        proxy_transport::tls::connecting(settings).map_err(|error| error + "\n")?;
    }
    let version = call.world.config.global.written_for;
    it.change(call, |server| server.switch_tls(on, version))?;
    Ok("server ssl setting updated.\n".to_owned())
}

/// `set server … addr`: changes only the server's address, with immediate effect.
fn move_to(call: &Call<'_>, it: &Named, wanted: &str, word: &str, port: &str) -> Answer {
    if wanted.is_empty() {
        let usage = "set server <b>/<s> addr requires an address and optionally a port.\n";
        return Err(usage.to_owned());
    }
    let Ok(ip) = address(wanted) else {
        return Ok(format!("Invalid addr '{wanted}' by 'stats socket command'\n"));
    };
    let old_port = it.server.port();
    let mut now = it.server.address.write().unwrap_or_else(PoisonError::into_inner);
    let old_ip = now.map(|now| now.ip());
    let mut said = if old_ip == Some(ip) {
        "no need to change the addr".to_owned()
    } else {
        let old = old_ip.map_or_else(|| "(none)".to_owned(), |ip| ip.to_string());
        format!("IP changed from '{old}' to '{ip}'")
    };
    let mut new_port = old_port;
    if word == "port" {
        // A signed port is an offset from the client's destination port, and is stored as 0 here.
        let offset = port.parse().ok().filter(|_| port.starts_with(['+', '-'])).map(Port::Offset);
        match offset.map_or_else(|| port.parse::<u16>(), |_| Ok(0)) {
            _ if offset.is_some_and(|offset| offset != it.server.config.address.port) => {
                said += ", can't change <port> to a port map that differs from the 'server' line";
            }
            Ok(same) if same == old_port => said += ", no need to change the port",
            Ok(other) => {
                said += &format!(", port changed from '{old_port}' to '{port}'");
                new_port = other;
            }
            Err(_) => said += &format!(", problem converting port '{port}' to an int"),
        }
    }
    *now = Some(SocketAddr::new(ip, new_port));
    let mut overruled = lock(&it.server.overruled);
    *overruled = overruled.or(old_ip).filter(|before| *before != ip);
    drop((overruled, now));
    it.server.idle.empty();
    it.proxy.follow_address(&it.server);
    health::tell(&call.world, &it.proxy, &it.server, Event::Resolved(true), None);
    Ok(format!("{said} by 'stats socket command'\n"))
}
