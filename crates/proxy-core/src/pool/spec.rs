//! What a connection to a server is made with. An idle one serves a request only if both specifications are equal.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::proxy::TcpProbes;
use haproxy_cfg::model::server::Host;
use http::h2::Settings;
use proxy_transport::mux::Stderr;
use proxy_transport::tls::Connector;

/// What is spoken over a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1, or nothing that concerns us.
    #[default]
    Plain,
    /// HTTP/2
    Http2(Settings),
    /// FastCGI
    FastCgi(http::fcgi::Settings),
    /// What is agreed on in TLS.
    Agreed(Settings),
}

#[derive(Clone, Debug, Default)]
pub struct ConnectSpec {
    /// Whose connection it is: a server's ([`owner`]) or, without one, a backend's.
    pub(crate) owner: usize,
    /// Where it leads.
    pub to: To,
    /// `socks4`: who passes it on.
    pub via: Option<SocketAddr>,
    /// `source`: where it comes from.
    pub from: Option<SocketAddr>,
    /// `tune.rcvbuf.server` and `tune.sndbuf.server`
    pub buffers: (Option<u32>, Option<u32>),
    /// `set-timeout connect`; `None`: as the backend says.
    pub timeout: Option<Duration>,
    /// `tcp-ut`
    pub user_timeout: Option<Duration>,
    /// `option srvtcpka`
    pub probes: Option<TcpProbes>,
    /// Its port may also be any one up to this.
    pub last_port: Option<u16>,
    /// `usesrc`: that address is not ours.
    pub transparent: bool,
    /// `interface`
    pub interface: Option<String>,
    /// In which network namespace it begins.
    pub namespace: Option<String>,
    /// How TLS is spoken.
    pub tls: Option<Arc<Connector>>,
    /// The name that the server is called by in TLS.
    pub name: Option<String>,
    /// `pool-conn-name`
    pub(crate) pool_name: Option<Vec<u8>>,
    /// `set-bc-tos` and `set-bc-mark`
    pub marks: (Option<u8>, Option<u32>),
    /// `send-proxy…`: what is said before anything else.
    pub header: Vec<u8>,
    /// What an agent of SPOE is told first, within TLS if there is any.
    pub hello: Option<Vec<u8>>,
    /// What is spoken then.
    pub protocol: Protocol,
    /// Who hears what scripts write for the log.
    pub listener: Option<Arc<dyn Stderr>>,
    /// An expression asks how its TLS session began.
    pub watched: bool,
    /// The number of the configuration that has asked for it.
    pub generation: u64,
}

/// Where a connection leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum To {
    /// An address.
    Ip(SocketAddr),
    /// A unix socket; in the abstract space if it begins with a NUL.
    Unix(Vec<u8>),
}

impl To {
    /// The socket of this machine that a host stands for, if it does.
    pub fn unix(host: &Host) -> Option<Self> {
        match host {
            Host::Unix(path) => Some(Self::Unix(path.as_os_str().as_bytes().to_vec())),
            Host::Abstract(name) => Some(Self::Unix([b"\0", &name[..]].concat())),
            _ => None,
        }
    }

    /// The address, if it is one of IP.
    pub fn ip(&self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Unix(_) => None,
        }
    }
}

impl std::fmt::Display for To {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Unix(path) => match path.strip_prefix(b"\0") {
                Some(name) => {
                    write!(f, "abns@{}", String::from_utf8_lossy(name).trim_end_matches('\0'))
                }
                None => String::from_utf8_lossy(path).fmt(f),
            },
        }
    }
}

impl Default for To {
    fn default() -> Self {
        Self::Unix(Vec::new())
    }
}

impl PartialEq for ConnectSpec {
    fn eq(&self, other: &Self) -> bool {
        // All fields are named, so that a new one needs a decision.
        let Self {
            owner,
            to,
            via,
            from,
            buffers,
            user_timeout,
            probes,
            last_port,
            transparent,
            interface,
            namespace,
            tls,
            name,
            pool_name,
            marks,
            header,
            hello,
            protocol,
            watched,
            // A server of FastCGI is another `owner` after each reload.
            listener: _,
            // The others tell whether it is still good for a later one.
            generation: _,
            // It counts only while the connection is made.
            timeout: _,
        } = self;
        // `memcmp` with AVX-512 is very slow for empty vectors, whose pointers lead to no page.
        let no_header = header.is_empty() && other.header.is_empty();
        tls.as_ref().map(Arc::as_ptr) == other.tls.as_ref().map(Arc::as_ptr)
            && *owner == other.owner
            && *to == other.to
            && *via == other.via
            && *from == other.from
            && *buffers == other.buffers
            && *user_timeout == other.user_timeout
            && *probes == other.probes
            && *last_port == other.last_port
            && *transparent == other.transparent
            && *interface == other.interface
            && *namespace == other.namespace
            && *name == other.name
            && *pool_name == other.pool_name
            && *marks == other.marks
            && (no_header || *header == other.header)
            && *hello == other.hello
            && *protocol == other.protocol
            && *watched == other.watched
    }
}

impl ConnectSpec {
    /// A number that equal ones have in common, and others seldom.
    pub(crate) fn digest(&self) -> u64 {
        let parts = (self.owner, &self.to, self.from, &self.name, &self.pool_name, &self.header);
        balance::hash::digest(parts)
    }
}
