//! The socket by which others depend on this proxy (`status::proxy`). It is made before privileges are
//! given up, so that the process that serves needs neither the directory nor a right to it.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use status::proxy::{DIRECTORY, is_socket_name, socket_name};
use sys::channel::Channel;

use super::passing::WATCH_SOCKET;

/// The socket. Its file goes with it, if we may still remove it; the next proxy removes it otherwise.
#[derive(Debug)]
pub(super) struct WatchSocket {
    pub(super) listener: UnixListener,
    path: PathBuf,
}

impl WatchSocket {
    /// Listens. `None`: nobody can track this proxy, which the log says.
    pub(super) fn listen() -> Option<Self> {
        let listening = Self::listen_in(Path::new(DIRECTORY));
        // An ordinary user's proxy has no place there, and needs none.
        listening.inspect_err(|error| log::debug!("track_proxy: {DIRECTORY}: {error}")).ok()
    }

    /// One that nobody finds until it takes the place of another.
    pub(super) fn hidden() -> Option<Self> {
        Self::hidden_in(Path::new(DIRECTORY)).ok()
    }

    /// Makes a new one if the file was deleted, and passes it to the worker at the other end of this channel.
    pub(super) fn restore(&mut self, worker: &Channel) -> io::Result<()> {
        if self.path.try_exists()? {
            return Ok(());
        }
        let new = Self::hidden_in(Path::new(DIRECTORY))?;
        worker.send(WATCH_SOCKET, &[new.listener.as_fd()])?;
        self.replace(new)?;
        log::warn!("{} was deleted, and is made again", self.path.display());
        Ok(())
    }

    /// Becomes a hidden one, and shows that.
    pub(super) fn replace(&mut self, mut hidden: Self) -> io::Result<()> {
        hidden.show()?;
        // The file is no longer ours to remove.
        self.path.clear();
        *self = hidden;
        Ok(())
    }

    /// Takes the name under which it is found, also from another socket.
    pub(super) fn show(&mut self) -> io::Result<()> {
        let path = self.path.with_file_name(socket_name(std::process::id()));
        if path != self.path {
            fs::rename(&self.path, &path)?;
            self.path = path;
        }
        Ok(())
    }

    fn listen_in(directory: &Path) -> io::Result<Self> {
        // It appears under its name only when it listens.
        let mut socket = Self::hidden_in(directory)?;
        socket.show()?;
        Ok(socket)
    }

    fn hidden_in(directory: &Path) -> io::Result<Self> {
        sys::fsafe::make_public_directory(directory)?;
        remove_old(directory)?;
        let path = directory.join(format!(".{}", socket_name(std::process::id())));
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(Self { listener, path })
    }
}

impl Drop for WatchSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes the sockets of proxies that could not do so themselves.
fn remove_old(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)?.flatten() {
        if entry.file_name().to_str().is_some_and(is_socket_name)
            // One that hangs must not hold us up.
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
    fn what_a_dead_proxy_left_is_removed() {
        let folder = std::env::temp_dir().join(format!("standfast-watched-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let (dead, alive) = (folder.join(socket_name(1)), folder.join(socket_name(2)));
        drop(UnixListener::bind(&dead).unwrap());
        let other = UnixListener::bind(&alive).unwrap();
        // It hangs, and has no room for more clients.
        listen(&other, Backlog::new(0).unwrap()).unwrap();
        let _client = UnixStream::connect(&alive).unwrap();
        let socket = WatchSocket::listen_in(&folder).unwrap();
        assert!(!dead.exists() && alive.exists());
        let own = socket.path.clone();
        assert!(UnixStream::connect(&own).is_ok());
        drop(socket);
        assert!(!own.exists());
        fs::remove_dir_all(&folder).unwrap();
    }
}
