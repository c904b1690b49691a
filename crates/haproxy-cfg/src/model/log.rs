//! Log targets and log formats.

use std::net::SocketAddr;
use std::path::PathBuf;

use sample::Format;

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
}

/// One `log` line.
#[derive(Clone, Debug)]
pub struct Target {
    /// The destination.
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
