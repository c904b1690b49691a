//! `garp_extra_if`: periodic announcements on otherwise silent interfaces, so that switches do not
//! forget the port of a virtual MAC.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use vrrp::{RouterId, Time};

/// Schedules the next announcement of each MASTER.
#[derive(Debug, Default)]
pub(super) struct ExtraAnnouncements {
    queue: BTreeSet<(Time, RouterId)>,
    timers: HashMap<RouterId, (Time, Duration)>,
}

impl ExtraAnnouncements {
    /// Starts announcing every `period`, unless it does already.
    pub(super) fn start(&mut self, router: RouterId, period: Duration, now: Time) {
        if self.timers.get(&router).is_some_and(|(_, known)| *known == period) {
            return;
        }
        self.end(router);
        self.timers.insert(router, (now + period, period));
        self.queue.insert((now + period, router));
    }

    pub(super) fn end(&mut self, router: RouterId) {
        if let Some((at, _)) = self.timers.remove(&router) {
            self.queue.remove(&(at, router));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.queue.first().map(|(at, _)| *at)
    }

    pub(super) fn due(&mut self, now: Time) -> Vec<RouterId> {
        let mut out = Vec::new();
        while let Some(&(at, router)) = self.queue.first()
            && at <= now
        {
            self.queue.pop_first();
            out.push(router);
            if let Some((next, period)) = self.timers.get_mut(&router) {
                *next = now + *period;
                self.queue.insert((*next, router));
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: RouterId = RouterId(1);

    fn at(seconds: u64) -> Time {
        Time::from_millis(1000 * seconds)
    }

    #[test]
    fn announcements_repeat_each_period_until_ended() {
        let mut extra = ExtraAnnouncements::default();
        extra.start(A, Duration::from_secs(60), at(0));
        extra.start(A, Duration::from_secs(60), at(30));
        assert_eq!(extra.poll_timeout(), Some(at(60)));
        assert_eq!(extra.due(at(59)), []);
        assert_eq!(extra.due(at(60)), [A]);
        assert_eq!(extra.poll_timeout(), Some(at(120)));
        extra.start(A, Duration::from_secs(10), at(70));
        assert_eq!(extra.poll_timeout(), Some(at(80)));
        extra.end(A);
        assert_eq!(extra.poll_timeout(), None);
    }
}
