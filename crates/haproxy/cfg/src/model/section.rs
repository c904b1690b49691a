//! The smaller sections.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::Name;
use super::bind::Bind;
use super::log::{LineFormat, Sink, Target};
use super::server::{ClientTls, Server};

/// `cache`: responses that are kept in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cache {
    pub name: Name,
    /// `total-max-size` in bytes.
    pub size: usize,
    /// `max-object-size` in bytes.
    pub max_object_size: usize,
    /// `max-age`: the maximum time that a response is cached.
    pub max_age: Duration,
    /// `process-vary`
    pub process_vary: bool,
    /// `max-secondary-entries`: the maximum number of `Vary` variants per URL.
    pub variants: usize,
    /// See [`crate::Change::CacheStoresMore`]. A file for 2.6 may rely on such responses reaching only one client.
    pub stores_more: bool,
}

/// `resolvers`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolvers {
    pub name: String,
    /// `nameserver` lines and those of `parse-resolv-conf`.
    pub servers: Vec<NameServer>,
    /// `resolve_retries`
    pub retries: u32,
    /// `timeout resolve`: the interval between queries for a name.
    pub interval: Duration,
    /// `timeout retry`
    pub timeout: Duration,
    /// `hold`: how long the previous result is kept after each type of response.
    pub hold: Hold,
    /// `accepted_payload_size`
    pub payload: u16,
    /// See [`super::Global::only_ipv4`].
    pub only_ipv4: Option<bool>,
    /// Query for IPv6 only while the host has an IPv6 route to the internet.
    pub ipv6_needs_route: bool,
}

/// `nameserver`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameServer {
    pub name: String,
    pub address: SocketAddr,
    /// Whether queries use only TCP (`tcp@`).
    pub over_tcp: bool,
    /// `ssl` and its options (RFC 7858). Only over TCP.
    pub tls: Option<Arc<ClientTls>>,
    /// `source`. Only over TCP.
    pub source: Option<IpAddr>,
}

impl NameServer {
    /// A name server with default options.
    pub(crate) fn new(name: &str, address: SocketAddr) -> Self {
        Self { name: name.to_owned(), address, over_tcp: false, tls: None, source: None }
    }
}

/// `hold`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// `valid`
    pub valid: Duration,
    /// `obsolete`
    pub obsolete: Duration,
    /// `nx`
    pub nx: Duration,
    /// `refused`
    pub refused: Duration,
    /// `timeout`
    pub timeout: Duration,
    /// `other`
    pub other: Duration,
}

/// `program`: a process that the master starts in addition to its worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Program {
    pub name: String,
    /// `command`, with its arguments.
    pub command: Vec<String>,
    /// `user`; `None`: the master's user.
    pub uid: Option<u32>,
    /// `group`; `None`: the master's group.
    pub gid: Option<u32>,
    /// `no option start-on-reload`: a reload stops the program and does not restart it.
    pub no_start_on_reload: bool,
    /// The changes to the environment that the program inherits from the master.
    pub environment: super::Variables,
}

/// `peers`
#[derive(Clone, Debug, Default)]
pub struct Peers {
    pub name: String,
    /// `disabled`: no table is synchronized.
    pub disabled: bool,
    /// The local peer's listeners: `bind`, or the address of its `peer` line.
    pub binds: Vec<Bind>,
    /// `peer` and `server` lines. The local peer has an address here if there is no `bind` line.
    pub peers: Vec<Server>,
    /// The index of the local peer. `None`: it is not listed, so no table is synchronized.
    pub local: Option<usize>,
    /// `table` lines.
    pub tables: Vec<(String, super::stick::StickTable)>,
}

impl Peers {
    /// Whether the section synchronizes its tables.
    pub fn is_active(&self) -> bool {
        !self.disabled && self.local.is_some()
    }
}

/// `mailers`
#[derive(Clone, Debug, Default)]
pub struct Mailers {
    pub name: String,
    /// `mailer` lines.
    pub mailers: Vec<(String, SocketAddr)>,
    /// `timeout mail`
    pub timeout: Duration,
}

/// `log-forward`: receives syslog messages and forwards them.
#[derive(Clone, Debug, Default)]
pub struct LogForward {
    pub name: String,
    /// `bind` and `dgram-bind` lines.
    pub binds: Vec<Bind>,
    /// `log` lines.
    pub targets: Vec<Target>,
    /// `maxconn`
    pub connections: u32,
    /// `timeout client`
    pub timeout: Option<Duration>,
    /// `option dont-parse-log`: treat the syslog header as part of the message.
    pub unparsed: bool,
    /// `option assume-rfc6587-ntf`: leading digits are not an octet count.
    pub no_octet_count: bool,
    /// `option host`
    pub host: SenderAsHost,
}

/// `option host`: how the sender's address affects the host name of a forwarded message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SenderAsHost {
    /// Keep the host name.
    #[default]
    Keep,
    /// Use the address if the host name is missing.
    Fill,
    /// Replace the host name with the address.
    Replace,
    /// Append a comma and the address to the host name.
    Append,
}

/// `ring`
#[derive(Clone, Debug, Default)]
pub struct Ring {
    pub name: String,
    /// `size` in bytes.
    pub size: usize,
    /// `format`, by default `raw`. It overrides the format of a `log` line.
    pub format: Option<LineFormat>,
    /// `maxlen`
    pub length: usize,
    /// `server` lines. Each receives all messages over a stream connection.
    pub servers: Vec<RingServer>,
    /// The timeouts of its servers.
    pub timeouts: RingTimeouts,
}

/// The timeouts of a ring's servers. `None`: the built-in value.
#[derive(Clone, Copy, Debug, Default)]
pub struct RingTimeouts {
    /// `timeout connect`
    pub connect: Option<Duration>,
    /// `timeout server`: a connection that accepts no waiting data for this long is replaced.
    pub server: Option<Duration>,
}

/// A `server` of a `ring`.
#[derive(Clone, Debug)]
pub struct RingServer {
    /// The address, and whether `log-proto octet-count` is set.
    pub sink: Sink,
    /// `ssl` and its options.
    pub tls: Option<Box<ClientTls>>,
}
