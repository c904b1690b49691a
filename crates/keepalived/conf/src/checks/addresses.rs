//! Checks virtual addresses, masks, source addresses and peers against each other and against the host's interfaces.

use std::net::{IpAddr, Ipv4Addr};

use findings::source::{SourceMap, Span};

use super::{Interface, Subject};
use crate::diagnostic::{Addresses, Class, Diagnostics, IntoDiagnostic};
use crate::model::vrrp::Transport;
use crate::model::{Address, Family, Instance, Model, Network, Route, Rule};
use crate::tree::{Item, Tree};

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    missing_interfaces(subject, static_interfaces(subject.model), found);
    for instance in &subject.model.vrrp {
        for address in instance.all_addresses() {
            address_kind(address, found);
            against_interface(subject, instance, address, found);
        }
        no_masks(subject.sources, instance, found);
        included_twice(subject.sources, instance, found);
        first_link_local(instance, found);
        missing_interfaces(subject, interfaces_of(instance), found);
        peers(subject, instance, found);
    }
    let groups = subject.model.sync_groups.iter().map(|it| &it.tracks);
    for tracks in groups.chain(subject.model.announcements.iter().map(|it| &it.tracks)) {
        let names = tracks.interfaces.iter().map(|it| (&*it.name, it.name.span));
        missing_interfaces(subject, names, found);
    }
    for address in subject.model.announcements.iter().flat_map(|it| &it.addresses) {
        address_kind(address, found);
    }
}

/// Checks of an address that do not depend on its interface.
fn address_kind(address: &Address, found: &mut Diagnostics) {
    let ip = address.ip();
    let special = match ip {
        IpAddr::V4(ip) if ip.is_multicast() => "a multicast address",
        IpAddr::V4(Ipv4Addr::BROADCAST) => "the broadcast address",
        _ if ip.is_loopback() => "a loopback address",
        _ if ip.is_unspecified() => "the unspecified address",
        IpAddr::V6(ip) if ip.is_multicast() => "a multicast address",
        _ => "",
    };
    if !special.is_empty() {
        Addresses::SpecialAddress
            .warning(format!("{ip} is {special}"))
            .at(address.span, "cannot be a virtual address")
            .report_to(found);
        return;
    }
    let Network { address: IpAddr::V4(v4), prefix } = address.network else { return };
    if prefix >= 31 || prefix == 0 {
        return;
    }
    let host = u32::MAX >> prefix;
    let bits = u32::from(v4) & host;
    let kind = match bits {
        0 => "network",
        b if b == host => "broadcast",
        _ => return,
    };
    let mut diagnostic = Addresses::NotAHost
        .warning(format!("{v4} is the {kind} address of its subnet {}", address.network.masked()))
        .at(address.span, "no host can use it");
    if prefix < 24 {
        diagnostic = diagnostic.help("is the mask right?");
    }
    diagnostic.report_to(found);
}

fn against_interface(
    subject: &Subject<'_>,
    instance: &Instance,
    address: &Address,
    found: &mut Diagnostics,
) {
    let Some(name) = &address.interface else { return };
    let Interface::Present { addresses: own } = subject.environment.interface(name) else { return };
    let ip = address.ip();
    if own.iter().any(|own| own.address == ip) {
        if !instance.is_owner() {
            Addresses::OwnAddress
                .warning(format!("{ip} is already an address of {name}"))
                .at(address.span, "also configured as a virtual address")
                .help("this is expected if Keepalived is running here as MASTER")
                .help("otherwise remove it from the interface's own configuration")
                .report_to(found);
        }
        return;
    }
    let same: Vec<&Network> = own.iter().filter(|own| own.family() == address.family()).collect();
    // Subnets cannot be compared if the interface has no address of the family.
    if same.is_empty() || is_link_local(ip) {
        return;
    }
    match same.iter().find(|own| own.contains(&ip)) {
        None => {
            let known: Vec<String> = same
                .iter()
                .filter(|own| !is_link_local(own.address))
                .map(|own| own.masked().to_string())
                .collect();
            if known.is_empty() {
                return;
            }
            Addresses::OutsideSubnets
                .warning(format!("{ip} is not in any subnet of {name}"))
                .at(address.span, format!("{name} has {}", known.join(", ")))
                .help("hosts in these subnets cannot reach it by ARP; check the interface")
                .report_to(found);
        }
        Some(own) => {
            let host = if ip.is_ipv4() { 32 } else { 128 };
            if address.prefix_written
                && address.network.prefix != host
                && address.network.prefix != own.prefix
            {
                Addresses::MaskDiffers
                    .advice(format!(
                        "the mask of {} differs from the mask of {name}",
                        address.network
                    ))
                    .at(address.span, format!("{name} is in {}", own.masked()))
                    .help(format!("write {ip}/{host}, or {ip}/{}", own.prefix))
                    .report_to(found);
            }
        }
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.segments()[0] & 0xffc0 == 0xfe80,
    }
}

/// One piece of advice per instance, not one per address.
fn no_masks(sources: &SourceMap, instance: &Instance, found: &mut Diagnostics) {
    let bare: Vec<&Address> = instance.all_addresses().filter(|a| !a.prefix_written).collect();
    let Some((first, others)) = bare.split_first() else { return };
    let more = others.len();
    let prefix = first.network.prefix;
    let message = match more {
        0 => format!("{} has no prefix length", first.ip()),
        _ => format!("{} and {more} more have no prefix length", first.ip()),
    };
    let mut diagnostic = Addresses::NoMask
        .advice(message)
        .at(first.span, format!("treated as /{prefix}"))
        .help(format!(
            "add the prefix length ({}/{prefix}): it is correct for an address within the interface's subnet",
            first.ip()
        ));
    for address in bare {
        // The span covers the whole line, which starts with the address.
        let written = sources.text(address.span).split_whitespace().next().unwrap_or_default();
        if written.parse() == Ok(address.ip()) {
            let end = address.span.part(written.len(), 0);
            diagnostic = diagnostic.suggest(end, format!("/{}", address.network.prefix));
        }
    }
    diagnostic.report_to(found);
}

fn included_twice(sources: &SourceMap, instance: &Instance, found: &mut Diagnostics) {
    let includes = |span| sources.includes(sources.outermost(span));
    // If a whole instance is read twice, the second copy is ignored.
    let enclosing: Vec<Span> = includes(instance.name.span).collect();
    let is_read_twice = |include: &Span| {
        let before = &sources.file(include.file).text()[..include.start as usize];
        let before = before.rsplit('\n').next().unwrap_or_default().trim();
        !enclosing.contains(include) && !matches!(before, "" | "@standfast")
    };
    let mut all = instance.vips.iter().flat_map(|address| includes(address.span));
    let Some(include) = all.find(is_read_twice) else { return };
    Addresses::IncludedTwice
        .warning(format!("a node with Keepalived 2.2.7 rejects this node's adverts for `{}`", instance.name))
        .at(include, "it reads these addresses twice, and expects them twice")
        .help("on all nodes, put `include` at the start of its line; an `@ID` can go into the included file")
        .report_to(found);
}

fn first_link_local(instance: &Instance, found: &mut Diagnostics) {
    let Some(first) = instance.vips.first() else { return };
    if instance.family == Family::V6 && !is_link_local(first.ip()) {
        let message = format!("the first address of `{}` is not link-local", instance.name);
        // Keepalived also warns in strict mode.
        let finding = if instance.strict {
            Addresses::LinkLocalFirst.warning(message).class(Class::Complaint)
        } else {
            Addresses::LinkLocalFirst.advice(message)
        };
        finding
            .at(first.span, "RFC 9568 §5.2.9 requires fe80::… here")
            .help("this matters only if the router is the hosts' default gateway")
            .report_to(found);
    }
}

/// Interfaces that an instance names.
fn interfaces_of(instance: &Instance) -> impl Iterator<Item = (&str, Span)> {
    let own = instance.interface.iter().chain(&instance.vrf).map(|name| (&**name, name.span));
    let devices = instance
        .all_addresses()
        .filter_map(|a| a.dev.as_ref())
        .chain(instance.tracks.interfaces.iter().map(|t| &t.name))
        .map(|name| (&**name, name.span));
    let routes = instance.routes.iter().flat_map(interfaces_of_route);
    own.chain(devices).chain(routes).chain(instance.rules.iter().flat_map(interfaces_of_rule))
}

/// Interfaces that static addresses, routes and rules name.
fn static_interfaces(model: &Model) -> impl Iterator<Item = (&str, Span)> {
    let devices = model.static_addresses.iter().filter_map(|address| address.dev.as_ref());
    let routes = model.static_routes.iter().flat_map(interfaces_of_route);
    let rules = model.static_rules.iter();
    devices.map(|name| (&**name, name.span)).chain(routes).chain(rules.flat_map(interfaces_of_rule))
}

fn interfaces_of_rule(rule: &Rule) -> impl Iterator<Item = (&str, Span)> {
    rule.interfaces().map(|name| (name, rule.span))
}

fn interfaces_of_route(route: &Route) -> impl Iterator<Item = (&str, Span)> {
    route.interfaces().map(|name| (name, route.span))
}

/// Reports each missing interface at its first mention. VMACs are exempt: the daemon creates them.
fn missing_interfaces<'a>(
    subject: &Subject<'_>,
    names: impl Iterator<Item = (&'a str, Span)>,
    found: &mut Diagnostics,
) {
    let dynamic = subject.model.global.dynamic_interfaces.is_some();
    let mut seen = Vec::new();
    for (name, span) in names {
        if seen.contains(&name)
            || subject.environment.interface(name) != Interface::Missing
            || subject.model.own_devices().any(|own| own == name)
        {
            continue;
        }
        seen.push(name);
        let class = if dynamic { Class::Unnoticed } else { Class::Complaint };
        let mut diagnostic = if dynamic {
            Addresses::NoInterface
                .advice(format!("there is no interface {name}"))
                .help("`dynamic_interfaces` is set, so it is used when it appears")
        } else {
            Addresses::NoInterface
                .error(format!("there is no interface {name}"))
                .help("see `ip link`; with `dynamic_interfaces` it may appear later")
        };
        diagnostic = diagnostic.class(class).at(span, "on this machine");
        diagnostic.report_to(found);
    }
}

fn peers(subject: &Subject<'_>, instance: &Instance, found: &mut Diagnostics) {
    let Transport::Unicast { peers } = &instance.transport else { return };
    let own: Vec<Network> = match instance.interface.as_ref() {
        Some(name) => match subject.environment.interface(name) {
            Interface::Present { addresses } => addresses,
            _ => Vec::new(),
        },
        None => Vec::new(),
    };
    if let (Some(source), Some(at)) = (instance.source, instance.origin("unicast_src_ip").span())
        && !own.is_empty()
        && !own.iter().any(|own| own.address == source)
    {
        let name = instance.interface.as_deref().unwrap_or_default();
        Addresses::SourceMissing
            .warning(format!("{source} is not an address of {name}"))
            .at(at, "the source of the adverts")
            .help("peers send their adverts to it: the instance stays in FAULT until the address exists")
            .report_to(found);
    }
    for peer in peers {
        let span = peer_span(subject.tree, &instance.name, peer.address);
        let is_source = instance.source == Some(peer.address);
        let is_own = own.iter().any(|own| own.address == peer.address);
        if is_source || is_own {
            let mut diagnostic = Addresses::OwnPeer.warning(format!("the peer {} is this node itself", peer.address))
            .help("list only the other nodes; in a file shared by all nodes, `@^ID` before the line skips it on node ID");
            if let Some(span) = span {
                diagnostic = diagnostic.at(span, "");
            }
            if let (true, Some(source)) = (is_source, instance.origin("unicast_src_ip").span()) {
                diagnostic = diagnostic.also(source, "this node's address");
            }
            diagnostic.report_to(found);
        }
    }
}

/// Finds the span of a peer in the tree, because the model does not keep it.
fn peer_span(tree: &Tree, instance: &str, peer: IpAddr) -> Option<findings::source::Span> {
    tree.instance(instance)?
        .items()
        .iter()
        .filter(|item| item.keyword.as_str() == "unicast_peer")
        .flat_map(Item::items)
        .find(|line| line.keyword.parse() == Ok(peer))
        .map(|line| line.keyword.span)
}
