//! The result of a probe: a success, or a failure with the expected and actual response. The
//! protocol modules supply the messages.

use std::borrow::Cow;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq)]
pub struct Success {
    /// A summary: `connected`, `HTTP 200, 5 bytes`.
    pub detail: Cow<'static, str>,
    /// The weight that the probe sets; `None`: as configured.
    pub weight: Option<Weight>,
    /// How long it took; zero if there was no waiting.
    pub took: Duration,
}

impl Success {
    /// A success that does not change the weight.
    pub fn new(detail: impl Into<Cow<'static, str>>, took: Duration) -> Self {
        Self { detail: detail.into(), weight: None, took }
    }
}

impl fmt::Display for Success {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.detail, After(self.took))
    }
}

/// How a probe changes its server's weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Weight {
    /// Replaces the configured weight (`misc_dynamic`).
    Set(u32),
    /// Added to the configured weight (`FILE_CHECK`). The sum over all checks is at least 0.
    Add(i64),
}

/// A failed probe.
///
/// Displayed as actual and expected response: `HTTP 503, expected 200-299, from 198.51.100.11:80 after 41 ms`.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub cause: Cause,
    /// The probed address; `None` without a network.
    pub from: Option<SocketAddr>,
    /// How long it took; zero if that is meaningless.
    pub took: Duration,
}

impl Failure {
    /// A failure of a network peer.
    pub fn new(cause: impl Into<Cause>, from: SocketAddr, took: Duration) -> Self {
        Self { cause: cause.into(), from: Some(from), took }
    }

    /// A failure without a network.
    pub fn local(cause: impl Into<Cause>, took: Duration) -> Self {
        Self { cause: cause.into(), from: None, took }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.cause, self.from) {
            (Cause::Timeout { within }, Some(from)) => {
                write!(f, "no response from {from} within {}", Seconds(*within))
            }
            (Cause::Refused, Some(from)) => {
                write!(f, "connection refused by {from} after {} ms", self.took.as_millis())
            }
            (Cause::Reset, Some(from)) => {
                write!(f, "connection reset by {from} after {} ms", self.took.as_millis())
            }
            (Cause::Socket { .. }, Some(from)) => write!(f, "{} for {from}", self.cause),
            (Cause::Unreachable(_), Some(from)) => {
                write!(
                    f,
                    "{from} is unreachable: {} after {} ms",
                    self.cause,
                    self.took.as_millis()
                )
            }
            (cause, Some(from)) => {
                write!(f, "{cause}, from {from} after {} ms", self.took.as_millis())
            }
            (cause, None) => write!(f, "{cause}{}", After(self.took)),
        }
    }
}

impl std::error::Error for Failure {}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Cause {
    /// The server's side refused the connection (RST, or ICMP port unreachable).
    #[error("connection refused")]
    Refused,
    /// The peer reset the connection (RST).
    #[error("connection reset")]
    Reset,
    /// The server is unreachable (ICMP, no route, no neighbour).
    #[error("{0}")]
    Unreachable(Errno),
    /// Timed out without a response.
    #[error("no response within {}", Seconds(*.within))]
    Timeout {
        /// The configured timeout.
        within: Duration,
    },
    /// The local socket could not be created as configured: this says nothing about the server.
    #[error("cannot {step}: {error}")]
    Socket { step: Socket, error: Errno },
    /// An unexpected response, described by its protocol.
    #[error("{0}")]
    BadResponse(Box<str>),
    /// The server's TLS certificate was rejected.
    #[error("{0}")]
    Certificate(Box<str>),
    /// A local problem prevented the probe.
    #[error("{reason}")]
    Local {
        reason: Box<str>,
        /// See [`Cause::is_permanent`].
        permanent: bool,
    },
}

impl Cause {
    /// The cause of an error when connecting, reading or writing.
    pub fn of(error: &std::io::Error) -> Self {
        use std::io::ErrorKind;
        let local = || Self::Socket { step: Socket::Connect, error: Errno::of(error) };
        match error.kind() {
            ErrorKind::ConnectionRefused => Self::Refused,
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::ConnectionAborted => {
                Self::Reset
            }
            // No local port or memory left: this says nothing about the server.
            ErrorKind::AddrNotAvailable
            | ErrorKind::AddrInUse
            | ErrorKind::WouldBlock
            | ErrorKind::OutOfMemory => local(),
            _ if error.raw_os_error() == Some(nix::errno::Errno::ENOBUFS as i32) => local(),
            _ => Self::Unreachable(Errno::of(error)),
        }
    }

    /// The cause of an error when sending a datagram. If the interface drops it, clients do not reach the server
    /// either.
    pub fn of_datagram(error: &std::io::Error) -> Self {
        match error.raw_os_error() {
            Some(nix::libc::ENOBUFS) => Self::Unreachable(Errno::of(error)),
            _ => Self::of(error),
        }
    }

    /// An unexpected response.
    pub fn bad_response(failure: &impl fmt::Display) -> Self {
        Self::BadResponse(failure.to_string().into())
    }

    /// A local problem.
    pub fn local(reason: &impl fmt::Display, permanent: bool) -> Self {
        Self::Local { reason: reason.to_string().into(), permanent }
    }

    /// Whether the problem is local and says nothing about the server.
    pub fn is_local(&self) -> bool {
        matches!(self, Self::Socket { .. } | Self::Local { .. })
    }

    /// Whether a local problem lasts until the configuration is fixed or a file is restored, unlike a shortage
    /// of descriptors, ports or memory.
    pub fn is_permanent(&self) -> bool {
        use nix::libc::{EADDRINUSE, EMFILE, ENFILE, ENOBUFS, ENOMEM};
        match self {
            Self::Socket { step, error: Errno(error) } => {
                *step != Socket::Connect
                    && ![EMFILE, ENFILE, ENOMEM, ENOBUFS, EADDRINUSE].contains(error)
            }
            Self::Local { permanent, .. } => *permanent,
            _ => false,
        }
    }
}

/// A step of creating a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Socket {
    #[error("create a socket")]
    Create,
    /// `bindto`, `bind_port`.
    #[error("bind to the local address")]
    Bind,
    /// `bind_if`.
    #[error("bind to the interface")]
    Interface,
    /// `fwmark`.
    #[error("set the firewall mark")]
    Mark,
    /// Connecting: no local port or memory left.
    #[error("connect")]
    Connect,
}

/// An error number, displayed as the system's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Errno(pub i32);

impl Errno {
    /// The number of that error; 0 if it has none.
    pub fn of(error: &std::io::Error) -> Self {
        Self(error.raw_os_error().unwrap_or(0))
    }
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = std::io::Error::from_raw_os_error(self.0).to_string();
        f.write_str(text.split(" (os error").next().unwrap_or(&text))
    }
}

/// ` after 41 ms`; empty if there was no waiting.
struct After(Duration);

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_zero() { Ok(()) } else { write!(f, " after {} ms", self.0.as_millis()) }
    }
}

/// A timeout in seconds, as configured: `5 s`, `0.25 s`.
pub(crate) struct Seconds(pub(crate) Duration);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} s", self.0.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(cause: impl Into<Cause>) -> String {
        let from = "198.51.100.11:80".parse().unwrap();
        Failure::new(cause, from, Duration::from_micros(41_900)).to_string()
    }

    fn errno(error: i32) -> Cause {
        Cause::of(&std::io::Error::from_raw_os_error(error))
    }

    #[test]
    fn failures_name_cause_and_server() {
        assert_eq!(text(Cause::Refused), "connection refused by 198.51.100.11:80 after 41 ms");
        assert_eq!(text(Cause::Reset), "connection reset by 198.51.100.11:80 after 41 ms");
        let within = Duration::from_millis(2_500);
        assert_eq!(
            text(Cause::Timeout { within }),
            "no response from 198.51.100.11:80 within 2.5 s"
        );
        assert_eq!(
            text(Cause::Unreachable(Errno(113))),
            "198.51.100.11:80 is unreachable: No route to host after 41 ms"
        );
        assert_eq!(
            text(Cause::bad_response(&"HTTP 503, expected 200-299")),
            "HTTP 503, expected 200-299, from 198.51.100.11:80 after 41 ms"
        );
    }

    #[test]
    fn local_failures_have_no_address() {
        let local =
            |took| Failure::local(Cause::bad_response(&"value 3, expected 0"), took).to_string();
        assert_eq!(local(Duration::from_millis(7)), "value 3, expected 0 after 7 ms");
        assert_eq!(local(Duration::ZERO), "value 3, expected 0");
    }

    #[test]
    fn local_errors_are_not_server_failures() {
        for local in [99, 98, 11, 12, 105] {
            assert!(errno(local).is_local(), "{local}");
        }
        for remote in [111, 104, 113, 101, 110] {
            assert!(!errno(remote).is_local(), "{remote}");
        }
        assert_eq!(
            text(errno(99)),
            "cannot connect: Cannot assign requested address for 198.51.100.11:80"
        );
    }
}
