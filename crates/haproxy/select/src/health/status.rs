//! The externally visible health of a server: status words, numbers and usability.

use std::time::Duration;

use super::{AdminCommand, Counter, Health, OverrideState, Settings, State, View, admin};
use crate::Time;
use crate::select::Usable;

impl Health {
    /// The status in the statistics: `UP`, `UP 1/3`, `DOWN 1/2`, `MAINT (via b/s)`, `no check`
    pub fn status(&self) -> String {
        if self.admin & admin::UNRESOLVED != 0 {
            return "MAINT (resolution)".to_owned();
        }
        if self.admin & admin::MAINTAINED_INHERITED != 0 {
            return format!("MAINT (via {})", self.settings.track.as_deref().unwrap_or_default());
        }
        if self.is_maintained() {
            return "MAINT".to_owned();
        }
        let Self { check, agent, .. } = self;
        let (check, agent) = self.tracked.map_or((*check, *agent), |view| (view.check, view.agent));
        let is_stable = check.is_stable();
        let with_count = |word| {
            let (count, threshold) = check.progress();
            format!("{word} {count}/{threshold}")
        };
        match self.state {
            State::Running | State::Starting => {
                let drained = self.admin & admin::ANY_DRAIN != 0;
                match (drained, check.enabled && !is_stable) {
                    (true, _) if agent.enabled && self.override_state().is_none() => {
                        "DRAIN (agent)".to_owned()
                    }
                    (true, true) => with_count("DRAIN"),
                    (true, false) => "DRAIN".to_owned(),
                    (false, true) => with_count("UP"),
                    (false, false) if check.enabled => "UP".to_owned(),
                    (false, false) => "no check".to_owned(),
                }
            }
            State::Stopping if is_stable || !check.enabled => "NOLB".to_owned(),
            State::Stopping => with_count("NOLB"),
            State::Stopped if agent.enabled && !agent.is_up() => "DOWN (agent)".to_owned(),
            State::Stopped if is_stable || !(check.enabled || agent.enabled) => "DOWN".to_owned(),
            State::Stopped => with_count("DOWN"),
        }
    }

    /// What has drained it or put it into maintenance at run time: `command` (the runtime API, the statistics page or
    /// Lua), `agent` (an agent check, or a command), `track` or `check`. Overrides, DNS and `disabled` do not count.
    pub fn withdrawn_by(&self) -> Option<&'static str> {
        let has = |bits| self.admin & bits != 0;
        let (own, inherited) = match self.state {
            _ if has(admin::UNRESOLVED) => return None,
            _ if self.is_maintained() => {
                (has(admin::MAINTAINED) && !has(admin::DISABLED), has(admin::MAINTAINED_INHERITED))
            }
            State::Stopped => return None,
            State::Stopping => return Some("check"),
            State::Starting | State::Running => {
                (has(admin::DRAINED), has(admin::DRAINED_INHERITED))
            }
        };
        match (own, self.agent.enabled) {
            (true, true) => Some("agent"),
            (true, false) => Some("command"),
            (false, _) => inherited.then_some("track"),
        }
    }

    /// Which requests the pool may send to the server.
    pub fn usable(&self) -> Usable {
        match self.state {
            _ if self.is_maintained() => Usable::No,
            State::Stopped => Usable::No,
            State::Stopping => Usable::OnlyPersistent,
            _ if self.admin & admin::ANY_DRAIN != 0 => Usable::OnlyPersistent,
            State::Starting | State::Running => Usable::Yes,
        }
    }

    /// The percentage of its weight and `maxconn` that applies now. Below 100 only during a slow start.
    pub fn throttle(&self, now: Time) -> u32 {
        match self.settings.slow_start {
            Some(length) if self.state == State::Starting && !length.is_zero() => {
                let past = now.since(self.changed).as_millis();
                u32::try_from(past * 100 / length.as_millis().max(1)).unwrap_or(100).clamp(1, 100)
            }
            _ => 100,
        }
    }

    /// The time until the next check: `fastinter` during a transition, `downinter` while down, otherwise `inter`.
    pub fn interval(&self) -> Duration {
        let Settings { interval, fast, down, .. } = &self.settings;
        let special = match (self.check.is_stable(), self.check.is_up()) {
            (false, _) => fast,
            (true, false) => down,
            (true, true) => &None,
        };
        special.unwrap_or(*interval)
    }

    /// Whether checks should run. They do not during maintenance.
    pub fn is_checked(&self) -> bool {
        self.check.enabled && !self.is_maintained()
    }

    /// Whether the agent should be polled. It is during maintenance too, which the agent itself may have set.
    pub fn is_agent_enabled(&self) -> bool {
        self.agent.enabled
    }

    pub fn is_drained(&self) -> bool {
        self.admin & admin::ANY_DRAIN != 0
    }

    pub fn is_maintained(&self) -> bool {
        self.admin & admin::ANY_MAINTENANCE != 0
    }

    /// Whether a command or its agent has put it into maintenance or drain.
    pub fn has_forced_admin_state(&self) -> bool {
        self.admin & (admin::MAINTAINED | admin::DRAINED) != 0 && !self.settings.disabled
    }

    /// The settings that commands, agents and state files can change, by name. A reload resets all of them.
    pub fn overrides(&self) -> [(&'static str, bool); 6] {
        // If checks are enabled, the next one replaces a forced health state anyway.
        let is_forced =
            !self.check.enabled && self.settings.track.is_none() && self.agent.allows_up();
        let is_out = matches!(self.state, State::Stopped | State::Stopping);
        [
            ("maintenance", self.admin & admin::MAINTAINED != 0),
            ("drain", self.admin & admin::DRAINED != 0),
            ("health", is_forced && is_out && !self.is_maintained()),
            ("health check switch", self.check.enabled),
            ("agent switch", self.agent.enabled),
            ("agent verdict", self.agent.is_up()),
        ]
    }

    /// Whether a command applies, as HAProxy's statistics page counts: `state ready` always does, `enable` only in
    /// maintenance.
    pub fn is_affected_by(&self, command: AdminCommand) -> bool {
        match command {
            AdminCommand::Ready | AdminCommand::Drain | AdminCommand::Maintain => true,
            AdminCommand::Maintained(on) => on != (self.admin & admin::MAINTAINED != 0),
            AdminCommand::Drained(on) => on != (self.admin & admin::DRAINED != 0),
            AdminCommand::Up | AdminCommand::Stopping | AdminCommand::Down => {
                self.settings.track.is_none()
            }
            AdminCommand::AgentUp | AdminCommand::AgentDown => self.agent.enabled,
            AdminCommand::Check(_) => self.settings.check,
            AdminCommand::Agent(_) => self.settings.agent.is_some(),
        }
    }

    /// The operational state (`srv_op_state`).
    pub fn state(&self) -> State {
        self.state
    }

    /// The administrative state (`srv_admin_state`). An override appears as an inherited state, which is not restored
    /// from a state file.
    pub fn admin(&self) -> u8 {
        let inherited = match self.override_state() {
            Some(OverrideState::Maintain) => admin::MAINTAINED_INHERITED,
            Some(OverrideState::Drain) => admin::DRAINED_INHERITED,
            None => 0,
        };
        self.admin & !admin::ANY_OVERRIDE | inherited
    }

    /// The state that an override imposes, if any.
    pub fn override_state(&self) -> Option<OverrideState> {
        match self.admin & admin::ANY_OVERRIDE {
            0 => None,
            admin::DRAINED_BY_OVERRIDE => Some(OverrideState::Drain),
            _ => Some(OverrideState::Maintain),
        }
    }

    /// The health check counter (`check_rise`, `check_fall`, `check_health`).
    pub fn check(&self) -> Counter {
        self.check
    }

    pub fn agent(&self) -> Counter {
        self.agent
    }

    /// `srv_check_state` and `srv_agent_state`: 2 configured, 4 enabled, 8 paused, 16 agent.
    pub fn check_bits(&self) -> (u8, u8) {
        let paused = if self.is_maintained() { 8 } else { 0 };
        let bits = |configured: bool, enabled: bool| match (configured, enabled) {
            (false, _) => 0,
            (true, false) => 2 | paused,
            (true, true) => 6 | paused,
        };
        let agent = bits(self.settings.agent.is_some(), self.agent.enabled);
        (bits(self.settings.check, self.check.enabled), if agent == 0 { 0 } else { agent | 16 })
    }

    /// When its state last changed (`lastchg`).
    pub fn changed(&self) -> Time {
        self.changed
    }

    /// The state that is passed to servers that track this one.
    pub fn view(&self) -> View {
        let (check, agent) =
            self.tracked.map_or((self.check, self.agent), |view| (view.check, view.agent));
        let drained = self.admin & admin::ANY_DRAIN != 0;
        View { state: self.state, maintained: self.is_maintained(), drained, check, agent }
    }
}
