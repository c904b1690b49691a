//! Accepts connections, and dispatches each to the worker that has the fewest. Connections over a limit stay in the
//! kernel's backlog.

mod counters;

use std::cell::RefCell;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use haproxy_cfg::model::action::QuicInitialAction;
use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::proxy::{Mode, TcpProbes};
use haproxy_cfg::model::{Config, Proxy};
use proxy_core::session::{
    self, Accepted, AcceptedSocket, ConnectionGuard, counts_as_session_on_accept,
};
use proxy_core::state::sessions::LocalEndpoint;
use proxy_core::state::{
    CountedSession, Generation, NO_CLIENTS, Process, StopBlocker, count, udp_budget,
};
use proxy_core::txn::Transaction;
use proxy_io::lock::lock;
use proxy_io::reserve::is_exhausted;
use proxy_io::thread::current_number;
use proxy_io::{clock, memory};
use proxy_transport::accept::{Addresses, BindState, CurrentFrontend, Frontend, is_privileged};
use proxy_transport::listen::retry_until_listening;
use proxy_transport::transport::Transport;
use proxy_transport::{sockopt, tls};
use sample::Needs;
use sample::inputs::{Connection, TransportInfo};
use socket2::SockRef;
use sys::accept::TcpOption;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::worker::{BoundSocket, Command, Worker};
use crate::leaving;
use crate::pause::{SWITCHING, listen, stop_listening};
use crate::running::Notices;

pub(crate) use self::counters::SocketCounters;

/// The TCP Fast Open queue length: clients that sent data with their SYN and are not accepted yet.
const FAST_OPEN_BACKLOG: i32 = 1024;

/// For how many local addresses the connections of a listener share their endpoint. Others allocate one each.
const SHARED_ENDPOINTS: usize = 16;

/// An active listener, with the generation and workers that it dispatches to. A reload replaces it while the listener
/// waits.
#[derive(Debug)]
pub(crate) struct ListenerContext {
    pub(crate) bound: BoundSocket,
    pub(crate) generation: Arc<Generation>,
    pub(crate) workers: Arc<[Worker]>,
    /// The endpoints of the first addresses that clients have connected to.
    endpoints: RefCell<Vec<Arc<LocalEndpoint>>>,
}

pub(crate) type SharedContext = Rc<RefCell<Rc<ListenerContext>>>;

/// Options of a listening socket, which its connections inherit.
#[derive(Debug, PartialEq)]
struct SocketOptions<'a> {
    probes: Option<&'a TcpProbes>,
    receive: Option<u32>,
    send: Option<u32>,
    unsent: Option<u32>,
    defer: bool,
    fast_open: bool,
}

impl ListenerContext {
    pub(crate) fn new(
        bound: BoundSocket,
        generation: Arc<Generation>,
        workers: Arc<[Worker]>,
    ) -> Self {
        Self { bound, generation, workers, endpoints: RefCell::default() }
    }

    /// The endpoint of a connection to `destination`.
    fn local_endpoint(&self, destination: Option<SocketAddr>) -> Arc<LocalEndpoint> {
        let BoundSocket { bind_state, listening, front, .. } = &self.bound;
        let address = destination.filter(|_| bind_state.bind.network.namespace.is_none());
        let address = address.map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
        let mut known = self.endpoints.borrow_mut();
        if let Some(endpoint) = known.iter().find(|it| it.address() == address) {
            return Arc::clone(endpoint);
        }
        let is_datagram = matches!(listening.endpoint, Endpoint::Datagram(_));
        let counters = front.config.options.socket_stats.then(|| Arc::clone(&listening.counters));
        let endpoint = Arc::new(LocalEndpoint::new(address, is_datagram, counters));
        if known.len() < SHARED_ENDPOINTS {
            known.push(Arc::clone(&endpoint));
        }
        endpoint
    }

    fn socket_options(&self) -> SocketOptions<'_> {
        let (options, bind) = (&self.bound.front.config.options, &self.bound.bind_state.bind);
        let tune = &self.generation.config.global.tune;
        SocketOptions {
            probes: options.keep_alive_client.then_some(&options.probes_client),
            receive: match self.bound.listening.endpoint {
                Endpoint::Datagram(_) => tune.datagrams_receive.or(tune.client_receive),
                _ => tune.client_receive,
            },
            send: tune.client_send,
            unsent: tune.client_unsent,
            defer: bind.defer_accept,
            fast_open: bind.fast_open,
        }
    }

    /// Sets the options of the socket that `before` did not set, and listens.
    pub(crate) fn prepare(&self, before: Option<&Self>) {
        let socket = SockRef::from(&self.bound.socket);
        let guard = lock(&SWITCHING);
        // A socket that another process bound, or `shutdown frontend` closed, may not listen yet.
        if !self.bound.front.paused.load(Ordering::Relaxed) {
            listen(&socket, &self.bound.bind_state.bind, &self.bound.front, &self.generation);
        } else if let Endpoint::Ip(_) = self.bound.listening.endpoint {
            // The master may have bound it for the reload: clients would wait there, and not try elsewhere.
            stop_listening(&socket);
        }
        drop(guard);
        let socket_options = self.socket_options();
        if before.is_some_and(|before| before.socket_options() == socket_options) {
            return;
        }
        // These options fail on a Unix socket.
        let _ = socket.set_tcp_nodelay(true);
        let _ = match socket_options.probes {
            Some(probes) => sockopt::set_keepalive(&socket, probes),
            None => socket.set_keepalive(false),
        };
        // A size that is meant for one client must not shrink a buffer that all share. The system doubles each size.
        let is_shared = matches!(self.bound.listening.endpoint, Endpoint::Datagram(_));
        let suits = |size: u32, now: io::Result<usize>| {
            !is_shared || now.is_ok_and(|now| now / 2 < size as usize)
        };
        if let Some(size) =
            socket_options.receive.filter(|&size| suits(size, socket.recv_buffer_size()))
        {
            let _ = socket.set_recv_buffer_size(size as usize);
        }
        if let Some(size) =
            socket_options.send.filter(|&size| suits(size, socket.send_buffer_size()))
        {
            let _ = socket.set_send_buffer_size(size as usize);
        }
        let _ = sys::accept::set(
            &*self.bound.socket,
            TcpOption::DeferAccept(socket_options.defer.into()),
        );
        // 0 selects the system's setting.
        let _ = socket.set_tcp_notsent_lowat(socket_options.unsent.unwrap_or(0));
        let pending = if socket_options.fast_open { FAST_OPEN_BACKLOG } else { 0 };
        let _ = sys::accept::set(&*self.bound.socket, TcpOption::FastOpen(pending));
    }
}

/// The listener's context, updated to the active generation if possible.
pub(crate) fn current(shared: &SharedContext) -> Rc<ListenerContext> {
    let mut context = shared.borrow_mut();
    // The runtime API may have changed servers.
    if let Some(generation) = context.generation.process.newer(&context.generation)
        && let Some(front) = generation.frontend(&context.bound.front.config.name)
        // A client checked against the old `bind` line must not pass for a client of the new one and stay.
        && Arc::ptr_eq(&front.tls_policy, &context.bound.front.tls_policy)
        && front.listeners.iter().any(|it| it.is_equivalent(&context.bound.listening))
    {
        let front = Arc::clone(front);
        let bound = BoundSocket { front, ..context.bound.clone() };
        let workers = Arc::clone(&context.workers);
        *context = Rc::new(ListenerContext::new(bound, generation, workers));
    }
    Rc::clone(&context)
}

/// Accepts on one socket until `closing` is notified. Then drains the backlog, which the kernel would reset when the
/// socket closes.
pub(crate) async fn accept(shared: SharedContext, closing: Rc<Notify>) {
    let _awaited = StopBlocker::new(&current(&shared).generation.process);
    tokio::select! {
        biased;
        () = closing.notified() => {}
        Err(error) = accept_all(&shared) => return log::error!("cannot listen: {error}"),
    }
    // The socket closes with this context, if no other process has it.
    let context = current(&shared);
    drop(shared);
    while !is_full(&context) {
        match sys::accept::accept(&*context.bound.socket) {
            Ok((client, address)) => {
                let _ = dispatch_to_worker(&context, client, address.as_socket());
            }
            Err(error) if is_client_error(&error) => {}
            Err(_) => return,
        }
    }
}

/// Registers a duplicate of the descriptor with the event loop. `TcpStream` is used only for readiness, which works for
/// any socket.
async fn register(shared: &SharedContext) -> TcpStream {
    let endpoint = current(shared).bound.listening.endpoint.clone();
    retry_until_listening(&endpoint, || {
        TcpStream::from_std(current(shared).bound.socket.try_clone()?.into())
    })
    .await
}

/// Returns only if the event loop ends.
async fn accept_all(shared: &SharedContext) -> io::Result<Infallible> {
    let mut socket = register(shared).await;
    let mut lacks_descriptors = false;
    loop {
        for _ in 0..64 {
            let ready = socket.ready(Interest::READABLE).await?;
            let has_waited = wait_for_capacity(shared).await;
            let take = || socket.try_io(Interest::READABLE, || sys::accept::accept(&socket));
            let taken =
                if lacks_descriptors { proxy_io::reserve::outside_reserve(take) } else { take() };
            lacks_descriptors = taken.as_ref().is_err_and(is_exhausted);
            match taken {
                Ok((client, address)) => {
                    if let Err(error) =
                        dispatch_to_worker(&current(shared), client, address.as_socket())
                    {
                        log::debug!("a connection was dropped: {error}");
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // The socket was paused and listens again. Register it again, or the event loop reports it ready
                    // forever.
                    if ready.is_read_closed() {
                        socket = match socket.into_std().and_then(TcpStream::from_std) {
                            Ok(socket) => socket,
                            Err(_) => register(shared).await,
                        };
                    }
                }
                Err(error) if is_exhausted(&error) => {
                    let last = lock(
                        &current(shared).generation.process.extension::<Notices>().exhausted_at,
                    )
                    .replace(clock::now());
                    // The shortage lasts until connections end, so log it only once.
                    if last.is_none_or(|last| clock::now().saturating_sub(last) > 10_000) {
                        log::error!("cannot accept connections: {error}");
                    }
                    current(shared).generation.process.events.report_limit(
                        "descriptors-reached",
                        "",
                        || format!("no connection can be accepted: {error}"),
                    );
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                // The client, or its network, has gone already.
                Err(error) if is_client_error(&error) => {}
                Err(error) => {
                    log::error!("cannot accept connections: {error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
            // Let other sockets that wait for a slot get the next one.
            if has_waited {
                break;
            }
        }
        tokio::task::yield_now().await;
    }
}

fn is_client_error(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    use nix::libc::{ENETDOWN, ENOPROTOOPT, EPERM, EPROTO};
    matches!(
        error.kind(),
        Kind::ConnectionAborted
            | Kind::Interrupted
            | Kind::HostUnreachable
            | Kind::NetworkUnreachable
    ) || matches!(error.raw_os_error(), Some(EPROTO | EPERM | ENETDOWN | ENOPROTOOPT))
}

/// Waits until process, frontend and socket allow another connection. Returns whether it had to wait.
async fn wait_for_capacity(shared: &SharedContext) -> bool {
    let mut has_waited = false;
    loop {
        let context = current(shared);
        let freed = context.generation.process.connection_closed.notified();
        if !is_full(&context) {
            return has_waited;
        }
        has_waited = true;
        report_limit(&context, "wait");
        // Limits may also be changed by an operator, and rates fall with time.
        let _ = tokio::time::timeout(Duration::from_millis(50), freed).await;
    }
}

/// Reports that a `maxconn` or the memory limit keeps clients out. `consequence`: what happens to them.
pub(crate) fn report_limit(context: &ListenerContext, consequence: &str) {
    let (process, front) = (&context.generation.process, &context.bound.front);
    memory::report_if_full(&**process);
    let of_process = (process.connections.load(Ordering::Relaxed), process.effective_maxconn());
    let of_front = (front.front.maxconn_usage(), front.maxconn.load(Ordering::Relaxed));
    let limits =
        [(of_process, &process.maxconn, ""), (of_front, &*front.maxconn, &*front.config.name)];
    for ((now, slots), max, name) in limits {
        if slots > 0 && now >= slots {
            let max = max.load(Ordering::Relaxed);
            let text = || format!("maxconn {max} reached: new clients {consequence}");
            return process.events.report_limit("maxconn-reached", name, text);
        }
    }
}

/// Whether process, frontend or socket is at its limit.
pub(crate) fn is_full(context: &ListenerContext) -> bool {
    free_slots(context) == 0
}

/// How many more clients process, frontend and socket may have now.
pub(crate) fn free_slots(context: &ListenerContext) -> u32 {
    let ListenerContext { bound, generation, .. } = context;
    let (process, front) = (&generation.process, &bound.front);
    let is_tls = bound.bind_state.tls.is_some();
    // A datagram that finds no slot is lost.
    let can_wait = !matches!(bound.listening.endpoint, Endpoint::Datagram(_));
    let is_udp = front.config.mode == Mode::Udp;
    if front.paused.load(Ordering::Relaxed)
        || front.maxconn.load(Ordering::Relaxed) == NO_CLIENTS
        || !is_udp && process.is_rate_limited(is_tls, can_wait)
        || front.config.session_rate.is_some_and(|max| {
            // Rules may still reject all arriving clients.
            let are_counted = can_wait || counts_as_session_on_accept(front, &bound.bind_state);
            let arriving =
                if are_counted { Arc::strong_count(&front.arriving) as u32 - 1 } else { 0 };
            front.front.session_rate.reaches(max.saturating_sub(arriving))
        })
    {
        return 0;
    }
    let max_tls = generation.config.global.max_tls_connections.filter(|_| is_tls);
    let open = process.connections.load(Ordering::Relaxed);
    let (max_process, max_front) = match is_udp {
        true => (0, udp_budget::accept_limit(generation, front)),
        false => (process.effective_maxconn(), front.maxconn.load(Ordering::Relaxed)),
    };
    [
        (open, max_process),
        (tls::TLS_CONNECTIONS.load(Ordering::Relaxed), max_tls.unwrap_or(0)),
        (front.front.maxconn_usage(), max_front),
        (bound.connections.load(Ordering::Relaxed), bound.bind_state.bind.maxconn.unwrap_or(0)),
    ]
    .into_iter()
    .filter(|(_, max)| *max > 0)
    .map(|(now, max)| max.saturating_sub(now))
    .fold(memory::free_connections(open), u32::min)
}

fn dispatch_to_worker(
    context: &ListenerContext,
    client: socket2::Socket,
    source: Option<SocketAddr>,
) -> io::Result<()> {
    if context.generation.config.global.rejects_privileged_ports
        && source.is_some_and(is_privileged)
    {
        return Ok(());
    }
    let destination = match source {
        Some(source) => destination(context, &client, source)?,
        None => None,
    };
    let id = context.generation.socket_id(&client);
    context
        .generation
        .process
        .descriptor_reserve
        .note_allocated(client.as_raw_fd(), &context.generation);
    let socket = match source {
        Some(_) => {
            AcceptedSocket::Ready(Transport::Plain(std::net::TcpStream::from(client).into()))
        }
        None => AcceptedSocket::Unix(client.into()),
    };
    admit(context, socket, (source, destination), id);
    Ok(())
}

/// The address that a client connected to. If the configuration reads it, that is the one from before `REDIRECT` or `DNAT`.
fn destination(
    ListenerContext { bound, generation, .. }: &ListenerContext,
    client: &socket2::Socket,
    source: SocketAddr,
) -> io::Result<Option<SocketAddr>> {
    // As in HAProxy, IPv6 sockets are not queried.
    if source.is_ipv4()
        && generation.config.needs.contains(Needs::DESTINATION)
        && let Ok(original) = client.original_dst_v4()
    {
        return Ok(original.as_socket());
    }
    // `TPROXY` brings connections to any address.
    let is_exact = !bound.bind_state.bind.transparent;
    Ok(match bound.listening.endpoint {
        Endpoint::Ip(address) if is_exact && !address.ip().is_unspecified() => Some(address),
        _ => client.local_addr()?.as_socket(),
    })
}

/// Counts a client, and sends it to the worker that has the fewest.
pub(crate) fn admit(
    context: &ListenerContext,
    socket: AcceptedSocket,
    (source, destination): Addresses,
    id: Option<Box<TransportInfo>>,
) {
    let ListenerContext { bound, generation, workers, .. } = context;
    let process = &generation.process;
    count(&process.connections_total);
    let expected = if bound.front.config.mode == Mode::Udp {
        process.udp.count.fetch_add(1, Ordering::Relaxed);
        [None, None]
    } else {
        count_toward_process_limits(process, bound)
    };
    bound.front.front.connection_rate.count();
    count(&bound.front.front.connections_total);
    bound.connections.fetch_add(1, Ordering::Relaxed);
    // In a tie prefer this thread, which saves a wakeup.
    let load = |worker: &Worker| {
        (worker.connections.load(Ordering::Relaxed), worker.number != current_number())
    };
    let Some(worker) = workers.iter().min_by_key(|worker| load(worker)) else { return };
    worker.connections.fetch_add(1, Ordering::Relaxed);
    let local = Some(context.local_endpoint(destination));
    let handle =
        process.clients.register(generation.id, &bound.front, local, source, worker.number);
    if let Some(counters) = handle.socket_counters() {
        counters.start_session();
    }
    leaving::mark_new_client(process, &handle);
    let connection = self::connection(context, (source, destination), id);
    let admitted = ConnectionGuard::new(
        Arc::clone(process),
        Arc::clone(&bound.connections),
        Arc::clone(&worker.connections),
        Arc::clone(&handle),
    );
    let arrival = Accepted {
        socket,
        connection,
        bind_state: Arc::clone(&bound.bind_state),
        front: Arc::clone(&bound.front),
        generation: Arc::clone(generation),
        counted: CountedSession::accept(&bound.front.front),
        handle,
        arriving: bound.front.config.session_rate.map(|_| Arc::clone(&bound.front.arriving)),
        expected,
    };
    let arrived = Box::new((arrival, admitted));
    if worker.number == current_number() {
        session::spawn(arrived);
    } else {
        let _ = worker.commands.send(Command::Serve(arrived));
    }
}

/// Counts a client toward the global `maxconn` and rate limits. Returns [`Accepted::expected`].
fn count_toward_process_limits(process: &Process, bound: &BoundSocket) -> [Option<Arc<()>>; 2] {
    let open = process.connections.fetch_add(1, Ordering::Relaxed) + 1;
    if open == process.maxconn.load(Ordering::Relaxed) {
        count(&process.maxconn_reached);
    }
    process.connection_rate.count();
    if counts_as_session_on_accept(&bound.front, &bound.bind_state) {
        process.count_session(&bound.front, bound.bind_state.tls.is_some());
        [None, None]
    } else {
        process.expect_session(bound.bind_state.tls.is_some())
    }
}

/// The sample inputs of a new connection.
fn connection(
    context: &ListenerContext,
    (source, destination): Addresses,
    id: Option<Box<TransportInfo>>,
) -> Connection {
    // A link-local address keeps its interface, without which it is ambiguous.
    let plain = |mut address: SocketAddr| {
        address.set_ip(address.ip().to_canonical());
        address
    };
    Connection {
        source: source.map(plain),
        destination: destination.map(plain),
        mapped: match source {
            Some(SocketAddr::V6(source)) => source.ip().to_ipv4_mapped(),
            _ => None,
        },
        listener: context.bound.listening.id,
        listener_name: context.bound.listening.name.clone(),
        transport: id,
        ..Connection::default()
    }
}

/// The transaction in which expressions see a QUIC client that has no session yet.
fn pre_session_transaction(context: &ListenerContext, ends: Addresses) -> Transaction {
    let (generation, front) = (Arc::clone(&context.generation), Arc::clone(&context.bound.front));
    Transaction::new(generation, front, connection(context, ends, None), true)
}

impl Frontend for ListenerContext {
    fn socket(&self) -> &OwnedFd {
        &self.bound.socket
    }

    fn endpoint(&self) -> &Endpoint {
        &self.bound.listening.endpoint
    }

    fn bind_state(&self) -> &BindState {
        &self.bound.bind_state
    }

    fn section(&self) -> &Proxy {
        &self.bound.front.config
    }

    fn config(&self) -> &Config {
        &self.generation.config
    }

    fn free_slots(&self) -> u32 {
        free_slots(self)
    }

    fn report_limit(&self, consequence: &str) {
        report_limit(self, consequence);
    }

    fn initial_rules(&self, ends: Addresses) -> Option<QuicInitialAction> {
        let has_rules = !self.bound.front.config.initial_rules.is_empty();
        has_rules.then(|| session::quic_initial_rules(&pre_session_transaction(self, ends)))?
    }

    fn handshake_failed(&self, ends: Addresses, error: &io::Error) {
        session::log_failed_quic_handshake(pre_session_transaction(self, ends), error);
    }

    fn admit(&self, stream: Transport, ends: Addresses) {
        admit(self, AcceptedSocket::Ready(stream), ends, None);
    }
}

/// How a UDP or QUIC listener finds its frontend.
pub(crate) fn frontend_of(shared: SharedContext) -> CurrentFrontend {
    Box::new(move || current(&shared))
}
