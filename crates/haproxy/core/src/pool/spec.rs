//! The settings of a server connection. An idle connection serves a request only if both specifications are equal.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::proxy::TcpProbes;
use haproxy_cfg::model::server::Host;
use http::h2::Settings;
use proxy_transport::mux::Stderr;
use proxy_transport::tls::Connector;

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1, or opaque bytes.
    #[default]
    Plain,
    Http2(Settings),
    FastCgi(http::fcgi::Settings),
    /// Negotiated in the TLS handshake (ALPN).
    Negotiated(Settings),
}

/// Everything that determines how a server connection is made.
#[derive(Clone, Debug, Default)]
pub struct ConnectSpec {
    /// The identity of the connection's server or, without one, of its backend.
    pub(crate) owner: usize,
    pub to: ConnectAddress,
    /// `socks4`: the proxy that relays the connection.
    pub via: Option<SocketAddr>,
    /// `source`: the source address.
    pub from: Option<SocketAddr>,
    /// `tune.rcvbuf.server` and `tune.sndbuf.server`
    pub buffers: (Option<u32>, Option<u32>),
    /// `set-timeout connect`; `None`: the backend's setting applies.
    pub timeout: Option<Duration>,
    /// `tcp-ut`
    pub user_timeout: Option<Duration>,
    /// `option srvtcpka`
    pub probes: Option<TcpProbes>,
    /// The end of the source port range, if there is one.
    pub last_port: Option<u16>,
    /// `usesrc`: the source address is not ours.
    pub transparent: bool,
    /// `interface`
    pub interface: Option<String>,
    /// The network namespace of the socket.
    pub namespace: Option<String>,
    pub tls: Option<Arc<Connector>>,
    /// The server name for TLS (SNI).
    pub name: Option<String>,
    /// `pool-conn-name`, which replaces the SNI when connections are compared.
    pub(crate) pool_name: Option<Vec<u8>>,
    /// `set-bc-tos` and `set-bc-mark`
    pub marks: (Option<u8>, Option<u32>),
    /// `send-proxy…`: the PROXY header, sent before anything else.
    pub header: Vec<u8>,
    /// The hello for an SPOE agent, sent first, inside TLS if there is any.
    pub hello: Option<Vec<u8>>,
    /// The protocol that follows.
    pub protocol: Protocol,
    /// Receives what FastCGI scripts write to standard error.
    pub stderr: Option<Arc<dyn Stderr>>,
    /// An expression needs details of the TLS handshake.
    pub captures_handshake: bool,
    /// An expression or a log needs the connection's source address.
    pub records_source: bool,
    /// A request or the client's first bytes are ready to be sent.
    pub speaks_first: bool,
    /// The id of the generation that requested the connection.
    pub generation_id: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ConnectAddress {
    Ip(SocketAddr),
    /// A Unix socket; in the abstract namespace if it starts with a NUL.
    Unix(Vec<u8>),
}

impl ConnectAddress {
    /// The Unix socket that a host names, if it names one.
    pub fn unix(host: &Host) -> Option<Self> {
        match host {
            Host::Unix(path) => Some(Self::Unix(path.as_os_str().as_bytes().to_vec())),
            Host::Abstract(name) => Some(Self::Unix([b"\0", &name[..]].concat())),
            _ => None,
        }
    }

    /// The IP address and port, unless this is a Unix socket.
    pub fn ip(&self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Unix(_) => None,
        }
    }
}

impl std::fmt::Display for ConnectAddress {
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

impl Default for ConnectAddress {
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
            captures_handshake,
            records_source,
            // A FastCGI server is a different `owner` after each reload.
            stderr: _,
            // The other fields decide whether the connection suits a later generation.
            generation_id: _,
            // These matter only while connecting.
            timeout: _,
            speaks_first: _,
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
            && (pool_name.is_some() || *name == other.name)
            && *pool_name == other.pool_name
            && *marks == other.marks
            && (no_header || *header == other.header)
            && *hello == other.hello
            && *protocol == other.protocol
            && *captures_handshake == other.captures_handshake
            && *records_source == other.records_source
    }
}

impl ConnectSpec {
    /// A hash that is the same for equal specifications, and rarely for others.
    pub(crate) fn digest(&self) -> u64 {
        let name = self.pool_name.as_deref().or(self.name.as_ref().map(String::as_bytes));
        let parts = (self.owner, &self.to, self.from, name, &self.header);
        proxy_select::hash::digest(parts)
    }
}
