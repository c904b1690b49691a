//! The addresses, routes and rules of virtual routers: `vrrpAddressTable`, `vrrpRouteTable`,
//! `vrrpRouteNextHopTable`, `vrrpRuleTable`.

use keepalived_conf::model::{Address, Network, Route, Rule};
use netlink::{Encap, Metric, NextHop, RouteKind, RouterPreference, RuleAction};

use super::instances::Router;
use super::table::{Column, Key, ObjectValue, Objects, RowPosition, Table, column, objects};
use super::values::{address, address_type, counter64, gauge, int, text, truth};
use super::{MibData, keepalived};

pub(super) fn tables() -> [Box<dyn Objects>; 4] {
    [objects::<Addresses>(), objects::<Routes>(), objects::<NextHops>(), objects::<Rules>()]
}

/// An InetScopeType.
fn scope(kernel: u8) -> ObjectValue {
    int(match kernel {
        0 => 14,
        200 => 5,
        253 => 2,
        254 => 1,
        _ => 0,
    })
}

/// A TruthValue: whether we have added it to the kernel.
fn is_set(items: Option<&Vec<control::snapshot::Item>>, at: usize) -> ObjectValue {
    truth(items.and_then(|items| items.get(at)).is_some_and(|item| item.set))
}

struct Addresses;

/// An address of a virtual router.
struct RouterAddress<'a> {
    router: Router<'a>,
    address: &'a Address,
    at: usize,
}

impl<'a> RouterAddress<'a> {
    fn device(&self) -> Option<&'a str> {
        match self.address.dev {
            Some(_) => self.address.interface.as_deref(),
            None => self.router.device(),
        }
    }
}

impl Table for Addresses {
    const ENTRY: &'static [u32] = &keepalived![2, 6, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpAddressType
        column(2, |it| address_type(it.address.ip())),
        // vrrpAddressValue
        column(3, |it| address(it.address.ip())),
        // vrrpAddressBroadcast
        column(4, |it| {
            let broadcast = it.address.kernel.broadcast.unwrap_or([0; 4].into());
            address(broadcast.into()).filter(|_| it.address.ip().is_ipv4())
        }),
        // vrrpAddressMask
        column(5, |it| gauge(it.address.network.prefix)),
        // vrrpAddressScope
        column(6, |it| scope(it.address.kernel.scope)),
        // vrrpAddressIfIndex
        column(7, |it| int(it.router.data.interface(it.device()?)?.index?)),
        // vrrpAddressIfName
        column(8, |it| text(it.device()?)),
        // vrrpAddressIfAlias
        column(9, |it| text(it.address.kernel.label.as_deref()?)),
        // vrrpAddressStatus
        column(10, |it| is_set(it.router.status.map(|status| &status.addresses), it.at)),
        // vrrpAddressAdvertising
        column(11, |it| truth(it.at < it.router.model.vips.len())),
        // vrrpAddressPeer
        column(12, |it| address(it.address.kernel.peer?)),
    ];
    type Row<'a> = RouterAddress<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        Key::of_lists(data.model.vrrp.iter().map(|router| router.all_addresses().count()))
    }

    fn row(data: &MibData, [router, at, _]: RowPosition) -> Option<RouterAddress<'_>> {
        let router = data.router(router)?;
        let (vips, excluded) = (&router.model.vips, &router.model.excluded);
        let address = vips.get(at).or_else(|| excluded.get(at - vips.len()))?;
        Some(RouterAddress { router, address, at })
    }
}

struct Routes;

impl Table for Routes {
    const ENTRY: &'static [u32] = &keepalived![2, 7, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpRouteAddressType
        column(2, |it| address_type(it.0.destination.address)),
        // vrrpRouteDestination
        column(3, |it| address(it.0.destination.address)),
        // vrrpRouteDestinationMask
        column(4, |it| gauge(it.0.destination.prefix)),
        // vrrpRouteGateway
        column(5, |it| address(single_hop(it.0)?.gateway?)),
        // vrrpRouteSource
        column(7, |it| address(it.0.prefsrc?)),
        // vrrpRouteMetric
        column(8, |it| gauge(it.0.metric.unwrap_or(0))),
        // vrrpRouteScope
        column(9, |it| scope(it.0.scope.unwrap_or_else(|| it.0.default_scope()))),
        // vrrpRouteType
        column(10, |it| match it.0.kind {
            RouteKind::Unicast if single_hop(it.0).is_none() => int(2),
            RouteKind::Unicast => int(1),
            RouteKind::Blackhole => int(3),
            RouteKind::Anycast => int(4),
            RouteKind::Multicast => int(5),
            RouteKind::Broadcast => int(6),
            RouteKind::Unreachable => int(7),
            RouteKind::Prohibit => int(8),
            RouteKind::Throw => int(9),
            RouteKind::Nat => int(10),
            RouteKind::Local => None,
        }),
        // vrrpRouteIfIndex
        column(11, |it| int(it.1.data.interface(single_hop(it.0)?.interface.as_deref()?)?.index?)),
        // vrrpRouteIfName
        column(12, |it| text(single_hop(it.0)?.interface.as_deref()?)),
        // vrrpRouteRoutingTable
        column(13, |it| gauge(if it.0.table == 0 { MAIN } else { it.0.table })),
        // vrrpRouteStatus
        column(14, |it| is_set(it.1.status.map(|status| &status.routes), it.2)),
        // vrrpRouteFromAddress
        column(15, |it| address(it.0.source?.address)),
        // vrrpRouteFromAddressMask
        column(16, |it| gauge(it.0.source?.prefix)),
        // vrrpRouteTos
        column(17, |it| gauge(Some(it.0.tos).filter(|tos| *tos != 0)?)),
        // vrrpRouteProtocol: the kernel's numbers, from 1
        column(18, |it| int(u16::from(it.0.protocol) + 1)),
        // vrrpRouteECN
        column(19, |it| {
            truth(it.0.metrics.values.get(&Metric::Features).is_some_and(|it| it & 1 != 0))
        }),
        // vrrpRouteQuickAck
        column(20, |it| truth(it.0.metrics.values.get(&Metric::QuickAck) == Some(&1))),
        // vrrpRouteExpires
        column(21, |it| int(it.0.expires?)),
        // vrrpRouteMTU
        column(22, |it| metric(it.0, Metric::Mtu)),
        // vrrpRouteMTULock
        column(23, |it| lock(it.0, Metric::Mtu)),
        // vrrpRouteHopLimit
        column(24, |it| metric(it.0, Metric::HopLimit)),
        // vrrpRouteAdvmss
        column(25, |it| metric(it.0, Metric::AdvMss)),
        // vrrpRouteAdvmssLock
        column(26, |it| lock(it.0, Metric::AdvMss)),
        // vrrpRouteRTT: the kernel's unit is 1/8 ms
        column(27, |it| gauge(it.0.metrics.values.get(&Metric::Rtt)? / 8)),
        // vrrpRouteRTTLock
        column(28, |it| lock(it.0, Metric::Rtt)),
        // vrrpRouteRTTvar: the kernel's unit is 1/4 ms
        column(29, |it| gauge(it.0.metrics.values.get(&Metric::RttVar)? / 4)),
        // vrrpRouteRTTvarLock
        column(30, |it| lock(it.0, Metric::RttVar)),
        // vrrpRouteReordering
        column(31, |it| metric(it.0, Metric::Reordering)),
        // vrrpRouteReorderingLock
        column(32, |it| lock(it.0, Metric::Reordering)),
        // vrrpRouteWindow
        column(33, |it| metric(it.0, Metric::Window)),
        // vrrpRouteCwnd
        column(34, |it| metric(it.0, Metric::Cwnd)),
        // vrrpRouteCwndLock
        column(35, |it| lock(it.0, Metric::Cwnd)),
        // vrrpRouteSSthresh
        column(36, |it| metric(it.0, Metric::SsThresh)),
        // vrrpRouteSSthreshLock
        column(37, |it| lock(it.0, Metric::SsThresh)),
        // vrrpRouteRTOMin
        column(38, |it| metric(it.0, Metric::RtoMin)),
        // vrrpRouteRTOMinLock
        column(39, |it| lock(it.0, Metric::RtoMin)),
        // vrrpRouteInitCwnd
        column(40, |it| metric(it.0, Metric::InitCwnd)),
        // vrrpRouteInitRwnd
        column(41, |it| metric(it.0, Metric::InitRwnd)),
        // vrrpRouteCongCtl
        column(42, |it| text(it.0.metrics.congestion_control.as_deref()?)),
        // vrrpRoutePref
        column(43, |it| match it.0.pref? {
            RouterPreference::Low => int(1),
            RouterPreference::Medium => int(2),
            RouterPreference::High => int(3),
        }),
        // vrrpRouteRealmDst
        column(44, |it| realm(single_hop(it.0)?.realms, 0)),
        // vrrpRouteRealmSrc
        column(45, |it| realm(single_hop(it.0)?.realms, 16)),
        // vrrpRouteEncapType
        column(46, |it| encap(single_hop(it.0), Part::Type)),
        // vrrpRouteEncapMplsLabels
        column(47, |it| encap(single_hop(it.0), Part::Labels)),
        // vrrpRouteEncapId
        column(48, |it| encap(single_hop(it.0), Part::Id)),
        // vrrpRouteEncapDstAddress
        column(49, |it| encap(single_hop(it.0), Part::Destination)),
        // vrrpRouteEncapSrcAddress
        column(50, |it| encap(single_hop(it.0), Part::Source)),
        // vrrpRouteEncapTOS
        column(51, |it| encap(single_hop(it.0), Part::Tos)),
        // vrrpRouteEncapTTL
        column(52, |it| encap(single_hop(it.0), Part::Ttl)),
        // vrrpRouteEncapFlags
        column(53, |it| encap(single_hop(it.0), Part::Flags)),
        // vrrpRouteEncapIlaLocator
        column(54, |it| encap(single_hop(it.0), Part::Locator)),
        // vrrpRouteFastOpenNoCookie
        column(55, |it| truth(*it.0.metrics.values.get(&Metric::FastOpenNoCookie)? == 1)),
    ];
    type Row<'a> = (&'a Route, Router<'a>, usize);

    fn keys(data: &MibData) -> Vec<Key> {
        Key::of_lists(data.model.vrrp.iter().map(|router| router.routes.len()))
    }

    fn row(data: &MibData, [router, at, _]: RowPosition) -> Option<Self::Row<'_>> {
        let router = data.router(router)?;
        Some((router.model.routes.get(at)?, router, at))
    }
}

/// The kernel's number of the table `main`.
const MAIN: u32 = 254;

/// The next hop of a single-path route. The hops of a multipath route have weights.
fn single_hop(route: &Route) -> Option<&NextHop> {
    route.hops.first().filter(|hop| hop.weight == 0)
}

fn metric(route: &Route, metric: Metric) -> ObjectValue {
    gauge(*route.metrics.values.get(&metric)?)
}

fn lock(route: &Route, metric: Metric) -> ObjectValue {
    route.metrics.values.get(&metric)?;
    truth(route.metrics.locked.contains(&metric))
}

/// One of two realms: the destination's in the lower half, the source's above it; 0 is none.
fn realm(realms: Option<u32>, shift: u32) -> ObjectValue {
    gauge(Some(realms? >> shift & 0xffff).filter(|realm| *realm != 0)?)
}

/// A part of an encapsulation.
enum Part {
    Type,
    Labels,
    Id,
    Destination,
    Source,
    Tos,
    Ttl,
    Flags,
    Locator,
}

fn encap(hop: Option<&NextHop>, part: Part) -> ObjectValue {
    match (hop?.encap.as_ref()?, part) {
        (Encap::Mpls { .. }, Part::Type) => int(1),
        (Encap::Ip { destination, source, .. }, Part::Type) => {
            int(if destination.or(*source).is_some_and(|ip| ip.is_ipv6()) { 4 } else { 2 })
        }
        (Encap::Ila { .. }, Part::Type) => int(3),
        (Encap::Mpls { labels, .. }, Part::Labels) => {
            text(&labels.iter().map(u32::to_string).collect::<Vec<_>>().join("/"))
        }
        (Encap::Ip { id, .. }, Part::Id) => counter64((*id)?),
        (Encap::Ip { destination, .. }, Part::Destination) => address((*destination)?),
        (Encap::Ip { source, .. }, Part::Source) => address((*source)?),
        (Encap::Ip { tos, .. }, Part::Tos) => gauge((*tos)?),
        (Encap::Ip { ttl, .. } | Encap::Mpls { ttl, .. }, Part::Ttl) => gauge((*ttl)?),
        (Encap::Ip { flags, .. }, Part::Flags) => gauge((*flags)?),
        (Encap::Ila { locator }, Part::Locator) => counter64(*locator),
        _ => None,
    }
}

/// The next hops of multipath routes.
struct NextHops;

impl Table for NextHops {
    const ENTRY: &'static [u32] = &keepalived![2, 11, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpRouteNextHopAddressType
        column(2, |(hop, _)| address_type(hop.gateway?)),
        // vrrpRouteNextHopAddress
        column(3, |(hop, _)| address(hop.gateway?)),
        // vrrpRouteNextHopIfIndex
        column(4, |(hop, data)| int(data.interface(hop.interface.as_deref()?)?.index?)),
        // vrrpRouteNextHopIfName
        column(5, |(hop, _)| text(hop.interface.as_deref()?)),
        // vrrpRouteNextHopWeight
        column(6, |(hop, _)| gauge(hop.weight)),
        // vrrpRouteNextHopOnlink
        column(7, |(hop, _)| truth(hop.onlink)),
        // vrrpRouteNextHopRealmDst
        column(8, |(hop, _)| realm(hop.realms, 0)),
        // vrrpRouteNextHopRealmSrc
        column(9, |(hop, _)| realm(hop.realms, 16)),
        // vrrpRouteNextHopEncapType
        column(10, |(hop, _)| encap(Some(hop), Part::Type)),
        // vrrpRouteNextHopEncapMplsLabels
        column(11, |(hop, _)| encap(Some(hop), Part::Labels)),
        // vrrpRouteNextHopEncapId
        column(12, |(hop, _)| encap(Some(hop), Part::Id)),
        // vrrpRouteNextHopEncapDstAddress
        column(13, |(hop, _)| encap(Some(hop), Part::Destination)),
        // vrrpRouteNextHopEncapSrcAddress
        column(14, |(hop, _)| encap(Some(hop), Part::Source)),
        // vrrpRouteNextHopEncapTOS
        column(15, |(hop, _)| encap(Some(hop), Part::Tos)),
        // vrrpRouteNextHopEncapTTL
        column(16, |(hop, _)| encap(Some(hop), Part::Ttl)),
        // vrrpRouteNextHopEncapFlags
        column(17, |(hop, _)| encap(Some(hop), Part::Flags)),
        // vrrpRouteNextHopEncapIlaLocator
        column(18, |(hop, _)| encap(Some(hop), Part::Locator)),
    ];
    type Row<'a> = (&'a NextHop, &'a MibData);

    fn keys(data: &MibData) -> Vec<Key> {
        let mut keys = Vec::new();
        for (router, model) in data.model.vrrp.iter().enumerate() {
            for (at, route) in
                model.routes.iter().enumerate().filter(|(_, it)| single_hop(it).is_none())
            {
                keys.extend((0..route.hops.len()).map(|hop| {
                    let position = [router, at, hop];
                    Key::new(position.map(|at| at as u32 + 1), position)
                }));
            }
        }
        keys
    }

    fn row(data: &MibData, [router, at, hop]: RowPosition) -> Option<Self::Row<'_>> {
        Some((data.model.vrrp.get(router)?.routes.get(at)?.hops.get(hop)?, data))
    }
}

struct Rules;

impl Table for Rules {
    const ENTRY: &'static [u32] = &keepalived![2, 8, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpRuleDirection (obsolete, as the next three)
        column(2, |it| text(one_side(it.0)?.0)),
        // vrrpRuleAddressType
        column(3, |it| address_type(one_side(it.0)?.1.address)),
        // vrrpRuleAddress
        column(4, |it| address(one_side(it.0)?.1.address)),
        // vrrpRuleAddressMask
        column(5, |it| gauge(one_side(it.0)?.1.prefix)),
        // vrrpRuleRoutingTable
        column(6, |it| lookup(it.0)),
        // vrrpRuleStatus
        column(7, |it| is_set(it.1.status.map(|status| &status.rules), it.2)),
        // vrrpRuleInvert
        column(8, |it| truth(it.0.invert)),
        // vrrpRuleDestinationAddressType
        column(9, |it| address_type(it.0.to?.address)),
        // vrrpRuleDestinationAddress
        column(10, |it| address(it.0.to?.address)),
        // vrrpRuleDestinationAddressMask
        column(11, |it| gauge(it.0.to?.prefix)),
        // vrrpRuleSourceAddressType
        column(12, |it| address_type(it.0.from?.address)),
        // vrrpRuleSourceAddress
        column(13, |it| address(it.0.from?.address)),
        // vrrpRuleSourceAddressMask
        column(14, |it| gauge(it.0.from?.prefix)),
        // vrrpRuleTos
        column(15, |it| gauge(it.0.tos)),
        // vrrpRuleFwmark
        column(16, |it| gauge(it.0.fwmark?.0)),
        // vrrpRuleFwmask
        column(17, |it| gauge(it.0.fwmark?.1)),
        // vrrpRuleRealmDst
        column(18, |it| realm(it.0.realms, 0)),
        // vrrpRuleRealmSrc
        column(19, |it| realm(it.0.realms, 16)),
        // vrrpRuleInInterface
        column(20, |it| text(it.0.iif.as_deref()?)),
        // vrrpRuleOutInterface
        column(21, |it| text(it.0.oif.as_deref()?)),
        // vrrpRuleTarget
        column(22, |it| match it.0.action {
            RuleAction::Goto(target) => gauge(target),
            _ => None,
        }),
        // vrrpRuleAction: the kernel's numbers
        column(23, |it| match it.0.action {
            RuleAction::Lookup(_) => int(1),
            RuleAction::Goto(_) => int(2),
            RuleAction::Nop => int(3),
            RuleAction::Blackhole => int(6),
            RuleAction::Unreachable => int(7),
            RuleAction::Prohibit => int(8),
            RuleAction::Other(number) => int(number),
        }),
        // vrrpRuleTableNo
        column(24, |it| lookup(it.0)),
        // vrrpRulePreference
        column(25, |it| gauge(it.0.priority?)),
        // vrrpRuleSuppressPrefixLen
        column(26, |it| gauge(it.0.suppress_prefixlength?)),
        // vrrpRuleSuppressGroup
        column(27, |it| text(&it.0.suppress_ifgroup?.to_string())),
        // vrrpRuleTunnelIdHigh
        column(28, |it| gauge(it.0.tun_id? >> 32)),
        // vrrpRuleTunnelIdLow
        column(29, |it| gauge(it.0.tun_id? & u64::from(u32::MAX))),
        // vrrpRuleUidRangeStart
        column(30, |it| gauge(*it.0.uid_range.as_ref()?.start())),
        // vrrpRuleUidRangeEnd
        column(31, |it| gauge(*it.0.uid_range.as_ref()?.end())),
        // vrrpRuleL3mdev
        column(32, |it| truth(true).filter(|_| it.0.l3mdev)),
        // vrrpRuleIPProto
        column(34, |it| gauge(it.0.ip_proto?)),
        // vrrpRuleSrcPortStart
        column(35, |it| gauge(*it.0.sport.as_ref()?.start())),
        // vrrpRuleSrcPortEnd
        column(36, |it| gauge(*it.0.sport.as_ref()?.end())),
        // vrrpRuleDstPortStart
        column(37, |it| gauge(*it.0.dport.as_ref()?.start())),
        // vrrpRuleDstPortEnd
        column(38, |it| gauge(*it.0.dport.as_ref()?.end())),
    ];
    type Row<'a> = (&'a Rule, Router<'a>, usize);

    fn keys(data: &MibData) -> Vec<Key> {
        Key::of_lists(data.model.vrrp.iter().map(|router| router.rules.len()))
    }

    fn row(data: &MibData, [router, at, _]: RowPosition) -> Option<Self::Row<'_>> {
        let router = data.router(router)?;
        Some((router.model.rules.get(at)?, router, at))
    }
}

/// The `from` selector of a rule, or else its `to` selector: the obsolete columns can show only one.
fn one_side(rule: &Rule) -> Option<(&'static str, Network)> {
    rule.from.map(|from| ("from", from)).or(rule.to.map(|to| ("to", to)))
}

/// The routing table of a `lookup` rule.
fn lookup(rule: &Rule) -> ObjectValue {
    match rule.action {
        RuleAction::Lookup(table) => gauge(table),
        _ => None,
    }
}
