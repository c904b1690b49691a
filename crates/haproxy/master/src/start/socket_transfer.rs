//! `-x`: takes over the listening sockets of a running Standfast or HAProxy process through its runtime API.
//!
//! ```text
//!  new process: _getsocks\n
//!  old process: number of sockets (4 bytes)
//!  old process: up to 252 sockets, and for each: length, namespace, length, interface, options (4)
//!  new process: number received (4 bytes); the last two steps repeat until all have arrived
//! ```

use std::io::{self, Read as _, Write as _};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use haproxy_cfg::model::bind::{Endpoint, Network};
use proxy_admin::listen::{self, Listeners};

const IO_TIMEOUT: Duration = Duration::from_secs(1);
/// A socket's metadata: two names of at most 255 bytes with their lengths, and options.
const MAX_METADATA_BYTES: usize = 2 * 256 + 4;
/// Limit to detect invalid numbers.
const MAX_SOCKETS: usize = 1 << 20;

/// Gets the listening sockets of the process behind this runtime API. On failure, it logs a warning and returns none,
/// so that all addresses are bound again.
pub(super) fn sockets(path: &Path) -> Listeners {
    request_sockets(path).unwrap_or_else(|error| {
        log::warn!("Failed to get the sockets from the old process at {}: {error}", path.display());
        Listeners::default()
    })
}

/// Adds the `abns@` sockets of a process. Unlike ports, they cannot be bound twice, and unlike socket files, they
/// cannot be replaced.
pub(super) fn abstract_sockets(pid: u32, listeners: &mut Listeners) {
    let sockets = sys::process::listening_sockets(pid).unwrap_or_else(|error| {
        log::warn!("cannot take over the abns@ sockets of process {pid} (as with -x): {error}");
        Vec::new()
    });
    for socket in sockets {
        if let Some(endpoint @ Endpoint::Abstract(_)) = endpoint(&socket) {
            listeners.add(endpoint, Network::default(), socket);
        }
    }
}

fn request_sockets(path: &Path) -> io::Result<Listeners> {
    let mut stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(b"_getsocks\n")?;
    let mut number = [0; 4];
    stream.read_exact(&mut number)?;
    let number = usize::try_from(i32::from_ne_bytes(number)).unwrap_or(usize::MAX);
    if number > MAX_SOCKETS {
        return Err(io::Error::other(
            "the socket lacks `expose-fd listeners`, or is not an HAProxy runtime API",
        ));
    }
    let (mut sockets, mut metadata) = (Vec::new(), Vec::new());
    let mut buffer = vec![0; sys::channel::KERNEL_MAX_DESCRIPTORS * MAX_METADATA_BYTES];
    while sockets.len() < number {
        let (length, batch) = sys::channel::read_descriptors(&stream, &mut buffer)?;
        if length == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        metadata.extend_from_slice(&buffer[..length]);
        sockets.extend(batch);
        let count = i32::try_from(sockets.len()).unwrap_or(i32::MAX);
        let acknowledged = stream.write_all(&count.to_ne_bytes());
        // HAProxy may close the connection after the last socket.
        if sockets.len() < number {
            acknowledged?;
        }
    }
    let mut metadata = metadata.as_slice();
    let mut listeners = Listeners::default();
    for socket in sockets {
        let (Some(namespace), Some(interface)) =
            (parse_name(&mut metadata), parse_name(&mut metadata))
        else {
            break;
        };
        metadata = metadata.get(4..).unwrap_or_default();
        if let Some(endpoint) = endpoint(&socket) {
            listeners.add(endpoint, Network { interface, namespace }, socket);
        }
    }
    Ok(listeners)
}

/// Parses a name with its length; `None`: the text is truncated. An empty name means none.
fn parse_name(metadata: &mut &[u8]) -> Option<Option<String>> {
    let (length, rest) = metadata.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*length))?;
    *metadata = rest;
    Some((!name.is_empty()).then(|| String::from_utf8_lossy(name).into_owned()))
}

/// The address that a socket was bound to; `None` if it is not a supported listener.
fn endpoint(socket: &OwnedFd) -> Option<Endpoint> {
    if let Ok(address) = TcpListener::from(socket.try_clone().ok()?).local_addr() {
        return Some(match listen::takes_datagrams(socket) {
            true => Endpoint::Datagram(address),
            false => Endpoint::Ip(address),
        });
    }
    let address = UnixListener::from(socket.try_clone().ok()?).local_addr().ok()?;
    if let Some(name) = address.as_abstract_name() {
        return Some(Endpoint::Abstract(name.to_vec()));
    }
    address.as_pathname().map(|path| Endpoint::Unix(final_path(path)))
}

/// Sockets are bound as `PATH.PID.tmp` and then renamed to PATH, which the kernel does not report.
fn final_path(path: &Path) -> PathBuf {
    let text = path.to_str().and_then(|text| text.strip_suffix(".tmp"));
    match text.and_then(|text| text.rsplit_once('.')) {
        Some((stem, pid)) if pid.parse::<u32>().is_ok() => stem.into(),
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_prefixed_names_are_parsed() {
        let mut metadata: &[u8] = b"\x00\x04eth0rest";
        assert_eq!(parse_name(&mut metadata), Some(None));
        assert_eq!(parse_name(&mut metadata), Some(Some("eth0".to_owned())));
        assert_eq!(metadata, b"rest");
        assert_eq!(parse_name(&mut &b"\x05abc"[..]), None);
    }

    #[test]
    fn temporary_socket_path_maps_to_its_final_path() {
        assert_eq!(final_path(Path::new("/run/a.sock.123.tmp")), Path::new("/run/a.sock"));
        assert_eq!(final_path(Path::new("/run/a.tmp")), Path::new("/run/a.tmp"));
    }
}
