//! Health checks, agent checks and slow start.
//!
//! Checks run on their own thread, so that checks and traffic never wait for each other. Their results go to
//! `proxy_core::state::health`, as do operators' commands and traffic errors. There the server's health state is
//! decided, and server selection, sessions and the log follow.
//!
//! | file | job |
//! |---|---|
//! | `tasks` | starts and stops tasks for each generation |
//! | `schedule` | when checks run |
//! | `subject` | one check of one server |
//! | `connection` | the connection of a check, and its deadline |
//! | `script`, `expect`, `request`, `response` | `tcp-check` and `http-check` |
//! | `external`, `agent` | `external-check` and `agent-check` |

mod agent;
mod connection;
mod expect;
mod external;
mod request;
mod response;
mod schedule;
mod script;
mod subject;
mod tasks;
#[cfg(test)]
mod tests;

use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use haproxy_cfg::model::check::Agent;
use proxy_core::logger::level;
use proxy_core::state::health::{Check, EventContext, handle_event};
use proxy_core::state::{Generation, ServerState};
use proxy_io::background::Background;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::timer::{Timer, sleep};
use proxy_select::health::{Event, Outcome, State, Verdict};
use tokio::sync::mpsc;

use self::external::ChildReaper;
use self::subject::Subject;

pub use self::tasks::CheckTasks;
pub(crate) use self::tasks::follow_tracked;

/// How often the share of a server in slow start is raised.
const SLOW_START_INTERVAL: Duration = Duration::from_millis(500);

/// Generations that follow each other within this time are handled together: waking the thread costs as much as a command.
const COMMAND_BATCH: Duration = Duration::from_millis(5);

/// The thread that runs all checks. Dropping this stops them.
#[derive(Debug)]
pub struct Checks {
    thread: Background<()>,
    /// The newest generation, until the thread takes it. Of several only the last one counts.
    pending: Arc<Mutex<Option<Arc<Generation>>>>,
}

impl Checks {
    /// Starts the thread, without any checks yet.
    ///
    /// # Errors
    /// Out of threads or descriptors.
    pub fn start() -> io::Result<Self> {
        let pending: Arc<Mutex<Option<Arc<Generation>>>> = Arc::default();
        let newest = Arc::clone(&pending);
        let work = |mut woken: mpsc::UnboundedReceiver<()>| async move {
            let mut tasks = CheckTasks::start();
            while woken.recv().await.is_some() {
                let Some(generation) = lock(&newest).take() else { continue };
                tasks.reconcile(&generation.process.newer(&generation).unwrap_or(generation));
                sleep(COMMAND_BATCH).await;
            }
        };
        Ok(Self { thread: Background::start("health", work)?, pending })
    }

    /// Checks the servers of this generation from now on: at once after a reload, otherwise when due.
    pub fn follow(&self, generation: Arc<Generation>) {
        let skipped = lock(&self.pending).replace(generation);
        if skipped.is_none() {
            self.thread.send(());
        }
    }
}

/// Checks a server periodically until it is removed or changed.
async fn run_checks(mut subject: Subject, reaper: Rc<ChildReaper>) {
    while subject.refresh() {
        let checks = Arc::clone(&subject.server.checks);
        if lock(&subject.server.health).is_checked() {
            checks.attempts.fetch_add(1, Ordering::Relaxed);
            subject.reset_suspect_tls_sessions();
            let mut first_at = subject.server.address();
            let verdict = loop {
                let lost = clock::suspended();
                // Boxed, so that the many tasks that wait for their next check stay small.
                let check = Box::pin(subject.check(&reaper));
                let verdict = with_flag_set(&checks.checking, check).await;
                clock::tick();
                // A result for the server's previous address does not count. Retry only once: a name may move all the
                // time.
                let has_moved =
                    first_at.take().zip(subject.server.address()).is_some_and(|(a, b)| a != b);
                if has_moved && lock(&subject.server.health).has_fast_rise() {
                    continue;
                }
                // If this process was stalled meanwhile, the server may have responded in time.
                let is_reliable = clock::suspended() == lost && !has_moved;
                if is_reliable || verdict.status.outcome() != Some(Outcome::Failed) {
                    break verdict;
                }
            };
            let is_current = if checks.outlasts_reloads() {
                subject.follow_reloads()
            } else {
                subject.refresh()
            };
            if !is_current {
                return;
            }
            checks.attempts.store(0, Ordering::Relaxed);
            record_result(&subject, verdict);
        }
        let percent = subject.generation.config.global.spread_checks;
        let interval = lock(&subject.server.health).interval();
        let next = clock::after(schedule::spread(interval, percent, fastrand::f64()));
        *lock(&checks.next_check) = Some(next);
        wait_for_check(&subject.server, next).await;
    }
}

/// Waits until `next`, or at most `fastinter` once the server is suspect. A server whose next check alone decides its
/// state (`has_chance`) is checked at once.
async fn wait_for_check(server: &ServerState, next: Millis) {
    let mut timer = <Timer>::default();
    if timer.within(next, server.checks.check_soon.notified()).await.is_ok()
        && !lock(&server.health).has_fast_rise()
    {
        let check = &server.config.check;
        let next = next.min(clock::after(check.fast.unwrap_or(check.interval)));
        *lock(&server.checks.next_check) = Some(next);
        timer.until(next).await;
    }
}

/// Records the result of a health check.
fn record_result(subject: &Subject, verdict: Verdict) {
    let server = &*subject.server;
    let was_postponed =
        server.checks.is_postponed.swap(verdict.status.outcome().is_none(), Ordering::Relaxed);
    let Some(outcome) = verdict.status.outcome() else {
        if !was_postponed {
            let text = format!(
                "Server {} cannot be checked at the moment: {}.",
                subject.name(),
                verdict.info
            );
            log::warn!("{text}");
            subject.generation.logger().event(&subject.proxy.config.logs, level::WARNING, &text);
        }
        return;
    };
    if outcome == Outcome::Failed && lock(&server.health).check().is_up() {
        server.checks.failures.fetch_add(1, Ordering::Relaxed);
    }
    let before = lock(&server.checks.check).replace(verdict.clone());
    report(subject, "Health", &verdict, before, Event::Check(outcome));
}

/// Queries a server's agent periodically until the server is removed or changed.
async fn run_agent_checks(mut subject: Subject, agent: Agent) {
    while subject.refresh() {
        let checks = Arc::clone(&subject.server.checks);
        if lock(&subject.server.health).is_agent_enabled() {
            let query = Box::pin(agent::query(&subject, &agent));
            let (verdict, agent_report) = with_flag_set(&checks.querying_agent, query).await;
            if !subject.refresh() {
                return;
            }
            let before = lock(&checks.agent).replace(verdict.clone());
            if let Some((agent_report, _connection)) = agent_report {
                report(&subject, "Agent", &verdict, before, Event::Agent(agent_report));
            }
        }
        let next = clock::after(agent.interval);
        *lock(&checks.next_agent_check) = Some(next);
        <Timer>::default().until(next).await;
    }
}

/// Passes a result to the server's health state.
fn report(
    subject: &Subject,
    kind: &'static str,
    verdict: &Verdict,
    before: Option<Verdict>,
    event: Event,
) {
    let is_changed = before.is_none_or(|before| before.status != verdict.status);
    let is_changed = is_changed && verdict.status.outcome().is_some();
    let reason = verdict.to_string();
    let check = Some(Check { kind, verdict, status_changed: is_changed });
    let why = EventContext { reason: Some(&reason), check, ..EventContext::default() };
    handle_event(&subject.generation, &subject.proxy, &subject.server, event, &why);
}

/// Sets `flag` while `work` runs.
async fn with_flag_set<T>(flag: &AtomicBool, work: impl Future<Output = T>) -> T {
    struct FlagGuard<'a>(&'a AtomicBool);
    impl Drop for FlagGuard<'_> {
        fn drop(&mut self) {
            self.0.store(false, Ordering::Relaxed);
        }
    }
    flag.store(true, Ordering::Relaxed);
    let _guard = FlagGuard(flag);
    work.await
}

/// `slowstart`: gradually raises the share of servers that have come back.
async fn run_slow_start(mut generation: Arc<Generation>) {
    let starts = |server: &ServerState| {
        server.config.slow_start.is_some() && lock(&server.health).state() == State::Starting
    };
    loop {
        sleep(SLOW_START_INTERVAL).await;
        generation = generation.process.newer(&generation).unwrap_or(generation);
        let now = proxy_select::Time::from_millis(clock::tick());
        for proxy in &generation.proxies {
            for server in proxy.servers.iter().filter(|server| starts(server)) {
                let mut pool = lock(&proxy.pool);
                if let Some(pool_index) = proxy.pool_index(&pool, server) {
                    let throttle = {
                        let mut health = lock(&server.health);
                        health.handle(Event::Tick, now);
                        health.throttle(now)
                    };
                    pool.set_throttle(pool_index, throttle);
                }
                drop(pool);
                proxy.serve_queue();
            }
        }
    }
}
