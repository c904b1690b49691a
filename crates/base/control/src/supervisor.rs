//! The messages between supervisor and role, and the parameters of a new role. One JSON value per
//! message; `Reload` carries the file descriptor of the new configuration, in the format of
//! [`fd::MODEL`].

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// The name under which the balancer reports, like a [BFD session](FromRole::Session), whether it has IPVS. No
/// `bfd_instance` can have it.
pub const IPVS: &str = "\0ipvs";

/// Numbers of the file descriptors that a role inherits.
pub mod fd {
    /// The channel to the supervisor (a `SOCK_SEQPACKET` socket).
    pub const CHANNEL: i32 = 3;
    /// The state store: a memfd that outlives the role.
    pub const STORE: i32 = 4;
    /// A memfd with the [`Launch`](super::Launch) as JSON.
    pub const LAUNCH: i32 = 5;
    /// A sealed memfd with the role's part of the configuration (`passing` in the crate
    /// `keepalived-conf`).
    pub const MODEL: i32 = 6;
    /// The first unused number.
    pub const END: i32 = 7;
}

/// Launch parameters other than the configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Launch {
    /// Name of the role.
    pub role: String,
    /// Generation of the configuration.
    pub generation: u64,
    /// Number of restarts after a crash.
    pub restarts: u32,
    /// The saved state comes from another version of the program, which this one replaces.
    #[serde(default)]
    pub continues: bool,
    /// How the previous process of this role ended, if it crashed.
    pub death: Option<UnplannedExit>,
    /// Only remove our objects from the kernel and exit.
    pub release: bool,
    /// The configuration file, for messages.
    pub config_file: PathBuf,
    /// Number of listening sockets that wait in the channel ([`ToRole::Listen`]).
    pub sockets: usize,
    /// Command-line options.
    pub options: Options,
}

impl Launch {
    /// Whether this process continues the work of another one, after a crash or upgrade.
    pub fn is_continuation(&self) -> bool {
        self.restarts > 0 || self.continues
    }
}

/// Where the supervisor listens for a role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Address {
    /// A TCP port.
    Tcp(SocketAddr),
    /// A unix socket, by its path.
    Unix(PathBuf),
    /// Not a socket: an interface, by its name, that exists as long as the supervisor or the role holds it.
    Interface(String),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "port {address}"),
            Self::Unix(path) => write!(f, "socket {}", path.display()),
            Self::Interface(name) => write!(f, "interface {name}"),
        }
    }
}

/// The unplanned end of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnplannedExit {
    pub at: Timestamp,
    /// Its exit status or signal, in words.
    pub how: String,
}

/// Command-line options. Each role uses those that apply to it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Options {
    /// Directory of `keepalived.data` and the other dump files.
    pub dump_dir: PathBuf,
    /// The role's journal ([`crate::journal`]); `None`: none.
    pub journal: Option<PathBuf>,
    /// The daemon's store of server overrides, and its API socket; `None`: none.
    #[serde(default)]
    pub override_store: Option<(PathBuf, PathBuf)>,
    /// `--dont-release-vrrp`: leave addresses, routes and rules in the kernel when stopping.
    pub keep_addresses: bool,
    /// `-I`, `--dont-release-ipvs`: leave virtual servers in the kernel when stopping.
    pub keep_services: bool,
    /// Number of `-D` options: higher numbers log more details.
    pub detail: u8,
    /// `--no_bfd`: no BFD sessions.
    #[serde(default)]
    pub no_bfd: bool,
    /// `--address-monitoring`: log each change of an address.
    pub address_monitoring: bool,
    /// Destinations of the log.
    pub log: LogOptions,
    /// The instance name (`instance` keyword) for file names, if any.
    pub instance_name: Option<String>,
    /// The network namespace that the daemon has entered, if any.
    #[serde(default)]
    pub namespace: Option<String>,
    /// `--dump-conf`: log the configuration.
    pub dump_config: bool,
}

/// Destinations of the log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogOptions {
    /// `-l`: to standard error.
    pub console: bool,
    /// `-g`: to a file.
    pub file: Option<PathBuf>,
    /// `--flush-log-file`.
    pub flush: bool,
    /// Not `-G`: to syslog or the journal.
    pub syslog: bool,
    /// `-S`: the syslog facility's number, 3 (daemon) if not given.
    pub facility: u8,
}

/// A dump file that a signal requests (`SIGUSR1`, `SIGUSR2`, …).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Dump {
    /// `keepalived.data`
    Data,
    /// `keepalived.stats`
    Stats,
    /// `keepalived.stats`; then reset the counters.
    StatsAndClear,
    /// `keepalived.json`
    Json,
}

/// Why a daemon stops or reloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    /// The user who requested it.
    #[serde(default)]
    pub by: Option<String>,
    /// The changed lines of the configuration, without secrets; not all if there are many.
    #[serde(default)]
    pub changes: Vec<String>,
}

/// From the supervisor to a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "do")]
pub enum ToRole {
    /// Listening sockets that the supervisor has bound, for the start or the next reload. The
    /// message carries their descriptors in this order.
    Listen {
        /// Their configured addresses.
        addresses: Vec<Address>,
    },
    /// Apply a new configuration, whose descriptor the message carries.
    Reload {
        /// Its generation: 1 at the start, incremented by each accepted reload.
        generation: u64,
    },
    /// The author and the changes of the following stop or reload, for the journal.
    Because(Reason),
    /// Hand over, remove everything from the kernel and exit with status 0.
    Stop,
    /// Terminate the running check scripts, briefly start no new ones, and send the queued e-mails. The response is
    /// [`FromRole::ChecksEnded`].
    EndChecks,
    /// A process of another program version is about to replace this one, and resumes as after a crash.
    Replaced,
    /// Write a dump file.
    Dump { what: Dump },
    /// A reload was refused: inform clients and the log. The current configuration stays.
    ReloadRefused {
        /// The reason, in one sentence.
        reason: String,
    },
    /// Serve the client whose connection the message carries, with the protocol of [`crate::api`].
    Client,
    /// Log with this level of detail: the number of `-D` options.
    Detail { detail: u8 },
    /// Change the process name.
    Name { name: String },
    /// The state of a BFD session of the failover role. It is also sent at the start, for each session.
    Session {
        /// Name of its `bfd_instance`.
        name: String,
        /// Whether it is up.
        up: bool,
    },
    /// The response to [`FromRole::Ask`]. The message carries a connection to a role or a sealed memfd with JSON; no
    /// descriptor if there is no result.
    Answer {
        /// The id of the request.
        id: u64,
    },
}

/// A request from an unprivileged role, such as the console, to the supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "ask")]
pub enum SupervisorRequest {
    /// A connection to a role; none if it does not run. `proxy` connects to the journal reader, which is the only
    /// source of the proxies' events.
    Role { name: String },
    /// A connection to a proxy of this machine ([`crate::proxy`]); none if there is no proxy with this number.
    Proxy {
        /// Its number from 0.
        number: usize,
    },
    /// A connection to a process that changes the store of server overrides (`overrides::service`).
    OverrideStore,
    /// A connection to the SNMP master agent's unix socket (`snmp_socket`); none if no agent listens there.
    SnmpMaster,
    /// A connection to a process that compares the loaded files with the disk ([`crate::drift::CompareFiles`]).
    Files,
    /// The state of daemon and roles ([`crate::daemon::Daemon`]).
    Daemon,
    /// The text of the active configuration ([`crate::daemon::Configuration`]).
    Configuration,
    /// Reload ([`crate::daemon::Verdict`]).
    Reload {
        /// Only show what would happen.
        dry_run: bool,
        /// The user who requests it.
        by: String,
    },
    /// Execute the installed program, and keep all state ([`crate::daemon::Upgrade`]).
    Upgrade,
    /// Set the level of detail in the log ([`crate::daemon::Daemon`]).
    Detail {
        /// The number of `-D` options.
        detail: u8,
    },
}

/// From a role to the supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "told")]
pub enum FromRole {
    Ready,
    /// The role has written the refusal of a reload to its log and journal.
    RefusalNoted,
    /// The configuration of this generation is active.
    Reloaded {
        generation: u64,
    },
    /// The configuration could not be applied, and the previous one stays active. If the role is restarted, it uses the
    /// new one.
    ReloadFailed {
        generation: u64,
        /// The reason, in one sentence.
        reason: String,
    },
    /// One line for the service manager (`sd_notify` STATUS).
    Status {
        text: String,
    },
    /// A BFD session has this state, for the other roles ([`ToRole::Session`]).
    Session {
        /// Name of its `bfd_instance`.
        name: String,
        /// Whether it is up.
        up: bool,
    },
    /// Its stop may take this much longer than `child_wait_time`, because it drains connections.
    StopExtended {
        /// The additional time.
        by: Duration,
    },
    /// The role is stopping and has removed its addresses: only its last scripts and FIFO lines remain.
    Withdrawn,
    /// It has opened a notify FIFO, which may be a new one.
    FifoOpened,
    /// No check script runs any more, after [`ToRole::EndChecks`].
    ChecksEnded,
    /// A request; the response is [`ToRole::Answer`].
    Ask {
        /// Identifies the response.
        id: u64,
        question: SupervisorRequest,
    },
    /// The role cannot work with this configuration on this machine. A restart may help only if it has worked before.
    Fatal {
        /// The reason, in one sentence.
        reason: String,
    },
}
