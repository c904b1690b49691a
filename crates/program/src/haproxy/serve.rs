//! Runs the serving process: signals, graceful stop, and configurations from the master.

use std::os::fd::AsFd as _;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::{Config, Global};
use proxy::listen::Listeners;
use proxy::run::{self, Cause, Proxy};
use status::proxy::RELEASE_WITHIN;
use sys::channel::Channel;
use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{ReceivedSignal, Signal, Signals};

use super::certificate_writer::{STATES, WriterClient};
use super::passing::{Generation, Inbox, MasterMessage, send};
use super::watched::WatchSocket;
use super::{certificate_writer, history, notices, say, start};
use crate::cli::haproxy::Options;

const SIGNALS: Token = Token(1);
const MASTER: Token = Token(2);
/// Interval for checking whether the last connection has ended.
const LOOK: u64 = 20_000_000;
/// So long sessions that are cut may take to conclude.
const CONCLUSION: u64 = 1_000_000_000;
/// Descriptors that a reload needs beside one for each new listener.
const SPARE: usize = 16;
/// Threads that a reload may start: for the runtime API, tasks in Lua, a target of logs.
const SPARE_THREADS: usize = 3;
/// The worker's message when it serves a new configuration.
pub(super) const SERVING: &[u8] = b"serving";
/// The worker's message when it cannot, and keeps the previous one.
pub(super) const REFUSED: &[u8] = b"refused";
/// The worker's message when it has not tried, because a thread stands still for [`STANDSTILL`].
pub(super) const HANGING: &[u8] = b"hanging";
/// The worker's message when it accepts nobody any more, whoever has told it so.
pub(super) const STOPPING: &[u8] = b"stopping";
const STANDSTILL: Duration = Duration::from_secs(3);

/// A running proxy and its sources of orders.
pub(super) struct Server {
    proxy: Proxy,
    /// For the next configuration of a master. Without one there are none here, so that `shutdown frontend` closes them.
    listeners: Listeners,
    events: EventLoop,
    signals: Signals,
    master: Option<(Channel, Inbox)>,
    /// Who writes the journal, if no master does.
    journal: Option<Channel>,
    phase: Phase,
    /// It has outlived a reload: in HAProxy it would be a former worker.
    is_reloaded: bool,
}

/// The phases of a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    /// Those who depend on us prepare; then this signal is obeyed.
    Leaving {
        until: u64,
        then: Signal,
    },
    /// `grace`: the graceful stop begins then.
    Grace {
        until: u64,
    },
    /// Connections are finishing; at `hard` they are closed.
    Ending {
        hard: Option<u64>,
    },
    /// `hard-stop-after` has cut sessions: they answer their clients and write their log lines.
    Concluding {
        until: u64,
    },
}

/// How a serving process ended.
enum Ended {
    /// With this exit status.
    With(u8),
    /// By this signal, at once.
    By(Signal),
}

impl Server {
    /// Drops privileges and starts serving.
    ///
    /// # Errors
    /// Why it cannot.
    pub(super) fn start(
        options: &Options,
        mut config: Config,
        listeners: Listeners,
        signals: Signals,
        writer_client: Option<WriterClient>,
        states: Option<String>,
    ) -> Result<Self, String> {
        let events = EventLoop::new(Clock::Monotonic).map_err(|error| error.to_string())?;
        events
            .register(&signals, SIGNALS, Interest::Readable)
            .map_err(|error| error.to_string())?;
        proxy::listen::keep_namespaces(&config)
            .map_err(|error| format!("[haproxy.main()] {error}"))?;
        // Before the root changes: a quota of processors is read from /proc and /sys.
        config.global.threads = Some(config.global.wanted_threads());
        let option = options.memory.map(|megabytes| megabytes.saturating_mul(1 << 20));
        let memory_limits = Some(Arc::new(sys::memory_limits::Limits::read(option)));
        let maxconn = start::settle(options, &config)?;
        let running = run::Options {
            maxconn,
            memory: options.memory,
            memory_limits,
            quiet: options.quiet,
            states,
            succeeds: !options.finish.is_empty(),
            has_master: options.master,
            keeper: writer_client.map(|writer_client| Arc::new(writer_client) as _),
        };
        let proxy = Proxy::start(config, running, listeners)
            .map_err(|error| format!("[haproxy.main()] {error}"))?;
        proxy.remember_start(say::so_far());
        let (master, journal, phase) = (None, None, Phase::Serving);
        let listeners = Listeners::default();
        Ok(Self { proxy, listeners, events, signals, master, journal, phase, is_reloaded: false })
    }

    /// Starts listening to a master, from whom `listeners` have come, and reports that we serve.
    ///
    /// # Errors
    /// Out of memory.
    pub(super) fn obey(
        &mut self,
        master: Channel,
        inbox: Inbox,
        listeners: Listeners,
    ) -> std::io::Result<()> {
        self.events.register(&master, MASTER, Interest::Readable)?;
        master.send(SERVING, &[])?;
        self.master = Some((master, inbox));
        self.listeners = listeners;
        Ok(())
    }

    /// Lets others depend on this proxy.
    pub(super) fn be_watched(&self, listener: UnixListener) {
        if let Err(error) = self.proxy.be_watched(listener) {
            log::error!("track_proxy cannot monitor this proxy: {error}");
        }
    }

    /// Tells the master what happens, for the journal.
    pub(super) fn keep_events(&self, master: Channel) {
        let keep = move |event, lost| {
            // Without a master this process ends.
            let _ = certificate_writer::tell(&master, &history::message(&event, lost));
        };
        if let Err(error) = self.proxy.keep_events(Box::new(keep)) {
            log::warn!("server events will not be recorded in the journal: {error}");
        }
    }

    /// Tells another process what happens, and what stops us, for the journal.
    pub(super) fn keep_journal(&mut self, writer: Channel) {
        match writer.try_clone() {
            Ok(events) => self.keep_events(events),
            Err(error) => log::warn!("server events will not be recorded in the journal: {error}"),
        }
        self.journal = Some(writer);
    }

    /// Tells the master what is known of the servers: if this process dies, the next one goes on with it.
    ///
    /// # Errors
    /// Out of threads.
    pub(super) fn keep_states(&self, master: Channel) -> std::io::Result<()> {
        let keep = move |text: &str| {
            // Without a master this process ends.
            let _ = sys::memfd::sealed("haproxy-states", text.as_bytes())
                .and_then(|file| send(&master, STATES, &[file.as_fd()]));
        };
        self.proxy.keep_states(keep)
    }

    /// Serves until stopped; returns the exit status.
    /// `watched`: the socket that goes with the process.
    pub(super) fn run(mut self, watched: Option<WatchSocket>) -> u8 {
        // Reading a configuration takes much more memory than running it.
        sys::memory::give_back();
        sys::memory::join_freed_pieces();
        self.proxy.measure_memory();
        let ended = self.serve();
        self.proxy.flush();
        drop(watched);
        match ended {
            Ended::With(status) => status,
            // As in HAProxy, the parent process sees the signal.
            Ended::By(signal) => {
                let _ = sys::process::end_by(signal);
                128 + u8::try_from(signal.number()).unwrap_or_default()
            }
        }
    }

    fn serve(&mut self) -> Ended {
        let mut ready = Vec::new();
        loop {
            let now = self.events.now();
            let deadline = match self.phase {
                Phase::Serving => self.proxy.next_retirement().map(|after| now + nanos(after)),
                Phase::Leaving { until, .. } | Phase::Concluding { until } => {
                    Some(until.min(now + LOOK))
                }
                Phase::Grace { until } => Some(until),
                Phase::Ending { hard } => Some(hard.unwrap_or(u64::MAX).min(now + LOOK)),
            };
            if let Err(error) = self.events.wait(deadline, &mut ready) {
                log::error!("cannot wait for signals: {error}");
                return Ended::With(1);
            }
            for received in waiting(&mut self.signals) {
                if let Some(ended) = self.obey_signal(received) {
                    return ended;
                }
            }
            if ready.contains(&MASTER) && !self.hear_master() {
                // Without a master there would be no way to stop or reload us.
                return Ended::With(1);
            }
            if let Some(ended) = self.advance() {
                return ended;
            }
        }
    }

    /// Scripts send SIGUSR1 to the worker from before a reload, which in HAProxy is stopping already and has a successor.
    /// Who wants to stop the proxy tells the master. An unknown sender may be the master too.
    fn means_former_worker(&self, received: ReceivedSignal) -> bool {
        received.signal == Signal::DumpData
            && self.is_reloaded
            && self.phase == Phase::Serving
            && ![0, sys::process::parent_id()].contains(&received.pid)
    }

    fn obey_signal(&mut self, received: ReceivedSignal) -> Option<Ended> {
        let ReceivedSignal { signal, pid, .. } = received;
        if self.means_former_worker(received) {
            log::warn!(
                "ignoring SIGUSR1 from process {pid}: after a reload, send it to the master"
            );
            return None;
        }
        if let Some((journal, stop)) = self.journal.as_ref().zip(history::stop(signal)) {
            let _ = certificate_writer::tell(journal, &history::message(&stop, 0));
        }
        match signal {
            Signal::Terminate | Signal::Interrupt | Signal::DumpData
                if self.phase == Phase::Serving && self.proxy.leave() =>
            {
                let until = self.events.now() + nanos(RELEASE_WITHIN);
                self.phase = Phase::Leaving { until, then: signal };
            }
            Signal::Terminate | Signal::Interrupt => match &mut self.phase {
                // `killall` and a terminal signal the master too, which passes it on.
                Phase::Leaving { then, .. } => *then = signal,
                _ => return Some(Ended::By(signal)),
            },
            Signal::DumpData if self.phase == Phase::Serving => self.stop_softly(),
            Signal::Reload => notices::servers(&self.proxy.world()),
            Signal::Memory => notices::memory(&self.proxy.world()),
            Signal::Pause => self.pause(true),
            Signal::Resume => self.pause(false),
            _ => {}
        }
        None
    }

    /// SIGUSR1: accepts no new clients; existing ones may finish.
    fn stop_softly(&mut self) {
        self.proxy.announce_stop();
        let global = &self.proxy.world().config.global;
        match global.grace {
            Some(grace) => self.phase = Phase::Grace { until: self.events.now() + nanos(grace) },
            None => self.end(),
        }
    }

    fn end(&mut self) {
        let world = self.proxy.world();
        notices::stopped(&world);
        // While any process has them open, clients would queue there.
        self.listeners = Listeners::default();
        self.tell_master(STOPPING);
        self.proxy.soft_stop();
        let hard = world.config.global.hard_stop_after;
        self.phase = Phase::Ending { hard: hard.map(|after| self.events.now() + nanos(after)) };
    }

    /// Frees the earlier configurations that nobody uses any more.
    fn retire(&self) {
        if self.proxy.retire() {
            sys::memory::give_back();
        }
    }

    /// Goes on with a stop; how the process ends, once all connections have ended.
    fn advance(&mut self) -> Option<Ended> {
        let now = self.events.now();
        match self.phase {
            Phase::Serving => {
                self.retire();
                None
            }
            Phase::Leaving { until, then } => {
                if until > now && !self.proxy.is_released() {
                    return None;
                }
                if then != Signal::DumpData {
                    return Some(Ended::By(then));
                }
                self.stop_softly();
                None
            }
            Phase::Grace { until } => {
                if until <= now {
                    self.end();
                }
                None
            }
            Phase::Ending { hard } => {
                if hard.is_some_and(|hard| hard <= now) {
                    notices::hard_stopped(&self.proxy.world());
                    self.proxy.hard_stop();
                    self.phase = Phase::Concluding { until: now + CONCLUSION };
                }
                self.proxy.is_idle().then_some(Ended::With(0))
            }
            Phase::Concluding { until } => {
                (until <= now || self.proxy.is_idle()).then_some(Ended::With(0))
            }
        }
    }

    /// SIGTTOU and SIGTTIN: another process wants to bind our addresses.
    fn pause(&self, pause: bool) {
        self.proxy.pause(pause);
        notices::paused(&self.proxy.world(), pause);
    }

    /// Handles the master's messages; `false` if the master has ended.
    fn hear_master(&mut self) -> bool {
        loop {
            let Some((master, inbox)) = &mut self.master else { return true };
            match inbox.read(master) {
                Ok(MasterMessage::Nothing) => return true,
                Ok(MasterMessage::Generation(generation, listeners)) => {
                    self.reload(&generation, listeners);
                }
                Ok(MasterMessage::Client(client)) => self.proxy.answer(client),
                Ok(MasterMessage::WatchSocket(listener)) => self.be_watched(listener),
                Ok(MasterMessage::Refusal(reason)) => self.proxy.remember_refusal(Some(reason)),
                Ok(MasterMessage::NoRoom) => self.report(Some(super::passing::NO_ROOM.to_owned())),
                Ok(MasterMessage::Closed) => return false,
                Err(error) => {
                    log::error!("invalid message from the master: {error}");
                    return false;
                }
            }
        }
    }

    /// Applies another configuration, which the master has checked, and reports the result.
    fn reload(&mut self, generation: &Generation, sent: Listeners) {
        if self.proxy.hangs(STANDSTILL) {
            return self.tell_master(HANGING);
        }
        // Otherwise there would be three copies of each map for a while.
        if matches!(self.phase, Phase::Serving) {
            self.retire();
        }
        let refusal = self.renew(generation, sent).err();
        self.report(refusal);
    }

    /// Tells the master what came of a reload.
    fn report(&self, refusal: Option<String>) {
        if let Some(error) = &refusal {
            log::error!("{error}; the running configuration stays active");
        }
        let said = if refusal.is_none() { SERVING } else { REFUSED };
        self.proxy.remember_refusal(refusal);
        // The next worker must not get those of the configuration before.
        self.proxy.tell_states();
        self.tell_master(said);
        sys::memory::give_back();
    }

    fn tell_master(&self, said: &[u8]) {
        if let Some((master, _)) = &self.master {
            let _ = master.send(said, &[]);
        }
    }

    fn renew(&mut self, generation: &Generation, sent: Listeners) -> Result<(), String> {
        if matches!(self.phase, Phase::Ending { .. } | Phase::Concluding { .. }) {
            return Err("the worker is stopping".to_owned());
        }
        // New listeners and the runtime API begin when nothing can be refused any more, and would stay deaf.
        let spare =
            (0..SPARE + sent.iter().count()).map(|_| self.signals.as_fd().try_clone_to_owned());
        spare.collect::<Result<Vec<_>, _>>().map_err(|_| super::passing::NO_ROOM)?;
        try_threads(SPARE_THREADS).map_err(|error| {
            format!("the worker cannot start more threads (see TasksMax=, pids.max): {error}")
        })?;
        let config = start::load_again(&generation.options, &generation.record)?;
        if config.administers_network
            && !self.proxy.world().config.administers_network
            && !start::may_administer_network()
        {
            return Err(format!("{}; restart the proxy", start::NO_PRIVILEGE));
        }
        proxy::listen::keep_namespaces(&config)?;
        let limits = |it: &Global| (it.maxconn, it.descriptors, it.most_descriptors);
        let maxconn = match limits(&self.proxy.world().config.global) == limits(&config.global) {
            true => None,
            false => Some(start::connections(&generation.options, &config)?),
        };
        let listeners = generation.listeners(self.listeners.clone(), sent);
        let listeners = listeners.map_err(|error| error.to_string())?;
        // `-C`: a deployment may have put another one in its place. In a `chroot` names of files start there.
        if let Some(folder) = &generation.options.directory
            && config.global.chroot.is_none()
            && let Err(error) = std::env::set_current_dir(folder)
        {
            log::warn!("the worker cannot change to directory {} : {error}", folder.display());
        }
        let cause = if generation.is_renewal { Cause::Renewal } else { Cause::Reload };
        self.proxy.reload(config, listeners.clone(), maxconn, cause)?;
        self.listeners = listeners;
        self.is_reloaded |= !generation.is_renewal;
        Ok(())
    }
}

/// The signals that have come. The system hands them out by their numbers, so SIGTTIN before the SIGTTOU that it was to
/// end: nobody would be accepted any more.
pub(super) fn waiting(signals: &mut Signals) -> Vec<ReceivedSignal> {
    let mut all: Vec<_> = std::iter::from_fn(|| signals.read().ok().flatten()).collect();
    all.sort_by_key(|it| it.signal == Signal::Resume);
    all
}

/// Has so many more threads for a moment.
fn try_threads(count: usize) -> std::io::Result<()> {
    let Some(rest) = count.checked_sub(1) else { return Ok(()) };
    std::thread::Builder::new().spawn(move || try_threads(rest))?.join().unwrap_or(Ok(()))
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 4)
}
