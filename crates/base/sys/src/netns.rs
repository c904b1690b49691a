//! Network namespaces by name, as in `ip netns`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use nix::sched::{CloneFlags, setns};

/// The directory of `ip netns add`.
const DIRECTORY: &str = "/run/netns";

/// Moves the calling thread (and threads that it starts later) into a network namespace: a name of
/// `ip netns`, or the absolute path of a namespace file.
///
/// # Errors
/// `NotFound` if it does not exist; `InvalidInput` for a relative path or a file that is not a
/// network namespace; `PermissionDenied` without CAP_SYS_ADMIN.
pub fn enter(name: &str) -> io::Result<()> {
    let file = File::open(path(name)?)?;
    Ok(setns(file, CloneFlags::CLONE_NEWNET)?)
}

/// Namespaces that were opened early, because they cannot be found after a change of the root
/// directory.
static KEPT: Mutex<BTreeMap<String, Arc<File>>> = Mutex::new(BTreeMap::new());

/// Opens a namespace for later use by [`within`].
///
/// # Errors
/// As [`enter`].
pub fn keep(name: &str) -> io::Result<()> {
    let file = Arc::new(File::open(path(name)?)?);
    KEPT.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), file);
    Ok(())
}

/// Runs a function in a network namespace, for example to open a socket, which stays there. Without
/// a name it runs in the current one.
///
/// # Errors
/// As [`enter`], or an error of `work`.
pub fn within<T>(name: Option<&str>, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let Some(name) = name else { return work() };
    let found = |name: &str, path: PathBuf| match kept(name) {
        Some(file) => Ok(file),
        None => File::open(path).map(Arc::new),
    };
    let there = found(name, path(name)?)?;
    let here = found(HOME, "/proc/thread-self/ns/net".into())?;
    setns(&*there, CloneFlags::CLONE_NEWNET)?;
    let guard = RestoreGuard(here);
    let done = work();
    drop(guard);
    done
}

/// An id that distinguishes namespaces that had the same name, as long as both exist. `None`: no such namespace.
pub fn identity(name: &str) -> Option<u64> {
    Some(path(name).ok()?.metadata().ok()?.ino())
}

/// Whether a namespace was opened by [`keep`].
pub fn is_kept(name: &str) -> bool {
    kept(name).is_some()
}

fn kept(name: &str) -> Option<Arc<File>> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
}

/// The process's own namespace, to which threads return; must be opened by [`keep`].
pub const HOME: &str = "/proc/self/ns/net";

/// Returns the thread to its namespace when dropped.
struct RestoreGuard(Arc<File>);

impl Drop for RestoreGuard {
    fn drop(&mut self) {
        if let Err(error) = setns(&*self.0, CloneFlags::CLONE_NEWNET) {
            // Otherwise everything else that this thread does would use the wrong network.
            log::error!("a thread cannot leave a network namespace: {error}");
            std::process::abort();
        }
    }
}

fn path(name: &str) -> io::Result<PathBuf> {
    let path = Path::new(name);
    let mut components = path.components();
    match (components.next(), components.next()) {
        (Some(Component::RootDir), _) => Ok(path.to_owned()),
        (Some(Component::Normal(_)), None) => Ok(Path::new(DIRECTORY).join(path)),
        _ => Err(io::Error::from(io::ErrorKind::InvalidInput)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_and_absolute_paths_are_accepted() {
        assert_eq!(path("blue").unwrap(), Path::new("/run/netns/blue"));
        assert_eq!(path("/proc/1/ns/net").unwrap(), Path::new("/proc/1/ns/net"));
        for wrong in ["", ".", "..", "../blue", "a/b"] {
            assert_eq!(path(wrong).unwrap_err().kind(), io::ErrorKind::InvalidInput, "{wrong}");
        }
    }

    #[test]
    fn missing_namespace_cannot_be_entered() {
        assert_eq!(enter("no such namespace").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(enter("/dev/null").is_err());
    }

    #[test]
    fn thread_returns_to_its_original_namespace() {
        let here = || std::fs::read_link("/proc/thread-self/ns/net").unwrap();
        let before = here();
        let there = within(Some("/proc/self/ns/net"), || Ok(here()));
        if let Some(there) = testkit::privileged("root", there) {
            assert_eq!(there, before);
        }
        assert_eq!(here(), before);
        assert_eq!(within(None, || Ok(here())).unwrap(), before);
        let missing = within(Some("no such namespace"), || Ok(()));
        assert_eq!(missing.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_namespace_can_be_entered_by_path() {
        if testkit::has_root() {
            std::thread::spawn(|| enter("/proc/self/ns/net").unwrap()).join().unwrap();
        }
    }
}
