//! Notifies the service manager, if there is one.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use sd_notify::NotifyState;

/// The timeout for sending a notification. A hung service manager must not delay the restart of a dead child.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for status texts, which may be lost.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1);

/// Reports that the daemon is ready.
pub fn ready() {
    notify(&[NotifyState::Ready], SEND_TIMEOUT);
}

/// [`ready`] and [`status`] in one message, because some supervisors read only the first.
pub fn ready_with_status(text: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(text)], SEND_TIMEOUT);
}

/// Reports the start of a reload; [`ready`] reports its end.
pub fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(timestamp) => notify(&[NotifyState::Reloading, timestamp], SEND_TIMEOUT),
        Err(_) => notify(&[NotifyState::Reloading], SEND_TIMEOUT),
    }
}

/// Reports that the daemon is stopping.
pub fn stopping() {
    notify(&[NotifyState::Stopping], SEND_TIMEOUT);
}

/// Sets the line that `systemctl status` shows.
pub fn status(text: &str) {
    notify(&[NotifyState::Status(text)], STATUS_TIMEOUT);
}

fn notify(states: &[NotifyState<'_>], timeout: Duration) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let text: String = states.iter().map(|state| format!("{state}\n")).collect();
    if let Err(error) = send(&socket, &text, timeout) {
        log::debug!("cannot notify the service manager: {error}");
    }
}

/// Sends a message to a socket path, or to an abstract name with the prefix `@`.
fn send(to: &OsStr, text: &str, timeout: Duration) -> io::Result<()> {
    let address = match to.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(to)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(timeout))?;
    socket.send_to_addr(text.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sending_to_a_hung_service_manager_times_out() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        // Fill the socket's queue. Sending must then time out instead of blocking.
        while send(path.as_os_str(), "READY=1\n", STATUS_TIMEOUT).is_ok() {}
        let mut received = [0; 100];
        let length = manager.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"READY=1\n");
    }
}
