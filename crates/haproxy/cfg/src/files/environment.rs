//! The external inputs of a haproxy.cfg: files, directories, environment variables, users, groups and host names.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use findings::files::{FileSystem, ReadError, RealFiles};
use sample::raw;
use sorting::Arrange as _;

use crate::PassphraseCommand;

/// The parser's access to the system. A master can record the results, and a worker can replay them.
pub trait Environment {
    /// Reads the bytes of a regular file. [`textfile::decode`] converts them to text.
    ///
    /// # Errors
    /// The file is unreadable or not a regular file; [`ReadError::Directory`] for a directory.
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError>;

    /// The entries of a directory, sorted bytewise; `None` if the path is not a directory.
    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>>;

    fn variable(&self, name: &str) -> Option<String>;

    /// The uid of a user.
    fn user(&self, name: &str) -> Option<u32>;

    /// The gid of a group.
    fn group(&self, name: &str) -> Option<u32>;

    /// The addresses of a host, in the order of the system's resolver; empty if there is none.
    fn addresses(&self, host: &str) -> Vec<IpAddr>;

    /// The name of this host.
    fn host_name(&self) -> String;

    /// The canonical path of a file: absolute, and without links. The default returns `path` unchanged.
    fn real_path(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// Whether `ip netns` has a network namespace with this name. The default assumes that it does.
    fn has_namespace(&self, _name: &str) -> bool {
        true
    }

    /// The output of `ssl-passphrase-cmd` for a key file. The default runs nothing.
    ///
    /// # Errors
    /// What happened to the command, as in `failed with exit status: 1`.
    fn passphrase(&self, _command: &PassphraseCommand, _key: &Path) -> Result<Vec<u8>, String> {
        Err("is not run here".to_owned())
    }

    /// The Unix time, for finding expired certificates; `None`: validity periods are not checked.
    fn seconds(&self) -> Option<i64> {
        None
    }
}

impl dyn Environment + '_ {
    /// Reads a text file; see [`textfile::decode`].
    pub(crate) fn text(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        Ok(textfile::decode(&self.read(path)?)?)
    }

    /// Reads a text file with one entry per line. It rejects CR-only line endings, which some
    /// spreadsheets on macOS write: the file would be a single line, and all entries but the first
    /// would be lost.
    pub(crate) fn lines(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        if path == Path::new("/dev/null") {
            return Ok(Vec::new());
        }
        let text = self.text(path)?;
        if !text.contains(&b'\n') && text.trim_ascii().contains(&b'\r') {
            let cause = r"its lines end with CR alone; convert it with `tr '\r' '\n'`";
            return Err(ReadError::Other(cause.to_owned()));
        }
        Ok(text)
    }
}

/// The running system.
#[derive(Clone, Copy, Debug, Default)]
pub struct System;

impl Environment for System {
    fn passphrase(&self, command: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        command.run(&on_disk(key), PassphraseCommand::LOAD_TIMEOUT)
    }

    fn seconds(&self) -> Option<i64> {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).ok()?;
        i64::try_from(since.as_secs()).ok()
    }

    fn has_namespace(&self, name: &str) -> bool {
        Path::new("/run/netns").join(name).exists()
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        let Ok(real) = on_disk(path).canonicalize() else { return path.to_owned() };
        raw::hide(real.as_os_str().as_bytes()).into()
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        if path == Path::new("/dev/null") {
            return Ok(Vec::new());
        }
        RealFiles.read(&on_disk(path))
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        let mut found: Vec<PathBuf> =
            std::fs::read_dir(on_disk(path)).ok()?.flatten().map(|entry| entry.path()).collect();
        found.arrange();
        Some(found.iter().map(|path| raw::hide(path.as_os_str().as_bytes()).into()).collect())
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var_os(name).map(|value| raw::hide(value.as_bytes()))
    }

    fn user(&self, name: &str) -> Option<u32> {
        nix::unistd::User::from_name(name).ok().flatten().map(|user| user.uid.as_raw())
    }

    fn group(&self, name: &str) -> Option<u32> {
        nix::unistd::Group::from_name(name).ok().flatten().map(|group| group.gid.as_raw())
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        let Ok(found) = (host, 0).to_socket_addrs() else { return Vec::new() };
        let mut list: Vec<IpAddr> = Vec::new();
        for address in found {
            if !list.contains(&address.ip()) {
                list.push(address.ip());
            }
        }
        list
    }

    fn host_name(&self) -> String {
        nix::unistd::gethostname()
            .map_or_else(|_| "localhost".to_owned(), |name| name.to_string_lossy().into_owned())
    }
}

/// Converts a path to its on-disk bytes. Paths, like the words that name them, keep non-UTF-8 bytes escaped.
pub fn on_disk(path: &Path) -> PathBuf {
    OsStr::from_bytes(&raw::show(path.as_os_str().as_bytes())).into()
}

/// An in-memory environment: for text that is not in a file, and for tests.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    files: BTreeMap<PathBuf, Vec<u8>>,
    variables: BTreeMap<String, String>,
    users: BTreeMap<String, u32>,
    /// By default `localhost`.
    pub(crate) host_name: Option<String>,
}

impl Memory {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn with(mut self, path: impl Into<PathBuf>, text: impl Into<Vec<u8>>) -> Self {
        self.files.insert(path.into(), text.into());
        self
    }

    #[must_use]
    pub fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Adds a user and a group with this name and id.
    #[must_use]
    pub fn with_user(mut self, name: &str, number: u32) -> Self {
        self.users.insert(name.to_owned(), number);
        self
    }
}

impl Environment for Memory {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        match self.files.get(path) {
            Some(text) => Ok(text.clone()),
            None if self.folder(path).is_some() => Err(ReadError::Directory),
            None => Err(ReadError::Missing),
        }
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        let found: Vec<PathBuf> =
            self.files.keys().filter(|file| file.parent() == Some(path)).cloned().collect();
        (!found.is_empty()).then_some(found)
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn user(&self, name: &str) -> Option<u32> {
        self.users.get(name).copied()
    }

    fn group(&self, name: &str) -> Option<u32> {
        self.users.get(name).copied()
    }

    fn addresses(&self, _: &str) -> Vec<IpAddr> {
        Vec::new()
    }

    fn host_name(&self) -> String {
        self.host_name.as_deref().unwrap_or("localhost").to_owned()
    }
}
