//! Gets the overrides of `standfast server` for a serving process, which cannot do that once it has dropped its
//! privileges. Later changes arrive on its tracking socket.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::channel;
use std::time::Duration;

use control::overrides::Override;
use overrides::proxies::DAEMON_TIMEOUT;
use sys::channel::Channel;

use super::messages::{FORMER_WORKER, OVERRIDES, SUCCESSOR, send};

/// How long a start waits for a daemon and a disk that hang.
const READ_TIMEOUT: Duration = DAEMON_TIMEOUT.saturating_add(Duration::from_secs(2));
/// The maximum size of the records that a master sends.
const MAX_BYTES: u64 = 1 << 28;

/// The overrides with which a process starts. One without a tracking socket gets none, because it would never learn of
/// their end.
pub(super) fn at_start(has_tracking_socket: bool) -> Vec<Override> {
    has_tracking_socket.then(read).flatten().unwrap_or_default()
}

/// Sends the stored overrides to a worker whose tracking socket has just been published.
pub(super) fn send_stored(worker: &Channel) {
    let Some(stored) = read() else { return };
    let sent = serde_json::to_vec(&stored)
        .map_err(io::Error::from)
        .and_then(|bytes| sys::memfd::sealed("haproxy-overrides", &bytes))
        .and_then(|file| send(worker, OVERRIDES, &[file.as_fd()]));
    if let Err(error) = sent {
        log::warn!("cannot send the server overrides to the worker: {error}");
    }
}

/// Reads the file of [`send_stored`].
pub(super) fn receive(file: OwnedFd) -> io::Result<Vec<Override>> {
    Ok(serde_json::from_slice(&sys::memfd::read_all(&file.into(), MAX_BYTES)?)?)
}

/// Connects a new worker to a former one, whose own socket is about to lose its name.
pub(super) fn connect_workers(new: &Channel, former: &Channel) {
    let connected = UnixStream::pair().and_then(|(near, far)| {
        former.send(SUCCESSOR, &[far.as_fd()])?;
        new.send(FORMER_WORKER, &[near.as_fd()])
    });
    if let Err(error) = connected {
        log::debug!(
            "`standfast server` will not count the connections of a former worker: {error}"
        );
    }
}

/// Asks the daemon, or reads the store. A failure is logged.
fn read() -> Option<Vec<Override>> {
    let (done, result) = channel();
    let reader = std::thread::Builder::new().name("overrides".to_owned());
    let stored = match reader.spawn(move || done.send(stored())) {
        Ok(thread) => match result.recv_timeout(READ_TIMEOUT) {
            Ok(stored) => {
                // The thread must be gone before the process drops its privileges.
                let _ = thread.join();
                stored
            }
            Err(_) => Err("the disk does not respond".to_owned()),
        },
        Err(_) => stored(),
    };
    let report = |error: &String| {
        log::warn!(
            "cannot read the server overrides: {error}; drained and disabled servers may get clients"
        );
    };
    stored.inspect_err(report).ok()
}

fn stored() -> Result<Vec<Override>, String> {
    overrides::proxies::initial().map_err(|error| error.to_string())
}
