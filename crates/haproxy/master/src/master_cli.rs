//! The master CLI (`-S`): its sockets, and the state that its clients see. Clients are rare and slow (often a person
//! typing), so each has a thread.

mod commands;
mod forward;
mod session;

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use findings::files::ReadError;
use haproxy_cfg::model::bind::{Bind, Endpoint, Level};
use haproxy_cfg::model::{Config, Global, Variables};
use haproxy_cfg::{Environment, HaproxyLevel, Options, System};
use proxy_admin::listen::{self, Listeners};
use sys::channel::Channel;

use super::programs::ProgramEntry;
use super::stderr;

/// The maximum number of concurrent clients. Further ones wait.
const MAX_CLIENTS: usize = 16;
/// Timeout for clients and the worker.
const IO_TIMEOUT: Duration = Duration::from_secs(60);

/// The part of the master's state that CLI clients see.
#[derive(Debug)]
pub(super) struct CliState {
    started: Instant,
    /// The number of all reloads, and of those refused since the last successful one.
    pub(super) reloads: (u32, u32),
    /// Clients that have requested a reload that has not started yet.
    pub(super) waiting: Vec<Requester>,
    /// One of the waiting clients has requested `hard-reload`.
    pub(super) is_hard: bool,
    /// The messages of the start or the last reload.
    startup_logs: String,
    /// Clients whose reload the master has sent to the worker, which may still refuse it.
    pub(super) unconfirmed: Vec<Requester>,
    /// The worker, if there is one.
    pub(super) worker: Option<WorkerEntry>,
    /// Former workers that have not exited yet, newest first, each with the number of the reload that replaced it.
    old_workers: Vec<(WorkerEntry, u32)>,
    /// The programs that run beside the worker.
    pub(super) programs: Vec<ProgramEntry>,
    /// The HAProxy version of the active configuration.
    pub(super) version: haproxy_cfg::Version,
    /// The environment that the active configuration has set.
    pub(super) environment: Arc<Variables>,
    /// The arguments of `-S`.
    binds: Vec<Bind>,
    clients: AtomicUsize,
}

impl CliState {
    /// Sets the current worker. The previous one becomes an old worker.
    pub(super) fn set_current_worker(&mut self, pid: u32, channel: Channel) {
        let known = self.old_workers.extract_if(.., |(it, _)| it.pid == pid).next();
        let since = known.map_or_else(Instant::now, |(it, _)| it.since);
        if let Some(previous) = self.worker.replace(WorkerEntry { pid, since, channel }) {
            self.old_workers.insert(0, (previous, self.reloads.0));
        }
    }

    /// Discards the startup logs, and records those of the reload that is starting.
    pub(super) fn start_reload(&mut self) {
        self.startup_logs.clear();
        stderr::restart_recording();
    }

    /// Sends clients the result of the start or a reload, as HAProxy does since 2.7.
    pub(super) fn respond(&mut self, clients: Vec<Requester>, result: Result<(), &str>) {
        self.startup_logs.push_str(&stderr::take_recorded());
        let text = match result {
            Ok(()) => format!("Success=1\n--\n{}\n", self.startup_logs),
            Err(error) => format!("Success=0\n--\n{error}\n{}\n", self.startup_logs),
        };
        for client in clients {
            // The client may have stopped waiting.
            let _ = client.response.send(text.clone());
        }
    }

    /// Removes a worker that has exited.
    pub(super) fn remove_worker(&mut self, pid: u32) {
        self.worker.take_if(|it| it.pid == pid);
        self.old_workers.retain(|(it, _)| it.pid != pid);
    }

    /// How many reloads an old worker has outlived, including the one that replaced it; 0 for any other pid.
    pub(super) fn outlived(&self, pid: u32) -> u32 {
        let found = self.old_workers.iter().find(|(it, _)| it.pid == pid);
        found.map_or(0, |(_, replaced_by)| self.reloads.0 - replaced_by + 1)
    }

    /// The worker that `@1` or `@!PID` selects. `target` is without the `@`.
    fn find(&self, target: &str) -> Option<&WorkerEntry> {
        let Some(pid) = target.strip_prefix('!') else {
            return self.worker.as_ref().filter(|_| target == "1");
        };
        let mut all = self.worker.iter().chain(self.old_workers.iter().map(|(it, _)| it));
        all.find(|it| pid.parse() == Ok(it.pid))
    }
}

/// A client that has requested a reload.
#[derive(Debug)]
pub(super) struct Requester {
    /// Its connection, which an upgrade passes to the next binary.
    pub(super) socket: OwnedFd,
    response: Sender<String>,
}

impl Requester {
    /// Takes over the connection of a client whose reload has started an upgrade.
    ///
    /// # Errors
    /// Out of descriptors or threads.
    pub(super) fn inherit(socket: OwnedFd) -> io::Result<Self> {
        let (response, received) = mpsc::channel::<String>();
        let mut client = File::from(socket.try_clone()?);
        let respond = move || received.recv().map(|text| client.write_all(text.as_bytes()));
        std::thread::Builder::new().name("master-client".to_owned()).spawn(respond)?;
        Ok(Self { socket, response })
    }
}

/// Sends the result of a reload to the clients that wait for the worker's response.
pub(super) fn finish_reload(shared: &SharedCliState, result: Result<(), &str>) {
    let mut state = lock(shared);
    let clients = std::mem::take(&mut state.unconfirmed);
    state.respond(clients, result);
}

/// A worker as the master CLI knows it.
#[derive(Debug)]
pub(super) struct WorkerEntry {
    pub(super) pid: u32,
    pub(super) since: Instant,
    pub(super) channel: Channel,
}

/// Shared by the master and all clients.
pub(super) type SharedCliState = Arc<Mutex<CliState>>;

pub(super) fn new_state() -> SharedCliState {
    let clients = AtomicUsize::new(0);
    let started = Instant::now();
    let (worker, programs, waiting, unconfirmed) = (None, Vec::new(), Vec::new(), Vec::new());
    Arc::new(Mutex::new(CliState {
        started,
        reloads: (0, 0),
        waiting,
        is_hard: false,
        startup_logs: String::new(),
        unconfirmed,
        worker,
        old_workers: Vec::new(),
        programs,
        version: haproxy_cfg::Version::default(),
        environment: Arc::default(),
        binds: Vec::new(),
        clients,
    }))
}

/// Locks the state; it is consistent even after a panic.
pub(super) fn lock(shared: &SharedCliState) -> MutexGuard<'_, CliState> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The pseudo file name under which the argument of `-S` is parsed.
const BIND_FILE: &str = "-S";

/// An environment with one more file, [`BIND_FILE`], that has this text.
struct WithBindFile<'a>(String, &'a dyn Environment);

impl Environment for WithBindFile<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        if path == Path::new(BIND_FILE) { Ok(self.0.clone().into()) } else { self.1.read(path) }
    }
    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        if path == Path::new(BIND_FILE) { None } else { self.1.folder(path) }
    }
    fn variable(&self, name: &str) -> Option<String> {
        self.1.variable(name)
    }
    fn user(&self, name: &str) -> Option<u32> {
        self.1.user(name)
    }
    fn group(&self, name: &str) -> Option<u32> {
        self.1.group(name)
    }
    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        self.1.addresses(host)
    }
    fn host_name(&self) -> String {
        self.1.host_name()
    }
}

/// Parses an argument of `-S`: the arguments of `stats socket`, separated by commas, as in
/// `/run/haproxy-master.sock,mode,600,level,operator`. The defaults are level `admin` and mode 600.
///
/// # Errors
/// The argument is invalid.
fn parse_bind(text: &str, system: &dyn Environment) -> Result<Bind, String> {
    let words: Vec<_> =
        text.split(',').map(|word| format!("'{}'", word.replace('\'', "'\\''"))).collect();
    let (address, options) = words.split_first().ok_or("-S: no address")?;
    let line =
        format!("global\n stats socket {address} level admin mode 600 {}\n", options.join(" "));
    let loaded =
        haproxy_cfg::load(&[BIND_FILE.into()], &Options::default(), &WithBindFile(line, system));
    let invalid = loaded.findings.iter().find(|it| it.class == HaproxyLevel::Alert);
    if let Some(invalid) = invalid {
        return Err(format!("'-S {text}' : {}", invalid.message));
    }
    let bind = loaded.config.and_then(|mut config| config.global.api.pop());
    bind.ok_or_else(|| {
        format!("'-S {text}' : expected an address, optionally followed by bind options")
    })
}

/// The addresses of `-S` to bind at startup. In an upgrade, the `exec` has closed this master's sockets, so a socket
/// file that is still bound belongs to a newer proxy (`-sf`) and must not be taken from it.
pub(super) fn addresses_to_bind(addresses: &[String], is_upgrade: bool) -> Vec<String> {
    let is_bound =
        |it: &Endpoint| matches!(it, Endpoint::Unix(path) if proxy_admin::listen::is_bound(path));
    let is_taken =
        |text: &str| parse_bind(text, &System).is_ok_and(|it| it.endpoints.iter().any(is_bound));
    addresses.iter().filter(|it| !(is_upgrade && is_taken(it))).cloned().collect()
}

/// Listens on the addresses of `-S`, reusing the sockets in `listeners` that are still reachable.
///
/// # Errors
/// An address is invalid or cannot be bound.
pub(super) fn listen(
    addresses: &[String],
    listeners: &mut Listeners,
    shared: &SharedCliState,
) -> Result<(), String> {
    let binds = addresses.iter().map(|it| parse_bind(it, &System));
    let binds = binds.collect::<Result<Vec<_>, _>>()?;
    let level_at = |endpoint: &Endpoint| {
        let bind = binds.iter().find(|bind| bind.endpoints.contains(endpoint));
        bind.map_or(Level::User, |bind| bind.level)
    };
    let global = Global { api: binds.clone(), ..Global::default() };
    let config = Config { global, ..Config::default() };
    let bound = listen::bind_again(&config, listeners, &|_| false)
        .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))?;
    for (listener, _) in bound.iter().zip(bound.not_in(listeners)).filter(|(_, is_new)| *is_new) {
        let level = level_at(&listener.endpoint);
        let socket = listener.as_fd().try_clone_to_owned().map_err(|error| error.to_string())?;
        let shared = Arc::clone(shared);
        std::thread::Builder::new()
            .name("master-api".to_owned())
            .spawn(move || accept(socket, level, &shared))
            .map_err(|error| error.to_string())?;
    }
    for (listener, _) in
        listeners.iter().zip(listeners.not_in(&bound)).filter(|(_, is_unused)| *is_unused)
    {
        // This ends the socket's accept thread.
        let _ = sys::accept::stop_listening(listener);
    }
    *listeners = bound;
    lock(shared).binds = binds;
    Ok(())
}

/// Serves clients as long as the socket listens.
fn accept(socket: OwnedFd, level: Level, shared: &SharedCliState) {
    let tcp = TcpListener::from(socket);
    let _ = tcp.set_nonblocking(false);
    if tcp.local_addr().is_ok() {
        serve(tcp.incoming(), level, shared);
    } else {
        serve(UnixListener::from(OwnedFd::from(tcp)).incoming(), level, shared);
    }
}

fn serve(
    clients: impl Iterator<Item = io::Result<impl Client + 'static>>,
    level: Level,
    shared: &SharedCliState,
) {
    for accepted in clients {
        let client = match accepted {
            Ok(client) => client,
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
            Err(_) => {
                // Probably out of file descriptors.
                std::thread::sleep(Duration::from_millis(100));
                continue;
            }
        };
        // This client waits for a slot, and later ones wait in the backlog: a command must not be lost.
        while lock(shared).clients.load(Ordering::Relaxed) >= MAX_CLIENTS {
            std::thread::sleep(Duration::from_millis(10));
        }
        lock(shared).clients.fetch_add(1, Ordering::Relaxed);
        let theirs = Arc::clone(shared);
        let thread = std::thread::Builder::new().name("master-client".to_owned());
        let run_session = move || {
            // The client may have disconnected.
            let _ = client
                .set_timeouts(IO_TIMEOUT)
                .and_then(|()| session::serve(&client, level, &theirs));
            lock(&theirs).clients.fetch_sub(1, Ordering::Relaxed);
        };
        if thread.spawn(run_session).is_err() {
            lock(shared).clients.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A TCP or unix connection.
trait Client: Send + AsFd {
    fn reader(&self) -> Box<dyn Read + '_>;
    fn writer(&self) -> Box<dyn Write + '_>;
    fn set_timeouts(&self, time: Duration) -> io::Result<()>;
}

macro_rules! client {
    ($stream:ty) => {
        impl Client for $stream {
            fn reader(&self) -> Box<dyn Read + '_> {
                Box::new(self)
            }
            fn writer(&self) -> Box<dyn Write + '_> {
                Box::new(self)
            }
            fn set_timeouts(&self, time: Duration) -> io::Result<()> {
                self.set_read_timeout(Some(time))?;
                self.set_write_timeout(Some(time))
            }
        }
    };
}
client!(std::net::TcpStream);
client!(UnixStream);

#[cfg(test)]
mod tests {
    use haproxy_cfg::Memory;

    use super::*;

    #[test]
    fn address_with_options_is_parsed_as_a_stats_socket() {
        let system = Memory::new().with_user("adm", 4);
        let read = |text| parse_bind(text, &system);
        let it = read("/run/haproxy-master.sock,mode,660,group,adm").unwrap();
        assert_eq!(it.endpoints, [Endpoint::Unix("/run/haproxy-master.sock".into())]);
        assert_eq!((it.permissions, it.level), ((Some(0o660), None, Some(4)), Level::Admin));
        let it = read("ipv4@127.0.0.1:9999,level,user").unwrap();
        assert_eq!(it.endpoints, [Endpoint::Ip("127.0.0.1:9999".parse().unwrap())]);
        assert_eq!((it.permissions.0, it.level), (Some(0o600), Level::User));
        assert_eq!(read(":9999").unwrap().endpoints, read("*:9999").unwrap().endpoints);
        assert_eq!(read("fd@7").unwrap().endpoints, [Endpoint::Descriptor(7)]);
        for invalid in ["", "/run/x,mode", "/run/x,mode,rw", "/run/x,colour,red", "fd@x"] {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }
}
