//! The socket through which other processes monitor this proxy (`control::proxy`). It is created before privileges are
//! dropped, so the serving process needs no access to its directory.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use control::proxy::{DIRECTORY, is_socket_name, socket_name};
use sys::channel::Channel;

use super::messages::TRACKING_SOCKET;
use super::overrides;

/// The listening socket. Dropping it removes its file if that is still permitted; otherwise the next proxy removes the
/// file.
#[derive(Debug)]
pub(super) struct TrackingSocket {
    pub(super) listener: UnixListener,
    path: PathBuf,
}

impl TrackingSocket {
    /// Creates and publishes the socket. `None` means that this proxy cannot be tracked, which is logged.
    pub(super) fn listen() -> Option<Self> {
        let listening = Self::listen_in(Path::new(DIRECTORY));
        // An ordinary user's proxy cannot write to that directory, and does not need to.
        listening.inspect_err(|error| log::debug!("track_proxy: {DIRECTORY}: {error}")).ok()
    }

    /// Creates a socket under a hidden name. Trackers do not find it until it is published.
    pub(super) fn unpublished() -> Option<Self> {
        Self::unpublished_in(Path::new(DIRECTORY)).ok()
    }

    /// Whether a socket is published for this pid. After an upgrade it is that of the previous binary.
    pub(super) fn is_published() -> bool {
        Path::new(DIRECTORY).join(socket_name(std::process::id())).exists()
    }

    /// Creates a new socket if there is none or its file was deleted, and sends it to the worker.
    pub(super) fn restore(current: &mut Option<Self>, worker: &Channel) -> io::Result<()> {
        if let Some(socket) = current.as_ref()
            && socket.path.try_exists()?
        {
            return Ok(());
        }
        let new = Self::unpublished_in(Path::new(DIRECTORY))?;
        worker.send(TRACKING_SOCKET, &[new.listener.as_fd()])?;
        let old = current.take();
        let published = current.insert(new.publish_over(old)?);
        overrides::send_stored(worker);
        log::warn!("{} was missing and has been recreated", published.path.display());
        Ok(())
    }

    /// Publishes this socket instead of `old`.
    pub(super) fn publish_over(mut self, old: Option<Self>) -> io::Result<Self> {
        self.publish()?;
        if let Some(mut old) = old {
            // The file now belongs to the new socket, so dropping the old one must not remove it.
            old.path.clear();
        }
        Ok(self)
    }

    /// Renames the socket to the name that trackers search for, replacing any socket of that name.
    pub(super) fn publish(&mut self) -> io::Result<()> {
        let path = self.path.with_file_name(socket_name(std::process::id()));
        if path != self.path {
            fs::rename(&self.path, &path)?;
            self.path = path;
        }
        Ok(())
    }

    fn listen_in(directory: &Path) -> io::Result<Self> {
        // The socket must be listening before it appears under its public name.
        let mut socket = Self::unpublished_in(directory)?;
        socket.publish()?;
        Ok(socket)
    }

    fn unpublished_in(directory: &Path) -> io::Result<Self> {
        sys::fsafe::make_public_directory(directory)?;
        remove_stale(directory)?;
        let path = directory.join(format!(".{}", socket_name(std::process::id())));
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(Self { listener, path })
    }
}

impl Drop for TrackingSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes the sockets of proxies that could not do so themselves.
fn remove_stale(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)?.flatten() {
        if entry.file_name().to_str().is_some_and(is_socket_name)
            // Connect without blocking, because the other proxy may be hung.
            && sys::channel::connect(&entry.path())
                .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        {
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use nix::sys::socket::{Backlog, listen};

    use super::*;

    #[test]
    fn socket_of_a_dead_proxy_is_removed() {
        let directory =
            std::env::temp_dir().join(format!("standfast-tracking-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let (dead, alive) = (directory.join(socket_name(1)), directory.join(socket_name(2)));
        drop(UnixListener::bind(&dead).unwrap());
        let other = UnixListener::bind(&alive).unwrap();
        // Imitate a hung proxy whose backlog is full.
        listen(&other, Backlog::new(0).unwrap()).unwrap();
        let _client = UnixStream::connect(&alive).unwrap();
        let socket = TrackingSocket::listen_in(&directory).unwrap();
        assert!(!dead.exists() && alive.exists());
        let own = socket.path.clone();
        assert!(UnixStream::connect(&own).is_ok());
        drop(socket);
        assert!(!own.exists());
        fs::remove_dir_all(&directory).unwrap();
    }
}
