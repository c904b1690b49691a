//! The master (`-W`): holds the listening sockets, starts and restarts the worker, and sends it new configurations. It
//! serves no clients and keeps the privileges needed for binding.

mod life_cycle;
mod upgrade;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::time::{Duration, Instant};

use control::proxy::{RELEASE_WITHIN, STOP_DRAIN_LIMIT};
use haproxy_cfg::Environment;
use haproxy_cfg::model::section::Program;
use haproxy_cfg::model::{Config, Variables};
use process::SIGKILL;
use process::restart::{Policy, Restarts};
use process::upgrade::{UpgradeCheck, has_outdated_libraries};
use proxy_admin::listen::{self, Listeners};
use sys::channel::Incoming;
use sys::clock::Clock;
use sys::daemon::Starting;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{Signal, Signals};
pub(super) use upgrade::Predecessor;

use self::life_cycle::{CurrentWorker, Phase, RunState, StopCause};
use super::certificate_writer::{WorkerRequest, WritablePaths};
use super::confinement::Confinement;
use super::inspection::{self, MasterState, Request};
use super::journal::ProxyJournal;
use super::master_cli::{self, SharedCliState};
use super::memory_trial::Trial;
use super::messages::{self, Generation};
use super::old_processes::{self, PausedProcesses};
use super::overrides;
use super::programs::{self, Programs};
use super::record::{Record, Recorder, Refreshed};
use super::serve::{self, DRAINING, HANGING, REFUSED, SERVING, STOPPING, TOO_LARGE};
use super::tracking_socket::TrackingSocket;
use super::virtual_ips::VirtualIps;
use super::worker_handle::{EXIT, HangTimer, REQUEST, Worker, WorkerState};
use super::{loading, pid_file};
use crate::options::Options;

const SIGNALS: Token = Token(1);
const PROGRAM: Token = Token(4);
/// A former worker that is stopping has sent a request.
const OLD_WORKER_REQUEST: Token = Token(7);
const UPGRADE_CHECK: Token = Token(6);
const INSPECTION: Token = Token(8);
/// The interval for checking that the `track_proxy` socket still exists, in nanoseconds.
const SOCKET_CHECK_INTERVAL: u64 = 1_000_000_000;
/// The time from SIGTERM to SIGKILL, in nanoseconds. The worker may first wait for its trackers to release it.
const KILL_TIMEOUT: u64 = 1_500_000_000 + RELEASE_WITHIN.as_nanos() as u64;
/// The result of an upgrade whose new worker never served.
const UPGRADE_FAILED: &str = "the new version failed to start: the old worker keeps serving";
/// How long the start of a worker waits for the refreshed files.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval for polling the refresh thread after [`READ_TIMEOUT`], in nanoseconds.
const REFRESH_POLL_INTERVAL: u64 = 100_000_000;

/// The settings of a configuration that apply to the master itself.
struct MasterSettings {
    programs: Vec<Program>,
    no_exit_on_failure: bool,
    max_reloads: Option<u32>,
    version: haproxy_cfg::Version,
    environment: Arc<Variables>,
}

impl MasterSettings {
    fn of(config: &Config) -> Self {
        Self {
            programs: config.programs.clone(),
            environment: Arc::clone(&config.environment),
            no_exit_on_failure: config.global.no_exit_on_failure,
            max_reloads: config.global.max_reloads,
            version: config.global.version,
        }
    }
}

/// A configuration, the record of what was read for it, and its sockets.
type Prepared = (loading::LoadedConfig, Record, Listeners);

/// Why the worker gets a new configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReloadKind {
    Normal,
    /// `hard-reload`: a new worker starts, and the old ones do not finish their last requests.
    Hard,
    /// Only the files that the active configuration names were reread.
    Refresh,
}

/// A reload to which no worker has responded yet.
struct PendingReload {
    /// The configuration that stays active if the reload fails, and its sockets.
    previous: Generation,
    previous_listeners: Listeners,
    /// The master's settings in the new configuration. They apply only once the worker has accepted it.
    settings: Option<MasterSettings>,
}

/// The stage of a reload that executes the installed binary.
enum Upgrading {
    /// The installed binary is checking whether it can run.
    Checking(UpgradeCheck),
    /// The binary at this path takes over once the worker has loaded the files.
    Approved(PathBuf),
}

impl Upgrading {
    /// When [`Master::advance_reload`] is due without an event.
    fn poll_timeout(&self) -> Option<u64> {
        match self {
            Self::Checking(check) => check.poll_timeout(),
            Self::Approved(_) => None,
        }
    }
}

/// A worker replacement whose new worker does not serve yet.
struct Replacement {
    /// The old worker, which serves meanwhile. It is the first of [`Master::old_workers`] while it lives.
    pid: u32,
    /// [`ReloadKind::Hard`]
    is_hard: bool,
    /// The new worker's tracking socket. A tracker must be connected to both workers, or it takes the old one's exit
    /// for a stop of the proxy.
    tracking_socket: Option<TrackingSocket>,
}

/// Receives the active configuration with the current contents of the files that it names.
type FileRefresh = Receiver<Record>;

/// The state of the master process.
struct Master {
    options: Options,
    /// The directory in which the master was started.
    directory: PathBuf,
    generation: Generation,
    listeners: Listeners,
    pending_reload: Option<PendingReload>,
    events: EventLoop,
    signals: Signals,
    phase: Phase,
    run_state: RunState,
    worker: CurrentWorker,
    /// Earlier workers, newest first. The first may serve until the current worker does; the others are finishing their
    /// last requests.
    old_workers: Vec<Worker>,
    replacement: Option<Replacement>,
    /// `mworker-max-reloads`
    max_reloads: Option<u32>,
    restarts: Restarts,
    /// The worker replaces one that died, does not serve yet, and may lack files that have changed.
    needs_refresh: bool,
    /// The result of the thread that is rereading the files.
    refresh: Option<FileRefresh>,
    /// Why the next worker gets the configuration from before the last reload.
    rollback_reason: Option<String>,
    /// Why the last reload was refused. The worker reports this to its clients, so each new worker needs it too.
    refusal: Option<String>,
    /// The state that the master CLI shows.
    cli_state: SharedCliState,
    /// The listening sockets of the master CLI.
    cli_listeners: Listeners,
    /// The programs that run beside the worker.
    programs: Programs,
    /// The upgrade in progress, until the installed binary takes over.
    upgrading: Option<Upgrading>,
    /// A reload starts as soon as the previous one has finished.
    is_reload_due: bool,
    /// How long the master took to read the files at the last reload, in nanoseconds.
    read_duration: u64,
    /// `no-exit-on-failure`: the master keeps running when a program fails or workers cannot start.
    no_exit_on_failure: bool,
    /// The files that the master writes for the worker: ACME certificates and account keys.
    writable_paths: WritablePaths,
    /// The socket on which trackers monitor the worker. It outlives a worker that dies.
    tracking_socket: Option<TrackingSocket>,
    /// A tracking socket existed at startup, so trackers may depend on it. An ordinary user's proxy has none.
    is_trackable: bool,
    /// The socket for `standfast apply`.
    inspection: Option<control::sockets::Listener>,
    /// The server states that the worker last reported. The next worker resumes with them.
    states: Option<OwnedFd>,
    journal: ProxyJournal,
}

/// Runs the master until it stops; returns the exit status.
pub(super) fn run(
    options: Options,
    record: Record,
    listeners: Listeners,
    signals: Signals,
    starting: Option<Starting>,
    config: Config,
    (directory, predecessor, paused): (PathBuf, Option<Predecessor>, &mut PausedProcesses),
) -> u8 {
    let cli_state = master_cli::new_state();
    master_cli::lock(&cli_state).reloads.0 = predecessor.as_ref().map_or(0, |it| it.reloads);
    let (mut cli_listeners, is_upgrade) = (Listeners::default(), predecessor.is_some());
    let addresses = master_cli::addresses_to_bind(&options.master_api, is_upgrade);
    if let Err(error) = master_cli::listen(&addresses, &mut cli_listeners, &cli_state) {
        log::error!("[haproxy.main()] {error}");
        // During an upgrade, exiting would also end the previous binary's worker.
        if predecessor.is_none() {
            return 1;
        }
    }
    let create_event_loop = || {
        let events = EventLoop::new(Clock::Monotonic)?;
        events.register(&signals, SIGNALS, Interest::Readable)?;
        io::Result::Ok(events)
    };
    let events = match create_event_loop() {
        Ok(events) => events,
        Err(error) => {
            log::error!("[haproxy.main()] {error}");
            return 1;
        }
    };
    let mut programs = Programs::default();
    let (mut old_workers, mut states, mut rollback_reason) = (Vec::new(), None, None);
    if let Some(predecessor) = predecessor {
        states = predecessor.states();
        master_cli::lock(&cli_state).unconfirmed = predecessor.requesters();
        programs.inherit(&predecessor.programs, &events, PROGRAM);
        old_workers = predecessor.workers(events.now());
        rollback_reason = predecessor.refusal;
    }
    for worker in old_workers.iter().rev() {
        if let Ok(channel) = worker.child.channel.try_clone() {
            master_cli::lock(&cli_state).set_current_worker(worker.child.pid(), channel);
        }
        if let Err(error) = events.register(&worker.child.process, EXIT, Interest::Readable) {
            log::warn!("worker {}: {error}", worker.child.pid());
        }
    }
    // The previous binary's worker has its own tracking socket, and keeps serving if the new worker cannot.
    let tracking_socket = if is_upgrade {
        crate::tracking_socket::unpublished()
    } else {
        crate::tracking_socket::listen()
    };
    let mut master = Master {
        journal: ProxyJournal::start(&options, is_upgrade),
        directory,
        old_workers,
        replacement: None,
        max_reloads: None,
        generation: Generation::new(options.clone(), record, &listeners),
        restarts: Restarts::new(Policy::ProxyWorker),
        phase: Phase::Starting(starting),
        run_state: RunState::Running,
        worker: CurrentWorker::Due { at: 0 },
        pending_reload: None,
        needs_refresh: false,
        refresh: None,
        rollback_reason,
        refusal: None,
        options,
        listeners,
        events,
        signals,
        cli_state,
        cli_listeners,
        programs,
        upgrading: None,
        is_reload_due: false,
        read_duration: 0,
        no_exit_on_failure: false,
        writable_paths: WritablePaths::new(&config),
        is_trackable: tracking_socket.is_some() || crate::tracking_socket::is_published(),
        tracking_socket,
        inspection: None,
        states,
    };
    master.generation.confinement = Confinement::of(&config);
    master.apply_settings(&MasterSettings::of(&config), is_upgrade);
    // The configuration's maps and lists may take hundreds of megabytes.
    drop(config);
    sys::memory::release_unused();
    let status = master.run().unwrap_or_else(|error| {
        log::error!("[haproxy.main()] {error}");
        1
    });
    if master.phase.has_served() {
        paused.cancel_resume();
    } else if let Some(worker) = master.worker.get_mut() {
        // The worker's sockets must be closed before the paused processes can listen again.
        worker.child.kill_and_wait();
    }
    status
}

impl Master {
    fn run(&mut self) -> Result<u8, String> {
        let failed = |error: io::Error| error.to_string();
        let mut ready = Vec::new();
        loop {
            self.restore_inspection_socket();
            let now = self.events.now();
            if matches!(self.worker, CurrentWorker::Due { at } if at <= now) && !self.is_stopping()
            {
                // If a worker could not start with the refreshed files, the next one receives them only once it serves.
                if self.needs_refresh
                    && self.pending_reload.is_none()
                    && self.rollback_reason.is_none()
                {
                    self.refresh_before_start();
                }
                let now = self.events.now();
                let started = self.start_worker(now);
                match started.map_err(|error| format!("cannot start a worker: {error}")) {
                    // Memory, processes or descriptors are used up, and may become available again.
                    Err(error) if self.phase.has_served() => {
                        log::error!("[haproxy.main()] {error}");
                        let decision = self.restarts.spawn_failed(Duration::from_nanos(now));
                        self.worker =
                            CurrentWorker::Due { at: now + decision.delay.as_nanos() as u64 };
                        self.needs_refresh |= self.pending_reload.is_none();
                    }
                    // Exiting would also end the previous binary's worker.
                    Err(error) if !self.old_workers.is_empty() => {
                        log::error!("[haproxy.main()] {error}");
                        self.reinstate_old_worker();
                        self.report_failed_upgrade();
                    }
                    started => started?,
                }
            }
            let deadline = match self.worker {
                _ if self.is_stopping() => self.run_state.poll_timeout(),
                CurrentWorker::Due { at } => Some(at),
                CurrentWorker::Running(_) => {
                    self.is_trackable.then_some(now + SOCKET_CHECK_INTERVAL)
                }
            };
            let upgrade = self.upgrading.as_ref().and_then(Upgrading::poll_timeout);
            let deadlines = [deadline, upgrade, self.hang_timeout(), self.refresh_timeout()];
            let deadline = deadlines.into_iter().flatten().min();
            let woken = self.events.wait(deadline, &mut ready).map_err(failed)?;
            for received in serve::pending_signals(&mut self.signals) {
                self.handle_signal(received.signal);
            }
            self.handle_worker_messages()?;
            if ready.contains(&REQUEST) {
                self.handle_worker_requests();
            }
            if ready.contains(&OLD_WORKER_REQUEST) {
                self.handle_old_worker_requests();
            }
            if let Some(worker) = self.worker.get_mut() {
                worker.confirm_write();
            }
            if self.run_state.take_due_kill(woken.now) {
                self.programs.signal(SIGKILL);
                for worker in self.workers() {
                    let _ = worker.child.kill();
                }
            }
            self.reap_programs();
            self.reap_old_workers();
            let exited = self.worker.take_if(|worker| worker.child.process.has_ended());
            if let Some(mut worker) = exited {
                master_cli::lock(&self.cli_state).remove_worker(worker.child.pid());
                // No refresh after a death during a reload: the new configuration may be the cause.
                self.needs_refresh |= self.pending_reload.is_none();
                if self.pending_reload.is_some() {
                    let reason = "the worker died during the last reload";
                    master_cli::finish_reload(&self.cli_state, Err(reason));
                    self.rollback_reason = Some(reason.to_owned());
                } else if worker.is_loading()
                    && self.phase.has_served()
                    && self.replacement.is_none()
                {
                    // The configuration has worked before, and no other worker is serving.
                    self.restarts.load_failed();
                    process::name::hide();
                }
                self.roll_back();
                worker.deregister(&self.events);
                if let Some(signal) = self.run_state.take_deferred_signal() {
                    signal_workers(&self.old_workers, signal);
                }
                let status = worker.child.process.wait().map_err(failed)?;
                if let Some(code) = self.handle_worker_exit(&worker, status) {
                    self.programs.signal(Signal::Terminate.number());
                    return Ok(code);
                }
            }
            self.restore_tracking_socket();
            self.handle_hung_workers();
            if ready.contains(&INSPECTION) {
                self.handle_inspection();
            }
            self.advance_reload();
            self.advance_refresh();
            let has_no_children = self.programs.is_empty() && self.workers().next().is_none();
            if has_no_children && let Some(code) = self.run_state.exit_code() {
                log::warn!("All workers exited. Exiting... ({code})");
                return Ok(code);
            }
        }
    }

    fn is_stopping(&self) -> bool {
        self.run_state.is_stopping()
    }

    /// The current worker, then the former ones.
    fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.worker.get().into_iter().chain(&self.old_workers)
    }

    /// The last configuration that a worker has accepted.
    fn active_generation(&self) -> &Generation {
        self.pending_reload.as_ref().map_or(&self.generation, |it| &it.previous)
    }

    /// Recreates a deleted tracking socket. Without it, the next failover daemon would count the proxy as down.
    fn restore_tracking_socket(&mut self) {
        // The previous binary's worker may not know the message, and a replacement worker brings its own socket.
        if self.phase.has_outdated_worker() || self.replacement.is_some() || self.is_stopping() {
            return;
        }
        if let Some(worker) = self.worker.get().filter(|it| !it.is_loading())
            && self.is_trackable
            && let Err(error) =
                crate::tracking_socket::restore(&mut self.tracking_socket, &worker.child.channel)
        {
            // With `User=`, the master may not be allowed to create the directory. `standfast doctor` reports the
            // missing socket.
            log::debug!("track_proxy: cannot recreate the socket: {error}");
        }
    }

    /// Creates the socket for `standfast apply`, again if its file was deleted.
    fn restore_inspection_socket(&mut self) {
        if !self.is_trackable || self.inspection.as_ref().is_some_and(|it| it.path().exists()) {
            return;
        }
        self.inspection = None;
        let registered = inspection::listen().and_then(|socket| {
            self.events.register(&socket.socket, INSPECTION, Interest::Readable).map(|()| socket)
        });
        self.inspection = registered
            .inspect_err(|error| log::debug!("cannot create the socket for apply: {error}"))
            .ok();
    }

    /// Responds to a request of `standfast apply`.
    fn handle_inspection(&mut self) {
        let Some((client, request)) = self.inspection.as_ref().and_then(inspection::accept) else {
            return;
        };
        if request == Request::Reload {
            self.reload();
        }
        let is_switching = self.pending_reload.is_some() || self.upgrading.is_some();
        let state = MasterState {
            is_stopping: self.is_stopping(),
            is_loading: self.is_reload_due || is_switching || self.is_loading(),
            refusal: self.refusal.clone(),
        };
        let active = self.active_generation();
        let files = (request == Request::Files).then_some((&*self.directory, &active.record));
        if let Err(error) = inspection::respond(&client, &state, files) {
            log::debug!("cannot respond to apply: {error}");
        }
    }

    fn start_worker(&mut self, now: u64) -> io::Result<()> {
        let tracking_socket =
            self.replacement.as_ref().map_or(&self.tracking_socket, |it| &it.tracking_socket);
        // A replacement worker gets no saved states on a reload. They are up to a second old, so a server that was
        // enabled just before the reload would be back in maintenance.
        let mut states = self
            .states
            .as_ref()
            .filter(|_| self.replacement.is_none() || self.generation.is_refresh);
        // The states may be why workers fail. Drop them only for the last attempt: a brief memory shortage must not
        // take a server out of maintenance.
        let is_last_attempt = self.restarts.is_last_attempt() && self.pending_reload.is_none();
        if is_last_attempt && states.take().is_some() {
            log::warn!("workers keep failing to start: retrying without the saved server states");
        }
        let worker = Worker::start(tracking_socket.as_ref(), states, now)?;
        worker.register(&self.events)?;
        let (child, channel) = (&worker.child, &worker.child.channel);
        if self.phase.has_served() {
            // The processes of `-sf` have already sent their stick tables to an earlier worker.
            self.generation.options.finish.clear();
        }
        // As with `-sf`, the new worker must learn the `peers` tables from the serving one before its own counters are
        // valid.
        let serving = self
            .old_workers
            .first()
            .filter(|_| self.replacement.is_some() || !self.phase.has_served());
        self.generation.options.finish.extend(serving.map(|it| it.child.pid()));
        if let Err(error) = self.generation.send(&self.listeners, &Listeners::default(), channel) {
            log::warn!("worker {}: {error}", child.pid());
            // The worker would wait forever for its configuration. One that has closed its channel exits by itself and
            // logs why.
            if !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) {
                let _ = child.kill();
            }
        }
        master_cli::lock(&self.cli_state).set_current_worker(child.pid(), channel.try_clone()?);
        if self.phase.has_outdated_worker() {
            // The new worker runs the binary and the files that the failed upgrade held back.
            self.refusal = None;
            self.phase = Phase::Serving;
        }
        self.worker = CurrentWorker::Running(worker);
        Ok(())
    }

    /// Handles the exit of the current worker. Returns the exit status if the master stops too.
    fn handle_worker_exit(&mut self, worker: &Worker, status: ExitStatus) -> Option<u8> {
        let code = programs::exit_code(status);
        let text = format!(
            "Current worker ({}) exited with {}",
            worker.child.pid(),
            programs::describe_exit(status)
        );
        match code {
            0 => log::warn!("{text}"),
            _ => log::error!("{text}"),
        }
        if self.is_stopping() {
            return None;
        }
        if self.cancel_replacement() {
            if let Some(reason) = self.rollback_reason.take() {
                master_cli::lock(&self.cli_state).reloads.1 += 1;
                self.report_refusal(reason);
            }
            return None;
        }
        if !self.phase.has_served() && self.reinstate_old_worker() {
            self.report_failed_upgrade();
            return None;
        }
        self.journal.worker_died(&programs::describe_exit(status));
        if !self.phase.has_served() {
            return Some(1);
        }
        // After a reload, scripts terminate what they take for the old worker, and expect a new one to serve.
        let is_terminated = status.signal() == Some(Signal::Terminate.number());
        if code == 0 || (is_terminated && !worker.is_reloaded) {
            // Another process stopped the worker. After `-st`, a restarted worker would share the ports with the new
            // proxy.
            log::warn!("All workers exited. Exiting... (0)");
            return Some(0);
        }
        let now = self.events.now();
        let decision = self.restarts.crashed(worker.child.uptime(now), Duration::from_nanos(now));
        if decision.give_up {
            self.fail(1);
        }
        self.worker = CurrentWorker::Due { at: now + decision.delay.as_nanos() as u64 };
        None
    }

    /// Reports that an upgrade has failed and the previous binary's worker keeps serving.
    fn report_failed_upgrade(&mut self) {
        self.phase = Phase::OutdatedWorker;
        master_cli::finish_reload(&self.cli_state, Err(UPGRADE_FAILED));
        master_cli::lock(&self.cli_state).reloads.1 += 1;
        self.record_refusal(format!("{UPGRADE_FAILED}; see the log for the cause"));
        process::systemd::ready_with_status(UPGRADE_FAILED);
    }

    /// Reaps former workers that have finished their last requests.
    fn reap_old_workers(&mut self) {
        for mut old_worker in self.old_workers.extract_if(.., |it| it.child.process.has_ended()) {
            master_cli::lock(&self.cli_state).remove_worker(old_worker.child.pid());
            old_worker.deregister(&self.events);
            if let Ok(status) = old_worker.child.process.wait() {
                let (pid, cause) = (old_worker.child.pid(), programs::describe_exit(status));
                log::warn!("Former worker ({pid}) exited with {cause}");
            }
        }
    }

    /// Makes the newest former worker current again, because the new one cannot serve. Returns whether there was one.
    fn reinstate_old_worker(&mut self) -> bool {
        if self.old_workers.is_empty() {
            return false;
        }
        let old_worker = self.old_workers.remove(0);
        log::error!("the previous worker ({}) keeps serving", old_worker.child.pid());
        old_worker.deregister(&self.events);
        if let Err(error) = old_worker.register(&self.events) {
            log::warn!("worker {}: {error}", old_worker.child.pid());
        }
        if let Ok(channel) = old_worker.child.channel.try_clone() {
            master_cli::lock(&self.cli_state).set_current_worker(old_worker.child.pid(), channel);
        }
        self.worker = CurrentWorker::Running(old_worker);
        true
    }

    /// Applies the master's settings and starts the programs.
    fn apply_settings(&mut self, settings: &MasterSettings, is_reload: bool) {
        master_cli::lock(&self.cli_state).version = settings.version;
        self.max_reloads = settings.max_reloads;
        self.no_exit_on_failure = settings.no_exit_on_failure;
        master_cli::lock(&self.cli_state).environment = Arc::clone(&settings.environment);
        for program in settings.programs.iter().filter(|it| !(is_reload && it.no_start_on_reload)) {
            let started = self.programs.start(program, &self.events, PROGRAM);
            // A wrong program path must not stop a proxy that is serving.
            if started.inspect_err(|error| log::error!("{error}")).is_err() && !is_reload {
                self.fail(1);
            }
            if self.is_stopping() {
                break;
            }
        }
        master_cli::lock(&self.cli_state).programs = self.programs.entries();
    }

    fn reap_programs(&mut self) {
        let before = self.programs.len();
        let failed = self.programs.reap(&self.events);
        if self.programs.len() < before {
            master_cli::lock(&self.cli_state).programs = self.programs.entries();
        }
        if let Some(code) = failed {
            self.fail(code);
        }
    }

    /// Stops everything after a program has failed or no worker can start, unless `no-exit-on-failure` is set.
    fn fail(&mut self, code: u8) {
        if !self.is_stopping() && !self.no_exit_on_failure {
            log::error!("exit-on-failure: killing every processes with SIGTERM");
            self.run_state.hard_stop(
                StopCause::Failure(code),
                self.events.now() + KILL_TIMEOUT,
                None,
            );
            self.forward_signal(Signal::Terminate);
        }
    }

    /// Handles the worker's requests. A certificate that is written also goes into the record, for the next worker.
    fn handle_worker_requests(&mut self) {
        let Some(worker) = self.worker.get_mut() else { return };
        let mut requests = Vec::new();
        if !self.writable_paths.serve(&worker.requests, &mut requests) {
            let _ = self.events.deregister(&worker.requests);
        }
        let has_written = requests.iter().any(|it| matches!(it, WorkerRequest::Written { .. }));
        for it in requests {
            match it {
                WorkerRequest::Event(event) => self.journal.record_worker_event(&event),
                WorkerRequest::States(file) => self.states = Some(file),
                // The master signals the old processes itself.
                WorkerRequest::StopOldProcess(_) => {}
                WorkerRequest::Written { file, text } => {
                    worker.awaits_confirmation = true;
                    worker.confirm_write();
                    let previous = self.pending_reload.as_mut().map(|it| &mut it.previous);
                    for generation in previous.into_iter().chain([&mut self.generation]) {
                        generation.record.rewrite(&file, text.as_bytes());
                    }
                }
            }
        }
        // The refresh thread may have read the certificate before it was written.
        if has_written && self.refresh.take().is_some() {
            self.start_refresh();
        }
    }

    fn handle_worker_messages(&mut self) -> Result<(), String> {
        loop {
            let Some(worker) = self.worker.get_mut() else { return Ok(()) };
            let Ok(Some(message)) = worker.child.receive(&self.events) else { return Ok(()) };
            match &message[..] {
                SERVING => {
                    worker.state = WorkerState::Idle;
                    let is_new = !std::mem::replace(&mut worker.has_served, true);
                    self.handle_serving(is_new)?;
                    master_cli::finish_reload(&self.cli_state, Ok(()));
                }
                REFUSED => self.handle_refusal("see the log for the cause"),
                message if let Some(reason) = message.strip_prefix(TOO_LARGE) => {
                    self.handle_refusal(&String::from_utf8_lossy(reason));
                }
                HANGING => {
                    worker.state = WorkerState::Idle;
                    self.replace_hung_worker("has a hung thread");
                }
                // Another process has signalled the worker. The master would exit with it anyway, and its sockets would
                // queue clients until then.
                STOPPING if !self.run_state.is_stopping() => self.handle_signal(Signal::DumpData),
                DRAINING => {
                    let timeout = STOP_DRAIN_LIMIT.as_nanos() as u64 + KILL_TIMEOUT;
                    self.run_state.postpone_kill(self.events.now() + timeout);
                }
                _ => {}
            }
        }
    }

    /// Handles the worker's report that it keeps the previous configuration.
    fn handle_refusal(&mut self, reason: &str) {
        if let Some(worker) = self.worker.get_mut() {
            worker.state = WorkerState::Idle;
        }
        master_cli::lock(&self.cli_state).reloads.1 += 1;
        self.roll_back();
        self.refusal = Some(reason.to_owned());
        self.journal.reload_refused(reason.to_owned());
        notify_reload_failed();
        master_cli::finish_reload(&self.cli_state, Err(reason));
        sys::memory::release_unused();
    }

    /// Handles the worker's report that it serves the latest configuration. `is_new`: it is the worker's first.
    fn handle_serving(&mut self, is_new: bool) -> Result<(), String> {
        if let Some(worker) = self.worker.get().filter(|_| is_new) {
            for old in &self.old_workers {
                overrides::connect_workers(&worker.child.channel, &old.child.channel);
            }
        }
        let was_unpublished =
            is_new && (self.replacement.is_some() || !self.old_workers.is_empty());
        self.restarts.started();
        process::name::show();
        // This closes the sockets that only the previous configuration had.
        let accepted = self.pending_reload.take().map(|it| it.settings);
        let is_reloaded = accepted.is_some();
        let rollback_reason = self.rollback_reason.take().filter(|_| !is_reloaded);
        if is_reloaded && !self.generation.is_refresh {
            self.refusal = None;
        }
        if is_reloaded {
            // The worker has the latest files, and a pending refresh would bring back the previous configuration.
            (self.needs_refresh, self.refresh) = (false, None);
        }
        self.journal.worker_serving(is_reloaded);
        if let Some(settings) = accepted.flatten().filter(|_| !self.is_stopping()) {
            self.programs.signal_reload(Signal::DumpData.number());
            self.apply_settings(&settings, true);
        }
        // Publish the socket before the former worker is signalled to stop.
        if let Some(tracking_socket) = self
            .tracking_socket
            .as_mut()
            .filter(|_| !self.phase.has_outdated_worker() && self.replacement.is_none())
            && let Err(error) = tracking_socket.publish()
        {
            log::error!("track_proxy cannot monitor this proxy: {error}");
            self.tracking_socket = None;
        }
        let mut foreground = None;
        if let Phase::Starting(starting) = &mut self.phase {
            match (!self.run_state.is_stopping())
                .then(|| pid_file::write_pid(&self.options))
                .transpose()
            {
                // During an upgrade the file already has this pid, or that of the process that stopped this one.
                Err(error) if !self.old_workers.is_empty() => log::warn!("{error}"),
                written => drop(written?),
            }
            foreground = starting.take();
            self.phase = Phase::Serving;
            old_processes::stop_old_processes(&self.options, None);
            for old_worker in &self.old_workers {
                self.stop_old_worker(old_worker);
            }
        } else if !self.is_stopping() {
            pid_file::restore_missing_pid(&self.options);
            self.stop_overdue();
        }
        self.complete_replacement();
        // Until its socket was published, changes of the overrides reached only the former worker.
        if let Some(worker) =
            self.worker.get().filter(|_| was_unpublished && self.tracking_socket.is_some())
        {
            overrides::send_stored(&worker.child.channel);
        }
        if matches!(self.upgrading, Some(Upgrading::Approved(_))) {
            // The reload is complete only when the next binary's worker serves.
            return Ok(());
        }
        log::info!("Loading success.");
        // Clear the status that a refused reload has left.
        process::systemd::ready_with_status("");
        if let Some(foreground) = foreground {
            foreground.ready().map_err(|error| error.to_string())?;
        }
        if let Some(reason) = rollback_reason {
            master_cli::lock(&self.cli_state).reloads.1 += 1;
            log::error!("{reason}; the previous configuration is active: reload again");
            master_cli::finish_reload(&self.cli_state, Err(&reason));
            self.report_refusal(reason);
        } else if let (Some(reason), Some(worker)) = (&self.refusal, self.worker.get()) {
            messages::send_refusal(reason, &worker.child.channel);
            notify_reload_failed();
        }
        if std::mem::take(&mut self.needs_refresh) {
            self.start_refresh();
        }
        sys::memory::release_unused();
        Ok(())
    }

    fn handle_signal(&mut self, signal: Signal) {
        self.journal.signal_received(signal);
        match signal {
            Signal::Terminate | Signal::Interrupt => {
                log::warn!("Exiting Master process...");
                process::systemd::stopping();
                let kill_at = self.events.now() + KILL_TIMEOUT;
                // The current worker may wait for the clients of a leaving address, also for those of former workers.
                let is_serving = self.worker.get().is_some_and(|it| !it.is_loading());
                self.run_state.hard_stop(
                    StopCause::Signal(signal),
                    kill_at,
                    is_serving.then_some(signal),
                );
                self.forward_signal(signal);
            }
            Signal::DumpData => {
                log::warn!("Exiting Master process...");
                process::systemd::stopping();
                self.run_state.soft_stop();
                // While any process has the listening sockets open, clients would queue on them.
                self.listeners = Listeners::default();
                if let Some(reload) = &mut self.pending_reload {
                    reload.previous_listeners = Listeners::default();
                }
                self.forward_signal(signal);
            }
            Signal::Reload | Signal::DumpStats => self.reload(),
            Signal::Memory | Signal::Alarm | Signal::Profile => {}
            _ => self.forward_signal(signal),
        }
    }

    fn forward_signal(&self, signal: Signal) {
        if self.is_stopping() {
            self.programs.signal(signal.number());
        }
        let old_workers = self.old_workers.iter().filter(|_| !self.run_state.defers(signal));
        signal_workers(self.worker.get().into_iter().chain(old_workers), signal);
    }

    /// Returns to the previous configuration after a reload has failed.
    fn roll_back(&mut self) {
        if let Some(PendingReload { previous, previous_listeners, .. }) = self.pending_reload.take()
        {
            self.listeners.restore_permissions(&previous_listeners);
            (self.generation, self.listeners) = (previous, previous_listeners);
        }
    }
}

fn signal_workers<'a>(workers: impl IntoIterator<Item = &'a Worker>, signal: Signal) {
    for worker in workers {
        if let Err(error) = worker.signal(signal) {
            log::warn!("cannot send signal {} to the worker: {error}", signal.number());
        }
    }
}

/// Reloads: the master rereads the files and sends the new configuration to the worker, or executes the installed binary
/// if that or a library has changed.
impl Master {
    /// Schedules a reload. If the files are invalid, nothing changes.
    fn reload(&mut self) {
        if self.is_stopping() {
            return;
        }
        log::info!("Reloading HAProxy");
        process::systemd::reloading();
        if let Some(worker) = self.worker.get().filter(|it| it.is_loading()) {
            let pid = worker.child.pid();
            log::info!("the reload is waiting for worker {pid} to load the previous configuration");
        }
        self.is_reload_due = true;
    }

    /// Runs one reload at a time: the worker's response does not identify its reload, and after an upgrade the next
    /// binary assumes that the newest worker is serving. Reloads that are requested meanwhile are merged into one.
    fn advance_reload(&mut self) {
        self.advance_upgrade();
        let is_busy = self.is_loading() || self.upgrading.is_some() || self.is_stopping();
        if is_busy || !std::mem::take(&mut self.is_reload_due) {
            return;
        }
        // The previous binary's worker may not understand this master's messages, and has other sockets.
        if self.phase.has_outdated_worker()
            || sys::process::is_outdated()
            || has_outdated_libraries()
        {
            match UpgradeCheck::start(
                &process::name::name(),
                &self.directory,
                &[],
                &self.events,
                UPGRADE_CHECK,
            ) {
                Ok(check) => return self.upgrading = Some(Upgrading::Checking(check)),
                Err(reason) => log_upgrade_error(&reason),
            }
        }
        self.reload_files();
    }

    /// Executes the installed binary once its check has passed.
    fn advance_upgrade(&mut self) {
        let is_loading = self.is_loading();
        let result = match &mut self.upgrading {
            Some(Upgrading::Checking(check)) => check.poll_result(&self.events),
            Some(Upgrading::Approved(program)) => (!is_loading).then(|| Ok(program.clone())),
            None => None,
        };
        let Some(result) = result else { return };
        let was_checking = matches!(self.upgrading.take(), Some(Upgrading::Checking(_)));
        if self.is_stopping() {
            return;
        }
        self.handle_worker_requests();
        // Another reload is due and the check may have seen older files, so the check is repeated. The files are loaded
        // without waiting for it, because reloads may keep arriving faster than checks finish.
        if self.is_reload_due {
            if was_checking && !self.is_loading() && !self.phase.has_outdated_worker() {
                self.reload_files();
            }
            return;
        }
        match result {
            Ok(program) if was_checking && self.send_last_configuration() => {
                return self.upgrading = Some(Upgrading::Approved(program));
            }
            Ok(program) => log_upgrade_error(&self.exec_upgrade(&program, was_checking)),
            Err(reason) => log_upgrade_error(&reason),
        }
        match self.is_loading() {
            true => self.is_reload_due = true,
            false => self.reload_files(),
        }
    }

    /// Reloads the old worker before an upgrade, because only a worker that has both configurations knows which server
    /// states survive the change. Returns `false` if that is impossible, for example because of a keyword that only the
    /// new binary knows.
    fn send_last_configuration(&mut self) -> bool {
        let can_load =
            self.worker.get().is_some() && !self.is_loading() && !self.phase.has_outdated_worker();
        let Some(Ok(prepared)) = can_load.then(|| self.reread(None)) else {
            return false;
        };
        if self.needs_replacement(&prepared.0.config, ReloadKind::Normal) {
            // The next binary's worker is the replacement, and starts with the states in the configuration. An
            // intermediate worker would have to pass on stick tables that it is still learning.
            return false;
        }
        self.switch_generation(prepared, ReloadKind::Normal).is_ok()
    }

    fn is_loading(&self) -> bool {
        let is_worker_pending = self.replacement.is_some() && self.pending_reload.is_some();
        self.worker.get().map_or(is_worker_pending, Worker::is_loading)
    }

    /// Reloads without executing another binary.
    fn reload_files(&mut self) {
        // A client that requests a reload from now on may have changed a file that was already read, so it waits for
        // the next one.
        let (waiting, is_hard) = {
            let mut cli_state = master_cli::lock(&self.cli_state);
            cli_state.start_reload();
            (std::mem::take(&mut cli_state.waiting), std::mem::take(&mut cli_state.is_hard))
        };
        let kind = if is_hard { ReloadKind::Hard } else { ReloadKind::Normal };
        let result = self.load_new_configuration(kind);
        if let Err(error) = &result {
            log::error!("{error}; the running configuration stays active");
        }
        // Rebind the master CLI, in case a socket file was removed.
        if let Err(error) =
            master_cli::listen(&self.options.master_api, &mut self.cli_listeners, &self.cli_state)
        {
            log::warn!("-S: {error}");
        }
        // Release the memory used for parsing: the worker now needs as much, in addition to its old configuration.
        sys::memory::release_unused();
        {
            let mut cli_state = master_cli::lock(&self.cli_state);
            let counts = &mut cli_state.reloads;
            *counts = (counts.0 + 1, if result.is_ok() { 0 } else { counts.1 + 1 });
            match &result {
                Ok(()) => cli_state.unconfirmed.extend(waiting),
                Err(error) => cli_state.respond(waiting, Err(error)),
            }
        }
        if let Err(error) = result {
            self.report_refusal(error);
        }
    }

    /// Reports a refused reload to the journal, the worker (for its clients) and the service manager.
    fn report_refusal(&mut self, reason: String) {
        self.record_refusal(reason);
        notify_reload_failed();
    }

    /// Reports a refused reload to the journal and the worker.
    fn record_refusal(&mut self, reason: String) {
        if let Some(worker) = self.worker.get() {
            messages::send_refusal(&reason, &worker.child.channel);
        }
        self.refusal = Some(reason.clone());
        self.journal.reload_refused(reason);
    }

    fn load_new_configuration(&mut self, kind: ReloadKind) -> Result<(), String> {
        let prepared = self.reread(None)?;
        let confinement = self.generation.confinement.next(&prepared.0.config);
        if let Some(error) = confinement.start_error() {
            let text = format!("cannot start a new worker: {error}");
            if confinement != self.generation.confinement {
                prepared.2.restore_permissions(&self.listeners);
                return Err(text);
            }
            // The active configuration has the same problem, and the reload may bring new certificates.
            log::warn!("{text}");
        }
        let settings = MasterSettings::of(&prepared.0.config);
        self.switch_generation(prepared, kind)?.settings = Some(settings);
        Ok(())
    }

    /// Loads the files, or a `refreshed` record.
    fn reread(&mut self, refreshed: Option<&Record>) -> Result<Prepared, String> {
        if let Some(directory) = &self.options.directory {
            // `-C`: a deployment may have replaced the directory.
            std::env::set_current_dir(self.directory.join(directory)).map_err(|error| {
                format!("Could not change to directory {} : {error}", directory.display())
            })?;
        }
        let started_at = self.events.now();
        let prepared = prepare_within_limit(&self.options, refreshed, &self.listeners);
        self.read_duration = self.events.now() - started_at;
        prepared
    }

    /// Makes this configuration the current one, and sends it to the worker.
    fn switch_generation(
        &mut self,
        prepared: Prepared,
        kind: ReloadKind,
    ) -> Result<&mut PendingReload, String> {
        let is_refresh = kind == ReloadKind::Refresh;
        let (loaded, record, listeners) = prepared;
        let mut generation = Generation::new(self.options.clone(), record, &listeners);
        generation.is_refresh = is_refresh;
        generation.confinement = self.generation.confinement.next(&loaded.config);
        self.writable_paths.add(&loaded.config);
        self.start_replacement(&loaded.config, kind);
        // Under a limit, which a cgroup shares, the master frees its memory before the worker takes as much. Otherwise
        // the worker need not wait for that, or for the comparison of the files.
        let worker_memory = loaded.worker_memory;
        if let Some(bytes) = worker_memory {
            generation.memory = bytes;
            drop(loaded);
            let before = self.generation.record.configuration(&self.options.files);
            self.journal.reload_sent(&self.options, &before, &generation.record);
            sys::memory::release_unused();
        }
        if let Some(worker) = self.worker.get_mut() {
            let now = self.events.now();
            // A worker whose channel stays full is hung, and is replaced like any other that does not respond.
            if let Err(error) = generation.send(&listeners, &self.listeners, &worker.child.channel)
                && error.kind() != io::ErrorKind::TimedOut
            {
                return Err(format!("the worker does not respond: {error}"));
            }
            worker.state = WorkerState::Loading(Some(HangTimer::start(now)));
            worker.is_reloaded |= !is_refresh;
        }
        let last = std::mem::replace(&mut self.generation, generation);
        let bound = std::mem::replace(&mut self.listeners, listeners);
        if worker_memory.is_none() {
            let before = last.record.configuration(&self.options.files);
            self.journal.reload_sent(&self.options, &before, &self.generation.record);
        }
        Ok(self.pending_reload.get_or_insert(PendingReload {
            previous: last,
            previous_listeners: bound,
            settings: None,
        }))
    }
}

/// Worker replacement: a reload that starts a new worker, as HAProxy always does. The old worker serves until the new one
/// is ready.
///
/// This is needed when scripts open files or run commands while loading (the running worker has dropped privileges and
/// is in its `chroot`), when the worker hangs, when its [`Confinement`] changes, or when the configuration requests it.
impl Master {
    /// Whether this configuration requests a new worker, or the running worker could not load it as the master did.
    fn needs_replacement(&self, config: &Config, kind: ReloadKind) -> bool {
        kind == ReloadKind::Hard
            || config.global.new_worker_on_reload
            || self.replacement_reason(config).is_some()
    }

    /// Why the running worker cannot take this configuration.
    fn replacement_reason(&self, config: &Config) -> Option<&'static str> {
        let confinement = self.generation.confinement.next(config);
        if confinement != self.generation.confinement {
            return Some("privileges, chroot, threads or namespaces changed");
        }
        let uses_system = config.global.scripts.as_ref().is_some_and(|it| it.have_used_system());
        (uses_system && confinement.hides_files())
            .then_some("a Lua script opens files or runs commands while loading")
    }

    /// Demotes the running worker, if this configuration needs a new one.
    fn start_replacement(&mut self, config: &Config, kind: ReloadKind) {
        if self.needs_replacement(config, kind) && self.worker.get().is_some() {
            if let Some(reason) =
                self.replacement_reason(config).filter(|_| !config.global.new_worker_on_reload)
            {
                log::info!("{reason}: starting a new worker");
            }
            self.demote_worker(kind);
        }
    }

    /// Starts a new worker for the configuration that the running one cannot load.
    fn replace_hung_worker(&mut self, symptom: &str) {
        let Some(worker) = self.worker.get().filter(|_| !self.is_stopping()) else { return };
        log::error!("worker {} {symptom}: starting a new worker", worker.child.pid());
        self.demote_worker(ReloadKind::Normal);
    }

    /// When [`Self::handle_hung_workers`] is due.
    fn hang_timeout(&self) -> Option<u64> {
        let timers = self.workers().filter_map(Worker::hang_timer);
        timers.map(HangTimer::poll_timeout).min()
    }

    /// Kills or replaces workers that have not responded to a reload in time.
    fn handle_hung_workers(&mut self) {
        let now = self.events.now();
        for worker in self.worker.get_mut().into_iter().chain(&mut self.old_workers) {
            if let WorkerState::Loading(Some(timer)) = &mut worker.state {
                timer.tick(now);
            }
        }
        let is_hung = |it: &Worker| {
            it.hang_timer().is_some_and(|timer| timer.has_expired(self.read_duration))
        };
        if let Some(index) = self.old_workers.iter().position(is_hung) {
            let old_worker = &mut self.old_workers[index];
            old_worker.set_hang_timer(None);
            // A hung worker handles no signals either, and its other threads may keep accepting clients.
            if matches!(old_worker.child.channel.receive(), Ok(Incoming::Empty)) {
                kill(old_worker);
            }
        } else if self.awaited_worker().is_some_and(is_hung) {
            match (&self.replacement, self.worker.get_mut()) {
                (Some(_), Some(new)) => kill(new),
                _ => self.replace_hung_worker("does not respond"),
            }
        }
    }

    /// The worker whose response to a reload is limited in time. A new worker has no limit unless the next reload waits
    /// for it.
    fn awaited_worker(&self) -> Option<&Worker> {
        let is_urgent = self.replacement.is_none() || self.is_reload_due;
        self.worker
            .get()
            .filter(|_| self.pending_reload.is_some() && !self.is_stopping() && is_urgent)
    }

    /// Makes the current worker the first former one. It keeps serving until a new worker does.
    fn demote_worker(&mut self, kind: ReloadKind) {
        let Some(mut worker) = self.worker.take_if(|_| true) else { return };
        worker.set_hang_timer(None);
        let _ = self.events.deregister(&worker.child.channel);
        let _ = self.events.deregister(&worker.requests);
        let (pid, is_hard) = (worker.child.pid(), kind == ReloadKind::Hard);
        self.replacement = Some(Replacement {
            pid,
            is_hard,
            tracking_socket: crate::tracking_socket::unpublished(),
        });
        self.old_workers.insert(0, worker);
    }

    /// Stops the old worker gracefully, now that the new one serves.
    fn complete_replacement(&mut self) {
        let Some(Replacement { pid, is_hard, tracking_socket }) = self.replacement.take() else {
            return;
        };
        // The new worker does not listen on the old tracking socket. If it has none, it gets one as soon as that can be
        // created.
        let old = self.tracking_socket.take();
        match tracking_socket.map(|new| new.publish_over(old)).transpose() {
            Ok(published) => self.tracking_socket = published,
            Err(error) => log::error!("track_proxy cannot monitor this proxy: {error}"),
        }
        // If the master is stopping, it has already signalled the old worker.
        let old =
            self.old_workers.first().filter(|it| it.child.pid() == pid && !self.is_stopping());
        if let Some(old) = old {
            self.stop_old_worker(old);
            self.old_workers[0].set_hang_timer(Some(HangTimer::start(self.events.now())));
        }
        for old in self.old_workers.iter().filter(|_| is_hard) {
            log::warn!("hard-reload: closing the connections of worker {}", old.child.pid());
            let _ = old.child.process.signal(Signal::Terminate.number());
        }
    }

    /// Stops a former worker: after its last client, or at once if it has exceeded `mworker-max-reloads`.
    fn stop_old_worker(&self, old: &Worker) {
        let mut signal = Signal::DumpData;
        if self.is_overdue(old) {
            let pid = old.child.pid();
            log::warn!("worker {pid} exceeded mworker-max-reloads: closing its connections");
            signal = Signal::Terminate;
        }
        // Registering fails if an earlier call has already done it.
        let _ = self.events.register(&old.requests, OLD_WORKER_REQUEST, Interest::Readable);
        let _ = old.signal(signal);
    }

    /// Binds the sockets with which former workers serve their last UDP and QUIC clients.
    fn handle_old_worker_requests(&self) {
        let (writable_paths, replaced) =
            (self.writable_paths.without_files(), self.replacement.as_ref().map(|it| it.pid));
        for old_worker in self.old_workers.iter().filter(|it| Some(it.child.pid()) != replaced) {
            if !writable_paths.serve(&old_worker.requests, &mut Vec::new()) {
                let _ = self.events.deregister(&old_worker.requests);
            }
        }
    }

    /// Stops former workers that have outlived too many reloads. [`Self::complete_replacement`] stops the one being
    /// replaced.
    fn stop_overdue(&self) {
        let replaced = self.replacement.as_ref().map(|it| it.pid);
        let others = self.old_workers.iter().filter(|it| Some(it.child.pid()) != replaced);
        others.filter(|it| self.is_overdue(it)).for_each(|it| self.stop_old_worker(it));
    }

    fn is_overdue(&self, old: &Worker) -> bool {
        let outlived = master_cli::lock(&self.cli_state).outlived(old.child.pid());
        self.max_reloads.is_some_and(|max| outlived > max)
    }

    /// Handles a new worker that exited before it served. Returns whether the old one is current again.
    fn cancel_replacement(&mut self) -> bool {
        let Some(replacement) = self.replacement.take() else { return false };
        match self.old_workers.first().filter(|it| it.child.pid() == replacement.pid) {
            // The old worker may still apply the abandoned configuration, so the next worker replaces it.
            Some(old) if old.is_loading() => self.replacement = Some(replacement),
            Some(_) => return self.reinstate_old_worker(),
            None => {}
        }
        false
    }
}

/// File refresh for a worker that replaces a dead one. Since the last reload, certificates, maps and lists may have been
/// updated on disk and through the old worker's runtime API. A thread reads them, because the disk or file server may hang.
impl Master {
    /// Refreshes the files before a worker starts: the waiting clients must not meet an outdated certificate or CRL.
    fn refresh_before_start(&mut self) {
        self.start_refresh();
        match self.receive_refresh(READ_TIMEOUT) {
            Some(record) if record.has_same_files(&self.generation.record) => {
                self.needs_refresh = false;
            }
            Some(record) => self.send_refreshed_files(&record),
            None => {
                log::warn!("timed out reading the files: the new worker will receive them later");
            }
        }
    }

    /// Starts a thread that rereads the files, unless one is still running.
    fn start_refresh(&mut self) {
        self.refresh =
            self.refresh.take().filter(|it| matches!(it.try_recv(), Err(TryRecvError::Empty)));
        if self.refresh.is_some() {
            return;
        }
        let active = self.active_generation();
        let config_paths = self.options.files.clone();
        let mut record = active.record.without_auxiliary_files(&config_paths);
        let directory = self.options.directory.as_ref().map(|it| self.directory.join(it));
        let (done, refresh) = channel();
        let reader = std::thread::Builder::new().name("files".to_owned()).spawn(move || {
            let started_at = Instant::now();
            if let Some(directory) = directory {
                // `-C`: a deployment may have replaced the directory.
                let _ = std::env::set_current_dir(directory);
            }
            record.refresh(&config_paths);
            // If a read hung, the files that were read before it may be hours old.
            if started_at.elapsed() > READ_TIMEOUT {
                record.refresh(&config_paths);
            }
            let _ = done.send(record);
        });
        match reader {
            Ok(_) => self.refresh = Some(refresh),
            Err(error) => log::error!("cannot start a thread to read files: {error}"),
        }
    }

    /// When [`Self::advance_refresh`] is due.
    fn refresh_timeout(&self) -> Option<u64> {
        self.refresh.as_ref().map(|_| self.events.now() + REFRESH_POLL_INTERVAL)
    }

    /// Sends files that arrived late to the worker, unless it is loading a configuration.
    fn advance_refresh(&mut self) {
        let is_serving = self.worker.get().is_some_and(|it| !it.is_loading());
        if !is_serving || self.upgrading.is_some() || self.is_stopping() {
            return;
        }
        let Some(record) = self.receive_refresh(Duration::ZERO) else { return };
        if !record.has_same_files(&self.generation.record) {
            self.send_refreshed_files(&record);
        }
        drop(record);
        sys::memory::release_unused();
    }

    /// The refresh thread's result, if it arrives within `timeout`.
    fn receive_refresh(&mut self, timeout: Duration) -> Option<Record> {
        let result = self.refresh.as_ref()?.recv_timeout(timeout);
        if !matches!(result, Err(RecvTimeoutError::Timeout)) {
            self.refresh = None;
        }
        result.ok()
    }

    fn send_refreshed_files(&mut self, record: &Record) {
        log::info!("files have changed since the last reload: sending them to the new worker");
        if let Err(error) = self
            .reread(Some(record))
            .and_then(|it| self.switch_generation(it, ReloadKind::Refresh).map(drop))
        {
            log::error!("{error}; the worker keeps the files from the last reload");
        }
    }
}

/// Like [`prepare`], for the files or a `refreshed` record, unless they do not fit into the memory limit.
fn prepare_within_limit(
    options: &Options,
    refreshed: Option<&Record>,
    bound: &Listeners,
) -> Result<Prepared, String> {
    let trial =
        Trial::run(options, refreshed).map_err(|error| format!("Loading failure! {error}"))?;
    let mut prepared = match trial.as_ref().map(|it| &it.record).or(refreshed) {
        Some(record) => prepare(
            options,
            Recorder::new(Refreshed { record, config_paths: &options.files }),
            bound,
        ),
        None => prepare(options, Recorder::default(), bound),
    }?;
    prepared.0.worker_memory = trial.map(|it| it.worker_memory);
    Ok(prepared)
}

/// Reads the configuration through `recorder`, and binds the addresses that are not in `bound` yet.
///
/// # Errors
/// The reason for refusing the reload.
fn prepare(
    options: &Options,
    recorder: Recorder<impl Environment>,
    bound: &Listeners,
) -> Result<Prepared, String> {
    let loaded = sys::panics::contained(|| loading::read_config(options, &recorder))
        .unwrap_or_else(Err)
        .map_err(|error| format!("Loading failure! {error}"))?;
    // A file without listeners is more likely truncated than intended.
    if !loaded.config.listens() && bound.iter().next().is_some() {
        return Err("Loading failure! There is nothing to listen on".to_owned());
    }
    let virtual_ips = VirtualIps::new(options);
    let expected = |address| virtual_ips.is_virtual_ip(address);
    let listeners = listen::bind_again(&loaded.config, bound, &expected).map_err(|errors| {
        errors.iter().map(|it| virtual_ips.explain(it)).collect::<Vec<_>>().join("; ")
    })?;
    Ok((loaded, recorder.into_record(), listeners))
}

/// Notifies the service manager that a reload was refused.
fn notify_reload_failed() {
    process::systemd::ready_with_status(
        "the last reload failed: the previous configuration is still in use",
    );
}

fn log_upgrade_error(reason: &str) {
    log::error!("{reason}; version {} keeps running", env!("CARGO_PKG_VERSION"));
}

fn kill(worker: &mut Worker) {
    log::error!("worker {} is hung: killing it", worker.child.pid());
    worker.set_hang_timer(None);
    let _ = worker.child.kill();
}
