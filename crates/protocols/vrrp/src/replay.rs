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

/// Repeats what an engine did with the recorded inputs, and returns its events. Steps before the first
/// [`Step::Begin`] are passed over.
///
/// One damaged digit can put centuries between two steps. So no more than `turns` timers and repeated adverts are
/// handled in all.
///
/// # Errors
/// They were too few: the events until then.
pub fn replay(
    steps: impl IntoIterator<Item = Recorded>,
    mut turns: u64,
) -> Result<Vec<Event>, Vec<Event>> {
    let mut events = Vec::new();
    let mut life = Vec::new();
    for step in steps {
        if matches!(step.step, Step::Begin { .. }) {
            Replay::run(std::mem::take(&mut life), &mut events, &mut turns);
        }
        life.push(step);
    }
    Replay::run(life, &mut events, &mut turns);
    if turns > 0 { Ok(events) } else { Err(events) }
}

/// What an advert said, or why it was rejected.
type Judged = Result<Advert, Rejection>;

/// An engine between two [`Step::Begin`].
struct Replay<'a> {
    engine: Engine,
    /// The moment at which timers were late, and the first of them.
    late: Option<(Time, Time)>,
    events: &'a mut Vec<Event>,
    /// How many are left.
    turns: &'a mut u64,
}

/// A run of equal adverts, with the next one's time first. Of several things at one moment the one that
/// was recorded first comes first.
type Run = Reverse<(Time, usize, usize)>;

impl<'a> Replay<'a> {
    fn run(steps: Vec<Recorded>, events: &'a mut Vec<Event>, turns: &'a mut u64) {
        let mut steps = steps.into_iter();
        let Some(Recorded { time, step: Step::Begin { config, routers, trackers } }) = steps.next()
        else {
            return;
        };
        let engine = match routers.as_slice() {
            [] => Engine::new(*config, time),
            saved => Engine::resume(*config, saved, time),
        };
        let mut replay = Self { engine, late: None, events, turns };
        for (id, state) in trackers {
            replay.engine.handle(Input::Tracker { id, state }, time);
        }
        replay.tell();
        let steps: Vec<Recorded> = steps.collect();
        let (runs, mut next) = runs(&steps);
        let mut last = None;
        for (place, Recorded { time, step }) in steps.into_iter().enumerate() {
            // What is repeated came before the step that tells it.
            while let Some(Reverse((at, of, run))) = next.peek().copied()
                && (at, of) <= (time.mono, place)
                && replay.take_turn()
            {
                next.pop();
                let (repeated, judged) = &runs[run];
                replay.advert(repeated.router, repeated.from, judged.clone(), earlier(time, at));
                next.extend(after(repeated, at).map(|at| Reverse((at, of, run))));
            }
            if matches!(step, Step::Gap) || *replay.turns == 0 {
                return;
            }
            let decides = matches!(&step, Step::Repeated { adverts } if adverts.is_empty());
            replay.step(step, time);
            last = decides.then_some(time);
        }
        // Late timers wait for the next moment, and behind the last decision there is none.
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
            Step::SourceAddress { router: place, address } => {
                router(place).map(|router| Input::SourceAddress { router, address })
            }
            Step::Obstacle { router: place, text } => {
                router(place).map(|router| Input::Obstacle { router, text })
            }
            Step::Facts { steps } => Some(Input::Changes(self.facts(steps))),
            Step::Path { path, state } => Some(Input::Path { path, state }),
            Step::Reload { config } => Some(Input::Reload(config)),
            Step::Stop => Some(Input::Stop),
            Step::Handover { router: place } => {
                router(place).map(|router| Input::Handover { router })
            }
            Step::Reclaim { router: place } => {
                router(place).map(|router| Input::Reclaim { router })
            }
            Step::Release => Some(Input::Release),
            Step::Repeated { .. } | Step::Begin { .. } | Step::Gap | Step::Late { .. } => None,
        };
        self.advance(now, None);
        if let Some(input) = input {
            self.engine.handle(input, now);
            self.tell();
        }
    }

    /// The content of a [`Step::Facts`].
    fn facts(&self, steps: Vec<Step>) -> Changes {
        let mut facts = Changes::default();
        for step in steps {
            let (place, source) = match step {
                Step::SourceAddress { router, address } => (router, Ok(address)),
                Step::Obstacle { router, text } => (router, Err(text)),
                Step::Tracker { id, state } => {
                    facts.trackers.insert(id, state);
                    continue;
                }
                _ => continue,
            };
            facts.sources.extend(self.engine.routers().nth(place).map(|id| (id, source)));
        }
        facts
    }

    /// An advert for a router, by its place in the configuration.
    fn advert(&mut self, router: usize, from: IpAddr, judged: Judged, now: Now) {
        self.advance(now, None);
        self.engine.set_now(now);
        let Some(id) = self.engine.routers().nth(router) else { return };
        if matches!(self.engine.state(id), Some(State::Backup | State::Master)) {
            self.engine.stepped_down_late(id);
            self.engine.judged(id, from, judged);
            self.tell();
        }
    }

    /// Handles the timers that are due until `now`, without those from `late` on.
    fn advance(&mut self, now: Now, late: Option<Time>) {
        let held = self.late.filter(|(at, _)| *at == now.mono).map(|(_, due)| due);
        let late = late.or(held);
        while let Some(due) = self.engine.poll_timeout()
            && due <= now.mono
            && late.is_none_or(|late| due < late)
            && self.take_turn()
        {
            let at = due.max(self.engine.now.mono);
            self.engine.handle_timeout(earlier(now, at));
            self.tell();
        }
        self.engine.set_now(now);
    }

    /// `false`: none is left.
    fn take_turn(&mut self) -> bool {
        *self.turns = self.turns.saturating_sub(1);
        *self.turns > 0
    }

    fn tell(&mut self) {
        while let Some(output) = self.engine.poll_output() {
            // An engine that has missed timers decides otherwise.
            if let Output::Event(event) = output
                && *self.turns > 0
            {
                self.events.push(event);
            }
        }
    }
}

/// All runs of repeated adverts with their content, and when each begins.
fn runs(steps: &[Recorded]) -> (Vec<(Repeated, Judged)>, BinaryHeap<Run>) {
    let mut said: HashMap<(usize, IpAddr), Judged> = HashMap::new();
    let (mut runs, mut next) = (Vec::new(), BinaryHeap::new());
    for (place, step) in steps.iter().enumerate() {
        match &step.step {
            Step::Accepted { router, advert } => {
                said.insert((*router, advert.from), Ok(advert.clone()));
            }
            Step::Rejected { router, from, reason } => {
                said.insert((*router, *from), Err(reason.clone()));
            }
            Step::Reload { .. } => said.clear(),
            Step::Repeated { adverts } => {
                for repeated in adverts.iter().filter(|repeated| repeated.count > 0) {
                    if let Some(judged) = said.get(&(repeated.router, repeated.from)) {
                        next.push(Reverse((repeated.first, place, runs.len())));
                        runs.push((repeated.clone(), judged.clone()));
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
    // The last one is exact, whatever the division left.
    let is_last = next.nanos().saturating_add(pace / 2) >= run.last.nanos();
    Some(if is_last { run.last } else { next })
}

/// An earlier moment, as both clocks showed it.
fn earlier(now: Now, at: Time) -> Now {
    Now::new(at, now.unix.saturating_sub(now.mono.since(at)))
}
