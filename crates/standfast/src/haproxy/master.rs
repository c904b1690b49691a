//! The master (`-W`): holds the listening sockets, starts and restarts the worker, and sends it new configurations. It
//! serves no clients and keeps the privileges needed for binding.

mod upgrade;

pub(super) use upgrade::Predecessor;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::time::{Duration, Instant};

use haproxy_cfg::Environment;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::section::Program;
use proxy::listen::{self, Listeners};
use status::proxy::RELEASE_WITHIN;
use sys::channel::Incoming;
use sys::clock::Clock;
use sys::daemon::Starting;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{Signal, Signals};

use super::certificate_writer::{WorkerMessage, WritablePaths};
use super::child::{END, FILES, Wait, Worker};
use super::confinement::Confinement;
use super::history::History;
use super::orders::{self, Shared};
use super::passing::{self, Generation};
use super::programs::{self, Programs};
use super::record::{Record, Recorder, Renewed};
use super::serve::{self, HANGING, REFUSED, SERVING, STOPPING};
use super::start::{self, Paused};
use super::virtual_ips::VirtualIps;
use super::watched::WatchSocket;
use crate::cli::haproxy::Options;
use crate::process::SIGKILL;
use crate::process::restart::{Policy, Restarts};
use crate::process::upgrade::{UpgradeCheck, has_outdated_libraries};

const SIGNALS: Token = Token(1);
const PROGRAM: Token = Token(4);
/// A worker that was told to stop requests something.
const DISMISSED: Token = Token(7);
const TRIED: Token = Token(6);
/// How often we look whether the socket for `track_proxy` is still there.
const SOCKET_LOOK: u64 = 1_000_000_000;
/// Time until a terminated worker is killed: it may wait for those who depend on it first.
const KILL_TIMEOUT: u64 = 1_500_000_000 + RELEASE_WITHIN.as_nanos() as u64;
/// What came of an upgrade whose worker has never served.
const BEHIND: &str = "the new version failed to start: the old worker keeps serving";
/// How long the start of the worker waits for the files.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// After that we look so often whether they have come.
const REFRESH_POLL_INTERVAL: u64 = 100_000_000;

/// What a configuration asks of the master itself.
struct Duties {
    programs: Vec<Program>,
    outlives_programs: bool,
    max_reloads: Option<u32>,
}

impl Duties {
    fn of(config: &Config) -> Self {
        Self {
            programs: config.programs.clone(),
            outlives_programs: config.global.outlives_programs,
            max_reloads: config.global.max_reloads,
        }
    }
}

/// A configuration, what was read for it, and its sockets.
type Prepared = (start::Read, Record, Listeners);

/// How far a reload is that brings another program.
enum Upgrading {
    /// The installed program is asked whether it could run.
    Asked(UpgradeCheck),
    /// It takes over when the worker has loaded the files.
    Decided(PathBuf),
}

impl Upgrading {
    /// When [`Master::go_on_with_reload`] is due without an event.
    fn poll_timeout(&self) -> Option<u64> {
        match self {
            Self::Asked(check) => check.poll_timeout(),
            Self::Decided(_) => None,
        }
    }
}

/// A new worker has not begun to serve yet.
struct Replacement {
    /// The worker that serves meanwhile: the first of [`Master::former`], as long as it lives.
    pid: u32,
    /// `hard-reload`: no old worker ends its last requests.
    is_hard: bool,
    /// Where the new one is to be watched. Who tracks the proxy must hear both, or it takes the old one's end for a stop.
    watched: Option<WatchSocket>,
}

/// By this comes the configuration in force, with the other files as they are now.
type Renewal = Receiver<Record>;

/// The state of the master process.
struct Master {
    options: Options,
    /// The directory that we were started in.
    directory: PathBuf,
    generation: Generation,
    listeners: Listeners,
    /// The previous configuration, until the worker has answered a reload.
    before: Option<(Generation, Listeners)>,
    /// Those of the new one wait for that answer, which may be a refusal.
    next_duties: Option<Duties>,
    events: EventLoop,
    signals: Signals,
    worker: Option<Worker>,
    /// Workers before this one: the first may serve until ours does, the others end their last
    /// requests.
    former: Vec<Worker>,
    replacement: Option<Replacement>,
    /// `mworker-max-reloads`
    max_reloads: Option<u32>,
    /// When to start a worker, if none is running.
    start_at: u64,
    restarts: Restarts,
    /// The signal that stops us, and when the worker is killed.
    ending: Option<(Signal, Option<u64>)>,
    /// The foreground process that waits until we serve.
    starting: Option<Starting>,
    /// Whether a worker has served.
    has_served: bool,
    /// The worker is that of the program before: ours could not serve.
    is_behind: bool,
    /// The worker takes the place of one that died, does not serve yet, and may lack files that have changed.
    is_replaced: bool,
    /// Those files are being read.
    renewal: Option<Renewal>,
    /// Why the next worker gets the configuration before the last reload.
    undone: Option<String>,
    /// Why the last reload was refused. The worker tells it to those who ask, and so must its successor.
    refusal: Option<String>,
    /// The state for clients of the master's runtime API.
    overview: Shared,
    /// The sockets of that API.
    api: Listeners,
    /// The programs that run beside the worker.
    programs: Programs,
    /// The installed program, until it takes over.
    upgrading: Option<Upgrading>,
    /// A reload begins as soon as the one before has ended.
    is_reload_due: bool,
    /// The files are being read for a `hard-reload`.
    is_hard: bool,
    /// How long we took to read the files at the last reload.
    reading: u64,
    /// The exit status of a failed program: everything stops.
    failed: Option<u8>,
    /// `no-exit-on-failure`: nothing stops for a program, or for workers that cannot start.
    outlives_programs: bool,
    /// Files that the worker may have written: certificates by ACME.
    writable_paths: WritablePaths,
    /// Where others watch the worker. It stays when a worker dies.
    watched: Option<WatchSocket>,
    /// There was such a socket at the start, so others may depend on it. An ordinary user's proxy has none.
    is_watchable: bool,
    /// What the worker knew of its servers last: the next one goes on with that.
    states: Option<OwnedFd>,
    /// The journal.
    history: History,
}

/// Runs until the end; returns the exit status.
pub(super) fn run(
    options: Options,
    record: Record,
    listeners: Listeners,
    signals: Signals,
    starting: Option<Starting>,
    config: Config,
    (directory, predecessor, paused): (PathBuf, Option<Predecessor>, &mut Paused),
) -> u8 {
    let overview = orders::overview();
    orders::lock(&overview).reloads.0 = predecessor.as_ref().map_or(0, |it| it.reloads);
    let (mut api, is_upgrade) = (Listeners::default(), predecessor.is_some());
    let addresses = orders::to_bind(&options.master_api, is_upgrade);
    if let Err(error) = orders::listen(&addresses, &mut api, &overview) {
        log::error!("[haproxy.main()] {error}");
        // The worker of the program before would end with us.
        if predecessor.is_none() {
            return 1;
        }
    }
    let begin = || {
        let events = EventLoop::new(Clock::Monotonic)?;
        events.register(&signals, SIGNALS, Interest::Readable)?;
        io::Result::Ok(events)
    };
    let events = match begin() {
        Ok(events) => events,
        Err(error) => {
            log::error!("[haproxy.main()] {error}");
            return 1;
        }
    };
    let mut programs = Programs::default();
    let (mut former, mut states, mut undone) = (Vec::new(), None, None);
    if let Some(predecessor) = predecessor {
        states = predecessor.states();
        programs.inherit(&predecessor.programs, &events, PROGRAM);
        former = predecessor.workers(events.now());
        undone = predecessor.refusal;
    }
    for worker in former.iter().rev() {
        if let Ok(channel) = worker.child.channel.try_clone() {
            orders::lock(&overview).put_in_charge(worker.child.pid(), channel);
        }
        if let Err(error) = events.register(&worker.child.process, END, Interest::Readable) {
            log::warn!("worker {}: {error}", worker.child.pid());
        }
    }
    // The worker of the program before answers on a socket of its own, and goes on if ours cannot serve.
    let watched = if is_upgrade { WatchSocket::hidden() } else { WatchSocket::listen() };
    let mut master = Master {
        history: History::start(&options, is_upgrade),
        directory,
        former,
        replacement: None,
        max_reloads: None,
        generation: Generation::new(options.clone(), record, &listeners),
        start_at: events.now(),
        restarts: Restarts::new(Policy::ProxyWorker),
        worker: None,
        before: None,
        next_duties: None,
        ending: None,
        has_served: false,
        is_behind: false,
        is_replaced: false,
        renewal: None,
        undone,
        refusal: None,
        options,
        listeners,
        events,
        signals,
        starting,
        overview,
        api,
        programs,
        upgrading: None,
        is_reload_due: false,
        is_hard: false,
        reading: 0,
        failed: None,
        outlives_programs: false,
        writable_paths: WritablePaths::new(&config),
        is_watchable: watched.is_some() || WatchSocket::is_shown(),
        watched,
        states,
    };
    master.generation.confinement = Confinement::of(&config);
    master.take_up(&Duties::of(&config), is_upgrade);
    // Its maps and lists may take hundreds of megabytes.
    drop(config);
    sys::memory::give_back();
    let status = master.run().unwrap_or_else(|error| {
        log::error!("[haproxy.main()] {error}");
        1
    });
    if master.has_served {
        paused.forget();
    } else if let Some(worker) = &mut master.worker {
        // Its sockets have to be closed before paused processes can listen again.
        worker.child.kill_and_wait();
    }
    status
}

impl Master {
    fn run(&mut self) -> Result<u8, String> {
        let failed = |error: io::Error| error.to_string();
        let mut ready = Vec::new();
        loop {
            let now = self.events.now();
            if self.worker.is_none() && self.ending.is_none() && self.start_at <= now {
                // If a worker could not start with the new files, the next one is offered them when it serves.
                if self.is_replaced && self.before.is_none() && self.undone.is_none() {
                    self.renew_before_start();
                }
                let now = self.events.now();
                let started = self.start_worker(now);
                match started.map_err(|error| format!("cannot start a worker: {error}")) {
                    // Memory, processes or descriptors are used up, and may come back.
                    Err(error) if self.has_served => {
                        log::error!("[haproxy.main()] {error}");
                        let decision = self.restarts.spawn_failed(Duration::from_nanos(now));
                        self.start_at = now + decision.delay.as_nanos() as u64;
                        self.is_replaced |= self.before.is_none();
                    }
                    // The worker of the program before would end with us.
                    Err(error) if !self.former.is_empty() => {
                        log::error!("[haproxy.main()] {error}");
                        self.return_to_former();
                        self.stay_behind();
                    }
                    started => started?,
                }
            }
            let deadline = match (&self.worker, self.ending) {
                (None, None) => Some(self.start_at),
                (Some(_), None) => self.is_watchable.then_some(now + SOCKET_LOOK),
                (_, Some((_, kill_at))) => kill_at,
            };
            let upgrade = self.upgrading.as_ref().and_then(Upgrading::poll_timeout);
            let deadlines = [deadline, upgrade, self.silence_timeout(), self.renewal_timeout()];
            let deadline = deadlines.into_iter().flatten().min();
            let woken = self.events.wait(deadline, &mut ready).map_err(failed)?;
            for received in serve::waiting(&mut self.signals) {
                self.obey(received.signal);
            }
            self.hear_worker()?;
            if ready.contains(&FILES) {
                self.keep_files();
            }
            if ready.contains(&DISMISSED) {
                self.serve_dismissed();
            }
            self.worker.iter_mut().for_each(Worker::confirm_file);
            // Only once: a process that waits for a dead disk takes long to die.
            if let Some((_, kill_at)) = &mut self.ending
                && kill_at.take_if(|at| *at <= woken.now).is_some()
            {
                self.programs.signal(SIGKILL);
                for worker in self.worker.iter().chain(&self.former) {
                    let _ = worker.child.kill();
                }
            }
            self.reap_programs();
            self.reap_former();
            let ended = self.worker.take_if(|worker| worker.child.process.has_ended());
            if let Some(mut worker) = ended {
                orders::lock(&self.overview).forget(worker.child.pid());
                // The new configuration may be the cause.
                self.is_replaced |= self.before.is_none();
                if self.before.is_some() {
                    let reason = "the worker died during the last reload";
                    orders::confirm(&self.overview, Err(reason));
                    self.undone = Some(reason.to_owned());
                } else if worker.is_loading && self.has_served && self.replacement.is_none() {
                    // The configuration has worked before, and no other worker is serving.
                    self.restarts.load_failed();
                    crate::called::hide();
                }
                self.return_to_before();
                worker.deregister(&self.events);
                let status = worker.child.process.wait().map_err(failed)?;
                if let Some(code) = self.worker_ended(&worker, status) {
                    self.programs.signal(Signal::Terminate.number());
                    return Ok(code);
                }
            }
            self.restore_watch_socket();
            self.end_silence();
            self.go_on_with_reload();
            self.go_on_with_renewal();
            let is_alone = self.programs.is_empty() && self.former.is_empty();
            if let (None, true, Some((signal, _))) = (&self.worker, is_alone, self.ending) {
                let code = self.failed.unwrap_or_else(|| exit_code(signal));
                log::warn!("All workers exited. Exiting... ({code})");
                return Ok(code);
            }
        }
    }

    /// Without its file, the next daemon would count the proxy as down.
    fn restore_watch_socket(&mut self) {
        // A worker of the program before may not know the message, and one that relieves another brings its own socket.
        if self.is_behind || self.replacement.is_some() || self.ending.is_some() {
            return;
        }
        if let Some(worker) = self.worker.as_ref().filter(|it| !it.is_loading)
            && self.is_watchable
            && let Err(error) = WatchSocket::restore(&mut self.watched, &worker.child.channel)
        {
            // With `User=` we may not make the folder. `standfast doctor` tells of the socket.
            log::debug!("track_proxy: cannot recreate the socket: {error}");
        }
    }

    fn start_worker(&mut self, now: u64) -> io::Result<()> {
        let watched = self.replacement.as_ref().map_or(&self.watched, |it| &it.watched);
        // They are up to a second old: a server that was enabled just before a reload would be in maintenance again.
        let mut states = self
            .states
            .as_ref()
            .filter(|_| self.replacement.is_none() || self.generation.is_renewal);
        // They may be the cause. Only for the last try: a short lack of memory must not end a maintenance.
        let is_last_try = self.restarts.is_last_attempt() && self.before.is_none();
        if is_last_try && states.take().is_some() {
            log::warn!("workers keep failing to start: retrying without the saved server states");
        }
        let worker = Worker::start(watched.as_ref(), states, now)?;
        worker.register(&self.events)?;
        let (child, ours) = (&worker.child, &worker.child.channel);
        if self.has_served {
            // These have handed their tables to an earlier worker.
            self.generation.options.finish.clear();
        }
        // As with `-sf`: it is to learn the tables of `peers` from the one that serves, before its own counts hold.
        let serving =
            self.former.first().filter(|_| self.replacement.is_some() || !self.has_served);
        self.generation.options.finish.extend(serving.map(|it| it.child.pid()));
        if let Err(error) = self.generation.send(&self.listeners, &Listeners::default(), ours) {
            log::warn!("worker {}: {error}", child.pid());
            // It would wait for ever. One that has closed its channel ends by itself, and says why.
            if !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) {
                let _ = child.kill();
            }
        }
        orders::lock(&self.overview).put_in_charge(child.pid(), ours.try_clone()?);
        if self.is_behind {
            // This worker gets the program and the files that were held back.
            self.refusal = None;
        }
        (self.worker, self.is_behind) = (Some(worker), false);
        Ok(())
    }

    /// Returns the exit status if the master stops too.
    fn worker_ended(&mut self, worker: &Worker, status: ExitStatus) -> Option<u8> {
        let code = programs::code(status);
        let text = format!(
            "Current worker ({}) exited with {}",
            worker.child.pid(),
            programs::said(status)
        );
        match code {
            0 => log::warn!("{text}"),
            _ => log::error!("{text}"),
        }
        if self.ending.is_some() {
            return None;
        }
        if self.cancel_replacement() {
            if let Some(reason) = self.undone.take() {
                orders::lock(&self.overview).reloads.1 += 1;
                self.stays(reason);
            }
            return None;
        }
        if !self.has_served && self.return_to_former() {
            self.stay_behind();
            return None;
        }
        self.history.died(&programs::said(status));
        if !self.has_served {
            return Some(1);
        }
        // Scripts end the worker from before a reload, and expect that another one serves.
        let is_terminated = status.signal() == Some(Signal::Terminate.number());
        if code == 0 || (is_terminated && !worker.is_reloaded) {
            // The worker was stopped by somebody else. After `-st`, another one would share the ports with our successor.
            log::warn!("All workers exited. Exiting... (0)");
            return Some(0);
        }
        let now = self.events.now();
        let decision = self.restarts.crashed(worker.child.uptime(now), Duration::from_nanos(now));
        if decision.give_up {
            self.fail(1);
        }
        self.start_at = now + decision.delay.as_nanos() as u64;
        None
    }

    /// An upgrade has failed, and the worker of the program before goes on: everybody is told.
    fn stay_behind(&mut self) {
        self.is_behind = true;
        orders::confirm(&self.overview, Err(BEHIND));
        orders::lock(&self.overview).reloads.1 += 1;
        self.tell_refusal(format!("{BEHIND}; see the log for the cause"));
        crate::systemd::status(BEHIND);
        crate::systemd::ready();
    }

    /// Removes former workers that have ended their last requests.
    fn reap_former(&mut self) {
        for mut former in self.former.extract_if(.., |it| it.child.process.has_ended()) {
            orders::lock(&self.overview).forget(former.child.pid());
            former.deregister(&self.events);
            if let Ok(status) = former.child.process.wait() {
                let (pid, said) = (former.child.pid(), programs::said(status));
                log::warn!("Former worker ({pid}) exited with {said}");
            }
        }
    }

    /// A new worker cannot serve: the one before goes on, if there is one.
    fn return_to_former(&mut self) -> bool {
        if self.former.is_empty() {
            return false;
        }
        let former = self.former.remove(0);
        log::error!("the previous worker ({}) keeps serving", former.child.pid());
        former.deregister(&self.events);
        if let Err(error) = former.register(&self.events) {
            log::warn!("worker {}: {error}", former.child.pid());
        }
        self.has_served = true;
        if let Ok(channel) = former.child.channel.try_clone() {
            orders::lock(&self.overview).put_in_charge(former.child.pid(), channel);
        }
        self.worker = Some(former);
        true
    }

    /// Goes by these settings, and starts the programs.
    fn take_up(&mut self, duties: &Duties, reload: bool) {
        self.max_reloads = duties.max_reloads;
        self.outlives_programs = duties.outlives_programs;
        for program in duties.programs.iter().filter(|it| !(reload && it.only_once)) {
            let started = self.programs.start(program, &self.events, PROGRAM);
            // A wrong path must not end a proxy that serves.
            if started.inspect_err(|error| log::error!("{error}")).is_err() && !reload {
                self.fail(1);
            }
            if self.ending.is_some() {
                break;
            }
        }
        orders::lock(&self.overview).programs = self.programs.shown();
    }

    fn reap_programs(&mut self) {
        let before = self.programs.len();
        let failed = self.programs.reap(&self.events);
        if self.programs.len() < before {
            orders::lock(&self.overview).programs = self.programs.shown();
        }
        if let Some(code) = failed {
            self.fail(code);
        }
    }

    /// A program failed, or no worker starts: stop everything, unless the file says otherwise.
    fn fail(&mut self, code: u8) {
        if self.ending.is_none() && !self.outlives_programs {
            log::error!("exit-on-failure: killing every processes with SIGTERM");
            self.failed = Some(code);
            self.ending = Some((Signal::Terminate, Some(self.events.now() + KILL_TIMEOUT)));
            self.pass_on(Signal::Terminate);
        }
    }

    /// Writes what an authority has made for the worker. Whoever takes its place finds that too.
    fn keep_files(&mut self) {
        let Some(worker) = &mut self.worker else { return };
        let mut heard = Vec::new();
        if !self.writable_paths.serve(&worker.files, &mut heard) {
            let _ = self.events.deregister(&worker.files);
        }
        let has_written = heard.iter().any(|it| matches!(it, WorkerMessage::Written { .. }));
        for it in heard {
            match it {
                WorkerMessage::Event(event) => self.history.hear(&event),
                WorkerMessage::States(file) => self.states = Some(file),
                // The master tells them itself.
                WorkerMessage::Predecessor(_) => {}
                WorkerMessage::Written { file, text } => {
                    worker.is_unanswered = true;
                    worker.confirm_file();
                    let before = self.before.as_mut().map(|(generation, _)| generation);
                    for generation in before.into_iter().chain([&mut self.generation]) {
                        generation.record.rewrite(&file, text.as_bytes());
                    }
                }
            }
        }
        // The thread may have read the certificate before.
        if has_written && self.renewal.take().is_some() {
            self.begin_renewal();
        }
    }

    fn hear_worker(&mut self) -> Result<(), String> {
        loop {
            let Some(worker) = &mut self.worker else { return Ok(()) };
            let Ok(Some(message)) = worker.child.receive(&self.events) else { return Ok(()) };
            match &message[..] {
                SERVING => {
                    worker.is_loading = false;
                    self.serving()?;
                    orders::confirm(&self.overview, Ok(()));
                }
                REFUSED => {
                    worker.is_loading = false;
                    orders::lock(&self.overview).reloads.1 += 1;
                    self.return_to_before();
                    let reason = self.refusal.insert("see the log for the cause".to_owned());
                    self.history.refused(reason.clone());
                    tell_of_failure();
                    orders::confirm(&self.overview, Err("see the log for the cause"));
                }
                HANGING => {
                    worker.is_loading = false;
                    self.replace_hung_worker("has a hung thread");
                }
                // Somebody else has told it. We would end with it anyway, and our sockets take clients until then.
                STOPPING if self.ending.is_none() => {
                    self.obey(Signal::DumpData);
                }
                _ => {}
            }
        }
    }

    /// The worker serves the latest configuration.
    fn serving(&mut self) -> Result<(), String> {
        self.restarts.started();
        crate::called::show();
        let is_reloaded = self.before.take().is_some();
        let undone = self.undone.take().filter(|_| !is_reloaded);
        if is_reloaded && !self.generation.is_renewal {
            self.refusal = None;
        }
        if is_reloaded {
            // It has the latest files, and a thread would bring the configuration before.
            (self.is_replaced, self.renewal) = (false, None);
        }
        self.history.serves(is_reloaded);
        if let Some(duties) = self.next_duties.take().filter(|_| self.ending.is_none()) {
            self.programs.retire(Signal::DumpData.number());
            self.take_up(&duties, true);
        }
        // Before the former worker hears that it is to stop.
        if let Some(watched) =
            self.watched.as_mut().filter(|_| !self.is_behind && self.replacement.is_none())
            && let Err(error) = watched.show()
        {
            log::error!("track_proxy cannot monitor this proxy: {error}");
            self.watched = None;
        }
        if !self.has_served {
            match self.ending.is_none().then(|| start::write_pid(&self.options)).transpose() {
                // The file has our number from the program before, or that of who has stopped us.
                Err(error) if !self.former.is_empty() => log::warn!("{error}"),
                written => drop(written?),
            }
            self.has_served = true;
            start::relieve(&self.options, None);
            for former in &self.former {
                self.dismiss(former);
            }
        } else if self.ending.is_none() {
            start::renew_pid(&self.options);
            self.end_overdue();
        }
        self.complete_replacement();
        if matches!(self.upgrading, Some(Upgrading::Decided(_))) {
            // The reload ends when the next program's worker serves.
            return Ok(());
        }
        log::info!("Loading success.");
        // In the place of what a refused reload has left there.
        crate::systemd::status("");
        crate::systemd::ready();
        if let Some(starting) = self.starting.take() {
            starting.ready().map_err(|error| error.to_string())?;
        }
        if let Some(reason) = undone {
            orders::lock(&self.overview).reloads.1 += 1;
            log::error!("{reason}; the previous configuration is active: reload again");
            self.stays(reason);
        } else if let (Some(reason), Some(worker)) = (&self.refusal, &self.worker) {
            passing::tell_refusal(reason, &worker.child.channel);
            tell_of_failure();
        }
        if std::mem::take(&mut self.is_replaced) {
            self.begin_renewal();
        }
        sys::memory::give_back();
        Ok(())
    }

    fn obey(&mut self, signal: Signal) {
        self.history.signal(signal);
        match signal {
            Signal::Terminate | Signal::Interrupt => {
                log::warn!("Exiting Master process...");
                crate::systemd::stopping();
                self.ending = Some((signal, Some(self.events.now() + KILL_TIMEOUT)));
                self.pass_on(signal);
            }
            Signal::DumpData => {
                log::warn!("Exiting Master process...");
                crate::systemd::stopping();
                self.ending.get_or_insert((signal, None));
                // While any process has them open, clients would queue there.
                self.listeners = Listeners::default();
                if let Some((_, listeners)) = &mut self.before {
                    *listeners = Listeners::default();
                }
                self.pass_on(signal);
            }
            Signal::Reload | Signal::DumpStats => self.reload(),
            Signal::Memory | Signal::Alarm | Signal::Profile => {}
            _ => self.pass_on(signal),
        }
    }

    fn pass_on(&self, signal: Signal) {
        if self.ending.is_some() {
            self.programs.signal(signal.number());
        }
        for worker in self.worker.iter().chain(&self.former) {
            if let Err(error) = worker.signal(signal) {
                log::warn!("cannot send signal {} to the worker: {error}", signal.number());
            }
        }
    }

    fn return_to_before(&mut self) {
        self.next_duties = None;
        if let Some((generation, listeners)) = self.before.take() {
            self.listeners.restore_permissions(&listeners);
            (self.generation, self.listeners) = (generation, listeners);
        }
    }
}

/// Reloads: the master rereads the files and sends the new configuration to the worker, or executes the installed binary
/// if that or a library has changed.
impl Master {
    /// Has the files read again. If they are invalid nothing changes.
    fn reload(&mut self) {
        if self.ending.is_some() {
            return;
        }
        log::info!("Reloading HAProxy");
        crate::systemd::reloading();
        if let Some(worker) = self.worker.as_ref().filter(|it| it.is_loading) {
            let pid = worker.child.pid();
            log::info!("the reload is waiting for worker {pid} to load the previous configuration");
        }
        self.is_reload_due = true;
    }

    /// One reload at a time: the worker's answer does not say which one it means, and the next program takes the
    /// latest worker for the one that serves. Reloads that are ordered meanwhile become one.
    fn go_on_with_reload(&mut self) {
        self.go_on_with_upgrade();
        let is_busy = self.is_loading() || self.upgrading.is_some() || self.ending.is_some();
        if is_busy || !std::mem::take(&mut self.is_reload_due) {
            return;
        }
        // A worker of the program before may not understand us, and has other sockets.
        if self.is_behind || sys::process::is_outdated() || has_outdated_libraries() {
            match UpgradeCheck::start(
                &crate::called::name(),
                &self.directory,
                &[],
                &self.events,
                TRIED,
            ) {
                Ok(check) => return self.upgrading = Some(Upgrading::Asked(check)),
                Err(reason) => stay(&reason),
            }
        }
        self.reload_files();
    }

    /// Becomes the installed program, once that has said that it could run.
    fn go_on_with_upgrade(&mut self) {
        let is_loading = self.is_loading();
        let answer = match &mut self.upgrading {
            Some(Upgrading::Asked(check)) => check.poll_result(&self.events),
            Some(Upgrading::Decided(program)) => (!is_loading).then(|| Ok(program.clone())),
            None => None,
        };
        let Some(answer) = answer else { return };
        let was_asked = matches!(self.upgrading.take(), Some(Upgrading::Asked(_)));
        if self.ending.is_some() {
            return;
        }
        self.keep_files();
        // It may have seen other files than the next reload means, and is asked again. The files do not wait for that:
        // reloads may go on coming faster than it answers.
        if self.is_reload_due {
            if was_asked && !self.is_loading() && !self.is_behind {
                self.reload_files();
            }
            return;
        }
        match answer {
            Ok(program) if was_asked && self.send_last_configuration() => {
                return self.upgrading = Some(Upgrading::Decided(program));
            }
            Ok(program) => stay(&self.become_program(&program, was_asked)),
            Err(reason) => stay(&reason),
        }
        match self.is_loading() {
            true => self.is_reload_due = true,
            false => self.reload_files(),
        }
    }

    /// Only a worker that has both configurations knows which states of servers outlast the change: so the old one
    /// reloads before it leaves them to the new one. `false`: it cannot, as with a keyword of the new program.
    fn send_last_configuration(&mut self) -> bool {
        let can_load = self.worker.is_some() && !self.is_loading() && !self.is_behind;
        let Some(Ok(prepared)) = can_load.then(|| self.read_again(Recorder::default())) else {
            return false;
        };
        if self.needs_replacement(&prepared.0.config) {
            // The next program's worker is the relief, and begins as the file says. One in between would have to hand
            // on stick tables that it is still learning.
            return false;
        }
        self.go_over(prepared, false).is_ok()
    }

    fn is_loading(&self) -> bool {
        let is_about_to = self.replacement.is_some() && self.before.is_some();
        self.worker.as_ref().map_or(is_about_to, |it| it.is_loading)
    }

    /// A reload by this program.
    fn reload_files(&mut self) {
        // Who orders one from now on may have changed a file that is read already.
        let waiting = {
            let mut overview = orders::lock(&self.overview);
            overview.begin_reload();
            self.is_hard = std::mem::take(&mut overview.is_hard);
            std::mem::take(&mut overview.waiting)
        };
        let renewed = self.renew();
        self.is_hard = false;
        if let Err(error) = &renewed {
            log::error!("{error}; the running configuration stays active");
        }
        // Somebody may have removed the file of a socket.
        if let Err(error) = orders::listen(&self.options.master_api, &mut self.api, &self.overview)
        {
            log::warn!("-S: {error}");
        }
        // What we needed for reading, the worker needs now, beside its old configuration.
        sys::memory::give_back();
        {
            let mut overview = orders::lock(&self.overview);
            let counts = &mut overview.reloads;
            *counts = (counts.0 + 1, if renewed.is_ok() { 0 } else { counts.1 + 1 });
            match &renewed {
                Ok(()) => overview.unconfirmed.extend(waiting),
                Err(error) => overview.answer(waiting, Err(error)),
            }
        }
        if let Err(error) = renewed {
            self.stays(error);
        }
    }

    /// A reload was refused: the journal, the worker, whom people ask, and the service manager are told.
    fn stays(&mut self, reason: String) {
        self.tell_refusal(reason);
        tell_of_failure();
    }

    /// The same without the service manager.
    fn tell_refusal(&mut self, reason: String) {
        if let Some(worker) = &self.worker {
            passing::tell_refusal(&reason, &worker.child.channel);
        }
        self.refusal = Some(reason.clone());
        self.history.refused(reason);
    }

    fn renew(&mut self) -> Result<(), String> {
        let prepared = self.read_again(Recorder::default())?;
        let confinement = self.generation.confinement.next(&prepared.0.config);
        if let Some(obstacle) = confinement.obstacle() {
            let text = format!("cannot start a new worker: {obstacle}");
            if confinement != self.generation.confinement {
                prepared.2.restore_permissions(&self.listeners);
                return Err(text);
            }
            // The file that is in force is no better, and certificates may be waiting.
            log::warn!("{text}");
        }
        let read = self.go_over(prepared, false)?;
        self.next_duties = Some(Duties::of(&read.config));
        Ok(())
    }

    fn read_again(&mut self, recorder: Recorder<impl Environment>) -> Result<Prepared, String> {
        if let Some(folder) = &self.options.directory {
            // `-C`: a deployment may have put another one in its place.
            std::env::set_current_dir(self.directory.join(folder)).map_err(|error| {
                format!("Could not change to directory {} : {error}", folder.display())
            })?;
        }
        let began = self.events.now();
        let prepared = prepare(&self.options, recorder, &self.listeners);
        self.reading = self.events.now() - began;
        prepared
    }

    /// Sends the worker a configuration.
    fn go_over(&mut self, prepared: Prepared, is_renewal: bool) -> Result<start::Read, String> {
        let (read, record, listeners) = prepared;
        let mut generation = Generation::new(self.options.clone(), record, &listeners);
        generation.is_renewal = is_renewal;
        generation.confinement = self.generation.confinement.next(&read.config);
        self.writable_paths.add(&read.config);
        self.begin_replacement(&read.config);
        if let Some(worker) = &mut self.worker {
            let now = self.events.now();
            // One whose channel stays full hangs, and is replaced like any that does not answer.
            if let Err(error) = generation.send(&listeners, &self.listeners, &worker.child.channel)
                && error.kind() != io::ErrorKind::TimedOut
            {
                return Err(format!("the worker does not respond: {error}"));
            }
            (worker.is_loading, worker.awaited) = (true, Some(Wait::begin(now)));
            worker.is_reloaded |= !is_renewal;
        }
        let last = std::mem::replace(&mut self.generation, generation);
        let held = std::mem::replace(&mut self.listeners, listeners);
        // Only now: this takes time, and the worker need not wait for it.
        let before = last.record.configuration(&self.options.files);
        self.before.get_or_insert((last, held));
        self.history.reloads(&self.options, &before, &self.generation.record);
        Ok(read)
    }
}

/// Worker replacement: a reload that starts a new worker, as HAProxy always does. The old worker serves until the new one
/// is ready.
///
/// This is needed when scripts open files or run commands while loading (the running worker has dropped privileges and
/// is in its `chroot`), when the worker hangs, when its [`Confinement`] changes, or when the configuration requests it.
impl Master {
    /// Whether this configuration asks for a new worker, or the running one could not load it as we did.
    fn needs_replacement(&self, config: &Config) -> bool {
        self.is_hard || config.global.renews_worker || self.replacement_reason(config).is_some()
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

    /// Makes room for a new worker, if this configuration needs one.
    fn begin_replacement(&mut self, config: &Config) {
        if self.needs_replacement(config) && self.worker.is_some() {
            if let Some(reason) =
                self.replacement_reason(config).filter(|_| !config.global.renews_worker)
            {
                log::info!("{reason}: starting a new worker");
            }
            self.set_worker_aside();
        }
    }

    /// The worker cannot take the configuration that it was sent: a new one gets it.
    fn replace_hung_worker(&mut self, symptom: &str) {
        let Some(worker) = self.worker.as_ref().filter(|_| self.ending.is_none()) else { return };
        log::error!("worker {} {symptom}: starting a new worker", worker.child.pid());
        self.set_worker_aside();
    }

    /// When [`Self::end_silence`] is due.
    fn silence_timeout(&self) -> Option<u64> {
        let waits = self.worker.iter().chain(&self.former).filter_map(Worker::silence);
        waits.map(Wait::poll_timeout).min()
    }

    /// Deals with workers that have not answered a reload in time.
    fn end_silence(&mut self) {
        let now = self.events.now();
        for wait in
            self.worker.iter_mut().chain(&mut self.former).filter_map(|it| it.awaited.as_mut())
        {
            wait.look(now);
        }
        let is_late = |it: &Worker| it.silence().is_some_and(|wait| wait.is_over(self.reading));
        if let Some(place) = self.former.iter().position(is_late) {
            let former = &mut self.former[place];
            former.awaited = None;
            // It hears no signal either, and its other threads may go on accepting clients.
            if matches!(former.child.channel.receive(), Ok(Incoming::Empty)) {
                kill(former);
            }
        } else if self.awaited_worker().is_some_and(is_late) {
            match (&self.replacement, &mut self.worker) {
                (Some(_), Some(new)) => kill(new),
                _ => self.replace_hung_worker("does not respond"),
            }
        }
    }

    /// The worker, during a reload. A new one may take its time unless the next reload waits for it.
    fn awaited_worker(&self) -> Option<&Worker> {
        let is_urgent = self.replacement.is_none() || self.is_reload_due;
        self.worker.as_ref().filter(|_| self.before.is_some() && self.ending.is_none() && is_urgent)
    }

    fn set_worker_aside(&mut self) {
        let Some(mut worker) = self.worker.take() else { return };
        worker.awaited = None;
        let _ = self.events.deregister(&worker.child.channel);
        let _ = self.events.deregister(&worker.files);
        let (pid, is_hard) = (worker.child.pid(), self.is_hard);
        self.replacement = Some(Replacement { pid, is_hard, watched: WatchSocket::hidden() });
        self.former.insert(0, worker);
    }

    /// The new worker serves: the old one ends its last requests.
    fn complete_replacement(&mut self) {
        let Some(Replacement { pid, is_hard, watched }) = self.replacement.take() else { return };
        // The new worker does not answer on the old socket. If it has none, it gets one as soon as that can be made.
        let old = self.watched.take();
        match watched.map(|new| new.succeed(old)).transpose() {
            Ok(shown) => self.watched = shown,
            Err(error) => log::error!("track_proxy cannot monitor this proxy: {error}"),
        }
        // A stop has told it already.
        let old = self.former.first().filter(|it| it.child.pid() == pid && self.ending.is_none());
        if let Some(old) = old {
            self.dismiss(old);
            self.former[0].awaited = Some(Wait::begin(self.events.now()));
        }
        for old in self.former.iter().filter(|_| is_hard) {
            log::warn!("hard-reload: closing the connections of worker {}", old.child.pid());
            let _ = old.child.process.signal(Signal::Terminate.number());
        }
    }

    /// Tells an old worker to end: with its last client, or at once if it is overdue.
    fn dismiss(&self, old: &Worker) {
        let mut signal = Signal::DumpData;
        if self.is_overdue(old) {
            let pid = old.child.pid();
            log::warn!("worker {pid} exceeded mworker-max-reloads: closing its connections");
            signal = Signal::Terminate;
        }
        // It is registered already if it was dismissed before.
        let _ = self.events.register(&old.files, DISMISSED, Interest::Readable);
        let _ = old.signal(signal);
    }

    /// Binds the sockets with which former workers serve their last UDP and QUIC clients.
    fn serve_dismissed(&self) {
        let (writable_paths, replaced) =
            (self.writable_paths.without_files(), self.replacement.as_ref().map(|it| it.pid));
        for former in self.former.iter().filter(|it| Some(it.child.pid()) != replaced) {
            if !writable_paths.serve(&former.files, &mut Vec::new()) {
                let _ = self.events.deregister(&former.files);
            }
        }
    }

    /// Ends old workers that have outlived too many reloads. The one that is being relieved gets its own word.
    fn end_overdue(&self) {
        let replaced = self.replacement.as_ref().map(|it| it.pid);
        let others = self.former.iter().filter(|it| Some(it.child.pid()) != replaced);
        others.filter(|it| self.is_overdue(it)).for_each(|it| self.dismiss(it));
    }

    fn is_overdue(&self, old: &Worker) -> bool {
        let outlived = orders::lock(&self.overview).outlived(old.child.pid());
        self.max_reloads.is_some_and(|most| outlived > most)
    }

    /// The new worker has ended before it served. `true`: the old one goes on.
    fn cancel_replacement(&mut self) -> bool {
        let Some(replacement) = self.replacement.take() else { return false };
        match self.former.first().filter(|it| it.child.pid() == replacement.pid) {
            // It may yet apply the configuration that we have given up: the next worker relieves it.
            Some(old) if old.is_loading => self.replacement = Some(replacement),
            Some(_) => return self.return_to_former(),
            None => {}
        }
        false
    }
}

/// File refresh for a worker that replaces a dead one. Since the last reload, certificates, maps and lists may have been
/// updated on disk and through the old worker's runtime API. A thread reads them, because the disk or file server may hang.
impl Master {
    /// Clients are waiting, and must not meet an old certificate or list of revocations.
    fn renew_before_start(&mut self) {
        self.begin_renewal();
        match self.await_files(READ_TIMEOUT) {
            Some(record) if record.has_files_of(&self.generation.record) => {
                self.is_replaced = false;
            }
            Some(record) => self.renew_files(&record),
            None => {
                log::warn!("timed out reading the files: the new worker will receive them later");
            }
        }
    }

    /// Has the files read, unless a thread is still at it.
    fn begin_renewal(&mut self) {
        self.renewal =
            self.renewal.take().filter(|it| matches!(it.try_recv(), Err(TryRecvError::Empty)));
        if self.renewal.is_some() {
            return;
        }
        let in_force = self.before.as_ref().map_or(&self.generation, |it| &it.0);
        let given = self.options.files.clone();
        let mut record = in_force.record.outline(&given);
        let folder = self.options.directory.as_ref().map(|it| self.directory.join(it));
        let (done, renewal) = channel();
        let reader = std::thread::Builder::new().name("files".to_owned()).spawn(move || {
            let began = Instant::now();
            if let Some(folder) = folder {
                // `-C`: a deployment may have put another one in its place.
                let _ = std::env::set_current_dir(folder);
            }
            record.refresh(&given);
            // What was read before a file that hung may be hours old.
            if began.elapsed() > READ_TIMEOUT {
                record.refresh(&given);
            }
            let _ = done.send(record);
        });
        match reader {
            Ok(_) => self.renewal = Some(renewal),
            Err(error) => log::error!("cannot start a thread to read files: {error}"),
        }
    }

    /// When [`Self::go_on_with_renewal`] is due.
    fn renewal_timeout(&self) -> Option<u64> {
        self.renewal.as_ref().map(|_| self.events.now() + REFRESH_POLL_INTERVAL)
    }

    /// Offers files that have come late to the worker, if that has nothing else to load.
    fn go_on_with_renewal(&mut self) {
        let serves = self.worker.as_ref().is_some_and(|it| !it.is_loading);
        if !serves || self.upgrading.is_some() || self.ending.is_some() {
            return;
        }
        let Some(record) = self.await_files(Duration::ZERO) else { return };
        if !record.has_files_of(&self.generation.record) {
            self.renew_files(&record);
        }
        drop(record);
        sys::memory::give_back();
    }

    /// What the thread has read.
    fn await_files(&mut self, timeout: Duration) -> Option<Record> {
        let answer = self.renewal.as_ref()?.recv_timeout(timeout);
        if !matches!(answer, Err(RecvTimeoutError::Timeout)) {
            self.renewal = None;
        }
        answer.ok()
    }

    fn renew_files(&mut self, record: &Record) {
        log::info!("files have changed since the last reload: sending them to the new worker");
        let given = self.options.files.clone();
        let recorder = Recorder::new(Renewed { record, given: &given });
        if let Err(error) = self.read_again(recorder).and_then(|it| self.go_over(it, true)) {
            log::error!("{error}; the worker keeps the files from the last reload");
        }
    }
}

/// Reads the configuration of this world, and binds what it needs beside the sockets that are `held`.
///
/// # Errors
/// Why a reload is refused.
fn prepare(
    options: &Options,
    recorder: Recorder<impl Environment>,
    held: &Listeners,
) -> Result<Prepared, String> {
    let read = sys::panics::contained(|| start::read(options, &recorder))
        .unwrap_or_else(Err)
        .map_err(|error| format!("Loading failure! {error}"))?;
    // Such a file is more likely cut off than meant.
    if !read.config.listens() && held.iter().next().is_some() {
        return Err("Loading failure! There is nothing to listen on".to_owned());
    }
    let coming = VirtualIps::new(options);
    let expected = |address| coming.expect(address);
    let listeners = listen::bind_again(&read.config, held, &expected).map_err(|errors| {
        errors.iter().map(|it| coming.explain(it)).collect::<Vec<_>>().join("; ")
    })?;
    Ok((read, recorder.into_record(), listeners))
}

/// Informs the service manager of a reload without changes.
fn tell_of_failure() {
    crate::systemd::status("the last reload failed: the previous configuration is still in use");
    crate::systemd::ready();
}

fn stay(reason: &str) {
    log::error!("{reason}; version {} keeps running", env!("CARGO_PKG_VERSION"));
}

fn kill(worker: &mut Worker) {
    log::error!("worker {} is hung: killing it", worker.child.pid());
    worker.awaited = None;
    let _ = worker.child.kill();
}

/// As HAProxy: 0 after a regular stop, 130 after an interrupt.
fn exit_code(signal: Signal) -> u8 {
    match signal {
        Signal::DumpData | Signal::Terminate => 0,
        other => 128 + u8::try_from(other.number()).unwrap_or_default(),
    }
}
