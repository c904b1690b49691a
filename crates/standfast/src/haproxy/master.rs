//! The master (`-W`): holds the listening sockets, starts and restarts the worker, and sends it new configurations. It
//! serves no clients and keeps the privileges needed for binding.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::section::Program;
use proxy::listen::Listeners;
use status::proxy::RELEASE_WITHIN;
use sys::clock::Clock;
use sys::daemon::Starting;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{Signal, Signals};

use super::certificate_writer::{WorkerMessage, WritablePaths};
use super::child::{END, FILES, Worker};
use super::confinement::Confinement;
use super::history::History;
use super::orders::{self, Shared};
use super::passing::{self, Generation};
use super::programs::{self, Programs};
use super::record::Record;
use super::reload::{Upgrading, tell_of_failure};
use super::renewal::Renewal;
use super::replacement::Replacement;
use super::serve::{self, HANGING, REFUSED, SERVING, STOPPING};
use super::start::{self, Paused};
use super::upgrade::Predecessor;
use super::watched::WatchSocket;
use crate::cli::haproxy::Options;
use crate::process::SIGKILL;
use crate::process::restart::{Policy, Restarts};

const SIGNALS: Token = Token(1);
const PROGRAM: Token = Token(4);
/// A worker that was told to stop requests something.
pub(super) const DISMISSED: Token = Token(7);
pub(super) const TRIED: Token = Token(6);
/// How often we look whether the socket for `track_proxy` is still there.
const SOCKET_LOOK: u64 = 1_000_000_000;
/// Time until a terminated worker is killed: it may wait for those who depend on it first.
const KILL_TIMEOUT: u64 = 1_500_000_000 + RELEASE_WITHIN.as_nanos() as u64;
/// What came of an upgrade whose worker has never served.
const BEHIND: &str = "the new version failed to start: the old worker keeps serving";

/// What a configuration asks of the master itself.
pub(super) struct Duties {
    programs: Vec<Program>,
    outlives_programs: bool,
    max_reloads: Option<u32>,
}

impl Duties {
    pub(super) fn of(config: &Config) -> Self {
        Self {
            programs: config.programs.clone(),
            outlives_programs: config.global.outlives_programs,
            max_reloads: config.global.max_reloads,
        }
    }
}

pub(super) struct Master {
    pub(super) options: Options,
    /// The directory that we were started in.
    pub(super) directory: PathBuf,
    pub(super) generation: Generation,
    pub(super) listeners: Listeners,
    /// The previous configuration, until the worker has answered a reload.
    pub(super) before: Option<(Generation, Listeners)>,
    /// Those of the new one wait for that answer, which may be a refusal.
    pub(super) next_duties: Option<Duties>,
    pub(super) events: EventLoop,
    signals: Signals,
    pub(super) worker: Option<Worker>,
    /// Workers before this one: the first may serve until ours does, the others end their last
    /// requests.
    pub(super) former: Vec<Worker>,
    pub(super) replacement: Option<Replacement>,
    /// `mworker-max-reloads`
    pub(super) max_reloads: Option<u32>,
    /// When to start a worker, if none is running.
    start_at: u64,
    restarts: Restarts,
    /// The signal that stops us, and when the worker is killed.
    pub(super) ending: Option<(Signal, Option<u64>)>,
    /// The foreground process that waits until we serve.
    starting: Option<Starting>,
    /// Whether a worker has served.
    has_served: bool,
    /// The worker is that of the program before: ours could not serve.
    pub(super) is_behind: bool,
    /// The worker takes the place of one that died, does not serve yet, and may lack files that have changed.
    pub(super) is_replaced: bool,
    /// Those files are being read.
    pub(super) renewal: Option<Renewal>,
    /// Why the next worker gets the configuration before the last reload.
    undone: Option<String>,
    /// Why the last reload was refused. The worker tells it to those who ask, and so must its successor.
    pub(super) refusal: Option<String>,
    /// The state for clients of the master's runtime API.
    pub(super) overview: Shared,
    /// The sockets of that API.
    pub(super) api: Listeners,
    /// The programs that run beside the worker.
    pub(super) programs: Programs,
    /// The installed program, until it takes over.
    pub(super) upgrading: Option<Upgrading>,
    /// A reload begins as soon as the one before has ended.
    pub(super) is_reload_due: bool,
    /// The files are being read for a `hard-reload`.
    pub(super) is_hard: bool,
    /// How long we took to read the files at the last reload.
    pub(super) reading: u64,
    /// The exit status of a failed program: everything stops.
    failed: Option<u8>,
    /// `no-exit-on-failure`: nothing stops for a program, or for workers that cannot start.
    outlives_programs: bool,
    /// Files that the worker may have written: certificates by ACME.
    pub(super) writable_paths: WritablePaths,
    /// Where others watch the worker. It stays when a worker dies.
    pub(super) watched: Option<WatchSocket>,
    /// There was such a socket at the start, so others may depend on it. An ordinary user's proxy has none.
    is_watchable: bool,
    /// What the worker knew of its servers last: the next one goes on with that.
    pub(super) states: Option<OwnedFd>,
    /// The journal.
    pub(super) history: History,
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
    let addresses = super::entrance::to_bind(&options.master_api, is_upgrade);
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
    pub(super) fn return_to_former(&mut self) -> bool {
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
    pub(super) fn keep_files(&mut self) {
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

/// As HAProxy: 0 after a regular stop, 130 after an interrupt.
fn exit_code(signal: Signal) -> u8 {
    match signal {
        Signal::DumpData | Signal::Terminate => 0,
        other => 128 + u8::try_from(other.number()).unwrap_or_default(),
    }
}
