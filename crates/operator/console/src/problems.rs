//! All problems of a node, with causes and remedies, worst first.

mod dns;
mod group;

use control::balancing::{Balancing, Health, Override, RealServer, VirtualServer};
use control::daemon::{RoleState, Status};
use control::drift::ChangedFiles;
use control::journal::{DIED, Entry, STOPPED, STOPPING};
use control::overview::{Kind, Problem, Weight};
use control::proxy::{Backend, Failures, Outage, PeerLink, ProxyStatus, ServedCertificate, Server};
use control::snapshot::{Announcement, AnnouncementState, Snapshot, State, Tracker};
use control::{Timestamp, journal, termination};
use diagnose::attention;
use sorting::Arrange as _;

pub(crate) use self::group::of_group;
use crate::server_name::plain;

/// Number of servers that a problem names.
const MAX_NAMES: usize = 3;

/// How long the crash of a worker is reported, in seconds.
const CRASH_SHOWN_FOR: f64 = 600.0;

/// Seconds after which a `peers` link counts as down. A peer that starts or reloads connects sooner.
const PEER_GRACE: u32 = 5;

/// The consequence of a backend without a server.
const CLIENTS_REJECTED: &str = "clients are rejected (HTTP clients get status 503)";

/// The subject of problems that concern a whole proxy.
pub const PROXY: &str = "haproxy";

/// The problems of a node.
pub fn of(status: &Status, now: Timestamp) -> Vec<Problem> {
    let mut found = Vec::new();
    daemon(status, &mut found);
    if let Some(snapshot) = &status.failover {
        failover(snapshot, &mut found);
    }
    if let Some(balancing) = &status.balancing {
        balancer(balancing, &mut found);
    }
    found.extend(of_proxies(&status.proxies, now));
    // The sort is stable, so problems of equal weight keep the order of the configuration.
    found.arrange_by_key(|problem| problem.weight);
    found
}

/// The problems of proxies.
pub fn of_proxies(proxies: &[ProxyStatus], now: Timestamp) -> Vec<Problem> {
    let mut found = Vec::new();
    for proxy in proxies {
        self::proxy(proxy, now, &mut found);
    }
    found.arrange_by_key(|problem| problem.weight);
    found
}

/// Certificates that have expired, and are still served to clients.
pub fn of_certificates(served: &[ServedCertificate], now: Timestamp) -> Vec<Problem> {
    let expired = |certificate: &ServedCertificate| {
        let until = u64::try_from(certificate.until).unwrap_or_default();
        let path = certificate.path.display().to_string();
        (until <= now.secs()).then(|| Problem {
            why: "clients that verify it refuse to connect".to_owned(),
            command: "standfast doctor".to_owned(),
            since: Some(Timestamp::from_micros(until * 1_000_000)),
            ..problem(Weight::Degraded, &path, "the certificate has expired")
        })
    };
    served.iter().filter_map(expired).collect()
}

/// Files that were changed, and not reloaded.
pub fn of_changed_files(changed: &ChangedFiles) -> Vec<Problem> {
    let programs = [
        ("", &changed.daemon, "standfast reload"),
        (PROXY, &changed.proxy, "systemctl reload standfast-proxy"),
    ];
    let weight = if changed.applying { Weight::Intended } else { Weight::Degraded };
    let changed = programs.into_iter().filter(|(_, files, _)| !files.is_empty());
    let problem = |(subject, files, command): (&str, &Vec<String>, &str)| Problem {
        kind: Some(Kind::NotReloaded),
        why: crate::drift::listed(files),
        remedy: format!("`standfast plan` shows the changes, and `{command}` applies them"),
        command: command.to_owned(),
        ..problem(weight, subject, "files were changed but not reloaded")
    };
    changed.map(problem).collect()
}

/// A proxy that has run since the machine booted, and is either unreachable without having been stopped, or was stopped
/// on a MASTER. `past` has the entries of the journals.
pub(crate) fn of_lost_proxy(status: &Status, past: &[Entry]) -> Option<Problem> {
    let events = || past.iter().rev().filter_map(|entry| Some((entry, entry.event()?)));
    let (present, _) = events().find(|(_, event)| event.time >= status.daemon.started)?;
    let of_proxy = events().filter(|(it, _)| it.role == journal::PROXY && it.boot == present.boot);
    let mut kinds = of_proxy.map(|(_, event)| event.kind.as_str());
    let was_stopped = match kinds.next()? {
        // Without a master, the journal writer stops when the serving process has died.
        STOPPED => kinds.next() != Some(DIED),
        last => last == STOPPING,
    };
    let command = "systemctl status standfast-proxy haproxy".to_owned();
    if was_stopped || !status.proxies.is_empty() {
        // On a BACKUP a notify script may have stopped it.
        let mut instances = status.failover.iter().flat_map(|snapshot| &snapshot.instances);
        let is_master = instances.any(|it| it.state == State::Master);
        return (is_master && status.proxies.iter().all(|it| it.stopping)).then(|| Problem {
            kind: Some(Kind::StoppedProxy),
            why: "clients are refused, unless another program listens on its ports".to_owned(),
            command,
            ..problem(Weight::Degraded, PROXY, "the proxy was stopped, and this node is MASTER")
        });
    }
    Some(Problem {
        kind: Some(Kind::LostProxy),
        why: "it exited unexpectedly, or its socket in /run/standfast was deleted".to_owned(),
        command,
        ..problem(Weight::Outage, PROXY, "the proxy cannot be reached")
    })
}

/// A recent crash of a worker of the running proxy. Only the journal has it: the new worker does not know of it.
pub(crate) fn of_crashed_proxy(past: &[Entry], now: Timestamp) -> Option<Problem> {
    let events = past.iter().rev().filter(|it| it.role == journal::PROXY).filter_map(Entry::event);
    let death = events.take_while(|it| it.kind != "started").find(|it| it.kind == DIED)?;
    (death.time.until(now) < CRASH_SHOWN_FOR).then(|| Problem {
        kind: Some(Kind::CrashedProxy),
        why: format!("{}; its connections were lost", death.message),
        command: "standfast events".to_owned(),
        since: Some(death.time),
        ..problem(Weight::Degraded, PROXY, "the proxy was restarted after a crash")
    })
}

fn problem(weight: Weight, subject: &str, what: impl Into<String>) -> Problem {
    Problem { weight, subject: subject.to_owned(), what: what.into(), ..Problem::default() }
}

fn daemon(status: &Status, found: &mut Vec<Problem>) {
    // Next to a proxy, the daemon may run only to serve the status page.
    if let Some(what) = status.daemon.idle_warning().filter(|_| status.proxies.is_empty()) {
        let command = "standfast check".to_owned();
        found.push(Problem { command, ..problem(Weight::Degraded, "", what) });
    }
    for role in status.daemon.roles.iter().filter(|role| role.name != "console") {
        let what = match role.state {
            RoleState::Running if role.crashes == 0 => continue,
            RoleState::Running => format!("the {} role was restarted after a crash", role.name),
            RoleState::Starting => format!("the {} role is starting", role.name),
            RoleState::Stopped => format!("the {} role is not running", role.name),
            RoleState::Silent => format!("the {} role does not respond", role.name),
        };
        let weight = match role.state {
            RoleState::Stopped | RoleState::Silent => Weight::Outage,
            _ => Weight::Degraded,
        };
        found.push(Problem {
            remedy: "the daemon's log shows the cause".to_owned(),
            command: "journalctl -u standfast -u keepalived -n 50".to_owned(),
            ..problem(weight, "", what)
        });
    }
    let nodes = [
        status.failover.as_ref().map(|snapshot| &snapshot.node),
        status.balancing.as_ref().map(|balancing| &balancing.node),
    ];
    if let Some(reason) = nodes.into_iter().flatten().find_map(|node| node.reload_refused.as_ref())
    {
        found.push(Problem {
            why: reason.clone(),
            remedy: "the previous configuration stays active; fix the file and reload".to_owned(),
            command: "standfast check".to_owned(),
            ..problem(Weight::Degraded, "", "the last reload was refused")
        });
    }
}

fn announcement(of: &Announcement, found: &mut Vec<Problem>) {
    let explain = format!("standfast explain {}", of.name);
    if let Some(reason) = &of.unheard {
        found.push(Problem {
            why: reason.clone(),
            remedy: "the announcement resumes automatically once that is fixed".to_owned(),
            command: "systemctl status frr".to_owned(),
            ..problem(Weight::Degraded, &of.name, "no router receives this node's announcement")
        });
    }
    let (weight, what, why, command) = if of.withdrawn_by_operator {
        let undo = format!("standfast handover {} --undo", of.name);
        (Weight::Intended, "withdrawn", "an operator withdrew it".to_owned(), undo)
    } else if of.state == AnnouncementState::Withdrawn {
        // Only the routers know whether other nodes serve the address.
        let why = of.faults.iter().chain(&of.waiting_for).cloned().collect::<Vec<_>>().join("; ");
        (Weight::Degraded, "not announced to the routers", why, explain)
    } else {
        return;
    };
    found.push(Problem { why, command, since: Some(of.since), ..problem(weight, &of.name, what) });
}

fn failover(snapshot: &Snapshot, found: &mut Vec<Problem>) {
    found.extend(attention::all(snapshot));
    snapshot.announcements.iter().for_each(|it| announcement(it, found));
    for instance in &snapshot.instances {
        let explain = format!("standfast explain {}", instance.name);
        if instance.state == State::Fault {
            let tracked = instance.priority.terms.iter().find_map(|term| {
                let is_tracked = |tracker: &&Tracker| {
                    (&tracker.kind, &tracker.name) == (&term.kind, &term.name)
                        && tracker.state == "down"
                };
                snapshot.trackers.iter().find(is_tracked).filter(|_| term.weight.is_none())
            });
            let detail = tracked.map(|it| it.detail.clone()).filter(|it| !it.is_empty());
            found.push(Problem {
                kind: Some(Kind::Fault),
                why: instance.faults.join("; "),
                remedy: detail.map(|it| format!("last result: {it}")).unwrap_or_default(),
                command: explain.clone(),
                since: Some(instance.since),
                // Only a comparison of all nodes shows whether another one serves.
                ..problem(
                    Weight::Degraded,
                    &instance.name,
                    format!("{} cannot take over", snapshot.node.router_id),
                )
            });
        }
        for item in instance.missing_addresses() {
            found.push(Problem {
                why: format!("{} could not be added to the interface", item.text),
                command: explain.clone(),
                since: Some(instance.since),
                ..problem(Weight::Outage, &instance.name, "MASTER without its address")
            });
        }
        for item in instance.missing_routing() {
            found.push(Problem {
                why: format!("{} could not be set", item.text),
                command: explain.clone(),
                since: Some(instance.since),
                ..problem(Weight::Degraded, &instance.name, "MASTER without a route or rule")
            });
        }
        if let Some(drain) = &instance.drain {
            found.push(Problem {
                why: diagnose::text::drain::progress(drain),
                command: format!("standfast handover {} --wait", instance.name),
                since: Some(drain.since),
                ..problem(Weight::Intended, &instance.name, "draining")
            });
        }
        if instance.handed_over {
            found.push(Problem {
                why: match instance.settings.nopreempt {
                    true => "it stays BACKUP until the master fails; with `nopreempt`, also after rejoining",
                    false => "it stays BACKUP until the master fails",
                }
                .to_owned(),
                command: format!("standfast handover {} --undo", instance.name),
                since: Some(instance.since),
                ..problem(Weight::Intended, &instance.name, "handed over")
            });
        }
    }
    for tracker in snapshot.trackers.iter().filter(|it| snapshot.lowers_a_priority(it)) {
        let what = match tracker.stopped {
            true => "the proxy was stopped".to_owned(),
            false => format!("the {} is down", tracker.noun()),
        };
        found.push(Problem {
            why: tracker.detail.clone(),
            remedy: format!("this lowers the priority of {}", snapshot.node.router_id),
            since: Some(tracker.since),
            ..problem(Weight::Degraded, &tracker.name, what)
        });
    }
    let notice = |text: &String| problem(Weight::Degraded, "", text.clone());
    found.extend(snapshot.notices.iter().map(notice));
}

fn balancer(balancing: &Balancing, found: &mut Vec<Problem>) {
    let ipvs = &balancing.ipvs;
    if balancing.lacks_ipvs() {
        found.push(Problem {
            why: ipvs.problem.clone().unwrap_or_default(),
            remedy: ipvs.remedy.clone().unwrap_or_default(),
            since: Some(ipvs.since),
            ..problem(Weight::Outage, "IPVS", "load balancing is unavailable")
        });
    }
    for refused in &ipvs.refused {
        found.push(Problem {
            why: refused.clone(),
            ..problem(Weight::Degraded, "IPVS", "the kernel refused a change")
        });
    }
    balancing.virtual_servers.iter().for_each(|server| virtual_server(server, found));
    let notice = |text: &String| problem(Weight::Degraded, "", text.clone());
    found.extend(balancing.notices.iter().map(notice));
}

fn virtual_server(of: &VirtualServer, found: &mut Vec<Problem>) {
    let is_down = |server: &&RealServer| server.state == Health::Down && server.order.is_none();
    let down: Vec<&RealServer> = of.real_servers.iter().filter(is_down).collect();
    let all = of.real_servers.len();
    let reason = down.first().map(|first| first.cause.clone()).unwrap_or_default();
    let command = format!("standfast explain {}", shell_word(&of.name));
    if of.state == Health::Down {
        let sorry = of.sorry_server.as_ref().filter(|sorry| sorry.active);
        let what = match down.len() {
            0 => "too few servers are available".to_owned(),
            down => format!("{down} of {all} servers are down"),
        };
        found.push(Problem {
            why: if reason.is_empty() { of.cause.clone() } else { reason },
            remedy: sorry
                .map(|it| format!("the sorry server {} is active", it.name))
                .unwrap_or_default(),
            command,
            since: Some(of.since),
            ..problem(Weight::Outage, &of.name, what)
        });
    } else if !down.is_empty() {
        found.push(Problem {
            why: reason,
            command,
            since: down.iter().map(|server| server.since).max(),
            ..problem(
                Weight::Degraded,
                &of.name,
                servers_down(all, &down.iter().map(|it| it.name.as_str()).collect::<Vec<_>>()),
            )
        });
    }
    let overridden = of
        .real_servers
        .iter()
        .filter(|server| matches!(server.order, Some(Override::Drain { .. } | Override::Disable)));
    for server in overridden {
        let what = match server.order {
            Some(Override::Drain { finished: true, .. }) => "is drained",
            Some(Override::Drain { .. }) => "is draining",
            _ => "is disabled",
        };
        found.push(Problem {
            // The name includes the protocol; otherwise it would select both the TCP and the UDP virtual server.
            command: format!("standfast server enable '{}' {}", of.name, shell_word(&server.name)),
            since: server.ordered,
            ..problem(Weight::Intended, &of.name, format!("{} {what}", plain(&server.name)))
        });
    }
}

/// A server's name as an argument in a shell.
fn shell_word(name: &str) -> String {
    let name = plain(name);
    if name.contains([' ', '[']) { format!("'{name}'") } else { name }
}

/// `2 of 12 servers are down: a, b`.
fn servers_down(all: usize, names: &[&str]) -> String {
    let named: Vec<_> = names.iter().take(MAX_NAMES).map(|name| plain(name)).collect();
    let named = named.join(", ");
    let more = names.len().saturating_sub(MAX_NAMES);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let verb = if names.len() == 1 { "is" } else { "are" };
    format!("{} of {all} servers {verb} down: {named}{more}", names.len())
}

fn proxy(proxy: &ProxyStatus, now: Timestamp, found: &mut Vec<Problem>) {
    if proxy.silent {
        found.push(Problem {
            // systemd shows such a proxy as `active (running)`.
            why: "the process exists, but is overloaded, hangs or was suspended (STAT T)"
                .to_owned(),
            command: "ps -o pid,stat,pcpu,wchan,cmd -C haproxy".to_owned(),
            ..problem(Weight::Outage, PROXY, "the proxy does not respond")
        });
    }
    if proxy.stopping {
        found.push(Problem {
            why: format!("{} connections are still open", proxy.connections),
            ..problem(Weight::Intended, PROXY, "the proxy is stopping")
        });
        return;
    }
    if proxy.stalled {
        found.push(Problem {
            why: "its clients get no response: it is blocked on disk I/O or in a script, or is overloaded"
                .to_owned(),
            remedy: "reload to start a new worker".to_owned(),
            command: format!("ps -L -o tid,stat,pcpu,wchan,comm -p {}", proxy.pid),
            ..problem(Weight::Outage, PROXY, "a proxy thread is stalled")
        });
    }
    if let Some(last) = proxy.exhausted.filter(|last| *last < RECENT_SECONDS) {
        found.push(Problem {
            why: format!(
                "{} connections are open; {last} s ago a new one could not be accepted",
                proxy.connections
            ),
            remedy: "raise the limit: LimitNOFILE= in the unit, ulimit-n in `global`".to_owned(),
            command: format!("prlimit --pid {} --nofile", proxy.pid),
            ..problem(Weight::Outage, PROXY, "the proxy has no file descriptors left")
        });
    }
    if let Some(reason) = &proxy.reload_refused {
        found.push(Problem {
            why: reason.clone(),
            remedy: "the previous configuration stays active; fix the file and reload".to_owned(),
            command: "standfast check".to_owned(),
            ..problem(Weight::Degraded, PROXY, "the last reload of the proxy was refused")
        });
    }
    found.extend(dns::of(proxy));
    found.extend(proxy.peers.iter().filter_map(|link| peer_link(link, now)));
    let is_full = proxy.maxconn.is_some_and(|most| proxy.connections >= most);
    if is_full {
        found.push(Problem {
            why: format!("{} connections are open, which is the limit (maxconn)", proxy.connections),
            remedy: "raise `maxconn` in `global`, or shorten the timeouts if connections stay open too long"
                .to_owned(),
            ..problem(Weight::Outage, PROXY, "no more connections are accepted")
        });
    }
    let needs_no_report = |state: &str| state == "OPEN" || state == "FULL" && is_full;
    for frontend in proxy.frontends.iter().filter(|it| !needs_no_report(&it.state)) {
        let (weight, what, remedy) = match frontend.state.as_str() {
            "FULL" => (Weight::Outage, "no more connections are accepted", "maxconn is reached"),
            _ => (Weight::Intended, "paused", "`enable frontend` on the stats socket resumes it"),
        };
        found.push(Problem { remedy: remedy.to_owned(), ..problem(weight, &frontend.name, what) });
    }
    for frontend in &proxy.frontends {
        failing(&frontend.name, &frontend.failures, now, found);
    }
    proxy.backends.iter().for_each(|backend| self::backend(backend, now, found));
    let frontends = proxy.frontends.iter().map(|it| (&it.name, &it.outage));
    let all = frontends.chain(proxy.backends.iter().map(|it| (&it.name, &it.outage)));
    found.extend(all.filter_map(|(name, it)| Some(outage(name, it.as_ref()?))));
}

fn peer_link(link: &PeerLink, now: Timestamp) -> Option<Problem> {
    let PeerLink { section, name, address, down_for, error } = link;
    let seconds = down_for.filter(|it| *it >= PEER_GRACE)?;
    let cause = if error.is_empty() { String::new() } else { format!(" ({error})") };
    let subject = format!("peers {section}");
    Some(Problem {
        kind: Some(Kind::PeersDown),
        why: format!("stick tables are not replicated{cause}"),
        remedy: format!(
            "check that the proxy runs on {name}, and that no firewall blocks {address}"
        ),
        since: Some(Timestamp::from_micros(
            now.micros.saturating_sub(u64::from(seconds) * 1_000_000),
        )),
        ..problem(Weight::Degraded, &subject, format!("the link to peer {name} is down"))
    })
}

/// Most requests of a frontend or backend fail.
fn outage(name: &str, outage: &Outage) -> Problem {
    let Outage { failed, among, seconds, status, ended } = outage;
    let cause = match termination::explain(ended) {
        _ if ended == "--" => format!("the server responds with status {status}"),
        Some(it) if *status == 0 => format!("{} ({ended}--)", it.summary),
        Some(it) => format!("{} (status {status}, {ended}--)", it.summary),
        None => format!("status {status}"),
    };
    Problem {
        kind: Some(Kind::FailingRequests),
        why: format!("{failed} of {among} in the last {seconds} s; {cause}"),
        command: "standfast tail".to_owned(),
        ..problem(Weight::Outage, name, "most requests fail")
    }
}

/// A failure counts as current for this many seconds.
const RECENT_SECONDS: u32 = 60;

/// Adds a problem for each notable kind of failed session.
fn failing(subject: &str, failures: &[Failures], now: Timestamp, found: &mut Vec<Problem>) {
    for it in failures {
        let Some(weight) = it.weight() else { continue };
        let since = now.micros.saturating_sub(u64::from(it.first) * 1_000_000);
        found.push(Problem {
            why: it.how_often(),
            remedy: it.hint().to_owned(),
            command: format!("standfast explain {subject}"),
            since: Some(Timestamp::from_micros(since)),
            ..problem(weight, subject, it.what())
        });
    }
}

fn backend(backend: &Backend, now: Timestamp, found: &mut Vec<Problem>) {
    // Without a usable server, sessions end as if one had refused them. That is reported below.
    let is_own = |it: &&Failures| it.ended != "SC";
    let own: Vec<Failures> = backend.failures.iter().filter(is_own).cloned().collect();
    failing(&backend.name, &own, now, found);
    for server in &backend.servers {
        failing(&format!("{}/{}", backend.name, server.name), &server.failures, now, found);
        found.extend(overridden(backend, server, now));
        found.extend(withdrawn_server(backend, server, now));
    }
    let is_down = |server: &&Server| server.state.starts_with("DOWN");
    // A server that was drained may be stopped.
    let is_wanted = |server: &&Server| server.overrides.state.is_none();
    let down: Vec<&Server> = backend.servers.iter().filter(is_down).filter(is_wanted).collect();
    let Some(last) = down.iter().min_by_key(|server| server.changed) else {
        return found.extend(withdrawn(backend));
    };
    let names: Vec<&str> = down.iter().map(|server| server.name.as_str()).collect();
    let all = backend.servers.len();
    let (weight, what, remedy) = match backend.state.as_str() {
        "DOWN" => {
            (Weight::Outage, format!("{} of {all} servers are down", down.len()), CLIENTS_REJECTED)
        }
        _ => (Weight::Degraded, servers_down(all, &names), ""),
    };
    // `DOWN 1/2`: its last check has passed.
    let why = match last.state.strip_prefix("DOWN ").and_then(|it| it.split_once('/')) {
        Some((passed, rise)) => {
            format!("{} is recovering: {passed} of {rise} checks have passed", last.name)
        }
        None => last.check.clone(),
    };
    // An override survives reloads and may be forgotten, and removing it would end the outage.
    let why =
        match backend.servers.iter().find(|it| !is_down(it) && !it.state.contains("resolution")) {
            Some(it) if backend.state == "DOWN" => {
                format!("{why}; {} is {}, weight {}", it.name, it.state, it.weight)
            }
            _ => why,
        };
    found.push(Problem {
        why,
        remedy: remedy.to_owned(),
        command: manual_check(backend, last),
        since: Some(last.since(now)),
        ..problem(weight, &backend.name, what)
    });
}

/// A server that has overrides from `standfast server`.
fn overridden(backend: &Backend, server: &Server, now: Timestamp) -> Option<Problem> {
    let records = || server.overrides.state.iter().chain(&server.overrides.weight);
    let record = records().next()?;
    let name = format!("{}/{}", backend.name, server.name);
    // Without times, so that all nodes report the same.
    let what = records().map(control::overrides::Override::origin).collect::<Vec<_>>().join("; ");
    Some(Problem {
        why: records().flat_map(|it| it.schedule(now)).collect::<Vec<_>>().join(", "),
        command: format!("standfast server enable {}", shell_word(&record.target.to_string())),
        since: Some(record.at),
        ..problem(Weight::Intended, &name, what)
    })
}

/// Why a server gets no new clients, unless that is an override, a failed check, DNS or the configuration.
pub(crate) fn withdrawal(server: &Server) -> Option<String> {
    let state = if server.state.starts_with("MAINT") { "in maintenance" } else { "drained" };
    let by = match server.withdrawn_by.as_str() {
        "command" => "through the runtime API or the statistics page",
        "agent" => "by its agent check or the runtime API",
        "track" => "with the server that it tracks",
        "check" => "because its health check asks for that",
        _ => return None,
    };
    Some(format!("{state} {by}"))
}

fn withdrawn_server(backend: &Backend, server: &Server, now: Timestamp) -> Option<Problem> {
    let what = withdrawal(server)?;
    let name = format!("{}/{}", backend.name, server.name);
    let remedy = match server.withdrawn_by.as_str() {
        "command" => format!("`set server {name} state ready` on the stats socket ends that"),
        _ => String::new(),
    };
    Some(Problem {
        remedy,
        command: format!("standfast explain {name}"),
        since: Some(server.since(now)),
        ..problem(Weight::Intended, &name, what)
    })
}

/// A backend without a usable server although no check fails: its servers are drained, in maintenance, have weight 0,
/// or their names do not resolve.
fn withdrawn(backend: &Backend) -> Option<Problem> {
    let first = backend.servers.first().filter(|_| backend.state == "DOWN")?;
    let unresolved = backend.servers.iter().find(|it| it.state.contains("resolution"));
    let has_clients =
        backend.failures.iter().any(|it| it.ended == "SC" && it.last < RECENT_SECONDS);
    // A spare backend may be in this state for months.
    let weight =
        if unresolved.is_some() || has_clients { Weight::Outage } else { Weight::Intended };
    let server = unresolved.unwrap_or(first);
    Some(Problem {
        why: format!("{} is {}, weight {}", server.name, server.state, server.weight),
        remedy: CLIENTS_REJECTED.to_owned(),
        command: format!("standfast explain {}", backend.name),
        ..problem(weight, &backend.name, "no server is available")
    })
}

/// A command that repeats a server's health check manually.
fn manual_check(backend: &Backend, server: &Server) -> String {
    match server.address.rsplit_once(':') {
        // The port may be open although the check fails, and the check's request is not published.
        _ if ["External", "Agent", "Layer7"].iter().any(|it| server.check.starts_with(it)) => {
            format!("standfast explain {}", backend.name)
        }
        Some((ip, port)) => format!("nc -zv {} {port}", ip.trim_matches(['[', ']'])),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use control::balancing::Ipvs;
    use control::overview::Weight::{Degraded, Intended, Outage};

    use super::*;

    fn reported(status: &Status) -> Vec<(Weight, String)> {
        let reported =
            |problem: Problem| (problem.weight, format!("{}: {}", problem.subject, problem.what));
        of(status, Timestamp::default()).into_iter().map(reported).collect()
    }

    #[test]
    fn reversed_tracker_that_is_down_is_not_reported() {
        for reverse in [false, true] {
            let term = serde_json::json!({"kind": "", "name": "", "state": "down", "adds": 0});
            let term = serde_json::from_value(term).unwrap();
            let mut instance = control::snapshot::Instance::default();
            instance.priority.terms.push(control::snapshot::Term {
                weight: Some(-30),
                reverse,
                ..term
            });
            let trackers = vec![Tracker { state: "down".into(), ..Tracker::default() }];
            let snapshot = Snapshot { instances: vec![instance], trackers, ..Snapshot::default() };
            let reported = reported(&Status { failover: Some(snapshot), ..Status::default() });
            assert_eq!(reported.iter().any(|(_, what)| what.ends_with("is down")), !reverse);
        }
    }

    #[test]
    fn proxy_is_lost_unless_it_was_stopped_or_the_machine_rebooted() {
        let now = Timestamp::default();
        let entry = |role: &str, boot: &str, kind: &str| Entry {
            number: 1,
            node: String::new(),
            role: role.into(),
            boot: boot.into(),
            up: now,
            address: None,
            peer: None,
            repeated: 0,
            public: true,
            what: journal::EntryContent::Event(::journal::event(
                now,
                control::Severity::Info,
                kind,
                String::new(),
            )),
        };
        let is_lost = |proxies, boot, kind| {
            let past = [entry(journal::PROXY, boot, kind), entry("failover", "this", "started")];
            of_lost_proxy(&Status { proxies, ..Status::default() }, &past).is_some()
        };
        assert!(is_lost(vec![], "this", "started"));
        assert!(!is_lost(vec![], "this", STOPPED));
        assert!(!is_lost(vec![], "earlier", "started"));
        assert!(!is_lost(vec![ProxyStatus::default()], "this", "started"));
        let past = [DIED, STOPPED].map(|kind| entry(journal::PROXY, "this", kind));
        assert!(of_lost_proxy(&Status::default(), &past).is_some());

        let has_crashed = |next, seconds: u64| {
            let past = ["started", DIED, next].map(|kind| entry(journal::PROXY, "this", kind));
            of_crashed_proxy(&past, Timestamp::from_micros(seconds * 1_000_000)).is_some()
        };
        assert!(has_crashed("restarted", 599));
        assert!(!has_crashed("restarted", 601));
        assert!(!has_crashed("started", 1));
    }

    #[test]
    fn certificate_is_a_problem_from_its_expiry_time() {
        let served = [-1, 100, 101]
            .map(|until| ServedCertificate { path: format!("{until}.pem").into(), until });
        let found = of_certificates(&served, Timestamp::from_micros(100_000_000));
        let subjects: Vec<_> = found.iter().map(|it| it.subject.as_str()).collect();
        assert_eq!(subjects, ["-1.pem", "100.pem"]);
    }

    #[test]
    fn recovering_server_reports_its_passed_checks() {
        let server = Server { name: "a".into(), state: "DOWN 1/2".into(), ..Server::default() };
        let web = Backend { servers: vec![server], ..Backend::default() };
        let mut found = Vec::new();
        backend(&web, Timestamp::default(), &mut found);
        assert_eq!(found[0].why, "a is recovering: 1 of 2 checks have passed");
    }

    #[test]
    fn an_outage_names_a_server_that_is_only_drained() {
        let server = |name: &str, state: &str| Server {
            name: name.into(),
            state: state.into(),
            ..Server::default()
        };
        let servers = vec![server("a", "DOWN"), server("b", "DRAIN")];
        let web = Backend { state: "DOWN".into(), servers, ..Backend::default() };
        let mut found = Vec::new();
        backend(&web, Timestamp::default(), &mut found);
        assert!(found[0].why.contains("b is DRAIN"), "{}", found[0].why);
    }

    #[test]
    fn a_drained_server_of_a_proxy_may_be_stopped() {
        let drain = serde_json::json!({"state": {
            "target": {"kind": "server", "backend": "app", "server": "b"},
            "action": {"do": "drain"}, "by": "root", "node": "lb1", "at": 0,
        }});
        let overrides = serde_json::from_value(drain).unwrap();
        let servers = vec![
            Server { state: "UP".into(), ..Server::default() },
            Server { state: "DOWN".into(), overrides, ..Server::default() },
        ];
        let app = Backend { state: "UP".into(), servers, ..Backend::default() };
        let mut found = Vec::new();
        backend(&app, Timestamp::default(), &mut found);
        assert_eq!(found.iter().map(|it| it.weight).collect::<Vec<_>>(), [Intended]);
    }

    #[test]
    fn outages_come_first() {
        let server = |name: &str, state: &str| Server {
            name: name.into(),
            state: state.into(),
            ..Server::default()
        };
        let backend = |name: &str, state: &str, servers| Backend {
            name: name.into(),
            state: state.into(),
            servers,
            ..Backend::default()
        };
        let backends = vec![
            backend("web", "UP", vec![server("a", "UP"), server("b", "DOWN 1/2")]),
            backend("api", "DOWN", vec![server("a", "DOWN")]),
            backend("ok", "UP", vec![server("a", "UP 1/3"), server("b", "no check")]),
            backend("dns", "DOWN", vec![server("a", "MAINT (resolution)")]),
            backend("spare", "DOWN", vec![server("a", "MAINT"), server("b", "DRAIN")]),
        ];
        let proxies = vec![ProxyStatus { backends, ..ProxyStatus::default() }];
        let expected = [
            (Outage, "api: 1 of 1 servers are down".to_owned()),
            (Outage, "dns: no server is available".to_owned()),
            (Degraded, "web: 1 of 2 servers is down: b".to_owned()),
            (Intended, "spare: no server is available".to_owned()),
        ];
        assert_eq!(reported(&Status { proxies, ..Status::default() }), expected);
    }

    #[test]
    fn port_test_is_suggested_only_for_layer_4_checks() {
        let command = |check: &str| {
            let address = "192.0.2.7:80".into();
            let server = Server { address, check: check.into(), ..Server::default() };
            manual_check(&Backend { name: "db".into(), ..Backend::default() }, &server)
        };
        assert_eq!(command("Layer4 timeout"), "nc -zv 192.0.2.7 80");
        assert_eq!(command("Layer7 wrong status"), "standfast explain db");
        assert_eq!(command("Agent reported: down"), "standfast explain db");
        assert_eq!(command("External check error"), "standfast explain db");
    }

    #[test]
    fn only_an_expired_certificate_is_a_problem() {
        let served = [("old.pem", 99), ("new.pem", 101)]
            .map(|(path, until)| ServedCertificate { path: path.into(), until });
        let found = of_certificates(&served, Timestamp::from_micros(100_000_000));
        assert_eq!(found.iter().map(|it| it.subject.as_str()).collect::<Vec<_>>(), ["old.pem"]);
    }

    #[test]
    fn a_peers_link_is_down_after_a_grace_period() {
        let reported = |down_for, stopping| {
            let (section, name) = ("pair".to_owned(), "lb2".to_owned());
            let peers = vec![PeerLink { section, name, down_for, ..PeerLink::default() }];
            let proxies = vec![ProxyStatus { peers, stopping, ..ProxyStatus::default() }];
            let reported = reported(&Status { proxies, ..Status::default() });
            reported.contains(&(Degraded, "peers pair: the link to peer lb2 is down".to_owned()))
        };
        assert!(reported(Some(5), false));
        assert!(!reported(None, false) && !reported(Some(4), false) && !reported(Some(5), true));
    }

    #[test]
    fn drained_server_is_an_intended_state() {
        let real = |name: &str, state, order| RealServer {
            name: name.into(),
            state,
            order,
            ..RealServer::default()
        };
        let drained = Some(Override::Drain { deadline_in: None, finished: true });
        let web = VirtualServer {
            name: "web".into(),
            state: Health::Up,
            real_servers: vec![real("a", Health::Down, drained), real("b", Health::Up, None)],
            ..VirtualServer::default()
        };
        let ipvs = Ipvs { available: true, ..Ipvs::default() };
        let balancing = Balancing { ipvs, virtual_servers: vec![web], ..Balancing::default() };
        let status = Status { balancing: Some(balancing), ..Status::default() };
        assert_eq!(reported(&status), [(Intended, "web: a is drained".to_owned())]);
    }
}
