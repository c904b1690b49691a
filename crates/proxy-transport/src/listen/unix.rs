//! The files of listening unix sockets: their place, their owner and their mode.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use haproxy_cfg::model::bind::{Bind, Permissions};
use socket2::{Domain, SockAddr, Socket, Type};
use sys::fsafe::set_socket_access;

/// Binds a socket beside its place. It is moved there later, so that clients always find one that answers.
pub(super) fn open(bind: &Bind, path: &Path, backlog: i32) -> io::Result<(Socket, Beside)> {
    let (socket, beside) = Beside::bind(path)?;
    let (mode, uid, gid) = bind.permissions;
    set_socket_access(&beside.file, mode, uid, gid)?;
    Ok((super::listening(socket, backlog)?, beside))
}

/// Whether the file leads to a socket. A process that has ended leaves one that does not.
pub fn is_bound(path: &Path) -> bool {
    // A socket of streams refuses one of datagrams with another error, and sees no client.
    let tried = UnixDatagram::unbound().and_then(|socket| socket.connect(path));
    path.exists() && !tried.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Gives the file of an open socket what has changed in its line. The rest stays: an administrator may have set it.
pub(super) fn change_permissions(
    path: &Path,
    old: Permissions,
    new: Permissions,
) -> io::Result<()> {
    if old == new || !fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket()) {
        return Ok(());
    }
    let changed = |old: Option<u32>, new: Option<u32>, of: fn(&Metadata) -> u32| match (old, new) {
        // Where the line has become silent, the umask and the folder decide: a new file tells how.
        (Some(_), None) => {
            let (_socket, beside) = Beside::bind(path)?;
            fs::symlink_metadata(&beside.file).map(|usual| Some(of(&usual)))
        }
        _ => Ok(new.filter(|_| new != old)),
    };
    let mode = changed(old.0, new.0, Metadata::mode)?;
    let uid = changed(old.1, new.1, Metadata::uid)?;
    let gid = changed(old.2, new.2, Metadata::gid)?;
    set_socket_access(path, mode, uid, gid)
}

/// The file of a new socket, beside its place. It is removed unless it was moved.
pub(super) struct Beside {
    file: PathBuf,
    place: PathBuf,
}

impl Beside {
    /// A socket that does not listen yet.
    fn bind(path: &Path) -> io::Result<(Socket, Self)> {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{}.tmp", std::process::id()));
        let beside = Self { file: name.into(), place: path.to_owned() };
        let _ = fs::remove_file(&beside.file);
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&beside.file)?)?;
        Ok((socket, beside))
    }

    /// From now on clients find this socket, and no longer the one that was there.
    pub(super) fn move_in(self) -> io::Result<()> {
        match fs::rename(&self.file, &self.place) {
            // Lines with the same place share this file too: it is the socket of the last, and was moved for the first.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.place.exists() => Ok(()),
            moved => moved,
        }
    }
}

impl Drop for Beside {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.file);
    }
}
