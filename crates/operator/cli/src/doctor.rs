//! `standfast doctor`: checks whether this machine can run its configuration. The crate `diagnose` makes the
//! decisions; this module prints them.

use std::net::IpAddr;
use std::path::PathBuf;

use console::problems::PROXY;
use control::overview::{Kind, Problem, Weight};
use diagnose::machine::{self, Examination, HostFinding, Severity, Subject};
use findings::files::ReadError;
use haproxy_cfg::model::Config;
use inspect::configuration::Checked;
use inspect::terminal::{indented, painted};
use inspect::{configuration, host, terminal};
use keepalived_conf::diagnostic::{Addresses, Code, Diagnostic, Setup};
use keepalived_conf::model::{Instance, Model};
use serde::Serialize;
use sorting::Arrange as _;

use crate::arguments::offline::DoctorOptions;
use crate::check::{FOUND, UNREADABLE, WARNED};
use crate::commands;

/// `standfast doctor`.
pub(crate) fn run(options: &DoctorOptions) -> u8 {
    if options.json {
        process::output::reserve();
    }
    let (checked, found) = configuration::read(&options.files, &configuration::Scope::default());
    // A machine without any configuration file can be checked too.
    let exists = |(_, error): &(PathBuf, ReadError)| !matches!(error, ReadError::Missing);
    if !options.files.is_empty() || found.unreadable.iter().any(exists) {
        for (path, error) in &found.unreadable {
            eprintln!("{}: {error}", path.display());
        }
        if !found.unreadable.is_empty() {
            return UNREADABLE;
        }
    }
    let empty = Model::default();
    let model = checked.iter().find_map(|it| it.failover.as_ref()).map_or(&empty, |it| &it.model);
    let proxy = checked.iter().find_map(|it| it.proxy.as_ref()).and_then(|it| it.config.as_ref());
    let mut snapshot = host::collect_snapshot(model, proxy);
    if proxy.is_none() && checked.iter().any(|it| it.proxy.is_some()) {
        snapshot
            .unchecked
            .extend(["proxy", "certificates"].map(|it| (it, "haproxy.cfg has errors".to_owned())));
    }
    snapshot.daemon_responds = commands::responds(&options.daemon.api());
    if snapshot.original_daemon().is_some() {
        let why = "the original Keepalived is running: see journalctl -u keepalived";
        snapshot.unchecked.push(("state of virtual IPs", why.to_owned()));
    }
    let problems = commands::problems(&options.daemon.api()).unwrap_or_else(|error| {
        snapshot.unchecked.push(("running daemon", error.to_string()));
        unresponsive_daemon(&error).into_iter().collect()
    });
    if !snapshot.barriers.is_empty() || problems.iter().any(|it| it.kind == Some(Kind::TwoMasters))
    {
        // A duplicate virtual IP is only a consequence of these problems.
        let is_virtual = |ip: IpAddr| {
            model.vrrp.iter().flat_map(Instance::all_addresses).any(|it| it.ip() == ip)
        };
        snapshot.address_probes.retain(|it| !is_virtual(it.address.into()));
    }
    let mut examination = machine::examine(&Subject { host: &snapshot, model, proxy });
    // Current problems come before potential ones.
    let known = |it: &&Problem| examination.findings.iter().any(|old| old.what == it.what);
    let is_duplicate = examination.findings.iter().any(|it| it.name == "duplicate-address");
    let finding = |it: &Problem| match it.kind {
        // The daemon detects a proxy only by its socket.
        Some(Kind::LostProxy) if host::runs_original_proxy() => None,
        Some(Kind::LostProxy) => machine::unreachable_proxy(&snapshot).or_else(|| of_daemon(it)),
        // The host checks determine whether a proxy should be running.
        Some(Kind::StoppedProxy) => None,
        // A stalled node continues to reply to ARP requests for its addresses.
        Some(Kind::SilentNode) if is_duplicate => {
            Some(HostFinding { severity: Severity::Error, ..of_daemon(it)? })
        }
        _ => of_daemon(it),
    };
    let new_findings = problems.iter().filter(|it| !known(it));
    let (areas, new_findings): (Vec<_>, Vec<_>) =
        new_findings.filter_map(|it| Some((area(it, proxy), finding(it)?))).unzip();
    examination.passed.retain(|it| !areas.contains(&Some(*it)));
    examination.findings.splice(..0, new_findings);
    examination.findings.extend(checked.iter().flat_map(errors));
    examination.findings.extend(checked.iter().flat_map(serious_warnings));
    examination.findings.arrange_by_key(|it| std::cmp::Reverse(it.severity));
    process::output::print(&if options.json {
        json(&examination, &snapshot.unchecked)
    } else {
        text(&examination, &snapshot.unchecked, terminal::colour(options.color))
    });
    match examination.findings.first().map(|it| it.severity) {
        Some(Severity::Error) => FOUND,
        Some(Severity::Warning) if options.strict => WARNED,
        _ => 0,
    }
}

/// The area of the examination that a problem of the running programs belongs to.
fn area(problem: &Problem, proxy: Option<&Config>) -> Option<&'static str> {
    // A server is `backend/name`.
    let section = problem.subject.split('/').next().unwrap_or_default();
    let is_section = proxy.is_some_and(|it| it.proxies.iter().any(|it| &*it.name == section));
    match section {
        "IPVS" => Some("IPVS"),
        _ => (section == PROXY || is_section).then_some("proxy"),
    }
}

/// The problem of a daemon that accepts the connection and does not respond.
fn unresponsive_daemon(error: &commands::Error) -> Option<Problem> {
    let command = match error {
        commands::Error::Suspended(pid) => format!("kill -CONT {pid}"),
        commands::Error::Io(_) => "journalctl -u standfast -u keepalived -n 50".to_owned(),
        _ => return None,
    };
    let what = "the daemon does not respond".to_owned();
    let why = "it accepts no commands, and its health is unknown".to_owned();
    Some(Problem { weight: Weight::Outage, what, why, command, ..Problem::default() })
}

/// Converts a problem that the daemon reports. Intended states are skipped.
fn of_daemon(problem: &Problem) -> Option<HostFinding> {
    let severity = match problem.weight {
        Weight::Outage => Severity::Error,
        Weight::Degraded => Severity::Warning,
        Weight::Intended => return None,
    };
    let mut what = problem.what.clone();
    if !problem.subject.is_empty() {
        what = format!("{}: {what}", problem.subject);
    }
    if let Some(since) = problem.since {
        what = format!("{what}, since {}", sys::logging::local_time(since.secs()));
    }
    let parts = [&problem.why, &problem.remedy].into_iter().filter(|part| !part.is_empty());
    let why = parts.map(|part| sentence(part)).collect::<Vec<_>>().join(" ");
    let remedy = match &*problem.command {
        "" => "standfast status".to_owned(),
        command => command.to_owned(),
    };
    Some(HostFinding { name: "daemon-reports", severity, what, why, remedy: vec![remedy] })
}

/// Capitalises a text and ends it with a full stop. A leading keyword is not capitalised.
fn sentence(text: &str) -> String {
    let word = text.split(' ').next().unwrap_or_default();
    let is_word = word.chars().all(|letter| letter.is_ascii_lowercase());
    let (first, rest) = text.split_at(usize::from(is_word && !word.is_empty()));
    let stop = if text.ends_with(['.', '?']) { "" } else { "." };
    format!("{}{rest}{stop}", first.to_uppercase())
}

/// A finding for each file with errors, because such a file does not run as written.
fn errors(node: &Checked) -> Vec<HostFinding> {
    let is_error = |severity| severity == findings::Severity::Error;
    let failover = node.failover.as_ref().map(|it| {
        let count = it.findings.iter().filter(|it| is_error(it.severity)).count();
        (&it.path, count, format!("standfast check {}", it.path.display()))
    });
    let proxy = node.proxy.as_ref().map(|it| {
        let count = it.findings.iter().filter(|it| is_error(it.severity)).count();
        // If there are several files, none can be checked on its own.
        let command = match it.extra_paths.is_empty() {
            true => format!("standfast check {}", it.path.display()),
            false => "standfast check".to_owned(),
        };
        (&it.path, count, command)
    });
    let finding = |(path, count, command): (&PathBuf, usize, String)| {
        let path = path.display();
        HostFinding {
            name: "configuration-errors",
            severity: Severity::Error,
            what: format!("{path} has errors ({count})"),
            why: "The invalid parts are ignored, or the whole file is refused.".to_owned(),
            remedy: vec![command],
        }
    };
    failover.into_iter().chain(proxy).filter(|(_, count, _)| *count > 0).map(finding).collect()
}

/// Warnings about keepalived.conf that mean that this node does not serve its virtual IPs.
fn serious_warnings(node: &Checked) -> Vec<HostFinding> {
    const CODES: [Code; 2] =
        [Code::Setup(Setup::StrictDropsTraffic), Code::Addresses(Addresses::SourceMissing)];
    let Some(file) = &node.failover else { return Vec::new() };
    let finding = |finding: &Diagnostic| HostFinding {
        name: "configuration-warns",
        severity: Severity::Warning,
        what: finding.message.clone(),
        why: "With this file, clients may not reach the virtual IPs on this node.".to_owned(),
        remedy: vec![format!("standfast check {}", file.path.display())],
    };
    let counts =
        |it: &&Diagnostic| it.severity == findings::Severity::Warning && CODES.contains(&it.code);
    file.findings.iter().filter(counts).map(finding).collect()
}

fn json(examination: &Examination, unseen: &[(&'static str, String)]) -> String {
    #[derive(Serialize)]
    struct Unseen<'a> {
        area: &'a str,
        why: &'a str,
    }
    #[derive(Serialize)]
    struct Document<'a> {
        findings: &'a [HostFinding],
        fine: &'a [&'static str],
        not_examined: Vec<Unseen<'a>>,
    }
    let not_examined = unseen.iter().map(|(area, why)| Unseen { area, why }).collect();
    let document =
        Document { findings: &examination.findings, fine: &examination.passed, not_examined };
    // Strings can always be serialised.
    serde_json::to_string_pretty(&document).unwrap_or_default() + "\n"
}

fn text(examination: &Examination, unseen: &[(&'static str, String)], colour: bool) -> String {
    let mut text = String::new();
    for finding in &examination.findings {
        let (word, number) = match finding.severity {
            Severity::Error => ("error", 1),
            Severity::Warning => ("warning", 3),
            Severity::Advice => ("advice", 6),
        };
        let head = indented(&format!("{word}[{}]: {}", finding.name, finding.what), 0);
        text += &head.replacen(word, &painted(word, number, colour), 1);
        text += &indented(&finding.why, 4);
        for command in &finding.remedy {
            // No line breaks, so that the command can be copied.
            text += &format!("    > {command}\n");
        }
        text.push('\n');
    }
    if examination.findings.is_empty() {
        text += "no problems found\n";
    }
    text += &indented(&format!("passed: {}", examination.passed.join(", ")), 0);
    for (area, why) in unseen {
        text += &indented(&format!("not checked: {area} ({why})"), 0);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examination() -> Examination {
        let finding = HostFinding {
            name: "clock-not-kept",
            severity: Severity::Warning,
            what: "the clock is not synchronized".into(),
            why: "Certificates are validated against a wrong date.".into(),
            remedy: vec!["timedatectl set-ntp true".into()],
        };
        Examination { findings: vec![finding], passed: vec!["kernel"] }
    }

    #[test]
    fn text_has_finding_reason_and_command() {
        let unseen = [("firewall", "needs root".to_owned())];
        let expected = "\
warning[clock-not-kept]: the clock is not synchronized
    Certificates are validated against a wrong date.
    > timedatectl set-ntp true

passed: kernel
not checked: firewall (needs root)
";
        assert_eq!(text(&examination(), &unseen, false), expected);
        assert!(text(&examination(), &[], true).starts_with("\x1b[1;33mwarning\x1b[0m[clock"));
    }

    #[test]
    fn sentence_gets_one_full_stop() {
        assert_eq!(["it is", "it is.", "is it?"].map(sentence), ["It is.", "It is.", "Is it?"]);
    }

    #[test]
    fn json_has_the_same_findings() {
        let value: serde_json::Value = serde_json::from_str(&json(&examination(), &[])).unwrap();
        assert_eq!(value["findings"][0]["severity"], "warning");
        assert_eq!(value["findings"][0]["remedy"][0], "timedatectl set-ntp true");
        assert_eq!(value["fine"][0], "kernel");
    }
}
