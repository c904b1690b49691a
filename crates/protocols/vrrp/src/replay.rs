//! Replays recorded inputs through a new engine to reproduce its decisions.
//!
//! Timers run when they are due, but not before inputs that the original process handled first. The replay stops at
//! the last recorded time of each process, because later inputs are unknown.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::net::IpAddr;

use crate::acceptance::Advert;
use crate::engine::Engine;
use crate::event::{Event, Rejection, State};
use crate::io::{Changes, Input, Output};
use crate::record::{Recorded, Repeated, Step};
use crate::time::{Now, Time};

/// Replays recorded inputs and returns the engine's events. Steps before the first [`Step::Begin`] are skipped.
///
/// One damaged digit can put centuries between two steps, so at most `budget` timers and repeated adverts are handled.
///
/// # Errors
/// The budget ran out. The error contains the events up to that point.
pub fn replay(
    steps: impl IntoIterator<Item = Recorded>,
    mut budget: u64,
) -> Result<Vec<Event>, Vec<Event>> {
    let mut events = Vec::new();
    let mut segment = Vec::new();
    for step in steps {
        if matches!(step.step, Step::Begin { .. }) {
            Replay::run(std::mem::take(&mut segment), &mut events, &mut budget);
        }
        segment.push(step);
    }
    Replay::run(segment, &mut events, &mut budget);
    if budget > 0 { Ok(events) } else { Err(events) }
}

/// An accepted advert, or the reason for its rejection.
type Verdict = Result<Advert, Rejection>;

/// An engine between two [`Step::Begin`].
struct Replay<'a> {
    engine: Engine,
    /// When timers were late, and when the first of them was due.
    late: Option<(Time, Time)>,
    events: &'a mut Vec<Event>,
    /// The remaining number of timers and repeated adverts.
    budget: &'a mut u64,
}

/// A run of equal adverts, ordered by the time of its next advert and then by the order of recording.
type Run = Reverse<(Time, usize, usize)>;

impl<'a> Replay<'a> {
    fn run(steps: Vec<Recorded>, events: &'a mut Vec<Event>, budget: &'a mut u64) {
        let mut steps = steps.into_iter();
        let Some(Recorded { time, step: Step::Begin { config, routers, trackers } }) = steps.next()
        else {
            return;
        };
        let engine = match routers.as_slice() {
            [] => Engine::new(*config, time),
            saved => Engine::resume(*config, saved, time),
        };
        let mut replay = Self { engine, late: None, events, budget };
        for (id, state) in trackers {
            replay.engine.handle(Input::Tracker { id, state }, time);
        }
        replay.collect_events();
        let steps: Vec<Recorded> = steps.collect();
        let (runs, mut next) = runs(&steps);
        let mut last = None;
        for (index, Recorded { time, step }) in steps.into_iter().enumerate() {
            // Repeated adverts arrived before the step that records them.
            while let Some(Reverse((at, step_index, run))) = next.peek().copied()
                && (at, step_index) <= (time.mono, index)
                && replay.spend_budget()
            {
                next.pop();
                let (repeated, verdict) = &runs[run];
                replay.advert(repeated.router, repeated.from, verdict.clone(), earlier(time, at));
                next.extend(after(repeated, at).map(|at| Reverse((at, step_index, run))));
            }
            if matches!(step, Step::Gap) || *replay.budget == 0 {
                return;
            }
            let decides = matches!(&step, Step::Repeated { adverts } if adverts.is_empty());
            replay.step(step, time);
            last = decides.then_some(time);
        }
        // Late timers are deferred to the next step, and none follows the last decision.
        if let Some(last) = last {
            replay.late = None;
            replay.advance(last, None);
        }
    }

    fn step(&mut self, step: Step, now: Now) {
        if let Step::Late { due } = step {
            self.advance(now, Some(due));
            self.late = Some((now.mono, due));
            return;
        }
        let router = |router: usize| self.engine.routers().nth(router);
        let input = match step {
            Step::Accepted { router, advert } => {
                return self.advert(router, advert.from, Ok(advert), now);
            }
            Step::Rejected { router, from, reason } => {
                return self.advert(router, from, Err(reason), now);
            }
            Step::Start => Some(Input::Start),
            Step::Tracker { id, state } => Some(Input::Tracker { id, state }),
            Step::SourceAddress { router: index, address } => {
                router(index).map(|router| Input::SourceAddress { router, address })
            }
            Step::Obstacle { router: index, text } => {
                router(index).map(|router| Input::Obstacle { router, text })
            }
            Step::Facts { steps } => Some(Input::Changes(self.collect_changes(steps))),
            Step::Path { path, state } => Some(Input::Path { path, state }),
            Step::Reload { config } => Some(Input::Reload(config)),
            Step::Stop => Some(Input::Stop),
            Step::Handover { router: index } => {
                router(index).map(|router| Input::Handover { router })
            }
            Step::Reclaim { router: index } => {
                router(index).map(|router| Input::Reclaim { router })
            }
            Step::Release => Some(Input::Release),
            Step::Repeated { .. } | Step::Begin { .. } | Step::Gap | Step::Late { .. } => None,
        };
        self.advance(now, None);
        if let Some(input) = input {
            self.engine.handle(input, now);
            self.collect_events();
        }
    }

    /// The content of a [`Step::Facts`].
    fn collect_changes(&self, steps: Vec<Step>) -> Changes {
        let mut changes = Changes::default();
        for step in steps {
            let (index, source) = match step {
                Step::SourceAddress { router, address } => (router, Ok(address)),
                Step::Obstacle { router, text } => (router, Err(text)),
                Step::Tracker { id, state } => {
                    changes.trackers.insert(id, state);
                    continue;
                }
                _ => continue,
            };
            changes.sources.extend(self.engine.routers().nth(index).map(|id| (id, source)));
        }
        changes
    }

    /// Replays an advert for the router with this index in the configuration.
    fn advert(&mut self, router: usize, from: IpAddr, verdict: Verdict, now: Now) {
        self.advance(now, None);
        self.engine.set_now(now);
        let Some(id) = self.engine.routers().nth(router) else { return };
        if matches!(self.engine.state(id), Some(State::Backup | State::Master)) {
            self.engine.stepped_down_late(id);
            self.engine.handle_verdict(id, from, verdict);
            self.collect_events();
        }
    }

    /// Handles the timers that are due until `now`, without those from `late` on.
    fn advance(&mut self, now: Now, late: Option<Time>) {
        let held = self.late.filter(|(at, _)| *at == now.mono).map(|(_, due)| due);
        let late = late.or(held);
        while let Some(due) = self.engine.poll_timeout()
            && due <= now.mono
            && late.is_none_or(|late| due < late)
            && self.spend_budget()
        {
            let at = due.max(self.engine.now.mono);
            self.engine.handle_timeout(earlier(now, at));
            self.collect_events();
        }
        self.engine.set_now(now);
    }

    /// Returns `false` if the budget is exhausted.
    fn spend_budget(&mut self) -> bool {
        *self.budget = self.budget.saturating_sub(1);
        *self.budget > 0
    }

    fn collect_events(&mut self) {
        while let Some(output) = self.engine.poll_output() {
            // An engine that has skipped timers would make different decisions.
            if let Output::Event(event) = output
                && *self.budget > 0
            {
                self.events.push(event);
            }
        }
    }
}

/// All runs of repeated adverts with their content, and when each begins.
fn runs(steps: &[Recorded]) -> (Vec<(Repeated, Verdict)>, BinaryHeap<Run>) {
    let mut verdicts: HashMap<(usize, IpAddr), Verdict> = HashMap::new();
    let (mut runs, mut next) = (Vec::new(), BinaryHeap::new());
    for (index, step) in steps.iter().enumerate() {
        match &step.step {
            Step::Accepted { router, advert } => {
                verdicts.insert((*router, advert.from), Ok(advert.clone()));
            }
            Step::Rejected { router, from, reason } => {
                verdicts.insert((*router, *from), Err(reason.clone()));
            }
            Step::Reload { .. } => verdicts.clear(),
            Step::Repeated { adverts } => {
                for repeated in adverts.iter().filter(|repeated| repeated.count > 0) {
                    if let Some(verdict) = verdicts.get(&(repeated.router, repeated.from)) {
                        next.push(Reverse((repeated.first, index, runs.len())));
                        runs.push((repeated.clone(), verdict.clone()));
                    }
                }
            }
            _ => {}
        }
    }
    (runs, next)
}

/// The advert after the one at `at`: they are evenly spaced.
fn after(run: &Repeated, at: Time) -> Option<Time> {
    if at >= run.last {
        return None;
    }
    let whole = run.last.since(run.first).as_nanos() as u64;
    let pace = whole / run.count.saturating_sub(1).max(1);
    let next = Time(at.nanos().saturating_add(pace.max(1)));
    // The last advert has its exact time, regardless of rounding.
    let is_last = next.nanos().saturating_add(pace / 2) >= run.last.nanos();
    Some(if is_last { run.last } else { next })
}

/// The time of both clocks at an earlier monotonic time.
fn earlier(now: Now, at: Time) -> Now {
    Now::new(at, now.unix.saturating_sub(now.mono.since(at)))
}
