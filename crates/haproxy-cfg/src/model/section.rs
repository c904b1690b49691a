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
    /// Its name.
    pub name: Name,
    /// `total-max-size` in bytes.
    pub size: usize,
    /// `max-object-size` in bytes.
    pub largest: usize,
    /// `max-age`: no response is kept longer.
    pub longest: Duration,
    /// `process-vary`
    pub varies: bool,
    /// `max-secondary-entries`: responses with `Vary` for one URL.
    pub variants: usize,
    /// The file is for HAProxy 3, which also keeps what depends on `Origin`, and lets `s-maxage` overrule `max-age=0`.
    /// One for 2.6 may count on it that such responses go to one client only.
    pub keeps_more: bool,
}

/// `resolvers`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolvers {
    /// Its name.
    pub name: String,
    /// `nameserver` lines and those of `parse-resolv-conf`.
    pub servers: Vec<NameServer>,
    /// `resolve_retries`
    pub retries: u32,
    /// `timeout resolve`: between two questions for a name.
    pub interval: Duration,
    /// `timeout retry`
    pub timeout: Duration,
    /// `hold`: how long an answer of each kind keeps what was known before.
    pub hold: Hold,
    /// `accepted_payload_size`
    pub payload: u16,
    /// See [`super::Global::only_ipv4`].
    pub only_ipv4: Option<bool>,
    /// IPv6 is asked for only while the machine has a route to the internet for it.
    pub ipv6_needs_route: bool,
}

/// `nameserver`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameServer {
    /// Its name.
    pub name: String,
    /// Where it is.
    pub address: SocketAddr,
    /// It is asked by TCP alone (`tcp@`).
    pub by_tcp: bool,
    /// `ssl` and what belongs to it (RFC 7858). Only with `by_tcp`.
    pub tls: Option<Arc<ClientTls>>,
    /// `source`. Only with `by_tcp`.
    pub source: Option<IpAddr>,
}

impl NameServer {
    /// One without options.
    pub(crate) fn new(name: &str, address: SocketAddr) -> Self {
        Self { name: name.to_owned(), address, by_tcp: false, tls: None, source: None }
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

/// `program`: what the master starts beside its worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Program {
    /// Its name.
    pub name: String,
    /// `command`, with its arguments.
    pub command: Vec<String>,
    /// `user` and `group`, if it does not run as the master.
    pub uid: Option<u32>,
    /// See [`Self::uid`].
    pub gid: Option<u32>,
    /// `no option start-on-reload`: a reload ends it, and starts no other.
    pub only_once: bool,
    /// How its environment differs from that of the master.
    pub environment: super::Variables,
}

/// `peers`
#[derive(Clone, Debug, Default)]
pub struct Peers {
    /// Its name.
    pub name: String,
    /// `disabled`: nothing is shared.
    pub disabled: bool,
    /// Where this process listens for others: `bind`, or the address of its own `peer` line.
    pub binds: Vec<Bind>,
    /// `peer` and `server` lines. This process has an address there if it has no `bind` line.
    pub peers: Vec<Server>,
    /// The place of this process among them. `None`: it is not there, and shares nothing.
    pub local: Option<usize>,
    /// `table` lines.
    pub tables: Vec<(String, super::stick::StickTable)>,
}

impl Peers {
    /// Something is shared with somebody.
    pub fn is_active(&self) -> bool {
        !self.disabled && self.local.is_some()
    }
}

/// `mailers`
#[derive(Clone, Debug, Default)]
pub struct Mailers {
    /// Its name.
    pub name: String,
    /// `mailer` lines.
    pub mailers: Vec<(String, SocketAddr)>,
    /// `timeout mail`
    pub timeout: Duration,
}

/// `log-forward`: takes the log lines of others and sends them on.
#[derive(Clone, Debug, Default)]
pub struct LogForward {
    /// Its name.
    pub name: String,
    /// `bind` and `dgram-bind` lines.
    pub binds: Vec<Bind>,
    /// `log` lines.
    pub targets: Vec<Target>,
    /// `maxconn`
    pub connections: u32,
    /// `timeout client`
    pub timeout: Option<Duration>,
    /// `option dont-parse-log`: a header is a part of the text.
    pub unparsed: bool,
    /// `option assume-rfc6587-ntf`: digits at the beginning of a line are not its length.
    pub only_lines: bool,
    /// `option host`
    pub host: SenderAsHost,
}

/// `option host`: what the address of its sender does to the host that a log line names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SenderAsHost {
    /// Nothing.
    #[default]
    Keep,
    /// It stands in for a missing one.
    Fill,
    /// It takes its place.
    Replace,
    /// It follows it, behind a comma.
    Append,
}

/// `ring`
#[derive(Clone, Debug, Default)]
pub struct Ring {
    /// Its name.
    pub name: String,
    /// `size` in bytes.
    pub size: usize,
    /// `format`; without one it is `raw`. That of a `log` line does not count.
    pub format: Option<LineFormat>,
    /// `maxlen`
    pub length: usize,
    /// `server` lines, which get all lines as a stream.
    pub servers: Vec<RingServer>,
}

/// A `server` of a `ring`.
#[derive(Clone, Debug)]
pub struct RingServer {
    /// Where it is, and whether it has `log-proto octet-count`.
    pub sink: Sink,
    /// `ssl` and what belongs to it.
    pub tls: Option<Box<ClientTls>>,
}
