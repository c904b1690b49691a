//! Server events and the changes that they cause.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::agent::Report;
use super::counter::Counter;

/// How a server's state is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `check`
    pub check: bool,
    /// `rise`: so many good checks take it up.
    pub rise: u32,
    /// `fall`: so many failed ones take it down.
    pub fall: u32,
    /// `inter`
    pub interval: Duration,
    /// `fastinter`, while it is between up and down.
    pub fast: Option<Duration>,
    /// `downinter`, while it is down.
    pub down: Option<Duration>,
    /// `agent-check`: `agent-inter`
    pub agent: Option<Duration>,
    /// `error-limit`: after so many errors in a row `on-error` is done.
    pub error_limit: u32,
    /// `on-error`
    pub on_error: OnError,
    /// `slowstart`
    pub slow_start: Option<Duration>,
    /// `init-state`
    pub initial: Initial,
    /// `disabled`
    pub disabled: bool,
    /// It was added by the runtime API: its checks and its agent begin when somebody orders it.
    pub added: bool,
    /// `track`: `backend/server`, whose state this one takes.
    pub track: Option<Arc<str>>,
}

/// What a server is before its first check: at the start, and after maintenance.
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
    /// It counts as a failed check.
    #[default]
    FailCheck,
    /// The next failed check takes it down.
    SuddenDeath,
    /// It is down at once.
    MarkDown,
}

/// Whether a server works. The numbers are those of `show servers state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It does not.
    Stopped = 0,
    /// It does again, and gets more and more requests (`slowstart`).
    Starting = 1,
    /// It does.
    Running = 2,
    /// It does, but wants no new clients.
    Stopping = 3,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A check ended.
    Check(Outcome),
    /// The agent said something. A connection to it that fails is no event.
    Agent(Report),
    /// A request went well (`true`) or failed, as `observe` sees it.
    Traffic(bool),
    /// An operator wants something.
    Order(Order),
    /// An override of `standfast server` starts, changes or ends. No other event can undo it.
    Override(Option<Hold>),
    /// The server that this one tracks is now so. To be told at the start, and after each event there.
    Tracked(View),
    /// Its name has an address, or none (any more).
    Resolved(bool),
    /// Its name stands for another machine: it goes through maintenance in one step.
    Replaced,
    /// Time went by: ends a slow start.
    Tick,
}

/// The state in which an override holds a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// `DRAIN`
    Drain,
    /// `MAINT`
    Maintain,
}

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Well.
    Passed,
    /// Well, but the server wants no new clients (`http-check disable-on-404`).
    Stopping,
    /// Not well.
    Failed,
}

/// Orders of the runtime API and the statistics page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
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

/// What a server that tracks another one sees of it.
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

/// What came of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A check moved the count (`option log-health-checks` logs it).
    Counted,
    /// It works again.
    Up(Cause),
    /// It does not work any more.
    Down(Cause),
    /// It wants no new clients.
    Stopping(Cause),
    /// It is taken out of service.
    Maintained {
        /// It worked until now.
        was_up: bool,
        /// By whom.
        cause: Cause,
    },
    /// It is back from maintenance.
    Released {
        /// What it is now.
        state: State,
        /// It gets no new clients.
        drained: bool,
        /// Who had taken it out of service.
        cause: Cause,
    },
    /// It gets no new clients.
    Drained(Cause),
    /// It gets new clients again.
    Undrained(Cause),
    /// The agent wants this weight.
    Weight(u32),
    /// The agent wants this `maxconn`.
    MaxConnections(u32),
    /// The next check should come after `fastinter` at the latest.
    CheckSoon,
}

/// Why a server changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A check.
    Check,
    /// The agent.
    Agent,
    /// Errors in traffic (`observe`).
    Traffic,
    /// An operator.
    Operator,
    /// An override of `standfast server`.
    Override,
    /// The server that it tracks: `backend/server`.
    Tracked(Arc<str>),
    /// Its name has no address.
    Resolution,
}

/// What HAProxy's log line about a change ends with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// Nothing.
    None,
    /// `. 2 active and 0 backup servers online. 0 sessions requeued, 0 total in queue.`
    Online,
    /// `. 1 active and 0 backup servers left. 0 sessions active, 0 requeued, 0 remaining in queue.`
    Left,
}

impl Change {
    /// How HAProxy's log line ends. It begins with `Server backend/server ` and this change as text;
    /// after a check or an agent, `, reason: …` stands between them.
    pub fn tail(&self) -> Tail {
        match self {
            Self::Up(_) | Self::Stopping(_) | Self::Drained(_) => Tail::Online,
            Self::Down(_) | Self::Maintained { was_up: true, .. } => Tail::Left,
            _ => Tail::None,
        }
    }

    /// It comes from an order, and from no check.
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

    /// HAProxy logs it.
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
            Self::MaxConnections(most) => write!(f, "has maxconn {most}"),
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
