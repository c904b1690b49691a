//! The rise/fall counter: turns consecutive check results into up or down.

/// The results of the checks, or of the agent, of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter {
    /// Checks run.
    pub enabled: bool,
    /// `rise`
    pub rise: u32,
    /// `fall`
    pub fall: u32,
    /// What the checks say.
    up: bool,
    /// So many results in a row say the opposite: fewer than it takes to change `up`.
    against: u32,
}

impl Counter {
    /// Before the first check.
    pub(super) fn new(enabled: bool, rise: u32, fall: u32) -> Self {
        let mut counter = Self { enabled, rise, fall, up: true, against: 0 };
        counter.doubt();
        counter
    }

    /// Results in a row that it takes to change `up`.
    fn needed(&self) -> u32 {
        if self.up { self.fall } else { self.rise }.max(1)
    }

    /// Counts a check. `false`: nothing moved.
    pub(super) fn count(&mut self, passed: bool) -> bool {
        let before = *self;
        self.against = if passed == self.up { 0 } else { self.against + 1 };
        if self.against >= self.needed() {
            self.settle(passed);
        }
        *self != before
    }

    /// From now on it is up, or down, beyond doubt.
    pub(super) fn settle(&mut self, up: bool) {
        (self.up, self.against) = (up, 0);
    }

    /// Up, but the next failure takes it down: a server that was not checked yet.
    pub(super) fn doubt(&mut self) {
        self.up = true;
        self.waver();
    }

    /// One result to the contrary changes it.
    pub(super) fn waver(&mut self) {
        self.against = self.needed() - 1;
    }

    /// Other limits; what is known stays.
    pub(super) fn limit(&mut self, rise: u32, fall: u32) {
        (self.rise, self.fall) = (rise, fall);
        self.against = self.against.min(self.needed() - 1);
    }

    /// What the checks say.
    pub fn is_up(&self) -> bool {
        self.up
    }

    /// The last check said so too.
    pub fn is_certain(&self) -> bool {
        self.against == 0
    }

    /// A single failure takes it down.
    pub(super) fn is_last_chance(&self) -> bool {
        self.up && self.against + 1 == self.needed()
    }

    /// The server may be up as far as these checks are asked.
    pub(super) fn allows(&self) -> bool {
        !self.enabled || self.up
    }

    /// So many results of those that it takes speak for the server, as HAProxy's status words count them:
    /// `UP 2/3`, `DOWN 1/2`.
    pub fn share(&self) -> (u32, u32) {
        let needed = self.needed();
        (if self.up { needed - self.against } else { self.against }, needed)
    }

    /// The one number that HAProxy shows for it (`check_health`): 0 for down, `rise` and more for up.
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
