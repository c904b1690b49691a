//! Makes the sockets of a frontend refuse connections, and accept them again.

use std::net::Shutdown;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use haproxy_cfg::model::bind::{Bind, Endpoint};
use proxy_core::state::{Generation, ProxyState};
use proxy_io::lock::lock;
use proxy_transport::listen::Listeners;
use socket2::{Protocol, SockRef};

/// Held while sockets start or stop listening. A thread applies a new configuration asynchronously, and must not undo a
/// command that arrives in the meantime.
pub(crate) static SWITCHING: Mutex<()> = Mutex::new(());

pub(crate) fn listen(
    socket: &SockRef<'_>,
    bind: &Bind,
    front: &ProxyState,
    generation: &Generation,
) {
    let backlog = proxy_transport::listen::backlog(bind, &front.config, &generation.config);
    // If this fails, the next `accept` reports it.
    let _ = sys::accept::listen_again(socket, proxy_transport::listen::queue(bind, backlog));
}

/// Stops listening. The caller holds [`SWITCHING`]. A socket that is shut down while not listening keeps that flag and
/// passes it to each connection that it accepts later. Those clients then appear to have closed whenever there is no
/// data to read.
pub(crate) fn stop_listening(socket: &SockRef<'_>) {
    if socket.is_listener().unwrap_or(true) {
        let _ = socket.shutdown(Shutdown::Read);
    }
}

/// Makes the kernel refuse connections to a frontend, or accept them again. Returns `false` if the frontend was already
/// in that state.
pub(crate) fn pause(
    front: &ProxyState,
    generation: &Generation,
    listeners: &Listeners,
    pause: bool,
) -> bool {
    let _guard = lock(&SWITCHING);
    if front.paused.load(Ordering::Relaxed) == pause {
        return false;
    }
    // No thread accepts while this is set: `accept` fails on a socket that is not listening.
    if pause {
        front.paused.store(true, Ordering::Relaxed);
    }
    for (listener, bind) in listeners.of(&front.config, &generation.config) {
        let socket = SockRef::from(&*listener.socket);
        match listener.endpoint {
            // Other processes share this socket, so closing it is not enough. A Unix socket could never listen again.
            Endpoint::Ip(_) if pause => stop_listening(&socket),
            Endpoint::Ip(_) => listen(&socket, bind, front, generation),
            _ => {}
        }
    }
    front.paused.store(pause, Ordering::Relaxed);
    true
}

/// Stops listening for a frontend that was shut down, until the next reload. This also covers processes that share its
/// sockets (the master) and threads that have yet to apply an earlier configuration. All arguments date from before the
/// shutdown.
pub(crate) fn shut_down(front: &ProxyState, generation: &Generation, listeners: &Listeners) {
    let _guard = lock(&SWITCHING);
    front.paused.store(true, Ordering::Relaxed);
    for (listener, _) in listeners.of(&front.config, &generation.config) {
        let socket = SockRef::from(&*listener.socket);
        // Sockets of other protocols could never listen again.
        if socket.protocol().is_ok_and(|it| it == Some(Protocol::TCP)) {
            stop_listening(&socket);
        }
    }
}
