//! `standfast role apply`: the part of `apply` and `rollback` that runs as root on each node.
//!
//! | task | module |
//! |---|---|
//! | finding, reading and reloading the proxy and the daemon | `service` |
//! | old and new contents, and writing them | `change` |
//! | the stored versions | `store` |
//! | health | `observation`, `probes` |

pub(super) mod change;
mod observation;
mod probes;
mod service;
pub(super) mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use control::journal::APPLY;
use control::overrides::Target;
use control::{Severity, Timestamp};
use inspect::api::Api;
use inspect::configuration::Texts;
use inspect::plan;
use inspect::plan::Failure;
use inspect::terminal::Presentation;
use journal::{Journal, Origin, event};

use self::change::{Change, Files, Side};
use self::probes::{Endpoints, Probes};
pub(super) use self::service::real_path;
use self::service::{Reading, Service};
use self::store::Store;
use super::health::Health;
use super::protocol::{
    Greeting, HEARTBEAT, Header, Identity, Kind, Lines, NewFile, Reply, Request, Response, Review,
    Switched, VERSION,
};
use inspect::api;

/// The hidden argument, in place of a role's name, that starts this process.
pub const NODE_WORD: &str = "apply";
/// The node exits when the coordinator has sent nothing for this long.
const IDLE_TIMEOUT: Duration = HEARTBEAT.saturating_mul(6);
/// How long to wait for the lock. The process of an interrupted run finishes its last request first.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves requests until standard input ends; returns the exit status.
pub fn run() -> u8 {
    match serve() {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("{error}");
            1
        }
    }
}

fn serve() -> io::Result<()> {
    // Lua scripts may print while they are loaded.
    let mut output = sys::terminal::take_output()?;
    let (mut input, (sender, requests)) = (Lines::new(io::stdin())?, channel());
    std::thread::Builder::new().spawn(move || {
        loop {
            match input.next(IDLE_TIMEOUT) {
                Ok(line) if line.is_empty() => {}
                Ok(line) => drop(sender.send(line)),
                // A write to the dead connection may block. Every step can be interrupted.
                Err(error) if error.kind() == io::ErrorKind::TimedOut => std::process::exit(1),
                Err(_) => return,
            }
        }
    })?;
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let greeting = serde_json::to_string(&Greeting { standfast_apply: VERSION, version })?;
    // The login script may have printed an incomplete line.
    output.write_all(format!("\n{greeting}\n").as_bytes())?;
    let mut node = Node::new();
    for line in requests {
        let reply = node.handle(serde_json::from_slice(&line)?);
        output.write_all((serde_json::to_string(&reply)? + "\n").as_bytes())?;
    }
    Ok(())
}

/// Identifies this node by its boot id and the directory with its sockets.
pub(super) fn machine_id() -> String {
    let run = Path::new("/run").metadata().map(|it| (it.dev(), it.ino())).unwrap_or_default();
    format!("{}-{}-{}", sys::clock::boot_id(), run.0, run.1)
}

/// The state of one connection.
struct Node {
    api: Api,
    presentation: Presentation,
    store: Store,
    services: Vec<Service>,
    /// The name in the journal.
    name: String,
    /// The lock, and the operator who has it.
    lock: Option<(File, String)>,
    staged: BTreeMap<PathBuf, NewFile>,
    /// What each service reads with the staged files.
    readings: Vec<Reading>,
    /// The change of the last review, with the endpoints before and after it.
    reviewed: Option<(Change, Endpoints, Endpoints)>,
    probes: Probes,
    is_activated: bool,
}

impl Node {
    fn new() -> Self {
        let socket = std::env::var_os("STANDFAST_SOCKET").unwrap_or_else(|| api::SOCKET.into());
        Self {
            api: Api::at(socket),
            presentation: Presentation::default(),
            store: Store::at(journal::directory().join("apply")),
            services: Vec::new(),
            name: sys::users::host_name(),
            lock: None,
            staged: BTreeMap::new(),
            readings: Vec::new(),
            reviewed: None,
            probes: Probes::default(),
            is_activated: false,
        }
    }

    fn handle(&mut self, request: Request) -> Reply {
        let done = |()| Response::Done;
        match request {
            Request::Identify { socket, presentation } => {
                self.presentation = presentation;
                self.api = socket.map_or_else(|| self.api.clone(), Api::at);
                self.identify().map(Response::Identity)
            }
            Request::Lock { by } => {
                if self.lock.is_none() {
                    self.lock = Some((lock(&by)?, by));
                    // Another operator may have finished a change meanwhile.
                    self.services = service::discover(&self.api)?;
                }
                self.store.history().map(Response::History)
            }
            _ if self.lock.is_none() => Err("the node is not locked".to_owned()),
            Request::Stage { files } => {
                self.staged = files;
                self.read_all(&self.staged_files());
                Ok(Response::Inventory(
                    self.readings.iter().map(|it| it.inventory.clone()).collect(),
                ))
            }
            Request::Review => self.review().map(Response::Review),
            Request::ReviewUndo { number, force } => {
                self.review_undo(number, force).map(Response::Review)
            }
            Request::Prepare { header } => self.prepare(&header),
            Request::Discard { number } => self.store.discard(number).map(done),
            Request::Probe => {
                let (mut health, exempt) = (Health::default(), self.status()?.1);
                self.probes.run(false, &mut health, |it| exempt.contains(it));
                Ok(Response::Health(health))
            }
            Request::Activate { number } => {
                self.is_activated = true;
                self.switch(number, Side::New, "apply").map(Response::Switched)
            }
            Request::Restore { number, is_automatic } => {
                let command = if is_automatic { "automatic rollback" } else { "rollback" };
                self.switch(number, Side::Old, command).map(Response::Switched)
            }
            Request::Observe => {
                let (mut health, exempt) = self.status()?;
                if self.is_activated {
                    self.probes.run(true, &mut health, |it| exempt.contains(it));
                }
                Ok(Response::Health(health))
            }
            Request::Mark { number, state } => self.store.mark(number, state).map(done),
        }
    }

    fn identify(&mut self) -> Result<Identity, String> {
        let mut identity = Identity {
            machine: machine_id(),
            names: vec![supervisor::reading::host_id()],
            group: Vec::new(),
        };
        let services = service::discover(&self.api)?;
        if let Some((config_id, model)) = services.iter().find_map(|it| it.model(&it.loaded.files))
        {
            let own = supervisor::machine::addresses();
            let others = model.global.api.nodes.iter().filter(|it| !own.contains(it));
            identity.group = others.map(ToString::to_string).collect();
            identity.names.extend(model.global.router_id.iter().cloned().chain([config_id]));
            self.name = model.global.router_id.unwrap_or_else(sys::users::host_name);
        }
        Ok(identity)
    }

    fn staged_files(&self) -> Files {
        self.staged.iter().map(|(path, it)| (path.clone(), Some(it.content.clone()))).collect()
    }

    fn read_all(&mut self, files: &Files) {
        let shows_values = self.presentation.values_in_errors;
        self.readings = self.services.iter().map(|it| it.read(files, shows_values)).collect();
    }

    fn review(&mut self) -> Result<Review, String> {
        let unfinished = self.store.unfinished()?;
        let earlier = |kind| {
            let entries = unfinished.iter().flat_map(|it| &it.0);
            entries.filter(move |(_, it)| it.kind == kind).map(|(path, _)| path)
        };
        let (mut change, mut affected) = (Change::default(), Vec::new());
        for (index, (service, reading)) in self.services.iter().zip(&self.readings).enumerate() {
            let is_read = |path: &PathBuf| {
                reading.inventory.files.contains_key(path)
                    || service.loaded.files.contains_key(path)
            };
            if !self.staged.keys().chain(earlier(service.kind())).any(is_read) {
                continue;
            }
            self.check(index)?;
            let before = service.read(&service.loaded.files, false);
            // Only a valid configuration reveals which of its files are protected.
            let read_before = before.writable().filter(|_| before.error.is_none());
            let mut paths: BTreeSet<_> = reading.writable().chain(read_before).cloned().collect();
            paths.extend(earlier(service.kind()).cloned());
            paths.retain(|path| {
                !reading.inventory.files.get(path).is_some_and(|it| it.is_protected)
            });
            change.add(service.state(), paths, &self.staged, &unfinished)?;
            affected.push(index);
        }
        let (mut old, mut new) = (Endpoints::new(), Endpoints::new());
        for &index in &affected {
            old.extend(self.services[index].read(&change.files(Side::Old), false).endpoints);
            new.extend(self.readings[index].endpoints.clone());
        }
        // A reload tolerates errors that the daemon already has, and so does its plan.
        let of_daemon = affected.iter().filter(|it| self.services[**it].kind() == Kind::Daemon);
        let parts: Vec<_> =
            affected.iter().flat_map(|it| self.readings[*it].parts.clone()).collect();
        for &index in of_daemon {
            if let Err(Failure::Files(findings)) = self.plan(&[index], self.presentation) {
                return Err(findings.trim_end().to_owned());
            }
            if let Some(reason) = self.services[index].refusal(&self.staged_files(), &parts) {
                return Err(format!("the daemon would refuse the configuration: {reason}"));
            }
        }
        let review = self.describe(&change, Side::New, &affected);
        self.reviewed = Some((change, old, new));
        Ok(review)
    }

    fn review_undo(&mut self, number: u64, force: bool) -> Result<Review, String> {
        let change = self.store.change(number)?;
        let changed = self.services.iter().find_map(|it| change.changed_since(it.state()));
        if let Some(path) = changed.filter(|_| !force) {
            return Err(format!(
                "{} has changed since version {number}, and a rollback would undo that too: use \
                 --force if you want this",
                path.display()
            ));
        }
        self.read_all(&change.files(Side::Old));
        let is_affected = |index: &usize| {
            change.0.keys().any(|it| self.readings[*index].inventory.files.contains_key(it))
                || change.missing_in(self.services[*index].state(), Side::Old).is_some()
        };
        let affected: Vec<_> = (0..self.services.len()).filter(is_affected).collect();
        affected.iter().try_for_each(|index| self.check(*index))?;
        change.check_room()?;
        Ok(self.describe(&change, Side::Old, &affected))
    }

    /// Checks that a service can be reloaded with the staged files.
    fn check(&self, index: usize) -> Result<(), String> {
        let refused = |error| format!("the proxy would refuse the configuration:\n{error}");
        let error = self.readings[index].error.as_ref().map(refused);
        self.services[index].blocker.clone().or(error).map_or(Ok(()), Err)
    }

    fn plan(&self, services: &[usize], presentation: Presentation) -> Result<plan::Plan, Failure> {
        let texts = Texts::default();
        services.iter().for_each(|index| self.readings[*index].share(&texts));
        let paths: Vec<_> = services.iter().flat_map(|it| self.services[*it].paths()).collect();
        plan::of_files(&paths, texts, &self.api, presentation)
    }

    fn describe(&self, change: &Change, side: Side, affected: &[usize]) -> Review {
        let mut review = Review { files: change.effects(side), ..Review::default() };
        if review.files.is_empty() {
            return review;
        }
        let (running, stopped): (Vec<usize>, Vec<usize>) =
            affected.iter().partition(|it| self.services[**it].is_running);
        if !running.is_empty() {
            // Here an error becomes part of the plan.
            let values_in_errors = self.presentation.values_in_output;
            let presentation = Presentation { values_in_errors, ..self.presentation };
            review.plan = match self.plan(&running, presentation) {
                Ok(plan) => {
                    let changes =
                        plan.changes.iter().filter_map(|it| serde_json::to_value(it).ok());
                    review.changes = changes.collect();
                    plan::text(&plan.changes, presentation)
                }
                Err(error) => {
                    format!("the plan is not available: {}\n", error.to_string().trim_end())
                }
            };
        }
        for index in stopped {
            let kind = self.services[index].kind();
            review.plan += &format!("{kind} is not running: it reads the files when it starts\n");
        }
        review
    }

    fn prepare(&mut self, header: &Header) -> Reply {
        let (change, old, new) = self.reviewed.take().ok_or("no change was reviewed")?;
        let earlier = self.store.unfinished_baseline()?;
        let is_continuation = earlier.is_some();
        let baseline = match earlier {
            Some(baseline) => baseline,
            None => {
                let (mut health, exempt) = self.status()?;
                // A server that was unreachable at its old address has not become worse.
                Probes::new(&old, &new).run(true, &mut health, |it| exempt.contains(it));
                health
            }
        };
        self.store.create(header, &change, &baseline)?;
        change.check_room()?;
        self.probes = Probes::new(&new, &old);
        Ok(Response::Prepared { baseline, is_continuation })
    }

    /// The node's health without probes, and the servers that are out of service on purpose.
    fn status(&self) -> Result<(Health, BTreeSet<String>), String> {
        let status = api::local_status(&self.api).map_err(|error| error.to_string())?;
        let servers = control::proxies::overridden_servers().into_iter();
        let overridden = servers.filter_map(|name| match name {
            Target::Server { backend, server } => Some(probes::server_name(&backend, &server)),
            _ => None,
        });
        Ok(observation::of(&status, overridden.collect()))
    }

    /// Installs one side of a version, and reloads the services that do not run it yet.
    fn switch(&mut self, number: u64, side: Side, command: &str) -> Result<Switched, String> {
        let change = self.store.change(number)?;
        let written = change.install(side, |path, it| self.store.back_up(number, path, it))?;
        let mut outdated = service::discover(&self.api)?;
        outdated.retain(|it| change.missing_in(it.state(), side).is_some());
        if written > 0 || !outdated.is_empty() {
            self.record(command, number, &change);
        }
        // The daemon goes first if it can, because it may track a backend that the proxy is about to lose.
        if outdated.len() > 1 {
            outdated.sort_by_cached_key(|it| !it.is_ready(&self.api));
        }
        let mut reloaded = Vec::new();
        for mut service in outdated {
            service.reload(&self.api)?;
            if let Some(path) = change.missing_in(service.state(), side) {
                let (kind, path) = (service.kind(), path.display());
                return Err(format!("{kind} has loaded another {path}: was it edited meanwhile?"));
            }
            reloaded.push(service.kind());
        }
        Ok(Switched { written, reloaded })
    }

    /// Adds a command to the journal, for `standfast timeline`.
    fn record(&self, command: &str, number: u64, change: &Change) {
        let mut journal = Journal::start(Origin {
            path: journal::path(&journal::directory(), APPLY, ""),
            node: self.name.clone(),
            role: APPLY.to_owned(),
            boot: sys::clock::boot_id(),
            is_first: false,
            earlier: Vec::new(),
        });
        let paths: Vec<_> = change.0.keys().filter_map(|it| it.to_str()).collect();
        let files = control::daemon::list_of(&paths);
        let text = format!("command: {command} of version {number} ({files})");
        let mut record = event(Timestamp::now(), Severity::Info, "order", text);
        record.cause = self.lock.as_ref().map(|(_, by)| format!("requested by {by}"));
        journal.add_unnumbered(record, 0);
        journal.end();
    }
}

/// Takes the node's lock, which ends with this process, and writes the operator into it.
fn lock(by: &str) -> Result<File, String> {
    let directory = Path::new(control::sockets::DIRECTORY);
    let path = directory.join(control::drift::APPLY_LOCK);
    let failed = |error: io::Error| format!("cannot lock {}: {error}", path.display());
    sys::fsafe::make_public_directory(directory).map_err(failed)?;
    let mut file = sys::fsafe::append(&path, 0o600).map_err(failed)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::Error(error)) => return Err(failed(error)),
            Err(TryLockError::WouldBlock) if Instant::now() >= deadline => {
                let other = sys::fsafe::text_or_empty(&path);
                return Err(format!(
                    "another apply or rollback is in progress (locked by {other}); try again when \
                     it has finished"
                ));
            }
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(50)),
        }
    }
    // The name is only used in the message above, so a full disk is not an error.
    let _ = file.set_len(0).and_then(|()| file.write_all(by.as_bytes()));
    Ok(file)
}
