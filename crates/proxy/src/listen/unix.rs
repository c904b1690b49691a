//! The files of listening unix sockets: their place, their owner and their mode.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use haproxy_cfg::model::bind::Bind;
use socket2::{Domain, SockAddr, Socket, Type};

/// Binds a socket beside its place and moves it there, so that clients always find one that answers.
pub(super) fn open(bind: &Bind, path: &Path, backlog: i32) -> io::Result<Socket> {
    let (socket, beside) = Beside::bind(bind, path)?;
    let socket = super::listening(socket, backlog)?;
    fs::rename(&beside.0, path)?;
    Ok(socket)
}

/// Whether the file leads to a socket. A process that has ended leaves one that does not.
pub(super) fn is_bound(path: &Path) -> bool {
    // A socket of streams refuses one of datagrams with another error, and sees no client.
    let tried = UnixDatagram::unbound().and_then(|socket| socket.connect(path));
    path.exists() && !tried.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Gives the file of an open socket the owner and the mode that a start would give it.
pub(super) fn renew_permissions(bind: &Bind, path: &Path) -> io::Result<()> {
    let Some(old) = fs::symlink_metadata(path).ok().filter(|it| it.file_type().is_socket()) else {
        return Ok(());
    };
    // Where the line is silent, the umask and the folder decide: a new file tells how.
    let (_socket, beside) = Beside::bind(bind, path)?;
    let new = fs::symlink_metadata(&beside.0)?;
    if (old.uid(), old.gid()) != (new.uid(), new.gid()) {
        lchown(path, Some(new.uid()), Some(new.gid()))?;
    }
    if old.mode() != new.mode() {
        fs::set_permissions(path, new.permissions())?;
    }
    Ok(())
}

/// The file of a new socket, beside its place. It is removed unless it was moved.
struct Beside(PathBuf);

impl Beside {
    /// A socket that does not listen yet, with the `mode`, `user` and `group` of its line.
    fn bind(bind: &Bind, path: &Path) -> io::Result<(Socket, Self)> {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{}.tmp", std::process::id()));
        let beside = Self(name.into());
        let _ = fs::remove_file(&beside.0);
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&beside.0)?)?;
        let (mode, uid, gid) = bind.permissions;
        if uid.is_some() || gid.is_some() {
            lchown(&beside.0, uid, gid)?;
        }
        if let Some(mode) = mode {
            fs::set_permissions(&beside.0, Permissions::from_mode(mode))?;
        }
        Ok((socket, beside))
    }
}

impl Drop for Beside {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
