//! The rule of a reload: afterwards the proxy decides as HAProxy would after a reload of the same files. It keeps only
//! resources and observations whose key is unchanged.
//!
//! | state | after a reload | where |
//! |---|---|---|
//! | listeners, client connections, idle server connections, TLS sessions | kept if their settings are equal | `txn::migrate`, `ConnectSpec::eq`, `tls::sessions` |
//! | counters | kept by name | `build` |
//! | health and DNS results | kept by backend, name, address and check; checked again at once | `server` |
//! | changes by the runtime API or Lua, agent verdicts | reset, unless a state file supplies them | `build`, the control plane's `reload::finish` |
//! | stick tables | kept only with `peers` | `kept_tables` |
//! | running requests, queues, `maxconn` slots | finish in the old generation | `build`, `state::draining` |
//!
//! The control plane's `reload::changes` lists what a reload would reset.

#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, PoisonError};

use haproxy_cfg::model::server::{Host, Server};
use haproxy_cfg::model::{Config, Proxy};
use proxy_io::lock::lock;
use proxy_select::health::Event;

use super::{configured_port, is_srv_name, new_server, restore};
use crate::state::health::{sync_pool, tracked_view};
use crate::state::{Generation, ProxyState, Resolution, ServerState, TcpListeners, time};

/// What the servers of a new generation are built from, besides their configuration.
pub(crate) struct Reload<'a> {
    pub(crate) generation_id: u64,
    /// The state files of the new configuration.
    pub(crate) states: haproxy_cfg::States<'a>,
    /// The `mode tcp` listeners of the old generation.
    pub(crate) tcp_listeners: TcpListeners,
}

/// A server as it would start, with what is kept of the `old` one that had its backend and name. Returns its weight too.
pub(crate) fn server(
    proxy: &Proxy,
    line: &Arc<Server>,
    old: Option<(&ProxyState, &ServerState)>,
    reload: &Reload<'_>,
) -> (ServerState, u32) {
    let mut new = new_server(line, old.map(|(_, old)| old));
    let saved = reload.states.line(&proxy.name, &line.name);
    let mut weight = saved.and_then(|it| restore::apply(&new, it)).unwrap_or(line.weight);
    let Some((old_proxy, old)) = old else { return (new, weight) };
    weight = keep_resolution(&mut new, old).filter(|_| !line.ignores_weight).unwrap_or(weight);

    let is_same_address = new.address() == old.address()
        && (new.address().is_some() || line.address == old.config.address);
    let has_same_key =
        is_same_address && probe(proxy, line) == probe(&old_proxy.config, &old.config);
    new.checks = match has_same_key {
        true => Arc::clone(&old.checks),
        false => Arc::new(old.checks.for_other_check(reload.generation_id)),
    };
    let (mut health, before) = (lock(&new.health), lock(&old.health).clone());
    if !(has_same_key && !saved.is_some_and(restore::is_forced_down) && health.inherit(&before)) {
        *lock(&new.checks.check) = None;
    }
    *lock(&new.checks.agent) = None;
    health.skip_slow_start();
    health.inherit_time(&before);
    new.awaits_resolution.store(health.has_fast_rise(), Ordering::Relaxed);
    drop(health);

    // FastCGI connections, and tunnels through our own listeners, belong to the generation that made them.
    let is_bound =
        line.protocol.as_deref() == Some("fcgi") || reload.tcp_listeners.may_include(old);
    if is_same_address && !is_bound && pooling(proxy, &new) == pooling(&old_proxy.config, old) {
        new.idle = Arc::clone(&old.idle);
    }
    (new, weight)
}

/// Everything but the server's address that decides the result of its check.
fn probe<'a>(proxy: &'a Proxy, server: &'a Server) -> impl PartialEq + 'a {
    let source = server.source.as_ref().or(proxy.source.as_ref());
    (
        (server.check.probe_settings(), proxy.checks_of(server), proxy.timeouts.check),
        (&server.track, &server.tls, &server.send_proxy, &server.protocol),
        (source, server.socks4, &server.namespace),
    )
}

/// The settings that decide whether a connection to the server may be kept idle. `ConnectSpec` covers how it was made.
fn pooling(proxy: &Proxy, server: &ServerState) -> impl PartialEq + use<> {
    let line = &server.config;
    (server.socket_file, proxy.reuse, proxy.options.connection, line.pool_max, line.max_reuse)
}

/// Keeps the last DNS result if the old and new server do the same lookup. Returns the weight of an SRV record.
fn keep_resolution(new: &mut ServerState, old: &ServerState) -> Option<u32> {
    fn lookup(server: &Server) -> Option<impl PartialEq> {
        let Host::Name(name, _) = &server.address.host else { return None };
        let section = server.resolvers.as_ref()?;
        Some((name, configured_port(server), section, server.prefer_ipv4, &server.prefer_nets))
    }
    if lookup(&new.config) != lookup(&old.config) {
        return None;
    }
    let resolution = (*lock(&old.resolution))?;
    let is_record = matches!(&new.config.address.host, Host::Name(name, _) if is_srv_name(name));
    let (address, weight) = match resolution {
        Resolution::Address(at, weight) if is_record => (Some(at), weight),
        Resolution::Address(at, _) => (Some(SocketAddr::new(at.ip(), new.port())), None),
        Resolution::NoAddress => (None, None),
    };
    // This gives the server priority over a new one whose `init-addr` is the same address.
    new.previous_address = address.map(OnceLock::from).unwrap_or_default();
    *lock(&new.resolution) = Some(resolution);
    *lock(&new.srv_target) = lock(&old.srv_target).clone();
    *new.address.write().unwrap_or_else(PoisonError::into_inner) = address;
    lock(&new.health).handle(Event::Resolved(address.is_some()), time());
    weight
}

/// The names of the stick tables that a `peers` section shares, as `proxy` or `section/table`. A section that is
/// disabled, or does not name this node, shares nothing.
pub fn kept_tables(config: &Config) -> HashSet<Arc<str>> {
    let mut names = HashSet::new();
    for section in config.peers.iter().filter(|section| section.is_active()) {
        let own = section.tables.iter().map(|(name, _)| format!("{}/{name}", section.name).into());
        let owners = config.proxies.iter().filter(|proxy| {
            proxy.stick_table.as_ref().and_then(|it| it.peers.as_ref()) == Some(&section.name)
        });
        names.extend(own.chain(owners.map(|proxy| Arc::clone(&proxy.name))));
    }
    names
}

/// Gives tracking servers the state of those that they track, before the generation serves. No event is reported.
pub(crate) fn sync_tracking_servers(generation: &Generation) {
    let tracks = |server: &&Arc<ServerState>| server.config.track.is_some();
    let tracking: Vec<_> = generation.servers().filter(tracks).collect();
    // Each round reaches one more link of a chain.
    for _ in 0..tracking.len() {
        let mut has_changed = false;
        for server in &tracking {
            let Some(view) = tracked_view(generation, server) else { continue };
            let mut health = lock(&server.health);
            has_changed |= !health.handle(Event::Tracked(view), time()).is_empty();
            health.skip_slow_start();
        }
        if !has_changed {
            break;
        }
    }
    for proxy in generation.proxies.iter().filter(|it| it.servers.iter().any(|it| tracks(&it))) {
        sync_pool(proxy);
    }
}
