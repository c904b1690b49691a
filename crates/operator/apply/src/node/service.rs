//! The services of this node: what they have loaded, what they would load with other files, and how they reload.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use control::proxy::Part;
use findings::files::{FileSystem, MemoryFiles, ReadError};
use haproxy_cfg::{Config, Environment, PassphraseCommand, System};
use inspect::api::{Api, Target};
use inspect::configuration::Texts;
use inspect::terminal::Presentation;
use keepalived_conf::files::PlainFiles;
use keepalived_conf::model::Model;
use manifest::Purpose;
use proxy_master::{Invocation, RunningMaster};
use sorting::Arrange as _;
use supervisor::names::MachineNames;
use supervisor::reading;
use supervisor::reading::ConfigText;

use super::change::{self, Files, Loaded};
use super::probes::{self, Endpoints};
use crate::protocol::{Content, Inventory, Kind, Listed};
use inspect::api;

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// A proxy or the daemon. A service that is installed but not running has loaded nothing.
#[derive(Debug)]
pub(super) struct Service {
    program: Program,
    pub(super) loaded: Loaded,
    pub(super) is_running: bool,
    /// Why the service cannot be changed: a process that this command cannot reload is running instead.
    pub(super) blocker: Option<String>,
}

#[derive(Debug)]
enum Program {
    Proxy { invocation: Box<Invocation>, master: Option<Box<RunningMaster>> },
    Daemon { main: PathBuf, config_id: Option<String>, pid: Option<u32> },
}

/// The result of loading a service's configuration with some files replaced.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) inventory: Inventory,
    /// Why the proxy would refuse the configuration.
    pub(super) error: Option<String>,
    /// The proxy's frontends and backends.
    pub(super) parts: Vec<Part>,
    pub(super) endpoints: Endpoints,
    /// The replaced files that were read, under the names that the configuration used.
    used: BTreeMap<PathBuf, Content>,
}

impl Reading {
    /// The files that may be written.
    pub(super) fn writable(&self) -> impl Iterator<Item = &PathBuf> {
        self.inventory.files.iter().filter(|(_, it)| !it.is_protected).map(|(path, _)| path)
    }

    /// Passes the replaced files to `standfast plan`.
    pub(super) fn share(&self, texts: &Texts) {
        self.used.iter().for_each(|(path, it)| texts.keep(path, it.bytes().to_vec()));
    }
}

/// Finds all services.
///
/// # Errors
/// A service does not respond, or its version is too old.
pub(super) fn discover(api: &Api) -> Result<Vec<Service>, String> {
    let masters = RunningMaster::all().map_err(|it| format!("cannot query the proxy: {it}"))?;
    let running = match api::running(api) {
        Ok(running) => Some(running),
        Err(error) if error.is_daemon_absent() => None,
        Err(error) => return Err(error.to_string()),
    };
    let mut proxies = running.iter().flat_map(|it| &it.status.proxies).filter(|it| !it.stopping);
    if proxies.any(|it| RunningMaster::is_reachable(it.pid) == Some(false)) {
        return Err("the running proxy is too old for this command: run systemctl reload \
                    standfast-proxy there to upgrade it"
            .to_owned());
    }
    let mut all: Vec<_> = masters.into_iter().map(Service::of_master).collect();
    if all.is_empty() {
        all.extend(Service::stopped(Program::Proxy {
            invocation: Invocation::of_service(inspect::services::proxy()).into(),
            master: None,
        }));
    }
    match running.filter(|it| it.status.daemon.pid != 0) {
        Some(running) => all.push(Service::of_daemon(running)?),
        None => {
            let main = inspect::services::failover();
            let config_id = inspect::services::config_id(&main);
            all.extend(Service::stopped(Program::Daemon { main, config_id, pid: None }));
        }
    }
    Ok(all)
}

/// Why the files of a service that seems to be stopped cannot be applied.
fn blocker(kind: Kind) -> Option<String> {
    let (original, name) =
        if kind == Kind::Proxy { ("haproxy", "HAProxy") } else { ("keepalived", "Keepalived") };
    if kind == Kind::Proxy && control::proxies::running().iter().any(|it| !it.stopping) {
        return Some(
            "the proxy has no master process that could reload it: start it with -W".into(),
        );
    }
    inspect::host::runs_only_original(original)
        .then(|| format!("the original {name} is running, which this command cannot reload"))
}

impl Service {
    fn of_master(mut master: RunningMaster) -> Self {
        let files = std::mem::take(&mut master.files).into_iter();
        let files = files.map(|(path, it)| (path, it.map(Content::from))).collect();
        let loaded = Loaded { files, folders: std::mem::take(&mut master.folders) };
        let program = Program::Proxy {
            invocation: master.invocation.clone().into(),
            master: Some(master.into()),
        };
        Self { program, loaded, is_running: true, blocker: None }
    }

    fn of_daemon(running: api::Running) -> Result<Self, String> {
        let text = ConfigText::of_daemon(running.status.daemon.pid)
            .map_err(|error| format!("cannot read the daemon's configuration: {error}"))?
            .ok_or("the running daemon is too old for this command: run standfast upgrade there")?;
        let folders = text.patterns().filter_map(folder_of_pattern).collect();
        let main = text.files.first().map(|it| normalized(it.path.as_ref())).unwrap_or_default();
        let mut files = Files::new();
        for file in text.files {
            let (path, bytes) =
                (normalized(file.path.as_ref()), keepalived_conf::bytes::of_text(&file.text));
            // The daemon keeps the decoded text, which lacks a byte order mark, for example.
            let is_same = |it: &Content| textfile::decode(it.bytes()).is_ok_and(|it| it == bytes);
            let on_disk = change::read(&path)?;
            if on_disk.is_some() || !file.path.contains(WILDCARDS) {
                files.insert(path, on_disk.filter(is_same).or_else(|| Some(bytes.clone().into())));
            }
        }
        let program = Program::Daemon {
            main,
            config_id: running.configuration.config_id,
            pid: Some(running.status.daemon.pid),
        };
        Ok(Self { program, loaded: Loaded { files, folders }, is_running: true, blocker: None })
    }

    /// `None`: this node does not have the service.
    fn stopped(program: Program) -> Option<Self> {
        let mut service =
            Self { program, loaded: Loaded::default(), is_running: false, blocker: None };
        service.blocker = blocker(service.kind());
        (service.blocker.is_some() || service.paths().iter().any(|it| it.exists()))
            .then_some(service)
    }

    pub(super) fn kind(&self) -> Kind {
        match self.program {
            Program::Proxy { .. } => Kind::Proxy,
            Program::Daemon { .. } => Kind::Daemon,
        }
    }

    /// The kind of the service and its loaded files, as [`change::Change`] takes them.
    pub(super) fn state(&self) -> (Kind, &Loaded) {
        (self.kind(), &self.loaded)
    }

    /// The files and directories on its command line.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        match &self.program {
            Program::Proxy { invocation, .. } => invocation.paths(),
            Program::Daemon { main, .. } => vec![main.clone()],
        }
    }

    /// For the daemon: its id for `@ID` lines, and its configuration with these files in place.
    pub(super) fn model(&self, files: &Files) -> Option<(String, Model)> {
        let Program::Daemon { main, config_id, .. } = &self.program else { return None };
        Some(load_daemon(main, config_id.as_deref(), &Overlay::new(files, &Invocation::default())))
    }

    /// Loads its configuration with these files in place of those on disk. `shows_values`: in [`Reading::error`].
    pub(super) fn read(&self, files: &Files, shows_values: bool) -> Reading {
        match &self.program {
            Program::Proxy { invocation, .. } => {
                let overlay = Overlay::new(files, invocation);
                let (config, error) = match invocation.load(&overlay, shows_values) {
                    Ok(config) => (Some(config), None),
                    Err(error) => (None, Some(error)),
                };
                let endpoints = config.as_ref().map(probes::of_proxy).unwrap_or_default();
                let paths = invocation.paths();
                let manifest = config.as_ref().map(|it| &it.inputs.manifest);
                let is_protected = |path: &Path| {
                    manifest
                        .and_then(|it| it.get(path))
                        .is_some_and(|it| !it.counts_for(Purpose::Apply))
                };
                // The loader also tests whether a path is a directory, without reading its files.
                overlay
                    .listed
                    .borrow_mut()
                    .retain(|path| manifest.is_none_or(|it| it.get(path).is_some()));
                let is_part = |path: &Path| {
                    paths.iter().any(|it| it == path)
                        || proxy_master::is_configuration(path, &paths)
                };
                let mut reading = self.reading(overlay, endpoints, is_part, is_protected);
                let parts = reading.inventory.files.iter().filter(|(_, it)| it.is_configuration);
                if let [(only, _)] = parts.collect::<Vec<_>>()[..] {
                    reading.inventory.main = Some(only.clone());
                }
                Reading { error, parts: config.iter().flat_map(parts_of).collect(), ..reading }
            }
            Program::Daemon { main, config_id, .. } => {
                let invocation = Invocation::default();
                let overlay = Overlay::new(files, &invocation);
                let (_, model) = load_daemon(main, config_id.as_deref(), &overlay);
                let mut reading =
                    self.reading(overlay, probes::of_daemon(&model), |_| true, |_| false);
                reading.inventory.main = Some(main.clone());
                reading
            }
        }
    }

    fn reading(
        &self,
        overlay: Overlay<'_>,
        endpoints: Endpoints,
        is_configuration: impl Fn(&Path) -> bool,
        is_protected: impl Fn(&Path) -> bool,
    ) -> Reading {
        let listed = |(path, on_disk): (PathBuf, Option<String>)| {
            let listed = Listed {
                real: real_path(&path),
                is_configuration: is_configuration(&path),
                is_protected: is_protected(&path),
                expires: on_disk.as_ref().and_then(|_| change::read(&path).ok()??.expires()),
                on_disk,
                running: self.loaded.files.get(&path).and_then(|it| Some(it.as_ref()?.digest())),
            };
            (path, listed)
        };
        let inventory = Inventory {
            kind: self.kind(),
            is_running: self.is_running || self.blocker.is_some(),
            main: None,
            files: overlay.read.take().into_iter().map(listed).collect(),
            folders: overlay.listed.take().into_iter().map(|it| listed((it, None))).collect(),
        };
        Reading { inventory, error: None, parts: Vec::new(), endpoints, used: overlay.used.take() }
    }

    /// For the daemon: why it would refuse these files, once the proxy has `new_parts`.
    pub(super) fn refusal(&self, files: &Files, new_parts: &[Part]) -> Option<String> {
        let Program::Daemon { config_id, pid, .. } = &self.program else { return None };
        let Some(pid) = *pid else {
            // A start tolerates more than a reload, but an interface that is newly missing is probably a mistake.
            let missing = |files| Some(supervisor::daemon::missing(&self.model(files)?.1));
            let known = missing(&self.loaded.files)?;
            return missing(files)?.into_iter().find(|it| !known.contains(it));
        };
        let invocation = Invocation::default();
        let overlay = Overlay::new(files, &invocation);
        supervisor::daemon::reload_refusal(pid, config_id.as_deref(), &overlay, new_parts)
    }

    /// Whether the daemon would accept its files now. It refuses to track a backend that the proxy does not have yet.
    pub(super) fn is_ready(&self, api: &Api) -> bool {
        self.kind() == Kind::Daemon && reload_daemon(api, true).is_ok()
    }

    /// Reloads the service, and waits for the result.
    ///
    /// # Errors
    /// The reload is refused.
    pub(super) fn reload(&mut self, api: &Api) -> Result<(), String> {
        *self = match &self.program {
            Program::Proxy { master: Some(master), .. } => Self::of_master(
                master.reload().map_err(|error| format!("the proxy did not reload: {error}"))?,
            ),
            Program::Proxy { master: None, .. } => return Ok(()),
            Program::Daemon { .. } => {
                let running = reload_daemon(api, false).and_then(|_| api::running(api));
                Self::of_daemon(running.map_err(|it| format!("the daemon did not reload: {it}"))?)?
            }
        };
        Ok(())
    }
}

fn reload_daemon(api: &Api, dry_run: bool) -> Result<String, api::Error> {
    inspect::reload::reload(Target::Api(api.clone()), dry_run, Presentation::default())
}

fn load_daemon(main: &Path, config_id: Option<&str>, overlay: &Overlay<'_>) -> (String, Model) {
    let options = reading::load_options(config_id, false);
    let tree = keepalived_conf::load(overlay, main, &options).tree;
    (options.config_id, keepalived_conf::lower::consume(tree, &MachineNames::default()).model)
}

fn parts_of(config: &Config) -> impl Iterator<Item = Part> {
    config.proxies.iter().filter(|it| !it.disabled).flat_map(|it| {
        let frontend = it.kind.is_frontend().then(|| Part::Frontend(it.name.to_string()));
        frontend.into_iter().chain(it.kind.is_backend().then(|| Part::Backend(it.name.to_string())))
    })
}

fn folder_of_pattern(pattern: &str) -> Option<PathBuf> {
    Path::new(pattern).parent().filter(|_| pattern.contains(WILDCARDS)).map(normalized)
}

fn normalized(path: &Path) -> PathBuf {
    path.components().collect()
}

/// A path without symbolic links. The file and its directories need not exist.
pub(crate) fn real_path(path: &Path) -> PathBuf {
    let resolved = |known: &Path| {
        Some(normalized(&known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?)))
    };
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.to_owned())
}

/// The file system with some files replaced or removed. It records what a configuration reads.
struct Overlay<'a> {
    files: &'a Files,
    /// The same files by real path, because a configuration may name a file in several ways.
    by_real_path: BTreeMap<PathBuf, Option<&'a Content>>,
    invocation: &'a Invocation,
    /// The files that were read or looked for, with the digest of what is on disk.
    read: RefCell<BTreeMap<PathBuf, Option<String>>>,
    listed: RefCell<BTreeSet<PathBuf>>,
    used: RefCell<BTreeMap<PathBuf, Content>>,
}

impl<'a> Overlay<'a> {
    fn new(files: &'a Files, invocation: &'a Invocation) -> Self {
        Self {
            files,
            by_real_path: files.iter().map(|(path, it)| (real_path(path), it.as_ref())).collect(),
            invocation,
            read: RefCell::default(),
            listed: RefCell::default(),
            used: RefCell::default(),
        }
    }

    fn file(&self, path: &Path, on_disk: Result<Vec<u8>, ReadError>) -> Result<Vec<u8>, ReadError> {
        let absolute = self.invocation.absolute(path);
        if manifest::is_device(&absolute) || on_disk == Err(ReadError::Directory) {
            return on_disk;
        }
        let digest = on_disk.as_deref().ok().map(Content::digest_of);
        self.read.borrow_mut().insert(absolute.clone(), digest);
        match self.by_real_path.get(&real_path(&absolute)) {
            // Installing keeps the mode, so a file that is refused because of its mode is refused again.
            _ if matches!(on_disk, Err(ReadError::Other(_) | ReadError::NotRegular)) => on_disk,
            Some(Some(content)) => {
                let names = [path.to_owned(), absolute].map(|it| (it, (*content).clone()));
                self.used.borrow_mut().extend(names);
                Ok(content.bytes().to_vec())
            }
            Some(None) => Err(ReadError::Missing),
            None => on_disk,
        }
    }

    fn merge(&self, mut found: Vec<PathBuf>, added: Vec<PathBuf>) -> Vec<PathBuf> {
        found.extend(added);
        found.retain(|it| self.files.get(&self.invocation.absolute(it)) != Some(&None));
        found.arrange_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
        found.dedup();
        found
    }
}

impl Environment for Overlay<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        self.file(path, System.read(path))
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        let absolute = self.invocation.absolute(path);
        let below = self.files.range(absolute.clone()..).map(|(path, _)| path);
        let below = below.take_while(|it| it.starts_with(&absolute));
        let entries = below.filter(|it| it.parent() == Some(&absolute));
        let added: Vec<_> = entries.filter_map(|it| Some(path.join(it.file_name()?))).collect();
        let found = System.folder(path).or((!added.is_empty()).then(Vec::new))?;
        self.read.borrow_mut().remove(&absolute);
        self.listed.borrow_mut().insert(absolute);
        Some(self.merge(found, added))
    }

    fn variable(&self, name: &str) -> Option<String> {
        match &self.invocation.variables {
            Some(variables) => variables.get(name).cloned(),
            None => inspect::services::proxy_variable(name),
        }
    }

    fn user(&self, name: &str) -> Option<u32> {
        System.user(name)
    }

    fn group(&self, name: &str) -> Option<u32> {
        System.group(name)
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        System.addresses(host)
    }

    fn host_name(&self) -> String {
        System.host_name()
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        System.real_path(path)
    }

    fn has_namespace(&self, name: &str) -> bool {
        System.has_namespace(name)
    }

    fn passphrase(&self, command: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        System.passphrase(command, key)
    }

    fn seconds(&self) -> Option<i64> {
        System.seconds()
    }
}

impl FileSystem for Overlay<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        self.file(path, PlainFiles.read(path))
    }

    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        self.listed.borrow_mut().extend(folder_of_pattern(pattern));
        let added = self.files.keys().fold(MemoryFiles::new(), |all, path| all.with(path, ""));
        let normal = normalized(pattern.as_ref());
        self.merge(PlainFiles.glob(pattern), added.glob(&normal.to_string_lossy()))
    }

    fn variable(&self, name: &str) -> Option<String> {
        PlainFiles.variable(name)
    }

    fn current_dir(&self) -> PathBuf {
        PlainFiles.current_dir()
    }
}
