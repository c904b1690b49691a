//! Process management that the supervisor and the proxy's master share. Each has its own event loop.
//!
//! | task | module |
//! |---|---|
//! | a child process and the channel to it | [`child`] |
//! | when to restart a child, and when to give up | [`restart`] |
//! | executing the installed binary in a live upgrade | [`upgrade`] |

pub(crate) mod child;
pub(crate) mod restart;
pub(crate) mod upgrade;

/// The hidden argument that starts this program as one of its own child processes.
pub(crate) const ROLE_WORD: &str = "role";
/// The number of SIGKILL.
pub(crate) const SIGKILL: i32 = 9;
