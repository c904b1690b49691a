//! Distinguishes a client with a slow server from a client that floods the proxy with reset streams.

/// The aborted streams that are allowed per millisecond of a connection's age. A client that repeatedly cancels all of
/// its 100 streams after 20 ms merely has a slow server.
const RESETS_PER_MILLISECOND: u64 = 5;
/// The allowance accumulates for this many milliseconds: after a stall of the network or the proxy, the client's frames
/// arrive at once.
const MAX_STALL_MS: u64 = 2000;

/// A token bucket for the streams that a client may abort without counting as a flood.
#[derive(Clone, Copy, Debug)]
pub struct ResetAllowance {
    /// The time up to which the allowance is used, multiplied by [`RESETS_PER_MILLISECOND`].
    used: u64,
}

impl ResetAllowance {
    /// For a connection that starts at `now`, in milliseconds.
    #[must_use]
    pub fn since(now: u64) -> Self {
        Self { used: now * RESETS_PER_MILLISECOND }
    }

    /// Uses the allowance for one aborted stream. Returns `false` if none is left.
    pub fn try_consume(&mut self, now: u64) -> bool {
        self.used = self.used.max(now.saturating_sub(MAX_STALL_MS) * RESETS_PER_MILLISECOND);
        let is_allowed = self.used < now * RESETS_PER_MILLISECOND;
        self.used += u64::from(is_allowed);
        is_allowed
    }
}
