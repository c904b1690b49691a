//! Internal tunnels, which connect two proxies of one configuration. A backend in `mode tcp` may lead to one of our
//! frontends, as in routing by SNI, and a server may be one of our frontends in `mode tcp`.

use std::collections::HashSet;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};

use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::{Host, Port};
use sample::inputs::Connection;

use super::view::is_local;
use super::{Generation, ProxyState, ServerState};

/// Where a tunnel ends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TunnelEnd {
    /// An address and a port. `None`: it depends on the client's destination.
    Ip(Option<IpAddr>, Option<u16>),
    /// A Unix socket without its directory: with `chroot`, `server` and `bind` have different paths to it.
    File(OsString),
    /// A name in the abstract namespace.
    Abstract(Vec<u8>),
}

impl TunnelEnd {
    fn of(server: &ServerState) -> Option<Self> {
        let (line, now) = (&server.config.address, server.address());
        let ip = match (&line.host, now) {
            (Host::Unix(path), _) => return Some(Self::File(path.file_name()?.to_owned())),
            (Host::Abstract(name), _) => return Some(Self::Abstract(name.clone())),
            (_, Some(now)) => Some(now.ip()),
            (Host::Ip(ip), None) => Some(*ip),
            (Host::OriginalDestination, None) => None,
            (Host::Name(..), None) => return None,
        };
        let port = match line.port {
            Port::Fixed(port) => Some(now.map_or(port, |now| now.port())),
            Port::Offset(_) => None,
        };
        Some(Self::Ip(ip.filter(|ip| !ip.is_unspecified()), port))
    }

    fn all(generation: &Generation) -> HashSet<Self> {
        let proxies = generation.proxies.iter().filter(|proxy| proxy.config.mode == Mode::Tcp);
        proxies.flat_map(|proxy| &proxy.servers).filter_map(|server| Self::of(server)).collect()
    }

    /// All tunnel ends that match this address.
    fn at(address: SocketAddr) -> [Self; 3] {
        let (ip, port) = (Some(address.ip().to_canonical()), Some(address.port()));
        [Self::Ip(ip, port), Self::Ip(None, port), Self::Ip(ip, None)]
    }
}

/// The listeners of frontends in `mode tcp`. A port without an address covers all local addresses.
pub(crate) struct TcpListeners(HashSet<TunnelEnd>);

impl TcpListeners {
    pub(crate) fn of(generation: &Generation) -> Self {
        let proxies = generation.proxies.iter().filter(|proxy| proxy.config.mode == Mode::Tcp);
        let ends = proxies.flat_map(|proxy| &proxy.listeners).filter_map(|it| match &it.endpoint {
            Endpoint::Ip(address) => {
                let ip = Some(address.ip()).filter(|ip| !ip.is_unspecified());
                Some(TunnelEnd::Ip(ip, Some(address.port())))
            }
            Endpoint::Abstract(name) => Some(TunnelEnd::Abstract(name.clone())),
            Endpoint::Unix(path) => Some(TunnelEnd::File(path.file_name()?.to_owned())),
            Endpoint::Descriptor(_) | Endpoint::Datagram(_) => None,
        });
        Self(ends.collect())
    }

    /// Whether connections to this server may be internal tunnels, which use their old configuration as long as they
    /// stay open.
    pub(crate) fn may_include(&self, server: &ServerState) -> bool {
        match TunnelEnd::of(server) {
            Some(TunnelEnd::Ip(Some(ip), port)) => {
                let listens = |ip| self.0.contains(&TunnelEnd::Ip(ip, port));
                listens(Some(ip)) || listens(None) && is_local(SocketAddr::new(ip, 0))
            }
            Some(TunnelEnd::Ip(None, port)) => {
                self.0.iter().any(|it| matches!(it, TunnelEnd::Ip(_, own) if *own == port))
            }
            Some(end) => self.0.contains(&end),
            None => false,
        }
    }
}

impl Generation {
    /// Whether this client may have come through an internal tunnel. The tunnel uses its old configuration as long as
    /// the connection stays open: new bans and routes would not apply, and `hard-stop-after` would close it in the
    /// middle of a request.
    pub(crate) fn is_own_tunnel(&self, front: &ProxyState, client: &Connection) -> bool {
        let ends = self.tunnel_ends.get_or_init(|| TunnelEnd::all(self));
        let socket = front.listeners.iter().find(|it| it.id == client.listener);
        match socket.map(|it| &it.endpoint) {
            Some(Endpoint::Unix(path)) => {
                path.file_name().is_some_and(|it| ends.contains(&TunnelEnd::File(it.to_owned())))
            }
            Some(Endpoint::Abstract(name)) => ends.contains(&TunnelEnd::Abstract(name.clone())),
            Some(Endpoint::Ip(_) | Endpoint::Descriptor(_)) => {
                let (_, destination) = client.ends();
                destination.into_iter().flat_map(TunnelEnd::at).any(|end| ends.contains(&end))
            }
            Some(Endpoint::Datagram(_)) | None => false,
        }
    }
}
