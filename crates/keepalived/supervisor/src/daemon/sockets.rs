//! Listening sockets that the supervisor binds for a role. They exist before the role starts and stay open when it
//! exits, and the role needs no privileges for them.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use control::supervisor::{Address, ToRole};
use sys::channel::{Channel, MAX_DESCRIPTORS};

/// The sockets of one role.
#[derive(Clone, Debug, Default)]
pub(super) struct Sockets(BTreeMap<Address, Arc<Listener>>);

impl Sockets {
    /// Binds new addresses and keeps existing sockets that clients can reach. Failures are logged and the socket is left
    /// out, without affecting the others. Members of `group` may connect to unix sockets.
    pub(super) fn changed_to(&self, wanted: &[Address], group: Option<u32>) -> Self {
        // Stop listening on dropped addresses first: the role keeps their sockets until its reload, and `0.0.0.0`
        // cannot be bound beside another address with the same port.
        for (address, socket) in &self.0 {
            if matches!(address, Address::Tcp(_)) && !wanted.contains(address) {
                // If this fails, binding the port reports the error.
                let _ = sys::accept::stop_listening(socket);
            }
        }
        let bound = wanted.iter().filter_map(|address| {
            let socket = match self.0.get(address).filter(|socket| socket.is_reachable(address)) {
                Some(socket) => Ok(Arc::clone(socket)),
                None => Listener::bind(address).map(Arc::new),
            };
            let socket = socket.and_then(|socket| {
                socket.restrict_access(group)?;
                Ok(socket)
            });
            let socket = socket.inspect_err(|error| log::error!("{address}: {error}"));
            Some((address.clone(), socket.ok()?))
        });
        Self(bound.collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has(&self, address: &Address) -> bool {
        self.0.contains_key(address)
    }

    /// The sockets, to wait for a first client.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Listener> {
        self.0.values().map(AsRef::as_ref)
    }

    /// Sends all sockets to the role, before its start and before each reload.
    ///
    /// # Errors
    /// The role does not read, or has ended.
    pub(super) fn pass(&self, to: &Channel) -> io::Result<()> {
        let all: Vec<_> = self.0.iter().collect();
        for batch in all.chunks(MAX_DESCRIPTORS) {
            let addresses = batch.iter().map(|(address, _)| (*address).clone()).collect();
            let message = serde_json::to_vec(&ToRole::Listen { addresses })?;
            let descriptors: Vec<_> = batch.iter().map(|(_, socket)| socket.as_fd()).collect();
            to.send(&message, &descriptors)?;
        }
        Ok(())
    }
}

/// A listening socket, non-blocking. Dropping it removes the file of a unix socket.
#[derive(Debug)]
pub(super) struct Listener {
    socket: OwnedFd,
    file: Option<File>,
}

/// The file of a unix socket.
#[derive(Debug)]
struct File {
    path: PathBuf,
    /// Device and inode number, to detect that another process has replaced the file.
    id: (u64, u64),
}

impl File {
    fn exists(&self) -> bool {
        identity(&self.path).is_ok_and(|now| now == self.id)
    }
}

impl Listener {
    fn bind(address: &Address) -> io::Result<Self> {
        match address {
            Address::Tcp(address) => {
                let socket = match TcpListener::bind(address) {
                    // At boot the address may be added later, and only the MASTER has a virtual IP.
                    Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                        log::warn!("{}: this machine does not have the address yet", address.ip());
                        sys::accept::listen_nonlocal(*address)?
                    }
                    bound => bound?,
                };
                socket.set_nonblocking(true)?;
                Ok(Self { socket: socket.into(), file: None })
            }
            Address::Unix(path) => {
                if let Some(directory) = path.parent() {
                    sys::fsafe::make_public_directory(directory)?;
                }
                // The locked pid file proves that no other daemon uses this path.
                match fs::symlink_metadata(path) {
                    Ok(found) if found.file_type().is_socket() => fs::remove_file(path)?,
                    Ok(_) => {
                        return Err(io::Error::other("the path exists and is not a socket"));
                    }
                    Err(_) => {}
                }
                let socket = UnixListener::bind(path)?;
                socket.set_nonblocking(true)?;
                let id = identity(path)?;
                Ok(Self { socket: socket.into(), file: Some(File { path: path.clone(), id }) })
            }
            Address::Interface(name) => Ok(Self { socket: sys::tun::hold(name)?, file: None }),
        }
    }

    /// Whether the socket's file or interface still exists, if it has one.
    fn is_reachable(&self, address: &Address) -> bool {
        match address {
            Address::Interface(name) => sys::tun::is_held(self.as_fd(), name),
            Address::Tcp(_) | Address::Unix(_) => self.file.as_ref().is_none_or(File::exists),
        }
    }

    /// Lets only root and the members of a group connect to a unix socket.
    fn restrict_access(&self, group: Option<u32>) -> io::Result<()> {
        let Some(File { path, .. }) = &self.file else { return Ok(()) };
        // Check first, which needs no descriptor: running out of descriptors must not lose the socket.
        let found = fs::symlink_metadata(path)?;
        let mode = if group.is_some() { 0o660 } else { 0o600 };
        if found.mode() & 0o777 == mode && group.is_none_or(|it| it == found.gid()) {
            return Ok(());
        }
        sys::fsafe::set_socket_access(path, Some(0o600), None, None)?;
        if group.is_some() {
            // Change the group before the mode, which must apply only to that group.
            match sys::fsafe::set_socket_access(path, None, None, group) {
                Ok(()) => sys::fsafe::set_socket_access(path, Some(0o660), None, None)?,
                // Keep the socket: its owner still needs it, for example for `systemctl reload`.
                Err(error) => {
                    log::error!("{}: cannot give api_group access: {error}", path.display());
                }
            }
        }
        Ok(())
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(file) = self.file.as_ref().filter(|file| file.exists()) {
            // Failure is harmless: the next start replaces it.
            let _ = fs::remove_file(&file.path);
        }
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    let found = fs::symlink_metadata(path)?;
    Ok((found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{SocketAddr, TcpStream};
    use std::os::unix::fs::PermissionsExt as _;
    use std::os::unix::net::UnixStream;

    use control::supervisor::Launch;
    use role::{Frame, RoleCommand};

    use super::*;

    fn tcp(socket: impl AsFd) -> TcpListener {
        TcpListener::from(socket.as_fd().try_clone_to_owned().unwrap())
    }

    /// Whether a client of this port is served by a role that has these sockets.
    fn is_served(frame: &Frame, port: u16) -> bool {
        let Ok(mut client) = TcpStream::connect(("127.0.0.1", port)) else { return false };
        let sockets = frame.sockets.iter().map(|(_, socket)| tcp(socket));
        let of_port = |it: &TcpListener| it.local_addr().unwrap().port() == port;
        let Some(socket) = sockets.into_iter().find(of_port) else { return false };
        socket.accept().unwrap().0.write_all(b"hello").unwrap();
        let mut received = String::new();
        client.read_to_string(&mut received).unwrap();
        received == "hello"
    }

    #[test]
    fn absent_address_can_be_bound() {
        let address = Address::Tcp(([198, 51, 100, 77], 0).into());
        assert_eq!(Sockets::default().changed_to(&[address], None).len(), 1);
    }

    #[test]
    fn a_role_accepts_on_sockets_that_the_supervisor_bound() {
        // More sockets than fit into one message.
        let addresses: Vec<Address> =
            (1..=10).map(|host| Address::Tcp(([127, 0, 0, host], 0).into())).collect();
        let first = Sockets::default().changed_to(&addresses[..9], None);
        let port = |sockets: &Sockets, index: usize| {
            tcp(&*sockets.0[&addresses[index]]).local_addr().unwrap().port()
        };
        let (ours, theirs) = Channel::pair().unwrap();
        first.pass(&ours).unwrap();
        let launch = Launch { sockets: first.len(), ..Launch::default() };
        let mut frame = Frame::new(launch, theirs, Arc::new(|| {})).unwrap();
        assert_eq!(frame.sockets.len(), 9);
        let (kept, gone) = (port(&first, 0), port(&first, 1));
        assert!(is_served(&frame, kept));

        // A reload keeps one address, drops the others and adds a new one.
        let second = first.changed_to(&[addresses[0].clone(), addresses[9].clone()], None);
        drop(first);
        second.pass(&ours).unwrap();
        let reload = serde_json::to_vec(&ToRole::Reload { generation: 2 }).unwrap();
        let configuration = sys::memfd::sealed("test", b"").unwrap();
        ours.send(&reload, &[configuration.as_fd()]).unwrap();
        assert!(matches!(frame.next_command(), Some(RoleCommand::Reload { generation: 2, .. })));
        let addresses_now: Vec<_> = frame.sockets.iter().map(|(address, _)| address).collect();
        assert_eq!(addresses_now, [&addresses[0], &addresses[9]]);
        assert!(is_served(&frame, kept));
        assert!(TcpStream::connect(("127.0.0.2", gone)).is_err());
        // The role's next process gets the same sockets.
        assert_eq!(port(&second, 0), kept);
    }

    #[test]
    fn port_in_use_is_left_out() {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = Address::Tcp(other.local_addr().unwrap());
        let free = Address::Tcp(SocketAddr::from(([127, 0, 0, 1], 0)));
        let sockets = Sockets::default().changed_to(&[taken.clone(), free], None);
        assert_eq!(sockets.len(), 1);
        assert!(!sockets.0.contains_key(&taken));
    }

    #[test]
    fn unix_socket_replaces_a_stale_one_and_is_removed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sub/api.sock");
        let wanted = [Address::Unix(path.clone())];
        let first = Sockets::default().changed_to(&wanted, None);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        UnixStream::connect(&path).unwrap();
        let second = Sockets::default().changed_to(&wanted, Some(sys::users::own_ids().1));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
        // The path now belongs to the second socket.
        drop(first);
        UnixStream::connect(&path).unwrap();
        // After a tmpfiles cleaner has removed the socket, the next reload recreates it.
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        let third = second.changed_to(&wanted, None);
        drop(second);
        UnixStream::connect(&path).unwrap();
        drop(third);
        assert!(!path.exists());
        fs::write(&path, "a file").unwrap();
        assert_eq!(Sockets::default().changed_to(&wanted, None).len(), 0);
    }
}
