//! Changes that the configuration makes to its environment: `setenv` and related keywords set variables for later
//! lines, and `default-path` sets the base of relative paths.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use findings::files::ReadError;
use sorting::Arrange as _;

use crate::files::inputs::{Collector, Kind, KindGuard};
use crate::files::side_files::SideFiles;
use crate::model::Variables;
use crate::syntax::lexer::Word;
use crate::version::{self, Version};
use crate::{Environment, PassphraseCommand};

/// The base of relative paths: `default-path`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The working directory.
    #[default]
    Current,
    /// The directory of the current configuration file.
    Config,
    /// The parent of the current configuration file's directory.
    Parent,
    /// This directory.
    Folder(PathBuf),
}

/// The base directory and variables at a line, for a script that is loaded after its line is parsed.
pub(crate) struct Snapshot {
    folder: PathBuf,
    variables: Variables,
}

pub(crate) struct Overlay<'a> {
    /// The environment without these changes.
    pub(crate) outer: &'a dyn Environment,
    variables: RefCell<Variables>,
    /// The value of [`version::VARIABLE`] while it is not set.
    recorded_version: Option<String>,
    /// Whether the command line sets the local peer name, which overrides `localpeer`.
    pub(crate) has_local_peer: bool,
    /// `nogetaddrinfo`: HAProxy then calls `gethostbyname`, which returns only IPv4 addresses.
    pub(crate) ipv4_first: Cell<bool>,
    /// Findings about the files that were read through this overlay.
    pub(crate) side_files: SideFiles,
    /// The inventory of those files.
    pub(crate) inputs: Collector,
    /// The files, users, groups and namespaces that were looked up. Logs may quote them.
    pub(crate) names: RefCell<Vec<String>>,
    origin: RefCell<Origin>,
    /// The directory of the current configuration file.
    folder: RefCell<PathBuf>,
}

impl<'a> Overlay<'a> {
    /// `builtin` are the variables that the program sets itself.
    pub(crate) fn new(outer: &'a dyn Environment, builtin: BTreeMap<&'static str, String>) -> Self {
        let mut variables = Variables::default();
        variables.builtin = builtin;
        let mut overlay = Self {
            outer,
            variables: RefCell::new(variables),
            recorded_version: None,
            has_local_peer: false,
            ipv4_first: Cell::new(false),
            side_files: SideFiles::default(),
            inputs: Collector::default(),
            names: RefCell::default(),
            origin: RefCell::default(),
            folder: RefCell::default(),
        };
        overlay.recorded_version = {
            let _kind = overlay.reading(Kind::System);
            version::recorded(&overlay).inspect(|it| overlay.inputs.version(it))
        };
        overlay.export_version();
        overlay
    }

    /// Sets the kind that the inventory records for files, until the guard is dropped.
    pub(crate) fn reading(&self, kind: Kind) -> KindGuard<'_> {
        self.inputs.reading(kind)
    }

    /// The HAProxy version that applies to the current line.
    pub(crate) fn version(&self) -> Version {
        Version::named(self.variable(version::VARIABLE).as_deref())
    }

    /// Sets the variables in which HAProxy provides its version.
    fn export_version(&self) {
        let version = self.version();
        let builtin = &mut self.variables.borrow_mut().builtin;
        builtin.insert("HAPROXY_BRANCH", version.branch());
        builtin.insert("HAPROXY_STARTUP_VERSION", version.to_string());
    }

    /// The value of a variable that the process has inherited or the file has set.
    pub(crate) fn explicit_variable(&self, name: &str) -> Option<String> {
        let inherited = || self.outer.variable(name).inspect(|it| self.inputs.variable(name, it));
        self.variables.borrow().value(name, inherited)
    }

    /// Applies a `global` line's effect on the variables of later lines.
    pub(crate) fn change(&mut self, words: &[Word]) {
        let text = |at: usize| words.get(at).map(|word| word.text.as_str());
        match (text(0), text(1), text(2)) {
            (Some("localpeer"), Some(name), _) if !self.has_local_peer => {
                self.variables.get_mut().builtin.insert("HAPROXY_LOCALPEER", name.to_owned());
            }
            (Some("stats"), Some("socket"), Some(address)) => {
                self.list_socket("HAPROXY_CLI", address);
            }
            (Some("master-worker"), ..) => {
                self.variables.get_mut().builtin.insert("HAPROXY_MWORKER", "1".to_owned());
            }
            _ => self.set(words),
        }
    }

    /// Like [`Self::change`], but only for `setenv`, `presetenv`, `unsetenv` and `resetenv`.
    pub(crate) fn set(&self, words: &[Word]) {
        let text = |at: usize| words.get(at).map(|word| word.text.clone());
        let (Some(keyword), name) = (words.first(), text(1)) else { return };
        let variables = || self.variables.borrow_mut();
        let names = words[1..].iter().map(|word| word.text.clone());
        match (keyword.text.as_str(), name, text(2)) {
            ("setenv", Some(name), Some(value)) => variables().set(name, Some(value)),
            ("presetenv", Some(name), Some(value)) if self.explicit_variable(&name).is_none() => {
                variables().set(name, Some(value));
            }
            ("unsetenv", ..) => names.for_each(|name| variables().set(name, None)),
            ("resetenv", ..) => variables().reset(names.collect()),
            _ => return,
        }
        self.export_version();
    }

    /// Undoes the changes of [`Self::set`], before a second pass over the lines.
    pub(crate) fn rewind(&self) {
        self.variables.borrow_mut().rewind();
    }

    /// Adds an address to a variable that lists sockets, each with its family: `unix@/run/a;ipv4@127.0.0.1:9999`.
    pub(crate) fn list_socket(&mut self, name: &'static str, address: &str) {
        let family = match address.matches(':').count() {
            _ if address.contains('@') => "",
            _ if address.starts_with('/') => "unix@",
            0 | 1 => "ipv4@",
            _ => "ipv6@",
        };
        let all = self.variables.get_mut().builtin.entry(name).or_default();
        let separator = if all.is_empty() { "" } else { ";" };
        all.extend([separator, family, address]);
    }

    /// The variables that the program and the file have set.
    pub(crate) fn variables(&self) -> Variables {
        self.variables.borrow().clone()
    }

    pub(crate) fn set_origin(&self, origin: Origin) {
        *self.origin.borrow_mut() = origin;
    }

    pub(crate) fn origin(&self) -> Origin {
        self.origin.borrow().clone()
    }

    /// Makes this the current configuration file.
    pub(crate) fn enter(&self, file: &Path) {
        let folder = file.parent().unwrap_or(Path::new(""));
        if self.folder.borrow().as_os_str() != folder.as_os_str() {
            folder.clone_into(&mut self.folder.borrow_mut());
        }
    }

    /// Resolves a path for the outer environment.
    pub(crate) fn resolve(&self, path: &Path) -> PathBuf {
        self.base().join(path)
    }

    /// Runs `read` with `folder` as the base of relative paths.
    pub(crate) fn within<T>(&self, folder: PathBuf, read: impl FnOnce() -> T) -> T {
        let before = self.origin.replace(Origin::Folder(folder));
        let found = read();
        self.set_origin(before);
        found
    }

    /// The base directory and variables of the current line.
    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot { folder: self.base(), variables: self.variables() }
    }

    /// Runs `read` with the base directory and variables of an earlier line.
    pub(crate) fn with_snapshot<T>(&self, snapshot: Snapshot, read: impl FnOnce() -> T) -> T {
        let variables = self.variables.replace(snapshot.variables);
        let found = self.within(snapshot.folder, read);
        self.variables.replace(variables);
        found
    }

    /// Reads a file whose path may be a secret instead, so the path is recorded for logs only if the file exists.
    pub(crate) fn read_if_file(&self, path: &Path) -> Option<Vec<u8>> {
        // No file has a longer name, and `standfast apply` would quote the path in its error.
        const NAME_MAX: usize = 255;
        if path.iter().any(|name| name.len() > NAME_MAX) {
            return None;
        }
        let content = self.read(path);
        if content.is_err() {
            self.names.borrow_mut().pop();
        }
        content.ok()
    }

    fn record_name<'n>(&self, name: &'n str) -> &'n str {
        self.names.borrow_mut().push(name.to_owned());
        name
    }

    /// Whether a path is a directory. Its files are not read, so it does not enter the manifest.
    pub(crate) fn is_folder(&self, path: &Path) -> bool {
        self.record_name(&path.to_string_lossy());
        self.outer.folder(&self.base().join(path)).is_some()
    }

    /// The directory against which relative paths are currently resolved.
    pub(crate) fn base(&self) -> PathBuf {
        match &*self.origin.borrow() {
            Origin::Current => PathBuf::new(),
            Origin::Config => self.folder.borrow().clone(),
            Origin::Parent => self.folder.borrow().join(".."),
            Origin::Folder(folder) => folder.clone(),
        }
    }
}

impl Environment for Overlay<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        let path = self.resolve(path);
        self.record_name(&path.to_string_lossy());
        let content = self.outer.read(&path);
        self.inputs.file(&path, &content);
        content
    }

    /// The returned paths start with `path` as it was given.
    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        self.record_name(&path.to_string_lossy());
        let base = self.base();
        let found = self.outer.folder(&base.join(path))?;
        self.inputs.directory(&base.join(path), &found);
        let shown = |it: PathBuf| it.strip_prefix(&base).map(Path::to_owned).unwrap_or(it);
        Some(if path.is_relative() { found.into_iter().map(shown).collect() } else { found })
    }

    fn variable(&self, name: &str) -> Option<String> {
        let recorded = || self.recorded_version.clone().filter(|_| name == version::VARIABLE);
        self.explicit_variable(name).or_else(recorded)
    }

    fn user(&self, name: &str) -> Option<u32> {
        self.outer.user(self.record_name(name))
    }

    fn group(&self, name: &str) -> Option<u32> {
        self.outer.group(self.record_name(name))
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        let mut found = self.outer.addresses(host);
        if self.ipv4_first.get() {
            found.arrange_by_key(IpAddr::is_ipv6);
        }
        found
    }

    fn host_name(&self) -> String {
        self.outer.host_name()
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        self.outer.real_path(&self.resolve(path))
    }

    fn passphrase(&self, command: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        self.outer.passphrase(command, &self.resolve(key))
    }

    fn has_namespace(&self, name: &str) -> bool {
        self.outer.has_namespace(self.record_name(name))
    }

    fn seconds(&self) -> Option<i64> {
        self.outer.seconds()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Memory, System};

    #[test]
    fn the_time_comes_from_the_outer_environment() {
        assert!(Overlay::new(&System, BTreeMap::new()).seconds().is_some());
    }

    #[test]
    fn relative_paths_resolve_against_the_origin() {
        let files =
            [("x", "current"), ("/a/b/x", "config"), ("/a/b/../x", "parent"), ("/c/x", "origin")];
        let environment =
            files.iter().fold(Memory::new(), |all, (path, text)| all.with(*path, *text));
        let overlay = Overlay::new(&environment, BTreeMap::new());
        overlay.enter(Path::new("/a/b/haproxy.cfg"));
        for (origin, text) in [
            (Origin::Current, "current"),
            (Origin::Config, "config"),
            (Origin::Parent, "parent"),
            (Origin::Folder("/c".into()), "origin"),
        ] {
            overlay.set_origin(origin);
            assert_eq!(overlay.read(Path::new("x")).unwrap(), text.as_bytes());
            assert_eq!(overlay.read(Path::new("/c/x")).unwrap(), b"origin");
        }
    }
}
