//! Whether the routers receive the announcements of `announce_instance`.

use std::net::IpAddr;

use keepalived_conf::model::Address;
use keepalived_conf::model::announcement::ANNOUNCED;

use super::{HostFinding, Subject, programs};

const FRR: &str = "bgpd";

pub(super) fn routing(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let announced: Vec<IpAddr> =
        subject.model.announcements.iter().flat_map(|it| &it.addresses).map(Address::ip).collect();
    if announced.is_empty() {
        return;
    }
    loopback(subject, &announced, found);
    // Only FRR can be queried.
    if subject.model.announcements.iter().all(|it| it.routing_daemon != FRR) {
        return;
    }
    if subject.host.unchecked.iter().any(|(area, _)| *area == "announcements") {
        return;
    }
    let Some(routing) = &subject.host.routing else {
        let restart = programs::service_command(subject.host, "restart", "frr");
        found.push(
            HostFinding::error(
                "no-routing-daemon",
                "FRR's bgpd does not respond",
                "No router receives the announcements, so no clients reach this node. Restarting FRR \
                 interrupts its other protocols, such as OSPF.",
            )
            .fix("apt install frr")
            .fix(format!("sed -i 's/^bgpd=no/bgpd=yes/' /etc/frr/daemons && {restart}")),
        );
        return;
    };
    if let Some(id) = routing.router_id.filter(|id| announced.contains(id)) {
        found.push(
            HostFinding::error(
                "shared-router-id",
                format!("FRR uses the announced address {id} as its router ID"),
                "All nodes then have the same router ID, and BGP sessions reset whenever the address is \
                 announced or withdrawn.",
            )
            .fix("in `router bgp`: bgp router-id OWN-ADDRESS"),
        );
    }
    for neighbour in &routing.without_bfd {
        found.push(
            HostFinding::warning(
                "router-without-bfd",
                format!("BGP with {neighbour} is up, but BFD is not"),
                "If this node dies, the router keeps sending it clients until the BGP hold time expires, \
                 often three minutes. BFD needs UDP port 3784 open in the firewall (4784 for multihop), \
                 `bfdd=yes` in /etc/frr/daemons, and BFD configured on the router.",
            )
            .fix("vtysh -c 'show bfd peers'"),
        );
    }
    let unadvertised = routing.advertised.iter().filter(|(_, neighbours)| *neighbours == 0);
    if let Some((address, _)) = unadvertised.min() {
        found.push(
            HostFinding::error(
                "not-announced",
                format!("{address} is on {ANNOUNCED}, but FRR advertises it to no neighbour"),
                "No router sends clients to this node.",
            )
            .fix("vtysh -c 'show bgp summary'")
            .fix("in `router bgp`: redistribute connected route-map standfast (see docs/many-nodes.md)"),
        );
    }
}

/// An announced address that is also on `lo`. FRR prefers that one, and then announces nothing.
fn loopback(subject: &Subject<'_>, announced: &[IpAddr], found: &mut Vec<HostFinding>) {
    let loopbacks = subject.host.interfaces.iter().filter(|it| it.is_loopback);
    let mut addresses = loopbacks.flat_map(|it| it.addresses.iter().map(move |at| (it, at)));
    if let Some((interface, address)) = addresses.find(|(_, at)| announced.contains(&at.address)) {
        let name = &interface.name;
        found.push(
            HostFinding::error(
                "announced-address-on-loopback",
                format!("{} is on {name} too", address.address),
                "FRR prefers the address on that interface and does not announce Standfast's.",
            )
            .fix(format!("ip address del {address} dev {name}")),
        );
    }
}
