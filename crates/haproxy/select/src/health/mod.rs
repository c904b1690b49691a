//! The state of one server, derived from checks, agents, traffic, operators, the tracked server and DNS. It takes
//! events and returns state changes with their causes.

mod agent;
mod counter;
mod status;
mod types;
mod verdict;

pub use agent::{Report, parse_weight};
pub use counter::Counter;
pub use types::{
    AdminCommand, Cause, Change, Event, Initial, LogSuffix, OnError, Outcome, OverrideState,
    Settings, State, View,
};
pub use verdict::{Status, Verdict};

use crate::Time;

/// Why a server is out of service or gets no new clients: the bits of `show servers state`.
mod admin {
    /// Maintenance set by an operator.
    pub(super) const MAINTAINED: u8 = 1;
    /// Maintenance inherited from the tracked server.
    pub(super) const MAINTAINED_INHERITED: u8 = 2;
    /// `disabled` in the configuration. It has no effect by itself.
    pub(super) const DISABLED: u8 = 4;
    /// Drain set by an operator.
    pub(super) const DRAINED: u8 = 8;
    /// Drain inherited from the tracked server.
    pub(super) const DRAINED_INHERITED: u8 = 16;
    /// The server's name does not resolve.
    pub(super) const UNRESOLVED: u8 = 32;
    /// Set by an override. HAProxy lacks these two bits: see [`super::Health::admin`].
    pub(super) const MAINTAINED_BY_OVERRIDE: u8 = 64;
    pub(super) const DRAINED_BY_OVERRIDE: u8 = 128;

    pub(super) const ANY_OVERRIDE: u8 = MAINTAINED_BY_OVERRIDE | DRAINED_BY_OVERRIDE;
    pub(super) const ANY_MAINTENANCE: u8 =
        MAINTAINED | MAINTAINED_INHERITED | UNRESOLVED | MAINTAINED_BY_OVERRIDE;
    pub(super) const ANY_DRAIN: u8 = DRAINED | DRAINED_INHERITED | DRAINED_BY_OVERRIDE;
}

/// The state of one server.
#[derive(Clone, Debug)]
pub struct Health {
    settings: Settings,
    state: State,
    admin: u8,
    check: Counter,
    agent: Counter,
    /// The results of checks alone, unaffected by commands and traffic, and the resulting state. `None`: no check has
    /// completed since startup, or since checks were last suspended.
    observed: Option<(Counter, State)>,
    /// See [`Self::inherit`].
    has_fast_rise: bool,
    tracked: Option<View>,
    /// Consecutive traffic errors.
    errors: u32,
    /// When the state last changed.
    changed: Time,
}

impl Health {
    /// Starts in the state given by `init-state`, unless the server is `disabled`.
    pub fn new(settings: Settings, now: Time) -> Self {
        let mut health = Self {
            state: State::Running,
            admin: 0,
            check: Counter::new(settings.check && !settings.added, settings.rise, settings.fall),
            agent: Counter::new(settings.agent.is_some() && !settings.added, 1, 1),
            has_fast_rise: false,
            observed: None,
            tracked: None,
            errors: 0,
            changed: now,
            settings,
        };
        health.state = health.reset_checks();
        if health.settings.disabled {
            let by_file = if health.settings.added { 0 } else { admin::DISABLED };
            health.admin = admin::MAINTAINED | by_file;
            health.state = State::Stopped;
            health.check.set_stable(false);
        }
        health
    }

    /// Discards all check results. Returns the state that applies until the next check.
    fn reset_checks(&mut self) -> State {
        let initial = self.settings.initial;
        let is_up = matches!(initial, Initial::FullyUp | Initial::Up);
        self.check.set_stable(is_up);
        if matches!(initial, Initial::Up | Initial::Down) {
            self.check.set_at_threshold();
        }
        if is_up { State::Running } else { State::Stopped }
    }

    /// Takes over the check results of the same server before a reload, and nothing that commands or the agent have
    /// set. Returns whether there were results that apply.
    ///
    /// A server that they mark down gets a fast rise: if its next check passes, it is up without waiting for `rise`
    /// checks, as it would be in HAProxy. `init-state fully-down` still requires all of them.
    pub fn inherit(&mut self, old: &Self) -> bool {
        let Some((mut check, state)) = old.observed.filter(|_| self.is_checked()) else {
            return false;
        };
        check.set_thresholds(self.settings.rise, self.settings.fall);
        (self.check, self.state, self.observed) = (check, state, Some((check, state)));
        self.has_fast_rise = state != State::Running && self.settings.initial != Initial::FullyDown;
        true
    }

    /// Keeps the time of the last change over a reload that leaves the server as it was.
    pub fn inherit_time(&mut self, old: &Self) {
        if (self.usable(), self.admin) == (old.usable(), old.admin) {
            self.changed = old.changed;
        }
    }

    /// The first check after a reload may have gone to the server's former address: the next one decides instead.
    pub fn renew_fast_rise(&mut self) {
        self.has_fast_rise = self.is_checked();
        if self.has_fast_rise && self.check.is_up() {
            self.check.set_barely_up();
        }
    }

    /// Ends a slow start. As at the start of the process, a reload has none.
    pub fn skip_slow_start(&mut self) {
        if self.state == State::Starting {
            self.state = State::Running;
        }
    }

    /// Whether [`Self::inherit`] granted a fast rise, and no check has completed since.
    pub fn has_fast_rise(&self) -> bool {
        self.has_fast_rise
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Applies an event. The returned changes drive logs and actions; the pool reads [`Self::usable`] and
    /// [`Self::throttle`].
    pub fn handle(&mut self, event: Event, now: Time) -> Vec<Change> {
        let mut changes = Vec::new();
        match event {
            Event::Check(_) if !self.check.enabled || self.is_maintained() => {}
            Event::Check(outcome) => self.handle_check(outcome, now, &mut changes),
            Event::Agent(_) if !self.agent.enabled => {}
            Event::Agent(report) => self.handle_agent_report(&report, now, &mut changes),
            Event::Traffic(succeeded) => self.handle_traffic(succeeded, now, &mut changes),
            Event::Command(command) => {
                let before = self.check.number();
                self.handle_command(command, &Cause::Operator, now, &mut changes);
                if changes.is_empty() && self.check.number() != before {
                    // Servers that track this one show the same count.
                    changes.push(Change::Counted);
                }
            }
            Event::Override(hold) => {
                let bit = match hold {
                    Some(OverrideState::Maintain) => admin::MAINTAINED_BY_OVERRIDE,
                    Some(OverrideState::Drain) => admin::DRAINED_BY_OVERRIDE,
                    None => 0,
                };
                let admin = self.admin & !admin::ANY_OVERRIDE | bit;
                self.set_admin(admin, &Cause::Override, now, &mut changes);
            }
            Event::Tracked(view) => self.handle_tracked(view, now, &mut changes),
            Event::Resolved(known) => {
                let admin = if known {
                    self.admin & !admin::UNRESOLVED
                } else {
                    self.admin | admin::UNRESOLVED
                };
                self.set_admin(admin, &Cause::Resolution, now, &mut changes);
            }
            Event::Replaced => {
                changes = self.handle(Event::Resolved(false), now);
                changes.extend(self.handle(Event::Resolved(true), now));
            }
            Event::Tick => {
                let over =
                    self.settings.slow_start.is_none_or(|length| now.since(self.changed) >= length);
                if self.state == State::Starting && over {
                    self.state = State::Running;
                }
            }
        }
        changes
    }

    fn handle_check(&mut self, outcome: Outcome, now: Time, changes: &mut Vec<Change>) {
        let passed = outcome != Outcome::Failed;
        let is_fast_rise = std::mem::take(&mut self.has_fast_rise) && passed;
        let (observed, state) = self.observed.get_or_insert((self.check, State::Running));
        if is_fast_rise {
            self.check.set_barely_up();
            observed.set_barely_up();
        }
        observed.count(passed);
        *state = match outcome {
            _ if !observed.is_up() => State::Stopped,
            Outcome::Passed => State::Running,
            Outcome::Stopping => State::Stopping,
            Outcome::Failed => *state,
        };
        if passed {
            // Errors in traffic with a good check between them are not consecutive.
            self.errors = 0;
        }
        if self.check.count(passed) {
            changes.push(Change::Counted);
        }
        match outcome {
            Outcome::Failed if !self.check.is_up() => {
                self.set_state(State::Stopped, Cause::Check, now, changes);
            }
            Outcome::Failed => {}
            _ if !self.check.allows_up() || !self.agent.allows_up() => {}
            Outcome::Passed => self.set_state(State::Running, Cause::Check, now, changes),
            Outcome::Stopping => self.set_state(State::Stopping, Cause::Check, now, changes),
        }
        if is_fast_rise {
            self.skip_slow_start();
        }
    }

    fn handle_agent_report(&mut self, report: &Report, now: Time, changes: &mut Vec<Change>) {
        changes.extend(report.weight.map(Change::Weight));
        changes.extend(report.maxconn.map(Change::MaxConnections));
        if let Some(command) = report.command {
            self.handle_command(command, &Cause::Agent, now, changes);
        }
        let Some(up) = report.up else { return };
        if self.agent.count(up) {
            changes.push(Change::Counted);
        }
        let is_tracked_up = self.tracked.is_none_or(|view| view.state != State::Stopped);
        if !up {
            self.set_state(State::Stopped, Cause::Agent, now, changes);
        } else if is_tracked_up && self.check.allows_up() && self.state != State::Stopping {
            self.set_state(State::Running, Cause::Agent, now, changes);
        }
    }

    /// `observe`
    fn handle_traffic(&mut self, succeeded: bool, now: Time, changes: &mut Vec<Change>) {
        if !self.check.enabled || self.is_maintained() {
            return;
        }
        self.errors = if succeeded { 0 } else { self.errors + 1 };
        if self.errors < self.settings.error_limit.max(1) {
            return;
        }
        self.errors = 0;
        let before = self.check;
        match self.settings.on_error {
            OnError::FastInterval => {}
            OnError::SuddenDeath if before.is_up() && !before.is_barely_up() => {
                self.check.set_barely_up();
            }
            OnError::FailCheck | OnError::SuddenDeath => {
                self.check.count(false);
            }
            OnError::MarkDown => self.check.set_stable(false),
        }
        if self.check != before {
            changes.push(Change::Counted);
        }
        if before.is_up() && !self.check.is_up() {
            self.set_state(State::Stopped, Cause::Traffic, now, changes);
        }
        changes.push(Change::CheckSoon);
    }

    fn handle_command(
        &mut self,
        command: AdminCommand,
        cause: &Cause,
        now: Time,
        changes: &mut Vec<Change>,
    ) {
        let free = self.admin & !(admin::MAINTAINED | admin::DRAINED);
        let before = self.admin;
        let only = |flag: u8, on: bool| if on { before | flag } else { before & !flag };
        let mut set = |admin: u8| self.set_admin(admin, cause, now, changes);
        match command {
            AdminCommand::Ready => set(free),
            AdminCommand::Drain => set(free | admin::DRAINED),
            AdminCommand::Maintain => set(free | admin::MAINTAINED),
            AdminCommand::Maintained(on) => set(only(admin::MAINTAINED, on)),
            AdminCommand::Drained(on) => set(only(admin::DRAINED, on)),
            AdminCommand::Up | AdminCommand::Stopping | AdminCommand::Down
                if self.settings.track.is_some() => {}
            AdminCommand::Up => {
                self.check.set_stable(true);
                self.set_state(State::Running, cause.clone(), now, changes);
            }
            AdminCommand::Stopping => {
                self.check.set_stable(true);
                self.set_state(State::Stopping, cause.clone(), now, changes);
            }
            AdminCommand::Down => {
                self.check.set_stable(false);
                self.set_state(State::Stopped, cause.clone(), now, changes);
            }
            AdminCommand::AgentUp | AdminCommand::AgentDown if !self.agent.enabled => {}
            AdminCommand::AgentUp => {
                self.agent.set_stable(true);
                self.set_state(State::Running, cause.clone(), now, changes);
            }
            AdminCommand::AgentDown => {
                self.agent.set_stable(false);
                self.set_state(State::Stopped, cause.clone(), now, changes);
            }
            AdminCommand::Check(on) => {
                self.check.enabled = on && self.settings.check;
                self.observed = self.observed.filter(|_| on);
            }
            AdminCommand::Agent(on) => self.agent.enabled = on && self.settings.agent.is_some(),
        }
    }

    fn handle_tracked(&mut self, view: View, now: Time, changes: &mut Vec<Change>) {
        let Some(name) = self.settings.track.clone() else { return };
        let cause = Cause::Tracked(name);
        let has_changed = self.tracked.replace(view) != Some(view);
        let mut admin = self.admin & !(admin::MAINTAINED_INHERITED | admin::DRAINED_INHERITED);
        if view.maintained {
            admin |= admin::MAINTAINED_INHERITED;
        }
        if view.drained {
            admin |= admin::DRAINED_INHERITED;
        }
        self.set_admin(admin, &cause, now, changes);
        if !view.maintained {
            self.set_state(self.state_with(view.state), cause, now, changes);
        }
        if has_changed && changes.is_empty() {
            // Servers that track this one show the same count.
            changes.push(Change::Counted);
        }
    }

    /// The state inherited from `other`, if this server's agent allows it. Slow start is not inherited.
    fn state_with(&self, other: State) -> State {
        match other {
            _ if !self.agent.allows_up() => State::Stopped,
            State::Starting => State::Running,
            state => state,
        }
    }

    /// Applies the operational state reported by a check or another source. Ignored during maintenance.
    fn set_state(&mut self, state: State, cause: Cause, now: Time, changes: &mut Vec<Change>) {
        let is_up = matches!(self.state, State::Running | State::Starting);
        if self.is_maintained() || self.state == state || (is_up && state == State::Running) {
            return;
        }
        self.enter(state, now);
        changes.push(match state {
            State::Stopped => Change::Down(cause),
            State::Stopping => Change::Stopping(cause),
            State::Starting | State::Running => Change::Up(cause),
        });
    }

    fn enter(&mut self, state: State, now: Time) {
        let slowly = state == State::Running && self.settings.slow_start.is_some();
        self.state = if slowly { State::Starting } else { state };
        self.changed = now;
        self.errors = 0;
    }

    /// Sets maintenance and drain, on behalf of an operator, an override, the tracked server or DNS.
    fn set_admin(&mut self, admin: u8, cause: &Cause, now: Time, changes: &mut Vec<Change>) {
        let before = std::mem::replace(&mut self.admin, admin);
        let (was_maintained, was_drained) =
            (before & admin::ANY_MAINTENANCE != 0, before & admin::ANY_DRAIN != 0);
        let (maintained, drained) = (self.is_maintained(), admin & admin::ANY_DRAIN != 0);
        if maintained && !was_maintained {
            let was_up = self.state != State::Stopped;
            self.enter(State::Stopped, now);
            self.check.set_stable(false);
            self.observed = None;
            changes.push(Change::Maintained { was_up, cause: cause.clone() });
        } else if !maintained && was_maintained {
            let own = self.reset_checks();
            let tracked = self.tracked.map_or(own, |view| view.state);
            let state = self.state_with(tracked);
            self.enter(state, now);
            changes.push(Change::Released { state, drained, cause: cause.clone() });
        } else if !maintained && drained != was_drained {
            self.changed = now;
            let change = if drained { Change::Drained } else { Change::Undrained };
            changes.push(change(cause.clone()));
        }
    }

    /// Restores the state saved in a `server-state-file`: the columns `srv_op_state`, `srv_admin_state` and
    /// `srv_check_health`, and the time of the last change.
    pub fn restore(&mut self, state: u8, admin: u8, health: u32, changed: Time) {
        // The bits that come from tracking, DNS and the configuration are recomputed.
        let forced = admin & (admin::MAINTAINED | admin::DRAINED);
        let was_disabled = admin & admin::DISABLED != 0;
        if was_disabled && !self.settings.disabled {
            // Only the old configuration kept it out of service.
            self.admin |= forced & admin::DRAINED;
        } else if !self.settings.disabled || was_disabled {
            self.admin = (self.admin & !(admin::MAINTAINED | admin::DRAINED)) | forced;
        }
        if self.is_maintained() {
            self.state = State::Stopped;
            self.check.set_stable(false);
        } else if admin & admin::ANY_MAINTENANCE != 0 && state == 0 {
            // Maintenance has ended, and the server was not checked during it.
            self.state = self.reset_checks();
        } else {
            self.state = match state {
                0 => State::Stopped,
                3 => State::Stopping,
                _ => State::Running,
            };
            self.check.set_number(health);
            if self.check.is_up() != (self.state != State::Stopped) {
                self.check.set_stable(self.state != State::Stopped);
            }
        }
        self.changed = changed;
    }

    /// State that HAProxy's columns lack: 1 tracks another server, 4 [`Self::has_fast_rise`], 16 the agent reported
    /// `down`. Earlier versions also set 2, 8, 32 and 64: do not reuse them.
    pub fn own_bits(&self) -> u32 {
        u32::from(self.settings.track.is_some())
            | u32::from(self.has_fast_rise) << 2
            | u32::from(self.settings.agent.is_some() && !self.agent.is_up()) << 4
    }

    /// Call after [`Self::restore`] with `srv_check_state` and `srv_agent_state` ([`Self::check_bits`]), and
    /// [`Self::own_bits`]. Checks that an operator disabled stay disabled. Results from removed sources are discarded.
    pub fn restore_sources(&mut self, check: u32, agent: u32, own: u32, now: Time) {
        let is_off = |bits: u32| bits & 6 == 2;
        self.check.enabled &= !is_off(check);
        self.agent.enabled &= !is_off(agent);
        self.has_fast_rise = own & 4 != 0;
        if own & 16 != 0 && self.settings.agent.is_some() {
            self.agent.set_stable(false);
        }
        // A check, agent or tracked server that is no longer configured could never bring the server up again.
        let is_independent = self.settings.track.is_none();
        let check_removed = check & 2 != 0 && !self.settings.check;
        let agent_removed = agent & 2 != 0 && self.settings.agent.is_none();
        if check_removed {
            self.check.set_barely_up();
        }
        let is_down = matches!(self.state, State::Stopped | State::Stopping);
        let may_be_up = is_independent && self.check.allows_up() && self.agent.allows_up();
        if (own & 1 != 0 || check_removed || agent_removed)
            && is_down
            && may_be_up
            && !self.is_maintained()
        {
            self.enter(State::Running, now);
        }
    }
}

#[cfg(test)]
mod tests;
