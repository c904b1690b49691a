//! Commands on the process and on frontends: limits, counters, timeouts.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use haproxy_cfg::model::bind::Level;
use proxy_core::body::compress::CompressionLimits;
use proxy_core::state::{Counters, Generation, NO_CLIENTS, ProxyState};

use super::command::{Call, CommandResult, DENIED};
use crate::admin::watchers::Watchers;
use crate::pause;

/// Whether `word` refers to the proxy or server with this id (`#3`) or name.
pub(super) fn is_named(word: &str, id: u32, name: &str) -> bool {
    word.strip_prefix('#').map_or(word == name, |number| number.parse() == Ok(id))
}

/// The index of the frontend that `word` refers to.
fn frontend_index(generation: &Generation, word: &str) -> Option<usize> {
    proxy_index(generation, Generation::frontend_index, word)
}

/// The index of the backend that `word` refers to.
pub(super) fn backend_index(generation: &Generation, word: &str) -> Option<usize> {
    proxy_index(generation, Generation::backend_index, word)
}

/// Finds one of the proxies that `by_name` knows, by id (`#3`) or name.
fn proxy_index(
    generation: &Generation,
    by_name: fn(&Generation, &str) -> Option<usize>,
    word: &str,
) -> Option<usize> {
    let Some(number) = word.strip_prefix('#') else { return by_name(generation, word) };
    let index = generation.proxy_with_id(number.parse().ok()?)?;
    by_name(generation, &generation.proxies[index].config.name).filter(|found| *found == index)
}

/// The frontend that a call names. The error is the response to the client.
fn frontend(call: &Call<'_>) -> Result<Arc<ProxyState>, String> {
    match call.word(0) {
        "" => Err("A frontend name is expected.\n".to_owned()),
        name => {
            let index = frontend_index(&call.generation, name).ok_or("No such frontend.\n")?;
            Ok(Arc::clone(&call.generation.proxies[index]))
        }
    }
}

/// `disable frontend` and `enable frontend`
pub(super) fn pause(call: &Call<'_>, paused: bool) -> CommandResult {
    match frontend(call) {
        Ok(frontend) if frontend.config.binds.is_empty() => {
            let action = if paused { "disable" } else { "enable" };
            Err(format!("Frontend was previously shut down, cannot {action}.\n"))
        }
        Ok(frontend) if !pause::pause(&frontend, &call.generation, paused) => {
            let state = if paused { "disabled" } else { "enabled" };
            Ok(format!("All sockets are already {state}.\n"))
        }
        Ok(frontend) => {
            call.generation.process.extension::<Watchers>().notify();
            call.generation.log_pause(&frontend, paused);
            call.generation.process.events.report_pause(&frontend, paused);
            Ok(String::new())
        }
        Err(error) => Err(error),
    }
}

/// `shutdown frontend`: releases its sockets, so that another process can bind their addresses.
pub(super) fn shutdown_frontend(call: &mut Call<'_>) -> CommandResult {
    match frontend(call) {
        Ok(frontend) if frontend.config.is_shut_down => {
            Err("Frontend was already shut down.\n".to_owned())
        }
        Ok(frontend) => {
            let (name, sockets) =
                (&frontend.config.name, pause::sockets_of(&frontend, &call.generation));
            let closed = call.proxy.modify_config(&mut |config| {
                let all = config.proxies.iter_mut();
                for proxy in all.filter(|it| it.kind.is_frontend() && it.name == *name) {
                    let proxy = Arc::make_mut(proxy);
                    proxy.binds.clear();
                    proxy.is_shut_down = true;
                }
            });
            closed.map_err(|error| error + "\n")?;
            pause::shut_down(&frontend, &sockets);
            call.generation.process.events.report_shutdown(&frontend);
            Ok(String::new())
        }
        Err(error) => Err(error),
    }
}

/// `set maxconn frontend`
pub(super) fn maxconn_frontend(call: &mut Call<'_>) -> CommandResult {
    match frontend(call) {
        Ok(frontend) => match call.word(1).parse::<u32>() {
            Ok(NO_CLIENTS) => Err("Value out of range.\n".to_owned()),
            Ok(maxconn) => {
                frontend.maxconn.store(if maxconn == 0 { NO_CLIENTS } else { maxconn }, Relaxed);
                call.generation.process.connection_closed.notify_waiters();
                Ok(String::new())
            }
            Err(_) => Err("Integer value expected.\n".to_owned()),
        },
        Err(error) => Err(error),
    }
}

/// `set maxconn global`: cannot exceed the limit that the process started with.
pub(super) fn maxconn_global(call: &mut Call<'_>) -> CommandResult {
    let hard = call.generation.process.hard_maxconn.load(Relaxed);
    let hard = call.generation.config.global.maxconn.unwrap_or(hard).min(hard);
    match call.word(0).parse::<u32>() {
        Ok(0) => {
            call.generation.process.maxconn.store(hard, Relaxed);
            call.generation.process.connection_closed.notify_waiters();
            Ok(String::new())
        }
        Ok(maxconn) if maxconn <= hard => {
            call.generation.process.maxconn.store(maxconn, Relaxed);
            call.generation.process.connection_closed.notify_waiters();
            Ok(String::new())
        }
        Ok(_) => Err("Value out of range.\n".to_owned()),
        Err(_) => Err("Expects an integer value.\n".to_owned()),
    }
}

/// `set rate-limit`
pub(super) fn rate(call: &mut Call<'_>) -> CommandResult {
    let process = &call.generation.process;
    let limit = match (call.word(0), call.word(1)) {
        ("connections", "global") => &process.rate_limits[0],
        ("sessions", "global") => &process.rate_limits[1],
        ("ssl-sessions", "global") => &process.rate_limits[2],
        ("http-compression", "global") => &process.extension::<CompressionLimits>().max_rate,
        _ => {
            return Err("'set rate-limit' only supports :\n   \
                - 'connections global' to set the per-process maximum connection rate\n   \
                - 'sessions global' to set the per-process maximum session rate\n   \
                - 'ssl-sessions global' to set the per-process maximum SSL session rate\n   \
                - 'http-compression global' to set the per-process maximum compression speed in kB/s\n"
                .to_owned());
        }
    };
    let Ok(value) = call.word(2).parse() else {
        return Err("Expects an integer value.\n".to_owned());
    };
    limit.store(value, Relaxed);
    process.connection_closed.notify_waiters();
    Ok(String::new())
}

/// `set timeout cli`
pub(super) fn timeout(call: &mut Call<'_>) -> CommandResult {
    if call.word(0) != "cli" {
        return Err("'set timeout' only supports 'cli'.\n".to_owned());
    }
    let timeout = parse_duration(call.word(1), "s")?;
    if timeout.is_zero() {
        return Err("Invalid timeout value.\n".to_owned());
    }
    call.session.timeout = timeout;
    Ok(String::new())
}

/// Parses a duration. A bare number is in `default_unit`.
pub(super) fn parse_duration(text: &str, default_unit: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let Ok(number) = text[..digits].parse::<u64>() else {
        return Err("Expects an integer value.\n".to_owned());
    };
    Ok(match if digits == text.len() { default_unit } else { &text[digits..] } {
        "s" => Duration::from_secs(number),
        "ms" => Duration::from_millis(number),
        "us" => Duration::from_micros(number),
        "m" => Duration::from_secs(number.saturating_mul(60)),
        "h" => Duration::from_secs(number.saturating_mul(3600)),
        "d" => Duration::from_secs(number.saturating_mul(86400)),
        _ => return Err("Invalid timeout value.\n".to_owned()),
    })
}

/// `clear counters [all]`
pub(super) fn clear_counters(call: &mut Call<'_>) -> CommandResult {
    let all = call.word(0) == "all";
    if all && call.session.level < Level::Admin {
        return Err(DENIED.to_owned());
    }
    let process = &call.generation.process;
    for rate in [&process.connection_rate, &process.session_rate, &process.tls_rate] {
        rate.reset_max();
    }
    for proxy in &call.generation.proxies {
        let servers = proxy.servers.iter().map(|server| &server.counters);
        let sockets = proxy.listeners.iter().map(|socket| &socket.counters);
        for counters in [&proxy.front, &proxy.back].into_iter().chain(servers).chain(sockets) {
            clear(counters, all);
        }
        if all {
            proxy.outages.count.store(0, Relaxed);
            for checks in proxy.servers.iter().map(|server| &server.checks) {
                for count in [&checks.failures, &checks.traffic_failures, &checks.outages.count] {
                    count.store(0, Relaxed);
                }
            }
        }
    }
    Ok(String::new())
}

/// Resets the maximum values or, with `all`, everything except the current gauges.
fn clear(counters: &Counters, all: bool) {
    counters.sessions_max.store(counters.sessions.load(Relaxed), Relaxed);
    counters.queued_max.store(0, Relaxed);
    for rate in [&counters.session_rate, &counters.connection_rate, &counters.request_rate] {
        rate.reset_max();
    }
    for longest in &counters.times.longest {
        longest.store(0, Relaxed);
    }
    if !all {
        return;
    }
    let single = [
        &counters.sessions_total,
        &counters.bytes_in,
        &counters.bytes_out,
        &counters.denied_requests,
        &counters.denied_responses,
        &counters.request_errors,
        &counters.connect_errors,
        &counters.response_errors,
        &counters.retries,
        &counters.redispatches,
        &counters.selections,
        &counters.connections_total,
        &counters.requests_total,
        &counters.client_aborts,
        &counters.server_aborts,
        &counters.intercepted,
        &counters.denied_connections,
        &counters.denied_sessions,
        &counters.failed_rewrites,
        &counters.internal_errors,
        &counters.connects,
        &counters.reuses,
    ];
    let many = counters
        .responses
        .iter()
        .chain(&counters.compression)
        .chain(&counters.spliced)
        .chain(&counters.local_bytes)
        .chain(&counters.http_sessions)
        .chain(&counters.multiplexed_requests)
        .chain(&counters.cache)
        .chain(&counters.times.sums)
        .chain(&counters.tls);
    for counter in single.into_iter().chain(many) {
        counter.store(0, Relaxed);
    }
    counters.multiplexed.clear();
    counters.latency.clear();
    counters.last_session.store(-1, Relaxed);
}
