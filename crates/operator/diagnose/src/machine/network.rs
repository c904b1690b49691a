//! Interfaces, firewall and ARP: whether adverts arrive and neighbours can reach the virtual IPs.

use std::net::IpAddr;

use keepalived_conf::adverts::firewalld;
use keepalived_conf::model::vrrp::Transport;
use keepalived_conf::model::{Address, Family, Instance};

use super::snapshot::Interface;
use super::{HostFinding, Subject};

/// Rules that drop adverts, BFD or clients.
pub(super) fn firewall(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    for barrier in &subject.host.barriers {
        let (first, rest) = barrier.consequence().split_at(1);
        let mut why = format!("{}{rest}.", first.to_uppercase());
        let remedy = barrier.remedy();
        if !remedy.contains("--permanent") {
            why += " The command below lasts until the next firewall reload or reboot. Add the accept rule to \
                 the permanent configuration too.";
        }
        found
            .push(HostFinding::error("firewall-drops-vrrp", barrier.to_string(), &why).fix(remedy));
    }
    for (address, location) in &subject.host.blocked_listeners {
        let port = address.port();
        found.push(
            HostFinding::warning(
                "firewall-drops-clients",
                format!("the firewall drops connections to {address}: {location}"),
                "While this node is MASTER or announced, clients cannot reach the proxy, and this does not \
                 trigger a failover. Open the port in the firewall's configuration, or use one of these \
                 commands, which open it for all sources and addresses.",
            )
            .fix(format!("ufw allow {port}/tcp"))
            .fix(firewalld(&format!("--add-port={port}/tcp"))),
        );
    }
    blocked_bfd_ports(subject, found);
    let (Some(entries), Some(limit)) =
        (subject.host.tracked_connections, subject.host.number("net/netfilter/nf_conntrack_max"))
    else {
        return;
    };
    if limit > 0 && entries * 10 >= limit * 9 {
        found.push(
            HostFinding::error(
                "connection-table-full",
                format!("the conntrack table has {entries} entries, and the limit is {limit}"),
                "Above the limit, the kernel drops new connections to all services.",
            )
            .fix(format!("sysctl -w net.netfilter.nf_conntrack_max={}", limit * 4)),
        );
    }
}

fn blocked_bfd_ports(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let mut report = |port: u16, finding: HostFinding| {
        let finding = finding.fix(format!("ufw allow {port}/udp"));
        found.push(finding.fix(firewalld(&format!("--add-port={port}/udp"))));
    };
    for (port, location) in &subject.host.blocked_bfd_ports {
        let what = format!("the firewall drops BFD on UDP port {port}: {location}");
        let why = "The `bfd_instance` stays down, and so does everything that tracks it. Open the port for \
             the neighbour in the firewall's configuration, or for all sources with one of these commands.";
        report(*port, HostFinding::warning("firewall-drops-bfd", what, why));
    }
    if let Some((port, location)) = &subject.host.blocked_takeover_port {
        let what =
            format!("the firewall drops fast takeover packets on UDP port {port}: {location}");
        let why = "If this node dies as MASTER, failover waits for the advert timeout, as with Keepalived, \
             instead of 0.2 s. Open the port for the other nodes in the firewall's configuration, or for all \
             sources with one of these commands. Or remove `fast_takeover`.";
        report(*port, HostFinding::advice("firewall-slows-takeover", what, why));
    }
}

/// Whether virtual routers have interfaces that can carry them.
pub(super) fn interfaces(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    if subject.host.interfaces.is_empty() {
        return;
    }
    let mut checked: Vec<&str> = Vec::new();
    for (instance, name) in subject.routers() {
        multicast(subject, instance, name, found);
        if checked.contains(&name) {
            continue;
        }
        checked.push(name);
        let Some(interface) = subject.host.interface(name) else {
            found.push(
                HostFinding::error(
                    "no-interface",
                    format!("there is no interface {name}"),
                    "The virtual router stays in FAULT until it appears.",
                )
                .fix("ip -brief link"),
            );
            continue;
        };
        state(interface, found);
        bond(interface, found);
        if instance.source.is_none() {
            let has = interface.addresses.iter().any(|it| it.family() == instance.family);
            if !has && instance.family == Family::V4 {
                found.push(
                    HostFinding::error(
                        "no-address",
                        format!("{name} has no IPv4 address of its own"),
                        "Adverts need a source address, so the virtual router stays in FAULT.",
                    )
                    .fix(format!("ip address add ADDRESS/PREFIX dev {name}")),
                );
            }
        }
    }
    for name in subject.model.vrrp.iter().flat_map(needed) {
        if let Some(interface) = subject.host.interface(name).filter(|_| !checked.contains(&name)) {
            checked.push(name);
            state(interface, found);
        }
    }
    for (instance, name) in subject.routers() {
        let setting = format!("net/ipv6/conf/{name}/disable_ipv6");
        let needs = instance.all_addresses().any(|it| it.ip().is_ipv6());
        if needs && subject.host.number(&setting) == Some(1) {
            found.push(
                HostFinding::error(
                    "ipv6-disabled",
                    format!("IPv6 is disabled on {name}"),
                    "The kernel refuses the virtual IPv6 addresses.",
                )
                .fix(format!("sysctl -w net/ipv6/conf/{name}/disable_ipv6=0")),
            );
            break;
        }
    }
}

/// The interfaces without which an instance is in FAULT: those that its addresses name with `dev`, and those that it
/// tracks without a weight.
fn needed(instance: &Instance) -> impl Iterator<Item = &str> {
    let addresses = instance.all_addresses().filter(|it| !it.no_track);
    let tracked =
        instance.tracks.interfaces.iter().filter(|it| it.weight.value == 0 && !it.weight.reverse);
    addresses.filter_map(|it| it.interface.as_deref()).chain(tracked.map(|it| &*it.name))
}

fn state(interface: &Interface, found: &mut Vec<HostFinding>) {
    let name = &interface.name;
    if !interface.is_up {
        found.push(
            HostFinding::error(
                "interface-down",
                format!("{name} is administratively down"),
                "The virtual router stays in FAULT.",
            )
            .fix(format!("ip link set {name} up")),
        );
    } else if !interface.is_running {
        found.push(
            HostFinding::error(
                "no-carrier",
                format!("{name} has no carrier"),
                "The virtual router stays in FAULT. Check the cable, the switch port and the device at the \
                 other end.",
            )
            .fix(format!("ethtool {name}")),
        );
    }
}

fn bond(interface: &Interface, found: &mut Vec<HostFinding>) {
    let Some(bond) = &interface.bond else { return };
    let name = &interface.name;
    if bond.monitoring == 0 && !bond.has_arp_monitoring {
        found.push(
            HostFinding::warning(
                "bond-unwatched",
                format!("the bond {name} has no link monitoring"),
                "A dead link stays in use and loses its share of the packets, including adverts.",
            )
            .fix(format!("echo 100 > /sys/class/net/{name}/bonding/miimon")),
        );
    }
    let dead: Vec<&str> =
        bond.ports.iter().filter(|(_, up)| !up).map(|(port, _)| port.as_str()).collect();
    if !dead.is_empty() && dead.len() < bond.ports.len() {
        found.push(
            HostFinding::warning(
                "bond-degraded",
                format!("the bond {name} has lost {}", dead.join(", ")),
                "One more link failure may disconnect the machine.",
            )
            .fix(format!("cat /proc/net/bonding/{name}")),
        );
    }
}

fn multicast(subject: &Subject<'_>, instance: &Instance, name: &str, found: &mut Vec<HostFinding>) {
    if matches!(instance.transport, Transport::Unicast { .. }) {
        return;
    }
    let unicast = "in the vrrp_instance: unicast_peer { ADDRESS OF THE OTHER NODE }";
    if let Some(cloud) = &subject.host.cloud {
        if found.iter().all(|it| it.name != "cloud-without-multicast") {
            found.push(
                HostFinding::error(
                    "cloud-without-multicast",
                    format!("`{}` uses multicast, which {cloud} does not support", instance.name),
                    "The nodes receive no adverts from each other, and both become MASTER. ARP cannot move \
                     an address there either: a notify script must call the provider's API.",
                )
                .fix(unicast),
            );
        }
    } else if subject.host.interface(name).is_some_and(|it| !it.has_multicast) {
        found.push(
            HostFinding::error(
                "no-multicast",
                format!("{name} cannot send to multicast groups"),
                "The nodes receive no adverts from each other, and both become MASTER.",
            )
            .fix(format!("ip link set {name} multicast on"))
            .fix(unicast),
        );
    }
}

/// Addresses that two machines have.
pub(super) fn duplicates(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    for probe in &subject.host.address_probes {
        let (address, others) = (probe.address, probe.others.join(" and "));
        let is_duplicate = probe.is_ours || probe.others.len() > 1;
        if !is_duplicate {
            continue;
        }
        if let Some(by_hand) = probe.static_address.filter(|_| subject.is_virtual(address.into())) {
            let interface = &probe.interface;
            let mut own =
                subject.host.interface(interface).into_iter().flat_map(|it| &it.addresses);
            let remedy = if own.any(|it| it.address.is_ipv4()) {
                // Otherwise the kernel also deletes the secondary addresses of the subnet, usually the machine's own.
                format!(
                    "sysctl -w net/ipv4/conf/{interface}/promote_secondaries=1 && ip address del {by_hand} dev {interface}"
                )
            } else {
                format!(
                    "{interface} has no other address: if this is the machine's own, choose another virtual IP"
                )
            };
            found.push(
                HostFinding::error(
                    "duplicate-address",
                    format!("{address} is on {interface}, but the daemon did not add it; {others} has it too"),
                    "Clients reach either machine. If the address is also in the interface's static \
                     configuration, remove it there, or it will come back.",
                )
                .fix(remedy),
            );
            continue;
        }
        let who = if probe.is_ours { format!("this machine and {others}") } else { others };
        let finding = HostFinding::error(
            "duplicate-address",
            format!("{who} have {address}, on {}", probe.interface),
            "Clients reach either machine, depending on their ARP caches.",
        );
        found.push(if subject.is_virtual(address.into()) {
            finding
                .fix("standfast status; standfast doctor     # on the other machine too")
                .fix("standfast check --pair FILE1 FILE2")
                .fix("ip -brief link     # on each node; an unknown MAC belongs to another host")
        } else {
            finding.fix(format!("ip neighbour show {address}"))
        });
    }
}

/// A missing default route. Unlike other network managers, ifupdown does not restore it.
fn gateways(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    for gateway in &subject.host.lost_gateways {
        // The file may also describe interfaces that are not in use.
        let reaches_gateway =
            |it: &&Interface| it.is_up && it.addresses.iter().any(|net| net.contains(gateway));
        let candidates: Vec<_> = subject.host.interfaces.iter().filter(reaches_gateway).collect();
        // A link-local gateway is reachable through every interface.
        let name = match candidates[..] {
            [] => continue,
            [interface] => interface.name.as_str(),
            _ => "INTERFACE",
        };
        found.push(
            HostFinding::warning(
                "no-default-route",
                format!("there is no default route, although /etc/network/interfaces names the gateway {gateway}"),
                "Clients in other networks get no response from this node, and this does not trigger a \
                 failover. The kernel removes the route when the interface goes down or loses its address.",
            )
            .fix(format!("ip route add default via {gateway} dev {name}")),
        );
    }
}

/// Checks default routes, which interfaces reply to ARP requests, and whether the reverse path filter drops adverts.
pub(super) fn arp(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    gateways(subject, found);
    let host = subject.host;
    let non_loopback = || host.interfaces.iter().filter(|it| !it.is_loopback);
    let lo = host.interfaces.iter().filter(|it| it.is_loopback).flat_map(|it| &it.addresses);
    for own in lo.filter(|it| it.address.is_ipv4() && !it.address.is_loopback()) {
        let replies = |it: &&Interface| {
            it.addresses.iter().any(|net| net.contains(&own.address))
                && host.effective_setting("ipv4", &it.name, "arp_ignore") == Some(0)
        };
        let Some(interface) = non_loopback().find(replies) else { continue };
        found.push(
            HostFinding::error(
                "answers-for-loopback",
                format!("this machine replies to ARP requests for {} (on lo) via {}", own.address, interface.name),
                "With direct routing, only the load balancer may reply. Otherwise clients bypass it and \
                 connect to this real server.",
            )
            .fix("sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2"),
        );
    }
    // The route to the clients uses the parent interface, if that is in their subnet.
    let ignores_arp = |it: &Address| {
        let parent = it.interface.as_deref().and_then(|name| host.interface(name));
        let mut nets = parent.into_iter().flat_map(|parent| &parent.addresses);
        it.vmac.is_some() && it.ip().is_ipv4() && nets.any(|net| net.contains(&it.ip()))
    };
    if host.number("net/ipv4/conf/all/arp_filter") == Some(1)
        && let Some(instance) =
            subject.model.vrrp.iter().find(|it| it.all_addresses().any(ignores_arp))
    {
        found.push(
            HostFinding::warning(
                "vmac-answers-no-arp",
                format!("all/arp_filter is on, and `{}` has a VMAC", instance.name),
                "Unless routing rules send the replies through the VMAC, it ignores ARP requests, and \
                 clients lose the virtual IP shortly after each takeover. Set arp_filter on individual \
                 interfaces instead.",
            )
            .fix("sysctl -w net.ipv4.conf.all.arp_filter=0"),
        );
    }
    for (instance, name) in subject.routers().filter(|(it, _)| it.family == Family::V4) {
        // If adverts arrive on a VMAC, the daemon sets `rp_filter` itself.
        if instance.own_device.is_some() && !instance.vmac_xmit_base {
            continue;
        }
        let Some(own) = host.interface(name) else { continue };
        let Some(level @ 1..) = host.effective_setting("ipv4", name, "rp_filter") else { continue };
        // Without a source address, `no-address` is reported instead.
        if instance.source.is_some() && !own.addresses.iter().any(|it| it.address.is_ipv4()) {
            found.push(
                HostFinding::warning(
                    "reverse-path-filter",
                    format!("{name} has no IPv4 address of its own, and rp_filter is {level}"),
                    "On such an interface, loose mode acts like strict mode. Unless the route to the other \
                     node uses this interface, a BACKUP receives no adverts and repeatedly becomes MASTER.",
                )
                .fix(format!(
                    "sysctl -w net/ipv4/conf/all/rp_filter=0 net/ipv4/conf/{name}/rp_filter=0"
                )),
            );
            break;
        }
        if level != 1 {
            continue;
        }
        let shares = |other: &&Interface| {
            other.name != own.name
                && other.is_running
                && other.addresses.iter().any(|net| {
                    let is_there = |it: &IpAddr| net.address.is_ipv4() && net.contains(it);
                    own.addresses.iter().any(|it| is_there(&it.address))
                })
        };
        let Some(other) = non_loopback().find(shares) else { continue };
        found.push(
            HostFinding::warning(
                "reverse-path-filter",
                format!("{name} and {} are in the same subnet, and rp_filter is strict", other.name),
                "The kernel drops adverts that arrive on a different interface than the route back to \
                 their sender.",
            )
            .fix(format!("sysctl -w net/ipv4/conf/{name}/rp_filter=2")),
        );
        break;
    }
}
