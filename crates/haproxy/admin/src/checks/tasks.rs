//! One task for each health check, agent check and DNS name. A new generation stops obsolete tasks and starts new ones;
//! the others are unaffected.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use haproxy_cfg::model::section::Resolvers;
use proxy_core::state::health::{EventContext, handle_event, sync_outages, tracked_view};
use proxy_core::state::{Generation, ProxyState, ServerState};
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::timer::Timer;
use proxy_select::health::Event;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};

use super::external::ChildReaper;
use super::subject::Subject;
use super::{run_agent_checks, run_checks, run_slow_start, schedule, wait_for_check};
use crate::dns;

/// After a reload all checks and agent queries start within this time, or one each millisecond if there are more.
const RELOAD_SPREAD: Duration = Duration::from_millis(250);
/// A shorter `fastinter` or `downinter` brings the first checks no closer together: there may be thousands.
const MIN_SPREAD: Duration = Duration::from_secs(1);

/// Identifies a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum TaskKey {
    /// The health check of a server, by backend and server name.
    Check(Arc<str>, Arc<str>),
    /// The agent check of a server, by backend and server name.
    Agent(Arc<str>, Arc<str>),
    /// A DNS resolution, by backend, name and `resolvers` section.
    Name(Arc<str>, String, String),
    /// A `server-template` without a count, by backend, its name and its DNS name.
    Template(Arc<str>, Arc<str>, String),
    /// `slowstart`
    SlowStart,
}

impl TaskKey {
    /// The agent check and the health check of a server, as far as it has them.
    fn checks(proxy: &ProxyState, server: &ServerState) -> impl Iterator<Item = Self> + use<> {
        let (backend, config) = (&proxy.config.name, &server.config);
        let key = |kind: fn(_, _) -> Self| kind(Arc::clone(backend), Arc::clone(&config.name));
        let agent = config.check.agent.is_some().then(|| key(Self::Agent));
        agent.into_iter().chain(config.check.enabled.then(|| key(Self::Check)))
    }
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

type Tasks = HashMap<TaskKey, (TaskSettings, JoinHandle<()>)>;

/// The tasks of the health check thread. A simulation runs them on its own event loop.
pub struct CheckTasks {
    reaper: Rc<ChildReaper>,
    tasks: Tasks,
    /// Wakes the DNS tasks of a backend, which survive a change of generation and may have other servers then.
    dns_changes: HashMap<Arc<str>, Rc<Notify>>,
    lookups: Rc<dns::Lookups>,
    /// The generation that the tasks match.
    generation: Option<Arc<Generation>>,
}

impl CheckTasks {
    /// Starts on the current event loop, without any checks yet.
    pub fn start() -> Self {
        Self {
            reaper: Rc::new(ChildReaper::spawn()),
            tasks: HashMap::new(),
            dns_changes: HashMap::new(),
            lookups: Rc::default(),
            generation: None,
        }
    }

    /// Starts and stops tasks to match a generation. Only the servers that differ from the last one are visited.
    pub fn reconcile(&mut self, generation: &Arc<Generation>) {
        let before = self.generation.replace(Arc::clone(generation));
        let before = before.as_deref();
        let is_command = before.is_some_and(|it| it.loaded_id == generation.loaded_id);
        follow_tracked(generation, before);
        let mut old = Tasks::new();
        // The backends in which a server with `resolvers` differs.
        let mut resolving = BTreeSet::new();
        let has_resolvers = |server: &&Arc<ServerState>| server.config.resolvers.is_some();
        let gone = before.into_iter().flat_map(|it| it.parts_not_in(Some(&**generation)));
        for (proxy, servers) in gone {
            for key in servers.iter().flat_map(|server| TaskKey::checks(proxy, server)) {
                old.extend(self.tasks.remove_entry(&key));
            }
            if servers.iter().any(has_resolvers) {
                resolving.insert(&proxy.config.name);
            }
        }
        if !is_command {
            old.extend(self.tasks.remove_entry(&TaskKey::SlowStart));
        }
        let (mut new_checks, mut has_slow_start) = (Vec::new(), false);
        let new = generation.parts_not_in(before).filter(|(proxy, _)| !proxy.config.disabled);
        for (proxy, servers) in new {
            sync_outages(generation, proxy, &servers);
            for server in &servers {
                for key in TaskKey::checks(proxy, server) {
                    if !self.keep(&mut old, &key, TaskSettings::of(&key, server)) {
                        new_checks.push((key, Subject::new(generation, proxy, server)));
                    }
                }
                has_slow_start |= server.config.slow_start.is_some();
            }
            if servers.iter().any(has_resolvers) {
                resolving.insert(&proxy.config.name);
            }
        }
        if has_slow_start
            && !self.tasks.contains_key(&TaskKey::SlowStart)
            && !self.keep(&mut old, &TaskKey::SlowStart, TaskSettings::Nothing)
        {
            let task = spawn_local(run_slow_start(Arc::clone(generation)));
            self.tasks.insert(TaskKey::SlowStart, (TaskSettings::Nothing, task));
        }
        old.into_values().for_each(|(_, task)| task.abort());
        if !is_command || !resolving.is_empty() {
            self.lookups.forget_unused();
        }
        for backend in resolving {
            self.reconcile_names(generation, before, backend);
        }
        if !is_command {
            self.reconcile_templates(generation);
        }
        self.start_checks(generation, new_checks, before.map(|it| it.loaded_id));
    }

    /// Starts and stops the tasks of `server-template` lines without a count. No command changes those.
    fn reconcile_templates(&mut self, generation: &Generation) {
        let mut old: Tasks =
            self.tasks.extract_if(|key, _| matches!(key, TaskKey::Template(..))).collect();
        for follower in dns::template::followers(generation) {
            let (backend, template, name) = follower.key();
            let key = TaskKey::Template(backend, template, name);
            let settings = TaskSettings::Resolvers(Box::new(follower.section().clone()));
            if !self.keep(&mut old, &key, settings.clone()) {
                let task = spawn_local(follower.follow(Rc::clone(&self.lookups)));
                self.tasks.insert(key, (settings, task));
            }
        }
        old.into_values().for_each(|(_, task)| task.abort());
    }

    /// Starts and stops the DNS tasks of a backend.
    fn reconcile_names(
        &mut self,
        generation: &Arc<Generation>,
        before: Option<&Generation>,
        backend: &Arc<str>,
    ) {
        let key = |section: &str, name: &str| {
            TaskKey::Name(Arc::clone(backend), name.to_owned(), section.to_owned())
        };
        let names =
            before.and_then(|it| it.backend(backend)).into_iter().flat_map(|it| dns::names(it));
        let mut old: Tasks = names
            .filter_map(|(section, name)| self.tasks.remove_entry(&key(section, name)))
            .collect();
        let changed = self.dns_changes.remove(backend).unwrap_or_default();
        changed.notify_waiters();
        for group in dns::groups(generation, backend) {
            self.dns_changes.insert(Arc::clone(backend), Rc::clone(&changed));
            let key = key(&group.section().name, group.name());
            let settings = TaskSettings::Resolvers(Box::new(group.section().clone()));
            if !self.keep(&mut old, &key, settings.clone()) {
                let following = group.follow(Rc::clone(&self.lookups), Rc::clone(&changed));
                self.tasks.insert(key, (settings, spawn_local(following)));
            }
        }
        old.into_values().for_each(|(_, task)| task.abort());
    }

    /// Takes a task back from `old` if it can continue with these settings, and returns whether it did.
    fn keep(&mut self, old: &mut Tasks, key: &TaskKey, settings: TaskSettings) -> bool {
        let Some((was, task)) = old.remove(key) else { return false };
        let stays = was.is_compatible(&settings) && !task.is_finished();
        if stays {
            self.tasks.insert(key.clone(), (settings, task));
        } else {
            task.abort();
        }
        stays
    }

    /// Starts checks: spread over their intervals at the start, promptly after a reload, and one each millisecond for
    /// added servers. `loaded` is the [`Generation::loaded_id`] of the previous generation.
    fn start_checks(
        &mut self,
        generation: &Generation,
        new_checks: Vec<(TaskKey, Subject)>,
        loaded: Option<u64>,
    ) {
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
        let max_spread = match loaded == Some(generation.loaded_id) {
            true => Some(Duration::from_millis(intervals.len() as u64)),
            false => generation.config.global.max_spread_checks,
        };
        let waits = schedule::initial_delays(&intervals, max_spread);
        let now = clock::tick();
        let after = |time: Duration| now + time.as_millis() as Millis;
        let is_reload = loaded.is_some_and(|it| it != generation.loaded_id);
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
                    (&checks.next_agent_check, is_reload.then(|| after(soon)), interval)
                }
                _ => {
                    let health = lock(&subject.server.health);
                    let soon = (is_reload || health.has_fast_rise()).then(|| after(soon));
                    (&checks.next_check, soon, health.interval())
                }
            };
            let known = soon.into_iter().chain(*lock(next)).min();
            // The interval may be shorter than it was.
            let first = known.map_or(after(wait), |known| known.min(after(longest)));
            // The next reload must not postpone the check.
            *lock(next) = Some(first);
            let settings = TaskSettings::of(&key, &subject.server);
            let reaper = Rc::clone(&self.reaper);
            let agent = subject.server.config.check.agent.clone();
            let is_agent = matches!(key, TaskKey::Agent(..));
            let task = spawn_local(async move {
                if let Some(agent) = agent.filter(|_| is_agent) {
                    <Timer>::default().until(first).await;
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

/// Gives servers with `track` the state of the tracked server, except those that were there `before`.
pub(crate) fn follow_tracked(generation: &Generation, before: Option<&Generation>) {
    for (proxy, servers) in generation.parts_not_in(before) {
        for server in servers {
            let Some(view) = tracked_view(generation, server) else { continue };
            // Only the configuration can have changed the state. Like `disabled` itself, maintenance inherited from it
            // raises no alert.
            let why = EventContext { silent: view.is_maintained(), ..EventContext::default() };
            handle_event(generation, proxy, server, Event::Tracked(view), &why);
        }
    }
}
