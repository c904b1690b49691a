//! Finds the override records that apply to a real server.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use control::balancing::{ALL, ServerPattern};
use control::overrides::{Effect, Override, Target};
use control::{Timestamp, balancing as out};

use super::io::Now;
use super::key::VsKey;
use super::plan::{RsPlan, VsPlan, server_name};
use super::snapshot::{settings, stamp};

/// A target, parsed so that most servers are ruled out without comparing names.
#[derive(Debug)]
pub(super) struct Selector {
    virtual_server: String,
    real_server: String,
    virtual_address: ServerPattern,
    real_ip: Option<IpAddr>,
}

impl Selector {
    /// `None` for a server of a proxy.
    pub(super) fn new(target: &Target) -> Option<Self> {
        let (virtual_server, real_server) = match target {
            Target::Server { .. } => return None,
            Target::RealServer { virtual_server, real_server } => {
                (virtual_server.clone(), real_server.clone())
            }
            Target::Address { .. } => (ALL.to_owned(), target.to_string()),
        };
        let virtual_address = ServerPattern::parse(&virtual_server);
        let real_ip = ServerPattern::parse(&real_server).address;
        Some(Self { virtual_server, real_server, virtual_address, real_ip })
    }

    /// Whether it selects a server of a block. Without an address: the block's DNS name as a whole.
    pub(super) fn matches(&self, vs: &VsPlan, block: &RsPlan, address: Option<SocketAddr>) -> bool {
        self.real_ip.is_none_or(|ip| address.is_some_and(|it| it.ip() == ip))
            && self.matches_virtual(vs)
            && (self.real_server == ALL
                || named(vs, block, address).matches_name(&self.real_server))
    }

    fn matches_virtual(&self, vs: &VsPlan) -> bool {
        if self.virtual_server == ALL || *self.virtual_server == *vs.label {
            return true;
        }
        if let VsKey::Address { protocol, address } = &vs.key {
            return self.virtual_address.matches_address(*address, protocol.word());
        }
        let service =
            |key: &_| out::Service { text: ToString::to_string(key), ..Default::default() };
        let named = out::VirtualServer {
            protocol: vs.protocol.map_or("", |protocol| protocol.word()).to_owned(),
            services: vs.services.iter().map(|(key, _)| service(key)).collect(),
            settings: settings(vs),
            ..Default::default()
        };
        named.matches_name(&self.virtual_server)
    }
}

/// A server description with only the fields that name it.
fn named(vs: &VsPlan, block: &RsPlan, address: Option<SocketAddr>) -> out::RealServer {
    out::RealServer {
        name: address.map_or_else(|| block.key.to_string(), |it| server_name(it, vs.protocol)),
        address,
        found_by: block.lookup.as_ref().map(|_| block.key.to_string()),
        written_ports: block.settings.model.written_ports().to_vec(),
        ..Default::default()
    }
}

/// The records for real servers, oldest first.
#[derive(Debug)]
pub(super) struct Overrides {
    records: Vec<(Selector, Override)>,
    /// Positions in `records`, by the address that they name; `None`: `all`, or a DNS name.
    by_ip: HashMap<Option<IpAddr>, Vec<usize>>,
    /// When they were received. Their times then follow the monotonic clock.
    received: Now,
}

impl Overrides {
    pub(super) fn new(list: &[Override], now: Now) -> Self {
        let is_active = |it: &&Override| it.until.is_none_or(|until| stamp(now) < until);
        let records = list.iter().filter(is_active);
        let records: Vec<_> =
            records.filter_map(|it| Some((Selector::new(&it.target)?, it.clone()))).collect();
        let mut by_ip: HashMap<_, Vec<_>> = HashMap::new();
        for (position, (selector, _)) in records.iter().enumerate() {
            by_ip.entry(selector.real_ip).or_default().push(position);
        }
        Self { records, by_ip, received: now }
    }

    /// The records without those that have expired at this time of the monotonic clock.
    pub(super) fn unexpired(&self, mono: Duration) -> Self {
        let unix = self.received.unix + mono.saturating_sub(self.received.mono);
        let list: Vec<_> = self.records.iter().map(|(_, record)| record.clone()).collect();
        Self::new(&list, Now { mono, unix })
    }

    /// When the next record expires, on the monotonic clock.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        self.records.iter().filter_map(|(_, record)| record.until).min().map(|it| self.mono(it))
    }

    /// Converts a record's time to the monotonic clock. The result is never before the records were received.
    pub(super) fn mono(&self, time: Timestamp) -> Duration {
        self.received.mono + Duration::from_micros(time.micros).saturating_sub(self.received.unix)
    }

    /// The records in effect for a server; see [`Selector::matches`].
    pub(super) fn effect(
        &self,
        vs: &VsPlan,
        block: &RsPlan,
        address: Option<SocketAddr>,
    ) -> Effect {
        if self.records.is_empty() {
            return Effect::default();
        }
        let by_address = address.and_then(|it| self.by_ip.get(&Some(it.ip())));
        let candidates = by_address.into_iter().chain(self.by_ip.get(&None)).flatten().copied();
        let mut matching: Vec<_> =
            candidates.filter(|it| self.records[*it].0.matches(vs, block, address)).collect();
        matching.sort_unstable();
        Effect::of(matching.into_iter().map(|it| &self.records[it].1), stamp(self.received))
    }
}
