//! Collects the summaries and journals of the other nodes.
//!
//! Their addresses come from `api_node` and from adverts. Any host on the link can forge an advert, so if `api_node`
//! lists the nodes, only those are queried.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::rc::Rc;
use std::time::{Duration, Instant};

use control::Timestamp;
use control::daemon::Status;
use control::journal::{Excerpt, ExcerptQuery, MAX_EVENTS_PER_ROLE};
use control::overview::{Node, Router};
use control::snapshot::{Instance, Peer, State};
use sorting::Arrange as _;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::node_client::{Call, CallError, QuerySettings, RESPONSE_TIMEOUT};

/// How long a node's summary is cached.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a node that did not respond is queried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(4);
/// How long a client waits for a new summary before it gets the cached one.
const CLIENT_WAIT: Duration = Duration::from_millis(300);
/// A summary older than this is not used: the console may run for weeks without a request for the nodes.
const MAX_AGE: Duration = Duration::from_secs(10);
/// Maximum number of nodes that adverts can make known.
const MAX_NODES: usize = 16;

/// The cached summaries of the other nodes.
#[derive(Debug, Default)]
pub(crate) struct Neighbours(RefCell<BTreeMap<SocketAddr, CachedNode>>);

#[derive(Debug, Default)]
struct CachedNode {
    queried: Option<Instant>,
    is_pending: bool,
    /// Set while the summary is older than [`MAX_AGE`]. All clients wait on it, and it closes with the response.
    awaited: Option<watch::Receiver<()>>,
    /// The last response.
    node: Option<Node>,
    /// Why the latest query failed.
    error: Option<String>,
    /// The query failed because the node's version is too old.
    is_too_old: bool,
}

impl QuerySettings {
    /// Whether a node at this address is queried.
    fn includes(&self, ip: IpAddr) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&ip)
    }
}

impl Neighbours {
    /// The other nodes. A node that cannot be queried is described from its adverts.
    pub(crate) async fn nodes(
        self: &Rc<Self>,
        status: &Status,
        node_client: &QuerySettings,
    ) -> Vec<Node> {
        let advertising = advertising(status);
        let mut addresses: Vec<_> = advertising.keys().copied().collect();
        addresses.extend(node_client.others().into_iter().map(|ip| SocketAddr::new(ip, 0)));
        // The sort is stable, so an address from an advert wins: only that has the scope of a link-local address.
        addresses.arrange_by_key(SocketAddr::ip);
        addresses.dedup_by_key(|address| address.ip());
        if let Some(port) = node_client.port {
            let queried = addresses.iter().filter(|it| node_client.includes(it.ip()));
            self.refresh(queried.map(|it| with_port(*it, port)), node_client).await;
        }
        let known = self.0.borrow();
        let mut nodes: Vec<Node> = Vec::new();
        for address in addresses {
            // The node may have been queried before a reload.
            let port = node_client.port.filter(|_| node_client.includes(address.ip()));
            let known = port.and_then(|port| known.get(&with_port(address, port)));
            let last = known.and_then(|known| known.node.clone());
            let error = known.and_then(|known| known.error.clone());
            let name = last.as_ref().map_or_else(|| address.ip().to_string(), |it| it.name.clone());
            let node = match last {
                Some(node) if error.is_none() => node,
                // Only the node's adverts show its current state.
                last => Node {
                    name,
                    too_old: known.is_some_and(|it| it.is_too_old),
                    silent: error,
                    routers: advertising.get(&address).cloned().unwrap_or_default(),
                    started: last.as_ref().map(|it| it.started).unwrap_or_default(),
                    sources: last.as_ref().map(|it| it.sources.clone()).unwrap_or_default(),
                    last_known: last.map(|it| (it.time, it.routers)),
                    ..Node::default()
                },
            };
            nodes.push(Node { address: Some(address.ip()), ..node });
        }
        without_duplicates(nodes, status)
    }

    /// Makes the next call of [`Self::nodes`] wait for new responses. `with_silent`: also from unreachable nodes.
    pub(crate) fn expire(&self, with_silent: bool) {
        for known in self.0.borrow_mut().values_mut().filter(|it| with_silent || it.error.is_none())
        {
            (known.queried, known.is_pending) = (None, false);
            known.error = None;
        }
    }

    /// The journals of the other nodes, each with its address. A node that does not respond in time is left out.
    pub(crate) async fn journals(
        self: &Rc<Self>,
        status: &Status,
        node_client: &QuerySettings,
        wanted: &ExcerptQuery,
    ) -> Vec<(IpAddr, Excerpt)> {
        let mut target = format!("/v1/journal?most={}", wanted.most.unwrap_or(MAX_EVENTS_PER_ROLE));
        for (name, time) in [("since", wanted.since), ("until", wanted.until)] {
            if let Some(time) = time {
                target.push_str(&format!("&{name}={}", time.micros as f64 / 1e6));
            }
        }
        let nodes = self.nodes(status, node_client).await;
        let responding = nodes.iter().filter(|it| crate::nodes::has_answered(it));
        let addresses: Vec<_> = responding.filter_map(|node| node.address).collect();
        // The keys have the IPv6 scope, which `Node::address` lacks.
        let known: Vec<SocketAddr> = self.0.borrow().keys().copied().collect();
        let queried = known.into_iter().filter(|address| addresses.contains(&address.ip()));
        let query = queried.map(|address| {
            let (target, node_client) = (target.clone(), node_client.clone());
            tokio::task::spawn_local(async move {
                let excerpt = node_client.call_scoped(address, Call::get(&target)).await;
                excerpt.map(|excerpt: Excerpt| (address.ip(), excerpt))
            })
        });
        let mut excerpts = Vec::new();
        for response in query.collect::<Vec<_>>() {
            match response.await {
                Ok(Ok(excerpt)) => excerpts.push(excerpt),
                Ok(Err(error)) => log::debug!("cannot read the journal of another node: {error}"),
                Err(_) => {}
            }
        }
        excerpts
    }

    /// Queries the nodes that are due, and waits briefly for their responses.
    async fn refresh(
        self: &Rc<Self>,
        addresses: impl Iterator<Item = SocketAddr>,
        node_client: &QuerySettings,
    ) {
        let (mut pending, mut wait) = (Vec::new(), CLIENT_WAIT);
        for address in addresses.take(MAX_NODES) {
            let mut known = self.0.borrow_mut();
            let known = known.entry(address).or_default();
            let pause = if known.error.is_some() { RETRY_INTERVAL } else { REFRESH_INTERVAL };
            if let Some(response) = &known.awaited {
                pending.push(response.clone());
                wait = RESPONSE_TIMEOUT + CLIENT_WAIT;
            }
            if known.is_pending || known.queried.is_some_and(|queried| queried.elapsed() < pause) {
                continue;
            }
            let (query, response) = watch::channel(());
            if known.error.is_none()
                && known.queried.is_none_or(|queried| queried.elapsed() > MAX_AGE)
            {
                known.awaited = Some(response.clone());
                wait = RESPONSE_TIMEOUT + CLIENT_WAIT;
            }
            known.queried = Some(Instant::now());
            known.is_pending = true;
            let (this, node_client) = (Rc::clone(self), node_client.clone());
            pending.push(response);
            tokio::task::spawn_local(async move {
                let response = node_client.call_scoped(address, Call::get("/v1/node")).await;
                let mut known = this.0.borrow_mut();
                let known = known.entry(address).or_default();
                (known.is_pending, known.awaited) = (false, None);
                known.is_too_old = matches!(response, Err(CallError::TooOld));
                match response {
                    Ok(mut node) => {
                        crate::nodes::align_clock(&mut node, Timestamp::now());
                        (known.node, known.error) = (Some(node), None);
                    }
                    Err(error) => known.error = Some(error.to_string()),
                }
                drop(query);
            });
        }
        let all = async {
            for mut response in pending {
                // If the task has failed, the cached summary stays.
                let _ = response.changed().await;
            }
        };
        let _ = timeout(wait, all).await;
    }
}

/// Removes duplicates: a node may have several addresses, and some may belong to this node.
fn without_duplicates(nodes: Vec<Node>, status: &Status) -> Vec<Node> {
    let instances = status.failover.iter().flat_map(|snapshot| &snapshot.instances);
    let ours: Vec<IpAddr> = instances.filter_map(|instance| instance.source).collect();
    let mut kept: Vec<Node> = Vec::new();
    for node in &nodes {
        let is_known = node.started > Timestamp::default();
        let is_here = is_known && node.started == status.daemon.started
            || node.address.is_some_and(|address| ours.contains(&address));
        let is_same = |it: &Node| is_known && (it.started, &it.name) == (node.started, &node.name);
        // The node has responded at another of its addresses.
        let has_answered = |it: &Node| {
            it.silent.is_none() && node.address.is_some_and(|address| it.sources.contains(&address))
        };
        let is_repeated = kept.iter().any(is_same) || !is_known && nodes.iter().any(has_answered);
        if !is_here && !is_repeated {
            kept.push(node.clone());
        }
    }
    kept
}

fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}

/// The nodes whose adverts are accepted, with the routers that those describe. The port is 0.
fn advertising(status: &Status) -> BTreeMap<SocketAddr, Vec<Router>> {
    let mut nodes: BTreeMap<SocketAddr, Vec<Router>> = BTreeMap::new();
    let Some(snapshot) = &status.failover else { return nodes };
    for instance in &snapshot.instances {
        let interface =
            snapshot.interfaces.iter().find(|it| Some(&it.name) == instance.interface.as_ref());
        let index = interface.and_then(|interface| interface.index).unwrap_or_default();
        for peer in &instance.peers {
            let address = match peer.address {
                IpAddr::V6(ip) if ip.is_unicast_link_local() => {
                    SocketAddrV6::new(ip, 0, 0, index).into()
                }
                ip => SocketAddr::new(ip, 0),
            };
            nodes.entry(address).or_default().push(of_adverts(instance, peer));
        }
    }
    nodes
}

/// A virtual router on a node that is known only from its adverts, which only a MASTER sends.
fn of_adverts(instance: &Instance, peer: &Peer) -> Router {
    let is_master = instance.master.as_ref().is_some_and(|master| master.address == peer.address);
    Router {
        name: instance.name.clone(),
        vrid: instance.vrid,
        ip_version: instance.ip_version,
        state: is_master.then_some(State::Master),
        priority: peer.priority.unwrap_or_default(),
        ..Router::default()
    }
}

#[cfg(test)]
mod tests {
    use control::Snapshot;
    use control::snapshot::Interface;

    use super::*;

    #[test]
    fn unlisted_advert_sender_is_not_queried_if_nodes_are_listed() {
        let unlisted = Peer {
            address: [127, 0, 0, 66].into(),
            priority: Some(150),
            interval: None,
            heard_ago: Some(0.1),
            configured: false,
        };
        let instance = Instance { peers: vec![unlisted], ..Instance::default() };
        let snapshot = Snapshot { instances: vec![instance], ..Snapshot::default() };
        let status = Status { failover: Some(snapshot), ..Status::default() };
        let queried = |nodes: Vec<IpAddr>| {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let (neighbours, node_client) = (
                Rc::<Neighbours>::default(),
                QuerySettings { port: Some(1), nodes, ..QuerySettings::default() },
            );
            tokio::task::LocalSet::new()
                .block_on(&runtime, neighbours.nodes(&status, &node_client));
            neighbours.0.take().into_keys().map(|it| it.ip().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(queried(vec![]), ["127.0.0.66"]);
        assert_eq!(queried(vec![[127, 0, 0, 2].into()]), ["127.0.0.2"]);
    }

    #[test]
    fn listed_link_local_node_is_merged_with_its_adverts() {
        let address = "fe80::2".parse().unwrap();
        let peer = Peer {
            address,
            priority: Some(150),
            interval: None,
            heard_ago: Some(0.1),
            configured: false,
        };
        let instance =
            Instance { interface: Some("eth0".into()), peers: vec![peer], ..Instance::default() };
        let interface = Interface { name: "eth0".into(), index: Some(2), ..Interface::default() };
        let snapshot = Snapshot {
            instances: vec![instance],
            interfaces: vec![interface],
            ..Snapshot::default()
        };
        let status = Status { failover: Some(snapshot), ..Status::default() };
        let node_client = QuerySettings { nodes: vec![address], ..QuerySettings::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let nodes = runtime.block_on(Rc::<Neighbours>::default().nodes(&status, &node_client));
        assert_eq!(nodes.iter().map(|it| it.routers.len()).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn stale_summary_is_not_used_for_a_dead_node() {
        let dead = std::net::TcpListener::bind("127.0.0.2:0").unwrap();
        let address = dead.local_addr().unwrap();
        let known = CachedNode {
            queried: Instant::now().checked_sub(MAX_AGE * 2),
            node: Some(Node { routers: vec![Router::default()], ..Node::default() }),
            ..CachedNode::default()
        };
        let neighbours = Rc::new(Neighbours(RefCell::new([(address, known)].into())));
        let node_client = QuerySettings {
            port: Some(address.port()),
            nodes: vec![address.ip()],
            ..QuerySettings::default()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let status = Status::default();
        let viewers = async {
            tokio::join!(
                neighbours.nodes(&status, &node_client),
                neighbours.nodes(&status, &node_client)
            )
        };
        let (first, second) = tokio::task::LocalSet::new().block_on(&runtime, viewers);
        for nodes in [first, second] {
            assert!(nodes[0].silent.is_some() && nodes[0].routers.is_empty(), "{nodes:?}");
        }
    }

    #[test]
    fn adverts_describe_a_node_that_is_not_queried() {
        let master = Peer {
            address: [198, 51, 100, 12].into(),
            priority: Some(150),
            interval: None,
            heard_ago: Some(0.1),
            configured: false,
        };
        let silent = Peer { address: [198, 51, 100, 13].into(), priority: None, ..master.clone() };
        let instance = Instance {
            name: "WEB".into(),
            peers: vec![master.clone(), silent],
            master: Some(master),
            ..Instance::default()
        };
        let snapshot = Snapshot { instances: vec![instance], ..Snapshot::default() };
        let status = Status { failover: Some(snapshot), ..Status::default() };
        let advertising = advertising(&status);
        let states: Vec<_> = advertising.values().map(|it| (it[0].state, it[0].priority)).collect();
        assert_eq!(states, [(Some(State::Master), 150), (None, 0)]);
    }
}
