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

/// A timer is recorded as late if it is handled this long after it was due, or an eighth of the shortest interval if
/// that is less.
const LATE: Duration = Duration::from_millis(20);
/// Maximum number of senders that are compared, per router, because any host can send packets.
const MAX_SENDERS: usize = 8;
/// Maximum number of recorded inputs per period: a base, and an amount per router. Further inputs are dropped until the
/// period ends.
const BUDGET: (usize, usize) = (256, 32);
/// Maximum number of buffered runs of repeated adverts.
const MAX_RUNS: usize = 64;
/// The period of [`BUDGET`].
const PERIOD: Duration = Duration::from_secs(60);

/// A recorded input and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recorded {
    pub time: Now,
    #[serde(flatten)]
    pub step: Step,
}

/// An input, reduced to what affects decisions. Routers are numbered in the order of the configuration.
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
    Accepted { router: usize, advert: Advert },
    /// An advert that was rejected.
    Rejected { router: usize, from: IpAddr, reason: Rejection },
    /// Adverts that repeat their senders' previous ones. Everything up to this time is recorded.
    Repeated { adverts: Vec<Repeated> },
    /// [`Input::Tracker`]
    Tracker { id: TrackerId, state: TrackerState },
    /// [`Input::SourceAddress`]
    SourceAddress { router: usize, address: Option<IpAddr> },
    /// [`Input::Obstacle`]
    Obstacle { router: usize, text: String },
    /// [`Input::Changes`] with more than one actual change.
    Facts {
        /// One step for each change.
        steps: Vec<Step>,
    },
    /// [`Input::Path`]
    Path { path: MasterPath, state: PathState },
    /// [`Input::Reload`]
    Reload {
        /// The configuration, without secrets.
        config: Box<Config>,
    },
    /// [`Input::Stop`]
    Stop,
    /// [`Input::Handover`]
    Handover { router: usize },
    /// [`Input::Reclaim`]
    Reclaim { router: usize },
    /// [`Input::Release`]
    Release,
    /// The timers from `due` on had not been handled yet at this time.
    Late {
        /// When the first of them was due.
        due: Time,
    },
    /// The budget is exhausted: nothing is recorded until the next [`Step::Begin`].
    Gap,
}

/// Adverts that repeat the last recorded one of their sender at a steady pace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeated {
    /// The router that received them.
    pub router: usize,
    pub from: IpAddr,
    /// When the first one arrived.
    pub first: Time,
    /// When the last one arrived.
    pub last: Time,
    pub count: u64,
}

/// The steps that the caller has not polled yet, and the last advert of each sender.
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
    /// Recording is paused until then.
    paused_until: Option<Time>,
    /// When timers were last late.
    late_at: Option<Time>,
    /// How late a timer must be to be recorded.
    late: Duration,
}

#[derive(Debug)]
struct Sender {
    /// The index of the receiving router.
    router: usize,
    last_verdict: Result<Advert, Rejection>,
    repeated: Option<Repeated>,
    pace: Duration,
}

impl Engine {
    /// Records all further inputs, starting with the current state. Another call restarts the recording, for a reader
    /// that does not have the earlier steps.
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

    pub fn stop_recording(&mut self) {
        self.recorder = None;
    }

    /// The next recorded input.
    pub fn poll_record(&mut self) -> Option<Recorded> {
        self.recorder.as_mut()?.steps.pop_front()
    }

    /// Whether this input is recorded. After a pause the recording restarts.
    fn is_recording(&mut self) -> bool {
        match &self.recorder {
            None => false,
            Some(recorder) => match recorder.paused_until {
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
        if !self.is_recording() {
            return;
        }
        let Some(step) = self.step_of(input) else { return };
        let is_reload = matches!(step, Step::Reload { .. });
        self.record_lateness(Duration::ZERO);
        self.record_step(step);
        if is_reload && let Some(recorder) = &mut self.recorder {
            // The router indexes have changed.
            recorder.senders.clear();
        }
    }

    /// The step for an input, if it affects decisions.
    fn step_of(&self, input: &Input<'_>) -> Option<Step> {
        let index_of = |id: &RouterId| self.order.iter().position(|other| other == id);
        match input {
            // A packet is recorded with its verdict, and announcements affect no decision.
            Input::Packet { .. } | Input::Followed { .. } | Input::Missed { .. } => None,
            Input::Start => {
                let waits = self.order.iter().any(|&id| self.is_yielding(id));
                (!self.started || waits).then_some(Step::Start)
            }
            Input::Tracker { id, state } => {
                let has_changed = self.trackers.get(id) != Some(state);
                has_changed.then_some(Step::Tracker { id: *id, state: *state })
            }
            Input::SourceAddress { router, address } => {
                let known = self.routers.get(*router);
                let has_changed =
                    known.is_some_and(|it| it.source != *address || it.obstacle.is_some());
                let router = index_of(router).filter(|_| has_changed);
                router.map(|router| Step::SourceAddress { router, address: *address })
            }
            Input::Obstacle { router, text } => {
                let known = self.routers.get(*router);
                let has_changed = known.is_some_and(|it| it.obstacle.as_ref() != Some(text));
                let router = index_of(router).filter(|_| has_changed);
                router.map(|router| Step::Obstacle { router, text: text.clone() })
            }
            Input::Changes(changes) => self.step_of_changes(changes),
            Input::Path { path, state } => {
                let has_changed = self
                    .order
                    .iter()
                    .any(|&id| self.routers[id].watch.changes_state(*path, *state));
                has_changed.then_some(Step::Path { path: *path, state: *state })
            }
            Input::Reload(config) => {
                let mut config = config.clone();
                let routers = std::mem::take(&mut config.routers).into_iter();
                config.routers = routers.map(without_secrets).collect();
                Some(Step::Reload { config })
            }
            Input::Stop => Some(Step::Stop),
            Input::Handover { router } => index_of(router).map(|router| Step::Handover { router }),
            Input::Reclaim { router } => index_of(router).map(|router| Step::Reclaim { router }),
            Input::Release => Some(Step::Release),
        }
    }

    fn step_of_changes(&self, changes: &Changes) -> Option<Step> {
        let trackers = changes.trackers.iter().map(|(&id, &state)| Input::Tracker { id, state });
        let sources = changes.sources.iter().map(|(&router, source)| match source.clone() {
            Ok(address) => Input::SourceAddress { router, address },
            Err(text) => Input::Obstacle { router, text },
        });
        let mut steps: Vec<Step> =
            trackers.chain(sources).filter_map(|input| self.step_of(&input)).collect();
        if steps.len() > 1 { Some(Step::Facts { steps }) } else { steps.pop() }
    }

    /// Records an advert with its verdict, before it has any effect.
    pub(crate) fn record_advert(
        &mut self,
        id: RouterId,
        from: IpAddr,
        verdict: &Result<Advert, Rejection>,
    ) {
        if !self.is_recording() {
            return;
        }
        let now = self.now.mono;
        // Near the end of a delay, the exact time of each advert matters.
        let router = &self.routers[id];
        let is_exact = router.preempt_at.is_some() || router.watch.is_probing();
        let Some(recorder) = &mut self.recorder else { return };
        let known = recorder.senders.get_mut(&(id, from));
        let Some(sender) = known.filter(|sender| is_repetition(&sender.last_verdict, verdict))
        else {
            return self.record_new_advert(id, from, verdict);
        };
        let new_run = Repeated { router: sender.router, from, first: now, last: now, count: 1 };
        let Some(run) = &mut sender.repeated else {
            sender.repeated = Some(new_run);
            recorder.repeating.push((id, from));
            return;
        };
        if !is_exact && keeps_pace(run, &mut sender.pace, now) {
            (run.last, run.count) = (now, run.count + 1);
            return;
        }
        recorder.repeated.push(std::mem::replace(run, new_run));
        if recorder.repeated.len() >= MAX_RUNS {
            self.record_moment();
        }
    }

    /// Records an advert that differs from its sender's previous one.
    fn record_new_advert(
        &mut self,
        id: RouterId,
        from: IpAddr,
        verdict: &Result<Advert, Rejection>,
    ) {
        let Some(router) = self.order.iter().position(|&other| other == id) else { return };
        self.record_step(match verdict.clone() {
            Ok(advert) => Step::Accepted { router, advert },
            Err(reason) => Step::Rejected { router, from, reason },
        });
        let limit = self.order.len() * MAX_SENDERS;
        let Some(recorder) = &mut self.recorder else { return };
        if recorder.senders.len() >= limit {
            recorder.senders.clear();
        }
        let last_verdict = verdict.clone();
        let sender = Sender { router, last_verdict, repeated: None, pace: Duration::ZERO };
        recorder.senders.insert((id, from), sender);
    }

    /// Records that due timers were not handled yet, if the first one is at least `threshold` late. This precedes all
    /// other steps with the same time, including repetitions.
    fn record_lateness(&mut self, threshold: Duration) {
        let Some(due) = self.poll_timeout().filter(|due| *due + threshold <= self.now.mono) else {
            return;
        };
        // One record per point in time is enough: all later timers are delayed with the first.
        let Some(recorder) = &mut self.recorder else { return };
        if recorder.late_at.replace(self.now.mono) != Some(self.now.mono) {
            self.push_step(Step::Late { due });
            self.record_repeated();
        }
    }

    /// An advert is about to be handled: records it if it overtakes a timer.
    pub(crate) fn record_arrival(&mut self) {
        if self.is_recording() {
            self.record_lateness(Duration::ZERO);
        }
    }

    /// Timers are about to be handled: records it if the caller is late.
    pub(crate) fn record_timeout(&mut self) {
        if self.is_recording() {
            let late = self.recorder.as_ref().map_or(LATE, |recorder| recorder.late);
            self.record_lateness(late);
        }
    }

    /// Records everything up to now, because a decision is being made.
    pub(crate) fn record_moment(&mut self) {
        let Some(recorder) = &mut self.recorder else { return };
        recorder.flush();
        let adverts = std::mem::take(&mut recorder.repeated);
        // After a `Late` step, this one shows that the timers were handled after all.
        let is_recorded =
            |last: &Recorded| last.time == self.now && !matches!(last.step, Step::Late { .. });
        if !adverts.is_empty() || !recorder.steps.back().is_some_and(is_recorded) {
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
        let (time, limit) = (self.now, BUDGET.0 + BUDGET.1 * self.order.len());
        let Some(recorder) = self.recorder.as_mut().filter(|it| it.paused_until.is_none()) else {
            return;
        };
        if time.mono.since(recorder.spent.1) >= PERIOD {
            recorder.spent = (0, time.mono);
        }
        recorder.spent.0 += if let Step::Facts { steps } = &step { steps.len() } else { 1 };
        let is_spent = recorder.spent.0 > limit;
        if is_spent {
            recorder.paused_until = Some(recorder.spent.1 + PERIOD);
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

/// Whether an advert has the same content as an earlier one, ignoring its anti-replay numbers.
fn is_repetition(before: &Result<Advert, Rejection>, now: &Result<Advert, Rejection>) -> bool {
    match (before, now) {
        (Ok(before), Ok(now)) => before.has_same_content(now),
        (Err(before), Err(now)) => discriminant(before) == discriminant(now),
        _ => false,
    }
}

/// Whether an advert arrives at the pace of its run, within an eighth. The second advert sets the pace.
fn keeps_pace(run: &Repeated, pace: &mut Duration, now: Time) -> bool {
    let gap = now.since(run.last);
    if run.count == 1 {
        *pace = gap;
    }
    gap.abs_diff(*pace) <= *pace / 8
}

/// The configuration of a router without its passwords and keys. A replay does not need them, because adverts are
/// recorded with their verdicts.
fn without_secrets(mut config: RouterConfig) -> RouterConfig {
    match &mut config.auth {
        Auth::None => {}
        Auth::Pass(secret) | Auth::Ah(secret) => *secret = Secret::default(),
        Auth::Hmac(hmac) => hmac.keys.iter_mut().for_each(|key| key.secret = Secret::default()),
    }
    config
}
