//! Process management that the supervisor and the proxy's master share.

pub(crate) mod restart;
pub(crate) mod upgrade;

/// The hidden argument that starts this program as one of its own child processes.
pub(crate) const ROLE_WORD: &str = "role";
/// The number of SIGKILL.
pub(crate) const SIGKILL: i32 = 9;
