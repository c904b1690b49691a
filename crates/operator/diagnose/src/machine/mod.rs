//! Checks whether the host meets the needs of its configuration. Each submodule covers one area, as functions of the
//! [`HostSnapshot`] without I/O.

mod balancing;
mod drain;
mod kernel;
mod network;
mod programs;
mod proxy;
mod routing;
pub mod snapshot;
mod subject;

#[cfg(test)]
mod tests;

use haproxy_cfg::model::Config;
use keepalived_conf::checks::commands_of;
use keepalived_conf::model::Model;
use serde::Serialize;

pub use drain::has_drains;
pub use kernel::ADDRESS_PROTOCOL_VERSION;
pub use proxy::unreachable_proxy;
pub use snapshot::HostSnapshot;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The host works, but could be improved.
    Advice,
    /// The host works until some event, such as a failover or a reboot.
    Warning,
    /// The host does not work as configured.
    Error,
}

/// A problem of the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HostFinding {
    /// Its stable name, as in `firewall-drops-vrrp`.
    pub name: &'static str,
    pub severity: Severity,
    /// What was found: a sentence without a full stop.
    pub what: String,
    /// Why it matters.
    pub why: String,
    /// Commands or configuration lines that fix it.
    pub remedy: Vec<String>,
}

impl HostFinding {
    fn new(severity: Severity, name: &'static str, what: impl Into<String>, why: &str) -> Self {
        Self { name, severity, what: what.into(), why: why.to_owned(), remedy: Vec::new() }
    }

    fn error(name: &'static str, what: impl Into<String>, why: &str) -> Self {
        Self::new(Severity::Error, name, what, why)
    }

    fn warning(name: &'static str, what: impl Into<String>, why: &str) -> Self {
        Self::new(Severity::Warning, name, what, why)
    }

    fn advice(name: &'static str, what: impl Into<String>, why: &str) -> Self {
        Self::new(Severity::Advice, name, what, why)
    }

    fn fix(mut self, command: impl Into<String>) -> Self {
        let command = command.into();
        let settings = command.strip_prefix("sysctl -w ").filter(|it| !it.contains("&&"));
        let persist = settings.map(|settings| {
            format!("printf '%s\\n' {settings} >>/etc/sysctl.d/60-standfast.conf     # persist across reboots")
        });
        self.remedy.push(command);
        self.remedy.extend(persist);
        self
    }
}

/// A host and its configuration.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub host: &'a HostSnapshot,
    /// keepalived.conf
    pub model: &'a Model,
    /// haproxy.cfg, if it can be used.
    pub proxy: Option<&'a Config>,
}

/// An area's name, its check, and whether it applies to the configuration.
type Area = (&'static str, fn(&Subject<'_>, &mut Vec<HostFinding>), fn(&Subject<'_>) -> bool);

/// The areas, in the order in which they are checked.
const AREAS: [Area; 15] = [
    ("programs", programs::services, |_| true),
    ("firewall", network::firewall, |it| !it.model.vrrp.is_empty()),
    ("interfaces", network::interfaces, |it| it.routers().next().is_some()),
    ("duplicate addresses", network::duplicates, |it| it.routers().next().is_some()),
    ("ARP and routes", network::arp, |_| true),
    ("kernel", kernel::kernel, |_| true),
    ("drains", drain::drain, |it| has_drains(it.model)),
    ("clock", kernel::clock, |_| true),
    ("disks", kernel::disks, |_| true),
    ("capabilities", kernel::capabilities, |_| true),
    ("announcements", routing::routing, |it| !it.model.announcements.is_empty()),
    ("IPVS", balancing::balancing, |it| !it.model.virtual_servers.is_empty()),
    ("scripts", programs::scripts, |it| commands_of(it.model).next().is_some()),
    ("proxy", proxy::proxy, |it| it.proxy.is_some()),
    ("certificates", proxy::certificates, |it| !it.host.certificates.is_empty()),
];

/// The result of checking a host.
#[derive(Clone, Debug, Default)]
pub struct Examination {
    /// The problems, worst first.
    pub findings: Vec<HostFinding>,
    /// The areas that apply to the configuration and have no problem.
    pub passed: Vec<&'static str>,
}

/// Checks all areas.
#[must_use]
pub fn examine(subject: &Subject<'_>) -> Examination {
    let mut result = Examination::default();
    for (area, check, applies) in AREAS {
        let before = result.findings.len();
        check(subject, &mut result.findings);
        let was_checked = subject.host.unchecked.iter().all(|(unseen, _)| *unseen != area);
        if result.findings.len() == before && was_checked && applies(subject) {
            result.passed.push(area);
        }
    }
    result.findings.sort_by_key(|it| std::cmp::Reverse(it.severity));
    result
}
