//! A node's last versions, in a directory that only root can enter. `docs/apply.md` describes the format.
//!
//! The state of a version is part of its directory's name, so it changes atomically, and on a full disk too.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use control::format::Format;
use serde::{Deserialize, Serialize};
use sorting::Arrange as _;

use super::change::{Change, Entry, Side};
use crate::health::Health;
use crate::protocol::{Content, Header, Kind, State, Version};

/// The number of finished versions that are kept.
const KEPT: usize = 10;
const DESCRIPTION: &str = "version.json";
const BASELINE: &str = "baseline.json";
/// A directory that is being written or deleted.
const PARTIAL: &str = "partial";
const STATES: [(State, &str); 3] =
    [(State::Unfinished, "unfinished"), (State::Applied, "applied"), (State::Undone, "undone")];

/// The content of [`DESCRIPTION`].
#[derive(Serialize, Deserialize)]
struct Description {
    #[serde(flatten)]
    header: Header,
    files: Vec<StoredFile>,
}

/// An [`Entry`] with the names of the copies in place of the contents.
#[derive(Serialize, Deserialize)]
struct StoredFile {
    path: PathBuf,
    service: Kind,
    mode: u32,
    old: Option<String>,
    new: Option<String>,
}

/// The store. The caller holds the node's lock.
#[derive(Debug)]
pub(crate) struct Store {
    root: PathBuf,
}

impl Store {
    pub(crate) fn at(root: PathBuf) -> Self {
        Self { root }
    }

    /// All versions, oldest first.
    pub(crate) fn history(&self) -> Result<Vec<Version>, String> {
        let version = |(number, state)| {
            Ok(Version { header: describe(&self.folder(number, state))?.header, state })
        };
        self.list()?.into_iter().map(version).collect()
    }

    /// The files of a version.
    pub(crate) fn change(&self, number: u64) -> Result<Change, String> {
        let folder = self.find(number)?;
        let copy = |name: Option<String>| {
            let read = |path: PathBuf| fs::read(&path).map_err(|error| failed(&path, &error));
            name.map(|it| read(folder.join(it)).map(Content::from)).transpose()
        };
        let entry = |StoredFile { path, service, mode, old, new }| {
            Ok((path, Entry { kind: service, old: copy(old)?, new: copy(new)?, mode }))
        };
        describe(&folder)?.files.into_iter().map(entry).collect::<Result<_, _>>().map(Change)
    }

    /// The changes that were interrupted since the last finished one, oldest first.
    pub(crate) fn unfinished(&self) -> Result<Vec<Change>, String> {
        self.unfinished_numbers()?.into_iter().map(|number| self.change(number)).collect()
    }

    /// The node's health before the first unfinished change.
    pub(crate) fn unfinished_baseline(&self) -> Result<Option<Health>, String> {
        let Some(number) = self.unfinished_numbers()?.pop() else { return Ok(None) };
        let path = self.folder(number, State::Unfinished).join(BASELINE);
        match fs::read(&path) {
            // A rollback has marked a finished version as unfinished.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read
                .and_then(|it| Ok(serde_json::from_slice(&it)?))
                .map_err(|error| failed(&path, &error)),
        }
    }

    /// Stores a new version as unfinished.
    ///
    /// # Errors
    /// The disk is full, for example. The store is unchanged then.
    pub(crate) fn create(
        &self,
        header: &Header,
        change: &Change,
        baseline: &Health,
    ) -> Result<(), String> {
        let partial = self.root.join(PARTIAL);
        let write = || {
            if let Some(parent) = self.root.parent() {
                sys::fsafe::make_directory(parent, 0o750)?;
            }
            sys::fsafe::make_directory(&self.root, 0o700)?;
            let _ = fs::remove_dir_all(&partial);
            sys::fsafe::make_directory(&partial, 0o700)?;
            let mut files = Vec::new();
            for (index, (path, entry)) in change.0.iter().enumerate() {
                let copy = |side, word: &str| {
                    let name = copy_name(&format!("{index}-{word}"), path);
                    let save = |it: &Content| save(&partial.join(&name), it.bytes());
                    entry.content(side).map(|it| save(it).map(|()| name.clone())).transpose()
                };
                let (old, new) = (copy(Side::Old, "old")?, copy(Side::New, "new")?);
                let (path, service, mode) = (path.clone(), entry.kind, entry.mode);
                files.push(StoredFile { path, service, mode, old, new });
            }
            let description = Description { header: header.clone(), files };
            let json = serde_json::to_vec_pretty(&Format::AppliedFiles.versioned(&description))?;
            save(&partial.join(DESCRIPTION), &json)?;
            save(&partial.join(BASELINE), &serde_json::to_vec(baseline)?)?;
            self.rename(&partial, &self.folder(header.number, State::Unfinished))
        };
        write().map_err(|error| {
            let _ = fs::remove_dir_all(&partial);
            format!("cannot write to {}: {error}", self.root.display())
        })
    }

    /// Keeps a copy of a file that was edited by hand and is about to be overwritten.
    pub(crate) fn back_up(
        &self,
        number: u64,
        path: &Path,
        content: &Content,
    ) -> Result<(), String> {
        let digest = content.digest().replace(|it: char| !it.is_ascii_alphanumeric(), "");
        let copy = self.find(number)?.join(copy_name(&format!("edited-{digest:.8}"), path));
        save(&copy, content.bytes()).map_err(|error| failed(&copy, &error))
    }

    /// Sets the state of a version. Finishing one deletes those that it has superseded, and the oldest.
    pub(crate) fn mark(&self, number: u64, state: State) -> Result<(), String> {
        let from = self.find(number)?;
        if state != State::Unfinished {
            // Delete these first, because a rollback would undo them next.
            let superseded = self.unfinished_numbers()?.into_iter().filter(|it| *it != number);
            superseded.into_iter().try_for_each(|it| self.discard(it))?;
        }
        let to = self.folder(number, state);
        self.rename(&from, &to).map_err(|error| failed(&from, &error))?;
        if state != State::Unfinished {
            let _ = fs::remove_file(to.join(BASELINE));
        }
        // A series of failed changes must not displace the versions that a rollback needs.
        let same = self.list()?.into_iter().filter(|it| it.1 == state && it.1 != State::Unfinished);
        same.rev().skip(KEPT).try_for_each(|(number, _)| self.discard(number))
    }

    /// Deletes a version if it exists.
    pub(crate) fn discard(&self, number: u64) -> Result<(), String> {
        let (Ok(folder), partial) = (self.find(number), self.root.join(PARTIAL)) else {
            return Ok(());
        };
        let _ = fs::remove_dir_all(&partial);
        let deleted = self.rename(&folder, &partial).and_then(|()| fs::remove_dir_all(&partial));
        deleted.map_err(|error| failed(&folder, &error))
    }

    fn unfinished_numbers(&self) -> Result<Vec<u64>, String> {
        let all = self.list()?.into_iter().filter(|(_, state)| *state == State::Unfinished);
        Ok(all.map(|(number, _)| number).collect())
    }

    fn list(&self) -> Result<Vec<(u64, State)>, String> {
        let read = || {
            // Any user who can write there could decide what a rollback installs.
            let found = self.root.symlink_metadata()?;
            if !found.is_dir()
                || found.uid() != sys::users::own_ids().0
                || found.mode() & 0o022 != 0
            {
                return Err(io::Error::other("not a directory that only root can write"));
            }
            fs::read_dir(&self.root)
        };
        let entries = match read() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| failed(&self.root, &error))?,
        };
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let (number, word) = name.split_once('-')?;
            Some((number.parse().ok()?, STATES.iter().find(|it| it.1 == word)?.0))
        };
        let mut all: Vec<_> = entries.flatten().filter_map(parse).collect();
        all.arrange_by_key(|(number, _)| *number);
        Ok(all)
    }

    fn find(&self, number: u64) -> Result<PathBuf, String> {
        let found = self.list()?.into_iter().find(|it| it.0 == number);
        let missing = || format!("{} has no version {number}", self.root.display());
        found.map(|(number, state)| self.folder(number, state)).ok_or_else(missing)
    }

    fn folder(&self, number: u64, state: State) -> PathBuf {
        let word = STATES.iter().find(|it| it.0 == state).map_or("", |it| it.1);
        self.root.join(format!("{number}-{word}"))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)?;
        fs::File::open(&self.root)?.sync_all()
    }
}

fn describe(folder: &Path) -> Result<Description, String> {
    let path = folder.join(DESCRIPTION);
    let read = || {
        let json = fs::read(&path)?;
        Format::AppliedFiles.check_json(&json)?;
        io::Result::Ok(serde_json::from_slice(&json)?)
    };
    read().map_err(|error| failed(&path, &error))
}

fn copy_name(prefix: &str, path: &Path) -> String {
    format!("{prefix}-{:.50}", path.file_name().unwrap_or_default().to_string_lossy())
}

fn save(path: &Path, content: &[u8]) -> io::Result<()> {
    sys::fsafe::install(path, content, 0o600)
}

fn failed(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn filled(root: &Path, states: impl IntoIterator<Item = State>) -> (Store, Change) {
        let store = Store::at(root.join("apply"));
        let entry =
            Entry { kind: Kind::Proxy, old: None, new: Some(vec![0, 1].into()), mode: 0o644 };
        let change = Change([("/etc/a.map".into(), entry)].into());
        for (number, state) in (1..).zip(states) {
            let header = Header { number, ..Header::default() };
            store.create(&header, &change, &Health::default()).unwrap();
            store.mark(number, state).unwrap();
        }
        (store, change)
    }

    #[test]
    fn the_last_versions_are_kept_privately() {
        let root = tempfile::tempdir().unwrap();
        let states = [State::Applied, State::Undone].into_iter().flat_map(|it| [it; KEPT + 1]);
        let (store, change) = filled(root.path(), states);
        let numbers: Vec<_> = store.history().unwrap().iter().map(|it| it.header.number).collect();
        assert_eq!(numbers, (2..=11).chain(13..=22).collect::<Vec<_>>());
        assert_eq!(store.change(2).unwrap(), change);
        let mode = |path: &str| root.path().join(path).metadata().unwrap().mode() & 0o777;
        assert_eq!(["apply", "apply/2-applied/0-new-a.map"].map(mode), [0o700, 0o600]);
    }

    #[test]
    fn versions_of_release_0_2_0_are_read() {
        // The store refuses a directory that others can write, as they may in a checkout.
        let root = tempfile::tempdir().unwrap();
        let fixture = "/../../../tests/fixtures/release-0.2.0/state/apply/.";
        let mut copy = std::process::Command::new("cp");
        copy.arg("-r").arg(env!("CARGO_MANIFEST_DIR").to_owned() + fixture).arg(root.path());
        assert!(copy.status().unwrap().success());
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o700)).unwrap();
        let store = Store::at(root.path().to_owned());

        let history = store.history().unwrap();
        let versions = history.iter().map(|it| (it.header.number, it.state, &*it.header.by));
        let expected = [(1, State::Applied), (2, State::Undone), (3, State::Unfinished)];
        assert!(versions.eq(expected.map(|(number, state)| (number, state, "root on lb1"))));
        let [old, new] =
            ["old", "new"].map(|it| Some(format!("198.51.100.21 {it}\n").into_bytes().into()));
        let map = Entry { kind: Kind::Proxy, old, new, mode: 0o644 };
        assert_eq!(
            store.change(1).unwrap(),
            Change([("/etc/haproxy/sites.map".into(), map)].into())
        );
        assert_eq!(store.unfinished().unwrap(), [store.change(3).unwrap()]);
        let stored = fs::read(root.path().join("3-unfinished").join(BASELINE)).unwrap();
        assert_eq!(serde_json::to_vec(&store.unfinished_baseline().unwrap()).unwrap(), stored);
    }

    #[test]
    fn a_later_format_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let (store, _) = filled(root.path(), [State::Applied]);
        let path = root.path().join("apply/1-applied/version.json");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.replace("\"format\": 1", "\"format\": 2")).unwrap();
        let error = store.history().unwrap_err();
        assert!(error.contains("version 2 is newer than the supported version 1"), "{error}");
    }
}
