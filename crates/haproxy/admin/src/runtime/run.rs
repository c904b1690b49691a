//! The running proxy: starts the workers and background threads, and passes each generation to them.

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, TryLockError};
use std::time::Duration;

use control::overrides::Override;
use haproxy_cfg::model::Config;
pub use proxy_core::build::Cause;
use proxy_core::build::{instances, restore};
use proxy_core::filters::script;
pub use proxy_core::state::descriptors::{descriptors, udp_sessions};
use proxy_core::state::{Generation, Process};
use proxy_io::background::GenerationThread;
use proxy_io::lock::lock;
pub use proxy_io::memory::reserve as reserve_memory;
use proxy_io::runtime::runtime;
use proxy_io::{clock, memory, thread};
use proxy_transport::accept::BindState;
use proxy_transport::listen::{Listener, Listeners, address};
use proxy_transport::tls;
use sys::memory_limits::Limits;
use tokio::sync::watch;

use super::accept::SocketCounters;
use super::log_forward;
use super::worker::{self, BoundSocket, Command, Worker};
use crate::acme::stapling::{self, Stapling};
use crate::acme::{AcmeThread, CertificateWriter};
use crate::admin::journal::RecordSink;
use crate::admin::watchers::{self, Watchers};
use crate::admin::{api, overrides, stats};
use crate::certificates::PemStores;
use crate::http_client::HttpClient;
use crate::peers::stats::PeersStats;
use crate::reload::retired::{self, Retired};
use crate::running::{self, Notices, Running, Started};
use crate::tracing::Exporter;
use crate::{checks, dns, leaving, pause, peers};

/// Settings from the command line and the system.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The maximum number of connections of the process.
    pub maxconn: u32,
    /// `-m`, in megabytes.
    pub memory: Option<u64>,
    /// The memory limits of the process, with that of `-m`.
    pub memory_limits: Option<Arc<Limits>>,
    /// `-q`
    pub quiet: bool,
    /// The last server states that the previous process reported through [`Proxy::start_state_reports`]. For the
    /// servers that it knew, they override `server-state-file`.
    pub states: Option<String>,
    /// The stored overrides, oldest first.
    pub overrides: Vec<Override>,
    /// This process replaces another, which hands over its stick tables (`-sf`).
    pub has_predecessor: bool,
    /// A master holds its sockets too: `shutdown frontend` cannot free them, so `-x` must still get them.
    pub has_master: bool,
    /// Writes ACME certificates to disk.
    pub certificate_writer: Option<Arc<dyn CertificateWriter>>,
}

/// The proxy cannot start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(String);

/// Makes a panic end the process, unless it affects only the connection in which it happens.
pub fn install_panic_hook() {
    sys::panics::end_the_process_unless(thread::is_serving);
}

/// The running proxy. It ends with the process.
#[derive(Debug)]
pub struct Proxy(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    generation: RwLock<Arc<Generation>>,
    process: Arc<Process>,
    listeners: Mutex<Listeners>,
    /// The `bind` states of the active generation. A command changes few certificates, and shares the others with
    /// these.
    bind_states: Mutex<BindStates>,
    workers: Arc<[Worker]>,
    /// Held while the configuration changes: reloads and commands come from several threads.
    changing: Mutex<()>,
    retired: Mutex<Retired>,
    checks: Mutex<Option<checks::Checks>>,
    peers: Mutex<Option<peers::Peers>>,
    has_predecessor: bool,
    has_master: bool,
    memory_limits: Option<Arc<Limits>>,
    acme: Mutex<Option<AcmeThread>>,
    certificate_writer: Option<Arc<dyn CertificateWriter>>,
    exporter: Mutex<Option<Exporter>>,
    services: Mutex<ServiceThreads>,
    /// Wakes the thread of [`Proxy::start_state_reports`], which drops the received sender once it has reported.
    states: OnceLock<Sender<Sender<()>>>,
}

impl Proxy {
    /// Starts serving.
    ///
    /// # Errors
    /// A certificate is unusable, or a thread cannot be started.
    pub fn start(
        mut config: Config,
        options: Options,
        listeners: Listeners,
    ) -> Result<Self, StartError> {
        clock::tick();
        let mut process = crate::new_process();
        process.threads = config.global.wanted_threads();
        let process = Arc::new(process);
        process.set_hard_maxconn(options.maxconn.max(1));
        process.memory_limit_mb.store(options.memory.unwrap_or(0), Ordering::Relaxed);
        dns::template::FirstRecords::at_start(&config, &process, options.states.as_deref())
            .expand(&mut config, None);
        restore::restore_settings(&mut config, options.states.as_deref());
        let config = Arc::new(config);
        let bind_states = bind_states(&config, &[]).map_err(StartError)?;
        let pending = pending_sockets(
            &config,
            &bind_states,
            &listeners,
            process.extension::<SocketCounters>(),
        )
        .map_err(StartError)?;
        let generation = Generation::new(Arc::clone(&config), Arc::clone(&process), None, 1);
        let generation = Arc::new(generation.with_binds(bind_states.iter().map(|(_, it)| it)));
        restore::restore(&generation, options.states.as_deref());
        stats::file::preload(&generation, None);
        let bound_sockets: Vec<_> =
            pending.into_iter().filter_map(|it| it.attach(&generation)).collect();
        index_sockets(&generation, &bound_sockets);
        process.logger.configure(&config);
        generation.configure_process();
        generation.register_log_backends(None);
        // Clients may be waiting already, and be served before checks begin.
        checks::follow_tracked(&generation, None);
        overrides::load(&process, options.overrides);
        process.overrides.adopt(&generation, None);
        let workers: io::Result<Vec<_>> =
            (0..process.threads).map(|number| worker::start(number, &config)).collect();
        let workers =
            workers.map_err(|error| StartError(format!("cannot start a thread: {error}")))?;
        let shared = Arc::new(Shared {
            generation: RwLock::new(Arc::clone(&generation)),
            process,
            listeners: Mutex::new(listeners),
            bind_states: Mutex::new(bind_states),
            workers: workers.into(),
            changing: Mutex::default(),
            retired: Mutex::default(),
            checks: Mutex::default(),
            peers: Mutex::default(),
            has_predecessor: options.has_predecessor,
            has_master: options.has_master,
            memory_limits: options.memory_limits,
            acme: Mutex::default(),
            certificate_writer: options.certificate_writer,
            exporter: Mutex::default(),
            services: Mutex::default(),
            states: OnceLock::new(),
        });
        let _ =
            generation.process.extension::<Started>().0.set(Arc::new(Handle(Arc::clone(&shared))));
        // Clients may be waiting already.
        shared.measure_memory();
        // A Lua task must not activate another generation before this one is active.
        let guard = lock(&shared.changing);
        let hold = script::task::start_tasks(&generation);
        shared.serve(&generation, bound_sockets);
        drop(guard);
        shared.update_services(&generation);
        drop(hold);
        Ok(Self(shared))
    }

    /// Switches to another configuration. Established connections continue, and new requests use the new one. `maxconn`
    /// is the process's new connection limit, if it changed.
    ///
    /// # Errors
    /// The configuration is unusable. Nothing has changed then.
    pub fn reload(
        &self,
        mut config: Config,
        listeners: Listeners,
        maxconn: Option<u32>,
        cause: Cause,
    ) -> Result<(), String> {
        let before = self.generation();
        let first_records = dns::template::FirstRecords::at_reload(&config, &before);
        let guard = lock(&self.0.changing);
        first_records.expand(&mut config, Some(&self.generation()));
        if cause == Cause::WorkerReplacement {
            restore::restore_settings(&mut config, Some(&api::states(&self.generation())));
        }
        self.0.process.extension::<Stapling>().apply_known_responses(&mut config);
        self.0.switch_generation(config, listeners, cause, maxconn)?;
        drop(guard);
        // Only after unlocking: commands hold the certificate stores while they wait for `changing`.
        *PemStores::lock(&self.0.process) = PemStores::default();
        lock(&self.0.retired).add(before, &self.generation(), cause);
        if let Some(maxconn) = maxconn {
            self.0.process.set_hard_maxconn(maxconn.max(1));
            self.0.process.connection_closed.notify_waiters();
        }
        Ok(())
    }

    /// Derives the final memory budget. Call this once, when the start is complete and its temporary memory is freed.
    pub fn measure_memory(&self) {
        if let Some((limits, left)) = self.0.memory_limits.clone().zip(self.0.measure_memory()) {
            memory::hold_reserve(limits, left);
        }
    }

    /// Whether a worker thread stays unresponsive for `timeout` from now.
    pub fn hangs(&self, timeout: Duration) -> bool {
        worker::any_hangs(&self.0.workers, timeout)
    }

    /// How long until [`Self::retire`] is due. `None`: nothing is left of earlier configurations.
    pub fn next_retirement(&self) -> Option<Duration> {
        lock(&self.0.retired).poll_timeout()
    }

    /// Notifies idle clients of a reload, ends sessions of earlier generations after `hard-stop-after`, and drops
    /// unused generations. Returns whether any was dropped.
    pub fn retire(&self) -> bool {
        lock(&self.0.retired).remind(&self.generation());
        lock(&self.0.retired).cancel_overdue(&self.generation());
        let unused = lock(&self.0.retired).take_unused();
        retired::drop_generations(unused)
    }

    /// Stores the messages and the duration of the start, for `show startup-logs` and `show info`.
    pub fn record_startup(&self, messages: String, duration: Duration) {
        let notices = self.0.process.extension::<Notices>();
        *lock(&notices.startup) = messages;
        notices.boot_millis.store(duration.as_millis() as u64, Ordering::Relaxed);
    }

    /// Remembers why the last reload was refused; `None`: it was not.
    pub fn set_reload_error(&self, reason: Option<String>) {
        *lock(&self.0.process.extension::<Notices>().reload_error) = reason;
    }

    /// Makes `stopping` true, so that a monitor of `monitor-uri` can send clients elsewhere during `grace`.
    pub fn announce_stop(&self) {
        self.0.process.stop_requested.store(true, Ordering::Relaxed);
    }

    /// Stops accepting clients. Existing sessions may finish.
    pub fn soft_stop(&self) {
        self.announce_stop();
        let shared = &self.0;
        let _ = shared.process.stopping_since.set(clock::now());
        shared.process.stopping.store(true, Ordering::Relaxed);
        shared.process.extension::<Watchers>().notify();
        // A change that is under way would give the threads their sockets back.
        let guard = lock(&shared.changing);
        let generation = shared.generation();
        // Each worker must be the last owner of its sockets.
        *lock(&shared.listeners) = Listeners::default();
        index_sockets(&generation, &[]);
        shared.listen(&generation, Vec::new());
        drop(guard);
        if let Some(peers) = &*lock(&shared.peers) {
            peers.hand_over(&generation);
        }
        lock(&shared.checks).take();
        // The successor process serves these sockets now.
        *lock(&shared.services) = ServiceThreads::default();
        for worker in &*shared.workers {
            let _ = worker.commands.send(Command::CloseIdle);
        }
        // This comes last because it joins the ACME thread, which may be waiting for a file write, or need `changing`
        // for a change in progress.
        let acme = lock(&shared.acme).take();
        drop(acme);
    }

    /// Cancels all sessions that are not between two requests, as `shutdown sessions` does.
    pub fn hard_stop(&self) {
        self.0.process.clients.hard_stop(None);
    }

    /// Serves the watchers of this proxy (`track_proxy`) on this socket. A later call replaces the socket.
    ///
    /// # Errors
    /// Out of descriptors or threads.
    pub fn serve_watchers(&self, listener: UnixListener) -> io::Result<()> {
        watchers::listen(listener, Arc::new(Handle(Arc::clone(&self.0))))
    }

    /// Applies the stored overrides, which were read after the socket of [`Self::serve_watchers`] was published.
    pub fn load_overrides(&self, stored: Vec<Override>) {
        overrides::load(&self.0.process, stored);
    }

    /// Takes a connection to a worker that this one has replaced, to pass overrides on and to count its connections.
    pub fn add_former_worker(&self, stream: UnixStream) {
        overrides::add_former(&self.0.process, stream);
    }

    /// Serves the other end of that connection.
    pub fn serve_successor(&self, stream: UnixStream) {
        overrides::successor_connected(&self.0.process);
        self.0.process.extension::<Watchers>().add_client(stream);
    }

    /// Starts the event journal.
    ///
    /// # Errors
    /// Out of threads.
    pub fn start_journal(&self, keep: RecordSink) -> io::Result<()> {
        crate::admin::journal::start(Box::new(Handle(Arc::clone(&self.0))), keep)
    }

    /// Passes the server states to `keep`, now and after each change, for a process that may have to replace this one.
    ///
    /// # Errors
    /// Out of threads.
    pub fn start_state_reports(
        &self,
        mut keep: impl FnMut(&str) + Send + 'static,
    ) -> io::Result<()> {
        let proxy = Self(Arc::clone(&self.0));
        let (wake, woken) = channel();
        self.0.states.set(wake).map_err(|_| io::ErrorKind::AlreadyExists)?;
        std::thread::Builder::new().name("states".to_owned()).spawn(move || {
            let (mut last, mut waiter) = (String::new(), None);
            loop {
                let start_time = std::time::Instant::now();
                let now = api::states(&proxy.generation());
                if now != last {
                    keep(&now);
                    last = now;
                }
                drop(waiter);
                // With very many servers report less often, to keep the cost negligible.
                waiter =
                    woken.recv_timeout(Duration::from_secs(1).max(start_time.elapsed() * 200)).ok();
            }
        })?;
        Ok(())
    }

    /// Waits until the thread of [`Self::start_state_reports`] has reported the current states.
    pub fn flush_states(&self) {
        let (waiter, reported) = channel();
        if self.0.states.get().is_some_and(|wake| wake.send(waiter).is_ok()) {
            let _ = reported.recv();
        }
    }

    /// Notifies the watchers that this proxy is about to stop. `false`: there are none.
    pub fn notify_watchers_of_stop(&self) -> bool {
        self.0.process.extension::<Watchers>().announce_stop()
    }

    /// Whether no watcher needs this proxy any more.
    pub fn is_released(&self) -> bool {
        self.0.process.extension::<Watchers>().is_released()
    }

    /// Whether the daemon reports that an address is leaving this machine.
    pub fn has_leaving_addresses(&self) -> bool {
        leaving::has_addresses(&self.0.process)
    }

    /// Whether this address is leaving.
    pub fn is_leaving(&self, address: IpAddr) -> bool {
        leaving::has_address(&self.0.process, address)
    }

    /// Whether such an address has clients, here or in a former worker.
    pub fn has_leaving_clients(&self) -> bool {
        leaving::has_clients(&self.0.process)
    }

    /// Closes both sides of the connections to such addresses.
    pub fn close_leaving_clients(&self) {
        leaving::close_all(&self.generation());
    }

    /// Closes both sides of the connections to these addresses, which this machine no longer has.
    pub fn close_unreachable_clients(&self, addresses: &HashSet<IpAddr>) {
        leaving::close_lost(&self.generation(), addresses);
    }

    /// Pauses or resumes all listeners, so that another process can try to bind their addresses.
    pub fn pause(&self, pause: bool) {
        let generation = self.generation();
        for front in &generation.proxies {
            pause::pause(front, &generation, pause);
        }
        self.0.process.extension::<Watchers>().notify();
    }

    /// Serves a runtime API client that came through the master's socket and has full privileges.
    pub fn serve_api_client(&self, client: UnixStream) {
        let running = Handle(Arc::clone(&self.0));
        let serve_client = move || {
            if let Ok(runtime) = runtime() {
                // An error only means that the client has gone.
                let _ = runtime.block_on(api::serve_master_client(client, &running));
            }
        };
        if let Err(error) =
            std::thread::Builder::new().name("master".to_owned()).spawn(serve_client)
        {
            log::error!("cannot start the thread that responds to the master: {error}");
        }
    }

    /// Before the process exits: closes HTTP/3 connections, and waits briefly until all spans and log lines are sent.
    pub fn flush(&self) {
        #[cfg(feature = "http3")]
        proxy_transport::quic::close_all();
        if let Some(exporter) = &*lock(&self.0.exporter) {
            exporter.flush();
        }
        self.0.process.logger.flush(Duration::from_millis(300));
    }

    /// Whether no client is left or can arrive, and no stick table handover is running.
    pub fn is_idle(&self) -> bool {
        let process = &self.0.process;
        process.stop_blockers.load(Ordering::Relaxed) == 0
            && process.connections.load(Ordering::Relaxed) == 0
            && process.udp.count.load(Ordering::Relaxed) == 0
            && proxy_io::tcp::outbox::is_idle()
            && !process.logger.has_foreign_senders()
            && !process.extension::<PeersStats>().handing_over.load(Ordering::Relaxed)
    }

    /// The active generation.
    pub fn generation(&self) -> Arc<Generation> {
        self.0.generation()
    }
}

impl Shared {
    fn generation(&self) -> Arc<Generation> {
        Arc::clone(&self.generation.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets the budget, and returns the bytes that are left. `None`: there is no limit.
    fn measure_memory(&self) -> Option<u64> {
        let (limit, left) = self.memory_limits.as_ref()?.tightest()?;
        memory::set_budget(Arc::downgrade(&self.process) as _, limit, left);
        http::h2::limit_window_growth(left);
        Some(left)
    }

    /// Modifies the active configuration, excluding concurrent changes.
    fn amend(self: &Arc<Self>, change: &mut dyn FnMut(&mut Config)) -> Result<(), String> {
        let _guard = lock(&self.changing);
        if self.process.stopping.load(Ordering::Relaxed) {
            return Err("the process is stopping".to_owned());
        }
        let before = Arc::clone(&self.generation().config);
        let mut config = (*before).clone();
        change(&mut config);
        let mut listeners = lock(&self.listeners).clone();
        for (old, new) in before.proxies.iter().zip(&config.proxies) {
            if new.is_shut_down && !old.is_shut_down {
                listeners.set_aside(old, &before, self.has_master);
            }
        }
        self.switch_generation(config, listeners, Cause::Command, None)
    }

    fn switch_generation(
        self: &Arc<Self>,
        config: Config,
        listeners: Listeners,
        cause: Cause,
        maxconn: Option<u32>,
    ) -> Result<(), String> {
        // Reuse the known sockets, so that their accept tasks continue.
        let listeners = listeners.as_known(&lock(&self.listeners));
        // Everything that can be refused comes before the first change.
        let mut previous = lock(&self.bind_states);
        let states = bind_states(&config, if cause == Cause::Command { &previous } else { &[] })?;
        let pending = pending_sockets(
            &config,
            &states,
            &listeners,
            self.process.extension::<SocketCounters>(),
        )?;
        previous.clone_from(&states);
        drop(previous);
        let before = self.generation();
        let generation = before.next(config, cause, maxconn);
        let generation = Arc::new(generation.with_binds(states.iter().map(|(_, it)| it)));
        let other = |scripts: &Arc<lua::Scripts>| {
            before.config.global.scripts.as_ref().is_none_or(|old| !Arc::ptr_eq(old, scripts))
        };
        let has_scripts = generation.config.global.scripts.as_ref().is_some_and(other);
        let bound_sockets: Vec<_> =
            pending.into_iter().filter_map(|it| it.attach(&generation)).collect();
        // A command must not reset what other commands have set.
        if cause != Cause::Command {
            generation.configure_process();
            stats::file::preload(&generation, Some(&before));
        }
        self.process.logger.configure(&generation.config);
        index_sockets(&generation, &bound_sockets);
        self.process.overrides.adopt(&generation, Some(&before));
        if cause == Cause::WorkerReplacement {
            instances::settle(&generation, &before);
        }
        *self.generation.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&generation);
        self.process.activity.carry_over(&before, &generation);
        if cause == Cause::Reload {
            crate::reload::finish::finish(&generation, &before);
        }
        *lock(&self.listeners) = listeners;
        // Commands already use the new generation, but requests do not yet.
        let hold = has_scripts.then(|| script::task::start_tasks(&generation));
        self.process.activate(&generation);
        before.release_resources_not_in(&generation);
        tls::forget_unused();
        self.serve(&generation, bound_sockets);
        // No command changes the API or `log-forward` sockets, and there may be no descriptors to restart them.
        if cause != Cause::Command {
            self.update_services(&generation);
        }
        drop(hold);
        Ok(())
    }

    /// Switches to a configuration that differs only in its backends and servers. Listeners and runtime API clients are unaffected.
    /// `false`: generation `from`, on which it is based, is no longer active.
    fn change(&self, config: Config, from: u64) -> bool {
        let _guard = lock(&self.changing);
        let before = self.generation();
        if before.id != from {
            return false;
        }
        self.switch_servers(&before, config);
        true
    }

    /// See [`Running::try_derive`]. The caller is the health check thread, which a stop joins and which must not stall
    /// during a reload.
    fn try_derive(&self, change: &mut dyn FnMut(&Generation) -> Option<Config>) -> bool {
        let guard = self.changing.try_lock();
        if matches!(guard, Err(TryLockError::WouldBlock))
            || self.process.stopping.load(Ordering::Relaxed)
        {
            return false;
        }
        let before = self.generation();
        if let Some(config) = change(&before) {
            self.switch_servers(&before, config);
        }
        true
    }

    /// Activates other backends or servers. The caller holds `changing`.
    fn switch_servers(&self, before: &Generation, config: Config) {
        let generation = Arc::new(before.next(config, Cause::Command, None));
        self.process.overrides.adopt(&generation, Some(before));
        instances::settle(&generation, before);
        *self.generation.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&generation);
        self.process.activate(&generation);
        before.release_resources_not_in(&generation);
        self.update_checks(&generation);
    }

    /// Checks the servers of this configuration.
    fn update_checks(&self, generation: &Arc<Generation>) {
        let mut checks = lock(&self.checks);
        if checks.is_none() {
            match checks::Checks::start() {
                Ok(started) => *checks = Some(started),
                Err(error) => log::error!("cannot run health checks: {error}"),
            }
        }
        if let Some(checks) = &*checks {
            checks.follow(Arc::clone(generation));
        }
    }

    /// Shares stick tables with other nodes.
    fn update_peers(&self, generation: &Arc<Generation>) {
        let mut running = lock(&self.peers);
        if running.is_none() && peers::is_needed(&generation.config) {
            match peers::Peers::start(self.has_predecessor) {
                Ok(started) => *running = Some(started),
                Err(error) => log::error!("cannot synchronize stick tables: {error}"),
            }
        }
        if let Some(peers) = &*running {
            peers.follow(generation, lock(&self.listeners).clone());
        }
    }

    /// Passes the generation to the thread for ACME and OCSP updates, starting it if needed.
    fn update_acme(self: &Arc<Self>, generation: &Arc<Generation>) {
        let mut acme = lock(&self.acme);
        let config = &generation.config;
        let is_needed = !config.managed.is_empty() || stapling::is_needed(config);
        if acme.is_none() && is_needed && !self.process.stopping.load(Ordering::Relaxed) {
            let running = Arc::new(Handle(Arc::clone(self)));
            match AcmeThread::start(running, self.certificate_writer.clone()) {
                Ok(started) => *acme = Some(started),
                Err(error) => {
                    log::error!("cannot start the thread for ACME and ocsp-update: {error}");
                }
            }
        }
        if let Some(acme) = &*acme {
            acme.follow(generation);
        }
    }

    /// Starts the exporter of spans if the configuration is the first with a collector.
    fn update_exporter(self: &Arc<Self>, config: &Config) {
        let mut exporter = lock(&self.exporter);
        if let Some(exporter) = &*exporter {
            exporter.retry_now();
        } else if config.global.tracing.collector.is_some() {
            match Exporter::start(Arc::new(Handle(Arc::clone(self)))) {
                Ok(started) => *exporter = Some(started),
                Err(error) => log::error!("cannot start the thread that exports spans: {error}"),
            }
        }
    }

    /// Passes the generation to the listeners, checks, peers and ACME.
    fn serve(self: &Arc<Self>, generation: &Arc<Generation>, bound_sockets: Vec<BoundSocket>) {
        self.listen(generation, bound_sockets);
        self.update_checks(generation);
        self.update_peers(generation);
        self.update_acme(generation);
    }

    /// Spreads the listeners over the threads.
    fn listen(&self, generation: &Arc<Generation>, bound_sockets: Vec<BoundSocket>) {
        let mut shares: Vec<Vec<BoundSocket>> = self.workers.iter().map(|_| Vec::new()).collect();
        for bound in bound_sockets {
            // A socket stays with its thread.
            shares[bound.socket.as_raw_fd() as usize % self.workers.len()].push(bound);
        }
        for (worker, bound_sockets) in self.workers.iter().zip(shares) {
            let _ = worker.commands.send(Command::Listen(
                Arc::clone(generation),
                bound_sockets,
                Arc::clone(&self.workers),
            ));
        }
    }

    /// Serves all `stats socket`s on one thread, and `log-forward` on another: datagrams would be lost while a long API
    /// response is built. The exporter of spans has a third.
    pub(super) fn update_services(self: &Arc<Self>, generation: &Arc<Generation>) {
        self.update_exporter(&generation.config);
        let mut left = lock(&self.listeners).clone();
        let binds =
            generation.config.global.api.iter().flat_map(|bind| {
                bind.endpoints.iter().map(move |endpoint| (bind.clone(), endpoint))
            });
        let sockets: Vec<_> = binds
            .filter_map(|(bind, endpoint)| Some((left.take(endpoint, &bind.network)?, bind)))
            .collect();
        let mut forwards = Vec::new();
        for section in &generation.config.forwards {
            let section = Arc::new(section.clone());
            for bind in &section.binds {
                let taken = bind.endpoints.iter().filter_map(|endpoint| {
                    Some((left.take(endpoint, &bind.network)?, Arc::clone(&section), bind.clone()))
                });
                forwards.extend(taken);
            }
        }
        let (stop, stopped) = watch::channel(());
        let mut services = lock(&self.services);
        drop(services.stop.replace(stop));
        let running: Arc<dyn Running> = Arc::new(Handle(Arc::clone(self)));
        if sockets.is_empty() {
            services.api = GenerationThread::default();
        } else {
            let clients = api::Clients::new(generation.config.global.api_clients);
            let (running, stopped) = (Arc::clone(&running), stopped.clone());
            let serving = || api::serve_all(sockets, running, clients, stopped);
            if let Err(error) = services.api.run("api", serving) {
                log::error!("cannot start the runtime API: {error}");
            }
        }
        if forwards.is_empty() {
            services.forward = GenerationThread::default();
        } else {
            let forwarding = || log_forward::serve_all(forwards, running, stopped);
            if let Err(error) = services.forward.run("log-forward", forwarding) {
                log::error!("cannot start log-forward: {error}");
            }
        }
    }
}

/// Lets commands find the sockets of a frontend.
fn index_sockets(generation: &Generation, sockets: &[BoundSocket]) {
    let all = sockets
        .iter()
        .map(|it| (&*it.front, &it.socket, &it.listening.endpoint, &it.bind_state.bind));
    pause::set_sockets(generation, all);
}

/// The proxy as the runtime API sees it.
#[derive(Debug)]
struct Handle(Arc<Shared>);

impl running::Running for Handle {
    fn generation(&self) -> Arc<Generation> {
        self.0.generation()
    }

    fn listeners(&self) -> Listeners {
        lock(&self.0.listeners).clone()
    }

    fn try_apply(&self, config: Config, from: u64) -> bool {
        self.0.change(config, from)
    }

    fn try_derive(&self, change: &mut dyn FnMut(&Generation) -> Option<Config>) -> bool {
        self.0.try_derive(change)
    }

    fn connections_per_thread(&self) -> Vec<u32> {
        self.0.workers.iter().map(|worker| worker.connections.load(Ordering::Relaxed)).collect()
    }

    fn sync_threads(&self, token: running::Token) {
        for worker in self.0.workers.iter() {
            // A thread that has ended has nothing to do.
            let _ = worker.commands.send(Command::CatchUp(token.clone()));
        }
    }

    fn modify_config(&self, change: &mut dyn FnMut(&mut Config)) -> Result<(), String> {
        self.0.amend(change)
    }
}

/// A listening socket with the settings of its line, before it is attached to a generation.
struct PendingSocket {
    socket: Arc<OwnedFd>,
    bind_state: Arc<BindState>,
    connections: Arc<AtomicU32>,
    /// The index of the proxy in the configuration.
    proxy_index: usize,
    /// The socket's index within that proxy. Several may have the same address.
    number: usize,
}

impl PendingSocket {
    fn attach(self, generation: &Generation) -> Option<BoundSocket> {
        let Self { socket, bind_state, connections, proxy_index, number } = self;
        let front = Arc::clone(&generation.proxies[proxy_index]);
        let listening = Arc::clone(front.listeners.get(number)?);
        Some(BoundSocket { socket, listening, bind_state, connections, front })
    }
}

/// Checks that certificates, keys and all other TLS settings are usable.
///
/// # Errors
/// The first unusable setting.
pub fn check(config: &Config) -> Result<(), String> {
    let checked = bind_states(config, &[]).map(drop);
    tls::forget_unused();
    checked
}

/// Builds and drops the state with which a configuration is served, for a caller that measures its memory. Returns an
/// estimate of the bytes that its health checks add.
pub fn build_without_serving(config: Config) -> u64 {
    /// A task, and its first check: after a reload, all servers are checked at once.
    const PER_CHECK: u64 = 4 << 10;
    let servers = config.proxies.iter().flat_map(|proxy| &proxy.servers);
    let checks = servers.filter(|server| server.check.enabled).count();
    let _bind_states = bind_states(&config, &[]);
    let generation = Generation::new(Arc::new(config), Arc::new(crate::new_process()), None, 1);
    drop(api::states(&generation));
    checks as u64 * PER_CHECK
}

/// The state of each `bind` line, with the index of its proxy.
type BindStates = Vec<(usize, Arc<BindState>)>;

/// Builds the state of each `bind` line, TLS included. What has not changed is taken from `previous`.
fn bind_states(
    config: &Config,
    previous: &[(usize, Arc<BindState>)],
) -> Result<BindStates, String> {
    check_sections(config)?;
    let mut all = Vec::new();
    for (proxy_index, proxy) in
        config.proxies.iter().enumerate().filter(|(_, proxy)| !proxy.disabled)
    {
        // Instances have the TLS settings of their template.
        for server in proxy.server_lines().filter(|it| it.instance().is_none()) {
            if let Some(settings) = server.tls_in_use() {
                tls::new_connector(settings).map_err(|error| {
                    let line = if server.added {
                        String::new()
                    } else {
                        location_suffix(config, server.span)
                    };
                    format!("server {}/{}: {error}{line}", proxy.name, server.name)
                })?;
            }
        }
        for bind in &proxy.binds {
            let old = previous.get(all.len());
            let old = old.and_then(|(_, old)| old.tls.as_ref().zip(old.bind.tls.as_deref()));
            let tls =
                bind.tls.as_deref().map(|settings| tls::Acceptor::after(old, settings)).transpose();
            let tls = tls.map_err(|error| {
                format!("proxy {}: bind: {error}{}", proxy.name, location_suffix(config, bind.span))
            })?;
            all.push((proxy_index, Arc::new(BindState { bind: bind.clone(), tls })));
        }
    }
    Ok(all)
}

/// The file and line of the configuration, for the end of a message.
fn location_suffix(config: &Config, span: findings::source::Span) -> String {
    let file = config.sources.file(span.file).path().display();
    format!(" [{file}:{}]", config.sources.location(span).line)
}

/// Checks the TLS settings of `tracing-collector`, and of `resolvers`, `ring`, `log-forward` and `peers` sections.
fn check_sections(config: &Config) -> Result<(), String> {
    if let Some(collector) = config.global.tracing.collector.as_ref().filter(|it| it.url.is_https) {
        HttpClient::new(config, &collector.url.host, None).connector().map_err(|error| {
            format!("tracing-collector: {error}{}", location_suffix(config, collector.span))
        })?;
    }
    for it in &config.resolvers {
        for settings in it.servers.iter().filter_map(|server| server.tls.as_ref()) {
            tls::new_connector(settings)
                .map_err(|error| format!("resolvers {}: {error}", it.name))?;
        }
    }
    for it in &config.rings {
        for settings in it.servers.iter().filter_map(|server| server.tls.as_ref()) {
            tls::new_connector(settings).map_err(|error| format!("ring {}: {error}", it.name))?;
        }
    }
    let peers = || config.peers.iter().filter(|it| it.is_active());
    for it in peers() {
        for peer in &it.peers {
            let Some(settings) = peer.tls.as_ref().filter(|tls| tls.traffic) else { continue };
            tls::new_connector(settings).map_err(|error| {
                format!("peers {}: {error}{}", it.name, location_suffix(config, peer.span))
            })?;
        }
    }
    let forwards = config.forwards.iter().map(|it| ("log-forward", &it.name, &it.binds));
    for (kind, name, binds) in forwards.chain(peers().map(|it| ("peers", &it.name, &it.binds))) {
        for bind in binds {
            let Some(settings) = &bind.tls else { continue };
            tls::Acceptor::new(settings).map_err(|error| {
                format!("{kind} {name}: {error}{}", location_suffix(config, bind.span))
            })?;
        }
    }
    Ok(())
}

/// Finds the socket of each address of each `bind` line.
fn pending_sockets(
    config: &Config,
    bind_states: &BindStates,
    listeners: &Listeners,
    counters: &SocketCounters,
) -> Result<Vec<PendingSocket>, String> {
    let servers = config.proxies.iter().flat_map(|proxy| proxy.server_lines());
    if servers.filter_map(|server| server.tls.as_ref()).next().is_some() {
        tls::gather_entropy();
    }
    let mut left = listeners.clone();
    let mut pending: Vec<PendingSocket> = Vec::new();
    let mut counter = counters.allocator();
    for &(proxy_index, ref bind_state) in bind_states {
        for endpoint in &bind_state.bind.endpoints {
            let found = left.take(endpoint, &bind_state.bind.network);
            let Some(Listener { socket, .. }) = found else {
                let name = &config.proxies[proxy_index].name;
                return Err(format!("proxy {name}: no listening socket for {}", address(endpoint)));
            };
            let bind_state = Arc::clone(bind_state);
            let connections = counter(&bind_state.bind, endpoint);
            let number = pending
                .last()
                .filter(|it| it.proxy_index == proxy_index)
                .map_or(0, |it| it.number + 1);
            pending.push(PendingSocket { socket, bind_state, connections, proxy_index, number });
        }
    }
    Ok(pending)
}

/// The threads for the runtime API and `log-forward`. When this is dropped they stop accepting, and end with their last
/// clients.
#[derive(Debug, Default)]
pub(super) struct ServiceThreads {
    stop: Option<watch::Sender<()>>,
    api: GenerationThread,
    forward: GenerationThread,
}

#[cfg(test)]
mod tests;
