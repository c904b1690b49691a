//! Schedules notification scripts: in order for each subject, in parallel across subjects, with limits. Scripts of
//! instances and groups are started without waiting for them to exit.
//!
//! When a rack fails, hundreds of real servers change state at once. They have a separate budget, so that they do
//! not delay the scripts of virtual servers.
//!
//! A reload may replace a subject with a renamed one whose scripts act on the same resource, such as an address. So
//! the scripts of a removed subject run before all others of its class.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use crate::event::Subject;

/// A script that runs longer than this no longer blocks others.
const MAX_BLOCKING_TIME: Duration = Duration::from_secs(5);
/// Maximum number of running scripts of a class, slow ones included.
const MAX_RUNNING: usize = 512;

/// Queues by subject. Only one item of a subject is running; the next one follows after
/// [`Delivery::finished`].
#[derive(Debug)]
pub(crate) struct Delivery<T> {
    lanes: BTreeMap<Subject, Lane<T>>,
    /// Instances, groups and virtual servers.
    services: Class,
    /// Real servers.
    servers: Class,
    waiting: usize,
}

#[derive(Debug)]
struct Lane<T> {
    items: VecDeque<T>,
    /// The start time of its running item.
    running: Option<Instant>,
}

/// Subjects that share a budget.
#[derive(Debug, Default)]
struct Class {
    /// Subjects whose next item may run, longest wait first.
    ready: VecDeque<Subject>,
    /// When the running items were started.
    running: Vec<Instant>,
    /// Removed subjects that still have items, and the time until which the others wait for them.
    removed: Option<(BTreeSet<Subject>, Instant)>,
}

impl Class {
    /// The index in `ready` of the next subject, or the time until which all of them wait for removed ones.
    fn next_index(&self, now: Instant) -> Result<usize, Instant> {
        match &self.removed {
            Some((removed, until)) if *until > now && !removed.is_empty() => {
                self.ready.iter().position(|subject| removed.contains(subject)).ok_or(*until)
            }
            _ => Ok(0),
        }
    }

    /// When the next item may run, if one is ready.
    fn next_start(&self, parallel: usize, now: Instant) -> Option<Instant> {
        if self.ready.is_empty() || self.running.len() >= MAX_RUNNING.max(parallel) {
            return None;
        }
        if let Err(until) = self.next_index(now) {
            return Some(until);
        }
        let blocks_until = |started: &Instant| {
            (*started + MAX_BLOCKING_TIME > now).then_some(*started + MAX_BLOCKING_TIME)
        };
        let mut blocking: Vec<Instant> = self.running.iter().filter_map(blocks_until).collect();
        if blocking.len() < parallel.max(1) {
            return Some(now);
        }
        blocking.sort_unstable();
        blocking.get(blocking.len() - parallel.max(1)).copied()
    }
}

impl<T> Delivery<T> {
    pub(crate) fn new() -> Self {
        let (services, servers) = (Class::default(), Class::default());
        Self { lanes: BTreeMap::new(), services, servers, waiting: 0 }
    }

    fn class(&mut self, subject: &Subject) -> &mut Class {
        match subject {
            Subject::RealServer { .. } => &mut self.servers,
            Subject::Instance(_) | Subject::Group(_) | Subject::VirtualServer(_) => {
                &mut self.services
            }
        }
    }

    /// Appends an item. If more than `limit` are queued, not counting the last of each subject, the oldest of the
    /// longest queue is dropped and returned: it belongs to the subject whose scripts hang. The last item of a subject
    /// is never dropped, because it has the current state.
    pub(crate) fn push(
        &mut self,
        subject: &Subject,
        item: T,
        limit: usize,
    ) -> Option<(Subject, T)> {
        let empty = || Lane { items: VecDeque::new(), running: None };
        let lane = self.lanes.entry(subject.clone()).or_insert_with(empty);
        lane.items.push_back(item);
        if lane.running.is_none() && lane.items.len() == 1 {
            self.class(subject).ready.push_back(subject.clone());
        }
        self.waiting += 1;
        // The total is an upper bound, so the queues rarely need to be counted.
        if self.waiting <= limit {
            return None;
        }
        let superseded = |lane: &Lane<T>| lane.items.len().saturating_sub(1);
        if self.lanes.values().map(superseded).sum::<usize>() <= limit {
            return None;
        }
        let (longest, lane) = self.lanes.iter_mut().max_by_key(|(_, lane)| lane.items.len())?;
        let item = lane.items.pop_front()?;
        self.waiting -= 1;
        Some((longest.clone(), item))
    }

    /// A subject was removed: the others of its class wait until its items have ended, for at most
    /// [`MAX_BLOCKING_TIME`].
    pub(crate) fn let_finish(&mut self, subject: &Subject, now: Instant) {
        if !self.lanes.contains_key(subject) {
            return;
        }
        let class = self.class(subject);
        let awaited = class.removed.take().filter(|(_, until)| *until > now);
        let mut removed = awaited.map(|(removed, _)| removed).unwrap_or_default();
        removed.insert(subject.clone());
        class.removed = Some((removed, now + MAX_BLOCKING_TIME));
    }

    /// The next item to run, if fewer than `parallel` are running in its class. Long-running items do not count.
    pub(crate) fn next(&mut self, parallel: usize, now: Instant) -> Option<(Subject, T)> {
        let open = |class: &&mut Class| class.next_start(parallel, now).is_some_and(|at| at <= now);
        let class = [&mut self.services, &mut self.servers].into_iter().find(open)?;
        let subject = class.ready.remove(class.next_index(now).ok()?)?;
        let lane = self.lanes.get_mut(&subject)?;
        let item = lane.items.pop_front()?;
        lane.running = Some(now);
        class.running.push(now);
        self.waiting -= 1;
        Some((subject, item))
    }

    /// When [`Delivery::next`] returns an item even if none finishes until then.
    pub(crate) fn deadline(&self, parallel: usize, now: Instant) -> Option<Instant> {
        [&self.services, &self.servers]
            .into_iter()
            .filter_map(|it| it.next_start(parallel, now))
            .min()
    }

    /// A subject's running item has ended.
    pub(crate) fn finished(&mut self, subject: &Subject) {
        let Some(lane) = self.lanes.get_mut(subject) else { return };
        let (started, is_empty) = (lane.running.take(), lane.items.is_empty());
        let class = self.class(subject);
        if let Some(index) = class.running.iter().position(|it| Some(*it) == started) {
            class.running.swap_remove(index);
            if !is_empty {
                class.ready.push_back(subject.clone());
            }
        }
        if is_empty {
            if let Some((removed, _)) = &mut class.removed {
                removed.remove(subject);
            }
            self.lanes.remove(subject);
        }
    }

    /// Returns an item that could not be started to the front of its subject's queue.
    pub(crate) fn put_back(&mut self, subject: &Subject, item: T) {
        if let Some(lane) = self.lanes.get_mut(subject) {
            lane.items.push_front(item);
            self.waiting += 1;
        }
        self.finished(subject);
    }

    /// Whether an item of this subject is queued.
    pub(crate) fn has_waiting(&self, subject: &Subject) -> bool {
        self.lanes.get(subject).is_some_and(|lane| !lane.items.is_empty())
    }

    /// Whether nothing is queued or running.
    pub(crate) fn is_idle(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Removes and returns all queued items.
    pub(crate) fn take_waiting(&mut self) -> Vec<(Subject, T)> {
        self.services.ready.clear();
        self.servers.ready.clear();
        self.waiting = 0;
        let mut taken = Vec::new();
        for (subject, lane) in &mut self.lanes {
            taken.extend(lane.items.drain(..).map(|item| (subject.clone(), item)));
        }
        self.lanes.retain(|_, lane| lane.running.is_some());
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(name: &str) -> Subject {
        Subject::VirtualServer(name.into())
    }

    fn server(number: usize) -> Subject {
        Subject::RealServer { server: format!("{number:05}"), of: "v".into() }
    }

    fn all_of(delivery: &mut Delivery<usize>, parallel: usize, now: Instant) -> Vec<usize> {
        std::iter::from_fn(|| delivery.next(parallel, now)).map(|(_, item)| item).collect()
    }

    #[test]
    fn item_that_is_put_back_runs_next() {
        let (mut delivery, now) = (Delivery::new(), Instant::now());
        let a = subject("a");
        delivery.push(&a, 1, 10);
        delivery.push(&a, 2, 10);
        assert_eq!(delivery.next(8, now), Some((a.clone(), 1)));
        delivery.put_back(&a, 1);
        assert_eq!(delivery.next(8, now), Some((a.clone(), 1)));
        delivery.finished(&a);
        assert_eq!(delivery.next(8, now), Some((a.clone(), 2)));
        delivery.finished(&a);
        assert!(delivery.is_idle());
    }

    #[test]
    fn one_subject_is_served_in_order_one_at_a_time() {
        let (mut delivery, now) = (Delivery::new(), Instant::now());
        let a = subject("a");
        for n in 0..3 {
            assert_eq!(delivery.push(&a, n, 10), None);
        }
        for n in 0..3 {
            assert_eq!(delivery.next(8, now), Some((a.clone(), n)));
            assert_eq!(delivery.next(8, now + MAX_BLOCKING_TIME), None);
            delivery.finished(&a);
        }
        assert!(delivery.is_idle());
        assert!(delivery.services.running.is_empty());
    }

    #[test]
    fn subjects_run_in_parallel_up_to_the_limit_and_take_turns() {
        let (mut delivery, now) = (Delivery::new(), Instant::now());
        let (a, b, c) = (subject("a"), subject("b"), subject("c"));
        for n in 0..2 {
            for s in [&a, &b, &c] {
                delivery.push(s, n, 10);
            }
        }
        assert_eq!(delivery.next(2, now), Some((a.clone(), 0)));
        assert_eq!(delivery.next(2, now), Some((b.clone(), 0)));
        assert_eq!(delivery.next(2, now), None);
        delivery.finished(&a);
        assert_eq!(delivery.next(2, now), Some((c, 0)), "a has to queue up again");
        delivery.finished(&b);
        assert_eq!(delivery.next(2, now), Some((a, 1)));
    }

    #[test]
    fn overflow_drops_the_oldest_item_of_the_longest_queue_but_never_a_last_item() {
        let mut delivery = Delivery::new();
        let (a, b) = (subject("a"), subject("b"));
        for n in 0..4 {
            assert_eq!(delivery.push(&b, n, 3), None);
        }
        assert_eq!(delivery.push(&a, 10, 3), None);
        assert_eq!(delivery.push(&a, 11, 3), Some((b.clone(), 0)));
        assert_eq!(delivery.push(&b, 4, 3), Some((b, 1)));
        assert_eq!(delivery.take_waiting().len(), 5);
        assert!(delivery.is_idle());
        for n in 0..5_000 {
            assert_eq!(delivery.push(&server(n), n, 0), None);
        }
        assert_eq!(delivery.take_waiting().len(), 5_000);
    }

    #[test]
    fn a_virtual_server_does_not_wait_for_its_real_servers() {
        let (mut delivery, now) = (Delivery::new(), Instant::now());
        (0..100).for_each(|n| assert_eq!(delivery.push(&server(n), n, 1_000), None));
        assert_eq!(all_of(&mut delivery, 8, now), (0..8).collect::<Vec<_>>());
        delivery.push(&Subject::VirtualServer("v".into()), 100, 1_000);
        assert_eq!(all_of(&mut delivery, 8, now), [100]);
    }

    #[test]
    fn removed_subject_has_priority_for_a_limited_time() {
        let (mut delivery, now) = (Delivery::new(), Instant::now());
        for (subject, item) in [(0, 0), (0, 1), (1, 2)] {
            delivery.push(&server(subject), item, 10);
        }
        delivery.let_finish(&server(0), now);
        delivery.push(&subject("a"), 3, 10);
        assert_eq!(all_of(&mut delivery, 8, now), [3, 0]);
        delivery.finished(&server(0));
        assert_eq!(all_of(&mut delivery, 8, now), [1]);
        assert_eq!(delivery.deadline(8, now), Some(now + MAX_BLOCKING_TIME));
        assert_eq!(all_of(&mut delivery, 8, now + MAX_BLOCKING_TIME), [2]);
    }

    #[test]
    fn long_running_scripts_stop_counting_against_the_limit() {
        let (mut delivery, started) = (Delivery::new(), Instant::now());
        (0..20).for_each(|n| assert_eq!(delivery.push(&server(n), n, 1_000), None));
        assert_eq!(delivery.deadline(8, started), Some(started));
        assert_eq!(all_of(&mut delivery, 8, started), (0..8).collect::<Vec<_>>());
        assert_eq!(delivery.deadline(8, started), Some(started + MAX_BLOCKING_TIME));
        assert_eq!(all_of(&mut delivery, 8, started + MAX_BLOCKING_TIME / 2), [0_usize; 0]);
        assert_eq!(
            all_of(&mut delivery, 8, started + MAX_BLOCKING_TIME),
            (8..16).collect::<Vec<_>>()
        );
        (0..8).for_each(|n| delivery.finished(&server(n)));
        assert_eq!(all_of(&mut delivery, 8, started + MAX_BLOCKING_TIME), [0_usize; 0]);
        delivery.finished(&server(8));
        assert_eq!(all_of(&mut delivery, 8, started + MAX_BLOCKING_TIME), [16]);
    }
}
