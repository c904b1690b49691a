//! Opens connections to servers, and keeps them for later requests.

mod coalesce;

use std::cell::Cell;
use std::ffi::OsStr;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};

use haproxy_cfg::model::proxy::{Mode, Reuse};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::IpBindAddressNoPort;
use proxy_io::clock::{self, Millis};
use proxy_io::simulation;
use proxy_io::socket::Socket;
use proxy_io::tcp::Tcp;
use proxy_io::thread::current_number;
use proxy_io::udp::ServerSocket;
use proxy_transport::driver::{Driver, Supervision};
use proxy_transport::mux::{Codec, Greeting};
use proxy_transport::side::Side;
use proxy_transport::sockopt::{self, PortTries, bind, bind_device};
use proxy_transport::transport::Transport;
use proxy_transport::{socks, tls};
use sample::inputs::{Connection, Tls};
use socket2::{Domain, SockRef, Type};
use sys::accept::TcpOption;
use tokio::sync::Semaphore;

use super::multiplexed::{self, ClosePolicy, Requester, ReuseState};
use super::private;
use crate::logger::level;
use crate::pool::connection::{ConnectError, Failure, ServerConnection};
use crate::pool::spec::{ConnectAddress, ConnectSpec, Protocol};
use crate::state::sessions::{SessionRegistration, Timer};
use crate::state::slot::Slot;
use crate::state::{Generation, ProxyState, ServerState, StopBlocker, count, health};
use crate::txn::Transaction;

pub(crate) use self::coalesce::connect_or_join;

/// Limits the streams of [`linger_stream`]: each takes memory, and one descriptor may carry any number.
static UNENDED_STREAMS: Semaphore = Semaphore::const_new(1 << 17);

/// Describes the client that asks for a multiplexed connection, and which connections it may join.
pub(crate) fn requester(txn: &Transaction, back: &ProxyState) -> Requester {
    // A server that is itself a proxy ties connection-based authentication to our connection. FastCGI has no such
    // authentication.
    let logs_in = back.config.application.is_none() && private::has_connection_auth(&txn.request);
    let reuse = if logs_in { Reuse::Never } else { back.config.reuse };
    let max_private = txn.front.config.max_session_server_connections;
    Requester { client: txn.connection_id(), reuse, first: txn.is_first_request, max_private }
}

/// Takes an idle connection or a stream of a multiplexed one, if the request may reuse one.
pub(crate) fn take_idle(
    txn: &Transaction,
    server: &ServerState,
    back: &ProxyState,
    spec: &ConnectSpec,
) -> Option<Box<ServerConnection>> {
    if spec.protocol != Protocol::Plain
        && let Some(found) = multiplexed::join(spec, &requester(txn, back))
    {
        return Some(from_stream(spec, found));
    }
    let min_uses = match back.config.reuse {
        Reuse::Never => return None,
        Reuse::Safe if txn.is_first_request => return None,
        Reuse::Aggressive if txn.is_first_request => 2,
        _ => 0,
    };
    let shared = txn.generation.config.global.tune.shared_idle;
    server.idle.take(spec, min_uses, shared.then_some(server.config.pool_low))
}

/// Wraps a new stream of an existing multiplexed connection.
fn from_stream(
    spec: &ConnectSpec,
    (stream, info): (proxy_transport::mux::Stream, Arc<Connection>),
) -> Box<ServerConnection> {
    let side = Side::new(Transport::Multiplexed(Box::new(stream)));
    Box::new(ServerConnection::new(side, info, spec.clone()))
}

/// Keeps a connection for later requests, if the server's settings allow it.
pub(crate) fn keep_idle(mut connection: Box<ServerConnection>, server: &ServerState) {
    let config = &server.config;
    let max = config.pool_max;
    let used_up = config.max_reuse >= 0 && connection.uses > config.max_reuse as u32;
    let full = max >= 0 && server.idle.count() >= max as u32;
    if !(used_up || full) {
        let requests = server.counters.sessions.load(Ordering::Relaxed);
        let timeout = connection.idle_timeout.unwrap_or(config.pool_purge.as_millis() as Millis);
        connection.kept_until = clock::now().saturating_add(timeout);
        server.idle.keep(connection, requests, config.pool_low);
    }
}

/// Keeps a stream whose response is complete open in the background, for `timeout` at most. The server may end it only
/// when its work is done: a reset would abort that work, and servers close connections with many resets. Until then the
/// stream keeps its `slot` and counts as a session: it is shut down with the server's other sessions, and a soft stop
/// waits for it.
pub(crate) fn linger_stream(
    connection: Box<ServerConnection>,
    slot: Option<Slot>,
    txn: &Transaction,
    back: &ProxyState,
    timeout: Millis,
) {
    let permit = match &connection.side.transport {
        Transport::Multiplexed(stream) if stream.is_unended() => {
            stream.linger(&back.back.lingering)
        }
        _ => return,
    };
    let Some(permit) = permit.zip(UNENDED_STREAMS.try_acquire().ok()) else { return };
    let Generation { process, id, .. } = &*txn.generation;
    let handle =
        process.clients.register(*id, &txn.front, None, txn.client.source, current_number());
    handle.set_target(back, slot.as_ref().map(|slot| &**slot.server()));
    let mut timer = Timer::for_session(Some(Arc::clone(&handle)));
    let listed = SessionRegistration::new(Arc::clone(process), handle);
    // The server's sessions may have been shut down since the client got its response.
    if txn.cancellation().is_some() {
        return;
    }
    let awaited = StopBlocker::new(process);
    tokio::task::spawn_local(async move {
        let Transport::Multiplexed(stream) = &connection.side.transport else { return };
        let ended = poll_fn(|context| stream.poll_ended(context));
        let _ = timer.within(clock::now().saturating_add(timeout), ended).await;
        drop((connection, slot, permit, listed, awaited));
    });
}

/// Connects to a server or, without one, to the `dispatch` address.
pub(crate) async fn connect(
    spec: ConnectSpec,
    generation: &Generation,
    back: &ProxyState,
    server: Option<&ServerState>,
    requested_by: Option<Requester>,
    timer: &mut Timer,
) -> Result<Box<ServerConnection>, ConnectError> {
    // Box the future, or every session would reserve its size for life.
    Box::pin(establish(spec, generation, back, server, requested_by, timer)).await
}

/// Waits for the settings of an HTTP/2 or FastCGI server. As in HAProxy, the connection is not established before that:
/// no request has been sent, so any can be retried. The last attempt waits longer: the server may just be busy.
///
/// # Errors
/// The server accepts no requests, or has sent nothing in time.
pub(crate) async fn wait_for_settings(
    connection: &ServerConnection,
    back: &ProxyState,
    is_last: bool,
    timer: &mut Timer,
) -> Result<(), Failure> {
    let Transport::Multiplexed(stream) = &connection.side.transport else { return Ok(()) };
    let times = &back.config.timeouts;
    let connect = connection.spec.timeout.or(times.connect);
    let limit = if is_last { times.server } else { connect.or(times.server) };
    let deadline = clock::now().saturating_add(clock::span(limit));
    let waited =
        timer.within(deadline, poll_fn(|context| stream.poll_peer_settings(context))).await;
    // A cancelled request does not show that the connection is faulty.
    let may_retire = !connection.reused && timer.cancellation().is_none();
    match stream.greeting() {
        Greeting::Ready => return Ok(()),
        _ if may_retire => stream.retire_connection(),
        // A request that has joined and has no retry left is repeated on a new connection if this one accepts nothing.
        Greeting::WithoutRoom if is_last => return Ok(()),
        // Only the request that opened the connection retires it, because that request may wait longer.
        _ => {}
    }
    let reason = if waited.is_ok() { ConnectError::Refused } else { ConnectError::Timeout };
    Err(Failure { reason, is_shared: connection.reused })
}

async fn establish(
    spec: ConnectSpec,
    generation: &Generation,
    back: &ProxyState,
    server: Option<&ServerState>,
    requested_by: Option<Requester>,
    timer: &mut Timer,
) -> Result<Box<ServerConnection>, ConnectError> {
    if let Some(server) = server {
        count(&server.counters.connects);
        count(&back.back.connects);
    }
    let limit = spec.timeout.or(back.config.timeouts.connect);
    let deadline = clock::now().saturating_add(clock::span(limit));
    let connecting = async {
        let mut attempt = tls::Attempt::default();
        loop {
            let (socket, source) = open(&spec, generation, back, server).await?;
            let mut stream = Transport::Plain(socket);
            stream.send(&spec.header).await?;
            break Ok::<_, io::Error>(match (stream, &spec.tls) {
                (Transport::Plain(mut socket), Some(tls)) => {
                    if spec.captures_handshake {
                        socket.start_capture();
                    }
                    // Failed or cancelled handshakes must not exhaust the ports to this server.
                    if let Some(options) = socket.options() {
                        sys::closing::set_abortive(&*options);
                    }
                    let result =
                        Transport::connect_tls(tls, spec.name.as_deref(), socket, &mut attempt)
                            .await;
                    if attempt.is_retry_due() {
                        continue;
                    }
                    if let Some(server) = server
                        && may_have_refused_handshake(
                            server,
                            result.as_ref().ok().map(|(_, session)| &**session),
                        )
                    {
                        health::suspect_tls_sessions(generation, server);
                    }
                    let of_server = server.map(|server| &server.counters);
                    for counters in [Some(&back.back), of_server].into_iter().flatten() {
                        match &result {
                            Ok((_, session)) => {
                                count(&counters.tls[0]);
                                counters.tls[1]
                                    .fetch_add(session.resumed.into(), Ordering::Relaxed);
                            }
                            Err(_) => count(&counters.tls[2]),
                        }
                    }
                    let (stream, session) = result?;
                    if let Some(options) = stream.options() {
                        sys::closing::set_graceful(&*options);
                    }
                    (stream, source, Some(session))
                }
                (stream, _) => (stream, source, None),
            });
        }
    };
    let (stream, source, session) = match timer.within(deadline, connecting).await {
        Err(_) => return Err(ConnectError::Timeout),
        Ok(Ok(result)) => result,
        Ok(Err(error)) => {
            if let Some(server) = server {
                server.counters.failures.connect_failed(&error);
            }
            return Err(match tls::server_failure(&error, spec.name.is_some()) {
                Some((error, tls_error)) => ConnectError::Handshake(error, tls_error),
                None => error.into(),
            });
        }
    };
    let agreed = session.as_ref().and_then(|tls| tls.alpn.as_deref()) == Some(b"h2");
    if let (Protocol::Negotiated(_), Some(server)) = (spec.protocol, server) {
        server.idle.set_negotiated_http2(agreed);
    }
    let info = Arc::new(Connection {
        source,
        destination: match spec.to {
            ConnectAddress::Ip(to) => Some(to),
            ConnectAddress::Unix(_) => None,
        },
        tls: session.map(Arc::from),
        transport: stream.options().and_then(|socket| generation.socket_id(&socket)),
        ..Connection::default()
    });
    let mut side = Side::new(stream);
    let codec = match spec.protocol {
        Protocol::Http2(settings) => Some(Codec::http2(settings)),
        Protocol::Negotiated(settings) if agreed => Some(Codec::http2(settings)),
        Protocol::FastCgi(settings) => {
            // FastCGI has no flow control: all that is read at once may have to wait for a client.
            side.input.keep_small(true);
            Some(Codec::FastCgi(http::fcgi::Connection::new(settings), spec.stderr.clone()))
        }
        _ => None,
    };
    if let Some(codec) = codec {
        let reuse_state = server
            .filter(|server| server.config.pool_max != 0 && server.config.max_reuse != 0)
            .filter(|_| !codec.is_exclusive())
            .zip(requested_by)
            .map(|(server, requested_by)| ReuseState {
                spec: spec.clone(),
                connection: Arc::clone(&info),
                idle: Arc::clone(&server.idle),
                pool_low: server.config.pool_low,
                pool_max: u32::try_from(server.config.pool_max).unwrap_or(u32::MAX),
                max_private: requested_by.max_private,
                idle_timeout: server.config.pool_purge.as_millis() as Millis,
                client: Cell::new(requested_by.client),
                reuse: requested_by.reuse,
                released: Cell::new(false),
                uses: Cell::new(1),
                max_uses: u32::try_from(server.config.max_reuse).map_or(u32::MAX, |max| max + 1),
            });
        let timeout = clock::span(back.config.timeouts.server);
        let mut driver = Driver::to_server(side, codec);
        driver.supervise(Supervision {
            statistics: Some(&back.back.multiplexed),
            glitch_limit: generation.glitch_limit(|it| it.h2_server),
            idle_ping: server.and_then(|server| server.config.idle_ping),
        });
        let stream =
            multiplexed::start(driver, reuse_state, ClosePolicy { timeout, graceful: false });
        side = Side::new(Transport::Multiplexed(Box::new(stream)));
    }
    side.is_independent = back.config.options.independent_streams;
    Ok(Box::new(ServerConnection::new(side, info, spec)))
}

/// Whether the server may have refused a full handshake, which its health check skips by resuming. Without a `session`
/// the handshake has failed, with or without an alert. In TLS 1.3 it verifies our certificate after our side of the
/// handshake is complete.
fn may_have_refused_handshake(server: &ServerState, session: Option<&Tls>) -> bool {
    let has_certificate = server.config.tls.as_ref().is_some_and(|tls| tls.certificate.is_some());
    session.is_none_or(|it| has_certificate && !it.resumed && it.version == "TLSv1.3")
}

/// Sets the socket options that TCP and UDP have in common.
pub(crate) fn set_socket_options(
    socket: &SockRef<'_>,
    spec: &ConnectSpec,
    to: SocketAddr,
) -> io::Result<()> {
    if let Some(size) = spec.buffers.0 {
        socket.set_recv_buffer_size(size as usize)?;
    }
    if let Some(size) = spec.buffers.1 {
        socket.set_send_buffer_size(size as usize)?;
    }
    bind_device(socket, spec.interface.as_deref());
    sockopt::mark(socket, spec.marks);
    if spec.transparent {
        match to {
            SocketAddr::V4(_) => socket.set_ip_transparent_v4(true)?,
            SocketAddr::V6(_) => socket.set_ip_transparent_v6(true)?,
        }
    }
    Ok(())
}

/// Connects a socket, and returns it with its local address, if that is needed.
async fn open(
    spec: &ConnectSpec,
    generation: &Generation,
    back: &ProxyState,
    server: Option<&ServerState>,
) -> io::Result<(Socket, Option<SocketAddr>)> {
    let to = match &spec.to {
        ConnectAddress::Ip(to) => *to,
        ConnectAddress::Unix(path) => {
            return Ok((Socket::connect_unix(OsStr::from_bytes(path)).await?, None));
        }
    };
    if let Some(result) = simulation::connect(to) {
        return Ok((result?, None));
    }
    if back.config.mode == Mode::Udp {
        let open = || udp_socket(spec, to);
        let socket = sys::netns::within(spec.namespace.as_deref(), open)?;
        let local = socket.local_addr().ok();
        return Ok((ServerSocket::new(socket)?.into(), local));
    }
    let next = spec.via.unwrap_or(to);
    let mut tries = PortTries::new(spec.from, spec.last_port);
    let speaks_first =
        spec.speaks_first || spec.tls.is_some() || !spec.header.is_empty() || next != to;
    let is_smart = speaks_first && back.config.options.smart_connect != Some(false);
    let stream = loop {
        let socket = tcp_socket(spec, generation, back, server, to)?;
        match Tcp::connect(socket, next, is_smart).await {
            // Servers share a port range, so only this error shows that the port is already connected to this server.
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable && tries.again() => {}
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                if back.back.failures.may_log() {
                    let name = &back.config.name;
                    let text = format!("Connect() failed for backend {name}: no free ports.");
                    generation.logger().event(&back.config.logs, level::ERROR, &text);
                }
                return Err(error);
            }
            result => break result?,
        }
    };
    let local =
        spec.records_source.then(|| stream.socket().local_addr().ok()?.as_socket()).flatten();
    let mut stream = Socket::from(stream);
    if next != to {
        socks::connect(&mut stream, to).await?;
    }
    Ok((stream, local))
}

/// A socket that is ready to connect.
fn tcp_socket(
    spec: &ConnectSpec,
    generation: &Generation,
    back: &ProxyState,
    server: Option<&ServerState>,
    to: SocketAddr,
) -> io::Result<socket2::Socket> {
    let next = spec.via.unwrap_or(to);
    let new = || sockopt::tcp_socket(next, server.is_some_and(|it| it.config.is_multipath));
    let socket = sys::netns::within(spec.namespace.as_deref(), new)?;
    generation.process.descriptor_reserve.note_allocated(socket.as_raw_fd(), generation);
    let raw = SockRef::from(&socket);
    set_socket_options(&raw, spec, to)?;
    if let Some(from) = spec.from {
        socket.set_reuse_address(true)?;
        // A port that is chosen at connect time can be used once for each server.
        let _ = setsockopt(&socket, IpBindAddressNoPort, &true);
        bind(|from| socket.bind(&from.into()), from, spec.last_port).inspect_err(|error| {
            if back.back.failures.may_log() {
                let name = &back.config.name;
                let text =
                    format!("Cannot bind to source address before connect() for backend {name}.");
                log::error!("{text} {}: {error}", from.ip());
                generation.logger().event(&back.config.logs, level::EMERGENCY, &text);
            }
        })?;
    }
    if spec.user_timeout.is_some() {
        raw.set_tcp_user_timeout(spec.user_timeout)?;
    }
    if let Some(algorithm) = server.and_then(|it| it.config.congestion.as_ref())
        && let Err(error) = sockopt::set_congestion(&raw, algorithm.as_bytes())
    {
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| log::warn!("backend {}: {error}", back.config.name));
    }
    if let Some(bytes) = generation.config.global.tune.server_unsent {
        let _ = raw.set_tcp_notsent_lowat(bytes);
    }
    if let Some(probes) = &spec.probes {
        // As in HAProxy, a value that the kernel rejects does not prevent the connection.
        let _ = sockopt::set_keepalive(&raw, probes);
    }
    // With `tfo` nothing is sent before the first write, and only the first read shows whether the server is up.
    let retry = &back.config.retry_on;
    let may_defer =
        spec.tls.is_some() || back.config.mode == Mode::Http && retry.empty && retry.timeout;
    if server.is_some_and(|server| server.config.fast_open) && may_defer {
        // The kernel may not allow it.
        let _ = sys::accept::set(&socket, TcpOption::FastConnect);
    }
    Ok(socket)
}

/// Opens a UDP socket to a server.
///
/// # Errors
/// The socket cannot be created, bound or connected.
fn udp_socket(spec: &ConnectSpec, to: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket =
        socket2::Socket::new(Domain::for_address(to), Type::DGRAM, Some(socket2::Protocol::UDP))?;
    set_socket_options(&SockRef::from(&socket), spec, to)?;
    // Any error of this socket ends its session, and a small MTU is no reason for that.
    let _ = sys::accept::allow_fragments(&socket, to.is_ipv6());
    if let Some(from) = spec.from {
        bind(|from| socket.bind(&from.into()), from, spec.last_port)?;
    }
    socket.connect(&to.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

impl ServerConnection {
    /// Records this connection in the transaction, for expressions and logs.
    pub(crate) fn record_in(&self, txn: &mut Transaction) {
        txn.record.backend_address = self.info.source;
        txn.record.server_address = self.info.destination;
        txn.record.reused = self.reused;
        txn.outgoing = Some(Arc::clone(&self.info));
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// Drops a connection whose server has read nothing yet. Returns how many bytes the server then reads, and how many
    /// were written.
    fn read_late(has_uploaded: bool) -> (std::io::Result<u64>, u64) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut ours = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
        ours.set_nonblocking(true).unwrap();
        let written: usize = (0..4096).map_while(|_| ours.write(&[0; 65536]).ok()).sum();
        let mut connection = ServerConnection::internal(Side::new(Transport::Plain(ours.into())));
        connection.has_uploaded = has_uploaded;
        drop(connection);
        (std::io::copy(&mut server, &mut std::io::sink()), written as u64)
    }

    #[test]
    fn real_time_a_server_that_responds_early_gets_the_rest_of_the_upload() {
        let (read, written) = read_late(true);
        assert_eq!(read.unwrap(), written);
    }

    #[test]
    fn real_time_a_lost_packet_of_an_upload_is_retransmitted_after_close() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut ours = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
        ours.set_nonblocking(true).unwrap();
        let take_nothing = socket2::SockFilter::new(nix::libc::BPF_RET as u16, 0, 0, 0);
        SockRef::from(&server).attach_filter(&[take_nothing]).unwrap();
        ours.write_all(b"rest").unwrap();
        let mut connection = ServerConnection::internal(Side::new(Transport::Plain(ours.into())));
        connection.has_uploaded = true;
        drop(connection);
        SockRef::from(&server).detach_filter().unwrap();
        assert_eq!(std::io::copy(&mut server, &mut std::io::sink()).unwrap(), 4);
    }

    #[tokio::test]
    async fn a_closed_connection_is_noticed_after_any_number_of_reads_in_one_turn() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let ours = sys::blocking::connect([listener.local_addr().unwrap()]).await.unwrap();
        drop(listener.accept().unwrap());
        let mut side = Side::new(Transport::Plain(ours.into()));
        assert_eq!(side.input.fill(&mut side.transport).await.unwrap(), 0);
        let mut connection = ServerConnection::internal(side);
        assert_eq!((0..1000).position(|_| connection.is_alive()), None);
    }

    #[test]
    fn real_time_an_aborted_upload_ends_with_a_reset() {
        let (read, _) = read_late(false);
        assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
}
