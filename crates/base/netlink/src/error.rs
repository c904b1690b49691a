//! Errors of netlink requests.

use nix::errno::Errno;

/// Why a request or a dump failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KernelError {
    /// The kernel refused the request.
    #[error("{}{}", errno.desc(), explanation(message.as_deref()))]
    Refused {
        errno: Errno,
        /// The kernel's explanation (extended acknowledgement), if any.
        message: Option<String>,
    },
    /// The socket failed.
    #[error("netlink socket: {}", .0.desc())]
    Socket(Errno),
    /// Responses were lost because the receive buffer was full. It is unknown whether the request was executed: dump
    /// and compare.
    #[error("the kernel's response was lost (receive buffer overrun)")]
    Overrun,
    /// No response within the time limit.
    #[error("the kernel did not respond in time")]
    TimedOut,
    /// A dump was repeatedly interrupted by changes.
    #[error("the kernel's tables changed faster than they could be read")]
    Unstable,
    /// This crate cannot encode the request; the text names the part.
    #[error("not supported: {0}")]
    Unsupported(&'static str),
    /// The kernel's message is invalid; the text names the part.
    #[error("malformed netlink message: {0}")]
    Malformed(&'static str),
}

impl KernelError {
    /// The kernel's error number, if any.
    #[must_use]
    pub fn errno(&self) -> Option<Errno> {
        match self {
            Self::Refused { errno, .. } | Self::Socket(errno) => Some(*errno),
            _ => None,
        }
    }

    /// Whether an exclusive add was refused because the entry exists already.
    #[must_use]
    pub fn already_exists(&self) -> bool {
        self.errno() == Some(Errno::EEXIST)
    }

    /// Whether a delete was refused because there is no such entry (or no such interface).
    #[must_use]
    pub fn already_gone(&self) -> bool {
        matches!(
            self.errno(),
            Some(Errno::ENOENT | Errno::ESRCH | Errno::EADDRNOTAVAIL | Errno::ENODEV)
        )
    }
}

fn explanation(message: Option<&str>) -> String {
    message.map(|text| format!(": {text}")).unwrap_or_default()
}
