//! HAProxy's "session state at disconnection": why and in which phase a session ended (`%ts`), and what happened to its
//! persistence cookie (`%tsc`). The discriminant of each variant is its letter in the log.

use std::fmt::{self, Write as _};

/// The first event that ended a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Cause {
    #[default]
    Normal = b'-',
    ClientAbort = b'C',
    ClientTimeout = b'c',
    /// The server aborted or refused the connection, or no server was available.
    ServerAbort = b'S',
    ServerTimeout = b's',
    /// The proxy ended the session because of a rule, a limit or an invalid message.
    ProxyAbort = b'P',
    /// The proxy responded without a server.
    LocalResponse = b'L',
    /// The proxy ran out of memory, file descriptors or ports.
    ResourceExhausted = b'R',
    InternalError = b'I',
    /// The session's server went down (`on-marked-down shutdown-sessions`).
    ServerDown = b'D',
    /// The session was on a backup server, and an active one came up (`on-marked-up shutdown-backup-sessions`).
    ServerUp = b'U',
    /// An operator, a hard stop or a limit shut the session down.
    Killed = b'K',
}

impl Cause {
    /// The inverse of `cause as u8`, for a cause that is stored in an atomic integer.
    #[cold]
    pub fn from_letter(letter: u8) -> Option<Self> {
        let all = [
            Self::Normal,
            Self::ClientAbort,
            Self::ClientTimeout,
            Self::ServerAbort,
            Self::ServerTimeout,
            Self::ProxyAbort,
            Self::LocalResponse,
            Self::ResourceExhausted,
            Self::InternalError,
            Self::ServerDown,
            Self::ServerUp,
            Self::Killed,
        ];
        all.into_iter().find(|cause| *cause as u8 == letter)
    }

    /// Whether a server failed, or the proxy could not do its work.
    #[inline]
    pub fn is_server_or_proxy_error(self) -> bool {
        matches!(
            self,
            Self::ServerAbort | Self::ServerTimeout | Self::ResourceExhausted | Self::InternalError
        )
    }
}

/// What a session was doing when it ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// The session completed, or it was a TCP session that was shut down.
    #[default]
    None = b'-',
    /// Reading the request or running its rules. No server has received anything.
    Request = b'R',
    /// Waiting for a server's slot.
    Queue = b'Q',
    /// Connecting to the server.
    Connect = b'C',
    /// Waiting for the response headers, or running their rules.
    Headers = b'H',
    /// Transferring a body or a TCP stream.
    Data = b'D',
    /// Held by a `tarpit` rule.
    Tarpit = b'T',
}

/// The termination state. It is displayed as its two letters, such as `sH`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Termination {
    pub cause: Cause,
    pub phase: Phase,
}

impl Termination {
    #[inline]
    pub const fn new(cause: Cause, phase: Phase) -> Self {
        Self { cause, phase }
    }

    /// `%ts`
    #[inline]
    pub fn letters(self) -> [u8; 2] {
        [self.cause as u8, self.phase as u8]
    }

    /// `%tsc`
    #[inline]
    pub fn letters_with(self, cookies: CookieStates) -> [u8; 4] {
        let [cause, phase] = self.letters();
        [cause, phase, cookies.request as u8, cookies.response as u8]
    }
}

impl fmt::Display for Termination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.letters().into_iter().try_for_each(|letter| f.write_char(letter.into()))
    }
}

/// The state of the persistence cookie in a request and in its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CookieStates {
    pub request: RequestCookie,
    pub response: ResponseCookie,
}

/// The persistence cookie that the client sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum RequestCookie {
    /// The backend manages no cookie.
    #[default]
    NotApplicable = b'-',
    Absent = b'N',
    /// The cookie names an unknown server.
    Invalid = b'I',
    /// The cookie names a server that is down, or the request was redispatched.
    Down = b'D',
    Valid = b'V',
    /// The cookie was unused for longer than `maxidle`.
    Expired = b'E',
    /// The cookie is older than `maxlife`.
    Old = b'O',
    /// `use-server` or `ignore-persist` took precedence over the cookie.
    Unused = b'U',
}

/// What the proxy did with the persistence cookie of the response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum ResponseCookie {
    /// The backend manages no cookie.
    #[default]
    NotApplicable = b'-',
    /// Neither the server nor the proxy set the cookie.
    Absent = b'N',
    Inserted = b'I',
    /// The proxy set the client's cookie again, with new dates.
    Updated = b'U',
    /// The server set the cookie, and the proxy forwarded it unchanged.
    Provided = b'P',
    Rewritten = b'R',
    Deleted = b'D',
}
