//! Distinguishes a client with a slow server from a client that floods the proxy with reset streams.

/// For each millisecond that a connection has lasted so many broken streams do not count: a client that gives up all of
/// its hundred after 20 ms, again and again, has a slow server.
const PACE: u64 = 5;
/// That is saved up for so many milliseconds: what a client wrote while the way stood still, or we did, comes at once.
const STALL: u64 = 2000;

/// How many streams a client may break off without being a nuisance: that grows with the time of its connection.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The time up to which [`PACE`] is used up, multiplied by it.
    used: u64,
}

impl Pace {
    /// For a connection that begins at this millisecond.
    #[must_use]
    pub fn since(now: u64) -> Self {
        Self { used: now * PACE }
    }

    /// Whether one more is excused at this millisecond.
    pub fn excuses(&mut self, now: u64) -> bool {
        self.used = self.used.max(now.saturating_sub(STALL) * PACE);
        let is_excused = self.used < now * PACE;
        self.used += u64::from(is_excused);
        is_excused
    }
}
