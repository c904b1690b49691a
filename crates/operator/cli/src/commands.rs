//! Commands that use the API of a running daemon (`docs/api.md`). `status` and `explain` are here; the
//! others have their own files.

mod drift;
mod events;
mod explain_proxy;
mod handover;
mod recent;
mod server;
mod tail;
mod top;
mod upgrade;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use control::daemon::{Done, Found, Health, RoleState, Status};
use control::overview::{Kind, Nodes, Problem, Weight};
use control::proxy::NameMatches;
use control::snapshot::State;
use control::{Snapshot, Timestamp, proxies};
use diagnose::timeline::{EventFilter, Timeline};
pub(crate) use inspect::api::{Api, Error, Target, encoded};
use sorting::Arrange as _;

pub(crate) use self::events::events;
pub(crate) use self::handover::handover;
pub(crate) use self::recent::recent;
pub(crate) use self::server::run as server;
pub(crate) use self::tail::{TailFormat, tail};
pub(crate) use self::top::{TopFormat, top};
pub(crate) use self::upgrade::upgrade;

/// The timeout for a health check. Monitoring systems do not wait longer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long `status` waits for the journals, whose disk may hang, and for the other nodes.
const NODES_TIMEOUT: Duration = Duration::from_secs(4);

/// The output of `standfast status`.
pub(crate) struct Overview {
    pub(crate) text: String,
    /// Whether two nodes are MASTER, or reject each other's adverts.
    pub(crate) is_split: bool,
}

/// The output of `standfast status --json`.
#[derive(serde::Serialize)]
struct WithDrift<'a> {
    #[serde(flatten)]
    status: &'a Status,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    drift: Vec<Problem>,
}

fn nodes(api: &Api, limit: Duration) -> Result<Nodes, Error> {
    api.request("GET", "/v1/nodes", None::<&()>, limit)?.value(&[200])
}

/// `standfast status`.
pub(crate) fn status(api: &Api, json: bool) -> Result<Overview, Error> {
    let status: Status = api.read("/v1/status").map_err(|error| match error {
        error if error.is_daemon_absent() && !proxies::running().is_empty() => {
            let mut text = format!(
                "{error}\n\
                 The proxy is running: use `standfast doctor` for its problems and `standfast top` \
                 for its state\n"
            );
            write_problems(&mut text, &problems_without_daemon());
            Error::Refused(text.trim_end().to_owned())
        }
        error => error,
    })?;
    let is_split = status.failover.as_ref().is_some_and(Snapshot::is_split);
    let nodes = nodes(api, NODES_TIMEOUT);
    let text = match json {
        true => pretty(&WithDrift {
            status: &status,
            drift: nodes.iter().flat_map(drift::all).collect(),
        })?,
        false => overview(&status, nodes),
    };
    Ok(Overview { text, is_split })
}

/// `standfast status --check`: one line and an exit status, as monitoring systems expect them from a
/// plugin: 0 it works, 2 it does not, 3 the daemon does not respond.
pub(crate) fn check(api: &Api, health_only: bool) -> (String, u8) {
    let health: Result<Health, Error> = api
        .request("GET", "/v1/health", None::<&()>, HEALTH_TIMEOUT)
        .and_then(|response| response.value(&[200, 503]));
    let others = if health_only { Vec::new() } else { problems(api).unwrap_or_default() };
    let mut found: Vec<String> = (others.into_iter().filter(needs_operator))
        .map(|it| [it.subject, it.what, it.why].join(": ").trim_matches([':', ' ']).to_owned())
        .collect();
    match health {
        Ok(Health { healthy: true, .. }) if found.is_empty() => {
            return ("OK: this node is healthy\n".to_owned(), 0);
        }
        Err(error) if found.is_empty() => return (format!("UNKNOWN: {error}\n"), 3),
        Ok(health) => found = [health.problems, found].concat(),
        Err(_) => {}
    }
    (format!("CRITICAL: {}\n", found.join("; ")), 2)
}

/// Whether a problem is critical although `/v1/health` leaves it out. That check drives restarts and load balancers,
/// which would take every node out for a fault that all nodes share.
fn needs_operator(problem: &Problem) -> bool {
    match problem.kind {
        Some(Kind::FailingRequests | Kind::Unfit) => true,
        // Nothing depends on the clocks of the nodes.
        Some(Kind::OtherClock) => false,
        Some(kind) if kind.is_drift() => problem.weight != Weight::Intended,
        Some(Kind::LostProxy) => !inspect::host::runs_original_proxy(),
        _ => problem.weight == Weight::Outage && problem.subject == console::problems::PROXY,
    }
}

/// Whether a daemon responds, whatever its process name.
pub(crate) fn responds(api: &Api) -> bool {
    api.request("GET", "/v1/health", None::<&()>, HEALTH_TIMEOUT).is_ok()
}

/// All problems that this node's daemon and proxies report, worst first; then the drift in the group.
pub(crate) fn problems(api: &Api) -> Result<Vec<Problem>, Error> {
    match nodes(api, HEALTH_TIMEOUT) {
        Ok(nodes) => {
            let own = nodes.nodes.iter().take(1).flat_map(|it| it.problems.clone());
            Ok(own.chain(drift::of_others(&nodes)).collect())
        }
        // Proxies can run without the daemon.
        Err(Error::Connect { error, .. }) if error.kind() != io::ErrorKind::PermissionDenied => {
            Ok(problems_without_daemon())
        }
        Err(error) => Err(error),
    }
}

fn problems_without_daemon() -> Vec<Problem> {
    let status = Status { proxies: proxies::running(), ..Status::default() };
    let mut problems = console::problems::of(&status, now());
    problems.extend(console::problems::of_changed_files(&inspect::changed_files::of_proxies()));
    problems
}

fn overview(status: &Status, nodes: Result<Nodes, Error>) -> String {
    let mut out = String::new();
    match &status.failover {
        Some(snapshot) => out.push_str(&diagnose::text::status(snapshot, &local_time)),
        None => {
            let node = status.balancing.as_ref().map(|balancing| &balancing.node);
            let time = node.map_or(status.daemon.started, |node| node.config_time);
            out.push_str(&format!(
                "{}: {} (generation {}, loaded {})\n",
                node.map_or("standfast", |node| &node.router_id),
                status.daemon.config_file,
                status.daemon.config_generation,
                local_time(time)
            ));
        }
    }
    if let Some(balancing) = &status.balancing {
        if status.failover.is_some() {
            out.push('\n');
        }
        out.push_str(&diagnose::text::balancing::status(balancing));
    }
    if let Some(what) = status.daemon.idle_warning() {
        out.push_str(&format!("! {what}\n"));
    }
    for role in &status.daemon.roles {
        let name = &role.name;
        match role.state {
            RoleState::Silent => out.push_str(&format!("! the {name} role does not respond\n")),
            RoleState::Stopped => out.push_str(&format!("! the {name} role is not running\n")),
            RoleState::Running | RoleState::Starting => {}
        }
    }
    let nodes = nodes.unwrap_or_else(|error| {
        out.push_str(&format!("! drift was not checked: {error}\n"));
        Nodes::default()
    });
    write_proxy_problems(&mut out, status);
    if let Some(problem) = missing_proxy(&nodes, status).or_else(|| crashed_proxy(&nodes, status)) {
        diagnose::text::write_problem(&mut out, &problem, now());
    }
    for problem in drift::all(&nodes) {
        diagnose::text::write_problem(&mut out, &problem, now());
    }
    let full = inspect::host::full_folders();
    if let Some(first) = full.first() {
        let all = full.join(", ");
        out.push_str(&format!("! disk full: cannot write to {all}\n  > df -h {first}\n"));
    }
    out
}

/// The problem of a proxy that should be running, and is therefore missing from the status.
fn missing_proxy(nodes: &Nodes, status: &Status) -> Option<Problem> {
    if !status.proxies.is_empty() {
        return None;
    }
    // On a BACKUP a notify script may have stopped it.
    let mut instances = status.failover.iter().flat_map(|snapshot| &snapshot.instances);
    if instances.any(|it| it.state == State::Master)
        && let Some(service) = inspect::host::idle_proxy_service()
    {
        return Some(Problem {
            subject: console::problems::PROXY.to_owned(),
            what: "no proxy is running".to_owned(),
            why: format!("{service} is enabled, and this node is MASTER"),
            command: format!("journalctl -u {service} -n 50"),
            ..Problem::default()
        });
    }
    from_journals(nodes, Kind::LostProxy).filter(|_| !inspect::host::runs_original_proxy())
}

/// The problem of a worker that has crashed recently.
fn crashed_proxy(nodes: &Nodes, status: &Status) -> Option<Problem> {
    if status.proxies.iter().all(|proxy| proxy.silent) {
        return None;
    }
    from_journals(nodes, Kind::CrashedProxy)
}

fn from_journals(nodes: &Nodes, kind: Kind) -> Option<Problem> {
    nodes.nodes.first()?.problems.iter().find(|it| it.kind == Some(kind)).cloned()
}

/// Number of problems of the proxies in the overview.
const MAX_PROBLEMS: usize = 10;

fn write_proxy_problems(out: &mut String, status: &Status) {
    let mut all = console::problems::of_proxies(&status.proxies, now());
    all.retain(|it| !it.kind.is_some_and(Kind::is_drift));
    if status.proxies.iter().any(|proxy| !proxy.silent) {
        all.extend(console::problems::of_certificates(&proxies::certificates(), now()));
        all.arrange_by_key(|problem| problem.weight);
    }
    write_problems(out, &all);
}

fn write_problems(out: &mut String, all: &[Problem]) {
    for problem in all.iter().take(MAX_PROBLEMS) {
        diagnose::text::write_problem(out, problem, now());
    }
    if let Some(more @ 1..) = all.len().checked_sub(MAX_PROBLEMS) {
        out.push_str(&format!("! and {more} more: standfast top\n"));
    }
}

/// `standfast explain NAME`: a virtual router, a virtual server, real servers, or a part of a proxy.
pub(crate) fn explain(api: &Api, name: &str, json: bool) -> Result<String, Error> {
    if json {
        let found: Result<serde_json::Value, Error> =
            api.read(&format!("/v1/explain?name={}", encoded(name)));
        return match found {
            Ok(found) => pretty(&found),
            // A proxy may run without the daemon.
            Err(error) => {
                let mut named = NameMatches::find(&proxies::running(), name).ok_or(error)?;
                // The state is useful even without the requests.
                let _ = recent::complete(api, &mut named, name);
                pretty(&named)
            }
        };
    }
    // Only root gets the output of scripts.
    let status: Result<Status, Error> = match api.read("/v1/status/private") {
        Err(Error::Refused(_)) => api.read("/v1/status"),
        other => other,
    };
    let proxies = status.as_ref().map_or_else(|_| proxies::running(), |it| it.proxies.clone());
    let of_proxies = || {
        let state = explain_proxy::explain(&proxies, name, now(), &local_time)?;
        let requests = NameMatches::find(&proxies, name).map(|it| recent::explain(api, it, name));
        Some(state + &requests.unwrap_or_default())
    };
    let hangs = proxies.iter().any(|it| it.silent);
    let status = match status {
        Ok(status) => status,
        Err(error) if hangs && error.is_daemon_absent() => {
            return of_proxies().ok_or_else(|| Error::Refused(proxies::NOT_RESPONDING.to_owned()));
        }
        Err(error) => return of_proxies().ok_or(error),
    };
    // A virtual router can also be named by its address, with or without the port of a service.
    let ip = name.parse::<SocketAddr>().map_or_else(|_| name.to_owned(), |it| it.ip().to_string());
    let mut holders = status.failover.iter().flat_map(|snapshot| {
        let instances = snapshot.instances.iter().map(|it| (it.name.as_str(), &it.addresses));
        instances.chain(snapshot.announcements.iter().map(|it| (it.name.as_str(), &it.addresses)))
    });
    let holder = holders.find(|(_, addresses)| addresses.iter().any(|item| item.address() == ip));
    let name = holder.filter(|_| status.find(name).is_err()).map_or(name, |(name, _)| name);
    let text = match status.find(name) {
        Ok(Found::Instance(_) | Found::Announcement(_) | Found::Group(_)) => {
            status.failover.as_ref().and_then(|it| diagnose::text::explain(it, name, &local_time))
        }
        Ok(Found::Servers { .. }) => {
            let balancing = status.balancing.as_ref();
            balancing.and_then(|it| diagnose::text::balancing::explain(it, name, &local_time))
        }
        Err(reason) => {
            let of_proxy = match &*proxies {
                [] => {
                    "no proxy is running here, so its frontends, backends and servers were not \
                     searched"
                }
                _ if hangs => proxies::NOT_RESPONDING,
                _ => "the proxy has no frontend, backend or server with this name either",
            };
            let reason = || silent(&status).unwrap_or_else(|| format!("{reason}\n{of_proxy}"));
            return of_proxies().ok_or_else(|| Error::Refused(reason()));
        }
    };
    // A virtual router and a frontend often have the same name.
    let all: Vec<_> = [text, of_proxies()].into_iter().flatten().collect();
    Ok(all.join("\n"))
}

/// The message for a role that does not respond, if any. Its instances or servers cannot be looked up.
fn silent(status: &Status) -> Option<String> {
    let role = status.daemon.roles.iter().find(|role| role.state == RoleState::Silent)?;
    let name = &role.name;
    let consequence = if name == "failover" { ", so other nodes take over" } else { "" };
    Some(match role.pid {
        Some(pid) if sys::process::is_stopped(pid) => format!(
            "the {name} role is suspended: process {pid} was stopped by SIGSTOP or a \
             debugger{consequence}.\n\
             Resume it with kill -CONT {pid}"
        ),
        _ => format!(
            "the {name} role does not respond; see journalctl -u standfast -u keepalived -n 50"
        ),
    })
}

fn now() -> Timestamp {
    Timestamp::from_micros(u64::try_from(sys::clock::unix_now().as_micros()).unwrap_or_default())
}

/// `standfast timeline`, as the daemon reports it.
pub(crate) fn timeline(api: &Api, choice: &EventFilter) -> Result<String, Error> {
    let mut target = "/v1/timeline?".to_owned();
    for (name, time) in [("since", choice.since), ("until", choice.until)] {
        if let Some(time) = time {
            target.push_str(&format!("{name}={}&", time.micros as f64 / 1e6));
        }
    }
    if let Some(name) = &choice.name {
        target.push_str(&format!("name={}&", encoded(name)));
    }
    if choice.details {
        target.push_str("details=1");
    }
    let timeline: Timeline = api.read(target.trim_end_matches(['&', '?']))?;
    Ok(crate::timeline::text(&timeline))
}

fn done(done: Done) -> Result<String, Error> {
    Ok(done.message + "\n")
}

fn pretty(value: &impl serde::Serialize) -> Result<String, Error> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

fn local_time(time: Timestamp) -> String {
    sys::logging::local_time(time.secs())
}
