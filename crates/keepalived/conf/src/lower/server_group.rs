//! `virtual_server_group`.

use std::net::IpAddr;

use netlink::ipvs::Forwarding;
use rustc_hash::FxHashMap;

use super::context::{Context, parse_network, unsigned};
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::model::balancer::{GroupEntry, RealServer, Service};
use crate::model::{Family, Model, Name, VirtualServer, VirtualServerGroup};
use crate::tree::{Item, Token};

impl Context<'_> {
    /// A `virtual_server_group` block; `None` if it has no members.
    pub(super) fn server_group(&mut self, block: &Item, name: Name) -> Option<VirtualServerGroup> {
        let mut entries: Vec<GroupEntry> = Vec::new();
        for line in block.items() {
            let Some(entry) = self.group_entry(line) else { continue };
            if entries.contains(&entry) {
                Language::DuplicateEntry
                    .warning("duplicate line")
                    .at(line.line_span, "ignored")
                    .unreported()
                    .report_to(self);
                continue;
            }
            entries.push(entry);
        }
        if entries.is_empty() {
            // Only a warning: a generated file may briefly have an empty group, and that must not block a reload.
            Language::Incomplete
                .warning(format!("`virtual_server_group {name}` has no members"))
                .at(name.span, "not used, nor is a virtual server that has only this group")
                .report_to(self);
            return None;
        }
        let group = VirtualServerGroup { name, entries };
        self.names.define_family(&group);
        Some(group)
    }

    fn group_entry(&mut self, line: &Item) -> Option<GroupEntry> {
        let first = &line.keyword;
        if &**first == "fwmark" {
            let mark = self.mark_number(line.args.first(), first.span)?;
            let family = match line.args.get(1) {
                None => None,
                Some(word) => Some(self.family_word(word)?),
            };
            return Some(GroupEntry::FwMark { mark, family });
        }
        let port = match line.args.first() {
            None => 0,
            Some(token) => self.port(token, 0)?,
        };
        let (first, last) = self.address_range(first)?;
        Some(GroupEntry::Addresses { first, last, port })
    }

    /// `IP`, `IP-LAST`, `IP-IP` or `IP/PREFIX`.
    fn address_range(&mut self, token: &Token) -> Option<(IpAddr, IpAddr)> {
        let invalid = |cx: &mut Self, why: &str| {
            Language::BadAddress
                .error(format!("`{}` is not an address range: {why}", &**token))
                .naming(token.as_str())
                .at(token.span, "the line is ignored")
                .report_to(cx);
            None
        };
        if let Ok(ip) = token.parse::<IpAddr>() {
            return Some((ip, ip));
        }
        if token.contains('/') {
            let Ok((net, _)) = parse_network(token) else {
                return invalid(self, "expected IP/PREFIX");
            };
            let bits: u8 = if net.address.is_ipv4() { 32 } else { 128 };
            let host = u128::MAX.checked_shr(128 - u32::from(bits - net.prefix)).unwrap_or(0);
            let number = as_number(net.address);
            if number & host != 0 {
                return invalid(self, "host bits are set");
            }
            return Some((net.address, with_family_of(net.address, number | host)));
        }
        let Some((first, last)) = token.split_once('-') else {
            self.bad_address(token, "virtual_server_group");
            return None;
        };
        let Ok(start) = first.parse::<IpAddr>() else {
            return invalid(self, "it does not start with an address");
        };
        let end = match last.parse::<IpAddr>() {
            // Keepalived accepts a single-address range only in this form.
            Ok(end) if end == start => return Some((start, end)),
            Ok(end) if end.is_ipv4() == start.is_ipv4() => end,
            Ok(_) => return invalid(self, "IPv4 and IPv6 are mixed"),
            // Only the last part: decimal for IPv4, hexadecimal for IPv6.
            Err(_) => {
                let (part, max) = match start {
                    IpAddr::V4(_) => (unsigned(last).map(u128::from), 0xff),
                    IpAddr::V6(_) => (u128::from_str_radix(last, 16).ok(), 0xffff),
                };
                let Some(part) = part.filter(|p| *p <= max) else {
                    return invalid(self, "its end is too large or not a number");
                };
                with_family_of(start, as_number(start) & !max | part)
            }
        };
        if as_number(end) <= as_number(start) {
            return invalid(self, "its end is not above its start");
        }
        Some((start, end))
    }
}

fn as_number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u32::from(ip).into(),
        IpAddr::V6(ip) => ip.into(),
    }
}

/// Converts a number to an address of the family of `ip`.
fn with_family_of(ip: IpAddr, number: u128) -> IpAddr {
    match ip {
        IpAddr::V4(_) => IpAddr::V4(((number & u128::from(u32::MAX)) as u32).into()),
        IpAddr::V6(_) => IpAddr::V6(number.into()),
    }
}

/// The family of the first entry that has one.
pub(super) fn family(group: &VirtualServerGroup) -> Option<Family> {
    group.entries.iter().find_map(family_of_entry)
}

fn family_of_entry(entry: &GroupEntry) -> Option<Family> {
    match entry {
        GroupEntry::Addresses { first, .. } => Some(Family::of(first)),
        GroupEntry::FwMark { family, .. } => *family,
    }
}

/// Reports members of a group that no server of this service can serve.
fn check_families(cx: &mut Context<'_>, vs: &VirtualServer, group: &VirtualServerGroup) {
    let mut families = group.entries.iter().filter_map(family_of_entry);
    if let Some(other) = families.find(|it| *it != vs.family)
        && !vs.real_servers.iter().any(is_tunnel)
    {
        Language::FamilyMismatch
            .warning(format!(
                "the {other} members of the group `{}` get none of these servers",
                group.name
            ))
            .at(vs.span.0, format!("its servers are {}", vs.family))
            .help("write a group and a virtual server for each family, or use `lb_kind TUN`")
            .unreported()
            .report_to(cx);
    }
}

/// Gives a service the family of its group, even if the group is defined later, unless its servers fix the family.
fn inherit_family(vs: &mut VirtualServer, groups: &FxHashMap<&str, &VirtualServerGroup>) {
    let Service::Group(name) = &vs.service else { return };
    let is_fixed = vs.real_servers.iter().any(|it| it.host.family().is_some() && !is_tunnel(it));
    if !is_fixed {
        vs.family = groups.get(&**name).copied().and_then(family).unwrap_or(vs.family);
    }
}

const fn is_tunnel(server: &RealServer) -> bool {
    matches!(server.forwarding, Forwarding::Tunnel(_))
}

/// Reports a sorry server that a service, or a member of its group, cannot reach.
fn check_sorry_server(
    cx: &mut Context<'_>,
    vs: &VirtualServer,
    groups: &FxHashMap<&str, &VirtualServerGroup>,
) {
    let Some(sorry) = &vs.sorry_server else { return };
    let family = Family::of(&sorry.address.ip());
    let differs = |entry: &GroupEntry| family_of_entry(entry).unwrap_or(vs.family) != family;
    let is_unreachable = match &vs.service {
        Service::Group(name) => {
            groups.get(&**name).is_some_and(|group| group.entries.iter().any(differs))
        }
        _ => vs.family != family,
    };
    if is_unreachable && !matches!(sorry.forwarding, Forwarding::Tunnel(_)) {
        Language::FamilyMismatch
            .error(format!(
                "the sorry server is {family}, but the service has the other address family"
            ))
            .at(vs.span.0, "it is not used for that service: the servers that are up keep serving")
            .help("only a tunnel can change the family: sorry_server_lvs_method TUN")
            .report_to(cx);
    }
}

/// Checks services against their groups, which may be defined after them. Removes the services of empty groups.
pub(super) fn resolve_services(cx: &mut Context<'_>, model: &mut Model) {
    let groups = model.virtual_server_groups.iter();
    let groups: FxHashMap<&str, _> = groups.map(|group| (&*group.name, group)).collect();
    model.virtual_servers.retain(|vs| match &vs.service {
        Service::Group(name) => groups.contains_key(&**name),
        _ => true,
    });
    for vs in &mut model.virtual_servers {
        inherit_family(vs, &groups);
        check_sorry_server(cx, vs, &groups);
        let Service::Group(name) = &vs.service else { continue };
        let Some(group) = groups.get(&**name) else { continue };
        check_families(cx, vs, group);
        let is_mark = |entry: &GroupEntry| matches!(entry, GroupEntry::FwMark { .. });
        if let Some(span) = vs.origins.of("protocol").span()
            && group.entries.iter().all(is_mark)
        {
            Language::NoEffect
                .warning(format!(
                    "the group `{name}` contains only firewall marks, which have no protocol"
                ))
                .at(span, "ignored")
                .report_to(cx);
        }
        let portless = |entry: &GroupEntry| matches!(entry, GroupEntry::Addresses { port: 0, .. });
        if vs.persistence_timeout.is_none() && group.entries.iter().any(portless) {
            Language::Conflict
                .warning(format!(
                    "the group `{name}` has a member without a port, which requires persistence"
                ))
                .at(vs.span.0, "persistence_timeout 360 is used")
                .report_to(cx);
        }
        let fixed = vs.real_servers.iter().filter(|s| s.forwarding != Forwarding::Nat);
        for server in fixed.filter(|server| server.port != 0) {
            let differs = |entry: &&GroupEntry| match entry {
                GroupEntry::Addresses { port, .. } => *port != server.port,
                GroupEntry::FwMark { .. } => true,
            };
            let Some(entry) = group.entries.iter().find(differs) else { continue };
            let used = match entry {
                GroupEntry::Addresses { port, .. } => *port,
                GroupEntry::FwMark { .. } => 0,
            };
            Language::Conflict
                .warning(format!(
                    "the port of {} {} differs from that of a member of the group `{name}`",
                    server.host, server.port
                ))
                .at(server.span.0, format!("{used} is used there"))
                .help("only NAT can change the port")
                .report_to(cx);
        }
    }
}
