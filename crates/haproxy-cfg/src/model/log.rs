//! Log targets and log formats.

use std::net::SocketAddr;
use std::path::PathBuf;

use sample::Format;

use super::server::Source;

/// What a proxy logs and where.
#[derive(Clone, Debug, Default)]
pub struct Logging {
    /// `log` lines; `log global` is spread out.
    pub targets: Vec<Target>,
    /// `log-format`, `option httplog`, `option tcplog`, …; `None`: a line at the accept.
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
    /// Where to.
    pub sink: Sink,
    /// `len`: the longest line.
    pub length: usize,
    /// `format`
    pub format: LineFormat,
    /// `sample`: ranges of `1..=size`, and the size.
    pub sample: Option<(Vec<(u32, u32)>, u32)>,
    /// The facility's number.
    pub facility: u8,
    /// Lines of this level and graver ones (smaller numbers) go out.
    pub level: u8,
    /// Lines are at least as harmless as this (`minlevel`).
    pub least_level: u8,
}

/// Where log lines go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sink {
    /// Datagrams to this address.
    Udp(SocketAddr),
    /// Datagrams to this socket.
    Unix(PathBuf),
    /// Datagrams to this name in the abstract space.
    Abstract(Vec<u8>),
    /// A stream to this address; `true`: with the length before each line. A server may have a `source`.
    Tcp(SocketAddr, bool, Option<Box<Source>>),
    /// A stream to this socket, in the abstract space if it begins with a NUL; `true`: as above.
    UnixStream(PathBuf, bool),
    /// `stdout`, `stderr`, `fd@n`
    Descriptor(i32),
    /// `ring@name`
    Ring(String),
    /// `backend@name`
    Backend(String),
}

/// What stands before the message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LineFormat {
    /// No `format`: like `local`, but with the host that `log-send-hostname` sets.
    #[default]
    Usual,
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
    /// `raw`: nothing.
    Raw,
}
