//! The running proxy: starts the workers and background threads, and passes each generation to them.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use haproxy_cfg::model::Config;
use proxy_core::build::restore;
use proxy_core::filters::script;
use proxy_core::state::{Process, World};
use proxy_io::background::Succession;
use proxy_io::lock::lock;
use proxy_io::runtime::runtime;
use proxy_io::{clock, memory, thread};
use proxy_transport::accept::BindState;
use proxy_transport::listen::{Listener, Listeners, address};
use proxy_transport::tls;
use sys::memory_limits::Limits;
use tokio::sync::watch;

use super::accept::SocketCounters;
use super::log_forward;
use super::worker::{self, BoundSocket, Order, Worker};
use crate::acme::stapling::{self, Stapling};
use crate::acme::{Authorities, Keeper};
use crate::admin::api;
use crate::admin::journal::Keep;
use crate::admin::watchers::{self, Watchers};
use crate::certificates::Shelves;
use crate::peers::board::Boards;
use crate::reload::retired::{self, Retired};
use crate::running::{self, Notices, Running, Started};
use crate::{checks, pause, peers};

pub use proxy_core::build::Cause;
pub use proxy_core::state::descriptors::descriptors;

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
    /// This process replaces another, which hands over its stick tables (`-sf`).
    pub succeeds: bool,
    /// A master holds its sockets too: `shutdown frontend` cannot free them, so `-x` must still get them.
    pub has_master: bool,
    /// Writes ACME certificates to disk.
    pub keeper: Option<Arc<dyn Keeper>>,
}

/// The proxy cannot start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(String);

/// Makes a panic end the process, unless it affects only the connection in which it happens.
pub fn heed_panics() {
    sys::panics::end_the_process_unless(thread::is_serving);
}

/// The running proxy. It ends with the process.
#[derive(Debug)]
pub struct Proxy(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    world: RwLock<Arc<World>>,
    process: Arc<Process>,
    listeners: Mutex<Listeners>,
    workers: Arc<[Worker]>,
    /// Held while the configuration changes: reloads and commands come from several threads.
    changing: Mutex<()>,
    retired: Mutex<Retired>,
    checks: Mutex<Option<checks::Checks>>,
    peers: Mutex<Option<peers::Peers>>,
    succeeds: bool,
    has_master: bool,
    memory_limits: Option<Arc<Limits>>,
    authorities: Mutex<Option<Authorities>>,
    keeper: Option<Arc<dyn Keeper>>,
    talkers: Mutex<Talkers>,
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
        process.allow(options.maxconn.max(1));
        process.memory.store(options.memory.unwrap_or(0), Ordering::Relaxed);
        restore::restore_settings(&mut config, options.states.as_deref());
        let config = Arc::new(config);
        let openings = openings(&config, &listeners, process.extension::<SocketCounters>())
            .map_err(StartError)?;
        let world = Arc::new(World::new(Arc::clone(&config), Arc::clone(&process), None, 1));
        restore::restore(&world, options.states.as_deref());
        let bound_sockets = openings.into_iter().filter_map(|it| it.belongs_to(&world)).collect();
        process.logger.configure(&config);
        world.configure_process();
        process.logger.use_backends(&world);
        // Clients may be waiting already, and be served before checks begin.
        checks::follow_tracked(&world);
        let workers: io::Result<Vec<_>> =
            (0..process.threads).map(|number| worker::start(number, &config)).collect();
        let workers =
            workers.map_err(|error| StartError(format!("cannot start a thread: {error}")))?;
        let shared = Arc::new(Shared {
            world: RwLock::new(Arc::clone(&world)),
            process,
            listeners: Mutex::new(listeners),
            workers: workers.into(),
            changing: Mutex::default(),
            retired: Mutex::default(),
            checks: Mutex::default(),
            peers: Mutex::default(),
            succeeds: options.succeeds,
            has_master: options.has_master,
            memory_limits: options.memory_limits,
            authorities: Mutex::default(),
            keeper: options.keeper,
            talkers: Mutex::default(),
            states: OnceLock::new(),
        });
        let _ = world.process.extension::<Started>().0.set(Arc::new(Handle(Arc::clone(&shared))));
        // Clients may be waiting already.
        shared.measure_memory();
        // A Lua task must not activate another generation before this one is active.
        let alone = lock(&shared.changing);
        let hold = script::task::begin(&world);
        shared.serve(&world, bound_sockets);
        drop(alone);
        shared.talk(&world);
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
        let before = self.world();
        let alone = lock(&self.0.changing);
        if cause == Cause::Renewal {
            restore::restore_settings(&mut config, Some(&api::states(&self.world())));
        }
        self.0.process.extension::<Stapling>().pass_on(&mut config);
        self.0.go_over(config, listeners, cause, maxconn)?;
        drop(alone);
        // Only after unlocking: commands hold the certificate stores while they wait for `changing`.
        *Shelves::lock(&self.0.process) = Shelves::default();
        lock(&self.0.retired).add(before, &self.world(), cause);
        if let Some(maxconn) = maxconn {
            self.0.process.allow(maxconn.max(1));
            self.0.process.room.notify_waiters();
        }
        Ok(())
    }

    /// Derives the memory budget again. Call this when the start is complete and its temporary memory is freed.
    pub fn measure_memory(&self) {
        self.0.measure_memory();
    }

    /// Whether a worker thread stays unresponsive for `timeout` from now.
    pub fn hangs(&self, patience: Duration) -> bool {
        worker::any_hangs(&self.0.workers, patience)
    }

    /// How long until [`Self::retire`] is due. `None`: nothing is left of earlier configurations.
    pub fn next_retirement(&self) -> Option<Duration> {
        lock(&self.0.retired).patience()
    }

    /// Notifies idle clients of a reload, ends sessions of earlier generations after `hard-stop-after`, and drops
    /// unused generations. Returns whether any was dropped.
    pub fn retire(&self) -> bool {
        lock(&self.0.retired).remind(&self.world());
        lock(&self.0.retired).cut_overdue(&self.world());
        let unused = lock(&self.0.retired).take_unused();
        retired::forget(unused)
    }

    /// Stores the startup messages, for `show startup-logs`.
    pub fn remember_start(&self, text: String) {
        *lock(&self.0.process.extension::<Notices>().startup) = text;
    }

    /// Remembers why the last reload was refused; `None`: it was not.
    pub fn remember_refusal(&self, reason: Option<String>) {
        *lock(&self.0.process.extension::<Notices>().refusal) = reason;
    }

    /// Makes `stopping` true, so that a monitor of `monitor-uri` can send clients elsewhere during `grace`.
    pub fn announce_stop(&self) {
        self.0.process.told_to_stop.store(true, Ordering::Relaxed);
    }

    /// Stops accepting clients. Existing sessions may finish.
    pub fn soft_stop(&self) {
        self.announce_stop();
        let shared = &self.0;
        let _ = shared.process.stopped.set(clock::now());
        shared.process.stopping.store(true, Ordering::Relaxed);
        shared.process.extension::<Watchers>().tell();
        // A change that is under way would give the threads their sockets back.
        let alone = lock(&shared.changing);
        let world = shared.world();
        // Each worker must be the last owner of its sockets.
        *lock(&shared.listeners) = Listeners::default();
        shared.listen(&world, Vec::new());
        drop(alone);
        if let Some(peers) = &*lock(&shared.peers) {
            peers.hand_over(&world);
        }
        lock(&shared.checks).take();
        // The successor process serves these sockets now.
        *lock(&shared.talkers) = Talkers::default();
        for worker in &*shared.workers {
            let _ = worker.orders.send(Order::Part);
        }
        // This comes last because it joins the ACME thread, which may be waiting for a file write, or need `changing`
        // for a change in progress.
        let authorities = lock(&shared.authorities).take();
        drop(authorities);
    }

    /// Cancels all sessions that are not between two requests, as `shutdown sessions` does.
    pub fn hard_stop(&self) {
        self.0.process.clients.hard_stop(None);
    }

    /// Serves the watchers of this proxy (`track_proxy`) on this socket. A later call replaces the socket.
    ///
    /// # Errors
    /// Out of descriptors or threads.
    pub fn be_watched(&self, listener: UnixListener) -> io::Result<()> {
        watchers::listen(listener, Arc::new(Handle(Arc::clone(&self.0))))
    }

    /// Starts the event journal.
    ///
    /// # Errors
    /// Out of threads.
    pub fn keep_events(&self, keep: Keep) -> io::Result<()> {
        crate::admin::journal::start(Box::new(Handle(Arc::clone(&self.0))), keep)
    }

    /// Passes the server states to `keep`, now and after each change, for a process that may have to replace this one.
    ///
    /// # Errors
    /// Out of threads.
    pub fn keep_states(&self, mut keep: impl FnMut(&str) + Send + 'static) -> io::Result<()> {
        let proxy = Self(Arc::clone(&self.0));
        let (wake, woken) = channel();
        self.0.states.set(wake).map_err(|_| io::ErrorKind::AlreadyExists)?;
        std::thread::Builder::new().name("states".to_owned()).spawn(move || {
            let (mut last, mut waiter) = (String::new(), None);
            loop {
                let began = std::time::Instant::now();
                let now = api::states(&proxy.world());
                if now != last {
                    keep(&now);
                    last = now;
                }
                drop(waiter);
                // With very many servers report less often, to keep the cost negligible.
                waiter = woken.recv_timeout(Duration::from_secs(1).max(began.elapsed() * 200)).ok();
            }
        })?;
        Ok(())
    }

    /// Waits until the thread of [`Self::start_state_reports`] has reported the current states.
    pub fn tell_states(&self) {
        let (waiter, told) = channel();
        if self.0.states.get().is_some_and(|wake| wake.send(waiter).is_ok()) {
            let _ = told.recv();
        }
    }

    /// Notifies the watchers that this proxy is about to stop. `false`: there are none.
    pub fn leave(&self) -> bool {
        self.0.process.extension::<Watchers>().leave()
    }

    /// Whether no watcher needs this proxy any more.
    pub fn is_released(&self) -> bool {
        self.0.process.extension::<Watchers>().is_released()
    }

    /// Pauses or resumes all listeners, so that another process can try to bind their addresses.
    pub fn pause(&self, pause: bool) {
        let listeners = lock(&self.0.listeners).clone();
        let world = self.world();
        for front in &world.proxies {
            pause::pause(front, &world, &listeners, pause);
        }
        self.0.process.extension::<Watchers>().tell();
    }

    /// Serves a runtime API client that came through the master's socket and has full privileges.
    pub fn answer(&self, client: UnixStream) {
        let running = Handle(Arc::clone(&self.0));
        let answering = move || {
            if let Ok(runtime) = runtime() {
                // An error only means that the client has gone.
                let _ = runtime.block_on(api::answer(client, &running));
            }
        };
        if let Err(error) = std::thread::Builder::new().name("master".to_owned()).spawn(answering) {
            log::error!("cannot start the thread that responds to the master: {error}");
        }
    }

    /// Before the process exits: closes HTTP/3 connections, and waits briefly until all log lines are sent.
    pub fn flush(&self) {
        #[cfg(feature = "http3")]
        proxy_transport::quic::close_all();
        self.0.process.logger.flush(Duration::from_millis(300));
    }

    /// Whether no client is left or can arrive, and no stick table handover is running.
    pub fn is_idle(&self) -> bool {
        let process = &self.0.process;
        process.awaited.load(Ordering::Relaxed) == 0
            && process.connections.load(Ordering::Relaxed) == 0
            && proxy_io::outbox::is_idle()
            && !process.logger.has_foreign_senders()
            && !process.extension::<Boards>().handing_over.load(Ordering::Relaxed)
    }

    /// The active generation.
    pub fn world(&self) -> Arc<World> {
        self.0.world()
    }
}

impl Shared {
    fn world(&self) -> Arc<World> {
        Arc::clone(&self.world.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn measure_memory(&self) {
        if let Some((limit, left)) = self.memory_limits.as_ref().and_then(|it| it.tightest()) {
            memory::set_budget(Arc::downgrade(&self.process) as _, limit, left);
        }
    }

    /// Modifies the active configuration, excluding concurrent changes.
    fn amend(self: &Arc<Self>, change: &mut dyn FnMut(&mut Config)) -> Result<(), String> {
        let _alone = lock(&self.changing);
        if self.process.stopping.load(Ordering::Relaxed) {
            return Err("the process is stopping".to_owned());
        }
        let before = Arc::clone(&self.world().config);
        let mut config = (*before).clone();
        change(&mut config);
        let mut listeners = lock(&self.listeners).clone();
        for (old, new) in before.proxies.iter().zip(&config.proxies) {
            if new.is_shut_down && !old.is_shut_down {
                listeners.set_aside(old, &before, self.has_master);
            }
        }
        self.go_over(config, listeners, Cause::Order, None)
    }

    fn go_over(
        self: &Arc<Self>,
        config: Config,
        listeners: Listeners,
        cause: Cause,
        maxconn: Option<u32>,
    ) -> Result<(), String> {
        // Reuse the known sockets, so that their accept tasks continue.
        let listeners = listeners.as_known(&lock(&self.listeners));
        // Everything that can be refused comes before the first change.
        let openings = openings(&config, &listeners, self.process.extension::<SocketCounters>())?;
        let before = self.world();
        let world = Arc::new(before.next(config, cause, maxconn));
        let other = |scripts: &Arc<lua::Scripts>| {
            before.config.global.scripts.as_ref().is_none_or(|old| !Arc::ptr_eq(old, scripts))
        };
        let has_scripts = world.config.global.scripts.as_ref().is_some_and(other);
        let bound_sockets = openings.into_iter().filter_map(|it| it.belongs_to(&world)).collect();
        // A command must not reset what other commands have set.
        if cause != Cause::Order {
            world.configure_process();
        }
        self.process.logger.configure(&world.config);
        *self.world.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&world);
        self.process.activity.go_over(&before, &world);
        if cause == Cause::Reload {
            crate::reload::finish::finish(&world, &before, &listeners);
        }
        *lock(&self.listeners) = listeners;
        // Commands already use the new generation, but requests do not yet.
        let hold = has_scripts.then(|| script::task::begin(&world));
        self.process.put_in_force(&world);
        before.close_what_is_not_in(&world);
        tls::forget_unused();
        self.serve(&world, bound_sockets);
        // No command changes the API or `log-forward` sockets, and there may be no descriptors to restart them.
        if cause != Cause::Order {
            self.talk(&world);
        }
        drop(hold);
        Ok(())
    }

    /// Switches to a configuration that differs only in its servers. Listeners and runtime API clients are unaffected.
    /// `false`: generation `from`, on which it is based, is no longer active.
    fn change(&self, config: Config, from: u64) -> bool {
        let _alone = lock(&self.changing);
        let before = self.world();
        if before.generation != from {
            return false;
        }
        let world = Arc::new(before.next(config, Cause::Order, None));
        *self.world.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&world);
        self.process.put_in_force(&world);
        before.close_what_is_not_in(&world);
        self.check(&world);
        true
    }

    /// Checks the servers of this configuration.
    fn check(&self, world: &Arc<World>) {
        let mut checks = lock(&self.checks);
        if checks.is_none() {
            match checks::Checks::start() {
                Ok(begun) => *checks = Some(begun),
                Err(error) => log::error!("cannot run health checks: {error}"),
            }
        }
        if let Some(checks) = &*checks {
            checks.follow(Arc::clone(world));
        }
    }

    /// Shares stick tables with other nodes.
    fn share(&self, world: &Arc<World>) {
        let mut running = lock(&self.peers);
        if running.is_none() && peers::are_wanted(&world.config) {
            match peers::Peers::start(self.succeeds) {
                Ok(begun) => *running = Some(begun),
                Err(error) => log::error!("cannot synchronize stick tables: {error}"),
            }
        }
        if let Some(peers) = &*running {
            peers.follow(world, lock(&self.listeners).clone());
        }
    }

    /// Passes the generation to the thread for ACME and OCSP updates, starting it if needed.
    fn certify(self: &Arc<Self>, world: &Arc<World>) {
        let mut authorities = lock(&self.authorities);
        let config = &world.config;
        let is_needed = !config.managed.is_empty() || stapling::is_needed(config);
        if authorities.is_none() && is_needed && !self.process.stopping.load(Ordering::Relaxed) {
            let running = Arc::new(Handle(Arc::clone(self)));
            match Authorities::start(running, self.keeper.clone()) {
                Ok(begun) => *authorities = Some(begun),
                Err(error) => {
                    log::error!("cannot start the thread for ACME and ocsp-update: {error}");
                }
            }
        }
        if let Some(authorities) = &*authorities {
            authorities.follow(world);
        }
    }

    /// Passes the generation to the listeners, checks, peers and ACME.
    fn serve(self: &Arc<Self>, world: &Arc<World>, bound_sockets: Vec<BoundSocket>) {
        self.listen(world, bound_sockets);
        self.check(world);
        self.share(world);
        self.certify(world);
    }

    /// Spreads the listeners over the threads.
    fn listen(&self, world: &Arc<World>, bound_sockets: Vec<BoundSocket>) {
        let mut shares: Vec<Vec<BoundSocket>> = self.workers.iter().map(|_| Vec::new()).collect();
        for bound in bound_sockets {
            // A socket stays with its thread.
            shares[bound.socket.as_raw_fd() as usize % self.workers.len()].push(bound);
        }
        for (worker, bound_sockets) in self.workers.iter().zip(shares) {
            let _ = worker.orders.send(Order::Listen(
                Arc::clone(world),
                bound_sockets,
                Arc::clone(&self.workers),
            ));
        }
    }

    /// Serves all `stats socket`s on one thread, and `log-forward` on another: datagrams would be lost while a long API
    /// response is built.
    pub(super) fn talk(self: &Arc<Self>, world: &Arc<World>) {
        let mut left = lock(&self.listeners).clone();
        let binds =
            world.config.global.api.iter().flat_map(|bind| {
                bind.endpoints.iter().map(move |endpoint| (bind.clone(), endpoint))
            });
        let sockets: Vec<_> = binds
            .filter_map(|(bind, endpoint)| Some((left.take(endpoint, &bind.network)?, bind)))
            .collect();
        let mut forwards = Vec::new();
        for section in &world.config.forwards {
            let section = Arc::new(section.clone());
            for bind in &section.binds {
                let taken = bind.endpoints.iter().filter_map(|endpoint| {
                    Some((left.take(endpoint, &bind.network)?, Arc::clone(&section), bind.clone()))
                });
                forwards.extend(taken);
            }
        }
        let (stop, stopped) = watch::channel(());
        let mut talkers = lock(&self.talkers);
        drop(talkers.stop.replace(stop));
        let running: Arc<dyn Running> = Arc::new(Handle(Arc::clone(self)));
        if sockets.is_empty() {
            talkers.api = Succession::default();
        } else {
            let clients = api::Clients::new(world.config.global.api_clients);
            let (running, stopped) = (Arc::clone(&running), stopped.clone());
            let talking = || api::serve_all(sockets, running, clients, stopped);
            if let Err(error) = talkers.api.run("api", talking) {
                log::error!("cannot start the runtime API: {error}");
            }
        }
        if forwards.is_empty() {
            talkers.forward = Succession::default();
        } else {
            let forwarding = || log_forward::serve_all(forwards, running, stopped);
            if let Err(error) = talkers.forward.run("log-forward", forwarding) {
                log::error!("cannot start log-forward: {error}");
            }
        }
    }
}

/// The proxy as the runtime API sees it.
#[derive(Debug)]
struct Handle(Arc<Shared>);

impl running::Running for Handle {
    fn world(&self) -> Arc<World> {
        self.0.world()
    }

    fn listeners(&self) -> Listeners {
        lock(&self.0.listeners).clone()
    }

    fn change(&self, config: Config, from: u64) -> bool {
        self.0.change(config, from)
    }

    fn threads(&self) -> Vec<u32> {
        self.0.workers.iter().map(|worker| worker.connections.load(Ordering::Relaxed)).collect()
    }

    fn catch_up(&self, token: running::Token) {
        for worker in self.0.workers.iter() {
            // A thread that has ended has nothing to do.
            let _ = worker.orders.send(Order::CatchUp(token.clone()));
        }
    }

    fn amend(&self, change: &mut dyn FnMut(&mut Config)) -> Result<(), String> {
        self.0.amend(change)
    }
}

/// A listening socket with the settings of its line, before it is attached to a generation.
struct Opening {
    socket: Arc<OwnedFd>,
    bind_state: Arc<BindState>,
    connections: Arc<AtomicU32>,
    /// The index of the proxy in the configuration.
    place: usize,
    /// The socket's index within that proxy. Several may have the same address.
    number: usize,
}

impl Opening {
    fn belongs_to(self, world: &World) -> Option<BoundSocket> {
        let Self { socket, bind_state, connections, place, number } = self;
        let front = Arc::clone(&world.proxies[place]);
        let listening = Arc::clone(front.listening.get(number)?);
        Some(BoundSocket { socket, listening, bind_state, connections, front })
    }
}

/// Checks that certificates, keys and all other TLS settings are usable.
///
/// # Errors
/// The first unusable setting.
pub fn check(config: &Config) -> Result<(), String> {
    let checked = entrances(config).map(drop);
    tls::forget_unused();
    checked
}

/// Builds the state of each `bind` line, TLS included, with the index of its proxy.
fn entrances(config: &Config) -> Result<Vec<(usize, Arc<BindState>)>, String> {
    check_sections(config)?;
    let mut all = Vec::new();
    for (place, proxy) in config.proxies.iter().enumerate().filter(|(_, proxy)| !proxy.disabled) {
        for server in &proxy.servers {
            if let Some(settings) = server.tls_in_use() {
                tls::connecting(settings).map_err(|error| {
                    let line = if server.added { String::new() } else { at(config, server.place) };
                    format!("server {}/{}: {error}{line}", proxy.name, server.name)
                })?;
            }
        }
        for bind in &proxy.binds {
            let tls = bind.tls.as_ref().map(|settings| tls::Acceptor::new(settings)).transpose();
            let tls = tls.map_err(|error| {
                format!("proxy {}: bind: {error}{}", proxy.name, at(config, bind.place))
            })?;
            let (bind, tls) = (bind.clone(), tls.map(Arc::new));
            all.push((place, Arc::new(BindState { bind, tls })));
        }
    }
    Ok(all)
}

/// The file and line of the configuration, for the end of a message.
fn at(config: &Config, place: findings::source::Span) -> String {
    let file = config.sources.file(place.file).path().display();
    format!(" [{file}:{}]", config.sources.location(place).line)
}

/// Checks the TLS settings of `resolvers`, `ring`, `log-forward` and `peers` sections.
fn check_sections(config: &Config) -> Result<(), String> {
    for it in &config.resolvers {
        for settings in it.servers.iter().filter_map(|server| server.tls.as_ref()) {
            tls::connecting(settings).map_err(|error| format!("resolvers {}: {error}", it.name))?;
        }
    }
    for it in &config.rings {
        for settings in it.servers.iter().filter_map(|server| server.tls.as_ref()) {
            tls::connecting(settings).map_err(|error| format!("ring {}: {error}", it.name))?;
        }
    }
    let peers = || config.peers.iter().filter(|it| it.is_active());
    for it in peers() {
        for peer in &it.peers {
            let Some(settings) = peer.tls.as_ref().filter(|tls| tls.traffic) else { continue };
            tls::connecting(settings)
                .map_err(|error| format!("peers {}: {error}{}", it.name, at(config, peer.place)))?;
        }
    }
    let forwards = config.forwards.iter().map(|it| ("log-forward", &it.name, &it.binds));
    for (kind, name, binds) in forwards.chain(peers().map(|it| ("peers", &it.name, &it.binds))) {
        for bind in binds {
            let Some(settings) = &bind.tls else { continue };
            tls::Acceptor::new(settings)
                .map_err(|error| format!("{kind} {name}: {error}{}", at(config, bind.place)))?;
        }
    }
    Ok(())
}

/// Finds the socket of each address of each `bind` line.
fn openings(
    config: &Config,
    listeners: &Listeners,
    counters: &SocketCounters,
) -> Result<Vec<Opening>, String> {
    let servers = config.proxies.iter().flat_map(|proxy| &proxy.servers);
    if servers.filter_map(|server| server.tls.as_ref()).next().is_some() {
        tls::gather_entropy();
    }
    let mut left = listeners.clone();
    let mut openings: Vec<Opening> = Vec::new();
    let mut counter = counters.in_turn();
    for (place, bind_state) in entrances(config)? {
        for endpoint in &bind_state.bind.endpoints {
            let found = left.take(endpoint, &bind_state.bind.network);
            let Some(Listener { socket, .. }) = found else {
                let name = &config.proxies[place].name;
                return Err(format!("proxy {name}: no listening socket for {}", address(endpoint)));
            };
            let bind_state = Arc::clone(&bind_state);
            let connections = counter(&bind_state.bind, endpoint);
            let number =
                openings.last().filter(|it| it.place == place).map_or(0, |it| it.number + 1);
            openings.push(Opening { socket, bind_state, connections, place, number });
        }
    }
    Ok(openings)
}

/// The threads for the runtime API and `log-forward`. When this is dropped they stop accepting, and end with their last
/// clients.
#[derive(Debug, Default)]
pub(super) struct Talkers {
    stop: Option<watch::Sender<()>>,
    api: Succession,
    forward: Succession,
}

#[cfg(test)]
mod tests;
