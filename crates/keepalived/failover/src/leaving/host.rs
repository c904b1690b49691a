//! The information about this machine that the core and the threads need.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use control::drain::exchange::Offer;
use handover::{Endpoint, Host, Scope};
use keepalived_conf::model::Address;
use netlink::nftables::Hop;
use netlink::{Link, LinkFlags, LinkKind, Network, RouteKind};
use vrrp::{Engine, RouterId};

use super::connections::{Site, Target};
use super::forwarding::Path;
use crate::kernel::{ObjectSet, Owner, is_link_local};
use crate::view::View;
use crate::vmac::Devices;

pub(crate) struct HostView<'a> {
    pub(crate) view: View<'a>,
    pub(crate) devices: &'a Devices,
    pub(crate) is_anycast_draining: bool,
    /// The supervisor has exited.
    pub(crate) is_orphaned: bool,
}

impl Host for HostView<'_> {
    fn engine(&self) -> &Engine {
        self.view.engine
    }

    fn other_nodes(&self) -> Vec<IpAddr> {
        let api = &self.view.model.global.api;
        let listed = api.nodes.iter().copied().filter(|_| api.token.is_some());
        listed.filter(|&it| !self.view.kernel.has_address(it)).collect()
    }

    fn drain_deadline(&self, router: RouterId) -> Duration {
        self.view.router(router).map_or(Duration::ZERO, |it| it.model.drain_deadline)
    }

    fn configured_addresses(&self, router: RouterId) -> Vec<IpAddr> {
        self.objects(router).into_iter().flat_map(|it| &it.addresses).map(Address::ip).collect()
    }

    fn leaving_addresses(&self, router: RouterId) -> Vec<IpAddr> {
        self.view.kernel.leaving_addresses(Owner::Router(router))
    }

    fn resettable_addresses(&self, router: RouterId) -> Vec<IpAddr> {
        let held = self.view.kernel.held_addresses(Owner::Router(router));
        let works = |index| self.view.kernel.link_at(index).is_some_and(Link::is_running);
        let reachable: HashSet<_> = held.filter(|it| works(it.ifindex)).map(|it| it.ip).collect();
        let mut addresses = self.leaving_addresses(router);
        addresses.retain(|ip| reachable.contains(ip));
        addresses
    }

    fn has_vmac(&self, router: RouterId) -> bool {
        !self.devices.vmacs_of(router, self.view.kernel).is_empty()
    }

    fn endpoints(&self, router: RouterId) -> Result<Vec<Endpoint>, String> {
        let mut leaving: HashSet<_> = self.leaving_addresses(router).into_iter().collect();
        // Sockets on a link-local address are bound to its interface.
        leaving.retain(|ip| !is_link_local(ip));
        let objects = self.objects(router);
        let is_blocked = objects.is_some_and(|it| it.is_blocked);
        let has_rules = objects.is_some_and(|it| !it.rules.is_empty());
        let obstacles = [
            (self.is_orphaned, "the supervisor has exited"),
            (is_blocked, "the addresses accept no connections (no_accept)"),
            (has_rules, "responses may need the virtual_rules, which leave with the instance"),
            (leaving.is_empty(), "no address leaves this machine"),
        ];
        if let Some((_, obstacle)) = obstacles.into_iter().find(|(applies, _)| *applies) {
            return Err(obstacle.to_owned());
        }
        let held = self.view.kernel.held_addresses(Owner::Router(router));
        held.filter(|it| leaving.remove(&it.ip)).map(|it| self.endpoint(it)).collect()
    }

    fn is_anycast_draining(&self) -> bool {
        self.is_anycast_draining
    }
}

impl HostView<'_> {
    /// The addresses that a survey examines.
    pub(super) fn targets(&self, scopes: &[Scope]) -> HashMap<IpAddr, Target> {
        let mut routes = HashMap::new();
        let target = |&scope: &Scope| {
            let leaving =
                routes.entry(scope.router).or_insert_with(|| self.leaving_routes(scope.router));
            let leaving_routes = if scope.has_moved { Vec::new() } else { leaving.clone() };
            (scope.address, Target { scope, leaving_routes })
        };
        scopes.iter().map(target).collect()
    }

    /// The networks around these virtual IPs, which may have left already.
    pub(super) fn site(&self, addresses: impl Iterator<Item = IpAddr>) -> Site {
        let configured = self.configured();
        let kernel = self.view.kernel;
        let subnets = |link: &Link| {
            let own = kernel.addresses_of(&link.name).filter(|it| !kernel.is_virtual(it.ip));
            (link.index, Vec::from_iter(own.map(|it| Network::new(it.ip, it.prefix_len))))
        };
        let own_by_link: HashMap<_, _> = kernel.links().map(subnets).collect();
        let link_of = |ip| {
            let address = configured.get(&ip);
            let index = address.and_then(|it| self.view.kernel.index_of(it.device()?));
            let index =
                index.and_then(|it| self.forwarding_link(it).ok()).map_or(0, |(it, _)| it.index);
            let own = own_by_link.get(&index).into_iter().flatten().copied();
            let subnet = address.map(|it| Network::new(ip, it.kernel.prefix_len));
            (ip, (index, own.chain(subnet).collect()))
        };
        let links = addresses.map(link_of).collect();
        let own: Vec<_> = own_by_link.into_values().flatten().collect();
        let virtual_ips = self.view.model.virtual_addresses().map(Address::ip);
        Site { links, local: own.iter().map(|it| it.address).chain(virtual_ips).collect(), own }
    }

    /// The forwarding path for each offered address. Adds the reason to `refused` for each that has none.
    pub(super) fn paths(
        &self,
        offers: &[Offer],
        refused: &mut BTreeMap<IpAddr, String>,
    ) -> HashMap<IpAddr, Path> {
        let configured = self.configured();
        let path = |&Offer { address, mac, .. }: &Offer| {
            let device = configured.get(&address).and_then(|it| it.device());
            let device = device.ok_or_else(|| format!("{address} is none of its virtual IPs"))?;
            let index =
                self.view.kernel.index_of(device).ok_or_else(|| format!("it has no {device}"))?;
            let (link, source) = self.forwarding_link(index)?;
            let hop = Hop { ifindex: link.index, source, destination: mac };
            let above = self.view.kernel.link_at(index).filter(|it| it.index != link.index);
            let vmac = above.and_then(|it| it.hw_address.as_slice().try_into().ok());
            Ok(Path { device: link.name.clone(), vmac, hop })
        };
        let results = offers.iter().map(|it| (it.address, path(it)));
        results
            .filter_map(|(ip, it)| Some((ip, it.map_err(|why| refused.insert(ip, why)).ok()?)))
            .collect()
    }

    fn objects(&self, router: RouterId) -> Option<&ObjectSet> {
        self.view.router(router).map(|it| &it.objects)
    }

    /// The configuration of each virtual IP. If several instances have it, one that holds it is preferred.
    fn configured(&self) -> HashMap<IpAddr, &Address> {
        let mut all = HashMap::new();
        for (router, plan) in self.view.all_routers() {
            for address in &plan.objects.addresses {
                if self.view.engine.holds(router) || !all.contains_key(&address.ip()) {
                    all.insert(address.ip(), address);
                }
            }
        }
        all
    }

    /// The destinations of the routes that leave with a router: its virtual routes, and the subnets of its addresses.
    fn leaving_routes(&self, router: RouterId) -> Vec<Network> {
        let held = self.view.kernel.held_addresses(Owner::Router(router));
        let subnets = held.map(|it| Network::new(it.ip, it.prefix_len).masked());
        let routes = self.objects(router).into_iter().flat_map(|it| &it.routes);
        let routes = routes.filter(|it| it.kind == RouteKind::Unicast).map(|it| it.destination);
        let mut all: Vec<_> = subnets.chain(routes).collect();
        all.dedup();
        all
    }

    fn endpoint(&self, address: &netlink::Address) -> Result<Endpoint, String> {
        let (link, mac) = self.forwarding_link(address.ifindex)?;
        let own = self.view.kernel.addresses_of(&link.name).find_map(|it| match it.ip {
            IpAddr::V4(ip) if !self.view.kernel.is_virtual(it.ip) => Some(ip),
            _ => None,
        });
        if own.is_none() && address.ip.is_ipv4() {
            return Err(format!("{} has no IPv4 address besides the virtual IPs", link.name));
        }
        let arp_sender = own.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let above = self.view.kernel.link_at(address.ifindex).filter(|it| it.index != link.index);
        let vmac = above.filter(|it| it.kind == LinkKind::Macvlan).map(|it| it.index);
        Ok(Endpoint { ip: address.ip, ifindex: link.index, mac, vmac, arp_sender })
    }

    /// The interface and MAC address by which nodes exchange the packets of an address on this interface. For a VMAC
    /// that is its parent.
    fn forwarding_link(&self, ifindex: u32) -> Result<(&Link, [u8; 6]), String> {
        let link = self.view.kernel.link_at(ifindex).and_then(|it| {
            match self.devices.is_managed(&it.name) {
                true => self.view.kernel.link_at(it.parent?),
                false => Some(it),
            }
        });
        let link = link.ok_or("the interface of an address is missing")?;
        if self.view.kernel.table_of(link.index).is_some() {
            return Err(format!("{} is in a VRF", link.name));
        }
        let has_neighbours = !link.flags.intersects(LinkFlags::NOARP | LinkFlags::LOOPBACK);
        let mac = link.hw_address.as_slice().try_into().ok().filter(|_| has_neighbours);
        Ok((link, mac.ok_or_else(|| format!("{} is no Ethernet interface", link.name))?))
    }
}
