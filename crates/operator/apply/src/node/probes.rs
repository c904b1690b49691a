//! Connects to the servers and listeners that a change adds or moves. A backup has no traffic, and a server may have no
//! health check, so nothing else would reveal a wrong address before it affects clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use haproxy_cfg::Config;
use haproxy_cfg::model::bind::{Endpoint, Network};
use haproxy_cfg::model::server::{Host, Port};
use keepalived_conf::model::{self, Model};
use netlink::ipvs::{Forwarding, Protocol};
use sorting::Arrange as _;

use crate::health::Health;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// No further connection is started after this time. The next round continues.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
const THREADS: usize = 64;

/// What a configuration connects to or listens on, by the name of its subject in [`Health`].
pub(super) type Endpoints = BTreeMap<String, Target>;

/// A TCP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    address: SocketAddr,
    is_listener: bool,
}

/// The name of a proxy server's subject.
pub(super) fn server_name(backend: &str, server: &str) -> String {
    format!("server {backend}/{server}")
}

/// The listeners, and the servers that a plain connection reaches in the same way as the proxy does.
pub(super) fn of_proxy(config: &Config) -> Endpoints {
    let mut all = Endpoints::new();
    for proxy in config.proxies.iter().filter(|it| !it.disabled) {
        let binds = proxy.binds.iter().filter(|it| it.network == Network::default());
        for endpoint in binds.flat_map(|it| &it.endpoints) {
            if let Endpoint::Ip(address) = *endpoint {
                all.insert(format!("listener {address}"), Target { address, is_listener: true });
            }
        }
        for server in proxy.servers.iter().filter(|it| !it.disabled && !it.is_udp) {
            let has_own_route = server.source.is_some()
                || proxy.source.is_some()
                || server.namespace.is_some()
                || server.socks4.is_some();
            if let (Host::Ip(ip) | Host::Name(_, Some(ip)), Port::Fixed(port @ 1..)) =
                (&server.address.host, server.address.port)
                && !ip.is_unspecified()
                && !has_own_route
            {
                let target = Target { address: SocketAddr::new(*ip, port), is_listener: false };
                all.insert(server_name(&proxy.name, &server.name), target);
            }
        }
    }
    all
}

/// The real servers without checks. Only those behind NAT must listen on their own address.
pub(super) fn of_daemon(model: &Model) -> Endpoints {
    let services = model.virtual_servers.iter().filter(|it| it.protocol == Protocol::Tcp);
    let servers = services.flat_map(|it| &it.real_servers);
    let servers = servers.filter(|it| it.forwarding == Forwarding::Nat && it.checkers.is_empty());
    let target = |server: &model::balancer::RealServer| {
        let model::Host::Address(ip) = server.host else { return None };
        let address = Some(SocketAddr::new(ip, server.port)).filter(|it| it.port() != 0)?;
        Some((format!("real_server {address}"), Target { address, is_listener: false }))
    };
    servers.filter(|it| it.weight != Some(0)).filter_map(target).collect()
}

/// Endpoints, and the results so far.
#[derive(Debug, Default)]
pub(super) struct Probes {
    targets: Endpoints,
    results: BTreeMap<SocketAddr, Result<(), String>>,
}

impl Probes {
    /// Probes the endpoints of `these` that `others` lacks.
    pub(super) fn new(these: &Endpoints, others: &Endpoints) -> Self {
        let new = these.iter().filter(|(name, it)| others.get(*name) != Some(*it));
        let targets = new.map(|(name, it)| (name.clone(), *it)).collect();
        Self { targets, results: BTreeMap::new() }
    }

    /// Connects to the endpoints that have not accepted a connection yet, and adds the results to `health`.
    /// `is_active`: the new listeners exist. `is_exempt` returns whether an operator has taken a server out of service.
    pub(super) fn run(
        &mut self,
        is_active: bool,
        health: &mut Health,
        is_exempt: impl Fn(&str) -> bool,
    ) {
        let own = supervisor::machine::addresses();
        let is_own = |ip: IpAddr| ip.is_unspecified() || ip.is_loopback() || own.contains(&ip);
        let listeners = self.targets.values().filter(|it| it.is_listener);
        let new_ports: BTreeSet<_> = listeners.map(|it| it.address.port()).collect();
        let is_due = |Target { address, is_listener }: Target| match is_listener {
            // A connection to a virtual IP of another node would reach that node.
            true => is_active && is_own(address.ip()),
            false => is_active || !(is_own(address.ip()) && new_ports.contains(&address.port())),
        };
        let due: Vec<_> =
            self.targets.iter().filter(|(name, it)| is_due(**it) && !is_exempt(name)).collect();
        let open: BTreeSet<_> = due.iter().map(|(_, it)| it.address).collect();
        let mut open: Vec<_> =
            open.into_iter().filter(|it| self.results.get(it) != Some(&Ok(()))).collect();
        // Addresses without a result are sorted last, so they are popped first.
        open.arrange_by_key(|it| !self.results.contains_key(it));
        self.results.extend(connect_all(open));
        for (name, Target { address, .. }) in due {
            let subject = health.subjects.entry(name.clone()).or_default();
            subject.address = Some(address.to_string());
            match self.results.get(address) {
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    subject.failure = Some(format!("is unreachable at {address}: {error}"));
                }
                None => health.is_undecided = true,
            }
        }
    }
}

fn connect_all(addresses: Vec<SocketAddr>) -> Vec<(SocketAddr, Result<(), String>)> {
    let (threads, deadline) = (addresses.len().min(THREADS), Instant::now() + ROUND_TIMEOUT);
    let queue = Mutex::new(addresses);
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop();
    let work = || -> Vec<_> {
        let due = std::iter::from_fn(next).take_while(|_| Instant::now() < deadline);
        due.map(|address| (address, connect(address))).collect()
    };
    std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, work).ok();
        let others: Vec<_> = (1..threads).filter_map(spawn).collect();
        let own = work();
        others.into_iter().filter_map(|it| it.join().ok()).flatten().chain(own).collect()
    })
}

fn connect(mut address: SocketAddr) -> Result<(), String> {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    let connected = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
    connected.map(drop).map_err(|error| error.kind().to_string())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use haproxy_cfg::{Memory, Options};
    use nix::sys::socket::{
        AddressFamily, SockFlag, SockType, SockaddrIn, bind, getsockname, socket,
    };

    use super::*;

    fn endpoints(text: &str) -> Endpoints {
        let files = Memory::new().with("/h.cfg", format!("listen app\n{text}"));
        of_proxy(
            &haproxy_cfg::load(&["/h.cfg".into()], &Options::default(), &files).config.unwrap(),
        )
    }

    #[test]
    fn only_new_addresses_in_service_are_probed() {
        use std::os::fd::AsRawFd as _;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // Bound and not listening, so that no other test gets the port.
        let closed_socket =
            socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
        bind(closed_socket.as_raw_fd(), &SockaddrIn::new(127, 0, 0, 1, 0)).unwrap();
        let closed = getsockname::<SockaddrIn>(closed_socket.as_raw_fd()).unwrap().to_string();
        let open = listener.local_addr().unwrap();
        let old = endpoints(&format!("bind {open}\n server same {closed}\n server moved {open}\n"));
        let new = endpoints(&format!(
            "bind {open}\n server same {closed}\n server moved {closed}\n server good {open}
             server off {closed} disabled\n server drained {closed}\n"
        ));
        let mut health = Health::default();
        Probes::new(&new, &old).run(false, &mut health, |it| it == "server app/drained");
        let found: Vec<_> =
            health.subjects.into_iter().map(|(name, it)| (name, it.failure)).collect();
        let refused = format!("is unreachable at {closed}: connection refused");
        assert_eq!(
            found,
            [("server app/good".into(), None), ("server app/moved".into(), Some(refused))]
        );
    }
}
