//! Lists, moves and closes the connections of addresses that leave. It blocks, so it runs on a [thread](super::thread).
//!
//! It talks to all proxies of this network namespace, tracked or not. A proxy forgets that an address is leaving a few
//! seconds after the last request, so nothing has to be undone after a crash.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use control::drain::OpenConnections;
use control::proxy::{AddressAction, ProxyReply, ProxyRequest};
use handover::{Found, Scope, Survey};
use netlink::conntrack::Conntrack;
use netlink::nftables::{Flow, TCP, UDP};
use netlink::tcp::{self, Connection, Selection};
use netlink::{Family, Kernel as _, KernelError, Netlink, Network, Rule, RuleAction};
use sys::clock::Clock;
use sys::link_probe::Sample;

/// The most connections that are drained. Their list fits into a message.
const MAX_FLOWS: usize = 100_000;
/// How long a proxy may take to respond. That includes its wait for former workers.
const PROXY_TIMEOUT: Duration = Duration::from_millis(400);
/// How long the proxies get to close their connections in an orderly way, before the kernel resets what is left.
const PROXY_CLOSE_TIME: Duration = Duration::from_millis(100);
/// The interval of checks during that time.
const PROXY_CLOSE_INTERVAL: Duration = Duration::from_millis(5);
/// The most time for resets: enough for 100,000 connections.
const RESET_TIME: Duration = Duration::from_secs(2);

/// Virtual IPs, and the networks around them on this machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Site {
    /// The interface of each, or the parent of its VMAC, and the subnets there.
    pub(super) links: HashMap<IpAddr, (u32, Vec<Network>)>,
    /// The subnets of the addresses that stay on this machine.
    pub(super) own: Vec<Network>,
    /// Those addresses, and all virtual IPs.
    pub(super) local: HashSet<IpAddr>,
}

/// An address in a survey.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) scope: Scope,
    /// The networks whose routes will leave with it.
    pub(super) leaving_routes: Vec<Network>,
}

#[derive(Debug, Default)]
pub(super) struct Worker {
    /// The addresses that the proxies treat as leaving.
    leaving: HashSet<IpAddr>,
    conntrack: Option<Conntrack>,
}

impl Worker {
    pub(super) fn survey(
        &mut self,
        targets: &HashMap<IpAddr, Target>,
        site: &Site,
    ) -> Result<Survey, KernelError> {
        let (leaving, others) = targets.keys().partition(|ip| targets[ip].scope.is_leaving);
        query_proxies(&(&self.leaving - &leaving), AddressAction::Stay);
        self.leaving = leaving;
        if targets.is_empty() {
            return Ok(Survey::default());
        }
        let mut datagrams = query_proxies(&self.leaving, AddressAction::Leave).1;
        datagrams.extend(query_proxies(&others, AddressAction::Count).1);
        // The kernel cannot filter by that option, so it is only requested where such sockets can work.
        let transparent_except = may_have_policy_routing().then(|| site.local.clone());
        let selection = Selection { transparent_except, ..Selection::on(targets.keys().copied()) };
        let flows = datagrams.into_iter().chain(tcp_flows(&selection)?);
        let survey = summarise(targets, site, flows, &tcp::listeners()?);
        for [source, destination] in
            BTreeSet::from_iter(survey.addresses.values().filter_map(|it| it.sample))
        {
            // A stateful firewall then drops the probe, which is reported as an obstacle.
            if let Err(error) = self.establish(source, destination) {
                log::debug!("cannot make the probe of a drain count as established: {error}");
            }
        }
        Ok(survey)
    }

    fn establish(
        &mut self,
        source: SocketAddr,
        destination: SocketAddr,
    ) -> Result<(), KernelError> {
        let conntrack = self.conntrack.take().map_or_else(Conntrack::open, Ok)?;
        self.conntrack.insert(conntrack).establish(source, destination)
    }
}

/// Packets for a client's address (`usesrc`) reach a socket only through a routing table of their own.
fn may_have_policy_routing() -> bool {
    let is_built_in = |it: &Rule| matches!(it.action, RuleAction::Lookup(253..=255));
    !Netlink::open().and_then(|mut it| it.rules()).is_ok_and(|all| all.iter().all(is_built_in))
}

fn summarise(
    targets: &HashMap<IpAddr, Target>,
    site: &Site,
    flows: impl Iterator<Item = Flow>,
    listeners: &[SocketAddr],
) -> Survey {
    let mut survey = Survey::default();
    for &ip in targets.keys() {
        let accepting = listeners.iter().filter(|it| it.ip() == ip || it.ip().is_unspecified());
        let ports = Vec::from_iter(BTreeSet::from_iter(accepting.map(SocketAddr::port)));
        survey.addresses.insert(ip, Found { ports, ..Found::default() });
    }
    let link_of = |ip: &IpAddr| (site.links[ip].0, Family::of(ip));
    let (mut servers, mut clients) = (HashSet::new(), HashMap::new());
    // A transparent connection needs its server's gateway, which may be any of the addresses.
    let gateway =
        targets.values().filter(|it| it.scope.has_probes).map(|it| it.scope.address).min();
    let has_any_moved = targets.values().any(|it| it.scope.has_moved);
    for (index, Flow { protocol, local, peer }) in flows.enumerate() {
        let (ip, target) = (local.ip(), targets.get(&local.ip()));
        if index < MAX_FLOWS
            && (target.map_or(has_any_moved, |it| it.scope.has_moved) || protocol != TCP)
        {
            let _ = writeln!(survey.flows, "{protocol} {local} {peer}");
        }
        survey.has_transparent |= target.is_none();
        let owner = target.map_or(gateway, |_| Some(ip));
        let Some(found) = owner.and_then(|it| survey.addresses.get_mut(&it)) else { continue };
        let is_accepted = target.is_some() && found.ports.binary_search(&local.port()).is_ok();
        if protocol == TCP && !is_accepted && servers.insert((owner, peer)) {
            found.servers.push(peer);
        }
        let Some(target) = target else { continue };
        found.connections += 1;
        let client = peer.ip();
        if protocol == TCP && is_accepted && !site.local.contains(&client) {
            clients.entry(link_of(&ip)).or_insert((client, local.port()));
        }
        if let Some(route) = target.leaving_routes.iter().find(|it| it.contains(&client))
            && found.obstacle.is_none()
            && !targets.contains_key(&client)
            && !site.own.iter().any(|it| it.contains(&client))
        {
            found.obstacle = Some(format!(
                "responses to {client} need the route to {route}, which leaves with the instance"
            ));
        }
    }
    // One sample serves all addresses of an interface and a family.
    let mut samples = HashMap::new();
    for (ip, found) in survey.addresses.iter_mut().filter(|(ip, _)| targets[ip].scope.has_probes) {
        let sample = samples.entry(link_of(ip)).or_insert_with(|| {
            let (client, port) = clients.get(&link_of(ip)).copied().unzip();
            let port = port.or(found.ports.last().copied()).unwrap_or(443);
            let subnets = site.links[ip].1.iter().map(|it| (it.address, it.prefix));
            Sample::new(Family::of(ip), port, client, subnets, |it| site.local.contains(&it))
        });
        found.sample = Some([sample.source, sample.destination]);
    }
    survey
}

/// Reads `Survey::flows`. Invalid lines are skipped.
pub(super) fn parse_flows(text: &str) -> impl Iterator<Item = Flow> {
    text.lines().take(MAX_FLOWS).filter_map(|line| {
        let mut words = line.split(' ');
        let protocol = words.next()?.parse().ok()?;
        Some(Flow {
            protocol,
            local: words.next()?.parse().ok()?,
            peer: words.next()?.parse().ok()?,
        })
    })
}

pub(super) fn tcp_flows(
    selection: &Selection,
) -> Result<impl Iterator<Item = Flow> + use<>, KernelError> {
    let all = tcp::connections(selection)?.into_iter();
    Ok(all.map(|it| Flow { protocol: TCP, local: it.local, peer: it.peer }))
}

/// The open connections on these addresses, for a dry run.
pub(super) fn by_port(addresses: &[IpAddr]) -> Result<Vec<OpenConnections>, KernelError> {
    let selection = Selection::on(addresses.iter().copied());
    let mut counts = BTreeMap::<_, u64>::new();
    for flow in
        tcp_flows(&selection)?.chain(query_proxies(&selection.local, AddressAction::Count).1)
    {
        *counts.entry((flow.local, flow.protocol)).or_default() += 1;
    }
    let all = counts.into_iter().map(|((local, protocol), connections)| OpenConnections {
        address: local.ip(),
        port: local.port(),
        protocol: if protocol == TCP { "tcp" } else { "udp" }.to_owned(),
        connections,
    });
    Ok(all.collect())
}

/// Addresses whose connections are to be closed, and whether each has returned. Clones share the flags.
#[derive(Clone, Debug)]
pub(super) struct Close(Arc<HashMap<IpAddr, AtomicBool>>);

impl Close {
    pub(super) fn new(addresses: Vec<IpAddr>) -> Self {
        Self(Arc::new(addresses.into_iter().map(|ip| (ip, AtomicBool::new(false))).collect()))
    }

    /// No connection that opens on this address from now on is closed, however late the thread or a proxy runs.
    pub(super) fn spare(&self, address: IpAddr) {
        self.0.get(&address).inspect(|it| it.store(true, SeqCst));
    }
}

/// Closes both sides of all connections. Returns how many were open for each close.
pub(super) fn close(closes: &[Close]) -> Vec<u64> {
    let all: HashMap<_, _> = closes.iter().flat_map(|it| it.0.iter()).collect();
    let is_wanted = |ip: &IpAddr| all.get(ip).is_some_and(|is_back| !is_back.load(SeqCst));
    let selection = Selection::on(all.keys().copied().copied());
    let open = tcp::connections(&selection).unwrap_or_default();
    let start = Instant::now();
    let close_in_proxies = || {
        let action = AddressAction::Close { opened_before: Clock::Monotonic.now() };
        query_proxies(&selection.local.iter().copied().filter(is_wanted).collect(), action)
    };
    let (mut sessions, datagrams) = close_in_proxies();
    while sessions > 0 && start.elapsed() < PROXY_CLOSE_TIME {
        std::thread::sleep(PROXY_CLOSE_INTERVAL);
        (sessions, _) = close_in_proxies();
    }
    let is_ours = |it: &Connection| is_wanted(&it.local.ip());
    if let Err(error) = tcp::reset(&selection, Instant::now() + RESET_TIME, is_ours) {
        log_failed_reset(&error);
    }
    let mut counts = HashMap::<_, u64>::new();
    for ip in open.iter().map(|it| it.local.ip()).chain(datagrams.iter().map(|it| it.local.ip())) {
        *counts.entry(ip).or_default() += 1;
    }
    closes.iter().map(|it| it.0.keys().filter_map(|ip| counts.get(ip)).sum()).collect()
}

/// Logs why the kernel did not reset connections.
pub(super) fn log_failed_reset(error: &KernelError) {
    log::warn!(
        "cannot reset the TCP connections of a virtual IP that leaves: {error} (this needs a \
         kernel with CONFIG_INET_DIAG_DESTROY)"
    );
}

/// Returns how many client connections the proxies have on these addresses, and those of them that are not TCP.
fn query_proxies(addresses: &HashSet<IpAddr>, action: AddressAction) -> (u32, Vec<Flow>) {
    let (mut total, mut all) = (0, Vec::new());
    if addresses.is_empty() {
        return (total, all);
    }
    let plain = |end: SocketAddr| SocketAddr::new(end.ip().to_canonical(), end.port());
    let request = ProxyRequest::Clients { addresses: addresses.iter().copied().collect(), action };
    for (_, response) in control::proxies::ask_each(&request, PROXY_TIMEOUT).unwrap_or_default() {
        if let Ok((_, ProxyReply::Clients { count, flows })) = response {
            total += count;
            all.extend(flows.iter().map(|it| Flow {
                protocol: UDP,
                local: plain(it.local),
                peer: plain(it.client),
            }));
        }
    }
    (total, all)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use nix::sched::CloneFlags;
    use vrrp::RouterId;

    use super::*;

    const FLOWS: &str = "17 198.51.100.100:443 203.0.113.9:5000\n\
                         6 198.51.100.100:40000 198.51.100.9:5432\n\
                         6 203.0.113.9:40000 198.51.100.8:5432\n\
                         6 [2001:db8::100]:80 [2001:db8::9]:5000\n";

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn survey(has_moved: bool, leaving_routes: &[Network], own: &[Network]) -> Survey {
        let addresses = ["198.51.100.100", "2001:db8::100"].map(ip);
        let target = |address| {
            let scope = Scope {
                address,
                router: RouterId(0),
                is_leaving: false,
                has_moved,
                has_probes: true,
            };
            (address, Target { scope, leaving_routes: leaving_routes.to_vec() })
        };
        let links = addresses.map(|it| (it, (2, vec![Network::new(it, 24)]))).into();
        let site = Site { links, own: own.to_vec(), local: addresses.into() };
        let listeners = ["0.0.0.0:22", "198.51.100.100:80", "198.51.100.11:9112", "[::]:80"];
        summarise(
            &addresses.map(target).into(),
            &site,
            parse_flows(FLOWS),
            &listeners.map(|it| it.parse().unwrap()),
        )
    }

    #[test]
    fn tcp_connections_are_listed_only_after_the_move() {
        assert_eq!(survey(false, &[], &[]).flows, "17 198.51.100.100:443 203.0.113.9:5000\n");
        assert_eq!(survey(true, &[], &[]).flows, FLOWS);
    }

    #[test]
    fn servers_are_named_and_transparent_connections_are_not_counted() {
        assert!(survey(false, &[], &[]).has_transparent);
        let found = &survey(false, &[], &[]).addresses[&ip("198.51.100.100")];
        assert_eq!((found.connections, &found.ports[..]), (2, &[22, 80][..]));
        assert_eq!(
            found.servers,
            ["198.51.100.9:5432", "198.51.100.8:5432"].map(|it| it.parse().unwrap())
        );
    }

    #[test]
    fn the_sample_has_the_address_and_the_port_of_a_client() {
        let [source, destination] =
            survey(false, &[], &[]).addresses[&ip("2001:db8::100")].sample.unwrap();
        assert_eq!((source.ip(), destination.port()), (ip("2001:db8::9"), 80));
    }

    #[test]
    fn a_client_behind_a_leaving_route_is_an_obstacle_unless_it_is_on_an_own_network() {
        let default = [Network::everything(Family::V4)];
        let [near, far] = ["198.51.100.11", "203.0.113.11"].map(|it| Network::new(ip(it), 24));
        let obstacle = |own: &[_]| {
            survey(false, &default, own).addresses[&ip("198.51.100.100")].obstacle.clone()
        };
        assert!(obstacle(&[near]).unwrap().starts_with("responses to 203.0.113.9 need the route"));
        assert_eq!(obstacle(&[near, far]), None);
    }

    #[test]
    fn invalid_lines_are_skipped() {
        let text = format!("\n6\n6 198.51.100.100:80\n600 [::]:1 [::]:1\n6 a b\n{FLOWS}");
        assert_eq!(parse_flows(&text).count(), 4);
    }

    #[test]
    fn a_pending_close_spares_an_address_that_is_back() {
        testkit::in_namespaces(CloneFlags::CLONE_NEWNET, || {
            let addresses = ["127.0.0.2", "127.0.0.3"].map(ip);
            let pending = Close::new(addresses.into());
            pending.clone().spare(addresses[1]);
            let sockets = addresses.map(|ip| {
                let listener = TcpListener::bind((ip, 0)).unwrap();
                let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                (listener.accept().unwrap().0, client)
            });
            close(&[pending]);
            assert_eq!(sockets.map(|(mut server, _)| server.write(b"?").is_ok()), [false, true]);
        });
    }
}
