//! Builds the state of one server from its configuration.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use haproxy_cfg::model::server::{Host, Port, Server};
use proxy_io::lock::lock;
use proxy_select::health::{self, Health};
use proxy_select::select::Member;

use super::new_counters;
use crate::state::{ServerState, time};

/// A server in its initial state. From a `predecessor` it keeps the counters, and the TLS sessions if their settings
/// are equal.
pub fn new_server(line: &Arc<Server>, predecessor: Option<&ServerState>) -> ServerState {
    let address = initial_address(line);
    let mut health = Health::new(health_settings(line), time());
    let is_resolved = address.is_some() || !matches!(line.address.host, Host::Name(..));
    health.handle(health::Event::Resolved(is_resolved), time());
    ServerState {
        checks: Arc::default(),
        address: Arc::new(RwLock::new(address)),
        socket_file: match &line.address.host {
            Host::Unix(path) => path.metadata().ok().map(|it| (it.dev(), it.ino())),
            _ => None,
        },
        last_port: configured_port(line).into(),
        previous_address: OnceLock::new(),
        overridden_address: Mutex::default(),
        resolution: Mutex::default(),
        awaits_resolution: AtomicBool::default(),
        srv_target: Mutex::default(),
        health: Arc::new(Mutex::new(health)),
        counters: predecessor.map_or_else(new_counters, |old| Arc::clone(&old.counters)),
        idle: Arc::default(),
        tls: line.tls.as_ref().filter(|tls| tls.traffic).map(|tls| {
            let same = predecessor
                .filter(|old| old.config.tls.as_ref().is_some_and(|old| old.is_same(tls)));
            same.and_then(|old| old.tls.clone())
                .unwrap_or_else(|| proxy_transport::tls::new_connector(tls))
        }),
        config: Arc::clone(line),
    }
}

/// A server that keeps all of its state, although a command may have changed its settings.
pub(super) fn carry_over_server(line: &Arc<Server>, old: &Arc<ServerState>) -> Arc<ServerState> {
    if Arc::ptr_eq(&old.config, line) {
        return Arc::clone(old);
    }
    // After `set server … fqdn` the DNS results for the old name do not apply.
    let same_name = (host_name(&old.config) == host_name(line)).then_some(old);
    Arc::new(ServerState {
        checks: Arc::clone(&old.checks),
        address: Arc::clone(&old.address),
        socket_file: old.socket_file,
        last_port: old.last_port.load(Ordering::Relaxed).into(),
        previous_address: old.previous_address.clone(),
        overridden_address: Mutex::new(same_name.and_then(|old| *lock(&old.overridden_address))),
        resolution: Mutex::new(same_name.and_then(|old| *lock(&old.resolution))),
        srv_target: Mutex::new(lock(&old.srv_target).clone()),
        health: Arc::clone(&old.health),
        idle: Arc::clone(&old.idle),
        ..new_server(line, Some(old))
    })
}

fn host_name(server: &Server) -> Option<&str> {
    if let Host::Name(name, _) = &server.address.host { Some(name) } else { None }
}

/// Whether a name is that of SRV records, as `_http._tcp.example.com`.
pub fn is_srv_name(name: &str) -> bool {
    name.starts_with('_')
}

/// The address at the start. Port 0 means the client's destination port.
pub fn initial_address(server: &Server) -> Option<SocketAddr> {
    let ip = match &server.address.host {
        Host::Ip(ip) => *ip,
        // The port comes from the SRV records, or from the state of the previous process.
        Host::Name(name, _) if is_srv_name(name) => return None,
        Host::Name(_, ip) => (*ip)?,
        Host::Unix(_) | Host::Abstract(_) | Host::OriginalDestination => return None,
    };
    Some(SocketAddr::new(ip, configured_port(server)))
}

/// The configured port; 0: none.
pub fn configured_port(server: &Server) -> u16 {
    match server.address.port {
        Port::Fixed(port) => port,
        Port::Offset(_) => 0,
    }
}

/// A server's settings and health, as its pool needs them.
pub(super) fn member(server: &ServerState) -> Member {
    let config = &server.config;
    Member {
        id: config.id,
        key: server.ring_key(),
        weight: config.weight,
        backup: config.backup,
        // Without a larger `maxconn`, `minconn` is a fixed limit, which commands and agents change as a whole.
        maxconn: config.maxconn.max(config.minconn),
        minconn: if config.minconn < config.maxconn { config.minconn } else { 0 },
        maxqueue: config.maxqueue,
        usable: lock(&server.health).usable(),
    }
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
        track: server.track.as_ref().map(|(backend, server)| format!("{backend}/{server}").into()),
    }
}
