//! The sockets in [`DIRECTORY`] by which the daemon, the proxies and the commands find each other.
//!
//! Only sockets of this network namespace count. Namespaces may share the directory, as with `ip netns exec`, and a proxy
//! in another one cannot serve this one's addresses.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sorting::Arrange as _;

pub const DIRECTORY: &str = "/run/standfast";

/// What a socket offers. Its name has the pid of its process; with `-W`, that of the proxy's master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// The protocol of [`crate::proxy`].
    Proxy,
    /// A proxy's master, for `standfast apply`.
    Master,
    /// The daemon sends the server overrides as JSON, and closes the connection.
    Overrides,
}

impl Service {
    const fn affixes(self) -> (&'static str, &'static str) {
        match self {
            Self::Proxy => ("proxy-", ".sock"),
            Self::Master => ("master-", ""),
            Self::Overrides => ("overrides-", ".sock"),
        }
    }

    /// The file name of the socket of this process.
    pub fn name(self, pid: u32) -> String {
        let (prefix, suffix) = self.affixes();
        format!("{prefix}{pid}{suffix}")
    }

    /// The pid in the name of a socket of this service.
    pub fn pid_of(self, socket: &Path) -> Option<u32> {
        let (prefix, suffix) = self.affixes();
        socket.file_name()?.to_str()?.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok()
    }

    /// The sockets of this network namespace, the newest first. A process may have exited since.
    pub fn find(self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        // First, because a socket is bound before its file replaces the previous one.
        let local = LocalSockets::list();
        let mut sockets = self.entries(directory)?;
        sockets.retain(|it| local.contains(&it.path()));
        let modified = |it: &DirEntry| it.metadata().and_then(|it| it.modified()).ok();
        let mut sockets: Vec<_> = sockets.iter().map(|it| (modified(it), it.path())).collect();
        sockets.arrange_by_key(|it| Reverse(it.clone()));
        Ok(sockets.into_iter().map(|(_, path)| path).collect())
    }

    /// Whether this user has a socket of this service, published or not.
    pub fn is_offered_by(self, user: u32) -> bool {
        let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
        entries
            .filter(|it| self.pid_of(public_name(&it.path()).as_ref()).is_some())
            .any(|it| it.metadata().is_ok_and(|it| it.uid() == user))
    }

    fn entries(self, directory: &Path) -> io::Result<Vec<DirEntry>> {
        match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => {
                Ok(entries?.flatten().filter(|it| self.pid_of(&it.path()).is_some()).collect())
            }
        }
    }
}

/// The names of the sockets that listen in this network namespace. `None`: the kernel cannot list them, so all count.
pub struct LocalSockets(Option<HashSet<String>>);

impl LocalSockets {
    pub fn list() -> Self {
        let paths = netlink::unix::listeners().ok();
        Self(paths.map(|paths| paths.iter().map(|it| public_name(it)).collect()))
    }

    /// Compares only file names, because a process in a container may have another path to the directory.
    pub fn contains(&self, socket: &Path) -> bool {
        self.0.as_ref().is_none_or(|names| names.contains(&public_name(socket)))
    }
}

fn public_name(socket: &Path) -> String {
    socket.file_name().unwrap_or_default().to_string_lossy().trim_start_matches('.').to_owned()
}

/// Connects without waiting, because a hung process may have a full backlog. Reads and writes have this timeout.
pub fn connect(socket: &Path, timeout: Duration) -> io::Result<UnixStream> {
    let stream = UnixStream::from(sys::channel::connect(socket)?);
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Whether the error of [`connect`] means that the socket's process has exited.
pub fn has_exited(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
}

/// This process's socket for a service. Dropping it removes its file if that is still permitted; otherwise the next
/// process with this service does.
#[derive(Debug)]
pub struct Listener {
    pub socket: UnixListener,
    service: Service,
    path: PathBuf,
}

impl Listener {
    /// Listens under a hidden name, which clients do not find. Removes the sockets of processes that have exited.
    /// Only this user may connect, except to [`Service::Overrides`], whose mode follows the umask.
    pub fn unpublished(service: Service, directory: &Path) -> io::Result<Self> {
        sys::fsafe::make_public_directory(directory)?;
        for path in service.entries(directory)?.iter().map(DirEntry::path) {
            if sys::channel::connect(&path).is_err_and(|error| has_exited(&error)) {
                let _ = fs::remove_file(path);
            }
        }
        let path = directory.join(format!(".{}", service.name(std::process::id())));
        let _ = fs::remove_file(&path);
        let listener = Self { socket: UnixListener::bind(&path)?, service, path };
        // The directory's owner can replace the file with another one, so a mode is never widened after `bind`.
        if service != Service::Overrides {
            sys::fsafe::set_socket_access(&listener.path, Some(0o600), None, None)?;
        }
        listener.socket.set_nonblocking(true)?;
        // The umask may have let other users connect until now.
        while listener.socket.accept().is_ok() {}
        Ok(listener)
    }

    /// Listens in [`DIRECTORY`], under the name that clients search for.
    pub fn published(service: Service) -> io::Result<Self> {
        Self::unpublished(service, Path::new(DIRECTORY))?.publish_over(None)
    }

    /// Gives the socket its public name, in place of `old` or any other socket of that name.
    pub fn publish_over(mut self, old: Option<Self>) -> io::Result<Self> {
        self.publish()?;
        if let Some(mut old) = old {
            // The file now belongs to the new socket, so dropping the old one must not remove it.
            old.path.clear();
        }
        Ok(self)
    }

    pub fn publish(&mut self) -> io::Result<()> {
        let path = self.path.with_file_name(self.service.name(std::process::id()));
        if path != self.path {
            fs::rename(&self.path, &path)?;
            self.path = path;
        }
        Ok(())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::{Backlog, listen};

    use super::*;

    #[test]
    fn only_names_with_a_pid_belong_to_a_service() {
        assert_eq!(Service::Proxy.pid_of(Service::Proxy.name(17).as_ref()), Some(17));
        for other in ["api.sock", "proxy-.sock", "proxy-x.sock", ".proxy-17.sock", "master-17"] {
            assert_eq!(Service::Proxy.pid_of(other.as_ref()), None, "{other}");
        }
    }

    #[test]
    fn socket_is_found_once_it_is_published_and_that_of_a_dead_proxy_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let [dead, hung] = [1, 2].map(|pid| directory.join(Service::Proxy.name(pid)));
        fs::write(&dead, "").unwrap();
        let other = UnixListener::bind(&hung).unwrap();
        listen(&other, Backlog::new(0).unwrap()).unwrap();
        let _client = UnixStream::connect(&hung).unwrap();

        let mut listener = Listener::unpublished(Service::Proxy, directory).unwrap();
        assert!(!dead.exists());
        assert_eq!(Service::Proxy.find(directory).unwrap(), std::slice::from_ref(&hung));
        listener.publish().unwrap();
        let own = listener.path().to_owned();
        assert_eq!(Service::Proxy.find(directory).unwrap(), [own.clone(), hung]);
        drop(listener);
        assert!(!own.exists());
    }
}
