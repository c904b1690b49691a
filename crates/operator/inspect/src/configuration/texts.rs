//! Configuration file contents for `standfast check`. Caches standard input and pipes, which can be read only once,
//! and holds fixes that are not written yet.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use findings::files::{FileSystem, MemoryFiles, ReadError, RealFiles};
use haproxy_cfg::{Environment, PassphraseCommand, System};
use keepalived_conf::files::PlainFiles;
use sorting::Arrange as _;

use crate::services;

/// The argument that means standard input.
const INPUT: &str = "-";
/// Its name in findings.
const INPUT_NAME: &str = "<stdin>";
/// Substitute for users that exist only on another machine.
const NOBODY: u32 = 65534;

/// The files on disk, and texts that replace or supplement them.
#[derive(Default)]
pub struct Texts {
    kept: RefCell<BTreeMap<PathBuf, Vec<u8>>>,
    /// The content of the last peeked file, kept for the next read.
    next: RefCell<Option<(PathBuf, Vec<u8>)>>,
}

impl Texts {
    /// Caches standard input or a pipe, which can be read only once; returns the name under which it is kept.
    pub(super) fn cache_stream(&self, path: &Path) -> Result<PathBuf, ReadError> {
        if path == Path::new(INPUT) {
            self.keep(Path::new(INPUT_NAME), textfile::read_stream(std::io::stdin().lock())?);
            return Ok(INPUT_NAME.into());
        }
        let is_pipe = std::fs::metadata(path).is_ok_and(|it| !it.is_file() && !it.is_dir());
        if is_pipe {
            self.keep(path, RealFiles.read(path)?);
        }
        Ok(path.to_owned())
    }

    /// Sets the content of a file, and lists it in its directory, whether or not it is on disk.
    pub fn keep(&self, path: &Path, text: Vec<u8>) {
        self.kept.borrow_mut().insert(path.to_owned(), text);
    }

    /// Whether a text was kept under this name.
    pub(super) fn has(&self, path: &Path) -> bool {
        self.kept.borrow().contains_key(path)
    }

    /// The decoded text of a file, with the changes that are not written yet.
    pub fn text(&self, path: &Path) -> Option<Vec<u8>> {
        textfile::decode(&self.read(path).ok()?).ok()
    }

    /// Passes the content of a file to `inspect`, and keeps it for the next read.
    pub(super) fn peek<T>(
        &self,
        path: &Path,
        inspect: impl Fn(&[u8]) -> T,
    ) -> Result<T, ReadError> {
        let text = self.find(path, RealFiles)?;
        let result = inspect(&text);
        *self.next.borrow_mut() = Some((path.to_owned(), text));
        Ok(result)
    }

    fn find(&self, path: &Path, files: impl FileSystem) -> Result<Vec<u8>, ReadError> {
        if let Some(text) = self.kept.borrow().get(path) {
            return Ok(text.clone());
        }
        match self.next.borrow_mut().take_if(|(next, _)| next == path) {
            Some((_, text)) => Ok(text),
            None => files.read(path),
        }
    }
}

/// Merges the paths on disk with those of kept texts.
fn merged(mut on_disk: Vec<PathBuf>, kept: Vec<PathBuf>) -> Vec<PathBuf> {
    if !kept.is_empty() {
        on_disk.extend(kept);
        on_disk.arrange();
        on_disk.dedup();
    }
    on_disk
}

/// The file system for loading keepalived.conf.
impl FileSystem for Texts {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        self.find(path, PlainFiles)
    }

    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        let add = |all: MemoryFiles, path: &PathBuf| all.with(path.clone(), "");
        let kept = self.kept.borrow().keys().fold(MemoryFiles::new(), add);
        merged(PlainFiles.glob(pattern), kept.glob(pattern))
    }

    fn variable(&self, name: &str) -> Option<String> {
        PlainFiles.variable(name)
    }

    fn current_dir(&self) -> PathBuf {
        PlainFiles.current_dir()
    }
}

/// The environment for loading haproxy.cfg, on this machine or for another one.
pub struct CheckEnvironment<'a> {
    pub texts: &'a Texts,
    /// The configuration is for another machine: its files are here, but its users are not.
    pub elsewhere: bool,
}

impl Environment for CheckEnvironment<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        // This machine's limits do not apply to another.
        if self.elsewhere && path.starts_with("/proc") {
            return Err(ReadError::Missing);
        }
        self.texts.find(path, RealFiles)
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        let kept = self.texts.kept.borrow();
        let below = kept.keys().filter(|it| it.parent() == Some(path));
        match (System.folder(path), below.cloned().collect::<Vec<_>>()) {
            (None, kept) if kept.is_empty() => None,
            (on_disk, kept) => Some(merged(on_disk.unwrap_or_default(), kept)),
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        System.variable(name).or_else(|| services::proxy_variable(name))
    }

    fn user(&self, name: &str) -> Option<u32> {
        if self.elsewhere { Some(NOBODY) } else { System.user(name) }
    }

    fn group(&self, name: &str) -> Option<u32> {
        if self.elsewhere { Some(NOBODY) } else { System.group(name) }
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        System.addresses(host)
    }

    fn host_name(&self) -> String {
        System.host_name()
    }

    fn passphrase(&self, command: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        System.passphrase(command, key)
    }

    fn has_namespace(&self, name: &str) -> bool {
        self.elsewhere || System.has_namespace(name)
    }

    fn seconds(&self) -> Option<i64> {
        System.seconds()
    }
}
