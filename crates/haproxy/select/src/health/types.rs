//! Server events and the changes that they cause.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::agent::Report;
use super::counter::Counter;

/// The settings that determine a server's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `check`
    pub check: bool,
    /// `rise`: the number of passed checks that bring it up.
    pub rise: u32,
    /// `fall`: the number of failed checks that take it down.
    pub fall: u32,
    /// `inter`
    pub interval: Duration,
    /// `fastinter`, while it is between up and down.
    pub fast: Option<Duration>,
    /// `downinter`, while it is down.
    pub down: Option<Duration>,
    /// `agent-check`: `agent-inter`
    pub agent: Option<Duration>,
    /// `error-limit`: the number of consecutive errors that trigger `on-error`.
    pub error_limit: u32,
    /// `on-error`
    pub on_error: OnError,
    /// `slowstart`
    pub slow_start: Option<Duration>,
    /// `init-state`
    pub initial: Initial,
    /// `disabled`
    pub disabled: bool,
    /// The server was added through the runtime API, so its checks and agent start disabled.
    pub added: bool,
    /// `track`: the `backend/server` whose state this server follows.
    pub track: Option<Arc<str>>,
}

/// `init-state`: the state before the first check, at startup and after maintenance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Initial {
    /// Up, until `fall` checks have failed.
    FullyUp,
    /// Up, until one check has failed.
    #[default]
    Up,
    /// Down, until one check has passed.
    Down,
    /// Down, until `rise` checks have passed.
    FullyDown,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            check: false,
            rise: 2,
            fall: 3,
            interval: Duration::from_secs(2),
            fast: None,
            down: None,
            agent: None,
            error_limit: 10,
            on_error: OnError::default(),
            slow_start: None,
            initial: Initial::default(),
            disabled: false,
            added: false,
            track: None,
        }
    }
}

/// `on-error`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnError {
    /// Checks run with `fastinter`.
    FastInterval,
    /// Counts as a failed check.
    #[default]
    FailCheck,
    /// The next failed check takes the server down.
    SuddenDeath,
    /// Takes the server down immediately.
    MarkDown,
}

/// The operational state of a server. The numbers are those of `show servers state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Stopped = 0,
    /// Recovered, and receiving a growing share of requests (`slowstart`).
    Starting = 1,
    Running = 2,
    /// Running, but accepting no new clients.
    Stopping = 3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Check(Outcome),
    /// The agent replied. A failed connection to the agent produces no event.
    Agent(Report),
    /// A request succeeded (`true`) or failed, according to `observe`.
    Traffic(bool),
    /// An operator's command.
    Command(AdminCommand),
    /// An override of `standfast server` starts, changes or ends. No other event can undo it.
    Override(Option<OverrideState>),
    /// The tracked server's current state. Send it at startup, and after each event of that server.
    Tracked(View),
    /// Whether the server's name resolves to an address.
    Resolved(bool),
    /// The name now resolves to another machine: the server enters and leaves maintenance in one step.
    Replaced,
    /// A timer tick, which may end a slow start.
    Tick,
}

/// The state that an override imposes on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverrideState {
    /// `DRAIN`
    Drain,
    /// `MAINT`
    Maintain,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    /// Passed, but the server accepts no new clients (`http-check disable-on-404`).
    Stopping,
    Failed,
}

/// Commands of the runtime API and the statistics page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// `set server … state ready`
    Ready,
    /// `state drain`
    Drain,
    /// `state maint`
    Maintain,
    /// `action=disable`, `action=enable` of the statistics page: a drain stays as it is.
    Maintained(bool),
    /// `action=stop`, `action=start`: maintenance stays as it is.
    Drained(bool),
    /// `set server … health up`
    Up,
    /// `health stopping`
    Stopping,
    /// `health down`
    Down,
    /// `set server … agent up`
    AgentUp,
    /// `agent down`
    AgentDown,
    /// `enable health`, `disable health`
    Check(bool),
    /// `enable agent`, `disable agent`
    Agent(bool),
}

/// The state of a tracked server, as its trackers receive it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    pub(super) state: State,
    pub(super) maintained: bool,
    pub(super) drained: bool,
    pub(super) check: Counter,
    pub(super) agent: Counter,
}

impl View {
    /// Whether that server is in maintenance.
    pub fn is_maintained(&self) -> bool {
        self.maintained
    }
}

/// A change caused by an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A check changed the rise/fall counter (`option log-health-checks` logs it).
    Counted,
    Up(Cause),
    Down(Cause),
    /// The server accepts no new clients.
    Stopping(Cause),
    /// The server entered maintenance.
    Maintained {
        was_up: bool,
        cause: Cause,
    },
    /// The server left maintenance.
    Released {
        state: State,
        drained: bool,
        /// The source that had put it into maintenance.
        cause: Cause,
    },
    Drained(Cause),
    Undrained(Cause),
    /// The agent requests this weight.
    Weight(u32),
    /// The agent requests this `maxconn`.
    MaxConnections(u32),
    /// The next check should come after `fastinter` at the latest.
    CheckSoon,
}

/// Why a server changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    Check,
    Agent,
    /// Errors in traffic (`observe`).
    Traffic,
    Operator,
    /// An override of `standfast server`.
    Override,
    /// The server that it tracks: `backend/server`.
    Tracked(Arc<str>),
    /// DNS resolution of the server's name.
    Resolution,
}

/// The suffix of HAProxy's log line about a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogSuffix {
    None,
    /// `. 2 active and 0 backup servers online. 0 sessions requeued, 0 total in queue.`
    Online,
    /// `. 1 active and 0 backup servers left. 0 sessions active, 0 requeued, 0 remaining in queue.`
    Left,
}

impl Change {
    /// The suffix of HAProxy's log line. The line starts with `Server backend/server ` and this change as text; after a
    /// check or an agent reply, `, reason: …` precedes the suffix.
    pub fn log_suffix(&self) -> LogSuffix {
        match self {
            Self::Up(_) | Self::Stopping(_) | Self::Drained(_) => LogSuffix::Online,
            Self::Down(_) | Self::Maintained { was_up: true, .. } => LogSuffix::Left,
            _ => LogSuffix::None,
        }
    }

    /// Whether it concerns maintenance or drain, as opposed to health.
    pub fn is_administrative(&self) -> bool {
        matches!(
            self,
            Self::Maintained { .. } | Self::Released { .. } | Self::Drained(_) | Self::Undrained(_)
        )
    }

    /// Whether an override has caused it.
    pub fn is_override(&self) -> bool {
        matches!(
            self,
            Self::Maintained { cause: Cause::Override, .. }
                | Self::Released { cause: Cause::Override, .. }
                | Self::Drained(Cause::Override)
                | Self::Undrained(Cause::Override)
        )
    }

    /// Whether HAProxy logs it.
    pub fn is_logged(&self) -> bool {
        !matches!(self, Self::Counted | Self::Weight(_) | Self::MaxConnections(_) | Self::CheckSoon)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Up(cause) => write!(f, "is UP{}", Changed(cause)),
            Self::Down(cause) => write!(f, "is DOWN{}", Changed(cause)),
            Self::Stopping(cause) => write!(f, "is stopping{}", Changed(cause)),
            Self::Maintained { was_up: true, cause } => {
                write!(f, "is going DOWN for maintenance{}", Via(cause))
            }
            Self::Maintained { was_up: false, cause } => {
                write!(f, "was DOWN and now enters maintenance{}", Via(cause))
            }
            Self::Released { state, drained, cause } => {
                let state = match state {
                    State::Stopped => "DOWN",
                    State::Stopping => "stopping",
                    State::Starting | State::Running => "UP",
                };
                let ready = if *drained { "DRAIN" } else { "READY" };
                let what = match cause {
                    Cause::Tracked(_) => "leaving maintenance",
                    Cause::Resolution => "resolves again",
                    _ => "leaving forced maintenance",
                };
                write!(f, "is {state}/{ready} ({what})")
            }
            Self::Drained(cause) => write!(f, "enters drain state{}", Via(cause)),
            Self::Undrained(Cause::Tracked(_)) => f.write_str("is UP (leaving drain)"),
            Self::Undrained(_) => f.write_str("is UP (leaving forced drain)"),
            Self::Counted => f.write_str("was checked"),
            Self::Weight(weight) => write!(f, "has weight {weight}"),
            Self::MaxConnections(max) => write!(f, "has maxconn {max}"),
            Self::CheckSoon => f.write_str("will be checked soon"),
        }
    }
}

struct Via<'a>(&'a Cause);

impl fmt::Display for Via<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Cause::Tracked(name) => write!(f, " via {name}"),
            Cause::Resolution => f.write_str(" (No IP for server)"),
            _ => Ok(()),
        }
    }
}

struct Changed<'a>(&'a Cause);

impl fmt::Display for Changed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Cause::Operator => f.write_str(", changed from CLI"),
            other => Via(other).fmt(f),
        }
    }
}
