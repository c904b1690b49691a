//! The supervisor: reads the configuration, starts the roles, restarts crashed ones with their saved state, and
//! forwards reloads and signals. It has no other tasks, and no threads once the startup script has finished.
//!
//! ```text
//!   signals ──────────────┐                 ┌──channel──► a role (the same binary, executed again)
//!   roles' messages ──────┼─► Supervisor ───┤  memfds: launch options, the role's part of the model
//!   role exits (pidfds) ──┘                 └─ memfd: state store, kept across restarts of the role
//! ```
//!
//! | task | module |
//! |---|---|
//! | startup, event loop, signals, shutdown | this one |
//! | starting, restarting and stopping roles; their messages | `roles` |
//! | one role's process, state store and pid file | `role`, `role_child` |
//! | the properties of each role | `role_table` |
//! | the roles' listening sockets | `sockets` |
//! | scheduled reloads | `schedule` |
//! | restart backoff | [`process::restart`] |
//! | reloads | `reload`, `settings` |
//! | whether a reload of other files would be refused | `preflight` |
//! | looking up users, scripts and keys | `queries` |
//! | requests that roles make for their clients | `requests` |
//! | `standfast upgrade` | `upgrade` |
//! | the roles' journals | `journals` |

mod bfd_states;
mod comparer;
mod core_pattern;
mod journals;
mod preflight;
pub mod queries;
mod reload;
pub(crate) mod requests;
mod role;
mod role_child;
pub(crate) mod role_table;
mod roles;
mod schedule;
pub(crate) mod settings;
mod sockets;
mod starting_proxies;
mod startup;
pub mod upgrade;

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

pub use comparer::COMPARER_WORD;
use control::Timestamp;
use control::daemon::{ChangedSettings, ConfigurationFile};
use control::supervisor::{Dump, LogOptions, Reason, ToRole};
use core_pattern::CorePattern;
use keepalived_conf::model::Model;
pub use preflight::reload_refusal;
use queries::{Lookups, QUERY_DONE};
pub use reload::missing;
use requests::ReloadState;
use role::{PID_WRITE_INTERVAL, Role};
use role_table::RoleKind;
use schedule::{RELOAD_TIME, Schedule};
use settings::{Paths, PidFiles, Settings};
use starting_proxies::STARTING_PROXY;
use startup::PendingSignal;
use sys::clock::Clock;
use sys::daemon::Starting;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::pidfile::{PidFile, PidFileError};
use sys::signals::{Signal, Signals};
use upgrade::{Predecessor, Upgrading};

use crate::options::Options;
use crate::reading::{self, LoadedConfig};

const SIGNALS: Token = Token(1);

/// How long readiness waits for roles that are not essential: virtual IPs must not wait for IPVS tables.
const OPTIONAL_ROLES_TIMEOUT: Duration = Duration::from_secs(5);

/// The program that this daemon replaces.
const KEEPALIVED: &str = "keepalived";

/// The default process name: `keepalived`, or the name of the symlink through which it was started as such.
fn process_name() -> String {
    let name = process::name::name();
    if process::name::original(&name) == Some(KEEPALIVED) { name } else { KEEPALIVED.to_owned() }
}

/// Exit statuses of the daemon, as in Keepalived.
pub mod exit {
    /// A planned stop.
    pub(crate) const OK: u8 = 0;
    /// Something essential failed.
    pub const FATAL: u8 = 1;
    /// The configuration cannot be run.
    pub(crate) const CONFIG: u8 = 2;
    /// A permission is missing.
    pub(crate) const PERMISSION: u8 = 4;
    /// The configuration cannot be read.
    pub(crate) const NO_CONFIG: u8 = 6;
}

/// The parts of `standfast plan` that run in the supervisor, because they need the secrets of the active configuration.
#[derive(Clone, Copy)]
pub struct Planner {
    /// The settings that differ between the old and the new model.
    pub changed_settings: fn(&Model, &Model) -> Vec<ChangedSettings>,
    pub password_digests: fn(&[ConfigurationFile]) -> Vec<u32>,
}

/// A running daemon.
pub(crate) struct Supervisor {
    planner: Planner,
    options: Options,
    settings: Settings,
    paths: Paths,
    /// Errors that the daemon has run with since it started. They stay acceptable, because a rollback brings them back.
    accepted_errors: HashSet<String>,
    /// The accepted errors, and the [`reload::known_errors`] of the active configuration.
    known_errors: HashSet<String>,
    lookups: Lookups,
    reload_state: ReloadState,
    generation: u64,
    /// The directory in which the daemon was started.
    directory: PathBuf,
    /// The upgrade in progress.
    upgrading: Option<Upgrading>,
    /// The number of upgrades that failed after their client had received its response.
    failed_upgrades: u32,
    started: Timestamp,
    events: EventLoop,
    signals: Signals,
    /// After an upgrade, signals are not read until the roles are replaced.
    defers_signals: bool,
    roles: Vec<Role>,
    starting_proxies: Option<control::sockets::Listener>,
    /// Never read. Keeping the FIFOs open preserves unread lines when a role and its reader restart.
    fifos: Vec<File>,
    /// Whether each BFD session is up, for roles that start later.
    sessions: BTreeMap<String, bool>,
    /// Removed when the supervisor is dropped, after everything else.
    pid_file: Option<PidFile>,
    /// When to retry writing the pid, if the disk was full.
    pid_file_at: Option<u64>,
    /// Deadline of the current reload; another SIGHUP waits for its end.
    reloading: Option<u64>,
    is_reload_due: bool,
    /// `reload_file`, while it exists.
    reload_file: Option<PathBuf>,
    schedule: Schedule,
    core_pattern: Option<CorePattern>,
    /// The user or file that requested the reload, for the journal.
    reload_requester: Option<String>,
    stopping: bool,
    exit: u8,
    /// Whether readiness was reported.
    ready: bool,
    /// When readiness is reported even if optional roles are not ready.
    ready_at: u64,
    /// The foreground process that waits until the daemon is ready.
    starting: Option<Starting>,
}

/// Runs the daemon; returns its exit status.
pub fn run(mut options: Options, planner: Planner) -> u8 {
    sys::signals::defer(&[Signal::Reload, Signal::DumpData, Signal::DumpStats, Signal::DumpJson]);
    sys::limits::remember();
    let predecessor = match process::upgrade::take_handover::<Predecessor>() {
        Ok(predecessor) => predecessor,
        Err(error) => {
            start_logging(&options, "Keepalived");
            log::error!("{error}");
            return log_exit(exit::FATAL);
        }
    };
    if let Some(predecessor) = &predecessor {
        options.detail = predecessor.detail;
        options.config_id.clone_from(&predecessor.config_id);
    }
    // As in Keepalived, the id is fixed at startup, so a new host name does not select other `@ID` lines.
    options.config_id.get_or_insert_with(reading::host_id);
    let directory = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    make_paths_absolute(&mut options);
    // An upgrade keeps the active configuration. Only a reload applies changes to the files.
    let running = predecessor.as_ref().and_then(Predecessor::configuration);
    let running = running.and_then(|text| reading::read_again(text, &options));
    let mut read = match running.map_or_else(|| reading::read(&options.config, &options), Ok) {
        Ok(read) => read,
        Err(error) => {
            start_logging(&options, "Keepalived");
            log_start(&options);
            log::error!("{error}");
            if !on_console(&options) {
                eprintln!("{error}");
            }
            predecessor.iter().for_each(Predecessor::stop_roles);
            return log_exit(exit::NO_CONFIG);
        }
    };
    let mut starting = None;
    if !options.foreground {
        if predecessor.is_none() {
            match sys::daemon::daemonize() {
                Ok(daemon) => starting = Some(daemon),
                Err(error) => {
                    eprintln!("cannot run in the background: {error}");
                    return exit::FATAL;
                }
            }
        }
        // Leave the working directory, so that its file system can be unmounted.
        let _ = std::env::set_current_dir("/");
    }
    start_logging(&options, "Keepalived");
    log_start(&options);
    if let Some(predecessor) = &predecessor {
        log::info!("Upgrading from version {}; the roles keep their state", predecessor.version);
    }
    let code = match Supervisor::new(options, planner, &mut read, directory, predecessor.as_ref()) {
        Ok(mut supervisor) => {
            supervisor.starting = starting;
            supervisor.run(read)
        }
        Err(code) => {
            predecessor.iter().for_each(Predecessor::stop_roles);
            if let Some(starting) = starting {
                let _ = starting.failed(code);
            }
            code
        }
    };
    log_exit(code)
}

/// Makes the paths of the command line absolute, because the daemon runs in `/`.
fn make_paths_absolute(options: &mut Options) {
    let others = [
        &mut options.log_file,
        &mut options.pid_file,
        &mut options.vrrp_pid_file,
        &mut options.checkers_pid_file,
        &mut options.bfd_pid_file,
    ];
    for path in others.into_iter().flatten().chain([&mut options.config]) {
        if let Ok(absolute) = std::path::absolute(&*path) {
            *path = absolute;
        }
    }
}

fn log_exit(code: u8) -> u8 {
    log::info!("Stopped Standfast v{}", env!("CARGO_PKG_VERSION"));
    log::logger().flush();
    code
}

fn log_start(options: &Options) {
    log::info!("Starting Standfast v{} (replacing Keepalived)", env!("CARGO_PKG_VERSION"));
    let words: Vec<String> = std::env::args().map(|word| format!("'{word}'")).collect();
    log::info!("Command line: {}", words.join(" "));
    log::info!("Configuration file {}", options.config.display());
    for text in &options.ignored {
        log::warn!("{text}");
    }
    for word in &options.unexpected {
        log::warn!("Unexpected argument: {word}");
    }
}

/// Sets up the process's logger according to the command line.
pub(crate) fn start_logging(options: &Options, name: &str) {
    crate::logs::start(&log_options(options), name, options.detail);
}

/// Whether to log to standard error instead of syslog.
fn on_console(options: &Options) -> bool {
    options.console && options.foreground
}

fn log_options(options: &Options) -> LogOptions {
    LogOptions {
        console: on_console(options),
        file: options.log_file.clone(),
        flush: options.flush_log,
        syslog: !(options.no_syslog || on_console(options)),
        facility: options.facility,
    }
}

impl Supervisor {
    /// Prepares everything that precedes the start of the roles. On failure, logs the errors and returns the exit
    /// status.
    fn new(
        options: Options,
        planner: Planner,
        read: &mut LoadedConfig,
        directory: PathBuf,
        predecessor: Option<&Predecessor>,
    ) -> Result<Self, u8> {
        reading::log_findings(read);
        if let Some(reason) = read.refusal() {
            if read.fatal_error().is_none() {
                log::error!("{reason}");
            }
            log::error!("invalid configuration; run `standfast check` for details");
            return Err(if read.has_unreadable_file() { exit::NO_CONFIG } else { exit::CONFIG });
        }
        let settings = Settings::of(&read.model);
        let namespace = settings.namespace_with(&options).map(str::to_owned);
        let given = PidFiles {
            supervisor: options.pid_file.as_deref(),
            roles: RoleKind::all().map(|kind| (kind.pid_file)(&options).as_deref()),
        };
        let paths = Paths::new(&settings, given, namespace.as_deref());
        let fatal = |what: &str, error: &dyn std::fmt::Display| {
            log::error!("{what}: {error}");
            exit::FATAL
        };
        // Pid files are world-readable, regardless of `umask`.
        sys::fsafe::set_umask(0o022);
        let role_pid_files = RoleKind::all().into_iter().filter_map(|kind| paths.pid_of(kind));
        for parent in role_pid_files.chain([&*paths.pid]).filter_map(|file| file.parent()) {
            let _ = std::fs::create_dir_all(parent);
        }
        sys::fsafe::set_umask(settings.umask);
        startup::await_stopping_daemon(&paths.pid);
        // During an upgrade, a daemon has neither its lock nor its process name.
        let other = sys::pidfile::running_with(&paths.pid, role::STORE);
        let created = match other.filter(|_| predecessor.is_none()) {
            None => PidFile::create(&paths.pid, std::process::id()),
            other => Err(PidFileError::Running(other)),
        };
        let pid_file = match created {
            Ok(file) => Some(file),
            Err(error @ PidFileError::Running(_)) => {
                log::info!("daemon is already running ({}: {error})", paths.pid.display());
                return Err(exit::OK);
            }
            // A disk error, or any error during an upgrade, must not stop the daemon.
            Err(error) if error.is_disk_error() || predecessor.is_some() => {
                log::error!("running without pid file {}: {error}", paths.pid.display());
                None
            }
            Err(error) => {
                return Err(fatal(&format!("pid file {}", paths.pid.display()), &error));
            }
        };
        // The other daemon's own pid file may have been removed, or be elsewhere.
        let wanted =
            RoleKind::all().into_iter().filter(|&kind| settings.needs_role(&options, kind));
        // `-r` may name the same file as `-p`, which this process has locked.
        let mut wanted_pid_files =
            wanted.filter_map(|kind| paths.pid_of(kind)).filter(|it| *it != paths.pid);
        if predecessor.is_none()
            && let Some(file) = wanted_pid_files.find(|file| sys::pidfile::is_held(file))
        {
            log::info!("daemon is already running (it has locked {})", file.display());
            return Err(exit::OK);
        }
        // Scripts search for the process by this name, whatever the name of the program's file.
        sys::process::set_name(&settings.name.clone().unwrap_or_else(process_name));
        if options.core_dump
            && let Err(error) = sys::limits::allow_core_dumps()
        {
            log::warn!("cannot enable core dumps: {error}");
        }
        let earlier = predecessor.and_then(|it| it.core_pattern.clone());
        let core_pattern =
            options.core_pattern.as_ref().and_then(|pattern| CorePattern::set(pattern, earlier));
        let mut signals = Signals::block_as_keepalived().map_err(|e| fatal("signals", &e))?;
        let mut events = EventLoop::new(Clock::Monotonic).map_err(|e| fatal("event loop", &e))?;
        let defers_signals = predecessor.is_some();
        if !defers_signals {
            let registered = events.register(&signals, SIGNALS, Interest::Readable);
            registered.map_err(|error| fatal("signals", &error))?;
        }
        let ignore = options.ignore_sigint;
        let (mut lookups, mut is_reload_due) = (Lookups::default(), false);
        let mut handle_pending = |what: &str, pending: io::Result<PendingSignal>| {
            let pending = pending.map_err(|error| fatal(what, &error))?;
            is_reload_due |= pending == PendingSignal::Reload;
            if pending == PendingSignal::Stop { Err(exit::OK) } else { Ok(()) }
        };
        handle_pending(
            "event loop",
            lookups.look_up(&mut read.model, ignore, &mut events, &mut signals),
        )?;
        let mut settings = Settings::of(&read.model);
        // Enter the namespace before the startup script prepares the network for the roles. After an upgrade the
        // process is already in it, and the name may be gone or refer to another namespace.
        if let Some(name) = namespace.as_ref().filter(|_| predecessor.is_none()) {
            sys::netns::enter(name)
                .map_err(|error| fatal(&format!("network namespace {name}"), &error))?;
        }
        if let Some((script, timeout)) = settings.startup.take().filter(|_| predecessor.is_none()) {
            let pending = startup::run(script, timeout, ignore, &mut events, &mut signals);
            handle_pending("startup_script", pending)?;
            // The script may have created scripts, users and keys.
            handle_pending(
                "event loop",
                lookups.look_up(&mut read.model, ignore, &mut events, &mut signals),
            )?;
            settings = Settings::of(&read.model);
        }
        for notice in &settings.notices {
            log::error!("{notice}");
        }
        let roles: io::Result<Vec<_>> =
            RoleKind::all().into_iter().map(|kind| Role::new(kind, &read.model, &paths)).collect();
        let roles =
            roles.map_err(|error| fatal("cannot create file descriptors for the roles", &error))?;
        let ready_at = events.now() + OPTIONAL_ROLES_TIMEOUT.as_nanos() as u64;
        let mut accepted_errors = reload::first_errors(read);
        accepted_errors.extend(predecessor.iter().flat_map(|it| it.accepted_errors.clone()));
        let mut supervisor = Self {
            planner,
            options,
            settings,
            paths,
            known_errors: &reload::known_errors(read) | &accepted_errors,
            accepted_errors,
            lookups,
            reload_state: ReloadState::new(read),
            generation: predecessor.map_or(1, |predecessor| predecessor.generation + 1),
            directory,
            upgrading: None,
            failed_upgrades: 0,
            started: Timestamp::now(),
            events,
            signals,
            defers_signals,
            roles,
            starting_proxies: None,
            fifos: Vec::new(),
            sessions: BTreeMap::new(),
            pid_file,
            pid_file_at: Some(0),
            reloading: None,
            is_reload_due,
            reload_file: None,
            core_pattern,
            schedule: Schedule::default(),
            reload_requester: None,
            stopping: false,
            exit: exit::OK,
            ready: false,
            ready_at,
            starting: None,
        };
        for child in predecessor.into_iter().flat_map(Predecessor::abandoned) {
            supervisor.lookups.reap_later(child);
        }
        // Their SIGCHLD may have been missed.
        supervisor.lookups.reap();
        supervisor.remove_stale_reload_file();
        supervisor.save_configuration();
        supervisor.publish_webhooks();
        supervisor.listen_for_proxies();
        supervisor.watch_reload_time();
        // During an upgrade, the old roles still have the FIFOs open.
        supervisor.hold_fifos();
        // Kill the old console before the roles that it queries. Its clients then reconnect to the new console instead
        // of receiving an error about a missing role.
        for kind in RoleKind::all().into_iter().rev() {
            if let Some(predecessor) = predecessor {
                supervisor.take_over(predecessor, kind);
            }
            if supervisor.wants(kind) && !supervisor.role(kind).is_running() {
                supervisor.role_mut(kind).start_at = Some(0);
            }
        }
        Ok(supervisor)
    }

    /// Runs until the daemon stops.
    fn run(mut self, read: LoadedConfig) -> u8 {
        let is_active = |role: &Role| role.start_at.is_some() || role.is_running();
        if !self.roles.iter().any(|role| is_active(role) && !role.kind.is_on_demand) {
            log::warn!(
                "Warning - keepalived has no configuration to run: no vrrp_instance, static \
                 entry or virtual_server is configured, or the command line disables them"
            );
        }
        let mut started = self.start_due();
        // The roles have their data; freeing the model takes a while.
        drop(read);
        sys::memory::release_unused();
        let mut ready = Vec::new();
        loop {
            started |= self.start_due();
            self.resume_signals();
            if std::mem::take(&mut started)
                && self.reloading.is_none()
                && std::mem::take(&mut self.is_reload_due)
            {
                self.reload();
            }
            if self.stopping && !self.roles.iter().any(Role::is_running) {
                break;
            }
            let awaits_optional_roles = self.notify_ready();
            if let Err(error) = self.events.wait(self.deadline(awaits_optional_roles), &mut ready) {
                log::error!("event loop: {error}");
                self.exit = exit::FATAL;
                break;
            }
            for &token in &ready {
                match RoleKind::from_token(token) {
                    Some((kind, event)) => self.handle_role_event(kind, event),
                    None if token == SIGNALS => self.handle_signals(),
                    None if token == QUERY_DONE && self.lookups.is_query_done() => {
                        self.handle_query_results();
                    }
                    None if token == RELOAD_TIME => self.handle_reload_time_change(),
                    None if token == STARTING_PROXY => self.serve_starting_proxy(),
                    None => {}
                }
            }
            let now = self.events.now();
            self.advance_upgrade(now);
            if self.reloading.is_some_and(|at| at <= now) {
                self.handle_reload_timeout();
            }
            self.handle_query_timeouts(now);
            self.reload_if_scheduled();
            self.complete_pid_file(now);
            self.abandon_stuck_processes(now);
            for role in &mut self.roles {
                role.handle_timeout(self.paths.pid_of(role.kind), now);
            }
        }
        self.finish()
    }

    fn deadline(&self, awaits_optional_roles: bool) -> Option<u64> {
        let now = self.events.now();
        let roles = self.roles.iter().map(|role| role.poll_timeout(now));
        let ready = awaits_optional_roles.then_some(self.ready_at);
        let lookups = self.lookups.poll_timeout().filter(|_| !self.stopping);
        let upgrade = self.upgrading.as_ref().and_then(Upgrading::poll_timeout);
        let reload = self.schedule.poll_timeout(now).filter(|_| !self.stopping);
        let others = [self.reloading, ready, lookups, upgrade, reload, self.pid_file_at];
        roles.chain(others).flatten().min()
    }

    /// Retries writing the pid if the disk was full.
    fn complete_pid_file(&mut self, now: u64) {
        if self.pid_file_at.take_if(|at| *at <= now).is_some()
            && self.pid_file.as_mut().is_some_and(|file| !file.complete())
        {
            self.pid_file_at = Some(now + PID_WRITE_INTERVAL.as_nanos() as u64);
        }
    }

    /// Reports readiness to the service manager and the foreground process. Returns whether this is
    /// to be repeated at [`Self::ready_at`].
    fn notify_ready(&mut self) -> bool {
        let awaited =
            |kind: &RoleKind| self.wants(*kind) && !kind.is_on_demand && !self.role(*kind).ready;
        let awaited: Vec<RoleKind> = RoleKind::all().into_iter().filter(awaited).collect();
        if self.ready || self.stopping || awaited.iter().any(|kind| kind.is_essential) {
            return false;
        }
        if !awaited.is_empty() && self.events.now() < self.ready_at {
            return true;
        }
        self.ready = true;
        process::systemd::ready();
        if let Some(starting) = self.starting.take()
            && let Err(error) = starting.ready()
        {
            log::debug!("{error}");
        }
        sys::memory::release_unused();
        false
    }

    fn finish(mut self) -> u8 {
        process::systemd::stopping();
        for role in &mut self.roles {
            role.remove_pid_file();
        }
        if let Some((script, timeout)) = &self.settings.shutdown {
            let outcome = notify::oneshot::run(script, *timeout);
            if !outcome.is_success() {
                log::error!("shutdown_script {outcome}");
            }
        }
        if let Some(starting) = self.starting.take() {
            let _ = starting.failed(self.exit.max(exit::FATAL));
        }
        self.exit
    }

    /// Resumes reading signals after an upgrade, once each role has a new process. Only such a process can hand over at
    /// a stop, respond to a reload and write dumps.
    fn resume_signals(&mut self) {
        // Do not wait for an on-demand role: there is no timeout for its exit.
        let is_awaited = |role: &Role| role.outdated && !role.kind.is_on_demand;
        if self.defers_signals && !self.roles.iter().any(is_awaited) {
            match self.events.register(&self.signals, SIGNALS, Interest::Readable) {
                Ok(()) => self.defers_signals = false,
                Err(error) => log::error!("cannot set up signal handling: {error}"),
            }
        }
    }

    fn handle_signals(&mut self) {
        while let Ok(Some(received)) = self.signals.read() {
            let sender = || Some(sys::users::describe_process_user(received.pid, received.uid));
            match received.signal {
                Signal::Interrupt if self.options.ignore_sigint => {}
                Signal::Terminate | Signal::Interrupt => self.stop(sender()),
                Signal::Reload => {
                    self.reload_requester = sender();
                    self.reload();
                }
                Signal::DumpData => self.dump(Dump::Data),
                Signal::DumpStats => self.dump(Dump::Stats),
                Signal::ClearStats => self.dump(Dump::StatsAndClear),
                Signal::DumpJson => self.dump(Dump::Json),
                Signal::CpuLimit => log::warn!("the real-time CPU limit was reached (SIGXCPU)"),
                // The exits of roles are reported through their pidfds.
                Signal::Child => self.lookups.reap(),
                Signal::Pause
                | Signal::Resume
                | Signal::Memory
                | Signal::Alarm
                | Signal::Profile => {}
            }
        }
    }

    fn stop(&mut self, by: Option<String>) {
        if self.stopping {
            return;
        }
        log::info!("Stopping");
        let reason = Reason { by, ..Reason::default() };
        for role in &self.roles {
            role.send(&ToRole::Because(reason.clone()));
        }
        process::systemd::stopping();
        self.stop_roles();
    }

    fn dump(&self, what: Dump) {
        for role in &self.roles {
            role.send(&ToRole::Dump { what });
        }
    }
}
