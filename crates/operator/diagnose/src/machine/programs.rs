//! Conflicting daemons, service units and scripts.

use std::net::SocketAddr;

use keepalived_conf::model::Tracks;

use super::snapshot::Program;
use super::{Complaint, HostSnapshot, Subject};

/// The service of each original program, and the Standfast service that replaces it.
const SERVICES: [(&str, &str); 2] = [("keepalived", "standfast"), ("haproxy", "standfast-proxy")];

/// The name of the proxy's service on this host.
pub(super) fn proxy_service(facts: &HostSnapshot) -> &'static str {
    // Only the original has an init script, and it starts either program.
    if facts.lacks_systemd {
        return "haproxy";
    }
    let mut proxies = facts.programs.iter().filter(|it| it.role == "haproxy");
    match proxies.clone().find_map(|it| it.service.as_deref()) {
        Some("haproxy") => return "haproxy",
        Some("standfast-proxy") => return "standfast-proxy",
        _ => {}
    }
    let is_ours = proxies.any(|it| it.is_ours);
    let is_enabled = |name| facts.enabled.contains(name);
    if is_enabled("standfast-proxy") || is_ours && !is_enabled("haproxy") {
        "standfast-proxy"
    } else {
        "haproxy"
    }
}

/// The shell command that applies a verb such as `reload` to a service.
pub(super) fn order(facts: &HostSnapshot, verb: &str, service: &str) -> String {
    match facts.lacks_systemd {
        true => format!("service {service} {verb}"),
        false => format!("systemctl {verb} {service}"),
    }
}

/// The VRRP daemon has exited, or was never started.
fn absent(facts: &HostSnapshot, found: &mut Vec<Complaint>) {
    let is_hidden = facts.unseen.iter().any(|(area, _)| *area == "programs");
    let service = ["standfast", "keepalived"].into_iter().find(|it| facts.enabled.contains(*it));
    let Some(service) = service.filter(|_| !is_hidden && !facts.daemon_answers) else { return };
    if facts.programs.iter().any(|it| it.role == "keepalived") {
        return;
    }
    // Debian's package enables the service even without a configuration, and systemd then skips it.
    if let Some(file) = facts.unwritten_file.as_ref().filter(|_| service == "keepalived") {
        found.push(
            Complaint::advice(
                "daemon-not-configured",
                format!("keepalived.service is enabled, but {} is missing or empty", file.display()),
                "This node cannot take over a virtual IP. If you use only the proxy, ignore this.",
            )
            .fix("for a virtual IP: write or restore keepalived.conf, then `systemctl start keepalived`"),
        );
    } else {
        found.push(
            Complaint::error(
                "daemon-does-not-run",
                format!("{service}.service is enabled, but not running"),
                "This node cannot take over a virtual IP. After a configuration error, the service is not \
                 restarted automatically.",
            )
            .fix(format!("journalctl -u {service} -n 50"))
            .fix(format!("standfast check && systemctl start {service}")),
        );
    }
}

/// A service that is running although its configuration file was deleted.
fn without_file(facts: &HostSnapshot, service: &str, found: &mut Vec<Complaint>) {
    let mut its_own = facts.programs.iter().filter(|it| it.service.as_deref() == Some(service));
    let Some(file) = its_own.find_map(|it| it.lost_file.as_ref()) else { return };
    found.push(
        Complaint::error(
            "configuration-gone",
            format!("{service}.service runs with {}, which no longer exists", file.display()),
            "The service will fail at its next start. Purging the Keepalived or HAProxy package deletes \
             this file; `dnf remove` renames it to .rpmsave.",
        )
        .fix("restore the file from the other node or a backup")
        .fix("standfast check"),
    );
}

/// Standfast's unit also starts with an empty file, which a full disk or a failed deployment can leave.
fn idle(subject: &Subject<'_>, found: &mut Vec<Complaint>) {
    let Subject { facts, model, .. } = *subject;
    let Some(file) = &facts.unwritten_file else { return };
    let has_work = !(model.vrrp.is_empty()
        && model.virtual_servers.is_empty()
        && model.announcements.is_empty());
    // A deleted file is reported separately.
    let is_gone = facts.programs.iter().any(|it| it.lost_file.is_some());
    // Keepalived's default path for its file depends on how it was built.
    let mut ours = facts.programs.iter().filter(|it| it.is_ours);
    let runs = ours.any(|it| matches!(it.service.as_deref(), Some("standfast" | "keepalived")));
    if runs && !has_work && !is_gone {
        found.push(
            Complaint::warning(
                "configuration-empty",
                format!("the daemon is running, but {} is empty", file.display()),
                "Once the daemon starts with this file, the node cannot take over a virtual IP.",
            )
            .fix("restore the file from the other node or a backup, then reload"),
        );
    }
}

/// A new version is installed, but the old one is still running.
fn outdated(facts: &HostSnapshot, role: &str, found: &mut Vec<Complaint>) {
    let mut ours = facts.programs.iter().filter(|it| it.role == role && it.is_ours).peekable();
    // After an upgrade the old worker may still be finishing its last requests.
    if ours.peek().is_none() || !ours.all(|it| it.is_replaced) {
        return;
    }
    let (daemon, command) = match role {
        "haproxy" => ("the proxy", order(facts, "reload", proxy_service(facts))),
        _ => ("the daemon", "standfast upgrade".to_owned()),
    };
    found.push(
        Complaint::warning(
            "old-version-runs",
            format!("{daemon} is running a different version than the installed one"),
            "The installed update is not running yet. You can switch to it without downtime.",
        )
        .fix(command),
    );
}

/// The process of the original program that conflicts with Standfast; `first` is any of its processes. A HAProxy that
/// listens on other addresses, such as a database's, is no conflict, and neither is a Keepalived with other addresses.
fn rival<'a>(subject: &Subject<'a>, first: &'a Program) -> Option<&'a Program> {
    let facts = subject.facts;
    if first.role == "keepalived" && !subject.model.vrrp.is_empty() {
        let mut theirs = facts.programs.iter().filter(|it| it.role == first.role && !it.is_ours);
        return theirs
            .find(|it| it.named.is_empty() || it.named.iter().any(|ip| subject.is_virtual(*ip)));
    }
    let of = |is_ours| {
        let all =
            facts.programs.iter().filter(move |it| it.role == "haproxy" && it.is_ours == is_ours);
        all.flat_map(|program| program.listens.iter().map(move |at| (program, at)))
    };
    if first.role != "haproxy" || of(true).next().is_none() || of(false).next().is_none() {
        return Some(first);
    }
    let is_shared = |one: &SocketAddr, other: &SocketAddr| {
        let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
        one.port() == other.port() && (is_any || one.ip() == other.ip())
    };
    let shared = of(false).find(|(_, at)| of(true).any(|(_, ours)| is_shared(at, ours)));
    shared.map(|(program, _)| program)
}

/// Keepalived runs with a file that tracks the proxy only with `track_proxy`.
fn untracked(subject: &Subject<'_>, found: &mut Vec<Complaint>) {
    let relies =
        |it: &Tracks| !it.proxies.is_empty() && it.scripts.is_empty() && it.processes.is_empty();
    let original = subject.facts.original_daemon().and_then(|it| rival(subject, it));
    if original.is_some() && subject.model.tracks().any(relies) {
        found.push(
            Complaint::error(
                "track-proxy-ignored",
                "Keepalived is running here and ignores `track_proxy`",
                "When the proxy dies, this node keeps the virtual IP, and clients are refused.",
            )
            .fix("while you run Keepalived, use a vrrp_script with `pidof haproxy`"),
        );
    }
}

/// Whether a daemon runs as this service.
fn serves(facts: &HostSnapshot, service: &str) -> bool {
    facts.programs.iter().any(|it| it.service.as_deref() == Some(service))
}

/// A script that was changed to check Standfast's service during a migration, while the proxy runs as haproxy.service.
fn misdirected(subject: &Subject<'_>, found: &mut Vec<Complaint>) {
    if !serves(subject.facts, "haproxy") || serves(subject.facts, "standfast-proxy") {
        return;
    }
    let tracked = subject.model.tracks().flat_map(|it| &it.scripts);
    for check in tracked.filter_map(|it| subject.model.script(&it.name.text)) {
        let line = check.script.words.join(" ");
        let names = |service: &str| {
            let mut words = line.split([' ', '\t', ';', '|', '&', '>', ')']);
            words.any(|word| word.trim_end_matches(".service") == service)
        };
        if names("standfast-proxy") && !names("haproxy") {
            found.push(
                Complaint::error(
                    "checks-another-service",
                    "a vrrp_script checks standfast-proxy.service, but the proxy runs as haproxy.service",
                    "The check fails although the proxy works. If this happens on all nodes, the virtual \
                     IP may be lost.",
                )
                .fix("in keepalived.conf: `systemctl is-active haproxy standfast-proxy`, which accepts \
                     either; then reload"),
            );
            return;
        }
    }
}

pub(super) fn rivals(subject: &Subject<'_>, found: &mut Vec<Complaint>) {
    let facts = subject.facts;
    absent(facts, found);
    idle(subject, found);
    untracked(subject, found);
    misdirected(subject, found);
    for (original, own) in SERVICES {
        without_file(facts, original, found);
        without_file(facts, own, found);
        outdated(facts, original, found);
        let running = |is_ours| {
            facts.programs.iter().find(move |it| it.role == original && it.is_ours == is_ours)
        };
        if let (Some(theirs), Some(ours)) = (running(false), running(true))
            && let Some(theirs) = rival(subject, theirs)
        {
            let why = if original == "keepalived" {
                "If both manage the same addresses, they undo each other's changes. Check Keepalived's \
                 configuration before you stop it: addresses that only it manages will be removed."
            } else {
                "The kernel gives each new connection to either of them."
            };
            let what = format!(
                "{original} (process {}) and Standfast (process {}) are both running",
                theirs.pid, ours.pid
            );
            // Standfast's service may have the same name, and another service (a cluster manager) may start more.
            let is_its_own =
                theirs.service.as_deref() == Some(original) && ours.service != theirs.service;
            let end = match is_its_own {
                true => format!("systemctl disable --now {original}"),
                false => format!("kill {}", theirs.pid),
            };
            found.push(Complaint::error("both-run", what, why).fix(end));
        } else if facts.enabled.contains(original) && facts.enabled.contains(own) {
            found.push(
                Complaint::warning(
                    "both-enabled",
                    format!("{original}.service and {own}.service are both enabled"),
                    "Only one of them can run, and after a reboot it may be the wrong one.",
                )
                .fix(format!("systemctl disable {original}")),
            );
        } else if facts.enabled.contains(own)
            && running(false).is_some_and(|it| it.service.as_deref() == Some(original))
        {
            found.push(
                Complaint::warning(
                    "original-is-back",
                    format!("{original}.service is running, although {own}.service is enabled instead"),
                    "A hook, playbook or unit that starts the old service stops Standfast's service. After \
                     a reboot, Standfast's service runs again.",
                )
                .fix(format!("journalctl -u {original} -n 50     # shows when it started; see migrate.md"))
                .fix(format!("systemctl start {own}")),
            );
        } else if let Some(service) = running(true).and_then(|it| it.service.as_deref())
            && [original, own].contains(&service)
            && ![original, own].iter().any(|it| facts.enabled.contains(*it))
        {
            found.push(
                Complaint::warning(
                    "not-enabled",
                    format!("{service}.service is running, but not enabled"),
                    "It will not start after a reboot.",
                )
                .fix(format!("systemctl enable {service}")),
            );
        }
        let serving = running(true).and_then(|it| it.service.as_deref());
        // The drop-in packages install Standfast under the original's service name.
        if serving == Some(original) {
            left_behind(facts, original, own, found);
        } else if serving == Some(own) || facts.enabled.contains(own) {
            left_behind(facts, own, original, found);
        } else if serves(facts, original) {
            // After a rollback to the original.
            still_needed(facts, original, own, found);
        }
    }
}

/// Overrides from `systemctl edit` that the `former` service has, and the `used` one lacks.
fn left_behind(facts: &HostSnapshot, used: &str, former: &str, found: &mut Vec<Complaint>) {
    if facts.edited.contains(&former) {
        found.push(
            Complaint::warning(
                "settings-of-another-service",
                format!("{used}.service lacks settings or files that {former}.service has"),
                "Variables from `Environment=`, such as passwords, are empty, limits differ, and \
                 additional `-f` files are not read.",
            )
            .fix(format!("systemctl cat {former}"))
            .fix(format!("systemctl edit {used}     # see migrate.md")),
        );
    }
    still_needed(facts, used, former, found);
}

/// Units that depend on the `former` service.
fn still_needed(facts: &HostSnapshot, used: &str, former: &str, found: &mut Vec<Complaint>) {
    let mut tied = facts.tied.iter().filter(|(service, _)| service != former);
    if let Some((service, _)) = tied.find(|(_, needed)| *needed == former) {
        found.push(
            Complaint::error(
                "needs-another-service",
                format!("{service}.service still depends on {former}, which {used}.service has replaced"),
                "It stops with the old service, or starts the old service and thereby stops the new one. \
                 It also fails to start if it runs a program that was removed.",
            )
            .fix(format!("systemctl edit {service}     # see migrate.md")),
        );
    }
}

pub(super) fn scripts(subject: &Subject<'_>, found: &mut Vec<Complaint>) {
    for script in &subject.facts.scripts {
        let complaint = if script.is_fatal {
            let why = "The script is not run. If it is a tracked check, this node is unfit.";
            Complaint::error("script-not-runnable", script.problem.clone(), why)
        } else {
            let why = "The script runs, but not as intended.";
            Complaint::advice("script-remark", script.problem.clone(), why)
        };
        let remedy = if script.remedy.is_empty() {
            format!("ls -l {}", script.program)
        } else {
            script.remedy.clone()
        };
        found.push(complaint.fix(remedy));
    }
}
