//! The socket through which other processes monitor this proxy (`control::proxy`). It is created before privileges are
//! dropped, so the serving process needs no access to its directory.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use control::sockets::{DIRECTORY, Listener, Service};
use sys::channel::Channel;

use crate::messages::TRACKING_SOCKET;
use crate::overrides;

pub(crate) type TrackingSocket = Listener;

/// Creates and publishes the socket. `None` means that this proxy cannot be tracked, which is logged.
pub(crate) fn listen() -> Option<TrackingSocket> {
    let listening = Listener::published(Service::Proxy);
    // An ordinary user's proxy cannot write to that directory, and does not need to.
    listening.inspect_err(|error| log::debug!("track_proxy: {DIRECTORY}: {error}")).ok()
}

/// Creates a socket that trackers do not find until it is published.
pub(crate) fn unpublished() -> Option<TrackingSocket> {
    Listener::unpublished(Service::Proxy, Path::new(DIRECTORY)).ok()
}

/// Whether a socket is published for this pid. After an upgrade it is that of the previous binary.
pub(crate) fn is_published() -> bool {
    Path::new(DIRECTORY).join(Service::Proxy.name(std::process::id())).exists()
}

/// Creates a new socket if there is none or its file was deleted, and sends it to the worker.
pub(crate) fn restore(current: &mut Option<TrackingSocket>, worker: &Channel) -> io::Result<()> {
    if let Some(socket) = current.as_ref()
        && socket.path().try_exists()?
    {
        return Ok(());
    }
    let new = Listener::unpublished(Service::Proxy, Path::new(DIRECTORY))?;
    worker.send(TRACKING_SOCKET, &[new.socket.as_fd()])?;
    let old = current.take();
    let published = current.insert(new.publish_over(old)?);
    overrides::send_stored(worker);
    log::warn!("{} was missing and has been recreated", published.path().display());
    Ok(())
}
