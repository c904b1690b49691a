//! Runs the serving process: signals, graceful stop, and configurations from the master.

mod lost_addresses;
mod signal_logs;

use std::os::fd::AsFd as _;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use control::overrides::Override;
use control::proxy::{RELEASE_WITHIN, STOP_DRAIN_LIMIT};
use haproxy_cfg::model::{Config, Global};
use proxy_admin::listen::Listeners;
use proxy_admin::run::{self, Cause, Proxy};
use sorting::Arrange as _;
use sys::channel::Channel;
use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{ReceivedSignal, Signal, Signals};

use self::lost_addresses::AddressWatch;
use super::certificate_writer::{STATES, WriterClient};
use super::messages::{Generation, Inbox, MasterMessage, send};
use super::tracking_socket::TrackingSocket;
use super::{certificate_writer, confinement, journal, loading, overrides, stderr};
use crate::options::Options;

const SIGNALS: Token = Token(1);
const MASTER: Token = Token(2);
const ADDRESSES: Token = Token(3);
/// Interval for checking whether the last connection has ended.
const POLL_INTERVAL: u64 = 20_000_000;
/// How long aborted sessions may take to finish, in nanoseconds.
const ABORT_TIMEOUT: u64 = 1_000_000_000;
/// Descriptors that a reload needs in addition to one for each new listener.
const SPARE_DESCRIPTORS: usize = 16;
/// Threads that a reload may start: for the runtime API, Lua tasks and a log target.
const SPARE_THREADS: usize = 3;
/// The worker's message when it serves a new configuration.
pub(super) const SERVING: &[u8] = b"serving";
/// The worker's message when it cannot load a configuration, and keeps the previous one.
pub(super) const REFUSED: &[u8] = b"refused";
/// The worker's message when a configuration does not fit into its memory. The reason follows.
pub(super) const TOO_LARGE: &[u8] = b"too large: ";
/// The worker's message when it has not tried to reload, because a thread has been stalled for [`STALL_TIMEOUT`].
pub(super) const HANGING: &[u8] = b"hanging";
/// The worker's message when it stops accepting connections, whichever process has signalled it.
pub(super) const STOPPING: &[u8] = b"stopping";
/// The worker's message when its stop takes longer than [`RELEASE_WITHIN`], because an address is leaving.
pub(super) const DRAINING: &[u8] = b"draining";
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A running proxy, with the signals and the master that control it.
pub(super) struct ServingProcess {
    proxy: Proxy,
    /// Kept for the master's next configuration. Without a master this is empty, so that `shutdown frontend` closes the
    /// sockets.
    listeners: Listeners,
    events: EventLoop,
    signals: Signals,
    master: Option<(Channel, Inbox)>,
    /// The channel to the process that writes the journal, if there is no master.
    journal: Option<Channel>,
    phase: Phase,
    addresses: Option<AddressWatch>,
    /// This process has been through a reload, so in HAProxy it would be a former worker.
    is_reloaded: bool,
}

/// What a serving process starts with, besides its configuration.
pub(super) struct PreviousState {
    /// The server states of the previous worker.
    pub(super) states: Option<String>,
    /// The stored overrides.
    pub(super) overrides: Vec<Override>,
}

/// The phases of a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    /// Trackers get time to move their virtual IPs away, and the clients of those to finish; then the signal takes
    /// effect.
    Releasing {
        since: u64,
        /// When it stops waiting for trackers: [`RELEASE_WITHIN`] after the signal, or after addresses were last leaving.
        until: u64,
        then: Signal,
        /// The wait has lasted longer than [`RELEASE_WITHIN`].
        is_prolonged: bool,
    },
    /// `grace`: the soft stop starts at `until`.
    Grace {
        until: u64,
    },
    /// Connections are finishing; at `hard_stop_at` they are closed.
    Draining {
        hard_stop_at: Option<u64>,
    },
    /// `hard-stop-after` has aborted the sessions, which are sending their last responses and log lines.
    Aborting {
        until: u64,
    },
}

/// How a serving process ended.
enum Exit {
    /// With this exit status.
    Status(u8),
    /// By this signal, at once.
    Signal(Signal),
}

impl ServingProcess {
    /// Drops privileges and starts serving.
    ///
    /// # Errors
    /// A limit, a privilege change or the start of the proxy fails.
    pub(super) fn start(
        options: &Options,
        mut config: Config,
        listeners: Listeners,
        signals: Signals,
        writer_client: Option<WriterClient>,
        PreviousState { states, overrides }: PreviousState,
    ) -> Result<Self, String> {
        let events = EventLoop::new(Clock::Monotonic).map_err(|error| error.to_string())?;
        events
            .register(&signals, SIGNALS, Interest::Readable)
            .map_err(|error| error.to_string())?;
        proxy_admin::listen::keep_namespaces(&config)
            .map_err(|error| format!("[haproxy.main()] {error}"))?;
        // Before the `chroot`, because the CPU quota is read from /proc and /sys.
        config.global.threads = Some(config.global.wanted_threads());
        let memory_limits =
            Some(Arc::new(sys::memory_limits::Limits::read(options.memory_bytes())));
        let maxconn = confinement::confine(options, &config)?;
        let running = run::Options {
            maxconn,
            memory: options.memory,
            memory_limits,
            quiet: options.quiet,
            states,
            overrides,
            has_predecessor: !options.finish.is_empty(),
            has_master: options.master,
            certificate_writer: writer_client.map(|writer_client| Arc::new(writer_client) as _),
        };
        let proxy = Proxy::start(config, running, listeners)
            .map_err(|error| format!("[haproxy.main()] {error}"))?;
        proxy.record_startup(stderr::take_recorded(), stderr::since_init());
        let (master, journal, phase) = (None, None, Phase::Serving);
        let listeners = Listeners::default();
        let addresses = watch_addresses(&events)
            .inspect_err(|error| {
                log::warn!("connections will stay open when their address is removed: {error}");
            })
            .ok();
        Ok(Self {
            proxy,
            listeners,
            events,
            signals,
            master,
            journal,
            phase,
            addresses,
            is_reloaded: false,
        })
    }

    /// Starts receiving messages from the master that sent `listeners`, and reports that this process serves.
    pub(super) fn attach_master(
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

    /// Accepts `track_proxy` connections on this socket.
    pub(super) fn accept_trackers(&self, listener: UnixListener) {
        if let Err(error) = self.proxy.serve_watchers(listener) {
            log::error!("track_proxy cannot monitor this proxy: {error}");
        }
    }

    /// Forwards events to the master, for the journal.
    pub(super) fn forward_events(&self, master: Channel) {
        let forward = move |event, lost| {
            // If the master is gone, this process exits anyway.
            let _ = certificate_writer::send_event(&master, &journal::encode_event(&event, lost));
        };
        if let Err(error) = self.proxy.start_journal(Box::new(forward)) {
            log::warn!("server events will not be recorded in the journal: {error}");
        }
    }

    /// Forwards events and stop signals to the certificate writer, for the journal.
    pub(super) fn forward_to_journal_writer(&mut self, writer: Channel) {
        match writer.try_clone() {
            Ok(events) => self.forward_events(events),
            Err(error) => log::warn!("server events will not be recorded in the journal: {error}"),
        }
        self.journal = Some(writer);
    }

    /// Forwards server states to the master, so that the next worker resumes with them if this one dies.
    pub(super) fn forward_states(&self, master: Channel) -> std::io::Result<()> {
        let forward = move |text: &str| {
            // If the master is gone, this process exits anyway.
            let _ = sys::memfd::sealed("haproxy-states", text.as_bytes())
                .and_then(|file| send(&master, STATES, &[file.as_fd()]));
        };
        self.proxy.start_state_reports(forward)
    }

    /// Serves until stopped, then removes `tracking_socket`; returns the exit status.
    pub(super) fn run(mut self, tracking_socket: Option<TrackingSocket>) -> u8 {
        // Reading a configuration takes much more memory than running it.
        sys::memory::release_unused();
        sys::memory::disable_fastbins();
        self.proxy.measure_memory();
        let exit = self.serve();
        self.proxy.flush();
        drop(tracking_socket);
        match exit {
            Exit::Status(status) => status,
            // As in HAProxy, the parent process sees the signal.
            Exit::Signal(signal) => {
                let _ = sys::process::end_by(signal);
                128 + u8::try_from(signal.number()).unwrap_or_default()
            }
        }
    }

    fn serve(&mut self) -> Exit {
        let mut ready = Vec::new();
        loop {
            let now = self.events.now();
            let deadline = match self.phase {
                Phase::Serving => self.proxy.next_retirement().map(|after| now + nanos(after)),
                Phase::Releasing { .. } => Some(now + POLL_INTERVAL),
                Phase::Aborting { until } => Some(until.min(now + POLL_INTERVAL)),
                Phase::Grace { until } => Some(until),
                Phase::Draining { hard_stop_at } => {
                    Some(hard_stop_at.unwrap_or(u64::MAX).min(now + POLL_INTERVAL))
                }
            };
            let address_check = self.addresses.as_ref().and_then(AddressWatch::poll_timeout);
            let deadline = deadline.into_iter().chain(address_check).min();
            if let Err(error) = self.events.wait(deadline, &mut ready) {
                log::error!("cannot wait for signals: {error}");
                return Exit::Status(1);
            }
            for received in pending_signals(&mut self.signals) {
                if let Some(exit) = self.handle_signal(received) {
                    return exit;
                }
            }
            if ready.contains(&MASTER) && !self.handle_master_messages() {
                // Without a master there would be no way to stop or reload this worker.
                return Exit::Status(1);
            }
            self.close_unreachable_clients();
            if let Some(exit) = self.advance() {
                return exit;
            }
        }
    }

    /// After a reload, scripts send SIGUSR1 to what they take for the old worker, which in HAProxy is already stopping
    /// and has been replaced. To stop the proxy, a script signals the master. An unknown sender (pid 0) may be the
    /// master too.
    fn is_meant_for_former_worker(&self, received: ReceivedSignal) -> bool {
        received.signal == Signal::DumpData
            && self.is_reloaded
            && self.phase == Phase::Serving
            && ![0, sys::process::parent_id()].contains(&received.pid)
    }

    fn handle_signal(&mut self, received: ReceivedSignal) -> Option<Exit> {
        let ReceivedSignal { signal, pid, .. } = received;
        if self.is_meant_for_former_worker(received) {
            log::warn!(
                "ignoring SIGUSR1 from process {pid}: after a reload, send it to the master"
            );
            return None;
        }
        if let Some((journal, stop)) = self.journal.as_ref().zip(journal::stop_event(signal)) {
            let _ = certificate_writer::send_event(journal, &journal::encode_event(&stop, 0));
        }
        match signal {
            Signal::Terminate | Signal::Interrupt | Signal::DumpData
                if self.phase == Phase::Serving && self.proxy.notify_watchers_of_stop() =>
            {
                let since = self.events.now();
                let until = since + nanos(RELEASE_WITHIN);
                self.phase = Phase::Releasing { since, until, then: signal, is_prolonged: false };
            }
            Signal::Terminate | Signal::Interrupt => match &mut self.phase {
                // `killall` and a terminal also signal the master, which forwards the signal a second time.
                Phase::Releasing { then, is_prolonged, .. }
                    if !*is_prolonged || *then == Signal::DumpData =>
                {
                    (*then, *is_prolonged) = (signal, false);
                }
                _ => return Some(Exit::Signal(signal)),
            },
            Signal::DumpData if self.phase == Phase::Serving => self.start_soft_stop(),
            Signal::Reload => signal_logs::dump_servers(&self.proxy.generation()),
            Signal::Memory => signal_logs::dump_memory(&self.proxy.generation()),
            Signal::Pause => self.pause(true),
            Signal::Resume => self.pause(false),
            _ => {}
        }
        None
    }

    /// SIGUSR1: accepts no new clients; existing ones may finish.
    fn start_soft_stop(&mut self) {
        self.proxy.announce_stop();
        let global = &self.proxy.generation().config.global;
        match global.grace {
            Some(grace) => self.phase = Phase::Grace { until: self.events.now() + nanos(grace) },
            None => self.start_draining(),
        }
    }

    fn start_draining(&mut self) {
        let generation = self.proxy.generation();
        signal_logs::stopped(&generation);
        // While any process has the listening sockets open, clients would queue on them.
        self.listeners = Listeners::default();
        self.send_to_master(STOPPING);
        self.proxy.soft_stop();
        let after = generation.config.global.hard_stop_after;
        let hard_stop_at = after.map(|after| self.events.now() + nanos(after));
        self.phase = Phase::Draining { hard_stop_at };
    }

    /// Frees earlier generations that are no longer in use.
    fn free_old_generations(&self) {
        if self.proxy.retire() {
            sys::memory::release_unused();
        }
    }

    /// Closes the connections of addresses that have left the machine.
    fn close_unreachable_clients(&mut self) {
        let Some(addresses) = &mut self.addresses else { return };
        let lost = addresses.take_lost(self.events.now(), |ip| self.proxy.is_leaving(ip));
        if !lost.is_empty() {
            self.proxy.close_unreachable_clients(&lost);
        }
    }

    /// Whether `signal`, which has `waited` for this long, must wait for trackers or for the clients of leaving
    /// addresses. A soft stop waits for clients anyway.
    fn is_still_needed(&self, waited: Duration, awaits_release: bool, signal: Signal) -> bool {
        let has_clients = || signal != Signal::DumpData && self.proxy.has_leaving_clients();
        if waited < STOP_DRAIN_LIMIT {
            return awaits_release && !self.proxy.is_released() || has_clients();
        }
        let is_closing = nanos(waited - STOP_DRAIN_LIMIT) < ABORT_TIMEOUT && has_clients();
        if is_closing {
            self.proxy.close_leaving_clients();
        }
        is_closing
    }

    /// Advances a stop. Returns how to exit once all connections have ended.
    fn advance(&mut self) -> Option<Exit> {
        let now = self.events.now();
        match self.phase {
            Phase::Serving => {
                self.free_old_generations();
                None
            }
            Phase::Releasing { since, mut until, then, is_prolonged } => {
                if self.proxy.has_leaving_addresses() {
                    until = now + nanos(RELEASE_WITHIN);
                }
                let waited = Duration::from_nanos(now - since);
                if self.is_still_needed(waited, now < until, then) {
                    let is_long = waited >= RELEASE_WITHIN;
                    if is_long && !is_prolonged {
                        self.send_to_master(DRAINING);
                        log::warn!(
                            "waiting up to {} s for the clients of a virtual IP that is leaving; \
                             another SIGTERM ends the wait",
                            STOP_DRAIN_LIMIT.as_secs()
                        );
                    }
                    self.phase = Phase::Releasing { since, until, then, is_prolonged: is_long };
                    return None;
                }
                if then != Signal::DumpData {
                    return Some(Exit::Signal(then));
                }
                self.start_soft_stop();
                None
            }
            Phase::Grace { until } => {
                if until <= now {
                    self.start_draining();
                }
                None
            }
            Phase::Draining { hard_stop_at } => {
                if hard_stop_at.is_some_and(|at| at <= now) {
                    signal_logs::hard_stopped(&self.proxy.generation());
                    self.proxy.hard_stop();
                    self.phase = Phase::Aborting { until: now + ABORT_TIMEOUT };
                }
                self.proxy.is_idle().then_some(Exit::Status(0))
            }
            Phase::Aborting { until } => {
                (until <= now || self.proxy.is_idle()).then_some(Exit::Status(0))
            }
        }
    }

    /// SIGTTOU and SIGTTIN: pauses or resumes the listeners, for another process that wants to bind their addresses.
    fn pause(&self, pause: bool) {
        self.proxy.pause(pause);
        signal_logs::paused(&self.proxy.generation(), pause);
    }

    /// Handles the master's messages; `false` if the master has ended.
    fn handle_master_messages(&mut self) -> bool {
        loop {
            let Some((master, inbox)) = &mut self.master else { return true };
            match inbox.read(master) {
                Ok(MasterMessage::Nothing) => return true,
                Ok(MasterMessage::Generation(generation, listeners)) => {
                    self.reload(&generation, listeners);
                }
                Ok(MasterMessage::Client(client)) => self.proxy.serve_api_client(client),
                Ok(MasterMessage::TrackingSocket(listener)) => self.accept_trackers(listener),
                Ok(MasterMessage::Overrides(file)) => match overrides::receive(file) {
                    Ok(stored) => self.proxy.load_overrides(stored),
                    Err(error) => log::error!("cannot read the overrides from the master: {error}"),
                },
                Ok(MasterMessage::FormerWorker(stream)) => self.proxy.add_former_worker(stream),
                Ok(MasterMessage::Successor(stream)) => self.proxy.serve_successor(stream),
                Ok(MasterMessage::Refusal(reason)) => self.proxy.set_reload_error(Some(reason)),
                Ok(MasterMessage::OutOfDescriptors) => {
                    self.report(REFUSED, Some(super::messages::OUT_OF_DESCRIPTORS.to_owned()));
                }
                Ok(MasterMessage::OutOfMemory(reason)) => self.report_too_large(reason),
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
        if self.proxy.hangs(STALL_TIMEOUT) {
            return self.send_to_master(HANGING);
        }
        // Free old generations first, or there would be three copies of each map for a while.
        if matches!(self.phase, Phase::Serving) {
            self.free_old_generations();
        }
        let applied =
            run::reserve_memory(generation.memory).map(|_memory| self.apply(generation, sent));
        match applied {
            Ok(Ok(())) => self.report(SERVING, None),
            Ok(Err(reason)) => self.report(REFUSED, Some(reason)),
            Err(reason) => self.report_too_large(reason),
        }
    }

    fn report_too_large(&self, reason: String) {
        self.report(&[TOO_LARGE, reason.as_bytes()].concat(), Some(reason));
    }

    /// Reports the result of a reload to the master.
    fn report(&self, message: &[u8], refusal: Option<String>) {
        if let Some(error) = &refusal {
            log::error!("{error}; the running configuration stays active");
        }
        self.proxy.set_reload_error(refusal);
        // The next worker must not get the server states of the previous configuration.
        self.proxy.flush_states();
        self.send_to_master(message);
        sys::memory::release_unused();
    }

    fn send_to_master(&self, message: &[u8]) {
        if let Some((master, _)) = &self.master {
            let _ = master.send(message, &[]);
        }
    }

    fn apply(&mut self, generation: &Generation, sent: Listeners) -> Result<(), String> {
        if matches!(self.phase, Phase::Draining { .. } | Phase::Aborting { .. }) {
            return Err("the worker is stopping".to_owned());
        }
        // Check resources first: new listeners and the runtime API start after the reload can no longer be refused, and
        // would never accept a client.
        let spare = (0..SPARE_DESCRIPTORS + sent.iter().count())
            .map(|_| self.signals.as_fd().try_clone_to_owned());
        spare.collect::<Result<Vec<_>, _>>().map_err(|_| super::messages::OUT_OF_DESCRIPTORS)?;
        probe_threads(SPARE_THREADS).map_err(|error| {
            format!("the worker cannot start more threads (see TasksMax=, pids.max): {error}")
        })?;
        let config = loading::load_from_record(&generation.options, &generation.record)?;
        if config.needs_net_admin
            && !self.proxy.generation().config.needs_net_admin
            && !confinement::may_administer_network()
        {
            return Err(format!("{}; restart the proxy", confinement::NO_PRIVILEGE));
        }
        proxy_admin::listen::keep_namespaces(&config)?;
        let limits = |config: &haproxy_cfg::model::Config| {
            let Global { maxconn, descriptors, fd_hard_limit, .. } = config.global;
            (maxconn, descriptors, fd_hard_limit, proxy_admin::run::udp_sessions(config))
        };
        let maxconn = match limits(&self.proxy.generation().config) == limits(&config) {
            true => None,
            false => Some(confinement::max_connections(&generation.options, &config)?),
        };
        let listeners = generation.listeners(self.listeners.clone(), sent);
        let listeners = listeners.map_err(|error| error.to_string())?;
        // `-C`: a deployment may have replaced the directory. In a `chroot`, file names start at the new root instead.
        if let Some(directory) = &generation.options.directory
            && config.global.chroot.is_none()
            && let Err(error) = std::env::set_current_dir(directory)
        {
            log::warn!("the worker cannot change to directory {} : {error}", directory.display());
        }
        let cause = if generation.is_refresh { Cause::WorkerReplacement } else { Cause::Reload };
        self.proxy.reload(config, listeners.clone(), maxconn, cause)?;
        self.listeners = listeners;
        self.is_reloaded |= !generation.is_refresh;
        Ok(())
    }
}

/// The pending signals, with SIGTTIN last. The kernel delivers signals in numerical order, so SIGTTIN would precede the
/// SIGTTOU that it is meant to undo, and the listeners would stay paused.
pub(super) fn pending_signals(signals: &mut Signals) -> Vec<ReceivedSignal> {
    let mut all: Vec<_> = std::iter::from_fn(|| signals.read().ok().flatten()).collect();
    all.arrange_by_key(|it| it.signal == Signal::Resume);
    all
}

/// Checks that `count` more threads can run at the same time.
fn probe_threads(count: usize) -> std::io::Result<()> {
    let Some(rest) = count.checked_sub(1) else { return Ok(()) };
    std::thread::Builder::new().spawn(move || probe_threads(rest))?.join().unwrap_or(Ok(()))
}

fn watch_addresses(events: &EventLoop) -> std::io::Result<AddressWatch> {
    let watch = AddressWatch::open().map_err(std::io::Error::other)?;
    events.register(&watch, ADDRESSES, Interest::Readable)?;
    Ok(watch)
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 4)
}
