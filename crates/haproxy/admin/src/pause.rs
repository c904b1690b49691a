//! Makes the sockets of a frontend refuse connections, and accept them again.

use std::collections::HashMap;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use haproxy_cfg::model::bind::{Bind, Endpoint};
use haproxy_cfg::model::proxy::Mode;
use proxy_core::state::{Generation, ProxyState};
use proxy_io::lock::lock;
use socket2::{Protocol, SockRef};

/// Held while sockets start or stop listening. A thread applies a new configuration asynchronously, and must not undo a
/// command that arrives in the meantime.
pub(crate) static SWITCHING: Mutex<()> = Mutex::new(());

/// The listening sockets by the name of their frontend. An extension of the process.
#[derive(Debug, Default)]
struct FrontendSockets(Mutex<HashMap<Arc<str>, Vec<FrontendSocket>>>);

/// A listening socket of a frontend.
#[derive(Clone, Debug)]
pub(crate) struct FrontendSocket {
    socket: Arc<OwnedFd>,
    is_ip: bool,
    options: ListenOptions,
}

/// Records which sockets the frontends have from now on, each with its address and its `bind` line.
pub(crate) fn set_sockets<'a>(
    generation: &Generation,
    sockets: impl Iterator<Item = (&'a ProxyState, &'a Arc<OwnedFd>, &'a Endpoint, &'a Bind)>,
) {
    let mut all: HashMap<_, Vec<_>> = HashMap::new();
    for (front, socket, endpoint, bind) in sockets {
        all.entry(Arc::clone(&front.config.name)).or_default().push(FrontendSocket {
            socket: Arc::clone(socket),
            is_ip: matches!(endpoint, Endpoint::Ip(_)),
            options: ListenOptions::new(bind, front, generation),
        });
    }
    *lock(&generation.process.extension::<FrontendSockets>().0) = all;
}

/// The sockets of a proxy. A backend has none, even if a frontend has its name.
pub(crate) fn sockets_of(front: &ProxyState, generation: &Generation) -> Vec<FrontendSocket> {
    let all = lock(&generation.process.extension::<FrontendSockets>().0);
    let own = all.get(&front.config.name).filter(|_| front.config.kind.is_frontend());
    own.cloned().unwrap_or_default()
}

/// How a socket listens.
#[derive(Clone, Copy, Debug)]
struct ListenOptions {
    /// The length of its accept queue.
    queue: i32,
    /// Its connections leave the ACK of a request to the response (`option tcp-smart-accept`).
    delays_acks: bool,
}

impl ListenOptions {
    fn new(bind: &Bind, front: &ProxyState, generation: &Generation) -> Self {
        let backlog = proxy_transport::listen::backlog(bind, &front.config, &generation.config);
        let is_plain_http = front.config.mode == Mode::Http && bind.tls.is_none();
        Self {
            queue: proxy_transport::listen::queue(bind, backlog),
            delays_acks: front.config.options.smart_accept.unwrap_or(is_plain_http),
        }
    }

    fn listen(self, socket: &SockRef<'_>) {
        // If this fails, the next `accept` reports it.
        let _ = sys::accept::listen_again(socket, self.queue);
        // Connections inherit this, but `listen` resets it.
        let _ = socket.set_tcp_quickack(!self.delays_acks);
    }
}

pub(crate) fn listen(
    socket: &SockRef<'_>,
    bind: &Bind,
    front: &ProxyState,
    generation: &Generation,
) {
    ListenOptions::new(bind, front, generation).listen(socket);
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
pub(crate) fn pause(front: &ProxyState, generation: &Generation, pause: bool) -> bool {
    let _guard = lock(&SWITCHING);
    if front.paused.load(Ordering::Relaxed) == pause {
        return false;
    }
    // No thread accepts while this is set: `accept` fails on a socket that is not listening.
    if pause {
        front.paused.store(true, Ordering::Relaxed);
    }
    // Other processes share these sockets, so closing them is not enough. A Unix socket could never listen again.
    for listener in sockets_of(front, generation).iter().filter(|it| it.is_ip) {
        let socket = SockRef::from(&*listener.socket);
        match pause {
            true => stop_listening(&socket),
            false => listener.options.listen(&socket),
        }
    }
    front.paused.store(pause, Ordering::Relaxed);
    true
}

/// Stops listening for a frontend that was shut down, until the next reload. This also covers processes that share its
/// sockets (the master) and threads that have yet to apply an earlier configuration. All arguments date from before the
/// shutdown.
pub(crate) fn shut_down(front: &ProxyState, sockets: &[FrontendSocket]) {
    let _guard = lock(&SWITCHING);
    front.paused.store(true, Ordering::Relaxed);
    for listener in sockets {
        let socket = SockRef::from(&*listener.socket);
        // Sockets of other protocols could never listen again.
        if socket.protocol().is_ok_and(|it| it == Some(Protocol::TCP)) {
            stop_listening(&socket);
        }
    }
}
