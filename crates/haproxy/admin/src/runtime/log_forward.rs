//! `log-forward`: receives log lines over datagram and stream sockets, and forwards them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::bind::{Bind, Endpoint, ServerTls};
use haproxy_cfg::model::section::LogForward;
use proxy_core::logger::message::{split_line, split_message};
use proxy_core::state::ListenerAccess;
use proxy_io::buffer::Buffer;
use proxy_io::socket::Socket;
use proxy_transport::listen::{Listener, retry_until_listening};
use proxy_transport::preface::skip_proxy_header;
use proxy_transport::tls::Acceptor;
use proxy_transport::transport::Transport;
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use crate::running::Running;

/// The longest line that is taken from a stream.
const MAX_LINE_LEN: usize = 65536;
/// The placeholder address of another process that connects over a Unix socket.
const UNIX_SENDER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Serves these sockets until the sender of `stopped` is dropped, and then their clients until they have gone.
pub(crate) async fn serve_all(
    sockets: Vec<(Listener, Arc<LogForward>, Bind)>,
    running: Arc<dyn Running>,
    mut stopped: watch::Receiver<()>,
) {
    let mut listening = JoinSet::new();
    let (alive, mut senders) = mpsc::channel(1);
    for (listener, section, bind) in sockets {
        let name = listener.to_string();
        let serving = serve(listener, Arc::clone(&running), section, bind, alive.clone());
        listening.spawn_local(async move {
            if let Err(error) = serving.await {
                log::error!("log-forward {name}: {error}");
            }
        });
    }
    let _ = stopped.changed().await;
    listening.shutdown().await;
    drop(alive);
    senders.recv().await;
}

/// Serves one socket of a section while it is polled. Call it on a `LocalSet` or equivalent. `bind` is the socket's
/// line. Its clients outlive this future, and each holds a clone of `alive` until it ends.
///
/// # Errors
/// The socket cannot be used.
async fn serve(
    listener: Listener,
    running: Arc<dyn Running>,
    section: Arc<LogForward>,
    bind: Bind,
    alive: mpsc::Sender<()>,
) -> io::Result<()> {
    let process = Arc::clone(&running.generation().process);
    let (generation_id, mut bind) = (running.generation().id, Arc::new(bind));
    if matches!(listener.endpoint, Endpoint::Datagram(_)) {
        if let Some(size) = running.generation().config.global.tune.datagrams_receive {
            let _ = socket2::SockRef::from(&*listener.socket).set_recv_buffer_size(size as usize);
        }
        let register = || UdpSocket::from_std(listener.socket.try_clone()?.into());
        let socket = retry_until_listening(&listener.endpoint, register).await;
        let mut room = vec![0; MAX_LINE_LEN];
        loop {
            // An error belongs to one datagram.
            if let Ok((length, from)) = socket.recv_from(&mut room).await {
                process.logger.forward(&section, Some(from.ip()), &room[..length]);
            }
        }
    }
    let listening = retry_until_listening(&listener.endpoint, || listener.readiness()).await;
    let acceptor =
        |bind: &Bind| bind.tls.as_deref().map(|tls| Acceptor::new(tls).map(Arc::new)).transpose();
    let (mut tls, proxied) = (acceptor(&bind).map_err(io::Error::other)?, bind.accept_proxy);
    let room = Arc::new(Semaphore::new(section.connections as usize));
    loop {
        let Ok(permit) = Arc::clone(&room).acquire_owned().await else { return Ok(()) };
        let Ok((client, from)) = listener.accept(&listening).await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        // A command or ACME may have replaced the certificate.
        let generation = running.generation();
        let mut lines = generation.config.forwards.iter().flat_map(|it| &it.binds);
        if let Some(line) =
            lines.find(|it| it.endpoints == bind.endpoints && it.network == bind.network)
            && line.tls != bind.tls
            && let Ok(renewed) = acceptor(line)
        {
            (bind, tls) = (Arc::new(line.clone()), renewed);
        }
        let (running, section, tls) = (Arc::clone(&running), Arc::clone(&section), tls.clone());
        let sender = from.map(|from| from.ip());
        let from = from.or_else(|| (!is_own_process(&client)).then_some(UNIX_SENDER));
        let held = (permit, alive.clone(), from.map(|from| process.logger.register_sender(from)));
        let (bind, endpoint) = (Arc::clone(&bind), listener.endpoint.clone());
        tokio::task::spawn_local(async move {
            tokio::select! {
                // An error only means that the sender is gone.
                _ = serve_stream(client, sender, &*running, &section, proxied, tls.as_deref()) => {}
                () = wait_for_hard_stop(&*running, generation_id, &section.name, &bind, &endpoint) => {
                    log::warn!("hard-stop-after: closing a sender of log-forward {}.", section.name);
                }
            }
            drop(held);
        });
    }
}

/// Returns when `hard-stop-after` has expired for this `generation_id` and the section no longer has an equivalent
/// `bind` line. Other senders stay: they follow the new configuration, and would lose lines.
async fn wait_for_hard_stop(
    running: &dyn Running,
    generation_id: u64,
    section: &str,
    bind: &Bind,
    endpoint: &Endpoint,
) {
    let is_alike = |line: &Bind| {
        let [old, new] =
            [bind, line].map(|it| it.tls.as_deref().map(ServerTls::handshake_requirements));
        line.endpoints.contains(endpoint)
            && ListenerAccess::of(line) == ListenerAccess::of(bind)
            && old == new
    };
    let mut overdue = running.generation().process.draining.overdue.subscribe();
    // The process lives as long as this task.
    while overdue.changed().await.is_ok() {
        let generation = running.generation();
        let now = generation.config.forwards.iter().filter(|it| it.name == section);
        if *overdue.borrow() > generation_id && !now.flat_map(|it| &it.binds).any(is_alike) {
            return;
        }
    }
}

/// Whether the client of a unix socket is this process.
fn is_own_process(client: &Socket) -> bool {
    let caller = client.options().and_then(|socket| sys::process::peer_pid(&*socket));
    caller == Some(std::process::id())
}

async fn serve_stream(
    client: Socket,
    sender: Option<IpAddr>,
    running: &dyn Running,
    section: &LogForward,
    proxied: bool,
    tls: Option<&Acceptor>,
) -> io::Result<()> {
    let client_timeout = section.timeout.unwrap_or(Duration::MAX);
    let mut client =
        tokio::time::timeout(client_timeout, handshake(client, proxied, tls)).await??;
    let (mut input, mut received) = (Vec::new(), Buffer::default());
    while tokio::time::timeout(client_timeout, received.fill(&mut client)).await?? > 0 {
        input.extend_from_slice(received.bytes());
        received.clear();
        // A connection may last for months, so use the active configuration.
        let generation = running.generation();
        let now = generation.config.forwards.iter().find(|it| it.name == section.name);
        let now = now.unwrap_or(section);
        let next = if now.no_octet_count { split_line } else { split_message };
        let mut rest = &input[..];
        while let Some((message, after)) = next(rest) {
            generation.logger().forward(now, sender, message);
            rest = after;
        }
        input.drain(..input.len() - rest.len());
        if input.len() > MAX_LINE_LEN {
            break;
        }
    }
    Ok(())
}

/// Reads the PROXY header, then performs the TLS handshake.
async fn handshake(
    mut socket: Socket,
    proxied: bool,
    tls: Option<&Acceptor>,
) -> io::Result<Transport> {
    if proxied && !skip_proxy_header(&mut socket).await? {
        return Err(io::ErrorKind::InvalidData.into());
    }
    match tls {
        Some(acceptor) => Ok(Transport::accept_tls(acceptor, socket, &mut None).await?.0),
        None => Ok(Transport::Plain(socket)),
    }
}
