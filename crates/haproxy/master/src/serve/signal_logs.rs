//! Per-proxy messages that a signal triggers, written to standard error and to each proxy's log.

use std::sync::atomic::Ordering::Relaxed;

use proxy_admin::log::level;
use proxy_admin::state::{Counters, Generation, ProxyState};
use sample::inputs::ProcessView as _;

/// Logs that the frontends were paused or resumed.
pub(super) fn paused(generation: &Generation, paused: bool) {
    for front in generation.proxies.iter().filter(|it| it.config.kind.is_frontend()) {
        generation.log_pause(front, paused);
    }
}

/// Logs the start of the soft stop.
pub(super) fn stopped(generation: &Generation) {
    for proxy in &generation.proxies {
        let text = format!(
            "Proxy {} stopped (cumulated conns: FE: {}, BE: {}).",
            proxy.config.name,
            proxy.front.connections_total.load(Relaxed),
            total(&proxy.back)
        );
        log_to_both(generation, proxy, level::WARNING, &text);
    }
}

/// Logs that `hard-stop-after` has expired.
pub(super) fn hard_stopped(generation: &Generation) {
    let text = "soft-stop running for too long, performing a hard-stop.";
    log::warn!("{text}");
    generation.logger().process_event(&generation.config.global, level::WARNING, text);
    for proxy in &generation.proxies {
        if let remaining @ 1.. = proxy.front.sessions.load(Relaxed) {
            let name = &proxy.config.name;
            let text =
                format!("Proxy {name} hard-stopped ({remaining} remaining conns will be closed).");
            log_to_both(generation, proxy, level::WARNING, &text);
        }
    }
}

/// SIGHUP: logs the state and load of each server and proxy.
pub(super) fn dump_servers(generation: &Generation) {
    log::warn!("SIGHUP received, dumping servers states.");
    for proxy in &generation.proxies {
        let name = &proxy.config.name;
        let text = format!("SIGHUP received, dumping servers states for proxy {name}.");
        log_to_proxy(generation, proxy, level::NOTICE, &text);
        for server in &proxy.servers {
            let Some(snapshot) = generation.server(name, &server.config.name) else { continue };
            let text = format!(
                "SIGHUP: Server {name}/{} is {}. Conn: {} act, {} pend, {} tot.",
                server.config.name,
                if snapshot.up { "UP" } else { "DOWN" },
                snapshot.sessions,
                snapshot.queued,
                total(&server.counters)
            );
            log_to_both(generation, proxy, level::NOTICE, &text);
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
            queued_requests(generation, proxy),
            proxy.front.connections_total.load(Relaxed),
            total(&proxy.back)
        );
        log_to_both(generation, proxy, level::NOTICE, &text);
    }
}

/// Prints the memory usage. It has many lines, so it goes only to standard error.
pub(super) fn dump_memory(generation: &Generation) {
    crate::stderr::print(&proxy_admin::api::usage(generation));
}

/// Requests that wait for a server of this proxy.
fn queued_requests(generation: &Generation, proxy: &ProxyState) -> u32 {
    let snapshot = sample::inputs::ProcessView::proxy(generation, &proxy.config.name);
    snapshot.map_or(0, |snapshot| snapshot.queued)
}

fn total(counters: &Counters) -> u64 {
    counters.sessions_total.load(Relaxed)
}

/// Logs to standard error and to the proxy's log.
fn log_to_both(generation: &Generation, proxy: &ProxyState, level: u8, text: &str) {
    log::warn!("{text}");
    log_to_proxy(generation, proxy, level, text);
}

fn log_to_proxy(generation: &Generation, proxy: &ProxyState, level: u8, text: &str) {
    generation.logger().event(&proxy.config.logs, level, text);
}
