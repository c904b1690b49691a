//! `core.register_task`: scripts that belong to no connection. They run on their own thread, which ends with their
//! configuration, and restarts if a request that still uses that configuration registers a task.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use haproxy_cfg::model::action::Action;
use lua::{Datum, Driven, Kind, Scripts, Step};
use proxy_io::lock::lock;
use proxy_io::timer::timeout;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::host::{ScriptContext, Subject};
use super::wait::Waits;
use super::{have_same_scripts, log_error, socket};
use crate::state::draining::{CLOSE_GRACE, RELOAD_NOTICE_DELAY};
use crate::state::{Generation, ProxyState};
use crate::txn::Transaction;

/// How long tasks that were registered while the proxy ran may outlive their configuration. Most of them finish the
/// work of a request, but some never end.
const GRACE: Duration = Duration::from_secs(10);
/// How long a new configuration waits for its tasks to start. A task may run a program, or send a runtime API command
/// that waits for its turn to change the configuration.
pub const START_TIMEOUT: Duration = Duration::from_millis(250);
/// For this long after a reload, a draining keep-alive connection may still send its last request.
const LAST_REQUESTS: Duration = Duration::from_millis(RELOAD_NOTICE_DELAY + CLOSE_GRACE);

/// Keeps the tasks of a request's configuration running: the request may still reach a script that waits for one of
/// them.
#[derive(Debug)]
pub(crate) struct TaskGuard {
    _call: Arc<()>,
}

impl TaskGuard {
    /// The guard for a request or a stream whose rules are about to run.
    #[inline]
    pub(crate) fn of(txn: &Transaction) -> Option<Self> {
        let scripts = txn.generation.config.global.scripts.as_ref()?;
        may_wait(scripts).then(|| Self { _call: scripts.expect_call() })
    }

    /// Whether the guard is still needed after the request rules have run. A response may take hours.
    pub(crate) fn is_needed(txn: &Transaction, back: &ProxyState) -> bool {
        let (front, back) = (&txn.front.config, &back.config);
        let mut rules = back
            .tcp_response_rules
            .0
            .iter()
            .chain(&back.response_rules)
            .chain(&front.response_rules);
        super::service::requested(txn).is_some()
            || rules.any(|rule| matches!(rule.action, Action::Script { .. }))
    }
}

/// Whether requests can reach a Lua function that may wait.
fn may_wait(scripts: &Scripts) -> bool {
    scripts.functions().iter().any(|it| matches!(it.kind, Kind::Action | Kind::Service))
}

/// A channel that is closed when the tasks' configuration becomes active.
type ActivationGate = watch::Receiver<()>;

/// What the threads of tasks share. An extension of the process.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// Notified when a script has registered a task.
    pub(super) registered: Notify,
    /// The scripts of earlier generations whose thread takes no more tasks.
    ended: Mutex<Vec<Weak<Scripts>>>,
}

impl Tasks {
    fn mark_ended(&self, scripts: &Arc<Scripts>) {
        let mut all = lock(&self.ended);
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(scripts));
    }

    /// Unmarks the scripts, and returns whether they were marked as ended.
    fn take_ended(&self, scripts: &Arc<Scripts>) -> bool {
        let mut all = lock(&self.ended);
        let index = all.iter().position(|it| it.as_ptr() == Arc::as_ptr(scripts));
        index.map(|index| all.swap_remove(index)).is_some()
    }
}

/// Starts the tasks of a configuration, and returns when each has reached its first wait. Requests rely on what they
/// set until then, and on the commands of `core.register_init`, which run as tasks too.
///
/// The tasks open no connection until the result is dropped: a task that calls one of our frontends must not reach the
/// previous configuration.
pub fn start_tasks(generation: &Arc<Generation>) -> watch::Sender<()> {
    let (gate_sender, gate) = watch::channel(());
    let (waiter, started) = channel();
    start_thread(generation, Some(waiter), gate);
    let _ = started.recv_timeout(START_TIMEOUT);
    gate_sender
}

/// Called when a request has registered a task. If the request predates a reload, the task thread may need a restart.
pub(super) fn resume(generation: &Generation) {
    let scripts = generation.config.global.scripts.as_ref();
    if scripts.is_some_and(|scripts| generation.process.extension::<Tasks>().take_ended(scripts)) {
        // Use the request's generation: a later one with these scripts, created by a command, may be gone.
        let (gate_sender, gate) = watch::channel(());
        drop(gate_sender);
        start_thread(&Arc::new(generation.clone()), None, gate);
    }
}

/// Starts the task thread. With a `waiter`, the pending tasks are those registered at load time, and it is dropped when
/// they have started.
fn start_thread(generation: &Arc<Generation>, waiter: Option<Sender<()>>, gate: ActivationGate) {
    let Some(scripts) = generation.config.global.scripts.clone() else { return };
    let generation = Arc::clone(generation);
    let thread = std::thread::Builder::new().name("lua".to_owned());
    let started = thread.spawn(move || match proxy_io::runtime::runtime() {
        Ok(runtime) => {
            runtime.block_on(async {
                tokio::select! {
                    () = run_tasks(generation, &scripts, waiter, gate) => {}
                    () = socket::collect_leaked(&scripts) => {}
                }
            });
            // Dropping the runtime ends the tasks; the collection then closes their sockets.
            drop(runtime);
            scripts.collect();
        }
        Err(error) => log::error!("cannot start Lua tasks: {error}"),
    });
    if let Err(error) = started {
        log::error!("cannot start Lua tasks: {error}");
    }
}

/// Runs tasks until other scripts are active, and no request can be waiting for these.
async fn run_tasks(
    mut generation: Arc<Generation>,
    scripts: &Arc<Scripts>,
    waiter: Option<Sender<()>>,
    gate: ActivationGate,
) {
    let process = Arc::clone(&generation.process);
    let (mut load_time_tasks, mut later) = (JoinSet::new(), JoinSet::new());
    if let Some(waiter) = waiter {
        spawn(&generation, scripts, &gate, &mut load_time_tasks);
        // Tasks run in the order in which they were spawned, so this one runs last.
        load_time_tasks.spawn_local(async move { drop(waiter) });
    }
    let mut replaced: Option<Instant> = None;
    loop {
        let registered = process.extension::<Tasks>().registered.notified();
        spawn(&generation, scripts, &gate, &mut later);
        let _ = timeout(Duration::from_secs(1), registered).await;
        match process.newer(&generation) {
            Some(now) if have_same_scripts(&generation, &now) => generation = now,
            Some(now) => {
                let may_be_called = may_wait(scripts)
                    && replaced.get_or_insert_with(Instant::now).elapsed() < LAST_REQUESTS
                    && process.clients.all().iter().any(|it| it.is_older(now.loaded_id));
                if !may_be_called && !scripts.has_active_calls() {
                    break;
                }
            }
            None => {}
        }
    }
    drop(load_time_tasks);
    // Mark first and then spawn, so that every task of a request gets a thread.
    process.extension::<Tasks>().mark_ended(scripts);
    spawn(&generation, scripts, &gate, &mut later);
    let _ = timeout(GRACE, later.join_all()).await;
}

/// Spawns the pending tasks.
fn spawn(
    generation: &Arc<Generation>,
    scripts: &Scripts,
    gate: &ActivationGate,
    running: &mut JoinSet<()>,
) {
    while running.try_join_next().is_some() {}
    for run in scripts.tasks() {
        let (generation, gate) = (Arc::clone(generation), gate.clone());
        running.spawn_local(run.drive(async |run| run_task(run, generation, gate).await));
    }
}

async fn run_task(mut run: Driven<'_>, mut generation: Arc<Generation>, mut gate: ActivationGate) {
    let (mut waits, mut priv_value, mut resume_args) = (Waits::default(), None, Vec::new());
    loop {
        if let Some(now) =
            generation.process.newer(&generation).filter(|now| have_same_scripts(&generation, now))
        {
            generation = now;
        }
        let mut context = ScriptContext::new(&generation, Subject::Detached);
        resume_args = match waits.observe(run.step(&mut context, &mut priv_value, resume_args)) {
            Step::Done(_) => return,
            Step::Failed(reason) => return log_error(&generation, &format!("Lua task: {reason}.")),
            Step::Yield => {
                tokio::task::yield_now().await;
                Vec::<Datum>::new()
            }
            Step::Wait(operation, _) if operation == "done" => return,
            Step::Wait(operation, values) => {
                if operation != "sleep" {
                    let _ = gate.changed().await;
                }
                waits.perform(&operation, &values).await
            }
        };
    }
}
