//! The worker's settings, from a role's checked model.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use control::proxy::Part;
use keepalived_conf::model::command::Fifo;
use keepalived_conf::model::liveness::LivenessCheck;
use keepalived_conf::model::{Model, TrackFile, TrackProcess, Weight};
pub use sys::process::Credentials;
pub use sys::script::ScriptCommand;

use crate::channels::ChannelConfig;
use crate::resolve::Resolver;

/// All settings. A reload passes a complete new set; equal parts are not touched.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct WorkerConfig {
    /// Destinations of events besides scripts.
    pub channels: ChannelConfig,
    /// `vrrp_script` blocks.
    pub scripts: Vec<ScriptTrackerConfig>,
    /// At a reload: the changed scripts whose state is reset. Their first result counts.
    pub reset_scripts: HashSet<String>,
    /// `track_file` blocks, without weights.
    pub files: Vec<TrackFile>,
    /// `vrrp_track_process` blocks, without weights.
    pub processes: Vec<TrackProcess>,
    /// `track_proxy` lines.
    pub proxies: ProxyTrackerConfig,
    /// After a crash or an upgrade: the parts that a running proxy could not serve, and that have been down since.
    pub failed_proxy_parts: HashSet<String>,
    /// Receive buffer for the kernel's process events (`process_monitor_rcv_bufs`): bytes, and
    /// whether they may exceed the system's limit; `None`: the default. It applies when the first
    /// process tracker is added.
    pub process_events_buffer: Option<(usize, bool)>,
    /// Limits for notification scripts.
    pub limits: ScriptLimits,
    /// Why these settings are applied. [`Worker::reload`](crate::Worker::reload) sets it itself.
    pub reason: ConfigReason,
}

/// The reason for applying settings. Initial values must not replace the state of a running daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum ConfigReason {
    /// The daemon starts.
    #[default]
    Start,
    /// The daemon has reloaded its configuration.
    Reload,
    /// This process resumes from another one, after a crash or an upgrade.
    Resume,
}

impl WorkerConfig {
    /// The common settings of every role's worker: the channels, including the role's `own` FIFO,
    /// and the track files selected by `tracked`.
    pub fn of(
        model: &Model,
        own: Option<&Fifo>,
        tracked: impl Fn(&str) -> bool,
        resolver: &Resolver<'_>,
        notices: &mut Vec<String>,
    ) -> Self {
        let files = model.track_files.iter().filter(|file| tracked(&file.name));
        Self {
            channels: ChannelConfig::of(model, own, resolver, notices),
            files: files
                .map(|file| TrackFile { weight: Weight::default(), ..file.clone() })
                .collect(),
            ..Self::default()
        }
    }
}

/// Limits for the notification scripts of virtual and real servers, so that a hanging one does not affect the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// Maximum number of running notification scripts; default 32. Each subject has at most one, which preserves the
    /// order. Real servers have a separate budget of this size, and scripts that run for more than 5 s do not count.
    pub parallel: usize,
    /// Maximum number of queued scripts, not counting the last of each subject; default 1,000. Beyond it the oldest
    /// script of the longest queue is dropped and reported.
    pub queue: usize,
    /// A script that runs longer no longer blocks the next one of its subject; default 5 s. It may be a foreground
    /// service that the next script stops.
    pub max_blocking: Duration,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        Self { parallel: 32, queue: 1_000, max_blocking: Duration::from_secs(5) }
    }
}

/// A notify FIFO (`notify_fifo`, `vrrp_notify_fifo`). Its path identifies it over reloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FifoConfig {
    /// Its path; created if missing.
    pub path: PathBuf,
    /// User id and group id of a FIFO that we create; `None`: ours.
    pub owner: Option<(u32, u32)>,
    /// Permission bits of a FIFO that we create; `0o600` unless `umask` is configured.
    pub mode: u32,
    /// `notify_fifo_script`: the reader to start, with the path as last argument.
    pub reader: Option<ScriptCommand>,
    /// Maximum number of lines queued while the pipe is full; default 100,000. Beyond it new lines
    /// are dropped and reported.
    pub queue: usize,
    /// An earlier process created the FIFO (and crashed), so it is removed at the end.
    pub ours: bool,
}

impl FifoConfig {
    /// Mode 0600, our own user, no reader, 100,000 lines.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            owner: None,
            mode: 0o600,
            reader: None,
            queue: 100_000,
            ours: false,
        }
    }
}

/// A `vrrp_script`. The caller handles weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptTrackerConfig {
    /// The block's name, which identifies it over reloads.
    pub name: String,
    /// The command; exit status 0 is success.
    pub command: ScriptCommand,
    /// Set if the command only tests whether a process is running. It is then evaluated without being started.
    pub liveness: Option<LivenessCheck>,
    /// Time from start to start; more than 0; default 1 s.
    pub interval: Duration,
    /// Timeout of a run: SIGTERM to its process group, SIGKILL 2 s later.
    pub timeout: Duration,
    /// Consecutive successes to come up, ≥ 1.
    pub rise: u32,
    /// Consecutive failures to go down, ≥ 1.
    pub fall: u32,
    /// Down at the start of the daemon, and `rise` successes are needed; otherwise the first result counts.
    pub init_fail: bool,
}

impl ScriptTrackerConfig {
    /// Every second, time-out 1 s, rise 1, fall 1.
    pub fn new(name: impl Into<String>, command: ScriptCommand) -> Self {
        Self {
            name: name.into(),
            command,
            liveness: None,
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            rise: 1,
            fall: 1,
            init_fail: false,
        }
    }
}

/// The `track_proxy` settings.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ProxyTrackerConfig {
    /// The tracked parts, without duplicates.
    pub parts: Vec<Part>,
    /// `track_proxy_grace`: how long a restarting proxy may take to send its first report.
    pub grace: Duration,
    /// The directory of the proxies' sockets.
    pub directory: PathBuf,
}
