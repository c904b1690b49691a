//! The files of listening Unix sockets: their path, owner and mode.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use haproxy_cfg::model::bind::{Bind, Permissions};
use socket2::{Domain, SockAddr, Socket, Type};
use sys::fsafe::set_socket_access;

/// Binds a socket to a temporary path. It is renamed later, so that clients always find a listening socket.
pub(super) fn open(bind: &Bind, path: &Path, backlog: i32) -> io::Result<(Socket, TemporaryFile)> {
    let (socket, temporary) = TemporaryFile::bind(path)?;
    let (mode, uid, gid) = bind.permissions;
    set_socket_access(&temporary.file, mode, uid, gid)?;
    Ok((super::listening(socket, backlog)?, temporary))
}

/// Whether a socket is bound to the file. A process that has exited leaves a stale file.
pub fn is_bound(path: &Path) -> bool {
    // A live stream socket refuses a datagram socket with a different error, and sees no client.
    let tried = UnixDatagram::unbound().and_then(|socket| socket.connect(path));
    path.exists() && !tried.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Applies the settings that have changed in a line to its socket file. The others stay, because an administrator may
/// have set them.
pub(super) fn change_permissions(
    path: &Path,
    old: Permissions,
    new: Permissions,
) -> io::Result<()> {
    if old == new || !fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket()) {
        return Ok(());
    }
    let changed = |old: Option<u32>, new: Option<u32>, of: fn(&Metadata) -> u32| match (old, new) {
        // The setting was removed, so the umask and the directory decide. A new file shows the result.
        (Some(_), None) => {
            let (_socket, temporary) = TemporaryFile::bind(path)?;
            fs::symlink_metadata(&temporary.file).map(|usual| Some(of(&usual)))
        }
        _ => Ok(new.filter(|_| new != old)),
    };
    let mode = changed(old.0, new.0, Metadata::mode)?;
    let uid = changed(old.1, new.1, Metadata::uid)?;
    let gid = changed(old.2, new.2, Metadata::gid)?;
    set_socket_access(path, mode, uid, gid)
}

/// The file of a new socket, next to its final path. It is removed on drop unless it was installed.
pub(super) struct TemporaryFile {
    file: PathBuf,
    target: PathBuf,
}

impl TemporaryFile {
    /// A socket that does not listen yet.
    fn bind(path: &Path) -> io::Result<(Socket, Self)> {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{}.tmp", std::process::id()));
        let temporary = Self { file: name.into(), target: path.to_owned() };
        let _ = fs::remove_file(&temporary.file);
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&temporary.file)?)?;
        Ok((socket, temporary))
    }

    /// Renames the file to its final path, so that clients reach this socket instead of the previous one.
    pub(super) fn install(self) -> io::Result<()> {
        match fs::rename(&self.file, &self.target) {
            // Lines with the same path share this file too. It holds the last line's socket, and was renamed for the
            // first.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.target.exists() => Ok(()),
            moved => moved,
        }
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.file);
    }
}
