//! Source ports of UDP queries. A new port per query would fill firewall state tables; a single port would make
//! responses easy to forge. So each name has its own port for a while, open only while a response is awaited.
//! Queries for other names that start meanwhile share the socket.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use hickory_resolver::proto::rr::Name;
use proxy_io::reserve::is_exhausted;

/// After this time all names get new ports.
const PORT_LIFETIME: Duration = Duration::from_secs(60);

/// The source ports for one name server, chosen at random by the kernel.
pub(super) struct Ports {
    by_name: HashMap<Name, u16>,
    since: Instant,
}

impl Ports {
    pub(super) fn new() -> Self {
        Self { by_name: HashMap::new(), since: Instant::now() }
    }

    /// Opens a socket for a query for this name. If the name's port is in use, any other is taken.
    pub(super) fn open(&mut self, name: &Name, to: SocketAddr) -> io::Result<UdpSocket> {
        if self.since.elapsed() >= PORT_LIFETIME {
            *self = Self::new();
        }
        let known = self.by_name.get(name).and_then(|port| connected(*port, to).ok());
        let socket = known.map_or_else(|| connected(0, to), Ok)?;
        let port = socket.local_addr()?.port();
        self.by_name.entry(name.clone()).or_insert(port);
        Ok(socket)
    }

    pub(super) fn has_port(&self, name: &Name) -> bool {
        self.by_name.contains_key(name)
    }

    /// Makes the next query for this name use a new port.
    pub(super) fn forget(&mut self, name: &Name) {
        self.by_name.remove(name);
    }
}

/// A connected socket bound to this port, or to any port if it is 0.
pub(super) fn connected(port: u16, to: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, port))?;
    socket.connect(to)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Whether the error is a lack of descriptors, memory or ports. Clients of `do-resolve` may hold all ports.
pub(super) fn is_shortage(error: &io::Error) -> bool {
    is_exhausted(error) || error.kind() == io::ErrorKind::AddrInUse
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_port_is_skipped_and_old_ports_expire() {
        let (mut ports, name) = (Ports::new(), Name::root());
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, 53));
        let first = ports.open(&name, to).expect("a socket");
        let port = first.local_addr().expect("an address").port();
        ports.open(&name, to).expect("a socket");
        assert_eq!(ports.by_name[&name], port);
        ports.since -= PORT_LIFETIME;
        ports.open(&name, to).expect("a socket");
        assert_ne!(ports.by_name[&name], port);
    }
}
