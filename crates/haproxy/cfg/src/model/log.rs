//! Log targets and log formats.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use sample::{Format, Origin};

use super::server::Source;

/// What a proxy logs and where.
#[derive(Clone, Debug, Default)]
pub struct Logging {
    /// `log` lines, with `log global` expanded.
    pub targets: Vec<Target>,
    /// `log-format`, `option httplog`, `option tcplog`, …; `None`: the default line, logged at accept time.
    pub format: Option<Format>,
    /// `error-log-format`
    pub error_format: Option<Format>,
    /// `log-format-sd`
    pub structured: Option<Format>,
    /// `log-tag`
    pub tag: Option<String>,
    /// `log-steps`. Empty: there is one line for each session or request.
    pub steps: Steps,
}

/// A set of log steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Steps(u16);

impl Steps {
    /// `log-steps all`
    pub const ALL: Self = Self(u16::MAX);

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn contains(self, step: Origin) -> bool {
        self.0 >> step as u16 & 1 != 0
    }

    pub(crate) fn insert(&mut self, step: Origin) {
        self.0 |= 1 << step as u16;
    }
}

/// `log-profile`: overrides the tag and the formats for a `log` line or a `do-log` rule.
#[derive(Debug, Default)]
pub struct Profile {
    /// `log-tag`
    pub tag: Option<String>,
    /// The `on` lines.
    pub(crate) steps: Vec<(On, Override)>,
}

/// The log lines to which an `on` line applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum On {
    Step(Origin),
    Error,
    Any,
}

/// What a profile changes at one step.
#[derive(Debug, Default)]
pub struct Override {
    /// `drop`: no line is sent.
    pub drops: bool,
    /// `format`
    pub format: Option<Format>,
    /// `sd`
    pub structured: Option<Format>,
}

impl Profile {
    /// The most specific `on` line for this origin. It inherits nothing from `on any`.
    pub fn on(&self, origin: Origin) -> Option<&Override> {
        let find = |wanted| self.steps.iter().find(|(on, _)| *on == wanted).map(|(_, it)| it);
        find(if origin.is_error() { On::Error } else { On::Step(origin) }).or_else(|| find(On::Any))
    }
}

/// A reference to a `log-profile` section, which may be read after the line that names it.
#[derive(Clone, Debug, Default)]
pub struct ProfileRef(pub(crate) Arc<OnceLock<Profile>>);

impl ProfileRef {
    /// The profile. It is set once the configuration is loaded.
    pub fn get(&self) -> Option<&Profile> {
        self.0.get()
    }
}

/// `do-log`
#[derive(Clone, Debug)]
pub struct LogAction {
    /// The rule set.
    pub origin: Origin,
    /// `profile`: replaces the profile of each `log` line.
    pub profile: Option<ProfileRef>,
}

/// One `log` line.
#[derive(Clone, Debug)]
pub struct Target {
    pub sink: Sink,
    /// `len`: the maximum line length.
    pub length: usize,
    /// `format`
    pub format: LineFormat,
    /// `sample`: ranges of `1..=size`, and the size.
    pub sample: Option<(Vec<(u32, u32)>, u32)>,
    /// The facility's number.
    pub facility: u8,
    /// Only messages of this severity or higher (a lower number) are sent.
    pub level: u8,
    /// `minlevel`: more severe messages are sent with this level instead.
    pub min_level: u8,
    /// `profile`
    pub profile: Option<ProfileRef>,
}

/// The destination of log messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sink {
    /// Datagrams to this address.
    Udp(SocketAddr),
    /// Datagrams to this socket.
    Unix(PathBuf),
    /// Datagrams to this name in the abstract namespace.
    Abstract(Vec<u8>),
    /// A TCP connection to this address, with an optional `source`. `true`: octet-counted framing.
    Tcp(SocketAddr, bool, Option<Box<Source>>),
    /// A unix stream socket, abstract if the path starts with NUL. `true`: octet-counted framing.
    UnixStream(PathBuf, bool),
    /// `stdout`, `stderr`, `fd@n`
    Descriptor(i32),
    /// `ring@name`
    Ring(String),
    /// `backend@name`
    Backend(String),
}

/// The format of the header that precedes a log message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LineFormat {
    /// No `format`: like `local`, but with the host that `log-send-hostname` sets.
    #[default]
    Default,
    /// `local`: like `rfc3164`, without the host.
    Local,
    /// `rfc3164`
    Rfc3164,
    /// `rfc5424`
    Rfc5424,
    /// `priority`: `<N>` only.
    Priority,
    /// `short`: `<N>` with one digit for the level only.
    Short,
    /// `timed`: `<N>` and the time in ISO form.
    Timed,
    /// `iso`: the time in ISO form.
    Iso,
    /// `raw`: no header.
    Raw,
}
