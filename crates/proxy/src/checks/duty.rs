//! One task for each health check, agent check and DNS name. A new generation stops obsolete tasks and starts new ones;
//! the others are unaffected.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use balance::health::Event;
use haproxy_cfg::model::section::Resolvers;
use proxy_core::state::health::{Why, align_outages, happen, tracked_view};
use proxy_core::state::{ServerState, World};
use proxy_io::lock::lock;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep_until};

use super::external::ChildReaper;
use super::subject::Subject;
use super::{follow_agent, follow_server, schedule, wait_for_check, warm_up};
use crate::dns::{self, Group};

/// After a reload all checks and agent queries start within this time, or one each millisecond if there are more.
const SOON: Duration = Duration::from_millis(250);
/// A shorter `fastinter` or `downinter` brings the first checks no closer together: there may be thousands.
const LEAST_SPREAD: Duration = Duration::from_secs(1);

/// Identifies a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum About {
    /// The health check of a server, by backend and server name.
    Check(Arc<str>, Arc<str>),
    /// The agent check of a server, likewise.
    Agent(Arc<str>, Arc<str>),
    /// A DNS resolution, by backend, name and `resolvers` section.
    Name(Arc<str>, String, String),
    /// `slowstart`
    Warming,
}

/// The settings that a task was started with.
#[derive(Clone, Debug)]
enum By {
    Check(Arc<ServerState>),
    Agent(Arc<ServerState>),
    Resolvers(Box<Resolvers>),
    Nothing,
}

impl By {
    fn of(about: &About, server: &Arc<ServerState>) -> Self {
        match about {
            About::Agent(..) => Self::Agent(Arc::clone(server)),
            _ => Self::Check(Arc::clone(server)),
        }
    }

    /// Whether a task started with these settings can continue with the `other` ones.
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Check(one), Self::Check(other)) => {
                let is_busy = one.checks.checking.load(Ordering::Relaxed);
                Arc::ptr_eq(one, other)
                    || Arc::ptr_eq(&one.checks, &other.checks)
                        && is_busy
                        && one.checks.outlasts_reloads()
            }
            (Self::Agent(one), Self::Agent(other)) => Arc::ptr_eq(one, other),
            (Self::Resolvers(one), Self::Resolvers(other)) => one == other,
            (Self::Nothing, Self::Nothing) => true,
            _ => false,
        }
    }
}

/// The tasks of the health check thread.
pub(super) struct Duties {
    reaper: Rc<ChildReaper>,
    tasks: HashMap<About, (By, JoinHandle<()>)>,
    /// Wakes the DNS tasks, which survive a change of generation and may have other servers then.
    changed: Rc<Notify>,
    lookups: Rc<dns::Lookups>,
    /// [`World::loaded`] of the last configuration.
    loaded: Option<u64>,
}

impl Duties {
    pub(super) fn new() -> Self {
        Self {
            reaper: Rc::new(ChildReaper::spawn()),
            tasks: HashMap::new(),
            changed: Rc::default(),
            lookups: Rc::default(),
            loaded: None,
        }
    }

    /// Starts and stops tasks to match a generation.
    pub(super) fn arrange(&mut self, world: &Arc<World>) {
        follow_tracked(world);
        let mut kept = HashMap::with_capacity(self.tasks.len());
        let mut old = std::mem::take(&mut self.tasks);
        let mut begun: Vec<(About, Subject)> = Vec::new();
        let mut warming = false;
        let mut keep = |about: &About, by: By| {
            let task = old.remove(about).filter(|(was, task)| {
                let stays = was.is(&by) && !task.is_finished();
                if !stays {
                    task.abort();
                }
                stays
            });
            let is_new = task.is_none();
            if let Some((_, task)) = task {
                kept.insert(about.clone(), (by, task));
            }
            is_new
        };
        for proxy in world.proxies.iter().filter(|proxy| !proxy.config.disabled) {
            align_outages(world, proxy);
            for server in &proxy.servers {
                let config = &server.config;
                let names = || (Arc::clone(&proxy.config.name), Arc::clone(&config.name));
                for (wanted, about) in [
                    (config.check.agent.is_some(), About::Agent as fn(_, _) -> _),
                    (config.check.enabled, About::Check),
                ] {
                    if wanted {
                        let (backend, name) = names();
                        let about = about(backend, name);
                        if keep(&about, By::of(&about, server)) {
                            begun.push((about, Subject::new(world, proxy, server)));
                        }
                    }
                }
                warming |= config.slow_start.is_some();
            }
        }
        let groups = dns::groups(world);
        let groups = groups.into_iter().filter_map(|group| {
            let section = group.section().name.clone();
            let about = About::Name(group.backend(), group.name().to_owned(), section);
            let by = By::Resolvers(Box::new(group.section().clone()));
            keep(&about, by.clone()).then_some((about, by, group))
        });
        let groups: Vec<(About, By, Group)> = groups.collect();
        let warming = warming && keep(&About::Warming, By::Nothing);
        old.into_values().for_each(|(_, task)| task.abort());
        self.tasks = kept;
        self.changed.notify_waiters();
        self.lookups.forget_unused();
        for (about, by, group) in groups {
            let following = group.follow(Rc::clone(&self.lookups), Rc::clone(&self.changed));
            self.tasks.insert(about, (by, spawn_local(following)));
        }
        if warming {
            let task = spawn_local(warm_up(Arc::clone(world)));
            self.tasks.insert(About::Warming, (By::Nothing, task));
        }
        self.begin(world, begun);
    }

    /// Starts checks, spread over their intervals, or promptly after a reload.
    fn begin(&mut self, world: &World, begun: Vec<(About, Subject)>) {
        let interval = |(about, subject): &(About, Subject)| match about {
            About::Agent(..) => subject.server.config.check.agent.as_ref().map(|it| it.interval),
            _ => {
                // `fastinter` for a server that gets clients unchecked, `downinter` for one that a state file has down.
                let present = lock(&subject.server.health).interval();
                Some(present.max(LEAST_SPREAD).min(subject.server.config.check.interval))
            }
        };
        let intervals: Vec<_> = begun.iter().map(|it| interval(it).unwrap_or_default()).collect();
        let waits = schedule::first(&intervals, world.config.global.max_spread_checks);
        let now = Instant::now();
        let is_reload = self.loaded.replace(world.loaded).is_some_and(|it| it != world.loaded);
        let soon = SOON.max(Duration::from_millis(intervals.len() as u64));
        let soon = world.config.global.max_spread_checks.map_or(soon, |most| most.min(soon));
        let times = waits.into_iter().zip(schedule::first(&intervals, Some(soon))).zip(intervals);
        for ((about, subject), ((wait, soon), interval)) in begun.into_iter().zip(times) {
            let checks = &subject.server.checks;
            let (next, soon, longest) = match about {
                About::Agent(..) => {
                    (&checks.next_question, is_reload.then(|| now + soon), interval)
                }
                _ => {
                    let health = lock(&subject.server.health);
                    let soon = (is_reload || health.has_chance()).then(|| now + soon);
                    (&checks.next_check, soon, health.interval())
                }
            };
            let known = soon.into_iter().chain(*lock(next)).min();
            // The interval may be shorter than it was.
            let first = known.map_or(now + wait, |known| known.min(now + longest));
            // The next reload must not postpone the check.
            *lock(next) = Some(first);
            let by = By::of(&about, &subject.server);
            let reaper = Rc::clone(&self.reaper);
            let agent = subject.server.config.check.agent.clone();
            let is_agent = matches!(about, About::Agent(..));
            let task = spawn_local(async move {
                if let Some(agent) = agent.filter(|_| is_agent) {
                    sleep_until(first).await;
                    follow_agent(subject, agent).await;
                } else {
                    wait_for_check(&subject.server, first).await;
                    follow_server(subject, reaper).await;
                }
            });
            self.tasks.insert(about, (by, task));
        }
    }
}

/// Gives servers with `track` the state of the tracked server.
pub(crate) fn follow_tracked(world: &World) {
    for &(proxy, server) in &world.followers {
        let proxy = &world.proxies[proxy];
        let server = &proxy.servers[server];
        let Some(view) = tracked_view(world, server) else { continue };
        // Only the configuration can have changed the state. Like `disabled` itself, maintenance inherited from it
        // raises no alert.
        let why = Why { silent: view.is_maintained(), ..Why::default() };
        happen(world, proxy, server, Event::Tracked(view), &why);
    }
}
