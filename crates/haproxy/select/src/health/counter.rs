//! The rise/fall counter: turns consecutive check results into up or down.

/// The results of the checks, or of the agent, of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter {
    /// Whether checks are enabled.
    pub enabled: bool,
    /// `rise`
    pub rise: u32,
    /// `fall`
    pub fall: u32,
    up: bool,
    /// Consecutive results that contradict `up`. Always below the threshold that changes it.
    against: u32,
}

impl Counter {
    /// The state before the first check.
    pub(super) fn new(enabled: bool, rise: u32, fall: u32) -> Self {
        let mut counter = Self { enabled, rise, fall, up: true, against: 0 };
        counter.doubt();
        counter
    }

    /// The number of consecutive results that changes `up`.
    fn needed(&self) -> u32 {
        if self.up { self.fall } else { self.rise }.max(1)
    }

    /// Counts a check result. Returns whether the counter changed.
    pub(super) fn count(&mut self, passed: bool) -> bool {
        let before = *self;
        self.against = if passed == self.up { 0 } else { self.against + 1 };
        if self.against >= self.needed() {
            self.settle(passed);
        }
        *self != before
    }

    /// Sets the counter to fully up or fully down.
    pub(super) fn settle(&mut self, up: bool) {
        (self.up, self.against) = (up, 0);
    }

    /// Sets the state of an unchecked server: up, but the next failure takes it down.
    pub(super) fn doubt(&mut self) {
        self.up = true;
        self.waver();
    }

    /// Makes the next opposite result change the state.
    pub(super) fn waver(&mut self) {
        self.against = self.needed() - 1;
    }

    /// Changes the thresholds and keeps the results so far.
    pub(super) fn limit(&mut self, rise: u32, fall: u32) {
        (self.rise, self.fall) = (rise, fall);
        self.against = self.against.min(self.needed() - 1);
    }

    pub fn is_up(&self) -> bool {
        self.up
    }

    /// Whether the last check agreed with the current state.
    pub fn is_certain(&self) -> bool {
        self.against == 0
    }

    /// Whether a single failure takes the server down.
    pub(super) fn is_last_chance(&self) -> bool {
        self.up && self.against + 1 == self.needed()
    }

    /// Whether these checks allow the server to be up.
    pub(super) fn allows(&self) -> bool {
        !self.enabled || self.up
    }

    /// The count and the threshold, as in HAProxy's status: `UP 2/3`, `DOWN 1/2`.
    pub fn share(&self) -> (u32, u32) {
        let needed = self.needed();
        (if self.up { needed - self.against } else { self.against }, needed)
    }

    /// HAProxy's `check_health`: 0 for down, `rise` or more for up.
    pub fn number(&self) -> u32 {
        let (share, _) = self.share();
        if self.up { self.rise.max(1) - 1 + share } else { share }
    }

    pub(super) fn set_number(&mut self, number: u32) {
        let up = (number + 1).checked_sub(self.rise.max(1)).filter(|up| *up > 0);
        self.up = up.is_some();
        self.against = up.map_or(number, |up| self.needed().saturating_sub(up));
    }
}
