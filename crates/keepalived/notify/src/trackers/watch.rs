//! Watches files by path, including changes of directories and links in the path.
//!
//! inotify watches inodes, not paths. So for each file every directory in its path is watched for
//! the next component, links included: this detects replaced files, moved or recreated directories,
//! and switched links (as container platforms use for mounted configuration).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Component, Path, PathBuf};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use nix::sys::statfs;

/// The kernel's limit for following links.
const MAX_LINKS: usize = 40;

/// Maximum number of repetitions if a path changes while it is being watched.
const MAX_ROUNDS: usize = 8;

/// A directory entry in the path of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Step {
    directory: PathBuf,
    name: OsString,
}

/// The inotify instance and its watches.
#[derive(Debug)]
pub struct FileWatch {
    inotify: Inotify,
    directories: BTreeMap<PathBuf, WatchDescriptor>,
    files: BTreeMap<PathBuf, BTreeSet<Step>>,
    /// The kernel has refused a watch since the files were set.
    has_gaps: bool,
    /// Files whose path has had a filesystem unmounted since then. The kernel does not report a new mount.
    unmounted: BTreeSet<PathBuf>,
}

impl FileWatch {
    /// Creates an instance without files.
    ///
    /// # Errors
    /// The system provides no inotify instance (`fs.inotify.max_user_instances`).
    pub fn new() -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
        Ok(Self {
            inotify,
            directories: BTreeMap::new(),
            files: BTreeMap::new(),
            has_gaps: false,
            unmounted: BTreeSet::new(),
        })
    }

    /// Replaces the set of watched files.
    pub fn watch<'a>(&mut self, files: impl Iterator<Item = &'a Path>) {
        self.has_gaps = false;
        self.unmounted.clear();
        self.files = files.map(|file| (file.to_owned(), BTreeSet::new())).collect();
        let all: Vec<PathBuf> = self.files.keys().cloned().collect();
        all.iter().for_each(|file| self.follow(file));
        self.forget_unused();
    }

    /// Whether changes may go unreported.
    pub(super) fn has_gaps(&self) -> bool {
        self.has_gaps
    }

    /// Whether a filesystem in the path of any file was unmounted.
    pub(super) fn has_unmounted(&self) -> bool {
        !self.unmounted.is_empty()
    }

    /// Whether a filesystem in this file's path was unmounted. If so, watches whatever is mounted there now.
    pub(super) fn follow_unmounted(&mut self, file: &Path) -> bool {
        let is_unmounted = self.unmounted.contains(file);
        if is_unmounted {
            self.follow(file);
        }
        is_unmounted
    }

    /// The watched files that may have changed since the last call.
    pub fn changed(&mut self) -> Vec<PathBuf> {
        let mut changed = BTreeSet::new();
        // An empty queue returns an error (EAGAIN).
        while let Ok(events) = self.inotify.read_events() {
            for event in events {
                if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
                    changed.extend(self.files.keys().cloned());
                    continue;
                }
                let gone = event.mask.contains(AddWatchFlags::IN_IGNORED);
                let directories: Vec<PathBuf> = self
                    .directories
                    .iter()
                    .filter(|(_, watch)| **watch == event.wd)
                    .map(|(directory, _)| directory.clone())
                    .collect();
                for directory in directories {
                    if gone {
                        self.directories.remove(&directory);
                    }
                    let files: Vec<_> = self.depending(&directory, event.name.as_deref()).collect();
                    if event.mask.contains(AddWatchFlags::IN_UNMOUNT) {
                        self.unmounted.extend(files.iter().cloned());
                    }
                    changed.extend(files);
                }
            }
        }
        for file in &changed {
            self.follow(file);
        }
        if !changed.is_empty() {
            self.forget_unused();
        }
        changed.into_iter().collect()
    }

    /// The files whose path contains a directory entry; without a name, the directory.
    fn depending<'a>(
        &'a self,
        directory: &'a Path,
        name: Option<&'a OsStr>,
    ) -> impl Iterator<Item = PathBuf> + 'a {
        self.files
            .iter()
            .filter(move |(_, steps)| {
                steps.iter().any(|step| {
                    step.directory == directory && name.is_none_or(|name| name == step.name)
                })
            })
            .map(|(file, _)| file.clone())
    }

    /// Watches the current path of a file.
    fn follow(&mut self, file: &Path) {
        for _ in 0..MAX_ROUNDS {
            let steps = path_steps(file);
            let mut fresh = false;
            for step in &steps {
                fresh |= self.add(&step.directory);
            }
            self.files.insert(file.to_owned(), steps);
            // Existing watches report changes. After adding a new one, check again: the entry may
            // have changed before.
            if !fresh {
                break;
            }
        }
    }

    /// Watches a directory; true if it was not watched before.
    fn add(&mut self, directory: &Path) -> bool {
        // Not `IN_ATTRIB`: a `chmod` would trigger a read while `slow_command > FILE` keeps the file empty.
        let flags = AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_ONLYDIR;
        match self.inotify.add_watch(directory, flags) {
            // The same path may be another directory now.
            Ok(watch) => self.directories.insert(directory.to_owned(), watch) != Some(watch),
            Err(nix::Error::ENOENT | nix::Error::ENOTDIR) => false,
            Err(error) => {
                self.has_gaps = true;
                log::warn!(
                    "cannot watch directory {}: {error}{}",
                    directory.display(),
                    if error == nix::Error::ENOSPC {
                        "; raise fs.inotify.max_user_watches"
                    } else {
                        ""
                    }
                );
                false
            }
        }
    }

    /// Removes watches of directories that are in no file's path any more.
    fn forget_unused(&mut self) {
        let used: BTreeSet<&Path> = self
            .files
            .values()
            .flat_map(|steps| steps.iter().map(|step| step.directory.as_path()))
            .collect();
        let (kept, dropped): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut self.directories)
                .into_iter()
                .partition(|(directory, _)| used.contains(directory.as_path()));
        for watch in dropped.values() {
            // Two paths may lead to the same directory.
            if !kept.values().any(|other| other == watch) {
                // Fails only if the directory was removed.
                let _ = self.inotify.rm_watch(*watch);
            }
        }
        self.directories = kept;
    }
}

/// Readable when there are events for [`FileWatch::changed`].
impl AsFd for FileWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inotify.as_fd()
    }
}

/// Every directory in the path of a file, with the entry searched there; up to the first missing
/// one.
fn path_steps(file: &Path) -> BTreeSet<Step> {
    let mut steps = BTreeSet::new();
    let mut directory = PathBuf::from("/");
    let mut names: VecDeque<OsString> = names(&absolute(file)).collect();
    let mut links = 0;
    while let Some(name) = names.pop_front() {
        if name == ".." {
            directory.pop();
            continue;
        }
        let next = directory.join(&name);
        steps.insert(Step { directory: directory.clone(), name });
        match std::fs::read_link(&next) {
            Ok(target) => {
                links += 1;
                if links > MAX_LINKS {
                    break;
                }
                if target.is_absolute() {
                    directory = PathBuf::from("/");
                }
                let rest = std::mem::take(&mut names);
                names = self::names(&target).chain(rest).collect();
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            // Not a link (`EINVAL`), or a directory without access: reading the file will show
            // this.
            Err(_) => directory = next,
        }
    }
    steps
}

/// A relative path starts in the working directory, as when the file is read.
fn absolute(file: &Path) -> PathBuf {
    std::path::absolute(file).unwrap_or_else(|_| file.to_owned())
}

fn names(path: &Path) -> impl Iterator<Item = OsString> {
    path.components()
        .filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir))
        .map(|part| part.as_os_str().to_owned())
}

/// Whether the kernel reports no changes on the file's filesystem: network, user-space and kernel
/// filesystems. Keepalived refuses these; we poll them.
pub(crate) fn lacks_inotify(file: &Path) -> bool {
    /// CIFS and SMB2, which the library does not define.
    const CIFS: statfs::FsType = statfs::FsType(0xff53_4d42_u32 as _);
    const SMB2: statfs::FsType = statfs::FsType(0xfe53_4d42_u32 as _);
    /// 9P, common in virtual machines.
    const NINE_P: statfs::FsType = statfs::FsType(0x0102_1997);
    // A missing file will be created on the filesystem of its nearest existing directory.
    let found = absolute(file).ancestors().find_map(|path| statfs::statfs(path).ok());
    let Some(found) = found else { return false };
    [
        statfs::PROC_SUPER_MAGIC,
        statfs::SYSFS_MAGIC,
        statfs::NFS_SUPER_MAGIC,
        statfs::FUSE_SUPER_MAGIC,
        CIFS,
        SMB2,
        NINE_P,
    ]
    .contains(&found.filesystem_type())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    struct Fixture {
        dir: tempfile::TempDir,
        watch: FileWatch,
        file: PathBuf,
    }

    impl Fixture {
        fn new(file: &str) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join(file);
            let watch = FileWatch::new().unwrap();
            Self { dir, watch, file }
        }

        fn start(mut self) -> Self {
            self.watch.watch([self.file.as_path()].into_iter());
            self
        }

        fn at(&self, path: &str) -> PathBuf {
            self.dir.path().join(path)
        }

        /// Events are queued by the time the system call that caused them returns.
        fn assert_seen(&mut self, what: &str) {
            assert_eq!(self.watch.changed(), std::slice::from_ref(&self.file), "{what}");
            assert!(self.watch.changed().is_empty(), "{what}: once");
        }
    }

    #[test]
    fn content_and_replacement_are_seen_and_neighbours_are_not() {
        let mut f = Fixture::new("f").start();
        fs::write(&f.file, "1").unwrap();
        f.assert_seen("created");
        fs::write(&f.file, "2").unwrap();
        f.assert_seen("written");
        fs::write(f.at("other"), "3").unwrap();
        assert!(f.watch.changed().is_empty());
        fs::rename(f.at("other"), &f.file).unwrap();
        f.assert_seen("replaced");
        fs::write(&f.file, "4").unwrap();
        f.assert_seen("written after it was replaced");
        fs::rename(&f.file, f.at("away")).unwrap();
        f.assert_seen("moved away");
        fs::hard_link(f.at("away"), &f.file).unwrap();
        f.assert_seen("linked");
        fs::remove_file(&f.file).unwrap();
        f.assert_seen("removed");
    }

    #[test]
    fn a_chmod_is_no_change() {
        let f = Fixture::new("f");
        let _writer = fs::File::create(&f.file).unwrap();
        let mut f = f.start();
        for path in [f.file.as_path(), f.dir.path()] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o750)).unwrap();
        }
        assert!(f.watch.changed().is_empty());
    }

    #[test]
    fn directories_may_be_created_removed_and_moved() {
        let mut f = Fixture::new("a/b/f").start();
        fs::create_dir(f.at("a")).unwrap();
        f.assert_seen("a created");
        fs::create_dir(f.at("a/b")).unwrap();
        fs::write(&f.file, "1").unwrap();
        f.assert_seen("b created");
        fs::write(&f.file, "2").unwrap();
        f.assert_seen("written");
        fs::remove_dir_all(f.at("a")).unwrap();
        assert!(f.watch.changed().contains(&f.file));
        fs::create_dir_all(f.at("new/b")).unwrap();
        fs::write(f.at("new/b/f"), "3").unwrap();
        f.watch.changed();
        fs::rename(f.at("new"), f.at("a")).unwrap();
        f.assert_seen("a moved in");
        fs::write(&f.file, "4").unwrap();
        f.assert_seen("written in the new directory");
        fs::rename(f.at("a"), f.at("elsewhere")).unwrap();
        f.assert_seen("a moved away");
        fs::write(f.at("elsewhere/b/f"), "5").unwrap();
        assert!(f.watch.changed().is_empty(), "that is another file now");
    }

    #[test]
    fn links_that_are_switched_are_seen() {
        let f = Fixture::new("f");
        for data in ["one", "two"] {
            fs::create_dir(f.at(data)).unwrap();
            fs::write(f.at(data).join("f"), data).unwrap();
        }
        symlink("one", f.at("data")).unwrap();
        symlink("data/f", &f.file).unwrap();
        let mut f = f.start();
        fs::write(f.at("one/f"), "x").unwrap();
        f.assert_seen("the target was written");
        symlink("two", f.at("next")).unwrap();
        fs::rename(f.at("next"), f.at("data")).unwrap();
        f.assert_seen("switched");
        fs::write(f.at("two/f"), "y").unwrap();
        f.assert_seen("the new target was written");
        fs::write(f.at("one/f"), "z").unwrap();
        assert!(f.watch.changed().is_empty(), "the old target is no longer watched");
    }

    #[test]
    fn a_relative_path_begins_in_the_working_directory() {
        let directory = std::env::current_dir().unwrap();
        assert!(path_steps(Path::new("f")).contains(&Step { directory, name: "f".into() }));
    }

    #[test]
    fn unwatched_files_are_forgotten() {
        let mut f = Fixture::new("a/f").start();
        fs::create_dir(f.at("a")).unwrap();
        f.assert_seen("a created");
        f.watch.watch(std::iter::empty());
        assert!(f.watch.directories.is_empty());
        fs::write(&f.file, "1").unwrap();
        assert!(f.watch.changed().is_empty());
    }

    #[test]
    fn filesystems_without_inotify_are_recognised() {
        assert!(lacks_inotify(Path::new("/proc/self/stat")));
        assert!(lacks_inotify(Path::new("/proc/sys/not/yet")));
        assert!(!lacks_inotify(&std::env::temp_dir()));
        assert!(!lacks_inotify(Path::new("/nonexistent")));
    }
}
