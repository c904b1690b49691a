//! `mode udp`: datagrams from clients. What one client's address and port exchange with us is a session, which
//! goes the way of a connection: rules, server, log line. It ends when nobody says anything for long enough.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::proxy::Mode;
use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::{Interest, ReadBuf};
use tokio::sync::mpsc;

use crate::accept::{SharedContext, admit, current, is_full, tell_limit};
use crate::choose::Affinity;
use crate::clock::{self, Millis, NEVER};
use crate::connect_spec::{ConnectSpec, To};
use crate::link;
use crate::listen::{dedicated, persist};
use crate::rules::would_ban;
use crate::state::ProxyState;
use crate::transaction::Transaction;
use crate::view::is_reached_from_itself;

/// Bytes of a client that wait for its thread; more are lost. So much a socket has room for, if nobody sets
/// anything else.
const WAITING: usize = 212_992;
/// What a datagram takes beside its bytes.
const EXTRA: usize = 64;
/// No datagram is longer.
const LONGEST: usize = 65536;
/// Sessions that have ended are forgotten when there are so many, and again when there are twice as many.
const MANY: usize = 1024;
/// A session that moves looks at its server so often.
const LOOK: Millis = 1000;
/// A session that nobody listens for any more goes on without an answer for no longer than this.
const UNANSWERED: Millis = 10_000;

/// What a client sends to us and we send to it.
#[derive(Debug)]
pub(crate) struct Talk {
    /// What came from it, and how many bytes of it wait.
    incoming: mpsc::UnboundedReceiver<Message>,
    waiting: Arc<AtomicUsize>,
    /// The socket that it sent that to, which all clients share. It closes when nobody reads it any more: else
    /// the system would go on giving it datagrams that others could answer.
    socket: Weak<UdpSocket>,
    client: SocketAddr,
    /// Which of our addresses it asked: that one answers.
    asked: Option<IpAddr>,
    /// What nobody listens for any more has a socket for this client alone.
    own: Option<tokio::net::UdpSocket>,
    /// When the first datagram came over that one that has no answer yet.
    unanswered: Cell<Option<Millis>>,
    /// So long after that it ends, and its client goes to the next process: one that stops checks no server, and would
    /// send to a dead one for ever.
    patience: Millis,
}

/// What a session hears of the socket that listens.
#[derive(Debug)]
enum Message {
    Datagram(Vec<u8>),
    /// It listens no more: this one has what the client sends from now on.
    Parted(UdpSocket),
}

impl Talk {
    /// The next datagram. Nothing: the socket listens no more.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.own.is_none() {
            match ready!(self.incoming.poll_recv(context)) {
                None => return Poll::Ready(Ok(())),
                Some(Message::Parted(socket)) => {
                    self.own = Some(tokio::net::UdpSocket::from_std(socket)?);
                }
                Some(Message::Datagram(datagram)) => {
                    self.waiting.fetch_sub(datagram.len() + EXTRA, Ordering::Relaxed);
                    buffer.put_slice(&datagram[..datagram.len().min(buffer.remaining())]);
                    return Poll::Ready(Ok(()));
                }
            }
        }
        let before = buffer.filled().len();
        while let Some(own) = &self.own
            && buffer.filled().len() == before
        {
            // An error belongs to one datagram. What came before the socket had its client may be another's.
            match ready!(own.poll_recv_from(context, buffer)) {
                Ok(from) if from == self.client => {
                    let since = self.unanswered.get().unwrap_or_else(clock::now);
                    self.unanswered.set(Some(since));
                    if clock::now().saturating_sub(since) > self.patience {
                        // This one is the last.
                        self.own = None;
                        self.incoming.close();
                    }
                }
                _ => buffer.set_filled(before),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends one datagram. One that the system does not take is lost, as it could be on its way.
    pub(crate) fn send(&self, parts: &[IoSlice<'_>]) -> usize {
        if let Some(own) = &self.own {
            self.unanswered.set(None);
            let datagram: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
            let _ = own.try_send(&datagram);
            return datagram.len();
        }
        let to = SockaddrStorage::from(self.client);
        let (v4, v6);
        let from = match self.asked {
            Some(IpAddr::V4(ip)) => {
                let ipi_spec_dst = in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
                v4 = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ipi_addr: in_addr { s_addr: 0 } };
                Some(ControlMessage::Ipv4PacketInfo(&v4))
            }
            Some(IpAddr::V6(ip)) => {
                let ipi6_addr = in6_addr { s6_addr: ip.octets() };
                v6 = in6_pktinfo { ipi6_addr, ipi6_ifindex: 0 };
                Some(ControlMessage::Ipv6PacketInfo(&v6))
            }
            None => None,
        };
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        if let Some(socket) = self.socket.upgrade() {
            let _ = sendmsg(socket.as_raw_fd(), parts, from.as_slice(), flags, Some(&to));
        }
        parts.iter().map(|part| part.len()).sum()
    }
}

/// Ends a session whose server is gone, out of service or elsewhere now, or whose client a reload has banned. Nothing
/// tells its client, who may go on for ever; and nobody checks a server that a reload has removed.
pub(crate) struct Route {
    /// When it is looked at next.
    due: Millis,
    /// The configuration that it was last judged by, if not the one that let it in.
    loaded: Option<u64>,
}

impl Route {
    /// Of a session that begins. Those of streams are never looked at.
    pub(crate) fn new(back: &ProxyState) -> Self {
        let due = if back.config.mode == Mode::Udp { clock::now() + LOOK } else { NEVER };
        Self { due, loaded: None }
    }

    /// The session moves. `to`: where its datagrams go.
    pub(crate) fn look(&mut self, txn: &Transaction, affinity: Option<&Affinity>, to: &To) {
        if clock::now() < self.due {
            return;
        }
        self.due = clock::now() + LOOK;
        let (Some(back), Some(server), Some(served)) = (&txn.back, &txn.server, &txn.served) else {
            return;
        };
        let newer = txn.world.process.newer(&txn.world);
        let world = newer.as_ref().unwrap_or(&txn.world);
        let source = txn.outgoing.as_ref().and_then(|it| it.source);
        let is_good = world.backend(&back.config.name).is_some_and(|back| {
            back.servers.iter().enumerate().any(|(place, now)| {
                now.is(server)
                    && affinity.is_none_or(|it| it.can_be(back, place))
                    && ConnectSpec::new(txn, back, Some(now))
                        .is_ok_and(|spec| spec.to == *to && !has_lost_source(&spec, source))
            })
        });
        let front =
            world.frontends.get(&txn.front.config.name).map(|at| &world.proxies[*at].config);
        let is_reloaded =
            self.loaded.replace(world.loaded).unwrap_or(txn.world.loaded) != world.loaded;
        let is_banned = front.filter(|_| is_reloaded).is_some_and(|front| {
            let old = &txn.front.config;
            would_ban(&front.connection_rules, &old.connection_rules, txn)
                || would_ban(&front.session_rules, &old.session_rules, txn)
        });
        if is_banned {
            served.cut(b'K');
        } else if !is_good {
            served.cut(b'D');
        }
    }
}

/// Whether the address that the system chose for a session has left this machine. In IPv6 it prefers the newest, which is
/// a virtual one, and goes on sending from it when the answers go to another node. In IPv4 sending fails.
fn has_lost_source(spec: &ConnectSpec, source: Option<SocketAddr>) -> bool {
    thread_local! {
        /// The address that was last found here, and until when that counts: most sessions have the same.
        static FOUND: Cell<Option<(IpAddr, Millis)>> = const { Cell::new(None) };
    }
    let Some(source) = source.filter(|it| it.ip().to_canonical().is_ipv6()) else { return false };
    let is_set = spec.from.is_some_and(|from| !from.ip().is_unspecified());
    // The addresses of another namespace or of a VRF are not seen from here.
    let is_hidden = spec.namespace.is_some() || spec.interface.is_some();
    let is_known = FOUND.get().is_some_and(|(ip, until)| ip == source.ip() && clock::now() < until);
    // One of a link comes without its interface if the server's is global, and cannot be asked for so.
    let lacks_scope = matches!(source, SocketAddr::V6(it)
        if it.ip().is_unicast_link_local() && it.scope_id() == 0);
    if is_set || is_hidden || is_known || lacks_scope {
        return false;
    }
    // A lack of descriptors says nothing about the address.
    let Ok(socket) = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)) else { return false };
    let is_here = is_reached_from_itself(&socket, source);
    if is_here {
        FOUND.set(Some((source.ip(), clock::now() + LOOK / 10)));
    }
    !is_here
}

/// A socket for datagrams to a server.
pub(crate) struct Outlet {
    pub(crate) socket: Arc<tokio::net::UdpSocket>,
    /// Ends when the system has an error for it, as by ICMP. That wakes nobody who only reads.
    failure: Pin<Box<dyn Future<Output = io::Error> + Send + Sync>>,
}

impl Outlet {
    pub(crate) fn new(socket: tokio::net::UdpSocket) -> Self {
        let socket = Arc::new(socket);
        let watched = Arc::clone(&socket);
        let failure = Box::pin(async move {
            let take = || watched.take_error()?.ok_or(io::ErrorKind::WouldBlock.into());
            let (Ok(error) | Err(error)) = watched.async_io(Interest::ERROR, take).await;
            error
        });
        Self { socket, failure }
    }

    /// The next datagram. Not to be called again after an error.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.socket.poll_recv(context, buffer) {
            Poll::Pending => self.failure.as_mut().poll(context).map(Err),
            read @ Poll::Ready(_) => read,
        }
    }
}

impl fmt::Debug for Outlet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(formatter)
    }
}

/// Opens a socket for datagrams to a server.
///
/// # Errors
/// The system has no such socket or address.
pub(crate) fn connect(spec: &ConnectSpec, to: SocketAddr) -> io::Result<tokio::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(to), Type::DGRAM, Some(Protocol::UDP))?;
    link::prepare(&SockRef::from(&socket), spec, to)?;
    // Any error of this socket ends its session, and a small MTU is no reason for that.
    let _ = sys::accept::allow_fragments(&socket, to.is_ipv6());
    if let Some(from) = spec.from {
        link::bind(|from| socket.bind(&from.into()), from, spec.last_port)?;
    }
    socket.connect(&to.into())?;
    socket.set_nonblocking(true)?;
    tokio::net::UdpSocket::from_std(socket.into())
}

/// Takes datagrams from one socket until the task is ended.
pub(crate) async fn receive(shared: SharedContext) {
    let begin = || {
        let context = current(&shared);
        let own = UdpSocket::from(context.bound.socket.try_clone()?);
        own.set_nonblocking(true)?;
        let waiting = tokio::net::UdpSocket::from_std(own.try_clone()?)?;
        io::Result::Ok((Arc::new(own), waiting))
    };
    let endpoint = current(&shared).bound.listening.endpoint.clone();
    let (socket, waiting) = persist(&endpoint, begin).await;
    let namespace = shared.borrow().bound.bind_state.bind.network.namespace.clone();
    let mut talks = Talks { socket, namespace, all: HashMap::new(), many: MANY };
    let mut room = vec![0; LONGEST];
    loop {
        for _ in 0..64 {
            if waiting.readable().await.is_err() {
                return;
            }
            // An error belongs to one datagram.
            let came = waiting.try_io(Interest::READABLE, || read(&waiting, &mut room));
            if let Ok((length @ 1.., Some(client), asked)) = came {
                talks.pass(&shared, &room[..length], (client, asked));
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Each datagram is to say which of our addresses it was sent to. To be called before any can come.
pub(crate) fn tell_addresses(socket: &Socket, own: SocketAddr) -> io::Result<()> {
    if own.is_ipv6() {
        setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    } else {
        setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?;
    }
    Ok(())
}

type Origin = (SocketAddr, Option<IpAddr>);

fn read(
    socket: &tokio::net::UdpSocket,
    room: &mut [u8],
) -> io::Result<(usize, Option<SocketAddr>, Option<IpAddr>)> {
    let mut space = nix::cmsg_space!(in6_pktinfo);
    let mut parts = [IoSliceMut::new(room)];
    let descriptor = socket.as_fd().as_raw_fd();
    let came = recvmsg::<SockaddrStorage>(
        descriptor,
        &mut parts,
        Some(&mut space),
        MsgFlags::MSG_DONTWAIT,
    )?;
    let asked = came.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    });
    let client = came.address.and_then(|address| {
        let v4 = address.as_sockaddr_in().map(|it| SocketAddr::V4((*it).into()));
        v4.or_else(|| address.as_sockaddr_in6().map(|it| SocketAddr::V6((*it).into())))
    });
    Ok((came.bytes, client, asked))
}

/// The way to a session.
struct Path {
    sender: mpsc::UnboundedSender<Message>,
    waiting: Arc<AtomicUsize>,
}

impl Path {
    fn send(&self, datagram: &[u8]) {
        let length = datagram.len() + EXTRA;
        if self.waiting.fetch_add(length, Ordering::Relaxed) + length > WAITING
            || self.sender.send(Message::Datagram(datagram.to_vec())).is_err()
        {
            self.waiting.fetch_sub(length, Ordering::Relaxed);
        }
    }
}

/// The sessions of one socket.
struct Talks {
    socket: Arc<UdpSocket>,
    /// Where it is.
    namespace: Option<String>,
    all: HashMap<Origin, Path>,
    many: usize,
}

impl Talks {
    /// Gives a datagram to the session that it belongs to, or begins one.
    fn pass(&mut self, shared: &SharedContext, datagram: &[u8], origin: Origin) {
        if let Some(talk) = self.all.get(&origin)
            && !talk.sender.is_closed()
        {
            return talk.send(datagram);
        }
        let context = current(shared);
        // Nobody waits in a queue: who gets no answer asks again.
        if is_full(&context) {
            return tell_limit(&context, "get no response");
        }
        let (sender, incoming) = mpsc::unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let own = Path { sender, waiting: Arc::clone(&waiting) };
        own.send(datagram);
        let (client, asked) = origin;
        let socket = Arc::downgrade(&self.socket);
        let patience = clock::span(context.bound.front.config.timeouts.client).min(UNANSWERED);
        let unanswered = Cell::new(None);
        let talk =
            Talk { incoming, waiting, socket, client, asked, own: None, unanswered, patience };
        let destination = match (&context.bound.listening.endpoint, asked) {
            (Endpoint::Datagram(own), Some(ip)) => Some(SocketAddr::new(ip, own.port())),
            (Endpoint::Datagram(own), None) => Some(*own),
            _ => None,
        };
        admit(&context, talk.into(), (Some(client), destination), None);
        self.all.insert(origin, own);
        if self.all.len() >= self.many {
            self.all.retain(|_, talk| !talk.sender.is_closed());
            self.many = MANY.max(self.all.len() * 2);
        }
    }
}

/// Who listens no more lets sessions go on, as those of streams do: each gets a socket of its own, which the system
/// prefers for what that client sends, even if other sockets listen on the address.
impl Drop for Talks {
    fn drop(&mut self) {
        let open = self.all.iter().filter(|(_, talk)| !talk.sender.is_closed());
        for ((client, asked), talk) in open {
            match dedicated::open(&self.socket, self.namespace.as_deref(), *client, *asked) {
                Ok(own) => drop(talk.sender.send(Message::Parted(own))),
                Err(error) => log::debug!("closing the session of {client}: {error}"),
            }
        }
    }
}
