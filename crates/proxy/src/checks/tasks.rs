//! One task for each health check, agent check and DNS name. A new generation stops obsolete tasks and starts new ones;
//! the others are unaffected.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use balance::health::Event;
use haproxy_cfg::model::section::Resolvers;
use proxy_core::state::health::{EventContext, handle_event, sync_outages, tracked_view};
use proxy_core::state::{Generation, ServerState};
use proxy_io::lock::lock;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep_until};

use super::external::ChildReaper;
use super::subject::Subject;
use super::{run_agent_checks, run_checks, run_slow_start, schedule, wait_for_check};
use crate::dns::{self, Group};

/// After a reload all checks and agent queries start within this time, or one each millisecond if there are more.
const RELOAD_SPREAD: Duration = Duration::from_millis(250);
/// A shorter `fastinter` or `downinter` brings the first checks no closer together: there may be thousands.
const MIN_SPREAD: Duration = Duration::from_secs(1);

/// Identifies a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum TaskKey {
    /// The health check of a server, by backend and server name.
    Check(Arc<str>, Arc<str>),
    /// The agent check of a server, likewise.
    Agent(Arc<str>, Arc<str>),
    /// A DNS resolution, by backend, name and `resolvers` section.
    Name(Arc<str>, String, String),
    /// `slowstart`
    SlowStart,
}

/// The settings that a task was started with.
#[derive(Clone, Debug)]
enum TaskSettings {
    Check(Arc<ServerState>),
    Agent(Arc<ServerState>),
    Resolvers(Box<Resolvers>),
    Nothing,
}

impl TaskSettings {
    fn of(key: &TaskKey, server: &Arc<ServerState>) -> Self {
        match key {
            TaskKey::Agent(..) => Self::Agent(Arc::clone(server)),
            _ => Self::Check(Arc::clone(server)),
        }
    }

    /// Whether a task started with these settings can continue with the `other` ones.
    fn is_compatible(&self, other: &Self) -> bool {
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
pub(super) struct CheckTasks {
    reaper: Rc<ChildReaper>,
    tasks: HashMap<TaskKey, (TaskSettings, JoinHandle<()>)>,
    /// Wakes the DNS tasks, which survive a change of generation and may have other servers then.
    changed: Rc<Notify>,
    lookups: Rc<dns::Lookups>,
    /// [`Generation::loaded_id`] of the last configuration.
    loaded: Option<u64>,
}

impl CheckTasks {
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
    pub(super) fn reconcile(&mut self, generation: &Arc<Generation>) {
        follow_tracked(generation);
        let mut kept = HashMap::with_capacity(self.tasks.len());
        let mut old = std::mem::take(&mut self.tasks);
        let mut new_checks: Vec<(TaskKey, Subject)> = Vec::new();
        let mut has_slow_start = false;
        let mut keep = |key: &TaskKey, settings: TaskSettings| {
            let task = old.remove(key).filter(|(was, task)| {
                let stays = was.is_compatible(&settings) && !task.is_finished();
                if !stays {
                    task.abort();
                }
                stays
            });
            let is_new = task.is_none();
            if let Some((_, task)) = task {
                kept.insert(key.clone(), (settings, task));
            }
            is_new
        };
        for proxy in generation.proxies.iter().filter(|proxy| !proxy.config.disabled) {
            sync_outages(generation, proxy);
            for server in &proxy.servers {
                let config = &server.config;
                let names = || (Arc::clone(&proxy.config.name), Arc::clone(&config.name));
                for (wanted, key) in [
                    (config.check.agent.is_some(), TaskKey::Agent as fn(_, _) -> _),
                    (config.check.enabled, TaskKey::Check),
                ] {
                    if wanted {
                        let (backend, name) = names();
                        let key = key(backend, name);
                        if keep(&key, TaskSettings::of(&key, server)) {
                            new_checks.push((key, Subject::new(generation, proxy, server)));
                        }
                    }
                }
                has_slow_start |= config.slow_start.is_some();
            }
        }
        let groups = dns::groups(generation);
        let groups = groups.into_iter().filter_map(|group| {
            let section = group.section().name.clone();
            let key = TaskKey::Name(group.backend(), group.name().to_owned(), section);
            let settings = TaskSettings::Resolvers(Box::new(group.section().clone()));
            keep(&key, settings.clone()).then_some((key, settings, group))
        });
        let groups: Vec<(TaskKey, TaskSettings, Group)> = groups.collect();
        let has_slow_start = has_slow_start && keep(&TaskKey::SlowStart, TaskSettings::Nothing);
        old.into_values().for_each(|(_, task)| task.abort());
        self.tasks = kept;
        self.changed.notify_waiters();
        self.lookups.forget_unused();
        for (key, settings, group) in groups {
            let following = group.follow(Rc::clone(&self.lookups), Rc::clone(&self.changed));
            self.tasks.insert(key, (settings, spawn_local(following)));
        }
        if has_slow_start {
            let task = spawn_local(run_slow_start(Arc::clone(generation)));
            self.tasks.insert(TaskKey::SlowStart, (TaskSettings::Nothing, task));
        }
        self.start_checks(generation, new_checks);
    }

    /// Starts checks, spread over their intervals, or promptly after a reload.
    fn start_checks(&mut self, generation: &Generation, new_checks: Vec<(TaskKey, Subject)>) {
        let interval = |(key, subject): &(TaskKey, Subject)| match key {
            TaskKey::Agent(..) => subject.server.config.check.agent.as_ref().map(|it| it.interval),
            _ => {
                // `fastinter` for a server that gets clients unchecked, `downinter` for one that a state file has down.
                let present = lock(&subject.server.health).interval();
                Some(present.max(MIN_SPREAD).min(subject.server.config.check.interval))
            }
        };
        let intervals: Vec<_> =
            new_checks.iter().map(|it| interval(it).unwrap_or_default()).collect();
        let waits =
            schedule::initial_delays(&intervals, generation.config.global.max_spread_checks);
        let now = Instant::now();
        let is_reload =
            self.loaded.replace(generation.loaded_id).is_some_and(|it| it != generation.loaded_id);
        let soon = RELOAD_SPREAD.max(Duration::from_millis(intervals.len() as u64));
        let soon = generation
            .config
            .global
            .max_spread_checks
            .map_or(soon, |max_spread| max_spread.min(soon));
        let times =
            waits.into_iter().zip(schedule::initial_delays(&intervals, Some(soon))).zip(intervals);
        for ((key, subject), ((wait, soon), interval)) in new_checks.into_iter().zip(times) {
            let checks = &subject.server.checks;
            let (next, soon, longest) = match key {
                TaskKey::Agent(..) => {
                    (&checks.next_agent_check, is_reload.then(|| now + soon), interval)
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
            let settings = TaskSettings::of(&key, &subject.server);
            let reaper = Rc::clone(&self.reaper);
            let agent = subject.server.config.check.agent.clone();
            let is_agent = matches!(key, TaskKey::Agent(..));
            let task = spawn_local(async move {
                if let Some(agent) = agent.filter(|_| is_agent) {
                    sleep_until(first).await;
                    run_agent_checks(subject, agent).await;
                } else {
                    wait_for_check(&subject.server, first).await;
                    run_checks(subject, reaper).await;
                }
            });
            self.tasks.insert(key, (settings, task));
        }
    }
}

/// Gives servers with `track` the state of the tracked server.
pub(crate) fn follow_tracked(generation: &Generation) {
    for &(proxy, server) in &generation.tracking_servers {
        let proxy = &generation.proxies[proxy];
        let server = &proxy.servers[server];
        let Some(view) = tracked_view(generation, server) else { continue };
        // Only the configuration can have changed the state. Like `disabled` itself, maintenance inherited from it
        // raises no alert.
        let why = EventContext { silent: view.is_maintained(), ..EventContext::default() };
        handle_event(generation, proxy, server, Event::Tracked(view), &why);
    }
}
