//! The files that a version changes on one node, each with its old and its new content.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use findings::files::ReadError;
use haproxy_cfg::{Environment as _, System};
use manifest::Effect;

use crate::protocol::{Content, Kind, NewFile};

/// The mode of a file that a rollback recreates after it was deleted by hand.
const PRIVATE: u32 = 0o600;

/// Contents by path; `None`: there is no such file.
pub(crate) type Files = BTreeMap<PathBuf, Option<Content>>;

/// What a running service has loaded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) files: Files,
    /// The directories that it has listed. Files that it has not read from them did not exist.
    pub(crate) folders: BTreeSet<PathBuf>,
}

impl Loaded {
    /// The loaded content; `None` if the service has not looked for the file.
    fn get(&self, path: &Path) -> Option<Option<&Content>> {
        let is_listed = path.parent().is_some_and(|it| self.folders.contains(it));
        self.files.get(path).map(Option::as_ref).or(is_listed.then_some(None))
    }
}

/// One file of a change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    /// The service that reads it.
    pub(crate) kind: Kind,
    pub(crate) old: Option<Content>,
    pub(crate) new: Option<Content>,
    /// The permission bits if the file has to be created.
    pub(crate) mode: u32,
}

/// The files before or after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Old,
    New,
}

impl Entry {
    pub(crate) fn content(&self, side: Side) -> Option<&Content> {
        if side == Side::Old { self.old.as_ref() } else { self.new.as_ref() }
    }
}

/// A change of one node's files.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Change(pub(crate) BTreeMap<PathBuf, Entry>);

impl Change {
    /// Adds those of a service's files that a reload with `staged` would change.
    ///
    /// The old content is the loaded one, which is not on disk if the file was edited in place. If that content comes
    /// from one of the `unfinished` changes (oldest first), it was never verified, so the content before that change is
    /// used.
    ///
    /// # Errors
    /// A file cannot be read.
    pub(crate) fn add(
        &mut self,
        (kind, loaded): (Kind, &Loaded),
        paths: BTreeSet<PathBuf>,
        staged: &BTreeMap<PathBuf, NewFile>,
        unfinished: &[Self],
    ) -> Result<(), String> {
        for path in paths {
            let on_disk = read(&path)?;
            let current = loaded.get(&path).unwrap_or(on_disk.as_ref());
            let mut earlier = unfinished.iter().rev().filter_map(|it| it.0.get(&path));
            let origin = earlier.find(|it| it.new.as_ref() == current);
            let old = origin.map_or(current, |it| it.old.as_ref());
            let file = staged.get(&path);
            let new = file.map(|it| &it.content).or(on_disk.as_ref());
            if [old, current, on_disk.as_ref()].iter().any(|it| *it != new) {
                let mode = file.map_or(PRIVATE, |it| it.mode);
                let entry = Entry { kind, old: old.cloned(), new: new.cloned(), mode };
                self.0.entry(path).or_insert(entry);
            }
        }
        Ok(())
    }

    /// The files before or after the change.
    pub(crate) fn files(&self, side: Side) -> Files {
        self.0.iter().map(|(path, it)| (path.clone(), it.content(side).cloned())).collect()
    }

    /// The first file of this side that a service has not loaded.
    pub(crate) fn missing_in(&self, (kind, loaded): (Kind, &Loaded), side: Side) -> Option<&Path> {
        let mut entries = self.0.iter().filter(|(_, it)| it.kind == kind);
        let found =
            entries.find(|(path, it)| loaded.get(path).is_some_and(|now| now != it.content(side)));
        found.map(|(path, _)| path.as_path())
    }

    /// The first file whose loaded content matches neither side, such as a certificate that was renewed later.
    pub(super) fn changed_since(&self, (kind, loaded): (Kind, &Loaded)) -> Option<&Path> {
        let found = self.0.iter().filter(|(_, it)| it.kind == kind).find(|(path, it)| {
            let running = loaded.get(path).flatten();
            running.is_some() && running != it.old.as_ref() && running != it.new.as_ref()
        });
        found.map(|(path, _)| path.as_path())
    }

    /// What switching to this side does to each file.
    pub(super) fn effects(&self, side: Side) -> BTreeMap<PathBuf, Effect> {
        let other = if side == Side::Old { Side::New } else { Side::Old };
        let effect = |entry: &Entry| Effect::between(entry.content(other), entry.content(side));
        self.0.iter().map(|(path, it)| (path.clone(), effect(it))).collect()
    }

    /// Checks that both sides can be written.
    ///
    /// # Errors
    /// A disk is full or read-only.
    pub(super) fn check_room(&self) -> Result<(), String> {
        let size =
            |it: &Entry| [&it.old, &it.new].into_iter().flatten().map(|it| it.bytes().len()).max();
        let sizes = self.0.iter().map(|(path, it)| (path.as_path(), size(it).unwrap_or(0)));
        sys::fsafe::check_space(sizes)
            .map_err(|(path, error)| format!("cannot write {}: {error}", path.display()))
    }

    /// Puts one side on disk; returns the number of files that this changes. `back_up` gets each content that is about to
    /// be overwritten and belongs to neither side.
    ///
    /// # Errors
    /// A file cannot be written, or `back_up` fails. Each file is then either unchanged or complete.
    pub(crate) fn install(
        &self,
        side: Side,
        back_up: impl Fn(&Path, &Content) -> Result<(), String>,
    ) -> Result<usize, String> {
        let mut written = 0;
        for (path, entry) in &self.0 {
            let (on_disk, wanted) = (read(path)?, entry.content(side));
            if on_disk.as_ref() == wanted {
                continue;
            }
            if let Some(content) = &on_disk
                && on_disk != entry.old
                && on_disk != entry.new
            {
                back_up(path, content)?;
            }
            let result = match wanted {
                Some(content) => path
                    .parent()
                    .map_or(Ok(()), sys::fsafe::make_public_directory)
                    .and_then(|()| sys::fsafe::install(path, content.bytes(), entry.mode)),
                None => std::fs::remove_file(path),
            };
            result.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
            written += 1;
        }
        Ok(written)
    }
}

/// The file on disk; `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Content>, String> {
    match System.read(path) {
        Ok(bytes) => Ok(Some(bytes.into())),
        Err(ReadError::Missing) => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    const KEY: &str = "-----BEGIN PRIVATE KEY-----\n";

    fn content(text: &str) -> Content {
        text.as_bytes().to_vec().into()
    }

    fn change(loaded: &Loaded, staged: &[(&Path, &str)], more: &[&Path]) -> Change {
        let file = |&(path, text): &(&Path, &str)| {
            (path.to_owned(), NewFile { content: content(text), mode: 0o644 })
        };
        let staged: BTreeMap<_, _> = staged.iter().map(file).collect();
        let paths = staged.keys().cloned().chain(more.iter().map(PathBuf::from)).collect();
        let mut change = Change::default();
        change.add((Kind::Proxy, loaded), paths, &staged, &[]).unwrap();
        change
    }

    #[test]
    fn files_edited_in_place_are_restored_to_the_loaded_content() {
        let root = tempfile::tempdir().unwrap();
        let [edited, deleted, added, same] = ["a", "b", "c", "d"].map(|it| root.path().join(it));
        let files = [&edited, &deleted, &same].map(|it| (it.clone(), Some(content("runs"))));
        let loaded = Loaded { files: files.into(), folders: [root.path().into()].into() };
        for (path, text) in [(&edited, "edited"), (&added, "added"), (&same, "runs")] {
            fs::write(path, text).unwrap();
        }
        let change = change(&loaded, &[], &[&edited, &deleted, &added, &same]);
        let effects: Vec<_> = change.effects(Side::New).into_values().collect();
        assert_eq!(effects, [Effect::Changed, Effect::Removed, Effect::Added]);
        assert_eq!(change.missing_in((Kind::Proxy, &loaded), Side::New), Some(&*edited));
        assert_eq!(change.missing_in((Kind::Proxy, &loaded), Side::Old), None);

        fs::write(&edited, "edited again").unwrap();
        let refused = change.install(Side::Old, |_, it| Err(format!("{it:?}")));
        assert_eq!(refused, Err("12 bytes".to_owned()));
        assert_eq!(change.install(Side::Old, |_, _| Ok(())), Ok(3));
        let texts = [&edited, &deleted, &added].map(|it| fs::read_to_string(it).ok());
        assert_eq!(texts, [Some("runs".into()), Some("runs".into()), None]);
    }

    #[test]
    fn links_and_modes_are_kept_and_new_keys_are_private() {
        let root = tempfile::tempdir().unwrap();
        let [link, target, key, map, was_public] =
            ["link", "target", "new/key", "new/map", "public"].map(|it| root.path().join(it));
        for (path, mode) in [(&target, 0o640), (&was_public, 0o644)] {
            fs::write(path, "old").unwrap();
            fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        symlink("target", &link).unwrap();
        let staged = [(&*link, "new"), (&key, KEY), (&map, "new"), (&was_public, KEY)];
        let change = change(&Loaded::default(), &staged, &[]);
        change.check_room().unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 3);
        assert_eq!(change.install(Side::New, |_, _| Ok(())), Ok(4));
        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&target).unwrap(), "new");
        let mode = |path: &PathBuf| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([&target, &key, &map, &was_public].map(mode), [0o640, 0o600, 0o644, 0o600]);
    }
}
