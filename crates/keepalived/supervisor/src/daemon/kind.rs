//! The table of roles and their properties. To add a role, add an entry here.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Deref;
use std::path::PathBuf;

use control::supervisor::{Address, SupervisorRequest};
use keepalived_conf::api_settings::ApiSettings;
use keepalived_conf::model::announcement::{ANNOUNCED, SERVICE};
use keepalived_conf::model::global::ProcessNames;
use keepalived_conf::model::{Model, Outside};
use keepalived_conf::passing::{self, Share};
use sys::event_loop::Token;

use super::settings::Paths;
use crate::options::{Only, Options};

/// The properties of a role.
pub(crate) struct Descriptor {
    /// The name in messages, in the hidden command and in the role's socket path.
    pub(crate) word: &'static str,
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
    pub(crate) needs_its_configuration: bool,
    /// Whether the role starts when a client connects, and may exit when it has no clients. Such a role keeps nothing
    /// in the kernel and does not delay readiness. In a group of nodes it always runs.
    pub(crate) is_on_demand: bool,
    /// The command-line option that selects only this role; `None`: the role runs with any such option.
    pub(crate) alone: Option<Only>,
    /// Whether a configuration needs this role.
    pub(crate) is_wanted: fn(&Model) -> bool,
    /// Writes the role's part of a configuration. Only the role reads it.
    pub(crate) share: fn(&Model, &mut dyn Write) -> io::Result<()>,
    /// Updates the role's part of a configuration with new lookup results.
    pub(crate) renew_share: fn(&[u8], &Outside, &mut dyn Write) -> io::Result<()>,
    /// The addresses that the supervisor listens on for the role. Ports below 1024 need privileges, and the sockets
    /// stay open while the role restarts.
    pub(crate) listens: fn(&Model, &Paths) -> Vec<Address>,
    /// Whether the role may make this request. If a role is compromised, so is its access to other roles.
    pub(crate) may_ask: fn(&SupervisorRequest) -> bool,
    /// Removes from the kernel what a dead process has left and other nodes need, if no cleanup process can do so. The
    /// arguments are the configuration and the state store of the dead process.
    pub(crate) take_away: fn(&File, &File, Keep) -> Result<(), String>,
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
static ROLES: [Descriptor; 5] = [
    Descriptor {
        word: "failover",
        ident: "Keepalived_vrrp",
        child_name: "VRRP",
        pid_name: Some("vrrp"),
        pid_file: |options| &options.vrrp_pid_file,
        process_name: (|names| &names.vrrp, "keepalived_vrrp"),
        is_essential: true,
        waits_for_predecessor: true,
        needs_its_configuration: true,
        is_on_demand: false,
        alone: Some(Only::Vrrp),
        is_wanted: |model| {
            !model.vrrp.is_empty()
                || !model.announcements.is_empty()
                || !model.static_addresses.is_empty()
                || !model.static_routes.is_empty()
                || !model.static_rules.is_empty()
                || !model.bfd_instances.is_empty()
        },
        share: |model, to| passing::encode(model, Share::Failover, to),
        renew_share: |bytes, known, to| passing::encode_anew(bytes, known, Share::Failover, to),
        listens: |model, _| {
            let interfaces: &[&str] =
                if model.announcements.is_empty() { &[] } else { &[SERVICE, ANNOUNCED] };
            interfaces.iter().map(|name| Address::Interface((*name).to_owned())).collect()
        },
        may_ask: |_| false,
        take_away: |configuration, store, keep| {
            failover::take_away(configuration, store, keep.addresses)
        },
    },
    Descriptor {
        word: "balancer",
        ident: "Keepalived_healthcheckers",
        child_name: "Healthcheck",
        pid_name: Some("checkers"),
        pid_file: |options| &options.checkers_pid_file,
        process_name: (|names| &names.checker, "keepalived_lvs"),
        is_essential: false,
        waits_for_predecessor: true,
        needs_its_configuration: false,
        is_on_demand: false,
        alone: Some(Only::Checks),
        is_wanted: |model| {
            // A sync daemon for an instance belongs to the failover role.
            let sync = &model.global.vrrp.lvs_sync_daemon;
            // Octavia sends no heartbeat without the pid file, even while all members of a pool are disabled.
            model.has_unused_virtual_server
                || !model.virtual_servers.is_empty()
                || sync.as_ref().is_some_and(|sync| sync.instance.is_none())
        },
        share: |model, to| passing::encode(model, Share::Balancer, to),
        renew_share: |bytes, known, to| passing::encode_anew(bytes, known, Share::Balancer, to),
        listens: |_, _| Vec::new(),
        may_ask: |_| false,
        take_away: |configuration, store, keep| {
            ipvs::take_away(configuration, store, keep.services)
        },
    },
    Descriptor {
        word: "console",
        ident: "Standfast_console",
        child_name: "API",
        pid_name: None,
        pid_file: |_| &None,
        process_name: (|_| &None, "standfast_api"),
        is_essential: false,
        waits_for_predecessor: false,
        needs_its_configuration: false,
        is_on_demand: true,
        alone: None,
        is_wanted: |_| true,
        share: |model, to| ApiSettings::of(model).write(to),
        renew_share: |bytes, known, to| ApiSettings::read(bytes)?.with(known).write(to),
        listens: |model, paths| {
            let ports = model.global.api.listen.iter().map(|at| Address::Tcp(*at));
            ports.chain([Address::Unix(paths.api.clone())]).collect()
        },
        may_ask: |_| true,
        take_away: |_, _, _| Ok(()),
    },
    Descriptor {
        word: "snmp",
        ident: "Standfast_snmp",
        child_name: "SNMP",
        pid_name: None,
        pid_file: |_| &None,
        process_name: (|_| &None, "standfast_snmp"),
        is_essential: false,
        waits_for_predecessor: false,
        needs_its_configuration: false,
        is_on_demand: false,
        alone: None,
        is_wanted: |model| model.global.snmp.is_wanted(),
        share: |model, to| passing::encode(model, Share::Shown, to),
        renew_share: |bytes, known, to| passing::encode_anew(bytes, known, Share::Shown, to),
        listens: |_, _| Vec::new(),
        may_ask: |question| {
            matches!(
                question,
                SupervisorRequest::Role { .. }
                    | SupervisorRequest::SnmpMaster
                    | SupervisorRequest::OverrideStore
            )
        },
        take_away: |_, _, _| Ok(()),
    },
    Descriptor {
        word: "dbus",
        ident: "Standfast_dbus",
        child_name: "D-Bus",
        pid_name: None,
        pid_file: |_| &None,
        process_name: (|_| &None, "standfast_dbus"),
        is_essential: false,
        waits_for_predecessor: false,
        needs_its_configuration: false,
        is_on_demand: false,
        alone: None,
        // As Keepalived, which serves D-Bus from its VRRP process.
        is_wanted: |model| model.global.dbus.enabled && (ROLES[0].is_wanted)(model),
        share: |model, to| Ok(serde_json::to_writer(to, &model.global.dbus)?),
        renew_share: |bytes, _, to| to.write_all(bytes),
        listens: |_, _| Vec::new(),
        may_ask: |question| {
            matches!(
                question,
                SupervisorRequest::Role { .. } | SupervisorRequest::Reload { dry_run: false, .. }
            )
        },
        take_away: |_, _, _| Ok(()),
    },
];

/// A role: its index in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind(usize);

/// A value for each role, by index.
pub(crate) type ForEach<T> = [T; ROLES.len()];

/// The first event loop token of the roles; each role has one for every [`Sign`].
const FIRST_TOKEN: u64 = 16;

/// An event of a role's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sign {
    Message,
    End,
    /// A client connects to a role that has no process yet.
    Client,
}

impl Sign {
    const ALL: [Self; 3] = [Self::Message, Self::End, Self::Client];
}

impl Kind {
    /// All roles, in the order of the table.
    pub(crate) fn all() -> ForEach<Self> {
        std::array::from_fn(Self)
    }

    /// The role with this name.
    pub(crate) fn called(word: &str) -> Option<Self> {
        Self::all().into_iter().find(|kind| kind.word == word)
    }

    /// The role's index in a [`ForEach`].
    pub(crate) fn place(self) -> usize {
        self.0
    }

    /// The event loop token for an event of this role.
    pub(super) fn token(self, sign: Sign) -> Token {
        Token(FIRST_TOKEN + (Sign::ALL.len() * self.0) as u64 + sign as u64)
    }

    /// The role and event of a token.
    pub(super) fn told_by(token: Token) -> Option<(Self, Sign)> {
        let all = Self::all().into_iter();
        all.flat_map(|kind| Sign::ALL.map(|sign| (kind, sign)))
            .find(|(kind, sign)| kind.token(*sign) == token)
    }
}

impl Deref for Kind {
    type Target = Descriptor;

    fn deref(&self) -> &Descriptor {
        &ROLES[self.0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_words_lead_back_to_their_role() {
        for kind in Kind::all() {
            assert_eq!(Kind::called(kind.word), Some(kind));
            for sign in Sign::ALL {
                assert_eq!(Kind::told_by(kind.token(sign)), Some((kind, sign)));
            }
        }
        assert_eq!(Kind::called("nobody"), None);
        assert_eq!(Kind::told_by(Token(1)), None);
    }
}
