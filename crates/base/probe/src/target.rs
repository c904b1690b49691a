//! The address that a probe connects to, and its local side.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The service. In a configuration an unspecified address and port 0 stand for those of the
    /// server that is checked: see [`Self::complete`].
    pub to: SocketAddr,
    /// The source address.
    pub bind_address: Option<IpAddr>,
    /// The source port.
    pub bind_port: Option<u16>,
    /// The interface (SO_BINDTODEVICE).
    pub interface: Option<Box<str>>,
    /// The firewall mark (SO_MARK).
    pub mark: Option<u32>,
    /// For connecting, and for each response.
    pub timeout: Duration,
}

impl Target {
    /// A target without local settings and with a timeout of 5 s.
    pub fn new(to: SocketAddr) -> Self {
        Self {
            to,
            bind_address: None,
            bind_port: None,
            interface: None,
            mark: None,
            timeout: Duration::from_secs(5),
        }
    }

    /// A target for the checked server on this port; 0 selects the server's own port.
    pub fn of_server(port: u16) -> Self {
        Self::new((Ipv4Addr::UNSPECIFIED, port).into())
    }

    /// Fills in the address and port of the checked server where the configuration has none. As in Keepalived, a source
    /// address of the other family is ignored, and so is a source port without an address.
    pub fn complete(&mut self, server: SocketAddr) {
        if self.to.ip().is_unspecified() {
            self.to.set_ip(server.ip());
        }
        if self.to.port() == 0 {
            self.to.set_port(server.port());
        }
        self.bind_address = self.bind_address.filter(|local| local.is_ipv4() == self.to.is_ipv4());
        self.bind_port = self.bind_address.and(self.bind_port);
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to.fmt(f)
    }
}
