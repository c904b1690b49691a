//! Health: checks of servers, their agents, and everything that follows when a server goes up or down.
//!
//! Checks run on a thread of their own, so that they never wait for traffic, and traffic never waits for
//! them. What they find goes through [`tell`], as do operators' orders and errors in traffic: there the
//! health of the server decides, and the choice of servers, sessions and the log follow.
//!
//! | file | what |
//! |---|---|
//! | `duty` | who is checked, after each change of the configuration |
//! | `schedule` | when checks run |
//! | `subject` | one check of one server |
//! | `link` | its connection, and how long it may take |
//! | `script`, `expect`, `request`, `response` | `tcp-check` and `http-check` |
//! | `external`, `agent` | commands and agents |
//! | `names`, `tally` | servers whose names are followed by DNS, and what is counted of name servers |
//! | `effect` | what follows |
//! | `record` | what statistics show |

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

/// How often servers in a slow start get more.
const WARMER: Duration = Duration::from_millis(500);

/// The thread of all checks. They end when this is dropped.
#[derive(Debug)]
pub struct Checks(Background<Arc<World>>);

impl Checks {
    /// Begins a thread that checks nobody yet.
    ///
    /// # Errors
    /// The system has no thread or no descriptors for it.
    pub fn start() -> io::Result<Self> {
        let work = |mut received: mpsc::UnboundedReceiver<Arc<World>>| async move {
            let mut duties = Duties::new();
            while let Some(mut world) = received.recv().await {
                // Orders come one after the other: only the last one counts.
                while let Ok(later) = received.try_recv() {
                    world = later;
                }
                duties.arrange(&world.process.newer(&world).unwrap_or(world));
            }
        };
        Background::start("health", work).map(Self)
    }

    /// From now on the servers of this configuration are checked: after a reload at once, else when it is due.
    pub fn follow(&self, world: Arc<World>) {
        self.0.tell(world);
    }
}

/// Checks a server as long as it is the same.
async fn follow_server(mut subject: Subject, reaper: Rc<ChildReaper>) {
    while subject.renew() {
        let checks = Arc::clone(&subject.server.checks);
        if lock(&subject.server.health).is_checked() {
            checks.attempts.fetch_add(1, Ordering::Relaxed);
            subject.doubt_sessions();
            let mut first_at = subject.server.address();
            let verdict = loop {
                let lost = clock::lost();
                // On the heap: most servers wait for their next check, and hold no room for it.
                let check = Box::pin(subject.check(&reaper));
                let verdict = during(&checks.checking, check).await;
                clock::tick();
                // The machine that it has left does not count. Only once: a name may move all the time.
                let has_moved =
                    first_at.take().zip(subject.server.address()).is_some_and(|(a, b)| a != b);
                if has_moved && lock(&subject.server.health).has_chance() {
                    continue;
                }
                // If we stood still meanwhile, the server may have answered in time.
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

/// Waits until `next`, or less long if there is reason to doubt the server. One that gets a chance meanwhile
/// waits no longer.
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

/// A check ended.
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

/// Asks a server's agent as long as it is the same.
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

/// Passes on what was found.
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

/// Shows that something is under way as long as it is.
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

/// `slowstart`: servers that are back get more and more.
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
