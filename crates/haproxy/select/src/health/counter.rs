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
    streak: u32,
}

impl Counter {
    /// The state before the first check.
    pub(super) fn new(enabled: bool, rise: u32, fall: u32) -> Self {
        let mut counter = Self { enabled, rise, fall, up: true, streak: 0 };
        counter.set_barely_up();
        counter
    }

    /// The number of consecutive results that changes `up`.
    fn threshold(&self) -> u32 {
        if self.up { self.fall } else { self.rise }.max(1)
    }

    /// Counts a check result. Returns whether the counter changed.
    pub(super) fn count(&mut self, passed: bool) -> bool {
        let before = *self;
        self.streak = if passed == self.up { 0 } else { self.streak + 1 };
        if self.streak >= self.threshold() {
            self.set_stable(passed);
        }
        *self != before
    }

    /// Sets the counter to fully up or fully down.
    pub(super) fn set_stable(&mut self, up: bool) {
        (self.up, self.streak) = (up, 0);
    }

    /// Sets the state of an unchecked server: up, but the next failure takes it down.
    pub(super) fn set_barely_up(&mut self) {
        self.up = true;
        self.set_at_threshold();
    }

    /// Makes the next opposite result change the state.
    pub(super) fn set_at_threshold(&mut self) {
        self.streak = self.threshold() - 1;
    }

    /// Changes the thresholds and keeps the results so far.
    pub(super) fn set_thresholds(&mut self, rise: u32, fall: u32) {
        (self.rise, self.fall) = (rise, fall);
        self.streak = self.streak.min(self.threshold() - 1);
    }

    pub fn is_up(&self) -> bool {
        self.up
    }

    /// Whether the last check agreed with the current state.
    pub fn is_stable(&self) -> bool {
        self.streak == 0
    }

    /// Whether a single failure takes the server down.
    pub(super) fn is_barely_up(&self) -> bool {
        self.up && self.streak + 1 == self.threshold()
    }

    /// Whether these checks allow the server to be up.
    pub(super) fn allows_up(&self) -> bool {
        !self.enabled || self.up
    }

    /// The count and the threshold, as in HAProxy's status: `UP 2/3`, `DOWN 1/2`.
    pub fn progress(&self) -> (u32, u32) {
        let threshold = self.threshold();
        (if self.up { threshold - self.streak } else { self.streak }, threshold)
    }

    /// HAProxy's `check_health`: 0 for down, `rise` or more for up.
    pub fn number(&self) -> u32 {
        let (count, _) = self.progress();
        if self.up { self.rise.max(1) - 1 + count } else { count }
    }

    pub(super) fn set_number(&mut self, number: u32) {
        let up = (number + 1).checked_sub(self.rise.max(1)).filter(|up| *up > 0);
        self.up = up.is_some();
        self.streak = up.map_or(number, |up| self.threshold().saturating_sub(up));
    }
}
