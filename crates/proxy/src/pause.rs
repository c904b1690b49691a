//! Makes the sockets of a frontend refuse connections, and accept them again.

use std::net::Shutdown;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use haproxy_cfg::model::bind::{Bind, Endpoint};
use proxy_core::state::{ProxyState, World};
use proxy_io::lock::lock;
use proxy_transport::listen::Listeners;
use socket2::{Protocol, SockRef};

/// Held while sockets begin or cease to listen: a thread gets to a configuration in its own time, and must not undo an
/// order that comes meanwhile.
pub(crate) static SWITCHING: Mutex<()> = Mutex::new(());

pub(crate) fn listen(socket: &SockRef<'_>, bind: &Bind, front: &ProxyState, world: &World) {
    let backlog = proxy_transport::listen::backlog(bind, &front.config, &world.config);
    // One that cannot listen is noticed when it accepts.
    let _ = sys::accept::listen_again(socket, proxy_transport::listen::queue(bind, backlog));
}

/// With [`SWITCHING`] held. A socket that is shut down while it does not listen remembers that, and passes it on to each
/// connection that it accepts later: there the client seems to have closed whenever nothing waits to be read.
pub(crate) fn stop_listening(socket: &SockRef<'_>) {
    if socket.is_listener().unwrap_or(true) {
        let _ = socket.shutdown(Shutdown::Read);
    }
}

/// Makes the system refuse connections to a frontend, or take them again. `false`: it did so before.
pub(crate) fn pause(front: &ProxyState, world: &World, listeners: &Listeners, pause: bool) -> bool {
    let _alone = lock(&SWITCHING);
    if front.paused.load(Ordering::Relaxed) == pause {
        return false;
    }
    // While this is set nobody accepts: a socket that does not listen would be an error.
    if pause {
        front.paused.store(true, Ordering::Relaxed);
    }
    for (listener, bind) in listeners.of(&front.config, &world.config) {
        let socket = SockRef::from(&*listener.socket);
        match listener.endpoint {
            // Others have this socket too: it is not enough to close it. A unix socket would never listen again.
            Endpoint::Ip(_) if pause => stop_listening(&socket),
            Endpoint::Ip(_) => listen(&socket, bind, front, world),
            _ => {}
        }
    }
    front.paused.store(pause, Ordering::Relaxed);
    true
}

/// Nobody listens for a frontend that is shut down, until a reload: neither others who have its sockets too (the master),
/// nor threads that have yet to get to an earlier configuration. All arguments are from before that.
pub(crate) fn give_up(front: &ProxyState, world: &World, listeners: &Listeners) {
    let _alone = lock(&SWITCHING);
    front.paused.store(true, Ordering::Relaxed);
    for (listener, _) in listeners.of(&front.config, &world.config) {
        let socket = SockRef::from(&*listener.socket);
        // Those of other protocols would never work again.
        if socket.protocol().is_ok_and(|it| it == Some(Protocol::TCP)) {
            stop_listening(&socket);
        }
    }
}
