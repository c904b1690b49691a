//! The ports that questions by UDP come from. A new one for each question would fill the tables of firewalls; one for all
//! would make answers easy to forge. So each name has its own for a while. It is open only while an answer is awaited.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use hickory_resolver::proto::rr::Name;
use proxy_io::reserve::is_exhausted;

/// After this time all names get new ports.
const LIFE: Duration = Duration::from_secs(60);

/// The ports for one name server. The kernel has chosen them at random.
pub(super) struct Ports {
    by_name: HashMap<Name, u16>,
    since: Instant,
}

impl Ports {
    pub(super) fn new() -> Self {
        Self { by_name: HashMap::new(), since: Instant::now() }
    }

    /// A socket for a question about this name. If its port is in use just now, any other will do.
    pub(super) fn open(&mut self, name: &Name, to: SocketAddr) -> io::Result<UdpSocket> {
        if self.since.elapsed() >= LIFE {
            *self = Self::new();
        }
        let known = self.by_name.get(name).and_then(|port| connected(*port, to).ok());
        let socket = known.map_or_else(|| connected(0, to), Ok)?;
        let port = socket.local_addr()?.port();
        self.by_name.entry(name.clone()).or_insert(port);
        Ok(socket)
    }

    pub(super) fn knows(&self, name: &Name) -> bool {
        self.by_name.contains_key(name)
    }

    /// The next question about this name gets a new port.
    pub(super) fn forget(&mut self, name: &Name) {
        self.by_name.remove(name);
    }
}

/// A socket with this port; 0: with any.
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

/// We have no descriptor, memory or port left for a socket. Clients of `do-resolve` may hold all ports.
pub(super) fn is_shortage(error: &io::Error) -> bool {
    is_exhausted(error) || error.kind() == io::ErrorKind::AddrInUse
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_no_obstacle_and_old_ones_are_forgotten() {
        let (mut ports, name) = (Ports::new(), Name::root());
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, 53));
        let first = ports.open(&name, to).expect("a socket");
        let port = first.local_addr().expect("an address").port();
        ports.open(&name, to).expect("a socket");
        assert_eq!(ports.by_name[&name], port);
        ports.since -= LIFE;
        ports.open(&name, to).expect("a socket");
        assert_ne!(ports.by_name[&name], port);
    }
}
