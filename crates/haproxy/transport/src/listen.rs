//! Listening sockets for `bind` and `stats socket` lines. They are bound before privileges are dropped.

pub mod dedicated;
mod unix;

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::{Bind, Endpoint, Network, Permissions};
use haproxy_cfg::model::proxy::Proxy;
use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use nix::sys::stat::fstat;
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use sys::readiness::Readiness;

pub use self::unix::is_bound;
use crate::sockopt::{set_congestion, tcp_socket};

/// Size of the send buffer that all clients of a UDP address share. Datagrams stay in it while they wait for a slow
/// interface or an absent neighbour: with the usual size one download there would delay all other clients.
const SHARED_SEND_BUFFER: usize = 4 << 20;

/// Listening sockets, each with the address that it was bound for.
#[derive(Clone, Debug, Default)]
pub struct Listeners(VecDeque<Listener>);

/// A listening socket.
#[derive(Clone, Debug)]
pub struct Listener {
    /// Its address.
    pub endpoint: Endpoint,
    /// `interface` and `namespace`
    pub network: Network,
    /// The socket. Copies share it: it closes with the last.
    pub socket: Arc<OwnedFd>,
    /// The permissions that its line sets on the socket file. `None`: another process bound it.
    permissions: Option<Permissions>,
}

impl Listener {
    /// Whether it is bound to an address of this line. Other lines may have the same address on other interfaces.
    fn belongs_to(&self, bind: &Bind) -> bool {
        bind.endpoints.contains(&self.endpoint) && bind.network == self.network
    }

    /// Registers it with this thread's event loop, for [`Self::accept`].
    pub fn readiness(&self) -> io::Result<Readiness> {
        SockRef::from(&self.socket).set_nonblocking(true)?;
        Readiness::new(&self.socket)
    }

    /// Accepts the next client. The address is `None` on a Unix socket.
    pub async fn accept(
        &self,
        listening: &Readiness,
    ) -> io::Result<(proxy_io::socket::Socket, Option<SocketAddr>)> {
        listening.readable().await?;
        let (socket, from) = sys::accept::accept(&self.socket)?;
        let Some(from) = from.as_socket() else {
            return Ok((proxy_io::socket::Socket::from_unix(socket.into())?, None));
        };
        let _ = socket.set_tcp_nodelay(true);
        Ok((std::net::TcpStream::from(socket).into(), Some(from)))
    }

    /// Applies a changed `mode`, `user` or `group`. If the previous line is unknown, the file stays as it is.
    fn change_permissions(&self, new: Permissions) -> io::Result<()> {
        match (&self.endpoint, self.permissions) {
            (Endpoint::Unix(path), Some(old)) => unix::change_permissions(path, old, new),
            _ => Ok(()),
        }
    }
}

/// An address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("Starting {owner}: cannot bind socket ({}) [{address}]", reason(.error))]
pub struct BindError {
    /// `frontend web`, `proxy stats`
    pub owner: String,
    /// The address as HAProxy writes it.
    pub address: String,
    pub error: io::Error,
}

impl BindError {
    /// No interface of this machine has the address.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        is_absent(&self.error)
    }
}

/// Whether a missing local address will be added later, as a virtual IP is.
pub type Expected<'a> = &'a dyn Fn(IpAddr) -> bool;

/// The OS error text, without Rust's `(os error 98)`.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}

/// The network namespaces that server connections use, or that clients' PROXY headers may name.
pub fn namespaces(config: &Config) -> BTreeSet<&str> {
    let servers = config.proxies.iter().flat_map(|proxy| &proxy.servers);
    let mut names: BTreeSet<_> = servers.filter_map(|server| server.namespace.as_deref()).collect();
    if names.remove("*") {
        let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
        names.extend(binds.filter_map(|bind| bind.network.namespace.as_deref()));
        names.remove("*");
    }
    names
}

/// Opens the [`namespaces`]. Call it before `chroot`, and at each reload, because a name may then refer to another
/// namespace. One that can no longer be found stays as it was.
///
/// # Errors
/// A namespace does not exist.
pub fn keep_namespaces(config: &Config) -> Result<(), String> {
    let names = namespaces(config);
    let own = (!names.is_empty()).then_some(sys::netns::HOME);
    for name in names.into_iter().chain(own) {
        if let Err(error) = sys::netns::keep(name)
            && !sys::netns::is_kept(name)
        {
            return Err(format!("namespace '{name}': {error}"));
        }
    }
    Ok(())
}

/// Binds everything that the configuration listens on.
///
/// # Errors
/// All addresses that cannot be bound.
pub fn bind(config: &Config) -> Result<Listeners, Vec<BindError>> {
    bind_again(config, &Listeners::default(), &|_| false)
}

/// For `noreuseport`: the frontend addresses that already have a listener. Our own sockets always share their ports, so
/// that a reload and the next process can bind beside them.
pub fn addresses_in_use(config: &Config) -> Vec<BindError> {
    let try_alone = |address: &SocketAddr, bind: &Bind| {
        let socket = Socket::new(Domain::for_address(*address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(is_only_v6(bind))?;
        }
        if let Some(interface) = &bind.network.interface {
            bind_to_interface(&socket, interface)?;
        }
        socket.bind(&(*address).into())
    };
    let mut errors = Vec::new();
    for proxy in config.proxies.iter().filter(|proxy| !proxy.disabled) {
        for (bind, endpoint) in
            proxy.binds.iter().flat_map(|bind| bind.endpoints.iter().map(move |it| (bind, it)))
        {
            let Endpoint::Ip(at) = endpoint else { continue };
            let tried =
                sys::netns::within(bind.network.namespace.as_deref(), || try_alone(at, bind));
            if let Some(error) = tried.err().filter(|it| it.kind() == io::ErrorKind::AddrInUse) {
                errors.push(BindError { owner: owner(proxy), address: address(endpoint), error });
            }
        }
    }
    errors
}

/// The name of a proxy in messages about its sockets.
fn owner(proxy: &haproxy_cfg::model::Proxy) -> String {
    format!("{} {}", if proxy.kind.is_backend() { "proxy" } else { "frontend" }, proxy.name)
}

/// Like [`bind`], for a reload: open sockets are reused, with the options of their new lines. An `expected` address is
/// bound before the machine has it.
///
/// # Errors
/// All addresses that cannot be bound.
pub fn bind_again(
    config: &Config,
    before: &Listeners,
    expected: Expected<'_>,
) -> Result<Listeners, Vec<BindError>> {
    let mut left = before.clone();
    let mut bound = Listeners::default();
    let (mut kept, mut errors) = (Vec::new(), Vec::new());
    let mut files: Vec<(unix::TemporaryFile, String, &Endpoint)> = Vec::new();
    let api = config.global.api.iter().map(|bind| ("proxy GLOBAL".to_owned(), None, bind));
    let proxies = config.proxies.iter().filter(|proxy| !proxy.disabled);
    let proxies = proxies.flat_map(|proxy| {
        let owner = owner(proxy);
        proxy.binds.iter().map(move |bind| (owner.clone(), backlog(bind, proxy, config), bind))
    });
    let forwards = config.forwards.iter().flat_map(|forward| {
        forward.binds.iter().map(|bind| (format!("proxy {}", forward.name), None, bind))
    });
    let peers = config.peers.iter().filter(|section| section.is_active());
    let peers = peers.flat_map(|section| {
        section.binds.iter().map(|bind| (format!("proxy {}", section.name), None, bind))
    });
    for (owner, backlog, bind) in api.chain(proxies).chain(forwards).chain(peers) {
        for endpoint in &bind.endpoints {
            let open_new = || {
                let open = || open(bind, endpoint, backlog, expected);
                let opened = sys::netns::within(bind.network.namespace.as_deref(), open);
                opened.map(|(socket, file)| (Arc::new(OwnedFd::from(socket)), file))
            };
            let socket = match left.take(endpoint, &bind.network) {
                Some(listener) if is_reusable(&listener.socket, bind, endpoint) => {
                    kept.push((listener.clone(), bind, backlog));
                    Ok(listener.socket)
                }
                // Its directory may be gone or read-only, which must not fail the whole reload.
                Some(listener) if matches!(endpoint, Endpoint::Unix(_)) => {
                    let made = open_new().and_then(|(socket, file)| {
                        file.map_or(Ok(()), unix::TemporaryFile::install).map(|()| socket)
                    });
                    made.or_else(|error| {
                        log::warn!(
                            "{listener}: the socket file is missing and cannot be recreated: {error}"
                        );
                        Ok(listener.socket)
                    })
                }
                // An inherited socket can be taken only once. Further lines share it.
                None if let Endpoint::Descriptor(_) = endpoint
                    && let Some(first) = bound.iter().find(|it| it.endpoint == *endpoint) =>
                {
                    first.socket.try_clone().map(Arc::new)
                }
                _ => open_new().map(|(socket, file)| {
                    files.extend(file.map(|file| (file, owner.clone(), endpoint)));
                    socket
                }),
            };
            match socket {
                Ok(socket) => bound.push(Listener {
                    endpoint: endpoint.clone(),
                    network: bind.network.clone(),
                    socket,
                    permissions: Some(bind.permissions),
                }),
                Err(error) => {
                    errors.push(BindError {
                        owner: owner.clone(),
                        address: address(endpoint),
                        error,
                    });
                }
            }
        }
    }
    if !errors.is_empty() {
        // The next attempt could not open these again.
        let given = bound.0.into_iter().filter(|it| matches!(it.endpoint, Endpoint::Descriptor(_)));
        given.filter_map(|it| Arc::into_inner(it.socket)).for_each(sys::inherited::put_back);
        return Err(errors);
    }
    // Only now: they may replace the files of sockets that must keep serving if a bind fails.
    for (file, owner, endpoint) in files {
        let failed = |error| vec![BindError { owner, address: address(endpoint), error }];
        file.install().map_err(failed)?;
    }
    let fronts = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let fronts: HashSet<_> = fronts.map(std::ptr::from_ref).collect();
    for (listener, bind, backlog) in kept {
        // The worker has paused this socket. Only the worker knows whether the reload succeeds and resumes it.
        let is_paused = listener.permissions.is_some()
            && fronts.contains(&std::ptr::from_ref(bind))
            && SockRef::from(&listener).is_listener().is_ok_and(|listens| !listens);
        let queue = (!is_paused).then(|| queue(bind, backlog));
        if let Err(error) = adjust(&listener, bind, queue) {
            log::warn!("{listener}: cannot apply the new options: {error}");
        }
    }
    Ok(bound)
}

/// Whether an open socket matches its new line in what cannot be changed: its IP versions, MPTCP, and its file. A
/// socket that QUIC has used is fit only for QUIC.
fn is_reusable(socket: &OwnedFd, bind: &Bind, endpoint: &Endpoint) -> bool {
    let address = match endpoint {
        Endpoint::Datagram(_) if bind.quic.is_none() && is_set_for_quic(socket) => return false,
        Endpoint::Ip(address) if !has_protocol_of(socket, bind, *address) => return false,
        Endpoint::Ip(address) | Endpoint::Datagram(address) => address,
        Endpoint::Unix(path) => return unix::is_bound(path),
        Endpoint::Abstract(_) | Endpoint::Descriptor(_) => return true,
    };
    let is_v6_wildcard = address.is_ipv6() && address.ip().is_unspecified();
    let is_same = || Ok(SockRef::from(socket).only_v6()? == is_only_v6(bind));
    !is_v6_wildcard
        || sys::netns::within(bind.network.namespace.as_deref(), is_same).unwrap_or(false)
}

/// Whether the socket uses MPTCP exactly if a new one for this line would.
fn has_protocol_of(socket: &OwnedFd, bind: &Bind, address: SocketAddr) -> bool {
    let is_multipath =
        |socket: &Socket| socket.protocol().is_ok_and(|it| it == Some(Protocol::MPTCP));
    let is_new_multipath = || tcp_socket(address, true).map(|new| is_multipath(&new));
    let is_wanted = bind.multipath.contains(&address)
        && sys::netns::within(bind.network.namespace.as_deref(), is_new_multipath).unwrap_or(false);
    is_multipath(&SockRef::from(socket)) == is_wanted
}

/// quinn enables GRO and more control messages on its socket, and disables fragmentation.
fn is_set_for_quic(socket: &OwnedFd) -> bool {
    getsockopt(socket, sockopt::UdpGroSegment).unwrap_or(false)
}

/// Without `v6only` and `v4v6`, `net.ipv6.bindv6only` decides. A new socket shows its value.
fn is_only_v6(bind: &Bind) -> bool {
    let usual = || Socket::new(Domain::IPV6, Type::STREAM, None)?.only_v6();
    bind.v6_only.unwrap_or_else(|| usual().unwrap_or(false))
}

/// Applies `interface`, so that only clients on that interface are accepted. As in HAProxy, a missing interface (a VLAN
/// that comes later) is not fatal. A reload tries again.
fn bind_device(socket: &Socket, bind: &Bind, endpoint: &Endpoint) {
    let Some(interface) = &bind.network.interface else { return };
    if let Err(error) = bind_to_interface(socket, interface) {
        let address = address(endpoint);
        log::warn!(
            "{address}: cannot bind to interface '{interface}' ({error}): listening on all \
             interfaces until a reload finds it"
        );
    }
}

/// Without `CAP_NET_RAW` the kernel binds a socket to a device once, and refuses to do it again.
fn bind_to_interface(socket: &Socket, interface: &str) -> io::Result<()> {
    match socket.device() {
        Ok(Some(device)) if device == interface.as_bytes() => Ok(()),
        _ => socket.bind_device(Some(interface.as_bytes())),
    }
}

/// Applies `mss`. As in HAProxy, a value that the kernel refuses has no effect.
fn set_mss(socket: &Socket, bind: &Bind, endpoint: &Endpoint) {
    let Some(mss) = bind.mss.filter(|&mss| mss > 0) else { return };
    if let Err(error) = socket.set_tcp_mss(mss as u32) {
        log::warn!("{}: cannot set MSS to {mss}: {error}", address(endpoint));
    }
}

/// Applies `cc`, or without it the system's algorithm, which a new socket shows.
fn choose_congestion(socket: &Socket, bind: &Bind, address: SocketAddr) {
    let name = |socket: &Socket| {
        let padded = socket.tcp_congestion().ok()?;
        padded.split(|&byte| byte == 0).next().map(<[u8]>::to_vec)
    };
    let usual = || name(&tcp_socket(address, false).ok()?);
    if let Some(wanted) = bind.congestion.clone().map(String::into_bytes).or_else(usual)
        && name(socket).as_ref() != Some(&wanted)
        && let Err(error) = set_congestion(&SockRef::from(socket), &wanted)
    {
        log::warn!("{address}: {error}");
    }
}

/// Applies `tcp-ss`. Not every kind of socket has the option, so only a line that enables it can fail.
fn set_save_syn(socket: &Socket, bind: &Bind) -> io::Result<()> {
    let result = sys::accept::save_syn(socket, bind.save_syn);
    if bind.save_syn == 0 { Ok(()) } else { result }
}

/// Gives an open socket the options of its new line. With a `queue` it listens.
fn adjust(listener: &Listener, bind: &Bind, queue: Option<i32>) -> io::Result<()> {
    let (socket, endpoint) = (SockRef::from(listener), &listener.endpoint);
    if matches!(endpoint, Endpoint::Ip(_) | Endpoint::Datagram(_)) {
        bind_device(&socket, bind, endpoint);
    }
    match endpoint {
        Endpoint::Ip(address) => {
            // An MPTCP socket has neither option.
            if socket.protocol()? != Some(Protocol::MPTCP) {
                if bind.mss.is_none_or(|mss| mss <= 0) {
                    socket.set_tcp_mss(0)?;
                }
                socket.set_tcp_user_timeout(bind.user_timeout)?;
            }
            set_mss(&socket, bind, endpoint);
            choose_congestion(&socket, bind, *address);
            set_save_syn(&socket, bind)?;
            set_transparent(&socket, *address, bind.transparent)?;
            queue.map_or(Ok(()), |queue| sys::accept::listen_again(&socket, queue))
        }
        Endpoint::Datagram(address) => {
            allow_draining_source(&socket, *address)?;
            set_transparent(&socket, *address, bind.transparent)
        }
        Endpoint::Unix(_) => listener.change_permissions(bind.permissions),
        Endpoint::Abstract(_) | Endpoint::Descriptor(_) => Ok(()),
    }
}

/// Lets a bound UDP socket respond from an IPv6 address that is on no interface. A draining node has only a route for it.
fn allow_draining_source(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    if address.is_ipv6() { socket.set_freebind_v6(true) } else { Ok(()) }
}

/// Applies `transparent`: the socket accepts connections to addresses that this machine does not have. Without the
/// privilege it can only be bound to them.
fn set_transparent(socket: &Socket, address: SocketAddr, on: bool) -> io::Result<()> {
    let set = match address {
        SocketAddr::V4(_) => socket.set_ip_transparent_v4(on),
        SocketAddr::V6(_) => socket.set_ip_transparent_v6(on),
    };
    match (set, address) {
        (Err(_), _) if !on => Ok(()),
        (Err(_), SocketAddr::V4(_)) => socket.set_freebind_v4(true),
        (Err(_), SocketAddr::V6(_)) => socket.set_freebind_v6(true),
        (Ok(()), _) => Ok(()),
    }
}

/// The backlog of a line that has no `backlog` of its own: the frontend's, or else its `maxconn`. A client that aborts
/// in the queue is not noticed and is still served later, so behind a long queue new clients abort too.
pub fn backlog(bind: &Bind, front: &Proxy, config: &Config) -> Option<u32> {
    // The creator of an inherited socket may queue clients there while we start.
    let is_ours = !bind.endpoints.iter().any(|it| matches!(it, Endpoint::Descriptor(_)));
    let maxconn = bind.maxconn.or(front.maxconn).or(config.global.maxconn);
    front.backlog.or(maxconn.filter(|limit| *limit > 0 && is_ours))
}

/// The length of the accept queue. If the configuration sets none, `net.core.somaxconn` decides, which large sites
/// raise.
pub fn queue(bind: &Bind, backlog: Option<u32>) -> i32 {
    bind.backlog.or(backlog).and_then(|it| i32::try_from(it).ok()).unwrap_or(i32::MAX)
}

impl Listeners {
    /// The same sockets, with the descriptors that `before` has for them. The master passes all sockets again with each
    /// configuration.
    #[must_use]
    pub fn as_known(self, before: &Self) -> Self {
        if !self.not_in(before).contains(&true) {
            return self;
        }
        let inode = |listener: &Listener| fstat(&listener.socket).ok().map(|it| it.st_ino);
        // Lines that name the same `fd@` have one descriptor each.
        let mut known = HashMap::<_, VecDeque<_>>::new();
        for (inode, listener) in before.0.iter().filter_map(|it| Some((inode(it)?, it))) {
            known.entry(inode).or_default().push_back(&listener.socket);
        }
        let mut same = |listener: &Listener| known.get_mut(&inode(listener)?)?.pop_front();
        let listeners = self.0.into_iter().map(|listener| match same(&listener) {
            Some(socket) => Listener { socket: Arc::clone(socket), ..listener },
            None => listener,
        });
        Self(listeners.collect())
    }

    /// Rolls back a reload: Unix socket files get the permissions of the lines `before` it again.
    pub fn restore_permissions(&self, before: &Self) {
        let wanted: HashMap<_, _> =
            before.iter().filter_map(|it| Some((&it.endpoint, it.permissions?))).collect();
        for listener in self.iter() {
            if let Some(wanted) = wanted.get(&listener.endpoint)
                && let Err(error) = listener.change_permissions(*wanted)
            {
                log::warn!("{listener}: cannot restore the previous permissions: {error}");
            }
        }
    }

    /// For each socket, whether `other` lacks it.
    pub fn not_in(&self, other: &Self) -> Vec<bool> {
        let other: HashSet<_> = other.iter().map(|it| Arc::as_ptr(&it.socket)).collect();
        self.iter().map(|it| !other.contains(&Arc::as_ptr(&it.socket))).collect()
    }

    /// Addresses that have several sockets.
    pub fn repeated(&self) -> impl Iterator<Item = &Endpoint> {
        let mut seen = HashSet::new();
        self.iter().map(|it| &it.endpoint).filter(move |it| !seen.insert(*it))
    }

    /// Removes and returns the socket of an address. Fast if called in list order, as a reload usually does.
    pub fn take(&mut self, endpoint: &Endpoint, network: &Network) -> Option<Listener> {
        let same = |it: &Listener| it.endpoint == *endpoint && it.network == *network;
        self.0.iter().position(same).and_then(|at| self.0.swap_remove_front(at))
    }

    /// The sockets of a frontend, with their lines. Sockets with the same address are assigned to lines in order.
    pub fn of<'a>(&self, front: &Proxy, config: &'a Config) -> Vec<(Listener, &'a Bind)> {
        let alike = self.iter().filter(|it| front.binds.iter().any(|bind| it.belongs_to(bind)));
        let (mut left, mut own) = (Self(alike.cloned().collect()), Vec::new());
        for proxy in config.proxies.iter().filter(|proxy| !proxy.disabled) {
            if left.0.is_empty() {
                break;
            }
            for bind in &proxy.binds {
                let taken = bind.endpoints.iter().filter_map(|it| left.take(it, &bind.network));
                own.extend(taken.filter(|_| proxy.name == front.name).map(|it| (it, bind)));
            }
        }
        own
    }

    /// Removes the sockets of a frontend, or moves them to the end if they `stay`. Other frontends with the same
    /// address keep theirs.
    pub fn set_aside(&mut self, front: &Proxy, config: &Config, stay: bool) {
        let own: HashSet<_> =
            self.of(front, config).iter().map(|(it, _)| Arc::as_ptr(&it.socket)).collect();
        let is_own = |it: &Listener| own.contains(&Arc::as_ptr(&it.socket));
        self.0.retain(|it| stay || !is_own(it));
        self.0.make_contiguous().sort_by_key(is_own);
    }

    /// Adds a listener.
    pub fn push(&mut self, listener: Listener) {
        self.0.push_back(listener);
    }

    /// Adds a socket that another process or a supervisor has bound.
    pub fn add(&mut self, endpoint: Endpoint, network: Network, socket: OwnedFd) {
        self.push(Listener { endpoint, network, socket: Arc::new(socket), permissions: None });
    }

    /// Iterates over the listeners.
    pub fn iter(&self) -> impl Iterator<Item = &Listener> {
        self.0.iter()
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Whether an inherited socket is a datagram socket.
pub fn takes_datagrams(socket: &OwnedFd) -> bool {
    SockRef::from(socket).r#type().is_ok_and(|it| it == Type::DGRAM)
}

/// An address as HAProxy writes it: `0.0.0.0:80`, `:::80`, `/run/x.sock`, `abns@x`, `fd@3`.
pub fn address(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Ip(address) | Endpoint::Datagram(address) => {
            format!("{}:{}", address.ip(), address.port())
        }
        Endpoint::Unix(path) => path.display().to_string(),
        Endpoint::Abstract(name) => {
            format!("abns@{}", String::from_utf8_lossy(name).trim_end_matches('\0'))
        }
        Endpoint::Descriptor(number) => format!("fd@{number}"),
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&address(&self.endpoint))
    }
}

/// A new socket, and its file if it has one.
fn open(
    bind: &Bind,
    endpoint: &Endpoint,
    backlog: Option<u32>,
    expected: Expected<'_>,
) -> io::Result<(Socket, Option<unix::TemporaryFile>)> {
    let backlog = queue(bind, backlog);
    match endpoint {
        Endpoint::Ip(address) | Endpoint::Datagram(address) => {
            let domain = Domain::for_address(*address);
            let is_datagram = matches!(endpoint, Endpoint::Datagram(_));
            let socket = match is_datagram {
                true => Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?,
                false => tcp_socket(*address, bind.multipath.contains(address))?,
            };
            // On a UDP socket, this option would let any user share the address and steal datagrams.
            socket.set_reuse_address(!is_datagram)?;
            socket.set_reuse_port(true)?;
            if address.is_ipv6() {
                socket.set_only_v6(is_only_v6(bind))?;
            }
            if bind.transparent {
                set_transparent(&socket, *address, true)?;
            }
            bind_device(&socket, bind, endpoint);
            if !is_datagram {
                set_mss(&socket, bind, endpoint);
                choose_congestion(&socket, bind, *address);
                set_save_syn(&socket, bind)?;
                if bind.user_timeout.is_some() {
                    socket.set_tcp_user_timeout(bind.user_timeout)?;
                }
            }
            if is_datagram && address.ip().is_unspecified() {
                enable_packet_info(&socket, *address)?;
            }
            match socket.bind(&(*address).into()) {
                Err(error) if is_absent(&error) => {
                    let ip = address.ip();
                    if !expected(ip) {
                        if !(ip.is_ipv6() && is_assigned(ip)) {
                            return Err(error);
                        }
                        log::warn!(
                            "{ip} is tentative: listening on it anyway. Clients cannot connect \
                             while its link is down, or if `ip address` shows `dadfailed`"
                        );
                    }
                    match address {
                        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
                        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
                    }
                    socket.bind(&(*address).into())?;
                }
                bound => bound?,
            }
            if is_datagram {
                allow_draining_source(&socket, *address)?;
                sys::accept::set_send_buffer(&socket, SHARED_SEND_BUFFER)?;
                socket.set_nonblocking(true)?;
                return Ok((socket, None));
            }
            Ok((listening(socket, backlog)?, None))
        }
        Endpoint::Unix(path) => {
            unix::open(bind, path, backlog).map(|(socket, file)| (socket, Some(file)))
        }
        Endpoint::Abstract(name) => {
            let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
            let mut path = vec![0];
            path.extend_from_slice(name);
            socket.bind(&SockAddr::unix(os(&path))?)?;
            Ok((listening(socket, backlog)?, None))
        }
        Endpoint::Descriptor(number) => {
            let socket = Socket::from(sys::inherited::take(*number)?);
            socket.set_nonblocking(true)?;
            Ok((socket, None))
        }
    }
}

fn is_absent(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrNotAvailable
}

/// Whether an interface has this IPv6 address. The kernel refuses to bind to it until duplicate address detection ends,
/// which at boot takes longer than systemd's five attempts.
fn is_assigned(address: IpAddr) -> bool {
    assigned().is_some_and(|mut all| all.any(|it| it == address))
}

/// The addresses of all interfaces.
pub fn assigned() -> Option<impl Iterator<Item = IpAddr>> {
    let all = nix::ifaddrs::getifaddrs().ok()?.filter_map(|it| it.address);
    Some(all.filter_map(|it| match it.as_sockaddr_in() {
        Some(v4) => Some(v4.ip().into()),
        None => Some(it.as_sockaddr_in6()?.ip().into()),
    }))
}

fn listening(socket: Socket, backlog: i32) -> io::Result<Socket> {
    socket.set_nonblocking(true)?;
    socket.listen(backlog)?;
    Ok(socket)
}

fn os(bytes: &[u8]) -> &std::ffi::OsStr {
    std::os::unix::ffi::OsStrExt::from_bytes(bytes)
}

/// Retries until a listening socket is registered with this thread's event loop. A shortage of descriptors or memory
/// passes, and clients wait in the kernel's queue meanwhile.
pub async fn retry_until_listening<T>(
    endpoint: &Endpoint,
    attempt: impl Fn() -> io::Result<T>,
) -> T {
    const PAUSE: Duration = Duration::from_millis(100);
    let mut is_logged = false;
    loop {
        match attempt() {
            Ok(registered) => return registered,
            Err(_) if is_logged => {}
            Err(error) => log::error!("cannot listen on {} yet: {error}", address(endpoint)),
        }
        is_logged = true;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes the kernel report the destination address of each datagram. Must be called before any can arrive.
fn enable_packet_info(socket: &Socket, own: SocketAddr) -> io::Result<()> {
    if own.is_ipv6() {
        setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    } else {
        setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::path::PathBuf;

    use haproxy_cfg::{Memory, Options};

    use super::*;

    fn config(text: &str) -> Config {
        let path = PathBuf::from("haproxy.cfg");
        let files = Memory::new().with(&path, text.as_bytes());
        haproxy_cfg::load(&[path], &Options::default(), &files).config.unwrap()
    }

    #[test]
    fn a_reload_listens_on_the_ip_versions_that_its_line_names() {
        let free = TcpListener::bind("[::]:0").unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        let config = |options: &str| config(&format!("listen a\n bind :::{port} {options}\n"));
        let again = |options: &str, before: &Listeners| {
            bind_again(&config(options), before, &|_| false).unwrap()
        };
        let first = bind(&config("v6only")).unwrap();
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
        let second = again("v4v6", &first);
        drop(first);
        assert!(TcpStream::connect(("127.0.0.1", port)).is_ok());
        // Otherwise the socket, where clients may be waiting, is kept and gets the new options.
        let third = again("v4v6 backlog 7 mss 1000", &second);
        assert_eq!(third.not_in(&second), [false]);
    }

    #[test]
    fn socket_files_are_replaced_only_if_all_addresses_can_be_bound() {
        let folder = tempfile::tempdir().unwrap();
        let line = |name: &str| format!(" bind {}\n", folder.path().join(name).display());
        let with = |other: &str| bind(&config(&format!("listen a\n{}{other}", line("s"))));
        let is_listening = || tests::unix::is_bound(&folder.path().join("s"));
        let first = with("").unwrap();
        assert!(with(&line("missing/s")).is_err());
        assert!(is_listening());
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
        let _twice = with(&line("s")).unwrap();
        drop(first);
        assert!(is_listening());
    }

    #[test]
    fn rebinding_to_the_same_interface_needs_no_privileges() {
        // A thread has capabilities of its own.
        let thread = std::thread::spawn(|| {
            sys::caps::keep_only(&[]).unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            for _ in 0..2 {
                bind_to_interface(&SockRef::from(&listener), "lo").unwrap();
            }
            assert!(bind_to_interface(&SockRef::from(&listener), "other").is_err());
        });
        thread.join().unwrap();
    }
}
