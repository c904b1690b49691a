//! Per-proxy messages that a signal triggers, written to standard error and to each proxy's log.

use std::sync::atomic::Ordering::Relaxed;

use proxy::log::level;
use proxy::state::{Counters, ProxyState, World};
use sample::inputs::ProcessView as _;

/// They take no new connections, or take them again.
pub(super) fn paused(world: &World, paused: bool) {
    for front in world.proxies.iter().filter(|it| it.config.kind.is_frontend()) {
        world.log_pause(front, paused);
    }
}

/// The soft stop has begun.
pub(super) fn stopped(world: &World) {
    for proxy in &world.proxies {
        let text = format!(
            "Proxy {} stopped (cumulated conns: FE: {}, BE: {}).",
            proxy.config.name,
            proxy.front.connections_total.load(Relaxed),
            total(&proxy.back)
        );
        tell(world, proxy, level::WARNING, &text);
    }
}

/// `hard-stop-after` is over.
pub(super) fn hard_stopped(world: &World) {
    let text = "soft-stop running for too long, performing a hard-stop.";
    log::warn!("{text}");
    world.logger().process_event(&world.config.global, level::WARNING, text);
    for proxy in &world.proxies {
        if let left @ 1.. = proxy.front.sessions.load(Relaxed) {
            let name = &proxy.config.name;
            let text =
                format!("Proxy {name} hard-stopped ({left} remaining conns will be closed).");
            tell(world, proxy, level::WARNING, &text);
        }
    }
}

/// How the servers are, and how busy everybody is.
pub(super) fn servers(world: &World) {
    log::warn!("SIGHUP received, dumping servers states.");
    for proxy in &world.proxies {
        let name = &proxy.config.name;
        let text = format!("SIGHUP received, dumping servers states for proxy {name}.");
        note(world, proxy, level::NOTICE, &text);
        for server in &proxy.servers {
            let Some(facts) = world.server(name, &server.config.name) else { continue };
            let text = format!(
                "SIGHUP: Server {name}/{} is {}. Conn: {} act, {} pend, {} tot.",
                server.config.name,
                if facts.up { "UP" } else { "DOWN" },
                facts.sessions,
                facts.queued,
                total(&server.counters)
            );
            tell(world, proxy, level::NOTICE, &text);
        }
        let (usable, unassigned) = match proxy.pool.lock() {
            Ok(pool) => (pool.usable(), pool.queued()),
            Err(_) => ((0, 0), 0),
        };
        let servers = match usable {
            _ if proxy.servers.is_empty() => "has no servers.".to_owned(),
            (0, 0) => "has no server available !".to_owned(),
            (active, backup) => {
                format!("has {active} active servers and {backup} backup servers available.")
            }
        };
        let text = format!(
            "SIGHUP: Proxy {name} {servers} Conn: act(FE+BE): {}+{}, {} pend ({unassigned} unass), \
             tot(FE+BE): {}+{}.",
            proxy.front.sessions.load(Relaxed),
            proxy.back.sessions.load(Relaxed),
            waiting(world, proxy),
            proxy.front.connections_total.load(Relaxed),
            total(&proxy.back)
        );
        tell(world, proxy, level::NOTICE, &text);
    }
}

/// What the memory is used for: for whoever started us alone, as they are many lines.
pub(super) fn memory(world: &World) {
    super::say::print(&proxy::api::usage(world));
}

/// Requests that wait for a server of this proxy.
fn waiting(world: &World, proxy: &ProxyState) -> u32 {
    let facts = sample::inputs::ProcessView::proxy(world, &proxy.config.name);
    facts.map_or(0, |facts| facts.queued)
}

fn total(counters: &Counters) -> u64 {
    counters.sessions_total.load(Relaxed)
}

/// For whoever started us, and for the readers of the proxy's log.
fn tell(world: &World, proxy: &ProxyState, level: u8, text: &str) {
    log::warn!("{text}");
    note(world, proxy, level, text);
}

fn note(world: &World, proxy: &ProxyState, level: u8, text: &str) {
    world.logger().event(&proxy.config.logs, level, text);
}
