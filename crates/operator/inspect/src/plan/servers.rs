//! The effects of a new configuration on virtual servers and their IPVS connections.

use control::Balancing;
use control::balancing::{RealServer as Live, VirtualServer as LiveService};
use keepalived_conf::model::balancer::{RealServer, Service, VirtualServer};
use keepalived_conf::model::{Family, Model};

use super::Change;
use super::blocks::PLACEHOLDER;

/// Compares two models; `status` has the open connections.
pub(super) fn compare(old: &Model, new: &Model, status: Option<&Balancing>) -> Vec<Change> {
    let mut changes = Vec::new();
    let same = |a: &VirtualServer, b: &VirtualServer| {
        (&a.service, a.protocol, a.family) == (&b.service, b.protocol, b.family)
    };
    for before in &old.virtual_servers {
        let subject = subject(before);
        match new.virtual_servers.iter().find(|after| same(before, after)) {
            Some(after) => compare_virtual_server(before, after, status, &mut changes),
            None => {
                let open: u64 = before.real_servers.iter().map(|it| open(status, before, it)).sum();
                changes
                    .push(Change::removed(subject, with_open("removed", open)).interrupts_if(true));
            }
        }
    }
    let known = |it: &&VirtualServer| old.virtual_servers.iter().any(|old| same(old, it));
    for after in new.virtual_servers.iter().filter(|it| !known(it)) {
        let what = format!("new, with {} real servers", after.real_servers.len());
        // The new virtual server takes over the clients of any program that listens on that port.
        changes.push(Change::added(subject(after), what));
    }
    changes
}

/// The address, firewall mark or group of a virtual server, as in the configuration.
fn name(virtual_server: &VirtualServer) -> String {
    match &virtual_server.service {
        Service::Address(address) => address.to_string(),
        Service::FwMark(mark) => format!("fwmark {mark}"),
        Service::Group(name) => name.to_string(),
    }
}

fn subject(virtual_server: &VirtualServer) -> String {
    format!("virtual_server {}", name(virtual_server))
}

fn real_name(virtual_server: &RealServer) -> String {
    match virtual_server.address() {
        Some(address) => address.to_string(),
        None if virtual_server.port == 0 => virtual_server.host.to_string(),
        None => format!("{}:{}", virtual_server.host, virtual_server.port),
    }
}

/// Connections that are open at a real server.
fn open(status: Option<&Balancing>, virtual_server: &VirtualServer, server: &RealServer) -> u64 {
    live(status, virtual_server, server).map(|it| it.connections.active).sum()
}

/// Whether a real server is known to have no clients. The kernel counts those of UDP as inactive.
fn is_idle(
    status: Option<&Balancing>,
    virtual_server: &VirtualServer,
    server: &RealServer,
) -> bool {
    let has_flows = service(status, virtual_server).is_none_or(|it| it.protocol != "tcp");
    let mut all = live(status, virtual_server, server).map(|it| it.connections).peekable();
    all.peek().is_some()
        && all.all(|it| it.active == 0 && it.persistent == 0 && (it.inactive == 0 || !has_flows))
}

/// The current state of a virtual server. One name may cover several protocols, and a mark both families.
fn service<'n>(
    status: Option<&'n Balancing>,
    virtual_server: &VirtualServer,
) -> Option<&'n LiveService> {
    let name = name(virtual_server);
    status?.virtual_servers.iter().find(|it| {
        (it.protocol.is_empty() || it.protocol == virtual_server.protocol.word())
            && (it.settings.ip_version == 6) == (virtual_server.family == Family::V6)
            && it.matches_name(&name)
    })
}

/// The current state of a real server. A host name may resolve to several.
fn live<'n>(
    status: Option<&'n Balancing>,
    virtual_server: &VirtualServer,
    server: &RealServer,
) -> impl Iterator<Item = &'n Live> + use<'n> {
    let servers = service(status, virtual_server).into_iter().flat_map(|it| &it.real_servers);
    let name = real_name(server);
    servers.filter(move |it| it.matches_name(&name))
}

/// Whether these settings keep a quorum, assuming that checks and overrides do not change and new servers are up.
fn keeps_quorum(status: Option<&Balancing>, virtual_server: &VirtualServer) -> bool {
    let weight = |server: &RealServer| -> i64 {
        let further: i64 = server.other_weights().iter().copied().map(i64::from).sum();
        let configured = |default: u32| i64::from(server.weight.unwrap_or(default)) + further;
        let new_weight = |it: &Live| match it.order {
            Some(_) => i64::from(it.weight.effective),
            None if !it.is_up() => 0,
            // An SRV record has its own weight.
            None if it.found_by.is_some() => configured(it.weight.configured) + it.weight.checks,
            None => configured(1) + it.weight.checks,
        };
        let all = live(status, virtual_server, server).map(|it| new_weight(it).max(0));
        all.reduce(i64::saturating_add).unwrap_or_else(|| configured(1))
    };
    let needed = i64::from(virtual_server.quorum) - i64::from(virtual_server.hysteresis);
    let mut total = 0;
    virtual_server.real_servers.iter().any(|server| {
        total += weight(server);
        total >= needed
    })
}

fn with_open(what: &str, open: u64) -> String {
    match open {
        0 => what.to_owned(),
        1 => format!("{what}: 1 open connection breaks"),
        many => format!("{what}: {many} open connections break"),
    }
}

fn compare_virtual_server(
    before: &VirtualServer,
    after: &VirtualServer,
    status: Option<&Balancing>,
    changes: &mut Vec<Change>,
) {
    let same = |a: &RealServer, b: &RealServer| (&a.host, a.port) == (&b.host, b.port);
    for server in &before.real_servers {
        let subject = subject(after);
        let name = real_name(server);
        let Some(next) = after.real_servers.iter().find(|it| same(it, server)) else {
            let open = open(status, before, server);
            let mut what = with_open(&format!("real_server {name} is removed"), open);
            if open > 0
                && let Some(service) = service(status, before)
            {
                what += &format!(
                    "; drain it first: standfast server drain '{}' '{name}'",
                    service.name
                );
            }
            let change = Change::removed(subject, what).interrupts_if(open > 0);
            changes.push(change.harmless_if(is_idle(status, before, server)));
            continue;
        };
        if next.weight != server.weight {
            let weight = |it: &RealServer| it.weight.unwrap_or(1);
            let what = format!("real_server {name}: weight {} → {}", weight(server), weight(next));
            // A server that has had no clients may not be working.
            changes.push(Change::changed(&subject, what).harmless_if(weight(server) > 0));
        }
        if (RealServer { weight: server.weight, ..next.clone() }) != *server {
            changes.push(Change::changed(subject, format!("real_server {name}: {PLACEHOLDER}")));
        }
    }
    let known = |it: &&RealServer| before.real_servers.iter().any(|old| same(old, it));
    for server in after.real_servers.iter().filter(|it| !known(it)) {
        let what = format!("real_server {} is new", real_name(server));
        changes.push(Change::added(subject(after), what));
    }
    // Down or drained.
    let is_out = |server: &RealServer| {
        let mut all = live(status, before, server).peekable();
        all.peek().is_some() && all.all(|it| it.weight.effective == 0 && it.weight.configured > 0)
    };
    let serves =
        |it: &VirtualServer| it.real_servers.iter().any(|it| it.weight != Some(0) && !is_out(it));
    if serves(before) && !serves(after) {
        let what = "no real server is left to accept new connections";
        changes.push(Change::changed(subject(after), what).interrupts_if(true));
    } else if keeps_quorum(status, before) && !keeps_quorum(status, after) {
        let what = match after.sorry_server {
            Some(_) => "the quorum is lost: the sorry server replaces all real servers",
            None => "the quorum is lost",
        };
        changes.push(Change::changed(subject(after), what).interrupts_if(true));
    }
    let rest = VirtualServer { real_servers: before.real_servers.clone(), ..after.clone() };
    if rest != *before {
        changes.push(Change::changed(subject(after), PLACEHOLDER));
    }
}

#[cfg(test)]
mod tests {
    use control::balancing::{Connections, Health, Settings, Weight};
    use control::daemon::ConfigurationFile;

    use super::*;

    /// A virtual server whose real servers have these weights.
    fn model(lines: &str, weights: &[u32]) -> Model {
        let mut text = format!("virtual_server 2001:db8::100 53 {{\n protocol TCP\n{lines}");
        for (host, weight) in (1_u32..).zip(weights) {
            text += &format!(" real_server 2001:db8::{host} 53 {{\n weight {weight}\n }}\n");
        }
        text += "}\n";
        crate::plan::model(&[ConfigurationFile { path: "/k.conf".into(), text }], None)
    }

    /// The state of the virtual server, with only its second real server.
    fn running(protocol: &str, effective: u32, active: u64) -> LiveService {
        let second = Live {
            address: "[2001:db8::2]:53".parse().ok(),
            state: if effective > 0 { Health::Up } else { Health::Down },
            weight: Weight { configured: 1, checks: 0, effective },
            connections: Connections { active, ..Connections::default() },
            ..Live::default()
        };
        let address = "[2001:db8::100]:53".parse().ok();
        LiveService {
            name: format!("[2001:db8::100]:{protocol}:53"),
            protocol: protocol.to_owned(),
            settings: Settings { address, ip_version: 6, ..Settings::default() },
            real_servers: vec![second],
            ..LiveService::default()
        }
    }

    #[test]
    fn a_server_that_is_down_does_not_keep_the_quorum() {
        let is_lost = |lines: &str, second: u32, weights: &[u32]| {
            let virtual_servers = vec![running("tcp", second, 0)];
            let status = Balancing { virtual_servers, ..Balancing::default() };
            let changes = compare(&model(lines, &[1, 1, 1]), &model(lines, weights), Some(&status));
            changes.iter().any(|it| it.interrupts)
        };
        assert!(is_lost(" quorum 2\n", 0, &[1, 1]));
        assert!(is_lost(" quorum 2\n", 0, &[1, 1, 0]));
        assert!(!is_lost(" quorum 2\n", 0, &[2, 1]));
        assert!(!is_lost(" quorum 2\n", 1, &[1, 1]));
    }

    #[test]
    fn removing_a_server_is_harmless_only_if_it_is_known_to_be_idle() {
        let (before, after) = (model("", &[1, 1]), model("", &[1]));
        let virtual_servers = vec![running("tcp", 1, 0)];
        let mut status = Balancing { virtual_servers, ..Balancing::default() };
        assert!(compare(&before, &after, Some(&status))[0].judged);
        assert!(!compare(&before, &after, None)[0].judged);
        status.virtual_servers[0].real_servers[0].connections.persistent = 1;
        assert!(!compare(&before, &after, Some(&status))[0].judged);
    }

    #[test]
    fn connections_are_found_with_ipv6_and_beside_another_protocol() {
        let virtual_servers = vec![running("udp", 1, 0), running("tcp", 1, 7)];
        let status = Balancing { virtual_servers, ..Balancing::default() };
        let changes = compare(&model("", &[1, 1]), &model("", &[1]), Some(&status));
        assert_eq!(
            changes[0].what,
            "real_server [2001:db8::2]:53 is removed: 7 open connections break; \
             drain it first: standfast server drain '[2001:db8::100]:tcp:53' '[2001:db8::2]:53'"
        );
    }
}
