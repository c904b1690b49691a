//! A role and its process: configuration, state store and pid file, and when it is started,
//! restarted or killed.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use control::supervisor::{Address, ToRole, UnplannedExit};
use keepalived_conf::model::Model;
use process::restart::{Policy, Restarts};
use sys::event_loop::{EventLoop, Interest};
use sys::pidfile::{PidFile, PidFileError};

use super::role_child::Process;
use super::role_table::{RoleEvent, RoleKind};
use super::settings::Paths;
use super::sockets::Sockets;

/// The memfd name of a state store. Other versions recognise a running daemon by it.
pub(super) const STORE: &str = "standfast-state";
/// Number and interval of attempts to lock a pid file.
const PID_LOCK_ATTEMPTS: u32 = 50;
const PID_LOCK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval of attempts to write a pid while the disk is full.
pub(super) const PID_WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for checking whether a process is exiting. It is the only reason for an idle supervisor to wake up.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The shorter interval while a process is expected to exit. At a stop, these waits add up.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The first and the maximum delay before retrying to listen for clients. Each failure is logged.
const MIN_LISTEN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_LISTEN_BACKOFF: Duration = Duration::from_secs(1000);

/// Writes a role's part of a configuration into a sealed memfd.
pub(super) fn seal_config(model: &Model, kind: RoleKind) -> io::Result<File> {
    sys::memfd::sealed_by("standfast-config", |to| (kind.write_config)(model, to))
}

/// A role, with or without a running process.
pub(super) struct Role {
    pub(super) kind: RoleKind,
    /// The role's part of the latest configuration.
    pub(super) configuration: File,
    /// The configuration that the saved state belongs to, until the role has applied the latest one.
    pub(super) applied: Option<File>,
    /// The process was started with [`Self::applied`], and has yet to apply the latest configuration.
    pub(super) is_catching_up: bool,
    /// The addresses that the supervisor listens on for the role.
    pub(super) addresses: Vec<Address>,
    pub(super) sockets: Sockets,
    /// The delay after the next failure to listen for clients.
    listen_backoff: Duration,
    /// The role's saved state, which survives restarts.
    pub(super) store: File,
    pub(super) process: Option<Process>,
    pid_file: Option<PidFile>,
    /// The time of the next attempt to lock the pid file. The role of a killed supervisor holds the lock briefly.
    pid_file_at: Option<u64>,
    pid_lock_attempts: u32,
    pub(super) restarts: Restarts,
    /// When to start a process.
    pub(super) start_at: Option<u64>,
    /// Until when the first start waits for the role of a killed supervisor.
    pub(super) predecessor_deadline: Option<u64>,
    /// When a stopping process is killed.
    pub(super) kill_at: Option<u64>,
    /// The role is applying a new configuration.
    pub(super) is_reloading: bool,
    /// The role is no longer needed, and is stopping while the daemon continues.
    pub(super) retiring: bool,
    /// The process is stopping, and has already removed its addresses.
    pub(super) withdrawn: bool,
    /// The process only removes what an earlier one left in the kernel.
    pub(super) cleaning: bool,
    /// The role has reported readiness since it was first needed.
    pub(super) ready: bool,
    /// The role has reported that it cannot run on this machine.
    pub(super) cannot_run: bool,
    /// The process belongs to the previous binary, and was killed to be replaced.
    pub(super) outdated: bool,
    /// The saved state was inherited from the previous binary.
    pub(super) is_inherited: bool,
    /// The last process crashed or was replaced, and may have left objects in the kernel.
    pub(super) died: bool,
    /// How and when the last process died, for the journal of the next one.
    pub(super) death: Option<UnplannedExit>,
    /// Why a reload was refused, until a process of this role has acknowledged it.
    refused: Option<String>,
    /// The role's status text for the service manager.
    pub(super) status: String,
}

impl Role {
    /// Creates a role without a process.
    pub(super) fn new(kind: RoleKind, model: &Model, paths: &Paths) -> io::Result<Self> {
        Ok(Self {
            kind,
            configuration: seal_config(model, kind)?,
            applied: None,
            is_catching_up: false,
            addresses: (kind.listen_addresses)(model, paths),
            sockets: Sockets::default(),
            listen_backoff: MIN_LISTEN_BACKOFF,
            store: sys::memfd::create(STORE)?,
            process: None,
            pid_file: None,
            pid_file_at: None,
            pid_lock_attempts: 0,
            restarts: new_restarts(kind),
            start_at: None,
            predecessor_deadline: None,
            kill_at: None,
            is_reloading: false,
            retiring: false,
            withdrawn: false,
            cleaning: false,
            ready: false,
            cannot_run: false,
            outdated: false,
            is_inherited: false,
            died: false,
            death: None,
            refused: None,
            status: String::new(),
        })
    }

    /// Takes over the role's state and process from the previous binary. The process is killed, and replaced at once.
    pub(super) fn take_over(&mut self, store: File, mut process: Option<Process>, now: u64) {
        // A role that never ran has its first start when a reload needs it.
        self.is_inherited = process.is_some() || store.metadata().is_ok_and(|it| it.len() > 0);
        // Until the next process runs, a stop has to clean up.
        self.died = self.is_inherited && !self.kind.is_on_demand;
        self.store = store;
        // Only the old process still holds the interfaces, so take them now. Its sockets are free once it has exited.
        let interfaces = self.addresses.iter().filter(|it| matches!(it, Address::Interface(_)));
        let interfaces: Vec<Address> = interfaces.cloned().collect();
        self.sockets = self.sockets.changed_to(&interfaces, None);
        self.outdated = process.is_some();
        if let Some(process) = &mut process {
            process.kill(now);
        }
        self.process = process;
    }

    /// Sets the latest configuration.
    pub(super) fn configure(&mut self, configuration: File) {
        self.refused = None;
        let last = std::mem::replace(&mut self.configuration, configuration);
        if self.kind.resumes_with_own_configuration && (self.is_running() || self.died) {
            self.applied.get_or_insert(last);
        }
    }

    /// The configuration with which the next process starts.
    pub(super) fn start_configuration(&self) -> &File {
        self.applied.as_ref().unwrap_or(&self.configuration)
    }

    /// Records that the role has applied the latest configuration, or has no state any more.
    pub(super) fn mark_up_to_date(&mut self) {
        (self.applied, self.is_catching_up) = (None, false);
    }

    /// Binds the sockets that the configuration needs, and closes the others. Members of `group` may connect to unix
    /// sockets.
    pub(super) fn listen(&mut self, group: Option<u32>) {
        self.sockets = self.sockets.changed_to(&self.addresses, group);
    }

    /// Registers the sockets so that the event loop reports the first client, or schedules another attempt.
    pub(super) fn await_client(&mut self, events: &EventLoop) {
        // Do not retry a TCP port: that could take it from its owner during the owner's restart.
        let mut files = self.addresses.iter().filter(|it| matches!(it, Address::Unix(_)));
        let mut has_failed = files.any(|it| !self.sockets.has(it));
        let token = self.kind.token(RoleEvent::Client);
        for socket in self.sockets.iter() {
            if let Err(error) = events.register(socket, token, Interest::Readable) {
                log::error!("cannot start the {} role on demand: {error}", self.kind.name);
                has_failed = true;
            }
        }
        let delay = self.listen_backoff;
        self.start_at = has_failed.then(|| events.now() + delay.as_nanos() as u64);
        self.listen_backoff =
            if has_failed { (2 * delay).min(MAX_LISTEN_BACKOFF) } else { MIN_LISTEN_BACKOFF };
    }

    /// Stops waiting for clients, because a process accepts them or the sockets are about to change.
    pub(super) fn ignore_clients(&self, events: &EventLoop) {
        for socket in self.sockets.iter() {
            let _ = events.deregister(socket);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Records a newly started process.
    pub(super) fn set_process(&mut self, process: Process, pid_file: Option<&Path>, now: u64) {
        let id = process.id();
        // An on-demand role starts too often for a log line each time.
        let level = if self.kind.is_on_demand { log::Level::Debug } else { log::Level::Info };
        log::log!(level, "Starting {} child process, pid={id}", self.kind.child_name);
        self.process = Some(process);
        self.send_refusal();
        self.pid_lock_attempts = PID_LOCK_ATTEMPTS;
        self.write_pid(pid_file, now);
        self.start_at = None;
        self.died = false;
        self.death = None;
        self.cannot_run = false;
        self.withdrawn = false;
    }

    /// Writes the pid file, or schedules another attempt.
    fn write_pid(&mut self, path: Option<&Path>, now: u64) {
        self.pid_file_at = None;
        let (Some(process), Some(path)) = (&self.process, path) else { return };
        match &mut self.pid_file {
            Some(file) => {
                if let Err(error) = file.set(process.id()) {
                    log::warn!("pid file {}: {error}", path.display());
                }
            }
            None => match PidFile::create(path, process.id()) {
                Ok(file) => self.pid_file = Some(file),
                Err(PidFileError::Running(_)) if self.pid_lock_attempts > 0 => {
                    self.pid_lock_attempts -= 1;
                    self.pid_file_at = Some(now + PID_LOCK_INTERVAL.as_nanos() as u64);
                }
                Err(error) => log::warn!("pid file {}: {error}", path.display()),
            },
        }
        self.complete_pid_file(now);
    }

    /// Retries writing the pid if the disk was full.
    fn complete_pid_file(&mut self, now: u64) {
        if self.pid_file.as_mut().is_some_and(|file| !file.complete()) {
            self.pid_file_at = Some(now + PID_WRITE_INTERVAL.as_nanos() as u64);
        }
    }

    /// Handles due actions other than starting.
    pub(super) fn handle_timeout(&mut self, pid_file: Option<&Path>, now: u64) {
        if self.pid_file_at.take_if(|at| *at <= now).is_some() {
            match self.pid_file {
                Some(_) => self.complete_pid_file(now),
                None => self.write_pid(pid_file, now),
            }
        }
        if let Some(process) = &mut self.process {
            process.flush();
        }
        self.kill_if_due(now);
    }

    /// When [`Self::handle_timeout`], a start or a check of the process is due.
    pub(super) fn poll_timeout(&self, now: u64) -> Option<u64> {
        let delay = if self.kill_at.is_some() { EXIT_CHECK_INTERVAL } else { CHECK_INTERVAL };
        let next_check = now + delay.as_nanos() as u64;
        let check = self.process.as_ref().and_then(|process| process.poll_timeout(next_check));
        let flush = self.process.as_ref().and_then(|process| process.flush_at(now));
        [self.start_at, self.kill_at, check, flush, self.pid_file_at].into_iter().flatten().min()
    }

    /// Sends a message to the role's process, if there is one.
    pub(super) fn send(&self, message: &ToRole) {
        if let Some(process) = &self.process
            && let Err(error) = process.send(message)
        {
            // An unplanned exit is logged separately.
            let has_ended =
                matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset);
            let level = if has_ended { log::Level::Debug } else { log::Level::Warn };
            log::log!(level, "cannot send a message to the {} role: {error}", self.kind.name);
        }
    }

    /// Sends the state of a BFD session to the role's process.
    pub(super) fn send_session_state(&mut self, name: &str, up: bool) {
        if let Some(process) = &mut self.process {
            process.send_session_state(name, up);
        }
    }

    /// Sends the reason for a refused reload. If the process dies before acknowledging it, the next one receives it.
    pub(super) fn refuse(&mut self, reason: String) {
        self.refused = Some(reason);
        self.send_refusal();
    }

    fn send_refusal(&mut self) {
        if let (Some(reason), Some(process)) = (&self.refused, &self.process) {
            // If sending fails, the exit of the process is about to be reported.
            let _ = process.send(&ToRole::ReloadRefused { reason: reason.clone() });
        }
        if self.kind.is_on_demand {
            self.refused = None;
        }
    }

    /// Records that the process has acknowledged a refused reload.
    pub(super) fn clear_refusal(&mut self) {
        self.refused = None;
    }

    /// Asks the process to stop, and sets the timeout.
    pub(super) fn stop(&mut self, timeout: Duration, events: &EventLoop) {
        self.start_at = None;
        if self.process.is_none() || self.cleaning {
            return;
        }
        // A process that cannot run exits by itself, and may already have done so.
        if !self.cannot_run {
            self.send(&ToRole::Stop);
        }
        self.kill_at = Some(events.now() + timeout.as_nanos() as u64);
    }

    /// Kills the process if the stop timeout has passed.
    fn kill_if_due(&mut self, now: u64) {
        if self.kill_at.is_none_or(|at| at > now) {
            return;
        }
        self.kill_at = None;
        if let Some(process) = &mut self.process {
            log::error!("the {} role did not stop in time; killing it", self.kind.name);
            process.kill(now);
        }
    }

    /// Resets the role after a planned stop while the daemon continues.
    pub(super) fn reset(&mut self) {
        self.pid_file = None;
        self.sockets = Sockets::default();
        self.clear_state();
        self.restarts = new_restarts(self.kind);
        self.retiring = false;
        self.is_inherited = false;
        self.ready = false;
        self.status.clear();
    }

    /// Discards the saved state, so that the next process starts without it.
    pub(super) fn clear_state(&mut self) {
        if let Err(error) = self.store.set_len(0) {
            log::warn!("cannot clear the state store of the {} role: {error}", self.kind.name);
        }
        self.mark_up_to_date();
    }

    pub(super) fn remove_pid_file(&mut self) {
        self.pid_file = None;
    }
}

/// An empty restart history with the policy of this kind of role.
fn new_restarts(kind: RoleKind) -> Restarts {
    Restarts::new(if kind.is_essential { Policy::EssentialRole } else { Policy::OptionalRole })
}
