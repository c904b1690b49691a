//! Runs all health checks of a process: starts each probe when it is due and reports state changes.
//!
//! One driver task waits for the earliest probe of all checks. Each probe is a short task, except
//! `TCP_CHECK`, whose sockets the driver polls itself. A waiting check therefore costs one queue
//! entry and no timer.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::future::pending;
use std::os::fd::AsFd;
use std::rc::{Rc, Weak};
use std::time::Duration;

use keepalived_conf::model::checker::{Checker, CheckerKind, File};
use probe::{Failure, Success, Weight, tcp};
use rustc_hash::FxHashMap;
use sys::readiness::{WritableSet, writable_now};
use sys::script::CHECK_ENDS_WITHIN;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::{AbortHandle, spawn_local, yield_now};
use tokio::time::{Instant, sleep_until};

use crate::event::{Change, CheckStatus, Event, State};
use crate::schedule::{Schedule, Verdict};
use crate::spec::{CheckId, CheckSpec, Shared, Start, run_probe};
use crate::{bfd, file};

/// What all checks share.
#[derive(Debug, Default)]
pub struct Environment {
    /// Seed for the random delay of first probes; `None`: from the system.
    pub seed: Option<u64>,
}

/// Maximum number of probes started per turn.
const MAX_STARTS_PER_TURN: usize = 16;

/// Probes may start this much late, but at most their delay divided by [`SLACK_DIVISOR`], so that one wake-up starts
/// several probes.
const SLACK: Duration = Duration::from_millis(4);

const SLACK_DIVISOR: u32 = 500;

/// After an interruption, no script starts for this long.
const INTERRUPTION: Duration = CHECK_ENDS_WITHIN.saturating_add(Duration::from_millis(300));

/// All checks of a process. Dropping it ends them.
pub struct Checkers {
    inner: Rc<RefCell<Inner>>,
    driver: AbortHandle,
}

struct Inner {
    /// A weak reference to itself, for tasks.
    this: Weak<RefCell<Inner>>,
    events: UnboundedSender<Event>,
    /// Boxed: they are large, and up to half of a table is empty.
    checks: FxHashMap<CheckId, Box<Running>>,
    /// When each waiting check is probed, and when each connection times out.
    due: BTreeSet<(Instant, CheckId)>,
    /// When the driver wakes by itself; `None`: only when notified.
    asleep_until: Option<Instant>,
    /// How late the driver may wake.
    slack: Duration,
    /// New connections, not yet queued or polled.
    new_connections: Vec<CheckId>,
    pending: tcp::PendingConnects,
    wake: Rc<Notify>,
    random: fastrand::Rng,
    files: HashMap<Box<str>, i64>,
    sessions: HashMap<Box<str>, bool>,
    shared: Rc<Shared>,
}

struct Running {
    check: Rc<Checker>,
    schedule: Schedule,
    probe: Option<RunningProbe>,
    /// The weight last reported; the outer `None`: unknown, an earlier process may have reported
    /// one.
    weight: Option<Option<Weight>>,
    last: Option<(Instant, Result<Success, Failure>)>,
    failures: u32,
    runs: u64,
    failed: u64,
    /// The last failure that was reported is a lasting local one.
    is_unable: bool,
}

/// A running probe.
enum RunningProbe {
    Task(AbortHandle),
    Connection(Box<tcp::Connection>),
}

/// When the driver continues.
enum Next {
    /// After other tasks have run.
    Now,
    At(Instant),
    /// When it is notified.
    Never,
}

impl Checkers {
    /// Creates an empty set of checks, which sends its events to `events`.
    ///
    /// # Panics
    /// Outside a tokio `LocalRuntime` or `LocalSet` that has I/O and time.
    pub fn new(events: UnboundedSender<Event>, environment: Environment) -> Self {
        let wake = Rc::new(Notify::new());
        let inner = Rc::new_cyclic(|this| {
            RefCell::new(Inner {
                this: this.clone(),
                events,
                checks: FxHashMap::default(),
                due: BTreeSet::new(),
                asleep_until: None,
                slack: SLACK,
                new_connections: Vec::new(),
                pending: tcp::PendingConnects::default(),
                wake: wake.clone(),
                random: environment.seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed),
                files: HashMap::new(),
                sessions: HashMap::new(),
                shared: Rc::new(Shared::new()),
            })
        });
        let driver = spawn_local(drive(Rc::downgrade(&inner), wake)).abort_handle();
        Self { inner, driver }
    }

    /// Starts a check. A running check with the same id is replaced without an event.
    pub fn start(&self, spec: CheckSpec) {
        self.inner.borrow_mut().start(spec);
    }

    /// Stops a check: it sends no more events, and its running script is terminated.
    pub fn stop(&self, id: CheckId) {
        self.inner.borrow_mut().stop(id);
    }

    /// `ha_suspend`: stops probing until the check is resumed. Its state is kept, except that the
    /// value of a tracked file always applies.
    pub fn suspend(&self, id: CheckId) {
        self.inner.borrow_mut().suspend(id);
    }

    /// Resumes probing; the first probe is within the warm-up, and within `delay_loop`.
    pub fn resume(&self, id: CheckId) {
        self.inner.borrow_mut().resume(id);
    }

    /// Terminates running scripts without a result, and starts none for a moment, because this process is about to be
    /// replaced. Its exit would terminate only the scripts themselves: their children would keep running, and could
    /// hold a lock that the next run needs.
    pub fn interrupt_scripts(&self) {
        self.inner.borrow_mut().interrupt_scripts();
    }

    /// Waits until no script runs.
    pub fn scripts_ended(&self) -> impl Future<Output = ()> + use<> {
        let shared = Rc::clone(&self.inner.borrow().shared);
        async move { shared.processes.all_ended().await }
    }

    /// Makes the next probes read certificates and keys again.
    pub fn read_files_again(&self) {
        self.inner.borrow().shared.http.reload_files();
    }

    /// Reports the value of a tracked file. The last value is kept for checks that start later.
    pub fn file_value(&self, name: &str, value: i64) {
        let mut inner = self.inner.borrow_mut();
        inner.files.insert(name.into(), value);
        inner.apply_reported(
            |kind| matches!(kind, CheckerKind::File(check) if &*check.file == name),
        );
    }

    /// The current result of a file check; `None` if no value of its file was reported yet.
    #[must_use]
    pub fn file_result(&self, check: &File) -> Option<Result<Success, Failure>> {
        self.inner.borrow().files.get(&check.file).map(|value| file::evaluate(check, *value))
    }

    /// Forgets the values of files that are no longer tracked: they would be stale when the files come back.
    pub fn retain_files(&self, is_tracked: impl Fn(&str) -> bool) {
        self.inner.borrow_mut().files.retain(|name, _| is_tracked(name));
    }

    /// Reports the state of a BFD session. The last state is kept for checks that start later.
    pub fn bfd_state(&self, name: &str, up: bool) {
        let mut inner = self.inner.borrow_mut();
        inner.sessions.insert(name.into(), up);
        inner
            .apply_reported(|kind| matches!(kind, CheckerKind::Bfd(session) if &**session == name));
    }

    /// Ends all checks and waits for their scripts to exit; scripts that ignore SIGTERM are killed
    /// after 2 s. If the caller stops waiting, the remaining scripts are killed with the runtime.
    pub async fn end(&self) {
        let shared = {
            let mut inner = self.inner.borrow_mut();
            let ids: Vec<CheckId> = inner.checks.keys().copied().collect();
            ids.into_iter().for_each(|id| inner.stop(id));
            inner.shared.clone()
        };
        shared.processes.all_ended().await;
    }

    /// A check's target, as text; `None` if the id is unknown.
    pub fn target(&self, id: CheckId) -> Option<String> {
        self.inner.borrow().checks.get(&id).map(|running| running.check.kind.target())
    }

    /// The status of a check; `None` if the id is unknown.
    pub fn status(&self, id: CheckId) -> Option<CheckStatus> {
        let inner = self.inner.borrow();
        let running = inner.checks.get(&id)?;
        Some(CheckStatus {
            state: running.schedule.state(),
            failures: running.failures,
            runs: running.runs,
            failed: running.failed,
            last: running.last.clone(),
            next: running.schedule.poll_timeout().filter(|_| !running.check.kind.is_reported()),
            suspended: running.schedule.is_suspended(),
        })
    }
}

impl Drop for Checkers {
    fn drop(&mut self) {
        self.driver.abort();
        for running in self.inner.borrow_mut().checks.values_mut() {
            running.end_probe();
        }
    }
}

impl fmt::Debug for Checkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkers").field("checks", &self.inner.borrow().checks.len()).finish()
    }
}

/// Starts due probes until the checks are dropped.
async fn drive(inner: Weak<RefCell<Inner>>, wake: Rc<Notify>) {
    loop {
        let (next, sockets) = {
            let Some(inner) = inner.upgrade() else { return };
            let mut inner = inner.borrow_mut();
            (inner.turn(), inner.pending.sockets().cloned())
        };
        match next {
            Next::Now => yield_now().await,
            Next::At(at) => tokio::select! {
                () = sleep_until(at) => {}
                () = wake.notified() => {}
                () = connected(sockets.as_deref()) => {}
            },
            Next::Never => tokio::select! {
                () = wake.notified() => {}
                () = connected(sockets.as_deref()) => {}
            },
        }
    }
}

/// Waits until a connection attempt has ended.
async fn connected(sockets: Option<&WritableSet>) {
    match sockets {
        // The runtime is shutting down.
        Some(sockets) if sockets.writable().await.is_ok() => {}
        _ => pending().await,
    }
}

impl Inner {
    fn start(&mut self, spec: CheckSpec) {
        self.stop(spec.id);
        let now = Instant::now();
        let schedule = Schedule::new(spec.check.schedule, spec.start, self.random.f64(), now);
        let first = schedule.poll_timeout().unwrap_or(now);
        let (is_reported, delay) = (spec.check.kind.is_reported(), spec.check.schedule.delay_loop);
        let weight = match spec.start {
            Start::Resumed { up: true } if spec.check.kind.changes_weight() => None,
            _ => Some(None),
        };
        self.checks.insert(
            spec.id,
            Box::new(Running {
                check: spec.check,
                schedule,
                probe: None,
                weight,
                last: None,
                failures: 0,
                runs: 0,
                failed: 0,
                is_unable: false,
            }),
        );
        if is_reported {
            self.apply_last_report(spec.id);
        } else {
            self.slack = self.slack.min(delay / SLACK_DIVISOR);
            self.enqueue(first, spec.id);
        }
    }

    fn stop(&mut self, id: CheckId) {
        if let Some(mut running) = self.checks.remove(&id) {
            if let Some(at) = running.poll_timeout() {
                self.due.remove(&(at, id));
            }
            running.end_probe();
        }
    }

    fn suspend(&mut self, id: CheckId) {
        if let Some(running) = self.checks.get_mut(&id) {
            if let Some(at) = running.poll_timeout() {
                self.due.remove(&(at, id));
            }
            running.end_probe();
            running.schedule.suspend();
        }
    }

    fn resume(&mut self, id: CheckId) {
        let spread = self.random.f64();
        let Some(running) = self.checks.get_mut(&id) else { return };
        if running.schedule.is_suspended() {
            running.schedule.resume(spread, Instant::now());
            if running.check.kind.is_reported() {
                self.apply_last_report(id);
            } else if let Some(at) = running.poll_timeout() {
                self.enqueue(at, id);
            }
        }
    }

    fn interrupt_scripts(&mut self) {
        let until = Instant::now() + INTERRUPTION;
        for (&id, running) in &mut self.checks {
            if matches!(running.check.kind, CheckerKind::Misc(_)) {
                if let Some(at) = running.poll_timeout() {
                    self.due.remove(&(at, id));
                }
                running.end_probe();
                running.schedule.postpone(until);
                self.due.extend(running.poll_timeout().map(|at| (at, id)));
            }
        }
        self.wake.notify_one();
    }

    /// Queues a check and wakes the driver if needed.
    fn enqueue(&mut self, at: Instant, id: CheckId) {
        self.due.insert((at, id));
        if self.asleep_until.is_none_or(|until| at < until) {
            self.wake.notify_one();
        }
    }

    /// Handles everything that is due.
    fn turn(&mut self) -> Next {
        let now = Instant::now();
        // The driver is awake: it needs no notification.
        self.asleep_until = Some(now);
        // Completed connections count even if this process is late and their timeout has passed.
        if let Some(sockets) = self.pending.sockets().cloned() {
            sockets.take(|it| self.connection_ended(CheckId(it.token), it.failed));
        }
        let mut done = 0;
        while let Some(&(at, id)) = self.due.first()
            && at <= now
            && done < MAX_STARTS_PER_TURN
        {
            self.due.pop_first();
            self.handle_due(id);
            done += 1;
        }
        self.poll_new_connections();
        self.asleep_until = self.due.first().map(|&(at, _)| at);
        match self.asleep_until {
            Some(at) if at <= now => Next::Now,
            Some(at) => Next::At(at + self.slack),
            None => Next::Never,
        }
    }

    /// Starts the probe of a check, or times its connection out.
    fn handle_due(&mut self, id: CheckId) {
        let now = Instant::now();
        let Some(running) = self.checks.get_mut(&id) else { return };
        if let (Some(RunningProbe::Connection(connection)), CheckerKind::Tcp(target)) =
            (&mut running.probe, &running.check.kind)
        {
            if connection.extend(now) {
                self.due.insert((connection.until(), id));
            } else if let Some(RunningProbe::Connection(connection)) = running.probe.take() {
                let failure = connection.time_out(target, now);
                self.finish(id, Err(failure), now);
            }
            return;
        }
        let Some(step) = running.schedule.handle_timeout(now) else { return };
        let CheckerKind::Tcp(target) = &running.check.kind else {
            let (check, shared) = (running.check.clone(), self.shared.clone());
            let (inner, is_new) = (self.this.clone(), running.runs == 0);
            let probe = async move {
                let result = run_probe(&check.kind, id, step as usize, is_new, &shared).await;
                if let Some(inner) = inner.upgrade() {
                    inner.borrow_mut().finish(id, result, Instant::now());
                }
            };
            running.probe = Some(RunningProbe::Task(spawn_local(probe).abort_handle()));
            return;
        };
        match tcp::Connection::begin(target) {
            Ok(connection) => {
                running.probe = Some(RunningProbe::Connection(Box::new(connection)));
                self.new_connections.push(id);
            }
            Err(failure) => self.finish(id, Err(failure), now),
        }
    }

    /// Takes the results of connections that completed at once; registers the others for polling.
    fn poll_new_connections(&mut self) {
        if self.new_connections.is_empty() {
            return;
        }
        let mut new_connections = std::mem::take(&mut self.new_connections);
        // All of these are still connecting: no other task has run since they started.
        let connections = new_connections.iter().filter_map(|id| self.checks.get(id)?.connection());
        let results = writable_now(connections.map(AsFd::as_fd));
        for (id, result) in new_connections.drain(..).zip(results) {
            match result {
                Some(failed) => self.connection_ended(id, failed),
                None => self.wait_for_connection(id),
            }
        }
        self.new_connections = new_connections;
    }

    fn wait_for_connection(&mut self, id: CheckId) {
        let Some(running) = self.checks.get_mut(&id) else { return };
        let (Some(RunningProbe::Connection(mut connection)), CheckerKind::Tcp(target)) =
            (running.probe.take(), &running.check.kind)
        else {
            return;
        };
        match self.pending.add(&mut connection, id.0) {
            Ok(()) => {
                self.due.insert((connection.until(), id));
                running.probe = Some(RunningProbe::Connection(connection));
            }
            Err(cause) => {
                let failure = connection.fail(target, cause);
                self.finish(id, Err(failure), Instant::now());
            }
        }
    }

    /// A connection attempt has succeeded or failed.
    fn connection_ended(&mut self, id: CheckId, failed: bool) {
        let now = Instant::now();
        let Some(running) = self.checks.get_mut(&id) else { return };
        let (Some(RunningProbe::Connection(connection)), CheckerKind::Tcp(target)) =
            (running.probe.take(), &running.check.kind)
        else {
            return;
        };
        if connection.is_polled() {
            self.due.remove(&(connection.until(), id));
        }
        let result = connection.end(target, failed, now);
        self.finish(id, result, now);
    }

    /// A probe has ended.
    fn finish(&mut self, id: CheckId, result: Result<Success, Failure>, now: Instant) {
        let Some(running) = self.checks.get_mut(&id) else { return };
        running.probe = None;
        let change = running.take_result(result, now);
        if let Some(at) = running.poll_timeout() {
            self.enqueue(at, id);
        }
        self.send_event(id, now, change);
    }

    /// Applies reported values to the checks that depend on them.
    fn apply_reported(&mut self, is_affected: impl Fn(&CheckerKind) -> bool) {
        let mut ids: Vec<CheckId> = self
            .checks
            .iter()
            .filter(|(_, running)| is_affected(&running.check.kind))
            .map(|(id, _)| *id)
            .collect();
        ids.sort_unstable();
        for id in ids {
            self.apply_last_report(id);
        }
    }

    /// Applies the last reported value, if any, to a check.
    fn apply_last_report(&mut self, id: CheckId) {
        let Some(running) = self.checks.get_mut(&id) else { return };
        let result = match &running.check.kind {
            CheckerKind::File(check) => {
                self.files.get(&check.file).map(|value| file::evaluate(check, *value))
            }
            CheckerKind::Bfd(session) => {
                self.sessions.get(session).map(|up| bfd::evaluate(session, *up))
            }
            _ => None,
        };
        let Some(result) = result else { return };
        // A file's value applies even while suspended, as in Keepalived.
        let file = matches!(running.check.kind, CheckerKind::File(_));
        if running.schedule.is_suspended() && !file {
            return;
        }
        let now = Instant::now();
        let change = running.take_reported(result, now);
        self.send_event(id, now, change);
    }

    fn send_event(&self, id: CheckId, at: Instant, change: Option<Change>) {
        if let Some(change) = change {
            // Fails only if the owner is about to drop us.
            let _ = self.events.send(Event { id, at, change });
        }
    }
}

impl Running {
    /// The connection attempt in progress.
    fn connection(&self) -> Option<&tcp::Connection> {
        match &self.probe {
            Some(RunningProbe::Connection(connection)) => Some(connection),
            _ => None,
        }
    }

    /// When the next probe or connection timeout is due.
    fn poll_timeout(&self) -> Option<Instant> {
        match self.connection() {
            Some(connection) => Some(connection.until()),
            None => self.schedule.poll_timeout(),
        }
    }

    fn end_probe(&mut self) {
        // Dropping the connection closes it.
        if let Some(RunningProbe::Task(probe)) = self.probe.take() {
            probe.abort();
        }
    }

    /// Processes a probe's result and returns the resulting change.
    fn take_result(&mut self, result: Result<Success, Failure>, now: Instant) -> Option<Change> {
        if let Err(failure) = &result
            && failure.cause.is_local()
        {
            let is_repeated = matches!(&self.last, Some((_, Err(last))) if last.cause.is_local());
            let is_lasting = failure.cause.is_permanent();
            if is_lasting {
                // The next success is reported.
                self.weight = None;
            }
            // A file may be missing for a moment, and then for all servers: the first time is only a warning.
            if !is_lasting || !is_repeated && self.schedule.state() != State::Unknown {
                self.schedule.local_failure(now);
                let change = (!is_repeated).then(|| Change::LocalFailure(failure.clone()));
                self.last = Some((now, result));
                return change;
            }
        }
        let verdict = self.schedule.handle_result(result.is_ok(), now);
        self.record(result, verdict, now)
    }

    /// Processes a reported value: there are no retries.
    fn take_reported(&mut self, result: Result<Success, Failure>, now: Instant) -> Option<Change> {
        let verdict = self.schedule.handle_reported(result.is_ok());
        self.record(result, verdict, now)
    }

    fn record(
        &mut self,
        result: Result<Success, Failure>,
        verdict: Verdict,
        now: Instant,
    ) -> Option<Change> {
        self.runs += 1;
        let weight = match &result {
            Ok(success) => {
                self.failures = 0;
                Some(success.weight)
            }
            Err(_) => {
                self.failed += 1;
                self.failures = self.failures.saturating_add(1);
                // A failure with retries left does not change the weight.
                if matches!(verdict, Verdict::Attempt { .. }) { self.weight } else { Some(None) }
            }
        };
        let reweighted = std::mem::replace(&mut self.weight, weight) != weight;
        let change = match (&result, verdict) {
            (Ok(success), Verdict::Up) => Some(Change::Up(success.clone())),
            (Ok(success), _) if reweighted && self.schedule.state() == State::Up => {
                Some(Change::Weight(success.clone()))
            }
            (Err(failure), Verdict::Down { retries }) => {
                Some(Change::Down { failure: failure.clone(), retries })
            }
            (Err(failure), Verdict::Same) if failure.cause.is_permanent() != self.is_unable => {
                Some(Change::Down { failure: failure.clone(), retries: 0 })
            }
            (Err(failure), Verdict::Attempt { number }) => Some(Change::Attempt {
                number,
                of: self.check.schedule.retry,
                failure: failure.clone(),
            }),
            _ => None,
        };
        if let Some(Change::Down { failure, .. }) = &change {
            self.is_unable = failure.cause.is_permanent();
        }
        self.last = Some((now, result));
        change
    }
}

#[cfg(test)]
mod tests;
