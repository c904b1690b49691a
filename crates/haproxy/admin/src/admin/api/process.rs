//! Commands that inspect the process itself. HAProxy dumps its internals here, for its developers. These cover the same
//! topics in readable form.

use std::fmt::Write as _;
use std::os::fd::AsRawFd as _;
use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::model::bind::Level;
use proxy_core::logger::level;
use proxy_core::state::Generation;
use proxy_transport::listen::address;

use super::command::{Call, CommandResult, DENIED};
use crate::admin::stats::name_servers;

/// `show profiling`
pub(super) fn profiling(call: &mut Call<'_>) -> CommandResult {
    Ok(proxy_io::profile::text(call.word(0) != "status"))
}

/// `set profiling`
pub(super) fn set_profiling(call: &mut Call<'_>) -> CommandResult {
    const EXPECTED: &str = "Expects a combination of either 'on', 'auto', 'off', 'lock', 'no-lock', \
        'memory' or 'no-memory'.\n";
    let settings = match call.word(0) {
        "tasks" if call.words.len() > 1 => &call.words[1..],
        "tasks" => return Err(EXPECTED.to_owned()),
        "memory" => return Err("Memory profiling not compiled in.\n".to_owned()),
        _ => return Err("Expects either 'tasks' or 'memory'.\n".to_owned()),
    };
    let mut is_on = None;
    for word in settings {
        match word.as_str() {
            "on" => is_on = Some(true),
            "auto" | "off" => is_on = Some(false),
            "no-lock" | "no-memory" => {}
            "lock" | "memory" => {
                return Err(format!("'{word}' is not available: Standfast profiles only time.\n"));
            }
            _ => return Err(EXPECTED.to_owned()),
        }
    }
    if let Some(is_on) = is_on {
        proxy_io::profile::set_enabled(is_on);
    }
    Ok(String::new())
}

/// `show resolvers`
pub(super) fn resolvers(call: &mut Call<'_>) -> CommandResult {
    let wanted = call.word(0);
    let all = &call.generation.config.resolvers;
    let shown: Vec<_> = all.iter().filter(|it| wanted.is_empty() || it.name == wanted).collect();
    if shown.is_empty() && !wanted.is_empty() {
        return Err("Can't find that resolvers section\n".to_owned());
    }
    let mut out = String::new();
    for section in shown {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "Resolvers section {}", section.name);
        for server in name_servers::all(&call.generation, |name| name == section.name) {
            let _ = writeln!(out, " nameserver {}:", server.name);
            for (what, number) in server.counters {
                let what = if what == "send_error" { "snd_error:" } else { &format!("{what}:") };
                let _ = writeln!(out, "  {what:<12} {number}");
            }
        }
    }
    Ok(out)
}

/// `show threads`
pub(super) fn threads(call: &mut Call<'_>) -> CommandResult {
    let connections = call.proxy.connections_per_thread();
    Ok((1..)
        .zip(connections)
        .map(|(number, count)| format!("  Thread {number:<3}: connections={count}\n"))
        .collect())
}

/// `show tasks`: only the header, since running tasks are not listed.
pub(super) fn tasks(call: &mut Call<'_>) -> CommandResult {
    let threads = call.proxy.connections_per_thread().len();
    Ok(format!(
        "Running tasks: 0 ({threads} threads)\n  function                     places     %    lat_tot   lat_avg\n"
    ))
}

/// `show libs`
pub(super) fn libraries(_: &mut Call<'_>) -> CommandResult {
    Ok(loaded_objects(true))
}

/// The files that are mapped into memory, one per line.
pub fn loaded_objects(with_addresses: bool) -> String {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let mut all: Vec<(u64, u64, &str)> = Vec::new();
    for line in maps.lines() {
        let range = line.split_once(' ').and_then(|(range, _)| range.split_once('-'));
        let number = |text: &str| u64::from_str_radix(text, 16).ok();
        let (Some((from, to)), Some(at)) = (range, line.find('/')) else { continue };
        let (Some(from), Some(to)) = (number(from), number(to)) else { continue };
        match all.last_mut().filter(|(.., path)| *path == &line[at..]) {
            Some(last) => last.1 = to,
            None => all.push((from, to, &line[at..])),
        }
    }
    let line = |(from, to, path)| match with_addresses {
        true => format!("{from:#018x}-{:#018x} ({:#09x}) {path}\n", to - 1, to - from),
        false => format!("{path}\n"),
    };
    all.into_iter().map(line).collect()
}

/// `debug dev log`: sends a message to the log targets of `global`.
pub(super) fn log_message(call: &mut Call<'_>) -> CommandResult {
    if !call.session.expert {
        return Err("This command is restricted to expert mode only.\n".to_owned());
    }
    let global = &call.generation.config.global;
    call.generation.logger().process_event(global, level::INFO, &call.words.join(" "));
    Ok(String::new())
}

/// `show ssl providers`
pub(super) fn providers(_: &mut Call<'_>) -> CommandResult {
    Ok("Loaded providers : \n\t- aws-lc\n".to_owned())
}

/// There are no trace sources. A dry run (`standfast try`) shows how a request is processed.
const NO_SOURCES: &str = "Supported trace sources and states (.=stopped, w=waiting, R=running) :\n";

const NO_SUCH_SOURCE: &str =
    "No such trace source: Standfast has none. Use 'standfast tail' or 'standfast try'.\n";

/// `show trace`
pub(super) fn show_trace(call: &mut Call<'_>) -> CommandResult {
    match call.word(0) {
        "" => Ok(NO_SOURCES.to_owned()),
        _ if call.session.level < Level::Operator => Err(DENIED.to_owned()),
        _ => Err(NO_SUCH_SOURCE.to_owned()),
    }
}

/// `trace`
pub(super) fn trace(call: &mut Call<'_>) -> CommandResult {
    match call.word(0) {
        "" => Ok(format!(
            "{NO_SOURCES} [.] 0          : not a source, will immediately stop all traces\n"
        )),
        "0" => Ok("All traces now stopped\n".to_owned()),
        _ => Err(NO_SUCH_SOURCE.to_owned()),
    }
}

/// `show activity`: totals, and the connections of each thread.
pub(super) fn activity(call: &mut Call<'_>) -> CommandResult {
    let connections = call.proxy.connections_per_thread();
    let process = &call.generation.process;
    let (each, total) =
        (connections.iter().map(ToString::to_string), connections.iter().sum::<u32>());
    let shown = match call.word(0).parse::<i64>().unwrap_or(-1) {
        -1 => Some(format!("{total} [ {} ]", each.collect::<Vec<_>>().join(" "))),
        0 => Some(total.to_string()),
        thread => (1..).zip(each).find(|(number, _)| *number == thread).map(|(_, count)| count),
    };
    let shown = shown.ok_or("Thread ID number must be between -1 and nbthread\n")?;
    Ok(format!(
        "threads: {}\nconnections: {shown}\naccepted: {}\nrequests: {}\n",
        connections.len(),
        process.connections_total.load(Relaxed),
        process.requests.load(Relaxed),
    ))
}

/// `show pools`
pub(super) fn memory(call: &mut Call<'_>) -> CommandResult {
    Ok(usage(&call.generation))
}

/// A summary of the process's memory usage.
pub fn usage(generation: &Generation) -> String {
    let idle = generation.proxies.iter().flat_map(|proxy| &proxy.servers);
    let idle: u32 = idle.map(|server| server.idle.count()).sum();
    let sessions = generation.process.connections.load(Relaxed);
    let peak = sys::memory::peak().map_or_else(|| "unknown".to_owned(), |peak| peak.to_string());
    format!(
        "Process memory:\n  - client connections : {sessions}\n  - idle server connections : {idle}\nTotal: {peak} bytes at most.\n"
    )
}

/// `show fd`: the listening sockets. Connections are listed by `show sess`.
pub(super) fn descriptors(call: &mut Call<'_>) -> CommandResult {
    let (flags, number): (Vec<_>, Vec<_>) =
        call.words.iter().partition(|word| !word.contains(|it: char| it.is_ascii_digit()));
    if flags.iter().any(|word| *word != "l") {
        return Err(
            "'show fd' lists only listeners ('l'). Use 'show sess' for connections.\n".to_owned()
        );
    }
    // The thread group in `<tgid>/<fd>` is ignored.
    let wanted = number.first().and_then(|word| word.rsplit('/').next()?.parse::<i32>().ok());
    let listeners = call.proxy.listeners();
    let mut out = String::new();
    for listener in listeners.iter() {
        let number = listener.socket.as_raw_fd();
        if wanted.is_some_and(|wanted| wanted != number) {
            continue;
        }
        let has = |binds: &[haproxy_cfg::model::bind::Bind]| {
            binds.iter().any(|bind| bind.endpoints.contains(&listener.endpoint))
        };
        let front = call.generation.proxies.iter().find(|proxy| has(&proxy.config.binds));
        let front = front.map_or("GLOBAL", |front| &front.config.name);
        let _ = writeln!(out, "{number:>7} : listener fe={front} {}", address(&listener.endpoint));
    }
    Ok(out)
}
