//! Decides when a request or session is logged: at its end, earlier with `option logasap`, at each of its `log-steps`,
//! and by `do-log` rules.

use haproxy_cfg::model::log::{LogAction, ProfileRef};
use sample::Origin;

use super::conditions::Received;
use super::{Stage, Transaction};
use crate::logger::{Traffic, level};

impl Transaction {
    /// Logs the start of a session or request: the step `accept`, or `Connect from …` if the frontend has neither
    /// steps nor a log format.
    pub(crate) fn log_accept(&mut self) {
        let logs = &self.front.config.logs;
        if !logs.steps.is_empty() {
            self.log_step(Origin::Accept);
        } else if logs.format.is_none() && !logs.targets.is_empty() {
            self.generation.logger().log_connect(&self.front.config, &self.record);
        }
    }

    /// Writes the line of this step, if `log-steps` asks for it.
    #[inline]
    pub(crate) fn log_step(&mut self, step: Origin) {
        if self.front.config.logs.steps.contains(step) && !self.is_subrequest {
            self.record_progress();
            self.log(step);
        }
    }

    /// `option logasap`: writes the only line at this step, while data still flows.
    pub(crate) fn log_early(&mut self, step: Origin) {
        self.record_times();
        self.record.early = true;
        // The request may still fail, and is then logged at its end.
        if self.front.config.options.dont_log_normal && !self.record.has_failed() {
            return;
        }
        self.record_connection_counts();
        self.log(step);
        self.is_logged = true;
    }

    /// Writes the last line. That of a malformed request does not depend on `log-steps`.
    pub(super) fn log_close(&self) {
        if self.is_logged {
            return;
        }
        let logs = &self.front.config.logs;
        if self.malformed {
            self.log(Origin::SessionError);
        } else if logs.steps.contains(Origin::Close)
            || logs.steps.is_empty() && logs.format.is_some()
        {
            self.log(Origin::Close);
        }
    }

    /// `do-log`. `option dontlog-normal` and `option log-separate-errors` do not apply.
    pub(crate) fn log_rule(&self, action: &LogAction, received: Received<'_>) {
        // The unique id belongs to a request, and must not be generated before that has arrived.
        let id = (self.stage != Stage::Request).then(|| self.record.unique_id.take());
        self.write_line(action.origin, level::INFO, action.profile.as_ref(), received);
        if let Some(id) = id {
            self.record.unique_id.replace(id);
        }
    }

    /// Records the times and connection counts so far, for a line that is written before the end.
    pub(crate) fn record_progress(&mut self) {
        if self.record.http {
            let elapsed = (proxy_io::clock::now() - self.accepted) as i64;
            self.record.active = (elapsed - self.record.handshake - self.record.idle).max(0);
        }
        self.record_times();
        self.record_connection_counts();
    }

    /// Writes a line, as `option dontlog-normal` and `option log-separate-errors` specify.
    fn log(&self, origin: Origin) {
        let (options, failed) = (&self.front.config.options, self.record.has_failed());
        if failed || !options.dont_log_normal {
            let level =
                if failed && options.log_separate_errors { level::ERROR } else { level::INFO };
            self.write_line(origin, level, None, Received::default());
        }
    }

    /// Writes a line at this level, unless `set-log-level` has changed it.
    fn write_line(
        &self,
        origin: Origin,
        level: u8,
        profile: Option<&ProfileRef>,
        received: Received<'_>,
    ) {
        let logs = &self.front.config.logs;
        if logs.targets.is_empty() || self.trace.is_some() {
            return;
        }
        let Some(level) = self.overrides.log_level.unwrap_or(Some(level)) else { return };
        // An error in a log format must not affect later rules.
        let pending = self.record.rule_error.take();
        let inputs = self.inputs(received.payload.unwrap_or_default(), received.body);
        self.generation.logger().traffic(logs, level, Traffic { inputs: &inputs, origin, profile });
        self.record.rule_error.set(pending);
    }
}
