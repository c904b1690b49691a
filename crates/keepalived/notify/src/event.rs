//! Input and output of the worker: notifications to deliver, and reports.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
pub use sys::script::Outcome;
pub use vrrp::{NotifyKind, TrackKind, TrackerState};

use crate::settings::ScriptCommand;

/// The subject of a notification. Scripts of an instance or group start at once; those of a server run one after
/// the other.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// `vrrp_instance`, by its name in the configuration.
    Instance(String),
    /// `vrrp_sync_group`, by its name.
    Group(String),
    /// `virtual_server`, by the name that Keepalived gives it: `[198.51.100.1]:tcp:80`,
    /// `[GROUP]:tcp:80` or `FWM 5`.
    VirtualServer(String),
    /// `real_server` of a virtual server.
    RealServer {
        /// The real server: `[198.51.100.11]:tcp:80`.
        server: String,
        /// The virtual server, named as in [`Subject::VirtualServer`].
        of: String,
    },
}

impl Subject {
    /// The word in scripts' arguments and FIFO lines: `INSTANCE`, `GROUP`, `VS` or `RS`.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Instance(_) => "INSTANCE",
            Self::Group(_) => "GROUP",
            Self::VirtualServer(_) => "VS",
            Self::RealServer { .. } => "RS",
        }
    }

    /// The name of the instance, group, virtual server or real server.
    pub fn name(&self) -> &str {
        match self {
            Self::Instance(name) | Self::Group(name) | Self::VirtualServer(name) => name,
            Self::RealServer { server, .. } => server,
        }
    }
}

/// The start of FIFO lines: `INSTANCE "V4"`, `RS [198.51.100.11]:tcp:80 [198.51.100.1]:tcp:80`.
impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = self.word();
        match self {
            Self::Instance(name) | Self::Group(name) => write!(f, "{word} \"{name}\""),
            Self::VirtualServer(name) => write!(f, "{word} {name}"),
            Self::RealServer { server, of } => write!(f, "{word} {server} {of}"),
        }
    }
}

/// What happened to the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StateChange {
    /// An instance or group changed.
    Vrrp(NotifyKind),
    /// A real server came up, or a virtual server gained its quorum.
    Up,
    /// A real server went down, or a virtual server lost its quorum.
    Down,
    /// A reload removed a real or virtual server that was up. It is delivered as [`Self::Down`], and its scripts run
    /// before those of other subjects of its kind.
    Removed,
}

impl StateChange {
    /// Whether the subject has entered a state. Changes of priority and unexpected adverts leave it as it is.
    pub fn is_state(self) -> bool {
        use NotifyKind::{BackupPriority, MasterPriority, MasterRxLowerPri};
        !matches!(self, Self::Vrrp(MasterPriority(_) | BackupPriority(_) | MasterRxLowerPri))
    }
}

/// A script to run for a notification.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NotifyScript {
    /// What to run, with the configured arguments.
    pub command: ScriptCommand,
    /// Append [`Notification::arguments`]: true for `notify`, false for `notify_master` and
    /// similar, `notify_up`, `notify_down`, `quorum_up` and `quorum_down`.
    pub with_arguments: bool,
}

/// An event for scripts and FIFOs. Those of one subject are delivered in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    pub subject: Subject,
    pub change: StateChange,
    /// The effective priority; 0 for groups; meaningless for servers.
    pub priority: u8,
    /// Scripts to start, in this order.
    pub scripts: Vec<NotifyScript>,
    /// Write it to the [channels](crate::channels), such as FIFOs.
    pub fifo: bool,
}

impl Notification {
    /// A state change of a real or virtual server: [`StateChange::Up`] or [`StateChange::Down`]. The
    /// scripts get only the configured arguments.
    pub fn of_server(
        subject: Subject,
        up: bool,
        scripts: impl IntoIterator<Item = ScriptCommand>,
        fifo: bool,
    ) -> Self {
        let script = |command| NotifyScript { command, with_arguments: false };
        Self {
            subject,
            change: if up { StateChange::Up } else { StateChange::Down },
            priority: 0,
            scripts: scripts.into_iter().map(script).collect(),
            fifo,
        }
    }

    /// The state word with its suffix: `MASTER`, `MASTER_PRIORITY`, `MASTER_RX_LOWER_PRI`, `UP`.
    pub fn state_word(&self) -> &'static str {
        match self.change {
            StateChange::Vrrp(kind) => kind.word(),
            StateChange::Up => "UP",
            StateChange::Down | StateChange::Removed => "DOWN",
        }
    }

    /// The FIFO's line, newline included: `INSTANCE "V4" MASTER 150\n`,
    /// `VS [198.51.100.1]:tcp:80 UP\n`.
    pub fn line(&self) -> String {
        let (subject, word) = (&self.subject, self.state_word());
        match self.subject {
            Subject::Instance(_) | Subject::Group(_) => {
                format!("{subject} {word} {}\n", self.priority)
            }
            Subject::VirtualServer(_) | Subject::RealServer { .. } => format!("{subject} {word}\n"),
        }
    }

    /// Its scripts as they are run.
    pub fn commands(&self) -> impl Iterator<Item = ScriptCommand> {
        self.scripts.iter().map(|script| match script.with_arguments {
            true => script.command.clone().with_args(self.arguments()),
            false => script.command.clone(),
        })
    }

    /// The arguments for scripts [with arguments](NotifyScript::with_arguments):
    /// `INSTANCE|GROUP NAME STATE PRIORITY`, `VS NAME STATE` or `RS NAME VS-NAME STATE`.
    pub fn arguments(&self) -> Vec<String> {
        let mut out = vec![self.subject.word().to_owned(), self.subject.name().to_owned()];
        if let Subject::RealServer { of, .. } = &self.subject {
            out.push(of.clone());
        }
        out.push(self.state_word().to_owned());
        if matches!(self.subject, Subject::Instance(_) | Subject::Group(_)) {
            out.push(self.priority.to_string());
        }
        out
    }
}

/// One run of a tracked script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// How it ended.
    pub outcome: Outcome,
    /// Its duration; `None` if the result was determined without starting it.
    pub took: Option<Duration>,
    /// The cause, if Standfast itself knows it; usually empty. Never the script's output, because this is logged.
    pub reason: String,
}

/// Identifies a tracked object. Each kind has its own namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TrackerId {
    /// Script, file or process.
    pub kind: TrackKind,
    /// The block's name.
    pub name: String,
}

/// The trackers' last states in an earlier process.
pub type KnownTrackers = HashMap<TrackerId, TrackerState>;

/// A tracker's report. Sent when its state changed, for its first result, after a reload that kept
/// its state for a changed definition, and when a script or a proxy fails for another reason than before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrackerReport {
    pub id: TrackerId,
    pub state: TrackerState,
    /// Whether this is the tracker's first report since the start.
    pub first: bool,
    /// The cause, for `explain`.
    pub detail: TrackerDetail,
}

/// Why a tracker has its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrackerDetail {
    /// Down initially (`init_fail`); no run has ended yet.
    InitFail,
    /// A script cannot be run, and so has no result: the reason and a hint.
    Unrunnable(String),
    /// A script's last run.
    ScriptRun {
        run: Run,
        /// Consecutive results of this kind, including this one.
        in_a_row: u32,
    },
    /// A track file was read.
    File {
        path: PathBuf,
        /// The file's content.
        content: FileContent,
    },
    /// Processes were counted.
    Processes {
        /// The number of matching processes.
        count: u32,
        /// Whether the kernel reports changes (`true`) or processes are scanned periodically.
        events: bool,
    },
    /// A part of a proxy.
    Proxy(ProxyFinding),
}

/// The state of a tracked part of a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyFinding {
    /// A proxy on this machine can serve it.
    Serving,
    /// A proxy is running, and reports that it cannot serve the part.
    CannotServe,
    /// A proxy is running, but does not respond, or its threads are stalled.
    Hung,
    /// The proxy is stopping on request.
    Stopping,
    /// The proxy has exited on request.
    Stopped,
    /// No trackable proxy is running.
    NotRunning,
}

impl ProxyFinding {
    /// Whether the part is down because of a requested stop.
    pub fn is_planned_stop(self) -> bool {
        matches!(self, Self::Stopping | Self::Stopped)
    }
}

impl fmt::Display for ProxyFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Serving => "it is ready for clients",
            Self::CannotServe => "the proxy is running, but this section has no usable server or no open port, or is \
             not in its configuration",
            Self::Hung => "the proxy hangs: it is running but does not respond",
            Self::Stopping => "the proxy is stopping",
            Self::Stopped => "no proxy is running: it was stopped",
            Self::NotRunning => "no proxy is running",
        })
    }
}

/// The content of a track file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileContent {
    /// An integer.
    Number,
    /// No such file: 0.
    Missing,
    /// Nothing but white space: 0.
    Empty,
    /// Not an integer: 0.
    NotANumber,
    /// An integer followed by other text: the integer counts.
    TrailingText,
    /// Outside −2³¹..2³¹: the previous value stays.
    OutOfRange,
    /// It exists but cannot be read: 0, and the reason.
    Unreadable(String),
}

impl fmt::Display for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number => f.write_str("a number"),
            Self::Missing => f.write_str("no such file"),
            Self::Empty => f.write_str("the file is empty"),
            Self::NotANumber => f.write_str("the file does not contain a number"),
            Self::TrailingText => f.write_str("text after the number is ignored"),
            Self::OutOfRange => f.write_str("the file's number is out of range and ignored"),
            Self::Unreadable(why) => write!(f, "the file cannot be read: {why}"),
        }
    }
}

/// A report of the worker to its role, which logs it: the worker itself logs only what fits no
/// report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// A tracked object's state.
    Tracker(TrackerReport),
    /// The output of a failing `vrrp_script` has changed. It may contain secrets: do not log or store it.
    CheckOutput {
        /// The block's name.
        name: String,
        /// The last line; empty if there is none, or the script has succeeded.
        line: String,
    },
    /// All checks have ended after [`Worker::interrupt_checks`](crate::Worker::interrupt_checks).
    ChecksEnded,
    /// The subject's oldest queued script has left the queue: it was started, failed to start, or was dropped.
    ScriptDequeued(Subject),
    /// The response to [`Worker::confirm_stop`](crate::Worker::confirm_stop).
    StopDelivered,
    /// A notification script ended, could not be started, or was dropped.
    ScriptFinished { subject: Subject, program: PathBuf, outcome: Outcome, took: Duration },
    /// A script was dropped without being run.
    ScriptDropped { subject: Subject, program: PathBuf, reason: DropReason },
    /// A FIFO failed or recovered.
    Fifo { path: PathBuf, event: FifoEvent },
    /// The last proxy that serves these parts is stopping, and waits for
    /// [`Worker::handed_over`](crate::Worker::handed_over).
    ProxyStopping {
        /// The names of their trackers.
        parts: Vec<String>,
    },
    /// That proxy is no longer waiting. Its parts were reported as down before.
    ProxyReleased,
    /// A proxy was stopped while a notify script was running.
    ProxyStoppedByScript,
    /// The worker of a tracked proxy has started or stopped crashing repeatedly.
    ProxyCrashLoop {
        /// Whether it is in a crash loop now.
        active: bool,
    },
    /// The worker has stopped; the last report.
    Stopped {
        /// Notification scripts that had not ended at the deadline (killed, or never run).
        unfinished_scripts: usize,
        /// Minimum number of FIFO lines that were unread at the deadline: the content of a pipe
        /// counts as one line.
        unread_lines: usize,
    },
}

/// Why a script was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// Too many were queued (`ScriptLimits::queue`).
    QueueFull,
    /// The daemon stopped before it could run.
    Deadline,
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::QueueFull => "too many scripts were waiting",
            Self::Deadline => "the daemon stopped before it could run",
        })
    }
}

/// A change of a FIFO's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FifoEvent {
    /// It could not be created or opened: the reason and a remedy. Lines are queued, and it is
    /// retried.
    CannotOpen(String),
    /// It was opened.
    Opened {
        /// We created it (and remove it at the end).
        created: bool,
    },
    /// The pipe is full because nothing reads it; lines are queued in memory.
    Full,
    /// All queued lines were written.
    CaughtUp,
    /// The queue was full: number of lines dropped since the last such report.
    Dropped(u64),
    /// The reader script ended and is restarted after the delay.
    ReaderEnded { outcome: Outcome, restart_in: Duration },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entered(subject: Subject) -> Notification {
        let master = StateChange::Vrrp(NotifyKind::Master);
        Notification { subject, change: master, priority: 150, scripts: Vec::new(), fifo: true }
    }

    #[test]
    fn fifo_lines_match_keepalived() {
        let (real, of) = ("[198.51.100.11]:tcp:80", "[198.51.100.1]:tcp:80");
        let server = Subject::RealServer { server: real.into(), of: of.into() };
        let lines = [
            entered(Subject::Instance("V4".into())).line(),
            Notification::of_server(server, false, [], true).line(),
            Notification::of_server(Subject::VirtualServer("FWM 5".into()), true, [], true).line(),
        ];
        let wanted = [
            "INSTANCE \"V4\" MASTER 150\n",
            "RS [198.51.100.11]:tcp:80 [198.51.100.1]:tcp:80 DOWN\n",
            "VS FWM 5 UP\n",
        ];
        assert_eq!(lines, wanted);
    }

    #[test]
    fn arguments_name_the_subject_and_its_state() {
        let group = entered(Subject::Group("G".into()));
        assert_eq!(group.arguments(), ["GROUP", "G", "MASTER", "150"]);
        let server = Subject::RealServer { server: "[a]:tcp:1".into(), of: "FWM 5".into() };
        let up = Notification::of_server(server, true, [], false);
        assert_eq!(up.arguments(), ["RS", "[a]:tcp:1", "FWM 5", "UP"]);
    }
}
