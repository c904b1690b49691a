//! Conflicting daemons, service units and scripts.

use std::net::SocketAddr;

use keepalived_conf::model::Tracks;

use super::snapshot::Program;
use super::{HostFinding, HostSnapshot, Subject};

/// The service of each original program, and the Standfast service that replaces it.
const SERVICES: [(&str, &str); 2] = [("keepalived", "standfast"), ("haproxy", "standfast-proxy")];

/// The name of the proxy's service on this host.
pub(super) fn proxy_service(host: &HostSnapshot) -> &'static str {
    // Only the original has an init script, and it starts either program.
    if host.lacks_systemd {
        return "haproxy";
    }
    let mut proxies = host.programs.iter().filter(|it| it.role == "haproxy");
    match proxies.clone().find_map(|it| it.service.as_deref()) {
        Some("haproxy") => return "haproxy",
        Some("standfast-proxy") => return "standfast-proxy",
        _ => {}
    }
    let is_ours = proxies.any(|it| it.is_ours);
    let is_enabled = |name| host.enabled.contains(name);
    if is_enabled("standfast-proxy") || is_ours && !is_enabled("haproxy") {
        "standfast-proxy"
    } else {
        "haproxy"
    }
}

/// The shell command that applies a verb such as `reload` to a service.
pub(super) fn service_command(host: &HostSnapshot, verb: &str, service: &str) -> String {
    match host.lacks_systemd {
        true => format!("service {service} {verb}"),
        false => format!("systemctl {verb} {service}"),
    }
}

/// The VRRP daemon has exited, or was never started.
fn daemon_not_running(host: &HostSnapshot, found: &mut Vec<HostFinding>) {
    let is_hidden = host.unchecked.iter().any(|(area, _)| *area == "programs");
    let service = ["standfast", "keepalived"].into_iter().find(|it| host.enabled.contains(*it));
    let Some(service) = service.filter(|_| !is_hidden && !host.daemon_responds) else { return };
    if host.programs.iter().any(|it| it.role == "keepalived") {
        return;
    }
    // Debian's package enables the service even without a configuration, and systemd then skips it.
    if let Some(file) = host.empty_config_file.as_ref().filter(|_| service == "keepalived") {
        found.push(
            HostFinding::advice(
                "daemon-not-configured",
                format!("keepalived.service is enabled, but {} is missing or empty", file.display()),
                "This node cannot take over a virtual IP. If you use only the proxy, ignore this.",
            )
            .fix("for a virtual IP: write or restore keepalived.conf, then `systemctl start keepalived`"),
        );
    } else {
        found.push(
            HostFinding::error(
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
fn deleted_configuration(host: &HostSnapshot, service: &str, found: &mut Vec<HostFinding>) {
    let mut of_service = host.programs.iter().filter(|it| it.service.as_deref() == Some(service));
    let Some(file) = of_service.find_map(|it| it.lost_file.as_ref()) else { return };
    found.push(
        HostFinding::error(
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
fn empty_configuration(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let Subject { host, model, .. } = *subject;
    let Some(file) = &host.empty_config_file else { return };
    let has_work = !(model.vrrp.is_empty()
        && model.virtual_servers.is_empty()
        && model.announcements.is_empty());
    // A deleted file is reported separately.
    let is_gone = host.programs.iter().any(|it| it.lost_file.is_some());
    // Keepalived's default path for its file depends on how it was built.
    let mut ours = host.programs.iter().filter(|it| it.is_ours);
    let runs = ours.any(|it| matches!(it.service.as_deref(), Some("standfast" | "keepalived")));
    if runs && !has_work && !is_gone {
        found.push(
            HostFinding::warning(
                "configuration-empty",
                format!("the daemon is running, but {} is empty", file.display()),
                "Once the daemon starts with this file, the node cannot take over a virtual IP.",
            )
            .fix("restore the file from the other node or a backup, then reload"),
        );
    }
}

/// A new version is installed, but the old one is still running.
fn outdated(host: &HostSnapshot, role: &str, found: &mut Vec<HostFinding>) {
    let mut ours = host.programs.iter().filter(|it| it.role == role && it.is_ours).peekable();
    // After an upgrade the old worker may still be finishing its last requests.
    if ours.peek().is_none() || !ours.all(|it| it.is_replaced) {
        return;
    }
    let (daemon, command) = match role {
        "haproxy" => ("the proxy", service_command(host, "reload", proxy_service(host))),
        _ => ("the daemon", "standfast upgrade".to_owned()),
    };
    found.push(
        HostFinding::warning(
            "old-version-runs",
            format!("{daemon} is running a different version than the installed one"),
            "The installed update is not running yet. You can switch to it without downtime.",
        )
        .fix(command),
    );
}

/// The process of the original program that conflicts with Standfast; `first` is any of its processes. A HAProxy that
/// listens on other addresses, such as a database's, is no conflict, and neither is a Keepalived with other addresses.
fn conflicting_process<'a>(subject: &Subject<'a>, first: &'a Program) -> Option<&'a Program> {
    let host = subject.host;
    if first.role == "keepalived" && !subject.model.vrrp.is_empty() {
        let mut theirs = host.programs.iter().filter(|it| it.role == first.role && !it.is_ours);
        return theirs.find(|it| {
            it.configured_addresses.is_empty()
                || it.configured_addresses.iter().any(|ip| subject.is_virtual(*ip))
        });
    }
    let of = |is_ours| {
        let all =
            host.programs.iter().filter(move |it| it.role == "haproxy" && it.is_ours == is_ours);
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
fn untracked(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let relies =
        |it: &Tracks| !it.proxies.is_empty() && it.scripts.is_empty() && it.processes.is_empty();
    let original = subject.host.original_daemon().and_then(|it| conflicting_process(subject, it));
    if original.is_some() && subject.model.tracks().any(relies) {
        found.push(
            HostFinding::error(
                "track-proxy-ignored",
                "Keepalived is running here and ignores `track_proxy`",
                "When the proxy dies, this node keeps the virtual IP, and clients are refused.",
            )
            .fix("while you run Keepalived, use a vrrp_script with `pidof haproxy`"),
        );
    }
}

/// Whether a daemon runs as this service.
fn serves(host: &HostSnapshot, service: &str) -> bool {
    host.programs.iter().any(|it| it.service.as_deref() == Some(service))
}

/// A script that was changed to check Standfast's service during a migration, while the proxy runs as haproxy.service.
fn checks_wrong_service(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    if !serves(subject.host, "haproxy") || serves(subject.host, "standfast-proxy") {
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
                HostFinding::error(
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

pub(super) fn services(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let host = subject.host;
    daemon_not_running(host, found);
    empty_configuration(subject, found);
    untracked(subject, found);
    checks_wrong_service(subject, found);
    for (original, own) in SERVICES {
        deleted_configuration(host, original, found);
        deleted_configuration(host, own, found);
        outdated(host, original, found);
        let running = |is_ours| {
            host.programs.iter().find(move |it| it.role == original && it.is_ours == is_ours)
        };
        if let (Some(theirs), Some(ours)) = (running(false), running(true))
            && let Some(theirs) = conflicting_process(subject, theirs)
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
            let has_own_service =
                theirs.service.as_deref() == Some(original) && ours.service != theirs.service;
            let end = match has_own_service {
                true => format!("systemctl disable --now {original}"),
                false => format!("kill {}", theirs.pid),
            };
            found.push(HostFinding::error("both-run", what, why).fix(end));
        } else if host.enabled.contains(original) && host.enabled.contains(own) {
            found.push(
                HostFinding::warning(
                    "both-enabled",
                    format!("{original}.service and {own}.service are both enabled"),
                    "Only one of them can run, and after a reboot it may be the wrong one.",
                )
                .fix(format!("systemctl disable {original}")),
            );
        } else if host.enabled.contains(own)
            && running(false).is_some_and(|it| it.service.as_deref() == Some(original))
        {
            found.push(
                HostFinding::warning(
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
            && ![original, own].iter().any(|it| host.enabled.contains(*it))
        {
            found.push(
                HostFinding::warning(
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
            missing_settings(host, original, own, found);
        } else if serving == Some(own) || host.enabled.contains(own) {
            missing_settings(host, own, original, found);
        } else if serves(host, original) {
            // After a rollback to the original.
            stale_dependencies(host, original, own, found);
        }
    }
}

/// Overrides from `systemctl edit` that the `former` service has, and the `used` one lacks.
fn missing_settings(host: &HostSnapshot, used: &str, former: &str, found: &mut Vec<HostFinding>) {
    if host.edited.contains(&former) {
        found.push(
            HostFinding::warning(
                "settings-of-another-service",
                format!("{used}.service lacks settings or files that {former}.service has"),
                "Variables from `Environment=`, such as passwords, are empty, limits differ, and \
                 additional `-f` files are not read.",
            )
            .fix(format!("systemctl cat {former}"))
            .fix(format!("systemctl edit {used}     # see migrate.md")),
        );
    }
    stale_dependencies(host, used, former, found);
}

/// Units that depend on the `former` service.
fn stale_dependencies(host: &HostSnapshot, used: &str, former: &str, found: &mut Vec<HostFinding>) {
    let mut tied = host.dependents.iter().filter(|(service, _)| service != former);
    if let Some((service, _)) = tied.find(|(_, needed)| *needed == former) {
        found.push(
            HostFinding::error(
                "needs-another-service",
                format!("{service}.service still depends on {former}, which {used}.service has replaced"),
                "It stops with the old service, or starts the old service and thereby stops the new one. \
                 It also fails to start if it runs a program that was removed.",
            )
            .fix(format!("systemctl edit {service}     # see migrate.md")),
        );
    }
}

pub(super) fn scripts(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    for script in &subject.host.scripts {
        let finding = if script.is_fatal {
            let why = "The script is not run. If it is a tracked check, this node is unfit.";
            HostFinding::error("script-not-runnable", script.problem.clone(), why)
        } else {
            let why = "The script runs, but not as intended.";
            HostFinding::advice("script-remark", script.problem.clone(), why)
        };
        let remedy = if script.remedy.is_empty() {
            format!("ls -l {}", script.program)
        } else {
            script.remedy.clone()
        };
        found.push(finding.fix(remedy));
    }
}
