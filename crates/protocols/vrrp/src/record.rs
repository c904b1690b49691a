//! Records the inputs that affect decisions, so that [`replay`](crate::replay()) can reproduce them.
//!
//! | input | what is recorded |
//! |---|---|
//! | configuration, commands, trackers, source addresses | each change, without secrets |
//! | adverts | the first of each kind from each sender, with its verdict; repetitions are counted |
//! | timers | only late calls: a replay computes when timers are due |
//!
//! On a stable network, the only cost is comparing each advert with the previous one from the same sender.

use std::collections::{HashMap, VecDeque};
use std::mem::discriminant;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::acceptance::Advert;
use crate::config::{Auth, Config, RouterConfig, RouterId, Secret, TrackerId, TrackerState};
use crate::engine::Engine;
use crate::event::Rejection;
use crate::io::{Changes, Input, MasterPath, PathState};
use crate::save::SavedRouter;
use crate::time::{Now, Time};

/// A timer that is handled this much later than due is recorded as late, or an eighth of the shortest
/// interval later.
const LATE: Duration = Duration::from_millis(20);
/// Maximum number of senders that are compared, per router: anybody can send packets.
const SENDERS: usize = 8;
/// Maximum number of recorded inputs per period: some, and some for each router. Afterwards nothing is
/// recorded until the period ends.
const BUDGET: (usize, usize) = (256, 32);
/// Maximum number of runs of repeated adverts that are kept back.
const MOST_RUNS: usize = 64;
/// The period.
const PERIOD: Duration = Duration::from_secs(60);

/// A recorded input and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recorded {
    /// When the engine got it.
    pub time: Now,
    /// What it was.
    #[serde(flatten)]
    pub step: Step,
}

/// An input, as far as it decides something. Routers are numbered in the order of the configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "step")]
pub enum Step {
    /// The recording begins here, with the whole state.
    Begin {
        /// The configuration, without secrets.
        config: Box<Config>,
        /// The states of the routers; empty before [`Input::Start`].
        routers: Vec<SavedRouter>,
        /// The states of tracked objects.
        trackers: Vec<(TrackerId, TrackerState)>,
    },
    /// [`Input::Start`]
    Start,
    /// An advert that was accepted.
    Accepted {
        /// By which router.
        router: usize,
        /// Its content.
        advert: Advert,
    },
    /// An advert that was rejected.
    Rejected {
        /// By which router.
        router: usize,
        /// Its sender.
        from: IpAddr,
        /// Why.
        reason: Rejection,
    },
    /// Adverts that repeated what their senders had said before. Everything up to this time is
    /// recorded.
    Repeated {
        /// The adverts.
        adverts: Vec<Repeated>,
    },
    /// [`Input::Tracker`]
    Tracker {
        /// Which.
        id: TrackerId,
        /// Its state.
        state: TrackerState,
    },
    /// [`Input::SourceAddress`]
    SourceAddress {
        /// Whose.
        router: usize,
        /// The address.
        address: Option<IpAddr>,
    },
    /// [`Input::Obstacle`]
    Obstacle {
        /// Whose.
        router: usize,
        /// Why.
        text: String,
    },
    /// [`Input::Changes`], if more than one is news.
    Facts {
        /// Each as the step that it would be alone.
        steps: Vec<Step>,
    },
    /// [`Input::Path`]
    Path {
        /// Which.
        path: MasterPath,
        /// What is known of it.
        state: PathState,
    },
    /// [`Input::Reload`]
    Reload {
        /// The configuration, without secrets.
        config: Box<Config>,
    },
    /// [`Input::Stop`]
    Stop,
    /// [`Input::Handover`]
    Handover {
        /// Which router.
        router: usize,
    },
    /// [`Input::Reclaim`]
    Reclaim {
        /// Which router.
        router: usize,
    },
    /// [`Input::Release`]
    Release,
    /// The timers from `due` on had not been handled yet at this time.
    Late {
        /// When the first of them was due.
        due: Time,
    },
    /// Too much happened: nothing is recorded until the next [`Step::Begin`].
    Gap,
}

/// Adverts that repeat the last recorded one of their sender at a steady pace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeated {
    /// The router that heard them.
    pub router: usize,
    /// Their sender.
    pub from: IpAddr,
    /// When the first one came.
    pub first: Time,
    /// When the last one came.
    pub last: Time,
    /// How many.
    pub count: u64,
}

/// What is recorded and not taken yet, and what was heard last.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    steps: VecDeque<Recorded>,
    senders: HashMap<(RouterId, IpAddr), Sender>,
    /// Senders with repetitions that are not recorded yet.
    repeating: Vec<(RouterId, IpAddr)>,
    /// Repetitions whose pace has changed since.
    repeated: Vec<Repeated>,
    /// Number of steps in this period, and when it began.
    spent: (usize, Time),
    /// Nothing is recorded until then.
    resting: Option<Time>,
    /// When timers were late last.
    late_at: Option<Time>,
    /// How late a timer must be to be recorded.
    late: Duration,
}

#[derive(Debug)]
struct Sender {
    /// The number of the router that hears it.
    router: usize,
    said: Result<Advert, Rejection>,
    repeated: Option<Repeated>,
    pace: Duration,
}

impl Engine {
    /// Records all further inputs, beginning with the current state. Another call begins anew, for a
    /// reader who does not have the earlier steps.
    pub fn record(&mut self) {
        let mut trackers: Vec<_> = self.trackers.iter().map(|(id, it)| (*id, *it)).collect();
        trackers.sort_unstable_by_key(|(id, _)| *id);
        let routers = match self.started {
            true => self.order.iter().filter_map(|&id| self.save(id)).collect(),
            false => Vec::new(),
        };
        let config = Config {
            routers: self.order.iter().map(|&id| self.recorded_config(id)).collect(),
            groups: self.groups.iter().map(|group| group.config.clone()).collect(),
            log_unknown_vrids: self.log_unknown_vrids,
            needs: self.needs.clone(),
        };
        let step = Step::Begin { config: Box::new(config), routers, trackers };
        let mut steps = self.recorder.take().map(|old| old.steps).unwrap_or_default();
        steps.push_back(Recorded { time: self.now, step });
        for (router, &id) in self.order.iter().enumerate() {
            if let Some(text) = self.routers[id].obstacle.clone() {
                steps.push_back(Recorded { time: self.now, step: Step::Obstacle { router, text } });
            }
        }
        let spent = (0, self.now.mono);
        let intervals = self.order.iter().map(|&id| self.routers[id].config.advert_interval / 8);
        let late = intervals.min().unwrap_or(LATE).min(LATE);
        self.recorder = Some(Box::new(Recorder { steps, spent, late, ..Recorder::default() }));
    }

    /// Records nothing more.
    pub fn stop_recording(&mut self) {
        self.recorder = None;
    }

    /// The next recorded input.
    pub fn poll_record(&mut self) -> Option<Recorded> {
        self.recorder.as_mut()?.steps.pop_front()
    }

    /// Whether this input is recorded. After a rest the recording begins anew.
    fn records(&mut self) -> bool {
        match &self.recorder {
            None => false,
            Some(recorder) => match recorder.resting {
                None => true,
                Some(until) if until > self.now.mono => false,
                Some(_) => {
                    self.record();
                    true
                }
            },
        }
    }

    fn recorded_config(&self, id: RouterId) -> RouterConfig {
        let router = &self.routers[id];
        let config = RouterConfig { source: router.source, ..router.config.clone() };
        without_secrets(config)
    }

    /// Records an input other than an advert, before it is handled.
    pub(crate) fn record_input(&mut self, input: &Input<'_>) {
        if !self.records() {
            return;
        }
        let Some(step) = self.step_of(input) else { return };
        let is_reload = matches!(step, Step::Reload { .. });
        self.record_lateness(Duration::ZERO);
        self.record_step(step);
        if is_reload && let Some(recorder) = &mut self.recorder {
            // Routers have other numbers now.
            recorder.senders.clear();
        }
    }

    /// What is recorded of an input, if it decides anything.
    fn step_of(&self, input: &Input<'_>) -> Option<Step> {
        let place = |id: &RouterId| self.order.iter().position(|other| other == id);
        match input {
            // A packet is recorded once it is judged, and announcements decide nothing.
            Input::Packet { .. } | Input::Followed { .. } | Input::Missed { .. } => None,
            Input::Start => {
                let waits = self.order.iter().any(|&id| self.is_yielding(id));
                (!self.started || waits).then_some(Step::Start)
            }
            Input::Tracker { id, state } => {
                let is_news = self.trackers.get(id) != Some(state);
                is_news.then_some(Step::Tracker { id: *id, state: *state })
            }
            Input::SourceAddress { router, address } => {
                let known = self.routers.get(*router);
                let is_news =
                    known.is_some_and(|it| it.source != *address || it.obstacle.is_some());
                let router = place(router).filter(|_| is_news);
                router.map(|router| Step::SourceAddress { router, address: *address })
            }
            Input::Obstacle { router, text } => {
                let known = self.routers.get(*router);
                let is_news = known.is_some_and(|it| it.obstacle.as_ref() != Some(text));
                let router = place(router).filter(|_| is_news);
                router.map(|router| Step::Obstacle { router, text: text.clone() })
            }
            Input::Changes(facts) => self.step_of_facts(facts),
            Input::Path { path, state } => {
                let is_news =
                    self.order.iter().any(|&id| self.routers[id].watch.is_news(*path, *state));
                is_news.then_some(Step::Path { path: *path, state: *state })
            }
            Input::Reload(config) => {
                let mut config = config.clone();
                let routers = std::mem::take(&mut config.routers).into_iter();
                config.routers = routers.map(without_secrets).collect();
                Some(Step::Reload { config })
            }
            Input::Stop => Some(Step::Stop),
            Input::Handover { router } => place(router).map(|router| Step::Handover { router }),
            Input::Reclaim { router } => place(router).map(|router| Step::Reclaim { router }),
            Input::Release => Some(Step::Release),
        }
    }

    fn step_of_facts(&self, facts: &Changes) -> Option<Step> {
        let trackers = facts.trackers.iter().map(|(&id, &state)| Input::Tracker { id, state });
        let sources = facts.sources.iter().map(|(&router, source)| match source.clone() {
            Ok(address) => Input::SourceAddress { router, address },
            Err(text) => Input::Obstacle { router, text },
        });
        let mut steps: Vec<Step> =
            trackers.chain(sources).filter_map(|input| self.step_of(&input)).collect();
        if steps.len() > 1 { Some(Step::Facts { steps }) } else { steps.pop() }
    }

    /// Records an advert that was judged, before it has any effect.
    pub(crate) fn record_advert(
        &mut self,
        id: RouterId,
        from: IpAddr,
        judged: &Result<Advert, Rejection>,
    ) {
        if !self.records() {
            return;
        }
        let now = self.now.mono;
        // Where a delay is about to end, the exact moment of each advert decides.
        let router = &self.routers[id];
        let is_exact = router.preempt_at.is_some() || router.watch.is_asking();
        let Some(recorder) = &mut self.recorder else { return };
        let known = recorder.senders.get_mut(&(id, from));
        let Some(sender) = known.filter(|sender| is_repetition(&sender.said, judged)) else {
            return self.record_news(id, from, judged);
        };
        let begun = Repeated { router: sender.router, from, first: now, last: now, count: 1 };
        let Some(run) = &mut sender.repeated else {
            sender.repeated = Some(begun);
            recorder.repeating.push((id, from));
            return;
        };
        if !is_exact && keeps_pace(run, &mut sender.pace, now) {
            (run.last, run.count) = (now, run.count + 1);
            return;
        }
        recorder.repeated.push(std::mem::replace(run, begun));
        if recorder.repeated.len() >= MOST_RUNS {
            self.record_moment();
        }
    }

    /// Records an advert that says something new.
    fn record_news(&mut self, id: RouterId, from: IpAddr, judged: &Result<Advert, Rejection>) {
        let Some(router) = self.order.iter().position(|&other| other == id) else { return };
        self.record_step(match judged.clone() {
            Ok(advert) => Step::Accepted { router, advert },
            Err(reason) => Step::Rejected { router, from, reason },
        });
        let most = self.order.len() * SENDERS;
        let Some(recorder) = &mut self.recorder else { return };
        if recorder.senders.len() >= most {
            recorder.senders.clear();
        }
        let said = judged.clone();
        let sender = Sender { router, said, repeated: None, pace: Duration::ZERO };
        recorder.senders.insert((id, from), sender);
    }

    /// Records that due timers were not handled yet, if the first one is at least `least` late. This comes
    /// before all that is recorded at this moment, repetitions included.
    fn record_lateness(&mut self, least: Duration) {
        let Some(due) = self.poll_timeout().filter(|due| *due + least <= self.now.mono) else {
            return;
        };
        // At one moment the first one counts: all later timers wait with it.
        let Some(recorder) = &mut self.recorder else { return };
        if recorder.late_at.replace(self.now.mono) != Some(self.now.mono) {
            self.push_step(Step::Late { due });
            self.record_repeated();
        }
    }

    /// An advert is about to be handled: records it if it overtakes a timer.
    pub(crate) fn record_arrival(&mut self) {
        if self.records() {
            self.record_lateness(Duration::ZERO);
        }
    }

    /// Timers are about to be handled: records it if the caller is late.
    pub(crate) fn record_timeout(&mut self) {
        if self.records() {
            let late = self.recorder.as_ref().map_or(LATE, |recorder| recorder.late);
            self.record_lateness(late);
        }
    }

    /// Something is decided: records everything up to now.
    pub(crate) fn record_moment(&mut self) {
        let Some(recorder) = &mut self.recorder else { return };
        recorder.flush();
        let adverts = std::mem::take(&mut recorder.repeated);
        // After lateness this says that the timers were handled all the same.
        let is_told =
            |last: &Recorded| last.time == self.now && !matches!(last.step, Step::Late { .. });
        if !adverts.is_empty() || !recorder.steps.back().is_some_and(is_told) {
            self.push_step(Step::Repeated { adverts });
        }
    }

    fn record_step(&mut self, step: Step) {
        self.record_repeated();
        self.push_step(step);
    }

    fn record_repeated(&mut self) {
        let Some(recorder) = &mut self.recorder else { return };
        recorder.flush();
        let adverts = std::mem::take(&mut recorder.repeated);
        if !adverts.is_empty() {
            self.push_step(Step::Repeated { adverts });
        }
    }

    /// Adds a step, within the budget.
    fn push_step(&mut self, step: Step) {
        let (time, most) = (self.now, BUDGET.0 + BUDGET.1 * self.order.len());
        let Some(recorder) = self.recorder.as_mut().filter(|it| it.resting.is_none()) else {
            return;
        };
        if time.mono.since(recorder.spent.1) >= PERIOD {
            recorder.spent = (0, time.mono);
        }
        recorder.spent.0 += if let Step::Facts { steps } = &step { steps.len() } else { 1 };
        let is_spent = recorder.spent.0 > most;
        if is_spent {
            recorder.resting = Some(recorder.spent.1 + PERIOD);
        }
        let step = if is_spent { Step::Gap } else { step };
        recorder.steps.push_back(Recorded { time, step });
    }
}

impl Recorder {
    /// Collects all repetitions.
    fn flush(&mut self) {
        for sender in self.repeating.drain(..) {
            let sender = self.senders.get_mut(&sender);
            self.repeated.extend(sender.and_then(|sender| sender.repeated.take()));
        }
    }
}

/// Whether an advert says the same as an earlier one; its numbers against replay do not matter.
fn is_repetition(before: &Result<Advert, Rejection>, now: &Result<Advert, Rejection>) -> bool {
    match (before, now) {
        (Ok(before), Ok(now)) => before.says_the_same(now),
        (Err(before), Err(now)) => discriminant(before) == discriminant(now),
        _ => false,
    }
}

/// Whether an advert comes when the others of a run let expect it, within an eighth. The second one
/// sets the pace.
fn keeps_pace(run: &Repeated, pace: &mut Duration, now: Time) -> bool {
    let gap = now.since(run.last);
    if run.count == 1 {
        *pace = gap;
    }
    gap.abs_diff(*pace) <= *pace / 8
}

/// The configuration of a router without its passwords and keys, which a replay does not need: adverts
/// are recorded as they were judged.
fn without_secrets(mut config: RouterConfig) -> RouterConfig {
    match &mut config.auth {
        Auth::None => {}
        Auth::Pass(secret) | Auth::Ah(secret) => *secret = Secret::default(),
        Auth::Hmac(hmac) => hmac.keys.iter_mut().for_each(|key| key.secret = Secret::default()),
    }
    config
}
