//! Scheduling of the timing thread.

use std::time::Duration;

use keepalived_conf::model::Global;
use keepalived_conf::model::global::ProcessTuning;
use sys::sched;

/// The lowest real-time priority, which already precedes every normal process.
const BFD_PRIORITY: u8 = 1;

/// `max_auto_priority`: raises the thread's real-time priority when timers are late.
#[derive(Debug, Default)]
pub(crate) struct Scheduling {
    /// Maximum priority that late timers can cause; 0: none.
    max_priority: u8,
    /// `min_auto_priority_delay`.
    tolerated: Duration,
    /// What [`Self::apply`] has set.
    process: ProcessTuning,
    /// [`Self::request_realtime`] was called.
    is_requested: bool,
}

impl Scheduling {
    /// Applies the configured scheduling to the calling thread, at the start and at each reload.
    pub(crate) fn apply(&mut self, global: &Global) {
        self.max_priority = u8::try_from(global.max_auto_priority).unwrap_or(0);
        self.tolerated = global.min_auto_priority_delay;
        let mut process = global.vrrp_process.clone();
        // The limit kills the process, and was not meant for the priority that [`Self::request_realtime`] sets
        // implicitly.
        let is_configured = process.rt_priority.is_some() || self.max_priority > 0;
        process.rlimit_rttime = process.rlimit_rttime.filter(|_| is_configured);
        if process == self.process {
            return;
        }
        // This also resets a priority that was set implicitly or for late timers.
        self.process.rt_priority = sched::realtime();
        role::apply_scheduling(&self.process, &process, "vrrp");
        self.process = process;
        if std::mem::take(&mut self.is_requested) {
            self.request_realtime();
        }
    }

    /// Sets a real-time priority for BFD, because timers of tens of milliseconds now matter. It has no effect if the
    /// thread already has one, lacks the permission, or the configuration conflicts with it.
    pub(crate) fn request_realtime(&mut self) {
        let is_unwanted = self.process.nice > 0 || self.process.rlimit_rttime.is_some();
        if !std::mem::replace(&mut self.is_requested, true)
            && !is_unwanted
            && sched::realtime().is_none()
            && let Err(error) = sched::set_realtime(BFD_PRIORITY)
        {
            log::debug!("no real-time priority: {error}");
        }
    }

    /// Reports a late timer, which raises the priority by one.
    pub(crate) fn handle_late_timer(&mut self, late: Duration) {
        if self.max_priority == 0 || late < self.tolerated {
            return;
        }
        let next = sched::realtime().unwrap_or(0).saturating_add(1);
        if next > self.max_priority {
            return;
        }
        match sched::set_realtime(next) {
            Ok(()) => log::warn!("a timer was {late:.1?} late; real-time priority is now {next}"),
            Err(error) => {
                log::warn!("a timer was {late:.1?} late; real-time priority {next}: {error}");
                self.max_priority = 0;
            }
        }
    }
}
