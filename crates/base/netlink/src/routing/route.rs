//! Routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::{Family, Network, ROUTE_PROTO};

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Route {
    /// What happens to packets that match.
    pub kind: RouteKind,
    /// The destination prefix, which determines the route's family.
    pub destination: Network,
    /// The source prefix (`from`); IPv6 only.
    pub source: Option<Network>,
    /// Type of service; IPv4 only (IPv6 ignores it).
    pub tos: u8,
    /// Routing table: 254 main, 255 local, 253 default; 0 is taken as main.
    pub table: u32,
    /// Name of the VRF whose table is used, if one was configured ([`Route::resolve`]).
    pub vrf: Option<String>,
    /// The route's origin: 18 is Keepalived's and ours, 3 boot, 4 static.
    pub protocol: u8,
    /// Scope, as in rt_scopes; IPv4 only. `None`: [by type](Route::default_scope).
    pub scope: Option<u8>,
    /// Priority, lower is better; none is 0 for IPv4 and 1024 for IPv6.
    pub metric: Option<u32>,
    /// Preferred source address (`src`).
    pub prefsrc: Option<IpAddr>,
    /// Next hops: none for routes like blackhole, one, or several for multipath.
    pub hops: Vec<NextHop>,
    /// Metrics of the path (`mtu`, `advmss`, …).
    pub metrics: Metrics,
    /// Seconds until the kernel removes it; IPv6 only.
    pub expires: Option<u32>,
    /// Router preference; IPv6 only.
    pub pref: Option<RouterPreference>,
    /// Whether TTL is carried across MPLS.
    pub ttl_propagate: Option<bool>,
    /// How it is added; the kernel does not report this.
    pub mode: RouteMode,
}

impl Route {
    /// A unicast route in the main table with our protocol.
    #[must_use]
    pub fn new(destination: Network, hops: Vec<NextHop>) -> Self {
        Self {
            kind: RouteKind::Unicast,
            destination: destination.masked(),
            source: None,
            tos: 0,
            table: 0,
            vrf: None,
            protocol: ROUTE_PROTO,
            scope: None,
            metric: None,
            prefsrc: None,
            hops,
            metrics: Metrics::default(),
            expires: None,
            pref: None,
            ttl_propagate: None,
            mode: RouteMode::default(),
        }
    }

    #[must_use]
    pub fn family(&self) -> Family {
        self.destination.family()
    }

    /// The scope when none is given: host for local and NAT, link for broadcast, multicast and
    /// anycast, otherwise global, and always for IPv6. This is Keepalived's choice; `ip route` takes
    /// link for a route through an interface alone.
    #[must_use]
    pub fn default_scope(&self) -> u8 {
        const LINK: u8 = 253;
        const HOST: u8 = 254;
        match self.kind {
            _ if self.family() == Family::V6 => 0,
            RouteKind::Local | RouteKind::Nat => HOST,
            RouteKind::Broadcast | RouteKind::Multicast | RouteKind::Anycast => LINK,
            _ => 0,
        }
    }

    /// The first hop, if all hops have the same interface or none. A route over several interfaces does not depend on
    /// any single one.
    #[must_use]
    pub fn common_hop(&self) -> Option<&NextHop> {
        let first = self.hops.first()?;
        let is_alike =
            |hop: &NextHop| (&hop.interface, hop.ifindex) == (&first.interface, first.ifindex);
        self.hops.iter().all(is_alike).then_some(first)
    }

    /// The route in the kernel's form: with interface indexes and the VRF's table, and without fields that the kernel
    /// ignores. Hops whose interface does not exist are omitted. `None` if no hop is left, or the VRF does not exist.
    #[must_use]
    pub fn resolve(
        &self,
        index_of: &dyn Fn(&str) -> Option<u32>,
        table_of: &dyn Fn(&str) -> Option<u32>,
    ) -> Option<Self> {
        let mut resolved = self.clone();
        if let Some(vrf) = resolved.vrf.take() {
            resolved.table = table_of(&vrf)?;
        }
        resolved.hops.retain_mut(|hop| {
            let Some(name) = &hop.interface else { return true };
            hop.ifindex = index_of(name);
            hop.ifindex.is_some()
        });
        (self.hops.is_empty() || !resolved.hops.is_empty()).then(|| resolved.normalised())
    }

    /// Clears the fields that the kernel ignores in a new route. It does not report them, and may not find the route by
    /// them.
    fn normalised(mut self) -> Self {
        use RouteKind::{Blackhole, Prohibit, Throw, Unreachable};

        self.destination = self.destination.masked();
        self.source = self.source.map(Network::masked);
        self.metric = self.metric.filter(|metric| *metric != 0);
        self.prefsrc = self.prefsrc.filter(|ip| !ip.is_unspecified());
        // The kernel refuses `via ::`, and an IPv4 route of these kinds with a hop.
        if self.family() == Family::V4 {
            for hop in &mut self.hops {
                hop.gateway = hop.gateway.filter(|ip| *ip != IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            }
        } else if matches!(self.kind, Blackhole | Unreachable | Prohibit | Throw) {
            self.hops.clear();
        }
        self
    }
}

/// What happens to packets that match a route; the discriminant is the kernel's number (`RTN_*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum RouteKind {
    /// Sent on to the next hop.
    Unicast = 1,
    /// For this host.
    Local = 2,
    /// Sent as broadcast.
    Broadcast = 3,
    /// Received as unicast, for this host.
    Anycast = 4,
    Multicast = 5,
    /// Dropped silently.
    Blackhole = 6,
    /// Dropped with "host unreachable".
    Unreachable = 7,
    /// Dropped with "administratively prohibited".
    Prohibit = 8,
    /// Looked up in the next table.
    Throw = 9,
    /// Network address translation; modern kernels refuse it.
    Nat = 10,
}

impl RouteKind {
    /// All kinds, with their keywords in keepalived.conf and `ip route`.
    pub const ALL: [(&'static str, Self); 10] = [
        ("unicast", Self::Unicast),
        ("local", Self::Local),
        ("broadcast", Self::Broadcast),
        ("anycast", Self::Anycast),
        ("multicast", Self::Multicast),
        ("blackhole", Self::Blackhole),
        ("unreachable", Self::Unreachable),
        ("prohibit", Self::Prohibit),
        ("throw", Self::Throw),
        ("nat", Self::Nat),
    ];

    /// Its keyword.
    #[must_use]
    pub fn word(self) -> &'static str {
        Self::ALL.iter().find(|(_, kind)| *kind == self).map_or("", |(word, _)| word)
    }
}

/// How a route is added if others have the same destination, type of service and metric.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RouteMode {
    /// Refused if there is one (`ip route add`).
    Add,
    /// Before the others; Keepalived's default.
    #[default]
    Prepend,
    /// After the others (for IPv6: as a further next hop).
    Append,
    /// Replaces the first one.
    Replace,
}

/// A next hop of a route.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct NextHop {
    /// Name of the outgoing interface, if one was configured.
    pub interface: Option<String>,
    /// Its index, which the kernel needs ([`Route::resolve`]).
    pub ifindex: Option<u32>,
    /// Address of the gateway; may be IPv6 for an IPv4 route.
    pub gateway: Option<IpAddr>,
    /// The gateway counts as directly connected even if no prefix covers it.
    pub onlink: bool,
    /// Share of the traffic among several hops (`nexthop`), 1..=256; 0 for a route's only hop.
    pub weight: u16,
    /// Realms: the source in the upper half, the destination in the lower; IPv4 only.
    pub realms: Option<u32>,
    /// Lightweight tunnel.
    pub encap: Option<Encap>,
}

impl NextHop {
    /// A hop through an interface, without a gateway.
    #[must_use]
    pub fn dev(ifindex: u32) -> Self {
        Self { ifindex: Some(ifindex), ..Self::default() }
    }

    /// A hop through a gateway; the kernel finds the interface.
    #[must_use]
    pub fn via(gateway: IpAddr) -> Self {
        Self { gateway: Some(gateway), ..Self::default() }
    }

    /// A hop through a gateway on an interface.
    #[must_use]
    pub fn via_dev(gateway: IpAddr, ifindex: u32) -> Self {
        Self { ifindex: Some(ifindex), ..Self::via(gateway) }
    }
}

/// Lightweight tunnel of a next hop.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Encap {
    /// MPLS label stack, outermost first.
    Mpls {
        /// Labels, each below 2^20.
        labels: Vec<u32>,
        /// Time to live; none is inherited.
        ttl: Option<u8>,
    },
    /// Metadata of an IP tunnel.
    Ip {
        /// The family of the outer header.
        family: Family,
        /// Tunnel id.
        id: Option<u64>,
        /// Outer destination.
        destination: Option<IpAddr>,
        /// Outer source.
        source: Option<IpAddr>,
        /// Outer time to live or hop limit.
        ttl: Option<u8>,
        /// Outer type of service or traffic class.
        tos: Option<u8>,
        /// Tunnel flags.
        flags: Option<u16>,
    },
    /// Identifier-locator addressing; the request is refused with `Unsupported`.
    Ila { locator: u64 },
    /// Another tunnel that the kernel reported, by its `LWTUNNEL_ENCAP_*` number.
    Other(u16),
}

/// Router preference of RFC 4191; the discriminant is the kernel's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum RouterPreference {
    /// Medium, the default.
    Medium = 0,
    High = 1,
    Low = 3,
}

/// Properties of the path that a route leads to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Metrics {
    /// Values by metric, in the kernel's units.
    pub values: BTreeMap<Metric, u32>,
    /// Metrics that the kernel must not update, as by path MTU discovery (`lock`).
    pub locked: BTreeSet<Metric>,
    /// TCP congestion control algorithm, at most 15 bytes.
    pub congestion_control: Option<String>,
}

/// A metric of a path; the discriminant is the kernel's number (`RTAX_*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u16)]
pub enum Metric {
    /// Path MTU, bytes.
    Mtu = 2,
    /// Largest window to advertise, bytes.
    Window = 3,
    /// Round-trip time, 1/8 ms.
    Rtt = 4,
    /// Its variance, 1/4 ms.
    RttVar = 5,
    /// Slow-start threshold, segments.
    SsThresh = 6,
    /// Clamp for the congestion window, segments.
    Cwnd = 7,
    /// Maximum segment size to advertise, bytes.
    AdvMss = 8,
    /// Reordering, packets.
    Reordering = 9,
    /// Time to live, 1..=255.
    HopLimit = 10,
    /// Initial congestion window, segments.
    InitCwnd = 11,
    /// Features, bit 0 is ECN.
    Features = 12,
    /// Smallest retransmission timeout, milliseconds.
    RtoMin = 13,
    /// Initial receive window, segments.
    InitRwnd = 14,
    /// Quick acknowledgements, 0 or 1.
    QuickAck = 15,
    /// TCP congestion control; only for `locked`, the name is
    /// [`Metrics::congestion_control`].
    CongestionControl = 16,
    /// TCP Fast Open without a cookie, 0 or 1.
    FastOpenNoCookie = 17,
}
