//! Computes the figures of `standfast top` from two samples of the state. No I/O.

use std::time::Instant;

use control::Timestamp;
use control::balancing::{Balancing, Health, VirtualServer};
use control::daemon::Status;
use control::latency::percentile;
use control::overview::{Nodes, Problem, Router};
use control::proxy::{Backend, ProxyStatus};
use control::snapshot::State;
use serde::Serialize;
use sorting::Arrange as _;

/// The state of a real server with an operator override, as the JSON output names it.
pub(super) const OVERRIDDEN: &str = "by order";

/// The state at one moment.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) time: Timestamp,
    pub(super) status: Status,
    pub(super) nodes: Nodes,
}

/// All displayed values. Rates are per second.
#[derive(Debug, Serialize)]
pub(super) struct Figures {
    pub(super) node: String,
    pub(super) time: Timestamp,
    /// Requests, and sessions in mode tcp, of all proxies.
    pub(super) requests: f64,
    /// Failed requests.
    pub(super) errors: f64,
    pub(super) bytes_in: f64,
    pub(super) bytes_out: f64,
    /// Open client connections.
    pub(super) connections: u64,
    pub(super) latency: Latency,
    /// Worst first.
    pub(super) problems: Vec<Problem>,
    pub(super) virtual_ips: Vec<VirtualIp>,
    pub(super) services: Vec<Service>,
}

/// The median and the 95th percentile of the response time, in milliseconds. `None`: there are too few requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Latency {
    pub(super) p50: Option<u64>,
    pub(super) p95: Option<u64>,
}

/// A virtual router on all nodes.
#[derive(Debug, Default, Serialize)]
pub(super) struct VirtualIp {
    pub(super) address: String,
    pub(super) instance: String,
    /// The nodes that are MASTER; normally one.
    pub(super) holders: Vec<String>,
    /// Name, state and priority of each node.
    pub(super) nodes: Vec<(String, Option<State>, u8)>,
}

impl VirtualIp {
    /// Whether it is certain that no node has the address.
    pub(super) fn has_no_master(&self) -> bool {
        // With only one known node, another one may have it.
        self.holders.is_empty()
            && self.nodes.len() > 1
            && self.nodes.iter().all(|(_, state, _)| state.is_some())
    }
}

/// A backend, a virtual server, or a server of one of them.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) state: String,
    /// It is down, and not because of an override.
    pub(super) is_down: bool,
    /// Requests, sessions or connections.
    pub(super) requests: f64,
    pub(super) errors: Option<f64>,
    pub(super) latency: Latency,
    pub(super) sessions: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) servers: Vec<Self>,
}

impl Service {
    /// 2: it is down; 1: one of its servers is down, or requests fail; 0: healthy.
    pub(super) fn severity(&self) -> u8 {
        match self.is_down {
            true => 2,
            false => u8::from(
                self.errors.is_some_and(|errors| errors > 0.0)
                    || self.servers.iter().any(|server| server.is_down),
            ),
        }
    }
}

/// Turns counters into rates over this many seconds. After a restart, a counter starts again at 0.
struct Rate(f64);

impl Rate {
    fn of(&self, before: Option<u64>, now: u64) -> f64 {
        let Some(before) = before else { return 0.0 };
        now.checked_sub(before).unwrap_or(now) as f64 / self.0
    }
}

impl Figures {
    pub(super) fn new(before: &Sample, now: &Sample) -> Self {
        let rate = Rate(now.at.duration_since(before.at).as_secs_f64().max(0.1));
        let mut figures = Self {
            node: now.nodes.nodes.first().map(|node| node.name.clone()).unwrap_or_default(),
            time: now.time,
            requests: 0.0,
            errors: 0.0,
            bytes_in: 0.0,
            bytes_out: 0.0,
            connections: 0,
            latency: Latency::default(),
            problems: now.nodes.problems.clone(),
            virtual_ips: virtual_ips(&now.nodes),
            services: Vec::new(),
        };
        figures.problems.extend(now.nodes.nodes.iter().flat_map(|node| {
            let name = (now.nodes.nodes.len() > 1).then_some(&node.name);
            node.problems.iter().cloned().map(move |mut problem| {
                let subject = name.into_iter().chain(Some(&problem.subject));
                let words: Vec<&str> =
                    subject.map(String::as_str).filter(|it| !it.is_empty()).collect();
                problem.subject = words.join(" ");
                problem
            })
        }));
        figures.problems.arrange_by_key(|problem| problem.weight);
        let mut all = Vec::new();
        for proxy in &now.status.proxies {
            let old = before.status.proxies.iter().find(|it| it.pid == proxy.pid);
            figures.add(proxy, old, &rate, &mut all);
        }
        figures.latency = latency(&[], &all);
        if let Some(balancing) = &now.status.balancing {
            let old = before.status.balancing.as_ref();
            let services = balancing.virtual_servers.iter();
            figures.services.extend(services.map(|it| virtual_server(it, old, &rate)));
        }
        figures
    }

    fn add(
        &mut self,
        proxy: &ProxyStatus,
        old: Option<&ProxyStatus>,
        rate: &Rate,
        all: &mut Vec<u64>,
    ) {
        let (now, before) = (&proxy.traffic, old.map(|old| &old.traffic));
        self.requests += rate.of(before.map(|it| it.requests), now.requests);
        self.errors += rate.of(before.map(|it| it.errors), now.errors);
        self.bytes_in += rate.of(before.map(|it| it.bytes_in), now.bytes_in);
        self.bytes_out += rate.of(before.map(|it| it.bytes_out), now.bytes_out);
        self.connections += u64::from(proxy.connections);
        for backend in &proxy.backends {
            let old = old.and_then(|old| old.backends.iter().find(|it| it.name == backend.name));
            let counts = since(old.map_or(&[], |old| &old.latency), &backend.latency);
            all.resize(all.len().max(counts.len()), 0);
            all.iter_mut().zip(&counts).for_each(|(sum, count)| *sum += count);
            self.services.push(self::backend(backend, old, rate));
        }
    }
}

/// The responses since an earlier sample, by latency bucket.
fn since(before: &[u64], now: &[u64]) -> Vec<u64> {
    let before = before.iter().chain(std::iter::repeat(&0));
    now.iter().zip(before).map(|(now, before)| now.saturating_sub(*before)).collect()
}

fn latency(before: &[u64], now: &[u64]) -> Latency {
    let counts = since(before, now);
    Latency { p50: percentile(&counts, 50), p95: percentile(&counts, 95) }
}

fn backend(now: &Backend, before: Option<&Backend>, rate: &Rate) -> Service {
    let server = |server: &control::proxy::Server| {
        let old = before.and_then(|old| old.servers.iter().find(|it| it.name == server.name));
        Service {
            name: server.name.clone(),
            state: server.state.clone(),
            is_down: server.state.starts_with("DOWN"),
            requests: rate.of(old.map(|old| old.requests), server.requests),
            errors: Some(rate.of(old.map(|old| old.errors), server.errors)),
            sessions: u64::from(server.sessions),
            ..Service::default()
        }
    };
    Service {
        name: now.name.clone(),
        state: now.state.clone(),
        is_down: now.state == "DOWN",
        requests: rate.of(before.map(|old| old.requests), now.requests),
        errors: Some(rate.of(before.map(|old| old.errors), now.errors)),
        latency: latency(before.map_or(&[], |old| &old.latency), &now.latency),
        sessions: u64::from(now.sessions),
        servers: now.servers.iter().map(server).collect(),
    }
}

fn virtual_server(now: &VirtualServer, before: Option<&Balancing>, rate: &Rate) -> Service {
    let old = before.and_then(|old| old.virtual_servers.iter().find(|it| it.name == now.name));
    let servers = now.real_servers.iter().map(|server| {
        let old = old.and_then(|old| old.real_servers.iter().find(|it| it.name == server.name));
        let connections = server.counters.connections;
        Service {
            name: console::plain(&server.name),
            state: match &server.order {
                Some(_) => OVERRIDDEN.to_owned(),
                None => server.state.to_string(),
            },
            is_down: server.state == Health::Down && server.order.is_none(),
            requests: rate.of(old.map(|old| old.counters.connections), connections),
            sessions: server.connections.active,
            ..Service::default()
        }
    });
    let servers: Vec<_> = servers.collect();
    Service {
        name: console::plain(&now.name),
        state: now.state.to_string(),
        is_down: now.state == Health::Down,
        requests: servers.iter().map(|server| server.requests).sum(),
        sessions: servers.iter().map(|server| server.sessions).sum(),
        servers,
        ..Service::default()
    }
}

/// The virtual IPs and their holders, as far as this node knows.
fn virtual_ips(nodes: &Nodes) -> Vec<VirtualIp> {
    let mut all: Vec<(&Router, VirtualIp)> = Vec::new();
    for node in &nodes.nodes {
        for router in &node.routers {
            let index = all.iter().position(|(known, _)| known.is_same(router));
            let index = index.unwrap_or_else(|| {
                let instance = router.name.clone();
                all.push((router, VirtualIp { instance, ..VirtualIp::default() }));
                all.len() - 1
            });
            let it = &mut all[index].1;
            if it.address.is_empty() {
                it.address.clone_from(&router.address);
            }
            if router.state == Some(State::Master) {
                it.holders.push(node.name.clone());
            }
            it.nodes.push((node.name.clone(), router.state, router.priority));
        }
    }
    let mut all: Vec<_> = all.into_iter().map(|(_, it)| it).collect();
    // The sort is stable, so healthy ones keep their order.
    all.arrange_by_key(|it| it.holders.len() == 1);
    all
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use control::overview::{Node, Router};
    use control::proxy::{Server, Traffic};

    use super::*;

    fn sample(at: Instant, requests: u64) -> Sample {
        let server = |name: &str, state: &str, requests| Server {
            name: name.into(),
            state: state.into(),
            requests,
            ..Server::default()
        };
        let mut latency = vec![0; 4];
        latency[3] = requests;
        let api = Backend {
            name: "api".into(),
            state: "UP".into(),
            requests,
            errors: requests / 10,
            latency,
            servers: vec![server("a", "UP", requests), server("b", "DOWN", 0)],
            ..Backend::default()
        };
        let idle = Backend { name: "idle".into(), state: "UP".into(), ..Backend::default() };
        let traffic = Traffic { requests, errors: requests / 10, ..Traffic::default() };
        let proxy =
            ProxyStatus { pid: 7, traffic, backends: vec![idle, api], ..ProxyStatus::default() };
        let node = |name: &str, state| Node {
            name: name.into(),
            routers: vec![Router {
                name: "WEB".into(),
                vrid: 51,
                ip_version: 4,
                address: "198.51.100.100".into(),
                state: Some(state),
                priority: 150,
                ..Router::default()
            }],
            ..Node::default()
        };
        let nodes = vec![node("lb1", State::Master), node("lb2", State::Backup)];
        Sample {
            at,
            time: Timestamp::from_micros(1_000_000),
            status: Status { proxies: vec![proxy], ..Status::default() },
            nodes: Nodes { nodes, ..Nodes::default() },
        }
    }

    pub(in super::super) fn figures() -> Figures {
        let start = Instant::now();
        Figures::new(&sample(start, 100), &sample(start + Duration::from_secs(2), 300))
    }

    #[test]
    fn a_node_that_is_known_by_its_adverts_has_the_same_address() {
        let mut nodes = sample(Instant::now(), 0).nodes;
        // Nodes exchange summaries only if that is configured.
        nodes.nodes[0].routers[0].address = String::new();
        nodes.nodes.swap(0, 1);
        let seen = virtual_ips(&nodes);
        assert_eq!(seen.len(), 1);
        assert_eq!(
            (&*seen[0].address, &seen[0].holders[..]),
            ("198.51.100.100", &["lb1".into()][..])
        );
        nodes.nodes[1].routers[0].state = None;
        assert!(!virtual_ips(&nodes)[0].has_no_master(), "lb1 may have it");
    }

    #[test]
    fn rates_come_from_two_samples() {
        let figures = figures();
        assert_eq!((figures.requests, figures.errors), (100.0, 10.0));
        let api = &figures.services[1];
        assert_eq!((api.requests, api.errors, api.severity()), (100.0, Some(10.0), 1));
        assert_eq!(api.latency, Latency { p50: Some(3), p95: Some(3) });
        assert_eq!(figures.latency, api.latency);
        assert_eq!(figures.virtual_ips[0].holders, ["lb1"]);
        // The counters of a restarted proxy start at 0.
        let start = Instant::now();
        let after = Figures::new(&sample(start, 300), &sample(start + Duration::from_secs(1), 50));
        assert_eq!(after.requests, 50.0);
    }
}
