//! A role and its process: configuration, state store and pid file, and when it is started,
//! restarted or killed.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use control::supervisor::{Address, Death, ToRole};
use keepalived_conf::model::Model;
use process::restart::{Policy, Restarts};
use sys::event_loop::{EventLoop, Interest};
use sys::pidfile::{PidFile, PidFileError};

use super::kind::{Kind, Sign};
use super::role_child::Process;
use super::settings::Paths;
use super::sockets::Sockets;

/// The name of a state store. Other versions know a running daemon by it.
pub(super) const STORE: &str = "standfast-state";
/// Number and interval of attempts to lock a pid file.
const PID_FILE_TRIES: u32 = 50;
const PID_FILE_PAUSE: Duration = Duration::from_millis(200);
/// Interval of attempts to write a pid while the disk is full.
pub(super) const PID_FILE_AGAIN: Duration = Duration::from_secs(5);
/// Interval for looking whether a process is dying. It is the only reason for an idle supervisor to wake up.
const LOOK: Duration = Duration::from_secs(5);
/// The same while its end is awaited: at a stop, these waits add up.
const LOOK_FOR_END: Duration = Duration::from_millis(250);
/// The first and the longest pause before clients are awaited again. Each failure is logged.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(1000);

/// Creates a role's part of a configuration.
///
/// # Errors
/// Out of descriptors or memory.
pub(super) fn share(model: &Model, kind: Kind) -> io::Result<File> {
    sys::memfd::sealed_by("standfast-config", |to| (kind.share)(model, to))
}

/// A role, whether it runs or not.
pub(super) struct Role {
    pub(super) kind: Kind,
    /// Its part of the configuration.
    pub(super) configuration: File,
    /// The configuration that its state belongs to, until it has applied the latest.
    pub(super) applied: Option<File>,
    /// Its process was started with that one, and has yet to apply the latest.
    pub(super) catches_up: bool,
    /// The addresses that it listens on.
    pub(super) addresses: Vec<Address>,
    pub(super) sockets: Sockets,
    /// The pause after the next failure to await clients.
    listen_pause: Duration,
    /// Its saved state, for restarts.
    pub(super) store: File,
    pub(super) process: Option<Process>,
    pid_file: Option<PidFile>,
    /// Time of the next attempt to lock the pid file, and the remaining number: after a killed
    /// supervisor, its role holds it briefly.
    pid_file_at: Option<u64>,
    pid_file_tries: u32,
    pub(super) restarts: Restarts,
    /// When it is to be started.
    pub(super) start_at: Option<u64>,
    /// Deadline for the first start to wait for a role of a killed supervisor.
    pub(super) waits_until: Option<u64>,
    /// When a stopping process is killed.
    pub(super) kill_at: Option<u64>,
    /// Whether it is applying a new configuration.
    pub(super) taking_over: bool,
    /// It is no longer needed, and was told to stop while the daemon continues.
    pub(super) retiring: bool,
    /// Its process stops, and has taken its addresses away already.
    pub(super) withdrawn: bool,
    /// Its process only removes what an earlier one left in the kernel.
    pub(super) cleaning: bool,
    /// Whether it has been ready since it was first needed.
    pub(super) ready: bool,
    /// It reported that it cannot work here.
    pub(super) hopeless: bool,
    /// Its process belongs to the program before this one, and was killed to be replaced.
    pub(super) outdated: bool,
    /// Its state is that of a process of the program before.
    pub(super) continues: bool,
    /// Its last process crashed or was replaced, and may have left objects in the kernel.
    pub(super) died: bool,
    /// How and when, for the journal of the next one.
    pub(super) death: Option<Death>,
    /// Why a reload was refused, until a process of this role has noted it.
    refused: Option<String>,
    /// Its status text for the service manager.
    pub(super) status: String,
}

impl Role {
    /// Creates a role without a process.
    ///
    /// # Errors
    /// Out of descriptors or memory.
    pub(super) fn new(kind: Kind, model: &Model, paths: &Paths) -> io::Result<Self> {
        Ok(Self {
            kind,
            configuration: share(model, kind)?,
            applied: None,
            catches_up: false,
            addresses: (kind.listens)(model, paths),
            sockets: Sockets::default(),
            listen_pause: FIRST_PAUSE,
            store: sys::memfd::create(STORE)?,
            process: None,
            pid_file: None,
            pid_file_at: None,
            pid_file_tries: 0,
            restarts: new_restarts(kind),
            start_at: None,
            waits_until: None,
            kill_at: None,
            taking_over: false,
            retiring: false,
            withdrawn: false,
            cleaning: false,
            ready: false,
            hopeless: false,
            outdated: false,
            continues: false,
            died: false,
            death: None,
            refused: None,
            status: String::new(),
        })
    }

    /// Goes on with what the program before this one left: its state, and its process, which another
    /// one replaces at once.
    pub(super) fn take_over(&mut self, store: File, mut process: Option<Process>, now: u64) {
        // One that had no work has its first start when a reload brings some.
        self.continues = process.is_some() || store.metadata().is_ok_and(|it| it.len() > 0);
        // Until the next process runs, a stop has to clean up.
        self.died = self.continues && !self.kind.is_on_demand;
        self.store = store;
        // The old process is the last one that holds its interfaces. Its sockets are free when it is gone.
        let interfaces = self.addresses.iter().filter(|it| matches!(it, Address::Interface(_)));
        let interfaces: Vec<Address> = interfaces.cloned().collect();
        self.sockets = self.sockets.changed_to(&interfaces, None);
        self.outdated = process.is_some();
        if let Some(process) = &mut process {
            process.kill(now);
        }
        self.process = process;
    }

    /// Sets its latest configuration.
    pub(super) fn configure(&mut self, configuration: File) {
        self.refused = None;
        let last = std::mem::replace(&mut self.configuration, configuration);
        if self.kind.needs_its_configuration && (self.runs() || self.died) {
            self.applied.get_or_insert(last);
        }
    }

    /// The configuration for its next process.
    pub(super) fn first_configuration(&self) -> &File {
        self.applied.as_ref().unwrap_or(&self.configuration)
    }

    /// It has applied the latest configuration, or has no state any more.
    pub(super) fn is_up_to_date(&mut self) {
        (self.applied, self.catches_up) = (None, false);
    }

    /// Binds the sockets that its configuration needs, and closes others. Members of `group` may
    /// connect to unix sockets.
    pub(super) fn listen(&mut self, group: Option<u32>) {
        self.sockets = self.sockets.changed_to(&self.addresses, group);
    }

    /// Has the event loop tell when a first client connects, or schedules another attempt.
    pub(super) fn await_client(&mut self, events: &EventLoop) {
        // Not for a port: we would take it from its owner while that restarts.
        let mut files = self.addresses.iter().filter(|it| matches!(it, Address::Unix(_)));
        let mut has_failed = files.any(|it| !self.sockets.has(it));
        let token = self.kind.token(Sign::Client);
        for socket in self.sockets.iter() {
            if let Err(error) = events.register(socket, token, Interest::Readable) {
                log::error!("cannot start the {} role on demand: {error}", self.kind.word);
                has_failed = true;
            }
        }
        let pause = self.listen_pause;
        self.start_at = has_failed.then(|| events.now() + pause.as_nanos() as u64);
        self.listen_pause = if has_failed { (2 * pause).min(LONGEST_PAUSE) } else { FIRST_PAUSE };
    }

    /// Leaves the clients to its process, or ends the waiting before other sockets are bound.
    pub(super) fn ignore_clients(&self, events: &EventLoop) {
        for socket in self.sockets.iter() {
            let _ = events.deregister(socket);
        }
    }

    /// Whether it has a process.
    pub(super) fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Registers its new process.
    pub(super) fn set_process(&mut self, process: Process, pid_file: Option<&Path>, now: u64) {
        let id = process.id();
        // One that comes and goes with its clients is not worth a line each time.
        let level = if self.kind.is_on_demand { log::Level::Debug } else { log::Level::Info };
        log::log!(level, "Starting {} child process, pid={id}", self.kind.child_name);
        self.process = Some(process);
        self.tell_refusal();
        self.pid_file_tries = PID_FILE_TRIES;
        self.write_pid(pid_file, now);
        self.start_at = None;
        self.died = false;
        self.death = None;
        self.hopeless = false;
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
                Err(PidFileError::Running(_)) if self.pid_file_tries > 0 => {
                    self.pid_file_tries -= 1;
                    self.pid_file_at = Some(now + PID_FILE_PAUSE.as_nanos() as u64);
                }
                Err(error) => log::warn!("pid file {}: {error}", path.display()),
            },
        }
        self.complete_pid_file(now);
    }

    /// Writes the pid if the disk was full.
    fn complete_pid_file(&mut self, now: u64) {
        if self.pid_file.as_mut().is_some_and(|file| !file.complete()) {
            self.pid_file_at = Some(now + PID_FILE_AGAIN.as_nanos() as u64);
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

    /// When [`Self::handle_timeout`], a start or a look at its process is due.
    pub(super) fn poll_timeout(&self, now: u64) -> Option<u64> {
        let pause = if self.kill_at.is_some() { LOOK_FOR_END } else { LOOK };
        let look = now + pause.as_nanos() as u64;
        let look = self.process.as_ref().and_then(|process| process.poll_timeout(look));
        let flush = self.process.as_ref().and_then(|process| process.flush_at(now));
        [self.start_at, self.kill_at, look, flush, self.pid_file_at].into_iter().flatten().min()
    }

    /// Sends a message to its process, if it has one.
    pub(super) fn tell(&self, what: &ToRole) {
        if let Some(process) = &self.process
            && let Err(error) = process.tell(what)
        {
            // The end of a process has a message of its own, unless it was planned.
            let has_ended =
                matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset);
            let level = if has_ended { log::Level::Debug } else { log::Level::Warn };
            log::log!(level, "cannot send a message to the {} role: {error}", self.kind.word);
        }
    }

    /// Tells its process the state of a BFD session.
    pub(super) fn tell_session(&mut self, name: &str, up: bool) {
        if let Some(process) = &mut self.process {
            process.tell_session(name, up);
        }
    }

    /// Tells its process why a reload was refused. If that one dies before it has noted it, the next one learns
    /// it.
    pub(super) fn refuse(&mut self, reason: String) {
        self.refused = Some(reason);
        self.tell_refusal();
    }

    fn tell_refusal(&mut self) {
        if let (Some(reason), Some(process)) = (&self.refused, &self.process) {
            // The end of one that does not listen is about to be reported.
            let _ = process.tell(&ToRole::ReloadRefused { reason: reason.clone() });
        }
        if self.kind.is_on_demand {
            self.refused = None;
        }
    }

    /// Its process has noted why a reload was refused.
    pub(super) fn refusal_is_noted(&mut self) {
        self.refused = None;
    }

    /// Tells its process to stop, and sets the timeout.
    pub(super) fn stop(&mut self, timeout: Duration, events: &EventLoop) {
        self.start_at = None;
        if self.process.is_none() || self.cleaning {
            return;
        }
        // A process that cannot work here exits by itself, and may have ended already.
        if !self.hopeless {
            self.tell(&ToRole::Stop);
        }
        self.kill_at = Some(events.now() + timeout.as_nanos() as u64);
    }

    /// Kills its process if the timeout has passed.
    fn kill_if_due(&mut self, now: u64) {
        if self.kill_at.is_none_or(|at| at > now) {
            return;
        }
        self.kill_at = None;
        if let Some(process) = &mut self.process {
            log::error!("the {} role did not stop in time; killing it", self.kind.word);
            process.kill(now);
        }
    }

    /// Resets it after a planned stop while the daemon continues.
    pub(super) fn rest(&mut self) {
        self.pid_file = None;
        self.sockets = Sockets::default();
        self.forget_state();
        self.restarts = new_restarts(self.kind);
        self.retiring = false;
        self.continues = false;
        self.ready = false;
        self.status.clear();
    }

    /// Its next process does not go on with the state of the last one.
    pub(super) fn forget_state(&mut self) {
        if let Err(error) = self.store.set_len(0) {
            log::warn!("cannot clear the state store of the {} role: {error}", self.kind.word);
        }
        self.is_up_to_date();
    }

    /// Removes the pid file.
    pub(super) fn forget_pid(&mut self) {
        self.pid_file = None;
    }
}

/// An empty restart history with the policy of this kind of role.
fn new_restarts(kind: Kind) -> Restarts {
    Restarts::new(if kind.is_essential { Policy::EssentialRole } else { Policy::OptionalRole })
}
