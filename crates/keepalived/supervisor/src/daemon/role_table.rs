//! The table of roles and their properties. To add a role, add an entry here.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Deref;
use std::path::PathBuf;

use control::supervisor::{Address, SupervisorRequest};
use keepalived_conf::api_settings::ApiSettings;
use keepalived_conf::model::announcement::{ANNOUNCED, SERVICE};
use keepalived_conf::model::global::ProcessNames;
use keepalived_conf::model::{HostData, Model};
use keepalived_conf::passing::{self, Share};
use sys::event_loop::Token;

use super::settings::Paths;
use crate::options::{Only, Options};

/// The properties of a role.
pub(crate) struct RoleSpec {
    /// The name in messages, in the hidden command and in the role's socket path.
    pub(crate) name: &'static str,
    /// The syslog identifier. It is Keepalived's, so that existing filters match.
    pub(crate) ident: &'static str,
    /// Keepalived's name of this child process in the log.
    pub(crate) child_name: &'static str,
    /// The name of the pid file without its suffix, if the role has one.
    pub(crate) pid_name: Option<&'static str>,
    /// The pid file that the command line sets.
    pub(crate) pid_file: fn(&Options) -> &Option<PathBuf>,
    /// The configured process name, and the default under `process_names`.
    pub(crate) process_name: (fn(&ProcessNames) -> &Option<String>, &'static str),
    /// Whether the daemon exits, so that another node takes over, if this role cannot be kept
    /// running. The daemon is also not ready without it.
    pub(crate) is_essential: bool,
    /// Whether the first start waits for the role of a killed supervisor, which would remove what the new one sets up.
    pub(crate) waits_for_predecessor: bool,
    /// Whether the saved state is valid only with its own configuration, which names the objects in the kernel. After a
    /// crash, such a role resumes with that configuration and then reloads.
    pub(crate) resumes_with_own_configuration: bool,
    /// Whether the role starts when a client connects, and may exit when it has no clients. Such a role keeps nothing
    /// in the kernel and does not delay readiness. In a group of nodes it always runs.
    pub(crate) is_on_demand: bool,
    /// The command-line option that selects only this role; `None`: the role runs with any such option.
    pub(crate) only_option: Option<Only>,
    /// Whether a configuration needs this role.
    pub(crate) is_wanted: fn(&Model) -> bool,
    /// Writes the role's part of a configuration. Only the role reads it.
    pub(crate) write_config: fn(&Model, &mut dyn Write) -> io::Result<()>,
    /// Updates the role's part of a configuration with new lookup results.
    pub(crate) update_config: fn(&[u8], &HostData, &mut dyn Write) -> io::Result<()>,
    /// The addresses that the supervisor listens on for the role. Ports below 1024 need privileges, and the sockets
    /// stay open while the role restarts.
    pub(crate) listen_addresses: fn(&Model, &Paths) -> Vec<Address>,
    /// Whether the role may make this request. If a role is compromised, so is its access to other roles.
    pub(crate) may_request: fn(&SupervisorRequest) -> bool,
    /// Removes from the kernel what a dead process has left and other nodes need, if no cleanup process can do so. The
    /// arguments are the configuration and the state store of the dead process.
    pub(crate) remove_leftovers: fn(&File, &File, Keep) -> Result<(), String>,
}

/// What stays in the kernel when a role ends.
#[derive(Clone, Copy)]
pub(crate) struct Keep {
    /// Addresses, routes and rules (`-V`).
    pub(crate) addresses: bool,
    /// IPVS services (`-I`).
    pub(crate) services: bool,
}

/// All roles, in the order of starting, messages and stopping: addresses are more urgent than IPVS
/// tables.
static ROLES: [RoleSpec; 5] = [
    RoleSpec {
        name: "failover",
        ident: "Keepalived_vrrp",
        child_name: "VRRP",
        pid_name: Some("vrrp"),
        pid_file: |options| &options.vrrp_pid_file,
        process_name: (|names| &names.vrrp, "keepalived_vrrp"),
        is_essential: true,
        waits_for_predecessor: true,
        resumes_with_own_configuration: true,
        is_on_demand: false,
        only_option: Some(Only::Vrrp),
        is_wanted: |model| {
            !model.vrrp.is_empty()
                || !model.announcements.is_empty()
                || !model.static_addresses.is_empty()
                || !model.static_routes.is_empty()
                || !model.static_rules.is_empty()
                || !model.bfd_instances.is_empty()
        },
        write_config: |model, to| passing::encode(model, Share::Failover, to),
        update_config: |bytes, host, to| {
            passing::replace_host_data(bytes, host, Share::Failover, to)
        },
        listen_addresses: |model, _| {
            let interfaces: &[&str] =
                if model.announcements.is_empty() { &[] } else { &[SERVICE, ANNOUNCED] };
            interfaces.iter().map(|name| Address::Interface((*name).to_owned())).collect()
        },
        may_request: |_| false,
        remove_leftovers: |configuration, store, keep| {
            failover::remove_leftovers(configuration, store, keep.addresses)
        },
    },
    RoleSpec {
        name: "balancer",
        ident: "Keepalived_healthcheckers",
        child_name: "Healthcheck",
        pid_name: Some("checkers"),
        pid_file: |options| &options.checkers_pid_file,
        process_name: (|names| &names.checker, "keepalived_lvs"),
        is_essential: false,
        waits_for_predecessor: true,
        resumes_with_own_configuration: false,
        is_on_demand: false,
        only_option: Some(Only::Checks),
        is_wanted: |model| {
            // A sync daemon for an instance belongs to the failover role.
            let sync = &model.global.vrrp.lvs_sync_daemon;
            // Octavia sends no heartbeat without the pid file, even while all members of a pool are disabled.
            model.has_unused_virtual_server
                || !model.virtual_servers.is_empty()
                || sync.as_ref().is_some_and(|sync| sync.instance.is_none())
        },
        write_config: |model, to| passing::encode(model, Share::Balancer, to),
        update_config: |bytes, host, to| {
            passing::replace_host_data(bytes, host, Share::Balancer, to)
        },
        listen_addresses: |_, _| Vec::new(),
        may_request: |_| false,
        remove_leftovers: |configuration, store, keep| {
            ipvs::remove_virtual_servers(configuration, store, keep.services)
        },
    },
    RoleSpec {
        name: "console",
        ident: "Standfast_console",
        child_name: "API",
        pid_name: None,
        pid_file: |_| &None,
        process_name: (|_| &None, "standfast_api"),
        is_essential: false,
        waits_for_predecessor: false,
        resumes_with_own_configuration: false,
        is_on_demand: true,
        only_option: None,
        is_wanted: |_| true,
        write_config: |model, to| ApiSettings::of(model).write(to),
        update_config: |bytes, host, to| ApiSettings::read(bytes)?.with(host).write(to),
        listen_addresses: |model, paths| {
            let ports = model.global.api.listen.iter().map(|at| Address::Tcp(*at));
            ports.chain([Address::Unix(paths.api.clone())]).collect()
        },
        may_request: |_| true,
        remove_leftovers: |_, _, _| Ok(()),
    },
    RoleSpec {
        name: "snmp",
        ident: "Standfast_snmp",
        child_name: "SNMP",
        pid_name: None,
        pid_file: |_| &None,
        process_name: (|_| &None, "standfast_snmp"),
        is_essential: false,
        waits_for_predecessor: false,
        resumes_with_own_configuration: false,
        is_on_demand: false,
        only_option: None,
        is_wanted: |model| model.global.snmp.is_enabled(),
        write_config: |model, to| passing::encode(model, Share::Redacted, to),
        update_config: |bytes, host, to| {
            passing::replace_host_data(bytes, host, Share::Redacted, to)
        },
        listen_addresses: |_, _| Vec::new(),
        may_request: |request| {
            matches!(
                request,
                SupervisorRequest::Role { .. }
                    | SupervisorRequest::SnmpMaster
                    | SupervisorRequest::OverrideStore
            )
        },
        remove_leftovers: |_, _, _| Ok(()),
    },
    RoleSpec {
        name: "dbus",
        ident: "Standfast_dbus",
        child_name: "D-Bus",
        pid_name: None,
        pid_file: |_| &None,
        process_name: (|_| &None, "standfast_dbus"),
        is_essential: false,
        waits_for_predecessor: false,
        resumes_with_own_configuration: false,
        is_on_demand: false,
        only_option: None,
        // As Keepalived, which serves D-Bus from its VRRP process.
        is_wanted: |model| model.global.dbus.enabled && (ROLES[0].is_wanted)(model),
        write_config: |model, to| Ok(serde_json::to_writer(to, &model.global.dbus)?),
        update_config: |bytes, _, to| to.write_all(bytes),
        listen_addresses: |_, _| Vec::new(),
        may_request: |request| {
            matches!(
                request,
                SupervisorRequest::Role { .. } | SupervisorRequest::Reload { dry_run: false, .. }
            )
        },
        remove_leftovers: |_, _, _| Ok(()),
    },
];

/// A role: its index in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RoleKind(usize);

/// A value for each role, by index.
pub(crate) type PerRole<T> = [T; ROLES.len()];

/// The first event loop token of the roles; each role has one for every [`RoleEvent`].
const FIRST_TOKEN: u64 = 16;

/// An event of a role's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoleEvent {
    Message,
    Exit,
    /// A client connects to a role that has no process yet.
    Client,
}

impl RoleEvent {
    const ALL: [Self; 3] = [Self::Message, Self::Exit, Self::Client];
}

impl RoleKind {
    /// All roles, in the order of the table.
    pub(crate) fn all() -> PerRole<Self> {
        std::array::from_fn(Self)
    }

    /// The role with this name.
    pub(crate) fn by_name(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|kind| kind.name == name)
    }

    /// The role's index in a [`PerRole`].
    pub(crate) fn index(self) -> usize {
        self.0
    }

    /// The event loop token for an event of this role.
    pub(super) fn token(self, event: RoleEvent) -> Token {
        Token(FIRST_TOKEN + (RoleEvent::ALL.len() * self.0) as u64 + event as u64)
    }

    /// The role and event of a token.
    pub(super) fn from_token(token: Token) -> Option<(Self, RoleEvent)> {
        let all = Self::all().into_iter();
        all.flat_map(|kind| RoleEvent::ALL.map(|event| (kind, event)))
            .find(|(kind, event)| kind.token(*event) == token)
    }
}

impl Deref for RoleKind {
    type Target = RoleSpec;

    fn deref(&self) -> &RoleSpec {
        &ROLES[self.0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_names_map_back_to_their_role() {
        for kind in RoleKind::all() {
            assert_eq!(RoleKind::by_name(kind.name), Some(kind));
            for event in RoleEvent::ALL {
                assert_eq!(RoleKind::from_token(kind.token(event)), Some((kind, event)));
            }
        }
        assert_eq!(RoleKind::by_name("unknown"), None);
        assert_eq!(RoleKind::from_token(Token(1)), None);
    }
}
