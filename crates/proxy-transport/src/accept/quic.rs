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
use haproxy_cfg::model::action::Admission;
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
use super::{Current, Frontend, is_privileged};
use crate::listen::{dedicated, persist};
use crate::quic::congestion::Algorithm;
use crate::quic::shutdown::Entry;
use crate::quic::window::{self, Window};
use crate::quic::{Connection, Gate, Handshake, Message, Told};
use crate::tls::Secured;
use crate::tls::quic::{Crypto, VERSION};
use crate::transport::Stream;

/// The most datagrams queued for a connection's thread; further ones are dropped.
const WAITING: usize = 4096;
/// How many datagrams, or GRO groups of them, one system call receives.
const BATCH: usize = 8;
/// The maximum length of a GRO group.
const LONGEST: usize = 65536;
/// How many unidirectional streams a client may open. HTTP/3 defines three.
const OTHERS: u8 = 16;

thread_local! {
    /// Datagrams that were just read.
    static ROOM: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A new socket sends no stateless resets for this long: an unknown connection may belong to a process that is about to
/// exit.
const OVERLAP: Duration = Duration::from_secs(3);

/// Notifies a listener that it must close.
pub type Closing = Rc<Notify>;

/// Receives datagrams on a socket until `closing` is notified, then serves the remaining connections until they end.
pub async fn receive(shared: Current, closing: Closing) {
    let begin = || {
        let gate = Gate::new(UdpSocket::from(shared().socket().try_clone()?))?;
        io::Result::Ok((listen_at(&gate)?, Arc::new(gate)))
    };
    let address = shared().endpoint().clone();
    let (waiting, gate) = tokio::select! {
        biased;
        begun = persist(&address, begin) => begun,
        () = closing.notified() => return,
    };
    let context = shared();
    let (sender, mut told) = mpsc::unbounded_channel();
    let mut socket = Socket::new(shared, &context, gate, sender);
    drop(context);
    socket.serve(&waiting, &mut told, &closing).await;
    // The next listener on this address must get all datagrams that are not from our clients.
    drop(waiting);
    let ways = socket.part();
    while !ways.borrow().paths.is_empty()
        && let Some(event) = told.recv().await
    {
        ways.borrow_mut().hear(event);
    }
}

/// Registers the socket with the event loop.
fn listen_at(gate: &Gate) -> io::Result<Readable> {
    Readable::new(&gate.socket)
}

/// Reads some datagrams. `false`: there are none.
fn read(waiting: &Readable, gate: &Gate, mut take: impl FnMut(&RecvMeta, &[u8])) -> bool {
    ROOM.with_borrow_mut(|room| {
        room.resize(BATCH * LONGEST, 0);
        let mut metas = [RecvMeta::default(); BATCH];
        let mut parts = room.chunks_exact_mut(LONGEST);
        let mut parts: [_; BATCH] =
            std::array::from_fn(|_| IoSliceMut::new(parts.next().unwrap_or_default()));
        let read = || gate.state.recv((&gate.socket).into(), &mut parts, &mut metas);
        // An error belongs to one datagram.
        let Ok(count) = waiting.try_read(read) else { return false };
        for (meta, part) in metas.iter().zip(room.chunks_exact(LONGEST)).take(count) {
            take(meta, &part[..meta.len]);
        }
        true
    })
}

/// The channel to a connection.
struct Path {
    sender: mpsc::UnboundedSender<Message>,
    waiting: Arc<AtomicUsize>,
    /// The client's address, and the local address that it sends to.
    ends: (SocketAddr, Option<IpAddr>),
    /// The task that reads the connection's dedicated socket.
    reader: Option<AbortHandle>,
}

impl Drop for Path {
    fn drop(&mut self) {
        if let Some(reader) = &self.reader {
            reader.abort();
        }
    }
}

/// Routes datagrams to the connections of one address.
struct Ways {
    endpoint: Endpoint,
    paths: HashMap<ConnectionHandle, Path>,
    out: Vec<u8>,
    /// When stateless resets start. `None`: never, because an unknown connection may belong to the next process.
    resets_from: Option<Instant>,
}

impl Ways {
    /// Handles an event from a connection.
    fn hear(&mut self, (handle, event): Told) {
        if event.is_drained() {
            self.paths.remove(&handle);
        }
        if let Some(event) = self.endpoint.handle_event(handle, event) {
            self.pass(handle, event);
        }
    }

    fn pass(&self, handle: ConnectionHandle, event: ConnectionEvent) {
        let Some(path) = self.paths.get(&handle) else { return };
        if path.waiting.fetch_add(1, Ordering::Relaxed) >= WAITING
            || path.sender.send(Message::Event(event)).is_err()
        {
            path.waiting.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Routes a datagram. Returns the connection attempt if it starts one.
    fn take(&mut self, gate: &Gate, meta: &RecvMeta, datagram: &[u8]) -> Option<Incoming> {
        self.out.clear();
        let ecn = meta.ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8));
        let (ends, data) = ((meta.addr, meta.dst_ip), BytesMut::from(datagram));
        let now = Instant::now();
        let event = self.endpoint.handle(now, ends.0, ends.1, ecn, data, &mut self.out);
        match event? {
            DatagramEvent::ConnectionEvent(handle, event) => {
                if let Some(path) = self.paths.get_mut(&handle) {
                    path.ends = ends;
                }
                self.pass(handle, event);
            }
            DatagramEvent::NewConnection(incoming) => return Some(incoming),
            // A stateless reset. All other responses have a long header.
            DatagramEvent::Response(_)
                if self.out.first().is_some_and(|first| *first < 0x80)
                    && self.resets_from.is_none_or(|from| now < from) => {}
            DatagramEvent::Response(answer) => drop(gate.send(&answer, &self.out)),
        }
        None
    }
}

/// Receives one client's datagrams on its dedicated socket.
async fn read_own(ways: Rc<RefCell<Ways>>, waiting: Readable, gate: Arc<Gate>) {
    while waiting.readable().await.is_ok() {
        read(&waiting, &gate, |meta, bytes| {
            let mut ways = ways.borrow_mut();
            for datagram in bytes.chunks(meta.stride.max(1)) {
                if let Some(incoming) = ways.take(&gate, meta, datagram) {
                    // The client retransmits, and may reach the next process.
                    ways.endpoint.ignore(incoming);
                }
            }
        });
        tokio::task::yield_now().await;
    }
}

struct Socket {
    shared: Current,
    /// The frontend that `config` was built for. Weak, so that an idle listener does not keep an old generation alive.
    context: Weak<dyn Frontend>,
    config: Option<Arc<ServerConfig>>,
    keys: Keys,
    gate: Arc<Gate>,
    handshakes: Arc<AtomicU32>,
    ways: Ways,
    sender: mpsc::UnboundedSender<Told>,
}

/// The QUIC settings of this `bind` line.
fn config(context: &dyn Frontend) -> Option<Arc<ServerConfig>> {
    let bind = &context.bind_state().bind;
    let (global, own) = (&context.config().global, bind.quic.unwrap_or_default());
    let (tune, quic) = (&global.tune, &global.tune.quic);
    let crypto = Crypto {
        acceptor: Arc::clone(context.bind_state().tls.as_ref()?),
        tells_keys: context.config().needs.contains(Needs::KEYS),
    };
    let number = |value: usize| VarInt::from_u32(value.min(u32::MAX as usize) as u32);
    let all = Window::new(tune).size();
    // 0 means no limit (RFC 9000, section 18.2), but quinn would treat every Initial packet as expired.
    let idle = quic.idle.as_millis() as usize;
    let idle = (idle > 0).then(|| IdleTimeout::from(number(idle)));
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(quic.streams.into())
        .max_concurrent_uni_streams(OTHERS.into())
        .max_idle_timeout(idle)
        .receive_window(number(all))
        .stream_receive_window(number(all.min(window::OF_STREAM)))
        .send_window(u64::from(quic.buffers) * tune.buffer as u64)
        .datagram_receive_buffer_size(None)
        .congestion_controller_factory(Arc::new(Algorithm(own.congestion)))
        .enable_segmentation_offload(!quic.single);
    let mut config = ServerConfig::new(Arc::new(crypto), Arc::new(key(context)));
    config.transport_config(Arc::new(transport));
    Some(Arc::new(config))
}

/// How often a waiting client is pinged, given `max-idle-timeout`. The client has its own limit, usually 30 s, and the
/// shorter one applies.
fn rhythm(idle: Duration) -> Duration {
    let theirs = Duration::from_secs(30);
    let shorter = if idle.is_zero() { theirs } else { idle.min(theirs) };
    shorter / 3
}

impl Socket {
    fn new(
        shared: Current,
        context: &Rc<dyn Frontend>,
        gate: Arc<Gate>,
        sender: mpsc::UnboundedSender<Told>,
    ) -> Self {
        let keys = Keys::new(&**context);
        let (mut settings, own) = (EndpointConfig::new(Arc::new(keys.clone())), keys.clone());
        settings
            .cid_generator(move || Box::new(own.clone()))
            .min_reset_interval(Duration::ZERO)
            .supported_versions(vec![VERSION]);
        let (config, context) = (config(&**context), Rc::downgrade(context));
        let finds_sizes = !gate.state.may_fragment();
        let endpoint = Endpoint::new(Arc::new(settings), config.clone(), finds_sizes, None);
        let (paths, out) = (HashMap::new(), Vec::new());
        let ways = Ways { endpoint, paths, out, resets_from: Some(Instant::now() + OVERLAP) };
        Self { shared, context, config, keys, gate, handshakes: Arc::default(), ways, sender }
    }

    /// Switches to the active generation's settings, and returns its frontend.
    fn renew(&mut self) -> Rc<dyn Frontend> {
        let context = (self.shared)();
        if !std::ptr::addr_eq(Rc::as_ptr(&context), self.context.as_ptr()) {
            self.config = config(&*context);
            self.keys.renew(&*context);
            self.ways.endpoint.set_server_config(self.config.clone());
            self.context = Rc::downgrade(&context);
        }
        context
    }

    /// Receives datagrams until the listener must close.
    async fn serve(
        &mut self,
        waiting: &Readable,
        told: &mut mpsc::UnboundedReceiver<Told>,
        closing: &Notify,
    ) {
        let gate = Arc::clone(&self.gate);
        let mut end = pin!(closing.notified());
        loop {
            tokio::select! {
                _ = waiting.readable() => {}
                Some(event) = told.recv() => {
                    self.ways.hear(event);
                    while let Ok(more) = told.try_recv() {
                        self.ways.hear(more);
                    }
                    continue;
                }
                () = &mut end => return,
            }
            // After a failover the first datagrams belong to connections that no longer exist.
            self.renew();
            for _ in 0..8 {
                if !read(waiting, &gate, |meta, bytes| self.take(meta, bytes)) {
                    break;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Handles a group of datagrams from one client.
    fn take(&mut self, meta: &RecvMeta, bytes: &[u8]) {
        if is_privileged(meta.addr)
            && (self.shared)().config().global.tune.quic.rejects_privileged_ports
        {
            return;
        }
        for datagram in bytes.chunks(meta.stride.max(1)) {
            if let Some(incoming) = self.ways.take(&self.gate, meta, datagram) {
                self.begin(incoming);
            }
        }
    }

    /// Gives each connection a dedicated socket, and closes this one. A connection that cannot get one is closed.
    fn part(self) -> Rc<RefCell<Ways>> {
        let Self { gate, mut ways, shared, .. } = self;
        // Until it is connected, a dedicated socket receives datagrams from any client.
        ways.resets_from = None;
        let context = shared();
        let namespace = context.bind_state().bind.network.namespace.as_deref();
        let own = |(client, asked)| {
            let own = Gate::new(dedicated::open(&gate.socket, namespace, client, asked)?)?;
            io::Result::Ok((listen_at(&own)?, Arc::new(own)))
        };
        let ways = Rc::new(RefCell::new(ways));
        ways.borrow_mut().paths.retain(|_, path| {
            let lost = |error: &io::Error| {
                log::debug!("dropping the connection of {}: {error}", path.ends.0);
            };
            let own = own(path.ends).inspect_err(lost).ok();
            let gate = own.as_ref().map(|(_, gate)| Arc::clone(gate));
            let _ = path.sender.send(Message::Parted(gate));
            if let Some((waiting, gate)) = own {
                let reader = tokio::task::spawn_local(read_own(Rc::clone(&ways), waiting, gate));
                path.reader = Some(reader.abort_handle());
            }
            path.reader.is_some()
        });
        ways
    }

    fn begin(&mut self, incoming: Incoming) {
        let context = self.renew();
        // There is no accept queue: a client that gets no response retransmits.
        let room = context.free_places();
        if room == 0 {
            context.tell_limit("get no response");
            return self.ways.endpoint.ignore(incoming);
        }
        let (bind, tune) = (&context.bind_state().bind, &context.config().global.tune);
        let Address::Datagram(own) = *context.endpoint() else {
            return self.ways.endpoint.ignore(incoming);
        };
        let from = (incoming.remote_address(), incoming.local_ip());
        let asked = incoming.local_ip().map_or(own, |ip| SocketAddr::new(ip, own.port()));
        let ends = (Some(incoming.remote_address()), Some(asked));
        let must_prove = match context.initial_rules(ends) {
            None | Some(Admission::Accept) => false,
            Some(Admission::Retry) => true,
            Some(Admission::Drop) => return self.ways.endpoint.ignore(incoming),
            Some(Admission::Reject) => {
                let answer = self.ways.endpoint.refuse(incoming, &mut self.ways.out);
                let _ = self.gate.send(&answer, &self.ways.out);
                return;
            }
        };
        // Clients with unvalidated addresses must not use up the slots of the others.
        let most = tune.quic.retry.min(room / 2);
        let crowded = self.handshakes.load(Ordering::Relaxed) >= most;
        let proof = must_prove || crowded || bind.quic.is_some_and(|quic| quic.proof);
        if proof && !incoming.remote_address_validated() {
            if let Ok(answer) = self.ways.endpoint.retry(incoming, &mut self.ways.out) {
                let _ = self.gate.send(&answer, &self.ways.out);
            }
            return;
        }
        let (sender, messages) = mpsc::unbounded_channel();
        let Some(entry) = Entry::new(&sender) else {
            // The client retransmits, and may reach the next process.
            return self.ways.endpoint.ignore(incoming);
        };
        let handshake = Handshake::begin(&self.handshakes);
        let is_proven = incoming.remote_address_validated();
        let ways = &mut self.ways;
        let accepted =
            ways.endpoint.accept(incoming, Instant::now(), &mut ways.out, self.config.clone());
        let (handle, inner) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(answer) = error.response {
                    let _ = self.gate.send(&answer, &self.ways.out);
                }
                return context.handshake_failed(ends, &error.cause.into());
            }
        };
        let waiting = Arc::new(AtomicUsize::new(0));
        let path = Path { sender, waiting: Arc::clone(&waiting), ends: from, reader: None };
        self.ways.paths.insert(handle, path);
        let connection = Connection {
            inner,
            handle,
            gate: Arc::clone(&self.gate),
            has_own_gate: false,
            incoming: messages,
            waiting,
            endpoint: self.sender.clone(),
            timer: None,
            rhythm: rhythm(tune.quic.idle),
            ping: None,
            unsent: None,
            window: Window::new(tune),
            handshake: Some(handshake),
            is_proven,
            parts: false,
            mute: AtomicBool::new(false),
            _secured: Secured::begin(),
            _entry: entry,
        };
        context.admit(Stream::Quic(Box::new(connection)), ends);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_come_within_the_limits_of_both_sides() {
        let seconds = [0, 3, 30, 300].map(|idle| rhythm(Duration::from_secs(idle)).as_secs());
        assert_eq!(seconds, [10, 1, 10, 10]);
    }
}
