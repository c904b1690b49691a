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

/// What stands for standard input on the command line.
const INPUT: &str = "-";
/// Its name in findings.
const INPUT_NAME: &str = "<stdin>";
/// Substitute for users that exist only on another machine.
const NOBODY: u32 = 65534;

/// The files, and texts that are not in any.
#[derive(Default)]
pub struct Texts {
    kept: RefCell<BTreeMap<PathBuf, Vec<u8>>>,
    /// A file that was looked into, and is about to be read.
    next: RefCell<Option<(PathBuf, Vec<u8>)>>,
}

impl Texts {
    /// Reads what can be read once only; returns the name that it has from now on.
    pub(super) fn take_in(&self, path: &Path) -> Result<PathBuf, ReadError> {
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

    /// From now on the file reads like this, and is listed in its directory, whether or not it is on disk.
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

    /// Reads a file for whoever asks for it next, and lets `look` see it first.
    pub(super) fn peek<T>(&self, path: &Path, look: impl Fn(&[u8]) -> T) -> Result<T, ReadError> {
        let text = self.find(path, RealFiles)?;
        let seen = look(&text);
        *self.next.borrow_mut() = Some((path.to_owned(), text));
        Ok(seen)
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

/// The paths on disk, and among them those of kept texts.
fn merged(mut on_disk: Vec<PathBuf>, kept: Vec<PathBuf>) -> Vec<PathBuf> {
    if !kept.is_empty() {
        on_disk.extend(kept);
        on_disk.arrange();
        on_disk.dedup();
    }
    on_disk
}

/// As keepalived.conf is read.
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

/// As haproxy.cfg is read, on this machine or for another one.
pub struct CheckEnvironment<'a> {
    pub texts: &'a Texts,
    /// The files are here, and the users are not.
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
