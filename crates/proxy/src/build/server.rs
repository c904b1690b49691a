//! One server from its line, and from the one that had its name until now.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, RwLock};

use balance::health::{self, Health};
use balance::select::Member;
use haproxy_cfg::model::server::{Host, Port, Server};

use super::new_counters;
use crate::afresh;
use crate::state::{Doubt, Entrances, ServerState, lock};
use crate::transaction::time;

/// Whether a line means the server that had its name until now. Programs that write files use `s1` for one machine after
/// the other: what checks and operators have said of the last one is not true of the next. And a server of `add server`
/// has not begun as a file says.
pub(crate) fn goes_on(old: &ServerState, server: &Server) -> bool {
    let is_same = server.renamed_from.is_some()
        || old.config.address == server.address
        || has_same_name(&old.config, server)
        || first_address(server).is_some_and(|at| old.address() == Some(at));
    is_same && old.config.added == server.added
}

/// Whether `set server … addr` has given a server to another machine than its line names. Controllers fill spare lines
/// in this way. The file that they reload has the last word, also where a line is what it was at the last reload.
pub(super) fn is_elsewhere(old: &ServerState, server: &Server) -> bool {
    let is_fixed = match server.address.host {
        Host::Ip(_) | Host::AsAsked => true,
        // Name servers may change its address, but only an order its port.
        Host::Name(ref name, _) if !is_service(name) && old.port() != first_port(server) => {
            return true;
        }
        // Nobody has followed that name: a reload is how it comes to mean another machine.
        Host::Name(_, Some(_)) => old.config.resolvers.is_none(),
        _ => false,
    };
    is_fixed && old.address() != first_address(server)
}

pub(super) fn server_state(
    server: &Arc<Server>,
    old: Option<&Arc<ServerState>>,
    lasts: bool,
    is_reload: bool,
    dealt: &HashSet<&str>,
    same_resolvers: &[&String],
    entrances: Option<&Entrances>,
) -> Arc<ServerState> {
    if let Some(same) = old.filter(|old| Arc::ptr_eq(&old.config, server)) {
        return Arc::clone(same);
    }
    let same_host =
        old.filter(|old| server.renamed_from.is_some() || has_same_name(&old.config, server));
    let port = same_host.map_or_else(|| first_port(server), |old| old.port());
    let first = || first_address(server).map(|at| SocketAddr::new(at.ip(), port));
    let is_dealt =
        matches!(&server.address.host, Host::Name(name, _) if dealt.contains(name.as_str()));
    // Who changes the section during an outage, as by a longer `hold`, counts on `init-addr`.
    let is_asked_anew =
        server.resolvers.as_ref().is_some_and(|it| !same_resolvers.contains(&it)) && !is_dealt;
    let doubt = old.filter(|_| is_reload && !lasts).and_then(|old| doubt_of(old, server));
    let goes_back = doubt.is_some() && !is_dealt && first().is_some();
    let undecided = same_host.and_then(|old| *lock(&old.chooses_anew));
    let address = match old.filter(|old| is_there(old, server, dealt)) {
        Some(old) if old.config.resolvers == server.resolvers && !goes_back => {
            old.address().or_else(|| first().filter(|_| is_asked_anew))
        }
        // That name servers do not know it says nothing when others are asked from now on.
        Some(old) => first().or_else(|| old.address()),
        None => first(),
    };
    let ordered = old.filter(|old| !is_reload && has_same_name(&old.config, server));
    let settings = health_settings(server);
    let health = match old {
        Some(old) => {
            let mut health = lock(&old.health);
            health.reconfigure(settings, time());
            if is_reload && !lasts {
                health.give_chance();
                old.checks.awaits_name.store(health.has_chance(), Ordering::Relaxed);
            }
            // Without `slowstart` nobody else would end a slow start that is under way.
            health.handle(health::Event::Tick, time());
            Arc::clone(&old.health)
        }
        None => Arc::new(Mutex::new(Health::new(settings, time()))),
    };
    // Without an address it gets no traffic from the first moment on; a reload may have found one.
    let has_place = address.is_some() || !matches!(server.address.host, Host::Name(..));
    lock(&health).handle(health::Event::Resolved(has_place), time());
    Arc::new(ServerState {
        checks: old.map_or_else(Arc::default, |old| Arc::clone(&old.checks)),
        address: RwLock::new(address),
        last_port: port.into(),
        former: old.map(|old| old.former.clone()).unwrap_or_default(),
        overruled: Mutex::new(ordered.and_then(|old| *lock(&old.overruled))),
        chooses_anew: Mutex::new(doubt.max(undecided).filter(|_| !goes_back)),
        target: Mutex::new(same_host.and_then(|old| lock(&old.target).clone())),
        health,
        counters: old
            .filter(|old| !(is_reload && afresh::is_held_elsewhere(old, address)))
            .map_or_else(new_counters, |old| Arc::clone(&old.counters)),
        idle: old
            .filter(|old| {
                keeps_connections(server) && entrances.is_none_or(|it| !it.may_include(old))
            })
            .map_or_else(Arc::default, |old| Arc::clone(&old.idle)),
        tls: server.tls.as_ref().filter(|tls| tls.traffic).map(|tls| {
            // Certificates are read anew only where settings changed, and sessions can go on.
            let same =
                old.filter(|old| old.config.tls.as_ref().is_some_and(|old| old.is_same(tls)));
            let same = same.and_then(|old| old.tls.clone());
            same.unwrap_or_else(|| crate::tls::connecting(tls))
        }),
        config: Arc::clone(server),
    })
}

/// Whether name servers may have given it the wrong address: its checks fail there, or its line prefers others now. No
/// answer would take it from one that is still answered.
fn doubt_of(old: &ServerState, server: &Server) -> Option<Doubt> {
    let health = lock(&old.health);
    let fails = health.is_checked() && !health.check().is_up();
    let prefers_others = old.config.prefer_ipv4 != server.prefer_ipv4
        || old.config.prefer_nets != server.prefer_nets;
    let doubt = if prefers_others { Doubt::PrefersOthers } else { Doubt::Fails };
    (server.resolvers.is_some() && (fails || prefers_others)).then_some(doubt)
}

/// Whether connections from before a change may serve on. The path of a unix socket may lead to another program by now,
/// while the old one still answers. And one of HTTP/2 outlives requests that time out: if it is dead, it gets ever more.
/// One of FastCGI logs by the old file, and occupies a process of the application even if no request can use it.
fn keeps_connections(server: &Server) -> bool {
    let may_speak_http2 = server.protocol.as_deref() == Some("h2")
        || server.tls.iter().flat_map(|tls| &tls.alpn).any(|name| name == b"h2");
    !matches!(server.address.host, Host::Unix(_))
        && !may_speak_http2
        && server.protocol.as_deref() != Some("fcgi")
}

/// Whether its line leads where the server is already: its port stays, which SRV records or an operator may have set. The
/// address of a name can be another one than at the last reload, since a file tells it.
fn is_there(old: &ServerState, server: &Server, dealt: &HashSet<&str>) -> bool {
    match &server.address.host {
        _ if old.config.address == server.address => true,
        Host::Name(name, ip) if has_same_name(&old.config, server) => {
            // That nobody knew the name while the file was read says nothing against its `resolvers`.
            let is_at = |ip| old.address().is_some_and(|at| at.ip() == ip);
            let is_dealt = server.resolvers.is_some() && dealt.contains(name.as_str());
            is_service(name) || is_dealt || ip.map_or(server.resolvers.is_some(), is_at)
        }
        _ => false,
    }
}

/// Names whose addresses `resolvers` have dealt out among several of these servers. The one address that is found while
/// the file is read cannot be that of all: states and cookies would belong to other machines after the next answer.
pub(super) fn dealt_names(servers: &[Arc<ServerState>]) -> HashSet<&str> {
    let mut firsts = HashMap::new();
    let followed = servers.iter().filter(|it| it.config.resolvers.is_some());
    let dealt = followed.filter_map(|it| {
        let Host::Name(name, _) = &it.config.address.host else { return None };
        let ip = it.address().map(|at| at.ip());
        (*firsts.entry(name).or_insert(ip) != ip).then_some(name.as_str())
    });
    dealt.collect()
}

/// Whether both lines have the same name of a host and the same port, whatever address was found for it.
fn has_same_name(before: &Server, now: &Server) -> bool {
    let (before, now) = (&before.address, &now.address);
    matches!((&before.host, &now.host), (Host::Name(old, _), Host::Name(new, _)) if old == new)
        && before.port == now.port
}

/// Whether a name is that of SRV records, as `_http._tcp.example.com`.
pub(crate) fn is_service(name: &str) -> bool {
    name.starts_with('_')
}

/// Where it is at the start; port 0: the one that the client asks.
pub(crate) fn first_address(server: &Server) -> Option<SocketAddr> {
    let ip = match &server.address.host {
        Host::Ip(ip) => *ip,
        // Its port is in the records, or in the state of the process before.
        Host::Name(name, _) if is_service(name) => return None,
        Host::Name(_, ip) => (*ip)?,
        Host::Unix(_) | Host::Abstract(_) | Host::AsAsked => return None,
    };
    Some(SocketAddr::new(ip, first_port(server)))
}

/// The port in the file; 0: none.
pub(crate) fn first_port(server: &Server) -> u16 {
    match server.address.port {
        Port::Fixed(port) => port,
        Port::Offset(_) => 0,
    }
}

/// What the pool is to know of a server. `now`: the server and its member until now; what an operator
/// set counts until the file says something else.
pub(super) fn member(server: &ServerState, now: Option<(&Arc<ServerState>, Member)>) -> Member {
    let config = &server.config;
    let usable = lock(&server.health).usable();
    let mut member = Member {
        id: config.id,
        key: server.ring_key(),
        weight: config.weight,
        backup: config.backup,
        // Without a `maxconn` above it `minconn` is a fixed limit, which orders and agents move as a whole.
        maxconn: config.maxconn.max(config.minconn),
        minconn: if config.minconn < config.maxconn { config.minconn } else { 0 },
        maxqueue: config.maxqueue,
        usable,
    };
    // What an agent set goes with it.
    let asked = |old: &Server| old.check.agent.is_some() && config.check.agent.is_none();
    if let Some((old, now)) = now.filter(|(old, _)| !asked(&old.config)) {
        let has_lost_records = is_weighed_by_records(&old.config) && !is_weighed_by_records(config);
        if old.config.weight == config.weight && !has_lost_records {
            member.weight = now.weight;
        }
        if (old.config.maxconn, old.config.minconn) == (config.maxconn, config.minconn) {
            (member.maxconn, member.minconn) = (now.maxconn, now.minconn);
        }
    }
    member
}

fn is_weighed_by_records(server: &Server) -> bool {
    !server.ignores_weight
        && matches!(&server.address.host, Host::Name(name, _) if is_service(name))
}

fn health_settings(server: &Server) -> health::Settings {
    let check = &server.check;
    health::Settings {
        check: check.enabled,
        rise: check.rise,
        fall: check.fall,
        interval: check.interval,
        fast: check.fast,
        down: check.down,
        agent: check.agent.as_ref().map(|agent| agent.interval),
        error_limit: server.error_limit,
        on_error: server.on_error,
        slow_start: server.slow_start,
        initial: server.initial,
        disabled: server.disabled,
        added: server.added,
        weight: server.weight,
        maxconn: server.maxconn.max(server.minconn),
        track: server.track.as_ref().map(|(backend, server)| format!("{backend}/{server}").into()),
    }
}
