//! Read-only commands.

use std::fmt::Write as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::Variables;
use haproxy_cfg::model::bind::{Bind, Endpoint, Level};
use haproxy_cfg::model::server::{Host, Instance};
use proxy_core::build::restore::{configured, configured_checks};
use proxy_core::build::{configured_port, is_srv_name};
use proxy_core::logger::Logger;
use proxy_core::state::{Generation, ProxyState, ServerState};
use proxy_io::lock::lock;
use proxy_select::Time;
use proxy_select::health::{Outcome, Verdict};
use proxy_transport::listen::address;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::command::{Call, CommandResult, DENIED};
use super::connection::{escape_controls, write};
use super::limit::backend_index;
use crate::admin::stats::name_servers;
use crate::admin::stats::object::{Selection, objects};
use crate::admin::stats::output::{self, OutputFormat};
use crate::admin::stats::view::PoolView;
use crate::running::Notices;

/// The output format that the arguments of `show info` and `show stat` request, and whether to add descriptions.
fn parse_format(words: &[String]) -> (OutputFormat, bool) {
    let has = |wanted: &str| words.iter().any(|word| word == wanted);
    let form = match (has("json"), has("typed")) {
        (true, _) => OutputFormat::Json,
        (false, true) => OutputFormat::Typed,
        (false, false) => OutputFormat::Plain,
    };
    (form, has("desc"))
}

/// `show info`
pub(super) fn info(call: &mut Call<'_>) -> CommandResult {
    let (form, with_description) = parse_format(call.words);
    let precise = call.words.iter().any(|word| word == "float");
    Ok(output::info(&call.generation, form, with_description, precise))
}

/// `show stat [domain {proxy|resolvers}] [{iid|proxy} type sid] …`
pub(super) fn statistics(call: &mut Call<'_>) -> CommandResult {
    let words = match call.words {
        [domain, name, rest @ ..] if domain == "domain" => match &**name {
            "proxy" => rest,
            "resolvers" => return Ok(name_servers::show(&call.generation, parse_format(rest).0)),
            _ => return Err("Invalid statistics domain.\n".to_owned()),
        },
        [domain] if domain == "domain" => return Err("Invalid statistics domain.\n".to_owned()),
        words => words,
    };
    let has = |wanted: &str| words.iter().any(|word| word == wanted);
    let mut selection = Selection {
        up: has("up"),
        no_maintenance: has("no-maint"),
        show_legends: call.session.level > Level::User,
        ..Selection::default()
    };
    if let [proxy, kinds, server, ..] = words {
        selection.proxy = match (proxy.parse::<i64>(), proxy.strip_prefix('#')) {
            (Ok(id), _) => u32::try_from(id).ok(),
            (_, Some(id)) => id.parse().ok(),
            _ => match call.generation.proxies.iter().find(|it| *it.config.name == **proxy) {
                Some(it) => Some(it.config.id),
                None => return Err("No such proxy.\n".to_owned()),
            },
        };
        // −1: all of them.
        selection.kinds = kinds.parse::<i64>().map_or(0, |kinds| (kinds & 0xff) as u8);
        selection.server = server.parse::<i64>().ok().and_then(|id| u32::try_from(id).ok());
    }
    let (form, with_description) = parse_format(words);
    let version = call.generation.config.global.version;
    Ok(output::objects(objects(&call.generation, &selection), version, form, with_description))
}

/// `dump stats-file`
pub(super) fn stats_file(call: &mut Call<'_>) -> CommandResult {
    Ok(crate::admin::stats::file::dump(&call.generation))
}

/// `show version`
pub(super) fn version(call: &mut Call<'_>) -> CommandResult {
    Ok(call.generation.config.global.version.with_standfast_version() + "\n")
}

/// `show backend`
pub(super) fn backends(call: &mut Call<'_>) -> CommandResult {
    let backends = call.generation.proxies.iter().filter(|proxy| proxy.config.kind.is_backend());
    Ok(backends.fold("# name\n".to_owned(), |out, proxy| out + &proxy.config.name + "\n"))
}

/// `show cache`
pub(super) fn caches(call: &mut Call<'_>) -> CommandResult {
    let caches = call.generation.config.caches.iter();
    Ok(caches.filter_map(|it| Some(call.generation.caches.get(&it.name)?.show())).collect())
}

/// `show cli level`
pub(super) fn level(call: &mut Call<'_>) -> CommandResult {
    Ok(format!("{}\n", call.session.level.word()))
}

/// `show cli sockets`
pub(super) fn sockets(call: &mut Call<'_>) -> CommandResult {
    Ok(list_sockets(&call.generation.config.global.api))
}

/// The response to `show cli sockets`.
pub fn list_sockets(binds: &[Bind]) -> String {
    let mut out = "# socket lvl processes\n".to_owned();
    for bind in binds {
        for endpoint in &bind.endpoints {
            let family = match endpoint {
                Endpoint::Ip(std::net::SocketAddr::V4(_)) => "ipv4@",
                Endpoint::Ip(std::net::SocketAddr::V6(_)) => "ipv6@",
                Endpoint::Unix(_) => "unix@",
                _ => "",
            };
            // Writing to a string cannot fail.
            let _ = writeln!(out, "{family}{} {} all", address(endpoint), bind.level.word());
        }
    }
    out
}

/// `show errors`
pub(super) fn errors(call: &mut Call<'_>) -> CommandResult {
    let (mut name, mut side) = (call.word(0), call.word(1));
    if matches!(name, "request" | "response") {
        (name, side) = ("", name);
    }
    // −1 selects all proxies, as does no name.
    if name == "-1" {
        name = "";
    }
    let proxies = &call.generation.proxies;
    let wanted = |proxy: &&Arc<ProxyState>| {
        name.is_empty() || *proxy.config.name == *name || proxy.config.id.to_string() == name
    };
    if !name.is_empty() && !proxies.iter().any(|proxy| wanted(&proxy)) {
        return Err("No such proxy.\n".to_owned());
    }
    let side = (!side.is_empty()).then_some(side == "response");
    Ok(proxy_core::state::errors::show(proxies.iter().filter(wanted), side))
}

/// `show env`
pub(super) fn environment(call: &mut Call<'_>) -> CommandResult {
    list_environment(&call.generation.config.environment, call.word(0))
}

/// The response to `show env`: the variable `wanted`, or all if that is empty.
///
/// # Errors
/// There is no such variable.
pub fn list_environment(variables: &Variables, wanted: &str) -> Result<String, String> {
    let all = variables.all(std::env::vars_os());
    let shown = all.iter().filter(|(name, _)| wanted.is_empty() || *name == wanted);
    let lines: String =
        shown.map(|(name, value)| format!("{}={}\n", name.display(), value.display())).collect();
    match lines.is_empty() && !wanted.is_empty() {
        true => Err("Variable not found\n".to_owned()),
        false => Ok(lines),
    }
}

/// Whether an argument of `show events` has this flag. Flags can be combined, as in `-nw`.
pub(super) fn has_flag(word: &str, flag: char) -> bool {
    word.starts_with('-') && word.contains(flag)
}

/// The byte that ends each event: NUL with `-0`.
fn terminator(words: &[String]) -> u8 {
    if words.iter().any(|word| word == "-0") { 0 } else { b'\n' }
}

/// `show events`: lists the log rings, or shows one.
pub(super) fn events(call: &mut Call<'_>) -> CommandResult {
    match call.word(0) {
        "" => {
            let head = "Supported events sinks are listed below. Add -0(zero), -w(wait), -n(new). Any key to stop.\n".to_owned();
            let names = call.generation.logger().rings();
            Ok(names
                .iter()
                .fold(head, |out, name| out + &format!("    {name:<10} : type=buffer\n")))
        }
        // Log lines contain client addresses, query strings and captured headers.
        _ if call.session.level < Level::Operator => Err(DENIED.to_owned()),
        _ if !call.words[1..]
            .iter()
            .all(|it| matches!(&**it, "-w" | "-n" | "-0" | "-nw" | "-wn")) =>
        {
            Err("unknown option\n".to_owned())
        }
        name => match call.generation.logger().ring(name, 0, terminator(call.words)) {
            // `-n`: skip the existing lines.
            Some(_) if call.words.iter().any(|word| has_flag(word, 'n')) => Ok(String::new()),
            Some((lines, _)) => Ok(String::from_utf8_lossy(&lines).into_owned()),
            None => Err("No such event sink\n".to_owned()),
        },
    }
}

/// `show events <ring> -w`: streams new lines of a ring until the client sends something or disconnects.
pub(super) async fn follow<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    logger: &Logger,
    words: &[String],
    timeout: Duration,
) -> io::Result<()> {
    let Some(name) = words.get(2) else { return Ok(()) };
    let end = terminator(words);
    let only_new = words.iter().any(|word| has_flag(word, 'n'));
    let mut next =
        if only_new { logger.ring(name, usize::MAX, end).map_or(0, |(_, next)| next) } else { 0 };
    loop {
        let notified = logger.ring_notify().notified();
        tokio::pin!(notified);
        notified.as_mut().enable();
        let Some((lines, after)) = logger.ring(name, next, end) else {
            return stream.write_all(b"No such event sink\n").await;
        };
        next = after;
        let lines = escape_controls(String::from_utf8_lossy(&lines).into_owned());
        write(stream, lines.as_bytes(), timeout).await?;
        tokio::select! {
            () = notified => {}
            _ = stream.read_u8() => return Ok(()),
        }
    }
}

/// `show startup-logs`
pub(super) fn startup(call: &mut Call<'_>) -> CommandResult {
    Ok(format!("{}\n", lock(&call.generation.process.extension::<Notices>().startup)))
}

/// `show schema json`: the schema of `show info json` and `show stat json`.
pub(super) fn schema(_: &mut Call<'_>) -> CommandResult {
    Ok(format!("{}\n", output::schema()))
}

/// The backend that the first argument names, or all backends without one.
fn selected_backends<'a>(call: &'a Call<'_>) -> Result<Vec<&'a ProxyState>, String> {
    let wanted = call.word(0);
    let proxies = &call.generation.proxies;
    if wanted.is_empty() {
        return Ok(proxies
            .iter()
            .map(|it| &**it)
            .filter(|it| it.config.kind.is_backend())
            .collect());
    }
    let index = backend_index(&call.generation, wanted).ok_or("Can't find backend.\n")?;
    Ok(vec![&proxies[index]])
}

/// The header of `show servers state` and of `server-state-file`.
pub(crate) const STATE_HEADER: &str = "# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state \
    srv_uweight srv_iweight srv_time_since_last_change srv_check_status srv_check_result srv_check_health \
    srv_check_state srv_agent_state bk_f_forced_id srv_f_forced_id srv_fqdn srv_port srvrecord srv_use_ssl \
    srv_check_port srv_check_addr srv_agent_addr srv_agent_port";

/// `show servers state`
pub(super) fn state(call: &mut Call<'_>) -> CommandResult {
    let proxies = selected_backends(call)?;
    let now = Time::from_millis(proxy_io::clock::tick());
    let mut out = format!("1\n{STATE_HEADER}\n");
    for proxy in proxies {
        for (index, server) in proxy.servers.iter().enumerate() {
            let view = PoolView::of_server(proxy, index);
            state_line(&mut out, proxy, server, address_and_port(server), view.own_weight, now);
        }
    }
    Ok(out)
}

/// Serializes the server states for the next process: see [`proxy_core::build::restore`].
pub(crate) fn states(generation: &Generation) -> String {
    let mut out = format!(
        "1\n{STATE_HEADER} configured own configured_port ordered_ssl backup checks host\n"
    );
    for proxy in &generation.proxies {
        out.extend(haproxy_cfg::publication_line(&proxy.config));
        let servers = proxy.servers.iter().enumerate();
        for (index, server) in servers.filter(|(_, it)| !it.config.is_removed()) {
            let view = PoolView::of_server(proxy, index);
            // An offset would be mistaken for a port set by a command.
            let at = (address_and_port(server).0, server.port().into());
            // Omit the time, which always changes.
            state_line(&mut out, proxy, server, at, view.own_weight, Time::default());
            out.pop();
            let own = lock(&server.health).own_bits();
            let port = configured_port(&server.config);
            let tls = u8::from(server.config.is_tls_overridden);
            let backup = u8::from(server.config.backup);
            let host = server.config.renamed_from.as_deref().unwrap_or("-");
            let checks =
                server.config.check.configured_address.map(|_| configured_checks(&server.config));
            let (checks, address) = (checks.as_deref().unwrap_or("-"), configured(&server.config));
            // Writing to a string cannot fail.
            let _ = writeln!(out, " {address} {own} {port} {tls} {backup} {checks} {host}");
        }
    }
    out
}

/// The address of a server, or a dash, and its port or offset. A negative offset is written as unsigned, as in HAProxy.
fn address_and_port(server: &ServerState) -> (String, u32) {
    let ip =
        server.address_without_client().map_or_else(|| "-".to_owned(), |at| at.ip().to_string());
    (ip, server.port_or_offset().cast_unsigned())
}

fn state_line(
    out: &mut String,
    proxy: &ProxyState,
    server: &ServerState,
    (ip, port): (String, u32),
    weight: u32,
    now: Time,
) {
    let config = &server.config;
    let health = lock(&server.health).clone();
    let (status, result) = lock(&server.checks.check).as_ref().map_or((1, 0), numbers);
    let (check, agent) = health.check_bits();
    // A server disabled in the configuration file is marked as paused, with or without checks.
    let check = check | if health.is_maintained() && health.admin() & 4 != 0 { 8 } else { 0 };
    // `_http._tcp.example.com` stands for the servers of an SRV record.
    let target = lock(&server.srv_target).clone();
    let target = target.filter(|host| !host.is_empty() && server.address().is_some());
    let (name, record) = match (&config.address.host, config.instance()) {
        (_, Some(Instance { target: Some(target), dns_name, .. })) => (&**target, &**dns_name),
        (_, Some(instance)) => (&*instance.dns_name, "-"),
        (Host::Name(name, _), _) if is_srv_name(name) => {
            (target.as_deref().unwrap_or("-"), &**name)
        }
        (Host::Name(name, _), _) => (&**name, "-"),
        _ => ("-", "-"),
    };
    let or_dash =
        |ip: Option<std::net::IpAddr>| ip.map_or_else(|| "-".to_owned(), |ip| ip.to_string());
    let agent_config = config.check.agent.as_ref();
    let tls = match &config.tls {
        _ if config.no_tls => -1,
        Some(tls) if tls.traffic => 1,
        _ => 0,
    };
    // Writing to a string cannot fail.
    let _ = writeln!(
        out,
        "{} {} {} {} {ip} {} {} {weight} {} {} {status} {result} {} {check} {agent} {} {} {name} {port} {record} {tls} \
         {} {} {} {}",
        proxy.config.id,
        proxy.config.name,
        config.id,
        config.name,
        health.state() as u8,
        health.admin(),
        config.weight,
        now.since(health.changed()).as_secs(),
        health.check().number(),
        u8::from(proxy.config.id_is_explicit),
        u8::from(config.id_is_explicit),
        config.check.port.unwrap_or(0),
        or_dash(config.check.address),
        or_dash(agent_config.and_then(|agent| agent.address)),
        agent_config.map_or(0, |agent| agent.port),
    );
}

/// HAProxy's codes for a check result: `srv_check_status`, `srv_check_result`.
fn numbers(verdict: &Verdict) -> (u8, u8) {
    let result = match verdict.status.outcome() {
        None => 1,
        Some(Outcome::Failed) => 2,
        Some(Outcome::Passed) => 3,
        Some(Outcome::Stopping) => 4,
    };
    (verdict.status.number(), result)
}

/// `show servers conn`
pub(super) fn connections(call: &mut Call<'_>) -> CommandResult {
    use std::sync::atomic::Ordering::Relaxed;
    let proxies = selected_backends(call)?;
    // Idle connections are counted for the process, not for each thread.
    let threads = call.proxy.connections_per_thread().len();
    let others = " 0".repeat(threads.saturating_sub(1));
    let is_extended =
        call.generation.config.global.version.has(haproxy_cfg::Change::ByteStatistics);
    let extra =
        |cell: &dyn std::fmt::Display| if is_extended { format!("{cell} ") } else { String::new() };
    let (served, private) = (extra(&"served"), extra(&"idle_sess"));
    let mut out = format!(
        "# bkname/svname bkid/svid addr port - purge_delay {served}used_cur used_max need_est {private}unsafe_nb \
         safe_nb idle_lim idle_cur idle_per_thr[{threads}]\n"
    );
    for proxy in proxies {
        for server in &proxy.servers {
            let config = &server.config;
            let (ip, port) = address_and_port(server);
            let (idle, used) = (server.idle.count(), server.counters.sessions.load(Relaxed));
            let (served, private) = (extra(&used), extra(&0));
            let _ = writeln!(
                out,
                "{}/{} {}/{} {ip} {port} - {} {served}{used} {max} {max} {private}0 {idle} {} {idle} {idle}{others}",
                proxy.config.name,
                config.name,
                proxy.config.id,
                config.id,
                config.pool_purge.as_millis(),
                config.pool_max,
                max = server.counters.sessions_max.load(Relaxed),
            );
        }
    }
    Ok(out)
}
