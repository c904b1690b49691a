//! Exchanges overrides with the other nodes of the group.
//!
//! ```text
//!  POST /v1/group/exchange   fingerprint, records if the node may lack some, a query for servers ──►
//!                        ◄── fingerprint, records if that differs, servers, whether all is in effect
//! ```
//!
//! One task for each node repeats this until both have the same fingerprint: after a change, a start or a reload,
//! after each event of VRRP (a link has come up, a partition has healed), and every [`IDLE_INTERVAL`]. VRRP never
//! waits for it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use control::Timestamp;
use control::api::{Reply, Request};
use control::server_commands::{Missed, NodeServers, Reason};
use overrides::node::{Change, State};
use overrides::set::Shared;
use serde::{Deserialize, Serialize};
use sorting::Arrange as _;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::daemon::FAILOVER;
use crate::group::local_servers::Query;
use crate::group::{drain_relay, local_servers, replica};
use crate::node_client::{Call, CallError, RESPONSE_TIMEOUT};
use crate::state::{Console, Peer};

const PATH: &str = "/v1/group/exchange";
/// The interval between exchanges while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a failed exchange. It doubles up to the second value.
const RETRY: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];
/// The shortest interval between two exchanges of a task.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The request of an exchange.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExchangeRequest {
    /// `None`: the sender cannot read its store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shared: Option<Shared>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    query: Option<Query>,
}

/// The response of an exchange.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExchangeResponse {
    id: String,
    name: String,
    /// The node's clock, for the times in `servers`.
    now: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shared: Option<Shared>,
    /// Why the records that it was sent are not stored or not in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missed: Option<Missed>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    servers: Option<NodeServers>,
}

/// What to do in an exchange, and how long to wait.
#[derive(Clone)]
pub(crate) struct Exchange {
    pub(crate) query: Option<Query>,
    /// Whether the records are sent even if the node seems to have them, so that it confirms them.
    pub(crate) confirms: bool,
    pub(crate) timeout: Duration,
    /// The timeout for a node that was unreachable the last time.
    pub(crate) timeout_if_down: Duration,
}

/// Starts the tasks for the nodes of the current configuration.
pub(crate) fn start(console: &Rc<Console>, is_in_group: bool) {
    let mut tasks = console.peers.tasks.borrow_mut();
    tasks.drain(..).for_each(|task| task.abort());
    if is_in_group {
        let nodes: BTreeSet<IpAddr> = console.node_client.borrow().nodes.iter().copied().collect();
        tasks.extend(drain_relay::start(console, &nodes));
        tasks.extend(nodes.into_iter().map(|it| spawn_local(sync(Rc::clone(console), it))));
        tasks.push(spawn_local(follow_vrrp(Rc::clone(console))));
    }
}

/// Keeps one node up to date.
async fn sync(console: Rc<Console>, address: IpAddr) {
    let mut woken = console.peers.wake.subscribe();
    let plan = Exchange {
        query: None,
        confirms: false,
        timeout: 2 * RESPONSE_TIMEOUT,
        timeout_if_down: RESPONSE_TIMEOUT,
    };
    let is_current = || {
        let ours = console.replica.known().map(|it| it.set.fingerprint());
        ours.is_some() && console.peers.peer(address).fingerprint == ours
    };
    let (mut pause, mut is_due, mut reported) = (RETRY[0], true, None);
    loop {
        let is_other = console.node_client.borrow().others().contains(&address);
        if is_other && (is_due || !is_current()) {
            let missed = exchange(&console, address, &plan).await.missed;
            let missed = missed.filter(|it| it.reason != Reason::NotInEffect);
            if let Some(missed) = missed.as_ref().filter(|it| reported != Some(it.reason)) {
                log::info!(
                    "cannot exchange overrides with {address}: {}; retrying",
                    missed.message
                );
            }
            reported = missed.map(|it| it.reason);
        }
        let is_done = !is_other || is_current();
        let wait = if is_done { IDLE_INTERVAL } else { pause };
        pause = if is_done { RETRY[0] } else { (2 * pause).min(RETRY[1]) };
        is_due = timeout(wait, woken.changed()).await.is_err();
        if !is_due {
            is_due = *woken.borrow();
            // A command sends its records itself.
            sleep(MIN_INTERVAL).await;
            is_due |= *woken.borrow_and_update();
        }
    }
}

/// Wakes the tasks after each event of the failover role.
async fn follow_vrrp(console: Rc<Console>) {
    let mut pause = RETRY[0];
    loop {
        if let Ok(Some(mut role)) = console.link.roles.connect(FAILOVER).await
            && role.send(&Request::Events { after: 0 }).await.is_ok()
        {
            while let Ok(reply) = role.reply().await {
                pause = RETRY[0];
                if matches!(reply, Reply::Event(record) if !record.is_detail()) {
                    console.peers.wake.send_replace(true);
                }
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(IDLE_INTERVAL);
    }
}

/// Exchanges with all other nodes at the same time. Each node is listed once, by an address that has responded.
pub(crate) fn exchange_with_all(
    console: &Rc<Console>,
    plan: &Exchange,
) -> impl Future<Output = Vec<NodeServers>> + use<> {
    let start = |address| {
        let (console, plan) = (Rc::clone(console), plan.clone());
        spawn_local(async move { exchange(&console, address, &plan).await })
    };
    let tasks: Vec<_> = console.node_client.borrow().others().into_iter().map(start).collect();
    let console = Rc::clone(console);
    async move {
        let mut nodes = Vec::new();
        for task in tasks {
            nodes.extend(task.await);
        }
        nodes.arrange_by_key(|node| node.missed.is_some());
        let mut ids = BTreeSet::from([console.peers.id().to_owned()]);
        let id = |node: &NodeServers| console.peers.peer(node.address?).id;
        nodes.retain(|node| id(node).is_none_or(|id| ids.insert(id)));
        nodes.arrange_by_key(|node| node.address);
        nodes
    }
}

/// One exchange. With a query, `missed` is about the servers; without, about this node's records.
async fn exchange(console: &Rc<Console>, address: IpAddr, plan: &Exchange) -> NodeServers {
    let peer = console.peers.peer(address);
    let state = match console.replica.known() {
        Some(state) => Some(state),
        None => replica::state(console).await.ok(),
    };
    let fingerprint = state.as_ref().map(|it| it.set.fingerprint());
    let shared = state
        .filter(|_| plan.confirms || fingerprint != peer.fingerprint)
        .map(|it| it.set.share(overrides::now()));
    let request = ExchangeRequest { fingerprint, shared, query: plan.query.clone() };
    let body = serde_json::to_vec(&request).unwrap_or_default();
    let timeout = if peer.is_unreachable { plan.timeout_if_down } else { plan.timeout };
    let node_client = console.node_client.borrow().clone();
    let response = node_client
        .call::<ExchangeResponse>(address, Call { timeout, ..Call::post(PATH, &body) })
        .await;
    let (peer, node) = match response {
        Ok(ExchangeResponse { id, name, now, fingerprint, shared, missed, servers }) => {
            let mut node = servers.unwrap_or(NodeServers { missed, ..NodeServers::default() });
            let (effects, here) =
                (node.servers.iter_mut().map(|it| &mut it.overrides), overrides::now());
            let records = effects.flat_map(|it| it.state.iter_mut().chain(&mut it.weight));
            records.for_each(|record| overrides::set::shift(record, now, here));
            if let Some(shared) = shared {
                // If this node cannot store them, the fingerprints still differ and the exchange is repeated.
                let _ = replica::change(console, Change::Merge(shared)).await;
            }
            (Peer { id: Some(id), name: Some(name), fingerprint, is_unreachable: false }, node)
        }
        Err(error) => {
            let missed = missed(&error);
            let is_unreachable = missed.reason == Reason::Unreachable;
            let node = NodeServers { missed: Some(missed), ..NodeServers::default() };
            (Peer { fingerprint: None, is_unreachable, ..peer }, node)
        }
    };
    let name = peer.name.clone().unwrap_or_else(|| address.to_string());
    console.peers.known.borrow_mut().insert(address, peer);
    NodeServers { name, address: Some(address), ..node }
}

fn missed(error: &CallError) -> Missed {
    let reason = match error {
        CallError::NoWriteToken | CallError::NotConfigured | CallError::NotListed => {
            Reason::NoGroup
        }
        CallError::DifferentToken | CallError::DifferentWriteToken => Reason::WrongToken,
        CallError::Refused { status: 401 | 403, .. } => Reason::WrongToken,
        CallError::TooOld => Reason::TooOld,
        CallError::Refused { status: 404, .. } => {
            return Missed::new(Reason::TooOld, "too old for group commands; upgrade it");
        }
        CallError::Timeout(_) => {
            return Missed::new(Reason::Unreachable, format!("unreachable: {error}"));
        }
        _ => Reason::Unreachable,
    };
    Missed::new(reason, error.to_string())
}

/// Responds to another node.
pub(crate) async fn respond(
    console: &Rc<Console>,
    ExchangeRequest { fingerprint, shared, query }: ExchangeRequest,
) -> ExchangeResponse {
    let is_same = |state: &State| Some(state.set.fingerprint()) == fingerprint;
    let unstored = |message| Some(Missed::new(Reason::CannotStore, message));
    let (state, missed) = match shared {
        Some(shared) => match replica::change(console, Change::Merge(shared)).await {
            Ok(applied) => (Some(applied.state), applied.undelivered),
            Err(failure) => (replica::state(console).await.ok(), unstored(failure.message)),
        },
        None => match replica::state(console).await {
            Ok(state) => (Some(state), console.replica.undelivered()),
            Err(failure) => (None, unstored(failure.message)),
        },
    };
    let servers = match query {
        Some(query) => Some(local_servers::of_this_node(console, state.as_deref(), &query).await),
        None => None,
    };
    let now = overrides::now();
    let is_wanted = |state: &&State| fingerprint.is_some() && !is_same(state);
    ExchangeResponse {
        id: console.peers.id().to_owned(),
        name: local_servers::name(state.as_deref()),
        now,
        fingerprint: state.as_ref().map(|it| it.set.fingerprint()),
        shared: state.as_deref().filter(is_wanted).map(|it| it.set.share(now)),
        missed,
        servers,
    }
}
