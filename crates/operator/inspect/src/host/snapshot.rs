//! Collects the state of this machine for the `diagnose` crate. Anything that cannot be determined is omitted, and
//! reported as not checked if a whole area depends on it.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bfd::Hops;
use control::proxies;
use diagnose::machine::HostSnapshot;
use diagnose::machine::snapshot::{
    AddressProbe, Certificate, Folder, INTERFACE_SETTINGS, Interface, SETTINGS, Script,
};
use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::{Bind, Endpoint};
use keepalived_conf::adverts::{Adverts, drops_clients, drops_datagrams};
use keepalived_conf::checks::{Environment as _, ScriptProblem, commands_of};
use keepalived_conf::model::announcement::ANNOUNCED;
use keepalived_conf::model::{Address, Family, Instance, Model, Network};
use netlink::nftables::{ArpGuard, Detour, Forwarder, Hop, RuleLocation, Ruleset};
use netlink::{ADDRESS_PROTO, Kernel as _, KernelError, Link, LinkFlags, LinkKind, Netlink};
use supervisor::machine;
use supervisor::machine::ThisMachine;

use super::{expired, system, unloaded_variables};
use crate::services;

/// How long to wait for replies to ARP probes.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);
/// `IFF_MULTICAST`
const MULTICAST: LinkFlags = LinkFlags::from_bits_retain(0x1000);

/// Collects the host state that these configurations depend on.
pub fn collect_snapshot(model: &Model, proxy: Option<&Config>) -> HostSnapshot {
    let mut host = HostSnapshot {
        kernel: system::kernel(),
        cloud: system::cloud(),
        now: i64::try_from(sys::clock::unix_now().as_secs()).unwrap_or(i64::MAX),
        is_clock_synchronized: sys::clock::is_synchronised().ok(),
        lacks_ntp_client: system::lacks_timekeeper(),
        full_folders: system::full_folders(),
        denied_capabilities: system::denied(),
        tracked_connections: number("net/netfilter/nf_conntrack_count"),
        programs: system::programs(),
        enabled: services::enabled(),
        lacks_systemd: !services::has_systemd(),
        empty_config_file: Some(services::failover()).filter(|it| is_missing_or_empty(it)),
        edited: system::edited(),
        dependents: system::tied(),
        has_haproxy: machine::has_original("haproxy"),
        scripts: scripts(model),
        ..HostSnapshot::default()
    };
    if system::has_hidden_daemons() {
        host.unchecked.push(("programs", needs_root("other users' processes are hidden")));
    }
    if !model.virtual_servers.is_empty() {
        host.balancing = Some(system::modules());
    }
    let (links, addresses) = match network() {
        Ok(found) => found,
        Err(error) => {
            host.unchecked.push(("interfaces", error.to_string()));
            (Vec::new(), Vec::new())
        }
    };
    if !model.announcements.is_empty() {
        let announced = links.iter().find(|link| link.name == ANNOUNCED).map(|link| link.index);
        let announced = addresses.iter().filter(|it| Some(it.ifindex) == announced);
        host.routing = system::routing(announced.map(|it| it.ip));
        if host.routing.is_none() && sys::users::own_ids().0 != 0 {
            host.unchecked.push(("announcements", needs_root("FRR does not respond")));
        }
    }
    host.interfaces = links.iter().map(|link| interface(link, &addresses, model)).collect();
    host.lost_gateways = lost_gateways();
    host.settings = settings(&links);
    firewall(model, proxy, &links, &mut host);
    if diagnose::machine::has_drains(model) {
        drains(&mut host);
    }
    duplicates(model, &links, &addresses, &mut host);
    if let Some(config) = proxy {
        host.certificates = certificates(config);
        host.expired_chains = expired::chains(binds(config), host.now);
        host.expiring_ca_files = expired::expiring_cas(config, binds(config), host.now);
        host.expired_crls = expired::lists(config, binds(config), host.now);
        host.missing_crls = expired::missing_lists(config, binds(config), host.now);
        host.unloaded_crls = expired::unloaded_lists(config, &proxies::revocation_lists());
        host.missing_folders = folders(config);
        host.unloaded_variables = unloaded_variables(config);
    }
    host
}

fn drains(host: &mut HostSnapshot) {
    host.lacks_tun = matches!(Path::new("/dev/net/tun").try_exists(), Ok(false));
    host.lacks_socket_destroy = netlink::tcp::can_reset() == Ok(false);
    // With empty sets these tables match nothing, and they disappear when they are dropped.
    let name = || format!("standfast_doctor_{}", std::process::id());
    let hop = Hop { ifindex: 1, source: [0; 6], destination: [0; 6] };
    let result = (Forwarder::create(name(), 0).and_then(|mut it| it.attach("lo", hop)))
        .and_then(|()| Detour::create(name()).map(drop))
        .and_then(|()| ArpGuard::create(name()).map(drop));
    match result {
        Err(error)
            if error
                .errno()
                .is_some_and(|it| Error::from(it).kind() == ErrorKind::PermissionDenied) =>
        {
            host.unchecked.push(("drains", needs_root(&error.to_string())));
        }
        result => host.drain_rules_error = result.err().map(|it| it.to_string()),
    }
}

/// A file that this user may not access counts as neither missing nor empty.
fn is_missing_or_empty(file: &Path) -> bool {
    matches!(file.try_exists(), Ok(false)) || file.metadata().is_ok_and(|it| it.len() == 0)
}

fn number(setting: &str) -> Option<u64> {
    sys::sysctl::read(setting).ok()?.parse().ok()
}

fn network() -> Result<(Vec<Link>, Vec<netlink::Address>), KernelError> {
    let mut kernel = Netlink::open()?;
    Ok((kernel.links()?, kernel.addresses()?))
}

fn lost_gateways() -> Vec<IpAddr> {
    let mut gateways = system::gateways();
    if gateways.is_empty() {
        return gateways;
    }
    let Ok(routes) = Netlink::open().and_then(|mut kernel| kernel.routes()) else {
        return Vec::new();
    };
    // A VPN replaces the default route with two /1 routes.
    for route in routes.iter().filter(|it| it.destination.prefix <= 1) {
        gateways.retain(|it| Family::of(it) != route.family());
    }
    gateways
}

/// Whether this is a virtual IP of an instance that is not the address owner, so the host must not have it as its own.
fn is_only_virtual(model: &Model, ip: IpAddr) -> bool {
    let mut non_owners = model.vrrp.iter().filter(|it| !it.is_owner());
    non_owners.any(|it| it.all_addresses().any(|it| it.ip() == ip))
}

fn interface(link: &Link, addresses: &[netlink::Address], model: &Model) -> Interface {
    let is_loopback = link.flags.contains(LinkFlags::LOOPBACK);
    // A virtual IP on the loopback interface is there for direct routing.
    let own = addresses.iter().filter(|it| it.ifindex == link.index && it.proto != ADDRESS_PROTO);
    Interface {
        name: link.name.clone(),
        is_up: link.flags.contains(LinkFlags::UP),
        is_running: link.is_running(),
        is_loopback,
        has_multicast: link.flags.contains(MULTICAST),
        has_large_receive_offload: sys::link_state::has_large_receive_offload(&link.name)
            .unwrap_or(false),
        addresses: own
            .filter(|it| is_loopback || !is_only_virtual(model, it.ip))
            .map(|it| Network::new(it.ip, it.prefix_len))
            .collect(),
        bond: system::bond(&link.name),
    }
}

fn settings(links: &[Link]) -> BTreeMap<String, String> {
    let of_each =
        links.iter().flat_map(|link| INTERFACE_SETTINGS.map(|key| key.replace('*', &link.name)));
    let keys = SETTINGS.map(str::to_owned).into_iter().chain(of_each);
    keys.filter_map(|key| Some((key.clone(), sys::sysctl::read(&key).ok()?))).collect()
}

/// Checks whether the firewall drops adverts, BFD packets or clients.
fn firewall(model: &Model, proxy: Option<&Config>, links: &[Link], host: &mut HostSnapshot) {
    if model.vrrp.is_empty() && model.announcements.is_empty() {
        return;
    }
    let rules = match Ruleset::read() {
        Ok(rules) => rules,
        Err(error) => {
            host.unchecked.push(("firewall", needs_root(&error.to_string())));
            return;
        }
    };
    // iptables-legacy has separate rules.
    if std::fs::read_to_string("/proc/net/ip_tables_names").is_ok_and(|it| !it.trim().is_empty()) {
        let why = "iptables-legacy rules exist; see iptables-legacy-save".to_owned();
        host.unchecked.push(("firewall", why));
    }
    let index = |name: &str| links.iter().find(|it| it.name == name).map_or(0, |it| it.index);
    let source = |instance: &Instance| {
        // A VMAC or ipvlan device may have its own address.
        let name = instance.interface.as_deref().filter(|_| instance.own_device.is_none());
        let own = host.interfaces.iter().find(|it| Some(&*it.name) == name);
        let usable = |ip: &IpAddr| match (instance.family, ip) {
            (Family::V4, ip) => ip.is_ipv4(),
            (Family::V6, IpAddr::V6(ip)) => ip.is_unicast_link_local(),
            _ => false,
        };
        let first = || own?.addresses.iter().map(|it| it.address).find(usable);
        instance.source.or_else(first)
    };
    host.barriers = Adverts::of(model, index, source).drops(&rules);
    check_bfd_ports(model, &rules, links, host);
    for endpoint in proxy.into_iter().flat_map(binds).flat_map(|it| &it.endpoints) {
        if let Endpoint::Ip(bound) = endpoint {
            host.blocked_listeners.extend(closed(*bound, model, &rules, links, index));
        }
    }
}

/// Finds the BFD ports that are closed on every interface on which the neighbour may be.
fn check_bfd_ports(model: &Model, rules: &Ruleset, links: &[Link], host: &mut HostSnapshot) {
    let dropped = |only: Option<&str>, family: Family, port: u16| {
        let candidates = links.iter().filter(|link| only.is_none_or(|name| link.name == name));
        Some((port, dropped_on_all(candidates, |link| drops_datagrams(rules, link, family, port))?))
    };
    for session in &model.bfd_instances {
        let hops = if session.multihop { Hops::Multiple } else { Hops::Single };
        host.blocked_bfd_ports.extend(dropped(None, Family::of(&session.neighbor), hops.port()));
    }
    // `fast_takeover` may use a configured single-hop session.
    if model.bfd_instances.iter().any(|it| !it.multihop) {
        return;
    }
    let mut watched = model.vrrp.iter().filter(|it| it.settings.benefits_from_bfd());
    host.blocked_takeover_port = watched.find_map(|it| {
        let interface = it.interface.as_deref()?;
        dropped(it.own_device.is_none().then_some(interface), it.family, Hops::Private.port())
    });
}

/// The rule that drops the clients of a `bind`, if they are dropped at all its virtual IPs. For a wildcard address only
/// ports 80 and 443 count: others, such as the statistics port, may be closed on purpose.
fn closed(
    bound: SocketAddr,
    model: &Model,
    rules: &Ruleset,
    links: &[Link],
    index: impl Fn(&str) -> u32,
) -> Option<(SocketAddr, RuleLocation)> {
    let is_web = bound.ip().is_unspecified() && [80, 443].contains(&bound.port());
    let serves =
        |it: &&Address| it.ip() == bound.ip() || is_web && it.ip().is_ipv4() == bound.is_ipv4();
    let dropped = |it: &Address| {
        let (to, device) = (SocketAddr::new(it.ip(), bound.port()), it.device()?);
        Some((to, drops_clients(rules, (device, index(device)), to)?))
    };
    let addresses = model.vrrp.iter().flat_map(Instance::all_addresses).filter(serves);
    // The router may be behind any interface.
    let dropped_everywhere = |it: &Address| {
        let to = SocketAddr::new(it.ip(), bound.port());
        Some((to, dropped_on_all(links.iter(), |link| drops_clients(rules, link, to))?))
    };
    let announced = model.announcements.iter().flat_map(|it| &it.addresses).filter(serves);
    let all = addresses.map(dropped).chain(announced.map(dropped_everywhere));
    all.collect::<Option<Vec<_>>>()?.into_iter().next()
}

/// The rule that drops an incoming packet on the first of these interfaces, if all of them drop it.
fn dropped_on_all<'a>(
    links: impl Iterator<Item = &'a Link>,
    drops: impl Fn((&str, u32)) -> Option<RuleLocation>,
) -> Option<RuleLocation> {
    let external = links.filter(|link| !link.flags.contains(LinkFlags::LOOPBACK));
    let locations: Option<Vec<_>> = external.map(|link| drops((&link.name, link.index))).collect();
    locations?.into_iter().next()
}

fn needs_root(error: &str) -> String {
    let (uid, _) = sys::users::own_ids();
    if uid == 0 { error.to_owned() } else { "needs root: use sudo".to_owned() }
}

/// Sends ARP probes for the virtual IPs and for the host's own addresses on their interfaces.
fn duplicates(
    model: &Model,
    links: &[Link],
    addresses: &[netlink::Address],
    host: &mut HostSnapshot,
) {
    let used: Vec<&str> = model.vrrp.iter().filter_map(|it| it.interface.as_deref()).collect();
    if model.vrrp.iter().flat_map(Instance::all_addresses).any(|it| it.ip().is_ipv6()) {
        host.unchecked.push(("duplicate addresses", "IPv6 addresses are not probed".to_owned()));
    }
    // Whether the daemon's addresses can be recognised by their `IFA_PROTO`.
    let is_marked = host.kernel >= Some(diagnose::machine::ADDRESS_PROTOCOL_VERSION)
        && host.programs.iter().any(|it| it.role == "keepalived" && it.is_ours);
    for link in links.iter().filter(|it| it.is_running() && used.contains(&it.name.as_str())) {
        let Ok(mac) = <[u8; 6]>::try_from(link.hw_address.as_slice()) else { continue };
        let own = addresses.iter().filter(|it| it.ifindex == link.index).map(|it| it.ip);
        let here = model.vrrp.iter().filter(|it| it.interface.as_deref() == Some(&*link.name));
        let virtual_ips = here.flat_map(Instance::all_addresses).map(Address::ip);
        let mut targets: Vec<Ipv4Addr> = own
            .chain(virtual_ips)
            .filter_map(|ip| match ip {
                IpAddr::V4(ip) => Some(ip),
                IpAddr::V6(_) => None,
            })
            .collect();
        targets.sort_unstable();
        targets.dedup();
        let probes: Vec<_> = targets.iter().copied().map(sys::who_has::ArpRequest::probe).collect();
        let responses = match sys::who_has::who_has(link.index, mac, &probes, PROBE_TIMEOUT) {
            Ok(responses) => responses,
            Err(error) => {
                host.unchecked.push(("duplicate addresses", needs_root(&error.to_string())));
                return;
            }
        };
        for ip in targets {
            let here = addresses.iter().find(|it| it.ip == IpAddr::V4(ip));
            // Our VMAC does not receive its parent's probes, so a reply with its MAC comes from another MASTER.
            let is_vmac = |it: &Link| {
                it.kind == LinkKind::Macvlan
                    && it.parent == Some(link.index)
                    && here.is_some_and(|here| here.ifindex == it.index)
            };
            // A machine with two interfaces in one network replies to its own probes.
            let is_here =
                |mac: &[u8; 6]| links.iter().any(|it| it.hw_address == *mac && !is_vmac(it));
            let replies = responses.iter().filter(|(address, mac)| *address == ip && !is_here(mac));
            let others: Vec<String> = replies.map(|(_, mac)| format_mac(mac)).collect();
            if !others.is_empty() {
                let by_hand = here
                    .filter(|it| is_marked && it.ifindex == link.index && it.proto != ADDRESS_PROTO)
                    .filter(|it| is_only_virtual(model, it.ip))
                    .map(|it| Network::new(it.ip, it.prefix_len));
                let (is_ours, interface) = (here.is_some(), link.name.clone());
                host.address_probes.push(AddressProbe {
                    address: ip,
                    interface,
                    is_ours,
                    static_address: by_hand,
                    others,
                });
            }
        }
    }
}

fn format_mac(mac: &[u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// The scripts that cannot be run, or that are insecure.
fn scripts(model: &Model) -> Vec<Script> {
    let machine = ThisMachine::default();
    let mut found: Vec<Script> = Vec::new();
    for command in commands_of(model) {
        let Some(script) = machine.script(command, &model.global) else { continue };
        for finding in script.findings {
            let secured = model.global.script_security;
            let is_fatal = match finding.problem {
                ScriptProblem::NotRunnable | ScriptProblem::NoUser => true,
                ScriptProblem::Insecure => secured,
                _ => false,
            };
            if found.iter().all(|it| it.problem != finding.message) {
                let program = command.program().to_owned();
                let (problem, remedy) = (finding.message, finding.remedy);
                found.push(Script { program, problem, remedy, is_fatal });
            }
        }
    }
    found
}

fn binds(config: &Config) -> impl Iterator<Item = &Bind> {
    config.proxies.iter().filter(|it| !it.disabled).flat_map(|it| &it.binds)
}

fn certificates<'a>(config: &'a Config) -> Vec<Certificate> {
    let mut found: Vec<Certificate> = Vec::new();
    let of_bind = |bind: &'a Bind| bind.tls.iter().flat_map(|it| &it.certificates).map(|it| &**it);
    let peers = config.peers.iter().filter(|it| !it.disabled);
    let other_binds = peers
        .clone()
        .flat_map(|it| &it.binds)
        .chain(config.forwards.iter().flat_map(|it| &it.binds));
    let servers = config.proxies.iter().filter(|it| !it.disabled).flat_map(|it| &it.servers);
    let servers = servers
        .filter_map(|it| it.tls_in_use())
        .chain(peers.flat_map(|it| &it.peers).filter_map(|it| it.tls_in_use()));
    let others =
        other_binds.flat_map(of_bind).chain(servers.filter_map(|it| it.certificate.as_ref()));
    let all =
        binds(config).flat_map(of_bind).map(|it| (it, true)).chain(others.map(|it| (it, false)));
    let served = proxies::certificates();
    for (certificate, is_of_frontend) in all {
        let Some(time) = certificate.overdue_period(config) else { continue };
        let (overdue, until) = (time.start, time.end);
        let path = certificate.path.clone();
        if found.iter().all(|it| it.path != path) {
            let served_until = served.iter().filter(|it| it.path == path).map(|it| it.until).min();
            let is_managed = config.renews(certificate);
            found.push(Certificate {
                path,
                overdue,
                until,
                served_until,
                is_managed,
                is_of_frontend,
            });
        }
    }
    found
}

/// The missing directories of sockets and of `chroot`.
fn folders(config: &Config) -> Vec<Folder> {
    let socket = |bind: &Bind| {
        let paths = bind.endpoints.iter().filter_map(|it| match it {
            Endpoint::Unix(path) => path.parent().map(Path::to_owned),
            _ => None,
        });
        paths.collect::<Vec<PathBuf>>()
    };
    let refused = "The socket cannot be created, so the proxy will not start.";
    let api = config.global.api.iter().flat_map(socket).map(|it| (it, "stats socket", refused));
    let listens = binds(config).flat_map(socket).map(|it| (it, "bind", refused));
    let chroot = config.global.chroot.iter().cloned();
    let chroot =
        chroot.map(|it| (it, "chroot", "The proxy cannot chroot there, so it will not start."));
    let mut found: Vec<Folder> = Vec::new();
    for (path, keyword, without) in api.chain(listens).chain(chroot) {
        let is_missing =
            path.is_absolute() && !path.exists() && !services::creates_directory(&path);
        if is_missing && found.iter().all(|it| it.path != path) {
            found.push(Folder { path, keyword, consequence: without });
        }
    }
    found
}
