//! A QUIC listener. It receives the datagrams of all connections on an address, and accepts new connections.

mod keys;

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use haproxy_cfg::model::action::QuicInitialAction;
use haproxy_cfg::model::bind::Endpoint as Address;
use proxy_io::udp::Readable;
use quinn_proto::{
    ConnectionEvent, ConnectionHandle, DatagramEvent, EcnCodepoint, Endpoint, EndpointConfig,
    IdleTimeout, Incoming, ServerConfig, TransportConfig, VarInt,
};
use quinn_udp::RecvMeta;
use sample::Needs;
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;

use self::keys::{Keys, key};
use super::{CurrentFrontend, Frontend, is_privileged};
use crate::listen::{dedicated, retry_until_listening};
use crate::quic::congestion::Algorithm;
use crate::quic::registry::Entry;
use crate::quic::window::{self, Window};
use crate::quic::{Connection, EndpointMessage, Handshake, Message, SharedSocket};
use crate::tls::TlsGuard;
use crate::tls::quic::{Crypto, VERSION};
use crate::transport::Transport;

/// The most datagrams queued for a connection's thread; further ones are dropped.
const MAX_QUEUED: usize = 4096;
/// The limit while memory is short.
const MAX_QUEUED_WHEN_SHORT: usize = 16;
/// How many datagrams, or GRO groups of them, one system call receives.
const BATCH: usize = 8;
/// How many batches are received before yielding to other tasks.
const MAX_READS: usize = 8;
/// The maximum length of a GRO group.
const MAX_GRO_LENGTH: usize = 65536;
/// How many unidirectional streams a client may open. HTTP/3 defines three.
const MAX_UNI_STREAMS: u8 = 16;

thread_local! {
    /// Datagrams that were just read.
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A new socket sends no stateless resets for this long: an unknown connection may belong to a process that is about to
/// exit.
const OVERLAP: Duration = Duration::from_secs(3);

/// Notifies a listener that it must close.
pub type Closing = Rc<Notify>;

/// Receives datagrams on a socket until `closing` is notified, then serves the remaining connections until they end.
pub fn spawn(current: CurrentFrontend, closing: Closing) {
    tokio::task::spawn_local(receive(current, closing));
}

async fn receive(current: CurrentFrontend, closing: Closing) {
    let start = || {
        let udp = SharedSocket::new(UdpSocket::from(current().socket().try_clone()?))?;
        io::Result::Ok((register(&udp)?, Arc::new(udp)))
    };
    let address = current().endpoint().clone();
    let (waiting, udp) = tokio::select! {
        biased;
        started = retry_until_listening(&address, start) => started,
        () = closing.notified() => return,
    };
    let frontend = current();
    let (sender, mut events) = mpsc::unbounded_channel();
    let mut socket = Socket::new(current, &frontend, udp, sender);
    drop(frontend);
    socket.serve(&waiting, &mut events, &closing).await;
    // The next listener on this address must get all datagrams that are not from our clients.
    drop(waiting);
    let router = socket.hand_over();
    while !router.borrow().routes.is_empty()
        && let Some(event) = events.recv().await
    {
        router.borrow_mut().handle_event(event);
    }
}

/// Registers the socket with the event loop.
fn register(udp: &SharedSocket) -> io::Result<Readable> {
    Readable::new(&udp.socket)
}

/// Reads some datagrams. `false`: there are no more for now.
fn read(waiting: &Readable, udp: &SharedSocket, mut take: impl FnMut(&RecvMeta, &[u8])) -> bool {
    RECEIVE_BUFFER.with_borrow_mut(|capacity| {
        capacity.resize(BATCH * MAX_GRO_LENGTH, 0);
        let mut metas = [RecvMeta::default(); BATCH];
        let mut parts = capacity.chunks_exact_mut(MAX_GRO_LENGTH);
        let mut parts: [_; BATCH] =
            std::array::from_fn(|_| IoSliceMut::new(parts.next().unwrap_or_default()));
        let mut count = 0;
        // An error belongs to one datagram.
        let read = waiting.try_read(|| {
            count = udp.state.recv((&udp.socket).into(), &mut parts, &mut metas)?;
            // A short batch has emptied the socket: no system call needs to confirm that.
            if count < BATCH { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        for (meta, part) in metas.iter().zip(capacity.chunks_exact(MAX_GRO_LENGTH)).take(count) {
            take(meta, &part[..meta.len]);
        }
        read.is_ok()
    })
}

/// The channel to a connection.
struct Route {
    sender: mpsc::UnboundedSender<Message>,
    queued: Arc<AtomicUsize>,
    /// The client's address, and the local address that it sends to.
    addresses: (SocketAddr, Option<IpAddr>),
    /// The task that reads the connection's dedicated socket.
    reader: Option<AbortHandle>,
}

impl Drop for Route {
    fn drop(&mut self) {
        if let Some(reader) = &self.reader {
            reader.abort();
        }
    }
}

/// Routes datagrams to the connections of one address.
struct Router {
    endpoint: Endpoint,
    routes: HashMap<ConnectionHandle, Route>,
    out: Vec<u8>,
    /// When stateless resets start. `None`: never, because an unknown connection may belong to the next process.
    resets_from: Option<Instant>,
}

impl Router {
    /// Handles an event from a connection.
    fn handle_event(&mut self, (handle, event): EndpointMessage) {
        if event.is_drained() {
            self.routes.remove(&handle);
        }
        if let Some(event) = self.endpoint.handle_event(handle, event) {
            self.forward(handle, event);
        }
    }

    fn forward(&self, handle: ConnectionHandle, event: ConnectionEvent) {
        let Some(route) = self.routes.get(&handle) else { return };
        let max = if proxy_io::memory::is_short() { MAX_QUEUED_WHEN_SHORT } else { MAX_QUEUED };
        if route.queued.fetch_add(1, Ordering::Relaxed) >= max
            || route.sender.send(Message::Event(event)).is_err()
        {
            route.queued.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Routes a datagram. Returns the connection attempt if it starts one.
    fn handle_datagram(
        &mut self,
        udp: &SharedSocket,
        meta: &RecvMeta,
        datagram: &[u8],
    ) -> Option<Incoming> {
        self.out.clear();
        let ecn = meta.ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8));
        let (addresses, data) = ((meta.addr, meta.dst_ip), BytesMut::from(datagram));
        let now = Instant::now();
        let event = self.endpoint.handle(now, addresses.0, addresses.1, ecn, data, &mut self.out);
        match event? {
            DatagramEvent::ConnectionEvent(handle, event) => {
                if let Some(route) = self.routes.get_mut(&handle) {
                    route.addresses = addresses;
                }
                self.forward(handle, event);
            }
            DatagramEvent::NewConnection(incoming) => return Some(incoming),
            // A stateless reset. All other responses have a long header.
            DatagramEvent::Response(_)
                if self.out.first().is_some_and(|first| *first < 0x80)
                    && self.resets_from.is_none_or(|from| now < from) => {}
            DatagramEvent::Response(response) => drop(udp.send(&response, &self.out)),
        }
        None
    }
}

/// Receives one client's datagrams on its dedicated socket.
async fn read_dedicated(router: Rc<RefCell<Router>>, waiting: Readable, udp: Arc<SharedSocket>) {
    while waiting.readable().await.is_ok() {
        read(&waiting, &udp, |meta, bytes| {
            let mut router = router.borrow_mut();
            for datagram in bytes.chunks(meta.stride.max(1)) {
                if let Some(incoming) = router.handle_datagram(&udp, meta, datagram) {
                    // The client retransmits, and may reach the next process.
                    router.endpoint.ignore(incoming);
                }
            }
        });
        tokio::task::yield_now().await;
    }
}

struct Socket {
    current: CurrentFrontend,
    /// The frontend that `config` was built for. Weak, so that an idle listener does not keep an old generation alive.
    frontend: Weak<dyn Frontend>,
    config: Option<Arc<ServerConfig>>,
    keys: Keys,
    udp: Arc<SharedSocket>,
    handshakes: Arc<AtomicU32>,
    router: Router,
    sender: mpsc::UnboundedSender<EndpointMessage>,
}

/// The QUIC settings of this `bind` line.
fn config(frontend: &dyn Frontend) -> Option<Arc<ServerConfig>> {
    let bind = &frontend.bind_state().bind;
    let (global, own) = (&frontend.config().global, bind.quic.unwrap_or_default());
    let (tune, quic) = (&global.tune, &global.tune.quic);
    let crypto = Crypto {
        acceptor: Arc::clone(frontend.bind_state().tls.as_ref()?),
        logs_keys: frontend.config().needs.contains(Needs::KEYS),
    };
    let number = |value: usize| VarInt::from_u32(value.min(u32::MAX as usize) as u32);
    let all = Window::new(tune).size();
    let stream_window = match quic.stream_share {
        Some(percent) => (all / 100 * percent).max(tune.buffer).min(all),
        None => all.min(window::STREAM_WINDOW),
    };
    // quinn keeps sent data until it is acknowledged, so this also limits the congestion window.
    let send_window =
        own.max_window.or(quic.max_window).unwrap_or(quic.buffers as usize * tune.buffer);
    // 0 means no limit (RFC 9000, section 18.2), but quinn would treat every Initial packet as expired.
    let idle = quic.idle.as_millis() as usize;
    let idle = (idle > 0).then(|| IdleTimeout::from(number(idle)));
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(
            quic.streams.min(quic.total_streams.unwrap_or(u32::MAX)).into(),
        )
        .max_concurrent_uni_streams(MAX_UNI_STREAMS.into())
        .max_idle_timeout(idle)
        .receive_window(number(all))
        .stream_receive_window(number(stream_window))
        .send_window(send_window as u64)
        .datagram_receive_buffer_size(None)
        .congestion_controller_factory(Arc::new(Algorithm(own.congestion)))
        .enable_segmentation_offload(!quic.no_gso);
    let mut config = ServerConfig::new(Arc::new(crypto), Arc::new(key(frontend)));
    config.transport_config(Arc::new(transport));
    Some(Arc::new(config))
}

/// How often a waiting client is pinged, given `max-idle-timeout`. The client has its own limit, usually 30 s, and the
/// shorter one applies.
fn ping_interval(idle: Duration) -> Duration {
    let theirs = Duration::from_secs(30);
    let shorter = if idle.is_zero() { theirs } else { idle.min(theirs) };
    shorter / 3
}

impl Socket {
    fn new(
        current: CurrentFrontend,
        frontend: &Rc<dyn Frontend>,
        udp: Arc<SharedSocket>,
        sender: mpsc::UnboundedSender<EndpointMessage>,
    ) -> Self {
        let keys = Keys::new(&**frontend);
        let (mut settings, own) = (EndpointConfig::new(Arc::new(keys.clone())), keys.clone());
        settings
            .cid_generator(move || Box::new(own.clone()))
            .min_reset_interval(Duration::ZERO)
            .supported_versions(vec![VERSION]);
        let (config, frontend) = (config(&**frontend), Rc::downgrade(frontend));
        let discovers_mtu = !udp.state.may_fragment();
        let endpoint = Endpoint::new(Arc::new(settings), config.clone(), discovers_mtu, None);
        let (routes, out) = (HashMap::new(), Vec::new());
        let router = Router { endpoint, routes, out, resets_from: Some(Instant::now() + OVERLAP) };
        Self { current, frontend, config, keys, udp, handshakes: Arc::default(), router, sender }
    }

    /// Switches to the active generation's settings, and returns its frontend.
    fn refresh(&mut self) -> Rc<dyn Frontend> {
        let frontend = (self.current)();
        if !std::ptr::addr_eq(Rc::as_ptr(&frontend), self.frontend.as_ptr()) {
            self.config = config(&*frontend);
            self.keys.renew(&*frontend);
            self.router.endpoint.set_server_config(self.config.clone());
            self.frontend = Rc::downgrade(&frontend);
        }
        frontend
    }

    /// Receives datagrams until the listener must close.
    async fn serve(
        &mut self,
        waiting: &Readable,
        events: &mut mpsc::UnboundedReceiver<EndpointMessage>,
        closing: &Notify,
    ) {
        let udp = Arc::clone(&self.udp);
        let mut end = pin!(closing.notified());
        loop {
            tokio::select! {
                _ = waiting.readable() => {}
                Some(event) = events.recv() => {
                    self.router.handle_event(event);
                    while let Ok(more) = events.try_recv() {
                        self.router.handle_event(more);
                    }
                    continue;
                }
                () = &mut end => return,
            }
            // After a failover the first datagrams belong to connections that no longer exist.
            self.refresh();
            if (0..MAX_READS)
                .all(|_| read(waiting, &udp, |meta, bytes| self.handle_datagrams(meta, bytes)))
            {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Handles a group of datagrams from one client.
    fn handle_datagrams(&mut self, meta: &RecvMeta, bytes: &[u8]) {
        if is_privileged(meta.addr)
            && (self.current)().config().global.tune.quic.rejects_privileged_ports
        {
            return;
        }
        for datagram in bytes.chunks(meta.stride.max(1)) {
            if let Some(incoming) = self.router.handle_datagram(&self.udp, meta, datagram) {
                self.accept(incoming);
            }
        }
    }

    /// Gives each connection a dedicated socket, and closes this one. A connection that cannot get one is closed.
    fn hand_over(self) -> Rc<RefCell<Router>> {
        let Self { udp: gate, mut router, current: shared, .. } = self;
        // Until it is connected, a dedicated socket receives datagrams from any client.
        router.resets_from = None;
        let frontend = shared();
        let namespace = frontend.bind_state().bind.network.namespace.as_deref();
        let own = |(client, local)| {
            let own = SharedSocket::new(dedicated::open(&gate.socket, namespace, client, local)?)?;
            io::Result::Ok((register(&own)?, Arc::new(own)))
        };
        let router = Rc::new(RefCell::new(router));
        router.borrow_mut().routes.retain(|_, route| {
            let lost = |error: &io::Error| {
                log::debug!("dropping the connection of {}: {error}", route.addresses.0);
            };
            let own = own(route.addresses).inspect_err(lost).ok();
            let udp = own.as_ref().map(|(_, udp)| Arc::clone(udp));
            let _ = route.sender.send(Message::HandOver(udp));
            if let Some((waiting, udp)) = own {
                let reader =
                    tokio::task::spawn_local(read_dedicated(Rc::clone(&router), waiting, udp));
                route.reader = Some(reader.abort_handle());
            }
            route.reader.is_some()
        });
        router
    }

    fn accept(&mut self, incoming: Incoming) {
        let frontend = self.refresh();
        // There is no accept queue: a client that gets no response retransmits.
        let capacity = frontend.free_slots();
        if capacity == 0 {
            frontend.report_limit("get no response");
            return self.router.endpoint.ignore(incoming);
        }
        let (bind, tune) = (&frontend.bind_state().bind, &frontend.config().global.tune);
        let Address::Datagram(own) = *frontend.endpoint() else {
            return self.router.endpoint.ignore(incoming);
        };
        let from = (incoming.remote_address(), incoming.local_ip());
        let local = incoming.local_ip().map_or(own, |ip| SocketAddr::new(ip, own.port()));
        let addresses = (Some(incoming.remote_address()), Some(local));
        let must_retry = match frontend.initial_rules(addresses) {
            None | Some(QuicInitialAction::Accept) => false,
            Some(QuicInitialAction::Retry) => true,
            Some(QuicInitialAction::Drop) => return self.router.endpoint.ignore(incoming),
            Some(QuicInitialAction::Reject) => {
                let response = self.router.endpoint.refuse(incoming, &mut self.router.out);
                let _ = self.udp.send(&response, &self.router.out);
                return;
            }
        };
        // Clients with unvalidated addresses must not use up the slots of the others.
        let max_handshakes = tune.quic.retry.min(capacity / 2);
        let crowded = self.handshakes.load(Ordering::Relaxed) >= max_handshakes;
        let needs_retry = must_retry || crowded || bind.quic.is_some_and(|quic| quic.force_retry);
        if needs_retry && !incoming.remote_address_validated() {
            if let Ok(response) = self.router.endpoint.retry(incoming, &mut self.router.out) {
                let _ = self.udp.send(&response, &self.router.out);
            }
            return;
        }
        let (sender, messages) = mpsc::unbounded_channel();
        let Some(entry) =
            Entry::new(&sender, Arc::clone(&frontend.section().name), [from.0, local])
        else {
            // The client retransmits, and may reach the next process.
            return self.router.endpoint.ignore(incoming);
        };
        let handshake = Handshake::new(&self.handshakes);
        let is_validated = incoming.remote_address_validated();
        let router = &mut self.router;
        let accepted =
            router.endpoint.accept(incoming, Instant::now(), &mut router.out, self.config.clone());
        let (handle, inner) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(response) = error.response {
                    let _ = self.udp.send(&response, &self.router.out);
                }
                return frontend.handshake_failed(addresses, &error.cause.into());
            }
        };
        let waiting = Arc::new(AtomicUsize::new(0));
        let route = Route { sender, queued: Arc::clone(&waiting), addresses: from, reader: None };
        self.router.routes.insert(handle, route);
        let connection = Connection {
            inner,
            handle,
            udp: Arc::clone(&self.udp),
            incoming: messages,
            queued: waiting,
            endpoint: self.sender.clone(),
            timer: None,
            ping_interval: ping_interval(tune.quic.idle),
            ping: None,
            unsent: None,
            window: Window::new(tune),
            total_streams: tune.quic.total_streams,
            handshake: Some(handshake),
            is_validated,
            is_closing: false,
            mute: AtomicBool::new(false),
            _secured: TlsGuard::new(),
            entry,
        };
        frontend.admit(Transport::Quic(Box::new(connection)), addresses);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_come_within_the_limits_of_both_sides() {
        let seconds =
            [0, 3, 30, 300].map(|idle| ping_interval(Duration::from_secs(idle)).as_secs());
        assert_eq!(seconds, [10, 1, 10, 10]);
    }
}
