//! The state of one server, from checks, agents, traffic, operators, the server that it tracks and its
//! name. Events go in, changes and their causes come out.

mod agent;
mod counter;
mod status;
mod types;
mod verdict;

pub use agent::{Report, parse_weight};
pub use counter::Counter;
pub use types::{
    Cause, Change, Event, Initial, OnError, Order, Outcome, Settings, State, Tail, View,
};
pub use verdict::{Status, Verdict};

use crate::Time;
use crate::select::takes_weight;

/// Why a server is out of service or gets no new clients: the bits of `show servers state`.
mod admin {
    /// By an operator.
    pub(super) const MAINTAINED: u8 = 1;
    /// Since the server that it tracks is.
    pub(super) const MAINTAINED_WITH: u8 = 2;
    /// `disabled` in the file. It changes nothing by itself.
    pub(super) const DISABLED: u8 = 4;
    /// By an operator.
    pub(super) const DRAINED: u8 = 8;
    /// Since the server that it tracks is.
    pub(super) const DRAINED_WITH: u8 = 16;
    /// Its name has no address.
    pub(super) const UNRESOLVED: u8 = 32;

    pub(super) const ANY_MAINTENANCE: u8 = MAINTAINED | MAINTAINED_WITH | UNRESOLVED;
    pub(super) const ANY_DRAIN: u8 = DRAINED | DRAINED_WITH;
}

/// The state of one server.
#[derive(Clone, Debug)]
pub struct Health {
    settings: Settings,
    state: State,
    admin: u8,
    /// The last order for maintenance, drain or their end came from the agent.
    by_agent: bool,
    check: Counter,
    agent: Counter,
    /// See [`Self::give_chance`].
    has_chance: bool,
    hearing: Hearing,
    /// The last weight that the agent has told, and the pool has taken.
    agent_weight: Option<u32>,
    /// Its pool takes only the weight of the file, and 0.
    is_static: bool,
    /// The agent has told a `maxconn`, which is still in force.
    is_limited_by_agent: bool,
    tracked: Option<View>,
    /// Errors in traffic, one after the other.
    errors: u32,
    /// When the state last changed.
    changed: Time,
}

/// The agent's first answer after a reload: see [`Health::hear_agent_afresh`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hearing {
    /// It has come, or there was no reload.
    Over,
    /// It is awaited.
    Due,
    /// It is still awaited after a question without an answer that counts.
    Late,
}

/// Who has a say on a server.
#[derive(Clone, Copy, Debug)]
struct Sources {
    check: bool,
    agent: bool,
    track: bool,
}

impl Health {
    /// A server at the start: as `init-state` says, unless it is `disabled`.
    pub fn new(settings: Settings, now: Time) -> Self {
        let mut health = Self {
            state: State::Running,
            admin: 0,
            by_agent: false,
            check: Counter::new(settings.check && !settings.added, settings.rise, settings.fall),
            agent: Counter::new(settings.agent.is_some() && !settings.added, 1, 1),
            has_chance: false,
            hearing: Hearing::Over,
            agent_weight: None,
            is_static: false,
            is_limited_by_agent: false,
            tracked: None,
            errors: 0,
            changed: now,
            settings,
        };
        health.state = health.begin();
        if health.settings.disabled {
            let by_file = if health.settings.added { 0 } else { admin::DISABLED };
            health.admin = admin::MAINTAINED | by_file;
            health.state = State::Stopped;
            health.check.settle(false);
        }
        health
    }

    /// Forgets all checks. Returns the state until the next one.
    fn begin(&mut self) -> State {
        let initial = self.settings.initial;
        let is_up = matches!(initial, Initial::FullyUp | Initial::Up);
        self.check.settle(is_up);
        if matches!(initial, Initial::Up | Initial::Down) {
            self.check.waver();
        }
        if is_up { State::Running } else { State::Stopped }
    }

    /// Other settings (a reload): what is known of the server stays.
    pub fn reconfigure(&mut self, settings: Settings, now: Time) {
        self.check.limit(settings.rise, settings.fall);
        // An operator may have switched them off: that stays, unless the file changes.
        if settings.check != self.settings.check {
            self.check.enabled = settings.check;
            // Nothing speaks for a server that was not checked: the first failure takes it down, whatever `fall` is now.
            if self.check.is_up() && settings.initial != Initial::FullyUp {
                self.check.doubt();
            }
        }
        if settings.agent.is_some() != self.settings.agent.is_some() {
            self.agent.enabled = settings.agent.is_some();
        }
        if settings.track != self.settings.track {
            self.tracked = None;
            self.admin &= !(admin::MAINTAINED_WITH | admin::DRAINED_WITH);
        }
        let before = std::mem::replace(&mut self.settings, settings);
        let (agent, track) = (before.agent.is_some(), before.track.is_some());
        self.forget_who_is_gone(Sources { check: before.check, agent, track }, now);
        // Without checks nobody would end what the old `init-state` has said.
        let waits = !self.settings.check && self.state == State::Stopped && !self.check.is_up();
        let is_free = self.settings.track.is_none() && self.agent.allows() && !self.is_maintained();
        if before.initial != self.settings.initial && waits && is_free {
            let state = self.begin();
            self.enter(state, now);
        }
        let disabled = before.disabled;
        if self.settings.disabled && !disabled {
            self.disable(now);
        } else if disabled && !self.settings.disabled && self.admin & admin::DISABLED != 0 {
            self.admin &= !(admin::MAINTAINED | admin::DISABLED);
            if self.state == State::Stopped && !self.is_maintained() {
                let state = self.begin();
                self.enter(state, now);
            }
        }
    }

    /// The file says `disabled`.
    fn disable(&mut self, now: Time) {
        self.admin |= admin::MAINTAINED | admin::DISABLED;
        self.check.settle(false);
        self.enter(State::Stopped, now);
    }

    /// A reload may have corrected the check that took the server down, or made it `NOLB`: if the next one passes, it is
    /// up without `rise` further ones. Not with `init-state fully-down`, which asks for all of them.
    pub fn give_chance(&mut self) {
        let is_strict = self.settings.initial == Initial::FullyDown;
        let is_out = !self.check.allows() || self.check.enabled && self.state == State::Stopping;
        self.has_chance = !is_strict && is_out && !self.is_maintained();
    }

    /// The check of [`Self::give_chance`] may have gone to another machine: the next one decides, whatever came of that.
    pub fn repeat_chance(&mut self) {
        self.has_chance = self.is_checked();
        if self.has_chance && self.check.is_up() {
            self.check.doubt();
        }
    }

    /// Checks that were off begin as at the start: the first one that fails takes the server down.
    pub fn doubt_unchecked(&mut self) {
        if self.is_unchecked() && self.check.is_up() {
            self.check.doubt();
        }
    }

    /// A reload may have corrected the agent, or been meant to end what it once said: `down`, `drain`, `maint`, `0%` and
    /// `maxconn:` last only if its next answer repeats them. Many agents never say `up` or `ready`, and one that has
    /// been stopped repeats nothing.
    pub fn hear_agent_afresh(&mut self) {
        self.hearing = Hearing::Due;
    }

    /// Its agent has kept clients away before a reload, and has not been asked since.
    pub fn awaits_agent(&self) -> bool {
        let is_ordered = self.by_agent && self.admin & (admin::MAINTAINED | admin::DRAINED) != 0;
        self.hearing == Hearing::Due
            && (is_ordered || !self.agent.allows() || self.is_emptied_by_agent())
    }

    /// The agent has not answered. If it brings the server back later, its machine may have just started.
    pub fn miss_agent(&mut self) {
        if self.hearing == Hearing::Due {
            self.hearing = Hearing::Late;
        }
    }

    /// Ends a slow start that has begun `since` then; whether there was one. Whom a reload puts into service may have to
    /// take all clients at once, as at the start of the process.
    pub fn skip_slow_start(&mut self, since: Time) -> bool {
        let is_new = self.state == State::Starting && self.changed >= since;
        if is_new {
            self.state = State::Running;
        }
        is_new
    }

    /// It is in maintenance since its name has no address.
    pub fn is_unresolved(&self) -> bool {
        self.admin & admin::UNRESOLVED != 0
    }

    /// It was given a chance, and has not been checked since.
    pub fn has_chance(&self) -> bool {
        self.has_chance
    }

    /// Whether this event may take back what was said before a reload. No slow start is to follow from that.
    pub fn is_heard_afresh(&self, event: &Event) -> bool {
        match event {
            Event::Check(_) => self.has_chance,
            Event::Agent(_) | Event::AgentStopped => self.hearing == Hearing::Due,
            _ => false,
        }
    }

    /// What checks, an agent or a tracked server have said counts no longer when they are not asked any more: nobody
    /// would ever say that the server is up again.
    fn forget_who_is_gone(&mut self, before: Sources, now: Time) {
        let Settings { check, agent, track, .. } = &self.settings;
        let is_alone = track.is_none();
        let untracked = before.track && is_alone;
        let unchecked = before.check && !check;
        let unasked = before.agent && agent.is_none();
        if unchecked {
            self.check.doubt();
        }
        if unasked {
            self.agent.doubt();
            (self.agent_weight, self.is_limited_by_agent) = (None, false);
            if std::mem::take(&mut self.by_agent) {
                self.admin &= !(admin::MAINTAINED | admin::DRAINED);
                if self.settings.disabled {
                    self.disable(now);
                }
            }
        }
        let is_down = matches!(self.state, State::Stopped | State::Stopping);
        let may_be_up = is_alone && self.check.allows() && self.agent.allows();
        if (untracked || unchecked || unasked) && is_down && may_be_up && !self.is_maintained() {
            self.enter(State::Running, now);
        }
    }

    /// Whether its pool is static: a weight that this refuses counts as not told.
    pub fn set_static(&mut self, is_static: bool) {
        self.is_static = is_static;
    }

    /// As configured.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Something happened. What comes of it is for logs and actions; [`Self::usable`] and
    /// [`Self::throttle`] are for the pool.
    pub fn handle(&mut self, event: Event, now: Time) -> Vec<Change> {
        let mut changes = Vec::new();
        match event {
            Event::Check(_) if !self.check.enabled || self.is_maintained() => {}
            Event::Check(outcome) => self.checked(outcome, now, &mut changes),
            Event::Agent(_) | Event::AgentStopped if !self.agent.enabled => {}
            Event::Agent(report) if report.says_nothing() => self.miss_agent(),
            Event::Agent(report) => self.told_by_agent(&report, now, &mut changes),
            Event::AgentStopped => self.told_by_agent(&Report::default(), now, &mut changes),
            Event::Traffic(well) => self.saw(well, now, &mut changes),
            Event::Order(order) => {
                let before = self.check.number();
                self.obey(order, &Cause::Operator, now, &mut changes);
                if changes.is_empty() && self.check.number() != before {
                    // Who tracks this one shows the same count.
                    changes.push(Change::Counted);
                }
            }
            Event::Tracked(view) => self.follow(view, now, &mut changes),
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

    fn checked(&mut self, outcome: Outcome, now: Time, changes: &mut Vec<Change>) {
        let passed = outcome != Outcome::Failed;
        let is_corrected = std::mem::take(&mut self.has_chance) && passed;
        if is_corrected {
            self.check.doubt();
        }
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
            _ if !self.check.allows() || !self.agent.allows() => {}
            Outcome::Passed => self.set_state(State::Running, Cause::Check, now, changes),
            Outcome::Stopping => self.set_state(State::Stopping, Cause::Check, now, changes),
        }
    }

    fn told_by_agent(&mut self, report: &Report, now: Time, changes: &mut Vec<Change>) {
        let is_new = std::mem::replace(&mut self.hearing, Hearing::Over) != Hearing::Over;
        let was_emptied = is_new && self.agent_weight == Some(0);
        let usual = self.settings.weight;
        let told = report.weight.filter(|&it| takes_weight(self.is_static, it, usual));
        let weight = told.or(was_emptied.then_some(usual));
        self.agent_weight = weight.or(self.agent_weight);
        changes.extend(weight.map(Change::Weight));
        let was_limited = is_new && std::mem::take(&mut self.is_limited_by_agent);
        self.is_limited_by_agent |= report.maxconn.is_some();
        let maxconn = report.maxconn.or(was_limited.then_some(self.settings.maxconn));
        changes.extend(maxconn.map(Change::MaxConnections));
        let takes_back = is_new && self.by_agent && !self.settings.disabled;
        if let Some(order) = report.order.or(takes_back.then_some(Order::Ready)) {
            self.obey(order, &Cause::Agent, now, changes);
        }
        let recovers = is_new && !self.agent.is_up();
        let Some(up) = report.up.or(recovers.then_some(true)) else { return };
        if self.agent.count(up) {
            changes.push(Change::Counted);
        }
        let is_tracked_up = self.tracked.is_none_or(|view| view.state != State::Stopped);
        if !up {
            self.set_state(State::Stopped, Cause::Agent, now, changes);
        } else if is_tracked_up && self.check.allows() && self.state != State::Stopping {
            self.set_state(State::Running, Cause::Agent, now, changes);
        }
    }

    /// `observe`
    fn saw(&mut self, well: bool, now: Time, changes: &mut Vec<Change>) {
        if !self.check.enabled || self.is_maintained() {
            return;
        }
        self.errors = if well { 0 } else { self.errors + 1 };
        if self.errors < self.settings.error_limit.max(1) {
            return;
        }
        self.errors = 0;
        let before = self.check;
        match self.settings.on_error {
            OnError::FastInterval => {}
            OnError::SuddenDeath if before.is_up() && !before.is_last_chance() => {
                self.check.doubt();
            }
            OnError::FailCheck | OnError::SuddenDeath => {
                self.check.count(false);
            }
            OnError::MarkDown => self.check.settle(false),
        }
        if self.check != before {
            changes.push(Change::Counted);
        }
        if before.is_up() && !self.check.is_up() {
            self.set_state(State::Stopped, Cause::Traffic, now, changes);
        }
        changes.push(Change::CheckSoon);
    }

    fn obey(&mut self, order: Order, cause: &Cause, now: Time, changes: &mut Vec<Change>) {
        let free = self.admin & !(admin::MAINTAINED | admin::DRAINED);
        let before = self.admin;
        let only = |flag: u8, on: bool| if on { before | flag } else { before & !flag };
        let mut set = |admin: u8| {
            self.by_agent = *cause == Cause::Agent;
            self.set_admin(admin, cause, now, changes);
        };
        match order {
            Order::Ready => set(free),
            Order::Drain => set(free | admin::DRAINED),
            Order::Maintain => set(free | admin::MAINTAINED),
            Order::Maintained(on) => set(only(admin::MAINTAINED, on)),
            Order::Drained(on) => set(only(admin::DRAINED, on)),
            Order::Up | Order::Stopping | Order::Down if self.settings.track.is_some() => {}
            Order::Up => {
                self.check.settle(true);
                self.set_state(State::Running, cause.clone(), now, changes);
            }
            Order::Stopping => {
                self.check.settle(true);
                self.set_state(State::Stopping, cause.clone(), now, changes);
            }
            Order::Down => {
                self.check.settle(false);
                self.set_state(State::Stopped, cause.clone(), now, changes);
            }
            Order::AgentUp | Order::AgentDown if !self.agent.enabled => {}
            Order::AgentUp => {
                self.agent.settle(true);
                self.set_state(State::Running, cause.clone(), now, changes);
            }
            Order::AgentDown => {
                self.agent.settle(false);
                self.set_state(State::Stopped, cause.clone(), now, changes);
            }
            Order::Check(on) => self.check.enabled = on && self.settings.check,
            Order::Agent(on) => self.agent.enabled = on && self.settings.agent.is_some(),
        }
    }

    fn follow(&mut self, view: View, now: Time, changes: &mut Vec<Change>) {
        let Some(name) = self.settings.track.clone() else { return };
        let cause = Cause::Tracked(name);
        let is_news = self.tracked.replace(view) != Some(view);
        let mut admin = self.admin & !(admin::MAINTAINED_WITH | admin::DRAINED_WITH);
        if view.maintained {
            admin |= admin::MAINTAINED_WITH;
        }
        if view.drained {
            admin |= admin::DRAINED_WITH;
        }
        self.set_admin(admin, &cause, now, changes);
        if !view.maintained {
            self.set_state(self.state_with(view.state), cause, now, changes);
        }
        if is_news && changes.is_empty() {
            // Who tracks this one shows the same count.
            changes.push(Change::Counted);
        }
    }

    /// The state that it takes from elsewhere, as far as its own agent allows. A slow start is each server's own.
    fn state_with(&self, other: State) -> State {
        match other {
            _ if !self.agent.allows() => State::Stopped,
            State::Starting => State::Running,
            state => state,
        }
    }

    /// What checks and the like say of the server. Nothing of it counts during maintenance.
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

    /// Maintenance and drain, by an operator, the tracked server or the name.
    fn set_admin(&mut self, admin: u8, cause: &Cause, now: Time, changes: &mut Vec<Change>) {
        let before = std::mem::replace(&mut self.admin, admin);
        let (was_maintained, was_drained) =
            (before & admin::ANY_MAINTENANCE != 0, before & admin::ANY_DRAIN != 0);
        let (maintained, drained) = (self.is_maintained(), admin & admin::ANY_DRAIN != 0);
        if maintained && !was_maintained {
            let was_up = self.state != State::Stopped;
            self.enter(State::Stopped, now);
            self.check.settle(false);
            changes.push(Change::Maintained { was_up, cause: cause.clone() });
        } else if !maintained && was_maintained {
            let own = self.begin();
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

    /// Takes over what another process knew (`server-state-file`): the columns `srv_op_state`,
    /// `srv_admin_state`, `srv_check_health` and how long ago the last change was.
    pub fn restore(&mut self, state: u8, admin: u8, health: u32, changed: Time) {
        // What tracking, names and the file say is found out anew.
        let orders = admin & (admin::MAINTAINED | admin::DRAINED);
        let was_disabled = admin & admin::DISABLED != 0;
        if was_disabled && !self.settings.disabled {
            // It was out of service because of the old file.
            self.admin |= orders & admin::DRAINED;
        } else if !self.settings.disabled || was_disabled {
            self.admin = (self.admin & !(admin::MAINTAINED | admin::DRAINED)) | orders;
        }
        if self.is_maintained() {
            self.state = State::Stopped;
            self.check.settle(false);
        } else if admin & admin::ANY_MAINTENANCE != 0 && state == 0 {
            // Its maintenance is over, and nobody has checked it meanwhile.
            self.state = self.begin();
        } else {
            self.state = match state {
                0 => State::Stopped,
                3 => State::Stopping,
                _ => State::Running,
            };
            self.check.set_number(health);
            if self.check.is_up() != (self.state != State::Stopped) {
                self.check.settle(self.state != State::Stopped);
            }
        }
        self.changed = changed;
    }

    /// What HAProxy's columns do not tell: 1 it tracks another server, 2 the last order came from its agent, 16 that has
    /// said `down`, 32 `0%`; and what is left of a reload: 4 [`Self::give_chance`], 8 [`Self::hear_agent_afresh`],
    /// 64 [`Self::miss_agent`].
    pub fn own_bits(&self) -> u32 {
        u32::from(self.settings.track.is_some())
            | u32::from(self.by_agent) << 1
            | u32::from(self.has_chance) << 2
            | u32::from(self.hearing != Hearing::Over) << 3
            | u32::from(self.settings.agent.is_some() && !self.agent.is_up()) << 4
            | u32::from(self.agent_weight == Some(0)) << 5
            | u32::from(self.hearing == Hearing::Late) << 6
    }

    /// After [`Self::restore`]: `srv_check_state` and `srv_agent_state` ([`Self::check_bits`]), and [`Self::own_bits`]. What
    /// an operator has switched off stays off, and what somebody has said who is not asked any more is forgotten.
    pub fn restore_sources(&mut self, check: u32, agent: u32, own: u32, now: Time) {
        let is_off = |bits: u32| bits & 6 == 2;
        self.check.enabled &= !is_off(check);
        self.agent.enabled &= !is_off(agent);
        self.by_agent = own & 2 != 0;
        self.has_chance = own & 4 != 0;
        self.hearing = match (own & 8 != 0, own & 64 != 0) {
            (false, _) => Hearing::Over,
            (true, false) => Hearing::Due,
            (true, true) => Hearing::Late,
        };
        self.agent_weight = (own & 32 != 0).then_some(0);
        if own & 16 != 0 {
            self.agent.settle(false);
        }
        let is_configured = |bits: u32| bits & 2 != 0;
        let (check, agent) = (is_configured(check), is_configured(agent));
        self.forget_who_is_gone(Sources { check, agent, track: own & 1 != 0 }, now);
    }
}

#[cfg(test)]
mod tests;
