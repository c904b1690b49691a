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
mod duty;
mod expect;
mod external;
mod link;
mod request;
mod response;
mod schedule;
mod script;
mod subject;
#[cfg(test)]
mod tests;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use balance::health::{Event, Outcome, State, Verdict};
use haproxy_cfg::model::check::Agent;
use proxy_core::state::health::{Check, Why, happen};
use proxy_core::state::log::level;
use proxy_core::state::{ServerState, World};
use proxy_io::background::Background;
use proxy_io::clock;
use proxy_io::lock::lock;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::duty::Duties;
use self::external::ChildReaper;
use self::subject::Subject;

pub(crate) use self::duty::follow_tracked;

/// How often the share of a server in slow start is raised.
const WARMER: Duration = Duration::from_millis(500);

/// The thread that runs all checks. Dropping this stops them.
#[derive(Debug)]
pub struct Checks(Background<Arc<World>>);

impl Checks {
    /// Starts the thread, without any checks yet.
    ///
    /// # Errors
    /// Out of threads or descriptors.
    pub fn start() -> io::Result<Self> {
        let work = |mut received: mpsc::UnboundedReceiver<Arc<World>>| async move {
            let mut duties = Duties::new();
            while let Some(mut world) = received.recv().await {
                // Of several queued generations only the last one counts.
                while let Ok(later) = received.try_recv() {
                    world = later;
                }
                duties.arrange(&world.process.newer(&world).unwrap_or(world));
            }
        };
        Background::start("health", work).map(Self)
    }

    /// Checks the servers of this generation from now on: at once after a reload, otherwise when due.
    pub fn follow(&self, world: Arc<World>) {
        self.0.tell(world);
    }
}

/// Checks a server periodically until it is removed or changed.
async fn follow_server(mut subject: Subject, reaper: Rc<ChildReaper>) {
    while subject.renew() {
        let checks = Arc::clone(&subject.server.checks);
        if lock(&subject.server.health).is_checked() {
            checks.attempts.fetch_add(1, Ordering::Relaxed);
            subject.doubt_sessions();
            let mut first_at = subject.server.address();
            let verdict = loop {
                let lost = clock::lost();
                // Boxed, so that the many tasks that wait for their next check stay small.
                let check = Box::pin(subject.check(&reaper));
                let verdict = during(&checks.checking, check).await;
                clock::tick();
                // A result for the server's previous address does not count. Retry only once: a name may move all the
                // time.
                let has_moved =
                    first_at.take().zip(subject.server.address()).is_some_and(|(a, b)| a != b);
                if has_moved && lock(&subject.server.health).has_chance() {
                    continue;
                }
                // If this process was stalled meanwhile, the server may have responded in time.
                let is_fair = clock::lost() == lost && !has_moved;
                if is_fair || verdict.status.outcome() != Some(Outcome::Failed) {
                    break verdict;
                }
            };
            let goes_on =
                if checks.outlasts_reloads() { subject.follow_reloads() } else { subject.renew() };
            if !goes_on {
                return;
            }
            checks.attempts.store(0, Ordering::Relaxed);
            checked(&subject, verdict);
        }
        let percent = subject.world.config.global.spread_checks;
        let interval = lock(&subject.server.health).interval();
        let next = Instant::now() + schedule::spread(interval, percent, fastrand::f64());
        *lock(&checks.next_check) = Some(next);
        wait_for_check(&subject.server, next).await;
    }
}

/// Waits until `next`, or at most `fastinter` once the server is suspect. A server whose next check alone decides its
/// state (`has_chance`) is checked at once.
async fn wait_for_check(server: &ServerState, next: Instant) {
    if timeout_at(next, server.checks.soon.notified()).await.is_ok()
        && !lock(&server.health).has_chance()
    {
        let check = &server.config.check;
        let next = next.min(Instant::now() + check.fast.unwrap_or(check.interval));
        *lock(&server.checks.next_check) = Some(next);
        sleep_until(next).await;
    }
}

/// Records the result of a health check.
fn checked(subject: &Subject, verdict: Verdict) {
    let server = &*subject.server;
    let was_put_off =
        server.checks.put_off.swap(verdict.status.outcome().is_none(), Ordering::Relaxed);
    let Some(outcome) = verdict.status.outcome() else {
        if !was_put_off {
            let text = format!(
                "Server {} cannot be checked at the moment: {}.",
                subject.name(),
                verdict.info
            );
            log::warn!("{text}");
            subject.world.logger().event(&subject.proxy.config.logs, level::WARNING, &text);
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
async fn follow_agent(mut subject: Subject, agent: Agent) {
    while subject.renew() {
        let checks = Arc::clone(&subject.server.checks);
        if lock(&subject.server.health).is_asked() {
            let asked = Box::pin(agent::ask(&subject, &agent));
            let (verdict, said) = during(&checks.asking, asked).await;
            if !subject.renew() {
                return;
            }
            let before = lock(&checks.agent).replace(verdict.clone());
            if let Some((said, _link)) = said {
                report(&subject, "Agent", &verdict, before, Event::Agent(said));
            }
        }
        let next = Instant::now() + agent.interval;
        *lock(&checks.next_question) = Some(next);
        sleep_until(next).await;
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
    let news = before.is_none_or(|before| before.status != verdict.status);
    let news = news && verdict.status.outcome().is_some();
    let reason = verdict.to_string();
    let check = Some(Check { kind, verdict, news });
    let why = Why { reason: Some(&reason), check, ..Why::default() };
    happen(&subject.world, &subject.proxy, &subject.server, event, &why);
}

/// Sets `flag` while `work` runs.
async fn during<T>(flag: &AtomicBool, work: impl Future<Output = T>) -> T {
    struct Shown<'a>(&'a AtomicBool);
    impl Drop for Shown<'_> {
        fn drop(&mut self) {
            self.0.store(false, Ordering::Relaxed);
        }
    }
    flag.store(true, Ordering::Relaxed);
    let _shown = Shown(flag);
    work.await
}

/// `slowstart`: gradually raises the share of servers that have come back.
async fn warm_up(mut world: Arc<World>) {
    let starts = |server: &ServerState| {
        server.config.slow_start.is_some() && lock(&server.health).state() == State::Starting
    };
    loop {
        sleep(WARMER).await;
        world = world.process.newer(&world).unwrap_or(world);
        let now = balance::Time::from_millis(clock::tick());
        for proxy in &world.proxies {
            for server in proxy.servers.iter().filter(|server| starts(server)) {
                let mut pool = lock(&proxy.pool);
                if let Some(place) = proxy.place(&pool, server) {
                    let throttle = {
                        let mut health = lock(&server.health);
                        health.handle(Event::Tick, now);
                        health.throttle(now)
                    };
                    pool.set_throttle(place, throttle);
                }
                drop(pool);
                proxy.serve_queue();
            }
        }
    }
}
