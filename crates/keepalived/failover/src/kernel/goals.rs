//! Schedules retries: with exponential backoff, or earlier if something changed that may have caused the failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vrrp::Time;

use super::Owner;

/// Initial backoff, and the minimum time between two attempts.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum backoff: limits the delay after changes without an event.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// A desired condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Goal {
    /// This object of an owner exists in the kernel.
    Present(Owner, usize),
    /// A removed object is gone: the id of the removal.
    Absent(u64),
    /// Links and addresses are up to date: needed after lost events.
    Resync,
    /// The virtual routers' interfaces are as configured.
    Devices,
    /// The firewall rules are as configured.
    Firewall,
    /// The sockets that receive adverts are open.
    Sockets,
}

#[derive(Debug)]
struct UnmetGoal {
    /// Time of the next attempt; `None` during one.
    at: Option<Time>,
    /// The earliest time for an attempt, even after an event.
    not_before: Time,
    pause: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Goals {
    unmet: BTreeMap<Goal, UnmetGoal>,
    order: BTreeSet<(Time, Goal)>,
}

impl Goals {
    /// An attempt failed: the next one follows after twice the last pause.
    pub(super) fn refused(&mut self, goal: Goal, now: Time) {
        let last = self.unmet.get(&goal).map_or(Duration::ZERO, |last| last.pause);
        let pause = (last * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        self.set(goal, UnmetGoal { at: Some(now + pause), not_before: now + MIN_BACKOFF, pause });
    }

    /// Schedules the next attempt after a fixed pause.
    pub(super) fn postpone(&mut self, goal: Goal, now: Time, pause: Duration) {
        let at = now + pause;
        self.set(goal, UnmetGoal { at: Some(at), not_before: at, pause: MIN_BACKOFF });
    }

    fn set(&mut self, goal: Goal, unmet: UnmetGoal) {
        self.met(goal);
        self.order.extend(unmet.at.map(|at| (at, goal)));
        self.unmet.insert(goal, unmet);
    }

    /// The condition is met or no longer needed.
    pub(super) fn met(&mut self, goal: Goal) {
        if let Some(at) = self.unmet.remove(&goal).and_then(|unmet| unmet.at) {
            self.order.remove(&(at, goal));
        }
    }

    /// Drops all conditions about an owner's objects.
    pub(super) fn drop_owner(&mut self, owner: Owner) {
        let own = Goal::Present(owner, 0)..=Goal::Present(owner, usize::MAX);
        let own: Vec<Goal> = self.unmet.range(own).map(|(goal, _)| *goal).collect();
        for goal in own {
            self.met(goal);
        }
    }

    pub(super) fn is_unmet(&self, goal: Goal) -> bool {
        self.unmet.contains_key(&goal)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unmet.is_empty()
    }

    /// Something changed that may allow failed attempts to succeed.
    pub(super) fn expedite(&mut self, now: Time) {
        for (goal, unmet) in &mut self.unmet {
            let Some(at) = unmet.at else { continue };
            let sooner = unmet.not_before.max(now);
            if sooner < at {
                self.order.remove(&(at, *goal));
                self.order.insert((sooner, *goal));
                unmet.at = Some(sooner);
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.order.first().map(|(at, _)| *at)
    }

    /// The due attempts. The caller must report each result with [`Self::refused`] or [`Self::met`].
    pub(super) fn due(&mut self, now: Time) -> Vec<Goal> {
        let mut due = Vec::new();
        while let Some(&(at, goal)) = self.order.first()
            && at <= now
        {
            self.order.pop_first();
            if let Some(unmet) = self.unmet.get_mut(&goal) {
                unmet.at = None;
            }
            due.push(goal);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    #[test]
    fn backoff_grows_to_a_limit_and_events_shorten_it() {
        let mut goals = Goals::default();
        let (mut now, mut pauses) = (at(0), Vec::new());
        for _ in 0..11 {
            goals.refused(Goal::Resync, now);
            let next = goals.poll_timeout().unwrap();
            assert_eq!(goals.due(next), [Goal::Resync]);
            assert_eq!(goals.poll_timeout(), None);
            pauses.push(next.since(now).as_millis());
            now = next;
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 6400, 12800, 25600, 30000, 30000]);
        goals.refused(Goal::Resync, now);
        // At most ten attempts a second, however many events arrive.
        goals.expedite(now);
        assert_eq!(goals.poll_timeout(), Some(now + MIN_BACKOFF));
        goals.postpone(Goal::Resync, now, Duration::from_secs(1));
        goals.expedite(now);
        assert_eq!(goals.poll_timeout(), Some(now + Duration::from_secs(1)));
        goals.met(Goal::Resync);
        assert!(goals.is_empty());
        assert_eq!(goals.poll_timeout(), None);
    }

    #[test]
    fn dropping_an_owner_drops_only_its_goals() {
        let (a, b) = (Owner::Static, Owner::Router(vrrp::RouterId(1)));
        let mut goals = Goals::default();
        for goal in [Goal::Present(a, 0), Goal::Present(a, 7), Goal::Present(b, 0)] {
            goals.refused(goal, at(0));
        }
        goals.drop_owner(a);
        assert_eq!(goals.due(at(1000)), [Goal::Present(b, 0)]);
    }
}
