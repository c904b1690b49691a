//! The resolved settings of a `peers` section, and whether a reload changes them.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;
use std::sync::Arc;

use ::peers::Shared;
use haproxy_cfg::model::bind::{Endpoint, ServerTls};
use haproxy_cfg::model::section::Peers as Settings;
use haproxy_cfg::model::server::{ClientTls, Host, Port, Server, Source};
use proxy_core::pool::spec::ConnectAddress;
use proxy_core::upstream::spec::header_without_client;
use proxy_transport::listen::{Listener, Listeners};
use proxy_transport::tls;
use socket2::SockRef;

/// The resolved settings of a section.
pub(super) struct Plan {
    pub(super) name: String,
    pub(super) local_name: Arc<str>,
    pub(super) tables: Arc<[Shared]>,
    pub(super) peers: Vec<Peer>,
    /// The listening sockets; empty once the section stops accepting.
    pub(super) bound_sockets: RefCell<Vec<Rc<BoundSocket>>>,
    /// Where this process can be reached.
    pub(super) local_address: Option<ConnectAddress>,
}

/// A configured peer.
pub(super) struct Peer {
    pub(super) name: Arc<str>,
    /// `None`: it is this process, or `disabled`.
    pub(super) address: Option<ConnectAddress>,
    pub(super) options: ConnectOptions,
    /// Built from [`ConnectOptions::tls`].
    pub(super) tls: Option<Arc<tls::Connector>>,
}

/// How to connect to a peer. Nothing else is kept of its line, so whatever is used is also compared on reload.
#[derive(PartialEq)]
pub(super) struct ConnectOptions {
    pub(super) source: Option<Source>,
    /// The PROXY header of `send-proxy`, or empty.
    pub(super) header: Vec<u8>,
    pub(super) tls: Option<Box<ClientTls>>,
}

/// A socket that accepts peers.
pub(super) struct BoundSocket {
    pub(super) listener: Listener,
    pub(super) tls: Option<Arc<tls::Acceptor>>,
    /// The settings that `tls` was built from.
    settings: Option<Box<ServerTls>>,
}

impl BoundSocket {
    /// The address at which this machine reaches the socket.
    fn local_address(&self) -> Option<ConnectAddress> {
        match &self.listener.endpoint {
            Endpoint::Unix(path) => return ConnectAddress::unix(&Host::Unix(path.clone())),
            Endpoint::Abstract(name) => return ConnectAddress::unix(&Host::Abstract(name.clone())),
            _ => {}
        }
        let mut address = SockRef::from(&self.listener.socket).local_addr().ok()?.as_socket()?;
        match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        Some(ConnectAddress::Ip(address))
    }
}

impl Plan {
    /// # Errors
    /// A certificate is unusable, or a `bind` line has no listener.
    pub(super) fn new(
        settings: &Settings,
        tables: Arc<[Shared]>,
        listeners: &mut Listeners,
    ) -> Result<Self, String> {
        let local = settings.local.ok_or("this process is not one of its peers")?;
        let mut bound_sockets = Vec::new();
        for bind in &settings.binds {
            let tls =
                bind.tls.as_ref().map(|tls| tls::Acceptor::new(tls)).transpose()?.map(Arc::new);
            for endpoint in &bind.endpoints {
                let listener = listeners.take(endpoint, &bind.network);
                let listener = listener.ok_or("no listener for other peers")?;
                bound_sockets.push(Rc::new(BoundSocket {
                    listener,
                    tls: tls.clone(),
                    settings: bind.tls.clone(),
                }));
            }
        }
        let mut peers = Vec::new();
        let local_name = Arc::clone(&settings.peers[local].name);
        for server in &settings.peers {
            let tls = server.tls.as_ref().filter(|tls| tls.traffic);
            let tls = tls.map(|tls| tls::new_connector(tls)).transpose();
            let tls = tls.map_err(|error| format!("peer {}: {error}", server.name))?;
            let is_remote = server.name != local_name && !server.disabled;
            let header = server.send_proxy.as_ref().map(header_without_client).unwrap_or_default();
            peers.push(Peer {
                name: Arc::clone(&server.name),
                address: address(server).filter(|_| is_remote),
                options: ConnectOptions {
                    source: server.source.clone(),
                    header,
                    tls: server.tls.clone(),
                },
                tls,
            });
        }
        let local_address = bound_sockets.first().and_then(|bound| bound.local_address());
        let bound_sockets = RefCell::new(bound_sockets);
        Ok(Self {
            name: settings.name.clone(),
            local_name,
            tables,
            peers,
            bound_sockets,
            local_address,
        })
    }

    /// Whether both plans are equivalent, so that established connections may stay.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        fn peer_key(Peer { name, address, options, tls: _ }: &Peer) -> impl PartialEq {
            (name, address, options)
        }
        fn socket_key(bound: &Rc<BoundSocket>) -> impl PartialEq {
            let BoundSocket { listener, settings, tls: _ } = &**bound;
            (Arc::as_ptr(&listener.socket), settings)
        }
        // The name selects which plans are compared, and `local_address` follows from the sockets.
        let Self { local_name, tables, peers, bound_sockets, name: _, local_address: _ } = self;
        let sockets = [bound_sockets.borrow(), other.bound_sockets.borrow()];
        *local_name == other.local_name
            && same_tables(tables, &other.tables)
            && peers.iter().map(peer_key).eq(other.peers.iter().map(peer_key))
            && sockets[0].iter().map(socket_key).eq(sockets[1].iter().map(socket_key))
    }
}

/// Both are the same tables, in the same order.
fn same_tables(one: &[Shared], two: &[Shared]) -> bool {
    one.len() == two.len() && one.iter().zip(two).all(|(one, two)| same_table(one, two))
}

pub(super) fn same_table(one: &Shared, two: &Shared) -> bool {
    let target = |it: &Shared| it.write_to.as_ref().map(Arc::as_ptr);
    Arc::ptr_eq(&one.table, &two.table) && one.name == two.name && target(one) == target(two)
}

fn address(server: &Server) -> Option<ConnectAddress> {
    let ip = match server.address.host {
        Host::Ip(ip) => ip,
        Host::Name(_, ip) => ip?,
        _ => return ConnectAddress::unix(&server.address.host),
    };
    match server.address.port {
        Port::Fixed(port) => Some(ConnectAddress::Ip((ip, port).into())),
        Port::Offset(_) => None,
    }
}
