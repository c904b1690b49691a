//! Identifiers of virtual and real servers that are stable over reloads and restarts, and their
//! names in logs and FIFO lines.

use std::fmt;
use std::net::SocketAddr;

use keepalived_conf::model::Host;
use netlink::ipvs::Protocol;
use serde::{Deserialize, Serialize};

/// Identifies a virtual server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VsKey {
    /// `virtual_server IP PORT`
    Address {
        protocol: Protocol,
        /// Address and port.
        address: SocketAddr,
    },
    /// `virtual_server fwmark N`
    FwMark {
        /// Whether the packets are IPv6.
        ipv6: bool,
        mark: u32,
    },
    /// `virtual_server group NAME`
    Group {
        protocol: Protocol,
        /// Name of the group.
        name: String,
    },
}

/// The name in logs and FIFO lines: `[198.51.100.1]:tcp:80`, `FWM 3`; a group as `[GROUP]:tcp`. Its
/// name in logs is [`VsPlan::name`](super::VsPlan::name).
impl fmt::Display for VsKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address { protocol, address } => {
                write!(f, "[{}]:{}:{}", address.ip(), protocol.word(), address.port())
            }
            Self::FwMark { mark, .. } => write!(f, "FWM {mark}"),
            Self::Group { protocol, name } => write!(f, "[{name}]:{}", protocol.word()),
        }
    }
}

/// Identifies a `real_server` block within its virtual server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RsKey {
    /// Its address or name.
    pub host: Host,
    /// Its port; 0: every port, or from an SRV record.
    pub port: u16,
}

/// `10.0.0.2:80`, `[2001:db8::2]:80`, `web.example.com:80`, `_http._tcp.example.com`.
impl fmt::Display for RsKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Address(ip) => SocketAddr::new(*ip, self.port).fmt(f),
            // The port is in the SRV records.
            Host::Name(name) if self.port == 0 => f.write_str(name),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}
