//! The address that a probe connects to, and its local side.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A probe's target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The service. In a configuration an unspecified address and port 0 stand for those of the
    /// server that is checked: see [`Self::complete`].
    pub to: SocketAddr,
    /// Our address.
    pub bind_address: Option<IpAddr>,
    /// Our port.
    pub bind_port: Option<u16>,
    /// The interface (SO_BINDTODEVICE).
    pub interface: Option<Box<str>>,
    /// The firewall mark (SO_MARK).
    pub mark: Option<u32>,
    /// For connecting, and for each answer.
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

    /// The server that is checked, on this port, or on its own if this is 0.
    pub fn of_server(port: u16) -> Self {
        Self::new((Ipv4Addr::UNSPECIFIED, port).into())
    }

    /// Fills in the address and port of the checked server where the configuration has none. An
    /// address of ours of the other family is left out, as in Keepalived: nothing could be sent. So is a
    /// port of ours without an address.
    pub fn complete(&mut self, server: SocketAddr) {
        if self.to.ip().is_unspecified() {
            self.to.set_ip(server.ip());
        }
        if self.to.port() == 0 {
            self.to.set_port(server.port());
        }
        self.bind_address = self.bind_address.filter(|ours| ours.is_ipv4() == self.to.is_ipv4());
        self.bind_port = self.bind_address.and(self.bind_port);
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to.fmt(f)
    }
}
