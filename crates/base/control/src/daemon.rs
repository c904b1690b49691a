//! The daemon as its supervisor sees it: roles, configuration, the result of a reload.

use serde::{Deserialize, Serialize};

use crate::balancing::{RealServer, VirtualServer};
use crate::proxy::{ProxyConfiguration, ProxyStatus};
use crate::snapshot::{Announcement, Group, Instance};
use crate::{Balancing, Record, Snapshot, Timestamp};

pub use crate::configuration_file::ConfigurationFile;

/// The whole status in one document: `GET /v1/status`, `standfast status --json`. The failover role's state is at the
/// top level.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The failover role's state, if it runs.
    #[serde(flatten)]
    pub failover: Option<Snapshot>,
    /// The balancer's state, if it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balancing: Option<Balancing>,
    /// The proxies of this machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxies: Vec<ProxyStatus>,
    /// The daemon and its processes.
    pub daemon: Daemon,
}

/// The result of [`Status::find`].
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Found<'a> {
    /// A virtual router.
    Instance(&'a Instance),
    /// An `announce_instance`: addresses that all nodes have.
    Announcement(&'a Announcement),
    /// A sync group.
    Group(&'a Group),
    Servers {
        /// Virtual servers of that name.
        virtual_servers: Vec<&'a VirtualServer>,
        /// Real servers of that name.
        real_servers: Vec<RealServerEntry<'a>>,
    },
}

/// A real server and its virtual server.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RealServerEntry<'a> {
    /// The name of the virtual server.
    pub virtual_server: &'a str,
    #[serde(flatten)]
    pub real_server: &'a RealServer,
}

/// Maximum number of names that an error message lists.
const MAX_LISTED: usize = 20;

impl Status {
    /// The instances that a handover of this instance or sync group moves.
    pub fn moving_with(&self, name: &str) -> Vec<&Instance> {
        let instances = self.failover.iter().flat_map(|snapshot| &snapshot.instances);
        let named = instances.clone().find(|it| it.name == name);
        let group = named.map_or(Some(name), |it| it.group.as_deref());
        instances
            .filter(|it| it.name == name || group.is_some() && it.group.as_deref() == group)
            .collect()
    }

    /// Removes the free text, which only root may see: script output, and what health checks send and expect.
    pub fn withhold(&mut self) {
        for tracker in self.failover.iter_mut().flat_map(|it| &mut it.trackers) {
            tracker.output.clear();
        }
        let services = self.balancing.iter_mut().flat_map(|it| &mut it.virtual_servers);
        for check in services.flat_map(|it| &mut it.real_servers).flat_map(|it| &mut it.checks) {
            check.settings.clear();
        }
        let backends = self.proxies.iter_mut().flat_map(|it| &mut it.backends);
        for server in backends.flat_map(|it| &mut it.servers) {
            server.by_hand.clear();
            server.output.clear();
        }
    }

    /// The virtual router, the sync group or the servers of this name.
    ///
    /// # Errors
    /// Nothing has this name. The message lists the existing names.
    pub fn find(&self, name: &str) -> Result<Found<'_>, String> {
        let mut instances = self.failover.iter().flat_map(|snapshot| &snapshot.instances);
        if let Some(found) = instances.clone().find(|instance| instance.name == name) {
            return Ok(Found::Instance(found));
        }
        let mut announcements = self.failover.iter().flat_map(|snapshot| &snapshot.announcements);
        if let Some(found) = announcements.clone().find(|it| it.name == name) {
            return Ok(Found::Announcement(found));
        }
        let groups = self.failover.iter().flat_map(|snapshot| &snapshot.groups);
        if let Some(found) = groups.clone().find(|it| it.name == name) {
            return Ok(Found::Group(found));
        }
        let all = || self.balancing.iter().flat_map(|all| &all.virtual_servers);
        let virtual_servers: Vec<_> = all().filter(|v| v.matches_name(name)).collect();
        let real_servers: Vec<_> = all()
            .flat_map(|v| v.real_servers.iter().map(move |r| (v, r)))
            .filter(|(_, r)| r.matches_name(name))
            .map(|(v, r)| RealServerEntry { virtual_server: &v.name, real_server: r })
            .collect();
        if !virtual_servers.is_empty() || !real_servers.is_empty() {
            return Ok(Found::Servers { virtual_servers, real_servers });
        }
        let wanted = match (&self.failover, &self.balancing) {
            (_, None) => "vrrp_instance",
            (None, Some(_)) => "virtual or real server",
            (Some(_), Some(_)) => "vrrp_instance, virtual or real server",
        };
        let known = instances.by_ref().map(|it| it.name.as_str());
        let known = known.chain(announcements.by_ref().map(|it| it.name.as_str()));
        let known = known.chain(groups.map(|it| it.name.as_str()));
        let known = known.chain(all().map(|it| &*it.name));
        Err(format!(
            "there is no {wanted} {name}; available: {}",
            list_of(&known.collect::<Vec<_>>())
        ))
    }
}

/// Joins names for a message, and abbreviates a long list.
pub fn list_of(names: &[&str]) -> String {
    if names.is_empty() {
        return "none".to_owned();
    }
    let more = names.len().saturating_sub(MAX_LISTED);
    let listed = names[..names.len() - more].join(", ");
    if more > 0 { format!("{listed} and {more} more") } else { listed }
}

/// A record and the role that it comes from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The role's name.
    pub role: String,
    #[serde(flatten)]
    pub record: Record,
}

/// Stored events, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    pub events: Vec<Event>,
}

/// The response to a successful command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The result, in one sentence.
    pub message: String,
}

/// The body of `POST /v1/instances/{name}/handover`. Defaults are left out, so that an older daemon accepts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HandoverOptions {
    /// Hand over even if the successor could not serve.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// How long open connections are kept, in milliseconds; `None`: `drain_deadline`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// Only report what would happen.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// Whether this node is able to serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    pub healthy: bool,
    /// Why the node is unhealthy; only for clients with read access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
}

/// The daemon and its processes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Daemon {
    /// Version of Standfast.
    pub version: String,
    /// Process id of the supervisor.
    pub pid: u32,
    /// When it started.
    pub started: Timestamp,
    /// The configuration file.
    pub config_file: String,
    /// Generation of the active configuration: 1 at the start, incremented by each accepted reload.
    pub config_generation: u64,
    /// Level of detail in the log: 0 normal, 1 details, 2 everything.
    pub log_detail: u8,
    /// The number of upgrades that this program has accepted but failed to complete.
    #[serde(default)]
    pub failed_upgrades: u32,
    /// Its roles, except those that the configuration does not need.
    pub roles: Vec<Role>,
}

impl Daemon {
    /// A warning if no role has addresses or servers, as after a start with an empty file.
    #[must_use]
    pub fn idle_warning(&self) -> Option<String> {
        let serves = |role: &Role| matches!(&*role.name, "failover" | "balancer");
        // A running daemon has at least the console role.
        let is_idle = !self.roles.is_empty() && !self.roles.iter().any(serves);
        is_idle.then(|| {
            format!("{} configures no virtual IP or virtual server for this node", self.config_file)
        })
    }
}

/// A role of the daemon.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Role {
    /// `failover`, `balancer`, `console`, `snmp`.
    pub name: String,
    pub state: RoleState,
    /// Its process, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// Number of crashes since the daemon started.
    pub crashes: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RoleState {
    Running,
    /// Its process has started and is not ready yet.
    Starting,
    /// It has no process.
    #[default]
    Stopped,
    /// It runs, but does not respond.
    Silent,
}

/// The text of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    pub generation: u64,
    /// All files, each after a comment with its path; passwords are masked.
    pub text: String,
    /// The same text, file by file; the main file first.
    #[serde(default)]
    pub files: Vec<ConfigurationFile>,
    /// The id for its `@ID` lines: that of `-i`, or the machine's name when the daemon was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_id: Option<String>,
    /// The configurations of this machine's proxies.
    #[serde(default)]
    pub proxies: Vec<ProxyConfiguration>,
    /// A short digest of each masked password in `files`, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub password_digests: Vec<u32>,
}

/// The response to an upgrade request. The daemon sends it before it executes the installed program; [`Daemon`] then
/// shows the new version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The running version.
    pub version: String,
    /// Why the upgrade was refused, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

/// The result of a reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Removed (`-`) and added (`+`) lines with context. After [`Self::withhold`]: the lines of `changes`.
    pub difference: String,
    /// The first changed lines as file, line and keyword.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
    /// Why the reload was refused, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// The error that `refused` names, with the configuration values that it quotes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The new configuration is active nevertheless: `refused` names a role that has not applied it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// Missing scripts, users and keys whose last good value stays in use.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// For a dry run: the settings that would change. Only the daemon can compare settings that contain secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<ChangedSettings>,
    /// Generation of the current configuration.
    pub generation: u64,
}

impl Verdict {
    /// Removes the configuration values, which only root may see.
    pub fn withhold(&mut self) {
        self.difference = self.changes.iter().flat_map(|change| [change, "\n"]).collect();
        self.error = None;
        self.settings.clear();
    }
}

/// Settings that a reload would change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedSettings {
    /// The block that has them: `vrrp_instance VI_1`.
    pub subject: String,
    /// What changes, in words.
    pub what: String,
    /// Clients may notice the change. `false`: the effect is unknown.
    pub interrupts: bool,
}
